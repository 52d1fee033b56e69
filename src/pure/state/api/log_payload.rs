//! The payload of an entry in the Raft log, etcd's `InternalRaftRequest`.
//!
//! Owns: nothing. It encodes requests, raw or typed, as payloads, and decodes payloads to operations.
//! Always true: a payload has exactly the bytes that etcd writes for the same request, so that every member
//! of a mixed cluster can decode it. Decoding is strict, because a member that guesses a meaning diverges
//! from the others.
//! Not here: order and terms of entries, and what an operation does (`apply`).

use std::fmt;

use bytes::Bytes;

use super::canonical::{self, MessageShape};
use super::codec::{
    ClusterVersionSet, Decode, DecodeSource, Encode, LeaseCheckpoints, LeaseCheckpointsRef, decode_from,
    put_message,
};
use super::requests::*;
use super::status::{self, Status};
use etchd_protocol::wire::protobuf::{
    self as pb, DecodeError, FieldReader, FieldValue, NestingDepth, ProtoField,
};
use etchd_stdx::types::LeaseId;

/// The header of an entry: who proposed it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryHeader<'a> {
    /// The request's id, unique per proposer ([`RequestIds`]).
    pub id: u64,
    /// Name of the authorized user, empty without authentication.
    pub username: &'a str,
    /// The revision of users and roles on which the authorization is based.
    pub auth_revision: u64,
}

/// Field numbers of InternalRaftRequest.
mod field {
    pub(crate) const OLD_ID: u32 = 1;
    pub(crate) const RANGE: u32 = 3;
    pub(crate) const PUT: u32 = 4;
    pub(crate) const DELETE_RANGE: u32 = 5;
    pub(crate) const TXN: u32 = 6;
    pub(crate) const COMPACTION: u32 = 7;
    pub(crate) const LEASE_GRANT: u32 = 8;
    pub(crate) const LEASE_REVOKE: u32 = 9;
    pub(crate) const ALARM: u32 = 10;
    pub(crate) const LEASE_CHECKPOINT: u32 = 11;
    pub(crate) const HEADER: u32 = 100;
    pub(crate) const AUTH_ENABLE: u32 = 1000;
    pub(crate) const AUTH_DISABLE: u32 = 1011;
    pub(crate) const AUTHENTICATE: u32 = 1012;
    pub(crate) const AUTH_STATUS: u32 = 1013;
    pub(crate) const AUTH_USER_ADD: u32 = 1100;
    pub(crate) const AUTH_USER_DELETE: u32 = 1101;
    pub(crate) const AUTH_USER_GET: u32 = 1102;
    pub(crate) const AUTH_USER_CHANGE_PASSWORD: u32 = 1103;
    pub(crate) const AUTH_USER_GRANT_ROLE: u32 = 1104;
    pub(crate) const AUTH_USER_REVOKE_ROLE: u32 = 1105;
    pub(crate) const AUTH_USER_LIST: u32 = 1106;
    pub(crate) const AUTH_ROLE_LIST: u32 = 1107;
    pub(crate) const AUTH_ROLE_ADD: u32 = 1200;
    pub(crate) const AUTH_ROLE_DELETE: u32 = 1201;
    pub(crate) const AUTH_ROLE_GET: u32 = 1202;
    pub(crate) const AUTH_ROLE_GRANT_PERMISSION: u32 = 1203;
    pub(crate) const AUTH_ROLE_REVOKE_PERMISSION: u32 = 1204;
    pub(crate) const CLUSTER_VERSION_SET: u32 = 1300;
    pub(crate) const CLUSTER_MEMBER_ATTR_SET: u32 = 1301;
    pub(crate) const DOWNGRADE_INFO_SET: u32 = 1302;
    pub(crate) const DOWNGRADE_VERSION_TEST: u32 = 9900;

