//! A segment that does not exist yet. A new WAL begins with one, and recovery moves the tail of a WAL to one.

use bytes::Bytes;

use super::format::{
    BATCH_EARLY, BATCH_HEADER_BYTES, BatchEncoder, BatchHeader, FrameKind, HARD_STATE_FRAME_BYTES,
    IDENTITY_FRAME_BYTES, Lsn, SEGMENT_HEADER_BYTES, SegmentHeader, WalFrame, WalIdentity, block_aligned,
    decode_frames, frame_bytes,
};
use super::{RecoveryStart, ResumePoint, WalConfig};
use crate::raft::{Entry, HardState};
use etchd_stdx::types::{LogIndex, Term};

/// Writes to carry out in this order before anything else happens:
///
/// 1. create a file of `segment_bytes` zeros, sync it, and sync its directory;
/// 2. write `batches` at [`SEGMENT_HEADER_BYTES`] and sync;
/// 3. write `header` at 0 and sync.
///
/// A crash before the end of step 3 leaves a file without a header, which recovery ignores. The segments that
/// the tail came from are untouched, so nothing is lost. On any error the process has to stop.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct FreshSegment {
    /// The number for the file's name. It is greater than that of every file that was seen.
    pub number: u64,
    /// Size of the file in bytes.
    pub segment_bytes: u64,
    /// The number of an unused segment file of that size. It is renamed to `number`, so that startup needs no
    /// space on a full disk and no time to write zeros.
    pub recycled: Option<u64>,
    /// The batches that are written before the header, in whole blocks.
    pub batches: Vec<u8>,
    /// The header's block.
    pub header: Vec<u8>,
}

/// A valid batch that recovery moves to the fresh segment.
#[derive(Debug, Clone)]
pub(super) struct TailBatch {
    pub(super) header: BatchHeader,
    pub(super) bytes: Bytes,
    /// Term and index of the last entry before it.
    pub(super) before: (Term, LogIndex),
}

/// The fields from which a fresh segment is built.
pub(super) struct FreshSpec {
    pub(super) number: u64,
    pub(super) salt: u64,
    pub(super) identity: WalIdentity,
    pub(super) first_lsn: Lsn,
    /// Term and index of the entry before the first one.
    pub(super) before: (Term, LogIndex),
    pub(super) first_batch_number: u64,
    /// The position up to which recovery has proven the WAL durable (M in `recovery`). The batches claim this
    /// position, which holds even if the header is never written.
    pub(super) durable_to: Lsn,
    pub(super) hard_state: HardState,
    pub(super) last: (Term, LogIndex),
}

