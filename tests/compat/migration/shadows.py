"""Tests a shadow beside real etcd, and follows the commands that `etchd migrate` prints.

The members of etcd have their corruption checks on, so that a shadow which showed a wrong hash would raise an alarm.
The case older_rules needs etcd 3.5.1 as --etcd.
"""

import base64
import contextlib
import itertools
import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
import types
import urllib.error
import urllib.request

import kubeadm
from harness import cases, servers
from harness.clusters import Cluster, Furnished, Writers, field, import_grpc, repeated
from harness.migration import QUICK, Operator, migrate
from harness.waiting import PATIENCE, until
from harness.witness import Witness


def checks(etcd):
    """Returns the flags for all corruption checks that this etcd has."""
    known = subprocess.run([etcd, "--help"], capture_output=True, text=True, check=False)
    known = known.stdout + known.stderr
    if "--feature-gates" in known:
        return ("--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true", "--corrupt-check-time=1s", *QUICK)
    flags = ("initial-corrupt-check", "corrupt-check-time=1s", "compact-hash-check-enabled", "compact-hash-check-time=1s")
    return tuple(f"--experimental-{flag}" for flag in flags if f"--experimental-{flag.partition('=')[0]}" in known)


def add_learner(cluster, binary, flags):
    """Starts a learner, which the cluster's clients do not use."""
    learner = cluster.join(binary, "shadow", flags, promotes=False)
    cluster.members.remove(learner)
    return learner


def comparisons(shadow):
    """Returns the numbers of a shadow's comparisons by their results, from its metrics."""
    try:
        with urllib.request.urlopen(f"{shadow.client}/metrics", timeout=PATIENCE) as answer:
            text = answer.read().decode()
    except OSError:
        text = ""
    found = dict(re.findall(r'^etchd_shadow_comparisons_total\{result="(\w+)"\} (\d+)', text, re.MULTILINE))
    return {result: int(found.get(result, 0)) for result in ("equal", "different", "unknown")}


def compact(cluster):
    revision = json.loads(cluster.ctl("put", "compacted", "x", "-w", "json"))["header"]["revision"]
    cluster.ctl("compact", str(revision))


@contextlib.contextmanager
def robust_traffic(cluster):
    """Sends the traffic of etcd's robustness suite, which also compacts."""
    command = [os.path.join(servers.ORACLES, "bin", "robusttraffic"), *(member.endpoint for member in cluster.members)]
    with servers.popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as traffic:
        yield
        assert int(traffic.communicate(timeout=PATIENCE)[0]) > 100, "it has hardly written"


def check_calm(cluster, term):
    """Checks that there is no alarm and was no election."""
    assert not cluster.ctl("alarm", "list").strip(), cluster.ctl("alarm", "list")
    assert cluster.await_leader().status()["raftTerm"] == term


def post(member, path, message, token=""):
    """Returns the answer of the gateway, which may be an error."""
    request = urllib.request.Request(f"{member.client}/v3/{path}", json.dumps(message).encode(), {"Authorization": token} if token else {})
    try:
        with urllib.request.urlopen(request, timeout=PATIENCE) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        return json.load(error)


def check_refusals(cluster, shadow):
    """Each kind of client gets the refusal after which it asks another member. What a learner serves is served."""
    key = {"key": base64.b64encode(b"early").decode()}
    for path in ("kv/range", "kv/put", "cluster/member/list"):
        response = post(shadow, path, key)
        assert response.get("code") == 14 and "not supported for learner" in response["message"], (path, response)
    assert post(shadow, "kv/range", {**key, "serializable": True})["count"] == "1"
    for _ in range(6):
        cluster.ctl("put", "beside", "x", endpoints=[shadow, *cluster.members])


