"""Unpacks the tarball and the Debian package into empty roots, and starts what their units and manifests say.

A server that needs the C library gets it copied into the roots.
"""

import contextlib
import ctypes
import errno
import glob
import gzip
import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import tempfile
import urllib.request

from harness import cases, images, servers
from harness.waiting import until

IS_ROOT = os.geteuid() == 0
# A user who may not call chroot may do so in a namespace where the same user is root.
AS_ROOT = ["unshare"] if IS_ROOT else ["unshare", "--map-root-user"]


def run(*command, **how):
    done = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300, check=False, **how
    )
    if done.returncode:
        raise RuntimeError(f"{shlex.join(command)} ended with {done.returncode}:\n{done.stdout}")
    return done.stdout


def read(*path):
    with open(os.path.join(*path), encoding="utf-8") as file:
        return file.read()


def add_libraries(server, root):
    """Copies what a dynamically linked server loads into the root. A static one loads nothing."""
    done = subprocess.run(["ldd", server], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, check=False)
    for path in re.findall(r"(/\S+) \(0x", done.stdout):
        os.makedirs(root + os.path.dirname(path), exist_ok=True)
        shutil.copy(path, root + path)


def with_free_ports(words):
    """Returns the words of a command with a free port in the place of each one, and that of etcd's clients."""
    ports = {port: str(servers.free_port()) for port in ("2379", "2380", "2381")}
    return [re.sub("|".join(ports), lambda found: ports[found[0]], word) for word in words], ports


@contextlib.contextmanager
def started(command, log, **how):
    with subprocess.Popen(command, stdout=log, stderr=log, **how) as server:
        try:
            yield server
        finally:
            server.kill()


def wait_for(server, port):
    """Waits until the server listens. A client would wait long for one that has ended."""

    def listens():
        if server.poll() is not None:
            raise RuntimeError(f"the server has ended with {server.returncode}")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", int(port))) == 0

    until(f"a listener on port {port}", listens)


def check_serves(name, command, port, pages=(), **how):
    """Starts a server, writes and reads a key, asks for pages, and ends the server by a signal."""
    ctl = [servers.ETCDCTL, "--endpoints", f"127.0.0.1:{port}", "--command-timeout=60s", "--dial-timeout=60s"]
    with tempfile.TemporaryFile("w+") as log:
        try:
            with started(command, log, **how) as server:
                wait_for(server, port)
                run(*ctl, "put", "key", name)
                found = run(*ctl, "get", "key", "--print-value-only").strip()
                for page in pages:
                    with urllib.request.urlopen(page, timeout=60) as answer:
                        answer.read()
                server.send_signal(signal.SIGTERM)
                code = server.wait(60)
            if found != name or code != -signal.SIGTERM:
                raise RuntimeError(f"get says {found!r}, and the server ended with {code}")
        except (RuntimeError, OSError, subprocess.TimeoutExpired) as error:
            log.seek(0)
            raise RuntimeError(f"{name}: {shlex.join(command)}: {error}\n{log.read()[-4000:]}") from None
    print(f"{name}: serves", flush=True)


def in_root(root, command, folder="/"):
    return [*AS_ROOT, f"--root={root}", f"--wd={folder}", *command]


def variables(client, peer):
    """Returns the variables that keep a server away from the default ports."""
    return {
        "ETCD_LISTEN_CLIENT_URLS": f"http://127.0.0.1:{client}",
        "ETCD_ADVERTISE_CLIENT_URLS": f"http://127.0.0.1:{client}",
        "ETCD_LISTEN_PEER_URLS": f"http://127.0.0.1:{peer}",
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": f"http://127.0.0.1:{peer}",
        "ETCD_INITIAL_CLUSTER": f"default=http://127.0.0.1:{peer}",
    }


