"""Tries etchd-backup with folders, buckets, credentials and networks as people have them.

`scripts/fetch-oracles backup` fetches rclone, MinIO and age. The cases `slow` and `far` take long, and depend on time.
"""

import contextlib
import copy
import fcntl
import os
import random
import re
import select
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from harness import backups, clusters, servers
from harness.backups import Bucket, Client, Folder, Run, write
from harness.certificates import SERVER, Authority
from harness.storage import LockedBucket, front, refusal
from harness.waiting import until
lazy from harness.messages import rpc

# With these flags, a run soon has something to remove.
SHORT_LIVED = ("--keep=1s", "--base-interval=400ms")
# No output may have this text.
SECRET = "confidential"


@contextlib.contextmanager
def member(options, megabytes=0):
    """Runs a cluster of one member, with values that can't be compressed. Gives a client and its URLs."""
    with clusters.Cluster(options.server, flags=("--heartbeat-interval=30", "--election-timeout=300")) as cluster:
        urls, chance = [cluster.members[0].client], random.Random(options.seed)
        client = Client(urls)
        for number in range(megabytes):
            client.put(b"large%d" % number, chance.randbytes(1_000_000))
        yield client, urls


def varied(place, name=None, flags=None, **variables):
    """Returns a place with other settings. None takes a variable away."""
    other = copy.copy(place)
    other.name, other.flags = name or place.name, flags or place.flags
    other.environment = {key: value for key, value in {**place.environment, **variables}.items() if value is not None}
    return other


def back_up(place, client, urls):
    """Stores a base and a change."""
    with Run(place, urls) as running:
        running.await_safe()
        client.put(b"change", os.urandom(8))
        running.await_safe()


def check_restores(place, client):
    assert place.restore()[0] == client.state(), "the restored keys are not the newest"


def check_says(said, text):
    assert text in " ".join(said.split()) and SECRET not in said, f"{text!r} is missing, or a secret is in:\n{said}"


