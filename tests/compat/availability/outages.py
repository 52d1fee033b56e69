"""Measures for how long writes fail after the leader is cut off (`partition`), or after its disk hangs (`freeze`), for
the server under test and for etcd. It needs root; without it the program says so.
"""

import contextlib
import itertools
import os
import random
import statistics
import time

from harness import cases, hosts, servers
from harness.testbed import ELECTION_TIMEOUT, testbed
from harness.waiting import until
from harness.witness import Witness

# For how long writes may fail when the leader's disk hangs, in election timeouts, in the median.
OUTAGE_MAX = 1.5


@contextlib.contextmanager
def cut_off(bed, leader):
    """Cuts the leader off from the other members. Its clients still reach it."""
    others = [member.host for member in bed.members if member is not leader]
    bed.net.lose({way for other in others for way in ((leader.host, other), (other, leader.host))})
    yield
    bed.net.lose(())


def frozen(_bed, leader):
    """Lets the leader's disk hang."""
    return leader.host.frozen()


def outages(server, fault, seconds, count):
    """Measures for how long no write through the other members is answered during a fault. Returns the seconds for each
    time.
    """
    struck = []
    with testbed([server] * 3) as bed:
        with Witness(bed, "-only-keys", "-every=5ms") as witness:
            for _ in range(count):
                leader = bed.await_leader()
                others, began = [member for member in bed.members if member is not leader], time.time_ns()
                with fault(bed, leader):
                    bed.await_writes(others)
                    time.sleep(max(0.0, seconds - (time.time_ns() - began) / 1e9))
                    struck.append((bed.members.index(leader), began, time.time_ns()))
                bed.await_writes(bed.members)
        witness.check()
        puts = [op for op in witness.history()["Operations"] if op["Kind"] == "put" and "Revision" in op]

    def longest(leader, began, ended):
        # This is not the time until the first answer, because a leader that is about to be replaced may still answer
        # some writes.
        others = set(range(3)) - {leader}
        answers = sorted(put["End"] for put in puts if put["Client"] in others and began < put["End"] < ended)
        return max(after - before for before, after in itertools.pairwise([began, *answers, ended])) / 1e9

    return [longest(*times) for times in struck]


def median_outage(server, what, fault, seconds, is_quick):
    """Prints the median outage in election timeouts. Unless `is_quick` is set, also measures etcd."""
    medians = []
    for binary in dict.fromkeys([server] if is_quick else [server, servers.ETCD]):
        found = [outage / ELECTION_TIMEOUT for outage in outages(binary, fault, seconds, 3 if is_quick else 10)]
        medians.append(statistics.median(found))
        print(
            f"{what}, {os.path.basename(binary)}: writes are back after {medians[-1]:.2f} x the "
            f"election timeout (median of {len(found)}, {min(found):.2f} to {max(found):.2f})", flush=True,
        )  # fmt: skip
    return medians[0]


def partition(options):
    median_outage(options.server, "partition of the leader", cut_off, 0, options.quick)


def freeze(options):
    server, is_quick = options.server, options.quick
    short_freezes(server, 8 if is_quick else 20, options.seed)
    median = median_outage(server, "the leader's disk stands still", frozen, 3 if is_quick else 10, is_quick)
    if median > OUTAGE_MAX:
        raise RuntimeError(f"that is too long: {OUTAGE_MAX} x the election timeout at most")


def short_freezes(server, count, seed):
    """A disk that hangs for less than half of the election timeout must not cause a change of the leader."""
    with testbed([server] * 3) as bed, Witness(bed, "-only-keys", "-every=20ms"):

        def term():
            return until("a term", leader.status)["raftTerm"]

        dice, lengths = random.Random(seed), []
        while len(lengths) < count:
            leader = bed.await_leader()
            before, began = term(), time.monotonic()
            with leader.host.frozen():
                time.sleep(dice.uniform(0.1, 0.35) * ELECTION_TIMEOUT)
            length = (time.monotonic() - began) / ELECTION_TIMEOUT
            # Other programs may use the machine meanwhile, and the disk itself takes some time, so that the pause may
            # become too long.
            if length >= 0.4:
                continue
            lengths.append(length)
            time.sleep(ELECTION_TIMEOUT / 2)
            if term() != before:
                raise RuntimeError(f"another leader after the disk stood still for {length:.2f} x the election timeout")
    print(
        f"the leader's disk stands still {count} times for {min(lengths):.2f} to {max(lengths):.2f} x the election timeout: "
        "it leads on", flush=True,
    )  # fmt: skip


CASES = {"partition": partition, "freeze": freeze}


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--quick", action="store_true", help="measure less, and not etcd")
    options = parser.parse_args()
    cases.select(options, CASES)

    hosts.confine()
    cases.run(options, CASES, options)


if __name__ == "__main__":
    main()
