"""The first start renames the WAL of 0.7.0, `etchd rollback --to 0.7` undoes that, and 0.7.0 stays out in between."""

import functools
import itertools
import os
import shutil
import signal
import subprocess

from harness import cases, mounts, servers
from harness.in_place import run
from harness.rejections import errors, require
from recovery.runbooks import cluster_of, empty_node, succeed

CALLS = ("fsync", "?rename,?renameat,?renameat2", "?unlink,?unlinkat")


def former_names(node):
    return [path for directory in node.directories for name in ("*.log", "log") for path in directory.rglob(name)]


def check_stays_out(node, what):
    """0.7.0 changes nothing, starts no repair and logs no `fatal`, even after a cleanup of logs."""
    for path in former_names(node):
        shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)
    before = node.fingerprint()
    require(not node.try_start(servers.released()), f"0.7.0 starts on {what}")
    node.check_rejected(f"0.7.0 on {what}", before, "generation-18446744073709551615")


def fill(node):
    """Leaves a checkpoint and several segments."""
    node.start("0.7.0", servers.released())
    for _ in range(5):
        node.api.put("large", "x" * 1_000_000)
    node.ctl("del", "large")
    node.ctl("defrag")
    node.write()
    node.stop()


def alone(options, origin, has_wal_dir):
    with empty_node(has_wal_dir) as node:
        if origin == "0.7.0":
            fill(node)
        elif origin == "etcd":
            node.session("etcd", servers.ETCD)
        elif origin == "import":
            node.start("etcd", servers.ETCD)
            node.write()
            node.ctl("snapshot", "save", str(node.scratch / "snapshot.db"))
            node.stop()
            node.erase()
            paths = (flag for flag in node.flags if flag.startswith(("--data-dir=", "--wal-dir=")))
            succeed("import", run([options.server, "import", node.scratch / "snapshot.db", *paths]))
            check_stays_out(node, "an import")

        for _ in range(2):
            node.session("this release", options.server)
            require(not former_names(node), f"{former_names(node)} keep their names")
            check_stays_out(node, "renamed data")
            for _ in range(2):
                succeed("rollback", node.roll_back(options.server, "0.7"))
            node.session("0.7.0 after the rollback", servers.released())


def in_a_cluster(options):
    """With running peers, 0.7.0 would repair a member whose WAL it does not find."""
    with cluster_of(*[servers.released()] * 3) as (node, *_):
        node.write()
        node.ctl("defrag")
        node.stop()
        before = node.fingerprint()
        require(not node.try_start(options.server, "--force-new-cluster"), "it leaves a quorum")
        node.check_rejected("an upgrade with a leftover flag", before, "which is a quorum")

        node.start("this release", options.server)
        code, output = node.roll_back(options.server, "0.7")
        require(code == 1 and "a running server" in output, f"a rollback beside the server exits with {code}: {output}")

        node.stop()
        check_stays_out(node, "a member of a cluster")
        mark = (node.data / "member/etchd/raft/end").rename(node.scratch / "end")
        code, output = node.roll_back(options.server, "0.7")
        require(code == 1 and "expects-end" in output, f"a rollback without the end mark exits with {code}: {output}")

        mark.rename(node.data / "member/etchd/raft/end")
        succeed("rollback", node.roll_back(options.server, "0.7"))
        node.session("0.7.0 after the rollback", servers.released())


def mirror(options, has_wal_dir):
    """A backup job keeps copying over one directory, before and after the upgrade."""
    with empty_node(has_wal_dir) as node:
        for binary in (servers.released(), options.server):
            node.session("the original", binary)
            for directory in node.directories:
                subprocess.run(["cp", "-aT", directory, f"{directory}.mirror"], check=True)

        node.erase()
        for directory in node.directories:
            os.rename(f"{directory}.mirror", directory)
        succeed("inspect", run([options.server, "inspect", node.data, *(f"--wal-dir={wal}" for wal in node.directories[1:])]))
        node.session("the mirror", options.server)
        succeed("rollback", node.roll_back(options.server, "0.7"))
        node.session("0.7.0 on the mirror", servers.released())


