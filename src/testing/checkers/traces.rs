//! C14: the same seed gives the same trace in every process.

use crate::history::{TraceHash, Violation};

/// Compares two traces of one seed. If both kept their events, the violation names the first difference.
pub fn compare(one: &TraceHash, other: &TraceHash) -> Option<Violation> {
    let wrong = |text: String| Some(Violation::new("C14", text));
    for (number, (a, b)) in one.events().iter().zip(other.events()).enumerate() {
        let what = match () {
            () if a.at != b.at => "time",
            () if a.what != b.what => "kind",
            () if a.bytes != b.bytes => "length",
            () if a.crc != b.crc => "content",
            () => continue,
        };
        return wrong(format!("event {number} differs in its {what}: {a:?} and {b:?}"));
    }
    if one.count() != other.count() {
        return wrong(format!("{} events and {}", one.count(), other.count()));
    }
    if one.hash() != other.hash() {
        return wrong(format!("hashes {:016x} and {:016x}", one.hash(), other.hash()));
    }
    None
}
