"""Backs up clusters with etchd-backup, and compares what it restores with what the clusters have answered.

`scripts/fetch-oracles backup` fetches rclone and age. The same seed gives the same faults, but not the same timing.
"""

import contextlib
import datetime
import gzip
import os
import random
import re
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time

from harness import backups, clusters, servers
from harness.backups import Bucket, Client, Folder, Run, read, read_snapshot, write
from harness.certificates import CLIENT
from harness.client import VERSIONS, run
from harness.waiting import until
lazy from harness.messages import rpc

ETCDUTL = VERSIONS["newest"][2]
FIXTURE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "fixtures", "format-1")
QUICK_LOGINS = ("--bcrypt-cost=4",)
# These flags are only for a lone member. Several would hold elections all the time on a busy machine.
QUICK = ("--heartbeat-interval=30", "--election-timeout=300", *QUICK_LOGINS)
# Every key and value of the writer has this text, which an encrypted backup must not show.
SECRET = b"confidential"
# An object above this size is uploaded in parts.
PART_BYTES = 8 << 20
# The TTL in seconds of a restored lease whose own TTL the run has not learnt.
UNKNOWN_TTL = 60


def check_same(what, found, expected):
    wrong = [key for key in sorted(found.keys() | expected.keys()) if found.get(key) != expected.get(key)]
    shown = "".join(f"\n  {key}: {found.get(key)!s:.200} instead of {expected.get(key)!s:.200}" for key in wrong[:5])
    assert not wrong, f"{what}: {len(wrong)} differ{shown}"


def check_says(said, *texts):
    """Looks for texts in an output, wherever its lines are broken."""
    for text in texts:
        assert text in " ".join(said.split()), f"{text!r} is missing in:\n{said}"


def seconds(end):
    """Returns the Unix time of an end of a span."""
    return datetime.datetime.fromisoformat(end["time"]).timestamp()


def revisions(span):
    return range(span["first"]["revision"], span["last"]["revision"] + 1)


