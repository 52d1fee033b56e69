#!/usr/bin/env python3
"""Kills real members of etcd, and lets etchd continue with their data or with a snapshot of them.

etchd has to answer everything as the member did: the same HashKV at several revisions, the same keys, leases and ids.
The source has to stay unchanged.
"""

import functools
import os
import random
import re
import shutil
import subprocess
import tempfile
import threading
import time
import urllib.error
import urllib.request

from harness import cases, servers
from harness.client import VERSIONS, Client, digest, fill, put_until, run, what_it_says
from harness.waiting import until


def ids(client):
    header = client.json("member", "list")["header"]
    return header["cluster_id"], header["member_id"]


def equal(what, expected, found):
    for name, value in expected.items():
        if found[name] != value:
            raise RuntimeError(f"{what}: {name} differ: {str(value)[:300]} became {str(found[name])[:300]}")


def refused(server, *arguments, says):
    done = subprocess.run([server, "import", *arguments], capture_output=True, text=True, timeout=60, check=False)
    if done.returncode == 0 or says not in done.stderr:
        raise RuntimeError(f"import {' '.join(arguments)} ended with {done.returncode} and without {says!r}: {done.stderr}")


def in_place(server, version, keys, folder):
    """Starts etchd where a killed member ran. It has to give the same answers, and no etcd may serve the old data
    afterwards.
    """
    etcd = VERSIONS[version][0]
    data = os.path.join(folder, f"{version}-in-place")
    with servers.Server(etcd, data=data) as member:
        client = Client(member.endpoint)
        fill(client, keys)
        revision, own_ids = client.revision(), ids(client)
        expected = what_it_says(client, revision)
        member.process.kill()
        member.process.wait()
    before = digest(os.path.join(data, "member"))
    for round_ in range(2):
        with servers.Server(server, data=data) as ours:
            client = Client(ours.endpoint)
            equal(f"etcd {version} taken over, start {round_}", expected, what_it_says(client, revision))
            if ids(client) != own_ids:
                raise RuntimeError(f"the ids of etcd {version} were {own_ids} and are {ids(client)}")
            client("put", "after", "x")
    kept = os.path.join(data, "imported", "member")
    if digest(kept) != before:
        raise RuntimeError(f"the data of etcd {version} was changed")
    flags = servers.ARGUMENTS.format(
        dir=data, client=f"http://127.0.0.1:{servers.free_port()}", peer=f"http://127.0.0.1:{servers.free_port()}",
        advertise=servers.ADVERTISED,
    )  # fmt: skip
    done = subprocess.run([etcd, *flags.split()], capture_output=True, text=True, timeout=60, check=False)
    if done.returncode == 0 or "failed to open database" not in done.stderr:
        raise RuntimeError(f"etcd {version} does not reject the data that etchd has taken over: {done.stderr[-3000:]}")
    member, back = os.path.join(data, "member"), os.path.join(folder, f"back-{version}")
    os.rename(member, back)
    shutil.copytree(kept, member)
    shutil.copytree(os.path.join(back, "etchd"), os.path.join(member, "etchd"))
    done = subprocess.run([server, "--data-dir", data], capture_output=True, text=True, timeout=60, check=False)
    if done.returncode == 0 or "added or modified later" not in done.stderr:
        raise RuntimeError(f"two states were taken for one: {done.stderr}")
    verdict = subprocess.run([server, "inspect", data], capture_output=True, text=True, timeout=60, check=False).stdout
    if "added or modified later" not in verdict:
        raise RuntimeError(f"inspect does not say what a start does: {verdict}")
    # Now `member` is a copy of etcd's own, as after a restore by a runbook.
    shutil.rmtree(os.path.join(member, "etchd"))
    with servers.Server(server, data=data) as ours:
        client = Client(ours.endpoint)
        equal(f"etcd {version} taken over again", expected, what_it_says(client, revision))
        if "after" in client("get", "after"):
            raise RuntimeError("the data that was replaced is served")
    shutil.rmtree(os.path.join(member, "etchd"))
    done = subprocess.run([server, "--data-dir", data], capture_output=True, text=True, timeout=60, check=False)
    if done.returncode == 0 or "is missing" not in done.stderr:
        raise RuntimeError(f"a start without the data that was taken over: {done.stderr}")


def killed_with_log(data, log, keys):
    """Fills an etcd that has the flag `log`, and kills it. Returns its revision and what it said there."""
    with servers.Server(VERSIONS["newest"][0], log, data=data) as member:
        client = Client(member.endpoint)
        fill(client, keys)
        revision = client.revision()
        return revision, what_it_says(client, revision)


