//! Tests of a member that installs the leader's snapshot.

use super::keepalives::message;
use super::*;
use etchd_state::api::requests::PasswordHash;
use etchd_state::auth::{AuthState, User};

const POSITION: (Term, LogIndex) = (Term(5), LogIndex(100));

/// Lets Raft accept a snapshot from member 8.
pub(super) fn accept(fixture: &mut NodeFixture) {
    let conf_state = fixture.node.core.raft.conf_state().clone();
    let snapshot = Some(SnapshotMeta { conf_state, term: POSITION.0, index: POSITION.1 });
    let message = Message { snapshot, ..message(MessageKind::Snapshot, 8, POSITION.0) };
    fixture.node.handle_snapshot(message, 0, fixture.now).unwrap();
    fixture.sent.clear();
}

fn replace_wal(fixture: &mut NodeFixture) {
    fixture.settle();
    assert_eq!(fixture.install_jobs.pop(), Some(None));
    let hard_state = HardState { term: POSITION.0, vote: MemberId(0), commit: POSITION.1 };
    let config = wal::WalConfig::standard();
    let (_, resume) =
        wal::NoLog::EMPTY.create_after(&config, 2, fixture.node.identity(), hard_state, POSITION, &[]);
    fixture
        .node
        .handle_event(NodeEvent::WalReplaced(Box::new(WalWriter::resume(config, resume))), fixture.now);
    fixture.settle();
    assert_eq!(fixture.install_jobs.pop(), Some(Some(true)));
}

/// Delivers the snapshot's state, which is at revision 50.
fn load(fixture: &mut NodeFixture, auth: AuthState) {
    let mut state = RestoredState { applied: POSITION, ..RestoredState::empty(1, PageSource::HEAP, &[]) };
    state.replicated.members = Arc::clone(fixture.node.status().members());
    state.replicated.auth = auth;
    state.store.bump_revision(50);
    fixture.node.handle_event(NodeEvent::SnapshotLoaded(Some(Box::new(state))), fixture.now);
    fixture.settle();
}

/// Appends and commits the entry that follows the snapshot.
fn append(fixture: &mut NodeFixture, entry: Entry) {
    let (term, index) = POSITION;
    let entries = vec![Entry { term, index: index.next(), ..entry }];
    let append = message(MessageKind::Append, 8, term);
    fixture
        .node
        .handle_message(Message { log_term: term, index, commit: index.next(), entries, ..append })
        .unwrap();
    fixture.settle();
}

#[test]
fn the_old_wal_is_replaced_only_after_its_last_write() {
    let mut fixture = majority::leader();
    fixture.put(1, "a");
    fixture.turn();
    accept(&mut fixture);
    fixture.turn();
    assert!(fixture.in_flight.is_some() && fixture.install_jobs.is_empty());
    fixture.settle();
    assert_eq!(fixture.install_jobs, [None]);
    assert!(!fixture.sent.contains(&MessageKind::AppendResponse), "the snapshot is not durable yet");
}

#[test]
fn a_member_appends_and_votes_while_it_loads_but_does_not_apply_or_campaign() {
    let mut fixture = majority::leader();
    accept(&mut fixture);
    replace_wal(&mut fixture);
    append(&mut fixture, Entry::default());
    assert_eq!(fixture.node.core.raft.persisted(), POSITION.1.next());
    for _ in 0..50 {
        fixture.now = fixture.now + Duration::from_millis(100);
        fixture.settle();
    }
    assert!(!fixture.sent.contains(&MessageKind::PreVote) && fixture.view().applied < POSITION.1);
    let vote =
        Message { log_term: POSITION.0, index: POSITION.1.next(), ..message(MessageKind::Vote, 9, Term(6)) };
    fixture.node.handle_message(vote).unwrap();
    fixture.settle();
    assert_eq!(fixture.node.core.raft.hard_state().vote, MemberId(9));
    assert_eq!(fixture.sent.last(), Some(&MessageKind::VoteResponse));

    load(&mut fixture, AuthState::default());
    let view = fixture.view();
    assert_eq!((view.applied, view.generation, view.install), (POSITION.1.next(), 1, InstallPhase::None));
}

#[test]
fn a_proposal_completes_if_it_follows_the_snapshot_and_a_new_one_waits_for_the_state() {
    let mut fixture = majority::leader();
    fixture.is_led_by(8);
    fixture.put(1, "in the snapshot");
    fixture.put(2, "after it");
    fixture.settle();
    let after = fixture.forwarded.pop().expect("it was forwarded");
    fixture.forwarded.clear();
    accept(&mut fixture);
    replace_wal(&mut fixture);
    fixture.put(3, "new");
    append(&mut fixture, after);
    assert!(fixture.forwarded.is_empty() && fixture.replies().is_empty());
    load(&mut fixture, AuthState::default());
    assert_eq!((fixture.replies(), fixture.forwarded.len()), (vec![2], 1));
}

#[test]
fn a_state_that_does_not_fit_is_loaded_once_the_old_one_is_freed() {
    let mut fixture = majority::leader();
    fixture.put(1, "a");
    fixture.settle();
    fixture.hear(MessageKind::AppendResponse);
    accept(&mut fixture);
    replace_wal(&mut fixture);
    fixture.node.handle_event(NodeEvent::SnapshotLoaded(None), fixture.now);
    (0..3).for_each(|_| fixture.settle());
    let view = fixture.node.view();
    assert_eq!((view.install, view.kv.revision(), view.kv.live_keys()), (InstallPhase::NoData, 2, 0));
    assert!(fixture.install_jobs.is_empty(), "earlier views keep the old state");
    fixture.seen.clear();
    (0..3).for_each(|_| fixture.settle());
    assert_eq!(fixture.install_jobs, [Some(false)]);
    load(&mut fixture, AuthState::default());
    assert_eq!((fixture.view().generation, fixture.view().kv.revision()), (2, 50));
}

#[test]
fn tokens_outlive_a_snapshot_unless_their_user_is_gone_or_has_another_password() {
    let user = |name: &str, password: &str| User {
        name: name.into(),
        password: PasswordHash(password.to_owned().into()),
        roles: Vec::new(),
        no_password: false,
    };
    let auth = |is_enabled, users| AuthState::restore(is_enabled, 9, users, Vec::new());
    for is_enabled in [true, false] {
        let mut fixture = majority::leader();
        let SequencerNode { core, tokens, .. } = &mut fixture.node;
        let mut replicated = core.applier.replicated();
        replicated.auth = auth(true, vec![user("a", "x"), user("b", "x"), user("c", "x")]);
        core.applier.replace(core.applier.store().placeholder(), replicated);
        for name in ["a", "b", "c"] {
            let mut login = AuthOutcome::Authenticated { user: name.into(), token: Secret(name.to_owned()) };
            tokens.auth_applied(core, LogIndex(6), &mut login);
        }
        accept(&mut fixture);
        replace_wal(&mut fixture);
        load(&mut fixture, auth(is_enabled, vec![user("a", "x"), user("b", "y")]));
        let is_valid = |token| fixture.view().tokens.find(token).is_some();
        assert_eq!(["a.5", "b.5", "c.5"].map(is_valid), [is_enabled, false, false]);
    }
}