/// Builds a fresh segment with one batch for each group of frames, and the point at which a writer resumes after
/// it. The identity and the hard state precede the first group's frames. If there is no group, one batch holds only
/// these two.
pub(super) fn build_fresh_segment(
    config: &WalConfig,
    spec: &FreshSpec,
    mut groups: Vec<Vec<WalFrame<'_>>>,
) -> (FreshSegment, ResumePoint) {
    if groups.is_empty() {
        groups.push(Vec::new());
    }
    let mut batches = Vec::new();
    let mut batch_number = spec.first_batch_number;
    for (nth, frames) in groups.iter().enumerate() {
        let mut used = BATCH_HEADER_BYTES;
        used += if nth == 0 { IDENTITY_FRAME_BYTES + HARD_STATE_FRAME_BYTES } else { 0 };
        used += frames.iter().map(|frame| frame_bytes(frame.payload.len())).sum::<usize>();
        let start = batches.len();
        batches.resize(start + block_aligned(used), 0);
        let mut encoder = BatchEncoder::new(
            &mut batches[start..],
            BatchHeader {
                bytes: 0,
                used_bytes: 0,
                segment: spec.number,
                salt: spec.salt,
                lsn: spec.first_lsn.plus(start as u64),
                batch_number,
                durable_to: spec.durable_to,
                frames: 0,
                flags: BATCH_EARLY,
            },
        );
        if nth == 0 {
            push_identity(&mut encoder, &spec.identity);
            push_hard_state(&mut encoder, &spec.hard_state);
        }
        frames.iter().for_each(|frame| encoder.push(frame));
        let header = encoder.finish();
        assert_eq!(header.used_bytes as usize, used, "the sizes were counted right");
        batch_number += 1;
    }
    let end = spec.first_lsn.plus(batches.len() as u64);
    let filled = (SEGMENT_HEADER_BYTES + batches.len()) as u64;
    // The small first size is used only if half of it stays free.
    let segment_bytes = if filled <= config.segment_bytes_first / 2 {
        config.segment_bytes_first
    } else {
        config.segment_bytes.max(filled)
    };
    let mut header = vec![0; SEGMENT_HEADER_BYTES];
    SegmentHeader {
        number: spec.number,
        salt: spec.salt,
        first_lsn: spec.first_lsn,
        first_index: spec.before.1.next(),
        // All batches are synced before the header is written.
        durable_to: end.max(spec.durable_to),
        file_bytes: segment_bytes,
    }
    .encode(&mut header);
    let resume = ResumePoint {
        salt: spec.salt,
        identity: spec.identity,
        segment: spec.number,
        segment_bytes,
        offset: filled,
        lsn: end,
        claimed: end,
        batch_number,
        hard_state: spec.hard_state,
        last: spec.last,
        start: RecoveryStart {
            first_lsn: spec.first_lsn,
            batch_number: spec.first_batch_number,
            durable_to: end.max(spec.durable_to),
            before: spec.before,
        },
        former: Vec::new(),
        unused: Vec::new(),
        highest: spec.number,
    };
    (FreshSegment { number: spec.number, segment_bytes, recycled: None, batches, header }, resume)
}

/// Splits entries into groups of at most one batch's size.
pub(super) fn group_into_batches<'a>(config: &WalConfig, entries: &'a [Entry]) -> Vec<Vec<WalFrame<'a>>> {
    let mut groups: Vec<Vec<WalFrame<'_>>> = Vec::new();
    let mut payload_bytes = 0;
    for entry in entries {
        payload_bytes += entry.payload.len();
        match groups.last_mut().filter(|_| payload_bytes <= config.batch_bytes_max) {
            Some(group) => group.push(WalFrame::of_entry(entry)),
            None => {
                groups.push(vec![WalFrame::of_entry(entry)]);
                payload_bytes = entry.payload.len();
            }
        }
    }
    groups
}

/// Returns the frames to copy when recovery moves a batch to a fresh segment. The identity and the hard state are
/// omitted, because the fresh segment gets its own.
pub(super) fn kept_frames(batch: &TailBatch) -> Vec<WalFrame<'_>> {
    let mut frames = Vec::new();
    decode_frames(&batch.header, &batch.bytes, |frame, _| match frame.kind {
        FrameKind::Entry | FrameKind::SnapshotMarker | FrameKind::ConfState => frames.push(frame),
        FrameKind::HardState | FrameKind::Identity => {}
    })
    .expect("the batch was decoded before it was kept");
    frames
}

pub(super) fn push_identity(encoder: &mut BatchEncoder<'_>, identity: &WalIdentity) {
    let mut payload = [0; 16];
    payload[..8].copy_from_slice(&identity.cluster_id.to_le_bytes());
    payload[8..].copy_from_slice(&identity.member_id.to_le_bytes());
    encoder.push(&WalFrame::other(FrameKind::Identity, Term(0), LogIndex(0), &payload));
}

pub(super) fn push_hard_state(encoder: &mut BatchEncoder<'_>, state: &HardState) {
    let vote = state.vote.0.to_le_bytes();
    encoder.push(&WalFrame::other(FrameKind::HardState, state.term, state.commit, &vote));
}
