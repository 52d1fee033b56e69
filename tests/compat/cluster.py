#!/usr/bin/env python3
"""Tests clusters of several members: of the server under test alone, and mixed with a real etcd.

Members are killed, join, leave and are replaced while clients write. Afterwards everything that was acknowledged has to
be there, and all members have to have the same hash of the key space.
"""

import concurrent.futures
import contextlib
import functools
import itertools
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.error

from harness import cases, expected, servers
from harness.clusters import CHANGE_PAUSE, EVERYTHING, Cluster, Furnished, Member, Writers, field, import_grpc, repeated
from harness.scrape import Scrape
from harness.waiting import PATIENCE, until

# Fields that are not compared between two clusters, as a row of differences.md.
OTHER_CLUSTER = (
    r"| other-cluster | `.*` | `.*` | | `header\.(cluster_id\|member_id\|raft_term)\|leader\|raftTerm\|members.*\|alarms.*` | `.*` | `.*` | names of another cluster |"
)


def kills(server):
    """Kills the leader again and again."""
    with Cluster(server, server, server) as cluster, Writers(cluster):
        for _ in range(4):
            leader = cluster.await_leader()
            leader.kill()
            until("writes without it", lambda: cluster.ctl("put", "x", "y", check=False, timeout="1s"))
            leader.again()
        cluster.check_equal()


def stops(server):
    """Stops the leader again and again, as in an upgrade. Clients of the other members must not notice."""
    with Cluster(server, server, server) as cluster:
        for _ in range(4):
            leader = cluster.await_leader()
            others = [member for member in cluster.members if member is not leader]
            with puts_to(others[0]) as one, puts_to(others[1]) as other:
                until("writes", lambda of=(one, other): all(of))
                leader.process.terminate()
                leader.process.wait()
                leader.again()
                until("its return", leader.status)
            print(f"{len(one) + len(other)} puts, the slowest took {max(one + other) * 1e3:.0f} ms", flush=True)
        cluster.check_equal()


def leases(server):
    """A follower asks the leader about leases, and is as healthy as the leader."""
    with Cluster(server, server, server) as cluster:
        number = cluster.ctl("lease", "grant", "100").split()[1]
        for member in cluster.members:
            cluster.ctl("put", "--lease", number, member.name, "x", endpoints=[member])
            assert "keepalived" in cluster.ctl("lease", "keep-alive", "--once", number, endpoints=[member])
            assert "remaining" in cluster.ctl("lease", "timetolive", number, endpoints=[member])
            for page in ("health", "readyz"):
                with member.open(f"/{page}") as answer:
                    assert answer.status == 200, answer.read()
        cluster.ctl("lease", "revoke", number)
        assert not cluster.ctl("get", "m", "--prefix")


def isolation(server):
    """A leader or a follower that has just lost the others is not healthy, although it still knows a leader."""
    pages = ("health", "readyz")

    def status(member, page):
        try:
            with member.open(f"/{page}") as response:
                return response.status
        except urllib.error.HTTPError as error:
            with error:
                return error.code

    with Cluster(server, server, server) as cluster, concurrent.futures.ThreadPoolExecutor(len(pages)) as threads:
        for leads in (True, False):
            until("health", lambda: all(status(member, page) == 200 for member in cluster.members for page in pages))
            leader = cluster.await_leader()
            alone = next(member for member in cluster.members if (member is leader) == leads)
            others = [member.process for member in cluster.members if member is not alone]
            for other in others:
                other.send_signal(signal.SIGSTOP)
                os.waitpid(other.pid, os.WUNTRACED)

            # Both requests have to arrive while the member knows a leader. Each then takes a request timeout.
            found = threads.map(functools.partial(status, alone), pages)
            until("local health", lambda alone=alone: status(alone, "health?serializable=true") == 200)
            assert (codes := list(found)) == [503, 503], (codes, leads)

            for other in others:
                other.send_signal(signal.SIGCONT)


