#!/usr/bin/env python3
"""Tests the JSON gateway: sends the same HTTP/1 requests to the newest etcd and to the server, and compares.

The requests of REQUESTS follow each other and use all services. gateway.toml has the rules by which JSON, paths and
header fields are read, with cases for each; --rule tries only those whose names contain the text. The status, the header
fields and the JSON of each answer are compared, without ids and times.
"""

import base64
import concurrent.futures
import http.client
import itertools
import json
import os
import tomllib
import urllib.parse

from harness import cases, servers

# A stream counts as complete after this many seconds without another line.
QUIET = 1.0
# A stall can cut a stream short, so one that is only shorter than the other server's is read again with this time.
QUIET_AGAIN = 10.0
STREAMS = ("watch", "keepalive", "observe")
GOES_ON = "and goes on"
# An answer that has to come may take this many seconds.
PATIENCE = 30


def b64(text):
    return base64.b64encode(text.encode()).decode()


KEY, OTHER = b64("foo"), b64("foo2")
PUT = {"key": KEY, "value": b64("bar")}

# Each request has its path, its body (text is sent unchanged, everything else as JSON), and the differences from a POST
# without header fields.
REQUESTS = [
    ("kv/put", PUT),
    ("kv/put", {**PUT, "prev_kv": True}),
    ("kv/put", {**PUT, "prevKv": True, "lease": "0", "unknown": [1, {"x": None}]}),
    ("kv/put", {"key": OTHER, "value": b64("\x00\xff<b>")}),
    ("kv/put", {"key": OTHER, "value": b64("x"), "lease": "777"}),
    ("kv/put", {}),
    ("kv/range", {"key": KEY}),
    ("kv/range", {"key": KEY, "range_end": b64("fop"), "sort_order": "DESCEND", "sort_target": "MOD"}),
    ("kv/range", {"key": KEY, "range_end": b64("fop"), "limit": 1}),
    ("kv/range", {"key": KEY, "count_only": True}),
    ("kv/range", {"key": b64("none")}),
    ("kv/range", {"key": KEY, "sort_order": 9}),
    ("kv/range", {"key": KEY, "revision": "999"}),
    ("kv/range", {"key": KEY, "revision": 2.0}),
    ("kv/range", {"key": KEY.rstrip("="), "serializable": True}),
    ("kv/range", ""),
    ("kv/range", "null"),
    ("kv/range", "[]"),
    ("kv/range", '{"key":'),
    ("kv/range", '{"key":5}'),
    ("kv/range", f'{{"key":"{KEY}","key":"{KEY}"}}'),
    ("kv/range", f'{{"key":"{KEY}"}} trailing'),
    ("kv/range", {"key": KEY}, {"method": "GET"}),
    ("kv/range", {"key": KEY}, {"method": "PUT"}),
    ("kv/range", {"key": KEY}, {"fields": {"Grpc-Metadata-hasleader": "true", "Content-Type": "text/plain"}}),
    ("kv/range?x=1", {"key": KEY}),
    ("kv/ranges", {"key": KEY}),
    ("kv/txn", {}),
    ("kv/txn", {
        "compare": [{"key": KEY, "target": "VERSION", "version": "0"}],
        "success": [{"request_put": PUT}],
        "failure": [
            {"requestRange": {"key": KEY}},
            {"request_delete_range": {"key": KEY, "prev_kv": True}},
            {"request_txn": {"success": [{"request_put": PUT}]}},
        ],
    }),
    ("kv/txn", {"success": [{}]}),
    ("kv/txn", {"success": [{"request_put": PUT, "request_range": {"key": KEY}}]}),
    ("kv/deleterange", {"key": OTHER, "prev_kv": True}),
    ("kv/deleterange", {"key": OTHER}),
    ("kv/compaction", {"revision": "3"}),
    ("kv/compaction", {"revision": "3"}),
    ("kv/range", {"key": KEY, "revision": "2"}),
    ("lease/grant", {"ID": "100", "TTL": "600"}),
    ("lease/grant", {"ID": "100", "TTL": "600"}),
    ("kv/put", {"key": OTHER, "value": b64("leased"), "lease": 100}),
    ("lease/timetolive", {"ID": "100", "keys": True}),
    ("lease/timetolive", {"ID": "999", "keys": True}),
    ("lease/leases", {}),
    ("kv/lease/leases", {}),
    ("lease/keepalive", '{"ID":"100"}{"ID":"999"}'),
    ("lease/keepalive", {"ID": "x"}),
    ("lease/keepalive", ""),
    ("lease/revoke", {"ID": "100"}),
    ("lease/revoke", {"ID": "100"}),
    ("watch", {"create_request": {"key": KEY, "start_revision": "4", "prev_kv": True}}),
    ("watch", {"create_request": {"key": KEY, "start_revision": "1"}}),
    ("watch", {"create_request": {"key": OTHER, "range_end": KEY}}),
    ("watch", '{"create_request":{"key":"YQ==","watch_id":"5"}}{"create_request":{"key":"YQ==","watch_id":"5"}}'
              '{"progress_request":{}}{"cancel_request":{"watch_id":"5"}}'),
    ("lease/grant", {"ID": "200", "TTL": "600"}),
    ("lease/grant", {"ID": "201", "TTL": "600"}),
    ("lock/lock", {"name": KEY, "lease": "200"}),
    ("lock/lock", {"name": KEY, "lease": 200}),
    ("lock/lock", {"name": KEY, "lease": "999"}),
    ("lock/lock", {"lease": "200"}),
    ("lock/lock", {"name": 5}),
    ("lock/unlock", {"key": b64("foo/c8")}),
    ("lock/unlock", {"key": b64("foo/none")}),
    ("lock/unlock", {}),
    ("election/leader", {"name": OTHER}),
    ("election/campaign", {"name": OTHER, "lease": "200", "value": b64("one")}),
    ("election/leader", {"name": OTHER}),
    ("election/campaign", {"name": OTHER, "lease": "200", "value": b64("two")}),
    ("election/observe", {"name": OTHER}),
    ("election/observe", {"name": b64("none")}),
    ("election/proclaim", {}),
    ("election/proclaim", {"leader": {}}),
    ("election/proclaim", {"leader": {"name": OTHER, "key": b64("foo2/c8"), "rev": "1", "lease": "200"}}),
    ("election/resign", {}),
    ("election/resign", {"leader": {}}),
    ("election/resign", {"leader": {"name": OTHER, "key": b64("foo2/c8"), "rev": "1", "lease": "200"}}),
    ("election/leader", {"name": OTHER}),
    ("cluster/member/list", {}),
    ("cluster/member/remove", {"ID": "7"}),
    ("cluster/member/promote", {"ID": "7"}),
    ("maintenance/status", {}),
    ("maintenance/hashkv", {}),
    ("maintenance/defragment", {}),
    ("maintenance/alarm", {"action": "ACTIVATE", "memberID": "7", "alarm": "NOSPACE"}),
    ("kv/put", PUT),
    ("maintenance/alarm", {}),
    ("maintenance/alarm", {"action": 2, "memberID": "7", "alarm": 1}),
    ("maintenance/downgrade", {"version": "3.6.0"}),
    ("maintenance/downgrade", {"action": "CANCEL"}),
    ("maintenance/transfer-leadership", {"targetID": "7"}),
    ("auth/status", {}),
    ("auth/user/add", {"name": "root", "password": "r"}),
    ("auth/user/add", {"name": "gu<e>st \u00e9", "password": "g"}),
    ("auth/user/list", {}),
    ("auth/user/get", {"name": "nobody"}),
    ("auth/role/add", {"name": "reader"}),
    ("auth/role/grant", {"name": "reader", "perm": {"permType": "READ", "key": KEY, "range_end": "AA=="}}),
    ("auth/role/get", {"role": "reader"}),
    ("auth/user/grant", {"user": "root", "role": "root"}),
    ("auth/user/grant", {"user": "gu<e>st \u00e9", "role": "reader"}),
    ("auth/enable", {}),
    ("kv/range", {"key": KEY}),
    ("auth/authenticate", {"name": "root", "password": "wrong"}),
    ("auth/authenticate", {"name": "root", "password": "r"}, {"logs_in": True}),
    ("kv/range", {"key": KEY}, {"is_logged_in": True}),
    ("kv/range", {"key": KEY}, {"fields": {"Authorization": "nonsense"}}),
    ("watch", {"create_request": {"key": KEY}}),
    ("auth/disable", {}, {"is_logged_in": True}),
]

