"""Keeps a long-lived client of all members busy while one member cannot serve, and counts the errors that it sees.

The client is etcd's Go client or, in the cases `kubernetes-*`, a real kube-apiserver. A member that stops, in etcd too, may fail the
request that is in flight there. The Go client has one in flight at a time, so it may see one error for each member that leaves.
"""

import contextlib
import functools
import itertools
import os
import pathlib
import random
import subprocess
import tempfile
import time
import types

import kubeadm
from harness import cases, mounts, servers
from harness.clusters import Cluster, field, repeated
from harness.in_place import run, stop
from harness.restarts import steady
from harness.waiting import PATIENCE, until

# Seconds for which a member stays unable to serve. The Go client reconnects after one second, and again after 1.6.
OUTAGE = 3
FLAGS = ["--snapshot-count=100", "--snapshot-catchup-entries=5"]


@contextlib.contextmanager
def go_client(cluster, errors_max):
    endpoints = ",".join(member.endpoint for member in cluster.members)
    with steady(endpoints, "-rate=50", "-callers=1", *cluster.client_flags()) as seen:
        yield

    errors = seen["Failures"] or []
    assert len(errors) <= errors_max and "the watch has ended" not in errors, f"{len(errors)} errors: {set(errors)}"
    assert seen["Events"] >= seen["Puts"] > 0, seen
    print(f"  {seen['Puts']} puts, {len(errors)} errors, the longest took {max(seen['LongestPutMillis'].values()):.0f} ms")


@contextlib.contextmanager
def apiserver(cluster, _errors_max):
    """Its rounds create, list, watch and update objects, and fail at any error."""
    files = dict(zip(("ca.crt", "client.crt", "client.key"), cluster.certificate, strict=True))
    node = types.SimpleNamespace(
        plain=False, folder=cluster.folder, certificates=types.SimpleNamespace(file=files.get),
        client=",".join(member.client for member in cluster.members), url=lambda urls: urls,
    )  # fmt: skip
    rounds = itertools.count()
    with kubeadm.Apiserver(node) as running, repeated(lambda: running.round(next(rounds), "a bystander")):
        yield


def follower_of(cluster):
    leader = cluster.await_leader()
    return next(member for member in cluster.members if member is not leader)


def write(member, count, size):
    with member.channel() as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        for number in range(count):
            put(field(1, b"filler%d" % (number % 20)) + field(2, random.randbytes(size)), PATIENCE)


def await_condition(member, text):
    """Waits until /readyz names the condition, and lets it last."""

    def is_named():
        try:
            member.open("/readyz", timeout=2).close()
        except OSError as error:
            return hasattr(error, "read") and text in error.read().decode()

    until(f"{text!r} at {member.name}", is_named)
    time.sleep(OUTAGE)


def restart(member, program, wrapper=()):
    member.command[0] = program
    command, member.command = member.command, [*wrapper, *member.command]
    member.again()
    member.command = command


def migration(server, client):
    # Each member's import takes as long as that of a large store.
    slowly = "strace", "-Df", "--seccomp-bpf", "-o/dev/null", "-etrace=fsync", "-einject=fsync:delay_enter=500ms:when=1..10"
    with Cluster(*[servers.ETCD] * 3, secure=True) as cluster, client(cluster, 3):
        for member in cluster.members:
            stop(member)
            restart(member, server, slowly)
            await_condition(member, "being imported")
            until(f"the return of {member.name}", member.status)


def repair(server, client):
    with Cluster(*[server] * 3, flags=FLAGS, secure=True) as cluster, client(cluster, 1):
        # This is more than the leader keeps of its log.
        write(cluster.await_leader(), 800, 50_000)
        cluster.ctl("defrag", endpoints=[member := follower_of(cluster)])
        stop(member)
        max(pathlib.Path(member.data).rglob("*.records"), key=os.path.getsize).write_bytes(b"corrupt")

        # The leader's snapshot cannot reach the member at another port.
        member.command.append(f"--listen-peer-urls=https://127.0.0.1:{servers.free_port()}")
        member.again()
        await_condition(member, "repairing")
        assert "repaired this member" not in member.log()
        member.kill()
        member.command.pop()
        member.again()
        until("the repair", lambda: "repaired this member" in member.log())


