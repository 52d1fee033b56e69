//! Decides whether a log write waits for more entries, which is known as group commit.
//!
//! Always true: no write waits for longer than [`WAIT`]. A single entry never waits if the write before it
//! had a single entry, too, and neither does a hurried one. If waiting does not fill a block, it is tried less and less often.
//!
//! A write consists of whole blocks, and a block has room for some dozens of small requests. If many clients
//! put at the same time, a fast disk would otherwise write a block for every three or four requests. That
//! would be three times the bytes, and more work for the processor that all threads share.

use std::time::Duration;

use etchd_stdx::time::Monotonic;

/// The longest wait. If there are many clients, a dozen requests arrive in this time, and it is short
/// compared with the time that they wait for each other.
const WAIT: Duration = Duration::from_millis(2);
/// The largest number of writes that do not wait after a wait in vain.
const PAUSE_WRITES_MAX: u32 = 1_024;

/// The recent writes, from which the next decision follows.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    /// The time since which the next write has waited.
    since: Option<Monotonic>,
    /// The number of entries in the last write.
    last: usize,
    /// The number of coming writes that do not wait.
    pause: u32,
    /// The length of the pause after the next wait in vain. After the first such wait there is no pause,
    /// because clients pause too.
    next_pause: u32,
    /// True if the next write that does not fill a block must not wait.
    skips_group_commit: bool,
}

impl GroupCommit {
    /// Lets the entries that were proposed so far be written without waiting for more.
    pub(super) fn hurry(&mut self) {
        self.skips_group_commit = true;
    }

    /// True if the next write should wait for more entries. It could begin now, with `entries` entries.
    pub(super) fn waits(&mut self, entries: usize, fills_block: bool, now: Monotonic) -> bool {
        let waits = entries > 0 && self.is_worth_it(entries, fills_block, now);
        if !waits && entries > 0 {
            self.last = entries;
        }
        waits
    }

    fn is_worth_it(&mut self, entries: usize, fills_block: bool, now: Monotonic) -> bool {
        let is_lone = entries == 1 && self.last <= 1;
        // A write of full blocks may leave the hurried entry for the next one.
        if fills_block || std::mem::take(&mut self.skips_group_commit) || is_lone {
            if self.since.take().is_some() {
                self.next_pause = 0;
            }
            return false;
        }
        if self.pause > 0 {
            self.pause -= 1;
            return false;
        }
        let since = *self.since.get_or_insert(now);
        if now.since(since) < WAIT {
            return true;
        }
        self.since = None;
        self.pause = self.next_pause;
        self.next_pause = (self.next_pause * 2).clamp(1, PAUSE_WRITES_MAX);
        false
    }

    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.since.map(|since| since + WAIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hurried_entry_does_not_wait_also_if_a_full_block_is_written_before_it() {
        let (mut group_commit, now) = (GroupCommit::default(), Monotonic::default());
        assert!(group_commit.waits(3, false, now));
        group_commit.hurry();
        assert!(!group_commit.waits(12, true, now) && !group_commit.waits(2, false, now));
        assert!(group_commit.waits(2, false, now), "later entries wait again");
    }

    #[test]
    fn many_fill_a_block_and_few_are_soon_left_alone() {
        let mut group_commit = GroupCommit::default();
        let start = Monotonic::default();
        for _ in 0..100 {
            assert!(
                !group_commit.waits(1, false, start) && !group_commit.waits(0, false, start),
                "a lone client never waits"
            );
        }
        for round in 0..100_u32 {
            let now = start + WAIT * round;
            assert!(group_commit.waits(if round == 0 { 3 } else { 1 }, false, now));
            assert!(group_commit.waits(8, false, now + WAIT / 2));
            assert!(!group_commit.waits(12, true, now + WAIT / 2));
            assert_eq!(group_commit.next_timeout(), None);
        }
        // No other request arrives.
        let (mut now, mut waited) = (start + WAIT * 200, 0);
        for _ in 0..10_000 {
            if group_commit.waits(3, false, now) {
                assert_eq!(group_commit.next_timeout(), Some(now + WAIT));
                (now, waited) = (now + WAIT, waited + 1);
                assert!(!group_commit.waits(3, false, now), "no longer than that");
            }
        }
        assert!((10..25).contains(&waited), "{waited} waits in 10,000 writes");
    }
}
