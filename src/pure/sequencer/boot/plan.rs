//! Decides how a member starts, from its flags and from what it has stored.

use std::fmt;

use super::state::{DataDirState, classify};
use super::survey::Survey;
use crate::node::ClusterPolicy;
use etchd_consensus::cluster::Member;
use etchd_consensus::raft::RaftConfig;

/// The advice for a member list that lacks a voter. The member may have committed entries alone, so its data can't
/// be trusted.
pub const WRONG_LIST_ADVICE: &str = "replace this member: run `etcdctl member remove` and `etcdctl member add` against \
    another member, and start this member with an empty data directory. Do not start an earlier release with this \
    data, because that can lose writes";

/// The flags that decide how a member starts.
#[derive(Clone, Copy, Debug, Default)]
pub struct BootFlags {
    /// `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// True if a new member joins a cluster that already exists.
    pub joins: bool,
    /// True if `--initial-cluster` names other members.
    pub names_others: bool,
    /// `--self-repair`.
    pub self_repair: bool,
    /// `--max-learners`, if it is known.
    pub learners_max: Option<usize>,
}

/// What a member has stored.
#[derive(Clone, Debug, Default)]
pub struct BootFacts {
    /// The members, or `None` if the WAL has no entries yet.
    pub members: Option<StoredMembers>,
    /// True while the data is being repaired from the peers.
    pub is_repairing: bool,
    /// The notes beside the data.
    pub notes: BootNotes,
}

/// The notes that earlier starts and commands have left.
#[derive(Clone, Debug, Default)]
pub struct BootNotes {
    /// See [`Survey::has_checked_members`].
    pub has_checked_members: bool,
    /// See [`Survey::is_restored`].
    pub is_restored: bool,
    /// True if no server has run since an import wrote the data.
    pub is_imported: bool,
    /// See [`Survey::was_forced`].
    pub was_forced: bool,
    /// See [`Survey::recovered_from`].
    pub recovered_from: Vec<Member>,
}

impl From<&Survey> for BootNotes {
    fn from(survey: &Survey) -> BootNotes {
        BootNotes {
            has_checked_members: survey.has_checked_members,
            is_restored: survey.is_restored,
            is_imported: classify(survey) == Ok(DataDirState::Imported),
            was_forced: survey.was_forced,
            recovered_from: survey.recovered_from.clone(),
        }
    }
}

/// The members according to the checkpoint and the WAL. The cluster may have kept or dropped the WAL's uncommitted
/// entries, so there are two possible lists.
#[derive(Clone, Debug, Default)]
pub struct StoredMembers {
    /// The ID of this member.
    pub id: u64,
    /// The other members in either list. One that is a voter in either is listed as a voter.
    pub others: Vec<Member>,
    /// True if this member has the name and the peer URL of one that was created without cluster flags.
    pub has_default_identity: bool,
    /// True if this member is a voter in both lists.
    pub is_voter: bool,
    /// True if there may have been other members since the checkpoint, even if they are in neither list.
    pub had_others: bool,
    /// True if there were others, and the list may come from a snapshot that an earlier release installed incorrectly.
    pub may_be_wrong: bool,
    /// The number of learners in the checkpoint.
    pub learners: usize,
    /// Why this member is not in the list after the last entry, if it is not.
    pub absence: Option<Absence>,
}

impl StoredMembers {
    /// True if another member may vote.
    pub fn has_other_voters(&self) -> bool {
        self.others.iter().any(|member| !member.is_learner)
    }
}

/// Why a member is not in its own member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// It was removed.
    Removed,
    /// It never received the entry that adds it.
    NeverJoined,
}

/// Where a member's Raft state comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It begins a cluster with the members in its flags.
    Bootstrap,
    /// It has no entries, and gets them from a cluster that exists.
    Join,
    /// It continues with its WAL and its member list.
    Resume,
    /// It continues with its WAL as the only voter, and removes the other members.
    DropOthers,
}

/// How a member starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BootPlan {
    /// Where its Raft state comes from.
    pub origin: Origin,
    /// True if `--force-new-cluster` applies.
    pub is_forced: bool,
    /// True if `--force-new-cluster` is left over from the previous start, and does not apply.
    pub ignores_force: bool,
    /// True if the member serves only after its peers have confirmed its member list.
    pub doubts_members: bool,
    /// True if the member list is known to be right, and that is not recorded yet.
    pub records_checked_members: bool,
    /// True if the member has to record that its data counts as restored, and that it has left the former members.
    pub records_restore: bool,
    /// True if the member elects itself without first listening for a leader.
    skips_listening: bool,
    is_restored: bool,
    self_repair: bool,
}

