"""Tests the job runner with small shell jobs, and checks the real table."""

import argparse
import contextlib
import io
import itertools
import os
import pathlib
import runpy
import subprocess
import sys
import tempfile
import threading
import unittest
from unittest import mock

import candidate
import keys
import table
from attempt import retries
from harness.waiting import until
from job import ROOT, Artifact, Job, Load, Plan
from results import Results
from schedule import Run, fits

main = runpy.run_path(str(ROOT / "tests" / "runner" / "__main__.py"))


class WithJobs(unittest.TestCase):
    def setUp(self):
        self.directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.output = self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.server, self.trace = self.directory / "server", self.directory / "trace"
        self.server.write_text("one")
        self.trace.touch()

    def job(self, name, command="true", load=Load.CLUSTER, seconds=1, **more):
        return Job(name, f"echo {name} >> {self.trace}; {command}", load, seconds, **more)

    def plan(self, *jobs):
        return Plan(jobs, {"server": Artifact(self.server)}, self.directory / "jobs" / "tier")

    def execute(self, *jobs, tier="ci", **options):
        """Returns whether the run succeeded, and which jobs it started."""
        defaults = dict.fromkeys(["patterns", "list", "status", "rerun", "minutes", "seed", "new_candidate", "publish"])
        self.trace.write_text("")
        with mock.patch("signal.signal"):
            options = argparse.Namespace(**defaults | {"tier": tier, "patterns": []} | options)
            return main["execute"](options, self.plan(*jobs)), sorted(self.trace.read_text().split())

    def outcomes(self, name):
        return [result.outcome for result in Results(self.plan().directory).of(name)]


