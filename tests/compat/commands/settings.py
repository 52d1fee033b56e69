"""Compares how etcd and a server read their flags, variables and configuration files.

etcd's own code reads each case of settings/ in the program `settings`, and the server reads it with --check. Both have to
refuse it, or both have to take it and come to the same settings and members.

Usage: settings.py --server PATH [--only SECTION[,SECTION]...]
"""

import argparse
import concurrent.futures
import configparser
import glob
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from functools import partial

from harness import servers

HERE = os.path.dirname(os.path.abspath(__file__))
FOLDER = os.path.join(HERE, "settings-cases")
ETCD = os.path.join(servers.ORACLES, "bin", "settings")
# A process of etcd may be as slow as this on a busy machine.
SECONDS = 60

# etcd has these defaults where it uses the values, and zero in its configuration.
LATE_DEFAULTS = {
    "backend-batch-interval": 0,
    "compaction-batch-limit": 1_000,
    "compaction-sleep-interval": 10_000_000,
    "watch-progress-notify-interval": 600_000_000_000,
}
# These levels of etcd's log are one for etchd.
LEVELS = {"dpanic": "fatal", "panic": "fatal"}
ESCAPES = {r"\n": "\n", r"\t": "\t", r"\r": "\r", r"\"": '"', "\\\\": "\\"}


class Case:
    """A command line with its variables, and the text of a configuration file if there is one."""

    def __init__(self, text, arguments=(), variables=None, file=None):
        self.text, self.arguments, self.variables, self.file = text, list(arguments), variables or {}, file


def command(text):
    words = shlex.split(text, comments=True)
    variables = {}
    while words and re.match(r"[A-Z][A-Z0-9_]*=", words[0]):
        name, _, value = words.pop(0).partition("=")
        variables[name] = value
    return Case(text, words, variables)


def file(text):
    def character(escape):
        found = escape.group()
        return ESCAPES.get(found) or found.encode().decode("unicode_escape")

    return Case(text, file=re.sub(r"\\(?:u[0-9a-f]{4}|[ntr\"\\])", character, text))


def flags_with(names, value):
    return Case(f"{' '.join(names)} = {value!r}", [f"--{name}={value}" for name in names])


def variables_with(names, value):
    variables = {"ETCD_" + name.upper().replace("-", "_"): value for name in names}
    return Case(f"{' '.join(variables)} = {value!r}", variables=variables)


def keys_with(names, value):
    """A file with one value for several keys. Dots in their names lead into nested maps."""
    nested = {}
    for name in names:
        *places, last = name.split(".")
        place = nested
        for word in places:
            place = place.setdefault(word, {})
        place[last] = value

    def lines(place, depth=0):
        for name, inner in place.items():
            if isinstance(inner, dict):
                yield f"{'  ' * depth}{name}:"
                yield from lines(inner, depth + 1)
            else:
                yield f"{'  ' * depth}{name}: {inner}"

    return Case(f"{' '.join(names)}: {value}", file="\n".join(lines(nested)) + "\n")


def answer(program, case, folder):
    """Returns the settings, or None if they are refused, and what the program said."""
    arguments = list(case.arguments)
    if case.file is not None:
        path = os.path.join(folder, "config.yml")
        with open(path, "w", encoding="utf-8", newline="") as out:
            out.write(case.file)
        arguments += ["--config-file", path]
    done = subprocess.run(
        [*program, *arguments], env=case.variables, cwd=folder, capture_output=True, text=True, timeout=SECONDS, check=False
    )
    said = (done.stderr + done.stdout).strip()[-600:]
    try:
        # etcd may have been told to write its log there, too.
        found = json.loads(done.stdout if "--check" in program else done.stdout.strip().rpartition("\n")[2])
    except ValueError:
        return None, said
    # A new member can't start without its cluster. Nothing else that is missing here concerns the settings.
    if "settings" in found:
        if "members" not in found and any("initial" in text or "discovery" in text for text in found["problems"]):
            return None, said
        found = {**found["settings"], "members": found.get("members"), "cluster-id": found.get("cluster-id")}
    return found, said


