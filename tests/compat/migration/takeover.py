"""Tests takeovers and installer habits that etchd has to reject or explain."""

import json
import os
import pathlib
import shutil
import urllib.request

from harness import cases, servers
from harness.clusters import Cluster, Member
from harness.in_place import QUICK, contents, run, start, stop
from harness.waiting import PATIENCE, until

V2 = "--enable-v2=true"


def rejection(member, server, reason, *flags):
    """Returns the last log line of a start that has to fail, change nothing, and log nothing at level fatal.

    Both that line and --check have to name the reason.
    """
    before, words = contents(member.data), [server, *member.command[1:], *flags]
    code, output = run([*words, "--check"])
    assert code == 1 and any(line.startswith("problem") and reason in line for line in output.splitlines()), output

    code, output = run([*words, "--log-level=fatal"])
    assert code == 1 and contents(member.data) == before, output
    last = output.splitlines()[-1]
    assert json.loads(last)["level"] == "error" and reason in last, output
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
            rejection(member, server, "v2 keys")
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
        rejection(member, server, "is being downgraded")


def rke2(server):
    cluster = Cluster(servers.ETCD, flags=QUICK)
    member = cluster.members[0]
    member.folder, member.name = f"{cluster.folder}/custom/server/db", "etcd"
    with cluster:
        cluster.ctl("put", "rke2/apiaddresses", "an external datastore has this key, too")
        stop(member)
        name = pathlib.Path(member.data, "name")
        name.write_text("node-1a2b3c4d")
        assert "--datastore-endpoint" in rejection(member, server, "belongs to RKE2")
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
        line = rejection(member, server, "is a snapshot")
        assert "etchd import" in line and "--wal-dir" not in line, line
    with Cluster(server, flags=QUICK, secure=True) as cluster:
        stop(cluster.members[0])
        suites = "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"
        line = rejection(cluster.members[0], server, "missing an HTTP/2-required", suites)
        assert "--cipher-suites" in line and "PEM" not in line, line


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, [v2_keys, replicated_v2_keys, rke2, downgrading, mistakes], options.server)


if __name__ == "__main__":
    main()
