"""A client that uses etcdctl, the data that tests write with it, and what they compare afterwards."""

import hashlib
import json
import os
import subprocess

from harness import servers

VERSIONS = {
    "newest": (servers.ETCD, servers.ETCDCTL, os.path.join(servers.ORACLES, "bin", "etcdutl")),
    "3.5.1": (servers.ETCD_OLD, servers.ETCDCTL_OLD, os.path.join(servers.ORACLES, "etcd-3.5", "etcdutl")),
}


def run(*command, text=None):
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=120, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)[:300]} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


class Client:
    def __init__(self, endpoint, ctl=servers.ETCDCTL):
        self.command = [ctl, "--endpoints", endpoint]

    def __call__(self, *arguments, text=None):
        return run(*self.command, *arguments, text=text)

    def json(self, *arguments):
        return json.loads(self(*arguments, "-w", "json"))

    def revision(self):
        return self.json("get", "up")["header"]["revision"]

    def hash(self, revision):
        answer = self.json("endpoint", "hashkv", f"--rev={revision}")[0]["HashKV"]
        return answer["hash"], answer["compact_revision"]


def fill(client, keys):
    """Writes many small keys, some large ones, deletions, a compaction at one of them, leases, and revisions with many
    changes.
    """
    # One process for each key would take too long, so 100 puts share a transaction.
    for first in range(0, keys, 100):
        puts = "".join(f'put "k{n:07}" "{"v" * (n % 211)}"\n' for n in range(first, first + 100))
        client("txn", text=f"\n{puts}\n\n")
    for size in (5_000, 70_000, 1_200_000):
        client("put", f"large {size}", text="x" * size)
    client("del", "k00001", "--prefix")
    for n in range(5):
        client("put", "often", str(n))
    client("del", "often")
    client("compaction", str(client.revision()))
    client("put", "often", "again")
    lease = client("lease", "grant", "3000").split()[1]
    client("put", "leased", "x", f"--lease={lease}")
    client("del", "k00002", "--prefix")
    client("put", "last", "x")


def put_until(client, done):
    number = 0
    while not done.is_set():
        client("put", "meanwhile", str(number))
        number += 1


def what_it_says(client, revision):
    """Returns everything that a client can see at a revision."""
    return {
        "keys": client.json("get", "", "--prefix", f"--rev={revision}")["kvs"],
        "hashes": [client.hash(at) for at in (revision, revision - 1, revision - 3)],
        "leases": sorted(client("lease", "list").split()),
    }


def digest(folder):
    """Returns a hash of the names, sizes and contents of all files in a folder."""
    sum_of = hashlib.sha256()
    for path, _, files in sorted(os.walk(folder)):
        for name in sorted(files):
            with open(os.path.join(path, name), "rb") as file:
                sum_of.update(f"{os.path.relpath(path, folder)}/{name}\n".encode() + hashlib.file_digest(file, "sha256").digest())
    return sum_of.hexdigest()
