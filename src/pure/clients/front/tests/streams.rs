//! Tests of what ends a watch or keepalive stream, and what does not: changes to users, tokens and compactions.

use super::*;
use etchd_state::api::requests::{
    Permission, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use etchd_state::auth::{AuthState, PasswordHash, Role, User};
use etchd_state::credentials::jwt::{Jwt, JwtOptions};
use etchd_stdx::limits::pinned::WATCH_STALL_SECONDS;
use etchd_stdx::limits::watch::{CANCEL_GRACE_SECONDS, DENIED_HOLD_SECONDS};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const DENIED: &str = "permission denied";
const QUOTA_BYTES: u64 = 1 << 30;

/// A shard with one client. The only user is `anna`, whose token is valid for ten seconds.
struct Fixture {
    world: World,
    store: Store,
    client: SlabKey,
    token: String,
}

impl Fixture {
    fn new(peer: RemotePeer) -> Fixture {
        let options =
            JwtOptions { method: "HS256", public_key: b"", private_key: b"secret", ttl_seconds: 10 };
        let jwt = Jwt::new(&options).expect("the options are valid");
        let token = jwt.sign("anna", 2, 0).expect("it can be signed");
        let (mut world, mut store) = (World::new(usize::MAX), Store::new(1));
        world.front = ClientFrontend::new(FrontConfig { jwt: Some(Arc::new(jwt)), ..config() });
        world.view.kv = store.view();
        world.view.settings.quota_bytes = Some(QUOTA_BYTES);
        let client = world.keys.insert(());
        world.front.handle_accepted(client, 0, peer, world.now);
        world.sent.insert(client, (Vec::new(), false));
        Fixture { world, store, client, token }
    }

    /// Anna has logged in, and may read `a`.
    fn logged_in() -> Fixture {
        let mut fixture = Fixture::new(RemotePeer::default());
        fixture.set_user(Some("first"), &["a"]);
        fixture
    }

    /// Enables authentication, and gives anna a password and keys, or prefixes that end with a slash. Without
    /// a password she is deleted.
    fn set_user(&mut self, password: Option<&'static str>, keys: &[&'static str]) {
        let grant = |key: &&'static str| Permission {
            perm_type: Permission::READWRITE,
            key: (*key).into(),
            range_end: key.strip_suffix('/').map(|name| format!("{name}0").into()).unwrap_or_default(),
        };
        let role = Role { name: "app".into(), permissions: keys.iter().map(grant).collect() };
        let user = password.map(|password| User {
            name: "anna".into(),
            password: PasswordHash(password.as_bytes().to_vec().into()),
            roles: vec!["app".into()],
            no_password: false,
        });
        let revision = self.world.view.auth.revision() + 1;
        self.world.view.auth = AuthState::restore(true, revision, user.into_iter().collect(), vec![role]);
        self.world.settle();
    }

    /// Opens stream 1, with the token if authentication is on.
    fn open(&mut self, path: &str) {
        let mut fields = request::fields(path, "localhost").to_vec();
        fields.extend(self.world.view.auth.is_enabled().then_some(("token", &*self.token)));
        self.world.send(self.client, &[hello(&[]), headers(1, false, &fields)].concat());
    }

    fn send(&mut self, message: &[u8]) {
        self.world.send(self.client, &data(1, false, &framed(message)));
    }

    fn watch(&mut self, key: &'static str, start_revision: Revision) {
        let create = WatchCreateRequest { key: key.into(), start_revision, ..Default::default() };
        self.send(&encode(&WatchRequest::Create(create)));
    }

    fn put(&mut self, key: &str, value: &str) {
        self.store.put(key.as_bytes(), value.as_bytes(), 0);
        self.store.end_txn();
        self.world.view.kv = self.store.view();
        self.world.settle();
    }

    fn compact(&mut self) {
        self.store.compact(self.world.view.kv.revision());
        self.world.view.kv = self.store.view();
        self.world.settle();
    }

    fn has_got(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.world.sent[&self.client].0).contains(text)
    }

    fn has_ended(&self) -> bool {
        self.world.ended(self.client) == [1]
    }

    /// Sends a keepalive for lease 7. True if the stream is still open.
    fn renews(&mut self) -> bool {
        self.send(b"\x08\x07");
        self.world.respond_to_requests();
        !self.has_ended()
    }
}

