"""Tests operator mistakes, and restarts of idle clusters after administrative calls.

A member that returns with an empty or old data directory, within reach of the leader, must follow it or stop. It must not
acknowledge a write or serve a linearizable read on its own, nor keep deposing the leader. If it has elected itself
before the leader reaches it, it must reject clients from then on, unless an operator has restored it.

An acknowledged administrative call must survive a restart without any later write, and a majority of the new membership
must be able to elect a leader.

Each case runs once, and any violation fails. With --twin, etcd runs each case too. Its results are only reported.
"""

import functools
import itertools
import json
import os
import shutil
import signal
import subprocess
import time
import urllib.error

from harness import cases, servers
from harness.clusters import Cluster, Member
from harness.in_place import freeze
from harness.json_api import error_of
from harness.testbed import call, put, text
from harness.waiting import PATIENCE, until

# Otherwise each membership change has to wait until all members have been connected for five seconds.
FLAGS = ("--strict-reconfig-check=false",)
# A member that believes it is the only voter listens only briefly for a leader. On a busy machine, the leader needs
# longer to reach it.
SLOW_TIMERS = ("--heartbeat-interval=4000", "--election-timeout=20000")
# The seconds for which a member is observed after its return, and for which a cluster is idle before a restart.
OBSERVED, IDLE = 4, 1
REASONS_TO_STOP = (
    "is out of range [",
    "has already been bootstrapped",
    "member count is unequal",
    "the other members have no leader without it",
)
# The error after which etcd's client tries another member.
NOT_HERE = "there is no connection available"


def insist(member, path, **request):
    return until(f"{path} at {member.name}", lambda: call(member, path, 3, **request))


def term(member):
    return int(insist(member, "maintenance/status")["raftTerm"])


def back_up(member):
    member.kill()
    shutil.copytree(member.data, f"{member.data}.copy", symlinks=True)
    member.again()
    insist(member, "kv/range", key=text(b"early"))


def observe(member, healthy):
    """Uses a returned member until it follows or stops, and says which. `healthy` belongs to the majority."""
    began, numbers = time.monotonic(), itertools.count()

    def outcome():
        key = b"probe%d" % next(numbers)
        if is_written := put(member, key, b"x"):
            assert "kvs" in insist(healthy, "kv/range", key=text(key)), "it acknowledged a write that the cluster lacks"
        if found := call(member, "kv/range", key=text(b"late")):
            assert "kvs" in found, "it served a stale linearizable read"
        if (status := member.process.poll()) is not None:
            is_deliberate = status == 1 and any(reason in member.log() for reason in REASONS_TO_STOP)
            assert is_deliberate or servers.is_etcd(member.binary), f"it exited with {status} for an unexpected reason"
            return f"stops with status {status}"
        return is_written and found and time.monotonic() > began + OBSERVED and "follows"

    return until("it to follow or to stop", outcome, pause=0.1)


def comeback(binary, who, role, disk, flags, others=None):
    """A cluster grows from one member to three. Then one of them is killed and returns with the wrong data."""
    others = others or binary
    with Cluster(others, flags=FLAGS) as cluster:
        (first,) = cluster.members
        # Replaying these takes several Raft messages, during which the first member is the only voter in its own log.
        for _ in range(20):
            insist(first, "kv/put", key=text(b"early"), value=text(bytes(200_000)))
        if (who, disk) == ("first", "old"):
            back_up(first)
        later = cluster.join(others, "later", FLAGS)
        if (who, disk) == ("later", "old"):
            back_up(later)
        healthy = cluster.join(others, "last", FLAGS)
        victim = first if who == "first" else later
        # A leader that stays in office remembers how long the victim's log was. A new leader does not.
        cluster.let_lead(victim if role == "leader" else healthy)
        victim.kill()
        insist(healthy, "kv/put", key=text(b"late"))
        shutil.rmtree(victim.data)
        if disk == "old":
            os.rename(f"{victim.data}.copy", victim.data)
        victim.binary = victim.command[0] = binary
        if flags == "current":
            victim.command += cluster.naming("existing", cluster.members)
        if "ETCHD_TEST_TIMED" not in os.environ:
            victim.command += SLOW_TIMERS
        before = term(healthy)
        victim.again()
        outcome = observe(victim, healthy)
        insist(healthy, "kv/put", key=text(b"last"))
        elections = term(healthy) - before
        assert servers.in_time(elections <= 1), f"it {outcome}, but caused {elections} elections"
        return f"{outcome}, {elections} elections"


