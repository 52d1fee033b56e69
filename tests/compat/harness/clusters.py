"""Clusters of members that tests start, change and write to."""

import concurrent.futures
import contextlib
import itertools
import json
import os
import pathlib
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import urllib.request

from harness import configs, retries, servers
from harness.certificates import Authority
from harness.waiting import PATIENCE, NeverHappened, until

# The extensions of a certificate for a server, a client and a member at once. Its user may do everything.
EVERYTHING = "basicConstraints=CA:FALSE\nextendedKeyUsage=serverAuth,clientAuth\nsubjectAltName=IP:127.0.0.1"
# Seconds between attempts at a membership change. They are rejected for up to five seconds, and each starts etcdctl.
CHANGE_PAUSE = 0.3


def import_grpc():
    """Imports gRPC for Python. It is used where starting etcdctl for each request would take longer than the request."""
    sys.path.insert(0, os.path.join(servers.ORACLES, "python"))
    # Members are forked while gRPC's threads run. They need nothing of it.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    import grpc  # pylint: disable=import-outside-toplevel

    return grpc


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    """Encodes a field of a protobuf message, which is a number or bytes."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


@contextlib.contextmanager
def repeated(step):
    """Repeats a step in the background, from `with` to its end."""
    ended = threading.Event()

    def steps():
        while not ended.is_set():
            step()

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        running = pool.submit(steps)
        try:
            yield
        finally:
            ended.set()
            running.result()


class Member:
    """One member's process. It can be killed, and started again with the same command line. It runs on a host of hosts.py
    if one is given.
    """

    def __init__(self, cluster, binary, name, extra=(), host=None):
        self.cluster, self.binary, self.name, self.host = cluster, binary, name, host
        address, folder = (host.address, host.disk) if host else ("127.0.0.1", cluster.folder)
        scheme = "https" if cluster.certificate else "http"
        self.client, self.peer = (f"{scheme}://{address}:{servers.free_port()}" for _ in range(2))
        self.folder = folder
        self.endpoint = self.client.removeprefix("http://")
        self.extra, self.process = [*cluster.security, *extra], None

    @property
    def data(self):
        return f"{self.folder}/{self.name}"

    def start(self, state, members):
        self.command = [
            self.binary, f"--name={self.name}", f"--data-dir={self.data}",
            f"--listen-client-urls={self.client}", f"--advertise-client-urls={self.client}",
            f"--listen-peer-urls={self.peer}", f"--initial-advertise-peer-urls={self.peer}",
            *self.cluster.naming(state, members), *self.extra,
        ]  # fmt: skip
        self.again()

    def again(self):
        with open(f"{self.cluster.folder}/{self.name}.log", "ab") as log:
            command = [*(self.host.within if self.host else ()), *self.command, *self.cluster.config.io_flags(self.command[0])]
            self.process = servers.popen(command, stdout=log, stderr=log)

    def kill(self):
        was_running = self.process.poll() is None
        self.process.kill()
        self.process.wait()
        if was_running and not self.host:
            for url in (self.client, self.peer):
                servers.await_release(int(url.rpartition(":")[2]))

    def log(self):
        with open(f"{self.cluster.folder}/{self.name}.log", encoding="utf-8", errors="replace") as log:
            return log.read()

    def check_config(self):
        """Fails unless this running member uses the cluster's configuration."""
        config = self.cluster.config
        if config.io_flags(self.command[0]):
            assert configs.reactor(self.process.pid) == config.io, f"{self.name} does not run on {config.io}"
        if config.mtls:
            for url in (self.client, self.peer):
                assert configs.requires_certificate(url, self.cluster.certificate[0], PATIENCE), f"{url} does not require mTLS"

    def open(self, path, data=None, timeout=PATIENCE):
        """Sends an HTTP request to the client port, and returns the response."""
        return urllib.request.urlopen(self.client + path, data, timeout, context=self.cluster.tls)

    def channel(self, options=()):
        """Returns a gRPC channel to the client port."""
        grpc, address = import_grpc(), self.client.partition("://")[2]
        if not self.cluster.certificate:
            return grpc.insecure_channel(address, options)
        ca, certificate, key = (pathlib.Path(file).read_bytes() for file in self.cluster.certificate)
        return grpc.secure_channel(address, grpc.ssl_channel_credentials(ca, key, certificate), options)

    def number(self):
        return until("its id", self.status)["header"]["member_id"]

    def status(self):
        done = self.cluster.ctl("endpoint", "status", "-w", "json", endpoints=[self], check=False)
        return json.loads(done)[0]["Status"] if done else None


