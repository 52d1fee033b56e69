//! The measurements. Each runs one round on one server, and returns a value for each of its rows in `catalog`.

pub mod beside;
pub mod clients;
pub mod cold;
pub mod distant;
pub mod fan_out;
pub mod greedy;
pub mod loads;
pub mod rates;
pub mod repair;
pub mod scenarios;
pub mod store;

use std::ops::Range;

use etchd_protocol::wire::protobuf::{put_int_field, put_uint_field};

use super::SuiteSettings;
use super::drive::{self, LoadConcurrency, LoadCost, LoadEnd};
use super::requests::{RequestSeries, VALUE_BYTES, transactions};
use super::servers::LocalCluster;
use crate::load::kinds::path;
use crate::run::RunTarget;

/// The values of a measurement's rows. A value that does not apply to the server is NaN.
pub type RowValues = Result<Vec<f64>, String>;

/// Many clients, each with many requests in flight.
const MANY: LoadConcurrency = LoadConcurrency { connections: 64, streams: 16 };
/// Few enough concurrent transactions that none waits long.
const FILLING: LoadConcurrency = LoadConcurrency { connections: 4, streams: 4 };

/// A server under test.
pub struct ServerUnderTest<'a> {
    /// Its processes.
    pub cluster: LocalCluster,
    /// The settings from the command line.
    pub settings: &'a SuiteSettings,
    /// The number of its turns so far, which seeds random choices.
    pub turns: u64,
    /// The keys numbered `0..keys` exist.
    pub keys: u64,
    /// Resident bytes before it had keys.
    empty_bytes: u64,
    /// A revision in the past, and the number of keys at that revision.
    past: Option<(i64, u64)>,
    /// The number of keys that were read at random from a store that is larger than the memory.
    cold_reads: u64,
}

impl<'a> ServerUnderTest<'a> {
    /// Fills an empty server with `keys` keys.
    ///
    /// # Errors
    /// Fails if the keys can't be written.
    pub fn new(
        cluster: LocalCluster,
        settings: &'a SuiteSettings,
        keys: u64,
    ) -> Result<ServerUnderTest<'a>, String> {
        let empty_bytes = drive::sample_when_idle(&cluster.pids()).memory_bytes();
        let mut subject =
            ServerUnderTest { cluster, settings, turns: 0, keys, empty_bytes, past: None, cold_reads: 0 };
        if subject.cluster.memory_bytes().is_some() {
            cold::fill(&mut subject)
        } else {
            subject.fill(0..keys)
        }?;
        Ok(subject)
    }

    /// Puts the keys with these numbers in transactions. Does not update `self.keys`.
    fn fill(&mut self, keys: Range<u64>) -> Result<(), String> {
        let (requests, count) = transactions(keys, VALUE_BYTES);
        self.send(&requests, FILLING, LoadEnd::Count(count)).map(drop)
    }

    /// Removes all old versions, and waits until they are gone.
    fn compact(&self) -> Result<(), String> {
        let (mut control, mut request) = (self.cluster.control(0)?, Vec::new());
        put_int_field(&mut request, 1, control.revision()?);
        // A physical compaction responds only once the old versions are gone.
        put_uint_field(&mut request, 2, 1);
        control.call(path::COMPACT, &request).map(drop)
    }

    /// A load target of all members, once they have a leader.
    ///
    /// # Errors
    /// No leader is elected within the timeout.
    pub fn members(&mut self) -> Result<RunTarget, String> {
        self.cluster.leader()?;
        self.cluster.target_of_all(self.settings.threads)
    }

    /// Sends requests to all members.
    fn send(
        &mut self,
        requests: &RequestSeries,
        shape: LoadConcurrency,
        until: LoadEnd,
    ) -> Result<LoadCost, String> {
        drive::send(&self.members()?, &self.cluster.pids(), requests, shape, until)
    }

    /// The stop condition of a time-limited load.
    fn time_limit(&self) -> LoadEnd {
        LoadEnd::Time(self.settings.time)
    }
}
