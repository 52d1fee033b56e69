//! C1 (linearizability): one order of all calls explains every response. C2: reads that are serializable or name a
//! revision return the state of that revision.
//!
//! An acknowledged write carries its revision, so the order of most writes is known from the log. The checker
//! replays the log, infers which call wrote each revision that no response mentions, and compares the order with
//! real time.

use std::collections::{BTreeMap, BTreeSet};

use super::locks::changes_only_lock_key;
use crate::history::{
    CallOutcome, DefiniteError, GroundTruth, History, PublishedRevision, RecordedCall, RecordedRequest,
    ResponseBody, SimTime, Violation,
};
use crate::model::KvModel;
use etchd_state::api::requests::{RangeRequest, RequestOp, TxnRequest};
use etchd_stdx::types::{LeaseId, Revision};

/// The origin of a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevisionOrigin {
    /// The call with this number.
    Call(usize),
    /// The expiry of this lease.
    Expiry(LeaseId),
    /// A call of the Lock or Election service, its clean-up, or the end of its lease. C15 checks these.
    Contender,
    /// One of several calls whose result is unknown.
    Unheard,
    /// No call and no lease explains the revision.
    Unexplained,
}

/// The result of replaying the log.
pub struct LogReplay {
    /// The key-value store with all revisions.
    pub model: KvModel,
    /// The origin of each revision, from revision 2 on.
    pub writers: Vec<RevisionOrigin>,
}

fn as_range(request: &RecordedRequest) -> Option<&RangeRequest> {
    match request {
        RecordedRequest::Range(range) => Some(range),
        _ => None,
    }
}

/// True if a lagging member may serve the request. This holds for serializable reads, and for transactions that
/// contain nothing else.
pub(super) fn may_be_stale(request: &RecordedRequest) -> bool {
    let is_serializable = |op: &RequestOp| matches!(op, RequestOp::Range(range) if range.serializable);
    match request {
        RecordedRequest::Range(range) => range.serializable,
        RecordedRequest::Txn(txn) => txn.success.iter().chain(&txn.failure).all(is_serializable),
        _ => false,
    }
}

/// True for a read that is serializable or names a revision. C2 checks its content instead of C1.
fn is_serializable_or_historical(request: &RecordedRequest) -> bool {
    as_range(request).is_some_and(|range| range.serializable || range.revision > 0)
}

/// Replays all published revisions in the model, finds the call that wrote each, and checks linearizability (C1).
/// Returns the model with those writers, and the violations.
pub fn replay(history: &History, truth: &GroundTruth) -> (LogReplay, Vec<Violation>) {
    let mut violations = Vec::new();
    let mut response: BTreeMap<Revision, Vec<usize>> = BTreeMap::new();
    for (number, call) in history.calls.iter().enumerate() {
        if let Some(revision) = call.revision()
            && !is_serializable_or_historical(&call.request)
        {
            response.entry(revision).or_default().push(number);
        }
    }
    let mut replay = LogReplay { model: KvModel::default(), writers: Vec::new() };
    // Revisions that only calls with an unknown result can explain, together with these calls.
    let mut unheard: Vec<(Revision, Vec<usize>)> = Vec::new();
    check_responses_at_revision(history, &response, &replay.model, None, &mut violations);
    for published in &truth.revisions {
        let revision = replay.model.revision() + 1;
        let mut writer = find_writer(history, truth, &replay.model, &response, published);
        if writer == RevisionOrigin::Unexplained && changes_only_lock_key(published) {
            writer = RevisionOrigin::Contender;
        } else if writer == RevisionOrigin::Unexplained {
            let makers = writers_with_unknown_outcome(history, &replay.model, published);
            // A call may have the right effect and a wrong response, which `check_responses_at_revision` reports below.
            writer = if makers.is_empty() {
                writer_ignoring_response(history, &replay.model, &response, published)
            } else {
                RevisionOrigin::Unheard
            };
            match writer {
                RevisionOrigin::Unheard => unheard.push((revision, makers)),
                RevisionOrigin::Unexplained => {
                    violations.push(unexplained_revision(revision, published));
                    violations.extend(rejected_writer(history, &replay.model, published));
                }
                RevisionOrigin::Call(_) | RevisionOrigin::Expiry(_) | RevisionOrigin::Contender => {}
            }
        }
        replay.model.commit(&published.changes);
        replay.writers.push(writer);
        check_responses_at_revision(history, &response, &replay.model, Some(writer), &mut violations);
    }
    for ((revision, _), call) in unheard.iter().zip(match_calls_to_revisions(&unheard)) {
        let at = usize::try_from(revision - 2).expect("a revision of the log");
        match call {
            Some(call) => replay.writers[at] = RevisionOrigin::Call(call),
            None => violations.push(unexplained_revision(*revision, &truth.revisions[at])),
        }
    }
    for (revision, calls) in response.range(truth.revision() + 1..) {
        let text = format!("{} answers tell of revision {revision}, which never was", calls.len());
        violations.push(Violation::new("C1", text));
    }
    violations.extend(check_real_time_order(history, &replay));
    violations.extend(writes_outside_their_calls(history, truth, &replay));
    violations.extend(unjustified_rejections(history, truth));
    (replay, violations)
}

