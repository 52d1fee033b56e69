//! Tests of locks and elections: who gets them next, and what happens to the keys of clients that go away.

use super::*;
use crate::pure::api::log_payload;
use crate::pure::api::requests::{LeaseRevokeRequest, LockRequest, Operation, Permission, Secret};
use crate::pure::apply::{Applier, Outcome};
use crate::pure::auth::{Auth, Caller, PasswordHash, Role, User};
use crate::pure::checkpoint::Replicated;
use crate::pure::credentials::{SimpleTokens, password};
use crate::pure::front::calls::contender::keys_of;
use crate::pure::mvcc::{RangeQuery, RangeWalk};
use crate::stdx::work::{Step, Work};

/// A shard with a sequencer that applies every entry at once, and clients that send JSON.
struct Contest {
    world: World,
    applier: Applier,
    /// The users and revisions of users in the entries so far.
    callers: Vec<(String, u64)>,
    /// The number of reads that had to ask the leader.
    read_indexes: usize,
}

impl Contest {
    fn new() -> Contest {
        Contest::with(Replicated::default())
    }

    fn with(replicated: Replicated) -> Contest {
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
        (view.kv, view.leases) = (self.applier.store_mut().view(), self.applier.leases().clone());
        view.auth = self.applier.auth().clone();
    }

    fn apply(&mut self, caller: Caller<'_>, operation: Operation) -> Outcome {
        let mut outcome = self.applier.begin(caller, operation);
        while outcome.is_none() {
            if let Step::Done(done) = self.applier.step(&mut Work::new(u32::MAX)) {
                outcome = Some(done);
            }
        }
        self.publish();
        outcome.expect("it is applied")
    }

    /// Answers the next request to the sequencer, if there is one.
    fn answer_next(&mut self) -> bool {
        let Some(request) = self.world.front.poll_request() else { return false };
        let reply = match request.ask {
            Ask::Propose(proposal) => {
                let entry = log_payload::decode(&proposal.payload).expect("an entry");
                self.callers.push((entry.username.clone(), entry.auth_revision));
                let caller = Caller { name: &entry.username, revision: entry.auth_revision };
                Reply::Applied(self.apply(caller, entry.operation))
            }
            Ask::ReadIndex => {
                self.read_indexes += 1;
                Reply::ReadIndex
            }
            _ => Reply::Done,
        };
        let message = FromSequencer::new(request.ticket, reply);
        self.world.front.handle_reply(message, &self.world.view);
        self.world.settle();
        true
    }

    fn settle(&mut self) {
        self.world.settle();
        while self.answer_next() {}
    }

