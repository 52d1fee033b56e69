"""Every job of the tiers above the quick one. tests/README.md says how to add one."""

import ast
import dataclasses
import itertools
import math
import re
from collections.abc import Iterator

import candidate
from job import ORACLES, ROOT, Artifact, Job, Load, Plan

TIERS = ("full", "etcd", "ci", "release", "bench")
JOBS = ROOT / "target" / "jobs"
BUILT = JOBS / "bin"

# Builds

# Cargo builds a dependency again for each set of features, so each profile has as few selections of packages as possible.
PRODUCT = "--workspace --exclude=etchd-{{backup,bench,commit,reclaim,unused}} --exclude=protobuf-build"
RUST = ("*.rs", "*Cargo.toml", "*Cargo.lock", ".cargo", ".clippy.toml", ".rustfmt.toml")
HOST = '"$(rustc --print host-tuple)"'


def cargo(name: str, words: str, seconds: int, lock: str, setup: str = "") -> Job:
    """Builds executables into BUILT/name. `lock` names the directory that Cargo locks."""
    command = f'{setup}"$PYTHON" tests/runner/collect.py target/jobs/bin/{name} cargo {words} --locked'
    return Job(f"build/{name}", command, Load.BUILD, seconds, lock=lock)


def stress(name: str, flags: str) -> Job:
    words = f"build -p etchd-reclaim --bin stress --target {HOST} --target-dir target/{name}"
    return cargo(name, words, 30, name, setup=f"RUSTC_BOOTSTRAP=1 RUSTFLAGS='{flags}' ")


def fetch(part: str, seconds: int = 30, lock: str = "oracles", needs: tuple[str, ...] = ()) -> Job:
    return Job(f"fetch/{part}", f"scripts/fetch-oracles {part}", Load.BUILD, seconds, lock=lock, needs=needs)


# etcd's oldest and newest patch of 3.5 besides 3.5.1, and the newest of 3.6. The reference etcd is the newest of 3.7.
ETCD_VERSIONS = ("3.5.16", "3.5.37", "3.6.18")

BUILDS = (
    cargo("optimized", "build --bin etchd --test sim --test crash --test flood --test fuzz --example raft_difftest", 300, "dev"),
    # Its many small crates fill the gaps that the other builds leave.
    cargo("tools", "build --profile quick -p etchd-backup -p etchd-bench --bins --tests", 120, "quick", setup="nice "),
    fetch("go", 90),
    *map(fetch, ("programs", "old", "python", "node", "backup", "monitoring", "helm", "lint", "actionlint")),
    fetch("etchd-previous", 60, lock="dev"),

    Job("build/system", "scripts/install-test-packages release", Load.BUILD, 120, lock="oracles"),
    fetch("profdata"),
    Job(
        "build/candidate", 'PATH=$ORACLES/bin:$PATH "$PYTHON" tests/runner/candidate.py build', Load.BUILD, 1200,
        "the static PGO server and both tools", weight=3, needs=("fetch/profdata",),
    ),
    Job("build/packages", '"$PYTHON" tests/runner/candidate.py pack', Load.BUILD, 120, needs=("build/candidate",)),
    cargo("examples", "build --example h2spec_server --example contained", 30, "dev"),
    cargo("unit", f"test --no-run {PRODUCT} --lib", 300, "dev"),
    cargo(
        "sanitized", f"test --no-run --config .cargo/unit.toml {PRODUCT} --lib", 120, "dev",
        setup="RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/rustc-sanitized ",
    ),
    cargo("loom", "test --no-run --profile quick -p etchd-reclaim --features loom --lib", 30, "quick"),
    cargo("stress", "build -p etchd-reclaim --bin stress", 30, "dev"),
    stress("asan", "-Zsanitizer=address"),
    stress("tsan", "-Zsanitizer=thread -Cunsafe-allow-abi-mismatch=sanitizer"),
    Job("build/static", "scripts/build-static dev", Load.BUILD, 180, lock="dev"),
    Job("build/fuzzer", "tests/fuzz/coverage/run --build", Load.BUILD, 400),
    dataclasses.replace(
        cargo(
            "aarch64", "test --no-run --target aarch64-unknown-linux-gnu --lib --test crash", 600, "dev",
            setup="ETCHD_PROCESSOR=aarch64; source scripts/processor.sh; ",
        ),
        needs=("build/system", "fetch/aarch64_rust"),
    ),
    *(fetch(f"etchd-{release}", 120, lock="dev") for release in ("0.6.0", "0.4")),
    *(fetch(f"etcd-{version}", 90) for version in ETCD_VERSIONS),
    *(fetch(part, 180) for part in ("robustness", "cases", "integration", "kubernetes", "storage", "vitess")),
    *map(fetch, ("pprof", "h2spec", "etcd3", "tooz", "patroni", "old_patroni", "watch_clients", "shells", "audit")),
    *map(fetch, ("guest", "control_plane", "aarch64_rust", "aarch64_guest")),
    fetch("tonic", 120, needs=("fetch/python",)),
    Job("build/kubelet-guest", "scripts/build-kubelet-guest", Load.BUILD, 300, lock="oracles", needs=("fetch/go", "fetch/control_plane")),

    Job("build/bench-system", "scripts/install-test-packages bench", Load.BUILD, 30, lock="oracles"),
    cargo("release", "build --release -p etchd -p etchd-bench --bins", 400, "release"),
    Job("build/etcd-benchmark", "bench/accuracy --build-benchmark", Load.BUILD, 90),
)  # fmt: skip


