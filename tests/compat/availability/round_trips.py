"""Writes at a follower of three distant members, and checks that the leader shows the write at once.

Such a follower acknowledges a write before the leader knows of its commit.
"""

import base64
import functools
import itertools
import json

from harness import cases
from harness.clusters import Cluster
from harness.json_api import encode
from harness.relays import Relay
from harness.waiting import until

# Seconds in each direction. A request to the leader usually overtakes the follower's acknowledgement.
DELAY = 0.1
LEASE = 7
ROUNDS = 3


def call(member, path, **request):
    """Returns the messages of a response."""
    with member.open(f"/v3/{path}", json.dumps(request).encode()) as response:
        return [json.loads(line) for line in response]


def get(leader, key, _revision, **options):
    return "kvs" in call(leader, "kv/range", key=encode(key), **options)[0]


def snapshot(leader, key, _revision):
    parts = (message["result"].get("blob", "") for message in call(leader, "maintenance/snapshot"))
    return key.encode() in b"".join(map(base64.b64decode, parts))


def hash_kv(leader, _key, revision):
    return int(call(leader, "maintenance/hashkv")[0]["hash_revision"]) >= revision


def lease_keys(leader, key, _revision):
    return encode(key) in call(leader, "lease/timetolive", ID=LEASE, keys=True)[0].get("keys", [])


def leader_has_writes(server):
    cluster = Cluster(server, server, server, flags=["--election-timeout=3000"])
    for member in cluster.members:
        scheme, _, port = member.peer.split(":")
        member.extra.append(f"--listen-peer-urls={member.peer}")
        member.peer = f"{scheme}://127.0.0.1:{Relay('127.0.0.1', ('127.0.0.1', int(port)), DELAY).address[1]}"

    with cluster:
        leader = cluster.await_leader()
        follower = next(member for member in cluster.members if member is not leader)
        call(leader, "lease/grant", ID=LEASE, TTL=600)
        keys = (f"/written/{number:04}" for number in itertools.count())

        def shows_next_write(read):
            key = next(keys)
            response = call(follower, "kv/put", key=encode(key), lease=LEASE)[0]
            return read(leader, key, int(response["header"]["revision"]))

        until("the follower to be ahead of the leader", lambda: not shows_next_write(functools.partial(get, serializable=True)))
        for read in [get, snapshot, hash_kv, lease_keys] * ROUNDS:
            assert shows_next_write(read), f"{read.__name__} at the leader lacks an acknowledged write"


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, {"leader_has_writes": leader_has_writes}, options.server)


if __name__ == "__main__":
    main()
