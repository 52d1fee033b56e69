//! Applies a transaction. This is an interpreter that can stop between any two keys.
//!
//! As in etcd, there are three passes. The first evaluates all compares, including those of nested
//! transactions, against the state before the transaction, which determines the path of operations. The
//! second does every check that can fail, against that same state. The third executes the operations in
//! order, and ranges see the writes before them.
//!
//! A read-only transaction runs the same code on a view, on the shard that received it.

use super::outcome::ApplyError;
use super::{Applier, DeleteResult, DeleteRun, key_range, range_query};
use crate::api::requests::{
    Compare, CompareOperand, DeleteRangeRequest, PutRequest, PutView, RangeRequest, RequestOp, TxnRequest,
};
use crate::api::responses::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse, ValueInclusion,
};
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KeyVersion, KvView, LOOK_AHEAD, RangeQuery, RangeWalk, RecordAccess, RecordRef};

/// The target of a compare of values.
const VALUE: i32 = 3;

/// The state on which a transaction runs.
pub trait TxnState {
    /// The newest version of a live key, including writes of the transaction.
    fn live(&self, key: &[u8]) -> Option<KeyVersion>;
    /// The stored record of a key version that `live` returned.
    fn record(&self, version: &KeyVersion) -> RecordRef;
    /// Prefetches the index entries of keys that will be put next. Changes nothing.
    fn prefetch<'a>(&self, _keys: impl Iterator<Item = &'a [u8]>) {}
    /// A view of the current state, including writes of the transaction.
    fn view(&mut self) -> KvView;
    /// The revision and the compact revision before the transaction.
    fn revisions(&self) -> (Revision, Revision);
    /// Checks everything about a put that can fail.
    ///
    /// # Errors
    /// Returns the same errors as etcd. The lease is checked first, then the key that ignore_value and
    /// ignore_lease need.
    fn check_put(&self, put: &PutRequest) -> Result<(), ApplyError>;
    /// Writes a put that has been checked. Returns the replaced record if the request set `prev_kv`.
    fn put(&mut self, put: &PutRequest) -> Option<RecordRef>;
    /// Begins a delete.
    fn begin_delete(&mut self, request: &DeleteRangeRequest) -> DeleteRun;
    /// Continues a delete until it is done or `work` is spent.
    fn step_delete(&mut self, run: &mut DeleteRun, work: &mut WorkBudget) -> SliceStep<DeleteResult>;
    /// The revision that includes the transaction's writes so far. It goes into nested responses' headers.
    fn working_revision(&self) -> Revision;
    /// Ends the transaction, and returns the revision after it.
    fn end(&mut self) -> Revision;
}

/// Calls `each` with every single key whose value a transaction may read, in any branch.
pub(super) fn for_each_value_key(txn: &TxnRequest, each: &mut impl FnMut(&[u8])) {
    for compare in
        txn.compare.iter().filter(|compare| compare.target == VALUE && compare.range_end.is_empty())
    {
        each(&compare.key);
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Put(put) if put.ignore_value => each(&put.key),
            RequestOp::Txn(nested) => for_each_value_key(nested, each),
            RequestOp::Put(_) | RequestOp::Range(_) | RequestOp::DeleteRange(_) | RequestOp::None => {}
        }
    }
}

impl TxnState for Applier {
    fn live(&self, key: &[u8]) -> Option<KeyVersion> {
        self.store.live(key)
    }

    fn record(&self, version: &KeyVersion) -> RecordRef {
        self.store.record(version.addr)
    }

    fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.store.prefetch(keys);
    }

    fn view(&mut self) -> KvView {
        self.store.view()
    }

    fn revisions(&self) -> (Revision, Revision) {
        (self.store.revision(), self.store.compact_revision())
    }

    fn check_put(&self, put: &PutRequest) -> Result<(), ApplyError> {
        Applier::check_put(self, &put.key, put.lease, put.ignore_value, put.ignore_lease)
    }

    /// Applies the put. If it rewrites a key of version 1 with the same value and lease, as a Lock or Campaign call
    /// does, records its revision so that election observers skip it.
    fn put(&mut self, put: &PutRequest) -> Option<RecordRef> {
        // Such a put is a mark on a lock key; see `LockMarks`.
        let is_new = || self.store.live(&put.key).is_some_and(|version| version.version == 1);
        if put.ignore_value && put.ignore_lease && is_new() {
            self.marks.add_mark(self.store.revision() + 1);
        }
        self.write_put(&PutView::from(put))
    }

    /// Starts the delete. If its range is exactly one key, records that too, because this is how a failed Lock or
    /// Campaign call removes its key.
    fn begin_delete(&mut self, request: &DeleteRangeRequest) -> DeleteRun {
        // A range of exactly one key is a withdrawal; see `LockMarks`.
        if request.range_end.strip_suffix(b"\0") == Some(&request.key)
            && let Some(version) = self.store.live(&request.key)
        {
            self.marks.add_withdrawn(version.create);
        }
        DeleteRun::new(request)
    }

    fn step_delete(&mut self, run: &mut DeleteRun, work: &mut WorkBudget) -> SliceStep<DeleteResult> {
        run.step(self, work)
    }

    fn working_revision(&self) -> Revision {
        self.store.working_revision()
    }

    fn end(&mut self) -> Revision {
        self.store.end_txn()
    }
}

/// The state of a read-only transaction (`api::validate::is_read_only`). It reads one revision, through the
/// newest view in each slice. No view is held across turns, because that would keep alive all memory that is
/// retired in the meantime.
pub struct ReadState<'a> {
    /// The newest view.
    pub view: &'a KvView,
    /// The revision that the whole transaction reads. It stays pinned until the transaction is done.
    pub revision: Revision,
    /// The compact revision when the transaction began.
    pub compact_revision: Revision,
}

const READ_ONLY: &str = "a read-only transaction only ranges";

impl TxnState for ReadState<'_> {
    fn live(&self, key: &[u8]) -> Option<KeyVersion> {
        self.view.get(key, self.revision)
    }

    fn record(&self, version: &KeyVersion) -> RecordRef {
        self.view.record(version.addr)
    }

    fn view(&mut self) -> KvView {
        self.view.clone()
    }

    fn revisions(&self) -> (Revision, Revision) {
        (self.revision, self.compact_revision)
    }

    fn check_put(&self, _: &PutRequest) -> Result<(), ApplyError> {
        unreachable!("{READ_ONLY}")
    }

    fn put(&mut self, _: &PutRequest) -> Option<RecordRef> {
        unreachable!("{READ_ONLY}")
    }

    fn begin_delete(&mut self, _: &DeleteRangeRequest) -> DeleteRun {
        unreachable!("{READ_ONLY}")
    }

    fn step_delete(&mut self, _: &mut DeleteRun, _: &mut WorkBudget) -> SliceStep<DeleteResult> {
        unreachable!("{READ_ONLY}")
    }

    fn working_revision(&self) -> Revision {
        self.revision
    }

    fn end(&mut self) -> Revision {
        self.revision
    }
}

/// One step of the path of operations.
enum PathStep {
    /// A transaction begins, and the branch that was chosen is known.
    Begin { succeeded: bool },
    /// An operation that is not a transaction.
    Op(RequestOp),
    /// The transaction of the matching `Begin` ends.
    End,
}

/// The work stack of the first pass.
enum TxnTask {
    Txn(TxnRequest),
    Step(PathStep),
}

enum TxnPass {
    Compare {
        todo: Vec<TxnTask>,
        current: Option<CompareRun>,
    },
    Check {
        next: usize,
    },
    Execute {
        next: usize,
        /// The keys of all steps before this index have been prefetched.
        ahead: usize,
        op: Option<OpRun>,
        open: Vec<TxnResponse>,
    },
}

/// Evaluates the compares of one transaction.
struct CompareRun {
    txn: TxnRequest,
    next: usize,
    walk: Option<Box<RangeWalk>>,
    /// True if the value for the compare at `next` was fetched.
    has_fetched: bool,
    /// True if the walk has found a key.
    has_found: bool,
}

