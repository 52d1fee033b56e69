//! Tests of what one of three members waits for, and what it does not wait for.

use super::*;

pub(super) fn leader() -> NodeFixture {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    desk.settle();
    desk.is_elected();
    desk.seen.clear();
    desk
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
    let mut desk = leader();
    let [first, second, third] = [1, 2, 3].map(|request| desk.read(request));
    assert!(first != second && second != third, "each read has begun a round");
    desk.gets_response_from(8, MessageKind::HeartbeatResponse, first);
    assert_eq!(desk.replies(), [1]);
    // The response to the second round is lost.
    desk.gets_response_from(8, MessageKind::HeartbeatResponse, third);
    assert_eq!(desk.replies(), [1, 2, 3]);
}

#[test]
fn a_read_that_has_just_missed_a_round_waits_only_for_its_end() {
    let mut desk = leader();
    let first = desk.read(1);
    desk.send_request(2, SequencerRequest::ReadIndex);
    desk.settle();
    assert_eq!(desk.heartbeat_context, first, "it is too early for a second round");
    desk.receive_response(8, MessageKind::HeartbeatResponse, first.clone());
    desk.settle();
    assert_ne!(desk.heartbeat_context, first, "the next round needs no further event");
}

/// When the proxies of all members restart, each one looks dead to the others.
#[test]
fn a_follower_hurries_to_an_election_only_while_it_hears_a_majority() {
    let campaigns = |before: &[u64], after: &[u64]| {
        let mut desk = leader();
        desk.is_led_by(8);
        let now = desk.now;
        let heard = |ids: &[u64]| Event::Connected(ids.iter().map(|id| (MemberId(*id), now)).collect());
        for event in [heard(before), Event::Gone(MemberId(8)), heard(after)] {
            desk.node.handle_event(event, now);
        }
        for _ in 0..8 {
            desk.now = desk.now + Duration::from_millis(100);
            desk.settle();
        }
        desk.sent.iter().filter(|kind| **kind == MessageKind::PreVote).count() / 2
    };
    assert!(campaigns(&[9], &[9]) > 1);
    assert_eq!(campaigns(&[9], &[]), 1);
    assert_eq!(campaigns(&[], &[]), 0);
}

#[test]
fn a_late_response_to_a_round_still_counts() {
    let mut desk = leader();
    let first = desk.read(1);
    for _ in 0..8 {
        desk.now = desk.now + Duration::from_millis(100);
        desk.settle();
    }
    assert!(desk.heartbeat_context != first, "another round has begun");
    desk.gets_response_from(8, MessageKind::HeartbeatResponse, first);
    assert!(matches!(desk.reply(1), Reply::ReadIndex));
}

/// The revoke may be lost with the leader that has proposed it.
#[test]
fn a_keepalive_that_waits_for_a_revoke_is_passed_to_the_next_leader() {
    let mut desk = leader();
    desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(2, 5)));
    desk.settle();
    desk.hear(MessageKind::AppendResponse);
    desk.now = desk.now + Duration::from_millis(2_100);
    desk.send_request(2, SequencerRequest::KeepAlive(5));
    desk.settle();
    desk.gets_response_from(8, MessageKind::HeartbeatResponse, desk.heartbeat_context.clone());
    assert_eq!(desk.node.testing().queues().expiring, 1);
    desk.is_led_by(8);
    desk.now = desk.now + desk.node.core.request_timeout();
    desk.settle();
    assert!(matches!(desk.reply(2), Reply::Rejected(_)), "the next leader has not answered in time");
}

#[test]
fn a_put_does_not_wait_for_the_own_disk_but_a_checkpoint_does() {
    let mut desk = leader();
    desk.put(1, "a");
    desk.turn();
    desk.gets_response_from(8, MessageKind::AppendResponse, Bytes::new());
    assert!(desk.replies().is_empty(), "only one member has the entry on disk");
    desk.gets_response_from(9, MessageKind::AppendResponse, Bytes::new());
    assert!(matches!(desk.reply(1), Reply::Applied(_)) && desk.in_flight.is_some());

    desk.node.core.config.checkpoint_entries = 1;
    (0..5).for_each(|_| desk.turn());
    assert!(desk.jobs.iter().all(|(token, _)| *token != JobToken::Checkpoint), "{:?}", desk.jobs);
    desk.settle();
    assert!(desk.files.iter().any(|job| matches!(job, Job::Written(FileName::Records(_)))));
}

