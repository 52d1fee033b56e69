//! Tests of locks and elections: who gets them next, and what happens to the keys of clients that go away.

use super::*;
use crate::front::locks::contender::lock_key_range;
use crate::front::locks::waiting_lines::WaitingLines;
use etchd_consensus::peers::LockRules;
use etchd_state::api::log_payload;
use etchd_state::api::requests::{
    AuthOperation, AuthRoleDeleteRequest, CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest,
    LockRequest, LogOperation, Permission, Secret,
};
use etchd_state::apply::{Applier, ApplyOutcome};
use etchd_state::auth::{AuthState, Caller, PasswordHash, Role, User};
use etchd_state::checkpoint::ReplicatedState;
use etchd_state::credentials::{SimpleTokens, password};
use etchd_stdx::prng::Prng;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{RangeQuery, RangeWalk};

/// A shard with a sequencer that applies every entry at once, and clients that send JSON.
struct Contest {
    world: World,
    applier: Applier,
    /// The user and auth revision of each entry so far.
    callers: Vec<(String, u64)>,
    /// The number of ReadIndex requests.
    read_indexes: usize,
}

impl Contest {
    fn new() -> Contest {
        Contest::with(ReplicatedState::default())
    }

    fn with(replicated: ReplicatedState) -> Contest {
        let mut contest = Contest {
            world: World::new(usize::MAX),
            applier: Applier::new(Store::new(1), replicated, 2),
            callers: Vec::new(),
            read_indexes: 0,
        };
        contest.publish();
        contest
    }

    fn publish(&mut self) {
        let view = &mut self.world.view;
        view.kv = self.applier.store_mut().view();
        view.leases = self.applier.leases().clone();
        view.auth = self.applier.auth().clone();
        view.marks = self.applier.marks().clone();
    }

    fn apply(&mut self, caller: Caller<'_>, operation: LogOperation) -> ApplyOutcome {
        let mut outcome = self.applier.begin(caller, operation);
        while outcome.is_none() {
            if let SliceStep::Done(done) = self.applier.step(&mut WorkBudget::new(u32::MAX)) {
                outcome = Some(done);
            }
        }
        self.publish();
        outcome.expect("it is applied")
    }

    /// Replies to the next request to the sequencer, if there is one.
    fn respond_to_next(&mut self) -> bool {
        let Some(request) = self.world.front.poll_request() else { return false };
        let reply = self.carry_out(request);
        self.reply(reply);
        true
    }

    /// Takes the next request to the sequencer, so that it can be delayed.
    fn hold_next(&mut self) -> ToSequencer {
        self.world.settle();
        self.world.front.poll_request().expect("the shard has a request")
    }

    fn reply(&mut self, message: FromSequencer) {
        self.world.front.handle_reply(message, &self.world.view);
        self.world.settle();
    }

    /// Executes a request to the sequencer, and returns the reply.
    fn carry_out(&mut self, request: ToSequencer) -> FromSequencer {
        let reply = match request.request {
            SequencerRequest::Propose(proposal) => {
                let entry = log_payload::decode(&proposal.payload).expect("an entry");
                self.callers.push((entry.username.clone(), entry.auth_revision));
                let caller = Caller { name: &entry.username, revision: entry.auth_revision };
                SequencerReply::Applied(self.apply(caller, entry.operation))
            }
            SequencerRequest::ReadIndex => {
                self.read_indexes += 1;
                SequencerReply::ReadIndex
            }
            _ => SequencerReply::Done,
        };
        FromSequencer::new(request.ticket, reply)
    }

    fn settle(&mut self) {
        self.world.settle();
        while self.respond_to_next() {}
    }

    /// Sends a request from a new client, and does nothing else.
    fn send(&mut self, path: &str, body: &str, token: &str) -> SlabKey {
        let key = self.receive(path, body, token);
        self.begin();
        key
    }

