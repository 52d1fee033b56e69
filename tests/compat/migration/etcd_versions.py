"""Brings etchd into a long-lived cluster of one etcd release in every way, and migrates that cluster there and back.

A release is a version such as 3.5.16, or `newest`. With several, the cluster ages in the first one, and is then
upgraded. scripts/fetch-oracles etcd-VERSION builds a release.
"""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import time

from harness import cases, servers
from harness.client import run
from harness.clusters import Cluster, Furnished, field, repeated
from harness.in_place import freeze, stop
from harness.migration import Operator, migrate
from harness.rejections import check_times_out
from harness.waiting import PATIENCE, until

ELECTION_SECONDS = 0.5
FLAGS = ("--heartbeat-interval=50", f"--election-timeout={ELECTION_SECONDS * 1000:.0f}", "--snapshot-count=100", "--bcrypt-cost=4")
# etcd keeps 5,000 entries for members that are behind, and 3.5.1 has no flag for that.
ENTRIES_FOR_SNAPSHOT = 5_300
# The first patch releases for which `etchd migrate` asks for no upgrade, in a cluster with users.
FITTING = {5: 36, 6: 14, 7: 1}


def program(release):
    return {"newest": servers.ETCD, "3.5.1": servers.ETCD_OLD}.get(release) or os.path.join(servers.ORACLES, f"etcd-{release}", "etcd")


def runs(member, binary):
    return os.path.realpath(f"/proc/{member.process.pid}/exe") == os.path.realpath(binary)


