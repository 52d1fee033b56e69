"""Corrupts the files of real members, and checks that they repair themselves, or stop where they must.

The case `corruptions` is a long run of `load`: random corruptions in a cluster of three under load.
"""

import collections
import functools
import itertools
import json
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import subprocess
import urllib.error

from harness import cases, mounts, servers
from harness.clusters import Cluster, field
from harness.in_place import freeze, stop
from harness.json_api import NO_RESPONSE, error_of
from harness.testbed import call, put, text
from harness.waiting import PATIENCE, until
from harness.witness import Witness

FAST = ["--election-timeout=500", "--heartbeat-interval=50"]
KINDS = {"revision file": "data/*.records", "state file": "data/*.state", "manifest": "data/*.checkpoint", "WAL": "raft/*.entries"}
BLOCK = 4096
REPAIRED = "repaired this member from its peers"


def home(member):
    return pathlib.Path(member.data, "member")


def files(member, kind):
    """The files of a kind that a restart reads, the newest last."""
    found = sorted((home(member) / "etchd").glob(KINDS[kind]))
    if kind != "WAL":
        return found
    # The header of a spare segment is empty, or has its former number.
    return [path for path in found if (head := path.read_bytes()[:24]) and head[16:] == int(path.stem, 16).to_bytes(8, "little") != bytes(8)]


def batches(path):
    """The offsets of a segment's batches."""
    content, number = path.read_bytes(), int(path.stem, 16).to_bytes(8, "little")
    return [at for at in range(BLOCK, len(content), BLOCK) if content[at + 4 : at + 8] == b"eBat" and content[at + 16 : at + 24] == number]


def offset_in(path, share):
    """A byte that holds data. In the WAL it is in the header of the segment or of a batch."""
    if path.suffix != ".entries":
        return int(share * (path.stat().st_size - 1))
    headers = [0, *batches(path)]
    return headers[int(share * (len(headers) - 1))] + 30


def flip(path, offset):
    with open(path, "r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 0x10]))


def fingerprint(member):
    return {path: path.read_bytes() for kind in KINDS.values() for path in (home(member) / "etchd").glob(kind)}


def get(member, path):
    """Returns the status and the body, or None."""
    try:
        with member.open(path) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError:
        return None


def metric(member, name):
    found = re.search(f"^{re.escape(name)} (.*)$", (get(member, "/metrics") or (0, ""))[1], re.MULTILINE)
    return found and float(found[1])


def insist(member, path, **request):
    """Repeats a request that an election or a start may fail, and returns the response."""
    return until(f"{path} at {member.name}", lambda: call(member, path, PATIENCE, **request))


def write(member, key, value):
    insist(member, "kv/put", key=text(key), value=text(value))


def write_series(member):
    """Adds nine batches to the WAL, after which `key` is 8."""
    for number in range(9):
        write(member, b"key", b"%d" % number)


def fill(cluster, members=None):
    """Leaves some keys in the checkpoints, and others only in the WALs."""
    members = members or cluster.members
    for number in range(12):
        write(members[0], b"key%d" % number, random.randbytes(3000))
        for member in members if number == 7 else ():
            insist(member, "kv/range", key=text(b"a"))
            assert call(member, "maintenance/defragment", PATIENCE) is not None
    for member in members:
        insist(member, "kv/range", key=text(b"a"))


def trust_disk(member):
    (home(member) / "recent-repairs").unlink(missing_ok=True)


def await_repair(cluster, member, before=0):
    def is_repaired():
        assert member.process.poll() is None, f"{member.name} has exited"
        return member.log().count(REPAIRED) > before

    until(f"the repair of {member.name}", is_repaired)
    assert '"fatal"' not in member.log()


def repair(cluster, member, corrupt):
    """Corrupts a stopped member, which has to return with its ID and everybody's hash."""
    number, before = member.number(), member.log().count(REPAIRED)
    member.kill()
    trust_disk(member)
    corrupt()
    member.again()
    await_repair(cluster, member, before)
    cluster.check_equal()
    assert member.number() == number and not (home(member) / "repair").exists()


def await_exit(member):
    assert member.process.wait(PATIENCE) > 0
    return member.log().splitlines()[-1]


def refusal(*command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode > 0, done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())


def roles(cluster):
    leader = cluster.await_leader()
    return leader, *(member for member in cluster.members if member is not leader)


def is_listening(url):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(url.rpartition(":")[2]))) == 0


