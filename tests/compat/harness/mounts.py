"""Builds the layouts of a data directory from symlinks and mounts, as a container runtime would."""

import contextlib
import ctypes
import itertools
import os
import pathlib
import shutil
import subprocess
import sys
import typing

from harness import servers

CLONE_NEWNS, CLONE_NEWNET, MS_BIND, MNT_DETACH = 0x20000, 0x40000000, 0x1000, 2
LIBC = ctypes.CDLL(None, use_errno=True)

# link: a symlink into the root file system. farlink: one to another file system.
# bind: a bind mount from the parent's device. volume: a mount of another file system.
KINDS = ("plain", "link", "farlink", "bind", "volume")
MOUNTED = ("bind", "volume")
# The value of --wal-dir below the root, and the kind of that path.
WAL_DIRS = {
    "none": (None, "plain"),
    **{kind: ("var/raft", kind) for kind in KINDS},
    "member-wal": ("var/data/member/wal", "plain"),
    "via-link": ("var/alias/member/wal", "plain"),  # alias is a symlink to the data directory
    "link-to-member-wal": ("var/alias", "plain"),  # alias is a symlink to member/wal
    "in-data": ("var/data/journal", "plain"),
    "volume-in-data": ("var/data/journal", "volume"),
    "in-member": ("var/data/member/journal", "plain"),
}
ALIASES = {"via-link": "data", "link-to-member-wal": "data/member/wal"}
# The first value of each is the default.
FACTORS = {
    "data": KINDS,
    "member": KINDS,
    "snap": KINDS,
    "wal": KINDS,
    "db": KINDS[:-1],
    "waldir": tuple(WAL_DIRS),
    # overlay: the root is an image layer. discarded: each start gets a new root, so only volumes survive.
    "root": ("kept", "overlay", "discarded"),
}
PATHS = {
    "data": "var/data",
    "member": "var/data/member",
    "snap": "var/data/member/snap",
    "wal": "var/data/member/wal",
    "db": "var/data/member/snap/db",
}


class Layout(typing.NamedTuple):
    data: str = "plain"
    member: str = "plain"
    snap: str = "plain"
    wal: str = "plain"
    db: str = "plain"
    waldir: str = "none"
    root: str = "kept"

    def __str__(self):
        unusual = (f"{name}={value}" for name, value in self._asdict().items() if value != FACTORS[name][0])
        return "+".join(unusual) or "plain"

    def special(self):
        """Returns the kind of each path that is a symlink or a mount point. Parents come first."""
        kinds = [*((path, getattr(self, name)) for name, path in PATHS.items()), WAL_DIRS[self.waldir]]
        return {path: kind for path, kind in kinds if kind != "plain"}

    def wal_path(self):
        return PATHS["wal"] if self.waldir in ("none", *ALIASES) else WAL_DIRS[self.waldir][0]

    def nearest_special(self, path):
        """Returns the symlink or mount point that decides where a path is stored, if there is one."""
        return max((part for part in self.special() if f"{path}/".startswith(f"{part}/")), key=len, default=None)

    def is_durable(self):
        """False if etcd's own files would go with the container."""
        kinds = (self.special().get(self.nearest_special(p)) for p in (PATHS["snap"], PATHS["db"], self.wal_path()))
        return self.root != "discarded" or all(kind in ("farlink", *MOUNTED) for kind in kinds)


def all_layouts():
    return list(filter(Layout.is_durable, itertools.starmap(Layout, itertools.product(*FACTORS.values()))))


def call(function, *arguments):
    if function(*(os.fsencode(value) if isinstance(value, (str, os.PathLike)) else value for value in arguments)):
        raise OSError(ctypes.get_errno(), f"{function.__name__}{arguments}: {os.strerror(ctypes.get_errno())}")


def mount(source, target, kind=None, options=None):
    """Without a file system type, this is a bind mount."""
    call(LIBC.mount, source, target, kind, ctypes.c_ulong(0 if kind else MS_BIND), options)


def mount_tmpfs(target):
    os.makedirs(target, exist_ok=True)
    mount("tmpfs", target, "tmpfs", "mode=0700")


def isolate():
    """Runs the test again with its own network, mounts and processes, or skips it."""
    if os.getpid() == 1:
        return
    unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
    has_tools = all(shutil.which(program) for program in ("unshare", "ip", "strace"))
    if os.geteuid() or not has_tools or subprocess.run([*unshare, "true"], check=False).returncode:
        servers.skip("it needs root with the right to create namespaces, iproute2 and strace")
        sys.exit()
    os.execvp("unshare", [*unshare, *sys.orig_argv])


def enter_namespaces():
    """Gives this process its own mounts and loopback interface, so that its servers can use the default ports."""
    call(LIBC.unshare, CLONE_NEWNS | CLONE_NEWNET)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


@contextlib.contextmanager
def small_disk(path, limits):
    """Mounts a tmpfs with these options, which only this process and its later children see. Yields False if it may not."""
    is_private = not LIBC.unshare(CLONE_NEWNS) and not subprocess.run(["mount", "--make-rprivate", "/"], check=False).returncode
    if not is_private:
        servers.skip("a small disk needs the right to mount")
        yield False
        return

    subprocess.run(["mount", "-t", "tmpfs", "-o", f"mode=700,{limits}", "tmpfs", path], check=True)
    try:
        yield True
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)