def snapshot_install(server, client):
    with Cluster(*[server] * 3, flags=[*FLAGS, "--memory-bytes=96MiB"]) as cluster, client(cluster, 1):
        leader, member = cluster.await_leader(), follower_of(cluster)
        member.kill()
        # The leader keeps its log for a silent member for two election timeouts.
        time.sleep(OUTAGE)
        write(leader, 800, 50_000)
        member.again()
        until("the install", lambda: "installed a snapshot" in member.log() and member.status())


def full_disk(server, client, leads):
    cluster = Cluster(*[server] * 3, flags=FLAGS)
    member = cluster.members[0]
    with tempfile.TemporaryDirectory() as member.folder, mounts.small_disk(member.folder, "size=256m") as is_mounted, cluster:
        if not is_mounted:
            return
        cluster.let_lead(member if leads else cluster.members[1])
        with client(cluster, 1):
            filler = pathlib.Path(member.folder, "filler")
            while "no space" not in " ".join(until("its status", member.status).get("errors", ())):
                subprocess.run(["dd", "if=/dev/zero", f"of={filler}", "bs=1M", "oflag=append", "conv=notrunc"], capture_output=True, check=False)
                cluster.ctl("put", "large", text="x" * 1_000_000, endpoints=cluster.members[1:2], check=False)
            for _ in range(40):
                cluster.ctl("put", "large", text="x" * 1_000_000, endpoints=cluster.members[1:2], check=False)

            await_condition(member, "fallen behind")
            assert not cluster.ctl("snapshot", "save", f"{cluster.folder}/old.db", endpoints=[member], check=False, timeout="1s")
            member.kill()
            member.again()
            await_condition(member, "fallen behind")
            filler.unlink()
            until("its return", lambda: not (member.status() or {"errors": 1}).get("errors"))


def replacement(server, client):
    with Cluster(*[server] * 3) as cluster, client(cluster, 1):
        member = follower_of(cluster)
        cluster.leave(member)
        os.rename(member.data, f"{member.data}.old")

        # The new member has the old addresses, so the client tries it while it is a learner.
        add = "member", "add", member.name, "--learner", f"--peer-urls={member.peer}"
        number = until("the new member", lambda: cluster.ctl(*add, check=False), pause=0.3).split()[1]
        others = list(cluster.members)
        cluster.members.append(member)
        member.start("existing", cluster.members)
        await_condition(member, "learner")
        until("its promotion", lambda: cluster.ctl("member", "promote", number, endpoints=others, check=False), pause=0.3)


def rolling_upgrade(server, client):
    released = servers.released()
    with Cluster(*[released] * 3) as cluster, client(cluster, 6):
        for program, member in itertools.product((server, released), cluster.members):
            stop(member)
            if program == released:
                code, output = run([server, "rollback", "--to", "0.7", "--data-dir", member.data])
                assert code == 0, output
            restart(member, program)
            until(f"the return of {member.name}", member.status)
            time.sleep(1)


def main():
    options = cases.parser(__doc__).parse_args()
    situations = {
        "migration": migration, "repair": repair, "snapshot_install": snapshot_install,
        "full_follower": functools.partial(full_disk, leads=False), "full_leader": functools.partial(full_disk, leads=True),
        "replacement": replacement, "rolling_upgrade": rolling_upgrade,
    }  # fmt: skip
    named = {name: functools.partial(case, client=go_client) for name, case in situations.items()}
    on_request = {f"kubernetes-{case.__name__}": functools.partial(case, client=apiserver) for case in (migration, repair)}
    cases.run(options, named | on_request, options.server, on_request=on_request)


if __name__ == "__main__":
    main()
