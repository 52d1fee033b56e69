//! Warns about peer URLs that stay unreachable, with the DNS, TCP or TLS error.

use std::collections::BTreeMap;
use std::time::Duration;

use etchd_consensus::cluster::Member;
use etchd_consensus::peers::ConnectionId;
use etchd_stdx::time::Monotonic;

/// How long a URL fails before the first warning. This exceeds the probe interval, so that a healthy peer
/// responds in between, and it keeps quick restarts out of the log.
const GRACE: Duration = Duration::from_secs(6);
/// The minimum time between two warnings about one URL.
const INTERVAL: Duration = Duration::from_secs(10);

/// The outcomes of outgoing peer connections. Only a response counts as success, because a peer can reject a
/// certificate after the handshake.
#[derive(Default)]
pub(super) struct PeerReachability {
    /// The URLs of connections that have had no response yet.
    pending: BTreeMap<ConnectionId, String>,
    /// The members' URLs that have failed since their last response, with the time of the next warning.
    failing: BTreeMap<String, Monotonic>,
}

impl PeerReachability {
    /// Records a connection attempt, whose outcome is still unknown.
    pub(super) fn dialled(&mut self, connection: ConnectionId, url: String) {
        self.pending.insert(connection, url);
    }

    /// Records a response, which marks the connection's URL as reachable.
    pub(super) fn responded(&mut self, connection: ConnectionId) {
        if let Some(url) = self.pending.remove(&connection) {
            self.failing.remove(&url);
        }
    }

    /// Records the end of a connection, which is a failure unless it had a response. Only the first call for a
    /// connection counts. Logs a rate-limited warning if the URL keeps failing.
    pub(super) fn ended(
        &mut self,
        connection: ConnectionId,
        error: &str,
        members: &[Member],
        now: Monotonic,
    ) {
        let Some(url) = self.pending.remove(&connection) else { return };
        let owner = |url: &String| members.iter().find(|member| member.peer_urls.contains(url));
        self.failing.retain(|url, _| owner(url).is_some());
        if let Some(member) = owner(&url)
            && self.record_failure(&url, now)
        {
            tracing::warn!(
                remote_peer_id = %format_args!("{:x}", member.id),
                remote_peer_url = url,
                error,
                "prober detected unhealthy status"
            );
        }
    }

    /// Records a failure of the URL. Returns true if a warning is due: after [`GRACE`], and then once per [`INTERVAL`].
    fn record_failure(&mut self, url: &str, now: Monotonic) -> bool {
        let warn_at = self.failing.entry(url.to_owned()).or_insert(now + GRACE);
        let is_due = *warn_at <= now;
        if is_due {
            *warn_at = now + INTERVAL;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_delayed_and_rate_limited_until_a_response() {
        let mut state = PeerReachability::default();
        let warnings = |state: &mut PeerReachability, from: u64| {
            let is_due = |at: &u64| state.record_failure("a", Monotonic(0) + Duration::from_secs(*at));
            Vec::from_iter((from..from + 25).filter(is_due))
        };
        assert_eq!(warnings(&mut state, 0), [6, 16]);
        state.dialled(ConnectionId(1), "a".to_owned());
        state.responded(ConnectionId(1));
        assert_eq!(warnings(&mut state, 25), [31, 41]);
    }
}
