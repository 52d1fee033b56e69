//! Checker C35: a running member does not take a stream or a watch away from a client that could not recover.
//!
//! Many clients never reconnect, so a member may end a watch or keepalive stream only where etcd would, where
//! no permitted watch is left on it, or where the client has stopped reading. A compaction must not cancel a
//! watcher that keeps reading. C4 checks that the watches which stay open get every event.

use std::collections::BTreeSet;

use super::{SECOND, TestedFeature, World};
use crate::history::{ResponseKind, SimTime};
use etchd_state::api::status;
use etchd_stdx::limits::pinned::WATCH_STALL_SECONDS;

/// A client that got nothing for this long may have seemed stalled to its member, which sees it with a delay.
pub(super) const PAUSE_MIN: SimTime = WATCH_STALL_SECONDS * SECOND / 2;

/// The streams and watches that members have ended. They are checked after the run, because some justifications
/// become known only later.
#[derive(Default)]
pub(super) struct EndedStreams {
    ends: Vec<StreamEnd>,
    /// Watches that a compaction cancelled although their client was reading.
    overtaken: Vec<usize>,
    cleaning_awaited_at: SimTime,
    /// The lives of members that were asked to stop.
    pub(super) stopped_lives: BTreeSet<usize>,
}

struct StreamEnd {
    client: usize,
    life: usize,
    cause: StreamEndCause,
    /// The stream's open watches, or `None` for a keepalive stream.
    watches: Option<Vec<usize>>,
}

/// How a member has ended a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StreamEndCause {
    /// With this status message.
    Status(String),
    Reset,
    ConnectionClosed,
}

impl World {
    /// Records that the member has ended those of a client's watch and keepalive streams that `which` accepts.
    pub(super) fn record_stream_ends(
        &mut self,
        id: usize,
        cause: &StreamEndCause,
        which: impl Fn(u32) -> bool,
    ) {
        let client = &self.clients[id];
        let Some(life) = client.link.map(|link| self.network.life(link)) else { return };
        let is_open = |watch: &usize| {
            let watch = &self.history.watches[*watch];
            watch.created.is_some() && !watch.cancel_requested
        };
        let watches = client.watches.values().copied().filter(is_open).collect();
        for (stream, watches) in [(client.watch_stream, Some(watches)), (client.keepalive_stream, None)] {
            if stream.is_some_and(&which) {
                self.streams.ends.push(StreamEnd { client: id, life, cause: cause.clone(), watches });
            }
        }
    }

    /// Records for C35 that a compaction has cancelled watch `number`, although its start revision existed when it was
    /// created. Not recorded if client `id` had stalled until the compaction or later, which would justify it.
    pub(super) fn record_watch_compacted(&mut self, id: usize, number: usize) {
        let watch = &self.history.watches[number];
        let last_event = watch.responses.iter().rev().find_map(|response| match &response.what {
            ResponseKind::Events { events, .. } => Some(events.last()?.kv.mod_revision),
            _ => None,
        });
        let reached = last_event.unwrap_or(watch.request.start_revision);
        let compaction = self.truth.seen.iter().find(|seen| seen.compact_revision > reached);
        let excused_until = self.clients[id].paused_until.max(self.streams.cleaning_awaited_at);
        if compaction.is_some_and(|compaction| excused_until < compaction.at) {
            self.streams.overtaken.push(number);
        }
    }

    /// Notes that a physical compaction or a defragmentation is waiting. It cancels a watcher after one second without
    /// progress, which the network alone can cause.
    pub(super) fn record_awaited_cleaning(&mut self) {
        self.streams.cleaning_awaited_at = self.now;
    }

    /// Runs checker C35 at the end of a run.
    pub(super) fn check_streams(&mut self) {
        for end in std::mem::take(&mut self.streams.ends) {
            if !self.is_justified_stream_end(&end) {
                let StreamEnd { client, cause, watches, .. } = end;
                let stream = watches.map_or("keepalives".to_owned(), |open| format!("the watches {open:?}"));
                self.violation("C35", format!("client {client} lost its stream with {stream}: {cause:?}"));
            }
        }
        // Compacted data is released when its space is needed, and a snapshot does not contain it.
        let lacked_space = self.plan.limits.is_some() || self.counts.no_space > 0 || self.had_alarm();
        if let Some(watch) =
            self.streams.overtaken.first().filter(|_| !lacked_space && self.counts.restored == 0)
        {
            self.violation("C35", format!("a compaction cancelled watch {watch}, whose client kept reading"));
        }
    }

    /// True if any member has had an alarm during the run.
    fn had_alarm(&self) -> bool {
        self.truth.states.iter().any(|state| !state.alarms.is_empty())
    }

    /// True if the member had a legitimate reason to end the stream in this way.
    fn is_justified_stream_end(&self, end: &StreamEnd) -> bool {
        let is = |status: &status::Status| matches!(&end.cause, StreamEndCause::Status(text) if *text == status.message);
        let has_lost_member = self.streams.stopped_lives.contains(&end.life) || self.counts.changes > 0;
        if is(&status::STOPPED) || end.cause == StreamEndCause::ConnectionClosed {
            // etcd also closes a connection whose pings get no response.
            return has_lost_member
                || end.cause == StreamEndCause::ConnectionClosed && self.plan.keepalive_idle > 0;
        }
        // etcd exits when its disk or memory is full, and its learners serve no streams.
        if is(&status::NOT_HERE) {
            let may_be_full = self.counts.no_space > 0 || self.plan.limits.is_some();
            return may_be_full || has_lost_member || self.plan.operation == TestedFeature::LearnersServe;
        }
        // On a full disk, a member aborts unread responses that keep deleted files open.
        if end.cause == StreamEndCause::Reset && self.counts.no_space > 0 && self.plan.memory_budget.is_some()
        {
            return true;
        }
        if is(&status::NOT_SUPPORTED_FOR_LEARNER) {
            return true;
        }
        let Some(watches) = &end.watches else {
            // etcd ends the stream when a renewal does not reach the leader in time.
            return [status::NO_LEADER, status::TIMEOUT].iter().any(is);
        };
        let guest = self.truth.guest.as_ref().filter(|guest| guest.client == end.client);
        let was_denied =
            |watch: &usize| guest.is_some_and(|guest| guest.was_denied(&self.history.watches[*watch]));
        is(&status::WATCH_STREAM_ENDED) && watches.iter().all(was_denied)
    }
}
