"""Checks that real clients miss no event and no lock where the server deliberately differs from etcd.

Each case runs on etcd and on the server side by side. The cases with other clients than etcdctl need
`scripts/fetch-oracles old_patroni etcd3 watch_clients`, and the one with a full disk needs root.
"""

import contextlib
import functools
import json
import logging
import multiprocessing
import os
import pathlib
import queue
import signal
import subprocess
import sys
import time
import traceback
import types

from harness import cases, configs, retries, servers
from harness.clusters import Cluster, field
from harness.scrape import Scrape
from harness.subscribers import Subscribers
from harness.testbed import call, put, text
from harness.waiting import PATIENCE, until

USER, PASSWORD = "alice", "secret"
SCOPE = "/service/shop/"
LEADER_KEY = SCOPE + "leader"
KEPT = "/kept/"
BURST = 300
MIB = 1 << 20


def cluster_of(binary, size=1, flags=(), mtls=False):
    """Only the reactor follows the selected configuration."""
    config = configs.Config(configs.selected().io, mtls)
    return Cluster(*[binary] * size, flags=["--bcrypt-cost=4", *flags], config=config)


def as_root(cluster, command):
    return cluster.ctl("--user", f"root:{PASSWORD}", *command.split())


def enable_auth(cluster, *prefixes):
    for command in (
        f"user add root:{PASSWORD}", "user grant-role root root", f"user add {USER}:{PASSWORD}", "role add app",
        *(f"role grant-permission app readwrite {prefix} --prefix" for prefix in prefixes),
        f"user grant-role {USER} app", "auth enable",
    ):  # fmt: skip
        cluster.ctl(*command.split())


def short_log(binary):
    """With these flags, the leader soon drops the entries that a paused follower lacks."""
    return ["--snapshot-count=100", "--snapshot-catchup-entries=5"] if servers.is_etcd(binary) else ["--memory-bytes=64MiB"]


def put_many(member, keys, size, token=None):
    metadata = [("token", token)] if token else []
    with member.channel() as channel:
        for key in keys:
            request = field(1, key.encode()) + field(2, bytes(size))
            channel.unary_unary("/etcdserverpb.KV/Put")(request, PATIENCE, metadata=metadata)


def force_snapshot(leader, follower, token=None):
    """Lets a follower that was paused miss so many writes that it needs a snapshot, and continues it."""
    # More messages than etcd keeps in flight, and more bytes than etchd keeps in its log.
    put_many(leader, ["ballast"] * 700, 50_000, token)
    follower.process.send_signal(signal.SIGCONT)
    login = ["--user", f"root:{PASSWORD}"] if token else []
    cluster = leader.cluster
    until("the follower to catch up", lambda: cluster.ctl(*login, "get", "ballast", endpoints=[follower], check=False))
    logs = "".join(member.log() for member in cluster.members)
    assert "sending a snapshot" in logs or "sending merged snapshot" in logs, "the follower needed no snapshot"


def regrant(cluster, prefix):
    as_root(cluster, f"role revoke-permission app {prefix} --prefix")
    as_root(cluster, f"role grant-permission app readwrite {prefix} --prefix")


def await_watchers(member, count):
    until(f"{count} watchers", lambda: Scrape(member).total("etcd_debugging_mvcc_watcher_total") == count)


class Patroni:
    """The DCS class of Patroni 4.0.6. It reads from a cache that a watch updates, and ignores `canceled`."""

    def __init__(self, member, **login):
        sys.path.insert(0, os.path.join(servers.ORACLES, "patroni-4.0"))
        from patroni.dcs.etcd3 import Etcd3
        from patroni.postgresql.mpp import get_mpp

        logging.disable()
        times = {"ttl": 30, "loop_wait": 2, "retry_timeout": 10}
        # This release lists the members before it logs in, which the newest etcd denies. `use_proxies` skips that.
        hosts = {"hosts": [other.endpoint for other in member.cluster.members], "use_proxies": bool(login)}
        self.dcs = Etcd3({"scope": "shop", "name": "replica", **hosts, **times, **login}, get_mpp({}))
        self.leader()
        # Patroni has picked a member at random. Setting it again would restart the watch, and race with the count.
        if self.dcs._client._base_uri != member.client:
            self.dcs._client.set_base_uri(member.client)
        until("Patroni to see the leader key", lambda: self.leader() == "primary")
        await_watchers(member, 1)

    def leader(self):
        """Does what a replica does in each cycle. Returns the leader's name, None without a leader, or the error."""
        from patroni.exceptions import DCSError

        try:
            leader = self.dcs.get_cluster().leader
            self.dcs.touch_member({"role": "replica"})
        except DCSError as error:
            return error
        return leader and leader.name


