//! Writes a plan's keys, each only if it still has the mod revision that the plan saw.

use super::plan::KeyRestore;
use etchd_platform::grpc_client::AuthenticatedConnection;
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit};
use etchd_protocol::wire::client::GrpcError;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{Compare, CompareOperand, PutRequest, RequestOp, TxnRequest};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Code;
use etchd_stdx::text::visible;
use etchd_tool::messages::TxnResponse;
use etchd_tool::output::print;
use etchd_tool::remote::{CallError, call};

/// The most keys and bytes per transaction, within a server's default limits.
const BATCH_MAX: (usize, usize) = (128, 1 << 20);

#[derive(Default)]
pub(super) struct UndoResult {
    pub count: usize,
    /// Why the rest was not tried.
    pub failure: Option<String>,
}

/// Writes the keys in batched transactions, and prints each key that it must skip.
pub(super) fn write(connection: &mut AuthenticatedConnection, steps: &[KeyRestore<'_>]) -> UndoResult {
    let (mut written, mut rest, mut progress) =
        (UndoResult::default(), steps, ProgressDisplay::on_terminal(ProgressUnit::Keys));
    while !rest.is_empty() && written.failure.is_none() {
        progress.update("writing keys", (steps.len() - rest.len()) as u64, steps.len() as u64);
        let sizes = rest.iter().take(BATCH_MAX.0).scan(0, |bytes, (pair, _)| {
            // The key is sent twice, in the comparison and in the put.
            *bytes += 2 * pair.key.len() + pair.value.len();
            Some(*bytes)
        });
        let batch;
        (batch, rest) = rest.split_at(sizes.take_while(|bytes| *bytes <= BATCH_MAX.1).count().max(1));
        write_batch(connection, batch, &mut written);
    }
    progress.end();
    written
}

/// Writes keys in one transaction. If that is rejected or a key has changed, retries each half separately. A single
/// key that fails this way is reported and skipped. Any other error sets `written.failure`.
fn write_batch(connection: &mut AuthenticatedConnection, steps: &[KeyRestore<'_>], written: &mut UndoResult) {
    /// The compare target for the mod revision.
    const MOD: i32 = 2;
    let compare = |(pair, seen): &KeyRestore<'_>| Compare {
        target: MOD,
        key: pair.key.clone(),
        operand: CompareOperand::ModRevision(*seen),
        ..Compare::default()
    };
    let put = |(pair, _): &KeyRestore<'_>| {
        RequestOp::Put(PutRequest {
            key: pair.key.clone(),
            value: pair.value.clone(),
            lease: pair.lease,
            ..PutRequest::default()
        })
    };
    let request = TxnRequest {
        compare: steps.iter().map(compare).collect(),
        success: steps.iter().map(put).collect(),
        failure: Vec::new(),
    };
    let why = match call(connection, Rpc::Txn, &encode(&request)) {
        Ok(TxnResponse { succeeded: true }) => return written.count += steps.len(),
        Ok(_) => "it has changed since the plan".to_owned(),
        Err(CallError::Rejected(rejection)) if may_be_key_specific(&rejection) => visible(rejection.text),
        Err(error) => return written.failure = Some(error.to_string()),
    };
    if let [(pair, _)] = steps {
        print(&format!("left       {} ({why})\n", visible(&pair.key)));
        return;
    }
    for half in steps.chunks(steps.len().div_ceil(2)) {
        if written.failure.is_none() {
            write_batch(connection, half, written);
        }
    }
}

/// True if single keys or the size of the batch may have caused the rejection, so that a subset might succeed.
fn may_be_key_specific(rejection: &GrpcError) -> bool {
    let is = |code: Code| code as u32 == rejection.code;
    // gRPC's code for an oversized message is also etcd's for a full database, where smaller batches don't help.
    [Code::InvalidArgument, Code::NotFound, Code::PermissionDenied].into_iter().any(is)
        || is(Code::ResourceExhausted) && rejection.text.contains("larger than max")
}
