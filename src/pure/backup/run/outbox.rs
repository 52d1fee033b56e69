//! The upload queue for change objects and notes. They are stored one at a time, in order.

use std::collections::VecDeque;

use bytes::Bytes;

use super::messages::{RunConfig, RunEffect};
use super::retry::{PAUSE_MAX, RetryBackoff};
use crate::names::{BackupObject, BackupTime, ChainId, ObjectKind};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// The objects waiting for upload.
#[derive(Default)]
pub(super) struct UploadOutbox {
    /// For a change object, the time is its chain's `complete_until` when it was sealed.
    objects: VecDeque<(BackupObject, Bytes, BackupTime)>,
    bytes: usize,
    is_storing: bool,
    /// Set when the queue reaches its byte limit, and cleared when it has drained to half of that.
    pub is_full: bool,
    retry: RetryBackoff,
    /// When the next change object was last empty. `sealed_at` is when the previous one was sealed.
    pub empty_at: Monotonic,
    pub sealed_at: Monotonic,
    /// The last stored change object, and its `complete_until`.
    stored: Option<(BackupObject, BackupTime)>,
}

impl UploadOutbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// True if a note, an empty object whose name carries its information, is waiting for upload.
    pub(crate) fn has_notes(&self) -> bool {
        self.objects.iter().any(|(object, ..)| object.kind != ObjectKind::Changes)
    }

    /// Queues a finished change object, and restarts the timers for the next one. With it, the chain has every revision
    /// committed before `complete_until`.
    pub(crate) fn push(
        &mut self,
        object: BackupObject,
        contents: Bytes,
        complete_until: BackupTime,
        now: Monotonic,
    ) {
        self.bytes += contents.len();
        self.objects.push_back((object, contents, complete_until));
        self.empty_at = now;
        self.sealed_at = now;
    }

    /// Queues an empty object whose name carries its information.
    pub(crate) fn push_note(&mut self, note: BackupObject) {
        self.objects.push_back((note, Bytes::new(), 0));
    }

    /// Sets `is_full` if the queue has reached its byte limit. Returns true only if it was not set before.
    pub(crate) fn mark_if_full(&mut self, config: &RunConfig) -> bool {
        self.bytes >= config.waiting_bytes_max && !std::mem::replace(&mut self.is_full, true)
    }

    /// Starts uploading the next object, if that is due.
    pub(crate) fn start_upload(&mut self, now: Monotonic) -> Option<RunEffect> {
        let (object, contents, _) = self.objects.front()?;
        if self.is_storing || !self.retry.is_due(now) {
            return None;
        }
        self.is_storing = true;
        Some(RunEffect::Store(*object, contents.clone()))
    }

    pub(crate) fn upload_failed(&mut self, now: Monotonic) {
        self.is_storing = false;
        self.retry.delay(now, PAUSE_MAX);
    }

    /// Dequeues the object whose upload has succeeded.
    pub(crate) fn upload_succeeded(&mut self, config: &RunConfig) -> BackupObject {
        let (object, contents, complete_until) = self.objects.pop_front().expect("it was being stored");
        if object.kind == ObjectKind::Changes {
            self.stored = Some((object, complete_until));
        }
        self.is_storing = false;
        self.retry = RetryBackoff::default();
        self.bytes -= contents.len();
        self.is_full &= self.bytes > config.waiting_bytes_max / 2;
        object
    }

    /// The last stored revision of a chain, and the time up to which the stored chain is complete. `None` unless
    /// the last stored change object belongs to this chain.
    pub(crate) fn stored_up_to(&self, chain: ChainId) -> Option<(Revision, BackupTime)> {
        self.stored.filter(|(object, _)| object.chain == chain).map(|(object, time)| (object.last, time))
    }
}
