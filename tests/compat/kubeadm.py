#!/usr/bin/env python3
"""Runs a control plane of one member as kubeadm configures it, and replaces only the binary of its etcd.

An apiserver keeps its objects in a real etcd, over TLS with a certificate of its own. The etcd stops, and the server
under test starts with the same command line on the same data. The apiserver then continues: it finds its objects,
creates, lists, watches and updates. The answers to the kubelet's probes and the progress notifications of watches have
to be those of etcd. In the end etcd's own tools save and restore a snapshot, and a real etcd serves an apiserver from
it.
"""

import os
import signal
import subprocess
import tempfile
import urllib.error
import urllib.request

from harness import cases, servers
from harness.client import VERSIONS, run
from harness.waiting import NeverHappened, until

APISERVER = os.path.join(servers.ORACLES, "bin", "apiserver")
NODE = "control-plane"
# The address of the node itself, besides 127.0.0.1.
ADDRESS = "127.0.0.2"
# The paths that the kubelet of this release and of earlier ones requests, and some others at the same address.
PROBES = (
    "/livez", "/readyz", "/readyz?verbose=1&exclude=data_corruption&exclude=linearizable_read&exclude=non_learner",
    "/readyz/linearizable_read", "/health", "/health?serializable=true", "/health?exclude=NOSPACE&serializable=true",
    "/version", "/v3/kv/range", "/",
)
# The time limit for each step in seconds. No step takes nearly as long.
PATIENCE = 120


class Certificates:
    """One authority and the certificates that it signs, with the names and usages that kubeadm gives them."""

    def __init__(self, folder):
        self.folder = folder
        with open(self.file("openssl.cnf"), "w", encoding="utf-8") as file:
            file.write("[req]\ndistinguished_name = nothing\n[nothing]\n")
        self.make("ca", "/CN=etcd-ca", [], "basicConstraints=critical,CA:TRUE",
                  "keyUsage=critical,digitalSignature,keyEncipherment,keyCertSign", "subjectAltName=DNS:etcd-ca")
        names = f"subjectAltName=DNS:{NODE},DNS:localhost,IP:{ADDRESS},IP:127.0.0.1,IP:::1"
        self.sign("server", f"/CN={NODE}", "serverAuth,clientAuth", names)
        self.sign("peer", f"/CN={NODE}", "serverAuth,clientAuth", names)
        self.sign("client", "/O=kubeadm:cluster-admins/CN=kube-apiserver-etcd-client", "clientAuth")

    def sign(self, name, subject, usage, *extensions):
        authority = ["-CA", self.file("ca.crt"), "-CAkey", self.file("ca.key")]
        self.make(name, subject, authority, "basicConstraints=critical,CA:FALSE",
                  "keyUsage=critical,digitalSignature,keyEncipherment", f"extendedKeyUsage={usage}", *extensions)

    def make(self, name, subject, authority, *extensions):
        extensions = [word for extension in extensions for word in ("-addext", extension)]
        run("openssl", "req", "-config", self.file("openssl.cnf"), "-x509", *authority, "-newkey", "rsa:2048", "-nodes",
            "-days", "30", "-subj", subject, *extensions, "-keyout", self.file(f"{name}.key"), "-out", self.file(f"{name}.crt"))

    def file(self, name):
        return os.path.join(self.folder, name)


