//! Tests of flow control, and of members that wait for a response that never arrives.

use bytes::Bytes;

use super::member::*;
use crate::raft::*;
use etchd_stdx::limits::raft::{INFLIGHT_BYTES_MAX, LOG_BYTES_MAX};
use etchd_stdx::types::{LogIndex, Term};

const MIB: usize = 1 << 20;
const WINDOW: u64 = (INFLIGHT_BYTES_MAX / MIB) as u64;

/// Creates the leader of three members, with this many further entries of 1 MiB from index 4 on.
fn leader_with(entries: usize) -> Raft {
    let start = StartState { before: (Term(1), LogIndex(2)), ..start_of_three() };
    let config = RaftConfig { uncommitted_bytes_max: usize::MAX, ..config() };
    let mut raft = elected(Raft::restart(config, start).unwrap());
    raft.propose(vec![Bytes::from(vec![1; MIB]); entries]).unwrap();
    raft
}

fn sent(raft: &mut Raft, to: MemberId, kind: MessageKind) -> Vec<Message> {
    let messages = std::iter::from_fn(|| next_effect(raft)).filter_map(|effect| match effect {
        RaftEffect::Send { message, .. } | RaftEffect::SendSnapshot { message, .. } => Some(message),
        _ => None,
    });
    messages.filter(|message| (message.to, message.kind) == (to, kind)).collect()
}

/// Returns the indexes of the entries that the second member is sent.
fn appended(raft: &mut Raft) -> Vec<u64> {
    let entries = sent(raft, OTHER, MessageKind::Append).into_iter().flat_map(|message| message.entries);
    entries.map(|entry| entry.index.0).collect()
}

fn respond(raft: &mut Raft, from: MemberId, kind: MessageKind, index: u64) {
    raft.handle_message(from, Message { from, index: LogIndex(index), ..from_other(kind, 2) }).unwrap();
}

/// An append rejection from the third member, after which it needs a snapshot.
fn rejection_of_whole_log() -> Message {
    Message { from: THIRD, reject: true, index: LogIndex(2), ..from_other(MessageKind::AppendResponse, 2) }
}

#[test]
fn a_slow_member_is_sent_one_window_and_each_entry_once() {
    let mut raft = leader_with(40);
    assert_eq!(appended(&mut raft), Vec::from_iter(4..4 + WINDOW));
    for _ in 0..50 {
        respond(&mut raft, OTHER, MessageKind::HeartbeatResponse, 0);
    }
    assert_eq!(appended(&mut raft), [0; 0], "answers to heartbeats make no room");
    respond(&mut raft, OTHER, MessageKind::AppendResponse, 5);
    assert_eq!(appended(&mut raft), [4 + WINDOW, 5 + WINDOW]);
}

#[test]
fn a_turn_sends_a_member_that_catches_up_only_a_part_of_its_window() {
    let mut raft = leader_with(40);
    for index in 4..4 + WINDOW {
        let entries = std::iter::from_fn(|| raft.poll_effect()).flat_map(|effect| match effect {
            RaftEffect::Send { message, .. } if message.to == OTHER => message.entries,
            _ => Vec::new(),
        });
        assert_eq!(Vec::from_iter(entries.map(|entry| entry.index.0)), [index]);
        assert!(raft.is_busy());
        raft.resume();
    }
    assert!(!raft.is_busy(), "a full window is no reason for another turn");
}

#[test]
fn a_member_that_has_got_its_last_part_learns_of_the_commit() {
    let mut raft = leader_with(1);
    poll(&mut raft);
    raft.handle_persisted(on_disk(raft.disk.log_barrier().unwrap().0, 2, 4)).unwrap();
    raft.propose([Bytes::from(vec![1; MIB])]).unwrap();
    respond(&mut raft, THIRD, MessageKind::AppendResponse, 4);
    assert_eq!(sent(&mut raft, OTHER, MessageKind::Append).last().unwrap().commit, LogIndex(4));
}

#[test]
fn a_full_window_opens_again_after_a_loss_that_nobody_has_reported() {
    let mut raft = leader_with(40);
    poll(&mut raft);
    raft.handle_tick();
    let [requested] = &sent(&mut raft, OTHER, MessageKind::Append)[..] else {
        panic!("it asks once in a tick")
    };
    assert_eq!((requested.index.0, requested.entries.len()), (3 + WINDOW, 0));
    let rejection = Message {
        reject: true,
        index: requested.index,
        reject_hint: LogIndex(3),
        ..from_other(MessageKind::AppendResponse, 2)
    };
    raft.handle_message(OTHER, rejection).unwrap();
    respond(&mut raft, OTHER, MessageKind::HeartbeatResponse, 0);
    let probes = sent(&mut raft, OTHER, MessageKind::Append);
    assert!(!probes.is_empty() && probes.iter().all(|probe| probe.index.0 == 3 && probe.entries.is_empty()));
    respond(&mut raft, OTHER, MessageKind::AppendResponse, 3);
    assert_eq!(appended(&mut raft), Vec::from_iter(4..4 + WINDOW));
}

