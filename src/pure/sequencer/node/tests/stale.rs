//! Tests of what a member reports when it may be out of date.

use super::*;

#[test]
fn views_report_the_term_of_the_last_applied_entry() {
    let mut desk = majority::leader();
    let term = desk.node.core.raft.term();
    let (from, to) = (MemberId(8), MemberId(MEMBER));
    let heartbeat =
        Message { kind: MessageKind::Heartbeat, from, to, term: Term(term.0 + 1), ..Message::default() };
    desk.node.handle_message(heartbeat).unwrap();
    desk.settle();
    assert_eq!((desk.view().leader, desk.view().term), (8, term));
}

#[test]
fn a_leader_confirms_its_leadership_before_it_reports_a_ttl() {
    let mut desk = majority::leader();
    desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(600, 5)));
    desk.settle();
    desk.hear(MessageKind::AppendResponse);
    desk.ask(2, Ask::TimeToLive { lease: 5, with_keys: false });
    desk.ask(3, Ask::TimeToLive { lease: 6, with_keys: true });
    desk.settle();
    assert_eq!(desk.replies(), [1]);
    desk.is_answered_by(8, MessageKind::HeartbeatResponse, desk.heartbeat_context.clone());
    assert!(matches!((desk.reply(2), desk.reply(3)), (Reply::Remaining(Some(_)), Reply::Remaining(None))));
}
