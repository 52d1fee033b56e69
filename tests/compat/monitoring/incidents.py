"""Causes one incident at a time in a cluster that a real Prometheus scrapes, and checks its alerts and the dashboard.

Prometheus gets only the manual's configuration and etchd's rules. Its clock cannot be hurried, so every duration in the rules
is shortened by the same factor.
"""

import contextlib
import functools
import json
import re
import signal
import subprocess
import textwrap
import time
import urllib.parse
from pathlib import Path

from harness import cases, clusters, hosts, servers
from harness.backups import WITHOUT_PROXY
from harness.waiting import until

ROOT = Path(servers.ROOT)
SECONDS_PER_MINUTE = 3
# The rows of the dashboard that fit on a laptop's screen, in Grafana's units.
FIRST_SCREEN = 20
PANELS = {
    panel["title"]: panel
    for panel in json.loads((ROOT / "docs/dashboard.json").read_text())["panels"]
    if panel["gridPos"]["y"] + panel["gridPos"]["h"] <= FIRST_SCREEN
}
# Above these values, an operator sees a spike in the panel.
SPIKES = {"An election?": 0.5, "A disk?": 0.3, "The network?": 0.3, "A client?": 0.15}
PUT = clusters.field(1, b"k") + clusters.field(2, b"v")


class Prometheus:
    def __init__(self, folder, targets):
        rules = (ROOT / "scripts/package/chart/alerts.yaml").read_text()
        rules = re.sub(r"(?<=for: )(\d+)m|(?<=\[)(\d+)m(?=\])", lambda it: f"{int(it[1] or it[2]) * SECONDS_PER_MINUTE}s", rules)
        Path(folder, "alerts.yaml").write_text(rules)

        config = textwrap.dedent(re.search(r"^    rule_files:\n(?:    .+\n)+", (ROOT / "docs/monitoring.md").read_text(), re.MULTILINE)[0])
        config = re.sub(r"targets: .*", f"targets: {json.dumps(targets)}", config.replace("/usr/share/etchd/chart", folder), count=1)
        config = re.sub(r"\d+s$", "1s", config, flags=re.MULTILINE)
        Path(folder, "prometheus.yml").write_text(config)

        self.url = f"127.0.0.1:{servers.free_port()}"
        flags = f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/tsdb", f"--web.listen-address={self.url}"
        self.process = servers.popen([f"{servers.ORACLES}/bin/prometheus", *flags, "--log.level=error"])
        until("the first scrapes", lambda: len(self.query("etcd_server_has_leader == 1")) == len(targets))

    def query(self, expression):
        try:
            with WITHOUT_PROXY.open(f"http://{self.url}/api/v1/query?{urllib.parse.urlencode({'query': expression})}") as response:
                return json.load(response)["data"]["result"]
        except OSError:
            return []

    def fired(self):
        """Returns the alerts that have fired at any time."""
        return {series["metric"]["alertname"] for series in self.query('last_over_time(ALERTS{alertstate="firing"}[1h])')}

    def panel(self, title):
        """Returns the values that a panel of the first screen shows now."""
        expressions = (it["expr"].replace("$job", ".*").replace("$__rate_interval", "12s") for it in PANELS[title]["targets"])
        values = [series["value"][1] for expression in expressions for series in self.query(expression)]
        return [float(value) for value in values if value != "NaN"]

    def spikes(self):
        return {title for title, level in SPIKES.items() if max(self.panel(title), default=0) > level}


