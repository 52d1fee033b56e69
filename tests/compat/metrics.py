#!/usr/bin/env python3
"""Compares the metrics of a cluster with those of a cluster of etcd, after the same small load.

Usage: metrics.py --server PATH

The names, types, labels and buckets are compared, and for each member also which series are zero. Then the cluster loses
its quorum, and every counter that counts something in etcd has to count in etchd, too. The table "Metrics" of
differences.md has the permitted differences.
"""

import argparse
import concurrent.futures
import os
import re
import subprocess
import sys
import time
import urllib.request

from harness import servers
from harness.clusters import Cluster
from harness.waiting import PATIENCE, until

SAMPLE = re.compile(r"([a-zA-Z_:]+)(?:\{(.*)\})? (\S+)")
LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
# etcd records the durations of its probes when a link has existed for 5 s.
PROBED_SECONDS = 6
# With these flags, a member that was away needs a snapshot, because the log is cut.
SNAPSHOTS = ("--snapshot-count=50", "--snapshot-catchup-entries=10")
# etchd's leader keeps all entries for a member that it has heard within two election timeouts, which are 1 s each.
ABSENT_SECONDS = 3
# Members give up a request after this time in seconds, and count it then.
REQUEST_SECONDS = 7
# These depend on the member that etcdctl asks, on the leaders in between, on which end of a stream sends first, and on
# how busy the machine was. That also decides whether the member that leaves again stays long enough to be probed.
BY_CHANCE = re.compile(
    r"Member(Add|Remove|Promote)|MoveLeader|(Canceled|OK).*LeaseKeepAlive|client_grpc_received|_slow_|heartbeat|_failed_total"
    r'|round_trip_time_seconds.To="new"'
)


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


def load(cluster, leader):
    """Makes the load of a small cluster: requests of many kinds, a member that joins and leaves, and one that is away for
    long.
    """
    follower, slow = (member for member in cluster.members if member is not leader)
    ctl = lambda *words, **more: cluster.ctl(*words, endpoints=[leader], **more)  # noqa: E731
    watch = subprocess.Popen(
        [servers.ETCDCTL, "--endpoints", follower.endpoint, "watch", "key", "--prefix"],
        stdout=subprocess.DEVNULL, preexec_fn=servers.die_with_parent,
    )  # fmt: skip
    for member in cluster.members:
        cluster.ctl("put", "key", member.name, endpoints=[member])
        cluster.ctl("get", "key", endpoints=[member])
    lease = ctl("lease", "grant", "100").split()[1]
    ctl("lease", "keep-alive", "--once", lease)
    ctl("put", "--lease", lease, "leased", "x")
    ctl("lease", "revoke", lease)
    ctl("txn", text='mod("key") > "0"\n\nput key txn\n\n\n')
    ctl("del", "key")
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
    time.sleep(PROBED_SECONDS)
    cluster.let_lead(leader)
    found = {name: Metrics(member) for name, member in (("leader", leader), ("follower", follower), ("slow", slow))}
    watch.kill()
    watch.wait()
    names = {metrics.own_id(): name for name, metrics in found.items()} | {number: "new"}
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
    for words in (("put", "key", "lost"), ("get", "key")):
        cluster.ctl(*words, endpoints=[last], check=False, timeout="1s")
    time.sleep(REQUEST_SECONDS + 1)
    with concurrent.futures.ThreadPoolExecutor(1) as threads:
        # etcd refuses such a read when it finds the next leader.
        waiting = threads.submit(cluster.ctl, "get", "key", endpoints=[last], check=False, timeout="30s")
        time.sleep(0.5)
        for member in gone:
            member.again()
        cluster.await_leader()
        waiting.result()
    metrics = Metrics(last)
    return {family for (family, _), value in metrics.values.items() if value and metrics.types.get(family) == "counter"}


def differences(etcd, ours):
    """Yields the differences: the kind of each, and its family or series. The first argument has to be etcd's."""
    kinds = [{name: kind for metrics in side.values() for name, kind in metrics.types.items()} for side in (etcd, ours)]
    for name in sorted(kinds[0].keys() - kinds[1].keys()):
        yield "missing", name
    for name in sorted(kinds[1].keys() - kinds[0].keys()):
        yield "added", name
    for name in sorted(kinds[0].keys() & kinds[1].keys()):
        if kinds[0][name] != kinds[1][name]:
            yield "type", f"{name}: {kinds[0][name]}, {kinds[1][name]}"
    for member, theirs in etcd.items():
        mine = ours[member]
        for family in sorted(theirs.types.keys() & mine.types.keys()):
            labels = [
                {tuple(label for label, _ in labels) for of, labels in side.values if of == family} for side in (theirs, mine)
            ]
            if labels[0] != labels[1]:
                yield "labels", f"{family} of the {member}: {labels[0]}, {labels[1]}"
            if theirs.buckets.get(family) != mine.buckets.get(family):
                yield "buckets", f"{family} of the {member}"
            counted = [{labels for (of, labels), value in side.values.items() if of == family and value} for side in (theirs, mine)]
            for labels in sorted(counted[0] ^ counted[1]):
                whose = "etcd's" if labels in counted[0] else "ours"
                series = family + "{" + ",".join(f'{label}="{value}"' for label, value in labels) + "}"
                if not BY_CHANCE.search(series):
                    yield "zero", f"{series} of the {member}: only {whose} is not"


def allowed():
    """Yields the permitted differences: the kind of each, and a pattern of the family or series."""
    with open(os.path.join(servers.ROOT, "tests", "compat", "differences.md"), encoding="utf-8") as file:
        section = file.read().partition("\n## Metrics\n")[2].partition("\n## ")[0]
    for line in section.splitlines():
        cells = [cell.strip().strip("`").replace("\\|", "|") for cell in line.strip("|").split(" | ")]
        if line.startswith("| `"):
            yield cells[0], re.compile(cells[1])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True)
    options = parser.parse_args()
    found, counting = [], []
    for binary in (servers.ETCD, os.path.abspath(options.server)):
        with Cluster(binary, binary, binary, flags=SNAPSHOTS) as cluster:
            # Some counters count only on a leader, so the member that is left has the same past in both clusters.
            leader = cluster.await_leader()
            found.append(load(cluster, leader))
            counting.append(fail(cluster, leader))
    rows = list(allowed())
    is_allowed = lambda how, what: any(how == kind and pattern.match(what) for kind, pattern in rows)  # noqa: E731
    # How many entries are slow and how many heartbeats are late depends on the machine.
    by_chance = {"etcd_server_slow_apply_total", "etcd_server_heartbeat_send_failures_total"}
    silent = sorted(counting[0] - counting[1] - by_chance)
    # A counter that etchd lacks on purpose can't count, either.
    still = [("zero", f"{family}: it counts only in etcd") for family in silent if not is_allowed("missing", family)]
    bad = [f"{how}: {what}" for how, what in (*differences(*found), *still) if not is_allowed(how, what)]
    print("\n".join(bad) or "metrics: ok")
    sys.exit(bool(bad))


if __name__ == "__main__":
    main()
