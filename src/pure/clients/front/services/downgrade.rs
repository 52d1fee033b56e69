//! The Downgrade RPC: validates, starts or cancels a downgrade of the cluster by one minor version.

use crate::front::admission::RequiredAccess;
use crate::front::request::{HandlerResult, IncomingRequest, Responder};
use etchd_consensus::cluster::{major_minor, version_text};
use etchd_sequencer::node::View;
use etchd_state::api::codec::decode_request;
use etchd_state::api::requests::{DowngradeInfoSet, DowngradeRequest, LogOperation};
use etchd_state::api::responses::DowngradeResponse;
use etchd_state::api::status::{self, Status};

/// The numbers of `etcdserverpb.DowngradeRequest.DowngradeAction`.
mod action {
    pub(crate) const VALIDATE: i32 = 0;
    pub(crate) const ENABLE: i32 = 1;
    pub(crate) const CANCEL: i32 = 2;
}

/// Responds immediately to a validation, or to a cancellation with nothing to cancel. Otherwise proposes the
/// change.
pub(crate) fn downgrade(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let downgrade: DowngradeRequest = decode_request(request.message)?;
    let wanted =
        if downgrade.action == action::VALIDATE { RequiredAccess::Nothing } else { RequiredAccess::Propose };
    let mut admitted = request.admit(wanted)?;
    let view = admitted.view;
    let change = match downgrade.action {
        action::VALIDATE => check_target(&downgrade.version, view).map(|_| None)?,
        action::ENABLE => {
            let ver = check_target(&downgrade.version, view)?;
            Some(DowngradeInfoSet { enabled: true, ver })
        }
        // Like etcd, this accepts a cancellation when no downgrade is in progress.
        action::CANCEL => view.downgrade_target.as_ref().map(|_| DowngradeInfoSet::default()),
        _ => return Err(status::UNKNOWN_METHOD),
    };
    let Some(change) = change else {
        let response = response(&admitted);
        return Ok(admitted.respond(&response));
    };
    let entry = admitted.internal_entry(LogOperation::DowngradeInfoSet(change));
    Ok(admitted.propose(entry))
}

/// Responds to a downgrade request that was applied.
pub(crate) fn respond_to_downgrade(to: &mut Responder<'_>) {
    let response = response(to);
    to.respond(&response);
}

/// A response with the current cluster version as `major.minor`, or an empty one if it is unknown.
fn response(to: &Responder<'_>) -> DowngradeResponse {
    let version = to.view.cluster_version.as_deref().and_then(major_minor);
    DowngradeResponse {
        header: to.newest_header(),
        version: version.map(|(major, minor)| format!("{major}.{minor}")).unwrap_or_default(),
    }
}

/// The storage version for Snapshot responses: the cluster version if that is at least 3.6, the first release with a
/// storage version, and otherwise the configured one.
pub(crate) fn storage_version(to: &Responder<'_>) -> String {
    let cluster = to.view.cluster_version.as_deref().filter(|version| major_minor(version) >= Some((3, 6)));
    cluster.unwrap_or(to.context.config.storage_version).to_owned()
}

/// The storage version in the Status response. Up to 3.5 there was none, and etcd then reports 3.5.0.
pub(crate) fn storage_version_for_status(to: &Responder<'_>) -> String {
    let is_old =
        to.view.cluster_version.as_deref().and_then(major_minor).is_some_and(|version| version < (3, 6));
    if is_old { "3.5.0".to_owned() } else { storage_version(to) }
}

/// Returns the version as `major.minor.0` if the cluster may downgrade to it. Only the previous minor version is
/// allowed.
fn check_target(version: &str, view: &View) -> Result<String, Status> {
    let target = parse_major_minor(version).ok_or(status::WRONG_DOWNGRADE_VERSION_FORMAT)?;
    let cluster = view.cluster_version.as_deref().and_then(major_minor);
    let (major, minor) = cluster.ok_or(status::CLUSTER_VERSION_UNAVAILABLE)?;
    if target != (major, minor.wrapping_sub(1)) {
        return Err(status::INVALID_DOWNGRADE_TARGET_VERSION);
    }
    if view.downgrade_target.is_some() {
        return Err(status::DOWNGRADE_IN_PROCESS);
    }
    Ok(version_text(target))
}

/// Parses `3.6` or a semantic version such as `3.6.1-rc.0` into its major and minor number.
fn parse_major_minor(version: &str) -> Option<(u64, u64)> {
    let numbers = version.split(['-', '+']).next()?;
    let count = numbers.split('.').count();
    let is_whole = numbers.split('.').all(|number| number.parse::<u64>().is_ok());
    let is_short = count == 2 && numbers == version;
    if is_whole && (count == 3 || is_short) { major_minor(numbers) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_etcd_reads_them() {
        for (version, expected) in [
            ("3.6", Some((3, 6))),
            ("3.6.0", Some((3, 6))),
            ("3.6.12-rc.1+build", Some((3, 6))),
            ("3", None),
            ("", None),
            ("v3.6.0", None),
            ("3.6.0.1", None),
            ("3.6-rc", None),
            ("3.x.0", None),
        ] {
            assert_eq!(parse_major_minor(version), expected, "{version}");
        }
    }
}
