//! The changes and notes on their way to the place. They are stored one at a time, and in their order.

use std::collections::VecDeque;

use bytes::Bytes;

use super::messages::{Config, Effect};
use super::retry::{PAUSE_MAX, Retry};
use crate::names::{ChainId, Kind, Object, Time};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// The objects that wait.
#[derive(Default)]
pub(super) struct Outbox {
    /// Changes have the time until which their chain is complete with them.
    objects: VecDeque<(Object, Bytes, Time)>,
    bytes: usize,
    is_storing: bool,
    /// True from the moment at which too much waits, until half of it is stored.
    pub is_full: bool,
    retry: Retry,
    /// The last moment at which the next object of changes had no contents, and the end of the last one.
    pub empty_at: Monotonic,
    pub sealed_at: Monotonic,
    /// The last changes that were stored, and that time of them.
    stored: Option<(Object, Time)>,
}

impl Outbox {
    pub(crate) fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    pub(crate) fn has_notes(&self) -> bool {
        self.objects.iter().any(|(object, ..)| object.kind != Kind::Changes)
    }

    pub(crate) fn push(&mut self, object: Object, contents: Bytes, complete_until: Time, now: Monotonic) {
        self.bytes += contents.len();
        self.objects.push_back((object, contents, complete_until));
        self.empty_at = now;
        self.sealed_at = now;
    }

    pub(crate) fn push_note(&mut self, note: Object) {
        self.objects.push_back((note, Bytes::new(), 0));
    }

    /// True once each time that it becomes full.
    pub(crate) fn has_filled(&mut self, config: &Config) -> bool {
        self.bytes >= config.waiting_bytes_max && !std::mem::replace(&mut self.is_full, true)
    }

    /// Begins to store the next object, if that is due.
    pub(crate) fn store(&mut self, now: Monotonic) -> Option<Effect> {
        let (object, contents, _) = self.objects.front()?;
        if self.is_storing || !self.retry.is_due(now) {
            return None;
        }
        self.is_storing = true;
        Some(Effect::Store(*object, contents.clone()))
    }

    pub(crate) fn failed(&mut self, now: Monotonic) {
        self.is_storing = false;
        self.retry.delay(now, PAUSE_MAX);
    }

    /// Takes out the object that the place has now.
    pub(crate) fn stored(&mut self, config: &Config) -> Object {
        let (object, contents, complete_until) = self.objects.pop_front().expect("it was being stored");
        if object.kind == Kind::Changes {
            self.stored = Some((object, complete_until));
        }
        self.is_storing = false;
        self.retry = Retry::default();
        self.bytes -= contents.len();
        self.is_full &= self.bytes > config.waiting_bytes_max / 2;
        object
    }

    /// The last revision of a chain that the place has, and the time until which it has all.
    pub(crate) fn reached(&self, chain: ChainId) -> Option<(Revision, Time)> {
        self.stored.filter(|(object, _)| object.chain == chain).map(|(object, time)| (object.last, time))
    }
}
