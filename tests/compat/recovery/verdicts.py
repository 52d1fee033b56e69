"""Gives every command the same unusual data directory, and compares their verdicts with each other and with a table.

The table is expected/verdicts.txt. Each row has a state and a layout, and then what each command did with its own copy:
the exit code, or the keys that a start serves. An export lists its keys, and `recover` is followed by a start.
A killed operation has one row for each distinct verdict among its steps.
"""

import functools
import itertools
import os
import pathlib
import shutil
import signal
import subprocess

from harness import cases, expected, servers
from harness.in_place import copy, run
from harness.rejections import has_fatal, require
from recovery.runbooks import empty_node, succeed

TABLE = "verdicts.txt"
FIXTURES = pathlib.Path(servers.ROOT, "tests/crash/released")
LAYOUTS = ("plain", "wal-dir", "links")
KEYS = ("saved", "monday", "tuesday", "foreign")


class Subject:
    """A single member on one layout."""

    def __init__(self, node, server, layout):
        self.node, self.server, self.layout = node, server, layout
        self.member, self.snapshot = node.data / "member", node.scratch / "snapshot.db"
        self.wal = node.directories[1] if layout == "wal-dir" else self.member / "wal"
        if layout == "links":
            node.directories.append(node.scratch / "volume")
        self.erase()

    def erase(self):
        self.node.erase()
        if self.layout == "links":
            self.member.mkdir(parents=True)
            for name in ("snap", "wal"):
                (self.node.scratch / "volume" / name).mkdir(parents=True)
                (self.member / name).symlink_to(self.node.scratch / "volume" / name)

    @property
    def own(self):
        return self.member / ("snap/etchd" if self.layout == "links" else "etchd")

    @property
    def wal_flag(self):
        return [flag for flag in self.node.flags if flag.startswith("--wal-dir=")]

    def write(self, key, binary=None, defragment=False):
        self.node.start("a start", binary or self.server)
        self.node.api.put(f"key-{key}", "value")
        if defragment:
            self.node.ctl("defrag")
        self.node.stop()

    def save_snapshot(self):
        self.node.start("a start", self.server)
        self.node.api.put("key-saved", "value")
        self.node.ctl("snapshot", "save", str(self.snapshot))
        self.node.stop()
        self.erase()

    def import_command(self, *flags):
        shared = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise-peer-urls=")
        return [self.server, "import", self.snapshot, *(flag for flag in self.node.flags if flag.startswith(shared)), *flags]

    def rollback_command(self):
        return [self.server, "rollback", "--to=3.7", f"--data-dir={self.node.data}", *self.wal_flag]

    def save(self, name):
        for directory in self.node.directories:
            shutil.rmtree(f"{directory}.{name}", ignore_errors=True)
            if directory.exists():
                copy(directory, f"{directory}.{name}")

    def unpack(self, name, directories=None):
        for directory in directories or self.node.directories:
            if os.path.exists(f"{directory}.{name}"):
                subprocess.run(["cp", "-aT", "--sparse=always", f"{directory}.{name}", directory], check=True)

    def load(self, name):
        self.node.erase()
        self.unpack(name)

    def start(self):
        before = self.node.fingerprint()
        if self.node.try_start(self.server):
            keys = self.node.api.keys()
            self.node.member.kill()
            return listed(key for key in KEYS if f"key-{key}" in keys)
        if has_fatal(self.node.output()):
            return "fatal"
        return "rejects" if self.node.fingerprint() == before else "rejects-after-changes"

    def export(self):
        file = self.node.scratch / "export.db"
        code, output = run([self.server, "inspect", self.node.data, *self.wal_flag, f"--export={file}", "--allow-stale-auth"])
        if not file.exists():
            return str(code)
        content = file.read_bytes()
        file.unlink()
        note = "+note" if code == 0 and "\nnote " in f"\n{output}".replace("\nnote         users and roles", "") else ""
        return f"{code}{note}{listed(key for key in KEYS if f'key-{key}'.encode() in content)}"

    def recover(self):
        code, _ = run([self.server, "recover", self.node.data, *self.wal_flag, "--yes", "--allow-stale-auth"])
        return str(code or f"0,{self.start()}")

    def import_from(self):
        target = self.node.scratch / "target"
        source_flag = [flag.replace("--", "--source-", 1) for flag in self.wal_flag]
        code, _ = run([self.server, "import", self.node.data, *source_flag, f"--data-dir={target}"])
        shutil.rmtree(target, ignore_errors=True)
        return code

    def verdicts(self):
        """Returns each command's verdict on the current state."""
        commands = {
            "start": self.start,
            "check": lambda: run([self.server, *self.node.flags, "--check"])[0],
            "inspect": lambda: run([self.server, "inspect", self.node.data, *self.wal_flag])[0],
            "export": self.export,
            "import": self.import_from,
            "recover": self.recover,
            "rollback": lambda: run(self.rollback_command())[0],
        }
        self.save("state")
        found = {}
        for name, command in commands.items():
            found[name] = str(command())
            if name in ("start", "recover"):
                self.load("state")
        return found


