#!/usr/bin/env python3
"""Fails if a request or a background job makes a turn of a loop long. It counts instructions with callgrind, and not time.

Usage: tests/turns.py SERVER [JOB]...

Each job works on so many keys, leases or watchers that doing it in one piece would exceed the bound.
"""

import contextlib
import glob
import importlib.machinery
import importlib.util
import os
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request

PATH = os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "bench", "instructions")
LOADER = importlib.machinery.SourceFileLoader("instructions", PATH)
counting = importlib.util.module_from_spec(importlib.util.spec_from_loader(LOADER.name, LOADER))
sys.dont_write_bytecode = True
LOADER.exec_module(counting)
field, key = counting.field, counting.key

# About a millisecond of a processor. The server that is tested has its assertions.
INSTRUCTIONS_MAX = 3_000_000
KEYS = 10_000
ALL = field(1, b"/registry/pods/") + field(2, b"/registry/pods0")


def fields(message):
    """The last value of each field of a protobuf message."""

    def number(at):
        end = next(end for end in range(at, len(message)) if message[end] < 0x80)
        return sum((byte & 0x7F) << 7 * nth for nth, byte in enumerate(message[at : end + 1])), end + 1

    found, at = {}, 0
    while at < len(message):
        tag, at = number(at)
        value, at = number(at)
        if tag & 7 == 2:
            value, at = message[at : at + value], at + value
        found[tag >> 3] = value
    return found


def revision(client):
    return fields(fields(client.call("KV/Put", counting.put(b"hot"))[0])[1])[3]


def metrics(server):
    return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{server.plain}/metrics").read()


def snapshots_sent(server):
    lines = metrics(server).splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(b"etcd_network_snapshot_send_success"))


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextlib.contextmanager
def learner(server, client):
    """Adds a learner for a while. Gives a function that runs it until it has all revisions."""
    port, peer_url = free_port(), f"http://127.0.0.1:{free_port()}"
    member = fields(fields(client.call("Cluster/MemberAdd", field(1, peer_url.encode()) + field(2, 1))[0])[2])[1]
    flags = ["--name=learner", "--initial-cluster-state=existing", "--unsafe-no-fsync", "--log-level=error"]
    flags += [f"--initial-cluster=counted={server.peer_url},learner={peer_url}", f"--data-dir={server.folder}/{member}"]
    flags += [f"--listen-peer-urls={peer_url}", f"--initial-advertise-peer-urls={peer_url}"]
    flags += [f"--listen-client-urls=http://127.0.0.1:{port}", f"--advertise-client-urls=http://127.0.0.1:{port}"]

    def catch_up():
        written, end = str(revision(client)).encode(), time.monotonic() + 300
        client.call("KV/Put", counting.put(b"last", written))
        get = [server.program, "get", "last", "--consistency=s", f"--endpoints=127.0.0.1:{port}"]
        with subprocess.Popen([server.program, *flags]) as process:
            try:
                while written not in subprocess.run(get, capture_output=True, check=False).stdout.split():
                    assert time.monotonic() < end and process.poll() is None, "the learner does not catch up"
                    time.sleep(0.2)
            finally:
                process.kill()

    yield catch_up
    client.call("Cluster/MemberRemove", field(1, member))


# Each job prepares the server, yields, and does what is counted.


def list_keys(_, client):
    yield
    client.call("KV/Range", ALL)
    # Sorted by the revision of the last change, and only the first of them.
    client.call("KV/Range", ALL + field(3, 10) + field(5, 2) + field(6, 3))


def list_in_txn(_, client):
    yield
    client.call("KV/Txn", field(2, field(2, counting.put(b"hot"))) + field(2, field(1, ALL + field(8, 1))))


def old_events(server, _):
    watcher = server.connect()
    yield
    watcher.socket.sendall(watcher.head("Watch/Watch"))
    watcher.send(field(1, field(1, key("pods", KEYS - 1)) + field(3, 1)))
    watcher.receive(2)


def hashes(_, client):
    yield
    client.call("Maintenance/HashKV", b"")