#[test]
fn a_denied_watch_resumes_after_a_regrant_and_is_cancelled_without_one() {
    let mut fixture = Fixture::logged_in();
    fixture.open(WATCH);
    fixture.watch("a", 0);
    fixture.set_user(Some("first"), &[]);
    fixture.put("a", "delayed");
    fixture.world.wait(DENIED_HOLD_SECONDS - 1);
    assert!(!fixture.has_got("delayed"));
    fixture.set_user(Some("first"), &["a"]);
    assert!(fixture.has_got("delayed"));

    fixture.set_user(Some("first"), &[]);
    fixture.put("a", "secret");
    fixture.world.wait(DENIED_HOLD_SECONDS - 1);
    assert!(!fixture.has_got(DENIED), "the deadline of the first hold is obsolete");
    fixture.world.wait(1);
    assert!(fixture.has_got(DENIED) && !fixture.has_ended());
    fixture.world.wait(CANCEL_GRACE_SECONDS);
    assert!(fixture.has_ended() && !fixture.has_got("secret"));
}

#[test]
fn a_watch_outlives_a_new_password_but_not_a_recreation_that_one_view_hides() {
    for (hidden_revisions, is_cancelled) in [(0, false), (2, true)] {
        let mut fixture = Fixture::logged_in();
        fixture.open(WATCH);
        fixture.watch("a", 0);
        let revision = fixture.world.view.auth.revision() + hidden_revisions;
        fixture.world.view.auth = AuthState::restore(true, revision, Vec::new(), Vec::new());
        fixture.set_user(Some("second"), &["a"]);
        fixture.put("a", "secret");
        assert_eq!((fixture.has_got(DENIED), fixture.has_got("secret")), (is_cancelled, !is_cancelled));
    }
}

#[test]
fn a_voter_that_is_left_behind_serves_no_stale_reads() {
    let get = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
    let txn = TxnRequest { success: vec![RequestOp::Range(get.clone())], ..TxnRequest::default() };
    for (rpc, message) in
        [(Rpc::Range, encode(&get)), (Rpc::RangeStream, encode(&get)), (Rpc::Txn, encode(&txn))]
    {
        for is_left_behind in [false, true] {
            let mut fixture = Fixture::new(RemotePeer::default());
            fixture.put("a", "stale");
            fixture.world.view.availability =
                Availability::default().with(Condition::LeftBehind, is_left_behind);
            fixture.world.send(fixture.client, &[hello(&[]), call(1, rpc.row().path, &message)].concat());
            fixture.world.settle();
            assert_eq!(fixture.has_got("stale"), !is_left_behind, "{rpc:?}");
        }
    }
}

#[test]
fn every_rpc_is_rejected_exactly_where_the_table_says() {
    for condition in Condition::ALL {
        for rpc in Rpc::ALL {
            let mut fixture = Fixture::new(RemotePeer::default());
            let availability = Availability::from(*condition);
            fixture.world.view.availability = availability;
            fixture.world.view.local_read_ok = true;
            let write =
                TxnRequest { success: vec![RequestOp::Put(Default::default())], ..TxnRequest::default() };
            let message = if *rpc == Rpc::Txn { encode(&write) } else { Vec::new() };
            fixture.world.send(fixture.client, &[hello(&[]), call(1, rpc.row().path, &message)].concat());

            let got =
                ["no connection available", "not ready", "for learner"].map(|text| fixture.has_got(text));
            let is_rejected = availability.check(rpc.row().need, false).is_err();
            assert_eq!(got.contains(&true), is_rejected, "{rpc:?} at {condition:?}");
        }
    }
}

#[test]
fn status_reports_a_member_that_is_left_behind() {
    for is_left_behind in [false, true] {
        let mut fixture = Fixture::new(RemotePeer::default());
        fixture.world.view.availability = Availability::default().with(Condition::LeftBehind, is_left_behind);
        fixture.world.send(fixture.client, &[hello(&[]), call(1, Rpc::Status.row().path, &[])].concat());
        fixture.world.settle();
        assert!(fixture.has_ended());
        assert_eq!(fixture.has_got("fallen behind the leader"), is_left_behind);
    }
}

