#!/usr/bin/env python3
"""Gives the same certificates, files and flags to a real etcd and to etchd. Both have to accept the same clients.

The table "TLS" of differences.md has the cases in which they differ on purpose.
"""

import contextlib
import functools
import os
import re
import shutil
import socket
import ssl
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor

import tls_load
import tls_preflight
from harness import cases, servers
from harness.certificates import CLIENT, SERVER, forms, join, openssl
from harness.secure import Files, Tls, client_context
from harness.waiting import PATIENCE, NeverHappened, until

# The rows of differences.md that each part has to come across, by the beginnings of their names.
DIFFERING = {"certificates": "RSA of ", "mistaken": "HTTP at "}


class Run:
    """The cases of one run and their results."""

    def __init__(self, options, files):
        self.options, self.files = options, files
        self.differences = dict(known_differences())
        self.met, self.failed, self.passed = set(), [], []

    def compare(self, case, etcd, etchd):
        """Counts a case. The two answers have to be equal, or to differ as the table says."""
        known = self.differences.get(case)
        if known:
            self.met.add(case)
        good = etcd == etchd if not known else re.fullmatch(known[0], etcd) and re.fullmatch(known[1], etchd)
        self.count(case, good, f"etcd {etcd!r}, etchd {etchd!r}")

    def count(self, case, good, what=""):
        if good:
            self.passed.append(case)
        else:
            self.failed.append(f"{case}: {what}")


def known_differences():
    with open(os.path.join(servers.ROOT, "tests", "compat", "differences.md"), encoding="utf-8") as file:
        section = file.read().partition("\n## TLS\n")[2].partition("\n## ")[0]
    for line in section.splitlines():
        cells = [cell.strip().strip("`") for cell in line.strip("|").split(" | ")]
        if line.startswith("|") and not line.startswith("|---") and cells[0] != "case":
            yield cells[0], (cells[1], cells[2])


def both(run, *extra, **more):
    return Tls(servers.ETCD, run.files, *extra, **more), Tls(run.options.server, run.files, *extra, **more)


def certificates_of_clients(run):
    """Every kind of client certificate, with both versions of the protocol."""
    shown = forms(run.files)
    etcd, etchd = both(run, "--client-crl-file", run.files.crl)
    with etcd, etchd:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            for name, certificate in shown.items():
                verdicts = ["in" if server.admits(certificate, version) else "out" for server in (etcd, etchd)]
                run.compare(f"{name}, {version.name[3:].replace('_', '.')}", *verdicts)


def hosts_and_names(run):
    """--client-cert-allowed-hostname, and the certificates that it accepts."""
    names = {
        "its name": "DNS:one.host.example",
        "another name": "DNS:two.host.example",
        "a pattern": "DNS:*.host.example",
        "a pattern of one more": "DNS:*.one.host.example",
        "a pattern of a top domain": "DNS:*.example",
        "its address": "IP:10.0.0.1",
        "its name in capitals": "DNS:ONE.host.example",
        "the same pattern": "DNS:*.Other.example",
        "a host of that pattern": "DNS:one.other.example",
    }
    shown = {name: run.files.ca.issue(name.replace(" ", "-"), f"{CLIENT}\nsubjectAltName={text}") for name, text in names.items()}
    shown["only the common name"] = run.files.ca.issue("one.host.example", CLIENT)
    shown["version 1"] = run.files.ca.issue("old-host", subject="/CN=one.host.example")
    etcd, etchd = both(run, "--client-cert-allowed-hostname=one.host.example,host.example,10.0.0.1,*.other.example")
    with etcd, etchd:
        for name, certificate in shown.items():
            verdicts = ["in" if server.admits(certificate) else "out" for server in (etcd, etchd)]
            run.compare(f"allowed by {name}", *verdicts)