fn describe_changes(published: &PublishedRevision) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(24)]).into_owned();
    published.changes.iter().map(|c| format!("{}={}", text(&c.kv.key), text(&c.kv.value))).collect()
}

/// True if a call's response matches the model's.
fn response_matches(call: &RecordedCall, right: &ResponseBody) -> bool {
    let CallOutcome::Responded { response, .. } = &call.outcome else { return false };
    match (response, right) {
        // The server raises a short TTL to its minimum.
        (ResponseBody::Grant { id, ttl }, ResponseBody::Grant { id: wanted, ttl: least }) => {
            id == wanted && ttl >= least
        }
        (response, right) => response == right,
    }
}

/// The violation for a revision that no call and no lease expiry can have written.
fn unexplained_revision(revision: Revision, published: &PublishedRevision) -> Violation {
    Violation::new(
        "C8",
        format!("nobody can have made revision {revision}: {:?}", describe_changes(published)),
    )
}

/// True if a call, applied as the next revision, produces exactly these changes.
fn produces_changes(call: &RecordedCall, model: &KvModel, published: &PublishedRevision) -> bool {
    call.request.is_mutation() && model.evaluate(&call.request, model.revision()).1 == published.changes
}

/// Finds what wrote `published`, the model's next revision: a call whose response has that revision, or a lease expiry.
/// `response` maps each revision to the calls whose response has it.
fn find_writer(
    history: &History,
    truth: &GroundTruth,
    model: &KvModel,
    response: &BTreeMap<Revision, Vec<usize>>,
    published: &PublishedRevision,
) -> RevisionOrigin {
    let revision = model.revision() + 1;
    let response = response.get(&revision).map_or(&[][..], Vec::as_slice);
    let explains = |number: &usize| {
        let call = &history.calls[*number];
        // A later call that changed nothing reports the same revision, and may look as if it had written it.
        let in_time = call.invoked <= published.at;
        in_time
            && produces_changes(call, model, published)
            && response_matches(call, &model.evaluate(&call.request, revision - 1).0)
    };
    let candidates: Vec<usize> = response.iter().copied().filter(explains).collect();
    if let Some(number) = best_writer(history, model, response, published, &candidates) {
        return RevisionOrigin::Call(number);
    }
    ended_lease(history, truth, model, published).map_or(RevisionOrigin::Unexplained, RevisionOrigin::Expiry)
}

/// Finds a call that reported this revision and has exactly its changes, even if the rest of its response is
/// wrong.
fn writer_ignoring_response(
    history: &History,
    model: &KvModel,
    response: &BTreeMap<Revision, Vec<usize>>,
    published: &PublishedRevision,
) -> RevisionOrigin {
    let response = response.get(&(model.revision() + 1)).into_iter().flatten();
    let mut makers = response.filter(|number| produces_changes(&history.calls[**number], model, published));
    makers.next().map_or(RevisionOrigin::Unexplained, |number| RevisionOrigin::Call(*number))
}

/// The calls with an unknown result that may have written a revision.
fn writers_with_unknown_outcome(
    history: &History,
    model: &KvModel,
    published: &PublishedRevision,
) -> Vec<usize> {
    let unheard = |number: &usize| {
        let call = &history.calls[*number];
        call.outcome == CallOutcome::Unknown
            && call.invoked <= published.at
            && produces_changes(call, model, published)
    };
    (0..history.calls.len()).filter(unheard).collect()
}

