//! Tracks the objects needed to restore the newest state, and checks that backup storage still has them.
//!
//! Each check covers the base and one page of changes, so its cost does not grow with the chain. Every second
//! check covers the newest changes, which a disk is most likely to lose. The others cycle through all pages.

use std::collections::VecDeque;
use std::time::Duration;

use super::messages::{RunConfig, RunEffect};
use super::retry::RetryBackoff;
use crate::names::{BackupObject, ObjectKind};
use etchd_stdx::time::Monotonic;

/// The number of objects in one page of an S3 listing.
const PAGE: usize = 1_000;
/// While changes are being stored, checks are this many intervals apart, clamped to `PAUSE`. Otherwise its upper
/// limit applies.
const INTERVALS: u32 = 10;
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The longest backoff after failed checks. The run may only have write permission.
const FAILED_PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// An object with its stored size in bytes.
type StoredObject = (BackupObject, u64);

/// The last base of a run, and the changes that follow it.
#[derive(Default)]
pub(super) struct ChainInventory {
    base: Option<StoredObject>,
    changes: VecDeque<StoredObject>,
    /// The objects of the check in flight.
    requested: Vec<StoredObject>,
    checks: usize,
    checked_at: Monotonic,
    has_updates: bool,
    retry: RetryBackoff,
}

impl ChainInventory {
    /// Records a stored base snapshot or change object, and forgets the changes that the last base makes unnecessary.
    /// Other kinds are ignored. `bytes` is the stored size.
    pub(crate) fn add(&mut self, object: BackupObject, bytes: u64) {
        match object.kind {
            ObjectKind::Base => self.base = Some((object, bytes)),
            ObjectKind::Changes => self.changes.push_back((object, bytes)),
            _ => return,
        }
        self.has_updates |= object.kind == ObjectKind::Base || object.after < object.last;
        let Some((base, _)) = self.base else { return };
        while self.changes.front().is_some_and(|(it, _)| (it.chain, it.last) <= (base.chain, base.after)) {
            self.changes.pop_front();
        }
    }

    /// If a check is due, returns the effect that queries backup storage for the lengths of the base and one page
    /// of changes. The last base must belong to the current chain.
    pub(crate) fn start_check_if_due(&mut self, config: &RunConfig, now: Monotonic) -> Option<RunEffect> {
        let busy_pause = config.interval.saturating_mul(INTERVALS).clamp(PAUSE.0, PAUSE.1);
        let is_due = now.since(self.checked_at) >= if self.has_updates { busy_pause } else { PAUSE.1 };
        let base = self.base?;
        if !is_due || !self.requested.is_empty() || !self.retry.is_due(now) {
            return None;
        }
        // Even checks cover the newest page, and odd ones advance through all pages.
        let first = match self.checks % 2 {
            0 => self.changes.len().saturating_sub(PAGE),
            _ => self.checks / 2 * PAGE,
        };
        let ends_round = self.checks % 2 == 1 && first + PAGE >= self.changes.len();
        self.checks = if ends_round { 0 } else { self.checks + 1 };
        self.has_updates = false;
        let page = self.changes.iter().skip(first.min(self.changes.len().saturating_sub(PAGE))).take(PAGE);
        self.requested = std::iter::once(base).chain(page.copied()).collect();
        Some(RunEffect::Check(base.0, self.requested[1..].iter().map(|(object, _)| *object).collect()))
    }

    /// Compares the sizes that backup storage reports with the sizes uploaded, and returns the first object that is
    /// missing or differs. `lengths` is `None` if the check failed, and has `None` for a missing object.
    pub(crate) fn finish_check(
        &mut self,
        lengths: Option<&[Option<u64>]>,
        now: Monotonic,
    ) -> Option<BackupObject> {
        let requested = std::mem::take(&mut self.requested);
        self.checked_at = now;
        match lengths {
            Some(_) => self.retry = RetryBackoff::default(),
            None => self.retry.delay(now, FAILED_PAUSE_MAX),
        }
        // If a newer base was stored meanwhile, these objects may have expired.
        if requested.first() != self.base.as_ref() {
            return None;
        }
        let lengths = lengths?;
        let mut pairs = requested.into_iter().zip(lengths);
        pairs.find(|((_, bytes), found)| Some(*bytes) != **found).map(|((object, _), _)| object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::tests::catalogue;

    #[test]
    fn a_round_of_checks_finds_any_object_of_a_long_chain() {
        let names: String = (1..3_500).map(|at| format!(" c1:{at}-{}@{at}", at + 1)).collect();
        let all = catalogue(&format!("b1:1-1@1{names}"));
        for (lost, checks) in [(0, 1), (3_499, 1), (1, 2), (1_001, 4), (2_400, 6)] {
            let (mut inventory, lost) = (ChainInventory::default(), all.objects()[lost]);
            all.objects().iter().for_each(|object| inventory.add(*object, 9));
            let found = (1..9).find(|nth| {
                let now = Monotonic(0) + PAUSE.1 * *nth;
                let Some(RunEffect::Check(base, page)) =
                    inventory.start_check_if_due(&RunConfig::default(), now)
                else {
                    panic!()
                };
                assert_eq!(page.len(), PAGE);
                let lengths: Vec<_> =
                    [base].iter().chain(&page).map(|it| (*it != lost).then_some(9)).collect();
                inventory.finish_check(Some(&lengths), now) == Some(lost)
            });
            assert_eq!(found, Some(checks), "{lost}");
        }
    }
}