    /// All fields with their names in the schema.
    #[cfg(test)]
    pub(crate) const ALL: &[(u32, &str)] = &[
        (OLD_ID, "ID"),
        (RANGE, "range"),
        (PUT, "put"),
        (DELETE_RANGE, "delete_range"),
        (TXN, "txn"),
        (COMPACTION, "compaction"),
        (LEASE_GRANT, "lease_grant"),
        (LEASE_REVOKE, "lease_revoke"),
        (ALARM, "alarm"),
        (LEASE_CHECKPOINT, "lease_checkpoint"),
        (HEADER, "header"),
        (AUTH_ENABLE, "auth_enable"),
        (AUTH_DISABLE, "auth_disable"),
        (AUTHENTICATE, "authenticate"),
        (AUTH_STATUS, "auth_status"),
        (AUTH_USER_ADD, "auth_user_add"),
        (AUTH_USER_DELETE, "auth_user_delete"),
        (AUTH_USER_GET, "auth_user_get"),
        (AUTH_USER_CHANGE_PASSWORD, "auth_user_change_password"),
        (AUTH_USER_GRANT_ROLE, "auth_user_grant_role"),
        (AUTH_USER_REVOKE_ROLE, "auth_user_revoke_role"),
        (AUTH_USER_LIST, "auth_user_list"),
        (AUTH_ROLE_LIST, "auth_role_list"),
        (AUTH_ROLE_ADD, "auth_role_add"),
        (AUTH_ROLE_DELETE, "auth_role_delete"),
        (AUTH_ROLE_GET, "auth_role_get"),
        (AUTH_ROLE_GRANT_PERMISSION, "auth_role_grant_permission"),
        (AUTH_ROLE_REVOKE_PERMISSION, "auth_role_revoke_permission"),
        (CLUSTER_VERSION_SET, "cluster_version_set"),
        (CLUSTER_MEMBER_ATTR_SET, "cluster_member_attr_set"),
        (DOWNGRADE_INFO_SET, "downgrade_info_set"),
        (DOWNGRADE_VERSION_TEST, "downgrade_version_test"),
    ];
}

/// A client's request that goes into the log with the bytes that the client sent, if these are canonical.
pub trait LoggedRequest: Encode {
    /// The request's field number in InternalRaftRequest.
    const FIELD: u32;
    /// The shape of its canonical encoding.
    fn shape() -> &'static MessageShape;
}

macro_rules! logged {
    ($($type:ty, $field:ident;)*) => {$(
        impl LoggedRequest for $type {
            const FIELD: u32 = field::$field;
            fn shape() -> &'static MessageShape {
                &canonical::$field
            }
        }
    )*};
}

logged! {
    RangeRequest, RANGE;
    PutRequest, PUT;
    PutView<'_>, PUT;
    DeleteRangeRequest, DELETE_RANGE;
    TxnRequest, TXN;
    CompactionRequest, COMPACTION;
    LeaseGrantRequest, LEASE_GRANT;
    LeaseRevokeRequest, LEASE_REVOKE;
    AlarmRequest, ALARM;
}

impl Encode for EntryHeader<'_> {
    #[inline]
    fn encoded_len(&self) -> usize {
        pb::uint_field_len(1, self.id)
            + pb::bytes_field_len(2, self.username.len())
            + pb::uint_field_len(3, self.auth_revision)
    }

    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        pb::put_uint_field(out, 1, self.id);
        pb::put_bytes_field(out, 2, self.username.as_bytes());
        pb::put_uint_field(out, 3, self.auth_revision);
    }
}

impl<'a> EntryHeader<'a> {
    /// Reads the fields of a message and overwrites those that are already set.
    #[inline]
    fn merge(&mut self, message: &'a [u8]) -> Result<(), DecodeError> {
        let mut reader = FieldReader::new(message);
        while let Some(ProtoField { number, value }) = reader.next()? {
            match (number, value) {
                (1, FieldValue::Varint(id)) => self.id = id,
                (2, FieldValue::Bytes(name)) => self.username = pb::text(name)?,
                (3, FieldValue::Varint(revision)) => self.auth_revision = revision,
                _ => {}
            }
        }
        Ok(())
    }
}

/// Encodes the payload of a typed request.
pub fn encode_typed<M: LoggedRequest>(header: &EntryHeader<'_>, request: &M) -> Vec<u8> {
    encode_with_header(header, M::FIELD, request.encoded_len(), |out| request.encode(out))
}

/// Encodes the payload of a client's request. The client's own bytes are copied if they are canonical;
/// otherwise the request is encoded again. Both ways give the same payload for the same request.
pub fn encode_raw<M: LoggedRequest>(header: &EntryHeader<'_>, raw: &[u8], request: &M) -> Vec<u8> {
    if canonical::is_canonical(M::shape(), raw) {
        encode_with_header(header, M::FIELD, raw.len(), |out| out.extend_from_slice(raw))
    } else {
        encode_typed(header, request)
    }
}

