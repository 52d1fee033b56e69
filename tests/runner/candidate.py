#!/usr/bin/env python3
"""The release candidate in target/candidate: the binaries that are tested and shipped, and their packages.

Usage: candidate.py build | pack      the runner calls both as build jobs
"""

import dataclasses
import json
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Mapping
from pathlib import Path

import keys
from job import ROOT
from results import Result

DIRECTORY = ROOT / "target" / "candidate"
BINARIES, PACKAGES = DIRECTORY / "bin", DIRECTORY / "packages"
# What the binaries are built from, as git pathspecs.
PRODUCT = (
    "Cargo.toml", "Cargo.lock", ".cargo/config.toml", "src", "schema", "bench/Cargo.toml", "bench/src",
    "scripts/commit", "scripts/protobuf-build", "scripts/build-tool", "scripts/build-tuned", "scripts/training",
    "scripts/processor.sh", ":!src/testing", ":!*.md", ":!*/tests.rs", ":!*/tests/*", ":!*/cases/*",
)  # fmt: skip
# What else the packages hold, and what makes them.
PACKAGED = (
    "docs", "schema", "LICENSE", "bench/README.md", "bench/RESULTS.md", "bench/results.svg", "bench/scenarios",
    "tests/compat/differences.md", "scripts/package", "scripts/etcd-tools", "scripts/build-etcd-tools",
    "scripts/licences", "scripts/pack-image", "scripts/release",
)  # fmt: skip
INLINE_TESTS = re.compile(rb"^#\[cfg\(test\)\]\nmod tests \{\n.*?^\}\n", re.MULTILINE | re.DOTALL)


class Rejected(Exception):
    """The candidate cannot be built, tested or published. The message says what to do."""


@dataclasses.dataclass(frozen=True)
class Origin:
    """The commit that the binaries were built from, and a hash of each of the product's files."""

    commit: str
    sources: dict[str, str]


def _sources() -> dict[str, str]:
    # A fix to a unit test must not cost a new candidate.
    return {
        str(path.relative_to(ROOT)): keys.combine([INLINE_TESTS.sub(b"", path.read_bytes()).rstrip()])
        for path in keys.files(*PRODUCT)
    }


def _origin() -> Origin:
    return Origin(**json.loads((DIRECTORY / "origin.json").read_text()))


def _require_committed(*pathspecs: str) -> None:
    if changes := keys.git("status", "--short", "--", *pathspecs):
        raise Rejected(f"commit these changes first, because a candidate names its commit:\n{changes}")


def identity() -> str:
    return keys.digest(BINARIES)


def seed() -> int:
    """Each candidate samples the large matrices differently, and the same way every time."""
    return int(identity()[:7], 16) if BINARIES.exists() else 0


def discard() -> None:
    _require_committed(*PRODUCT)
    shutil.rmtree(DIRECTORY, ignore_errors=True)


def check_current() -> None:
    """Some jobs build tests from the checkout. They say nothing about a candidate that was built from other sources."""
    if not BINARIES.exists():
        return
    origin = _origin()
    if changed := sorted({name for name, _ in origin.sources.items() ^ _sources().items()}):
        raise Rejected(
            f"the product has changed since the candidate was built from {origin.commit[:9]}: {', '.join(changed[:5])}\n"
            "Undo that, or replace the candidate with --new-candidate."
        )


def build() -> None:
    if BINARIES.exists():
        return
    _require_committed(*PRODUCT)
    origin = Origin(keys.git("rev-parse", "HEAD"), _sources())

    def built_by(*command: str) -> str:
        return subprocess.check_output(command, cwd=ROOT, text=True).strip()

    built = {name: built_by("scripts/build-tool", name) for name in ("etchd-bench", "etchd-backup")}
    built["etchd"] = built_by("scripts/build-tuned", built["etchd-bench"])

    # The packages have no debug information. Stripping it here makes the tested bytes the shipped ones.
    partial = DIRECTORY / "bin.part"
    partial.mkdir(parents=True, exist_ok=True)
    for name, path in built.items():
        subprocess.run(["strip", "--strip-debug", "-o", partial / name, path], cwd=ROOT, check=True)
    (DIRECTORY / "origin.json").write_text(json.dumps(dataclasses.asdict(origin), indent=1))
    partial.rename(BINARIES)


def pack() -> None:
    """Packs the same binaries again only if the manual or another packaged file has changed."""
    stamp = DIRECTORY / "packages.stamp"
    inputs = keys.combine([identity(), *(f"{path.name} {keys.digest(path)}" for path in keys.files(*PACKAGED))])
    if stamp.exists() and stamp.read_text() == f"{inputs} {keys.digest(PACKAGES)}":
        return
    # The packages of a checkout with any change have `.changed` in their version.
    _require_committed(":!tests/reports")

    shutil.rmtree(PACKAGES, ignore_errors=True)
    binaries = {"--server": "etchd", "--bench": "etchd-bench", "--backup": "etchd-backup"}
    flags = [word for flag, name in binaries.items() for word in (flag, str(BINARIES / name))]
    subprocess.run(["scripts/release", *flags, "--out", PACKAGES], cwd=ROOT, check=True)
    stamp.write_text(f"{inputs} {keys.digest(PACKAGES)}")


def publish(attempts: Mapping[str, list[Result]]) -> list[Path]:
    """Copies the packages out, and writes the report. `attempts` has each job's results, of which the last passed."""
    _require_committed(":!tests/reports")
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    published = ROOT / "target" / "published" / version
    shutil.rmtree(published, ignore_errors=True)
    shutil.copytree(PACKAGES, published)

    shipped = [*sorted(BINARIES.iterdir()), *sorted(filter(Path.is_file, PACKAGES.rglob("*")))]
    lines = [
        f"# Release {version}",
        "",
        f"Candidate `{identity()}`, built from commit {_origin().commit[:9]}. All {len(attempts)} jobs passed with seed",
        f"{seed()}. `scripts/test release --publish` wrote this page. The last column counts failed attempts on this candidate.",
        "",
        "| file | SHA-256 |",
        "|---|---|",
        *(f"| `{path.relative_to(DIRECTORY)}` | `{keys.digest(path)}` |" for path in shipped),
        "",
        "| job | started | seconds | key | failures |",
        "|---|---|---|---|---|",
    ]
    for name, results in attempts.items():
        last, failures = results[-1], sum(result.is_failure for result in results)
        lines.append(f"| `{name}` | {last.started} | {last.seconds:.0f} | `{last.key}` | {failures or ''} |")
    report = ROOT / "tests" / "reports" / f"release-{version}.md"
    report.write_text("\n".join(lines) + "\n")
    return [published, report]


if __name__ == "__main__":
    try:
        {"build": build, "pack": pack}[sys.argv[1]]()
    except Rejected as error:
        sys.exit(str(error))