class Running(WithJobs):
    def test_a_failure_prints_its_log_and_runs_again(self):
        jobs = self.job("good"), self.job("bad", "echo the $((6 * 7))nd write is lost; false")
        self.assertEqual(self.execute(*jobs), (False, ["bad", "good"]))
        self.assertIn("the 42nd write is lost", self.output.getvalue())
        self.assertEqual(self.execute(*jobs), (False, ["bad"]))
        self.assertEqual(self.outcomes("bad"), ["failed", "failed"])

    def test_a_timeout_prints_its_log_and_kills_the_children(self):
        job = self.job("hang", f"sleep 1000 & echo $! > {self.directory}/pid; echo step $((1 + 1)); wait")
        with mock.patch.object(Job, "timeout", 3):
            self.assertFalse(self.execute(job)[0])
        self.assertEqual(self.outcomes("hang"), ["timed out"])
        self.assertIn("step 2", self.output.getvalue())
        child = pathlib.Path("/proc", (self.directory / "pid").read_text().strip(), "cwd")
        until("the child's exit", lambda: not child.exists())

    def test_an_interrupted_run_resumes(self):
        gate = self.directory / "gate"
        jobs = [self.job("first"), self.job("second", f"test -e {gate} || sleep 1000", Load.CPU), self.job("third", load=Load.ALONE)]
        plan = self.plan(*jobs)
        run = Run(plan, Results(plan.directory))
        thread = threading.Thread(target=run.test, args=(jobs, 1))
        thread.start()
        try:
            until("the second job", lambda: "second" in self.trace.read_text())
        finally:
            run.stop.set()
            thread.join()

        gate.touch()
        self.assertEqual(self.execute(*jobs), (True, ["second", "third"]))
        self.assertEqual(self.execute(*jobs), (True, []))
        self.assertEqual(self.execute(*jobs, rerun=True), (True, ["first", "second", "third"]))

    def test_a_change_reruns_only_the_jobs_that_it_concerns(self):
        jobs = self.job("server", "cat {server}"), self.job("seeded", "echo {seed}"), self.job("plain")
        self.execute(*jobs)
        self.server.write_text("two")
        self.assertEqual(self.execute(*jobs, status=True), (False, []))
        self.assertEqual(self.execute(*jobs), (True, ["server"]))
        self.assertEqual(self.execute(*jobs, seed=2), (True, ["seeded"]))
        self.assertEqual(self.execute(*jobs[:2], self.job("plain", ": fixed")), (True, ["plain"]))

    def test_a_pass_counts_only_for_the_files_that_ran(self):
        swap, check = self.job("swap", f"echo two > {self.server}"), self.job("check", "grep two {server}", Load.CPU)
        self.assertTrue(self.execute(swap, check)[0])
        self.server.write_text("one")
        self.assertEqual(self.execute(check), (False, ["check"]))
        self.assertFalse(self.execute(self.job("during", "echo three > {server}"))[0])

    def test_assertions_cannot_be_turned_off(self):
        with mock.patch.dict(os.environ, PYTHONOPTIMIZE="1"):
            self.assertFalse(self.execute(self.job("python", '"$PYTHON" -c "assert False"'))[0])

    def test_jobs_die_with_the_runner(self):
        code = (
            "import attempt, os, subprocess\n"
            "with attempt._process_group() as group:\n"
            "    print(subprocess.Popen(['sleep', '1000'], process_group=group, stdout=-3).pid, flush=True)\n"
            "    os.kill(os.getpid(), 9)"
        )
        child = subprocess.run([sys.executable, "-c", code], cwd=ROOT / "tests/runner", stdout=subprocess.PIPE, check=False)
        until("the job's exit", lambda: not pathlib.Path(f"/proc/{int(child.stdout)}/cwd").exists())

    def test_a_torn_line_costs_only_its_own_job(self):
        jobs = self.job("first"), self.job("second", load=Load.CPU)
        self.execute(*jobs)
        path = self.plan().directory / "results.jsonl"
        os.truncate(path, path.stat().st_size - 10)
        self.assertEqual(self.execute(*jobs), (True, ["second"]))
        self.assertEqual(self.execute(*jobs), (True, []))

    def test_a_test_must_not_compile(self):
        self.assertFalse(self.execute(self.job("sneaky", "cargo build || true"))[0])
        self.assertIn("it started a compiler: cargo build", self.output.getvalue())

    def test_a_failed_build_holds_back_its_tests(self):
        jobs = self.job("build", "false", Load.BUILD), self.job("user", needs=("build",)), self.job("other")
        self.assertEqual(self.execute(*jobs), (False, ["build", "other"]))

    def test_a_skip_fails_only_in_ci(self):
        job = self.job("root", "echo it needs root >> $ETCHD_SKIPS")
        for variable, succeeds in (("", True), ("true", False)):
            with mock.patch.dict(os.environ, CI=variable):
                self.assertEqual(self.execute(job), (succeeds, ["root"]))

    def test_minutes_leave_long_jobs_for_later(self):
        self.assertEqual(self.execute(self.job("short"), self.job("long", seconds=7200), minutes=60), (False, ["short"]))

    def test_only_jobs_that_run_alone_are_timed(self):
        with mock.patch.dict(os.environ):
            os.environ.pop("ETCHD_TEST_TIMED", None)
            jobs = self.job("alone", "test -v ETCHD_TEST_TIMED", Load.ALONE), self.job("shared", "! test -v ETCHD_TEST_TIMED")
            self.assertTrue(self.execute(*jobs)[0])

    def test_only_request_timeouts_during_a_stall_are_retried_once(self):
        timeout = f"exit {retries.ONLY_TIMEOUTS}"
        for command, stall, may_retry, count in (
            (timeout, "disk for 0.6 s", True, 2),
            (timeout, "", True, 1),
            (timeout, "disk for 0.6 s", False, 1),
            ("exit 1", "disk for 0.6 s", True, 1),
            (f"printf 'WRON%s writes' G; {timeout}", "disk for 0.6 s", True, 1),
        ):
            with self.subTest(command), mock.patch("harness.stalls.Stalls.found", return_value=stall):
                self.assertEqual(self.execute(self.job("job", command, may_retry=may_retry)), (False, ["job"] * count))

    def test_which_jobs_overlap(self):
        def allows(*loads, **more):
            first, *others = (self.job("job", load=load, **more) for load in loads)
            return fits(first, others, cores=2)

        overlaps = {frozenset(pair) for pair in itertools.permutations(Load, 2) if allows(*pair)}
        self.assertEqual(overlaps, {frozenset((Load.IDLE, Load.CPU)), frozenset((Load.IDLE, Load.CLUSTER))})
        for load, count in {Load.CLUSTER: 4, Load.CPU: 2, Load.ALONE: 1}.items():
            self.assertTrue(allows(*[load] * count) and not allows(*[load] * (count + 1)))
        self.assertFalse(allows(Load.CLUSTER, Load.CLUSTER, weight=3) or allows(Load.BUILD, Load.BUILD, lock="dev"))
        self.assertTrue(allows(Load.CPU, weight=9))


