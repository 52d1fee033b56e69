"""Tests etchd's own alert rules and dashboard with promtool, and against a live member and a live etchd-backup.

etcd_alerts.py tests etcd's rules and dashboards.
"""

import base64
import json
import os
import re
import subprocess
import tempfile
import textwrap
import time
from pathlib import Path
from typing import NamedTuple

from harness import backups, cases, servers
from harness.backups import WITHOUT_PROXY, Folder, Run
from harness.certificates import SERVER, Authority
from harness.waiting import PATIENCE, until

PROMTOOL = os.path.join(servers.ORACLES, "bin", "promtool")
HELM = os.path.join(servers.ORACLES, "helm", "bin", "helm")
CHART = Path(servers.ROOT, "scripts", "package", "chart")
RULES = (CHART / "alerts.yaml").read_text()
PANELS = json.loads(Path(servers.ROOT, "docs", "dashboard.json").read_text())["panels"]
SELECTOR = re.compile(r"\b((?:etcd|etchd|process|grpc_server)_\w+)(?:\{(.*?)\})?")
# The labels that Prometheus adds to each series of the Helm release `one`.
TARGET = 'job="etcd",instance="a",namespace="default",app_kubernetes_io_instance="one"'


class Case(NamedTuple):
    """Series in promtool's notation, with one sample per interval from Unix time 0. The case ends after `steps` intervals."""

    name: str
    series: dict[str, str]
    steps: int = 30
    interval: str = "1m"
    is_etchd: bool = True


def latency(name, labels, fast, slow):
    """Returns a histogram whose observations take under 1 ms or about 0.4 s. `slow` describes the count of the latter."""
    buckets = {"0.001": fast, "0.256": fast, "0.512": slow, "+Inf": slow}
    return {f'{name}_bucket{{{labels}le="{bound}"}}': values for bound, values in buckets.items()}


def requests(kind, fast, total):
    return latency("etcd_server_request_duration_seconds", f'success="true",type="{kind}",', fast, total)


def fsyncs(fast, total):
    return latency("etcd_disk_wal_fsync_duration_seconds", "", fast, total)


def quota(used, limit):
    return {"etcd_mvcc_db_total_size_in_bytes": f"{used}+0x30", "etcd_server_quota_backend_bytes": f"{limit}+0x30"}


def alarm(kind):
    return {f'etcd_debugging_server_alarms{{alarm_type="{kind}",server_id="1"}}': "1+0x30"}


def scrub(name, completed=0, started=0, keys="5+0x12"):
    """Returns a case of three days. The times are in hours."""
    series = {
        "etchd_scrub_last_completed_timestamp_seconds": f"{completed * 3600}+0x12",
        "process_start_time_seconds": f"{started * 3600}+0x12",
        "etcd_debugging_mvcc_keys_total": keys,
    }
    return Case(name, series, 12, "6h")


def event_cases(counter):
    """Returns the cases for a counter that can rise before the first scrape."""
    old, new = ({"process_start_time_seconds": f"{start}+0x90"} for start in (-86400, 0))
    return [
        Case("while running", {counter: "0+0x9 1+0x20", **old}),
        Case("before the first scrape", {counter: "1+0x30", **new}),
        Case("again after a restart", {counter: "1+0x30", "process_start_time_seconds": "-86400+0x9 600+0x20"}),
    ], [
        Case("a fresh start", {counter: "0+0x30", **new}),
        Case("over an hour ago", {counter: "1+0x90", **new}, 90),
    ]


def outcomes(code, percent):
    name = 'grpc_server_handled_total{{grpc_type="unary",grpc_method="Put",grpc_code="{}"}}'
    return {name.format("OK"): f"0+{100 - percent}x30", name.format(code): f"0+{percent}x30"}


