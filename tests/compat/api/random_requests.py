"""Sends the same random requests to etcd and to the server with go/difftest, and compares the responses."""

import os
import subprocess
import tempfile

from harness import cases, configs, servers
from harness.certificates import Authority
from harness.clusters import EVERYTHING

DIFFTEST = os.path.join(servers.ORACLES, "bin", "difftest")
DIFFERENCES = os.path.join(servers.ROOT, "tests", "compat", "differences.md")
# A difference that holds only while values are read from the disk. The page explains it, outside of its table.
MAPPED_STREAM = r"| mapped-stream | `3\.[67].*` | `RangeStream` | `limit\.negative` | `chunks` | `\d+ ?` | `.*` | several messages |"


def known_differences():
    with open(DIFFERENCES, encoding="utf-8") as file:
        text, end = file.read(), "\n\n## Between the releases"
    is_mapped = servers.MAPPED[0] in os.environ.get("ETCHD_EXTRA_ARGUMENTS", "").split()
    return text.replace(end, f"\n{MAPPED_STREAM}{end}") if is_mapped else text


def compare(options, etcd, ops, coverage):
    with tempfile.NamedTemporaryFile("w") as allowed, tempfile.TemporaryDirectory() as directory:
        print(known_differences(), file=allowed, flush=True)
        ca = Authority(directory, "ca")
        certificate, key = ca.issue("both", EVERYTHING, subject=configs.ANONYMOUS)

        def command(name):
            config = configs.selected(name)
            mtls = configs.mtls_flags(ca.certificate, certificate, key) if config.mtls else ()
            return " ".join([servers.template(options.server), *config.io_flags(options.server), *mtls])

        odd, even = map(command, options.configs)
        subprocess.run([
            DIFFTEST, "-a-cmd", servers.template(etcd), "-b-cmd", odd, "-b-even-cmd", even,
            "-cacert", ca.certificate, "-cert", certificate, "-key", key,
            "-ops", str(ops), "-seed", str(options.seed), "-coverage", str(coverage), "-differences", allowed.name,
        ], check=True)  # fmt: skip


def newest(options):
    # A whole run has to reach each combination of request and outcome 20 times.
    coverage = 20 if options.ops >= 20_000 else 1 if options.ops >= 2_000 else 0
    compare(options, servers.ETCD, options.ops, coverage)


def oldest(options):
    compare(options, servers.ETCD_OLD, max(options.ops * 3 // 20, 300), 0)


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--ops", type=int, default=20_000, help="steps against the newest etcd; 3.5.1 gets 15 %% of them")
    parser.add_argument(
        "--configs", nargs=2, choices=configs.CONFIGS, default=["epoll-mtls", "uring"], help="for odd and for even rounds"
    )
    options = parser.parse_args()
    cases.run(options, [newest, oldest], options)


if __name__ == "__main__":
    main()