def copy_into(source, target):
    subprocess.run(["cp", "-a", "--sparse=always", f"{source}/.", target], check=True)


def clear(directory, kept=()):
    """Empties a directory. The paths in `kept` and their parents are emptied instead of removed."""
    for path in directory.iterdir():
        if not any(other.is_relative_to(path) for other in kept):
            shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()
        elif path.is_dir():
            clear(path, kept)
        elif path.exists():
            os.truncate(path, 0)


class Container:
    """A layout on disks of its own. Its paths exist only inside `with container.running()`."""

    def __init__(self, layout, base):
        self.layout, self.base, self.special = layout, pathlib.Path(base), layout.special()
        self.root, self.disks = self.base / "root", self.base / "disks"
        self.data, self.wal = self.root / PATHS["data"], self.root / layout.wal_path()
        self.layer, self.upper, self.work = (self.disks / "main" / name for name in ("layer", "upper", "work"))
        wal_dir = WAL_DIRS[layout.waldir][0]
        self.flags = [f"--data-dir={self.data}", *([f"--wal-dir={self.root / wal_dir}"] if wal_dir else [])]

    def __enter__(self):
        mount_tmpfs(self.base)
        for name in ("main", *map(os.path.basename, self.special)):
            mount_tmpfs(self.disks / name)
        for directory in (self.root, self.layer / "var", self.upper, self.work, self.base / "image"):
            directory.mkdir(parents=True)
        with self.running(is_first=True):
            if alias := ALIASES.get(self.layout.waldir):
                (self.root / "var" / alias).mkdir(parents=True, exist_ok=True)
                (self.root / "var/alias").symlink_to(alias)
        self.commit()
        copy_into(self.layer, self.base / "image")
        return self

    def __exit__(self, *_):
        call(LIBC.umount2, self.base, MNT_DETACH)

    def mount_root(self):
        if self.layout.root == "overlay":
            layers = f"lowerdir={self.layer},upperdir={self.upper},workdir={self.work}"
            mount("overlay", self.root, "overlay", f"{layers},redirect_dir=off,index=off")
        else:
            mount(self.layer, self.root)

    def disk_of(self, path):
        part = self.layout.nearest_special(path)
        if self.special.get(part) == "bind":
            return self.disk_of(os.path.dirname(part))
        return self.disks / (os.path.basename(part) if self.special.get(part) in ("farlink", "volume") else "main")

    def attach(self, part, kind, is_first):
        path = self.root / part
        if kind in MOUNTED:
            source = self.disk_of(part) / f"{path.name}-volume"
            path.parent.mkdir(parents=True, exist_ok=True)
            for end in (source, path):
                if not end.exists():
                    end.touch() if part == PATHS["db"] else end.mkdir(0o700)
            mount(source, path)
            return
        disk = self.root / "mnt" / f"for-{path.name}"
        disk.mkdir(parents=True, exist_ok=True)
        if kind == "farlink":
            mount(self.disk_of(part), disk)
        if is_first:
            if part != PATHS["db"]:
                (disk / path.name).mkdir(0o700)
            path.parent.mkdir(parents=True, exist_ok=True)
            # A relative symlink also breaks if it is moved to another depth.
            path.symlink_to(os.path.relpath(disk / path.name, path.parent.resolve()))

    @contextlib.contextmanager
    def running(self, is_first=False):
        """Mounts everything by path, wherever an earlier command may have moved the mount points."""
        if self.layout.root == "discarded" and not is_first:
            clear(self.layer)
            copy_into(self.base / "image", self.layer)
        self.mount_root()
        try:
            for part, kind in self.special.items():
                self.attach(part, kind, is_first)
            yield
        finally:
            call(LIBC.umount2, self.root, MNT_DETACH)

    def commit(self):
        """Moves what an overlay root holds into its lower layer, as building an image does."""
        if self.layout.root != "overlay":
            return
        merged = self.layer.with_name("merged")
        self.mount_root()
        copy_into(self.root, merged)
        call(LIBC.umount2, self.root, MNT_DETACH)
        shutil.rmtree(self.layer)
        merged.rename(self.layer)
        clear(self.upper)

    def save(self, name):
        shutil.rmtree(self.base / name, ignore_errors=True)
        copy_into(self.disks, self.base / name)

    def load(self, name):
        for disk in self.disks.iterdir():
            clear(disk)
        copy_into(self.base / name, self.disks)

    def wipe(self):
        """Deletes `member` and the WAL, except for the symlinks and mount points that make up the layout."""
        kept = [self.root / part for part in self.special]
        if self.layout.waldir == "link-to-member-wal":
            kept.append(self.wal)
        with self.running():
            member = self.data / "member"
            for directory in (self.wal, member):
                if directory.exists():
                    clear(directory, kept)
                    if not any(path.is_relative_to(directory) for path in kept):
                        directory.rmdir()

    def install(self, data_dir):
        """Copies the files of a plain etcd data directory into the layout."""
        with self.running():
            for name, target in (("snap", self.data / "member/snap"), ("wal", self.wal)):
                target.mkdir(0o700, parents=True, exist_ok=True)
                files = pathlib.Path(data_dir, "member", name).iterdir()
                # Without -a, cp writes through a symlink. It writes through a dangling one only in POSIX mode.
                command = ["env", "POSIXLY_CORRECT=1", "cp", "--sparse=always", *files, target]
                subprocess.run(command, check=True)
