#!/usr/bin/env python3
"""Runs test suites in Go that start a server's program themselves: etcd's own, and those of Kubernetes' storage and Vitess.

Usage: gosuites.py --server PATH --suite etcd|integration|kubernetes|vitess [--only REGEX] [--jobs N] [--all] [--keep DIR] [-v]

A test that fails is also run on real etcd. If it fails there too, it need not pass, and neither do the tests that
suites.md lists. Only a timeout gets a second try. Each test runs in a network namespace of its own, because all
tests use the same ports. That needs root.
"""

import argparse
import concurrent.futures
import ctypes
import fcntl
import fnmatch
import itertools
import os
import re
import signal
import socket
import struct
import subprocess
import sys
import tempfile

from harness import foreign, retries, servers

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
# The tests of the suite `short`. Each takes a few seconds, and together they use every service of the API.
SHORT = {
    "common": """
        Alarm AuthPrefixPerm AuthTxn Compact EndpointHashKV EndpointHealth KVDelete KVGet KVGetStream KVPut LeaseGrantAndList
        LeaseGrantKeepAliveOnce LeaseGrantRevoke MemberList TxnFail TxnSucc UserChangePassword Watch
    """,
    "e2e": """
        ConnectionMultiplexing CtlV3Elect CtlV3GetFormat CtlV3Lock CtlV3MakeMirror CtlV3MoveLeaderScenarios CtlV3Snapshot
        CurlV3KVTxn CurlV3LockOperations CurlV3Watch EtcdUnixPeers HTTPHealthHandler ServerJsonLogging
    """,
    "integration": """
        ElectionFailover MoveLeader RestartMember STMConflict STMSerialize SnapshotAndRestartMember TLSClusterOf3 V3AuthRevision
        V3ElectionObserve V3HashRestart V3LeaseExists V3LeaseSwitch V3LockLockWaiter V3RangeRequest V3RangeStreamLargeValues
        V3TxnNestedPath V3TxnRangeCompare V3TxnTooManyOps
    """,
}
SUITES["short"] = {**SUITES["etcd"], "integration": "integration/integration"}
# Tests with these prefixes run one at a time, after the others. The first saturate the CPUs and then allow a watch
# 150 ms. The second needs five members to keep their leader with an election timeout of 100 ms.
TIMED = ("TestWatchDelay", "TestNetworkPartition5MembersLeaderInMajority")
# The time limit for one test with all its cases, in seconds.
PATIENCE = 420
CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS = 0x8914
IFF_UP = 1
RESULTS = {"PASS": True, "FAIL": False, "SKIP": None}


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
        return {f"{program}/{name}": result for name, result in results.items() if name not in inner}, text


def listed(suite, server):
    """Returns patterns of the tests that suites.md exempts. When the suites run against etcd itself, nothing is exempt."""
    rows = foreign.rows_about("etcd" if suite == "short" else suite, 3)
    return [] if servers.is_etcd(server) else [cells[1] for cells in rows]


def keep(folder, program, test, text):
    if folder:
        os.makedirs(folder, exist_ok=True)
        with open(os.path.join(folder, f"{program}-{test}.log"), "w", encoding="utf-8") as file:
            file.write(text)


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", required=True, help="the server under test")
    parser.add_argument("--suite", required=True, choices=SUITES)
    parser.add_argument("--only", default="", metavar="REGEX", help="only tests whose program/name this is found in")
    parser.add_argument("--jobs", type=int, default=4, help="tests at once")
    parser.add_argument("--all", action="store_true", help="etcd's on every kind of cluster, not just one member and three with TLS")
    parser.add_argument("--keep", metavar="DIR", help="where what each failed test printed is kept")
    parser.add_argument("-v", action="store_true", help="print the result of every case")
    options = parser.parse_args()
    patterns = listed(options.suite, options.server)
    passed = skipped = 0
    complaints, known = [], []
    with tempfile.TemporaryDirectory(prefix="etchd-suite-") as folder, concurrent.futures.ThreadPoolExecutor(options.jobs) as pool:
        server = Runner(options.suite, options.server, os.path.join(folder, "server"), options.all)
        oracle = Runner(options.suite, servers.ETCD, os.path.join(folder, "oracle"), options.all)

        def is_known(name):
            return any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)

        def judge(program, test):
            results, text = server.run(program, test)
            failed = {name for name, result in results.items() if result is False}
            if not all(map(is_known, failed)):
                keep(options.keep, program, test, text)
                there, their_text = oracle.run(program, test)
                timed_out = retries.is_go_timeout(text)
                # A timeout on etcd says nothing about a wrong result here.
                is_comparable = timed_out or not retries.is_go_timeout(their_text)
                excused = {name for name in failed if is_comparable and there.get(name) is not True}
                # Many of these tests give a busy machine too little time.
                again = server.run(program, test)[0] if timed_out and failed - excused else {}
                for name in failed:
                    if name in excused:
                        results[name] = "fails on etcd too"
                    elif retries.is_cleanup_race(text):
                        results[name] = "only its cleanup fails"
                    elif again.get(name) is True:
                        results[name] = "passes at the second try"
                # A rare failure may not come back for a run with --keep.
                if any(results[name] is False and not is_known(name) for name in failed):
                    lines = [line for line in text.splitlines() if "logger.go" not in line]
                    print("\n".join(lines[-20:]), flush=True)
            return results

        tests = [(program, test) for program in server.programs for test in server.names(program)]
        if options.suite == "short":
            tests = [(program, "Test" + name) for program, names in SHORT.items() for name in names.split()]
        tests = [test for test in tests if re.search(options.only, "/".join(test))]
        timed = [test for test in tests if test[1].startswith(TIMED)]
        futures = [pool.submit(judge, *test) for test in tests if test not in timed]
        parallel = (future.result() for future in concurrent.futures.as_completed(futures))
        for results in itertools.chain(parallel, itertools.starmap(judge, timed)):
            for name, result in results.items():
                passed += result is True
                skipped += result is None
                if result is False:
                    (known if is_known(name) else complaints).append(name)
                if options.v or result not in (True, None):
                    words = {True: "ok", False: "listed" if is_known(name) else "FAILED", None: "skipped"}
                    print(f"{words.get(result, result)}: {name}", flush=True)
    print(f"{options.suite}: {passed} cases passed, {len(complaints)} failed, {len(known)} listed, {skipped} skipped")
    return 1 if complaints or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