# A request for all keys.
ALL = b'{"key":"AA==","range_end":"AA=="}'

# Fields that always differ between two servers, and the sizes of their files.
OWN = {
    "cluster_id", "member_id", "raft_term", "ID", "token", "leader", "raftIndex", "raftTerm", "raftAppliedIndex", "dbSize",
    "dbSizeInUse", "peerURLs", "clientURLs", "hash", "version", "storageVersion", "TTL",
}


def plain(value, name=""):
    """Returns a value without the fields that always differ between two servers."""
    if isinstance(value, dict):
        return {key: "own" if key in OWN else plain(inner, key) for key, inner in value.items()}
    if isinstance(value, list):
        return [plain(inner, name) for inner in value]
    if name in ("message", "error") and isinstance(value, str):
        # Each build of etcd chooses by its own hash which space follows this word.
        return value.replace("proto:\u00a0", "proto: ", 1)
    return value


class Client:
    """Sends requests to one server, on one connection for as long as the server keeps it."""

    def __init__(self, server):
        self.is_etcd = servers.is_etcd(server.binary)
        place = urllib.parse.urlsplit(server.endpoint if "//" in server.endpoint else f"http://{server.endpoint}")
        self.connection = http.client.HTTPConnection(place.hostname, place.port, timeout=QUIET)
        self.token, self.quiet = None, QUIET

    def send(self, method, path, body, lines=()):
        """Returns the status, the header fields and the lines of the answer, or None if the server sends nothing."""
        # Only streams may have nothing to say.
        is_stream = path.endswith(STREAMS)
        self.connection.timeout = self.quiet if is_stream else PATIENCE
        if self.connection.sock:
            self.connection.sock.settimeout(self.connection.timeout)
        self.connection.putrequest(method, path, skip_accept_encoding=True)
        for line in [*lines, f"Content-Length: {len(body)}"]:
            self.connection.putheader(*line.encode("latin-1").split(b": ", 1))
        try:
            self.connection.endheaders(body)
            answer = self.connection.getresponse()
        except ConnectionError:
            self.connection.close()
            return "closed", {}, []
        except TimeoutError:
            # The server has sent nothing, not even a status.
            self.connection.close()
            assert is_stream, f"no response to {method} {path}"
            return None
        lines = []
        try:
            while line := answer.readline():
                lines.append(self.decoded(line))
            # An answer of known length ends only with this read.
            answer.read()
        except TimeoutError:
            assert is_stream, f"the response to {method} {path} does not end"
            lines.append(GOES_ON)
            self.connection.close()
        heads = {name.lower(): value for name, value in answer.getheaders() if name.lower() not in ("date", "content-length")}
        # Only etchd tells proxies not to buffer a stream.
        heads.pop("x-accel-buffering", None)
        return answer.status, heads, lines

    def decoded(self, line):
        """Returns the JSON of a line. The errors of etcd get the fields that they had until 3.5, as those of etchd have."""
        if self.is_etcd:
            # At a deadline, it is chance whether etcd's gateway or its server ends the stream.
            line = line.replace(b"stream terminated by RST_STREAM with error code: CANCEL", b"context deadline exceeded")
        try:
            value = json.loads(line)
        except ValueError:
            return line.decode(errors="replace")
        if self.is_etcd and isinstance(value, dict) and "code" in value and "message" in value:
            value["error"] = value["message"]
        if not self.is_etcd and isinstance(value, dict) and isinstance(error := value.get("error"), dict):
            assert error.pop("grpc_code") == error["code"] and error.pop("http_code") >= 400 and error.pop("http_status"), line
        return value

    def ask(self, path, body, how):
        lines = [f"{name}: {value}" for name, value in how.get("fields", {}).items()]
        if how.get("is_logged_in"):
            lines.append(f"Authorization: {self.token}")
        text = body if isinstance(body, str) else json.dumps(body)
        answer = self.send(how.get("method", "POST"), f"/v3/{path}", text.encode(), lines)
        if answer and how.get("logs_in"):
            self.token = answer[2][0]["token"]
        return compared(answer, path)


