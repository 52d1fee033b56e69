"""Sweeps message sizes across every buffer, frame and TLS record boundary, on client and peer connections.

Each value is written and read through the leader and through a follower, and watched at the other follower. Only one
request is in flight, so no later message can push a stuck one along. ETCHD_TEST_CONFIG selects the reactor and mTLS.
"""

import contextlib
import glob
import pathlib
import queue
import random
import re
import time
from concurrent.futures import ThreadPoolExecutor

from harness import cases, configs, servers
from harness.clusters import Cluster, field, import_grpc, repeated
from harness.waiting import PATIENCE

KIB, MIB = 1 << 10, 1 << 20
BOUNDARIES = (
    128,  # one-byte protobuf length
    KIB,  # URGENT_BYTES_MAX
    2 * KIB,  # OUTPUT_ROOM_MIN
    4 * KIB,  # copied or shared output, for clients and peers; WAL block
    16 * KIB,  # receive buffer, HTTP/2 frame, TLS plaintext record, two-byte protobuf length
    18 * KIB,  # TLS ciphertext record
    32 * KIB,  # two receive buffers, SEND_QUANTUM_BYTES
    64 * KIB,  # HTTP/2 stream window, DIRECT_OUTPUT_BYTES_MAX, PART_BYTES
    128 * KIB,  # SEND_BYTES_MAX
    256 * KIB,  # one write to a peer, STREAM_SEND_BYTES_MAX, the buffer for decrypted input
    MIB,  # Raft message, OUTPUT_BYTES_MAX
    2 * MIB,  # HTTP/2 connection window, CONNECTION_SEND_BYTES_MAX
    3 * MIB,  # REQUESTS_BYTES_MAX
    4 * MIB,  # all receive buffers, WAL batch, LONG_MESSAGE_BYTES_AT_ONCE
)
# A message is larger than its value by at most this envelope, plus the headers of each HTTP/2 frame and TLS record.
ENVELOPE, PER_RECORD = 160, 9 + 22
# The long election timeout keeps the roles fixed on a busy machine.
FLAGS = ("--heartbeat-interval=1000", "--election-timeout=10000", "--unsafe-no-fsync", f"--max-request-bytes={5 * MIB}")
# A message that has to wait for a link heartbeat takes longer than this many seconds.
SLOW = 1
KEY = field(1, b"key")


def sizes(boundary, is_full):
    """Returns the value sizes with which some layer's message ends at the boundary. Large ones are only sampled."""
    every = range(max(1, boundary - ENVELOPE - PER_RECORD * (boundary // (16 * KIB))), boundary + 2)
    if boundary <= (256 * KIB if is_full else 64 * KIB):
        return every
    samples = (256 * MIB if is_full else 4 * MIB) // boundary
    return sorted({*every[:: len(every) // samples], boundary, boundary + 1})


def read(path):
    """Reads a file of /proc whose thread or descriptor may be gone."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return pathlib.Path(path).read_text(encoding="ascii")
    return ""


def is_blocked(pid):
    """Returns whether a thread sleeps in a system call on a socket that belongs to an epoll loop.

    The next heartbeat ends such a sleep, so clients only see a delay. Unlike a delay, this can't come from a busy machine.
    """
    files = configs.descriptors(pid)
    polled = "".join(read(f"/proc/{pid}/fdinfo/{fd}") for fd, file in files.items() if file == "anon_inode:[eventpoll]")
    sockets = {hex(fd) for fd in map(int, re.findall(r"tfd: +(\d+)", polled)) if files.get(fd, "").startswith("socket:")}
    for task in glob.glob(f"/proc/{pid}/task/*"):
        call = read(f"{task}/syscall")
        if sockets.intersection(call.split()[1:2]):
            status = read(f"{task}/status")
            # The status counts context switches, so an unchanged one shows that it describes the same call.
            if "State:\tS" in status and (read(f"{task}/syscall"), read(f"{task}/status")) == (call, status):
                return True
    return False


@contextlib.contextmanager
def connect(member):
    with member.channel([("grpc.max_receive_message_length", -1), ("grpc.enable_retries", 0)]) as channel:
        yield channel


@contextlib.contextmanager
def watch(member):
    """Yields a queue of the responses to a watch of the key."""
    requests, responses = queue.SimpleQueue(), queue.SimpleQueue()
    with ThreadPoolExecutor(1) as pool, connect(member) as channel:
        stream = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter(requests.get, None))
        pool.submit(lambda: [responses.put(response) for response in stream])
        try:
            requests.put(field(1, KEY))
            responses.get(timeout=PATIENCE)
            yield responses
        finally:
            requests.put(None)


def send_all(cluster, member, role, events, values):
    blocked = []

    def look():
        time.sleep(0.2)
        blocked.extend(each.name for each in cluster.members if is_blocked(each.process.pid))

    with connect(member) as channel, repeated(look):
        put, get = (channel.unary_unary(f"/etcdserverpb.KV/{method}") for method in ("Put", "Range"))
        for value in values:
            case, began, stored = f"{len(value)} bytes through the {role}", time.monotonic(), field(5, value)
            try:
                put(KEY + field(2, value), timeout=PATIENCE)
                assert events.get(timeout=PATIENCE).endswith(stored), f"{case}: the watch delivered another value"
                assert get(KEY, timeout=PATIENCE).endswith(stored + field(4, 1)), f"{case}: the get returned another value"
            except (import_grpc().RpcError, queue.Empty) as error:
                raise AssertionError(f"{case}: no response; blocked event loops: {sorted(set(blocked))}") from error
            assert not blocked, f"{case}: the event loop of {blocked[0]} blocked on a socket"
            seconds = time.monotonic() - began
            assert servers.in_time(seconds < SLOW), f"{case} took {seconds:.1f} s"


def sweep(options):
    noise, count = random.Random(options.seed).randbytes(5 * MIB), 0
    with Cluster(*[options.server] * 3, flags=FLAGS) as cluster:
        leader = cluster.await_leader()
        follower, other = (member for member in cluster.members if member is not leader)
        chosen = [sizes(boundary, options.full) for boundary in BOUNDARIES]
        # A full sweep would exceed the quota without compactions in between.
        batches = chosen if options.full else [[size for some in chosen for size in some]]
        with watch(other) as events:
            for batch in batches:
                for member, role in ((leader, "leader"), (follower, "follower")):
                    values = (noise[at : at + size] for at, size in enumerate(batch, count))
                    send_all(cluster, member, role, events, values)
                    count += len(batch)
                    cluster.check_equal()
                    cluster.ctl("compact", "--physical", str(count + 1), timeout=f"{PATIENCE}s")
        assert cluster.await_leader() is leader, "the leader changed"
    return f"{count:,} values around {len(BOUNDARIES)} boundaries"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--full", action="store_true", help="try every size up to 256 KiB, not 64 KiB, and more above")
    options = parser.parse_args()
    cases.run(options, [sweep], options)


if __name__ == "__main__":
    main()
