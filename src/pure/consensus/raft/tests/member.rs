//! Tests of a single member: its effects, their order, and what it rejects. The parts that the engine leaves to us
//! come first.

use bytes::Bytes;

use crate::raft::*;
use etchd_stdx::prng::Prng;
use etchd_stdx::types::{LogIndex, Term};

pub(super) const ME: MemberId = MemberId(7);
pub(super) const OTHER: MemberId = MemberId(8);
pub(super) const THIRD: MemberId = MemberId(9);

pub(super) fn config() -> RaftConfig {
    RaftConfig { uncommitted_bytes_max: 1_000, ..RaftConfig::standard(ME, 1) }
}

pub(super) fn entry(term: u64, index: u64, payload: &'static [u8]) -> Entry {
    Entry { term: Term(term), index: LogIndex(index), kind: EntryKind::Normal, payload: payload.into() }
}

pub(super) fn state(term: u64, vote: MemberId, commit: u64) -> HardState {
    HardState { term: Term(term), vote, commit: LogIndex(commit) }
}

pub(super) fn on_disk(ticket: u64, term: u64, index: u64) -> PersistedPosition {
    PersistedPosition { ticket: PersistTicket(ticket), term: Term(term), index: LogIndex(index) }
}

/// Returns one line for each effect, so that a test reads as a list.
pub(super) fn poll(raft: &mut Raft) -> Vec<String> {
    std::iter::from_fn(|| next_effect(raft)).map(|effect| show(&effect)).collect()
}

fn show(effect: &RaftEffect) -> String {
    let list = |entries: &[Entry]| {
        let one = |e: &Entry| {
            let kind = if e.kind == EntryKind::Normal { "" } else { "conf " };
            format!("{kind}{}@{}", e.index.0, e.term.0)
        };
        entries.iter().map(one).collect::<Vec<_>>().join(" ")
    };
    match effect {
        RaftEffect::Persist(PersistRequest { ticket, hard_state: h, entries, snapshot }) => {
            let snapshot =
                snapshot.as_ref().map_or(String::new(), |meta| format!("snapshot {} ", meta.index.0));
            let (term, vote, commit) = (h.term.0, h.vote.0, h.commit.0);
            format!(
                "persist #{} {snapshot}term {term} vote {vote} commit {commit} [{}]",
                ticket.0,
                list(entries)
            )
        }
        RaftEffect::Apply { entries } => format!("apply [{}]", list(entries)),
        RaftEffect::ReadReady { context, index } => format!("read {context} at {}", index.0),
        RaftEffect::LeaderConfirmed { context } => format!("read {context} confirmed"),
        RaftEffect::ReadDropped { context } => format!("read {context} dropped"),
        RaftEffect::LeaderChanged { term, leader } => {
            format!("leader {} of term {}", leader.map_or(0, |l| l.0), term.0)
        }
        RaftEffect::Send { message, after } | RaftEffect::SendSnapshot { message, after } => {
            let Message { kind, to, term, index, reject, .. } = message;
            let no = if *reject { " no" } else { "" };
            let after = after.map_or(String::new(), |ticket| format!(" after #{}", ticket.0));
            format!("{kind:?}{no} to {} term {} index {}{after}", to.0, term.0, index.0)
        }
    }
}

/// Creates a bootstrapped member that leads term 2 and has applied its own entry.
pub(super) fn leader() -> Raft {
    let mut raft = Raft::bootstrap(config(), vec![(ME, Bytes::from_static(b"{}"))]);
    (0..10).for_each(|_| raft.handle_tick());
    for (ticket, term, index) in [(1, 1, 1), (2, 2, 2)] {
        poll(&mut raft);
        raft.handle_persisted(on_disk(ticket, term, index)).unwrap();
        poll(&mut raft);
        raft.handle_applied(raft.committed());
    }
    assert_eq!(poll(&mut raft), [""; 0]);
    assert!(raft.reads_locally());
    raft
}

/// Creates one of three members, with two entries of term 1 that are committed and applied.
pub(super) fn one_of_three() -> Raft {
    let entries = vec![entry(1, 1, b"a"), entry(1, 2, b"b")];
    Raft::restart(config(), StartState { entries, ..start_of_three() }).unwrap()
}

pub(super) fn start_of_three() -> StartState {
    StartState {
        conf_state: ConfState { voters: vec![ME, OTHER, THIRD], learners: vec![] },
        hard_state: state(1, MemberId::NONE, 2),
        applied: LogIndex(2),
        ..StartState::default()
    }
}

pub(super) fn from_other(kind: MessageKind, term: u64) -> Message {
    Message { kind, to: ME, from: OTHER, term: Term(term), ..Message::default() }
}

pub(super) fn append(term: u64, log_term: u64, index: u64, entries: Vec<Entry>) -> Message {
    let (log_term, index) = (Term(log_term), LogIndex(index));
    Message { log_term, index, entries, ..from_other(MessageKind::Append, term) }
}

