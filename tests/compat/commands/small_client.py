"""Uses the small client as people use etcdctl, and checks how it and `etchd-backup` reach their servers."""

import base64
import os
import re
import signal
import subprocess
import textwrap

from backup.continuous import QUICK, check_says
from harness import clusters, servers
from harness.backups import Folder, Run, etcdctl, make_key, own_environment, read, run_cases, write
from harness.certificates import CLIENT, SERVER, Authority
from harness.waiting import until


def run(program, line, **variables):
    return subprocess.run(
        [program, *line.split()], env=own_environment(**variables), stdin=subprocess.DEVNULL,
        capture_output=True, text=True, timeout=60, check=False,
    )


def ask(program, line, code=0, **variables):
    """Runs a command that has to end with this code, and returns all that it says."""
    done = run(program, line, **variables)
    assert done.returncode == code, f"{variables}: {done}"
    return done.stdout + done.stderr


class Secure(servers.Server):
    """A server that also listens with TLS at `address`, and advertises only the plain address `advertised`."""

    def __init__(self, options, authority, *flags):
        self.address = f"127.0.0.1:{servers.free_port()}"
        self.advertised = f"http://127.0.0.1:{servers.free_port()}"
        self.files = authority.issue("server", SERVER)
        super().__init__(
            options.server, *QUICK, f"--cert-file={self.files[0]}", f"--key-file={self.files[1]}",
            "--bcrypt-cost=4", f"--advertise-client-urls={self.advertised}", *flags,
            urls=[f"https://{self.address}", self.advertised],
        )

    def enable_users(self):
        for step in ("user add root:word", "user add app:word", "auth enable"):
            etcdctl(self.endpoint, *step.split())


def health(options, folder):
    """Compares a link called etcdctl with the real one."""
    link = f"{folder}/etcdctl"
    os.symlink(options.server, link)

    def run_until(text, program, line):
        return until(f"{text!r} from {program} {line}", lambda: text in (done := run(program, line)).stdout and done)

    def outcome(done):
        lines = [it for it in done.stderr.splitlines() if not it.startswith("{")]
        errors = [re.sub("proposal: (?!Active).*", "", it) for it in lines]
        return done.returncode, re.sub(r"took = [\d.]+[µm]?s", "", done.stdout), errors

    def compare(flags, words="endpoint health", error="", etcdctl_flags="", awaited=""):
        """A command is repeated until it prints `awaited`, because a stall can use up a short timeout."""
        theirs = outcome(run_until(awaited, servers.ETCDCTL, f"{flags} {etcdctl_flags} {words}"))
        for line in (f"{flags} {words}", f"{words} {flags}"):
            own = run_until(awaited, link, line)
            assert outcome(own) == theirs, f"{line}: {own}, but etcdctl: {theirs}"
            assert own.returncode == (1 if error else 0), own
            check_says(own.stderr, error)

    ca = Authority(folder, "ca")
    certificate, key = ca.issue("client", CLIENT)
    with Secure(options, ca, f"--trusted-ca-file={ca.certificate}", "--quota-backend-bytes=50000") as server:
        plain = f"--endpoints {server.endpoint}"
        secure = f"--endpoints={server.address} --cert {certificate} --key={key}"
        nobody = f"--endpoints=127.0.0.1:{servers.free_port()}"
        compare(f"{plain} --dial-timeout 9s --command-timeout=9s -w simple")
        compare(plain, "endpoint health --cluster")
        compare(f"{secure} --cacert {ca.certificate}")
        compare(f"{secure} --insecure-transport=false --insecure-skip-tls-verify")
        # etcdctl retries a failed handshake until its timeout.
        compare(secure, error="unknown authority", etcdctl_flags="--command-timeout=300ms")
        compare(f"{plain} {nobody} --command-timeout=2s", error="connection refused", awaited="is healthy")
        compare(plain.replace("127.0.0.1", ""), "put key value")
        compare(f"{plain} {nobody}", "get k --prefix=True")
        server.enable_users()
        compare(plain, error="user name is empty")
        compare(f"{plain} --user root:wrong", error="invalid user ID or password")
        compare(f"{plain} --user app --password word")
        check_says(ask(link, f"{plain} --user root:word put key {'x' * 60000}", code=1), "database space exceeded")
        compare(f"{plain} --user root:word", error="Active Alarm(s): NOSPACE")
        for line in ("top", "member list", "endpoint status", "endpoint health -w json"):
            check_says(ask(link, f"{plain} {line}", code=1), "etcd's own etcdctl")
    for line, code in (("", 0), ("version", 0), ("--name=a", 1)):
        # A server would stop at this variable, before it listens anywhere.
        check_says(ask(link, line, code, ETCD_SHARDS="wrong"), "minimal client")
    return "the output and the exit codes are those of etcdctl"


