//! The settings of connections and requests.

use std::sync::Arc;
use std::time::Duration;

use super::access;
use super::error::ConfigFindings;
use super::options::{ConfigNotice, FlagOptions};
use etchd_clients::front::{self, HttpAccessPolicy};
use etchd_clients::watch::HubConfig;
use etchd_protocol::session::PingPolicy;
use etchd_sequencer::node::AccessLogSettings;
use etchd_state::usage::ClientLimits;
use etchd_stdx::limits::http2::HTTP_BODY_BYTES_MAX;
use etchd_stdx::limits::request::{ENVELOPE_BYTES, REQUEST_BYTES_MAX};

/// etcd warns about a higher limit, because a request of this size delays all others.
const REQUEST_BYTES_ADVISED_MAX: u64 = 10 * 1024 * 1024;
/// The defaults of gRPC, which apply if a flag is zero.
const GRPC_PING_INTERVAL_MIN: Duration = Duration::from_secs(300);
const GRPC_PING_AFTER: Duration = Duration::from_secs(7200);
const GRPC_PING_TIMEOUT: Duration = Duration::from_secs(20);
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
const SLOW_REQUEST_DEFAULT: Duration = Duration::from_millis(300);
const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);

/// The shards' settings for connections and requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestConfig {
    /// The request limits.
    pub limits: RequestLimits,
    /// The settings for pings between server and clients.
    pub keepalive: KeepaliveConfig,
    /// Whether the JSON gateway is served (`--enable-grpc-gateway`).
    pub has_gateway: bool,
    /// Which HTTP requests are allowed (`--cors` and `--host-whitelist`).
    pub access: Arc<HttpAccessPolicy>,
    /// Whether the metrics include request latencies (`--metrics=extensive`).
    pub extensive_metrics: bool,
    /// Whether every scraper sees client names and key prefixes (`--metrics-expose-names`).
    pub metrics_expose_names: bool,
    /// The role whose users may see the usage statistics (`--monitoring-role`).
    pub monitoring_role: Option<Arc<str>>,
    /// Requests that take longer are logged (`--warning-unary-request-duration`).
    pub slow_request: Duration,
    /// The interval of progress notifications (`--watch-progress-notify-interval`), at least 100 ms.
    pub progress_notify_interval: Duration,
    /// Whether lease revocations are admitted at a longer backlog (the feature gate `PriorityRequest`).
    pub has_priorities: bool,
    /// Whether a watch is cancelled when its user loses permission (`--cancel-denied-watches`).
    pub cancels_denied_watches: bool,
    /// Whether further notifications follow a progress request (`--watch-progress-eager`).
    pub has_eager_progress: bool,
    /// The limits for each client (`--client-max-requests-per-second` and the like).
    pub client_limits: ClientLimits,
    /// The percentage of each core that a greedy client gets while it is throttled (`--greedy-client-percent`).
    pub greedy_percent: Option<u64>,
    /// The access log settings (`--access-log-sample` and `--access-log-keys`).
    pub access_log: AccessLogSettings,
}

/// The configurable request limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// The maximum number of operations in a transaction (`--max-txn-ops`).
    pub txn_ops_max: usize,
    /// The maximum request size in bytes (`--max-request-bytes`).
    pub request_bytes_max: usize,
    /// The maximum number of concurrent streams per connection (`--max-concurrent-streams`).
    pub concurrent_streams_max: u32,
}

/// The settings for pings between server and clients. As in etcd, gRPC's defaults apply if a flag is zero or
/// less.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepaliveConfig {
    /// Clients that ping more often are disconnected.
    pub client_ping_interval_min: Duration,
    /// The server pings after this time without traffic.
    pub ping_after: Duration,
    /// How long a client has to acknowledge a ping.
    pub ping_timeout: Duration,
}

