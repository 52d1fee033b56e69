"""Stands in for the kubelets of some nodes, and for Kubernetes' DNS, in a test that `images.isolate` has isolated.

A real kubelet changes settings of the whole kernel, and needs rights that many test machines withhold. Here each pod
gets a network namespace with a new address, and its containers run with runc.
"""

import base64
import collections
import contextlib
import json
import os
import re
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from harness import images
from harness.backups import write
from harness.client import run
from harness.waiting import until

CORE = "/api/v1/namespaces/default"
# Stands in for etcd's own image.


def page(address, container, port, path):
    """Returns a page at a named port of a container, or None after any failure."""
    (number,) = (it["containerPort"] for it in container["ports"] if it["name"] == port)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with contextlib.suppress(OSError), direct.open(f"http://{address}:{number}{path}", timeout=5) as answer:
        return answer.read().decode()
    return None


class Nodes(contextlib.ExitStack):
    """Runs the pods of the namespace `default`. The output of each is in `image.folder`, as NAME.out."""

    def __init__(self, plane, image, count):
        super().__init__()
        self.plane = plane
        self.image = image
        self.hosts = f"{image.folder}/hosts"
        # Every image is the release's, with these mounts on top.
        self.images = {images.NAME: []}
        self.wanted = set()
        # If set, names resolve as they did this many seconds ago, and pods honour their readiness and preStop delays.
        self.dns_lag = 0
        self.dns_history = collections.deque()
        self.ending = threading.Event()
        write(self.hosts, b"")
        run("mount", "--bind", self.hosts, "/etc/hosts")
        run("ip", "link", "add", "pods", "address", "02:00:00:00:00:01", "type", "bridge")
        run("ip", "address", "add", "10.1.0.1/24", "dev", "pods")
        run("ip", "link", "set", "pods", "up")
        for number in range(count):
            room = {"cpu": "8", "memory": "8Gi", "pods": "20"}
            path = plane.create("/api/v1/nodes", f"node{number}", status={"capacity": room})
            node = plane.get(path)
            node["metadata"]["labels"] = {"kubernetes.io/hostname": f"node{number}"}
            node["spec"]["taints"] = []
            assert plane.ask("PUT", path, node)[0] == 200
        for number in range(40):
            plane.create("/api/v1/persistentvolumes", f"volume{number}", spec={
                "capacity": {"storage": "8Gi"},
                "accessModes": ["ReadWriteOnce"],
                "hostPath": {"path": f"{image.folder}/volume{number}"},
            })
        self.threads = self.enter_context(ThreadPoolExecutor(20))
        self.callback(self.threads.submit(self.follow).result)
        self.callback(self.ending.set)

    def follow(self):
        runs = {}
        try:
            while not self.ending.wait(0.3):
                pods = [pod for pod in self.plane.get(f"{CORE}/pods")["items"] if "nodeName" in pod["spec"]]
                self.wanted = {pod["metadata"]["uid"] for pod in pods if "deletionTimestamp" not in pod["metadata"]}
                for pod in pods:
                    if pod["metadata"]["uid"] not in runs:
                        runs[pod["metadata"]["uid"]] = self.threads.submit(Pod(self, pod, len(runs) + 2).run)
                self.publish_names()
        finally:
            self.wanted = set()
        for ended in runs.values():
            ended.result()

    def endpoints(self):
        """Yields each ready endpoint with the name of its service."""
        for part in self.plane.get("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices")["items"]:
            for endpoint in part["endpoints"] or ():
                if endpoint["conditions"]["ready"]:
                    yield part["metadata"]["labels"]["kubernetes.io/service-name"], endpoint

    def publish_names(self):
        lines = ["127.0.0.1 localhost"]
        for service, endpoint in self.endpoints():
            name = f"{service}.default.svc"
            if "hostname" in endpoint:
                name = f"{endpoint['hostname']}.{name}.cluster.local"
            lines.append(f"{endpoint['addresses'][0]} {name}")
        self.dns_history.append((now := time.monotonic(), lines))
        while self.dns_history[0][0] < now - self.dns_lag:
            self.dns_history.popleft()
        _, lines = self.dns_history[0]
        # The file is mounted, so it can't be replaced. With a fixed length no reader finds it empty.
        with open(self.hosts, "r+", encoding="utf-8") as file:
            file.write("\n".join(lines).ljust(4096, "\n"))

    def folder_of(self, claim):
        return f"{self.image.folder}/{self.plane.get(f'{CORE}/persistentvolumeclaims/{claim}')['spec']['volumeName']}"


