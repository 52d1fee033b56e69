"""Tests the Helm chart's customization values, its root password and its use as a subchart, on a real control plane."""

import glob
import json

from harness.backups import read, write
from harness.helm import AUTH, CHART, UPGRADE, blocks, fetch, run_scenarios

AWKWARD = """a: "b", {{ c }} #d 'e' \\ $(POD)"""
BACKUP = "backup.to=/backups,backup.claim=backups"


def render(user, values):
    """Returns the rendered objects by kind and name."""
    text = user.run(f"helm template {CHART},{values} | kubectl create --dry-run=client -f - -o jsonpath='{{@}}{{\"\\n\"}}'")
    return {(it["kind"], it["metadata"]["name"]): it for it in map(json.loads, text.splitlines())}


def invalid_values(user):
    for wrong in (
        "fullnameOverride=a:b", "service.type=ExternalName", "service.headlessName=a.b", "auth.rbac.create=true",
        "networkPolicy.allowExternal=true", "podLabels.a=1", "extraEnvVars.A=b", "readinessDelaySeconds=-1",
    ):
        user.is_refused(f"helm template {CHART},{wrong}", "schema")
    user.is_refused(f"helm template {CHART},nameOverride={'a' * 47}", "at most 52")
    user.is_refused(f"helm template {CHART},service.headlessName=etchd", "must differ")


def variable(name, value):
    return f"extraEnvVars[0].name={name} --set-string extraEnvVars[0].value={value}"


def open_peer_port(user):
    for values, cause in {
        AUTH: "auth.secret",
        f"{AUTH},members=1": "auth.secret",
        "flags={--client-cert-auth}": "--client-cert-auth",
        "flags={-client-cert-auth=1}": "--client-cert-auth",
        "flags[0]=--trusted-ca-file,flags[1]=/ca.crt": "--trusted-ca-file",
        "flags={--auth-token=jwt}": "--auth-token",
        variable("ETCD_CLIENT_CERT_AUTH", "true"): "--client-cert-auth",
        "extraEnvVars[0].name=ETCD_TRUSTED_CA_FILE,extraEnvVars[0].valueFrom.configMapKeyRef.key=a": "--trusted-ca-file",
    }.items():
        user.is_refused(f"helm template {CHART},{values}", f"{cause} protects only the client port")
        for remedy in ("tls.secret=a", "networkPolicy.enabled=true", "allowOpenPeerPort=true"):
            user.run(f"helm template {CHART},{values} --set {remedy}")
    for values in (
        "flags={--client-cert-auth=false}", "flags={--trusted-ca-file=}", "flags={--auth-token-ttl=60}",
        "flags[0]=--max-txn-ops,flags[1]=256", variable("ETCD_CLIENT_CERT_AUTH", "False"), variable("AUTH_TOKEN", "a"),
    ):
        user.run(f"helm template {CHART},{values}")
    # As a string, "false" would be true in a template.
    user.is_refused(f"helm template {CHART},{AUTH} --set-string allowOpenPeerPort=false", "schema")


def exposed_service(user):
    for kind in ("NodePort", "LoadBalancer"):
        exposed = f"helm template {CHART},service.type={kind}"
        for values in ("members=3", "allowOpenPeerPort=true", f"{AUTH},networkPolicy.enabled=true"):
            user.is_refused(f"{exposed},{values}", f"service.type={kind} without tls.secret")
        user.is_refused(f"{exposed},{AUTH},service.allowWithoutTLS=true", "peer port")
        user.is_refused(f"{exposed} --set-string service.allowWithoutTLS=false", "schema")
        for remedy in ("tls.secret=a", "service.allowWithoutTLS=true"):
            assert render(user, f"service.type={kind},{remedy}")["Service", "etchd"]["spec"]["type"] == kind


def forced_new_cluster(user):
    for values in ("flags={--force-new-cluster}", "flags={-force-new-cluster=true}", variable("ETCD_FORCE_NEW_CLUSTER", "true")):
        user.is_refused(f"helm template {CHART},{values}", "would apply to every member")
    user.run("kubectl create configmap etchd-join --from-literal=ETCD_FORCE_NEW_CLUSTER=true")
    user.is_refused(f"helm install {CHART} --dry-run=server", "etchd-join sets ETCD_FORCE_NEW_CLUSTER")
    user.run("kubectl delete configmap etchd-join")


