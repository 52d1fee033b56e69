//! Rejects the clients of a sole voter that has heard from its cluster's real leader (`View::is_superseded`).
//!
//! They get a status that makes them try another member. An operator can still examine the member, and save
//! the writes that only it has.

use super::calls::CallTable;
use etchd_sequencer::node::View;
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{self, Status};
use etchd_stdx::slab::SlabKey;

/// On a superseded member, rejects all RPCs except Status, Snapshot, and the login that a snapshot may need.
#[inline]
pub(super) fn check(rpc: Rpc, view: &View) -> Result<(), Status> {
    if view.is_superseded && !matches!(rpc, Rpc::Status | Rpc::Snapshot | Rpc::Authenticate) {
        return Err(status::NOT_HERE);
    }
    Ok(())
}

/// The calls that would otherwise stay open: watches, keepalive streams, lock waiters and observers.
#[cold]
pub(super) fn open_ended_calls(calls: &CallTable) -> Vec<SlabKey> {
    calls.iter().filter(|(_, call)| call.is_endless()).map(|(key, _)| key).collect()
}
