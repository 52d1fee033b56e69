//! Decodes the entries of etcd's log.
//!
//! Owns: nothing.
//! Always true: entries of every release from 3.4 on are decoded to their equivalents in etchd's own log. An entry
//! with a change that etchd does not know is an error that names it, and is never skipped.
//! Not here: what an operation does (`apply`).

use std::fmt;

use crate::api::log_payload::{self, PayloadError};
use crate::api::requests::{AuthOperation, LogOperation, MemberAttributes};
use etchd_consensus::raft::{ConfChange, Entry, EntryKind};
use etchd_protocol::wire::protobuf::{FieldReader, FieldValue};
use etchd_stdx::types::LogIndex;

use etchd_consensus::cluster::context::decode_member;

/// The request in an entry.
#[derive(Clone, Debug, PartialEq)]
pub enum EntryContent {
    /// The entry changes nothing.
    Nothing,
    /// The entry changes the members of the cluster.
    Members(ConfChange),
    /// The entry changes the replicated state.
    Operation(LogOperation),
}

/// An entry that cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryError {
    /// The index of the entry.
    pub index: LogIndex,
    /// The reason why it cannot be applied.
    pub reason: EntryErrorReason,
}

/// Why an entry cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryErrorReason {
    /// It contains nothing that etcd would write.
    Undecodable,
    /// It contains a plaintext password, as etcd wrote it before 3.5. The hash that etcd computed is not in the
    /// log.
    Password,
    /// It holds a request that etchd does not know. The number is that of its field in `InternalRaftRequest`.
    Unsupported(u32),
}

impl fmt::Display for EntryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "log entry {} ", self.index.0)?;
        match self.reason {
            EntryErrorReason::Undecodable => write!(f, "cannot be decoded"),
            EntryErrorReason::Password => {
                write!(
                    f,
                    "sets a password in the etcd 3.4 format: start etcd once more, so that it applies the entry to its database"
                )
            }
            EntryErrorReason::Unsupported(field) => {
                write!(
                    f,
                    "contains a request that etchd does not support (field {field} of InternalRaftRequest)"
                )
            }
        }
    }
}

impl std::error::Error for EntryError {}

/// A request that etcd's own tests write to the log. It changes nothing.
const VERSION_TEST: u32 = 9900;

fn has_unhashed_password(operation: &LogOperation) -> bool {
    let (password, hash) = match operation {
        // A user without a password needs no hash.
        LogOperation::Auth(AuthOperation::UserAdd(request))
            if !request.options.is_some_and(|options| options.no_password) =>
        {
            (&request.password, &request.hashed_password)
        }
        LogOperation::Auth(AuthOperation::UserChangePassword(request)) => {
            (&request.password, &request.hashed_password)
        }
        _ => return false,
    };
    !password.0.is_empty() && hash.0.is_empty()
}

/// Decodes the request in an entry.
///
/// # Errors
/// Returns an error if the entry cannot be applied.
pub fn decode(entry: &Entry) -> Result<EntryContent, EntryError> {
    let error = |reason| EntryError { index: entry.index, reason };
    match entry.kind {
        EntryKind::Normal if entry.payload.is_empty() => return Ok(EntryContent::Nothing),
        EntryKind::Normal => {}
        EntryKind::ConfChange => {
            let change = ConfChange::decode(&entry.payload).ok_or(error(EntryErrorReason::Undecodable))?;
            return Ok(EntryContent::Members(change));
        }
        EntryKind::ConfChangeV2 => return Err(error(EntryErrorReason::Undecodable)),
    }
    if let Some(content) = decode_v2(&entry.payload) {
        return content.ok_or(error(EntryErrorReason::Undecodable));
    }
    match log_payload::decode(&entry.payload) {
        Ok(request) if has_unhashed_password(&request.operation) => Err(error(EntryErrorReason::Password)),
        Ok(request) => Ok(EntryContent::Operation(request.operation)),
        Err(PayloadError::Unsupported(VERSION_TEST)) => Ok(EntryContent::Nothing),
        Err(PayloadError::Unsupported(field)) => Err(error(EntryErrorReason::Unsupported(field))),
        Err(_) => Err(error(EntryErrorReason::Undecodable)),
    }
}

/// Decodes a request of the old v2 API, which releases up to 3.5 use to publish member attributes and the cluster
/// version. Returns `None` if the payload is not such a request. Returns `Some(None)` if it is one, but
/// malformed.
fn decode_v2(payload: &[u8]) -> Option<Option<EntryContent>> {
    let [method, path, value] = v2_request(payload)?;
    Some(if method == b"PUT" { decode_v2_put(path, value) } else { Some(EntryContent::Nothing) })
}

/// True if the entry sets a client's key through the v2 API. etchd drops such keys.
pub fn sets_v2_key(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal
        // The v2 store keeps the keys of clients under `/1`.
        && matches!(v2_request(&entry.payload), Some([b"PUT" | b"POST", [b'/', b'1', ..], _]))
}

/// The method, the path and the value of a v2 request, bare or wrapped. `None` if the payload has no such
/// request.
fn v2_request(payload: &[u8]) -> Option<[&[u8]; 3]> {
    match v2_fields(payload) {
        [b"", ..] => None,
        fields @ [b"PUT" | b"POST" | b"DELETE" | b"QGET" | b"SYNC" | b"GET", ..] => Some(fields),
        // In current requests, the field with this number contains a whole request of the v2 API.
        [wrapped, ..] => Some(v2_fields(wrapped)),
    }
}

/// Reads protobuf fields 2 to 4, which in a v2 request are the method, path and value. Missing fields are empty.
fn v2_fields(message: &[u8]) -> [&[u8]; 3] {
    let mut fields: [&[u8]; 3] = [b""; 3];
    let mut reader = FieldReader::new(message);
    while let Ok(Some(field)) = reader.next() {
        if let (2..=4, FieldValue::Bytes(bytes)) = (field.number, field.value) {
            fields[field.number as usize - 2] = bytes;
        }
    }
    fields
}

/// Converts a v2 PUT of member attributes or of the cluster version into the equivalent operation. Any other path gives
/// `EntryContent::Nothing`. Returns `None` if the member id or the value is malformed.
fn decode_v2_put(path: &[u8], value: &[u8]) -> Option<EntryContent> {
    if path == b"/0/version" {
        return Some(EntryContent::Operation(LogOperation::ClusterVersionSet(
            String::from_utf8(value.to_vec()).ok()?,
        )));
    }
    let id = path.strip_prefix(b"/0/members/").and_then(|rest| rest.strip_suffix(b"/attributes"));
    let Some(id) = id else { return Some(EntryContent::Nothing) };
    let id = u64::from_str_radix(std::str::from_utf8(id).ok()?, 16).ok()?;
    let member = decode_member(id, &[&serde_json::from_slice(value).ok()?])?;
    Some(EntryContent::Operation(LogOperation::ClusterMemberAttrSet(MemberAttributes {
        member_id: id,
        name: member.name,
        client_urls: member.client_urls,
    })))
}
