"""Runs etchd-backup and its storage, and reads what it restores without a server."""

import contextlib
import functools
import glob
import hashlib
import importlib
import json
import os
import socket
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request

from harness import cases, servers
from harness.client import run
from harness.waiting import PATIENCE, until
lazy from harness.messages import grpc, json_format, mvcc, rpc

RCLONE, AGE, AGE_KEYGEN = (os.path.join(servers.ORACLES, "bin", name) for name in ("rclone", "age", "age-keygen"))
WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def parser(description):
    """Returns the command line of a script that also needs etchd-backup."""
    made = cases.parser(description)
    made.add_argument("--backup", type=os.path.abspath, required="--list" not in sys.argv, help="etchd-backup")
    return made


def run_cases(description, default, on_request=()):
    """Parses the command line, and calls each selected case with the options and a temporary directory."""

    def in_directory(case, options):
        # A lazy import holds the interpreter's import lock, so the first one must not race with the threads of a case.
        importlib.import_module("harness.messages")
        with tempfile.TemporaryDirectory(prefix="etchd-backup-") as directory:
            return case(options, directory)

    options = parser(description).parse_args()
    named = {case.__name__: functools.partial(in_directory, case) for case in (*default, *on_request)}
    cases.run(options, named, options, on_request=[case.__name__ for case in on_request])


def etcdctl(endpoint, *words, text=None):
    """Runs etcdctl with timeouts that a stall of the machine does not exceed, and returns its output."""
    timeouts = (f"--{what}-timeout={PATIENCE}s" for what in ("dial", "command"))
    return run(servers.ETCDCTL, f"--endpoints={endpoint}", *timeouts, *words, text=text)


def read(path):
    with open(path, "rb") as file:
        return file.read()


def write(path, contents):
    with open(path, "wb") as file:
        file.write(contents)


def by_key(pairs):
    """Returns all fields of keys in the form in which states are compared."""
    return {it.key: (it.value, it.create_revision, it.mod_revision, it.version, it.lease) for it in pairs}


def range_of(text):
    """Returns the answer that `etcdctl get -w json` has printed."""
    return json_format.Parse(text, rpc.RangeResponse())


class Client:
    """A client of gRPC, because etcdctl would take longer than the requests, and has no nested transactions."""

    def __init__(self, urls, certificate=None):
        options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
        options += [(f"grpc.{which}_reconnect_backoff_ms", 100) for which in ("initial", "max")]
        addresses = [url.rpartition("/")[2] for url in urls]
        if certificate:
            authority, own, key = map(read, certificate)
            credentials = grpc.ssl_channel_credentials(authority, key, own)
            self.channels = [grpc.secure_channel(address, credentials, options) for address in addresses]
        else:
            self.channels = [grpc.insecure_channel(address, options) for address in addresses]
        self.turn = 0

    def call(self, method, request, seconds=PATIENCE):
        """Asks one member. After a failure the next call goes to another one."""
        channel = self.channels[self.turn % len(self.channels)]
        answer = getattr(rpc, request.DESCRIPTOR.name.replace("Request", "Response"))
        stub = channel.unary_unary(f"/etcdserverpb.{method}", type(request).SerializeToString, answer.FromString)
        try:
            return stub(request, timeout=seconds)
        except grpc.RpcError:
            self.turn += 1
            raise

    def attempt(self, method, request, seconds=1):
        """Returns the answer, or None after a failure."""
        with contextlib.suppress(grpc.RpcError):
            return self.call(method, request, seconds)

    def insist(self, method, request):
        """Repeats a call until it is answered."""
        return until(f"an answer to {method}", lambda: self.attempt(method, request, 5))

    def put(self, key, value=b"x", lease=0):
        return self.call("KV/Put", rpc.PutRequest(key=key, value=value, lease=lease)).header.revision

    def header(self):
        return self.insist("KV/Range", rpc.RangeRequest(key=b"none")).header

    def state(self, revision=0):
        return by_key(self.insist("KV/Range", rpc.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)).kvs)


def pairs_of(data, page_bytes, page):
    """Yields the keys and values of the tree of bbolt whose root page begins with these bytes."""
    kind, count = struct.unpack_from("<HH", page, 8)
    for at in range(16, 16 + 16 * count, 16):
        if kind == 1:
            (child,) = struct.unpack_from("<Q", page, at + 8)
            yield from pairs_of(data, page_bytes, data[child * page_bytes:])
        else:
            offset, key, value = struct.unpack_from("<III", page, at + 4)
            middle = at + offset + key
            yield bytes(page[at + offset:middle]), page[middle:middle + value]


def read_snapshot(contents):
    """Returns the keys of a snapshot, and the TTL of each lease. It shares no code with the program under test."""
    data = memoryview(contents)[:-32]
    assert hashlib.sha256(data).digest() == contents[-32:], "the snapshot has a wrong checksum"
    (page_bytes,) = struct.unpack_from("<I", data, 24)
    # Of the two meta pages, that with the later transaction counts.
    _, root = max(struct.unpack_from("<Q24xQ", data, at + 32)[::-1] for at in (0, page_bytes))
    buckets = dict(pairs_of(data, page_bytes, data[root * page_bytes:]))

    def bucket(name):
        (first,) = struct.unpack_from("<Q", buckets[name])
        return pairs_of(data, page_bytes, data[first * page_bytes:] if first else buckets[name][16:])

    keys = {}
    for revision, record in bucket(b"key"):
        pair = mvcc.KeyValue.FromString(bytes(record))
        keys[pair.key] = pair
        # A letter after the 17 bytes of a revision marks a deletion.
        if len(revision) > 17:
            del keys[pair.key]
    # The empty key marks a revision bump.
    keys.pop(b"", None)
    # A stored lease has its id and its TTL in the fields in which this request has them the other way round.
    leases = (rpc.LeaseGrantRequest.FromString(bytes(record)) for _, record in bucket(b"lease"))
    return by_key(keys.values()), {lease.TTL: lease.ID for lease in leases}


