#!/usr/bin/env python3
"""Lets processes, links and disks of three members fail, one after another, while clients use all members.

Usage: faults.py --server PATH [--seconds N] [--seed N] [--only NAME[,NAME]...] [--quick]

After each fault is healed, all members have to take writes again. In the end they have to have the same data, and the
observations of the clients have to be consistent (history.py). A member may end by itself only if its disk fails.

`partition` and `freeze` measure instead. They show for how long writes fail after the leader is cut off, or after its
disk hangs, for the server under test and for etcd. All of this needs root; without it the program says so.
"""

import argparse
import contextlib
import itertools
import os
import random
import shutil
import signal
import statistics
import subprocess
import tempfile
import time

import cluster
import history
import hosts
import servers

WITNESS = os.path.join(servers.ORACLES, "bin", "witness")
# The default election timeout of etcd and of the server under test, in seconds.
ELECTION_TIMEOUT = 1
# For how long writes may fail when the leader's disk hangs, in election timeouts, in the median.
OUTAGE_MAX = 1.5
# Members keep so few entries that a member that was away often needs a snapshot.
FLAGS = ("--snapshot-count=500", "--snapshot-catchup-entries=100")
# After this amount of data, log segments and growing databases soon need more disk space.
MEGABYTES_ON_FULL_DISK = 24
# The server under test keeps 32 MiB of its log for members that are behind. etcd has flags for this.
MEGABYTES_MISSED = 48
# More revisions than a watch misses while its member is away.
REVISIONS_KEPT = 5000


class Witness:
    """Clients that use all members, from `with` to its end."""

    def __init__(self, group, every="20ms"):
        self.path = f"{group.folder}/history"
        endpoints = ",".join(member.endpoint for member in group.members)
        self.command = [WITNESS, "-endpoints", endpoints, "-history", self.path, "-every", every]

    def __enter__(self):
        self.process = subprocess.Popen(self.command, stdin=subprocess.PIPE, preexec_fn=servers.die_with_parent)
        return self

    def __exit__(self, kind, *_):
        if kind:
            # The clients would wait for members that may never recover.
            self.process.kill()
            self.process.wait()
            return
        self.process.stdin.close()
        if self.process.wait():
            raise RuntimeError("the clients ended with an error")


class Faults:
    """The faults that can happen to members. Each is a context manager, and lasts as long as the context.

    All choices come from `dice`. A fault that repeats something has a generator of its own, because the next fault
    would otherwise depend on the number of repetitions.
    """

    def __init__(self, net, group, dice):
        self.net, self.group, self.dice = net, group, dice

    def _ways(self, victims):
        """Returns the links from the victims and to them. Sometimes the links of clients are included."""
        others = [host for host in self.net.all if host not in [victim.host for victim in victims]]
        others += [self.net.outside] if self.dice.random() < 0.3 else []
        out = {(victim.host, other) for victim in victims for other in others}
        return out, {(target, source) for source, target in out}

    @contextlib.contextmanager
    def _losing(self, ways):
        self.net.lose(ways)
        try:
            yield
        finally:
            self.net.lose(())

    @contextlib.contextmanager
    def kill(self, victims):
        for victim in victims:
            victim.kill()
        yield
        for victim in victims:
            victim.again()

    @contextlib.contextmanager
    def stop(self, victims):
        for victim in victims:
            victim.process.send_signal(signal.SIGSTOP)
        yield
        for victim in victims:
            victim.process.send_signal(signal.SIGCONT)

    def cut(self, victims):
        """Cuts all links of the victims."""
        out, into = self._ways(victims)
        return self._losing(out | into)

    def mute(self, victims):
        """Lets the victims receive messages, but loses everything that they send."""
        return self._losing(self._ways(victims)[0])

    def deaf(self, victims):
        return self._losing(self._ways(victims)[1])

    def part(self, victims):
        """Cuts one of the links between members. Each member still has another one."""
        out, into = self._ways(victims)
        other = self.dice.choice([host for host in self.net.all if host is not victims[0].host])
        return self._losing({way for way in out | into if other in way})

    @contextlib.contextmanager
    def lossy(self, victims):
        """Loses everything on some of the links for a moment, and then on others."""
        out, into = self._ways(victims)
        ways, dice = sorted(out | into, key=lambda way: [place.address for place in way]), random.Random(self.dice.random())

        def step():
            self.net.lose({way for way in ways if dice.random() < 0.3})
            time.sleep(dice.uniform(0.01, 0.1))

        with self._losing(()), cluster.repeated(step):
            yield

    @contextlib.contextmanager
    def reset(self, victims):
        dice = random.Random(self.dice.random())

        def step():
            victims[0].host.reset()
            time.sleep(dice.uniform(0.05, 0.5))

        assert victims[0].host.reset(), "the kernel cannot reset connections (CONFIG_INET_DIAG_DESTROY)"
        with cluster.repeated(step):
            yield

    @contextlib.contextmanager
    def slow(self, victims):
        """Lets the disk hang again and again."""
        dice = random.Random(self.dice.random())

        def step():
            with victims[0].host.frozen():
                time.sleep(dice.uniform(0.05, 0.8))
            time.sleep(0.02)

        with cluster.repeated(step):
            yield

    @contextlib.contextmanager
    def full(self, victims):
        """Fills the disk. The member may end, and has to continue with all its data when there is space again."""
        with victims[0].host.full():
            self._write_much(MEGABYTES_ON_FULL_DISK, victims)
            yield
        if victims[0].process.poll() is not None:
            victims[0].again()
        self._compact()

    @contextlib.contextmanager
    def miss(self, victims):
        """Disconnects the victims and writes more than the other members keep for them, so that they need a snapshot."""
        with self._some_of((self.kill, self.stop, self.cut), 1)[0](victims):
            self._write_much(MEGABYTES_MISSED, victims)
            yield
        self._compact()

    @contextlib.contextmanager
    def both(self, victims):
        """Lets two members fail, each in a different way."""
        first, second = self._some_of((self.kill, self.stop, self.cut, self.reset, self.slow, self.fail), 2)
        with first(victims[:1]), second(victims[1:]):
            yield

    def _some_of(self, faults, count):
        chosen = self.dice.sample(faults, count)
        print(f" by {' and '.join(fault.__name__ for fault in chosen)}", end="", flush=True)
        return chosen

    def _write_much(self, megabytes, victims):
        others = [member for member in self.group.members if member not in victims]
        for number in range(megabytes):
            value = f"{number}/{time.time()}/".ljust(1 << 20, "x")
            self.group.ctl("put", "filler", text=value, endpoints=others, check=False, timeout="1s")

    def _compact(self):
        """Compacts the data, because later snapshots would otherwise contain everything that was written."""
        revision = self.group.until("a revision", self.group.members[0].status)["header"]["revision"]
        self.group.ctl("compact", str(max(1, revision - REVISIONS_KEPT)), check=False)

    @contextlib.contextmanager
    def fail(self, victims):
        """Makes every access to the disk fail. Synced data is there when the disk returns."""
        for victim in victims:
            victim.host.fail()
        yield
        for victim in victims:
            victim.kill()
            victim.host.unmount()
            victim.host.mount()
            victim.again()


