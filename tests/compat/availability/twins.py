"""Runs one schedule of calls on a cluster of etcd and on one of the server under test, under each lasting condition.

It prints the share of answered calls of each kind, the number of elections, and for how many election timeouts the
lease and the lock of a dead client last. It fails if the server is worse in the same respect in three runs of three:
it completes 5 % fewer calls of one kind, holds more elections without completing more calls, or keeps a lease or lock 50 % longer.
A member that exits or a lease that is lost fails at once.
It needs root; without it the program says so.
"""

import collections
import contextlib
import functools
import itertools
import json
import os
import statistics
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import cases, clusters, hosts, servers
from harness.conditions import CONDITIONS, every
from harness.relays import Relay
from harness.testbed import Testbed, at_once, call, put, text
from harness.waiting import until

LAUNCHER = os.path.join(servers.ROOT, "tests", "compat", "run")
# The server is worse if its share of answered calls of one kind is below this part of etcd's,
ANSWERED_MIN = 0.95
# or if a dead client's lease or lock lasts so many times as long.
LASTING_MAX = 1.5
RUNS = 3
# These are in election timeouts: the TTL of a dead client's lease, the longest wait for its end, and the time from one
# call of a kind at a member to the next.
TTL, WAIT_MAX, CALL_EVERY = 4, 24, 0.4


class Twin:
    """One cluster with its clients. Calls begin by the clock, so that an outage counts for as long as it lasts."""

    def __init__(self, net, binary, condition):
        self.condition, self.unit = condition, condition.election_timeout
        # etcd gives a request five seconds and two election timeouts.
        self.patience = 5 + 2 * self.unit
        self.bed = Testbed(net, [binary] * len(net.all), lambda _: [], has_peer_tls=False)
        self.voters, self.learners = self.bed.members[: condition.voters], self.bed.members[condition.voters :]
        self.relays, self.answers, self.names = {}, collections.defaultdict(list), itertools.count()
        self.leader = self.lease = None
        for number, member in enumerate(self.bed.members):
            member.extra += [f"--election-timeout={1000 * self.unit}", f"--heartbeat-interval={100 * self.unit}"]
            member.extra += condition.flags(binary, number)
            if condition.round_trip is not None:
                target = (member.host.address, int(member.peer.rpartition(":")[2]))
                self.relays[member] = relay = Relay(net.outside.address, target, condition.round_trip / 2)
                member.extra.append(f"--listen-peer-urls={member.peer}")
                member.peer = "http://{}:{}".format(*relay.address)
        self.bed.members = list(self.voters)

    def add_learners(self):
        for learner in self.learners:
            request = {"peerURLs": [learner.peer], "isLearner": True}
            self.insist("a learner", "cluster/member/add", **request)
            at_once(lambda voter: self.ask(voter, "cluster/member/list", linearizable=True), self.voters)
            self.bed.members.append(learner)
            learner.start("existing", self.bed.members)
            until("its start", learner.status)

    def ask(self, member, path, **request):
        return call(member, path, self.patience, **request)

    def insist(self, what, path, **request):
        members = itertools.cycle(self.voters)
        return until(what, lambda: self.ask(next(members), path, **request))

    def count(self, kind, answer):
        self.answers[kind].append(answer is not None)

    def term(self):
        found = at_once(lambda member: self.ask(member, "maintenance/status"), self.voters)
        return max(int(status["raftTerm"]) for status in found if status)

    def new_name(self):
        return text(b"lock%d" % next(self.names))

    def calls(self):
        """Returns a function for each kind of call. It gives None unless the member has answered."""

        def keepalive(member):
            return (self.ask(member, "lease/keepalive", ID=self.lease) or {}).get("result", {}).get("TTL")

        def lock(member):
            held = self.ask(member, "lock/lock", name=self.new_name(), lease=self.lease)
            return held and self.ask(member, "lock/unlock", key=held["key"])

        return {
            "put": lambda member: put(member, b"key", b"value", self.patience),
            "get": lambda member: self.ask(member, "kv/range", key=text(b"key")),
            "keepalive": keepalive,
            "lock": lock,
        }

    def outlive_client(self):
        """A client takes a lock and dies. Returns after how many election timeouts its key is gone, and after how many
        the next client has the lock.
        """
        name, lease = self.new_name(), self.insist("a lease", "lease/grant", TTL=TTL * self.unit)["ID"]
        began, members = time.monotonic(), itertools.cycle(self.voters)
        held = self.ask(self.voters[0], "lock/lock", name=name, lease=lease)
        if not held:
            return None

        def time_until(condition):
            while time.monotonic() < began + WAIT_MAX * self.unit and not condition():
                time.sleep(0.05 * self.unit)
            return (time.monotonic() - began) / self.unit

        def is_gone():
            found = self.ask(self.voters[0], "kv/range", key=held["key"], serializable=True)
            return found and "kvs" not in found

        def is_taken():
            return call(next(members), "lock/lock", 2 * TTL * self.unit, name=name, lease=self.lease)

        return at_once(time_until, [is_gone, is_taken])

    def check_safety(self):
        """These failures would otherwise count as unanswered calls, which a better run excuses."""
        if servers.is_etcd(self.voters[0].binary):
            return
        for member in self.bed.members:
            assert member.process.poll() is None, f"{member.name} exited:\n{member.log()[-3000:]}"
        left = self.insist("the lease's TTL", "lease/timetolive", ID=self.lease)
        assert int(left.get("TTL", 0)) > 0, "a lease expired long before its TTL"

    def measure(self):
        self.lease = self.insist("a lease", "lease/grant", TTL=3600)["ID"]
        # The members that avoid leading hand over at first, as their flag asks.
        time.sleep(3)
        self.leader, lives, callers = self.bed.await_leader(), [], []

        def begin_calls():
            for (kind, ask), member in itertools.product(self.calls().items(), self.voters):
                callers.append(threading.Thread(target=lambda k=kind, a=ask, m=member: self.count(k, a(m))))
                callers[-1].start()

        before = self.term()
        with self.condition.lasting(self), clusters.repeated(lambda: lives.append(self.outlive_client())):
            with every(CALL_EVERY * self.unit, begin_calls):
                time.sleep(20 + 7 * self.unit)
            elections = self.term() - before
            for caller in callers:
                caller.join()
        self.check_safety()
        lease, lock = map(statistics.mean, zip(*[life for life in lives if life] or [(WAIT_MAX, WAIT_MAX)]))
        answered = {kind: statistics.mean(answers) for kind, answers in sorted(self.answers.items())}
        return {"answered": answered, "elections": elections, "lasting": {"lease": lease, "lock": lock}}


