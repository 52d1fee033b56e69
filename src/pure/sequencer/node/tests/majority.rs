//! Tests of what one of three members waits for, and what it does not wait for.

use super::*;

pub(super) fn leader() -> NodeFixture {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    fixture.settle();
    fixture.is_elected();
    fixture.seen.clear();
    fixture
}

impl NodeFixture {
    /// Delivers the response of a member that has the whole log, and runs turns without completing the current
    /// write.
    pub(super) fn gets_response_from(&mut self, member: u64, kind: MessageKind, context: Bytes) {
        self.receive_response(member, kind, context);
        (0..5).for_each(|_| self.turn());
    }

    fn receive_response(&mut self, member: u64, kind: MessageKind, context: Bytes) {
        let (term, index) = (self.node.core.raft.term(), self.node.core.raft.last_index());
        let (from, to) = (MemberId(member), MemberId(MEMBER));
        let message = Message { kind, from, to, term, index, context, ..Message::default() };
        self.node.handle_message(message).expect("it is a member");
    }

    /// Requests a linearizable read a millisecond from now, and returns the context of the newest heartbeat.
    fn read(&mut self, request: u64) -> Bytes {
        self.now = self.now + Duration::from_millis(1);
        self.send_request(request, SequencerRequest::ReadIndex);
        self.settle();
        self.heartbeat_context.clone()
    }
}

#[test]
fn rounds_of_reads_overlap_and_none_serves_a_later_read() {
    let mut fixture = leader();
    let [first, second, third] = [1, 2, 3].map(|request| fixture.read(request));
    assert!(first != second && second != third, "each read has begun a round");
    fixture.gets_response_from(8, MessageKind::HeartbeatResponse, first);
    assert_eq!(fixture.replies(), [1]);
    // The response to the second round is lost.
    fixture.gets_response_from(8, MessageKind::HeartbeatResponse, third);
    assert_eq!(fixture.replies(), [1, 2, 3]);
}

#[test]
fn a_read_that_has_just_missed_a_round_waits_only_for_its_end() {
    let mut fixture = leader();
    let first = fixture.read(1);
    fixture.send_request(2, SequencerRequest::ReadIndex);
    fixture.settle();
    assert_eq!(fixture.heartbeat_context, first, "it is too early for a second round");
    fixture.receive_response(8, MessageKind::HeartbeatResponse, first.clone());
    fixture.settle();
    assert_ne!(fixture.heartbeat_context, first, "the next round needs no further event");
}

/// When the proxies of all members restart, each one looks dead to the others.
#[test]
fn a_follower_hurries_to_an_election_only_while_it_hears_a_majority() {
    let campaigns = |before: &[u64], after: &[u64]| {
        let mut fixture = leader();
        fixture.is_led_by(8);
        let now = fixture.now;
        let heard = |ids: &[u64]| NodeEvent::Connected(ids.iter().map(|id| (MemberId(*id), now)).collect());
        for event in [heard(before), NodeEvent::Gone(MemberId(8)), heard(after)] {
            fixture.node.handle_event(event, now);
        }
        for _ in 0..8 {
            fixture.now = fixture.now + Duration::from_millis(100);
            fixture.settle();
        }
        fixture.sent.iter().filter(|kind| **kind == MessageKind::PreVote).count() / 2
    };
    assert!(campaigns(&[9], &[9]) > 1);
    assert_eq!(campaigns(&[9], &[]), 1);
    assert_eq!(campaigns(&[], &[]), 0);
}

#[test]
fn a_late_response_to_a_round_still_counts() {
    let mut fixture = leader();
    let first = fixture.read(1);
    for _ in 0..8 {
        fixture.now = fixture.now + Duration::from_millis(100);
        fixture.settle();
    }
    assert!(fixture.heartbeat_context != first, "another round has begun");
    fixture.gets_response_from(8, MessageKind::HeartbeatResponse, first);
    assert!(matches!(fixture.reply(1), SequencerReply::ReadIndex));
}

/// The revoke may be lost with the leader that has proposed it.
#[test]
fn a_keepalive_that_waits_for_a_revoke_is_passed_to_the_next_leader() {
    let mut fixture = leader();
    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(2, 5)));
    fixture.settle();
    fixture.hear(MessageKind::AppendResponse);
    fixture.now = fixture.now + Duration::from_millis(2_100);
    fixture.send_request(2, SequencerRequest::KeepAlive(5));
    fixture.settle();
    fixture.gets_response_from(8, MessageKind::HeartbeatResponse, fixture.heartbeat_context.clone());
    assert_eq!(fixture.node.testing().queues().expiring, 1);
    fixture.is_led_by(8);
    fixture.now = fixture.now + fixture.node.core.request_timeout();
    fixture.settle();
    assert!(
        matches!(fixture.reply(2), SequencerReply::Rejected(_)),
        "the next leader has not answered in time"
    );
}

#[test]
fn a_put_does_not_wait_for_the_own_disk_but_a_checkpoint_does() {
    let mut fixture = leader();
    fixture.put(1, "a");
    fixture.turn();
    fixture.gets_response_from(8, MessageKind::AppendResponse, Bytes::new());
    assert!(fixture.replies().is_empty(), "only one member has the entry on disk");
    fixture.gets_response_from(9, MessageKind::AppendResponse, Bytes::new());
    assert!(matches!(fixture.reply(1), SequencerReply::Applied(_)) && fixture.in_flight.is_some());

    fixture.node.core.config.checkpoint_entries = 1;
    (0..5).for_each(|_| fixture.turn());
    assert!(fixture.jobs.iter().all(|(token, _)| *token != JobToken::Checkpoint), "{:?}", fixture.jobs);
    fixture.settle();
    assert!(fixture.files.iter().any(|job| matches!(job, Job::Written(FileName::Records(_)))));
}