    /// Lets the shard read the request of a new client.
    fn receive(&mut self, path: &str, body: &str, token: &str) -> SlabKey {
        let world = &mut self.world;
        let key = world.keys.insert(());
        world.front.handle_accepted(key, 0, RemotePeer::default(), world.now);
        world.sent.insert(key, (Vec::new(), false));
        let request = format!(
            "POST /v3/{path} HTTP/1.1\r\nHost: a\r\n{token}Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        world.front.handle_bytes(key, request.as_bytes(), &world.view, world.now);
        key
    }

    fn begin(&mut self) {
        let world = &mut self.world;
        let (origin, request) = world.front.poll_http().expect("a request has come");
        world.front.begin_json(origin, &request, Vec::new(), &world.view, world.now);
    }

    fn call(&mut self, path: &str, body: &str) -> SlabKey {
        let key = self.send(path, body, "");
        self.settle();
        key
    }

    /// Disconnects a client, and lets the shard settle.
    fn leave(&mut self, client: SlabKey) {
        self.hang_up(client);
        self.settle();
    }

    /// Disconnects a client, and does nothing else.
    fn hang_up(&mut self, client: SlabKey) {
        self.world.front.handle_closed(client, true, &self.world.view, self.world.now);
    }

    /// The revision in the header of a client's response.
    fn revision(&self, client: SlabKey) -> i64 {
        let response = self.response_of(client);
        let (_, rest) = response.split_once(r#""revision":""#).expect("it has a header");
        rest.split('"').next().and_then(|number| number.parse().ok()).expect("it is a number")
    }

    /// The values that an observer has received.
    fn values(&self, observer: SlabKey) -> Vec<String> {
        self.response_of(observer).split(r#""value":""#).skip(1).map(|rest| rest[..4].to_owned()).collect()
    }

    fn delete(&mut self, key: &str) {
        let delete = DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
        self.apply(Caller::default(), LogOperation::DeleteRange(delete));
    }

    fn response_of(&self, client: SlabKey) -> String {
        let sent = String::from_utf8(self.world.sent[&client].0.clone()).expect("it is text");
        sent.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default()
    }

    /// The keys of the lock or election `l`.
    fn keys(&self) -> Vec<String> {
        let kv = &self.world.view.kv;
        let mut walk = RangeWalk::new(RangeQuery::plain(lock_key_range(b"l"), kv.revision()));
        let SliceStep::Done(found) = walk.step(kv, &mut WorkBudget::new(u32::MAX)) else {
            panic!("it is one slice")
        };
        found.records.iter().map(|record| String::from_utf8_lossy(record.key()).into_owned()).collect()
    }

    fn grant(&mut self, lease: i64) {
        self.call("lease/grant", &format!(r#"{{"TTL":60,"ID":{lease}}}"#));
    }
}

const KEY_1: &str = r#""key":"bC8x""#;
const KEY_2: &str = r#""key":"bC8y""#;
const KEY_3: &str = r#""key":"bC8z""#;

fn lock(lease: i64) -> String {
    format!(r#"{{"name":"bA==","lease":{lease}}}"#)
}

fn campaign(value: &str, lease: i64) -> String {
    format!(r#"{{"name":"bA==","lease":{lease},"value":"{value}"}}"#)
}

const BOTH_SERVICES: [&str; 2] = ["lock/lock", "election/campaign"];

/// Three clients hold the lock `l` with the leases 1 to 3, or wait for it.
fn queue(contest: &mut Contest) -> [SlabKey; 3] {
    [1, 2, 3].map(|lease| {
        contest.grant(lease);
        contest.call("lock/lock", &lock(lease))
    })
}

#[test]
fn a_lock_goes_from_one_client_to_the_next() {
    for is_alone in [true, false] {
        let mut contest = Contest::new();
        contest.world.view.local_read_ok = is_alone;
        let [first, second, third] = queue(&mut contest);
        assert!(contest.response_of(first).contains(KEY_1), "{}", contest.response_of(first));
        assert_eq!(contest.keys(), ["l/1", "l/2", "l/3"]);
        assert_eq!((contest.response_of(second), contest.response_of(third)), (String::new(), String::new()));
        assert_eq!(contest.read_indexes, 0);
        // The second one leaves, so the third one is next.
        contest.leave(second);
        assert_eq!(contest.keys(), ["l/1", "l/3"]);
        assert_eq!(contest.response_of(third), "");
        contest.call("lock/unlock", r#"{"key":"bC8x"}"#);
        assert!(contest.response_of(third).contains(KEY_3), "{}", contest.response_of(third));
        // After a wait, ReadIndex confirms that the key still exists.
        assert_eq!(contest.read_indexes, usize::from(!is_alone));
        assert_eq!(contest.world.front.gauges().watch.streams, 0);
    }
}

#[test]
fn a_waiter_that_has_lost_its_lease_is_notified_at_once() {
    for (path, error) in
        [("lock/lock", "mutex: session is expired"), ("election/campaign", "election: not leader")]
    {
        let mut contest = Contest::new();
        contest.grant(1);
        contest.grant(2);
        contest.call(path, &lock(1));
        let waiting = contest.call(path, &lock(2));
        contest.apply(Caller::default(), LogOperation::LeaseRevoke(LeaseRevokeRequest { id: 2 }));
        contest.settle();
        assert_eq!(contest.world.front.gauges().watch.streams, 0);
        assert_eq!(
            contest.response_of(waiting),
            format!(r#"{{"error":"{error}","code":2,"message":"{error}"}}"#)
        );
    }
}

/// A client goes away before it learns that it has the lock. Its key must not stay, but a key that was there
/// before must.
#[test]
fn a_key_that_nobody_knows_of_is_deleted() {
    let mut contest = Contest::new();
    contest.grant(1);
    let client = contest.send("lock/lock", &lock(1), "");
    contest.world.front.handle_closed(client, true, &contest.world.view, contest.world.now);
    assert!(contest.respond_to_next(), "the key is added");
    assert_eq!(contest.keys(), ["l/1"]);
    contest.settle();
    assert!(contest.keys().is_empty());

    contest.call("lock/lock", &lock(1));
    let again = contest.send("lock/lock", &lock(1), "");
    contest.leave(again);
    assert_eq!(contest.keys(), ["l/1"]);
}

#[test]
fn a_call_whose_client_has_gone_before_it_begins_leaves_nothing() {
    let mut contest = Contest::new();
    (1..=2).for_each(|lease| contest.grant(lease));
    contest.call("lock/lock", &lock(1));
    let watch = r#"{"create_request":{"key":"aw=="}}"#;
    for (path, body) in [("lock/lock", &*lock(2)), ("election/campaign", &lock(2)), ("watch", watch)] {
        let client = contest.receive(path, body, "");
        assert!(!contest.world.front.handle_closed(client, false, &contest.world.view, contest.world.now));
        contest.begin();
        contest.settle();
        assert!(contest.world.is_closed(client), "{path}");
        assert_eq!(contest.keys(), ["l/1"]);
        assert_eq!(contest.world.front.gauges().watch.streams, 0);
    }
}

/// The sequencer accepts only a few requests at once. All keys are still deleted, and a lost deletion is retried.
#[test]
fn keys_are_deleted_within_the_credits() {
    let mut contest = Contest::new();
    contest.grant(1);
    contest.call("lock/lock", &lock(1));
    let client = contest.world.connect();
    for lease in 2..52_u32 {
        contest.grant(lease.into());
        let lock = LockRequest { name: "l".into(), lease: lease.into() };
        contest.world.send(client, &call(2 * lease + 1, "/v3lockpb.Lock/Lock", &encode(&lock)));
        contest.settle();
    }
    assert_eq!(contest.keys().len(), 51);
    contest.world.front.set_credits(3);
    contest.world.front.handle_closed(client, true, &contest.world.view, contest.world.now);
    contest.world.settle();
    assert_eq!(contest.world.front.gauges().outstanding, 3);
    assert!(!contest.world.front.is_empty(), "a stop waits for them");
    let lost = contest.world.front.poll_request().expect("a deletion");
    let reply = SequencerReply::Rejected(RequestRejection::TimedOut);
    contest.world.front.handle_reply(FromSequencer::new(lost.ticket, reply), &contest.world.view);
    contest.settle();
    assert_eq!(contest.keys(), ["l/1"]);
    assert_eq!(contest.world.front.context.calls.len(), 0);
}

/// Each step runs as the client's user, even the last one after the client has left.
#[test]
fn steps_are_authorized_as_the_client() {
    let role = |name: &str, perm_type| Role {
        name: name.into(),
        permissions: vec![Permission { perm_type, key: "l/".into(), range_end: "l0".into() }],
    };
    let hash = password::hash(&Secret("x".to_owned()), password::COST_MIN, [1; 16]).expect("it is short");
    let user = |name: &str| User {
        name: name.into(),
        password: PasswordHash(hash.0.clone().into()),
        roles: vec![name.into()],
        no_password: false,
    };
    let roles = vec![
        role("both", Permission::READWRITE),
        role("reads", Permission::READ),
        role("writes", Permission::WRITE),
    ];
    let users = vec![user("both"), user("reads"), user("root"), user("writes")];
    let auth = AuthState::restore(true, 5, users, roles);
    let mut contest = Contest::with(ReplicatedState { auth, ..ReplicatedState::default() });
    let mut tokens = SimpleTokens::new(Duration::from_secs(300));
    for name in ["both", "reads", "writes"] {
        tokens.assign(format!("{name}.1").into(), name.into(), contest.world.now);
    }
    contest.world.view.tokens = tokens.table().clone();
    for name in ["reads", "writes"] {
        let rejected = contest.send(
            "lock/lock",
            r#"{"name":"bA==","lease":1}"#,
            &format!("Authorization: {name}.1\r\n"),
        );
        contest.settle();
        assert_eq!(
            contest.response_of(rejected),
            r#"{"error":"etcdserver: permission denied","code":2,"message":"etcdserver: permission denied"}"#
        );
    }
    let nobody = contest.call("lock/lock", r#"{"name":"bA=="}"#);
    assert_eq!(
        contest.response_of(nobody),
        r#"{"error":"etcdserver: user name is empty","code":2,"message":"etcdserver: user name is empty"}"#
    );
    for (token, error) in [("writes.1", "permission denied"), ("ended.0", "invalid auth token")] {
        let observer =
            contest.send("election/observe", r#"{"name":"bA=="}"#, &format!("Authorization: {token}\r\n"));
        contest.settle();
        assert!(contest.response_of(observer).contains(error), "{}", contest.response_of(observer));
    }
    assert!(contest.keys().is_empty());
    let clients = [0, 1].map(|_| {
        let client = contest.send("lock/lock", r#"{"name":"bA=="}"#, "Authorization: both.1\r\n");
        contest.settle();
        client
    });
    assert!(contest.response_of(clients[0]).contains(r#""key":"#));
    assert_eq!(contest.keys().len(), 2);
    contest.callers.clear();
    contest.leave(clients[1]);
    assert_eq!(contest.callers, [("both".to_owned(), 5)]);
    assert_eq!(contest.keys().len(), 1);

    let observer = contest.send("election/observe", r#"{"name":"bA=="}"#, "Authorization: reads.1\r\n");
    contest.settle();
    assert!(contest.response_of(observer).contains(r#""key":"#));
    let deletion = AuthOperation::RoleDelete(AuthRoleDeleteRequest { role: "reads".into() });
    let root = Caller { name: "root", revision: 5 };
    contest.apply(root, LogOperation::Auth(deletion));
    let put =
        PutRequest { key: contest.keys().remove(0).into(), value: "new".into(), ..PutRequest::default() };
    contest.apply(Caller { revision: 6, ..root }, LogOperation::Put(put));
    contest.settle();
    let response = contest.response_of(observer);
    assert!(response.contains("permission denied") && !response.contains("bmV3"), "{response}");
}

#[test]
fn an_observer_is_notified_of_every_leader() {
    let mut contest = Contest::new();
    contest.grant(1);
    contest.grant(2);
    let observer = contest.call("election/observe", r#"{"name":"bA=="}"#);
    let first = contest.call("election/campaign", &campaign("MTEx", 1));
    assert!(contest.response_of(first).contains(KEY_1));
    let second = contest.call("election/campaign", &campaign("MjIy", 2));
    contest.call("election/proclaim", r#"{"leader":{"key":"bC8x","rev":2},"value":"MTEy"}"#);
    let lease = contest.world.view.kv.get(b"l/1", 4).expect("it leads").lease;
    assert_eq!(lease, 1, "the key keeps its lease");
    contest.call("election/resign", r#"{"leader":{"key":"bC8x","rev":2}}"#);
    assert!(contest.response_of(second).contains(KEY_2));
    assert_eq!(contest.values(observer), ["MTEx", "MTEy", "MjIy"]);
    contest.leave(observer);
    assert_eq!(contest.world.front.gauges().watch.streams, 0);
}

/// The entries of a cancelled call, of its clean-up and of its retry may be applied in any order.
#[test]
fn a_repeated_call_keeps_its_key_in_every_order() {
    for path in BOTH_SERVICES {
        for order in ["old new clean", "old clean new", "new old"] {
            for has_holder in [false, true] {
                let mut contest = Contest::new();
                (1..=3).for_each(|lease| contest.grant(lease));
                if has_holder {
                    contest.call(path, &lock(1));
                }
                let old = contest.send(path, &lock(2), "");
                let mut old_entry = Some(contest.hold_next());
                contest.hang_up(old);
                let new = contest.send(path, &lock(2), "");
                let (mut new_entry, mut clean_up) = (Some(contest.hold_next()), None);
                for step in order.split(' ') {
                    let entry = match step {
                        "old" => old_entry.take(),
                        "new" => new_entry.take(),
                        _ => clean_up.take(),
                    };
                    let reply = contest.carry_out(entry.expect("it was proposed"));
                    contest.reply(reply);
                    clean_up = clean_up.or_else(|| contest.world.front.poll_request());
                }
                if let Some(entry) = clean_up {
                    let reply = contest.carry_out(entry);
                    contest.reply(reply);
                }
                contest.call("lock/unlock", r#"{"key":"bC8x"}"#);
                let rival = contest.call(path, &lock(3));
                assert!(
                    contest.response_of(new).contains(KEY_2),
                    "{path}, {order}: {}",
                    contest.response_of(new)
                );
                assert_eq!(contest.response_of(rival), "", "{path}, {order}");
                assert_eq!(contest.keys(), ["l/2", "l/3"]);
            }
        }
    }
}

#[test]
fn a_key_goes_when_all_calls_that_have_waited_with_it_are_given_up() {
    use LockRules::{EntersAgain, OfEtcd};
    for path in BOTH_SERVICES {
        for (first_to_leave, rules) in [(0, EntersAgain), (1, EntersAgain), (0, OfEtcd), (1, OfEtcd)] {
            let mut contest = Contest::new();
            contest.world.view.lock_rules = rules;
            (1..=2).for_each(|lease| contest.grant(lease));
            contest.call(path, &lock(1));
            let calls = [0, 1].map(|_| contest.call(path, &lock(2)));
            contest.leave(calls[first_to_leave]);
            assert_eq!(contest.keys(), ["l/1", "l/2"], "the other call has entered again");
            assert_eq!(contest.response_of(calls[1 - first_to_leave]), "");
            contest.leave(calls[1 - first_to_leave]);
            assert_eq!(contest.keys(), ["l/1"]);
        }
    }
}

#[test]
fn a_shared_key_stays_if_it_has_become_the_first_before_the_clean_up() {
    let mut contest = Contest::new();
    (1..=2).for_each(|lease| contest.grant(lease));
    contest.call("lock/lock", &lock(1));
    let [gone, reported] = [0, 1].map(|_| contest.call("lock/lock", &lock(2)));
    contest.hang_up(gone);
    let clean_up = contest.hold_next();
    contest.call("lock/unlock", r#"{"key":"bC8x"}"#);
    assert!(contest.response_of(reported).contains(KEY_2));
    let reply = contest.carry_out(clean_up);
    contest.reply(reply);
    assert_eq!(contest.keys(), ["l/2"]);
}

/// A client that retries repeatedly on one connection, and finally cancels, must leave nothing behind.
#[test]
fn a_clean_up_comes_before_the_next_request_of_its_connection() {
    let mut contest = Contest::new();
    (1..=2).for_each(|lease| contest.grant(lease));
    contest.call("lock/lock", &lock(1));
    let client = contest.world.connect();
    let request = encode(&LockRequest { name: "l".into(), lease: 2 });
    let lock = |stream| call(stream, "/v3lockpb.Lock/Lock", &request);
    let cancel = |stream| raw_frame(kind::RST_STREAM, 0, stream, &8_u32.to_be_bytes());
    for bytes in [lock(1), [cancel(1), lock(3)].concat(), cancel(3)] {
        contest.world.send(client, &bytes);
        contest.settle();
    }
    assert_eq!(contest.keys(), ["l/1"]);
}

/// A member running etcd or an older release lets a repeated call succeed without a mark.
#[test]
fn beside_members_that_do_not_mark_only_the_clean_ups_of_etcd_are_made() {
    let mut contest = Contest::new();
    contest.world.view.lock_rules = LockRules::OfEtcd;
    (1..=3).for_each(|lease| contest.grant(lease));
    let early = contest.send("lock/lock", &lock(1), "");
    contest.leave(early);
    let waiters = [2, 3].map(|lease| contest.call("lock/lock", &lock(lease)));
    contest.leave(waiters[0]);
    contest.hang_up(waiters[1]);
    let lost = contest.hold_next();
    contest.reply(FromSequencer::new(lost.ticket, SequencerReply::Rejected(RequestRejection::TimedOut)));
    contest.settle();
    assert_eq!(contest.keys(), ["l/1", "l/3"]);
    assert_eq!(contest.world.front.context.calls.len(), 0);
}

#[test]
fn a_lost_clean_up_is_not_repeated_for_ever() {
    let mut contest = Contest::new();
    let [_, _, last] = queue(&mut contest);
    contest.hang_up(last);
    contest.world.settle();
    let mut tries = 0;
    while let Some(lost) = contest.world.front.poll_request()
        && tries < 100
    {
        tries += 1;
        contest.world.wait(7);
        contest.world.settle();
        contest.reply(FromSequencer::new(lost.ticket, SequencerReply::Rejected(RequestRejection::TimedOut)));
    }
    assert_eq!(tries, limits::locks::WITHDRAWAL_SECONDS.div_ceil(7));
}

#[test]
fn a_holder_that_locks_again_makes_no_revision() {
    for path in BOTH_SERVICES {
        let mut contest = Contest::new();
        contest.grant(1);
        let calls = [0, 1].map(|_| contest.call(path, &lock(1)));
        assert_eq!(calls.map(|call| contest.revision(call)), [2, 2]);
    }
}

/// The second client's member applies its entry only after the first client has unlocked.
#[test]
fn a_later_holder_gets_a_higher_revision() {
    let mut contest = Contest::new();
    (1..=3).for_each(|lease| contest.grant(lease));
    let [holder, first] = [1, 2].map(|lease| contest.call("lock/lock", &lock(lease)));
    let second = contest.send("lock/lock", &lock(3), "");
    let entry = contest.hold_next();
    let late = contest.carry_out(entry);
    contest.call("lock/unlock", r#"{"key":"bC8x"}"#);
    contest.call("lock/unlock", r#"{"key":"bC8y"}"#);
    contest.reply(late);
    assert_eq!([holder, first, second].map(|client| contest.revision(client)), [2, 5, 6]);
}

#[test]
fn an_observer_hears_of_a_repeated_value_but_not_of_a_mark() {
    let mut contest = Contest::new();
    (1..=2).for_each(|lease| contest.grant(lease));
    let observer = contest.call("election/observe", r#"{"name":"bA=="}"#);
    contest.send("election/campaign", &campaign("MTEx", 1), "");
    contest.call("election/campaign", &campaign("MTEx", 1));
    assert_eq!(contest.world.view.kv.get(b"l/1", 3).expect("it leads").version, 2, "it is marked");
    assert_eq!(contest.values(observer), ["MTEx"]);
    contest.call("election/resign", r#"{"leader":{"key":"bC8x","rev":2}}"#);
    contest.call("election/campaign", &campaign("MjIy", 2));
    contest.call("election/proclaim", r#"{"leader":{"key":"bC8y","rev":5},"value":"MjIy"}"#);
    assert_eq!(contest.values(observer), ["MTEx", "MjIy", "MjIy"]);
}

#[test]
fn an_observer_goes_on_after_a_leader_that_came_and_went_between_two_turns() {
    let mut contest = Contest::new();
    let observer = contest.call("election/observe", r#"{"name":"bA=="}"#);
    for (key, value) in [("l/1", "111"), ("l/2", "222")] {
        let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        contest.apply(Caller::default(), LogOperation::Put(put));
    }
    contest.delete("l/1");
    (0..4).for_each(|_| contest.settle());
    assert_eq!(contest.values(observer), ["MTEx", "MjIy"]);
}

/// Random keys are added and deleted, even between the slices of a search, and their history is compacted.
#[test]
fn a_waiting_line_finds_the_key_ahead() {
    let (mut contest, mut lines, mut prng) = (Contest::new(), WaitingLines::default(), Prng::new(1));
    let space = lines.space_and_count();
    lines.join(b"l");
    for _ in 0..400 {
        let kv = contest.world.view.kv.clone();
        let created = kv.revision() - prng.below(kv.revision().min(40) as u64) as i64;
        let found = loop {
            for _ in 0..if prng.chance(1, 50) { 400 } else { prng.below(3) } {
                let key =
                    format!("{}{:x}", ["l/", "l/", "l/", "l", "m/"][prng.below(5) as usize], prng.below(300));
                if prng.chance(1, 3) {
                    contest.delete(&key);
                } else {
                    let put = PutRequest { key: key.into(), ..PutRequest::default() };
                    contest.apply(Caller::default(), LogOperation::Put(put));
                }
            }
            if prng.chance(1, 20) {
                let compaction =
                    CompactionRequest { revision: contest.world.view.kv.revision(), physical: false };
                contest.apply(Caller::default(), LogOperation::Compaction(compaction));
            }
            let step = lines.key_ahead(b"l", created, &contest.world.view.kv, &mut WorkBudget::new(20));
            if let SliceStep::Done(found) = step.expect("there is room") {
                break found;
            }
        };
        let kv = &contest.world.view.kv;
        let create = |key: &String| kv.get(key.as_bytes(), kv.revision()).expect("it was listed").create;
        let ahead = contest.keys().into_iter().filter(|key| create(key) < created).max_by_key(create);
        assert_eq!(found, ahead.map(Bytes::from));
    }
    lines.leave(b"l");
    assert_eq!(lines.space_and_count(), space);
}

#[test]
fn the_work_for_a_waiter_does_not_grow_with_the_line() {
    const WAITERS: u32 = 2_000;
    let (mut contest, mut lines, mut work) =
        (Contest::new(), WaitingLines::default(), WorkBudget::new(u32::MAX));
    let key = |nth: u32| format!("l/{:x}", nth.wrapping_mul(0x9e37_79b9));
    lines.join(b"l");
    for nth in 0..WAITERS {
        contest.apply(
            Caller::default(),
            LogOperation::Put(PutRequest { key: key(nth).into(), ..PutRequest::default() }),
        );
        let found = lines.key_ahead(b"l", i64::from(nth) + 2, &contest.world.view.kv, &mut work);
        assert_eq!(found, Ok(SliceStep::Done(nth.checked_sub(1).map(|ahead| key(ahead).into()))));
    }
    for nth in 1..WAITERS {
        contest.delete(&key(nth - 1));
        let found = lines.key_ahead(b"l", i64::from(nth) + 2, &contest.world.view.kv, &mut work);
        assert_eq!(found, Ok(SliceStep::Done(None)));
    }
    assert!(work.used() < 10 * WAITERS, "{} units", work.used());
}

#[test]
fn waiters_get_their_turns_without_space_for_their_line() {
    let mut contest = Contest::new();
    contest.world.front.context.waiting_lines = WaitingLines::with_space(250);
    let [_, second, third] = queue(&mut contest);
    for (unlocked, next, key) in [(KEY_1, second, KEY_2), (KEY_2, third, KEY_3)] {
        assert_eq!(contest.response_of(next), "");
        contest.call("lock/unlock", &format!("{{{unlocked}}}"));
        assert!(contest.response_of(next).contains(key));
    }
    assert_eq!(contest.world.front.context.waiting_lines.space_and_count(), (250, 0));
}
