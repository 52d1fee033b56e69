//! Keeps the connection's window open while complete calls wait for the application.
//!
//! Waiting messages hold the window, which limits their memory. But a closed window also stops the client's
//! lease keepalives. The application can therefore have the window extended, up to a limit. Meanwhile no long
//! message is admitted, so only short ones can reach that limit.

use super::RpcSession;
use crate::wire::h2::account::MemoryPressure;
use etchd_stdx::limits::http2::{CONNECTION_WINDOW_BYTES, EXTRA_WINDOW_BYTES_MAX};

/// Waiting messages may hold this much of the window before anything is done about it.
const HELD_BYTES_MAX: usize = CONNECTION_WINDOW_BYTES as usize / 2;
/// How many events may be scanned per ended stream, which keeps the total scan time linear.
const SEARCHED_EVENTS_PER_STREAM: usize = 16;

/// The share of the connection's window that waiting events account for.
#[derive(Debug, Default)]
pub(super) struct WindowBacklog {
    bytes: usize,
    /// The part of `bytes` that was already returned to the client.
    extension: usize,
}

impl WindowBacklog {
    /// Counts the window `bytes` that a newly queued event withholds from the client.
    #[inline]
    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// True while the client has extra window from `extend_window` that is not yet repaid.
    pub(super) fn is_window_extended(&self) -> bool {
        self.extension > 0
    }
}

impl RpcSession {
    /// Grants the client extra connection window for the bytes of queued events beyond `HELD_BYTES_MAX`, up to
    /// `EXTRA_WINDOW_BYTES_MAX`. Does nothing under memory pressure.
    pub(crate) fn extend_window(&mut self) {
        let WindowBacklog { bytes, extension } = &mut self.backlog;
        let wanted = bytes.saturating_sub(HELD_BYTES_MAX).min(EXTRA_WINDOW_BYTES_MAX);
        if wanted > *extension
            && self.connection.pressure == MemoryPressure::default()
            && !self.connection.is_closed()
        {
            self.connection.credit((wanted - std::mem::replace(extension, wanted)) as i64);
        }
    }

    /// Returns the `bytes` of dequeued events to the connection window, after first repaying what `extend_window`
    /// granted. Repaying may let waiting long messages be admitted.
    #[inline]
    pub(super) fn release_window(&mut self, bytes: usize) {
        let repaid = self.backlog.extension.min(bytes);
        self.backlog.bytes -= bytes;
        self.backlog.extension -= repaid;
        self.connection.credit((bytes - repaid) as i64);
        if repaid > 0 {
            self.admit_long_messages();
        }
    }

    /// True if queued events hold over half of the connection window, and enough streams have ended to make a scan for
    /// their events worthwhile.
    pub(super) fn may_reclaim_window(&self) -> bool {
        self.backlog.bytes > HELD_BYTES_MAX
            && self.events.len() + self.held_calls.len() <= self.ended_streams * SEARCHED_EVENTS_PER_STREAM
    }
}