/// Creates the leader of three members in term 2, whose own entry is committed and applied.
pub(super) fn leader_of_three() -> Raft {
    elected(one_of_three())
}

pub(super) fn elected(mut raft: Raft) -> Raft {
    while raft.role() == RaftRole::Follower {
        raft.handle_tick();
    }
    poll(&mut raft);
    raft.handle_message(OTHER, from_other(MessageKind::PreVoteResponse, 2)).unwrap();
    poll(&mut raft);
    raft.handle_persisted(on_disk(1, 1, 2)).unwrap();
    raft.handle_message(OTHER, from_other(MessageKind::VoteResponse, 2)).unwrap();
    assert_eq!(raft.role(), RaftRole::Leader);
    poll(&mut raft);
    raft.handle_persisted(on_disk(2, 2, 3)).unwrap();
    let acknowledged = Message { index: LogIndex(3), ..from_other(MessageKind::AppendResponse, 2) };
    raft.handle_message(OTHER, acknowledged).unwrap();
    poll(&mut raft);
    raft.handle_applied(LogIndex(3));
    raft
}

#[test]
fn changes_of_members_keep_the_bytes_of_etcd() {
    let mut raft = leader();
    let learner =
        ConfChange { id: 5, kind: ConfChangeKind::AddLearnerNode, member: OTHER, ..ConfChange::default() };
    raft.propose_conf_change(&learner).unwrap();
    assert_eq!(raft.propose_conf_change(&learner), Err(ProposeRejected::ConfChangePending));
    let Some(RaftEffect::Persist(order)) = raft.poll_effect() else { panic!("it is written first") };
    assert_eq!(
        (order.entries[0].kind, &order.entries[0].payload),
        (EntryKind::ConfChange, &learner.encode())
    );
    raft.handle_persisted(on_disk(3, 2, 3)).unwrap();
    assert_eq!(poll(&mut raft), ["persist #4 term 2 vote 7 commit 3 []"]);
    raft.handle_persisted(on_disk(4, 2, 3)).unwrap();
    assert_eq!(poll(&mut raft), ["apply [conf 3@2]"]);
    let conf = ConfState { voters: vec![ME], learners: vec![OTHER] };
    assert_eq!(
        raft.apply_conf_change(Some(&learner)),
        Ok(&conf),
        "a learner is no voter, whatever the engine's numbers"
    );
    raft.handle_applied(LogIndex(3));
    assert!(!raft.reads_locally(), "a learner may apply an entry first");

    // A change of addresses does not concern Raft, and neither does a change that had no effect.
    let update = ConfChange { kind: ConfChangeKind::UpdateNode, member: THIRD, ..ConfChange::default() };
    assert_eq!(raft.apply_conf_change(Some(&update)), Ok(&conf));
    assert_eq!(raft.apply_conf_change(None), Ok(&conf));
    let voter = ConfChange { kind: ConfChangeKind::AddNode, ..learner.clone() };
    assert_eq!(raft.apply_conf_change(Some(&voter)).unwrap().voters, [ME, OTHER]);
    assert!(!raft.reads_locally(), "the other one may know better");
    let (gone, last) = (
        ConfChangeKind::RemoveNode,
        ConfChange { kind: ConfChangeKind::RemoveNode, member: ME, ..learner.clone() },
    );
    raft.apply_conf_change(Some(&ConfChange { kind: gone, ..learner })).unwrap();
    assert_eq!(raft.apply_conf_change(Some(&last)), Err(NoVoterLeft));
}

#[test]
fn a_leader_that_is_removed_steps_down_with_a_write_open() {
    let mut raft = leader_of_three();
    let change = ConfChange { kind: ConfChangeKind::RemoveNode, member: ME, ..ConfChange::default() };
    raft.propose_conf_change(&change).unwrap();
    poll(&mut raft);
    raft.handle_persisted(on_disk(3, 2, 4)).unwrap();
    let acknowledged = Message { index: LogIndex(4), ..from_other(MessageKind::AppendResponse, 2) };
    raft.handle_message(OTHER, acknowledged).unwrap();
    poll(&mut raft);
    raft.propose([Bytes::from_static(b"later")]).unwrap();
    raft.handle_persisted(on_disk(4, 2, 4)).unwrap();
    poll(&mut raft);
    raft.apply_conf_change(Some(&change)).unwrap();
    raft.handle_applied(LogIndex(4));
    assert_eq!(raft.role(), RaftRole::Follower);
    raft.handle_persisted(on_disk(5, 2, 5)).unwrap();
    (0..50).for_each(|_| raft.handle_tick());
    assert_eq!(raft.role(), RaftRole::Follower);
}