impl BootPlan {
    /// Completes Raft's configuration.
    pub fn raft(&self, config: RaftConfig) -> RaftConfig {
        RaftConfig { doubts_members: self.doubts_members, forces_sole_vote: self.skips_listening, ..config }
    }

    /// Completes the node's policy.
    pub fn policy(&self, policy: ClusterPolicy) -> ClusterPolicy {
        let BootPlan { is_forced, is_restored, self_repair, .. } = *self;
        ClusterPolicy {
            leaves_others: self.origin == Origin::DropOthers,
            is_forced,
            is_restored,
            self_repair,
            ..policy
        }
    }
}

/// Why a member must not start with these flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootError {
    /// `--force-new-cluster` would split a cluster in which this many other voters are running.
    QuorumRunning(usize),
    /// `etchd recover` has made this member a cluster of its own, but this many of its former peers are running.
    RecoveredBesideQuorum(usize),
    /// `--force-new-cluster` would let a member accept writes, and then never start again.
    NotAMember(Absence),
    /// A snapshot was imported without cluster flags, so each member named in the flags would be a cluster of its own.
    ImportedAlone,
    /// An earlier release stored more learners than allowed. etcd rejects such a list, too.
    TooManyLearners {
        /// The number in the checkpoint.
        learners: usize,
        /// `--max-learners`.
        learners_max: usize,
    },
}

impl BootError {
    /// What the operator can do.
    pub fn advice(self) -> String {
        match self {
            BootError::QuorumRunning(_) => {
                "remove the flag, which would split the cluster. To leave the others anyway, stop them first"
                    .to_owned()
            }
            BootError::RecoveredBesideQuorum(_) => {
                "if that cluster is the one to keep, move this data directory aside and run `etchd member replace`. Otherwise, \
                 stop those members and move their data aside"
                    .to_owned()
            }
            BootError::ImportedAlone => {
                "remove this data directory, and import the snapshot on every member with its --config-file, or with its --name, \
                 --initial-cluster and --initial-advertise-peer-urls. To continue with this member alone, start it once with \
                 --force-new-cluster"
                    .to_owned()
            }
            BootError::NotAMember(_) => {
                "use the newer data of another member (see `etchd recover`), or restore a snapshot".to_owned()
            }
            BootError::TooManyLearners { .. } => format!(
                "if the other members list the same number of learners, use their --max-learners value here. Otherwise, an \
                 earlier release recorded voters as learners, so {WRONG_LIST_ADVICE}"
            ),
        }
    }
}

impl fmt::Display for BootError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BootError::QuorumRunning(running) => {
                write!(
                    formatter,
                    "--force-new-cluster is set, but {running} other voters are running, which is a quorum"
                )
            }
            BootError::RecoveredBesideQuorum(running) => write!(
                formatter,
                "`etchd recover` has made this member a cluster of its own, but {running} voters of its former cluster are \
                 running, which is a quorum"
            ),
            BootError::ImportedAlone => formatter.write_str(
                "this data was imported as a single-member cluster, but --initial-cluster names other members, which would each \
                 serve their own copy",
            ),
            BootError::NotAMember(absence) => {
                let why = match absence {
                    Absence::Removed => "was removed from its cluster",
                    Absence::NeverJoined => "never finished joining its cluster",
                };
                write!(formatter, "--force-new-cluster: this data belongs to a member that {why}")
            }
            BootError::TooManyLearners { learners, learners_max } => write!(
                formatter,
                "the stored member list is wrong: it has {learners} learners, but --max-learners is {learners_max} \
                 (membership: too many learner members in cluster)"
            ),
        }
    }
}

/// What a former peer says about this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerReply {
    /// It does not respond.
    Silent,
    /// It responds, but belongs to another cluster, has removed this member, or expects it at another address.
    Unrelated,
    /// It belongs to the same cluster, and lists this member's address. If this member removed it, it would exit.
    ListsUs,
}

/// Queries a former peer.
pub type QueryPeer<'a> = &'a dyn Fn(&Member) -> PeerReply;

