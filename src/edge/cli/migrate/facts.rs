//! The state of a cluster, as found by one survey.

use etchd_state::shadow::{ShadowReport, ShadowVerdict};
use etchd_state::usage::messages::ListedMember;
use etchd_stdx::text::visible;
use etchd_tool::messages::StatusResponse;

/// The surveyed state of the cluster.
pub(crate) struct ClusterSurvey {
    /// The members, sorted by name.
    pub members: Vec<SurveyedMember>,
    /// The id of the leader, or 0 if there is none.
    pub leader: u64,
    /// The programs that manage the cluster, detected by their keys.
    pub managers: Vec<&'static str>,
    /// Whether the shadow's leases match the voters'. HashKV covers neither leases nor users.
    pub leases: ComparisonResult,
    pub users: ComparisonResult,
    /// False if authentication is known to be off.
    pub has_users: bool,
    /// The current Unix time in seconds.
    pub now: u64,
}

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ComparisonResult {
    Equal,
    Different,
    Unknown,
}

/// A member and its response to the survey.
pub(crate) struct SurveyedMember {
    pub listed: ListedMember,
    /// The error says why it did not respond.
    pub response: Result<MemberReport, String>,
}

/// What a member reports about itself.
pub(crate) struct MemberReport {
    pub endpoint: String,
    pub status: StatusResponse,
    /// Only etchd has one.
    pub report: Option<ShadowReport>,
    /// True if it has not applied all entries that were committed when the survey began.
    pub is_behind: bool,
    /// Its own member list. An etcd learner returns none.
    pub list: Option<Vec<ListedMember>>,
    /// Why a login and a linearizable read failed on this voter.
    pub rejection: Option<String>,
}

impl SurveyedMember {
    /// The member's name, escaped for printing, or its ID if it has never run.
    pub(crate) fn name(&self) -> String {
        if self.has_run() { visible(&self.listed.name) } else { format!("{:x}", self.listed.id) }
    }

    /// True if it has ever started, which is when it publishes its name.
    pub(crate) fn has_run(&self) -> bool {
        !self.listed.name.is_empty()
    }

    /// The member's response to the `Status` RPC, or `None` if it did not respond.
    pub(crate) fn status(&self) -> Option<&StatusResponse> {
        self.response.as_ref().ok().map(|response| &response.status)
    }

    /// Its response to the `ShadowReport` RPC. `None` if it runs etcd or did not respond.
    pub(crate) fn report(&self) -> Option<&ShadowReport> {
        self.response.as_ref().ok()?.report.as_ref()
    }

    /// True if it responded to the survey and runs etchd.
    pub(crate) fn is_etchd(&self) -> bool {
        self.report().is_some()
    }

    /// The results of its data comparisons, if it runs with `--shadow`.
    pub(crate) fn verdict(&self) -> Option<ShadowVerdict> {
        self.report()?.verdict
    }

    /// True if it is a learner that runs with `--shadow`, comparing its data with the cluster's.
    pub(crate) fn is_shadow(&self) -> bool {
        self.listed.is_learner && self.verdict().is_some()
    }

    /// Why this voter failed the survey's login and read, if it did.
    pub(crate) fn rejection(&self) -> Option<&str> {
        self.response.as_ref().ok()?.rejection.as_deref()
    }

    /// True if it responded, but has not applied all entries that were committed when the survey began.
    pub(crate) fn is_behind(&self) -> bool {
        self.response.as_ref().is_ok_and(|response| response.is_behind)
    }
}

impl ClusterSurvey {
    pub(crate) fn voters(&self) -> impl Iterator<Item = &SurveyedMember> {
        self.members.iter().filter(|member| !member.listed.is_learner)
    }

    /// The learners that are not known to run with `--shadow`.
    pub(crate) fn other_learners(&self) -> impl Iterator<Item = &SurveyedMember> {
        self.members.iter().filter(|member| member.listed.is_learner && !member.is_shadow())
    }

    /// The learner that runs with `--shadow`, and the results of its data comparisons. If there are several, returns
    /// the one that found the most differences.
    pub(crate) fn shadow(&self) -> Option<(&SurveyedMember, ShadowVerdict)> {
        let shadows = self.members.iter().filter(|member| member.is_shadow());
        shadows
            .filter_map(|member| Some((member, member.verdict()?)))
            .max_by_key(|(_, verdict)| verdict.different)
    }

    pub(crate) fn is_leader(&self, member: &SurveyedMember) -> bool {
        member.listed.id == self.leader
    }

    /// The largest data size of any voter in bytes, excluding free space in its files.
    pub(crate) fn data_bytes(&self) -> u64 {
        let sizes = self.voters().filter_map(SurveyedMember::status).map(|status| status.db_size_in_use);
        sizes.max().unwrap_or(0).max(0).unsigned_abs()
    }

    /// The cluster version, such as `3.5`. Only etchd reports it over gRPC.
    pub(crate) fn cluster_version(&self) -> Option<(u64, u64)> {
        let mut reports = self.members.iter().filter_map(SurveyedMember::report);
        reports.find_map(|report| etchd_consensus::cluster::major_minor(&report.cluster_version))
    }
}
