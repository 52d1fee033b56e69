//! The times of single requests, of which the original's report is made.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::load::Nanos;

/// One answered request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// When it began.
    pub began: Nanos,
    /// The time up to the answer.
    pub took: Nanos,
}

/// All requests of one report.
#[derive(Clone, Debug, Default)]
pub struct Samples {
    /// The answered ones, in no order.
    pub responded: Vec<Sample>,
    /// How many of the others had each error.
    pub errors: BTreeMap<String, u64>,
}

/// Where the threads leave their samples.
pub type Shared = Arc<Mutex<Samples>>;

/// The samples of one thread, which the others get when it is done.
pub struct Own {
    samples: Samples,
    all: Shared,
}

impl Own {
    /// Collects for `all`.
    pub fn new(all: &Shared) -> Own {
        Own { samples: Samples::default(), all: all.clone() }
    }

    /// Adds an answered request.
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

/// Takes what the threads have left.
pub fn take(shared: &Shared) -> Samples {
    std::mem::take(&mut *shared.lock().unwrap_or_else(PoisonError::into_inner))
}
