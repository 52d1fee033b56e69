#!/usr/bin/env python3
"""Saves a snapshot of a server, and lets etcd's own tools and servers continue with it.

etcdctl saves the snapshot while clients put. etcdutl checks it and restores a data directory from it. A real etcd that
is started there has to answer everything as the server did: the same HashKV at several revisions, the same keys and
leases.
"""

import json
import os
import tempfile

from harness import cases, servers
from harness.client import VERSIONS, Client, fill, run, what_it_says
from harness.clusters import repeated
from harness.waiting import PATIENCE


def patient(endpoint, ctl=servers.ETCDCTL):
    """Returns a client that outlasts a stall of the machine. etcdctl's own timeout is five seconds."""
    client = Client(endpoint, ctl)
    client.command.append(f"--command-timeout={PATIENCE}s")
    return client


def check(server, version, folder):
    etcd, ctl, utl = VERSIONS[version]
    client = patient(server.endpoint)
    revision, file = client.revision(), os.path.join(folder, f"{version}.db")
    expected = what_it_says(client, revision)

    with repeated(lambda: client("put", "meanwhile", "x")):
        patient(server.endpoint, ctl)("snapshot", "save", file)

    status = json.loads(run(utl, "snapshot", "status", file, "-w", "json"))
    if status["revision"] < revision or status["totalSize"] != os.path.getsize(file) - 32:
        raise RuntimeError(f"etcdutl {version} finds another snapshot: {status} where revision {revision} was")

    data = os.path.join(folder, version)
    run(utl, "snapshot", "restore", file, "--data-dir", data, "--name=default",
        f"--initial-cluster=default={servers.ADVERTISED}", f"--initial-advertise-peer-urls={servers.ADVERTISED}")
    # This reads and writes every page with bbolt itself.
    run(utl, "defrag", "--data-dir", data)
    with servers.Server(etcd, data=data) as restored:
        client = patient(restored.endpoint)
        found = what_it_says(client, revision)
        if found != expected:
            differing = [name for name in expected if found[name] != expected[name]]
            shown = {name: (str(expected[name])[:300], str(found[name])[:300]) for name in differing}
            raise RuntimeError(f"etcd {version} answers otherwise than the server did: {shown}")
        client("put", "after", "x")
        client("del", "k", "--prefix")
        client("compaction", "--physical", str(client.revision()))
    return status


def restore(options):
    with servers.Server(options.server) as server, tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder:
        fill(patient(server.endpoint), options.keys)
        for version in VERSIONS:
            status = check(server, version, folder)
    return f"restored by etcd {' and '.join(VERSIONS)}, {status['totalKey']} pairs in {status['totalSize']} bytes"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--keys", type=int, default=3_000)
    options = parser.parse_args()
    cases.run(options, [restore], options)


if __name__ == "__main__":
    main()
