#!/usr/bin/env python3
"""Runs test suites in Go that start a server's program themselves: etcd's own, and those of Kubernetes' storage and Vitess.

A case may fail only if suites.md lists it, and a minimum number has to pass. Only a timeout gets a second try.
Each test runs in a network namespace of its own, because all tests use the same ports. That needs root.
"""

import argparse
import collections
import concurrent.futures
import ctypes
import fcntl
import fnmatch
import itertools
import math
import os
import re
import signal
import socket
import struct
import subprocess
import sys
import tempfile

from harness import cases, foreign, retries, servers

PROGRAMS = os.path.join(servers.ORACLES, "bin")
# The programs of each suite, and the folder below ORACLES in which each program has to run.
SUITES = {
    "etcd": {"common": "etcd-tests/common", "e2e": "etcd-tests/e2e"},
    "integration": {
        "integration": "integration/integration",
        "integration-clientv3": "integration/integration/clientv3",
        "integration-concurrency": "integration/integration/clientv3/concurrency",
        "integration-connectivity": "integration/integration/clientv3/connectivity",
        "integration-grpcproxy": "integration/integration/proxy/grpcproxy",
        "integration-examples": "integration/integration/clientv3/examples",
        "integration-recipes": "integration/integration/clientv3/experimental/recipes",
        "integration-lease": "integration/integration/clientv3/lease",
        "integration-naming": "integration/integration/clientv3/naming",
        "integration-snapshot": "integration/integration/clientv3/snapshot",
        "integration-watch": "integration/integration/clientv3/watch",
    },
    "kubernetes": {
        "storage-etcd3": "kubernetes/pkg/storage/etcd3",
        "storage-cacher": "kubernetes/pkg/storage/cacher",
        "storage-factory": "kubernetes/pkg/storage/storagebackend/factory",
        "registry": "kubernetes/pkg/registry/generic/registry",
    },
    "vitess": {"vitess-topology": "vitess/go/vt/topo/etcd2topo"},
}
# The fewest cases that have to pass in each suite. Tests that skip themselves, or are not found, fail in no other way.
MINIMUM = {"etcd": 480, "integration": 380, "kubernetes": 1850, "vitess": 5}
# Tests with these prefixes run one at a time, after the others. The first saturate the CPUs and then allow a watch
# 150 ms. The second needs five members to keep their leader with an election timeout of 100 ms.
TIMED = ("TestWatchDelay", "TestNetworkPartition5MembersLeaderInMajority")
# The time limit for one test with all its cases, in seconds.
PATIENCE = 420
CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS = 0x8914
IFF_UP = 1
RESULTS = {"PASS": True, "FAIL": False, "SKIP": None}
RETRIED, CLEANUP_RACE = "passed at the second try", "failed only in the cleanup"


def alone():
    """Moves a process that is about to start into a network namespace that has only a loopback device."""
    servers.die_with_parent()
    os.setsid()
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "unshare")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as s:
        fcntl.ioctl(s, SIOCSIFFLAGS, struct.pack("16sh14x", b"lo", IFF_UP))


class Runner:
    """Runs the tests of a suite against one server."""

    def __init__(self, suite, server, folder, everything):
        self.programs = SUITES[suite]
        self.server = os.path.abspath(server)
        self.folder = folder
        self.everything = everything
        # The folder in which etcd's and Vitess' tests look for the server's program.
        os.makedirs(folder)
        extra = [] if servers.is_etcd(self.server) else os.environ.get("ETCHD_EXTRA_ARGUMENTS", "").split()
        foreign.install([self.server, *extra], folder)

    def command(self, program, *arguments):
        words = [os.path.join(PROGRAMS, program), *arguments]
        return words + [f"-bin-dir={self.folder}"] if program in SUITES["etcd"] else words

    def names(self, program):
        done = subprocess.run(
            self.command(program, "-test.list=.*"), cwd=os.path.join(servers.ORACLES, self.programs[program]),
            stdout=subprocess.PIPE, check=True,
        )
        return re.findall(r"^(?:Test|Example)\w+$", done.stdout.decode(), re.MULTILINE)

    def run(self, program, test):
        """Returns the results of a test's cases (True, False, or None for skipped), and everything that was printed."""
        with tempfile.TemporaryDirectory(prefix="etchd-suite-") as scratch:
            process = subprocess.Popen(
                self.command(program, f"-test.run=^{test}$", "-test.v", f"-test.timeout={PATIENCE}s"),
                cwd=os.path.join(servers.ORACLES, self.programs[program]), preexec_fn=alone, stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                env=dict(
                    os.environ, TMPDIR=scratch, ETCHD_TEST_SERVER=self.server,
                    PATH=os.pathsep.join([self.folder, os.environ["PATH"], PROGRAMS]),
                    E2E_TEST_MINIMAL="false" if self.everything else "true",
                ),
            )
            try:
                text = process.communicate(timeout=PATIENCE + 30)[0]
            except subprocess.TimeoutExpired:
                text = b"hangs\n"
            finally:
                # Ends the processes that a failed test has left behind.
                try:
                    os.killpg(process.pid, signal.SIGKILL)
                except ProcessLookupError:
                    pass
                process.wait()
        text = text.decode(errors="replace")
        # A case that began and did not end was running when the test crashed.
        results = dict.fromkeys(re.findall(r"^=== RUN +(\S+)", text, re.MULTILINE) or [test], False)
        for word, name in re.findall(r"--- (PASS|FAIL|SKIP): (\S+) \(", text):
            results[name] = RESULTS[word]
        inner = {name[:at] for name in results for at in range(len(name)) if name[at] == "/"}
        # A test can fail in its own code, although none of its cases does.
        failed = [name for name, result in results.items() if result is False]
        inner -= {name for name in failed if not any(other.startswith(f"{name}/") for other in failed)}
        return {f"{program}/{name}": result for name, result in results.items() if name not in inner}, text