# All cipher suites that Go knows, including weak ones.
SUITES = """
TLS_AES_128_GCM_SHA256 TLS_AES_256_GCM_SHA384 TLS_CHACHA20_POLY1305_SHA256
TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384 TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384 TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305
TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256 TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305 TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA
TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA
TLS_RSA_WITH_RC4_128_SHA TLS_RSA_WITH_3DES_EDE_CBC_SHA TLS_RSA_WITH_AES_128_CBC_SHA TLS_RSA_WITH_AES_256_CBC_SHA
TLS_RSA_WITH_AES_128_CBC_SHA256 TLS_RSA_WITH_AES_128_GCM_SHA256 TLS_RSA_WITH_AES_256_GCM_SHA384
TLS_ECDHE_ECDSA_WITH_RC4_128_SHA TLS_ECDHE_RSA_WITH_RC4_128_SHA TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA
TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256 TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256
""".split()


def suites(run):
    """The versions and cipher suites that clients can use with various flags."""
    # Go's server for HTTP/2 does not start without this cipher suite.
    good = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"
    for name, flags in {
        "no flags": [],
        "all suites": [f"--cipher-suites={','.join(SUITES)}"],
        "one suite": [f"--cipher-suites={good}"],
        "one suite and an old one": [f"--cipher-suites=TLS_RSA_WITH_RC4_128_SHA,{good}"],
        "from 1.3": ["--tls-min-version=TLS1.3"],
        "up to 1.2": ["--tls-max-version=TLS1.2"],
        "only 1.2": ["--tls-min-version=TLS1.2", "--tls-max-version=TLS1.2"],
    }.items():
        etcd, etchd = both(run, *flags)
        with etcd, etchd:
            for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
                answers = []
                for server in (etcd, etchd):
                    is_in = server.admits(run.files.client, version)
                    # Which of several good cipher suites is chosen depends on the processor.
                    is_chosen = is_in and name.startswith("one suite") and version == ssl.TLSVersion.TLSv1_2
                    answers.append(server.cipher[0] if is_chosen else "in" if is_in else "out")
                run.compare(f"{name}, {version.name[3:].replace('_', '.')}", *answers)


def starts(binary, flags, should_exit):
    """Returns the reason why a server does not start, or "starts"."""
    with tempfile.TemporaryDirectory() as folder:
        client, peer = (servers.free_port() for _ in range(2))
        urls = [f"--listen-client-urls=https://127.0.0.1:{client}", f"--advertise-client-urls=https://127.0.0.1:{client}",
                f"--listen-peer-urls=http://127.0.0.1:{peer}", f"--initial-advertise-peer-urls=http://127.0.0.1:{peer}",
                f"--initial-cluster=default=http://127.0.0.1:{peer}", f"--data-dir={folder}/data"]
        command = [binary, *urls, *(flag.replace("{data}", f"{folder}/data") for flag in flags)]
        with open(os.path.join(folder, "log"), "wb") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, preexec_fn=servers.die_with_parent)

        def has_exited():
            return process.poll() is not None

        try:
            serving = "serving client traffic securely"
            until(f"the start of {command}", lambda: has_exited() or serving in open_text(log.name), pause=0.02)
            # etcd logs this line first, and only then finds that a file is wrong.
            with contextlib.suppress(NeverHappened):
                until("its exit", has_exited, 20 if should_exit else 0.5)
            if has_exited():
                return open_text(log.name)

            with socket.create_connection(("127.0.0.1", client), PATIENCE) as plain:
                client_context().wrap_socket(plain).close()
            return "starts"
        finally:
            process.kill()
            process.wait()


