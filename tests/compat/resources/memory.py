"""Runs random schedules of requests, restarts and slow followers on real members with little memory.

It fails if a member is killed or does not start again, if writes are refused while the keys leave room, or if deletes
and compactions do not lead back to an empty store. It runs each schedule on etcd, too, and lists the steps with errors
and whether etcd has served them. Before that, a member has to start with a log that is longer than its new limit,
a nearly full follower has to install a snapshot, and one snapshot has to be enough under writes.
Each schedule is a case `seed-N`, and --seed is the first N. It needs root; without it the program says so.
"""

import collections
import contextlib
import functools
import itertools
import pathlib
import random
import re
import signal
import time
import types

from harness import cases, clusters, servers
from harness.clusters import field
from harness.groups import Group
from harness.testbed import call, text
from harness.waiting import NeverHappened, until

MIB = 1 << 20
LIMITS = (64, 96, 128, 192, 256, 384, 512)
STEPS = 14
# The seconds after which the rest of a schedule is not tried on etcd.
ETCD_SECONDS = 20
# About the bytes that a short key takes with its tombstone, and those of a further version.
KEY, VERSION = 240, 60
# The error with which a member of a cluster sends its clients to another one, and the seconds before each further try.
ELSEWHERE, PAUSES = "there is no connection available", (0, 0, 0, 0.2, 0.2, 0.2, 0.2)
# The errors that a shortage of memory, a slow member or a restart explains, and those that follow from an earlier one.
EXPECTED_CODES = {"RESOURCE_EXHAUSTED", "UNAVAILABLE", "DEADLINE_EXCEEDED"}
EXPECTED_TEXTS = re.compile("too many requests|proposal dropped|has been compacted|lease not found")
CHANNEL = [
    ("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1), ("grpc.max_reconnect_backoff_ms", 200),
]  # fmt: skip


class Broken(Exception):
    """A member has ended by itself, or has broken another promise."""


def expected_error(error):
    """Returns the text of a request's error, which has to be one of the expected ones."""
    if error.code().name not in EXPECTED_CODES and not EXPECTED_TEXTS.search(error.details()):
        raise Broken(f"a request has failed with {error.code().name}: {error.details()}")
    return error.details()[:90]


def key(number):
    return b"/k/%09d" % number


def interval(first, end):
    return field(1, key(first)) + field(2, key(end))


def txn(puts=(), lists=()):
    return b"".join([*(field(2, field(2, put)) for put in puts), *(field(2, field(1, listed)) for listed in lists)])


class Run:
    """One schedule on one cluster. No draw depends on an answer, so that each server gets the same requests."""

    def __init__(self, cluster, seed, limit):
        self.cluster, self.members, self.limit = cluster, cluster.members, limit
        self.dice = random.Random(seed)
        self.channels = {member: member.channel(CHANNEL) for member in self.members}
        # All keys have a lower number. The bytes are what they would take if nothing was ever refused or deleted.
        self.keys, self.lasting = 1, 0
        self.slow = None

    def send(self, method, messages, at_once=4):
        """Sends requests through all members but the slow one, until one fails. Returns the errors."""
        members = [member for member in self.members if member is not self.slow]
        calls = itertools.cycle([self.channels[member].unary_unary(f"/etcdserverpb.{method}") for member in members])
        begin = lambda message: next(calls).future(message, timeout=20, wait_for_ready=self.all_run())
        waiting, errors = collections.deque(), set()
        for message in itertools.chain(messages, [None] * at_once):
            if message is not None and not errors:
                waiting.append((message, begin(message)))
            if waiting and (len(waiting) >= at_once or message is None or errors):
                sent, answer = waiting.popleft()
                # etcd's client sends such a request again, too.
                for pause in PAUSES:
                    if not errors and answer.exception() and answer.exception().details() == ELSEWHERE:
                        time.sleep(pause)
                        answer = begin(sent)
                errors |= {expected_error(answer.exception())} if answer.exception() else set()
            elif errors:
                break
        return errors

    def all_run(self):
        return all(member.process.poll() is None for member in self.members)

    def part(self):
        return int(self.limit * self.dice.choice((0.02, 0.1, 0.3, 0.6)))

    def new_keys(self, count, each, padding=b"", more=b""):
        first, self.keys = self.keys, self.keys + count
        self.lasting += count * (KEY + len(padding))
        puts = lambda start: (field(1, key(n) + padding) + more for n in range(start, min(start + each, first + count)))
        return self.send("KV/Txn", (txn(puts(start)) for start in range(first, first + count, each)))

    def short_keys(self):
        return self.new_keys(min(self.part() // KEY, 150_000), 1000, more=field(2, b"v" * 16))

    def long_keys(self):
        return self.new_keys(self.part() // 10_000, 50, b"k" * 10_000)

    def history(self):
        rounds = min(self.part() // VERSION // 1000, 500)
        self.keys, self.lasting = max(self.keys, 1000), self.lasting + rounds * 1000 * VERSION
        return self.send("KV/Txn", [txn(field(1, key(n)) + field(2, b"v" * 16) for n in range(1000))] * rounds)

    def values(self):
        size, at_once = self.dice.choice(((4_000, 128), (100_000, 32), (1_000_000, 8)))
        count, value = min(self.part() // size, 4000), field(2, self.dice.randbytes(size))
        self.keys = max(self.keys, 100)
        return self.send("KV/Put", (field(1, key(n % 100)) + value for n in range(count)), at_once)

    def copies(self):
        """One short transaction copies a hundred stored values."""
        errors = self.send("KV/Put", (field(1, key(n)) + field(2, b"v" * 200_000) for n in range(100)))
        self.keys = max(self.keys, 100)
        return errors or self.send("KV/Txn", [txn(field(1, key(n)) + field(5, 1) for n in range(100))])

    def lease(self):
        number = self.keys
        errors = self.send("Lease/LeaseGrant", [field(1, 600) + field(2, number)])
        filled = self.new_keys(min(self.part() // KEY, 50_000), 1000, more=field(3, number))
        return errors or filled | self.send("Lease/LeaseRevoke", [field(1, number)])

    def some_keys(self):
        first = self.dice.randrange(self.keys)
        return first, first + 1 + (self.keys >> self.dice.randrange(6))

    def lists(self):
        more = self.dice.choice((field(3, 500), field(3, 2000) + field(8, 1), field(9, 1)))
        return self.send("KV/Range", [interval(*self.some_keys()) + more for _ in range(6)], 3)

    def lists_in_a_write(self):
        listed, count = interval(*self.some_keys()) + field(3, 5000) + field(8, 1), self.dice.choice((1, 4))
        return self.send("KV/Txn", [txn([field(1, key(0))], [listed] * count)])

    def deletes(self):
        return self.send("KV/DeleteRange", [interval(*self.some_keys()) for _ in range(9)], 9)

    def watched_delete(self):
        request = interval(*self.some_keys())
        watch = self.channels[self.members[0]].stream_stream("/etcdserverpb.Watch/Watch")
        events = watch(iter([field(1, request + field(6, 1))]), timeout=20)
        with contextlib.suppress(clusters.import_grpc().RpcError):
            next(events)
        errors = self.send("KV/DeleteRange", [request])
        events.cancel()
        return errors

    def compaction(self):
        answer = call(self.members[0], "kv/range", 20, key=text(b"a"))
        if not answer:
            return {"no revision"}
        errors = self.send("KV/Compact", [field(1, int(answer["header"]["revision"])) + field(2, 1)])
        return {error for error in errors if "has been compacted" not in error}

    def restart(self):
        member, how = self.dice.choice(self.members), self.dice.choice((signal.SIGKILL, signal.SIGTERM))
        member.process.send_signal(how)
        member.process.wait()
        member.kill()
        member.again()
        self.await_service()
        return set()

    def beside_a_slow_follower(self):
        """The follower runs for a tenth of the time."""
        if len(self.members) == 1:
            return self.values()
        leader = self.cluster.await_leader()
        self.slow = next(member for member in self.members if member is not leader)

        def stutter():
            self.slow.process.send_signal(signal.SIGSTOP)
            time.sleep(0.45)
            self.slow.process.send_signal(signal.SIGCONT)
            time.sleep(0.05)

        with clusters.repeated(stutter):
            errors = self.values() | self.values()
        self.slow = None
        self.await_service()
        return errors

    def await_service(self):
        for member in self.members:
            serves = lambda member=member: self.check_running() or call(member, "kv/range", 2, key=text(b"a"))
            until(f"{member.name} to serve", serves)

    def check_running(self):
        for member in self.members:
            if member.process.poll() is not None:
                raise Broken(f"{member.name} has ended with {member.process.returncode}")

    def steps(self):
        """Takes the steps, and yields the name and the errors of each."""
        adding = [self.short_keys, self.long_keys, self.long_keys, self.history, self.lease]
        passing = [self.values, self.copies, self.beside_a_slow_follower]
        others = [self.lists, self.lists_in_a_write, self.deletes, self.watched_delete, self.compaction, self.restart]
        # Half of the schedules end with a store that is full.
        filling = [self.long_keys] * 4 * self.dice.randrange(2)
        for step in [*self.dice.choices(adding + passing + others, k=STEPS), *filling, self.deletes, self.restart]:
            errors = step()
            self.check_running()
            is_refused = any("space exceeded" in error or error == ELSEWHERE for error in errors)
            if is_refused and step in adding + passing and step != self.copies and self.lasting < self.limit // 4:
                raise Broken(f"{step.__name__} was refused although the keys leave room: {errors}")
            yield step.__name__, errors

    def empty(self):
        """Deletes all keys as the manual advises."""
        done, span, errors = 0, self.keys, set()

        def delete_more():
            nonlocal done, span, errors
            errors = self.compaction() or self.send("KV/DeleteRange", [interval(0, done + span)])
            done, span = (done, (span + 1) // 2) if errors else (done + span, span * 2)
            self.check_running()
            return done >= self.keys

        try:
            until("an empty store", delete_more, 120, pause=0)
        except NeverHappened:
            raise Broken(f"deletes have come to key {done} of {self.keys}: {errors}") from None

        self.compaction()
        for member in self.members:
            until(f"a put at the empty {member.name}", lambda member=member: call(member, "kv/put", 2, key=text(b"a")))


@contextlib.contextmanager
def limited(binary, members, limit, *more):
    """A cluster whose members each have the limit."""
    flags = ["--max-txn-ops=1000", "--quota-backend-bytes=8000000000", *more]
    if servers.is_etcd(binary):
        # etcd would keep thousands of these large requests in memory.
        flags += ["--snapshot-count=20", "--snapshot-catchup-entries=10"]
    cluster = clusters.Cluster(*[binary] * members, flags=flags)
    with contextlib.ExitStack() as stack:
        for member in cluster.members:
            group = stack.enter_context(Group())
            group.limit(limit)
            member.host = types.SimpleNamespace(within=group.within)
        yield stack.enter_context(cluster)


def served_by_etcd(seed, members, limit):
    """Returns the numbers of the steps that etcd has served, and how its run has ended."""
    served, deadline = set(), time.monotonic() + ETCD_SECONDS
    with limited(servers.ETCD, members, limit) as cluster:
        try:
            for number, (_, errors) in enumerate(Run(cluster, seed, limit).steps()):
                served |= set() if errors else {number}
                if time.monotonic() > deadline:
                    return served, f"had no time after step {number}"
        except (Broken, RuntimeError) as error:
            return served, str(error)[:60]
    return served, "has ended well"


def try_seed(options, seed):
    members, mebibytes = (1, 3, 3)[seed % 3], LIMITS[seed % len(LIMITS)]
    began = time.monotonic()
    # A budget that is counted per shard shows only with many of them.
    with limited(options.server, members, mebibytes * MIB, *["--shards=8"] * (seed % 2)) as cluster:
        run = Run(cluster, seed, mebibytes * MIB)
        steps = list(run.steps())
        run.empty()
        cluster.check_equal()
    failed = {number: step for number, step in enumerate(steps) if step[1]}
    seconds = time.monotonic() - began
    print(f"seed {seed}: {members} x {mebibytes} MiB, {len(failed)} of {len(steps)} steps with errors, {seconds:.0f} s")
    served, end = served_by_etcd(seed, members, mebibytes * MIB)
    print(f"  etcd has served {len(served)} steps, and {end}")
    for number, (name, errors) in failed.items():
        print(f"  step {number}, {name}{', which etcd has served' if number in served else ''}: {sorted(errors)}")


def try_lower_limit(options):
    """A member is killed while its writes are far ahead of its checkpoints, and starts with little memory."""
    with limited(options.server, 1, 4096 * MIB) as cluster, Group() as small:
        run, (member,) = Run(cluster, 0, 4096 * MIB), cluster.members
        log_bytes = lambda: sum(file.stat().st_size for file in pathlib.Path(member.data).glob("member/etchd/raft/*.entries"))
        while run.keys < 200_000 and (run.keys == 1 or log_bytes() < 128 * MIB):
            if errors := run.new_keys(40_000, 100, more=field(2, b"v" * 5000)):
                raise Broken(f"values were refused: {errors}")
        member.kill()
        print(f"a start under 96 MiB with a log of {log_bytes() // MIB} MiB")
        small.limit(96 * MIB)
        member.host = types.SimpleNamespace(within=small.within)
        member.again()
        try:
            run.await_service()
            count = call(member, "kv/range", 20, key=text(b"/"), range_end=text(b"0"), count_only=True)["count"]
        finally:
            member.kill()
        if int(count) != run.keys - 1:
            raise Broken(f"it has {count} of {run.keys - 1} keys")


def outrun(run, leader):
    """Writes so much that a paused follower needs a snapshot, which has 40 large values. Returns the errors."""
    # The leader keeps 256 MiB or 5,000 entries for a follower, whichever is more.
    errors = run.send("KV/Put", [field(1, key(0)) + field(2, b"v" * 1_000_000)] * 300)
    revision = int(call(leader, "kv/range", 20, key=text(b"a"))["header"]["revision"])
    errors |= run.send("KV/Compact", [field(1, revision - 40) + field(2, 1)])
    return errors | run.send("KV/Put", [field(1, key(0))] * 6000, 64)


def try_snapshot_when_full(options, keeps_keys):
    """A follower whose keys nearly fill its memory installs a snapshot with large values, and with or without those keys."""
    with limited(options.server, 3, 4096 * MIB) as cluster, Group() as small:
        run, leader = Run(cluster, 0, 4096 * MIB), cluster.await_leader()
        follower = run.slow = next(member for member in cluster.members if member is not leader)
        follower.kill()
        small.limit(64 * MIB)
        follower.host = types.SimpleNamespace(within=small.within)
        follower.again()
        try:
            # These keys leave enough memory for the transfer, but not for a conversion next to them. With the larger
            # number, a whole segment of large values does not fit next to them either.
            errors = run.new_keys(4450 if keeps_keys else 4000, 10, b"k" * 10_000)
            run.await_service()
            follower.process.send_signal(signal.SIGSTOP)
            if not keeps_keys:
                errors |= run.send("KV/DeleteRange", [interval(0, run.keys)])
            errors |= outrun(run, leader)
            follower.process.send_signal(signal.SIGCONT)
            run.await_service()
        finally:
            follower.kill()
        if errors or "installed a snapshot" not in follower.log():
            raise Broken(f"the follower needed no snapshot: {errors}")


def try_snapshot_beside_buffers(options):
    """A snapshot fits into an empty member, but not next to the memory that the follower's connections take."""
    with limited(options.server, 3, 4096 * MIB) as cluster, Group() as small, contextlib.ExitStack() as clients:
        run, leader = Run(cluster, 0, 4096 * MIB), cluster.await_leader()
        follower = run.slow = next(member for member in cluster.members if member is not leader)
        follower.kill()
        small.limit(64 * MIB)
        follower.host = types.SimpleNamespace(within=small.within)
        follower.again()
        try:
            run.await_service()
            # Watchers outlive an install, and each has a copy of its long key.
            channel = clients.enter_context(follower.channel(CHANNEL))
            requests = [field(1, field(1, b"/w/%09d" % n + b"w" * 10_000)) for n in range(1600)]
            created = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter(requests), timeout=120)
            for _ in requests:
                next(created)
            follower.process.send_signal(signal.SIGSTOP)
            errors = run.new_keys(4200, 10, b"k" * 10_000)
            errors |= outrun(run, leader)
            follower.process.send_signal(signal.SIGCONT)
            run.await_service()
            count = call(follower, "kv/range", 20, key=text(b"/"), range_end=text(b"0"), count_only=True)["count"]
        finally:
            follower.kill()
        if errors or int(count) != run.keys or "restarting to load it" not in follower.log():
            raise Broken(f"the follower has {count} of {run.keys} keys, or needed no restart: {errors}")


def try_one_snapshot(options, leaders):
    """A follower with twice as much data as memory catches up with one snapshot, while clients keep writing."""
    flags = ["--snapshot-count=1000", "--quota-backend-bytes=8000000000"]
    with clusters.Cluster(leaders, leaders, options.server, flags=flags) as cluster, Group() as small:
        run, follower = Run(cluster, 0, 0), cluster.members[2]
        run.slow = follower
        follower.kill()
        until("a put", lambda: not run.send("KV/Put", [field(1, key(0))]))
        errors = run.send("KV/Put", (field(1, key(n)) + field(2, b"v" * 20_000) for n in range(7000)), 32)
        small.limit(64 * MIB)
        follower.host = types.SimpleNamespace(within=small.within)
        follower.again()

        def has_caught_up():
            if call(follower, "kv/range", 0.05, key=text(b"a")):
                return True
            run.check_running()
            errors.update(run.send("KV/Put", [field(1, key(0)) + field(2, b"v" * 1000)] * 50, 50))
            return False

        try:
            until("the follower to catch up", has_caught_up, pause=0)
        finally:
            follower.kill()
        if errors or (count := follower.log().count("installed a snapshot")) != 1:
            raise Broken(errors or f"the follower has installed {count} snapshots")


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--runs", type=int, default=30, help="the number of seeds")
    options = parser.parse_args()
    seeds = range(options.seed, options.seed + options.runs)
    named = {
        "lower_limit": try_lower_limit,
        "snapshot_when_full": functools.partial(try_snapshot_when_full, keeps_keys=False),
        "full_snapshot_when_full": functools.partial(try_snapshot_when_full, keeps_keys=True),
        "snapshot_beside_buffers": try_snapshot_beside_buffers,
        "one_snapshot-etchd": functools.partial(try_one_snapshot, leaders=options.server),
        "one_snapshot-etcd": functools.partial(try_one_snapshot, leaders=servers.ETCD),
        **{f"seed-{seed}": functools.partial(try_seed, seed=seed) for seed in seeds},
    }
    cases.select(options, named)

    try:
        with Group() as group:
            group.limit(64 * MIB)
    except OSError as error:
        servers.skip(f"no control group can be made here: {error}")
    else:
        cases.run(options, named, options)


if __name__ == "__main__":
    main()
