"""Runs one job once, in its own process group and with its own log."""

import contextlib
import dataclasses
import datetime
import importlib
import math
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import keys
from job import ORACLES, ROOT, Job, Load, Plan
from results import Outcome, Result

# The harness has no type annotations.
sys.path.append(str(ROOT / "tests" / "compat"))
retries, stalls = (importlib.import_module(f"harness.{name}") for name in ("retries", "stalls"))

COMPILERS = ("cargo", "rustc", "go", "cc", "gcc", "c++", "g++", "clang")
# This takes their place in PATH. Its file reports a compiler even if the test ignores the failure.
SHIM = """#!/bin/sh
case $1 in -vV | --version | version) PATH=${PATH#*:} exec "${0##*/}" "$@" ;; esac
echo "${0##*/} $*" >> "${0%/*}/compilers"
exit 1
"""
# After SIGINT, a script has this long to print where it was, and to remove its mounts and namespaces.
CLEANUP_SECONDS = 10


@dataclasses.dataclass
class Attempt:
    job: Job
    plan: Plan
    seed: int
    stop: threading.Event
    clock_started: float | None = None
    """The timeout counts from here. The scheduler sets it, because an idle job may get no CPU time for long."""
    deserves_retry: bool = False

    def run(self) -> Result:
        started, began = datetime.datetime.now(datetime.UTC), time.monotonic()
        log = Path("logs", f"{self.job.name}.{started:%Y%m%d-%H%M%S-%f}.log")
        path = self.plan.directory / log
        path.parent.mkdir(parents=True, exist_ok=True)
        key = self._key()

        with tempfile.TemporaryDirectory(prefix="etchd-job-") as name, self._watch_for_stalls() as stalled:
            scratch = Path(name)
            with _process_group() as group:
                cut_short, status, cpu_seconds = self._wait(self._start(path, scratch, group), group)
            skips, compilers = _lines(scratch / "skips"), _lines(scratch / "compilers")

        notes = [f"it started a compiler: {line}" for line in compilers] + skips
        outcome: Outcome = cut_short or ("failed" if status or compilers else "skipped" if skips else "passed")
        if outcome == "passed" and self._key() != key:
            outcome = "interrupted"
            notes.append("its files changed while it ran")
        if outcome in ("failed", "timed out") and stalled:
            notes.append(f"the machine stalled: {stalled[0]}")
            is_clean = not retries.VIOLATION.search(path.read_text(errors="replace"))
            self.deserves_retry = self.job.may_retry and status == retries.ONLY_TIMEOUTS and is_clean

        return Result(
            self.job.name, outcome, started.isoformat(timespec="seconds"), round(time.monotonic() - began, 1),
            round(cpu_seconds, 1), self.seed, key, str(log), "; ".join(notes),
        )  # fmt: skip

    def _key(self) -> str:
        return "" if self.job.load is Load.BUILD else keys.key(self.job, self.plan.artifacts, self.seed)

    @contextlib.contextmanager
    def _watch_for_stalls(self) -> Iterator[list[str]]:
        """Yields a list that gets the description of any stalls when the block ends."""
        found: list[str] = []
        if self.job.load in (Load.BUILD, Load.IDLE):
            yield found
            return
        with stalls.Stalls() as watcher:
            yield found
        found += filter(None, [watcher.found()])

    def _environment(self, scratch: Path) -> dict[str, str]:
        environment = os.environ | {
            "ETCHD_ORACLES": str(ORACLES),
            "ORACLES": str(ORACLES),
            "ETCHD_SKIPS": str(scratch / "skips"),
            "PYTHON": sys.executable,
            "PYTHONUNBUFFERED": "1",
            # Any other value would remove the tests' assertions.
            "PYTHONOPTIMIZE": "",
        }
        if self.job.load is Load.ALONE:
            environment["ETCHD_TEST_TIMED"] = "1"

        if self.job.load is not Load.BUILD and not self.job.compiles:
            (scratch / "shim").write_text(SHIM)
            (scratch / "shim").chmod(0o755)
            for compiler in COMPILERS:
                (scratch / compiler).symlink_to("shim")
            environment["PATH"] = f"{scratch}:{environment['PATH']}"
            # Some tests start programs as another user.
            scratch.chmod(0o755)
        return environment

    def _start(self, log: Path, scratch: Path, group: int) -> subprocess.Popen[bytes]:
        paths = {name: shlex.quote(str(it.path)) for name, it in self.job.artifacts(self.plan.artifacts).items()}
        command = self.job.command.format(seed=self.seed, **paths)
        priority = ["chrt", "--idle", "0"] if self.job.load is Load.IDLE else []
        with log.open("ab", buffering=0) as file:
            file.write(f"$ {command}\n".encode())
            return subprocess.Popen(
                [*priority, "bash", "-euo", "pipefail", "-c", command], cwd=ROOT, env=self._environment(scratch),
                stdin=subprocess.DEVNULL, stdout=file, stderr=file, process_group=group,
            )  # fmt: skip

    def _wait(self, process: subprocess.Popen[bytes], group: int) -> tuple[Outcome | None, int, float]:
        """Returns why the job was ended early, if it was, its exit status, and its CPU seconds."""
        cut_short: Outcome | None = None
        kill_at = math.inf
        while not (exited := os.wait4(process.pid, os.WNOHANG))[0]:
            is_late = self.clock_started is not None and time.monotonic() > self.clock_started + self.job.timeout
            if not cut_short and (is_late or self.stop.is_set()):
                cut_short, kill_at = "timed out" if is_late else "interrupted", time.monotonic() + CLEANUP_SECONDS
                os.killpg(group, signal.SIGINT)
            if time.monotonic() > kill_at:
                os.kill(process.pid, signal.SIGKILL)
            time.sleep(0.05)

        _, status, usage = exited
        process.returncode = os.waitstatus_to_exitcode(status)
        return cut_short, process.returncode, usage.ru_utime + usage.ru_stime


@contextlib.contextmanager
def _process_group() -> Iterator[int]:
    """Yields a process group that is killed at the end of the block, or when the runner dies.

    It is no session, because that would also be a scheduler autogroup, in which the idle priority has no effect.
    """
    watchdog = ["sh", "-c", 'trap "" INT; read -r _; kill -KILL 0']
    with subprocess.Popen(watchdog, stdin=subprocess.PIPE, process_group=0) as leader:
        try:
            yield leader.pid
        finally:
            os.killpg(leader.pid, signal.SIGKILL)


def _lines(path: Path) -> list[str]:
    return sorted(set(path.read_text(errors="replace").splitlines())) if path.exists() else []
