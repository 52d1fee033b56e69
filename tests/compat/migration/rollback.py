"""Tests `etchd rollback` by starting real etcd on what it leaves.

RELEASE is an etcd version as in etcd_versions.py.
"""

import contextlib
import itertools
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time

from harness import cases, servers
from harness.clusters import Cluster, field
from harness.in_place import QUICK, contents, copy, run, start, stop
from harness.migration import Operator
from harness.rejections import check_times_out
from harness.waiting import PATIENCE, until
from migration import etcd_versions

# Every step of a rollback ends with one of these, each made at least this often. strace counts each call separately. The question
# marks are for architectures that lack a call.
SYSTEM_CALLS = {"fsync": 4, "?rename,?renameat": 3, "renameat2": 1}


def command(options, member, version=None):
    directories = [word for word in member.command if word.startswith(("--data-dir=", "--wal-dir="))]
    return [options.server, "rollback", f"--to={version or options.version}", *directories]


def roll_back(options, member):
    code, output = run(command(options, member))
    assert code == 0, output
    return output


def refused(member, words, text):
    before = contents(member.folder)
    code, output = run(words)
    assert code == 1 and text in output, output
    assert contents(member.folder) == before, "a refusal has changed files"


def fingerprint(cluster):
    response = json.loads(cluster.ctl("get", "", "--from-key", "-w", "json"))
    del response["header"]["raft_term"]
    return response, json.loads(cluster.ctl("endpoint", "hashkv", "-w", "json"))[0]["HashKV"]["hash"]


@contextlib.contextmanager
def taken_over(options, wal_dir=None):
    """Yields a running single etchd with data from etcd, a checkpoint and a WAL. Its files are all in `member.folder`."""
    cluster = Cluster(options.etcd, flags=QUICK)
    member = cluster.members[0]
    member.folder = f"{cluster.folder}/disk"
    member.extra += [f"--wal-dir={member.folder}/{wal_dir}"] if wal_dir else []
    with cluster:
        until("the cluster version", lambda: b"not_decided" not in member.open("/version").read())
        cluster.ctl("put", "key", "from etcd")
        stop(member)
        assert start(member, options.server)
        lease = cluster.ctl("lease", "grant", "3000").split()[1]
        for words in ("put key checkpointed", "put gone x", "compact 3", "defrag", "del gone", f"put --lease={lease} last x"):
            cluster.ctl(*words.split())
        yield member


def three_members(options):
    """Goes to etchd and back twice under load: after kills, and by the steps that `etchd migrate` prints."""
    with etcd_versions.Aged(options.etcd) as cluster:
        operator = Operator(options.server, options.etcd, cluster, ("--user=operator",))
        members = sorted(cluster.ctl("member", "list").splitlines())
        cluster.ctl("alarm", "disarm")

        def take_over():
            for member in cluster.members:
                stop(member)
                assert start(member, options.server)
                cluster.ctl("lease", "grant", "3000")

        with cluster.load() as written:
            take_over()
            cluster.ctl("user", "add", "later:secret")
            for member in cluster.members:
                cluster.let_lead(member)
                member.kill()
                roll_back(options, member)
                assert start(member, options.etcd)
                cluster.check(options.server)
            take_over()
            assert operator.follow(("--back", "--in-place"), lambda: cluster.check(options.server)) == 3
        for member in cluster.members:
            cluster.restart(member, member.command)
            assert etcd_versions.runs(member, options.etcd)
        state = cluster.check(options.server)
        assert state["members"] == members and "later" in state["users"], state
        return f"{len(written)} acknowledged writes kept"


