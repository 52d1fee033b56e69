//! Lets some events overtake the calls that wait.

use super::super::RequestMetadata;
use super::super::events::{EventKind, pop};
use super::{MemoryPurpose, RpcSession, SessionEvent};

impl RpcSession {
    /// Returns the next event, leaving the calls that `may_overtake` rejects in `held_calls`. Under backpressure or
    /// while the client is throttled for resets, only `Writable` events are returned.
    pub(crate) fn poll_overtaking(
        &mut self,
        may_overtake: impl Fn(u16, &RequestMetadata, &[u8]) -> bool,
    ) -> Option<SessionEvent> {
        if let Some(stream) = self.poll_space() {
            return Some(SessionEvent::Writable { stream });
        }
        // A list request that overtakes may still have to wait for its turn. Such requests get an extra budget as
        // large as that of the requests before them.
        let account = &self.connection.account;
        let has_space =
            account.held(MemoryPurpose::LongRequests) / 2 <= account.bytes_max(MemoryPurpose::LongRequests);
        if !has_space || self.delayed_until.is_some() || self.connection.is_backlogged() {
            return None;
        }
        loop {
            let pending = match self.next_held_overtakes(&may_overtake) {
                Some(true) => self.held_calls.remove(self.held_in_order)?,
                Some(false) => {
                    self.held_in_order += 1;
                    continue;
                }
                None => {
                    let next = pop(&mut self.events)?;
                    if matches!(next.what, EventKind::Call | EventKind::Http) {
                        self.held_calls.push_back(next);
                        continue;
                    }
                    next
                }
            };
            if let Some(event) = self.take_event(pending) {
                return Some(event);
            }
        }
    }

    /// Whether the first unchecked call in `held_calls` may overtake earlier calls, or `None` if all are checked.
    fn next_held_overtakes(
        &mut self,
        may_overtake: impl Fn(u16, &RequestMetadata, &[u8]) -> bool,
    ) -> Option<bool> {
        let held = self.held_calls.get(self.held_in_order)?;
        if held.what != EventKind::Call || held.is_compressed {
            return Some(false);
        }
        let call = self.connection.find(held.stream).and_then(|key| self.connection.app(key));
        Some(call.is_some_and(|call| may_overtake(held.route, &call.meta, &held.message)))
    }
}
