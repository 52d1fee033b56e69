"""The parts of tls.py about settings that would cut a member off: what --check, a takeover and a restart do."""

import os
import subprocess
import tempfile
from pathlib import Path

from harness import servers
from harness.certificates import CLIENT, SERVER, Authority, join
from harness.secure import Tls

BOTH = "basicConstraints=CA:FALSE\nsubjectAltName=IP:127.0.0.1"


def contents(directory):
    return {path: path.is_file() and path.read_bytes() for path in Path(directory).rglob("*")}


def attempt(binary, data, *flags):
    """Runs a server that is expected to exit, and returns its exit code and output. The code is None if it runs on."""
    client, peer = (f"http://127.0.0.1:{servers.free_port()}" for _ in range(2))
    command = servers.template(binary).format(dir=data, client=client, peer=peer, advertise=servers.ADVERTISED)
    try:
        done = subprocess.run([*command.split(), *flags], capture_output=True, text=True, timeout=20, check=False)
    except subprocess.TimeoutExpired:
        return None, ""
    return done.returncode, done.stdout + done.stderr


def takeover(run):
    """Each obstacle fails --check, and a takeover with the data unchanged. Only an unreadable CRL blocks a restart."""
    with tempfile.TemporaryDirectory() as directory:
        server, data = run.options.server, os.path.join(directory, "data")
        ca, stranger = Authority(directory, "ca"), Authority(directory, "stranger")
        good, revoked = ca.issue("good", BOTH), ca.issue("revoked", BOTH)
        listen = f"--listen-peer-urls=https://127.0.0.1:{servers.free_port()}"

        def peer(pair, *more):
            own = [f"--peer-cert-file={pair[0]}", f"--peer-key-file={pair[1]}"]
            return [listen, *own, f"--peer-trusted-ca-file={ca.certificate}", *more]

        cases = {
            "unknown authority": peer(stranger.issue("peer", BOTH)),
            "incompatible key usage": peer(ca.issue("server", SERVER)),
            "SHA-256 or stronger": peer(ca.issue("sha1", BOTH, digest="sha1")),
            "revoked": peer(revoked, f"--peer-crl-file={ca.revoke(revoked[0])}"),
            "https://etcd.1:2380": peer(good, "--initial-advertise-peer-urls=https://etcd.1:2380"),
            "https://etcd.1:2379": ["--advertise-client-urls=https://etcd.1:2379"],
            "--peer-crl-file": peer(good, f"--peer-crl-file={directory}/missing"),
        }
        alone = os.path.join(directory, "alone")
        servers.Server(servers.ETCD, data=alone).stop()
        code, said = attempt(server, alone, *cases["unknown authority"], "--check")
        run.count("--check of a member without peers", code == 0 and "unknown authority" in said, said)
        servers.Server(server, *cases["unknown authority"], data=alone).stop()

        with servers.Server(servers.ETCD, data=data) as etcd:
            learner = "member", "add", "other", "--learner", "--peer-urls=http://127.0.0.1:1"
            subprocess.run([servers.ETCDCTL, f"--endpoints={etcd.endpoint}", *learner], capture_output=True, check=True)
        before = contents(data)
        for cause, flags in cases.items():
            code, said = attempt(server, data, *flags, "--check")
            run.count(f"--check before a takeover: {cause}", code == 1 and cause in said, said)
            code, said = attempt(server, data, *flags)
            is_refused = code == 1 and cause in said.splitlines()[-1] and '"fatal"' not in said
            run.count(f"a takeover: {cause}", is_refused and contents(data) == before, said)
        client = ca.issue("client", CLIENT)
        outgoing = f"--peer-client-cert-file={client[0]}", f"--peer-client-key-file={client[1]}"
        split = peer(ca.issue("split", SERVER), *outgoing)
        code, said = attempt(server, data, *split, "--check")
        run.count("--check with a certificate for each direction", code == 0, said)
        servers.Server(server, *split, data=data).stop()

        flags = cases["unknown authority"]
        code, said = attempt(server, data, *flags, "--check")
        run.count("--check before a restart", code == 1 and "would start, but" in said, said)
        with servers.Server(server, *flags, data=data) as restarted:
            log = Path(restarted.folder, "log").read_text(encoding="utf-8")
            run.count("a restart names the obstacle", "unknown authority" in log, log)

        # Earlier releases started with a CA that Go cannot parse.
        odd = ca.issue("odd", BOTH, key=("ec", "-pkeyopt", "ec_paramgen_curve:secp256k1"))
        bundle = join(os.path.join(directory, "bundle"), ca.certificate, odd[0])
        code, said = attempt(server, data, *peer(good, f"--peer-trusted-ca-file={bundle}"), "--check")
        run.count("--check names an unusable CA", code == 0 and "certificate 2 is not usable as a CA" in said, said)


def crl(run):
    """A CRL in PEM format works. One that cannot be read prevents any start, also beside a configuration file."""
    with tempfile.TemporaryDirectory() as directory:
        files, server = run.files, run.options.server
        ca = Authority(directory, "ca")
        good, revoked = ca.issue("good", CLIENT), ca.issue("revoked", CLIENT)
        pem = ca.revoke(revoked[0]).removesuffix("der") + "pem"
        with Tls(server, files, f"--trusted-ca-file={ca.certificate}", f"--client-crl-file={pem}") as member:
            verdicts = [member.admits(one) for one in (good, revoked)]
            run.count("a CRL in PEM format", verdicts == [True, False], verdicts)

        url, data, config = f"https://127.0.0.1:{servers.free_port()}", f"{directory}/data", Path(directory, "config")
        config.write_text(
            f"data-dir: {data}\nlisten-client-urls: {url}\nadvertise-client-urls: {url}\n"
            f"listen-peer-urls: http://127.0.0.1:{servers.free_port()}\nclient-transport-security:\n"
            f"  cert-file: {files.server[0]}\n  key-file: {files.server[1]}\n  trusted-ca-file: {ca.certificate}\n",
            encoding="utf-8",
        )
        code, said = attempt(server, data, f"--config-file={config}", f"--client-crl-file={ca.certificate}")
        is_refused = code == 1 and "malformed crl" in said and '"fatal"' not in said
        run.count("an unreadable CRL beside a configuration file", is_refused and not os.path.exists(data), said)
