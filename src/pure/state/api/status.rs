//! The statuses that calls end with, and the table of etcd's named errors.
//!
//! Owns: the texts and codes that clients compare with.
//! Always true: every text and code is etcd's (`cases/errors.txt`). No status has details.
//! Not here: which check returns which status (`validate`, `apply`).

use std::borrow::Cow;
use std::fmt;

pub use etchd_protocol::wire::grpc::status::Code;
use etchd_protocol::wire::protobuf::DecodeError;

/// The end of a call, which is sent as the trailers `grpc-status` and `grpc-message`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The code, sent as `grpc-status`.
    pub code: Code,
    /// The text, sent as `grpc-message` after percent-encoding.
    pub message: Cow<'static, str>,
}

impl Status {
    /// The status of a call that succeeded.
    pub const OK: Status = Status::new(Code::Ok, "");

    /// A status with a fixed text.
    pub const fn new(code: Code, message: &'static str) -> Status {
        Status { code, message: Cow::Borrowed(message) }
    }

    /// A status with a text that is composed at run time.
    pub const fn with(code: Code, message: String) -> Status {
        Status { code, message: Cow::Owned(message) }
    }

    /// The status for a unary or server-streaming call whose request cannot be decoded.
    pub fn undecodable_request(error: DecodeError) -> Status {
        Status::with(Code::Internal, format!("grpc: error unmarshalling request: {error}"))
    }

    /// The status for a message on a client's stream (Watch, LeaseKeepAlive) that cannot be decoded. grpc-go
    /// uses another text there than for a unary call.
    pub fn undecodable_message(error: DecodeError) -> Status {
        Status::with(Code::Internal, format!("grpc: failed to unmarshal the received message: {error}"))
    }
}

impl fmt::Display for Status {
    /// Prints the status as Go does. etcd sends this text in some `cancel_reason`s.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc error: code = {:?} desc = {}", self.code, self.message)
    }
}

impl std::error::Error for Status {}

macro_rules! named_errors {
    ($($constant:ident, $name:literal, $code:ident, $text:literal;)*) => {
        $(
            #[doc = concat!("Etcd's ErrGRPC", $name, ": `", $text, "`.")]
            #[allow(dead_code, reason = "the table is complete, so that it can be compared with etcd's")]
            pub const $constant: Status = Status::new(Code::$code, $text);
        )*
        /// The table: etcd's names without `ErrGRPC`, and the statuses.
        #[cfg(any(test, feature = "internals"))]
        pub const NAMED: &[(&str, Status)] = &[$(($name, $constant)),*];
    };
}

