"""Brings about what etcd's alerts are for, and checks that they fire. Also checks that etcd's dashboards have data.

The rules and the dashboards are those of etcd's source (contrib/mixin). A cluster gets into each kind of trouble for
half a minute while its metrics are scraped. promtool then reads the scraped numbers as if 30 s, the interval that etcd's
rules are made for, had passed between two scrapes, because most alerts fire only after many minutes.
"""

import concurrent.futures
import contextlib
import functools
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request

from harness import cases, clusters, hosts, servers
from harness.waiting import until

sys.path.insert(0, os.path.join(servers.ORACLES, "monitoring"))
lazy import _jsonnet

MIXIN = os.path.join(servers.ORACLES, "etcd-source", "contrib", "mixin")
PROMTOOL = os.path.join(servers.ORACLES, "bin", "promtool")
# The time between two scrapes in the data for promtool, in seconds.
INTERVAL = 30
SAMPLE = re.compile(r"([a-zA-Z_:]+)(?:\{(.*)\})? (\S+)")
# etchd has no fragments: a compaction gives their space back.
NEVER = {("etcdDatabaseHighFragmentationRatio", "warning")}
FLAGS = (
    "--metrics=extensive", f"--quota-backend-bytes={32 << 20}", "--snapshot-count=50", "--snapshot-catchup-entries=10000",
)  # fmt: skip
PUT = clusters.field(1, b"k") + clusters.field(2, b"v")


def jsonnet(text):
    """Evaluates a program that may import the files of the mixin. The library for dashboards is not needed for their
    queries, so two of its functions take its place.
    """
    library = "{ query: { prometheus: { new(source, expr): { expr: expr }, withLegendFormat(_): {} } } }"

    def load(folder, name):
        path = os.path.join(folder, name)
        if os.path.basename(name) == "g.libsonnet":
            return path, library.encode()
        with open(path, "rb") as file:
            return path, file.read()

    return json.loads(_jsonnet.evaluate_snippet(os.path.join(MIXIN, "test"), text, import_callback=load))


def alert_rules():
    """Returns etcd's rules without their texts for people, which are not compared."""
    groups = jsonnet("(import 'mixin.libsonnet').prometheusAlerts")["groups"]
    for group in groups:
        for rule in group["rules"]:
            del rule["annotations"]
    return groups


def queries():
    """Returns the queries of the panels of both dashboards, the one for older versions of Grafana included."""
    new = jsonnet("(import 'dashboards/targets.libsonnet')({ datasource: { name: 'x' } }, (import 'config.libsonnet')._config)")
    old = jsonnet("((import 'mixin.libsonnet') + { _config+:: { grafana7x: true } }).grafanaDashboards")
    found = {target["expr"] for target in new.values()}

    def collect(node):
        for value in node.values() if isinstance(node, dict) else node if isinstance(node, list) else ():
            collect(value)
        if isinstance(node, dict) and isinstance(node.get("expr"), str):
            found.add(node["expr"])

    collect(old)
    return sorted(query.replace("$cluster", "etcd").replace("$__rate_interval", "5m") for query in found)


class Scrapes:
    """The metrics of the members, scraped at regular times."""

    def __init__(self, members):
        self.members, self.count, self.series = members, 0, {}

    def _read(self, member):
        try:
            with urllib.request.urlopen(f"{member.client}/metrics", timeout=2) as answer:
                return answer.read().decode().splitlines()
        except OSError:
            return None

    def add(self):
        with concurrent.futures.ThreadPoolExecutor(len(self.members)) as threads:
            pages = list(threads.map(self._read, self.members))
        for member, lines in zip(self.members, pages):
            labels = f'job="etcd",instance="{member.name}"'
            self._add(f"up{{{labels}}}", "0" if lines is None else "1")
            for line in lines or ():
                if not line.startswith("#"):
                    name, more, value = SAMPLE.fullmatch(line).groups()
                    self._add(f"{name}{{{labels}{',' if more else ''}{more or ''}}}", value)
        self.count += 1

    def _add(self, series, value):
        values = self.series.setdefault(series, [])
        values += ["_"] * (self.count - len(values)) + [value]

    def every(self, seconds, steps, action=lambda step: None):
        """Scrapes this often, and does something before each scrape."""
        began = time.monotonic()
        for step in range(steps):
            action(step)
            self.add()
            time.sleep(max(0, began + (step + 1) * seconds - time.monotonic()))

    def input(self, expressions, without=()):
        """Returns the series that these expressions read, for promtool."""
        names = set(re.findall(r"[a-z_]{2,}", " ".join(expressions))) - set(without)
        return [
            {"series": series, "values": " ".join(values)}
            for series, values in self.series.items()
            if series.partition("{")[0] in names
        ]


