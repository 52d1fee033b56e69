"""etcd's protobuf messages, compiled from the schema.

This module needs the oracles, so import it with `lazy`: a script has to list its cases without them.
"""

import importlib
import os
import sys
import tempfile

from harness import clusters, servers

grpc = clusters.import_grpc()
json_format = importlib.import_module("google.protobuf.json_format")


def load_messages():
    """Returns the modules of the requests and of the keys."""
    with tempfile.TemporaryDirectory() as directory:
        schema = os.path.join(servers.ROOT, "schema", "etcd")
        files = ("rpc.proto", "kv.proto", "auth.proto")
        protoc = importlib.import_module("grpc_tools.protoc")
        if protoc.main(["protoc", f"-I{schema}", f"--python_out={directory}", *files]):
            raise RuntimeError("the schema can't be compiled")

        sys.path.insert(0, directory)
        return importlib.import_module("rpc_pb2"), importlib.import_module("kv_pb2")


rpc, mvcc = load_messages()
