"""Tests that etcd's runbooks give the right result with etchd, or fail before they change anything.

A case is named after its function and its arguments, so a pattern such as 'secrets-*' selects all variants. Those that
end in -0.6.0 need that release, and run only on request.
"""

import contextlib
import functools
import itertools
import os
import pathlib
import random
import re
import shutil
import signal
import subprocess
import tempfile
import time

from harness import cases, servers
from harness.client import VERSIONS
from harness.client import run as check_run
from harness.clusters import Cluster, Member
from harness.configs import Config
from harness.in_place import QUICK, copy, run, stop
from harness.json_api import JsonApi, RequestError, encode
from harness.rejections import Failure, check_rejection, errors, fingerprint, has_fatal, records, require
from harness.waiting import NeverHappened, until
from migration.takeover import put_v2

# Members of a larger cluster must hear each other in time on a busy machine, and may be added right after a start.
CLUSTERED = ("--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false", "--bcrypt-cost=4")
FORCE, ALLOW, ROOT = "--force-new-cluster", "--allow-older-etcd", ("--user", "root:secret")
DROP_V2 = "--v2-deprecation=write-only-drop-data"
QUOTA = 4 << 20


class Node:
    """A member that changes its binary and flags, and the keys that it must serve."""

    def __init__(self, member):
        self.member, self.api, self.flags = member, JsonApi(member.endpoint), member.command[1:]
        self.data, self.scratch = pathlib.Path(member.data), pathlib.Path(member.cluster.folder)
        self.written, self.counter, self.log_start = {}, itertools.count(), 0
        self.directories = [self.data]

    def use_wal_dir(self):
        self.directories.append(self.scratch / "wal")
        self.flags.append(f"--wal-dir={self.directories[-1]}")

    def launch(self, binary, *flags, prefix=()):
        self.member.command, self.log_start = [*prefix, binary, *self.flags, *flags], len(self.member.log())
        self.member.again()

    def output(self):
        """Returns the log of the latest start."""
        return self.member.log()[self.log_start :]

    def try_start(self, binary, *flags, prefix=()):
        self.launch(binary, *flags, prefix=prefix)
        return self.api.await_start(self.member.process)

    def start(self, what, binary, *flags):
        require(self.try_start(binary, *flags), f"{what} fails: {errors(self.output())[:300]}")

    def await_log(self, condition):
        """Returns whether the condition came true before the server exited."""
        until("a start or an exit", lambda: condition() or self.member.process.poll() is not None)
        return self.member.process.poll() is None

    def stop(self):
        stop(self.member)

    def write(self):
        key = f"{self.member.name}-{next(self.counter)}"
        self.written[key] = ("value", self.api.put(key, "value"))

    def check(self, what):
        found = self.api.keys()
        require(found == self.written, f"{what} serves {sorted(found)}, not {sorted(self.written)}")

    def session(self, what, binary, *flags):
        """Starts a server, checks its keys, adds one, and stops it."""
        self.start(what, binary, *flags)
        self.check(what)
        self.write()
        self.stop()

    def fingerprint(self):
        return fingerprint(*self.directories)

    def check_stops_etcd(self, what, etcd):
        require(not self.try_start(etcd), f"etcd starts on {what}")
        error = errors(self.output())
        require("failed to open database" in error, f"etcd exits on {what} for another reason: {error[:300]}")

    def check_rejected(self, what, before, name):
        with step(what):
            check_rejection(self.member.process.returncode, self.output(), before, self.fingerprint(), [name])

    def erase(self):
        for directory in self.directories:
            shutil.rmtree(directory, ignore_errors=True)

    def ctl(self, *words):
        return self.member.cluster.ctl(*words, endpoints=[self.member])

    def status(self):
        return self.api.call("/v3/maintenance/status", {})

    def member_count(self):
        return len(self.api.call("/v3/cluster/member/list", {"linearizable": True})["members"])

    def roll_back(self, server, version, *flags):
        paths = (flag for flag in self.flags if flag.startswith(("--data-dir=", "--wal-dir=")))
        return run([server, "rollback", "--to", version, *paths, *flags])


@contextlib.contextmanager
def step(name):
    try:
        yield
    except (Failure, RequestError, NeverHappened) as error:
        raise Failure(f"{name}: {error}") from error


class Unstarted(Cluster):
    """Members that have their command lines, but do not run."""

    def __enter__(self):
        for member in self.members:
            member.start("new", self.members)
            member.kill()
        return self


