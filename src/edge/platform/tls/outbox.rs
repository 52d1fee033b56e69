//! The encrypted data that is to be sent to a client. Records have to be sent in the order in which they were
//! encrypted, with one send at a time.

use std::mem;

/// The queue of encrypted data of one connection.
#[derive(Debug, Default)]
pub(super) struct EncryptedOutbox {
    /// `Some` while a send is in flight. The value is true if the session awaits its completion.
    sending: Option<bool>,
    /// Encrypted data queued behind the in-flight send.
    waiting: Vec<u8>,
    /// True if the session waits until `waiting` has been sent.
    is_awaited: bool,
}

impl EncryptedOutbox {
    /// Returns encrypted `bytes` for sending now, or queues them and returns `None` if a send is in flight. Empty input
    /// also yields `None`. `is_awaited` means that the caller wants to learn from `sent` when they have been sent.
    pub(super) fn push(&mut self, bytes: Vec<u8>, is_awaited: bool) -> Option<Vec<u8>> {
        if bytes.is_empty() {
            return None;
        }
        if self.sending.is_none() {
            self.sending = Some(is_awaited);
            return Some(bytes);
        }
        self.is_awaited |= is_awaited;
        if self.waiting.is_empty() {
            self.waiting = bytes
        } else {
            self.waiting.extend_from_slice(&bytes)
        }
        None
    }

    /// Handles the completion of the in-flight send. Returns the queued bytes to send next, if any, and whether the
    /// completed send had bytes that were pushed with `is_awaited`.
    pub(super) fn sent(&mut self) -> (Option<Vec<u8>>, bool) {
        let was_awaited = self.sending.take().unwrap_or(false);
        let next = mem::take(&mut self.waiting);
        let is_awaited = mem::take(&mut self.is_awaited);
        (self.push(next, is_awaited), was_awaited)
    }

    /// True if no send is in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.sending.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_leave_in_order_and_the_session_hears_of_its_own() {
        let mut outbox = EncryptedOutbox::default();
        assert_eq!(outbox.push(vec![], true), None);
        assert_eq!(outbox.push(vec![1], false), Some(vec![1]));
        assert_eq!(outbox.push(vec![2], true), None);
        assert_eq!(outbox.push(vec![3], false), None);
        assert_eq!(outbox.sent(), (Some(vec![2, 3]), false));
        assert_eq!(outbox.sent(), (None, true));
        assert!(outbox.is_empty());
        assert_eq!(outbox.sent(), (None, false));
    }
}
