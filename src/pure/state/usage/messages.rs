//! The messages of the service `etchdpb.Usage`. `schema/etchd/usage.proto` describes their fields.
#![allow(missing_docs, reason = "the schema has the descriptions")]

use prost::Message;

use super::{LatencyBuckets, UsageCounts};

#[derive(Clone, PartialEq, Message)]
pub struct TopRequest {
    #[prost(uint32, tag = "1")]
    pub window: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct TopResponse {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(string, tag = "2")]
    pub member_name: String,
    #[prost(bool, tag = "3")]
    pub is_leader: bool,
    #[prost(uint64, tag = "4")]
    pub nanoseconds: u64,
    #[prost(uint64, repeated, tag = "5")]
    pub core_nanoseconds: Vec<u64>,
    #[prost(uint64, tag = "6")]
    pub log_nanoseconds: u64,
    #[prost(uint64, tag = "7")]
    pub log_writes: u64,
    #[prost(uint64, tag = "8")]
    pub log_bytes: u64,
    #[prost(message, optional, tag = "9")]
    pub reads: Option<LatencySummary>,
    #[prost(message, optional, tag = "10")]
    pub writes: Option<LatencySummary>,
    #[prost(message, optional, tag = "11")]
    pub total: Option<UsageRow>,
    #[prost(message, repeated, tag = "12")]
    pub clients: Vec<UsageRow>,
    #[prost(message, repeated, tag = "13")]
    pub prefixes: Vec<UsageRow>,
    #[prost(uint64, optional, tag = "14")]
    pub errors: Option<u64>,
    #[prost(message, optional, tag = "15")]
    pub state: Option<MemberState>,
    #[prost(message, repeated, tag = "16")]
    pub members: Vec<ListedMember>,
    #[prost(string, tag = "17")]
    pub release: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MemberState {
    #[prost(uint64, tag = "1")]
    pub leader_id: u64,
    #[prost(bool, tag = "2")]
    pub is_learner: bool,
    #[prost(uint64, tag = "3")]
    pub size_bytes: u64,
    #[prost(uint64, tag = "4")]
    pub quota_bytes: u64,
    #[prost(bool, tag = "5")]
    pub has_no_space_alarm: bool,
    #[prost(bool, tag = "6")]
    pub has_corrupt_alarm: bool,
    #[prost(bool, tag = "7")]
    pub is_disk_full: bool,
    #[prost(bool, tag = "8")]
    pub is_memory_full: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct ListedMember {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, repeated, tag = "3")]
    pub peer_urls: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    pub client_urls: Vec<String>,
    #[prost(bool, tag = "5")]
    pub is_learner: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct LatencySummary {
    #[prost(uint64, tag = "1")]
    pub p50_nanoseconds: u64,
    #[prost(uint64, tag = "2")]
    pub p99_nanoseconds: u64,
}

impl LatencySummary {
    /// The median and 99th percentile of a histogram, or `None` if it is empty.
    pub(super) fn of(latencies: &LatencyBuckets) -> Option<LatencySummary> {
        let at = |quantile| u64::try_from(latencies.quantile_bound(quantile)?.as_nanos()).ok();
        Some(LatencySummary { p50_nanoseconds: at(0.5)?, p99_nanoseconds: at(0.99)? })
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct UsageRow {
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub requests: u64,
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    #[prost(uint64, tag = "4")]
    pub nanoseconds: u64,
    #[prost(uint64, tag = "5")]
    pub watches: u64,
    #[prost(uint64, tag = "6")]
    pub events: u64,
    #[prost(uint64, tag = "7")]
    pub open_watches: u64,
}

impl UsageRow {
    pub fn new(name: &[u8], [requests, bytes, nanoseconds, watches, events]: UsageCounts) -> UsageRow {
        UsageRow { name: name.to_vec(), requests, bytes, nanoseconds, watches, events, open_watches: 0 }
    }

    /// Requests, bytes, CPU seconds, watches and events per second, over a `window` in nanoseconds.
    pub fn per_second(&self, window: u64) -> [f64; 5] {
        let [requests, bytes, watches, events] =
            [self.requests, self.bytes, self.watches, self.events].map(|count| count as f64 * 1e9);
        [requests, bytes, self.nanoseconds as f64, watches, events].map(|count| count / window.max(1) as f64)
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct SizeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub prefix: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub levels: u32,
    #[prost(bool, tag = "3")]
    pub counts_keys: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct SizeResponse {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(message, optional, tag = "2")]
    pub total: Option<SizeRow>,
    #[prost(message, repeated, tag = "3")]
    pub prefixes: Vec<SizeRow>,
    #[prost(bool, tag = "4")]
    pub is_complete: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct SizeRow {
    #[prost(bytes = "vec", tag = "1")]
    pub prefix: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    #[prost(uint64, tag = "3")]
    pub versions: u64,
    #[prost(uint64, tag = "4")]
    pub live_bytes: u64,
    #[prost(uint64, tag = "5")]
    pub keys: u64,
}