@contextlib.contextmanager
def cluster_of(*binaries, kind=Cluster):
    """Yields the members. A Failure explains itself, so only other exceptions print the logs."""
    flags, failure = QUICK if len(binaries) == 1 else CLUSTERED, None
    with kind(*binaries, flags=flags, config=Config()) as cluster:
        try:
            yield [Node(member) for member in cluster.members]
        except Failure as caught:
            failure = caught
    if failure:
        raise failure


@contextlib.contextmanager
def empty_node(has_wal_dir=False):
    """Yields a single member that has no data and is not running."""
    with cluster_of(servers.ETCD, kind=Unstarted) as (node,):
        node.erase()
        if has_wal_dir:
            node.use_wal_dir()
        yield node


def succeed(what, result):
    require(result[0] == 0, f"{what} exits with {result[0]}: {errors(result[1])[:300]}")


def placeholder(options, origin):
    """A copy of member/snap/db is no backup, so making one fails. A copy of the whole directory is one."""
    with empty_node() as node:
        if origin == "taken over":
            node.session("etcd", servers.ETCD)
        backup, original, archive = (node.scratch / name for name in ("backup.db", "original", "data.tar"))
        for what in ("the first start", "a restart"):
            node.start(what, options.server)
            node.write()
            require((node.data / "member/snap/db").is_dir(), f"member/snap/db is no directory after {what}")
            code, _ = run(["cp", node.data / "member/snap/db", backup])
            require(code and not backup.exists(), f"cp member/snap/db succeeds after {what}")
            node.stop()
        written = dict(node.written)
        succeed("tar", run(["tar", "-C", node.data, "-Scf", archive, "."]))
        node.data.rename(original)
        for command in (["cp", "-a", f"{original}/.", node.data], ["tar", "-C", node.data, "-xf", archive]):
            node.data.mkdir(0o700)
            succeed(command[0], run(command))
            for version, (etcd, *_) in VERSIONS.items():
                node.check_stops_etcd(f"a copy made by {command[0]} (etcd {version})", etcd)
                require(not has_fatal(node.output()), f"etcd ({version}) logs at level fatal: {errors(node.output())}")
            node.written = dict(written)
            node.session(f"a copy made by {command[0]}", options.server)
            node.erase()


def downgrade(options, origin, release):
    """A release before the previous one starts on an upgraded member after the same rollback."""
    with empty_node() as node:
        if origin == "taken over":
            node.session("etcd", servers.ETCD)
        node.session("the earlier release", servers.released(release))
        for _ in range(2):
            node.session("the upgrade", options.server)
            node.session("a restart", options.server)
            require(not node.try_start(servers.released(release)), "the earlier release starts without its WAL")
            succeed("rollback", node.roll_back(options.server, "0.7"))
            node.session("the downgrade", servers.released(release))
        # 0.6.0's own rollback rejects this directory, so the manual says to use the current one.
        succeed("rollback", node.roll_back(options.server, "3.7"))
        node.session("etcd after the rollback", servers.ETCD)


class Archive:
    """A tar archive of some directories, and the keys that were in them."""

    def __init__(self, node, name, directories):
        self.node, self.path, self.written = node, node.scratch / f"{name}.tar", dict(node.written)
        # tar fails if a file changes while it reads, so a running member is copied first.
        staged, names = node.scratch / name, [directory.relative_to(node.scratch) for directory in directories]
        staged.mkdir()
        subprocess.run(["cp", "-a", "--parents", *names, staged], cwd=node.scratch, check=True)
        subprocess.run(["tar", "-C", staged, "-Scf", self.path, *names], check=True)
        shutil.rmtree(staged)

    def unpack(self):
        succeed("tar", run(["tar", "-C", self.node.scratch, "-xf", self.path]))
        self.node.written = dict(self.written)


def await_idle(node):
    """Waits for the files that a server prepares in the background after its start."""

    def is_idle():
        with contextlib.suppress(FileNotFoundError):
            before = node.fingerprint()
            time.sleep(0.2)
            return node.fingerprint() == before
        return False

    until("an idle member", is_idle)


def kills(options, wal):
    """Whatever detects an unpacked archive must never mistake a crash for one."""
    with empty_node(has_wal_dir=wal == "--wal-dir") as node:
        node.session("the first start", options.server)
        rng = random.Random(options.seed)
        for _ in range(5):
            node.launch(options.server)
            time.sleep(rng.uniform(0, 0.1))
            node.member.kill()
            node.start("a start after a kill", options.server)
            node.check("a start after a kill")
            node.write()
            node.member.kill()
        if not shutil.which("strace"):
            return servers.skip("interrupting a start needs strace")
        for calls in ("fsync", "?rename,?renameat,?renameat2", "?unlink,?unlinkat"):
            for number in range(1, 100):
                # With -D, the server rather than strace is the child of this process.
                injection = f"--inject={calls}:signal=KILL:when={number}"
                strace = ["strace", "-D", "-f", "-o", os.devnull, f"--trace={calls}", injection]
                has_served = node.try_start(options.server, prefix=strace)
                node.member.kill()
                code = node.member.process.returncode
                require(code == -signal.SIGKILL, f"a start under strace exits with {code}: {errors(node.output())}")
                node.session(f"the start after a kill at {calls} {number}", options.server)
                if has_served:
                    require(number > 1 or calls != "fsync", "strace has killed no start")
                    break
    return None


