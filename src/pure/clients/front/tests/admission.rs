//! Tests of the identity with which a request is admitted, and of logins while users change.

use super::super::admission::RequiredAccess;
use super::super::calls::CallOrigin;
use super::super::request::IncomingRequest;
use super::*;
use etchd_consensus::peers::LeaseLeft;
use etchd_protocol::session::{RequestMetadata, StreamId};
use etchd_protocol::wire::grpc::head::MetadataValues;
use etchd_sequencer::node::SequencerRequest;
use etchd_state::api::requests::{Permission, Secret};
use etchd_state::api::responses::{AuthOutcome, LeaseTimeToLiveResponse, ResponseHeader};
use etchd_state::api::status::{self, Status};
use etchd_state::apply::ApplyOutcome;
use etchd_state::auth::{AuthState, PasswordHash, Role, User};
use etchd_state::credentials::jwt::{Jwt, JwtOptions};
use etchd_state::credentials::{CredentialJob, SimpleTokens, password};

/// Users `anna` and `ben` may each read the key of their name; anna's password is her name.
fn users(revision: u64) -> AuthState {
    let role = |name: &str| Role {
        name: name.into(),
        permissions: vec![Permission {
            perm_type: Permission::READ,
            key: name.as_bytes().to_vec().into(),
            range_end: Bytes::new(),
        }],
    };
    let hash = password::hash(&Secret("anna".to_owned()), password::COST_MIN, [1; 16]).expect("it is short");
    let user = |name: &str, role: &str| User {
        name: name.into(),
        password: PasswordHash(hash.0.clone().into()),
        roles: vec![role.into()],
        no_password: false,
    };
    let users = vec![user("anna", "anna"), user("ben", "ben"), user("root", "root")];
    AuthState::restore(true, revision, users, vec![role("anna"), role("ben")])
}

fn with_token(token: &str) -> RequestMetadata {
    let texts = MetadataValues { token: Some(token.as_bytes().into()), ..MetadataValues::default() };
    RequestMetadata { texts: Some(Arc::new(texts)), ..RequestMetadata::default() }
}

fn world() -> World {
    let mut world = World::new(usize::MAX);
    world.view.auth = users(1);
    world
}

impl World {
    /// Admits a request with this metadata that wants to read a key.
    fn reads(&mut self, connection: SlabKey, meta: &RequestMetadata, key: &[u8]) -> Result<(), Status> {
        self.admits(connection, Rpc::Range, meta, RequiredAccess::Keys(key, b""))
    }

    fn admits(
        &mut self,
        connection: SlabKey,
        rpc: Rpc,
        meta: &RequestMetadata,
        wanted: RequiredAccess<'_>,
    ) -> Result<(), Status> {
        let (mut result, view) = (None, &self.view);
        self.front.set_time(self.now);
        self.front.serve_connection(connection, |context, connection| {
            let origin = CallOrigin {
                connection: connection.key,
                client: connection.client,
                stream: StreamId(1),
                rpc,
                begun: context.now,
                request_bytes: 0,
                has_user: false,
                is_counted: false,
            };
            let mut scope = ConnectionScope { context, connection, view };
            let message = Bytes::new();
            let mut request = IncomingRequest::new(scope.responder(origin), meta.clone(), &message);
            result = Some(request.admit(wanted).map(|_| ()));
        });
        result.expect("the connection is there")
    }
}

