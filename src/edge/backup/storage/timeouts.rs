//! How long the storage may be silent.
//!
//! A lost answer should cost little, and a slow storage has to get through. Both look alike at first, so
//! patience is short, grows with each timeout, and shrinks with quick answers.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::Method;
use object_store::client::HttpRequest;

const SHORTEST: Duration = Duration::from_secs(10);
const LONGEST: Duration = Duration::from_secs(120);
/// With this factor, the last of the library's four attempts has the longest patience.
const GROWTH: u32 = 3;

/// Requests that take about equally long. Quick answers to one sort say nothing about another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Sort {
    method: Method,
    has_query: bool,
    /// The body has more than 64 KiB, so buffers on the way can hide for long that it moves.
    is_long: bool,
    /// It joins the parts of an upload. That can take long, and a second attempt may find the parts gone.
    joins_parts: bool,
}

impl Sort {
    pub(crate) fn of(request: &HttpRequest) -> Sort {
        let (method, query) = (request.method().clone(), request.uri().query());
        let joins_parts = method == Method::POST && query.is_some_and(|query| query.contains("uploadId="));
        Sort {
            method,
            has_query: query.is_some(),
            is_long: request.body().content_length() > 64 << 10,
            joins_parts,
        }
    }

    /// True for a step of long work, such as a restore or an upload in parts, which one lost answer should
    /// not end.
    pub(crate) fn is_step(&self) -> bool {
        self.method == Method::GET || self.has_query
    }
}

#[derive(Debug)]
pub(super) struct AdaptiveTimeout {
    fixed: Option<Duration>,
    learnt: Mutex<HashMap<Sort, Duration>>,
}

impl AdaptiveTimeout {
    /// With `fixed` it is always that long.
    pub(crate) fn new(fixed: Option<Duration>) -> AdaptiveTimeout {
        AdaptiveTimeout { fixed, learnt: Mutex::default() }
    }

    pub(crate) fn with(&self, sort: &Sort) -> Duration {
        let learnt = if sort.joins_parts { Some(LONGEST) } else { self.learnt().get(sort).copied() };
        self.fixed.or(learnt).unwrap_or(SHORTEST)
    }

    /// Notes the longest silence of a request, whether an answer or a timeout has ended it.
    pub(crate) fn note(&self, sort: &Sort, silence: Duration) {
        let mut learnt = self.learnt();
        let timeout = learnt.entry(sort.clone()).or_default();
        *timeout = silence.saturating_mul(GROWTH).max(*timeout / 2).clamp(SHORTEST, LONGEST);
    }

    fn learnt(&self) -> MutexGuard<'_, HashMap<Sort, Duration>> {
        self.learnt.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_silences_of_each_sort() {
        let [short, long] = [1, 1 << 20].map(|bytes| Sort::of(&HttpRequest::new(vec![0; bytes].into())));
        let timeout = AdaptiveTimeout::new(None);
        let after = [10, 30, 90, 25, 25, 0, 0, 0].map(|silence| {
            timeout.note(&long, Duration::from_secs(silence));
            assert_eq!(timeout.with(&short), SHORTEST);
            timeout.with(&long).as_secs()
        });
        assert_eq!(after, [30, 90, 120, 75, 75, 37, 18, 10]);
    }
}
