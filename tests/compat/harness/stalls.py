"""Detects whether the machine stalled while a test ran: processors that did not run, or a disk that did not answer.

The suites of other projects count in whole seconds. A lease of three seconds that is renewed every second expires if a
shared machine stalls for two of them, whatever the server does. A stall is reported with each failure. It excuses
only a timeout, as defined in retries.py.
"""

import os
import tempfile
import threading
import time

# The shortest stall that counts, in seconds. A machine that is merely busy stays below it, and no test relies on
# shorter times.
STALL = 0.5
PAUSE = 0.05


class Stalls:
    """Watches each processor, and the disk of the temporary files, from `with` to its end."""

    def __init__(self):
        self.longest = {}
        self._ends = threading.Event()
        watches = [(f"processor {cpu}", self._watch_processor, (cpu,)) for cpu in sorted(os.sched_getaffinity(0))]
        watches.append(("disk", self._watch_disk, ()))
        self._threads = [threading.Thread(target=watch, args=(name, *more)) for name, watch, more in watches]

    def _watch(self, name, step):
        """Repeats a step that includes a pause, and records how much longer than the pause it took."""
        while not self._ends.is_set():
            began = time.monotonic()
            step()
            self.longest[name] = max(self.longest.get(name, 0), time.monotonic() - began - PAUSE)

    def _watch_processor(self, name, cpu):
        os.sched_setaffinity(0, {cpu})  # this affects only the present thread
        self._watch(name, lambda: time.sleep(PAUSE))

    def _watch_disk(self, name):
        with tempfile.TemporaryFile(buffering=0) as file:

            def write():
                time.sleep(PAUSE)
                os.pwrite(file.fileno(), bytes(4096), 0)
                os.fdatasync(file.fileno())

            self._watch(name, write)

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._ends.set()
        for thread in self._threads:
            thread.join()

    def found(self):
        """Returns a description of all stalls that were too long, or an empty text."""
        long = [f"{name} for {time:.1f} s" for name, time in sorted(self.longest.items()) if time >= STALL]
        return ", ".join(long)
