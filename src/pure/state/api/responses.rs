//! Encodes responses as protobuf.
//!
//! Owns: nothing. It turns results and stored records into response messages; those with records are lists
//! of pieces.
//! Always true: the bytes are those that Go's runtime writes: fields in ascending order, no fields that are
//! zero, and each `KeyValue` exactly as it is stored. The length of a message is known before its first byte
//! is sent.
//! Not here: the gRPC frame around a message, the choice of the revision in a header, and watch responses
//! (`watch`, which shares encoded events between watchers).
//!
//! etcd does not fill all headers alike. Most have all four numbers. Responses inside a Txn have only the
//! revision, and a nested Txn's own header is empty. The header of MemberList has no revision, and the
//! response of Defragment has no header.

mod auth;
mod long_txn;
mod pieces;
mod snapshot;
mod txn;
mod unsent;

use std::fmt;

use bytes::Bytes;

use super::codec::{Encode, WriteField};
use super::requests::LeaderKey;
use etchd_consensus::cluster::Member;
use etchd_protocol::wire::protobuf as pb;
use etchd_stdx::limits::response::RECORD_COPIED_BYTES_MAX;
use etchd_stdx::types::{LeaseId, Revision};
use etchd_store::mvcc;

pub use auth::{AuthOutcome, AuthResponse};
pub use long_txn::{LongList, LongTxn};
pub use pieces::{BodyBuilder, BodyPiece};
pub use snapshot::SnapshotResponse;
pub use txn::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseOp, TxnResponse, ValueInclusion,
    encode_range_stream_chunk,
};
pub use unsent::{RequiredRecords, UnsentPieces};

/// The interface that responses need from a stored version of a key.
pub trait StoredKv: Clone {
    /// The encoded `mvccpb.KeyValue`. For a tombstone, it has only the key and the mod_revision.
    fn kv_bytes(&self) -> &[u8];
    /// The length of `kv_bytes`, without reading the record.
    fn kv_len(&self) -> usize {
        self.kv_bytes().len()
    }
    /// This key version as a store record, whose bytes may be in a file. `None` for types that are not from the store.
    fn record(&self) -> Option<&mvcc::RecordRef> {
        None
    }
    /// True if a response copies `kv_bytes`. Long records, and those that must first be read from a file, are
    /// referenced instead.
    #[inline]
    fn is_copied(&self) -> bool {
        self.kv_len() <= RECORD_COPIED_BYTES_MAX && !self.record().is_some_and(mvcc::RecordRef::is_unread)
    }
    /// True if this version deletes the key.
    #[allow(dead_code, reason = "tests tell deletes by it")]
    fn is_tombstone(&self) -> bool;
    /// The encoded `KeyValue` without its value field, as two slices: the bytes before and after that field.
    fn without_value(&self) -> [&[u8]; 2];
}

impl StoredKv for mvcc::RecordRef {
    fn kv_bytes(&self) -> &[u8] {
        mvcc::RecordRef::kv_bytes(self)
    }

    #[inline]
    fn kv_len(&self) -> usize {
        mvcc::RecordRef::kv_len(self)
    }

    #[inline]
    fn record(&self) -> Option<&mvcc::RecordRef> {
        Some(self)
    }

    fn is_tombstone(&self) -> bool {
        mvcc::RecordRef::is_tombstone(self)
    }

    #[inline]
    fn without_value(&self) -> [&[u8]; 2] {
        mvcc::RecordRef::without_value(self)
    }
}

/// Implements `Encode` for messages, from the numbers and names of their fields in ascending order.
macro_rules! responses {
    ($($type:ident $(<$life:lifetime>)? { $($number:literal $field:ident)* })*) => {$(
        impl $(<$life>)? Encode for $type $(<$life>)? {
            fn encoded_len(&self) -> usize {
                0 $(+ WriteField::field_len(&self.$field, $number))*
            }
            fn encode(&self, out: &mut Vec<u8>) {
                $(WriteField::write(&self.$field, $number, out);)*
            }
        }
    )*};
}

responses! {
    ResponseHeader { 1 cluster_id 2 member_id 3 revision 4 raft_term }
    HeaderOnly { 1 header }
    LeaseGrantResponse { 1 header 2 id 3 ttl }
    LeaseKeepAliveResponse { 1 header 2 id 3 ttl }
    LeaseTimeToLiveResponse<'a> { 1 header 2 id 3 ttl 4 granted_ttl 5 keys }
    LeaseLeasesResponse<'a> { 1 header 2 leases }
    MemberListResponse<'a> { 1 header 2 members }
    MemberAddResponse<'a> { 1 header 2 member 3 members }
    Member { 1 id 2 name 3 peer_urls 4 client_urls 5 is_learner }
    AlarmMember { 1 member_id 2 alarm }
    AlarmResponse<'a> { 1 header 2 alarms }
    StatusResponse {
        1 header 2 version 3 db_size 4 leader 5 raft_index 6 raft_term 7 raft_applied_index 8 errors
        9 db_size_in_use 10 is_learner 11 storage_version 12 db_size_quota 13 downgrade_info
    }
    DowngradeInfo { 1 enabled 2 target_version }
    DowngradeResponse { 1 header 2 version }
    HashKvResponse { 1 header 2 hash 3 compact_revision 4 hash_revision }
    HashResponse { 1 header 2 hash }
    HealthCheckResponse { 1 status }
    LockResponse<'a> { 1 header 2 key }
    CampaignResponse { 1 header 2 leader }
    LeaderResponse<'a> { 1 header 2 kv }
}

