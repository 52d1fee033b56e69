#!/usr/bin/env python3
"""Tests clusters whose members find each other by SRV records or by a discovery service.

This needs root, for a network and a resolv.conf of its own.
"""

import json
import os
import shutil
import socket
import struct
import subprocess
import tempfile
import threading

from harness import cases, hosts, servers
from harness.certificates import Authority
from harness.clusters import CHANGE_PAUSE, Cluster, Member
from harness.waiting import PATIENCE, until

NAME_SERVER, DOMAIN = "127.0.0.53", "cluster.test"
A, SRV = 1, 33
TRUNCATED = 0x0200


def name(text):
    return b"".join(bytes([len(label)]) + label.encode() for label in text.split(".") if label) + b"\0"


class Names:
    """A name server (RFC 1035). When a client asks for SRV records by UDP, the answer says that it is too long for UDP."""

    def __init__(self):
        self.records, self.asked = {}, []
        for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
            listener = socket.socket(type=kind)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((NAME_SERVER, 53))
            serve = self.datagrams if kind == socket.SOCK_DGRAM else self.streams
            threading.Thread(target=serve, args=(listener,), daemon=True).start()

    def set(self, kind, owner, *contents):
        self.records[kind, name(owner).lower()] = contents

    def forget_services(self):
        self.records = {key: found for key, found in self.records.items() if key[0] != SRV}

    def answer(self, question, by_stream):
        end = question.index(b"\0", 12) + 1
        owner, kind = question[12:end].lower(), struct.unpack(">H", question[end : end + 2])[0]
        self.asked.append((owner, by_stream))
        found = self.records.get((kind, owner), ())
        is_known = any(owner == known for _, known in self.records)
        flags = 0x8180 | (0 if is_known else 3) | (TRUNCATED if found and kind == SRV and not by_stream else 0)
        if flags & TRUNCATED:
            found = ()
        head = question[:2] + struct.pack(">5H", flags, 1, len(found), 0, 0)
        # Each record has a pointer to the name in the question, the type, the class IN, and a lifetime of a minute.
        records = (b"\xc0\x0c" + struct.pack(">HHIH", kind, 1, 60, len(content)) + content for content in found)
        return head + question[12 : end + 4] + b"".join(records)

    def datagrams(self, listener):
        while True:
            question, sender = listener.recvfrom(4096)
            listener.sendto(self.answer(question, False), sender)

    def streams(self, listener):
        listener.listen()
        while True:
            stream, _ = listener.accept()
            with stream, stream.makefile("rb") as questions:
                question = questions.read(struct.unpack(">H", questions.read(2))[0])
                answer = self.answer(question, True)
                stream.sendall(struct.pack(">H", len(answer)) + answer)


def look_up(folder):
    """Makes this name server the system's one, for this program and for those that it starts."""
    path = os.path.join(folder, "resolv.conf")
    with open(path, "w", encoding="utf-8") as file:
        file.write(f"nameserver {NAME_SERVER}\noptions timeout:2\n")
    hosts.run("mount", "--bind", path, "/etc/resolv.conf")


class ByRecords(Cluster):
    """A cluster whose members know only a domain. `service` is the service name in its SRV records."""

    def __init__(self, names, *binaries, service="_etcd-server", scheme="http", **more):
        super().__init__(*binaries, **more)
        self.names, self.scheme, self.service = names, scheme, service
        names.forget_services()
        self.record()

    def record(self):
        """Gives the name server the records of all members."""
        places = []
        for number, member in enumerate(self.members):
            host, port = f"{member.name}.{DOMAIN}", member.peer.rpartition(":")[2]
            member.peer = f"{self.scheme}://127.0.0.1:{port}"
            self.names.set(A, host, socket.inet_aton("127.0.0.1"))
            places.append(struct.pack(">3H", number, 0, int(port)) + name(host))
        self.names.set(SRV, f"{self.service}._tcp.{DOMAIN}", *places)

    def naming(self, state, members):
        return f"--discovery-srv={DOMAIN}", f"--initial-cluster-state={state}"

    def check(self):
        self.await_members()
        found = json.loads(self.ctl("member", "list", "-w", "json"))["members"]
        urls = sorted((member["name"], *member["peerURLs"]) for member in found)
        expected = [(m.name, f"{self.scheme}://{m.name}.{DOMAIN}:{m.peer.rpartition(':')[2]}") for m in self.members]
        assert urls == expected, f"{urls} instead of {expected}"
        assert not any("the data belongs to a member with a different name" in member.log() for member in self.members)
        self.ctl("put", "key", "value")
        self.check_equal()


