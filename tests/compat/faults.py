#!/usr/bin/env python3
"""Runs real members in network namespaces, and lets their links, processes and disks fail while clients use them all.

The clients are etcd's official one (go/witness). Checkers judge their registers, acknowledged writes, watches, locks,
leases and hashes. A healthy majority has to take writes during each fault, and all members after it. A member may end
by itself only if its disk is full or fails.

The seed chooses the faults, and whatever the options leave open. It does not repeat the timing. The exit code is 1 if
something was wrong. This needs root; without it the program says that it was skipped.

With ETCHD_TEST_CONFIG=epoll-mtls, all members run on epoll and require mTLS of clients and peers.
"""

import argparse
import collections
import itertools
import os
import random
import sys
import tempfile
import threading
import time

from harness import cases, configs, hosts, servers, troubles
from harness.testbed import NoProgress, testbed
from harness.witness import Witness

# What has to work on the machine, beside what all hosts need.
NEEDS = (
    "tc qdisc add dev hub root tbf rate 1mbit burst 64k latency 100ms && "
    "nft 'add table ip t; add chain ip t c; add rule ip t c numgen random mod 2 0 reject'"
)
# The disks are in memory, because other programs' use of a real one would be a fault that nobody has asked for. They
# give back what is deleted.
MEMORY, MOUNT_OPTIONS = "/dev/shm", "loop,discard"
# Seconds before the first fault, in which every kind of client gets some answers.
CALM = 3
FAULTS = {fault.__name__: fault for group in troubles.GROUPS.values() for fault in group}


class Tally:
    """What runs have done and found."""

    def __init__(self):
        self.faults, self.seen = collections.Counter(), collections.Counter()
        self.waits, self.complaints = [], []

    def add(self, other):
        self.faults += other.faults
        self.seen += other.seen
        self.waits += other.waits
        self.complaints += other.complaints

    def show(self, title):
        for heading, counts in (("faults", self.faults), ("checked", self.seen)):
            print(f"{heading}: {', '.join(f'{count:,} {name}' for name, count in sorted(counts.items()))}")
        for complaint in self.complaints:
            print(f"WRONG {complaint}")
        operations = sum(self.seen[kind] for kind in ("puts", "swaps", "gets", "stale gets", "turns at locks", "renewals"))
        print(
            f"{title}: {self.faults.total()} faults, {operations:,} operations, a majority waited for at most "
            f"{max(self.waits, default=0):.1f} s, {'WRONG' if self.complaints else 'all right'}",
            flush=True,
        )


def make_cluster(options, seed):
    """Returns the testbed of a run, which has yet to be entered."""
    dice = random.Random(f"{seed} cluster")
    count, has_peer_tls = dice.choice((3, 5)), dice.random() < 0.4
    count, has_peer_tls = options.members or count, has_peer_tls if options.peer_tls is None else options.peer_tls
    config = configs.selected()
    has_peer_tls |= config.mtls
    oracles = dice.randint(1, count - 1) if options.mixed else 0
    binaries = [options.server] * (count - oracles) + [servers.ETCD] * oracles
    if options.other:
        # The first member always runs the server under test, and the last one of a mixed cluster etcd.
        binaries[1] = options.other

    def flags(binary):
        # With few entries between checkpoints, faults often meet one, and a member that was away needs a snapshot.
        if servers.is_etcd(binary):
            return ["--snapshot-count=500", "--snapshot-catchup-entries=100"]
        entries = dice.choice((300, 2000, 100_000))
        io = dice.choice(("auto", "epoll"))
        # With frequent checkpoints, each segment is also mapped as soon as it has a file.
        return [f"--snapshot-count={entries}", f"--memory-bytes={int(entries == 300)}", f"--io={config.io or io}"]

    kinds = " ".join(map(os.path.basename, binaries))
    print(f"seed {seed}: {kinds}, {'with' if has_peer_tls else 'without'} peer TLS, {str(config) or 'random reactors'}", flush=True)
    return testbed(binaries, flags, has_peer_tls, MOUNT_OPTIONS)


def make_witness(bed, seed):
    return Witness(bed, f"-seed={seed}", f"-lenient={bed.has_etcd}")


def strike_with(fault, bed, witness, dice, longest_silence, tally):
    """Makes one fault, heals it, and leaves the cluster in peace for a moment."""
    strike = troubles.Strike(bed, witness, dice, longest_silence)
    order = " ".join(member.name + "*" * (member is strike.leader) for member in strike.order)
    print(f"{time.strftime('%H:%M:%S')}  {fault.__name__}: {order}", flush=True)
    tally.faults[fault.__name__] += 1
    with strike.undo:
        strike.announce()
        try:
            fault(strike)
        except NoProgress as error:
            strike.complaints.append(str(error))
        strike.heal()
    tally.waits += strike.waits
    tally.complaints += [f"{complaint} ({fault.__name__})" for complaint in strike.complaints]
    time.sleep(dice.choice((0, 0.3, 1.5)))


