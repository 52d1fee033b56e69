"""Real ext4 on a modelled network disk, and real TCP on a delayed link. delay.c emulates both devices."""

import contextlib
import ctypes
import fcntl
import mmap
import os
import pathlib
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from .harness import hosts, waiting

MB = 1_000_000
# From linux/loop.h.
LOOP_CTL_ADD, LOOP_CTL_REMOVE = 0x4C80, 0x4C81
# Like an EBS volume: no volatile write cache, and at most 256 KiB per operation.
QUEUE_SETTINGS = {"write_cache": "write through", "max_sectors_kb": "256", "scheduler": "none", "read_ahead_kb": "128"}


class Link(NamedTuple):
    """A socket that listens on `near` is also reachable, with the link's delay, at the same port of `far`."""

    name: str
    near: str
    far: str


USUAL, DISTANT = Link("usual", "10.9.0.1", "10.9.0.2"), Link("distant", "10.9.1.1", "10.9.1.2")


class Model(NamedTuple):
    """The limits of a device. Zero means unlimited."""

    latency_ms: float = 0
    iops: int = 0
    mb_per_second: int = 0

    def __str__(self) -> str:
        return f"{self.latency_ms:g} ms, {self.iops} IOPS, {self.mb_per_second} MB/s"


UNLIMITED = Model()
DISKS = {"gp3": Model(2, 3000, 125), "slow": Model(5, 500, 100)}


class Shared(ctypes.Structure):
    """`struct shared` of delay.c."""

    _fields_ = [(name, ctypes.c_int64) for name in ("delay_ns", "iops", "bytes_per_second", "bytes_written", "busy_ns")]

    def limit(self, model: Model) -> None:
        self.delay_ns = int(model.latency_ms * 1e6)
        self.iops = model.iops
        self.bytes_per_second = model.mb_per_second * MB


def emulator_path() -> str:
    return os.path.join(tempfile.gettempdir(), "delay")


@contextlib.contextmanager
def workspace() -> Iterator[None]:
    """Redirects temporary files to a private directory, and compiles the emulator into it."""
    with tempfile.TemporaryDirectory(prefix="etchd-cloud-") as directory:
        tempfile.tempdir = directory
        hosts.run("gcc", "-std=c23", "-O2", "-o", emulator_path(), str(pathlib.Path(__file__).with_name("delay.c")))
        yield


@contextlib.contextmanager
def emulator(kind: str, name: str) -> Iterator[Shared]:
    with tempfile.NamedTemporaryFile() as file:
        file.truncate(ctypes.sizeof(Shared))
        command = [emulator_path(), kind, name, file.name]
        # Its own session shields it from Ctrl-C, because unmounting still needs the disk.
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as process:
            if not (process.stdout and process.stdout.readline()):
                raise RuntimeError(f"cannot create the modelled {kind}")
            yield Shared.from_buffer(mmap.mmap(file.fileno(), 0))


@contextlib.contextmanager
def delayed(link: Link, rtt_ms: float) -> Iterator[Shared]:
    with emulator("link", link.name) as shared:
        shared.limit(Model(latency_ms=rtt_ms / 2))
        hosts.run("ip", "link", "set", "lo", "up")
        hosts.run("ip", "address", "add", link.near, "peer", link.far, "dev", link.name)
        hosts.run("ip", "link", "set", link.name, "up", "mtu", "9000", "txqueuelen", "20000")
        yield shared


@contextlib.contextmanager
def loop_device() -> Iterator[str]:
    """Creates a loop device and yields its name. An existing device would keep our queue settings after the run."""

    def remove() -> bool:
        with contextlib.suppress(OSError):
            return fcntl.ioctl(control, LOOP_CTL_REMOVE, number) >= 0
        return False

    with open("/dev/loop-control", "rb") as control:
        # Other programs take the lowest free device, so high numbers avoid a race with them.
        for number in range(1000, 2000):
            with contextlib.suppress(FileExistsError):
                fcntl.ioctl(control, LOOP_CTL_ADD, number)
                break
        else:
            raise RuntimeError("no free loop device number")
        try:
            yield f"loop{number}"
        finally:
            waiting.until(f"the removal of /dev/loop{number}", remove, seconds=30, pause=0.02)


class Disk(NamedTuple):
    path: str
    device: Shared


@contextlib.contextmanager
def disk() -> Iterator[Disk]:
    """Mounts an empty disk, which starts without limits."""
    backing, path = tempfile.mkdtemp(), tempfile.mkdtemp()
    with emulator("disk", backing) as shared, contextlib.ExitStack() as stack:
        # Lazy, because io_uring releases files a moment after its process exits. Removing the loop device waits for that.
        stack.callback(hosts.run, "umount", "--lazy", backing)
        name = stack.enter_context(loop_device())
        node = f"/dev/{name}"
        try:
            hosts.run("losetup", "--direct-io=on", "--sector-size=4096", node, f"{backing}/image")
            for setting, value in QUEUE_SETTINGS.items():
                pathlib.Path("/sys/block", name, "queue", setting).write_text(value)
            # Lazy inode initialization would write in the background during a measurement.
            hosts.run("mkfs.ext4", "-q", "-N", "16384", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=1", node)
            stack.callback(subprocess.call, ["umount", "--lazy", "--quiet", path])
            hosts.run("mount", node, path)
        finally:
            # The kernel defers this until the unmount, so the device is detached even after SIGKILL.
            subprocess.call(["losetup", "--detach", node])
        stack.callback(shared.limit, UNLIMITED)
        yield Disk(path, shared)


def await_quiet(*disks: Disk) -> None:
    """Waits for a second without writes. It syncs first, so that data in the page cache counts too."""

    def is_quiet() -> bool:
        hosts.run("sync", "--file-system", *(each.path for each in disks))
        before = [each.device.bytes_written for each in disks]
        time.sleep(1)
        return before == [each.device.bytes_written for each in disks]

    waiting.until("the disks to go quiet", is_quiet, seconds=120, pause=0)


def median_ms(action: Callable[[], object], count: int) -> float:
    times = []
    for _ in range(count):
        start = time.monotonic()
        action()
        times.append(1000 * (time.monotonic() - start))
    return statistics.median(times)


def measure_rtt_ms() -> float:
    with (
        socket.create_server((USUAL.near, 0)) as listener,
        socket.create_connection((USUAL.far, listener.getsockname()[1]), timeout=5) as client,
        listener.accept()[0] as server,
    ):
        server.settimeout(5)
        return median_ms(lambda: (client.send(b"x"), server.send(server.recv(1)), client.recv(1)), 100)


def measure_disk(model: Model) -> tuple[float, float]:
    """Returns the milliseconds for a 4 KiB overwrite with fdatasync, and the MB/s of large overwrites."""
    size = 32 * MB
    with disk() as probe, open(f"{probe.path}/probe", "wb") as file:

        def write(data: bytes) -> None:
            os.pwrite(file.fileno(), data, 0)
            os.fdatasync(file.fileno())

        write(bytes(4096))
        probe.device.limit(model)
        sync_ms = median_ms(lambda: write(bytes(4096)), 50)
        return sync_ms, 1000 * size / MB / median_ms(lambda: write(bytes(size)), 3)
