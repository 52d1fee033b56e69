"""A cluster with mTLS on the modelled devices, and the Go client's loads against it."""

import contextlib
import json
import os
import subprocess
import sys
import time
import types
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from . import devices
from .harness import clusters, configs, groups, scrape, servers, waiting

LOAD = os.path.join(servers.ORACLES, "bin", "cloudload")
# Both servers keep 5,000 Raft entries for slow followers by default.
ENTRIES_FOR_SNAPSHOT = 5500


class Server(NamedTuple):
    name: str
    binary: str
    io: str = "epoll"
    flags: Sequence[str] = ()


class Deployment(contextlib.ExitStack):
    """Owns members and their disks. Disks are unlimited until `throttle`, so that preparing data takes little time."""

    def __init__(self, server: Server, memory_mib: int = 0) -> None:
        super().__init__()
        self.server, self.memory_mib = server, memory_mib
        self.disks: dict[Any, devices.Disk] = {}
        self.resources: dict[Any, contextlib.ExitStack] = {}
        # The placeholder hosts only put their addresses into the certificate. `new_member` creates the real members.
        placeholders = [types.SimpleNamespace(address=link.far, disk="") for link in (devices.USUAL, devices.DISTANT)]
        self.cluster = clusters.Cluster(hosts=placeholders, config=configs.Config(server.io, mtls=True))
        self.cluster.members.clear()
        self.enter_context(self.cluster.scratch)
        self.push(self.print_logs)

    def print_logs(self, error: type[BaseException] | None, *_: object) -> None:
        if error and issubclass(error, Exception):
            for member in self.cluster.members:
                if member.process:
                    print(f"== {self.server.name} {member.name}\n{member.log()[-1500:]}", file=sys.stderr)

    def new_member(self, link: devices.Link = devices.USUAL) -> Any:
        """Returns a member that has not started. Peers reach it through `link`, and clients directly."""
        resources = self.enter_context(contextlib.ExitStack())
        disk = resources.enter_context(devices.disk())
        host = types.SimpleNamespace(address=link.far, disk=disk.path, within=())
        if self.memory_mib:
            group = resources.enter_context(groups.Group())
            group.limit(self.memory_mib << 20)
            host.within = group.within
        member = clusters.Member(self.cluster, self.server.binary, f"m{len(self.resources)}", self.server.flags, host)
        member.client = member.endpoint = member.client.replace(link.far, "127.0.0.1")
        member.extra.append(f"--listen-peer-urls={member.peer.replace(link.far, link.near)}")
        resources.callback(lambda: member.process and member.kill())
        self.disks[member], self.resources[member] = disk, resources
        return member

    def start(self, size: int, last_link: devices.Link = devices.USUAL) -> None:
        self.cluster.members += [*(self.new_member() for _ in range(size - 1)), self.new_member(last_link)]
        for member in self.cluster.members:
            member.start("new", self.cluster.members)
        for member in self.cluster.members:
            self.await_serving(member)
            member.check_config()
        self.leader = self.cluster.await_leader()

    def await_serving(self, member: Any) -> None:
        def serves() -> bool:
            if member.process.poll() is not None:
                raise RuntimeError(f"{member.name} exited with status {member.process.returncode}")
            # Polling with etcdctl would charge the member for many TLS handshakes.
            if "ready to serve client requests" not in member.log():
                return False
            read = ("get", "tick", "--consistency=s", "--write-out=json")
            return bool(self.cluster.ctl(*read, endpoints=[member], check=False, timeout="1s"))

        # A refused connection would make etcdctl back off for a second.
        time.sleep(0.2)
        waiting.until(f"{member.name} to serve", serves, seconds=120, pause=0.25)

    def throttle(self, model: devices.Model) -> None:
        """Lets the writes of the preparation finish, and then applies the model."""
        devices.await_quiet(*self.disks.values())
        self.leader = self.cluster.await_leader()
        for disk in self.disks.values():
            disk.device.limit(model)

    def unthrottle(self) -> None:
        for disk in self.disks.values():
            disk.device.limit(devices.UNLIMITED)

    def bytes_written(self) -> int:
        """Returns the total for the leader's disk."""
        return self.disks[self.leader].device.bytes_written

    def cpu_seconds(self) -> float:
        return sum(servers.cpu_seconds(member.process) for member in self.cluster.members)

    def ctl(self, *words: str, seconds: float = 120, check: bool = True) -> str:
        return self.cluster.ctl(*words, endpoints=[self.leader], timeout=f"{seconds}s", check=check)

    def finishes_within(self, seconds: float, *words: str) -> bool:
        """Runs etcdctl, and returns False if it times out. The server then continues the operation."""
        start = time.monotonic()
        try:
            self.ctl(*words, seconds=seconds)
        except RuntimeError:
            if time.monotonic() - start < seconds:
                raise
            return False
        return True

    def compaction(self) -> list[str]:
        """Returns etcdctl's arguments to compact the history up to now, and to wait until it is removed."""
        revision = json.loads(self.ctl("get", "tick", "--write-out=json"))["header"]["revision"]
        return ["compact", "--physical", str(revision)]

    def remove(self, member: Any) -> None:
        self.cluster.leave(member)
        self.resources[member].close()
        del self.disks[member]

    def add_learner(self, member: Any) -> str:
        """Starts a new member as a learner, and returns its ID."""
        add = ("member", "add", member.name, "--learner", f"--peer-urls={member.peer}")
        response = waiting.until(f"{member.name} to be added", lambda: self.ctl(*add, check=False))
        # The learner may ask any member for the membership. A linearizable list waits until that member has the change.
        for other in self.cluster.members:
            self.cluster.ctl("member", "list", endpoints=[other])
        self.cluster.members.append(member)
        member.start("existing", self.cluster.members)
        return response.split()[1]

    def snapshots_sent(self) -> int:
        return scrape.Scrape(self.leader).total("etcd_network_snapshot_send_success")

    def require_snapshot(self, sent_before: int = 0) -> None:
        if self.snapshots_sent() == sent_before:
            raise RuntimeError("the new member caught up without a snapshot; use more data")

    def load_command(self, mode: str, members: Sequence[Any], **flags: float) -> list[str]:
        words = [f"--{name.replace('_', '-')}={value}" for name, value in flags.items()]
        return [LOAD, f"--endpoints={','.join(member.client for member in members)}", *self.cluster.client_flags(), *words, mode]

    def fill(self, size: int, **flags: float) -> None:
        subprocess.run(self.load_command("fill", [self.leader], bytes=size, **flags), check=True, timeout=300)

    def outgrow_raft_log(self) -> None:
        """Writes enough tiny entries that a new member needs a snapshot, without changing the servers' flags."""
        self.fill(ENTRIES_FOR_SNAPSHOT, value_size=1, batch=1, live=0, clients=128)

    @contextlib.contextmanager
    def load(self, mode: str, members: Sequence[Any] = (), /, **flags: float) -> Iterator[dict[str, Any]]:
        """Runs a load during the `with` block, by default at all members. The dictionary holds its results afterwards."""
        results: dict[str, Any] = {}
        command = self.load_command(mode, members or self.cluster.members, **flags)
        with servers.popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            try:
                if not process.stdout.readline():
                    raise RuntimeError("the load did not start")
                yield results
                results.update(json.loads(process.communicate(timeout=60)[0]))
            finally:
                process.kill()
