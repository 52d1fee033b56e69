//! Ends a stream whose client has ignored the cancellation of its last watch, and would wait for ever.
//!
//! The client first gets a grace period to cancel the watch or close the stream itself. If etcd's Go client sees
//! the end together with the cancellation, it opens a new stream with the same token and keeps it. In grpc-proxy,
//! the later watches of all users would then use the token of a deleted user.

use std::collections::VecDeque;
use std::time::Duration;

use super::StreamKey;
use super::registry::WatcherRegistry;
use super::stream::QueuedMessage;
use etchd_stdx::limits::watch::CANCEL_GRACE_SECONDS;
use etchd_stdx::time::Monotonic;

/// The streams whose last watch was cancelled recently. Some may be closed.
#[derive(Default)]
pub(super) struct EndingStreams {
    /// Streams that have no deadline yet, because `poll_message` is not given the time.
    added: Vec<StreamKey>,
    deadlines: VecDeque<(Monotonic, StreamKey)>,
}

impl EndingStreams {
    /// Records that the cancellation of a stream's last watch was sent. The stream ends after a grace period,
    /// unless its client reacts.
    pub(super) fn add(&mut self, key: StreamKey) {
        self.added.push(key);
    }

    /// When the first grace period ends. Time zero (immediately) if an added stream has no deadline yet.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        if self.added.is_empty() { self.deadlines.front().map(|(at, _)| *at) } else { Some(Monotonic(0)) }
    }

    /// Starts the grace period of newly added streams. Ends those whose period is over, if they still have no watch
    /// and their client has not acknowledged the cancellation with a cancel request.
    pub(super) fn handle_timeout(&mut self, registry: &mut WatcherRegistry, now: Monotonic) {
        let deadline = now + Duration::from_secs(CANCEL_GRACE_SECONDS);
        self.deadlines.extend(self.added.drain(..).map(|key| (deadline, key)));
        while let Some(&(_, key)) = self.deadlines.front().filter(|(at, _)| *at <= now) {
            self.deadlines.pop_front();
            if registry
                .streams
                .get(key.0)
                .is_some_and(|stream| stream.ids.is_empty() && !stream.lost.is_empty())
            {
                registry.push(key, QueuedMessage::End);
            }
        }
    }
}