def uncommitted(options):
    """An entry that only a former leader has survives if that member leads again, and otherwise vanishes."""
    with Cluster(*[options.etcd] * 3) as cluster:
        leader, *others = cluster.members
        minor = options.version.rpartition(".")[0]
        until("the cluster version", lambda: json.load(leader.open("/version"))["etcdcluster"].startswith(minor))
        for key, survives in (("lost", False), ("kept", True)):
            stop(leader)
            # It has to lead until the put arrives, although it has lost its followers.
            assert start(leader, options.server, "--election-timeout=10000")
            cluster.let_lead(leader)
            with leader.channel() as channel:
                channel.unary_unary("/etcdserverpb.KV/Put")(field(1, b"committed"), PATIENCE)
                for other in others:
                    other.kill()
                check_times_out(channel, "/etcdserverpb.KV/Put", field(1, key.encode()), 2)
            leader.kill()
            output = roll_back(options, leader)
            assert re.search("unapplied entries [1-9]", output), output
            *quorum, last = [leader, *others] if survives else [*others, leader]
            leader.command = [options.etcd, *leader.command[1:-1]]
            for member in quorum:
                member.again()
            until("a write", lambda quorum=quorum: cluster.ctl("put", "after", "x", endpoints=quorum, check=False))
            assert start(last, options.etcd)
            cluster.check_equal()
            assert bool(cluster.ctl("get", key, endpoints=[leader])) == survives


def single(options):
    """Keeps the last write before a kill, an alarm, the term and the owner, wherever the WAL is."""
    for wal_dir in (None, "wal", "m0/member/wal"):
        with taken_over(options, wal_dir) as member:
            cluster = member.cluster
            for _ in range(2):
                cluster.ctl("alarm", "disarm")
                cluster.ctl("put", "key", str(time.time()))
                alarm = {"action": "ACTIVATE", "memberID": member.number(), "alarm": "NOSPACE"}
                member.open("/v3/maintenance/alarm", json.dumps(alarm).encode())
                expected, term, leases = fingerprint(cluster), member.status()["raftTerm"], cluster.ctl("lease", "list")
                member.kill()
                owner = os.geteuid() or 1001
                subprocess.run(["chown", "-R", str(owner), member.folder], check=True)
                subprocess.run(["chmod", "-R", "g+rwX", member.folder], check=True)
                size = re.search(r"--quota-backend-bytes must be well above (\d+)", roll_back(options, member))[1]
                assert int(size) >= os.path.getsize(f"{member.data}/member/snap/db")
                files = [path.stat() for path in pathlib.Path(member.folder).rglob("*")]
                assert {(file.st_uid, file.st_mode & 0o060) for file in files} == {(owner, 0o060)}
                assert "already contains etcd data" in roll_back(options, member)
                assert start(member, options.etcd) and fingerprint(cluster) == expected
                assert "NOSPACE" in cluster.ctl("alarm", "list") and cluster.ctl("lease", "list") == leases
                assert member.status()["raftTerm"] > term
                member.kill()
                assert start(member, options.server) and fingerprint(cluster) == expected


def refusals(options):
    with taken_over(options, "wal") as member:
        words = command(options, member)
        rehearsal = f"{member.folder}.rehearsal"
        copy(member.folder, rehearsal)
        for data_dir in (member.data, f"{rehearsal}/m0"):
            code, output = run([*words[:3], f"--data-dir={data_dir}", words[-1]])
            assert code == 1 and "a running server" in output, output
        stop(member)
        refused(member, [*words[:-1], f"--wal-dir={rehearsal}/wal"], "the server last used")
        refused(member, words[:-1], "add --wal-dir")
        refused(member, [*words[:-1], f"--wal-dir={member.folder}/typo"], "contains no WAL")
        records = max(pathlib.Path(member.data, "member/etchd/data").glob("*.records"))
        whole = records.read_bytes()
        records.write_bytes(whole.replace(b"checkpointed", b"checkpainted"))
        refused(member, words, "corrupt")
        records.write_bytes(whole)
        if os.geteuid():
            servers.skip("a small file system needs root")
        else:
            small = 'mount -t tmpfs -o size=8m none "$0" && mkdir "$0/db" && exec "$@"'
            refused(member, ["unshare", "--mount", "sh", "-c", small, f"{member.data}/member/snap", *words], "MiB of free space")
        through_3_6 = "Use --to 3.6. Once all members run etcd 3.6, use etcd's own downgrade to 3.5."
        if options.version.startswith("3.6"):
            # etchd accepts this downgrade but never lowers the version.
            assert start(member, options.server)
            member.cluster.ctl("downgrade", "enable", "3.5")
            stop(member)
            refused(member, command(options, member, "3.5"), through_3_6)
            assert start(member, options.server)
            member.cluster.ctl("downgrade", "cancel")
            stop(member)
        assert start(member, options.server, "--keep-cluster-version=false")
        member.command.pop()
        until("version 3.7", lambda: json.load(member.open("/version"))["etcdcluster"] == "3.7.0")
        stop(member)
        refused(member, command(options, member, "3.5"), "use etcd's own downgrade to 3.5")
        refused(member, command(options, member, "3.6"), "etcdctl downgrade enable 3.6")
        if not options.version.startswith("3.5"):
            assert start(member, options.server)
            member.cluster.ctl("downgrade", "enable", "3.6")
            until("version 3.6", lambda: json.load(member.open("/version"))["etcdcluster"] == "3.6.0")
            expected = fingerprint(member.cluster)
            stop(member)
            refused(member, command(options, member, "3.5"), through_3_6)
            assert run(command(options, member, "3.6"))[0] == 0
            refused(member, command(options, member, "3.5"), "Start etcd 3.6")
            refused(member, words[:-1], "no WAL files")
            assert start(member, options.etcd) and fingerprint(member.cluster) == expected


