//! The shard state that all requests share: the configuration, the calls, the link to the sequencer, and the watch
//! hub.
//!
//! Each part maintains its own invariants. The methods here span several parts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::calls::early_reads::EarlyReads;
use super::calls::{Call, CallOrigin, CallState, CallTable};
use super::config::{FrontConfig, ListenerRole};
use super::connections::connection::ClientConnection;
use super::generations::StoreGenerations;
use super::identity::Authenticator;
use super::leaderless::LeaderlessState;
use super::locks::contender::LockContender;
use super::locks::waiting_lines::WaitingLines;
use super::locks::withdrawal::{GrantedKeys, KeyWithdrawal};
use super::memory::MemoryLedger;
use super::record::RequestRecorder;
use super::schedule::ClientScheduler;
use super::sequencer::SequencerLink;
use super::watches::ShardWatches;
use etchd_protocol::session::{HttpRequest, StreamId};
use etchd_sequencer::node::{Proposal, RequestRejection, SequencerReply, SequencerRequest, View};
use etchd_state::api::log_payload::{self, EntryHeader};
use etchd_state::api::rpcs::RequestPriority;
use etchd_state::api::status::{self, Status};
use etchd_state::apply::{ApplyError, ApplyOutcome};
use etchd_state::auth::AuthError;
use etchd_state::credentials::JobQueue;
use etchd_state::usage::{HeldResource, ResourceHolding};
use etchd_stdx::limits::account::LONG_RESPONSES_MAX;
use etchd_stdx::limits::locks::WITHDRAWAL_SECONDS;
use etchd_stdx::limits::raft::LEADERLESS_ELECTIONS_MAX;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;
use etchd_store::mvcc::KeyVersion;

/// Where an HTTP request comes from.
#[derive(Clone, Copy, Debug)]
pub struct HttpOrigin {
    /// The client's connection.
    pub connection: SlabKey,
    /// The stream for the response.
    pub stream: StreamId,
    /// What the connection's listener serves.
    pub serves: ListenerRole,
    /// True if the client uses TLS.
    pub is_encrypted: bool,
    /// True if the request is for the metrics, and its sender may see the names of clients and keys.
    pub may_see_usage: bool,
}

/// The parts that all requests of a shard share.
pub(super) struct ShardContext {
    pub(super) config: FrontConfig,
    pub(super) calls: CallTable,
    pub(super) sequencer: SequencerLink,
    pub(super) watches: ShardWatches,
    pub(super) early_reads: EarlyReads,
    pub(super) waiting_lines: WaitingLines,
    pub(super) granted_keys: GrantedKeys,
    pub(super) scheduler: ClientScheduler,
    pub(super) recorder: RequestRecorder,
    pub(super) memory: MemoryLedger,
    pub(super) authenticator: Authenticator,
    /// Password and token jobs, which run on separate threads. Each is identified by the call that waits for it.
    pub(super) credential_jobs: JobQueue,
    pub(super) http: VecDeque<(HttpOrigin, HttpRequest)>,
    /// Calls that resume in the next turn in which the sequencer accepts requests. Some may have ended.
    pub(super) steps: VecDeque<SlabKey>,
    /// The versions looked up in advance for the next gets. They belong to one connection and one view, so the
    /// list is empty except while newly received bytes are being handled.
    pub(super) found_ahead: VecDeque<(StreamId, KeyVersion)>,
    pub(super) leaderless: LeaderlessState,
    pub(super) generations: StoreGenerations,
    /// True if requests of some connections wait for a leader.
    pub(super) wants_leader: bool,
    /// True if a client has cancelled a call or disconnected since `abandoned` last scanned for proposals.
    pub(super) has_abandoned: bool,
    /// True if a stream with outstanding keepalives has ended since `abandoned` last scanned for those.
    pub(super) has_abandoned_renewals: bool,
    /// The latest time supplied by the event loop.
    pub(super) now: Monotonic,
    /// True while the server is stopping, so that no new stream begins.
    pub(super) is_draining: bool,
    /// The injected bug M24: one in this many writes gets an error response after it was proposed. 0 means never.
    #[cfg(any(test, feature = "testing"))]
    pub(super) deny_every: u64,
    #[cfg(any(test, feature = "testing"))]
    pub(super) lock_bug: Option<LockBug>,
}

/// An injected bug in the Lock and Election services.
#[cfg(any(test, feature = "testing"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockBug {
    /// M29: the clean-up of a call deletes its key although another call has used it.
    DeletesUsedKey,
    /// M30: a client that had to wait gets the revision at which it entered the queue.
    ReportsOldRevision,
    /// M52: no clean-up deletes a key that several calls have used.
    LeavesSharedKey,
}