def readiness(member):
    """Returns the status and the body of /readyz."""
    try:
        response = member.open("/readyz")
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


def hears_leader(member):
    """Says whether the member has ignored more messages than an election among the others takes."""
    with member.open("/metrics") as response:
        lines = response.read().decode().splitlines()
    return any(line.startswith("etchd_foreign_leader_messages_total ") and float(line.split()[1]) >= 10 for line in lines)


def elect_alone(member):
    """Starts a member while the others are paused, and lets them continue once it serves."""
    others = [other for other in member.cluster.members if other is not member]
    for other in others:
        freeze(other)
    member.again()
    insist(member, "kv/put", key=text(b"alone"))
    for other in others:
        other.process.send_signal(signal.SIGCONT)


def split_brain(binary):
    """The first member of a grown cluster serves alone, with data of each origin, until the real leader reaches it."""
    with Cluster(binary, flags=FLAGS) as cluster:
        (first,) = cluster.members
        snapshot, record = f"{cluster.folder}/snapshot.db", f"{first.data}/member/etchd/restored"
        cluster.ctl("user", "add", "root:secret")
        cluster.ctl("user", "grant-role", "root", "root")
        back_up(first)
        cluster.join(binary, "later", FLAGS)
        healthy = cluster.join(binary, "last", FLAGS)
        cluster.let_lead(healthy)
        first.kill()
        os.rename(first.data, f"{first.data}.grown")
        os.rename(f"{first.data}.copy", first.data)
        elect_alone(first)
        if servers.is_etcd(binary):
            # etcd panics.
            return f"stops with status {until('its exit', first.process.poll)}"
        until("the end of its service", lambda: error_of(first, "kv/put", key=text(b"lost")) == NOT_HERE)
        assert error_of(first, "kv/range", key=text(b"alone"), serializable=True) == NOT_HERE, "it still serves"
        status, body = readiness(first)
        assert status == 503 and "split brain" in body, f"/readyz returns {status}: {body}"
        assert "split brain" in first.status()["errors"][0], "its status does not say why"
        cluster.ctl("snapshot", "save", snapshot, "--user", "root:secret", endpoints=[first])

        def keeps_serving(origin):
            until("the leader's messages", lambda: hears_leader(first))
            assert put(first, b"kept", b"x", PATIENCE), f"it does not serve after {origin}"
            assert readiness(first)[0] == 200, f"it is not ready after {origin}"
            first.kill()

        first.kill()
        first.command.append("--force-new-cluster")
        first.again()
        insist(first, "kv/put", key=text(b"forced"))
        keeps_serving("--force-new-cluster")
        first.command.remove("--force-new-cluster")
        elect_alone(first)
        keeps_serving("a restart without that flag")
        # These flags lead to the IDs of the original cluster.
        naming = f"--name={first.name}", f"--initial-cluster={first.name}={first.peer}", f"--initial-advertise-peer-urls={first.peer}"
        for restore in ([binary, "import"], [f"{servers.ORACLES}/bin/etcdutl", "snapshot", "restore"]):
            shutil.rmtree(first.data)
            subprocess.run([*restore, snapshot, f"--data-dir={first.data}", *naming], check=True, capture_output=True)
            elect_alone(first)
            keeps_serving(f"`{' '.join(restore[1:])}`")

        # A recovered member has removed the others that it knows, and they exit when they reach it.
        for other in cluster.members[1:]:
            other.kill()
        shutil.rmtree(first.data)
        os.rename(f"{first.data}.grown", first.data)
        subprocess.run([binary, "recover", first.data, "--yes", "--allow-stale-auth"], check=True, capture_output=True)
        first.again()
        insist(first, "kv/put", key=text(b"recovered"))
        assert os.path.exists(record), "a recovery is not recorded"
        cluster.ctl("member", "add", "new", f"--peer-urls={healthy.peer}", endpoints=[first])
        until("the end of that record", lambda: not os.path.exists(record))
        return "rejects clients, unless it was restored"


