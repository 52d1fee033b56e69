//! Keeps the entry payloads that startup reads within the memory limit.
//!
//! A member that ran with a higher limit, or none, can leave a WAL that exceeds its current memory. The payloads
//! are then spilled to temporary files until they are replayed. The WAL's own segments are not mapped, because
//! they are overwritten while Raft still holds their entries.

use std::collections::VecDeque;

use bytes::Bytes;
use etchd_stdx::limits::log::REPLAY_BLOCK_BYTES;
use etchd_stdx::types::LogIndex;

/// Which payloads startup keeps, and where.
pub(super) struct PayloadPolicy {
    /// Entries up to this index are verified, but not kept.
    unwanted: LogIndex,
    /// The last entry already assigned to memory or a file.
    placed: LogIndex,
    /// The remaining memory budget in bytes.
    space: u64,
}

impl PayloadPolicy {
    /// A policy that keeps the payloads after the index `unwanted`: the first `space` bytes in memory, the rest in
    /// files.
    pub(super) fn after(unwanted: LogIndex, space: u64) -> PayloadPolicy {
        PayloadPolicy { unwanted, placed: unwanted, space }
    }

    /// True if the payload of the entry at `index` must be kept.
    pub(super) fn is_wanted(&self, index: LogIndex) -> bool {
        index > self.unwanted
    }

    /// Drops the unwanted payloads, and spills new ones beyond the budget to files. If no file can be created,
    /// they stay in memory.
    pub(super) fn drop_or_spill<'a>(
        &mut self,
        payloads: impl Iterator<Item = (LogIndex, &'a mut Bytes)>,
        copy_to_file: impl Fn(&[u8]) -> Option<Bytes>,
    ) {
        let mut surplus = VecDeque::new();
        for (index, payload) in payloads {
            if !self.is_wanted(index) {
                *payload = Bytes::new();
            } else if index > self.placed {
                self.placed = index;
                self.space = self.space.saturating_sub(payload.len() as u64);
                surplus.extend((self.space == 0 && !payload.is_empty()).then_some(payload));
            }
        }
        while !surplus.is_empty() {
            // Use small files, so that disk space is freed gradually as the entries are applied.
            let (mut block, mut count) = (Vec::new(), 0);
            while count < surplus.len() && block.len() < REPLAY_BLOCK_BYTES {
                block.extend_from_slice(surplus[count]);
                count += 1;
            }
            let Some(mut copy) = copy_to_file(&block) else {
                self.space = u64::MAX;
                return;
            };
            surplus.drain(..count).for_each(|payload| *payload = copy.split_to(payload.len()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    const HALF: usize = REPLAY_BLOCK_BYTES / 2;

    fn numbered(payloads: &mut [Bytes]) -> impl Iterator<Item = (LogIndex, &mut Bytes)> {
        (1..).map(LogIndex).zip(payloads)
    }

    #[test]
    fn payloads_beyond_the_space_move_to_files_once() {
        let written: Vec<Bytes> = (0..8).map(|byte| vec![byte; HALF].into()).collect();
        let (mut read, files) = (written.clone(), RefCell::new(Vec::new()));
        let copy = |bytes: &[u8]| {
            files.borrow_mut().push(Bytes::copy_from_slice(bytes));
            files.borrow().last().cloned()
        };
        let mut payloads = PayloadPolicy::after(LogIndex(1), 3 * HALF as u64 + 1);
        payloads.drop_or_spill(numbered(&mut read[..4]), copy);
        assert!(files.borrow().is_empty());
        payloads.drop_or_spill(numbered(&mut read[..6]), copy);
        payloads.drop_or_spill(numbered(&mut read), copy);
        assert!(read[0].is_empty() && read[1..] == written[1..]);
        let is_in_file = |payload: &Bytes| {
            files.borrow().iter().any(|file| file.as_ptr_range().contains(&payload.as_ptr()))
        };
        let places: Vec<bool> = read[1..].iter().map(is_in_file).collect();
        assert_eq!((files.borrow().len(), places), (2, vec![false, false, false, true, true, true, true]));
    }

    #[test]
    fn payloads_stay_if_no_file_can_be_made() {
        let mut read = vec![Bytes::from_static(b"one"), Bytes::from_static(b"two")];
        PayloadPolicy::after(LogIndex(0), 1).drop_or_spill(numbered(&mut read), |_| None);
        assert_eq!(read, ["one", "two"]);
    }
}