impl ShardContext {
    /// Takes the next call that is queued to resume, if the sequencer accepts more requests. Queued deletions of
    /// abandoned lock keys (withdrawals) that are ahead of it are proposed instead of returned.
    pub(super) fn take_resumable_call(&mut self, view: &View) -> Option<Call> {
        while self.sequencer.has_credit() {
            let key = self.steps.pop_front()?;
            if self.calls.get(key).is_some_and(|call| matches!(call.state, CallState::Withdrawal(_))) {
                self.propose_withdrawal(key, view);
            } else if let Some(call) = self.calls.remove(key) {
                return Some(call);
            }
        }
        None
    }

    pub(super) fn new(config: FrontConfig) -> ShardContext {
        ShardContext {
            calls: CallTable::default(),
            sequencer: SequencerLink::new(config.shard),
            watches: ShardWatches::new(config.hub.clone(), config.seed),
            early_reads: EarlyReads::default(),
            waiting_lines: WaitingLines::default(),
            granted_keys: GrantedKeys::default(),
            scheduler: ClientScheduler::default(),
            recorder: RequestRecorder::new(&config),
            memory: MemoryLedger::new(&config, config.held_bytes_max()),
            authenticator: Authenticator::new(config.jwt.clone()),
            credential_jobs: JobQueue::default(),
            http: VecDeque::new(),
            steps: VecDeque::new(),
            found_ahead: VecDeque::new(),
            leaderless: LeaderlessState::No,
            generations: StoreGenerations::default(),
            wants_leader: false,
            has_abandoned: false,
            has_abandoned_renewals: false,
            now: Monotonic(0),
            is_draining: false,
            #[cfg(any(test, feature = "testing"))]
            deny_every: 0,
            #[cfg(any(test, feature = "testing"))]
            lock_bug: None,
            config,
        }
    }

    /// Sends a request to the sequencer on behalf of a call.
    pub(super) fn send_request(&mut self, key: SlabKey, request: SequencerRequest) {
        let call = self.calls.get_mut(key).expect("only a call that is there can wait for a reply");
        self.recorder.save_proposal_key(call, &request);
        if let SequencerRequest::Propose(proposal) = &request {
            call.in_flight.payload = proposal.payload.len();
        }
        self.sequencer.send_request(key, request, call.in_flight);
        self.scheduler.record_request(call.origin.client, call.in_flight);
    }

    /// Starts the ReadIndex shared by serializable reads of a revision that is not applied yet, unless one is in
    /// flight. It is charged to the client of `origin`.
    pub(super) fn start_shared_read_index(&mut self, origin: CallOrigin) {
        if self.early_reads.poll_read_index() {
            let call = self.calls.insert(Call::new(origin, CallState::CatchUp));
            self.send_request(call, SequencerRequest::ReadIndex);
        }
    }

    /// True while this event loop turn has work budget for the connection, and its client may send more requests to the
    /// sequencer.
    #[inline]
    pub(super) fn may_work(&self, connection: &ClientConnection) -> bool {
        self.scheduler.may_work(connection.client, &self.sequencer)
    }

    /// Attributes a connection to the user of its latest request, or with `None` to its address again.
    #[cold]
    pub(super) fn attribute_to_user(&mut self, connection: &mut ClientConnection, user: Option<&Arc<str>>) {
        self.recorder.meter.collect(connection);
        let (client, totals) = self.scheduler.shares.join(
            user.map(|user| &**user),
            &connection.peer,
            &self.config.usage_stats,
            self.now,
        );
        self.scheduler.shares.leave(std::mem::replace(&mut connection.client, client));
        connection.user = user.cloned();
        connection.memory = ResourceHolding::new(totals, HeldResource::Bytes);
    }

    /// True if the first request in the connection's queue for long responses may start.
    pub(super) fn may_start_queued_long_response(&self, connection: &mut ClientConnection) -> bool {
        let first = connection.long_responses.waiting.front();
        let Some(call) = first.and_then(|key| self.calls.get(*key)) else { return false };
        let weight = if call.origin.rpc.row().class.is_made_in_one_piece() { LONG_RESPONSES_MAX } else { 1 };
        connection.may_start_long_response(weight)
    }

