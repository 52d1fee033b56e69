"""Tries etchd-backup on its bad days: twin clusters, restarts, lost objects, second restores, and huge deletes.

Wrong clocks are left to the simulator, which can set them.
"""

import base64
import contextlib
import datetime
import json
import os
import re
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from backup.continuous import ETCDUTL, QUICK, check_same, check_says, revisions
from harness import backups, servers
from harness.backups import Client, Folder, Run, etcdctl, read
from harness.client import run
from harness.waiting import PATIENCE, until
lazy from harness.messages import rpc


@contextlib.contextmanager
def member(binary, data=None):
    """Runs a cluster of one, and gives it with a client and its URLs. All such clusters have the same id."""
    with servers.Server(binary, *QUICK, data=data) as server:
        yield server, Client([server.endpoint]), [server.endpoint]


def put_all(client, puts):
    puts = [rpc.RequestOp(request_put=put) for put in puts]
    answers = [client.call("KV/Txn", rpc.TxnRequest(success=puts[at:at + 128])) for at in range(0, len(puts), 128)]
    return answers[-1].header.revision


def chains(place):
    return [span["chain"] for span in place.list()["spans"]]


def log(place, *words, code=0):
    return [json.loads(line) for line in place.ask("log", "-w", "json", *words, code=code).splitlines()]


def now():
    return datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")


def twins(options, folder):
    """Backs up two clusters with one id to one place, and loses one of them."""
    place = Folder(options.backup, f"{folder}/place")
    with member(options.server) as (_, lost, lost_urls), member(options.server) as (_, other, other_urls):
        assert lost.header().cluster_id == other.header().cluster_id
        with Run(place, lost_urls) as first:
            first.await_safe()
            (chain,) = chains(place)
            with Run(place, other_urls) as second:
                second.await_safe()
                revision = lost.put(b"key", b"one")
                other.put(b"key", b"two")
                first.await_safe()
                second.await_safe()
        for words in ((), ("--revision", revision)):
            check_says(place.ask("restore", *words, f"{folder}/mixed.db", code=1), f"--chain {chain}", "two clusters share an ID")
        # Once the run of the other cluster has started again, its chain looks like a continuation.
        with Run(place, other_urls, "--keep=1s") as second:
            second.await_safe()
            base = place.objects("base-*")[-1]
            until("the expiry of a later base", lambda: other.put(b"more") and not os.path.exists(base))
        check_same("the lost cluster", place.restore("--chain", chain)[0], lost.state())
        check_says(place.restore()[2], "warning", "may belong to another cluster")
        check_says(place.ask("list"), f"{chain} may be the end of another history")
    return "no command chooses in silence, and the last state of the lost cluster stays"


def pair(options, folder):
    """Two runs on one cluster are no twins."""
    place = Folder(options.backup, f"{folder}/place")
    with member(options.server) as (_, client, urls):
        with Run(place, urls) as first, Run(place, urls) as second:
            for _ in range(3):
                revision = client.put(b"key", os.urandom(8))
                first.await_safe()
                second.await_safe()
        for words in ((), ("--revision", revision)):
            keys, _, said = place.restore(*words)
            assert keys == client.state() and "warning" not in said, said
        # These two have no changes that could be compared.
        with Run(place, urls) as first:
            first.await_safe()
            with Run(place, urls) as second:
                second.await_safe()
                first.await_safe()
        earlier = place.objects()
        with Run(place, urls, "--keep=1s"):
            until("the expiry of these chains", lambda: not any(map(os.path.exists, earlier)))
    return "their chains restore without a question, and expire"


def replaced(options, folder):
    """Replaces a cluster while no run is there, by one that has passed its revision."""
    place = Folder(options.backup, f"{folder}/place")
    with member(options.server) as (_, lost, lost_urls), member(options.server) as (_, other, other_urls):
        for client, urls, keys in ((lost, lost_urls, [b"old"]), (other, other_urls, [b"new"] * 3)):
            for key in keys:
                client.put(key)
            with Run(place, urls) as running:
                running.await_safe()
        assert [line["type"] for line in log(place)] == ["HOLE", "END"]
        check_says(place.ask("verify"), "has a different history")
        first, second = chains(place)
        check_says(place.restore()[2], f"warning: chain {first}")
        with Run(place, other_urls, "--keep=1s"):
            until("the expiry of the second chain", lambda: not any(second in path for path in place.objects()))
        check_same("the lost cluster", place.restore("--chain", first)[0], lost.state())
    return "the histories are not joined, and the last state of the first one stays"