# The faults, and the members that they affect. `any` is the leader in half of the cases.
FAULTS = [
    ("kill", "one"), ("kill", "leader"), ("kill", "two"), ("stop", "one"), ("stop", "leader"), ("stop", "two"), ("both", "two"),
    ("cut", "leader"), ("cut", "any"), ("mute", "any"), ("deaf", "any"), ("part", "any"), ("lossy", "any"), ("reset", "any"),
    ("slow", "any"), ("full", "any"), ("fail", "any"), ("fail", "two"), ("miss", "any"),
]  # fmt: skip


def writes(group, members, value):
    """Returns whether each of the members takes a write."""
    return all(group.ctl("put", "probe", value, endpoints=[member], check=False, timeout="1s") for member in members)


def check_running(group):
    """Fails if a member has ended. Members that had a reason to end were already started again."""
    ended = [member.name for member in group.members if member.process.poll() is not None]
    if ended:
        raise RuntimeError(f"ended without a reason: {ended}")


def strike(faults, name, whom, seconds):
    """Makes one fault happen, waits until everything has recovered, and prints the progress."""
    group, dice = faults.group, faults.dice
    leader, one, two = group.await_leader(), dice.choice(group.members), dice.sample(group.members, 2)
    victims = {"leader": [leader], "one": [one], "two": two, "any": [dice.choice((leader, one))]}[whom]
    began = time.monotonic()
    text = f"{name} {' and '.join(victim.name + ' (leads)' * (victim is leader) for victim in victims)}"
    print(f"{time.strftime('%H:%M:%S')}  {text}", end="", flush=True)
    with getattr(faults, name)(victims):
        if len(victims) == 1:
            # The other members have to continue without the victim.
            others = [member for member in group.members if member not in victims]
            group.until("writes without it", lambda: any(writes(group, [member], text) for member in others))
            print(f", writes after {time.monotonic() - began:.1f} s", end="", flush=True)
        time.sleep(max(0.0, began + seconds - time.monotonic()))
        ended = [member.name for member in group.members if member.process.poll() not in (None, -signal.SIGKILL)]
        print(f", {' and '.join(ended)} ended" if ended else "", end="", flush=True)
    healed = time.monotonic()
    print(f", healed after {healed - began:.1f} s", end="", flush=True)
    check_running(group)
    group.until("writes on all members", lambda: writes(group, group.members, text))
    print(f", all well {time.monotonic() - healed:.1f} s later", flush=True)
    check_running(group)


