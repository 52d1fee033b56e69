"""A cluster on which an operator's and a host's routine steps can be carried out, and what it has to serve after each.

Every step begins and ends with all members running, so any sequence of steps is valid, and stays so if steps are left out.
"""

import contextlib
import copy
import dataclasses
import itertools
import pathlib
import shutil
import signal
import subprocess
import tempfile

from harness import servers
from harness.in_place import freeze, run
from harness.json_api import JsonApi, RequestError, encode
from harness.rejections import Failure, check_rejection, errors, fingerprint, require
from harness.waiting import PATIENCE, NeverHappened, until

ETCDUTL = pathlib.Path(servers.ORACLES, "bin", "etcdutl")
# What cleanup jobs match, and what backups leave out.
LOG_FILES, EXCLUDED = ("*.log", "*.log.*"), ("*.log", "log", "logs", "*.tmp", "tmp", "cache")
# A start that takes longer counts as one that never ends.
START_SECONDS = 30


class Rejected(Exception):
    """A server has rejected the result of a risky step, and has changed nothing.

    A step that knows the remedy follows it. Otherwise the sequence ends.
    """


class Deviation(Failure):
    """The members serve other keys than expected, or none. That is right only if etcd does the same."""

    def __init__(self, text, served=None):
        super().__init__(text)
        self.served = served


class Host:
    """One machine, with the member that runs on it."""

    def __init__(self, site, name, ports):
        self.site, self.name, self.ports, self.process = site, name, ports, None
        self.client, self.peer = (f"http://127.0.0.1:{port}" for port in ports)
        self.api, self.log = JsonApi(f"127.0.0.1:{ports[0]}"), site.root / f"{name}.out"

    @property
    def disk(self):
        return self.site.disks / self.name

    @property
    def binary(self):
        return self.site.state.binaries[self.name]

    def paths(self):
        return [f"--data-dir={self.disk}/data", *[f"--wal-dir={self.disk}/wal"] * self.site.has_wal_dir]

    def identity(self):
        members = ",".join(f"{host.name}={host.peer}" for host in self.site.hosts)
        return [f"--name={self.name}", f"--initial-advertise-peer-urls={self.peer}", f"--initial-cluster={members}"]

    def command(self, *extra):
        urls = [f"--listen-client-urls={self.client}", f"--advertise-client-urls={self.client}", f"--listen-peer-urls={self.peer}"]
        election = 100 if len(self.site.hosts) == 1 else 300
        timing = [f"--heartbeat-interval={election // 10}", f"--election-timeout={election}"]
        flags = [*self.paths(), *self.identity(), *urls, *timing, *self.site.flags.values(), *extra]
        if self.site.config_file:
            # The flags stay, as when a file is added to a unit.
            pairs = (flag.removeprefix("--").split("=", 1) for flag in flags)
            lines = [f"{key}: {value}\n" for key, value in pairs if self.site.config_file == "whole" or not key.endswith("-dir")]
            (file := self.site.root / f"{self.name}.yaml").write_text("".join(lines))
            flags.append(f"--config-file={file}")
        return [self.binary, *flags]

    def launch(self, *extra):
        with self.log.open("wb") as log:
            self.process = servers.popen(self.command(*extra), stdout=log, stderr=log, cwd=self.site.root)

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def output(self):
        return self.log.read_text(errors="replace")

    def keys(self):
        """The keys that the member serves, or None."""
        with contextlib.suppress(RequestError):
            self.api.call("/v3/kv/range", {"key": "AA=="}, 1)
            return self.api.keys()
        return None

    def call(self, path, body):
        """Repeats a request that an election may fail."""

        def attempt():
            if not self.is_running():
                raise Deviation(f"{self.name} has exited while it served: {errors(self.output())[:300]}")
            with contextlib.suppress(RequestError):
                return [self.api.call(f"/v3/{path}", body, 10)]
            return None

        try:
            return until(f"{path} at {self.name}", attempt, START_SECONDS)[0]
        except NeverHappened as error:
            raise Deviation(str(error)) from error


