//! Rate limits for what is cheap for a peer to send: frames without effect, resets, late frames, WINDOW_UPDATEs
//! and keepalive PINGs.

use std::time::Duration;

use etchd_stdx::limits::http2::{
    LATE_FRAMES_MAX, LATE_FRAMES_PER_STREAM, RESET_FREE_MILLISECONDS, RETURNED_BYTES_PER_UPDATE,
};
use etchd_stdx::time::Monotonic;

/// A token bucket. It refills with time and with useful work, so it runs out only under abuse.
#[derive(Debug)]
pub struct TokenBucket {
    tokens: u32,
    tokens_max: u32,
    per_second: u32,
    refilled_at: Monotonic,
}

impl TokenBucket {
    /// A full bucket.
    pub fn new(tokens_max: u32, per_second: u32, now: Monotonic) -> TokenBucket {
        TokenBucket { tokens: tokens_max, tokens_max, per_second, refilled_at: now }
    }

    /// Takes a token. False if there is none.
    #[must_use]
    pub fn take(&mut self, now: Monotonic) -> bool {
        self.refill(now);
        let taken = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        taken
    }

    /// Refunds tokens for useful work.
    pub fn refund(&mut self, tokens: u32) {
        self.tokens = self.tokens.saturating_add(tokens).min(self.tokens_max);
    }

    /// The number of tokens that are missing from a full bucket.
    pub fn missing_tokens(&mut self, now: Monotonic) -> u32 {
        self.refill(now);
        self.tokens_max - self.tokens
    }

    /// When the bucket will have refilled to within `missing` tokens of full, if none are taken or earned meanwhile.
    pub fn refill_time(&self, missing: u32) -> Monotonic {
        let due = (self.tokens_max - self.tokens).saturating_sub(missing);
        self.refilled_at + self.time_per_token() * due
    }

    /// The time that it takes to refill one token.
    fn time_per_token(&self) -> Duration {
        Duration::from_nanos(1_000_000_000 / u64::from(self.per_second))
    }

    /// Adds the tokens that have accrued since the last refill.
    fn refill(&mut self, now: Monotonic) {
        if now <= self.refilled_at {
            return;
        }
        let elapsed = now.since(self.refilled_at);
        let per_token = self.time_per_token();
        let earned = u32::try_from(elapsed.as_nanos() / per_token.as_nanos()).unwrap_or(u32::MAX);
        // Carry a fractional token over, unless the bucket is full.
        if earned >= self.tokens_max - self.tokens {
            self.tokens = self.tokens_max;
            self.refilled_at = now;
        } else {
            self.tokens += earned;
            self.refilled_at = self.refilled_at + per_token * earned;
        }
    }
}

/// Exempts resets of streams that have been open for a while. Stream ids increase with time, so no per-stream
/// timestamp is needed.
#[derive(Debug, Default)]
pub struct ResetExemption {
    /// Streams up to this id are old enough.
    old_up_to: u32,
    /// Streams up to this id were open at `marked_at`.
    marked: u32,
    marked_at: Monotonic,
}

impl ResetExemption {
    /// Updates which streams are old enough to be reset without counting against the rate limit. Input has arrived at
    /// `now`, the previous input at `before`, and `stream_last` is the highest stream id opened by then.
    #[inline]
    pub fn note_input(&mut self, now: Monotonic, before: Monotonic, stream_last: u32) {
        let age = Duration::from_millis(RESET_FREE_MILLISECONDS);
        if self.marked_at + age <= now {
            // If the previous input is old enough, so are all streams. Otherwise only those of the last mark are.
            self.old_up_to = if before + age <= now { stream_last } else { self.marked };
            self.marked = stream_last;
            self.marked_at = now;
        }
    }

    /// True if the stream is known to have been open for `RESET_FREE_MILLISECONDS`.
    pub fn is_old_enough(&self, stream: u32) -> bool {
        stream <= self.old_up_to
    }
}

/// Exempts frames that the client sent before it could know that we had ended their stream. Each stream that we
/// end allows a few such frames, up to a total limit.
#[derive(Debug, Default)]
pub struct LateFrames {
    expected: u32,
}

impl LateFrames {
    /// Raises the allowance for late frames, because we ended a stream on which the client may still be sending.
    pub fn stream_ended(&mut self) {
        self.expected = (self.expected + LATE_FRAMES_PER_STREAM).min(LATE_FRAMES_MAX);
    }

    /// Uses up the allowance for one frame on a closed stream. Returns false if none is left.
    #[must_use]
    pub fn admit(&mut self) -> bool {
        let admitted = self.expected > 0;
        self.expected = self.expected.saturating_sub(1);
        admitted
    }
}

/// Exempts WINDOW_UPDATEs that return window for data we sent. Some clients send one update per message when their
/// application reads it, even if many messages arrived in one frame long ago.
#[derive(Debug, Default)]
pub struct WindowExemption {
    /// Bytes sent that no update has been charged against yet.
    bytes: u64,
}

impl WindowExemption {
    /// Records `bytes` of sent DATA, which entitle the client to WINDOW_UPDATEs outside the rate limit.
    pub fn note_data_sent(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    /// Returns true if enough DATA was sent to exempt one more WINDOW_UPDATE from the rate limit, and deducts it.
    #[must_use]
    pub fn admit(&mut self) -> bool {
        let left = self.bytes.checked_sub(RETURNED_BYTES_PER_UPDATE);
        self.bytes = left.unwrap_or(self.bytes);
        left.is_some()
    }
}

/// The rules for a client's PINGs.
#[derive(Clone, Copy, Debug)]
pub struct PingPolicy {
    /// The minimum time between two PINGs, `--grpc-keepalive-min-time`. It also applies while no stream is open,
    /// where etcd requires two hours.
    pub interval_min: Duration,
}

/// The number of PINGs that may come too early before the connection is closed.
const STRIKES_MAX: u32 = 2;

/// Counts PINGs that arrive too early, as grpc-go does. The count resets when the server sends HEADERS or DATA.
#[derive(Debug, Default)]
pub struct PingGuard {
    strikes: u32,
    last: Option<Monotonic>,
    responded_since: bool,
}

impl PingGuard {
    /// The number of PINGs so far that came too early.
    #[cfg(test)]
    pub(super) fn strikes(&self) -> u32 {
        self.strikes
    }

    /// Records that HEADERS or DATA were sent, so that the next PING resets the count of early PINGs.
    pub fn note_response_sent(&mut self) {
        self.responded_since = true;
    }

    /// Counts a PING that is not an acknowledgement. False if too many arrived too early.
    #[must_use]
    pub fn admit(&mut self, now: Monotonic, policy: &PingPolicy) -> bool {
        let previous = self.last.replace(now);
        if std::mem::take(&mut self.responded_since) {
            self.strikes = 0;
            return true;
        }
        if previous.is_some_and(|previous| previous + policy.interval_min > now) {
            self.strikes += 1;
        }
        self.strikes <= STRIKES_MAX
    }
}