class Incidents:
    """Each one lasts from `with` to its end."""

    def __init__(self, cluster, net):
        self.cluster, self.net = cluster, net
        self.leader = cluster.await_leader()
        self.followers = [member for member in cluster.members if member is not self.leader]

    @contextlib.contextmanager
    def heavy_load(self):
        endpoints = ",".join(member.endpoint for member in self.cluster.members)
        command = [f"{servers.ORACLES}/bin/steady", f"-endpoints={endpoints}", "-rate=8000", "-callers=64", "-watchers=1000"]
        load = servers.popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
        yield
        load.communicate()

    @contextlib.contextmanager
    def lost_member(self):
        self.followers[0].kill()
        yield

    @contextlib.contextmanager
    def member_without_target(self):
        add = functools.partial(self.cluster.ctl, "member", "add", "new", "--learner", "--peer-urls=http://127.0.0.1:1", check=False)
        until("the new member", add, pause=clusters.CHANGE_PAUSE)
        yield

    @contextlib.contextmanager
    def partition(self):
        alone, others = self.followers[0].host, (self.leader.host, self.followers[1].host)
        self.net.lose([way for other in others for way in ((alone, other), (other, alone))])
        yield

    @contextlib.contextmanager
    def lost_quorum(self):
        for member in self.followers:
            member.kill()
        yield

    @contextlib.contextmanager
    def lost_cluster(self):
        for member in self.cluster.members:
            member.kill()
        yield

    def elections(self):
        def restart_leader():
            leader = self.cluster.await_leader()
            leader.process.send_signal(signal.SIGTERM)
            leader.process.wait()
            leader.again()
            until("its return", leader.status)

        return clusters.repeated(restart_leader)

    def slow_disks(self):
        def hang():
            with self.followers[0].host.frozen(), self.followers[1].host.frozen():
                time.sleep(0.7)
            time.sleep(0.02)

        return clusters.repeated(hang)

    @contextlib.contextmanager
    def slow_network(self):
        """Another program's traffic fills the queues of the followers' links."""
        flood = "import socket, sys, time\ns = socket.socket(type=socket.SOCK_DGRAM)\nwhile True:\n"
        flood += " time.sleep(0.005)\n [s.sendto(bytes(1400), (host, 9)) for host in sys.argv[1:]]"
        with self.followers[0].host.narrow(2, 400), self.followers[1].host.narrow(2, 400):
            sender = servers.popen(["python3", "-c", flood, *(member.host.address for member in self.followers)])
            yield
            sender.kill()
            sender.wait()

    @contextlib.contextmanager
    def greedy_client(self):
        with self.leader.channel() as channel:
            put, get = (channel.unary_unary(f"/etcdserverpb.KV/{method}") for method in ("Put", "Range"))
            for batch in range(100):
                for done in [put.future(clusters.field(1, b"many/%d/%d" % (batch, n))) for n in range(200)]:
                    done.result()

            # Sorting by value visits every key.
            scan = b"".join(clusters.field(*pair) for pair in ((1, b"many/"), (2, b"many0"), (3, 1), (5, 1), (6, 4)))
            with clusters.repeated(lambda: [done.result() for done in [get.future(scan) for _ in range(16)]]):
                yield


# For each incident: the alerts that must fire, those that may also, and the panel that must be the only one to spike.
EXPECTED = {
    "heavy_load": (set(), set(), None),
    "lost_member": ({"EtchdMemberDown"}, set(), None),
    "member_without_target": ({"EtchdPeerUnreachable"}, set(), None),
    "partition": ({"EtchdNoLeader", "EtchdPeerUnreachable"}, set(), None),
    "lost_quorum": ({"EtchdQuorumLost", "EtchdMemberDown"}, set(), "An election?"),
    "lost_cluster": ({"EtchdQuorumLost", "EtchdMemberDown"}, set(), None),
    "elections": ({"EtchdFrequentElections"}, {"EtchdSlowRequests", "EtchdFailedRequests"}, "An election?"),
    "slow_disks": ({"EtchdSlowWALFsync", "EtchdSlowRequests"}, set(), "A disk?"),
    "slow_network": ({"EtchdSlowPeer", "EtchdSlowRequests"}, set(), "The network?"),
    "greedy_client": (set(), {"EtchdSlowRequests"}, "A client?"),
}


def provoke(name, server):
    required, allowed, cause = EXPECTED[name]
    with hosts.Hosts(3) as net, clusters.Cluster(server, server, server, hosts=net.all) as cluster, contextlib.ExitStack() as stack:
        prometheus = Prometheus(cluster.folder, [member.endpoint for member in cluster.members])
        stack.callback(prometheus.process.wait)
        stack.callback(prometheus.process.kill)
        incidents = Incidents(cluster, net)
        put = stack.enter_context(incidents.leader.channel()).unary_unary("/etcdserverpb.KV/Put")
        stack.enter_context(clusters.repeated(lambda: (put.future(PUT, timeout=3).exception(), time.sleep(0.1))))

        until("a quiet first screen", lambda: prometheus.panel("Request latency, p99") and not prometheus.spikes())
        assert prometheus.panel("Members") == [3, 3] and prometheus.panel("Leader") == [1]

        with getattr(incidents, name)():
            if name == "heavy_load":
                # No rule waits for longer.
                time.sleep(16 * SECONDS_PER_MINUTE)
            until(f"the alerts {required}", lambda: required <= prometheus.fired(), 120, pause=1)
            if cause:
                until(f"a spike in {cause!r} alone", lambda: prometheus.spikes() == {cause}, pause=1)
            fired = prometheus.fired()

    assert fired <= required | allowed, fired
    return ", ".join(sorted(fired)) or "no alert"


def main():
    options = cases.parser(__doc__).parse_args()
    named = {name: functools.partial(provoke, name) for name in EXPECTED}
    cases.select(options, named)

    hosts.confine()
    cases.run(options, named, options.server)


if __name__ == "__main__":
    main()
