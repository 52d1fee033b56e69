"""Reads the OCI archive of scripts/release with skopeo, and runs it with runc, as root and as another user.

Usage: image.py --server PATH --bench PATH --backup PATH
"""

import glob
import json
import os
import shutil
import ssl
import subprocess

from harness import images, servers
from harness.backups import read, write
from harness.certificates import Authority
from harness.client import Client, run
from harness.waiting import until

BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
ROOTS = "/usr/share/ca-certificates/mozilla"


def add_local_authority(folder):
    """Adds an authority to the machine's, in mounts that only this test sees. Returns its certificate."""
    local = read(Authority(folder, "local").certificate)
    shutil.copytree(ROOTS, f"{folder}/roots")
    write(f"{folder}/roots/local.crt", local)
    write(f"{folder}/bundle", read(BUNDLE) + local)
    run("mount", "--bind", f"{folder}/roots", ROOTS)
    run("mount", "--bind", f"{folder}/bundle", BUNDLE)
    return local


def check_files(image, local):
    assert local not in read(image.root + BUNDLE), "the image trusts an authority of the machine that has built it"
    assert len(ssl.create_default_context(cafile=image.root + BUNDLE).get_ca_certs()) > 100
    assert b"Mozilla Public License" in read(f"{image.root}/usr/local/share/doc/ca-certificates/copyright")
    assert b"GNU C library" in read(f"{image.root}/usr/local/share/doc/etchd/copyright")
    assert not os.path.lexists(f"{image.tree}/bin/etcdctl"), "the tarball would hide the real etcdctl"
    run("skopeo", "copy", f"docker-archive:{image.archive}:{images.NAME}", f"dir:{image.folder}/docker")
    sums = read(f"{image.folder}/SHA256SUMS").decode()
    assert run("sha256sum", image.archive).replace(f"{image.folder}/", "") in sums, sums
    for processor in ("x86_64", "aarch64"):
        assert f"etchd-{images.VERSION}-{processor}.tar.gz" in sums, sums


def check_serves(image, user, seccomp=None):
    log = f"{image.folder}/{user}.out"
    ids = {"uid": user, "gid": user}
    health = ["etcdctl", "endpoint", "health"]
    with image.container(log, ids, health) as check:
        assert check.wait(60) == 1, "the health check has to fail without a server"
    with image.container(log, ids, seccomp=seccomp) as server:
        inside = ["runc", "exec", server.args[-1]]
        until("health", lambda: subprocess.run([*inside, *health], capture_output=True, check=False).returncode == 0)
        Client("127.0.0.1:2379")("put", "key", "value")
        with open(log, "ab") as file:
            watch = subprocess.Popen([*inside, "etcdctl", "watch", "key", "--rev=1"], stdout=file, stderr=file)
            # A base goes through a temporary file.
            backup = subprocess.Popen([*inside, "etchd-backup", "run", "--to=/tmp/backup"], stdout=file, stderr=file)
        until("the event", lambda: b"PUT\nkey\nvalue\n" in read(log))
        bases = until("a base", lambda: glob.glob(f"{image.folder}/{server.args[-1]}/root/tmp/backup/*/*/base-*.gz"))
        assert os.stat(bases[0]).st_uid == user
        for process in (watch, backup):
            process.terminate()
            process.wait(30)
        for program in ("etchd", "etcd", "etchd-backup", "etchd-bench"):
            assert images.VERSION in run(*inside, program, "--version"), f"{program} has another version"
    servers.await_release(2379)
    print(f"image: is healthy, serves a put and a watch, and backs up as the user {user}", flush=True)


def check_mounted_client(image):
    log = f"{image.folder}/mounted.out"
    mounts = [images.bind(servers.ETCDCTL, "/usr/local/bin/etcdctl", read_only=True)]
    with image.container(log, {"uid": 0, "gid": 0}, ["etchd", "--version"], mounts=mounts) as process:
        assert process.wait(60) == 0 and images.VERSION.encode() in read(log), "a mounted etcdctl hides the server"


def main():
    flags = images.programs(__doc__)
    images.isolate()
    with images.folder_with_logs() as folder:
        local = add_local_authority(folder)
        # One of these is replaced. The other stands for a release for the other processor.
        for processor in ("x86_64", "aarch64"):
            write(f"{folder}/etchd-{images.VERSION}-{processor}.tar.gz", b"")
        image = images.Image(folder, flags)
        check_files(image, local)
        check_mounted_client(image)
        check_serves(image, 0)
        check_serves(image, 54321, json.loads(read(f"{image.tree}/share/etchd/seccomp.json")))


if __name__ == "__main__":
    main()
