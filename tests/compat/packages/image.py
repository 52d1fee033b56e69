"""Reads the OCI archive of scripts/release with skopeo, and runs it with runc, as root and as another user."""

import glob
import json
import os
import ssl
import subprocess

from harness import cases, images, servers
from harness.backups import read
from harness.client import Client, run
from harness.waiting import until

BUNDLE = "/etc/ssl/certs/ca-certificates.crt"


def check_files(image):
    assert len(ssl.create_default_context(cafile=image.root + BUNDLE).get_ca_certs()) > 100
    assert b"Mozilla Public License" in read(f"{image.root}/usr/local/share/doc/ca-certificates/copyright")
    assert b"GNU C library" in read(f"{image.root}/usr/local/share/doc/etchd/copyright")
    assert not os.path.lexists(f"{image.tree}/bin/etcdctl"), "the tarball would hide the real etcdctl"
    run("skopeo", "copy", f"docker-archive:{image.archive}:{images.NAME}", f"dir:{image.folder}/docker")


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


def image(options):
    with images.folder_with_logs() as folder:
        unpacked = images.Image(folder, options.packages)
        check_files(unpacked)
        check_mounted_client(unpacked)
        check_serves(unpacked, 0)
        check_serves(unpacked, 54321, json.loads(read(f"{unpacked.tree}/share/etchd/seccomp.json")))


def main():
    options = images.parser(__doc__).parse_args()
    if not options.list:
        images.isolate()
    cases.run(options, [image], options)


if __name__ == "__main__":
    main()