def built(build: str, name: str) -> Artifact:
    return Artifact(BUILT / build / name, f"build/{build}")


ARTIFACTS = {
    # The crash tests know that this path is a build of the current commit.
    "server": Artifact(ROOT / "target" / "debug" / "etchd", "build/optimized"),
    "backup": built("tools", "etchd-backup"),
    "tool_tests": built("tools", "unit"),
    **{name: built("optimized", name) for name in ("sim", "crash", "flood", "fuzz", "raft_difftest")},
    **{name: built("examples", name) for name in ("h2spec_server", "contained")},
    **{name: built(name, "unit") for name in ("unit", "sanitized", "loom")},
    **{name: built(name, "stress") for name in ("stress", "asan", "tsan")},
    "aarch64": built("aarch64", ""),
    "static": Artifact(ROOT / "target" / "static" / "debug" / "etchd", "build/static"),
    "fuzzer": Artifact(ROOT / "target" / "coverage" / "fuzzer", "build/fuzzer"),
    "old_etcd": Artifact(ORACLES / "etcd-3.5", "fetch/old"),
}
OF_CANDIDATE = {
    "server": Artifact(candidate.BINARIES / "etchd", "build/candidate"),
    "backup": Artifact(candidate.BINARIES / "etchd-backup", "build/candidate"),
    "binaries": Artifact(candidate.BINARIES, "build/candidate"),
    "packages": Artifact(candidate.PACKAGES, "build/packages"),
}
OF_BENCH = {"server": built("release", "etchd"), "bench": built("release", "etchd-bench")}

# Tests

# One half of the cluster cases runs like a typical container deployment, and the other on io_uring. A release also swaps them.
HALVES = ("epoll-mtls", "uring")
MAPPED = "ETCHD_EXTRA_ARGUMENTS='--memory-bytes=1 --snapshot-count=20 --feature-gates=CompactHashCheck=true'"
BACKUP = "--server {server} --backup {backup}"


def script(
    name: str, path: str, words: str, seconds: int, oracles: str = "", *, load: Load = Load.CLUSTER, shards: int = 1,
    configs: tuple[str, ...] = (), setup: str = "", on: str = "--server {server}", weight: int = 1,
    inputs: tuple[str, ...] = (), needs: tuple[str, ...] = (), retry: bool = False, compiles: bool = False,
) -> Iterator[Job]:  # fmt: skip
    """Yields the jobs of a script in tests/compat. Its cases, and its `seconds`, are divided among the shards.

    The shards take turns with the `configs`. `oracles` names parts of scripts/fetch-oracles besides etcd and our Go programs.
    """
    file = ROOT / "tests" / "compat" / f"{path}.py"
    docstring = ast.get_docstring(ast.parse(file.read_text(encoding="utf-8"), file)) or ""
    summary = re.split(r"(?<=\.)\s", " ".join(docstring.split()))[0]
    needs = (*needs, *(f"fetch/{part}" for part in ("go", "programs", "python", *oracles.split())))

    for number, config in zip(range(1, shards + 1), itertools.cycle(configs or ("",))):
        suffix, shard = (f"-{number}", f"--shard {number}/{shards}") if shards > 1 else ("", "")
        parts = config and f"ETCHD_TEST_CONFIG={config}", setup, f"tests/compat/run {path}", on, words, shard, "--seed {seed}"
        yield Job(
            name + suffix, " ".join(filter(None, parts)), load, math.ceil(seconds / shards), summary, weight, needs, inputs,
            compiles=compiles, may_retry=retry,
        )  # fmt: skip


