"""Connects with mTLS, logs in, watches, takes a lease and a lock, and leaves, over and over on eight shards.

It prints the member's resident memory over time, which has to level off.
"""

import pathlib
import queue
import re
import statistics
import time

from harness import cases
from harness.clusters import Cluster, field
from harness.waiting import PATIENCE

FLAGS = ["--shards=8", "--bcrypt-cost=4", "--auto-compaction-mode=periodic", "--auto-compaction-retention=1m"]
CYCLES_PER_SECOND = 10
SAMPLES = 24
# Connections overlap, because a new one goes to the shard with the fewest.
OPEN_AT_ONCE = 12


def cycle(channel, number):
    def call(method, message, token=()):
        return channel.unary_unary(method)(message, PATIENCE, token)

    login = call("/etcdserverpb.Auth/Authenticate", field(1, b"root") + field(2, b"secret"))
    token = [("token", re.search(rb"[A-Za-z]{16}\.\d+$", login)[0].decode())]
    name, requests = b"service/%d" % number, queue.SimpleQueue()
    requests.put(field(1, field(1, name)))
    events = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter(requests.get, None), PATIENCE, token)
    next(events)

    call("/etcdserverpb.Lease/LeaseGrant", field(1, 60) + field(2, number), token)
    call("/v3lockpb.Lock/Lock", field(1, name + b"/lock") + field(2, number), token)
    call("/etcdserverpb.KV/Put", field(1, name) + field(2, bytes(200)) + field(3, number), token)
    next(events)
    call("/etcdserverpb.Lease/LeaseRevoke", field(1, number), token)
    requests.put(None)
    events.cancel()


def levels_off(options):
    with Cluster(options.server, flags=FLAGS, secure=True) as cluster:
        for words in ("user add root:secret", "user grant-role root root", "auth enable"):
            cluster.ctl(*words.split())
        [member], channels, sizes, began = cluster.members, [], [], time.monotonic()
        cycles = options.minutes * 60 * CYCLES_PER_SECOND

        for number in range(1, cycles + 1):
            channels.append(member.channel([("grpc.use_local_subchannel_pool", 1)]))
            cycle(channels[-1], number)
            if len(channels) > OPEN_AT_ONCE:
                channels.pop(0).close()
            if number % (cycles // SAMPLES) == 0:
                status = pathlib.Path(f"/proc/{member.process.pid}/status").read_text()
                sizes.append(int(re.search(r"RssAnon:\s*(\d+)", status)[1]) / 1024)
                print(f"  {(time.monotonic() - began) / 60:5.1f} minutes, {number:6} cycles: {sizes[-1]:.1f} MiB", flush=True)
            time.sleep(max(0, began + number / CYCLES_PER_SECOND - time.monotonic()))

    third, last = statistics.median(sizes[SAMPLES // 2 : -SAMPLES // 4]), statistics.median(sizes[-SAMPLES // 4 :])
    assert last <= 1.05 * third, f"from {third:.1f} MiB in the third quarter to {last:.1f} MiB in the last"
    return f"{last:.1f} MiB"


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--minutes", type=int, default=60)
    options = parser.parse_args()
    cases.run(options, [levels_off], options)


if __name__ == "__main__":
    main()
