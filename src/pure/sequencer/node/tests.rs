//! Tests of the sequencer, with a fake disk whose writes complete under the test's control.

use std::time::Duration;

use bytes::Bytes;

use super::*;
use etchd_consensus::cluster::{Member, context};
use etchd_consensus::peers::{self, LeaseLeft};
use etchd_consensus::raft::{self, ConfChange, ConfChangeKind, Entry, EntryKind, MessageKind};
use etchd_consensus::wal::{self, RecoveryOutcome as WalOutcome, RecoveryStart, WalIdentity, WalRecovery};
use etchd_state::api::log_payload;
use etchd_state::api::requests::{AlarmRequest, Secret};
use etchd_state::api::requests::{
    CompactionRequest, DeleteRangeRequest, InternalRequest, LeaseGrantRequest, PutRequest,
};
use etchd_state::api::responses::AuthOutcome;
use etchd_state::api::rpcs::RequestPriority;
use etchd_state::apply::alarms::action;
use etchd_stdx::append::PageSource;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::fetch::cold::Cache;
use etchd_stdx::types::Revision;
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
mod repairs;
mod reports;
mod round_trips;
mod shadow;
mod space;
mod stale;
mod timeouts;

const PEER_REQUEST: PeerRequest = PeerRequest { connection: peers::ConnectionId(1), number: 0 };
const MEMBER: u64 = 7;

/// A node with its environment.
struct NodeFixture {
    node: SequencerNode,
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
    reports: Vec<NodeReport>,
    /// The responses to other members.
    responses: Vec<PeerResponse>,
    /// The members that were queried for a hash, with the revision.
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
    Verdict(ShadowVerdict),
    EndMark { is_last: bool },
}

enum Seen {
    View(Box<View>),
    Reply(u64, SequencerReply),
}

fn fixture_with(config: wal::WalConfig) -> NodeFixture {
    fixture_as(config, |_| {})
}

fn fixture_as(config: wal::WalConfig, configure: impl FnOnce(&mut NodeConfig)) -> NodeFixture {
    fixture_among(&[MEMBER], config, configure)
}

/// The node of the first of these members.
fn fixture_among(
    members: &[u64],
    config: wal::WalConfig,
    configure: impl FnOnce(&mut NodeConfig),
) -> NodeFixture {
    fixture_with_raft(members, config, false, configure)
}

