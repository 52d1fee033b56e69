//! Tests of the sequencer, with a fake disk whose writes complete under the test's control.

use std::time::Duration;

use bytes::Bytes;

use super::*;
use etchd_consensus::cluster::{Member, context};
use etchd_consensus::peers::{self, LeaseLeft};
use etchd_consensus::raft::{self, ConfChange, ConfChangeKind, Entry, EntryKind, MessageKind};
use etchd_consensus::wal::{self, Identity, Outcome as WalOutcome, Recovery, RecoveryStart};
use etchd_state::api::log_payload;
use etchd_state::api::requests::{AlarmRequest, Secret};
use etchd_state::api::requests::{
    CompactionRequest, DeleteRangeRequest, InternalRequest, LeaseGrantRequest, PutRequest,
};
use etchd_state::api::responses::AuthOutcome;
use etchd_state::api::rpcs::Priority;
use etchd_state::apply::alarms::action;
use etchd_stdx::append::PageSource;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::fetch::cold::Cache;
use etchd_store::files::{FileJob, FileName, StoredFile};

mod files;
mod install;
mod keepalives;
mod leader_transfers;
mod lists;
mod majority;
mod memory;
mod policies;
mod rejections;
mod reports;
mod shadow;
mod space;
mod stale;
mod timeouts;

const PEER_REQUEST: PeerRequest = PeerRequest { connection: peers::ConnectionId(1), number: 0 };
const MEMBER: u64 = 7;

/// A node with its environment.
struct NodeFixture {
    node: Node,
    now: Monotonic,
    buffer: Vec<u8>,
    in_flight: Option<(u64, usize)>,
    jobs: Vec<(JobToken, FileJob)>,
    /// The pages of mapped files, and the fetches that the node waits for.
    cache: Arc<Cache>,
    fetches: Vec<Fetch>,
    /// The completed file jobs.
    files: Vec<Job>,
    /// Views and replies in their order.
    seen: Vec<Seen>,
    reports: Vec<Report>,
    /// The responses to other members.
    responses: Vec<PeerResponse>,
    /// The members that a shadow has queried for a hash, with the revision.
    requested: Vec<(u64, Revision)>,
    /// The members to which keepalives were forwarded.
    renewed_at: Vec<u64>,
    /// `None` for the job that replaces the WAL, and `has_old_state` for those that load a snapshot.
    install_jobs: Vec<Option<bool>>,
    /// The entries that were forwarded to a leader.
    forwarded: Vec<Entry>,
    /// Messages to other members, which are recorded once another member has led.
    sent: Vec<MessageKind>,
    /// The context of the last heartbeat that was sent.
    heartbeat_context: Bytes,
    /// The entries of the last ReadIndex message, which its response repeats.
    read_context: Vec<Entry>,
    ids: RequestIds,
    busy: bool,
}

/// What a file job did.
#[derive(Debug, PartialEq, Eq)]
enum Job {
    Written(FileName),
    Removed(FileName),
    Checked(StoredFile),
    Verdict(Verdict),
    EndMark { is_last: bool },
}

enum Seen {
    View(Box<View>),
    Reply(u64, Reply),
}

fn desk_with(config: wal::Config) -> NodeFixture {
    desk_as(config, |_| {})
}

fn desk_as(config: wal::Config, configure: impl FnOnce(&mut Config)) -> NodeFixture {
    desk_among(&[MEMBER], config, configure)
}

/// The node of the first of these members.
fn desk_among(members: &[u64], config: wal::Config, configure: impl FnOnce(&mut Config)) -> NodeFixture {
    desk_with_raft(members, config, false, configure)
}

fn desk_with_raft(
    members: &[u64],
    config: wal::Config,
    avoids_leading: bool,
    configure: impl FnOnce(&mut Config),
) -> NodeFixture {
    let recovery =
        Recovery::new(config, RecoveryStart::WHOLE, Vec::new()).expect("an empty directory is fine");
    let Ok(WalOutcome::NoLog(none)) = recovery.finish(None) else { panic!("there is no log yet") };
    let identity = Identity { cluster_id: 9, member_id: MEMBER };
    let (_, resume) = none.create(&config, 1, identity);
    let member = |id: u64| Member {
        id,
        name: "default".into(),
        peer_urls: vec![format!("http://localhost:{id}")],
        client_urls: vec![],
        is_learner: false,
    };
    let raft_config = raft::Config {
        uncommitted_bytes_max: 64 << 20,
        avoids_leading,
        forces_sole_vote: true,
        ..raft::Config::standard(MemberId(MEMBER), 1)
    };
    let members = members.iter().map(|id| (MemberId(*id), context::encode(&member(*id)).into()));
    let raft = Raft::bootstrap(raft_config, members.collect());
    let mut node_config = Config {
        member_id: MEMBER,
        name: "default".into(),
        client_urls: vec!["http://localhost:2379".into()],
        cluster_version: "3.7.0".into(),
        election_timeout: Duration::from_secs(1),
        heartbeat: Duration::from_millis(100),
        can_be_joined: false,
        settings: Settings::STANDARD,
        ttl_seconds_min: 2,
        token_ttl: Duration::from_secs(300),
        checkpoint_log_bytes: 1 << 20,
        clean_units: limits::slice::CLEAN_UNITS,
        reserve_bytes: 1 << 20,
        checkpoint_entries: u64::MAX,
        delete_order_seed: None,
    };
    configure(&mut node_config);
    let ids = RequestIds::new(MEMBER, 1);
    let restored = Restored::empty(1, PageSource::HEAP, &[]);
    let node = Node::new(node_config, raft, Writer::resume(config, resume), ids.share(0, 2), restored);
    NodeFixture {
        node,
        now: Monotonic(1),
        buffer: Vec::new(),
        in_flight: None,
        jobs: Vec::new(),
        cache: Arc::default(),
        fetches: Vec::new(),
        files: Vec::new(),
        seen: Vec::new(),
        reports: Vec::new(),
        responses: Vec::new(),
        requested: Vec::new(),
        renewed_at: Vec::new(),
        install_jobs: Vec::new(),
        forwarded: Vec::new(),
        sent: Vec::new(),
        heartbeat_context: Bytes::new(),
        read_context: Vec::new(),
        ids: ids.share(1, 2),
        busy: true,
    }
}

