//! Voters and learners, and how they change.

use bytes::Bytes;

use super::types::{Entry, EntryKind, MemberId};

/// The raftpb.ConfState of a non-joint configuration (etcd never uses joint ones). The ids are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// Members with a vote.
    pub voters: Vec<MemberId>,
    /// Members without a vote.
    pub learners: Vec<MemberId>,
}

impl ConfState {
    /// Returns a configuration with one voter.
    #[cfg(any(test, feature = "internals"))]
    pub fn sole(member: MemberId) -> ConfState {
        ConfState { voters: vec![member], learners: Vec::new() }
    }

    /// Returns how many voters make a majority.
    pub fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Returns true if the member belongs to the cluster, with or without a vote.
    pub fn contains(&self, member: MemberId) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }
}

/// raftpb.ConfChangeType, with the same numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(clippy::enum_variant_names, reason = "the names are those of etcd")]
pub enum ConfChangeKind {
    /// Adds a voter, or promotes a learner.
    #[default]
    AddNode = 0,
    /// Removes a member.
    RemoveNode = 1,
    /// Changes a member's addresses, which has no effect on Raft.
    UpdateNode = 2,
    /// Adds a learner.
    AddLearnerNode = 3,
}

/// A raftpb.ConfChange, which is the payload of an entry of that kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfChange {
    /// Identifies the client that waits for the change; 0 at bootstrap.
    pub id: u64,
    /// The kind of change.
    pub kind: ConfChangeKind,
    /// The member that is changed.
    pub member: MemberId,
    /// The member as JSON, for the member list. It may be empty.
    pub context: Bytes,
}

impl Entry {
    /// True if the entry adds a learner, so that `--max-learners` decides its outcome.
    pub fn adds_learner(&self) -> bool {
        self.kind == EntryKind::ConfChange
            && ConfChange::decode(&self.payload)
                .is_some_and(|change| change.kind == ConfChangeKind::AddLearnerNode)
    }
}

impl ConfChange {
    /// Encodes the change in the same bytes as etcd 3.5: the first three fields always, and the context
    /// unless it is empty.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(40 + self.context.len());
        for (field, value) in [(1, self.id), (2, self.kind as u64), (3, self.member.0)] {
            out.push(field << 3);
            put_varint(&mut out, value);
        }
        if !self.context.is_empty() {
            out.push(4 << 3 | 2);
            put_varint(&mut out, self.context.len() as u64);
            out.extend_from_slice(&self.context);
        }
        Bytes::from(out)
    }

    /// Decodes the encoding of any etcd version: absent fields are 0, and the last occurrence of a field wins.
    /// Returns `None` if the bytes are malformed, the type is unknown, or there are fields that a ConfChange does
    /// not have.
    pub fn decode(bytes: &Bytes) -> Option<ConfChange> {
        let mut change = ConfChange::default();
        let mut at = 0;
        while at < bytes.len() {
            let tag = take_varint(bytes, &mut at)?;
            let value = take_varint(bytes, &mut at)?;
            // A tag is the field number shifted left by 3, plus the wire type. For field 4, `value` is the length.
            match tag {
                0x08 => change.id = value,
                0x10 => {
                    change.kind = match value {
                        0 => ConfChangeKind::AddNode,
                        1 => ConfChangeKind::RemoveNode,
                        2 => ConfChangeKind::UpdateNode,
                        3 => ConfChangeKind::AddLearnerNode,
                        _ => return None,
                    }
                }
                0x18 => change.member = MemberId(value),
                0x22 => {
                    let end = at.checked_add(usize::try_from(value).ok()?)?;
                    if end > bytes.len() {
                        return None;
                    }
                    change.context = bytes.slice(at..end);
                    at = end;
                }
                _ => return None,
            }
        }
        Some(change)
    }
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn take_varint(bytes: &[u8], at: &mut usize) -> Option<u64> {
    let mut value = 0u64;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.get(*at)?;
        *at += 1;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return (shift < 63 || byte < 2).then_some(value);
        }
    }
    None
}