#[test]
fn a_member_that_has_not_responded_to_the_new_leader_learns_of_its_removal() {
    let mut raft = leader_of_three();
    let change = ConfChange { kind: ConfChangeKind::RemoveNode, member: THIRD, ..ConfChange::default() };
    raft.propose_conf_change(&change).unwrap();
    poll(&mut raft);
    raft.handle_persisted(on_disk(3, 2, 4)).unwrap();
    let acknowledged = Message { index: LogIndex(4), ..from_other(MessageKind::AppendResponse, 2) };
    raft.handle_message(OTHER, acknowledged).unwrap();
    poll(&mut raft);
    raft.apply_conf_change(Some(&change)).unwrap();
    let last = std::iter::from_fn(|| raft.poll_effect()).find_map(|effect| match effect {
        RaftEffect::Send { message, .. } if message.to == THIRD => Some(message),
        _ => None,
    });
    let last = last.expect("the removed member gets a message");
    assert_eq!((last.index, last.entries.len(), last.commit), (LogIndex(2), 2, LogIndex(4)));
}

#[test]
fn who_joins_keeps_its_leader_while_it_applies_changes_from_before_it_came() {
    let mut raft = Raft::restart(config(), StartState::default()).unwrap();
    let change = ConfChange { member: THIRD, ..ConfChange::default() };
    let founder = Entry { kind: EntryKind::ConfChange, payload: change.encode(), ..entry(1, 1, b"") };
    let message = Message { commit: LogIndex(1), ..append(1, 0, 0, vec![founder]) };
    raft.handle_message(OTHER, message).unwrap();
    poll(&mut raft);
    raft.handle_persisted(on_disk(1, 1, 1)).unwrap();
    assert_eq!(poll(&mut raft), ["apply [conf 1@1]"]);
    raft.apply_conf_change(Some(&change)).unwrap();
    assert_eq!(raft.leader(), Some(OTHER));
}

#[test]
fn a_sole_voter_says_nothing_before_its_term_is_on_disk() {
    let conf_state = ConfState { voters: vec![ME], learners: vec![OTHER] };
    let entries = vec![entry(1, 1, b"a")];
    let start = StartState {
        conf_state,
        hard_state: state(1, ME, 1),
        entries,
        applied: LogIndex(1),
        ..StartState::default()
    };
    let mut raft = Raft::restart(config(), start).unwrap();
    (0..30).for_each(|_| raft.handle_tick());
    let sent = poll(&mut raft);
    assert_eq!(
        sent,
        [
            "persist #1 term 2 vote 7 commit 1 [2@2]",
            "Append to 8 term 2 index 1 after #1",
            "leader 7 of term 2"
        ]
    );
    raft.handle_tick();
    assert_eq!(poll(&mut raft), ["Heartbeat to 8 term 2 index 0 after #1"]);
    raft.handle_persisted(on_disk(1, 2, 2)).unwrap();
    raft.handle_tick();
    assert!(!poll(&mut raft).iter().any(|line| line.contains("after")));
}

#[test]
fn a_sole_voter_does_not_campaign_with_a_write_open() {
    let mut raft = leader();
    raft.propose([Bytes::from_static(b"a")]).unwrap();
    poll(&mut raft);
    let learner = ConfChange { kind: ConfChangeKind::AddLearnerNode, member: OTHER, ..ConfChange::default() };
    raft.apply_conf_change(Some(&learner)).unwrap();
    raft.handle_message(OTHER, from_other(MessageKind::AppendResponse, 9)).unwrap();
    poll(&mut raft);
    (0..50).for_each(|_| raft.handle_tick());
    let now = from_other(MessageKind::TimeoutNow, 9);
    assert_eq!(raft.handle_message(OTHER, now), Err(MessageRejected::NotReady));
    assert_eq!(raft.role(), RaftRole::Follower);
    (0..30).for_each(|_| raft.handle_tick());
    raft.handle_persisted(on_disk(4, 2, 3)).unwrap();
    assert_eq!((raft.role(), raft.term()), (RaftRole::Leader, Term(10)));
}

#[test]
fn heartbeats_get_responses_while_the_log_is_written() {
    let mut raft = one_of_three();
    raft.handle_message(OTHER, append(2, 1, 2, vec![entry(2, 3, b"c")])).unwrap();
    raft.handle_message(OTHER, from_other(MessageKind::Heartbeat, 2)).unwrap();
    assert_eq!(
        poll(&mut raft),
        [
            "persist #1 term 2 vote 0 commit 2 [3@2]",
            "AppendResponse to 8 term 2 index 3 after #1",
            "HeartbeatResponse to 8 term 2 index 0 after #1",
            "leader 8 of term 2"
        ]
    );
    raft.handle_persisted(on_disk(1, 2, 3)).unwrap();
    raft.handle_message(OTHER, append(2, 2, 3, vec![entry(2, 4, b"d")])).unwrap();
    raft.handle_message(OTHER, from_other(MessageKind::Heartbeat, 2)).unwrap();
    assert_eq!(
        poll(&mut raft),
        [
            "persist #2 term 2 vote 0 commit 2 [4@2]",
            "AppendResponse to 8 term 2 index 4 after #2",
            "HeartbeatResponse to 8 term 2 index 0"
        ]
    );
}