def restart(options, folder):
    """Deletes a key while no run is there, with and without a compaction, at each kind of server."""
    for number, binary in enumerate((options.server, servers.ETCD, servers.ETCD_OLD)):
        place, key = Folder(options.backup, f"{folder}/place{number}"), b"/app/\xff\n"
        place.identity = ["--identity", f"{place.folder}.key"]
        flags = ("--recipient", backups.make_key(place.identity[1]))
        with member(binary) as (_, client, urls):
            good = client.put(key)
            with Run(place, urls, *flags) as running:
                running.await_safe()
            client.call("KV/DeleteRange", rpc.DeleteRangeRequest(key=key))
            between = now()
            last = [client.put(b"other", b"%d" % value) for value in range(3)][-1]
            with Run(place, urls, *flags) as running:
                running.await_safe()
            listed = place.list()
            offered = [revision for span in listed["spans"] for revision in revisions(span)]
            assert not listed["holes"] and offered == list(range(good, last + 1)), listed
            for revision in offered:
                check_same(f"revision {revision}", place.restore("--revision", revision)[0], client.state(revision))
            keys, _, said = place.restore("--time", between)
            assert key in keys and "unsure" in said, said
            words = ("--prefix=/app/", "--revision", good, "--until", between, "--endpoints", urls[0])
            check_says(place.ask("undo", *words, code=1), "--until-revision")
            event, end = log(place, "--prefix", "/app/", "--since", between)
            found = (event["type"], event["revision"], event["unsure"], base64.b64decode(event["key_base64"]), end["type"])
            assert found == ("DELETE", good + 1, True, key, "END"), found

            between = now()
            compacted = [client.put(b"other") for _ in range(4)][-2]
            client.call("KV/Compact", rpc.CompactionRequest(revision=compacted, physical=True))
            with Run(place, urls, *flags) as running:
                running.await_safe()
                for _ in range(2):
                    client.put(b"other")
                    running.await_safe()
            (hole,) = place.list()["holes"]
            assert (hole["after"]["revision"], hole["before"]["revision"]) == (last, compacted), hole
            check_same("the compact revision", place.restore("--revision", compacted)[0], client.state(compacted))
            check_says(place.ask("restore", "--revision", compacted - 1, f"{folder}/hole.db", code=1), "in a gap")
            assert [line["type"] for line in log(place, "--since", between)] == ["HOLE", "PUT", "PUT", "PUT", "END"]
            os.remove(place.objects(f"changes-{compacted + 1:019}-{compacted + 2:019}-*")[0])
            assert [line["type"] for line in log(place, "--since", between, code=1)].count("HOLE") == 2
    return "the missed revisions are restored and shown, and so are the holes"


def again(options, folder):
    """Restores twice with the printed flags, by each tool, to revisions that have left no key."""
    for name, tool, binary in (("etchd", (options.server, "import"), options.server), ("etcd", (ETCDUTL, "snapshot", "restore"), servers.ETCD)):
        place = Folder(options.backup, f"{folder}/{name}")
        with member(binary) as (_, client, urls), Run(place, urls) as running:
            running.await_safe()
            client.put(b"stays")
            for _ in range(3):
                client.put(b"lock")
                seen = client.call("KV/DeleteRange", rpc.DeleteRangeRequest(key=b"lock")).header
            running.await_safe()
        for revision in (seen.revision, seen.revision - 4):
            file = f"{place.folder}{revision}.db"
            said = place.ask("restore", "--revision", revision, file)
            check_says(said, "with authentication off", "endpoint hashkv")
            flags = re.search(r"--initial-cluster-token \S+", said)[0].split()
            run(*tool, file, "--data-dir", f"{file}.data", *flags)
            with member(binary, f"{file}.data") as (_, client, _):
                header = client.header()
                assert seen.revision < header.revision == int(re.search(r"bumped +to revision (\d+)", said)[1]), f"{header} after {seen}"
                assert header.cluster_id != seen.cluster_id and list(client.state()) == [b"stays"]
                client.put(b"never backed up")
                seen = client.header()
    return "no revision goes back, and each cluster has a new id"


