"""Runs the released kube-apiserver, with its controllers and its scheduler. By default, all use only loopback."""

import base64
import contextlib
import functools
import http.client
import json
import os
import ssl
import subprocess

from harness import servers
from harness.backups import own_environment, read, write
from harness.waiting import until

PROGRAMS = os.path.join(servers.ORACLES, "control-plane", "bin")


class ControlPlane(contextlib.ExitStack):
    """It has the users `admin`, who may do everything, and `guest`. Secrets and persistent volumes are encrypted."""

    def __init__(self, folder, url, prefix, protects_volumes=False, address="127.0.0.1"):
        super().__init__()
        self.folder, self.port = folder, servers.free_port()
        self.address = address
        self.tokens = {user: os.urandom(16).hex() for user in ("admin", "guest")}
        self.authority, key = f"{folder}/apiserver.crt", f"{folder}/accounts.key"
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], capture_output=True, check=True)
        write(f"{folder}/tokens", "{admin},admin,1,system:masters\n{guest},guest,2\n".format(**self.tokens).encode())
        provider = {"aescbc": {"keys": [{"name": "one", "secret": base64.b64encode(os.urandom(32)).decode()}]}}
        encryption = self.file(
            "EncryptionConfiguration", apiVersion="apiserver.config.k8s.io/v1",
            resources=[{"resources": ["secrets", "persistentvolumes"], "providers": [provider]}],
        )
        self.process = self.enter_context(self.running(
            "kube-apiserver", f"--etcd-servers={url}", f"--etcd-prefix={prefix}", f"--cert-dir={folder}",
            f"--bind-address={address}", f"--advertise-address={address}", "--endpoint-reconciler-type=none",
            f"--secure-port={self.port}", "--permit-address-sharing", "--service-cluster-ip-range=10.0.0.0/24",
            f"--token-auth-file={folder}/tokens", "--authorization-mode=RBAC", "--service-account-issuer=test",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
            f"--encryption-provider-config={encryption}", "--kubelet-preferred-address-types=InternalIP",
            *(() if protects_volumes else ("--disable-admission-plugins=StorageObjectInUseProtection",)),
        ))

    def file(self, kind, **fields):
        write(f"{self.folder}/{kind}", json.dumps({"kind": kind, **fields}).encode())
        return f"{self.folder}/{kind}"

    @contextlib.contextmanager
    def running(self, program, *flags):
        with open(f"{self.folder}/{program}.log", "wb") as log:
            process = servers.popen([f"{PROGRAMS}/{program}", *flags], stdout=log, stderr=log, env=own_environment())
        try:
            yield process
        except Exception:
            print(f"== {program}\n{read(log.name)[-3000:].decode(errors='replace')}")
            raise
        finally:
            process.kill()
            process.wait()

    @functools.cached_property
    def config(self):
        """The file with which a program of Kubernetes acts as `admin`."""
        cluster = {"server": f"https://{self.address}:{self.port}", "certificate-authority": self.authority}
        return self.file(
            "Config", apiVersion="v1", clusters=[{"name": "test", "cluster": cluster}],
            users=[{"name": "admin", "user": {"token": self.tokens["admin"]}}],
            contexts=[{"name": "test", "context": {"cluster": "test", "user": "admin"}}], **{"current-context": "test"},
        )

    def controller(self, names="namespace"):
        """Runs these controllers during a `with`."""
        flags = (f"--controllers={names}", "--leader-elect=false", "--secure-port=0")
        return self.running("kube-controller-manager", f"--kubeconfig={self.config}", *flags)

    def scheduler(self):
        return self.running("kube-scheduler", f"--kubeconfig={self.config}", "--leader-elect=false", "--secure-port=0")

    def connect(self):
        context = ssl.create_default_context(cafile=self.authority)
        return http.client.HTTPSConnection(self.address, self.port, context=context, timeout=30)

    def ask(self, method, path, body=None, user="admin"):
        """Returns the status and the body of an answer. The status is 0 if there is none."""
        headers = {"Authorization": f"Bearer {self.tokens[user]}", "Content-Type": "application/json"}
        try:
            with contextlib.closing(self.connect()) as connection:
                connection.request(method, path, body and json.dumps(body), headers)
                answer = connection.getresponse()
                return answer.status, answer.read()
        except OSError:
            return 0, b""

    def await_status(self, status, path, user="admin"):
        until(f"the status {status} of {path}", lambda: self.ask("GET", path, user=user)[0] == status)

    def create(self, path, name, **fields):
        """Returns the path of the new object."""
        self.await_status(200, path)
        status, answer = self.ask("POST", path, {"metadata": {"name": name}, **fields})
        assert status == 201, answer
        return f"{path}/{name}"

    def get(self, path):
        """Returns an object without its revision."""
        status, answer = self.ask("GET", path)
        assert status == 200, answer
        found = json.loads(answer)
        del found["metadata"]["resourceVersion"]
        return found
