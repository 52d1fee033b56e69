//! The table of what a member may serve, by its condition and by what a request needs.
//!
//! Owns: that table. Requests, open streams, the listener that stands in during startup, the health checks and
//! `Status` all consult it.
//! Always true: a rejected request has not been executed, and gets a status on which its client fails over (P44).
//! Not here: when a condition holds (`sequencer::node`), and waiting for a leader (`clients::front::leaderless`).

use super::status::{self, Code, Status};

/// What a request needs from its member. Each row of the RPC table names one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// `Status`, which tells why the member serves nothing else.
    Diagnosis,
    /// Statistics about this member.
    Report,
    /// A scan of this member's keys for their sizes, however old they are.
    Sizes,
    /// A hash of this voter's keys, however old they are.
    Hashes,
    /// A snapshot, which its client will take for a current backup.
    Backup,
    /// A token, which a snapshot may need.
    Login,
    /// A serializable `Range`, which even etcd's learners serve.
    LocalRead,
    /// Any other read of keys.
    Read,
    /// A member that keeps up with the cluster: watches, and gRPC's health checks.
    Updates,
    /// A new log entry.
    Write,
    /// Only a member of the cluster, because the leader decides or no keys are involved.
    Member,
}

/// A check of `/readyz`. No condition fails `/livez`, because a restart ends none of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// `data_corruption`.
    Intact,
    /// `serializable_read`.
    LocalRead,
    /// `linearizable_read`, which `/health` also reports.
    Read,
    /// `non_learner`.
    Voter,
}

/// When a condition ends the open streams whose need it rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamEnd {
    /// They stay open.
    Never,
    /// After the time that a member without a leader keeps them, because the condition may pass.
    AfterGrace,
    /// As soon as the condition holds.
    Immediately,
}

/// A cell of the table. If several conditions hold, the verdict that is listed last here applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Yes,
    /// `NOT_HERE`, unless the condition has passed when the request has waited for its read index.
    Late,
    /// `NOT_HERE`.
    No,
    /// Like `No`. But `Status` and the gateway get the reason, because their clients fail over on the code alone.
    Why,
    /// etcd's error for a learner, on which its gRPC client fails over.
    Lrn,
    /// Like `Lrn`. But the gateway gets `Unavailable`, the only code on which Patroni and others fail over.
    Shd,
}

/// A row of the table.
struct Row {
    /// One verdict for each [`Need`], in its order.
    verdicts: [Verdict; Need::Member as usize + 1],
    streams: StreamEnd,
    fails: &'static [Probe],
    reason: &'static str,
}

