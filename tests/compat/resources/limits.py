"""Tests a lone member under each kind of limit that control groups of version 2 have.

Many machines that run tests have version 1 or no swap space, so the cases run in an emulated machine without a network.
That needs qemu-system-x86_64, cpio and mkfs.ext4; without them the program says so.
"""

import argparse
import contextlib
import functools
import glob
import http.client
import json
import os
import pathlib
import shlex
import shutil
import subprocess
import sys
import tempfile

from harness import cases, servers
from harness.groups import Group
from harness.testbed import text
from harness.waiting import PATIENCE, until

MIB = 1 << 20
LIMIT = 64 * MIB
GUEST = os.path.join(servers.ORACLES, "guest")
# What the guest sees of the host, at the same paths and read-only. The harness needs a newer Python than /usr may have.
TESTS = os.path.join(servers.ROOT, "tests", "compat")
SHARES = {"usr": "/usr", "python": os.path.realpath(sys.base_prefix), "tests": TESTS}
# The drivers for the disks and the shared folders, in the order in which they can be loaded.
DRIVERS = (
    "virtio_ring", "virtio", "virtio_pci_legacy_dev", "virtio_pci_modern_dev", "virtio_pci", "virtio_blk", "crc16",
    "crc32c_generic", "mbcache", "jbd2", "ext4", "netfs", "fscache", "9pnet", "9pnet_virtio", "9p",
)  # fmt: skip


class Member:
    """A server in a group. `before` are words that run its command."""

    def __init__(self, binary, group, *flags, before=()):
        self.folder, self.port, self.keys = tempfile.mkdtemp(), servers.free_port(), 0
        url = f"http://127.0.0.1:{self.port}"
        self.command = [
            *group.within, *before, binary, f"--data-dir={self.folder}/data", f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}", f"--listen-peer-urls=http://127.0.0.1:{servers.free_port()}", *flags,
        ]  # fmt: skip
        self.start()

    def start(self):
        with open(f"{self.folder}/log", "ab") as log:
            self.process = servers.popen(self.command, stdout=log, stderr=log)
        self.await_condition("its start", lambda: self.ask("kv/range", key=text(b"a")) is None)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def log(self):
        with open(f"{self.folder}/log", encoding="utf-8") as log:
            return log.read()

    def await_condition(self, what, condition):
        def holds():
            assert self.process.poll() is None, f"it has ended with {self.process.returncode} before {what}"
            return condition()

        until(what, holds, pause=0.2)

    def request(self, method, path, body=None):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)) as connection:
            connection.request(method, path, body)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    def ask(self, path, **request):
        """Returns the error of a call, or None."""
        try:
            status, answer = self.request("POST", f"/v3/{path}", json.dumps(request))
        except (OSError, http.client.HTTPException) as error:
            return repr(error)
        return None if status == 200 else answer

    def budget(self):
        lines = self.request("GET", "/metrics")[1].splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith("etchd_memory_budget_bytes"))

    def fill(self, part, size):
        """Puts so many bytes as keys or as values. Returns the bytes that were taken before the member ran out of space."""
        long = text(os.urandom(20_001))
        for taken in range(0, size, 1_000_000):
            names, self.keys = [text(b"%09d" % n) for n in range(self.keys, self.keys + 50)], self.keys + 50
            puts = [{"key": name + long} if part == "keys" else {"key": name, "value": long} for name in names]
            if error := self.ask("kv/txn", success=[{"requestPut": put} for put in puts]):
                assert "space exceeded" in error, f"{error}; its exit code is {self.process.poll()}"
                return taken
        return size

    def refuses(self, part, limit=LIMIT):
        """Checks that the member stops taking data before the limit, but not long before, and that it starts again."""
        taken = self.fill(part, 2 * limit)
        assert limit // 3 < taken < limit, f"it has taken {taken} bytes"
        self.kill()
        self.start()

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        self.kill()
        if kind:
            print(self.log()[-1500:])
        shutil.rmtree(self.folder)


@contextlib.contextmanager
def swap_space(swappiness):
    with open("/proc/sys/vm/swappiness", "w", encoding="ascii") as file:
        file.write(str(swappiness))
    subprocess.run(["swapon", "/dev/vdb"], check=True)
    try:
        yield
    finally:
        subprocess.run(["swapoff", "/dev/vdb"], check=True)