fn desk() -> NodeFixture {
    let mut desk = desk_with(wal::Config::standard());
    desk.settle();
    assert!(desk.node.status().is_ready());
    desk.seen.clear();
    desk
}

impl NodeFixture {
    /// Runs one turn without completing the current write.
    fn turn(&mut self) {
        self.busy = self.node.turn(self.now);
        while let Some(effect) = self.node.poll_effect() {
            match effect {
                Effect::File(token, job) => self.jobs.push((token, job)),
                Effect::Fetch(fetch) => self.fetches.push(fetch),
                Effect::Publish(view) => self.seen.push(Seen::View(view)),
                Effect::Retire(_) | Effect::RetireLease(_) => {}
                Effect::Send(message) => {
                    self.sent.push(message.kind);
                    if message.kind == MessageKind::Heartbeat {
                        self.heartbeat_context = message.context;
                    } else if message.kind == MessageKind::Propose {
                        self.forwarded.extend(message.entries);
                    } else if message.kind == MessageKind::ReadIndex {
                        self.read_context = message.entries;
                    }
                }
                Effect::SendSnapshot(message) => self.sent.push(message.kind),
                Effect::AcceptSnapshot(_) => self.install_jobs.push(None),
                Effect::InstallSnapshot { has_old_state } => self.install_jobs.push(Some(has_old_state)),
                Effect::Free(garbage) => garbage.free(),
                Effect::Query { member, query: PeerQuery::RenewLease(_), .. } => {
                    self.renewed_at.push(member.0)
                }
                Effect::Query {
                    member,
                    requester: QueryOrigin::Shadow,
                    query: PeerQuery::HashKv { revision },
                } => {
                    self.requested.push((member.0, revision));
                }
                // The other members do not respond.
                Effect::Query { .. } | Effect::WithdrawQueries => {}
                Effect::Response(_, response) => self.responses.push(response),
                Effect::Report(report) => self.reports.push(report),
                Effect::Replies(replies) => {
                    self.seen.extend(
                        replies.into_iter().map(|reply| Seen::Reply(reply.ticket.request, reply.reply)),
                    );
                }
            }
        }
        if let Some(write) = self.node.poll_log_write(&mut self.buffer, self.now) {
            assert!(self.in_flight.replace((write.token, write.bytes)).is_none(), "one write in flight");
        }
    }

    fn complete_write(&mut self) -> bool {
        let Some((token, bytes)) = self.in_flight.take() else { return false };
        self.node.handle_log_written(token, bytes, self.now);
        true
    }

    /// Runs turns and writes until nothing changes any more. Requested segments are created at once.
    fn settle(&mut self) {
        loop {
            self.turn();
            for (token, job) in std::mem::take(&mut self.jobs) {
                if let FileJob::Write { files, .. } = &job {
                    self.files.extend(files.iter().map(|(name, _)| Job::Written(*name)));
                }
                self.files.extend(match job {
                    FileJob::Remove { name, .. } => Some(Job::Removed(name)),
                    FileJob::Check { file, .. } => Some(Job::Checked(file)),
                    FileJob::WriteEndMark { is_last, .. } => Some(Job::EndMark { is_last }),
                    FileJob::WriteVerdict(text) => Verdict::parse(&text).map(Job::Verdict),
                    FileJob::Map { image, .. } => {
                        self.cache.map(&image);
                        None
                    }
                    _ => None,
                });
                self.node.handle_file_done(token, Ok(()), self.now);
                self.busy = true;
            }
            if !self.complete_write() && !self.busy {
                return;
            }
        }
    }

    fn send_request(&mut self, request: u64, query: SequencerRequest) {
        self.node.handle_sequencer_request(
            ToSequencer { ticket: Ticket { shard: 0, request }, request: query },
            self.now,
        );
    }

    fn proposal(&mut self, operation: Operation) -> Proposal {
        let id = self.ids.next();
        let request = InternalRequest { id, username: String::new(), auth_revision: 0, operation };
        let payload = log_payload::encode(&request).into();
        Proposal { id, payload, priority: Priority::Normal, cost: 0, is_plain: false, until_clean: false }
    }

    fn propose(&mut self, request: u64, operation: Operation) {
        let proposal = self.proposal(operation);
        self.send_request(request, SequencerRequest::Propose(proposal));
    }

    fn put(&mut self, request: u64, key: &str) {
        let put = PutRequest { key: key.to_owned().into(), value: "v".into(), ..PutRequest::default() };
        self.propose(request, Operation::Put(put));
    }

    /// Makes another member the leader, and commits its first entry.
    fn is_led_by(&mut self, leader: u64) {
        let raft = &self.node.core.raft;
        // Every term so far has had a leader with an entry.
        let (index, log_term) = (raft.last_index(), raft.term());
        let entry = Entry { index: index.next(), term: Term(log_term.0 + 1), ..Entry::default() };
        let append = Message {
            kind: MessageKind::Append,
            from: MemberId(leader),
            to: MemberId(MEMBER),
            term: entry.term,
            log_term,
            index,
            commit: entry.index,
            entries: vec![entry],
            ..Message::default()
        };
        self.node.handle_message(append).expect("any member may lead");
        self.settle();
    }

    /// Delivers a message of member 8 in the current term. Member 8 has the whole log.
    fn hear(&mut self, kind: MessageKind) {
        let raft = &self.node.core.raft;
        // A pre-vote is for the next term.
        let term = Term(raft.term().0 + u64::from(kind == MessageKind::PreVoteResponse));
        let index = if kind == MessageKind::AppendResponse { raft.last_index() } else { LogIndex(0) };
        let (from, to) = (MemberId(8), MemberId(MEMBER));
        let message = Message { kind, from, to, term, index, ..Message::default() };
        self.node.handle_message(message).expect("it is a member");
        self.settle();
    }

    /// Makes this member the leader with the vote of member 8.
    fn is_elected(&mut self) {
        use MessageKind::{AppendResponse, PreVote, PreVoteResponse, Vote, VoteResponse};
        for (requested, response) in [(PreVote, PreVoteResponse), (Vote, VoteResponse)] {
            while !self.sent.contains(&requested) {
                self.now = self.now + Duration::from_millis(100);
                self.settle();
            }
            self.hear(response);
        }
        // The new leader proposes entries about itself.
        while self.node.core.raft.match_index(MemberId(8)) != Some(self.node.core.raft.last_index()) {
            self.hear(AppendResponse);
        }
        assert!(self.node.status().leads());
        self.sent.clear();
    }

