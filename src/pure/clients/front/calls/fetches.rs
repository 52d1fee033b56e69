//! The calls that are waiting for records to be paged in from files.
//!
//! Always true: a call has one fetch at a time. Clients are served round-robin, and none can occupy all threads.

use std::collections::VecDeque;

use crate::front::schedule::shares::ClientKey;
use etchd_stdx::fetch::{Fetch, FetchWait};
use etchd_stdx::limits::fetch::{IN_FLIGHT_MAX, IN_FLIGHT_PER_CLIENT_MAX};
use etchd_stdx::slab::SlabKey;
use etchd_stdx::turns::RoundRobinQueue;

/// The fetches of a shard's calls. Some of the calls may have ended.
#[derive(Default)]
pub(crate) struct CallFetches {
    waiting: RoundRobinQueue<ClientKey, VecDeque<(ClientKey, SlabKey, Fetch)>>,
    in_flight: Vec<(ClientKey, SlabKey, FetchWait)>,
    /// The subset of these calls that pin a revision. There are few.
    pinning: Vec<SlabKey>,
}

impl CallFetches {
    /// Queues a fetch for a call. With `is_pinning`, the call's revision stays pinned while it waits.
    pub(crate) fn add(&mut self, client: ClientKey, call: SlabKey, is_pinning: bool, fetch: Fetch) {
        self.waiting.of(client).push_back((client, call, fetch));
        self.pinning.extend(is_pinning.then_some(call));
    }

    /// Takes the next fetch that fits the in-flight limits, in total and per client. Fetches of calls that have
    /// ended are dropped.
    #[inline]
    pub(crate) fn poll(&mut self, is_alive: impl Fn(SlabKey) -> bool) -> Option<Fetch> {
        while self.in_flight.len() < IN_FLIGHT_MAX {
            let has_space = |client| {
                self.in_flight.iter().filter(|(of, ..)| *of == client).count() < IN_FLIGHT_PER_CLIENT_MAX
            };
            let (client, call, fetch) = self.waiting.pop_from_eligible_owner(has_space)?;
            if is_alive(call) {
                self.in_flight.push((client, call, fetch.waiter()));
                return Some(fetch);
            }
            self.pinning.retain(|other| *other != call);
        }
        None
    }

    /// The next call whose fetch has completed.
    #[inline]
    pub(crate) fn take_done(&mut self) -> Option<SlabKey> {
        let (_, call, _) =
            self.in_flight.remove(self.in_flight.iter().position(|(.., wait)| wait.is_over())?);
        self.pinning.retain(|other| *other != call);
        Some(call)
    }

    /// The calls that pin a revision while they wait for a fetch.
    pub(crate) fn pinning_calls(&self) -> impl Iterator<Item = &SlabKey> {
        self.pinning.iter()
    }
}