/// Encodes the payload of a put directly from the client's message, with one allocation and one copy. A put
/// has no nested messages, so encoding it from its view needs no check and costs no more than copying it.
#[inline]
pub fn encode_put(header: &EntryHeader<'_>, put: &PutView<'_>) -> Vec<u8> {
    encode_typed(header, put)
}

/// True if the payload is a put, a delete or a transaction.
pub fn changes_only_keys(payload: &[u8]) -> bool {
    let (mut reader, mut has_operation) = (FieldReader::new(payload), false);
    loop {
        match reader.next().map(|found| found.map(|found| found.number)) {
            Ok(Some(field::PUT | field::DELETE_RANGE | field::TXN)) => has_operation = true,
            Ok(Some(field::HEADER)) => {}
            Ok(None) => return has_operation,
            Ok(Some(_)) | Err(_) => return false,
        }
    }
}

/// Encodes the payload of any operation.
pub fn encode(request: &InternalRequest) -> Vec<u8> {
    let header =
        &EntryHeader { id: request.id, username: &request.username, auth_revision: request.auth_revision };
    match &request.operation {
        LogOperation::Range(range) => encode_typed(header, range),
        LogOperation::Put(put) => encode_typed(header, put),
        LogOperation::DeleteRange(delete) => encode_typed(header, delete),
        LogOperation::Txn(txn) => encode_typed(header, txn),
        LogOperation::Compaction(compaction) => encode_typed(header, compaction),
        LogOperation::LeaseGrant(grant) => encode_typed(header, grant),
        LogOperation::LeaseRevoke(revoke) => encode_typed(header, revoke),
        LogOperation::Alarm(alarm) => encode_typed(header, alarm),
        LogOperation::LeaseCheckpoint(checkpoints) => {
            let request = LeaseCheckpointsRef(checkpoints);
            encode_with_header(header, field::LEASE_CHECKPOINT, request.encoded_len(), |out| {
                request.encode(out)
            })
        }
        LogOperation::ClusterVersionSet(version) => {
            let request = ClusterVersionSet { ver: version.clone() };
            encode_with_header(header, field::CLUSTER_VERSION_SET, request.encoded_len(), |out| {
                request.encode(out)
            })
        }
        LogOperation::ClusterMemberAttrSet(attributes) => {
            let length = attributes.encoded_len();
            encode_with_header(header, field::CLUSTER_MEMBER_ATTR_SET, length, |out| attributes.encode(out))
        }
        LogOperation::DowngradeInfoSet(request) => {
            encode_with_header(header, field::DOWNGRADE_INFO_SET, request.encoded_len(), |out| {
                request.encode(out)
            })
        }
        LogOperation::DowngradeVersionTest => {
            encode_with_header(header, field::DOWNGRADE_VERSION_TEST, 0, |_| {})
        }
        LogOperation::Auth(operation) => encode_auth(header, operation),
    }
}

/// Encodes an operation of the Auth service. Only password hashes enter the log, never passwords.
fn encode_auth(header: &EntryHeader<'_>, operation: &AuthOperation) -> Vec<u8> {
    /// Encodes a payload with `request` in the field `number`.
    fn encode_field(header: &EntryHeader<'_>, number: u32, request: &impl Encode) -> Vec<u8> {
        encode_with_header(header, number, request.encoded_len(), |out| request.encode(out))
    }
    let password = Secret::default();
    match operation {
        AuthOperation::Enable => encode_field(header, field::AUTH_ENABLE, &EmptyRequest),
        AuthOperation::Disable => encode_field(header, field::AUTH_DISABLE, &EmptyRequest),
        AuthOperation::Status => encode_field(header, field::AUTH_STATUS, &EmptyRequest),
        AuthOperation::UserList => encode_field(header, field::AUTH_USER_LIST, &EmptyRequest),
        AuthOperation::RoleList => encode_field(header, field::AUTH_ROLE_LIST, &EmptyRequest),
        AuthOperation::Authenticate(request) => {
            let request = InternalAuthenticateRequest { password, ..request.clone() };
            encode_field(header, field::AUTHENTICATE, &request)
        }
        AuthOperation::UserAdd(request) => {
            let request = AuthUserAddRequest { password, ..request.clone() };
            encode_field(header, field::AUTH_USER_ADD, &request)
        }
        AuthOperation::UserChangePassword(request) => {
            let request = AuthUserChangePasswordRequest { password, ..request.clone() };
            encode_field(header, field::AUTH_USER_CHANGE_PASSWORD, &request)
        }
        AuthOperation::UserGet(request) => encode_field(header, field::AUTH_USER_GET, request),
        AuthOperation::UserDelete(request) => encode_field(header, field::AUTH_USER_DELETE, request),
        AuthOperation::UserGrantRole(request) => encode_field(header, field::AUTH_USER_GRANT_ROLE, request),
        AuthOperation::UserRevokeRole(request) => encode_field(header, field::AUTH_USER_REVOKE_ROLE, request),
        AuthOperation::RoleAdd(request) => encode_field(header, field::AUTH_ROLE_ADD, request),
        AuthOperation::RoleGet(request) => encode_field(header, field::AUTH_ROLE_GET, request),
        AuthOperation::RoleDelete(request) => encode_field(header, field::AUTH_ROLE_DELETE, request),
        AuthOperation::RoleGrantPermission(request) => {
            encode_field(header, field::AUTH_ROLE_GRANT_PERMISSION, request)
        }
        AuthOperation::RoleRevokePermission(request) => {
            encode_field(header, field::AUTH_ROLE_REVOKE_PERMISSION, request)
        }
    }
}

