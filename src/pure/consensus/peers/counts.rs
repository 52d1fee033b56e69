//! Per-peer counters for the metrics.

use std::time::Duration;

use etchd_stdx::histogram::Histogram;

/// One peer's counters since this process started. They are kept when the peer is removed. All except `in_flight`
/// are monotonic.
#[derive(Clone, Debug)]
pub struct PeerCounts {
    /// Bytes sent to the member on connections for messages, snapshots and probes, with their HTTP framing
    /// but without TLS.
    pub sent_bytes: u64,
    /// Bytes received from the member, counted in the same way. For its POSTs to this member, only the messages
    /// count.
    pub received_bytes: u64,
    /// Messages and snapshots to the member that did not arrive.
    pub send_failures: u64,
    /// How often the connection from the member was lost.
    pub disconnections: u64,
    /// Round trip times of the probes, in seconds.
    pub round_trip_seconds: Histogram,
    /// Snapshots that were sent to the member.
    pub snapshots_sent: TransferCounts,
    /// Snapshots that were received from the member.
    pub snapshots_received: TransferCounts,
}

/// Counters of the snapshots in one direction.
#[derive(Clone, Debug)]
pub struct TransferCounts {
    /// Transfers in progress.
    pub in_flight: u64,
    /// Snapshots that arrived.
    pub done: u64,
    /// Transfers that either side aborted.
    pub failed: u64,
    /// Durations of the snapshots that arrived, in seconds.
    pub seconds: Histogram,
}

impl Default for PeerCounts {
    fn default() -> PeerCounts {
        PeerCounts {
            sent_bytes: 0,
            received_bytes: 0,
            send_failures: 0,
            disconnections: 0,
            // 0.1 ms to 3.3 s, as in etcd.
            round_trip_seconds: Histogram::doubling(0.0001, 16),
            snapshots_sent: TransferCounts::default(),
            snapshots_received: TransferCounts::default(),
        }
    }
}

impl Default for TransferCounts {
    fn default() -> TransferCounts {
        // 0.1 s to 51.2 s, as in etcd.
        TransferCounts { in_flight: 0, done: 0, failed: 0, seconds: Histogram::doubling(0.1, 10) }
    }
}

impl TransferCounts {
    pub(super) fn begin(&mut self) {
        self.in_flight += 1;
    }

    /// Counts the end of a transfer. `took` is `None` if the snapshot did not arrive.
    pub(super) fn end(&mut self, took: Option<Duration>) {
        self.in_flight -= 1;
        match took {
            Some(took) => {
                self.done += 1;
                self.seconds.observe_duration(took);
            }
            None => self.failed += 1,
        }
    }
}
