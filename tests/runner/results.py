"""The results file: one line of JSON for each attempt. Nothing is ever removed, so a later pass hides no failure."""

import contextlib
import dataclasses
import json
from pathlib import Path
from typing import Literal

type Outcome = Literal["passed", "failed", "timed out", "skipped", "interrupted"]


@dataclasses.dataclass(frozen=True)
class Result:
    job: str
    outcome: Outcome
    started: str
    seconds: float
    cpu_seconds: float
    seed: int
    key: str
    log: str
    """Its path, relative to the results file."""
    note: str = ""

    @property
    def is_failure(self) -> bool:
        return self.outcome in ("failed", "timed out")


class Results:
    def __init__(self, directory: Path) -> None:
        self._path = directory / "results.jsonl"
        self._all: list[Result] = []
        text = self._path.read_text(encoding="utf-8") if self._path.exists() else ""
        self._is_torn = not text.endswith("\n") and bool(text)
        for line in text.splitlines():
            # A full disk or a power failure can tear a line. That job then runs again.
            with contextlib.suppress(json.JSONDecodeError):
                self._all.append(Result(**json.loads(line)))

    def add(self, result: Result) -> None:
        self._all.append(result)
        with self._path.open("a", encoding="utf-8") as file:
            file.write("\n" * self._is_torn + json.dumps(dataclasses.asdict(result)) + "\n")
        self._is_torn = False

    def of(self, job: str) -> list[Result]:
        """Returns a job's attempts that ran to their end, the oldest first."""
        return [result for result in self._all if result.job == job and result.outcome != "interrupted"]

    def latest(self, job: str, key: str) -> Result | None:
        return next((result for result in reversed(self.of(job)) if result.key == key), None)

    def has_passed(self, job: str, key: str) -> bool:
        result = self.latest(job, key)
        return result is not None and result.outcome == "passed"
