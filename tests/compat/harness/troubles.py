"""The faults that faults.py makes, and what the members that they spare have to achieve meanwhile.

A fault is a function of a Strike. It breaks something, says what it expects, and lets some time pass. Whatever it
leaves broken is healed after it.
"""

import contextlib
import itertools
import random
import shutil
import signal
import time

from harness import clusters, servers
from harness.stalls import Stalls
from harness.testbed import ELECTION_TIMEOUT, call, put
from harness.waiting import until

# Members that form a majority and reach each other have to take writes after so many seconds.
PROGRESS = 10 * ELECTION_TIMEOUT
# After this amount of data, log segments and growing databases soon need more disk space.
MEGABYTES_ON_FULL_DISK = 24
# The server under test keeps 32 MiB of its log for members that are behind. etcd has flags for this.
MEGABYTES_MISSED = 40
# etcd gives up a proposal of its own after this many seconds.
ETCD_REQUEST_TIMEOUT = 5 + 2 * ELECTION_TIMEOUT


def names(members):
    return " ".join(member.name for member in members)


def ways(sources, targets):
    """Returns the links from some members to others, in this direction only."""
    return {(source.host, target.host) for source in sources for target in targets if source is not target}


def between(some, others):
    return ways(some, others) | ways(others, some)


class Strike:
    """One fault from its beginning until everything works again. All choices come from `dice`."""

    def __init__(self, bed, witness, dice, longest_silence):
        self.bed, self.witness, self.dice, self.longest_silence = bed, witness, dice, longest_silence
        self.began, self.undo = time.monotonic(), contextlib.ExitStack()
        self.down, self.may_end, self.has_sleeper = [], [], False
        self.waits, self.complaints = [], []
        # etcd promises no such time.
        self.limit = 2 * PROGRESS if bed.has_etcd else PROGRESS
        # Faults strike the members in this order. The leader is first in half of the cases, or more.
        self.leader = bed.await_leader()
        self.order = dice.sample(bed.members, len(bed.members))
        if dice.random() < 0.5:
            self.order.sort(key=lambda member: member is not self.leader)
        self.one, self.majority = self.order[0], len(self.order) // 2 + 1

    def say(self, text):
        print(f"{time.strftime('%H:%M:%S')}    {text}", flush=True)

    def minority(self):
        return self.order[: self.dice.randint(1, len(self.order) - self.majority)]

    def some(self):
        """Returns a minority in most cases, and otherwise a majority or all."""
        return self.minority() if self.dice.random() < 0.7 else self.order[: self.dice.randint(self.majority, len(self.order))]

    def hold(self, shortest=0.5, longest=5):
        """Lets the fault last. The time that was spent waiting for writes counts."""
        time.sleep(max(0, self.began + self.dice.uniform(shortest, longest) - time.monotonic()))

    def announce(self, healthy=()):
        self.witness.announce(healthy, self.has_sleeper)

    @contextlib.contextmanager
    def sparing(self, victims):
        """Frames a fault that takes its victims out completely. If the others are a majority, they have to go on."""
        others = self.bed.others(*victims)
        others = others if len(others) >= self.majority else []
        self.announce(others)
        yield
        if others:
            self.expect_writes(others)

    def expect_writes(self, members, count=None):
        """Complains unless each of the members, or `count` of them, takes a write soon. The time in which a member has
        waited for a processor does not count, and a machine that stands still excuses everything.
        """
        before = self.bed.queued()
        with Stalls() as stalls:
            waited = self.bed.await_writes(members, count)
        queued = max((seconds - before.get(thread, seconds) for thread, seconds in self.bed.queued().items()), default=0)
        self.waits.append(waited)
        text = f"writes at {f'{count} of ' if count else ''}{names(members)} after {waited:.1f} s"
        if not servers.in_time(waited - queued <= self.limit) and not stalls.found():
            self.complaints.append(f"progress: {text}, where {self.limit} s are allowed")
        self.say(f"{text}, while the machine stood still ({stalls.found()})" if stalls.found() else text)

    def expect_some_write(self):
        """Waits for a write where the victims are only impaired. One of them may go on leading, at any pace."""
        self.say(f"a write after {self.bed.await_writes(self.order, 1):.1f} s")

    def lose(self, links):
        """Cuts these links, and restores all others."""
        self.undo.callback(self.bed.net.lose, ())
        self.bed.net.lose(links)

    def cut(self, victims):
        """Cuts the victims off from all members. Sometimes their clients lose them, too."""
        links, outside = between(victims, self.order), self.bed.net.outside
        has_clients = self.dice.random() < 0.7
        if not has_clients:
            links |= {link for victim in victims for link in ((victim.host, outside), (outside, victim.host))}
        self.say(f"{names(victims)} cut off{'' if has_clients else ', also from clients'}")
        self.lose(links)
        return links

    def kill(self, victims, number=signal.SIGKILL):
        self.say(f"{number.name} for {names(victims)}")
        for victim in victims:
            victim.process.send_signal(number)
        until(f"the end of {names(victims)}", lambda: all(v.process.poll() is not None for v in victims))
        self.down += victims

    def lull(self, victims):
        """Prepares for members that stand still. A leader of etcd that wakes up revokes leases that are alive."""
        self.has_sleeper |= any(servers.is_etcd(victim.binary) for victim in victims)

    def pause(self, victims):
        self.say(f"SIGSTOP for {names(victims)}")
        for victim in victims:
            self.undo.callback(victim.process.send_signal, signal.SIGCONT)
            victim.process.send_signal(signal.SIGSTOP)

    def repeat(self, step):
        """Repeats a step in the background. It has dice of its own, as the number of its steps depends on the timing."""
        dice = random.Random(self.dice.random())
        self.undo.enter_context(clusters.repeated(lambda: step(dice)))

    def flood(self, megabytes, members):
        """Writes large values, for at most ten seconds. Some of them may fail."""
        end = time.monotonic() + 10
        for number, member in zip(range(megabytes), itertools.cycle(members)):
            if time.monotonic() < end:
                put(member, b"flood", f"{number}/{time.time()}/".encode().ljust(1 << 20, b"x"), 2)

    def restore(self):
        """Ends what is going on, and starts the members that are down."""
        self.undo.close()
        for member in self.order:
            if member.process.poll() is not None:
                if member not in self.down + self.may_end:
                    raise RuntimeError(f"{member.name} has ended by itself with {member.process.returncode}")
                member.again()
        self.down, self.began = [], time.monotonic()

    def heal(self):
        """Restores everything, and waits until all members work. Those that have to catch up may take long."""
        self.announce()
        self.restore()
        self.expect_writes(self.order, self.majority)
        if self.may_end:
            # A member may notice only now what has happened to its disk.
            until("writes at all members", lambda: self.restore() or all(put(m, b"probe", b"") for m in self.order))
        self.bed.await_writes(self.order)
        self.may_end = []
        self.restore()
        if self.has_sleeper:
            # etcd proposes 16 revocations at a time. Those that are lost with its leadership delay the others
            # until they time out.
            time.sleep(ETCD_REQUEST_TIMEOUT + 1)
        self.witness.announce(self.order)


