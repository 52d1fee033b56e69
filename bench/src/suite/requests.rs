//! The suite's requests, and the checks of their responses.
//!
//! Always true: a key is determined by its number alone, and keys with consecutive numbers sort far apart.

use std::ops::Range;
use std::sync::Arc;

use etchd_protocol::wire::protobuf::{put_bytes_field, put_int_field, put_message_head, put_uint_field};

use crate::control::ControlConnection;
use crate::load::ValueGenerator;
use crate::load::keys::{range_end, write_key};
use crate::load::kinds::{bytes_field, count_fields, int_field, path, revision, write_operation};

/// The prefix of all keys.
const PREFIX: &str = "/registry/pods/";
/// The number of namespaces that keys are spread over.
pub const NAMESPACES: u64 = 1_000;
/// The number of distinct keys.
const PODS: u64 = 100_000_000;
/// Golden-ratio strides, coprime to the two moduli above. Each value therefore occurs once, and even a few steps
/// cover the range evenly. For pods this holds for the last five digits, which determine the stride between
/// consecutive keys of a namespace.
const NAMESPACE_STEP: u64 = 617;
const POD_STEP: u64 = 38_261_803;
/// The key size.
const KEY_BYTES: usize = "/registry/pods/ns123/pod-00001234".len();
/// The default value size.
pub const VALUE_BYTES: usize = 256;
/// Puts per transaction.
pub const TXN_PUTS: u64 = 100;
/// The TTL of a lease, which outlasts every measurement.
const LEASE_SECONDS: i64 = 3_600;
/// Keys per page.
const PAGE_KEYS: u64 = 500;

/// Appends the message of the request with this number.
type RequestWriter = dyn Fn(u64, &mut Vec<u8>) + Send + Sync;
/// Returns true if the response to the request with this number is correct.
type ResponseCheck = dyn Fn(u64, &[u8]) -> bool + Send + Sync;

/// Requests that are numbered from 0.
#[derive(Clone)]
pub struct RequestSeries {
    /// The path of the method.
    pub path: &'static str,
    /// Builds a request.
    pub write: Arc<RequestWriter>,
    /// Checks a response.
    pub is_right: Arc<ResponseCheck>,
    /// True if each request creates a revision.
    pub are_writes: bool,
    /// True if a write that timed out still counts, provided that the server applied it. For a single call, its
    /// latency counts either way.
    pub may_time_out: bool,
}

impl RequestSeries {
    /// Relaxes the check to accept any response that has a revision.
    pub fn accepting_any_value(self) -> RequestSeries {
        RequestSeries { is_right: Arc::new(|_, response| revision(response) > 0), ..self }
    }
}

/// The key of each request.
#[derive(Clone, Copy)]
pub enum KeyOrder {
    /// Always the first key.
    Hot,
    /// A random key.
    Random {
        /// The number of keys.
        keys: u64,
        /// The seed of the random choice.
        seed: u64,
    },
    /// Consecutive keys, starting at this number.
    From(u64),
}

impl KeyOrder {
    /// The number of the key that a request uses.
    fn number(self, request: u64) -> u64 {
        match self {
            KeyOrder::Hot => 0,
            KeyOrder::Random { keys, seed } => etchd_stdx::prng::Prng::new(seed << 40 ^ request).below(keys),
            KeyOrder::From(first) => first + request,
        }
    }
}

/// The namespace of the key with this number.
fn namespace(number: u64) -> u64 {
    number % NAMESPACES * NAMESPACE_STEP % NAMESPACES
}

/// Appends a namespace's key prefix, such as `/registry/pods/ns123`.
fn write_namespace(namespace: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(PREFIX.as_bytes());
    out.extend_from_slice(b"ns");
    out.extend([100, 10, 1].map(|unit| b'0' + (namespace / unit % 10) as u8));
}

/// Appends the first field of a request, which is the key with this number.
fn write_key_field(number: u64, message: &mut Vec<u8>) {
    put_message_head(message, 1, KEY_BYTES);
    write_namespace(namespace(number), message);
    write_key("/pod-", number % PODS * POD_STEP % PODS, message);
}

/// Appends a put of the key with this number. The number is also embedded in the value, so that [`gets`] can check it.
fn write_put(number: u64, values: &ValueGenerator, value_bytes: usize, message: &mut Vec<u8>) {
    write_key_field(number, message);
    put_message_head(message, 2, value_bytes);
    values.write(number, value_bytes, message);
}

/// A series of writes to the gRPC method `path`. Any response with a revision counts as correct.
fn write_series(path: &'static str, write: Arc<RequestWriter>) -> RequestSeries {
    RequestSeries {
        path,
        write,
        is_right: Arc::new(|_, response| revision(response) > 0),
        are_writes: true,
        may_time_out: false,
    }
}

/// A series of Range requests, built by `write`, whose responses `is_right` checks.
fn read_series(write: Arc<RequestWriter>, is_right: Arc<ResponseCheck>) -> RequestSeries {
    RequestSeries { path: path::RANGE, write, is_right, are_writes: false, may_time_out: false }
}

/// Puts of one key each.
pub fn puts(which: KeyOrder, value_bytes: usize) -> RequestSeries {
    let values = ValueGenerator::new(1, value_bytes);
    write_series(
        path::PUT,
        Arc::new(move |request, out| write_put(which.number(request), &values, value_bytes, out)),
    )
}

