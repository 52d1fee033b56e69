//! One client's usage across all shards of a member, and the optional limits on it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use super::crowding::ExpiringFlag;
use crate::api::status::{Code, Status};
use etchd_stdx::time::Monotonic;

const SECOND_NANOSECONDS: u64 = 1_000_000_000;

/// The limits for each client of a member. `None` means unlimited, and a limit is never zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientLimits {
    /// `--client-max-requests-per-second`. This is also the burst size for a client that was idle.
    pub requests_per_second: Option<u64>,
    /// `--client-max-watches`: the watches that are open at the same time.
    pub watches: Option<u64>,
    /// `--client-max-bytes`: the memory used by requests in progress and unread responses.
    pub bytes: Option<u64>,
}

impl ClientLimits {
    /// Nothing is limited.
    pub const NONE: ClientLimits = ClientLimits { requests_per_second: None, watches: None, bytes: None };
}

/// A resource that a client holds until it releases it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldResource {
    /// Open watches.
    Watches,
    /// Bytes of memory.
    Bytes,
}

/// One client's totals on a member. Shards that admit concurrently may each overshoot a limit by one.
#[derive(Debug)]
pub struct ClientTotals {
    name: Arc<[u8]>,
    /// The time at which the client's requests so far would have been served at the limit's rate, in
    /// nanoseconds. This is the generic cell rate algorithm.
    paid_until: AtomicU64,
    held: [AtomicU64; 2],
    writing_shards: AtomicUsize,
    /// Set while the client uses more than its share of some core.
    pub greedy: ExpiringFlag,
}

impl ClientTotals {
    pub(super) fn new(name: Arc<[u8]>) -> ClientTotals {
        ClientTotals {
            name,
            paid_until: AtomicU64::new(0),
            held: Default::default(),
            writing_shards: AtomicUsize::new(0),
            greedy: ExpiringFlag::default(),
        }
    }

    /// The name by which the client is known.
    pub fn name(&self) -> &Arc<[u8]> {
        &self.name
    }

    /// The client's current number of open watches or of buffered bytes, as `what` selects.
    pub fn held(&self, what: HeldResource) -> u64 {
        self.held[what as usize].load(Ordering::Relaxed)
    }

    /// The number of shards on which the client has proposals in flight.
    pub fn writing_shards(&self) -> usize {
        self.writing_shards.load(Ordering::Relaxed)
    }

    /// Increments the number of shards on which the client has proposals in flight if `is_writing`, and otherwise
    /// decrements it. Each shard calls this only when its state changes.
    pub fn update_writing_shards(&self, is_writing: bool) {
        if is_writing {
            self.writing_shards.fetch_add(1, Ordering::Relaxed);
        } else {
            self.writing_shards.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// True if recent requests still count against the client's rate limit, so its entry must be kept.
    pub(super) fn counts_against_rate_limit(&self, now: Monotonic) -> bool {
        self.paid_until.load(Ordering::Relaxed) > now.0
    }

    /// Counts a request, unless a limit rejects it.
    ///
    /// # Errors
    /// Returns a status that names the limit.
    pub fn admit_request(&self, limits: &ClientLimits, now: Monotonic) -> Result<(), Status> {
        if let Some(most) = limits.bytes.filter(|most| self.held(HeldResource::Bytes) > *most) {
            return Err(rejection("the member is buffering too many bytes for this client", "bytes", most));
        }
        let Some(rate) = limits.requests_per_second else { return Ok(()) };
        let pay = |paid_until: u64| {
            let until = paid_until.max(now.0) + SECOND_NANOSECONDS / rate;
            (until <= now.0 + SECOND_NANOSECONDS).then_some(until)
        };
        match self.paid_until.try_update(Ordering::Relaxed, Ordering::Relaxed, pay) {
            Ok(_) => Ok(()),
            Err(_) => Err(rejection("this client sends too many requests", "requests-per-second", rate)),
        }
    }

    /// Counts a request to create a watch, unless a limit rejects it.
    ///
    /// # Errors
    /// Returns a status that names the limit.
    pub fn admit_watch(&self, limits: &ClientLimits, now: Monotonic) -> Result<(), Status> {
        match limits.watches.filter(|most| self.held(HeldResource::Watches) >= *most) {
            Some(most) => Err(rejection("this client has too many watches", "watches", most)),
            None => self.admit_request(limits, now),
        }
    }
}

/// A ResourceExhausted status that names the flag `--client-max-<limit>` and its `value`.
fn rejection(reason: &str, limit: &str, value: u64) -> Status {
    Status::with(Code::ResourceExhausted, format!("etchd: {reason} (--client-max-{limit}={value})"))
}

/// The part of a client's total that one connection or stream holds. Dropping it releases that part.
#[derive(Debug)]
pub struct ResourceHolding {
    client: Arc<ClientTotals>,
    what: HeldResource,
    amount: u64,
}

impl ResourceHolding {
    /// Starts tracking one connection's or stream's use of the resource `what`, at zero.
    pub fn new(client: Arc<ClientTotals>, what: HeldResource) -> ResourceHolding {
        ResourceHolding { client, what, amount: 0 }
    }

    /// The client whose total includes this amount.
    pub fn client(&self) -> &Arc<ClientTotals> {
        &self.client
    }

    /// Sets this connection's or stream's amount, and adjusts the client's total by the difference.
    #[inline]
    pub fn set(&mut self, amount: u64) {
        if amount != self.amount {
            // A decrease wraps around, so that adding it subtracts.
            let change = amount.wrapping_sub(std::mem::replace(&mut self.amount, amount));
            self.client.held[self.what as usize].fetch_add(change, Ordering::Relaxed);
        }
    }
}

impl Drop for ResourceHolding {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client() -> Arc<ClientTotals> {
        Arc::new(ClientTotals::new(b"a"[..].into()))
    }

    #[test]
    fn a_second_of_requests_may_come_at_once_and_then_they_come_at_the_rate() {
        let (client, limits) =
            (client(), ClientLimits { requests_per_second: Some(10), ..ClientLimits::NONE });
        let admitted = |milliseconds: u64| {
            let now = Monotonic(milliseconds * 1_000_000);
            (0..50).filter(|_| client.admit_request(&limits, now).is_ok()).count()
        };
        assert_eq!([0, 99, 100, 450, 60_000].map(admitted), [10, 0, 1, 3, 10]);
        let status =
            client.admit_request(&limits, Monotonic(60 * SECOND_NANOSECONDS)).expect_err("it is over");
        assert_eq!(status.code, Code::ResourceExhausted);
        assert!(status.message.ends_with("(--client-max-requests-per-second=10)"), "{status}");
    }

    #[test]
    fn holdings_add_up_and_end_with_their_owners() {
        let (client, now) = (client(), Monotonic(0));
        let limits = ClientLimits { watches: Some(3), bytes: Some(100), ..ClientLimits::NONE };
        let [mut first, mut second, mut bytes] =
            [HeldResource::Watches, HeldResource::Watches, HeldResource::Bytes]
                .map(|what| ResourceHolding::new(Arc::clone(&client), what));
        first.set(2);
        bytes.set(100);
        assert_eq!(client.admit_watch(&limits, now), Ok(()));
        second.set(1);
        assert!(client.admit_watch(&limits, now).is_err() && client.admit_request(&limits, now).is_ok());
        drop(first);
        assert_eq!((client.held(HeldResource::Watches), client.admit_watch(&limits, now)), (1, Ok(())));
        bytes.set(101);
        assert!(client.admit_request(&limits, now).is_err());
    }
}