    /// Sends a request by a new client, and does nothing else.
    fn send(&mut self, path: &str, body: &str, token: &str) -> Key {
        let world = &mut self.world;
        let key = world.keys.insert(());
        assert!(world.front.handle_accepted(key, 0, Peer::default(), world.now));
        world.sent.insert(key, (Vec::new(), false));
        let request = format!(
            "POST /v3/{path} HTTP/1.1\r\nHost: a\r\n{token}Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        world.front.handle_bytes(key, request.as_bytes(), &world.view, world.now);
        let (origin, request) = world.front.poll_http().expect("a request has come");
        world.front.begin_json(origin, &request, Vec::new(), &world.view, world.now);
        key
    }

    fn call(&mut self, path: &str, body: &str) -> Key {
        let key = self.send(path, body, "");
        self.settle();
        key
    }

    /// Lets a client go away.
    fn leave(&mut self, client: Key) {
        self.world.front.handle_closed(client, true, &self.world.view, self.world.now);
        self.settle();
    }

    fn answer(&self, client: Key) -> String {
        let sent = String::from_utf8(self.world.sent[&client].0.clone()).expect("it is text");
        sent.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default()
    }

    /// The keys of the lock or election `l`.
    fn keys(&self) -> Vec<String> {
        let kv = &self.world.view.kv;
        let mut walk = RangeWalk::new(RangeQuery::plain(keys_of(b"l"), kv.revision()));
        let Step::Done(found) = walk.step(kv, &mut Work::new(u32::MAX)) else { panic!("it is one slice") };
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

/// Three clients hold the lock `l` with the leases 1 to 3, or wait for it.
fn queue(contest: &mut Contest) -> [Key; 3] {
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
        assert!(contest.answer(first).contains(KEY_1), "{}", contest.answer(first));
        assert_eq!(contest.keys(), ["l/1", "l/2", "l/3"]);
        assert_eq!((contest.answer(second), contest.answer(third)), (String::new(), String::new()));
        assert_eq!(contest.read_indexes, 0);
        // The second one gives up, so the third one is next.
        contest.leave(second);
        assert_eq!(contest.keys(), ["l/1", "l/3"]);
        assert_eq!(contest.answer(third), "");
        contest.call("lock/unlock", r#"{"key":"bC8x"}"#);
        assert!(contest.answer(third).contains(KEY_3), "{}", contest.answer(third));
        // After a wait, other members are asked whether the key still exists.
        assert_eq!(contest.read_indexes, usize::from(!is_alone));
        assert_eq!(contest.world.front.gauges().watch.streams, 0);
    }
}

#[test]
fn a_client_that_has_lost_its_lease_gets_no_lock_and_does_not_lead() {
    for (path, error) in
        [("lock/lock", "mutex: session is expired"), ("election/campaign", "election: not leader")]
    {
        let mut contest = Contest::new();
        contest.grant(1);
        contest.grant(2);
        contest.call(path, &lock(1));
        let waiting = contest.call(path, &lock(2));
        contest.apply(Caller::default(), Operation::LeaseRevoke(LeaseRevokeRequest { id: 2 }));
        contest.settle();
        assert_eq!(contest.answer(waiting), "", "it waits for those before it, as in etcd");
        contest.call("lock/unlock", r#"{"key":"bC8x"}"#);
        assert_eq!(contest.answer(waiting), format!(r#"{{"error":"{error}","code":2,"message":"{error}"}}"#));
    }
}

/// A client goes away before it learns that it has the lock. Its key must not stay, but a key that was there before must.
#[test]
fn a_key_that_nobody_knows_of_is_deleted() {
    let mut contest = Contest::new();
    contest.grant(1);
    let client = contest.send("lock/lock", &lock(1), "");
    contest.world.front.handle_closed(client, true, &contest.world.view, contest.world.now);
    assert!(contest.answer_next(), "the key is added");
    assert_eq!(contest.keys(), ["l/1"]);
    contest.settle();
    assert!(contest.keys().is_empty());

    contest.call("lock/lock", &lock(1));
    let again = contest.send("lock/lock", &lock(1), "");
    contest.leave(again);
    assert_eq!(contest.keys(), ["l/1"]);
}

/// The sequencer takes few requests at once. All keys are deleted all the same, and a deletion that is lost is repeated.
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
    let reply = Reply::Refused(Refusal::TimedOut);
    contest.world.front.handle_reply(FromSequencer::new(lost.ticket, reply), &contest.world.view);
    contest.settle();
    assert_eq!(contest.keys(), ["l/1"]);
    assert_eq!(contest.world.front.context.calls.len(), 0);
}

/// Each step is made as the client's user, also the last one after the client has gone.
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
    let auth = Auth::restore(true, 5, users, roles);
    let mut contest = Contest::with(Replicated { auth, ..Replicated::default() });
    let mut tokens = SimpleTokens::new(Duration::from_secs(300));
    for name in ["both", "reads", "writes"] {
        tokens.assign(format!("{name}.1").into(), name.into(), contest.world.now);
    }
    contest.world.view.tokens = tokens.table().clone();
    for name in ["reads", "writes"] {
        let refused = contest.send(
            "lock/lock",
            r#"{"name":"bA==","lease":1}"#,
            &format!("Authorization: {name}.1\r\n"),
        );
        contest.settle();
        assert_eq!(
            contest.answer(refused),
            r#"{"error":"etcdserver: permission denied","code":2,"message":"etcdserver: permission denied"}"#
        );
    }
    let nobody = contest.call("lock/lock", r#"{"name":"bA=="}"#);
    assert_eq!(
        contest.answer(nobody),
        r#"{"error":"etcdserver: user name is empty","code":2,"message":"etcdserver: user name is empty"}"#
    );
    assert!(contest.keys().is_empty());
    let clients = [0, 1].map(|_| {
        let client = contest.send("lock/lock", r#"{"name":"bA=="}"#, "Authorization: both.1\r\n");
        contest.settle();
        client
    });
    assert!(contest.answer(clients[0]).contains(r#""key":"#));
    assert_eq!(contest.keys().len(), 2);
    contest.callers.clear();
    contest.leave(clients[1]);
    assert_eq!(contest.callers, [("both".to_owned(), 5)]);
    assert_eq!(contest.keys().len(), 1);
}

#[test]
fn an_observer_is_told_of_every_leader() {
    let mut contest = Contest::new();
    contest.grant(1);
    contest.grant(2);
    let observer = contest.call("election/observe", r#"{"name":"bA=="}"#);
    let campaign = |value: &str, lease| format!(r#"{{"name":"bA==","lease":{lease},"value":"{value}"}}"#);
    let first = contest.call("election/campaign", &campaign("MTEx", 1));
    assert!(contest.answer(first).contains(KEY_1));
    let second = contest.call("election/campaign", &campaign("MjIy", 2));
    contest.call("election/proclaim", r#"{"leader":{"key":"bC8x","rev":2},"value":"MTEy"}"#);
    let lease = contest.world.view.kv.get(b"l/1", 4).expect("it leads").lease;
    assert_eq!(lease, 1, "the key keeps its lease");
    contest.call("election/resign", r#"{"leader":{"key":"bC8x","rev":2}}"#);
    assert!(contest.answer(second).contains(KEY_2));
    let told = contest.answer(observer);
    let values = told.split(r#""value":""#).skip(1).map(|rest| &rest[..4]);
    assert_eq!(values.collect::<Vec<_>>(), ["MTEx", "MTEy", "MjIy"], "{told}");
    contest.leave(observer);
    assert_eq!(contest.world.front.gauges().watch.streams, 0);
}