def users(options, folder):
    """Deletes a user just before SIGTERM. The latest state lacks that user, and no restore goes back silently."""
    for name, binary in (("etchd", options.server), ("etcd", servers.ETCD)):
        place = Folder(options.backup, f"{folder}/{name}")
        with member(binary) as (server, client, urls):
            ctl = lambda *words, at=server: etcdctl(at.endpoint, *words)
            ctl("user", "add", "gone:secret")
            before = client.put(b"before")
            with Run(place, urls) as running:
                running.await_safe()
                # A periodic probe must not see the deletion before these revisions exist.
                running.process.send_signal(signal.SIGSTOP)
                ctl("user", "delete", "gone")
                between, _ = client.put(b"between"), client.put(b"last")
                running.process.send_signal(signal.SIGCONT)
        said = place.ask("restore", "--revision", between, f"{folder}/stale.db", code=1)
        check_says(said, "--allow-stale-auth", f"--revision {before} ", f"--revision {between + 1} ")
        for words, expected in (((), []), (("--revision", before), ["gone"])):
            file = f"{place.folder}{len(words)}.db"
            place.ask("restore", *words, file)
            run(options.server, "import", file, "--data-dir", f"{file}.data")
            with member(options.server, f"{file}.data") as (restored, _, _):
                assert ctl("user", "list", at=restored).split() == expected
    return "a stop saves the users, and a state behind their change is refused"


def lockout(options, folder):
    """Changes the users in a way that locks the run out, so that it cannot save the change."""
    for name, flags in (("enabled", ()), ("password", ("--user=root:old",))):
        place = Folder(options.backup, f"{folder}/{name}")
        with member(options.server) as (server, _, urls):
            for words in ("user add root:old", *["auth enable"] * len(flags)):
                etcdctl(server.endpoint, *words.split())
            running = Run(place, urls, *flags)
            with open(f"{folder}/log", "w") as running.log:
                running.start()
                running.await_safe()
                if flags:
                    etcdctl(server.endpoint, *flags, "user", "passwd", "root", "--interactive=false", text="new\n")
                else:
                    etcdctl(server.endpoint, "auth", "enable")
                running.process.terminate()
                assert running.process.wait(PATIENCE) == 1, name
        check_says(read(f"{folder}/log").decode(), "the latest changes to users and roles are not")
        check_says(place.ask("restore", f"{folder}/stale.db", code=1), "--allow-stale-auth")
    return "the stop and the restore fail, instead of bringing back the old access"


def emptied(options, folder):
    """The cluster loses its data and starts empty, and the run backs that up, too."""
    place = Folder(options.backup, f"{folder}/place")
    for keys in ([b"lost"], []):
        with member(options.server) as (_, client, urls), Run(place, urls) as running:
            for key in keys:
                client.put(key)
            running.await_safe()
    first, _ = chains(place)
    check_says(place.ask("restore", f"{folder}/empty.db", code=1), "lost its data", f"--chain {first}")
    assert list(place.restore("--chain", first)[0]) == [b"lost"]
    return "the empty cluster is not taken for the latest state"