    /// Updates the accounting after a connection was served: its usage, its memory, the limits that it has hit, and
    /// whether its keepalives are waiting. Queues it for the next turn if it has work left.
    pub(super) fn update_accounting(&mut self, connection: &mut ClientConnection) {
        self.recorder.meter.mark_uncollected(connection);
        self.memory.record(connection);
        connection.session.drain_limit_counts(&mut self.recorder.counters.bounds_reached);
        if connection.session.has_calls()
            || connection.can_resume_deferred()
            || self.may_start_queued_long_response(connection)
        {
            self.scheduler.queue_connection(connection);
        }
        if connection.renews_leases && connection.is_in_input != connection.held_keepalives.is_some() {
            let held = &self.config.usage_stats.held_keepalives;
            connection.held_keepalives = connection.is_in_input.then(|| Arc::clone(held));
        }
    }

    /// Ends a stream with a status.
    pub(super) fn end_stream(&mut self, connection: &mut ClientConnection, key: SlabKey, status: &Status) {
        let Some(call) = self.calls.get(key) else { return };
        let origin = call.origin;
        connection.calls.remove(&origin.stream);
        self.recorder.ended(&origin, connection, status, 0, self.now);
        connection.session.send_status(origin.stream, status.code, &status.message);
        self.cancel(connection, key);
    }

    /// Ends a call that its client has cancelled or whose deadline has passed. If a sequencer reply is pending, the
    /// metrics count the end only when that reply arrives, except for a Lock or Campaign call.
    pub(super) fn end_abandoned_call(
        &mut self,
        connection: &mut ClientConnection,
        key: SlabKey,
        status: &Status,
    ) {
        if let Some(call) = self.calls.get(key) {
            let origin = call.origin;
            // No client waits for the reply to a departed contender.
            if matches!(call.state, CallState::Contender(_)) || !call.waits_for_sequencer() {
                self.recorder.ended(&origin, connection, status, 0, self.now);
            } else {
                self.recorder.end_line_and_span(&origin, status, self.now);
            }
        }
        self.cancel(connection, key);
    }

    /// Ends the login, password change or lock wait of a client that has half-closed its HTTP/1 connection. Most
    /// such clients have left, while password hashing is CPU-intensive and others wait for the lock. etcd ends all
    /// requests of such clients.
    pub(super) fn end_costly_call(&mut self, connection: &mut ClientConnection) {
        let is_costly = |key: &&SlabKey| match self.calls.get(**key).map(|call| &call.state) {
            Some(CallState::Login(login)) => !login.waits_for_sequencer(),
            Some(CallState::Password(_) | CallState::Contender(_)) => true,
            _ => false,
        };
        if let Some(key) = connection.calls.values().find(is_costly).copied() {
            self.end_stream(connection, key, &status::CONTEXT_CANCELED);
        }
    }

    /// Removes a cancelled call, closes its watches, and queues the deletion of its lock or election key. If the
    /// sequencer's reply is pending, the call is kept until the reply arrives.
    fn cancel(&mut self, connection: &mut ClientConnection, key: SlabKey) {
        let Some(call) = self.calls.get_mut(key) else { return };
        if let Some(hub_stream) = call.hub_stream() {
            self.watches.close(hub_stream);
        }
        if matches!(call.state, CallState::Members { .. }) {
            self.sequencer.give_up(key);
        }
        self.has_abandoned_renewals |= matches!(call.state, CallState::KeepAlive { outstanding: 1.., .. });
        if call.waits_for_sequencer() {
            if let CallState::Contender(contender) = &mut call.state {
                contender.is_abandoned = true;
            }
            return;
        }
        connection.release(call);
        let Some(mut call) = self.calls.remove(key) else { return };
        self.recorder.retire(&mut call, &mut self.calls);
        if let CallState::Contender(contender) = &mut call.state {
            self.withdraw(call.origin, contender);
        }
    }

    /// Removes an ending Lock or Campaign call from the queue of clients that wait for its lock or election.
    pub(super) fn leave_lock_queue(&mut self, contender: &mut LockContender) {
        if std::mem::take(&mut contender.has_rivals) {
            self.waiting_lines.leave(&contender.name);
        }
    }

    /// Cleans up after a Lock or Campaign call that has failed or whose client has left: removes it from the lock's
    /// queue, and schedules the deletion of its key. The key stays if another call may have succeeded with it.
    pub(super) fn withdraw(&mut self, origin: CallOrigin, contender: &mut LockContender) {
        let has_waited = contender.has_rivals;
        self.leave_lock_queue(contender);
        let Some(admission) = contender.admission.take_if(|_| contender.created > 0) else { return };
        let withdrawal = KeyWithdrawal {
            is_as_in_etcd: has_waited && admission.caller().name.is_empty(),
            admission,
            name: contender.name.clone(),
            is_creator: contender.is_creator,
            key: contender.key(),
            created: contender.created,
            until: self.withdrawal_deadline(),
        };
        let call = self.calls.insert(Call::new(origin, CallState::Withdrawal(Box::new(withdrawal))));
        self.steps.push_back(call);
    }

