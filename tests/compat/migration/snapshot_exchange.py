"""Sends snapshots in every direction between this server, the previous release and etcd."""

import functools
import itertools
import pathlib
import shutil
import signal
import subprocess
import time

from harness import cases, servers
from harness.clusters import Cluster, field
from harness.rejections import errors
from harness.scrape import Scrape
from harness.waiting import PATIENCE, until

# With these flags, a leader soon drops the entries that a follower lacks.
ETCD_FLAGS = ["--snapshot-count=100", "--snapshot-catchup-entries=5"]
ETCHD_FLAGS = ["--memory-bytes=64MiB"]

COMPACTION_MILLISECONDS = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds"


def cluster_of(*binaries):
    cluster = Cluster(*binaries, flags=["--unsafe-no-fsync"])
    for member in cluster.members:
        member.extra += ETCD_FLAGS if servers.is_etcd(member.binary) else ETCHD_FLAGS
    return cluster


def leave_behind(cluster, leader, follower):
    """Kills the follower, and writes until the leader can serve it only with a snapshot."""
    cluster.let_lead(leader)
    follower.kill()
    outrun(leader, follower)
    cluster.ctl("compact", str(leader.status()["header"]["revision"] - 10), endpoints=[leader])


def outrun(leader, follower):
    """Writes until the leader can serve a silent follower only with a snapshot."""
    # The leader keeps its log for a silent member for two election timeouts.
    time.sleep(2.5)
    with leader.channel() as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        for number in range(700):
            put(field(1, b"%s %d" % (follower.name.encode(), number % 20)) + field(2, bytes(50_000)), PATIENCE)


def installs(member):
    return member.log().count("restored mvcc store" if servers.is_etcd(member.binary) else "installed a snapshot")


def exchange(server):
    with cluster_of(server, servers.released(), servers.ETCD) as cluster:
        # etcd keeps its log for 30 seconds after it has sent a snapshot, unless it restarts as the next follower.
        pairs = itertools.combinations(reversed(cluster.members), 2)
        for leader, follower in itertools.chain.from_iterable(map(itertools.permutations, pairs)):
            leave_behind(cluster, leader, follower)
            before = installs(follower)
            follower.again()
            cluster.check_equal()
            assert installs(follower) > before, f"{follower.binary} needed no snapshot"
            assert cluster.await_leader() is leader, "another member may have sent it"
            print(f"{leader.binary} to {follower.binary}", flush=True)


def compaction_time(server):
    """An installed snapshot is cleaned again. That must not count the time since the compaction itself."""
    with cluster_of(server, server, server) as cluster:
        leader, follower, _ = cluster.members
        cluster.let_lead(leader)
        cluster.ctl("put", "old", "state")
        cluster.ctl("compact", "2")

        def compactions(count):
            metrics = Scrape(follower)
            return metrics.total(f"{COMPACTION_MILLISECONDS}_count") >= count and metrics

        before = until("the compaction", lambda: compactions(1))
        follower.process.send_signal(signal.SIGSTOP)
        outrun(leader, follower)
        resumed = time.monotonic()
        follower.process.send_signal(signal.SIGCONT)
        after = until("the cleaning of the snapshot", lambda: compactions(2))
        seconds = (after.total(f"{COMPACTION_MILLISECONDS}_sum") - before.total(f"{COMPACTION_MILLISECONDS}_sum")) / 1000
        assert installs(follower) and seconds <= time.monotonic() - resumed, seconds


def refusal(command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode > 0, done.stderr
    return errors(done.stderr)


def interrupted_install(server, older=None):
    """A start finishes an install that was killed after it had replaced the WAL.

    An `older` release, which would reset that WAL, must not start from it, even if its advice is followed.
    """
    with cluster_of(server, server, server) as cluster:
        leader, follower, _ = cluster.members
        cluster.ctl("put", "old", "state")
        cluster.ctl("defrag", endpoints=[follower])
        leave_behind(cluster, leader, follower)
        received = pathlib.Path(follower.data, "member", "received-snapshot")
        # Without memory the snapshot goes to a file, which is renamed as soon as it is converted.
        kill = ["strace", "-f", "-o/dev/null", f"-P{received / 'db'}", "-etrace=rename", "-einject=rename:signal=KILL"]
        subprocess.run([*kill, *follower.command, "--memory-bytes=1"], capture_output=True, timeout=PATIENCE, check=False)
        assert (received / "ready").read_text().startswith("keep-wal\n")

        if older:
            assert "cannot parse the marker file" in refusal([older, *follower.command[1:]])
            without_marker = shutil.ignore_patterns(received.name)
            copy = shutil.copytree(follower.data, f"{cluster.folder}/copy", ignore=without_marker)
            error = refusal([older, *follower.command[1:], f"--data-dir={copy}"])
            assert "left unchanged" in error or "generation-18446744073709551615" in error, error

        checked = subprocess.run([*follower.command, "--check"], capture_output=True, text=True, check=True)
        assert "startup finishes that" in " ".join(checked.stdout.split()), checked.stdout
        follower.again()
        cluster.check_equal()


def main():
    options = cases.parser(__doc__).parse_args()
    default = {case.__name__: case for case in (exchange, compaction_time)}
    default["interrupted_install"] = functools.partial(interrupted_install, older=servers.released())
    on_request = {"interrupted_install-0.6.0": functools.partial(interrupted_install, older=servers.released("0.6.0"))}
    cases.run(options, default | on_request, options.server, on_request=on_request)


if __name__ == "__main__":
    main()