class Administered(Cluster):
    """A cluster that goes idle and restarts after each administrative call. `restarted` says which members do."""

    def __init__(self, binary, count, restarted):
        # With certificates, clients need no Authenticate call, which would be a write.
        super().__init__(*[binary] * count, flags=FLAGS, secure=True)
        self.binary, self.restarted, self.calls = binary, restarted, 0

    def ask(self, member, command):
        """Repeats an etcdctl command until it succeeds, and returns the response."""
        words = *command.split(), "-w", "json"
        attempt = functools.partial(self.ctl, *words, endpoints=[member], check=False, timeout="3s")
        return json.loads(until(f"`{command}` at {member.name}", attempt))

    def do(self, command):
        return self.ctl(*command.split(), endpoints=[self.await_leader()], timeout=f"{PATIENCE}s")

    def is_applied(self):
        found = [member.status() for member in self.members]
        return all(found) and len({status[index] for status in found for index in ("raftIndex", "raftAppliedIndex")}) == 1

    def survives(self, what, holds):
        """Restarts members without writing anything first. Afterwards `holds` must be true for each of them."""
        until(f"all members to apply `{what}`", self.is_applied)
        leader = self.await_leader()
        time.sleep(IDLE)
        # Followers learn of a commit last, so the majority consists of them where possible.
        ordered = sorted(self.members, key=lambda member: member is leader)
        count = len(ordered) // 2 + 1 if self.restarted == "majority" else len(ordered)
        for member in [leader] if self.restarted == "leader" else ordered:
            if self.restarted == "leader":
                member.process.terminate()
                member.process.wait(PATIENCE)
            member.kill()
        for group in (ordered[:count], ordered[count:]):
            for member in group:
                if member.process.poll() is not None:
                    member.again()
            for member in group:
                read = functools.partial(self.ctl, "get", "key", "-w", "json", endpoints=[member], check=False, timeout="3s")
                until(f"a quorum at {member.name} after `{what}` and a restart", read)
                assert holds(member), f"{member.name} forgot `{what}`"
        self.calls += 1

    def membership_survives(self, what, unstarted=()):
        """`unstarted` has the peer URL of each added member that does not run yet, and whether it is a learner."""
        expected = {*((member.peer, False) for member in self.members), *unstarted}

        def holds(member):
            return {(*row["peerURLs"], "isLearner" in row) for row in self.ask(member, "member list")["members"]} == expected

        self.survives(what, holds)

    def grow(self, name, is_learner):
        new = Member(self, self.binary, name, FLAGS)
        new.spare = f"https://127.0.0.1:{servers.free_port()}"
        new.extra.append(f"--listen-peer-urls={new.peer},{new.spare}")
        number = self.do(f"member add {name} --peer-urls={new.peer} --learner={is_learner}").split()[1]
        self.membership_survives("member add", [(new.peer, is_learner)])
        leader = self.await_leader()
        self.members.append(new)
        new.start("existing", self.members)
        until(f"the start of {name}", new.status)
        if is_learner:
            until("the promotion", lambda: self.ctl("member", "promote", number, endpoints=[leader], check=False))
            self.membership_survives("member promote")
        return new

    def shrink(self, removes_leader=False):
        leader = self.await_leader()
        gone = next(member for member in self.members if (member is leader) == removes_leader)
        number = gone.number()
        self.members.remove(gone)
        try:
            self.ctl("member", "remove", f"{number:x}", timeout=f"{PATIENCE}s")
            until("all members to apply the removal", self.is_applied)
        finally:
            gone.kill()
        self.membership_survives(f"member remove, down to {len(self.members)}")


def removal(cluster):
    cluster.shrink()


