#!/usr/bin/env python3
"""Records how a real etcd handles users, roles and permissions, and which user may access which keys.

Usage: permissions.py [--steps N] [--seed N] > src/pure/state/apply/cases/permissions.txt

Each line of the table is one request. It has the caller, the request, etcd's answer, and the revision of users and
roles after it. The test `permissions_are_those_of_etcd` makes the same requests of etchd's own state. "-" stands for an
empty text, and "0" for the byte zero.
"""

import base64
import json
import random
import sys
import urllib.error
import urllib.request

from harness import cases, servers

KEYS = ["a", "b", "c", "d", "e"]
KINDS = ["READ", "WRITE", "READWRITE"]
PASSWORD = "p"


def binary(text):
    raw = {"-": b"", "0": b"\0"}.get(text, text.encode())
    return base64.b64encode(raw).decode()


def text_of(encoded):
    raw = base64.b64decode(encoded or "")
    return {b"": "-", b"\0": "0"}.get(raw, raw.decode())


def name(text):
    return "" if text == "-" else text


class Etcd:
    def __init__(self, endpoint):
        self.url = f"http://{endpoint}/v3/"

    def call(self, path, body, token=None):
        """Returns the answer, or the text of the error."""
        headers = {"Authorization": token} if token else {}
        request = urllib.request.Request(self.url + path, json.dumps(body).encode(), headers)
        try:
            with urllib.request.urlopen(request, timeout=10) as answer:
                return json.load(answer), None
        except urllib.error.HTTPError as error:
            return None, json.load(error)["message"]

    def token(self, user):
        answer, _ = self.call("auth/authenticate", {"name": user, "password": PASSWORD})
        return answer and answer["token"]

    def status(self):
        answer, _ = self.call("auth/status", {})
        return answer.get("enabled", False), int(answer["authRevision"])


def operation(words):
    """Returns the path and the message of one operation, which may be part of a transaction."""
    match words:
        case ["range", key, end]:
            return "kv/range", "requestRange", {"key": binary(key), "range_end": binary(end)}
        case ["put", key, lease, prev_kv]:
            put = {"key": binary(key), "lease": lease, "prev_kv": prev_kv == "1"}
            return "kv/put", "requestPut", put
        case ["delete", key, end, prev_kv]:
            delete = {"key": binary(key), "range_end": binary(end), "prev_kv": prev_kv == "1"}
            return "kv/deleterange", "requestDeleteRange", delete
    raise ValueError(words)


def transaction(words):
    """Reads a transaction up to the end of the words, or up to the bracket that closes it."""
    txn = {"compare": [], "success": [], "failure": []}
    while words and (word := words.pop(0)) != ")":
        if word == "compare":
            txn["compare"].append({"key": binary(words.pop(0)), "range_end": binary(words.pop(0)), "target": "VERSION", "version": "0"})
            continue
        branch, kind = txn["success" if word == "then" else "failure"], words.pop(0)
        if kind == "(":
            branch.append({"requestTxn": transaction(words)})
            continue
        count = 2 if kind == "range" else 3
        _, field, message = operation([kind, *words[:count]])
        del words[:count]
        branch.append({field: message})
    return txn


def request(words):
    """Returns the path and the body of the request in a line."""
    match words:
        case ["enable" | "disable" | "status" as what]:
            return f"auth/{what}", {}
        case ["user-add", user, "no-password"]:
            return "auth/user/add", {"name": name(user), "options": {"no_password": True}}
        case ["user-add", user]:
            return "auth/user/add", {"name": name(user), "password": PASSWORD}
        case ["user-delete" | "user-get" as what, user]:
            return f"auth/user/{what[5:]}", {"name": name(user)}
        case ["change-password", user]:
            return "auth/user/changepw", {"name": name(user), "password": PASSWORD}
        case ["grant-role", user, role]:
            return "auth/user/grant", {"user": name(user), "role": name(role)}
        case ["revoke-role", user, role]:
            return "auth/user/revoke", {"name": name(user), "role": name(role)}
        case ["user-list" | "role-list" as what]:
            return f"auth/{what[:4]}/list", {}
        case ["role-add", role]:
            return "auth/role/add", {"name": name(role)}
        case ["role-get" | "role-delete" as what, role]:
            return f"auth/role/{what[5:]}", {"role": name(role)}
        case ["grant", role]:
            return "auth/role/grant", {"name": name(role)}
        case ["grant", role, kind, key, end]:
            perm = {"permType": kind, "key": binary(key), "range_end": binary(end)}
            return "auth/role/grant", {"name": name(role), "perm": perm}
        case ["revoke", role, key, end]:
            return "auth/role/revoke", {"role": name(role), "key": binary(key), "range_end": binary(end)}
        case ["lease-grant", lease]:
            return "lease/grant", {"ID": lease, "TTL": "100000"}
        case ["lease-revoke", lease]:
            return "lease/revoke", {"ID": lease}
        case ["txn", *rest]:
            return "kv/txn", transaction(rest)
    path, _, body = operation(words)
    return path, body