def rollout_delays(user):
    for values, expected in {
        "members=3": (30, True),
        "members=1": (0, False),
        "readinessDelaySeconds=0": (0, True),
        "readinessDelaySeconds=70 --kube-version=1.29.0": (70, False),
    }.items():
        (member,) = render(user, values)["StatefulSet", "etchd"]["spec"]["template"]["spec"]["containers"]
        assert (member["readinessProbe"].get("initialDelaySeconds", 0), "lifecycle" in member) == expected, values


def empty_values(user):
    """With --reuse-values, Helm keeps the null that a bare key in a values file stands for."""
    keys = ("podAnnotations", "service", "auth", "networkPolicy", "extraVolumes", "nameOverride", "readinessDelaySeconds")
    user.run(f"helm install {CHART},storage.class=-,{','.join(f'{key}=null' for key in keys)} --no-hooks")
    user.run("helm upgrade etchd share/etchd/chart --reuse-values --no-hooks")
    spec = user.get("statefulset etchd")["spec"]
    assert spec["template"]["spec"]["containers"][0]["readinessProbe"]["initialDelaySeconds"] == 30
    assert spec["volumeClaimTemplates"][0]["spec"]["storageClassName"] == ""
    user.uninstall()


def network_policy(user):
    """Nothing here enforces the policy, so this evaluates its selectors."""
    def admitted(values):
        objects = render(user, f"{AUTH},{BACKUP},networkPolicy.enabled=true,{values}")
        templates = {name: it.get("spec", {}).get("template") for (kind, name), it in objects.items() if kind in workloads}
        pods = {name: template["metadata"]["labels"] for name, template in templates.items()}
        pods |= {name: {"app": name} for name in ("shop", "prometheus", "stranger")}

        def select(*sources):
            return {pod for pod in pods for it in sources if it["podSelector"]["matchLabels"].items() <= pods[pod].items()}

        policy = objects["NetworkPolicy", "etchd"]["spec"]
        assert select(policy) == {"etchd"}
        return {port["port"]: select(*rule["from"]) for rule in policy["ingress"] for port in rule["ports"]}

    workloads = ("StatefulSet", "Deployment", "Job")
    own = {"etchd", "etchd-backup", "etchd-wait", "etchd-auth"}
    assert ("NetworkPolicy", "etchd") not in render(user, "members=3")
    assert admitted("members=3") == {2379: own, 2380: {"etchd"}}
    assert admitted(
        "networkPolicy.clientsFrom[0].podSelector.matchLabels.app=shop,"
        "networkPolicy.metricsFrom[0].podSelector.matchLabels.app=prometheus"
    ) == {2379: own | {"shop"}, 2380: {"etchd"}, 2381: {"prometheus"}}


def customized_pods(user):
    write(f"{user.folder}/values.json", json.dumps({
        "podLabels": {"tier": "true", "app.kubernetes.io/component": "ignored"},
        "podAnnotations": {"note": AWKWARD},
        "priorityClassName": "critical",
        "service": {"type": "NodePort", "allowWithoutTLS": True},
        "networkPolicy": {"enabled": True},
        # A member can't start unless the key is mounted.
        "flags": ["--auth-token=jwt,sign-method=HS256,priv-key=/jwt/key"],
        "extraVolumes": [{"name": "jwt", "secret": {"secretName": "jwt"}}],
        "extraVolumeMounts": [{"name": "jwt", "mountPath": "/jwt"}],
        "extraEnvVars": [{"name": "ETCD_QUOTA_BACKEND_BYTES", "value": "123456789"}],
    }).encode())
    user.run("kubectl create priorityclass critical --value=7; kubectl create secret generic jwt --from-literal=key=k")
    user.create_backup_claim()
    user.run(f"helm install {CHART},{BACKUP} --values ~/values.json --wait --timeout=1m")
    member = user.pods("member")[0]
    for pod in (member, user.pods("backup")[0]):
        assert (pod["metadata"]["labels"]["tier"], pod["spec"]["priority"]) == ("true", 7)
    assert member["metadata"]["annotations"]["note"] == AWKWARD
    quota = fetch(member, "metrics", "/metrics").split("\netcd_server_quota_backend_bytes ")[1].split()[0]
    assert float(quota) == 123456789
    assert user.get("service etchd")["spec"]["type"] == "NodePort"


