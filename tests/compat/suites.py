#!/usr/bin/env python3
"""Runs the test suite of another project's client against real etcd and against a server, and compares.

A test that passes on etcd has to pass on the server, except for the tests that suites.md lists. Both servers are tested
at the same time, so that the many pauses of the suites pass only once. Neither server syncs its disk: the suites use
leases of two and three seconds, and a shared disk that is still busy with the build may need as long for one write.
"""

import concurrent.futures
import functools
import os
import re
import subprocess
import sys
import tempfile
import xml.etree.ElementTree

from harness import cases, foreign, servers

HERE = os.path.dirname(os.path.abspath(__file__))
# The time limit for each test and each group of tests, in seconds. None of them takes nearly as long.
PATIENCE = 240
UNSYNCED = "--unsafe-no-fsync"
# The result of a test that was not run.
NOT_RUN = "not run"
# The fewest tests that have to pass. Tests that are skipped or not found on both servers show in no comparison.
MINIMUM = {"etcd-client": 28, "etcd3": 80, "tooz": 68}


def listed(suite, server):
    """Returns the rows of suites.md for one suite: the name of each test, where it fails, and the text of its failure."""
    rows = {}
    for cells in foreign.rows_about(suite, 5):
        if cells[2] not in ("etcd", "etchd", NOT_RUN) or not cells[4] or cells[1] in rows:
            sys.exit(f"suites.md: a wrong or double row: {cells}")
        # When the suites run against etcd itself, nothing is missing there.
        if cells[2] == "etchd" and servers.is_etcd(server):
            continue
        rows[cells[1]] = cells[2], re.compile(cells[3].replace(r"\|", "|"))
    return rows


def start(command, **more):
    """Runs a program to its end. Returns its exit code (None if it hung) and everything that it printed."""
    try:
        done = subprocess.run(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, stdin=subprocess.DEVNULL, check=False,
            timeout=PATIENCE, **more,
        )
    except subprocess.TimeoutExpired as e:
        return None, (e.stdout or b"").decode(errors="replace") + "\nhangs\n"
    return done.returncode, done.stdout.decode(errors="replace")


def etcd_client(binary, programs, skipped):
    """Runs each test separately and in order, so that a failed test can be told apart from its effects on others."""
    results = {}
    # The configuration of the project's own CI: small chunks of RangeStream, a root user, and short tokens.
    with servers.Server(binary, UNSYNCED, "--max-request-bytes=10204", "--auth-token-ttl=2") as server:
        ctl = [servers.ETCDCTL, "--endpoints", server.endpoint]
        for words in (["user", "add", "root", "--new-user-password=rootpwd"], ["user", "grant-role", "root", "root"]):
            code, text = start([*ctl, *words])
            if code != 0:
                raise RuntimeError(text)
        env = dict(os.environ, ETCHD_TEST_ENDPOINT=server.endpoint)
        for name in ("client", "namespace"):
            _, text = start([programs[name], "--list"])
            for test in re.findall(r"^(\w+): test$", text, re.MULTILINE):
                if f"{name}::{test}" in skipped:
                    results[f"{name}::{test}"] = NOT_RUN
                    continue
                code, text = start([programs[name], "--exact", test, "--include-ignored"], env=env)
                passed = code == 0 and "1 passed" in text
                results[f"{name}::{test}"] = None if passed else text
    return results


# The groups run at the same time, each with a server of its own, because most of their time is spent waiting.
ETCD3_GROUPS = [
    "watch_key",
    "watch and not watch_key",
    "lock and (expire or refresh)",
    "lock and not (expire or refresh)",
    "not watch and not lock",
]