def force(node, server, what):
    node.stop()
    node.start(what, server, FORCE)
    require(node.member_count() == 1, f"{what} is ignored")
    node.member.cluster.members[:] = [node.member]
    node.check(what)
    node.write()


def regrow(node, server, count):
    cluster = node.member.cluster
    return [Node(cluster.join(server, f"new{next(node.counter)}", CLUSTERED)) for _ in range(count)]


def check_ignored(node, others, what):
    count = node.member_count()
    require(count == 1 + len(others), f"{what}: the member has left its cluster, and lists {count} members")
    node.write()
    for other in others:
        require(other.api.keys() == node.written, f"{what}: {other.member.name} has other keys")
    logged = [record for record in records(node.output()) if record.get("level") == "error"]
    require("etchd recover" in str(logged), f"{what}: no error names `etchd recover`")


def leftover_force(options, voters):
    """--force-new-cluster stays in a unit file after the recovery that needed it."""
    with cluster_of(options.server, options.server) as (node, lost):
        node.write()
        lost.member.kill()
        force(node, options.server, "the first use")
        others = regrow(node, options.server, voters - 1)
        for end in (node.stop, node.member.kill):
            end()
            node.start("a restart with the leftover flag", options.server, FORCE)
            check_ignored(node, others, "a restart with the leftover flag")
        if voters == 3:
            # The other two could be a quorum behind a partition.
            for each in (node, *others):
                each.stop()
            node.launch(options.server, FORCE)
            node.await_log(lambda: "etchd recover" in node.output() or "ready to serve" in node.output())
            for other in others:
                other.launch(options.server)
            require(node.api.await_start(node.member.process), f"it exits without its peers: {errors(node.output())}")
            for other in others:
                require(other.api.await_start(other.member.process), f"a peer exits: {errors(other.output())}")
            check_ignored(node, others, "a restart while both peers are down")


def upgrade_with_force(options):
    """The flag is left over from the previous release, which has recorded its use."""
    previous = servers.released()
    with cluster_of(previous, previous) as (node, lost):
        node.write()
        lost.member.kill()
        force(node, previous, "the first use")
        others = regrow(node, previous, 2)

        node.stop()
        node.start("an upgrade with the leftover flag", options.server, FORCE)
        check_ignored(node, others, "an upgrade with the leftover flag")


def repeated_force(options, reason):
    """--force-new-cluster still works when it is needed again."""
    with cluster_of(options.server, options.server) as (node, lost):
        node.write()
        lost.member.kill()
        force(node, options.server, "the first use")
        others = regrow(node, options.server, 1 if reason == "the only other voter is down" else 2)
        if reason == "after a start without it":
            node.stop()
            node.start("a start without the flag", options.server)
        for other in others:
            other.member.kill()
        force(node, options.server, "the second use")