#[test]
fn a_token_counts_until_it_ends() {
    let mut world = world();
    let mut tokens = SimpleTokens::new(Duration::from_secs(300));
    tokens.assign("t.1".into(), "anna".into(), world.now);
    world.view.tokens = tokens.table().clone();
    let (connection, meta) = (world.connect(), with_token("t.1"));
    for _ in 0..2 {
        assert_eq!(world.reads(connection, &meta, b"anna"), Ok(()));
        assert_eq!(world.reads(connection, &meta, b"ben"), Err(status::PERMISSION_DENIED));
    }
    assert_eq!(world.reads(connection, &with_token("Bearer t.1"), b"anna"), Ok(()));
    // etcd before 3.5.3 gives the same login the next index.
    assert_eq!(world.reads(connection, &with_token("t.2"), b"anna"), Ok(()));
    for wrong in ["t.0", "t.3", "u.1", "u.2"] {
        assert_eq!(world.reads(connection, &with_token(wrong), b"anna"), Err(status::INVALID_AUTH_TOKEN));
    }
    assert_eq!(world.reads(connection, &meta, b"anna"), Ok(()));
    // The connection remembers the token, and still notices that it has ended.
    tokens.invalidate_user("anna");
    world.view.tokens = tokens.table().clone();
    assert_eq!(world.reads(connection, &meta, b"anna"), Err(status::INVALID_AUTH_TOKEN));
}

#[test]
fn a_watch_stops_with_the_permission_for_its_range_before_any_later_event() {
    for is_on in [true, false] {
        let (mut world, mut store) = (world(), Store::new(1));
        world.front.context.config.cancels_denied_watches = is_on;
        let with_roles = |revision, roles: &[&str]| {
            let mut users: Vec<User> = users(1).users().cloned().collect();
            users[0].roles = roles.iter().map(|role| (*role).into()).collect();
            AuthState::restore(true, revision, users, self::users(1).roles().cloned().collect())
        };
        let mut tokens = SimpleTokens::new(Duration::from_secs(300));
        tokens.assign("t.1".into(), "anna".into(), world.now);
        world.view.kv = store.view();
        world.view.auth = with_roles(1, &["anna", "ben"]);
        world.view.tokens = tokens.table().clone();
        let fields = [&request::fields("/etcdserverpb.Watch/Watch", "localhost")[..], &[("token", "t.1")]];
        let creates = [framed(b"\x0a\x06\x0a\x04anna"), framed(b"\x0a\x05\x0a\x03ben")];
        let client = world.connect();
        world
            .send(client, &[headers(1, false, &fields.concat()), data(1, false, &creates.concat())].concat());
        assert_eq!(world.front.gauges().watch.watchers, 2);

        // The end of the token ends no watch.
        tokens.invalidate_user("anna");
        store.put(b"anna", b"still shown", 0);
        store.put(b"ben", b"secret", 0);
        store.end_txn();
        world.view.kv = store.view();
        world.view.auth = with_roles(2, &["anna"]);
        world.view.tokens = tokens.table().clone();
        world.settle();
        world.wait(limits::watch::DENIED_HOLD_SECONDS);
        let sent = String::from_utf8_lossy(&world.sent[&client].0);
        assert!(sent.contains("still shown"));
        assert_eq!((sent.contains("permission denied"), sent.contains("secret")), (is_on, !is_on));
    }
}

/// A lagging member may not know a login that another member has completed.
#[test]
fn a_token_is_waited_for_until_its_login_is_applied() {
    let mut world = world();
    world.view.local_read_ok = false;
    world.view.applied = LogIndex(4);
    let (client, mut tokens) = (world.connect(), SimpleTokens::new(Duration::from_secs(300)));
    let request = |stream, path, message: &[u8], token, ends| {
        let fields = [&request::fields(path, "localhost")[..], &[("token", token)]].concat();
        [headers(stream, false, &fields), data(stream, ends, &framed(message))].concat()
    };
    let get = |stream, token| request(stream, "/etcdserverpb.KV/Range", b"\x0a\x04anna\x38\x01", token, true);
    let path = "/etcdserverpb.Watch/Watch";
    let watch = |stream, token| request(stream, path, b"\x0a\x06\x0a\x04anna", token, false);
    world.send(client, &get(1, "t.3"));
    assert_eq!(world.ended(client), [1], "its login would be known");
    // A second message of the stream has to wait behind the first one.
    let progress = data(5, false, &framed(b"\x1a\x00"));
    world.send(client, &[get(3, "t.4"), watch(5, "t.4"), progress, get(7, "u.4")].concat());
    assert_eq!(world.ended(client), [1]);
    tokens.assign("t.4".into(), "anna".into(), world.now);
    world.view.applied = LogIndex(5);
    world.view.tokens = tokens.table().clone();
    let waiting: Vec<_> = std::iter::from_fn(|| world.front.poll_request()).collect();
    assert_eq!(waiting.len(), 4);
    for requested in waiting {
        assert!(matches!(requested.request, SequencerRequest::ReadIndex));
        let reply = FromSequencer::new(requested.ticket, SequencerReply::ReadIndex);
        world.front.handle_reply(reply, &world.view);
        world.settle();
    }
    assert_eq!(world.ended(client), [1, 3, 7]);
    let handled = world.front.counters().rpcs()[Rpc::Range as usize].handled;
    assert_eq!((handled[Code::Ok as usize], handled[Code::Unauthenticated as usize]), (1, 2));
    assert_eq!(world.front.gauges().watch.watchers, 1, "the watch is permitted");
}

