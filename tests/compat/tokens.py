#!/usr/bin/env python3
"""Tests signed tokens with all of etcd's methods. A real etcd has to accept the server's tokens, and the reverse.

Usage: tokens.py --server PATH [--method NAME]
"""

import argparse
import os
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

from harness import servers
from harness.client import run

CALLERS = os.path.join(servers.ORACLES, "bin", "callers")
TTL = 2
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


def options(folder, method):
    """Returns the value of --auth-token, with new keys."""
    private, public = os.path.join(folder, f"{method}.key"), os.path.join(folder, f"{method}.pub")
    if KEYS[method] is None:
        with open(private, "wb") as file:
            file.write(os.urandom(64))
        return f"jwt,sign-method={method},priv-key={private},ttl={TTL}s"
    run("openssl", "genpkey", *KEYS[method], "-out", private)
    run("openssl", "pkey", "-in", private, "-pubout", "-out", public)
    return f"jwt,sign-method={method},priv-key={private},pub-key={public},ttl={TTL}s"


def exchange(path, folder, method):
    flags = [f"--auth-token={options(folder, method)}", "--bcrypt-cost=4"]
    with servers.Server(servers.ETCD, *flags) as oracle, servers.Server(path, *flags) as server:
        try:
            run(CALLERS, "-a", oracle.endpoint, "-b", server.endpoint, "-tokens", f"{TTL}s")
        except RuntimeError as error:
            raise RuntimeError(f"{method}: {error}\n{server.log()[-4000:]}") from None


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", required=True, help="the server under test")
    parser.add_argument("--method", choices=KEYS, help="only this one")
    chosen = parser.parse_args()
    methods = [chosen.method] if chosen.method else list(KEYS)
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder, ThreadPoolExecutor(4) as threads:
        # The threads spend most of their time waiting until tokens expire.
        list(threads.map(lambda method: exchange(chosen.server, folder, method), methods))
    print(f"tokens: {len(methods)} methods, each server takes the other's")


if __name__ == "__main__":
    try:
        main()
    except RuntimeError as error:
        sys.exit(str(error))
