"""Runs helm, kubectl and the manual's commands against a test cluster, for the tests of the chart."""

import json
import os
import re
import shutil
import subprocess
import textwrap
import time

from harness import cases, images, servers
from harness.backups import own_environment, read, write
from harness.certificates import Authority
from harness.control_plane import ControlPlane
from harness.nodes import CORE, Nodes, page
from harness.waiting import until

MANUAL = read(f"{servers.ROOT}/docs/kubernetes.md").decode()
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,disruption,endpointslice,serviceaccount,garbagecollector,"
    "persistentvolume-binder,pvc-protection"
)
CHART = "etchd share/etchd/chart --set image.repository=localhost/etchd"
AUTH = "auth.secret=etchd-root"
UPGRADE = "helm upgrade etchd share/etchd/chart --reset-then-reuse-values"
ROLLOUT = "kubectl rollout status statefulset/etchd"


def blocks(heading, manual=MANUAL):
    """Returns the blocks of code under a heading of the manual."""
    section = manual.split(f"# {heading}\n")[1].partition("\n#")[0]
    return [textwrap.dedent(block) for block in re.findall(r"(?:^    .*\n)+", section, re.MULTILINE)]


def install_command(values):
    """Returns the manual's `helm install` command, with additional values."""
    (command,) = re.findall("helm install .*", blocks("Install")[0])
    return f"{command.replace('REGISTRY', 'localhost')} --set {values}"


class User:
    """A user with a shell in the unpacked tarball."""

    def __init__(self, nodes, config):
        self.nodes = nodes
        self.folder = nodes.image.folder
        self.keys = set()
        self.environment = own_environment(HOME=self.folder, KUBECONFIG=config)
        self.environment["PATH"] = f"{servers.ORACLES}/helm/bin:{servers.ORACLES}/bin:{os.environ['PATH']}"

    def attempt(self, script):
        return subprocess.run(
            ["bash", "-ec", script], cwd=self.nodes.image.tree, env=self.environment, capture_output=True, text=True,
            timeout=600, check=False,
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

    def check_members(self, count, name="etchd"):
        """Checks that there are so many voters, and that each has all acknowledged keys."""
        self.run(f"kubectl rollout status statefulset/{name}")
        members = json.loads(self.run("etcdctl member list --write-out=json"))["members"]
        assert len(members) == count and not any(member.get("isLearner") for member in members), members
        for member in members:
            found = self.run(f"ETCDCTL_ENDPOINTS={member['clientURLs'][0]} etcdctl get --prefix key --keys-only")
            assert self.keys <= set(found.split()), f"{member} lacks keys"

    def put(self, key):
        self.run(f"etcdctl put {key} value")
        self.keys.add(key)

    def uninstall(self):
        """Removes the release `etchd` and its data."""
        self.run(f"helm uninstall etchd; {blocks('Uninstall')[0]}")
        self.keys.clear()

    def create_tls_secret(self):
        """Follows the manual's TLS section, and returns the CA."""
        authority = Authority(self.folder, "authority")
        names, make_secret = blocks("TLS")
        files = [*authority.issue("etcd-member", names), authority.certificate]
        for file, name in zip(files, ("tls.crt", "tls.key", "ca.crt"), strict=True):
            shutil.copy(file, f"{self.nodes.image.tree}/{name}")
        self.run(make_secret)
        return authority

    def create_backup_claim(self):
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        self.nodes.plane.create(f"{CORE}/persistentvolumeclaims", "backups", spec=claim)

    def await_backup(self, port="backup-metrics"):
        """Waits until the backup covers everything written so far."""
        self.run("kubectl rollout status deployment/etchd-backup")
        (pod,) = self.pods("backup")
        now = time.time()

        def is_current():
            metrics = fetch(pod, port, "/metrics") or ""
            sample = re.search(r"^etchd_backup_safe_until_timestamp_seconds (.*)", metrics, re.MULTILINE)
            return sample and float(sample[1]) > now

        until("a current backup", is_current, 120)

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


def run_scenarios(description, scenarios, make_nodes=lambda plane, image: Nodes(plane, image, 5), address="127.0.0.1"):
    """The main function of a chart test. Its scenarios are one case, because each continues from the previous one."""
    options = images.parser(description).parse_args()
    if not options.list:
        images.isolate()
    cases.run(options, {"scenarios": _play}, options.packages, scenarios, make_nodes, address)


def _play(packages, scenarios, make_nodes, address):
    subprocess.run(["ip", "address", "replace", address, "dev", "lo"], check=True)
    with images.folder_with_logs() as folder:
        image = images.Image(folder, packages)
        with (
            servers.Server(f"{image.tree}/bin/etchd") as store,
            ControlPlane(folder, f"http://{store.endpoint}", "/registry", protects_volumes=True, address=address) as plane,
        ):
            plane.await_status(200, CORE)
            with plane.controller(CONTROLLERS), plane.scheduler(), make_nodes(plane, image) as nodes:
                user = User(nodes, plane.config)
                user.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
                for scenario in scenarios:
                    start = time.monotonic()
                    scenario(user)
                    print(f"chart: {scenario.__name__} passed in {time.monotonic() - start:.0f} s", flush=True)