/// An operation that may take more than one slice.
enum OpRun {
    Range { walk: Box<RangeWalk>, values: ValueInclusion, revision: Revision },
    Delete(DeleteRun),
}

/// A transaction that is being applied.
pub struct TxnRun {
    path: Vec<PathStep>,
    pass: TxnPass,
    /// False if no client gets the response. Ranges are then checked, but not executed.
    pub(super) has_response: bool,
}

impl TxnRun {
    /// Begins a transaction that was validated.
    pub fn new(txn: TxnRequest) -> TxnRun {
        let todo = vec![TxnTask::Txn(txn)];
        TxnRun { path: Vec::new(), pass: TxnPass::Compare { todo, current: None }, has_response: true }
    }

    /// The approximate memory held by the record references in the response so far.
    pub fn kept_bytes(&self) -> usize {
        match &self.pass {
            TxnPass::Compare { current, .. } => {
                let walk = current.as_ref().and_then(|run| run.walk.as_ref());
                walk.map_or(0, |walk| walk.kept_bytes())
            }
            TxnPass::Check { .. } => 0,
            TxnPass::Execute { op, open, .. } => {
                let walk = match op {
                    Some(OpRun::Range { walk, .. }) => walk.kept_bytes(),
                    Some(OpRun::Delete(_)) | None => 0,
                };
                let responses = open.iter().flat_map(|txn| &txn.responses);
                let records = responses.map(|response| match response {
                    ResponseOp::Range(range) => range.records.capacity(),
                    ResponseOp::Put(_) | ResponseOp::DeleteRange(_) | ResponseOp::Txn(_) => 0,
                });
                walk + records.sum::<usize>() * size_of::<RecordRef>()
            }
        }
    }

    /// Continues the transaction until it is done or `work` is spent. A rejected transaction changes nothing.
    pub fn step(
        &mut self,
        state: &mut impl TxnState,
        work: &mut WorkBudget,
    ) -> SliceStep<Result<TxnResponse, ApplyError>> {
        loop {
            if work.is_spent() {
                return SliceStep::More;
            }
            work.charge(1);
            let path = &mut self.path;
            let step = match &mut self.pass {
                TxnPass::Compare { todo, current } => step_compares(todo, current, path, state, work),
                TxnPass::Check { next } => match check_next_step(path, next, state) {
                    Ok(step) => step,
                    Err(error) => return SliceStep::Done(Err(error)),
                },
                TxnPass::Execute { next, ahead, op, open } => {
                    if *next == *ahead {
                        *ahead += LOOK_AHEAD;
                        prefetch(&path[*next..path.len().min(*ahead)], state);
                    }
                    execute_next_step(path, next, op, open, self.has_response, state, work)
                }
            };
            match step {
                SliceStep::More => {}
                SliceStep::Done(()) => match &mut self.pass {
                    TxnPass::Compare { .. } => self.pass = TxnPass::Check { next: 0 },
                    TxnPass::Check { .. } => {
                        self.pass = TxnPass::Execute { next: 0, ahead: 0, op: None, open: Vec::new() };
                    }
                    TxnPass::Execute { open, .. } => {
                        let mut outcome = open.pop().expect("the outermost transaction stays open");
                        assert!(open.is_empty(), "a nested transaction was not ended");
                        outcome.header.revision = state.end();
                        return SliceStep::Done(Ok(outcome));
                    }
                },
            }
        }
    }
}

