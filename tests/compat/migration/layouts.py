"""Tests takeover, restart, restore and rollback on every layout of a data directory that etcd runs on.

Each operation must work and keep every acknowledged write. If member/snap/db itself is a symlink or a mount point,
the server may instead reject the layout without changing it. Takeovers and rollbacks are also killed before each step
that changes a name or syncs.

Each layout is a case, named by its differences from the plain one, as in member=volume+waldir=plain+root=discarded.
harness/mounts.py defines the values. There are tens of thousands of combinations, and --only selects from all of them.

By default, the selection has the named layouts and every value with every kind of root. The plain layout is killed at
every step, and the others at one step of each conversion. --full adds each value alone and every pair of values. It
kills the named layouts at every step, and the others at three. --seed selects the combinations and the sampled steps.
"""

import collections
import contextlib
import functools
import itertools
import os
import pathlib
import random
import re
import signal
import subprocess
import tempfile

from harness import cases, mounts, servers
from harness.client import VERSIONS, run
from harness.json_api import JsonApi, RequestError
from harness.mounts import Container, Layout
from harness.rejections import Failure, check_rejection, errors, fingerprint, require
from harness.waiting import PATIENCE, NeverHappened

API = JsonApi("127.0.0.1:2379")
QUICK = ("--heartbeat-interval=2", "--election-timeout=10")

NAMED = (
    # The data moves by renames, within a volume, and out of an image layer.
    Layout(),
    Layout(member="volume", waldir="volume", root="discarded"),
    Layout(root="overlay"),
    # These are common, or writes were lost on them.
    Layout(member="volume", root="discarded"),
    Layout(member="farlink", root="discarded"),
    Layout(waldir="via-link"),
    Layout(snap="volume", wal="volume", root="discarded"),
    Layout(snap="bind", wal="bind", root="discarded"),
    Layout(snap="farlink", wal="farlink", root="discarded"),
    Layout(snap="volume", waldir="volume", root="discarded"),
)
SAMPLED_KILLS, SAMPLED_KILLS_FULL = 1, 3

# A question mark lets strace ignore a system call that this architecture lacks.
NAME_CHANGES = "rename renameat renameat2 link linkat symlink symlinkat unlink unlinkat mkdir mkdirat rmdir"
SYNCS, OPENS, WRITES = "fsync fdatasync syncfs", "open openat", "write pwrite64 writev copy_file_range sendfile"
TRACED = ",".join(f"?{name}" for name in f"execve {NAME_CHANGES} {SYNCS} {OPENS} {WRITES}".split())


class Rejected(Exception):
    """The server cleanly rejected a layout that it may reject."""


def rejectable_parts(layout):
    return [] if layout.db == "plain" else [mounts.PATHS["db"]]


def has_every_kill(options, layout):
    return layout in NAMED if options.full else layout == Layout()


def steps_in(trace):
    """Returns (system call, ordinal) for each name change and sync, and for the first write to each new file.

    strace counts per thread, so a step is missed if another thread has reached the same ordinal before.
    """
    counts, steps, creators = collections.Counter(), [], set()
    for thread, name, rest in re.findall(r"^(\d+) +(\w+)\((.*)$", trace, re.MULTILINE):
        counts[thread, name] += 1
        if " = -1 " in rest or name == "execve":
            continue
        if name in OPENS.split():
            if "O_CREAT" not in rest:
                continue
            creators.add(thread)
        elif name in WRITES.split():
            if thread not in creators or rest.startswith(("1,", "2,")):
                continue
            creators.remove(thread)
        steps.append((name, counts[thread, name]))
    return list(dict.fromkeys(steps))


class Process:
    """A command in a running container, optionally under strace."""

    def __init__(self, container, command, strace):
        self.log, self.trace = container.base / "log", container.base / "trace"
        self.is_traced = bool(strace)
        prefix = ["strace", "-f", "-o", self.trace, *strace] if strace else []
        with open(self.log, "wb") as log:
            self.popen = servers.popen([*prefix, *command], stdout=log, stderr=log)

    def output(self):
        return self.log.read_text(errors="replace")

    def end(self, how):
        if self.popen.poll() is None:
            # The trace begins with the execve of strace's child.
            pid = int(self.trace.read_text().split(maxsplit=1)[0]) if self.is_traced else self.popen.pid
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, how)
        self.popen.wait(PATIENCE)
        for port in (2379, 2380):
            servers.await_release(port)


