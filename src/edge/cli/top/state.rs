//! The conditions under which a member rejects requests, and how to derive them from a `Status` response.

use etchd_state::usage::messages::MemberState;
use etchd_tool::messages::StatusResponse;

/// Why a member rejects requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberCondition {
    NoLeader,
    Corrupt,
    DiskFull,
    MemoryFull,
    NoSpace,
}

impl MemberCondition {
    pub(super) const ALL: [MemberCondition; 5] = [
        MemberCondition::NoLeader,
        MemberCondition::Corrupt,
        MemberCondition::DiskFull,
        MemberCondition::MemoryFull,
        MemberCondition::NoSpace,
    ];

    /// True if this condition applies to a member in `state`.
    pub(super) fn applies_to(self, state: &MemberState) -> bool {
        match self {
            MemberCondition::NoLeader => state.leader_id == 0,
            MemberCondition::Corrupt => state.has_corrupt_alarm,
            MemberCondition::DiskFull => state.is_disk_full,
            MemberCondition::MemoryFull => state.is_memory_full,
            MemberCondition::NoSpace => state.has_no_space_alarm,
        }
    }

    /// Its name in tables and in JSON.
    pub(super) fn name(self) -> &'static str {
        match self {
            MemberCondition::NoLeader => "NO LEADER",
            MemberCondition::Corrupt => "CORRUPT",
            MemberCondition::DiskFull => "DISK FULL",
            MemberCondition::MemoryFull => "MEMORY FULL",
            MemberCondition::NoSpace => "NOSPACE",
        }
    }

    /// Its effect and remedy. Together with the name, this fits in 80 columns.
    pub(super) fn meaning(self) -> &'static str {
        match self {
            MemberCondition::NoLeader => "no writes until a quorum of members is up and connected",
            MemberCondition::Corrupt => "no writes; compare the members with etcdctl endpoint hashkv",
            MemberCondition::DiskFull => "the member rejects puts until disk space is freed",
            MemberCondition::MemoryFull => "the member rejects puts; delete and compact, or add memory",
            MemberCondition::NoSpace => "no puts; compact or raise the quota, then etcdctl alarm disarm",
        }
    }
}

/// Derives a member's state from its `Status` response, as far as possible.
pub(super) fn state_of(status: &StatusResponse) -> MemberState {
    let count = |words: &str| status.errors.iter().filter(|error| error.contains(words)).count();
    let (is_disk_full, is_memory_full) = (count("no space on the disk") > 0, count("no space in memory") > 0);
    MemberState {
        leader_id: status.leader,
        is_learner: status.is_learner,
        size_bytes: status.db_size.try_into().unwrap_or(0),
        quota_bytes: status.db_size_quota.try_into().unwrap_or(0),
        // A member whose disk or memory is full also reports that as a NOSPACE alarm.
        has_no_space_alarm: count("alarm:NOSPACE") > usize::from(is_disk_full || is_memory_full),
        has_corrupt_alarm: count("alarm:CORRUPT") > 0,
        is_disk_full,
        is_memory_full,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errors_of_a_status_are_distinguished() {
        let conditions = |leader, errors: &[&str]| {
            let errors = errors.iter().map(ToString::to_string).collect();
            let state =
                state_of(&StatusResponse { leader, errors, db_size_quota: -1, ..StatusResponse::default() });
            assert_eq!(state.quota_bytes, 0);
            MemberCondition::ALL
                .into_iter()
                .filter(|condition| condition.applies_to(&state))
                .collect::<Vec<_>>()
        };
        let (alarm, disk) = ("memberID:1 alarm:NOSPACE ", "no space on the disk of the log: at least 40 MiB");
        assert_eq!(conditions(1, &[]), []);
        assert_eq!(
            conditions(0, &["memberID:1 alarm:CORRUPT"]),
            [MemberCondition::NoLeader, MemberCondition::Corrupt]
        );
        assert_eq!(conditions(1, &[alarm]), [MemberCondition::NoSpace]);
        assert_eq!(conditions(1, &[alarm, disk]), [MemberCondition::DiskFull]);
        assert_eq!(
            conditions(1, &[alarm, alarm, "no space in memory: "]),
            [MemberCondition::MemoryFull, MemberCondition::NoSpace]
        );
    }
}
