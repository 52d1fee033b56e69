"""Completes command lines of a server in bash, zsh and fish, and looks at its manual page.

`scripts/fetch-oracles shells` fetches the shells.
"""

import functools
import os
import pty
import re
import select
import shutil
import signal
import subprocess
import tempfile
import time

from harness import cases, servers
from harness.waiting import PATIENCE

# What is typed after `etchd`, and the arguments after the key Tab.
LINES = {
    "ins": ["inspect"],
    "--heartbeat": ["--heartbeat-interval"],
    "-heartbeat": ["-heartbeat-interval"],
    "--io=u": ["--io=uring"],
    "--io ep": ["--io", "epoll"],
    "--pre-vote=f": ["--pre-vote=false"],
    "--listen-client-urls=http://a.example:1 --io=u": ["--listen-client-urls=http://a.example:1", "--io=uring"],
    "--feature-gates=AllBeta=true,InitialCorruptCheck=t": ["--feature-gates=AllBeta=true,InitialCorruptCheck=true"],
    "--data-dir=some": ["--data-dir=some-folder/"],
    "--data-dir some": ["--data-dir", "some-folder/"],
    "--cert-file=some-c": ["--cert-file=some-certificate"],
    "inspect some": ["inspect", "some-folder/"],
    "import some-s": ["import", "some-snapshot"],
    "set auto-compaction-m": ["set", "auto-compaction-mode="],
    "set log-level=er": ["set", "log-level=error"],
    "completion f": ["completion", "fish"],
}

# A shell that reads a description as a part of a program makes the file.
DESCRIPTION = r"""it's "$(touch made)" `touch made` $HOME \\ \n [a:b] %s {c,d} ~ * ; & | < > # end"""

BASH = """
bind 'set enable-bracketed-paste off'
PS1='$ '
"""
ZSH = """
unset zle_bracketed_paste
unsetopt auto_remove_slash
PROMPT='$ '
autoload -U compinit && compinit -u -D
"""
# The line with the arguments begins with this word, which is no part of what is typed.
SHOW = """
show() { printf '\\nsho''wn'; printf '<%s>' "$@"; printf '\\n'; }
"""


class Shell:
    """An interactive shell in a terminal."""

    def __init__(self, command, environment, folder):
        self.child, self.terminal = pty.fork()
        if not self.child:
            os.chdir(folder)
            os.execve(command[0], command, environment)
        self.read_until(r"ready\r?\n")

    def read_until(self, pattern):
        """Returns what the shell has written up to a text that fits to the pattern, without the terminal's commands."""
        text, deadline = "", time.monotonic() + PATIENCE
        while not re.search(pattern, text):
            if not select.select([self.terminal], [], [], max(deadline - time.monotonic(), 0))[0]:
                raise RuntimeError(f"the shell has not written {pattern!r}, but {text!r}")
            try:
                part = os.read(self.terminal, 65536).decode(errors="replace")
            except OSError:
                raise RuntimeError(f"the shell has ended after {text!r}") from None
            text = re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]|\x1b[=>]", "", text + part)
        return text

    def complete(self, typed):
        """Types the line and a Tab, and returns the arguments that the shell has then."""
        # Control-A goes to the beginning of the line.
        os.write(self.terminal, f"etchd {typed}\t\x01show \r".encode())
        found = re.search(r"shown<etchd>(.*?)\r?\n", self.read_until(r"shown<.*\n"))
        return re.findall("<(.*?)>", found[1])

    def choices(self, typed):
        """Types the line and two Tabs, and returns what the shell writes until the next prompt."""
        os.write(self.terminal, f"etchd {typed}\t\t".encode())
        text = self.read_until("--odd-two")
        # Control-U removes the line.
        os.write(self.terminal, b"\x15show\r")
        return text + self.read_until(r"shown<.*\n")

    def close(self):
        os.kill(self.child, signal.SIGKILL)
        os.waitpid(self.child, 0)
        os.close(self.terminal)


def start(name, program, script, environment, folder):
    """Starts bash or zsh with the script, as one of its files would load it."""
    start_file = os.path.join(folder, ".zshrc" if name == "zsh" else ".bashrc")
    with open(start_file, "w", encoding="utf-8") as file:
        file.write(f"{ZSH if name == 'zsh' else BASH}{SHOW}source {script}\necho ready\n")
    arguments = ["-d", "-i"] if name == "zsh" else ["--noprofile", "--rcfile", start_file, "-i"]
    return Shell([program, *arguments], environment, folder)


