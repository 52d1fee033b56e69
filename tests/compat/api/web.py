"""Tests what browsers, proxies and monitoring ask for over HTTP: sends the same requests to the newest etcd and to the
server, and compares.

The status, the header fields and the body of each answer are compared, without dates, lengths and terms. The table "HTTP" of
differences.md has the cases in which they differ on purpose.
"""

import contextlib
import functools
import gzip
import http.client
import os
import re
import select
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from harness import cases, servers
from harness.waiting import PATIENCE, NeverHappened, until

# After each frame, both servers get at least this many seconds to send something that they should not.
QUIET = 0.7
PAGE = "http://page.example:80"
RANGE = b'{"key":"YQ=="}'

# For each case, the flags of the server, and the requests: a method, a target, header fields, and a body.
REQUESTS = {
    "defaults": ([], [
        ("GET", "/health", {"Origin": PAGE}, b""),
        ("HEAD", "/version", {}, b""),
        ("POST", "/version", {}, b"x"),
        ("GET", "/metrics", {"Accept-Encoding": "gzip"}, b""),
        ("GET", "/metrics", {"Accept-Encoding": "deflate, gzip;q=0.5"}, b""),
        ("GET", "/metrics", {"Accept-Encoding": "gzip;q=0"}, b""),
        ("GET", "/metrics", {}, b""),
        ("OPTIONS", "/v3/kv/range", {"Origin": PAGE, "Access-Control-Request-Method": "POST"}, b""),
        ("OPTIONS", "/nope", {}, b""),
        ("POST", "//v3/kv/range", {}, RANGE),
        ("POST", "/v3/./kv//range?x=1&y", {}, RANGE),
        ("GET", "/x/../health?<a>", {}, b""),
        ("HEAD", "//health", {}, b""),
        ("GET", "/v3", {}, b""),
        ("GET", "/v3/", {}, b""),
        ("GET", "/health/", {}, b""),
        ("POST", "/v3/kv/range/", {}, RANGE),
    ]),
    "cors": ([f"--cors={PAGE},https://b.example:443", "--host-whitelist=good.example,::1"], [
        ("GET", "/health", {"Host": "good.example", "Origin": PAGE}, b""),
        ("POST", "/v3/kv/range", {"Host": "good.example:2379", "Origin": PAGE}, RANGE),
        ("POST", "/v3/kv/range", {"Host": "[::1]:2379", "Origin": "http://page.example:81"}, RANGE),
        ("OPTIONS", "/v3/kv/range", {"Host": "good.example", "Origin": "http://evil.example:80"}, b""),
        ("POST", "/v3/kv/range", {"Host": "evil.example"}, RANGE),
        ("GET", "//health", {"Host": "e:v:il", "Origin": PAGE}, b""),
    ]),
    "empty_whitelist": (["--host-whitelist="], [("GET", "/health", {"Host": "good.example"}, b"")]),
}


def frame(first, payload):
    """Returns a frame of a WebSocket client."""
    mask = b"\1\2\3\4"
    masked = bytes(byte ^ mask[nth % 4] for nth, byte in enumerate(payload))
    return bytes([first, 0x80 | len(payload)]) + mask + masked


WATCH = b'{"create_request":{"key":"YQ=="}}'
TWO = b'{"create_request":{"key":"YQ=="}}\n{"cancel_request":{}}'