def start(run):
    """Flags and files with which a server starts, or refuses to start with a reason."""
    files = run.files
    certificate, key = files.server

    def write(name, text):
        with open(files.path(name), "w", encoding="utf-8") as file:
            file.write(text)
        return files.path(name)

    sec1, pkcs1 = files.path("sec1"), files.path("pkcs1")
    openssl("ec", "-in", key, "-out", sec1)
    rsa, rsa_key = files.ca.issue("rsa-server", SERVER, key=("rsa:2048",))
    openssl("rsa", "-in", rsa_key, "-traditional", "-out", pkcs1)
    parameters = files.path("parameters")
    openssl("ecparam", "-name", "prime256v1", "-out", parameters)
    nonsense, empty, missing = write("nonsense", "nonsense"), write("empty", ""), files.path("missing")
    old = files.ca.issue("old-server")
    late = files.ca.issue("late-server", SERVER, days=(-3, -1))
    good = [f"--cert-file={certificate}", f"--key-file={key}"]
    client_auth = [*good, "--client-cert-auth"]
    variants = (
        ("a pair", good, None),
        ("a key of SEC 1", [good[0], f"--key-file={sec1}"], None),
        ("parameters before the key", [good[0], f"--key-file={join(files.path('with-parameters'), parameters, sec1)}"], None),
        ("a key of PKCS 1", [f"--cert-file={rsa}", f"--key-file={pkcs1}"], None),
        ("both in one file", [f"--{kind}-file={join(files.path('one'), key, certificate)}" for kind in ("cert", "key")], None),
        ("of version 1", [f"--cert-file={old[0]}", f"--key-file={old[1]}"], None),
        ("over", [f"--cert-file={late[0]}", f"--key-file={late[1]}"], None),
        ("no certificate at all", [], "must be provided for client url"),
        ("no key", good[:1], "KeyFile and CertFile must both be present"),
        ("no certificate", good[1:], "KeyFile and CertFile must both be present"),
        ("a certificate that is missing", [f"--cert-file={missing}", good[1]], "no such file or directory"),
        ("a key that is missing", [good[0], f"--key-file={missing}"], "no such file or directory"),
        ("a key of another", [good[0], f"--key-file={files.client[1]}"], "tls: private key does not match public key"),
        ("nonsense", [f"--cert-file={nonsense}", good[1]], "tls: failed to find any PEM data in certificate input"),
        ("an empty key", [good[0], f"--key-file={empty}"], "tls: failed to find any PEM data in key input"),
        ("changed places", [f"--cert-file={key}", f"--key-file={certificate}"], "tls: failed to find certificate PEM data in certificate input"),
        ("authorities that are missing", [*client_auth, f"--trusted-ca-file={missing}"], "no such file or directory"),
        ("no authorities in the file", [*client_auth, f"--trusted-ca-file={nonsense}"], None),
        ("authorities of the system", client_auth, None),
        ("half of a client's pair", [*good, f"--client-cert-file={certificate}"], "ClientKeyFile and ClientCertFile must both be present"),
        ("a client's pair", [*good, f"--client-cert-file={files.client[0]}", f"--client-key-file={files.client[1]}"], None),
        ("a CRL", [*client_auth, f"--client-crl-file={files.crl}"], None),
        ("a suite that nobody knows", [*good, "--cipher-suites=FOO"], r'unexpected TLS cipher suite \\?"FOO'),
        ("suites with 1.3 only", [*good, f"--cipher-suites={SUITES[3]}", "--tls-min-version=TLS1.3"], "cipher suites cannot be configured when only TLS1.3 is enabled"),
        ("a version that nobody knows", [*good, "--tls-min-version=TLS1.1"], "unexpected TLS version"),
        ("versions the wrong way round", [*good, "--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"], "is greater than max version"),
        ("its own", ["--auto-tls"], None),
        ("its own, good for no time", ["--auto-tls", "--self-signed-cert-validity=0"], "selfSignedCertValidity is invalid"),
        ("its own, with others given", ["--auto-tls", *good], None),
        ("metrics", [*good, f"--listen-metrics-urls=https://127.0.0.1:{servers.free_port()}"], None),
        ("no suite that HTTP/2 wants", [*good, "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"], "missing an HTTP/2-required"),
        ("only old suites and 1.2", [*good, "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", "--tls-max-version=TLS1.2"], "missing an HTTP/2-required"),
    )

    def answer(binary, flags, reason):
        said = starts(binary, flags, should_exit=bool(reason))
        found = re.search(reason, said) if reason else None
        return said if said == "starts" else found.group() if found else f"ends: {said[-600:]}"

    with ThreadPoolExecutor(4) as pool:
        for name, *answers in pool.map(
            lambda case: (case[0], *(answer(binary, *case[1:]) for binary in (servers.ETCD, run.options.server))),
            variants,
        ):
            run.compare(f"start with {name}", *answers)


