#!/usr/bin/env python3
"""Kills a server that mirrors its log several times while clients put. Then a real etcd continues with the mirror.

etcd reads the log from its first entry on, and has to answer everything as the server did: the same HashKV at several
revisions, the same keys and leases.
"""

import base64
import itertools
import os
import random
import shutil
import tempfile
import threading
import time

from harness import cases, servers
from harness.client import Client, fill, what_it_says
from harness.waiting import until


def put_until_killed(client, life, acknowledged):
    for number in itertools.count():
        key = f"put {number} of life {life}"
        try:
            client("put", key, "x")
        except RuntimeError:
            return
        acknowledged.append(key)


def killed_at_work(server, data, life):
    """Returns the puts that a server acknowledged before it was killed."""
    acknowledged = []
    with servers.Server(server, "--mirror-wal", "--snapshot-count=50", data=data) as running:
        puts = threading.Thread(target=put_until_killed, args=(Client(running.endpoint), life, acknowledged))
        puts.start()
        until("the first put", lambda: acknowledged or not puts.is_alive())
        time.sleep(random.uniform(0.5, 1.5))
        assert puts.is_alive(), f"a put failed before the kill:\n{running.log()}"
        running.process.kill()
        running.process.wait()
        puts.join()
    return acknowledged


def kills(options):
    random.seed(options.seed)
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder:
        data, copy = os.path.join(folder, "data"), os.path.join(folder, "copy")
        with servers.Server(options.server, "--mirror-wal", data=data) as server:
            fill(Client(server.endpoint), options.keys)
        acknowledged = [key for life in range(options.kills) for key in killed_at_work(options.server, data, life)]
        with servers.Server(options.server, "--mirror-wal", data=data) as server:
            client = Client(server.endpoint)
            revision = client.revision()
            expected = what_it_says(client, revision)
        shutil.copytree(os.path.join(data, "member", "wal"), os.path.join(copy, "member", "wal"))
        with servers.Server(servers.ETCD, data=copy) as etcd:
            found = what_it_says(Client(etcd.endpoint), revision)
        for name, value in expected.items():
            if found[name] != value:
                ours, theirs = str(value)[:300], str(found[name])[:300]
                raise RuntimeError(f"{name} are {ours}, and {theirs} for etcd with the mirror")
        keys = {base64.b64decode(pair["key"]).decode() for pair in found["keys"]}
        if not acknowledged or not keys.issuperset(acknowledged):
            lost = sorted(set(acknowledged) - keys)
            raise RuntimeError(f"of {len(acknowledged)} acknowledged puts these are gone: {lost}")
    return f"etcd has the same {len(keys)} keys, {len(acknowledged)} of them put between {options.kills} kills"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--keys", type=int, default=1_000)
    parser.add_argument("--kills", type=int, default=4)
    options = parser.parse_args()
    cases.run(options, [kills], options)


if __name__ == "__main__":
    main()