class ByService(Cluster):
    """A cluster whose members know only a discovery service and a token."""

    def __init__(self, service, token, *binaries, endpoints=None, **more):
        super().__init__(*binaries, **more)
        self.finding = f"--discovery-token={token}", f"--discovery-endpoints={endpoints or service.members[0].client}"
        service.ctl("put", f"/_etcd/registry/{token}/_config/size", str(len(binaries)))

    def naming(self, state, members):
        return self.finding

    def check(self):
        self.await_members()
        found = json.loads(self.ctl("member", "list", "-w", "json"))["members"]
        assert sorted((m["name"], *m["peerURLs"]) for m in found) == [(m.name, m.peer) for m in self.members], found
        self.ctl("put", "key", "value")
        self.check_equal()


def mixtures(server):
    return (server, server, server), (server, servers.ETCD, servers.ETCD)


def records(server, names):
    """Members find each other by a name server. When they have data they no longer ask it."""
    for binaries in mixtures(server):
        with ByRecords(names, *binaries) as cluster:
            cluster.check()
            names.forget_services()
            for member in cluster.members:
                member.kill()
                member.again()
            cluster.check()


def growth(server, names):
    """A member that joins later finds the others in the same way. It was added by its address."""
    for binary in (servers.ETCD, server):
        with ByRecords(names, server, server) as cluster:
            late = Member(cluster, binary, "m2")
            add = lambda: cluster.ctl("member", "add", late.name, f"--peer-urls={late.peer}", check=False)  # noqa: E731
            until("its addition", add, pause=CHANGE_PAUSE)
            cluster.members.append(late)
            cluster.record()
            late.start("existing", cluster.members)
            until("its start", late.status)
            cluster.check_equal()


def interruptions(server, names):
    """A first start is interrupted when only the log exists."""
    with ByRecords(names, server, server) as cluster:
        late = cluster.members[1]
        late.kill()
        shutil.rmtree(late.data)
        cluster.members[0].kill()
        shutil.rmtree(cluster.members[0].data)
        host, _, port = late.peer.rpartition("/")[2].partition(":")
        with socket.create_server((host, int(port))):
            late.again()
            assert late.process.wait(PATIENCE) == 1 and "address already in use" in late.log(), late.log()
        assert os.listdir(f"{late.data}/member/etchd/raft")
        for member in cluster.members:
            member.again()
        cluster.check()


def suffixes(server, names):
    """The service name of the SRV records has a suffix."""
    with ByRecords(names, server, servers.ETCD, service="_etcd-server-some", flags=["--discovery-srv-name=some"]) as cluster:
        cluster.check()


def domains(server, names):
    """The certificates are for the domain and not for hosts, and an authority of the system has signed them."""
    with tempfile.TemporaryDirectory() as folder:
        authority = Authority(folder, "ca")
        extensions = f"basicConstraints=CA:FALSE\nextendedKeyUsage=serverAuth\nsubjectAltName=DNS:{DOMAIN}"
        files = authority.issue("member", extensions)
        hosts.run("mount", "--bind", authority.certificate, "/etc/ssl/certs/ca-certificates.crt")
        flags = [f"--peer-cert-file={files[0]}", f"--peer-key-file={files[1]}"]
        for binaries in mixtures(server):
            with ByRecords(names, *binaries, service="_etcd-server-ssl", scheme="https", flags=flags) as cluster:
                cluster.check()