def start(place, urls, *flags, folder=None):
    """Starts a run that has to refuse its arguments, and returns what it says."""
    command = Run(place, urls, *flags).command
    done = subprocess.run(command, env=place.environment, cwd=folder, capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 2, f"{command} ended with {done.returncode}:\n{done.stderr}"
    return done.stderr


def folders(options, folder):
    """Puts foreign things and unfinished files into a folder, and mistypes its name."""
    place = Folder(options.backup, f"{folder}/~/place")
    with member(options) as (client, urls):
        back_up(place, client, urls)
        base = place.objects("base-*")[0]
        chain = os.path.dirname(base)
        for parent in (place.folder, os.path.dirname(chain), chain):
            os.mkdir(f"{parent}/lost+found", 0)
            os.symlink(".", f"{parent}/again")
            os.symlink("loop", f"{parent}/loop")
            write(parent.encode() + b"/\xff\n#1", b"")
        check_restores(place, client)
        kept, left = [f"{base}#2", f"{chain}/notes#1"], f"{base}#1"
        for path in (*kept, left):
            write(path, b"unfinished")
        with open(kept[0], "ab") as of_another_run:
            fcntl.flock(of_another_run, fcntl.LOCK_EX)
            back_up(varied(place, f"{place.name}\r"), client, urls)
        assert all(map(os.path.exists, kept)) and not os.path.exists(left), os.listdir(chain)
        check_restores(place, client)
        for name, advice in (("s3//bucket/etcd", "s3://BUCKET/PATH"), ("~/other", "full path")):
            check_says(start(varied(place, name), urls, folder=folder), advice)
        subprocess.run(varied(place, "~/place").command("list"), cwd=folder, capture_output=True, check=True)
    os.rename(chain, f"{folder}/away")
    os.symlink(f"{folder}/unmounted", chain)
    check_says(place.ask("list", code=1), os.path.basename(chain))
    return "foreign files are passed over, and only those of killed runs are removed"


def listings(options, folder):
    """Lists a bucket of several pages with keys that S3 allows and rclone can't store, and then with a page that fails."""
    rest = "<Size>1</Size><LastModified>2026-05-04T09:00:00Z</LastModified>"
    foreign = "".join(f"<Contents><Key>etcd/{key}</Key>{rest}</Contents>" for key in ("logs//x", "../x", "a&#x1;", "x/"))

    def with_foreign_keys(request):
        status, fields, body = request.forward()
        return status, fields, body.replace(b"<Contents>", f"{foreign}<Contents>".encode(), "list-type" in request.path)

    with member(options) as (client, urls), Bucket(options.backup, f"{folder}/s3") as place:
        os.makedirs(f"{place.folder}/0")
        for number in range(999):
            write(f"{place.folder}/0/{number}", b"")
        back_up(place, client, urls)
        with front(place, with_foreign_keys):
            check_restores(place, client)
        with front(place, lambda it: "continuation-token" in it.path and refusal(403, "AccessDenied")):
            check_says(place.ask("restore", f"{folder}/restored.db", code=1), "AccessDenied")
    return "a listing is whole, or it fails"


def like_an_instance(request):
    """Answers as the metadata address does: with a token or the name of a role, and with the keys of that role."""
    keys = b'{"AccessKeyId": "tester", "SecretAccessKey": "secret", "Token": "t", "Expiration": "2999-01-01T00:00:00Z"}'
    return 200, {}, keys if request.path.endswith("/role") else b"role"


def settings(options, folder):
    """Gives settings as editors leave them, keys in files, and secrets in the wrong places."""
    with member(options) as (client, urls), Bucket(options.backup, f"{folder}/s3") as place:
        back_up(place, client, urls)
        flag, url = place.flags
        # Even a faulty program must not ask the real metadata address.
        keyless = varied(place, AWS_ACCESS_KEY_ID=None, AWS_SECRET_ACCESS_KEY=None, AWS_METADATA_ENDPOINT=url)
        os.mkdir(f"{folder}/.aws")
        profile = "[{}]\r\naws_access_key_id = tester\r\naws_secret_access_key={} \r\n# aws_access_key_id = old\r\n"
        write(f"{folder}/.aws/credentials", (profile.format("default", "secret") + profile.format("b", SECRET)).encode())
        write(f"{folder}/keys", (profile.format("default", SECRET) + profile.format("b", "secret")).encode())
        good = [
            varied(place, AWS_ACCESS_KEY_ID="tester\n", AWS_SECRET_ACCESS_KEY="secret\r", AWS_REGION="us-east-1\r\n"),
            varied(place, "s3://bucket /etcd\r", [flag, f"{url} "], AWS_TIMEOUT="1m\r", AWS_SESSION_TOKEN=""),
            varied(keyless, HOME=folder),
            varied(keyless, HOME=folder, AWS_SHARED_CREDENTIALS_FILE=f"{folder}/keys", AWS_PROFILE="b"),
        ]
        for other in good:
            assert other.list()["spans"], other.environment
        with front(place, like_an_instance):
            # The role counts, although the file has other keys.
            variables = {"AWS_METADATA_ENDPOINT": place.flags[1], "AWS_SHARED_CREDENTIALS_FILE": f"{folder}/keys"}
            assert varied(keyless, flags=[flag, url, "--instance-role"], **variables).list()["spans"]
        bad = {
            "AWS_SESSION_TOKEN": varied(place, AWS_SESSION_TOKEN=f"{SECRET}\nmore"),
            "AWS_TIMEOUT": varied(place, AWS_TIMEOUT="soon"),
            "AWS_PROFILE": varied(keyless, HOME=folder, AWS_PROFILE="none"),
            "BUCKET": varied(place, "s3://two words"),
            "must not contain credentials": varied(place, f"s3://tester:{SECRET}/1@bucket"),
            "--s3-endpoint": varied(place, flags=[flag, url.replace("http://", f"tester:{SECRET}@")]),
        }
        for advice, other in bad.items():
            check_says(start(other, urls), advice)
        with front(place, lambda _: refusal(400, "ExpiredToken", more=f"<Token-0>{SECRET}</Token-0>")):
            with_keys = varied(place, flags=[flag, place.flags[1].replace("//", f"//tester:{SECRET}@")])
            check_says(with_keys.ask("list", code=1), "ExpiredToken")
        with front(place, lambda _: (301, {"x-amz-bucket-region": "eu-north-1"}, b"")):
            check_says(place.ask("list", code=1), "AWS_REGION=eu-north-1")
        check_says(place.ask("verify", "--identity", f"AGE-SECRET-KEY-1{SECRET}", code=2), "name of a file")
        made = subprocess.run([backups.AGE_KEYGEN, "-pq"], capture_output=True, text=True, check=True).stdout
        keys = (backups.make_key(f"{folder}/key"), re.findall(r"age1pq1\w+", made)[0])
        check_says(start(place, urls, *(f"--recipient={key}" for key in keys)), "can't be mixed")
    return "each works, or is refused with its name and without its secret"


def certificates(options, folder):
    """Shows certificates that are trusted by either variable, and some that must not be."""
    ca, like_openssl = Authority(folder, "ca"), "basicConstraints=critical,CA:TRUE\nsubjectAltName=IP:127.0.0.1"
    own, signed = ca.issue("own", like_openssl, self_signed=True), ca.issue("signed", SERVER)
    plain = ca.issue("plain", SERVER, self_signed=True)
    old = ca.issue("old", like_openssl, self_signed=True, days=(-9, -1))
    other = ca.issue("other", f"{like_openssl}0", self_signed=True, subject="/CN=own")
    careless = Authority(folder, "careless", "basicConstraints=critical,CA:TRUE\nkeyUsage=digitalSignature")
    pinned, expired = Authority(folder, "pinned", SERVER), Authority(folder, "expired", days=(-9, -1))
    cases = [
        (careless.issue("server", SERVER), "AWS_CA_BUNDLE", careless.certificate, "not authorized to sign"),
        (pinned.issue("server", SERVER), "AWS_CA_BUNDLE", pinned.certificate, "not authorized to sign"),
        (expired.issue("server", SERVER), "AWS_CA_BUNDLE", expired.certificate, "expired"),
        (own, "SSL_CERT_FILE", own[0], None),
        (own, "AWS_CA_BUNDLE", own[0], None),
        (plain, "AWS_CA_BUNDLE", plain[0], None),
        (signed, "SSL_CERT_FILE", ca.certificate, None),
        (signed, "AWS_CA_BUNDLE", ca.certificate, None),
        (own, "AWS_ALLOW_INVALID_CERTIFICATES", "true", None),
        (own, "AWS_CA_BUNDLE", other[0], "not trusted"),
        (signed, "AWS_CA_BUNDLE", f"{folder}/none", "AWS_CA_BUNDLE can't be read"),
        (old, "AWS_CA_BUNDLE", old[0], "expired"),
        (other, "AWS_CA_BUNDLE", other[0], "not valid for name"),
    ]

    def check(certificate, variable, value, cause):
        secure = varied(place, **{variable: value})
        with front(secure, certificate=certificate):
            check_says(secure.ask("list", code=1 if cause else 0), cause or "")

    with member(options) as (client, urls), Bucket(options.backup, f"{folder}/s3") as place, ThreadPoolExecutor(4) as pool:
        back_up(place, client, urls)
        list(pool.map(lambda case: check(*case), cases))
    return f"{len(cases)} certificates are judged rightly"


def locked(options, folder):
    """Stores a base in parts under Object Lock, and lets it expire."""
    def like_amazon(request):
        """MinIO alone does not insist on checksums."""
        has_sum = any(name.lower().startswith(("content-md5", "x-amz-checksum-")) for name in request.headers)
        demand = "Content-MD5 OR x-amz-checksum- HTTP header is required for requests with Object Lock parameters"
        return request.command == "PUT" and not has_sum and refusal(400, "InvalidRequest", demand)

    with member(options, 9) as (client, urls), LockedBucket(options.backup, f"{folder}/s3") as place:
        with front(place, like_amazon):
            back_up(place, client, urls)
        check_restores(place, client)
        assert "<Upload>" not in place.request("GET", "", "uploads=")[1], "an unfinished upload is left"
        versions = place.request("GET", "", "versions=")[1]
        # The tag of an object ends with the number of its parts.
        ((base, version),) = re.findall(r"<Key>([^<]*/base-[^<]*)<.*?<ETag>[^<]*-2[^<]*<.*?<VersionId>(.*?)<", versions)
        check_says(place.request("DELETE", f"/{base}", f"versionId={version}")[1], "WORM")
        # Smaller bases take less of the test's time.
        gone = client.call("KV/DeleteRange", rpc.DeleteRangeRequest(key=b"large", range_end=b"largf"))
        client.call("KV/Compact", rpc.CompactionRequest(revision=gone.header.revision, physical=True))
        with Run(place, urls, *SHORT_LIVED) as running:
            until("the removal of the base", lambda: client.put(b"often") and place.request("HEAD", f"/{base}")[0] == 404)
            running.await_safe()
        assert place.request("HEAD", f"/{base}", f"versionId={version}")[0] == 200, "the locked version is gone"
        check_restores(place, client)
    return "--keep hides what has expired, and its locked version stays"


def frugal(options, folder):
    """Uses a storage that knows neither checksums nor the removal of several objects, and gives no right to read."""
    def habit(request):
        if "?delete" in request.path or "x-amz-checksum-sha256" in request.headers:
            return refusal(400, "NotImplemented")
        return request.command in ("GET", "HEAD") and "list-type" not in request.path and refusal(403, "AccessDenied")

    with member(options) as (client, urls), Bucket(options.backup, f"{folder}/s3") as place:
        with front(place, habit), Run(place, urls, *SHORT_LIVED) as running:
            running.await_safe()
            base = place.objects("base-*")[0]
            until("the removal of the base", lambda: client.put(b"often") and not os.path.exists(base))
            running.await_safe()
            assert not running.metric("holes_total"), "the run has taken an object for lost"
        check_restores(place, client)
    return "what has expired is removed"


def silence(options, folder):
    """Loses an answer to a run and one to a restore, and breaks a download more often than the library resumes it."""
    losses = []

    def habit(request):
        request.cut = 200_000
        if losses == [request.command] and "/changes-" in request.path:
            losses.clear()
            request.lose_answer()

    with member(options, 1) as (client, urls), Bucket(options.backup, f"{folder}/s3") as place, front(place, habit):
        place.environment["AWS_TIMEOUT"] = "1s"
        with Run(place, urls) as running:
            running.await_safe()
            errors = running.metric("errors_total")
            losses.append("PUT")
            client.put(b"lost")
            running.await_safe()
            assert not losses and running.metric("errors_total") > errors, "the lost response is not counted"
            running.log.seek(0)
            check_says(running.log.read(), "did not respond")
        losses.append("GET")
        check_restores(place, client)
        assert not losses
    return "the run tells of a lost answer, and a restore gets through"


def waiting_connections(listener):
    count = 0
    while select.select([listener], [], [], 0)[0]:
        listener.accept()[0].close()
        count += 1
    return count


def addresses(options, folder):
    """Gives the cluster and the storage a name whose first address accepts connections and hangs."""
    hosts = f"{folder}/hosts"
    write(hosts, b"127.0.0.1 both.test\n127.0.0.2 both.test\n")
    with_hosts = ["unshare", "--map-root-user", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', hosts]
    if subprocess.run([*with_hosts, "true"], capture_output=True, check=False).returncode:
        servers.skip("a file of hosts for one process needs a namespace of mounts")
        return "skipped"
    with contextlib.ExitStack() as stack:
        hanging = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(2)]
        of_cluster, of_storage = (listener.getsockname()[1] for listener in hanging)
        url = f"http://127.0.0.2:{of_cluster}"
        stack.enter_context(servers.Server(options.server, urls=[url]))
        place = stack.enter_context(Bucket(options.backup, f"{folder}/s3"))
        stack.enter_context(front(place, address=("127.0.0.2", of_storage)))
        flags = ["--s3-endpoint", f"http://both.test:{of_storage}"]
        named = varied(place, flags=flags, AWS_TIMEOUT="1s", AWS_RANDOMIZE_ADDRESSES="false")
        running, client = Run(named, [f"both.test:{of_cluster}"], "--command-timeout=1s"), Client([url])
        running.command[:0] = with_hosts
        client.put(b"key")
        with running:
            running.await_safe()
        check_restores(place, client)
        tries = [waiting_connections(listener) for listener in hanging]
        assert all(tries) and servers.in_time(tries[0] == 1), f"the addresses that hang were tried {tries} times"
    return "the run goes on with the second address of each"


def slow(options, folder):
    """Moves a base steadily in both directions, for longer than the storage may be silent."""
    def habit(request):
        request.pause = 0.15 if request.command == "GET" else 0.05

    with member(options, 7) as (client, urls), Bucket(options.backup, f"{folder}/s3") as place, front(place, habit):
        # The kernel takes up to 4 MiB of an upload at once, and nothing shows that those move.
        back_up(varied(place, AWS_TIMEOUT="5s"), client, urls)
        check_restores(varied(place, AWS_TIMEOUT="2s"), client)
    return "it is stored and restored"


def far(options, folder):
    """Lets a storage answer each write later than the run waits at first."""
    with member(options) as (client, urls), Bucket(options.backup, f"{folder}/s3") as place:
        delay = 0
        with front(place, lambda it: it.command == "PUT" and time.sleep(delay)), Run(place, urls) as running:
            running.await_safe()
            delay = 12
            revision = client.put(b"late")
            until("the change", lambda: running.metric("revision") >= revision)
            assert running.metric("errors_total"), f"the run has waited {delay} s at once"
            delay = 0
            running.await_safe()
        check_restores(place, client)
    return "the run gives up once, and then waits longer"


def invalid(options, folder):
    """Gives settings and credentials that can't be part of an HTTP request."""
    pasted = f"\u201c{SECRET}\u201d"
    write(f"{folder}/keys", f"[default]\naws_access_key_id={pasted}\naws_secret_access_key=secret\n".encode())
    write(f"{folder}/token", f"{SECRET}\n".encode())

    def bad_role(request):
        status, headers, body = like_an_instance(request)
        return status, headers, body.replace(b"tester", pasted.encode())

    place = Bucket(options.backup, f"{folder}/s3")
    with front(place, bad_role):
        url = place.flags[1]
        keyless = varied(place, AWS_ACCESS_KEY_ID=None, AWS_SECRET_ACCESS_KEY=None, AWS_METADATA_ENDPOINT=url)
        role = varied(keyless, flags=[*place.flags, "--instance-role"])
        pod = varied(role, AWS_CONTAINER_CREDENTIALS_FULL_URI=url)
        headers = ("ACCESS_KEY_ID", "SESSION_TOKEN", "REGION", "DEFAULT_REGION", "DEFAULT_CONTENT_TYPE")
        bad = {f"AWS_{name}": varied(place, **{f"AWS_{name}": pasted}) for name in headers} | {
            "aws_access_key_id": varied(keyless, AWS_SHARED_CREDENTIALS_FILE=f"{folder}/keys"),
            "AWS_HTTP2_MAX_FRAME_SIZE": varied(place, AWS_HTTP2_ONLY="true", AWS_HTTP2_MAX_FRAME_SIZE="1"),
            "AWS_METADATA_ENDPOINT": varied(role, AWS_METADATA_ENDPOINT=url.removeprefix("http://")),
            "TOKEN_FILE": varied(pod, AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=f"{folder}/token"),
            "too long": varied(place, "s3://bucket/" + "x" * 70_000),
        }
        for advice, other in bad.items():
            check_says(other.ask("list", code=2), advice)
        check_says(role.ask("list", code=1), "the role's access key")
    return "each gives an error that names it, and none a panic"


if __name__ == "__main__":
    default = (folders, listings, settings, invalid, certificates, locked, frugal, silence, addresses)
    backups.run_cases(__doc__, default, on_request=(slow, far))
