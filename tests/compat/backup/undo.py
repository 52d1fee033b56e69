"""Deletes keys, and checks that `etchd-backup undo` brings back those that were asked for, and no others.

The case `kubernetes` needs `scripts/fetch-oracles control_plane`.
"""

import contextlib
import datetime
import json
import os
import pty
import re
import select
import subprocess

from backup.continuous import QUICK, check_same, check_says
from harness import servers
from harness.backups import Client, Folder, Run, etcdctl, run_cases
from harness.control_plane import ControlPlane
from harness.waiting import PATIENCE, until
lazy from harness.messages import rpc


@contextlib.contextmanager
def single(options, folder, *flags, server=None):
    """Runs a server, which has the same id each time. Gives a client, its URLs and a place."""
    with servers.Server(server or options.server, *QUICK, *flags) as member:
        urls, place = [f"http://{member.endpoint}"], Folder(options.backup, f"{folder}/place")
        # Previews are remembered there.
        place.environment["HOME"] = folder
        yield Client(urls), urls, place


def fill(client, keys, value=b"former"):
    """Writes keys, and returns the last revision."""
    for first in range(0, len(keys), 128):
        puts = [rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value)) for key in keys[first:first + 128]]
        client.call("KV/Txn", rpc.TxnRequest(success=puts))
    return client.header().revision


def delete(client, prefix):
    return client.call("KV/DeleteRange", rpc.DeleteRangeRequest(key=prefix, range_end=prefix + b"\xff")).header.revision


def written(client, before):
    """Returns the keys that differ from an earlier state."""
    return {key for key, _ in client.state().items() ^ before.items()}


def paste(place, preview, code=0, typed=""):
    """Gives a shell the command that a preview has printed, and returns all that it says."""
    command = preview.splitlines()[-1]
    assert command.isprintable() and "--previewed-at" in command, preview
    done = subprocess.run(
        ["bash", "-c", command], input=typed, capture_output=True, text=True, env=place.environment, timeout=120,
        check=False,
    )
    assert done.returncode == code, done
    return done.stdout + done.stderr


def answer_prompt(place, words, answer, meanwhile=lambda: None):
    """Runs undo in a terminal, and answers its question. Returns the exit code and all that it says."""
    ours, theirs = pty.openpty()
    said = bytearray()

    def hears(text):
        # Reading fails when the program has ended.
        try:
            said.extend(os.read(ours, 65536) if select.select([ours], [], [], 0)[0] else b"")
        except OSError:
            return True
        return text and text in said

    with servers.popen(place.command("undo", *words), stdin=theirs, stdout=theirs, stderr=theirs, env=place.environment) as process:
        try:
            os.close(theirs)
            until("the question", lambda: hears(b"[y/N]"))
            assert process.poll() is None, said.decode()
            meanwhile()
            os.write(ours, answer + b"\n")
            until("the end of undo", lambda: hears(None))
            return process.wait(PATIENCE), said.decode()
        finally:
            process.kill()
            os.close(ours)


