//! Tests of a member that installs the leader's snapshot.

use super::keepalives::message;
use super::*;
use etchd_state::api::requests::PasswordHash;
use etchd_state::auth::{Auth, User};

const POSITION: (Term, LogIndex) = (Term(5), LogIndex(100));

/// Lets Raft accept a snapshot from member 8.
pub(super) fn accept(desk: &mut NodeFixture) {
    let conf_state = desk.node.core.raft.conf_state().clone();
    let snapshot = Some(SnapshotMeta { conf_state, term: POSITION.0, index: POSITION.1 });
    let message = Message { snapshot, ..message(MessageKind::Snapshot, 8, POSITION.0) };
    desk.node.handle_snapshot(message, 0, desk.now).unwrap();
    desk.sent.clear();
}

fn replace_wal(desk: &mut NodeFixture) {
    desk.settle();
    assert_eq!(desk.install_jobs.pop(), Some(None));
    let hard_state = HardState { term: POSITION.0, vote: MemberId(0), commit: POSITION.1 };
    let config = wal::Config::standard();
    let (_, resume) =
        wal::NoLog::EMPTY.create_after(&config, 2, desk.node.identity(), hard_state, POSITION, &[]);
    desk.node.handle_event(Event::WalReplaced(Box::new(Writer::resume(config, resume))), desk.now);
    desk.settle();
    assert_eq!(desk.install_jobs.pop(), Some(Some(true)));
}

/// Delivers the snapshot's state, which is at revision 50.
fn load(desk: &mut NodeFixture, auth: Auth) {
    let mut state = Restored { applied: POSITION, ..Restored::empty(1, PageSource::HEAP, &[]) };
    state.replicated.members = Arc::clone(desk.node.status().members());
    state.replicated.auth = auth;
    state.store.bump_revision(50);
    desk.node.handle_event(Event::SnapshotLoaded(Some(Box::new(state))), desk.now);
    desk.settle();
}

/// Appends and commits the entry that follows the snapshot.
fn append(desk: &mut NodeFixture, entry: Entry) {
    let (term, index) = POSITION;
    let entries = vec![Entry { term, index: index.next(), ..entry }];
    let append = message(MessageKind::Append, 8, term);
    desk.node
        .handle_message(Message { log_term: term, index, commit: index.next(), entries, ..append })
        .unwrap();
    desk.settle();
}

#[test]
fn the_old_wal_is_replaced_only_after_its_last_write() {
    let mut desk = majority::leader();
    desk.put(1, "a");
    desk.turn();
    accept(&mut desk);
    desk.turn();
    assert!(desk.in_flight.is_some() && desk.install_jobs.is_empty());
    desk.settle();
    assert_eq!(desk.install_jobs, [None]);
    assert!(!desk.sent.contains(&MessageKind::AppendResponse), "the snapshot is not durable yet");
}

#[test]
fn a_member_appends_and_votes_while_it_loads_but_does_not_apply_or_campaign() {
    let mut desk = majority::leader();
    accept(&mut desk);
    replace_wal(&mut desk);
    append(&mut desk, Entry::default());
    assert_eq!(desk.node.core.raft.persisted(), POSITION.1.next());
    for _ in 0..50 {
        desk.now = desk.now + Duration::from_millis(100);
        desk.settle();
    }
    assert!(!desk.sent.contains(&MessageKind::PreVote) && desk.view().applied < POSITION.1);
    let vote =
        Message { log_term: POSITION.0, index: POSITION.1.next(), ..message(MessageKind::Vote, 9, Term(6)) };
    desk.node.handle_message(vote).unwrap();
    desk.settle();
    assert_eq!(desk.node.core.raft.hard_state().vote, MemberId(9));
    assert_eq!(desk.sent.last(), Some(&MessageKind::VoteResponse));

    load(&mut desk, Auth::default());
    let view = desk.view();
    assert_eq!((view.applied, view.generation, view.install), (POSITION.1.next(), 1, Install::None));
}

#[test]
fn a_proposal_completes_if_it_follows_the_snapshot_and_a_new_one_waits_for_the_state() {
    let mut desk = majority::leader();
    desk.is_led_by(8);
    desk.put(1, "in the snapshot");
    desk.put(2, "after it");
    desk.settle();
    let after = desk.forwarded.pop().expect("it was forwarded");
    desk.forwarded.clear();
    accept(&mut desk);
    replace_wal(&mut desk);
    desk.put(3, "new");
    append(&mut desk, after);
    assert!(desk.forwarded.is_empty() && desk.replies().is_empty());
    load(&mut desk, Auth::default());
    assert_eq!((desk.replies(), desk.forwarded.len()), (vec![2], 1));
}

#[test]
fn a_state_that_does_not_fit_is_loaded_once_the_old_one_is_freed() {
    let mut desk = majority::leader();
    desk.put(1, "a");
    desk.settle();
    desk.hear(MessageKind::AppendResponse);
    accept(&mut desk);
    replace_wal(&mut desk);
    desk.node.handle_event(Event::SnapshotLoaded(None), desk.now);
    (0..3).for_each(|_| desk.settle());
    let view = desk.node.view();
    assert_eq!((view.install, view.kv.revision(), view.kv.live_keys()), (Install::NoData, 2, 0));
    assert!(desk.install_jobs.is_empty(), "earlier views keep the old state");
    desk.seen.clear();
    (0..3).for_each(|_| desk.settle());
    assert_eq!(desk.install_jobs, [Some(false)]);
    load(&mut desk, Auth::default());
    assert_eq!((desk.view().generation, desk.view().kv.revision()), (2, 50));
}

#[test]
fn tokens_outlive_a_snapshot_unless_their_user_is_gone_or_has_another_password() {
    let user = |name: &str, password: &str| User {
        name: name.into(),
        password: PasswordHash(password.to_owned().into()),
        roles: Vec::new(),
        no_password: false,
    };
    let auth = |is_enabled, users| Auth::restore(is_enabled, 9, users, Vec::new());
    for is_enabled in [true, false] {
        let mut desk = majority::leader();
        let Node { core, tokens, .. } = &mut desk.node;
        let mut replicated = core.applier.replicated();
        replicated.auth = auth(true, vec![user("a", "x"), user("b", "x"), user("c", "x")]);
        core.applier.replace(core.applier.store().placeholder(), replicated);
        for name in ["a", "b", "c"] {
            let mut login = AuthOutcome::Authenticated { user: name.into(), token: Secret(name.to_owned()) };
            tokens.auth_applied(core, LogIndex(6), &mut login);
        }
        accept(&mut desk);
        replace_wal(&mut desk);
        load(&mut desk, auth(is_enabled, vec![user("a", "x"), user("b", "y")]));
        let is_valid = |token| desk.view().tokens.find(token).is_some();
        assert_eq!(["a.5", "b.5", "c.5"].map(is_valid), [is_enabled, false, false]);
    }
}
