"""Checks the bounds of "Slow clients" in docs/memory-and-disk.md with stalled watchers, lists and snapshot downloads.

Each round stalls one more client of each kind, overwrites half of the keys, and compacts. No write may fail, and a
watcher that keeps up has to get every event. In the end, each stalled client has to get correct data or an error.

The manual allows a brief excess of pinned data. So the writer pauses every few rounds until the member is within its
bounds, while the clients stay stalled. Both the overall peaks and those at the ends of these pauses are printed.
"""

import collections
import contextlib
import dataclasses
import functools
import glob
import hashlib
import itertools
import os
import re
import time
import types

from cluster import disk, memory
from harness import cases, clusters, configs, servers
from harness.groups import Group
from harness.scrape import Scrape
from harness.waiting import PATIENCE, NeverHappened, until
lazy from clients.grpcio_client import OPTIONS, grpc, pb, services
lazy from harness.stalled_calls import TRANSPORTS, Aborted, Method

KIB, MIB = 1 << 10, 1 << 20
ROUNDS, ROUNDS_PER_PAUSE = 100, 20
# Every key is overwritten once in this many revisions.
CYCLE = 32
# For each prefix, the number of keys in a revision and their value size. The sparse ones fill little of each segment.
PREFIXES = {b"/large/": (2, 96 * KIB), b"/small/": (32, KIB), b"/sparse/": (1, 5 * KIB)}
EVERYTHING = b"/"
FIRST_REVISION = 2
# From the manual: the log with the disk reserve, the buffers of a connection, and the unread events of a shard.
LOG_AND_RESERVE, CONNECTION, QUEUED_EVENTS = 88 * MIB, 132 * KIB, 64 * MIB


@dataclasses.dataclass(frozen=True)
class Setup:
    shards: int
    quota: int
    memory_limit: int | None = None


SETUPS = {"cgroup": Setup(shards=8, quota=192 * MIB, memory_limit=256 * MIB), "quota": Setup(shards=1, quota=64 * MIB)}