/// A series of transactions that together put the keys with these numbers, and the number of transactions in it.
pub fn transactions(keys: Range<u64>, value_bytes: usize) -> (RequestSeries, u64) {
    let (values, count) = (ValueGenerator::new(1, value_bytes), (keys.end - keys.start).div_ceil(TXN_PUTS));
    let write = move |request: u64, message: &mut Vec<u8>| {
        let (first, mut put) = (keys.start + request * TXN_PUTS, Vec::new());
        for number in first..keys.end.min(first + TXN_PUTS) {
            put.clear();
            write_put(number, &values, value_bytes, &mut put);
            write_operation(2, &put, message);
        }
    };
    (write_series(path::TXN, Arc::new(write)), count)
}

/// Linearizable reads of one key each. A response is correct if its value embeds that key's number.
pub fn gets(which: KeyOrder) -> RequestSeries {
    let write = move |request, message: &mut Vec<u8>| write_key_field(which.number(request), message);
    let is_right = move |request, response: &[u8]| {
        crate::load::stamp::stamped_due_time(1, bytes_field(bytes_field(response, 2), 5))
            == Some(which.number(request))
    };
    read_series(Arc::new(write), Arc::new(is_right))
}

/// Grants a lease that outlasts every measurement, and returns its ID.
///
/// # Errors
/// The server rejects the grant.
pub fn grant_lease(control: &mut ControlConnection) -> Result<i64, String> {
    let mut grant = Vec::new();
    put_int_field(&mut grant, 1, LEASE_SECONDS);
    Ok(int_field(&control.call(path::GRANT, &grant)?, 2))
}

/// Keepalives of a lease from [`grant_lease`].
pub fn keepalives(lease: i64) -> RequestSeries {
    let write = move |_, message: &mut Vec<u8>| put_int_field(message, 1, lease);
    let is_right = |_, response: &[u8]| int_field(response, 3) == LEASE_SECONDS;
    RequestSeries { path: path::KEEP_ALIVE, ..read_series(Arc::new(write), Arc::new(is_right)) }
}

/// Requests that each acquire a new lock with this lease.
pub fn locks(lease: i64) -> RequestSeries {
    let write = move |request, message: &mut Vec<u8>| {
        put_bytes_field(message, 1, format!("/locks/{lease:x}-{request}").as_bytes());
        put_int_field(message, 2, lease);
    };
    write_series(path::LOCK, Arc::new(write))
}

/// The kind of range read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ListKind {
    /// The number of all keys.
    Count,
    /// The number of all keys, as a serializable read.
    SerializableCount,
    /// All keys of one namespace, a different one each time.
    Namespace,
    /// All keys of this many namespaces, the last ones in key order.
    Last(u64),
    /// A page that starts at a different namespace each time, with the count of all keys from there on.
    Page,
}

/// Range reads at revision `at`, or at the latest if it is 0. Exactly `keys` keys must exist at that revision.
pub fn lists(list: ListKind, keys: u64, at: i64) -> RequestSeries {
    let first = move |request| match list {
        ListKind::Count | ListKind::SerializableCount => 0,
        ListKind::Namespace => request % NAMESPACES,
        ListKind::Last(namespaces) => NAMESPACES - namespaces,
        ListKind::Page => namespace(request),
    };
    let write = move |request, message: &mut Vec<u8>| {
        let mut key = Vec::new();
        write_namespace(first(request), &mut key);
        put_bytes_field(message, 1, &key);
        put_bytes_field(
            message,
            2,
            &range_end(if list == ListKind::Namespace { &key } else { PREFIX.as_bytes() }),
        );
        put_uint_field(message, 3, if list == ListKind::Page { PAGE_KEYS } else { 0 });
        put_int_field(message, 4, at);
        put_uint_field(message, 7, u64::from(list == ListKind::SerializableCount));
        put_uint_field(message, 9, u64::from(matches!(list, ListKind::Count | ListKind::SerializableCount)));
    };
    // The number of keys in the interval that begins with each namespace.
    let mut counts = vec![keys / NAMESPACES; NAMESPACES as usize];
    (0..keys % NAMESPACES).for_each(|number| counts[namespace(number) as usize] += 1);
    if list != ListKind::Namespace {
        (1..counts.len()).rev().for_each(|at| counts[at - 1] += counts[at]);
    }
    let is_right = move |request, response: &[u8]| {
        let (count, found) = (counts[first(request) as usize], count_fields(response, 2));
        let expected = match list {
            ListKind::Count | ListKind::SerializableCount => 0,
            ListKind::Last(_) | ListKind::Namespace => count,
            ListKind::Page => count.min(PAGE_KEYS),
        };
        (found, int_field(response, 4)) == (expected, count.cast_signed())
    };
    read_series(Arc::new(write), Arc::new(is_right))
}

/// The message that creates a watcher of the key with this number.
pub fn watch(number: u64) -> Vec<u8> {
    let (mut create, mut message) = (Vec::new(), Vec::new());
    write_key_field(number, &mut create);
    put_bytes_field(&mut message, 1, &create);
    message
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn key(number: u64) -> String {
        let mut message = Vec::new();
        write_key_field(number, &mut message);
        String::from_utf8(bytes_field(&message, 1).to_vec()).expect("it is text")
    }

    #[test]
    fn keys_are_different_and_new_ones_fall_between_old_ones() {
        assert_eq!(key(2), "/registry/pods/ns234/pod-76523606");
        let old: BTreeSet<String> = (0..20_000).map(key).collect();
        assert_eq!(old.len(), 20_000);
        let follows_in_its_namespace =
            |new: String| old.range(new.clone()..).next().is_some_and(|next| next[..20] == new[..20]);
        assert!((20_000..21_000).map(key).filter(|new| follows_in_its_namespace(new.clone())).count() > 800);
    }
}