def mount_point(options, name):
    """The WAL directory cannot be renamed."""
    with empty_node() as node:
        (wal := node.data / "member/etchd" / name).mkdir(0o700, parents=True)
        with mounts.small_disk(wal, "size=64m") as is_mounted:
            for _ in range(2 * is_mounted):
                node.session("this release", options.server)
                succeed("rollback", node.roll_back(options.server, "0.7"))
                node.session("0.7.0", servers.released())
                require(list(wal.glob("*.log")), "the WAL has left its volume")


def killing_at(calls, number):
    # With -D, the server rather than strace is the child of this process.
    return ["strace", "-D", "-f", "-o", os.devnull, f"--trace={calls}", f"--inject={calls}:signal=KILL:when={number}"]


def check_either_release(options, node, what):
    """0.7.0 serves everything or stays out, and this release continues in both directions."""
    before = node.fingerprint()
    if node.try_start(servers.released()):
        node.check(f"0.7.0 after {what}")
        node.stop()
    else:
        node.check_rejected(f"0.7.0 after {what}", before, "generation-18446744073709551615")
    succeed(f"inspect after {what}", run([options.server, "inspect", node.data, *(f"--wal-dir={wal}" for wal in node.directories[1:])]))
    node.session(f"this release after {what}", options.server)


def kills(options, has_wal_dir):
    if not shutil.which("strace"):
        return servers.skip("interrupting a start needs strace")

    with empty_node(has_wal_dir) as node:
        fill(node)
        for calls in CALLS[:2]:
            for number in itertools.count(1):
                node.try_start(options.server, prefix=killing_at(calls, number))
                node.member.kill()
                is_past = "renamed the WAL files" in node.output() or not former_names(node)
                require(number > 1 or not is_past, f"the first of {calls} comes after the renames")
                check_either_release(options, node, f"a start that was killed at {calls} {number}")
                succeed("rollback", node.roll_back(options.server, "0.7"))
                if is_past:
                    break

        node.session("this release", options.server)
        paths = [flag for flag in node.flags if flag.startswith(("--data-dir=", "--wal-dir="))]
        for calls in CALLS:
            for number in itertools.count(1):
                code, output = run([*killing_at(calls, number), options.server, "rollback", "--to=0.7", *paths])
                require(code in (0, -signal.SIGKILL) and (code or number > 1), f"rollback exits with {code}: {errors(output)}")
                check_either_release(options, node, f"a rollback that was killed at {calls} {number}")
                if code == 0:
                    break
    return None


def full_disk(options):
    """Neither a block nor an inode is free."""
    with empty_node() as node:
        node.data.mkdir(0o700)
        with mounts.small_disk(node.data, "size=96m,nr_inodes=64") as is_mounted:
            if not is_mounted:
                return
            fill(node)
            (node.data / "member/etchd/data/reserve").rename(node.data / "taken")
            subprocess.run(["dd", "if=/dev/zero", f"of={node.data}/ballast", "bs=4k"], capture_output=True, check=False)
            subprocess.run(["touch", *(f"{node.data}/inode{number}" for number in range(64))], capture_output=True, check=False)

            node.start("this release on a full disk", options.server)
            node.check("this release on a full disk")
            node.stop()
            require(not former_names(node), f"{former_names(node)} keep their names")
            check_stays_out(node, "a full disk")
            succeed("rollback", node.roll_back(options.server, "0.7"))
            node.start("0.7.0 on a full disk", servers.released())
            node.check("0.7.0 on a full disk")


def main():
    options = cases.parser(__doc__).parse_args()
    named = {"in_a_cluster": in_a_cluster, "full_disk": full_disk}
    named |= {f"mount_point-{name}": functools.partial(mount_point, name=name) for name in ("log", "raft")}
    for has_wal_dir, suffix in ((False, ""), (True, "-wal_dir")):
        named[f"mirror{suffix}"] = functools.partial(mirror, has_wal_dir=has_wal_dir)
        named[f"kills{suffix}"] = functools.partial(kills, has_wal_dir=has_wal_dir)
        for origin in ("new", "0.7.0", "etcd", "import"):
            named[f"alone-{origin}{suffix}"] = functools.partial(alone, origin=origin, has_wal_dir=has_wal_dir)
    cases.run(options, named, options)


if __name__ == "__main__":
    main()