#[test]
fn what_no_member_sends_is_rejected() {
    let rejected = |raft: &mut Raft, message: Message| {
        let before = (raft.term(), raft.role(), raft.last_index());
        let result = raft.handle_message(OTHER, message);
        assert_eq!((raft.term(), raft.role(), raft.last_index()), before);
        assert_eq!(poll(raft), [""; 0]);
        result.unwrap_err()
    };
    let raft = &mut one_of_three();
    let impossible = [
        // The engine would acknowledge entry 90.
        append(1, 0, 90, vec![]),
        append(1, 1, 2, vec![entry(1, 4, b"gap")]),
        append(1, 1, 2, vec![entry(2, 3, b"from the future")]),
        // The engine would panic.
        Message { kind: MessageKind::Propose, term: Term(0), ..from_other(MessageKind::Propose, 0) },
        Message { entries: vec![entry(0, 0, b"a")], ..from_other(MessageKind::Propose, 3) },
        Message { entries: vec![entry(0, 0, b"a")], ..from_other(MessageKind::ReadIndex, 3) },
        from_other(MessageKind::ReadIndex, 0),
        from_other(MessageKind::Snapshot, 1),
        from_other(MessageKind::Vote, u64::MAX),
    ];
    for message in impossible {
        let shown = format!("{message:?}");
        assert!(matches!(rejected(raft, message), MessageRejected::Impossible(_)), "{shown}");
    }
    let far = Message { commit: LogIndex(3), ..from_other(MessageKind::Heartbeat, 1) };
    assert_eq!(rejected(raft, far), MessageRejected::LogLost);
    let astray = Message { to: THIRD, ..from_other(MessageKind::Vote, 5) };
    assert_eq!(rejected(raft, astray), MessageRejected::Misaddressed);
    let forged = Message { from: THIRD, ..from_other(MessageKind::Vote, 5) };
    assert_eq!(rejected(raft, forged), MessageRejected::Misaddressed);
    let second = leader_of_three();
    let raft = &mut { second };
    poll(raft);
    assert!(matches!(rejected(raft, append(2, 2, 3, vec![])), MessageRejected::Impossible(_)));
    let beyond = Message { index: LogIndex(99), ..from_other(MessageKind::AppendResponse, 2) };
    assert!(matches!(rejected(raft, beyond), MessageRejected::Impossible(_)));
}

/// No peer message causes a panic.
#[test]
fn noise_of_peers_stops_nobody() {
    let (mut prng, mut rejected) = (Prng::new(5), 0);
    for round in 0..1_000 {
        let mut raft = if round % 2 == 0 { one_of_three() } else { leader_of_three() };
        let (mut ticket, mut last) = (0, on_disk(0, 0, 0));
        for _ in 0..40 {
            let message = noise(&mut prng);
            rejected += u32::from(raft.handle_message(message.from, message).is_err());
            if prng.chance(1, 4) {
                raft.handle_tick();
            }
            while let Some(effect) = raft.poll_effect() {
                if let RaftEffect::Persist(order) = effect {
                    ticket = order.ticket.0;
                    let end = order.snapshot.map(|meta| (meta.term, meta.index));
                    let end = order.entries.last().map(|entry| (entry.term, entry.index)).or(end);
                    if let Some((term, index)) = end {
                        last = PersistedPosition { ticket: order.ticket, term, index };
                    }
                }
            }
            if ticket > 0 && last.index > LogIndex(0) && prng.chance(1, 2) {
                raft.handle_persisted(PersistedPosition { ticket: PersistTicket(ticket), ..last }).unwrap();
            }
        }
    }
    assert!((1_000..35_000).contains(&rejected), "{rejected}: noise is both refused and taken");
}

fn noise(prng: &mut Prng) -> Message {
    let kinds = [2, 3, 3, 3, 4, 4, 5, 6, 7, 8, 9, 13, 14, 15, 16, 17, 18];
    let kind = MessageKind::from_u64(kinds[prng.below(17) as usize]).unwrap();
    let mut small = |bound| prng.below(bound);
    let (term, index, log_term) = (small(5), small(7), small(4));
    let count = small(3);
    let entries = (1..=count).map(|nth| Entry {
        term: Term(log_term + nth / 2),
        index: LogIndex(index + nth),
        kind: EntryKind::from_u64(small(12)).unwrap_or_default(),
        payload: Bytes::from_static(b"x"),
    });
    let entries = entries.collect();
    let conf_state = ConfState { voters: vec![MemberId(7 + small(2)), THIRD], learners: vec![] };
    let snapshot = SnapshotMeta { conf_state, index: LogIndex(small(9)), term: Term(small(4)) };
    Message {
        kind,
        to: ME,
        from: MemberId(8 + small(2)),
        term: Term(if matches!(kind, MessageKind::Propose | MessageKind::ReadIndex) { 0 } else { term }),
        log_term: Term(log_term),
        index: LogIndex(index),
        entries,
        commit: LogIndex(small(7)),
        snapshot: (kind == MessageKind::Snapshot).then_some(snapshot),
        reject: small(2) == 0,
        reject_hint: LogIndex(small(7)),
        context: Bytes::from_static(if small(3) == 0 { b"CampaignTransfer" } else { b"" }),
    }
}