/// Builds a payload from the header and the field `number`, in ascending order of their numbers. `request`
/// appends the field's `length` bytes.
#[inline]
fn encode_with_header(
    header: &EntryHeader<'_>,
    number: u32,
    length: usize,
    request: impl FnOnce(&mut Vec<u8>),
) -> Vec<u8> {
    let total =
        pb::message_field_len(number, length) + pb::message_field_len(field::HEADER, header.encoded_len());
    let mut out = Vec::with_capacity(total);
    if number > field::HEADER {
        put_message(&mut out, field::HEADER, header);
    }
    pb::put_message_head(&mut out, number, length);
    request(&mut out);
    if number < field::HEADER {
        put_message(&mut out, field::HEADER, header);
    }
    debug_assert_eq!(out.len(), total, "lengths are measured as they are written");
    out
}

/// Rejects a payload that is larger than `--max-request-bytes`.
///
/// # Errors
/// RequestTooLarge if it is too large.
pub fn check_size(payload_bytes: usize, max_request_bytes: usize) -> Result<(), Status> {
    if payload_bytes > max_request_bytes { Err(status::REQUEST_TOO_LARGE) } else { Ok(()) }
}

/// Why a payload cannot be applied. The member has to stop then, because other members may have applied it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadError {
    /// The payload is not an InternalRaftRequest.
    Undecodable(DecodeError),
    /// The payload has no operation.
    NoOperation,
    /// The payload has more than one operation.
    SeveralOperations,
    /// The payload has an operation that this version does not know, with this field number.
    Unsupported(u32),
    /// The payload has neither a header nor an id in the field of older versions.
    NoId,
}

impl fmt::Display for PayloadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PayloadError::Undecodable(error) => write!(f, "{error}"),
            PayloadError::NoOperation => f.write_str("no operation"),
            PayloadError::SeveralOperations => f.write_str("several operations"),
            PayloadError::Unsupported(number) => write!(f, "unsupported operation, field {number}"),
            PayloadError::NoId => f.write_str("no request id"),
        }
    }
}

impl std::error::Error for PayloadError {}

impl From<DecodeError> for PayloadError {
    fn from(error: DecodeError) -> PayloadError {
        PayloadError::Undecodable(error)
    }
}

/// The nesting limit of a payload: a request's, plus one level for the wrapper and one that a later etcd may add.
const DEPTH: NestingDepth = NestingDepth::REQUEST.plus(2);

/// Decodes a payload. Byte fields of the result share its buffer.
///
/// # Errors
/// Any error is fatal to the member; see [`PayloadError`].
pub fn decode(payload: &Bytes) -> Result<InternalRequest, PayloadError> {
    let from = DecodeSource::whole(payload, DEPTH);
    let mut reader = from.reader();
    let mut old_id = 0;
    let mut header: Option<EntryHeader<'_>> = None;
    let mut operation: Option<(u32, LogOperation)> = None;
    let mut unsupported = None;
    while let Some(ProtoField { number, value }) = reader.next()? {
        match (number, value) {
            (field::OLD_ID, FieldValue::Varint(id)) => old_id = id,
            (field::HEADER, FieldValue::Bytes(message)) => {
                header.get_or_insert_default().merge(message)?;
            }
            (number, FieldValue::Bytes(message)) => {
                let earlier = match operation.take() {
                    Some((same, earlier)) if same == number => Some(earlier),
                    Some(_) if is_operation(number) => return Err(PayloadError::SeveralOperations),
                    other => {
                        operation = other;
                        None
                    }
                };
                match merge_operation(number, earlier, from.nested(message)?)? {
                    Some(merged) => operation = Some((number, merged)),
                    None => unsupported = Some(number),
                }
            }
            _ => {}
        }
    }
    // An id in the field of older versions overrides that of the header.
    let header = match (header, old_id) {
        (Some(header), 0) => header,
        (None, 0) => return Err(PayloadError::NoId),
        (header, id) => EntryHeader { id, ..header.unwrap_or_default() },
    };
    match (operation, unsupported) {
        (Some((_, operation)), None) => Ok(InternalRequest {
            id: header.id,
            username: header.username.to_owned(),
            auth_revision: header.auth_revision,
            operation,
        }),
        (_, Some(number)) => Err(PayloadError::Unsupported(number)),
        (None, None) => Err(PayloadError::NoOperation),
    }
}

