"""Runs two PostgreSQL servers with Patroni, which chooses their leader through the server's JSON gateway.

Authentication is on, and Patroni has a user that may only touch its own keys. In the case `failover`, the leader
is switched over and killed while a client writes, and the server is killed and restarted. Each row that was
acknowledged has to survive.

In the case `migration`, a cluster of etcd goes to etchd and back below Patroni, and its voters are restarted beside the
shadow. PostgreSQL's leader has to stay the same.
"""

import functools
import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from unittest import mock

from harness import cases, clusters, servers, waiting
from harness.migration import Operator

FOLDER = os.path.join(servers.ORACLES, "patroni")
PROGRAMS = os.path.join(FOLDER, "postgresql")
USER, PASSWORD = "patroni", "Zö: \"1/'2"
SCOPE = "shop"
# Patroni allows no shorter ones. The leader's key ends so many seconds after its death.
TIMES = {"ttl": 20, "loop_wait": 1, "retry_timeout": 3}
# PostgreSQL is slow to start, and each attempt may start patronictl.
until = functools.partial(waiting.until, seconds=120, pause=0.3)
# So many restarts of voters are enough to make Patroni try the shadow.
RESTARTS_MAX = 45


# Ends a program with the test. PostgreSQL refuses to run as root, so it gets another user. In a user namespace this user
# keeps the access to root's files.
LAUNCHER = ("setpriv", "--pdeathsig", "KILL")
if os.geteuid() == 0:
    LAUNCHER = ("unshare", "--user", "--map-user=1000", "--map-group=1000", *LAUNCHER)


def environment():
    return {
        **{name: value for name, value in os.environ.items() if not name.startswith(("PATRONI", "PG"))},
        "PYTHONPATH": FOLDER, "PYTHONDONTWRITEBYTECODE": "1", "PATH": PROGRAMS + os.pathsep + os.environ["PATH"],
        "LC_ALL": "C",
    }  # fmt: skip


class Node:
    """One PostgreSQL server with its Patroni."""

    def __init__(self, folder, name, endpoint, times):
        self.name, self.data, self.log = name, f"{folder}/{name}.data", f"{folder}/{name}.log"
        self.port, self.api = servers.free_port(), f"127.0.0.1:{servers.free_port()}"
        self.file, self.process = f"{folder}/{name}.yml", None
        address = f"127.0.0.1:{self.port}"
        accounts = {"superuser": "postgres", "replication": "replicator", "rewind": "rewinder"}
        # Patroni reads YAML, of which JSON is a part.
        settings = {
            "scope": SCOPE, "name": name,
            "restapi": {"listen": self.api, "connect_address": self.api},
            "etcd3": {"hosts": [endpoint], "username": USER, "password": PASSWORD},
            "bootstrap": {
                "dcs": {
                    **TIMES, **times, "synchronous_mode": True,
                    "postgresql": {"use_pg_rewind": True, "parameters": {"wal_log_hints": "on", "max_connections": 25}},
                },
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "no-sync"],
            },
            "postgresql": {
                "listen": address, "connect_address": address, "data_dir": self.data, "bin_dir": PROGRAMS,
                "pgpass": f"{folder}/{name}.pgpass",
                "authentication": {use: {"username": user, "password": "x"} for use, user in accounts.items()},
                "parameters": {"unix_socket_directories": folder, "fsync": "off", "shared_buffers": "16MB"},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust", "local all all trust"],
            },
        }  # fmt: skip
        with open(self.file, "w", encoding="utf-8") as file:
            json.dump(settings, file)

    def start(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                [*LAUNCHER, sys.executable, "-m", "patroni", self.file], stdout=log, stderr=log, env=environment()
            )

    def kill(self):
        """Ends Patroni and PostgreSQL at once, as if the machine had failed."""
        self.process.kill()
        self.process.wait()
        try:
            with open(f"{self.data}/postmaster.pid", encoding="ascii") as file:
                os.kill(int(file.readline()), signal.SIGKILL)
        except (FileNotFoundError, ProcessLookupError):
            pass

    def status(self):
        try:
            with urllib.request.urlopen(f"http://{self.api}/patroni", timeout=5) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as e:
            return json.load(e)  # a server that is starting
        except OSError:
            return {}


