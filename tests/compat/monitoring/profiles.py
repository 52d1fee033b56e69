"""Lets Go's pprof fetch and show a CPU profile, right after a client has left a long one.

Usage: profiles.py --server PATH
"""

import argparse
import base64
import json
import os
import re
import socket
import subprocess
import time
import urllib.request

from harness import servers
from harness.clusters import repeated
from harness.waiting import PATIENCE

PPROF = os.path.join(servers.ORACLES, "bin", "pprof")
PUT = json.dumps({"key": "YQ==", "value": base64.b64encode(bytes(100_000)).decode()}).encode()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True)
    with servers.Server(parser.parse_args().server, "--enable-pprof", "--unsafe-no-fsync") as server:
        url = f"http://{server.endpoint}"
        host, port = server.endpoint.split(":")
        with socket.create_connection((host, int(port))) as leaver:
            leaver.sendall(b"GET /debug/pprof/profile?seconds=600 HTTP/1.1\r\nHost: localhost\r\n\r\n")
            time.sleep(0.3)
        with repeated(lambda: urllib.request.urlopen(f"{url}/v3/kv/put", PUT, PATIENCE).close()):
            command = [PPROF, "-top", "-nodefraction=0", f"{url}/debug/pprof/profile?seconds=1"]
            variables = {**os.environ, "PPROF_TMPDIR": server.folder}
            done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=PATIENCE, check=False)
    # Each stack of a core passes through some method of a trait.
    if done.returncode or not re.search(r" <\S.* as \S.*>::\w+", done.stdout):
        raise SystemExit(f"profiles: pprof shows no method with its type\n{done.stderr}{done.stdout[:3000]}")
    print("profiles: pprof shows methods with their types, and a profile ends with its client")


if __name__ == "__main__":
    main()
