//! The attempts of members to connect to each other. As in the real `Io`, each one continues until it has a result
//! or its member cancels it.

use std::collections::{BTreeMap, VecDeque};

use super::machine::SimProcess;
use super::network::peer_url;
use super::{SECOND, World, WorldEvent};
use crate::history::SimTime;
use crate::injected_bug::InjectedBug;
use etchd_consensus::peers::DialFailed;

/// With the injected bug M31, a member makes this many attempts at a time, and each of them for this long.
const THREADS: usize = 4;
const BLOCKED: SimTime = 2 * SECOND;

/// The attempts of one life of a member.
#[derive(Default)]
pub(super) struct DialAttempts {
    /// The token of each attempt in flight, by its link.
    in_flight: BTreeMap<usize, u64>,
    /// The tokens and the members of attempts that wait for others, which happens only with M31.
    waiting: VecDeque<(u64, usize)>,
}

impl World {
    /// Starts a connection attempt from `process` to the member at `url`. Its result is reported with `token`.
    pub(super) fn member_dials(&mut self, process: SimProcess, token: u64, url: &str) {
        let member = (0..self.machines.len()).find(|member| peer_url(*member) == url);
        let member = member.expect("members know only each other");
        self.dials.entry(process.life).or_default().waiting.push_back((token, member));
        self.begin_dials(process);
    }

    /// Starts the process's queued connection attempts. With the injected bug M31, at most `THREADS` are in flight.
    fn begin_dials(&mut self, process: SimProcess) {
        let has_threads = self.injected_bug == Some(InjectedBug::M31);
        while let Some(dials) = self.dials.get_mut(&process.life)
            && (!has_threads || dials.in_flight.len() < THREADS)
            && let Some((token, member)) = dials.waiting.pop_front()
        {
            let link = self.new_member_link(process, member);
            self.dials.entry(process.life).or_default().in_flight.insert(link, token);
            if has_threads {
                self.after(BLOCKED, WorldEvent::DialEnds { link, result: Err(DialFailed::Other) });
            }
        }
    }

    /// Fails the connection attempt with this `token`, if it is still in flight. The injected bug M31 ignores the
    /// cancellation.
    pub(super) fn member_cancels_dial(&mut self, process: SimProcess, token: u64) {
        let mut in_flight = self.dials[&process.life].in_flight.iter();
        let link = in_flight.find(|(_, of)| **of == token).map(|(link, _)| *link);
        if let Some(link) = link
            && self.injected_bug != Some(InjectedBug::M31)
        {
            self.dial_ends(link, Err(DialFailed::Other));
        }
    }

    /// Removes the connection attempt on `link` from those in flight, and starts any queued ones. Returns its token, or
    /// `None` if it had already ended.
    pub(super) fn take_dial(&mut self, process: SimProcess, link: usize) -> Option<u64> {
        let token = self.dials.get_mut(&process.life)?.in_flight.remove(&link)?;
        self.begin_dials(process);
        Some(token)
    }
}