def run_one(binary, condition):
    """Measures one twin on hosts of its own, and prints the result."""
    hosts.confine()
    with hosts.Hosts(condition.voters + condition.learners) as net, contextlib.ExitStack() as stack:
        twin = Twin(net, binary, condition)
        stack.push(twin.bed).__enter__()
        twin.add_learners()
        print(json.dumps(twin.measure()))


def run_both(server, name):
    """Runs the twins side by side, so that whatever else the machine does disturbs both."""

    def run(binary):
        command = [sys.executable, LAUNCHER, "availability/twins", "--server", binary, "--only", name, "--alone"]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)

    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(run, (servers.ETCD, server)))


def faults(theirs, ours):
    """Returns in which respects our result is worse than etcd's."""
    found = {
        f"answers fewer calls of the kind {kind}"
        for kind, share in theirs["answered"].items()
        if ours["answered"][kind] < ANSWERED_MIN * share
    }
    if ours["elections"] > theirs["elections"] and sum(ours["answered"].values()) <= sum(theirs["answered"].values()):
        found.add("holds more elections without answering more")
    return found | {
        f"keeps a dead client's {what} for longer"
        for what, lasted in theirs["lasting"].items()
        if ours["lasting"][what] >= LASTING_MAX * lasted
    }


def describe(result):
    answered = ", ".join(f"{kind} {share:.0%}" for kind, share in result["answered"].items())
    lasting = ", ".join(f"{what} {lasted:.1f}" for what, lasted in result["lasting"].items())
    return f"{answered}; {result['elections']} elections; a dead client's {lasting}"


def compare(name, server):
    """Fails with the faults that all runs have shown. No more runs are made as soon as there can't be one."""
    common = None
    for _ in range(RUNS):
        theirs, ours = run_both(server, name)
        print(f"{name:14} etcd    {describe(theirs)}\n{'':14} server  {describe(ours)}", flush=True)
        common = faults(theirs, ours) if common is None else common & faults(theirs, ours)
        if not common:
            break
    assert not common, f"in {RUNS} runs of {RUNS}, the server {', and '.join(sorted(common))}"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--alone", action="store_true", help="measure only the server, under the first condition")
    options = parser.parse_args()
    names = cases.select(options, CONDITIONS)

    if options.alone:
        run_one(options.server, CONDITIONS[names[0]])
    elif why := hosts.obstacle("type nft tc"):
        servers.skip(why)
    else:
        cases.run(options, {name: functools.partial(compare, name) for name in CONDITIONS}, options.server)


if __name__ == "__main__":
    main()