def check(name: str, command: str, seconds: int, about: str, lock: str = "quick", needs: tuple[str, ...] = ()) -> Job:
    return Job(f"lint/{name}", command, Load.IDLE, seconds, about, needs=needs, inputs=RUST, lock=lock, compiles=True)


def each(directory: str, words: str = "", wrapper: str = "") -> str:
    """Returns the command that runs every test executable in an artifact."""
    return f'status=0; for test in {{{directory}}}/*; do {wrapper} "$test" {words} || status=1; done; exit $status'


def process_tests() -> Iterator[Job]:
    """The Rust tests that start the server."""
    yield Job(
        "process/crash", "ETCHD_TEST_SERVER={server} {crash} --test-threads 3", Load.CLUSTER, 200,
        "Kills, full disks, power failures, options, and the data of every release.", weight=2, inputs=("tests/crash/released",),
    )  # fmt: skip
    yield Job("process/floods", "ETCHD_TEST_SERVER={server} {flood}", Load.CPU, 60, "Hostile clients.", weight=2)


def full() -> Iterator[Job]:
    yield check("format", "cargo fmt --all --check", 10, "rustfmt.", lock="")
    features = "--features etchd-bench/parts,etchd-reclaim/loom"
    yield check(
        "clippy", f"cargo clippy --locked --profile quick --workspace {features} --all-targets -- -D warnings", 220,
        "clippy on all Rust code. It also reports exports that nothing uses.",
    )  # fmt: skip
    yield check("doctests", f"cargo test --locked --profile quick {PRODUCT} --no-fail-fast --doc", 20, "The examples in doc comments.")
    yield Job(
        "simulator/fixed", "{sim}", Load.IDLE, 300, "Fixed seeds of each kind, and every injected bug.", inputs=("tests/seeds.txt",)
    )
    yield Job("fuzz/fixed", "{fuzz}", Load.CPU, 40, "Seeded mutations for every parser.", weight=2, inputs=("tests/fuzz/corpus",))
    yield Job("tools/unit", each("tool_tests"), Load.CPU, 40, "Unit tests of etchd-backup and etchd-bench.", inputs=("bench/scenarios", "schema", "docs/metrics.md"))
    yield from process_tests()


def cluster_halves(prefix: str, halves: tuple[str, ...]) -> Iterator[Job]:
    """The jobs whose cases are split between two configurations."""
    first, second = halves[:1], halves[1:]
    requests = "api/random_requests"
    yield from script(f"api/{prefix}random", requests, f"--only newest --configs {' '.join(halves)}", 60, load=Load.CPU)
    yield from script(f"api/{prefix}random-3.5.1", requests, f"--only oldest --configs {' '.join(halves[::-1])}", 15, "old", load=Load.CPU)
    yield from script(f"cluster/{prefix}basics", "cluster", "", 200, shards=10, configs=halves, retry=True)
    # Discovery has TLS cases of its own, because the scheme is part of what a member discovers.
    yield from script(f"cluster/{prefix}discovery", "discovery", "", 40, configs=(halves[0].removesuffix("-mtls"),), retry=True)
    yield from script(f"availability/{prefix}operations", "availability/operations", "", 50, configs=second, retry=True)
    yield from script(f"recovery/{prefix}mistakes", "recovery/mistakes", "", 40, configs=first, retry=True)
    for (name, words), config in zip({"processes": "processes,members --faults 8", "disks": "disks --faults 5"}.items(), halves):
        tls = "--peer-tls" if config.endswith("-mtls") else "--no-peer-tls"
        yield from script(f"faults/{prefix}{name}", "faults", f"--members 3 {tls} --only {words}", 45, configs=(config,), weight=2)


def chains(name: str, batches: int) -> Job:
    command = f"$ORACLES/bin/chains -etcd $ORACLES/bin/etcd -server {{server}} -seed {{seed}} -batches {batches}"
    about = "Compares the verdicts on generated certificates with Go's and etcd's."
    return Job(f"tls/{name}", command, Load.CPU, 4 * batches, about, needs=("fetch/go", "fetch/programs"))