def check_backup(name, root, prefix, unit, verifier):
    """Runs etchd-backup and verifies its backup as the two units say, with flags like those of the manual."""
    settings = dict(re.findall(r"^(\w+)=(.*)$", unit, re.MULTILINE))
    state = f"/var/lib/{settings['StateDirectory']}"
    program = f"{root}{prefix}/bin/etchd-backup"
    add_libraries(program, root)
    os.makedirs(f"{root}/var/tmp", exist_ok=True)
    command = in_root(root, shlex.split(settings["ExecStart"].replace("$BACKUP_ARGS", f"--to {state} --keep 7d")))
    command[0] = shutil.which(command[0])
    with servers.Server(f"{root}{prefix}/bin/etchd") as server, tempfile.TemporaryFile("a+") as log:
        environment = {"ETCDCTL_ENDPOINTS": server.endpoint, "PATH": "/usr/local/bin:/usr/bin"}
        with started(command, log, env=environment, umask=int(settings["UMask"], 8)) as backup:
            until("a base", lambda: glob.glob(f"{root}{state}/*/*/base-*.gz") or backup.poll() is not None)
            backup.terminate()
            if backup.wait(60):
                log.seek(0)
                raise RuntimeError(f"{name}: {shlex.join(command)} ended with {backup.returncode}:\n{log.read()}")
    (verify,) = re.findall(r"^ExecStart=(.*)$", verifier, re.MULTILINE)
    launcher, *words = in_root(root, shlex.split(verify.replace("$VERIFY_ARGS", f"--from {state}")))
    run(shutil.which(launcher), *words, env=environment)
    if readable := [path for path in glob.glob(f"{root}{state}/**", recursive=True) if os.stat(path).st_mode & 0o077]:
        raise RuntimeError(f"{name}: others can read {readable}")
    print(f"{name}: backs up", flush=True)


def check_unit(name, root, prefix):
    """Starts the programs as their units say, and has systemd look for mistakes in the units."""
    path = f"{prefix}/lib/systemd/system/etchd.service"
    unit = read(root + path)
    (start,) = re.findall(r"^ExecStart=(.*)$", unit, re.MULTILINE)
    given = dict(re.findall(r"^Environment=(\w+)=(.*)$", unit, re.MULTILINE))
    client, peer = servers.free_port(), servers.free_port()
    environment = {**variables(client, peer), **given, "PATH": "/usr/local/bin:/usr/bin"}
    # unshare itself is found by its full path.
    # systemd splits the value of such a variable into words. The server is only found where this flag says.
    flag = f"--listen-client-urls={environment.pop('ETCD_LISTEN_CLIENT_URLS')}"
    command = in_root(root, shlex.split(start.replace("$DAEMON_ARGS", flag)))
    if flag not in command:
        raise RuntimeError(f"{name}: the unit drops the DAEMON_ARGS of Debian's etcd")
    check_serves(name, [shutil.which(command[0]), *command[1:]], client, env=environment)
    if not os.path.isdir(root + given["ETCD_DATA_DIR"]):
        raise RuntimeError(f"{name}: the server has made no {given['ETCD_DATA_DIR']}")
    others = ("etchd-backup.service", "etchd-backup-verify.service", "etchd-backup-verify.timer")
    paths = [path, *(path.replace("etchd.service", other) for other in others)]
    check_backup(name, root, prefix, read(root + paths[1]), read(root + paths[2]))
    if shutil.which("systemd-analyze"):
        complaints = run("systemd-analyze", "verify", f"--root={root}", "--man=no", "--recursive-errors=no", *paths)
        if complaints:
            raise RuntimeError(f"{name}: systemd-analyze complains about the units:\n{complaints}")
    else:
        servers.skip("no systemd-analyze is here to verify the units")


def check_help(name, share, zsh):
    """Looks for the manual page and the completions where `man` and the shells do."""
    places = ("bash-completion/completions/etchd", f"zsh/{zsh}/_etchd", "fish/vendor_completions.d/etchd.fish")
    for path in places:
        if "__complete" not in read(share, path):
            raise RuntimeError(f"{name}: {path} is no completion")
    if shutil.which("man"):
        page = run("man", f"--manpath={share}/man", "--where", "etchd").strip()
        if page != f"{share}/man/man8/etchd.8.gz":
            raise RuntimeError(f"{name}: man finds {page}")
    else:
        servers.skip("no man is here to find the manual page")


