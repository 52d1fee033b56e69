"""Unpacks the image of a release with skopeo, and runs containers of it with runc."""

import contextlib
import glob
import json
import os
import platform
import shutil
import subprocess
import sys
import tempfile
import tomllib

from harness import cases, servers
from harness.backups import read, write
from harness.client import run

VERSION = tomllib.loads(read(f"{servers.ROOT}/Cargo.toml").decode())["workspace"]["package"]["version"]
NAME = f"localhost/etchd:{VERSION}"
RELEASE = f"etchd-{VERSION}-{platform.machine()}"


def isolate():
    """Runs the test again with a network, mounts and processes of its own, which all end with it."""
    if os.geteuid() or not all(shutil.which(program) for program in ("runc", "skopeo", "ip")):
        servers.skip("it needs root, and Debian's packages runc, skopeo and iproute2")
        sys.exit()
    if os.getpid() != 1:
        os.execvp("unshare", ["unshare", "--net", "--pid", "--kill-child", "--mount-proc", *sys.orig_argv])
    # runc and ip keep their state there.
    run("mount", "--types=tmpfs", "tmpfs", "/run")
    run("ip", "link", "set", "lo", "up")


def parser(description):
    """Returns the parser of a script that tests the packages of a release."""
    made = cases.parser(description, server=False)
    made.add_argument("--packages", type=os.path.abspath, default="target/packages", help="the output of scripts/release")
    return made


def bind(source, destination, read_only=False):
    return {"source": source, "destination": destination, "options": ["bind", "ro" if read_only else "rw"]}


class Image:
    """An image in `packages`, unpacked into `folder`. The tarball is unpacked beside it, in `tree`.

    `stem` is the path of both archives in `packages`, without the suffix. `name` selects the image in its archive.
    """

    def __init__(self, folder, packages, stem=RELEASE, name=NAME):
        self.folder = folder
        self.archive, self.tarball = f"{packages}/{stem}.oci.tar", f"{packages}/{stem}.tar.gz"
        self.tree = f"{folder}/{os.path.basename(stem)}"
        self.root = f"{folder}/root"
        run("tar", "-xzf", self.tarball, "-C", folder)
        run("skopeo", "copy", f"oci-archive:{self.archive}:{name}", f"dir:{folder}/blobs")
        self.config = json.loads(run("skopeo", "inspect", "--config", f"dir:{folder}/blobs"))["config"]
        os.mkdir(self.root)
        for layer in json.loads(read(f"{folder}/blobs/manifest.json"))["layers"]:
            run("tar", "-xzf", f"{folder}/blobs/{layer['digest'].removeprefix('sha256:')}", "-C", self.root)

    @contextlib.contextmanager
    def container(self, log, user, command=None, variables=(), mounts=(), network=None, read_only=False, seccomp=None):
        """Runs a container without capabilities, and yields runc's process, whose last argument is its name."""
        bundle = tempfile.mkdtemp(prefix="etchd-", dir=self.folder)
        run("cp", "--archive", "--link", self.root, f"{bundle}/root")
        namespaces = [{"type": "pid"}, {"type": "mount"}]
        if network:
            namespaces.append({"type": "network", "path": network})
        system = [
            {"type": "proc", "source": "proc", "destination": "/proc"},
            {"type": "tmpfs", "source": "tmpfs", "destination": "/dev"},
        ]
        write(f"{bundle}/config.json", json.dumps({
            "ociVersion": "1.0.2",
            "root": {"path": "root", "readonly": read_only},
            "process": {
                "args": command or self.config["Cmd"],
                "env": [*self.config["Env"], *variables],
                "cwd": self.config["WorkingDir"],
                "user": user,
                "capabilities": {},
                "noNewPrivileges": True,
            },
            "mounts": [*system, *mounts],
            "linux": {"namespaces": namespaces, "seccomp": seccomp},
        }).encode())
        name = os.path.basename(bundle)
        with open(log, "ab") as file:
            start = ["runc", "run", "--bundle", bundle, name]
            process = subprocess.Popen(start, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        try:
            yield process
        finally:
            # runc passes the signal on, and removes the container when that has ended.
            process.terminate()
            try:
                process.wait(30)
            finally:
                subprocess.run(["runc", "delete", "--force", name], capture_output=True, check=False)


@contextlib.contextmanager
def folder_with_logs():
    """Yields a temporary folder. After a failure it prints the end of each file in it that is called *.out."""
    with tempfile.TemporaryDirectory(prefix="etchd-image-") as folder:
        try:
            yield folder
        except Exception:
            for log in sorted(glob.glob(f"{folder}/*.out")):
                print(f"== {os.path.basename(log)}\n{read(log)[-2000:].decode(errors='replace')}")
            raise
