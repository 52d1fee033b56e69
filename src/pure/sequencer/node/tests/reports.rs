//! Tests of operator-facing output: reports for the log, and counters for the metrics.

use super::*;
use etchd_state::api::requests::AlarmRequest;
use etchd_state::api::responses::AlarmMember;
use etchd_state::apply::alarms::{action, kind};

fn alarm(action: i32) -> Operation {
    Operation::Alarm(AlarmRequest { action, member_id: MEMBER, alarm: kind::NO_SPACE })
}

#[test]
fn a_new_cluster_reports_its_member_and_its_version() {
    let mut desk = desk_with(wal::Config::standard());
    desk.settle();
    let [Report::MemberAdded(added), Report::ClusterVersion { from: None, to }] = &desk.reports[..] else {
        panic!("{:?}", desk.reports)
    };
    assert_eq!((added.id, &**to), (MEMBER, "3.7.0"));
}

#[test]
fn changes_of_a_member_and_of_the_version_are_reported() {
    let mut desk = desk();
    desk.reports.clear();
    let moved = Member { id: MEMBER, peer_urls: vec!["http://localhost:8".into()], ..Member::default() };
    let context = context::encode(&moved).into();
    let update = ConfChange { id: 71, kind: ConfChangeKind::UpdateNode, member: MemberId(MEMBER), context };
    desk.send_request(1, SequencerRequest::ChangeMembers(update));
    desk.settle();
    desk.propose(2, Operation::ClusterVersionSet("3.6.0".to_owned()));
    desk.settle();
    let [Report::MemberUpdated(member), version] = &desk.reports[..] else { panic!("{:?}", desk.reports) };
    assert_eq!(member.peer_urls, moved.peer_urls);
    assert_eq!(*version, Report::ClusterVersion { from: Some("3.7.0".into()), to: "3.6.0".into() });
}

/// Otherwise log-based alerting would page an operator for alarms that were cleared long ago.
#[test]
fn a_restart_reports_only_the_alarms_that_are_left() {
    let mut desk = desk();
    desk.reports.clear();
    // Treat all following entries as replayed at startup.
    desk.node.core.reported_to = LogIndex(u64::MAX);
    let catches_up = |desk: &mut NodeFixture, alarms: &[i32]| {
        for action in alarms {
            desk.propose(u64::from(action.unsigned_abs()), alarm(*action));
            desk.settle();
        }
        let Node { core, reported_alarms, .. } = &mut desk.node;
        reported_alarms.report_old(core);
        desk.settle();
        std::mem::take(&mut desk.reports)
    };
    assert_eq!(catches_up(&mut desk, &[action::ACTIVATE, action::DEACTIVATE]), []);
    let left = catches_up(&mut desk, &[action::ACTIVATE]);
    let [Report::AlarmActive(active), Report::LargestPrefixes(_)] = &left[..] else { panic!("{left:?}") };
    assert_eq!(active.member_id, MEMBER);
    assert_eq!(catches_up(&mut desk, &[]), [], "once");
    desk.node.core.reported_to = LogIndex(0);
    let over = catches_up(&mut desk, &[action::DEACTIVATE]);
    assert!(matches!(over[..], [Report::AlarmDisarmed(_)]), "{over:?}");
}

#[test]
fn a_recurring_alarm_repeats_the_search_for_prefixes_only_after_a_change() {
    let mut desk = desk();
    let mut search_after_put = |key: Option<&str>| {
        key.into_iter().for_each(|key| desk.put(1, key));
        desk.settle();
        desk.reports.clear();
        let Node { core, reported_alarms, .. } = &mut desk.node;
        reported_alarms.measure_for(&[AlarmMember { member_id: MEMBER, alarm: kind::NO_SPACE }], core);
        let is_searching = reported_alarms.is_measuring();
        desk.settle();
        let [Report::LargestPrefixes(largest)] = &desk.reports[..] else { panic!("{:?}", desk.reports) };
        (is_searching, largest.len())
    };
    assert_eq!(search_after_put(Some("a/1")), (true, 1));
    assert_eq!(search_after_put(None), (false, 1));
    assert_eq!(search_after_put(Some("b/1")), (true, 2));
}

#[test]
fn linearizable_reads_without_a_confirmation_count() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    let counts = |desk: &NodeFixture| {
        let counters = desk.node.status().counters();
        (counters.read_indexes_failed, counters.slow_read_indexes)
    };
    desk.settle();
    desk.is_led_by(8);
    desk.send_request(1, SequencerRequest::ReadIndex);
    desk.settle();
    assert_eq!(counts(&desk), (0, 0));
    desk.is_led_by(9);
    assert_eq!(counts(&desk), (1, 0), "etcd would have refused it");
    // The next read times out a little later, and both count as one.
    desk.now = desk.now + Duration::from_secs(1);
    desk.send_request(2, SequencerRequest::ReadIndex);
    desk.settle();
    for _ in 0..10 {
        desk.now = desk.now + Duration::from_secs(1);
        desk.settle();
    }
    assert!(matches!((desk.reply(1), desk.reply(2)), (Reply::Rejected(_), Reply::Rejected(_))));
    assert_eq!(counts(&desk), (1, 1));
}