def log_elsewhere(server, keys, folder):
    """Starts etchd where a killed member with a separate log directory ran, and then goes back to the old etcd."""
    etcd, data = VERSIONS["newest"][0], os.path.join(folder, "elsewhere")
    log = f"--wal-dir={data}-log"
    revision, expected = killed_with_log(data, log, keys)
    before = digest(os.path.join(data, "member"))
    for round_ in range(2):
        with servers.Server(server, log, data=data) as ours:
            equal(f"a log elsewhere, start {round_}", expected, what_it_says(Client(ours.endpoint), revision))
            Client(ours.endpoint)("put", "after", "x")
    os.rename(os.path.join(data, "member"), data + "-note")
    os.rename(os.path.join(data, "imported", "member"), os.path.join(data, "member"))
    os.rename(data + "-log", data + "-own-log")
    os.rename(os.path.join(data + "-own-log", "imported"), data + "-log")
    if digest(os.path.join(data, "member")) != before:
        raise RuntimeError("the data of an etcd with a log elsewhere was changed")
    with servers.Server(etcd, log, data=data) as member:
        client = Client(member.endpoint)
        equal("etcd again", expected, what_it_says(client, revision))
        if "after" in client("get", "after"):
            raise RuntimeError("etcd has what was written after it")


def log_in_member(server, keys, folder):
    """Starts etchd where a killed member ran whose --wal-dir names a folder in its data directory."""
    for name in "wal", "log":
        data = os.path.join(folder, f"in-member-{name}")
        log = f"--wal-dir={data}/member/{name}"
        revision, expected = killed_with_log(data, log, keys)
        for round_ in range(2):
            with servers.Server(server, log, data=data) as ours:
                equal(f"a log in member/{name}, start {round_}", expected, what_it_says(Client(ours.endpoint), revision))


# The amount of data after which an import records its progress (src/stdx/limits.rs), and the largest segments that may be
# written beyond that.
STEP_BYTES, AHEAD_BYTES = 32 << 20, 3 * (8 << 20)


def probe(endpoint, path):
    """Returns the status code that a probe gets, or None if there is no answer."""
    try:
        with urllib.request.urlopen(f"http://{endpoint}{path}", timeout=5) as answer:
            return answer.status
    except urllib.error.HTTPError as error:
        return error.code
    except OSError:
        return None


class Killed:
    """A data directory of etcd that etchd imports while it is killed again and again."""

    def __init__(self, server, data):
        self.server, self.data, self.log = server, data, data + ".log"
        self.written = os.path.join(data, "member", "unfinished-takeover", "unfinished-import", "etchd", "data")
        self.kept, self.unready = 0, False

    def is_done(self):
        return os.path.exists(os.path.join(self.data, "member", "etchd"))

    def source(self):
        return [digest(os.path.join(self.data, "member", name)) for name in ("snap", "wal")]

    def names(self):
        return os.listdir(self.written) if os.path.exists(self.written) else []

    def step(self):
        """Returns the time at which the last manifest was written."""
        manifest = os.path.join(self.written, "0000000000000001.checkpoint")
        return os.stat(manifest).st_mtime_ns if os.path.exists(manifest) else 0

    def start_and_kill(self):
        """Kills the server some time after its next step of progress. Returns what it had logged about the import."""
        endpoint, step = f"127.0.0.1:{servers.free_port()}", self.step()
        urls = [f"--{kind}-client-urls=http://{endpoint}" for kind in ("listen", "advertise")]
        urls.append(f"--listen-peer-urls=http://127.0.0.1:{servers.free_port()}")
        with open(self.log, "wb") as log:
            process = subprocess.Popen(
                [self.server, "--data-dir", self.data, *urls], stdout=log, stderr=log, preexec_fn=servers.die_with_parent
            )

        def has_progressed():
            self.unready |= (probe(endpoint, "/readyz"), probe(endpoint, "/livez")) == (503, 200)
            return self.step() != step or self.is_done() or process.poll() is not None

        try:
            until("a step of the import", has_progressed, pause=0.002)
            time.sleep(random.random() / 20)
            code = process.poll()
        finally:
            process.kill()
            process.wait()
        with open(self.log, encoding="utf-8") as log:
            text = log.read()
        assert code is None, f"the server exited with {code}:\n{text[-3000:]}"
        return text

    def round(self):
        """Runs the server once. It has to continue where the last run was killed, except for one step."""
        there = sum(os.path.getsize(os.path.join(self.written, name)) for name in self.names() if name.endswith(".records"))
        found = re.search(r'"mib":(\d+)', self.start_and_kill())
        kept = int(found[1]) + 1 << 20 if found else 0
        if kept < self.kept or there - kept > STEP_BYTES + AHEAD_BYTES:
            raise RuntimeError(f"an import had written {there} bytes, and the next one goes on behind {kept}")
        self.kept = kept


