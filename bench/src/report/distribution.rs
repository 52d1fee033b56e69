//! A latency distribution from which any percentile can be read.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::serialization::{Deserializer, Serializer, V2DeflateSerializer};
use hdrhistogram::{Counter, Histogram};
use serde_derive::{Deserialize, Serialize};

/// The significant digits of merged histograms.
const DIGITS: u8 = 3;

/// Times in nanoseconds. The JSON form has a few percentiles for human readers, and the full `histogram`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "DistributionJson", into = "DistributionJson")]
pub struct LatencyDistribution(Histogram<u64>);

impl Default for LatencyDistribution {
    fn default() -> LatencyDistribution {
        LatencyDistribution::sum::<u32>(&[])
    }
}

/// A distribution in JSON.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DistributionJson {
    count: u64,
    mean_us: f64,
    p50_us: f64,
    p90_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
    /// Nanoseconds in HdrHistogram's compressed V2 format, base64-encoded as in histogram logs.
    histogram: String,
}

impl LatencyDistribution {
    /// Merges histograms.
    pub fn sum<C: Counter>(parts: &[Histogram<C>]) -> LatencyDistribution {
        let mut all = Histogram::new(DIGITS).expect("the digits are valid");
        for one in parts.iter().flat_map(|part| part.iter_recorded()) {
            all.record_n(one.value_iterated_to(), one.count_at_value().as_u64()).expect("it grows");
        }
        LatencyDistribution(all)
    }

    /// The number of samples.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// The time at `quantile` (0 to 1), in microseconds.
    pub fn at(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e3
    }

    /// The mean in microseconds.
    pub fn mean(&self) -> f64 {
        self.0.mean() / 1e3
    }

    /// The histogram, in nanoseconds.
    pub fn histogram(&self) -> &Histogram<u64> {
        &self.0
    }

    /// The histogram, encoded for a histogram log.
    pub fn encoded(&self) -> String {
        let mut bytes = Vec::new();
        V2DeflateSerializer::new().serialize(&self.0, &mut bytes).expect("memory takes all bytes");
        STANDARD.encode(bytes)
    }
}

impl<C: Counter> From<&Histogram<C>> for LatencyDistribution {
    fn from(times: &Histogram<C>) -> LatencyDistribution {
        let mut wide = Histogram::new(times.sigfig()).expect("it was valid");
        for one in times.iter_recorded() {
            wide.record_n(one.value_iterated_to(), one.count_at_value().as_u64()).expect("it grows");
        }
        LatencyDistribution(wide)
    }
}

impl From<LatencyDistribution> for DistributionJson {
    fn from(times: LatencyDistribution) -> DistributionJson {
        DistributionJson {
            count: times.count(),
            mean_us: times.mean(),
            p50_us: times.at(0.5),
            p90_us: times.at(0.9),
            p99_us: times.at(0.99),
            p999_us: times.at(0.999),
            max_us: times.at(1.0),
            histogram: times.encoded(),
        }
    }
}

impl TryFrom<DistributionJson> for LatencyDistribution {
    type Error = String;

    fn try_from(written: DistributionJson) -> Result<LatencyDistribution, String> {
        let bytes =
            STANDARD.decode(written.histogram).map_err(|error| format!("invalid histogram: {error}"))?;
        let times = Deserializer::new().deserialize(&mut &bytes[..]);
        times.map(LatencyDistribution).map_err(|error| format!("invalid histogram: {error}"))
    }
}