BUILD, LEADER, ELECTIONS = "etchd_build_info", "etcd_server_has_leader", "etcd_server_leader_changes_seen_total"
PEER, TRIPS = 'etcd_network_active_peers{Remote="2"}', "etcd_network_peer_round_trip_time_seconds"
GAP = "etchd_backup_last_gap_timestamp_seconds"
DISK = 'etchd_disk_full{disk="log"}'
EXPIRY = 'etchd_certificate_expiration_timestamp_seconds{flag="cert-file"}'
SAFE = "etchd_backup_safe_until_timestamp_seconds"
# For each alert, the cases in which it fires at the end, and those in which it does not.
CASES = {
    "EtchdQuorumLost": (
        [
            Case("no leader", {LEADER: "1+0x9 0+0x20"}),
            Case("all pods are gone", {LEADER: "1+0x9 stale", BUILD: "1+0x9 stale"}),
        ],
        [
            Case("an election", {LEADER: "1+0x29 0"}),
            Case("etcd", {LEADER: "0+0x30", "up": "1+0x30"}, is_etchd=False),
            Case("deleted two days ago", {LEADER: "1 stale", BUILD: "1 stale"}, 8, "6h"),
        ],
    ),
    "EtchdNoLeader": (
        [Case("partitioned", {LEADER: "1+0x9 0+0x20"})],
        [Case("an election", {LEADER: "1+0x29 0"})],
    ),
    "EtchdMemberDown": (
        [Case("for 20 minutes", {"up": "1+0x9 0+0x20", BUILD: "1+0x9 stale"})],
        [
            Case("a restart", {"up": "1+0x28 0 0", BUILD: "1+0x28 stale"}),
            Case("another program", {"up": "0+0x30"}, is_etchd=False),
        ],
    ),
    "EtchdPeerUnreachable": (
        [Case("for 20 minutes", {PEER: "1+0x9 0+0x20"})],
        [
            Case("a restart", {PEER: "1+0x28 0 0"}),
            Case("a removed member", {PEER: "1+0x9 0+0x20", 'etcd_network_known_peers{Remote="2"}': "1+0x9 0+0x20"}),
        ],
    ),
    "EtchdFrequentElections": (
        [Case("one a minute", {ELECTIONS: "1+1x30"})],
        [Case("a rolling restart", {ELECTIONS: "1+0x20 2+1x4 6+0x4"})],
    ),
    "EtchdFailedRequests": (
        [Case("10 % are unavailable", outcomes("Unavailable", 10))],
        [Case("1 % are", outcomes("Unavailable", 1)), Case("denied", outcomes("PermissionDenied", 10))],
    ),
    "EtchdSlowPeer": (
        [Case("20 % are slow", latency(TRIPS, 'To="2",', "0+80x30", "0+100x30"))],
        [Case("5 % are slow", latency(TRIPS, 'To="2",', "0+95x30", "0+100x30"))],
    ),
    "EtchdSlowRequests": (
        [Case("5 % are slow", requests("Put", "0+95x30", "0+100x30"))],
        [
            Case("0.5 % are slow", requests("Put", "0+995x30", "0+1000x30")),
            Case("idle", requests("Put", "7+0x30", "9+0x30")),
            Case("one slow request", requests("Put", "0+0x30", "0+0x26 1+0x3")),
            Case("slow password hashing", requests("Authenticate", "0+0x30", "0+100x30")),
            Case("etcd", requests("Put", "0+95x30", "0+100x30"), is_etchd=False),
        ],
    ),
    "EtchdSlowWALFsync": (
        [Case("5 % are slow", fsyncs("0+95x30", "0+100x30"))],
        [
            Case("0.5 % are slow", fsyncs("0+995x30", "0+1000x30")),
            Case("one slow fsync", fsyncs("0+0x30", "0+0x26 1+0x3")),
            Case("etcd", fsyncs("0+95x30", "0+100x30"), is_etchd=False),
        ],
    ),
    "EtchdDiskFull": (
        [Case("full", {DISK: "1+0x30", **alarm("NOSPACE")})],
        [Case("freed", {DISK: "1+0x29 0"})],
    ),
    "EtchdQuotaNearlyFull": (
        [Case("81 %", quota(81, 100))],
        [Case("79 %", quota(79, 100)), Case("no quota", quota(81, -1)), Case("etcd", quota(81, 100), is_etchd=False)],
    ),
    "EtchdMemoryOrQuotaExhausted": (
        [Case("NOSPACE", {DISK: "0+0x30", **alarm("NOSPACE")})],
        [Case("no alarm", {DISK: "0+0x30"}), Case("etcd", alarm("NOSPACE"), is_etchd=False)],
    ),
    "EtchdMajorPageFaults": (
        [Case("two per second", {"etchd_core_major_faults_total": "0+120x30"})],
        [Case("a burst at startup", {"etchd_core_major_faults_total": "0+5000x5 25000+1x6"}, 9)],
    ),
    "EtchdCertificateExpiresSoon": (
        [Case("20 days left", {EXPIRY: f"{20 * 86400}+0x30"}), Case("expired", {EXPIRY: "1+0x30"})],
        [Case("29 days left", {EXPIRY: f"{29 * 86400}+0x30"})],
    ),
    "EtchdForeignLeader": (
        [Case("heartbeats", {"etchd_foreign_leader_messages_total": "0+600x30"})],
        [Case("a few messages", {"etchd_foreign_leader_messages_total": "0+0x28 3 3"})],
    ),
    "EtchdCorruptAlarm": (
        [Case("CORRUPT", alarm("CORRUPT"))],
        [Case("disarmed", alarm("CORRUPT"), 40), Case("etcd", alarm("CORRUPT"), is_etchd=False)],
    ),
    "EtchdCorruptFile": event_cases("etchd_corrupt_files_total"),
    "EtchdRepaired": event_cases('etchd_repairs_total{source="peer"}'),
    "EtchdRepairStalled": (
        [Case("30 minutes", {"etchd_repair_in_progress": "1+0x30"})],
        [Case("10 minutes", {"etchd_repair_in_progress": "0+0x20 1+0x9"})],
    ),
    "EtchdScrubOverdue": (
        [scrub("no first pass"), scrub("no second pass", completed=12)],
        [
            scrub("a pass 30 hours ago", completed=42),
            scrub("a restart 30 hours ago", started=42),
            scrub("empty until yesterday", keys="0+0x7 5+0x4"),
        ],
    ),
    "EtchdBackupIsNotCurrent": (
        [
            Case("stuck", {SAFE: "0+60x10 600+0x20"}),
            Case("no base snapshot", {SAFE: "0+0x30"}),
            Case("gone", {SAFE: "0+60x10 stale"}),
            Case("a clock that is ahead", {SAFE: "300+60x30"}),
        ],
        [Case("current", {SAFE: "0+60x30"}), Case("a restart", {SAFE: "0+60x29 stale"}), Case("no backup", {})],
    ),
    "EtchdBackupGap": (
        [Case("a gap", {"etchd_backup_holes_total": "0+0x9 1+0x20"}), Case("before a restart", {GAP: "60+0x30"})],
        [Case("over an hour ago", {"etchd_backup_holes_total": "0 1+0x90", GAP: "60+0x90"}, 90), Case("none", {GAP: "0+0x30"})],
    ),
}