#[test]
fn an_early_read_waits_for_the_own_entry() {
    let mut raft = one_of_three();
    assert_eq!(raft.read_index(1), Err(ReadRejected));
    while raft.role() == RaftRole::Follower {
        raft.handle_tick();
    }
    raft.handle_message(OTHER, from_other(MessageKind::PreVoteResponse, 2)).unwrap();
    poll(&mut raft);
    raft.handle_persisted(on_disk(1, 1, 2)).unwrap();
    raft.handle_message(OTHER, from_other(MessageKind::VoteResponse, 2)).unwrap();
    raft.read_index(2).unwrap();
    let context = Bytes::from_static(b"theirs");
    let entries = vec![Entry { payload: context.clone(), ..Entry::default() }];
    raft.handle_message(OTHER, Message { entries, ..from_other(MessageKind::ReadIndex, 0) }).unwrap();
    poll(&mut raft);
    raft.handle_persisted(on_disk(2, 2, 3)).unwrap();
    let acknowledged = Message { index: LogIndex(3), ..from_other(MessageKind::AppendResponse, 2) };
    raft.handle_message(OTHER, acknowledged).unwrap();
    let requested = heartbeats(&mut raft);
    assert_eq!(requested.len(), 2, "each read asks whether this one still leads");
    raft.handle_message(OTHER, response_of(&requested[1])).unwrap();
    let effects: Vec<RaftEffect> = std::iter::from_fn(|| raft.poll_effect()).collect();
    let [RaftEffect::Send { message, .. }, RaftEffect::ReadReady { context: 2, index: LogIndex(3) }] =
        &effects[..]
    else {
        panic!("both are answered: {effects:?}");
    };
    let (kind, index, payload) = (message.kind, message.index, &message.entries[0].payload);
    assert_eq!((kind, index, payload), (MessageKind::ReadIndexResponse, LogIndex(3), &context));
}

/// Returns the contexts of the heartbeats to [`OTHER`].
fn heartbeats(raft: &mut Raft) -> Vec<Bytes> {
    let effects = std::iter::from_fn(|| raft.poll_effect());
    let context = |effect| match effect {
        RaftEffect::Send { message, .. } if message.kind == MessageKind::Heartbeat && message.to == OTHER => {
            Some(message.context)
        }
        _ => None,
    };
    effects.filter_map(context).collect()
}

/// Builds the response of [`OTHER`] to a heartbeat of term 2.
fn response_of(heartbeat: &Bytes) -> Message {
    Message { context: heartbeat.clone(), ..from_other(MessageKind::HeartbeatResponse, 2) }
}

/// Returns the ticks after which a leader considers its unresponsive disk stuck. It proposes `payload`, and then
/// `later_bytes` in each tick.
fn ticks_until_stuck(payload: Vec<u8>, later_bytes: usize) -> usize {
    let mut raft = elected({
        let config = RaftConfig { uncommitted_bytes_max: 100 << 20, ..config() };
        let entries = vec![entry(1, 1, b"a"), entry(1, 2, b"b")];
        Raft::restart(config, StartState { entries, ..start_of_three() }).unwrap()
    });
    raft.propose([Bytes::from(payload)]).unwrap();
    let is_stuck = |raft: &mut Raft| {
        raft.handle_tick();
        // The other members are alive, and one of them has the whole log.
        for from in [OTHER, THIRD] {
            raft.handle_message(from, Message { from, ..from_other(MessageKind::HeartbeatResponse, 2) })
                .unwrap();
        }
        let index = raft.last_index();
        let there = Message { index, ..from_other(MessageKind::AppendResponse, 2) };
        raft.handle_message(OTHER, there).unwrap();
        poll(raft);
        raft.propose([Bytes::from(vec![0; later_bytes])]).unwrap();
        raft.is_disk_stuck()
    };
    (1..1_000).find(|_| is_stuck(&mut raft)).expect("a stuck disk is noticed")
}

#[test]
fn a_disk_is_stuck_after_two_election_timeouts_but_large_entries_have_their_time() {
    assert_eq!(ticks_until_stuck(vec![0; 100], 1), 22);
    assert_eq!(ticks_until_stuck(vec![0; 100], 2 << 20), 22, "later entries are not being written");
    assert_eq!(ticks_until_stuck(vec![0; 30 << 20], 1), 52);
}