def listed(keys):
    return f"[{'+'.join(keys)}]"


def disagreements(found):
    serves = found["start"].startswith("[")
    is_silent_export = found["export"].startswith("0[")
    rules = {
        "--check and the start differ": (found["check"] == "0") != serves,
        "inspect passes what a start rejects": found["inspect"] == "0" and not serves,
        "recover approves data that does not start": found["recover"].startswith("0") and "[" not in found["recover"],
        "an export silently differs from the start": is_silent_export and found["export"][1:] != found["start"],
        "an export has the write of another cluster": "foreign" in found["export"],
    }
    return [rule for rule, is_broken in rules.items() if is_broken]


# Each state leaves its directory in the subject. One that yields does so several times.


def empty(subject):
    pass


def member(subject):
    subject.write("monday", defragment=True)
    subject.write("tuesday")


def etcd(subject):
    subject.write("monday", servers.ETCD)


def imported(subject):
    subject.save_snapshot()
    succeed("the import", run(subject.import_command()))


def import_beside_a_leftover_wal(subject):
    subject.save_snapshot()
    subject.write("foreign")
    shutil.rmtree(subject.node.data)
    succeed("the import", run(subject.import_command()))


def older_copy(subject, directories=None):
    subject.write("monday")
    subject.save("monday")
    subject.write("tuesday")
    subject.unpack("monday", directories)


def older_wal(subject):
    older_copy(subject, [subject.wal])
    shutil.rmtree(subject.wal)
    subject.unpack("monday", [subject.wal])


def placeholder_deleted(subject):
    member(subject)
    shutil.rmtree(subject.member / "snap/db")


def own_deleted(subject):
    member(subject)
    shutil.rmtree(subject.own)


def member_deleted(subject):
    member(subject)
    shutil.rmtree(subject.member)


def wal_deleted(subject):
    member(subject)
    shutil.rmtree(subject.own / "raft" if subject.layout == "plain" else subject.wal.resolve())


def wal_flag_forgotten(subject):
    member(subject)
    subject.node.flags.remove(*subject.wal_flag)


def snapshot_copied_to_the_placeholder(subject):
    subject.save_snapshot()
    member(subject)
    shutil.copy(subject.snapshot, subject.member / "snap/db")


def etcd_beside_own(subject):
    subject.write("monday")
    shutil.rmtree(subject.member / "snap/db")
    subject.write("tuesday", servers.ETCD)


def two_etcd_wals(subject):
    etcd(subject)
    copy(subject.wal, subject.member / "wal")


def linked_database(subject):
    etcd(subject)
    (subject.member / "snap/db").rename(subject.node.data / "db")
    (subject.member / "snap/db").symlink_to("../../db")


def former_layout(subject):
    member(subject)
    subject.own.rename(subject.node.data / "etchd")