/// The header of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseHeader {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The id of the responding member.
    pub member_id: u64,
    /// A revision of the key space; which one depends on the request.
    pub revision: Revision,
    /// The member's current term.
    pub raft_term: u64,
}

impl ResponseHeader {
    /// The header of an operation's response inside a transaction response. It has only the revision.
    pub const fn nested(revision: Revision) -> ResponseHeader {
        ResponseHeader { cluster_id: 0, member_id: 0, revision, raft_term: 0 }
    }
}

/// A response that has only a header, such as CompactionResponse, LeaseRevokeResponse and UnlockResponse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeaderOnly {
    /// The header.
    pub header: ResponseHeader,
}

/// The response to LeaseGrant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct LeaseGrantResponse {
    pub header: ResponseHeader,
    pub id: LeaseId,
    /// The granted TTL in seconds, which may be more than the client requested.
    pub ttl: i64,
}

/// The response to one request of LeaseKeepAlive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct LeaseKeepAliveResponse {
    pub header: ResponseHeader,
    pub id: LeaseId,
    /// Remaining seconds; 0 if there is no such lease.
    pub ttl: i64,
}

/// The response to LeaseTimeToLive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct LeaseTimeToLiveResponse<'a> {
    pub header: ResponseHeader,
    pub id: LeaseId,
    /// Remaining seconds; -1 if there is no such lease.
    pub ttl: i64,
    pub granted_ttl: i64,
    pub keys: &'a [Bytes],
}

/// The response to LeaseLeases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct LeaseLeasesResponse<'a> {
    pub header: ResponseHeader,
    pub leases: LeaseIds<'a>,
}

/// Lease ids that are encoded as messages LeaseStatus.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseIds<'a>(pub &'a [LeaseId]);

/// The response to MemberList, whose header has no revision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct MemberListResponse<'a> {
    pub header: ResponseHeader,
    /// All members, in ascending order of their ids.
    pub members: &'a [Member],
}

/// The response to MemberAdd.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct MemberAddResponse<'a> {
    pub header: ResponseHeader,
    pub member: Member,
    /// All members, in ascending order of their ids.
    pub members: &'a [Member],
}

/// An active alarm of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct AlarmMember {
    pub member_id: u64,
    /// The kind of alarm as its number on the wire: NONE 0, NOSPACE 1, CORRUPT 2.
    pub alarm: i32,
}

impl AlarmMember {
    /// etcd's name for the kind of alarm.
    pub fn kind(&self) -> &'static str {
        match self.alarm {
            1 => "NOSPACE",
            2 => "CORRUPT",
            _ => "NONE",
        }
    }
}

impl fmt::Display for AlarmMember {
    /// Prints the alarm as Go prints the message, without fields that are zero. The response to Status
    /// contains this text.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.member_id != 0 {
            write!(formatter, "memberID:{} ", self.member_id)?;
        }
        match self.alarm {
            1 => formatter.write_str("alarm:NOSPACE"),
            2 => formatter.write_str("alarm:CORRUPT"),
            other => write!(formatter, "alarm:{other}"),
        }
    }
}

/// The response to Alarm.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct AlarmResponse<'a> {
    pub header: ResponseHeader,
    pub alarms: &'a [AlarmMember],
}

/// The response to Status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct StatusResponse {
    pub header: ResponseHeader,
    pub version: String,
    pub db_size: i64,
    /// The leader's id; 0 if the member knows none.
    pub leader: u64,
    /// The committed index.
    pub raft_index: u64,
    pub raft_term: u64,
    pub raft_applied_index: u64,
    /// `etcdserver: no leader` if the member knows none, then the alarms.
    pub errors: Vec<String>,
    pub db_size_in_use: i64,
    pub is_learner: bool,
    pub storage_version: String,
    pub db_size_quota: i64,
    /// State of a downgrade. etcd always sends this field.
    pub downgrade_info: DowngradeInfo,
}

/// State of a downgrade of the cluster, a part of the response to Status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct DowngradeInfo {
    pub enabled: bool,
    pub target_version: String,
}

/// The response to Downgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct DowngradeResponse {
    pub header: ResponseHeader,
    /// The cluster's version as `major.minor`.
    pub version: String,
}

/// The response to HashKV.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct HashKvResponse {
    pub header: ResponseHeader,
    pub hash: u32,
    /// The revision of the last compaction; -1 if there was none.
    pub compact_revision: Revision,
    pub hash_revision: Revision,
}

/// The response to Hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct HashResponse {
    pub header: ResponseHeader,
    pub hash: u32,
}

/// The response to Defragment and to MoveLeader. It has no header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EmptyResponse;