class Writer:
    """Makes random changes, and notes the keys of each revision.

    It reads them from the cluster, because a write whose answer was lost may have been done, and because the backup is
    made by a watch, which the truth must not share.
    """

    def __init__(self, client, seed):
        self.client, self.random, self.lock = client, random.Random(seed), threading.Lock()
        self.truth, self.ttls, self.leases = {}, {}, []

    def key(self):
        return b"/%s/%02d" % (SECRET, self.random.randrange(60))

    def put(self, key):
        value = self.random.choice((b"", SECRET + self.random.randbytes(self.random.randrange(300))))
        return rpc.PutRequest(key=key, value=value, lease=self.random.choice((0, 0, *self.leases[-2:])))

    def transaction(self, keys):
        """Returns a transaction that changes each of the keys at most once, with another one inside of it."""
        key, *rest = keys
        deletion = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key))
        inner = [rpc.RequestOp(request_txn=self.transaction(rest))] if rest else []
        is_young = rpc.Compare(key=key, target=rpc.Compare.VERSION, result=rpc.Compare.LESS, version=2)
        success = [rpc.RequestOp(request_put=self.put(key)), *inner]
        return rpc.TxnRequest(compare=[is_young], success=success, failure=[deletion, *inner])

    def change(self):
        (kind,) = self.random.choices(("put", "transaction", "delete", "grant", "revoke"), (10, 6, 1, 2, 1))
        if kind == "transaction":
            self.client.attempt("KV/Txn", self.transaction(list(dict.fromkeys(self.key() for _ in range(3)))))
        elif kind == "delete":
            first = self.key()
            self.client.attempt("KV/DeleteRange", rpc.DeleteRangeRequest(key=first, range_end=first[:-1] + b":"))
        elif kind == "grant":
            lease = self.random.randrange(1, 1 << 63)
            self.ttls[lease] = self.random.randrange(1000, 9000)
            if self.client.attempt("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=lease, TTL=self.ttls[lease])):
                self.leases.append(lease)
        elif kind == "revoke" and self.leases:
            lease = self.leases.pop(self.random.randrange(len(self.leases)))
            self.client.attempt("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease))
        else:
            self.client.attempt("KV/Put", self.put(self.key()))

    def catch_up(self):
        """Notes all new revisions, and returns the last one."""
        for revision in range(len(self.truth) + 1, self.client.header().revision + 1):
            self.truth[revision] = self.client.state(revision)
        return len(self.truth)

    def step(self):
        with self.lock:
            self.change()
            self.catch_up()
        time.sleep(0.02)

    def await_revisions(self, count):
        goal = len(self.truth) + count
        until(f"{count} more revisions", lambda: len(self.truth) >= goal)


class Troubles:
    """The faults that hit a run beside a writer. Only those that the manual names may end a chain."""

    def __init__(self, cluster, running, writer, seed):
        self.cluster, self.running, self.writer, self.random = cluster, running, writer, random.Random(seed)
        # These are the revisions that the metrics have called safe.
        self.promised = []

    def make_all(self):
        troubles = [self.kill_run, self.kill_run, self.kill_leader, self.kill_leader, self.take_storage, self.compact]
        self.random.shuffle(troubles)
        self.running.await_safe()
        for trouble in troubles:
            self.writer.await_revisions(self.random.randrange(5, 15))
            expected = trouble(self.running.metric("holes_total"))
            acknowledged = len(self.writer.truth)
            self.promised.append(self.running.await_safe())
            assert self.promised[-1] >= acknowledged, f"{trouble.__name__}: revision {acknowledged} is not safe"
            holes = self.running.metric("holes_total")
            assert holes == expected, f"{trouble.__name__}: {holes} holes instead of {expected}"
            self.await_ttls()

    def await_ttls(self):
        """Pauses the writer, so that no lease is revoked, and waits until the latest state restores with every TTL."""
        with self.writer.lock:
            self.running.await_safe()
            place, ttls = self.running.place, self.writer.ttls.items()
            until("the TTLs of all live leases", lambda: place.restore()[1].items() <= ttls, pause=0.2)

    def kill_run(self, _holes):
        self.promised.append(int(self.running.metric("revision")))
        self.running.kill()
        # The second kill comes at about the time of the first base.
        self.running.start()
        time.sleep(self.random.uniform(0, 0.3))
        self.running.kill()
        self.running.start()
        return 0

    def kill_leader(self, holes):
        leader = self.cluster.await_leader()
        leader.kill()
        self.writer.await_revisions(3)
        leader.again()
        return holes

    def take_storage(self, holes):
        errors = self.running.metric("errors_total")
        with contextlib.ExitStack() as stack:
            # A write that is under way could make a folder again that was just moved away, so the run is idle first.
            with self.writer.lock:
                last = self.running.await_safe()
                stack.enter_context(self.running.place.away())
            until("a write that is not stored", lambda: len(self.writer.truth) > last)
            written = time.time()

            self.writer.await_revisions(10)
            until("a failure of the storage", lambda: self.running.metric("errors_total") > errors)
            assert self.running.metric("revision") <= last, "a revision counts as safe without the storage"
            assert self.running.metric("safe_until_timestamp_seconds") <= written, "the alert would stay silent"
        return holes

    def compact(self, holes):
        # A stopped run would still get the events through its socket, so its connection has to end, too.
        self.running.process.send_signal(signal.SIGSTOP)
        for member in self.cluster.members:
            member.kill()
        for member in self.cluster.members:
            member.again()
        self.writer.await_revisions(10)
        with self.writer.lock:
            self.cluster.ctl("compaction", "--physical", str(self.writer.catch_up()))
        for member in self.cluster.members:
            # A linearizable read waits until the member has applied the compaction.
            Client([member.client], self.cluster.certificate).header()
        self.running.process.send_signal(signal.SIGCONT)
        return holes + 1


def check_revisions(place, writer, offered, seed):
    """Restores 100 of the revisions, and returns how many leases they had."""

    def check(revision):
        keys, leases, said = place.restore("--revision", revision)
        check_same(f"revision {revision}", keys, writer.truth[revision])
        assert leases.keys() == {lease for *_, lease in keys.values()} - {0}, f"revision {revision}: {leases}"
        # A lease can be revoked before the run reads its TTL, for example during a fault. The restore has to say so.
        unknown = [ttl for lease, ttl in leases.items() if ttl != writer.ttls[lease]]
        assert set(unknown) <= {UNKNOWN_TTL}, f"revision {revision} has the TTLs {unknown}"
        if unknown:
            check_says(said, f"the TTL of {len(unknown)} of these leases is unknown")
        return len(leases)

    return sum(map(check, random.Random(seed).sample(offered, 100)))


def check_served(place, writer, revision, tool, server, login):
    """Makes a data directory of a revision with a tool, and asks a server that starts with it."""
    with tempfile.TemporaryDirectory() as folder:
        file, data = f"{folder}/restored.db", f"{folder}/data"
        place.ask("restore", "--revision", revision, "--bump-revision=0", file)
        _, leases = read_snapshot(read(file))
        run(*tool, file, "--data-dir", data)
        with servers.Server(server, *QUICK, data=data) as served:
            ctl = lambda *words: backups.etcdctl(served.endpoint, *login, *words)
            answer = backups.range_of(ctl("get", "", "--prefix", "-w", "json"))
            assert answer.header.revision == revision, f"{server} is at {answer.header.revision}, not at {revision}"
            check_same(f"revision {revision} in {server}", backups.by_key(answer.kvs), writer.truth[revision])
            lease = min(leases)
            check_says(ctl("lease", "timetolive", f"{lease:x}"), f"granted with TTL({leases[lease]}s)")


def check_encrypted(place, key, writer):
    """Looks for keys in all objects, and opens a base as schema/backup.md says."""
    for folder, _, files in os.walk(place.folder):
        for path in (os.path.join(folder, name) for name in files):
            name, contents = os.path.relpath(path, place.folder), read(path)
            assert re.fullmatch(r"[0-9a-f]{16}/\d{13}-[0-9a-f]{8}/(base|changes|history)(-\d+){3}\.gz\.age", name), name
            assert contents.startswith(b"age-encryption.org/v1\n") and SECRET not in contents, f"{name} is readable"
    page = read(os.path.join(servers.ROOT, "schema", "backup.md")).decode()
    (pipeline,) = re.findall(r"^    (age --decrypt .*)$", page, re.MULTILINE)
    base = place.objects("base-*")[-1]
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(base, folder)
        shutil.copy(key, f"{folder}/key.txt")
        environment = {"PATH": f"{os.path.dirname(backups.AGE)}:{os.environ['PATH']}"}
        subprocess.run(["bash", "-o", "pipefail", "-c", pipeline], cwd=folder, env=environment, timeout=60, check=True)
        keys, _ = read_snapshot(read(f"{folder}/snapshot.db"))
    after, last = map(int, os.path.basename(base).split("-")[1:3])
    assert keys in [writer.truth[revision] for revision in range(after, last + 1)], f"{base} has other keys"


def survive(options, cluster, place, flags=(), login=()):
    """Backs up a cluster under all faults, and checks the result. Returns the writer and a summary."""
    urls = [member.client for member in cluster.members]
    writer = Writer(Client(urls, cluster.certificate), options.seed)
    with Run(place, urls, *flags, *login) as running:
        troubles = Troubles(cluster, running, writer, options.seed)
        with clusters.repeated(writer.step):
            troubles.make_all()
            count = lambda: sum(len(revisions(span)) for span in place.list()["spans"])
            writer.await_revisions(100 - count())
        last = writer.catch_up()
        # Time has to advance in a quiet cluster, too.
        assert running.await_safe() == last, f"the metrics do not have the last revision {last}"
    listed = place.list()
    offered = sorted({revision for span in listed["spans"] for revision in revisions(span)})
    assert {*troubles.promised, last} <= set(offered), f"{troubles.promised} were called safe, and list has {listed}"
    # The restarts begin chains, too, but only the compaction leaves a hole.
    assert len(listed["holes"]) == 1 and len(listed["spans"]) >= 4, listed
    leases = check_revisions(place, writer, offered, options.seed)
    check_says(place.ask("verify"), "all that list shows can be restored")
    # Each kind of server gets a snapshot that stems from the other kind.
    is_of_etcd = servers.is_etcd(cluster.members[0].binary)
    reader = ((options.server, "import"), options.server) if is_of_etcd else ((ETCDUTL, "snapshot", "restore"), servers.ETCD)
    leased = [revision for revision in offered if any(lease for *_, lease in writer.truth[revision].values())]
    check_served(place, writer, random.Random(options.seed).choice(leased), *reader, login)
    return writer, f"100 of {len(offered)} revisions in {len(listed['spans'])} chains are right, with {leases} leases"


def check_large(place, cluster, writer, flags):
    """Stores a base that can't be compressed into one part, and restores it."""
    for number in range(9):
        request = rpc.PutRequest(key=b"large%d" % number, value=writer.random.randbytes(1_000_000))
        writer.client.insist("KV/Put", request)
    with Run(place, [member.client for member in cluster.members], *flags) as running:
        running.await_safe()
    assert os.path.getsize(place.objects("base-*")[-1]) > PART_BYTES
    keys, leases, _ = place.restore()
    check_same("the large base", keys, writer.client.state())
    check_same("its leases", leases, {lease: writer.ttls[lease] for *_, lease in keys.values() if lease})


def faults(options, folder):
    """Backs up three members of etchd with TLS and users, encrypted and to S3, under faults."""
    cluster = clusters.Cluster(*[options.server] * 3, flags=QUICK_LOGINS, secure=True)
    with cluster, Bucket(options.backup, f"{folder}/s3") as place:
        for words in (
            "user add root --no-password", "user grant-role root root", "user add keeper:secret",
            "user grant-role keeper root", "auth enable",
        ):  # fmt: skip
            cluster.ctl(*words.split())
        # No user has the name of this certificate, so the run has to log in, also after each restart of a member.
        certificate, private = cluster.authority.issue("nobody", CLIENT)
        key, login = f"{folder}/key.txt", ("--user", "keeper:secret")
        flags = ("--cacert", cluster.authority.certificate, "--cert", certificate, "--key", private)
        flags += ("--recipient", backups.make_key(key))
        place.identity = ["--identity", key]
        writer, summary = survive(options, cluster, place, flags, login)
        check_encrypted(place, key, writer)
        check_large(place, cluster, writer, (*flags, *login))
    return summary


def faults_etcd(options, folder):
    """Backs up three members of etcd to a folder, under faults."""
    with clusters.Cluster(*[servers.ETCD] * 3) as cluster:
        return survive(options, cluster, Folder(options.backup, f"{folder}/place"))[1]


@contextlib.contextmanager
def single(options, folder):
    """Runs a cluster of one member. Gives it with a client, its URLs and an empty place."""
    with clusters.Cluster(options.server, flags=QUICK) as cluster:
        urls = [cluster.members[0].client]
        yield cluster, Client(urls), urls, Folder(options.backup, f"{folder}/place")


def rewind(options, folder):
    """Restores the cluster behind the back of a run, which then finds the same id and revision with other keys."""
    with single(options, folder) as (cluster, client, urls, place), Run(place, urls) as running:
        (member,) = cluster.members
        running.await_safe()
        client.put(b"common")
        cluster.ctl("snapshot", "save", f"{folder}/early.db")
        revision = [client.put(b"first%d" % number) for number in range(3)][-1]
        running.await_safe()
        before, states = client.header(), [client.state()]

        running.process.send_signal(signal.SIGSTOP)
        member.kill()
        shutil.rmtree(member.data)
        names = (f"--name={member.name}", f"--initial-cluster={member.name}={member.peer}")
        run(options.server, "import", f"{folder}/early.db", "--data-dir", member.data, *names, f"--initial-advertise-peer-urls={member.peer}")
        member.again()
        client.header()
        for number in range(3):
            client.put(b"second%d" % number)
        after = client.header()
        assert (after.cluster_id, after.revision) == (before.cluster_id, revision), f"{before} and {after}"
        states.append(client.state())
        running.process.send_signal(signal.SIGCONT)
        running.await_safe()
        client.put(b"later")
        running.await_safe()
        assert running.metric("holes_total") == 1
        newest = client.state()
    chains = [span["chain"] for span in place.list()["spans"]]
    assert len(chains) == 2, chains
    check_says(place.ask("list"), "HOLE", f"{chains[0]} may be the end of another history")
    said = place.ask("restore", "--revision", revision, f"{folder}/unsure.db", code=1)
    check_says(said, "with different keys", *(f"--chain {chain}" for chain in chains))
    assert not os.path.exists(f"{folder}/unsure.db")
    for chain, state in zip(chains, states):
        check_same(f"the chain {chain}", place.restore("--revision", revision, "--chain", chain)[0], state)
    check_same("the newest state", place.restore()[0], newest)
    return f"two chains have revision {revision}, and --chain chooses"


def check_refusal(place, truth, words, cause, nearest):
    """Expects that a restore fails with its cause and leaves no file, and follows its advice."""
    with tempfile.TemporaryDirectory() as folder:
        place.environment["TMPDIR"] = folder
        said = place.ask("restore", *words, f"{folder}/restored.db", code=1)
        place.environment = backups.own_environment()
        assert not os.listdir(folder), f"a failed restore has left {os.listdir(folder)}"
    check_says(said, cause)
    advice = re.search(r"--chain \w+ --revision (\d+)$", said)
    assert advice and int(advice[1]) == nearest, f"revision {nearest} is the nearest one:\n{said}"
    check_same(f"the nearest revision {nearest}", place.restore(*advice[0].split())[0], truth[nearest])


def check_needs_keys(options):
    """Expects that S3 without keys is refused before any connection.

    The test's own socket stands for the storage, the cluster and the metadata address, so that even a faulty program
    reaches nothing else.
    """
    with socket.create_server(("127.0.0.1", 0)) as trap:
        url = f"http://127.0.0.1:{trap.getsockname()[1]}"
        environment = backups.own_environment(AWS_METADATA_ENDPOINT=url)
        for words in (("list", "--from"), ("run", "--endpoints", url, "--to")):
            command = [options.backup, *words, "s3://bucket/etcd", "--s3-endpoint", url]
            done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
            assert done.returncode == 2, done
            check_says(done.stderr, "AWS_ACCESS_KEY_ID", "--instance-role")
        assert not select.select([trap], [], [], 0)[0], "the program has connected without keys"


def errors(options, folder):
    """Spoils a backup in each way. It has a plain chain, a hole and an encrypted chain."""
    key, other, truth = f"{folder}/key.txt", f"{folder}/other.txt", {}
    backups.make_key(other)
    with single(options, folder) as (_, client, urls, whole):
        for flags in ((), ("--recipient", backups.make_key(key))):
            client.put(b"unseen")
            first = client.put(b"unseen")
            client.call("KV/Compact", rpc.CompactionRequest(revision=first))
            with Run(whole, urls, *flags) as running:
                running.await_safe()
                for number in range(3):
                    last = client.put(b"key%d" % number, os.urandom(100))
                    running.await_safe()
            truth |= {revision: client.state(revision) for revision in range(first, last + 1)}
    listed = whole.list()
    plain, encrypted = map(revisions, listed["spans"])
    assert (plain, encrypted) == (range(3, 7), range(8, 12)), listed
    name = lambda path: os.path.relpath(path, whole.folder)
    middle = lambda span: whole.objects(f"changes-{span[1]:019}-{span[2]:019}-*")[0]
    base = whole.objects("base-*")[1]

    def flip(path):
        contents = bytearray(read(path))
        contents[-40] ^= 1
        write(path, contents)

    def cut(path):
        os.truncate(path, os.path.getsize(path) - 10)

    def forge(path):
        # The checksum of gzip is right again, so that only that of the object can tell.
        write(path, gzip.compress(gzip.decompress(read(path)).replace(b"key1", b"key9")))

    cases = [(spoil, middle(span), span[2], span[1]) for span in (plain, encrypted) for spoil in (flip, cut, os.remove)]
    cases += [(forge, middle(plain), plain[2], plain[1]), (flip, base, last, plain[-1]), (cut, base, last, plain[-1])]
    for number, (spoil, path, revision, nearest) in enumerate(cases):
        place = Folder(options.backup, shutil.copytree(whole.folder, f"{folder}/spoilt{number}"))
        place.identity = ["--identity", key]
        spoil(os.path.join(place.folder, name(path)))
        # Of a missing object, only the beginning of the name is known.
        cause = f"{name(path).rsplit('-', 2)[0]}-* is missing" if spoil is os.remove else f"{name(path)} is corrupt"
        check_refusal(place, truth, ("--revision", revision), cause, nearest)
        check_says(place.ask("verify", code=1), cause, "the backup is not whole")

    check_refusal(whole, truth, (), f"{name(base)} is encrypted", plain[-1])
    check_refusal(whole, truth, ("--identity", other), f"{name(base)} is not encrypted to the key", plain[-1])
    whole.identity = ["--identity", key]
    (hole,) = listed["holes"]
    for end, step in ((hole["after"], 0.002), (hole["before"], -0.002)):
        inside = datetime.datetime.fromtimestamp(seconds(end) + step, datetime.UTC).strftime("%F %T.%f")[:-3]
        check_refusal(whole, truth, ("--time", f"{inside} UTC"), f"{inside} UTC can't be restored", end["revision"])
    check_needs_keys(options)
    # Nothing tells the name of a missing base, so its chain has to be named.
    os.remove(base)
    check_refusal(whole, truth, ("--revision", last), os.path.dirname(name(base)), plain[-1])
    return f"{len(cases) + 5} restores are refused with their causes, and so is S3 without keys"


def keep(options, folder):
    """Lets a run remove old objects, and restores the oldest state that it has to keep."""
    span_seconds = 1
    with single(options, folder) as (_, client, urls, place):
        with Run(place, urls, f"--keep={span_seconds}s", "--base-interval=400ms") as running:
            running.await_safe()
            # Every base that outlives these objects is then later than revision 2, whenever it is taken.
            client.put(b"first")
            client.put(b"second")
            running.await_safe()
            early = place.objects()
            with clusters.repeated(lambda: client.put(b"often", os.urandom(8)) and time.sleep(0.05)):
                until("the removal of the first objects", lambda: not any(map(os.path.exists, early)))
            last = running.await_safe()
        ended = time.time()
        listed = place.list()
        (span,) = listed["spans"]
        assert not listed["warnings"] and span["first"]["revision"] > 2 and span["last"]["revision"] == last, listed
        assert seconds(span["first"]) <= ended - span_seconds, f"less than {span_seconds} s before {ended}: {listed}"
        for revision in (span["first"]["revision"], last):
            check_same(f"revision {revision}", place.restore("--revision", revision)[0], client.state(revision))
        check_says(place.ask("verify"), "all that list shows can be restored")

        # After a stall, --keep may have left only one base.
        unpruned = Folder(options.backup, f"{folder}/unpruned")
        with Run(unpruned, urls, "--base-interval=400ms") as running:
            until("a second base", lambda: client.put(b"often") and len(unpruned.objects("base-*")) > 1)
            running.await_safe()
        check_says(unpruned.ask("verify"), "identical from two base snapshots")
    return f"revisions {span['first']['revision']} to {last} are left"


def fixture(options, _folder):
    """Restores the backup of format 1 that is in the repository. Every later release has to pass this unchanged."""
    place = Folder(options.backup, FIXTURE)
    place.identity = ["--identity", f"{FIXTURE}.key"]
    # Each key has its value, the revisions of its creation and of its last change, its version and its lease.
    first, second, binary = (b"one", 2, 2, 1, 0), (b"two", 2, 3, 2, 0), (b"\0\xff", 4, 4, 1, 0)
    leased, later = (b"", 4, 4, 1, 7), (b"three", 8, 8, 1, 9)
    expected = {
        2: ({b"a": first}, {}),
        3: ({b"a": second}, {}),
        4: ({b"a": second, b"b\n\xff": binary, b"c": leased}, {7: 1000}),
        5: ({b"c": leased}, {7: 1000}),
        7: ({b"c": leased, b"d": (b"again", 6, 7, 2, 0)}, {7: 1000}),
        8: ({b"c": leased, b"d": (b"again", 6, 7, 2, 0), b"e": later}, {7: 1000, 9: 2000}),
        9: ({b"d": (b"again", 6, 7, 2, 0), b"e": later}, {9: 2000}),
    }
    spans = place.list()["spans"]
    assert [revision for span in spans for revision in revisions(span)] == list(expected), spans
    for revision, state in expected.items():
        found = place.restore("--revision", revision)[:2]
        assert found == state, f"revision {revision} has {found}"
    assert place.restore("--time", "2026-12-29 00:01:10 UTC")[:2] == expected[4]
    check_says(place.ask("verify"), "all that list shows can be restored")
    return f"{len(expected)} revisions of format 1 are as they were"


def fixture_with_notes(options, _folder):
    """Reads a backup of 0.5.0 that has each kind of note. Every later release has to pass this unchanged.

    The clock was an hour behind until after revision 3. No run saw the revisions 5 and 6, and then the cluster was replaced.
    """
    place = Folder(options.backup, os.path.join(os.path.dirname(FIXTURE), "notes"))
    assert place.restore("--time", "2027-01-01 07:58:18 UTC")[0] == {b"a": (b"two", 2, 3, 2, 0)}
    assert place.restore("--revision", 5)[0] == {b"a": (b"four", 2, 5, 4, 0)}
    check_says(place.ask("list"), "70c93186 may be the end of another history")
    check_says(place.ask("verify"), "all that list shows can be restored")
    return "the notes of 0.5.0 mean what they did"


def fixture_with_leases(options, _folder):
    """Reads a backup of 0.6.0 in which a lease ID is reused with another TTL. Every later release has to pass this unchanged."""
    backup = Folder(options.backup, os.path.join(os.path.dirname(FIXTURE), "leases"))
    leases = [backup.restore("--revision", revision)[1] for revision in (2, 3, 4)]
    assert leases == [{7: 1000}, {}, {7: 2000}], leases
    check_says(backup.ask("verify"), "all that list shows can be restored")
    return "the leases of 0.6.0 keep their TTLs"


def fixture_with_users(options, _folder):
    """Reads a backup of 0.7.0 in which a user is deleted after revision 3, and no base snapshot follows. Every later release has to
    pass this unchanged.
    """
    backup = Folder(options.backup, os.path.join(os.path.dirname(FIXTURE), "users"))
    assert backup.restore("--revision", 3)[0] == {b"a": (b"before", 2, 3, 2, 0)}
    for words in ((), ("--revision", 4)):
        with tempfile.TemporaryDirectory() as folder:
            check_says(backup.ask("restore", *words, f"{folder}/stale.db", code=1), "--allow-stale-auth", "--revision 3 ")
            assert not os.listdir(folder)
        keys, _, said = backup.restore(*words, "--allow-stale-auth")
        assert keys == {b"a": (b"after", 2, 4, 3, 0)}
        check_says(said, "later changes to them are missing")
    check_says(backup.ask("verify"), "all that list shows can be restored")
    return "the changed users of 0.7.0 are noticed"


if __name__ == "__main__":
    fixtures = (fixture, fixture_with_notes, fixture_with_leases, fixture_with_users)
    backups.run_cases(__doc__, (faults, faults_etcd, rewind, errors, keep, *fixtures))