# WebSockets: a path, header fields, and the frames that the client sends.
SOCKETS = {
    "a watch": ("/v3/watch", {}, [frame(0x81, WATCH), frame(0x89, b"hi"), frame(0x88, b"\x03\xe8bye")]),
    "two requests in one message": ("/v3/watch", {}, [frame(0x81, TWO)]),
    "a request in two frames": ("/v3/watch", {}, [frame(0x01, WATCH[:9]) + frame(0x80, WATCH[9:])]),
    "a request in two messages": ("/v3/watch", {}, [frame(0x81, WATCH[:18]), frame(0x81, WATCH[18:])]),
    "a string in two messages": ("/v3/watch", {}, [frame(0x81, WATCH[:9]), frame(0x81, WATCH[9:]), frame(0x81, WATCH)]),
    "a key with spare bits": ("/v3/watch", {"Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZR==", "Sec-WebSocket-Version": "8, 13"}, []),
    "a put of a foreign page": ("/v3/kv/put", {"Origin": "http://evil.example", "Cookie": "token=t"}, []),
    "a watch of a foreign page": ("/v3/watch", {"Origin": "http://evil.example", "Cookie": "token=t"}, []),
    "a request that is no JSON": ("/v3/watch", {}, [frame(0x81, WATCH[:-1])]),
    "a keepalive": ("/v3/lease/keepalive", {"Origin": "http://evil.example"}, [frame(0x82, b'{"ID":"5"}')]),
    "a protocol with a token": ("/v3/watch", {"Sec-WebSocket-Protocol": "Bearer, abc"}, []),
    "no mask": ("/v3/watch", {}, [b"\x81\x00"]),
    "an old version": ("/v3/watch", {"Sec-WebSocket-Version": "8"}, []),
    "a path without a gateway": ("/health", {}, []),
    "an RPC with one request": ("/v3/kv/range", {}, [frame(0x81, RANGE)]),
    "an RPC that does not exist": ("/v3/nope", {}, []),
}


# Header fields that say when and in which form an answer is sent.
OWN = {"date", "content-length", "transfer-encoding"}


def plain(text):
    """Returns a text without terms, without the spaces that protojson varies on purpose, and without the field `error`,
    which gateway.py compares.
    """
    text = re.sub(r'"error":"[^"]*",', "", text)
    return re.sub(r', ?"raft_term":"\d+"', "", text).replace(', "', ',"')


def shown(status, fields, body):
    fields = sorted((name.lower(), value) for name, value in fields if name.lower() not in OWN)
    text = body.decode("latin-1")
    return f"{status} {fields} {'metrics' if 'etcd_server_has_leader' in text else plain(text)!r}"


def ask(method, target, fields, body, server):
    host, port = server.endpoint.split(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=PATIENCE)
    connection.putrequest(method, target, skip_host="Host" in fields, skip_accept_encoding=True)
    for name, value in {**fields, "Content-Length": len(body)}.items():
        connection.putheader(name, value)
    connection.endheaders(body)
    answer = connection.getresponse()
    text = answer.read()
    connection.close()
    if answer.getheader("Content-Encoding") == "gzip":
        text = gzip.decompress(text)
    return shown(answer.status, answer.getheaders(), text)


class WebSocket:
    """A connection that records what the server sends after each write."""

    def __init__(self, server):
        host, port = server.endpoint.split(":")
        self.connection, self.received = socket.create_connection((host, int(port)), PATIENCE), []

    def send(self, data):
        self.received.append(b"")
        # The transcript shows if the server has closed the connection.
        with contextlib.suppress(ConnectionError):
            self.connection.sendall(data)

    def receive(self):
        """Returns all that has arrived since the last write."""
        while not self.received[-1].endswith(b"<end>") and select.select([self.connection], [], [], 0)[0]:
            try:
                self.received[-1] += self.connection.recv(65536) or b"<end>"
            except ConnectionError:
                self.received[-1] += b"<end>"
        return self.received[-1]

    def has_response(self):
        return re.search(rb"\r\n\r\n|<end>", self.receive())

    def transcript(self):
        self.receive()
        return " | ".join(map(describe, self.received))


def describe(data):
    text = data.decode("latin-1")
    if text.startswith("HTTP/"):
        head, _, text = text.partition("\r\n\r\n")
        status, *fields = head.lower().split("\r\n")
        text = " ".join([status, *sorted(line for line in fields if line.partition(":")[0] not in OWN)]) + "\n" + text
    return plain(text)


def by_http2(server):
    """Asks for a page with HTTP/2 on a connection without TLS. Returns the status."""
    with tempfile.TemporaryDirectory() as directory:
        command = ["curl", "-s", f"-m{PATIENCE}", "--http2-prior-knowledge", "-o", f"{directory}/page"]
        command += ["-w", "%{http_code}", f"http://{server.endpoint}/health"]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout


