"""Tests the aarch64 build under emulation.

The user mode of qemu has neither io_uring nor filters of system calls. The tests that depend on the kernel therefore run
in a whole emulated machine, which has pages of 16 KiB and no network.
"""

import functools
import lzma
import os
import pathlib
import random
import shlex
import shutil
import signal
import subprocess
import tempfile
from dataclasses import dataclass

from harness import cases, servers
from harness.testbed import call, text

LIBRARIES = "/usr/aarch64-linux-gnu"
PROCESSOR = "neoverse-n1"
EMULATOR = ("qemu-aarch64", "-cpu", PROCESSOR, "-L", LIBRARIES)
GUEST = pathlib.Path(servers.ORACLES, "aarch64", "guest")
# The drivers for the disk and the shared folder, in the order in which they can be loaded.
DRIVERS = ("virtio_blk", "crc16", "crc32c_generic", "mbcache", "jbd2", "ext4", "netfs", "9pnet", "9pnet_virtio", "9p")
# These are the only unit tests outside of the platform that need io_uring.
WAKES = "cores_that_wake_each_other"
# The programs of tests that run in the guest, with their arguments.
IN_GUEST = {
    "etchd_platform": [],
    "etchd_member": [WAKES],
    "crash": ["released::", "mapped::a_changed_byte", "mapped::a_page", "a_signal_stops", "kill::", "cores::one_client"],
}
# The seconds that a call may take under emulation, and those that a program of tests may take.
PATIENCE = 60
LIMIT = 3600


@dataclass
class Programs:
    """The paths of the servers, and of the programs of tests by their names."""

    native: str
    foreign: str
    tests: dict[str, str]


def write_script(path, content):
    path.write_text(content)
    path.chmod(0o755)
    return str(path)


def emulated_server(programs, folder):
    return write_script(folder / "etchd", f'#!/bin/sh\nexec {shlex.join([*EMULATOR, programs.foreign])} "$@"\n')


def unit(programs, _folder):
    """Runs the unit tests that need no guest."""
    assert "etchd_member" in programs.tests, "the unit tests are not built"
    failed = []
    for name in sorted(programs.tests.keys() - {"etchd_platform", "crash"}):
        print(name, flush=True)
        if subprocess.call([*EMULATOR, programs.tests[name], "--quiet", "--skip", WAKES], timeout=LIMIT):
            failed.append(name)
    assert not failed, ", ".join(failed)


def first_program(programs):
    """Returns the script with which the guest begins. It sees the repository at its usual path, and can't change it."""
    tests = "\n".join(f"{shlex.join([programs.tests[name], *words])} || verdict=failed" for name, words in IN_GUEST.items())
    root = shlex.quote(os.path.realpath(servers.ROOT))
    return f"""#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin ETCHD_TEST_IO=uring ETCHD_TEST_SERVER={shlex.quote(programs.foreign)}
mkdir -p /proc /sys /dev /etc /tmp
mount -t proc proc /proc && mount -t sysfs sys /sys && mount -t devtmpfs dev /dev
for driver in {" ".join(DRIVERS)}; do insmod /lib/$driver.ko; done
mount /dev/vda /tmp && mkdir -p {root} && mount -t 9p -o ro,trans=virtio,cache=loose repository {root}
ip link set lo up && echo 127.0.0.1 localhost > /etc/hosts
uname -rm
verdict=passed
{tests}
echo "the tests have $verdict"
poweroff -f
"""


