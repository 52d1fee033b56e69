//! Writes a profile in pprof's format: a compressed protobuf message (`profile.proto` of
//! github.com/google/pprof).

use std::collections::HashMap;
use std::hash::Hash;
use std::io::Write as _;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

use super::stacks::ProfileStacks;

/// The string table, which the rest of the message refers to by index. The first string is empty.
struct StringTable {
    numbers: HashMap<String, u64>,
    all: Vec<String>,
}

impl StringTable {
    /// Returns the index of `text` in the table, and adds it first if it is new.
    fn intern(&mut self, text: &str) -> u64 {
        if let Some(number) = self.numbers.get(text) {
            return *number;
        }
        let number = self.all.len() as u64;
        self.all.push(text.to_owned());
        self.numbers.insert(text.to_owned(), number);
        number
    }
}

/// Encodes samples that were taken once per `period` of a thread's CPU time. `begun` is the profile's start in Unix
/// time, and `took` is its duration.
pub(super) fn encode(stacks: &ProfileStacks, period: Duration, begun: Duration, took: Duration) -> Vec<u8> {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let mut texts = StringTable { numbers: HashMap::new(), all: Vec::new() };
    texts.intern("");
    let mut value_type = |kind, unit| ValueType { kind: texts.intern(kind), unit: texts.intern(unit) };
    let mut profile = Profile {
        sample_types: vec![value_type("samples", "count"), value_type("cpu", "nanoseconds")],
        period_type: value_type("cpu", "nanoseconds"),
        period: nanos(period),
        time_nanos: nanos(begun),
        duration_nanos: nanos(took),
        ..Profile::default()
    };
    let mut locations = HashMap::new();
    for ((thread, stack), count) in &stacks.counts {
        let name = stacks.threads.get(thread).map_or("", String::as_str);
        profile.samples.push(Sample {
            location_ids: stack.iter().map(|address| id_of(&mut locations, *address)).collect(),
            values: vec![*count, count * nanos(period)],
            label: Label { key: texts.intern("thread"), text: texts.intern(name) },
        });
    }
    for (code, id) in stacks.code.iter().zip(1..) {
        profile.mappings.push(Mapping {
            id,
            memory_start: code.addresses.start,
            memory_limit: code.addresses.end,
            file_offset: code.position,
            filename: texts.intern(&code.path),
            // Otherwise pprof would look for the binary to symbolize it.
            has_functions: true,
        });
    }
    let mut functions = HashMap::new();
    for (address, id) in locations {
        let code = stacks.code.iter().zip(1..).find(|(code, _)| code.addresses.contains(&address));
        let symbol = code.and_then(|(code, _)| code.symbol(address));
        let line = symbol.map(|symbol| Line { function_id: id_of(&mut functions, symbol) });
        profile.locations.push(Location { id, mapping_id: code.map_or(0, |(_, id)| id), address, line });
    }
    for (symbol, id) in functions {
        let symbol = String::from_utf8_lossy(symbol);
        // The alternate format omits the trailing hash.
        let name = texts.intern(&format!("{:#}", rustc_demangle::demangle(&symbol)));
        // pprof treats a name that equals its system name as C++, and strips the types in angle brackets.
        profile.functions.push(Function { id, name, system_name: texts.intern(&symbol) });
    }
    profile.string_table = texts.all;
    let mut compressed = GzEncoder::new(Vec::new(), Compression::fast());
    let written = compressed.write_all(&profile.encode_to_vec());
    written.and_then(|()| compressed.finish()).expect("memory takes everything")
}

/// Returns the key's id, and assigns the next one to a new key. Ids begin at 1, because pprof reserves 0.
fn id_of<K: Eq + Hash>(ids: &mut HashMap<K, u64>, key: K) -> u64 {
    let next = ids.len() as u64 + 1;
    *ids.entry(key).or_insert(next)
}

#[derive(Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_types: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    mappings: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    locations: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    functions: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(uint64, tag = "9")]
    time_nanos: u64,
    #[prost(uint64, tag = "10")]
    duration_nanos: u64,
    #[prost(message, required, tag = "11")]
    period_type: ValueType,
    #[prost(uint64, tag = "12")]
    period: u64,
}

#[derive(Message)]
struct ValueType {
    #[prost(uint64, tag = "1")]
    kind: u64,
    #[prost(uint64, tag = "2")]
    unit: u64,
}

#[derive(Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    location_ids: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    values: Vec<u64>,
    #[prost(message, required, tag = "3")]
    label: Label,
}

#[derive(Message)]
struct Label {
    #[prost(uint64, tag = "1")]
    key: u64,
    #[prost(uint64, tag = "2")]
    text: u64,
}

#[derive(Message)]
struct Mapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    memory_start: u64,
    #[prost(uint64, tag = "3")]
    memory_limit: u64,
    #[prost(uint64, tag = "4")]
    file_offset: u64,
    #[prost(uint64, tag = "5")]
    filename: u64,
    #[prost(bool, tag = "7")]
    has_functions: bool,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping_id: u64,
    #[prost(uint64, tag = "3")]
    address: u64,
    #[prost(message, optional, tag = "4")]
    line: Option<Line>,
}

#[derive(Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
}

#[derive(Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    name: u64,
    #[prost(uint64, tag = "3")]
    system_name: u64,
}
