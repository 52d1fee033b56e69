"""Decides which failures may be retried: only request timeouts, and only if nothing else went wrong.

A safety violation may depend on a race, so a second run would hide it. Whatever is not recognized here counts as one.
That includes a condition that never came true, such as equal hashes, and a test that hangs.
"""

import os
import re
from collections.abc import Callable

TIMEOUT = re.compile(r"context deadline exceeded|etcdserver: request timed out|i/o timeout")
CLEANUP_RACE = re.compile(r"TempDir RemoveAll cleanup: .*: directory not empty")
VIOLATION = re.compile(r"WRONG|FAILED|AssertionError|panicked|panic:")
# The exit status of a script whose only failures were request timeouts.
ONLY_TIMEOUTS = os.EX_TEMPFAIL


class RequestTimeout(RuntimeError):
    """One request missed its deadline, and no member has crashed."""


def is_timeout(error: BaseException) -> bool:
    """Returns whether a case failed with a RequestTimeout, and not while it was handling another failure."""
    return isinstance(error, RequestTimeout) and error.__context__ is None


def is_go_timeout(output: str) -> bool:
    """Returns whether the verbose output of a Go test shows nothing but timeouts."""
    return _has_only(output, _is_timeout_message)


def is_cleanup_race(output: str) -> bool:
    """Returns whether a Go test only failed to delete the directory of a server whose exit it did not wait for."""
    return _has_only(output, lambda text: bool(CLEANUP_RACE.fullmatch(text)))


def _has_only(output: str, is_harmless: Callable[[str], bool]) -> bool:
    # Go prints t.Log and t.Error alike, so every message counts as a failure, except those of etcd's logger and setup.
    messages = re.findall(r"^( +)(?!logger\.go|before\.go)\S+\.go:\d+: ?(.*(?:\n\1 .*)*)", output, re.MULTILINE)
    return bool(messages) and not VIOLATION.search(output) and all(is_harmless(text) for _, text in messages)


def _is_timeout_message(text: str) -> bool:
    # A comparison can mention a timeout as the result that it expected.
    is_comparison = re.search(r"\b(expected|want)", text, re.IGNORECASE) or (
        "Error Trace:" in text and "Received unexpected error" not in text
    )
    return bool(TIMEOUT.search(text)) and not is_comparison