/// Assigns a different call to each revision in `unheard`, which lists the calls with an unknown outcome that could
/// have written it. `None` where no call is left. One delete may explain several revisions, but happened at most once,
/// so this is a maximum bipartite matching.
fn match_calls_to_revisions(unheard: &[(Revision, Vec<usize>)]) -> Vec<Option<usize>> {
    /// Looks for an augmenting path that gives `unheard[at]` a call, and returns whether there is one. `taken` maps
    /// each assigned call to its index in `unheard`.
    fn find(
        at: usize,
        unheard: &[(Revision, Vec<usize>)],
        taken: &mut BTreeMap<usize, usize>,
        tried: &mut BTreeSet<usize>,
    ) -> bool {
        for call in &unheard[at].1 {
            if tried.insert(*call)
                && taken.get(call).copied().is_none_or(|other| find(other, unheard, taken, tried))
            {
                taken.insert(*call, at);
                return true;
            }
        }
        false
    }
    let mut taken = BTreeMap::new();
    for at in 0..unheard.len() {
        find(at, unheard, &mut taken, &mut BTreeSet::new());
    }
    let mut calls = vec![None; unheard.len()];
    taken.iter().for_each(|(call, at)| calls[*at] = Some(*call));
    calls
}

/// Reports a call that got a definite error although it wrote the revision.
fn rejected_writer(history: &History, model: &KvModel, published: &PublishedRevision) -> Option<Violation> {
    let made = |call: &&RecordedCall| {
        let rejected = matches!(call.outcome, CallOutcome::Rejected(_)) && call.invoked <= published.at;
        rejected && produces_changes(call, model, published)
    };
    let call = history.calls.iter().find(made)?;
    let revision = model.revision() + 1;
    let text =
        format!("{:?} ended as {:?} and took effect as revision {revision}", call.request, call.outcome);
    Some(Violation::new("C1", text))
}

/// Picks the call that wrote `published` among `candidates` that would each produce it, such as a delete and a revoke
/// of the key's lease. Prefers one after which all other calls in `response`, those that reported this revision, are
/// no-ops with matching responses. `None` without candidates.
fn best_writer(
    history: &History,
    model: &KvModel,
    response: &[usize],
    published: &PublishedRevision,
    candidates: &[usize],
) -> Option<usize> {
    let first = *candidates.first()?;
    if candidates.len() == 1 {
        return Some(first);
    }
    let mut after = model.clone();
    after.commit(&published.changes);
    let fits = |writer: &usize| {
        response.iter().filter(|number| *number != writer).all(|number| {
            let call = &history.calls[*number];
            let (right, changes) = after.evaluate(&call.request, after.revision());
            changes.is_empty() && response_matches(call, &right)
        })
    };
    Some(candidates.iter().copied().find(fits).unwrap_or(first))
}

/// Finds the lease whose expiry explains a revision.
fn ended_lease(
    history: &History,
    truth: &GroundTruth,
    model: &KvModel,
    published: &PublishedRevision,
) -> Option<LeaseId> {
    let revision = model.revision();
    let first = published.changes.first().filter(|change| change.is_delete)?;
    let lease = model.get(&first.kv.key, revision)?.lease;
    let gone = truth.leases.iter().any(|life| life.id == lease && life.gone == Some(published.at));
    // No view shows the end of a lease if the same batch of entries grants its id again.
    let is_granted_again = history.calls.iter().any(|call| {
        matches!(&call.request, RecordedRequest::Grant(grant) if grant.id == lease)
            && call.invoked <= published.at
            && (call.outcome == CallOutcome::Unknown || call.revision() > Some(revision))
            && truth.leases.iter().any(|life| life.id == lease && life.from < call.invoked)
    });

    let keys: Vec<_> = published.changes.iter().filter(|c| c.is_delete).map(|c| c.kv.key.clone()).collect();
    let all = keys.len() == published.changes.len() && keys == model.attached(lease, revision);
    (lease != 0 && (gone || is_granted_again) && all).then_some(lease)
}

/// Compares the responses that carry the model's current revision with the model's own. Only the revision's `writer`
/// may have changed anything. `response` maps each revision to the calls whose response has it.
fn check_responses_at_revision(
    history: &History,
    response: &BTreeMap<Revision, Vec<usize>>,
    model: &KvModel,
    writer: Option<RevisionOrigin>,
    violations: &mut Vec<Violation>,
) {
    let revision = model.revision();
    for number in response.get(&revision).into_iter().flatten() {
        let call = &history.calls[*number];
        let writes = writer == Some(RevisionOrigin::Call(*number));
        let (right, changes) = model.evaluate(&call.request, if writes { revision - 1 } else { revision });
        if !writes && !changes.is_empty() {
            let text = format!("told of revision {revision}, which it did not make: {:?}", call.request);
            violations.push(Violation::new("C1", text));
        } else if !response_matches(call, &right) {
            let text = format!(
                "at revision {revision} {:?} was answered {:?}, not {right:?}",
                call.request, call.outcome
            );
            violations.push(Violation::new("C1", text));
        }
    }
}

