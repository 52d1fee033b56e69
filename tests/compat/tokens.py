#!/usr/bin/env python3
"""Tests signed tokens with all of etcd's methods, and how long simple tokens last.

A real etcd has to accept the server's signed tokens, and the reverse.
"""

import os
import pathlib
import queue
import re
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from harness import cases, servers
from harness.client import run
from harness.clusters import Cluster, field, import_grpc
from harness.in_place import QUICK, stop
from harness.waiting import PATIENCE, until

CALLERS = os.path.join(servers.ORACLES, "bin", "callers")
# In seconds. No stall outlasts the first, and the second only has to expire.
LONG_TTL, SHORT_TTL = 3600, 2
# The options of `openssl genpkey` for the keys of each method.
RSA = ["-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"]
KEYS = {
    "HS256": None, "HS384": None, "HS512": None,
    "RS256": RSA, "RS384": RSA, "RS512": RSA, "PS256": RSA, "PS384": RSA, "PS512": RSA,
    "ES256": ["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256"],
    "ES384": ["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-384"],
    "ES512": ["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-521"],
    "EdDSA": ["-algorithm", "ED25519"],
}


def options(folder, method, ttl):
    """Returns the value of --auth-token, with new keys."""
    private, public = os.path.join(folder, f"{method}.key"), os.path.join(folder, f"{method}.pub")
    if KEYS[method] is None:
        with open(private, "wb") as file:
            file.write(os.urandom(64))
        return f"jwt,sign-method={method},priv-key={private},ttl={ttl}s"
    run("openssl", "genpkey", *KEYS[method], "-out", private)
    run("openssl", "pkey", "-in", private, "-pubout", "-out", public)
    return f"jwt,sign-method={method},priv-key={private},pub-key={public},ttl={ttl}s"


def exchange(path, folder, method, ttl, check):
    flags = [f"--auth-token={options(folder, method, ttl)}", "--bcrypt-cost=4"]
    with servers.Server(servers.ETCD, *flags) as oracle, servers.Server(path, *flags) as server:
        try:
            run(CALLERS, "-a", oracle.endpoint, "-b", server.endpoint, check)
        except RuntimeError as error:
            raise RuntimeError(f"{method}: {error}\n{server.log()[-4000:]}") from None


def exchange_all(chosen, ttl, check):
    methods = [chosen.method] if chosen.method else list(KEYS)
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder, ThreadPoolExecutor(4) as threads:
        # The threads spend most of their time waiting for elections, and until tokens expire.
        list(threads.map(lambda method: exchange(chosen.server, folder, method, ttl, check), methods))
    return f"{len(methods)} methods"


def acceptance(chosen):
    """Each server accepts the other's tokens, with the permissions of their user."""
    return exchange_all(chosen, LONG_TTL, "-tokens")


def expiry(chosen):
    """Each server rejects the other's token when it has expired, although it has accepted it before."""
    return exchange_all(chosen, SHORT_TTL, f"-expiry={SHORT_TTL}s")


def log_in(member, name):
    with member.channel() as channel:
        response = channel.unary_unary("/etcdserverpb.Auth/Authenticate")(field(1, name.encode()) + field(2, b"pw"), PATIENCE)
    return [("token", re.search(rb"[A-Za-z]{16}\.\d+$", response)[0].decode())]


def is_valid(member, token):
    with member.channel() as channel:
        try:
            channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", PATIENCE, token, wait_for_ready=True)
        except import_grpc().RpcError as error:
            assert "invalid auth token" in error.details(), error
            return False
    return True


def enable_auth(cluster):
    for words in ("user add root:pw", "user add app:pw", "user add old:pw", "user grant-role root root", "auth enable"):
        cluster.ctl(*words.split())


def restarts(chosen):
    """A clean restart keeps the tokens, unless their user has changed meanwhile. A kill ends them."""
    with Cluster(*[chosen.server] * 3, flags=["--bcrypt-cost=4"]) as cluster:
        enable_auth(cluster)
        member, *others = cluster.members
        kept, ended = log_in(member, "app"), log_in(member, "old")
        stop(member)
        saved = pathlib.Path(member.data, "member/etchd/tokens")
        assert kept[0][1][:16] not in saved.read_text()

        change = "user", "passwd", "old", "--interactive=false", "--user", "root:pw"
        until("the new password", lambda: cluster.ctl(*change, text="pw\n", endpoints=others, check=False))
        member.again()
        assert (is_valid(member, kept), is_valid(member, ended), saved.exists()) == (True, False, False)
        until("the warning", lambda: "invalid auth token" in member.log())

        member.kill()
        member.again()
        assert not is_valid(member, kept)


def open_stream(chosen):
    """A watch stream outlasts its token."""
    with Cluster(chosen.server, flags=[*QUICK, "--bcrypt-cost=4", f"--auth-token-ttl={SHORT_TTL}"]) as cluster:
        enable_auth(cluster)
        [member], requests = cluster.members, queue.SimpleQueue()
        with member.channel() as channel:
            token = log_in(member, "root")
            responses = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter(requests.get, None), PATIENCE, token)
            time.sleep(SHORT_TTL + 2)
            assert not is_valid(member, token)

            requests.put(field(1, field(1, b"key")))
            assert b"invalid auth token" not in next(responses)
            requests.put(None)


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--method", choices=KEYS, help="only this one")
    chosen = parser.parse_args()
    cases.run(chosen, [acceptance, expiry, restarts, open_stream], chosen)


if __name__ == "__main__":
    main()