impl Encode for EmptyResponse {
    fn encoded_len(&self) -> usize {
        0
    }
    fn encode(&self, _: &mut Vec<u8>) {}
}

/// The response of the health service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthCheckResponse {
    /// The state of the requested service.
    pub status: ServingStatus,
}

/// The response to Lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct LockResponse<'a> {
    pub header: ResponseHeader,
    /// The key through which the client holds the lock.
    pub key: &'a [u8],
}

/// The response to Campaign.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct CampaignResponse {
    pub header: ResponseHeader,
    pub leader: Option<LeaderKey>,
}

/// The response to Leader, and each message of Observe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct LeaderResponse<'a> {
    pub header: ResponseHeader,
    pub kv: EncodedKeyValue<'a>,
}

/// A `mvccpb.KeyValue` as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodedKeyValue<'a>(pub &'a [u8]);

impl WriteField for EncodedKeyValue<'_> {
    fn field_len(&self, number: u32) -> usize {
        pb::message_field_len(number, self.0.len())
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        pb::put_message_head(out, number, self.0.len());
        out.extend_from_slice(self.0);
    }
}

/// The states of all services, by their names. There is only the whole server, whose name is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealthListResponse {
    /// The state of the whole server.
    pub server: ServingStatus,
}

impl HealthListResponse {
    /// The size of the map's only entry. Go writes an entry's key even if it is empty.
    fn entry_len(&self) -> usize {
        let state = HealthCheckResponse { status: self.server };
        pb::message_field_len(1, 0) + pb::message_field_len(2, state.encoded_len())
    }
}

impl Encode for HealthListResponse {
    fn encoded_len(&self) -> usize {
        pb::message_field_len(1, self.entry_len())
    }
    fn encode(&self, out: &mut Vec<u8>) {
        pb::put_message_head(out, 1, self.entry_len());
        pb::put_message_head(out, 1, 0);
        super::codec::put_message(out, 2, &HealthCheckResponse { status: self.server });
    }
}

/// The state of a service in grpc.health.v1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are gRPC's own")]
#[allow(dead_code, reason = "the protocol's values are complete")]
pub enum ServingStatus {
    #[default]
    Unknown = 0,
    Serving = 1,
    NotServing = 2,
    /// Only the Watch RPC returns this state.
    ServiceUnknown = 3,
}

impl WriteField for ServingStatus {
    fn field_len(&self, number: u32) -> usize {
        pb::uint_field_len(number, *self as u64)
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        pb::put_uint_field(out, number, *self as u64);
    }
}

impl WriteField for u32 {
    fn field_len(&self, number: u32) -> usize {
        pb::uint_field_len(number, u64::from(*self))
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        pb::put_uint_field(out, number, u64::from(*self));
    }
}

impl WriteField for &[u8] {
    fn field_len(&self, number: u32) -> usize {
        pb::bytes_field_len(number, self.len())
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        pb::put_bytes_field(out, number, self);
    }
}

impl WriteField for &str {
    fn field_len(&self, number: u32) -> usize {
        pb::bytes_field_len(number, self.len())
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        pb::put_bytes_field(out, number, self.as_bytes());
    }
}

/// Repeated bytes. Empty ones are written, too.
impl WriteField for &[Bytes] {
    fn field_len(&self, number: u32) -> usize {
        self.iter().map(|bytes| pb::message_field_len(number, bytes.len())).sum()
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        for bytes in *self {
            pb::put_message_head(out, number, bytes.len());
            out.extend_from_slice(bytes);
        }
    }
}

impl WriteField for LeaseIds<'_> {
    fn field_len(&self, number: u32) -> usize {
        self.0.iter().map(|id| pb::message_field_len(number, pb::int_field_len(1, *id))).sum()
    }
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        for id in self.0 {
            pb::put_message_head(out, number, pb::int_field_len(1, *id));
            pb::put_int_field(out, 1, *id);
        }
    }
}

/// Nested messages are written even if they are empty, because in Go the pointer to them is set.
macro_rules! nested {
    ($($type:ty)*) => {$(
        impl WriteField for $type {
            fn field_len(&self, number: u32) -> usize {
                pb::message_field_len(number, self.encoded_len())
            }
            fn write(&self, number: u32, out: &mut Vec<u8>) {
                super::codec::put_message(out, number, self);
            }
        }
        impl WriteField for &[$type] {
            fn field_len(&self, number: u32) -> usize {
                self.iter().map(|one| one.field_len(number)).sum()
            }
            fn write(&self, number: u32, out: &mut Vec<u8>) {
                self.iter().for_each(|one| one.write(number, out));
            }
        }
    )*};
}

nested! { DowngradeInfo Member AlarmMember }

impl WriteField for ResponseHeader {
    fn field_len(&self, number: u32) -> usize {
        pb::message_field_len(number, self.encoded_len())
    }

    #[inline]
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        // Four varints always have a one-byte length, so it is patched in afterwards instead of measured.
        pb::put_message_head(out, number, 0);
        let start = out.len();
        self.encode(out);
        out[start - 1] = (out.len() - start) as u8;
    }
}

#[cfg(test)]
mod tests;