def refusals(server, names):
    """Wrong records end the start, with the same message as etcd's."""
    gone = struct.pack(">3H", 0, 0, 2380) + name(f"gone.{DOMAIN}")
    here = struct.pack(">3H", 0, 0, 2381) + name(f"here.{DOMAIN}")
    names.set(A, f"here.{DOMAIN}", socket.inet_aton("127.0.0.1"))
    mistakes = (
        ((), (), "no such host"),
        ((gone,), (), f"lookup gone.{DOMAIN}"),
        ((here,), (), 'cannot find local etcd member \\"m\\" in SRV records'),
        ((here,), ("--initial-advertise-peer-urls=https://127.0.0.1:2381",), "has scheme mismatch with expected peer https://127.0.0.1:2381"),
        ((here,), ("--initial-cluster=m=http://127.0.0.1:2381",), "multiple discovery or bootstrap flags are set"),
    )
    for binary in (servers.ETCD, server):
        for places, flags, words in mistakes:
            names.forget_services()
            if places:
                names.set(SRV, f"_etcd-server._tcp.{DOMAIN}", *places)
            with tempfile.TemporaryDirectory() as folder:
                command = [binary, "--name=m", f"--data-dir={folder}/data", f"--discovery-srv={DOMAIN}", *flags]
                done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
            assert done.returncode == 1 and words in done.stderr, f"{command}: {done.returncode}\n{done.stderr[-3000:]}"


def services(server, _):
    """Members find each other by discovery services of both kinds. A member that comes too late finds the cluster full."""
    for binary in (servers.ETCD, server):
        with Cluster(binary) as service:
            for number, binaries in enumerate(mixtures(server)):
                with ByService(service, f"t{number}", *binaries) as cluster:
                    cluster.check()
                    for member in cluster.members:
                        member.kill()
                    service.members[0].kill()
                    for member in cluster.members:
                        member.again()
                    cluster.check()
                    service.members[0].again()
                    late = Member(cluster, server, "late")
                    late.start("new", ())
                    assert late.process.wait(PATIENCE) == 1 and "discovery: cluster is full" in late.log(), late.log()


def locks(server, _):
    """Discovery services that require a certificate and a user. One of their endpoints is gone."""
    for binary in (servers.ETCD, server):
        with Cluster(binary, secure=True) as service:
            for words in ("user add root:secret", "user grant-role root root", "auth enable"):
                service.ctl(*words.split())
            flags = [f"--discovery-{what}={file}" for what, file in zip(("cacert", "cert", "key"), service.certificate)]
            login = ["--discovery-user=root", "--discovery-password=secret"]
            address = service.members[0].client.removeprefix("https://")
            endpoints = f"https://127.0.0.1:1,{address}"
            with ByService(service, "t", server, server, endpoints=endpoints, flags=[*flags, *login]) as cluster:
                cluster.check()
                late = Member(cluster, server, "late", [*flags, "--discovery-user=root", "--discovery-password=wrong"])
                late.start("new", ())
                assert late.process.wait(PATIENCE) == 1 and "invalid user ID or password" in late.log(), late.log()


CASES = {case.__name__: case for case in (records, growth, interruptions, suffixes, domains, refusals, services, locks)}


def main():
    options = cases.parser(__doc__).parse_args()
    cases.select(options, CASES)

    hosts.confine()
    hosts.run("ip", "link", "set", "lo", "up")
    with tempfile.TemporaryDirectory(prefix="etchd-names-") as folder:
        look_up(folder)
        try:
            cases.run(options, CASES, options.server, Names())
        finally:
            hosts.run("umount", "/etc/resolv.conf")


if __name__ == "__main__":
    main()