/// etcd retries a request with the same context until it gets a response. Heartbeat responses for the first
/// attempt must not confirm the second, because their senders may follow another leader by now.
#[test]
fn a_late_response_to_a_heartbeat_confirms_no_later_read() {
    let mut raft = leader_of_three();
    // A member that responds to a heartbeat is also sent entries, which are filtered out here.
    let responded = |raft: &mut Raft| {
        let is_read = |line: &String| line.starts_with("Read") || line.starts_with("read");
        poll(raft).into_iter().filter(is_read).collect::<Vec<_>>()
    };
    let entries = vec![Entry { payload: Bytes::from_static(b"theirs"), ..Entry::default() }];
    let request = Message { from: THIRD, entries, ..from_other(MessageKind::ReadIndex, 0) };
    raft.handle_message(THIRD, request.clone()).unwrap();
    let first = heartbeats(&mut raft);
    raft.handle_message(THIRD, Message { from: THIRD, ..response_of(&first[0]) }).unwrap();
    assert_eq!(responded(&mut raft), ["ReadIndexResponse to 9 term 2 index 3"]);
    raft.read_index(5).unwrap();
    raft.handle_message(THIRD, request).unwrap();
    let second = heartbeats(&mut raft);
    raft.handle_message(OTHER, response_of(&first[0])).unwrap();
    assert_eq!(responded(&mut raft), [""; 0], "it does not know whether it still leads");
    raft.handle_message(OTHER, response_of(&second[1])).unwrap();
    assert_eq!(responded(&mut raft), ["ReadIndexResponse to 9 term 2 index 3", "read 5 at 3"]);
}

/// A rejection that predates an acknowledgement must not make the leader resend acknowledged entries.
#[test]
fn a_late_rejection_does_not_bring_entries_again() {
    let mut raft = leader_of_three();
    raft.propose([Bytes::from_static(b"c")]).unwrap();
    poll(&mut raft);
    let response = |index| Message { index: LogIndex(index), ..from_other(MessageKind::AppendResponse, 2) };
    raft.handle_message(OTHER, response(4)).unwrap();
    // An append was lost, so the leader probes from the entry after 4.
    raft.handle_unreachable(OTHER);
    poll(&mut raft);
    let late = Message { reject: true, reject_hint: LogIndex(1), log_term: Term(1), ..response(4) };
    raft.handle_message(OTHER, late).unwrap();
    raft.propose([Bytes::from_static(b"d")]).unwrap();
    let effects = std::iter::from_fn(|| raft.poll_effect());
    let appended: Vec<Message> = effects
        .filter_map(|effect| match effect {
            RaftEffect::Send { message, .. } if message.kind == MessageKind::Append => Some(message),
            _ => None,
        })
        .filter(|message| message.to == OTHER)
        .collect();
    assert!(!appended.is_empty(), "the rejection ends the wait for an answer");
    assert!(appended.iter().all(|message| message.index >= LogIndex(4)), "{appended:?}");
}

/// The acknowledgement was sent before the snapshot arrived, but is received afterwards.
#[test]
fn a_late_acknowledgement_does_not_bring_the_snapshot_again() {
    let start = StartState { before: (Term(1), LogIndex(2)), ..start_of_three() };
    let mut raft = elected(Raft::restart(config(), start).unwrap());
    let third =
        |index| Message { from: THIRD, index: LogIndex(index), ..from_other(MessageKind::AppendResponse, 2) };
    raft.handle_message(THIRD, Message { reject: true, ..third(2) }).unwrap();
    assert_eq!(poll(&mut raft), ["Snapshot to 9 term 2 index 0"]);
    raft.handle_snapshot_sent(THIRD, true);
    raft.handle_message(THIRD, third(1)).unwrap();
    assert_eq!(poll(&mut raft), [""; 0]);
    raft.handle_message(THIRD, third(3)).unwrap();
    raft.propose([Bytes::from_static(b"c")]).unwrap();
    assert!(poll(&mut raft).contains(&"Append to 9 term 2 index 3".to_owned()), "it goes on from there");
}

#[test]
fn a_read_is_dropped_with_its_leader() {
    let mut raft = leader_of_three();
    raft.read_index(5).unwrap();
    poll(&mut raft);
    raft.handle_message(THIRD, Message { from: THIRD, ..from_other(MessageKind::Heartbeat, 3) }).unwrap();
    assert!(poll(&mut raft).contains(&"read 5 dropped".to_owned()));
    // A late response for the old leader's read no longer counts.
    raft.read_index(6).unwrap();
    let entries = vec![Entry { payload: Bytes::copy_from_slice(&5u64.to_be_bytes()), ..Entry::default() }];
    let late = Message { from: THIRD, entries, ..from_other(MessageKind::ReadIndexResponse, 3) };
    poll(&mut raft);
    raft.handle_message(THIRD, late).unwrap();
    assert_eq!(poll(&mut raft), [""; 0]);
}

/// The same index and term may be written twice, with another entry in between. Only the last write counts.
#[test]
fn a_report_that_is_out_of_date_counts_only_for_what_stays() {
    let mut raft = one_of_three();
    raft.handle_message(OTHER, append(2, 1, 2, vec![entry(2, 3, b"c"), entry(2, 4, b"d")])).unwrap();
    poll(&mut raft);
    let third = |message| Message { from: THIRD, ..message };
    raft.handle_message(THIRD, third(append(3, 2, 3, vec![entry(3, 4, b"x")]))).unwrap();
    poll(&mut raft);
    raft.handle_message(OTHER, append(4, 2, 3, vec![entry(2, 4, b"d"), entry(4, 5, b"e")])).unwrap();
    raft.handle_message(OTHER, Message { commit: LogIndex(5), ..append(4, 4, 5, vec![]) }).unwrap();
    poll(&mut raft);
    raft.handle_persisted(on_disk(1, 2, 4)).unwrap();
    assert_eq!(poll(&mut raft), ["apply [3@2]"], "the disk is about to write another entry 4");
    raft.handle_persisted(on_disk(2, 3, 4)).unwrap();
    assert_eq!(poll(&mut raft), [""; 0]);
    raft.handle_persisted(on_disk(3, 4, 5)).unwrap();
    assert_eq!(poll(&mut raft), ["apply [4@2 5@4]"]);
}