# Faults of links.


def cut(strike):
    """Each member of a minority is alone."""
    victims = strike.minority()
    with strike.sparing(victims):
        strike.cut(victims)
    strike.hold()


def split(strike):
    """A minority has only itself."""
    victims = strike.order[: len(strike.order) - strike.majority]
    with strike.sparing(victims):
        strike.lose(between(victims, strike.bed.others(*victims)))
    strike.hold()


def shatter(strike):
    """No member reaches any other."""
    strike.lose(between(strike.order, strike.order))
    strike.hold()


def mute(strike):
    """Everything that a member sends to the others is lost."""
    with strike.sparing([strike.one]):
        strike.lose(ways([strike.one], strike.order))
    strike.hold()


def deaf(strike):
    """Everything that the others send to a member is lost."""
    with strike.sparing([strike.one]):
        strike.lose(ways(strike.order, [strike.one]))
    strike.hold()


def bridge(strike):
    """Two halves reach only the member between them."""
    strike.lose(between(strike.order[: strike.majority - 1], strike.order[strike.majority :]))
    strike.expect_writes(strike.order, strike.majority)
    strike.hold()


def ring(strike):
    """Each member reaches only its neighbours, so that no two see the same majority. Three members form a line."""
    order = strike.order
    neighbours = [*itertools.pairwise(order), *([(order[-1], order[0])] if len(order) > 3 else [])]
    strike.lose(between(order, order).difference(*(between([one], [other]) for one, other in neighbours)))
    strike.expect_some_write()
    strike.hold()