def membership(cluster):
    """Grows from one member to four, and shrinks to one. From an even size, a removal lowers the quorum."""
    cluster.grow("second", is_learner=True)
    cluster.grow("third", is_learner=False)
    moved = cluster.grow("fourth", is_learner=True)
    moved.peer = moved.spare
    moved.command.append(f"--initial-advertise-peer-urls={moved.peer}")
    cluster.do(f"member update {moved.number():x} --peer-urls={moved.peer}")
    cluster.membership_survives("member update")
    for removes_leader in (False, True, False):
        cluster.shrink(removes_leader)


def rbac(cluster):
    for command, query, name, expected in (
        ("user add root --no-password", "user list", "users", ["root"]),
        ("role add root", "role list", "roles", ["root"]),
        ("user grant-role root root", "user get root", "roles", ["root"]),
        ("auth enable", "auth status", "enabled", True),
        ("role add app", "role list", "roles", ["app", "root"]),
        ("role grant-permission app read key", "role get app", "perm", [{"key": text(b"key")}]),
        ("role revoke-permission app key", "role get app", "perm", None),
        ("role delete app", "role list", "roles", ["root"]),
        ("auth disable", "auth status", "enabled", None),
        ("user delete root", "user list", "users", None),
    ):
        cluster.do(command)
        cluster.survives(command, lambda member, q=query, n=name, e=expected: cluster.ask(member, q).get(n) == e)


def maintenance(cluster):
    def is_downgrading(member):
        return insist(member, "maintenance/status").get("downgradeInfo", {}).get("enabled", False)

    def alarms(member):
        return [alarm["alarm"] for alarm in insist(member, "maintenance/alarm").get("alarms", ())]

    for value in range(3):
        cluster.do(f"put key {value}")
    cluster.do("compact 3")
    cluster.survives("compact", lambda member: insist(member, "maintenance/hashkv")["compact_revision"] == "3")
    first = cluster.members[0]
    insist(first, "maintenance/alarm", action="ACTIVATE", alarm="NOSPACE", memberID=str(first.number()))
    cluster.survives("alarm activate", lambda member: alarms(member) == ["NOSPACE"])
    cluster.do("alarm disarm")
    cluster.survives("alarm disarm", lambda member: not alarms(member))
    insist(first, "maintenance/downgrade", action="VALIDATE", version="3.6")
    cluster.do("downgrade enable 3.6")
    cluster.survives("downgrade enable", is_downgrading)
    cluster.do("downgrade cancel")
    cluster.survives("downgrade cancel", lambda member: not is_downgrading(member))


def administer(binary, calls, count, restarted):
    with Administered(binary, count, restarted) as cluster:
        calls(cluster)
        return f"{cluster.calls} of {cluster.calls} calls stay in effect"


def all_cases():
    for how in itertools.product(("first", "later"), ("leader", "follower"), ("empty", "old"), ("original", "current")):
        yield "-".join(how), lambda binary, how=how: comeback(binary, *how)
    # An etcd leader sends its whole log, including the time when the first member was the only voter.
    yield "first-among-etcd", lambda binary: comeback(binary, "first", "leader", "empty", "current", servers.ETCD)
    yield "split-brain", split_brain
    yield "removal", functools.partial(administer, calls=removal, count=2, restarted="leader")
    for calls, count in ((membership, 1), (rbac, 3), (maintenance, 3)):
        # The leader stops cleanly. In the other two cases all members are killed, and all or a bare majority return.
        for restarted in ("leader", "all", "majority"):
            yield f"{calls.__name__}-{restarted}", functools.partial(administer, calls=calls, count=count, restarted=restarted)
    for calls in (rbac, maintenance):
        yield f"{calls.__name__}-single", functools.partial(administer, calls=calls, count=1, restarted="all")


DEFAULT = ("first-leader-old-original", "first-among-etcd", "split-brain", "removal")


def compare(case, options):
    if options.twin:
        try:
            outcome = case(servers.ETCD)
        except (AssertionError, RuntimeError, OSError, subprocess.SubprocessError) as error:
            outcome = error
        print(f"  etcd: {outcome}", flush=True)
    return case(options.server)


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--twin", action="store_true", help="also report what etcd does")
    options = parser.parse_args()

    named = {name: functools.partial(compare, case) for name, case in all_cases()}
    cases.run(options, named, options, on_request=named.keys() - DEFAULT)


if __name__ == "__main__":
    main()
