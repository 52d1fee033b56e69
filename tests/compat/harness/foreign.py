"""What the test suites of other projects need: their programs, and the rows about them in suites.md."""

import json
import os
import re
import shlex
import shutil
import stat
import subprocess

from harness import servers

COMPAT = os.path.join(servers.ROOT, "tests", "compat")
RUST = os.path.join(servers.ORACLES, "tonic")


def rows_about(suite, columns):
    """Returns the cells of the rows about a suite in suites.md, from the tables with this number of columns."""
    with open(os.path.join(COMPAT, "suites.md"), encoding="utf-8") as file:
        rows = [[cell.strip().strip("`") for cell in re.split(r"(?<!\\)\|", line)[1:-1]] for line in file]
    return [cells for cells in rows if len(cells) == columns and cells[0] == suite]


def build_rust():
    """Builds the shared client script for tonic and the tests of etcd-client, and copies them into RUST.

    Both are built together, so that their dependencies are built only once, with the same features.
    """
    manifest = os.path.join(COMPAT, "clients", "tonic", "Cargo.toml")
    cargo = ["--locked", "--manifest-path", manifest]
    found = subprocess.run(["cargo", "metadata", "--format-version=1", *cargo], stdout=subprocess.PIPE, check=True)
    package = next(p for p in json.loads(found.stdout)["packages"] if p["name"] == "etcd-client")
    folder = os.path.join(servers.ROOT, "build", "etcd-client")
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(os.path.join(os.path.dirname(package["manifest_path"]), "tests"), folder, copy_function=lay)
    done = subprocess.run(
        ["cargo", "test", "--no-run", "--quiet", *cargo, "--target-dir", os.path.join(servers.ROOT, "build", "tonic"),
         "--message-format=json-render-diagnostics"],
        capture_output=True, stdin=subprocess.DEVNULL, check=False, timeout=1800,
        env=dict(os.environ, PROTOC=os.path.join(servers.ORACLES, "protoc"), ETCD_CLIENT_TESTS=folder),
    )
    if done.returncode:
        raise RuntimeError(done.stderr.decode(errors="replace"))
    made = [json.loads(line) for line in done.stdout.splitlines()]
    made = [m for m in made if m.get("executable") and m["profile"]["test"] == ("test" in m["target"]["kind"])]
    os.makedirs(RUST, exist_ok=True)
    for m in made:
        shutil.copy(m["executable"], os.path.join(RUST, m["target"]["name"]))


def rust_programs():
    """Returns the paths of the programs that `scripts/fetch-oracles tonic` has built, by their names."""
    return {name: os.path.join(RUST, name) for name in os.listdir(RUST)}


def lay(source, target):
    """Copies a file of etcd-client's tests. Their endpoint is a constant, which becomes an argument."""
    with open(source, encoding="utf-8") as file:
        text = file.read()
    constant = 'pub const DEFAULT_TEST_ENDPOINT: &str = "localhost:2379";'
    if os.path.basename(source) == "testing.rs" and constant not in text:
        raise RuntimeError("etcd-client's tests say in another way where their server is")
    text = text.replace(constant, (
        "pub fn endpoint() -> &'static str {\n"
        "    static ENDPOINT: std::sync::OnceLock<String> = std::sync::OnceLock::new();\n"
        '    ENDPOINT.get_or_init(|| std::env::var("ETCHD_TEST_ENDPOINT").expect("a server"))\n'
        "}"
    ))
    text = text.replace("DEFAULT_TEST_ENDPOINT};", "endpoint};").replace("DEFAULT_TEST_ENDPOINT", "endpoint()")
    with open(target, "w", encoding="utf-8") as file:
        file.write(text)


def tool(folder, name, line):
    path = os.path.join(folder, name)
    with open(path, "w", encoding="utf-8") as file:
        file.write(f"#!/bin/sh\n{line}\n")
    os.chmod(path, os.stat(path).st_mode | stat.S_IXUSR)


def install(command, folder):
    """Puts the programs for which etcd's own suites look into a folder. `command` starts the server."""
    # The suites give the server a terminal, in which it logs as etcd does only if it is called so.
    called = os.path.join(os.path.abspath(folder), "server", "etcd")
    os.makedirs(os.path.dirname(called))
    os.symlink(os.path.abspath(command[0]), called)
    tool(folder, "etcd", f'exec {shlex.join([called, *command[1:]])} "$@"')
    for name in ("etcdctl", "etcdutl"):
        os.symlink(os.path.join(servers.ORACLES, "bin", name), os.path.join(folder, name))
