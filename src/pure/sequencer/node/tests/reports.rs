//! Tests of operator-facing output: reports for the log, and counters for the metrics.

use super::*;
use etchd_state::api::requests::AlarmRequest;
use etchd_state::api::responses::AlarmMember;
use etchd_state::apply::alarms::{action, kind};

fn alarm(action: i32) -> LogOperation {
    LogOperation::Alarm(AlarmRequest { action, member_id: MEMBER, alarm: kind::NO_SPACE })
}

#[test]
fn a_new_cluster_reports_its_member_and_its_version() {
    let mut fixture = fixture_with(wal::WalConfig::standard());
    fixture.settle();
    let [NodeReport::MemberAdded(added), NodeReport::ClusterVersion { from: None, to }] =
        &fixture.reports[..]
    else {
        panic!("{:?}", fixture.reports)
    };
    assert_eq!((added.id, &**to), (MEMBER, "3.7.0"));
}

#[test]
fn changes_of_a_member_and_of_the_version_are_reported() {
    let mut fixture = fixture();
    fixture.reports.clear();
    let moved = Member { id: MEMBER, peer_urls: vec!["http://localhost:8".into()], ..Member::default() };
    let context = context::encode(&moved).into();
    let update = ConfChange { id: 71, kind: ConfChangeKind::UpdateNode, member: MemberId(MEMBER), context };
    fixture.send_request(1, SequencerRequest::ChangeMembers(update));
    fixture.settle();
    fixture.propose(2, LogOperation::ClusterVersionSet("3.6.0".to_owned()));
    fixture.settle();
    let [NodeReport::MemberUpdated(member), version] = &fixture.reports[..] else {
        panic!("{:?}", fixture.reports)
    };
    assert_eq!(member.peer_urls, moved.peer_urls);
    assert_eq!(*version, NodeReport::ClusterVersion { from: Some("3.7.0".into()), to: "3.6.0".into() });
}

/// Otherwise log-based alerting would page an operator for alarms that were cleared long ago.
#[test]
fn a_restart_reports_only_the_alarms_that_are_left() {
    let mut fixture = fixture();
    fixture.reports.clear();
    // Treat all following entries as replayed at startup.
    fixture.node.core.reported_to = LogIndex(u64::MAX);
    let catches_up = |fixture: &mut NodeFixture, alarms: &[i32]| {
        for action in alarms {
            fixture.propose(u64::from(action.unsigned_abs()), alarm(*action));
            fixture.settle();
        }
        let SequencerNode { core, reported_alarms, .. } = &mut fixture.node;
        reported_alarms.report_inherited_alarms(core);
        fixture.settle();
        std::mem::take(&mut fixture.reports)
    };
    assert_eq!(catches_up(&mut fixture, &[action::ACTIVATE, action::DEACTIVATE]), []);
    let left = catches_up(&mut fixture, &[action::ACTIVATE]);
    let [NodeReport::AlarmActive(active), NodeReport::LargestPrefixes(_)] = &left[..] else {
        panic!("{left:?}")
    };
    assert_eq!(active.member_id, MEMBER);
    assert_eq!(catches_up(&mut fixture, &[]), [], "once");
    fixture.node.core.reported_to = LogIndex(0);
    let over = catches_up(&mut fixture, &[action::DEACTIVATE]);
    assert!(matches!(over[..], [NodeReport::AlarmDisarmed(_)]), "{over:?}");
}

#[test]
fn a_recurring_alarm_repeats_the_search_for_prefixes_only_after_a_change() {
    let mut fixture = fixture();
    let mut search_after_put = |key: Option<&str>| {
        key.into_iter().for_each(|key| fixture.put(1, key));
        fixture.settle();
        fixture.reports.clear();
        let SequencerNode { core, reported_alarms, .. } = &mut fixture.node;
        reported_alarms
            .report_prefixes_if_nospace(&[AlarmMember { member_id: MEMBER, alarm: kind::NO_SPACE }], core);
        let is_searching = reported_alarms.can_continue_search();
        fixture.settle();
        let [NodeReport::LargestPrefixes(largest)] = &fixture.reports[..] else {
            panic!("{:?}", fixture.reports)
        };
        (is_searching, largest.len())
    };
    assert_eq!(search_after_put(Some("a/1")), (true, 1));
    assert_eq!(search_after_put(None), (false, 1));
    assert_eq!(search_after_put(Some("b/1")), (true, 2));
}

#[test]
fn linearizable_reads_without_a_confirmation_count() {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    let counts = |fixture: &NodeFixture| {
        let counters = fixture.node.status().counters();
        (counters.read_indexes_failed, counters.slow_read_indexes)
    };
    fixture.settle();
    fixture.is_led_by(8);
    fixture.send_request(1, SequencerRequest::ReadIndex);
    fixture.settle();
    assert_eq!(counts(&fixture), (0, 0));
    fixture.is_led_by(9);
    assert_eq!(counts(&fixture), (1, 0), "etcd would have refused it");
    // The next read times out a little later, and both count as one.
    fixture.now = fixture.now + Duration::from_secs(1);
    fixture.send_request(2, SequencerRequest::ReadIndex);
    fixture.settle();
    for _ in 0..10 {
        fixture.now = fixture.now + Duration::from_secs(1);
        fixture.settle();
    }
    assert!(matches!(
        (fixture.reply(1), fixture.reply(2)),
        (SequencerReply::Rejected(_), SequencerReply::Rejected(_))
    ));
    assert_eq!(counts(&fixture), (1, 1));
}
