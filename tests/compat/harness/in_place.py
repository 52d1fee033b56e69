"""Swaps a member's binary on the same data directory, for the takeover and rollback tests."""

import hashlib
import os
import pathlib
import shutil
import signal
import subprocess

from harness import servers
from harness.waiting import PATIENCE, until

QUICK = ("--heartbeat-interval=10", "--election-timeout=100")


def stop(member):
    member.process.terminate()
    member.process.wait(PATIENCE)
    for url in (member.client, member.peer):
        servers.await_release(int(url.rpartition(":")[2]))


def freeze(member):
    """Returns once all threads have stopped. On a busy machine, some of them run on for a while after the signal."""
    member.process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, member.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


def start(member, binary, *flags):
    """Starts another binary with the member's flags. Returns whether it serves."""
    member.command = [binary, *member.command[1:], *flags]
    before = member.log().count("ready to serve client requests")
    member.again()
    until(
        "a start or an exit", lambda: member.process.poll() is not None or member.log().count("ready to serve client requests") > before
    )
    return member.process.poll() is None


def run(words):
    done = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=PATIENCE, check=False)
    return done.returncode, done.stdout


def contents(directory):
    files = pathlib.Path(directory).rglob("*")
    return {path: path.is_file() and hashlib.sha256(path.read_bytes()).digest() for path in files}


def copy(source, target):
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)
