//! The adaptive idle timeout for storage requests.
//!
//! A lost response should be detected quickly, but a slow service must still work. The two look alike at first, so
//! the timeout starts short, grows each time it fires, and shrinks after quick responses.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::Method;
use object_store::client::HttpRequest;

const SHORTEST: Duration = Duration::from_secs(10);
const LONGEST: Duration = Duration::from_secs(120);
/// With this factor, the last of the library's four attempts gets the longest timeout.
const GROWTH: u32 = 3;

/// A class of requests with similar latency. Each class has its own timeout.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct RequestClass {
    method: Method,
    has_query: bool,
    /// The body exceeds 64 KiB, so network buffers can hide its progress for a long time.
    is_long: bool,
    /// It completes a multipart upload. That can be slow, and a retry may find the parts gone.
    joins_parts: bool,
}

impl RequestClass {
    pub(crate) fn of(request: &HttpRequest) -> RequestClass {
        let (method, query) = (request.method().clone(), request.uri().query());
        let joins_parts = method == Method::POST && query.is_some_and(|query| query.contains("uploadId="));
        RequestClass {
            method,
            has_query: query.is_some(),
            is_long: request.body().content_length() > 64 << 10,
            joins_parts,
        }
    }

    /// True for one step of a long operation, such as a restore or a multipart upload, which a single lost
    /// response should not abort.
    pub(crate) fn is_part_of_long_operation(&self) -> bool {
        self.method == Method::GET || self.has_query
    }
}

#[derive(Debug)]
pub(super) struct AdaptiveTimeout {
    fixed: Option<Duration>,
    learnt: Mutex<HashMap<RequestClass, Duration>>,
}

impl AdaptiveTimeout {
    /// Creates the timeouts. If `fixed` is given, all requests use it and nothing adapts.
    pub(crate) fn new(fixed: Option<Duration>) -> AdaptiveTimeout {
        AdaptiveTimeout { fixed, learnt: Mutex::default() }
    }

    /// The idle timeout for a class of requests: the fixed one if set, or else the adapted one. Completing a multipart
    /// upload does not adapt, and defaults to `LONGEST`.
    pub(crate) fn for_class(&self, sort: &RequestClass) -> Duration {
        let learnt = if sort.joins_parts { Some(LONGEST) } else { self.lock_timeouts().get(sort).copied() };
        self.fixed.or(learnt).unwrap_or(SHORTEST)
    }

    /// Records a request's longest idle period, whether a response or a timeout ended it. The next timeout is
    /// `GROWTH` times that period, but at least half of the previous timeout.
    pub(crate) fn record_idle_period(&self, sort: &RequestClass, silence: Duration) {
        let mut learnt = self.lock_timeouts();
        let timeout = learnt.entry(sort.clone()).or_default();
        *timeout = silence.saturating_mul(GROWTH).max(*timeout / 2).clamp(SHORTEST, LONGEST);
    }

    /// Locks the map of each request class's adapted timeout.
    fn lock_timeouts(&self) -> MutexGuard<'_, HashMap<RequestClass, Duration>> {
        self.learnt.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_silences_of_each_sort() {
        let [short, long] =
            [1, 1 << 20].map(|bytes| RequestClass::of(&HttpRequest::new(vec![0; bytes].into())));
        let timeout = AdaptiveTimeout::new(None);
        let after = [10, 30, 90, 25, 25, 0, 0, 0].map(|silence| {
            timeout.record_idle_period(&long, Duration::from_secs(silence));
            assert_eq!(timeout.for_class(&short), SHORTEST);
            timeout.for_class(&long).as_secs()
        });
        assert_eq!(after, [30, 90, 120, 75, 75, 37, 18, 10]);
    }
}