def root_password(user):
    user.talk_to(0, 1, 2, scheme="http")
    user.environment["PASSWORD"] = password = f"-hunter2 {AWKWARD}"
    user.run(f"{blocks('Authentication')[0]}{UPGRADE} --set {AUTH} --timeout=1m")
    user.is_refused("etcdctl get key", "user name is empty")
    user.environment["ETCDCTL_USER"] = f"root:{password}"
    # A new auth revision would invalidate every client's JWT.
    status = user.run("etcdctl auth status")
    user.run(f"{UPGRADE} --timeout=1m")
    assert user.run("etcdctl auth status") == status
    user.put("key")
    user.check_members(3)
    user.await_backup()
    assert "etcd_server_has_leader 1" in fetch(user.pods("member")[0], "metrics", "/metrics")
    assert "hunter2" not in user.run("helm get all etchd; kubectl get pods --output=json")
    assert not [log for log in glob.glob(f"{user.folder}/*.out") if b"hunter2" in read(log)]


def wrong_root_password(user):
    user.run("kubectl create secret generic other --from-literal=word=wrong")
    user.is_refused(f"{UPGRADE} --set auth.secret=other,auth.key=word --timeout=20s", "etchd-auth")
    assert any(b"invalid user ID or password" in read(log) for log in glob.glob(f"{user.folder}/etchd-auth-*.out"))
    user.run(f"{UPGRADE} --set {AUTH},auth.key=etcd-root-password --timeout=1m")
    del user.environment["ETCDCTL_USER"]
    user.uninstall()


def subcharts(user):
    """The parent has its own Service, and two clusters."""
    user.run("helm create ~/shop; cp -r share/etchd/chart ~/shop/charts/etchd")
    common = {"image": {"repository": "localhost/etchd"}, "members": 1}
    clusters = {"a": {**common, "nameOverride": "etcd"}, "b": {**common, "fullnameOverride": "locks", "enabled": False}}
    dependencies = [{"name": "etchd", "version": ">0.0.0-0", "alias": it, "condition": f"{it}.enabled"} for it in clusters]
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}
    write(f"{user.folder}/shop/Chart.yaml", json.dumps(parent).encode())
    write(f"{user.folder}/values.json", json.dumps({"replicaCount": 0, "global": {"zone": "a"}, **clusters}).encode())
    upgrade = "helm upgrade --install shop ~/shop --values ~/values.json --wait --timeout=1m"
    user.run(upgrade)
    user.is_refused("kubectl get statefulset locks", "not found")
    user.is_refused(f"{upgrade} --set b.enabled=true", "To add a second cluster")
    user.run(f"{upgrade} --set b.enabled=true,b.addCluster=locks; {upgrade} --set b.enabled=true; kubectl get service shop")
    for name in ("shop-etcd", "locks"):
        assert [it["targetRef"]["name"] for service, it in user.nodes.endpoints() if service == name] == [f"{name}-0"]
        user.run(f"ETCDCTL_ENDPOINTS=http://{name}.default.svc:2379 etcdctl endpoint health")
    for rename in ("a.nameOverride=", "b.fullnameOverride=other", "b.nameOverride=other"):
        user.is_refused(f"{upgrade} --set b.enabled=true,b.addCluster=locks,{rename}", "can't change nameOverride or fullnameOverride")
    user.is_refused(f"{upgrade} --set a.service.headlessName=other", "can't change the addresses")


# Each scenario continues from the state that the previous one left.
SCENARIOS = (
    invalid_values, open_peer_port, exposed_service, forced_new_cluster, rollout_delays, empty_values, network_policy,
    customized_pods, root_password, wrong_root_password, subcharts,
)

if __name__ == "__main__":
    run_scenarios(__doc__, SCENARIOS)