def run(options, seed):
    """Makes one fault after another in a new cluster, each as often as the others, and returns the tally."""
    tally, dice = Tally(), random.Random(seed)
    deck = itertools.chain.from_iterable(dice.sample(options.only, len(options.only)) for _ in itertools.count())
    try:
        with make_cluster(options, seed) as bed:
            with make_witness(bed, seed) as witness:
                time.sleep(CALM)
                end = time.monotonic() + options.seconds
                for fault in itertools.islice(deck, options.faults):
                    if not options.faults and time.monotonic() >= end:
                        break
                    strike_with(fault, bed, witness, random.Random(dice.random()), options.silence, tally)
            counts, complaints = witness.judge()
            tally.seen.update(counts)
            tally.complaints += complaints
            tally.complaints += [f"{member.name} has panicked" for member in bed.members if "panicked" in member.log()]
            if tally.complaints or options.keep:
                bed.keep(options.keep and f"{options.keep}/{seed}")
    except RuntimeError as error:
        tally.complaints.append(str(error))
    return tally


def falsely_spared(strike):
    """Expects writes of members that have no links until the time is up. The time is short, to keep this quick."""
    strike.limit = 1
    for _ in range(3):
        # A machine that stands still would excuse the members.
        if not strike.complaints:
            strike.lose(troubles.between(strike.order, strike.order))
            threading.Timer(3 * strike.limit, strike.bed.net.lose, [()]).start()
            strike.expect_writes(strike.order)


def try_checkers(options):
    """Shows that each checker can fail, and returns whether all did."""
    tally = Tally()
    with make_cluster(options, options.seed) as bed:
        with make_witness(bed, options.seed) as witness:
            time.sleep(CALM)
            strike_with(falsely_spared, bed, witness, random.Random(options.seed), 0, tally)
        are_found = witness.forge()
    print(f"found out by {tally.complaints[0]}" if tally.complaints else "NOT FOUND OUT by progress")
    return are_found and bool(tally.complaints)


def fault_names(text):
    """Returns the faults that a list of names of faults and groups stands for."""
    known = {**{name: (fault,) for name, fault in FAULTS.items()}, **troubles.GROUPS}
    if unknown := set(text.split(",")) - set(known):
        raise argparse.ArgumentTypeError(f"no fault is called {', '.join(unknown)}")
    return [fault for name in text.split(",") for fault in known[name]]


def parse():
    catalogue = [
        line
        for group, faults in troubles.GROUPS.items()
        for line in (f"{group}:", *(f"  {fault.__name__:9} {fault.__doc__}" for fault in faults))
    ]
    parser = argparse.ArgumentParser(
        description=__doc__, epilog="\n".join(catalogue), formatter_class=argparse.RawDescriptionHelpFormatter,
        parents=[cases.parser(None)], conflict_handler="resolve",
    )
    add = parser.add_argument
    length = parser.add_mutually_exclusive_group().add_argument
    length("--seconds", type=int, default=180, help="for how long a run begins new faults (180)")
    length("--faults", type=int, metavar="N", help="inject N faults. None repeats until each selected one has occurred")
    add("--seed", type=int, default=random.randrange(1 << 32), help="of the first run")
    add("--runs", type=int, default=1, help="each has a new cluster, and the next seed (1)")
    add("--members", type=int, choices=(3, 5))
    add("--mixed", action="store_true", help="some members are real etcd")
    add("--other", type=os.path.abspath, metavar="SERVER", help="the second member runs this etchd, such as the previous release")
    add("--peer-tls", action=argparse.BooleanOptionalAction, help="whether members speak TLS with each other")
    add("--only", type=fault_names, default=list(FAULTS.values()), metavar="NAME,...", help="only these faults or groups")
    add("--silence", type=int, default=24, metavar="SECONDS", help="the longest silence (24)")
    add("--keep", metavar="DIR", help="where logs and histories are kept; without it only those of failures are")
    add("--try-checkers", action="store_true", help="only show that each checker can fail")
    options = parser.parse_args()
    if options.faults is not None and options.faults < 1:
        parser.error("--faults has to be at least 1")
    if options.peer_tls is False and configs.selected().mtls:
        parser.error(f"--no-peer-tls contradicts {configs.VARIABLE}")

    number, count = options.shard
    options.only = options.only[number - 1 :: count]
    if not options.only:
        parser.error("no fault is selected")
    return options


def main():
    options = parse()
    if options.list:
        print(*(fault.__name__ for fault in options.only), sep="\n")
        return 0

    hosts.confine(NEEDS)
    hosts.run("mount", "-t", "tmpfs", "none", MEMORY)
    tempfile.tempdir = MEMORY
    if options.try_checkers:
        are_found = try_checkers(options)
        print("each checker can fail" if are_found else "a checker does not fail where it should")
        return 0 if are_found else 1
    total = Tally()
    for seed in range(options.seed, options.seed + options.runs):
        tally = run(options, seed)
        tally.complaints = [f"seed {seed}: {complaint}" for complaint in tally.complaints]
        tally.show(f"seed {seed}")
        total.add(tally)
    if options.runs > 1:
        total.show(f"{options.runs} runs")
    return 1 if total.complaints else 0


if __name__ == "__main__":
    sys.exit(main())