// Two errors are sent with the code Unknown, although etcd's own table gives them another one (test
// `KNOWN_AS_UNKNOWN`). For them, etcd's server returns the client library's error value, which has no code.
// Clients compare the text.
named_errors! {
    EMPTY_KEY, "EmptyKey", InvalidArgument, "etcdserver: key is not provided";
    KEY_NOT_FOUND, "KeyNotFound", InvalidArgument, "etcdserver: key not found";
    VALUE_PROVIDED, "ValueProvided", InvalidArgument, "etcdserver: value is provided";
    LEASE_PROVIDED, "LeaseProvided", InvalidArgument, "etcdserver: lease is provided";
    TOO_MANY_OPS, "TooManyOps", InvalidArgument, "etcdserver: too many operations in txn request";
    DUPLICATE_KEY, "DuplicateKey", InvalidArgument, "etcdserver: duplicate key given in txn request";
    INVALID_CLIENT_API_VERSION, "InvalidClientAPIVersion", InvalidArgument,
        "etcdserver: invalid client api version";
    INVALID_SORT_OPTION, "InvalidSortOption", InvalidArgument, "etcdserver: invalid sort option";
    COMPACTED, "Compacted", OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REV, "FutureRev", OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NO_SPACE, "NoSpace", ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    LEASE_NOT_FOUND, "LeaseNotFound", NotFound, "etcdserver: requested lease not found";
    LEASE_EXIST, "LeaseExist", FailedPrecondition, "etcdserver: lease already exists";
    LEASE_TTL_TOO_LARGE, "LeaseTTLTooLarge", OutOfRange, "etcdserver: too large lease TTL";
    WATCH_CANCELED, "WatchCanceled", Canceled, "etcdserver: watch canceled";
    MEMBER_EXIST, "MemberExist", FailedPrecondition, "etcdserver: member ID already exist";
    PEER_URL_EXIST, "PeerURLExist", FailedPrecondition, "etcdserver: Peer URLs already exists";
    MEMBER_NOT_ENOUGH_STARTED, "MemberNotEnoughStarted", Unknown,
        "etcdserver: re-configuration failed due to not enough started members";
    MEMBER_BAD_URLS, "MemberBadURLs", InvalidArgument, "etcdserver: given member URLs are invalid";
    MEMBER_NOT_FOUND, "MemberNotFound", NotFound, "etcdserver: member not found";
    MEMBER_NOT_LEARNER, "MemberNotLearner", FailedPrecondition,
        "etcdserver: can only promote a learner member";
    LEARNER_NOT_READY, "LearnerNotReady", FailedPrecondition,
        "etcdserver: can only promote a learner member which is in sync with leader";
    TOO_MANY_LEARNERS, "TooManyLearners", FailedPrecondition,
        "etcdserver: too many learner members in cluster";
    CLUSTER_ID_MISMATCH, "ClusterIDMismatch", FailedPrecondition, "etcdserver: cluster ID mismatch";
    REQUEST_TOO_LARGE, "RequestTooLarge", InvalidArgument, "etcdserver: request is too large";
    REQUEST_TOO_MANY_REQUESTS, "RequestTooManyRequests", Unknown, "etcdserver: too many requests";
    ROOT_USER_NOT_EXIST, "RootUserNotExist", FailedPrecondition, "etcdserver: root user does not exist";
    ROOT_ROLE_NOT_EXIST, "RootRoleNotExist", FailedPrecondition,
        "etcdserver: root user does not have root role";
    USER_ALREADY_EXIST, "UserAlreadyExist", FailedPrecondition, "etcdserver: user name already exists";
    USER_EMPTY, "UserEmpty", InvalidArgument, "etcdserver: user name is empty";
    USER_NOT_FOUND, "UserNotFound", FailedPrecondition, "etcdserver: user name not found";
    ROLE_ALREADY_EXIST, "RoleAlreadyExist", FailedPrecondition, "etcdserver: role name already exists";
    ROLE_NOT_FOUND, "RoleNotFound", FailedPrecondition, "etcdserver: role name not found";
    ROLE_EMPTY, "RoleEmpty", InvalidArgument, "etcdserver: role name is empty";
    AUTH_FAILED, "AuthFailed", InvalidArgument,
        "etcdserver: authentication failed, invalid user ID or password";
    PERMISSION_NOT_GIVEN, "PermissionNotGiven", InvalidArgument, "etcdserver: permission not given";
    PERMISSION_DENIED, "PermissionDenied", PermissionDenied, "etcdserver: permission denied";
    ROLE_NOT_GRANTED, "RoleNotGranted", FailedPrecondition, "etcdserver: role is not granted to the user";
    PERMISSION_NOT_GRANTED, "PermissionNotGranted", FailedPrecondition,
        "etcdserver: permission is not granted to the role";
    AUTH_NOT_ENABLED, "AuthNotEnabled", FailedPrecondition, "etcdserver: authentication is not enabled";
    INVALID_AUTH_TOKEN, "InvalidAuthToken", Unauthenticated, "etcdserver: invalid auth token";
    INVALID_AUTH_MGMT, "InvalidAuthMgmt", InvalidArgument, "etcdserver: invalid auth management";
    AUTH_OLD_REVISION, "AuthOldRevision", InvalidArgument, "etcdserver: revision of auth store is old";
    NO_LEADER, "NoLeader", Unavailable, "etcdserver: no leader";
    NOT_LEADER, "NotLeader", FailedPrecondition, "etcdserver: not leader";
    LEADER_CHANGED, "LeaderChanged", Unavailable, "etcdserver: leader changed";
    NOT_CAPABLE, "NotCapable", FailedPrecondition, "etcdserver: not capable";
    STOPPED, "Stopped", Unavailable, "etcdserver: server stopped";
    TIMEOUT, "Timeout", Unavailable, "etcdserver: request timed out";
    TIMEOUT_DUE_TO_LEADER_FAIL, "TimeoutDueToLeaderFail", Unavailable,
        "etcdserver: request timed out, possibly due to previous leader failure";
    TIMEOUT_DUE_TO_CONNECTION_LOST, "TimeoutDueToConnectionLost", Unavailable,
        "etcdserver: request timed out, possibly due to connection lost";
    TIMEOUT_WAIT_APPLIED_INDEX, "TimeoutWaitAppliedIndex", Unavailable,
        "etcdserver: request timed out, waiting for the applied index took too long";
    UNHEALTHY, "Unhealthy", Unavailable, "etcdserver: unhealthy cluster";
    CORRUPT, "Corrupt", DataLoss, "etcdserver: corrupt cluster";
    NOT_SUPPORTED_FOR_LEARNER, "NotSupportedForLearner", FailedPrecondition,
        "etcdserver: rpc not supported for learner";
    BAD_LEADER_TRANSFEREE, "BadLeaderTransferee", FailedPrecondition, "etcdserver: bad leader transferee";
    WRONG_DOWNGRADE_VERSION_FORMAT, "WrongDowngradeVersionFormat", InvalidArgument,
        "etcdserver: wrong downgrade target version format";
    INVALID_DOWNGRADE_TARGET_VERSION, "InvalidDowngradeTargetVersion", InvalidArgument,
        "etcdserver: invalid downgrade target version";
    CLUSTER_VERSION_UNAVAILABLE, "ClusterVersionUnavailable", FailedPrecondition,
        "etcdserver: cluster version not found during downgrade";
    DOWNGRADE_IN_PROCESS, "DowngradeInProcess", FailedPrecondition,
        "etcdserver: cluster has a downgrade job in progress";
    NO_INFLIGHT_DOWNGRADE, "NoInflightDowngrade", FailedPrecondition, "etcdserver: no inflight downgrade job";
    CANCELED, "Canceled", Canceled, "etcdserver: request canceled";
    DEADLINE_EXCEEDED, "DeadlineExceeded", DeadlineExceeded, "etcdserver: context deadline exceeded";
}