    fn view(&self) -> &View {
        let mut views = self.seen.iter().rev().filter_map(|seen| match seen {
            Seen::View(view) => Some(&**view),
            Seen::Reply(..) => None,
        });
        views.next().expect("something was published")
    }

    /// The tickets that got a reply, in order.
    fn replies(&self) -> Vec<u64> {
        let tickets = self.seen.iter().filter_map(|seen| match seen {
            Seen::Reply(ticket, _) => Some(*ticket),
            Seen::View(_) => None,
        });
        tickets.collect()
    }

    fn reply(&self, ticket: u64) -> &Reply {
        let reply = self.seen.iter().find_map(|seen| match seen {
            Seen::Reply(to, reply) if *to == ticket => Some(reply),
            Seen::Reply(..) | Seen::View(_) => None,
        });
        reply.expect("the ticket was answered")
    }
}

#[test]
fn a_write_that_is_given_up_never_reaches_a_later_leader() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    desk.settle();
    desk.put(1, "gone");
    desk.put(2, "waits");
    desk.settle();
    desk.send_request(
        3,
        SequencerRequest::GiveUp(vec![Ticket { shard: 0, request: 1 }, Ticket { shard: 1, request: 2 }]),
    );
    desk.settle();
    assert_eq!(desk.replies(), [1, 3]);
    assert!(matches!(desk.reply(1), Reply::Rejected(Rejection::NotProposed)));
    desk.is_elected();
    assert!(matches!(desk.reply(2), Reply::Applied(_)));
    assert_eq!(desk.view().kv.revision(), 2);
}

#[test]
fn the_first_start_has_etcds_entries_term_and_version() {
    let mut desk = desk_with(wal::Config::standard());
    desk.settle();
    assert!(desk.node.status().is_ready());
    let view = desk.view();
    assert_eq!((view.applied.0, view.committed.0, view.term.0, view.leader), (4, 4, 2, MEMBER));
    assert_eq!((view.kv.revision(), view.cluster_version.as_deref()), (1, Some("3.7.0")));
    assert_eq!((view.members[0].name.as_str(), view.members[0].client_urls.len()), ("default", 1));
    assert!(view.local_read_ok);
}

#[test]
fn nothing_gets_a_response_before_it_is_on_disk_and_published() {
    let mut desk = desk();
    desk.put(1, "a");
    desk.put(2, "b");
    for _ in 0..5 {
        desk.turn();
    }
    assert!(desk.seen.is_empty(), "the write is in flight");
    assert!(desk.complete_write());
    desk.turn();
    assert!(matches!(&desk.seen[0], Seen::View(view) if view.kv.revision() == 3), "the view comes first");
    assert_eq!(desk.replies(), [1, 2]);
    assert_eq!(desk.seen.len(), 3, "one view for the batch");
}

#[test]
fn a_large_delete_is_applied_in_counted_slices_and_published_once() {
    let mut desk = desk();
    for n in 0..5_000 {
        desk.put(n, &format!("k{n:05}"));
    }
    desk.settle();
    desk.seen.clear();
    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    desk.propose(9_001, Operation::DeleteRange(delete));
    desk.put(9_002, "after");
    desk.turn();
    desk.complete_write();
    let mut turns = 0;
    while !desk.replies().contains(&9_002) {
        desk.turn();
        turns += 1;
        for seen in &desk.seen {
            if let Seen::View(view) = seen {
                assert!([5_001, 5_002, 5_003].contains(&view.kv.revision()));
                assert!(
                    view.kv.revision() > 5_001 || view.kv.live_keys() == 5_000,
                    "nothing half done is seen"
                );
            }
        }
        assert!(turns < 1_000, "it ends");
    }
    let units = 5_000 * 2;
    assert!(turns >= units / limits::slice::APPLY_UNITS, "{turns} turns for about {units} units");
    assert_eq!(desk.replies(), [9_001, 9_002]);
    assert_eq!(desk.view().kv.live_keys(), 1);
}

#[test]
fn short_entries_that_write_long_records_are_applied_over_several_turns() {
    const VALUE_BYTES: usize = limits::slice::APPLY_BYTES / 4;
    let mut desk = desk();
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    desk.propose(0, Operation::Put(PutRequest { value: vec![7; VALUE_BYTES].into(), ..put.clone() }));
    desk.settle();
    desk.seen.clear();
    for n in 1..=10 {
        desk.propose(n, Operation::Put(PutRequest { ignore_value: true, ..put.clone() }));
    }
    desk.turn();
    desk.complete_write();
    for responded in [4, 8, 10] {
        desk.turn();
        assert_eq!(desk.replies().len(), responded);
        assert!(desk.busy || responded == 10, "the next turn follows at once");
    }
}

#[test]
fn a_physical_compaction_gets_a_response_when_its_space_is_back() {
    let mut desk = desk();
    for n in 0..200 {
        desk.put(n, "a");
    }
    desk.settle();
    let before = desk.node.view().db_bytes_in_use;
    let compaction = Operation::Compaction(CompactionRequest { revision: 201, physical: true });
    let proposal = Proposal { until_clean: true, ..desk.proposal(compaction) };
    desk.send_request(300, SequencerRequest::Propose(proposal));
    desk.send_request(301, SequencerRequest::Defragment);
    desk.settle();
    assert!(!desk.replies().contains(&300));
    assert_eq!(desk.view().kv.compact_revision(), 201, "reads below fail at once");
    while desk.node.wants_cleaning(None) {
        desk.node.clean(None);
    }
    desk.settle();
    assert!(matches!(desk.reply(300), Reply::Applied(Outcome::Compaction { revision: 201, .. })));
    assert!(matches!(desk.reply(301), Reply::Done));
    assert!(desk.view().db_bytes_in_use < before / 50, "one version of two hundred is left");
}

#[test]
fn a_pinned_revision_holds_cleaning_back() {
    let mut desk = desk();
    for n in 0..50 {
        desk.put(n, "a");
    }
    desk.settle();
    let reader = desk.node.view();
    desk.propose(100, Operation::Compaction(CompactionRequest { revision: 51, physical: false }));
    desk.settle();
    while desk.node.wants_cleaning(Some(20)) {
        assert!(!desk.node.clean(Some(20)), "nobody waits for this compaction");
    }
    let version = reader.kv.get(b"a", 20).expect("the version that the reader needs");
    assert_eq!(version.main, 20);
    assert!(desk.node.wants_cleaning(None), "the rest waits for the revision to be unpinned");
}