def history(endpoint, revision):
    """Returns the hashes at some revisions. There is too much data to compare it key by key."""
    client = Client(endpoint)
    client.command.append("--command-timeout=60s")
    return {"hashes": [client.hash(at) for at in (revision, revision - 1, revision - 100)]}


def killed(server, keys, folder):
    """Kills etchd during an import. It has to continue where it was. If the source has changed, it has to start again."""
    etcd, data = VERSIONS["newest"][0], os.path.join(folder, "killed")
    with servers.Server(etcd, "--max-request-bytes=2000000", data=data) as member:
        client = Client(member.endpoint)
        fill(client, keys)
        # About 300 MB, of which two runs import only a part.
        for number in range(170):
            client("put", f"large {number % 150}", text=random.randbytes(900_000).hex())
    ours = Killed(server, data)
    before = ours.source()
    for _ in range(2):
        ours.round()
    if ours.is_done() or ours.kept < STEP_BYTES or ours.source() != before:
        raise RuntimeError(f"after two kills {ours.kept} bytes are kept, done: {ours.is_done()}, or the source was changed")
    with servers.Server(etcd, data=data) as member:
        client = Client(member.endpoint)
        client("put", "later", "x")
        revision = client.revision()
        expected = history(member.endpoint, revision)
    if "importing from scratch" not in ours.start_and_kill():
        raise RuntimeError("an import went on with another state of its source")
    ours.kept, rounds = 0, 0
    while not ours.is_done():
        ours.round()
        rounds += 1
    if not ours.unready:
        raise RuntimeError("no probe was told that the server lives and is not ready")
    with servers.Server(server, data=data) as member:
        equal(f"an import that was killed {rounds} times", expected, history(member.endpoint, revision))


def import_of(server, version, keys, folder):
    """Kills a member while clients put, and imports its data."""
    etcd, _, utl = VERSIONS[version]
    source, new = os.path.join(folder, version), os.path.join(folder, f"{version}-new")
    done = threading.Event()
    with servers.Server(etcd, "--snapshot-count=100", data=source) as member:
        client = Client(member.endpoint)
        fill(client, keys)
        revision, own_ids = client.revision(), ids(client)
        expected = what_it_says(client, revision)
        snapshot = os.path.join(folder, f"{version}.db")
        client("snapshot", "save", snapshot)
        refused(server, source, "--data-dir", new, says="in use by a running etcd")
        puts = threading.Thread(target=quietly, args=(put_until, client, done))
        puts.start()
        until("twenty puts", lambda: client.revision() >= revision + 20)
        acknowledged = client.revision()
        member.process.kill()
        member.process.wait()
        done.set()
        puts.join()
    before = digest(source)
    run(server, "import", source, "--data-dir", new)
    if digest(source) != before:
        raise RuntimeError(f"the data of etcd {version} was changed")
    with servers.Server(server, data=new) as ours:
        client = Client(ours.endpoint)
        equal(f"etcd {version} imported", expected, what_it_says(client, revision))
        if client.revision() < acknowledged or ids(client) != own_ids:
            raise RuntimeError(f"etcd {version} was at revision {acknowledged} and is {ids(client)} at {client.revision()} now")
        client("put", "after", "x")
    refused(server, source, "--data-dir", new, says="is not empty")
    refused(server, source, "--data-dir", os.path.join(source, "new"), says="is inside ")

    # The member itself has to have the same data after a restart.
    with servers.Server(etcd, data=source) as member, servers.Server(server, data=new) as ours:
        both = [Client(member.endpoint), Client(ours.endpoint)]
        last = both[0].revision()
        equal(f"etcd {version} started again", what_it_says(both[0], last), what_it_says(both[1], last))
    restore_of(server, etcd, utl, snapshot, expected, revision)


def quietly(function, *arguments):
    """Calls a function that talks to a server which is being killed, and ignores the resulting error."""
    try:
        function(*arguments)
    except RuntimeError:
        pass


