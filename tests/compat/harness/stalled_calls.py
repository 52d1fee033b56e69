"""Calls whose client stops reading after the response headers, and continues when the test says so.

Each has its own connection. `resume` yields the response messages, and raises Aborted if the client can see that the
call has failed. A timeout is not such a failure.
"""

import contextlib
import dataclasses
import http.client
import itertools
import json
import re
import socket
import struct
from collections.abc import Iterator

from tls_load import frame, literal

from harness import clusters
from harness.clusters import Member
from harness.waiting import PATIENCE

grpc = clusters.import_grpc()

from google.protobuf import json_format
from google.protobuf.message import Message

DATA, HEADERS, RST_STREAM, SETTINGS, WINDOW_UPDATE = 0, 1, 3, 4, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
INITIAL_WINDOW_SIZE, WINDOW = 4, 1 << 30


class Aborted(Exception):
    """The call has ended with an error that its client can see."""


@dataclasses.dataclass(frozen=True)
class Method:
    grpc_path: str
    gateway_path: str
    response: type[Message]


def connect(member: Member) -> socket.socket:
    """Connects with a small receive buffer, so that unread data stays in the server."""
    host, port = member.endpoint.split(":")
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 << 10)
    connection.settimeout(PATIENCE)
    connection.connect((host, int(port)))
    return connection


class ClosedWindow:
    """A gRPC client that reads its socket, but does not extend the stream's flow-control window."""

    OPTIONS = ("grpc.use_local_subchannel_pool", 1), ("grpc.http2.bdp_probe", 0), ("grpc.max_receive_message_length", -1)

    def __init__(self, member: Member, method: Method, request: Message) -> None:
        self.connection = member.channel(self.OPTIONS)
        begin = self.connection.unary_stream(method.grpc_path, response_deserializer=method.response.FromString)
        self.call = begin(request.SerializeToString(), timeout=10 * PATIENCE)
        self.call.initial_metadata()

    def resume(self) -> Iterator[Message]:
        try:
            yield from self.call
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.DEADLINE_EXCEEDED or "deserializing" in error.details():
                raise
            raise Aborted(error.code().name) from error


class UnreadSocket:
    """A gRPC client with wide-open windows that does not read its socket, like a frozen process."""

    def __init__(self, member: Member, method: Method, request: Message) -> None:
        self.connection, self.method = connect(member), method
        headers = {
            b":method": b"POST", b":scheme": b"http", b":path": method.grpc_path.encode(), b":authority": b"test",
            b"content-type": b"application/grpc", b"te": b"trailers",
        }  # fmt: skip
        body = request.SerializeToString()
        self.connection.sendall(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW))
            + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW))
            + frame(HEADERS, END_HEADERS, 1, b"".join(literal(*header) for header in headers.items()))
            + frame(DATA, END_STREAM, 1, struct.pack(">BI", 0, len(body)) + body)
        )
        self.frames = self._stream_frames()
        self.first = next(self.frames)

    def _stream_frames(self) -> Iterator[tuple[int, int, bytes]]:
        with self.connection.makefile("rb") as file, contextlib.suppress(ConnectionError):
            while len(head := file.read(9)) == 9:
                length, (kind, flags, stream) = int.from_bytes(head[:3]), struct.unpack(">BBI", head[3:])
                if len(payload := file.read(length)) < length:
                    return
                if stream:
                    yield kind, flags, payload
                elif kind == SETTINGS and not flags & ACK:
                    self.connection.sendall(frame(SETTINGS, ACK, 0, b""))

    def resume(self) -> Iterator[Message]:
        data = bytearray()
        for kind, flags, payload in itertools.chain([self.first], self.frames):
            if kind == DATA:
                data += payload
                while len(data) >= (end := 5 + int.from_bytes(data[1:5])):
                    yield self.method.response.FromString(bytes(data[5:end]))
                    del data[:end]
            elif kind == RST_STREAM:
                raise Aborted("stream reset")
            elif kind == HEADERS and flags & END_STREAM:
                # etchd sends the first trailers of a connection as plain literals, so no HPACK decoder is needed.
                status = re.search(rb"grpc-status[\x01\x02](\d+)", payload)
                assert status, f"trailers without a literal status: {payload!r}"
                if int(status[1]):
                    raise Aborted(f"status {int(status[1])}")
                assert not data, "the call has succeeded in the middle of a message"
                return
        raise Aborted("connection closed")


class Gateway:
    """A client of the JSON gateway that does not read its socket."""

    def __init__(self, member: Member, method: Method, request: Message) -> None:
        self.connection, self.method = http.client.HTTPConnection(member.endpoint), method
        self.connection.sock = connect(member)
        self.connection.request("POST", method.gateway_path, json_format.MessageToJson(request))
        self.response = self.connection.getresponse()

    def _lines(self) -> Iterator[bytearray]:
        """Unlike the response's own `readline`, this reports a truncated body."""
        rest = bytearray()
        try:
            while more := self.response.read1(1 << 20):
                rest += more
                if b"\n" in more:
                    *lines, rest = rest.split(b"\n")
                    yield from lines
        except (http.client.IncompleteRead, ConnectionError) as error:
            raise Aborted("connection closed") from error
        if self.response.length:
            raise Aborted("connection closed")
        yield rest

    def resume(self) -> Iterator[Message]:
        if self.response.status != 200:
            raise Aborted(f"HTTP {self.response.status}")
        for message in map(json.loads, filter(None, self._lines())):
            if "error" in message:
                raise Aborted("error message")
            yield json_format.ParseDict(message.get("result", message), self.method.response())


TRANSPORTS = ClosedWindow, UnreadSocket, Gateway
