"""Tries `etchd top`, `etchd size`, the limits and the pace of clients, and the access log as an operator would."""

import base64
import concurrent.futures
import contextlib
import fcntl
import http.client
import json
import os
import pty
import re
import select
import signal
import struct
import subprocess
import sys
import termios
import threading
import time

from harness import cases, servers
from harness.waiting import PATIENCE, until

HOG = "127.0.0.2"
# This prefix would clear a terminal.
HOSTILE, ESCAPED = "/hog/\x1b[2J\n/", r"/hog/\x1b[2J\n/"
KEYS = 20_000


def expect(holds, *shown):
    assert holds, " ".join(map(str, shown))


def b64(text):
    return base64.b64encode(text.encode()).decode()


class Client:
    """A client of the gateway, at an address of its own."""

    def __init__(self, server, address="127.0.0.1", token=None):
        self.connection = http.client.HTTPConnection(server.endpoint, timeout=PATIENCE, source_address=(address, 0))
        self.fields = {"Authorization": token} if token else {}

    def call(self, path, **body):
        self.connection.request("POST", f"/v3/{path}", json.dumps(body), self.fields)
        return json.load(self.connection.getresponse())

    def put(self, key, value="v"):
        return self.call("kv/put", key=b64(key), value=b64(value))

    def metrics(self):
        self.connection.request("GET", "/metrics", headers=self.fields)
        return self.connection.getresponse().read().decode()


def program(server, word, *more, code=0, typed=""):
    """Runs a program of the server's binary against it, and returns what it has printed."""
    endpoints = () if "--endpoints" in more else ("--endpoints", server.endpoint)
    command = [server.binary, word, *endpoints, *more]
    done = subprocess.run(command, capture_output=True, text=True, input=typed, timeout=PATIENCE, check=False)
    expect(done.returncode == code, command, done)
    return done.stdout + done.stderr


def top(server, *more):
    return json.loads(program(server, "top", "--once", "-w", "json", *more))


def ctl(server, *words):
    return [servers.ETCDCTL, "--endpoints", server.endpoint, *words]


def logged(server, message):
    with open(os.path.join(server.folder, "log"), encoding="utf-8") as log:
        lines = [json.loads(line) for line in log if line.startswith("{") and line.endswith("\n")]
    return [line for line in lines if line["msg"].startswith(message)]


@contextlib.contextmanager
def hog(server):
    """Writes without a pause below the hostile prefix, where a watcher gets the events."""
    ends, client = threading.Event(), Client(server, HOG)

    def write():
        while not ends.is_set():
            client.put(f"{HOSTILE}key", "x" * 100)

    writer = threading.Thread(target=write)
    with servers.popen(ctl(server, "watch", "--prefix", "/hog/"), stdout=subprocess.DEVNULL) as watcher:
        writer.start()
        try:
            yield
        finally:
            ends.set()
            writer.join()
            watcher.kill()


def live_view(server, is_killed):
    """The view takes keys, and gives the terminal back, also after SIGTERM."""
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("4H", 24, 80, 0, 0))
    before, seen = termios.tcgetattr(theirs), bytearray()

    def shows(text):
        while select.select([ours], [], [], 0)[0]:
            seen.extend(os.read(ours, 1 << 16))
        return text.encode() in seen

    with servers.popen([server.binary, "top", "--endpoints", server.endpoint], stdin=theirs, stdout=theirs) as view:
        until("the hog in the view", lambda: shows(HOG) and shows(ESCAPED))
        os.write(ours, b"bt")
        until("another order", lambda: shows("the last minute, sorted by bytes"))
        if is_killed:
            view.terminate()
        else:
            os.write(ours, b"q")
        until("the end of the view", lambda: shows("") and view.poll() is not None)
    expect(view.returncode == -signal.SIGTERM * is_killed, "the view has ended with", view.returncode)
    expect(termios.tcgetattr(theirs) == before and b"\x1b[2J" not in seen, seen[-2000:])


