//! Decides when a member may act on its belief that it is the only voter.
//!
//! A sole voter needs no votes, so no quorum corrects a stale membership. The first member of a cluster that has
//! grown wrongly holds that belief when it returns with an empty or old data directory. Only its peers can correct
//! it, so it listens for them before it elects itself.
//!
//! Once it leads, its log may have diverged from theirs, and it ignores them. A deliberate restore next to
//! the remains of the old cluster looks exactly the same, so it must neither follow nor exit. The sequencer
//! decides whether it goes on serving clients (`node/foreign_leader.rs`).

use std::time::Duration;

use super::check::MessageRejected;
use super::conf::{ConfChange, ConfChangeKind};
use super::core::Raft;
use super::message::{Message, MessageKind};
use super::repair::is_term_probe;
use super::types::MemberId;
use etchd_stdx::types::LogIndex;

/// Election timeouts from startup for which a sole voter waits if unknown members of its cluster are running.
/// That covers an election among them with one split vote. The wait is bounded because they may be a minority
/// that was left running after a restore.
const UNKNOWN_PEER_ELECTIONS: u64 = 5;

/// How long a new member waits for forgotten peers if those can only be on its own machine. Their connection
/// attempts fail at once and are retried within 100 ms, so none waits for a TCP retransmission.
pub const LOCAL_PEERS_WAIT: Duration = Duration::from_millis(300);

/// The evidence that this member's membership may be stale.
#[derive(Debug)]
pub(super) struct SoleVoter {
    /// The tick from which a sole voter listens before it campaigns. `None` if its leader was removed.
    listens_since: Option<u64>,
    /// Ticks of silence before that, which count towards the wait.
    listened_before: u64,
    /// The highest commit index that a leader has announced, and that leader.
    announced: (LogIndex, MemberId),
    /// The last peer from outside the membership that has made contact.
    unknown_peer: Option<MemberId>,
    /// True if the member started without data, so another leader has nothing to overwrite.
    started_empty: bool,
}

impl SoleVoter {
    pub(super) fn new(applied: LogIndex, last: LogIndex, listened_ticks: u32) -> SoleVoter {
        SoleVoter {
            listens_since: Some(0),
            listened_before: listened_ticks.into(),
            announced: (LogIndex(0), MemberId::NONE),
            unknown_peer: None,
            // The first entry only adds the member itself.
            started_empty: applied == LogIndex(0) && last <= LogIndex(1),
        }
    }

    /// Updates the evidence of a stale member list after `change` was applied. The changed member stops counting as an
    /// unknown peer. If the change removes the leader, a sole voter stops waiting to hear from that leader.
    pub(super) fn handle_conf_change(&mut self, change: &ConfChange) {
        self.unknown_peer.take_if(|peer| *peer == change.member);
        if change.kind == ConfChangeKind::RemoveNode && self.announced.1 == change.member {
            self.announced = (LogIndex(0), MemberId::NONE);
            self.listens_since = None;
        }
    }
}

impl Raft {
    /// Returns true if this member is the only voter of the membership that it has applied.
    pub fn is_sole(&self) -> bool {
        self.conf_state().voters == [self.config.id]
    }

    /// Records contact from a peer that claims to be in this cluster, unless the member list has that peer. Such
    /// contact suggests that the list is stale.
    pub fn handle_unknown_peer(&mut self, peer: MemberId) {
        if !self.conf_state().contains(peer) {
            self.sole_voter.unknown_peer = Some(peer);
        }
    }