class Cell:
    """One member on one layout, and the writes that it has acknowledged."""

    def __init__(self, options, container):
        self.options, self.container, self.layout = options, container, container.layout
        self.written, self.counter = {}, itertools.count()
        # The conversions to interrupt later: the name of the saved state, its writes, the operation and its steps.
        self.conversions, self.last_steps, self.kills = [], [], 0

    @contextlib.contextmanager
    def step(self, name):
        try:
            yield
        except (Failure, RequestError, NeverHappened, OSError, subprocess.SubprocessError) as error:
            raise Failure(f"{name}: {error}") from error

    @contextlib.contextmanager
    def launch(self, command, strace=(), may_reject=False):
        """Runs a command in a new container. The body calls `fail` if the command has not succeeded."""
        root = self.container.root
        parts = [root / part for part in rejectable_parts(self.layout)] if may_reject else []

        def fail():
            code, output = process.popen.returncode, process.output()
            require(parts, f"exits with {code}: {errors(output)[:300]}")
            check_rejection(code, output, before, fingerprint(root), names)
            raise Rejected

        with self.container.running():
            before = parts and fingerprint(root)
            names = [str(part.relative_to(self.container.data)) for part in parts]
            resolved = {path for part in parts for path in (part.resolve(), part.parent.resolve() / part.name)}
            names += sorted(map(str, resolved))
            process = Process(self.container, command, strace)
            try:
                yield process, fail
            finally:
                process.end(signal.SIGKILL)

    def check_and_write(self):
        found = API.keys()
        lost = [key for key, value in self.written.items() if found.get(key) != value]
        require(not lost, f"serves without {len(lost)} of {len(self.written)} acknowledged writes")
        require(found == self.written, f"serves keys that should be gone: {sorted(found.keys() - self.written.keys())}")
        key = f"key{next(self.counter)}"
        self.written[key] = ("value", API.put(key, "value"))

    def server_command(self, binary):
        return [binary, *self.container.flags, *QUICK]

    def rollback_command(self):
        return [self.options.server, "rollback", "--to", self.options.etcd_version, *self.container.flags]

    def check_exit(self, binary, process):
        """Requires that a server has exited because of the data, so that it had the chance to serve it."""
        code, error = process.popen.returncode, errors(process.output())
        if binary == servers.ETCD:
            is_expected = code > 0 and "address already in use" not in error
        else:
            is_expected = code == 1 and "Run `etchd rollback` again" in error
        require(is_expected, f"exits with {code} for another reason: {error[:300]}")

    def serve(self, name, binary, *, may_reject=False, may_exit=False, strace=(), stop=signal.SIGTERM):
        """Starts a server, which must have exactly the acknowledged writes, and adds one. Returns whether it served."""
        with self.step(name), self.launch(self.server_command(binary), strace, may_reject) as (process, fail):
            if not API.await_start(process.popen):
                if not may_exit:
                    fail()
                self.check_exit(binary, process)
                return False
            self.last_steps = strace and steps_in(process.trace.read_text())
            self.check_and_write()
            process.end(stop)
            return True

    def execute(self, name, command, *, may_reject=False, strace=()):
        with self.step(name), self.launch(command, strace, may_reject) as (process, fail):
            if process.popen.wait(PATIENCE):
                fail()
            self.last_steps = strace and steps_in(process.trace.read_text())

    def start_etchd(self, name, **how):
        self.serve(name, self.options.server, **how)

    def roll_back(self, name, **how):
        self.execute(name, self.rollback_command(), **how)

    def convert(self, name, operation, owner):
        """Runs a takeover or a rollback, and records it for `interrupt`. After a rejection, `owner` must serve."""
        self.container.save(name)
        written = dict(self.written)
        try:
            operation(name, may_reject=True, strace=["-e", f"trace={TRACED}"])
        except Rejected:
            self.serve(f"start after the rejected {name}", owner)
            raise
        require(len(self.last_steps) > 4, f"{name}: strace saw only the steps {self.last_steps}")
        self.conversions.append((name, written, operation, self.last_steps))

    def take_over(self, name):
        self.container.commit()
        self.convert(name, self.start_etchd, servers.ETCD)
        self.start_etchd(f"restart after the {name}")

    def return_to_etcd(self, name):
        self.convert(name, self.roll_back, self.options.server)
        self.serve(f"etcd after the {name}", servers.ETCD)

    def install(self, seed):
        self.container.install(self.options.seeds / seed)
        self.written = dict(self.options.seed_keys)

    def takeover(self):
        self.install("etcd")
        # The kill leaves the last write in the WAL only.
        self.serve("etcd itself", servers.ETCD, stop=signal.SIGKILL)
        self.take_over("takeover")
        self.serve("etcd on etchd's data", servers.ETCD, may_exit=True)
        self.return_to_etcd("rollback")
        self.take_over("second takeover")
        if self.layout.root == "overlay":
            self.container.commit()
            self.return_to_etcd("rollback in an image")

    def new_member(self):
        self.start_etchd("new member", may_reject=True)
        self.container.commit()
        self.start_etchd("restart of a new member", stop=signal.SIGKILL)
        self.serve("etcd on a new member's data", servers.ETCD, may_exit=True)
        self.start_etchd("second restart of a new member")
        self.roll_back("rollback of a new member", may_reject=True)
        self.serve("etcd after the rollback of a new member", servers.ETCD)

    def restore(self):
        """etcdutl needs an empty directory, so on most layouts operators restore elsewhere and move the files."""
        for name in ("restore", "restore over a used member"):
            self.container.wipe()
            self.install("restored")
            try:
                self.start_etchd(name, may_reject=True)
            except Rejected:
                self.serve(f"etcd after the rejected {name}", servers.ETCD)
                raise
        self.start_etchd("restart after a restore")
        self.container.wipe()
        self.import_snapshot("import over a used member")

    def import_snapshot(self, name="import"):
        command = [self.options.server, "import", self.options.seeds / "snapshot.db", *self.container.flags]
        self.execute(name, command, may_reject=True)
        self.written = dict(self.options.seed_keys)
        self.container.commit()
        self.start_etchd(f"start after the {name}")
        self.start_etchd(f"restart after the {name}")

    def kill_at(self, operation, call, ordinal):
        """Returns False if the operation has ended first, because its threads interleave differently each time."""
        is_rollback = operation == self.roll_back
        command = self.rollback_command() if is_rollback else self.server_command(self.options.server)
        strace = ["-e", f"trace=execve,{call}", "-e", f"inject={call}:signal=KILL:when={ordinal}"]
        with self.launch(command, strace) as (process, fail):
            if process.popen.wait(PATIENCE) == 0 if is_rollback else API.await_start(process.popen):
                return False
            return process.popen.returncode == -signal.SIGKILL or fail()

    def state(self, contents):
        with self.container.running():
            return fingerprint(self.container.root, contents=contents)

    def resume(self, operation, written):
        """Repeats a killed operation, both directly and after an installer has tried to start a server."""
        is_rollback = operation == self.roll_back
        attempts = {"etcd": servers.ETCD, **({"etchd": self.options.server} if is_rollback else {}), None: None}
        self.container.save("killed")
        killed = self.state(contents=True)
        for number, (name, binary) in enumerate(attempts.items()):
            if number:
                self.container.load("killed")
            self.written, label = dict(written), "repeating it"
            if binary:
                has_served = self.serve(name, binary, may_exit=True)
                if not has_served and self.state(contents=True) == killed:
                    continue
                label += f" after {name} has {'served' if has_served else 'exited'}"
            operation(label)
            self.serve(f"the start after {label}", servers.ETCD if is_rollback else self.options.server)

    def interrupt(self, name, written, operation, steps):
        # A second takeover differs from the first only in what earlier conversions have left.
        if has_every_kill(self.options, self.layout) and (self.options.full or name != "second takeover"):
            wanted = len(steps)
        else:
            wanted = SAMPLED_KILLS_FULL if self.options.full else SAMPLED_KILLS
            steps = random.Random(f"{self.options.seed} {self.layout} {name}").sample(steps, len(steps))

        # If a sampled kill does not happen, the next step takes its place.
        seen, missed, enough = [], 0, self.kills + wanted
        for call, ordinal in steps:
            if self.kills == enough:
                break
            with self.step(f"{name} killed at {call} {ordinal}"):
                self.container.load(name)
                if not self.kill_at(operation, call, ordinal):
                    missed += 1
                    continue
                self.kills += 1
                if (state := self.state(contents=False)) not in seen:
                    seen.append(state)
                    self.resume(operation, written)
        require(missed <= len(steps) // 4, f"{name}: {missed} of {len(steps)} kills did not happen")


def run_cell(options, layout):
    """Runs every scenario, also after one has failed."""
    problems, is_rejected, kills = [], False, 0
    for scenario in (Cell.takeover, Cell.new_member, Cell.restore, Cell.import_snapshot):
        with Container(layout, options.seeds / "cell") as container:
            cell = Cell(options, container)
            try:
                scenario(cell)
            except Rejected:
                is_rejected = True
            except (Failure, OSError) as failure:
                problems.append(str(failure))
                continue
            for conversion in cell.conversions:
                try:
                    cell.interrupt(*conversion)
                except Failure as failure:
                    problems.append(str(failure))
            kills += cell.kills

    require(not problems, " || ".join(problems).replace(str(container.root), ""))
    return f"{'rejected' if is_rejected else 'works'}, {kills} kills"


def make_seeds(options):
    """Has etcd write a data directory with a Raft snapshot, and restores a snapshot of the same keys."""
    data, snapshot = options.seeds / "etcd", options.seeds / "snapshot.db"
    command = [servers.ETCD, f"--data-dir={data}", "--snapshot-count=4", *QUICK]
    with servers.popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as etcd:
        try:
            require(API.await_start(etcd), "etcd does not start on a plain directory")
            options.seed_keys = {f"old{n}": ("value", API.put(f"old{n}", "value")) for n in range(10)}
            options.etcd_version = API.call("/version")["etcdserver"]
            run(servers.ETCDCTL, "snapshot", "save", str(snapshot))
        finally:
            etcd.terminate()
    run(VERSIONS["newest"][2], "snapshot", "restore", str(snapshot), f"--data-dir={options.seeds}/restored")


def cover(chosen, candidates, features):
    """Greedily extends `chosen` until it has every feature that any candidate has."""
    # Every shard computes this. With sets instead of bit masks, the whole matrix takes most of a minute.
    bits = collections.defaultdict(lambda: 1 << len(bits))

    def mask(*layouts):
        return sum(bits[feature] for feature in set().union(*map(features, layouts)))

    masks, missing, added = [mask(layout) for layout in candidates], ~mask(*chosen), []
    while best := max(gains := [(own & missing).bit_count() for own in masks]):
        index = gains.index(best)
        added.append(candidates[index])
        missing &= ~masks[index]
    return [*chosen, *added]


def matrix(options):
    """Returns the layouts that run, or from which --only selects."""
    layouts = mounts.all_layouts()
    if options.only:
        return layouts

    alone = [layout for layout in layouts if "+" not in str(layout)]
    random.Random(options.seed).shuffle(layouts)
    # A rejection proves nothing about a cell's other values, so those are covered by cells that must work.
    required = [layout for layout in layouts if not rejectable_parts(layout)]

    def pairs(layout):
        found = itertools.combinations(layout._asdict().items(), 2)
        return {(a, b, bool(rejectable_parts(layout))) for a, b in found if options.full or b[0] == "root"}

    chosen = [*NAMED, *(layout for layout in alone if options.full or rejectable_parts(layout))]
    return list(dict.fromkeys(cover(chosen, layouts if options.full else required, pairs)))


def cost(options, layout):
    """Orders layouts by their run time. A rejection ends a scenario early, and an overlay adds a conversion."""
    return has_every_kill(options, layout), not rejectable_parts(layout), layout.root == "overlay"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--full", action="store_true", help="run the whole matrix, with more kills")
    options = parser.parse_args()
    if not options.list:
        mounts.isolate()

    # --shard deals the cases out in turn, so each shard gets its share of the expensive ones.
    layouts = sorted(matrix(options), key=functools.partial(cost, options), reverse=True)
    named = {str(layout): functools.partial(run_cell, layout=layout) for layout in layouts}
    cases.select(options, named)

    mounts.enter_namespaces()
    with tempfile.TemporaryDirectory(prefix="etchd-layouts-") as directory:
        options.seeds = pathlib.Path(directory)
        make_seeds(options)
        cases.run(options, named, options)


if __name__ == "__main__":
    main()
