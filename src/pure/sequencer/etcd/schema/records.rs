//! The bucket "key", which has every version of every key, ordered by revision.

use super::SchemaError;
use etchd_protocol::wire::protobuf::{FieldReader, FieldValue};
use etchd_stdx::types::{LeaseId, Revision};

/// The key of a record in the bucket: its revision, followed by a mark if the record is a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionKey {
    bytes: [u8; TOMBSTONE_BYTES],
    length: usize,
}

/// The maximum size of a message written by etcd, beyond its key and value.
const NUMBERS_BYTES_MAX: usize = 60;
const PUT_BYTES: usize = 17;
const TOMBSTONE_BYTES: usize = 18;

impl RevisionKey {
    /// The key of change number `sub` in the transaction with the revision `main`.
    #[inline]
    pub fn new(main: Revision, sub: i64, is_tombstone: bool) -> RevisionKey {
        let mut bytes = [b'_'; TOMBSTONE_BYTES];
        bytes[..8].copy_from_slice(&main.to_be_bytes());
        bytes[9..17].copy_from_slice(&sub.to_be_bytes());
        bytes[17] = b't';
        RevisionKey { bytes, length: if is_tombstone { TOMBSTONE_BYTES } else { PUT_BYTES } }
    }

    /// The bytes of the key as they are in the bucket.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    /// Parses the revision, the sub-revision, and whether the record is a tombstone. `None` if the bytes are not a
    /// revision key.
    pub fn parse(bytes: &[u8]) -> Option<(Revision, i64, bool)> {
        let main = i64::from_be_bytes(*bytes.first_chunk()?);
        let sub = i64::from_be_bytes(*bytes.get(9..)?.first_chunk()?);
        let is_tombstone = bytes.len() == TOMBSTONE_BYTES;
        let key = RevisionKey::new(main, sub, is_tombstone);
        (key.as_bytes() == bytes && main >= 0 && sub >= 0).then_some((main, sub, is_tombstone))
    }
}

/// One change of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRecord<'a> {
    /// The revision of the transaction.
    pub main: Revision,
    /// The number of the change within the transaction, from 0 on.
    pub sub: i64,
    /// The key that was changed.
    pub key: &'a [u8],
    /// The kind of the change.
    pub change: ChangeKind<'a>,
}

/// What a change did to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind<'a> {
    /// The key was written.
    Put {
        /// The revision since which the key has existed.
        create: Revision,
        /// How often the key has been written since then.
        version: i64,
        /// The value.
        value: &'a [u8],
        /// The id of the lease; 0 for none.
        lease: LeaseId,
    },
    /// The key was deleted.
    Delete,
}

impl<'a> KeyRecord<'a> {
    /// Decodes a pair of the bucket.
    ///
    /// # Errors
    /// etcd would not have written this pair.
    pub fn decode(key: &[u8], value: &'a [u8]) -> Result<KeyRecord<'a>, SchemaError> {
        KeyRecord::parse(key, value).ok_or_else(|| SchemaError::Pair { bucket: "key", key: key.to_vec() })
    }

    /// Decodes an `mvccpb.KeyValue`; `None` if it is malformed, or if its numbers contradict its revision key.
    fn parse(revision_key: &[u8], message: &'a [u8]) -> Option<KeyRecord<'a>> {
        let (main, sub, is_tombstone) = RevisionKey::parse(revision_key)?;
        let (mut key, mut value): (&[u8], &[u8]) = (&[], &[]);
        let (mut create, mut modified, mut version, mut lease) = (0, 0, 0, 0);
        let mut reader = FieldReader::new(message);
        while let Some(field) = reader.next().ok()? {
            match (field.number, field.value) {
                (1, FieldValue::Bytes(bytes)) => key = bytes,
                (2, FieldValue::Varint(number)) => create = number.cast_signed(),
                (3, FieldValue::Varint(number)) => modified = number.cast_signed(),
                (4, FieldValue::Varint(number)) => version = number.cast_signed(),
                (5, FieldValue::Bytes(bytes)) => value = bytes,
                (6, FieldValue::Varint(number)) => lease = number.cast_signed(),
                _ => return None,
            }
        }
        if is_tombstone {
            return Some(KeyRecord { main, sub, key, change: ChangeKind::Delete });
        }
        if message.is_empty() {
            // etcdutl writes such a record to raise the revision. Its key is empty, so no client can request it.
            return Some(KeyRecord {
                main,
                sub,
                key,
                change: ChangeKind::Put { create: main, version: 1, value, lease },
            });
        }
        let is_possible = modified == main
            && (1..=main).contains(&create)
            && version > 0
            && message.len() <= key.len() + value.len() + NUMBERS_BYTES_MAX;
        is_possible.then_some(KeyRecord {
            main,
            sub,
            key,
            change: ChangeKind::Put { create, version, value, lease },
        })
    }
}
