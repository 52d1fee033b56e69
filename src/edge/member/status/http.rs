//! The responses to HTTP requests on the client port: `/version`, `/health`, `/livez`, `/readyz`, `/metrics`, and
//! etcd's 404 for other paths.
//!
//! This code does no I/O: it converts a request line and a [`MemberStatus`] to a [`HttpStep`]. If the response depends on a
//! linearizable read, the step says so, and the caller continues with the result of the read.

use std::time::Duration;

use bytes::Bytes;

use super::debug;
use super::metrics::CONTENT_TYPE;
use etchd_clients::front::{AllowedOrigin, ListenerRole, NotServed};
use etchd_clients::gateway;
use etchd_consensus::cluster::version_json;
use etchd_protocol::session::{Code, HttpRequest};
use etchd_protocol::wire::grpc::status::quote;
use etchd_state::api::availability::{Availability, Probe};
use etchd_state::apply::alarms::kind;
use etchd_stdx::percent;
use etchd_stdx::time::timestamp;

/// An active alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActiveAlarm {
    /// A member's data has reached its quota.
    NoSpace,
    /// The members' data differs.
    Corrupt,
    /// An alarm of a kind that only later versions know.
    Unknown,
}

impl ActiveAlarm {
    /// The alarm with this number on the wire.
    pub fn of(number: i32) -> ActiveAlarm {
        match number {
            kind::NO_SPACE => ActiveAlarm::NoSpace,
            kind::CORRUPT => ActiveAlarm::Corrupt,
            _ => ActiveAlarm::Unknown,
        }
    }

    /// The name of the alarm, as in etcd's API.
    pub fn name(self) -> &'static str {
        match self {
            ActiveAlarm::NoSpace => "NOSPACE",
            ActiveAlarm::Corrupt => "CORRUPT",
            ActiveAlarm::Unknown => "UNKNOWN",
        }
    }
}

/// The member state that responses depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// The cluster version, such as `3.7.0`. `None` until it is decided.
    pub cluster_version: Option<String>,
    /// The active alarms, in the order in which they are listed.
    pub alarms: Vec<ActiveAlarm>,
    /// True if a leader is known.
    pub has_leader: bool,
    /// What the member may serve.
    pub availability: Availability,
}

/// The next step for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum HttpStep {
    /// Send this response.
    Response(EndpointResponse),
    /// Collect the metrics, and send [`metrics`] with their text.
    NeedsMetrics,
    /// Collect the variables, and send [`debug::vars_response`] with their text.
    NeedsVars,
    /// Record a CPU profile for this time, and send [`debug::profile_response`] with it.
    NeedsProfile(Duration),
    /// Do a linearizable read without a key, and continue with its result.
    NeedsRead(WaitingRequest),
}

/// A request that waits for a linearizable read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingRequest(StatusQuery);

#[derive(Clone, Debug, PartialEq, Eq)]
enum StatusQuery {
    Health,
    Checks { kind: &'static str, names: Vec<&'static str>, verbose: bool, status: MemberStatus },
}

impl WaitingRequest {
    /// Returns the response for the result of the read. An error is the text of its gRPC status, such as
    /// `etcdserver: request timed out`.
    pub fn finish(self, read: Result<(), &str>) -> EndpointResponse {
        match self.0 {
            StatusQuery::Health => health_response(read.err().map(|error| format!("RANGE ERROR:{error}"))),
            StatusQuery::Checks { kind, names, verbose, status } => {
                checks_response(kind, &names, verbose, &status, read)
            }
        }
    }
}

/// A response, without the headers that all responses share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointResponse {
    /// The status code, such as 200.
    pub code: u16,
    /// The headers specific to this response.
    pub headers: Vec<(&'static str, &'static str)>,
    /// The target of a redirect.
    location: Option<String>,
    /// The response body.
    pub body: Bytes,
    /// The result if this is a `/health` response, for [`HealthCounters::record`].
    health: Option<bool>,
    /// The kind, name and result of each check that ran, for [`HealthCounters::record`].
    checks: Vec<(&'static str, &'static str, bool)>,
}

const TEXT: (&str, &str) = ("Content-Type", "text/plain; charset=utf-8");
const JSON: (&str, &str) = ("Content-Type", "application/json");
const NO_SNIFF: (&str, &str) = ("X-Content-Type-Options", "nosniff");

