"""Simulated hosts: each is a network namespace on a common bridge, with a disk of its own. Links and disks can fail.

Everything is in namespaces of the test's own process, so that the kernel removes it with the process, however that
ends. A link is cut by giving a neighbour a wrong hardware address. This works in each direction separately, at once,
without the sender noticing, and needs only ip(8).
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import signal
import struct
import subprocess
import sys
import tempfile

from harness import servers
from harness.waiting import until

# From linux/sched.h and linux/prctl.h.
NEW_MOUNTS, NEW_NETWORK, NEW_PIDS, SET_PARENT_DEATH_SIGNAL = 0x20000, 0x40000000, 0x20000000, 1
# The signals that end a test, and how long it may take to clean up after one.
ENDINGS, ENDING_SECONDS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP), 60
# Enough space for log segments and for the snapshots of long runs. The image files take only the space that is written.
DISK_BYTES = 8 << 30
NOBODY = "02:00:00:00:00:ff"
# The first two are from linux/fs.h. The last one belongs to ext4 and XFS, and makes every later access fail, as if the
# device were gone.
FIFREEZE, FITHAW, SHUTDOWN = 0xC0045877, 0xC0045878, 0x8004587D
WITHOUT_FLUSH = struct.pack("I", 2)


def obstacle(needs="true"):
    """Returns why hosts can't be made on this machine, or an empty text. `needs` is a command that has to work, too."""
    command = ["unshare", "--mount", "--net", "--pid", "--fork", "sh", "-c"]
    needs = f"ip link add name hub type bridge && losetup --find && type mkfs.ext4 nsenter ss && {needs}"
    try:
        tried = subprocess.run([*command, needs], capture_output=True, text=True, check=False)
        refusal = (tried.stderr or tried.stdout or str(tried.returncode)).strip() if tried.returncode else ""
    except OSError as error:
        refusal = str(error)
    return refusal and f"this needs root, network namespaces, bridges and loop devices: {refusal}"


def end_in_order(number, _frame):
    """Leaves all `with` blocks, which thaw disks: the kernel can't remove a process that waits for a frozen one."""
    for ending in ENDINGS:
        signal.signal(ending, signal.SIG_IGN)
    signal.signal(signal.SIGALRM, lambda *_: os._exit(128 + number))
    signal.alarm(ENDING_SECONDS)
    sys.exit(128 + number)


def confine(needs="true"):
    """Goes on as the first process of new namespaces, and ends the program if that is not possible.

    The original process stays outside and passes signals on. When it is killed, the one inside gets SIGTERM.
    """
    if why := obstacle(needs):
        servers.skip(why)
        sys.exit(0)
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(NEW_MOUNTS | NEW_NETWORK | NEW_PIDS):
        raise OSError(ctypes.get_errno(), "unshare")
    sys.stdout.flush()
    inside = os.fork()
    for ending in ENDINGS:
        signal.signal(ending, (lambda number, _: os.kill(inside, number)) if inside else end_in_order)
    if inside:
        os._exit(os.waitstatus_to_exitcode(os.waitpid(inside, 0)[1]))
    libc.prctl(SET_PARENT_DEATH_SIGNAL, signal.SIGTERM)
    run("mount", "--make-rprivate", "/")
    run("mount", "-t", "proc", "proc", "/proc")


def run(*command, text=None):
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr or done.stdout}")
    return done.stdout


class Place:
    """Something that has an address on the bridge: a host, or the test with its clients."""

    def __init__(self, number, device, ip):
        self.address, self.hardware = f"10.9.0.{number + 1}", f"02:00:00:00:00:{number:02x}"
        self.device, self.ip = device, ip