def departure(server):
    """Removes the leader. A new member with the same address replaces it at once."""
    with Cluster(server, server, server) as cluster, Writers(cluster):
        for number in range(4):
            leader = cluster.await_leader()
            gone, rest = leader.status()["header"]["member_id"], [m for m in cluster.members if m is not leader]
            cluster.expel(gone)
            assert leader.process.wait(PATIENCE) == 0
            leader.again()
            assert leader.process.wait(PATIENCE) == 1 and "permanently removed" in leader.log(), leader.log()[-2000:]
            leader.command.append("--force-new-cluster")
            leader.again()
            assert leader.process.wait(PATIENCE) == 1 and "was removed from its cluster" in leader.log(), leader.log()[-2000:]
            leader.name = f"successor{number}"
            cluster.ctl("member", "add", leader.name, f"--peer-urls={leader.peer}", endpoints=rest)
            leader.start("existing", cluster.members)
            until("its successor", leader.status)
            cluster.ctl("put", "x", "y", endpoints=[leader])
        cluster.check_equal()


class Restored(Furnished):
    """A new cluster whose members were each restored from the same snapshot by some program."""

    def __init__(self, former, made):
        super().__init__(*(binary for _, binary in made))
        self.lease, self.snapshot = former.lease, f"{self.folder}/snapshot"
        former.ctl("snapshot", "save", self.snapshot, endpoints=former.members[:1])
        for (program, _), member in zip(made, self.members):
            members, _ = self.naming("new", self.members)
            flags = f"--name={member.name}", f"--data-dir={member.data}", f"--initial-advertise-peer-urls={member.peer}"
            subprocess.run([*program, self.snapshot, members, *flags], capture_output=True, check=True)

    def __enter__(self):
        # The snapshot already contains users and leases.
        return Cluster.__enter__(self)


def restoration(server):
    """Restores several members from one snapshot. It must not matter whether etcdutl or etchd restored a member, or which
    server runs it.
    """
    ours, theirs = (server, "import"), (f"{servers.ORACLES}/bin/etcdutl", "snapshot", "restore")
    with Furnished(server) as former:
        former.ctl("put", "key1", "old")
        made = ((ours, server), (ours, server), (theirs, server), (theirs, servers.ETCD))
        with Restored(former, made) as cluster:
            cluster.check_equal()
            for member in cluster.members:
                cluster.ctl("put", f"by-{member.name}", "x", endpoints=[member])
            away = cluster.members[0]
            away.kill()
            cluster.ctl("put", "without it", "x", endpoints=cluster.members[1:])
            away.again()
            until("its return", away.status)
            cluster.check_equal()


def growth(server):
    """A cluster grows from one member with data to three. The new members get a snapshot."""
    with Cluster(server) as cluster:
        for number in range(20):
            cluster.ctl("put", f"old{number}", "x" * number)
        cluster.ctl("compact", "5")
        for binary, name in ((server, "second"), (servers.ETCD, "third")):
            new = cluster.join(binary, name)
            sent = "etcd_network_snapshot_send_success", f'To="{new.number():x}"'
            until(f"a snapshot for {name}", lambda sent=sent: any(Scrape(old).total(*sent) for old in cluster.members))

            get = "get", "old", "--prefix", "--keys-only"
            assert len(cluster.ctl(*get, endpoints=[new]).split()) == 20
            assert len(cluster.ctl(*get, "--rev=5", endpoints=[new]).split()) == 4
            cluster.check_rejects("required revision has been compacted", *get, "--rev=4", endpoints=[new])
        cluster.ctl("put", "new", "value")
        cluster.check_equal()


