"""Upgrades a cluster from the previous release, member by member under load, and back again.

The clients of witness.py write, watch, and hold locks and leases at all members meanwhile. Their history is checked
after each round.
"""

import time

from harness import cases, servers
from harness.clusters import Furnished, Writers
from harness.in_place import run, stop
from harness.waiting import until
from harness.witness import Witness

# For how long the clients use each mixture of versions. Every kind of client has to get some answers.
LOAD_SECONDS = 2


def replace(cluster, member, program):
    """Restarts a member with another program and the same command line."""
    stop(member)
    if program == servers.released():
        code, output = run([member.command[0], "rollback", "--to", "0.7", "--data-dir", member.data])
        assert code == 0, output
    member.command[0] = program
    member.again()
    until(f"the return of {member.name} as {program}", member.status)
    until("a write there", lambda: cluster.ctl("put", "x", program, check=False, endpoints=[member]))


def upgrade(server):
    """Upgrades all members, goes back to the release, and upgrades again. The leader always comes last."""
    released = servers.released()
    with Furnished(released, released, released) as cluster:
        for program in (server, released, server):
            with Writers(cluster), Witness(cluster) as witness:
                time.sleep(LOAD_SECONDS)
                leader = cluster.await_leader()
                for member in sorted(cluster.members, key=lambda member: member is leader):
                    replace(cluster, member, program)
                    time.sleep(LOAD_SECONDS)
            counts = witness.check()
            cluster.check_equal()
            seen = ", ".join(f"{counts[what]:,} {what}" for what in ("acknowledged writes", "events", "renewals"))
            print(f"all members are {program}: {seen}", flush=True)


def main():
    options = cases.parser(__doc__).parse_args()
    cases.run(options, [upgrade], options.server)


if __name__ == "__main__":
    main()
