//! The reasons why a server stops or fails to start, with messages for the operator.

use std::fmt;
use std::io;
use std::path::PathBuf;

use crate::config::ConfigError;
use etchd_platform::datadir::OpenError;
use etchd_platform::disk::DiskError;
use etchd_platform::io::SetupError;
use etchd_platform::log::{FATAL, REJECTION};
use etchd_platform::net::reason;
use etchd_platform::os::signals::StopSignal;
use etchd_platform::reactor::pick::ReactorKind;
use etchd_sequencer::boot::{BootError, Conflict};
use etchd_stdx::limits::shard::RESERVED_DESCRIPTORS;

/// etcd's message for any startup failure.
const FAILED: &str = "discovery failed";
/// etcd's message for an open file limit that leaves no descriptors for clients.
const FEW_DESCRIPTORS: &str = "file descriptor limit of etcd process is too low; please set higher";

/// The flags that set where clients reach a member.
pub const CLIENT_ADDRESS: &str = "--listen-client-urls and --advertise-client-urls";
/// The flag that sets where other members reach it.
pub const PEER_ADDRESS: &str = "--listen-peer-urls";

pub use etchd_sequencer::boot::{CORRUPTION_ADVICE, WRONG_LIST_ADVICE};

/// Why a running server has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The server stopped by itself, for example after it was removed from its cluster.
    Finished,
    /// A signal requested the stop. The process must terminate with the same signal.
    Signal(StopSignal),
    /// A write failed, or a file is corrupt. Nothing was acknowledged after that, and the exit code is 74.
    DiskFailed {
        /// What happened, and to which object.
        what: String,
        /// What the operator can do.
        advice: String,
    },
    /// The server could not continue.
    Failed {
        /// What happened, and to which object.
        what: String,
        /// What the operator can do.
        advice: String,
    },
}

/// Why a server did not start. This is logged once, when the program ends.
#[derive(Debug)]
pub enum StartError {
    /// There is no data yet, and `ClusterConfig::bootstrap` has no identity for a new member.
    Bootstrap(ConfigError),
    /// Another process uses the address, even after some seconds of retries.
    AddressInUse {
        /// The address, as in `127.0.0.1:2379`.
        address: String,
        /// The flags that set the address.
        flags: &'static str,
    },
    /// The address can't be bound for another reason.
    Address {
        /// The address, as in `127.0.0.1:2379`.
        address: String,
        /// The flags that set the address.
        flags: &'static str,
        /// The kernel's reason.
        error: io::Error,
    },
    /// A file of the data directory can't be used.
    Data {
        /// The operation that failed, as a verb in the present tense: `create`, `lock`, `read`.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The kernel's reason.
        error: io::Error,
    },
    /// The open file limit leaves no descriptors for clients.
    FewDescriptors {
        /// The limit, after it was raised as far as allowed.
        limit: u64,
        /// The descriptors that the server keeps for itself.
        reserved: u64,
    },
    /// A reactor of this kind can't be set up.
    SetUp(ReactorKind, SetupError),
    /// Starting would lock peers or clients out, or endanger the cluster's data. Nothing was changed, so this is
    /// never logged as fatal.
    Preflight {
        /// The cause.
        what: String,
        /// What the operator can do.
        advice: String,
    },
    /// The WAL or the checkpoint is corrupt. The text says where.
    Corrupt(String),
    /// Any other reason, as a text.
    Other {
        /// What happened, and to which object.
        what: String,
        /// What the operator can do.
        advice: String,
    },
}

impl StartError {
    /// Returns what the operator can do.
    pub fn advice(&self) -> String {
        match self {
            StartError::Bootstrap(_) => "correct the flags named in the error".to_owned(),
            StartError::AddressInUse { flags, .. } => {
                format!(
                    "stop the process that is listening on that address, or choose another address with {flags}"
                )
            }
            StartError::Address { flags, .. } => {
                format!("choose a local address with {flags}; ports below 1024 require privileges")
            }
            StartError::Data { error, .. } if error.kind() == io::ErrorKind::PermissionDenied => {
                "give this user access to that path, or choose another directory with --data-dir".to_owned()
            }
            StartError::Data { error, .. } if error.kind() == io::ErrorKind::StorageFull => {
                "free space on that disk, or choose another directory with --data-dir".to_owned()
            }
            // With another directory, the server would begin with an empty cluster.
            StartError::Data { doing, .. } if doing.starts_with("read") => CORRUPTION_ADVICE.to_owned(),
            StartError::Data { .. } => {
                "check the disk, or choose another directory with --data-dir".to_owned()
            }
            StartError::FewDescriptors { reserved, .. } => format!(
                "raise the soft and hard open file limits (ulimit -n, systemd: LimitNOFILE, Docker: --ulimit \
                 nofile){}: the server reserves {reserved} file descriptors, and each client connection needs one more",
                if *reserved > RESERVED_DESCRIPTORS { ", or lower --shards" } else { "" }
            ),
            StartError::SetUp(ReactorKind::Uring, _) => {
                "follow the advice in the error; without --io=uring, or with --io=epoll, etchd uses epoll"
                    .to_owned()
            }
            StartError::SetUp(ReactorKind::Epoll, _) => {
                "follow the advice in the error, or lower --shards, because each shard needs its own queues"
                    .to_owned()
            }
            StartError::Corrupt(_) => CORRUPTION_ADVICE.to_owned(),
            StartError::Preflight { advice, .. } | StartError::Other { advice, .. } => advice.clone(),
        }
    }

