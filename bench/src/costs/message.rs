//! Protobuf messages as literals, and the keys and values in them.

use std::sync::LazyLock;

use etchd_protocol::wire::protobuf::{put_int_field, put_message_head};
use etchd_stdx::prng::Prng;

use crate::load::keys::range_end;

/// The prefixes of many small values, of fewer large ones, and of keys that change rarely.
pub const PODS: &str = "/pods/";
pub const LARGE: &str = "/large/";
pub const SETTINGS: &str = "/settings/";
/// The sizes of values.
pub const SMALL_BYTES: usize = 256;
pub const LARGE_BYTES: usize = 5_000;
pub const HUGE_BYTES: usize = 1 << 20;

/// Encodes fields by their numbers, as in `message! { 1: "key", 3: 100 }`. Messages can be concatenated.
macro_rules! message {
    ($($number:literal: $value:expr),* $(,)?) => {{
        let mut out = Vec::new();
        $($crate::costs::message::MessageField::write(&$value, $number, &mut out);)*
        out
    }};
}
pub(super) use message;

/// The value of a field.
pub trait MessageField {
    /// Appends `self` to `out` as the protobuf field `number`.
    fn write(&self, number: u32, out: &mut Vec<u8>);
}

impl MessageField for i64 {
    fn write(&self, number: u32, out: &mut Vec<u8>) {
        put_int_field(out, number, *self);
    }
}

macro_rules! bytes_fields {
    ($($type:ty),*) => {$(
        impl MessageField for $type {
            fn write(&self, number: u32, out: &mut Vec<u8>) {
                let bytes: &[u8] = self.as_ref();
                put_message_head(out, number, bytes.len());
                out.extend_from_slice(bytes);
            }
        }
    )*};
}
bytes_fields!(&[u8], Vec<u8>, &str, String);

/// The key with this number. Consecutive numbers sort far apart, across 100 namespaces.
pub fn key(prefix: &str, number: u64) -> String {
    format!("{prefix}ns{:02}/{:08}", number % 100, number * 38_261_803 % 100_000_000)
}

/// Incompressible bytes, derived from `number`.
pub fn value(number: u64, bytes: usize) -> &'static [u8] {
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut prng = Prng::new(1);
        (0..2 * HUGE_BYTES).map(|_| prng.below(256) as u8).collect()
    });
    &NOISE[Prng::new(number).below(HUGE_BYTES as u64) as usize..][..bytes]
}

/// Encodes the `key` and `range_end` fields that select all keys with a prefix.
pub fn prefix(prefix: &str) -> Vec<u8> {
    message! { 1: prefix, 2: range_end(prefix.as_bytes()) }
}

/// A request to put the key with this number.
pub fn put(prefix: &str, number: u64, bytes: usize) -> Vec<u8> {
    message! { 1: key(prefix, number), 2: value(number, bytes) }
}

/// Encodes a transaction whose success branch holds `requests`. `kind` is their field number in `RequestOp`.
pub fn transaction(kind: u32, requests: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let operation = |request: Vec<u8>| {
        let mut operation = Vec::new();
        request.write(kind, &mut operation);
        message! { 2: operation }
    };
    requests.flat_map(operation).collect()
}