#[test]
fn a_read_is_given_up_if_it_waits_for_a_disk_that_stands_still() {
    let mut fixture = leader();
    // These are more entries than may be applied ahead of the disk.
    (1..3_000).for_each(|request| fixture.put(request, "a"));
    fixture.turn();
    fixture.gets_response_from(8, MessageKind::AppendResponse, Bytes::new());
    fixture.gets_response_from(9, MessageKind::AppendResponse, Bytes::new());
    fixture.now = fixture.now + Duration::from_millis(100);
    fixture.send_request(0, SequencerRequest::ReadIndex);
    fixture.turn();
    fixture.gets_response_from(8, MessageKind::HeartbeatResponse, fixture.heartbeat_context.clone());
    let until = fixture.now + fixture.node.core.request_timeout();
    fixture.now = Monotonic(until.0 - 1);
    fixture.turn();
    assert!(!fixture.replies().contains(&0));
    fixture.now = until;
    fixture.turn();
    assert!(matches!(fixture.reply(0), SequencerReply::Rejected(RequestRejection::TimedOut)));
}

#[test]
fn a_read_waits_for_a_lagging_follower_only_while_it_has_a_leader() {
    let mut fixture = leader();
    fixture.is_led_by(8);
    let until = fixture.now + 2 * fixture.node.core.request_timeout();
    fixture.read(1);
    let response = Message {
        kind: MessageKind::ReadIndexResponse,
        from: MemberId(8),
        to: MemberId(MEMBER),
        term: fixture.node.core.raft.term(),
        index: fixture.node.core.raft.last_index().next(),
        entries: fixture.read_context.clone(),
        ..Message::default()
    };
    fixture.node.handle_message(response).expect("it is the leader");
    while fixture.now < until {
        fixture.now = fixture.now + Duration::from_millis(100);
        fixture.hear(MessageKind::Heartbeat);
    }
    assert_eq!(fixture.replies(), [0; 0]);
    while fixture.node.core.has_leader() {
        fixture.now = fixture.now + Duration::from_millis(100);
        fixture.settle();
    }
    assert!(matches!(fixture.reply(1), SequencerReply::Rejected(RequestRejection::TimedOut)));
}

#[test]
fn a_member_that_stops_takes_no_more_entries() {
    let mut fixture = leader();
    fixture.is_led_by(8);
    let last = fixture.node.core.raft.last_index();
    fixture.node.handle_event(NodeEvent::Stopped, fixture.now);
    fixture.is_led_by(9);
    assert_eq!(fixture.node.core.raft.last_index(), last);
}

#[test]
fn a_follower_acknowledges_entries_and_probes_but_not_a_commit_update() {
    let mut fixture = leader();
    fixture.is_led_by(8);
    let (term, first) = (fixture.node.core.raft.term(), fixture.node.core.raft.last_index());
    let mut has_response = |kind, entries: u64, commit: u64| {
        let (from, to) = (MemberId(8), MemberId(MEMBER));
        let index =
            if kind == MessageKind::Append { fixture.node.core.raft.last_index() } else { LogIndex(0) };
        let entries =
            (1..=entries).map(|nth| Entry { index: LogIndex(index.0 + nth), term, ..Entry::default() });
        let (entries, commit) = (entries.collect(), LogIndex(first.0 + commit));
        let message =
            Message { kind, from, to, term, log_term: term, index, commit, entries, ..Message::default() };
        fixture.sent.clear();
        fixture.node.handle_message(message).expect("it leads");
        fixture.settle();
        fixture.sent.contains(&MessageKind::AppendResponse)
    };
    assert!(has_response(MessageKind::Append, 2, 0));
    assert!(!has_response(MessageKind::Append, 0, 1));
    assert!(has_response(MessageKind::Append, 0, 1), "the leader asks again");
    assert!(has_response(MessageKind::Append, 1, 2), "a commit comes with an entry");
    has_response(MessageKind::Heartbeat, 0, 3);
    assert!(has_response(MessageKind::Append, 0, 3), "a probe follows a heartbeat");
}

#[test]
fn the_response_to_a_membership_change_waits_until_the_others_know_of_its_commit() {
    for is_confirmed in [true, false] {
        let mut fixture = leader();
        let connected = [8, 9].map(|id| (MemberId(id), fixture.now));
        fixture.node.handle_event(NodeEvent::Connected(connected.into()), fixture.now);
        fixture.now = fixture.now + Duration::from_millis(10);
        let update = Member { id: 9, peer_urls: vec!["http://elsewhere:1".into()], ..Member::default() };
        let context = etchd_consensus::cluster::context::encode(&update).into();
        let change = ConfChange { id: 77, kind: ConfChangeKind::UpdateNode, member: MemberId(9), context };
        fixture.send_request(1, SequencerRequest::ChangeMembers(change));
        fixture.settle();

        fixture.hear(MessageKind::AppendResponse);
        let context = fixture.heartbeat_context.clone();
        fixture.gets_response_from(8, MessageKind::HeartbeatResponse, context.clone());
        assert!(fixture.replies().is_empty(), "member 9 lacks the entry");

        if is_confirmed {
            fixture.gets_response_from(9, MessageKind::AppendResponse, Bytes::new());
            fixture.gets_response_from(9, MessageKind::HeartbeatResponse, context);
        } else {
            fixture.now = fixture.now + Duration::from_millis(200);
            fixture.settle();
        }
        assert!(matches!(fixture.reply(1), SequencerReply::Applied(ApplyOutcome::Members)));
    }
}
