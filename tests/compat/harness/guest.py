"""A Kubernetes node with a real kubelet in an emulated guest, for a test that `images.isolate` has isolated.

A kubelet changes kernel-wide settings, so it must never run on the host's kernel. The control plane and CoreDNS run
outside the guest, where they are much faster.
"""

import base64
import contextlib
import os
import platform
import shutil
import socket
import subprocess

from harness import servers
from harness.backups import own_environment, read, write
from harness.client import run
from harness.waiting import until

FILES = f"{servers.ORACLES}/kubelet"
HOST, GUEST = "10.77.0.1", "10.77.0.2"
PODS, SERVICES = "10.78.0.0/24", "10.0.0.0/24"
DNS_CACHE_SECONDS = 30
REQUIREMENTS = "root on x86-64 Debian, and /dev/net/tun"
KERNEL_FLAGS = (
    "root=/dev/nvme0n1 rw rootwait console=ttyS0 loglevel=1 "
    # These speed up emulation. With address randomization, QEMU would translate a binary again each time it starts.
    "norandmaps nokaslr mitigations=off init_on_alloc=0 nowatchdog no_timer_check tsc=reliable cryptomgr.notests "
    "audit=0 lsm=capability "
    # With high-resolution timers, the Go runtime's microsecond sleeps keep the emulated CPU busy.
    "highres=off"
)


def is_supported():
    is_debian = shutil.which("apt-get") and platform.freedesktop_os_release()["ID"] == "debian"
    return is_debian and os.geteuid() == 0 and platform.machine() == "x86_64" and os.path.exists("/dev/net/tun")


def shell(script, stdin=b""):
    """Runs a script as root in the guest, and returns its output."""
    with socket.create_connection((GUEST, 23), 5) as connection:
        connection.settimeout(600)
        connection.sendall(base64.b64encode(f"set -e; {script}".encode()) + b"\n" + stdin)
        connection.shutdown(socket.SHUT_WR)
        output = connection.makefile("rb").read()
    assert output.endswith(b"  0"), f"{script}\n{output.decode(errors='replace')}"
    return output[:-3]


def has_booted():
    with contextlib.suppress(OSError):
        return shell("echo up")
    return False


class Guest(contextlib.ExitStack):
    """The node `guest`, with the release's image and local volumes. Writes to its disk are discarded."""

    def __init__(self, plane, image):
        super().__init__()
        self.plane = plane
        self.image = image
        self.boot()
        self.start_dns()
        self.start_kubelet()
        self.create_volumes(12)
        self.push(self.save_logs)

    def spawn(self, name, *command):
        with open(f"{self.image.folder}/{name}.out", "wb") as log:
            process = servers.popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=own_environment())
        self.enter_context(process)
        self.callback(process.kill)

    def kubectl(self, *arguments):
        flags = (f"--kubeconfig={self.plane.config}", f"--cache-dir={self.image.folder}/cache")
        return run(f"{servers.ORACLES}/helm/bin/kubectl", *flags, *arguments)

    def boot(self):
        run("ip", "tuntap", "add", "tap0", "mode", "tap")
        run("ip", "address", "add", f"{HOST}/24", "dev", "tap0")
        run("ip", "link", "set", "tap0", "up")
        for network in (PODS, SERVICES):
            run("ip", "route", "add", network, "via", GUEST)
        self.spawn(
            "console", "qemu-system-x86_64", "-accel", "tcg", "-cpu", "Westmere", "-m", "2560", "-nodefaults",
            "-display", "none", "-serial", "stdio", "-kernel", f"{FILES}/vmlinuz", "-append", KERNEL_FLAGS,
            "-drive", f"file={FILES}/disk,format=raw,if=none,id=disk,snapshot=on", "-device", "nvme,drive=disk,serial=1",
            "-netdev", "tap,id=net,ifname=tap0,script=no,downscript=no", "-device", "virtio-net-pci,netdev=net,romfile=",
        )
        until("the guest to boot", has_booted, 300)

    def start_dns(self):
        """Serves the pods and the test itself. Both records and NXDOMAIN are cached, and nothing is forwarded."""
        folder = self.image.folder
        write(f"{folder}/Corefile", f""".:53 {{
            bind {HOST}
            kubernetes cluster.local in-addr.arpa {{
                kubeconfig {self.plane.config} test
                ttl {DNS_CACHE_SECONDS}
            }}
            cache {DNS_CACHE_SECONDS}
        }}""".encode())
        self.spawn("coredns", f"{FILES}/dns/bin/coredns", "-conf", f"{folder}/Corefile")
        write(f"{folder}/resolv.conf", f"nameserver {HOST}\nsearch cluster.local\noptions ndots:3\n".encode())
        run("mount", "--bind", f"{folder}/resolv.conf", "/etc/resolv.conf")

    def start_kubelet(self):
        shell("cat >/etc/kubeconfig", self.kubectl("config", "view", "--flatten").encode())
        shell("cat >/images/etchd.tar", read(self.image.archive))
        shell("""systemctl start containerd
            for image in /images/*; do ctr --namespace k8s.io images import $image; done
            systemctl start kubelet kube-proxy""")
        for condition in ("create", "condition=Ready"):
            self.kubectl("wait", "node/guest", f"--for={condition}", "--timeout=2m")
        # The node lifecycle controller would do this, but would also mark pods unready whenever the emulator lags.
        self.kubectl("taint", "node", "guest", "node.kubernetes.io/not-ready-")

    def create_volumes(self, count):
        shell(f"mkdir -p /volumes/{{1..{count}}}")
        any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        for number in range(1, count + 1):
            self.plane.create("/api/v1/persistentvolumes", f"volume{number}", spec={
                "capacity": {"storage": "8Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": f"/volumes/{number}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
            })

    def save_logs(self, failure, *_):
        if failure:
            write(f"{self.image.folder}/pods.out", self.kubectl("get", "pods").encode())
            write(f"{self.image.folder}/kubelet.out", shell("journalctl --unit=kubelet --lines=20"))
            for log in shell("find /var/log/containers -xtype f").decode().split():
                write(f"{self.image.folder}/{os.path.basename(log)}.out", shell(f"tail {log} || true"))
