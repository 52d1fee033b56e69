"""Starts etcd and the server with the same random URLs and TLS settings, and compares whom each port admits.

The settings are flags, variables or a configuration file. Each port is probed in plaintext, and with no, a foreign, a revoked and
several good certificates. A failure is shrunk to the changes that cause it. It needs root, for a network namespace.
"""

import base64
import json
import os
import pathlib
import random
import re
import socket
import ssl
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from harness import cases, mounts, servers
from harness.certificates import Authority, openssl
from harness.waiting import PATIENCE, until

BOTH = "basicConstraints=CA:FALSE\nextendedKeyUsage=serverAuth,clientAuth\nsubjectAltName=IP:127.0.0.1"
NAMES = ("app", "Example, Inc.", "Example")
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"
# Each server has its own ports. These are offsets from its first one.
CLIENT, SECOND, METRICS, PEER = range(4)
# The rows of differences.md in which only one of the two starts, as the other one's message.
ONLY_ETCD_STARTS = re.compile("has no effect|lists only empty names|so every certificate would be rejected")
# A setting's key in a configuration file, if that is not the name of its flag.
SIDE_KEYS = {"cert-allowed-cn": "allowed-cn", "cert-allowed-hostname": "allowed-hostname"}


class Files:
    """The certificates, and the forms in which users save them."""

    def __init__(self, folder):
        self.folder, self.count = pathlib.Path(folder), 0
        self.ca, self.other = Authority(folder, "ca"), Authority(folder, "other")
        self.own = self.ca.issue("own", BOTH)
        self.shown = {
            name: self.ca.issue(f"client{number}", f"{BOTH},DNS:host{number}.example", subject=f"/CN={name}")
            for number, name in enumerate(NAMES)
        }
        self.shown |= {"revoked": self.ca.issue("revoked", BOTH), "foreign": self.other.issue("foreign", BOTH, subject="/CN=app")}
        self.crl = self.ca.revoke(self.shown["revoked"][0])
        self.empty = tempfile.mkdtemp(dir=folder)

    def write(self, text):
        self.count += 1
        (path := self.folder / f"file{self.count}").write_text(text, newline="")
        return str(path)

    def mangle(self, path, dice):
        """Returns the name of a form, and a copy of a PEM file in that form."""
        pem, foreign = pathlib.Path(path).read_text(), pathlib.Path(self.other.certificate).read_text()
        (begin, *body, end), half = pem.splitlines(), foreign[:300] + "\n"
        forms = {
            "CRLF": pem.replace("\n", "\r\n"), "CR": pem.replace("\n", "\r"), "tabs": pem.replace("\n", "\t\n"),
            "spaces": pem.replace("\n", " \n"), "no last newline": pem.strip(), "byte order mark": "\ufeff" + pem,
            "indented": "".join(f"  {line}\n" for line in pem.splitlines()), "comment": f"subject: x\n{pem}# end\n",
            "indented body": "\n ".join([begin, *body]) + f"\n{end}\n", "one line": f"{begin}\n{''.join(body)}\n{end}\n",
            "blank lines": pem.replace("\n", "\n\n"), "header": pem.replace("-----\n", "-----\nComment: x\n\n", 1),
            "half before": half + pem, "half after": pem + half, "twice": pem + pem, "joined": foreign.strip() + pem,
            "commented out": pem + "".join(f"#{line}\n" for line in foreign.splitlines()),
            "indented after": pem + "".join(f" {line}\n" for line in foreign.splitlines()),
            "other label": pem.replace(" CERTIFICATE", " TRUSTED CERTIFICATE").replace(" PRIVATE", " RSA PRIVATE"),
            "other end": pem.replace("END ", "END X"), "empty": "",
            "not a certificate": pem + f"-----BEGIN CERTIFICATE-----\n{base64.b64encode(b'text').decode()}\n-----END CERTIFICATE-----\n",
        }  # fmt: skip
        if "PRIVATE" in begin:
            forms["SEC 1 as PKCS 8"] = openssl("ec", "-in", path).replace(" EC PRIVATE", " PRIVATE")
        name = dice.choice(sorted(forms))
        return name, self.write(forms[name])


