"""Measures write availability during a `helm upgrade`."""

import base64
import collections
import contextlib
import functools
import http.client
import itertools
import json
import random
import time
from concurrent.futures import ThreadPoolExecutor

from harness.helm import ROLLOUT, UPGRADE
from harness.waiting import until


def put(address, key, tls):
    """Returns the outcome of one put. Each uses a new connection, to exercise the Service's current endpoints."""
    connect = functools.partial(http.client.HTTPSConnection, context=tls) if tls else http.client.HTTPConnection
    try:
        with contextlib.closing(connect(address, 2379, timeout=5)) as connection:
            connection.request("POST", "/v3/kv/put", json.dumps({"key": base64.b64encode(key.encode()).decode()}))
            return connection.getresponse().status
    except (OSError, http.client.HTTPException) as error:
        return type(error).__name__


def ready_member(user):
    addresses = [it["addresses"][0] for service, it in user.nodes.endpoints() if service == "etchd"]
    # Nothing listens on loopback, which refuses the connection like a Service without endpoints.
    return random.choice(addresses or ["127.0.0.1"])


def upgrade_while_writing(user, values, pick_address, tls=None, interval=0.2, command=UPGRADE):
    """Returns the longest gap between acknowledged puts, and a count of their outcomes."""
    old_addresses = {pod["status"]["podIP"] for pod in user.pods("member")}
    acknowledged, outcomes = [time.monotonic()], []

    def write(address, key):
        outcomes.append(outcome := put(address, key, tls))
        if outcome == 200:
            user.keys.add(key)
            acknowledged.append(time.monotonic())

    with ThreadPoolExecutor(16) as threads:
        upgrade = threads.submit(user.run, f"{command} --set {values}; {ROLLOUT}")
        while not upgrade.done():
            threads.submit(write, pick_address(), f"key{time.monotonic_ns()}")
            time.sleep(interval)
        upgrade.result()
    pause = max(b - a for a, b in itertools.pairwise([*sorted(acknowledged), time.monotonic()]))
    counts = collections.Counter(outcomes)
    print(f"chart: with {values}, writes paused for {pause:.1f} s: {dict(counts)}")
    assert not old_addresses & {pod["status"]["podIP"] for pod in user.pods("member")}
    return pause, counts


def await_dns(user):
    until("all members to resolve", lambda: not user.attempt("etcdctl endpoint health --cluster").returncode, 120)
