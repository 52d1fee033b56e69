//! The thresholds of the memory policy. Decision 0030 explains their order.

/// A numerator and a denominator.
#[derive(Clone, Copy)]
pub(super) struct Fraction(u64, u64);

impl Fraction {
    /// This fraction of `bytes`. It divides first, so that `u64::MAX` does not overflow.
    #[inline]
    pub(super) const fn of(self, bytes: u64) -> u64 {
        bytes / self.1 * self.0
    }
}

// Reserves, in descending order: the fraction of the margin that an action must leave unused. A shortage
// begins when less than the whole margin is left.

/// Admitting a local request that adds data.
pub(super) const LOCAL_PUT_RESERVE: Fraction = Fraction(6, 8);
/// Admitting a forwarded request that adds data.
pub(super) const FORWARDED_PUT_RESERVE: Fraction = Fraction(5, 8);
/// Replaces [`APPEND_RESERVE`] during startup, when the measurement does not include the I/O buffers yet.
pub(super) const STARTUP_APPEND_RESERVE: Fraction = Fraction(5, 8);
/// Appending a leader's entry that adds data. This covers the I/O buffers and the kernel memory of a follower
/// that stops here.
pub(super) const APPEND_RESERVE: Fraction = Fraction(4, 8);
/// Buffering writes for the next checkpoint.
pub(super) const BACKLOG_RESERVE: Fraction = Fraction(1, 2);
/// Admitting a local delete.
pub(super) const LOCAL_DELETE_RESERVE: Fraction = Fraction(4, 8);
/// Admitting a forwarded delete.
pub(super) const FORWARDED_DELETE_RESERVE: Fraction = Fraction(3, 8);
/// Applying a committed entry.
pub(super) const APPLY_RESERVE: Fraction = Fraction(1, 8);
/// Keeping a received message.
pub(super) const RECEIVE_RESERVE: Fraction = Fraction(1, 16);

// Other fractions of the margin. The minimums guarantee progress when no headroom is left.

/// Minimum of the memory that [`IN_FLIGHT_SHARE`] applies to.
pub(super) const IN_FLIGHT_BASE_MIN: Fraction = Fraction(1, 2);
/// Minimum size of the in-memory Raft log while the member follows or leads. A snapshot that is accepted
/// leaves no more than this.
pub(super) const LOG_MIN: Fraction = Fraction(1, 8);
/// Minimum of the writes that may wait for a checkpoint.
pub(super) const BACKLOG_MIN: Fraction = Fraction(1, 16);
/// A response of up to this size is always built.
pub(super) const RESPONSE_MIN: Fraction = Fraction(1, 64);
/// The rate at which unaccounted memory may be reclassified as permanent.
pub(super) const OVERHEAD_GROWTH_PER_SECOND: Fraction = Fraction(1, 8);
/// Extra headroom that ends a shortage, so that the alarm does not flap.
pub(super) const SHORTAGE_HYSTERESIS: Fraction = Fraction(1, 8);
/// Writing this much triggers a new measurement.
pub(super) const REMEASURE_AFTER: Fraction = Fraction(1, 32);

// Shares of other amounts.

/// Of the headroom above [`APPLY_RESERVE`], for the first local delete after a compaction.
pub(super) const LOCAL_FIRST_DELETE_SHARE: Fraction = Fraction(1, 4);
/// Of the headroom above [`APPLY_RESERVE`], for the first forwarded delete after a compaction.
pub(super) const FORWARDED_FIRST_DELETE_SHARE: Fraction = Fraction(1, 2);
/// Of the headroom above the margin. While the keys use no more than this, a new version of every key fits.
pub(super) const ESTIMATED_KEYS_SHARE: Fraction = Fraction(1, 4);
/// Of the headroom, for requests that are admitted without being decoded.
pub(super) const ESTIMATED_REQUESTS_SHARE: Fraction = Fraction(1, 8);
/// Of the obtainable memory, for requests in flight.
pub(super) const IN_FLIGHT_SHARE: Fraction = Fraction(1, 4);
/// Of the obtainable memory above [`BACKLOG_RESERVE`]. Startup holds the backlog as entries and as records.
pub(super) const BACKLOG_SHARE: Fraction = Fraction(1, 2);
/// Of the maximum backlog. A larger backlog triggers a checkpoint.
pub(super) const CHECKPOINT_TRIGGER_SHARE: Fraction = Fraction(1, 2);
/// Of the maximum backlog, for rewritten segments. With [`CHECKPOINT_TRIGGER_SHARE`] it stays below the
/// whole, so the cleaner waits before puts do.
pub(super) const CLEANER_BACKLOG_SHARE: Fraction = Fraction(1, 4);
/// Of the obtainable memory above the margin, for records.
pub(super) const RECORDS_SHARE: Fraction = Fraction(1, 2);
/// Of `MemoryUse::budget`, for the newest records however large the data is.
pub(super) const NEWEST_RECORDS_SHARE: Fraction = Fraction(1, 8);
/// Of the obtainable memory above the margin, minus the records, for the Raft log.
pub(super) const LOG_SHARE: Fraction = Fraction(1, 2);
/// Of the Raft log, for lagging members. A follower needs the rest for new entries.
pub(super) const CATCH_UP_LOG_SHARE: Fraction = Fraction(1, 2);
/// Of all records. A snapshot is hardly larger than this many bytes of entries.
pub(super) const CATCH_UP_DATA_SHARE: Fraction = Fraction(1, 2);

/// One more version of every key takes at most this many times the memory of the keys.
pub(super) const NEW_VERSIONS_FACTOR: u64 = 3;

/// A snapshot of short keys takes up to this multiple of its size in memory.
pub(super) const SNAPSHOT_FACTOR: u64 = 4;