def random_change(files, dice):
    """Returns a description, and the settings that differ from mTLS on all ports. None removes a setting."""
    side = dice.choice(("", "peer-"))

    def url(port):
        return f"{dice.choice(('http', 'https'))}://{dice.choice(('127.0.0.1', 'localhost', '0.0.0.0', '[::]'))}:@{port}"

    match dice.choice(("pem", "pem", "pem", "names", "names", "urls", "urls", "trust", "system", "crl", "protocol")):
        case "pem":
            flag, path = dice.choice((("cert-file", files.own[0]), ("key-file", files.own[1]), *[("trusted-ca-file", files.ca.certificate)] * 2))
            name, copy = files.mangle(path, dice)
            return f"{side}{flag}: {name}", {side + flag: copy}
        case "names":
            kind, names = dice.choice((("cn", [*NAMES, ""]), ("hostname", ["host0.example", "HOST1.example", "*.example", ""])))
            change = {f"{side or 'client-'}cert-allowed-{kind}": dice.sample(names, dice.randint(1, 2))}
        case "urls":
            change = dice.choice((
                {"listen-client-urls": url(CLIENT)}, {"listen-client-urls": f"{url(CLIENT)},{url(dice.choice((CLIENT, SECOND)))}"},
                {"listen-client-http-urls": url(SECOND)}, {"listen-metrics-urls": url(METRICS)}, {"listen-peer-urls": url(PEER)},
            ))  # fmt: skip
        case "trust":
            change = dice.choice((
                {f"{side}client-cert-auth": False}, {f"{side}client-cert-auth": False, f"{side}trusted-ca-file": None},
                {f"{side}auto-tls": True}, {f"{side}auto-tls": True, f"{side}cert-file": None, f"{side}key-file": None},
            ))  # fmt: skip
        case "system":
            cas = files.ca, files.other
            change = {f"{side}trusted-ca-file": None, "SSL_CERT_FILE": dice.choice(cas).certificate}
            change["SSL_CERT_DIR"] = dice.choice((files.empty, files.other.folder))
        case "crl":
            change = {f"{side or 'client-'}crl-file": files.crl}
        case _:
            suites = [f"TLS_ECDHE_ECDSA_WITH_{name}" for name in ("AES_128_GCM_SHA256", "AES_256_GCM_SHA384", "CHACHA20_POLY1305")]
            change = dice.choice(({"tls-min-version": "TLS1.3"}, {"tls-max-version": "TLS1.2"}, {"cipher-suites": dice.sample(suites, 1)}))
    return str(change), change


def settings_of(files, changes):
    settings = {"listen-client-urls": f"https://127.0.0.1:@{CLIENT}", "listen-peer-urls": f"https://127.0.0.1:@{PEER}"}
    for side in ("", "peer-"):
        own = {"cert-file": files.own[0], "key-file": files.own[1], "trusted-ca-file": files.ca.certificate, "client-cert-auth": True}
        settings |= {side + name: value for name, value in own.items()}
    for _, change in changes:
        settings |= change
    return {name: value for name, value in settings.items() if value is not None}


def as_file(settings):
    """Arranges flags as etcd's configuration file does. JSON is YAML."""
    file = {"client-transport-security": {}, "peer-transport-security": {}}
    for name, value in settings.items():
        side = "peer" if name.startswith("peer-") else "client"
        key = name.removeprefix("peer-").replace("client-cert-allowed", "cert-allowed")
        if name.endswith("crl-file"):
            file[f"{side.title()}TLSInfo"] = {"CRLFile": value}
        elif key in ("cert-file", "key-file", "trusted-ca-file", "client-cert-auth", "auto-tls", *SIDE_KEYS):
            file[f"{side}-transport-security"][SIDE_KEYS.get(key, key)] = value
        else:
            file[name] = value
    return json.dumps(file)


def command_of(binary, files, settings, form, first_port):
    """Returns the arguments and the variables."""
    peer = f"https://127.0.0.1:{first_port + PEER}"
    settings = {
        name: re.sub(r"@(\d)", lambda offset: str(first_port + int(offset[1])), value) if "urls" in name else value
        for name, value in settings.items()
    } | {
        "name": "m", "data-dir": tempfile.mkdtemp(dir=files.folder), "advertise-client-urls": f"https://127.0.0.1:{first_port}",
        "initial-advertise-peer-urls": peer, "initial-cluster": f"m={peer}", "heartbeat-interval": 5, "election-timeout": 25,
        "unsafe-no-fsync": True,
    }  # fmt: skip
    variables = {name: settings.pop(name) for name in ("SSL_CERT_FILE", "SSL_CERT_DIR") if name in settings}
    if form == "file":
        path = pathlib.Path(settings["data-dir"] + ".yml")
        path.write_text(as_file(settings))
        return [binary, f"--config-file={path}"], variables

    # etcd has this setting only in files.
    settings.pop("client-cert-allowed-cn", None)
    texts = {name: ",".join(value) if isinstance(value, list) else str(value).replace("True", "true") for name, value in settings.items()}
    if servers.is_etcd(binary):
        # A listed difference: etchd trims the names in a flag, and an empty flag restricts nobody.
        texts = {name: text.replace(", ", ",") for name, text in texts.items() if text}
    if form == "flags":
        return [binary, *(f"--{name}={text}" for name, text in texts.items())], variables
    return [binary], variables | {f"ETCD_{name.upper().replace('-', '_')}": text for name, text in texts.items()}