macro_rules! conditions {
    ($($(#[$doc:meta])* $name:ident: [$($verdict:ident)*], $streams:ident, [$($probe:ident)*], $reason:expr;)*) => {
        /// Something that keeps a member from serving as usual. If several hold, the earlier one gives the reason.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Condition {
            $($(#[$doc])* $name,)*
        }

        impl Condition {
            /// All conditions, in the table's order.
            pub const ALL: &[Condition] = &[$(Condition::$name),*];
        }

        const TABLE: &[Row] = &[$(Row {
            verdicts: [$(Verdict::$verdict),*],
            streams: StreamEnd::$streams,
            fails: &[$(Probe::$probe),*],
            reason: $reason,
        }),*];
    };
}

// The verdicts are for: Diagnosis, Report, Sizes, Hashes, Backup, Login, LocalRead, Read, Updates, Write, Member.
conditions! {
    /// Its data directory was deleted or replaced, and it waits to be stopped.
    Displaced:    [Why Why Why  Why  Why  Why Why  Why  Why Why Why], Never, [Read], "the data directory was deleted or replaced";
    /// It converts etcd's data.
    Importing:    [Why Why Why  Why  Why  Why Why  Why  Why Why Why], Never, [Read], "the etcd data is being imported";
    /// It moves its data to another directory.
    Moving:       [Why Why Why  Why  Why  Why Why  Why  Why Why Why], Never, [Read], "the data is being moved";
    /// Its repair from the peers is not complete. Until it has their data, it is also `Starting`.
    Repairing:    [Yes Yes Yes  Yes  Yes  Yes Yes  Yes  Yes Yes Yes], Never, [Intact Read], "the member is repairing corrupt data from its peers";
    /// It has dropped its keys to make space for a snapshot from the leader.
    NoData:       [Yes Yes Late Late Late Yes Late Late Yes Yes Yes], Never, [LocalRead Read], "the member is installing a snapshot from a peer";
    /// It is a learner that checks itself against etcd, perhaps for days.
    Shadow:       [Yes Yes Yes  Shd  Yes  Shd Yes  Shd  Shd Shd Shd], Never, [Voter], "not supported for learner";
    /// It is any other learner without `--learner-serves`.
    Learner:      [Yes Yes Yes  Lrn  Yes  Lrn Yes  Lrn  Lrn Lrn Lrn], Never, [Voter], "not supported for learner";
    /// It leads as the sole voter, but hears the real leader of its cluster. An operator can still save the writes that
    /// only it has.
    Superseded:   [Yes No  No   No   Yes  Yes No   No   No  No  No ], Immediately, [LocalRead Read], status::SPLIT_BRAIN;
    /// It is a voter without disk space or memory for the leader's entries, where etcd would have exited. Patroni reloads
    /// its cache with a serializable read after a rejected watch, and changes members only if that fails too.
    LeftBehind:   [Yes Yes Yes  Yes  No   No  No   No   No  No  Yes], AfterGrace, [LocalRead Read], status::LEFT_BEHIND;
    /// It is a learner that is left behind, or whose data is older than `--learner-max-age`. Its serializable reads are
    /// stale by the client's choice.
    StaleLearner: [Yes Yes Yes  Yes  No   Yes Yes  Yes  No  Yes Yes], AfterGrace, [Voter], "this learner's data is too old";
    /// It has not applied an entry of its own since it started. As in etcd, `/health` reports the missing leader.
    Starting:     [Why Why Why  Why  Why  Why Why  Why  Why Why Why], Never, [], "the member is starting";
}

impl Condition {
    fn row(self) -> &'static Row {
        &TABLE[self as usize]
    }

    /// The condition in words, for operators.
    pub fn reason(self) -> &'static str {
        self.row().reason
    }
}

/// The conditions that hold for a member. By default none does, and it serves everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Availability(u16);

impl From<Condition> for Availability {
    fn from(condition: Condition) -> Availability {
        Availability::default().with(condition, true)
    }
}

impl Availability {
    /// Adds `condition` if it `holds`.
    #[must_use]
    pub fn with(self, condition: Condition, holds: bool) -> Availability {
        Availability(self.0 | u16::from(holds) << condition as u16)
    }

    /// True if `condition` holds.
    pub fn has(self, condition: Condition) -> bool {
        self.0 & 1 << condition as u16 != 0
    }

    /// True if no condition holds, so that no request needs a check.
    #[inline]
    pub fn is_complete(self) -> bool {
        self.0 == 0
    }

    fn conditions(self) -> impl Iterator<Item = Condition> {
        Condition::ALL.iter().copied().filter(move |condition| self.has(*condition))
    }

    /// Checks a request that has just arrived, through the gateway if `is_json`.
    ///
    /// # Errors
    /// Returns the status with which the request ends.
    pub fn check_on_arrival(self, need: Need, is_json: bool) -> Result<(), Status> {
        self.verdict(need, is_json, false)
    }

    /// Checks a request that is about to run, perhaps after a wait.
    ///
    /// # Errors
    /// Returns the status with which the request ends.
    pub fn check(self, need: Need, is_json: bool) -> Result<(), Status> {
        self.verdict(need, is_json, true)
    }

    fn verdict(self, need: Need, is_json: bool, is_final: bool) -> Result<(), Status> {
        let verdicts = self.conditions().map(|condition| condition.row().verdicts[need as usize]);
        match verdicts.max().unwrap_or(Verdict::Yes) {
            Verdict::Yes => Ok(()),
            Verdict::Late if !is_final => Ok(()),
            Verdict::Why if is_json || need == Need::Diagnosis => {
                let reason = self.reason().unwrap_or_default();
                Err(Status::with(Code::Unavailable, format!("etcdserver: not ready: {reason}")))
            }
            Verdict::No | Verdict::Late | Verdict::Why => Err(status::NOT_HERE),
            Verdict::Shd if is_json => Err(status::LEARNER_UNAVAILABLE),
            Verdict::Lrn | Verdict::Shd => Err(status::NOT_SUPPORTED_FOR_LEARNER),
        }
    }

    /// The first condition in words, if any holds.
    pub fn reason(self) -> Option<&'static str> {
        self.conditions().next().map(Condition::reason)
    }

    /// Why a check of `/readyz` fails, if a condition fails it.
    pub fn failure_of(self, probe: Probe) -> Option<&'static str> {
        self.conditions().find(|condition| condition.row().fails.contains(&probe)).map(Condition::reason)
    }

    /// The errors that `Status` lists. Being a learner is none.
    pub fn errors(self) -> impl Iterator<Item = &'static str> {
        let is_error = |condition: &Condition| !matches!(condition, Condition::Shadow | Condition::Learner);
        self.conditions().filter(is_error).map(Condition::reason)
    }

    /// When the open streams end that [`Availability::check_on_arrival`] would reject now.
    #[inline]
    pub fn stream_end(self) -> StreamEnd {
        if self.is_complete() {
            return StreamEnd::Never;
        }
        self.conditions().map(|condition| condition.row().streams).max().unwrap_or(StreamEnd::Never)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::rpcs::Rpc;

    /// A new RPC or condition fails this test until someone has looked at its verdicts.
    #[test]
    fn every_rpc_has_a_reviewed_verdict_in_every_condition() {
        let line = |name: String, cells: Vec<String>| {
            let cells: String = cells.iter().map(|cell| format!("{cell:13}")).collect();
            format!("{name:25}{}\n", cells.trim_end())
        };
        let mut table = line(String::new(), Condition::ALL.iter().map(|it| format!("{it:?}")).collect());
        for rpc in Rpc::ALL {
            let cell = |condition: &Condition| {
                let (availability, need) = (Availability::from(*condition), rpc.row().need);
                match availability.check(need, false) {
                    Ok(()) => "served",
                    Err(_) if availability.check_on_arrival(need, false).is_ok() => "after-wait",
                    Err(status) if status == status::NOT_HERE => "not-here",
                    Err(status) if status == status::NOT_SUPPORTED_FOR_LEARNER => "learner",
                    Err(_) => "not-ready",
                }
                .to_owned()
            };
            table += &line(format!("{rpc:?}"), Condition::ALL.iter().map(cell).collect());
        }

        assert!(table == include_str!("cases/availability.txt"), "the table is now:\n{table}");
    }

    #[test]
    fn the_gateway_fails_over_from_everything_but_a_plain_learner() {
        for condition in Condition::ALL {
            for rpc in Rpc::ALL {
                let Err(status) = Availability::from(*condition).check(rpc.row().need, true) else {
                    continue;
                };
                assert_eq!(
                    status.code == Code::Unavailable,
                    *condition != Condition::Learner,
                    "{condition:?}"
                );
            }
        }
    }

    #[test]
    fn coinciding_conditions_all_apply_and_the_first_gives_the_reason() {
        let learner = Availability::from(Condition::Learner);
        assert_eq!(learner.check(Need::Backup, false), Ok(()));
        assert_eq!(
            learner.with(Condition::StaleLearner, true).check(Need::Backup, false),
            Err(status::NOT_HERE)
        );

        let repairing = Availability::from(Condition::Starting).with(Condition::Repairing, true);
        let text = repairing.check(Need::Diagnosis, false).expect_err("it has no data").message;
        assert_eq!(text, "etcdserver: not ready: the member is repairing corrupt data from its peers");
    }
}