def raft(name: str, seeds: int) -> Job:
    command = f"{{raft_difftest}} $ORACLES/bin/rawnodes {{seed}} {seeds}"
    about = "Gives the same events to our Raft and to etcd's."
    return Job(f"raft/{name}", command, Load.IDLE, seeds // 10, about, needs=("fetch/programs",))


def compatibility() -> Iterator[Job]:
    """CI runs these on a build with assertions, and a release on its candidate."""
    yield from cluster_halves("", HALVES)
    yield from script("api/clients", "api/clients", "", 70, "node", shards=2)
    yield from script("api/burst", "api/clients", "--only burst", 10, load=Load.CPU, weight=2)
    yield from script("api/mapped-random", "api/random_requests", "--only newest --ops 3000", 15, load=Load.CPU, setup=MAPPED)
    yield from script("api/mapped-clients", "api/clients", "--only 'grpc_*'", 20, "node", setup=MAPPED)
    yield from script("api/etcdctl", "etcdctl", "", 30)
    yield from script("api/gateway", "gateway", "", 30)
    yield from script("api/web", "api/web", "", 15)
    yield from script("api/invalid-values", "api/invalid_values", "", 5)
    for config in HALVES:
        yield from script(f"api/sizes-{config}", "api/sizes", "", 20, load=Load.CPU, configs=(config,))
    yield from script("applications/watch-clients", "applications/watch_clients", "", 20)
    yield from script("availability/round-trips", "availability/round_trips", "", 15, retry=True)
    yield from script("auth/tokens", "tokens", "", 20)
    yield from script("tls/random-listeners", "api/listeners", "", 35)
    yield from script("tls/listeners", "tls", "", 90, shards=3)
    yield from script("commands/settings", "commands/settings", "", 30, load=Load.CPU, inputs=("tests/compat/commands/settings-cases",))
    yield from script("commands/small-client", "commands/small_client", "", 20, "backup", on=BACKUP, retry=True)

    yield from script("migration/from-3.5.1", "migration/etcd_versions", "3.5.1", 100, "old", retry=True)
    yield from script("migration/from-newest", "migration/etcd_versions", "newest", 80, retry=True)
    yield from script("migration/rollback", "migration/rollback", "newest", 110, shards=2, retry=True)
    yield from script("migration/takeover", "migration/takeover", "", 30, "old", retry=True)
    yield from script("migration/shadows", "migration/shadows", "", 50, retry=True)
    yield from script("migration/upgrade", "migration/upgrade", "", 50, "etchd-previous", retry=True)
    yield from script("migration/snapshot-file", "snapshot", "", 15, "old")
    yield from script("migration/snapshot-exchange", "migration/snapshot_exchange", "", 40, "etchd-previous", retry=True)
    yield from script("recovery/runbooks", "recovery/runbooks", "", 140, "old etchd-previous", shards=4)
    yield from script("recovery/sequences", "recovery/sequences", "", 35, "etchd-previous")
    yield from script("recovery/host-tools", "recovery/host_tools", "", 20)
    yield from script("migration/wal-names", "migration/wal_names", "", 35, "etchd-previous")
    yield from script("recovery/repair", "recovery/repair", "", 100, "etchd-previous", shards=3)
    yield from script("recovery/replace", "recovery/replace", "", 30)

    fixtures = ("tests/compat/backup/fixtures",)
    yield from script("backup/continuous", "backup/continuous", "", 80, "backup", on=BACKUP, shards=2, inputs=fixtures, retry=True)
    yield from script("backup/safety", "backup/safety", "", 180, "backup", on=BACKUP, shards=2, retry=True)
    yield from script("backup/storage", "backup/storage", "", 40, "backup", on=BACKUP, retry=True)
    yield from script("backup/undo", "backup/undo", "", 30, "backup", on=BACKUP, retry=True)
    chart = ("scripts/package/chart",)
    yield from script("monitoring/alert-rules", "monitoring/alert_rules", "", 20, "monitoring helm", on=BACKUP, inputs=chart)
    yield from script("monitoring/metrics", "metrics", "", 30)
    yield from script("monitoring/logs", "monitoring/logs", "", 30)


def etcd() -> Iterator[Job]:
    yield from compatibility()
    yield from script("migration/layouts", "migration/layouts", "--shard 1/2", 120, load=Load.CPU)
    yield chains("chains", 4)
    yield raft("difftest", 200)

    lints = "scripts/lint-scripts; $ORACLES/bin/actionlint -shellcheck $ORACLES/lint/bin/shellcheck"
    about = "ruff, mypy, shellcheck and actionlint."
    yield Job("lint/scripts", lints, Load.IDLE, 30, about, needs=("fetch/lint", "fetch/actionlint"), inputs=(".",))
    inputs = ("tests/runner", "tests/compat/*.py", "tests/compat/run")
    command = '"$PYTHON" -W ignore::ResourceWarning -m unittest discover --buffer tests/runner'
    yield Job("harness/unit", command, Load.CLUSTER, 15, "Tests of the job runner, the case runner and the retry policy.", inputs=inputs)


def source_checks() -> Iterator[Job]:
    """The release jobs that test the candidate's sources, because they need other builds."""
    warnings = "cargo clippy --locked --profile quick -- -D warnings -A clippy::all"
    docs = "RUSTDOCFLAGS='-D warnings' cargo doc --locked --profile quick --no-deps --lib --quiet"
    yield check("warnings", f"{warnings}; {docs}", 90, "Warnings in a user's build, and of rustdoc.")
    audit = 'PATH=$ORACLES/bin:$PATH scripts/audit ${{ETCHD_ADVISORIES:+"$ETCHD_ADVISORIES"}}'
    advisories = check("advisories", audit, 10, "RustSec's advisories. ETCHD_ADVISORIES may name a clone of them.", "", ("fetch/audit",))
    yield dataclasses.replace(advisories, inputs=("Cargo.lock", "scripts/audit", "src/decisions/0022-advisories.md"))

    data = ("docs/flags.md", "docs/metrics.md", "tests/scenarios", "tests/traffic")
    yield Job("unit/optimized", each("unit"), Load.ALONE, 40, "The unit tests with optimization.", inputs=data)
    asan = "ASAN_OPTIONS=detect_leaks=0"
    yield Job("unit/sanitized", each("sanitized", wrapper=asan), Load.CPU, 200, "The same under AddressSanitizer.", weight=2, inputs=data)
    # The tests of the ring itself are left out, and one that starts bash, which the filter is too narrow for.
    skipped = "reactor::ring whole_ring least_ring fast_paths_are_named cores_that_wake_each_other migrate::tests::names_are_text"
    command = each("unit", " ".join(f"--skip {name}" for name in skipped.split()), wrapper="{contained}")
    yield Job("unit/contained", command, Load.CPU, 40, "The same under a container's seccomp filter.", weight=2, inputs=data)

    yield Job("threads/loom", each("loom", "loom"), Load.IDLE, 60, "The concurrent data structures under a model checker.")
    tsan = 'TSAN_OPTIONS="suppressions=$PWD/tests/reclaim/tsan.txt halt_on_error=1"'
    command = f"{{stress}}; {asan} {{asan}} 30000; {tsan} {{tsan}} 15000"
    yield Job("threads/stress", command, Load.CPU, 90, "The same on threads, and under sanitizers.", weight=2, inputs=("tests/reclaim",))

    # The stored counts and the bound for turns are those of a server with assertions.
    yield Job(
        "speed/instructions", "bench/instructions --server {static} --check; tests/turns.py {static}", Load.CPU, 240,
        "Instruction counts of the hot paths, and of the longest loop iterations.", needs=("build/system", "fetch/python"),
        inputs=("bench/instructions*", "tests/turns.py"),
    )  # fmt: skip
    search = (
        'seeds=target/fuzzed; rm -rf $seeds; ETCHD_FUZZ_SEEDS=$PWD/$seeds {fuzz}; for target in $(ls $seeds); do '
        "ETCHD_FUZZER={fuzzer} tests/fuzz/coverage/run $target 20 $seeds; done"
    )
    # libFuzzer counts wall time, so it would do nothing as an idle job.
    yield Job("fuzz/search", search, Load.CPU, 700, "libFuzzer, for 20 seconds per parser.", inputs=("tests/fuzz",))
    for kind, count in {"seeds": 500, "changes": 200, "limits": 300, "mistakes": 200, "corruptions": 500, "backups": 1000}.items():
        command = f"{{sim}} --as-command --from $((1000000 + {{seed}})) --{kind} {count}"
        yield Job(f"simulator/{kind}", command, Load.IDLE, count if kind != "backups" else 20, f"{count} new seeds.")
    yield raft("more-seeds", 1000)
    yield from script("api/h2spec", "api/h2spec", "", 15, "h2spec", on="--server {h2spec_server}")
    yield from script("packages/aarch64", "packages/aarch64", "--built {aarch64}", 900, "aarch64_guest", load=Load.CPU, weight=2)


def other_configurations() -> Iterator[Job]:
    yield from cluster_halves("swapped-", HALVES[::-1])
    crash = "ETCHD_TEST_SERVER={server} {crash}"
    yield Job("process/power-failures", f"ETCHD_TEST_CUTS=200 {crash} power", Load.CLUSTER, 240, "200 of each kind.", weight=2)
    yield Job("process/contained", f"ETCHD_TEST_IO=contained {crash}", Load.CLUSTER, 120, "Under a seccomp filter.", weight=2)
    yield Job("process/stop-times", f"{crash} stop::", Load.ALONE, 20, "How long a stop takes.")

    epoll = "ETCHD_EXTRA_ARGUMENTS=--io=epoll"
    yield from script("api/epoll-clients", "api/clients", "--only 'grpc_*'", 20, "node", setup=epoll)
    yield from script("tls/epoll-listeners", "tls", "", 90, setup=epoll, shards=3)
    yield from script("tls/timed", "tls", "--only stop,silent", 40, load=Load.ALONE)
    yield chains("more-chains", 200)
    for count in (1, 4, 8):
        shards = f"ETCHD_EXTRA_ARGUMENTS=--shards={count}"
        yield from script(f"api/shards-{count}-random", "api/random_requests", "--ops 3000", 20, "old", load=Load.CPU, setup=shards)
        yield from script(f"api/shards-{count}-clients", "api/clients", "--only 'grpc_*'", 20, "node", setup=shards)
    yield from script("api/mapped-more", "api/random_requests", "", 80, "old", load=Load.CPU, setup=MAPPED)
    for config in ("uring", "uring-mtls", "epoll", "epoll-mtls"):
        yield from script(f"api/all-sizes-{config}", "api/sizes", "--full", 90, load=Load.ALONE, configs=(config,))


def more_faults() -> Iterator[Job]:
    # The checker of progress counts seconds.
    for name, words, seconds in (
        ("links", "--members 5 --peer-tls --only links --seconds 45", 70),
        ("silences", "--members 5 --no-peer-tls --only blip --seconds 1", 50),
        ("mixed", "--members 3 --mixed --seconds 33", 50),
        ("all", "--seconds 200 --runs 2", 450),
    ):
        yield from script(f"faults/{name}", "faults", words, seconds, load=Load.ALONE)
    yield from script("faults/checkers", "faults", "--members 3 --try-checkers", 30, load=Load.ALONE)
    yield from script("cluster/membership", "cluster", "--only replacement,loss,minority,minority-etcd", 120, shards=2)
    yield from script("cluster/timed", "cluster", "--only absence,locks", 90, load=Load.ALONE)
    yield from script("cluster/long-leases", "cluster", "--only checkpoints", 700)

    yield from script("availability/flags-under-faults", "availability/operations", "--only chance", 90)
    yield from script("availability/quick-stops", "availability/operations", "--only last,succession,sleepers", 60, load=Load.ALONE)
    yield from script("availability/outages", "availability/outages", "--quick", 120, load=Load.ALONE)
    yield from script("availability/twins", "availability/twins", "", 600, load=Load.ALONE, shards=2)
    yield from script("recovery/all-mistakes", "recovery/mistakes", "--twin --only '*'", 600, configs=HALVES[:1], shards=4)
    yield from script("recovery/elections", "recovery/mistakes", "--only '*-leader-old-*'", 60, load=Load.ALONE)
    yield from script("recovery/corruptions", "recovery/repair", "--only corruptions --corruptions 150", 400, weight=2)
    yield from script("recovery/more-sequences", "recovery/sequences", "--seconds 900", 920, "etchd-previous")
    yield from script("recovery/verdicts", "recovery/verdicts", "", 200, load=Load.CPU, inputs=("tests/crash/released",))
    yield from script("recovery/rescue", "recovery/rescue", "", 120, shards=2)

    yield from script("resources/memory", "resources/memory", "--runs 21", 900, load=Load.CPU, weight=2, shards=3)
    yield from script("resources/churn", "resources/churn", "", 3600)
    yield from script("availability/bystanders", "availability/bystanders", "--only '*'", 200, "etchd-previous kubernetes", shards=2)
    yield from script("resources/slow-clients", "resources/slow_clients", "", 300, load=Load.CPU, weight=2)
    yield from script("resources/limits", "resources/limits", "", 400, "guest", load=Load.CPU, weight=2, needs=("build/system",))


def other_versions() -> Iterator[Job]:
    versions, rollback = "migration/etcd_versions", "migration/rollback"
    for version in ETCD_VERSIONS:
        yield from script(f"migration/from-{version}", versions, version, 70, f"etcd-{version}", retry=True)
    every = " ".join(f"etcd-{version}" for version in ETCD_VERSIONS)
    yield from script("migration/from-upgraded", versions, " ".join(ETCD_VERSIONS), 90, every, retry=True)
    for version in ETCD_VERSIONS[1:]:
        yield from script(f"migration/rollback-to-{version}", rollback, version, 70, f"etcd-{version}", retry=True)
    yield from script("migration/rollback-to-3.5.1", rollback, "3.5.1 --only single,uncommitted", 30, "old", retry=True)
    yield from script("migration/shadows-3.5.1", "migration/shadows", "--etcd {old_etcd}/etcd --only agreement,older_rules", 40, retry=True)
    yield from script("migration/journey", "migration/shadows", "--only journey,shortage", 120, retry=True)
    yield from script("migration/import", "importing", "", 90, "old", retry=True)
    yield from script("migration/mirror", "mirror", "", 20)
    yield from script("migration/all-layouts", "migration/layouts", "--full", 2000, load=Load.CPU, shards=4)
    yield from script("api/etcdctl-3.5.1", "etcdctl", "--etcdctl {old_etcd}/etcdctl", 30)

    yield from script("migration/data-of-0.4", versions, "3.5.1 --only '*-0.4'", 40, "old etchd-0.4", retry=True)
    for path in ("migration/snapshot_exchange", "recovery/repair", "recovery/runbooks"):
        yield from script(f"{path.replace('_', '-')}-0.6.0", path, "--only '*-0.6.0'", 40, "old etchd-0.6.0")


def other_projects() -> Iterator[Job]:
    yield from script("api/tonic", "api/clients", "--only tonic", 10, "tonic")
    yield from script("suites/clients", "suites", "", 180, "tonic etcd3 tooz", weight=4)
    yield from script("suites/mapped-clients", "suites", "--only etcd-client,etcd3", 120, "tonic etcd3", weight=4, setup=MAPPED)
    for name, suite, oracles, seconds, shards in (
        ("etcd-e2e", "etcd", "cases", 900, 2),
        ("etcd-integration", "integration", "integration", 900, 2),
        ("kubernetes-storage", "kubernetes", "storage", 100, 1),
        ("vitess", "vitess", "vitess", 60, 1),
    ):
        yield from script(f"suites/{name}", "gosuites", f"--suite {suite}", seconds, oracles, weight=4, shards=shards)
    yield from script("suites/robustness", "robustness", "--runs 5", 200, "robustness", load=Load.ALONE)
    yield from script("suites/robustness-of-three", "robustness", "--members 3", 90, "robustness", load=Load.ALONE)

    yield from script("applications/patroni", "applications/patroni", "--only '*'", 200, "patroni", shards=2)
    clients = "old_patroni etcd3 watch_clients"
    yield from script("applications/more-watch-clients", "applications/watch_clients", "--only '*'", 300, clients, shards=2)
    yield from script("applications/kubeadm", "kubeadm", "", 60, "kubernetes old")
    yield from script("applications/apiserver-migration", "migration/shadows", "--only kubernetes", 90, "kubernetes")


def operator_tools() -> Iterator[Job]:
    yield from script("backup/large-changes", "backup/safety", "--only deletes,values", 120, "backup", on=BACKUP, load=Load.CPU, weight=2)
    yield from script("backup/timed", "backup/storage", "--only slow,far,addresses", 120, "backup", on=BACKUP, load=Load.ALONE)
    yield from script("backup/more-undo", "backup/undo", "--only large,kubernetes", 120, "backup control_plane", on=BACKUP, weight=2)
    yield from script("commands/remote", "commands/remote", "", 15)
    yield from script("commands/completion", "commands/completion", "", 40, "shells", needs=("build/system",))
    yield from script("monitoring/stored-metrics", "metrics", "--only etcd", 30, load=Load.ALONE)
    yield from script("monitoring/etcd-alerts", "monitoring/etcd_alerts", "", 200, "monitoring", load=Load.ALONE)
    yield from script("monitoring/incidents", "monitoring/incidents", "", 400, "monitoring", load=Load.ALONE)
    yield from script("monitoring/usage", "monitoring/usage", "", 90, load=Load.ALONE)
    yield from script("monitoring/profiles", "monitoring/profiles", "", 10, "pprof", load=Load.ALONE)
    yield from script("monitoring/traces", "monitoring/traces", "", 20)
    yield from script("monitoring/top", "monitoring/top", "", 20)


def packages() -> Iterator[Job]:
    on, system = "--packages {packages}", ("build/system",)
    for name in ("contents", "image", "drop_in"):
        yield from script(f"packages/{name.replace('_', '-')}", f"packages/{name}", "", 40, on=on, needs=system)
    # scripts/release has Go check that etcd's tools are up to date.
    yield from script("packages/packing", "packages/packing", "--binaries {binaries}", 90, on=on, needs=system, load=Load.CPU, compiles=True)
    yield from script("packages/empty-root", "emptyroot", "", 5)

    cluster = "control_plane helm"
    yield from script("chart/procedures", "chart/procedures", "", 500, cluster, on=on, needs=system, weight=2)
    yield from script("chart/values", "chart/values", "", 250, cluster, on=on, needs=system, weight=2)
    yield from script(
        "chart/adoption", "chart/adoption", "", 300, f"{cluster} etcd-3.6.18", on=on, needs=system, load=Load.ALONE,
        inputs=("tests/compat/chart/bitnami-layout",),
    )  # fmt: skip
    yield from script("chart/stale-dns", "chart/stale_dns", "", 250, cluster, on=on, needs=system, load=Load.ALONE)
    yield from script("chart/kubelet", "chart/kubelet", "", 900, cluster, on=on, needs=(*system, "build/kubelet-guest"), load=Load.ALONE)


def bench() -> Iterator[Job]:
    """These check the benchmarks themselves. Their numbers mean nothing."""
    oracles = ("fetch/go", "fetch/programs")
    costs = "{bench} costs --server etcd=$ORACLES/bin/etcd --server etchd={server} --folder target --rounds 1 --keys 1000 --setup single,leader"
    yield Job("bench/costs", costs, Load.ALONE, 200, "Every row of `etchd-bench costs` runs.", needs=oracles)
    yield Job(
        "bench/accuracy", "bench/accuracy --tool {bench} --server {server}", Load.ALONE, 120, "The tool's claims about its accuracy.",
        needs=("build/bench-system", "build/etcd-benchmark"), inputs=("bench/accuracy",),
    )  # fmt: skip
    cloud = "bench/cloud --server etchd={server} --disks gp3 --data-mb 48 --seconds 1 --samples 1 --memory-mib 128 --pause-seconds 3"
    about = "Every part of bench/cloud runs. It needs FUSE, TUN and loop devices."
    yield Job("bench/cloud", cloud, Load.ALONE, 200, about, needs=oracles, inputs=("bench/cloud*",), compiles=True)


def plan(tier: str) -> Plan:
    release = process_tests, compatibility, source_checks, other_configurations, more_faults, other_versions
    release_only = other_projects, operator_tools, packages
    groups = {"full": [full], "etcd": [etcd], "ci": [full, etcd], "release": [*release, *release_only], "bench": [bench]}[tier]
    artifacts = ARTIFACTS | {"release": OF_CANDIDATE, "bench": OF_BENCH}.get(tier, {})

    # The full and etcd tiers are the two parts of ci, and share its results.
    directory = JOBS / (tier if tier in ("release", "bench") else "ci")
    whole = Plan((*BUILDS, *(job for group in groups for job in group())), artifacts, directory)
    return dataclasses.replace(whole, jobs=tuple(whole.select([])))