def patroni_regrant(binary):
    with cluster_of(binary) as cluster:
        cluster.ctl("put", LEADER_KEY, "primary")
        enable_auth(cluster, SCOPE)
        patroni = Patroni(cluster.members[0], username=USER, password=PASSWORD)
        regrant(cluster, SCOPE)
        as_root(cluster, f"del {LEADER_KEY}")
        until("Patroni to see the leader key go", lambda: patroni.leader() is None)
    return "Patroni saw the leader key go"


def patroni_full_disk(binary):
    """etcd exits when its disk is full. etchd keeps running, and has to send Patroni to another member."""
    if subprocess.run(["unshare", "--mount", "true"], capture_output=True, check=False).returncode:
        servers.skip("a full disk needs a mount namespace")
        return "skipped"
    cluster = cluster_of(binary, 3)
    leader, follower, _ = cluster.members
    os.mkdir(follower.data)
    mount = 'mount -t tmpfs -o size=256m,mode=700 tmpfs "$0" && exec "$@"'
    follower.host = types.SimpleNamespace(within=["unshare", "--mount", "sh", "-c", mount, follower.data])

    def has_stopped_following():
        put(leader, b"ballast", bytes(MIB), PATIENCE)
        if call(follower, "kv/range", PATIENCE, key=text(b"any")):
            return False
        # At first, etchd's reserve and its checkpoints free some space.
        time.sleep(2)
        if call(follower, "kv/range", PATIENCE, key=text(b"any")):
            return False

        # A read can fail for other reasons, too.
        if servers.is_etcd(binary):
            return follower.process.poll() is not None
        return Scrape(follower).total("etchd_disk_full")

    with cluster:
        cluster.let_lead(leader)
        cluster.ctl("put", LEADER_KEY, "primary")
        patroni = Patroni(follower)
        with open(f"/proc/{follower.process.pid}/root{follower.data}/ballast", "wb", buffering=0) as ballast:
            assert ballast.write(bytes(256 * MIB)) < 256 * MIB, "the disk is not full"
        until("the follower to run out of space", has_stopped_following)
        cluster.ctl("del", LEADER_KEY, endpoints=[leader])
        until("Patroni to see the leader key go", lambda: patroni.leader() is None)
        assert servers.is_etcd(binary) or follower.process.poll() is None, "the follower has exited"
    return "Patroni saw the leader key go"


def python_client(member, **login):
    sys.path[:0] = [os.path.join(servers.ORACLES, folder) for folder in ("etcd3", "etcd3/needs")]
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    import etcd3

    tls = dict(zip(("ca_cert", "cert_cert", "cert_key"), member.cluster.certificate or ()))
    return etcd3.client(*member.endpoint.removeprefix("https://").split(":"), timeout=PATIENCE, **tls, **login)


def python_burst(binary):
    """The client takes one response from each watch, and opens the next one after that response's header revision."""
    with cluster_of(binary) as cluster:
        client = python_client(cluster.members[0])
        written = [client.put(f"burst/{number}", "v" * 1000).header.revision for number in range(BURST)]
        seen, revision = [], written[0] - 1
        for _ in written:
            response = client.watch_prefix_once_response("burst/", timeout=PATIENCE, start_revision=revision + 1)
            seen += [event.mod_revision for event in response.events]
            revision = response.header.revision
            if revision >= written[-1]:
                break
        assert seen == written, f"got {len(seen)} of {BURST} events"
    return f"got all {BURST} events"


