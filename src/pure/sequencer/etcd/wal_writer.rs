//! Writes etcd's WAL, with the records that `wal` reads.
//!
//! Owns: the running checksum. It encodes entries and hard states as bytes to append to the last WAL file.
//! Always true: numbers are written even if they are 0, as etcd did up to 3.5.
//! Not here: files and their names.

use super::wal::{CRC, ENTRY, EtcdWal, METADATA, SNAPSHOT, STATE};
use etchd_consensus::peer_wire::{conf_state_len, encode_conf_state};
use etchd_consensus::raft::{Entry, HardState, MemberId, SnapshotMeta};
use etchd_protocol::wire::protobuf as pb;

/// The length of a record is padded to a multiple of this many bytes.
const ALIGN: usize = 8;

/// Encodes records. The checksum of each record covers all records before it.
#[derive(Debug)]
pub struct EtcdWalWriter {
    pub(super) sum: u32,
}

impl EtcdWalWriter {
    /// Starts a WAL whose first entry will be entry 1, unless a snapshot record follows.
    pub fn begin(member: MemberId, cluster: u64, out: &mut Vec<u8>) -> EtcdWalWriter {
        let mut writer = EtcdWalWriter { sum: 0 };
        writer.append_record(CRC, &[], out);
        writer.append_record(METADATA, &encode_varint_fields(&[member.0, cluster]), out);
        writer.append_record(SNAPSHOT, &encode_varint_fields(&[0, 0]), out);
        writer
    }

    /// Continues a WAL after its last complete record.
    pub fn resume(log: &EtcdWal) -> EtcdWalWriter {
        EtcdWalWriter { sum: log.end.sum }
    }

    /// Appends a snapshot record. etcd ignores it until a hard state has committed its index.
    pub(super) fn snapshot(&mut self, meta: &SnapshotMeta, out: &mut Vec<u8>) {
        let mut message = encode_varint_fields(&[meta.index.0, meta.term.0]);
        pb::put_message_head(&mut message, 3, conf_state_len(&meta.conf_state));
        encode_conf_state(&meta.conf_state, &mut message);
        self.append_record(SNAPSHOT, &message, out);
    }

    /// Appends entries, followed by the hard state.
    pub fn save(&mut self, entries: &[Entry], hard_state: Option<HardState>, out: &mut Vec<u8>) {
        for entry in entries {
            let mut message = encode_varint_fields(&[entry.kind as u64, entry.term.0, entry.index.0]);
            pb::put_bytes_field(&mut message, 4, &entry.payload);
            self.append_record(ENTRY, &message, out);
        }
        if let Some(HardState { term, vote, commit }) = hard_state {
            self.append_record(STATE, &encode_varint_fields(&[term.0, vote.0, commit.0]), out);
        }
    }

    pub(super) fn append_record(&mut self, kind: u64, data: &[u8], out: &mut Vec<u8>) {
        // A record without data leaves the checksum as it is.
        self.sum = crc32c::crc32c_append(self.sum, data);
        let mut record = encode_varint_fields(&[kind, u64::from(self.sum)]);
        pb::put_bytes_field(&mut record, 3, data);
        let padding = record.len().next_multiple_of(ALIGN) - record.len();
        let mark = if padding > 0 { 0x80 | padding as u64 } else { 0 };
        out.extend((mark << 56 | record.len() as u64).to_le_bytes());
        out.extend(record);
        out.resize(out.len() + padding, 0);
    }
}

/// Encodes the numbers as the protobuf varint fields 1, 2, ..., including zeros.
pub(super) fn encode_varint_fields(numbers: &[u64]) -> Vec<u8> {
    let mut message = Vec::new();
    for (field, number) in (1..).zip(numbers) {
        pb::put_key(&mut message, field, pb::VARINT);
        pb::put_varint(&mut message, *number);
    }
    message
}