// Statuses that have no name in etcd's table follow.

/// A learner's rejection, with the code that it has in etcd 3.5.
pub const LEARNER_UNAVAILABLE: Status =
    Status::new(Code::Unavailable, "etcdserver: rpc not supported for learner");
/// RangeStream was requested with an order in which records cannot be streamed.
pub const RANGE_STREAM_SORT: Status =
    Status::new(Code::Unimplemented, "RangeStream does not support custom sort orders");
/// RangeStream was requested with a revision filter.
pub const RANGE_STREAM_FILTERS: Status =
    Status::new(Code::Unimplemented, "RangeStream does not support revision filters");
/// A compare has an undefined result or target. etcd evaluates most of these as true.
pub const INVALID_COMPARE: Status =
    Status::new(Code::InvalidArgument, "etcdserver: invalid compare result or target");
/// A watch has an undefined filter, which etcd ignores.
pub const INVALID_WATCH_FILTER: Status =
    Status::new(Code::InvalidArgument, "etcdserver: invalid watch filter");
/// A request tries to raise an alarm of an undefined type.
pub const INVALID_ALARM_TYPE: Status = Status::new(Code::InvalidArgument, "etcdserver: invalid alarm type");
/// A permission has an undefined type. In etcd it allows nothing, and replaces the one for the same keys.
pub const INVALID_PERMISSION_TYPE: Status =
    Status::new(Code::InvalidArgument, "etcdserver: invalid permission type");
/// A Downgrade or Alarm request has an unknown action. etcd has no response for the Alarm case.
pub const UNKNOWN_METHOD: Status = Status::new(Code::Unknown, "etcdserver: unknown method");
/// A user without a password tries to log in, or the hash of a password is not base64.
pub const NO_PASSWORD_USER: Status =
    Status::new(Code::Unknown, "auth: authentication failed, password was given for no password user");
/// A keep-alive reached a leader that cannot prove that it still is the leader.
pub const NOT_PRIMARY_LESSOR: Status = Status::new(Code::Unknown, "not a primary lessor");
/// A remote client calls an operator service while authentication is off, so it cannot prove that it is root. Do
/// not reword it: `etchd top` matches the exact text, also across releases.
pub const NOT_LOCAL: Status = Status::new(
    Code::PermissionDenied,
    "etchd: while authentication is off, this can only be done from the machine of the member",
);
/// A response would exhaust the process's memory. etcd is killed in that case.
pub const NO_MEMORY_FOR_RESPONSE: Status = Status::new(
    Code::ResourceExhausted,
    "etchd: the response does not fit into this member's memory; request fewer keys, or raise the member's memory limit",
);
/// Ends a stream that has lost its last permitted watch where etcd would have kept it. Clients reconnect after
/// this code.
pub const WATCH_STREAM_ENDED: Status =
    Status::new(Code::Unavailable, "etchd: a watch on this stream was canceled; open a new stream");
