//! Reads etcd's WAL, which has everything that a member has written, committed or not.
//!
//! Owns: the format. From the WAL files it extracts the member that wrote them, its hard state and its entries.
//! Always true: the checksum of each record covers all records before it, so no record can be missing in
//! between. Only the last file may end within a record, as it does after a crash.
//! Not here: which entries are needed (`source`).
//!
//! ```text
//! frame     u64: bytes of the record; the highest byte is 0x80 + bytes of padding, if any; 0 ends the file
//! record    type = 1, crc = 2 (CRC-32C of all data up to and including this record), data = 3
//! ```

use std::fmt;

use bytes::Bytes;

use etchd_consensus::peer_wire::{decode_conf_state, decode_entry, decode_hard_state};
use etchd_consensus::raft::{ConfState, Entry, HardState, MemberId};
use etchd_protocol::wire::protobuf::{FieldReader, FieldValue};
use etchd_stdx::types::{LogIndex, Term};

/// One WAL file.
#[derive(Clone, Debug)]
pub struct EtcdWalSegment {
    /// The name, which has the file's number and the index of the first entry that it may contain.
    pub name: SegmentName,
    /// The contents of the file.
    pub bytes: Bytes,
}

/// The name of a WAL file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The file's sequence number. The numbers within a WAL are consecutive.
    pub sequence: u64,
    /// The index of the first entry that the file may contain.
    pub index: u64,
}

impl SegmentName {
    /// The first file of a new WAL.
    pub const FIRST: SegmentName = SegmentName { sequence: 0, index: 0 };

    /// Parses a file name; `None` if it is not a WAL file.
    pub fn parse(name: &str) -> Option<SegmentName> {
        let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
        Some(SegmentName { sequence: parse_hex16(sequence)?, index: parse_hex16(index)? })
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.sequence, self.index)
    }
}

/// Parses exactly sixteen hexadecimal digits.
pub fn parse_hex16(digits: &str) -> Option<u64> {
    let is_hex = digits.len() == 16 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    u64::from_str_radix(digits, 16).ok().filter(|_| is_hex)
}

/// The contents of a WAL.
#[derive(Clone, Debug, Default)]
pub struct EtcdWal {
    /// The member that wrote the WAL.
    pub member: MemberId,
    /// The id of the member's cluster.
    pub cluster: u64,
    /// The last hard state that the member saved.
    pub hard_state: HardState,
    /// The snapshots that the member has taken or received.
    pub snapshots: Vec<SnapshotMetadata>,
    /// The entries in the order in which they were written. An entry replaces an earlier one with the same
    /// index and all entries after that one.
    written: Vec<Entry>,
    /// The file and offset of a torn record at the end.
    pub torn: Option<(SegmentName, u64)>,
    /// The end of the last complete record.
    pub end: AppendPoint,
}

/// The position at which appending to a WAL can continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendPoint {
    /// Bytes of complete records in the last file.
    pub offset: u64,
    /// The checksum of all records.
    pub sum: u32,
}

/// A snapshot's metadata, as stored in the WAL and in the snapshot itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMetadata {
    /// The last entry whose effects are in the snapshot.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// The voters and learners at that time. `None` before 3.5.
    pub conf_state: Option<ConfState>,
}

/// What is wrong with a WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdWalError {
    /// There are no files.
    Empty,
    /// This file does not follow the one before it.
    Sequence(SegmentName),
    /// A record is corrupt.
    Record {
        /// The file that has the record.
        segment: SegmentName,
        /// The position of the record in bytes.
        offset: u64,
        /// What is wrong with the record.
        error: RecordError,
    },
    /// No record says which member wrote the WAL.
    Nameless,
    /// The entry after this one is missing.
    Gap(LogIndex),
}

/// What is wrong with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordError {
    /// The file ends within the record.
    CutShort,
    /// The record cannot be decoded.
    Undecodable,
    /// The checksum of the record is wrong, or does not continue that of the file before.
    Checksum,
    /// The record has a type that no release of etcd writes.
    Kind(u64),
    /// The record names a different member or cluster than the beginning of the WAL.
    Identity,
}

impl fmt::Display for EtcdWalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EtcdWalError::Empty => write!(f, "there are no WAL files"),
            EtcdWalError::Sequence(name) => write!(f, "{name} does not follow the previous WAL file"),
            EtcdWalError::Record { segment, offset, error } => {
                write!(f, "{segment}: the record at byte {offset} {error}")
            }
            EtcdWalError::Nameless => write!(f, "the WAL does not identify the member that wrote it"),
            EtcdWalError::Gap(index) => write!(f, "the WAL has no entry {}", index.0 + 1),
        }
    }
}

