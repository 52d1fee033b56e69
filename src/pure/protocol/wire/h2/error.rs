//! The error codes of RFC 9113, section 7, and the errors that a peer can cause.

/// An HTTP/2 error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum H2ErrorCode {
    /// There is no error; a connection or a stream ends normally.
    NoError = 0,
    /// The peer broke a rule that has no code of its own.
    Protocol = 1,
    /// An internal error on our side.
    Internal = 2,
    /// The peer sent more bytes than its window allowed.
    FlowControl = 3,
    /// The peer did not acknowledge SETTINGS in time.
    SettingsTimeout = 4,
    /// The peer sent a frame for a closed stream.
    StreamClosed = 5,
    /// The peer sent a frame with an invalid length.
    FrameSize = 6,
    /// The stream was not processed, so the request can be retried.
    RefusedStream = 7,
    /// The result of the stream is not needed any more.
    Cancel = 8,
    /// A header block cannot be decoded.
    Compression = 9,
    /// The peer causes too much work.
    EnhanceYourCalm = 11,
}

/// A limit that a client can hit, for the counters in the metrics. The constants are described in `limits`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientLimit {
    /// `FRAMES_WITHOUT_EFFECT_BURST`: too many frames without effect.
    CheapFrames,
    /// `--client-max-bytes`: an unfinished request was rejected because its client holds too much memory.
    ClientBytes,
    /// `CONTROL_REPLIES_MAX`: too many control replies that the client has not read.
    ControlReplies,
    /// `SPARE_DESCRIPTORS_DIVISOR`: a silent connection was closed to free a descriptor for other clients.
    Descriptors,
    /// `HANDSHAKE_SECONDS`: the preface, SETTINGS, their acknowledgement or HTTP/1 headers arrived too late.
    Handshake,
    /// `HANDSHAKES_MAX`: too many connections that have not finished their handshake.
    Handshakes,
    /// `HEADER_BLOCK_BYTES_MAX` or `CONTINUATION_FRAMES_MAX`: a header block is too long.
    HeaderBlock,
    /// `HEADER_LIST_BYTES_MAX`: the decoded header fields are too long.
    HeaderList,
    /// A header block is not valid HPACK, or exceeds `HPACK_SIZE_UPDATES_MAX` or `HPACK_TABLE_BYTES_MAX`.
    Hpack,
    /// A request is not valid HTTP/1, or exceeds `HTTP1_HEAD_BYTES_MAX`, `HTTP1_FIELDS_MAX`
    /// or `HTTP_BODY_BYTES_MAX`.
    Http1,
    /// `REQUESTS_BYTES_MAX`: HTTP headers, or messages of unfinished requests, take too much memory.
    KeptBytes,
    /// `HELD_BYTES_MAX`: the sessions of the member take too much memory.
    Memory,
    /// A message exceeds the size limit.
    MessageBytes,
    /// `OUTPUT_BYTES_MAX`: the client does not read the output that it causes.
    Output,
    /// Too many keepalive PINGs arrived too early.
    Pings,
    /// An unread response or a snapshot download held too much memory or disk space.
    Pinned,
    /// The client broke any other rule of RFC 9113 that ends a connection.
    Protocol,
    /// `RESETS_BURST`: too many streams were reset before their end.
    Resets,
    /// `SETTINGS_FRAMES_BURST`: too many SETTINGS frames.
    Settings,
    /// `UNFINISHED_FRAME_SECONDS`: a frame or header block was not completed in time.
    SlowFrame,
    /// `STALLED_SECONDS_UNDER_MEMORY_PRESSURE`: the client read nothing for too long while memory was short.
    Stalled,
    /// The client has as many live streams as were advertised to it, at first `STREAMS_LIVE_MAX`.
    Streams,
    /// The client started a TLS handshake where TLS is not used.
    Tls,
    /// `WATCHES_MAX` or `WATCHES_PER_STREAM_MAX`: too many watches.
    Watches,
}

impl ClientLimit {
    /// All limits with their metric names, in discriminant order.
    pub const ALL: [(ClientLimit, &'static str); 24] = [
        (ClientLimit::CheapFrames, "cheap_frames"),
        (ClientLimit::ClientBytes, "client_bytes"),
        (ClientLimit::ControlReplies, "control_replies"),
        (ClientLimit::Descriptors, "descriptors"),
        (ClientLimit::Handshake, "handshake"),
        (ClientLimit::Handshakes, "handshakes"),
        (ClientLimit::HeaderBlock, "header_block"),
        (ClientLimit::HeaderList, "header_list"),
        (ClientLimit::Hpack, "hpack"),
        (ClientLimit::Http1, "http1"),
        (ClientLimit::KeptBytes, "kept_bytes"),
        (ClientLimit::Memory, "memory"),
        (ClientLimit::MessageBytes, "message_bytes"),
        (ClientLimit::Output, "output"),
        (ClientLimit::Pings, "pings"),
        (ClientLimit::Pinned, "pinned"),
        (ClientLimit::Protocol, "protocol"),
        (ClientLimit::Resets, "resets"),
        (ClientLimit::Settings, "settings"),
        (ClientLimit::SlowFrame, "slow_frame"),
        (ClientLimit::Stalled, "stalled"),
        (ClientLimit::Streams, "streams"),
        (ClientLimit::Tls, "tls"),
        (ClientLimit::Watches, "watches"),
    ];
}

/// Counts how often each limit was hit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitCounts {
    counts: [u32; ClientLimit::ALL.len()],
    any: bool,
}

impl LimitCounts {
    /// Counts one more hit of the limit `bound`.
    pub fn note(&mut self, bound: ClientLimit) {
        let count = &mut self.counts[bound as usize];
        *count = count.saturating_add(1);
        self.any = true;
    }

    /// Adds the counts to `totals`, in the order of [`ClientLimit::ALL`], and resets them.
    pub fn drain_into(&mut self, totals: &mut [u64; ClientLimit::ALL.len()]) {
        if !self.any {
            return;
        }
        totals.iter_mut().zip(self.counts).for_each(|(total, count)| *total += u64::from(count));
        *self = LimitCounts::default();
    }
}

/// An error caused by the peer, with its scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum H2Error {
    /// Ends the connection with GOAWAY, whose debug data contains the text.
    Connection(H2ErrorCode, &'static str),
    /// Ends the connection with `ENHANCE_YOUR_CALM`, because a limit was hit.
    Bound(ClientLimit, &'static str),
    /// Ends one stream with RST_STREAM.
    Stream(u32, H2ErrorCode),
}

impl H2Error {
    /// A connection error with the code PROTOCOL_ERROR.
    pub(super) fn protocol(text: &'static str) -> H2Error {
        H2Error::Connection(H2ErrorCode::Protocol, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_named_in_the_order_of_their_numbers() {
        for (number, (bound, name)) in ClientLimit::ALL.iter().enumerate() {
            assert_eq!(*bound as usize, number, "{name}");
        }
    }
}
