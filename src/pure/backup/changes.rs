//! The contents of a change object, as a protobuf message.

use std::ops::RangeInclusive;

use bytes::Bytes;
use prost::Message;

use crate::names::{Object, Time};
use etchd_sequencer::etcd::schema::{self, Change, Record};
use etchd_sequencer::etcd::source::Source;
pub use etchd_state::api::key_value::KeyValue;
use etchd_stdx::crc;
use etchd_stdx::types::{LeaseId, Revision};

/// Complete revisions, in order. Concatenating two encoded messages merges their contents.
#[derive(Message)]
pub struct Changes {
    /// The revisions, without a gap.
    #[prost(message, repeated, tag = "1")]
    pub commits: Vec<Commit>,
    /// Leases that these or earlier revisions have used.
    #[prost(message, repeated, tag = "2")]
    pub leases: Vec<Lease>,
    /// The chain has every revision committed before this time. Older releases do not record it.
    #[prost(uint64, optional, tag = "3")]
    pub complete_until: Option<Time>,
    /// The number of system clock steps since the chain began. It reveals a missing `clock` note.
    #[prost(uint32, tag = "4")]
    pub clock_steps: u32,
    /// The observations before and after each change to the users, and then the newest one. Releases up to
    /// 0.6 do not record them.
    #[prost(message, repeated, tag = "5")]
    pub users: Vec<UsersSeen>,
}

/// A version of the users and roles, with the fields of etcd's `AuthStatusResponse`. Later versions are
/// greater: enabling authentication keeps the revision, and every other change raises it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Users {
    /// The auth revision.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// Whether authentication is on.
    #[prost(bool, tag = "2")]
    pub enabled: bool,
}

/// The users that a cluster had at some moment after a revision and a time.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct UsersSeen {
    /// The response.
    #[prost(message, required, tag = "1")]
    pub users: Users,
    /// The cluster had this revision before the request.
    #[prost(int64, tag = "2")]
    pub after_revision: Revision,
    /// When the request was sent, on the steady clock.
    #[prost(uint64, tag = "3")]
    pub after_time: Time,
}

/// All events of one revision. etcd stores no timestamps, so only bounds on the commit time are known.
#[derive(Message)]
pub struct Commit {
    /// The revision number.
    #[prost(int64, tag = "1")]
    pub revision: Revision,
    /// It was committed at or after this time.
    #[prost(uint64, tag = "2")]
    pub earliest: Time,
    /// It was committed at or before this time.
    #[prost(uint64, tag = "3")]
    pub latest: Time,
    /// The events as the watch delivered them.
    #[prost(message, repeated, tag = "4")]
    pub events: Vec<Event>,
}

/// etcd's `Event`.
#[derive(Clone, Message)]
pub struct Event {
    /// The field is an enumeration of PUT and DELETE.
    #[prost(bool, tag = "1")]
    pub is_delete: bool,
    /// An encoded [`KeyValue`].
    #[prost(bytes = "bytes", tag = "2")]
    pub kv: Bytes,
}

/// The granted TTL of a lease.
#[derive(Clone, Copy, Message)]
pub struct Lease {
    /// The id of the lease.
    #[prost(int64, tag = "1")]
    pub id: LeaseId,
    /// The TTL in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The TTL was read after this revision. Releases up to 0.5 do not record it.
    #[prost(int64, optional, tag = "3")]
    pub read_after: Option<Revision>,
}

impl From<schema::Lease> for Lease {
    fn from(schema::Lease { id, ttl, .. }: schema::Lease) -> Lease {
        Lease { id, ttl, read_after: None }
    }
}

/// A summary of one revision's events, for comparing histories.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Digest {
    sum: u32,
    pub bytes: usize,
    pub has_put: bool,
}

impl Digest {
    pub(crate) fn of(events: &[Event]) -> Digest {
        Digest {
            sum: events
                .iter()
                .fold(0, |sum, event| crc::append(sum, &[&[u8::from(event.is_delete)], &event.kv])),
            bytes: events.iter().map(|event| event.kv.len()).sum(),
            has_put: events.iter().any(|event| !event.is_delete),
        }
    }
}

impl Event {
    /// Decodes the key and value, which share the event's buffer.
    ///
    /// # Errors
    /// The event is corrupt.
    pub fn key_value(&self) -> Result<KeyValue, String> {
        KeyValue::decode(self.kv.clone()).map_err(|error| format!("an event can't be read: {error}"))
    }
}

impl Changes {
    /// Decodes the contents of an object.
    ///
    /// # Errors
    /// They are corrupt, or the revisions do not match the object's name.
    pub fn of(object: &Object, contents: Bytes) -> Result<Changes, String> {
        let changes =
            Changes::decode(contents).map_err(|error| format!("its contents can't be read: {error}"))?;
        let is_whole =
            changes.commits.iter().map(|commit| commit.revision).eq(object.after + 1..=object.last);
        if is_whole { Ok(changes) } else { Err("its revisions do not match its name".to_owned()) }
    }

    /// Extracts revisions from the history in a base's database. All of them get the given time bounds.
    ///
    /// # Errors
    /// The database is corrupt.
    pub fn in_base(
        database: &Bytes,
        revisions: RangeInclusive<Revision>,
        (earliest, latest): (Time, Time),
    ) -> Result<Changes, String> {
        let mut records = Source::of_database(database).map_err(|error| error.to_string())?.records;
        let mut commits: Vec<Commit> = Vec::new();
        while let Some((place, record)) = records.next().map_err(|error| error.to_string())? {
            let Record { main, change, .. } =
                Record::decode(place, record).map_err(|error| error.to_string())?;
            if !revisions.contains(&main) {
                continue;
            }
            let event = Event { is_delete: change == Change::Delete, kv: database.slice_ref(record) };
            match commits.last_mut().filter(|commit| commit.revision == main) {
                Some(commit) => commit.events.push(event),
                None => commits.push(Commit { revision: main, earliest, latest, events: vec![event] }),
            }
        }
        Ok(Changes { commits, ..Changes::default() })
    }
}
