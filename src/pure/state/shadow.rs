//! The verdict of a shadow, which is a learner that compares its data with the voters', and the report that
//! shows it.
//!
//! `schema/etchd/shadow.proto` describes the fields, and `schema/disk/directory.md` the file.
#![allow(missing_docs, reason = "the schema has the descriptions")]

use prost::Message;
use serde_json::{Map, Value};

use crate::usage::messages::ListedMember;

/// The version of the file's format.
const VERSION: u64 = 1;

/// The results of all comparisons so far. Times are Unix seconds, and 0 means never.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ShadowVerdict {
    #[prost(uint64, tag = "1")]
    pub equal: u64,
    #[prost(uint64, tag = "2")]
    pub different: u64,
    #[prost(uint64, tag = "3")]
    pub unknown: u64,
    #[prost(uint64, tag = "4")]
    pub equal_revision: u64,
    #[prost(uint64, tag = "5")]
    pub equal_revisions: u64,
    #[prost(uint64, tag = "6")]
    pub equal_milliseconds: u64,
    #[prost(uint64, tag = "7")]
    pub last_equal_time: u64,
    #[prost(uint64, tag = "8")]
    pub snapshot_time: u64,
    #[prost(uint64, tag = "9")]
    pub different_revision: u64,
    #[prost(uint64, tag = "10")]
    pub different_time: u64,
    #[prost(uint64, tag = "11")]
    pub disputed_revision: u64,
}

impl ShadowVerdict {
    /// Resets the statistics of equal comparisons, because the leader's snapshot has replaced the data that they
    /// describe. Differences are kept. `time` (Unix seconds) is recorded only if there was an equal comparison.
    pub fn after_snapshot(self, time: u64) -> ShadowVerdict {
        let snapshot_time = if self.equal > 0 { time } else { self.snapshot_time };
        ShadowVerdict {
            equal: 0,
            equal_revision: 0,
            equal_revisions: 0,
            equal_milliseconds: 0,
            last_equal_time: 0,
            snapshot_time,
            ..self
        }
    }

    fn fields(&mut self) -> [(&'static str, &mut u64); 11] {
        [
            ("equal", &mut self.equal),
            ("different", &mut self.different),
            ("unknown", &mut self.unknown),
            ("equal_revision", &mut self.equal_revision),
            ("equal_revisions", &mut self.equal_revisions),
            ("equal_milliseconds", &mut self.equal_milliseconds),
            ("last_equal_time", &mut self.last_equal_time),
            ("snapshot_time", &mut self.snapshot_time),
            ("different_revision", &mut self.different_revision),
            ("different_time", &mut self.different_time),
            ("disputed_revision", &mut self.disputed_revision),
        ]
    }

    /// All fields by their names in the schema.
    pub fn json(mut self) -> Map<String, Value> {
        self.fields().into_iter().map(|(name, number)| (name.to_owned(), Value::from(*number))).collect()
    }

    /// The content of the file.
    pub fn to_file_text(self) -> String {
        let mut object = self.json();
        object.insert("version".to_owned(), VERSION.into());
        format!("{:#}\n", Value::Object(object))
    }

    /// Parses the file. Returns `None` if it is corrupt, or of a later version.
    pub fn parse(text: &str) -> Option<ShadowVerdict> {
        let object =
            serde_json::from_str::<Value>(text).ok().filter(|object| object["version"] == VERSION)?;
        let mut verdict = ShadowVerdict::default();
        for (name, number) in verdict.fields() {
            *number = object[name].as_i64().and_then(|number| u64::try_from(number).ok())?;
        }
        Some(verdict)
    }
}

/// The response to `etchdpb.Shadow/Report`.
#[derive(Clone, PartialEq, Message)]
pub struct ShadowReport {
    #[prost(message, optional, tag = "1")]
    pub verdict: Option<ShadowVerdict>,
    #[prost(uint64, tag = "2")]
    pub keys: u64,
    #[prost(uint64, tag = "3")]
    pub auth_revision: u64,
    #[prost(fixed64, tag = "4")]
    pub leases_digest: u64,
    #[prost(string, tag = "5")]
    pub cluster_version: String,
    #[prost(bool, tag = "6")]
    pub keeps_cluster_version: bool,
    #[prost(message, repeated, tag = "7")]
    pub members: Vec<ListedMember>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file as version 1 writes it.
    const WRITTEN: &str = r#"{"different": 2, "different_revision": 9, "different_time": 10, "disputed_revision": 11,
        "equal": 1, "equal_milliseconds": 6, "equal_revision": 4, "equal_revisions": 5, "last_equal_time": 7,
        "snapshot_time": 8, "unknown": 3, "version": 1}"#;

    #[test]
    fn the_file_is_read_whole_or_not_at_all() {
        let mut verdict = ShadowVerdict::parse(WRITTEN).expect("it is of version 1");
        assert!(verdict.fields().into_iter().map(|(_, number)| *number).eq(1..=11));
        let text = verdict.to_file_text();
        assert_eq!(ShadowVerdict::parse(&text), Some(verdict));
        assert!((0..text.trim_end().len()).all(|end| ShadowVerdict::parse(&text[..end]).is_none()));
        for (good, bad) in [("\"version\": 1", "\"version\": 2"), ("\"different\"", "\"other\""), ("3", "-3")]
        {
            assert_eq!(ShadowVerdict::parse(&WRITTEN.replace(good, bad)), None, "{bad}");
        }
        assert_eq!(ShadowVerdict::parse("[1]"), None);
    }

    #[test]
    fn a_snapshot_ends_the_agreement_and_not_a_difference() {
        let after = ShadowVerdict::parse(WRITTEN).unwrap().after_snapshot(50);
        assert_eq!((after.equal, after.equal_milliseconds, after.snapshot_time), (0, 0, 50));
        assert_eq!((after.different, after.different_revision), (2, 9));
        assert_eq!(
            ShadowVerdict::default().after_snapshot(50),
            ShadowVerdict::default(),
            "the first one replaces nothing"
        );
    }
}