def equal_copies(subject):
    member(subject)
    copy(subject.own, subject.node.data / "etchd")


def two_states(subject):
    subject.write("monday")
    copy(subject.own, subject.node.scratch / "monday")
    subject.write("tuesday")
    (subject.node.scratch / "monday").rename(subject.node.data / "etchd")


def installing(subject):
    subject.save_snapshot()
    subject.node.start("a start", subject.server)
    header = subject.node.status()["header"]
    subject.node.stop()

    received = subject.own.with_name("received-snapshot")
    received.mkdir()
    # A peer sends the database without the checksum at its end.
    (received / "db").write_bytes(subject.snapshot.read_bytes()[:-32])
    (received / "ready").write_text(f"{header['cluster_id']} {header['member_id']} 9 0\n")


def killed(subject, command):
    """Yields after killing the command before each of its renames."""
    subject.save("before")
    for call in ("rename", "renameat", "renameat2"):
        for number in itertools.count(1):
            subject.load("before")
            strace = ["strace", "-D", "-f", "-o", os.devnull, f"--trace=?{call}", f"--inject=?{call}:signal=KILL:when={number}"]
            if command:
                code = run([*strace, *command])[0]
            else:
                code = 0 if subject.node.try_start(subject.server, prefix=strace) else subject.node.member.process.returncode
                subject.node.member.kill()
            if code == 0:
                break
            require(code == -signal.SIGKILL, f"it exits with {code} under strace")
            yield


def killed_takeover(subject):
    etcd(subject)
    yield from killed(subject, None)


def killed_import(subject):
    subject.save_snapshot()
    yield from killed(subject, subject.import_command(*subject.wal_flag))


def killed_rollback(subject):
    member(subject)
    yield from killed(subject, subject.rollback_command())


def killed_relocation(subject):
    former_layout(subject)
    yield from killed(subject, None)


def release(subject, archive):
    subject.node.data.mkdir()
    succeed("tar", run(["tar", "-xzf", archive, "-C", subject.node.data, "--strip-components=1"]))


STATES = {
    **dict.fromkeys((empty, member, etcd, imported, older_copy, placeholder_deleted, own_deleted, wal_deleted), LAYOUTS),
    **dict.fromkeys((snapshot_copied_to_the_placeholder, installing, killed_takeover, killed_import, killed_rollback), LAYOUTS),
    **dict.fromkeys((import_beside_a_leftover_wal, older_wal, member_deleted, wal_flag_forgotten, two_etcd_wals), ("wal-dir",)),
    **dict.fromkeys((etcd_beside_own, linked_database, former_layout, equal_copies, two_states, killed_relocation), ("plain",)),
}


def check(name, state, layout, options):
    rows, problems = set(), set()
    with empty_node(has_wal_dir=layout == "wal-dir") as node:
        subject = Subject(node, options.server, layout)
        for _ in state(subject) or [None]:
            found = subject.verdicts()
            rows.add(f"{name}: {' '.join(f'{command}={verdict}' for command, verdict in found.items())}")
            problems.update(disagreements(found))

    stored = expected.read(TABLE)
    own = {row for row in stored if row.startswith(f"{name}: ")}
    if options.record:
        return expected.write(TABLE, stored - own | rows)
    problems.update(f"{'expected' if row in own else 'found'} {row}" for row in own ^ rows)
    return require(not problems, " || ".join(sorted(problems)))


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--record", action="store_true", help="store the verdicts of the selected cases in the table")
    options = parser.parse_args()

    named = {f"{state.__name__}-{layout}": (state, layout) for state, layouts in STATES.items() for layout in layouts}
    for archive in sorted(FIXTURES.glob("*.tar.gz")):
        if "auth" not in archive.name:
            named[f"release-{archive.name.removesuffix('.tar.gz')}"] = (functools.partial(release, archive=archive), "plain")
    cases.run(options, {name: functools.partial(check, name, *case) for name, case in named.items()}, options)


if __name__ == "__main__":
    main()
