"""Runs the jobs of a tier above the quick one. table.py lists them, and tests/README.md is the manual."""

import argparse
import dataclasses
import fcntl
import os
import signal
import sys
import time
from pathlib import Path

import candidate
import keys
import table
from job import Artifact, Job, Load, Plan
from results import Result, Results
from schedule import Run, show_log

CI_SEED = 1


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser("scripts/test", description=__doc__)
    add = parser.add_argument
    add("tier", choices=table.TIERS)
    add("patterns", nargs="*", metavar="JOB", help="names, subjects or shell patterns; by default, all jobs")
    add("--list", action="store_true", help="describe the selected jobs")
    add("--status", action="store_true", help="print the selected jobs that have not passed on the current files")
    add("--rerun", action="store_true", help="also run the jobs that have passed on the current files")
    add("--minutes", type=float, help="start no job that would end later than this")
    add("--seed", type=int, help=f"instead of {CI_SEED}; not for a release")
    add("--server", type=lambda path: Path(path).absolute(), help="test another binary; not for a release")
    add("--new-candidate", action="store_true", help="discard the release candidate first")
    add("--publish", action="store_true", help="if every release job has passed, copy the packages out and write the report")
    options = parser.parse_intermixed_args()

    if options.tier != "release" and (options.new_candidate or options.publish):
        parser.error("--new-candidate and --publish belong to the release tier")
    if options.tier == "release" and (options.server or options.seed is not None):
        parser.error("the release tier tests its candidate, which also decides the seed")
    if options.publish and options.patterns:
        parser.error("--publish concerns all jobs")
    if sum((options.list, options.status, options.publish, options.new_candidate)) > 1:
        parser.error("--list, --status, --publish and --new-candidate exclude each other")
    if options.server and not (options.server.is_file() and os.access(options.server, os.X_OK)):
        parser.error(f"{options.server} is not an executable file")
    return options


def seed_of(options: argparse.Namespace) -> int:
    if options.tier == "release":
        return candidate.seed()
    return CI_SEED if options.seed is None else options.seed


def unfinished(plan: Plan, tests: list[Job], results: Results, seed: int) -> dict[str, str]:
    """Returns the state of each test that has not passed on the current files."""
    states: dict[str, str] = {}
    for job in tests:
        result = results.latest(job.name, keys.key(job, plan.artifacts, seed))
        if not result:
            states[job.name] = "outdated" if results.of(job.name) else "not run"
        elif result.outcome != "passed":
            states[job.name] = result.outcome
    return states


def show_status(tests: list[Job], states: dict[str, str]) -> None:
    for name, state in states.items():
        print(f"{state:11} {name}")
    minutes = sum(job.seconds for job in tests if job.name in states) / 60
    print(f"{len(tests) - len(states)} of {len(tests)} jobs have passed. The rest add up to {minutes:.0f} minutes.")


def publish(run: Run, jobs: list[Job], tests: list[Job]) -> bool:
    seed = candidate.seed()
    states = unfinished(run.plan, tests, run.results, seed)
    if not states:
        # A test or a packaged file may have changed since it was last built.
        run.build(jobs)
        if len([it for it in run.finished.values() if it.outcome == "passed"]) < len(jobs) - len(tests):
            raise candidate.Rejected("not published, because a build did not pass")
        states = unfinished(run.plan, tests, run.results, seed)
    if states:
        show_status(tests, states)
        raise candidate.Rejected("not published, because every job has to pass on this candidate")

    def attempts(job: Job) -> list[Result]:
        last = run.results.latest(job.name, keys.key(job, run.plan.artifacts, seed))
        assert last
        return [*(result for result in run.results.of(job.name) if result.seed == seed and result is not last), last]

    print("published:", *candidate.publish({job.name: attempts(job) for job in tests}))
    return True


def summarize(run: Run, jobs: list[Job], may_skip: bool) -> bool:
    """Prints the end of the run's output, and returns whether the run has succeeded."""
    failures = [result for result in run.finished.values() if result.is_failure]
    skips = [result for result in run.finished.values() if result.outcome == "skipped"]
    ended = {name for name, result in run.finished.items() if result.outcome != "interrupted"}
    left = [job.name for job in jobs if job.name not in ended | run.resumed]

    # A shortened CI log keeps only its end.
    for result in failures:
        show_log(run.plan, result, 25)
    for result in skips:
        print(f"SKIPPED: {result.job}: {result.note}")
    if skips and not may_skip:
        print("CI and releases have to run every test.")
    if run.resumed:
        print(f"{len(run.resumed)} jobs had passed on the same files. --rerun repeats them.")
    if left:
        print(f"{len(left)} jobs are left for the next run: {' '.join(left[:10])}{' ...' * (len(left) > 10)}")

    passed = len(ended) + len(run.resumed) - len(failures) - len(skips)
    print(f"{passed} passed, {len(failures)} failed, {len(skips)} skipped")
    return not failures and not left and (may_skip or not skips)


def execute(options: argparse.Namespace, plan: Plan) -> bool:
    jobs = plan.select(options.patterns)
    tests = [job for job in jobs if job.load is not Load.BUILD]
    if options.list:
        for job in jobs:
            print(f"{job.name:44} {job.load.name.lower():8} {job.seconds:5} s  {job.about}".rstrip())
        return True
    if options.tier == "release" and not options.new_candidate:
        candidate.check_current()
    if options.status:
        states = unfinished(plan, tests, Results(plan.directory), seed_of(options))
        show_status(tests, states)
        return not states

    plan.directory.mkdir(parents=True, exist_ok=True)
    with open(plan.directory.parent / "lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("scripts/test: another run is using this checkout")

        began = time.monotonic()
        run = Run(plan, Results(plan.directory), options.rerun)
        if options.minutes is not None:
            run.deadline = began + 60 * options.minutes
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda *_: run.stop.set())
        if options.publish:
            return publish(run, jobs, tests)
        if options.new_candidate:
            candidate.discard()

        run.build(jobs)
        built = time.monotonic()
        run.test(jobs, seed_of(options))
        print(f"\nscripts/test {options.tier}: {built - began:.0f} s of builds, {time.monotonic() - built:.0f} s of tests")
        return summarize(run, jobs, may_skip=options.tier != "release" and os.environ.get("CI") != "true")


def main() -> None:
    options = parse()
    try:
        plan = table.plan(options.tier)
        if options.server:
            plan = dataclasses.replace(plan, artifacts={**plan.artifacts, "server": Artifact(options.server)})
        sys.exit(not execute(options, plan))
    except (LookupError, candidate.Rejected) as error:
        sys.exit(f"scripts/test: {error}")


if __name__ == "__main__":
    main()
