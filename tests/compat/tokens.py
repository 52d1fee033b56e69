#!/usr/bin/env python3
"""Tests signed tokens with all of etcd's methods. A real etcd has to accept the server's tokens, and the reverse.
"""

import os
import tempfile
from concurrent.futures import ThreadPoolExecutor

from harness import cases, servers
from harness.client import run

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


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--method", choices=KEYS, help="only this one")
    chosen = parser.parse_args()
    cases.run(chosen, [acceptance, expiry], chosen)


if __name__ == "__main__":
    main()
