//! Long reads, which are scheduled round-robin, one slice at a time.

use bytes::Bytes;

use super::calls::{Call, CallState, SliceOutcome};
use super::request::{ConnectionScope, Responder};
use super::services;
use etchd_protocol::session::RequestMetadata;
use etchd_stdx::limits;
use etchd_stdx::work::WorkBudget;

/// Runs the first slice of a read, which completes a short one. A longer one continues as a call, or restarts later
/// if its connection has no capacity for another long response.
pub(super) fn begin(to: &mut Responder<'_>, state: CallState, meta: RequestMetadata, message: &Bytes) {
    let may_begin = to.connection.may_start_long_response(state.weight());
    if !may_begin && matches!(state, CallState::RangeStream(_)) {
        // Clients request a stream if they expect many records, and its first records are sent before the
        // number of records is known.
        return to.wait_for_turn(meta, message.clone());
    }
    let mut call = Call::new(to.origin, state);
    call.request_bytes = message.len();
    call.has_no_turn = !may_begin;
    let mut work = WorkBudget::fetching(limits::slice::READ_BEGIN_UNITS);
    let slice = services::read(to, &mut call, &mut work);
    to.context.scheduler.work.charge(work.used());
    match slice {
        SliceOutcome::Done => {}
        // None of the response has been sent.
        _ if call.has_no_turn && call.state.is_restartable() => {
            to.wait_for_turn(meta, message.clone());
        }
        SliceOutcome::More | SliceOutcome::NoSpace | SliceOutcome::Deferred | SliceOutcome::Fetch(_) => {
            to.scope().suspend_read(call, slice);
        }
    }
}

/// Runs the next time slice of a long read, and then either completes the call or suspends it again.
pub(super) fn resume(scope: &mut ConnectionScope<'_>, mut call: Call, work: &mut WorkBudget) {
    scope.connection.calls.remove(&call.origin.stream);
    let unsent_bytes = scope.connection.session.unsent_bytes();
    let former = scope.context.generations.previous_view_for(&call);
    let mut to = scope.responder(call.origin);
    to.view = former.as_deref().unwrap_or(to.view);
    let slice = services::read(&mut to, &mut call, work);
    scope.context.scheduler.charge_read_slice(call.origin.client, call.origin.rpc.row().class, work.used());
    scope.context.recorder.record_read_slice(&call, scope.connection, unsent_bytes, work.used());
    match slice {
        SliceOutcome::Done => {
            scope.connection.release(&mut call);
            scope.context.recorder.retire(&mut call, &mut scope.context.calls);
        }
        SliceOutcome::More | SliceOutcome::NoSpace | SliceOutcome::Deferred | SliceOutcome::Fetch(_) => {
            scope.suspend_read(call, slice)
        }
    }
}
