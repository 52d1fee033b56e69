"""Checks that a command rejects a data directory cleanly, and that a request fails for lack of a quorum."""

import json
import os
import stat
import zlib

from harness.waiting import PATIENCE

BLOCK = 1 << 16


class Failure(Exception):
    """A server did the wrong thing. The text is one line."""


def require(condition, problem):
    if not condition:
        raise Failure(problem)


def checksum(path):
    """Skips holes and blocks of zeros, because both servers preallocate large files."""
    total, offset = 0, 0
    with open(path, "rb", buffering=0) as file:
        while True:
            try:
                offset = file.seek(offset, os.SEEK_DATA) // BLOCK * BLOCK
            except OSError:
                return total
            block = os.pread(file.fileno(), BLOCK, offset)
            if block != bytes(len(block)):
                total = zlib.crc32(b"%d:" % offset + block, total)
            offset += BLOCK


def fingerprint(*directories, contents=True):
    """Describes everything below these directories by path. Follows no symlink."""
    found = {}
    for top in directories:
        for parent, subdirectories, files in os.walk(top):
            for path in (os.path.join(parent, name) for name in subdirectories + files):
                status = os.lstat(path)
                if stat.S_ISREG(status.st_mode):
                    found[path] = (status.st_size, contents and checksum(path))
                else:
                    found[path] = os.readlink(path) if stat.S_ISLNK(status.st_mode) else "directory"
    return found


def records(output):
    """Parses a log. A line that is not JSON, such as a subcommand's error, gets the level `plain`."""
    for line in filter(str.strip, output.splitlines()):
        try:
            yield dict(json.loads(line))
        except (ValueError, TypeError):
            yield {"level": "plain", "msg": line}


def errors(output):
    """Returns the errors in a command's output as one line. Other log lines repeat the flags, so they do not count."""
    wanted = [record for record in records(output) if record.get("level") not in ("debug", "info", "warn")]
    noise = ("level", "ts", "caller", "logger", "stacktrace")
    return " | ".join(str(value) for record in wanted for name, value in record.items() if name not in noise)


def has_fatal(output):
    """Some installers delete the data directory when they see this level."""
    return any(record.get("level") == "fatal" for record in records(output))


def check_rejection(code, output, before, after, names):
    """Requires a nonzero exit code, no fatal log line, equal fingerprints, and an error with one of `names`."""
    error = errors(output)
    require(code > 0, f"exits with {code}: {error[:300]}")
    require(not has_fatal(output), f"logs at level fatal: {error[:300]}")
    changed = sorted(path for path in before.keys() | after.keys() if before.get(path) != after.get(path))
    require(not changed, f"fails after changing {len(changed)} paths, such as {changed[:1]}: {error[:300]}")
    require(any(name in error for name in names), f"fails without naming {' or '.join(names)}: {error[:300]}")


def check_times_out(channel, method, request, seconds):
    """Requires that a gRPC request times out, although the member responds on that channel before and afterwards."""
    status = channel.unary_unary("/etcdserverpb.Maintenance/Status")
    status(b"", PATIENCE)
    error = channel.unary_unary(method).future(request, seconds).exception()
    require(error is not None, f"{method} succeeds without a quorum")

    # The server may notice the deadline before the client does.
    is_timeout = error.code().name == "DEADLINE_EXCEEDED" or "etcdserver: request timed out" in error.details()
    require(is_timeout, f"{method} fails with {error.code().name}, not with a timeout: {error.details()}")
    status(b"", PATIENCE)