/// True if this field number of InternalRaftRequest holds an operation, and not the id or the header.
fn is_operation(number: u32) -> bool {
    !matches!(number, field::OLD_ID | field::HEADER)
}

/// Decodes the operation in a field and merges it into `earlier`, which came from the same field. `None`
/// means that the field holds no operation that this version knows.
fn merge_operation(
    number: u32,
    earlier: Option<LogOperation>,
    from: DecodeSource<'_>,
) -> Result<Option<LogOperation>, DecodeError> {
    macro_rules! merge {
        ($variant:ident) => {{
            let mut request = match earlier {
                Some(LogOperation::$variant(request)) => request,
                _ => Default::default(),
            };
            Decode::merge(&mut request, from)?;
            LogOperation::$variant(request)
        }};
    }
    Ok(Some(match number {
        field::RANGE => merge!(Range),
        field::PUT => merge!(Put),
        field::DELETE_RANGE => merge!(DeleteRange),
        field::TXN => merge!(Txn),
        field::COMPACTION => merge!(Compaction),
        field::LEASE_GRANT => merge!(LeaseGrant),
        field::LEASE_REVOKE => merge!(LeaseRevoke),
        field::ALARM => merge!(Alarm),
        field::CLUSTER_MEMBER_ATTR_SET => merge!(ClusterMemberAttrSet),
        field::DOWNGRADE_INFO_SET => merge!(DowngradeInfoSet),
        field::DOWNGRADE_VERSION_TEST => LogOperation::DowngradeVersionTest,
        field::LEASE_CHECKPOINT => {
            let mut all = match earlier {
                Some(LogOperation::LeaseCheckpoint(checkpoints)) => LeaseCheckpoints(checkpoints),
                _ => LeaseCheckpoints::default(),
            };
            all.merge(from)?;
            LogOperation::LeaseCheckpoint(all.0)
        }
        field::CLUSTER_VERSION_SET => {
            let mut request: ClusterVersionSet = decode_from(from)?;
            if let (true, Some(LogOperation::ClusterVersionSet(earlier))) = (request.ver.is_empty(), earlier)
            {
                request.ver = earlier;
            }
            LogOperation::ClusterVersionSet(request.ver)
        }
        number => {
            let earlier = match earlier {
                Some(LogOperation::Auth(earlier)) => Some(earlier),
                _ => None,
            };
            return Ok(merge_auth(number, earlier, from)?.map(LogOperation::Auth));
        }
    }))
}

/// Like [`merge_operation`], for operations of the Auth service.
fn merge_auth(
    number: u32,
    earlier: Option<AuthOperation>,
    from: DecodeSource<'_>,
) -> Result<Option<AuthOperation>, DecodeError> {
    macro_rules! merge {
        ($variant:ident) => {{
            let mut request = match earlier {
                Some(AuthOperation::$variant(request)) => request,
                _ => Default::default(),
            };
            Decode::merge(&mut request, from)?;
            AuthOperation::$variant(request)
        }};
    }
    let empty = |operation| decode_from::<EmptyRequest>(from).map(|_| operation);
    Ok(Some(match number {
        field::AUTH_ENABLE => empty(AuthOperation::Enable)?,
        field::AUTH_DISABLE => empty(AuthOperation::Disable)?,
        field::AUTH_STATUS => empty(AuthOperation::Status)?,
        field::AUTH_USER_LIST => empty(AuthOperation::UserList)?,
        field::AUTH_ROLE_LIST => empty(AuthOperation::RoleList)?,
        field::AUTHENTICATE => merge!(Authenticate),
        field::AUTH_USER_ADD => merge!(UserAdd),
        field::AUTH_USER_DELETE => merge!(UserDelete),
        field::AUTH_USER_GET => merge!(UserGet),
        field::AUTH_USER_CHANGE_PASSWORD => merge!(UserChangePassword),
        field::AUTH_USER_GRANT_ROLE => merge!(UserGrantRole),
        field::AUTH_USER_REVOKE_ROLE => merge!(UserRevokeRole),
        field::AUTH_ROLE_ADD => merge!(RoleAdd),
        field::AUTH_ROLE_DELETE => merge!(RoleDelete),
        field::AUTH_ROLE_GET => merge!(RoleGet),
        field::AUTH_ROLE_GRANT_PERMISSION => merge!(RoleGrantPermission),
        field::AUTH_ROLE_REVOKE_PERMISSION => merge!(RoleRevokePermission),
        _ => return Ok(None),
    }))
}

