"""Saves damaged data, and goes on after a lost quorum.

Each file of a data directory is damaged in several ways. What can be read has to become a snapshot that etcd's own tools
take, what is lost has to be named, and nothing may change in the directory. Then a cluster of three members loses two of
them, and `etchd recover` makes a new one with every write that was acknowledged.
"""

import base64
import contextlib
import fcntl
import glob
import json
import os
import pty
import re
import shutil
import signal
import subprocess
import tempfile
import time

from harness import cases, clusters, servers
from harness.client import VERSIONS, Client, digest
from harness.client import run as succeed
from harness.waiting import PATIENCE, until

EARLY, LATE = 300, 50
BUMP = 1_000_000_000
ROOT = ("--user", "root:secret")
MEMBER = ("--name=default", f"--initial-cluster=default={servers.ADVERTISED}", f"--initial-advertise-peer-urls={servers.ADVERTISED}")


def run(*command, **how):
    """Runs a program. Returns its exit code and everything that it says."""
    done = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120, check=False, **{"stdin": subprocess.DEVNULL, **how}
    )
    return done.returncode, done.stdout


def value(key):
    return f"value of {key} {'v' * 100}"


def make(server, data):
    """Makes a data directory whose first keys are in a checkpoint, and whose last ones are only in the log."""
    with servers.Server(server, data=data) as running:
        client = connect(running)
        # The log goes on in another file, so that the checkpoint makes the first one useless.
        for letter in "abcdef":
            client("put", "large", text=letter * 1_200_000)
        put = lambda names: client("txn", text="\n" + "".join(f'put {name} "{value(name)}"\n' for name in names) + "\n\n")
        for first in range(0, EARLY, 100):
            put(f"early{number:03}" for number in range(first, first + 100))
        lease = client("lease", "grant", "3000").split()[1]
        client("put", "leased", "x", f"--lease={lease}")
        client("user", "add", "zoe:secret")
        client("defrag")
        assert glob.glob(f"{data}/member/etchd/data/*.checkpoint"), "a defragmentation makes a checkpoint"
        for number in range(LATE):
            client("put", f"late{number:03}", value(f"late{number:03}"))
        client("del", "early000")
        running.terminate()
        running.process.wait()


def connect(running):
    """Returns a client that is patient enough for a busy machine."""
    client = Client(running.endpoint)
    client.command.append("--command-timeout=60s")
    return client


def contents(client):
    """Returns all keys with their values."""
    decode = lambda text: base64.b64decode(text).decode()
    return {decode(pair["key"]): decode(pair.get("value", "")) for pair in client.json("get", "", "--prefix")["kvs"]}


def keys_of(server, file, folder):
    """Returns the names of the keys in a snapshot, after all other programs have looked at it."""
    utl = VERSIONS["newest"][2]
    status = json.loads(succeed(utl, "snapshot", "status", file, "-w", "json"))
    assert status["revision"] > 0, status
    succeed(utl, "snapshot", "restore", file, "--data-dir", f"{folder}/by-etcdutl", *MEMBER)
    data = f"{folder}/imported"
    succeed(server, "import", file, "--data-dir", data, *MEMBER)
    with servers.Server(server, data=data) as running:
        client = connect(running)
        found = contents(client)
        names, leases = client("user", "list").split(), client("lease", "list").split()[3:]
    for part in ("by-etcdutl", "imported"):
        shutil.rmtree(f"{folder}/{part}")
    wrong = [name for name in found if name.startswith(("early", "late")) and found[name] != value(name)]
    assert not wrong, f"other values than before: {wrong}"
    return set(found), names, len(leases)


def read(file):
    with open(file, "rb") as opened:
        return opened.read()


