//! The slow-request log: the slowest request of each second (`--warning-unary-request-duration`).
//!
//! Always true: a report has no value, password or token. Nothing is allocated for a fast request.

use std::sync::Arc;
use std::time::Duration;

use super::access_log::logged_key;
use crate::front::calls::CallOrigin;
use crate::front::connections::connection::ClientConnection;
use etchd_state::api::rpcs::{Rpc, SchedulingClass, StreamingKind};
use etchd_stdx::limits::usage::NAME_BYTES_MAX;
use etchd_stdx::time::Monotonic;

/// The shortest time between two reports of slow requests. Under overload all requests are slow, and a line
/// for each would add to the load.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The slowest request since the last report, and the number of other slow ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowRequests {
    /// The method that was called.
    pub rpc: Rpc,
    /// How long the request took.
    pub took: Duration,
    /// The client's address, unless it uses a Unix socket.
    pub address: Option<Arc<str>>,
    /// The request's user, truncated. `None` also if its connection has switched to another user since.
    pub user: Option<Vec<u8>>,
    /// The first key of the request, or only its prefix.
    pub key: Option<Vec<u8>>,
    /// The size of the request message.
    pub request_bytes: u32,
    /// The size of the response message, or 0 if the request failed.
    pub response_bytes: usize,
    /// Number of the other slow requests.
    pub others: u64,
}

/// The slow requests of one shard.
pub(crate) struct SlowLog {
    /// Requests that take longer are reported.
    pub threshold: Duration,
    /// Whether a report has the key, and not only its prefix (`--access-log-keys`).
    pub has_whole_keys: bool,
    slowest: Option<SlowRequests>,
    reported_at: Option<Monotonic>,
}

impl SlowLog {
    pub(crate) fn new() -> SlowLog {
        SlowLog { threshold: Duration::MAX, has_whole_keys: false, slowest: None, reported_at: None }
    }

    /// Records a request that exceeded the threshold. Returns true if it is now the slowest. Streams and lock waits
    /// are ignored.
    #[cold]
    pub(crate) fn record(
        &mut self,
        origin: &CallOrigin,
        from: &ClientConnection,
        took: Duration,
        response_bytes: usize,
    ) -> bool {
        // Streams and lock waits last for as long as their clients like.
        if origin.rpc.row().class == SchedulingClass::Contest || origin.rpc.row().kind != StreamingKind::Unary
        {
            return false;
        }
        if let Some(slowest) = self.slowest.as_mut().filter(|slowest| slowest.took >= took) {
            slowest.others += 1;
            return false;
        }
        // A proxy's connection carries the requests of several users, and remembers only the latest.
        let user = from.user.as_ref().filter(|_| origin.has_user && origin.client == from.client);
        let login = from
            .login
            .as_deref()
            .filter(|(stream, _)| origin.rpc == Rpc::Authenticate && *stream == origin.stream);
        let user = login.map(|(_, name)| name).or(user);
        self.slowest = Some(SlowRequests {
            rpc: origin.rpc,
            took,
            address: from.peer.address.clone(),
            user: user.map(|name| name.bytes().take(NAME_BYTES_MAX).collect()),
            key: None,
            request_bytes: origin.request_bytes,
            response_bytes,
            others: self.slowest.as_ref().map_or(0, |slowest| slowest.others + 1),
        });
        true
    }

    /// Adds the first key of the slowest request.
    pub(crate) fn set_key(&mut self, key: &[u8]) {
        if let Some(slowest) = &mut self.slowest {
            slowest.key = Some(logged_key(key, self.has_whole_keys));
        }
    }

    /// Takes the report of slow requests, if there were any and the last report is at least a second old.
    pub(crate) fn poll(&mut self, now: Monotonic) -> Option<SlowRequests> {
        if self.slowest.is_none() || self.reported_at.is_some_and(|at| now.since(at) < REPORT_INTERVAL) {
            return None;
        }
        self.reported_at = Some(now);
        self.slowest.take()
    }
}
