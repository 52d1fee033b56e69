#!/usr/bin/env python3
"""Makes data directories with a released etchd, as fixtures for `tests/crash/released.rs`.

Usage: make.py ETCHD NAME

ETCHD is the released program, and NAME is its version, or up to 0.4 its commit. The results are NAME.tar.gz, a data directory,
and NAME.json, the answers of the release about its content. NAME-auth.tar.gz and NAME-auth.json are made with
authentication on, and the server is killed instead of stopped.

Each directory has a checkpoint with more of the log after it, a compacted history, leases with keys, users with roles,
and a member that was added and never started.

The fixture f66e28b was not made by this script, because that version had neither checkpoints nor the JSON gateway. Its
directory has one key, and its answers are those of 41adab2.

The fixture manifest-3 has a manifest of that version, which a server writes only for gigabytes of data. With that NAME, ETCHD
has to be a build whose MARKS_BYTES_MAX is 0. The script then leaves dead records in the checkpoint.
"""

import base64
import gzip
import io
import json
import pathlib
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.error
import urllib.request

HERE = pathlib.Path(__file__).parent
PORT = 34791
PASSWORD = "released"


def b64(text):
    return base64.b64encode(text.encode()).decode()


def ask(path, body, token=None):
    """Sends a request to the JSON gateway and returns the answer."""
    headers = {"Authorization": token} if token else {}
    request = urllib.request.Request(f"http://127.0.0.1:{PORT}/v3/{path}", json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=30) as answer:
        return json.load(answer)


def start(program, folder, flags):
    client, peer = f"http://127.0.0.1:{PORT}", f"http://127.0.0.1:{PORT + 1}"
    words = ["--name", "released", "--data-dir", folder, "--listen-client-urls", client, "--advertise-client-urls", client]
    words += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", f"released={peer}"]
    server = subprocess.Popen([program, *words, *flags], stderr=subprocess.DEVNULL)
    while True:
        try:
            ask("maintenance/status", {})
            return server
        except (urllib.error.URLError, ConnectionError):
            assert server.poll() is None, "the server ends"
            time.sleep(0.05)


def fill(has_auth, keeps_dead):
    """Writes the content that the test looks for. Returns a token if later requests need one."""
    for lease, ttl in ((11, 100_000_000), (12, 200_000_000)):
        ask("lease/grant", {"ID": lease, "TTL": ttl})
    for number in range(60):
        lease = 11 if number % 10 == 0 else 0
        # The marks of long records are shorter as a list.
        value = f"value {number} " * (200 if keeps_dead and number < 3 else 20)
        ask("kv/put", {"key": b64(f"key/{number % 25:02}"), "value": b64(value), "lease": lease})
    ask("kv/deleterange", {"key": b64("key/03"), "range_end": b64("key/06")})
    ask("kv/compaction", {"revision": 30, "physical": True})
    for role, key, kind in (("reader", "key/", "READ"), ("writer", "own/", "READWRITE")):
        ask("auth/role/add", {"name": role})
        ask("auth/role/grant", {"name": role, "perm": {"permType": kind, "key": b64(key), "range_end": b64(key[:-1] + "0")}})
    for user, role in (("root", "root"), ("anna", "reader"), ("otto", "writer")):
        ask("auth/user/add", {"name": user, "password": PASSWORD})
        ask("auth/user/grant", {"user": user, "role": role})
    # A learner does not vote, so the cluster goes on without it.
    ask("cluster/member/add", {"peerURLs": ["http://127.0.0.1:34799"], "isLearner": True})
    token = None
    if has_auth:
        ask("auth/enable", {})
        token = ask("auth/authenticate", {"name": "root", "password": PASSWORD})["token"]
    if not keeps_dead:
        # Makes a checkpoint.
        ask("maintenance/defragment", {}, token)
    transaction = {"success": [{"request_put": {"key": b64(f"later/{n}"), "value": b64("x")}} for n in range(5)]}
    ask("kv/txn", transaction, token)
    ask("kv/put", {"key": b64("later/leased"), "value": b64("y"), "lease": 12}, token)
    ask("auth/user/delete", {"name": "otto"}, token)
    return token


def questions():
    """The requests whose answers show whether the content is complete."""
    everything = {"key": b64("\0"), "range_end": b64("\0")}
    yield "kv/range", everything
    # The first revision that is there, one before the checkpoint, and the last one.
    for revision in (30, 50, 64):
        yield "kv/range", {**everything, "revision": revision}
    yield "kv/range", {**everything, "revision": 29}
    yield "maintenance/hashkv", {"revision": 0}
    yield "lease/leases", {}
    for lease in (11, 12):
        yield "lease/timetolive", {"ID": lease, "keys": True}
    yield "cluster/member/list", {}
    yield "auth/status", {}
    for path, name in (("auth/user", "anna"), ("auth/user", "root"), ("auth/role", "reader"), ("auth/role", "writer")):
        yield f"{path}/get", {"name" if path == "auth/user" else "role": name}
    yield "auth/user/list", {}
    yield "auth/role/list", {}


def answers(token):
    for path, body in questions():
        try:
            answer = ask(path, body, token)
        except urllib.error.HTTPError as error:
            answer = json.load(error)
        yield {"path": path, "body": body, "answer": answer}


def pack(folder, target):
    """Packs the folder as `data`, without the reserve for a full disk, which has only zeros."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        archive.add(folder, "data", filter=lambda file: None if file.name.endswith("/reserve") else file)
    target.write_bytes(gzip.compress(packed.getvalue(), 9, mtime=0))


def write(name, answered, password=None):
    """Writes the answers, one on each line."""
    lines = ",\n".join(json.dumps(answer, sort_keys=True) for answer in answered)
    (HERE / f"{name}.json").write_text(f'{{"password": {json.dumps(password)}, "answers": [\n{lines}\n]}}\n')


def main():
    program, release = sys.argv[1:]
    keeps_dead = release == "manifest-3"
    for name, has_auth in [(release, False)] + ([] if keeps_dead else [(f"{release}-auth", True)]):
        with tempfile.TemporaryDirectory() as scratch:
            folder = f"{scratch}/data"
            server = start(program, folder, ["--snapshot-count=75"] if keeps_dead else [])
            token = fill(has_auth, keeps_dead)
            answered = list(answers(token))
            server.send_signal(signal.SIGKILL if has_auth else signal.SIGTERM)
            server.wait()
            pack(folder, HERE / f"{name}.tar.gz")
            write(name, answered, PASSWORD if has_auth else None)


if __name__ == "__main__":
    main()
