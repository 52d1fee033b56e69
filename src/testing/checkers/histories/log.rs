//! Pairs for checker C9: three members that agree on their log, and one change that Raft forbids.

use super::{PairResult, check_pair};
use crate::checkers::log::{check, check_checkpoints, check_sent_states};
use crate::history::{CommittedEntry, RaftStatus, SentRaftState, WrittenCheckpoint};

type LogEdit = fn(&mut Vec<RaftStatus>);

/// A committed entry with a fixed checksum.
fn entry(index: u64, term: u64) -> CommittedEntry {
    CommittedEntry { index, term, crc: 7 }
}

/// An observed Raft status of a member. `committed` has the index and the term of each newly committed entry.
fn status(member: u64, term: u64, leads: bool, committed: &[(u64, u64)]) -> RaftStatus {
    let committed = committed.iter().map(|(index, term)| entry(*index, *term)).collect();
    RaftStatus { member, term, leads, committed }
}

/// The legal sequence of Raft statuses that each test edits. Member 1 leads in term 2 and member 2 follows. Then member
/// 2 leads in term 3, and members 1 and 3 follow.
fn base() -> Vec<RaftStatus> {
    vec![
        status(1, 2, true, &[]),
        status(1, 2, true, &[(4, 2), (5, 2)]),
        status(2, 2, false, &[(4, 2), (5, 2)]),
        status(2, 3, true, &[]),
        status(2, 3, true, &[(6, 2), (7, 3)]),
        status(1, 3, false, &[(6, 2), (7, 3)]),
        status(3, 3, false, &[(4, 2), (5, 2), (6, 2), (7, 3)]),
    ]
}

/// Each row has the name of the fault, the text that C9 has to report, the edit that produces the legal Raft
/// statuses, and the edit that then makes them illegal.
const PAIRS: &[(&str, &str, LogEdit, LogEdit)] = &[
    ("another content", "crc: 8 } there", |_| {}, |all| all[6].committed[1].crc = 8),
    (
        "an entry of another term",
        "index: 7, term: 4, crc: 7 } there",
        |_| {},
        |all| all[6].committed[3].term = 4,
    ),
    (
        "an entry was left out",
        "index: 5, term: 2, crc: 9 } was committed",
        |all| all.iter_mut().flat_map(|s| &mut s.committed).filter(|e| e.index == 5).for_each(|e| e.crc = 9),
        |all| {
            all[6].committed.remove(1);
            all[6].committed[1].index = 5;
        },
    ),
    (
        "a member comes back with another log",
        "3 has CommittedEntry { index: 4",
        |all| all.push(RaftStatus { committed: vec![entry(4, 2)], ..all[6].clone() }),
        |all| all[7].committed[0].crc = 1,
    ),
    (
        "an entry that was committed is overridden by a later leader",
        "index: 5, term: 2, crc: 7 } was committed",
        |all| all.push(status(3, 4, true, &[])),
        |all| all[7].committed = vec![entry(5, 4)],
    ),
    ("two leaders in a term", "2 led in term 3, and 1 does, too", |_| {}, |all| all[5].leads = true),
    (
        "who led before leads on in the next one's term",
        "1 led in term 2, and 2 does, too",
        |all| all.truncate(4),
        |all| all[3].term = 2,
    ),
    (
        "who is elected again has missed a term",
        "2 led in term 3, and 1 does, too",
        |all| all.push(status(1, 4, true, &[])),
        |all| all[7].term = 3,
    ),
    (
        "an entry of a former term is counted",
        "2 leads in term 3 and has counted",
        |_| {},
        |all| {
            all[4].committed.pop();
        },
    ),
    (
        "it is not the first that is counted",
        "2 leads in term 3 and has counted",
        |all| all.push(RaftStatus { committed: vec![entry(8, 3)], ..all[4].clone() }),
        |all| all[7].committed[0].term = 2,
    ),
    (
        "who leads was told of it as a follower",
        "2 leads in term 3 and has counted",
        |all| {
            all[4].committed.truncate(1);
            all[3].leads = false;
        },
        |all| all[3].leads = true,
    ),
];

type SentStateEdit = fn(&mut [SentRaftState; 2]);

/// Pairs for messages between members, with the columns of `PAIRS`. In the base, member 2 votes for member 3
/// in term 4 and then acknowledges an entry.
const SENT_STATES: &[(&str, &str, SentStateEdit, SentStateEdit)] = &[
    (
        "a second vote in a term",
        "voted for 3 and 1 in term 4",
        |_| {},
        |sent_states| sent_states[1].vote = Some(1),
    ),
    (
        "it is the same term",
        "voted for 3 and 1",
        |sent_states| (sent_states[1].vote, sent_states[1].term) = (Some(1), 5),
        |sent_states| sent_states[1].term = 4,
    ),
    (
        "it is the same member",
        "voted for 3 and 1",
        |sent_states| (sent_states[1].vote, sent_states[1].member) = (Some(1), 1),
        |sent_states| sent_states[1].member = 2,
    ),
    ("a vote leaves before it is on disk", "too early", |_| {}, |sent_states| sent_states[0].on_disk.0 = 3),
    (
        "an entry is acknowledged before it is on disk",
        "too early",
        |_| {},
        |sent_states| sent_states[1].last = 10,
    ),
];

/// Tests the Raft safety checker (C9) with legal and illegal statuses, messages and checkpoints.
pub(super) fn check_histories() -> Vec<PairResult> {
    let verify = |(name, says, legal, illegal): &(&'static str, &'static str, LogEdit, LogEdit)| {
        check_pair(["C9", name, says], base(), legal, illegal, |statuses| check(statuses))
    };
    let first = SentRaftState { member: 2, term: 4, vote: Some(3), last: 0, on_disk: (5, 9) };
    let sent_states = [first, SentRaftState { vote: None, last: 9, ..first }];
    let sent_state_history =
        |(name, says, legal, illegal): &(&'static str, &'static str, SentStateEdit, SentStateEdit)| {
            check_pair(["C9", name, says], sent_states, legal, illegal, |sent_states| {
                check_sent_states(sent_states)
            })
        };
    let checkpoint = check_pair(
        ["C9", "a checkpoint is written before its last entry", "ahead of the log"],
        [WrittenCheckpoint { machine: 0, applied: 9, logged: 9 }],
        |_| {},
        |checkpoints| checkpoints[0].logged = 8,
        |checkpoints| check_checkpoints(checkpoints),
    );
    PAIRS.iter().map(verify).chain(SENT_STATES.iter().map(sent_state_history)).chain([checkpoint]).collect()
}
