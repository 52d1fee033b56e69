"""Hashes what decides a job's result: its command, its seed, the binaries under test and the test's own files."""

import ast
import functools
import hashlib
import os
import re
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from job import ORACLES, ROOT, Artifact, Job

COMPAT = ROOT / "tests" / "compat"
# How a command names a script, and how a script names a data file and a downloaded or built program.
SCRIPT = re.compile(r"tests/compat/run (\S+)")
DATA_FILE = re.compile(r"""([\w-]+\.[a-z]+)["']""")
PROGRAM = re.compile(r"ORACLES\W+bin\W+([\w-]+)")
# With one of these, the same command is another test.
VARIABLES = ("ETCHD_EXTRA_ARGUMENTS", "ETCHD_TEST_", "ETCHD_FUZZ_")


def git(*words: str) -> str:
    return subprocess.check_output(["git", "-C", ROOT, *words], text=True).rstrip("\n")


def files(*pathspecs: str) -> list[Path]:
    """Returns the files that git tracks or would add."""
    listed = git("ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *pathspecs) if pathspecs else ""
    return sorted(path for name in listed.split("\0") if (path := ROOT / name).is_file())


def combine(parts: Iterable[object]) -> str:
    return hashlib.sha256("\0".join(map(str, parts)).encode()).hexdigest()


def digest(path: Path) -> str:
    """Hashes a file or a directory, without its own name."""
    if path.is_dir():
        return combine(f"{entry.name} {digest(entry)}" for entry in sorted(path.iterdir()))
    if not path.exists():
        return "missing"
    status = path.stat()
    return _file_digest(path, status.st_ino, status.st_ctime_ns, status.st_size)


@functools.cache
def _file_digest(path: Path, *_version: int) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _imports(module: Path, text: str) -> Iterator[Path]:
    """Yields the paths that the imported names would have as modules of tests/compat."""
    for node in ast.walk(ast.parse(text, module)):
        if isinstance(node, ast.Import):
            yield from (COMPAT.joinpath(*alias.name.split(".")) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = module.parents[node.level - 1] if node.level else COMPAT
            package = base.joinpath(*(node.module or "").split("."))
            yield from (package, *(package / alias.name for alias in node.names))


@functools.cache
def _references(module: Path, _version: str) -> set[Path]:
    text = module.read_text(encoding="utf-8")
    imported = (path.with_suffix(".py") for path in _imports(module, text))

    def is_meant(path: Path) -> bool:
        # Further away, a name alone is ambiguous.
        with_directory = rf"{re.escape(path.parent.name)}\W+{re.escape(path.name)}"
        return path.is_relative_to(COMPAT) or path.parent == ROOT or bool(re.search(with_directory, text))

    data = filter(is_meant, files(*(f":(glob)**/{name}" for name in DATA_FILE.findall(text))))
    return {*filter(Path.is_file, imported), *data, *(ORACLES / "bin" / name for name in PROGRAM.findall(text))}


def sources(job: Job) -> set[Path]:
    """Returns a job's declared inputs and its scripts, with all that they import or name."""
    found = {*files(*job.inputs), *(ORACLES / "bin" / name for name in PROGRAM.findall(job.command))}
    pending = [COMPAT / f"{name}.py" for name in SCRIPT.findall(job.command)]
    if pending:
        found.add(COMPAT / "run")
    while pending:
        path = pending.pop()
        if path not in found:
            found.add(path)
            pending += _references(path, digest(path)) if path.suffix == ".py" else ()
    return found


def key(job: Job, artifacts: Mapping[str, Artifact], seed: int) -> str:
    """No absolute path enters the key, so results stay valid in another checkout."""
    parts: list[object] = [job.command, job.load.name, seed if "seed" in job.placeholders else None]
    parts += sorted(item for item in os.environ.items() if item[0].startswith(VARIABLES))
    parts += [digest(artifact.path) for artifact in job.artifacts(artifacts).values()]
    parts += sorted(f"{path.name} {digest(path)}" for path in sources(job))

    # A fix to one of our Go programs concerns only the jobs that name it, which `sources` finds.
    oracles = [name.removeprefix("fetch/") for name in job.needs if name.startswith("fetch/")]
    parts += [f"{name} {digest(ORACLES / f'.stamp-{name}')}" for name in oracles if name != "programs"]
    return combine(parts)[:16]
