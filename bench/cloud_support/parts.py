"""The measurements. Each takes one server and one disk model, and yields the rows of a table."""

import argparse
import bisect
import collections
import contextlib
import functools
import itertools
import math
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple, TypedDict

from .deployment import Deployment, Server
from .devices import DISTANT, MB, Model, await_quiet, delayed
from .harness import servers, waiting

Options = argparse.Namespace
# A context manager that prepares an operation, and provides the function that performs it.
# That function returns whether the operation finished in time.
Operation = Iterator[Callable[[], bool]]
# etchd rewrites a segment after a compaction only if less than half of it is live. A defrag also rewrites fuller ones.
LIVE_FOR_COMPACTION, LIVE_FOR_DEFRAG = 45, 90
FILL_VALUE_BYTES = 4000
MAX_REPETITIONS = 5
# What the part `uneven` adds to the latency of a slow disk, and to the RTT of a distant member.
SLOWER_MS, FARTHER_MS = 60, 30


class Row(NamedTuple):
    label: str
    value: float
    decimals: int = 1
    is_lower_bound: bool = False


class Sample(TypedDict):
    """A request or event, as cloudload reports it. Times are in nanoseconds."""

    due: int
    end: int
    failed: bool


def latency_rows(label: str, samples: list[Sample]) -> Iterator[Row]:
    millis = sorted((each["end"] - each["due"]) / 1e6 for each in samples if not each["failed"])
    for name, fraction in (("p50", 0.5), ("p99", 0.99), ("max", 1)):
        yield Row(f"{label} {name}, ms", millis[math.ceil(fraction * len(millis)) - 1] if millis else math.nan)
    yield Row(f"{label} samples", len(millis), 0)
    yield Row(f"{label} failed", len(samples) - len(millis), 0)


def longest_pause_ms(puts: list[Sample]) -> float:
    """Returns the longest time from a put's scheduled start to the next success of any put, or else to the load's end."""
    ends = sorted(put["end"] for put in puts if not put["failed"])
    ends.append(max(put["end"] for put in puts))
    return max(ends[bisect.bisect_left(ends, put["due"])] - put["due"] for put in puts) / 1e6


def await_background_writes(deployment: Deployment, load_bytes_per_second: float, deadline: float) -> bool:
    """Waits until the leader writes little more than the load causes. Returns False at the deadline.

    etchd responds to a compaction before the rewritten data is on disk.
    """
    while (start := time.monotonic()) < deadline:
        written = deployment.bytes_written()
        time.sleep(0.25)
        if (deployment.bytes_written() - written) / (time.monotonic() - start) < 1.5 * load_bytes_per_second + MB:
            return True
    return False


def fragment(deployment: Deployment, size: int) -> None:
    deployment.fill(size, value_size=FILL_VALUE_BYTES, live=LIVE_FOR_DEFRAG)
    deployment.ctl(*deployment.compaction())


@contextlib.contextmanager
def quiet_phase(deployment: Deployment, options: Options) -> Operation:
    # A new member is not quiet, because it still allocates WAL segments.
    deployment.fill(options.latency_mb * MB, value_size=30_000, live=0)
    deployment.ctl(*deployment.compaction())

    def wait() -> bool:
        time.sleep(options.seconds)
        return True

    yield wait


@contextlib.contextmanager
def compaction_phase(deployment: Deployment, options: Options) -> Operation:
    deployment.fill(options.latency_mb * MB, value_size=FILL_VALUE_BYTES, live=LIVE_FOR_COMPACTION)
    compaction = deployment.compaction()
    yield lambda: deployment.finishes_within(options.phase_seconds, *compaction)


@contextlib.contextmanager
def defrag_phase(deployment: Deployment, options: Options) -> Operation:
    fragment(deployment, options.latency_mb * MB)
    yield lambda: deployment.finishes_within(options.phase_seconds, "defrag")


@contextlib.contextmanager
def replacement_phase(deployment: Deployment, _options: Options) -> Operation:
    deployment.outgrow_raft_log()
    deployment.remove(next(member for member in deployment.cluster.members if member is not deployment.leader))
    member = deployment.new_member()

    def replace() -> bool:
        member_id = deployment.add_learner(member)
        deployment.await_serving(member)
        promote = functools.partial(deployment.ctl, "member", "promote", member_id, check=False)
        waiting.until("the promotion", promote, seconds=120, pause=0.25)
        return True

    sent_before = deployment.snapshots_sent()
    yield replace
    deployment.require_snapshot(sent_before)


# The replacement transfers the data that the defrag leaves.
PHASES = {"quiet": quiet_phase, "compaction": compaction_phase, "defrag": defrag_phase, "replacement": replacement_phase}


