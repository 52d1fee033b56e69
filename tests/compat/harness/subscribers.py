"""Programs that watch prefixes with real client libraries, each used as its README shows.

None of them opens a watch again. They need `scripts/fetch-oracles etcd3 watch_clients`.
"""

import contextlib
import os
import pathlib
import socket
import sys

from harness import servers
from harness.waiting import until

NODE = """
const { Etcd3 } = require('etcd3');
const [hosts, username, password, ...prefixes] = process.argv.slice(1);
const client = new Etcd3({ hosts, auth: { username, password } });
(async () => {
  for (const prefix of prefixes) {
    const watcher = await client.watch().prefix(prefix).create();
    watcher.on('put', kv => console.log(kv.key.toString())).on('error', error => console.log('Error:', error.message));
  }
})();
"""
PYTHON = """
import os, sys, threading
address, user, password, *prefixes = sys.argv[1:]
host, port = address.split(":")
def follow(keys):
    def run():
        try:
            for key in keys:
                os.write(1, key + b"\\n")
        except Exception as error:
            os.write(1, f"Error: {error!r}\\n".encode())
    threading.Thread(target=run).start()
"""
PYTHON_ETCD3 = """
import etcd3
client = etcd3.client(host, int(port), user=user, password=password)
# grpcio rejects call credentials without TLS. The token is in the metadata, too.
client.call_credentials = client.watcher._credentials = None
for prefix in prefixes:
    follow(event.key for event in client.watch_prefix(prefix)[0])
threading.Event().wait()
"""
ETCD3GW = """
import etcd3gw
client = etcd3gw.client(host, int(port), api_path="/v3/")
login = client.post(client.get_url("/auth/authenticate"), json={"name": user, "password": password})
client.session.headers["Authorization"] = login["token"]
for prefix in prefixes:
    follow(event["kv"]["key"] for event in client.watch_prefix(prefix)[0])
threading.Event().wait()
"""


def is_listening(address):
    host, _, port = address.partition(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


class Subscriber:
    """`process` holds the watches on the member. The output has a line for each key, and `Error:` if a watch has ended."""

    def __init__(self, name, process, output):
        self.name, self.process, self.output = name, process, output

    def has(self, *keys):
        return set(keys) <= set(self.output.read_text().splitlines())

    def has_failed(self):
        return "Error:" in self.output.read_text()


class Subscribers(contextlib.ExitStack):
    """Starts programs that watch all prefixes on a member, and kills them at the end of `with`."""

    def __init__(self, member, user, password, prefixes):
        super().__init__()
        self.member, self.user, self.password, self.prefixes = member, user, password, prefixes
        self.proxy_address = f"127.0.0.1:{servers.free_port()}"

    def start(self, name, command, *libraries):
        path = pathlib.Path(self.member.folder, f"{name}.out")
        search = os.pathsep.join(os.path.join(servers.ORACLES, library) for library in libraries)
        environment = {**os.environ, "PYTHONPATH": search, "NODE_PATH": search}
        with path.open("ab") as output:
            process = servers.popen(command, stdout=output, stderr=output, cwd=self.member.folder, env=environment)
        self.callback(process.wait)
        self.callback(process.kill)
        return Subscriber(name, process, path)

    def behind_proxy(self):
        """Starts etcd's grpc-proxy, and an etcdctl for each prefix."""
        address = self.proxy_address
        addresses = f"--endpoints={self.member.endpoint}", f"--listen-addr={address}", f"--advertise-client-url={address}"
        proxy = self.start("proxy-log", [servers.ETCD, "grpc-proxy", "start", *addresses])
        until("the proxy", lambda: is_listening(address))
        clients = [self.through_proxy("grpc-proxy", self.user, prefix) for prefix in self.prefixes]
        return Subscriber("grpc-proxy", proxy.process, clients[0].output)

    def through_proxy(self, name, user, prefix):
        login = [f"--user={user}:{self.password}"] if user else []
        flags = f"--endpoints={self.proxy_address}", "--dial-timeout=60s", *login
        return self.start(name, [servers.ETCDCTL, *flags, "watch", "--prefix", prefix])

    def of_all_kinds(self):
        arguments = self.member.endpoint, self.user, self.password, *self.prefixes
        node = os.path.join(servers.ORACLES, "watch-clients", "node")
        return [
            self.start("npm etcd3", [node, "-e", NODE, *arguments], "watch-clients/node_modules"),
            self.start("python-etcd3", [sys.executable, "-c", PYTHON + PYTHON_ETCD3, *arguments], "etcd3", "etcd3/needs"),
            self.start("etcd3gw", [sys.executable, "-c", PYTHON + ETCD3GW, *arguments], "watch-clients/python"),
            self.behind_proxy(),
        ]