class Node:
    """Everything that stays when a binary is replaced: the addresses, the certificates, the data directory, and therefore
    the command line.
    """

    def __init__(self, folder, plain):
        self.folder, self.plain = folder, plain
        self.scheme = "http" if plain else "https"
        self.client, self.peer, self.metrics = (servers.free_port() for _ in range(3))
        self.certificates = None if plain else Certificates(folder)
        self.data = os.path.join(folder, "data")

    def url(self, port, address=ADDRESS):
        return f"{self.scheme}://{address}:{port}"

    def arguments(self, older):
        """Returns the flags that cmd/kubeadm/app/phases/etcd/local.go writes. `older` means before Kubernetes 1.34, for an
        etcd 3.5.
        """
        features = ["--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"]
        if older:
            features = ["--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s"]
        secured = [] if self.plain else [
            f"--cert-file={self.certificates.file('server.crt')}", "--client-cert-auth=true",
            f"--key-file={self.certificates.file('server.key')}", f"--peer-cert-file={self.certificates.file('peer.crt')}",
            "--peer-client-cert-auth=true", f"--peer-key-file={self.certificates.file('peer.key')}",
            f"--peer-trusted-ca-file={self.certificates.file('ca.crt')}", f"--trusted-ca-file={self.certificates.file('ca.crt')}",
        ]
        return [
            f"--advertise-client-urls={self.url(self.client)}", f"--data-dir={self.data}",
            f"--initial-advertise-peer-urls={self.url(self.peer)}", f"--initial-cluster={NODE}={self.url(self.peer)}",
            f"--listen-client-urls={self.url(self.client, '127.0.0.1')},{self.url(self.client)}",
            f"--listen-metrics-urls=http://127.0.0.1:{self.metrics}", f"--listen-peer-urls={self.url(self.peer)}",
            f"--name={NODE}", "--snapshot-count=10000", *features, *secured,
        ]

    def ctl(self):
        """Returns the command of etcdctl with the apiserver's certificate."""
        secured = [] if self.plain else [
            f"--cacert={self.certificates.file('ca.crt')}", f"--cert={self.certificates.file('client.crt')}",
            f"--key={self.certificates.file('client.key')}",
        ]
        return [servers.ETCDCTL, f"--endpoints={self.url(self.client)}", *secured]

    def ask(self, path):
        """Returns the status, the content type and the body from the metrics address, or None if there is no answer."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics}{path}", timeout=10) as answer:
                return answer.status, answer.headers["Content-Type"], answer.read().decode()
        except urllib.error.HTTPError as answer:
            return answer.code, answer.headers["Content-Type"], answer.read().decode()
        except OSError:
            return None


class Etcd:
    """The static pod. It is started, probed until it is ready, and ended with SIGTERM."""

    def __init__(self, node, binary, older=False):
        self.node, self.binary = node, binary
        self.log = os.path.join(node.folder, "log")
        with open(self.log, "wb") as log:
            command = [binary, *node.arguments(older)]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, preexec_fn=servers.die_with_parent)

        def is_ready():
            if self.process.poll() is not None:
                self.fail("has exited")
            return (node.ask("/readyz") or [0])[0] == 200

        try:
            until("its start", is_ready, PATIENCE)
        except NeverHappened:
            self.fail("is not ready")
        self.notices = subprocess.Popen([*node.ctl(), "watch", "nothing", "--progress-notify"], stdout=subprocess.PIPE,
                                        text=True, preexec_fn=servers.die_with_parent)

    def fail(self, why):
        self.process.kill()
        with open(self.log, encoding="utf-8", errors="replace") as log:
            raise RuntimeError(f"{self.binary} {why} (exit code {self.process.poll()}):\n{log.read()[-4000:]}")

    def probes(self):
        return {path: self.node.ask(path) for path in PROBES}

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        if kind:
            self.notices.kill()
            self.process.kill()
            return
        # With kubeadm's flag there is a notification every five seconds. Without it a watch would wait for ten minutes.
        signal.alarm(PATIENCE)
        notice = self.notices.stdout.readline()
        signal.alarm(0)
        self.notices.kill()
        if not notice.startswith("progress notify:"):
            self.fail(f"sends no progress notice, but {notice!r}")
        self.process.terminate()
        if self.process.wait(PATIENCE) != -signal.SIGTERM:
            self.fail("does not end by SIGTERM as etcd does")


class Apiserver:
    """An apiserver and its client, which runs one round of requests after the other (kubernetes/apiserver)."""

    def __init__(self, node):
        secured = [] if node.plain else [
            "-cacert", node.certificates.file("ca.crt"), "-cert", node.certificates.file("client.crt"),
            "-key", node.certificates.file("client.key"),
        ]
        self.folder = tempfile.TemporaryDirectory(prefix="etchd-apiserver-", dir=node.folder)
        self.log = open(os.path.join(self.folder.name, "log"), "w+", encoding="utf-8")
        self.process = subprocess.Popen(
            [APISERVER, "-etcd", node.url(node.client), "-folder", self.folder.name, *secured],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log, text=True, preexec_fn=servers.die_with_parent,
        )

    def round(self, number, where):
        self.process.stdin.write(f"{number}\n")
        self.process.stdin.flush()
        said = self.process.stdout.readline().strip()
        if not said.startswith(f"round {number}:"):
            self.log.seek(0)
            raise RuntimeError(f"an apiserver on {where}: {said}\n{self.log.read()[-4000:]}")
        print(f"{where}: {said}", flush=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.log.close()
        self.folder.cleanup()


def restore(node, file):
    """Restores a snapshot as etcd's manual describes it for Kubernetes. The revisions jump, so that no informer takes old
    objects for new.
    """
    data, node.data = node.data, os.path.join(node.folder, "restored")
    run(VERSIONS["newest"][2], "snapshot", "restore", file, f"--data-dir={node.data}", f"--name={NODE}",
        f"--initial-cluster={NODE}={node.url(node.peer)}", f"--initial-advertise-peer-urls={node.url(node.peer)}",
        "--bump-revision=1000000", "--mark-compacted")
    return data


def story(server, node):
    with Apiserver(node) as apiserver:
        with Etcd(node, servers.ETCD) as etcd:
            apiserver.round(0, "etcd")
            expected = etcd.probes()
            assert all(expected.values()), f"etcd does not respond to every probe: {expected}"
        with Etcd(node, server) as swapped:
            apiserver.round(1, "the same data after the swap")
            if swapped.probes() != expected:
                raise RuntimeError(f"probes are answered with {swapped.probes()}, by etcd with {expected}")
    # This start uses the names of flags that kubeadm wrote before. etcd 3.7 no longer has them.
    with Etcd(node, server, older=not servers.is_etcd(server)), Apiserver(node) as apiserver:
        apiserver.round(2, "a restart, a new apiserver")
        file = os.path.join(node.folder, "snapshot.db")
        run(*node.ctl(), "snapshot", "save", file)
    restore(node, file)
    with Etcd(node, servers.ETCD), Apiserver(node) as apiserver:
        apiserver.round(3, "etcd with the snapshot")


def tls(server):
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder:
        story(server, Node(folder, plain=False))


def plain(server):
    with tempfile.TemporaryDirectory(prefix="etchd-compat-") as folder:
        story(server, Node(folder, plain=True))


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, [tls, plain], options.server, on_request=["plain"])


if __name__ == "__main__":
    main()