fn fixture_with_raft(
    members: &[u64],
    config: wal::WalConfig,
    avoids_leading: bool,
    configure: impl FnOnce(&mut NodeConfig),
) -> NodeFixture {
    let recovery =
        WalRecovery::new(config, RecoveryStart::WHOLE, Vec::new()).expect("an empty directory is fine");
    let Ok(WalOutcome::NoLog(none)) = recovery.finish(None) else { panic!("there is no log yet") };
    let identity = WalIdentity { cluster_id: 9, member_id: MEMBER };
    let (_, resume) = none.create(&config, 1, identity);
    let member = |id: u64| Member {
        id,
        name: "default".into(),
        peer_urls: vec![format!("http://localhost:{id}")],
        client_urls: vec![],
        is_learner: false,
    };
    let raft_config = raft::RaftConfig {
        uncommitted_bytes_max: 64 << 20,
        avoids_leading,
        forces_sole_vote: true,
        ..raft::RaftConfig::standard(MemberId(MEMBER), 1)
    };
    let members = members.iter().map(|id| (MemberId(*id), context::encode(&member(*id)).into()));
    let raft = Raft::bootstrap(raft_config, members.collect());
    let mut node_config = NodeConfig {
        member_id: MEMBER,
        name: "default".into(),
        client_urls: vec!["http://localhost:2379".into()],
        cluster_version: "3.7.0".into(),
        election_timeout: Duration::from_secs(1),
        heartbeat: Duration::from_millis(100),
        can_be_joined: false,
        settings: RuntimeSettings::STANDARD,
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
    let restored = RestoredState::empty(1, PageSource::HEAP, &[]);
    let node =
        SequencerNode::new(node_config, raft, WalWriter::resume(config, resume), ids.share(0, 2), restored);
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

fn fixture() -> NodeFixture {
    let mut fixture = fixture_with(wal::WalConfig::standard());
    fixture.settle();
    assert!(fixture.node.status().is_ready());
    fixture.seen.clear();
    fixture
}

impl NodeFixture {
    /// Runs one turn without completing the current write.
    fn turn(&mut self) {
        self.busy = self.node.turn(self.now);
        while let Some(effect) = self.node.poll_effect() {
            match effect {
                NodeEffect::File(token, job) => self.jobs.push((token, job)),
                NodeEffect::Fetch(fetch) => self.fetches.push(fetch),
                NodeEffect::Publish(view) => self.seen.push(Seen::View(view)),
                NodeEffect::Retire(_) | NodeEffect::RetireLease(_) => {}
                NodeEffect::Send(message) => {
                    self.sent.push(message.kind);
                    if message.kind == MessageKind::Heartbeat {
                        self.heartbeat_context = message.context;
                    } else if message.kind == MessageKind::Propose {
                        self.forwarded.extend(message.entries);
                    } else if message.kind == MessageKind::ReadIndex {
                        self.read_context = message.entries;
                    }
                }
                NodeEffect::SendSnapshot(message) => self.sent.push(message.kind),
                NodeEffect::AcceptSnapshot(_) => self.install_jobs.push(None),
                NodeEffect::InstallSnapshot { has_old_state } => self.install_jobs.push(Some(has_old_state)),
                NodeEffect::Free(garbage) => garbage.free(),
                NodeEffect::Query { member, query: PeerQuery::RenewLease(_), .. } => {
                    self.renewed_at.push(member.0)
                }
                NodeEffect::Query { member, query: PeerQuery::HashKv { revision }, .. } => {
                    self.requested.push((member.0, revision));
                }
                // The other members do not respond.
                NodeEffect::Query { .. } | NodeEffect::WithdrawQueries => {}
                NodeEffect::Response(_, response) => self.responses.push(response),
                NodeEffect::Report(report) => self.reports.push(report),
                NodeEffect::Replies(replies) => {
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
                    FileJob::WriteVerdict(text) => ShadowVerdict::parse(&text).map(Job::Verdict),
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

    fn proposal(&mut self, operation: LogOperation) -> Proposal {
        let id = self.ids.next();
        let request = InternalRequest { id, username: String::new(), auth_revision: 0, operation };
        let payload = log_payload::encode(&request).into();
        Proposal {
            id,
            payload,
            priority: RequestPriority::Normal,
            cost: 0,
            is_plain: false,
            until_clean: false,
        }
    }

    fn propose(&mut self, request: u64, operation: LogOperation) {
        let proposal = self.proposal(operation);
        self.send_request(request, SequencerRequest::Propose(proposal));
    }

    fn put(&mut self, request: u64, key: &str) {
        let put = PutRequest { key: key.to_owned().into(), value: "v".into(), ..PutRequest::default() };
        self.propose(request, LogOperation::Put(put));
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

    fn reply(&self, ticket: u64) -> &SequencerReply {
        let reply = self.seen.iter().find_map(|seen| match seen {
            Seen::Reply(to, reply) if *to == ticket => Some(reply),
            Seen::Reply(..) | Seen::View(_) => None,
        });
        reply.expect("the ticket was answered")
    }
}

#[test]
fn a_write_that_is_given_up_never_reaches_a_later_leader() {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    fixture.settle();
    fixture.put(1, "gone");
    fixture.put(2, "waits");
    fixture.settle();
    fixture.send_request(
        3,
        SequencerRequest::GiveUp(vec![Ticket { shard: 0, request: 1 }, Ticket { shard: 1, request: 2 }]),
    );
    fixture.settle();
    assert_eq!(fixture.replies(), [1, 3]);
    assert!(matches!(fixture.reply(1), SequencerReply::Rejected(RequestRejection::NotProposed)));
    fixture.is_elected();
    assert!(matches!(fixture.reply(2), SequencerReply::Applied(_)));
    assert_eq!(fixture.view().kv.revision(), 2);
}

#[test]
fn the_first_start_has_etcds_entries_term_and_version() {
    let mut fixture = fixture_with(wal::WalConfig::standard());
    fixture.settle();
    assert!(fixture.node.status().is_ready());
    let view = fixture.view();
    assert_eq!((view.applied.0, view.committed.0, view.term.0, view.leader), (4, 4, 2, MEMBER));
    assert_eq!((view.kv.revision(), view.cluster_version.as_deref()), (1, Some("3.7.0")));
    assert_eq!((view.members[0].name.as_str(), view.members[0].client_urls.len()), ("default", 1));
    assert!(view.local_read_ok);
}

#[test]
fn nothing_gets_a_response_before_it_is_on_disk_and_published() {
    let mut fixture = fixture();
    fixture.put(1, "a");
    fixture.put(2, "b");
    for _ in 0..5 {
        fixture.turn();
    }
    assert!(fixture.seen.is_empty(), "the write is in flight");
    assert!(fixture.complete_write());
    fixture.turn();
    assert!(matches!(&fixture.seen[0], Seen::View(view) if view.kv.revision() == 3), "the view comes first");
    assert_eq!(fixture.replies(), [1, 2]);
    assert_eq!(fixture.seen.len(), 3, "one view for the batch");
}

#[test]
fn a_large_delete_is_applied_in_counted_slices_and_published_once() {
    let mut fixture = fixture();
    for n in 0..5_000 {
        fixture.put(n, &format!("k{n:05}"));
    }
    fixture.settle();
    fixture.seen.clear();
    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    fixture.propose(9_001, LogOperation::DeleteRange(delete));
    fixture.put(9_002, "after");
    fixture.turn();
    fixture.complete_write();
    let mut turns = 0;
    while !fixture.replies().contains(&9_002) {
        fixture.turn();
        turns += 1;
        for seen in &fixture.seen {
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
    assert_eq!(fixture.replies(), [9_001, 9_002]);
    assert_eq!(fixture.view().kv.live_keys(), 1);
}

#[test]
fn short_entries_that_write_long_records_are_applied_over_several_turns() {
    const VALUE_BYTES: usize = limits::slice::APPLY_BYTES / 4;
    let mut fixture = fixture();
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    fixture.propose(0, LogOperation::Put(PutRequest { value: vec![7; VALUE_BYTES].into(), ..put.clone() }));
    fixture.settle();
    fixture.seen.clear();
    for n in 1..=10 {
        fixture.propose(n, LogOperation::Put(PutRequest { ignore_value: true, ..put.clone() }));
    }
    fixture.turn();
    fixture.complete_write();
    for responded in [4, 8, 10] {
        fixture.turn();
        assert_eq!(fixture.replies().len(), responded);
        assert!(fixture.busy || responded == 10, "the next turn follows at once");
    }
}

#[test]
fn a_physical_compaction_gets_a_response_when_its_space_is_back() {
    let mut fixture = fixture();
    for n in 0..200 {
        fixture.put(n, "a");
    }
    fixture.settle();
    let before = fixture.node.view().db_bytes_in_use;
    let compaction = LogOperation::Compaction(CompactionRequest { revision: 201, physical: true });
    let proposal = Proposal { until_clean: true, ..fixture.proposal(compaction) };
    fixture.send_request(300, SequencerRequest::Propose(proposal));
    fixture.send_request(301, SequencerRequest::Defragment);
    fixture.settle();
    assert!(!fixture.replies().contains(&300));
    assert_eq!(fixture.view().kv.compact_revision(), 201, "reads below fail at once");
    while fixture.node.wants_cleaning(ReaderPins::NONE) {
        fixture.node.clean(ReaderPins::NONE);
    }
    fixture.settle();
    assert!(matches!(
        fixture.reply(300),
        SequencerReply::Applied(ApplyOutcome::Compaction { revision: 201, .. })
    ));
    assert!(matches!(fixture.reply(301), SequencerReply::Done));
    assert!(fixture.view().db_bytes_in_use < before / 50, "one version of two hundred is left");
}

const DOWNLOAD: ReaderPins = ReaderPins { oldest: Some(20), of_watches: None };
const WATCHER: ReaderPins = ReaderPins { oldest: Some(20), of_watches: Some(20) };

#[test]
fn a_pinned_revision_holds_cleaning_back() {
    let mut fixture = fixture();
    for n in 0..50 {
        fixture.put(n, "a");
    }
    fixture.settle();
    let reader = fixture.node.view();
    fixture.propose(100, LogOperation::Compaction(CompactionRequest { revision: 51, physical: false }));
    fixture.settle();
    while fixture.node.wants_cleaning(DOWNLOAD) {
        assert!(!fixture.node.clean(DOWNLOAD), "nobody waits for this compaction");
    }
    let version = reader.kv.get(b"a", 20).expect("the version that the reader needs");
    assert_eq!(version.main, 20);
    assert!(fixture.node.wants_cleaning(ReaderPins::NONE), "the rest waits for the revision to be unpinned");
}

/// A client that no longer reads its snapshot must not block clients that compact.
#[test]
fn a_physical_compaction_does_not_wait_for_readers() {
    let mut fixture = fixture();
    for n in 0..50 {
        fixture.put(n, "a");
    }
    fixture.settle();
    let compaction = LogOperation::Compaction(CompactionRequest { revision: 51, physical: true });
    let proposal = Proposal { until_clean: true, ..fixture.proposal(compaction) };
    fixture.send_request(300, SequencerRequest::Propose(proposal));
    fixture.settle();
    while fixture.node.wants_cleaning(DOWNLOAD) {
        assert!(fixture.node.clean(DOWNLOAD), "no pause follows a slice that a client waits for");
    }
    fixture.settle();
    assert!(matches!(
        fixture.reply(300),
        SequencerReply::Applied(ApplyOutcome::Compaction { revision: 51, .. })
    ));
    assert!(fixture.node.wants_cleaning(ReaderPins::NONE), "what is read stays until then");
}

#[test]
fn a_physical_compaction_waits_for_watchers_and_a_defragmentation_for_every_reader() {
    let mut fixture = fixture();
    (0..50).for_each(|n| fixture.put(n, "a"));
    fixture.settle();
    let compaction = LogOperation::Compaction(CompactionRequest { revision: 51, physical: true });
    let proposal = Proposal { until_clean: true, ..fixture.proposal(compaction) };
    fixture.send_request(300, SequencerRequest::Propose(proposal));
    fixture.settle();
    fixture.send_request(301, SequencerRequest::Defragment);

    for (pins, replies) in [(WATCHER, &[][..]), (DOWNLOAD, &[300]), (ReaderPins::NONE, &[300, 301])] {
        while fixture.node.wants_cleaning(pins) {
            fixture.node.clean(pins);
        }
        fixture.settle();
        assert_eq!(&fixture.replies()[50..], replies);
        assert_eq!(fixture.view().is_cleaning_awaited, replies.len() < 2);
    }
}

#[test]
fn without_space_proposals_are_rejected_until_there_is() {
    let config = wal::WalConfig {
        segment_bytes_first: 64 * 1024,
        segment_bytes: 64 * 1024,
        ..wal::WalConfig::standard()
    };
    let mut fixture = fixture_with(config);
    let mut rejected = 0;
    for n in 0..100 {
        let put = PutRequest {
            key: format!("k{n}").into(),
            value: vec![b'x'; 1_000].into(),
            ..PutRequest::default()
        };
        fixture.propose(n, LogOperation::Put(put));
        loop {
            fixture.turn();
            for (token, _) in std::mem::take(&mut fixture.jobs) {
                fixture.node.handle_file_done(token, Err(NoSpace), fixture.now);
            }
            if !fixture.complete_write() && !fixture.busy {
                break;
            }
        }
        if let Some(Seen::Reply(ticket, SequencerReply::Rejected(RequestRejection::NoSpace))) =
            fixture.seen.last()
        {
            assert_eq!(*ticket, n);
            rejected += 1;
        }
    }
    assert!(rejected > 30, "a segment of 64 KiB holds few batches of a block each");
    let accepted = 100 - rejected;
    assert_eq!(fixture.node.view().kv.live_keys(), accepted, "what was accepted is there, reads go on");
    fixture.now = fixture.now + Duration::from_secs(2);
    fixture.settle();
    fixture.put(200, "again");
    fixture.settle();
    assert!(
        matches!(fixture.reply(200), SequencerReply::Applied(ApplyOutcome::Put { .. })),
        "it goes on by itself"
    );
}

#[test]
fn an_expired_lease_is_revoked_and_its_keepalive_waits_for_that() {
    let mut fixture = fixture();
    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(2, 5)));
    fixture.settle();
    let put = PutRequest { key: "a".into(), value: "v".into(), lease: 5, ..PutRequest::default() };
    fixture.propose(2, LogOperation::Put(put));
    fixture.settle();
    fixture.now = fixture.now + Duration::from_millis(1_900);
    fixture.send_request(3, SequencerRequest::KeepAlive(5));
    fixture.send_request(4, SequencerRequest::TimeToLive { lease: 5, with_keys: true });
    fixture.settle();
    assert!(matches!(fixture.reply(3), SequencerReply::Renewed(2)));
    let left = LeaseLeft { ttl_seconds: 1, granted_ttl_seconds: 2, keys: vec!["a".into()] };
    assert!(matches!(fixture.reply(4), SequencerReply::Remaining(Some(of)) if *of == left));
    fixture.now = fixture.now + Duration::from_millis(2_100);
    fixture.send_request(5, SequencerRequest::KeepAlive(5));
    assert!(fixture.seen.iter().all(|seen| !matches!(seen, Seen::Reply(5, _))));
    fixture.settle();
    assert!(matches!(fixture.reply(5), SequencerReply::Renewed(0)));
    assert_eq!((fixture.view().kv.live_keys(), fixture.view().kv.revision()), (0, 3));
    fixture.send_request(6, SequencerRequest::KeepAlive(5));
    fixture.settle();
    assert!(matches!(fixture.reply(6), SequencerReply::Renewed(0)));
}

#[test]
fn a_turn_makes_few_long_lists_about_leases_and_a_keepalive_passes_the_others() {
    let mut fixture = fixture();
    for id in 1..=i64::from(etchd_stdx::limits::slice::LEASE_LIST_UNITS) {
        fixture.propose(0, LogOperation::LeaseGrant(LeaseGrantRequest::new(60, id)));
        let put = PutRequest { key: id.to_string().into(), lease: 1, ..PutRequest::default() };
        fixture.propose(0, LogOperation::Put(put));
        fixture.settle();
    }
    for (list, in_a_turn) in [
        ((|| SequencerRequest::Leases) as fn() -> SequencerRequest, 1),
        (|| SequencerRequest::TimeToLive { lease: 1, with_keys: true }, 2),
    ] {
        fixture.seen.clear();
        (1..=9).for_each(|ticket| fixture.send_request(ticket, list()));
        fixture.send_request(0, SequencerRequest::KeepAlive(1));
        fixture.turn();
        assert_eq!(fixture.replies(), (0..=in_a_turn).collect::<Vec<_>>());
        fixture.settle();
        assert_eq!(fixture.replies(), (0..=9).collect::<Vec<_>>());
    }
}

/// Otherwise a leader elected before the lease checkpoint is cleared could expire the lease too early.
#[test]
fn a_keepalive_waits_until_the_noted_time_is_void() {
    let mut fixture = fixture();
    let notes_lease_times = Some(Duration::from_secs(1));
    fixture.node.set_policy(ClusterPolicy { notes_lease_times, ..ClusterPolicy::default() });
    fixture.node.leases.begin_term(&fixture.node.core);
    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(9, 5)));
    fixture.settle();
    fixture.now = fixture.now + Duration::from_secs(4);
    fixture.settle();
    let left = |fixture: &NodeFixture| fixture.view().leases.get(5).expect("it lives").remaining_ttl;
    assert_eq!(left(&fixture), 6);
    fixture.send_request(2, SequencerRequest::KeepAlive(5));
    fixture.turn();
    assert!(fixture.seen.iter().all(|seen| !matches!(seen, Seen::Reply(2, _))), "it is not in the log yet");
    fixture.settle();
    assert!(matches!(fixture.reply(2), SequencerReply::Renewed(9)));
    assert_eq!(left(&fixture), 0);

    fixture.now = fixture.now + Duration::from_secs(4);
    fixture.turn();
    fixture.send_request(3, SequencerRequest::KeepAlive(5));
    fixture.settle();
    assert!(matches!(fixture.reply(3), SequencerReply::Renewed(9)));
    assert_eq!(left(&fixture), 0, "a time that was on its way into the log is void, too");
}

/// Covers the window in which Raft already knows the next leader, but the lease manager does not.
#[test]
fn who_leads_no_more_sends_other_members_away() {
    let mut fixture = majority::leader();
    let waits = fixture.node.respond_to_member(PEER_REQUEST, &PeerQuery::RenewLease(5), None, fixture.now);
    assert_eq!(waits, None);
    let heartbeat = Message {
        kind: MessageKind::Heartbeat,
        from: MemberId(8),
        to: MemberId(MEMBER),
        term: Term(fixture.node.core.raft.term().0 + 1),
        ..Message::default()
    };
    fixture.node.handle_message(heartbeat).expect("any sender may lead");
    fixture.node.turn(fixture.now);
    let mut effects = std::iter::from_fn(|| fixture.node.poll_effect());
    assert!(
        effects.any(|effect| matches!(
            effect,
            NodeEffect::Response(_, PeerResponse::Failed { status: 400, .. })
        ))
    );
}

/// A follower may not have applied the grant yet, or may see different keys than the leader.
#[test]
fn a_follower_passes_on_what_the_leader_knows_of_a_lease() {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    fixture.settle();
    fixture.is_led_by(8);
    fixture.send_request(1, SequencerRequest::TimeToLive { lease: 5, with_keys: true });
    fixture.node.turn(fixture.now);
    let requested = std::iter::from_fn(|| fixture.node.poll_effect()).find_map(|effect| match effect {
        NodeEffect::Query { member, requester, query } => Some((member, requester, query)),
        _ => None,
    });
    let (member, requester, query) = requested.expect("the leader is asked");
    assert_eq!((member, query), (MemberId(8), PeerQuery::LeaseTimeToLive { lease: 5, with_keys: true }));
    // This is a LeaseInternalResponse of etcd with an empty header, the id, the TTL, the granted TTL and two
    // keys.
    let body = b"\x0a\x0e\x0a\x00\x10\x05\x18\x2a\x20\x3c\x2a\x01a\x2a\x01b";
    let response = Ok(peers::PeerReply { status: 200, cluster: None, body: Bytes::from_static(body) });
    fixture.node.handle_event(NodeEvent::Responded { requester, member, response }, fixture.now);
    fixture.settle();
    let left = LeaseLeft { ttl_seconds: 42, granted_ttl_seconds: 60, keys: vec!["a".into(), "b".into()] };
    assert!(matches!(fixture.reply(1), SequencerReply::Remaining(Some(of)) if *of == left));
}

#[test]
fn queries_to_a_former_leader_are_withdrawn_and_put_to_the_next_one() {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    fixture.settle();
    fixture.is_led_by(8);
    fixture.send_request(1, SequencerRequest::KeepAlive(5));
    let turn = |fixture: &mut NodeFixture| {
        fixture.node.turn(fixture.now);
        std::iter::from_fn(|| fixture.node.poll_effect()).collect::<Vec<_>>()
    };
    let requested = |effects: Vec<NodeEffect>| {
        effects.into_iter().find_map(|effect| match effect {
            NodeEffect::Query { member, requester, .. } => Some((member, requester)),
            _ => None,
        })
    };
    let (member, requester) = requested(turn(&mut fixture)).expect("the leader is asked");
    let term = Term(fixture.node.core.raft.term().0 + 1);
    let (kind, from, to) = (MessageKind::Heartbeat, MemberId(9), MemberId(MEMBER));
    fixture.node.handle_message(Message { kind, from, to, term, ..Message::default() }).expect("it may lead");
    assert!(turn(&mut fixture).iter().any(|effect| matches!(effect, NodeEffect::WithdrawQueries)));
    fixture.node.handle_event(
        NodeEvent::Responded { requester, member, response: Err(peers::CallFailed::Lost) },
        fixture.now,
    );
    fixture.now = fixture.now + Duration::from_millis(50);
    assert_eq!(requested(turn(&mut fixture)), Some((MemberId(9), requester)));

    fixture.send_request(2, SequencerRequest::GiveUp(vec![Ticket { shard: 0, request: 1 }]));
    let response = Err(peers::CallFailed::Lost);
    fixture.node.handle_event(NodeEvent::Responded { requester, member: MemberId(9), response }, fixture.now);
    fixture.now = fixture.now + Duration::from_millis(50);
    assert_eq!(requested(turn(&mut fixture)), None, "the client has gone");
}

/// Waiting for the full request timeout would give the client no more information.
#[test]
fn what_was_lost_with_a_leader_is_given_up_when_the_next_one_has_settled() {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    fixture.settle();
    fixture.is_led_by(8);
    fixture.put(1, "a");
    fixture.settle();
    assert!(fixture.sent.contains(&MessageKind::Propose), "it is on its way to the leader, which dies");
    fixture.is_led_by(9);
    fixture.now = fixture.now + Duration::from_millis(900);
    fixture.settle();
    assert!(fixture.replies().is_empty(), "it may still come from somewhere");
    fixture.now = fixture.now + Duration::from_millis(200);
    fixture.settle();
    assert!(matches!(fixture.reply(1), SequencerReply::Rejected(_)));
}

/// Removing the leader always changes the leader, and the new one may be slow to commit.
#[test]
fn a_membership_change_keeps_its_full_timeout_across_a_leader_change() {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    fixture.node.core.policy.is_strict = false;
    fixture.settle();
    fixture.is_led_by(8);
    let (kind, member) = (ConfChangeKind::RemoveNode, MemberId(8));
    fixture.send_request(
        1,
        SequencerRequest::ChangeMembers(ConfChange { id: 77, kind, member, ..ConfChange::default() }),
    );
    fixture.settle();
    let deadline = fixture.now + fixture.node.core.request_timeout();
    fixture.is_led_by(9);
    fixture.now = fixture.now + Duration::from_millis(1100);
    fixture.settle();
    assert!(fixture.replies().is_empty(), "the new leader can still commit it");
    fixture.now = deadline;
    fixture.settle();
    assert!(matches!(fixture.reply(1), SequencerReply::Rejected(rejection) if rejection.is_timeout()));
}

/// A member with a faster disk can acknowledge the disarm before this one has applied it.
#[test]
fn alarms_apply_to_writes_in_log_order() {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    fixture.settle();
    fixture.is_elected();
    let alarm = |action| LogOperation::Alarm(AlarmRequest { action, member_id: 8, alarm: kind::NO_SPACE });
    let put = |fixture: &mut NodeFixture, request, cost| {
        let proposal =
            fixture.proposal(LogOperation::Put(PutRequest { key: "k".into(), ..PutRequest::default() }));
        fixture.send_request(request, SequencerRequest::Propose(Proposal { cost, ..proposal }));
    };
    fixture.propose(1, alarm(action::ACTIVATE));
    fixture.settle();
    fixture.hear(MessageKind::AppendResponse);
    assert!(fixture.view().alarms.has(kind::NO_SPACE));
    let before = fixture.node.core.applier.store().revision();

    fixture.node.core.config.settings.quota_bytes = Some(1 << 20);
    put(&mut fixture, 2, 1 << 20);
    put(&mut fixture, 3, 1);
    fixture.propose(4, alarm(action::DEACTIVATE));
    put(&mut fixture, 5, 1);
    fixture.settle();
    assert_eq!(fixture.replies(), [1, 2], "only the put over the quota is rejected early");
    fixture.hear(MessageKind::AppendResponse);
    assert_eq!(fixture.replies(), [1, 2, 3, 4, 5]);
    assert_eq!(fixture.node.core.applier.store().revision(), before + 1, "only the last put succeeds");
}

/// Otherwise a member that becomes the leader just then would never serve clients.
#[test]
fn a_leader_publishes_itself_again_if_that_was_lost_with_the_last_leader() {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    fixture.settle();
    fixture.is_led_by(9);
    fixture.settle();
    assert!(
        fixture.sent.contains(&MessageKind::Propose),
        "its addresses are on their way to the leader, which dies"
    );
    fixture.is_elected();
    assert!(!fixture.node.status().is_ready());
    for _ in 0..15 {
        fixture.now = fixture.now + Duration::from_millis(100);
        fixture.hear(MessageKind::AppendResponse);
    }
    assert!(fixture.node.status().is_ready());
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
            let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
            fixture.node.core.policy.is_strict = false;
            fixture.settle();
            fixture.is_elected();
            // Requests from before this term are abandoned once the term has settled.
            fixture.now = fixture.now + Duration::from_millis(10);
            fixture.settle();
            let last = fixture.node.core.raft.last_index();
            if is_forwarded {
                // The other member repeats its proposal.
                (0..2).for_each(|_| fixture.node.handle_message(forwarded(77)).expect("it is taken"));
            } else {
                fixture.send_request(1, SequencerRequest::ChangeMembers(change(77)));
            }
            fixture.settle();
            assert!(fixture.sent.contains(&MessageKind::TimeoutNow), "{:?}", fixture.sent);
            assert_eq!(fixture.node.core.raft.last_index(), last, "it is not proposed yet");
            if finds_other {
                fixture.is_led_by(8);
                assert!(fixture.sent.contains(&MessageKind::Propose), "the next leader gets it");
                continue;
            }
            for _ in 0..12 {
                fixture.now = fixture.now + Duration::from_millis(100);
                fixture.hear(MessageKind::HeartbeatResponse);
            }
            assert_eq!(fixture.node.core.raft.last_index(), last.next(), "there is no other way");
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
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    fixture.settle();
    fixture.is_elected();
    // Requests from before this term are abandoned once the term has settled.
    fixture.now = fixture.now + Duration::from_millis(10);
    fixture.settle();
    fixture.reports.clear();
    for (id, url) in [(77, "http://first:2380"), (78, "http://second:2380")] {
        fixture.node.handle_message(forwarded(id, url)).expect("it is taken");
        fixture.settle();
    }
    (0..3).for_each(|_| fixture.hear(MessageKind::AppendResponse));
    let updates = fixture.reports.iter().filter_map(|report| match report {
        NodeReport::MemberUpdated(member) => Some(&*member.peer_urls[0]),
        _ => None,
    });
    assert_eq!(updates.collect::<Vec<_>>(), ["http://first:2380", "http://second:2380"]);
}

/// Alerts are based on the number of leader changes.
#[test]
fn the_time_without_a_leader_is_no_change_of_it() {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    for leader in [None, Some(MemberId(8)), None, Some(MemberId(9))] {
        fixture.node.leader_changed(Term(2), leader);
    }
    assert_eq!(fixture.node.status().counters().leader_changes, 2);
}

#[test]
fn a_keepalive_that_could_not_be_heard_in_time_counts() {
    let mut fixture = fixture();
    for id in [5, 6] {
        fixture.propose(id, LogOperation::LeaseGrant(LeaseGrantRequest::new(2, id as i64)));
    }
    fixture.settle();
    let blocked = Duration::from_millis(1_900);
    fixture.now = fixture.now + Duration::from_secs(3);
    fixture.node.handle_event(NodeEvent::Blocked(blocked), fixture.now);
    fixture.send_request(1, SequencerRequest::KeepAlive(5));
    fixture.settle();
    assert!(matches!(fixture.reply(1), SequencerReply::Renewed(2)));
    // The other lease was not renewed, but was extended by the length of the pause.
    for (ticket, milliseconds, left) in [(2, 800, 2), (3, 700, 1)] {
        fixture.now = fixture.now + Duration::from_millis(milliseconds);
        fixture.settle();
        fixture.send_request(ticket, SequencerRequest::Leases);
        fixture.settle();
        assert!(matches!(fixture.reply(ticket), SequencerReply::Leases(ids) if ids.len() == left));
    }
}

#[test]
fn slow_writes_extend_leases_only_while_keepalives_wait_behind_them() {
    for are_held in [false, true] {
        let mut fixture = fixture();
        fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(2, 5)));
        fixture.settle();
        fixture.node.handle_event(NodeEvent::KeepAlivesHeld(are_held), fixture.now);
        for ticket in 2..8 {
            fixture.now = fixture.now + Duration::from_millis(200);
            fixture.put(ticket, "a");
            fixture.turn();
            assert!(fixture.in_flight.is_some());
            fixture.now = fixture.now + Duration::from_millis(300);
            fixture.settle();
        }
        assert_eq!(fixture.view().leases.len(), usize::from(are_held));
    }
}

/// A client logs in at another member while this one is down, and then opens its watch here.
#[test]
fn a_member_that_catches_up_takes_the_tokens_that_are_new_to_it() {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |_| {});
    let SequencerNode { core, tokens, .. } = &mut fixture.node;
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
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |config| {
        config.election_timeout = Duration::from_secs(10);
        config.heartbeat = Duration::from_secs(1);
    });
    fixture.settle();
    fixture.is_elected();
    fixture.now = fixture.now + Duration::from_millis(10);
    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(2, 5)));
    fixture.settle();
    fixture.hear(MessageKind::AppendResponse);
    assert_eq!(fixture.view().leases.len(), 1);
    fixture.now = fixture.now + Duration::from_millis(1_800);
    fixture.send_request(2, SequencerRequest::KeepAlive(5));
    fixture.settle();
    fixture.now = fixture.now + Duration::from_millis(400);
    fixture.settle();
    assert_eq!(fixture.node.status().counters().leases_expired, 0);
}

