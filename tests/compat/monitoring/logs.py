"""Checks what the log tells an operator.

Changes of the cluster have to be logged as etcd logs them. The other cases have no counterpart in etcd.
"""

import json
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import time

from harness import cases, servers
from harness.certificates import SERVER, Authority
from harness.clusters import EVERYTHING, Cluster
from harness.waiting import PATIENCE, until

# etcd's lines about the members and the version of the cluster.
CHANGES = {"added member", "removed member", "updated member", "promote member", "set initial cluster version"}
OTHER_SERVER = re.compile(r"[0-9a-f]{12,16}|:[0-9]{4,5}\b")


def lines(member):
    """Returns the messages of a member's log with their fields."""
    found = []
    # The last line may not be complete yet.
    for line in member.log().split("\n")[:-1]:
        fields = json.loads(line)
        # etcd says of an updated learner that it is none.
        for name in ("ts", "caller", "updated-remote-peer-is-learner"):
            fields.pop(name, None)
        found.append((fields.pop("msg"), fields))
    return found


def await_line(member, text, count=1):
    def named():
        found = [fields for message, fields in lines(member) if text in message]
        return found if len(found) >= count else None

    return until(f"the line {text!r}", named)


def changes(cluster):
    """Changes the members of a cluster of one, and returns the lines about that without what differs by chance."""
    (first,) = cluster.members

    def has_version():
        with first.open("/version") as response:
            return b"not_decided" not in response.read()

    # Otherwise the line about the version would race with those about the members.
    until("the cluster version", has_version)
    cluster.leave(cluster.join(first.binary, "second"))
    urls = f"--peer-urls=http://127.0.0.1:{servers.free_port()}"
    third = cluster.ctl("member", "add", "third", "--learner", urls).split()[1]
    cluster.ctl("member", "update", third, f"{urls},http://127.0.0.1:{servers.free_port()}")
    cluster.ctl("member", "remove", third)

    until("the last line", lambda: [message for message, _ in lines(first)].count("removed member") > 1)
    return [OTHER_SERVER.sub("?", json.dumps(entry, sort_keys=True)) for entry in lines(first) if entry[0] in CHANGES]


def members(binary):
    with Cluster(servers.ETCD) as cluster:
        theirs = changes(cluster)

    with Cluster(binary) as cluster:
        ours, (member,) = changes(cluster), cluster.members
        assert ours == theirs, "\n".join(["etcd:", *theirs, "etchd:", *ours])

        member.kill()
        before = len(member.log())
        member.again()
        until("the restart", lambda: "ready to serve client requests" in member.log()[before:])
        again = member.log()[before:]
    assert not any(f'"{message}"' in again for message in CHANGES), f"a restart logs old changes again:\n{again}"
    assert "restarting local member" in again


def alarms(binary):
    """An alarm is logged once, and not again by later starts."""
    with Cluster(binary) as cluster:
        member = cluster.members[0]
        number = member.number()
        # AlarmRequest { action: ACTIVATE, memberID, alarm: NOSPACE }
        body = json.dumps({"action": "ACTIVATE", "memberID": str(number), "alarm": "NOSPACE"}).encode()
        for disarms in (True, False):
            member.open("/v3/maintenance/alarm", body).close()
            await_line(member, "alarm raised", 1 if disarms else 2)
            if disarms:
                cluster.ctl("alarm", "disarm")
                await_line(member, "alarm disarmed")
            member.kill()
            member.again()
            cluster.await_leader()
        await_line(member, "still active")
        told = [message for message, _ in lines(member) if "alarm" in message]
        assert told == ["alarm raised", "alarm disarmed", "alarm raised", "an alarm raised before this member started is still active"], told


