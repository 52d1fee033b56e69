#!/usr/bin/env python3
"""Tests that the harness retries request timeouts, and never a safety violation. It starts no server."""

import os
import runpy
import subprocess
import traceback
import unittest
from unittest import mock

from harness import clusters, retries

judge = runpy.run_path(os.path.join(os.path.dirname(__file__), "run"))["judge"]
DEADLINE = "Error: context deadline exceeded\n"


def output_of(action, stderr="", status=None):
    """Returns the traceback of an action on a cluster whose etcdctl fails, and whose member has this exit status."""
    cluster = clusters.Cluster("etchd")
    cluster.members[0].process = mock.Mock(poll=lambda: status)
    failure = subprocess.CompletedProcess([], 1, "", stderr)
    with cluster.scratch, mock.patch("subprocess.run", return_value=failure), mock.patch.object(clusters, "PATIENCE", 0):
        try:
            action(cluster)
        except RuntimeError:
            return traceback.format_exc()
    raise AssertionError("the action did not fail")


def put(cluster):
    cluster.ctl("put", "key", "value")


def passes(*failures, stall="disk for 0.6 s", group="clusters"):
    """Returns the runner's verdict on a part that would pass after these failures."""
    results = [(False, failure) if isinstance(failure, str) else failure for failure in failures]
    with mock.patch("harness.stalls.Stalls.found", return_value=stall), mock.patch.dict(os.environ, ETCHD_TIMES=""):
        return judge((group, "part", mock.Mock(side_effect=[*results, (True, "ok")]))) is None


class Retries(unittest.TestCase):
    def test_timeout_during_a_stall_is_retried_once(self):
        timeout = output_of(put, DEADLINE)
        self.assertTrue(passes(timeout))
        self.assertFalse(passes(timeout, timeout))
        self.assertFalse(passes(timeout, stall=""))
        self.assertFalse(passes(timeout, group="faults"))

    def test_other_failures_are_final(self):
        timeout, diverged = output_of(put, DEADLINE), output_of(clusters.Cluster.check_equal, DEADLINE)
        for failure in (
            "",
            "WRONG writes: an acknowledged write is missing",
            f"WRONG writes: an acknowledged write is missing\n{timeout}",
            f"thread 'shard' panicked\n{timeout}",
            diverged,
            diverged + timeout,
            output_of(put, DEADLINE, status=-11),
            output_of(put, f"warning: {DEADLINE}Error: etcdserver: corrupt cluster\n"),
            subprocess.TimeoutExpired("part", 1),
        ):
            with self.subTest(failure):
                self.assertFalse(passes(failure))

    def test_go_suites_excuse_a_cleanup_race_only_if_it_is_alone(self):
        race = "    testing.go:1464: TempDir RemoveAll cleanup: unlinkat /d/member/etchd: directory not empty\n"
        self.assertTrue(retries.is_cleanup_race(race))
        self.assertFalse(retries.is_cleanup_race("    kv_test.go:7: revision 4 is missing\n" + race))

    def test_go_suites_retry_only_timeouts(self):
        log = "    logger.go:146: WARN context deadline exceeded\n"
        testify = "    kv_test.go:9: \n        \tError Trace:\tkv_test.go:9\n        \tError:\t{}:\n        \t\t" + DEADLINE
        timeout, wrong = testify.format("Received unexpected error"), "    kv_test.go:7: revision 4 is missing\n"
        self.assertTrue(retries.is_go_timeout(log + timeout))
        self.assertTrue(retries.is_go_timeout("    kv_test.go:9: etcdserver: request timed out\n"))
        for output in (
            "hangs\n",
            log,
            log + wrong,
            wrong + timeout,
            timeout + "panic: nil map\n",
            testify.format("Not equal"),
            "    lock_test.go:5: expected context deadline exceeded, got the lock\n",
        ):
            with self.subTest(output):
                self.assertFalse(retries.is_go_timeout(output))


if __name__ == "__main__":
    unittest.main(buffer=True)