/// A snapshot download keeps compacted revisions whose space other clients need.
pub const SNAPSHOT_TOO_SLOW: Status = Status::new(
    Code::Unavailable,
    "etchd: the snapshot was read too slowly, and the member needs the space of compacted revisions; download it again",
);
/// A write needs more memory than is left. The text includes "database space exceeded", because scripts look for
/// that to retry a delete in smaller parts.
pub const NO_MEMORY_FOR_REQUEST: Status = Status::new(
    Code::ResourceExhausted,
    "etchd: database space exceeded: the request does not fit into this member's memory; use fewer keys per request, \
     or raise the member's memory limit",
);
/// The client cancelled the call before the response.
pub const CONTEXT_CANCELED: Status = Status::new(Code::Canceled, "context canceled");
/// The client's deadline passed before the response.
pub const CONTEXT_DEADLINE: Status = Status::new(Code::DeadlineExceeded, "context deadline exceeded");
/// This member cannot serve the request and has not executed it, but other members can. The text is one of the Go
/// client's own, and makes it retry even a write at another member.
pub const NOT_HERE: Status = Status::new(Code::Unavailable, "there is no connection available");
/// The request had begun on a state that the leader's snapshot has replaced.
pub const LOST_IN_SNAPSHOT: Status =
    Status::new(Code::Unavailable, "etchd: a snapshot from the leader has replaced this member's data");
/// What Status and the health endpoints report while a sole voter rejects clients because it hears another leader.
pub const SPLIT_BRAIN: &str = "split brain: the cluster has another leader";
/// What Status and `/readyz` report while the other members continue without this one.
pub const LEFT_BEHIND: &str = "this member has fallen behind the leader: see its log for the cause";
/// A client has waited for a lock until its own key was gone, because its lease has ended.
pub const SESSION_EXPIRED: Status = Status::new(Code::Unknown, "mutex: session is expired");
/// A client calls Proclaim, but no longer leads the election.
pub const ELECTION_NOT_LEADER: Status = Status::new(Code::Unknown, "election: not leader");
/// The election has no leader.
pub const NO_ELECTION_LEADER: Status = Status::new(Code::Unknown, "election: no leader");
/// An election request lacks the leader key.
pub const NO_LEADER_KEY: Status = Status::new(Code::Unknown, "\"leader\" field must be provided");
/// A health check names an unknown service.
pub const HEALTH_UNKNOWN_SERVICE: Status = Status::new(Code::NotFound, "unknown service");

/// Values of `cancel_reason` for rejected watches.
pub mod watch_reason {
    /// The key is not below the end of the range.
    pub const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
    /// Another watch on the stream has the same id.
    pub const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
    /// The stream has `limits::watch::WATCHES_PER_STREAM_MAX` watches already. etcd has no such limit.
    pub const TOO_MANY: &str = "etcdserver: too many watches on the stream";
    /// The member has `limits::watch::WATCHES_MAX` watches already. etcd has no such limit.
    pub const TOO_MANY_OF_MEMBER: &str = "etcdserver: too many watches on the member";
    /// The start revision is negative.
    pub const NEGATIVE_START: &str = "etcdserver: mvcc: required revision has been compacted";
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Errors that reach clients with the code Unknown, as real servers send them.
    const KNOWN_AS_UNKNOWN: [&str; 2] = ["MemberNotEnoughStarted", "RequestTooManyRequests"];

    #[test]
    fn rows_equal_etcds() {
        let rows: Vec<Vec<&str>> = include_str!("cases/errors.txt")
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| line.split(" | ").collect())
            .collect();
        assert_eq!(rows.len(), 63);
        for (row, (name, status)) in rows.iter().zip(NAMED) {
            let unknown = KNOWN_AS_UNKNOWN.contains(name);
            let code = if unknown { ("Unknown", "2") } else { (row[1], row[2]) };
            let ours = (format!("{:?}", status.code), (status.code as u8).to_string());
            assert_eq!((*name, ours.0.as_str(), ours.1.as_str()), (row[0], code.0, code.1));
            assert_eq!(status.message, row[3], "{name}");
        }
        assert_eq!(rows.len(), NAMED.len());
    }

    #[test]
    fn printed_as_go_does() {
        assert_eq!(
            PERMISSION_DENIED.to_string(),
            "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        );
        assert_eq!(
            Status::undecodable_request(DecodeError::Malformed).message,
            "grpc: error unmarshalling request: proto: cannot parse invalid wire-format data"
        );
        assert_eq!(
            Status::undecodable_message(DecodeError::InvalidUtf8).message,
            "grpc: failed to unmarshal the received message: string field contains invalid UTF-8"
        );
    }
}
