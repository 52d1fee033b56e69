//! The Maintenance service: Status, Alarm, Hash, HashKV, Snapshot, Defragment and MoveLeader. Downgrade has its
//! own file.

use super::downgrade::{storage_version, storage_version_for_status};
use super::kv::unreadable_revision_status;
use crate::front::admission::RequiredAccess;
use crate::front::calls::snapshot::{SnapshotPart, SnapshotRead};
use crate::front::calls::{CallState, SliceOutcome};
use crate::front::request::{HandlerResult, IncomingRequest, Responder};
use etchd_consensus::raft::MemberId;
use etchd_protocol::session::ResponsePiece;
use etchd_sequencer::node::{FullDisk, SequencerRequest, View};
use etchd_state::api::codec::{decode, decode_request};
use etchd_state::api::log_payload;
use etchd_state::api::requests::{AlarmRequest, EmptyRequest, HashKvRequest, MoveLeaderRequest};
use etchd_state::api::responses::{
    AlarmMember, AlarmResponse, DowngradeInfo, HashKvResponse, HashResponse, SnapshotResponse, StatusResponse,
};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{self, Status};
use etchd_state::apply::alarms::{action, kind};
use etchd_stdx::limits::files::RESUME_SPACE_BYTES;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{HashKv, HashWalk, HistoryHash};

/// The size that Status reports for an empty database: one page, because etcdctl divides by it.
const EMPTY_BYTES: u64 = 4_096;

/// Responds from the latest view. `errors` lists a missing leader, alarms, a full disk, full memory, and whatever
/// else keeps the member from serving.
pub(crate) fn status(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let EmptyRequest = decode_request(request.message)?;
    let admitted = request.admit(RequiredAccess::Nothing)?;
    let (view, config) = (admitted.view, &admitted.context.config);
    let no_leader = (view.leader == 0).then(|| status::NO_LEADER.message.into_owned());
    let alarms = view.shown_alarms(config.member_id, kind::NONE);
    let full_disk = view.full_disk.map(|disk| {
        let disk = match disk {
            FullDisk::Log => "the WAL",
            FullDisk::Data => "the data directory",
        };
        // Released versions of `etchd top` match the first words of this error and the next.
        format!(
            "no space on the disk that holds {disk}: at least {} MiB must be free",
            RESUME_SPACE_BYTES >> 20
        )
    });
    let full_memory = view.full_memory.map(|memory| {
        format!("no space in memory: the data is approaching the memory limit of {} MiB", memory.limit >> 20)
    });
    let response = StatusResponse {
        header: admitted.newest_header(),
        version: config.version.to_owned(),
        db_size: saturating_i64(view.db_bytes.max(EMPTY_BYTES)),
        leader: view.leader,
        raft_index: view.committed.0,
        raft_term: view.term.0,
        raft_applied_index: view.applied.0,
        errors: no_leader
            .into_iter()
            .chain(alarms.iter().map(ToString::to_string))
            .chain(full_disk)
            .chain(full_memory)
            .chain(view.availability.errors().map(str::to_owned))
            .collect(),
        db_size_in_use: saturating_i64(view.db_bytes_in_use.max(EMPTY_BYTES)),
        is_learner: view.is_learner,
        storage_version: storage_version_for_status(&admitted),
        // etcd shows the value of its flag, which is negative without a quota.
        db_size_quota: view.settings.quota_bytes.map_or(-1, saturating_i64),
        downgrade_info: DowngradeInfo {
            enabled: view.downgrade_target.is_some(),
            target_version: view.downgrade_target.as_deref().unwrap_or_default().to_owned(),
        },
    };
    Ok(admitted.respond(&response))
}