#[test]
fn a_read_is_given_up_if_it_waits_for_a_disk_that_stands_still() {
    let mut desk = leader();
    // These are more entries than may be applied ahead of the disk.
    (1..3_000).for_each(|request| desk.put(request, "a"));
    desk.turn();
    desk.gets_response_from(8, MessageKind::AppendResponse, Bytes::new());
    desk.gets_response_from(9, MessageKind::AppendResponse, Bytes::new());
    desk.now = desk.now + Duration::from_millis(100);
    desk.send_request(0, SequencerRequest::ReadIndex);
    desk.turn();
    desk.gets_response_from(8, MessageKind::HeartbeatResponse, desk.heartbeat_context.clone());
    let until = desk.now + desk.node.core.request_timeout();
    desk.now = Monotonic(until.0 - 1);
    desk.turn();
    assert!(!desk.replies().contains(&0));
    desk.now = until;
    desk.turn();
    assert!(matches!(desk.reply(0), Reply::Rejected(Rejection::TimedOut)));
}

#[test]
fn a_read_waits_for_a_lagging_follower_only_while_it_has_a_leader() {
    let mut desk = leader();
    desk.is_led_by(8);
    let until = desk.now + 2 * desk.node.core.request_timeout();
    desk.read(1);
    let response = Message {
        kind: MessageKind::ReadIndexResponse,
        from: MemberId(8),
        to: MemberId(MEMBER),
        term: desk.node.core.raft.term(),
        index: desk.node.core.raft.last_index().next(),
        entries: desk.read_context.clone(),
        ..Message::default()
    };
    desk.node.handle_message(response).expect("it is the leader");
    while desk.now < until {
        desk.now = desk.now + Duration::from_millis(100);
        desk.hear(MessageKind::Heartbeat);
    }
    assert_eq!(desk.replies(), [0; 0]);
    while desk.node.core.has_leader() {
        desk.now = desk.now + Duration::from_millis(100);
        desk.settle();
    }
    assert!(matches!(desk.reply(1), Reply::Rejected(Rejection::TimedOut)));
}

#[test]
fn a_member_that_stops_takes_no_more_entries() {
    let mut desk = leader();
    desk.is_led_by(8);
    let last = desk.node.core.raft.last_index();
    desk.node.handle_event(Event::Stopped, desk.now);
    desk.is_led_by(9);
    assert_eq!(desk.node.core.raft.last_index(), last);
}

#[test]
fn a_follower_acknowledges_entries_and_probes_but_not_a_commit_update() {
    let mut desk = leader();
    desk.is_led_by(8);
    let (term, first) = (desk.node.core.raft.term(), desk.node.core.raft.last_index());
    let mut has_response = |kind, entries: u64, commit: u64| {
        let (from, to, index) = (MemberId(8), MemberId(MEMBER), desk.node.core.raft.last_index());
        let entries =
            (1..=entries).map(|nth| Entry { index: LogIndex(index.0 + nth), term, ..Entry::default() });
        let (entries, commit) = (entries.collect(), LogIndex(first.0 + commit));
        let message =
            Message { kind, from, to, term, log_term: term, index, commit, entries, ..Message::default() };
        desk.sent.clear();
        desk.node.handle_message(message).expect("it leads");
        desk.settle();
        desk.sent.contains(&MessageKind::AppendResponse)
    };
    assert!(has_response(MessageKind::Append, 2, 0));
    assert!(!has_response(MessageKind::Append, 0, 1));
    assert!(has_response(MessageKind::Append, 0, 1), "the leader asks again");
    assert!(has_response(MessageKind::Append, 1, 2), "a commit comes with an entry");
    has_response(MessageKind::Heartbeat, 0, 3);
    assert!(has_response(MessageKind::Append, 0, 3), "a probe follows a heartbeat");
}