def snapshot(server, _):
    reader = server.connect()
    yield
    reader.socket.sendall(reader.head("Maintenance/Snapshot") + counting.data(reader.stream, b"", counting.END_STREAM))
    while fields(reader.receive(1)[-1]).get(2):
        pass


def scrape(server, _):
    yield
    metrics(server)


def compaction(_, client):
    counting.fill(client, "pods", KEYS)
    newest = revision(client)
    yield
    client.call("KV/Compact", field(1, newest) + field(2, 1))


def defragmentation(_, client):
    yield
    client.call("Maintenance/Defragment", b"")


def revoke(_, client):
    client.call("Lease/LeaseGrant", field(1, 3_600) + field(2, 7))
    for first in range(0, KEYS // 2, 100):
        puts = (counting.put(key("events", first + at), b"") + field(3, 7) for at in range(100))
        client.call("KV/Txn", b"".join(field(2, field(2, put)) for put in puts))
    yield
    client.call("Lease/LeaseRevoke", field(1, 7))


def expiries(_, client):
    leases = range(100, 600)
    batches = [leases[first : first + 100] for first in range(0, len(leases), 100)]
    for batch in batches:
        client.call("Lease/LeaseGrant", *(field(1, 10) + field(2, lease) for lease in batch))
    for batch in batches:
        client.call("KV/Put", *(counting.put(key("locks", lease), b"") + field(3, lease) for lease in batch))
    yield
    end = time.monotonic() + 300
    while 2 in fields(client.call("KV/Range", field(1, key("locks", leases[-1])))[0]):
        assert time.monotonic() < end, "the leases do not expire"
        time.sleep(1)


def catch_up_by_snapshot(server, client):
    with learner(server, client) as catch_up:
        yield
        catch_up()
        assert snapshots_sent(server) > 0


def catch_up_by_log(server, client):
    with learner(server, client) as catch_up:
        catch_up()
        before = snapshots_sent(server)
        # The leader frees these entries when the learner is removed, which is counted, too.
        for _ in range(2 * KEYS // 100):
            client.call("KV/Put", *[counting.put(b"hot")] * 100)
        yield
        catch_up()
        assert snapshots_sent(server) == before


def delete(_, client):
    yield
    client.call("KV/DeleteRange", ALL)


# They run in this order on one server.
JOBS = [list_keys, list_in_txn, old_events, hashes, snapshot, scrape, compaction, defragmentation, revoke, expiries]
JOBS += [catch_up_by_snapshot, catch_up_by_log, delete]


def turns(server, job, client):
    """The instructions of each turn of the first core during a job. The functions of a long one are printed."""
    steps = job(server, client)
    server.control("instrumentation off")
    next(steps)
    server.control("instrumentation on")
    next(steps, None)
    # The turn with the answer is written down when the next one begins.
    revision(client)
    server.control("instrumentation off")
    time.sleep(0.1)
    counts = {dump: counting.total(dump) for dump in glob.glob(f"{server.folder}/dump.*-01")}
    for dump in [dump for dump in counts if counts[dump] > INSTRUCTIONS_MAX][:1]:
        counting.print_parts(dump, 1, lambda _, function: function)
    for dump in glob.glob(f"{server.folder}/dump.*"):
        os.remove(dump)
    return list(counts.values())


def main(program, *names):
    failed = False
    with tempfile.TemporaryDirectory() as folder:
        each_turn = ["--separate-threads=yes", "--dump-before=epoll_wait"]
        server = counting.Server(program, folder, each_turn, f"http://127.0.0.1:{free_port()}")
        try:
            server.start_counting()
            server.control("instrumentation off")
            client = server.connect()
            counting.fill(client, "pods", KEYS)
            for job in (job for job in JOBS if not names or job.__name__ in names):
                counts = turns(server, job, client)
                is_bounded = bool(counts) and max(counts) <= INSTRUCTIONS_MAX
                failed |= not is_bounded
                longest = f"the longest of {len(counts)} turns has {max(counts, default=0):,} of {sum(counts):,} instructions"
                print(f"{job.__name__}: {longest}{'' if is_bounded else ': FAILED'}", flush=True)
        finally:
            server.process.kill()
            server.process.wait()
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) > 1 else __doc__)
