"""Runs the Helm chart under a real kubelet, containerd and kube-proxy in an emulated guest, with CoreDNS.

Run scripts/build-kubelet-guest first, as its job does.
"""

import itertools
import os
import ssl
import subprocess
from datetime import datetime

from harness import guest, servers
from harness.helm import UPGRADE, blocks, fetch, install_command, run_scenarios
from harness.rollout import await_dns, upgrade_while_writing
from harness.waiting import until


def install_with_tls(user):
    authority = user.create_tls_secret()
    certificate, key = authority.issue("client")
    # The guest is the only node.
    user.run(install_command("tls.secret=etchd-tls,shareNodes=true --timeout=9m"))
    assert user.run("kubectl exec etchd-0 -- etcdctl endpoint health --command-timeout=1m").count("is healthy") == 3
    user.environment.update(ETCDCTL_ENDPOINTS="https://etchd.default.svc:2379", ETCDCTL_CACERT=authority.certificate)
    user.is_refused("etcdctl get key", "deadline exceeded")
    user.environment.update(ETCDCTL_CERT=certificate, ETCDCTL_KEY=key)
    user.environment.update(ETCDCTL_DIAL_TIMEOUT="30s", ETCDCTL_COMMAND_TIMEOUT="30s")
    user.put("key-installed")
    user.check_members(3)


def timeline(pod):
    """Returns when a pod was created, started and ready."""
    started = pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"]
    (ready,) = (it["lastTransitionTime"] for it in pod["status"]["conditions"] if it["type"] == "Ready")
    return [datetime.fromisoformat(it).timestamp() for it in (pod["metadata"]["creationTimestamp"], started, ready)]


def check_pacing(user):
    """Emulated pods start slowly enough to hide a missing delay from clients. stale_dns.py measures its effect."""
    timelines = [timeline(pod) for pod in reversed(user.pods("member"))]
    delays = [ready - started for _, started, ready in timelines]
    gaps = [created - started for (_, started, _), (created, _, _) in itertools.pairwise(timelines)]
    assert min(delays + gaps) >= guest.DNS_CACHE_SECONDS, f"the rollout can outrun the DNS cache: {delays}, {gaps}"


def upgrade_under_load(user):
    tls = ssl.create_default_context(cafile=user.environment["ETCDCTL_CACERT"])
    tls.load_cert_chain(user.environment["ETCDCTL_CERT"], user.environment["ETCDCTL_KEY"])
    values = "flags={--auto-compaction-retention=1h}"
    # Each put costs a TLS handshake, so a higher rate can saturate the emulated CPU.
    pause, outcomes = upgrade_while_writing(user, values, lambda: "etchd.default.svc", tls, interval=2)
    check_pacing(user)
    assert outcomes[200] > 30
    # Starting a container can occupy the guest's only CPU for seconds.
    assert servers.in_time(pause < 10), "the cluster lost quorum"
    assert servers.in_time("ConnectionRefusedError" not in outcomes), "the Service routed to a stopped member"
    await_dns(user)
    user.check_members(3)


def lost_volume(user):
    user.run("kubectl delete pvc/data-etchd-1 pod/etchd-1; kubectl wait pod/etchd-1 --for=create --timeout=2m")
    refusal = "couldn't find local name"
    until("the empty member to refuse", lambda: refusal in user.attempt("sleep 5; kubectl logs etchd-1").stdout, 300)
    user.put("key-degraded")
    forward = ["kubectl", "port-forward", "etchd-0", "2379"]
    with servers.popen(forward, env=user.environment, stdout=subprocess.PIPE) as process:
        try:
            assert b"Forwarding" in process.stdout.readline()
            user.environment["ETCDCTL_ENDPOINTS"] = "https://localhost:2379"
            user.follow("Replace a member", "etchd-1")
            user.follow("Add a member", "etchd-1")
        finally:
            process.kill()
    user.talk_to(0)
    await_dns(user)
    user.check_members(3)


def auth_and_backup(user):
    user.run(f"PASSWORD=hunter2\n{blocks('Authentication')[0]}")
    user.create_backup_claim()
    values = "auth.secret=etchd-root,backup.to=/backups,backup.claim=backups"
    user.run(f"{UPGRADE} --set {values} --timeout=9m")
    user.is_refused("etcdctl get key", "permission denied")
    user.environment["ETCDCTL_USER"] = "root:hunter2"
    user.put("key-secured")
    user.check_members(3)
    user.await_backup()
    assert "etcd_server_has_leader 1" in fetch(user.pods("member")[0], "metrics", "/metrics")


# Each scenario continues from the state that the previous one left.
SCENARIOS = (install_with_tls, upgrade_under_load, lost_volume, auth_and_backup)

if __name__ == "__main__":
    if guest.is_supported() and os.path.exists(f"{guest.FILES}/stamp"):
        run_scenarios(__doc__, SCENARIOS, guest.Guest, guest.HOST)
    else:
        servers.skip(f"it needs the guest from scripts/build-kubelet-guest, {guest.REQUIREMENTS}")