def latency(server: Server, model: Model, options: Options) -> Iterator[Row]:
    with Deployment(server) as deployment:
        deployment.start(3)
        quiet_bytes_per_second = 0.0
        for name in dict.fromkeys(["quiet", *options.phases]):
            phase = PHASES[name]
            samples: dict[str, list[Sample]] = collections.defaultdict(list)
            durations: list[float] = []
            is_finished, written = True, 0
            # Extending the load beyond a short operation would dilute its percentiles, so the operation is repeated.
            while len(samples["put"]) < options.samples and len(durations) < MAX_REPETITIONS:
                deployment.unthrottle()
                with phase(deployment, options) as operate:
                    deployment.throttle(model)
                    with deployment.load("open", rate=options.rate, value_size=options.value_size) as results:
                        start, before = time.monotonic(), deployment.bytes_written()
                        is_finished &= operate()
                        if phase is compaction_phase:
                            deadline = start + options.phase_seconds
                            is_finished &= await_background_writes(deployment, quiet_bytes_per_second, deadline)
                        written += deployment.bytes_written() - before
                        durations.append(time.monotonic() - start)
                for kind, more in results.items():
                    samples[kind] += more
            if phase is quiet_phase:
                quiet_bytes_per_second = written / sum(durations)
            yield Row(f"{name}: mean written by the leader, MB", written / MB / len(durations), 1, not is_finished)
            yield Row(f"{name}: mean duration, s", sum(durations) / len(durations), 1, not is_finished)
            for kind in ("put", "get", "watch"):
                yield from latency_rows(f"{name}: {kind}", samples[kind])


def uneven(server: Server, model: Model, options: Options) -> Iterator[Row]:
    slow = model._replace(latency_ms=model.latency_ms + SLOWER_MS)
    hung = model._replace(latency_ms=1000 * (options.seconds + 1))
    # The disks of the leader, the first follower and the second one, and the additional RTT of the second one.
    conditions = {
        "even": (model, model, model, 0),
        "slow leader": (slow, model, model, 0),
        "slow follower": (model, model, slow, 0),
        "slow followers": (model, slow, slow, 0),
        "distant follower": (model, model, model, FARTHER_MS),
        "hung follower": (model, model, hung, 0),
        "hung followers": (model, hung, hung, 0),
    }
    with delayed(DISTANT, options.rtt_ms) as link, Deployment(server) as deployment:
        deployment.start(3, DISTANT)
        members = dict(zip(("leader", "follower 1", "follower 2"), deployment.cluster.members))
        for name, (*disks, farther_ms) in conditions.items():
            deployment.cluster.let_lead(members["leader"])
            deployment.throttle(model)
            with contextlib.ExitStack() as loads:
                # Only the connections to that member are delayed, so they take the whole additional RTT in one direction.
                link.limit(Model(latency_ms=options.rtt_ms / 2 + farther_ms))
                for member, disk in zip(members.values(), disks):
                    deployment.disks[member].device.limit(disk)
                results = {
                    role: loads.enter_context(deployment.load("open", [member], rate=options.rate / 3, seed=seed))
                    for seed, (role, member) in enumerate(members.items())
                }
                time.sleep(options.seconds)
                deployment.unthrottle()

            for role, kind in itertools.product(members, ("put", "get")):
                rows = latency_rows(f"{name}: {kind} at {role}", results[role][kind])
                yield from (row for row in rows if not row.label.endswith(("max, ms", "samples")))


def pause_during(deployment: Deployment, name: str, command: list[str], options: Options) -> Iterator[Row]:
    written = deployment.bytes_written()
    with deployment.load("open", rate=options.rate / 4, value_size=options.value_size) as results:
        start = time.monotonic()
        is_finished = deployment.finishes_within(options.pause_seconds, *command)
        is_finished &= await_background_writes(deployment, MB, start + options.pause_seconds)
        duration = time.monotonic() - start
    yield Row(f"{name}: longest pause of puts, ms", longest_pause_ms(results["put"]), 0, not is_finished)
    yield Row(f"{name}: puts sent", len(results["put"]), 0)
    yield Row(f"{name}: puts failed", sum(put["failed"] for put in results["put"]), 0)
    yield Row(f"{name}: duration, s", duration, 1, not is_finished)
    yield Row(f"{name}: written, MB", (deployment.bytes_written() - written) / MB, 0, not is_finished)