/// A client that no longer reads its snapshot must not block clients that compact.
#[test]
fn a_physical_compaction_does_not_wait_for_readers() {
    let mut desk = desk();
    for n in 0..50 {
        desk.put(n, "a");
    }
    desk.settle();
    let compaction = Operation::Compaction(CompactionRequest { revision: 51, physical: true });
    let proposal = Proposal { until_clean: true, ..desk.proposal(compaction) };
    desk.send_request(300, SequencerRequest::Propose(proposal));
    desk.settle();
    while desk.node.wants_cleaning(Some(20)) {
        assert!(desk.node.clean(Some(20)), "no pause follows a slice that a client waits for");
    }
    desk.settle();
    assert!(matches!(desk.reply(300), Reply::Applied(Outcome::Compaction { revision: 51, .. })));
    assert!(desk.node.wants_cleaning(None), "what is read stays until then");
}

#[test]
fn without_space_proposals_are_rejected_until_there_is() {
    let config =
        wal::Config { segment_bytes_first: 64 * 1024, segment_bytes: 64 * 1024, ..wal::Config::standard() };
    let mut desk = desk_with(config);
    let mut rejected = 0;
    for n in 0..100 {
        let put = PutRequest {
            key: format!("k{n}").into(),
            value: vec![b'x'; 1_000].into(),
            ..PutRequest::default()
        };
        desk.propose(n, Operation::Put(put));
        loop {
            desk.turn();
            for (token, _) in std::mem::take(&mut desk.jobs) {
                desk.node.handle_file_done(token, Err(NoSpace), desk.now);
            }
            if !desk.complete_write() && !desk.busy {
                break;
            }
        }
        if let Some(Seen::Reply(ticket, Reply::Rejected(Rejection::NoSpace))) = desk.seen.last() {
            assert_eq!(*ticket, n);
            rejected += 1;
        }
    }
    assert!(rejected > 30, "a segment of 64 KiB holds few batches of a block each");
    let accepted = 100 - rejected;
    assert_eq!(desk.node.view().kv.live_keys(), accepted, "what was accepted is there, reads go on");
    desk.now = desk.now + Duration::from_secs(2);
    desk.settle();
    desk.put(200, "again");
    desk.settle();
    assert!(matches!(desk.reply(200), Reply::Applied(Outcome::Put { .. })), "it goes on by itself");
}

#[test]
fn an_expired_lease_is_revoked_and_its_keepalive_waits_for_that() {
    let mut desk = desk();
    desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(2, 5)));
    desk.settle();
    let put = PutRequest { key: "a".into(), value: "v".into(), lease: 5, ..PutRequest::default() };
    desk.propose(2, Operation::Put(put));
    desk.settle();
    desk.now = desk.now + Duration::from_millis(1_900);
    desk.send_request(3, SequencerRequest::KeepAlive(5));
    desk.send_request(4, SequencerRequest::TimeToLive { lease: 5, with_keys: true });
    desk.settle();
    assert!(matches!(desk.reply(3), Reply::Renewed(2)));
    let left = LeaseLeft { ttl_seconds: 1, granted_ttl_seconds: 2, keys: vec!["a".into()] };
    assert!(matches!(desk.reply(4), Reply::Remaining(Some(of)) if *of == left));
    desk.now = desk.now + Duration::from_millis(2_100);
    desk.send_request(5, SequencerRequest::KeepAlive(5));
    assert!(desk.seen.iter().all(|seen| !matches!(seen, Seen::Reply(5, _))));
    desk.settle();
    assert!(matches!(desk.reply(5), Reply::Renewed(0)));
    assert_eq!((desk.view().kv.live_keys(), desk.view().kv.revision()), (0, 3));
    desk.send_request(6, SequencerRequest::KeepAlive(5));
    desk.settle();
    assert!(matches!(desk.reply(6), Reply::Renewed(0)));
}

#[test]
fn a_turn_makes_few_long_lists_about_leases_and_a_keepalive_passes_the_others() {
    let mut desk = desk();
    for id in 1..=i64::from(etchd_stdx::limits::slice::LEASE_LIST_UNITS) {
        desk.propose(0, Operation::LeaseGrant(LeaseGrantRequest::new(60, id)));
        let put = PutRequest { key: id.to_string().into(), lease: 1, ..PutRequest::default() };
        desk.propose(0, Operation::Put(put));
        desk.settle();
    }
    for (list, in_a_turn) in [
        ((|| SequencerRequest::Leases) as fn() -> SequencerRequest, 1),
        (|| SequencerRequest::TimeToLive { lease: 1, with_keys: true }, 2),
    ] {
        desk.seen.clear();
        (1..=9).for_each(|ticket| desk.send_request(ticket, list()));
        desk.send_request(0, SequencerRequest::KeepAlive(1));
        desk.turn();
        assert_eq!(desk.replies(), (0..=in_a_turn).collect::<Vec<_>>());
        desk.settle();
        assert_eq!(desk.replies(), (0..=9).collect::<Vec<_>>());
    }
}

/// Otherwise a leader elected before the lease checkpoint is cleared could expire the lease too early.
#[test]
fn a_keepalive_waits_until_the_noted_time_is_void() {
    let mut desk = desk();
    let notes_lease_times = Some(Duration::from_secs(1));
    desk.node.set_policy(ClusterPolicy { notes_lease_times, ..ClusterPolicy::default() });
    desk.node.leases.begin_term(&desk.node.core);
    desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(9, 5)));
    desk.settle();
    desk.now = desk.now + Duration::from_secs(4);
    desk.settle();
    let left = |desk: &NodeFixture| desk.view().leases.get(5).expect("it lives").remaining_ttl;
    assert_eq!(left(&desk), 6);
    desk.send_request(2, SequencerRequest::KeepAlive(5));
    desk.turn();
    assert!(desk.seen.iter().all(|seen| !matches!(seen, Seen::Reply(2, _))), "it is not in the log yet");
    desk.settle();
    assert!(matches!(desk.reply(2), Reply::Renewed(9)));
    assert_eq!(left(&desk), 0);

    desk.now = desk.now + Duration::from_secs(4);
    desk.turn();
    desk.send_request(3, SequencerRequest::KeepAlive(5));
    desk.settle();
    assert!(matches!(desk.reply(3), Reply::Renewed(9)));
    assert_eq!(left(&desk), 0, "a time that was on its way into the log is void, too");
}

