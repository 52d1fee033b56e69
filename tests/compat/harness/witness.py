"""Runs go/witness: etcd's official client against all members of a cluster, and the checkers of what it has seen."""

import json
import os
import subprocess

from harness import retries, servers

PROGRAM = os.path.join(servers.ORACLES, "bin", "witness")


class Witness:
    """Clients that use all members, from `with` to its end. All members have to work again by then."""

    def __init__(self, cluster, *flags):
        self.members, self.path = list(cluster.members), f"{cluster.folder}/history.json"
        endpoints = ",".join(member.endpoint for member in self.members)
        files = [f"-{name}={file}" for name, file in zip(("cacert", "cert", "key"), cluster.certificate or ())]
        self.command = [PROGRAM, f"-endpoints={endpoints}", *files, *flags, "record", self.path]

    def __enter__(self):
        self.process = servers.popen(self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.announce()
        return self

    def __exit__(self, kind, *_):
        if kind:
            # The clients would wait for members that may never recover.
            self.process.kill()
        said, _ = self.process.communicate()
        if kind is retries.RequestTimeout:
            raise RuntimeError("the history was not checked, so a retry could hide a violation")
        if self.process.returncode and not kind:
            raise RuntimeError(f"the clients ended with an error: {said}")

    def announce(self, healthy=(), has_sleeper=False):
        """Says which members form a healthy majority from now on, and whether a member of etcd may stand still."""
        phase = {"Healthy": [self.members.index(member) for member in healthy], "Sleeper": has_sleeper}
        print(json.dumps(phase), file=self.process.stdin, flush=True)
        if (said := self.process.stdout.readline()) != "noted\n":
            raise RuntimeError(f"the clients ended with an error: {said}")

    def history(self):
        with open(self.path, encoding="utf-8") as file:
            return json.load(file)

    def judge(self, excuse=""):
        """Returns the counts of what the checkers have looked at, and their complaints except those that contain `excuse`."""
        done = subprocess.run([PROGRAM, f"-excuse={excuse}", "judge", self.path], capture_output=True, text=True, check=False)
        if not done.stdout.startswith("{"):
            raise RuntimeError(f"the checkers ended with an error: {done.stdout}{done.stderr}")
        verdict = json.loads(done.stdout)
        return verdict["Counts"], verdict["Complaints"]

    def check(self):
        """Returns the counts, and raises an error if there is a complaint."""
        counts, complaints = self.judge()
        if complaints:
            raise RuntimeError("\n".join(["the clients saw what must not be:", *complaints]))
        return counts

    def forge(self):
        """Falsifies the history in many ways, prints what the checkers say, and returns whether they noticed all."""
        return subprocess.run([PROGRAM, "forge", self.path], check=False).returncode == 0