def alerts():
    """Returns the name, the expression and the annotations of each rule. It relies on the layout of alerts.yaml."""
    found = re.findall(r"- alert: (\w+)\n +expr: >-\n((?: {10}.*\n)+)(?:.+\n)*? +annotations:\n((?:.+\n)+)", RULES)
    assert len(found) == RULES.count("- alert:"), "a rule has an unexpected layout"
    return [(name, " ".join(expression.split()), annotations) for name, expression, annotations in found]


def queries():
    """Returns the title, the expression and the legend of each query of the dashboard."""
    return [
        (panel["title"], re.sub(r"\$\w*job", "etcd", it["expr"]).replace("$__rate_interval", "5m"), it["legendFormat"])
        for panel in PANELS
        for it in panel.get("targets", ())
    ]


def promtool(rules, tests=()):
    """Runs these unit tests on the rules, or else checks the rules."""
    with tempfile.TemporaryDirectory(prefix="etchd-alert-rules-") as folder:
        Path(folder, "rules").write_text(rules)
        # Each file has one evaluation interval, and evaluating days minute by minute would be slow.
        intervals = sorted({test["interval"] for test in tests})
        for interval in intervals:
            chosen = [test for test in tests if test["interval"] == interval]
            content = {"rule_files": ["rules"], "evaluation_interval": interval, "tests": chosen}
            Path(folder, interval).write_text(json.dumps(content))  # JSON is YAML
        words = ["test", "rules", *intervals] if tests else ["check", "rules", "--lint-fatal", "rules"]
        done = subprocess.run([PROMTOOL, *words], cwd=folder, capture_output=True, text=True, check=False)
    assert not done.returncode, done.stdout + done.stderr


