//! HTTP requests on the client port: health checks, the version, the metrics and profiles.

use std::collections::VecDeque;
use std::sync::Arc;

use super::reports;
use super::scrape::{PendingScrape, ScrapeFormat, accepts_gzip};
use crate::status::debug;
use crate::status::http::{self, EndpointResponse, HealthCounters, HttpStep, WaitingRequest, fields, route};
use crate::status::metrics::{MetricSources, ShardCounts};
use etchd_clients::front::{AllowedOrigin, ClientFrontend, HttpOrigin, ListenerRole, NotServed};
use etchd_platform::io::Waker;
use etchd_platform::os::clock::Clock;
use etchd_platform::profile::ProfileRecording;
use etchd_protocol::session::{ClientLimit, HttpRequest};
use etchd_sequencer::node::View;
use etchd_state::apply::alarms::kind;
use etchd_state::usage::UsageStats;
use etchd_stdx::time::Monotonic;

/// The HTTP requests of a core, and the results of its health checks.
#[derive(Default)]
pub(crate) struct HttpRequests {
    health: HealthCounters,
    /// Requests for metrics or variables that are waiting for the next gathering round.
    wanting: Vec<(PendingHttpRequest, ScrapeFormat)>,
    /// Requests that the current round will serve.
    requested: Vec<(PendingHttpRequest, ScrapeFormat)>,
    /// The responses to those requests, while they are being rendered.
    scrape: Option<PendingScrape>,
    /// Requests that wait for a CPU profile.
    profiles: Vec<(PendingHttpRequest, ProfileRecording)>,
    /// Wakes the loop when a profile or a scrape is ready. It is set before the first request.
    pub(super) waker: Option<Waker>,
    /// The member's usage statistics. It is set before the first request.
    pub(super) usage_stats: Arc<UsageStats>,
    /// Requests that wait for ReadIndex, in order.
    reading: VecDeque<(PendingHttpRequest, WaitingRequest)>,
}

/// A request that is waiting for its response.
struct PendingHttpRequest {
    from: HttpOrigin,
    origin: AllowedOrigin,
}

impl HttpRequests {
    /// Handles the shard's HTTP requests. Those that need metrics, a profile or a read index are queued. Also
    /// responds to queued requests whose result is ready.
    pub(super) fn respond(&mut self, front: &mut ClientFrontend, view: &View, now: Monotonic) {
        while let Some((from, request)) = front.poll_http() {
            let (origin, served) = front.check_http(&request, &from);
            if served.is_ok() && from.serves != ListenerRole::Metrics && front.is_for_gateway(&request) {
                let cors =
                    http::cors_fields(&origin).into_iter().map(|(name, value)| (name, value.to_owned()));
                let date = [("Date", http::date(Clock.unix_millis() / 1_000))];
                front.begin_json(from, &request, cors.chain(date).collect(), view, now);
                continue;
            }
            let requester = PendingHttpRequest { from, origin };
            let step = match served {
                Ok(()) => route_request(&request, from.serves, view),
                Err(reason) => {
                    if let NotServed::Host(host) = &reason {
                        reports::log_unknown_host(host, now);
                    }
                    HttpStep::Response(http::not_served(reason, &request.method))
                }
            };
            match step {
                HttpStep::Response(response) => self.send(front, &requester, now, &response),
                HttpStep::NeedsMetrics if request.field("accept-encoding").is_some_and(accepts_gzip) => {
                    self.wanting.push((requester, ScrapeFormat::CompressedMetrics));
                }
                HttpStep::NeedsMetrics => self.wanting.push((requester, ScrapeFormat::Metrics)),
                HttpStep::NeedsVars => self.wanting.push((requester, ScrapeFormat::Vars)),
                HttpStep::NeedsProfile(time) => {
                    let waker = self.waker.clone();
                    match ProfileRecording::begin(time, move || waker.iter().for_each(Waker::wake)) {
                        Ok(recording) => self.profiles.push((requester, recording)),
                        Err(error) => {
                            self.send(
                                front,
                                &requester,
                                now,
                                &debug::profile_response(Err(error.to_string())),
                            );
                        }
                    }
                }
                // The state of a member without peers is always current.
                HttpStep::NeedsRead(waiting) if view.local_read_ok => {
                    self.send(front, &requester, now, &waiting.finish(Ok(())));
                }
                HttpStep::NeedsRead(waiting) => {
                    front.begin_read_index();
                    self.reading.push_back((requester, waiting));
                }
            }
        }
        if !self.profiles.is_empty() {
            self.send_finished_profiles(front, now);
        }
        if let Some(responses) = self.scrape.as_ref().and_then(PendingScrape::poll) {
            self.scrape = None;
            self.requested
                .drain(..)
                .for_each(|(requester, form)| send(front, &requester, now, &responses[&form]));
        }
        while let Some(result) = front.poll_read_index() {
            let (requester, waiting) = self.reading.pop_front().expect("each has asked once");
            let result = result.map_err(|rejection| rejection.status().message);
            let response = waiting.finish(result.as_ref().copied().map_err(AsRef::as_ref));
            self.send(front, &requester, now, &response);
        }
    }