    /// Checks a message for signs that this member's membership is stale, such as an unknown candidate or another
    /// leader. These delay a sole voter's election of itself.
    ///
    /// # Errors
    /// This member is a sole voter and has to drop the message without a response.
    pub(super) fn check_for_stale_membership(&mut self, message: &Message) -> Result<(), MessageRejected> {
        use MessageKind::{Append, Heartbeat, PreVote, Snapshot, TimeoutNow, Vote};
        let is_from_leader = match message.kind {
            Append | Heartbeat | Snapshot | TimeoutNow => true,
            Vote | PreVote => false,
            _ => {
                // A learner that responds with a later term may have been promoted, and have another leader.
                if message.term > self.term() && self.conf_state().contains(message.from) {
                    self.restart_sole_voter_wait();
                }
                return Ok(());
            }
        };
        self.handle_unknown_peer(message.from);
        if self.is_sole() && self.ignores_rival(message, is_from_leader) {
            return Err(MessageRejected::SoleVoter);
        }
        if is_from_leader && message.term >= self.term() {
            self.sole_voter.announced = self.sole_voter.announced.max((message.commit, message.from));
            self.restart_sole_voter_wait();
        } else if !is_from_leader
            && self.conf_state().learners.contains(&message.from)
            && self.engine.raft_log.is_up_to_date(message.index.0, message.log_term.0)
        {
            // The learner was promoted in entries that this member has lost, and it can win.
            self.restart_sole_voter_wait();
        }
        Ok(())
    }

    /// Restarts the wait before a sole voter may elect itself.
    fn restart_sole_voter_wait(&mut self) {
        (self.sole_voter.listens_since, self.sole_voter.listened_before) = (Some(self.elections.now()), 0);
    }

    /// True if this sole voter must drop a message from another leader or candidate. While leading, or with
    /// `--force-new-cluster`, it drops all such messages. Otherwise it ignores a leader if it voted for itself in that
    /// leader's term or later, and ignores an unknown candidate unless it started without data.
    fn ignores_rival(&self, message: &Message, is_from_leader: bool) -> bool {
        #[cfg(any(test, feature = "testing"))]
        if self.injected_bugs.responds_to_foreign_leader {
            return false;
        }
        // A member under repair is a sole voter only in passing, and a learner under repair needs a sole voter's
        // term.
        if self.repair().is_some() || is_term_probe(message) && self.conf_state().contains(message.from) {
            return false;
        }
        if self.leads() || self.config.forces_sole_vote {
            return true;
        }
        if is_from_leader {
            // Any true successor has a later term than the last one that this member has led.
            self.engine.vote == self.config.id.0 && message.term <= self.term()
        } else {
            // Its vote could let a leftover minority overwrite restored data, which has no learners.
            !self.sole_voter.started_empty && !self.conf_state().contains(message.from)
        }
    }

    /// True if this member is the only voter but must not elect itself yet, because its membership may be stale: it
    /// is still listening for peers, an unknown peer has made contact, or a leader has announced commits beyond its
    /// log.
    pub(super) fn doubts_sole_vote(&self) -> bool {
        #[cfg(any(test, feature = "testing"))]
        if self.injected_bugs.skips_listening {
            return false;
        }
        let SoleVoter { listens_since, listened_before, announced: (committed, _), unknown_peer, .. } =
            self.sole_voter;
        let (now, election) = (self.elections.now(), u64::from(self.config.election_ticks));
        // A learner that was promoted campaigns within three timeouts, even if it avoids leading.
        let wait = if self.is_alone() { election } else { 3 * election };
        let is_listening = listens_since.is_some_and(|since| now + listened_before < since + wait);
        let awaits_election = unknown_peer.is_some() && now < UNKNOWN_PEER_ELECTIONS * election;
        let has_doubt = is_listening || awaits_election || self.last_index() < committed;
        self.is_sole() && has_doubt && !self.config.forces_sole_vote
    }

    /// Starts a campaign as soon as a sole voter may, because it has no rival to avoid with a random timeout.
    /// It first applies everything that is known to be committed, because that may add members.
    pub(super) fn campaign_if_sole(&mut self) {
        let is_ready = self.is_sole() && self.leader().is_none() && self.applied() == self.committed();
        if is_ready && self.may_campaign() {
            self.campaign();
            self.sync_with_engine();
        }
    }
}