def unit_test(case, expected, targets=(TARGET,)):
    """Returns the promtool test that exactly the expected alerts fire, once each, at the end of a case."""
    steady = f"1+0x{case.steps}"
    series = {**(dict.fromkeys(("etchd_log_load", BUILD, LEADER), steady) if case.is_etchd else {}), **case.series}
    # These alerts are about one member of a cluster that has a leader.
    has_peer = case.name.startswith(("EtchdNoLeader", "EtchdMemberDown")) or {"EtchdNoLeader", "EtchdMemberDown"} & {*expected}
    peers = [{"series": f"{LEADER}{{{target}}}".replace('instance="', 'instance="peer-', 1), "values": steady} for target in targets]
    return {
        "interval": case.interval,
        "input_series": [
            {"series": f"{name}{{{target}}}".replace("}{", ","), "values": values}
            for name, values in series.items()
            for target in targets
        ] + (peers if has_peer else []),
        "promql_expr_test": [{
            # promtool prints the expression of a failed test, so a comment in it names the case.
            "expr": f'count by (alertname) (ALERTS{{alertstate="firing"}}) # {case.name}',
            "eval_time": f"{case.steps * int(case.interval[:-1])}{case.interval[-1]}",
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in expected],
        }],
    }


def unit_tests(alert):
    firing, quiet = ([case._replace(name=f"{alert}: {case.name}") for case in some] for some in CASES[alert])
    assert firing and quiet, alert
    return [unit_test(case, [alert]) for case in firing] + [unit_test(case, []) for case in quiet]


def check_rules(_options):
    manual = Path(servers.ROOT, "docs", "monitoring.md").read_text()
    names = [name for name, _, _ in alerts()]
    assert names == list(CASES), "each alert needs its cases"
    listed = re.findall(r"^\| `(Etchd\w+)` \| (\w+)", manual, re.MULTILINE)
    assert listed == list(zip(names, re.findall(r"severity: (\w+)", RULES), strict=True)), "the manual's table differs"

    promtool(RULES)
    promtool(RULES, [test for alert in CASES for test in unit_tests(alert)])
    return f"{len(CASES)} alerts"


def chart_rules(values=""):
    values = f"image.repository=localhost/etchd,metrics.operator=true{values}"
    command = [HELM, "template", "one", CHART, "--namespace=default", "--show-only=templates/metrics.yaml"]
    rendered = subprocess.check_output([*command, "--set", values], text=True)
    return textwrap.dedent(rendered.partition("kind: PrometheusRule")[2].partition("\nspec:\n")[2])


def check_chart(_options):
    """The chart's rules fire for its own release only, and expect a backup only if one is configured."""
    plain, with_backup = chart_rules(), chart_rules(",backup.to=s3://bucket/path")
    other = TARGET.replace('"one"', '"two"').replace('"a"', '"b"')
    of_members = [alert for alert in CASES if "Backup" not in alert]
    tests = [unit_test(CASES[alert][0][0], [alert], [TARGET, other]) for alert in of_members]
    current, missing = {SAFE: "0+60x30"}, ["EtchdBackupIsNotCurrent"]
    backup_tests = [
        unit_test(Case("current", current), []),
        unit_test(Case("never scraped", {}), missing),
        unit_test(Case("only another release's backup", current), missing, [other]),
        unit_test(Case("a gap", {**current, "etchd_backup_holes_total": "0+1x30"}), ["EtchdBackupGap"]),
    ]

    promtool(with_backup)
    promtool(plain, tests)
    promtool(with_backup, backup_tests)


def scrape(url):
    """Returns the value of each series at a URL."""
    with WITHOUT_PROXY.open(f"{url}/metrics", timeout=PATIENCE) as response:
        lines = response.read().decode().splitlines()
    return dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))


def held(name, samples, steps, interval):
    """Returns the case in which the series that the rules read keep these values."""
    read, now = {metric for metric, _ in SELECTOR.findall(RULES)}, time.time()
    series = {}
    for key, text in samples.items():
        if key.partition("{")[0] in read:
            is_timestamp = re.search("_time(stamp)?_seconds", key) and float(text)
            series[key] = f"{float(text) - now if is_timestamp else float(text):f}+0x{steps}"
    return Case(name, series, steps, interval, is_etchd=False)