/// Reports writes that were published before their call began, or after its response arrived.
fn writes_outside_their_calls(history: &History, truth: &GroundTruth, replay: &LogReplay) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (published, writer) in truth.revisions.iter().zip(&replay.writers) {
        let RevisionOrigin::Call(number) = writer else { continue };
        let call = &history.calls[*number];
        let acknowledged = if call.revision().is_some() { call.returned } else { SimTime::MAX };
        if published.at < call.invoked || published.at > acknowledged {
            let text = format!(
                "{:?} lasted from {} to {} and was published at {}",
                call.request, call.invoked, call.returned, published.at
            );
            violations.push(Violation::new("C1", text));
        }
    }
    violations
}

/// A call that ended before another one began must not come after it in the order.
fn check_real_time_order(history: &History, replay: &LogReplay) -> Vec<Violation> {
    // Each element has the position in the order, the time of invocation, the time of return, and the number
    // of the call.
    let mut order: Vec<((Revision, bool), SimTime, SimTime, usize)> = Vec::new();
    let mut writers = BTreeMap::new();
    for (at, writer) in replay.writers.iter().enumerate() {
        if let RevisionOrigin::Call(number) = writer {
            writers.insert(*number, Revision::try_from(at).expect("few revisions") + 2);
        }
    }
    for (number, call) in history.calls.iter().enumerate() {
        let (position, returned) = match (writers.get(&number), call.revision()) {
            (Some(revision), Some(_)) => ((*revision, false), call.returned),
            (Some(revision), None) => ((*revision, false), SimTime::MAX),
            (None, Some(revision)) if !may_be_stale(&call.request) => ((revision, true), call.returned),
            (None, _) => continue,
        };
        order.push((position, call.invoked, returned, number));
    }
    order.sort_unstable();
    let mut violations = Vec::new();
    let mut latest = (0, None);
    for group in order.chunk_by(|a, b| a.0 == b.0) {
        for (position, _, returned, number) in group {
            if *returned < latest.0 {
                let before = latest.1.map(|number: usize| &history.calls[number].request);
                let text = format!(
                    "{:?} ended before {before:?} began, but comes later in the order, at revision {}",
                    history.calls[*number].request, position.0
                );
                violations.push(Violation::new("C1", text));
            }
        }
        for (_, invoked, _, number) in group {
            if *invoked > latest.0 {
                latest = (*invoked, Some(*number));
            }
        }
    }
    violations
}

/// The leases that the puts of a request name, or that it revokes.
fn named_leases(request: &RecordedRequest) -> Vec<LeaseId> {
    let of_txn = |txn: &TxnRequest| {
        let puts = txn.success.iter().chain(&txn.failure).filter_map(|op| match op {
            RequestOp::Put(put) => Some(put.lease),
            _ => None,
        });
        puts.collect()
    };
    match request {
        RecordedRequest::Put(put) => vec![put.lease],
        RecordedRequest::Txn(txn) => of_txn(txn),
        RecordedRequest::Revoke(revoke) => vec![revoke.id],
        _ => Vec::new(),
    }
}

/// The revisions that the reads of a request name, or the revision of a compaction.
fn named_revisions(request: &RecordedRequest) -> Vec<Revision> {
    /// The explicit revisions of the reads in both branches of `txn`, including nested transactions.
    fn of_txn(txn: &TxnRequest) -> Vec<Revision> {
        let ops = txn.success.iter().chain(&txn.failure);
        let of_op = |op: &RequestOp| match op {
            RequestOp::Range(range) if range.revision > 0 => vec![range.revision],
            RequestOp::Txn(txn) => of_txn(txn),
            _ => Vec::new(),
        };
        ops.flat_map(of_op).collect()
    }
    match request {
        RecordedRequest::Range(range) => vec![range.revision],
        RecordedRequest::Txn(txn) => of_txn(txn),
        RecordedRequest::Compact(compact) => vec![compact.revision],
        _ => Vec::new(),
    }
}

