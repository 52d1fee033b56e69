"""The command line and the case runner of every test script.

Cases run one after another. Running tests side by side is left to the job runner, which knows how busy the machine is.
"""

import argparse
import fnmatch
import os
import sys
import time
import traceback
from collections.abc import Callable, Collection, Mapping
from typing import NoReturn

from harness import retries


def parser(description: str | None, server: bool = True) -> argparse.ArgumentParser:
    """Returns a parser with the common options, to which a script adds its own."""
    command = " ".join(sys.orig_argv[1 : len(sys.orig_argv) - len(sys.argv) + 1])
    made = argparse.ArgumentParser(command, description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = made.add_argument
    if server:
        add("--server", type=os.path.abspath, required="--list" not in sys.argv, help="the server under test")
    add("--only", type=lambda text: text.split(","), metavar="CASE,...", help="names of cases, or shell patterns")
    add("--shard", type=_shard, default=(1, 1), metavar="K/N", help="only every Nth selected case, from the Kth on")
    add("--seed", type=int, default=1, help="decides the random choices, if there are any")
    add("--list", action="store_true", help="print the selected cases, and exit; --only '*' selects all")
    return made


def _shard(text: str) -> tuple[int, int]:
    number, count = map(int, text.split("/"))
    if not 1 <= number <= count:
        raise argparse.ArgumentTypeError("K/N needs 1 <= K <= N")
    return number, count


def select(options: argparse.Namespace, names: Collection[str], on_request: Collection[str] = ()) -> list[str]:
    """Returns the selected names. Those in `on_request` are selected only by --only. With --list, the program ends.

    `run` calls this, too. A script calls it by itself if it has to prepare something for all its cases.
    """
    if unknown := [name for name in on_request if name not in names]:
        raise ValueError(f"no case is called {', '.join(unknown)}")
    if unknown := [pattern for pattern in options.only or () if not fnmatch.filter(names, pattern)]:
        sys.exit(f"no case is called {', '.join(unknown)}: see --list --only '*'")

    if options.only:
        chosen = [name for name in names if any(fnmatch.fnmatchcase(name, pattern) for pattern in options.only)]
    else:
        chosen = [name for name in names if name not in on_request]
    number, count = options.shard
    chosen = chosen[number - 1 :: count]
    if not chosen:
        sys.exit("no case is selected")

    if options.list:
        print(*chosen, sep="\n")
        sys.exit()
    return chosen


def run(
    options: argparse.Namespace,
    cases: Mapping[str, Callable[..., object]] | Collection[Callable[..., object]],
    *arguments: object,
    on_request: Collection[str] = (),
) -> NoReturn:
    """Calls each selected case with `arguments`, and ends the program. Without a mapping, a case has its function's name.

    A case fails by raising an exception. It may return a summary as a string.
    """
    named = cases if isinstance(cases, Mapping) else {case.__name__: case for case in cases}
    outcomes = [_attempt(name, named[name], arguments) for name in select(options, named, on_request)]

    failures = [outcome for outcome in outcomes if outcome != "ok"]
    print(f"{len(outcomes) - len(failures)} passed, {len(failures)} failed", flush=True)
    sys.exit(retries.ONLY_TIMEOUTS if set(failures) == {"TIMEOUT"} else bool(failures))


def _attempt(name: str, case: Callable[..., object], arguments: tuple[object, ...]) -> str:
    # If the job is killed, this line names the case that hung.
    print(f"start   {name}", flush=True)
    began = time.monotonic()
    try:
        summary = case(*arguments)
        # A generator that never ran, or a verdict that nobody reads, must not count as a pass.
        if not isinstance(summary, str | None):
            raise TypeError(f"a case has to raise an exception or return a summary, not {summary!r}")
        outcome, detail = "ok", f": {summary}" if summary else ""
    except SystemExit as end:
        # Exiting successfully would count the remaining cases as passed.
        sys.exit(end.code or f"FAILED  {name}: it ended the program")
    except Exception as error:  # noqa: BLE001
        outcome, detail = "TIMEOUT" if retries.is_timeout(error) else "FAILED", f"\n{traceback.format_exc()}"
    print(f"{outcome:7} {name} ({time.monotonic() - began:.0f} s){detail}", flush=True)
    return outcome