def unexported(samples):
    """Returns each metric, label and label value that a rule or a panel names, but that no series has."""
    exported = {}
    for series in samples:
        labels = dict(re.findall(r'(\w+)="(.*?)"', series))
        exported.setdefault(series.partition("{")[0], []).append({**labels, "job": "etcd", "instance": "a", "namespace": "n"})
    missing = []
    for name, expression, text in alerts() + queries():
        selectors = SELECTOR.findall(expression)
        assert selectors, f"{name} names no metric"
        if absent := {metric for metric, _ in selectors} - set(exported):
            missing += [f"{name}: no metric {metric}" for metric in sorted(absent)]
            continue
        for metric, matchers in selectors:
            for label, values in re.findall(r'(\w+)=~?"(.*?)"', matchers):
                unknown = set(values.split("|")) - {labels.get(label) for labels in exported[metric]}
                missing += [f"{name}: {metric} has no {label}={value}" for value in sorted(unknown)]
        grouped = " ".join(re.findall(r"\b(?:by|without|on|ignoring) \((.*?)\)", expression))
        named = {*re.findall(r"\w+", grouped), *re.findall(r"\{\{(?: \$labels\.)?(\w+) ?\}\}", text)}
        named -= set(re.findall(r'label_join\(.*?, "(\w+)"', expression))
        known = {label for metric, _ in selectors for labels in exported[metric] for label in labels}
        missing += [f"{name}: no label {label}" for label in sorted(named - known)]
    return missing


def live_samples(options, folder):
    """Returns the series of a new member, and those of a used member with both alarms and of its backup."""
    certificate, key = Authority(folder, "ca").issue("member", SERVER, days=(-1, 365))
    flags = f"--cert-file={certificate}", f"--key-file={key}", "--memory-bytes=1GiB"
    with servers.Server(options.server, *flags, urls=[f"https://127.0.0.1:{servers.free_port()}"]) as server:
        url = f"http://{server.endpoint}"
        fresh = scrape(url)

        def post(path, **request):
            return WITHOUT_PROXY.open(f"{url}/v3/{path}", json.dumps(request).encode(), timeout=PATIENCE)

        def has_usage():
            for path in ("kv/put", "kv/range", "kv/deleterange"):
                post(path, key=watched).close()
            return any(series.startswith("etchd_prefix_events_per_second") for series in scrape(url))

        watched = base64.b64encode(b"/app/key").decode()
        with Run(Folder(options.backup, f"{folder}/backup"), [url]) as run, post("watch", create_request={"key": watched}):
            post("kv/txn").close()
            until("the metrics by prefix", has_usage)
            run.await_safe()
            of_backup = scrape(run.url)
        # A member needs a peer for some series. This one never starts.
        with post("cluster/member/add", peerURLs=[f"http://127.0.0.1:{servers.free_port()}"], isLearner=True) as added:
            learner = json.load(added)["member"]["ID"]
        of_peers = until("a peer's series", lambda: {name: "1" for name in scrape(url) if "active_peers" in name or "round_trip" in name})
        post("cluster/member/remove", ID=learner).close()
        for kind in ("NOSPACE", "CORRUPT"):
            post("maintenance/alarm", action="ACTIVATE", memberID=1, alarm=kind).close()
        return fresh, {**of_peers, **scrape(url)}, of_backup


def check_live(options):
    with tempfile.TemporaryDirectory(prefix="etchd-alert-rules-") as folder:
        fresh, used, of_backup = live_samples(options, folder)
    failures = unexported({**used, **of_backup})
    shown = {metric for _, expression, _ in queries() for metric, _ in SELECTOR.findall(expression)}
    ranked = {series.partition("{")[0] for series in used if "rank=" in series}
    failures += [f"no panel shows {metric}" for metric in sorted(ranked - shown)]
    assert not failures, "\n".join(failures)

    tests = [unit_test(held("a new, empty member", fresh, *span), []) for span in ((1, "1m"), (30, "1m"), (12, "6h"))]
    tests.append(unit_test(held("both alarms", used, 5, "1m"), ["EtchdCorruptAlarm", "EtchdMemoryOrQuotaExhausted"]))
    promtool(RULES, tests)


def check_dashboard(_options):
    assert len({panel["id"] for panel in PANELS}) == len(PANELS), "two panels have the same ID"
    rules = [{"record": f"query{number}", "expr": expression} for number, (_, expression, _) in enumerate(queries())]
    promtool(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    return f"{len(rules)} queries"


def main():
    options = backups.parser(__doc__).parse_args()
    named = {"rules": check_rules, "chart": check_chart, "dashboard": check_dashboard, "live": check_live}
    cases.run(options, named, options)


if __name__ == "__main__":
    main()