/// Go's client abandons a watch whose token is rejected, but reopens it after `Unavailable`.
#[test]
fn a_watch_is_not_rejected_for_a_token_that_could_not_be_checked() {
    let mut world = world();
    world.view.local_read_ok = false;
    let client = world.connect();
    let fields =
        [&request::fields("/etcdserverpb.Watch/Watch", "localhost")[..], &[("token", "t.7")]].concat();
    let create = framed(&[0x0a, 6, 0x0a, 4, b'a', b'n', b'n', b'a']);
    world.send(client, &[headers(1, false, &fields), data(1, false, &create)].concat());
    let requested = world.front.poll_request().expect("the member may be behind");
    world.front.handle_reply(
        FromSequencer::new(requested.ticket, SequencerReply::Rejected(RequestRejection::TimedOut)),
        &world.view,
    );
    world.settle();
    assert_eq!(world.front.counters().rpcs()[Rpc::Watch as usize].handled[Code::Unavailable as usize], 1);
}

/// When another token ends, the connection looks up its own again. Its use must still be reported to the
/// sequencer.
#[test]
fn a_use_is_reported_also_after_another_token_ended() {
    let mut world = world();
    let mut tokens = SimpleTokens::new(Duration::from_secs(300));
    tokens.assign("t.1".into(), "anna".into(), world.now);
    tokens.assign("t.2".into(), "ben".into(), world.now);
    world.view.tokens = tokens.table().clone();
    let (connection, meta) = (world.connect(), with_token("t.1"));
    for _ in 0..2 {
        assert_eq!(world.reads(connection, &meta, b"anna"), Ok(()));
        assert_eq!(std::mem::take(&mut world.front.context.authenticator.tokens_used), ["t.1".into()]);
        tokens.invalidate_user("ben");
        world.view.tokens = tokens.table().clone();
    }
}

#[test]
fn a_signed_token_expires_to_the_second() {
    let options = JwtOptions { method: "HS256", public_key: b"", private_key: b"secret", ttl_seconds: 10 };
    let jwt = Jwt::new(&options).expect("the options are good");
    let meta = with_token(&jwt.sign("anna", 1, 1_000).expect("it can be signed"));
    let mut world = world();
    world.front = ClientFrontend::new(FrontConfig { jwt: Some(Arc::new(jwt)), ..config() });
    let connection = world.connect();
    for (second, result) in [(1_000, Ok(())), (1_009, Ok(())), (1_010, Err(status::INVALID_AUTH_TOKEN))] {
        world.front.sample_machine_state(
            || second,
            Duration::default,
            Default::default,
            || u64::MAX,
            world.now,
        );
        assert_eq!(world.reads(connection, &meta, b"anna"), result, "at {second}");
    }
}