def python_regrant(binary):
    """The client logs in as documented, which needs TLS."""
    with cluster_of(binary, mtls=True) as cluster:
        enable_auth(cluster, "key")
        client, results = python_client(cluster.members[0], user=USER, password=PASSWORD), queue.Queue()
        client.add_watch_callback("key", results.put)
        regrant(cluster, "key")
        as_root(cluster, "put key value")
        until("an event or an error", results.qsize)
        result = results.get()
        assert not isinstance(result, Exception), result
        assert [event.value for event in result.events] == [b"value"], result.events
    return "got the event"


@contextlib.contextmanager
def interactive_watch(member):
    """Runs `etcdctl watch -i`, whose watches share one stream. Yields its input, and a function that returns its output."""
    path = pathlib.Path(member.folder, "watch.out")
    command = [servers.ETCDCTL, f"--endpoints={member.endpoint}", f"--dial-timeout={PATIENCE}s", f"--user={USER}:{PASSWORD}"]
    with (
        path.open("wb") as output,
        servers.popen([*command, "watch", "-i"], stdin=subprocess.PIPE, stdout=output, stderr=output, bufsize=0) as process,
    ):
        try:
            yield process.stdin, path.read_text
        finally:
            process.kill()


def go_sibling(binary):
    """A watch whose last event was compacted survives when another watch of its stream loses the permission."""
    with cluster_of(binary) as cluster:
        (member,) = cluster.members
        enable_auth(cluster, "quiet", "revoked")

        def streams():
            return Scrape(member).total("grpc_server_started_total", 'grpc_method="Watch"')

        def expect_event(value):
            as_root(cluster, f"put quiet {value}")
            until(f"the event {value}", lambda: value in output())
            assert output().count(value) == 1, output()

        with interactive_watch(member) as (commands, output):
            commands.write(b"watch quiet\nwatch revoked\n")
            await_watchers(member, 2)
            commands.write(b"watch forbidden\n")
            until("the denied create", lambda: "permission denied" in output())
            expect_event("after-denial")
            assert streams() == 1, "a denied create has ended the stream"

            for _ in range(3):
                response = json.loads(as_root(cluster, "put other value -w json"))
            as_root(cluster, f"compaction --physical {response['header']['revision']}")
            as_root(cluster, "role revoke-permission app revoked --prefix")
            as_root(cluster, "put revoked confidential")
            expect_event("after-revocation")
            if not servers.is_etcd(binary):
                until("the cancellation", lambda: "compacted" in output())
                assert "confidential" not in output(), output()
                words = '"level":"warn"', f'"user":"{USER}"', "lacks the read permission"
                is_warning = lambda line: all(word in line for word in words)
                until("the warning", lambda: any(map(is_warning, member.log().splitlines())))
                expect_event("after-cancellation")
            assert streams() == 1, f"the client has opened {streams()} streams"
            return "the quiet watch got its events on its first stream"


class Audience:
    """Patroni and the programs of `Subscribers`, which all watch one member as the restricted user."""

    def __init__(self, member, patroni, programs):
        self.cluster, self.patroni, self.programs = member.cluster, patroni, programs
        self.token = call(member, "auth/authenticate", PATIENCE, name="root", password=PASSWORD)["token"]

    def expect(self, *keys):
        for program in self.programs:
            until(f"{program.name} to get {keys[-1]}", lambda it=program: it.has(*keys) or it.has_failed())
            assert program.has(*keys), f"{program.name}: {program.output.read_text()[-400:]}"

    def expect_failover(self, leader):
        """Checks that every watch of the scope still works."""
        as_root(self.cluster, f"put {LEADER_KEY} {leader}")
        as_root(self.cluster, f"put {SCOPE}{leader} value")
        self.expect(SCOPE + leader)
        until("Patroni to see the new leader", lambda: self.patroni.leader() == leader)


@contextlib.contextmanager
def audience_of(member):
    member.cluster.ctl("put", LEADER_KEY, "primary")
    enable_auth(member.cluster, SCOPE, KEPT)
    patroni = Patroni(member, username=USER, password=PASSWORD)
    with Subscribers(member, USER, PASSWORD, [SCOPE, KEPT]) as subscribers:
        programs = subscribers.of_all_kinds()
        await_watchers(member, 1 + 2 * len(programs))
        yield Audience(member, patroni, programs)