def names(server):
    """A member whose common name is not allowed can't join. Both sides log the name and the setting, and then it can."""

    def logged(member, message, *texts):
        lines = [json.loads(line) for line in member.log().split("\n")[:-1]]
        said = [" ".join(map(str, line.values())) for line in lines if line["msg"] == message]
        return any(all(text in line for text in texts) for line in said)

    def fails(*flags):
        new.extra = [*cluster.security, *flags]
        new.start("existing", cluster.members)
        assert new.process.wait(PATIENCE) == 1

    flag, refusal = "--peer-cert-allowed-cn", "rejected a certificate whose name is not allowed"
    with Cluster(server, flags=[f"{flag}=root"], secure=True) as cluster:
        old, new = cluster.members[0], Member(cluster, server, "new")
        certificate, key = cluster.authority.issue("newcomer", EVERYTHING)
        own = [f"--peer-cert-file={certificate}", f"--peer-key-file={key}"]
        cluster.ctl("member", "add", "new", "--learner", f"--peer-urls={new.peer}")
        cluster.members.append(new)

        fails(*own)
        assert logged(new, "failed to get cluster response", old.peer, "remote error: tls: bad certificate")
        assert logged(new, "discovery failed", "cannot fetch cluster info", flag, '"newcomer"')
        until("the old member's reason", lambda: logged(old, refusal, "newcomer", flag, "['root']"))

        # Now it is the new member that does not allow the old one.
        fails(*own, f"{flag}=newcomer")
        assert logged(new, refusal, "root", flag, "['newcomer']")
        assert logged(new, "discovery failed", "this member rejected the peer's certificate")
        until("the alert", lambda: logged(old, "rejected connection on peer endpoint", flag, '"root"'))

        old.kill()
        old.command.append(f"{flag}=root,newcomer")
        old.again()
        until("its return", old.status)
        new.command.append(f"{flag}=root,newcomer")
        new.again()
        until("the start of the new member", new.status)


def replacement(server):
    """Replaces three members of etcd one by one, and then back, while clients write."""
    with Furnished(*[servers.ETCD] * 3) as cluster, Writers(cluster):
        for binary in (server, servers.ETCD):
            for number, member in enumerate(list(cluster.members)):
                cluster.join(binary, f"{os.path.basename(binary)}{number}")
                cluster.leave(member)
        cluster.check_equal()


def swap(server):
    """Replaces only the binary of each member of etcd, while clients write."""
    with Furnished(*[servers.ETCD] * 3) as cluster, Writers(cluster):
        for member in cluster.members:
            member.kill()
            member.command[0] = server
            member.again()
            until("its return", member.status)
            cluster.check_equal()
            member.check_config()


def retreat(server):
    """Members of etchd that replace those of etcd 3.5 keep the cluster's version if they are told to. One of them then goes
    back to etcd 3.5 as the note in its data directory says. Without the flag, the version rises.
    """

    def version():
        with cluster.await_leader().open("/version") as answer:
            return json.load(answer)["etcdcluster"]

    def restart(member, command):
        member.kill()
        member.command = command
        member.again()
        until("its return", member.status)

    def replace(member, binary):
        cluster.leave(member)
        return cluster.join(binary, f"{member.name}-again")

    with Cluster(*[servers.ETCD_OLD] * 3) as cluster:
        cluster.ctl("put", "key", "of etcd")
        until("a version", lambda: version() == "3.5.0")
        for member in cluster.members:
            restart(member, [server, *member.command[1:]])
        cluster.ctl("put", "key", "of etchd")
        # The leader looks at the versions of the members every four seconds.
        time.sleep(5)
        assert version() == "3.5.0", "the version has risen"
        old = replace(cluster.members[0], servers.ETCD_OLD)
        assert cluster.ctl("get", "key", endpoints=[old]).split("\n")[1] == "of etchd"
        for member in cluster.members:
            restart(member, [server, *member.command[1:], "--keep-cluster-version=false"])
        until("a new version", lambda: version() == "3.7.0")


def mixture(server):
    """One member of each kind leads and is then paused for a while."""
    with Furnished(server, servers.ETCD, servers.ETCD_OLD) as cluster, Writers(cluster):
        for member in list(cluster.members):
            cluster.let_lead(member)
            cluster.ctl("put", f"under-{member.name}", "x")
            member.process.send_signal(signal.SIGSTOP)
            until("writes without it", lambda: cluster.ctl("put", "x", "y", check=False, timeout="1s"))
            member.process.send_signal(signal.SIGCONT)
        cluster.check_equal()


