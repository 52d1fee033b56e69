#!/usr/bin/env python3
"""Compares the metrics of a cluster with those that a cluster of etcd has after the same small load.

The names, types, labels and buckets are compared, and for each member also which series are zero. Then the cluster loses
its quorum, and every counter that counts something in etcd has to count in etchd, too. The table "Metrics" of
differences.md has the permitted differences.

etcd's side is stored in expected/metrics.txt. The case `etcd` compares that file with a live etcd.
"""

import collections
import concurrent.futures
import contextlib
import functools
import os
import re
import subprocess
import time
import urllib.request

from harness import cases, expected, servers
from harness.clusters import Cluster
from harness.scrape import Scrape
from harness.waiting import PATIENCE, NeverHappened, until

SAMPLE = re.compile(r"([a-zA-Z_:]+)(?:\{(.*)\})? (\S+)")
LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
EXPECTED = "metrics.txt"
# Some series follow the load with a delay. etcd records the durations of its probes when a link has existed for 5 s.
SETTLING_SECONDS = 20
# With these flags, a member that was away needs a snapshot, because the log is cut.
SNAPSHOTS = ("--snapshot-count=50", "--snapshot-catchup-entries=10")
# etchd's leader keeps all entries for a member that it has heard within two election timeouts, which are 1 s each.
ABSENT_SECONDS = 3
# These depend on the member that etcdctl asks, on the leaders in between, on which end of a stream sends first, and on
# how busy the machine was. That also decides whether the member that leaves again stays long enough to be probed.
BY_CHANCE = re.compile(
    r"Member(Add|Remove|Promote)|MoveLeader|(Canceled|OK).*LeaseKeepAlive|client_grpc_received|_slow_|heartbeat|_failed_total"
    r'|round_trip_time_seconds.To="new"|promote_failures.Reason="etcdserver:'
)
# How many entries are slow and how many heartbeats are late depends on the machine.
COUNTS_BY_CHANCE = ("etcd_server_slow_apply_total", "etcd_server_heartbeat_send_failures_total")
# etchd has these, although differences.md lets it lack the families of Go.
OF_GO = ("go_goroutines", "go_threads")


class Metrics:
    """The metrics of a member: types and buckets by family, and values by family and labels."""

    def __init__(self, member):
        self.types, self.buckets, self.values = {}, {}, {}
        with urllib.request.urlopen(f"{member.client}/metrics", timeout=PATIENCE) as answer:
            lines = answer.read().decode().splitlines()
        for line in lines:
            if line.startswith("# TYPE "):
                _, _, name, kind = line.split()
                self.types[name] = kind
            elif not line.startswith("#"):
                self.add(*SAMPLE.fullmatch(line).groups())

    def add(self, name, labels, value):
        labels = dict(LABEL.findall(labels or ""))
        family, _, part = name.rpartition("_")
        if self.types.get(family) != "histogram":
            family, part = name, ""
        if part == "bucket":
            self.buckets.setdefault(family, set()).add(float(labels.pop("le")))
        elif part != "sum":
            self.values[family, tuple(sorted(labels.items()))] = float(value)

    def own_id(self):
        return next(dict(labels)["server_id"] for family, labels in self.values if family == "etcd_server_id")


@contextlib.contextmanager
def watching(member):
    command = [servers.ETCDCTL, "--endpoints", member.endpoint, "watch", "key", "--prefix"]
    with servers.popen(command, stdout=subprocess.DEVNULL) as watch:
        try:
            until("the watch", lambda: Scrape(member).total("etcd_debugging_mvcc_watcher_total"))
            yield
        finally:
            watch.kill()


def load(cluster, leader, follower, slow):
    """Makes the load of a small cluster: requests of many kinds, a member that joins and leaves, and one that is away for
    long. Returns the id of the member that has left.
    """
    ctl = lambda *words, **more: cluster.ctl(*words, endpoints=[leader], **more)  # noqa: E731
    for member in cluster.members:
        cluster.ctl("put", "key", member.name, endpoints=[member])
        cluster.ctl("get", "key", endpoints=[member])
    lease = ctl("lease", "grant", "100").split()[1]
    ctl("lease", "keep-alive", "--once", lease)
    ctl("put", "--lease", lease, "leased", "x")
    ctl("lease", "revoke", lease)
    ctl("txn", text='mod("key") > "0"\n\nput key txn\n\n\n')
    ctl("del", "key")
    # The family of failed promotions would otherwise exist only if the learner was slow.
    voter = f"{follower.number():x}"
    cluster.check_rejects("can only promote a learner member", "member", "promote", voter, endpoints=[leader])
    joined = cluster.join(slow.binary, "new")
    number = f"{joined.number():x}"
    slow.kill()
    # This is more than a leader keeps for members that are a little behind, both in entries and in bytes.
    for _ in range(70):
        ctl("put", "large", text="x" * 600_000)
    ctl("compact", "50")
    time.sleep(ABSENT_SECONDS)
    slow.again()
    until("its return", slow.status)
    cluster.check_equal()
    cluster.leave(joined)
    cluster.let_lead(leader)
    return number


def scrape(members, former):
    """Returns the metrics of the members by their roles, which also replace their ids in labels."""
    found = {name: Metrics(member) for name, member in members.items()}
    names = {metrics.own_id(): name for name, metrics in found.items()} | {former: "new"}
    for metrics in found.values():
        metrics.values = {
            (family, tuple((label, names.get(value, value)) for label, value in labels)): value
            for (family, labels), value in metrics.values.items()
        }
    return found