#[test]
fn bootstrap_goes_as_in_etcd() {
    let members = vec![(OTHER, Bytes::from_static(b"{\"id\":8}")), (ME, Bytes::from_static(b"{\"id\":7}"))];
    let mut raft = Raft::bootstrap(config(), members);
    let Some(RaftEffect::Persist(first)) = raft.poll_effect() else { panic!("the members come first") };
    let change = ConfChange::decode(&first.entries[0].payload).unwrap();
    assert_eq!(
        (change.kind, change.member, &change.context[..]),
        (ConfChangeKind::AddNode, ME, &b"{\"id\":7}"[..])
    );
    assert_eq!(show(&RaftEffect::Persist(first)), "persist #1 term 1 vote 0 commit 2 [conf 1@1 conf 2@1]");
    // The entries are committed from the beginning, but not on this disk yet. So there is nothing to apply,
    // and no campaign begins.
    (0..50).for_each(|_| raft.handle_tick());
    assert_eq!(poll(&mut raft), [""; 0]);
    assert_eq!(raft.propose([Bytes::from_static(b"early")]), Err(ProposeRejected::NoLeader));
    raft.handle_persisted(on_disk(1, 1, 2)).unwrap();
    assert_eq!(poll(&mut raft), ["apply [conf 1@1 conf 2@1]"]);
    (0..50).for_each(|_| raft.handle_tick());
    assert_eq!(raft.role(), RaftRole::Follower, "changes of members are applied before a campaign");
    raft.apply_conf_change(Some(&change)).unwrap();
    raft.handle_applied(LogIndex(2));
    (0..20).for_each(|_| raft.handle_tick());
    assert_eq!(raft.role(), RaftRole::PreCandidate);
}

#[test]
fn one_member_needs_nobody() {
    let mut raft = leader();
    let batch: Vec<Bytes> = (0..3).map(|_| Bytes::from_static(b"put")).collect();
    raft.propose(batch.clone()).unwrap();
    raft.propose(batch).unwrap();
    assert_eq!(poll(&mut raft), ["persist #3 term 2 vote 7 commit 2 [3@2 4@2 5@2 6@2 7@2 8@2]"]);
    // The WAL may report a part of a ticket's entries.
    raft.handle_persisted(on_disk(2, 2, 5)).unwrap();
    assert_eq!(poll(&mut raft), ["apply [3@2 4@2 5@2]"]);
    raft.handle_persisted(on_disk(3, 2, 8)).unwrap();
    raft.read_index(1).unwrap();
    assert_eq!(poll(&mut raft), ["read 1 at 8", "apply [6@2 7@2 8@2]"]);
    raft.handle_applied(LogIndex(4));
    raft.handle_applied(LogIndex(8));
    // A change of the commit index alone is no reason to write.
    assert_eq!(poll(&mut raft), [""; 0]);
    assert_eq!(raft.hard_state(), state(2, ME, 8));
}

#[test]
fn the_tail_of_a_restart_commits_with_the_own_entry() {
    let entries = [(1, 1), (2, 2), (2, 3), (4, 4), (4, 5)].map(|(term, index)| entry(term, index, b"a"));
    let start = StartState {
        conf_state: ConfState::sole(ME),
        hard_state: state(4, ME, 3),
        entries: entries.to_vec(),
        ..StartState::default()
    };
    let mut raft = Raft::restart(config(), start).unwrap();
    assert_eq!(poll(&mut raft), ["apply [1@1 2@2 3@2]"]);
    raft.handle_applied(LogIndex(3));
    (0..10).for_each(|_| raft.handle_tick());
    assert_eq!(poll(&mut raft), ["persist #1 term 5 vote 7 commit 3 [6@5]", "leader 7 of term 5"]);
    assert!(!raft.reads_locally());
    raft.handle_persisted(on_disk(1, 5, 6)).unwrap();
    assert_eq!(poll(&mut raft), ["apply [4@4 5@4 6@5]"]);
    assert!(!raft.reads_locally(), "committed is not applied");
    raft.handle_applied(LogIndex(6));
    assert!(raft.reads_locally());
}