def clients_permission(binary):
    """The user loses one of two prefixes, first for a moment and then for good. Only etcd keeps sending its events."""
    with cluster_of(binary) as cluster, audience_of(cluster.members[0]) as audience:

        def put_while_denied(name):
            as_root(cluster, f"role revoke-permission app {SCOPE} --prefix")
            put_many(cluster.members[0], [SCOPE + name, KEPT + name], 1, audience.token)
            audience.expect(KEPT + name)
            leaks = [program.name for program in audience.programs if program.has(SCOPE + name)]
            assert servers.is_etcd(binary) or not leaks, f"{leaks} got an event without permission"

        put_while_denied("held")
        as_root(cluster, f"role grant-permission app readwrite {SCOPE} --prefix")
        audience.expect(SCOPE + "held")
        audience.expect_failover("second")

        put_while_denied("secret")
        if not servers.is_etcd(binary):
            # A watch on the gateway is held until its revision is compacted.
            for program in (program for program in audience.programs if program.name != "etcd3gw"):
                until(f"{program.name} to report the cancellation", program.has_failed)
        as_root(cluster, f"put {KEPT}last value")
        until("the permitted watches", lambda: all(program.has(KEPT + "last") for program in audience.programs))
        as_root(cluster, f"role grant-permission app readwrite {SCOPE} --prefix")
        audience.programs = [program for program in audience.programs if not program.has_failed()]
        assert "etcd3gw" in [program.name for program in audience.programs], "the watch on the gateway was not held"
        audience.expect(SCOPE + "secret")
        audience.expect_failover("third")
    return "every permitted watch got its events"


def proxy_auth_enable(binary):
    """grpc-proxy cannot log in for its clients, and does not tell them when it fails to resume a watch."""
    with cluster_of(binary) as cluster, Subscribers(cluster.members[0], None, PASSWORD, [KEPT]) as subscribers:
        program = subscribers.behind_proxy()
        # The proxy has watches of its own, so only an event proves that the client's is open.
        until("the first event", lambda: as_root(cluster, f"put {KEPT}first value") and program.has(KEPT + "first"))
        enable_auth(cluster, KEPT)
        as_root(cluster, f"put {KEPT}later value")
        until("an event or an error", lambda: program.has(KEPT + "later") or program.has_failed())
        assert servers.is_etcd(binary) or not program.has(KEPT + "later"), "a watch without a user got an event"
        if not program.has_failed():
            return "the client got the event"
        later = subscribers.through_proxy("later", "root", KEPT)
        until("root's event", lambda: as_root(cluster, f"put {KEPT}later value") and later.has(KEPT + "later"))
    return "the client got an error, and a later watch got its event"


def proxy_user_deleted(binary):
    """grpc-proxy has one stream for all users, with the token of the first. It has to open a new one."""
    with cluster_of(binary) as cluster, Subscribers(cluster.members[0], USER, PASSWORD, [KEPT]) as subscribers:
        (member,) = cluster.members
        enable_auth(cluster, KEPT)
        program = subscribers.behind_proxy()
        await_watchers(member, 1)
        as_root(cluster, f"user delete {USER}")
        if servers.is_etcd(binary):
            as_root(cluster, f"put {KEPT}later value")
            until("the event", lambda: program.has(KEPT + "later"))
            return "the deleted user's watch continues"
        until("the cancellation", program.has_failed)
        later = subscribers.through_proxy("later", "root", KEPT)
        until("root's event", lambda: as_root(cluster, f"put {KEPT}later value") and later.has(KEPT + "later"))
    return "a later watch got its event"


def clients_compaction(binary):
    """The programs pause for fewer responses than etcd buffers, and more bytes than etchd does. A compaction follows."""
    with cluster_of(binary, flags=["--unsafe-no-fsync"]) as cluster, audience_of(cluster.members[0]) as audience:
        keys = [f"{SCOPE}large/{number}" for number in range(100)]
        for program in audience.programs:
            program.process.send_signal(signal.SIGSTOP)
        put_many(cluster.members[0], keys, 300_000, audience.token)
        revision = json.loads(as_root(cluster, "put other value -w json"))["header"]["revision"]
        as_root(cluster, f"compaction --physical {revision}")
        for program in audience.programs:
            program.process.send_signal(signal.SIGCONT)
        audience.expect(*keys)
        audience.expect_failover("second")
    return f"every watch got all {len(keys)} compacted events"