/// CVE-2018-16886: the certificate of a gateway says nothing about the client of the gateway.
#[test]
fn a_certificate_names_the_user_but_not_through_a_gateway() {
    let mut world = world();
    let connection = world.keys.insert(());
    let peer = RemotePeer { common_name: Some("anna".into()), ..RemotePeer::default() };
    world.front.handle_accepted(connection, 0, peer, world.now);
    assert_eq!(world.reads(connection, &RequestMetadata::default(), b"anna"), Ok(()));
    assert_eq!(world.reads(connection, &with_token("t.1"), b"anna"), Err(status::INVALID_AUTH_TOKEN));
    let forwarded = RequestMetadata { via_gateway: true, ..RequestMetadata::default() };
    let rejected = world.reads(connection, &forwarded, b"anna").expect_err("nobody asks");
    assert_eq!(rejected.code, Code::InvalidArgument, "{rejected:?}");
}

/// Another client's request is admitted while the first one waits for ReadIndex.
#[test]
fn a_request_that_has_waited_runs_as_its_own_client() {
    let mut world = world();
    world.view.local_read_ok = false;
    for (listener, name) in [(0, "anna"), (1, "ben")] {
        world.front.name_clients(listener, name);
    }
    let (anna, ben) = (world.connect(), world.keys.insert(()));
    world.front.handle_accepted(ben, 1, RemotePeer::default(), world.now);
    world.sent.insert(ben, (Vec::new(), false));
    world.send(ben, &hello(&[]));
    for client in [anna, ben] {
        world.get(client, 1, b"anna");
    }
    let waiting: Vec<_> = std::iter::from_fn(|| world.front.poll_request()).collect();
    let handled =
        |world: &World, code: Code| world.front.counters().rpcs()[Rpc::Range as usize].handled[code as usize];
    for request in waiting.into_iter().rev() {
        assert_eq!(handled(&world, Code::Ok), 0);
        let reply = FromSequencer::new(request.ticket, SequencerReply::ReadIndex);
        world.front.handle_reply(reply, &world.view);
    }
    assert_eq!((handled(&world, Code::Ok), handled(&world, Code::PermissionDenied)), (1, 1));
}

/// This member does not know the lease yet. The leader does, and also knows keys that the user may not read.
#[test]
fn the_leaders_response_about_a_lease_is_passed_on_if_the_user_may_see_its_keys() {
    let mut world = world();
    world.front.name_clients(0, "ben");
    let client = world.connect();
    let header = ResponseHeader { cluster_id: 1, member_id: 2, revision: 2, raft_term: 1 };
    for (stream, key) in [(1, "anna"), (3, "ben")] {
        // The lease 5, with its keys.
        world.send(client, &call(stream, "/etcdserverpb.Lease/LeaseTimeToLive", &[0x08, 5, 0x10, 1]));
        let requested = world.front.poll_request().expect("the leader knows it");
        assert!(matches!(requested.request, SequencerRequest::TimeToLive { lease: 5, with_keys: true }));
        let keys = vec![Bytes::from(key)];
        let left = LeaseLeft { ttl_seconds: 42, granted_ttl_seconds: 60, keys: keys.clone() };
        let reply = FromSequencer::new(requested.ticket, SequencerReply::Remaining(Some(left)));
        world.front.handle_reply(reply, &world.view);
        world.settle();
        let response =
            encode(&LeaseTimeToLiveResponse { header, id: 5, ttl: 42, granted_ttl: 60, keys: &keys });
        let is_reported = world.sent[&client].0.windows(response.len()).any(|bytes| bytes == response);
        assert_eq!(is_reported, key == "ben");
    }
    let handled = world.front.counters().rpcs()[Rpc::LeaseTimeToLive as usize].handled;
    assert_eq!((handled[Code::Ok as usize], handled[Code::PermissionDenied as usize]), (1, 1));
}

#[test]
fn a_slow_login_is_reported_with_its_user() {
    let mut world = world();
    world.view.settings.slow_request = Duration::from_millis(300);
    let connection = world.connect();
    world.send(connection, &request(1, "/etcdserverpb.Auth/Authenticate", [b"anna", b"wrong"], 0));
    let (token, job) = world.front.poll_credential_job().expect("a password is to be compared");
    world.now = world.now + Duration::from_secs(1);
    world.front.set_time(world.now);
    world.front.handle_credential_done(token, job.carry_out([3; 16]), &world.view, world.now);
    world.settle();
    let slow = world.front.take_records(world.now).slow.expect("it is slow");
    assert_eq!((slow.rpc, slow.user.as_deref()), (Rpc::Authenticate, Some(&b"anna"[..])));
}