/// Covers the window in which Raft already knows the next leader, but the lease manager does not.
#[test]
fn who_leads_no_more_sends_other_members_away() {
    let mut desk = majority::leader();
    let waits = desk.node.respond_to_member(PEER_REQUEST, &PeerQuery::RenewLease(5), None, desk.now);
    assert_eq!(waits, None);
    let heartbeat = Message {
        kind: MessageKind::Heartbeat,
        from: MemberId(8),
        to: MemberId(MEMBER),
        term: Term(desk.node.core.raft.term().0 + 1),
        ..Message::default()
    };
    desk.node.handle_message(heartbeat).expect("any sender may lead");
    desk.node.turn(desk.now);
    let mut effects = std::iter::from_fn(|| desk.node.poll_effect());
    assert!(
        effects.any(|effect| matches!(effect, Effect::Response(_, PeerResponse::Failed { status: 400, .. })))
    );
}

/// A follower may not have applied the grant yet, or may see different keys than the leader.
#[test]
fn a_follower_passes_on_what_the_leader_knows_of_a_lease() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    desk.settle();
    desk.is_led_by(8);
    desk.send_request(1, SequencerRequest::TimeToLive { lease: 5, with_keys: true });
    desk.node.turn(desk.now);
    let requested = std::iter::from_fn(|| desk.node.poll_effect()).find_map(|effect| match effect {
        Effect::Query { member, requester, query } => Some((member, requester, query)),
        _ => None,
    });
    let (member, requester, query) = requested.expect("the leader is asked");
    assert_eq!((member, query), (MemberId(8), PeerQuery::LeaseTimeToLive { lease: 5, with_keys: true }));
    // This is a LeaseInternalResponse of etcd with an empty header, the id, the TTL, the granted TTL and two
    // keys.
    let body = b"\x0a\x0e\x0a\x00\x10\x05\x18\x2a\x20\x3c\x2a\x01a\x2a\x01b";
    let response = Ok(peers::Reply { status: 200, cluster: None, body: Bytes::from_static(body) });
    desk.node.handle_event(Event::Responded { requester, member, response }, desk.now);
    desk.settle();
    let left = LeaseLeft { ttl_seconds: 42, granted_ttl_seconds: 60, keys: vec!["a".into(), "b".into()] };
    assert!(matches!(desk.reply(1), Reply::Remaining(Some(of)) if *of == left));
}

#[test]
fn queries_to_a_former_leader_are_withdrawn_and_put_to_the_next_one() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    desk.settle();
    desk.is_led_by(8);
    desk.send_request(1, SequencerRequest::KeepAlive(5));
    let turn = |desk: &mut NodeFixture| {
        desk.node.turn(desk.now);
        std::iter::from_fn(|| desk.node.poll_effect()).collect::<Vec<_>>()
    };
    let requested = |effects: Vec<Effect>| {
        effects.into_iter().find_map(|effect| match effect {
            Effect::Query { member, requester, .. } => Some((member, requester)),
            _ => None,
        })
    };
    let (member, requester) = requested(turn(&mut desk)).expect("the leader is asked");
    let term = Term(desk.node.core.raft.term().0 + 1);
    let (kind, from, to) = (MessageKind::Heartbeat, MemberId(9), MemberId(MEMBER));
    desk.node.handle_message(Message { kind, from, to, term, ..Message::default() }).expect("it may lead");
    assert!(turn(&mut desk).iter().any(|effect| matches!(effect, Effect::WithdrawQueries)));
    desk.node.handle_event(
        Event::Responded { requester, member, response: Err(peers::CallFailed::Lost) },
        desk.now,
    );
    desk.now = desk.now + Duration::from_millis(50);
    assert_eq!(requested(turn(&mut desk)), Some((MemberId(9), requester)));

    desk.send_request(2, SequencerRequest::GiveUp(vec![Ticket { shard: 0, request: 1 }]));
    let response = Err(peers::CallFailed::Lost);
    desk.node.handle_event(Event::Responded { requester, member: MemberId(9), response }, desk.now);
    desk.now = desk.now + Duration::from_millis(50);
    assert_eq!(requested(turn(&mut desk)), None, "the client has gone");
}

/// Waiting for the full request timeout would give the client no more information.
#[test]
fn what_was_lost_with_a_leader_is_given_up_when_the_next_one_has_settled() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    desk.settle();
    desk.is_led_by(8);
    desk.put(1, "a");
    desk.settle();
    assert!(desk.sent.contains(&MessageKind::Propose), "it is on its way to the leader, which dies");
    desk.is_led_by(9);
    desk.now = desk.now + Duration::from_millis(900);
    desk.settle();
    assert!(desk.replies().is_empty(), "it may still come from somewhere");
    desk.now = desk.now + Duration::from_millis(200);
    desk.settle();
    assert!(matches!(desk.reply(1), Reply::Rejected(_)));
}

/// Removing the leader always changes the leader, and the new one may be slow to commit.
#[test]
fn a_membership_change_keeps_its_full_timeout_across_a_leader_change() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    desk.node.core.policy.is_strict = false;
    desk.settle();
    desk.is_led_by(8);
    let (kind, member) = (ConfChangeKind::RemoveNode, MemberId(8));
    desk.send_request(
        1,
        SequencerRequest::ChangeMembers(ConfChange { id: 77, kind, member, ..ConfChange::default() }),
    );
    desk.settle();
    let deadline = desk.now + desk.node.core.request_timeout();
    desk.is_led_by(9);
    desk.now = desk.now + Duration::from_millis(1100);
    desk.settle();
    assert!(desk.replies().is_empty(), "the new leader can still commit it");
    desk.now = deadline;
    desk.settle();
    assert!(matches!(desk.reply(1), Reply::Rejected(rejection) if rejection.is_loss()));
}