@contextlib.contextmanager
def kept(group, folder):
    """Keeps the logs of members and clients in a folder. Without a folder they are kept only after a failure."""
    try:
        yield
    except BaseException:
        folder = folder or tempfile.mkdtemp(prefix="etchd-faults-")
        raise
    finally:
        if folder:
            shutil.copytree(group.folder, folder, dirs_exist_ok=True, symlinks=True)
            print(f"\nlogs and history are in {folder}", flush=True)


def loop(server, names, seconds, seed, keep):
    """Makes one fault after another for this many seconds, each as often as the others."""
    dice = random.Random(seed)
    chosen = [fault for fault in FAULTS if fault[0] in names]
    with hosts.Hosts(3) as net, cluster.Cluster(*[server] * 3, flags=FLAGS, hosts=net.all) as group, kept(group, keep):
        faults, end, count = Faults(net, group, dice), time.monotonic() + seconds, 0
        with Witness(group) as witness:
            while time.monotonic() < end:
                for name, whom in dice.sample(chosen, len(chosen)):
                    if time.monotonic() < end:
                        strike(faults, name, whom, dice.uniform(0.5, 5))
                        count += 1
        group.check_equal()
        print(f"faults: {count}, {history.check(witness.path)}")


@contextlib.contextmanager
def cut_off(net, group, leader):
    """Cuts the leader off from the other members. Its clients still reach it."""
    others = [member.host for member in group.members if member is not leader]
    net.lose({way for other in others for way in ((leader.host, other), (other, leader.host))})
    yield
    net.lose(())


def frozen(_net, _group, leader):
    """Lets the leader's disk hang."""
    return leader.host.frozen()


def outages(server, fault, seconds, count):
    """Measures for how long no write through the other members is answered during a fault. Returns the seconds for each
    time.
    """
    struck = []
    with hosts.Hosts(3) as net, cluster.Cluster(*[server] * 3, hosts=net.all) as group, kept(group, None):
        with Witness(group, every="5ms") as witness:
            for _ in range(count):
                leader = group.await_leader()
                others, began = [member for member in group.members if member is not leader], time.time_ns()
                with fault(net, group, leader):
                    group.until("writes without it", lambda others=others: writes(group, others, "x"))
                    time.sleep(max(0.0, seconds - (time.time_ns() - began) / 1e9))
                    struck.append((group.members.index(leader), began, time.time_ns()))
                group.until("writes on all members", lambda: writes(group, group.members, "x"))
        history.check(witness.path)
        puts = [line for line in history.read(witness.path) if line.get("kind") == "put" and "revision" in line]

    def longest(leader, began, ended):
        # This is not the time until the first answer, because a leader that is about to be replaced may still answer
        # some writes.
        answers = sorted(put["end"] for put in puts if put["member"] != leader and began < put["end"] < ended)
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


def partition(server, is_quick):
    median_outage(server, "partition of the leader", cut_off, 0, is_quick)


def freeze(server, is_quick):
    short_freezes(server, 8 if is_quick else 20)
    median = median_outage(server, "the leader's disk stands still", frozen, 3 if is_quick else 10, is_quick)
    if median > OUTAGE_MAX:
        raise RuntimeError(f"that is too long: {OUTAGE_MAX} x the election timeout at most")


def short_freezes(server, count):
    """A disk that hangs for less than half of the election timeout must not cause a change of the leader."""
    with hosts.Hosts(3) as net, cluster.Cluster(*[server] * 3, hosts=net.all) as group, kept(group, None), Witness(group):
        term = lambda: group.until("a term", leader.status)["raftTerm"]  # noqa: E731
        dice, lengths = random.Random(count), []
        while len(lengths) < count:
            leader = group.await_leader()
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


# The measurements run only when they are named, because they take minutes.
MEASURED = {"partition": partition, "freeze": freeze}


def main():
    names = list(dict.fromkeys(name for name, _ in FAULTS))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", help="the server under test")
    parser.add_argument("--seconds", type=int, default=120, help="how long faults are made")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--only", default=",".join(names), help=" ".join([*names, *MEASURED]))
    parser.add_argument("--quick", action="store_true", help="measure less, and not etcd")
    parser.add_argument("--keep", metavar="DIR", help="where logs and history are kept; without it only those of failures")
    parser.add_argument("--self-test", action="store_true", help="only show that wrong histories are found out")
    options = parser.parse_args()
    history.self_test()
    if options.self_test:
        return
    chosen = options.only.split(",")
    unknown = set(chosen) - {*names, *MEASURED}
    if unknown or not options.server:
        parser.error(f"no fault is called {', '.join(unknown)}" if unknown else "--server is missing")
    hosts.confine()
    server = os.path.abspath(options.server)
    for name in MEASURED:
        if name in chosen:
            MEASURED[name](server, options.quick)
    if set(chosen) - set(MEASURED):
        print(f"seed {options.seed}", flush=True)
        loop(server, chosen, options.seconds, options.seed, options.keep)


if __name__ == "__main__":
    main()
