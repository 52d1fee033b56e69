"""Tests the case runner, the wait function, and that only request timeouts are retried. It starts no server."""

import contextlib
import io
import pathlib
import subprocess
import sys
import unittest
from unittest import mock

sys.path.append(str(pathlib.Path(__file__).parents[1] / "compat"))

from harness import cases, clusters, retries, waiting

DEADLINE = "Error: context deadline exceeded\n"
DENIED = "Error: etcdserver: permission denied\n"


@contextlib.contextmanager
def cluster_whose_etcdctl(prints, exits=1, member_status=None):
    cluster = clusters.Cluster("etchd")
    cluster.members[0].process = mock.Mock(poll=lambda: member_status)
    with cluster.scratch, mock.patch("subprocess.run", return_value=subprocess.CompletedProcess([], exits, "", prints)):
        yield cluster


def put(stderr=DEADLINE, member_status=None):
    with cluster_whose_etcdctl(stderr, member_status=member_status) as cluster:
        cluster.ctl("put", "key", "value")


def violation():
    raise AssertionError("an acknowledged write is missing")


def run(named, *words, on_request=()):
    """Returns the exit status and the output of a script with these cases."""
    output = io.StringIO()
    with contextlib.redirect_stdout(output):
        try:
            cases.run(cases.parser("", server=False).parse_args(words), named, on_request=on_request)
        except SystemExit as end:
            return end.code or 0, output.getvalue()


class Cases(unittest.TestCase):
    def listed(self, *words):
        return run(dict.fromkeys(["a", "b", "c-1", "c-2", "slow"]), "--list", *words, on_request=["slow"])[1].split()

    def test_selection(self):
        self.assertEqual(self.listed(), ["a", "b", "c-1", "c-2"])
        self.assertEqual(self.listed("--only", "slow,c-*"), ["c-1", "c-2", "slow"])
        self.assertEqual([self.listed("--shard", f"{k}/3") for k in (1, 2, 3)], [["a", "c-2"], ["b"], ["c-1"]])

    def test_selecting_nothing_fails(self):
        self.assertIn("no case is called typo", run({"a": print}, "--only", "a,typo")[0])
        self.assertIn("no case is selected", run({"a": print}, "--shard", "2/2")[0])

    def test_a_failure_does_not_hide_later_cases(self):
        status, output = run({"first": violation, "second": lambda: "fine"})
        self.assertEqual(status, 1)
        self.assertRegex(output, r"(?s)FAILED  first.*write is missing.*ok      second.*fine\n1 passed, 1 failed")

    def test_a_verdict_or_a_generator_is_no_pass(self):
        for result in (False, iter(())):
            self.assertEqual(run({"a": lambda result=result: result})[0], 1)

    def test_a_case_cannot_end_the_script_successfully(self):
        self.assertIn("it ended the program", run({"first": sys.exit, "second": violation})[0])

    def test_a_wait_looks_again_after_a_stall(self):
        with mock.patch("time.monotonic", side_effect=[0, 0, 100]):
            self.assertEqual(waiting.until("it", mock.Mock(side_effect=[None, 7]), pause=0), 7)
        self.assertRaises(waiting.NeverHappened, waiting.until, "it", lambda: None, seconds=0, pause=0)

    def test_only_the_named_error_is_a_rejection(self):
        with cluster_whose_etcdctl(DENIED) as cluster:
            cluster.check_rejects("permission denied", "get", "key")
        for prints, exits in ((DEADLINE, 1), (DENIED + DEADLINE, 1), ("", 0)):
            with cluster_whose_etcdctl(prints, exits) as cluster, self.assertRaises((RuntimeError, AssertionError)):
                cluster.check_rejects("permission denied", "get", "key")


class Retries(unittest.TestCase):
    def test_request_timeouts_have_their_own_exit_status(self):
        self.assertEqual(run({"a": put, "b": lambda: None})[0], retries.ONLY_TIMEOUTS)

    def test_other_failures_are_final(self):
        def timeout_during_cleanup():
            try:
                violation()
            finally:
                put()

        for name, case in {
            "violation": violation,
            "cleanup": timeout_during_cleanup,
            "condition": lambda: waiting.until("equal hashes", lambda: None, seconds=0, pause=0),
            "crash": lambda: put(member_status=-11),
            "error": lambda: put(f"warning: {DEADLINE}Error: etcdserver: corrupt cluster\n"),
        }.items():
            with self.subTest(name):
                self.assertEqual(run({"timeout": put, name: case})[0], 1)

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
