"""Plays systemd for a member that restarts, and runs go/steady: a load with etcd's client that repeats no call."""

import contextlib
import json
import os
import socket
import subprocess
import time

from harness import servers
from harness.waiting import PATIENCE


class Supervisor:
    """Starts a member with a store for descriptors, as the unit has it."""

    def __init__(self, member):
        self.member, self.held, self.command = member, [], member.command
        self.path = f"{member.folder}/{member.name}.notify"
        self.messages = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.messages.bind(self.path)

    def receive(self):
        text, descriptors, _, _ = socket.recv_fds(self.messages, 4096, 1)
        self.held += [(text.decode().rpartition("FDNAME=")[2], descriptor) for descriptor in descriptors]
        if text.startswith(b"FDSTOREREMOVE=1"):
            self.release()
        return text

    def release(self):
        while self.held:
            os.close(self.held.pop()[1])

    def stop(self):
        """Stops the member, takes what it leaves, and returns the seconds that this took."""
        began = time.monotonic()
        self.member.process.terminate()
        self.member.process.wait()
        self.messages.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            while True:
                self.receive()
        return time.monotonic() - began

    def start(self):
        """Starts the member with what is held, and returns the seconds until it is ready."""
        began, descriptors = time.monotonic(), [descriptor for _, descriptor in self.held]
        moves = " ".join(f"{nth}<&{descriptor}-" for nth, descriptor in enumerate(descriptors, 3))
        variables = {"NOTIFY_SOCKET": self.path, "FDSTORE": "16", "LISTEN_FDNAMES": ":".join(name for name, _ in self.held)}
        with open(f"{self.member.cluster.folder}/{self.member.name}.log", "ab") as log:
            command = ["/bin/bash", "-c", f'LISTEN_PID=$$ exec "$@" {moves}', "-", *self.command]
            self.member.process = servers.popen(command, env=variables, pass_fds=descriptors, stdout=log, stderr=log)
        self.messages.settimeout(PATIENCE)
        while not self.receive().startswith(b"READY=1"):
            pass
        return time.monotonic() - began


@contextlib.contextmanager
def steady(endpoints, *flags):
    """Runs the load. The dictionary has its results afterwards."""
    command, felt = [os.path.join(servers.ORACLES, "bin", "steady"), f"-endpoints={endpoints}", *flags], {}
    with servers.popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as load:
        assert load.stdout.readline() == "ready\n"
        try:
            yield felt
        except BaseException:
            load.kill()
            raise
        felt.update(json.loads(load.communicate(timeout=2 * PATIENCE)[0]))
