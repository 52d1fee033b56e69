#!/usr/bin/env python3
"""Installs the chart of the tarball with helm, and follows docs/kubernetes.md, whose commands it takes from there.

Usage: chart.py --server PATH --bench PATH --backup PATH

The API server, its controllers and the scheduler are real. harness/nodes.py stands in for the kubelets.
"""

import itertools
import json
import os
import re
import shutil
import subprocess
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor

from harness import images, servers
from harness.backups import own_environment, read, until, write
from harness.certificates import Authority
from harness.control_plane import ControlPlane
from harness.nodes import CORE, Nodes, page

MANUAL = read(f"{servers.ROOT}/docs/kubernetes.md").decode()
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,disruption,endpointslice,serviceaccount,garbagecollector,"
    "persistentvolume-binder,pvc-protection"
)
CHART = "etchd share/etchd/chart --set image.repository=localhost/etchd"
UPGRADE = "helm upgrade etchd share/etchd/chart --reset-then-reuse-values"
ROLLOUT = "kubectl rollout status statefulset/etchd"


def blocks(heading):
    """Returns the blocks of code under a heading of the manual."""
    section = MANUAL.split(f"# {heading}\n")[1].partition("\n#")[0]
    return [textwrap.dedent(block) for block in re.findall(r"(?:^    .*\n)+", section, re.MULTILINE)]


class User:
    """A user with a shell in the unpacked tarball."""

    def __init__(self, nodes, config):
        self.nodes = nodes
        self.folder = nodes.image.folder
        self.keys = set()
        self.environment = own_environment(HOME=self.folder, KUBECONFIG=config, IMAGE=images.NAME)
        self.environment["PATH"] = f"{servers.ORACLES}/helm/bin:{servers.ORACLES}/bin:{os.environ['PATH']}"

    def attempt(self, script):
        return subprocess.run(
            ["bash", "-ec", script], cwd=self.nodes.image.tree, env=self.environment, capture_output=True, text=True,
            timeout=240, check=False,
        )

    def run(self, script):
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def is_refused(self, script, reason):
        done = self.attempt(script)
        assert done.returncode and reason in done.stderr, f"{script}\n{done.stdout}{done.stderr}"

    def get(self, what):
        return json.loads(self.run(f"kubectl get {what} --output=json"))

    def pods(self, component):
        return self.get(f"pods --selector=app.kubernetes.io/component={component}")["items"]

    def talk_to(self, *numbers, scheme="https"):
        urls = [f"{scheme}://etchd-{number}.etchd-members.default.svc.cluster.local:2379" for number in numbers]
        self.environment["ETCDCTL_ENDPOINTS"] = ",".join(urls)

    def follow(self, heading, pod):
        # Members refuse a change until they have been connected for five seconds.
        time.sleep(6)
        self.run(f"POD={pod}\n{blocks(heading)[0]}")

    def check_members(self, count):
        """Checks that there are so many voters, and that each has all acknowledged keys."""
        self.run(ROLLOUT)
        members = json.loads(self.run("etcdctl member list --write-out=json"))["members"]
        assert len(members) == count and not any(member.get("isLearner") for member in members), members
        for member in members:
            found = self.run(f"ETCDCTL_ENDPOINTS={member['clientURLs'][0]} etcdctl get --prefix key --keys-only")
            assert self.keys <= set(found.split()), f"{member} lacks keys"

    def lose_volumes(self, *pods):
        for pod in pods:
            write(f"{self.folder}/{pod}.out", b"")
        self.run("kubectl delete " + " ".join(f"pvc/data-{pod} pod/{pod}" for pod in pods))
        for pod in pods:
            log = f"{self.folder}/{pod}.out"
            # The second refusal shows that the first start has left nothing that counts as data.
            until(f"{pod} to refuse", lambda log=log: read(log).count(b"couldn't find local name") >= 2)


def fetch(pod, port, path):
    return page(pod["status"]["podIP"], pod["spec"]["containers"][0], port, path)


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
    user.run(f"helm uninstall etchd; {blocks('Uninstall')[0]}")


def too_few_nodes(user):
    user.run("kubectl cordon node{2,3,4}")
    user.is_refused(f"helm install {CHART} --timeout=15s", "post-install")
    assert sum("nodeName" in pod["spec"] for pod in user.pods("member")) == 2
    user.run(f"kubectl uncordon node2; helm upgrade {CHART}; kubectl get configmap etchd-formed")
    user.check_members(3)
    user.run(f"helm uninstall etchd; {blocks('Uninstall')[0]}")
    user.run(f"helm install {CHART},members=5,shareNodes=true")
    user.check_members(5)
    user.run(f"kubectl uncordon node3 node4; helm uninstall etchd; {blocks('Uninstall')[0]}")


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
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    plane.create(f"{CORE}/persistentvolumeclaims", "backups", spec=claim)
    authority = Authority(user.folder, "authority")
    names, make_secret = blocks("TLS")
    files = [*authority.issue("etcd-member", names), authority.certificate]
    for file, name in zip(files, ("tls.crt", "tls.key", "ca.crt"), strict=True):
        shutil.copy(file, f"{user.nodes.image.tree}/{name}")
    user.run(make_secret)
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
    (rule,) = user.get("prometheusrule etchd-backup")["spec"]["groups"][0]["rules"]
    alert = rule["expr"].replace('{namespace="default",app_kubernetes_io_instance="etchd"}', "")
    assert f"    {alert}\n" in read(f"{servers.ROOT}/docs/continuous-backup.md").decode(), alert
    sample = re.compile(r"^etchd_backup_safe_until_timestamp_seconds (.*)", re.MULTILINE)
    now = time.time()
    until("a current backup", lambda: float(sample.search(fetch(backup, of_backup["port"], "/metrics"))[1]) > now)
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


def lost_quorum(user):
    user.lose_volumes("etchd-1", "etchd-2")
    user.run("kubectl wait pod/etchd-0 --for=condition=Ready=false")
    survivor = user.get("pod etchd-0")
    probe = survivor["spec"]["containers"][0]["livenessProbe"]["httpGet"]
    assert fetch(survivor, probe["port"], probe["path"]), "the survivor would be restarted"
    user.follow("Recover from quorum loss", "etchd-0")
    for pod in ("etchd-1", "etchd-2"):
        user.follow("Add a member", pod)
    user.check_members(3)


def restored_backup(user):
    for block in blocks("Restore a backup"):
        user.run(block)
    user.check_members(3)
    assert json.loads(user.run("etcdctl get key --write-out=json"))["header"]["revision"] > 1_000_000_000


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
    wrong_values, one_member, too_few_nodes, three_members_with_tls, refused_changes, rolling_upgrade,
    metrics_and_alert, lost_volume, lost_quorum, restored_backup, five_members_and_back,
)


def main():
    flags = images.programs(__doc__)
    images.isolate()
    with images.folder_with_logs() as folder:
        image = images.Image(folder, flags)
        with (
            servers.Server(f"{image.tree}/bin/etchd") as store,
            ControlPlane(folder, f"http://{store.endpoint}", "/registry", protects_volumes=True) as plane,
        ):
            plane.await_status(200, CORE)
            with plane.controller(CONTROLLERS), plane.scheduler(), Nodes(plane, image, 5) as nodes:
                user = User(nodes, plane.config)
                user.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
                for scene in SCENES:
                    start = time.monotonic()
                    scene(user)
                    print(f"chart: {scene.__name__} passed in {time.monotonic() - start:.0f} s", flush=True)


if __name__ == "__main__":
    main()