#[test]
fn a_member_that_catches_up_needs_no_snapshot_after_a_burst_of_large_entries() {
    let last = 3 + 2 * (LOG_BYTES_MAX / MIB) as u64;
    let mut raft = leader_with(last as usize - 3);
    respond(&mut raft, THIRD, MessageKind::AppendResponse, 3);
    poll(&mut raft);
    raft.handle_persisted(on_disk(3, 2, last)).unwrap();
    respond(&mut raft, OTHER, MessageKind::AppendResponse, last);
    poll(&mut raft);
    raft.handle_applied(LogIndex(last));
    respond(&mut raft, THIRD, MessageKind::AppendResponse, 4);
    assert_eq!(sent(&mut raft, THIRD, MessageKind::Append).len(), 1);
    respond(&mut raft, THIRD, MessageKind::AppendResponse, last);
    poll(&mut raft);
    assert!(
        raft.engine.raft_log.store.bytes() < LOG_BYTES_MAX,
        "the memory comes back without another write"
    );
}

#[test]
fn a_member_that_was_away_gets_entries_as_far_as_there_is_space_for_them() {
    for (missed, space, catch_up_entries, expected) in [
        (50, 100 * MIB, 5_000, MessageKind::Append),
        (50, 40 * MIB, 5_000, MessageKind::Snapshot),
        (50, 100 * MIB, 40, MessageKind::Snapshot),
        (20, 100 * MIB, 10, MessageKind::Append),
        (20, 10 * MIB, 5_000, MessageKind::Snapshot),
    ] {
        let (mut raft, last) = (leader_with(missed), missed as u64 + 3);
        raft.config.catch_up_entries = catch_up_entries;
        raft.set_catch_up_budget(space);
        poll(&mut raft);
        raft.handle_persisted(on_disk(3, 2, last)).unwrap();
        respond(&mut raft, OTHER, MessageKind::AppendResponse, last);
        poll(&mut raft);
        raft.handle_applied(LogIndex(last));
        respond(&mut raft, THIRD, MessageKind::HeartbeatResponse, 0);
        assert_eq!(sent(&mut raft, THIRD, expected).len(), 1, "{space} bytes, {catch_up_entries} entries");
    }
}

#[test]
fn a_long_snapshot_is_followed_by_entries_as_far_as_there_is_space_for_them() {
    for (space, expected) in [(2 * LOG_BYTES_MAX, MessageKind::Append), (100 * MIB, MessageKind::Snapshot)] {
        let last = 3 + 2 * (LOG_BYTES_MAX / MIB) as u64;
        let mut raft = leader_with(last as usize - 3);
        raft.config.catch_up_entries = 50;
        raft.set_catch_up_budget(space);
        raft.handle_message(THIRD, rejection_of_whole_log()).unwrap();
        assert_eq!(sent(&mut raft, THIRD, MessageKind::Snapshot).len(), 1);
        raft.handle_persisted(on_disk(3, 2, last)).unwrap();
        respond(&mut raft, OTHER, MessageKind::AppendResponse, last);
        poll(&mut raft);
        raft.handle_applied(LogIndex(last));
        poll(&mut raft);
        raft.handle_snapshot_sent(THIRD, true);
        respond(&mut raft, THIRD, MessageKind::HeartbeatResponse, 0);
        assert_eq!(sent(&mut raft, THIRD, expected).len(), 1, "{space} bytes");
    }
}

#[test]
fn entries_stay_for_a_slow_member_only_as_far_as_the_memory_has_space() {
    for (space, stay) in [(210 * MIB, true), (100 * MIB, false)] {
        let mut raft = leader_with(200);
        respond(&mut raft, THIRD, MessageKind::AppendResponse, 3);
        raft.set_log_budget(space);
        poll(&mut raft);
        raft.handle_persisted(on_disk(3, 2, 203)).unwrap();
        respond(&mut raft, OTHER, MessageKind::AppendResponse, 203);
        poll(&mut raft);
        raft.handle_applied(LogIndex(203));
        poll(&mut raft);
        assert!(raft.log_bytes() <= space);
        assert_eq!(raft.log_bytes() > 190 * MIB, stay, "{space} bytes");
    }
}

