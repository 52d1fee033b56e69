//! Where traces go, and which requests are traced: the flags `--enable-distributed-tracing` and
//! `--distributed-tracing-*`.

use super::ConfigError;
use super::options::FlagOptions;

/// The tracing settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceConfig {
    /// Host and port of the collector (`--distributed-tracing-address`).
    pub address: String,
    /// The name that all members of a cluster share (`--distributed-tracing-service-name`).
    pub service_name: String,
    /// The name of this member (`--distributed-tracing-instance-id`), which may be empty.
    pub instance_id: String,
    /// How many requests per million are sampled, among those that the client does not trace itself
    /// (`--distributed-tracing-sampling-rate`).
    pub per_million: u32,
}

const MILLION: i64 = 1_000_000;

impl TraceConfig {
    /// Reads the settings. The result is `None` if nothing is traced.
    ///
    /// # Errors
    /// The rate is not between zero and a million.
    pub(super) fn new(options: &FlagOptions) -> Result<Option<TraceConfig>, ConfigError> {
        if !options.bool("enable-distributed-tracing") {
            return Ok(None);
        }
        let rate = options.int("distributed-tracing-sampling-rate");
        // These are etcd's texts.
        let rejected = |why: &str| {
            Err(ConfigError(format!(
                "distributed tracing configurition is not valid: (tracing sampling rate must be {why})"
            )))
        };
        let per_million = match u32::try_from(rate) {
            Ok(per_million) if rate <= MILLION => per_million,
            _ if rate < 0 => return rejected("positive"),
            _ => return rejected("less than 1000000"),
        };
        Ok(Some(TraceConfig {
            address: options.text("distributed-tracing-address"),
            service_name: options.text("distributed-tracing-service-name"),
            instance_id: options.text("distributed-tracing-instance-id"),
            per_million,
        }))
    }
}