def interrupted_states(options, member):
    """Kills or fails the command at each of its syncs and renames, and yields whenever that leaves a new set of files."""
    original, seen = f"{member.folder}.original", []
    copy(member.folder, original)
    for fault, calls in itertools.product(("signal=KILL", "error=EIO"), SYSTEM_CALLS):
        for number in range(1, 100):
            copy(original, member.folder)
            trace = pathlib.Path(member.cluster.folder, "trace")
            strace = ["strace", "-o", trace, "-e", f"trace={calls}", "-e", f"inject={calls}:{fault}:when={number}"]
            code, output = run([*strace, *command(options, member)])
            if code == 0:
                assert number > SYSTEM_CALLS[calls] and "INJECTED" not in trace.read_text(), trace.read_text()
                break
            assert code == -signal.SIGKILL or code == 1 and "run this command again" in output, output
            if (names := sorted(pathlib.Path(member.folder).rglob("*"))) not in seen:
                seen.append(names)
                yield


def interruptions(options):
    """After a kill or an I/O error at any step, a server that starts has all data, and a second run finishes the job."""
    if not shutil.which("strace"):
        return servers.skip("interrupting a rollback needs strace")
    for wal_dir in (None, "wal"):
        with taken_over(options, wal_dir) as member:
            cluster, outcomes, left = member.cluster, [], f"{member.folder}.left"
            original = fingerprint(cluster)
            member.kill()
            for _ in interrupted_states(options, member):
                copy(member.folder, left)
                outcome = []
                for server in ([options.etcd], [options.server]):
                    copy(left, member.folder)
                    expected = original
                    logged = len(member.log())
                    outcome.append(start(member, *server))
                    if outcome[-1]:
                        assert fingerprint(cluster) == original
                        # The second run must not install what the first one has staged.
                        cluster.ctl("put", "meanwhile", "x")
                        expected = fingerprint(cluster)
                        member.kill()
                    elif options.server in server:
                        last = json.loads(member.log().splitlines()[-1])
                        assert last["level"] == "error" and "Run `etchd rollback` again" in last["error"], last
                        refused(member, [*command(options, member)[:4], f"--wal-dir={left}/m0"], "different --wal-dir")
                    else:
                        assert "failed to open database" in member.log()[logged:], member.log()[logged:]
                    roll_back(options, member)
                    assert not list(pathlib.Path(member.folder).rglob("m0/member/*/unfinished-rollback"))
                    assert start(member, options.etcd) and fingerprint(cluster) == expected
                    member.kill()
                outcomes.append(tuple(outcome))
            assert set(outcomes) == {(False, True), (False, False), (True, True)}, outcomes
            print(f"{len(outcomes)} interrupted states {'with' if wal_dir else 'without'} --wal-dir")
    return None


def main():
    parser = cases.parser(__doc__)
    count = "?" if "--list" in sys.argv else None
    parser.add_argument("release", nargs=count, metavar="RELEASE", help="a version of etcd, or newest")
    options = parser.parse_args()
    if not options.list:
        options.etcd = etcd_versions.program(options.release)
        options.version = run([options.etcd, "--version"])[1].split()[2]

    cases.run(options, [single, refusals, uncommitted, three_members, interruptions], options)


if __name__ == "__main__":
    main()