def try_hints(command, log):
    """Starts a server, runs the commands that it suggests, and returns their number."""
    path = os.path.dirname(servers.ETCDCTL) + os.pathsep + os.environ["PATH"]
    environment = {**os.environ, "PATH": path, "ETCDCTL_COMMAND_TIMEOUT": f"{PATIENCE}s"}

    def has_started():
        assert server.poll() is None, log.read_text()
        return "successfully notified init daemon" in log.read_text()

    with log.open("wb") as file, servers.popen(command, stdout=file, stderr=file) as server:
        try:
            until(f"the start in {log}", has_started)
            hints = [json.loads(line)["msg"] for line in log.read_text().splitlines() if "try it: " in line]
            for message in hints:
                words = ["sh", "-c", message.partition("try it: ")[2]]
                done = subprocess.run(words, env=environment, capture_output=True, text=True, check=False)
                assert done.stdout == "OK\n", f"{message}: {done.stderr}"
        finally:
            server.terminate()
    return len(hints)


def hint(binary):
    """The command in the log works as it is, and comes only at the first start."""
    with tempfile.TemporaryDirectory(prefix="etchd logs ") as folder:
        authority = Authority(folder, "ca")
        own = authority.issue("own", SERVER, self_signed=True)
        flags = {
            "plain": ([], True),
            "proves itself": ([f"--cert-file={own[0]}", f"--key-file={own[1]}"], True),
            "asks for certificates": ([f"--cert-file={own[0]}", f"--key-file={own[1]}", "--client-cert-auth"], False),
            "generated": (["--auto-tls"], True),
        }
        for name, (security, is_given) in flags.items():
            url = f"{'https' if security else 'http'}://127.0.0.1:{servers.free_port()}"
            data, log = os.path.join(folder, name, "data"), pathlib.Path(folder, f"{name}.log")
            command = [binary, f"--data-dir={data}", f"--listen-client-urls={url}", f"--advertise-client-urls={url}",
                       f"--listen-peer-urls=http://127.0.0.1:{servers.free_port()}", *security]  # fmt: skip
            counts = [try_hints(command, log) for _ in range(2)]
            assert counts == [int(is_given), 0], f"{name}: the two starts have {counts} hints"


def certificates(binary):
    """A certificate that ends soon causes a warning and is in the metrics, and so is the one that replaces it."""
    flag, day = "peer-cert-file", 86_400

    def shown():
        with member.open("/metrics") as page:
            found = re.search(rf'etchd_certificate_expiration_timestamp_seconds{{flag="{flag}"}} (\S+)', page.read().decode())
        return (float(found[1]) - time.time()) / day

    with tempfile.TemporaryDirectory(prefix="etchd-logs-") as folder:
        authority = Authority(folder, "ca")
        certificate, key = authority.issue("member", EVERYTHING, days=(-300, 5.5))
        files = [f"--peer-cert-file={certificate}", f"--peer-key-file={key}", f"--peer-trusted-ca-file={authority.certificate}"]
        with Cluster(binary, flags=files) as cluster:
            member = cluster.members[0]
            (warning,) = await_line(member, "a certificate expires soon")
            assert (warning["level"], warning["flag"], warning["days-left"]) == ("warn", flag, 5), warning
            assert 5.4 < shown() < 5.6
            for new, old in zip(authority.issue("next", EVERYTHING, days=(-1, 300)), (certificate, key)):
                shutil.copy(new, old)
            await_line(member, "a renewed certificate is in use")
            until("the new expiry in the metrics", lambda: 299.9 < shown() < 300.1)
            assert len(await_line(member, "a certificate expires soon")) == 1


def refusals(binary):
    """A member whose certificate has ended tries again and again. The logs of both do not repeat that each time."""
    with Cluster(binary, binary, binary, secure=True) as cluster:
        late = cluster.members[2]
        late.kill()
        certificate, key = cluster.authority.issue("late", EVERYTHING, days=(-9, -1))
        late.command += [f"--peer-cert-file={certificate}", f"--peer-key-file={key}"]
        sizes = [len(lines(member)) for member in cluster.members]
        late.again()
        began = time.monotonic()
        await_line(late, "a certificate has expired")

        time.sleep(max(0, began + 10 - time.monotonic()))
        for member, before in zip(cluster.members, sizes):
            told = lines(member)[before:]
            assert len(told) < 60, f"{member.name} has logged {len(told)} lines in 10 s:\n{told[-20:]}"


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, (members, alarms, hint, certificates, refusals), options.server)


if __name__ == "__main__":
    main()
