"""Tries `etchd top --cluster` on a cluster with members of every kind, which then fills its quota and loses its leader.
"""

import json
import subprocess

from harness import cases, servers
from harness.clusters import Cluster
from harness.waiting import PATIENCE, until

# With a shorter election timeout, a stall of the machine would show as a missing leader.
FLAGS = [
    "--quota-backend-bytes=1048576", "--election-timeout=3000", "--strict-reconfig-check=false", "--max-learners=2",
]  # fmt: skip
KEY = "/größe/東京\u202e/key"


def expect(holds, *shown):
    assert holds, " ".join(map(str, shown))


def top(binary, asked, *more):
    command = [binary, "top", "--cluster", "--endpoints", ",".join(member.endpoint for member in asked), *more]
    return subprocess.run(command, capture_output=True, encoding="utf-8", timeout=PATIENCE, check=False)


def members(binary, *asked):
    """Returns the members by their names, and the exit code."""
    done = top(binary, asked, "-w", "json", "--window=minute")
    expect(done.stdout, done)
    return {member["name"]: member for member in json.loads(done.stdout)["members"]}, done.returncode


def mixed_cluster(binary):
    with Cluster(binary, servers.ETCD, flags=FLAGS) as cluster:
        own, etcd = cluster.members
        learner = cluster.join(binary, "m2", FLAGS, promotes=False)
        cluster.ctl("member", "add", "absent", "--learner", f"--peer-urls=http://127.0.0.1:{servers.free_port()}", endpoints=[own])
        for asked in (own, etcd, learner):
            until("the new members", lambda asked=asked: list(members(binary, asked)[0]) == ["m0", "m1", "m2", ""])
            found, code = members(binary, asked)
            kinds = [(member.get("server"), member.get("is_learner"), member.get("troubles")) for member in found.values()]
            expect(kinds == [("etchd", False, []), ("etcd", False, []), ("etchd", True, []), (None, None, None)], found)
            expect(code == 0 and found[""]["error"] == "not started yet" and found["m0"]["is_leader"] != found["m1"]["is_leader"], found)

        def is_full():
            is_written = cluster.ctl("put", KEY, text="x" * 400_000, endpoints=[own], check=False)
            return not is_written and "NOSPACE" in cluster.ctl("alarm", "list", endpoints=[own])

        until("the quota", is_full)
        cluster.check_rejects("database space exceeded", "put", KEY, text="x" * 400_000, endpoints=[own])
        until("the alarm everywhere", lambda: sum(m.get("troubles") == ["NOSPACE"] for m in members(binary, own)[0].values()) == 3)
        before = until("an error", lambda: (m := members(binary, own)[0]["m0"])["errors_per_second"] > 0 and m)
        expect(400_000 < before["size_bytes"] and before["quota_bytes"] == 1 << 20, before)
        table = top(binary, [own]).stdout
        expect("(learner, NOSPACE)" in table and "! NOSPACE: " in table and "/größe/東京\\xe2\\x80\\xae/" in table, table)

        etcd.kill()
        until("no leader", lambda: members(binary, etcd, own)[0]["m0"]["troubles"] == ["NO LEADER", "NOSPACE"])
        found, code = members(binary, own)
        expect(code == 1 and found["m1"]["error"] == "connection refused", found)
        done = top(binary, [etcd])
        expect((done.returncode, done.stderr) == (1, f"{etcd.endpoint}: connection refused\n"), done)
    return "it finds all members, and names an alarm and a missing leader"


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, [mixed_cluster], options.server)


if __name__ == "__main__":
    main()