/// A member with a faster disk can acknowledge the disarm before this one has applied it.
#[test]
fn alarms_apply_to_writes_in_log_order() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    desk.settle();
    desk.is_elected();
    let alarm = |action| Operation::Alarm(AlarmRequest { action, member_id: 8, alarm: kind::NO_SPACE });
    let put = |desk: &mut NodeFixture, request, cost| {
        let proposal = desk.proposal(Operation::Put(PutRequest { key: "k".into(), ..PutRequest::default() }));
        desk.send_request(request, SequencerRequest::Propose(Proposal { cost, ..proposal }));
    };
    desk.propose(1, alarm(action::ACTIVATE));
    desk.settle();
    desk.hear(MessageKind::AppendResponse);
    assert!(desk.view().alarms.has(kind::NO_SPACE));
    let before = desk.node.core.applier.store().revision();

    desk.node.core.config.settings.quota_bytes = Some(1 << 20);
    put(&mut desk, 2, 1 << 20);
    put(&mut desk, 3, 1);
    desk.propose(4, alarm(action::DEACTIVATE));
    put(&mut desk, 5, 1);
    desk.settle();
    assert_eq!(desk.replies(), [1, 2], "only the put over the quota is rejected early");
    desk.hear(MessageKind::AppendResponse);
    assert_eq!(desk.replies(), [1, 2, 3, 4, 5]);
    assert_eq!(desk.node.core.applier.store().revision(), before + 1, "only the last put succeeds");
}

/// Otherwise a member that becomes the leader just then would never serve clients.
#[test]
fn a_leader_publishes_itself_again_if_that_was_lost_with_the_last_leader() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    desk.settle();
    desk.is_led_by(9);
    desk.settle();
    assert!(
        desk.sent.contains(&MessageKind::Propose),
        "its addresses are on their way to the leader, which dies"
    );
    desk.is_elected();
    assert!(!desk.node.status().is_ready());
    for _ in 0..15 {
        desk.now = desk.now + Duration::from_millis(100);
        desk.hear(MessageKind::AppendResponse);
    }
    assert!(desk.node.status().is_ready());
}

/// The proposal with which member 8 forwards a membership change.
fn forwarded_change(change: &ConfChange) -> Message {
    let entry = Entry { kind: EntryKind::ConfChange, payload: change.encode(), ..Entry::default() };
    Message { from: MemberId(8), to: MemberId(MEMBER), entries: vec![entry], ..Message::default() }
}

/// Otherwise etcd members would have no leader until they notice that theirs is gone.
#[test]
fn a_leader_transfers_before_it_is_removed() {
    let change = |id| ConfChange {
        id,
        kind: ConfChangeKind::RemoveNode,
        member: MemberId(MEMBER),
        ..ConfChange::default()
    };
    let forwarded = |id| forwarded_change(&change(id));
    for is_forwarded in [true, false] {
        for finds_other in [true, false] {
            let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
            desk.node.core.policy.is_strict = false;
            desk.settle();
            desk.is_elected();
            // Requests from before this term are abandoned once the term has settled.
            desk.now = desk.now + Duration::from_millis(10);
            desk.settle();
            let last = desk.node.core.raft.last_index();
            if is_forwarded {
                // The other member repeats its proposal.
                (0..2).for_each(|_| desk.node.handle_message(forwarded(77)).expect("it is taken"));
            } else {
                desk.send_request(1, SequencerRequest::ChangeMembers(change(77)));
            }
            desk.settle();
            assert!(desk.sent.contains(&MessageKind::TimeoutNow), "{:?}", desk.sent);
            assert_eq!(desk.node.core.raft.last_index(), last, "it is not proposed yet");
            if finds_other {
                desk.is_led_by(8);
                assert!(desk.sent.contains(&MessageKind::Propose), "the next leader gets it");
                continue;
            }
            for _ in 0..12 {
                desk.now = desk.now + Duration::from_millis(100);
                desk.hear(MessageKind::HeartbeatResponse);
            }
            assert_eq!(desk.node.core.raft.last_index(), last.next(), "there is no other way");
        }
    }
}

/// A follower can apply a change, and forward its client's next one, before the leader has applied the first.
#[test]
fn a_forwarded_url_update_waits_for_the_previous_change() {
    let forwarded = |id, url: &str| {
        let moved = Member { id: 9, peer_urls: vec![url.into()], ..Member::default() };
        let context = context::encode(&moved).into();
        forwarded_change(&ConfChange { id, kind: ConfChangeKind::UpdateNode, member: MemberId(9), context })
    };
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    desk.settle();
    desk.is_elected();
    // Requests from before this term are abandoned once the term has settled.
    desk.now = desk.now + Duration::from_millis(10);
    desk.settle();
    desk.reports.clear();
    for (id, url) in [(77, "http://first:2380"), (78, "http://second:2380")] {
        desk.node.handle_message(forwarded(id, url)).expect("it is taken");
        desk.settle();
    }
    (0..3).for_each(|_| desk.hear(MessageKind::AppendResponse));
    let updates = desk.reports.iter().filter_map(|report| match report {
        Report::MemberUpdated(member) => Some(&*member.peer_urls[0]),
        _ => None,
    });
    assert_eq!(updates.collect::<Vec<_>>(), ["http://first:2380", "http://second:2380"]);
}

/// Alerts are based on the number of leader changes.
#[test]
fn the_time_without_a_leader_is_no_change_of_it() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    for leader in [None, Some(MemberId(8)), None, Some(MemberId(9))] {
        desk.node.leader_changed(Term(2), leader);
    }
    assert_eq!(desk.node.status().counters().leader_changes, 2);
}

#[test]
fn a_keepalive_that_could_not_be_heard_in_time_counts() {
    let mut desk = desk();
    for id in [5, 6] {
        desk.propose(id, Operation::LeaseGrant(LeaseGrantRequest::new(2, id as i64)));
    }
    desk.settle();
    let blocked = Duration::from_millis(1_900);
    desk.now = desk.now + Duration::from_secs(3);
    desk.node.handle_event(Event::Blocked(blocked), desk.now);
    desk.send_request(1, SequencerRequest::KeepAlive(5));
    desk.settle();
    assert!(matches!(desk.reply(1), Reply::Renewed(2)));
    // The other lease was not renewed, but was extended by the length of the pause.
    for (ticket, milliseconds, left) in [(2, 800, 2), (3, 700, 1)] {
        desk.now = desk.now + Duration::from_millis(milliseconds);
        desk.settle();
        desk.send_request(ticket, SequencerRequest::Leases);
        desk.settle();
        assert!(matches!(desk.reply(ticket), Reply::Leases(ids) if ids.len() == left));
    }
}