def check_no_leader(member, behind):
    """Checks that a member under repair and a member that lacks writes elect no leader, although both are running."""

    def is_repairing():
        return metric(member, "etchd_repair_in_progress") == 1

    until("the start of the repair", is_repairing)
    until(f"the client port of {behind.name}", lambda: is_listening(behind.client))

    # A member that has had no leader since its start lets its clients wait.
    error = error_of(behind, "kv/put", 3, key=text(b"elected"))
    assert error == NO_RESPONSE, error or "a write was acknowledged"
    assert behind.process.poll() is None and is_repairing()


def every_file(server):
    """Each kind of file has a flipped bit at its start, middle and end, is truncated, and is deleted."""
    damages = {f"a bit at {share}": lambda path, share=share: flip(path, offset_in(path, share)) for share in (0, 0.5, 1)}
    damages["truncated"] = lambda path: os.truncate(path, offset_in(path, 0.5))
    damages["deleted"] = pathlib.Path.unlink
    with Cluster(server, server, server, flags=FAST) as cluster:
        for number, (kind, (how, damage)) in enumerate(itertools.product(KINDS, damages.items())):
            print(f"  {kind}: {how}", flush=True)
            # A WAL that starts at its first entry needs no checkpoint.
            for _ in range(5 if how == "deleted" else 0):
                write(cluster.members[0], b"large", bytes(1_000_000))
            fill(cluster)
            member = roles(cluster)[number % 3]
            repair(cluster, member, lambda member=member, kind=kind, damage=damage: damage(files(member, kind)[-1]))
        assert metric(member, 'etchd_repairs_total{source="peer"}') == 1 and metric(member, "etchd_repair_in_progress") == 0


def evidence(server):
    """The corrupt file stays, the third repair in a day stops the member, and the flag turns repairs off."""
    with Cluster(server, server, server, flags=FAST) as cluster:
        member = cluster.members[0]
        for number in (1, 2, 3):
            fill(cluster)
            member.kill()
            path = files(member, "revision file")[0]
            flip(path, offset_in(path, 0.5))
            before = fingerprint(member)
            assert "is corrupt" in refusal(*member.command, "--self-repair=false") and fingerprint(member) == before
            assert "need a repair" in refusal(server, "inspect", member.data)
            checked = subprocess.run([*member.command, "--check"], capture_output=True, text=True, check=False)
            is_last = "third time in 24 hours" in checked.stdout
            assert (checked.returncode, is_last) == ((1, True) if number == 3 else (0, False)), checked.stdout
            member.again()
            if number == 3:
                break
            await_repair(cluster, member, number - 1)
            kept = home(member) / f"corrupt.{number}"
            until("old evidence to go", lambda kept=kept: list(home(member).glob("corrupt.*")) == [kept])
            until("intact files to go", lambda kept=kept: not list(kept.glob("**/*.entries")))
            assert (kept / "member/etchd/data" / path.name).read_bytes() == before[path]
            assert kept.stat().st_mode & 0o777 == 0o700 and path.name in (kept / "report").read_text()
            assert path.name in refusal(server, "inspect", kept)
        assert "third time in 24 hours" in await_exit(member) and fingerprint(member) == before