fn saturating_i64(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Lists, raises or clears alarms. A sole voter, or a member that is out of disk space or memory, lists its alarms
/// locally. Everything else goes through the Raft log, as in etcd.
pub(crate) fn alarm(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let (message, alarm): (_, AlarmRequest) = (request.message, decode_request(request.message)?);
    let wanted = if alarm.action == action::GET { RequiredAccess::Nothing } else { RequiredAccess::Propose };
    let mut admitted = request.admit(wanted)?;
    match alarm.action {
        // A member with a full disk may be unable to append to its log, and shows an alarm that the others do not
        // have.
        action::GET if admitted.view.local_read_ok || admitted.view.is_full() => {
            let alarms = admitted.view.shown_alarms(admitted.context.config.member_id, alarm.alarm);
            let response = AlarmResponse { header: admitted.newest_header(), alarms: &alarms };
            Ok(admitted.respond(&response))
        }
        // An unknown alarm that was raised through an etcd member can still be listed and cleared.
        action::ACTIVATE if !(kind::NONE..=kind::CORRUPT).contains(&alarm.alarm) => {
            Err(status::INVALID_ALARM_TYPE)
        }
        action::GET | action::ACTIVATE | action::DEACTIVATE => {
            // An alarm must not block the request that clears it.
            let entry = admitted.entry(0, |header| log_payload::encode_raw(header, message, &alarm));
            Ok(admitted.propose(entry))
        }
        // A real etcd crashes here.
        _ => Err(status::UNKNOWN_METHOD),
    }
}

pub(crate) fn respond_with_alarms(to: &mut Responder<'_>, alarms: &[AlarmMember]) {
    to.respond(&AlarmResponse { header: to.newest_header(), alarms });
}

/// Starts hashing the key space at the current revision. [`read_hash`] responds.
pub(crate) fn hash(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let EmptyRequest = decode_request(request.message)?;
    let admitted = request.admit(RequiredAccess::Nothing)?;
    let kv = &admitted.view.kv;
    let revision = kv.revision();
    Ok(admitted.read(CallState::Hash { walk: Box::new(HashWalk::new(kv, revision)), revision }))
}

/// Responds immediately if the hash of the requested revision is known, and otherwise starts computing it in
/// slices.
pub(crate) fn hash_kv(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let HashKvRequest { revision } = decode_request(request.message)?;
    let admitted = request.admit(RequiredAccess::Nothing)?;
    let view = admitted.view;
    let revision_now = view.kv.revision();
    match HashKv::begin(&view.kv, &view.hashes, revision).map_err(unreadable_revision_status)? {
        HashKv::Walk(walk) => Ok(admitted.read(CallState::Hash { walk, revision: revision_now })),
        HashKv::Known(HistoryHash { revision, compact_revision, hash }) => {
            let header = admitted.header(revision_now);
            let response = HashKvResponse { header, hash, compact_revision, hash_revision: revision };
            Ok(admitted.respond(&response))
        }
    }
}

/// Runs a slice of Hash or HashKV, and responds after the last one. `revision` is that of the response header.
pub(crate) fn read_hash(
    to: &mut Responder<'_>,
    walk: &mut HashWalk,
    revision: Revision,
    work: &mut WorkBudget,
) -> SliceOutcome {
    let SliceStep::Done(hash) = walk.step(&to.view.kv, work) else { return SliceOutcome::More };
    let header = to.header(revision);
    if to.origin.rpc == Rpc::Hash {
        to.respond(&HashResponse { header, hash: digest(hash, to.view) });
    } else {
        let (compact_revision, hash_revision) = (walk.compact_revision(), walk.revision());
        to.respond(&HashKvResponse { header, hash, compact_revision, hash_revision });
    }
    SliceOutcome::Done
}

/// etchd's own digest of all replicated state: the key space's hash, then leases and members.
fn digest(hash_kv: u32, view: &View) -> u32 {
    let mut digest = crc32c::crc32c_append(hash_kv, b"lease");
    for lease in view.leases.iter() {
        digest = crc32c::crc32c_append(digest, &lease.id.to_be_bytes());
        digest = crc32c::crc32c_append(digest, &lease.ttl.to_be_bytes());
    }
    for member in view.members.iter() {
        digest = crc32c::crc32c_append(digest, &member.id.to_be_bytes());
        digest = crc32c::crc32c_append(digest, member.name.as_bytes());
    }
    digest
}

/// Starts a snapshot download once the connection may have another long response, and pins its compact revision.
/// Its parts are produced after short responses have been sent.
pub(crate) fn snapshot(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let EmptyRequest = decode(request.message).map_err(Status::undecodable_message)?;
    let mut admitted = request.admit(RequiredAccess::Nothing)?;
    if !admitted.connection.may_start_long_response(1) {
        return Ok(admitted.wait_for_turn());
    }
    let origin = (admitted.origin.connection, admitted.origin.stream);
    let version = storage_version(&admitted);
    let read = SnapshotRead::new(admitted.view, version, origin, &mut admitted.context.calls.snapshot_pins);
    let call = admitted.open_charged_call(CallState::Snapshot(Box::new(read)));
    admitted.context.calls.queue_for_slice(call);
    Ok(admitted.finish_handling())
}

/// Runs a slice of a snapshot download, or waits while the stream is full. The checksum is the last message.
pub(crate) fn read_snapshot(
    to: &mut Responder<'_>,
    read: &mut SnapshotRead,
    work: &mut WorkBudget,
) -> SliceOutcome {
    let is_waiting = to.connection.session.stream_space(to.origin.stream) == 0;
    read.waiting_since = is_waiting.then(|| read.waiting_since.unwrap_or(to.context.now));
    if is_waiting {
        return to.wait_for_space();
    }
    match read.step(&to.view.kv, work) {
        SnapshotPart::More => {}
        SnapshotPart::Blob { blob, remaining_bytes } => send_blob(to, &read.version, blob, remaining_bytes),
        SnapshotPart::Checksum(checksum) => {
            send_blob(to, &read.version, checksum, 0);
            to.end(&Status::OK);
            return SliceOutcome::Done;
        }
    }
    SliceOutcome::More
}

/// Sends one Snapshot response without copying `blob`. `remaining_bytes` of the database file follow it.
fn send_blob(to: &mut Responder<'_>, version: &str, blob: Vec<u8>, remaining_bytes: u64) {
    let (before, after) = SnapshotResponse { remaining_bytes, blob: &blob, version }.around_blob();
    to.context.recorder.note_response(&to.origin, 1, before.len() + blob.len() + after.len());
    let pieces = [before, blob, after].into_iter().map(ResponsePiece::from).collect();
    to.connection.session.send_message_pieces(to.origin.stream, pieces);
}

pub(crate) fn defragment(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let EmptyRequest = decode_request(request.message)?;
    Ok(request
        .admit(RequiredAccess::Nothing)?
        .send_request(SequencerRequest::Defragment, CallState::Requested))
}

pub(crate) fn move_leader(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let MoveLeaderRequest { target_id } = decode_request(request.message)?;
    Ok(request
        .admit(RequiredAccess::Propose)?
        .send_request(SequencerRequest::MoveLeader(MemberId(target_id)), CallState::Requested))
}