const LIVEZ: &str = "livez";
const READYZ: &str = "readyz";
const DATA_CORRUPTION: &str = "data_corruption";
const SERIALIZABLE_READ: &str = "serializable_read";
const LINEARIZABLE_READ: &str = "linearizable_read";
const NON_LEARNER: &str = "non_learner";
const READYZ_CHECKS: [&str; 4] = [DATA_CORRUPTION, SERIALIZABLE_READ, LINEARIZABLE_READ, NON_LEARNER];
const LIVEZ_CHECKS: [&str; 1] = [SERIALIZABLE_READ];

/// Routes a request. `target` is the path and query from the request line.
pub fn handle(method: &str, target: &str, status: &MemberStatus) -> HttpStep {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    debug::route_debug(method, path, query).unwrap_or_else(|| handle_path(method, target, status))
}

/// Routes a request on a metrics-only listener (`--listen-metrics-urls`). It serves neither `/version` nor
/// `/debug/`.
pub fn handle_monitoring(method: &str, target: &str, status: &MemberStatus) -> HttpStep {
    match target {
        "/version" => not_found(),
        target if target.starts_with("/version?") => not_found(),
        target => handle_path(method, target, status),
    }
}

/// Routes `/metrics`, `/version`, `/health`, `/livez` and `/readyz`. The last two run all checks that `exclude`
/// does not name, or only the one in a path such as `/readyz/non_learner`.
fn handle_path(method: &str, target: &str, status: &MemberStatus) -> HttpStep {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let (kind, check) = match path {
        "/metrics" => return HttpStep::NeedsMetrics,
        "/version" => return only_get(method, || HttpStep::Response(version_response(status))),
        "/health" => return only_get(method, || handle_health(query, status)),
        _ => match path.strip_prefix('/').map(|rest| rest.split_once('/').unwrap_or((rest, ""))) {
            Some(parts) => parts,
            None => return not_found(),
        },
    };
    let (kind, all): (_, &[&'static str]) = match kind {
        LIVEZ => (LIVEZ, &LIVEZ_CHECKS),
        READYZ => (READYZ, &READYZ_CHECKS),
        _ => return not_found(),
    };
    let root = path.len() == kind.len() + 1;
    let excluded = if root { parameter_values(query, "exclude") } else { Vec::new() };
    let names: Vec<&'static str> = all
        .iter()
        .copied()
        .filter(|name| if root { !excluded.iter().any(|e| e == name) } else { *name == check })
        .collect();
    if !root && names.is_empty() {
        return not_found();
    }
    only_get(method, || run_checks(kind, names, query, status))
}

/// The response to `/metrics`.
pub fn metrics(text: impl Into<Bytes>) -> EndpointResponse {
    EndpointResponse::new(200, vec![("Content-Type", CONTENT_TYPE)], text)
}

/// The response to `/metrics` for a client that accepts gzip.
pub fn compressed_metrics(gzip: Bytes) -> EndpointResponse {
    EndpointResponse::new(200, vec![("Content-Encoding", "gzip"), ("Content-Type", CONTENT_TYPE)], gzip)
}

/// The response to a request that is not routed: a CORS preflight, a disallowed host, or a redirect.
pub fn not_served(reason: NotServed, method: &str) -> EndpointResponse {
    let location = match reason {
        NotServed::Preflight => return EndpointResponse::new(200, vec![], Vec::new()),
        NotServed::Host(host) => return error_response(421, &unknown_host(&host)),
        NotServed::Moved(location) => location,
    };
    const PAGE: (&str, &str) = ("Content-Type", "text/html; charset=utf-8");
    let is_read = method == "GET" || method == "HEAD";
    let page = if is_read { redirect_page(&location) } else { String::new() };
    let mut response = EndpointResponse::new(307, is_read.then_some(PAGE).into_iter().collect(), page);
    response.location = Some(location);
    response
}

/// A page with a link, for browsers that do not follow the `Location` header.
fn redirect_page(location: &str) -> String {
    let escapes = [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&#34;"), ("'", "&#39;")];
    let link = escapes.iter().fold(location.to_owned(), |text, (from, to)| text.replace(from, to));
    format!("<a href=\"{link}\">Temporary Redirect</a>.\n\n")
}

/// etcd's error text for a host that `--host-whitelist` does not contain.
fn unknown_host(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  \
         - e.g. etcd --host-whitelist {}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n",
        quote(host.as_bytes())
    )
}

/// The response to a request that the member cannot serve until it is ready.
pub fn not_ready(why: &str) -> EndpointResponse {
    error_response(503, &format!("not ready: {why}"))
}

/// A gRPC error as the JSON gateway returns it.
pub(crate) fn gateway_error(code: Code, text: &str) -> EndpointResponse {
    EndpointResponse::new(gateway::http_status(code), vec![JSON], gateway::status_json(code, text))
}

fn not_found() -> HttpStep {
    HttpStep::Response(error_response(404, "404 page not found"))
}

/// An error as Go sends it: the text and a newline.
fn error_response(code: u16, text: &str) -> EndpointResponse {
    EndpointResponse::new(code, vec![TEXT, NO_SNIFF], format!("{text}\n").into_bytes())
}

/// Calls `response` for a GET request, and returns 405 for any other method.
fn only_get(method: &str, response: impl FnOnce() -> HttpStep) -> HttpStep {
    if method == "GET" {
        return response();
    }
    HttpStep::Response(EndpointResponse::not_allowed("GET"))
}

fn version_response(status: &MemberStatus) -> EndpointResponse {
    let body = version_json(etchd_consensus::cluster::ETCD_VERSION, status.cluster_version.as_deref());
    EndpointResponse::new(200, vec![JSON], body.into_bytes())
}

/// Handles `/health`: checks the alarms that `exclude` does not name, then the leader, and then a linearizable read.
/// With `serializable=true`, only the alarms are checked. A condition that fails reads is reported first.
fn handle_health(query: &str, status: &MemberStatus) -> HttpStep {
    let excluded = parameter_values(query, "exclude");
    let alarm = status.alarms.iter().find(|alarm| !excluded.iter().any(|name| name == alarm.name()));
    if let Some(alarm) = alarm {
        return HttpStep::Response(health_response(Some(format!("ALARM {}", alarm.name()))));
    }
    if parameter_values(query, "serializable").first().is_some_and(|value| value == "true") {
        return HttpStep::Response(health_response(None));
    }
    if let Some(reason) = status.availability.failure_of(Probe::Read) {
        return HttpStep::Response(health_response(Some(reason.to_owned())));
    }
    if !status.has_leader {
        return HttpStep::Response(health_response(Some("RAFT NO LEADER".to_owned())));
    }
    HttpStep::NeedsRead(WaitingRequest(StatusQuery::Health))
}

/// The JSON response to `/health`: 503 with the reason in `bad`, or 200 if there is none.
fn health_response(bad: Option<String>) -> EndpointResponse {
    let good = bad.is_none();
    let reason = serde_json::Value::from(bad.unwrap_or_default());
    let text = format!("{{\"health\":\"{good}\",\"reason\":{reason}}}");
    let mut response = if good {
        EndpointResponse::new(200, vec![TEXT], text.into_bytes())
    } else {
        error_response(503, &text)
    };
    response.health = Some(good);
    response
}

/// Runs the named checks of `kind`, which is `livez` or `readyz`. If a check needs a linearizable read, returns a step
/// that requests it. If the member's condition fails that check, no read is needed.
fn run_checks(kind: &'static str, names: Vec<&'static str>, query: &str, status: &MemberStatus) -> HttpStep {
    let verbose = has_parameter(query, "verbose");
    if names.contains(&LINEARIZABLE_READ) && status.availability.failure_of(Probe::Read).is_none() {
        let status = status.clone();
        return HttpStep::NeedsRead(WaitingRequest(StatusQuery::Checks { kind, names, verbose, status }));
    }
    HttpStep::Response(checks_response(kind, &names, verbose, status, Ok(())))
}

/// Evaluates the named checks, with `read` as the result of the linearizable read. Returns 503 with a line per
/// check if any fails, and otherwise 200, with those lines only if `verbose`.
fn checks_response(
    kind: &'static str,
    names: &[&'static str],
    verbose: bool,
    status: &MemberStatus,
    read: Result<(), &str>,
) -> EndpointResponse {
    let mut report = String::new();
    let mut checks = Vec::with_capacity(names.len());
    for name in names {
        let fails = |probe| status.availability.failure_of(probe);
        let failure = match *name {
            DATA_CORRUPTION => fails(Probe::Intact)
                .or(status.alarms.contains(&ActiveAlarm::Corrupt).then_some("alarm activated: CORRUPT")),
            NON_LEARNER => fails(Probe::Voter),
            LINEARIZABLE_READ => fails(Probe::Read).or(read.err()),
            // A serializable read needs only memory, so any server that responds is alive.
            _ => fails(Probe::LocalRead).filter(|_| kind == READYZ),
        };
        match failure {
            Some(reason) => report.push_str(&format!("[-]{name} failed: {reason}\n")),
            None => report.push_str(&format!("[+]{name} ok\n")),
        }
        checks.push((kind, *name, failure.is_none()));
    }
    let mut response = if checks.iter().any(|(_, _, passed)| !passed) {
        error_response(503, &report)
    } else {
        let body = if verbose { format!("{report}ok\n") } else { "ok\n".to_owned() };
        EndpointResponse::new(200, vec![TEXT, NO_SNIFF], body.into_bytes())
    };
    response.checks = checks;
    response
}

/// All values of a key in the query that are not empty, decoded.
fn parameter_values(query: &str, key: &str) -> Vec<String> {
    query_pairs(query)
        .filter(|(name, value)| name == key && !value.is_empty())
        .map(|(_, value)| value)
        .collect()
}

fn has_parameter(query: &str, key: &str) -> bool {
    query_pairs(query).any(|(name, _)| name == key)
}

/// The pairs of a query. As in Go, a pair with a semicolon or an invalid escape is dropped.
fn query_pairs(query: &str) -> impl Iterator<Item = (String, String)> + '_ {
    query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')).filter_map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let unescape = |text: &str| percent::decode_text(&text.replace('+', " "));
        Some((unescape(name)?, unescape(value)?))
    })
}