def promtool(groups, scrapes, expressions, expected, without=()):
    """Evaluates rules with scraped metrics, and compares the results of an expression at the end. Returns what differs."""
    end = f"{(scrapes.count - 1) * INTERVAL}s"
    tests = [
        {
            "interval": f"{INTERVAL}s",
            "input_series": scrapes.input(expressions, without),
            "promql_expr_test": [{"expr": query, "eval_time": end, "exp_samples": samples} for query, samples in expected],
        }
    ]
    with tempfile.TemporaryDirectory(prefix="etchd-alerts-") as folder:
        files = {"rules": {"groups": groups}, "test": {"rule_files": ["rules"], "evaluation_interval": f"{INTERVAL}s", "tests": tests}}
        for name, content in files.items():
            with open(os.path.join(folder, name), "w", encoding="utf-8") as file:
                json.dump(content, file)  # JSON is YAML
        done = subprocess.run([PROMTOOL, "test", "rules", f"{folder}/test"], capture_output=True, text=True, check=False)
    return done.stdout + done.stderr if done.returncode else ""


def fired(expected):
    """The expression for the alerts that have fired at any time, and its result if they are these."""
    names = "|".join(sorted({name for name, _ in expected})) or ".*"
    query = f'group by (alertname, severity) (last_over_time(ALERTS{{alertstate="firing", alertname=~"{names}"}}[1d]))'
    return query, [
        {"labels": f'{{alertname="{name}", severity="{severity}"}}', "value": 1} for name, severity in sorted(expected)
    ]


class Trouble:
    """The kinds of trouble. Each returns the scrapes that were made meanwhile."""

    def __init__(self, group, channel):
        self.group, self.channel = group, channel

    def _put(self, member, count=1, timeout=1):
        """Begins some puts, and does not wait for their answers."""
        put = self.channel(member).unary_unary("/etcdserverpb.KV/Put")
        return [put.future(PUT, timeout=timeout) for _ in range(count)]

    def nothing(self):
        scrapes = Scrapes(self.group.members)
        streams = ["watch", "k"], ["lease", "keep-alive", self.group.ctl("lease", "grant", "100").split()[1]]
        running = [
            servers.popen(
                [servers.ETCDCTL, "--endpoints", self.group.members[0].endpoint, *words], stdout=subprocess.DEVNULL
            )
            for words in streams
        ]
        # Members ask each other for their time every five seconds, and checkpoints are made every 50 entries.
        scrapes.every(0.5, 44, lambda _: [answer.result() for member in self.group.members for answer in self._put(member, 2, 10)])
        for stream in running:
            stream.kill()
            stream.wait()
        return scrapes

    def changing_leaders(self):
        scrapes = Scrapes(self.group.members)

        def change(step):
            if step % 2 == 0:
                leader = self.group.await_leader()
                next_one = next(member for member in self.group.members if member is not leader)
                self.group.ctl("move-leader", f"{next_one.number():x}", endpoints=[leader], check=False)

        scrapes.every(0.5, 30, change)
        return scrapes

    def slow_machines(self):
        """The disk of one follower hangs again and again, and so does the whole other one."""
        leader = self.group.await_leader()
        disk, whole = (member for member in self.group.members if member is not leader)
        scrapes = Scrapes(self.group.members)

        def hang():
            with disk.host.frozen():
                time.sleep(1.1)
            time.sleep(0.02)

        def stop():
            whole.process.send_signal(signal.SIGSTOP)
            time.sleep(0.4)
            whole.process.send_signal(signal.SIGCONT)
            time.sleep(0.02)

        def write():
            for answer in self._put(leader, 20, 10):
                answer.result()

        with clusters.repeated(hang), clusters.repeated(stop), clusters.repeated(write):
            scrapes.every(1, 40)
        return scrapes

    def a_lost_member(self):
        self.group.await_leader()
        lost = self.group.members[-1]
        lost.kill()
        scrapes = Scrapes(self.group.members)
        scrapes.every(0.5, 48)
        lost.again()
        until("its return", lost.status)
        return scrapes

    def no_quorum(self):
        last, *gone = self.group.members
        for member in gone:
            member.kill()
        scrapes, waiting = Scrapes(self.group.members), []
        # The first ones time out after seven seconds.
        for _ in range(8):
            waiting += self._put(last, 250, 10)
            time.sleep(0.5)
        scrapes.every(0.5, 56, lambda _: waiting.extend(self._put(last, 250, 10)))
        for answer in waiting:
            answer.cancel()
        for member in gone:
            member.again()
        self.group.await_leader()
        return scrapes

    def full_quota(self):
        scrapes = Scrapes(self.group.members)

        def fill(step):
            for number in range(20):
                self.group.ctl("put", f"large{step}/{number}", text="x" * 100_000, check=False)

        scrapes.every(0.2, 20, fill)
        scrapes.every(0.2, 24)
        return scrapes