/// Runs one step of the pass that evaluates the compares and appends the chosen branches' operations to `path`. `todo`
/// is the stack of nested transactions and of the operations that follow them. Returns `Done` once `todo` is empty.
fn step_compares(
    todo: &mut Vec<TxnTask>,
    current: &mut Option<CompareRun>,
    path: &mut Vec<PathStep>,
    state: &mut impl TxnState,
    work: &mut WorkBudget,
) -> SliceStep<()> {
    let Some(run) = current else {
        match todo.pop() {
            None => return SliceStep::Done(()),
            Some(TxnTask::Step(step)) => path.push(step),
            Some(TxnTask::Txn(txn)) => {
                *current = Some(CompareRun { txn, next: 0, walk: None, has_fetched: false, has_found: false })
            }
        }
        return SliceStep::More;
    };
    let SliceStep::Done(succeeded) = run.step(state, work) else { return SliceStep::More };
    run.next += 1;
    if succeeded && run.next < run.txn.compare.len() {
        return SliceStep::More;
    }
    let txn = current.take().expect("it was just stepped").txn;
    path.push(PathStep::Begin { succeeded });
    todo.push(TxnTask::Step(PathStep::End));
    let branch = if succeeded { txn.success } else { txn.failure };
    // The operations before the first nested transaction, usually all of them, depend on no further compare.
    let flat = branch.iter().take_while(|op| !matches!(op, RequestOp::Txn(_))).count();
    let mut branch = branch.into_iter();
    path.reserve(flat + 1);
    path.extend(branch.by_ref().take(flat).map(PathStep::Op));
    todo.extend(branch.rev().map(|op| match op {
        RequestOp::Txn(nested) => TxnTask::Txn(nested),
        other @ (RequestOp::None | RequestOp::Range(_) | RequestOp::Put(_) | RequestOp::DeleteRange(_)) => {
            TxnTask::Step(PathStep::Op(other))
        }
    }));
    SliceStep::More
}

impl CompareRun {
    /// Evaluates the compare at `next`. A transaction without compares succeeds. A compare of a range must hold
    /// for all of its keys, and an empty range counts as a missing key.
    fn step(&mut self, state: &mut impl TxnState, work: &mut WorkBudget) -> SliceStep<bool> {
        let Some(compare) = self.txn.compare.get(self.next) else { return SliceStep::Done(true) };
        if compare.range_end.is_empty() {
            let Some(version) = state.live(&compare.key) else {
                return SliceStep::Done(holds_for_missing(compare));
            };
            if compare.target != VALUE {
                return SliceStep::Done(metadata_compare_holds(compare, version));
            }
            let record = state.record(&version);
            if !self.has_fetched {
                record.require(work);
            }
            self.has_fetched = work.must_fetch();
            return if self.has_fetched {
                SliceStep::More
            } else {
                SliceStep::Done(compare_holds(compare, &record))
            };
        }
        let walk = self.walk.get_or_insert_with(|| {
            let keys = key_range(&compare.key, &compare.range_end);
            let reads = if compare.target == VALUE { RecordAccess::Values } else { RecordAccess::Keys };
            Box::new(RangeWalk::new(RangeQuery {
                reads,
                ..RangeQuery::plain(keys, state.working_revision())
            }))
        });
        // Keys are compared as they are found, so that no list of all of them is in memory.
        let (records, is_complete) = match walk.step(&state.view(), work) {
            SliceStep::More => (walk.take_found(), false),
            SliceStep::Done(found) => (found.records, true),
        };
        work.charge(u32::try_from(records.len() / 4).unwrap_or(u32::MAX));
        self.has_found |= !records.is_empty();
        let all_hold = records.iter().all(|record| compare_holds(compare, record));
        if all_hold && !is_complete {
            return SliceStep::More;
        }
        self.walk = None;
        SliceStep::Done(if std::mem::take(&mut self.has_found) {
            all_hold
        } else {
            holds_for_missing(compare)
        })
    }
}

/// The result of a compare, or `None` if that would take a range scan or a disk read.
pub(super) fn compare_result_if_known(compare: &Compare, state: &impl TxnState) -> Option<bool> {
    if !compare.range_end.is_empty() {
        return None;
    }
    let Some(found) = state.live(&compare.key) else { return Some(holds_for_missing(compare)) };
    if compare.target == VALUE {
        return Some(state.record(&found))
            .filter(|record| !record.is_unread())
            .map(|record| compare_holds(compare, &record));
    }
    Some(metadata_compare_holds(compare, found))
}

/// Evaluates a compare of a key's version, revisions or lease, which needs only its index entry.
fn metadata_compare_holds(compare: &Compare, found: KeyVersion) -> bool {
    operator_holds(
        compare.result,
        compare_target_number(compare, found.version, found.create, found.main, found.lease),
    )
}