class Host(Place):
    """A host for one process. The command line of the process begins with `within`, and its files are below `disk`."""

    def __init__(self, number, folder, options):
        self.options = options
        self.name = name = f"h{number}"
        super().__init__(number, "eth0", ["ip", "-n", name])
        self.within, self.disk, self.image = ["nsenter", f"--net=/run/netns/{name}"], f"{folder}/{name}", f"{folder}/{name}.ext4"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "address", self.hardware, "netns", name)
        run("ip", "link", "set", name, "master", "hub", "up")
        run(*self.ip, "link", "set", "lo", "up")
        os.mkdir(self.disk)
        with open(self.image, "wb") as image:
            image.truncate(DISK_BYTES)
        # With few inodes, ext4 has nothing left to initialise in the background during the test.
        run("mkfs.ext4", "-q", "-m", "0", "-N", "4096", self.image)
        self.mount()

    def mount(self):
        run("mount", "-o", self.options, self.image, self.disk)

    def unmount(self):
        """Unmounts the disk after the end of its processes. io_uring releases their files a moment later."""

        def unmounts():
            done = subprocess.run(["umount", "--quiet", self.disk], stderr=subprocess.DEVNULL, check=False)
            return done.returncode == 0

        until(f"the release of {self.disk}", unmounts, 30, pause=0.02)

    def _control(self, request, argument=0):
        folder = os.open(self.disk, os.O_RDONLY)
        try:
            fcntl.ioctl(folder, request, argument)
        finally:
            os.close(folder)

    @contextlib.contextmanager
    def frozen(self):
        """Lets everything that writes to the disk wait."""
        self._control(FIFREEZE)
        try:
            yield
        finally:
            self._control(FITHAW)

    def fail(self):
        """Makes every access to the disk fail until it is mounted again. Unsynced data is lost."""
        self._control(SHUTDOWN, WITHOUT_FLUSH)

    @contextlib.contextmanager
    def full(self):
        """Fills the disk completely."""
        path, size = f"{self.disk}/filler", 1 << 30
        with open(path, "wb") as filler:
            while size >= 4096:
                try:
                    os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, size)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    size //= 2
        try:
            yield
        finally:
            os.remove(path)
            # Otherwise a power cut that follows at once would bring the file back.
            run("sync", self.disk)

    @contextlib.contextmanager
    def filtered(self, *rules):
        """Applies rules of nft(8) to the packets that arrive."""
        chain = "\n".join(["type filter hook input priority 0", *rules])
        run(*self.within, "nft", "-f", "-", text=f"table ip faults {{\nchain input {{\n{chain}\n}}\n}}\n")
        try:
            yield
        finally:
            run(*self.within, "nft", "delete", "table", "ip", "faults")

    @contextlib.contextmanager
    def narrow(self, megabits, queue_ms=100):
        """Limits the link in both directions. Packets that would wait for more than `queue_ms` are lost."""
        ends = (((), self.name), (self.within, self.device))
        queue = f"tbf rate {megabits}mbit burst 64k latency {queue_ms}ms".split()
        for within, device in ends:
            run(*within, "tc", "qdisc", "add", "dev", device, "root", *queue)
        try:
            yield
        finally:
            for within, device in ends:
                run(*within, "tc", "qdisc", "delete", "dev", device, "root")

    def reset(self):
        """Resets all connections at both ends, and returns their number."""
        return len(run(*self.within, "ss", "-HKtn", "state", "established").splitlines())


class Hosts:
    """Some hosts, and the test itself as `outside`, on one bridge. `options` are those of mount(8) for the disks."""

    def __init__(self, count, options="loop"):
        self.scratch = tempfile.TemporaryDirectory(prefix="etchd-hosts-")
        run("mount", "-t", "tmpfs", "none", "/run")  # ip(8) keeps the names of namespaces there
        self.outside = Place(count, "hub", ["ip"])
        run("ip", "link", "add", "name", "hub", "address", self.outside.hardware, "type", "bridge")
        run("ip", "link", "set", "lo", "up")
        self.all = [Host(number, self.scratch.name, options) for number in range(count)]
        for place in (*self.all, self.outside):
            run(*place.ip, "address", "add", f"{place.address}/24", "dev", place.device)
            run(*place.ip, "link", "set", place.device, "up")
        self.lost = None
        self.lose(())

    def lose(self, ways):
        """Cuts these links, which are pairs of a source and a target, and restores all others."""
        places = (*self.all, self.outside)
        ways = set(ways)
        changed = places if self.lost is None else {source for source, _ in ways ^ self.lost}
        self.lost = ways
        for source in changed:
            lines = [
                f"neighbour replace {target.address} dev {source.device} nud permanent "
                f"lladdr {NOBODY if (source, target) in ways else target.hardware}\n"
                for target in places if target is not source
            ]  # fmt: skip
            run(*source.ip, "-batch", "-", text="".join(lines))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for host in self.all:
            host.unmount()
            run("ip", "link", "delete", host.name)
            run("ip", "netns", "delete", host.name)
        run("umount", "--recursive", "/run")
        run("ip", "link", "delete", "hub")
        self.scratch.cleanup()