#[test]
fn reports_of_the_disk_that_can_not_be_are_rejected() {
    let mut raft = leader();
    raft.propose([Bytes::from_static(b"a"), Bytes::from_static(b"b")]).unwrap();
    // The entry is appended, but not submitted to the disk yet.
    assert_eq!(raft.handle_persisted(on_disk(2, 2, 3)), Err(PersistedRejected::NotHanded));
    poll(&mut raft);
    assert_eq!(raft.handle_persisted(on_disk(4, 2, 3)), Err(PersistedRejected::NotHanded));
    assert_eq!(raft.handle_persisted(on_disk(3, 1, 3)), Err(PersistedRejected::OtherTerm));
    assert_eq!((raft.committed(), poll(&mut raft)), (LogIndex(2), vec![]));
    raft.handle_persisted(on_disk(3, 2, 4)).unwrap();
    assert_eq!(raft.handle_persisted(on_disk(3, 2, 3)), Err(PersistedRejected::OutOfOrder));
    assert_eq!(raft.handle_persisted(on_disk(2, 2, 4)), Err(PersistedRejected::OutOfOrder));
}

#[test]
fn uncommitted_bytes_are_bounded() {
    let large = || [Bytes::from(vec![1; 1_001])];
    let mut raft = leader();
    raft.propose(large()).unwrap();
    assert_eq!(raft.propose(large()), Err(ProposeRejected::Full));
    poll(&mut raft);
    raft.handle_persisted(on_disk(3, 2, 3)).unwrap();
    raft.propose(large()).unwrap();

    let mut raft = leader_of_three();
    raft.propose(large()).unwrap();
    let forwarded = Message { entries: vec![entry(0, 0, b"a")], ..from_other(MessageKind::Propose, 0) };
    assert_eq!(raft.handle_message(OTHER, forwarded), Err(MessageRejected::Full));
}

#[test]
fn a_start_that_can_not_be_is_rejected() {
    let entries = vec![entry(2, 1, b"a"), entry(2, 2, b"b")];
    for (hard_state, applied) in [(state(2, ME, 3), 0), (state(2, ME, 1), 2), (state(1, ME, 1), 0)] {
        let (entries, applied) = (entries.clone(), LogIndex(applied));
        let start = StartState {
            conf_state: ConfState::sole(ME),
            hard_state,
            entries,
            applied,
            ..StartState::default()
        };
        assert_eq!(Raft::restart(config(), start).err(), Some(StartRejected::Log));
    }
    let start = StartState {
        conf_state: ConfState { voters: Vec::new(), learners: vec![ME] },
        ..StartState::default()
    };
    assert_eq!(Raft::restart(config(), start).err(), Some(StartRejected::NoVoter));
}

/// The expected bytes come from the WAL of a real etcd 3.5.1.
#[test]
fn conf_changes_are_encoded_as_by_etcd() {
    let change = ConfChange {
        id: 0,
        kind: ConfChangeKind::AddLearnerNode,
        member: MemberId(15_084_760_106_391_936_156),
        context: Bytes::from_static(b"{}"),
    };
    let bytes = change.encode();
    assert_eq!(
        bytes[..],
        [8, 0, 16, 3, 24, 156, 185, 230, 251, 206, 172, 245, 171, 209, 1, 34, 2, b'{', b'}']
    );
    assert_eq!(ConfChange::decode(&bytes), Some(change));
    assert_eq!(ConfChange::decode(&Bytes::new()), Some(ConfChange::default()));
    for cut in [1, 3, 5, 12, 16, 17, 18] {
        assert_eq!(ConfChange::decode(&bytes.slice(..cut)), None, "cut at {cut}");
    }
    for bad in [
        &[16, 4][..],
        &[40, 1],
        &[34, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1],
        &[8, 255, 255, 255, 255, 255, 255, 255, 255, 255, 2],
    ] {
        assert_eq!(ConfChange::decode(&Bytes::copy_from_slice(bad)), None);
    }
}

/// Returns the next effect, of this turn or of the turns that follow immediately.
pub(super) fn next_effect(raft: &mut Raft) -> Option<RaftEffect> {
    loop {
        match raft.poll_effect() {
            None if raft.is_busy() => raft.resume(),
            effect => return effect,
        }
    }
}

#[test]
fn a_member_that_avoids_leading_stands_beside_a_candidate_that_can_not_win() {
    let start = StartState { entries: vec![entry(1, 1, b"a"), entry(1, 2, b"b")], ..start_of_three() };
    let mut raft = Raft::restart(RaftConfig { avoids_leading: true, ..config() }, start).unwrap();
    let mut stands = false;
    for tick in 0..40 {
        if tick % 10 == 0 {
            raft.handle_message(OTHER, from_other(MessageKind::Vote, 5 + tick)).unwrap();
        }
        raft.handle_tick();
        while let Some(effect) = next_effect(&mut raft) {
            match effect {
                RaftEffect::Persist(PersistRequest { ticket, .. }) => {
                    let (term, index) = raft.engine.raft_log.store.last();
                    raft.handle_persisted(PersistedPosition { ticket, term, index }).unwrap();
                }
                RaftEffect::Send { message, .. } => stands |= message.kind == MessageKind::PreVote,
                _ => {}
            }
        }
    }
    assert!(stands);
}