/// Users change between the comparison of a password and the entry that gives all members the token.
#[test]
fn a_password_is_compared_again_if_users_changed_meanwhile() {
    let mut world = world();
    let connection = world.connect();
    let login = request(1, "/etcdserverpb.Auth/Authenticate", [b"anna", b"anna"], 0);
    world.send(connection, &login);
    let mut compared = 0;
    for revision in [2, 2] {
        let (token, job) = world.front.poll_credential_job().expect("a password is to be compared");
        assert!(matches!(job, CredentialJob::CheckPassword { .. }), "{job:?}");
        compared += 1;
        world.front.handle_credential_done(token, job.carry_out([3; 16]), &world.view, world.now);
        world.settle();
        let requested = world.front.poll_request().expect("all members are to be told");
        assert!(matches!(requested.request, SequencerRequest::Propose(_)));
        world.view.auth = users(revision);
        let token = Secret("token.1".to_owned());
        let response = AuthOutcome::Authenticated { user: "anna".into(), token };
        let reply = SequencerReply::Applied(ApplyOutcome::Auth { revision: 1, response });
        world.front.handle_reply(FromSequencer::new(requested.ticket, reply), &world.view);
        world.settle();
    }
    assert_eq!(compared, 2);
    assert!(world.front.poll_credential_job().is_none());
    let sent = &world.sent[&connection].0;
    assert!(sent.windows(7).any(|bytes| bytes == b"token.1"), "the client has its token");
}

/// A client that times out closes its connection. Over HTTP/1 this looks like the end of its requests, and no
/// password should be checked for a client that has left.
#[test]
fn a_password_is_not_compared_for_a_client_that_has_gone() {
    let mut world = world();
    let login = r#"{"name":"anna","password":"wrong"}"#;
    let gone: Vec<SlabKey> = (0..20)
        .map(|_| {
            let client = world.keys.insert(());
            world.front.handle_accepted(client, 0, RemotePeer::default(), world.now);
            world.sent.insert(client, (Vec::new(), false));
            let head = format!(
                "POST /v3/auth/authenticate HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n",
                login.len()
            );
            world.send(client, format!("{head}{login}").as_bytes());
            let (origin, request) = world.front.poll_http().expect("a request has come");
            world.front.begin_json(origin, &request, Vec::new(), &world.view, world.now);
            client
        })
        .collect();
    for client in gone {
        world.front.handle_closed(client, false, &world.view, world.now);
        world.settle();
        let sent = String::from_utf8_lossy(&world.sent[&client].0).into_owned();
        assert!(sent.starts_with("HTTP/1.1 499") && world.sent[&client].1, "{sent}");
    }
    let client = world.connect();
    world.send(client, &request(1, "/etcdserverpb.Auth/Authenticate", [b"anna", b"anna"], 0));
    let (_, job) = world.front.poll_credential_job().expect("a password is to be compared");
    let CredentialJob::CheckPassword { password, .. } = job else { panic!("unexpected {job:?}") };
    assert_eq!(password.0, "anna");
    assert!(world.front.poll_credential_job().is_none());
}