def make_key(path):
    """Writes a secret key of age, and returns the public one."""
    subprocess.run([AGE_KEYGEN, "-o", path], capture_output=True, check=True)
    return subprocess.run([AGE_KEYGEN, "-y", path], capture_output=True, text=True, check=True).stdout.strip()


def own_environment(**variables):
    """Returns an environment without the keys, endpoints and proxies of whoever runs the tests."""
    return {"PATH": os.environ["PATH"], "TMPDIR": tempfile.gettempdir(), **variables}


class Folder:
    """A folder as the place of a backup, and the commands that read it."""

    def __init__(self, program, folder):
        self.program, self.folder, self.name = program, folder, folder
        self.flags, self.environment, self.identity = [], own_environment(), []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        pass

    @contextlib.contextmanager
    def away(self):
        os.rename(self.folder, f"{self.folder}.away")
        yield
        os.rename(f"{self.folder}.away", self.folder)

    def objects(self, pattern="*"):
        """Returns the files of the objects, in the order of their chains and revisions."""
        return sorted(path for end in (".gz", ".age") for path in glob.glob(f"{self.folder}/*/*/{pattern}{end}"))

    def command(self, name, *words):
        return [self.program, name, "--from", self.name, *self.flags, *(() if name == "list" else self.identity), *words]

    def ask(self, name, *words, code=0):
        """Runs a command that has to end with this code, and returns all that it says."""
        command = self.command(name, *map(str, words))
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=self.environment,
            timeout=120, check=False,
        )
        said = done.stdout.decode()
        assert done.returncode == code, f"{' '.join(command)} ended with {done.returncode}:\n{said}"
        return said

    def list(self):
        return json.loads(self.ask("list", "-w", "json"))

    def restore(self, *words):
        """Returns the keys and the leases that a restore gives, and what it says."""
        with tempfile.TemporaryDirectory() as folder:
            said = self.ask("restore", *words, f"{folder}/restored.db")
            return *read_snapshot(read(f"{folder}/restored.db")), said


class Bucket(Folder):
    """A path in a bucket that rclone serves from a folder."""

    def __init__(self, program, root):
        super().__init__(program, f"{root}/bucket/etcd")
        os.makedirs(f"{root}/bucket")
        self.root, self.port, self.name = root, servers.free_port(), "s3://bucket/etcd"
        self.flags = ["--s3-endpoint", f"http://127.0.0.1:{self.port}"]
        self.environment = own_environment(AWS_ACCESS_KEY_ID="tester", AWS_SECRET_ACCESS_KEY="secret")

    def __enter__(self):
        command = [RCLONE, "serve", "s3", self.root, f"--addr=127.0.0.1:{self.port}", "--auth-key=tester,secret"]
        with open(f"{self.root}.log", "ab") as log:
            self.process = servers.popen([*command, "--config="], stdout=log, stderr=log, env=own_environment())

        def listens():
            assert self.process.poll() is None, read(f"{self.root}.log").decode()
            with socket.socket() as probe:
                return not probe.connect_ex(("127.0.0.1", self.port))

        until("the start of rclone", listens)
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    @contextlib.contextmanager
    def away(self):
        self.__exit__()
        yield
        self.__enter__()


class Run:
    """The process of `etchd-backup run`. At the end of `with`, SIGTERM has to end it with the code 0."""

    def __init__(self, place, urls, *flags):
        self.place, self.url = place, f"http://127.0.0.1:{servers.free_port()}"
        self.command = [
            place.program, "run", "--to", place.name, *place.flags, "--endpoints", ",".join(urls), "--interval=200ms",
            "--listen-metrics-urls", self.url, *flags,
        ]

    def start(self):
        self.process = servers.popen(self.command, stdout=self.log, stderr=self.log, env=self.place.environment)

    def kill(self):
        assert self.process.poll() is None, f"the run has ended with {self.process.returncode}"
        self.process.kill()
        self.process.wait()

    def __enter__(self):
        self.log = tempfile.TemporaryFile("a+")
        self.start()
        return self

    def __exit__(self, kind, *_):
        with self.log:
            (self.process.kill if kind else self.process.terminate)()
            code = self.process.wait(PATIENCE)
            if kind or code:
                self.log.seek(0)
                print(f"== etchd-backup run\n{self.log.read()[-6000:]}")
        assert kind or not code, f"the run has ended with {code}"

    def metric(self, name):
        def page():
            assert self.process.poll() is None, f"the run has ended with {self.process.returncode}"
            with contextlib.suppress(OSError), WITHOUT_PROXY.open(f"{self.url}/metrics", timeout=5) as answer:
                return answer.read().decode()

        lines = until("the metrics", page).splitlines()
        return float(dict(line.split() for line in lines if not line.startswith("#"))[f"etchd_backup_{name}"])

    def await_safe(self):
        """Waits until the run says that all which was acknowledged by now can be restored. Returns its revision."""
        now = time.time()
        until("a current backup", lambda: self.metric("safe_until_timestamp_seconds") >= now)
        return int(self.metric("revision"))
