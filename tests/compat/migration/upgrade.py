"""Upgrades a cluster from the last release, member by member under load, and back again.

The clients of witness.py write, watch, and hold locks and leases at all members meanwhile, and are judged after each round.

Usage: upgrade.py --server PATH [--released PATH]
       upgrade.py --build

Without --released, the program is built from the history of this repository. That takes a minute if the server under
test has just been built, because its compiled dependencies are used again. With --build nothing else is done.
"""

import argparse
import os
import pathlib
import shutil
import subprocess
import time

from harness import servers
from harness.clusters import Furnished, Writers
from harness.waiting import until
from harness.witness import Witness

# The release from which clusters are upgraded: 0.6.0.
RELEASED = "6ba91452417b"
# For how long the clients use each mixture of versions. Every kind of client has to get some answers.
LOAD_SECONDS = 2


def build(commit=RELEASED):
    """Builds the released program, unless that was done before, and returns its path."""
    folder = pathlib.Path(servers.ROOT, "build", f"released-{commit}")
    program = folder / "target" / "debug" / "etchd"
    if program.exists():
        return str(program)
    folder.mkdir(parents=True, exist_ok=True)
    packed = subprocess.run(["git", "-C", servers.ROOT, "archive", commit], capture_output=True, check=False)
    if packed.returncode:
        raise RuntimeError(f"{packed.stderr.decode().strip()}: the released version is in the history, so clone all of it")
    subprocess.run(["tar", "-x", "-C", folder], input=packed.stdout, check=True)
    # Cargo uses a compiled dependency again only if the profiles agree.
    theirs, ours = (pathlib.Path(root, "Cargo.toml").read_text(encoding="utf-8") for root in (folder, servers.ROOT))
    manifest = theirs[: theirs.index("[profile.")] + ours[ours.index("[profile.") :]
    (folder / "Cargo.toml").write_text(manifest, encoding="utf-8")
    for made in ("build", "deps", ".fingerprint"):
        source, target = pathlib.Path(servers.ROOT, "target", "debug", made), folder / "target" / "debug" / made
        if source.exists() and not target.exists():
            shutil.copytree(source, target, ignore=shutil.ignore_patterns("*etchd*"), copy_function=os.link)
    # Optimizing it takes longer than it saves.
    unoptimized = f"--config={servers.ROOT}/.cargo/unit.toml"
    subprocess.run(["cargo", "build", "--quiet", "--locked", unoptimized, "--bin", "etchd"], cwd=folder, check=True)
    return str(program)


def replace(cluster, member, program):
    """Restarts a member with another program and the same command line."""
    member.process.terminate()
    member.process.wait()
    member.command[0] = program
    member.again()
    until(f"the return of {member.name} as {program}", member.status)
    until("a write there", lambda: cluster.ctl("put", "x", program, check=False, endpoints=[member]))


def upgrade(released, server):
    """Upgrades all members, goes back to the release, and upgrades again. The leader always comes last."""
    with Furnished(released, released, released) as cluster:
        for program in (server, released, server):
            with Writers(cluster), Witness(cluster) as witness:
                time.sleep(LOAD_SECONDS)
                leader = cluster.await_leader()
                for member in sorted(cluster.members, key=lambda member: member is leader):
                    replace(cluster, member, program)
                    time.sleep(LOAD_SECONDS)
            counts = witness.check()
            cluster.check_equal()
            seen = ", ".join(f"{counts[what]:,} {what}" for what in ("acknowledged writes", "events", "renewals"))
            print(f"all members are {program}: {seen}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    what = parser.add_mutually_exclusive_group(required=True)
    what.add_argument("--server", help="the server under test")
    what.add_argument("--build", action="store_true", help="only build the released server")
    parser.add_argument("--released", help="the released server")
    options = parser.parse_args()
    released = os.path.abspath(options.released or build())
    if options.server:
        upgrade(released, os.path.abspath(options.server))


if __name__ == "__main__":
    main()