def scrubber(server):
    """A defragmentation finds corruption in a single member, which replaces each file from memory."""
    with Cluster(server, flags=FAST) as cluster:
        (member,) = cluster.members
        fill(cluster)
        replaced = lambda: metric(member, 'etchd_repairs_total{source="memory"}')
        for kind, how in [("revision file", "flip"), ("WAL", "flip"), ("revision file", "truncate"), ("WAL", "delete")]:
            path, before = files(member, kind)[-1], replaced()
            {"flip": flip, "truncate": os.truncate, "delete": lambda path, _: path.unlink()}[how](path, offset_in(path, 0.5))
            assert put(member, b"after", b"%s %s" % (kind.encode(), how.encode()), PATIENCE)
            cluster.ctl("defrag")
            until(f"a new {kind}", lambda before=before: replaced() > before and get(member, "/health")[0] == 200)
            until("its removal", lambda path=path: not path.exists())
            assert how == "delete" or list(home(member).glob(f"corrupt.*/member/etchd/*/{path.name}"))
        assert metric(member, "etchd_corrupt_files_total") == 4
        # The next segment is prepared early, and gone as well.
        while len(segments := list((home(member) / "etchd").glob(KINDS["WAL"]))) < 2:
            assert put(member, b"large", bytes(1_000_000), PATIENCE)
        for path in segments:
            path.unlink()
        cluster.ctl("defrag")
        until("a new WAL", lambda: replaced() > 4)
        until("a complete pass", lambda: metric(member, "etchd_scrub_last_completed_timestamp_seconds"))
        hashed = insist(member, "maintenance/hashkv")["hash"]
        member.kill()
        member.again()
        assert insist(member, "maintenance/hashkv")["hash"] == hashed

        member.kill()
        flip(files(member, "revision file")[0], 5000)
        before = fingerprint(member)
        member.again()
        assert "--export" in await_exit(member) and fingerprint(member) == before


def mapped(server):
    """A read, and then the scrubber of a leader, finds a corrupt file whose content is not in memory."""
    with Cluster(server, server, server, flags=[*FAST, "--memory-bytes=1"]) as cluster:
        member = cluster.members[0]
        name = pathlib.Path(f"/proc/{member.process.pid}/comm")
        requests = {"KV/Range": field(1, b"key") + field(2, b"kez"), "Maintenance/Defragment": b""}
        for number, (method, request) in enumerate(requests.items()):
            fill(cluster)
            cluster.let_lead(member)
            path = files(member, "revision file")[-1]
            until("a mapping", lambda path=path: path.name in name.with_name("maps").read_text())
            flip(path, offset_in(path, 0.5))

            # etcdctl would retry until the repair is over. The restart for the repair closes the connection.
            with member.channel() as channel:
                error = channel.unary_unary(f"/etcdserverpb.{method}").future(request, PATIENCE).exception()
            code = error.code().name if error else "OK"
            await_repair(cluster, member, number)
            if method == "KV/Range":
                assert code == "UNAVAILABLE" and "is corrupt and was not served" in member.log(), error
            else:
                assert code in ("OK", "UNAVAILABLE"), error
            cluster.check_equal()
        assert name.read_text() == "etchd\n" and "this member's data is corrupt" in member.log()


def waiting(server):
    """Without its peers a member changes nothing, is alive and not ready. With a lost term it needs all of them."""
    with Cluster(server, server, server, flags=FAST) as cluster:
        fill(cluster)
        member, *peers = cluster.members
        for one in cluster.members:
            one.kill()
        path = files(member, "WAL")[-1]
        flip(path, offset_in(path, 1))
        before = fingerprint(member)
        member.again()
        for peer, waits_for in zip(peers, ("any peer", peers[1].peer)):
            until("its wait", lambda waits_for=waits_for: f'"waits-for":"{waits_for}' in member.log())
            assert [get(member, path)[0] for path in ("/livez", "/health?serializable=true")] == [200, 200]
            assert all(get(member, path)[0] == 503 and "repairing" in get(member, path)[1] for path in ("/readyz", "/health"))
            assert metric(member, "etchd_repair_in_progress") == 1 and fingerprint(member) == before
            peer.again()
        await_repair(cluster, member)
        cluster.check_equal()