@functools.cache
def known_differences():
    """Returns the patterns for the responses of etcd and of the server, by the name of the request."""
    with open(os.path.join(servers.ROOT, "tests", "compat", "differences.md"), encoding="utf-8") as file:
        section = file.read().partition("\n## HTTP\n")[2].partition("\n## ")[0]

    known = {}
    for line in section.splitlines():
        cells = [cell.strip().strip("`").replace("\\|", "|") for cell in line.strip("|").split(" | ")]
        if line.startswith("|") and not line.startswith("|---") and cells[0] != "case":
            known[cells[0]] = cells[1], cells[2]
    return known


def difference(name, theirs, ours):
    """Describes how two responses differ in a way that is not listed, or returns an empty text."""
    if patterns := known_differences().get(name):
        is_good = all(re.fullmatch(it, text, re.DOTALL) for it, text in zip(patterns, (theirs, ours), strict=True))
    else:
        is_good = theirs == ours
    return "" if is_good else f"{name}\n  etcd   {theirs!r}\n  server {ours!r}\n"


def requests_of(case):
    """Returns by name the functions that send a request of this case to a server."""
    flags, requests = REQUESTS[case]
    named = {f"{' '.join(map(str, request[:3]))} {flags}": functools.partial(ask, *request) for request in requests}
    if case == "cors":
        fields = {"Host": "good.example", "Origin": "https://b.example"}
        named["an origin without its usual port"] = functools.partial(ask, "GET", "/health", fields, b"")
    if case == "defaults":
        many = {f"X-{number}": "x" * 1_000 for number in range(1_000)}
        named["a megabyte of header fields"] = functools.partial(ask, "GET", "/version", many, b"")
        named["HTTP/2 without TLS"] = by_http2
    return named


def compare_requests(case, binary):
    flags, requests = REQUESTS[case][0], requests_of(case)
    with servers.Server(servers.ETCD, *flags) as etcd, servers.Server(binary, *flags) as server:
        differences = "".join(difference(name, send(etcd), send(server)) for name, send in requests.items())
    assert not differences, differences
    return f"{len(requests)} requests"


def compare_socket(both, title):
    """Sends each frame to both servers, and then waits for the slower one. Returns the difference."""
    name, (path, more, frames) = f"WebSocket: {title}", SOCKETS[title]
    fields = {
        "Host": "a", "Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==", **more,
    }  # fmt: skip
    head = "".join(f"{field}: {value}\r\n" for field, value in fields.items())
    writes = [f"GET {path} HTTP/1.1\r\n{head}\r\n".encode(), *frames]
    theirs, ours = sockets = [WebSocket(server) for server in both]

    def current_difference():
        return difference(name, theirs.transcript(), ours.transcript())

    with theirs.connection, ours.connection:
        for number, data in enumerate(writes, 1):
            for each in sockets:
                each.send(data)
            if number == 1:
                until(f"the handshakes of {title}", lambda: all(each.has_response() for each in sockets))

            # Silence counts only from a server that is running.
            for server in both:
                ask("GET", "/version", {}, b"", server)
            time.sleep(QUIET)

            # The patterns of a listed difference describe the whole transcript.
            if current_difference() and (name not in known_differences() or number == len(writes)):
                try:
                    until("matching responses", lambda: not current_difference())
                except NeverHappened:
                    break
        return current_difference()


def websockets(binary):
    with (
        servers.Server(servers.ETCD) as etcd,
        servers.Server(binary) as server,
        # Each connection mostly waits.
        ThreadPoolExecutor(len(SOCKETS)) as pool,
    ):
        differences = "".join(pool.map(functools.partial(compare_socket, (etcd, server)), SOCKETS))
    assert not differences, differences
    return f"{len(SOCKETS)} connections"


def listed_differences(_binary):
    """Each row of differences.md names a request."""
    names = {name for case in REQUESTS for name in requests_of(case)} | {f"WebSocket: {title}" for title in SOCKETS}
    stale = known_differences().keys() - names
    assert not stale, f"differences.md has requests that do not exist: {sorted(stale)}"


def main():
    options = cases.parser(__doc__).parse_args()
    named = {case: functools.partial(compare_requests, case) for case in REQUESTS}
    cases.run(options, {**named, "websockets": websockets, "listed_differences": listed_differences}, options.server)


if __name__ == "__main__":
    main()