#[test]
fn slow_writes_extend_leases_only_while_keepalives_wait_behind_them() {
    for are_held in [false, true] {
        let mut desk = desk();
        desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(2, 5)));
        desk.settle();
        desk.node.handle_event(Event::KeepAlivesHeld(are_held), desk.now);
        for ticket in 2..8 {
            desk.now = desk.now + Duration::from_millis(200);
            desk.put(ticket, "a");
            desk.turn();
            assert!(desk.in_flight.is_some());
            desk.now = desk.now + Duration::from_millis(300);
            desk.settle();
        }
        assert_eq!(desk.view().leases.len(), usize::from(are_held));
    }
}

/// A client logs in at another member while this one is down, and then opens its watch here.
#[test]
fn a_member_that_catches_up_takes_the_tokens_that_are_new_to_it() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |_| {});
    let Node { core, tokens, .. } = &mut desk.node;
    assert!(!core.is_ready());
    core.reported_to = LogIndex(5);
    for index in [5, 6] {
        let mut login = AuthOutcome::Authenticated { user: "anna".into(), token: Secret("t".to_owned()) };
        tokens.auth_applied(core, LogIndex(index), &mut login);
    }
    assert_eq!(["t.4", "t.5"].map(|token| tokens.table().find(token).is_some()), [false, true]);
}

/// The response waits for a heartbeat round, which waits for the other members' disks.
#[test]
fn a_lease_does_not_end_while_its_keepalive_waits_for_the_others() {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |config| {
        config.election_timeout = Duration::from_secs(10);
        config.heartbeat = Duration::from_secs(1);
    });
    desk.settle();
    desk.is_elected();
    desk.now = desk.now + Duration::from_millis(10);
    desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(2, 5)));
    desk.settle();
    desk.hear(MessageKind::AppendResponse);
    assert_eq!(desk.view().leases.len(), 1);
    desk.now = desk.now + Duration::from_millis(1_800);
    desk.send_request(2, SequencerRequest::KeepAlive(5));
    desk.settle();
    desk.now = desk.now + Duration::from_millis(400);
    desk.settle();
    assert_eq!(desk.node.status().counters().leases_expired, 0);
}

#[test]
fn an_idle_log_proves_its_end() {
    let mut desk = desk();
    desk.put(1, "a");
    desk.settle();
    let due = desk.node.next_timeout().expect("a proof is due");
    assert_eq!(due.since(desk.now), Duration::from_secs(1));
    desk.turn();
    assert!(desk.in_flight.is_none());
    desk.now = due;
    desk.turn();
    assert!(desk.in_flight.is_some(), "an empty batch");
    desk.settle();
    let next = desk.node.next_timeout().expect("the scrubber looks for the files");
    assert!(next.since(desk.now) > Duration::from_secs(50), "an idle server has nothing else to do");
}

#[test]
fn the_end_mark_follows_every_second_under_load_and_at_a_stop() {
    let mut desk = desk();
    let marks = |desk: &NodeFixture| {
        [false, true].map(|is_last| desk.files.iter().filter(|job| **job == Job::EndMark { is_last }).count())
    };
    for request in 0..35 {
        desk.put(request, "a");
        desk.settle();
        desk.now = desk.now + Duration::from_millis(100);
    }
    assert_eq!(marks(&desk), [3, 0]);
    assert!(desk.node.prove_end());
    desk.settle();
    assert_eq!((marks(&desk), desk.node.prove_end()), ([3, 1], false));
}

/// Injects the scrubber's report of a corrupt file.
fn find_corruption(desk: &mut NodeFixture, name: FileName, corruption: String) {
    desk.node.handle_event(Event::FileCorrupt(StoredFile::Checkpoint(name), corruption), desk.now);
    desk.turn();
}

#[test]
fn a_defragmentation_scrubs_the_wal_and_a_corrupt_segment_is_replaced() {
    let mut desk = desk();
    desk.put(1, "a");
    desk.settle();
    desk.send_request(2, SequencerRequest::Defragment);
    desk.settle();
    assert!(desk.files.contains(&Job::Checked(StoredFile::Wal(1))), "{:?}", desk.files);
    assert!(desk.reports.contains(&Report::Scrubbed { was_requested: true }));
    for _ in 0..2 {
        desk.node.handle_event(Event::FileCorrupt(StoredFile::Wal(1), String::new()), desk.now);
        desk.settle();
    }
    assert!(desk.reports.contains(&Report::FileReplaced(StoredFile::Wal(1))), "{:?}", desk.reports);
    let counters = desk.node.status().counters();
    assert_eq!((counters.corrupt_files, counters.repairs_from_memory), (1, 1));
}

/// A corrupt checkpoint file is rewritten under a new name, and the old file is removed.
#[test]
fn a_corrupt_file_is_written_again() {
    let mut desk = desk();
    let put = PutRequest { key: "a".into(), value: "1".into(), ..PutRequest::default() };
    desk.propose(1, Operation::Put(put));
    desk.settle();
    desk.send_request(2, SequencerRequest::Defragment);
    desk.files.clear();
    while desk.node.wants_cleaning(None) {
        desk.node.clean(None);
    }
    desk.settle();
    let records = |desk: &NodeFixture| -> Vec<FileName> {
        let written = desk.files.iter().filter_map(|job| match job {
            Job::Written(name @ FileName::Records(_)) => Some(*name),
            _ => None,
        });
        written.collect()
    };
    let first = records(&desk);
    assert_eq!(first.len(), 1, "{:?}", desk.files);
    desk.now = desk.now + Duration::from_secs(24 * 3_600);
    desk.settle();
    assert!(
        desk.files.iter().any(|job| matches!(job, Job::Checked(_))),
        "files are looked at: {:?}",
        desk.files
    );
    desk.files.clear();
    find_corruption(&mut desk, first[0], String::new());
    desk.settle();
    let second = records(&desk);
    assert_eq!(second.len(), 1, "{:?}", desk.files);
    assert_ne!(first, second);
    assert!(desk.files.contains(&Job::Removed(first[0])), "{:?}", desk.files);
}