/// Plans a start. `query` is called only for `--force-new-cluster`, and at the first start after `etchd recover`.
///
/// # Errors
/// Why the member must not start.
pub fn plan(flags: BootFlags, facts: &BootFacts, query: QueryPeer<'_>) -> Result<BootPlan, BootError> {
    let (notes, none) = (&facts.notes, StoredMembers::default());
    let (has_entries, members) = (facts.members.is_some(), facts.members.as_ref().unwrap_or(&none));

    let ignores_force = flags.force_new_cluster && notes.was_forced && !needs_force_again(members, query);
    let is_forced = flags.force_new_cluster && !ignores_force;
    if let Some(absence) = members.absence.filter(|_| is_forced) {
        return Err(BootError::NotAMember(absence));
    }

    if is_forced && let Some(running) = running_quorum(&members.others, members.is_voter, query) {
        return Err(BootError::QuorumRunning(running));
    }
    // A recovery that was killed before it had removed the others has changed nothing.
    if !members.had_others
        && let Some(running) = running_quorum_without(members.id, &notes.recovered_from, query)
    {
        return Err(BootError::RecoveredBesideQuorum(running));
    }

    let is_imported_alone =
        notes.is_imported && notes.is_restored && members.has_default_identity && !members.had_others;
    if is_imported_alone && flags.names_others && !is_forced {
        return Err(BootError::ImportedAlone);
    }

    let origin = match has_entries {
        true if is_forced && members.had_others => Origin::DropOthers,
        true => Origin::Resume,
        // A repair always joins, because the flags may list only this member, as for kubeadm's first member.
        false if facts.is_repairing || flags.joins => Origin::Join,
        false => Origin::Bootstrap,
    };

    let doubts_members = members.may_be_wrong && origin == Origin::Resume && !notes.has_checked_members;
    if let Some(learners_max) = flags.learners_max.filter(|max| doubts_members && members.learners > *max) {
        return Err(BootError::TooManyLearners { learners: members.learners, learners_max });
    }

    Ok(BootPlan {
        origin,
        is_forced,
        ignores_force,
        doubts_members,
        records_checked_members: !members.may_be_wrong && !notes.has_checked_members,
        records_restore: is_forced || !notes.recovered_from.is_empty(),
        // A repeated flag with nobody to drop may be on an old copy of the disk.
        skips_listening: is_forced && has_entries && (members.had_others || !notes.was_forced),
        // Old members with the same cluster ID may still be running.
        is_restored: notes.is_restored || is_forced,
        self_repair: flags.self_repair && !flags.force_new_cluster,
    })
}

/// True if a flag that the previous start has already used applies again: there is no other member, or this is one of two
/// voters and the other is down. Two-node cluster managers use the flag for every failover.
fn needs_force_again(members: &StoredMembers, query: QueryPeer<'_>) -> bool {
    match &members.others.iter().filter(|member| !member.is_learner).collect::<Vec<_>>()[..] {
        [] => members.others.is_empty(),
        [only] => members.is_voter && query(only) == PeerReply::Silent,
        _ => false,
    }
}

/// The number of voters among `others` that are running with this member's address in their list, if they are a quorum
/// without it. `is_voter` is true if this member is a voter, too.
fn running_quorum(others: &[Member], is_voter: bool, query: QueryPeer<'_>) -> Option<usize> {
    let voters: Vec<&Member> = others.iter().filter(|member| !member.is_learner).collect();
    let quorum = (voters.len() + usize::from(is_voter)) / 2 + 1;

    // A lost member takes a timeout, so stop as soon as too many are missing.
    let mut possible = voters.len();
    for voter in voters {
        if possible >= quorum && query(voter) != PeerReply::ListsUs {
            possible -= 1;
        }
    }
    (possible >= quorum).then_some(possible)
}

