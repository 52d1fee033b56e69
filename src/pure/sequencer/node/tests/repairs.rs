//! Tests of the comparison that ends a repair.

use super::*;
use etchd_consensus::repair::RepairStage;
use etchd_store::mvcc::HashWalk;

/// A follower under repair with two revisions, to which a snapshot of the first was announced. Returns that revision
/// and its hash, too.
fn repairing_follower() -> (NodeFixture, Revision, u32) {
    let mut fixture = majority::leader();
    (1..=2).for_each(|ticket| fixture.put(ticket, "a"));
    fixture.settle();
    fixture.hear(MessageKind::AppendResponse);
    fixture.is_led_by(8);

    fixture.node.core.startup = StartupSequence::Replaying;
    fixture.node.core.repair = Some(RepairMarker {
        identity: fixture.node.identity(),
        floor: None,
        members: fixture.node.core.members().to_vec(),
        reason: String::new(),
        file: None,
        is_mismatch: false,
        stage: RepairStage::MovingData,
    });
    let view = fixture.view().kv.clone();
    let revision = view.revision() - 1;
    fixture.node.handle_event(NodeEvent::SnapshotArriving(revision), fixture.now);
    fixture.turn();
    assert_eq!(std::mem::take(&mut fixture.requested), [(8, revision), (9, revision)]);

    let hash = HashWalk::new(&view, revision).step(&view, &mut WorkBudget::new(u32::MAX));
    let etchd_stdx::work::SliceStep::Done(hash) = hash else { panic!("the work suffices") };
    (fixture, revision, hash)
}

#[test]
fn hashes_from_the_time_of_the_transfer_count_only_if_all_are_equal() {
    // The revision for which member 9 responds and its hash, each as a difference from the expected one.
    for response in [Some((0, 0)), Some((0, 1)), Some((1, 0)), None] {
        let (mut fixture, revision, hash) = repairing_follower();
        for (member, (later, other)) in [(8, (0, 0))].into_iter().chain(response.map(|it| (9, it))) {
            let body =
                serde_json::json!({"header": {"revision": 3}, "hash": hash ^ other, "compact_revision": -1});
            let response = Ok(peers::PeerReply { status: 200, cluster: None, body: body.to_string().into() });
            let (member, requester) = (MemberId(member), QueryOrigin::EarlyComparison(revision + later));
            fixture.node.handle_event(NodeEvent::Responded { member, requester, response }, fixture.now);
        }

        fixture.node.publish_attributes_if_at(StartupSequence::Replaying);
        fixture.clean();
        let has_passed = matches!(fixture.node.core.startup, StartupSequence::Publishing(_));
        let expected = if response == Some((0, 0)) { (true, 0) } else { (false, 2) };
        assert_eq!((has_passed, fixture.requested.len()), expected, "{response:?}");
    }
}