class Cluster:
    """Members in one folder, or each on a host of its own. With `secure`, all members and clients use certificates,
    and clients are the user root. `config` overrides the configuration that the environment selects.
    """

    def __init__(self, *binaries, flags=(), hosts=(), secure=False, config=None):
        self.scratch = tempfile.TemporaryDirectory(prefix="etchd-cluster-")
        self.folder = self.scratch.name
        self.config = config or configs.selected()
        self.certificate, self.security, self.tls = None, (), None
        if secure or self.config.mtls:
            self.authority = Authority(self.folder, "ca")
            extensions = EVERYTHING + "".join(f",IP:{host.address}" for host in hosts if host)
            issued = self.authority.issue("root", extensions, subject=None if secure else configs.ANONYMOUS)
            self.certificate = [self.authority.certificate, *issued]
            self.security = tuple(configs.mtls_flags(*self.certificate))
            self.tls = ssl.create_default_context(cafile=self.authority.certificate)
            self.tls.load_cert_chain(*issued)
        placed = enumerate(itertools.zip_longest(binaries, hosts))
        self.members = [Member(self, binary, f"m{number}", flags, host) for number, (binary, host) in placed]

    def naming(self, state, members):
        """Returns the flags that tell a member who the members are."""
        urls = ",".join(f"{member.name}={member.peer}" for member in members)
        return f"--initial-cluster={urls}", f"--initial-cluster-state={state}"

    def __enter__(self):
        try:
            for member in self.members:
                member.start("new", self.members)
            self.await_members()
            self.await_leader()
            for member in self.members:
                member.check_config()
        except BaseException:
            # They would keep running beside the later cases.
            for member in self.members:
                if member.process:
                    member.kill()
            raise
        return self

    def __exit__(self, kind, *_):
        for member in self.members:
            member.kill()
        if kind:
            for member in self.members:
                print(f"== {member.name} ({member.binary})\n{member.log()[-3000:]}")
        self.scratch.cleanup()

    def client_flags(self):
        """Returns the TLS flags for etcdctl, etchd's subcommands and the Go programs."""
        return [f"--{name}={file}" for name, file in zip(("cacert", "cert", "key"), self.certificate or ())]

    def ctl(self, *words, endpoints=None, check=True, timeout="10s", text=None):
        members = ",".join(member.endpoint for member in endpoints or self.members)
        command = [servers.ETCDCTL, "--endpoints", members, "--command-timeout", timeout, *self.client_flags(), *words]
        if "--user" in words:
            # The login counts as dialling, and bcrypt can exceed the default of two seconds on a busy machine.
            command.insert(1, f"--dial-timeout={timeout}")
        done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
        if done.returncode == 0:
            return done.stdout
        if check:
            reason = done.stderr.strip().rpartition("\n")[2]
            statuses = {member.process.poll() for member in self.members if member.process}
            if retries.TIMEOUT.search(reason) and statuses <= {None, 0, -signal.SIGKILL, -signal.SIGTERM}:
                raise retries.RequestTimeout(f"{' '.join(words)}: {reason}")
            raise RuntimeError(f"{' '.join(words)}: {done.stderr[-600:]}")
        return ""

    def check_rejects(self, error, *words, **how):
        """Fails unless etcdctl fails with this text in its error. A timeout or a dead member is no rejection."""
        try:
            output = self.ctl(*words, **how)
        except RuntimeError as failure:
            if error not in str(failure).strip().rpartition("\n")[2].removeprefix(" ".join(words)):
                raise
        else:
            raise AssertionError(f"{' '.join(words)}: succeeded instead of failing with {error!r}: {output}")

    def await_members(self):
        """Waits until every member serves clients. By then each has published its name and its client URLs."""
        for member in self.members:
            until(f"the start of {member.name}", member.status)

    def await_leader(self):
        def leader():
            found = [(member, member.status()) for member in self.members]
            return next((m for m, s in found if s and s.get("leader") == s["header"]["member_id"]), None)

        return until("a leader", leader)

    def let_lead(self, member):
        def leads():
            leader = self.await_leader()
            return leader is member or self.ctl("move-leader", f"{number:x}", endpoints=[leader], check=False)

        number = member.number()
        until("a change of the leader", leads)

    def check_equal(self):
        """Waits until all members have the same revision and the same hash."""

        def equal():
            found = self.ctl("endpoint", "hashkv", "-w", "json", check=False)
            hashes = [entry["HashKV"] for entry in json.loads(found)] if found else []
            seen = {(entry["hash"], entry["header"]["revision"]) for entry in hashes}
            last[:] = hashes
            return len(hashes) == len(self.members) and len(seen) == 1

        last = []
        try:
            until("equal hashes", equal)
        except NeverHappened as error:
            error.add_note(f"the last hashes: {last}")
            raise

    def join(self, binary, name, flags=(), promotes=True, by=(), at=None):
        """Adds a member, first as a learner, as operators do it. `at` may name the member that is asked to promote it."""
        member = Member(self, binary, name, flags)
        words = ("member", "add", name, "--learner", f"--peer-urls={member.peer}", *by)
        # Members that have only just connected do not count as healthy yet.
        added = until(f"{name} to be added", lambda: self.ctl(*words, check=False), pause=CHANGE_PAUSE)
        # A member that does not know of the change yet would tell the new one that it is not a member. The linearizable
        # list waits until it knows.
        for other in self.members:
            self.ctl("member", "list", endpoints=[other], check=False)
        self.members.append(member)
        member.start("existing", self.members)
        number = added.split()[1]
        if promotes:
            # A member passes this request on to the leader, which does not see the client's certificate. etcd has the
            # same limitation.
            ask = lambda: self.ctl("member", "promote", number, *by, endpoints=[at or self.await_leader()], check=False)
            until(f"the promotion of {name}", ask, pause=CHANGE_PAUSE)
            # The response does not wait for the new member, which rejects requests until it has applied its promotion.
            until(f"{name} to serve as a voter", lambda: self.ctl("member", "list", *by, endpoints=[member], check=False))
        else:
            # While members change, another member may report more members than the command line of the new one has.
            until(f"the start of {name}", member.status)
        return member

    def leave(self, member):
        number = member.number()
        self.members.remove(member)
        self.expel(number)
        member.kill()

    def expel(self, number):
        """Removes a member. This may be refused until the members have been connected for five seconds."""
        until("its removal", lambda: self.ctl("member", "remove", f"{number:x}", check=False), pause=CHANGE_PAUSE)