/// While authentication is off, anyone could claim to be the operator, so only clients on the same machine may
/// change settings.
#[test]
fn settings_are_changed_by_root_or_from_the_same_machine() {
    let operator = |world: &mut World, peer: RemotePeer, meta: &RequestMetadata| {
        let connection = world.keys.insert(());
        world.front.handle_accepted(connection, 0, peer, world.now);
        let result = world.admits(connection, Rpc::ChangeSettings, meta, RequiredAccess::Nothing);
        result.map_err(|status| status.message.into_owned())
    };
    let (near, far) = (RemotePeer { is_local: true, ..RemotePeer::default() }, RemotePeer::default());
    let mut world = World::new(usize::MAX);
    assert_eq!(operator(&mut world, near.clone(), &RequestMetadata::default()), Ok(()));
    assert_eq!(
        operator(&mut world, far.clone(), &RequestMetadata::default()),
        Err(status::NOT_LOCAL.message.into_owned())
    );
    world.view.auth = users(1);
    let named = |name: &str| RemotePeer { common_name: Some(name.into()), ..far.clone() };
    assert_eq!(operator(&mut world, named("root"), &RequestMetadata::default()), Ok(()));
    for peer in [near, named("anna")] {
        assert!(operator(&mut world, peer, &RequestMetadata::default()).is_err());
    }
}

#[test]
fn without_users_a_certificate_shows_the_usage_but_changes_nothing() {
    let admitted = |world: &mut World, name: Option<&str>, meta: RequestMetadata| {
        let connection = world.keys.insert(());
        let peer =
            RemotePeer { common_name: name.map(Into::into), is_encrypted: true, ..RemotePeer::default() };
        world.front.handle_accepted(connection, 0, peer, world.now);
        [Rpc::UsageTop, Rpc::UsageSize, Rpc::ChangeSettings]
            .map(|rpc| world.admits(connection, rpc, &meta, RequiredAccess::Nothing).is_ok())
    };
    let mut world = World::new(usize::MAX);
    assert_eq!(admitted(&mut world, Some("anna"), RequestMetadata::default()), [true, true, false]);
    assert_eq!(admitted(&mut world, None, RequestMetadata::default()), [false; 3]);
    assert_eq!(
        admitted(
            &mut world,
            Some("anna"),
            RequestMetadata { is_forwarded: true, ..RequestMetadata::default() }
        ),
        [false; 3]
    );
    assert_eq!(
        admitted(
            &mut world,
            Some("anna"),
            RequestMetadata { via_gateway: true, ..RequestMetadata::default() }
        ),
        [false; 3]
    );
    world.view.auth = users(1);
    assert_eq!(admitted(&mut world, Some("anna"), RequestMetadata::default()), [false; 3]);
}

#[test]
fn monitoring_needs_the_named_role_or_read_access_to_all_keys() {
    let (read, write) = (Permission::READ, Permission::WRITE);
    for (monitoring_role, grant, may_monitor) in [
        (None, None, false),
        (Some("other"), None, false),
        (Some("anna"), None, true),
        (None, Some((read, &b"\0"[..], &b"\0"[..])), true),
        (None, Some((write, b"\0", b"\0")), false),
        (None, Some((read, b"/", b"\0")), false),
        (None, Some((read, b"\0", b"z")), false),
    ] {
        let mut world = World::new(usize::MAX);
        world.front.context.config.monitoring_role = monitoring_role.map(Arc::from);
        let permission = |(perm_type, key, range_end): (_, &'static [u8], &'static [u8])| Permission {
            perm_type,
            key: key.into(),
            range_end: range_end.into(),
        };
        let role = Role { name: "anna".into(), permissions: grant.map(permission).into_iter().collect() };
        world.view.auth = AuthState::restore(true, 1, users(1).users().cloned().collect(), vec![role]);
        for (name, expected) in [("anna", may_monitor), ("ben", false), ("unknown", false)] {
            let connection = world.keys.insert(());
            let peer =
                RemotePeer { common_name: Some(name.into()), is_encrypted: true, ..RemotePeer::default() };
            world.front.handle_accepted(connection, 0, peer, world.now);
            let admitted = [Rpc::UsageTop, Rpc::UsageSize, Rpc::ChangeSettings, Rpc::Snapshot].map(|rpc| {
                world.admits(connection, rpc, &RequestMetadata::default(), RequiredAccess::Nothing).is_ok()
            });
            assert_eq!(admitted, [expected, expected, false, false], "{name} {monitoring_role:?} {grant:?}");
        }
    }
}