def tangle(strike):
    """Any links fail in any direction, and soon others do."""
    links = [(one.host, other.host) for one, other in itertools.permutations(strike.order, 2)]
    for _ in range(3):
        strike.lose({link for link in links if strike.dice.random() < 0.25})
        time.sleep(strike.dice.uniform(0.2, 2))


def flap(strike):
    """A member's links come and go, at about the pace of elections."""
    for _ in range(3):
        strike.lose(between([strike.one], strike.order))
        time.sleep(strike.dice.uniform(0.3, 1.6))
        strike.lose(())
        time.sleep(strike.dice.uniform(0.1, 1))


def silence(strike):
    """A minority is silent for so long that all connections and all attempts to connect time out."""
    victims = strike.minority()
    with strike.sparing(victims):
        strike.cut(victims)
    strike.hold(strike.longest_silence / 2, strike.longest_silence)
    strike.expect_writes(strike.bed.others(*victims))


def blip(strike):
    """The largest minority stays silent, while one more member is away for a moment and returns."""
    silent = strike.order[: len(strike.order) - strike.majority]
    with strike.sparing(silent):
        links = strike.cut(silent)
    strike.hold(strike.longest_silence / 4, strike.longest_silence / 2)
    others, away = strike.bed.others(*silent), strike.order[-1]
    strike.announce()
    strike.say(f"{away.name} is away, too")
    strike.lose(links | between([away], strike.order))
    time.sleep(strike.dice.uniform(6, 9))
    strike.lose(links)
    strike.expect_writes(others)


def refuse(strike):
    """A firewall answers with resets when members call a member. The connections that it opens itself work."""
    port = strike.one.peer.rpartition(":")[2]
    strike.undo.enter_context(strike.one.host.filtered(f"tcp dport {port} reject with tcp reset"))
    strike.expect_some_write()
    strike.hold()


def reset(strike):
    """All connections of a member are reset again and again."""

    def step(dice):
        strike.one.host.reset()
        time.sleep(dice.uniform(0.1, 0.6))

    if not strike.one.host.reset():
        raise RuntimeError("the kernel cannot reset connections (CONFIG_INET_DIAG_DESTROY)")
    strike.repeat(step)
    strike.expect_some_write()
    strike.hold()


def lossy(strike):
    """A part of the packets between members is lost."""
    percent, outside = strike.dice.choice((2, 10, 25)), strike.bed.net.outside.address
    for victim in strike.some():
        strike.say(f"{victim.name} loses {percent} %")
        strike.undo.enter_context(victim.host.filtered(f"ip saddr != {outside} numgen random mod 100 < {percent} drop"))
    strike.expect_some_write()
    strike.hold(2)


