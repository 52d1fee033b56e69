"""Tests restarts under a supervisor, and the flags --learner-serves, --avoid-leading and --auto-disarm.

The cases `last`, `succession` and `sleepers` rely on timeouts of a few seconds, so they need an idle machine.
"""

import errno
import http.client
import json
import random
import re
import signal
import socket
import subprocess
import time
import urllib.error
import urllib.request

from harness import cases, servers
from harness.clusters import Cluster, repeated
from harness.configs import Config
from harness.restarts import Supervisor, steady
from harness.waiting import PATIENCE, until
from harness.witness import Witness

QUICK = ("--heartbeat-interval=30", "--election-timeout=300")
# With these flags, whatever waits for an election timeout fails its test.
SLOW = ("--election-timeout=20000",)


def page(member, path):
    try:
        with member.open(path) as answer:
            return answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.read().decode()


def is_refused(member):
    with socket.socket() as probe:
        error = probe.connect_ex(("127.0.0.1", int(member.client.rpartition(":")[2])))
    assert error in (0, errno.ECONNREFUSED), errno.errorcode[error]
    return error == errno.ECONNREFUSED


PUTS_PER_SECOND = 500


def await_revision(member, revision):
    def current():
        with member.open("/v3/maintenance/status", b"{}") as response:
            return int(json.load(response)["header"]["revision"])

    until(f"revision {revision:.0f}", lambda: current() >= revision)


def restarts(options):
    """A lone member restarts under load. Nobody is refused, and the port closes when no start follows."""
    for io in ("auto", "epoll"):
        with Cluster(options.server, flags=[f"--io={io}"], config=Config()) as cluster:
            (member,) = cluster.members
            member.command.append(f"--listen-client-urls={member.client},unix://{cluster.folder}/socket")
            supervisor, refused = Supervisor(member), []
            supervisor.stop()
            supervisor.start()
            load = steady(member.endpoint, f"-rate={PUTS_PER_SECOND}")
            with load as felt, repeated(lambda m=member, r=refused: r.append(is_refused(m)) or time.sleep(0.005)):
                began = time.monotonic()
                for _ in range(4):
                    # gRPC repeats a call only once, so the calls that have waited for one restart must not meet the next.
                    await_revision(member, PUTS_PER_SECOND * (time.monotonic() - began + 0.2))
                    supervisor.stop()
                    assert len(supervisor.held) == 2, supervisor.held
                    supervisor.start()
            assert not felt["Failures"] and felt["Events"] == felt["Puts"] > 0 and not any(refused), felt
            subprocess.run([servers.ETCDCTL, f"--endpoints=unix://{cluster.folder}/socket", "get", "a"], check=True)

            # An idle connection gets one more answer, which says that it is the last.
            idle = http.client.HTTPConnection(member.endpoint, timeout=PATIENCE)
            idle.request("GET", "/version")
            idle.getresponse().read()
            member.process.send_signal(signal.SIGSTOP)
            member.process.terminate()
            idle.request("GET", "/version")
            member.process.send_signal(signal.SIGCONT)
            assert idle.getresponse().status == 200
            member.process.wait()
            supervisor.stop()
            assert not is_refused(member)
            supervisor.release()
            # The kernel closes the sockets of an io_uring a moment after their process has ended.
            until("the port to close", lambda member=member: is_refused(member))
    with Cluster(options.server, options.server, flags=QUICK, config=Config()) as cluster:
        supervisor = Supervisor(cluster.members[0])
        supervisor.stop()
        supervisor.start()
        supervisor.stop()
        assert not supervisor.held, "a member of a cluster holds no socket"
    return "no call has failed, and no connection was refused"


def last(options):
    """A leader whose only other voter has stopped waits for no successor."""
    with Cluster(options.server, flags=SLOW) as cluster:
        for member in (cluster.join(options.server, "other", SLOW), cluster.members[0]):
            member.process.terminate()
            # A member that waits takes at least the 5 s that its clients are given.
            assert member.process.wait(4) == -signal.SIGTERM
    return "it has stopped at once"


