"""Runs the same script with the gRPC libraries of four languages, and programs that use etcd's Go client."""

import os
import subprocess
import sys

from harness import cases, foreign, servers
from harness.waiting import PATIENCE

CLIENTS = os.path.join(servers.ROOT, "tests", "compat", "clients")


def run_against(server, *command):
    if status := subprocess.call(command):
        raise RuntimeError(f"{command[0]} exited with {status}. The server's log ends with:\n{server.log()}")


def run_script(binary, *client):
    """The script ends by sending SIGTERM to the server, which then has to exit by itself."""
    old = ["--old"] if servers.is_etcd(binary) and "3.5" in binary else []
    with servers.Server(binary) as server:
        run_against(server, *client, "--endpoint", server.endpoint, "--pid", str(server.process.pid), *old)
        server.process.wait(PATIENCE)


def run_program(binary, program, addresses=1):
    with servers.Server(binary, addresses=addresses) as server:
        run_against(server, program, "-endpoint", ",".join(server.endpoints))


def grpc_go(binary):
    run_script(binary, f"{servers.ORACLES}/bin/clientscript")


def grpc_core(binary):
    run_script(binary, sys.executable, os.path.join(CLIENTS, "grpcio_client.py"))


def grpc_js(binary):
    run_script(binary, f"{servers.ORACLES}/node/node", os.path.join(CLIENTS, "grpcjs_client.js"))


def tonic(binary):
    run_script(binary, foreign.rust_programs()["tonic-client"], *["--etcd"] * servers.is_etcd(binary))


def tutorial(binary):
    run_program(binary, f"{servers.ORACLES}/bin/tutorial", addresses=2)


def concurrency(binary):
    run_program(binary, f"{servers.ORACLES}/bin/concurrency")


def burst(binary):
    run_program(binary, f"{servers.ORACLES}/bin/burst")


def callers(binary):
    """Calls every RPC as every kind of user, on both servers."""
    cheap = "--bcrypt-cost=4"
    with servers.Server(servers.ETCD, cheap) as etcd, servers.Server(binary, cheap) as server:
        run_against(server, f"{servers.ORACLES}/bin/callers", "-a", etcd.endpoint, "-b", server.endpoint)


if __name__ == "__main__":
    options = cases.parser(__doc__).parse_args()
    every = grpc_go, grpc_core, grpc_js, tonic, tutorial, concurrency, callers, burst
    cases.run(options, every, options.server, on_request=["tonic", "burst"])
