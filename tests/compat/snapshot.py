#!/usr/bin/env python3
"""Saves a snapshot of a server, and lets etcd's own tools and servers continue with it.

Usage: snapshot.py --server PATH [--keys N]

etcdctl saves the snapshot while clients put. etcdutl checks it and restores a data directory from it. A real etcd that
is started there has to answer everything as the server did: the same HashKV at several revisions, the same keys and
leases.
"""

import argparse
import json
import os
import sys
import tempfile
import threading

from harness import servers
from harness.client import VERSIONS, Client, fill, put_until, run, what_it_says


def check(server, version, folder):
    etcd, ctl, utl = VERSIONS[version]
    client = Client(server.endpoint)
    revision, file = client.revision(), os.path.join(folder, f"{version}.db")
    expected = what_it_says(client, revision)

    done = threading.Event()
    puts = threading.Thread(target=put_until, args=(Client(server.endpoint), done))
    puts.start()
    try:
        Client(server.endpoint, ctl)("snapshot", "save", file)
    finally:
        done.set()
        puts.join()

    status = json.loads(run(utl, "snapshot", "status", file, "-w", "json"))
    if status["revision"] < revision or status["totalSize"] != os.path.getsize(file) - 32:
        raise RuntimeError(f"etcdutl {version} finds another snapshot: {status} where revision {revision} was")

    data = os.path.join(folder, version)
    run(utl, "snapshot", "restore", file, "--data-dir", data, "--name=default",
        f"--initial-cluster=default={servers.ADVERTISED}", f"--initial-advertise-peer-urls={servers.ADVERTISED}")
    # This reads and writes every page with bbolt itself.
    run(utl, "defrag", "--data-dir", data)
    with servers.Server(etcd, data=data) as restored:
        client = Client(restored.endpoint)
        found = what_it_says(client, revision)
        if found != expected:
            differing = [name for name in expected if found[name] != expected[name]]
            shown = {name: (str(expected[name])[:300], str(found[name])[:300]) for name in differing}
            raise RuntimeError(f"etcd {version} answers otherwise than the server did: {shown}")
        client("put", "after", "x")
        client("del", "k", "--prefix")
        client("compaction", "--physical", str(client.revision()))
    return status


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", required=True, help="the server under test")
    parser.add_argument("--keys", type=int, default=3_000)
    options = parser.parse_args()
    with servers.Server(options.server) as server, tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder:
        fill(Client(server.endpoint), options.keys)
        for version in VERSIONS:
            status = check(server, version, folder)
    print(f"snapshot: restored by etcd {' and '.join(VERSIONS)}, {status['totalKey']} pairs in {status['totalSize']} bytes")


if __name__ == "__main__":
    try:
        main()
    except RuntimeError as error:
        sys.exit(str(error))