def variables(options, folder):
    """Sets variables that etcdctl follows."""
    ca = Authority(folder, "ca")
    with Secure(options, ca) as server:
        plain = f"--endpoints={server.endpoint}"
        ask(options.server, "put key value", ETCDCTL_ENDPOINTS=f'"{server.endpoint}",')
        for setting in ("DISCOVERY_SRV=a.test", "AUTH_JWT_TOKEN=a", "HEX=1", "WRITE_OUT=json", "API=2", "MAX_REQUEST_BYTES=1"):
            name, value = f"ETCDCTL_{setting}".split("=")
            check_says(ask(options.server, f"del key {plain}", 2, **{name: value}), name)
        check_says(ask(options.server, "get key --endpoints=", 2, ETCDCTL_ENDPOINTS=server.endpoint), "no server")
        check_says(ask(options.server, f"del key {plain}", 1, ETCDCTL_INSECURE_TRANSPORT="false"), "TLS")
        check_says(ask(options.server, f"watch key {plain}", 2, ETCDCTL_WATCH_RANGE_END="z"), "use etcdctl")
        check_says(ask(options.backup, f"{plain} run --to {folder}/place", 2, ETCDCTL_DISCOVERY_SRV="a.test"), "SRV")
        check_says(ask(options.server, f"get key {plain}", 1, ETCDCTL_MAX_RECV_BYTES="9"), "response is too large")
        get = f"get key --endpoints https://{server.address}"
        check_says(ask(options.server, get, 1), "unknown authority")
        assert ask(options.server, get, SSL_CERT_FILE=ca.certificate) == "key\nvalue\n"
        ask(options.server, get, SSL_CERT_DIR=os.path.dirname(ca.certificate))
    return "each is followed or refused"


def endpoints(options, folder):
    """Names a learner first, and then a member that hangs."""
    place = Folder(options.backup, f"{folder}/place")
    place.environment["HOME"] = folder
    with clusters.Cluster(options.server, flags=QUICK) as cluster:
        voter = cluster.members[0]
        learner = cluster.join(options.server, "learner", promotes=False)
        # A command that waits for the first one outlasts the patience of this test.
        flags = f"--endpoints={learner.endpoint},{voter.endpoint} --command-timeout=1h"
        with Run(place, [voter.client]) as running:
            for _ in range(2):
                before = running.await_safe()
                assert ask(options.server, f"put key value {flags}") == "OK\n"
                assert running.await_safe() == before + 1, "the put was made once"
                assert ask(options.server, f"del key {flags}") == "1\n"
                undo = ("undo", "--prefix=key", "--revision", before + 1, *flags.split())
                preview = place.ask(*undo, f"--s3-endpoint=http://key:hidden@{voter.endpoint}")
                check_says(preview, f"--s3-endpoint=http://{voter.endpoint}")
                place.ask(*undo, "--yes")
                assert ask(options.server, f"get key {flags}") == "key\nvalue\n"
                learner.process.send_signal(signal.SIGSTOP)
    return "both are passed over"


def secrets(options, folder):
    """Puts secrets where they do not belong."""
    nobody = f"127.0.0.1:{servers.free_port()}"
    for program, line in (
        (options.server, "get key -uroot:hidden"),
        (options.server, "-uroot:hidden get key"),
        (options.server, "top --user root hidden"),
        (options.server, f"get key --endpoints http://root:hidden@{nobody}"),
        (options.backup, "--user=root:hidden list"),
        (options.backup, "run --user root hidden"),
        (options.backup, f"log --from {folder} --identity AGE-SECRET-KEY-hidden"),
    ):
        said = ask(program, line, 2, ETCDCTL_ENDPOINTS=nobody)
        assert "hidden" not in said, said
    certificate, key = Authority(folder, "ca").issue("client", CLIENT)
    for text in (read(key).decode(), base64.b64encode(read(key)).decode()):
        said = ask(options.server, f"get key --endpoints {nobody} --cert {certificate}", 2, ETCDCTL_KEY=text)
        assert "not its contents" in said and text[30:50] not in said, said
    return "no message repeats one"


