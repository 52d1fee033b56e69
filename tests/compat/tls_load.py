"""Parts of tls.py: clients with TLS that are slow, silent or many, or that send their bytes in unusual pieces."""

import os
import re
import shutil
import socket
import ssl
import struct
import subprocess
import time

from harness import servers
from harness.certificates import openssl
from harness.secure import Tls, client_context
from harness.waiting import PATIENCE

HERE = os.path.dirname(os.path.abspath(__file__))
REQUEST = b"GET /version HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"


def memory(server):
    with open(f"/proc/{server.process.pid}/status", encoding="utf-8") as status:
        return int(re.search(r"VmRSS:\s+(\d+)", status.read()).group(1))


def sessions(run):
    """Resumed sessions of clients in Go, and in Java if it is installed. Those of OpenSSL are part of "reload"."""
    certificate, key = run.files.client
    store = run.files.path("client.p12")
    openssl("pkcs12", "-export", "-in", certificate, "-inkey", key, "-out", store, "-passout", "pass:password")
    with Tls(run.options.server, run.files) as server:
        program = os.path.join(servers.ORACLES, "bin", "sessions")
        clients = {"Go": [program, "-endpoint", server.address, "-cert", certificate, "-key", key]}
        if java := shutil.which("java"):
            clients["Java"] = [java, os.path.join(HERE, "clients", "Sessions.java"), server.address.partition(":")[2], store]
        else:
            servers.skip("no java is here to resume a session")
        for name, command in clients.items():
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            run.count(f"sessions of {name}", done.returncode == 0, done.stderr)


class InMemory:
    """A client whose records the test can send whenever and however it likes."""

    def __init__(self, server, certificate):
        self.socket = socket.create_connection(server.address.split(":"), 10)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = client_context(certificate).wrap_bio(self.incoming, self.outgoing)

    def shake_hands(self):
        """Does the whole handshake, but does not send the client's last message yet."""
        while True:
            try:
                return self.tls.do_handshake()
            except ssl.SSLWantReadError:
                self.socket.sendall(self.outgoing.read())
                self.incoming.write(self.socket.recv(65536))

    def read(self):
        answer = b""
        while True:
            try:
                more = self.tls.read()
                if not more:
                    return answer, "ends"
                answer += more
            except ssl.SSLWantReadError:
                if more := self.socket.recv(65536):
                    self.incoming.write(more)
                else:
                    return answer, "is cut"
            except ssl.SSLZeroReturnError:
                return answer, "ends"


def packets(run):
    """Requests in one packet with the end of the handshake, requests byte by byte, and clients that send nothing more."""
    def together(client):
        client.tls.write(REQUEST)
        client.socket.sendall(client.outgoing.read())

    def half(client):
        client.tls.write(REQUEST)
        records = client.outgoing.read()
        client.socket.sendall(records[:-40])
        time.sleep(0.05)
        client.socket.sendall(records[-40:])

    def bytewise(client):
        client.tls.write(REQUEST)
        client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in client.outgoing.read():
            client.socket.sendall(bytes([byte]))

    def last(client):
        together(client)
        client.socket.shutdown(socket.SHUT_WR)

    ways = {"together": together, "in halves": half, "byte by byte": bytewise, "as the last words": last}
    with Tls(servers.ETCD, run.files) as etcd, Tls(run.options.server, run.files) as etchd:
        for name, send in ways.items():
            answers = []
            for server in (etcd, etchd):
                client = InMemory(server, run.files.client)
                client.shake_hands()
                send(client)
                answer, end = client.read()
                answers.append(f"{answer[:12].decode()} {end}")
            run.compare(f"request {name}", *answers)


def frame(kind, flags, stream, payload):
    return struct.pack(">I", len(payload))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + payload


def literal(name, value):
    return b"\0" + bytes([len(name)]) + name + bytes([len(value)]) + value


def ask_for_all(client, times):
    """Requests the whole key space several times. All answers may be sent at once."""
    fields = {b":method": b"POST", b":scheme": b"https", b":path": b"/etcdserverpb.KV/Range", b":authority": b"x",
              b"content-type": b"application/grpc", b"te": b"trailers"}
    head = b"".join(literal(name, value) for name, value in fields.items())
    message = b"\x0a\x01\0\x12\x01\0"
    window = struct.pack(">I", (1 << 31) - 1 - 65535)
    client.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"\0\x04\x7f\xff\xff\xff") + frame(8, 0, 0, window))
    for stream in range(1, 2 * times, 2):
        client.sendall(frame(1, 4, stream, head) + frame(0, 1, stream, b"\0" + struct.pack(">I", len(message)) + message))


def slow(run):
    """A client that requests much and reads nothing must not hold more of the server's memory with TLS than without."""
    with Tls(run.options.server, run.files) as server:
        for number in range(8):
            server.ctl("put", f"k{number}", text="v" * 1_000_000, certificate=run.files.client).check_returncode()
        grown = []
        for connect in (
            lambda: socket.create_connection(server.endpoint.split(":"), 10),
            lambda: client_context(run.files.client, alpn=["h2"]).wrap_socket(socket.create_connection(server.address.split(":"), 10)),
        ):
            before = memory(server)
            clients = []
            for _ in range(50):
                clients.append(connect())
                ask_for_all(clients[-1], 10)
            for client in clients:
                client.recv(1)  # now the answers are under way
            grown.append(memory(server) - before)
            began = time.monotonic()
            run.count("others are served beside slow clients", server.visit(run.files.client) == "ok", f"{time.monotonic() - began} s")
            for client in clients:
                client.close()
        run.count("memory for slow clients", grown[1] < 1.5 * grown[0] + (16 << 10), f"{grown} KiB more, without and with TLS")


def stop(run):
    """A server that is asked to stop closes its connections properly, and ends."""
    with Tls(run.options.server, run.files) as server:
        quiet, shaking = InMemory(server, run.files.client), InMemory(server, run.files.client)
        quiet.shake_hands()
        quiet.socket.sendall(quiet.outgoing.read())
        silent = socket.create_connection(server.address.split(":"), 10)
        run.count("a client before the stop", server.visit(run.files.client) == "ok")
        server.terminate()
        run.count("the end is told", quiet.read() == (b"", "ends"))
        began = time.monotonic()
        try:
            server.process.wait(60)
            run.count("the server ends", servers.in_time(time.monotonic() - began < 10), "not within 10 s")
        except subprocess.TimeoutExpired:
            run.count("the server ends", False, "not within 60 s")
        for client in (silent, shaking.socket):
            client.close()


def silent(run):
    """Ten thousand clients that send nothing. Others are served meanwhile, and after ten seconds the silent ones are
    disconnected.
    """
    with Tls(run.options.server, run.files) as server:
        before, clients = memory(server), []
        for _ in range(10_000):
            clients.append(socket.create_connection(server.address.split(":"), 10))
        run.count("memory beside 10,000 silent clients", memory(server) - before < 32 << 10, f"{memory(server) - before} KiB more")
        # The machine may be busy, so it is enough if one attempt is fast.
        took = [1]
        while min(took) > 0.1 and len(took) < 50:
            began = time.monotonic()
            run.count("a client is served beside them", server.visit(run.files.client) == "ok")
            took.append(time.monotonic() - began)
        run.count("within 100 ms", servers.in_time(min(took) <= 0.1), f"{min(took)} s")
        clients[-1].settimeout(PATIENCE)
        began = time.monotonic()
        run.count("they are cut off", clients[-1].recv(1) == b"")
        run.count("within 20 s", servers.in_time(time.monotonic() - began < 20))
        for client in clients:
            client.close()