def written_at(revision, prefix=EVERYTHING):
    """Yields the key, revision and value of each put of a revision. A value begins with a unique tag."""
    for name, (count, size) in PREFIXES.items():
        for number in range(count if name.startswith(prefix) else 0):
            key = b"%s%02d/%02d" % (name, revision % CYCLE, number)
            tag = b"<%s@%d>" % (key, revision)
            yield key, revision, tag + hashlib.sha256(tag).digest() * (size // 32)


def state_at(revision, prefix=EVERYTHING):
    return sorted(put for age in range(CYCLE) for put in written_at(revision - age, prefix))


def key_range(prefix):
    return {"key": prefix, "range_end": prefix[:-1] + b"0"}


def as_puts(kvs):
    return [(kv.key, kv.mod_revision, kv.value) for kv in kvs]


class Watch:
    def __init__(self, prefix, revision):
        self.method = Method("/etcdserverpb.Watch/Watch", "/v3/watch", pb.WatchResponse)
        self.prefix, self.revision = prefix, revision
        self.request = pb.WatchRequest(create_request={**key_range(prefix), "start_revision": revision + 1})

    def check(self, responses, newest):
        for response in responses:
            if response.canceled:
                assert response.compact_revision > self.revision, f"cancelled without a compaction: {response}"
                raise Aborted("compacted")
            if response.created:
                continue
            revisions = range(self.revision + 1, response.header.revision + 1)
            expected = [put for revision in revisions for put in written_at(revision, self.prefix)]
            assert as_puts(event.kv for event in response.events) == expected, "the events do not match their header"
            self.revision = response.header.revision
            if self.revision >= newest:
                return
        raise AssertionError("the watch has ended without an error")


class List:
    def __init__(self, prefix, revision):
        self.method = Method("/etcdserverpb.KV/Range", "/v3/kv/range", pb.RangeResponse)
        self.prefix, self.revision, self.request = prefix, revision, pb.RangeRequest(**key_range(prefix))

    def check(self, responses, _newest):
        lists = [as_puts(response.kvs) for response in responses]
        assert lists == [state_at(self.revision, self.prefix)], "the list is wrong or incomplete"


class Snapshot:
    def __init__(self, _prefix, revision):
        self.method = Method("/etcdserverpb.Maintenance/Snapshot", "/v3/maintenance/snapshot", pb.SnapshotResponse)
        self.revision, self.request = revision, pb.SnapshotRequest()

    def check(self, responses, _newest):
        file = b"".join(response.blob for response in responses)
        assert hashlib.sha256(file[:-32]).digest() == file[-32:], "the snapshot has a wrong checksum"
        offsets = {(tag[1], int(tag[2])): tag.start() for tag in re.finditer(rb"<(/\w+/\d\d/\d\d)@(\d+)>", file)}
        for key, revision, value in state_at(self.revision):
            assert file.startswith(value, offsets.get((key, revision), 0)), "the snapshot lacks a value"


KINDS = {"watchers": Watch, "lists": List, "snapshots": Snapshot}


def deleted_files(member):
    """Returns the disk space of deleted files that the member still has mapped or open. Mapped ones need root."""
    sizes, process = {}, f"/proc/{member.process.pid}"
    for link in glob.glob(f"{process}/map_files/*") + glob.glob(f"{process}/fd/*"):
        with contextlib.suppress(FileNotFoundError):
            if os.readlink(link).startswith(member.data) and (status := os.stat(link)).st_nlink == 0:
                sizes[status.st_ino] = status.st_blocks * 512
    return sum(sizes.values())


class Usage:
    """The memory and disk use of a member, according to the kernel and to its own metrics."""

    def __init__(self, member, setup):
        self.member, self.peaks, self.settled = member, collections.Counter(), collections.Counter()
        self.longest_pause = 0
        # The keys take too little memory to be subtracted.
        quarter = (setup.memory_limit or Scrape(member).total("etchd_memory_budget_bytes")) // 4
        pinned, queued = min(2 * quarter, setup.quota), min(quarter, setup.shards * QUEUED_EVENTS)
        planned = memory(member, "RssAnon") + setup.quota + pinned + queued + len(KINDS) * ROUNDS * CONNECTION
        self.bounds = {
            "anonymous memory": setup.memory_limit or planned,
            "deleted files": setup.quota,
            "disk with deleted files": 3 * setup.quota + LOG_AND_RESERVE,
            "etchd_pinned_memory_bytes": pinned,
            "etchd_pinned_file_bytes": setup.quota,
            "etchd_watch_queued_bytes": queued,
            "etchd_client_held_bytes": min(768 * MIB, 3 * quarter),
            "etcd_mvcc_db_total_size_in_use_in_bytes": setup.quota,
        }

    def measure(self):
        metrics, deleted = Scrape(self.member), deleted_files(self.member)
        outside = {
            "anonymous memory": memory(self.member, "RssAnon"),
            "deleted files": deleted,
            "disk with deleted files": disk(self.member) + deleted,
        }
        now = collections.Counter({name: outside.get(name, metrics.total(name)) for name in self.bounds})
        self.peaks |= now
        return now

    def sample(self):
        self.measure()
        time.sleep(0.2)

    def excess(self, values):
        return {name for name, bound in self.bounds.items() if values[name] > bound}

    def await_bounds(self):
        """Records the use once it is within the bounds, or after a timeout. Bounds that are already broken are skipped."""
        now, began = collections.Counter(), time.monotonic()

        def has_settled():
            nonlocal now
            now = self.measure()
            return self.excess(now) <= self.excess(self.settled)

        with contextlib.suppress(NeverHappened):
            until("the bounds", has_settled)
        self.settled |= now
        self.longest_pause = max(self.longest_pause, time.monotonic() - began)

    def show(self):
        print(f"  {'MiB':40}{'peak':>8}{'settled':>8}{'bound':>8}")
        for name, bound in self.bounds.items():
            print(f"  {name:40}" + "".join(f"{size / MIB:8.0f}" for size in (self.peaks[name], self.settled[name], bound)))
        print(f"  the longest pause took {self.longest_pause:.1f} s")


class Workload:
    """A client that overwrites and compacts, and reads the events of each write before it makes the next one."""

    def __init__(self, channel):
        self.kv, self.revision = services.KVStub(channel), FIRST_REVISION - 1
        self.watch = Watch(EVERYTHING, self.revision)
        self.events = services.WatchStub(channel).Watch(iter([self.watch.request]), timeout=10 * PATIENCE)

    def advance(self, revisions):
        for _ in range(revisions):
            self.revision += 1
            puts = [{"request_put": {"key": key, "value": value}} for key, _, value in written_at(self.revision)]
            self.kv.Txn(pb.TxnRequest(success=puts), timeout=PATIENCE)
            self.watch.check(self.events, self.revision)
        self.kv.Compact(pb.CompactionRequest(revision=self.revision), timeout=PATIENCE)


def resume_all(stalled, newest):
    outcomes = collections.defaultdict(collections.Counter)
    for client, call in stalled:
        name = f"{type(client).__name__}, {type(call).__name__}"
        try:
            client.check(call.resume(), newest)
            outcomes[name]["complete"] += 1
        except Aborted as error:
            outcomes[name][str(error)] += 1
        except (AssertionError, TimeoutError) as error:
            raise AssertionError(f"{name} at revision {client.revision}: {error}") from error
    for name, counts in sorted(outcomes.items()):
        print(f"  {name}: {', '.join(f'{count} {outcome}' for outcome, count in counts.most_common())}")


def exercise(member, usage, kinds):
    with contextlib.ExitStack() as stack:
        workload, stalled = Workload(stack.enter_context(member.channel(OPTIONS))), []
        workload.advance(CYCLE)
        # The numbers of transports and prefixes are coprime, so every combination occurs.
        variants = zip(range(1, ROUNDS + 1), itertools.cycle(TRANSPORTS), itertools.cycle([EVERYTHING, *PREFIXES]))
        for number, transport, prefix in variants:
            for kind in kinds:
                client = kind(prefix, workload.revision)
                call = transport(member, client.method, client.request)
                stack.callback(call.connection.close)
                stalled.append((client, call))
            try:
                workload.advance(CYCLE // 2)
            except grpc.RpcError as error:
                raise AssertionError(f"in round {number}, the client that keeps up got: {error.details()}") from error
            if number % ROUNDS_PER_PAUSE == 0:
                usage.await_bounds()
        resume_all(stalled, workload.revision)
        workload.advance(1)


def run(setup, server, kinds):
    flags = [f"--shards={setup.shards}", f"--quota-backend-bytes={setup.quota}"]
    cluster = clusters.Cluster(server, flags=flags, config=configs.Config(configs.selected().io))
    (member,) = cluster.members
    with contextlib.ExitStack() as stack:
        if setup.memory_limit:
            try:
                group = stack.enter_context(Group())
            except OSError as error:
                servers.skip(f"no control group can be made here: {error}")
                return "skipped"
            group.limit(setup.memory_limit)
            member.host = types.SimpleNamespace(within=group.within)
        stack.enter_context(cluster)
        usage = Usage(member, setup)
        try:
            with clusters.repeated(usage.sample):
                exercise(member, usage, kinds)
        finally:
            usage.show()
            assert member.process.poll() is None, f"the member has exited with {member.process.returncode}"
        assert not usage.excess(usage.settled), f"above the bound: {', '.join(sorted(usage.excess(usage.settled)))}"
        if Scrape(member).total("etchd_client_bounds_reached_total", 'bound="pinned"'):
            until("the line about the aborts", lambda: "aborted a response to a slow client" in member.log())
    return None


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--stall", nargs="+", choices=KINDS, default=list(KINDS), help="only these kinds of client")
    options = parser.parse_args()
    named = {name: functools.partial(run, setup) for name, setup in SETUPS.items()}
    cases.select(options, named)

    if os.geteuid():
        servers.skip("measuring deleted files needs root")
    else:
        cases.run(options, named, options.server, [KINDS[kind] for kind in options.stall])


if __name__ == "__main__":
    main()
