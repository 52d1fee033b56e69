"""Checks that the drop-in tarball and image have the layout and tools that etcd's installers expect."""

import filecmp
import json
import os
import platform
import re
import subprocess
import tarfile

from harness import cases, images, servers
from harness.backups import read
from harness.client import run
from harness.waiting import until

# The packages take their version from the server, so this also catches tools that are pinned to another one.
ETCD_VERSION = re.search(r"etcdctl/v3 v(\S+)", read(f"{servers.ROOT}/scripts/etcd-tools/go.mod").decode())[1]
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
PACKAGE = f"etcd-v{ETCD_VERSION}-linux-{ARCHITECTURE}"
STEM = f"drop-in-{images.VERSION}/{PACKAGE}"
NAMES = [f"localhost/etchd-{images.VERSION}/etcd:{tag}" for tag in (f"v{ETCD_VERSION}", f"{ETCD_VERSION}-0")]
TOOLS = ("etcdctl", "etcdutl")
BINARIES = ("etcd", *TOOLS)
NOTICES = ("NOTICE", "LICENSE-etchd", "LICENSE-etcd-tools")
# Commands that jobs, probes and runbooks run in etcd's image, each with a pattern for its output.
COMMANDS = {
    "etcdctl endpoint health": "is healthy",
    "etcdctl snapshot save /tmp/saved.db": "Snapshot saved at /tmp/saved.db",
    "etcdctl member list": "started, default",
    "etcdctl member list -w table": "PEER ADDRS",
    "etcdctl endpoint status -w json": f'"version":"{ETCD_VERSION}"',
    "etcdctl endpoint --cluster status": f"http://localhost:2379, [0-9a-f]+, {ETCD_VERSION}",
    "etcdctl alarm list": r"\A\Z",
    "etcdctl defrag": "Finished defragmenting",
    "etcdctl auth status": "Authentication Status: false",
    "etcdctl user add --no-password root": "User root created",
    "etcdctl member add x --learner --peer-urls=http://127.0.0.1:21900": "added as learner",
    "etcdutl snapshot status /tmp/saved.db": "[0-9a-f]+, 2, 1, ",
    "etcdutl snapshot restore /tmp/saved.db --data-dir /var/etcd/restored": "restored snapshot",
}


def attempt(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60, check=False)


def check_tarball_layout(image):
    with tarfile.open(image.tarball) as archive:
        entries = {entry.name: (entry.type, entry.mode) for entry in archive}
    assert entries == {
        PACKAGE: (tarfile.DIRTYPE, 0o755),
        **{f"{PACKAGE}/{name}": (tarfile.REGTYPE, 0o755) for name in BINARIES},
        **{f"{PACKAGE}/{name}": (tarfile.REGTYPE, 0o644) for name in NOTICES},
    }, entries
    version = run(f"{image.tree}/etcd", "--version")
    assert version.startswith(f"etcd Version: {ETCD_VERSION}\nGit SHA: etchd-{images.VERSION}"), version
    for tool in TOOLS:
        version = run(f"{image.tree}/{tool}", "version")
        assert version.startswith(f"{tool} version: {ETCD_VERSION}\n"), version


def check_image_layout(image):
    for name in NAMES:
        for transport in ("oci-archive", "docker-archive"):
            found = json.loads(run("skopeo", "inspect", "--config", f"{transport}:{image.archive}:{name}"))
            assert (found["architecture"], found["config"]) == (ARCHITECTURE, image.config), found
    config = dict(image.config)
    labels = {name.removeprefix("org.opencontainers.image."): value for name, value in config.pop("Labels").items()}
    assert (labels["title"], labels["version"]) == ("etchd", images.VERSION), labels
    assert "Not an official etcd image" in labels["description"], labels
    # An entrypoint would break `docker run IMAGE etcdctl`, and an ETCD_* variable would conflict with the same flag.
    assert config == {
        "Cmd": ["/usr/local/bin/etcd"],
        "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
        "WorkingDir": "/var/lib/etcd",
        "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
    }, config
    for directory, names in (("bin", BINARIES), ("share/doc/etchd", NOTICES)):
        for name in names:
            path = f"{image.root}/usr/local/{directory}/{name}"
            assert not os.path.islink(path) and filecmp.cmp(path, f"{image.tree}/{name}", shallow=False), path


def check_put_and_watch(etcdctl, log):
    with open(log, "wb") as file, subprocess.Popen([*etcdctl, "watch", "key", "--rev=1"], stdout=file) as watch:
        try:
            assert run(*etcdctl, "put", "key", "value") == "OK\n"
            until("the watch event", lambda: read(log) == b"PUT\nkey\nvalue\n")
        finally:
            watch.terminate()


def check_tarball_serves(image):
    with servers.Server(f"{image.tree}/etcd") as server:
        check_put_and_watch([f"{image.tree}/etcdctl", f"--endpoints={server.endpoint}"], f"{image.folder}/watch.out")
    print("drop-in tarball: serves a put and a watch", flush=True)


def check_image_serves(image, user):
    # Unlike container engines, runc provides no hosts file, and the member advertises localhost.
    hosts = images.bind("/etc/hosts", "/etc/hosts", read_only=True)
    with image.container(f"{image.folder}/{user}.out", {"uid": user, "gid": user}, mounts=[hosts]) as server:
        inside = ["runc", "exec", server.args[-1]]
        until("health", lambda: attempt(*inside, "etcdctl", "endpoint", "health").returncode == 0)
        check_put_and_watch([*inside, "etcdctl"], f"{image.folder}/watch.out")
        for command, pattern in COMMANDS.items():
            done = attempt(*inside, *command.split())
            assert done.returncode == 0 and re.search(pattern, done.stdout), done
        assert images.VERSION in run(*inside, "etchd", "--version")
    servers.await_release(2379)
    print(f"drop-in image: serves a put, a watch and {len(COMMANDS)} commands as user {user}", flush=True)


def drop_in(options):
    with images.folder_with_logs() as folder:
        image = images.Image(folder, options.packages, STEM, NAMES[0])
        check_tarball_layout(image)
        check_image_layout(image)
        check_tarball_serves(image)
        # Talos runs etcd as user 60.
        for user in (0, 60):
            check_image_serves(image, user)


def main():
    options = images.parser(__doc__).parse_args()
    if not options.list:
        images.isolate()
    cases.run(options, [drop_in], options)


if __name__ == "__main__":
    main()
