//! Accumulates usage by client and key prefix, until the shard adds it to the member's `UsageStats`.
//!
//! Each connection counts all of its client's activity. Prefixes cost a table lookup per level, so they are
//! counted for a sample, whose size is about the same under any load.

use std::time::Duration;

use crate::front::connections::connection::ClientConnection;
use etchd_protocol::wire::protobuf::{find_bytes, first_bytes};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Code;
use etchd_state::usage::{PeriodCounters, UsageCounts, UsageMetric, add, prefixes};
use etchd_stdx::limits::slice::PROPOSAL_UNITS;
use etchd_stdx::limits::usage::LEVELS_MAX;
use etchd_stdx::prng::Prng;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// Milliseconds between a busy core's reports to the member's usage statistics.
const REPORT_MILLISECONDS: u64 = 250;
/// The target number of samples of each kind per shard and report. With fewer requests, all are counted.
const SAMPLES_PER_REPORT: u64 = 64;

/// The interval between a core's reports to the usage statistics.
pub const REPORT_INTERVAL: Duration = Duration::from_millis(REPORT_MILLISECONDS);

/// Units of work for an event that is sent to a watcher.
pub(crate) const WATCH_EVENT_UNITS: u64 = 3;

/// The work units for logging and applying a proposal of `bytes` bytes.
#[inline]
pub(crate) fn write_units(bytes: usize) -> u64 {
    u64::from(PROPOSAL_UNITS) + bytes as u64 / 32
}

/// What is sampled. Each kind has its own rate, so that a flood of one does not hide the others.
#[derive(Clone, Copy)]
pub(crate) enum SampleKind {
    /// A request runs.
    Request,
    /// A long read gets a slice.
    Slice,
    /// A write was slow to apply.
    LongApply,
    /// A watch is created.
    Watch,
    /// Events are sent to a watcher.
    Events,
}

/// What one occasion has cost, in the terms of [`UsageMetric`].
#[derive(Clone, Copy, Default)]
pub(crate) struct CostSample {
    pub requests: u64,
    pub bytes: usize,
    pub units: u64,
    pub watches: u64,
    pub events: u64,
}

#[derive(Clone, Copy)]
struct CostSampler {
    /// One occasion in this many is a sample, on average.
    weight: u64,
    /// The occasions remaining until the next sample.
    left: u64,
    /// The samples since the last report, and the occasions that they stand for.
    samples: u64,
    occasions: u64,
}

impl CostSampler {
    /// Chooses how many occurrences pass until the next sample, `weight` on average. The gap is random, so that no
    /// periodic pattern of requests can evade sampling.
    fn draw(&mut self, prng: &mut Prng) {
        self.left = 1 + prng.below(2 * self.weight - 1);
    }
}

/// What a shard has counted since its last report.
pub(crate) struct UsageMeter {
    period: Box<PeriodCounters>,
    /// The connections that may have uncollected usage. Some may be closed.
    counting: Vec<SlabKey>,
    samplers: [CostSampler; 5],
    prng: Prng,
    reported_at: Monotonic,
}

impl UsageMeter {
    pub(crate) fn new(seed: u64) -> UsageMeter {
        let samplers = [CostSampler { weight: 1, left: 1, samples: 0, occasions: 0 }; 5];
        UsageMeter {
            period: Box::default(),
            counting: Vec::new(),
            samplers,
            prng: Prng::new(seed),
            reported_at: Monotonic(0),
        }
    }

    /// Remembers that a connection may have usage counts that [`UsageMeter::collect`] has not moved into a report yet.
    #[inline]
    pub(crate) fn mark_uncollected(&mut self, connection: &mut ClientConnection) {
        if !connection.is_counting {
            connection.is_counting = true;
            self.counting.push(connection.key);
        }
    }

    /// Takes the connections that may have unreported usage. Each must be passed to [`UsageMeter::collect`].
    pub(crate) fn take_uncollected(&mut self) -> Vec<SlabKey> {
        std::mem::take(&mut self.counting)
    }

    /// Moves a connection's usage counters into the current report period, under its current client.
    pub(crate) fn collect(&mut self, connection: &mut ClientConnection) {
        let mut usage = std::mem::take(&mut connection.usage);
        let bytes = connection.received_bytes + connection.sent_bytes;
        usage[UsageMetric::Bytes as usize] =
            bytes - std::mem::replace(&mut connection.collected_bytes, bytes);
        if usage != UsageCounts::default() {
            self.period.clients.add(connection.memory.client().name(), &usage);
            add(&mut self.period.total, &usage);
        }
    }

    /// Records a request's duration, and whether it failed. Cancellation by the client is not a failure.
    #[inline]
    pub(crate) fn ended(&mut self, rpc: Rpc, code: Code, nanoseconds: u64) {
        self.period.errors += u64::from(!matches!(code, Code::Ok | Code::Canceled));
        match rpc {
            Rpc::Range => self.period.reads.observe(nanoseconds),
            Rpc::Put | Rpc::DeleteRange | Rpc::Txn => self.period.writes.observe(nanoseconds),
            _ => {}
        }
    }

    /// Counts one occurrence of this kind, and returns true if it is sampled. [`UsageMeter::count_sample`] must
    /// follow then.
    #[inline]
    pub(crate) fn should_sample(&mut self, occasion: SampleKind) -> bool {
        let left = &mut self.samplers[occasion as usize].left;
        *left = left.saturating_sub(1);
        *left == 0
    }