impl RequestConfig {
    /// Reads the flags.
    pub(super) fn new(options: &FlagOptions, found: &mut ConfigFindings) -> RequestConfig {
        let request_bytes = options.uint("max-request-bytes");
        if request_bytes > REQUEST_BYTES_ADVISED_MAX {
            found.notices.push(ConfigNotice::Adjusted(format!(
                "exceeded recommended request limit: --max-request-bytes={request_bytes} is above \
                 {REQUEST_BYTES_ADVISED_MAX}"
            )));
        }
        if let percent @ 101.. = options.uint("greedy-client-percent") {
            found.reject(format!("--greedy-client-percent must be at most 100 (set to {percent})"));
        }
        let limit = |flag: &str| Some(options.uint(flag)).filter(|most| *most > 0);
        RequestConfig {
            limits: RequestLimits {
                txn_ops_max: saturating_usize(options.uint("max-txn-ops")),
                request_bytes_max: saturating_usize(request_bytes).min(REQUEST_BYTES_MAX),
                concurrent_streams_max: access::concurrent_streams_max(options, &mut found.notices),
            },
            keepalive: read_keepalive(options),
            has_gateway: options.bool("enable-grpc-gateway"),
            access: Arc::new(access::http_access_policy(options)),
            extensive_metrics: options.text("metrics") == "extensive",
            metrics_expose_names: options.bool("metrics-expose-names"),
            monitoring_role: Some(options.text("monitoring-role"))
                .filter(|role| !role.is_empty())
                .map(Arc::from),
            // As in etcd, zero stands for the default here.
            slow_request: options
                .positive_duration("warning-unary-request-duration")
                .unwrap_or(SLOW_REQUEST_DEFAULT),
            progress_notify_interval: progress_interval(options, &mut found.notices),
            has_priorities: options.gate("PriorityRequest"),
            cancels_denied_watches: options.bool("cancel-denied-watches"),
            has_eager_progress: options.bool("watch-progress-eager"),
            client_limits: ClientLimits {
                requests_per_second: limit("client-max-requests-per-second"),
                watches: limit("client-max-watches"),
                bytes: limit("client-max-bytes"),
            },
            greedy_percent: limit("greedy-client-percent"),
            access_log: AccessLogSettings {
                one_in: options.uint("access-log-sample"),
                has_whole_keys: options.text("access-log-keys") == AccessLogSettings::KEYS[1],
            },
        }
    }

    /// Returns the frontend configuration `standard` with these settings applied.
    pub fn front(&self, standard: front::FrontConfig) -> front::FrontConfig {
        let RequestConfig {
            limits,
            keepalive,
            has_gateway,
            ref access,
            extensive_metrics,
            metrics_expose_names,
            ref monitoring_role,
            progress_notify_interval,
            has_priorities,
            cancels_denied_watches,
            has_eager_progress,
            // These are in `FrontConfig::settings`.
            slow_request: _,
            client_limits: _,
            greedy_percent: _,
            access_log: _,
        } = *self;
        let mut session = standard.session;
        session.message_bytes_max = limits.request_bytes_max + ENVELOPE_BYTES;
        session.http_body_bytes_max = HTTP_BODY_BYTES_MAX.max(2 * session.message_bytes_max);
        session.h2.concurrent_streams_max = limits.concurrent_streams_max;
        let interval_min = keepalive.client_ping_interval_min;
        session.h2.ping_policy = Some(PingPolicy { interval_min });
        session.h2.keepalive_idle = keepalive.ping_after;
        session.h2.keepalive_timeout = keepalive.ping_timeout;
        front::FrontConfig {
            session,
            has_gateway,
            access: Arc::clone(access),
            txn_ops_max: limits.txn_ops_max,
            request_bytes_max: limits.request_bytes_max,
            is_timed: extensive_metrics,
            metrics_expose_names,
            monitoring_role: monitoring_role.clone(),
            has_priorities,
            cancels_denied_watches,
            hub: HubConfig {
                has_eager_progress,
                ..HubConfig::new(standard.hub.seed, limits.request_bytes_max, progress_notify_interval)
            },
            ..standard
        }
    }
}

/// Reads the keepalive flags. Unless both the interval and the timeout are positive, both get gRPC's defaults.
fn read_keepalive(options: &FlagOptions) -> KeepaliveConfig {
    let pings = options
        .positive_duration("grpc-keepalive-interval")
        .zip(options.positive_duration("grpc-keepalive-timeout"));
    let (ping_after, ping_timeout) = pings.unwrap_or((GRPC_PING_AFTER, GRPC_PING_TIMEOUT));
    KeepaliveConfig {
        client_ping_interval_min: options
            .positive_duration("grpc-keepalive-min-time")
            .unwrap_or(GRPC_PING_INTERVAL_MIN),
        ping_after,
        ping_timeout,
    }
}

/// Reads `--watch-progress-notify-interval`. Zero or less means the default, and a value below the minimum is
/// raised with a notice.
fn progress_interval(options: &FlagOptions, notices: &mut Vec<ConfigNotice>) -> Duration {
    match options.positive_duration("watch-progress-notify-interval") {
        None => PROGRESS_INTERVAL_DEFAULT,
        Some(interval) if interval < PROGRESS_INTERVAL_MIN => {
            notices.push(ConfigNotice::Adjusted(
                "adjusting watch progress notify interval to minimum period, 100ms".to_owned(),
            ));
            PROGRESS_INTERVAL_MIN
        }
        Some(interval) => interval,
    }
}

pub(super) fn saturating_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