def fish(program, script, environment, folder, line):
    """Returns the lines with which fish answers."""
    command = [program, "--no-config", "-c", f"source {script}; complete -C $argv[1]", f"etchd {line}"]
    done = subprocess.run(
        command, env=environment, cwd=folder, capture_output=True, text=True, timeout=60, check=False
    )
    if done.returncode or done.stderr:
        raise RuntimeError(f"fish ended with {done.returncode}: {done.stderr}")
    return done.stdout.splitlines()


def check_shell(name, program, server, folder):
    """Yields what is wrong in one shell."""
    script = os.path.join(folder, f"etchd.{name}")
    with open(script, "wb") as file:
        subprocess.run([server, "completion", name], stdout=file, timeout=60, check=True)
    environment = {"HOME": folder, "ZDOTDIR": folder, "TERM": "xterm", "COLUMNS": "200", "LANG": "C.UTF-8"}
    real, odd = ({**environment, "PATH": f"{folder}/{bin}:{os.environ['PATH']}"} for bin in ("real", "odd"))
    if name == "fish":
        for typed, expected in LINES.items():
            *before, _ = typed.split(" ")
            lines = fish(program, script, real, folder, typed)
            found = [*before, *(line.partition("\t")[0] for line in lines)]
            if found != expected:
                yield f"fish: {typed!r} becomes {found}, not {expected}"
        shown = "\n".join(fish(program, script, odd, folder, "--odd"))
    else:
        shell = start(name, program, script, real, folder)
        for typed, expected in LINES.items():
            found = shell.complete(typed)
            if found != expected:
                yield f"{name}: {typed!r} becomes {found}, not {expected}"
        shell.close()
        shell = start(name, program, script, odd, folder)
        shown = shell.choices("--odd-")
        shell.close()
    # Bash shows no descriptions.
    if name != "bash" and DESCRIPTION not in shown:
        yield f"{name}: the description {DESCRIPTION!r} is shown as {shown!r}"
    if os.path.exists(os.path.join(folder, "made")):
        yield f"{name}: a description was run as a command"


def ask(server, *arguments):
    return subprocess.run([server, *arguments], capture_output=True, text=True, timeout=60, check=True).stdout


def in_shell(name, server):
    program = shutil.which(name) or shutil.which(os.path.join(servers.ORACLES, "bin", name))
    assert program, f"no {name} is here: scripts/fetch-oracles shells"

    with tempfile.TemporaryDirectory(prefix="etchd-completion-") as directory:
        for path in ("real", "odd", "some-folder"):
            os.mkdir(os.path.join(directory, path))
        for path in ("some-certificate", "some-snapshot"):
            with open(os.path.join(directory, path), "x", encoding="utf-8"):
                pass
        os.symlink(server, os.path.join(directory, "real", "etchd"))
        with open(os.path.join(directory, "odd", "etchd"), "x", encoding="utf-8") as stand_in:
            lines = f"--odd-one\t{DESCRIPTION}\n--odd-two\tanother one\n:4"
            stand_in.write(f"#!/bin/sh\ncat <<'THE-END'\n{lines}\nTHE-END\n")
            os.chmod(stand_in.fileno(), 0o755)

        problems = list(check_shell(name, program, server, directory))
    assert not problems, "\n".join(problems)
    return f"{len(LINES)} lines"


def help_pages(server):
    """The help page and the completion of each subcommand have the same flags."""
    names = [line.partition("\t")[0] for line in ask(server, "__complete", "").splitlines()[:-1]]
    assert "inspect" in names, names

    for name in names:
        heads = re.findall(r"^  (?:etchd|--).*", ask(server, name, "--help"), re.MULTILINE)
        known = {flag for head in heads for flag in re.findall(r"--[a-z0-9-]+", head)}
        offered = {line.partition("\t")[0] for line in ask(server, "__complete", name, "--").splitlines()[:-1]}
        assert known == offered, f"etchd {name}: its help page and its completion differ in {sorted(known ^ offered)}"
    return f"{len(names)} subcommands"


def manual_page(server):
    """groff reads the manual page without a warning."""
    if not shutil.which("groff"):
        servers.skip("no groff is here to read the manual page")
        return "skipped"

    page = ask(server, "man")
    assert ".TH " in page, page[:200]
    command = ["groff", "-man", "-ww", "-z", "-Tutf8", "-rLL=78n", "-k"]
    done = subprocess.run(command, input=page, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert not done.returncode and not done.stderr, done.stderr
    return None


def main():
    options = cases.parser(__doc__).parse_args()
    shells = {name: functools.partial(in_shell, name) for name in ("bash", "zsh", "fish")}
    cases.run(options, {**shells, "help_pages": help_pages, "manual_page": manual_page}, options.server)


if __name__ == "__main__":
    main()
