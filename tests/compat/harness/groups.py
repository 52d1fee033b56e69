"""Control groups that limit the memory of a server, in version 1 or 2."""

import contextlib
import os
import secrets

from harness.waiting import NeverHappened, until

TOP = "/sys/fs/cgroup"


class Group:
    """A new group, which is removed at the end of `with`. Making it raises OSError where that is not allowed."""

    def __init__(self, parent=None):
        self.is_first_version = os.path.isdir(f"{TOP}/memory")
        above = parent.path if parent else f"{TOP}/memory" if self.is_first_version else TOP
        # A process ID would not be unique across PID namespaces.
        self.path = f"{above}/etchd-test-{secrets.token_hex(6)}"
        if not self.is_first_version:
            with open(f"{above}/cgroup.subtree_control", "w", encoding="ascii") as controllers:
                controllers.write("+memory +cpu")
        os.mkdir(self.path)
        # The words that run a command in the group.
        self.within = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', f"{self.path}/cgroup.procs"]

    def set(self, name, value):
        with open(f"{self.path}/{name}", "w", encoding="ascii") as file:
            file.write(str(value))

    def limit(self, size):
        """Sets the first limit, in bytes. The group may use no swap space."""
        names = {"memory.max": size, "memory.swap.max": 0}
        if self.is_first_version:
            names = {"memory.limit_in_bytes": size, "memory.memsw.limit_in_bytes": size}
        for name, value in names.items():
            if os.path.exists(f"{self.path}/{name}"):
                self.set(name, value)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        def is_removed():
            with contextlib.suppress(OSError):
                os.rmdir(self.path)
            return not os.path.exists(self.path)

        # The kernel needs a moment after the last process has ended. A leftover must not hide the test's own error.
        with contextlib.suppress(NeverHappened):
            until("the removal of the control group", is_removed, 10)