def succession(options):
    """Requests that wait for a leader begin when one is elected, although nothing else happens on their shards."""
    with Cluster(options.server, flags=SLOW) as cluster:
        asked, frozen = (cluster.join(options.server, name, ("--shards=4", *SLOW)) for name in ("asked", "frozen"))
        # A member that has not applied the last promotion sees no quorum without the leader, and waits for the election timeout.
        for member in (asked, frozen):
            until("a put", lambda member=member: cluster.ctl("put", "k", "v", endpoints=[member], check=False))
        frozen.process.send_signal(signal.SIGSTOP)
        cluster.members[0].kill()
        until("the loss of the leader", lambda: "etcd_server_has_leader 0" in page(asked, "/metrics"))
        # The timeout is shorter than the pause between two searches for stalled connections, which wake each shard.
        clients = [http.client.HTTPConnection(asked.endpoint, timeout=3) for _ in range(4)]
        for client in clients:
            client.request("POST", "/v3/kv/range", b'{"key": "aw=="}', {"Grpc-Metadata-hasleader": "true"})
        time.sleep(0.5)
        frozen.process.send_signal(signal.SIGCONT)
        assert all(client.getresponse().status == 200 for client in clients)
    return "all requests were answered"


def check_serves(cluster, far):
    def there(*words):
        return cluster.ctl(*words, endpoints=[far])

    lease = there("lease", "grant", "3600").split()[1]
    there("put", "key", "one", f"--lease={lease}")
    there("lease", "keep-alive", "--once", lease)
    there("lock", "name", "true")
    assert there("get", "key") == "key\none\n"
    until("its readiness", lambda: page(far, "/readyz") == "ok\n")


def check_goes_stale(cluster, leader, far):
    def open_watch():
        command = [far.binary, "watch", "key", "--rev=1", f"--endpoints={far.endpoint}", *cluster.client_flags()]
        watch = servers.popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        if watch.stdout.readline() == "PUT\n":
            return watch
        # A stall of the machine has made the data too old already.
        error = watch.communicate(timeout=PATIENCE)[1]
        assert re.search("there is no connection available|no leader", error), error
        return None

    until("its readiness", lambda: page(far, "/readyz") == "ok\n")
    watch = until("a watch", open_watch, pause=0.5)
    leader.process.send_signal(signal.SIGSTOP)
    assert "the watch has ended" in watch.communicate(timeout=PATIENCE)[1]

    until("its age", lambda: "too old" in page(far, "/readyz/non_learner"))
    assert float(re.search(r"^etchd_data_age_seconds (.*)", page(far, "/metrics"), re.MULTILINE)[1]) >= 1
    assert cluster.ctl("get", "key", "--consistency=s", endpoints=[far]) == "key\none\n"
    until("the warning", lambda: "older than --learner-max-age" in far.log())

    leader.process.send_signal(signal.SIGCONT)
    until("its return", lambda: page(far, "/readyz") == "ok\n")


def learner(options):
    """A learner serves like a follower, beside etcd and beside etchd. Once stale it says so, and ends its watches."""
    for voter in (servers.ETCD, options.server):
        with Cluster(voter, flags=QUICK) as cluster:
            (leader,) = cluster.members
            # With a short limit, a stall of the machine would end the streams of these requests.
            flags = ("--learner-serves", "--learner-max-age=1h", *QUICK)
            far = cluster.join(options.server, "far", flags, promotes=False)
            check_serves(cluster, far)

            far.kill()
            far.command[far.command.index("--learner-max-age=1h")] = "--learner-max-age=1s"
            far.again()
            until("its restart", far.status)
            check_goes_stale(cluster, leader, far)
    return "it serves, and is never silently stale"


def sleepers(options):
    """Watchers that require no leader leave a stale learner, too, although nothing else happens on their shards."""
    with Cluster(options.server, flags=QUICK) as cluster:
        # The data gets too old long after the leader was lost.
        far = cluster.join(options.server, "far", ("--learner-serves", "--learner-max-age=4s", "--shards=4", *QUICK), promotes=False)
        until("its readiness", lambda: page(far, "/readyz") == "ok\n")
        # A longer timeout would prove nothing, because the search for stalled connections wakes each shard now and then.
        watches = [urllib.request.urlopen(f"{far.client}/v3/watch", b'{"create_request": {"key": "aw=="}}', 8) for _ in range(4)]
        assert all(b'"created":true' in watch.readline() for watch in watches)
        cluster.members[0].process.send_signal(signal.SIGSTOP)
        assert all(b"there is no connection available" in watch.read() for watch in watches)
        cluster.members[0].process.send_signal(signal.SIGCONT)
    return "all watches have ended"


