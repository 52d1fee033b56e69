//! Changes of the links that an operator may want to know of: which members are connected, which belong
//! to another cluster, whose clock is behind, and which get no snapshot.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Peers;
use crate::raft::MemberId;
use etchd_stdx::limits::peers::{CLOCK_DRIFT_MILLISECONDS_MAX, CLOCK_WARNING_SECONDS, REMOTES_MAX};
use etchd_stdx::time::Monotonic;

/// A change. It is reported once, until the state changes again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum News {
    /// This member is connected.
    Heard(MemberId),
    /// The connection from this member is lost, or could never be opened.
    Silent(MemberId),
    /// At the URL of this member, a member of another cluster answers and refuses everything.
    OfOtherCluster {
        /// The member that was expected there.
        member: MemberId,
        /// The id of the other cluster.
        cluster: u64,
    },
    /// A member of another cluster believes that this one belongs to its cluster. Its messages are refused.
    Stranger {
        /// The id of the other member.
        member: MemberId,
        /// The id of the other member's cluster.
        cluster: u64,
    },
    /// A snapshot has not arrived. Further failures for the same reason are not reported until one has.
    SnapshotFailed {
        /// The member that needs the snapshot.
        member: MemberId,
        /// Why it has failed. The text may come from that member.
        reason: String,
    },
    /// The clock of a member is behind. This is repeated as long as it lasts, as by etcd.
    ClockBehind {
        /// The member's answer to the probe.
        probe: Probe,
        /// By how much its clock is behind.
        drift: Duration,
    },
}

/// The answer of a member to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probe {
    /// The member that has answered.
    pub member: MemberId,
    /// The member's time since 1970.
    pub clock: Duration,
    /// The time from the question to the answer.
    pub round_trip: Duration,
}

/// The members of other clusters that were reported. Their number is limited; further ones are not reported.
#[derive(Debug, Default)]
pub(super) struct Strangers(BTreeSet<News>);

impl Peers {
    /// Returns the next change to report.
    pub fn poll_news(&mut self) -> Option<News> {
        self.news.pop_front()
    }

    /// Compares a member's clock with this one's, which shows `own` since 1970. As in etcd, only the member that is
    /// ahead reports a difference.
    pub fn compare_clock(&mut self, now: Monotonic, probe: Probe, own: Duration) {
        let behind = own.saturating_sub(probe.clock);
        // The answer may have been under way for nearly the whole round trip.
        if behind > probe.round_trip + Duration::from_millis(CLOCK_DRIFT_MILLISECONDS_MAX)
            && let Some(peer) = self.members.get_mut(&probe.member).filter(|peer| peer.warn_at <= now)
        {
            peer.warn_at = now + Duration::from_secs(CLOCK_WARNING_SECONDS);
            self.news.push_back(News::ClockBehind { probe, drift: behind - probe.round_trip / 2 });
        }
    }

    /// Notes the new state of a member.
    pub(super) fn note_news(&mut self, member: MemberId, news: News) {
        if let Some(peer) = self.members.get_mut(&member)
            && peer.told.replace(news.clone()).as_ref() != Some(&news)
        {
            self.news.push_back(news);
        }
    }

    /// Notes that a member of another cluster was refused.
    pub(super) fn note_stranger(&mut self, member: MemberId, cluster: u64) {
        let news = News::Stranger { member, cluster };
        if self.strangers.0.len() < REMOTES_MAX && self.strangers.0.insert(news.clone()) {
            self.news.push_back(news);
        }
    }
}
