//! etcd's statuses for requests that were rejected at apply time.

use super::ApplyError;
use crate::api::status::{self, Status};
use etchd_consensus::cluster::change::MembershipError;

/// The status that etcd returns for a request that was rejected at apply time.
pub fn status_of(error: ApplyError) -> Status {
    match error {
        ApplyError::LeaseNotFound => status::LEASE_NOT_FOUND,
        ApplyError::LeaseExists => status::LEASE_EXIST,
        ApplyError::LeaseTtlTooLarge => status::LEASE_TTL_TOO_LARGE,
        ApplyError::KeyNotFound => status::KEY_NOT_FOUND,
        ApplyError::Compacted => status::COMPACTED,
        ApplyError::FutureRevision => status::FUTURE_REV,
        ApplyError::NoSpace => status::NO_SPACE,
        ApplyError::Corrupt => status::CORRUPT,
        ApplyError::Auth(error) => error.status(),
        ApplyError::Members(void) => match void {
            MembershipError::NotFound => status::MEMBER_NOT_FOUND,
            MembershipError::Exists => status::MEMBER_EXIST,
            MembershipError::UrlTaken => status::PEER_URL_EXIST,
            MembershipError::NotLearner => status::MEMBER_NOT_LEARNER,
            MembershipError::TooManyLearners => status::TOO_MANY_LEARNERS,
            MembershipError::NoVoterLeft | MembershipError::Unreadable => status::MEMBER_NOT_ENOUGH_STARTED,
        },
    }
}