impl fmt::Display for RecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordError::CutShort => write!(f, "is truncated"),
            RecordError::Undecodable => write!(f, "cannot be decoded"),
            RecordError::Checksum => write!(f, "has a wrong checksum"),
            RecordError::Kind(kind) => write!(f, "has unknown type {kind}"),
            RecordError::Identity => write!(f, "belongs to another member or cluster"),
        }
    }
}

impl std::error::Error for EtcdWalError {}

/// The type of the record that names the member and its cluster. The other types of records follow.
pub(super) const METADATA: u64 = 1;
pub(super) const ENTRY: u64 = 2;
pub(super) const STATE: u64 = 3;
pub(super) const CRC: u64 = 4;
pub(super) const SNAPSHOT: u64 = 5;

/// Bytes of a sector. An interrupted write leaves out whole sectors.
const SECTOR_BYTES: usize = 512;

impl EtcdWal {
    /// Reads the WAL files, sorted by name. The oldest files may have been removed.
    ///
    /// # Errors
    /// A file is missing or corrupt. A torn record at the end is not an error.
    pub fn read(segments: &[EtcdWalSegment]) -> Result<EtcdWal, EtcdWalError> {
        let (mut log, mut crc, mut identity) = (EtcdWal::default(), None, None);
        for (number, segment) in segments.iter().enumerate() {
            if number > 0 && segment.name.sequence != segments[number - 1].name.sequence + 1 {
                return Err(EtcdWalError::Sequence(segment.name));
            }
            let is_last = number + 1 == segments.len();
            let mut at = 0;
            while let Some(frame) = RecordFrame::at(&segment.bytes, at) {
                let error =
                    match frame.and_then(|frame| log.read_record(segment, &frame, &mut crc, &mut identity)) {
                        Ok(end) => {
                            at = end;
                            continue;
                        }
                        Err(error) => error,
                    };
                if !is_last || !is_torn(&segment.bytes, at, error) {
                    return Err(EtcdWalError::Record { segment: segment.name, offset: at as u64, error });
                }
                log.torn = Some((segment.name, at as u64));
                break;
            }
            log.end = AppendPoint { offset: at as u64, sum: crc.unwrap_or(0) };
        }
        match identity {
            _ if segments.is_empty() => Err(EtcdWalError::Empty),
            None => Err(EtcdWalError::Nameless),
            Some((member, cluster)) => Ok(EtcdWal { member: MemberId(member), cluster, ..log }),
        }
    }

    /// Verifies a record against the running `crc` and the first `identity` (member and cluster), updates both,
    /// and stores its contents. Returns the position of the next record.
    fn read_record(
        &mut self,
        segment: &EtcdWalSegment,
        frame: &RecordFrame,
        crc: &mut Option<u32>,
        identity: &mut Option<(u64, u64)>,
    ) -> Result<usize, RecordError> {
        let record = EtcdWalRecord::decode(&segment.bytes, frame).ok_or(RecordError::Undecodable)?;
        if record.kind == CRC {
            // The WAL may begin with any file, because each file's first record has the checksum of all earlier
            // files.
            if crc.is_some_and(|crc| crc != record.crc) {
                return Err(RecordError::Checksum);
            }
            *crc = Some(record.crc);
            return Ok(frame.end);
        }
        let sum = crc32c::crc32c_append(crc.unwrap_or(0), &record.data);
        if sum != record.crc {
            return Err(RecordError::Checksum);
        }
        match record.kind {
            METADATA => {
                let [member, cluster, _] =
                    decode_three_varints(&record.data).ok_or(RecordError::Undecodable)?;
                if identity.is_some_and(|identity| identity != (member, cluster)) {
                    return Err(RecordError::Identity);
                }
                *identity = Some((member, cluster));
            }
            ENTRY => self.written.push(decode_entry(&record.data).map_err(|_| RecordError::Undecodable)?),
            STATE => {
                self.hard_state = decode_hard_state(&record.data).map_err(|_| RecordError::Undecodable)?;
            }
            SNAPSHOT => {
                self.snapshots.push(SnapshotMetadata::decode(&record.data).ok_or(RecordError::Undecodable)?)
            }
            kind => return Err(RecordError::Kind(kind)),
        }
        *crc = Some(sum);
        Ok(frame.end)
    }

    /// The index of the last entry in the WAL or in a snapshot.
    pub fn last_index(&self) -> LogIndex {
        let snapshot = self.snapshots.last().map_or(LogIndex(0), |metadata| metadata.index);
        self.written.last().map_or(snapshot, |last| last.index.max(snapshot))
    }

