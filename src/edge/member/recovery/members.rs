//! What a checkpoint and the WAL after it say about the members.

use crate::config::cluster::INITIAL_CLUSTER_DEFAULT;
use etchd_consensus::cluster::Member;
use etchd_consensus::cluster::change::apply_change;
use etchd_consensus::raft::{ConfChange, Entry, EntryKind, StartState};
use etchd_sequencer::boot::{Absence, StoredMembers};
use etchd_state::checkpoint::RestoredState;
use etchd_stdx::types::LogIndex;

/// Summarizes the member lists of the member with the ID `own`.
pub fn stored_members(restored: &RestoredState, start: &StartState, own: u64) -> StoredMembers {
    let (latest, removed) = members_at(restored, start, LogIndex(u64::MAX));
    let (committed, _) = members_at(restored, start, start.hard_state.commit);
    let is_voter_in = |list: &[Member]| list.iter().any(|member| member.id == own && !member.is_learner);

    let mut others: Vec<Member> =
        latest.iter().chain(&committed).filter(|member| member.id != own).cloned().collect();
    others.sort_by_key(|member| (member.id, member.is_learner));
    others.dedup_by_key(|member| member.id);

    let is_default = |member: &Member| {
        format!("{}={}", member.name, member.peer_urls.join(",")) == INITIAL_CLUSTER_DEFAULT
    };
    let checkpointed = &restored.replicated.members;
    let had_others = checkpointed.len() + changes(start).count() > 1;
    let is_absent = !latest.is_empty() && latest.iter().all(|member| member.id != own);

    StoredMembers {
        id: own,
        has_default_identity: latest.iter().any(|member| member.id == own && is_default(member)),
        others,
        is_voter: is_voter_in(&latest) && is_voter_in(&committed),
        had_others,
        // A list that was built from the WAL alone is always right.
        may_be_wrong: had_others && restored.identity.is_some(),
        learners: checkpointed.iter().filter(|member| member.is_learner).count(),
        absence: is_absent
            .then(|| if removed.contains(&own) { Absence::Removed } else { Absence::NeverJoined }),
    }
}

/// The membership changes after the checkpoint. The WAL also holds entries that the checkpoint covers.
fn changes(start: &StartState) -> impl Iterator<Item = &Entry> {
    start.entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange && entry.index > start.applied)
}

/// The members, and the IDs of removed members, after the WAL's entries up to `last`.
fn members_at(restored: &RestoredState, start: &StartState, last: LogIndex) -> (Vec<Member>, Vec<u64>) {
    let (mut members, mut removed) =
        (restored.replicated.members.to_vec(), restored.replicated.removed_members.ids.clone());
    for change in changes(start)
        .take_while(|entry| entry.index <= last)
        .filter_map(|entry| ConfChange::decode(&entry.payload))
    {
        // An invalid change has no effect.
        _ = apply_change(&mut members, &mut removed, &change, usize::MAX);
    }
    (members, removed)
}