#[test]
fn an_idle_log_proves_its_end() {
    let mut fixture = fixture();
    fixture.put(1, "a");
    fixture.settle();
    let due = fixture.node.next_timeout().expect("a proof is due");
    assert_eq!(due.since(fixture.now), Duration::from_secs(1));
    fixture.turn();
    assert!(fixture.in_flight.is_none());
    fixture.now = due;
    fixture.turn();
    assert!(fixture.in_flight.is_some(), "an empty batch");
    fixture.settle();
    let next = fixture.node.next_timeout().expect("the scrubber looks for the files");
    assert!(next.since(fixture.now) > Duration::from_secs(50), "an idle server has nothing else to do");
}

#[test]
fn the_end_mark_follows_every_second_under_load_and_at_a_stop() {
    let mut fixture = fixture();
    let marks = |fixture: &NodeFixture| {
        [false, true]
            .map(|is_last| fixture.files.iter().filter(|job| **job == Job::EndMark { is_last }).count())
    };
    for request in 0..35 {
        fixture.put(request, "a");
        fixture.settle();
        fixture.now = fixture.now + Duration::from_millis(100);
    }
    assert_eq!(marks(&fixture), [3, 0]);
    assert!(fixture.node.mark_wal_end_durable());
    fixture.settle();
    assert_eq!((marks(&fixture), fixture.node.mark_wal_end_durable()), ([3, 1], false));
}