    /// The entries after index `snapshot`, without those that later entries have overwritten. Entries beyond
    /// `hard_state.commit` are included, although they may be uncommitted.
    ///
    /// # Errors
    /// An entry is missing.
    pub fn entries_after(&self, snapshot: LogIndex) -> Result<Vec<Entry>, EtcdWalError> {
        let mut entries: Vec<Entry> = Vec::new();
        for entry in self.written.iter().filter(|entry| entry.index > snapshot) {
            let place = usize::try_from(entry.index.0 - snapshot.0 - 1).unwrap_or(usize::MAX);
            if place > entries.len() {
                return Err(EtcdWalError::Gap(entries.last().map_or(snapshot, |last| last.index)));
            }
            entries.truncate(place);
            entries.push(entry.clone());
        }
        Ok(entries)
    }
}

/// The position of a record and its end with the padding.
struct RecordFrame {
    record: std::ops::Range<usize>,
    end: usize,
}

impl RecordFrame {
    /// Finds the frame that begins at `at`; `None` at the end of what was written.
    fn at(bytes: &[u8], at: usize) -> Option<Result<RecordFrame, RecordError>> {
        let rest = &bytes[at..];
        if rest.is_empty() {
            return None;
        }
        let Some((field, rest)) = rest.split_first_chunk() else { return Some(Err(RecordError::CutShort)) };
        let field = u64::from_le_bytes(*field);
        if field == 0 {
            return None;
        }
        let record = usize::try_from(field & (u64::MAX >> 8)).unwrap_or(usize::MAX);
        let padding = if field >> 63 == 1 { (field >> 56) as usize & 7 } else { 0 };
        if record.checked_add(padding).is_none_or(|length| length > rest.len()) {
            return Some(Err(RecordError::CutShort));
        }
        let from = at + size_of::<u64>();
        Some(Ok(RecordFrame { record: from..from + record, end: from + record + padding }))
    }
}

struct EtcdWalRecord {
    kind: u64,
    crc: u32,
    data: Bytes,
}

impl EtcdWalRecord {
    fn decode(bytes: &Bytes, frame: &RecordFrame) -> Option<EtcdWalRecord> {
        let mut record = EtcdWalRecord { kind: 0, crc: 0, data: Bytes::new() };
        let mut reader = FieldReader::new(&bytes[frame.record.clone()]);
        while let Some(field) = reader.next().ok()? {
            match (field.number, field.value) {
                (1, FieldValue::Varint(kind)) => record.kind = kind,
                (2, FieldValue::Varint(crc)) => record.crc = u32::try_from(crc).ok()?,
                (3, FieldValue::Bytes(data)) => record.data = bytes.slice_ref(data),
                _ => return None,
            }
        }
        Some(record)
    }
}

/// True if a corrupt record looks like a torn write: the file ends within the record, or one of its sectors was
/// never written.
fn is_torn(bytes: &[u8], at: usize, error: RecordError) -> bool {
    let Some(Ok(frame)) = RecordFrame::at(bytes, at) else { return error == RecordError::CutShort };
    let mut from = frame.record.start;
    while from < frame.end {
        let to = ((from / SECTOR_BYTES + 1) * SECTOR_BYTES).min(frame.end);
        if bytes[from..to].iter().all(|byte| *byte == 0) {
            return matches!(error, RecordError::Undecodable | RecordError::Checksum);
        }
        from = to;
    }
    false
}

impl SnapshotMetadata {
    fn decode(message: &[u8]) -> Option<SnapshotMetadata> {
        let mut metadata = SnapshotMetadata::default();
        let mut reader = FieldReader::new(message);
        while let Some(field) = reader.next().ok()? {
            match (field.number, field.value) {
                (1, FieldValue::Varint(index)) => metadata.index = LogIndex(index),
                (2, FieldValue::Varint(term)) => metadata.term = Term(term),
                (3, FieldValue::Bytes(state)) => metadata.conf_state = Some(decode_conf_state(state).ok()?),
                _ => return None,
            }
        }
        Some(metadata)
    }
}

/// Reads a message of varint fields 1 to 3, where a missing one is 0. Returns `None` if it has any other field.
pub(super) fn decode_three_varints(message: &[u8]) -> Option<[u64; 3]> {
    let mut numbers = [0; 3];
    let mut reader = FieldReader::new(message);
    while let Some(field) = reader.next().ok()? {
        let FieldValue::Varint(number) = field.value else { return None };
        *numbers.get_mut(field.number as usize - 1)? = number;
    }
    Some(numbers)
}