def passing_fault(server):
    """A fault that passes while the member waits for its peers costs it no data."""
    with Cluster(server, server, server, flags=FAST) as cluster:
        fill(cluster)
        member, *peers = cluster.members
        for one in cluster.members:
            one.kill()
        path = files(member, "revision file")[0]
        flip(path, 5000)
        member.again()

        # The member reads its files again after this line, and then listens for peers for four seconds.
        until("its wait", lambda: "waits-for" in member.log())
        until("its next wait", lambda: is_listening(member.peer))
        flip(path, 5000)
        for peer in peers:
            peer.again()
        write(member, b"after", b"the fault")
        assert not list(home(member).glob("corrupt.*")), "intact data was set aside"
        cluster.check_equal()


def floor(server, older=None):
    """A member under repair elects no leader that lacks its writes, and nothing else may use its directory.

    That includes an `older` release without self-repair.
    """
    with Cluster(server, server, server, flags=FAST) as cluster:
        fill(cluster)
        leader, member, behind = roles(cluster)
        behind.kill()
        write(leader, b"acknowledged", b"by two")
        leader.kill()
        member.kill()
        flip(files(member, "revision file")[0], 5000)
        for _ in range(2):
            member.again()
            behind.again()
            until("the marker", (home(member) / "repair").exists)
            check_no_leader(member, behind)
            member.kill()
            behind.kill()
        for words in (["recover", member.data], ["rollback", "--to=3.7.0", "--data-dir", member.data], [*member.command[1:], "--force-new-cluster"]):
            assert "is being repaired" in refusal(server, *words), words
        if older:
            assert "left unchanged" in refusal(older, *member.command[1:])
        exported = f"{cluster.folder}/exported.db"
        subprocess.run([server, "inspect", home(member) / "corrupt.1", "--export", exported], capture_output=True, check=False)
        assert b"by two" in pathlib.Path(exported).read_bytes()
        for one in cluster.members:
            one.again()
        await_repair(cluster, member)
        assert cluster.ctl("get", "acknowledged", "--print-value-only", endpoints=[behind]) == "by two\n"
        assert not cluster.ctl("get", "elected", endpoints=[behind])


def two_of_three(server):
    """Both followers are corrupt, and elect the intact member."""
    with Cluster(server, server, server, flags=FAST) as cluster:
        fill(cluster)
        _, *followers = roles(cluster)
        for member in followers:
            member.kill()
            flip(files(member, "revision file")[0], 5000)
        for member in followers:
            member.again()
        for member in followers:
            await_repair(cluster, member)
        cluster.check_equal()


def two_members(server):
    """One of two is repaired if it knows where its WAL ends, and stops otherwise."""
    with Cluster(server, server, flags=FAST) as cluster:
        fill(cluster)
        _, member = roles(cluster)
        repair(cluster, member, lambda: flip(files(member, "revision file")[0], 5000))
        member.kill()
        path = files(member, "WAL")[-1]
        flip(path, offset_in(path, 1))
        before = fingerprint(member)
        member.again()
        assert "the WAL is corrupt" in await_exit(member) and fingerprint(member) == before


def first_member(server):
    """With mTLS and a --wal-dir, a member whose flags name only itself learns of its peers from their connections."""
    cluster = Cluster(server, flags=FAST, secure=True)
    (member,) = cluster.members
    member.extra.append(f"--wal-dir={cluster.folder}/wal")
    with cluster:
        for name in ("m1", "m2"):
            cluster.join(server, name, FAST)
        # Only the state file may name the peers, so the WAL has to be past the entries that add them.
        for _ in range(6):
            write(member, b"large", bytes(1_000_000))
        fill(cluster)
        repair(cluster, member, lambda: files(member, "state file")[-1].unlink())
        # The volume may only not be mounted.
        member.kill()
        os.rename(f"{cluster.folder}/wal", f"{cluster.folder}/away")
        member.again()
        assert "mount the missing volume" in await_exit(member)


