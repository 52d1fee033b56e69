"""Tests takeovers and installer habits that etchd has to refuse or explain.

Usage: takeover.py --server PATH
"""

import argparse
import json
import os
import pathlib
import shutil
import urllib.request

from harness import servers
from harness.clusters import Cluster, Member
from harness.in_place import QUICK, contents, run, start, stop
from harness.waiting import PATIENCE, until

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
            words = [server, "import", member.data, f"--data-dir={cluster.folder}/imported"]
            code, output = run(words)
            assert code == 1 and "v2 keys" in output and not os.path.exists(f"{cluster.folder}/imported"), output
            assert run([*words, f"--v2-deprecation={override}"])[0] == 0
            assert start(member, server, f"--v2-deprecation={override}") and "kept" in cluster.ctl("get", "v3")


def replicated_v2_keys(server):
    for by_snapshot in (False, True):
        with Cluster(servers.ETCD_OLD, flags=(V2, f"--snapshot-count={2 if by_snapshot else 100_000}")) as cluster:
            put_v2(cluster.members[0])
            for _ in range(6):
                cluster.ctl("put", "v3", "kept")
            new = Member(cluster, server, "new", ())
            cluster.ctl("member", "add", new.name, "--learner", f"--peer-urls={new.peer}")
            new.start("existing", [*cluster.members, new])
            try:
                assert new.process.wait(PATIENCE) == 1 and "v2 keys" in new.log() and not os.path.exists(new.data), new.log()
                assert start(new, server, "--v2-deprecation=write-only-drop-data")
                log = new.log()
                assert ("installed a snapshot" in log) == by_snapshot and log.count("dropping v2 keys") == 1, log
            finally:
                new.kill()


def downgrading(server):
    with Cluster(*[servers.ETCD] * 3) as cluster:
        member = cluster.members[0]
        until("a downgrade", lambda: cluster.ctl("downgrade", "enable", "3.6", check=False))
        cluster.ctl("put", "key", "value")
        stop(member)
        assert "downgrade" in refusal(member, server)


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


def mistakes(server):
    with Cluster(server, flags=QUICK) as cluster:
        member, snapshot = cluster.members[0], f"{cluster.folder}/saved.db"
        for _ in range(2):
            assert run([server, "get", "key", f"--endpoints={member.peer}"])[0] == 1
        until("a warning", lambda: member.log().count("client at the peer port") == 1)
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


CASES = {case.__name__: case for case in (v2_keys, replicated_v2_keys, rke2, downgrading, mistakes)}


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
