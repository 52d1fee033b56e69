//! The access log: what individual requests did, and where their time went (`--access-log-sample`).
//!
//! Always true: a line has no value, password or token. It is complete once its response has been sent, or its
//! connection has closed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::front::calls::CallOrigin;
use crate::front::connections::connection::ClientConnection;
use etchd_protocol::session::StreamId;
use etchd_sequencer::node::{AccessLogSettings, StageTimes};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Code;
use etchd_state::usage::prefixes;
use etchd_stdx::limits::usage::{LEVELS_MAX, LOGGED_KEY_BYTES_MAX};
use etchd_stdx::prng::Prng;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// One request. Its times add up to its whole duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessLine {
    /// The name of the client.
    pub client: Arc<[u8]>,
    /// The request's user, if any.
    pub user: Option<Arc<str>>,
    /// The method that was called.
    pub rpc: Rpc,
    /// The first key of the request, or only its prefix.
    pub key: Option<Vec<u8>>,
    /// The revision that the request created, or else the newest one when it ran.
    pub revision: Revision,
    /// The status with which it ended.
    pub code: Code,
    /// The total size of the request messages.
    pub request_bytes: u64,
    /// The total size of the response messages.
    pub response_bytes: u64,
    /// The time queued behind other requests, including a WAL write that was already in flight.
    pub waiting: Duration,
    /// The time of the WAL write.
    pub disk: Duration,
    /// The additional time spent waiting for a quorum, or for ReadIndex.
    pub quorum: Duration,
    /// The time for applying or reading.
    pub applying: Duration,
    /// The time until the kernel had accepted the whole response.
    pub sending: Duration,
}

/// A request whose line is not complete.
pub(crate) struct OpenLine {
    line: AccessLine,
    has_whole_key: bool,
    /// The time up to which the line's times account for the request.
    until: Monotonic,
    has_ended: bool,
}

/// Advances `until` to `time`, and returns the elapsed time.
fn advance(until: &mut Monotonic, time: Monotonic) -> Duration {
    time.since(std::mem::replace(until, time.max(*until)))
}

/// The part of a key that may be logged: the truncated key if `is_whole` (`--access-log-keys`), and otherwise only
/// its prefix.
pub(super) fn logged_key(key: &[u8], is_whole: bool) -> Vec<u8> {
    let whole = &key[..key.len().min(LOGGED_KEY_BYTES_MAX)];
    if is_whole { whole } else { prefixes::longest(key, LEVELS_MAX) }.to_vec()
}

impl OpenLine {
    /// Records that the request, or a message on its stream, starts to run.
    pub(crate) fn record_start(&mut self, key: Option<&[u8]>, revision: Revision, now: Monotonic) {
        if let Some(key) = key
            && self.line.key.is_none()
        {
            self.line.key = Some(logged_key(key, self.has_whole_key));
        }
        // Only the first run ends the wait, and fixes the revision.
        if self.line.revision == 0 {
            self.line.waiting += advance(&mut self.until, now);
            self.line.revision = revision;
        }
    }

    /// Records that ReadIndex has completed.
    pub(crate) fn record_read_index(&mut self, now: Monotonic) {
        self.line.quorum += advance(&mut self.until, now);
    }

    /// Records the stage times of the request's applied Raft entry, and the revision that it created, if any.
    pub(crate) fn applied(&mut self, stages: &StageTimes, revision: Option<Revision>) {
        self.line.waiting += advance(&mut self.until, stages.write_began);
        self.line.disk += advance(&mut self.until, stages.durable);
        self.line.quorum += advance(&mut self.until, stages.committed);
        self.line.revision = revision.unwrap_or(self.line.revision);
    }

    /// Counts a message from the client.
    pub(crate) fn received(&mut self, bytes: usize) {
        self.line.request_bytes += bytes as u64;
    }

    /// Counts a message to the client, or a part of one.
    pub(crate) fn note_response(&mut self, bytes: usize) {
        self.line.response_bytes += bytes as u64;
    }

    /// Records the status code, and that the whole response was passed to the session. Later calls have no effect.
    pub(crate) fn ended(&mut self, code: Code, now: Monotonic) {
        if !std::mem::replace(&mut self.has_ended, true) {
            self.line.code = code;
            self.line.applying = advance(&mut self.until, now);
        }
    }
}

/// The requests of a shard that are logged.
pub(crate) struct AccessLog {
    open: BTreeMap<(SlabKey, StreamId), OpenLine>,
    prng: Prng,
    /// The lines that the event loop has not collected yet.
    pub lines: Vec<AccessLine>,
}

impl AccessLog {
    pub(crate) fn new(seed: u64) -> AccessLog {
        AccessLog { open: BTreeMap::new(), prng: Prng::new(seed), lines: Vec::new() }
    }

    /// Starts the line for a request whose message has `bytes` bytes, if it is sampled.
    pub(crate) fn begin(
        &mut self,
        settings: AccessLogSettings,
        origin: &CallOrigin,
        from: &ClientConnection,
        user: Option<&Arc<str>>,
        bytes: usize,
    ) {
        if !self.prng.chance(1, settings.one_in) {
            return;
        }
        let line = AccessLine {
            client: Arc::clone(from.memory.client().name()),
            user: user.cloned(),
            rpc: origin.rpc,
            key: None,
            revision: 0,
            code: Code::Canceled,
            request_bytes: bytes as u64,
            response_bytes: 0,
            waiting: origin.begun.since(from.received_at),
            disk: Duration::ZERO,
            quorum: Duration::ZERO,
            applying: Duration::ZERO,
            sending: Duration::ZERO,
        };
        let open =
            OpenLine { line, has_whole_key: settings.has_whole_keys, until: origin.begun, has_ended: false };
        let earlier = self.open.insert((origin.connection, origin.stream), open);
        self.lines.extend(earlier.map(|open| open.line));
    }

    /// The unfinished log line of a request, or `None` if the request is not sampled.
    #[inline]
    pub(crate) fn of(&mut self, origin: &CallOrigin) -> Option<&mut OpenLine> {
        if self.open.is_empty() { None } else { self.open.get_mut(&(origin.connection, origin.stream)) }
    }

    /// Queues the connection's lines for output if their responses have been sent, or all of them if the connection has
    /// closed (`is_gone`).
    #[inline]
    pub(crate) fn complete(&mut self, connection: &mut ClientConnection, is_gone: bool, now: Monotonic) {
        if self.open.is_empty() {
            return;
        }
        let all = (connection.key, StreamId(0))..=(connection.key, StreamId(u32::MAX));
        let mut is_complete =
            |stream, open: &OpenLine| is_gone || open.has_ended && connection.session.has_sent(stream);
        let complete: Vec<_> = self
            .open
            .range(all)
            .filter(|(key, open)| is_complete(key.1, open))
            .map(|(key, _)| *key)
            .collect();
        for key in complete {
            let mut open = self.open.remove(&key).expect("it was just found");
            open.ended(Code::Canceled, now);
            open.line.sending = advance(&mut open.until, now);
            self.lines.push(open.line);
        }
    }
}
