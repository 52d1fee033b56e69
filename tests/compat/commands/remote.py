"""Gives the commands that query a server each wrong set of TLS flags. Their errors have to name the flag that helps."""

import functools
import subprocess
import tempfile

from harness import cases, servers
from harness.certificates import CLIENT, Authority
from harness.waiting import PATIENCE

ONLY_ADDRESS = "basicConstraints=CA:FALSE\nextendedKeyUsage=serverAuth,clientAuth\nsubjectAltName=IP:127.0.0.1"


def check(command, expected):
    """Expects an error with this text, or success if there is none."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    output = " ".join((done.stdout + done.stderr).split())
    assert done.returncode in ((1, 2) if expected else (0,)) and expected in output, f"expected {expected!r}: {done}"


def mistakes(is_etcd, version, binary):
    with tempfile.TemporaryDirectory() as directory:
        ca, other = Authority(directory, "ca"), Authority(directory, "other")
        certificate, key = ca.issue("server", ONLY_ADDRESS)
        trust = f"--cacert={ca.certificate}"
        own, foreign, unnamed = (
            [f"--cert={files[0]}", f"--key={files[1]}"]
            for files in ((certificate, key), other.issue("a", CLIENT), ca.issue("b", CLIENT))
        )

        port = servers.free_port()
        secure = f"https://127.0.0.1:{port}"
        flags = (
            f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={ca.certificate}",
            "--client-cert-auth", "--client-cert-allowed-hostname=127.0.0.1", f"--tls-max-version={version}",
            "--heartbeat-interval=10", "--election-timeout=50",
        )  # fmt: skip
        with servers.Server(servers.ETCD if is_etcd else binary, *flags, urls=[secure]) as server:
            plain = server.endpoint
            for endpoint, given, expected in [
                (secure, [], "pass the CA certificate with --cacert"),
                (secure, [f"--cacert={other.certificate}"], f"no CA in --cacert {other.certificate}"),
                (secure, [f"--cacert={directory}/none"], "--cacert: open"),
                (secure, [trust], "add --cert and --key"),
                (secure, [trust, *foreign], "rejected --cert"),
                (secure, [trust, *unnamed], "rejected --cert"),
                (secure, [trust, own[0], foreign[1]], "--cert and --key: "),
                (f"https://localhost:{port}", [trust, *own], "only for 127.0.0.1: use a matching host in --endpoints"),
                (f"127.0.0.1:{port}", [], f"try --endpoints {secure} --cacert FILE"),
                (f"https://{plain}", [], f"try --endpoints http://{plain}"),
                (plain, [trust], f"try --endpoints http://{plain}"),
                (secure, [trust, *own], ""),
            ]:
                for word in ("top",) if is_etcd else ("size", "set", "top"):
                    check([binary, word, "--endpoints", endpoint, *given], expected)


def main():
    options = cases.parser(__doc__).parse_args()
    named = {
        f"{server}-{version}": functools.partial(mistakes, server == "etcd", version)
        for server in ("etchd", "etcd")
        for version in ("TLS1.2", "TLS1.3")
    }
    cases.run(options, named, options.server)


if __name__ == "__main__":
    main()