class Releasing(WithJobs):
    """A candidate in a small repository of its own."""

    def setUp(self):
        super().setUp()
        self.root = self.directory / "repository"
        binaries, packages = self.root / "target/candidate/bin", self.root / "target/candidate/packages"
        self.enterContext(mock.patch.object(keys, "ROOT", self.root))
        self.enterContext(mock.patch.multiple(candidate, ROOT=self.root, DIRECTORY=binaries.parent, BINARIES=binaries, PACKAGES=packages))
        self.enterContext(mock.patch.dict(os.environ, CI=""))

        for name, text in {
            ".gitignore": "/target",
            "Cargo.toml": 'workspace.package.version = "9.0.0"',
            "src/lib.rs": "fn one() {}\n\n#[cfg(test)]\nmod tests {\n    fn test() {}\n}\n",
            "tests/reports/other.md": "",
            "scripts/build-tool": "#!/bin/sh\necho /bin/true",
            "scripts/build-tuned": "#!/bin/sh\necho /bin/true",
            "scripts/release": '#!/bin/sh\nmkdir "$8"; cp "$2" "$8/package"; echo packed >> target/log',
        }.items():
            self.write(name, text)
        keys.git("init", "--quiet")
        self.commit()
        candidate.build()
        candidate.pack()
        self.server = binaries / "etchd"

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)
        (self.root / name).chmod(0o755)

    def commit(self):
        keys.git("add", "--all")
        keys.git("-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "--quiet", "--message=change")

    def test_only_a_candidate_whose_jobs_all_passed_is_published(self):
        good, skip = self.job("good", "cat {server}"), self.job("other", "echo no root >> $ETCHD_SKIPS")
        for other in (None, skip, self.job("other", "false")):
            if other:
                self.assertFalse(self.execute(good, other, tier="release")[0])
            self.assertRaises(candidate.Rejected, self.execute, good, other or skip, tier="release", publish=True)
        self.assertFalse((self.root / "target/published").exists())

        jobs = good, self.job("other")
        self.assertEqual(self.execute(*jobs, tier="release"), (True, ["other"]))
        self.assertEqual(self.execute(*jobs, tier="release", publish=True), (True, []))
        self.assertEqual((self.root / "target/published/9.0.0/package").read_bytes(), self.server.read_bytes())
        report = (self.root / "tests/reports/release-9.0.0.md").read_text()
        self.assertRegex(report, rf"(?s){candidate.identity()}.*`good`.*`other`[^\n]*\| 1 \|")

        self.server.write_text("another server")
        self.assertRaises(candidate.Rejected, self.execute, *jobs, tier="release", publish=True)

    def test_only_a_change_to_the_product_needs_a_new_candidate(self):
        source = (self.root / "src/lib.rs").read_text()
        self.write("src/lib.rs", source.replace("fn test", "fn fixed_test"))
        self.write("src/module/tests.rs", "fn new_test() {}")
        candidate.check_current()
        self.write("src/lib.rs", source.replace("one", "two"))
        self.assertRaisesRegex(candidate.Rejected, "src/lib.rs", candidate.check_current)
        self.assertRaisesRegex(candidate.Rejected, "commit these changes", candidate.discard)

    def test_the_packages_follow_the_manual(self):
        for name, count in (("tests/new.py", 1), ("docs/page.md", 2)):
            self.write(name, "text")
            self.commit()
            candidate.pack()
            self.assertEqual((self.root / "target/log").read_text().count("packed"), count)


class Table(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.plans = {tier: table.plan(tier) for tier in table.TIERS}

    def test_names_are_unique_and_commands_parse(self):
        commands = set()
        for plan in self.plans.values():
            self.assertEqual(len({job.name for job in plan.jobs}), len(plan.jobs))
            commands |= {job.command.format(seed=1, **dict.fromkeys(plan.artifacts, "x")) for job in plan.jobs}
        subprocess.run(["bash", "-n"], input="\n".join(commands), text=True, check=True)

    def test_every_input_exists(self):
        inputs = {pathspec for plan in self.plans.values() for job in plan.jobs for pathspec in job.inputs}
        self.assertEqual([pathspec for pathspec in inputs if not keys.files(pathspec)], [])

    def test_every_script_has_a_job(self):
        scripts = runpy.run_path(str(keys.COMPAT / "run"))["scripts"]().keys()
        used = {name for plan in self.plans.values() for job in plan.jobs for name in keys.SCRIPT.findall(job.command)}
        # This one only records what etcd does, for a unit test.
        self.assertEqual(scripts - used, {"permissions"})

    def test_a_script_depends_on_what_it_imports_and_names(self):
        (job,) = (job for job in self.plans["ci"].jobs if job.name == "migration/upgrade")
        names = {path.name for path in keys.sources(job)}
        self.assertLessEqual({"upgrade.py", "clusters.py", "waiting.py", "witness", "etcd"}, names)
        self.assertFalse({"repair.py", "difftest"} & names)