def other_peers(server):
    """etcd and the previous release serve as sources, as leaders that have to be moved."""
    with Cluster(server, servers.released(), servers.ETCD, flags=FAST) as cluster:
        member = cluster.members[0]
        for leader, share in itertools.product(cluster.members[1:], (0.5, 1)):
            fill(cluster)
            cluster.let_lead(leader)
            fill(cluster, [member])
            repair(cluster, member, lambda share=share: flip(path := files(member, "WAL")[-1], offset_in(path, share)))


def lost_tail(server):
    """A leader proves that a WAL which looks torn has lost acknowledged entries. An old copy is left alone."""
    with Cluster(server, server, server, flags=FAST) as cluster:
        # A checkpoint would record where the WAL ends.
        _, member, _ = roles(cluster)
        write_series(member)

        def tear():
            # As if the member had crashed within a second of these writes.
            for name in ("raft/end", "expects-end"):
                (home(member) / "etchd" / name).unlink(missing_ok=True)
            path = files(member, "WAL")[-1]
            start, *_, last = batches(path)[-3:]
            with open(path, "r+b") as file:
                file.seek(start)
                file.write(b"\xaa" * (last + BLOCK - start))

        repair(cluster, member, tear)
        assert "had acknowledged" in member.log()
        _, member, _ = roles(cluster)
        member.kill()
        subprocess.run(["cp", "-a", member.data, f"{cluster.folder}/copy"], check=True)
        member.again()
        fill(cluster)
        member.kill()
        subprocess.run(["sh", "-c", 'rm -r "$0" && mv "$1" "$0"', member.data, f"{cluster.folder}/copy"], check=True)
        member.again()
        assert "tocommit" in await_exit(member)


def zero(path, offset, length):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(bytes(min(length, path.stat().st_size - offset)))


def await_end_mark(member):
    """Waits until the WAL's end mark, which trails it by a second, covers the first batch that the cases erase."""
    path, mark = files(member, "WAL")[-1], home(member) / "etchd/raft/end"
    header = path.read_bytes()[batches(path)[-4] :]
    number = int.from_bytes(header[40:48], "little")
    until("the end mark", lambda: mark.exists() and int.from_bytes(mark.read_bytes()[8:16], "little") >= number)


def kill_later(member):
    await_end_mark(member)
    member.kill()


def erased_tail(server):
    """A WAL whose end is truncated, zeroed or deleted, even with its end mark, elects no leader without the writes that it has lost."""
    losses = [
        (lambda member: member.kill(), lambda path: os.truncate(path, batches(path)[-4])),
        (stop, lambda path: zero(path, batches(path)[-4], 1 << 20)),
        (kill_later, pathlib.Path.unlink),
        (kill_later, lambda path: (path.unlink(), path.with_name("end").unlink())),
    ]
    for end, erase in losses:
        with Cluster(server, server, server, flags=FAST) as cluster:
            leader, member, behind = roles(cluster)
            # A restart moves a short WAL to a new segment, and leaves a longer one in its own.
            write(leader, b"large", bytes(1_000_000))
            cluster.check_equal()
            member.kill()
            member.again()
            cluster.check_equal()
            behind.kill()
            write_series(leader)
            leader.kill()
            end(member)
            erase(files(member, "WAL")[-1])
            member.again()
            behind.again()
            check_no_leader(member, behind)
            leader.again()
            await_repair(cluster, member)
            assert cluster.ctl("get", "key", "--print-value-only", endpoints=[behind]) == "8\n"


