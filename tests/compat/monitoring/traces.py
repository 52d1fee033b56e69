"""Compares the spans that a server sends to a collector with those of etcd, and tries OpenTelemetry's variables and a
collector that refuses spans.
"""

import concurrent.futures
import os
import pathlib
import queue
import subprocess
import tempfile
import time
from unittest import mock

from harness import cases, servers
from harness.certificates import CLIENT, SERVER, Authority
from harness.clusters import field, import_grpc
from harness.waiting import PATIENCE

TRACES = os.path.join(servers.ORACLES, "bin", "traces")


def traced(binary, address):
    """Starts a server that records each request."""
    return servers.Server(
        binary, "--enable-distributed-tracing", f"--distributed-tracing-address={address}",
        "--distributed-tracing-service-name=a service", "--distributed-tracing-instance-id=this",
        "--distributed-tracing-sampling-rate=1000000",
    )  # fmt: skip


def expect(holds, *shown):
    assert holds, " ".join(map(str, shown))


def check_rejections(binary, folder):
    """A collector with TLS wants a key, refuses one batch for good and one for two seconds, and takes a part of the last one."""
    grpc, batches, secret = import_grpc(), queue.Queue(), "s3cr3t-key"
    in_two_seconds = field(3, field(1, b"type.googleapis.com/google.rpc.RetryInfo") + field(2, field(1, field(1, 2))))
    delays = [(("grpc-status-details-bin", in_two_seconds),)]

    def export(request, context):
        kinds = [kind for kind in ("Put", "DeleteRange") if f"KV/{kind}".encode() in request]
        if kinds:
            batches.put((kinds, time.monotonic(), request, dict(context.invocation_metadata())))
        if "Put" in kinds:
            context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, f"too large for {secret}")
        if kinds and delays:
            context.set_trailing_metadata(delays.pop())
            context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "later")
        return field(1, field(1, 1) + field(2, b"too old")) if kinds else b""

    ca = Authority(folder, "ca")
    certificate, key, authority = (pathlib.Path(file).read_bytes() for file in (*ca.issue("server", SERVER), ca.certificate))
    collector = grpc.server(concurrent.futures.ThreadPoolExecutor(1))
    handlers = {"Export": grpc.unary_unary_rpc_method_handler(export)}
    collector.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("opentelemetry.proto.collector.trace.v1.TraceService", handlers)])
    port = collector.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, certificate)], authority, True))
    collector.start()
    names = ("HEADERS", "CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY")
    values = (f"Authorization=Bearer%20{secret},{secret}", ca.certificate, *ca.issue("client", CLIENT))
    variables = {f"OTEL_EXPORTER_OTLP_{name}": value for name, value in zip(names, values)}
    with mock.patch.dict(os.environ, variables, OTEL_RESOURCE_ATTRIBUTES="pod=p%207"), traced(binary, f"dns:///127.0.0.1:{port}") as server:
        ctl = [servers.ETCDCTL, "--endpoints", server.endpoint, f"--command-timeout={PATIENCE}s"]
        subprocess.run([*ctl, "put", "k", "v"], stdout=subprocess.DEVNULL, check=True)
        _, _, request, metadata = batches.get(timeout=PATIENCE)
        expect(metadata.get("authorization") == f"Bearer {secret}" and b"p 7" in request, metadata, request)
        subprocess.run([*ctl, "del", "k"], stdout=subprocess.DEVNULL, check=True)
        first, second = (batches.get(timeout=PATIENCE)[:2] for _ in range(2))
        expect(first[0] == second[0] == ["DeleteRange"] and second[1] - first[1] >= 2, "after the refusal came", first, second)
        server.terminate()
        server.process.wait(PATIENCE)
        log = pathlib.Path(server.folder, "log").read_text(encoding="utf-8")
    collector.stop(0)
    wanted = ("too large for [hidden]", "too old", "entry 2 of OTEL_EXPORTER_OTLP_HEADERS")
    expect(all(text in log for text in wanted) and secret not in log and "too many" not in log, log)


def rejections(options):
    with tempfile.TemporaryDirectory() as directory:
        check_rejections(options.server, directory)


def spans(options):
    collectors = [f"127.0.0.1:{servers.free_port()}" for _ in range(2)]
    with traced(servers.ETCD, collectors[0]) as oracle, traced(options.server, collectors[1]) as server:
        command = [TRACES, "-a", oracle.endpoint, "-a-spans", collectors[0]]
        command += ["-b", server.endpoint, "-b-spans", collectors[1], *["-show"] * options.show]
        done = subprocess.run(command, timeout=2 * PATIENCE, check=False)
        assert not done.returncode, f"the comparison has failed. The server's log:\n{server.log()}"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--show", action="store_true", help="print all spans")
    options = parser.parse_args()
    cases.run(options, (rejections, spans), options)


if __name__ == "__main__":
    main()