def anchors(page):
    """Returns the names by which links reach the headings of a page."""
    headings = re.findall(r"^#+ (.*)$", read(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def check_manual(name, share):
    """Looks for every page of the manual, and follows each link of the packed pages to its file and its heading."""
    folder = os.path.join(share, "doc", "etchd")
    expected = set(os.listdir(os.path.join(servers.ROOT, "docs"))) - {"contributing.md"}
    missing = sorted(page for page in expected if not os.path.isfile(os.path.join(folder, "docs", page)))
    if missing:
        raise RuntimeError(f"{name}: the manual lacks {missing}")
    for page in glob.glob(f"{folder}/**/*.md", recursive=True):
        for link in re.findall(r"\]\((?!https?:)([^)\s]+)\)", read(page)):
            path, _, heading = link.partition("#")
            target = os.path.realpath(os.path.join(os.path.dirname(page), path) if path else page)
            packed = target.startswith(os.path.realpath(share) + os.sep) and os.path.exists(target)
            if not packed or (heading and heading not in anchors(target)):
                raise RuntimeError(f"{name}: the link to {link} in {os.path.relpath(page, folder)} leads nowhere")
    print(f"{name}: has the manual", flush=True)


def check_offer(name, share):
    """Looks for the offer of the sources, with the versions that have to be offered."""
    head = read(share, "doc/etchd/copyright").partition("=" * 80)[0]
    # The packages may be older than the last commit.
    commits = run("git", "rev-list", "HEAD", cwd=servers.ROOT).split()
    if not any(commit in head for commit in commits) or not re.search(r"glibc[=-]2\.\d+", head):
        raise RuntimeError(f"{name}: the sources are not named:\n{head}")


def check_tarball(tarball, root):
    prefix = os.path.join(root, "usr", "local")
    os.makedirs(prefix)
    run("tar", "-xzf", tarball, "-C", prefix, "--strip-components=1")
    server = os.path.join(prefix, "bin", "etchd")
    names = run("nm", "--demangle", server)
    if "etchd_member::" not in names or ".debug_info" in run("readelf", "--sections", "--wide", server):
        raise RuntimeError("the server has no names of functions, or has debug information")
    add_libraries(server, root)
    check_help("tarball", os.path.join(prefix, "share"), "site-functions")
    check_manual("tarball", os.path.join(prefix, "share"))
    check_offer("tarball", os.path.join(prefix, "share"))
    check_unit("tarball", root, "/usr/local")


def dpkg(root, *words):
    return run("dpkg", f"--root={root}", "--force-script-chrootless", f"--log={root}/log", *words)


def check_removal(root):
    """Removes and purges the Debian package after its services were enabled and have made data."""
    links = f"{root}/etc/systemd/system/*.wants/*"
    if enabled := glob.glob(links):
        raise RuntimeError(f"the installation has enabled {enabled}")
    for unit in ("etchd.service", "etchd-backup.service", "etchd-backup-verify.timer"):
        wanted = f"{root}/etc/systemd/system/{'timers' if unit.endswith('.timer') else 'multi-user'}.target.wants"
        os.makedirs(wanted, exist_ok=True)
        os.symlink(f"/usr/lib/systemd/system/{unit}", os.path.join(wanted, unit))
    dpkg(root, "--remove", "etchd")
    if enabled := glob.glob(links):
        raise RuntimeError(f"{enabled} is still enabled after the removal of the Debian package")
    said = dpkg(root, "--purge", "etchd")
    for state, data in (("etchd", "data/member"), ("etchd-backup", "*/*/base-*")):
        if f"/var/lib/{state} is kept" not in said or not glob.glob(f"{root}/var/lib/{state}/{data}"):
            raise RuntimeError(f"a purge has to keep the data of {state}, and to say so:\n{said}")
    if left := glob.glob(f"{root}/var/lib/systemd/**/etchd*", recursive=True):
        raise RuntimeError(f"a purge has left {left}")
    print("Debian package: leaves only the data", flush=True)


def check_package(package, root):
    """Installs the Debian package with its scripts, or only unpacks it where that needs root."""
    if IS_ROOT:
        for name in ("etc", "var/lib/dpkg/updates", "var/lib/dpkg/info"):
            os.makedirs(os.path.join(root, name))
        for name in ("status", "available"):
            with open(os.path.join(root, "var", "lib", "dpkg", name), "x", encoding="utf-8"):
                pass
        dpkg(root, "--install", package)
        if shutil.which("systemd-sysusers") and "etchd:" not in read(root, "etc", "passwd"):
            raise RuntimeError("the Debian package has made no user")
        state = os.path.join(root, "var", "lib", "etchd")
        if shutil.which("systemd-tmpfiles") and not (os.path.isdir(state) and os.stat(state).st_uid):
            raise RuntimeError("the Debian package has made no folder for the data that belongs to its user")
    else:
        run("dpkg-deb", "-x", package, root)
    add_libraries(os.path.join(root, "usr", "bin", "etchd"), root)
    run(os.path.join(root, "usr", "bin", "etchd-bench"), "--version")
    check_help("Debian package", os.path.join(root, "usr", "share"), "vendor-completions")
    check_manual("Debian package", os.path.join(root, "usr", "share"))
    check_offer("Debian package", os.path.join(root, "usr", "share"))
    version, maintainer = (run("dpkg-deb", "--field", package, field).strip() for field in ("Version", "Maintainer"))
    with gzip.open(os.path.join(root, "usr/share/doc/etchd/changelog.gz"), "rt", encoding="utf-8") as file:
        changes = file.read()
    entry = rf"etchd \({re.escape(version)}\) .*\n\n(  .*\n)+\n -- {re.escape(maintainer)}  \w+, .* \+0000\n"
    if not re.fullmatch(entry, changes) or not re.fullmatch(r".+ <\S+@\S+>", maintainer):
        raise RuntimeError(f"the Debian package of {maintainer} has this changelog:\n{changes}")
    if "/usr/share/doc/etchd/docs/releases.md" not in changes:
        raise RuntimeError(f"the changelog does not lead to the page on releases:\n{changes}")
    number = os.path.basename(package).split("_")[1].replace("-", "~")
    if not re.fullmatch(rf"{re.escape(number)}\+\d{{12}}\..+", version):
        raise RuntimeError(f"{package} has the version {version}, so that a later commit would be no upgrade")
    check_unit("Debian package", root, "/usr")
    if IS_ROOT:
        check_removal(root)


def check_bench(prefix, folder):
    """Has the packed tool measure the packed server, briefly: rows of each kind, and a scenario through the gateway."""
    tool, server = (os.path.join(prefix, "bin", name) for name in ("etchd-bench", "etchd"))
    rows = ["start-time", "put-new-cpu", "page-older-cpu", "beside-stalled-watchers", "failover", "token-put-cpu"]
    small = ["--keys=1000", "--time=50ms", "--rounds=1", f"--folder={folder}", f"--json={folder}/result.json"]
    run(tool, "suite", f"--server=packed={shlex.quote(server)}", *small, *rows)
    figures = json.loads(read(folder, "result.json"))["figures"]
    if [figure["name"] for figure in figures if figure["values"][0][0] > 0] != rows:
        raise RuntimeError(f"etchd-bench suite has measured {figures}")

    scenario = os.path.join(folder, "short.toml")
    with open(scenario, "x", encoding="utf-8") as file:
        text = read(prefix, "share/etchd/scenarios/discovery.toml")
        file.write(re.sub(r"(?m)^duration = .*\nwarmup = .*$", 'duration = "1s"', text))
    client, peer = servers.free_port(), servers.free_port()
    command = [server, f"--data-dir={folder}/data"]
    with started(command, subprocess.DEVNULL, env={**os.environ, **variables(client, peer)}) as process:
        wait_for(process, client)
        run(tool, "run", scenario, "--size=400", f"--endpoints=127.0.0.1:{client}", f"--json={folder}/result.json")
    result = json.loads(read(folder, "result.json"))
    counts = [load["latency"]["count"] for load in result["requests"]] + [result["watches"][0]["delay"]["count"]]
    if counts != [4, 60, 80, 4, 4 * 200] or result["verdict"]["writes"] != 4 or result["verdict"]["lost"]:
        raise RuntimeError(f"etchd-bench run: {counts} answers and events, {result['verdict']}")
    print("etchd-bench: measures", flush=True)


def check_compose(text, image, folder):
    """Runs the members of the compose file and their health checks, each in a copy of the image.

    They share this machine's addresses, so each port of each container becomes a free one.
    """
    service = r"^  (\w+):\n    <<: \*member\n    command:\n((?: +- .*\n)+)    ports: (.*)\n    volumes: (.*)\n"
    services = re.findall(service, text, re.MULTILINE)
    health = json.loads(re.search(r"^ +test: (.*)", text, re.MULTILINE)[1])
    if len(services) != 3 or health[0] != "CMD":
        raise RuntimeError("three members and a health check without a shell are expected in the compose file")
    free = {f"{name}:{port}": servers.free_port() for name, *_ in services for port in (2379, 2380)}
    published = {}
    for name, _, ports, _ in services:
        ((outside, _, inside),) = (port.rpartition(":") for port in json.loads(ports))
        if not outside.startswith("127.0.0.1:") or outside in published:
            raise RuntimeError(f"compose file: {name} publishes {outside}")
        published[outside] = free[f"{name}:{inside}"]

    def within(name, words):
        def here(word):
            if word.startswith("--advertise-client-urls="):
                return re.sub(r"(?<=//).*", lambda found: f"127.0.0.1:{published[found[0]]}", word)
            # A container is reached from outside only if it listens on all of its addresses.
            own = r"0\.0\.0\.0" if word.startswith("--listen-") else r"127\.0\.0\.1"
            word = re.sub(own, name, word)
            return re.sub(r"[\w.]+:\d+", lambda found: f"127.0.0.1:{free[found[0]]}", word)

        try:
            return in_root(f"{image}-{name}", [here(word) for word in words], folder)
        except KeyError as address:
            raise RuntimeError(f"compose file: nobody would be reached at {address} of {name}") from None

    def is_healthy(name):
        return not subprocess.run(within(name, health[1:]), capture_output=True, timeout=60, check=False).returncode

    with tempfile.TemporaryFile("a+") as log, contextlib.ExitStack() as stack:
        try:
            members = {}
            for name, block, _, _ in services:
                shutil.copytree(image, f"{image}-{name}", symlinks=True, copy_function=os.link)
                members[name] = stack.enter_context(started(within(name, re.findall(r"- (.*)", block)), log))
            for name, member in members.items():
                wait_for(member, free[f"{name}:2379"])
                until(f"the health of {name}", lambda name=name: is_healthy(name), pause=0.1)
            ctl = [servers.ETCDCTL, f"--endpoints=127.0.0.1:{published['127.0.0.1:2379']}", "--command-timeout=60s"]
            found = json.loads(run(*ctl, "endpoint", "status", "--cluster", "--write-out=json"))
            if len({member["Status"]["header"]["member_id"] for member in found}) != 3:
                raise RuntimeError(f"the published ports lead to {found}")
            for name, _, _, volumes in services:
                (volume,) = json.loads(volumes)
                if not volume.startswith(f"{name}:") or not os.path.isdir(f"{image}-{volume.replace(':', '')}/member"):
                    raise RuntimeError(f"the data of {name} is not in a volume of its own")
            members[name].kill()
            members[name].wait()
            if is_healthy(name):
                raise RuntimeError(f"the health check of {name} succeeds without its member")
        except (RuntimeError, OSError, subprocess.TimeoutExpired) as error:
            log.seek(0)
            raise RuntimeError(f"compose file: {error}\n{log.read()[-4000:]}") from None
    print("compose file: three members are healthy", flush=True)


def check_containers(unpacked, image):
    """Makes the files of the image as the container file says, and runs its command and those of the manifests."""
    steps = [line.split(maxsplit=1) for line in read(unpacked, "share/etchd/Containerfile").splitlines() if line]
    folder = "/"
    for step, words in steps:
        if step == "COPY":
            source, destination = words.split()
            shutil.copytree(os.path.join(unpacked, source), image + destination, symlinks=True)
        elif step == "WORKDIR":
            folder = words
            os.makedirs(image + folder)
        elif step == "CMD":
            command = json.loads(words)
        elif step not in ("#", "FROM", "EXPOSE"):
            raise RuntimeError(f"the container file has a step that this test does not know: {step}")
    add_libraries(image + command[0], image)
    if not os.path.isdir(f"{image}/var/tmp"):
        raise RuntimeError("the image has no folder for the temporary files of etchd-backup")
    check_compose(read(unpacked, "share/etchd/compose.yaml"), image, folder)
    client, peer = servers.free_port(), servers.free_port()
    environment = {**os.environ, **variables(client, peer)}
    check_serves("container file", in_root(image, command, folder), client, env=environment)

    pod = read(unpacked, "share/etchd/static-pod.yaml")
    block = re.search(r"^ +command:\n((?: +- .*\n)+)", pod, re.MULTILINE)[1]
    words = re.findall(r"- (.*)", block)
    pages = [f"http://127.0.0.1:{port}{path}" for port, path in re.findall(r"port: (\d+), path: (\S+)}", pod)]
    changed, ports = with_free_ports([*words, *pages])
    command, pages = changed[: len(words)], changed[len(words):]
    if len(pages) != 3:
        raise RuntimeError(f"three probes are expected in the static pod, not {pages}")
    check_serves("static pod", in_root(image, command, folder), ports["2379"], pages)


def load_filter(profile):
    """Returns a function that puts the calling process under a seccomp profile, or None where libseccomp is missing."""
    try:
        library = ctypes.CDLL("libseccomp.so.2", use_errno=True)
    except OSError:
        return None
    allow, refuse = 0x7FFF0000, 0x00050000
    actions = {"SCMP_ACT_ALLOW": allow, "SCMP_ACT_ERRNO": refuse}

    class Comparison(ctypes.Structure):
        _fields_ = [("index", ctypes.c_uint), ("how", ctypes.c_int), ("a", ctypes.c_uint64), ("b", ctypes.c_uint64)]

    masked_equal = 7
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(actions[profile["defaultAction"]] | profile["defaultErrnoRet"]))
    for rule in profile["syscalls"]:
        action = actions[rule["action"]] | rule.get("errnoRet", 0)
        arguments = [Comparison(a["index"], masked_equal, a["value"], a["valueTwo"]) for a in rule.get("args", ())]
        for name in rule["names"]:
            number = library.seccomp_syscall_resolve_name(name.encode())
            # Newer calls than the library knows; the runtimes leave them out, too.
            if number == -1:
                continue
            result = library.seccomp_rule_add_array(
                context, ctypes.c_uint32(action), number, len(arguments), (Comparison * len(arguments))(*arguments)
            )
            if result:
                raise RuntimeError(f"the seccomp profile's rule for {name}: {os.strerror(-result)}")

    def enter():
        servers.die_with_parent()
        if library.seccomp_load(context):
            os._exit(1)
        # The profile has to refuse what no server needs.
        if library.unshare(0x10000000) == 0 or ctypes.get_errno() != errno.EPERM:
            os._exit(2)

    return enter


def check_profile(unpacked, folder):
    """Starts the server with io_uring under the seccomp profile."""
    enter = load_filter(json.loads(read(unpacked, "share/etchd/seccomp.json")))
    if not enter:
        servers.skip("no libseccomp is here to try the seccomp profile")
        return
    client, peer = servers.free_port(), servers.free_port()
    command = [os.path.join(unpacked, "bin", "etcd"), "--io=uring", f"--data-dir={folder}/data"]
    check_serves(
        "seccomp profile", command, client, env={**os.environ, **variables(client, peer)}, preexec_fn=enter
    )


def contents(options):
    print(run("sha256sum", "--check", "SHA256SUMS", cwd=options.packages), end="")
    if subprocess.run([*AS_ROOT, "true"], stderr=subprocess.DEVNULL, check=False).returncode:
        return servers.skip("starting the packed servers needs root or user namespaces")

    (package,) = glob.glob(f"{options.packages}/*.deb")
    with tempfile.TemporaryDirectory(prefix="etchd-release-") as folder:
        roots = [os.path.join(folder, name) for name in ("tarball", "package", "image", "profile", "bench")]
        for root in roots:
            os.mkdir(root)
        check_tarball(f"{options.packages}/{images.RELEASE}.tar.gz", roots[0])
        check_package(package, roots[1])
        unpacked = os.path.join(roots[0], "usr", "local")
        check_containers(unpacked, roots[2])
        check_profile(unpacked, roots[3])
        check_bench(unpacked, roots[4])
    return "both packages serve"


if __name__ == "__main__":
    options = images.parser(__doc__).parse_args()
    cases.run(options, [contents], options)
