"""What the runner has to know about a job."""

import dataclasses
import enum
import fnmatch
import os
import string
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ORACLES = Path(os.environ.get("ETCHD_ORACLES") or ROOT / "build" / "oracles").absolute()


class Load(enum.IntEnum):
    """How a job uses the machine. Apart from `IDLE`, the classes run in this order, and never overlap."""

    BUILD = enum.auto()
    """Builds or downloads what other jobs need. It always runs, and decides by itself what is out of date."""
    CLUSTER = enum.auto()
    """Mostly waits for real servers, whose elections a compiler or a flood would disturb. Two clusters share a core."""
    CPU = enum.auto()
    """Keeps a core busy."""
    IDLE = enum.auto()
    """Delay cannot change its result, so it takes the CPU time that `CLUSTER` and `CPU` jobs leave."""
    ALONE = enum.auto()
    """Has the machine to itself. Only these jobs enforce their `in_time` assertions."""


@dataclasses.dataclass(frozen=True)
class Artifact:
    """A file or directory, and the name of the job that builds it."""

    path: Path
    build: str = ""


@dataclasses.dataclass(frozen=True)
class Job:
    name: str
    command: str
    """For bash, in the repository's root. `{seed}` and the names of artifacts, such as `{server}`, are replaced."""
    load: Load
    seconds: int
    """The expected duration on a fast host with two cores. It decides the order and the timeout."""
    about: str = ""
    weight: int = 1
    """How many clusters it runs at once, or how many cores it uses."""
    needs: tuple[str, ...] = ()
    """Builds, apart from those of the artifacts in its command."""
    inputs: tuple[str, ...] = ()
    """Git pathspecs of the files that decide its result. What a Python script imports or names is found by itself."""
    lock: str = ""
    """Jobs with the same lock take turns."""
    compiles: bool = False
    """It is a check by a compiler. Any other job but a build fails if it starts one."""
    may_retry: bool = False
    """No violation can be pending behind a request timeout, so it runs again if the machine stalled meanwhile."""

    @property
    def timeout(self) -> int:
        # Hosts differ threefold, and may be busy on top of that. A build may also have to wait for the others.
        return (3600 if self.load is Load.BUILD else 300) + 8 * self.seconds

    @property
    def placeholders(self) -> set[str]:
        return {name for _, name, _, _ in string.Formatter().parse(self.command) if name}

    def artifacts(self, known: Mapping[str, Artifact]) -> dict[str, Artifact]:
        return {name: known[name] for name in sorted(self.placeholders - {"seed"})}

    def builds(self, known: Mapping[str, Artifact]) -> set[str]:
        return {*self.needs, *(artifact.build for artifact in self.artifacts(known).values() if artifact.build)}

    def matches(self, pattern: str) -> bool:
        """A pattern selects a name with or without its subject, a whole subject, or all variants of a name."""
        # Scripts have underscores where their jobs have hyphens.
        whole, pattern = self.name.replace("_", "-"), pattern.replace("_", "-")
        names = whole, whole.partition("/")[2]
        return any(fnmatch.fnmatchcase(name, pattern + rest) for name in names for rest in ("", "/*", "-*"))


@dataclasses.dataclass(frozen=True)
class Plan:
    """The jobs of a tier, and what they run on."""

    jobs: tuple[Job, ...]
    artifacts: Mapping[str, Artifact]
    directory: Path
    """It gets the results file and the logs."""

    def select(self, patterns: list[str]) -> list[Job]:
        """Returns the jobs that match, or all tests, with the builds that they need, in the order of the table."""
        if unknown := [pattern for pattern in patterns if not any(job.matches(pattern) for job in self.jobs)]:
            raise LookupError(f"no job of this tier matches {', '.join(unknown)}: see --list")

        named = {job.name: job for job in self.jobs}
        tests = [job for job in self.jobs if job.load is not Load.BUILD]
        pending = [job for job in self.jobs if any(map(job.matches, patterns))] if patterns else tests
        chosen = set()
        while pending:
            job = pending.pop()
            chosen.add(job.name)
            if unknown := sorted(job.builds(self.artifacts) - named.keys()):
                raise LookupError(f"{job.name} needs {', '.join(unknown)}, which is not in the table")
            pending += [named[name] for name in job.builds(self.artifacts) - chosen]
        return [job for job in self.jobs if job.name in chosen]