def agreement(server, etcd):
    """A shadow finds only equal data, also when it is over its quota, killed or cut off. The clients notice none of that."""
    with Cluster(etcd, etcd, etcd, flags=checks(etcd)) as cluster:
        cluster.ctl("put", "early", "x")
        shadow = add_learner(cluster, server, ("--shadow", "--quota-backend-bytes=1", *QUICK))
        term = cluster.await_leader().status()["raftTerm"]

        def finds_equal():
            before = until("its metrics", lambda: shadow.status() and comparisons(shadow))["equal"]
            until("equal data", lambda: comparisons(shadow)["equal"] >= before + 2)

        with robust_traffic(cluster), Witness(cluster, "-lenient", "-every=10ms") as witness:
            witness.announce(healthy=cluster.members)
            finds_equal()
            shadow.kill()
            time.sleep(1)
            shadow.again()
            finds_equal()
            shadow.process.send_signal(signal.SIGSTOP)
            time.sleep(2)
            shadow.process.send_signal(signal.SIGCONT)
            finds_equal()
        # etcd 3.5.1 may announce progress before it has sent the events, with or without a shadow.
        _, complaints = witness.judge(excuse="before it has told of" if etcd == servers.ETCD_OLD else "")
        assert not complaints, complaints
        check_calm(cluster, term)
        found = comparisons(shadow)
        code, said = migrate(server, cluster, "--after=1s", "--allow-older-etcd")
        assert found["different"] == 0 and code == 0 and "leases are equal" in " ".join(said.split()), (found, said)
        assert migrate(server, cluster, "--allow-older-etcd")[0] == 3, "a day has not passed"
        check_refusals(cluster, shadow)
        # The shadow has to take the tokens of this etcd, because it refuses logins.
        for words in ("user add root:secret", "user grant-role root root", "auth enable"):
            cluster.ctl(*words.split())
        code, said = migrate(server, cluster, "--after=1s", "--user=root:secret", "--allow-older-etcd")
        assert code == 0 and "users are equal" in " ".join(said.split()), said
        top = [server, "top", "--cluster", f"--endpoints={cluster.members[0].endpoint}", "--user=root:secret"]
        assert "shadow (learner)" in subprocess.run(top, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout
        shadow.kill()
        return f"{found['equal']} equal, {found['unknown']} without a result"


def shortage(server, etcd):
    """A shadow has too little memory, and then too little disk space. The clients notice neither."""
    with Cluster(etcd, etcd, etcd, flags=checks(etcd)) as cluster:
        shadow = add_learner(cluster, server, ("--shadow", "--memory-bytes=32MiB", *QUICK))
        term = cluster.await_leader().status()["raftTerm"]
        grpc, numbers = import_grpc(), itertools.count()

        def fill(key_bytes, value_bytes, complaint):
            with grpc.insecure_channel(cluster.members[0].endpoint) as channel:
                put = channel.unary_unary("/etcdserverpb.KV/Put")
                while complaint not in shadow.log():
                    number = next(numbers)
                    assert number < 500, f"the shadow has not said {complaint}"
                    key = b"%d" % number + bytes(key_bytes)
                    put(field(1, key) + field(2, bytes(value_bytes)), PATIENCE)
            code, said = migrate(server, cluster, "--after=0s")
            assert code == 1 and complaint in " ".join(said.split()), said

        with Witness(cluster, "-lenient") as witness:
            witness.announce(healthy=cluster.members)
            fill(500_000, 0, "no space in memory")
            shadow.kill()
            # Its data moves to a disk with little room.
            script = 'mount -t tmpfs -o size=$(($(du -sm "$0" | cut -f1) + 60))m tmpfs "$0.new" && cp -a "$0/." "$0.new" && exec "$@"'
            os.mkdir(f"{shadow.data}.new")
            shadow.command = ["unshare", "--mount", "sh", "-c", script, shadow.data, *shadow.command, f"--data-dir={shadow.data}.new"]
            shadow.command.append("--memory-bytes=2GiB")
            shadow.again()
            until("its start", shadow.status)
            fill(0, 1_000_000, "no space on the disk")
        witness.check()
        check_calm(cluster, term)
        shadow.kill()
        return f"no alarm and no failed request beside {next(numbers)} large puts"


def difference(server, etcd):
    """One value is changed on the shadow. It says so everywhere, also after a restart, and the cluster raises no alarm."""
    with Cluster(etcd, etcd, etcd, flags=checks(etcd)) as cluster:
        cluster.ctl("put", "planted", "the right value")
        # The files of etchd have checksums, and the database of etcd has none. So the shadow takes over a learner of etcd.
        shadow = add_learner(cluster, etcd, ())
        shadow.process.terminate()
        shadow.process.wait()
        with open(f"{shadow.data}/member/snap/db", "r+b") as database:
            content = database.read()
            assert b"the right value" in content
            database.seek(0)
            database.write(content.replace(b"the right value", b"the wrong value"))
        term = cluster.await_leader().status()["raftTerm"]
        shadow.command = [server, *shadow.command[1:], "--shadow", "--feature-gates=InitialCorruptCheck=true", *QUICK]
        shadow.again()
        until("the difference", lambda: comparisons(shadow)["different"])
        assert "the shadow's data differs" in shadow.log()
        compact(cluster)
        until("that of a compaction", lambda: comparisons(shadow)["different"] > 1)
        # The data is equal again once the wrong value is gone.
        cluster.ctl("del", "planted")
        # The shadow compares a compaction after half a second, and the next one must not come earlier.
        until("equal data", lambda: comparisons(shadow)["equal"] or compact(cluster), pause=0.7)
        shadow.kill()
        shadow.again()
        until("its start", shadow.status)
        code, said = migrate(server, cluster, "--after=0s", "--write-out=json")
        said = json.loads(said)
        assert code == 1 and said["shadow"]["different"] > 1 and not said["next"] and "Do not migrate" in said["obstacles"][0], said
        assert "found a data mismatch before this restart" in shadow.log()
        check_calm(cluster, term)
        shadow.kill()
        # The flag is refused for the data of a voter, before anything is changed.
        voter = cluster.members[0]
        voter.kill()
        voter.command = [server, *voter.command[1:8], "--initial-cluster-state=existing", "--shadow"]
        voter.again()
        assert voter.process.wait(PATIENCE) == 1 and "belongs to a voting etcd member" in voter.log() and not os.path.exists(f"{voter.data}/imported")
        return "found, remembered, and no alarm"


def older_rules(server, etcd):
    """An etcd before 3.5.28 lets a user write any key in a nested transaction, which etchd refuses. The shadow reports the
    difference, and `etchd migrate` has named the danger before.
    """
    with Cluster(etcd, etcd, etcd, flags=("--bcrypt-cost=4",)) as cluster:
        cluster.ctl("put", "early", "x")
        shadow = add_learner(cluster, server, ("--shadow", "--corrupt-check-time=1s", *QUICK))
        for words in ("user add root:secret", "user grant-role root root", "user add app:secret", "auth enable"):
            cluster.ctl(*words.split())
        until("equal data", lambda: comparisons(shadow)["equal"])
        code, said = migrate(server, cluster, "--after=0s", "--user=root:secret")
        assert code == 1 and "skips permission checks in a nested transaction" in " ".join(said.split()), said
        token = post(cluster.members[0], "auth/authenticate", {"name": "app", "password": "secret"})["token"]
        nested = {"success": [{"request_txn": {"success": [{"request_put": {"key": base64.b64encode(b"nested").decode()}}]}}]}
        assert post(cluster.members[0], "kv/txn", nested, token).get("succeeded")
        cluster.ctl("put", "later", "x", "--user=root:secret")
        until("the difference", lambda: comparisons(shadow)["different"])
        code, said = migrate(server, cluster, "--after=0s", "--user=root:secret", "--allow-older-etcd")
        assert code == 1 and "Do not migrate" in " ".join(said.split()), said
        shadow.kill()
        return "named before, and found by the shadow"


def balancer(server, etcd):
    """`etchd migrate` finds all members behind an address that gives each connection to the next one."""

    def pump(source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(65_536):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    def balance(listener, members):
        with contextlib.suppress(OSError):
            for member in itertools.cycle(members):
                ends = listener.accept()[0], socket.create_connection(("127.0.0.1", int(member.endpoint.rpartition(":")[2])))
                for pair in (ends, ends[::-1]):
                    threading.Thread(target=pump, args=pair, daemon=True).start()

    with Cluster(etcd, etcd, etcd) as cluster, socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=balance, args=(listener, cluster.members), daemon=True).start()
        for _ in cluster.members:
            code, said = migrate(server, cluster, f"--endpoints=127.0.0.1:{listener.getsockname()[1]}")
            assert code == 0, said
        code, said = migrate(server, cluster, f"--endpoints=127.0.0.1:{servers.free_port()}")
        assert code == 1 and "no voter returned a member list" in said and "root" not in said, said
        return "all members are found"


def journey(server, etcd):
    """Goes from three members of etcd to three of etchd and back, with TLS and users, and under load."""
    with Furnished(etcd, etcd, etcd) as cluster:
        cluster.ctl("user", "add", "operator:secret")
        cluster.ctl("user", "grant-role", "operator", "root")
        with Writers(cluster), Witness(cluster, "-lenient") as witness:
            said = Operator(server, etcd, cluster, ("--user=operator",)).travel()
        counts = witness.check()
        cluster.ctl("user", "delete", "operator")
        cluster.check_equal()
        return f"{said}: {json.dumps(counts)}"


def kubernetes(server, etcd):
    """Makes the same journey below a kube-apiserver that creates, lists, watches and updates all the time."""
    with Cluster(etcd, etcd, etcd, flags=checks(etcd), secure=True) as cluster:
        files = dict(zip(("ca.crt", "client.crt", "client.key"), cluster.certificate))
        node = types.SimpleNamespace(
            plain=False, folder=cluster.folder, certificates=types.SimpleNamespace(file=files.get),
            client=",".join(member.client for member in cluster.members), url=lambda urls: urls,
        )
        rounds = iter(range(10_000))
        with kubeadm.Apiserver(node) as apiserver, repeated(lambda: apiserver.round(next(rounds), "a migration")):
            said = Operator(server, etcd, cluster, ()).travel()
        cluster.check_equal()
        return f"{said}, beside {next(rounds)} rounds of the apiserver"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--etcd", type=os.path.abspath, default=servers.ETCD, help="the real etcd (default: newest)")
    options = parser.parse_args()

    on_request = [shortage, older_rules, journey, kubernetes]
    every = [agreement, difference, balancer, *on_request]
    cases.run(options, every, options.server, options.etcd, on_request=[case.__name__ for case in on_request])


if __name__ == "__main__":
    main()