def undo(options, folder):
    """Deletes a prefix, finds that in the log, and puts it back."""
    odd, shown = b"/app/\x1b[2J\nput back\r\x07\xff\xc2\x9b", r"/app/\x1b[2J\nput back\r\x07\xff\u{9b}"
    many = [b"/app/many/%03d" % number for number in range(300)]
    values = lambda state: {key: (value, lease) for key, (value, *_, lease) in state.items()}
    is_text = lambda said: all(line.isprintable() for line in said.split("\n"))
    with single(options, folder) as (client, urls, place):
        with Run(place, urls) as running:
            running.await_safe()
            for first in range(0, len(many), 100):
                puts = [rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=key)) for key in many[first:first + 100]]
                client.call("KV/Txn", rpc.TxnRequest(success=puts))
            for lease, key in ((1, b"/app/leased"), (2, b"/app/ended")):
                client.call("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=lease, TTL=1000))
                client.put(key, lease=lease)
            good = [client.put(key, b"former") for key in (odd, b"/app/changed", b"/app/same", b"/outside")][-1]
            former = values(client.state())
            client.call("KV/DeleteRange", rpc.DeleteRangeRequest(key=b"/app/", range_end=b"/z"))
            client.call("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=2))
            for key, value in ((b"/app/changed", b"newer"), (b"/app/same", b"former"), (b"/app/new", b"newer")):
                last = client.put(key, value)
            running.await_safe()

        said = place.ask("log", "--prefix", "/app/")
        events = re.findall(r"^[-\d]+[ T][:.\d]+Z? +(\d+) (PUT|DELETE) +(.*)$", said, re.MULTILINE)
        deleted = [key for revision, kind, key in events if (int(revision), kind) == (good + 1, "DELETE")]
        assert deleted == [shown if key == odd else key.decode() for key in sorted(former) if key != b"/outside"], said
        assert len(events) == 2 * len(deleted) + 3 and is_text(said) and "former" not in said, said

        words = ("--prefix", "/app/", "--revision", str(good), "--endpoints", urls[0], "--include-leased")
        said = place.ask("undo", *words)
        check_says(said, f"put back {shown}", "leave /app/ended (its lease has expired or was revoked)", "leave /app/changed (it has changed")
        check_says(said, "keys to write: 302.", "Nothing was written")
        assert is_text(said) and "/app/same" not in said, said
        assert answer_prompt(place, words, b"")[0] == 0
        assert client.header().revision == last, "a plan that nobody has agreed to was carried out"

        # This key is in the middle of a transaction, whose other keys have to be written.
        raced = many[150]
        code, said = answer_prompt(place, words, b"y", lambda: client.put(raced, b"newer"))
        assert code == 1 and "\x1b[2J" not in said, said
        check_says(said, f"left {raced.decode()} (it has changed since the plan)", "keys written: 301 of 302")
        expected = {key: value for key, value in former.items() if key not in (b"/app/ended", b"/outside")}
        expected[b"/app/new"] = newer = (b"newer", 0)
        check_same("after undo", values(client.state()), {**expected, raced: newer, b"/app/changed": newer})

        check_says(place.ask("undo", *words, "--yes"), "there is nothing to write")
        check_says(place.ask("undo", *words, "--overwrite", "--yes"), "overwrite /app/changed", "keys written: 2 of 2")
        check_same("after --overwrite", values(client.state()), expected)
    return "303 keys are back, and no change was overwritten unseen"


def selection(options, folder):
    """Chooses keys by several prefixes, exclusions and an end, at a server that takes only small requests."""
    with single(options, folder, "--max-request-bytes=262144") as (client, urls, place):
        large = [b"/large/%02d" % number for number in range(30)]
        with Run(place, urls) as running:
            running.await_safe()
            for key in large:
                client.put(key, os.urandom(50_000))
            good = fill(client, [b"/a/1", b"/a/z", b"/a/not/1", b"/b/1", b"/b/not", b"/b/anew", b"/c/1", b"later"])
            end = delete(client, b"/")
            running.await_safe()
            until_time = datetime.datetime.now(datetime.UTC).isoformat()
            running.await_safe()
            delete(client, b"later")
            # More than a page of new keys lies between two former ones.
            fill(client, [b"/b/anew", b"/a/z", *(b"/a/new/%d" % number for number in range(600))], b"newer")
            running.await_safe()
        words, before = ("undo", "--revision", good, "--endpoints", urls[0]), client.state()
        check_says(place.ask(*words, "--yes", "--prefix=/a/", "--prefix=/x/", code=1), "no key that begins with /x/")
        check_says(place.ask(*words, "--prefix=", "--until-revision", good - 1, code=2), "before its start")
        words += tuple(f"--prefix={prefix}" for prefix in ("/b/", "/a/", "/a/1", "/large/", "later"))
        words += ("--exclude=/a/not/", "--exclude=/b/not", "--exclude=/typo", "--overwrite")
        said = place.ask(*words, "--until", until_time)
        check_says(said, f"--until-revision={end}", "--exclude /typo matches no key", "keys to write: 32.")
        check_says(said, "leave later (it was changed or deleted after the range to undo)", "leave /a/z (")
        assert client.state() == before
        paste(place, said)
        assert written(client, before) == {b"/a/1", b"/b/1", *large}
    return "32 keys are back, and no other"


def previews(options, folder):
    """Changes keys between a preview and the command that carries it out."""
    odd = b"/it's $(exit 1)\x1b\xff/"
    with single(options, folder) as (client, urls, place), Run(place, urls) as running:
        running.await_safe()
        keys = shown, again, unseen, gone, later = [odd + b"%d" % number for number in range(5)]
        good = fill(client, keys)
        running.await_safe()
        words = ("undo", "--prefix", os.fsdecode(odd), "--endpoints", urls[0], "--overwrite", "--revision", good)
        for carry_out in (lambda said: paste(place, said, code=1), lambda _: place.ask(*words, "--yes", code=1)):
            fill(client, [shown, again], b"wrong")
            delete(client, gone)
            said = place.ask(*words)
            fill(client, [again, unseen], b"newer")
            delete(client, later)
            before = client.state()
            for _ in range(2):
                check_says(carry_out(said), "have changed since the preview: 3")
                assert written(client, before) == {shown, gone}
            check_says(paste(place, place.ask(*words)), "keys written: 3 of 3")
        client.put(shown, b"wrong")
        check_says(place.ask(*words, "--yes"), "keys written: 1 of 1")

        client.put(shown, b"wrong")
        place.ask(*words)
        client.call("KV/Compact", rpc.CompactionRequest(revision=client.put(unseen, b"newer")))
        check_says(place.ask(*words, "--yes", code=1), "nothing was written", "For a new preview")
        place.environment["XDG_STATE_HOME"] = os.devnull
        check_says(place.ask(*words), "can't be saved")
    return "only what a preview has shown was written"


def strangers(options, folder):
    """Aims at a cluster with another id, and at a twin with the same id and another history."""
    with single(options, folder) as (client, urls, place), Run(place, urls) as running:
        running.await_safe()
        good, own = [client.put(key) for key in (b"outside", b"/app/1")][-1], client.header().cluster_id
        running.await_safe()
    chain = ("--chain", place.list()["spans"][0]["chain"])

    def check_refusal(why, *more):
        before = client.state()
        check_says(place.ask(*words, *more, "--endpoints", urls[0], code=1), why, "--other-cluster")
        assert client.state() == before

    words = ("undo", "--prefix=/app/", "--revision", good, "--yes")
    with single(options, folder, "--initial-cluster-token=other") as (client, urls, _):
        check_refusal(f"the backup is from cluster {own:x}", *chain)
        check_says(place.ask(*words, "--endpoints", urls[0], "--other-cluster"), "keys written: 1 of 1")
    with single(options, folder) as (client, urls, _):
        assert client.header().cluster_id == own
        check_refusal("it has only reached revision 1")
        client.put(b"outside", b"twin")
        client.put(b"/app/1", b"twin")
        last = delete(client, b"/app/")
        check_refusal("/app/1 differs at revision 3")
        client.call("KV/Compact", rpc.CompactionRequest(revision=last))
        check_refusal("outside differs at revision 3")
        check_says(place.ask(*words, "--endpoints", urls[0], *chain), "keys written: 1 of 1")
    return "neither cluster got a key without a flag"


def rights(options, folder):
    """Works as a user who has only two prefixes, and whose password is in no printed command."""
    with single(options, folder) as (client, urls, place):
        with Run(place, urls) as running:
            running.await_safe()
            good = fill(client, [b"/a/1", b"/b/1", b"/c/1"])
            running.await_safe()
        delete(client, b"/")
        grants = [f"role grant-permission app readwrite {prefix} --prefix" for prefix in ("/a/", "/c/")]
        users = ["user add root:x", "user grant-role root root", "user add app:hidden", "user grant-role app app"]
        for step in ("role add app", *grants, *users, "auth enable"):
            etcdctl(urls[0], *step.split())
        words = ("undo", "--prefix=/a/", "--prefix=/c/", "--revision", good, "--endpoints", urls[0])
        for login in (["--user=app", "--password=hidden"], ["--user=other:hidden", "--user=app:hidden"]):
            said = place.ask(*words, *login)
            assert "hidden" not in said, said
        check_says(said, "warning: --user is given more than once")
        check_says(paste(place, said, typed="hidden\n"), "keys written: 2 of 2")
    return "two prefixes are back"


def arguments(options, folder):
    """Repeats --endpoints, and writes spans in several ways."""
    with single(options, folder) as (client, urls, place):
        nobody = f"--endpoints=127.0.0.1:{servers.free_port()}"
        with Run(place, urls, "--keep=7D\r", "--command-timeout= 1 day") as running:
            running.await_safe()
            words = ("undo", "--prefix=", "--revision", client.put(b"key"), "--endpoints", urls[0])
            running.await_safe()
        with Run(place, urls, "--keep=6M") as running:
            running.await_safe()
        # The servers of the first flag may be another cluster, which a script does not mean.
        said = place.ask(*words, nobody, code=1)
        check_says(said, "--endpoints is given more than once", "no server in --endpoints responded")
        for wrong in (("log", "--since=1M ago"), (*words, "--command-timeout=5M")):
            check_says(place.ask(*wrong, code=2), "minutes or months")
    return "no flag was dropped or guessed"


def namespace(options, folder):
    """Selects a namespace among keys that look like its own."""
    own = b"namespaces/specs pods/specs/a services/specs/specs/a services/endpoints/specs/a a.io/toys/specs/\x1b"
    others = b"""namespaces/specs-2 pods/specs-2/a pods/b/specs services/specs/b/a a.io/specs/a a.io/specs/b/a
        a.io/toys/specs clusterroles/b apiextensions.k8s.io/customresourcedefinitions/toys.a.io"""
    own, others = ([b"/k8s/one/" + path for path in paths.split()] for paths in (own, others))
    with single(options, folder) as (client, urls, place):
        with Run(place, urls) as running:
            running.await_safe()
            client.put(b"/k8s/one/persistentvolumes/plain", b"k8s\0\x12\x05specs\x1a")
            client.put(b"/k8s/one/persistentvolumes/sealed", b"k8s:enc:aescbc:v1:")
            good = fill(client, [*own, *others, b"/k8s/one2/pods/specs/a"])
            running.await_safe()
        delete(client, b"/")
        words = ("undo", "--namespace=specs", "--revision", good, "--endpoints", urls[0], "--yes")
        check_says(place.ask(*words, code=1), "try --etcd-prefix /k8s/one")
        check_says(place.ask(*words, "--prefix=/k8s/one/pods/", code=2), "not both")
        said = place.ask(*words, "--etcd-prefix=k8s/one/")
        check_says(said, "put back services specs/a", "put back endpoints specs/a", r"put back toys.a.io specs/\x1b")
        outside = re.findall(r"^outside +\S+ (\S+) \(deleted", said, re.MULTILINE)
        assert outside == ["specs", "toys.a.io", "plain", "sealed"], said
        assert client.state().keys() == set(own)
    return f"{len(own)} objects are back, and no other"


RBAC = "/apis/rbac.authorization.k8s.io/v1"


def binding(role, **subject):
    return {"roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [subject]}


def furnish(api, name):
    """Makes a namespace in which the user `guest` may do everything. Returns its path, and those of its objects."""
    path, inside = api.create("/api/v1/namespaces", name), f"namespaces/{name}"
    pod = {"containers": [{"name": "a", "image": "a"}]}
    replicas = {"template": {"metadata": {"labels": {"a": "a"}}, "spec": pod}}
    backend = {"service": {"name": "shop", "port": {"number": 80}}}
    return [path, api.create(f"{path}/serviceaccounts", "default"), *(api.create(at, "shop", **it) for at, it in {
        f"{path}/secrets": {"stringData": {"password": name}},
        f"{path}/services": {"spec": {"ports": [{"port": 80}]}},
        f"{path}/endpoints": {},
        f"{path}/pods": {"spec": pod},
        f"{path}/replicationcontrollers": {"spec": replicas},
        f"/apis/apps/v1/{inside}/deployments": {"spec": {"selector": {"matchLabels": {"a": "a"}}, **replicas}},
        f"/apis/networking.k8s.io/v1/{inside}/ingresses": {"spec": {"defaultBackend": backend}},
        f"/apis/example.com/v1/{inside}/toys": {"apiVersion": "example.com/v1", "kind": "Toys"},
        f"{RBAC}/{inside}/rolebindings": binding("cluster-admin", kind="User", name="guest"),
    }.items())]


def furnish_cluster(api):
    """Defines two kinds, and returns the paths of some objects of the whole cluster that remind of `shop`."""
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    for plural, scope in (("toys", "Namespaced"), ("shop", "Cluster")):
        names = {"plural": plural, "kind": plural.title()}
        spec = {"group": "example.com", "scope": scope, "names": names, "versions": [version]}
        api.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", f"{plural}.example.com", spec=spec)
    volume = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/none"}}
    account = binding("view", kind="ServiceAccount", name="default", namespace="shop")
    return [
        api.create("/apis/example.com/v1/shop", "shop", apiVersion="example.com/v1", kind="Shop"),
        api.create("/api/v1/persistentvolumes", "disk", spec={**volume, "claimRef": {"namespace": "shop"}}),
        api.create(f"{RBAC}/clusterrolebindings", "viewer", **account),
    ]


def kubernetes(options, folder):
    """Lets Kubernetes delete a namespace, revokes a role binding in another one, and brings only the first back."""
    with single(options, folder) as (client, urls, place), ControlPlane(folder, urls[0], "/one") as api:
        api.await_status(200, "/readyz")
        with Run(place, urls) as running:
            running.await_safe()
            outside, own, other = furnish_cluster(api), furnish(api, "shop"), furnish(api, "shop-2")
            api.await_status(200, other[1], user="guest")
            former, good = {path: api.get(path) for path in own}, client.header().revision
            late = json.loads(api.ask("DELETE", own[0])[1])["metadata"]["resourceVersion"]
            with api.controller():
                api.await_status(404, own[0])
            for path in (other[-1], *outside):
                assert api.ask("DELETE", path)[0] == 200, path
            running.await_safe()
        words, before = ("undo", "--namespace=shop", "--etcd-prefix=/one", "--endpoints", urls[0]), client.state()
        check_says(place.ask(*words, "--revision", late), "the deletion of shop had already begun")
        said = place.ask(*words, "--revision", good, "--yes")
        check_says(said, *(f"put back {path.split('/')[-2]}" for path in own), f"written: {len(own)} of {len(own)}")
        check_says(said, "outside persistentvolumes disk (deleted", "outside clusterrolebindings viewer (deleted")
        check_same("the namespace", {path: api.get(path) for path in own}, former)
        # The authorizer has learnt of the binding by a watch.
        api.await_status(200, own[1], user="guest")
        assert api.ask("GET", other[1], user="guest")[0] == 403, "the revoked binding is back"
        assert all(api.ask("GET", path)[0] == 404 for path in (other[-1], *outside))
        assert not [key for key in written(client, before) if b"shop-2" in key]
        api.await_status(200, "/apis/networking.k8s.io/v1/ipaddresses/" + former[own[3]]["spec"]["clusterIP"])
    return f"{len(own)} objects are back, and the revoked binding is not"


def large(options, folder):
    """Puts 200,000 keys back between as many live ones, at etchd and at two releases of etcd."""
    gone, kept = ([b"/app/%02d/%s/%d" % (n % 50, kind, n) for n in range(200_000)] for kind in (b"gone", b"kept"))
    for number, server in enumerate((options.server, servers.ETCD, servers.ETCD_OLD)):
        os.mkdir(f"{folder}/{number}")
        with single(options, f"{folder}/{number}", server=server) as (client, urls, place):
            good = fill(client, gone + kept)
            with Run(place, urls) as running:
                running.await_safe()
            last = [delete(client, b"/app/%02d/gone/" % part) for part in range(50)][-1]
            said = place.ask("undo", "--prefix=/app/", "--revision", good, "--endpoints", urls[0], "--yes")
            check_says(said[-200:], "keys written: 200000 of 200000")
            found = client.call("KV/Range", rpc.RangeRequest(key=b"/", range_end=b"0", min_mod_revision=last)).kvs
            check_same(server, {pair.key: pair.value for pair in found}, dict.fromkeys(gone, b"former"))
    return "200,000 keys are back at each of three servers"


def locks(options, folder):
    """Undoes a delete next to released locks and a changed election key, whose leases are still alive."""
    skipped = {b"/app/job/4d": 0x4D, b"/app/job/-4d": -0x4D, b"/app/leader/4d": 0x4D}
    ordinary = {b"/app/node4d": 0x4D, b"/app/other/4e": 0x4D, b"/app/plain/0": 0}
    with single(options, folder) as (client, urls, place):
        for lease in set(skipped.values()):
            client.call("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=lease, TTL=600))
        good = max(client.put(key, lease=lease) for key, lease in (skipped | ordinary).items())
        with Run(place, urls) as running:
            running.await_safe()
        delete(client, b"/app/")
        client.put(b"/app/leader/4d", b"proclaimed", 0x4D)
        before = client.state()
        words = ("--prefix=/app/", "--revision", good, "--endpoints", urls[0], "--overwrite", "--yes")
        said = place.ask("undo", *words)
        assert written(client, before) == {b"/app/plain/0"}, said
        check_says(said, "leave /app/node4d (it has a lease", "--include-leased")
        said = place.ask("undo", *words, "--include-leased")
        assert written(client, before) == set(ordinary), said
        check_says(said, *(f"leave {key.decode()} (it is a lock" for key in skipped))
    return "lock and election keys are skipped, and the plan says so"


if __name__ == "__main__":
    default = (undo, selection, locks, previews, strangers, rights, arguments, namespace)
    run_cases(__doc__, default, on_request=(kubernetes, large))
