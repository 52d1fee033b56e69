"""Checks that the packages hold the tested binaries, and that scripts/release is reproducible and needs no Go."""

import filecmp
import glob
import os
import re
import shutil
import subprocess

from harness import cases, images, servers
from harness.backups import read, write
from harness.certificates import Authority
from harness.client import run
from packages.drop_in import NAMES, NOTICES, STEM, TOOLS
from packages.image import BUNDLE

ROOTS = "/usr/share/ca-certificates/mozilla"
BINARIES = {"--server": "etchd", "--bench": "etchd-bench", "--backup": "etchd-backup"}


def checksums(directory):
    run("env", "--chdir", directory, "sha256sum", "--check", "SHA256SUMS")
    return {name: digest for digest, name in map(str.split, read(f"{directory}/SHA256SUMS").decode().splitlines())}


def same_binaries(options):
    with images.folder_with_logs() as standard, images.folder_with_logs() as drop_in:
        image = images.Image(standard, options.packages)
        as_etcd = images.Image(drop_in, options.packages, STEM, NAMES[0])
        (package,) = glob.glob(f"{options.packages}/*.deb")
        run("dpkg-deb", "--extract", package, f"{standard}/deb")

        prefixes = image.tree, f"{image.root}/usr/local", f"{standard}/deb/usr"
        copies = [(name, f"{prefix}/bin/{name}") for name in BINARIES.values() for prefix in prefixes]
        copies += [("etchd", f"{as_etcd.tree}/etcd"), ("etchd", f"{as_etcd.root}/usr/local/bin/etcd")]
        for name, path in copies:
            assert filecmp.cmp(f"{options.binaries}/{name}", path, shallow=False), f"{path} is not the tested {name}"

    archives = {f"{stem}{suffix}" for stem in (images.RELEASE, STEM) for suffix in (".tar.gz", ".oci.tar")}
    assert checksums(options.packages).keys() == {*archives, os.path.basename(package)}
    return f"{len(copies)} packaged binaries are the tested ones"


def check_notices(image):
    notice, server, tools = (read(f"{image.tree}/{name}").decode() for name in NOTICES)
    assert f"is etchd {images.VERSION}" in notice and "@" not in notice, notice
    assert "GNU C library" in server
    covered = {name for names in re.findall(r"={80}\n(.*)\n={80}", tools) for name in names.split(", ")}
    # The linker's own record is independent of how scripts/licences finds the modules.
    build_info = run("go", "version", "-m", *(f"{image.tree}/{tool}" for tool in TOOLS))
    linked = {" ".join(module) for module in re.findall(r"\t(?:mod|dep)\t(\S+)\t(\S+)", build_info)}
    assert covered == linked | {"Go's standard library"}, covered ^ linked


def notices(options):
    with images.folder_with_logs() as directory:
        check_notices(images.Image(directory, options.packages, STEM, NAMES[0]))


def release(options, directory, **how):
    flags = [word for flag, name in BINARIES.items() for word in (flag, f"{options.binaries}/{name}")]
    command = [f"{servers.ROOT}/scripts/release", *flags, "--out", directory]
    done = subprocess.run(command, capture_output=True, text=True, check=False, **how)
    if done.returncode:
        raise RuntimeError(f"scripts/release exited with {done.returncode}:\n{done.stderr}")
    return done


def add_local_authority(folder):
    """Adds an authority to the machine's, in mounts that only this test sees. Returns its certificate."""
    local = read(Authority(folder, "local").certificate)
    shutil.copytree(ROOTS, f"{folder}/roots")
    write(f"{folder}/roots/local.crt", local)
    write(f"{folder}/bundle", read(BUNDLE) + local)
    run("mount", "--bind", f"{folder}/roots", ROOTS)
    run("mount", "--bind", f"{folder}/bundle", BUNDLE)
    return local


def check_output(directory, stdout):
    for suffix in (".tar.gz", ".oci.tar"):
        printed = [line for line in stdout.splitlines() if line.endswith(suffix)]
        matches = glob.glob(f"{directory}/*{suffix}")
        assert printed == matches == [f"{directory}/{images.RELEASE}{suffix}"], (printed, matches)


def check_reproducible(options, directory):
    """Packs again with other settings and a local CA, over the files of an earlier release."""
    again = f"{directory}/again"
    os.mkdir(again)
    local = add_local_authority(directory)
    # One of these is replaced. The other stands for a release for the other processor.
    tarballs = {f"etchd-{images.VERSION}-{processor}.tar.gz" for processor in ("x86_64", "aarch64")}
    for name in tarballs:
        write(f"{again}/{name}", b"")

    release(options, again, umask=0o077, env={**os.environ, "GOAMD64": "v3", "CGO_ENABLED": "1"})
    image = images.Image(again, again)
    assert local not in read(image.root + BUNDLE), "the image trusts a CA of the machine that has built it"
    first, second = checksums(directory), checksums(again)
    assert second.keys() == first.keys() | tarballs and first.items() <= second.items(), first.items() ^ second.items()


def check_without_go(options, directory):
    """Rebuilds over an existing release, whose drop-in packages must not survive in the checksums."""
    expected = {name: digest for name, digest in checksums(directory).items() if not name.startswith(STEM)}
    # Go may share its directory with other build tools, so it is hidden in this test's mount namespace.
    for path in os.get_exec_path():
        if go := shutil.which("go", path=path):
            run("mount", "--bind", "/dev/null", go)
    warnings = release(options, directory).stderr
    assert "skipping the drop-in packages" in warnings, warnings
    assert checksums(directory) == expected


def repacking(options):
    """This case comes last, because its mounts stay."""
    with images.folder_with_logs() as directory:
        check_output(directory, release(options, directory).stdout)
        check_reproducible(options, directory)
        check_without_go(options, directory)


def main():
    parser = images.parser(__doc__)
    parser.add_argument("--binaries", type=os.path.abspath, help="the directory of the three stripped binaries")
    options = parser.parse_args()
    if not options.list:
        images.isolate()
    cases.run(options, [same_binaries, notices, repacking], options)


if __name__ == "__main__":
    main()