impl EndpointResponse {
    pub(super) fn new(
        code: u16,
        headers: Vec<(&'static str, &'static str)>,
        body: impl Into<Bytes>,
    ) -> EndpointResponse {
        EndpointResponse {
            code,
            headers,
            location: None,
            body: body.into(),
            health: None,
            checks: Vec::new(),
        }
    }

    /// The 405 response for an unsupported method. `allowed` is the value of its `Allow` header.
    pub(super) fn not_allowed(allowed: &'static str) -> EndpointResponse {
        let mut response = error_response(405, "Method Not Allowed");
        response.headers.insert(0, ("Allow", allowed));
        response
    }
}

/// The CORS headers that let a web page read a response.
pub fn cors_fields(origin: &AllowedOrigin) -> Vec<(&'static str, &str)> {
    let Some(origin) = origin else { return Vec::new() };
    vec![
        ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
        ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
        ("Access-Control-Allow-Origin", origin),
    ]
}

/// The date in the form `Sat, 21 Nov 2026 12:10:16 GMT` (RFC 9110, section 5.6.7).
pub fn date(unix_seconds: u64) -> String {
    timestamp(std::time::Duration::from_secs(unix_seconds)).strftime("%a, %d %b %Y %T GMT").to_string()
}

/// The results of health requests since the process began.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthCounters {
    /// The number of times that `/health` reported a healthy member.
    pub good: u64,
    /// The number of times that `/health` reported an unhealthy member.
    pub bad: u64,
    livez: [CheckCounts; LIVEZ_CHECKS.len()],
    readyz: [CheckCounts; READYZ_CHECKS.len()],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CheckCounts {
    passed: u64,
    failed: u64,
    passed_last: bool,
}