def shown(words, answer):
    """Returns the text for an answer without an error."""
    match words[0]:
        case "user-list":
            return " ".join(["ok", *answer.get("users", [])])
        case "role-list" | "user-get":
            return " ".join(["ok", *answer.get("roles", [])])
        case "role-get":
            perms = answer.get("perm", [])
            return " ".join(["ok", *(f"{perm.get('permType', 'READ')}:{text_of(perm.get('key'))}:{text_of(perm.get('range_end'))}" for perm in perms)])
    return "ok"


class Chance(random.Random):
    def interval(self):
        return [self.choice([*KEYS, *KEYS, "0"]), self.choice(["-", "-", "0", *KEYS, "f"])]

    def keys(self):
        """Returns an interval of keys as requests name it. The end is never before the beginning, because etcd's answer
        would then depend on the shape of its tree.
        """
        key, end = self.interval()
        return [key, end if end in "-0" or end > key else "-"]

    def change(self):
        user, role = self.choice(["root", "u", "v", "w", "x"]), self.choice(["r", "s", "t"] * 5 + ["root"])
        return self.choices([
            ["enable"], ["disable"], ["user-add", user], ["user-add", user, "no-password"], ["user-delete", user],
            ["change-password", user], ["user-get", user], ["user-list"], ["grant-role", user, role],
            ["revoke-role", user, role], ["role-add", role], ["role-delete", role], ["role-get", role], ["role-list"],
            ["grant", role, self.choice(KINDS), *self.interval()], ["revoke", role, *self.interval()], ["grant", role],
            ["user-add", "-"], ["role-add", "-"], ["grant", role, "READ", "-", "b"],
        ], [9, 1, 8, 1, 3, 2, 3, 1, 15, 5, 5, 2, 5, 1, 40, 8, 1, 1, 1, 1])[0]

    def touch(self):
        lease = self.choice(["0", "0", "7", "8", "9"])
        return self.choices([
            ["range", *self.keys()], ["put", self.choice(KEYS), lease, self.choice("01")],
            ["delete", *self.keys(), self.choice("01")], ["lease-grant", self.choice("789")],
            ["lease-revoke", self.choice("789")], ["txn", *self.transaction(3)],
        ], [8, 8, 4, 2, 1, 6])[0]

    def transaction(self, depth):
        words = []
        if self.random() < 0.3:
            words += ["compare", *self.keys()]
        # Each transaction has at most one write, so that two writes never conflict.
        if self.random() < 0.7:
            write = ["put", self.choice(KEYS), self.choice("0078"), self.choice("01")]
            if self.random() < 0.4:
                write = ["delete", *self.keys(), self.choice("01")]
            words += [self.choice(["then", "else"]), *write]
        if self.random() < 0.4:
            words += [self.choice(["then", "else"]), "range", *self.keys()]
        if depth and self.random() < 0.3:
            words += [self.choice(["then", "else"]), "(", *self.transaction(depth - 1), ")"]
        return words


def main():
    parser = cases.parser(__doc__, server=False)
    parser.add_argument("--steps", type=int, default=1500)
    options = parser.parse_args()
    # The case runner would print its results into the table.
    cases.select(options, ["table"])
    chance = Chance(options.seed)
    with servers.Server(servers.ETCD, "--bcrypt-cost=4") as server:
        etcd = Etcd(server.endpoint)
        first = [["enable"], ["user-add", "root"], ["enable"], ["grant-role", "root", "root"]]
        for user, role in zip("uvw", "rst"):
            first += [["user-add", user], ["role-add", role], ["grant-role", user, role], ["grant", role, "READWRITE", "a", "c"]]
        first += [["grant-role", "u", "s"], ["grant", "r", "READ", "0", "0"], ["enable"]]
        for step in range(options.steps):
            words = first[step] if step < len(first) else chance.change() if step % 3 == 0 else chance.touch()
            enabled, _ = etcd.status()
            caller, token = "-", None
            if enabled and chance.random() < 0.98:
                callers = ["root", "root", "u", "v"] if words == ["disable"] or step % 3 == 0 else ["u", "v", "w", "root"]
                caller = chance.choice(callers)
                token = etcd.token(caller)
                if token is None:
                    continue
            answer, error = etcd.call(*request(words), token)
            if error and "duplicate key" in error:
                continue
            print(" | ".join([caller, " ".join(words), error or shown(words, answer), str(etcd.status()[1])]))


if __name__ == "__main__":
    sys.exit(main())
