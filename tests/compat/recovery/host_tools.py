"""Something other than the member deletes, truncates, replaces or copies its files while it runs."""

import functools
import os
import shutil
import signal
import urllib.error

from harness import cases
from harness.in_place import copy, freeze
from harness.json_api import RequestError
from harness.rejections import errors, require
from harness.waiting import until
from recovery.runbooks import await_idle, empty_node


def write_megabytes(node, count):
    for _ in range(count):
        node.api.put("large", "x" * 1_000_000)
    node.ctl("del", "large")


def rotate(path):
    """Leaves another inode with the same bytes, so that later writes go to a file without a name."""
    shutil.copy(path, f"{path}.copy")
    os.rename(f"{path}.copy", path)


def overwrite(path):
    """Does what a `cp -a` of the whole directory does to one file, with a copy that lacks the last writes."""
    lock, found = path.parent.with_name("LOCK"), path.stat()
    os.utime(lock, ns=(0, lock.stat().st_mtime_ns))
    if path.suffix == ".entries":
        with path.open("r+b") as file:
            file.seek(8192)
            file.write(bytes(found.st_size - 8192))


LOSSES = {"deleted": os.unlink, "with_directories": shutil.rmtree, "overwritten": overwrite, "truncated": lambda path: os.truncate(path, 0), "replaced": rotate}


def before_a_stop(options, loss):
    """A member that is stopped right after the loss of all its files writes them again from memory."""
    with empty_node() as node:
        node.start("the first start", options.server)
        node.write()
        node.ctl("defrag")
        node.write()
        await_idle(node)

        for pattern in ("data", "raft") if loss == "with_directories" else ("data/0*", "raft/*.entries"):
            for path in list((node.data / "member/etchd").glob(pattern)):
                LOSSES[loss](path)
        node.write()
        node.stop()
        require("replaced a corrupt file" in node.output(), "the loss is not logged")
        node.session("the next start", options.server)


def unused_segments(options, loss):
    """The segments that wait for their first write, or for reuse, hold nothing."""
    with empty_node() as node:
        node.start("the first start", options.server)
        wal = node.data / "member/etchd/raft"
        for megabytes in (1, 60):
            write_megabytes(node, megabytes)
            await_idle(node)
            *earlier, prepared = sorted(wal.glob("*.entries"))
            for path in (prepared, *earlier[:-2]):
                LOSSES[loss](path)

        write_megabytes(node, 40)
        node.write()
        node.ctl("defrag")
        node.member.kill()
        node.session("the next start", options.server)


def status_of(node, path):
    try:
        with node.member.open(path) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code
    except OSError:
        return None


def rejection_of_a_write(node):
    try:
        node.api.put("discarded", "x")
    except RequestError as error:
        return str(error)
    return ""


def displaced(options, what):
    """A member whose directory is restored under it writes nothing more, and waits to be stopped."""
    with empty_node() as node:
        node.start("the first start", options.server)
        node.write()
        await_idle(node)
        freeze(node.member)
        if what == "member":
            copy(node.data / "member", node.scratch / "backup")
            copy(node.scratch / "backup", node.data / "member")
        elif what == "in_place":
            (node.data / "member/etchd/generation").write_text("1\n")
        else:
            rotate(node.data / "member/etchd/LOCK")
        node.member.process.send_signal(signal.SIGCONT)

        before = node.fingerprint()
        if what != "member":
            until("an idle member to notice", lambda: status_of(node, "/readyz") == 503, 20)
        until("a rejection", lambda: "was deleted or replaced" in rejection_of_a_write(node))
        require([status_of(node, path) for path in ("/livez", "/readyz")] == [200, 503], "the probes do not say so")
        require("was deleted or replaced" in errors(node.output()), f"the cause is not logged: {errors(node.output())}")
        node.stop()

        # Writes that were acknowledged meanwhile are in the WAL that the member had open.
        if what == "member":
            require(node.fingerprint() == before, "the member has written into the restored directory")
            node.session("the next start", options.server)


def volume_snapshots(options):
    """The data volume is saved first, and the WAL volume after several checkpoints and restarts, as works with etcd."""
    with empty_node(has_wal_dir=True) as node:
        node.start("the first start", options.server)
        for directory in node.directories:
            write_megabytes(node, 80)
            node.write()
            node.ctl("defrag")
            for _ in range(3):
                node.stop()
                node.start("a restart", options.server)
            freeze(node.member)
            copy(directory, f"{directory}.snapshot")
            node.member.process.send_signal(signal.SIGCONT)

        node.member.kill()
        for directory in node.directories:
            copy(f"{directory}.snapshot", directory)
        node.session("a start from the snapshots", options.server)


def leftover_wal(options):
    """The WAL was copied to --wal-dir instead of moved, and the flag is forgotten later."""
    with empty_node() as node:
        node.session("the first start", options.server)
        inner, wal = node.data / "member/etchd/raft", node.scratch / "wal"
        copy(inner, wal)
        node.session("a start with --wal-dir", options.server, f"--wal-dir={wal}")

        before = node.fingerprint()
        require(not node.try_start(options.server), "it serves the earlier WAL")
        node.check_rejected("the start", before, "contains an earlier one")
        copy(wal, inner)
        node.session("a start after the advice", options.server)


def main():
    options = cases.parser(__doc__).parse_args()
    named = {f"before_a_stop-{loss}": functools.partial(before_a_stop, loss=loss) for loss in LOSSES}
    named |= {f"unused_segments-{loss}": functools.partial(unused_segments, loss=loss) for loss in ("deleted", "truncated")}
    named |= {f"displaced-{what}": functools.partial(displaced, what=what) for what in ("member", "lock", "in_place")}
    cases.run(options, named | {"volume_snapshots": volume_snapshots, "leftover_wal": leftover_wal}, options)


if __name__ == "__main__":
    main()