    /// Adds a sample's cost to each prefix of `key`, scaled up by the sampling interval, and draws the next sample.
    #[cold]
    pub(crate) fn count_sample(&mut self, occasion: SampleKind, key: Option<&[u8]>, sample: CostSample) {
        let sampler = &mut self.samplers[occasion as usize];
        let CostSample { requests, bytes, units, watches, events } = sample;
        let usage: UsageCounts =
            [requests, bytes as u64, units, watches, events].map(|count| count * sampler.weight);
        for prefix in key.into_iter().flat_map(|key| prefixes::of_key(key, 0, LEVELS_MAX)) {
            self.period.prefixes.add(prefix, &usage);
        }
        sampler.samples += 1;
        sampler.occasions += sampler.weight;
        // The load has risen since the last report.
        if sampler.samples > SAMPLES_PER_REPORT && sampler.samples.is_multiple_of(SAMPLES_PER_REPORT / 4) {
            sampler.weight *= 2;
        }
        sampler.draw(&mut self.prng);
    }

    /// The time of the next report, if there is something to report or a sampling rate to adjust.
    pub(crate) fn next_timeout(&self) -> Option<Monotonic> {
        let is_idle = self.counting.is_empty() && self.samplers.iter().all(|sampler| sampler.weight == 1);
        (!is_idle).then(|| self.reported_at + REPORT_INTERVAL)
    }

    /// Takes the usage collected since the last report, and adapts each sampling rate to the load of that period.
    pub(crate) fn take_period(&mut self, now: Monotonic) -> PeriodCounters {
        self.reported_at = now;
        for sampler in &mut self.samplers {
            *sampler = CostSampler {
                weight: (sampler.occasions / SAMPLES_PER_REPORT).max(1),
                left: 0,
                samples: 0,
                occasions: 0,
            };
            sampler.draw(&mut self.prng);
        }
        std::mem::take(&mut self.period)
    }
}

/// The key that a request is counted under, without decoding it. For a transaction that is the key of its
/// first compare, or else of its first operation.
pub(crate) fn peek_request_key(rpc: Rpc, message: &[u8]) -> Option<&[u8]> {
    match rpc {
        Rpc::Range | Rpc::RangeStream | Rpc::Put | Rpc::DeleteRange => first_bytes(message, 1),
        Rpc::Lock | Rpc::Unlock | Rpc::Campaign | Rpc::ElectionLeader | Rpc::Observe => {
            first_bytes(message, 1)
        }
        Rpc::Txn => {
            // Fields 1 to 3 of a transaction are its compares and its two branches. A compare's key is field 3, and
            // an operation is a range, a put or a delete in fields 1 to 3.
            if let Some(compare) = first_bytes(message, 1) {
                return find_bytes(compare, 3);
            }
            let operation = first_bytes(message, 2).or_else(|| first_bytes(message, 3))?;
            first_bytes((1..=3).find_map(|kind| first_bytes(operation, kind))?, 1)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_protocol::wire::protobuf::{put_bytes_field, put_uint_field};

    fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
        let mut message = Vec::new();
        put_bytes_field(&mut message, number, bytes);
        message
    }

    #[test]
    fn requests_are_counted_under_their_first_keys_and_never_under_a_secret() {
        let mut compare = Vec::new();
        put_uint_field(&mut compare, 2, 2);
        compare.extend(field(3, b"compared"));
        let put = field(2, &field(2, &field(1, b"put")));
        assert_eq!(
            peek_request_key(Rpc::Txn, &[field(1, &compare), put.clone()].concat()),
            Some(&b"compared"[..])
        );
        assert_eq!(peek_request_key(Rpc::Txn, &put), Some(&b"put"[..]));
        assert_eq!(peek_request_key(Rpc::Put, &field(2, b"a value without a key")), None);
        assert_eq!(peek_request_key(Rpc::Authenticate, &field(1, b"root")), None);
        assert_eq!(peek_request_key(Rpc::Txn, &put[..put.len() - 1]), None);
    }

    #[test]
    fn a_flood_costs_few_samples_and_is_estimated_well() {
        const REQUESTS: u64 = 100_000;
        let (mut meter, mut samples, mut counted) = (UsageMeter::new(1), 0, 0);
        for _ in 0..10 {
            for request in 0..REQUESTS {
                if meter.should_sample(SampleKind::Request) {
                    samples += 1;
                    let key = if request % 2 == 0 { b"a/1" } else { b"b/1" };
                    meter.count_sample(
                        SampleKind::Request,
                        Some(key),
                        CostSample { requests: 1, ..CostSample::default() },
                    );
                }
            }
            let period = meter.take_period(Monotonic(0));
            counted +=
                period.prefixes.iter().find(|(name, _)| name == b"a/").map_or(0, |(_, usage)| usage[0]);
        }
        assert!(samples < 15 * SAMPLES_PER_REPORT, "{samples}");
        assert!(counted.abs_diff(5 * REQUESTS) < REQUESTS, "{counted}");
        assert!(meter.next_timeout().is_some());
        meter.take_period(Monotonic(0));
        assert!(meter.next_timeout().is_none() && meter.should_sample(SampleKind::Request));
    }
}