def set_up_hazard(nodes, hazard):
    """Enables what makes older etcd apply requests that etchd rejects. Returns the flags that etcdctl then needs."""
    first = nodes[0]
    first.write()
    if hazard == "authentication":
        for words in ("user add root:secret", "user grant-role root root", "auth enable"):
            first.ctl(*words.split())
    elif hazard == "NOSPACE":
        alarm = {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": str(first.member.number())}
        first.api.call("/v3/maintenance/alarm", alarm)
    user = ROOT if hazard == "authentication" else ()
    for node in nodes:
        check_first_key(node, user)
    return user


def check_first_key(node, user):
    require("value" in node.ctl("get", "m0-0", *user), f"{node.member.name} has lost a key")


def swap(node, what, user, binary, *flags):
    node.stop()
    node.start(what, binary, *flags)
    check_first_key(node, user)


@contextlib.contextmanager
def learner(via, server, user):
    """Adds a learner and launches it. Removes it afterwards."""
    cluster = via.member.cluster
    member, voters = Member(cluster, server, f"new{next(via.counter)}", CLUSTERED), list(cluster.members)
    number = via.ctl("member", "add", member.name, "--learner", f"--peer-urls={member.peer}", *user).split()[1]
    for voter in voters:
        # A linearizable read waits until this voter knows the new member.
        cluster.ctl("get", "key", *user, endpoints=[voter])
    member.start("existing", [*voters, member])
    try:
        yield Node(member)
    finally:
        member.kill()
    via.ctl("member", "remove", number, *user)


def has_joined(node):
    return node.await_log(lambda: "ready to serve client requests" in node.output())


def require_join(node, what):
    require(has_joined(node), f"{what} fails: {errors(node.output())[:300]}")


def reject_takeover(node, server, what):
    node.stop()
    before = node.fingerprint()
    require(not node.try_start(server), f"{what} is not rejected")
    node.check_rejected(what, before, "3.5.1")
    node.start(f"etcd after {what}", servers.ETCD_OLD)


def older_etcd(options, hazard, how):
    """The check of `etchd migrate` for etcd releases that would diverge also runs without that command."""
    with cluster_of(*[servers.ETCD_OLD] * 3) as nodes:
        user, (first, second, third) = set_up_hazard(nodes, hazard), nodes
        if how == "join":
            with learner(third, options.server, user) as new:
                require(not has_joined(new), "a join is not rejected")
                new.check_rejected("a join", {}, "3.5.1")
                new.launch(options.server, ALLOW)
                require_join(new, f"a join with {ALLOW}")
                new.stop()
                new.launch(options.server)
                require_join(new, "a restart of the learner")
                reject_takeover(first, options.server, "a takeover while only a learner runs etchd")
            return
        reject_takeover(first, options.server, "a takeover")
        swap(first, f"a takeover with {ALLOW}", user, options.server, ALLOW)
        swap(first, "a restart", user, options.server)
        with learner(third, options.server, user) as new:
            require_join(new, "a join once a voter runs etchd")
        swap(second, "a takeover once a voter runs etchd", user, options.server)


def harmless_etcd(options, situation):
    """That check blocks nothing else."""
    etcd = servers.ETCD if situation == "current etcd" else servers.ETCD_OLD
    with cluster_of(*[etcd] * (1 if situation == "single member" else 2)) as (node, *peers):
        user = set_up_hazard([node, *peers], None if situation == "no hazard" else "authentication")
        if situation in ("peer stopped", "peer frozen"):
            process = peers[0].member.process
            node.stop()
            peers[0].stop() if situation == "peer stopped" else process.send_signal(signal.SIGSTOP)
            node.launch(options.server)
            require(node.await_log((node.data / "member/etchd").exists), f"it fails: {errors(node.output())[:300]}")
            peers[0].launch(etcd) if situation == "peer stopped" else process.send_signal(signal.SIGCONT)
            require(node.api.await_start(node.member.process), f"it exits later: {errors(node.output())[:300]}")
        else:
            for peer in peers:
                with learner(peer, options.server, user) as new:
                    require_join(new, "a join")
            swap(node, "a takeover", user, options.server)
        swap(node, "a restart", user, options.server)


def cluster_version(options):
    """Swapping only the binary keeps the way back open."""
    with empty_node() as node:
        node.session("etcd 3.5", servers.ETCD_OLD)
        for what in ("the takeover", "a restart"):
            node.start(what, options.server)
            node.write()
            # A leader that raises the version does so within a few election timeouts.
            time.sleep(1)
            version = node.api.cluster_version()
            require(version == "3.5.0", f"the cluster version is {version} after {what}")
            node.stop()
        succeed("rollback --to 3.5", node.roll_back(options.server, "3.5"))
        node.session("etcd 3.5 after the rollback", servers.ETCD_OLD)
        node.start("a takeover that raises the version", options.server, "--keep-cluster-version=false")
        until("cluster version 3.7", lambda: node.api.cluster_version() == "3.7.0")
        node.check("a takeover that raises the version")


def quota_flag(size):
    return f"--quota-backend-bytes={size}"


def fill(node, size, value_bytes):
    """Adds keys until the server reports this database size."""
    value, batch = encode("v" * value_bytes), max(1, min(128, 50_000 // value_bytes))
    while int(node.status()["dbSize"]) < size:
        keys = (encode(f"/registry/pods/{next(node.counter):08}") for _ in range(batch))
        node.api.call("/v3/kv/txn", {"success": [{"request_put": {"key": key, "value": value}} for key in keys]})


def etcd_takes_writes(node, quota):
    """Returns the larger of etcd's database sizes before and after its defragmentation."""
    node.start("etcd", servers.ETCD, quota_flag(quota))
    sizes = []
    for when in ("before", "after"):
        sizes.append(int(node.status()["dbSize"]))
        with step(f"etcd is at {sizes[-1] / quota:.0%} {when} its defrag"):
            for _ in range(3):
                node.write()
        node.ctl("defrag")
    node.stop()
    return max(sizes)


def rollback_quota(options, value_bytes):
    """A rollback that succeeds leaves an etcd that takes writes. One that would not is rejected."""
    with empty_node() as node:
        saved, ample = node.scratch / "saved", 4 * QUOTA
        for share in (0.25, 0.55, 0.7, 0.9):
            with step(f"at {share:.0%} of the quota"):
                node.start("a start", options.server, quota_flag(QUOTA))
                fill(node, share * QUOTA, value_bytes)
                node.stop()
                copy(node.data, saved)
                before, (code, output) = node.fingerprint(), node.roll_back(options.server, "3.7")
                if code == 0:
                    etcd_takes_writes(node, QUOTA)
                else:
                    check_rejection(code, output, before, node.fingerprint(), ["quota"])
                    code, output = node.roll_back(options.server, "3.7", quota_flag(QUOTA))
                    require(code, "naming the same quota overrides the check")
                    check_rejection(code, output, before, node.fingerprint(), ["quota"])
                    succeed("rollback with a higher quota", node.roll_back(options.server, "3.7", quota_flag(ample)))
                    needed = etcd_takes_writes(node, ample) / QUOTA
                    require(needed > 0.75, f"the rollback was rejected, although etcd needs only {needed:.0%}")
                copy(saved, node.data)
        with step("after a start with a higher quota"):
            node.start("a start", options.server, quota_flag(ample))
            node.stop()
            succeed("rollback", node.roll_back(options.server, "3.7"))
            etcd_takes_writes(node, ample)


def raised_quota(options):
    """A quota from `etchd set` outlives a restart only while the flag is unchanged and the data needs it."""
    with empty_node() as node:
        saved, raised = node.scratch / "saved", 3 * QUOTA

        def restart(what, flag, expected):
            node.stop()
            node.start(what, options.server, quota_flag(flag))
            found = int(node.status()["dbSizeQuota"])
            require(found == expected, f"the quota is {found}, not {expected}, after {what}")

        def raise_quota():
            setting = f"quota-backend-bytes={raised}"
            succeed("etchd set", run([options.server, "set", setting, f"--endpoints={node.member.endpoint}"]))

        restart("the first start", QUOTA, QUOTA)
        raise_quota()
        restart("a restart with little data", QUOTA, QUOTA)
        raise_quota()
        fill(node, 1.5 * QUOTA, 5000)
        node.member.kill()
        for what in ("a restart with data that needs it", "a second restart"):
            restart(what, QUOTA, raised)
            node.write()
        node.stop()
        copy(node.data, saved)
        for flag in (QUOTA + 4096, 2 * QUOTA):
            restart("a restart with another flag", flag, flag)
            node.stop()
            copy(saved, node.data)
        restart("a restart with the same flag", QUOTA, raised)
        node.ctl("del", "--prefix", "/registry/")
        purge(node)
        restart("a restart with data that has shrunk", QUOTA, QUOTA)
        node.write()


def purge(node):
    node.ctl("compact", "--physical", str(node.api.put("purged", "now")))
    node.ctl("defrag")


def holders(node, secret):
    """Returns the files in the data directory that contain a value."""
    found = subprocess.run(["grep", "-rlF", secret, "."], cwd=node.data, capture_output=True, text=True, check=False)
    return sorted(found.stdout.split())


SECRETS = {"imported": "a-value-from-before-the-takeover-" * 3, "later": "a-value-from-after-the-takeover-" * 3}


def restore_secret(node):
    """Leaves a secret in etcd's database only, as the rotation of WAL files does. Returns the revision."""
    snapshot = str(node.scratch / "snapshot.db")
    node.start("etcd", servers.ETCD)
    node.api.put("imported", SECRETS["imported"])
    revision = [node.api.put("other", "value") for _ in range(3)][-1]
    node.ctl("snapshot", "save", snapshot)
    node.stop()
    node.erase()
    shared = ("--name=", "--data-dir=", "--wal-dir=", "--initial-cluster=", "--initial-advertise-peer-urls=")
    check_run(VERSIONS["newest"][2], "snapshot", "restore", snapshot, *(f for f in node.flags if f.startswith(shared)))
    require(holders(node, SECRETS["imported"]) == ["./member/snap/db"], "the secret is not in etcd's database alone")
    return revision


def purge_secrets(node):
    node.api.put("later", SECRETS["later"])
    # This moves the value from the WAL into the other files.
    node.ctl("defrag")
    require(all(holders(node, secret) for secret in SECRETS.values()), "the search does not find a live secret")
    for key in SECRETS:
        node.ctl("del", key)
    purge(node)


def await_purged(node, names):
    """A server may delete files in the background."""
    try:
        until("the purge of secrets", lambda: not any(holders(node, SECRETS[name]) for name in names), pause=0.1)
    except NeverHappened as error:
        left = {name: holders(node, SECRETS[name]) for name in names}
        raise Failure(f"files still hold purged secrets, unlike with etcd: {left}") from error


def secrets(options, wal, takeovers):
    """Deletion, compaction and defragmentation remove a value from the data directory wherever they do with etcd."""
    with empty_node(has_wal_dir=wal == "--wal-dir") as node:
        restore_secret(node)
        node.start("etcd", servers.ETCD)
        purge_secrets(node)
        node.stop()
        gone = [name for name, secret in SECRETS.items() if not holders(node, secret)]
        # etcd keeps recent values in its WAL.
        require(gone == (list(SECRETS) if wal == "--wal-dir" else ["imported"]), f"etcd purges {gone}")
        node.erase()

        revision = restore_secret(node)
        for _ in range(takeovers - 1):
            node.start("an earlier takeover", options.server)
            node.stop()
            succeed("rollback", node.roll_back(options.server, "3.7"))
            # The manual tells the operator to delete this.
            shutil.rmtree(node.data / "member/rolled-back")
        node.start("the takeover", options.server)
        imported, outside = node.data / "imported", node.scratch / "outside"
        (outside / "member/snap").mkdir(parents=True)
        (outside / "member/snap/db").write_text("not the server's")
        (imported / "member/directory").symlink_to(outside)
        (imported / "file").symlink_to(outside / "member/snap/db")
        (node.data / "imported.7").symlink_to(outside)
        kept, foreign = fingerprint(imported), fingerprint(outside)

        node.write()
        node.ctl("defrag")
        node.ctl("compact", "--physical", str(revision - 1))
        node.ctl("defrag")
        node.stop()
        node.start("a restart", options.server)
        await_idle(node)
        require(fingerprint(imported) == kept, "`imported` changes before a compaction has passed its revision")

        purge_secrets(node)
        await_purged(node, gone)
        require(fingerprint(outside) == foreign, "the server has followed a symlink out of the data directory")
        node.stop()
        node.start("a restart after the purge", options.server)
        require(sorted(node.api.keys()) == sorted(["other", "purged", *node.written]), "the purge has changed keys")
        await_purged(node, gone)


def expiry(options, release, has_v2_keys=False):
    """Without a defragmentation, `imported` goes after a week, whichever release has made the takeover."""
    with empty_node() as node:
        node.start("etcd", servers.ETCD_OLD, "--enable-v2")
        if has_v2_keys:
            put_v2(node.member)
        node.write()
        node.stop()
        if release != "current":
            node.session("the takeover", servers.released(release), *[DROP_V2] * has_v2_keys)
        node.start("the first start", options.server)
        node.ctl("compact", "--physical", str(node.api.put("purged", "now")))
        await_idle(node)
        node.stop()
        imported, note = node.data / "imported", node.data / "member/imported-expiry"
        revision, due = note.read_text().split()
        require(imported.exists() and abs(int(due) - time.time() - 7 * 86_400) < 3_600, f"it expires at {due}")
        note.write_text(f"{revision} {int(time.time())}\n")
        node.start("a start after a week", options.server)
        if has_v2_keys:
            require(node.await_log(lambda: "it has v2 keys" in node.output()), f"it exits: {errors(node.output())}")
            require((imported / "member/snap/db").exists(), "v2 keys were deleted")
            node.stop()
            node.start("a start that drops v2 keys", options.server, DROP_V2)
        require(node.await_log(lambda: not imported.exists()), f"it exits: {errors(node.output())}")


def expiry_of_v2_keys(options, release):
    """0.6.0 left no record that the operator had given up the v2 keys, so `imported` stays until a flag says so."""
    expiry(options, release, has_v2_keys=True)


def missing_half(options, mistake):
    """A start on a part of a member's files, or on two sets of them, must not guess."""
    with empty_node(has_wal_dir=True) as node:
        is_own = mistake in ("snap deleted", "own data deleted")
        node.session("the first server", options.server if is_own else servers.ETCD)
        if mistake == "two WALs":
            shutil.copytree(node.directories[1], node.data / "member/wal")
        else:
            shutil.rmtree(node.data / ("member/snap" if mistake == "snap deleted" else "member"))
        before = node.fingerprint()
        require(not node.try_start(options.server), "the start is not rejected")
        node.check_rejected("the start", before, "was deleted" if mistake == "snap deleted" else "a WAL")


def older_wal(options):
    """An older copy of --wal-dir lacks acknowledged writes, and nothing in it contradicts the data directory."""
    with empty_node(has_wal_dir=True) as node:
        node.session("the first start", options.server)
        older = Archive(node, "older", node.directories[1:])
        node.session("a restart", options.server)
        older.unpack()
        before = node.fingerprint()
        require(not node.try_start(options.server), "the start is not rejected")
        node.check_rejected("the start", before, "the WAL directory is older")


def swapped_with_force(options, origin):
    """The server before the swap kept no record of its --force-new-cluster."""
    with cluster_of(*[servers.ETCD if origin == "etcd" else servers.released(origin)] * 3) as (node, *others):
        node.write()
        node.stop()
        require(not node.try_start(options.server, FORCE), "the start is not rejected")
        require("which is a quorum" in node.output(), f"the error is another: {errors(node.output())[:300]}")
        for other in others:
            other.stop()
        node.start("a start after the others have stopped", options.server, FORCE)
        node.check("a start after the others have stopped")


def leaving_a_quorum(options, how):
    """A member that makes itself a cluster must not stop the healthy ones, which would exit as removed."""
    with cluster_of(*[options.server] * 3) as (node, *others):
        node.write()
        node.stop()
        recover, flags = [options.server, "recover", node.data, "--yes"], [FORCE] if how.startswith("flag") else []
        if how == "flag without peer URLs":
            node.flags = [flag for flag in node.flags if not flag.startswith("--initial-")]
        elif how == "recover":
            before, (code, output) = node.fingerprint(), run(recover)
            check_rejection(code, output, before, node.fingerprint(), ["which is a quorum"])
            # The command cannot reach members that require TLS, either.
            for other in others:
                other.stop()
            succeed("recover", run([*recover, "--bump-revision=0"]))
            for other in others:
                other.launch(options.server)
            require(all(other.api.await_start(other.member.process) for other in others), "the others do not restart")

        code, output = run([options.server, *node.flags, *flags, "--check"])
        require(code == 1 and "which is a quorum" in output, f"--check exits with {code}: {output}")
        require(not node.try_start(options.server, *flags), "the start is not rejected")
        require("which is a quorum" in node.output() and not has_fatal(node.output()), errors(node.output())[:300])
        others[0].write()

        for other in others:
            other.stop()
        node.session("a start after the others have stopped", options.server, *flags)
        for other in others:
            other.launch(options.server)
        require(all(other.api.await_start(other.member.process) for other in others), "the others do not restart")
        code, output = run([options.server, *node.flags, "--check"])
        require(code == 0, f"a later restart would be rejected: {output}")


def clone(options, how):
    """A copy becomes a cluster of its own at another address, while its original runs."""
    with cluster_of(*[options.server] * 3) as (node, *_), empty_node() as copied:
        node.write()
        node.stop()
        copy(node.data, copied.data)
        node.start("a restart", options.server)
        copied.written, copied.counter = dict(node.written), itertools.count(1)
        if how == "recover":
            succeed("recover", run([options.server, "recover", copied.data, "--yes", "--bump-revision=0"]))
        copied.session("the clone", options.server, *[FORCE] * (how == "flag"))
        node.check("the original")


def added_config_file(options):
    """A configuration file overrides every flag, also one that it does not repeat."""
    with empty_node() as node, contextlib.chdir(node.scratch):
        node.session("the first start", options.server)
        file, default = node.scratch / "etcd.yaml", node.scratch / "default.etcd"
        settings = f"listen-client-urls: {node.member.client}\nlisten-peer-urls: {node.member.peer}\nelection-timeout: 500\n"

        file.write_text(settings)
        before = node.fingerprint()
        require(not node.try_start(options.server, f"--config-file={file}") and not default.exists(), "it starts empty")
        node.check_rejected("the start", before, "data-dir")

        file.write_text(f"{settings}data-dir: {default}\n")
        node.written = {}
        node.session("a start in the directory that the file names", options.server, f"--config-file={file}")
        file.write_text(settings)
        node.session("a restart in the default directory", options.server, f"--config-file={file}")


def restored_cluster(options):
    """A snapshot that is imported on each member without the cluster's settings must not become three clusters."""
    with cluster_of(*[options.server] * 3) as nodes:
        first, snapshot = nodes[0], nodes[0].scratch / "snapshot.db"
        first.write()
        first.ctl("snapshot", "save", str(snapshot))
        for node in nodes:
            node.stop()
            node.erase()

        succeed("the import", run([options.server, "import", snapshot, f"--data-dir={first.data}", "--initial-cluster-token=new"]))
        for attempt in ("the first start", "a second attempt"):
            require(not first.try_start(options.server), f"{attempt} serves alone")
            require("imported as a single-member" in first.output() and not has_fatal(first.output()), errors(first.output()))
        first.erase()

        for node in nodes:
            file = node.scratch / "etcd.yaml"
            file.write_text("".join("{}: {}\n".format(*flag.removeprefix("--").split("=", 1)) for flag in node.flags))
            succeed("the import", run([options.server, "import", snapshot, f"--config-file={file}", "--initial-cluster-token=new"]))
            node.launch(options.server)
        require(all(node.api.await_start(node.member.process) for node in nodes), "a restored member exits")
        first.write()
        require(all(node.api.keys() == first.written for node in nodes), "the members have different keys")


def upgrade_with_linked_snap(options, release):
    """0.6.0 could not put its placeholder on another file system, which must not look like a deletion."""
    with empty_node() as node, tempfile.TemporaryDirectory(dir="/dev/shm") as elsewhere:
        node.data.mkdir(0o700)
        (node.data / "member").mkdir(0o700)
        (node.data / "member/snap").symlink_to(elsewhere)
        node.session("the earlier release", servers.released(release))
        node.session("the upgrade", options.server)
        node.session("a restart", options.server)


def placeholder_file(options):
    """k0s joins again unless member/snap/db is a file."""
    with empty_node() as node:
        node.session("etcd", servers.ETCD)
        for is_file in (True, False, True):
            node.session("a start", options.server, f"--placeholder-file={is_file}")
            require((node.data / "member/snap/db").is_file() == is_file, f"--placeholder-file={is_file} has no effect")
            node.check_stops_etcd("the placeholder", servers.ETCD)


def older_rollback(options):
    """A rollback must not put an etcd that would diverge beside etchd."""
    with cluster_of(*[servers.ETCD_OLD] * 2) as nodes:
        user, node = set_up_hazard(nodes, "authentication"), nodes[0]
        swap(node, "the takeover", user, options.server, ALLOW)
        node.stop()
        before = node.fingerprint()
        for version, advice in (("3.5", "patch number"), ("3.5.1", ALLOW)):
            code, output = node.roll_back(options.server, version)
            check_rejection(code, output, before, node.fingerprint(), [advice])
        succeed("rollback", node.roll_back(options.server, "3.5.1", ALLOW))
        node.start("etcd after the rollback", servers.ETCD_OLD)
        check_first_key(node, user)


ORIGINS, WAL_DIRS = ("new", "taken over"), ("no --wal-dir", "--wal-dir")
RELEASES = ("previous", "0.6.0")
# Each combination of a function's arguments is a case. A release comes last, so that it ends the name.
CASES = {
    placeholder: [ORIGINS],
    downgrade: [ORIGINS, ("0.6.0",)],
    kills: [WAL_DIRS],
    leftover_force: [(2, 3)],
    upgrade_with_force: [],
    repeated_force: [("the only other voter is down", "after a start without it")],
    older_etcd: [("authentication", "NOSPACE"), ("takeover", "join")],
    harmless_etcd: [("no hazard", "peer stopped", "peer frozen", "single member", "current etcd")],
    cluster_version: [],
    rollback_quota: [(1, 300, 1100, 2100, 4200, 70_000)],
    raised_quota: [],
    secrets: [WAL_DIRS, (1, 2)],
    expiry: [("current", *RELEASES)],
    expiry_of_v2_keys: [("0.6.0",)],
    missing_half: [("snap deleted", "data deleted", "own data deleted", "two WALs")],
    older_wal: [],
    swapped_with_force: [("etcd", "0.6.0")],
    leaving_a_quorum: [("flag", "flag without peer URLs", "recover")],
    clone: [("flag", "recover")],
    added_config_file: [],
    restored_cluster: [],
    upgrade_with_linked_snap: [RELEASES],
    placeholder_file: [],
    older_rollback: [],
}


def all_cases(options):
    for function, choices in CASES.items():
        for arguments in itertools.product(*choices):
            words = (re.sub(r"[ -]+", "_", str(argument)).strip("_") for argument in arguments)
            yield "-".join([function.__name__, *words]), functools.partial(function, options, *arguments)


def main():
    options = cases.parser(__doc__).parse_args()
    named = dict(all_cases(options))
    cases.run(options, named, on_request=[name for name in named if name.endswith("-0.6.0")])


if __name__ == "__main__":
    main()
