"""Starts and stops the servers that the compatibility tests use."""

import contextlib
import ctypes
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

from harness.waiting import NeverHappened, until

ROOT = os.path.abspath(os.path.join(os.path.dirname(__file__), "..", "..", ".."))
ORACLES = os.environ.get("ETCHD_ORACLES") or os.path.join(ROOT, "build", "oracles")
ETCD = os.path.join(ORACLES, "bin", "etcd")
ETCDCTL = os.path.join(ORACLES, "bin", "etcdctl")
ETCD_OLD = os.path.join(ORACLES, "etcd-3.5", "etcd")
ETCDCTL_OLD = os.path.join(ORACLES, "etcd-3.5", "etcdctl")


def released(release="previous"):
    """Returns the server of an earlier release in docs/releases.md. `scripts/fetch-oracles etchd-RELEASE` builds it."""
    return os.path.join(ORACLES, f"etchd-{release}", "etchd")


# The ids are calculated from the advertised peer URL. With the same URL two servers have the same ids.
ARGUMENTS = (
    "--name=default --data-dir={dir} --listen-client-urls={client} --advertise-client-urls=http://127.0.0.1:2379 "
    "--listen-peer-urls={peer} --initial-advertise-peer-urls={advertise} --initial-cluster=default={advertise}"
)
ADVERTISED = "http://127.0.0.1:2380"


def skip(reason):
    """Says that this machine can't run a test. scripts/test lists the file that ETCHD_SKIPS names at its end."""
    print(f"skipped: {reason}")
    if path := os.environ.get("ETCHD_SKIPS"):
        with open(path, "a", encoding="utf-8") as skips:
            print(f"{os.path.basename(sys.argv[0])}: {reason}", file=skips)


def in_time(verdict):
    """Wraps a timing assertion, which can fail by chance on a busy machine. It is always true unless ETCHD_TEST_TIMED is set,
    as it is for a job that runs alone.
    """
    return verdict or "ETCHD_TEST_TIMED" not in os.environ


# With these flags etchd makes checkpoints all the time, and maps each segment as soon as it has a file. Without the gate, compactions
# would get no hashes then.
MAPPED = ["--memory-bytes=1", "--snapshot-count=20", "--feature-gates=CompactHashCheck=true"]


def template(binary):
    """Returns the command line of a server, with placeholders for the values that are chosen when it starts."""
    extra = " --unsafe-no-fsync --log-level=error" if is_etcd(binary) else os.environ.get("ETCHD_EXTRA_ARGUMENTS", "")
    return f"{binary} {ARGUMENTS} {extra}".strip()


def is_etcd(binary):
    return os.path.basename(binary) == "etcd"


RESERVED = []


def free_port():
    """Reserves a port until this program ends.

    The kernel gives the port of a bound socket to no connection and to nobody who asks for any port. A server can still
    listen there, because this socket does not listen and both set SO_REUSEADDR.
    """
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    RESERVED.append(holder)
    return holder.getsockname()[1]


def await_release(port, limit=5):
    """Waits until nobody listens at a port, but for at most `limit` seconds.

    The kernel closes the sockets of an io_uring a moment after their process has ended. etchd waits for that by itself,
    but etcd and the tests do not.
    """

    def is_free():
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("127.0.0.1", port))
            return True
        return False

    with contextlib.suppress(NeverHappened):
        until(f"the release of port {port}", is_free, limit, pause=0.005)


def die_with_parent():
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)


def popen(command, **how):
    """Starts a program that ends with this one."""
    return subprocess.Popen(command, preexec_fn=die_with_parent, **how)


def cpu_seconds(process: subprocess.Popen[bytes]) -> float:
    # This is the clock that clock_getcpuclockid(3) gives. /proc counts only in steps of 10 ms.
    return time.clock_gettime(~process.pid << 3 | 2)


class Server:
    """One server process with a new data folder, or with an existing one. It also listens at `urls`."""

    def __init__(self, binary, *extra, addresses=1, data=None, urls=()):
        self.binary = binary
        self.folder = tempfile.mkdtemp(prefix="etchd-compat-")
        self.endpoints = [f"127.0.0.1:{free_port()}" for _ in range(addresses)]
        self.endpoint = self.endpoints[0]
        command = template(binary).format(
            dir=data or os.path.join(self.folder, "data"),
            client=",".join([*(f"http://{endpoint}" for endpoint in self.endpoints), *urls]),
            peer=f"http://127.0.0.1:{free_port()}",
            advertise=ADVERTISED,
        )
        with open(os.path.join(self.folder, "log"), "wb") as log:
            self.process = subprocess.Popen(
                command.split() + list(extra), stdout=log, stderr=log, preexec_fn=die_with_parent
            )
        try:
            self.wait_ready()
        except BaseException:
            # It would keep running beside the later cases.
            self.stop()
            raise

    def wait_ready(self, limit=60):
        error = ""

        def is_ready():
            nonlocal error
            if self.process.poll() is not None:
                raise RuntimeError(f"{self.binary} ended with {self.process.returncode}:\n{self.log()}")
            # This page costs the server little. Repeated calls of etcdctl would take the processor from a server that
            # is starting.
            return self.is_decided() and not (error := self.refusal())

        try:
            until("its start", is_ready, limit, pause=0.02)
        except NeverHappened:
            raise RuntimeError(f"{self.binary} is not ready after {limit} s: {error}\n{self.log()}") from None

    def is_decided(self):
        """Returns whether the cluster's version is decided. This happens a moment after the first election, and the
        version would otherwise change during a test.
        """
        try:
            with urllib.request.urlopen(f"http://{self.endpoint}/version", timeout=1) as answer:
                return b"not_decided" not in answer.read()
        except urllib.error.HTTPError:
            return True  # a server without that page has nothing to wait for
        except OSError:
            return False

    def refusal(self):
        """Returns why the server does not serve yet. A linearizable read succeeds when there is a leader, or fails because
        it has no user.
        """
        ctl = [ETCDCTL, "--endpoints", self.endpoint, "--command-timeout=1s", "--dial-timeout=1s"]
        for words in (["get", "up"], ["endpoint", "status", "-w", "json"]):
            done = subprocess.run([*ctl, *words], capture_output=True, check=False)
            if b"user name is empty" in done.stderr:
                return ""  # the server tells nothing more to a client without a user
            if done.returncode:
                return done.stderr.decode()
        is_settled = b'"version":"3.5' in done.stdout or b'"storageVersion"' in done.stdout
        return "" if is_settled else "it has no storage version yet"

    def log(self):
        with open(os.path.join(self.folder, "log"), "rb") as log:
            return log.read()[-4000:].decode(errors="replace")

    def terminate(self):
        self.process.send_signal(signal.SIGTERM)

    def stop(self):
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()
