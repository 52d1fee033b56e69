//! Tests of the round trips that two or three voters save, in situations that random runs rarely reach.

use bytes::Bytes;

use super::cluster::{Bug, Cluster};
use super::member::{ME, OTHER, THIRD, config, from_other, leader_of_three};
use crate::raft::*;
use etchd_stdx::types::{LogIndex, Term};

/// Three members that know of offers. Member 1 leads, and has committed the entries up to 4.
fn three(bugs: RaftBugs) -> Cluster {
    let mut cluster = Cluster::new(1, Some(Bug::Inside(bugs)));
    cluster.offering = vec![1, 2, 3];
    cluster.bootstrap(&[1, 2, 3]);
    cluster.run();

    while cluster.leader().is_none() {
        tick(&mut cluster, 1);
    }
    tick(&mut cluster, 1);
    assert_eq!(committed(&mut cluster), [4; 3]);
    cluster
}

fn tick(cluster: &mut Cluster, id: u64) {
    cluster.raft(id).unwrap().handle_tick();
    cluster.run();
}

fn committed(cluster: &mut Cluster) -> [u64; 3] {
    [1, 2, 3].map(|id| cluster.raft(id).unwrap().committed().0)
}

/// Delivers the messages and completes the writes, but silently loses each message of the `lost` kind.
fn run_without(cluster: &mut Cluster, lost: MessageKind) {
    for _ in 0..20 {
        for id in [1, 2, 3] {
            cluster.drain(id);
            if !cluster.members[&id].disk.is_stopped {
                cluster.write_some(id, None);
            }
        }
        let messages = std::mem::take(&mut cluster.network).into_iter();
        messages.filter(|message| message.kind != lost).for_each(|message| cluster.deliver(message));
    }
}

fn propose(cluster: &mut Cluster, payloads: &[&'static str]) {
    cluster.raft(2).unwrap().propose(payloads.iter().copied().map(Bytes::from)).unwrap();
}

fn stop_disk(cluster: &mut Cluster, id: u64) {
    cluster.members.get_mut(&id).unwrap().disk.is_stopped = true;
}

#[test]
fn followers_commit_up_to_the_first_entry_that_is_not_offered() {
    let mut cluster = three(RaftBugs::default());
    propose(&mut cluster, &["1", "2", "0", "3"]);
    run_without(&mut cluster, MessageKind::AppendResponse);
    assert_eq!(committed(&mut cluster), [4, 6, 6]);

    cluster.read(2, 1);
    run_without(&mut cluster, MessageKind::Heartbeat);
    assert_eq!(cluster.reads[&1].1, Some(6), "the follower needs no round");
    assert_eq!(cluster.violation, None);
}

#[test]
fn reads_do_not_wait_for_the_followers_disks() {
    let mut cluster = three(RaftBugs::default());
    [2, 3].into_iter().for_each(|id| stop_disk(&mut cluster, id));
    propose(&mut cluster, &["1"]);
    cluster.run();
    assert_eq!(cluster.raft(1).unwrap().read_floor(), LogIndex(5));

    for id in [1, 2] {
        cluster.read(id, id);
        cluster.run();
        assert_eq!(cluster.reads[&id].1, Some(4));
    }
}

#[test]
fn reads_do_not_wait_for_the_second_half_of_a_split_write() {
    let mut cluster = three(RaftBugs::default());
    [2, 3].into_iter().for_each(|id| stop_disk(&mut cluster, id));
    propose(&mut cluster, &["1", "2"]);
    cluster.run();
    cluster.write_some(2, Some(1));
    assert_eq!(cluster.raft(2).unwrap().persisted(), LogIndex(5));

    cluster.read(1, 1);
    cluster.run();
    assert_eq!((cluster.reads[&1].1, &cluster.violation), (Some(4), &None));
}

#[test]
fn a_read_waits_for_a_commit_that_a_restarted_follower_has_forgotten() {
    for has_bug in [false, true] {
        let mut cluster = three(RaftBugs { reports_commit_in_round: has_bug, ..RaftBugs::default() });
        stop_disk(&mut cluster, 3);
        propose(&mut cluster, &["1"]);
        run_without(&mut cluster, MessageKind::AppendResponse);
        cluster.crash(2, 0, 0);
        cluster.start(2);

        cluster.read(1, 1);
        run_without(&mut cluster, MessageKind::AppendResponse);
        tick(&mut cluster, 1);
        assert_eq!(cluster.violation.is_some(), has_bug);
        assert_eq!(cluster.reads[&1].1 == Some(5), !has_bug);
    }
}

#[test]
fn an_offer_ends_with_its_term() {
    for has_bug in [false, true] {
        let mut cluster = three(RaftBugs { keeps_offers: has_bug, ..RaftBugs::default() });
        propose(&mut cluster, &["1"]);
        run_without(&mut cluster, MessageKind::Append);
        cluster.cuts.extend([(1, 2), (1, 3), (2, 1), (3, 1)]);

        // Member 2 wins, and its first entry has the offered index, but reaches only member 3's disk.
        [2, 3].into_iter().for_each(|id| cluster.raft(id).unwrap().handle_peer_dead(MemberId(1)));
        while cluster.leader() != Some(2) {
            [2, 3].into_iter().for_each(|id| cluster.write_some(id, None));
            [2, 3].into_iter().for_each(|id| cluster.drain(id));
            let message = cluster.network.pop_front();
            message.into_iter().for_each(|message| cluster.deliver(message));
        }
        stop_disk(&mut cluster, 2);
        cluster.run();
        assert_eq!(cluster.violation.is_some(), has_bug);
    }
}

#[test]
fn only_another_voter_in_the_leaders_term_confirms() {
    let cases = [(OTHER, 2), (OTHER, 1), (OTHER, 0), (ME, 2), (MemberId(99), 2)];
    let confirmed = |bugs| {
        let mut raft = leader_of_three();
        raft.inject(bugs);
        cases.map(|(member, term)| raft.is_confirmed_by(member, Term(term)))
    };

    let none = RaftBugs::default();
    assert_eq!(confirmed(none), [true, false, false, false, false]);
    assert_ne!(confirmed(RaftBugs { lets_any_term_confirm: true, ..none }), confirmed(none));
    assert_ne!(confirmed(RaftBugs { lets_learners_confirm: true, ..none }), confirmed(none));
}

#[test]
fn a_member_under_repair_confirms_nobody() {
    for has_bug in [false, true] {
        let repair = RepairState::new(Some(VoteFloor::above_term(Term(4))), [OTHER, THIRD].into_iter());
        let mut raft =
            Raft::restart(RaftConfig { repair: Some(repair), ..config() }, StartState::default()).unwrap();
        raft.inject(RaftBugs { confirms_during_repair: has_bug, ..RaftBugs::default() });
        raft.set_offer_peers(vec![OTHER, THIRD], |_| true);

        raft.handle_message(OTHER, from_other(MessageKind::Heartbeat, 5)).unwrap();
        assert_eq!((raft.leader(), raft.confirming_term().is_some()), (Some(OTHER), has_bug));
    }
}