    /// Sends the finished profiles, and ends those whose clients have disconnected. As in Go, a client that has
    /// only half-closed the connection gets what was recorded until then.
    fn send_finished_profiles(&mut self, front: &mut ClientFrontend, now: Monotonic) {
        self.profiles.retain_mut(|(requester, recording)| {
            if !front.is_awaited(requester.from) {
                recording.end_early();
            }
            let Some(result) = recording.poll() else { return true };
            send(front, requester, now, &debug::profile_response(result));
            false
        });
    }

    /// Sends a response, and counts its health check results.
    fn send(
        &mut self,
        front: &mut ClientFrontend,
        to: &PendingHttpRequest,
        now: Monotonic,
        response: &EndpointResponse,
    ) {
        self.health.record(response);
        send(front, to, now, response);
    }

    /// True if requests are waiting for metrics, and this core is not already gathering counters for earlier requests.
    pub(super) fn needs_metrics_round(&self) -> bool {
        self.requested.is_empty() && !self.wanting.is_empty()
    }

    /// Picks the waiting requests that the next gathering of all cores' counters will serve. Returns false if no
    /// gathering is due. After true, the caller must gather the counters and call [`HttpRequests::render`].
    pub(super) fn begin_metrics_round(&mut self) -> bool {
        let is_due = self.needs_metrics_round();
        if is_due {
            // Only requests that get the same text share a round.
            let may_see_usage = self.wanting[0].0.from.may_see_usage;
            let wanting = std::mem::take(&mut self.wanting).into_iter();
            (self.requested, self.wanting) =
                wanting.partition(|(requester, _)| requester.from.may_see_usage == may_see_usage);
        }
        is_due
    }

    /// Starts rendering the responses to the pending metrics and variables requests. They are sent in a later event
    /// loop iteration.
    pub(super) fn render(&mut self, sources: Arc<MetricSources>, now: Monotonic) {
        let show_names = self.requested.iter().all(|(requester, _)| requester.from.may_see_usage);
        let forms = self.requested.iter().map(|(_, form)| *form).collect();
        let waker = self.waker.clone().expect("it is set before the first request");
        self.scrape =
            Some(PendingScrape::begin(sources, Arc::clone(&self.usage_stats), show_names, forms, waker, now));
    }

    /// This core's request, traffic, watch and health check counters, for the metrics.
    pub(super) fn counts(&self, front: &ClientFrontend) -> ShardCounts {
        let (counters, gauges) = (front.counters(), front.gauges());
        let (received_bytes, sent_bytes) = counters.traffic();
        ShardCounts {
            calls: counters.rpcs().to_vec(),
            seconds: counters.seconds().to_vec(),
            durations: counters.durations().to_vec(),
            clients: counters.clients().to_vec(),
            received_bytes,
            sent_bytes,
            bounds_reached: *counters.bounds_reached(),
            held_bytes: gauges.held_bytes,
            outstanding: gauges.outstanding,
            proposals_failed: counters.proposals_failed(),
            over_limits: counters.over_limits + counters.bounds_reached()[ClientLimit::ClientBytes as usize],
            paused: gauges.paused,
            watch: gauges.watch,
            health: self.health.clone(),
            ..ShardCounts::none()
        }
    }
}

/// Routes a request with the member status that `view` shows.
fn route_request(request: &HttpRequest, serves: ListenerRole, view: &View) -> HttpStep {
    let status = http::MemberStatus {
        cluster_version: view.cluster_version.as_deref().map(str::to_owned),
        // Only their kinds are used.
        alarms: view
            .shown_alarms(0, kind::NONE)
            .iter()
            .map(|alarm| http::ActiveAlarm::of(alarm.alarm))
            .collect(),
        has_leader: view.leader != 0,
        availability: view.availability,
    };
    route(request, serves, &status)
}

/// Sends a response with its CORS and `Date` headers.
fn send(front: &mut ClientFrontend, to: &PendingHttpRequest, now: Monotonic, response: &EndpointResponse) {
    let date = http::date(Clock.unix_millis() / 1_000);
    let fields = fields(response, &to.origin, &date);
    // For a HEAD request, the session sends only the length of the body.
    front.respond_http(to.from, now, response.code, &fields, response.body.clone());
}
