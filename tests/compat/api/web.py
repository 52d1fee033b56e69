"""Tests what browsers, proxies and monitoring ask for over HTTP: sends the same requests to the newest etcd and to the
server, and compares.

Usage: web.py --server PATH

The status, the header fields and the body of each answer are compared, without dates, lengths and terms. The table "HTTP" of
differences.md has the cases in which they differ on purpose.
"""

import argparse
import gzip
import http.client
import os
import re
import socket
import subprocess
import tempfile

from harness import servers

# A connection counts as silent after this many seconds.
QUIET = 0.7
PAGE = "http://page.example:80"
RANGE = b'{"key":"YQ=="}'

# Flags of the server, and the requests: a method, a target, header fields, and a body.
REQUESTS = [
    ([], [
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
    ([f"--cors={PAGE},https://b.example:443", "--host-whitelist=good.example,::1"], [
        ("GET", "/health", {"Host": "good.example", "Origin": PAGE}, b""),
        ("POST", "/v3/kv/range", {"Host": "good.example:2379", "Origin": PAGE}, RANGE),
        ("POST", "/v3/kv/range", {"Host": "[::1]:2379", "Origin": "http://page.example:81"}, RANGE),
        ("OPTIONS", "/v3/kv/range", {"Host": "good.example", "Origin": "http://evil.example:80"}, b""),
        ("POST", "/v3/kv/range", {"Host": "evil.example"}, RANGE),
        ("GET", "//health", {"Host": "e:v:il", "Origin": PAGE}, b""),
    ]),
    (["--host-whitelist="], [("GET", "/health", {"Host": "good.example"}, b"")]),
]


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


def ask(server, method, target, fields, body):
    host, port = server.endpoint.split(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=10)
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


def talk(server, path, fields, frames):
    """Opens a WebSocket. Returns what the server has sent before the first frame and after each of them."""
    host, port = server.endpoint.split(":")
    fields = {
        "Host": "a", "Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==", **fields,
    }
    head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    said = []
    with socket.create_connection((host, int(port)), 10) as connection:
        connection.settimeout(QUIET)
        for bytes_out in [f"GET {path} HTTP/1.1\r\n{head}\r\n".encode(), *frames]:
            connection.sendall(bytes_out)
            said.append(hear(connection))
    return " | ".join(said)


def hear(connection):
    text = b""
    try:
        while part := connection.recv(65536):
            text += part
        text += b"<end>"
    except TimeoutError:
        pass
    except ConnectionResetError:
        text += b"<end>"
    text = text.decode("latin-1")
    if text.startswith("HTTP/"):
        head, _, text = text.partition("\r\n\r\n")
        lines = head.lower().split("\r\n")
        text = " ".join([lines[0], *sorted(line for line in lines[1:] if line.partition(":")[0] not in OWN)]) + "\n" + text
    return plain(text)


def by_http2(server):
    """Asks for a page with HTTP/2 on a connection without TLS. Returns the status."""
    with tempfile.TemporaryDirectory() as folder:
        command = ["curl", "-s", "-m", "10", "--http2-prior-knowledge", "-o", os.path.join(folder, "page"), "-w", "%{http_code}"]
        return subprocess.run([*command, f"http://{server.endpoint}/health"], capture_output=True, check=False).stdout.decode()


def known_differences():
    with open(os.path.join(servers.ROOT, "tests", "compat", "differences.md"), encoding="utf-8") as file:
        section = file.read().partition("\n## HTTP\n")[2].partition("\n## ")[0]
    for line in section.splitlines():
        cells = [cell.strip().strip("`").replace("\\|", "|") for cell in line.strip("|").split(" | ")]
        if line.startswith("|") and not line.startswith("|---") and cells[0] != "case":
            yield cells[0], (cells[1], cells[2])


def results(binary):
    """Yields each case with the server's answer."""
    for flags, requests in REQUESTS:
        with servers.Server(binary, *flags) as server:
            for method, target, fields, body in requests:
                yield f"{method} {target} {fields} {flags}", ask(server, method, target, fields, body)
            if flags and flags[0].startswith("--cors"):
                fields = {"Host": "good.example", "Origin": "https://b.example"}
                yield "an origin without its usual port", ask(server, "GET", "/health", fields, b"")
            if not flags:
                many = {f"X-{number}": "x" * 1_000 for number in range(1_000)}
                yield "a megabyte of header fields", ask(server, "GET", "/version", many, b"")
                yield "HTTP/2 without TLS", by_http2(server)
                for case, (path, more, frames) in SOCKETS.items():
                    yield f"WebSocket: {case}", talk(server, path, more, frames)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True)
    options = parser.parse_args()
    known, bad, count = dict(known_differences()), 0, 0
    for (case, etcd), (_, ours) in zip(results(servers.ETCD), results(options.server), strict=True):
        count += 1
        allowed = known.pop(case, None)
        if allowed:
            is_good = all(re.fullmatch(pattern, said, re.DOTALL) for pattern, said in zip(allowed, (etcd, ours), strict=True))
        else:
            is_good = etcd == ours
        if not is_good:
            bad += 1
            print(f"{case}\n  etcd   {etcd!r}\n  server {ours!r}", flush=True)
    if known:
        print(f"differences.md has cases that do not exist: {', '.join(known)}")
    print(f"web: {count} cases, {bad} differences")
    raise SystemExit(bool(bad or known))


if __name__ == "__main__":
    main()