def who_does_what(binary):
    with servers.Server(binary) as server, servers.Server(servers.ETCD) as etcd, hog(server):
        modest = Client(server)

        def has_hog_first():
            modest.put("/modest/key")
            found = top(server, "--sort", "requests")
            return [row["client"] for row in found["clients"][:1]] == [HOG] and found["prefixes"][0]["prefix"] == ESCAPED

        until("the hog in the first lines", has_hog_first)
        until("events", lambda: [row["prefix"] for row in top(server, "--sort", "events")["prefixes"]] == [ESCAPED])
        mixed = top(server, "--endpoints", f"{etcd.endpoint},{server.endpoint}")
        expect([member["server"] for member in mixed["members"]] == ["etcd", "etchd"], mixed)
        expect(mixed["largest"][0]["prefix"] == ESCAPED and mixed["members"][1]["log"]["writes_per_second"] > 0, mixed)
        expect(0 < mixed["clients"][0]["cores"] <= sum(mixed["members"][1]["core_loads"]), mixed)
        sizes = json.loads(program(server, "size", "/hog/", "-w", "json"))
        expect(sizes["total"]["keys"] == 1 < sizes["total"]["versions"] and sizes["prefixes"][0]["prefix"] == ESCAPED, sizes)
        expect("\x1b" not in program(server, "size") + program(server, "top"), "a control character was printed")
        for is_killed in (False, True):
            live_view(server, is_killed)


def limits_and_log(binary):
    with servers.Server(binary, "--client-max-watches=1", "--quota-backend-bytes=1000000", "--bcrypt-cost=4") as server:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
        with servers.popen(ctl(server, "watch", "-i"), text=True, **pipes) as watcher:
            print("watch a\nwatch b", file=watcher.stdin, flush=True)
            said = select.select([watcher.stderr], [], [], PATIENCE)[0] and watcher.stderr.readline()
            watcher.kill()
        expect("(--client-max-watches=1)" in said, "the second watch got", said)
        client, other = Client(server, HOG), Client(server)
        program(server, "set", "client-max-requests-per-second=2")
        refused = until("a refusal", lambda: [answer for answer in (client.put("k") for _ in range(9)) if "code" in answer])
        expect(refused[0]["code"] == 8 and "--client-max-requests-per-second=2" in refused[0]["message"], refused)
        expect("header" in other.put("k"), "another client was refused")
        program(server, "set", "client-max-requests-per-second=0", "access-log-sample=1", "access-log-keys=whole")

        other.call("auth/user/add", name="root", password="a-password")
        other.call("auth/user/add", name="anna", password="a-password")
        other.call("auth/user/grant", user="root", role="root")
        other.call("auth/enable")
        root, anna = (
            Client(server, token=other.call("auth/authenticate", name=name, password="a-password")["token"]) for name in ("root", "anna")
        )
        revision = int(root.put(f"{HOSTILE}key", "a-value")["header"]["revision"])
        (line,) = until("the line of the put", lambda: [line for line in logged(server, "access") if line.get("user") == "root"])
        wanted = {"client": "user:root", "rpc": "/etcdserverpb.KV/Put", "key": f"{ESCAPED}key", "revision": revision, "code": "OK"}
        expect(wanted.items() <= line.items() and line["disk-us"] > 0, line)
        lines = json.dumps(logged(server, ""))
        expect(not any(secret in lines for secret in ("a-value", "a-password", root.fields["Authorization"])), "a secret was logged")

        until("names for root", lambda: 'client="user:root"' in root.metrics())
        for stranger in (anna, other):
            text = stranger.metrics()
            expect("etchd_client_cores{rank=" in text and "user:root" not in text and "/hog/" not in text, "names were shown")
        for word in ("top", "size"):
            expect("permission denied" in program(server, word, "--user=anna:a-password", code=1), word)
            expect("user name is empty" in program(server, word, code=1), word)

        # Root can lift a limit although logins come from an address that is over it.
        for limit in (1, 1, 1, 1, 0):
            program(server, "set", f"client-max-requests-per-second={limit}", "--user=root", typed="a-password\n")

        refused = until("the quota", lambda: root.put("/large/a/key", "x" * 200_000).get("message"))
        expect(refused == "etcdserver: mvcc: database space exceeded", refused)
        (line,) = until("the largest prefixes", lambda: logged(server, "the data has reached the quota"))
        expect(line["largest-prefixes"].startswith('"/large/a/" '), line)