def leases(options, folder):
    """Restores a revision whose TTLs are in much later objects."""
    place, ids = Folder(options.backup, f"{folder}/place"), range(1, 1_025)
    with member(options.server) as (_, client, urls), Run(place, urls, "--interval=1ms") as running:
        running.await_safe()
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda lease: client.call("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=lease, TTL=86_400)), ids))
        running.process.send_signal(signal.SIGSTOP)
        last = put_all(client, [rpc.PutRequest(key=b"%d" % lease, lease=lease) for lease in ids])
        running.process.send_signal(signal.SIGCONT)
        running.await_safe()
        until("all TTLs", lambda: place.restore("--revision", last)[1] == dict.fromkeys(ids, 86_400), pause=0.2)
    return f"{len(ids)} leases have their TTLs"


def unreached(options, folder):
    """Stops a run that has never reached its cluster."""
    running = Run(Folder(options.backup, f"{folder}/place"), [f"127.0.0.1:{servers.free_port()}"], "--keep=7D")
    with open(f"{folder}/log", "w") as running.log:
        running.start()
        until("a failure", lambda: running.metric("errors_total"))
        running.process.terminate()
        assert running.process.wait(PATIENCE) == 1
    check_says(read(f"{folder}/log").decode(), "every 200 milliseconds", "kept for 7 days", "stopped before a base snapshot was stored")
    return "it says what it has understood, and that nothing is stored"


def alerts(options, folder):
    """Spoils a backup in each way that a run can see, and waits for the alert of the manual. Then it mends the cause."""
    page = read(os.path.join(servers.ROOT, "docs", "continuous-backup.md")).decode()
    ((metric, bound),) = re.findall(r"abs\(time\(\) - etchd_backup_(\w+)\) > (\d+) or absent\(etchd_backup_\1\)", page)

    @contextlib.contextmanager
    def undone(spoil, mend):
        spoil()
        yield
        mend()

    def no_bases(place, *_):
        return undone(lambda: os.rmdir(place.environment["TMPDIR"]), lambda: os.mkdir(place.environment["TMPDIR"]))

    def damage(spoil):
        # A new base would end the alert before anybody sees it.
        @contextlib.contextmanager
        def cause(place, *_):
            with no_bases(place):
                spoil(place)
                yield
        return cause

    def silent(_, server, __):
        return undone(lambda: server.process.send_signal(signal.SIGSTOP), lambda: server.process.send_signal(signal.SIGCONT))

    def locked_out(_, server, __):
        ctl = lambda words: etcdctl(server.endpoint, *words.split())
        ctl("user add root:secret")
        return undone(lambda: ctl("auth enable"), lambda: ctl("--user root:secret auth disable"))

    @contextlib.contextmanager
    def emptied(place, server, stack):
        with no_bases(place):
            server.process.kill()
            server.process.wait()
            stack.enter_context(servers.Server(options.server, *QUICK, urls=[f"http://{server.endpoint}"]))
            yield

    causes = {
        "a silent cluster": silent,
        "a cluster that refuses the user": locked_out,
        "a cluster that has lost its data": emptied,
        "a place that takes nothing": lambda place, *_: place.away(),
        "bases that always fail": no_bases,
        "a lost base": damage(lambda place: os.remove(place.objects("base-*")[-1])),
        "a short base": damage(lambda place: os.truncate(place.objects("base-*")[-1], 100)),
        "lost changes": damage(lambda place: os.remove(place.objects("changes-*")[-2])),
        "empty changes": damage(lambda place: os.truncate(place.objects("changes-*")[-2], 0)),
        "an emptied place": damage(lambda place: shutil.rmtree(os.path.dirname(place.objects()[0]))),
    }

    def attempt(name):
        place = Folder(options.backup, f"{folder}/{name}")
        place.environment["TMPDIR"] = f"{place.folder}.tmp"
        os.mkdir(place.environment["TMPDIR"])
        flags = ["--base-interval=2s"] if causes[name] is no_bases else []
        with member(options.server) as (server, client, urls), contextlib.ExitStack() as stack, Run(place, urls, *flags) as running:

            def fires():
                return abs(time.time() - running.metric(metric)) > int(bound)

            def fires_under_writes():
                client.attempt("KV/Put", rpc.PutRequest(key=b"more"))
                return fires()

            def is_current():
                return running.await_safe() and place.restore()[0] == client.state()

            for _ in range(4):
                client.put(b"key", os.urandom(8))
                running.await_safe()
            assert not fires(), name

            with causes[name](place, server, stack):
                until(f"the alert for {name}", fires_under_writes, 2 * int(bound), pause=1)

            client.insist("KV/Put", rpc.PutRequest(key=b"last"))
            # The pause between two bases has grown meanwhile.
            until(f"the end of the alert after {name}", lambda: not fires(), 3 * int(bound), pause=0.5)
            until(f"a current state after {name}", is_current, pause=0.5)

    # Each cause mostly waits for the alert's threshold.
    with ThreadPoolExecutor(len(causes)) as pool:
        list(pool.map(attempt, causes))
    return f"the alert fires and ends for {len(causes)} causes"


def deletes(options, folder):
    """Deletes 200,000 keys of real etcd beside a run, and undoes that."""
    count = 200_000
    for name, binary in (("new", servers.ETCD), ("old", servers.ETCD_OLD)):
        place = Folder(options.backup, f"{folder}/{name}")
        with member(binary) as (_, client, urls):
            good = put_all(client, [rpc.PutRequest(key=b"/app/sessions/%010d" % it, value=b"%d" % it) for it in range(count)])
            with Run(place, urls) as running:
                running.await_safe()
                client.attempt("KV/DeleteRange", rpc.DeleteRangeRequest(key=b"/app/", range_end=b"/app0"), 60)
                client.insist("KV/Put", rpc.PutRequest(key=b"later"))
                running.await_safe()
                assert running.metric("holes_total") == 0
            assert len(chains(place)) == 1 and place.ask("log").count(" DELETE ") == count
            place.ask("undo", "--prefix=/app/", "--revision", good, "--endpoints", urls[0], "--yes")
            pairs = client.call("KV/Range", rpc.RangeRequest(key=b"/app/", range_end=b"/app0")).kvs
            assert [int(pair.value) for pair in pairs] == list(range(count))
    return f"the delete of {count:,} keys is in the backup of etcd 3.7 and 3.5 without a hole, and is undone"


def values(options, folder):
    """Lets a run catch up on large values, which etcd would send in one message. The smaller ones just fit into one."""
    peaks = []
    for size, count in ((1_000_000, 400), (32_000, 6_000)):
        place = Folder(options.backup, f"{folder}/{size}")
        with member(servers.ETCD) as (_, client, urls), Run(place, urls) as running:
            running.await_safe()
            with place.away():
                for number in range(count):
                    last = client.put(b"%d" % (number % 9), os.urandom(size))
            until("the last value", lambda last=last: running.metric("revision") == last, 300)
            assert running.metric("holes_total") == 0
            peaks.append(int(re.search(rb"VmHWM:\s+(\d+)", read(f"/proc/{running.process.pid}/status"))[1]) >> 10)
            check_same("the newest state", place.restore()[0], client.state())
    assert max(peaks) < 128, f"the run has taken {peaks} MiB"
    return f"the run catches up without a hole, in {peaks} MiB"


def rotation(options, folder):
    """Rotates the encryption key between two runs."""
    place = Folder(options.backup, f"{folder}/place")
    with member(options.server) as (_, client, urls):
        for name in ("old", "new"):
            place.identity += ["--identity", f"{folder}/{name}"]
            with Run(place, urls, "--recipient", backups.make_key(f"{folder}/{name}")) as running:
                client.put(name.encode())
                running.await_safe()
    assert "warning" not in place.ask("verify")
    check_says(place.ask("verify", "--identity", f"{folder}/absent", code=2), "absent")
    return "every --identity counts"


def zones(options, folder):
    """Gives times in a local zone that has no zone file."""
    place = Folder(options.backup, f"{folder}/place")
    with member(options.server) as (_, _, urls), Run(place, urls) as running:
        running.await_safe()
    place.environment["TZ"] = "Europe/Nowhere"
    for words in (("restore", f"{folder}/file", "--time"), ("undo", "--prefix=a", "--time"), ("log", "--since")):
        check_says(place.ask(*words, "2026-05-04 14:03", code=2), "time zone in TZ")
    for moment in ("14:03 UTC", "14:03+02:00", "10m ago"):
        place.ask("log", "--since", moment)
    place.environment["TZ"] = "CET-1CEST,M3.5.0,M10.5.0/3"
    check_says(place.ask("log", "--since", "2026-05-04 14:03"), "2026-05-04 12:03:00.000 UTC")
    return "only a local time in an unknown zone is rejected"


def proxies(options, folder):
    """Backs up through the grpc-proxy of two etcd releases, with and without a namespace."""
    @contextlib.contextmanager
    def proxy(binary, endpoint, *flags):
        address = f"127.0.0.1:{servers.free_port()}"
        command = [binary, "grpc-proxy", "start", "--endpoints", endpoint, "--listen-addr", address, *flags]
        with open(f"{folder}/proxy.log", "w") as output:
            process = servers.popen([*command, "--advertise-client-url", address], stderr=output, cwd=folder)
        try:
            Client([address]).header()
            yield address
        finally:
            process.kill()
            process.wait()

    for number, binary in enumerate((servers.ETCD, servers.ETCD_OLD)):
        place = Folder(options.backup, f"{folder}/place{number}")
        with (
            member(options.server) as (_, client, urls),
            proxy(binary, urls[0], "--namespace=/tenant") as namespaced,
            proxy(binary, urls[0]) as plain,
            Run(place, [namespaced, plain]) as running,
        ):
            running.await_safe()
            # A new key contradicts nothing in the base, so a replay could not notice its missing prefix.
            client.put(b"/tenant/new")
            running.await_safe()
            check_same("the newest state", place.restore()[0], client.state())
            running.log.seek(0)
            check_says(running.log.read(), "grpc-proxy --namespace")
    return "the run skips the proxy with a namespace, and uses the other one"


def regrants(options, folder):
    """Grants one lease id three times, and restores a revision of each grant."""
    place, granted = Folder(options.backup, f"{folder}/place"), {}
    with member(options.server) as (_, client, urls), Run(place, urls) as running:
        running.await_safe()
        for ttl in (300, 9_000, 600):
            client.call("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=77, TTL=ttl))
            granted[client.put(b"key", lease=77)] = ttl
            running.await_safe()
            until(f"a TTL of {ttl} s", lambda ttl=ttl: place.restore()[1] == {77: ttl}, pause=0.2)
            client.call("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=77))
    assert {revision: place.restore("--revision", revision)[1][77] for revision in granted} == granted
    return "each revision has the TTL of its own grant"


if __name__ == "__main__":
    default = (
        twins, pair, replaced, restart, again, users, lockout, emptied, leases, regrants, unreached, rotation, zones,
        proxies, alerts,
    )  # fmt: skip
    backups.run_cases(__doc__, default, on_request=(deletes, values))