def reload(run):
    """Files that change while the server runs, and sessions that clients resume."""
    files = run.files
    for binary in (servers.ETCD, run.options.server):
        pair = [shutil.copy(file, files.path(f"live-{end}")) for file, end in zip(files.server, ("cert", "key"))]
        listed = shutil.copy(files.ca.revoke(), files.path("live-crl"))
        flags = ["--cert-file", pair[0], "--key-file", pair[1], "--client-crl-file", listed]
        name = f"{os.path.basename(binary)}: "
        with Tls(binary, files, *flags) as server:
            shown = lambda: server.visit(files.client) == "ok" and server.shown  # noqa: E731
            before = open_text(files.server[0])
            run.count(name + "its certificate is shown", shown().split() == before.split())
            new = files.ca.issue("server-2", SERVER)
            for file, place in zip(new, pair):
                shutil.copy(file, place)
            run.count(name + "a new certificate is shown", shown().split() == open_text(new[0]).split())
            for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
                kept = files.ca.issue(f"kept-{version.name}", CLIENT)
                context = client_context(kept, version)
                run.count(name + "comes in", server.visit(context=context) == "ok")
                again = server.visit(context=context, session=server.session)
                run.count(f"{name}a session is resumed, {version.name}", again == "ok" and server.reused, again)
                session = server.session
                shutil.copy(files.ca.revoke(kept[0]), listed)
                is_in = server.admits(context=context, session=session)
                run.count(name + "out with a kept session once revoked", not is_in)
                run.count(name + "and without", not server.admits(kept, version))
                run.count(name + "others come in", server.visit(files.client, version) == "ok")


def open_text(path):
    with open(path, encoding="utf-8") as file:
        return file.read()


def mistaken(run):
    """Clients that use TLS at an address without it, and the reverse."""
    etcd, etchd = both(run, client_auth=False)
    with etcd, etchd:
        for name, says in {
            "HTTP": b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n",
            "gRPC": b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(9),
            "nonsense": b"\x16nonsense that is no record at all" * 10,
        }.items():
            answers = []
            for server in (etcd, etchd):
                with socket.create_connection(server.address.split(":"), PATIENCE) as client:
                    client.sendall(says)
                    try:
                        first = client.recv(100)
                        answers.append("an alert" if first[:1] == b"\x15" else first[:24].decode(errors="replace"))
                    except ConnectionError:
                        answers.append("")
            run.compare(f"{name} at a port with TLS", *answers)
        # Another thread writes the log, a moment later.
        line = "first record does not look like a TLS handshake"
        until(f"{line!r} in the log", lambda: line in open_text(os.path.join(etchd.folder, "log")))
        answers = []
        for server in (etcd, etchd):
            secure, server.address = server.address, server.endpoint
            answers.append("ok" if server.admits() else "ends")
            server.address = secure
        run.compare("TLS at a port without", *answers)


def names(run):
    """etcdctl over TLS, and the common name of a certificate as the name of the user."""
    files = run.files
    etcd, etchd = both(run)
    zoe, nobody = files.ca.issue("zoe", CLIENT), files.ca.issue("nobody", CLIENT)
    with etcd, etchd:
        for certificate, line in (
            (files.client, "put a 1"), (files.client, "get a"), (None, "get a"), (files.client, "user add root:p"),
            (files.client, "user add zoe --no-password"), (files.client, "role add r"), (files.client, "role grant-permission r readwrite b"),
            (files.client, "user grant-role zoe r"), (files.client, "user grant-role root root"), (files.client, "auth enable"),
            (files.client, "get a"), (zoe, "get a"), (zoe, "put b 2"), (zoe, "get b"), (nobody, "get b"), (zoe, "user list"),
            (nobody, "user list"), (nobody, "get b --user root:p"), (zoe, "get a --user root:p"), (zoe, "lock b true"),
        ):
            who = os.path.basename(certificate[0]) if certificate else "without a certificate"
            answers = []
            for server in (etcd, etchd):
                done = server.ctl(*line.split(), certificate=certificate)
                errors = [text for text in done.stderr.splitlines() if text.startswith("Error")]
                # A client that is rejected may notice it in several ways.
                is_out = not certificate and done.returncode and not server.admits()
                answers.append("out" if is_out else done.stdout + "".join(errors))
            run.compare(f"{line}, {who}", *(re.sub(r"/[0-9a-f]{10,}", "/lease", answer) for answer in answers))
        answers = []
        for server in (etcd, etchd):
            command = [servers.ETCDCTL, "--endpoints", f"https://{server.address}", "--cacert", files.ca.certificate]
            command += ["--cert", files.client[0], "--key", files.client[1], "watch", "w"]
            told = files.path("told")
            with open(told, "w", encoding="utf-8") as output:
                watch = subprocess.Popen(command, stdout=output, preexec_fn=servers.die_with_parent)

            def has_event(server=server, told=told):
                server.ctl("put", "w", "x", certificate=files.client).check_returncode()
                return "x" in open_text(told)

            try:
                until("an event of the watch", has_event)
            finally:
                watch.kill()
                watch.wait()
            answers.append(open_text(told)[:8])
        run.compare("watch", *answers)