/// Reports calls that got a definite error for which the history has no reason.
fn unjustified_rejections(history: &History, truth: &GroundTruth) -> Vec<Violation> {
    let mut violations = Vec::new();
    for call in &history.calls {
        let CallOutcome::Rejected(rejection) = &call.outcome else { continue };
        let requested = named_revisions(&call.request);
        let legal = match rejection {
            DefiniteError::Compacted => history.calls.iter().any(|other| {
                let RecordedRequest::Compact(compact) = &other.request else { return false };
                // A compaction at the current compact revision is rejected too.
                let least =
                    compact.revision - i64::from(!matches!(call.request, RecordedRequest::Compact(_)));
                let is_gone = requested.iter().any(|requested| *requested <= least);
                is_gone && other.invoked < call.returned && !std::ptr::eq(other, call)
            }),
            DefiniteError::FutureRevision => {
                // For a serializable read only revisions that the same member has shown count as known.
                let is_known = |other: &&RecordedCall| {
                    other.returned < call.invoked && (other.life == call.life || !may_be_stale(&call.request))
                };
                let known = history.calls.iter().filter(is_known);
                let highest_shown = known.filter_map(RecordedCall::revision).max().unwrap_or(1);
                requested.into_iter().any(|requested| requested > highest_shown)
            }
            DefiniteError::LeaseNotFound => named_leases(&call.request).into_iter().any(|lease| {
                let sure = |life: &&crate::history::LeaseLife| {
                    life.id == lease
                        && life.from < call.invoked
                        && life.gone.is_none_or(|gone| gone > call.returned)
                };
                // A lease that is revoked or expires, and is granted again within one turn, never disappears
                // from the views.
                let is_replaced = |other: &RecordedCall| {
                    let ends_it = match &other.request {
                        RecordedRequest::Revoke(revoke) => revoke.id == lease,
                        RecordedRequest::Grant(grant) => {
                            grant.id == lease && !matches!(other.outcome, CallOutcome::Rejected(_))
                        }
                        _ => false,
                    };
                    ends_it && other.invoked <= call.returned && other.returned >= call.invoked
                };
                lease != 0
                    && (!truth.leases.iter().any(|life| sure(&life)) || history.calls.iter().any(is_replaced))
            }),
            DefiniteError::LeaseExists => truth.leases.iter().any(|life| {
                matches!(&call.request, RecordedRequest::Grant(grant) if grant.id == life.id)
                    && life.from <= call.returned
                    && life.gone.is_none_or(|gone| gone >= call.invoked)
            }),
            DefiniteError::NoSpace => call.request.is_mutation(),
            DefiniteError::NotTaken => true,
            // C11 checks whether the denial was right.
            DefiniteError::Denied => truth.guest.as_ref().is_some_and(|guest| guest.client == call.client),
            DefiniteError::UsersChanged => truth.guest.is_some(),
            DefiniteError::Other => false,
        };
        if !legal {
            violations.push(Violation::new(
                "C1",
                format!("{:?} was refused as {rejection:?} for no reason", call.request),
            ));
        }
    }
    violations
}

/// Checker C2: reads that are serializable or name a revision return the state of that revision.
pub fn check_serializable_reads(history: &History, truth: &GroundTruth, model: &KvModel) -> Vec<Violation> {
    let mut violations = Vec::new();
    for call in &history.calls {
        let (Some(range), Some(revision)) = (as_range(&call.request), call.revision()) else { continue };
        if !is_serializable_or_historical(&call.request) {
            continue;
        }
        if revision > truth.revision() || range.revision > revision {
            violations.push(Violation::new("C2", format!("{range:?} was answered at revision {revision}")));
            continue;
        }
        let (right, _) = model.evaluate(&call.request, revision);
        if !response_matches(call, &right) {
            let text =
                format!("at revision {revision} {range:?} was answered {:?}, not {right:?}", call.outcome);
            violations.push(Violation::new("C2", text));
        }
    }
    // Within one life a member never shows an older state than before.
    let mut lives: BTreeMap<usize, Vec<&RecordedCall>> = BTreeMap::new();
    for call in history.calls.iter().filter(|call| call.revision().is_some()) {
        lives.entry(call.life).or_default().push(call);
    }
    for calls in lives.values() {
        let mut ends: Vec<(SimTime, Revision)> =
            calls.iter().map(|call| (call.returned, call.revision().expect("filtered"))).collect();
        ends.sort_unstable();
        let mut highest_shown = 0;
        for end in &mut ends {
            highest_shown = end.1.max(highest_shown);
            end.1 = highest_shown;
        }
        for call in
            calls.iter().filter(|call| as_range(&call.request).is_some_and(|range| range.serializable))
        {
            let before = ends.partition_point(|(time, _)| *time < call.invoked);
            let highest_shown = before.checked_sub(1).map_or(0, |at| ends[at].1);
            if call.revision().is_some_and(|revision| revision < highest_shown) {
                let text =
                    format!("{:?} was answered below {highest_shown}, which was shown before", call.request);
                violations.push(Violation::new("C2", text));
            }
        }
    }
    violations
}
