//! The contents of a change object, as a protobuf message.

use std::ops::RangeInclusive;

use bytes::Bytes;
use prost::Message;

use crate::names::{BackupObject, BackupTime};
use etchd_sequencer::etcd::schema::{self, ChangeKind, KeyRecord};
use etchd_sequencer::etcd::source::EtcdSource;
pub use etchd_state::api::key_value::KeyValue;
use etchd_stdx::crc;
use etchd_stdx::types::{LeaseId, Revision};

/// Complete revisions, in order. Concatenating two encoded messages merges their contents.
#[derive(Message)]
pub struct ChangeBatch {
    /// The revisions, without a gap.
    #[prost(message, repeated, tag = "1")]
    pub commits: Vec<RevisionCommit>,
    /// Leases that these or earlier revisions have used.
    #[prost(message, repeated, tag = "2")]
    pub leases: Vec<LeaseTtl>,
    /// The chain has every revision committed before this time. Older releases do not record it.
    #[prost(uint64, optional, tag = "3")]
    pub complete_until: Option<BackupTime>,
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
pub struct AuthVersion {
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
    pub users: AuthVersion,
    /// The cluster had this revision before the request.
    #[prost(int64, tag = "2")]
    pub after_revision: Revision,
    /// When the request was sent, on the steady clock.
    #[prost(uint64, tag = "3")]
    pub after_time: BackupTime,
}

/// All events of one revision. etcd stores no timestamps, so only bounds on the commit time are known.
#[derive(Message)]
pub struct RevisionCommit {
    /// The revision number.
    #[prost(int64, tag = "1")]
    pub revision: Revision,
    /// It was committed at or after this time.
    #[prost(uint64, tag = "2")]
    pub earliest: BackupTime,
    /// It was committed at or before this time.
    #[prost(uint64, tag = "3")]
    pub latest: BackupTime,
    /// The events as the watch delivered them.
    #[prost(message, repeated, tag = "4")]
    pub events: Vec<KeyEvent>,
}

/// etcd's `mvccpb.Event`.
#[derive(Clone, Message)]
pub struct KeyEvent {
    /// The field is an enumeration of PUT and DELETE.
    #[prost(bool, tag = "1")]
    pub is_delete: bool,
    /// An encoded [`KeyValue`].
    #[prost(bytes = "bytes", tag = "2")]
    pub kv: Bytes,
}

/// The granted TTL of a lease.
#[derive(Clone, Copy, Message)]
pub struct LeaseTtl {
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

impl From<schema::StoredLease> for LeaseTtl {
    fn from(schema::StoredLease { id, ttl, .. }: schema::StoredLease) -> LeaseTtl {
        LeaseTtl { id, ttl, read_after: None }
    }
}

/// A summary of one revision's events, for comparing histories.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct RevisionDigest {
    sum: u32,
    pub bytes: usize,
    pub has_put: bool,
}

impl RevisionDigest {
    pub(crate) fn of(events: &[KeyEvent]) -> RevisionDigest {
        RevisionDigest {
            sum: events
                .iter()
                .fold(0, |sum, event| crc::append(sum, &[&[u8::from(event.is_delete)], &event.kv])),
            bytes: events.iter().map(|event| event.kv.len()).sum(),
            has_put: events.iter().any(|event| !event.is_delete),
        }
    }
}

impl KeyEvent {
    /// Decodes the key and value, which share the event's buffer.
    ///
    /// # Errors
    /// The event is corrupt.
    pub fn key_value(&self) -> Result<KeyValue, String> {
        KeyValue::decode(self.kv.clone()).map_err(|error| format!("an event can't be read: {error}"))
    }
}

impl ChangeBatch {
    /// Decodes the contents of an object.
    ///
    /// # Errors
    /// They are corrupt, or the revisions do not match the object's name.
    pub fn decode_object(object: &BackupObject, contents: Bytes) -> Result<ChangeBatch, String> {
        let changes =
            ChangeBatch::decode(contents).map_err(|error| format!("its contents can't be read: {error}"))?;
        let is_whole =
            changes.commits.iter().map(|commit| commit.revision).eq(object.after + 1..=object.last);
        if is_whole { Ok(changes) } else { Err("its revisions do not match its name".to_owned()) }
    }

    /// Extracts `revisions` from the uncompacted history in a base snapshot. Their commit times are unknown, so all get
    /// the same bounds, `earliest` and `latest`.
    ///
    /// # Errors
    /// The database is corrupt.
    pub fn from_base_history(
        database: &Bytes,
        revisions: RangeInclusive<Revision>,
        (earliest, latest): (BackupTime, BackupTime),
    ) -> Result<ChangeBatch, String> {
        let mut records = EtcdSource::from_database(database).map_err(|error| error.to_string())?.records;
        let mut commits: Vec<RevisionCommit> = Vec::new();
        while let Some((place, record)) = records.next().map_err(|error| error.to_string())? {
            let KeyRecord { main, change, .. } =
                KeyRecord::decode(place, record).map_err(|error| error.to_string())?;
            if !revisions.contains(&main) {
                continue;
            }
            let event = KeyEvent { is_delete: change == ChangeKind::Delete, kv: database.slice_ref(record) };
            match commits.last_mut().filter(|commit| commit.revision == main) {
                Some(commit) => commit.events.push(event),
                None => {
                    commits.push(RevisionCommit { revision: main, earliest, latest, events: vec![event] })
                }
            }
        }
        Ok(ChangeBatch { commits, ..ChangeBatch::default() })
    }
}
