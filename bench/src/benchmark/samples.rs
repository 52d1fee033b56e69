//! Per-request timings, from which the original's report is computed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::load::Nanos;

/// One successful request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// When it began.
    pub began: Nanos,
    /// Its latency.
    pub took: Nanos,
}

/// All requests of one report.
#[derive(Clone, Debug, Default)]
pub struct Samples {
    /// The successful requests, unordered.
    pub responded: Vec<Sample>,
    /// The number of failed requests, by error text.
    pub errors: BTreeMap<String, u64>,
}

/// The merged samples of all threads.
pub type Shared = Arc<Mutex<Samples>>;

/// One thread's samples, merged into the shared ones on drop.
pub struct Own {
    samples: Samples,
    all: Shared,
}

impl Own {
    /// Creates a collector that merges into `all`.
    pub fn new(all: &Shared) -> Own {
        Own { samples: Samples::default(), all: all.clone() }
    }

    /// Adds a successful request.
    pub fn add(&mut self, began: Nanos, ended: Nanos) {
        self.samples.responded.push(Sample { began, took: ended.saturating_sub(began) });
    }

    /// Adds a failed request.
    pub fn fail(&mut self, error: String) {
        *self.samples.errors.entry(error).or_default() += 1;
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        all.responded.append(&mut self.samples.responded);
        for (error, count) in std::mem::take(&mut self.samples.errors) {
            *all.errors.entry(error).or_default() += count;
        }
    }
}

/// Takes the merged samples.
pub fn take(shared: &Shared) -> Samples {
    std::mem::take(&mut *shared.lock().unwrap_or_else(PoisonError::into_inner))
}