    /// Logs the error, with etcd's specific message if there is one and otherwise with its generic one. Some scripts
    /// delete the data after a fatal line, so two cases use the non-fatal target [`REJECTION`] and the generic message:
    /// preflight errors, and any error except corruption if the directory `has_data`.
    pub fn log(&self, has_data: bool) {
        if has_data && !matches!(self, StartError::Corrupt(_)) || matches!(self, StartError::Preflight { .. })
        {
            return tracing::error!(target: REJECTION, error = %self, what_to_do = %self.advice(), "{FAILED}");
        }
        if let StartError::FewDescriptors { limit, reserved } = self {
            return tracing::error!(
                target: FATAL,
                limit,
                recommended_limit = reserved,
                what_to_do = %self.advice(),
                "{FEW_DESCRIPTORS}"
            );
        }
        tracing::error!(target: FATAL, error = %self, what_to_do = %self.advice(), "{FAILED}");
    }
}

impl From<Conflict> for StartError {
    fn from(conflict: Conflict) -> StartError {
        StartError::Preflight { what: conflict.to_string(), advice: conflict.advice() }
    }
}

impl From<BootError> for StartError {
    fn from(error: BootError) -> StartError {
        StartError::Preflight { what: error.to_string(), advice: error.advice() }
    }
}

impl From<OpenError> for StartError {
    fn from(error: OpenError) -> StartError {
        match error {
            OpenError::Conflict(conflict) => conflict.into(),
            OpenError::NotTakenOver(_) => StartError::Preflight {
                what: error.to_string(),
                advice: "start again to take it over".to_owned(),
            },
            OpenError::Disk(error) => data_error(error),
        }
    }
}

/// The error for the operator if a file or directory can't be used.
pub fn data_error(error: DiskError) -> StartError {
    match error {
        DiskError::Locked { .. } => StartError::Other {
            what: error.to_string(),
            advice: "stop the process that holds the lock, or choose another --data-dir".to_owned(),
        },
        DiskError::Failed { action, path, error } => StartError::Data { doing: action, path, error },
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Bootstrap(error) => error.fmt(formatter),
            StartError::AddressInUse { address, .. } => {
                write!(formatter, "listen tcp {address}: bind: address already in use")
            }
            StartError::Address { address, error, .. } => {
                write!(formatter, "listen tcp {address}: bind: {}", reason(error))
            }
            StartError::Data { doing, path, error } => {
                write!(formatter, "cannot {doing} {}: {}", path.display(), reason(error))
            }
            StartError::FewDescriptors { limit, reserved } => {
                write!(
                    formatter,
                    "{FEW_DESCRIPTORS}: the limit is {limit}, but more than {reserved} is recommended"
                )
            }
            StartError::SetUp(_, error) => error.fmt(formatter),
            StartError::Corrupt(what)
            | StartError::Preflight { what, .. }
            | StartError::Other { what, .. } => formatter.write_str(what),
        }
    }
}

impl std::error::Error for StartError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            StartError::Bootstrap(error) => Some(error),
            StartError::Address { error, .. } | StartError::Data { error, .. } => Some(error),
            StartError::SetUp(_, error) => Some(error),
            StartError::AddressInUse { .. }
            | StartError::FewDescriptors { .. }
            | StartError::Corrupt(_)
            | StartError::Preflight { .. }
            | StartError::Other { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts() {
        let busy = StartError::AddressInUse { address: "127.0.0.1:34900".to_owned(), flags: PEER_ADDRESS };
        assert_eq!(busy.to_string(), "listen tcp 127.0.0.1:34900: bind: address already in use");
        assert!(busy.advice().ends_with("--listen-peer-urls"), "{}", busy.advice());
        let denied = StartError::Data {
            doing: "create",
            path: PathBuf::from("/data"),
            error: io::Error::from_raw_os_error(libc::EACCES),
        };
        assert_eq!(denied.to_string(), "cannot create /data: permission denied");
        assert!(denied.advice().starts_with("give this user access"));
        let few = StartError::FewDescriptors { limit: 64, reserved: RESERVED_DESCRIPTORS };
        assert!(few.to_string().starts_with(FEW_DESCRIPTORS) && few.advice().contains("ulimit -n"), "{few}");
        let full = |kind| {
            let error = io::Error::from_raw_os_error(libc::EMFILE);
            StartError::SetUp(kind, SetupError::of_step("set up its queues", error)).advice()
        };
        assert!(full(ReactorKind::Uring).contains("uses epoll"));
        assert!(!full(ReactorKind::Epoll).contains("epoll") && full(ReactorKind::Epoll).contains("--shards"));
    }
}
