"""Upgrades the Helm chart while DNS is 30 seconds stale, with and without the readiness delay, on a real control plane."""

from harness import servers
from harness.helm import install_command, run_scenarios
from harness.rollout import await_dns, ready_member, upgrade_while_writing


def write_pause(user, values):
    user.nodes.dns_lag = 30
    pause, outcomes = upgrade_while_writing(user, values, lambda: ready_member(user))
    user.nodes.dns_lag = 0
    assert outcomes[200] > 10
    await_dns(user)
    user.check_members(3)
    return pause


def default_delay(user):
    user.run(install_command("members=3"))
    user.talk_to(0, 1, 2, scheme="http")
    assert servers.in_time(write_pause(user, "flags={--auto-compaction-retention=1h}") < 5), "the cluster lost quorum"


def no_delay(user):
    assert servers.in_time(write_pause(user, "readinessDelaySeconds=0") > 5), "the test no longer provokes quorum loss"


if __name__ == "__main__":
    run_scenarios(__doc__, (default_delay, no_delay))
