#!/usr/bin/env python3
"""Compares the spans that a server sends to a collector with those of etcd.

Usage: traces.py --server PATH [--show]
"""

import argparse
import os
import subprocess
import sys

from harness import servers

TRACES = os.path.join(servers.ORACLES, "bin", "traces")


def traced(binary, address):
    """Starts a server that records each request."""
    return servers.Server(
        binary, "--enable-distributed-tracing", f"--distributed-tracing-address={address}",
        "--distributed-tracing-service-name=a service", "--distributed-tracing-instance-id=this",
        "--distributed-tracing-sampling-rate=1000000",
    )  # fmt: skip


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True)
    parser.add_argument("--show", action="store_true", help="print all spans")
    options = parser.parse_args()
    collectors = [f"127.0.0.1:{servers.free_port()}" for _ in range(2)]
    with traced(servers.ETCD, collectors[0]) as oracle, traced(options.server, collectors[1]) as server:
        command = [TRACES, "-a", oracle.endpoint, "-a-spans", collectors[0], "-b", server.endpoint, "-b-spans", collectors[1]]
        done = subprocess.run(command + ["-show"] * options.show, timeout=120, check=False)
        if done.returncode:
            print(server.log())
        return done.returncode


if __name__ == "__main__":
    sys.exit(main())