def lost_end_marks(server):
    """A member that lacks only its end mark starts if all voters do, or with consent. Otherwise it needs a repair."""

    def lose_marks(*members):
        for member in cluster.members:
            stop(member)
        for member in members:
            (home(member) / "etchd/raft/end").unlink()

    with Cluster(server, server, server, flags=FAST, secure=True) as cluster:
        member, other, _ = cluster.members
        write_series(member)
        lose_marks(*cluster.members)
        for one in cluster.members:
            one.again()
        write(member, b"after", b"all lost it")
        cluster.check_equal()
        assert all("every other voter lacks that file too" in one.log() for one in cluster.members)

        lose_marks(member)
        before = fingerprint(member)
        assert "need a repair" in refusal(server, "inspect", member.data)
        member.again()
        other.again()
        until("its advice", lambda: f"delete {home(member)}/etchd/expects-end" in member.log())
        assert fingerprint(member) == before and error_of(other, "kv/put", 1, key=text(b"elected")) == NO_RESPONSE
        (home(member) / "etchd/expects-end").unlink()
        write(member, b"after", b"consent")
        assert not any(list(home(one).glob("corrupt.*")) for one in cluster.members)

    with Cluster(server, flags=FAST) as cluster:
        (member,) = cluster.members
        write_series(member)
        lose_marks(member)
        member.again()
        write(member, b"after", b"alone")
        assert "no other voter could confirm it" in member.log()


def recover_from_evidence(server):
    """The data that a repair has set aside for a passing fault is the newest once the leader is lost."""
    with Cluster(server, server, server, flags=FAST) as cluster:
        fill(cluster)
        leader, member, behind = roles(cluster)
        behind.kill()
        write(leader, b"acknowledged", b"by two")
        leader.kill()
        member.kill()
        path = files(member, "revision file")[0]
        flip(path, 5000)
        behind.again()
        member.again()
        until("the start of the repair", lambda: "repairing this member" in member.log())
        member.kill()
        behind.kill()

        recover = [server, "recover", member.data, behind.data]
        assert f"The newest data is in {behind.data}" in refusal(*recover)
        flip(home(member) / "corrupt.1/member/etchd/data" / path.name, 5000)
        subprocess.run([*recover, "--yes"], capture_output=True, check=True)
        member.again()
        insist(member, "kv/range", key=text(b"a"))
        assert cluster.ctl("get", "acknowledged", "--print-value-only", endpoints=[member]) == "by two\n"


def half_full_disk(server):
    """The snapshot fits only without the intact files of the corrupt data."""
    with Cluster(server, server, server, flags=[*FAST, "--snapshot-catchup-entries=10"]) as cluster:
        leader, member, _ = roles(cluster)
        for number in range(60):
            write(leader, b"key%d" % number, random.randbytes(1_000_000))
        cluster.check_equal()
        cluster.ctl("defrag", endpoints=[member])
        stop(member)

        moved = shutil.move(member.data, f"{cluster.folder}/moved")
        os.mkdir(member.data)
        used = sum(path.stat().st_size for path in pathlib.Path(moved).rglob("*"))
        with mounts.small_disk(member.data, f"size={used + (10 << 20)}") as is_mounted:
            if not is_mounted:
                return
            shutil.copytree(moved, member.data, dirs_exist_ok=True)
            flip(path := files(member, "revision file")[0], 5000)
            member.again()
            await_repair(cluster, member)
            cluster.check_equal()
            during, _, after = member.log().partition("repaired this member")
            assert "to make space" in during and "deleting corrupt data" not in during
            # Once the repair is complete, the rest of the evidence may give way to the WAL.
            assert (home(member) / "corrupt.1/member/etchd/data" / path.name).exists() or "deleting corrupt data" in after