def admits(port, context):
    """True if the port responds to HTTP/1 or to the preface of gRPC. Without a context, the probe is in plaintext."""
    for protocol, request in (("http/1.1", b"GET /nothing HTTP/1.1\r\nHost: localhost\r\n\r\n"), ("h2", PREFACE)):
        try:
            with socket.create_connection(("127.0.0.1", port), PATIENCE) as plain:
                if context:
                    context.set_alpn_protocols([protocol])
                with context.wrap_socket(plain) if context else plain as line:
                    line.sendall(request)
                    response = line.recv(100)
        except OSError:
            continue
        if response.startswith(b"HTTP/1.1 404") or protocol == "h2" and response[3:4] == b"\x04" and not response[0]:
            return True
    return False


def visitors(files):
    def context(pair, version=ssl.TLSVersion.MAXIMUM_SUPPORTED):
        made = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        made.check_hostname, made.verify_mode, made.maximum_version = False, ssl.CERT_NONE, version
        if pair:
            made.load_cert_chain(*pair)
        return made

    shown = {name: context(pair) for name, pair in files.shown.items()}
    return {"plaintext": None, "no certificate": context(None), **shown, "TLS 1.2": context(files.shown["app"], ssl.TLSVersion.TLSv1_2)}


def observe(binary, files, settings, form, first_port):
    """Returns the ports and visitors that a server admits, or its last log lines if it does not start."""
    words, variables = command_of(binary, files, settings, form, first_port)
    with tempfile.NamedTemporaryFile("r", dir=files.folder, errors="replace") as log, open(log.name, "a") as output:
        process = subprocess.Popen(words, env={"PATH": os.environ["PATH"], **variables}, stdout=output, stderr=output)
        try:
            text = pathlib.Path(log.name).read_text
            until("a start or an exit", lambda: process.poll() is not None or re.search("serving client traffic|ready to serve.*address", text()), pause=0.01)
            admitted = {(port, name) for port in range(4) for name, context in visitors(files).items() if admits(first_port + port, context)}
            return admitted if process.poll() is None else "\n".join(text().splitlines()[-2:])
        finally:
            process.kill()
            process.wait()


class Comparison:
    def __init__(self, server, files):
        self.server, self.files, self.next_port, self.started = server, files, 2000, 0

    def difference(self, changes, form):
        settings, self.next_port = settings_of(self.files, changes), 2000 + (self.next_port + 8) % 20_000
        with ThreadPoolExecutor(2) as threads:
            both = (servers.ETCD, self.next_port), (self.server, self.next_port + 4)
            of_etcd, own = threads.map(lambda it: observe(it[0], self.files, settings, form, it[1]), both)

        if isinstance(own, str):
            # A member that admits nobody is as good as one that does not start.
            is_listed = isinstance(of_etcd, str) or not of_etcd or ONLY_ETCD_STARTS.search(own)
            return None if is_listed else f"only etcd starts: {own}"
        if isinstance(of_etcd, str):
            # etcd takes two spellings of one address for two addresses. etchd binds it once, if the schemes agree.
            schemes = {url.partition(":")[0] for url in settings["listen-client-urls"].split(",")}
            return None if "address already in use" in of_etcd and len(schemes) == 1 else f"only etchd starts: {of_etcd}"
        self.started += 1
        return f"only etchd admits {sorted(own - of_etcd)}, only etcd {sorted(of_etcd - own)}" if own != of_etcd else None

    def shrink(self, changes, form):
        for change in list(changes):
            if self.difference(fewer := [other for other in changes if other is not change], form):
                changes = fewer
        return changes


def compare_settings(options):
    dice, end, tried, failures = random.Random(options.seed), time.monotonic() + options.seconds, 0, []
    with tempfile.TemporaryDirectory(prefix="etchd-listeners-") as folder:
        comparison = Comparison(options.server, files := Files(folder))
        while time.monotonic() < end and (options.keep_going or not failures):
            changes = [random_change(files, dice) for _ in range(dice.randint(1, 4))]
            form, tried = dice.choice(("flags", "variables", "file", "file")), tried + 1
            if found := comparison.difference(changes, form):
                changes = comparison.shrink(changes, form)
                failures.append(f"as {form}: {'; '.join(name for name, _ in changes)}: {comparison.difference(changes, form) or found}")

    assert not failures, "\n".join(failures)
    assert comparison.started, "no settings let both servers start"
    return f"{tried} settings, of which {comparison.started} started both servers"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--seconds", type=float, default=30, help="no new settings are tried after this time")
    parser.add_argument("--keep-going", action="store_true", help="report all differences instead of the first")
    options = parser.parse_args()
    cases.select(options, ["settings"])

    mounts.isolate()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    cases.run(options, {"settings": compare_settings}, options)


if __name__ == "__main__":
    main()