def restore_of(server, etcd, utl, snapshot, expected, revision):
    """Restores a new cluster from a snapshot, and compares it with one that etcdutl has restored."""
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder:
        data = [os.path.join(folder, name) for name in ("theirs", "ours")]
        flags = ["--name=default", f"--initial-cluster=default={servers.ADVERTISED}",
                 f"--initial-advertise-peer-urls={servers.ADVERTISED}", "--initial-cluster-token=again"]
        run(utl, "snapshot", "restore", snapshot, "--data-dir", data[0], *flags)
        run(server, "import", snapshot, "--data-dir", data[1], *flags)
        with servers.Server(etcd, data=data[0]) as theirs, servers.Server(server, data=data[1]) as ours:
            clients = [Client(theirs.endpoint), Client(ours.endpoint)]
            equal("a restored snapshot", expected, what_it_says(clients[1], revision))
            if ids(clients[0]) != ids(clients[1]):
                raise RuntimeError(f"etcdutl made {ids(clients[0])}, etchd {ids(clients[1])}")
    if "3.5" in etcd:
        return
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder:
        data = [os.path.join(folder, name) for name in ("theirs", "ours")]
        flags = ["--bump-revision=1000", "--mark-compacted"]
        run(utl, "snapshot", "restore", snapshot, "--data-dir", data[0], *flags)
        run(server, "import", snapshot, "--data-dir", data[1], *flags)
        with servers.Server(etcd, data=data[0]) as theirs, servers.Server(server, data=data[1]) as ours:
            clients = [Client(theirs.endpoint), Client(ours.endpoint)]
            last = revision + 1000
            equal("a raised revision", {"hash": clients[0].hash(last)}, {"hash": clients[1].hash(last)})
            for client in clients:
                if client.revision() != last:
                    raise RuntimeError(f"revision {revision} was raised to {client.revision()}")
                watch = subprocess.run(
                    [*client.command, "watch", "often", f"--rev={revision}"], capture_output=True, text=True, timeout=20, check=False
                )
                if "required revision has been compacted" not in watch.stderr:
                    raise RuntimeError(f"a watcher of the former life is told: {watch.stdout}{watch.stderr}")


def check_users(where, endpoint):
    """Checks that users can log in and have the permissions that they had."""
    ann, root = Client(endpoint), Client(endpoint)
    ann.command.append("--user=ann:a")
    root.command.append("--user=root:r")
    names = root("user", "list").split()
    if "1" not in ann("get", "a") or names != ["ann", "root"]:
        raise RuntimeError(f"{where}: ann does not see her key, or the users are {names}")
    for client, says in ((ann, "permission denied"), (Client(endpoint), "user name is empty")):
        done = subprocess.run([*client.command, "put", "a", "2"], capture_output=True, text=True, timeout=60, check=False)
        if done.returncode == 0 or says not in done.stderr:
            raise RuntimeError(f"{where}: a put that is not allowed ended with {done.returncode}: {done.stderr}")
    return root


def with_users(server, version, folder):
    """Users, roles and permissions survive the import, and return to etcd in a snapshot."""
    etcd, _, utl = VERSIONS[version]
    data, back, file = (os.path.join(folder, f"{version}-{name}") for name in ("users", "back", "users.db"))
    with servers.Server(etcd, "--bcrypt-cost=4", data=data) as member:
        client = Client(member.endpoint)
        for words in ("put a 1", "user add root:r", "user add ann:a", "role add reader", "role grant-permission reader read a",
                      "user grant-role ann reader", "user grant-role root root", "auth enable"):
            client(*words.split())
        check_users(f"etcd {version}", member.endpoint)
        member.process.kill()
        member.process.wait()
    for round_ in range(2):
        with servers.Server(server, data=data) as ours:
            check_users(f"users of etcd {version} taken over, start {round_}", ours.endpoint)("snapshot", "save", file)
    run(utl, "snapshot", "restore", file, "--data-dir", back)
    with servers.Server(etcd, data=back) as member:
        check_users(f"etcd {version} again", member.endpoint)


def rejections(server, folder):
    refused(server, folder, "--data-dir", os.path.join(folder, "x"), says="no etcd data found")
    junk = os.path.join(folder, "junk")
    with open(junk, "wb") as file:
        file.write(b"x" * 10_000)
    refused(server, junk, "--data-dir", os.path.join(folder, "x"), says="no checksum")
    refused(server, junk, "--data-dir", os.path.join(folder, "x"), "--skip-hash-check", says="not a bbolt database")


def in_directory(case, *arguments):
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as directory:
        case(*arguments, directory)


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--keys", type=int, default=1_000)
    options = parser.parse_args()
    random.seed(options.seed)

    server, keys, calls = options.server, options.keys, {}
    for version in VERSIONS:
        calls[f"import-{version}"] = import_of, server, version, keys
        calls[f"in_place-{version}"] = in_place, server, version, keys
        calls[f"users-{version}"] = with_users, server, version
    calls |= {case.__name__: (case, server, keys) for case in (log_elsewhere, log_in_member, killed)}
    calls["rejections"] = rejections, server
    cases.run(options, {name: functools.partial(in_directory, *call) for name, call in calls.items()})


if __name__ == "__main__":
    main()