/// Injects the scrubber's report of a corrupt file.
fn find_corruption(fixture: &mut NodeFixture, name: FileName, corruption: String) {
    fixture.node.handle_event(NodeEvent::FileCorrupt(StoredFile::Checkpoint(name), corruption), fixture.now);
    fixture.turn();
}

#[test]
fn a_defragmentation_scrubs_the_wal_and_a_corrupt_segment_is_replaced() {
    let mut fixture = fixture();
    fixture.put(1, "a");
    fixture.settle();
    fixture.send_request(2, SequencerRequest::Defragment);
    fixture.settle();
    assert!(fixture.files.contains(&Job::Checked(StoredFile::Wal(1))), "{:?}", fixture.files);
    assert!(fixture.reports.contains(&NodeReport::Scrubbed { was_requested: true }));
    for _ in 0..2 {
        fixture.node.handle_event(NodeEvent::FileCorrupt(StoredFile::Wal(1), String::new()), fixture.now);
        fixture.settle();
    }
    assert!(fixture.reports.contains(&NodeReport::FileReplaced(StoredFile::Wal(1))), "{:?}", fixture.reports);
    let counters = fixture.node.status().counters();
    assert_eq!((counters.corrupt_files, counters.repairs_from_memory), (1, 1));
}

/// A corrupt checkpoint file is rewritten under a new name, and the old file is removed.
#[test]
fn a_corrupt_file_is_written_again() {
    let mut fixture = fixture();
    let put = PutRequest { key: "a".into(), value: "1".into(), ..PutRequest::default() };
    fixture.propose(1, LogOperation::Put(put));
    fixture.settle();
    fixture.send_request(2, SequencerRequest::Defragment);
    fixture.files.clear();
    while fixture.node.wants_cleaning(ReaderPins::NONE) {
        fixture.node.clean(ReaderPins::NONE);
    }
    fixture.settle();
    let records = |fixture: &NodeFixture| -> Vec<FileName> {
        let written = fixture.files.iter().filter_map(|job| match job {
            Job::Written(name @ FileName::Records(_)) => Some(*name),
            _ => None,
        });
        written.collect()
    };
    let first = records(&fixture);
    assert_eq!(first.len(), 1, "{:?}", fixture.files);
    fixture.now = fixture.now + Duration::from_secs(24 * 3_600);
    fixture.settle();
    assert!(
        fixture.files.iter().any(|job| matches!(job, Job::Checked(_))),
        "files are looked at: {:?}",
        fixture.files
    );
    fixture.files.clear();
    find_corruption(&mut fixture, first[0], String::new());
    fixture.settle();
    let second = records(&fixture);
    assert_eq!(second.len(), 1, "{:?}", fixture.files);
    assert_ne!(first, second);
    assert!(fixture.files.contains(&Job::Removed(first[0])), "{:?}", fixture.files);
}

