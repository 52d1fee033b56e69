//! Probes, which measure the round trip time to each peer listed in the log and compare its clock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::calls::{CallPurpose, CompletedCall};
use super::connections::AfterInput;
use super::core::PeerState;
use super::effects::PeerEffect;
use super::events::{PeerEvent, ProbeResponse};
use super::queries::PeerQuery;
use super::responses::read_clock;
use crate::raft::MemberId;
use etchd_stdx::limits::peers::PROBE_SECONDS;
use etchd_stdx::time::Monotonic;

/// Milliseconds by which a peer's clock may be behind before a warning is logged, as in etcd.
const CLOCK_DRIFT_MILLISECONDS_MAX: u64 = 1_000;
/// Seconds between two such warnings about a member, as in etcd.
const CLOCK_WARNING_SECONDS: u64 = 30;

#[derive(Debug, Default)]
pub(super) struct PeerProber {
    probe_at: BTreeMap<MemberId, Monotonic>,
    /// A member's clock is not reported again before this time.
    warn_at: BTreeMap<MemberId, Monotonic>,
}

impl PeerProber {
    /// Schedules the first probe of a member.
    pub(super) fn add(&mut self, now: Monotonic, member: MemberId) {
        self.probe_at.insert(member, now + Duration::from_secs(PROBE_SECONDS));
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.probe_at.remove(&member);
        self.warn_at.remove(&member);
    }

    /// Sends the probes that are due, each on a new connection. Reports a peer as silent if no event about it has been
    /// reported yet, since it has then never connected.
    pub(super) fn handle_timeout(&mut self, core: &mut PeerState, now: Monotonic) {
        for (&member, at) in &mut self.probe_at {
            if *at <= now {
                *at = now + Duration::from_secs(PROBE_SECONDS);
                let connection = core.dial_call(now, member, CallPurpose::Probe);
                core.request(connection, &PeerQuery::Clock.http_request());
                if core.members.known[&member].reported.is_none() {
                    // Members that start together have found each other by now.
                    core.members.report_event(member, PeerEvent::Silent(member));
                }
            }
            core.wake_by(*at);
        }
    }

    /// Records the round trip time, reports the peer's clock, and closes the connection.
    pub(super) fn handle_reply(core: &mut PeerState, done: &CompletedCall) -> AfterInput {
        core.members.update_counts(done.to, |counts| counts.round_trip_seconds.observe_duration(done.took));
        if let Some(clock) = read_clock(&done.reply.body) {
            core.effects.push_back(PeerEffect::Probed(ProbeResponse {
                member: done.to,
                clock,
                round_trip: done.took,
            }));
        }
        AfterInput::Close
    }

    /// Reports a peer whose clock is too far behind `own`, this member's Unix time, at most once per
    /// [`CLOCK_WARNING_SECONDS`].
    pub(super) fn compare_clock(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        probe: ProbeResponse,
        own: Duration,
    ) {
        let behind = own.saturating_sub(probe.clock);
        // The response may have been in flight for nearly the whole round trip.
        if behind > probe.round_trip + Duration::from_millis(CLOCK_DRIFT_MILLISECONDS_MAX)
            && core.members.known.contains_key(&probe.member)
            && self.warn_at.get(&probe.member).is_none_or(|at| *at <= now)
        {
            self.warn_at.insert(probe.member, now + Duration::from_secs(CLOCK_WARNING_SECONDS));
            core.members
                .events
                .push_back(PeerEvent::ClockBehind { probe, drift: behind - probe.round_trip / 2 });
        }
    }
}