def clients_snapshot(binary):
    """The member that the programs watch installs a snapshot."""
    with cluster_of(binary, 3, ["--unsafe-no-fsync", *short_log(binary)]) as cluster:
        leader = cluster.await_leader()
        follower = next(member for member in cluster.members if member is not leader)
        with audience_of(follower) as audience:
            follower.process.send_signal(signal.SIGSTOP)
            # The next events must not be in flight to the follower already.
            put_many(leader, ["ballast"] * 700, 50_000, audience.token)
            put_many(leader, [SCOPE + "missed", KEPT + "missed"], 1, audience.token)
            force_snapshot(leader, follower, audience.token)
            audience.expect(SCOPE + "missed", KEPT + "missed")
            audience.expect_failover("second")
    return "every watch got the events from before and after the snapshot"


def lock_snapshot(binary):
    """A Lock call waits at a follower that installs a snapshot. It has to get the lock."""
    with cluster_of(binary, 3, ["--unsafe-no-fsync", *short_log(binary)]) as cluster:
        leader = cluster.await_leader()
        follower = next(member for member in cluster.members if member is not leader)
        holder, waiter, latecomer = 1, 2, 3

        def ask(path, **request):
            response = call(leader, path, PATIENCE, **request)
            assert response, f"{path} has failed"
            return response

        def contenders():
            return [int(kv["lease"]) for kv in ask("kv/range", key=text(b"lock/"), range_end=text(b"lock0")).get("kvs", [])]

        for lease in (holder, waiter, latecomer):
            ask("lease/grant", ID=lease, TTL=100 * PATIENCE)
        held = ask("lock/lock", name=text(b"lock"), lease=holder)
        with follower.channel() as to_follower:
            waiting = to_follower.unary_unary("/v3lockpb.Lock/Lock").future(field(1, b"lock") + field(2, waiter))
            until("the waiter's key", lambda: contenders() == [holder, waiter])
            cluster.ctl("get", "lock", endpoints=[follower])
            follower.process.send_signal(signal.SIGSTOP)
            force_snapshot(leader, follower)
            ask("lock/unlock", key=held["key"])
            waiting.result(PATIENCE)
        ask("lease/revoke", ID=waiter)
        until("the waiter's key to go", lambda: not contenders())
        ask("lock/lock", name=text(b"lock"), lease=latecomer)
    return "the waiter got the lock, and then the next client"


def report(case, binary):
    """Runs a case in a child process, whose exit code is the result."""
    name = f"{case.__name__} on {os.path.basename(binary)}"
    try:
        print(f"{name}: {case(binary)}")
    except (AssertionError, RuntimeError) as error:
        print(f"{name}:\n{traceback.format_exc()}")
        sys.exit(retries.ONLY_TIMEOUTS if retries.is_timeout(error) else 1)


def on_both(case, server):
    """Uses a process for each server, because the client libraries leave threads that reconnect forever."""
    context = multiprocessing.get_context("fork")
    runs = {binary: context.Process(target=report, args=(case, binary)) for binary in (servers.ETCD, server)}
    for run in runs.values():
        run.start()

    failures = {}
    for binary, run in runs.items():
        run.join(4 * PATIENCE)
        if run.exitcode != 0:
            failures[binary] = "it hangs" if run.exitcode is None else run.exitcode
            run.kill()

    if set(failures.values()) == {retries.ONLY_TIMEOUTS}:
        raise retries.RequestTimeout(f"a request to {' and '.join(failures)} has timed out")
    assert not failures, failures


def main():
    options = cases.parser(__doc__).parse_args()
    on_request = (
        patroni_regrant, patroni_full_disk, python_burst, python_regrant, proxy_auth_enable, proxy_user_deleted,
        clients_permission, clients_compaction, clients_snapshot,
    )  # fmt: skip
    every = (go_sibling, lock_snapshot, *on_request)
    named = {case.__name__: functools.partial(on_both, case) for case in every}
    cases.run(options, named, options.server, on_request=[case.__name__ for case in on_request])


if __name__ == "__main__":
    main()