def copies(server):
    """A zeroed end of the WAL is noticed in a copy, too. A copy whose files were read at different times still starts."""
    with Cluster(server, flags=FAST) as cluster:
        [member], live, stopped = cluster.members, f"{cluster.folder}/live", f"{cluster.folder}/stopped"
        write(member, b"key", b"copied")
        # cp fails if a file is renamed while it reads the directory.
        freeze(member)
        subprocess.run(["cp", "-a", member.data, live], check=True)
        member.process.send_signal(signal.SIGCONT)
        write_series(member)
        await_end_mark(member)
        subprocess.run(["cp", "-a", home(member) / "etchd/raft/end", f"{live}/member/etchd/raft/"], check=True)
        stop(member)
        zero(path := files(member, "WAL")[-1], batches(path)[-4], 1 << 20)
        before = fingerprint(member)
        member.again()
        assert "the last writes or the last segment are missing" in await_exit(member) and fingerprint(member) == before
        subprocess.run(["cp", "-a", member.data, stopped], check=True)
        refused = refusal(server, "inspect", stopped, "--export", f"{cluster.folder}/export.db")
        # The lost writes could have enabled authentication.
        assert "any changes after revision" in refused and "--allow-stale-auth" in refused, refused
        assert "it is corrupt" in refusal(server, "recover", stopped, "--yes")
        assert "A copy lacks the last writes" in refusal(server, "recover", live)
        for path in (home(member) / "etchd/raft").iterdir():
            os.truncate(path, 0)
        member.again()
        assert "its files are empty" in await_exit(member)
        subprocess.run(["sh", "-c", 'rm -r "$0" && mv "$1" "$0"', member.data, live], check=True)
        member.again()
        insist(member, "kv/range", key=text(b"key"))
        assert cluster.ctl("get", "key", "--print-value-only") == "copied\n" and "lacks the last writes" in member.log()


def mismatch(server):
    """A leader with other values blames a follower, repairs itself nevertheless, keeps its copy and clears the alarm."""
    with Cluster(server, server, server, flags=[*FAST, "--corrupt-check-time=1s"]) as cluster:
        snapshot, odd = f"{cluster.folder}/snapshot.db", cluster.members[0]
        cluster.ctl("put", "key", "the right value")
        cluster.ctl("snapshot", "save", snapshot, endpoints=[odd])
        content = pathlib.Path(snapshot).read_bytes()
        # A database without the trailing checksum is accepted as a copy of etcd's file.
        pathlib.Path(snapshot + ".odd").write_bytes(content[:-32].replace(b"the right value", b"the wrong value"))
        for member in cluster.members:
            member.kill()
        for member in cluster.members:
            subprocess.run(["rm", "-r", member.data], check=True)
            restore = [os.path.join(servers.ORACLES, "bin", "etcdutl"), "snapshot", "restore", snapshot + ".odd" * (member is odd)]
            flags = [f"--name={member.name}", f"--data-dir={member.data}", f"--initial-advertise-peer-urls={member.peer}"]
            subprocess.run([*restore, *flags, cluster.naming("new", cluster.members)[0], "--skip-hash-check"], capture_output=True, check=True)
            member.command += [] if member is odd else ["--avoid-leading"]
        for member in cluster.members:
            member.again()
        await_repair(cluster, odd)
        write(odd, b"after", b"")
        cluster.check_equal()
        assert cluster.ctl("get", "key", "--print-value-only", endpoints=[odd]) == "the right value\n"
        assert not any(REPAIRED in member.log() for member in cluster.members[1:])
        assert subprocess.run([server, "inspect", home(odd) / "corrupt.1"], capture_output=True, check=False).returncode == 0


def has_replaced_files(member):
    """One corrupt file may have come from the peers instead. A member that is restarting has neither metric."""
    found = metric(member, "etchd_corrupt_files_total")
    replaced = metric(member, 'etchd_repairs_total{source="memory"}')
    return None not in (found, replaced) and found - replaced in (0, 1)