    /// Until when the deletion of an abandoned lock key is retried if it starts now. The period grows with election
    /// timeouts above a second.
    fn withdrawal_deadline(&self) -> Monotonic {
        let election_timeout = self.config.leaderless_max / LEADERLESS_ELECTIONS_MAX;
        self.now + election_timeout.max(Duration::from_secs(1)) * WITHDRAWAL_SECONDS
    }

    /// Proposes the deletion of a lock key that a cancellation has just queued, if the sequencer accepts more requests.
    /// The deletion then precedes the client's retry, so the retry creates, and can delete, its own key.
    pub(super) fn propose_withdrawal_now(&mut self, view: &View) {
        let is_withdrawal = |key: &SlabKey| {
            matches!(self.calls.get(*key), Some(Call { state: CallState::Withdrawal(_), .. }))
        };
        if self.steps.back().is_some_and(is_withdrawal)
            && self.sequencer.has_credit()
            && let Some(key) = self.steps.pop_back()
        {
            self.propose_withdrawal(key, view);
        }
    }

    /// Proposes to delete a lock or election key that a client has left behind. `key` identifies the call that does so.
    /// If the members' lock rules allow no deletion, that call is removed instead.
    pub(super) fn propose_withdrawal(&mut self, key: SlabKey, view: &View) {
        let Some(Call { state: CallState::Withdrawal(withdrawal), .. }) = self.calls.get(key) else { return };
        let txn = withdrawal.txn(view.lock_rules);
        #[cfg(any(test, feature = "testing"))]
        let txn = match self.lock_bug {
            Some(LockBug::DeletesUsedKey | LockBug::LeavesSharedKey) if !withdrawal.is_creator => None,
            Some(LockBug::DeletesUsedKey) => txn.map(|txn| {
                super::locks::contender::txn_if_created_at(
                    &withdrawal.key,
                    withdrawal.created,
                    txn.success[0].clone(),
                )
            }),
            Some(LockBug::LeavesSharedKey) => {
                txn.map(|txn| etchd_state::api::requests::TxnRequest { failure: Vec::new(), ..txn })
            }
            _ => txn,
        };
        let Some(txn) = txn else {
            self.calls.remove(key);
            return;
        };
        let id = self.config.ids.next();
        let username = withdrawal.admission.caller().name;
        // The user may have changed since the client's request. Apply checks the current permissions.
        let auth_revision = if username.is_empty() { 0 } else { view.auth.revision() };
        let payload = log_payload::encode_typed(&EntryHeader { id, username, auth_revision }, &txn);
        // High priority: other contenders are waiting for it, so it reduces load.
        let proposal = Proposal {
            id,
            payload: payload.into(),
            priority: RequestPriority::High,
            cost: 0,
            is_plain: true,
            until_clean: false,
        };
        self.send_request(key, SequencerRequest::Propose(proposal));
    }

    /// Handles a sequencer reply that no client waits for: to an abandoned Lock or Campaign call, to the deletion of
    /// its key, or to a shared ReadIndex. Returns false, and does nothing, for any other call.
    pub(super) fn handle_clientless_reply(&mut self, call: &mut Call, reply: &SequencerReply) -> bool {
        match &mut call.state {
            CallState::Contender(contender) if contender.is_abandoned => {
                if let SequencerReply::Applied(ApplyOutcome::Txn(txn)) = reply {
                    contender.record_entry_txn(txn);
                }
                self.withdraw(call.origin, contender);
            }
            CallState::Withdrawal(withdrawal) => {
                // Retry, because the key's lease may be long, and others would wait for it to expire. Any change
                // to users or roles rejects the entries in flight.
                let is_lost = matches!(
                    reply,
                    SequencerReply::Rejected(
                        RequestRejection::TimedOut
                            | RequestRejection::NotProposed
                            | RequestRejection::LeaderFailed
                    ) | SequencerReply::Applied(ApplyOutcome::Failed(ApplyError::Auth(
                        AuthError::AuthOldRevision
                    )))
                );
                if is_lost && self.now < withdrawal.until {
                    withdrawal.is_as_in_etcd = false;
                    let state = std::mem::replace(&mut call.state, CallState::Requested);
                    let again = self.calls.insert(Call::new(call.origin, state));
                    self.steps.push_back(again);
                }
            }
            CallState::CatchUp => {
                self.early_reads.handle_read_index(&mut self.steps);
                // The reply has just freed the credit for the next one.
                self.start_shared_read_index(call.origin);
            }
            _ => return false,
        }
        true
    }
}
