//! The blocking RPCs that a backup run makes to the cluster.

use std::fs::File;
use std::io::BufWriter;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use prost::Message;

use crate::envelope::{AgeRecipients, scratch_failed, scratch_file};
use etchd_backup_core::changes::AuthVersion;
use etchd_backup_core::changes::LeaseTtl;
use etchd_backup_core::clock::ClockReading;
use etchd_backup_core::names::{BackupObject, ChainId, ObjectKind};
use etchd_backup_core::run::{BaseSnapshot, ProbeResult, WatchResponse, WatchSpec};
use etchd_platform::grpc_client::AuthenticatedConnection;
use etchd_platform::os::clock::Clock;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{COMPACTED, Code};
use etchd_stdx::limits::keys::{QUIET_SECONDS_MAX, RESPONSE_BYTES_MAX};
use etchd_stdx::text::visible;
use etchd_stdx::types::{LeaseId, Revision};
use etchd_tool::messages::{RangeResponse, ResponseHeader, SnapshotResponse};
use etchd_tool::remote::{CallError, RemoteServers, call, decode, granted_ttl};

const QUIET: Duration = Duration::from_secs(QUIET_SECONDS_MAX);
/// The size limit of an unfragmented watch message. It fits the deletes of 200,000 keys of 140 bytes each.
pub(super) const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// Longer messages are passed on in fragments of this size, so that the run can finish objects and pause
/// mid-message.
const FRAGMENT_BYTES: usize = 1 << 20;
const REWRITES_KEYS: &str = "this endpoint rewrites keys, as grpc-proxy --namespace does; point \
    --endpoints directly at the members";

/// Reuses a connection across calls.
pub(super) struct ClusterClient<'a> {
    servers: &'a RemoteServers,
    kept: Option<(usize, AuthenticatedConnection)>,
}