@dataclasses.dataclass
class State:
    """What the disks of all members hold."""

    keys: dict
    binaries: dict
    # Every start and write that led here. A copy may be unpacked over one whose history is a prefix of its own.
    history: list
    # True if the files of two histories are mixed, which a server may reject.
    is_mixed: bool = False

    def over(self, other):
        """The result of unpacking this state over `other`."""
        has_same_files = all(
            binary == (former := other.binaries[name]) or former == servers.released() and binary != servers.ETCD
            for name, binary in self.binaries.items()
        )
        is_later = self.history[: len(other.history)] == other.history and has_same_files
        return dataclasses.replace(copy.deepcopy(self), is_mixed=self.is_mixed or other.is_mixed or not is_later)


class Site:
    """The members, and the copies of their disks. With `server` as etcd, the steps are those of etcd's operator."""

    def __init__(self, server, ports):
        self.scratch = tempfile.TemporaryDirectory(prefix="etchd-steps-")
        self.root = pathlib.Path(self.scratch.name)
        self.server, self.ports, self.disks, self.hosts = server, ports, self.root / "disks", []
        self.has_wal_dir, self.flags, self.config_file = False, {}, None
        self.state, self.copies, self.counter = None, {}, itertools.count()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.end(self.hosts, "kill")
        self.scratch.cleanup()

    def binary_of(self, kind):
        named = {"etcd": servers.ETCD, "previous": servers.released(), "current": self.server}
        return servers.ETCD if servers.is_etcd(self.server) else named[kind]

    def chosen(self, who):
        return self.hosts if who == "all" else [self.hosts[int(who) % len(self.hosts)]]

    def end(self, hosts, how="stop"):
        running = [host for host in hosts if host.is_running()]
        for host in running:
            host.process.send_signal(signal.SIGTERM if how == "stop" else signal.SIGKILL)
        for host in running:
            host.process.wait(PATIENCE)
        for port in (port for host in hosts for port in host.ports):
            servers.await_release(port)

    def start(self, *extra, is_risky=False):
        """Starts the members that are down, and checks that all serve the expected keys."""
        self.state.history.append(next(self.counter))
        if self.state.is_mixed:
            # It is the server under test that has to cope with a mixture.
            self.state.binaries = dict.fromkeys(self.state.binaries, self.server)

        down = [host for host in self.hosts if not host.is_running()]
        before = {host: (fingerprint(host.disk), self.predict(host, extra)) for host in down}
        for host in down:
            host.launch(*extra)

        def outcome():
            is_stuck = all('"waits-for"' in host.output() for host in self.hosts)
            return is_stuck or not all(host.is_running() for host in self.hosts) or all(host.keys() is not None for host in self.hosts)

        with contextlib.suppress(NeverHappened):
            until("a start", outcome, START_SECONDS, pause=0.02)
        for host in self.hosts:
            if not host.is_running():
                self.judge_exit(host, *before.get(host, (None, None)), is_risky or self.state.is_mixed)

        self.check()
        for host, (_, objection) in before.items():
            require(not objection or "repairing" in host.output(), f"{host.name} serves, but {objection}")
        self.state.is_mixed = False

    def predict(self, host, extra):
        """Returns why the commands expect the member not to start, or "" if they expect it to. None for etcd."""
        if servers.is_etcd(host.binary):
            return None
        checked = subprocess.run([*host.command(*extra), "--check"], capture_output=True, text=True, cwd=self.root, check=False)
        if checked.returncode:
            return f"--check says: {' '.join(checked.stdout.split())[-300:]}"

        if not host.disk.joinpath("data/member/etchd").exists():
            return ""
        code, output = run([host.binary, "inspect", host.disk / "data", *host.paths()[1:]])
        return f"inspect says: {' '.join(output.split())[-300:]}" if code else ""

    def judge_exit(self, host, files, objection, is_risky):
        error = errors(host.output())[:300]
        if not is_risky or objection is None:
            raise Deviation(f"{host.name} exits: {error}")
        try:
            check_rejection(host.process.returncode, host.output(), files, fingerprint(host.disk), [str(host.disk), "quorum"])
        except Failure as failure:
            raise Deviation(f"{host.name} {failure}") from failure

        require(objection, f"{host.name} is rejected, but --check and inspect pass: {error}")
        if self.state.is_mixed:
            data, wal = host.disk / "data", host.paths()[1:]
            export = ["inspect", data, *wal, "--export", self.root / f"export{next(self.counter)}.db"]
            for words in (["inspect", data, *wal], export, ["recover", data, *wal], ["rollback", "--to=3.7", *host.paths()]):
                require(run([host.binary, *words])[0], f"{host.name} is rejected, but {' '.join(map(str, words))} succeeds: {error}")

        self.end(self.hosts, "kill")
        raise Rejected(error)

    def check(self):
        for host in self.hosts:
            try:
                served, *_ = until("a read", lambda host=host: (keys := host.keys()) is not None and [keys], 5)
            except NeverHappened as error:
                raise Deviation(f"{host.name} does not serve: {errors(host.output())[:300]}") from error
            if served != self.state.keys:
                raise Deviation(f"{host.name} serves {sorted(served)}, not {sorted(self.state.keys)}", served)

    def leave_previous_release(self):
        """Upgrades its members before a step that it is known to get wrong. It can be tested as --server."""
        for number, host in enumerate(self.hosts):
            if host.binary == servers.released() != self.server:
                self.swap(number, "current", "careful")

    def copy_disks(self, source, target, excluded=()):
        for host in self.hosts:
            is_new = not (target / host.name).exists()
            (target / host.name).mkdir(parents=True, exist_ok=True)
            if excluded:
                script = 'set -o pipefail; from=$1 to=$2; shift 2; tar -C "$from" "$@" -Scf - . | tar -C "$to" -xf -'
                command = ["bash", "-c", script, "", source / host.name, target / host.name, *(f"--exclude={name}" for name in excluded)]
            else:
                command = ["cp", "-a", "--sparse=always", f"{source / host.name}/.", target / host.name]
            # Neither tool can replace a directory with a file, such as the placeholder with etcd's database.
            subprocess.run(command, capture_output=True, check=is_new)

    def erase_disks(self):
        for host in self.hosts:
            # A running member may create a file meanwhile.
            until("an empty disk", lambda host=host: shutil.rmtree(host.disk, ignore_errors=True) or not host.disk.exists())

    # The steps

    def create(self, members, kind, wal):
        self.hosts = [Host(self, f"m{number}", self.ports[2 * number : 2 * number + 2]) for number in range(int(members))]
        self.state, self.has_wal_dir = State({}, {host.name: self.binary_of(kind) for host in self.hosts}, []), wal == "wal-dir"
        self.start()
        self.write("small")

    def write(self, size):
        """A large write leads to a checkpoint and a new WAL segment."""
        host, key = next(host for host in self.hosts if host.is_running()), f"k{next(self.counter)}"
        for _ in range(5 if size == "large" else 0):
            host.call("kv/put", {"key": encode("large"), "value": encode("x" * 1_000_000)})
        if size == "large":
            host.call("kv/deleterange", {"key": encode("large")})

        # A repeated attempt must not write again.
        is_new = {"key": encode(key), "target": "CREATE", "create_revision": 0}
        host.call("kv/txn", {"compare": [is_new], "success": [{"request_put": {"key": encode(key), "value": encode(key)}}]})
        self.state.keys[key] = (key, int(host.call("kv/range", {"key": encode(key)})["kvs"][0]["mod_revision"]))
        self.state.history.append(key)

    def defragment(self):
        with contextlib.suppress(RequestError):
            self.hosts[0].api.call("/v3/kv/compaction", {"revision": max(revision for _, revision in self.state.keys.values())})
        for host in self.hosts:
            host.call("maintenance/defragment", {})
        self.state.history.append(next(self.counter))

    def restart(self, who, how):
        self.end(self.chosen(who), how)
        if any(host.is_running() for host in self.hosts):
            self.write("small")
        self.start()

    def clean_up_logs(self, how):
        """The same job runs on every host."""
        self.leave_previous_release()
        action = ["-delete"] if how == "delete" else ["-exec", "truncate", "-s", "0", "{}", "+"]
        for name in LOG_FILES:
            subprocess.run(["find", self.disks, "-ignore_readdir_race", "-type", "f", "-name", name, *action], check=True)
        self.write("small")

    def back_up(self, slot, when, tool, earlier):
        """Copies all disks. A copy of running members is one of a single moment, like a volume snapshot."""
        target = self.root / f"copy-{slot}"
        if earlier == "deleted" and self.copies.pop(slot, None):
            shutil.rmtree(target)
        if tool == "excludes" or slot in self.copies and self.state.over(self.copies[slot]).is_mixed:
            self.leave_previous_release()

        if when == "stopped":
            self.end(self.hosts)
        self.state.history.append(next(self.counter))

        running = [host for host in self.hosts if host.is_running()]
        for host in running:
            freeze(host)
        self.copy_disks(self.disks, target, EXCLUDED if tool == "excludes" else ())
        for host in running:
            host.process.send_signal(signal.SIGCONT)

        self.copies[slot] = self.state.over(self.copies[slot]) if slot in self.copies else copy.deepcopy(self.state)
        self.start()

    def try_copy(self, slot):
        """Starts a copy where it is, writes to it, and goes back to the original."""
        if slot not in self.copies:
            return
        self.end(self.hosts)
        original = self.disks, self.state

        self.disks, self.state = self.root / f"copy-{slot}", self.copies[slot]
        self.start()
        self.write("small")
        self.end(self.hosts)

        self.disks, self.state = original
        self.start()

    def put_back(self, slot, how):
        """Replaces the disks with a copy, possibly before the members have stopped, or unpacks the copy over them."""
        if slot not in self.copies:
            return
        if how != "replace":
            self.leave_previous_release()

        if how != "under-running":
            self.end(self.hosts)
        if how != "unpack":
            self.erase_disks()
        self.copy_disks(self.root / f"copy-{slot}", self.disks)

        if how == "under-running":
            with contextlib.suppress(RequestError):
                self.hosts[0].api.call("/v3/kv/put", {"key": encode("discarded")}, 2)
            self.end(self.hosts)
        if how == "unpack":
            self.state = self.copies[slot].over(self.state)
        else:
            self.state = copy.deepcopy(self.copies[slot])

        try:
            self.start()
        except Rejected:
            if self.copies[slot].is_mixed:
                raise
            self.put_back(slot, "replace")

    def restore_snapshot(self, tool):
        snapshot, saved = self.root / "snapshot.db", dict(self.state.keys)
        self.check()
        subprocess.run([servers.ETCDCTL, "--endpoints", self.hosts[0].client, "snapshot", "save", snapshot], capture_output=True, check=True)
        self.write("small")
        self.end(self.hosts)
        self.erase_disks()

        token = f"--initial-cluster-token=restored{next(self.counter)}"
        for host in self.hosts:
            is_import = tool == "import" and not servers.is_etcd(host.binary)
            program = [host.binary, "import"] if is_import else [ETCDUTL, "snapshot", "restore"]
            code, output = run([*program, snapshot, *host.paths(), *host.identity(), token])
            require(code == 0, f"the restore exits with {code}: {output[-300:]}")
        self.state = State(saved, self.state.binaries, [token])
        self.start()

    def swap(self, who, kind, care):
        """Restarts one member at a time with another binary. A careless operator skips the rollback to the previous release."""
        for host in self.chosen(who):
            self.end([host])
            target = self.binary_of(kind)
            version = {"etcd": "3.7", "previous": "0.7"}.get(kind) if host.binary not in (target, servers.ETCD) else None
            is_risky = version == "0.7" and care == "careless"

            files = fingerprint(host.disk)
            code, output = run([host.binary, "rollback", "--to", version, *host.paths()]) if version and not is_risky else (0, "")
            if code:
                check_rejection(code, output, files, fingerprint(host.disk), ["has not finished joining"])
            else:
                self.state.binaries[host.name] = target

            try:
                self.start(is_risky=is_risky)
            except Rejected:
                require(not run([self.server, "rollback", "--to=0.7", *host.paths()])[0], "the late rollback fails")
                self.start()

    def continue_alone(self, who, how, others):
        """Makes one member a cluster of its own. That is a mistake while the others run."""
        self.leave_previous_release()
        (host,) = self.chosen(who)
        is_risky = others == "running" and len(self.hosts) > 1 and not servers.is_etcd(host.binary)
        self.check()
        self.end([host] if is_risky else self.hosts)

        flags = ["--force-new-cluster=true"]
        if how == "recover" and not servers.is_etcd(host.binary):
            files = fingerprint(host.disk)
            code, output = run([host.binary, "recover", host.disk / "data", *host.paths()[1:], "--yes", "--bump-revision=0"])
            if code:
                require(is_risky, f"recover exits with {code}: {output[-300:]}")
                check_rejection(code, output, files, fingerprint(host.disk), ["quorum"])
                return self.start()
            flags = []
        elif is_risky and self.predict(host, flags):
            host.launch(*flags)
            require(host.process.wait(PATIENCE) and "quorum" in host.output(), f"the flag is rejected: {errors(host.output())}")
            return self.start()

        self.end(self.hosts)
        self.hosts = [host]
        self.drop_copies()
        return self.start(*flags)

    def drop_copies(self):
        """The copies no longer fit the flags."""
        for slot in self.copies:
            shutil.rmtree(self.root / f"copy-{slot}")
        self.copies.clear()

    def change_flag(self, flag):
        """Sets a flag, or removes it again."""
        if not self.flags.pop(flag, None):
            self.flags[flag] = f"--{flag}"
        self.restart("all", "stop")

    def add_config_file(self, content):
        """A file overrides all flags, also those that it does not repeat."""
        has_etchd = all(host.binary == self.server != servers.ETCD for host in self.hosts)
        self.end(self.hosts)
        self.config_file = content if has_etchd or servers.is_etcd(self.server) else "whole"
        try:
            self.start(is_risky=self.config_file != "whole")
        except Rejected:
            self.add_config_file("whole")

    def move_wal(self):
        if self.has_wal_dir:
            return
        self.end(self.hosts)
        for host in self.hosts:
            inner = next(path for name in ("etchd/raft", "etchd/log", "wal") if (path := host.disk / "data/member" / name).is_dir())
            (host.disk / "wal").mkdir(0o700)
            for file in inner.iterdir():
                file.rename(host.disk / "wal" / file.name)
        self.has_wal_dir = True
        self.drop_copies()
        self.start()

    def passing_fault(self, who):
        """After a power failure, one member starts first, and reads wrong bytes until its volume has settled."""
        (host,) = self.chosen(who)
        self.defragment()
        self.end(self.hosts, "kill")
        file = max(host.disk.glob("data/member/etchd/data/*.state"), default=None)
        if host.binary != self.server or not file:
            return self.start()

        content, evidence = file.read_bytes(), set(host.disk.glob("data/member/corrupt.*"))
        file.write_bytes(bytes(len(content)))
        host.launch()
        until("the fault to be noticed", lambda: not host.is_running() or "found corrupt data" in host.output())
        file.write_bytes(content)
        if len(self.hosts) == 1:
            # Without a peer it exits, and its supervisor starts it again.
            self.end([host])

        self.start()
        return require(set(host.disk.glob("data/member/corrupt.*")) == evidence, f"{host.name} has set intact data aside")