class Furnished(Cluster):
    """A cluster like that of a control plane, with certificates, users and leases. In the end every member has to know
    them.
    """

    def __init__(self, *binaries, flags=()):
        super().__init__(*binaries, flags=flags, secure=True)

    def __enter__(self):
        super().__enter__()
        self.lease = self.ctl("lease", "grant", "1000").split()[1]
        self.ctl("put", "--lease", self.lease, "leased", "x")
        for words in (
            "user add root --no-password", "user grant-role root root", "user add zoe:secret", "role add some",
            "role grant-permission some readwrite key --prefix", "user grant-role zoe some", "auth enable",
        ):  # fmt: skip
            self.ctl(*words.split())
        return self

    def check_equal(self):
        super().check_equal()
        for member in self.members:
            ask = lambda *words, of=member: self.ctl(*words, endpoints=[of])
            assert "attached keys([leased])" in ask("lease", "timetolive", self.lease, "--keys")
            assert ask("user", "list").split() == ["root", "zoe"]
            assert ask("get", "key1", "--user", "zoe:secret")
            self.check_rejects("permission denied", "get", "leased", "--user", "zoe:secret", endpoints=[member])


class Writers:
    """Clients that write all the time. In the end everything that was acknowledged has to be there."""

    def __init__(self, cluster):
        self.cluster, self.written, self.stopped = cluster, [], threading.Event()
        self.thread = threading.Thread(target=self.write)

    def put(self, number):
        members = list(self.cluster.members)
        if self.cluster.ctl("put", f"key{number}", str(number), check=False, timeout="2s", endpoints=members):
            self.written.append(number)

    def write(self):
        number = 1
        # Without a pause, starting etcdctl would take a whole core.
        while not self.stopped.wait(0.05):
            number += 1
            self.put(number)

    def __enter__(self):
        # The checks look for the first key, so it has to exist before anything is disturbed.
        until("the first write", lambda: self.put(1) or self.written)
        self.thread.start()
        return self

    def __exit__(self, kind, *_):
        self.stopped.set()
        self.thread.join()
        # A timeout may be retried, so it must not keep a lost write from being noticed.
        if kind and kind is not retries.RequestTimeout:
            return
        kept = set(self.cluster.ctl("get", "key", "--prefix", "--print-value-only").split())
        lost = [number for number in self.written if str(number) not in kept]
        if lost or not self.written:
            raise RuntimeError(f"of {len(self.written)} acknowledged writes these are lost: {lost[:20]}")
