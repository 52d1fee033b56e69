"""A client for the JSON gateway, for tests that cannot afford an etcdctl process per request."""

import base64
import http.client
import json
import time

from harness.waiting import PATIENCE



class RequestError(Exception):
    """The server is unreachable, or returned an error."""


def encode(text):
    return base64.b64encode(text.encode()).decode()


class JsonApi:
    def __init__(self, endpoint):
        self.endpoint = endpoint

    def call(self, path, body=None, timeout=PATIENCE):
        connection = http.client.HTTPConnection(self.endpoint, timeout=timeout)
        try:
            connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body))
            response = connection.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise RequestError(f"{path}: {error!r}") from error
        finally:
            connection.close()
        if response.status != 200:
            raise RequestError(f"{path}: {text.decode(errors='replace').strip()[:200]}")
        return json.loads(text)

    def put(self, key, value):
        """Returns the revision."""
        return int(self.call("/v3/kv/put", {"key": encode(key), "value": encode(value)})["header"]["revision"])

    def keys(self):
        """Returns the value and modification revision of every key."""
        found = self.call("/v3/kv/range", {"key": encode("\0"), "range_end": encode("\0")}).get("kvs", [])
        return {
            base64.b64decode(kv["key"]).decode(): (base64.b64decode(kv["value"]).decode(), int(kv["mod_revision"]))
            for kv in found
        }

    def cluster_version(self):
        return self.call("/version", timeout=2)["etcdcluster"]

    def is_ready(self):
        """True once the cluster version is decided and a linearizable read succeeds or only lacks a user."""
        try:
            return self.cluster_version() != "not_decided" and bool(self.call("/v3/kv/range", {"key": "AA=="}, 2))
        except RequestError as error:
            return "user name is empty" in str(error)

    def await_start(self, process):
        """Returns True when the server is ready, and False if it exits first."""
        deadline = time.monotonic() + PATIENCE
        while process.poll() is None:
            if self.is_ready():
                return True
            if time.monotonic() > deadline:
                raise RequestError(f"the server neither serves nor exits within {PATIENCE} s")
            time.sleep(0.01)
        return False
