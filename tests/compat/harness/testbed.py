"""A cluster with each member on a host of its own, and the questions that tests of faults ask it.

They go through the JSON gateway, because starting etcdctl for each would take much of a small machine.
"""

import base64
import contextlib
import glob
import http.client
import json
import shutil
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import clusters, hosts, servers
from harness.certificates import Authority
from harness.waiting import PATIENCE, until

# The default election timeout of etcd and of the server under test, in seconds.
ELECTION_TIMEOUT = 1
# A write that probes for progress is given so many seconds, and the next one begins after so many.
PROBE_SECONDS, PROBE_PAUSE = 5, 0.4
# The logs of failed tests go here, even if the test has moved its temporary files into memory.
KEPT_BELOW = tempfile.gettempdir()


class NoProgress(RuntimeError):
    """Members that should take writes have taken none for very long."""


def call(member, path, seconds=1, **request):
    """Returns a member's answer, or None after an error or so many seconds."""
    if member.endpoint.startswith("https://"):
        address = member.endpoint.removeprefix("https://")
        connection = http.client.HTTPSConnection(address, timeout=seconds, context=member.cluster.tls)
    else:
        connection = http.client.HTTPConnection(member.endpoint, timeout=seconds)
    try:
        connection.request("POST", f"/v3/{path}", json.dumps(request))
        answer = connection.getresponse()
        return json.load(answer) if answer.status == 200 else None
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


def text(data):
    """Encodes bytes for the JSON gateway."""
    return base64.b64encode(data).decode()


def put(member, key, value, seconds=1):
    return call(member, "kv/put", seconds, key=text(key), value=text(value))


def at_once(ask, members):
    """Asks all members side by side, so that a silent one does not delay the others. Returns the answers."""
    with ThreadPoolExecutor(len(members)) as pool:
        return list(pool.map(ask, members))


class Testbed(clusters.Cluster):
    """The members. `flags` is a function that gives the flags for a program."""

    def __init__(self, net, binaries, flags, has_peer_tls):
        super().__init__(*binaries, hosts=net.all)
        self.net, self.has_etcd = net, any(map(servers.is_etcd, binaries))
        authority = Authority(self.folder, "ca") if has_peer_tls and not self.certificate else None
        for member in self.members:
            member.extra += flags(member.binary)
            if authority:
                extensions = clusters.EVERYTHING.replace("127.0.0.1", member.host.address)
                certificate, key = authority.issue(member.name, extensions)
                member.peer = member.peer.replace("http:", "https:")
                member.extra += [f"--peer-cert-file={certificate}", f"--peer-key-file={key}"]
                member.extra += [f"--peer-trusted-ca-file={authority.certificate}", "--peer-client-cert-auth"]

    def __exit__(self, *_):
        # Some members may never have started. The logs are kept in files instead of being printed.
        self.members = [member for member in self.members if member.process]
        super().__exit__(None)

    def others(self, *members):
        return [member for member in self.members if member not in members]

    def await_leader(self):
        def leader():
            found = zip(self.members, at_once(lambda member: call(member, "maintenance/status"), self.members))
            return next((m for m, status in found if status and status.get("leader") == status["header"]["member_id"]), None)

        return until("a leader", leader)

    def await_writes(self, members, count=None):
        """Waits until each of the members has taken a write, or `count` of them, and returns how many seconds that took.

        Attempts overlap, so that neither a lost one delays the next, nor a slow one is given up.
        """
        began, taken, count = time.monotonic(), {}, count or len(members)
        is_enough = threading.Event()

        def write(member):
            if put(member, b"probe", member.name.encode(), PROBE_SECONDS):
                taken.setdefault(member.name, time.monotonic() - began)
                if len(taken) >= count:
                    is_enough.set()

        while time.monotonic() < began + PATIENCE:
            for member in members:
                if member.name not in taken:
                    threading.Thread(target=write, args=(member,), daemon=True).start()
            if is_enough.wait(PROBE_PAUSE):
                return sorted(taken.copy().values())[count - 1]
        refusing = " ".join(member.name for member in members if member.name not in taken)
        raise NoProgress(f"progress: no write for {PATIENCE} s at {refusing}")

    def queued(self):
        """Returns for how many seconds each thread of the members has waited for a processor so far."""
        seconds = {}
        for member in self.members:
            for path in glob.glob(f"/proc/{member.process.pid}/task/*/schedstat"):
                # A thread may end meanwhile.
                with contextlib.suppress(OSError), open(path, encoding="ascii") as file:
                    seconds[path] = int(file.read().split()[1]) / 1e9
        return seconds

    def keep(self, folder=None):
        """Copies the logs of the members and the history of the clients."""
        folder = folder or tempfile.mkdtemp(prefix="etchd-faults-", dir=KEPT_BELOW)
        shutil.copytree(self.folder, folder, dirs_exist_ok=True, symlinks=True)
        print(f"logs and history are in {folder}", flush=True)


@contextlib.contextmanager
def testbed(binaries, flags=lambda _: [], has_peer_tls=False, mount_options="loop"):
    """Runs a Testbed on new hosts. If the test fails, the logs are kept."""
    with hosts.Hosts(len(binaries), mount_options) as net, contextlib.ExitStack() as stack:
        bed = Testbed(net, binaries, flags, has_peer_tls)
        # Members have to end even if not all of them have started.
        stack.push(bed)
        try:
            yield bed.__enter__()
        except Exception:
            bed.keep()
            raise
