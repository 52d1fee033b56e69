"""What etcd does, stored in tests/compat/expected, for results that a busy machine can change in a live etcd."""

import argparse
import pathlib

DIRECTORY = pathlib.Path(__file__).resolve().parent.parent / "expected"


def add_option(parser: argparse.ArgumentParser, case: str) -> None:
    """Adds --record, which selects the case that compares a file with a live etcd."""
    text = f"run only the case {case}, and store etcd's results in tests/compat/expected"
    parser.add_argument("--record", action="store_const", const=[case], help=text)


def read(name: str) -> set[str]:
    lines = (DIRECTORY / name).read_text(encoding="utf-8").splitlines()
    return {line for line in lines if not line.startswith("#")}


def write(name: str, lines: set[str]) -> None:
    """Replaces everything in a file but its comments."""
    path = DIRECTORY / name
    comments = [line for line in path.read_text(encoding="utf-8").splitlines() if line.startswith("#")]
    path.write_text("".join(f"{line}\n" for line in (*comments, *sorted(lines))), encoding="utf-8")


def check(name: str, found: set[str]) -> None:
    stored = read(name)
    differences = [f"{'expected' if line in stored else 'found':8} {line}" for line in sorted(stored ^ found)]
    assert not differences, "\n".join([f"the results differ from {DIRECTORY / name}:", *differences])
