//! C9: the guarantees of Raft. Committed entries are never lost, a term has only one leader, and a leader commits
//! by counting replicas only for entries of its own term. No member votes twice in a term, or acknowledges entries
//! that are not on its disk. No checkpoint is ahead of its member's log.

use std::collections::BTreeMap;

use crate::history::{CommittedEntry, RaftStatus, SentRaftState, Violation, WrittenCheckpoint};

/// Checks that members agree on committed entries, that each term has one leader, and that a leader's newly committed
/// entries end in its own term. `statuses` must be in the order of observation.
pub fn check(statuses: &[RaftStatus]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut log: BTreeMap<u64, &CommittedEntry> = BTreeMap::new();
    let mut leaders: BTreeMap<u64, u64> = BTreeMap::new();
    let mut before: BTreeMap<u64, &RaftStatus> = BTreeMap::new();
    for status in statuses {
        let RaftStatus { member, term, leads, committed } = status;
        for entry in committed {
            let first = *log.entry(entry.index).or_insert(entry);
            if first != entry {
                let text = format!("{first:?} was committed, {member:x} has {entry:?} there");
                violations.push(Violation::new("C9", text));
            }
        }
        let leader = if *leads { *leaders.entry(*term).or_insert(*member) } else { *member };
        if leader != *member {
            let text = format!("{leader:x} led in term {term}, and {member:x} does, too");
            violations.push(Violation::new("C9", text));
        }
        // Committing an entry of its own term also commits all entries before it. Without such an entry the
        // earlier ones may still be lost.
        let has_led = before.insert(*member, status).is_some_and(|last| last.leads && last.term == *term);
        let counted = committed.last().filter(|last| *leads && has_led && last.term != *term);
        if let Some(last) = counted {
            let text = format!("{member:x} leads in term {term} and has counted the others' {last:?}");
            violations.push(Violation::new("C9", text));
        }
    }
    violations
}

/// Checks that no member has sent a term or an index that was not on its disk yet, or voted twice in a term.
pub fn check_sent_states(sent_states: &[SentRaftState]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut votes: BTreeMap<(u64, u64), u64> = BTreeMap::new();
    for sent_state in sent_states {
        let SentRaftState { member, term, vote, last, on_disk } = *sent_state;
        if term > on_disk.0 || last > on_disk.1 {
            let text = format!("{member:x} has spoken too early: {sent_state:?}");
            violations.push(Violation::new("C9", text));
        }
        let Some(vote) = vote else { continue };
        let first = *votes.entry((member, term)).or_insert(vote);
        if first != vote {
            let text = format!("{member:x} has voted for {first:x} and {vote:x} in term {term}");
            violations.push(Violation::new("C9", text));
        }
    }
    violations
}

/// Reports each checkpoint that includes entries that its member's WAL did not have yet.
pub fn check_checkpoints(checkpoints: &[WrittenCheckpoint]) -> Vec<Violation> {
    let early = checkpoints.iter().filter(|checkpoint| checkpoint.applied > checkpoint.logged);
    early.map(|checkpoint| Violation::new("C9", format!("{checkpoint:?} is ahead of the log"))).collect()
}