class Aged(Furnished):
    """Three voters with certificates, users and a lease. The cluster has grown by promoted learners, has lost a member that left
    an alarm behind, and has a member with a changed peer URL.
    """

    def __init__(self, etcd):
        super().__init__(etcd, flags=FLAGS)

    def __enter__(self):
        super().__enter__()
        self.ctl("put", "key1", "1")
        self.ctl("user", "add", "operator:secret")
        self.ctl("user", "grant-role", "operator", "root")
        first = self.members[0]
        moved, _, lost = (self.join(first.binary, name, FLAGS) for name in ("m1", "m2", "lost"))
        number = lost.number()
        self.leave(lost)
        before, moved.peer = moved.peer, f"https://127.0.0.1:{servers.free_port()}"
        self.ctl("member", "update", f"{moved.number():x}", f"--peer-urls={moved.peer}")
        self.restart(moved, [word.replace(before, moved.peer) for word in moved.command])
        with self.channel(first) as channel:
            activate, no_space = field(1, 1), field(3, 1)
            channel.unary_unary("/etcdserverpb.Maintenance/Alarm")(activate + field(2, number) + no_space, PATIENCE)
        return self

    def restart(self, member, command):
        stop(member)
        member.command = command
        member.again()
        until(f"the return of {member.name}", lambda: self.ctl("get", "key1", endpoints=[member], check=False))

    def channel(self, member):
        return member.channel([("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 200)])

    def fill(self):
        """Writes so much that a new member gets a snapshot."""
        with self.channel(self.await_leader()) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put")

            def puts_batch():
                pending = [put.future(field(1, b"filler"), PATIENCE) for _ in range(100)]
                return all(response.exception() is None for response in pending)

            # A batch that an election has failed may have left no entries.
            for _ in range(ENTRIES_FOR_SNAPSHOT // 100):
                until("100 puts", puts_batch)

    @contextlib.contextmanager
    def load(self):
        """Writes at one member after the other. In the end everything that was acknowledged has to be there."""
        channels, numbers, written = [self.channel(member) for member in self.members], itertools.count(), []

        def write():
            number = next(numbers)
            put = channels[number % len(channels)].unary_unary("/etcdserverpb.KV/Put")
            if not put.future(field(1, b"load/%d" % number), 1).exception():
                written.append(f"load/{number}")
            time.sleep(0.02)

        with repeated(write):
            yield written
        lost = set(written) - set(self.ctl("get", "load/", "--prefix", "--keys-only").split())
        assert written and not lost, f"of {len(written)} acknowledged writes these are lost: {sorted(lost)[:20]}"

    def check(self, server):
        """Checks that all voters have the same state and serve a user with a password, and that no etchd writes alone."""
        voters = [member for member in self.members if not until("its status", member.status).get("isLearner")]
        revision = json.loads(until("a read", lambda: self.ctl("get", "key1", "-w", "json", endpoints=voters, check=False)))
        revision = revision["header"]["revision"]
        states = [state(self.asker(member), revision) for member in voters]
        assert all(other == states[0] for other in states), "\n".join(map(str, states))
        for member in voters:
            assert self.asker(member)("get", "key1", "--user=zoe:secret"), member.name
        for lone in (member for member in voters if runs(member, server)):
            self.check_alone(lone)
        return states[0]

    def asker(self, member):
        """Returns a function that runs etcdctl at one member. It tries again during an election."""
        return lambda *words: until(f"{' '.join(words)} at {member.name}", lambda: self.ctl(*words, endpoints=[member], check=False))

    def check_alone(self, lone):
        others = [member for member in self.members if member is not lone]
        for member in others:
            freeze(member)
        try:
            # A member that took itself for a majority would lead by the end of the delete, which even NOSPACE lets through.
            with self.channel(lone) as channel:
                check_times_out(channel, "/etcdserverpb.KV/DeleteRange", field(1, b"none"), 3 * ELECTION_SECONDS)
        finally:
            for member in others:
                member.process.send_signal(signal.SIGCONT)


def state(ask, revision):
    """Returns what all members have to agree on. The first read waits until the member has the revision."""
    ask("get", "key1")
    return {
        "hash": json.loads(ask("endpoint", "hashkv", f"--rev={revision}", "-w", "json"))[0]["HashKV"]["hash"],
        "leases": sorted(ask("lease", "list").split()),
        "users": ask("user", "list") + ask("role", "get", "some"),
        "members": sorted(ask("member", "list").splitlines()),
    }


def imports(server, cluster):
    """Makes a single etchd of a snapshot, and one of the directory of a member."""
    expected, member, file = cluster.check(server), cluster.members[1], f"{cluster.folder}/saved.db"
    cluster.ctl("snapshot", "save", file, endpoints=[member])
    stop(member)
    for name, source in (("restored", [file]), ("imported", [member.data, "--force-new-cluster"])):
        run(server, "import", *source, f"--data-dir={cluster.folder}/{name}")
        with servers.Server(server, data=f"{cluster.folder}/{name}") as alone:
            ctl = [servers.ETCDCTL, f"--endpoints={alone.endpoint}", "--user=operator:secret"]
            found = state(lambda *words, ctl=ctl: run(*ctl, *words), 0)
            assert len(found["members"]) == 1 and {**found, "members": expected["members"]} == expected, (name, found, expected)
            assert "NOSPACE" in run(*ctl, "alarm", "list")
    cluster.restart(member, member.command)


def joins(server, cluster, name, by_snapshot):
    member = cluster.join(server, name, FLAGS)
    cluster.check(server)
    assert ("installed a snapshot from a peer" in member.log()) == by_snapshot, member.log()
    cluster.leave(member)


def refuses_wrong_list(server, _releases):
    """Release 0.4 takes promoted voters for learners after a snapshot of etcd 3.5.1, which this case always uses.

    With its data, the server does not serve.
    """
    with Aged(servers.ETCD_OLD) as cluster:
        cluster.ctl("alarm", "disarm")
        cluster.fill()
        member = cluster.join(servers.released("0.4"), "released", FLAGS, promotes=False)
        number = member.number()
        cluster.members.remove(member)
        member.kill()

        member.command[0] = server
        served = member.log().count("ready to serve")
        check = [*member.command, "--check"]
        checked = subprocess.run(check, capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert checked.returncode == 1 and "too many learner members" in checked.stdout, checked.stdout

        # With --max-learners, only the other members can tell that the list is wrong.
        for flags, reason in (
            ([], "too many learner members"),
            (["--max-learners=9"], "the lists disagree on the voting status"),
        ):
            member.command += flags
            member.again()
            assert member.process.wait(PATIENCE) == 1 and reason in member.log(), member.log()
        assert member.log().count("ready to serve") == served == 1, member.log()
        cluster.expel(number)


def three_members(server, releases):
    """Imports the cluster's data, joins it by the log and by a snapshot, and takes it over and back under load."""
    with Aged(program(releases[0])) as cluster:
        for release in releases[1:]:
            for member in cluster.members:
                cluster.restart(member, [program(release), *member.command[1:]])
        if len(releases) > 1:
            until("the new version", lambda: all((m.status() or {}).get("storageVersion") for m in cluster.members))

        imports(server, cluster)
        joins(server, cluster, "by-log", by_snapshot=False)

        _, minor, patch = map(int, until("its status", cluster.members[0].status)["version"].split("."))
        _, report = migrate(server, cluster, "--user=operator:secret", "-w", "json")
        obstacles = " ".join(json.loads(report)["obstacles"])
        assert "left over from a removed member" in obstacles, obstacles
        assert ("--allow-older-etcd" in obstacles) == (patch < FITTING[minor]), obstacles

        cluster.ctl("alarm", "disarm")
        cluster.fill()
        joins(server, cluster, "by-snapshot", by_snapshot=True)

        operator = Operator(server, program(releases[-1]), cluster, ("--user=operator", "--allow-older-etcd"))
        with cluster.load() as written:
            steps = operator.travel(lambda: cluster.check(server))

        # etcd looks at the storage version of a snapshot only when it starts again.
        for member in cluster.members:
            cluster.restart(member, member.command)
        cluster.check(server)
        return f"{steps}, beside {len(written):,} writes"


def single(server, releases):
    etcd = program(releases[-1])
    with Cluster(etcd) as cluster:
        cluster.ctl("put", "key", "of etcd")
        steps = Operator(server, etcd, cluster, ()).travel()
        assert cluster.ctl("get", "key", "--print-value-only") == "of etcd\n"
        return steps


def main():
    parser = cases.parser(__doc__)
    count = "*" if "--list" in sys.argv else "+"
    parser.add_argument("releases", nargs=count, metavar="RELEASE", help="a version of etcd, or newest")
    options = parser.parse_args()

    default = {case.__name__: case for case in (three_members, single)}
    on_request = {"refuses_wrong_list-0.4": refuses_wrong_list}
    cases.run(options, default | on_request, options.server, options.releases, on_request=on_request)


if __name__ == "__main__":
    main()