/// A check of `/livez` or `/readyz`, with its results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckResults {
    /// Either `livez` or `readyz`.
    pub kind: &'static str,
    /// The name of the check, such as `serializable_read`.
    pub name: &'static str,
    /// The number of times that the check passed.
    pub passed_count: u64,
    /// The number of times that the check failed.
    pub failed_count: u64,
    /// The last result of the check.
    pub passed_last: bool,
}

impl HealthCounters {
    /// Adds the results of another shard.
    pub fn add(&mut self, other: &HealthCounters) {
        self.good += other.good;
        self.bad += other.bad;
        let checks = self.livez.iter_mut().chain(&mut self.readyz);
        for (check, more) in checks.zip(other.livez.iter().chain(&other.readyz)) {
            // It is not known which shard made the last check, so a failure takes precedence.
            check.passed_last = match (check.passed + check.failed, more.passed + more.failed) {
                (0, _) => more.passed_last,
                (_, 0) => check.passed_last,
                _ => check.passed_last && more.passed_last,
            };
            check.passed += more.passed;
            check.failed += more.failed;
        }
    }

    /// Counts the health check results that a response carries.
    pub fn record(&mut self, response: &EndpointResponse) {
        match response.health {
            Some(true) => self.good += 1,
            Some(false) => self.bad += 1,
            None => {}
        }
        for (kind, name, passed) in &response.checks {
            let (counts, names): (&mut [CheckCounts], &[&str]) = if *kind == LIVEZ {
                (&mut self.livez, &LIVEZ_CHECKS)
            } else {
                (&mut self.readyz, &READYZ_CHECKS)
            };
            for (count, _) in counts.iter_mut().zip(names).filter(|(_, other)| *other == name) {
                count.passed += u64::from(*passed);
                count.failed += u64::from(!passed);
                count.passed_last = *passed;
            }
        }
    }