def metrics(run):
    """The metrics address with TLS requires certificates like the other addresses."""
    for binary in (servers.ETCD, run.options.server):
        name, port = os.path.basename(binary), servers.free_port()
        with Tls(binary, run.files, f"--listen-metrics-urls=https://127.0.0.1:{port}", "--client-crl-file", run.files.crl) as server:
            server.address = f"127.0.0.1:{port}"
            for path in ("/metrics", "/health"):
                run.count(f"{name}: {path} over TLS", server.visit(run.files.client, path=path) == "ok")
            run.count(f"{name}: metrics without a certificate", not server.admits(path="/metrics"))


def members(run):
    """A connection from an address that its certificate does not name is not accepted as a member."""
    forms = {
        "no host": "",
        "its address": "IP:127.0.0.1",
        "another address": "IP:10.0.0.1",
        "its name": "DNS:localhost",
        "another name": "DNS:one.invalid",
        "another address and its name": "IP:10.0.0.1,DNS:localhost",
    }
    shown = {}
    for name, hosts in forms.items():
        shown[name] = run.files.ca.issue(name.replace(" ", "-"), f"{CLIENT}\nsubjectAltName={hosts}" if hosts else CLIENT)
    certificate, key = run.files.server
    for flags in ([], ["--peer-skip-client-san-verification"]):
        ports = [servers.free_port(), servers.free_port()]
        etcd, etchd = (
            Tls(
                binary, run.files, f"--listen-peer-urls=https://127.0.0.1:{port}", "--peer-client-cert-auth", "--peer-cert-file", certificate,
                "--peer-key-file", key, "--peer-trusted-ca-file", run.files.ca.certificate, *flags,
            )
            for binary, port in zip((servers.ETCD, run.options.server), ports)
        )
        with etcd, etchd:
            etcd.address, etchd.address = (f"127.0.0.1:{port}" for port in ports)
            for name, one in shown.items():
                verdicts = ["in" if server.admits(one) else "out" for server in (etcd, etchd)]
                run.compare(f"a member whose certificate names {name}{' (not checked)' if flags else ''}", *verdicts)


PARTS = {
    "silent": tls_load.silent, "certificates": certificates_of_clients, "hosts": hosts_and_names, "members": members, "suites": suites, "start": start, "reload": reload,
    "mistaken": mistaken, "names": names, "metrics": metrics, "sessions": tls_load.sessions, "packets": tls_load.packets,
    "slow": tls_load.slow, "stop": tls_load.stop, "takeover": tls_preflight.takeover, "crl": tls_preflight.crl,
}


def attempt(part, options):
    """Runs one part with certificates of its own, because some parts change them."""
    with tempfile.TemporaryDirectory(prefix="etchd-tls-") as folder:
        run = Run(options, Files(folder))
        try:
            PARTS[part](run)
        finally:
            for failure in run.failed:
                print(failure, flush=True)

    stale = [
        row for row in sorted(run.differences.keys() - run.met)
        if row.startswith(DIFFERING.get(part, ())) or not row.startswith(tuple(DIFFERING.values()))
    ]  # fmt: skip
    assert not run.failed, f"{len(run.failed)} checks failed, and {len(run.passed)} passed"
    assert not stale, f"these rows of differences.md never came up, or belong to no part in DIFFERING: {stale}"
    return f"{len(run.passed)} checks"


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, {part: functools.partial(attempt, part) for part in PARTS}, options)


if __name__ == "__main__":
    main()