def corrupt_at_random(cluster, dice):
    """Makes one corruption, waits until it is gone, and returns how that went."""
    member, kind = dice.choice(cluster.members), dice.choice(list(KINDS))
    trust_disk(member)
    if not all(files(member, kind) for kind in KINDS):
        cluster.ctl("defrag", endpoints=[member])
    before, is_running = member.log().count(REPAIRED), dice.random() < 0.25
    is_stopped = not is_running and dice.random() < 0.3
    if is_running:
        # The files change, and the WAL's end moves.
        freeze(member)
    else:
        (stop if is_stopped else type(member).kill)(member)
    path = dice.choice(files(member, kind))
    how = dice.choice(["flip", "flip", "zero", "truncate", "delete"])
    offset = offset_in(path, dice.random())
    if kind == "WAL" and how != "flip" and path == files(member, kind)[-1] and not is_running and not is_stopped:
        # The loss of the last second before a crash looks like an old copy, and stops the member by design.
        how = how if how == "truncate" or offset < batches(path)[-1:][0] - BLOCK and how == "zero" else "flip"
    if how == "flip":
        flip(path, offset)
    elif how == "zero":
        zero(path, offset - offset % BLOCK, 1 << 30 if is_stopped else BLOCK)
    elif how == "truncate":
        os.truncate(path, offset)
    else:
        path.unlink()
    if is_running:
        member.process.send_signal(signal.SIGCONT)
        passes = member.log().count("finished verifying all files")
        cluster.ctl("defrag", endpoints=[member], check=False)
        until("a pass", lambda: member.log().count("finished verifying all files") > passes or member.log().count(REPAIRED) > before)
        until("new files", lambda: has_replaced_files(member))
        # Only a restart proves that the files are whole.
        member.kill()
    logged = len(member.log())
    member.again()

    def is_ready():
        assert member.process.poll() is None, f"{member.name} has exited after {how} at {offset} of {path}"
        return (get(member, "/readyz") or [0])[0] == 200

    until(f"{member.name} after {how} at {offset} of {path}", is_ready)
    if "repairing this member" in member.log()[logged:]:
        until("the end of its repair", lambda: REPAIRED in member.log()[logged:])
    if member.log().count(REPAIRED) > before:
        return f"{kind} from peers"
    return "from memory or by a checkpoint" if is_running else "not needed by a restart"


def under_load(server, corruptions, seed):
    """Makes random corruptions under load, with a linearizable history."""
    dice, outcomes = random.Random(seed), collections.Counter()
    while outcomes.total() < corruptions:
        # A new cluster keeps the logs and the history short.
        with Cluster(server, server, server, flags=[*FAST, "--snapshot-count=400"]) as cluster:
            fill(cluster)
            with Witness(cluster, f"-seed={dice.randrange(1 << 30)}") as witness:
                for _ in range(min(50, corruptions - outcomes.total())):
                    outcomes[corrupt_at_random(cluster, dice)] += 1
            checked = witness.check()
            cluster.check_equal()
        print(f"{outcomes.total()} corruptions: {dict(outcomes)}; the last history had {json.dumps(checked)}", flush=True)


def main():
    parser = cases.parser(__doc__)
    parser.add_argument("--corruptions", type=int, default=150, metavar="N", help="the size of the case `corruptions`")
    options = parser.parse_args()
    random.seed(options.seed)

    plain = (
        every_file, first_member, other_peers, evidence, scrubber, mapped, waiting, floor, two_of_three, two_members,
        passing_fault, lost_tail, erased_tail, lost_end_marks, recover_from_evidence, half_full_disk, copies, mismatch,
    )  # fmt: skip
    default = {"load": functools.partial(under_load, corruptions=12, seed=options.seed)}
    default |= {case.__name__: case for case in plain}
    on_request = {
        "floor-0.6.0": functools.partial(floor, older=servers.released("0.6.0")),
        "corruptions": functools.partial(under_load, corruptions=options.corruptions, seed=options.seed),
    }
    cases.run(options, default | on_request, options.server, on_request=on_request)


if __name__ == "__main__":
    main()