def operations(server, steps=2_000, first_seed=1):
    """Random requests of every kind get the same answers as from a single member of etcd, whichever member leads, and all
    members end with the same data.
    """
    with open(os.path.join(servers.ROOT, "tests", "compat", "differences.md"), encoding="utf-8") as file:
        rows = file.read().replace("\n\n## Between the releases", f"\n{OTHER_CLUSTER}\n\n## Between the releases")
    for seed, leads in enumerate((0, 1), first_seed):
        with Cluster(server, servers.ETCD, server) as cluster, servers.Server(servers.ETCD) as alone:
            cluster.let_lead(cluster.members[leads])
            with open(f"{cluster.folder}/differences.md", "w", encoding="utf-8") as file:
                file.write(rows)
            command = [
                os.path.join(servers.ORACLES, "bin", "difftest"), "-a", alone.endpoint, "-b", cluster.members[leads].endpoint,
                "-ops", str(steps // 2), "-round", str(steps // 2), "-seed", str(seed), "-differences", file.name, *cluster.client_flags(),
            ]  # fmt: skip
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            if done.returncode:
                raise RuntimeError(done.stdout[-3000:] + done.stderr[-1000:])
            cluster.check_equal()


def locks(server):
    """Clients compete for a lock and in an election, in every way in which that is possible and through all members. The leader
    changes meanwhile, and one is killed. There must never be two holders.
    """
    with Cluster(server, server, server) as cluster:
        dying = cluster.members[0]
        others = ",".join(member.endpoint for member in cluster.members[1:])
        command = [os.path.join(servers.ORACLES, "bin", "concurrency"), "-endpoint", others, "-only", "mixture"]
        for _ in range(3):
            cluster.let_lead(dying)
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as clients:
                cluster.let_lead(cluster.members[1])
                cluster.let_lead(dying)
                dying.kill()
                said, _ = clients.communicate(timeout=PATIENCE * 5)
            if clients.returncode:
                raise RuntimeError(said)
            dying.again()
        cluster.check_equal()


def corruption(server):
    """A member with different data is found by leaders of both kinds, by both kinds of checks, and at its own start."""
    compactions = ("--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=1s")
    present = ("--corrupt-check-time=1s",)
    for leads, damaged, flags in (
        (server, servers.ETCD, compactions), (servers.ETCD, server, compactions),
        (server, servers.ETCD, present), (servers.ETCD, server, present),
    ):  # fmt: skip
        with Cluster(leads, server, servers.ETCD, flags=flags) as cluster:
            leader, _, victim = cluster.members
            cluster.ctl("put", "key", "what everybody has")
            for value in ("1", "2"):
                cluster.ctl("put", "other", value)
            cluster.let_lead(leader)
            # This read waits until the victim has applied the data.
            cluster.ctl("get", "key", endpoints=[victim])
            finished = "finished compaction hash check" if flags == compactions else "finished peer corruption check"
            earlier = leader.log().count(finished)
            until("a comparison", lambda of=leader, line=finished, n=earlier: of.log().count(line) > n)
            assert not cluster.ctl("alarm", "list"), "nobody is blamed who has the same"
            # A clean shutdown commits the data to the database file.
            victim.process.terminate()
            victim.process.wait(PATIENCE)
            path = f"{cluster.folder}/{victim.name}/member/snap/db"
            with open(path, "rb") as database:
                pages = database.read()
            assert b"what everybody has" in pages
            with open(path, "wb") as database:
                database.write(pages.replace(b"what everybody has", b"what it alone has!"))
            victim.command[0] = damaged
            victim.again()
            number = victim.number()
            # The compaction is refused if the difference has already been found.
            cluster.ctl("compact", "3", check=False)
            alarms = until("an alarm", lambda: cluster.ctl("alarm", "list", check=False), pause=0.2)
            assert alarms.split() == [f"memberID:{number}", "alarm:CORRUPT"], alarms
            victim.kill()
            victim.command.append("--feature-gates=InitialCorruptCheck=true")
            victim.again()
            assert victim.process.wait(PATIENCE) and "found data inconsistency with peers" in victim.log()
            same = cluster.members[1]
            same.kill()
            same.command.append("--feature-gates=InitialCorruptCheck=true")
            same.again()
            until("the return of one with the same data", same.status)


def promotion(server):
    """Any member that is asked to promote a learner passes the client's token on to the leader."""
    with tempfile.TemporaryDirectory(prefix="etchd-keys-") as folder:
        with open(f"{folder}/key", "wb") as file:
            file.write(os.urandom(64))
        for flags in ((), (f"--auth-token=jwt,sign-method=HS256,priv-key={file.name},ttl=60s",)):
            with Cluster(server, servers.ETCD, server, flags=flags) as cluster:
                cluster.let_lead(cluster.members[0])
                for words in ("user add root:p", "user grant-role root root", "auth enable"):
                    cluster.ctl(*words.split())
                for asked in cluster.members[1:]:
                    cluster.join(server, f"by-{asked.name}", flags, by=("--user", "root:p"), at=asked)


def loss(server):
    """A member that has lost its data returns as with etcd, but only while the others need no vote of it."""

    def refused(member, state, members, reason):
        member.start(state, members)
        assert member.process.wait(PATIENCE) == 1 and reason in member.log(), member.log()[-2000:]

    for others in (server, servers.ETCD):
        with Cluster(server, others, others) as cluster, Writers(cluster):
            lost, _, other = cluster.members
            number = lost.number()
            cluster.let_lead(lost)
            other.kill()
            lost.kill()
            shutil.rmtree(lost.data)
            refused(lost, "new", cluster.members, "has already been bootstrapped")
            refused(lost, "existing", cluster.members, "the other members have no leader without it")
            other.again()
            until("the start of the other member", other.status)
            lost.start("existing", cluster.members)
            until("the return of the member", lambda: cluster.ctl("get", "k", "-w", "json", endpoints=[lost], check=False))
            # The leader now knows what the member has acknowledged, so that a second loss is found out.
            lost.kill()
            shutil.rmtree(lost.data)
            refused(lost, "existing", cluster.members, "is out of range")
            cluster.members.remove(lost)
            cluster.expel(number)
            cluster.join(server, "back")
            cluster.check_equal()


def learners(server):
    """As many learners as the members allow. One of them asks for its promotion by itself."""
    two = ("--max-learners=2",)
    with Cluster(server, servers.ETCD, flags=two) as cluster:
        cluster.join(server, "first", flags=two, promotes=False)
        third = Member(cluster, server, "third", two)
        cluster.join(server, "second", flags=(*two, "--auto-promote"), promotes=False)
        words = ("member", "add", "third", "--learner", f"--peer-urls={third.peer}")

        def promoted():
            members = json.loads(cluster.ctl("member", "list", "-w", "json", endpoints=cluster.members[:1]))["members"]
            return [member.get("name") for member in members if member.get("isLearner")] == ["first"]

        def refused():
            try:
                cluster.ctl("member", "add", "fourth", "--learner", "--peer-urls=http://127.0.0.1:1")
            except RuntimeError as error:
                # Before that, the answer may be that some members are not connected.
                return "too many learner members in cluster" in str(error)
            raise AssertionError("a third learner was taken")

        for endpoint in cluster.members[:2]:
            try:
                cluster.ctl("member", "promote", "1234", endpoints=[endpoint])
            except RuntimeError as error:
                assert "member not found" in str(error), error
            else:
                raise AssertionError("a member that does not exist got a vote")
        until("the vote of the second", promoted, pause=CHANGE_PAUSE)
        until("another learner", lambda: cluster.ctl(*words, check=False), pause=CHANGE_PAUSE)
        until("the refusal of one more", refused, pause=CHANGE_PAUSE)


def learner_limit(server):
    """A restart with a lower --max-learners keeps a voter that was once the second learner."""
    two = "--max-learners=2"
    for binary in (servers.ETCD, server):
        with Cluster(binary, flags=[two]) as cluster:
            first = cluster.join(binary, "first", [two], promotes=False)
            cluster.join(binary, "second", [two])
            cluster.leave(first)
            cluster.check_equal()
            for member in cluster.members:
                member.process.terminate()
                member.process.wait(PATIENCE)
                member.command = [word for word in member.command if word != two]
                member.again()
                until("its return", member.status)
                listed = json.loads(cluster.ctl("member", "list", "-w", "json", endpoints=[member]))["members"]
                assert [bool(each.get("isLearner")) for each in listed] == [False, False], listed


def votes(server):
    """A learner is promoted by itself, whichever member leads, and whether authentication is on or not."""
    for leads, other in ((server, servers.ETCD), (servers.ETCD, server)):
        with Cluster(leads, other) as cluster:
            cluster.let_lead(cluster.members[0])
            for words in ("user add root:p", "user grant-role root root", "auth enable"):
                cluster.ctl(*words.split())
            by, endpoints = ("--user", "root:p"), list(cluster.members)
            learner = Member(cluster, server, "learner", ("--auto-promote",))
            words = ("member", "add", "learner", "--learner", f"--peer-urls={learner.peer}", *by)
            until("its place", lambda: cluster.ctl(*words, endpoints=endpoints, check=False), pause=CHANGE_PAUSE)
            cluster.members.append(learner)
            learner.start("existing", cluster.members)

            def votes():
                members = json.loads(cluster.ctl("member", "list", "-w", "json", *by, endpoints=endpoints))["members"]
                return [member.get("name") for member in members if not member.get("isLearner")].count("learner")

            until("its vote", votes, pause=CHANGE_PAUSE)


def responses_without_quorum(binary):
    """Returns a line for each response of a member that has lost the others."""
    grpc = import_grpc()
    requests = {
        "list the alarms": ("Maintenance/Alarm", b""),
        "disarm an alarm": ("Maintenance/Alarm", field(1, 2) + field(3, 1)),
        "log in": ("Auth/Authenticate", field(1, b"root") + field(2, b"p")),
        "log in with a wrong password": ("Auth/Authenticate", field(1, b"root") + field(2, b"q")),
        "log in as an unknown user": ("Auth/Authenticate", field(1, b"nobody") + field(2, b"p")),
    }

    def ask(member, name):
        method, message = requests[name]
        with member.channel([("grpc.enable_retries", 0)]) as channel:
            try:
                return f"{name}: OK {channel.unary_unary(f'/etcdserverpb.{method}')(message, timeout=PATIENCE)}"
            except grpc.RpcError as error:
                # The client's own deadline has another text than the server's.
                return f"{name}: {error.code().name} {error.details()}"

    with Cluster(binary, binary, binary) as cluster, concurrent.futures.ThreadPoolExecutor(len(requests)) as threads:
        for words in ("user add root:p", "user grant-role root root"):
            cluster.ctl(*words.split())
        left, *others = cluster.members
        for member in others:
            member.kill()

        until("the loss of the leader", lambda: (status := left.status()) and not status.get("leader"), pause=0.2)
        found = set(threads.map(functools.partial(ask, left), requests))
        until("a status after the timeouts", left.status)
        return found


def minority(server):
    """A member that has lost the others answers as etcd does. It never invents an answer for which it needs them."""
    expected.check("minority.txt", responses_without_quorum(server))


def minority_of_etcd(_, records):
    """The responses that `minority` expects are those of a live etcd."""
    found = responses_without_quorum(servers.ETCD)
    if records:
        expected.write("minority.txt", found)
    expected.check("minority.txt", found)


def quota(server):
    """One member has a smaller quota than the others, and no client writes through it. Its alarm stops all writes, and is
    raised again after it was disarmed.
    """

    def is_full(cluster, writer):
        try:
            cluster.ctl("put", "key", text="x" * 50_000, endpoints=[writer])
        except RuntimeError as error:
            if "database space exceeded" not in str(error):
                raise
            return True
        return False

    def seen(binary):
        cluster = Cluster(binary, binary, binary)
        cluster.members[1].extra.append("--quota-backend-bytes=2000000")
        with cluster:
            writer, narrow = cluster.members[:2]
            # The number of spaces between the words depends on the build of etcdctl.
            alarm = [f"memberID:{narrow.number()}", "alarm:NOSPACE"]
            until("a write that is refused", lambda: is_full(cluster, writer), pause=0)
            yield cluster.ctl("alarm", "list").split() == alarm
            cluster.ctl("alarm", "disarm")
            yield cluster.ctl("alarm", "list")
            is_full(cluster, writer)
            until("the alarm", lambda: cluster.ctl("alarm", "list").split() == alarm)

    found = [list(seen(binary)) for binary in (servers.ETCD, server)]
    assert found[0] == found[1] == [True, ""], found


def remainder(server):
    """One of three members remains and continues alone, with all its data."""
    with Cluster(server, server, server) as cluster:
        for number in range(49):
            cluster.ctl("put", f"key{number}", str(number))
        last, *gone = cluster.members
        # The survivor is only certain to have a write if it was part of the quorum.
        gone[0].kill()
        until("the last write", lambda: cluster.ctl("put", "key49", "49", endpoints=[last], check=False))
        for member in cluster.members:
            member.kill()
        for member in gone:
            cluster.members.remove(member)
        last.command.append("--force-new-cluster")
        for _ in range(2):
            last.again()
            until("its return", last.status)
            cluster.ctl("put", "new", "value")
            assert len(cluster.ctl("get", "key", "--prefix", "--keys-only").split()) == 50
            assert len(cluster.ctl("member", "list").splitlines()) == 1
            last.kill()
            # From now on the member needs no other one.
            last.command = [word for word in last.command if word != "--force-new-cluster"]
        last.again()
        until("its return", last.status)
        cluster.join(server, "new")
        cluster.check_equal()


@contextlib.contextmanager
def puts_to(member):
    """A client that puts to one member all the time, one value after the other. The result is a list of the durations in
    seconds.
    """
    times = []
    with member.channel() as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")

        def step():
            began = time.monotonic()
            put(field(1, b"steady%d" % (len(times) % 100)) + field(2, bytes(100)), timeout=PATIENCE)
            times.append(time.monotonic() - began)
            time.sleep(0.002)

        with repeated(step):
            yield times


def fill(member, megabytes):
    """Puts this many megabytes of new data through one member."""
    value = os.urandom(64 << 10)
    with member.channel() as channel, concurrent.futures.ThreadPoolExecutor(8) as threads:
        call = channel.unary_unary("/etcdserverpb.KV/Put")
        put = lambda number: call(field(1, b"key%d" % number) + field(2, value), timeout=PATIENCE)  # noqa: E731
        list(threads.map(put, range(megabytes * 16)))


def revision(member):
    """Returns the newest revision of a member, or 0 if it does not answer."""
    return (member.status() or {"header": {"revision": 0}})["header"]["revision"]


def memory(member, what):
    """Returns the memory of a member's process in bytes: VmRSS is the present size, and VmHWM the largest since the mark
    was reset.
    """
    with open(f"/proc/{member.process.pid}/status", encoding="ascii") as file:
        return next(int(line.split()[1]) << 10 for line in file if line.startswith(what))


def disk(member):
    """Returns the disk space that the files of a member take, in bytes."""
    sizes = []
    for folder, _, names in os.walk(member.data):
        for name in names:
            # Files may be removed while this reads their sizes.
            with contextlib.suppress(FileNotFoundError):
                sizes.append(os.stat(f"{folder}/{name}").st_blocks * 512)
    return sum(sizes)


def absence(server, megabytes=300):
    """A member that was away gets a large snapshot while a client puts. The leader must not need much more disk space or
    memory, and the client must not wait long.
    """
    room = 64 << 20  # for the log, and for data that is under way
    with Cluster(server, server, server) as cluster:
        leader = cluster.await_leader()
        away = next(member for member in cluster.members if member is not leader)
        away.kill()
        fill(leader, megabytes)
        with puts_to(leader) as quiet:
            time.sleep(5)
        memory_before, disk_before = memory(leader, "VmRSS"), disk(leader)
        with open(f"/proc/{leader.process.pid}/clear_refs", "w", encoding="ascii") as file:
            file.write("5")  # resets the highest mark, see proc(5)
        with puts_to(leader) as puts:
            due, began = revision(leader), time.monotonic()
            away.again()
            until("its return", lambda: revision(away) >= due > 0)
            took = time.monotonic() - began
        grown = memory(leader, "VmHWM") - memory_before
        print(
            f"{megabytes} MiB in {took:.1f} s, the leader's memory grows by {grown / (1 << 20):.0f} MiB, "
            f"puts take {max(puts) * 1e3:.0f} ms at most, {max(quiet) * 1e3:.0f} before", flush=True,
        )  # fmt: skip
        assert "sending a snapshot" in leader.log(), "it got the log"
        assert grown < room, "the leader's memory grows with the snapshot"
        assert servers.in_time(max(puts) < max(0.5, 20 * max(quiet))), "puts wait for the snapshot"
        until("an end of what is left on the leader's disk", lambda: disk(leader) < disk_before + room)
        until("an end of what is left on the other one's disk", lambda: disk(away) < disk_before + room)
        cluster.check_equal()


def probes(server, megabytes=120):
    """Probes find a member alive while it installs a large snapshot, and what an operator has set stays."""
    with Cluster(server, server, server) as cluster:
        leader = cluster.await_leader()
        late = next(member for member in cluster.members if member is not leader)
        settings = [server, "set", "--endpoints", late.client, *cluster.client_flags()]
        subprocess.run([*settings, "quota-backend-bytes=3GiB"], check=True, capture_output=True)
        late.process.send_signal(signal.SIGSTOP)
        fill(leader, megabytes)
        # The leader keeps its log for a silent member for up to two election timeouts, and drops it with the next write.
        # A stall does not count toward that time, because the leader does not tick then.
        with puts_to(leader) as puts:
            until("five seconds of puts", lambda: sum(min(took + 0.002, 0.25) for took in puts) > 5)
        due, failed, times = revision(leader), [], []

        def probe():
            began = time.monotonic()
            try:
                with late.open("/livez") as answer:
                    answer.read()
            except OSError as error:
                failed.append((round(began - start, 2), error))
            times.append(time.monotonic() - began)
            time.sleep(0.01)

        start = time.monotonic()
        late.process.send_signal(signal.SIGCONT)
        with repeated(probe):
            until("its return", lambda: revision(late) >= due > 0)
        print(f"{len(times)} probes, {len(failed)} failed, the longest took {max(times) * 1e3:.0f} ms", flush=True)
        assert "installed a snapshot from a peer" in late.log(), "it got the log"
        assert f"quota-backend-bytes={3 << 30}" in subprocess.check_output(settings, text=True)
        assert not failed, f"{failed[0]} to {failed[-1]}"
        cluster.check_equal()


def checkpoints(server):
    """A lease whose remaining time was recorded does not start again with its full time when another member leads. Times
    are recorded every 300 s, so this takes a quarter of an hour.
    """
    ttl, pause, gate = 1500, 310, ("--feature-gates=LeaseCheckpoint=true",)
    with Cluster(*[server] * 3, flags=gate) as ours, Cluster(*[servers.ETCD] * 3, flags=gate) as etcds:
        leases = [(cluster, cluster.ctl("lease", "grant", str(ttl)).split()[1], [ttl]) for cluster in (ours, etcds)]
        for _ in range(3):
            time.sleep(pause)
            for cluster, lease, left in leases:
                leader = cluster.await_leader()
                cluster.let_lead(next(member for member in cluster.members if member is not leader))
                left.append(json.loads(cluster.ctl("lease", "timetolive", lease, "-w", "json"))["ttl"])
        for cluster, _, left in leases:
            name = os.path.basename(cluster.members[0].binary)
            print(f"{name}: a lease of {ttl} s, after changes of the leader each {pause} s: {left[1:]}", flush=True)
        for before, after in itertools.pairwise(leases[0][2]):
            assert after < before - pause / 2, "it has begun anew"


USUAL = (
    kills, stops, leases, departure, restoration, growth, names, swap, retreat, mixture, operations, corruption,
    promotion, learners, learner_limit, votes, quota, remainder, probes, isolation,
)  # fmt: skip
ON_REQUEST = (replacement, locks, loss, minority, absence, checkpoints)


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--steps", type=int, default=2_000, help="of operations")
    expected.add_option(parser, "minority-etcd")
    options = parser.parse_args()
    options.only = options.record or options.only

    named = {case.__name__: case for case in (*USUAL, *ON_REQUEST)}
    named["operations"] = functools.partial(operations, steps=options.steps, first_seed=options.seed)
    named["minority-etcd"] = functools.partial(minority_of_etcd, records=options.record)
    cases.run(options, named, options.server, on_request=[*(case.__name__ for case in ON_REQUEST), "minority-etcd"])


if __name__ == "__main__":
    main()
