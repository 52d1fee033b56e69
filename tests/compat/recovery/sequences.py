"""Applies random sequences of an operator's and a host's routine steps to real members, alone and in clusters.

After every step, the members serve what was acknowledged, or what etcd serves after the same steps. After a risky step, a
member may instead exit before it changes anything, and name the cause. `--check` and `inspect` predict which it is.
A sequence that fails is shrunk, and printed in the form that --steps takes.
"""

import collections
import itertools
import random
import time

from harness import cases, servers
from harness.operators import Deviation, Rejected, Site
from harness.rejections import Failure

WHO, SLOTS = ("0", "1", "2"), (*"aaaaa", "b")
FLAGS = ("snapshot-count=3", "quota-backend-bytes=100000000", "max-wals=1", "auto-compaction-retention=1h")
FIRST = [("1", "1", "3"), ("current", "current", "current", "previous", "etcd"), ("inside", "inside", "wal-dir")]
# The weight of each method of `Site`, and the choices for each of its arguments.
STEPS = {
    "write": (3, [("small", "small", "large")]),
    "defragment": (1, []),
    "restart": (3, [("all", "all", *WHO), ("stop", "kill")]),
    "clean_up_logs": (1, [("delete", "truncate")]),
    "back_up": (5, [SLOTS, ("running", "stopped"), ("cp", "cp", "excludes"), ("kept", "kept", "deleted")]),
    "try_copy": (3, [SLOTS]),
    "put_back": (4, [SLOTS, ("replace", "replace", "unpack", "under-running")]),
    "restore_snapshot": (1, [("etcdutl", "import")]),
    "swap": (3, [("all", *WHO), ("current", "current", "previous", "etcd"), ("careful", "careful", "careless")]),
    "continue_alone": (1, [WHO, ("flag", "recover"), ("stopped", "running")]),
    "change_flag": (1, [FLAGS]),
    "add_config_file": (0.5, [("whole", "whole", "without-paths")]),
    "move_wal": (0.5, []),
    "passing_fault": (1, [WHO]),
}
LAST = ("restart", "all", "stop")


def draw(seed):
    dice = random.Random(seed)
    names = dice.choices(list(STEPS), [weight for weight, _ in STEPS.values()], k=dice.randint(4, 12))
    steps = [("create", *map(dice.choice, FIRST))]
    for name in names:
        # Without a copy, these steps would do nothing.
        is_early = name in ("try_copy", "put_back") and all(step[0] != "back_up" for step in steps)
        taken = "back_up" if is_early else name
        steps.append((taken, *map(dice.choice, STEPS[taken][1])))
    return [*steps, LAST]


def text_of(steps):
    return "; ".join(" ".join(step) for step in steps)


def carry_out(server, ports, steps):
    """Returns the number of steps that passed, and the exception of the next one."""
    with Site(server, ports) as site:
        for number, (name, *arguments) in enumerate(steps):
            try:
                getattr(site, name)(*arguments)
            except (Rejected, Failure) as outcome:
                return number, outcome
    return len(steps), None


def judge(server, ports, steps):
    """Returns the steps that ran, and how that ended: `served`, `rejected`, `as etcd` or a Failure."""
    passed, outcome = carry_out(server, ports, steps)
    steps = steps[: passed + 1]
    if isinstance(outcome, Deviation):
        _, of_etcd = carry_out(servers.ETCD, ports, steps)
        if isinstance(of_etcd, Deviation) and outcome.served in (None, of_etcd.served):
            print(f"    {outcome}\n    with etcd: {of_etcd}", flush=True)
            return steps, "as etcd"
    return steps, "rejected" if isinstance(outcome, Rejected) else outcome or "served"


def shrink(server, ports, steps, failure):
    """Makes the first step plainer, and then leaves out one step after the other, as long as the sequence still fails."""

    def attempt(candidate):
        nonlocal steps, failure
        ran, outcome = judge(server, ports, candidate)
        if isinstance(outcome, Failure):
            steps, failure = ran, outcome

    for number, (plain, *_) in enumerate(FIRST, 1):
        if steps[0][number] != plain:
            attempt([(*steps[0][:number], plain, *steps[0][number + 1 :]), *steps[1:]])
    for number in reversed(range(1, len(steps) - 1)):
        if number < len(steps) - 1:
            attempt(steps[:number] + steps[number + 1 :])
    return steps, failure


def sequences(options):
    ports, outcomes, failures = [servers.free_port() for _ in range(6)], collections.Counter(), []
    end, count = time.monotonic() + options.seconds, 0
    given = options.steps and [[tuple(step.split()) for step in options.steps.split(";")]]

    for steps in given or (draw(f"{options.seed}/{number}") for number in itertools.count()):
        print(f"  {text_of(steps)}", flush=True)
        ran, outcome = judge(options.server, ports, steps)
        count += len(ran)
        if isinstance(outcome, Failure):
            print(f"  step {len(ran)} fails: {outcome}", flush=True)
            ran, outcome = shrink(options.server, ports, ran, outcome)
            failures.append(f"--steps '{text_of(ran)}': {outcome}")
            print(f"  shrunk to {failures[-1]}", flush=True)
        else:
            print(f"    {outcome} at step {len(ran)}", flush=True)
            outcomes[outcome] += 1
        if time.monotonic() > end or failures and not options.keep_going:
            break

    assert not failures, "\n".join(failures)
    return f"{count} steps in {outcomes.total()} sequences: {dict(outcomes)}"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--seconds", type=float, default=30, help="no sequence begins after this time")
    parser.add_argument("--steps", metavar="'STEP; ...'", help="run only this sequence")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure")
    options = parser.parse_args()
    cases.run(options, [sequences], options)


if __name__ == "__main__":
    main()