# A plugin for pytest. It sends every client without an endpoint to the server under test, and makes hypothesis choose
# the same examples each time.
ETCD3_PLUGIN = """
import os
import etcd3
import hypothesis
host, _, port = os.environ["ETCHD_TEST_ENDPOINT"].partition(":")
etcd3.client.__defaults__ = (host, int(port), *etcd3.client.__defaults__[2:])
register = hypothesis.settings.register_profile
def register_profile(name, parent=None, **settings):
    register(name, parent, derandomize=True, database=None, **settings)
type.__setattr__(hypothesis.settings, "register_profile", staticmethod(register_profile))
"""


def etcd3_group(binary, group):
    folder = os.path.join(servers.ORACLES, "etcd3")
    # Some tests stop the other members of the cluster around a serializable read. A cluster of one has no others. A
    # sleeping process takes their place, because the tests have to find something to stop.
    other = subprocess.Popen(["sleep", str(10 * PATIENCE)], preexec_fn=servers.die_with_parent)
    with servers.Server(binary, UNSYNCED) as server, tempfile.TemporaryDirectory() as scratch:
        try:
            # Newer versions of etcdctl have no "snapshot status".
            ctl = f'case " $* " in *" snapshot "*) ctl={servers.ETCDCTL_OLD} ;; *) ctl={servers.ETCDCTL} ;; esac'
            foreign.tool(scratch, "etcdctl", f'{ctl}\nexec $ctl --endpoints={server.endpoint} "$@"')
            foreign.tool(scratch, "pgrep", f"echo {other.pid}")
            with open(os.path.join(scratch, "etcd3_at_server.py"), "w", encoding="utf-8") as file:
                file.write(ETCD3_PLUGIN)
            env = dict(
                os.environ,
                PATH=scratch + os.pathsep + os.environ["PATH"],
                PYTHONPATH=os.pathsep.join([folder, os.path.join(folder, "needs"), scratch]),
                PYTHONDONTWRITEBYTECODE="1",
                PYTEST_DISABLE_PLUGIN_AUTOLOAD="1",
                PYTHON_ETCD_HTTP_URL=f"http://{server.endpoint}",
                ETCHD_TEST_ENDPOINT=server.endpoint,
                TEST_ETCD_VERSION="v3.5.0",  # the tests only know versions up to v3.4, and compare them as text
            )
            report = os.path.join(scratch, "report.xml")
            _, text = start(
                [sys.executable, "-m", "pytest", "-p", "etcd3_at_server", "-p", "no:cacheprovider", "-q", "--tb=short",
                 "-k", group, f"--junitxml={report}", "tests"],
                cwd=folder, env=env,
            )
        finally:
            other.kill()
            other.wait()
        return reported(report, f"{group}: {text}")


def reported(report, text, may_skip=False):
    """Returns the results that pytest has written. Without a report, `text` says why. A test that skips itself has failed,
    or is left out.
    """
    if not os.path.exists(report):
        raise RuntimeError(text)
    results = {}
    for case in xml.etree.ElementTree.parse(report).iter("testcase"):
        name = f"{case.get('classname').rpartition('.')[2]}::{case.get('name')}"
        if may_skip and case.find("skipped") is not None:
            continue
        bad = [e for e in case if e.tag in ("failure", "error", "skipped")]
        # A test that fails and whose cleanup fails too is reported twice.
        before = results.get(name) or ""
        results[name] = before + "".join(f"{e.get('message')}\n{e.text}\n" for e in bad) or None
    return results


# The groups of tooz' tests that use the server. One test is left out because it connects to a server of nobody.
TOOZ_GROUPS = [
    "TestAPI and (lock or watch)",
    "TestAPI and not lock and not watch and not bad_host",
    "TestPartitioner and not FileTest and not IPCTest",
]