def credentials(options, folder):
    """Logs in with TLS at a cluster of which one member advertises only a plain address."""
    secure = f"https://127.0.0.1:{servers.free_port()}"
    cluster = clusters.Cluster(options.server, options.server, flags=["--bcrypt-cost=4"])
    first, second = cluster.members
    first.extra += ["--auto-tls", f"--listen-client-urls={first.client},{secure}", f"--advertise-client-urls={secure}"]
    with cluster:
        for step in ("user add root:word", "auth enable"):
            cluster.ctl(*step.split(), endpoints=[first])
        for words in ("top --cluster -w json", "migrate -w json", "endpoint health --cluster"):
            line = f"{words} --user root:word --insecure-skip-tls-verify --endpoints {secure}"
            check_says(ask(options.server, line, 1), "credentials are not sent without TLS")
            ask(options.server, f"{line},{second.client}")
    return "they leave TLS only for an address that was named"


def enable_auth(options, folder):
    with servers.Server(options.server, *QUICK, "--bcrypt-cost=4") as server:
        line, login = f"enable-auth --endpoints {server.endpoint}", ("--user", "root:a: b")
        for wrong in ("", "--user app:word", "--user root:word more", f"--user root:{'x' * 73}"):
            ask(options.server, f"{line} {wrong}", 2)

        ask(options.server, f"{line} --user root", ETCDCTL_PASSWORD="a: b")
        status = etcdctl(server.endpoint, *login, "auth", "status")
        assert "Status: true" in status
        ask(options.server, f"{line} --user root", ETCDCTL_PASSWORD="a: b")
        assert etcdctl(server.endpoint, *login, "auth", "status") == status

        check_says(ask(options.server, f"{line} --user root:other", 1), "invalid user ID or password")

        etcdctl(server.endpoint, *login, "auth", "disable")
        ask(options.server, f"{line} --user root:other")
        assert "Status: true" in etcdctl(server.endpoint, "--user", "root:other", "auth", "status")
    return "it can be repeated, and locks nobody out"


def files(options, folder):
    """Saves files as editors do, and replaces the authority under a running backup."""
    old = Authority(folder, "old")
    new = Authority(folder, "new")
    place = Folder(options.backup, f"{folder}/place")
    recipient = make_key(f"{folder}/identity")
    edited = f"{folder}/edited"

    def forms(path):
        text = read(path).decode()
        encoded = [text.replace("\n", "\r\n").encode(it) for it in ("utf-8-sig", "utf-16", "utf-16-be")]
        return [*encoded, textwrap.indent(text, "    ").encode()]

    cluster = clusters.Cluster(options.server, flags=QUICK)
    member = cluster.members[0]
    secure = f"https://127.0.0.1:{servers.free_port()}"
    issued = {it: it.issue(name, SERVER) for it, name in ((old, "before"), (new, "after"))}
    flags = {it: [f"--cert-file={pair[0]}", f"--key-file={pair[1]}"] for it, pair in issued.items()}
    member.extra += [f"--listen-client-urls={member.client},{secure}", *flags[old]]
    with cluster:
        get = f"get key --endpoints {secure}"
        certificate, key = issued[old]
        check_says(ask(options.server, f"{get} --cacert {key}", 1), "the file is a private key")
        write(edited, forms(key)[-1])
        check_says(ask(options.server, f"{get} --cert {certificate} --key {edited}", 2), "indented")
        for form in forms(old.certificate):
            write(edited, form)
            ask(options.server, f"{get} --cacert {edited}")
        with Run(place, [secure], f"--cacert={edited}", f"--recipient={recipient}") as running:
            running.await_safe()
            write(edited, read(old.certificate)[:100] + b"\n" + read(new.certificate))
            for authority in (new, old):
                member.kill()
                member.command += flags[authority]
                member.again()
                running.await_safe()
    for form in forms(f"{folder}/identity"):
        write(edited, form)
        place.restore("--identity", edited)
    return "each form is read, a new authority counts at once, and a removed one stays"


if __name__ == "__main__":
    run_cases(__doc__, (health, variables, endpoints, secrets, credentials, enable_auth, files))
