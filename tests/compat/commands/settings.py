"""Compares how etcd and a server read their flags, variables and configuration files.

etcd's own code reads each input of settings-cases/ in the program `settings`, and the server reads it with --check.
Both have to reject it, or both have to accept it with the same settings and members. Each section of cases.ini is a
case, and so is each sample.
"""

import configparser
import json
import os
import pathlib
import re
import shlex
import subprocess
import tempfile
from functools import partial

from harness import cases, servers

DIRECTORY = pathlib.Path(__file__).resolve().with_name("settings-cases")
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
        # A crash of the server is no rejection. etcd rejects some values by a panic, whose exit code is 2.
        assert done.returncode in (1, 2), f"{case.text}: {program[0]} ended with {done.returncode}: {said}"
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


def check_together(server, make, names, value):
    """Tries a value with all names at once, and with each of them unless both programs accept it alike."""
    together = make(names, value)
    difference, is_taken = compare(server, together)
    yield together, difference

    if len(names) > 1 and (difference or not is_taken):
        for name in names:
            yield from check_same(server, make([name], value))


def check_only_etchd(server, case):
    difference, _ = compare(server, case)
    is_right = difference and difference.startswith("only etcd refuses it")
    yield case, None if is_right else difference or "etcd and etchd agree: remove it from only-etchd"


def check_same(server, case):
    yield case, compare(server, case)[0]


def check_section(section, server):
    """Yields each input of a section, and what is wrong with its results or None."""

    def lines(key):
        return [line for line in section.get(key, "").split("\n") if line]

    for value in shlex.split(" ".join(lines("values"))) if "flags" in section else []:
        for make in (flags_with, variables_with):
            yield from check_together(server, make, section["flags"].split(), value)
    for value in lines("values") if "keys" in section else []:
        yield from check_together(server, keys_with, section["keys"].split(), value)

    for kind, make in (("commands", command), ("files", file)):
        for line in lines(kind):
            yield from check_same(server, make(line))
    for line in lines("only-etchd"):
        yield from check_only_etchd(server, command(line) if "commands" in section else file(line))


def check_sample(path, server):
    # --check asks the other members of an existing cluster, so they get a reserved port on which nothing listens.
    text = path.read_text(encoding="utf-8").replace("OTHER_MEMBER", f"127.0.0.1:{servers.free_port()}")
    case = command(text) if path.suffix == ".command" else Case(text, file=text)
    case.text = path.name

    # A sample comes from a real deployment, so it does not suffice that both programs reject it.
    difference, is_taken = compare(server, case)
    yield case, difference or (None if is_taken else "both reject it")


def expect_agreement(check, source, server):
    results = list(check(source, server))
    differences = [f"{case.text}\n    {difference}" for case, difference in results if difference]
    assert results, "it has no inputs"
    assert not differences, "\n".join([f"{len(differences)} of {len(results)} inputs differ:", *differences])
    return f"{len(results)} inputs"


def main():
    options = cases.parser(__doc__).parse_args()
    ini = configparser.ConfigParser(interpolation=None, delimiters=("=",), comment_prefixes=("#",))
    ini.read_string((DIRECTORY / "cases.ini").read_text(encoding="utf-8"))

    named = {title.replace(" ", "_"): partial(expect_agreement, check_section, ini[title]) for title in ini.sections()}
    for path in sorted((DIRECTORY / "samples").iterdir()):
        named[f"sample-{path.stem}"] = partial(expect_agreement, check_sample, path)
    cases.run(options, named, options.server)


if __name__ == "__main__":
    main()
