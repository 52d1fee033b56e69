"""Checks what the log tells an operator.

Usage: logs.py --server PATH [--only NAME[,NAME]...]

Changes of the cluster have to be logged as etcd logs them. The other cases have no counterpart in etcd.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request

from harness import servers
from harness.certificates import SERVER, Authority
from harness.clusters import EVERYTHING, Cluster
from harness.waiting import PATIENCE, until

# etcd's lines about the members and the version of the cluster.
CHANGES = {"added member", "removed member", "updated member", "promote member", "set initial cluster version"}
OTHER_SERVER = re.compile(r"[0-9a-f]{12,16}|:[0-9]{4,5}\b")


def lines(member):
    """Returns the messages of a member's log with their fields."""
    found = []
    for line in member.log().splitlines():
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


def changes(binary):
    """Changes the members of a cluster, restarts it, and returns the lines about it without what differs by chance."""
    with Cluster(binary) as cluster:
        first = cluster.members[0]
        cluster.leave(cluster.join(binary, "second"))
        urls = f"--peer-urls=http://127.0.0.1:{servers.free_port()}"
        third = cluster.ctl("member", "add", "third", "--learner", urls).split()[1]
        cluster.ctl("member", "update", third, "--peer-urls=http://127.0.0.1:10001,http://127.0.0.1:10002")
        cluster.ctl("member", "remove", third)
        found = [entry for entry in lines(first) if entry[0] in CHANGES]
        first.kill()
        before = len(first.log())
        first.again()
        cluster.await_leader()
        again = first.log()[before:]
    return [OTHER_SERVER.sub("?", json.dumps(entry, sort_keys=True)) for entry in found], again


def members(binary):
    (theirs, _), (ours, again) = changes(servers.ETCD), changes(binary)
    assert ours == theirs, "\n".join(["etcd:", *theirs, "etchd:", *ours])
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
            urllib.request.urlopen(f"{member.client}/v3/maintenance/alarm", data=body, timeout=PATIENCE).close()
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
            data, log = os.path.join(folder, name, "data"), os.path.join(folder, f"{name}.log")
            command = [binary, f"--data-dir={data}", f"--listen-client-urls={url}", f"--advertise-client-urls={url}",
                       f"--listen-peer-urls=http://127.0.0.1:{servers.free_port()}", *security]  # fmt: skip
            for start in range(2):
                with open(log, "wb") as file:
                    server = servers.popen(command, stdout=file, stderr=file)
                end = time.monotonic() + PATIENCE
                text = ""
                while "successfully notified init daemon" not in text:
                    assert time.monotonic() < end and server.poll() is None, f"{name}: no start:\n{text}"
                    time.sleep(0.05)
                    with open(log, encoding="utf-8") as file:
                        text = file.read()
                hints = [json.loads(line)["msg"] for line in text.splitlines() if "try it: " in line]
                assert len(hints) == int(is_given and start == 0), f"{name}, start {start}: {hints}"
                for told in hints:
                    path = os.path.dirname(servers.ETCDCTL) + os.pathsep + os.environ["PATH"]
                    words = ["sh", "-c", told.partition("try it: ")[2]]
                    done = subprocess.run(words, env={**os.environ, "PATH": path}, capture_output=True, text=True, check=False)
                    assert done.stdout == "OK\n", f"{name}: {told}: {done.stderr}"
                server.terminate()
                server.wait()


def certificates(binary):
    """A certificate that ends soon causes a warning and is in the metrics, and so is the one that replaces it."""
    flag, day = "peer-cert-file", 86_400

    def shown():
        with urllib.request.urlopen(f"{member.client}/metrics", timeout=PATIENCE) as page:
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
            assert 299.9 < shown() < 300.1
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
        time.sleep(10)
        for member, before in zip(cluster.members, sizes):
            told = lines(member)[before:]
            assert len(told) < 60, f"{member.name} has logged {len(told)} lines in 10 s:\n{told[-20:]}"
        assert any("a certificate has expired" in message for message, _ in lines(late))


CASES = {case.__name__: case for case in (members, alarms, hint, certificates, refusals)}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True)
    parser.add_argument("--only", help="only these cases: " + ", ".join(CASES))
    options = parser.parse_args()
    failed = 0
    for name in options.only.split(",") if options.only else CASES:
        try:
            CASES[name](os.path.abspath(options.server))
            print(f"ok      {name}", flush=True)
        except (AssertionError, RuntimeError) as error:
            failed += 1
            print(f"FAILED  {name}: {error}", flush=True)
    print(f"logs: {failed} failed" if failed else "logs: ok")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
