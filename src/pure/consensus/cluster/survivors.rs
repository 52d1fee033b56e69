//! Compares the surviving members of a cluster that has permanently lost quorum.

use super::Member;
use etchd_stdx::types::{LogIndex, Revision, Term};

/// A member whose data can be read.
#[derive(Clone, Debug)]
pub struct Survivor {
    /// The member's id.
    pub id: u64,
    /// The id of its cluster.
    pub cluster: u64,
    /// Term and index of its last entry.
    pub last: (Term, LogIndex),
    /// Its revision after that entry.
    pub revision: Revision,
    /// The last entry that it knows to be committed, and its revision after that entry.
    pub committed: (LogIndex, Revision),
    /// Its member list.
    pub members: Vec<Member>,
}

/// The result of comparing the survivors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurvivorVerdict {
    /// The index of the survivor with the newest data.
    pub newest: usize,
    /// The members of the cluster that are not among the survivors.
    pub missing: Vec<Member>,
    /// True if the newest data has every acknowledged write. Otherwise the missing members may have had more.
    pub is_complete: bool,
}

/// Why the survivors cannot be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidSurvivors {
    /// There are no survivors.
    Nobody,
    /// These two belong to different clusters.
    Apart(usize, usize),
    /// These two are the same member. One may have been read with the other's WAL.
    Twice(usize, usize),
    /// These two have different histories, although they have the same cluster id. A restore keeps the ids, but
    /// restarts terms and log indexes.
    Histories(usize, usize),
}

/// Finds the newest data by Raft's election rule: the term of the last entry first, then its index. Of equal logs,
/// the first one wins.
///
/// # Errors
/// The survivors are not distinct members of one cluster with one history.
pub fn evaluate(survivors: &[Survivor]) -> Result<SurvivorVerdict, InvalidSurvivors> {
    let first = survivors.first().ok_or(InvalidSurvivors::Nobody)?;
    if let Some(other) = survivors.iter().position(|survivor| survivor.cluster != first.cluster) {
        return Err(InvalidSurvivors::Apart(0, other));
    }
    for (at, survivor) in survivors.iter().enumerate() {
        if let Some(earlier) = survivors[..at].iter().position(|earlier| earlier.id == survivor.id) {
            return Err(InvalidSurvivors::Twice(earlier, at));
        }
    }
    let newest =
        (0..survivors.len()).rev().max_by_key(|at| survivors[*at].last).ok_or(InvalidSurvivors::Nobody)?;
    if let Some(other) = survivors.iter().position(|other| !may_share_history(other, &survivors[newest])) {
        return Err(InvalidSurvivors::Histories(newest.min(other), newest.max(other)));
    }
    let members = &survivors[newest].members;
    let is_survivor = |member: &Member| survivors.iter().any(|survivor| survivor.id == member.id);
    Ok(SurvivorVerdict {
        newest,
        missing: members.iter().filter(|member| !is_survivor(member)).cloned().collect(),
        is_complete: has_all_writes(members, is_survivor),
    })
}

/// True if every acknowledged write is on at least one of the surviving members, which `is_survivor` selects.
pub fn has_all_writes(members: &[Member], is_survivor: impl Fn(&Member) -> bool) -> bool {
    let voters = || members.iter().filter(|member| !member.is_learner);
    // A write is acknowledged once a quorum has it, so the missing voters must not form one.
    voters().filter(|member| !is_survivor(member)).count() <= voters().count() / 2
}