def slow_requests(binary):
    with servers.Server(binary, "--warning-unary-request-duration=1ns", "--bcrypt-cost=4") as server:
        name, anonymous = "bill\x1b[2J", Client(server)
        for user in ("root", name):
            anonymous.call("auth/user/add", name=user, password="a-password")
            anonymous.call("auth/user/grant", user=user, role="root")
        anonymous.call("auth/enable")
        client = Client(server, HOG, anonymous.call("auth/authenticate", name=name, password="a-password")["token"])

        def report(key):
            client.put(f"{HOSTILE}secret{'k' * 1000}", "a-value")
            return [line for line in logged(server, "request stats") if line.get("key") == key]

        line = until("a slow put", lambda: report(ESCAPED))[0]
        wanted = {"remote": HOG, "user": r"bill\x1b[2J", "response-type": "/etcdserverpb.KV/Put", "request-size": 1029}
        expect(wanted.items() <= line.items() and line["response-size"] > 0, line)
        expect("secret" not in json.dumps(logged(server, "request stats")), "a whole key was logged")
        program(server, "set", "access-log-keys=whole", "--user=root:a-password")
        until("the truncated key", lambda: report(f"{ESCAPED}secret{'k' * (512 - len(HOSTILE) - 6)}"))
        lines = json.dumps(logged(server, ""))
        expect("a-value" not in lines and "a-password" not in lines, "a secret was logged")


def monitoring_users(binary):
    with servers.Server(binary, "--monitoring-role=watcher", "--bcrypt-cost=4") as server:
        anonymous = Client(server)
        anonymous.put("/app/key", "a-value")
        for name in ("root", "watcher", "reader"):
            anonymous.call("auth/role/add", name=name)
            anonymous.call("auth/user/add", name=name, password="a-password")
            anonymous.call("auth/user/grant", user=name, role=name)
        subprocess.run(ctl(server, "role", "grant-permission", "reader", "read", "", "--prefix"), capture_output=True, check=True)
        anonymous.call("auth/enable")
        root, watcher, reader = (
            Client(server, token=anonymous.call("auth/authenticate", name=name, password="a-password")["token"])
            for name in ("root", "watcher", "reader")
        )
        for name, client in (("watcher", watcher), ("reader", reader)):
            user = f"--user={name}:a-password"
            for label in ('client="user:root"', 'prefix="/app/"'):
                until(label, lambda client=client, label=label: root.put("/app/key", "a-value") and label in client.metrics())
            shown = program(server, "top", "--cluster", "--window=minute", user), program(server, "size", user)
            expect(all("/app/" in text and "a-value" not in text for text in shown) and "user:root" in shown[0], shown)
            for words in (["set", "log-level=debug"], ["put", "/app/key", "other"], ["del", "/app/key"]):
                expect("permission denied" in program(server, *words, user, code=1), name, words)
            for path in ("maintenance/snapshot", "maintenance/defragment", "cluster/member/remove", "auth/disable"):
                expect("permission denied" in json.dumps(client.call(path)), name, path)
        expect("permission denied" in program(server, "get", "/app/key", "--user=watcher:a-password", code=1), "a value was read")
        root.call("auth/user/revoke", name="watcher", role="watcher")
        expect("permission denied" in program(server, "top", "--user=watcher:a-password", code=1), "a revoked role works")


def fill(client):
    for first in range(0, KEYS, 100):
        client.call("kv/txn", success=[{"request_put": {"key": b64(f"/k/{key}")}} for key in range(first, first + 100)])


def number_of(metric, text):
    return float(re.search(rf"^{metric} (\S+)$", text, re.MULTILINE)[1])


@contextlib.contextmanager
def crowded():
    """Lets all programs that are started meanwhile share one processor with a program that spins."""
    processors = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(processors)})
    with servers.popen([sys.executable, "-c", "while True: pass"]) as spinner:
        try:
            yield
        finally:
            spinner.kill()
            os.sched_setaffinity(0, processors)


