//! Tests of when a leader of three members transfers leadership, and to whom.

use super::majority::leader;
use super::*;
use etchd_consensus::peers::PeerCapabilities;

impl NodeFixture {
    /// Makes these members respond to a heartbeat and acknowledge the whole log.
    fn is_followed_by(&mut self, members: &[u64]) {
        for member in members {
            self.gets_response_from(*member, MessageKind::HeartbeatResponse, Bytes::new());
            self.gets_response_from(*member, MessageKind::AppendResponse, Bytes::new());
        }
        let connected = members.iter().map(|member| (MemberId(*member), self.now)).collect();
        self.node.handle_event(NodeEvent::Connected(connected), self.now);
    }

    fn hears_of_avoiders(&mut self, members: &[u64]) {
        let capabilities = |id: u64| PeerCapabilities {
            avoids_leading: members.contains(&id),
            ..PeerCapabilities::default()
        };
        self.node.handle_event(
            NodeEvent::Voters([8, 9].map(|id| (MemberId(id), capabilities(id))).into()),
            self.now,
        );
    }

    fn leader_transfers(&mut self) -> Vec<(u64, TransferReason)> {
        self.settle();
        let begun = self.reports.iter().filter_map(|report| match report {
            NodeReport::LeaderTransfer { to, reason } => Some((to.0, *reason)),
            _ => None,
        });
        begun.collect()
    }

    /// Advances time by `ticks` heartbeat intervals, in which both other members respond.
    fn leads_for(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now = self.now + Duration::from_millis(100);
            self.settle();
            self.is_followed_by(&[8, 9]);
        }
    }
}

#[test]
fn a_leader_that_stops_chooses_a_member_that_runs_and_wants_to_lead() {
    let stopped = |prepare: fn(&mut NodeFixture)| {
        let mut fixture = leader();
        fixture.is_followed_by(&[8, 9]);
        prepare(&mut fixture);
        fixture.node.handle_event(NodeEvent::Stopping, fixture.now);
        fixture.leader_transfers()
    };
    assert_eq!(stopped(|_| {}), [(9, TransferReason::Stop)]);
    assert_eq!(stopped(|fixture| fixture.hears_of_avoiders(&[9])), [(8, TransferReason::Stop)]);
    assert_eq!(stopped(|fixture| fixture.hears_of_avoiders(&[8, 9])), [(9, TransferReason::Stop)]);
    let has_just_stopped = |fixture: &mut NodeFixture| {
        fixture.is_followed_by(&[8]);
        fixture.node.handle_event(NodeEvent::Unreachable(MemberId(9)), fixture.now);
    };
    assert_eq!(stopped(has_just_stopped), [(8, TransferReason::Stop)]);
}

#[test]
fn a_leader_that_avoids_leading_transfers_only_to_a_member_that_does_not() {
    let mut fixture = fixture_with_raft(&[MEMBER, 8, 9], wal::WalConfig::standard(), true, |_| {});
    fixture.settle();
    fixture.is_elected();
    fixture.hears_of_avoiders(&[8, 9]);
    fixture.leads_for(100);
    assert_eq!(fixture.leader_transfers(), []);
    fixture.hears_of_avoiders(&[9]);
    fixture.leads_for(1);
    assert_eq!(fixture.leader_transfers(), [(8, TransferReason::Reluctance)]);
    // The successor never campaigns. Further attempts follow after 2, 4 and 8 s.
    fixture.leads_for(150);
    assert_eq!(fixture.leader_transfers().len(), 4);
}

#[test]
fn all_calls_that_move_the_leader_get_responses() {
    for stops in [false, true] {
        let mut fixture = leader();
        fixture.is_followed_by(&[8, 9]);
        for (request, to) in [(1, 9), (2, 8), (3, 8)] {
            fixture.send_request(request, SequencerRequest::MoveLeader(MemberId(to)));
        }
        assert_eq!(
            fixture.leader_transfers(),
            [(9, TransferReason::Operator), (8, TransferReason::Operator)]
        );
        fixture.is_led_by(8);
        assert!(matches!([fixture.reply(2), fixture.reply(3)], [SequencerReply::Done, SequencerReply::Done]));
        match stops {
            true => fixture.node.handle_event(NodeEvent::Stopping, fixture.now),
            false => fixture.now = fixture.now + fixture.node.core.request_timeout(),
        }
        fixture.settle();
        let rejection = if stops { RequestRejection::Stopped } else { RequestRejection::TimedOut };
        assert!(matches!(fixture.reply(1), SequencerReply::Rejected(reported) if *reported == rejection));
    }
}

#[test]
fn a_member_that_stops_waits_for_its_requests_only_if_a_majority_is_there() {
    for has_majority in [true, false] {
        let mut fixture = leader();
        fixture.is_followed_by(&[8]);
        fixture.put(1, "a");
        fixture.send_request(2, SequencerRequest::ReadIndex);
        fixture.settle();
        if !has_majority {
            fixture.is_followed_by(&[]);
            fixture.node.handle_event(NodeEvent::Unreachable(MemberId(8)), fixture.now);
        }
        fixture.node.handle_event(NodeEvent::Stopping, fixture.now);
        fixture.settle();
        assert_eq!(fixture.node.is_idle(fixture.now), !has_majority);
        if !has_majority {
            let replies = [fixture.reply(1), fixture.reply(2)];
            assert!(matches!(
                replies,
                [
                    SequencerReply::Rejected(RequestRejection::Stopped),
                    SequencerReply::Rejected(RequestRejection::Stopped)
                ]
            ));
        }
    }
}

#[test]
fn a_successor_with_a_write_in_flight_campaigns_when_that_has_ended() {
    let mut fixture = leader();
    let (from, to, term) = (MemberId(8), MemberId(MEMBER), Term(5));
    let message = |kind| Message { kind, from, to, term, ..Message::default() };
    fixture.node.handle_message(message(MessageKind::Heartbeat)).expect("any member may lead");
    fixture.turn();
    assert_eq!(fixture.node.handle_message(message(MessageKind::TimeoutNow)), Err(MessageRejected::NotReady));
    fixture.settle();
    assert!(fixture.sent.contains(&MessageKind::Vote));
}