def memory_max(binary, group):
    group.set("memory.max", LIMIT)
    with Member(binary, group) as member:
        assert member.fill("values", 3 * LIMIT // 2) == 3 * LIMIT // 2, "values need not fit"
        member.refuses("keys")


def memory_high(binary, group):
    group.set("memory.high", LIMIT)
    with Member(binary, group) as member:
        member.refuses("keys")


def parent(binary, group):
    group.set("memory.max", LIMIT)
    with Group(group) as child, Member(binary, child) as member:
        member.refuses("keys")


def namespace(binary, group):
    """The member sees its own group as the top one, as in a container."""
    group.set("memory.max", LIMIT)
    mount = 'umount /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec "$@"'
    with Member(binary, group, before=["unshare", "--cgroup", "--mount", "sh", "-c", mount, "-"]) as member:
        member.refuses("keys")


def swap(binary, group):
    """Keys may be swapped out, so the swap space counts."""
    group.set("memory.max", LIMIT)
    group.set("memory.swap.max", LIMIT)
    with swap_space(60), Member(binary, group) as member:
        assert member.fill("keys", LIMIT) == LIMIT, "it has not used the swap space"


def shunned_swap(binary, group):
    group.set("memory.max", LIMIT)
    with swap_space(0), Member(binary, group) as member:
        member.refuses("keys")


def locked_beside_swap(binary, group):
    group.set("memory.max", 2 * LIMIT)
    with swap_space(60), Member(binary, group, "--memory-mlock") as member:
        member.refuses("values", 2 * LIMIT)


def changed(binary, group):
    """A limit that is lowered or raised in place counts without a write and without a restart."""
    group.set("memory.max", 8 * LIMIT)
    with Member(binary, group) as member:
        assert member.fill("values", LIMIT // 2) == LIMIT // 2
        group.set("memory.max", LIMIT)
        member.await_condition("the lower limit", lambda: member.budget() <= LIMIT)
        assert member.fill("keys", LIMIT) < LIMIT, "it has taken more than its limit"
        group.set("memory.max", 2 * LIMIT)
        member.await_condition("a put under the higher limit", lambda: member.ask("kv/put", key=text(b"a")) is None)


def cpu_max(binary, group):
    """The machine has two processors, and the member half of one."""
    group.set("cpu.max", "50000 100000")
    with Member(binary, group) as member:
        assert member.fill("values", 4 * MIB) == 4 * MIB
        names = [pathlib.Path(name).read_text("ascii") for name in glob.glob(f"/proc/{member.process.pid}/task/*/comm")]
        assert names and "shard-1\n" not in names, f"it has more shards than processors: {names}"


def in_group(case, binary):
    with Group() as group:
        case(binary, group)


CASES = {
    case.__name__: functools.partial(in_group, case)
    for case in (memory_max, memory_high, parent, namespace, swap, shunned_swap, locked_beside_swap, changed, cpu_max)
}


def first_program(words):
    """Returns the script with which the guest begins."""
    shares = "\n".join(
        f"mkdir -p {shlex.quote(path)} && mount -t 9p -o ro,trans=virtio,cache=loose {tag} {shlex.quote(path)}"
        for tag, path in SHARES.items()
    )
    return f"""#!/tools/busybox sh
/tools/busybox --install -s /tools
export PATH=/tools
mkdir -p /proc /sys /dev /tmp
mount -t proc proc /proc && mount -t sysfs sys /sys && mount -t devtmpfs dev /dev
mount -t cgroup2 -o nsdelegate groups /sys/fs/cgroup
for driver in {" ".join(DRIVERS)}; do insmod /tools/$driver.ko; done
mount /dev/vda /tmp && mkswap /dev/vdb > /dev/null && ip link set lo up
for directory in bin lib lib64; do ln -s usr/$directory /$directory; done
{shares}
PATH=/usr/bin:/tools {shlex.join([os.path.realpath(sys.executable), "-B", "-u", *words])}
echo "exit status: $?"
poweroff -f
"""


def run_guest(options, names, folder):
    tools = f"{folder}/initramfs/tools"
    os.makedirs(tools)
    shutil.copy(f"{GUEST}/bin/busybox", tools)
    shutil.copy(options.server, f"{tools}/etchd")
    for driver in DRIVERS:
        shutil.copy(glob.glob(f"{GUEST}/lib/modules/*/kernel/**/{driver}.ko", recursive=True)[0], tools)
    arguments = "--server=/tools/etchd", "--here", f"--only={','.join(names)}"
    with open(f"{folder}/initramfs/init", "w", encoding="utf-8") as script:
        script.write(first_program([f"{TESTS}/run", "resources/limits", *arguments]))
    prepare = "chmod +x init && find . | cpio -o -H newc --quiet > ../initrd && cd .. && truncate -s 2G disk swap"
    subprocess.run(f"{prepare} && mkfs.ext4 -q disk", shell=True, cwd=f"{folder}/initramfs", check=True)
    command = [
        "qemu-system-x86_64", "-accel", "tcg", "-cpu", "Westmere", "-smp", "2", "-m", "1024", "-nodefaults",
        "-nic", "none", "-display", "none", "-serial", "stdio", "-no-reboot", "-initrd", f"{folder}/initrd",
        "-kernel", glob.glob(f"{GUEST}/boot/vmlinuz-*")[0], "-append", "console=ttyS0 loglevel=1 panic=-1",
    ]  # fmt: skip
    for disk in ("disk", "swap"):
        command += ["-drive", f"file={folder}/{disk},format=raw,if=virtio,cache=unsafe"]
    for tag, path in SHARES.items():
        command += ["-virtfs", f"local,path={path},mount_tag={tag},security_model=none,readonly=on,multidevs=remap"]
    last = ""
    with servers.popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, errors="replace") as guest:
        for line in guest.stdout:
            print(line, end="", flush=True)
            last = line.strip() if line.startswith("exit status: ") else last
    return 0 if last == "exit status: 0" else 1


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--here", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.here:
        cases.run(options, CASES, options.server)

    names = cases.select(options, CASES)
    if missing := [program for program in ("qemu-system-x86_64", "cpio", "mkfs.ext4") if not shutil.which(program)]:
        return servers.skip(f"it needs {', '.join(missing)}")
    with tempfile.TemporaryDirectory(prefix="etchd-guest-") as directory:
        return run_guest(options, names, directory)


if __name__ == "__main__":
    sys.exit(main())