def tooz_group(binary, group):
    folder = os.path.join(servers.ORACLES, "tooz")
    with servers.Server(binary, UNSYNCED) as server, tempfile.TemporaryDirectory() as scratch:
        report = os.path.join(scratch, "report.xml")
        env = dict(
            os.environ, PYTHONPATH=folder, PYTHONDONTWRITEBYTECODE="1", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1",
            TOOZ_TEST_URL=f"etcd3+http://{server.endpoint}?api_version=v3",
        )
        _, text = start(
            [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-q", "--tb=short", "-k", group,
             f"--junitxml={report}", "tooz/tests/test_coordination.py", "tooz/tests/test_partitioner.py"],
            cwd=folder, env=env,
        )
        # The tests skip what the driver cannot do.
        return reported(report, f"{group}: {text}", may_skip=True)


def run_suite(suite, server, rows):
    """Returns the results of etcd and of the server. Each test has None if it passed, and otherwise its output."""
    binaries = [servers.ETCD, server]
    if suite == "etcd-client":
        programs = foreign.rust_programs()
        never = {test for test, (where, _) in rows.items() if where == NOT_RUN}
        # These tests need something that etchd does not have yet. Running them on etcd as well would only cost half a
        # minute of waiting for tokens to expire.
        missing = {test for test, (where, _) in rows.items() if where == "etchd"}
        jobs = [[(etcd_client, binary, programs, skip)] for binary, skip in zip(binaries, (never | missing, never))]
    else:
        run_group, groups = {"etcd3": (etcd3_group, ETCD3_GROUPS), "tooz": (tooz_group, TOOZ_GROUPS)}[suite]
        jobs = [[(run_group, binary, group) for group in groups] for binary in binaries]
    os.sync()  # writes the build results, so that the disk is idle
    with concurrent.futures.ThreadPoolExecutor(sum(map(len, jobs))) as pool:
        running = [[pool.submit(*job) for job in one] for one in jobs]
        return [{test: text for future in one for test, text in future.result().items()} for one in running]


def judge(rows, oracle, tested):
    """Returns the complaints, and the number of tests that have to pass and did."""
    complaints, passed = [], 0
    if oracle.keys() != tested.keys():
        complaints.append(f"other tests on etcd than on the server: {sorted(oracle.keys() ^ tested.keys())}")
    complaints += [f"{test}: listed in suites.md, but there is no such test" for test in sorted(rows.keys() - oracle.keys())]
    for test in sorted(oracle.keys() & tested.keys()):
        where, says = rows.get(test, (None, None))
        there, here = oracle[test], tested[test]
        if where == NOT_RUN:
            continue
        if where == "etcd":
            if there is None:
                complaints.append(f"{test}: listed as failing on etcd, but passes there")
            elif not says.search(there):
                complaints.append(f"{test}: fails on etcd with other words than suites.md says:\n{there}")
        elif there not in (None, NOT_RUN):
            complaints.append(f"{test}: fails on etcd:\n{there}")
        elif where == "etchd":
            if here is None:
                complaints.append(f"{test}: listed as failing on etchd, but passes there")
            elif not says.search(here):
                complaints.append(f"{test}: fails with other words than suites.md says:\n{here}")
        elif here is not None:
            complaints.append(f"{test}: passes on etcd and fails here:\n{here}")
        else:
            passed += 1
    return complaints, passed


def compare(suite, options):
    rows = listed(suite, options.server)
    oracle, tested = run_suite(suite, options.server, rows)
    if options.v:
        for test, there in oracle.items():
            on_etcd, here = ({None: "ok", NOT_RUN: NOT_RUN}.get(text, "FAILED") for text in (there, tested.get(test)))
            print(f"{test}: {on_etcd} on etcd, {here} here")
    complaints, passed = judge(rows, oracle, tested)
    if passed < MINIMUM[suite]:
        complaints.append(f"at least {MINIMUM[suite]} tests have to pass")
    summary = f"{passed} of {len(oracle)} tests have to pass and do"
    assert not complaints, "\n".join([*complaints, summary])
    return summary


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("-v", action="store_true", help="print the result of every test")
    options = parser.parse_args()
    cases.run(options, {suite: functools.partial(compare, suite) for suite in MINIMUM}, options)


if __name__ == "__main__":
    main()