impl<'a> ClusterClient<'a> {
    pub(crate) fn new(servers: &'a RemoteServers) -> ClusterClient<'a> {
        ClusterClient { servers, kept: None }
    }

    /// Connects to a server, and rejects a proxy that rewrites keys: its snapshots keep the original keys,
    /// so bases and changes would not match.
    fn connect(&self, endpoint: usize) -> Result<AuthenticatedConnection, String> {
        let mut connection = self.servers.connect(&self.servers.endpoints[endpoint])?;
        // A server rejects an empty key even in the branch that does not run. With a prefix the key is valid.
        let request = TxnRequest {
            compare: Vec::new(),
            success: Vec::new(),
            failure: vec![RequestOp::Range(RangeRequest::default())],
        };
        match call::<()>(&mut connection, Rpc::Txn, &encode(&request)) {
            Ok(()) => Err(REWRITES_KEYS.to_owned()),
            // A proxy that can't reach its members proves nothing either way.
            Err(CallError::Rejected(it)) if it.code == Code::Unavailable as u32 => Err(visible(it.text)),
            Err(error @ CallError::Failed(_)) => Err(error.to_string()),
            Err(CallError::Rejected(_) | CallError::Unimplemented) => Ok(connection),
        }
    }

    /// Runs `work` against the endpoint with this index. A rejection on a reused connection is retried on a new
    /// one, because its token may have expired.
    pub(crate) fn with_connection<T>(
        &mut self,
        endpoint: usize,
        work: impl Fn(&mut AuthenticatedConnection) -> Result<T, CallError>,
    ) -> Result<T, String> {
        let kept = self.kept.take().filter(|(of, _)| *of == endpoint);
        let is_old = kept.is_some();
        let mut connection = kept.map_or_else(|| self.connect(endpoint), |(_, kept)| Ok(kept))?;
        match work(&mut connection) {
            Err(CallError::Rejected(_)) if is_old => self.with_connection(endpoint, work),
            done => {
                done.inspect(|_| self.kept = Some((endpoint, connection))).map_err(|error| error.to_string())
            }
        }
    }
}

/// Reads the cluster's ID and revision linearizably. With `with_users`, first reads the auth version, if the server
/// reports it.
pub(super) fn probe(
    connection: &mut AuthenticatedConnection,
    with_users: bool,
) -> Result<ProbeResult, CallError> {
    let users = match with_users.then(|| call::<AuthVersion>(connection, Rpc::AuthStatus, &[])) {
        // etcd before 3.5 has no `AuthStatus`.
        None | Some(Err(CallError::Unimplemented)) => None,
        Some(status) => Some(status?),
    };
    let header = read_at(connection, 0)?;
    Ok(ProbeResult { cluster: header.cluster_id, revision: header.revision, users })
}

/// Makes a minimal linearizable read at `revision`, or at the latest if it is 0, and returns its header.
fn read_at(
    connection: &mut AuthenticatedConnection,
    revision: Revision,
) -> Result<ResponseHeader, CallError> {
    let request =
        RangeRequest { key: Bytes::from_static(&[0]), revision, count_only: true, ..RangeRequest::default() };
    call(connection, Rpc::Range, &encode(&request)).map(|RangeResponse { header, .. }| header)
}

/// Finds the oldest uncompacted revision up to `last` by binary search. No RPC reports it, short of a watch or a
/// hash of the whole history.
fn oldest_revision(connection: &mut AuthenticatedConnection, last: Revision) -> Result<Revision, CallError> {
    let (mut compacted, mut oldest) = (0, last);
    while compacted + 1 < oldest {
        let middle = oldest.midpoint(compacted);
        match read_at(connection, middle) {
            Ok(_) => oldest = middle,
            Err(CallError::Rejected(rejection)) if rejection.text == COMPACTED.message => compacted = middle,
            Err(error) => return Err(error),
        }
    }
    Ok(oldest)
}

/// The granted TTLs of the leases among `ids` that still exist.
pub(super) fn lease_ttls(
    connection: &mut AuthenticatedConnection,
    ids: &[LeaseId],
) -> Result<Vec<LeaseTtl>, CallError> {
    let lease = |id, ttl| LeaseTtl { id, ttl, read_after: None };
    ids.iter()
        .filter_map(|&id| granted_ttl(connection, id).map(|ttl| Some(lease(id, ttl?))).transpose())
        .collect()
}

/// Watches all keys, and passes each response to `take` until `take` returns false or the watch fails. Splits long
/// responses into fragments of about `FRAGMENT_BYTES`.
pub(super) fn watch(
    connection: &mut AuthenticatedConnection,
    WatchSpec { from, is_fragmented, .. }: WatchSpec,
    mut take: impl FnMut(WatchResponse) -> bool,
) -> Result<(), String> {
    let all = Bytes::from_static(&[0]);
    let request = WatchCreateRequest {
        key: all.clone(),
        range_end: all,
        start_revision: from,
        fragment: is_fragmented,
        ..WatchCreateRequest::default()
    };
    connection.set_response_bytes_max(if is_fragmented { RESPONSE_BYTES_MAX } else { MESSAGE_BYTES_MAX });
    let mut message = connection.open_stream(Rpc::Watch.row().path, &encode(&WatchRequest::Create(request)));
    loop {
        // The events share the message's buffer, which may be large.
        let reply = Bytes::from(message?.map_err(|rejection| visible(rejection.text))?);
        let mut response = WatchResponse::decode(reply)
            .map_err(|error| format!("failed to decode the response: {error}"))?;
        let mut bytes = 0;
        for event in std::mem::take(&mut response.events) {
            if bytes >= FRAGMENT_BYTES {
                let events = std::mem::take(&mut response.events);
                if !take(WatchResponse { events, fragment: true, ..WatchResponse::default() }) {
                    return Ok(());
                }
                bytes = 0;
            }
            bytes += event.kv.len();
            response.events.push(event);
        }
        if !take(response) {
            return Ok(());
        }
        message = connection.next_message(QUIET);
    }
}

/// Downloads a base snapshot into a temporary file in the stored format, and verifies its checksum. Its revision is
/// bounded by reading the cluster's revision just before and after the download starts. etcd can't grow its database
/// while it sends a snapshot, so the download must never wait for backup storage.
pub(super) fn take_base(
    servers: &RemoteServers,
    endpoint: usize,
    chain: ChainId,
    requested: ClockReading,
    recipients: &AgeRecipients,
) -> Result<(BaseSnapshot, File), String> {
    let (file, failed) = (BufWriter::new(scratch_file()?), |error: CallError| error.to_string());
    let mut second = ClusterClient::new(servers);
    // Connect in advance, so that the second probe closely follows the start of the snapshot.
    second.with_connection(endpoint, |_| Ok(()))?;
    let mut connection = servers.connect(&servers.endpoints[endpoint])?;
    let before = probe(&mut connection, true).map_err(failed)?;
    let mut part: SnapshotResponse =
        decode(connection.open_download(Rpc::Snapshot.row().path, QUIET)).map_err(failed)?;
    let last = second.with_connection(endpoint, |connection| probe(connection, false))?.revision;
    if before.cluster != chain.cluster || last < before.revision {
        return Err("the cluster was replaced or restored".to_owned());
    }
    let object = BackupObject {
        chain,
        kind: ObjectKind::Base,
        after: before.revision,
        last,
        time: requested.at(Clock.now()),
        is_encrypted: recipients.is_encrypting(),
    };
    let (mut sealer, mut sum, mut bytes) =
        (recipients.seal(&object, file).map_err(scratch_failed)?, Context::new(&SHA256), 0);
    // The checksum follows in a message of its own.
    let mut is_whole = false;
    while !is_whole {
        sealer.write(&part.blob).map_err(scratch_failed)?;
        sum.update(&part.blob);
        is_whole = part.remaining_bytes == 0;
        bytes += part.blob.len() as u64;
        part = decode(connection.next_message(QUIET)).map_err(failed)?;
    }
    if sum.finish().as_ref() != part.blob {
        return Err("snapshot checksum mismatch".to_owned());
    }
    let file = sealer
        .write(&part.blob)
        .and_then(|()| sealer.finish())
        .and_then(|file| Ok(file.into_inner()?))
        .map_err(scratch_failed)?;
    // The base snapshot is useful even if its oldest revision stays unknown.
    let oldest =
        second.with_connection(endpoint, |connection| oldest_revision(connection, last)).unwrap_or(last);
    Ok((BaseSnapshot { object, bytes, users: before.users, oldest }, file))
}