def fail(cluster, last):
    """Lets requests fail for want of a quorum, and finds the next leader while a read waits for it. Returns the families of
    counters that have counted anything on `last`, the member that was left.
    """
    gone = [member for member in cluster.members if member is not last]
    cluster.let_lead(last)
    for member in gone:
        member.kill()

    def started(method):
        return Scrape(last).total("grpc_server_started_total", f'grpc_method="{method}"')

    def times_out(method, *words):
        """Returns whether the request has reached the member before the client gave up."""
        before = started(method)
        cluster.check_rejects("context deadline exceeded", *words, endpoints=[last], timeout="1s")
        return started(method) > before

    until("a put without a quorum", lambda: times_out("Put", "put", "key", "lost"))
    until("a get without a quorum", lambda: times_out("Range", "get", "key"))
    # Members count such requests at the end of their own timeout.
    for family in ("etcd_server_proposals_failed_total", "etcd_server_slow_read_indexes_total"):
        until(f"{family} to count", lambda family=family: Scrape(last).total(family), pause=0.2)

    with concurrent.futures.ThreadPoolExecutor(1) as threads:
        # etcd refuses such a read when it finds the next leader, and the client repeats it.
        before = started("Range")
        waiting = threads.submit(cluster.ctl, "get", "key", endpoints=[last], timeout=f"{PATIENCE}s")
        until("the read to arrive", lambda: started("Range") > before)
        for member in gone:
            member.again()
        waiting.result()

    metrics = Metrics(last)
    return {family for (family, _), value in metrics.values.items() if value and metrics.types.get(family) == "counter"}


def is_compared(family, is_etcd):
    is_missing = is_allowed("missing", family) and family not in OF_GO
    return not is_allowed("added", family) and not (is_etcd and is_missing)


def describe(found, is_etcd):
    """Returns a line for each family, and for each series that is not zero, except for the permitted differences."""
    lines, nonzero = set(), collections.defaultdict(list)
    whose = "etcd's" if is_etcd else "ours"
    for member, metrics in found.items():
        families = {family for family in metrics.types if is_compared(family, is_etcd)}
        for (family, labels), value in metrics.values.items():
            if family not in families:
                continue
            names = ",".join(label for label, _ in labels)
            buckets = "".join(f" {bound}" for bound in sorted(metrics.buckets.get(family, ())))
            lines.add(f"{metrics.types[family]} {family}{{{names}}}{buckets}")

            series = family + "{" + ",".join(f'{label}="{text}"' for label, text in labels) + "}"
            difference = f"{series} of the {member}: only {whose} is not"
            if value and not BY_CHANCE.search(series) and not is_allowed("zero", difference):
                nonzero[series].append(member)
    return lines | {f"nonzero {series}: {' '.join(members)}" for series, members in nonzero.items()}


def describe_counters(families, is_etcd):
    """Returns a line for each counter that has counted, except for the permitted differences."""
    families = {family for family in families if is_compared(family, is_etcd) and family not in COUNTS_BY_CHANCE}
    return {f"counts {family}" for family in families if not is_allowed("zero", f"{family}: it counts only in etcd")}


def read_allowed():
    """Yields the permitted differences: the kind of each, and a pattern of the family or series."""
    with open(os.path.join(servers.ROOT, "tests", "compat", "differences.md"), encoding="utf-8") as file:
        section = file.read().partition("\n## Metrics\n")[2].partition("\n## ")[0]
    for line in section.splitlines():
        cells = [cell.strip().strip("`").replace("\\|", "|") for cell in line.strip("|").split(" | ")]
        if line.startswith("| `"):
            yield cells[0], re.compile(cells[1])


@functools.cache
def allowed():
    return list(read_allowed())


def is_allowed(how, what):
    return any(how == kind and pattern.match(what) for kind, pattern in allowed())


def observe(binary):
    """Returns the lines that describe a new cluster, and whether it had an election during the load."""
    stored, is_etcd = expected.read(EXPECTED), servers.is_etcd(binary)
    stored_counters = {line for line in stored if line.startswith("counts ")}
    with Cluster(binary, binary, binary, flags=SNAPSHOTS) as cluster:
        # Some counters count only on a leader, so the member that is left has the same past in both clusters.
        leader = cluster.await_leader()
        term = until("its term", leader.status)["raftTerm"]
        follower, slow = (member for member in cluster.members if member is not leader)
        lines = set()

        def has_settled():
            nonlocal lines
            lines = describe(scrape({"leader": leader, "follower": follower, "slow": slow}, former), is_etcd)
            return lines == stored - stored_counters

        with watching(follower):
            former = load(cluster, leader, follower, slow)
            # The caller reports the differences that remain.
            with contextlib.suppress(NeverHappened):
                until("the expected metrics", has_settled, SETTLING_SECONDS, pause=0.5)
        had_election = until("its term", leader.status)["raftTerm"] != term

        counters = describe_counters(fail(cluster, leader), is_etcd)
    return lines | (counters if is_etcd else counters & stored_counters), had_election


def compare(binary, records=False):
    for _ in range(3):
        lines, had_election = observe(binary)
        if not had_election or lines == expected.read(EXPECTED):
            break
        print("an election has moved some of the leader's counts to another member: repeating the load", flush=True)

    if records and not had_election:
        expected.write(EXPECTED, lines)
    expected.check(EXPECTED, lines)


def main():
    parser = cases.parser(__doc__)
    expected.add_option(parser, "etcd")
    options = parser.parse_args()
    options.only = options.record or options.only

    named = {"server": lambda: compare(options.server), "etcd": lambda: compare(servers.ETCD, options.record)}
    cases.run(options, named, on_request=["etcd"])


if __name__ == "__main__":
    main()