/// Decodes a payload that consists of just a put and its header, without allocation. This is the fast path of
/// apply. On `None`, the caller must fall back to [`decode`].
#[inline]
pub fn decode_put(payload: &[u8]) -> Option<(EntryHeader<'_>, PutView<'_>)> {
    let mut reader = FieldReader::new(payload);
    let ProtoField { number: field::PUT, value: FieldValue::Bytes(put) } = reader.next().ok()?? else {
        return None;
    };
    let ProtoField { number: field::HEADER, value: FieldValue::Bytes(message) } = reader.next().ok()?? else {
        return None;
    };
    if !reader.is_empty() {
        return None;
    }
    let mut header = EntryHeader::default();
    header.merge(message).ok()?;
    Some((header, PutView::decode(put).ok()?))
}

/// The key of a payload that seems to be a put, without decoding the rest of it. This is only good for a
/// prefetch or a log line.
#[inline]
pub fn peek_put_key(payload: &[u8]) -> Option<&[u8]> {
    pb::first_bytes(pb::first_bytes(payload, field::PUT)?, 1)
}

/// The client's message in the payload of a transaction or of a delete. The rest is not decoded.
pub fn peek_txn_or_delete(payload: &[u8]) -> Option<&[u8]> {
    pb::first_bytes(payload, field::TXN).or_else(|| pb::first_bytes(payload, field::DELETE_RANGE))
}

/// The lease that an entry revokes, if it does. Other entries are not decoded.
pub fn peek_revoked_lease(payload: &Bytes) -> Option<LeaseId> {
    pb::find_bytes(payload, field::LEASE_REVOKE)?;
    match decode(payload).ok()?.operation {
        LogOperation::LeaseRevoke(revoke) => Some(revoke.id),
        _ => None,
    }
}

/// Generates the ids of a member's proposals in the way of etcd: 16 bits of the member's id, then 40 bits of
/// the time at start in milliseconds, then a counter of 8 bits that overflows into the time. So a member does
/// not repeat its earlier ids after a restart, unless it has proposed more than 256 times per millisecond.
#[derive(Clone, Debug)]
pub struct RequestIds {
    prefix: u64,
    suffix: u64,
    step: u64,
}

impl RequestIds {
    /// Starts the id sequence of a member whose process started at `unix_ms`, in milliseconds of Unix time.
    pub fn new(member_id: u64, unix_ms: u64) -> RequestIds {
        RequestIds { prefix: member_id << 48, suffix: unix_ms << 8, step: 1 }
    }

    /// Returns generator number `index` of `count` generators whose ids never collide, for proposers that do not
    /// coordinate with each other.
    pub fn share(&self, index: usize, count: usize) -> RequestIds {
        assert!(index < count, "shares are counted from 0");
        let suffix = self.suffix.wrapping_add(index as u64) & SUFFIX_MASK;
        RequestIds { prefix: self.prefix, suffix, step: self.step * count as u64 }
    }

    /// Returns the next id. It can be 0, but not twice in a row.
    #[inline]
    #[allow(clippy::should_implement_trait, reason = "it has no end")]
    pub fn next(&mut self) -> u64 {
        self.suffix = self.suffix.wrapping_add(self.step) & SUFFIX_MASK;
        self.prefix | self.suffix
    }
}

const SUFFIX_MASK: u64 = (1 << 48) - 1;

#[cfg(test)]
pub(super) use field::ALL as FIELDS;

#[cfg(test)]
mod tests;