def reluctance(options):
    """A member that avoids leading gives the leadership back."""
    with Cluster(options.server, options.server, flags=QUICK) as cluster:
        weak = cluster.join(options.server, "weak", ("--avoid-leading", *QUICK))
        number = f"{weak.number():x}"

        def has_handed_over():
            if not cluster.ctl("move-leader", number, endpoints=[cluster.await_leader()], check=False):
                return False
            until("another leader", lambda: cluster.await_leader() is not weak)
            # On a busy machine, an ordinary election may have ended its term.
            return "this member has --avoid-leading" in weak.log()

        until("a transfer of the leadership", has_handed_over)
    return "another member leads"


def disarming(options):
    """The alarm NOSPACE ends when a client has made room, and the alarm CORRUPT stays."""
    with Cluster(options.server, flags=["--auto-disarm", "--quota-backend-bytes=1MiB"]) as cluster:
        # Three versions exceed the 90 % of the quota below which the alarm ends, so only the compaction makes room.
        value = "x" * 330_000
        for _ in range(3):
            cluster.ctl("put", "key", text=value)
        cluster.check_rejects("database space exceeded", "put", "key", text=value)

        cluster.ctl("compact", re.search(r'"revision":(\d+)', cluster.ctl("get", "a", "-w", "json"))[1])
        (member,), alarm = cluster.members, b'{"action": "ACTIVATE", "alarm": "CORRUPT", "memberID": "%d"}'
        member.open("/v3/maintenance/alarm", alarm % member.number(), PATIENCE).close()
        assert "NOSPACE" in cluster.ctl("alarm", "list")
        until("its end", lambda: "NOSPACE" not in cluster.ctl("alarm", "list"), pause=1)
        assert "CORRUPT" in cluster.ctl("alarm", "list")
    return "NOSPACE has ended, and CORRUPT has not"


def orphan(options):
    """The leader ends the alarm NOSPACE of a member that was removed, and one whose id no member has ever had."""
    with Cluster(options.server, flags=["--auto-disarm", *QUICK]) as cluster:
        gone = cluster.ctl("member", "add", "gone", "--learner", f"--peer-urls=http://127.0.0.1:{servers.free_port()}").split()[1]
        alarm = b'{"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": "%d"}'
        for request in (alarm % int(gone, 16), alarm % 7):
            cluster.members[0].open("/v3/maintenance/alarm", request, PATIENCE).close()
        cluster.ctl("member", "remove", gone)
        assert "NOSPACE" in cluster.ctl("alarm", "list")
        until("its end", lambda: not cluster.ctl("alarm", "list"), pause=1)
    return "NOSPACE has ended"


def chance(options):
    """Kills, restarts and freezes members with all three flags at random, while the clients of all of them are judged."""
    dice = random.Random(options.seed)
    with Cluster(options.server, options.server, flags=["--auto-disarm"]) as cluster:
        cluster.join(options.server, "weak", ("--avoid-leading", "--auto-disarm"))
        cluster.join(options.server, "far", ("--learner-serves", "--learner-max-age=1s"), promotes=False)
        with Witness(cluster, f"-seed={options.seed}") as witness:
            for _ in range(12):
                member, how = dice.choice(cluster.members), dice.choice((signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP))
                member.process.send_signal(how)
                time.sleep(dice.choice((0.1, 1.5, 3)))
                if how == signal.SIGSTOP:
                    member.process.send_signal(signal.SIGCONT)
                else:
                    member.process.wait()
                    member.again()
                cluster.await_members()
        return str(witness.check())


def main():
    options = cases.parser(__doc__).parse_args()
    every = (restarts, last, succession, learner, sleepers, reluctance, disarming, orphan, chance)
    cases.run(options, every, options, on_request=("last", "succession", "sleepers", "chance"))


if __name__ == "__main__":
    main()