/// The number of running voters in a cluster that the member `own` is about to leave, if they are a quorum without it.
pub fn running_quorum_without(own: u64, members: &[Member], query: QueryPeer<'_>) -> Option<usize> {
    let (own, others): (Vec<Member>, Vec<Member>) =
        members.iter().cloned().partition(|member| member.id == own);
    running_quorum(&others, own.iter().any(|member| !member.is_learner), query)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plans the start that the words describe, and describes the plan in words. Each `up`, `down`, `unrelated` and
    /// `learner` is a peer, or a former one with `recovered`.
    fn planned(words: &str) -> String {
        let has = |word| words.split(' ').any(|found| found == word);
        let peers = words.split(' ').filter(|word| ["up", "down", "unrelated", "learner"].contains(word));
        let others: Vec<Member> = peers
            .map(|name| Member { name: name.to_owned(), is_learner: name == "learner", ..Member::default() })
            .collect();
        let all = others.iter().cloned().chain([Member { id: 1, ..Member::default() }]);
        let recovered_from = if has("recovered") { all.collect() } else { Vec::new() };
        let others = if has("recovered") && !has("killed") { Vec::new() } else { others };
        let members = StoredMembers {
            id: 1,
            has_default_identity: has("default"),
            is_voter: true,
            had_others: !others.is_empty(),
            may_be_wrong: !others.is_empty(),
            learners: others.iter().filter(|member| member.is_learner).count(),
            absence: has("removed").then_some(Absence::Removed),
            others,
        };
        let notes = BootNotes {
            has_checked_members: !has("unchecked"),
            is_restored: has("restored") || has("recovered"),
            is_imported: has("imported"),
            was_forced: has("again"),
            recovered_from,
        };
        let facts =
            BootFacts { members: (!has("new")).then_some(members), is_repairing: has("repairing"), notes };
        let flags = BootFlags {
            force_new_cluster: has("force"),
            joins: has("joins"),
            names_others: has("cluster"),
            self_repair: true,
            learners_max: Some(1),
        };

        let query = |member: &Member| match &*member.name {
            "up" | "learner" => PeerReply::ListsUs,
            "unrelated" => PeerReply::Unrelated,
            _ => PeerReply::Silent,
        };

        match plan(flags, &facts, &query) {
            Err(error) => format!("{error:?}"),
            Ok(plan) => {
                let marks = [
                    (plan.is_forced, " forced"),
                    (plan.ignores_force, " ignored"),
                    (plan.skips_listening, " at-once"),
                    (plan.is_restored, " restored"),
                    (plan.doubts_members, " doubts"),
                    (plan.records_checked_members, " records"),
                    (!plan.self_repair, " no-repair"),
                ];
                format!(
                    "{:?}{}",
                    plan.origin,
                    marks.iter().filter(|mark| mark.0).map(|mark| mark.1).collect::<String>()
                )
            }
        }
    }

    #[test]
    fn flags_and_stored_facts_decide_the_start() {
        for (situation, expected) in [
            ("new unchecked", "Bootstrap records"),
            ("new joins", "Join"),
            ("new repairing", "Join"),
            ("new force", "Bootstrap forced restored no-repair"),
            ("joins up up", "Resume"),
            ("restored", "Resume restored"),
            ("unchecked", "Resume records"),
            ("unchecked up learner", "Resume doubts"),
            ("unchecked up learner learner", "TooManyLearners { learners: 2, learners_max: 1 }"),
            ("up learner learner", "Resume"),
            ("removed up", "Resume"),
            ("force", "Resume forced at-once restored no-repair"),
            ("force unchecked down down", "DropOthers forced at-once restored no-repair"),
            ("force removed down", "NotAMember(Removed)"),
            ("force up up", "QuorumRunning(2)"),
            ("force up down", "DropOthers forced at-once restored no-repair"),
            ("force up", "DropOthers forced at-once restored no-repair"),
            ("force up unrelated", "DropOthers forced at-once restored no-repair"),
            ("force up learner learner down", "DropOthers forced at-once restored no-repair"),
            ("force down up up up", "QuorumRunning(3)"),
            ("recovered up up", "RecoveredBesideQuorum(2)"),
            ("recovered up down", "Resume restored"),
            ("recovered unrelated unrelated", "Resume restored"),
            ("recovered killed up up", "Resume restored"),
            ("force again unrelated", "Resume ignored no-repair"),
            ("imported restored default cluster", "ImportedAlone"),
            ("imported restored default cluster force", "Resume forced at-once restored no-repair"),
            ("imported restored default", "Resume restored"),
            ("imported restored cluster", "Resume restored"),
            ("imported default cluster", "Resume"),
            ("restored default cluster", "Resume restored"),
            ("force again", "Resume forced restored no-repair"),
            ("force again down", "DropOthers forced at-once restored no-repair"),
            ("force again up", "Resume ignored no-repair"),
            ("force again learner", "Resume ignored no-repair"),
            ("force again down down", "Resume ignored no-repair"),
        ] {
            assert_eq!(planned(situation), expected, "{situation}");
        }
    }
}
