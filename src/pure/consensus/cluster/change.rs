//! Applies membership changes from the log.
//!
//! Owns: the rules for these changes.
//! Always true: a change that etcd rejects at apply time has no effect on any member. Ids of removed members are
//! never reused, and the last voter is never removed.
//! Not here: who may propose a change (`node`), and Raft's part of it.

use super::Member;
use super::context::{self, MemberContext};
use crate::raft::{ConfChange, ConfChangeKind};

/// Why a membership change has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipError {
    /// No member has this id, or the member was removed.
    NotFound,
    /// A member with this id exists already.
    Exists,
    /// Another member has one of the URLs.
    UrlTaken,
    /// The member to promote is already a voter.
    NotLearner,
    /// The cluster has reached its limit on learners.
    TooManyLearners,
    /// No voter would be left.
    NoVoterLeft,
    /// The entry is not in etcd's format. etcd would stop on it.
    Unreadable,
}

/// Applies a change to the members, which are sorted by id, and to the ids of removed members. `learners_max`
/// is `--max-learners`, which has to be the same on all members.
///
/// # Errors
/// The reason why nothing was changed.
pub fn apply_change(
    members: &mut Vec<Member>,
    removed: &mut Vec<u64>,
    change: &ConfChange,
    learners_max: usize,
) -> Result<(), MembershipError> {
    let id = change.member.0;
    if removed.contains(&id) {
        return Err(MembershipError::NotFound);
    }
    let place = members.iter().position(|member| member.id == id);
    if change.kind == ConfChangeKind::RemoveNode {
        if !members.iter().any(|member| member.id != id && !member.is_learner) {
            return Err(if place.is_some() {
                MembershipError::NoVoterLeft
            } else {
                MembershipError::NotFound
            });
        }
        members.remove(place.ok_or(MembershipError::NotFound)?);
        removed.push(id);
        removed.sort_unstable();
        return Ok(());
    }
    let MemberContext { member, is_promotion } =
        context::decode(id, &change.context).ok_or(MembershipError::Unreadable)?;
    let is_taken = |url| members.iter().any(|other| other.id != id && other.peer_urls.contains(url));
    let has_taken_url = member.peer_urls.iter().any(is_taken);
    match (place, change.kind) {
        (Some(place), ConfChangeKind::AddNode) if is_promotion => {
            if !std::mem::take(&mut members[place].is_learner) {
                return Err(MembershipError::NotLearner);
            }
        }
        (Some(_), ConfChangeKind::UpdateNode) if has_taken_url => return Err(MembershipError::UrlTaken),
        (Some(place), ConfChangeKind::UpdateNode) => members[place].peer_urls = member.peer_urls,
        (Some(_), _) => return Err(MembershipError::Exists),
        (None, ConfChangeKind::UpdateNode) => return Err(MembershipError::NotFound),
        (None, _) if is_promotion => return Err(MembershipError::NotFound),
        (None, _) if has_taken_url => return Err(MembershipError::UrlTaken),
        (None, _) => {
            let learners = members.iter().filter(|member| member.is_learner).count();
            if member.is_learner && learners >= learners_max {
                return Err(MembershipError::TooManyLearners);
            }
            members.push(member);
            members.sort_unstable_by_key(|member| member.id);
        }
    }
    Ok(())
}

/// Stores the name and the client URLs that a member has published. A member that was removed meanwhile
/// is ignored.
pub fn publish(members: &mut [Member], id: u64, name: &str, client_urls: &[String]) {
    if let Some(member) = members.iter_mut().find(|member| member.id == id) {
        name.clone_into(&mut member.name);
        client_urls.clone_into(&mut member.client_urls);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::MemberId;

    fn change(kind: ConfChangeKind, id: u64, context: Vec<u8>) -> ConfChange {
        ConfChange { id: 0, kind, member: MemberId(id), context: context.into() }
    }

    fn member(id: u64, is_learner: bool) -> Vec<u8> {
        let peer_urls = vec![format!("http://m:{id}")];
        context::encode(&Member { id, peer_urls, is_learner, ..Member::default() })
    }

    /// The cases come in the order of etcd's checks.
    #[test]
    fn what_etcd_finds_invalid_changes_nothing() {
        use ConfChangeKind::{AddLearnerNode, AddNode, RemoveNode, UpdateNode};
        let (mut members, mut removed) = (Vec::new(), Vec::new());
        for (kind, id, context, expected) in [
            (AddNode, 1, member(1, false), Ok(())),
            (RemoveNode, 1, vec![], Err(MembershipError::NoVoterLeft)),
            (AddNode, 1, member(1, false), Err(MembershipError::Exists)),
            (AddLearnerNode, 2, member(2, true), Ok(())),
            (AddLearnerNode, 3, member(3, true), Err(MembershipError::TooManyLearners)),
            (AddNode, 1, context::encode_promotion(1), Err(MembershipError::NotLearner)),
            (AddNode, 3, context::encode_promotion(3), Err(MembershipError::NotFound)),
            (AddNode, 2, context::encode_promotion(2), Ok(())),
            (AddNode, 3, member(3, false), Ok(())),
            (UpdateNode, 4, member(4, false), Err(MembershipError::NotFound)),
            (UpdateNode, 3, member(3, false), Ok(())),
            (RemoveNode, 2, vec![], Ok(())),
            (AddNode, 2, member(2, false), Err(MembershipError::NotFound)),
            (RemoveNode, 2, vec![], Err(MembershipError::NotFound)),
            (AddNode, 5, b"{}x".to_vec(), Err(MembershipError::Unreadable)),
        ] {
            let before = (members.clone(), removed.clone());
            let result = apply_change(&mut members, &mut removed, &change(kind, id, context), 1);
            assert_eq!(result, expected, "{kind:?} {id}");
            assert!(result.is_ok() || (&members, &removed) == (&before.0, &before.1));
        }
        let url_of_1 = Member { id: 6, peer_urls: vec!["http://m:1".to_owned()], ..Member::default() };
        let taken = change(AddNode, 6, context::encode(&url_of_1));
        assert_eq!(apply_change(&mut members, &mut removed, &taken, 1), Err(MembershipError::UrlTaken));
        assert_eq!(members.iter().map(|member| member.id).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(removed, [2]);
        for id in [7, 8] {
            let learner = change(AddLearnerNode, id, member(id, true));
            assert_eq!(apply_change(&mut members, &mut removed, &learner, 2), Ok(()), "there may be two");
        }
    }
}
