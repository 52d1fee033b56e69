//! Writes a profile in pprof's format: a compressed protobuf message (`profile.proto` of
//! github.com/google/pprof).

use std::collections::HashMap;
use std::io::Write as _;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;

use super::stacks::Stacks;
use etchd_protocol::wire::protobuf::{put_bytes_field, put_message_head, put_uint_field, put_varint};

/// Texts that the rest of the message names by their numbers. The first one is empty.
struct Texts {
    numbers: HashMap<String, u64>,
    all: Vec<String>,
}

impl Texts {
    fn number(&mut self, text: &str) -> u64 {
        if let Some(number) = self.numbers.get(text) {
            return *number;
        }
        let number = self.all.len() as u64;
        self.all.push(text.to_owned());
        self.numbers.insert(text.to_owned(), number);
        number
    }
}

/// The message for samples that were taken each `period` of a thread's processor time.
pub(super) fn encode(stacks: &Stacks, period: Duration, begun: Duration, took: Duration) -> Vec<u8> {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let mut texts = Texts { numbers: HashMap::new(), all: Vec::new() };
    texts.number("");
    let mut out = Vec::new();
    let value_type = |out: &mut Vec<u8>, texts: &mut Texts, field: u32, kind: &str, unit: &str| {
        let (kind, unit) = (texts.number(kind), texts.number(unit));
        message(out, field, |out| {
            put_uint_field(out, 1, kind);
            put_uint_field(out, 2, unit);
        });
    };
    value_type(&mut out, &mut texts, 1, "samples", "count");
    value_type(&mut out, &mut texts, 1, "cpu", "nanoseconds");
    value_type(&mut out, &mut texts, 11, "cpu", "nanoseconds");
    put_uint_field(&mut out, 12, nanos(period));
    put_uint_field(&mut out, 9, nanos(begun));
    put_uint_field(&mut out, 10, nanos(took));
    // Locations and functions have numbers from 1 on.
    let mut locations: HashMap<u64, u64> = HashMap::new();
    let thread = texts.number("thread");
    for ((id, stack), count) in &stacks.counts {
        let name = texts.number(stacks.threads.get(id).map_or("", String::as_str));
        message(&mut out, 2, |out| {
            let mut numbers = Vec::new();
            for address in stack {
                let next = locations.len() as u64 + 1;
                put_varint(&mut numbers, *locations.entry(*address).or_insert(next));
            }
            put_bytes_field(out, 1, &numbers);
            let mut values = Vec::new();
            put_varint(&mut values, *count);
            put_varint(&mut values, count * nanos(period));
            put_bytes_field(out, 2, &values);
            message(out, 3, |label| {
                put_uint_field(label, 1, thread);
                put_uint_field(label, 2, name);
            });
        });
    }
    for (code, number) in stacks.code.iter().zip(1..) {
        let path = texts.number(&code.path);
        message(&mut out, 3, |out| {
            put_uint_field(out, 1, number);
            put_uint_field(out, 2, code.addresses.start);
            put_uint_field(out, 3, code.addresses.end);
            put_uint_field(out, 4, code.position);
            put_uint_field(out, 5, path);
            // It has the names of functions, so pprof does not look for them.
            put_uint_field(out, 7, 1);
        });
    }
    let mut functions: HashMap<&[u8], u64> = HashMap::new();
    for (address, number) in locations {
        let code = stacks.code.iter().zip(1..).find(|(code, _)| code.addresses.contains(&address));
        let function = code.and_then(|(code, _)| code.symbol(address)).map(|symbol| {
            let next = functions.len() as u64 + 1;
            *functions.entry(symbol).or_insert(next)
        });
        message(&mut out, 4, |out| {
            put_uint_field(out, 1, number);
            put_uint_field(out, 2, code.map_or(0, |(_, number)| number));
            put_uint_field(out, 3, address);
            if let Some(function) = function {
                message(out, 4, |line| put_uint_field(line, 1, function));
            }
        });
    }
    for (symbol, number) in functions {
        let symbol = String::from_utf8_lossy(symbol);
        // This form of the name has no hash at its end.
        let name = texts.number(&format!("{:#}", rustc_demangle::demangle(&symbol)));
        // pprof takes a name that equals its system name for one of C++, and cuts out the types in angle
        // brackets.
        let system_name = texts.number(&symbol);
        message(&mut out, 5, |out| {
            put_uint_field(out, 1, number);
            put_uint_field(out, 2, name);
            put_uint_field(out, 3, system_name);
        });
    }
    for text in &texts.all {
        put_message_head(&mut out, 6, text.len());
        out.extend_from_slice(text.as_bytes());
    }
    let mut compressed = GzEncoder::new(Vec::new(), Compression::fast());
    compressed.write_all(&out).and_then(|()| compressed.finish()).expect("memory takes everything")
}

/// Appends a nested message, which `write` writes.
fn message(out: &mut Vec<u8>, number: u32, write: impl FnOnce(&mut Vec<u8>)) {
    let mut nested = Vec::new();
    write(&mut nested);
    put_message_head(out, number, nested.len());
    out.extend_from_slice(&nested);
}