/// A checkpoint's obsolete files are removed even if the next checkpoint is due before it has finished.
#[test]
fn files_do_not_pile_up_under_load() {
    let mut desk = desk_as(wal::Config::standard(), |config| config.checkpoint_entries = 1);
    desk.settle();
    let (mut written, mut removed) = (0, 0);
    for request in 0..1_000 {
        desk.put(request, "a");
        desk.turn();
        desk.complete_write();
        // The disk is slow.
        if desk.jobs.is_empty() {
            continue;
        }
        let (token, job) = desk.jobs.remove(0);
        match job {
            FileJob::Write { files, .. } => {
                written += files.iter().filter(|(name, _)| matches!(name, FileName::State(_))).count();
            }
            FileJob::Remove { name: FileName::State(_), .. } => removed += 1,
            _ => {}
        }
        desk.node.handle_file_done(token, Ok(()), desk.now);
    }
    assert!(written > 20 && written <= removed + 2, "{written} written, {removed} removed");
}

#[test]
fn removals_are_urgent_only_if_a_client_or_the_log_waits_for_them() {
    for (defragments, puts, expected) in [(false, 10, false), (true, 1, true), (false, 20, true)] {
        let mut desk = desk_as(wal::Config::standard(), |config| config.checkpoint_entries = 10);
        desk.settle();
        desk.node.storage.checkpoints.want();
        desk.settle();
        for request in 0..puts {
            desk.put(request, "a");
            desk.turn();
            desk.complete_write();
            desk.turn();
        }
        if defragments {
            desk.send_request(100, SequencerRequest::Defragment);
            while desk.node.wants_cleaning(None) {
                desk.node.clean(None);
            }
        }
        let is_urgent = (0..100).find_map(|_| {
            desk.turn();
            let (token, job) = desk.jobs.pop()?;
            desk.node.handle_file_done(token, Ok(()), desk.now);
            if let FileJob::Remove { is_urgent, .. } = job { Some(is_urgent) } else { None }
        });
        assert_eq!(is_urgent, Some(expected), "after {puts} puts");
    }
}

/// A checkpoint that hit a full disk is retried. The loop can sleep until then, and the WAL does not have to grow.
#[test]
fn a_checkpoint_without_space_is_made_later() {
    let mut desk = desk();
    desk.put(1, "a");
    desk.settle();
    desk.send_request(2, SequencerRequest::Defragment);
    while desk.node.wants_cleaning(None) {
        desk.node.clean(None);
    }
    desk.turn();
    let write = desk.jobs.iter().position(|(_, job)| matches!(job, FileJob::Write { .. }));
    let (token, _) = desk.jobs.remove(write.expect("a checkpoint begins"));
    desk.node.handle_file_done(token, Err(NoSpace), desk.now);
    desk.settle();
    assert!(matches!(desk.reply(2), Reply::Rejected(Rejection::NoSpace)));
    desk.now = desk.now + Duration::from_secs(60);
    desk.settle();
    let is_manifest = |job: &Job| matches!(job, Job::Written(FileName::Unfinished(_)));
    assert!(desk.files.iter().any(is_manifest), "{:?}", desk.files);
    assert!(desk.node.next_timeout().is_none_or(|next| next > desk.now));
}

/// After a compaction on a full disk, a checkpoint frees the space without waiting for the WAL to grow, because it
/// cannot.
#[test]
fn a_compaction_makes_space_on_a_full_disk() {
    let mut desk = desk();
    desk.node.testing().set_record_segment_bytes(64 * 1024);
    for request in 0..20 {
        let value = vec![b'x'; 10_000].into();
        desk.propose(request, Operation::Put(PutRequest { key: "a".into(), value, ..PutRequest::default() }));
    }
    desk.settle();
    desk.node.storage.checkpoints.want();
    desk.settle();
    desk.node.storage.reserve.spend(&mut desk.node.core);
    desk.settle();
    assert!(desk.node.storage.is_disk_full());
    desk.files.clear();
    desk.settle();
    assert_eq!(desk.files, [], "nothing could be won");
    desk.propose(10, Operation::Compaction(CompactionRequest { revision: 21, physical: true }));
    desk.settle();
    while desk.node.wants_cleaning(None) {
        desk.node.clean(None);
    }
    desk.settle();
    let removed = desk.files.iter().any(|job| matches!(job, Job::Removed(FileName::Records(_))));
    assert!(removed, "{:?}", desk.files);
    desk.files.clear();
    desk.settle();
    assert_eq!(desk.files, [], "once");
}

/// A dedicated WAL disk regains space when a checkpoint makes segments obsolete.
#[test]
fn a_full_disk_of_the_log_gets_space_by_a_checkpoint() {
    let config =
        wal::Config { segment_bytes_first: 64 * 1024, segment_bytes: 64 * 1024, ..wal::Config::standard() };
    let mut desk = desk_with(config);
    desk.settle();
    // There are two segments, and no space for a third.
    let mut recycled = false;
    for request in 0..200 {
        desk.put(request, "a");
        loop {
            desk.turn();
            for (token, job) in std::mem::take(&mut desk.jobs) {
                let result = match job {
                    FileJob::MakeLogSegment { number: 3.., recycled: None, .. } => Err(NoSpace),
                    FileJob::MakeLogSegment { recycled: Some(_), .. } => {
                        recycled = true;
                        Ok(())
                    }
                    _ => Ok(()),
                };
                desk.node.handle_file_done(token, result, desk.now);
                desk.busy = true;
            }
            if !desk.complete_write() && !desk.busy {
                break;
            }
        }
    }
    assert!(recycled);
    let reported = |report: &Report| matches!(report, Report::DiskFull { disk: Disk::Log, .. });
    assert!(desk.reports.iter().any(reported), "{:?}", desk.reports);
    desk.now = desk.now + Duration::from_secs(3);
    desk.settle();
    desk.put(900, "last");
    desk.settle();
    assert!(matches!(desk.reply(900), Reply::Applied(Outcome::Put { .. })));
}

/// Reading a file may take longer than the time until the next file is due.
#[test]
fn nobody_is_woken_while_a_file_is_looked_at() {
    let mut desk = desk();
    desk.put(1, "a");
    desk.settle();
    desk.send_request(2, SequencerRequest::Defragment);
    while desk.node.wants_cleaning(None) {
        desk.node.clean(None);
    }
    desk.settle();
    for _ in 0..2 {
        desk.now = desk.now + Duration::from_secs(24 * 3_600);
        desk.turn();
    }
    let checks =
        desk.jobs.iter().filter(|(_, job)| matches!(job, FileJob::Check { .. } | FileJob::Find { .. }));
    assert_eq!(checks.count(), 1, "{:?}", desk.jobs);
    assert!(desk.node.next_timeout().is_none_or(|next| next > desk.now));
}
