"""Installs the chart of the tarball with helm, and follows docs/kubernetes.md, whose commands it takes from there.

The API server, its controllers and the scheduler are real. harness/nodes.py stands in for the kubelets.
"""

import itertools
import json
from concurrent.futures import ThreadPoolExecutor

from harness import images, servers
from harness.backups import read
from harness.helm import CHART, MANUAL, ROLLOUT, UPGRADE, blocks, fetch, install_command, run_scenarios
from harness.nodes import CORE
from harness.waiting import until


def wrong_values(user):
    user.run("helm lint --strict share/etchd/chart --set image.repository=localhost/etchd")
    chart = user.run("helm show chart share/etchd/chart").splitlines()
    assert {f"version: {images.VERSION}", f"appVersion: {images.VERSION}"} <= set(chart), chart
    user.is_refused("helm install etchd share/etchd/chart", "set image.repository")
    user.is_refused(f"helm install {CHART},members=2", "1, 3 or 5")
    for wrong in ("replicas=5", "tls.enabled=true", "flags.log-level=debug", "image.repository=localhost/etchd:1"):
        user.is_refused(f"helm install {CHART},{wrong}", "schema")
    user.is_refused(f"helm install {CHART},backup.to=/backups", "together with backup.claim")


def one_member(user):
    notes = user.run(f"helm install {CHART},members=1")
    for heading in ("A lost volume", "Change the number of members"):
        assert f"kubernetes.md#{heading.lower().replace(' ', '-')}" in notes and f"# {heading}\n" in MANUAL, notes
    user.talk_to(0, scheme="http")
    user.run("etcdctl put kept yes; helm uninstall etchd; kubectl wait --for=delete pod/etchd-0")
    user.is_refused(f"helm install {CHART}", "can't change the members from 1 to 3")
    user.run(f"helm install {CHART},members=1; {ROLLOUT}")
    until("the old data", lambda: user.attempt("etcdctl get kept").stdout == "kept\nyes\n")
    user.lose_volumes("etchd-0")
    user.uninstall()


def too_few_nodes(user):
    user.run("kubectl cordon node{2,3,4}")
    user.is_refused(f"helm install {CHART} --timeout=15s", "post-install")
    assert sum("nodeName" in pod["spec"] for pod in user.pods("member")) == 2
    user.run(f"kubectl uncordon node2; helm upgrade {CHART}; kubectl get configmap etchd-formed")
    user.check_members(3)
    user.uninstall()
    user.run(f"helm install {CHART},members=5,shareNodes=true")
    user.check_members(5)
    user.run(f"kubectl uncordon node3 node4; helm uninstall etchd; {blocks('Uninstall')[0]}")


def failed_install(user):
    uninstall = blocks("Install")[1]
    user.is_refused(install_command("flags={--no-such-flag} --timeout=10s"), "not ready")
    user.run(uninstall + install_command("members=3"))
    user.check_members(3)
    # The cluster has formed, so no hook waits for the pods of a reinstall.
    user.is_refused(uninstall + install_command("nodeSelector.disk=missing --timeout=10s"), "not ready")
    user.uninstall()


def three_members_with_tls(user):
    plane = user.nodes.plane
    for kind in ("PodMonitor", "PrometheusRule"):
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        plane.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", f"{plural}.monitoring.coreos.com", spec={
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        })
    user.create_backup_claim()
    authority = user.create_tls_secret()
    user.run("kubectl create secret generic backup --from-literal=ETCDCTL_USER=root:secret")
    user.run(f"helm install {CHART},tls.secret=etchd-tls,metrics.operator=true")
    user.talk_to(0, 1, 2)
    user.is_refused("etcdctl --cacert=ca.crt --command-timeout=2s get key", "deadline exceeded")
    certificate, key = authority.issue("root")
    user.environment.update(ETCDCTL_CACERT="ca.crt", ETCDCTL_CERT=certificate, ETCDCTL_KEY=key)
    user.check_members(3)
    user.run("ETCDCTL_ENDPOINTS=https://etchd.default.svc:2379 etcdctl endpoint health")
    user.run("etcdctl user add root:secret; etcdctl auth enable")
    user.run(f"{UPGRADE} --set backup.to=/backups,backup.claim=backups,backup.secret=backup")


def refused_changes(user):
    user.is_refused(f"{UPGRADE} --set members=5", "can't change the members from 3 to 5")
    user.is_refused(f"{UPGRADE} --set tls.secret=", "can't change the addresses")
    rendered = f"helm template {CHART},tls.secret=etchd-tls,members=5 --show-only=templates/members.yaml"
    user.is_refused(f"{rendered} | kubectl apply --dry-run=server --filename=-", 'StatefulSet "etchd" is invalid')


def rolling_upgrade(user):
    before = {pod["metadata"]["uid"] for pod in user.pods("member")}
    failed = 0
    with ThreadPoolExecutor() as threads:
        upgrade = threads.submit(user.run, f"{UPGRADE} --set flags={{--auto-compaction-retention=1h}}; {ROLLOUT}")
        for number in itertools.takewhile(lambda _: not upgrade.done(), itertools.count()):
            if user.attempt(f"etcdctl put key{number} value").returncode:
                failed += 1
            else:
                user.keys.add(f"key{number}")
        upgrade.result()
    assert not before & {pod["metadata"]["uid"] for pod in user.pods("member")}
    print(f"chart: {len(user.keys)} puts succeeded during the upgrade, and {failed} failed")
    # A member that stops can take the one call with it that is under way.
    assert len(user.keys) > 10 and failed <= 3
    user.check_members(3)


