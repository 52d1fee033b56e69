#!/usr/bin/env python3
"""Runs a Cargo command, and copies the executables that it builds, so that jobs can start them without Cargo.

Usage: collect.py DIRECTORY COMMAND...

Unit tests go into DIRECTORY/unit. All have the names of their targets.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path


def main(directory: Path, command: list[str]) -> None:
    done = subprocess.run([*command, "--message-format=json-render-diagnostics"], stdout=subprocess.PIPE, check=False)
    if done.returncode:
        sys.exit(done.returncode)

    shutil.rmtree(directory, ignore_errors=True)
    (directory / "unit").mkdir(parents=True)
    for message in map(json.loads, done.stdout.splitlines()):
        if executable := message.get("executable"):
            is_unit_test = message["profile"]["test"] and message["target"]["kind"] != ["test"]
            shutil.copy(executable, directory / ("unit" if is_unit_test else "") / message["target"]["name"])


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