#[test]
fn the_pause_between_failed_snapshots_grows() {
    let mut raft = leader_with(0);
    raft.handle_message(THIRD, rejection_of_whole_log()).unwrap();
    let mut attempts = Vec::new();
    for tick in 0..100 {
        while !sent(&mut raft, THIRD, MessageKind::Snapshot).is_empty() {
            attempts.push(tick);
            raft.handle_snapshot_sent(THIRD, false);
            respond(&mut raft, THIRD, MessageKind::HeartbeatResponse, 0);
        }
        raft.handle_tick();
        [OTHER, THIRD]
            .into_iter()
            .for_each(|from| respond(&mut raft, from, MessageKind::HeartbeatResponse, 0));
    }
    assert_eq!(attempts, [0, 0, 1, 4, 11, 26, 56, 86]);
}

#[test]
fn a_follower_forwards_what_the_stream_takes() {
    let mut raft = one_of_three();
    raft.handle_message(OTHER, from_other(MessageKind::Heartbeat, 1)).unwrap();
    raft.set_forwarding_budget(5);
    let mut payloads = vec![Bytes::from_static(b"abc"); 4].into_iter();
    assert_eq!((raft.propose(&mut payloads), payloads.len()), (Ok(()), 2));
    assert_eq!((raft.propose(&mut payloads), payloads.len()), (Err(ProposeRejected::Full), 2));
    assert_eq!(sent(&mut raft, OTHER, MessageKind::Propose)[0].entries.len(), 2);
}

#[test]
fn a_learner_forgets_a_silent_leader() {
    let conf_state = ConfState { voters: vec![OTHER], learners: vec![ME] };
    let start = StartState { conf_state, before: (Term(1), LogIndex(2)), ..start_of_three() };
    let mut raft = Raft::restart(config(), start).unwrap();
    for (ticks, expected) in [(9, Some(OTHER)), (9, Some(OTHER)), (20, None), (9, Some(OTHER))] {
        raft.handle_message(OTHER, from_other(MessageKind::Heartbeat, 1)).unwrap();
        (0..ticks).for_each(|_| raft.handle_tick());
        assert_eq!((raft.leader(), raft.term()), (expected, Term(1)));
    }
}

#[test]
fn a_leader_keeps_leading_if_the_disks_of_the_others_are_as_slow() {
    for (ticks_of_other, is_stuck) in [(24, false), (12, false), (6, true)] {
        let mut raft = leader_with(0);
        raft.propose([Bytes::from_static(b"c")]).unwrap();
        poll(&mut raft);
        let mut was_stuck = false;
        for tick in 1..=24 {
            raft.handle_tick();
            for member in [OTHER, THIRD] {
                respond(&mut raft, member, MessageKind::HeartbeatResponse, 0);
            }
            respond(
                &mut raft,
                OTHER,
                MessageKind::AppendResponse,
                if tick >= ticks_of_other { 4 } else { 3 },
            );
            poll(&mut raft);
            was_stuck |= raft.is_disk_stuck();
        }
        assert_eq!(was_stuck, is_stuck, "{ticks_of_other}");
    }
}

#[test]
fn what_a_majority_has_is_applied_before_the_own_disk_has_it_but_no_change_of_members() {
    let applied = |raft: &mut Raft| -> Vec<u64> {
        let entries = std::iter::from_fn(|| raft.poll_effect()).flat_map(|effect| match effect {
            RaftEffect::Apply { entries } => entries,
            _ => Vec::new(),
        });
        entries.map(|entry| entry.index.0).collect()
    };
    let mut raft = one_of_three();
    let first = raft.last_index().0 + 1;
    let (normal, change) = (EntryKind::Normal, EntryKind::ConfChange);
    let entry = |(index, kind)| Entry { index: LogIndex(index), term: Term(1), kind, ..Entry::default() };
    let append = Message {
        index: raft.last_index(),
        log_term: raft.engine.raft_log.store.last().0,
        commit: LogIndex(first + 3),
        entries: (first..).zip([normal, normal, change, normal]).map(entry).collect(),
        ..from_other(MessageKind::Append, 1)
    };
    raft.handle_message(OTHER, append).unwrap();
    assert!(applied(&mut raft).iter().all(|index| *index < first), "not unless the driver allows it");
    raft.allow_applying_early();
    assert_eq!(applied(&mut raft), [first, first + 1]);
    raft.handle_applied(LogIndex(first + 1));
    assert_eq!((raft.applied().0, raft.persisted().0), (first + 1, first - 1));
    raft.handle_persisted(on_disk(1, 1, first + 3)).unwrap();
    assert_eq!(applied(&mut raft), [first + 2, first + 3]);
}
