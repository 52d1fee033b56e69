"""Decides which jobs run, when, and beside which others."""

import collections
import dataclasses
import math
import os
import queue
import threading
import time
from collections.abc import Collection
from concurrent.futures import Future, ThreadPoolExecutor

import keys
from attempt import Attempt
from job import Job, Load, Plan
from results import Result, Results

LOG_LINES_SHOWN = 300


def fits(job: Job, running: Collection[Job], cores: int) -> bool:
    """Returns whether a job may start beside the running ones."""
    if job.lock and any(other.lock == job.lock for other in running):
        return False
    exclusive = {Load.BUILD, Load.ALONE}
    for other in running:
        loads = {job.load, other.load}
        if len(loads) > 1 and (loads & exclusive or Load.IDLE not in loads):
            return False

    # A build often waits for a download or for one long crate, so one more of them keeps the cores busy.
    capacity = {Load.BUILD: 3, Load.CLUSTER: 2 * cores, Load.ALONE: 1}.get(job.load, cores)
    used = sum(other.weight for other in running if other.load is job.load)
    return not used or used + job.weight <= capacity


def show_log(plan: Plan, result: Result, count: int) -> None:
    path = plan.directory / result.log
    lines = path.read_text(errors="replace").splitlines()
    print(f"---- {result.job} {result.outcome}: the last {min(count, len(lines))} of {len(lines)} lines of {path}")
    print(*(f"    {line}" for line in lines[-count:]), sep="\n", flush=True)


@dataclasses.dataclass
class Run:
    """One invocation. It runs the builds first, because the keys of the tests depend on their output."""

    plan: Plan
    results: Results
    rerun: bool = False
    deadline: float = math.inf
    cores: int = os.process_cpu_count() or 1
    stop: threading.Event = dataclasses.field(default_factory=threading.Event)
    finished: dict[str, Result] = dataclasses.field(default_factory=dict)
    """The last attempt of each job in this run."""
    resumed: set[str] = dataclasses.field(default_factory=set)
    """The jobs that had passed before."""

    def build(self, jobs: list[Job]) -> None:
        self._run_all([job for job in jobs if job.load is Load.BUILD], 0)

    def test(self, jobs: list[Job], seed: int) -> None:
        tests = [job for job in jobs if job.load is not Load.BUILD and self._has_builds(job)]
        if not self.rerun:
            job_keys = {job.name: keys.key(job, self.plan.artifacts, seed) for job in tests}
            self.resumed = {name for name, key in job_keys.items() if self.results.has_passed(name, key)}

        def order(job: Job) -> tuple[Load, bool, int]:
            # A job that has failed before is the most likely to call for another candidate.
            has_failed = any(result.is_failure for result in self.results.of(job.name))
            return job.load, not has_failed, -job.seconds

        self._run_all(sorted((job for job in tests if job.name not in self.resumed), key=order), seed)

    def _has_builds(self, job: Job) -> bool:
        built = (self.finished.get(name) for name in job.builds(self.plan.artifacts))
        return all(result and result.outcome == "passed" for result in built)

    def _ends_in_time(self, job: Job) -> bool:
        passes = [result.seconds for result in self.results.of(job.name) if result.outcome == "passed"]
        return time.monotonic() + (passes[-1] if passes else job.seconds) <= self.deadline

    def _next(self, pending: list[Job], running: Collection[Job]) -> Job | None:
        ready = [job for job in pending if self._has_builds(job) and self._ends_in_time(job)]
        # Otherwise a later class could start during a gap, and hold up the rest of this one.
        current = min((job.load for job in ready), default=None)
        ready = [job for job in ready if job.load in (current, Load.IDLE)]
        return next((job for job in ready if fits(job, running, self.cores)), None)

    def _run_all(self, pending: list[Job], seed: int) -> None:
        running: dict[Future[Result], Attempt] = {}
        done: queue.SimpleQueue[Future[Result]] = queue.SimpleQueue()
        tries: collections.Counter[str] = collections.Counter()
        with ThreadPoolExecutor(len(pending) or 1) as pool:
            try:
                while True:
                    while not self.stop.is_set() and (job := self._next(pending, [it.job for it in running.values()])):
                        pending.remove(job)
                        tries[job.name] += 1
                        attempt = Attempt(job, self.plan, seed, self.stop)
                        future = pool.submit(attempt.run)
                        future.add_done_callback(done.put)
                        running[future] = attempt
                    if not running:
                        return

                    _start_clocks(running.values())
                    future = done.get()
                    attempt = running.pop(future)
                    self._record(future.result())
                    if attempt.deserves_retry and tries[attempt.job.name] == 1:
                        print(f"{attempt.job.name} runs again, because only requests timed out", flush=True)
                        pending.insert(0, attempt.job)
            except BaseException:
                # The pool waits for its jobs.
                self.stop.set()
                raise

    def _record(self, result: Result) -> None:
        self.results.add(result)
        self.finished[result.job] = result

        outcome = result.outcome.upper() if result.is_failure else result.outcome
        line = f"{outcome:11} {result.job:44} {result.seconds:6.0f} s {result.cpu_seconds:6.0f} s CPU  {result.note}"
        print(line.rstrip(), flush=True)
        if result.is_failure:
            show_log(self.plan, result, LOG_LINES_SHOWN)


def _start_clocks(attempts: Collection[Attempt]) -> None:
    only_idle = all(attempt.job.load is Load.IDLE for attempt in attempts)
    for attempt in attempts:
        if attempt.clock_started is None and (attempt.job.load is not Load.IDLE or only_idle):
            attempt.clock_started = time.monotonic()