#[test]
fn an_observer_does_not_outlive_the_recreation_of_its_user() {
    for (password, is_ended) in [(Some("first"), false), (None, true)] {
        let mut fixture = Fixture::new(RemotePeer::default());
        fixture.set_user(Some("first"), &["e/"]);
        fixture.open("/v3electionpb.Election/Observe");
        fixture.world.send(fixture.client, &data(1, true, &framed(b"\x0a\x01e")));
        fixture.set_user(password, &["e/"]);
        fixture.set_user(Some("first"), &["e/"]);
        fixture.put("e/1", "secret");
        assert_eq!((fixture.has_ended(), fixture.has_got("secret")), (is_ended, !is_ended));
    }
}

#[test]
fn a_held_watch_never_resumes_after_a_deletion_or_a_new_password() {
    for password in [None, Some("second")] {
        let mut fixture = Fixture::logged_in();
        fixture.open(WATCH);
        fixture.watch("a", 0);
        fixture.set_user(Some("first"), &[]);
        fixture.put("a", "secret");
        fixture.set_user(password, &["a"]);
        assert!(fixture.has_got(DENIED) && !fixture.has_got("secret"), "{password:?}");
    }
}

#[test]
fn the_gateway_holds_a_watch_until_it_is_compacted() {
    let mut fixture = Fixture::logged_in();
    let (body, token) = (r#"{"create_request":{"key":"YQ=="}}"#, &fixture.token);
    let fields = format!("Host: a\r\nAuthorization: {token}\r\nContent-Length: {}", body.len());
    let world = &mut fixture.world;
    world.send(fixture.client, format!("POST /v3/watch HTTP/1.1\r\n{fields}\r\n\r\n{body}").as_bytes());
    let (origin, request) = world.front.poll_http().expect("a request has come");
    world.front.begin_json(origin, &request, Vec::new(), &world.view, world.now);
    world.settle();
    fixture.set_user(Some("first"), &[]);
    fixture.put("b", "");
    fixture.put("b", "");
    fixture.world.wait(100 * DENIED_HOLD_SECONDS);
    assert!(fixture.has_got("created") && !fixture.has_got("canceled"));
    fixture.compact();
    fixture.world.wait(CANCEL_GRACE_SECONDS);
    assert!(fixture.has_got(r#""compact_revision":"2""#) && fixture.has_got("open a new stream"));
}

#[test]
fn enabling_authentication_ends_a_stream_unless_its_certificate_permits_a_watch() {
    for (name, is_permitted) in [(None, false), (Some("ben"), false), (Some("anna"), true)] {
        let mut fixture =
            Fixture::new(RemotePeer { common_name: name.map(Arc::from), ..RemotePeer::default() });
        fixture.open(WATCH);
        fixture.watch("a", 0);
        fixture.watch("b", 0);
        fixture.set_user(Some("first"), &["a"]);
        fixture.put("a", "shown");
        fixture.put("b", "secret");
        fixture.world.wait(DENIED_HOLD_SECONDS);
        assert!(!fixture.has_got("secret"), "{name:?}");
        // A client would not resume a cancelled watch after its login.
        let outcome = [fixture.has_got("shown"), fixture.has_got(DENIED), !fixture.has_ended()];
        assert_eq!(outcome, [is_permitted; 3], "{name:?}");
    }
}

#[test]
fn enabling_authentication_ends_an_anonymous_observer() {
    let mut fixture = Fixture::new(RemotePeer::default());
    let observe = call(1, "/v3electionpb.Election/Observe", b"\x0a\x01e");
    fixture.world.send(fixture.client, &[hello(&[]), observe].concat());
    fixture.world.settle();
    assert_eq!(fixture.world.front.gauges().watch.watchers, 1);
    fixture.set_user(Some("first"), &[]);
    fixture.put("e/1", "secret");
    assert!(fixture.has_ended() && !fixture.has_got("secret"));
}

#[test]
fn a_keepalive_stream_outlasts_its_token_but_not_its_password() {
    for password in [None, Some("second")] {
        let mut fixture = Fixture::logged_in();
        fixture.open("/etcdserverpb.Lease/LeaseKeepAlive");
        let World { front, now, .. } = &mut fixture.world;
        front.sample_machine_state(|| 11, Duration::default, Default::default, || u64::MAX, *now);
        fixture.set_user(Some("first"), &["a", "b"]);
        assert!(fixture.renews());
        fixture.set_user(password, &["a", "b"]);
        assert!(!fixture.renews(), "{password:?}");
    }
}

#[test]
fn a_watch_stream_takes_permitted_watches_until_its_jwt_expires_or_the_password_changes() {
    for (seconds, password, key, is_created) in [
        (0, "first", "b", true),
        (0, "first", "c", false),
        (11, "first", "b", false),
        (0, "second", "b", false),
    ] {
        let mut fixture = Fixture::logged_in();
        fixture.open(WATCH);
        fixture.set_user(Some(password), &["a", "b"]);
        let World { front, now, .. } = &mut fixture.world;
        front.sample_machine_state(|| seconds, Duration::default, Default::default, || u64::MAX, *now);

        fixture.watch(key, 0);
        fixture.put(key, "event");
        assert_eq!(fixture.has_got("event"), is_created, "{seconds} {password} {key}");
    }
}

/// Such a token may have been issued for a previous password.
#[test]
fn an_outdated_signed_token_gains_nothing_from_a_keepalive_stream() {
    let mut fixture = Fixture::logged_in();
    fixture.set_user(Some("second"), &["a"]);
    fixture.open("/etcdserverpb.Lease/LeaseKeepAlive");
    assert!(fixture.renews(), "a lease without keys needs no permission");
    let World { front, now, .. } = &mut fixture.world;
    front.sample_machine_state(|| 11, Duration::default, Default::default, || u64::MAX, *now);
    assert!(!fixture.renews());
}

/// A watcher has read a few of 300 large events when all of them are compacted.
fn overtaken() -> Fixture {
    let mut fixture = Fixture::new(RemotePeer::default());
    (0..300).for_each(|_| fixture.put("a", &"v".repeat(10_000)));
    fixture.put("a", "last");
    fixture.open(WATCH);
    fixture.watch("a", 1);
    fixture.compact();
    fixture
}

impl Fixture {
    fn read(&mut self, bytes: u32) {
        self.world.send(self.client, &[window_update(0, bytes), window_update(1, bytes)].concat());
    }

    fn pins_compacted(&self) -> bool {
        self.world.front.oldest_pinned().is_some_and(|pinned| pinned < self.world.view.kv.compact_revision())
    }

    /// Reads everything. True if the last event has arrived.
    fn catches_up(&mut self) -> bool {
        (0..1_000).for_each(|_| self.read(10_000));
        self.has_got("last")
    }
}

#[test]
fn a_watcher_keeps_compacted_revisions_while_its_client_reads() {
    let mut fixture = overtaken();
    // Less than a message at a time.
    for _ in 0..4 {
        fixture.world.wait(WATCH_STALL_SECONDS - 1);
        fixture.read(100);
    }
    assert!(fixture.pins_compacted());
    assert!(fixture.catches_up() && !fixture.pins_compacted());
}

#[test]
fn a_client_that_waits_for_the_space_waits_only_for_watchers_that_read() {
    let mut fixture = overtaken();
    fixture.world.view.is_cleaning_awaited = true;
    for _ in 0..4 {
        fixture.read(100);
        fixture.world.wait(1);
    }
    assert!(fixture.pins_compacted());

    fixture.world.wait(1);
    assert!(!fixture.pins_compacted());
}

#[test]
fn a_watcher_loses_compacted_revisions_when_its_client_stalls_or_the_space_is_needed() {
    for is_stalled in [true, false] {
        let mut fixture = overtaken();
        if is_stalled {
            fixture.world.wait(WATCH_STALL_SECONDS + 1);
        } else {
            let view = &mut fixture.world.view;
            view.db_bytes_in_use = QUOTA_BYTES / 3 * 2;
            fixture.world.settle();
        }
        assert!(!fixture.pins_compacted(), "stalled: {is_stalled}");
        assert!(!fixture.catches_up(), "stalled: {is_stalled}");
        fixture.world.wait(CANCEL_GRACE_SECONDS);
        assert!(fixture.has_ended(), "stalled: {is_stalled}");
    }
}