/// A checkpoint's obsolete files are removed even if the next checkpoint is due before it has finished.
#[test]
fn files_do_not_pile_up_under_load() {
    let mut fixture = fixture_as(wal::WalConfig::standard(), |config| config.checkpoint_entries = 1);
    fixture.settle();
    let (mut written, mut removed) = (0, 0);
    for request in 0..1_000 {
        fixture.put(request, "a");
        fixture.turn();
        fixture.complete_write();
        // The disk is slow.
        if fixture.jobs.is_empty() {
            continue;
        }
        let (token, job) = fixture.jobs.remove(0);
        match job {
            FileJob::Write { files, .. } => {
                written += files.iter().filter(|(name, _)| matches!(name, FileName::State(_))).count();
            }
            FileJob::Remove { name: FileName::State(_), .. } => removed += 1,
            _ => {}
        }
        fixture.node.handle_file_done(token, Ok(()), fixture.now);
    }
    assert!(written > 20 && written <= removed + 2, "{written} written, {removed} removed");
}

#[test]
fn removals_are_urgent_only_if_a_client_or_the_log_waits_for_them() {
    for (defragments, puts, expected) in [(false, 10, false), (true, 1, true), (false, 20, true)] {
        let mut fixture = fixture_as(wal::WalConfig::standard(), |config| config.checkpoint_entries = 10);
        fixture.settle();
        fixture.node.storage.checkpoints.want();
        fixture.settle();
        for request in 0..puts {
            fixture.put(request, "a");
            fixture.turn();
            fixture.complete_write();
            fixture.turn();
        }
        if defragments {
            fixture.send_request(100, SequencerRequest::Defragment);
            while fixture.node.wants_cleaning(ReaderPins::NONE) {
                fixture.node.clean(ReaderPins::NONE);
            }
        }
        let is_urgent = (0..100).find_map(|_| {
            fixture.turn();
            let (token, job) = fixture.jobs.pop()?;
            fixture.node.handle_file_done(token, Ok(()), fixture.now);
            if let FileJob::Remove { is_urgent, .. } = job { Some(is_urgent) } else { None }
        });
        assert_eq!(is_urgent, Some(expected), "after {puts} puts");
    }
}

