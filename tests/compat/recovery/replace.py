"""Replaces members of etchd and etcd clusters with `etchd member replace`, following its printed instructions."""

import json
import os
import pathlib
import re
import shlex
import subprocess

from harness import cases, servers
from harness.clusters import Cluster, Member
from harness.waiting import PATIENCE, until

FLAGS = ("--heartbeat-interval=50", "--election-timeout=1000", "--bcrypt-cost=4")
# Without the server's own quorum check, only the command can reject a removal. It also saves five seconds per change.
UNCHECKED = (*FLAGS, "--strict-reconfig-check=false")
DONE, FAILED, PENDING = 0, 1, 3


class Operator:
    """Runs the command against a cluster, with a state directory of its own."""

    def __init__(self, binary, cluster):
        self.binary, self.cluster, self.state = binary, cluster, pathlib.Path(cluster.folder, "state")
        cluster.ctl("put", "key", "kept")

    def start(self, name, *flags, via):
        command = [self.binary, "member", "replace", name, "--endpoints", via.endpoint, *self.cluster.client_flags(), *flags]
        environment = {**os.environ, "XDG_STATE_HOME": str(self.state)}
        return servers.popen(command, env=environment, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def run(self, code, text, name, *flags, via):
        with self.start(name, *flags, via=via) as process:
            output = process.communicate(timeout=PATIENCE)[0]
        assert process.returncode == code and text in output, f"{name} {flags}: exit {process.returncode}, {output}"
        return output

    def run_unchanged(self, code, text, name, *flags, via):
        """Runs a command that must leave the membership as it is."""
        before = self.members(via)
        self.run(code, text, name, *flags, via=via)
        assert self.members(via) == before, f"{name} {flags} changed the members"

    def members(self, via):
        """Returns whether each member is a learner, by ID. This needs no quorum."""
        listed = json.loads(self.cluster.ctl("member", "list", "--consistency=s", "-w", "json", endpoints=[via]))
        return {member["ID"]: member.get("isLearner", False) for member in listed["members"]}

    def start_new(self, old, instructions, new=None):
        """Starts the new member with only the printed settings for its identity."""
        old.kill()
        os.rename(old.data, f"{old.data}.old")
        new = new or old
        self.cluster.members[self.cluster.members.index(old)] = new
        settings = [shlex.split(line)[0] for line in re.findall(r"^ +(ETCD_\w+=.*)$", instructions, re.MULTILINE)]
        new.command = [
            "env", *settings, new.binary, f"--data-dir={new.data}", f"--listen-peer-urls={new.peer}",
            f"--listen-client-urls={new.client}", f"--advertise-client-urls={new.client}", *new.extra,
        ]  # fmt: skip
        with open(f"{new.data}.log", "ab") as log:
            new.process = servers.popen(new.command, stdout=log, stderr=log)
        until("the new member", new.status)

    def check(self, before, old_id):
        """Checks that exactly one member has changed, and that all are voters with the data."""
        after = self.members(self.cluster.await_leader())
        assert before.keys() - after.keys() == {old_id} and len(after) == len(before) and not any(after.values()), (before, after)
        for member in self.cluster.members:
            assert until("a read", lambda m=member: self.cluster.ctl("get", "key", endpoints=[m], check=False)) == "key\nkept\n"


def dead_member(binary):
    with Cluster(binary, binary, binary, flags=FLAGS) as cluster:
        operator, old = Operator(binary, cluster), cluster.await_leader()
        via = next(member for member in cluster.members if member is not old)
        before, old_id = operator.members(via), old.number()
        old.kill()
        instructions = operator.run(PENDING, "Added a learner", old.name, via=via)
        assert os.listdir(old.data), "the old data is gone"
        operator.run_unchanged(PENDING, "has not joined yet", old.name, via=via)
        operator.run_unchanged(FAILED, "is unfinished", via.name, f"--id={via.number():x}", via=via)
        operator.start_new(old, instructions)
        operator.run(DONE, "has been replaced", old.name, via=via)
        operator.check(before, old_id)
        operator.run_unchanged(DONE, "was already replaced", old.name, via=via)
        old.kill()
        operator.run_unchanged(FAILED, "was already replaced, but", old.name, via=via)


def rejections(binary):
    with Cluster(binary, binary, binary, flags=UNCHECKED) as cluster:
        operator, via = Operator(binary, cluster), cluster.await_leader()
        old, other = (member for member in cluster.members if member is not via)
        confirmed = f"--id={old.number():x}"
        operator.run_unchanged(FAILED, "no member is named m7; the members are m0, m1, m2", "m7", via=via)
        operator.run_unchanged(FAILED, f"is running. To confirm the replacement, add {confirmed}", old.name, via=via)
        operator.run_unchanged(FAILED, "already uses that peer URL", old.name, confirmed, f"--peer-urls={via.peer}", via=via)
        operator.state.write_text("not a directory")
        operator.run_unchanged(FAILED, "the state file", old.name, confirmed, via=via)
        operator.state.unlink()
        other.kill()
        operator.run_unchanged(FAILED, f"{other.name} does not respond", old.name, confirmed, via=via)


def etcd_leader(binary):
    """The leader moves to another address, with mTLS and users. It is also the only endpoint of the first run."""
    with Cluster(servers.ETCD, servers.ETCD, servers.ETCD, flags=FLAGS, secure=True) as cluster:
        operator = Operator(binary, cluster)
        for words in ("user add root --no-password", "user grant-role root root", "user add zoe:secret", "auth enable"):
            cluster.ctl(*words.split())
        old = cluster.await_leader()
        via, new = next(member for member in cluster.members if member is not old), Member(cluster, servers.ETCD, old.name, FLAGS)
        before, old_id = operator.members(via), old.number()
        flags = f"--id={old_id:x}", f"--peer-urls={new.peer}"
        operator.run_unchanged(FAILED, "root role", old.name, *flags, "--user=zoe:secret", via=via)
        operator.start_new(old, operator.run(PENDING, "Transferred leadership", old.name, *flags, via=old), new)
        operator.run(DONE, "has been replaced", old.name, *flags, via=via)
        operator.check(before, old_id)


def two_members(binary):
    with Cluster(binary, binary, flags=UNCHECKED) as cluster:
        operator, old = Operator(binary, cluster), cluster.await_leader()
        via = next(member for member in cluster.members if member is not old)
        before, old_id = operator.members(via), old.number()
        confirmed = f"--id={old_id:x}"
        operator.start_new(old, operator.run(PENDING, "Transferred leadership", old.name, confirmed, via=via))
        # Promoting a learner that has died would end the quorum.
        old.kill()
        operator.run_unchanged(FAILED, "the new member does not respond", old.name, confirmed, via=via)
        old.again()
        until("the restart", old.status)
        operator.run(DONE, "has been replaced", old.name, confirmed, via=via)
        operator.check(before, old_id)
        confirmed = f"--id={old.number():x}"
        old.kill()
        operator.run_unchanged(FAILED, "quorum", old.name, confirmed, via=via)


def interruptions(binary):
    """A live follower is replaced in a mixed cluster, and the command is killed after each line that it prints."""
    with Cluster(binary, servers.ETCD, binary, flags=UNCHECKED) as cluster:
        operator, (via, _, old) = Operator(binary, cluster), cluster.members
        cluster.let_lead(via)
        before, old_id = operator.members(via), old.number()
        confirmed = f"--id={old_id:x}"

        def interrupt(expected):
            with operator.start(old.name, confirmed, via=via) as process:
                line = next((line for line in process.stdout if not line.startswith("Waiting")), "")
                process.kill()
            assert line.startswith(expected), line

        # Another learner makes the addition fail, so the kill cannot come too late.
        replica = cluster.join(binary, "replica", UNCHECKED, promotes=False)
        cluster.members.remove(replica)
        interrupt("Removed")
        operator.run_unchanged(FAILED, "too many learner", old.name, confirmed, via=via)
        cluster.ctl("member", "remove", f"{replica.number():x}", endpoints=[via])
        replica.kill()
        interrupt("Added")
        operator.start_new(old, operator.run(PENDING, "has not joined yet", old.name, confirmed, via=via))
        interrupt("Promoted")
        operator.run_unchanged(DONE, "replaced. The new member is", old.name, confirmed, via=via)
        operator.check(before, old_id)
        # Another machine has no state file, and must not remove the new member either.
        operator.state = operator.state.with_name("elsewhere")
        operator.run_unchanged(FAILED, "--id does not match", old.name, confirmed, via=via)
        operator.run_unchanged(FAILED, "is running", old.name, via=via)


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, [etcd_leader, dead_member, two_members, interruptions, rejections], options.server)


if __name__ == "__main__":
    main()