def metrics_and_alert(user):
    monitor = user.get("podmonitor etchd")["spec"]
    of_members, of_backup = monitor["podMetricsEndpoints"]
    member = user.pods("member")[0]
    (backup,) = user.pods("backup")
    for pod in (member, backup):
        assert monitor["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
    assert "etcd_server_has_leader 1" in fetch(member, of_members["port"], "/metrics")
    rules = [rule for group in user.get("prometheusrule etchd")["spec"]["groups"] for rule in group["rules"]]
    (rule,) = (rule for rule in rules if rule["alert"] == "EtchdBackupIsNotCurrent")
    alert = rule["expr"].replace('{namespace="default",app_kubernetes_io_instance="etchd"}', "")
    assert f"    {alert}\n" in read(f"{servers.ROOT}/docs/continuous-backup.md").decode(), alert
    user.await_backup(of_backup["port"])
    assert user.get("deployment etchd-backup")["spec"]["strategy"]["type"] == "Recreate"


def lost_volume(user):
    def evict():
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "etchd-0"}}
        return user.nodes.plane.ask("POST", f"{CORE}/pods/etchd-0/eviction?dryRun=All", eviction)[0]

    until("the budget to allow an eviction", lambda: evict() == 201)
    user.lose_volumes("etchd-1")
    assert evict() == 429, "the budget lets a drain take the quorum"
    user.talk_to(0)
    user.follow("Replace a member", "etchd-1")
    user.follow("Add a member", "etchd-1")
    user.check_members(3)


def forced_member(user):
    """The variable reaches every pod, so a member that restarts must not form its own cluster."""
    user.run("kubectl create configmap etchd-join --from-literal=ETCD_FORCE_NEW_CLUSTER=true; kubectl delete pod etchd-2")
    until("etchd-2 to reject the variable", lambda: b"conflicting environment variable" in read(f"{user.folder}/etchd-2.out"))
    user.run("kubectl delete configmap etchd-join; kubectl wait pod/etchd-2 --for=condition=Ready --timeout=2m")
    user.check_members(3)


def add_members(user, *pods):
    for pod in pods:
        user.follow("Add a member", pod)
    user.check_members(3)


def lost_quorum(user):
    # etchd-2 keeps its data, like a member on a node that returns after the recovery.
    user.lose_volumes("etchd-0")
    user.run("kubectl cordon node{0..4}; kubectl delete pod etchd-2; kubectl wait pod/etchd-1 --for=condition=Ready=false")
    survivor = user.get("pod etchd-1")
    probe = survivor["spec"]["containers"][0]["livenessProbe"]["httpGet"]
    assert fetch(survivor, probe["port"], probe["path"]), "the survivor would be restarted"
    stop, recover = blocks("Recover from quorum loss")
    user.run(f"{stop}kubectl uncordon node{{0..4}}")
    volumes = user.run("kubectl get pvc --output=name")
    # A failed recovery, here of the empty volume, must delete nothing, even in a shell that continues after errors.
    assert user.attempt(f"set +e; POD=etchd-0 MEMBERS=3 AUTH=\n{recover.replace('30m', '10s')}").returncode
    user.run("kubectl wait pod/recover --for=jsonpath='{.status.phase}'=Failed; kubectl delete pod recover")
    assert user.run("kubectl get pvc --output=name") == volumes
    user.run(f"POD=etchd-1 MEMBERS=3 AUTH=--allow-stale-auth\n{recover}")
    user.talk_to(1)
    add_members(user, "etchd-0", "etchd-2")


def restored_backup(user):
    def header():
        return json.loads(user.run("etcdctl get key --write-out=json"))["header"]

    user.talk_to(0)
    user.await_backup()
    before = header()
    user.run("MEMBERS=3\n" + "".join(blocks("Restore a backup")))
    add_members(user, "etchd-1", "etchd-2")
    after = header()
    assert after["revision"] > before["revision"] + 1_000_000_000 and after["cluster_id"] != before["cluster_id"]


def five_members_and_back(user):
    scale, tell_chart = blocks("Change the number of members")
    user.run(f"MEMBERS=5\n{scale}")
    for pod in ("etchd-3", "etchd-4"):
        user.follow("Add a member", pod)
    user.run(f"MEMBERS=5\n{tell_chart}")
    user.check_members(5)
    for pod in ("etchd-4", "etchd-3"):
        user.follow("Replace a member", pod)
    user.run(f"MEMBERS=3\n{scale}{tell_chart}")
    user.check_members(3)


# Each scene goes on with what the one before it has left.
SCENES = (
    wrong_values, one_member, too_few_nodes, failed_install, three_members_with_tls, refused_changes, rolling_upgrade,
    metrics_and_alert, lost_volume, forced_member, lost_quorum, restored_backup, five_members_and_back,
)


if __name__ == "__main__":
    run_scenarios(__doc__, SCENES)