def compared(answer, path):
    """Returns what has to be equal in the answers of both servers."""
    if answer is None:
        return None
    status, heads, lines = answer
    lines = [plain(line) for line in lines]
    if path == "watch":
        # Answers to several requests may come in any order.
        lines.sort(key=json.dumps)
    return status, heads, lines


def is_cut_short(one, other):
    """Returns whether a response is an open stream that could still become the other one."""
    if one is None or other is None:
        return one is None
    return one[:2] == other[:2] and GOES_ON in one[2] and all(line in other[2] for line in one[2] if line != GOES_ON)


def ask_both(clients, both, ask):
    """Returns the results of `ask` for both servers. Each is a tuple that begins with the response."""
    one, other = both.map(ask, clients)
    if one[0] == other[0] or not (is_cut_short(one[0], other[0]) or is_cut_short(other[0], one[0])):
        return one, other

    for client in clients:
        client.quiet = QUIET_AGAIN
    one, other = both.map(ask, clients)
    for client in clients:
        client.quiet = QUIET
    return one, other


def cases_of(rule):
    """Returns the cases of a rule, each with its path, its method, its header lines and its body."""
    part, times = rule.get("repeat", ["", 0])
    every = [rule.get("paths", ["kv/range"]), rule.get("methods", ["POST"]), rule.get("fields", [[]]), rule.get("bodies", [f'{{"key":"{KEY}"}}'])]
    for path, method, fields, body in itertools.product(*every):
        body = body.replace("@", part * times) if times else body
        yield path, method, fields, body.encode(rule.get("encoding", "utf-8"))