def guest(programs, folder):
    """Runs the tests of the platform, and some of the server as a process on io_uring."""
    files = folder / "initramfs"
    shutil.copytree(GUEST / "bin", files / "bin")
    (files / "lib").mkdir()
    for library in ("ld-linux-aarch64.so.1", "libc.so.6", "libm.so.6", "libgcc_s.so.1"):
        shutil.copy(f"{LIBRARIES}/lib/{library}", files / "lib")
    for driver in DRIVERS:
        packed = next(GUEST.rglob(f"{driver}.ko.xz"))
        (files / "lib" / packed.stem).write_bytes(lzma.decompress(packed.read_bytes()))
    write_script(files / "init", first_program(programs))
    prepare = "find . | cpio -o -H newc --quiet > ../initrd && truncate -s 4G ../disk && mkfs.ext4 -q ../disk"
    subprocess.run(prepare, shell=True, cwd=files, check=True)
    command = [
        "timeout", "--foreground", str(LIMIT),
        "qemu-system-aarch64", "-accel", "tcg", "-machine", "virt", "-cpu", PROCESSOR, "-smp", "2", "-m", "3072",
        "-nodefaults", "-nic", "none", "-display", "none", "-serial", "stdio", "-no-reboot", "-initrd", folder / "initrd",
        "-kernel", next(GUEST.glob("boot/vmlinuz-*")), "-append", "console=ttyAMA0 loglevel=1 panic=-1",
        "-drive", f"file={folder}/disk,format=raw,if=virtio,cache=unsafe",
        "-virtfs", f"local,path={servers.ROOT},mount_tag=repository,security_model=none,readonly=on,multidevs=remap",
    ]  # fmt: skip
    has_passed = False
    with servers.popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, errors="replace") as machine:
        for line in machine.stdout:
            print(line, end="", flush=True)
            has_passed |= line.strip() == "the tests have passed"
    assert has_passed, "the guest has not reported a success"


def compare(programs, folder):
    """Sends the same random requests to etcd and to the emulated server."""
    command = [
        f"{servers.ORACLES}/bin/difftest", "-ops", "2000", "-a-cmd", servers.template(servers.ETCD),
        "-b-cmd", servers.template(emulated_server(programs, folder)),
    ]  # fmt: skip
    assert subprocess.call(command, cwd=servers.ROOT, timeout=LIMIT) == 0, "difftest has failed"


def ask(server, path, **request):
    answer = call(server, path, PATIENCE, **request)
    assert answer, f"{path} has failed:\n{server.log()}"
    del answer["header"]
    return answer


def content(server):
    keys = ask(server, "kv/range", key=text(b"\0"), range_end=text(b"\0"))
    leases = sorted(lease["ID"] for lease in ask(server, "lease/leases")["leases"])
    return [keys, leases, ask(server, "maintenance/hashkv"), ask(server, "auth/user/list")]


def add_content(server, life):
    """Leaves a checkpoint with more of the log after it. The sizes take each path of the code for checksums."""
    chance = random.Random(life)
    ask(server, "lease/grant", ID=life, TTL=1_000_000)
    ask(server, "auth/user/add", name=f"user{life}", options={"no_password": True})
    for place in ("checkpoint", "log"):
        for size in (0, 1, 7, 130, 1_000, 13_000, 100_000):
            ask(server, "kv/put", key=text(chance.randbytes(9)), value=text(chance.randbytes(size)), lease=life)
            ask(server, "kv/put", key=text(b"changing"), value=text(chance.randbytes(size)))
        if place == "checkpoint":
            ask(server, "kv/compaction", revision=10 * life, physical=True)
            assert call(server, "maintenance/defragment", PATIENCE) is not None, server.log()


def data(programs, folder):
    """Lets both processors take turns on one data directory. Each follows a kill and a stop of the other one."""
    foreign = emulated_server(programs, folder)
    left = None
    for life in range(1, 6):
        with servers.Server(programs.native if life % 2 else foreign, data=folder / "data") as server:
            assert left is None or content(server) == left, f"start {life} has found other data"
            add_content(server, life)
            left = content(server)
            server.process.send_signal(signal.SIGKILL if life <= 2 else signal.SIGTERM)
            server.process.wait(PATIENCE)


def run_case(case, options):
    tests = {path.name: str(path) for path in [*options.built.glob("unit/*"), options.built / "crash"]}
    with tempfile.TemporaryDirectory(prefix="etchd-aarch64-") as folder:
        case(Programs(options.server, str(options.built / "etchd"), tests), pathlib.Path(folder))


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--built", type=lambda path: pathlib.Path(path).resolve(), help="the output of build/aarch64")
    options = parser.parse_args()
    cases.run(options, {case.__name__: functools.partial(run_case, case) for case in (data, compare, guest, unit)}, options)


if __name__ == "__main__":
    main()
