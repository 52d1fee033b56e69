"""Requests with an undefined enum value or an invalid peer URL are rejected, and change nothing.

etcd runs the enum cases as different requests, so only the server gets them. Peer URLs go to etcd's `member add` too: the
server has to accept the same ones in both `member add` and `member update`. A password change without a password has to leave the
same passwords valid as in etcd.
"""

import base64
import json
import random
import urllib.error
import urllib.request

from harness import cases, servers
from harness.waiting import PATIENCE

FLAGS = ("--strict-reconfig-check=false", "--unsafe-no-fsync", "--bcrypt-cost=4")
KEY = "YQ=="
PUT = {"request_put": {"key": KEY}}
INVALID_ENUMS = [
    *(("kv/txn", {"compare": [{"key": KEY, field: value}], "success": [PUT], "failure": [PUT]})
      for field in ("result", "target") for value in ("!=", "", "1", 5, -1)),
    ("kv/txn", {"success": [{"request_txn": {"compare": [{"key": KEY, "result": 4}], "success": [PUT]}}]}),
    ("kv/txn", {"compare": [{"key": KEY, "result": 4}]}),
    ("kv/range", {"key": KEY, "sort_order": "DOWN"}),
    *(("watch", {"create_request": {"key": KEY, "filters": [value]}}) for value in ("NO_PUT", None, True)),
    ("kv/range", {"key": KEY, "sort_target": "TIME"}),
    ("maintenance/alarm", {"action": "DISARM"}),
    ("maintenance/alarm", {"action": "ACTIVATE", "alarm": "FULL"}),
    ("maintenance/alarm", {"action": "ACTIVATE", "alarm": 77}),
    ("maintenance/downgrade", {"action": "ABORT", "version": "3.6.0"}),
    *(("auth/role/grant", {"name": "role", "perm": {"key": KEY, "permType": value}}) for value in ("WRITEONLY", 3, -1)),
]  # fmt: skip

URLS = [
    "", "127.0.0.1:1", "http://h:1/", "http://h", "ftp://h:1", "http://h:1,http://i:1", " http://h:1\n", "HTTP://h:1", "unix://name:1",
    "unix:///run/x", "http://[::1]:1", "http://[::1%25lo]:1", "http://[::1%lo]:1", "http://[name]:1", "http://[127.0.0.1]:1",
    "http://h%41:1", "http://user:secret@h:1", "http://a b@h:1", "http://a%zz@h:1", "http://h:1#part", "http://h:1#%zz",
]  # fmt: skip
PARTS = ["[::1]", "[", "]", ":", "@", "%", "%25", "%41", "#", "?", "/", " ", "h", "1", "\u00e9", "\\", "\t"]


def post(server, path, body):
    """Returns the HTTP status and the first message of the response."""
    try:
        response = urllib.request.urlopen(f"http://{server.endpoint}/v3/{path}", json.dumps(body).encode(), PATIENCE)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, json.loads(response.readline())


def call(server, path, body):
    """Returns the first message of a response that has to be successful."""
    status, message = post(server, path, body)
    assert status == 200, f"{path} {body}: {status} {message}"
    return message


def enums(options):
    with servers.Server(options.server, *FLAGS) as server:
        call(server, "auth/role/add", {"name": "role"})
        for path, body in INVALID_ENUMS:
            status, message = post(server, path, body)
            assert status == 400, f"{path} {body}: {status} {message}"

        assert "kvs" not in call(server, "kv/range", {"key": KEY})
        assert "alarms" not in call(server, "maintenance/alarm", {})
        assert "perm" not in call(server, "auth/role/get", {"role": "role"})

        created = call(server, "watch", {"create_request": {"key": KEY, "filters": [2]}})["result"]
        assert created.get("canceled") and "invalid watch filter" in created["cancel_reason"], created
        for result, succeeds in (("equal", True), ("Not_Equal", False)):
            compare = {"key": KEY, "target": "create", "result": result, "future_field": 1}
            message = call(server, "kv/txn", {"compare": [compare]})
            assert message.get("succeeded", False) == succeeds, f"{result}: {message}"
    return f"{len(INVALID_ENUMS)} undefined values are rejected"


def own_member(server):
    return call(server, "cluster/member/list", {})["members"][0]


def is_valid(server, change, url):
    """The request fails either way, because its other URL is taken or its member unknown. So nothing is dialled."""
    request = {"ID": 7, "peerURLs": [url, *own_member(server)["peerURLs"]]}
    _, message = post(server, f"cluster/member/{change}", request)
    if message.get("message") == "etcdserver: given member URLs are invalid":
        return False

    assert message.get("message") in ("etcdserver: Peer URLs already exists", "etcdserver: member not found"), message
    return True


def peer_urls(options):
    with servers.Server(options.server, *FLAGS) as server, servers.Server(servers.ETCD, *FLAGS) as oracle:
        for url in URLS:
            expected = is_valid(oracle, "add", url)
            found = [is_valid(server, change, url) for change in ("add", "update")]
            assert found == [expected] * 2, f"{url!r}: valid in etcd: {expected}"

        prng = random.Random(options.seed)
        forms = ["http://{}:1", "http://{}h:1", "http://h:1{}", "http://[::1{}]:1", "unix://{}", "unix:{}"]
        for _ in range(1000):
            text = "".join(prng.choices(PARTS, k=prng.randint(1, 3)))
            url = prng.choice(forms).format(text)
            assert not is_valid(server, "update", url) or is_valid(oracle, "add", url), f"etcd would panic on {url!r}"

        own = own_member(server)["ID"]
        assert post(server, "cluster/member/update", {"ID": own, "peerUrls": ["http://localhost:1"]})[0] == 400
        call(server, "cluster/member/update", {"ID": own, "peerURLs": ["http://localhost:2", " HTTP://localhost:1 "]})
        assert own_member(server)["peerURLs"] == ["http://localhost:1", "http://localhost:2"]


def can_log_in(server, name, password):
    status, message = post(server, "auth/authenticate", {"name": name, "password": password})
    assert status == 200 or "authentication failed" in message["message"], f"{name}: {message}"
    return status == 200


def change_passwords(server):
    """Returns the status of each change, and the passwords that work afterwards. Authentication stays on."""
    # The password "root" at cost 4.
    hashed = base64.b64encode(b"$2a$04$etchdbenchetchdbencheeqvT1KydSRJ6fo14hIdUZFOZwgVm1Ewq").decode()
    changes = {
        "root": {"hashedPassword": hashed},
        "both": {"password": "new", "hashedPassword": hashed},
        "neither": {},
        "not-base64": {"hashedPassword": "!!"},
        "not-bcrypt": {"hashedPassword": "YWJj"},
    }
    results = {}
    for name, change in changes.items():
        call(server, "auth/user/add", {"name": name, "password": "old"})
        results[name] = [post(server, "auth/user/changepw", {"name": name, **change})[1].get("message")]

    call(server, "auth/user/grant", {"user": "root", "role": "root"})
    call(server, "auth/enable", {})
    for name, result in results.items():
        result += [password for password in ("", "old", "new", "root") if can_log_in(server, name, password)]
    return results


def password_changes(options):
    with servers.Server(options.server, *FLAGS) as server, servers.Server(servers.ETCD, *FLAGS) as oracle:
        found, expected = change_passwords(server), change_passwords(oracle)
    assert found == expected and expected["root"] == [None, "root"], f"{found}, but in etcd {expected}"


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, (enums, peer_urls, password_changes), options)


if __name__ == "__main__":
    main()