def pauses(server: Server, model: Model, options: Options) -> Iterator[Row]:
    if servers.is_etcd(server.binary):
        # etcd would keep the large entries of the fill in memory, and be killed.
        server = server._replace(flags=["--snapshot-catchup-entries=10", *server.flags])
    live_bytes = (options.memory_mib << 20) * 3 // 4
    # Each operation gets a new member, because the previous one may not have finished.
    with Deployment(server, options.memory_mib) as deployment:
        deployment.start(1)
        deployment.fill(live_bytes * 100 // LIVE_FOR_COMPACTION, value_size=30_000, batch=11, live=LIVE_FOR_COMPACTION)
        deployment.throttle(model)
        yield from pause_during(deployment, "compaction", deployment.compaction(), options)
    with Deployment(server, options.memory_mib) as deployment:
        deployment.start(1)
        deployment.fill(live_bytes * 100 // LIVE_FOR_DEFRAG, value_size=30_000, batch=10, live=LIVE_FOR_DEFRAG)
        deployment.ctl(*deployment.compaction())
        deployment.throttle(model)
        yield from pause_during(deployment, "defrag", ["defrag"], options)


def defrag(server: Server, model: Model, options: Options) -> Iterator[Row]:
    with Deployment(server) as deployment:
        deployment.start(1)
        fragment(deployment, options.data_mb * MB)
        deployment.throttle(model)
        disk = deployment.disks[deployment.leader]
        written, busy, start = disk.device.bytes_written, disk.device.busy_ns, time.monotonic()
        deployment.ctl("defrag")
        duration = time.monotonic() - start
        yield Row("checkpoint bandwidth, MB/s", (disk.device.bytes_written - written) / MB / duration)
        yield Row("duration, s", duration, 2)
        await_quiet(disk)
        yield Row("disk time, s", (disk.device.busy_ns - busy) / 1e9, 2)
        yield Row("written, MB", (disk.device.bytes_written - written) / MB, 0)


def join(server: Server, model: Model, options: Options) -> Iterator[Row]:
    with Deployment(server) as deployment:
        deployment.start(1)
        deployment.fill(options.data_mb * MB, value_size=FILL_VALUE_BYTES)
        deployment.outgrow_raft_log()
        member = deployment.new_member()
        deployment.throttle(model)
        disk = deployment.disks[member]
        # In an idle cluster, a new etcd member may never serve.
        with deployment.load("open", rate=2):
            written, busy, cpu_before = disk.device.bytes_written, disk.device.busy_ns, deployment.cpu_seconds()
            start = time.monotonic()
            deployment.add_learner(member)
            deployment.await_serving(member)
            yield Row("time until it serves, s", time.monotonic() - start)
        await_quiet(disk)
        yield Row("disk time, s", (disk.device.busy_ns - busy) / 1e9, 2)
        yield Row("written, MB", (disk.device.bytes_written - written) / MB, 0)
        yield Row("CPU of sender and receiver, s", deployment.cpu_seconds() - cpu_before, 2)
        yield Row("CPU of the receiver, s", servers.cpu_seconds(member.process), 2)
        deployment.require_snapshot()


def cpu(server: Server, model: Model, options: Options) -> Iterator[Row]:
    flags = {"clients": options.clients, "connections": options.connections, "value_size": options.value_size}
    with Deployment(server) as deployment:
        deployment.start(3)
        # The warm-up keeps first-time allocations out of the result.
        with deployment.load("closed", **flags):
            time.sleep(1)
        deployment.throttle(model)
        with deployment.load("closed", **flags) as puts:
            total, leader = deployment.cpu_seconds(), servers.cpu_seconds(deployment.leader.process)
            time.sleep(options.seconds)
        total, leader = deployment.cpu_seconds() - total, servers.cpu_seconds(deployment.leader.process) - leader
        if not puts["succeeded"]:
            raise RuntimeError("no put succeeded")
        yield Row("CPU per put, all members, µs", 1e6 * total / puts["succeeded"])
        yield Row("CPU per put, leader, µs", 1e6 * leader / puts["succeeded"])
        yield Row("puts per second", puts["succeeded"] / options.seconds, 0)
        yield Row("puts failed", puts["failed"], 0)


class Part(NamedTuple):
    measure: Callable[[Server, Model, Options], Iterator[Row]]
    # A format string over the options.
    title: str
    default_disks: tuple[str, ...] = ("gp3",)


PARTS = {
    "latency": Part(latency, "3 members, {latency_mb} MB, {rate} puts of {value_size} B and {rate} gets per second", ("gp3", "slow")),
    "uneven": Part(uneven, "3 members, {rate} puts and {rate} gets per second, a third at each"),
    "pauses": Part(pauses, "1 member, live data at 75 % of a {memory_mib} MiB memory limit"),
    "defrag": Part(defrag, "1 idle member, {data_mb} MB"),
    "join": Part(join, "a new member receives {data_mb} MB"),
    "cpu": Part(cpu, "3 members, {clients} Go clients on {connections} connections, {value_size} B values"),
}
