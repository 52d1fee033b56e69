//! Events queued for the application. They are small, because a client may cause tens of thousands of them.
//! Per-stream data is added when they are taken.

use std::collections::VecDeque;

use crate::wire::grpc::message::PREFIX_BYTES;
use crate::wire::h2::streams::StreamId;
use etchd_stdx::limits::http2::KEPT_EVENTS;

/// An event that the application has not taken yet.
#[derive(Debug)]
pub(super) struct PendingEvent {
    /// The message of a `Call` or `Message` event as it was received. It is decompressed only when the event
    /// is taken, because nothing limits the decompressed size of many messages together.
    pub(super) message: Box<[u8]>,
    pub(super) stream: StreamId,
    pub(super) what: EventKind,
    /// The number of the RPC, if the stream was live when the event was queued.
    pub(super) route: u16,
    pub(super) is_compressed: bool,
}

/// A preview of a session's next event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpcomingEvent {
    /// A request of an RPC, or a message of its stream.
    Rpc {
        /// The number of the RPC.
        route: u16,
        /// The length of the message.
        bytes: usize,
    },
    /// It may be a request or a message of any length.
    Unknown,
    /// Something else, such as a cancellation or an HTTP request, or no event at all.
    NoRpc,
}

/// The kind of `SessionEvent` that a pending event becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventKind {
    Call,
    Http,
    Request,
    Message,
    HalfClosed,
    Cancelled,
    DeadlineExceeded,
}

impl PendingEvent {
    /// The flow-control window, in bytes, that is not returned to the client until this event is taken.
    pub(super) fn window_bytes(&self) -> usize {
        match self.what {
            EventKind::Call | EventKind::Http | EventKind::Message => PREFIX_BYTES + self.message.len(),
            EventKind::Request
            | EventKind::HalfClosed
            | EventKind::Cancelled
            | EventKind::DeadlineExceeded => 0,
        }
    }

    /// The bytes of memory that the event uses: its slot in a queue that grows by doubling, its message, and the
    /// allocator's overhead.
    pub(super) fn memory(&self) -> usize {
        2 * size_of::<PendingEvent>() + 16 + self.message.len()
    }

    /// True if the event is dropped once its stream has ended. Only `Cancelled` and `DeadlineExceeded` are still
    /// delivered.
    pub(super) fn needs_live_stream(&self) -> bool {
        !matches!(self.what, EventKind::Cancelled | EventKind::DeadlineExceeded)
    }
}

/// Takes the first element of a queue. A queue that has grown long frees its memory when it becomes empty.
#[inline]
pub(super) fn pop<T>(queue: &mut VecDeque<T>) -> Option<T> {
    let first = queue.pop_front()?;
    if queue.is_empty() && queue.capacity() > KEPT_EVENTS {
        *queue = VecDeque::new();
    }
    Some(first)
}
