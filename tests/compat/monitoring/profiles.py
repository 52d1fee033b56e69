"""Lets Go's pprof fetch and show a CPU profile, right after a client has left a long one."""

import base64
import contextlib
import json
import os
import pathlib
import re
import socket
import subprocess
import urllib.request

from harness import cases, servers
from harness.clusters import repeated
from harness.waiting import PATIENCE, until

PPROF = os.path.join(servers.ORACLES, "bin", "pprof")
PUT = json.dumps({"key": "YQ==", "value": base64.b64encode(bytes(100_000)).decode()}).encode()


def is_profiling(server):
    # A thread may end meanwhile.
    with contextlib.suppress(OSError):
        names = pathlib.Path(f"/proc/{server.process.pid}/task").glob("*/comm")
        return any(name.read_text() == "etchd-profile\n" for name in names)
    return False


def pprof(binary):
    with servers.Server(binary, "--enable-pprof", "--unsafe-no-fsync") as server:
        url, attempts = f"http://{server.endpoint}", []

        def fetch():
            command = [PPROF, "-top", "-nodefraction=0", f"{url}/debug/pprof/profile?seconds=1"]
            variables = {**os.environ, "PPROF_TMPDIR": server.folder}
            done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=PATIENCE, check=False)
            attempts.append(done)
            # The server waits only half a second for the previous profile to end, and then responds with this status.
            assert not done.returncode or "500 Internal Server Error" in done.stderr, done.stderr
            return not done.returncode

        host, port = server.endpoint.split(":")
        with socket.create_connection((host, int(port))) as leaver:
            leaver.sendall(b"GET /debug/pprof/profile?seconds=600 HTTP/1.1\r\nHost: localhost\r\n\r\n")
            until("the start of the long profile", lambda: is_profiling(server))
        with repeated(lambda: urllib.request.urlopen(f"{url}/v3/kv/put", PUT, PATIENCE).close()):
            until("a profile", fetch)

    assert servers.in_time(len(attempts) == 1), f"the long profile has outlived its client: {attempts[0].stderr}"
    # Each stack of a core passes through some method of a trait.
    shown = attempts[-1].stdout
    assert re.search(r" <\S.* as \S.*>::\w+", shown), f"pprof shows no method with its type:\n{shown[:3000]}"
    return "pprof shows methods with their types, and a profile ends with its client"


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, [pprof], options.server)


if __name__ == "__main__":
    main()