def listed(suite, server):
    """Returns patterns of the tests that suites.md exempts. When the suites run against etcd itself, nothing is exempt."""
    rows = foreign.rows_about(suite, 3)
    if unexplained := [cells[1] for cells in rows if not cells[2]]:
        sys.exit(f"suites.md gives no reason for {', '.join(unexplained)}")
    return [] if servers.is_etcd(server) else [cells[1] for cells in rows]


def has_passed(name, results):
    """Returns whether a case has passed. A test that has cases is among the results only if its own code failed."""
    own = [result for other, result in results.items() if f"{other}/".startswith(f"{name}/")]
    return True in own and False not in own


def keep(folder, program, test, text):
    if folder:
        os.makedirs(folder, exist_ok=True)
        with open(os.path.join(folder, f"{program}-{test}.log"), "w", encoding="utf-8") as file:
            file.write(text)


def parse():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter,
        parents=[cases.parser(None)], conflict_handler="resolve",
    )  # fmt: skip
    add = parser.add_argument
    add("--suite", required="--list" not in sys.argv, choices=SUITES)
    add("--only", default="", metavar="REGEX", help="only tests whose program/name this is found in. Lifts the minimum")
    add("--list", action="store_true", help="print the test programs, and exit")
    add("--jobs", type=int, default=4, help="tests at once")
    add("--all", action="store_true", help="etcd's on every kind of cluster, not just one member and three with TLS")
    add("--keep", metavar="DIR", help="where what each failed test printed is kept")
    add("-v", action="store_true", help="print the result of every case")
    return parser.parse_args()


def main():
    options = parse()
    if options.list:
        print(*(name for suite in SUITES if options.suite in (None, suite) for name in SUITES[suite]), sep="\n")
        return 0

    patterns, counts = listed(options.suite, options.server), collections.Counter()
    number, shards = options.shard
    with tempfile.TemporaryDirectory(prefix="etchd-suite-") as folder, concurrent.futures.ThreadPoolExecutor(options.jobs) as pool:
        server = Runner(options.suite, options.server, os.path.join(folder, "server"), options.all)

        def is_known(name):
            return any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)

        def judge(program, test):
            results, text = server.run(program, test)
            failed = {name for name, result in results.items() if result is False and not is_known(name)}
            if not failed:
                return results

            keep(options.keep, program, test, text)
            if retries.is_cleanup_race(text):
                results |= dict.fromkeys(failed, CLEANUP_RACE)
            elif retries.is_go_timeout(text):
                # Many of these tests give a busy machine too little time.
                again = server.run(program, test)[0]
                results |= {name: RETRIED for name in failed if has_passed(name, again)}

            # A rare failure may not come back for a run with --keep.
            if any(results[name] is False for name in failed):
                lines = [line for line in text.splitlines() if "logger.go" not in line]
                print("\n".join(lines[-20:]), flush=True)
            return results

        tests = [(program, test) for program in server.programs for test in server.names(program)]
        tests = [test for test in tests if re.search(options.only, "/".join(test))][number - 1 :: shards]
        timed = [test for test in tests if test[1].startswith(TIMED)]
        futures = [pool.submit(judge, *test) for test in tests if test not in timed]
        parallel = (future.result() for future in concurrent.futures.as_completed(futures))
        for results in itertools.chain(parallel, itertools.starmap(judge, timed)):
            for name, result in results.items():
                words = {True: "passed", False: "listed" if is_known(name) else "FAILED", None: "skipped"}
                outcome = words.get(result, result)
                counts[outcome] += 1
                if options.v or result not in (True, None):
                    print(f"{outcome}: {name}", flush=True)

    # Each shard has to reach its share, so that all of them together reach the minimum.
    minimum = 1 if options.only else math.ceil(MINIMUM[options.suite] / shards)
    passed = counts["passed"] + counts[RETRIED] + counts[CLEANUP_RACE]
    print(
        f"{options.suite}: {passed} cases passed (minimum {minimum}), {counts['FAILED']} failed, "
        f"{counts['listed']} listed, {counts['skipped']} skipped. "
        f"{counts[RETRIED]} {RETRIED}, {counts[CLEANUP_RACE]} {CLEANUP_RACE}"
    )
    return 1 if counts["FAILED"] or passed < minimum else 0


if __name__ == "__main__":
    sys.exit(main())