def plain(name, value):
    """The same text for the same meaning."""
    if isinstance(value, str) and "," in value:
        return sorted(set(value.split(",")))
    if name == "log-level":
        return LEVELS.get(value, value)
    if name == "watch-progress-notify-interval" and value:
        # etcd raises it to this where it uses it.
        return max(value, 100_000_000)
    return value or LATE_DEFAULTS.get(name) or value or None


def compare(server, case):
    """Returns None if both agree, or how they differ. The second value is whether etcd takes the case."""
    with tempfile.TemporaryDirectory(prefix="settings-") as folder:
        wanted, why = answer([ETCD], case, folder)
        found, said = answer([server, "--check", "--write-out=json"], case, folder)
    if wanted is None or found is None:
        if (wanted is None) == (found is None):
            return None, False
        return (f"only etchd refuses it: {said}" if found is None else f"only etcd refuses it: {why}"), wanted is not None
    differences = [
        f"{name} is {wanted[name]!r} for etcd and {found.get(name)!r} for etchd"
        for name in wanted
        if plain(name, wanted[name]) != plain(name, found.get(name))
    ]
    return "; ".join(differences) or None, True


def judge_together(server, make, names, value):
    """Tries a value with all names at once, and with each of them if they are refused together."""
    together = make(names, value)
    difference, is_taken = compare(server, together)
    if len(names) == 1 or (is_taken and not difference):
        return 1, [(together.text, difference)] if difference else []
    cases = [make([name], value) for name in names]
    results = [(case.text, compare(server, case)[0]) for case in cases]
    return len(cases), [result for result in results if result[1]]


def judge_more(server, case):
    """A case that only etchd takes."""
    difference, _ = compare(server, case)
    is_right = difference and difference.startswith("only etcd refuses it")
    return 1, [] if is_right else [(case.text, difference or "etcd and etchd agree: remove it from only-etchd")]


def judge_one(server, case):
    difference, _ = compare(server, case)
    return 1, [(case.text, difference)] if difference else []


def jobs(server, only):
    """Returns a function for each piece of work. It gives the number of cases, and those that differ."""
    cases = configparser.ConfigParser(interpolation=None, delimiters=("=",), comment_prefixes=("#",))
    cases.read(os.path.join(FOLDER, "cases.ini"), encoding="utf-8")
    for title, section in cases.items():
        if only and title not in only:
            continue
        lines = [line for line in section.get("values", "").split("\n") if line]
        for value in shlex.split(" ".join(lines)) if "flags" in section else []:
            for make in (flags_with, variables_with):
                yield partial(judge_together, server, make, section["flags"].split(), value)
        for value in lines if "keys" in section else []:
            yield partial(judge_together, server, keys_with, section["keys"].split(), value)
        for kind, make in (("commands", command), ("files", file)):
            for line in filter(None, section.get(kind, "").split("\n")):
                yield partial(judge_one, server, make(line))
        make = command if "commands" in section else file
        for line in filter(None, section.get("only-etchd", "").split("\n")):
            yield partial(judge_more, server, make(line))
    for path in sorted(glob.glob(os.path.join(FOLDER, "samples", "*"))):
        name = os.path.basename(path)
        if only and "samples" not in only and name not in only:
            continue
        with open(path, encoding="utf-8") as sample:
            text = sample.read()
        case = command(text) if path.endswith(".command") else Case(name, file=text)
        case.text = name
        yield partial(judge_one, server, case)


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--server", required=True, help="the server under test")
    parser.add_argument("--only", default="", help="only these sections of cases.ini, or samples, with commas between them")
    options = parser.parse_args()
    server = os.path.abspath(options.server)
    only = [name.strip() for name in options.only.split(",") if name.strip()]
    with concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
        results = list(pool.map(lambda job: job(), jobs(server, only)))
    differences = [difference for _, some in results for difference in some]
    for text, difference in differences:
        print(f"{text}\n    {difference}")
    print(f"settings: {sum(count for count, _ in results)} cases, {len(differences)} differ")
    sys.exit(1 if differences else 0)


if __name__ == "__main__":
    main()