def narrow(strike):
    """A member's link carries less than is written."""
    megabits = strike.dice.choice((5, 20, 50))
    strike.say(f"{strike.one.name} has {megabits} Mbit/s")
    strike.undo.enter_context(strike.one.host.narrow(megabits))
    strike.flood(max(1, megabits // 3), strike.order[1:])
    strike.expect_some_write()
    strike.hold(2)


# Faults of processes.


def kill(strike):
    """Members get SIGKILL."""
    victims = strike.some()
    with strike.sparing(victims):
        strike.kill(victims)
    strike.hold(0, 3)


def stop(strike):
    """A member gets SIGTERM."""
    with strike.sparing([strike.one]):
        strike.kill([strike.one], signal.SIGTERM)
    strike.hold(0, 3)


def pause(strike):
    """Members stand still."""
    victims = strike.some()
    strike.lull(victims)
    with strike.sparing(victims):
        strike.pause(victims)
    strike.hold()


def wake(strike):
    """A member stands still, and then serves its clients without hearing of what has happened meanwhile."""
    strike.lull([strike.one])
    with strike.sparing([strike.one]):
        strike.pause([strike.one])
        strike.lose(between([strike.one], strike.order))
    strike.hold(2)
    strike.one.process.send_signal(signal.SIGCONT)
    time.sleep(1.5)


def miss(strike):
    """A member misses so much that it needs a snapshot. Its transfer is often disturbed."""
    with strike.sparing([strike.one]):
        strike.dice.choice((strike.kill, strike.cut))([strike.one])
    strike.flood(MEGABYTES_MISSED, strike.order[1:])
    if strike.dice.random() < 0.6:
        strike.announce()
        strike.restore()
        time.sleep(strike.dice.uniform(0, 1))
        strike.dice.choice((strike.kill, strike.cut))([strike.dice.choice((strike.one, strike.bed.await_leader()))])
        strike.hold(1, 3)


def both(strike):
    """Two members fail at once, each in another way."""
    victims = strike.order[:2]
    strike.lull(victims)
    with strike.sparing(victims):
        for harm, victim in zip(strike.dice.sample((strike.kill, strike.pause, strike.cut), 2), victims):
            harm([victim])
    strike.hold()


# Faults of disks.


def freeze(strike):
    """Disks hang."""
    victims = strike.some()
    strike.lull(victims)
    with strike.sparing(victims):
        for victim in victims:
            strike.undo.enter_context(victim.host.frozen())
    strike.hold()


def slow(strike):
    """Each write to some disks takes up to most of a second."""
    victims = strike.some()
    strike.lull(victims)
    strike.announce()
    for victim in victims:

        def step(dice, host=victim.host):
            with host.frozen():
                time.sleep(dice.uniform(0.05, 0.8))
            time.sleep(0.02)

        strike.repeat(step)
    strike.expect_some_write()
    strike.hold(2)


def full(strike):
    """A disk fills up. Its member may end, and has to go on with all its data when there is space again."""
    strike.may_end.append(strike.one)
    strike.undo.enter_context(strike.one.host.full())
    strike.flood(MEGABYTES_ON_FULL_DISK, strike.order[1:])
    strike.expect_writes(strike.order[1:])
    strike.hold()


def remount(victims):
    for victim in victims:
        victim.host.unmount()
        victim.host.mount()


def fail(strike):
    """Every access to the disks of a minority fails. What was synced is there when they return."""
    victims = strike.minority()
    with strike.sparing(victims):
        for victim in victims:
            victim.host.fail()
    strike.hold()
    strike.kill(victims)
    remount(victims)


def power(strike):
    """Machines lose their power, and with it everything that was not synced."""
    victims = strike.dice.choice((strike.some(), strike.order))
    with strike.sparing(victims):
        strike.kill(victims)
        for victim in victims:
            victim.host.fail()
    remount(victims)


# Changes of members.


def move(strike):
    """The lead is handed from member to member."""

    def leads(member):
        status = call(member, "maintenance/status")
        if not status:
            return False
        number = status["header"]["member_id"]
        if status.get("leader") == number:
            return True
        return call(strike.bed.await_leader(), "maintenance/transfer-leadership", 3, targetID=number) is not None

    for member in strike.order:
        until(f"{member.name} to lead", lambda member=member: leads(member), pause=0.3)
        time.sleep(0.3)


def replace(strike):
    """A member is removed. An empty one joins at its address as a learner, meets another fault, and is promoted."""
    bed, member = strike.bed, strike.one
    others = itertools.cycle(bed.others(member))

    def listed(by=None):
        answer = until("the list of members", lambda: call(by or next(others), "cluster/member/list", linearizable=True))
        return next((row for row in answer["members"] if member.peer in row["peerURLs"]), None)

    def change(verb, is_done, **request):
        """Repeats a change, because members refuse it until they have been connected for five seconds."""

        def attempt():
            call(next(others), f"cluster/member/{verb}", 3, **request)
            return is_done(listed())

        until(f"`member {verb}` of {member.name}", attempt, pause=0.5)
        strike.say(f"member {verb} {member.name}")

    change("remove", lambda row: not row, ID=listed()["ID"])
    member.kill()
    shutil.rmtree(member.data)
    change("add", bool, peerURLs=[member.peer], isLearner=True)
    # A member that does not know of the change yet would tell the new one that it is not a member.
    for other in bed.others(member):
        listed(other)
    member.start("existing", bed.members)
    until(f"the start of {member.name}", lambda: call(member, "kv/range", key="AA==", serializable=True))
    strike.dice.choice((strike.kill, strike.cut))([strike.dice.choice(strike.order)])
    time.sleep(strike.dice.uniform(0, 2))
    strike.restore()
    change("promote", lambda row: not row.get("isLearner"), ID=listed()["ID"])


GROUPS = {
    "links": (cut, split, shatter, mute, deaf, bridge, ring, tangle, flap, refuse, reset, lossy, narrow),
    "silences": (silence, blip),
    "processes": (kill, stop, pause, wake, miss, both),
    "disks": (freeze, slow, full, fail, power),
    "members": (move, replace),
}
