#!/usr/bin/env python3
"""Tests takeovers and installer habits that etchd has to refuse or explain.

Usage: takeover.py --server PATH
"""

import argparse
import json
import os
import pathlib
import shutil
import signal
import urllib.request

from harness import servers
from harness.clusters import PATIENCE, Cluster
from harness.in_place import QUICK, contents, copy, run, start, stop

V2 = "--enable-v2=true"


def refusal(member, server, *flags):
    """Returns the last log line of a start that has to fail, change nothing, and log nothing at level fatal."""
    before, words = contents(member.data), [server, *member.command[1:], *flags]
    assert run([*words, "--check"])[0] == 1
    code, output = run([*words, "--log-level=fatal"])
    assert code == 1 and contents(member.data) == before, output
    last = output.splitlines()[-1]
    assert json.loads(last)["level"] == "error", output
    return last


def put_v2(member):
    request = urllib.request.Request(f"{member.client}/v2/keys/service/key", b"value=1", method="PUT")
    urllib.request.urlopen(request, timeout=PATIENCE).close()


def v2_keys(server):
    # The key is in the WAL the first time, and in a Raft snapshot the second time.
    for count, override in ((100_000, "write-only-drop-data"), (2, "write-only-skip-check")):
        with Cluster(servers.ETCD_OLD, flags=(*QUICK, V2, f"--snapshot-count={count}")) as cluster:
            member = cluster.members[0]
            put_v2(member)
            for _ in range(6):
                cluster.ctl("put", "v3", "kept")
            stop(member)
            member.command.remove(V2)
            assert "v2 keys" in refusal(member, server)
            code, output = run([server, "import", member.data, f"--data-dir={cluster.folder}/imported"])
            assert code == 0 and "v2 keys" in output, output
            assert start(member, server, f"--v2-deprecation={override}") and "kept" in cluster.ctl("get", "v3")


def replicated_v2_keys(server):
    for by_snapshot in (False, True):
        with Cluster(servers.ETCD_OLD, flags=(V2, f"--snapshot-count={2 if by_snapshot else 100_000}")) as cluster:
            put_v2(cluster.members[0])
            for _ in range(6):
                cluster.ctl("put", "v3", "kept")
            log = cluster.join(server, "new", promotes=False).log()
            assert ("installed a snapshot" in log) == by_snapshot and log.count("dropping v2 keys") == 1, log


def rke2(server):
    cluster = Cluster(servers.ETCD, flags=QUICK)
    member = cluster.members[0]
    member.folder, member.name = f"{cluster.folder}/custom/server/db", "etcd"
    with cluster:
        cluster.ctl("put", "rke2/apiaddresses", "an external datastore has this key, too")
        stop(member)
        name = pathlib.Path(member.data, "name")
        name.write_text("node-1a2b3c4d")
        assert "--datastore-endpoint" in refusal(member, server)
        name.unlink()
        assert start(member, server) and "RKE2" not in member.log()
        stop(member)
        name.write_text("node-1a2b3c4d")
        assert start(member, server) and "RKE2 manages this data directory" in member.log()


def killed(server):
    """Installers put etcd back after a failed start. It must then have all data or refuse, and etchd must be able to go on."""
    if not shutil.which("strace"):
        return servers.skip("interrupting a takeover needs strace")
    for is_symlink in (False, True):
        cluster = Cluster(servers.ETCD, flags=QUICK)
        member = cluster.members[0]
        member.folder, original, left = (f"{cluster.folder}/{name}" for name in ("disk", "original", "left"))
        with cluster:
            cluster.ctl("put", "key", "kept")
            stop(member)
            if is_symlink:
                os.rename(f"{member.data}/member", f"{member.folder}/volume")
                os.symlink("../volume", f"{member.data}/member")
            copy(member.folder, original)
            outcomes, seen = set(), []
            for number in range(1, 100):
                copy(original, member.folder)
                strace = ["strace", "-o", os.devnull, "-e", "trace=fsync", "-e", f"inject=fsync:signal=KILL:when={number}"]
                assert run([*strace, server, *member.command[1:]])[0] == -signal.SIGKILL
                if os.path.exists(f"{member.data}/member/etchd"):
                    break
                names = sorted(pathlib.Path(member.folder).rglob("*"))
                if not os.path.exists(f"{member.data}/etchd") or names in seen:
                    continue
                seen.append(names)
                copy(member.folder, left)
                for binary in (servers.ETCD, server):
                    copy(left, member.folder)
                    outcomes.add((binary, serves := start(member, binary)))
                    assert not serves or "kept" in cluster.ctl("get", "key"), f"{binary} is empty after fsync {number}"
                    member.kill()
                assert sorted(os.listdir(member.data)) == ["imported", "member"]
                assert sorted(os.listdir(f"{member.data}/imported/member")) == ["snap", "wal"]
            assert outcomes == {(servers.ETCD, True), (servers.ETCD, False), (server, True)}, outcomes
    return None


def mistakes(server):
    with Cluster(server, flags=QUICK) as cluster:
        member, snapshot = cluster.members[0], f"{cluster.folder}/saved.db"
        for _ in range(2):
            assert run([server, "get", "key", f"--endpoints={member.peer}"])[0] == 1
        cluster.until("a warning", lambda: member.log().count("client at the peer port") == 1)
        cluster.ctl("snapshot", "save", snapshot)
        stop(member)
        shutil.rmtree(f"{member.data}/member")
        assert not os.listdir(member.data)
        os.makedirs(f"{member.data}/member/snap")
        shutil.copy(snapshot, f"{member.data}/member/snap/db")
        line = refusal(member, server)
        assert "is a snapshot" in line and "etchd import" in line and "--wal-dir" not in line, line
    with Cluster(server, flags=QUICK, secure=True) as cluster:
        stop(cluster.members[0])
        line = refusal(cluster.members[0], server, "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384")
        assert "--cipher-suites" in line and "PEM" not in line, line


CASES = {case.__name__: case for case in (v2_keys, replicated_v2_keys, rke2, killed, mistakes)}


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", required=True, type=os.path.abspath, help="the server under test")
    parser.add_argument("--only", default=",".join(CASES), help="default: %(default)s")
    options = parser.parse_args()
    for name in options.only.split(","):
        CASES[name](options.server)
    print(f"passed: {options.only}")


if __name__ == "__main__":
    main()
