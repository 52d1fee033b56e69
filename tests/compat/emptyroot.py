#!/usr/bin/env python3
"""Starts a server in an empty root, as in etcd's official image: only the server and a container's files are there.

scripts/build-static builds such a server. This needs root, for chroot and for port 53. The server's URLs have host
names. One of them is in /etc/hosts, and one is known only to a name server.
"""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
import threading

from harness import cases, servers
from harness.client import run

# An address of its own, so that no other program listens on its port 53.
NAME_SERVER = "127.83.79.1"
IN_HOSTS, IN_DNS = "in-hosts.test", "in-dns.test"


def answer(question):
    """Returns the answer of a name server to a question (RFC 1035). It knows one name, whose address is 127.0.0.1."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in IN_DNS.split(".")) + b"\0"
    end = question.index(b"\0", 12) + 1
    name, kind, rest = question[12:end], question[end:end + 2], question[12:end + 4]
    known = name.lower() == labels
    records = known and kind == b"\0\1"
    header = question[:2] + (b"\x81\x80" if known else b"\x81\x83") + b"\0\1" + (b"\0\1" if records else b"\0\0") + b"\0\0\0\0"
    # The record has a pointer to the name in the question, the type A, the class IN, a lifetime of a minute, and four
    # bytes.
    return header + rest + (b"\xc0\x0c\0\1\0\1\0\0\0\x3c\0\4\x7f\0\0\1" if records else b"")


def serve_names(listener, asked):
    while True:
        question, sender = listener.recvfrom(512)
        asked.append(question)
        listener.sendto(answer(question), sender)


def start(options):
    if os.geteuid() != 0:
        servers.skip("it needs root, for chroot and port 53")
        return "skipped"
    asked = []
    with tempfile.TemporaryDirectory(prefix="etchd-root-") as root, socket.socket(type=socket.SOCK_DGRAM) as listener:
        listener.bind((NAME_SERVER, 53))
        threading.Thread(target=serve_names, args=(listener, asked), daemon=True).start()
        shutil.copy(options.server, os.path.join(root, "etchd"))
        os.mkdir(os.path.join(root, "etc"))
        files = {
            "hosts": f"127.0.0.1 {IN_HOSTS}\n",
            "resolv.conf": f"nameserver {NAME_SERVER}\n",
            # A static server must not load modules of the C library, whatever this file says.
            "nsswitch.conf": "hosts: absent\n",
        }
        for name, text in files.items():
            with open(os.path.join(root, "etc", name), "w", encoding="utf-8") as file:
                file.write(text)
        client, first, second = (servers.free_port() for _ in range(3))
        # At its start the server resolves both lists of URLs to compare them, and fails if a name has no address.
        command = [
            "/etchd", "--name=m", "--data-dir=/data", f"--listen-client-urls=http://127.0.0.1:{client}",
            f"--advertise-client-urls=http://{IN_DNS}:{client}",
            f"--initial-cluster=m=http://{IN_HOSTS}:{first},m=http://{IN_DNS}:{second}",
            f"--initial-advertise-peer-urls=http://127.0.0.1:{first},http://127.0.0.1:{second}",
        ]
        def enter():
            servers.die_with_parent()
            os.chroot(root)
            os.chdir("/")

        with tempfile.TemporaryFile("w+") as log:
            server = subprocess.Popen(command, env={}, stdout=log, stderr=log, preexec_fn=enter)
            try:
                ctl = [servers.ETCDCTL, "--endpoints", f"127.0.0.1:{client}", "--command-timeout=60s", "--dial-timeout=60s"]
                run(*ctl, "put", "key", "in an empty root")
                found = run(*ctl, "get", "key", "--print-value-only").strip()
                server.terminate()
                code = server.wait(60)
            except RuntimeError as error:
                server.kill()
                log.seek(0)
                raise RuntimeError(f"{error}\n{log.read()[-4000:]}") from None
        if found != "in an empty root" or code != -signal.SIGTERM or not asked:
            raise RuntimeError(f"get says {found!r}, the server ended with {code}, {len(asked)} questions to the name server")
    return f"started, resolved names, put and got, after {len(asked)} questions to the name server"


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, [start], options)


if __name__ == "__main__":
    main()
