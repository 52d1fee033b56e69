"""The one way in which tests wait for a condition."""

import time
from collections.abc import Callable

# The time limit for each step in seconds. No step takes nearly as long.
PATIENCE = 60


class NeverHappened(RuntimeError):
    """A condition did not come true in time. This is never retried."""


def until[T](what: str, condition: Callable[[], T | None], seconds: float = PATIENCE, pause: float = 0.05) -> T:
    """Polls `condition` until it returns something true, and returns that. An exception ends the wait at once."""
    end = time.monotonic() + seconds
    while True:
        # The clock is read first, so that a stall of this process cannot use up the last attempt.
        is_last = time.monotonic() > end
        if found := condition():
            return found
        if is_last:
            raise NeverHappened(f"waited {seconds:g} s for {what}")
        time.sleep(pause)
