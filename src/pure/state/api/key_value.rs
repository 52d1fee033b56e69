//! A key with its value, as clients decode it. The server itself passes records on as they are stored.

use bytes::Bytes;
use prost::Message;

use etchd_stdx::types::{LeaseId, Revision};

/// etcd's `KeyValue`.
#[derive(Clone, PartialEq, Eq, Message)]
#[allow(missing_docs, reason = "schema/etcd describes the fields")]
pub struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(int64, tag = "2")]
    pub create_revision: Revision,
    #[prost(int64, tag = "3")]
    pub mod_revision: Revision,
    #[prost(int64, tag = "4")]
    pub version: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
    #[prost(int64, tag = "6")]
    pub lease: LeaseId,
}
