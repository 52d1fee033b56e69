"""Moves installations of charts 0.5.0 and 0.6.0 and of Bitnami's layout to the current Helm chart, on a real control plane."""

import json
import os

from harness import images, servers
from harness.backups import read, write
from harness.helm import AUTH, UPGRADE, blocks, fetch, run_scenarios
from harness.rollout import ready_member, upgrade_while_writing
from harness.waiting import until

RELEASE_0_5 = "5da1fb6c6892"
RELEASE_0_6 = "6ba91452417b"
REUSE = "helm upgrade etchd share/etchd/chart --reuse-values"
GUIDE = read(f"{servers.ROOT}/docs/helm-from-bitnami.md").decode().replace("REGISTRY", "localhost")


def identities(user):
    """Returns what an upgrade must preserve. A recreated object would have a new UID."""
    return {
        (it["kind"], it["metadata"]["name"]): (it["metadata"]["uid"], it.get("spec", {}).get("selector"))
        for it in user.get("statefulset,deployment,service,pdb,configmap,pvc")["items"]
    }


def upgrade_old_chart(user, version, commit):
    """Installs a released chart, upgrades it in both ways under load, and leaves it rolled back."""
    # Only the chart is old here. upgrade.py tests the old server's data.
    user.nodes.images[f"localhost/etchd:{version}"] = []
    user.run(f"rm -rf ~/old; git -C '{servers.ROOT}' archive --prefix=old/ {commit}:scripts/package/chart | tar -x -C ~")
    user.create_backup_claim()
    user.talk_to(0, 1, 2, scheme="http")
    user.run("helm install etchd ~/old --set image.repository=localhost/etchd,backup.to=/backups,backup.claim=backups")
    before = identities(user)
    for flag in ("--reuse-values", "--reset-then-reuse-values"):
        user.check_members(3)
        user.put(f"key{flag}")
        upgrade = f"helm upgrade etchd share/etchd/chart {flag}"
        user.is_refused(f"{upgrade} --set fullnameOverride=other", "can't change nameOverride or fullnameOverride")
        pause, outcomes = upgrade_while_writing(user, "members=3", lambda: ready_member(user), command=upgrade)
        assert outcomes[200] and servers.in_time(pause < 5), "the cluster lost quorum"
        user.check_members(3)
        user.await_backup()
        assert identities(user) == before
        for pod in user.pods("member"):
            (member,) = pod["spec"]["containers"]
            assert (member["image"], member["readinessProbe"].get("initialDelaySeconds")) == (images.NAME, 30)
        user.run("helm rollback etchd 1")
    user.check_members(3)


def remove_old_chart(user):
    user.uninstall()
    user.run("kubectl delete pvc/backups secret/etchd-root")


def from_chart_0_5(user):
    """--reuse-values carries the values of 0.5.0 through every later upgrade."""
    upgrade_old_chart(user, "0.5.0", RELEASE_0_5)
    # With --reuse-values, the siblings of a newly set value are absent too.
    user.run(f"PASSWORD=hunter2\n{blocks('Authentication')[0]}")
    user.is_refused(f"{REUSE} --set {AUTH}", "peer port")
    user.is_refused(f"{REUSE} --set service.type=NodePort", "service.allowWithoutTLS")
    user.run(f"{REUSE} --set {AUTH},networkPolicy.enabled=true,service.type=NodePort,service.allowWithoutTLS=true --wait")
    user.is_refused("etcdctl get key", "user name is empty")
    remove_old_chart(user)


def from_chart_0_6(user):
    upgrade_old_chart(user, "0.6.0", RELEASE_0_6)
    # 0.6.0 accepted these values, and its recovery procedure could leave the ConfigMap behind.
    user.run(f"PASSWORD=hunter2\n{blocks('Authentication')[0]}")
    user.run(f"helm upgrade etchd ~/old --reuse-values --set {AUTH},service.type=NodePort")
    user.run("kubectl create configmap etchd-join --from-literal=ETCD_FORCE_NEW_CLUSTER=true")
    user.environment.update(ETCDCTL_USER="root:hunter2", ETCDCTL_DIAL_TIMEOUT="30s")

    def state():
        return user.run("helm history etchd"), [it["spec"] for it in user.get("statefulset,service")["items"]]

    before = state()
    opt_outs = "--set allowOpenPeerPort=true,service.allowWithoutTLS=true"
    user.is_refused(f"{REUSE} {opt_outs}", "etchd-join sets ETCD_FORCE_NEW_CLUSTER")
    user.run("kubectl delete configmap etchd-join")
    for upgrade in (REUSE, UPGRADE):
        user.is_refused(upgrade, "allowOpenPeerPort")
        user.is_refused(f"{upgrade} --set allowOpenPeerPort=true", "service.allowWithoutTLS")
    assert state() == before, (state(), before)
    user.run(f"{REUSE} {opt_outs}")
    user.check_members(3)
    assert {pod["spec"]["containers"][0]["image"] for pod in user.pods("member")} == {images.NAME}
    remove_old_chart(user)