/// True if the log of `newest` can contain everything that `other` knows to be committed. Uncommitted entries prove
/// nothing, because a later leader may have truncated them.
fn may_share_history(other: &Survivor, newest: &Survivor) -> bool {
    // An entry raises the revision by at most one.
    let leads_to = |from: (LogIndex, Revision), to: (LogIndex, Revision)| {
        from.0 <= to.0 && from.1 <= to.1 && to.1.abs_diff(from.1) <= to.0.0 - from.0.0
    };
    let (earlier, later) = (other.committed.min(newest.committed), other.committed.max(newest.committed));
    leads_to(earlier, later) && leads_to(other.committed, (newest.last.1, newest.revision))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survivor(id: u64, last: (u64, u64), voters: u64) -> Survivor {
        let member = |id| Member { id, is_learner: id > voters, ..Member::default() };
        let members = (1..=voters + 1).map(member).collect();
        Survivor {
            id,
            cluster: 9,
            last: (Term(last.0), LogIndex(last.1)),
            revision: 1,
            committed: (LogIndex(0), 1),
            members,
        }
    }

    #[test]
    fn data_from_before_and_after_a_restore_is_not_mixed() {
        let at = |id, term, (index, revision), committed: (u64, Revision)| Survivor {
            revision,
            committed: (LogIndex(committed.0), committed.1),
            ..survivor(id, (term, index), 3)
        };
        let newest = |one, other| evaluate(&[one, other]).map(|verdict| verdict.newest);
        let before = || at(1, 6, (60, 31), (60, 31));
        // The revision was raised by the restore, or only by a write, or the restored cluster has the later
        // term.
        assert_eq!(
            newest(at(2, 2, (8, 1_000_032), (7, 1_000_031)), before()),
            Err(InvalidSurvivors::Histories(0, 1))
        );
        assert_eq!(newest(at(2, 2, (8, 32), (8, 32)), before()), Err(InvalidSurvivors::Histories(0, 1)));
        assert_eq!(newest(before(), at(2, 7, (20, 32), (20, 32))), Err(InvalidSurvivors::Histories(0, 1)));
        assert_eq!(
            newest(before(), at(2, 7, (90, 1_000_040), (90, 1_000_040))),
            Err(InvalidSurvivors::Histories(0, 1))
        );
        // An old leader has uncommitted writes, and the newest member has not learned of the last commit.
        assert_eq!(newest(at(2, 5, (70, 45), (50, 25)), before()), Ok(1));
        assert_eq!(newest(at(2, 5, (58, 30), (58, 30)), at(1, 6, (60, 31), (50, 25))), Ok(1));
    }

    #[test]
    fn the_newest_has_the_highest_term_and_then_the_most_entries() {
        let newest = |lasts: &[(u64, u64)]| {
            let survivors: Vec<Survivor> =
                lasts.iter().zip(1..).map(|(last, id)| survivor(id, *last, 3)).collect();
            evaluate(&survivors).map(|verdict| verdict.newest)
        };
        assert_eq!(newest(&[(2, 90), (3, 10), (3, 11)]), Ok(2));
        assert_eq!(newest(&[(2, 90), (2, 90)]), Ok(0));
        assert_eq!(newest(&[]), Err(InvalidSurvivors::Nobody));
        let other = Survivor { cluster: 8, ..survivor(2, (1, 1), 3) };
        assert_eq!(evaluate(&[survivor(1, (1, 1), 3), other]), Err(InvalidSurvivors::Apart(0, 1)));
        assert_eq!(
            evaluate(&[1, 2, 1].map(|id| survivor(id, (1, 1), 3))),
            Err(InvalidSurvivors::Twice(0, 2))
        );
    }

    /// With `enough` survivors among `voters`, the missing voters cannot have formed a quorum.
    #[test]
    fn what_is_missing_decides_what_may_be_lost() {
        for (voters, enough) in [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3), (7, 4)] {
            for count in 1..=voters {
                let survivors: Vec<Survivor> = (1..=count).map(|id| survivor(id, (1, id), voters)).collect();
                let verdict = evaluate(&survivors).expect("they belong together");
                assert_eq!(verdict.is_complete, count >= enough, "{count} of {voters}");
                // The learner is missing too, but does not count towards quorum.
                assert_eq!(verdict.missing.len() as u64, voters + 1 - count);
            }
        }
    }
}