def change(kind, text, edit):
    """Returns a step that edits the place where a text is in a file, or the middle of the file."""

    def step(data):
        file, content = next(
            (file, bytearray(content))
            for file in glob.glob(f"{data}/member/etchd/*/*.{kind}")
            if (text or b"") in (content := read(file))
        )
        edit(content, content.index(text) if text else len(content) // 2)
        with open(file, "wb") as opened:
            opened.write(content)

    return step


def flip(content, at):
    content[at + 3] ^= 4


def scribble(content, at):
    content[at : at + 40] = bytes(range(100, 140))


def cut(content, at):
    del content[at:]


def missing(kind):
    return lambda data: [os.remove(file) for file in glob.glob(f"{data}/member/etchd/*/*.{kind}")]


EARLY_KEYS = {f"early{number:03}" for number in range(1, EARLY)}
LATE_KEYS = {f"late{number:03}" for number in range(LATE)}
ALL = EARLY_KEYS | LATE_KEYS | {"leased", "large"}
EARLY_VALUE, LATE_VALUE = value("early150").encode(), value("late020").encode()

# What is done to the data, the text with which the report says so, and the keys that may be gone. With an empty text,
# everything has to be there.
DAMAGES = {
    "nothing": (lambda data: None, "", set()),
    "a flipped bit in a record": (change("records", EARLY_VALUE, flip), "put right", set()),
    "a flipped bit in the state": (change("state", b"zoe", flip), "put right", set()),
    "a flipped bit in the manifest": (change("checkpoint", None, flip), "put right", set()),
    "a flipped bit in the log": (change("entries", LATE_VALUE, flip), "put right", set()),
    "a record that is overwritten": (change("records", EARLY_VALUE, scribble), 'the key "early150" at revision', {"early150"}),
    "a state that is overwritten": (change("state", b"zoe", scribble), "all users and roles", set()),
    "a manifest that is overwritten": (change("checkpoint", None, scribble), "the checkpoint manifest", set()),
    "an entry that is overwritten": (change("entries", LATE_VALUE, scribble), "WAL entry ", {"late020"}),
    "records that are cut": (change("records", EARLY_VALUE, cut), "changes from revision", EARLY_KEYS | {"leased"}),
    "a log that is cut": (change("entries", LATE_VALUE, cut), "is missing or truncated", {f"late{number:03}" for number in range(20, LATE)}),
    "missing records": (missing("records"), "is missing", EARLY_KEYS | {"leased", "large"}),
    "a missing state": (missing("state"), "all users and roles", set()),
    "a missing manifest": (missing("checkpoint"), "the checkpoint manifest", set()),
    "a missing log": (missing("entries"), "is missing or truncated", LATE_KEYS),
}


def damage(server):
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder:
        whole, data, file = (f"{folder}/{name}" for name in ("whole", "data", "saved.db"))
        make(server, whole)
        for name, (step, says, gone) in DAMAGES.items():
            shutil.copytree(whole, data, symlinks=True)
            step(data)
            before = digest(data)
            code, text = run(server, "inspect", data, "--export", file)
            is_whole = says in ("", "put right")
            # Records hold no users, but every other loss may include a change to them.
            if not is_whole and "record" not in name:
                assert code == 1 and "--allow-stale-auth" in text and not os.path.exists(file), f"{name}: exit code {code}:\n{text}"
                code, text = run(server, "inspect", data, "--export", file, "--allow-stale-auth")
            status = json.loads(succeed(VERSIONS["newest"][2], "snapshot", "status", file, "-w", "json"))
            assert (status["revision"] > BUMP) != is_whole, f"{name}: {status}:\n{text}"
            assert code == (0 if is_whole else 3) and says in text, f"{name}: exit code {code}:\n{text}"
            assert is_whole != ("lost  " in text) and ("put right" in text) == (says == "put right"), f"{name}:\n{text}"
            assert digest(data) == before, f"{name}: the data was changed"
            found, names, leases = keys_of(server, file, folder)
            # A key whose deletion is lost may be there again.
            assert ALL - gone <= found <= ALL | {"early000"}, f"{name}: {sorted(ALL - gone - found)[:9]} {sorted(found - ALL)}:\n{text}"
            if "leased" not in gone:
                assert leases == 1 and names == ([] if "users" in says else ["zoe"]), f"{name}: {names}, {leases} leases:\n{text}"
            again, text = run(server, "inspect", f"--export={file}", data)
            assert again == 1 and "will not be overwritten" in text, text
            if name != "nothing":
                verdict = run(server, "inspect", data)[1]
                assert "a start would refuse" in verdict and "etchd member replace" in verdict and "--export" in verdict, f"{name}: {verdict}"
            os.remove(file)
            shutil.rmtree(data)
        code, text = run(server, "inspect", whole, "--export", f"{whole}/member/etchd/saved.db")
        assert code == 1 and "inside the data or WAL directory" in text, text
        with servers.Server(server, data=whole):
            code, text = run(server, "inspect", whole, "--export", file)
            assert code == 1 and "a running server is using" in text and not os.path.exists(file), text
    return f"{len(DAMAGES)} kinds of damage: everything else was saved"


def enable_auth(ctl):
    for words in ("user add root:secret", "user grant-role root root", "user add gone:secret", "user grant-role gone root", "auth enable"):
        ctl(*words.split())


def password_flag(folder):
    with open(f"{folder}/password", "w", encoding="utf-8") as file:
        file.write("changed\n")
    return f"--root-password-file={folder}/password"


def check_only_new_root(endpoint):
    wrong_password = "authentication failed, invalid user ID or password"
    errors = {"root:changed": None, "root:secret": wrong_password, "gone:secret": wrong_password}
    for login, error in (errors | {None: "user name is empty"}).items():
        flags = [f"--user={login}"] if login else []
        code, text = run(servers.ETCDCTL, f"--endpoints={endpoint}", "--dial-timeout=60s", "--command-timeout=60s", *flags, "get", "key")
        assert (code == 0) == (error is None) and (error or "key\n") in text, f"{login}: {text}"


def users(server):
    """The WAL entries that enabled authentication are lost, so only the callers of later entries show that it was on."""
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder:
        data, file = f"{folder}/data", f"{folder}/saved.db"
        with servers.Server(server, "--bcrypt-cost=4", data=data) as running:
            client = connect(running)
            client("put", "key", "value")
            enable_auth(client)
            client(*ROOT, "put", "key", "protected")
            running.terminate()
            running.process.wait()
        # The hash of each password is in the entry that added its user.
        for _ in range(2):
            change("entries", base64.b64encode(b"$2a$04"), scribble)(data)
        code, text = run(server, "inspect", data, "--export", file)
        assert code == 1 and "--root-password-file" in text and not os.path.exists(file), text
        code, text = run(server, "inspect", data, "--export", file, password_flag(folder))
        assert code == 3, text
        succeed(VERSIONS["newest"][2], "snapshot", "restore", file, "--data-dir", f"{folder}/etcd", *MEMBER)
        with servers.Server(servers.ETCD, data=f"{folder}/etcd") as running:
            check_only_new_root(running.endpoint)
    return "an export that may lack changes to users needs a decision"


def lagging(server):
    """The only survivor missed writes that clients saw, and the deletion of a user."""
    with clusters.Cluster(server, server, server, flags=["--bcrypt-cost=4"]) as three:
        survivor, *others = three.members
        three.let_lead(others[0])
        three.ctl("put", "key", "old")
        enable_auth(three.ctl)
        three.ctl(*ROOT, "get", "key", endpoints=[survivor])
        survivor.kill()
        three.ctl(*ROOT, "user", "delete", "gone", endpoints=others)
        seen = json.loads(three.ctl(*ROOT, "put", "key", "lost", "-w", "json", endpoints=others))["header"]["revision"]
        for member in others:
            member.kill()
        before, file = digest(survivor.data), f"{three.folder}/saved.db"
        for command in (("recover", survivor.data, "--yes"), ("inspect", survivor.data, "--export", file)):
            code, text = run(server, *command)
            assert code == 1 and "--allow-stale-auth" in text and digest(survivor.data) == before and not os.path.exists(file), text
        text = succeed(server, "inspect", survivor.data, "--export", file, "--allow-stale-auth")
        assert f"keys 1, revision {seen - 1 + BUMP}, leases 0, users 2" in text, text
        kept = shutil.copytree(survivor.data, f"{three.folder}/kept", symlinks=True)
        succeed(server, "recover", kept, "--yes", "--allow-stale-auth", "--bump-revision=0")
        assert f"keys 1, revision {seen - 1}, leases 0, users 2" in succeed(server, "inspect", kept, "--export", f"{kept}.db")

        succeed(server, "recover", survivor.data, "--yes", password_flag(three.folder))
        three.members = [survivor]
        root = ("--user", "root:changed")
        # The second start shows that a later WAL does not bring earlier entries back.
        for _ in range(2):
            survivor.kill()
            survivor.again()
            until("its return", lambda: three.ctl(*root, "put", "key", "new", check=False))
        check_only_new_root(survivor.endpoint)
        code, text = run(servers.ETCDCTL, f"--endpoints={survivor.endpoint}", *root, "watch", "key", f"--rev={seen + 1}")
        assert code != 0 and "has been compacted" in text, text
        three.ctl(*root, "auth", "disable")
        three.join(server, "new1")
        three.join(servers.ETCD, "new2")
        three.ctl("put", "key", "newer")
        three.check_equal()
    return "a lagging survivor reuses no revision and no password, and new members get its state"


def answer(text, *command):
    """Runs a program on a terminal, and answers its question."""
    ours, terminal = pty.openpty()
    with os.fdopen(ours, "w") as keyboard:
        keyboard.write(text)
        keyboard.flush()
        found = run(*command, stdin=terminal)
    os.close(terminal)
    return found


def quorum(server):
    """Two of three machines are lost, but the disk of one can still be copied. In each round another one is the newest."""
    with clusters.Cluster(server, server, server) as three:
        with clusters.Writers(three) as writers:
            until("writes with all members", lambda: len(writers.written) > 10)
            three.members[2].kill()
            with_all = len(writers.written)
            until("writes without it", lambda: len(writers.written) > with_all + 10)
            writers.stopped.set()
            writers.thread.join()
            written = list(writers.written)
            first, second, lost = three.members
            code, text = run(server, "recover", first.data, second.data, "--yes")
            assert code == 1 and "a running server is using" in text, text
            for member in (first, second):
                member.kill()
            copied = f"{three.folder}/copied"
            # Like `scp -r`, this follows the link to the data, which the copy then has twice.
            shutil.copytree(second.data, copied)
            before = digest(first.data), digest(copied)
            code, alone = run(server, "recover", first.data)
            assert code == 1 and "may have had newer acknowledged writes" in alone and "there is no terminal" in alone, alone
            code, text = answer("n\n", server, "recover", first.data, copied)
            assert code == 1 and "nothing was changed" in text, text
            assert (digest(first.data), digest(copied)) == before, "nobody has agreed"
            code, text = answer("y\n", server, "recover", first.data, copied)
            assert code == 0 and "every acknowledged write" in text and "the revision moves" not in text, text
            print(text)
            chosen = re.search("The newest data is in (.*), at revision", text)[1]
            survivor = first if chosen == first.data else second
            survivor.command = [f"--data-dir={chosen}" if word.startswith("--data-dir=") else word for word in survivor.command]
            for member in (first, second, lost):
                assert f"etcdctl member add {member.name} --learner --peer-urls={member.peer}" in text or member is survivor, text
            three.members = [survivor]
            survivor.again()
            until("its return", survivor.status)
            assert len(three.ctl("member", "list").splitlines()) == 1
            kept = set(three.ctl("get", "key", "--prefix", "--print-value-only").split())
            assert {str(number) for number in written} <= kept, "an acknowledged write is lost"
        survivor.kill()
        survivor.again()
        until("its return", survivor.status)
        for name in ("new1", "new2"):
            three.join(server, name)
        three.check_equal()
        code, text = run(server, "recover", chosen)
        assert code == 1 and "a running server is using" in text, text
    return f"{len(written)} acknowledged writes are there after a lost quorum"


def moved(server):
    """The copy of one member goes on in the place of another one, by the commands of the manual and of the output."""
    with clusters.Cluster(server, server) as two:
        here, gone = two.members
        two.ctl("put", "key", "value")
        two.check_equal()
        for member in two.members:
            member.kill()
        copied = f"{two.folder}/copied"
        shutil.copytree(gone.data, copied)
        text = succeed(server, "recover", copied, "--yes")
        manual = read(f"{servers.ROOT}/docs/clusters.md").decode()
        move = re.search(r"mv -T.* /var/lib/etchd/from-node2 /var/lib/etchd/data", manual)[0].split()
        succeed(*move[:-2], copied, here.data)
        here.again()
        until("its return", here.status)
        (update,) = re.findall(rf"^ +on {here.name}:\n +etcdctl (.*)", text, re.MULTILINE)
        additions = re.findall(rf"^ +unless it runs on (?!{here.name}:).*\n +etcdctl (.*)", text, re.MULTILINE)
        for command in (update, *additions):
            two.ctl(*command.split(), endpoints=[here])
        shutil.rmtree(gone.data)
        gone.extra.append("--auto-promote")
        gone.start("existing", two.members)
        assert until("its return", lambda: two.ctl("get", "key", "--consistency=s", endpoints=[gone], check=False)) == "key\nvalue\n"
        listed = {tuple(line.split(", ")[2:4]) for line in two.ctl("member", "list", endpoints=[here]).splitlines()}
        assert listed == {(member.name, member.peer) for member in two.members}, listed
    return "a copy went on in the place of another member, and its own machine joined again"


def progress(server):
    """Reading that takes long shows a bar on a terminal, and nothing elsewhere.

    A lease on a file of records holds up the program that opens it, for longer than the two seconds that are not mentioned.
    """
    signal.signal(signal.SIGIO, signal.SIG_IGN)
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder, contextlib.ExitStack() as stack:
        with servers.Server(server, data=f"{folder}/whole") as running:
            connect(running)("put", "key", "value")
            connect(running)("defrag")
        free = ["--listen-client-urls", "--advertise-client-urls", "--listen-peer-urls"]
        commands = [
            lambda data: ["inspect", data],
            lambda data: ["inspect", data, f"--export={data}.db"],
            lambda data: ["--check", f"--data-dir={data}", *(f"{flag}=http://127.0.0.1:0" for flag in free)],
        ]
        runs, leases = [], []
        for command in commands:
            for is_terminal, is_slow in ((True, True), (True, False), (False, True)):
                data = shutil.copytree(f"{folder}/whole", f"{folder}/{len(runs)}", symlinks=True)
                if is_slow:
                    leases.append(os.open(glob.glob(f"{data}/member/etchd/data/*.records")[0], os.O_RDONLY))
                    fcntl.fcntl(leases[-1], fcntl.F_SETLEASE, fcntl.F_WRLCK)
                ours, theirs = pty.openpty() if is_terminal else os.pipe()
                stack.callback(os.close, ours)
                began = time.monotonic()
                process = servers.popen([server, *command(data)], stdout=subprocess.PIPE, stderr=theirs)
                os.close(theirs)
                has_bar = is_terminal and is_slow
                if not is_slow:
                    # A busy machine can make this run slow, too, and then both results are right.
                    process.wait(PATIENCE)
                    has_bar = False if time.monotonic() - began < 2 else None
                runs.append((stack.enter_context(process), ours, has_bar))

        def are_held_up():
            return all(fcntl.fcntl(lease, fcntl.F_GETLEASE) != fcntl.F_WRLCK for lease in leases)

        until("all slow runs to open their records", are_held_up)
        time.sleep(2.1)
        for lease in leases:
            os.close(lease)
        for process, ours, has_bar in runs:
            output, errors = process.communicate(timeout=PATIENCE)[0], b""
            # A terminal whose other side is closed ends with an error.
            with contextlib.suppress(OSError):
                while part := os.read(ours, 65536):
                    errors += part
            assert process.returncode == 0 and b"reading the" not in output, (process.args, output, errors)
            assert has_bar in (b"reading the checkpoint" in errors, None), (process.args, errors)
            bars = re.findall(rb"reading the checkpoint \[[^\r]*", errors)
            assert not has_bar or (bars and max(map(len, bars)) < 80 and errors.endswith(b"\n")), (process.args, errors)
    return "inspect, its export and --check show a bar when they take long, and only on a terminal"


def logs(server):
    """Members have their logs in directories of their own. The copy of one must never be taken for the original."""
    with clusters.Cluster(server, server, server) as three:
        for member in three.members:
            member.kill()
            shutil.move(f"{member.data}/member/etchd/raft", f"{member.data}.wal")
            member.command.append(f"--wal-dir={member.data}.wal")
            member.again()
        until("a write", lambda: three.ctl("put", "key", "value", check=False))
        three.check_equal()
        for member in three.members:
            member.kill()
        first, second = (member.data for member in three.members[:2])
        copied = f"{three.folder}/copied"
        for ending in ("", ".wal"):
            shutil.copytree(second + ending, copied + ending)
        before = digest(f"{second}.wal")
        code, text = run(server, "recover", copied, "--yes")
        assert code == 1 and "add --wal-dir" in text, text
        code, text = run(server, "inspect", copied)
        assert code == 1 and "specify the previous --wal-dir" in text, text
        code, text = run(server, "recover", first, f"--wal-dir={first}.wal", copied, f"--wal-dir={first}.wal", "--yes")
        # Which check objects depends on which of the two members started last.
        assert code == 1 and ("the WAL of the same member" in text or "the WAL directory is older" in text), text
        code, text = run(server, "recover", copied, f"--wal-dir={copied}.wal", "--yes")
        assert code == 0 and digest(f"{second}.wal") == before, text
        survivor = three.members[1]
        survivor.command = [word.replace(f"={second}", f"={copied}") for word in survivor.command]
        three.members = [survivor]
        survivor.again()
        assert until("its return", lambda: three.ctl("get", "key", check=False)) == "key\nvalue\n"
    return "a copy with its own log became a cluster, and the original is unchanged"


def restored(server):
    """A restore keeps the ids. Data from before it is refused beside the current one, whether it has a higher revision or not."""
    with clusters.Cluster(server, server, server) as three:
        snapshot = f"{three.folder}/snapshot.db"
        until("a write", lambda: three.ctl("put", "key", "saved", check=False))
        three.ctl("snapshot", "save", snapshot, endpoints=three.members[:1])

        def write_and_stop(text, count):
            for number in range(count):
                until("a write", lambda number=number: three.ctl("put", "key", f"{text} {number}", check=False))
            three.check_equal()
            for member in three.members:
                member.kill()

        write_and_stop("before", 20)
        old = f"{three.members[1].data}.old"
        shutil.copytree(three.members[1].data, old, symlinks=True)
        for bump in ([], ["--bump-revision=1000", "--mark-compacted"]):
            for member in three.members:
                shutil.rmtree(f"{member.data}/member")
                names = ("--name=", "--initial-cluster=", "--initial-cluster-token=", "--initial-advertise-peer-urls=")
                flags = [word for word in member.command if word.startswith(names)]
                code, text = run(server, "import", snapshot, f"--data-dir={member.data}", *flags, *bump)
                assert code == 0, text
                member.again()
            write_and_stop("after", 3)
            code, text = run(server, "recover", three.members[0].data, old, "--yes")
            assert code == 1 and "different histories" in text, text
    return "data from before a restore is refused beside the current one"


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, [damage, users, lagging, quorum, moved, logs, restored, progress], options.server)


if __name__ == "__main__":
    main()