def cluster_state(user):
    members = json.loads(user.run("etcdctl member list --write-out=json"))
    keys = json.loads(user.run("etcdctl get --prefix key --write-out=json"))["kvs"]
    return members["header"]["cluster_id"], members["members"], keys, user.run("etcdctl lease list; etcdctl user list")


def adopt(user, release, count):
    name = f"{release}-etcd"
    user.nodes.images["localhost/etcd:3.6"] = [images.bind(f"{servers.ORACLES}/etcd-3.6.18", "/usr/local/bin", True)]
    user.environment.update(RELEASE=release, NAME=name, MEMBERS=str(count))
    user.environment["CLIENTS"] = '[{"namespaceSelector": {}}]'
    user.environment.update(ETCDCTL_ENDPOINTS=f"http://{name}.default.svc:2379", ETCDCTL_USER="root:hunter2")
    # The default of two seconds includes the login, whose bcrypt check is slow on a busy machine.
    user.environment["ETCDCTL_DIAL_TIMEOUT"] = "30s"
    old = f"helm upgrade --install {release} '{servers.ROOT}/tests/compat/chart/bitnami-layout' --set replicaCount={count} --wait"
    check = blocks("Prepare the old release", GUIDE)[0]
    user.run(f"{old} --set removeMemberOnContainerTermination=true")
    assert "prestop" in user.run(check)
    user.run(old)
    assert not user.run(check).strip()
    until("etcd's Service", lambda: not user.attempt("etcdctl endpoint health").returncode)
    user.run("etcdctl user add root:hunter2; etcdctl user add app:app; etcdctl auth enable")
    user.run("etcdctl put key-leased value --lease=$(etcdctl lease grant 3000 | cut -d ' ' -f 2)")
    user.keys = {"key-leased"}
    before = cluster_state(user)
    for number in range(count):
        # Bitnami's scripts keep these files next to etcd's data.
        for file in ("member_id", "new_member_envs"):
            path = f"{user.nodes.folder_of(f'data-{name}-{number}')}/data/{file}"
            write(path, b"1\n")
            os.chown(path, 1001, 1001)

    uninstall, install, relabel = blocks("Switch charts", GUIDE)
    upgrade = install.strip().replace("helm install", "helm upgrade")
    for command in (upgrade, f"{upgrade} --set fullnameOverride="):
        user.is_refused(command, f"an upgrade can't replace {name}")
    user.run(uninstall)
    # An alias changes the name label, and older charts set no component.
    user.run(f"kubectl label pvc data-{name}-0 --overwrite app.kubernetes.io/{'name=kv' if count == 1 else 'component-'}")
    for headless in ("", "other"):
        user.is_refused(f"{install.strip()} --set service.headlessName={headless}", "set service.headlessName")
    for wrong in {1, 3, 5} - {count}:
        user.is_refused(f"MEMBERS={wrong}\n{install}", "set members to the old cluster's size")
    user.run(install + relabel)
    assert {"namespaceSelector": {}} in user.get(f"networkpolicy {name}")["spec"]["ingress"][0]["from"]
    assert cluster_state(user) == before
    user.is_refused("env -u ETCDCTL_USER etcdctl get key", "user name is empty")
    user.put("key-adopted")
    user.check_members(count, name)
    pod = user.get(f"pod {name}-0")
    assert "\netchd_" in fetch(pod, "metrics", "/metrics")
    assert json.loads(fetch(pod, "client", "/version"))["etcdcluster"] == "3.6.0"
    user.run(f"helm uninstall {release}; {blocks('Uninstall')[0].replace('instance=etchd', f'instance={name}')}")
    assert name not in user.run("kubectl get pvc")


def three_bitnami_members(user):
    adopt(user, "shop", 3)


def one_bitnami_member(user):
    adopt(user, "small", 1)


SCENARIOS = (from_chart_0_5, from_chart_0_6, three_bitnami_members, one_bitnami_member)

if __name__ == "__main__":
    run_scenarios(__doc__, SCENARIOS)
