"""The lasting conditions of the twin runs. The simulator draws the same ones, in `world/conditions.rs`."""

import contextlib
import dataclasses
import itertools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from harness import clusters, servers
from harness.testbed import at_once, call, put, text
from harness.waiting import until


def every(seconds, step):
    """Begins a step so often, or as soon as the last one has ended, from `with` to its end."""

    def paced():
        began = time.monotonic()
        step()
        time.sleep(max(0.0, began + seconds - time.monotonic()))

    return clusters.repeated(paced)


def nothing(_twin):
    return contextlib.nullcontext()


def stalls(length, period):
    """Each disk stands still for `length` seconds in each `period`, one after the other."""

    def lasting(twin):
        members = itertools.cycle(twin.voters)

        def stall():
            with next(members).host.frozen():
                time.sleep(length)

        return every(period / len(twin.voters), stall)

    return lasting


@contextlib.contextmanager
def narrow_uplink(twin):
    """The leader has eight megabits a second, which large puts keep busy."""
    with twin.leader.host.narrow(8, queue_ms=600), every(0, lambda: put(twin.leader, b"large", bytes(300_000), 8)):
        yield


def slow_applies(twin):
    """A transaction that writes reads many keys as well, so that every member needs long to apply it."""
    for batch in range(50):
        puts = [{"request_put": {"key": text(b"many/%d/%d" % (batch, number))}} for number in range(100)]
        until("the keys", lambda puts=puts: call(twin.leader, "kv/txn", 5, success=puts))
    newest = {"key": text(b"many/"), "range_end": text(b"many0"), "sort_target": "MOD", "sort_order": "DESCEND", "limit": 1}
    steps = [{"request_put": {"key": text(b"slow")}}, *[{"request_range": newest}] * 20]
    return every(3, lambda: call(twin.leader, "kv/txn", 8, success=steps))


@contextlib.contextmanager
def firewall(twin):
    """A firewall rejects the connections that one follower opens to the leader."""
    follower, port = twin.bed.others(twin.leader)[0], twin.leader.peer.rpartition(":")[2]
    with twin.leader.host.filtered(f"ip saddr {follower.host.address} tcp dport {port} reject with tcp reset"):
        yield


def proxy_restarts(members, seconds):
    """The proxies in front of the peer ports of some members are away for so many seconds in every four."""

    def restart(twin):
        with contextlib.ExitStack() as stopped:
            for member in members(twin):
                stopped.enter_context(twin.relays[member].stopped())
            time.sleep(seconds)

    return lambda twin: every(4, lambda: restart(twin))


@contextlib.contextmanager
def operators(twin):
    """Eight calls at once move the leader, beside calls that are given up and other work of operators."""
    numbers = {member: member.number() for member in twin.voters}

    def move():
        leader = twin.bed.await_leader()
        target = twin.voters[(twin.voters.index(leader) + 1) % len(twin.voters)]

        def ask(seconds):
            return call(leader, "maintenance/transfer-leadership", seconds, targetID=numbers[target])

        # The successor can't stand for election before all calls have come.
        with ThreadPoolExecutor(12) as pool, target.host.frozen():
            asked = [pool.submit(ask, seconds) for seconds in [5] * 8 + [0.05] * 4]
            time.sleep(0.3)
        for answer in asked[:8]:
            twin.count("operator", answer.result())

    def maintain():
        paths = ("maintenance/defragment", "maintenance/hash", "maintenance/alarm", "cluster/member/list")
        for answer in at_once(lambda pair: call(*pair, 5), list(itertools.product(twin.voters, paths))):
            twin.count("operator", answer)

    with every(10, move), every(3, maintain):
        yield


def own_flags(binary, number):
    """Gives each member another mixture of flags. etcd gets only those that it has."""
    shared = [["--pre-vote=false"], ["--snapshot-count=100"], ["--heartbeat-interval=50"], []][number % 4]
    own = [["--avoid-leading"], ["--avoid-leading", "--auto-disarm"], ["--learner-serves"]][number % 3]
    return [*shared, "--max-learners=2", *([] if servers.is_etcd(binary) else own)]


@dataclasses.dataclass(frozen=True)
class Condition:
    """`lasting` gives the context in which the condition holds. `flags` gives the flags for a program and the number of a
    member. With a `round_trip` in seconds, which may be 0, there is a relay in front of each peer port.
    """

    lasting: Callable = nothing
    voters: int = 3
    learners: int = 0
    flags: Callable = lambda _binary, _number: []
    round_trip: float | None = None

    @property
    def election_timeout(self):
        """The manual asks for ten round trips."""
        return max(1, round(10 * (self.round_trip or 0)))


CONDITIONS = {
    "one-voter": Condition(voters=1, learners=2, flags=own_flags),
    "two-voters": Condition(voters=2, flags=own_flags),
    "five-voters": Condition(voters=5, learners=1, flags=own_flags),
    "far": Condition(round_trip=0.3),
    "farthest": Condition(round_trip=1),
    "narrow-uplink": Condition(narrow_uplink),
    "short-stalls": Condition(stalls(0.8, 6)),
    "long-stalls": Condition(stalls(3, 18)),
    "slow-applies": Condition(slow_applies),
    "firewall": Condition(firewall),
    "leaders-proxy": Condition(proxy_restarts(lambda twin: [twin.leader], 0.5), round_trip=0),
    "all-proxies": Condition(proxy_restarts(lambda twin: twin.voters, 0.2), round_trip=0),
    "operators": Condition(operators),
}
