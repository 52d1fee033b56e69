"""Runs `etchd migrate`, and carries out the commands that it prints."""

import os
import re
import shlex
import subprocess

from harness import servers
from harness.client import VERSIONS
from harness.clusters import Member
from harness.in_place import stop
from harness.waiting import PATIENCE, NeverHappened, until

# The flags of a shadow that compares every compaction after half a second.
QUICK = ("--compact-hash-check-time=1s",)


def migrate(server, cluster, *words, env=None):
    """Returns the exit code and the output."""
    files = [f"--{flag}={file}" for flag, file in zip(("cacert", "cert", "key"), cluster.certificate or ())]
    endpoints = ",".join(member.endpoint for member in cluster.members)
    command = [server, "migrate", f"--endpoints={endpoints}", *files, *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False, env=env)
    return done.returncode, done.stdout + done.stderr


class Operator:
    """Does what `etchd migrate` prints, and nothing else. It knows the flags of the members, and how to stop them."""

    def __init__(self, server, etcd, cluster, flags):
        self.server, self.cluster, self.flags = server, cluster, flags
        self.shadow = Member(cluster, server, "shadow", QUICK)
        self.machines = {member.name: (member, member.command[1:]) for member in cluster.members}
        self.machines["shadow"] = (self.shadow, self.shadow.extra)
        programs = os.path.join(cluster.folder, "bin")
        os.mkdir(programs)
        for name, program in (("etchd", server), ("etcd", etcd), ("etcdctl", servers.ETCDCTL), ("etcdutl", VERSIONS["newest"][2])):
            os.symlink(os.path.abspath(program), os.path.join(programs, name))
        self.env = {"PATH": f"{programs}:{os.environ['PATH']}", "PEER_URL": self.shadow.peer, "CLIENT_URL": self.shadow.client}
        self.env["VERSION"] = subprocess.check_output([etcd, "--version"], text=True).split()[2]
        if flags:
            self.env["ETCDCTL_PASSWORD"] = "secret"

    def follow(self, words, settled):
        """Takes one step after the other, and returns their number. Calls `settled` when the cluster has come to rest after a step."""
        steps = 0
        while "\ndone " not in (said := self.next_step(words)):
            machine = None
            for line in said.partition("\n\n")[2].replace("\\\n", "").splitlines():
                if place := re.fullmatch(r"  # (?:Here|On the machine of (.*)):", line):
                    machine = place[1]
                elif line == "  # Stop the server.":
                    stop(self.machines[machine][0])
                elif line.strip() and not line.startswith("  #"):
                    self.carry_out(machine, line)
            steps += 1
            assert steps < 20, said
            self.next_step(words)
            settled()
        return steps

    def next_step(self, words):
        said = ""

        def names_step():
            nonlocal said
            code, said = migrate(self.server, self.cluster, "--after=0s", *self.flags, *words, env=self.env)
            return code == 0

        try:
            until("`etchd migrate` to name a step", names_step, pause=0.3)
        except NeverHappened as error:
            error.add_note(said)
            raise
        return said

    def carry_out(self, machine, line):
        member, flags = self.machines.get(machine, (None, ()))
        env = {**self.env, "FLAGS": " ".join(flags), "DATA_DIR": member.data if member else ""}
        words = shlex.split(line)
        if words[0] in ("etcd", "etchd") and words[1] not in ("--check", "rollback"):
            settings = [f"{name}={value}" for name, value in env.items() if name != "ETCDCTL_PASSWORD"]
            member.command = ["env", "--chdir", self.cluster.folder, *settings, "sh", "-c", f"exec {line}"]
            return member.again()
        # etcdctl gives a login two seconds, which bcrypt can exceed on a busy machine.
        env["ETCDCTL_DIAL_TIMEOUT"] = "20s"

        def succeeds():
            done = subprocess.run(
                ["sh", "-c", line], cwd=self.cluster.folder, env=env, capture_output=True, text=True, timeout=PATIENCE, check=False
            )
            # The steps name the errors after which a command has to be repeated.
            if done.returncode and not re.search("unhealthy cluster|in sync with leader", done.stderr):
                raise RuntimeError(f"{line}\n{done.stdout}{done.stderr}")
            return done.returncode == 0

        return until(line, succeeds, pause=0.5)

    def travel(self, settled=lambda: None):
        """Goes to etchd and back, and checks which program each member runs."""
        counts = []
        for words, program in (((), "etchd"), (("--back",), "etcd")):
            counts.append(self.follow(words, settled))
            running = {os.path.basename(os.readlink(f"/proc/{member.process.pid}/exe")) for member in self.cluster.members}
            assert running == {os.path.basename(os.path.realpath(f"{self.cluster.folder}/bin/{program}"))}, running
        assert self.shadow.process.wait(PATIENCE) == 0 and "the data matches" in self.shadow.log()
        return f"{counts[0]} steps there and {counts[1]} back"