/// Evaluates a compare for a key that does not exist. Its numbers all count as 0, but a VALUE compare is always
/// false.
fn holds_for_missing(compare: &Compare) -> bool {
    compare.target != VALUE && operator_holds(compare.result, compare_target_number(compare, 0, 0, 0, 0))
}

/// Evaluates a compare of any target against a key's record.
fn compare_holds(compare: &Compare, record: &RecordRef) -> bool {
    if compare.target == VALUE {
        let operand: &[u8] = match &compare.operand {
            CompareOperand::Value(value) => value,
            _ => &[],
        };
        return operator_holds(compare.result, record.value().cmp(operand));
    }
    operator_holds(
        compare.result,
        compare_target_number(compare, record.version(), record.create(), record.main(), record.lease()),
    )
}

/// Compares whichever of the key's four numbers `compare.target` selects with the operand. A missing or mismatched
/// operand counts as 0. An unknown target counts as equal.
fn compare_target_number(
    compare: &Compare,
    version: i64,
    create: i64,
    modified: i64,
    lease: i64,
) -> std::cmp::Ordering {
    let operand = |matching: Option<i64>| matching.unwrap_or(0);
    // The targets are VERSION 0, CREATE 1, MOD 2 and LEASE 4.
    match (compare.target, &compare.operand) {
        (0, o) => version.cmp(&operand(if let CompareOperand::Version(n) = o { Some(*n) } else { None })),
        (1, o) => {
            create.cmp(&operand(if let CompareOperand::CreateRevision(n) = o { Some(*n) } else { None }))
        }
        (2, o) => {
            modified.cmp(&operand(if let CompareOperand::ModRevision(n) = o { Some(*n) } else { None }))
        }
        (4, o) => lease.cmp(&operand(if let CompareOperand::Lease(n) = o { Some(*n) } else { None })),
        _ => std::cmp::Ordering::Equal,
    }
}

/// True if `ordering` satisfies the operator `result`: EQUAL 0, GREATER 1, LESS 2 or NOT_EQUAL 3. An unknown operator
/// is always true.
fn operator_holds(result: i32, ordering: std::cmp::Ordering) -> bool {
    match result {
        0 => ordering.is_eq(),
        1 => ordering.is_gt(),
        2 => ordering.is_lt(),
        3 => ordering.is_ne(),
        _ => true,
    }
}

/// Checks the operation `path[*next]` against the state before the transaction, and advances `next`. Returns `Done` at
/// the end of `path`.
fn check_next_step(
    path: &[PathStep],
    next: &mut usize,
    state: &impl TxnState,
) -> Result<SliceStep<()>, ApplyError> {
    let Some(step) = path.get(*next) else { return Ok(SliceStep::Done(())) };
    *next += 1;
    match step {
        PathStep::Begin { .. } | PathStep::End => {}
        PathStep::Op(RequestOp::Range(range)) => check_revision(range, state)?,
        PathStep::Op(RequestOp::Put(put)) => state.check_put(put)?,
        PathStep::Op(RequestOp::DeleteRange(_)) => {}
        PathStep::Op(RequestOp::None | RequestOp::Txn(_)) => unreachable!("refused before it was proposed"),
    }
    Ok(SliceStep::More)
}

/// Rejects a range at a future or compacted revision. Unlike in a plain range request, a negative revision counts
/// as compacted here (as in `checkRange` of etcd's txn.go).
fn check_revision(range: &RangeRequest, state: &impl TxnState) -> Result<(), ApplyError> {
    let (current, compacted) = state.revisions();
    if range.revision > current {
        return Err(ApplyError::FutureRevision);
    }
    if range.revision != 0 && range.revision < compacted {
        return Err(ApplyError::Compacted);
    }
    Ok(())
}

/// Prefetches the keys that the next steps put, if there are enough steps for that to save time.
fn prefetch(steps: &[PathStep], state: &impl TxnState) {
    const STEPS_MIN: usize = 6;
    if steps.len() >= STEPS_MIN {
        state.prefetch(steps.iter().filter_map(|step| match step {
            PathStep::Op(RequestOp::Put(put)) => Some(&put.key[..]),
            PathStep::Op(_) | PathStep::Begin { .. } | PathStep::End => None,
        }));
    }
}