WARNING, CRITICAL = ("warning",), ("critical",)
# The trouble, and the severities of the alerts that it has to cause.
CAUSES = {
    "nothing": {},
    "changing_leaders": {"etcdHighNumberOfLeaderChanges": WARNING},
    "slow_machines": {
        "etcdHighFsyncDurations": WARNING + CRITICAL,
        "etcdHighCommitDurations": WARNING,
        "etcdMemberCommunicationSlow": WARNING,
        "etcdGRPCRequestsSlow": CRITICAL,
    },
    "a_lost_member": {"etcdMembersDown": WARNING},
    "no_quorum": {
        "etcdInsufficientMembers": CRITICAL,
        "etcdNoLeader": CRITICAL,
        "etcdHighNumberOfFailedGRPCRequests": WARNING + CRITICAL,
        "etcdHighNumberOfFailedProposals": WARNING,
    },
    "full_quota": {"etcdExcessiveDatabaseGrowth": WARNING, "etcdDatabaseQuotaLowSpace": CRITICAL},
}


def check(name, scrapes, groups):
    """Returns what is wrong with the alerts and the panels in this trouble."""
    expressions = [rule["expr"] for group in groups for rule in group["rules"]]
    expected = {(alert, severity) for alert, severities in CAUSES[name].items() for severity in severities}
    wrong = promtool(groups, scrapes, expressions, [fired(expected)])
    if name == "a_lost_member":
        # The other members also report it themselves, even if it is not scraped.
        wrong += promtool(groups, scrapes, expressions, [fired(expected)], without=["up"])
    if name == "nothing":
        panels = queries()
        # A histogram without observations has no quantile, which is not a number.
        has_data = [(f"clamp_max(count(({query}) >= -Inf), 1)", [{"labels": "{}", "value": 1}]) for query in panels]
        wrong += promtool([], scrapes, panels, has_data)
    return wrong


def provoke(name, binary):
    with hosts.Hosts(3) as net, contextlib.ExitStack() as stack:
        group = stack.enter_context(clusters.Cluster(binary, binary, binary, flags=FLAGS, hosts=net.all))
        channel = functools.cache(lambda member: stack.enter_context(member.channel()))
        wrong = check(name, getattr(Trouble(group, channel), name)(), alert_rules())
        assert not wrong, wrong


def coverage(_binary):
    """Each of etcd's alerts has a case, or is known never to fire."""
    known = {(rule["alert"], rule["labels"]["severity"]) for group in alert_rules() for rule in group["rules"]}
    tested = {(alert, level) for alerts in CAUSES.values() for alert, levels in alerts.items() for level in levels}
    assert known == tested | NEVER, f"the rules have other alerts than this test: {sorted(known ^ (tested | NEVER))}"


def main():
    options = cases.parser(__doc__).parse_args()
    named = {"coverage": coverage, **{name: functools.partial(provoke, name) for name in CAUSES}}
    cases.select(options, named)

    hosts.confine()
    cases.run(options, named, options.server)


if __name__ == "__main__":
    main()