/// A checkpoint that hit a full disk is retried. The loop can sleep until then, and the WAL does not have to grow.
#[test]
fn a_checkpoint_without_space_is_made_later() {
    let mut fixture = fixture();
    fixture.put(1, "a");
    fixture.settle();
    fixture.send_request(2, SequencerRequest::Defragment);
    while fixture.node.wants_cleaning(ReaderPins::NONE) {
        fixture.node.clean(ReaderPins::NONE);
    }
    fixture.turn();
    let write = fixture.jobs.iter().position(|(_, job)| matches!(job, FileJob::Write { .. }));
    let (token, _) = fixture.jobs.remove(write.expect("a checkpoint begins"));
    fixture.node.handle_file_done(token, Err(NoSpace), fixture.now);
    fixture.settle();
    assert!(matches!(fixture.reply(2), SequencerReply::Rejected(RequestRejection::NoSpace)));
    fixture.now = fixture.now + Duration::from_secs(60);
    fixture.settle();
    let is_manifest = |job: &Job| matches!(job, Job::Written(FileName::Unfinished(_)));
    assert!(fixture.files.iter().any(is_manifest), "{:?}", fixture.files);
    assert!(fixture.node.next_timeout().is_none_or(|next| next > fixture.now));
}

/// After a compaction on a full disk, a checkpoint frees the space without waiting for the WAL to grow, because it
/// cannot.
#[test]
fn a_compaction_makes_space_on_a_full_disk() {
    let mut fixture = fixture();
    fixture.node.testing().set_record_segment_bytes(64 * 1024);
    for request in 0..20 {
        let value = vec![b'x'; 10_000].into();
        fixture.propose(
            request,
            LogOperation::Put(PutRequest { key: "a".into(), value, ..PutRequest::default() }),
        );
    }
    fixture.settle();
    fixture.node.storage.checkpoints.want();
    fixture.settle();
    fixture.node.storage.reserve.spend(&mut fixture.node.core);
    fixture.settle();
    assert!(fixture.node.storage.is_disk_full());
    fixture.files.clear();
    fixture.settle();
    assert_eq!(fixture.files, [], "nothing could be won");
    fixture.propose(10, LogOperation::Compaction(CompactionRequest { revision: 21, physical: true }));
    fixture.settle();
    while fixture.node.wants_cleaning(ReaderPins::NONE) {
        fixture.node.clean(ReaderPins::NONE);
    }
    fixture.settle();
    let removed = fixture.files.iter().any(|job| matches!(job, Job::Removed(FileName::Records(_))));
    assert!(removed, "{:?}", fixture.files);
    fixture.files.clear();
    fixture.settle();
    assert_eq!(fixture.files, [], "once");
}