    /// The results of all checks.
    pub fn checks(&self) -> impl Iterator<Item = CheckResults> + '_ {
        let livez = LIVEZ_CHECKS.iter().zip(&self.livez).map(|(name, counts)| (LIVEZ, *name, counts));
        let readyz = READYZ_CHECKS.iter().zip(&self.readyz).map(|(name, counts)| (READYZ, *name, counts));
        livez.chain(readyz).map(|(kind, name, counts)| CheckResults {
            kind,
            name,
            passed_count: counts.passed,
            failed_count: counts.failed,
            passed_last: counts.passed_last,
        })
    }
}

/// Routes a request on a listener of this kind.
pub fn route(request: &HttpRequest, serves: ListenerRole, status: &MemberStatus) -> HttpStep {
    let path = request.origin_path();
    let target = if request.query.is_empty() { path.to_owned() } else { format!("{path}?{}", request.query) };
    let handler = if serves == ListenerRole::Metrics { handle_monitoring } else { handle };
    handler(&request.method, &target, status)
}

/// The headers of a response, including the CORS headers for `origin`.
pub fn fields<'a>(
    response: &'a EndpointResponse,
    origin: &'a AllowedOrigin,
    date: &'a str,
) -> Vec<(&'static str, &'a str)> {
    let mut fields = cors_fields(origin);
    fields.extend(response.headers.iter().copied());
    fields.extend(response.location.iter().map(|location| ("Location", &location[..])));
    fields.push(("Date", date));
    fields
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_state::api::availability::Condition;

    fn good() -> MemberStatus {
        MemberStatus {
            cluster_version: Some("3.7.0".to_owned()),
            has_leader: true,
            ..MemberStatus::default()
        }
    }

    #[test]
    fn a_superseded_member_is_alive_but_not_ready() {
        let status = MemberStatus { availability: Condition::Superseded.into(), ..good() };
        let targets =
            ["/livez", "/health?serializable=true", "/health", "/readyz", "/readyz/serializable_read"];
        assert_eq!(
            targets.map(|target| send_request("GET", target, &status, Ok(())).0),
            [200, 200, 503, 503, 503]
        );
    }

    #[test]
    fn a_stale_voter_is_alive_but_not_ready_for_serializable_reads() {
        let status = MemberStatus { availability: Condition::LeftBehind.into(), ..good() };
        let targets = ["/livez", "/readyz/serializable_read", "/readyz?exclude=linearizable_read"];
        assert_eq!(targets.map(|target| send_request("GET", target, &status, Ok(())).0), [200, 503, 503]);
    }

    /// Returns the response's code, content type and body. `read` is the result of the linearizable read, if one
    /// is needed.
    fn send_request(
        method: &str,
        target: &str,
        status: &MemberStatus,
        read: Result<(), &str>,
    ) -> (u16, String, String) {
        let response = match handle(method, target, status) {
            HttpStep::Response(response) => response,
            HttpStep::NeedsMetrics => metrics("m 1\n".to_owned()),
            HttpStep::NeedsRead(waiting) => waiting.finish(read),
            step => panic!("{step:?}"),
        };
        let content_type =
            response.headers.iter().find(|(name, _)| *name == "Content-Type").map_or("", |(_, value)| value);
        (response.code, content_type.to_owned(), String::from_utf8(response.body.to_vec()).unwrap())
    }

    fn body(target: &str, status: &MemberStatus) -> (u16, String) {
        let (code, _, body) = send_request("GET", target, status, Ok(()));
        (code, body)
    }

    #[test]
    fn versions() {
        let (code, content_type, text) = send_request("GET", "/version", &good(), Ok(()));
        assert_eq!((code, content_type.as_str()), (200, "application/json"));
        assert_eq!(text, r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}"#);
        let text = body("/version", &MemberStatus::default()).1;
        assert_eq!(text, r#"{"etcdserver":"3.7.5","etcdcluster":"not_decided","storage":"unknown"}"#);
    }

    #[test]
    fn health_in_its_order() {
        let fine = (200, r#"{"health":"true","reason":""}"#.to_owned());
        let bad = |reason: &str| (503, format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n"));
        assert!(matches!(handle("GET", "/health", &good()), HttpStep::NeedsRead(_)));
        assert_eq!(body("/health", &good()), fine);
        let timed_out = send_request("GET", "/health", &good(), Err("etcdserver: request timed out"));
        assert_eq!((timed_out.0, timed_out.2), bad("RANGE ERROR:etcdserver: request timed out"));

        let alone = MemberStatus { has_leader: false, ..good() };
        assert_eq!(body("/health", &alone), bad("RAFT NO LEADER"));
        assert!(matches!(handle("GET", "/health?serializable=true", &alone), HttpStep::Response(_)));
        assert_eq!(body("/health?serializable=true", &alone), fine);
        assert_eq!(body("/health?serializable=1", &alone), bad("RAFT NO LEADER"));

        let full = MemberStatus { alarms: vec![ActiveAlarm::NoSpace, ActiveAlarm::Corrupt], ..good() };
        assert_eq!(body("/health", &full), bad("ALARM NOSPACE"));
        assert_eq!(body("/health?exclude=NOSPACE&exclude=x", &full), bad("ALARM CORRUPT"));
        assert_eq!(body("/health?exclude=NOSPACE&exclude=CORRUPT", &full), fine);
        assert_eq!(body("/health?exclude=NOSPAC%45&serializable=true", &full), bad("ALARM CORRUPT"));
    }

    #[test]
    fn liveness_and_readiness() {
        assert_eq!(body("/livez", &good()), (200, "ok\n".to_owned()));
        assert_eq!(body("/livez?verbose", &good()), (200, "[+]serializable_read ok\nok\n".to_owned()));
        assert!(matches!(handle("GET", "/livez", &good()), HttpStep::Response(_)));
        assert!(matches!(handle("GET", "/readyz", &good()), HttpStep::NeedsRead(_)));
        assert!(matches!(handle("GET", "/readyz?exclude=linearizable_read", &good()), HttpStep::Response(_)));
        assert_eq!(body("/readyz", &good()), (200, "ok\n".to_owned()));
        let verbose = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n";
        assert_eq!(body("/readyz?verbose=", &good()), (200, verbose.to_owned()));
        assert_eq!(body("/readyz/non_learner?verbose", &good()), (200, "[+]non_learner ok\nok\n".to_owned()));
        let learner = MemberStatus {
            availability: Condition::Learner.into(),
            alarms: vec![ActiveAlarm::Corrupt, ActiveAlarm::NoSpace],
            ..good()
        };
        let (code, content_type, text) =
            send_request("GET", "/readyz", &learner, Err("etcdserver: no leader"));
        assert_eq!((code, content_type.as_str()), (503, "text/plain; charset=utf-8"));
        assert_eq!(
            text,
            "[-]data_corruption failed: alarm activated: CORRUPT\n[+]serializable_read ok\n\
             [-]linearizable_read failed: etcdserver: no leader\n[-]non_learner failed: not supported for learner\n\n"
        );
        let some = "/readyz?exclude=data_corruption&exclude=non_learner&exclude=unknown";
        assert_eq!(body(some, &learner), (200, "ok\n".to_owned()));
        // The parameter `exclude` has no effect if a single check is requested.
        assert_eq!(body("/readyz/non_learner?exclude=non_learner", &learner).0, 503);
        for path in ["/livez/non_learner", "/readyz/x", "/readyz/", "/livez/serializable_read/", "/livezx"] {
            assert_eq!(body(path, &good()).0, 404, "{path}");
        }
    }

    #[test]
    fn other_paths_and_methods() {
        for path in ["/", "/nope", "/version/", "/health/", "/members", "/v2/keys", "/v3/kv/range", "*"] {
            let (code, content_type, text) = send_request("GET", path, &good(), Ok(()));
            assert_eq!((code, content_type.as_str()), (404, "text/plain; charset=utf-8"), "{path}");
            assert_eq!(text, "404 page not found\n");
        }
        for path in ["/version", "/health", "/livez", "/readyz", "/readyz/non_learner"] {
            for method in ["POST", "HEAD", "PUT"] {
                let HttpStep::Response(response) = handle(method, path, &good()) else {
                    panic!("{method} {path}")
                };
                assert_eq!(response.code, 405, "{method} {path}");
                assert_eq!(response.headers, [("Allow", "GET"), TEXT, NO_SNIFF]);
                assert_eq!(response.body, "Method Not Allowed\n");
            }
        }
        assert_eq!(send_request("POST", "/metrics", &good(), Ok(())).1, CONTENT_TYPE);
    }

    /// A real etcd 3.7.4 gives the same responses.
    #[test]
    fn requests_that_are_not_served() {
        let request = |reason, method| {
            let response = not_served(reason, method);
            let fields =
                fields(&response, &None, "now").iter().map(|(n, v)| format!("{n}: {v}")).collect::<Vec<_>>();
            (response.code, fields.join(", "), String::from_utf8(response.body.to_vec()).unwrap())
        };
        let moved = || NotServed::Moved("/a?b&c".to_owned());
        let (code, fields, page) = request(moved(), "GET");
        assert_eq!(
            (code, &*fields),
            (307, "Content-Type: text/html; charset=utf-8, Location: /a?b&c, Date: now")
        );
        assert_eq!(page, "<a href=\"/a?b&amp;c\">Temporary Redirect</a>.\n\n");
        assert_eq!(request(moved(), "POST"), (307, "Location: /a?b&c, Date: now".to_owned(), String::new()));
        assert_eq!(request(NotServed::Preflight, "OPTIONS"), (200, "Date: now".to_owned(), String::new()));
        let (code, _, text) = request(NotServed::Host("ev\"il".to_owned()), "GET");
        assert_eq!((code, text.len()), (421, 368));
        assert!(text.contains("  - e.g. etcd --host-whitelist \"ev\\\"il\"\n\nThis requirement"), "{text}");
    }

    /// A real etcd gives the same responses on `--listen-metrics-urls`.
    #[test]
    fn monitoring_alone() {
        let request = |method, target| match handle_monitoring(method, target, &good()) {
            HttpStep::Response(response) => response.code,
            _ => 200,
        };
        for target in ["/metrics", "/health", "/health?exclude=NOSPACE", "/livez", "/readyz/non_learner"] {
            assert_eq!(request("GET", target), 200, "{target}");
        }
        for target in ["/version", "/version?x", "/", "/debug/vars", "/v3/kv/range"] {
            assert_eq!(request("GET", target), 404, "{target}");
        }
        assert_eq!((request("OPTIONS", "/health"), request("POST", "/metrics")), (405, 200));
    }

    /// A real etcd gives the same response.
    #[test]
    fn other_paths_are_etcds_404() {
        let HttpStep::Response(response) = handle("GET", "/nope", &good()) else { panic!("no answer") };
        assert_eq!((response.code, &response.body[..]), (404, &b"404 page not found\n"[..]));
        let fields = [("Content-Type", "text/plain; charset=utf-8"), ("X-Content-Type-Options", "nosniff")];
        assert_eq!(response.headers, fields);
        assert_eq!(date(1_795_263_016), "Sat, 21 Nov 2026 12:10:16 GMT");
        assert_eq!(date(0), "Thu, 01 Jan 1970 00:00:00 GMT");
    }

    #[test]
    fn results_are_counted() {
        let mut counters = HealthCounters::default();
        let learner = MemberStatus { availability: Condition::Learner.into(), ..good() };
        for (target, status) in
            [("/health", good()), ("/health", MemberStatus::default()), ("/readyz", learner)]
        {
            let response = match handle("GET", target, &status) {
                HttpStep::Response(response) => response,
                HttpStep::NeedsRead(waiting) => waiting.finish(Ok(())),
                step => panic!("{step:?}"),
            };
            counters.record(&response);
        }
        assert_eq!((counters.good, counters.bad), (1, 1));
        let failed: Vec<&str> = counters.checks().filter(|c| c.failed_count == 1).map(|c| c.name).collect();
        assert_eq!(failed, ["non_learner"]);
        assert_eq!(counters.checks().filter(|c| c.passed_count == 1 && c.passed_last).count(), 3);
    }
}
