//! Per-request timings, from which the original's report is computed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::load::Nanos;

/// One successful request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestSample {
    /// When it began.
    pub began: Nanos,
    /// Its latency.
    pub took: Nanos,
}

/// All requests of one report.
#[derive(Clone, Debug, Default)]
pub struct RequestSamples {
    /// The successful requests, unordered.
    pub responded: Vec<RequestSample>,
    /// The number of failed requests, by error text.
    pub errors: BTreeMap<String, u64>,
}

/// The merged samples of all threads.
pub type SharedSamples = Arc<Mutex<RequestSamples>>;

/// One thread's samples, merged into the shared ones on drop.
pub struct ThreadSamples {
    samples: RequestSamples,
    all: SharedSamples,
}

impl ThreadSamples {
    /// Creates a collector that merges into `all`.
    pub fn new(all: &SharedSamples) -> ThreadSamples {
        ThreadSamples { samples: RequestSamples::default(), all: all.clone() }
    }

    /// Adds a successful request.
    pub fn add(&mut self, began: Nanos, ended: Nanos) {
        self.samples.responded.push(RequestSample { began, took: ended.saturating_sub(began) });
    }

    /// Adds a failed request.
    pub fn fail(&mut self, error: String) {
        *self.samples.errors.entry(error).or_default() += 1;
    }
}

impl Drop for ThreadSamples {
    fn drop(&mut self) {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        all.responded.append(&mut self.samples.responded);
        for (error, count) in std::mem::take(&mut self.samples.errors) {
            *all.errors.entry(error).or_default() += count;
        }
    }
}

/// Takes the merged samples.
pub fn take(shared: &SharedSamples) -> RequestSamples {
    std::mem::take(&mut *shared.lock().unwrap_or_else(PoisonError::into_inner))
}