/// A dedicated WAL disk regains space when a checkpoint makes segments obsolete.
#[test]
fn a_full_disk_of_the_log_gets_space_by_a_checkpoint() {
    let config = wal::WalConfig {
        segment_bytes_first: 64 * 1024,
        segment_bytes: 64 * 1024,
        ..wal::WalConfig::standard()
    };
    let mut fixture = fixture_with(config);
    fixture.settle();
    // There are two segments, and no space for a third.
    let mut recycled = false;
    for request in 0..200 {
        fixture.put(request, "a");
        loop {
            fixture.turn();
            for (token, job) in std::mem::take(&mut fixture.jobs) {
                let result = match job {
                    FileJob::MakeLogSegment { number: 3.., recycled: None, .. } => Err(NoSpace),
                    FileJob::MakeLogSegment { recycled: Some(_), .. } => {
                        recycled = true;
                        Ok(())
                    }
                    _ => Ok(()),
                };
                fixture.node.handle_file_done(token, result, fixture.now);
                fixture.busy = true;
            }
            if !fixture.complete_write() && !fixture.busy {
                break;
            }
        }
    }
    assert!(recycled);
    let reported = |report: &NodeReport| matches!(report, NodeReport::DiskFull { disk: FullDisk::Log, .. });
    assert!(fixture.reports.iter().any(reported), "{:?}", fixture.reports);
    fixture.now = fixture.now + Duration::from_secs(3);
    fixture.settle();
    fixture.put(900, "last");
    fixture.settle();
    assert!(matches!(fixture.reply(900), SequencerReply::Applied(ApplyOutcome::Put { .. })));
}

/// Reading a file may take longer than the time until the next file is due.
#[test]
fn nobody_is_woken_while_a_file_is_looked_at() {
    let mut fixture = fixture();
    fixture.put(1, "a");
    fixture.settle();
    fixture.send_request(2, SequencerRequest::Defragment);
    while fixture.node.wants_cleaning(ReaderPins::NONE) {
        fixture.node.clean(ReaderPins::NONE);
    }
    fixture.settle();
    for _ in 0..2 {
        fixture.now = fixture.now + Duration::from_secs(24 * 3_600);
        fixture.turn();
    }
    let checks =
        fixture.jobs.iter().filter(|(_, job)| matches!(job, FileJob::Check { .. } | FileJob::Find { .. }));
    assert_eq!(checks.count(), 1, "{:?}", fixture.jobs);
    assert!(fixture.node.next_timeout().is_none_or(|next| next > fixture.now));
}
