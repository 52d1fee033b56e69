"""Gives the programs that ask running servers each wrong set of flags for TLS. Their errors have to name the flag that helps.

Usage: remote.py --server PATH
"""

import argparse
import contextlib
import os
import subprocess
import tempfile

from harness import servers
from harness.certificates import CLIENT, Authority

ONLY_ADDRESS = "basicConstraints=CA:FALSE\nextendedKeyUsage=serverAuth,clientAuth\nsubjectAltName=IP:127.0.0.1"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True)
    binary = os.path.abspath(parser.parse_args().server)
    wrong = []
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        ca, other = Authority(folder, "ca"), Authority(folder, "other")
        certificate, key = ca.issue("server", ONLY_ADDRESS)
        flags = [f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={ca.certificate}", "--client-cert-auth"]
        flags += ["--client-cert-allowed-hostname=127.0.0.1", "--heartbeat-interval=10", "--election-timeout=50"]
        trust = f"--cacert={ca.certificate}"
        own, foreign, unnamed = (
            [f"--cert={files[0]}", f"--key={files[1]}"] for files in ((certificate, key), other.issue("a", CLIENT), ca.issue("b", CLIENT))
        )
        for program in (binary, servers.ETCD):
            for version in ("TLS1.2", "TLS1.3"):
                port = servers.free_port()
                secure = f"https://127.0.0.1:{port}"
                plain = stack.enter_context(servers.Server(program, *flags, f"--tls-max-version={version}", urls=[secure])).endpoint
                for endpoint, given, expected in [
                    (secure, [], "pass the CA certificate with --cacert"),
                    (secure, [f"--cacert={other.certificate}"], f"no CA in --cacert {other.certificate}"),
                    (secure, [f"--cacert={folder}/none"], "--cacert: open"),
                    (secure, [trust], "add --cert and --key"),
                    (secure, [trust, *foreign], "rejected --cert"),
                    (secure, [trust, *unnamed], "rejected --cert"),
                    (secure, [trust, own[0], foreign[1]], "--cert and --key: "),
                    (f"https://localhost:{port}", [trust, *own], "only for 127.0.0.1: use a matching host in --endpoints"),
                    (f"127.0.0.1:{port}", [], f"try --endpoints {secure} --cacert FILE"),
                    (f"https://{plain}", [], f"try --endpoints http://{plain}"),
                    (plain, [trust], f"try --endpoints http://{plain}"),
                    (secure, [trust, *own], None),
                ]:
                    for word in ("size", "set", "top") if program == binary else ("top",):
                        command = [binary, word, "--endpoints", endpoint, *given]
                        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
                        said = " ".join((done.stdout + done.stderr).split())
                        if (done.returncode == 0) != (expected is None) or (expected or "") not in said:
                            wrong.append(f"{os.path.basename(program)} with {version}: {' '.join(command[1:])}\n  {said}")
    if wrong:
        raise SystemExit("\n".join(wrong))
    print("remote: each mistake about TLS is answered with the flag that mends it")


if __name__ == "__main__":
    main()
