"""Starts servers with TLS, and connects to them with clients of OpenSSL."""

import os
import socket
import ssl
import subprocess

from harness import servers
from harness.certificates import CLIENT, SERVER, Authority, join
from harness.waiting import PATIENCE


class Files:
    """All certificates of a run, in one folder."""

    def __init__(self, folder):
        self.folder = folder
        self.ca = Authority(folder, "ca")
        self.server = self.ca.issue("server", SERVER)
        self.client = self.ca.issue("root", CLIENT)
        self.crl = self.ca.revoke()
        join(self.path("trusted.pem"), self.ca.certificate)

    def path(self, name):
        return os.path.join(self.folder, name)


class Tls(servers.Server):
    """A server that uses TLS at `address`, and no TLS at `endpoint`."""

    def __init__(self, binary, files, *extra, client_auth=True):
        self.address = f"127.0.0.1:{servers.free_port()}"
        flags = ["--cert-file", files.server[0], "--key-file", files.server[1]]
        if client_auth:
            flags += ["--trusted-ca-file", files.path("trusted.pem"), "--client-cert-auth"]
        super().__init__(binary, *flags, *extra, urls=(f"https://{self.address}",))
        self.files = files

    def ctl(self, *arguments, certificate=None, text=None, address=None):
        shown = ["--cert", certificate[0], "--key", certificate[1]] if certificate else []
        command = [servers.ETCDCTL, "--endpoints", f"https://{address or self.address}", "--cacert", self.files.ca.certificate]
        return subprocess.run(
            # A login with a password takes long on a busy machine.
            [*command, *(f"--{what}-timeout={30 if certificate else 3}s" for what in ("dial", "command")), *shown, *arguments],
            capture_output=True, text=True, input=text, check=False,
        )

    def visit(self, certificate=None, version=None, session=None, context=None, path="/version"):
        """Connects a client, and returns "ok" or how it was rejected. With OpenSSL the client can show any certificate."""
        context = context or client_context(certificate, version)
        try:
            with socket.create_connection(self.address.split(":"), PATIENCE) as plain:
                with context.wrap_socket(plain, session=session) as client:
                    client.sendall(f"GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
                    answer = b""
                    while b"\r\n\r\n" not in answer and (more := client.recv(65536)):
                        answer += more
                    self.session, self.reused, self.cipher = client.session, client.session_reused, client.cipher()
                    self.shown = ssl.DER_cert_to_PEM_cert(client.getpeercert(binary_form=True))
                    return "ok" if b" 200 " in answer[:20] else answer[:20].decode(errors="replace") or "closed"
        except ssl.SSLError as error:
            return (error.reason or str(error)).lower().replace("_", " ")
        except (TimeoutError, ConnectionRefusedError):
            # A server that hangs or is gone has rejected nobody.
            raise
        except OSError:
            return "closed"

    def admits(self, *arguments, **more):
        """Returns whether `visit` succeeds. Only a live server that ends the connection has rejected the client."""
        result = self.visit(*arguments, **more)
        assert not result.startswith("HTTP/"), f"{self.binary} neither serves nor rejects the client: {result}"
        assert self.process.poll() is None, f"{self.binary} has exited:\n{self.log()}"
        return result == "ok"


def client_context(certificate=None, version=None, alpn=()):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    # Otherwise OpenSSL would not show weak certificates.
    context.set_ciphers("ALL:@SECLEVEL=0")
    if alpn:
        context.set_alpn_protocols(alpn)
    if version:
        context.minimum_version = context.maximum_version = version
    if certificate:
        context.load_cert_chain(*certificate)
    return context
