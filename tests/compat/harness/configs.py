"""The reactor and transport security of the servers under test, and checks that a server really uses them.

ETCHD_TEST_CONFIG selects one of CONFIGS for every cluster of a test. Without it, the server picks its reactor. A test
that asks for TLS itself gets it in every configuration.
"""

import contextlib
import ctypes
import dataclasses
import errno
import functools
import os
import socket
import ssl
import urllib.parse

from harness import servers

VARIABLE = "ETCHD_TEST_CONFIG"
# A common name would authenticate every client as that user, and change what the tests of RBAC see.
ANONYMOUS = "/O=etchd tests"


@dataclasses.dataclass(frozen=True)
class Config:
    """`io` is a value of --io, or empty. `mtls` applies to both clients and peers."""

    io: str = ""
    mtls: bool = False

    def __str__(self) -> str:
        return self.io + "-mtls" * self.mtls

    def io_flags(self, binary: str) -> list[str]:
        return [f"--io={self.io}"] if self.io and not servers.is_etcd(binary) else []


CONFIGS = {str(config): config for config in (Config(io, mtls) for io in ("uring", "epoll") for mtls in (False, True))}


def selected(name: str | None = None) -> Config:
    name = name or os.environ.get(VARIABLE)
    if name and name not in CONFIGS:
        raise SystemExit(f"{VARIABLE} is {name}, but must be one of {', '.join(CONFIGS)}")
    config = CONFIGS[name] if name else Config()
    return Config("epoll", config.mtls) if config.io == "uring" and not has_io_uring() else config


@functools.cache
def has_io_uring() -> bool:
    # Where it is allowed, io_uring_setup(2) gets as far as reading its null parameters.
    ctypes.CDLL(None, use_errno=True).syscall(425, 1, None)
    if not (found := ctypes.get_errno() == errno.EFAULT):
        servers.skip("io_uring is not available, so its share of the tests runs on epoll")
    return found


def mtls_flags(ca: str, certificate: str, key: str) -> list[str]:
    flags = f"trusted-ca-file={ca}", f"cert-file={certificate}", f"key-file={key}", "client-cert-auth"
    return [f"--{side}{flag}" for side in ("", "peer-") for flag in flags]


def descriptors(pid: int) -> dict[int, str]:
    """Returns what each open file descriptor of a process refers to."""
    found = {}
    for name in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(FileNotFoundError):
            found[int(name)] = os.readlink(f"/proc/{pid}/fd/{name}")
    return found


def reactor(pid: int) -> str:
    """Returns the reactor of a running server according to the kernel, as a value of --io."""
    return "uring" if "anon_inode:[io_uring]" in descriptors(pid).values() else "epoll"


def requires_certificate(url: str, ca: str, timeout: float) -> bool:
    """Returns whether a listener speaks TLS and rejects a client that has no certificate."""
    address, context = urllib.parse.urlsplit(url), ssl.create_default_context(cafile=ca)
    # With TLS 1.3, the client would complete its handshake before the server rejects it.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with socket.create_connection((address.hostname, address.port or 443), timeout) as plain:
        try:
            context.wrap_socket(plain, server_hostname=address.hostname).close()
        except ssl.SSLError as error:
            return "ALERT" in (error.reason or "")
    return False