/// Continues the operation in progress, `op`, or else executes `path[*next]`. Returns `Done` at the end of `path`.
/// `open` holds the responses of the unfinished transactions, outermost first. Without `has_response`, ranges are
/// skipped and deletes list no previous records.
fn execute_next_step(
    path: &[PathStep],
    next: &mut usize,
    op: &mut Option<OpRun>,
    open: &mut Vec<TxnResponse>,
    has_response: bool,
    state: &mut impl TxnState,
    work: &mut WorkBudget,
) -> SliceStep<()> {
    if let Some(run) = op {
        if let SliceStep::Done(outcome) = run.step(state, work) {
            *op = None;
            push_response(open, outcome);
        }
        return SliceStep::More;
    }
    let Some(step) = path.get(*next) else { return SliceStep::Done(()) };
    *next += 1;
    match step {
        PathStep::Begin { succeeded } => {
            let header = ResponseHeader::default();
            // The outermost transaction has at most one response per step between its `Begin` and its `End`.
            let responses = Vec::with_capacity(if open.is_empty() { path.len() - 2 } else { 0 });
            open.push(TxnResponse { header, succeeded: *succeeded, responses });
        }
        PathStep::End => {
            // The outermost transaction stays in `open` for the caller.
            if open.len() > 1 {
                let nested = open.pop().expect("its Begin was executed");
                push_response(open, ResponseOp::Txn(nested));
            }
        }
        PathStep::Op(RequestOp::Put(put)) => push_response(open, execute_put(put, state)),
        PathStep::Op(RequestOp::Range(range)) => *op = has_response.then(|| OpRun::range(range, state)),
        PathStep::Op(RequestOp::DeleteRange(delete)) => {
            let mut run = state.begin_delete(delete);
            run.wants_previous &= has_response;
            *op = Some(OpRun::Delete(run));
        }
        PathStep::Op(RequestOp::None | RequestOp::Txn(_)) => unreachable!("refused before it was proposed"),
    }
    SliceStep::More
}

/// Adds an operation's response to the innermost unfinished transaction in `open`.
fn push_response(open: &mut [TxnResponse], outcome: ResponseOp) {
    open.last_mut().expect("operations run inside a transaction").responses.push(outcome);
}

fn execute_put(put: &PutRequest, state: &mut impl TxnState) -> ResponseOp {
    let prev_kv = state.put(put);
    ResponseOp::Put(PutResponse { header: ResponseHeader::nested(state.working_revision()), prev_kv })
}

impl OpRun {
    /// Starts a range inside a transaction. Without a revision, it sees the transaction's earlier writes.
    fn range(range: &RangeRequest, state: &mut impl TxnState) -> OpRun {
        let working = state.working_revision();
        let revision = if range.revision <= 0 { working } else { range.revision };
        let walk = Box::new(RangeWalk::new(range_query(range, revision)));
        OpRun::Range { walk, revision: working, values: ValueInclusion::of(range.keys_only) }
    }

    /// Continues the range or delete until it is done or `work` is spent, and then returns its response.
    fn step(&mut self, state: &mut impl TxnState, work: &mut WorkBudget) -> SliceStep<ResponseOp> {
        match self {
            OpRun::Range { walk, values, revision } => match walk.step(&state.view(), work) {
                SliceStep::More => SliceStep::More,
                SliceStep::Done(found) => SliceStep::Done(ResponseOp::Range(RangeResponse {
                    header: Some(ResponseHeader::nested(*revision)),
                    records: found.records,
                    values: *values,
                    more: found.more,
                    count: found.count,
                })),
            },
            OpRun::Delete(run) => match state.step_delete(run, work) {
                SliceStep::More => SliceStep::More,
                SliceStep::Done(deleted) => SliceStep::Done(ResponseOp::DeleteRange(DeleteRangeResponse {
                    header: ResponseHeader::nested(state.working_revision()),
                    deleted: deleted.count,
                    prev_kvs: deleted.previous,
                })),
            },
        }
    }
}