class Shop:
    """The cluster of PostgreSQL servers, with a table to which the test writes."""

    def __init__(self, dcs, times=None):
        sys.path.insert(0, FOLDER)
        import psycopg  # pylint: disable=import-outside-toplevel

        self.postgres, self.dcs, self.written = psycopg, dcs, 0
        self.nodes = [Node(dcs.folder, name, dcs.members[0].endpoint, times or {}) for name in ("anna", "berta")]

    def __enter__(self):
        for node in self.nodes:
            node.start()
        return self

    def __exit__(self, kind, *_):
        for node in self.nodes:
            node.kill()
        if kind:
            for node in self.nodes:
                with open(node.log, encoding="utf-8", errors="replace") as log:
                    print(f"== {node.name}\n{log.read()[-6000:]}")

    def execute(self, text):
        """Runs a statement on the server that accepts writes."""
        hosts, ports = ",".join("127.0.0.1" for _ in self.nodes), ",".join(str(node.port) for node in self.nodes)
        to = f"host={hosts} port={ports} user=postgres dbname=postgres connect_timeout=3 target_session_attrs=read-write"
        with self.postgres.connect(to, autocommit=True) as connection:
            answer = connection.execute(text)
            return answer.fetchall() if answer.description else None

    def write(self):
        """Tries to write a row, and returns whether it was acknowledged."""
        try:
            self.execute(f"INSERT INTO orders VALUES ({self.written}) ON CONFLICT DO NOTHING")
        except self.postgres.Error:
            return False
        self.written += 1
        return True

    def leader(self):
        return next((node for node in self.nodes if node.status().get("role") == "primary"), None)

    def is_whole(self):
        """Returns whether one server leads, and the other one follows it and confirms each row."""
        listed = self.ctl("list", "-f", "json")
        roles = sorted((m["Role"], m["State"]) for m in json.loads(listed)) if listed else []
        return roles == [("Leader", "running"), ("Sync Standby", "streaming")]

    def ctl(self, *words, file=None):
        """Runs patronictl, which speaks with the server itself. Returns nothing if it fails."""
        command = [sys.executable, os.path.join(FOLDER, "bin", "patronictl"), "-c", file or self.nodes[0].file, *words]
        done = subprocess.run(command, capture_output=True, stdin=subprocess.DEVNULL, env=environment(), check=False)
        self.complaint = done.stderr.decode(errors="replace")
        return None if done.returncode else done.stdout.decode()

    def check(self):
        # A row that was written without an acknowledgement must not make up for a lost one.
        found = self.execute(f"SELECT count(*) FROM orders WHERE number < {self.written}")[0][0]
        assert found == self.written, f"{found} rows, but {self.written} were acknowledged"


def protect(dcs):
    """Turns authentication on. Patroni's user may touch nothing but Patroni's keys."""
    for words in (
        ["user", "add", "root", "--new-user-password=secret"], ["user", "grant-role", "root", "root"],
        ["role", "add", "service"], ["role", "grant-permission", "service", "--prefix=true", "readwrite", "/service/"],
        ["user", "add", USER, f"--new-user-password={PASSWORD}"], ["user", "grant-role", USER, "service"],
        ["auth", "enable"],
    ):  # fmt: skip
        dcs.ctl(*words)


def failover(server):
    with clusters.Cluster(server) as dcs:
        protect(dcs)
        with Shop(dcs) as shop:
            until("both servers", shop.is_whole)
            shop.execute("CREATE TABLE orders (number int PRIMARY KEY)")
            until("rows", lambda: shop.write() and shop.written >= 20, pause=0.05)

            old = shop.leader()
            new = next(node for node in shop.nodes if node is not old)
            if not shop.ctl("switchover", SCOPE, "--leader", old.name, "--candidate", new.name, "--force"):
                raise RuntimeError(f"no switchover: {shop.complaint}")
            until("the other leader", lambda: shop.leader() is new and shop.write())
            until("both servers", shop.is_whole)

            new.kill()
            until("the first leader again", lambda: shop.leader() is old and shop.write())
            shop.check()
            new.start()
            until("both servers", shop.is_whole)

            dcs.members[0].kill()
            dcs.members[0].again()
            # Nobody may write while PostgreSQL's leader cannot renew its key, and its token has died with the server.
            until("a whole cluster", lambda: shop.write() and shop.is_whole())
            # The restart has given the lease of that key its full TTL again.
            time.sleep(TIMES["ttl"] + 2)
            until("a row after the old key's end", shop.write)
            shop.check()

            with open(shop.nodes[0].file, encoding="utf-8") as file:
                settings = json.load(file)
            settings["etcd3"]["password"] = "wrong"
            stranger = f"{dcs.folder}/stranger.yml"
            with open(stranger, "w", encoding="utf-8") as file:
                json.dump(settings, file)
            if shop.ctl("list", file=stranger) or "invalid user ID or password" not in shop.complaint:
                raise RuntimeError(f"a wrong password: {shop.complaint or 'is taken'}")


def migration(server):
    with clusters.Cluster(*[servers.ETCD] * 3, flags=("--bcrypt-cost=4",)) as dcs, mock.patch.dict(os.environ):
        protect(dcs)
        os.environ["ETCDCTL_USER"] = "root:secret"
        with Shop(dcs, {"ttl": 30, "retry_timeout": 10}) as shop:
            until("both servers", shop.is_whole)
            shop.execute("CREATE TABLE orders (number int PRIMARY KEY)")
            leader, operator = shop.leader(), Operator(server, servers.ETCD, dcs, ("--user=root",))

            def log():
                with open(leader.log, encoding="utf-8", errors="replace") as file:
                    return file.read()

            def has_tried_shadow():
                return f"Retrying on {operator.shadow.client}" in log()

            def settled():
                # Patroni asks for the members again after a failure, and tries them in a random order.
                for restarts in range(RESTARTS_MAX):
                    if has_tried_shadow() and (restarts >= len(dcs.members) or operator.shadow.process.poll() is not None):
                        break
                    member = dcs.members[restarts % len(dcs.members)]
                    member.kill()
                    time.sleep(3 * TIMES["loop_wait"])
                    member.again()
                    until(f"the return of {member.name}", member.status)
                assert has_tried_shadow(), "Patroni's leader has never tried the shadow"
                until("a row", shop.write)

            said = operator.travel(settled)
            until("both servers", shop.is_whole)
            shop.check()
            if shop.leader() is not leader or "demot" in log().lower():
                raise RuntimeError("PostgreSQL's leader was demoted")
            return f"{said}, with {log().count(f'Retrying on {operator.shadow.client}')} visits at the shadow"


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, (failover, migration), options.server, on_request=["migration"])


if __name__ == "__main__":
    main()