class Pod:
    def __init__(self, nodes, pod, number):
        self.nodes = nodes
        self.plane = nodes.plane
        self.spec = pod["spec"]
        self.metadata = pod["metadata"]
        self.name = pod["metadata"]["name"]
        self.uid = pod["metadata"]["uid"]
        self.path = f"{CORE}/pods/{self.name}"
        self.network = f"pod{number}"
        self.address = f"10.1.0.{number}"
        self.reported = None

    def is_wanted(self):
        return self.uid in self.nodes.wanted

    def run(self):
        run("ip", "netns", "add", self.network)
        run("ip", "link", "add", self.network, "type", "veth", "peer", "name", "eth0", "netns", self.network)
        run("ip", "link", "set", self.network, "master", "pods", "up")
        inside = f"address add {self.address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n"
        run("ip", "-netns", self.network, "-batch", "-", text=inside)
        volumes = {volume["name"]: self.make_volume(volume) for volume in self.spec["volumes"]}
        (main,) = self.spec["containers"]
        containers = [*self.spec.get("initContainers", ()), main]
        policy = self.spec["restartPolicy"]
        while self.is_wanted():
            variables = self.variables(containers[0])
            if variables is None:
                # A kubelet waits for a required ConfigMap. `helm uninstall` can delete one before the pod.
                time.sleep(0.3)
                continue
            succeeded = self.run_container(containers[0], variables, volumes) == 0
            if succeeded and containers[0] is not main:
                # A kubelet never reruns an init container that has succeeded.
                del containers[0]
                continue
            if policy == "Never" or (policy == "OnFailure" and succeeded):
                self.report("Succeeded" if succeeded else "Failed", ready=False)
                break
            self.report("Running", ready=False)
            time.sleep(2)
        while self.is_wanted():
            time.sleep(0.3)
        run("ip", "netns", "delete", self.network)
        self.plane.ask("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def make_volume(self, volume):
        folder = f"{self.nodes.image.folder}/{self.network}-{volume['name']}"
        if claim := volume.get("persistentVolumeClaim"):
            folder = self.nodes.folder_of(claim["claimName"])
        os.makedirs(folder, exist_ok=True)
        os.chown(folder, 0, self.spec["securityContext"]["fsGroup"])
        os.chmod(folder, 0o2775)
        if secret := volume.get("secret"):
            for name, contents in self.secret(secret["secretName"]).items():
                write(f"{folder}/{name}", contents.encode())
                os.chmod(f"{folder}/{name}", secret["defaultMode"])
        return folder

    def secret(self, name):
        data = self.plane.get(f"{CORE}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def variables(self, container):
        """Returns None if a required ConfigMap is missing. As with a kubelet, each start rereads the sources."""
        found = {}
        for source in container.get("envFrom", ()):
            if "secretRef" in source:
                found.update(self.secret(source["secretRef"]["name"]))
                continue
            status, body = self.plane.ask("GET", f"{CORE}/configmaps/{source['configMapRef']['name']}")
            if status != 404:
                found.update(json.loads(body)["data"])
            elif not source["configMapRef"].get("optional"):
                return None
        for variable in container.get("env", ()):
            found[variable["name"]] = variable["value"] if "value" in variable else self.resolve(variable["valueFrom"])
        return found

    def resolve(self, source):
        if reference := source.get("secretKeyRef"):
            return self.secret(reference["name"])[reference["key"]]
        field, key = re.fullmatch(r"metadata\.(\w+)(?:\['(.*)'\])?", source["fieldRef"]["fieldPath"]).groups()
        return self.metadata[field][key] if key else self.metadata[field]

    def run_container(self, container, variables, volumes):
        """Returns the exit code."""
        context = self.spec["securityContext"]
        mounts = self.nodes.images[container["image"]] + [
            images.bind(volumes[mount["name"]], mount["mountPath"], mount.get("readOnly"))
            for mount in container["volumeMounts"]
        ]
        probe = container.get("readinessProbe", {}).get("httpGet")
        with self.nodes.image.container(
            f"{self.nodes.image.folder}/{self.name}.out",
            {"uid": context["runAsUser"], "gid": context.get("runAsGroup", 0), "additionalGids": [context["fsGroup"]]},
            command=[re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], word) for word in container["command"]],
            variables=[f"{name}={value}" for name, value in variables.items()],
            mounts=[*mounts, images.bind(self.nodes.hosts, "/etc/hosts", read_only=True)],
            network=f"/run/netns/{self.network}",
            read_only=container["securityContext"].get("readOnlyRootFilesystem", False),
        ) as process:
            delayed = container if self.nodes.dns_lag else {}
            first_probe = time.monotonic() + delayed.get("readinessProbe", {}).get("initialDelaySeconds", 0)
            while self.is_wanted() and process.poll() is None:
                ready = not probe or page(self.address, container, probe["port"], probe["path"]) is not None
                self.report("Running", ready and time.monotonic() >= first_probe)
                time.sleep(0.5)
            if "lifecycle" in delayed and process.poll() is None:
                time.sleep(delayed["lifecycle"]["preStop"]["sleep"]["seconds"])
        return process.returncode

    def report(self, phase, ready):
        if self.reported == (phase, ready) or not self.is_wanted():
            return
        self.reported = (phase, ready)
        pod = self.plane.get(self.path)
        conditions = [{"type": "PodScheduled", "status": "True"}, {"type": "Ready", "status": str(ready)}]
        pod["status"].update(phase=phase, podIP=self.address, conditions=conditions)
        status, answer = self.plane.ask("PUT", f"{self.path}/status", pod)
        # A controller may delete the pod between the read and the write, before `follow` has noticed.
        if status != 200:
            until(f"the deletion of {self.name} to explain {answer}", lambda: not self.is_wanted())
