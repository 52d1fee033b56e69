"""A client for the JSON gateway, for tests that cannot afford an etcdctl process per request."""

import base64
import http.client
import json
import urllib.error

from harness.waiting import PATIENCE, until

NO_RESPONSE = "the member has accepted the connection, but has not responded"


class RequestError(Exception):
    """The server is unreachable, or returned an error."""


def encode(text):
    return base64.b64encode(text.encode()).decode()


def error_of(member, path, seconds=PATIENCE, **request):
    """Returns the error message of a request, NO_RESPONSE, or None after a success. Raises if the member is down."""
    try:
        member.open(f"/v3/{path}", json.dumps(request).encode(), seconds).close()
    except urllib.error.HTTPError as response:
        with response:
            return json.load(response)["message"]
    except OSError as error:
        # urllib wraps a timeout in the TLS handshake.
        cause = error.reason if isinstance(error, urllib.error.URLError) else error
        if not isinstance(cause, TimeoutError):
            raise
        return NO_RESPONSE
    return None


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

        def outcome():
            return "exited" if process.poll() is not None else self.is_ready() and "ready"

        return until("the server to serve or to exit", outcome, pause=0.01) == "ready"