def try_rule(clients, rule, both):
    """Tries each case of a rule on both servers. Returns the number of cases and the number of differences."""
    tried = differences = 0
    for path, method, fields, body in cases_of(rule):
        def said(client, case=(path, method, fields, body)):
            path, method, fields, body = case
            answer = client.send(method, path if path.startswith("/") else f"/v3/{path}", body, fields)
            after = client.send("POST", f"/v3/{rule['then']}", ALL) if "then" in rule else None
            return compared(answer, path), compared(after, "")

        tried += 1
        one, other = ask_both(clients, both, said)
        if one != other:
            differences += 1
            shown = [f"{method} {path} {fields or ''} {body!r}", *(f"{name:7}{said}" for name, said in apart(one, other))]
            print(f"{rule['name']}:", *(line if len(line) < 600 else f"{line[:300]} ... {line[-300:]}" for line in shown), sep="\n  ")
    return tried, differences


def apart(one, other):
    """Yields the parts of two answers that differ, each with the server that gave it."""
    pairs = [pair for pair in zip(one, other, strict=True) if pair[0] != pair[1]]
    for first, second in pairs:
        if first is None or second is None:
            yield from (("etcd", first), ("server", second))
            continue
        for part in (0, 2):
            if first[part] != second[part]:
                yield from (("etcd", first[part]), ("server", second[part]))
        fields = [set(answer[1].items()) for answer in (first, second)]
        if fields[0] != fields[1]:
            yield from (("etcd", fields[0] - fields[1]), ("server", fields[1] - fields[0]))


def responses(options):
    with open(os.path.join(os.path.dirname(os.path.abspath(__file__)), "gateway.toml"), "rb") as file:
        rules = [rule for rule in tomllib.load(file)["rule"] if (options.rule or "") in rule["name"]]
    requests = [] if options.rule else REQUESTS
    tried = differences = 0
    with (
        servers.Server(servers.ETCD) as oracle, servers.Server(options.server) as server,
        concurrent.futures.ThreadPoolExecutor(2) as both,
    ):
        clients = [Client(oracle), Client(server)]
        for path, body, *more in requests:
            how = more[0] if more else {}
            asked = ask_both(clients, both, lambda client, request=(path, body, how): (client.ask(*request),))
            said = [response for (response,) in asked]
            if said[0] != said[1]:
                differences += 1
                print(f"{path} {body} {how}\n  etcd   {said[0]}\n  server {said[1]}", flush=True)
        for rule in rules:
            some, wrong = try_rule(clients, rule, both)
            tried, differences = tried + some, differences + wrong
    assert rules, "no rule is selected"
    assert not differences, f"{differences} differences"
    return f"{len(requests)} requests and {tried} cases of {len(rules)} rules"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--rule", help="only the rules of gateway.toml whose names contain this text")
    options = parser.parse_args()
    cases.run(options, [responses], options)


if __name__ == "__main__":
    main()