def pace(binary):
    """On a crowded machine a lister pauses beside a modest client once the pace is on, and gets whole answers."""
    with crowded(), servers.Server(binary, "--shards=2", "--bcrypt-cost=4") as server, concurrent.futures.ThreadPoolExecutor() as threads:
        lister, modest = Client(server, HOG), Client(server)
        fill(lister)

        def paused():
            return number_of("etchd_greedy_client_pause_seconds_total", lister.metrics())

        def pauses_in_lists(other):
            """Lists all keys some times, while the client from `other` asks for one key again and again."""
            before, request = paused(), {"key": b64("/k/"), "range_end": b64("/k0"), "min_mod_revision": KEYS}
            counts = threads.submit(lambda: {lister.call("kv/range", **request)["count"] for _ in range(20)})
            while not concurrent.futures.wait([counts], timeout=0.01).done:
                other().call("kv/range", key=b64("/k/1"))
            expect(counts.result() == {str(KEYS)}, "the lists have", counts.result())
            return paused() > before

        expect(not pauses_in_lists(lambda: modest), "the lister has paused although the pace is off by default")
        program(server, "set", "greedy-client-percent=10")
        expect(not pauses_in_lists(lambda: Client(server, HOG)), "a client that is alone has paused")
        # Some sandboxes don't tell how long a thread waits.
        if os.path.exists("/proc/thread-self/schedstat"):
            until("a pause of the lister", lambda: pauses_in_lists(lambda: modest))
        else:
            servers.skip("the pace of a greedy client needs /proc/thread-self/schedstat")
        expect("at most 100" in program(server, "set", "greedy-client-percent=101", code=2), "101 percent were accepted")
        program(server, "set", "greedy-client-percent=0")
        expect(not pauses_in_lists(lambda: modest), "the lister has paused although that is turned off")

        program(server, "set", "greedy-client-percent=10")
        modest.call("auth/user/add", name="root", password="a-password")
        modest.call("auth/user/grant", user="root", role="root")
        modest.call("auth/enable")

        def logged_in():
            return Client(server, token=modest.call("auth/authenticate", name="root", password="a-password")["token"])

        lister.fields = logged_in().fields
        expect(not pauses_in_lists(logged_in), "a user has paused for its own logins and new connections")


def expensive_writes(binary):
    """A keepalive passes the writes of another client that wait to be applied."""
    with servers.Server(binary) as server, concurrent.futures.ThreadPoolExecutor(100) as threads:
        client = Client(server)
        fill(client)
        lease = client.call("lease/grant", TTL=PATIENCE)["ID"]
        newest = {"key": b64("/k/"), "range_end": b64("/k0"), "limit": 1, "sort_order": "DESCEND", "sort_target": "MOD"}
        txn = [{"request_put": {"key": b64("q")}}, *[{"request_range": newest}] * 3]

        def backlog():
            text = client.metrics()
            committed, applied = (number_of(f"etcd_server_proposals_{word}_total", text) for word in ("committed", "applied"))
            return applied, committed

        def passes():
            writes = [threads.submit(lambda: Client(server, HOG).call("kv/txn", success=txn)) for _ in range(100)]
            has_passed = False
            while not has_passed and not all(write.done() for write in writes):
                _, committed = backlog()
                expect(Client(server).call("lease/keepalive", ID=lease)["result"]["TTL"] == str(PATIENCE), "no renewal")
                has_passed = backlog()[0] < committed
            return all("header" in write.result() for write in writes) and has_passed

        until("a keepalive that passes", passes)


def pause(binary):
    """A lease that would have ended during a pause of the server outlives it, unless the pause was longer than its TTL."""
    with servers.Server(binary) as server:
        client = Client(server)
        # The pause ends just after the long TTL, and a stall of several seconds changes neither result.
        long = client.call("lease/grant", TTL=20)["ID"]
        time.sleep(10)
        short = client.call("lease/grant", TTL=5)["ID"]
        server.process.send_signal(signal.SIGSTOP)
        time.sleep(11)
        server.process.send_signal(signal.SIGCONT)

        for lease, ttl in ((long, "20"), (short, None)):
            renewed = client.call("lease/keepalive", ID=lease)["result"].get("TTL")
            expect(renewed == ttl, f"a keepalive after the pause has got {renewed}, and not {ttl}")


def main():
    options = cases.parser(__doc__).parse_args()
    every = (who_does_what, limits_and_log, slow_requests, monitoring_users, pace, expensive_writes, pause)
    cases.run(options, every, options.server)


if __name__ == "__main__":
    main()
