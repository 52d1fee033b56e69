#!/usr/bin/env python3
"""Runs etcd's robustness suite: kills a member under traffic, and then checks everything that its clients saw.

The suite also reads the member's log in etcd's own format, which etchd writes with --mirror-wal.
"""

import http.server
import os
import re
import shutil
import subprocess
import tempfile
import threading

from harness import cases, certificates, foreign, servers

SUITE = os.path.join(servers.ORACLES, "bin", "robustness")
# The kinds of traffic. Each runs with a cluster of one member, and with one of three.
SCENARIOS = ["EtcdHighTraffic", "EtcdTrafficDeleteLeases", "KubernetesHighTraffic", "KubernetesLowTraffic"]
# The time limit for one run in seconds. Most runs take 5 s. If many requests were not answered, the order is hard to
# find, and the suite searches for 300 s before it fails.
PATIENCE = 420
# The addresses at which the suite asks each member for its failpoints. Without an answer it runs nothing.
FAILPOINTS = [("127.0.0.1", port) for port in (12381, 22381, 32381)]
# The text with which the suite says that the machine was too slow.
SLOW = "Requiring minimal"
# Messages that do not keep the suite from judging. It copies the folders of running members, in which files appear and
# disappear.
HARMLESS = (SLOW, "open etchd/", "lstat etchd/")


class NoFailpoints(http.server.BaseHTTPRequestHandler):
    """Answers that there are no failpoints, so that the suite can only kill the member."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def install(server, folder, flags):
    """Puts the programs into the folder in which the suite looks for them."""
    extra = [] if servers.is_etcd(server) else ["--mirror-wal", *flags, *os.environ.get("ETCHD_EXTRA_ARGUMENTS", "").split()]
    foreign.install([server, *extra], folder)
    # The members of a cluster communicate over TLS.
    authority = certificates.Authority(folder, "ca")
    pair = authority.issue("server", "subjectAltName=DNS:localhost,IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth\n")
    for name, file in zip(("ca.crt", "server.crt", "server.key.insecure"), (authority.certificate, *pair)):
        shutil.copy(file, os.path.join(folder, name))


def run(scenario, members, programs, folder, keep):
    """Makes one run. Returns whether the member behaved correctly, whether the clients got as much done as the suite
    expects, and the output.
    """
    command = [
        SUITE, f"-test.run=^TestRobustnessExploratory$/^{scenario}$/^ClusterOfSize{members}$", "-test.v",
        f"-test.timeout={PATIENCE}s", f"-bin-dir={programs}", f"-cert-dir={programs}",
    ]
    done = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, stdin=subprocess.DEVNULL, cwd=folder, check=False,
        env=dict(os.environ, TMPDIR=folder, RESULTS_DIR=keep or folder), preexec_fn=servers.die_with_parent,
    )
    text = done.stdout.decode(errors="replace")
    result = re.search(r"^ +--- (\w+): TestRobustnessExploratory/\S+/ClusterOfSize\d/\S+ ", text, re.MULTILINE)
    complaints = re.findall(r"^    (?!logger\.go|testing\.go|network\.go)\S+\.go:\d+: (.*)", text, re.MULTILINE)
    harmless = [complaint for complaint in complaints if complaint.startswith(HARMLESS)]
    is_slow = any(complaint.startswith(SLOW) for complaint in harmless)
    # A panic is not among the complaints, and ends the run before it is checked.
    is_excused = bool(complaints) and harmless == complaints and not re.search(r"^panic:", text, re.MULTILINE)
    is_right = bool(result) and (result[1] == "PASS" or is_excused)
    return is_right, not is_slow, text


def histories(options):
    """The scenarios are one case, because they use the same ports, and only one of all runs has to be fast."""
    scenarios = [options.scenario] if options.scenario else SCENARIOS
    keep = options.keep and os.path.abspath(options.keep)
    right = quick = 0
    with (
        tempfile.TemporaryDirectory(prefix="etchd-robustness-") as folder,
        tempfile.TemporaryDirectory(prefix="etchd-robustness-") as programs,
        tempfile.TemporaryDirectory(prefix="etchd-robustness-") as mapped,
    ):
        for address in FAILPOINTS:
            threading.Thread(target=http.server.ThreadingHTTPServer(address, NoFailpoints).serve_forever, daemon=True).start()
        install(os.path.abspath(options.server), programs, [])
        install(os.path.abspath(options.server), mapped, servers.MAPPED)
        for nth, scenario in enumerate(scenarios * options.runs):
            # Every third run has its segments in mapped files.
            is_right, is_quick, text = run(scenario, options.members, mapped if nth % 3 == 2 else programs, folder, keep)
            right += is_right
            quick += is_quick
            if options.v or not is_right:
                print("\n".join(line for line in text.splitlines() if options.v or "\tINFO\t" not in line), flush=True)
    due = options.runs * len(scenarios)
    summary = f"{right} of {due} runs passed, {due - quick} of them with less traffic than the suite wants"
    assert right == due and servers.in_time(quick > 0), summary
    return summary


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--runs", type=int, default=1, help="of each scenario")
    parser.add_argument("--scenario", choices=SCENARIOS, help="only this one")
    parser.add_argument("--members", type=int, choices=(1, 3), default=1, help="of the cluster")
    parser.add_argument("--keep", metavar="DIR", help="where data and histories of failed runs are kept")
    parser.add_argument("-v", action="store_true", help="print all that the suite says")
    options = parser.parse_args()
    cases.run(options, [histories], options)


if __name__ == "__main__":
    main()
