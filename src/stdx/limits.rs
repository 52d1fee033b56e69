//! Limits that users can hit, and constants that several files share. Each states its unit, its rationale, and
//! what happens when it is reached. A constant that only tunes one file is defined in that file.
//!
//! Compile-time assertions at the end of a group check how its limits relate to each other.

/// Limits on requests and their contents.
pub mod request {
    /// Client versions whose requests each shard counts separately. Requests from any further version are counted
    /// under clients that send no version.
    pub const CLIENT_VERSIONS_MAX: usize = 64;
    /// Unread response bytes that may be queued on a stream while its client keeps sending requests. Above this,
    /// the stream's next requests wait.
    pub const UNREAD_RESPONSES_BYTES_MAX: usize = 256 * 1024;
    /// Maximum bytes of a marshalled log entry: the default of `--max-request-bytes`. A larger request is rejected
    /// with `etcdserver: request is too large`.
    pub const REQUEST_BYTES_MAX_DEFAULT: usize = 1_572_864;
    /// The largest effective `--max-request-bytes`, because neither etcd nor etchd accepts a peer message over 512
    /// MiB.
    pub const REQUEST_BYTES_MAX: usize = 500 << 20;
    /// Bytes that etcd adds to `--max-request-bytes` to get the gRPC message size limit. A larger message is
    /// rejected with ResourceExhausted.
    pub const ENVELOPE_BYTES: usize = 512 * 1024;
    /// Maximum operations in a transaction, including nested transactions: the default of `--max-txn-ops`.
    pub const TXN_OPS_MAX_DEFAULT: usize = 128;
    /// Maximum nesting depth of transactions, regardless of `--max-txn-ops`, because more would overflow a
    /// thread's stack. A deeper transaction is rejected with `etcdserver: too many operations in txn request`.
    pub const TXN_LEVELS_MAX: usize = 149;
    /// Maximum nesting depth of protobuf messages, including the outermost, as in Go. A deeper message fails to
    /// decode.
    pub const PROTOBUF_LEVELS_MAX: usize = 10_000;
    /// Maximum lease TTL in seconds. A longer one is rejected with `etcdserver: too large lease TTL`.
    pub const LEASE_TTL_SECONDS_MAX: i64 = 9_000_000_000;
    /// Maximum entries that are committed but not yet applied. Above this, proposals are rejected with
    /// `etcdserver: too many requests`.
    pub const APPLY_BACKLOG_ENTRIES_MAX: u64 = 5_000;
    /// Maximum proposals from one shard that await the sequencer's reply (the shard's credits). At this limit, the
    /// shard stops taking requests from its clients.
    pub const PROPOSALS_OUTSTANDING_MAX: usize = 4_096;
    /// Maximum bytes of a shard's outstanding proposals, including what transactions reserve for their responses.
    /// At this limit, the shard also stops taking requests. When little memory is left, all shards share a quarter
    /// of what remains.
    pub const PROPOSAL_BYTES_OUTSTANDING_MAX: usize = 64 << 20;
    /// Bytes that one transaction reserves for its response. Without a cap, one with nested transactions could
    /// reserve everything and block the shard's other clients.
    pub const RESERVED_BYTES_MAX: usize = 1 << 20;
}

/// Per-connection limits on buffered memory, by purpose (`wire::h2::account`). Some purposes are limited
/// elsewhere: streams by their count, queued requests by the connection window, and watches by their own limits.
///
/// Incomplete messages and gRPC metadata are limited only by `HELD_BYTES_MAX` and `--client-max-bytes`. A
/// client that interleaves thousands of large puts sends the headers and one stream window of each before the
/// first is complete. Flow control cannot make it finish the puts one at a time: all streams share the connection
/// window, so closing it would also block the puts that could finish.
pub mod account {
    /// Maximum bytes in the headers of waiting non-gRPC HTTP/2 requests (a short header block can decode to a
    /// megabyte), plus complete messages that wait for the end of their requests. A stream that exceeds the limit
    /// together with other streams is reset with REFUSED_STREAM.
    pub const REQUESTS_BYTES_MAX: usize = 3 << 20;
    /// Bytes of unfinished requests that a connection may hold even when its client is over `--client-max-bytes`,
    /// so that keepalives, logins and operator commands can arrive in fragments. Above this, a request that grows
    /// is rejected.
    pub const UNFINISHED_BYTES_FREE: usize = 64 * 1024;
    /// Bytes of an incomplete message that a client-streaming call may hold even above `UNFINISHED_BYTES_FREE`. A
    /// keepalive is shorter.
    pub const STREAM_BYTES_FREE: usize = 16;
    /// Bytes charged against `--client-max-bytes` for each watch. This covers a key and range end of up to half
    /// this size together. Longer ones are charged on top.
    pub const WATCH_BYTES: usize = 256;
    /// Maximum bytes of unsent responses. Most of a long response references the key space and is not counted.
    /// Above this, the connection's next requests wait, as do earlier reads that were waiting for ReadIndex or the
    /// disk. Responses on streams that the client has paused count against `STALLED_SEND_BYTES_MAX` instead,
    /// unless the shard or the client is under memory pressure.
    ///
    /// Long responses in progress may hold half this much for their record references and requests. A single
    /// response may hold more if the key space makes it that long. Above that, the next long response waits, while
    /// short ones are still built. The requests that wait for this reason may also hold half this much. Above
    /// that, all requests on the connection wait.
    pub const RESPONSES_BYTES_MAX: usize = 1 << 20;
    /// Maximum long responses that a connection builds concurrently. Further ones wait. A long transaction
    /// response or a lease list is built in one piece, with no other long response in progress.
    pub const LONG_RESPONSES_MAX: u32 = 4;
    /// Milliseconds that a connection's other long responses wait for one that is built in one piece. After that
    /// they proceed alongside it, because a proposal that was lost with its leader gets no reply for a long time.
    pub const HEAD_START_MILLISECONDS: u64 = 1_000;
}

/// Limits on responses.
pub mod response {
    /// Stored messages up to this many bytes are copied into a response. Larger ones are sent by reference.
    /// Sending a separate piece costs about as much as copying this many bytes.
    pub const RECORD_COPIED_BYTES_MAX: usize = 4_096;
    /// Enough bytes for a response header and a few integers.
    pub const SMALL_BYTES: usize = 72;
    /// Maximum records in a range response that is built in one piece. A longer response is built in parts, as the
    /// client reads it.
    pub const WHOLE_RECORDS_MAX: usize = 64;
    /// Approximate bytes in each part of a long response.
    pub const PART_BYTES: usize = 64 * 1024;
    /// Response bytes that one work unit builds.
    pub const BYTES_PER_UNIT: usize = 512;
    /// Bytes of a snapshot in one message, as in etcd.
    pub const SNAPSHOT_BLOB_BYTES: usize = 32 * 1024;
}

/// Limits of HTTP/2 and gRPC, per connection unless stated otherwise.
pub mod http2 {
    /// Maximum frame payload in bytes, received or sent (the default of RFC 9113). A longer frame is a
    /// FRAME_SIZE_ERROR.
    pub const FRAME_BYTES_MAX: usize = 16_384;
    /// Maximum bytes of a compressed header block, including CONTINUATION frames. A longer one closes the
    /// connection.
    pub const HEADER_BLOCK_BYTES_MAX: usize = 2 * HEADER_LIST_BYTES_MAX;
    /// Maximum CONTINUATION frames per header block, enough for the longest block. More close the connection.
    pub const CONTINUATION_FRAMES_MAX: usize = HEADER_BLOCK_BYTES_MAX / FRAME_BYTES_MAX;
    /// Maximum bytes of a decoded header list, counting name, value and 32 for each field. The limit is
    /// advertised. A request with a longer list is rejected.
    pub const HEADER_LIST_BYTES_MAX: usize = HTTP1_HEAD_BYTES_MAX;
    /// Bytes of the decoder's dynamic HPACK table.
    pub const HPACK_TABLE_BYTES_MAX: usize = 4_096;
    /// Maximum dynamic table size updates in one header block. More are a COMPRESSION_ERROR.
    pub const HPACK_SIZE_UPDATES_MAX: usize = 2;
    /// Maximum live streams on a new connection. Their tables take about 2 MiB. The limit is advertised, so
    /// clients queue further calls instead of starting them. A stream above it is reset with REFUSED_STREAM.
    pub const STREAMS_LIVE_MAX: usize = 16_384;
    /// Streams kept available for calls other than watches and keepalives. Those streams never end, so calls
    /// queued behind them would wait forever. When fewer are left, the connection raises its advertised limit by
    /// this number.
    pub const STREAMS_FOR_CALLS_MIN: u32 = 8_192;
    /// The highest stream limit that a connection advertises, regardless of configuration.
    pub const STREAMS_ADVERTISED_MAX: u32 = 1 << 20;
    /// Our receive window for a stream, in bytes. The rest of a longer message waits to be admitted (see
    /// `LONG_MESSAGE_BYTES_AT_ONCE`).
    pub const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
    /// Our receive window for a connection, in bytes. Complete messages consume it until they are handled. When it
    /// is exhausted, further messages wait at the client.
    pub const CONNECTION_WINDOW_BYTES: u32 = 2 << 20;
    /// Maximum bytes by which the connection window grows while calls wait on a connection that renews leases.
    /// This covers the long messages that were already admitted.
    pub const EXTRA_WINDOW_BYTES_MAX: usize = 2 * LONG_MESSAGE_BYTES_AT_ONCE;
    /// Total bytes of long messages (longer than a stream window) that a new connection admits at a time. One
    /// message is always admitted. The others wait, each buffering at most one stream window on the server, so a
    /// client may start any number of them.
    pub const LONG_MESSAGE_BYTES_AT_ONCE: usize = 4 << 20;
    /// Maximum unsent control replies (PING and SETTINGS acknowledgements, RST_STREAM). More close the connection.
    pub const CONTROL_REPLIES_MAX: usize = 256;
    /// Response bytes that may be queued on a stream before their producer has to wait.
    pub const STREAM_SEND_BYTES_MAX: usize = 256 * 1024;
    /// Response bytes that may be queued on a connection before their producers have to wait.
    pub const CONNECTION_SEND_BYTES_MAX: usize = 2 << 20;
    /// Response bytes that each stream may always queue, regardless of other streams. Otherwise one unread stream
    /// could starve all the others.
    pub const STREAM_SEND_BYTES_MIN: usize = 4 * 1024;
    /// Response bytes that may be queued on a connection if all but `CONNECTION_SEND_BYTES_MAX` of them are
    /// blocked on their own stream windows. This is enough for 20 paused RangeStreams with their longest messages.
    /// Above this, the connection's next requests wait.
    pub const STALLED_SEND_BYTES_MAX: usize = 64 << 20;
    /// Maximum bytes of unsent frames that need no flow-control window (headers, trailers, control frames). More
    /// close the connection. At a quarter of this, the session stops reading input.
    pub const OUTPUT_BYTES_MAX: usize = 1 << 20;
    /// Short responses and messages are appended directly to the output buffer while it holds at most this many
    /// bytes. Above this, they are queued on their streams.
    pub const DIRECT_OUTPUT_BYTES_MAX: usize = 64 * 1024;
    /// Response pieces up to this many bytes are coalesced by copying. Longer ones are sent by reference.
    pub const COPIED_PIECE_BYTES_MAX: usize = 4 * 1024;
    /// Pieces of shared memory up to this many bytes are also copied, because the copy takes less memory than the
    /// references.
    pub const COPIED_SHARED_PIECE_BYTES_MAX: usize = 256;
    /// Capacity of the token bucket for frames without effect (PING, empty DATA, a WINDOW_UPDATE that unblocks
    /// nothing, and others). Useful frames earn some tokens back. A client that empties the bucket gets
    /// ENHANCE_YOUR_CALM.
    pub const FRAMES_WITHOUT_EFFECT_BURST: u32 = 10_000;
    /// Refill rate of the `FRAMES_WITHOUT_EFFECT_BURST` bucket.
    pub const FRAMES_WITHOUT_EFFECT_PER_SECOND: u32 = 1_000;
    /// Sent response bytes that earn one WINDOW_UPDATE, which then does not count as a frame without effect. A
    /// message has at least five bytes, and a client may return the credit for each message separately, once to
    /// the stream and once to the connection.
    pub const RETURNED_BYTES_PER_UPDATE: u64 = 2;
    /// Late frames tolerated for each stream that we rejected, reset or completed while its client was still
    /// sending, since the client could not know. This covers the DATA frames that fill a stream window, a
    /// WINDOW_UPDATE and an RST_STREAM. Further late frames count as frames without effect.
    pub const LATE_FRAMES_PER_STREAM: u32 = 6;
    /// Maximum allowance of late frames on a connection. A client may start 100,000 puts at once that are rejected
    /// before their DATA arrives. The cap keeps a hostile client from saving up more. Further late frames count as
    /// frames without effect.
    pub const LATE_FRAMES_MAX: u32 = 100_000;
    /// Capacity of the token bucket for SETTINGS frames. A client that empties it gets ENHANCE_YOUR_CALM.
    pub const SETTINGS_FRAMES_BURST: u32 = 20;
    /// Refill rate of the `SETTINGS_FRAMES_BURST` bucket.
    pub const SETTINGS_FRAMES_PER_SECOND: u32 = 2;
    /// Tokens that may be missing from the `RESETS_BURST` bucket without delaying new requests. When more are
    /// missing, new requests wait for the bucket to refill to this level.
    pub const RESETS_UNDELAYED_MAX: u32 = 1_000;
    /// Capacity of the token bucket for streams that the client reset, or made us reset, before they ended.
    /// Completed requests earn tokens back, because many clients may legitimately time out during an outage.
    /// Closing a watch is legitimate too, so a reset is free if the response bytes already sent are at least those
    /// still queued, or at least `FRAME_BYTES_MAX`. A client that empties the bucket gets ENHANCE_YOUR_CALM.
    pub const RESETS_BURST: u32 = 10_000;
    /// Age in milliseconds at which resetting a stream becomes free. Its client has waited in vain, as all do
    /// during an outage, and the stream limit caps the rate of such resets. On a busy connection, the effective
    /// age may be twice this.
    pub const RESET_FREE_MILLISECONDS: u64 = 100;
    /// Refill rate of the `RESETS_BURST` bucket.
    pub const RESETS_PER_SECOND: u32 = 1_000;
    /// Maximum events that a connection's driver has not polled yet. Above this, no input is read.
    pub const EVENTS_WAITING_MAX: usize = 4_096;
    /// Maximum bytes of a status message before percent-encoding. A longer one is truncated.
    pub const STATUS_TEXT_BYTES_MAX: usize = 4_096;
    /// Maximum bytes after `application/grpc+` in `content-type`, which the response echoes. A longer subtype is
    /// rejected with 415.
    pub const CONTENT_SUBTYPE_BYTES_MAX: usize = 128;
    /// Timeout in seconds for each of: from a connection's first byte to the end of the preface; from there to the
    /// client's SETTINGS and its acknowledgement of ours; and completing HTTP/1 headers once they have begun. A
    /// slower client is disconnected.
    pub const HANDSHAKE_SECONDS: u64 = 10;
    /// Seconds within which a header block, or a frame other than DATA, has to be complete once it has begun.
    /// A slower client gets ENHANCE_YOUR_CALM.
    pub const UNFINISHED_FRAME_SECONDS: u64 = 10;
    /// Milliseconds that a stopping server waits for the next request on an idle connection. Over HTTP/2 this
    /// applies only to a single-member cluster.
    pub const DRAIN_IDLE_MILLISECONDS: u64 = 100;
    /// Seconds that a stopping server gives its clients to close their connections.
    pub const DRAIN_SECONDS: u64 = 5;
    /// Seconds after which the only member of a cluster, when stopping, drops a client that neither sends nor
    /// reads.
    pub const FROZEN_SECONDS: u64 = 1;
    /// Seconds that a client has to read the last bytes of a finished connection before it is closed forcibly.
    pub const LINGER_SECONDS: u64 = 10;
    /// Maximum header fields in a client's HTTP/1 request, as many as an HTTP/2 header list can have. A request
    /// with more is rejected with 431, and the connection is closed.
    pub const HTTP1_FIELDS_MAX: usize = HEADER_LIST_BYTES_MAX / 32;
    /// Maximum bytes of an HTTP/1 request body, enough for a request of `REQUEST_BYTES_MAX_DEFAULT` in base64.
    /// With a larger `--max-request-bytes`, the limit is twice the maximum message size. A longer body is rejected
    /// with 413, and the connection is closed.
    pub const HTTP_BODY_BYTES_MAX: usize = 4 << 20;
    /// Bytes of a rejected body that are read and discarded, within `LINGER_SECONDS`, so that the client can read
    /// the error response. If more arrive, the connection is closed.
    pub const HTTP1_SKIPPED_BYTES_MAX: usize = 256 << 20;
    /// Approximate bytes of a JSON response that are written at a time. A shorter response has a Content-Length,
    /// and a longer one is chunked.
    pub const JSON_PART_BYTES: usize = 16 * 1024;
    /// Maximum streaming requests in one JSON gateway body. A body with more is rejected with 400.
    pub const JSON_REQUESTS_MAX: usize = 4_096;
    /// Maximum nesting depth of arrays and objects in a JSON request, as in Go. A deeper body is rejected with
    /// 400.
    pub const JSON_LEVELS_MAX: usize = 10_000;
    /// Maximum bytes of a client's HTTP/1 headers, as in Go. A request with more is rejected with 431, and the
    /// connection is closed.
    pub const HTTP1_HEAD_BYTES_MAX: usize = (1 << 20) + 4_096;
    /// Maximum bytes of a peer's HTTP/1 headers, enforced like `HTTP1_HEAD_BYTES_MAX`. This is also how much of a
    /// client's input is read ahead while its request is being served.
    pub const HTTP1_SHORT_HEAD_BYTES_MAX: usize = 16 * 1024;

    /// Bytes of buffer capacity that a connection keeps for its next request. Capacity beyond that is freed.
    pub const KEPT_CAPACITY_BYTES: usize = 4 * 1024;
    /// Capacity, in events, that an empty queue may keep. A queue with more capacity frees its memory.
    pub const KEPT_EVENTS: usize = 64;

    const _: () = assert!(RESETS_UNDELAYED_MAX < RESETS_BURST);
    const _: () =
        assert!(LATE_FRAMES_PER_STREAM as usize >= STREAM_WINDOW_BYTES as usize / FRAME_BYTES_MAX + 2);
    const _: () = assert!(STREAM_WINDOW_BYTES <= CONNECTION_WINDOW_BYTES);
    const _: () = assert!(STREAM_SEND_BYTES_MAX <= CONNECTION_SEND_BYTES_MAX);
    const _: () = assert!(STREAM_SEND_BYTES_MIN <= STREAM_SEND_BYTES_MAX / 2);
    const _: () = assert!(CONNECTION_SEND_BYTES_MAX <= STALLED_SEND_BYTES_MAX);
    const _: () = assert!(DIRECT_OUTPUT_BYTES_MAX + FRAME_BYTES_MAX < OUTPUT_BYTES_MAX / 4);
    // Percent-encoding can triple the length of a status message, which has to fit into one HEADERS frame.
    const _: () = assert!(3 * STATUS_TEXT_BYTES_MAX + 1_024 <= FRAME_BYTES_MAX);
    const _: () = assert!(COPIED_PIECE_BYTES_MAX < FRAME_BYTES_MAX);
}

/// Work budgets that split long tasks into slices, in the units of `stdx::work`.
pub mod slice {
    /// Units for applying entries in one turn.
    pub const APPLY_UNITS: u32 = 1_000;
    /// Bytes of new records after which a turn starts applying no further entry. This equals what one turn can
    /// receive. With less, a follower would receive large entries faster than it applies them.
    pub const APPLY_BYTES: usize =
        super::shard::RECEIVE_BUFFERS as usize * super::shard::RECEIVE_BUFFER_BYTES;
    /// Units that one connection's requests may use before it yields to other connections. They cover handling and
    /// decompressing the requests, and the first slice of their reads.
    pub const EVENTS_UNITS: u32 = 2_048;
    /// Units for the requests of all connections of a shard in one turn.
    pub const EVENTS_UNITS_PER_TURN: u32 = 16_384;
    /// Base cost in units of one client event, on top of the cost of its bytes and of the reads that it causes.
    pub const EVENT_UNITS: u32 = 8;
    /// Minimum units charged for a proposal, on top of its request. They represent the work of the sequencer and
    /// the kernel.
    pub const PROPOSAL_UNITS: u32 = 8;
    /// Units for the first slice of a read, enough to serve a Kubernetes page of 500 keys at once.
    pub const READ_BEGIN_UNITS: u32 = 600;
    /// Units for all long reads of a shard in one turn.
    pub const RANGE_UNITS: u32 = 128;
    /// Units after which a sequencer turn starts no further list of leases, or of a lease's keys. Each list is
    /// built in one piece.
    pub const LEASE_LIST_UNITS: u32 = 1_000;
    /// Units for one slice of cleaning after a compaction, which takes about 100 us.
    pub const CLEAN_UNITS: u32 = 500;
    /// Nanoseconds between cleaning slices. The pauses keep the kernel's scheduler willing to run the event loop
    /// immediately. Cleaning a million revisions takes about 7 s.
    pub const CLEAN_INTERVAL_NANOSECONDS: u64 = 300_000;
    /// Bytes of entries in one append message from a leader. A larger entry is sent alone. A member that was sent
    /// this much gets the next entries in a later turn.
    pub const APPEND_BYTES: usize = 256 << 10;
    /// Units for delivering watch events in a shard, per turn.
    pub const WATCH_UNITS: u32 = 1_000;
}

/// Each client's fair share under contention (`clients::front::schedule::shares`).
pub mod shares {
    /// Units for the requests of one client in a turn, while several clients are active. They take about 100
    /// us.
    pub const TURN_UNITS: u32 = 256;
    /// Proposals that a client may always have in flight on a member while other clients also write.
    pub const WINDOW_PROPOSALS_MIN: usize = 64;
    /// Bytes of proposals that such a client may always have in flight. The last proposal may exceed this.
    pub const WINDOW_BYTES_MIN: usize = 256 << 10;
    /// A client's window, in proposals, is the latency of the fastest recent write divided by this. It is about
    /// twice the CPU time of a put.
    pub const PROPOSAL_NANOSECONDS: u64 = 8_000;
    /// Like `PROPOSAL_NANOSECONDS`, for the window in bytes. It corresponds to a disk that writes 200 MB/s.
    pub const BYTE_NANOSECONDS: u64 = 5;
    /// Maximum apply cost in units of a client's in-flight proposals on a shard, estimated from its recent ones.
    /// This is about 50 ms of work. One proposal is always allowed.
    pub const APPLY_UNITS_MAX: usize = 1 << 19;
    /// Replaces `APPLY_UNITS_MAX` while other clients also write. This is a few milliseconds of work.
    pub const SHARED_APPLY_UNITS_MAX: usize = 1 << 15;
    /// Keepalives, health checks and other urgent events that a connection may handle at a time after its client
    /// has used up its share.
    pub const URGENT_EVENTS_MAX: u32 = 64;
    /// Maximum bytes of an urgent event's message.
    pub const URGENT_BYTES_MAX: usize = 1_024;
    /// Maximum consecutive turns in which long reads yield to requests and bulk sends.
    pub const TURNS_WITHOUT_READS_MAX: u32 = 3;
    /// A delay of at least this many milliseconds counts as time in which keepalives could not be received. This
    /// applies to a late turn, and to a slow WAL write that keepalives are queued behind.
    pub const DEAF_MILLISECONDS_MIN: u64 = 200;
}

/// When greedy clients are throttled, and for how long (`clients::front::schedule::pace`,
/// `state::usage::crowding`).
pub mod pace {
    /// Units that a client may use on a shard above its rate before it counts as greedy. This is enough for an 8
    /// MB list or 1,000 puts.
    pub const BURST_UNITS: u64 = 16_384;
    /// Lower limit on the measured CPU time per unit, in nanoseconds.
    pub const UNIT_NANOSECONDS_MIN: u64 = 50;
    /// Upper limit on the measured CPU time per unit, in nanoseconds. The thread also works for watchers and
    /// peers, and this cap keeps that work from starving a greedy client.
    pub const UNIT_NANOSECONDS_MAX: u64 = 1_500;
    /// Minimum units of work over which the CPU time per unit is measured.
    pub const MEASURED_UNITS_MIN: u64 = 1_024;
    /// Nanoseconds of each run-queue wait that are ignored, because an idle CPU may need that long to wake.
    pub const WAKE_NANOSECONDS: u64 = 10_000;
    /// Milliseconds for which the CPUs count as contended after excessive run-queue waits. Throttling ends the
    /// waits, so modest clients see a few of them once per period.
    pub const CROWDED_MILLISECONDS: u64 = 5_000;
    /// Milliseconds for which one request from a modest client keeps greedy clients throttled. A probe once a
    /// second costs them little.
    pub const MODEST_MILLISECONDS: u64 = 50;
}

/// Limits on the usage statistics of clients and prefixes (`state::usage`).
pub mod usage {
    /// Clients kept for each metric and period. The same number of prefixes is kept.
    pub const NAMES_KEPT: usize = 32;
    /// Maximum depth of the key prefixes that are counted.
    pub const LEVELS_MAX: usize = 4;
    /// Maximum bytes of a prefix or a user name. Longer prefixes are not counted, and longer names are truncated.
    pub const NAME_BYTES_MAX: usize = 256;
    /// Maximum bytes of a key in the access log and the slow-request log.
    pub const LOGGED_KEY_BYTES_MAX: usize = 512;
    /// Prefixes that a size scan keeps for each of its four metrics.
    pub const SIZE_ROWS_MAX: usize = 256;
    /// Records from which the sizes of the largest prefixes are estimated when the data reaches the quota.
    pub const SIZE_SAMPLES: u64 = 4_096;
    /// Seconds for which a client counts as active after its last request.
    pub const COMPETITION_SECONDS: u64 = 10;
    /// Maximum nanoseconds of a core's time that are attributed to one unit of a client's work.
    pub const UNIT_NANOSECONDS_MAX: u64 = 4_000;
}

/// Thresholds for lease expiry (`state::lease`, `sequencer::node::leases`).
pub mod leases {
    /// The leader's backlog, in entries, at which a client of another member may have used up its credits. Its
    /// keepalives are then queued behind its writes, which the leader cannot see.
    pub const BACKLOG_ENTRIES_MIN: u64 = super::request::PROPOSALS_OUTSTANDING_MAX as u64 / 4;
    /// The counterpart of [`BACKLOG_ENTRIES_MIN`] in bytes of uncommitted entries.
    pub const BACKLOG_BYTES_MIN: usize = super::request::PROPOSAL_BYTES_OUTSTANDING_MAX / 8;
}

/// Limits on the memory and disk space that slow clients pin (`clients::front::pinned`).
pub mod pinned {
    /// Seconds for which a response may stay unread, or pin compacted data, before it can be aborted.
    pub const GRACE_SECONDS: u64 = 1;
    /// Milliseconds for which a response may stay unread while the last spare memory is running out.
    pub const URGENT_GRACE_MILLISECONDS: u64 = 200;
    /// Seconds without a read after which a snapshot download counts as stalled, and is aborted sooner.
    pub const SNAPSHOT_STALL_SECONDS: u64 = 5;
    /// Seconds without a read after which a watch stream no longer pins compacted revisions.
    /// A physical compaction or a defragmentation shortens this to one second.
    pub const WATCH_STALL_SECONDS: u64 = 5;
}

/// Limits of the Lock and Election services.
pub mod locks {
    /// Seconds for which a lost deletion of an abandoned key is retried, or this many election timeouts if that is
    /// longer. After that the key stays until Unlock or the end of its lease.
    pub const WITHDRAWAL_SECONDS: u32 = 30;
}

/// Limits on watches.
pub mod watch {
    /// Maximum watches on one stream. A further one is created and immediately cancelled.
    pub const WATCHES_PER_STREAM_MAX: usize = 1_000_000;
    /// Maximum distinct revisions in one response to a watcher that is catching up, as in etcd.
    pub const CATCH_UP_REVISIONS_MAX: usize = 1_000;
    /// Maximum watches on a member, across all shards. A further one is created and immediately cancelled. Watches
    /// requested on several shards in the same turn may exceed the limit.
    pub const WATCHES_MAX: usize = 4_000_000;
    /// Event bytes that one turn may queue on a watch stream whose client has read all earlier events. This is
    /// enough for a few revisions to a thousand watchers of one key. Above this, the stream's watchers fall behind
    /// and have to catch up.
    pub const STREAM_QUEUE_BYTES_MAX: usize = 4 << 20;
    /// Bytes that may be queued on a stalled watch stream (one whose client has not read the earlier events),
    /// before `STALLED_QUEUE_BYTES_PER_WATCH` is added. Above this, the stream's watchers fall behind, and cost
    /// nothing until the client reads.
    ///
    /// Actual memory use is usually far lower, because watchers share encoded events. The session holds copies of
    /// at most half this many bytes, and a send in flight holds as much again. So 1,000 stalled streams with one
    /// watch each hold 35 MiB here, 18 MiB in sessions and 18 MiB in sends, plus one message each. The limit fits
    /// a few hundred events, so falling behind and catching up adds little cost per event.
    pub const STALLED_QUEUE_BYTES: usize = 32 * 1024;
    /// Bytes that each watch on the stream adds to `STALLED_QUEUE_BYTES`, up to `STREAM_QUEUE_BYTES_MAX`, because
    /// each watch has to catch up separately.
    pub const STALLED_QUEUE_BYTES_PER_WATCH: usize = 4 * 1024;
    /// Responses that a stalled stream may queue even above its byte limit, as in etcd, so that a compaction does
    /// not cancel a watch whose client has paused briefly. They may use only the first half of `QUEUES_BYTES_MAX`,
    /// and each stream only half of what is left of that half, which is 10 MiB for a single stream.
    pub const STALLED_QUEUE_MESSAGES: usize = 128;
    /// Maximum bytes queued on all watch streams of a shard. A stalled stream may queue only a fraction of the
    /// remaining budget, so its limit shrinks as the queues fill. When the budget is exhausted, only an empty
    /// queue accepts another message. When little memory is left, the shards share a quarter of what remains.
    pub const QUEUES_BYTES_MAX: usize = 64 << 20;
    /// A stalled stream may use the remaining budget divided by this.
    pub const QUEUES_PARTS: usize = 4;
    /// Bytes charged for a queued message's slot and envelope, on top of its events.
    pub const MESSAGE_OVERHEAD_BYTES: usize = 64;
    /// Once a slice has copied this many bytes of events, it references shorter records too instead of copying
    /// them. The previous values of one revision may not fit in memory.
    pub const COPIED_BYTES_MAX: usize = 2 << 20;
    /// Seconds for which a gRPC watch without permission waits for a new grant, before it is cancelled.
    pub const DENIED_HOLD_SECONDS: u64 = 5;
    /// Seconds that a client has to react to the cancellation of its stream's last watch, before the stream ends.
    pub const CANCEL_GRACE_SECONDS: u64 = 1;
    /// Units that one event flow may use before it yields to the next.
    pub const QUANTUM_UNITS: u32 = 64;
    /// Milliseconds between two periodic progress messages, the default of
    /// `--watch-progress-notify-interval`.
    pub const PROGRESS_INTERVAL_MILLIS_DEFAULT: u64 = 600_000;
    /// The shortest such interval in milliseconds. A shorter one is raised to this, as in etcd.
    pub const PROGRESS_INTERVAL_MILLIS_MIN: u64 = 100;

    const _: () = assert!(WATCHES_PER_STREAM_MAX <= WATCHES_MAX);
    const _: () = assert!(STALLED_QUEUE_BYTES + STALLED_QUEUE_BYTES_PER_WATCH <= STREAM_QUEUE_BYTES_MAX);
    const _: () = assert!(STREAM_QUEUE_BYTES_MAX * QUEUES_PARTS <= QUEUES_BYTES_MAX);
    const _: () = assert!(PROGRESS_INTERVAL_MILLIS_MIN <= PROGRESS_INTERVAL_MILLIS_DEFAULT);
    const _: () = assert!(QUANTUM_UNITS <= super::slice::WATCH_UNITS);
}

/// Limits of the WAL.
pub mod log {
    /// On-disk alignment of a batch and its parts, in bytes.
    pub const BLOCK_BYTES: usize = 4_096;
    /// Bytes of the very first segment. It is small so that a server with an empty directory starts quickly.
    pub const SEGMENT_BYTES_FIRST: u64 = 4 << 20;
    /// Bytes of every later segment.
    pub const SEGMENT_BYTES: u64 = 16 << 20;
    /// Maximum payload bytes in one batch. The remaining entries wait for the next batch.
    pub const BATCH_BYTES_MAX: usize = 4 << 20;
    /// Bytes of each memory block that holds WAL entries during replay at startup. The allocator gives a block of
    /// this size its own mapping, and unmaps it once its entries are applied. Smaller blocks would stay in the
    /// heap alongside the records built from them.
    pub const REPLAY_BLOCK_BYTES: usize = super::shard::MAPPED_BLOCK_BYTES_MIN as usize;
    /// Bytes of entries that may be applied while they are still queued behind a WAL write. Each entry is rounded
    /// up to whole blocks, so this is 2,048 small entries. Above this, entries are applied only once they are on
    /// the local disk.
    pub const APPLY_LEAD_BYTES_MAX: u64 = 8 << 20;
    /// Maximum payload bytes of an entry. The format's length fields have 32 bits, and a batch with only this
    /// entry has to fit. This is an assertion, not a client limit: requests are rejected far below it.
    pub const ENTRY_BYTES_MAX: usize = 1 << 30;
    /// Bytes reserved for hard states and the leader's own entries in a segment whose successor could not be
    /// created. When only the reserve is left, proposals are rejected with `etcdserver: no space`, and writes wait
    /// for the next segment.
    pub const SPACE_RESERVE_BYTES: u64 = 128 << 10;

    const _: () = assert!(SPACE_RESERVE_BYTES < SEGMENT_BYTES_FIRST / 2);
    const _: () = assert!((BATCH_BYTES_MAX as u64) < SEGMENT_BYTES);
    const _: () = assert!(ENTRY_BYTES_MAX < u32::MAX as usize - BATCH_BYTES_MAX);
    /// WAL write buffers that are reused: one is written while the other is filled. When both are in use, a
    /// temporary buffer is allocated.
    pub const POOLED_BUFFERS: u16 = 2;
    /// Bytes of each pooled buffer.
    pub const POOLED_BUFFER_BYTES: usize = 1 << 20;
    /// Bytes of the buffer that is kept for larger batches. Only the part that was ever touched is resident.
    pub const LARGE_BUFFER_BYTES: usize = 2 * BATCH_BYTES_MAX;
    /// Milliseconds for which the server retries locking the data directory. A killed process keeps the lock for
    /// about 40 ms.
    pub const LOCK_RETRY_MILLISECONDS: u64 = 3_000;
    /// Consecutive WAL writes with no other work arriving, after which the event loop performs the next write
    /// inline and blocks on it. One client's puts reach this count in about 50 ms.
    pub const INLINE_WRITE_THRESHOLD: u32 = 256;

    const _: () = assert!(POOLED_BUFFER_BYTES.is_multiple_of(BLOCK_BYTES));
    const _: () = assert!(SEGMENT_BYTES_FIRST.is_multiple_of(BLOCK_BYTES as u64));
    const _: () = assert!(SEGMENT_BYTES.is_multiple_of(BLOCK_BYTES as u64));
}

/// Limits of Raft.
pub mod raft {
    /// Maximum payload bytes in one message of forwarded proposals. A larger proposal is sent alone.
    pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
    /// Maximum unacknowledged append messages per member, as in etcd. The member gets no more until it responds.
    pub const INFLIGHT_MESSAGES_MAX: usize = 512;
    /// Maximum payload bytes in a member's unacknowledged appends. The last message may exceed this. It is more
    /// than TCP keeps in flight with Linux's default buffers, so it does not slow down a distant member.
    pub const INFLIGHT_BYTES_MAX: usize = 8 << 20;
    /// Maximum payload bytes that a leader has accepted but not committed. Above this, its own proposals wait, and
    /// forwarded ones are dropped.
    pub const UNCOMMITTED_BYTES_MAX: usize = 128 << 20;
    /// Bytes of applied entries kept in memory for slightly lagging members: about what is written between two
    /// checkpoints. With a large data set, up to `CATCH_UP_ENTRIES` are kept. Fewer bytes are kept when the data
    /// needs the memory. A member that lags further gets a snapshot. A single-member cluster keeps none.
    pub const LOG_BYTES_KEPT: usize = 32 << 20;
    /// Maximum bytes of the in-memory Raft log, not counting its extra budget with a large data set. When the log
    /// exceeds both this and `CATCH_UP_ENTRIES`, a member that is catching up needs a snapshot. A follower above
    /// this limit accepts no more entries until it has applied some.
    pub const LOG_BYTES_MAX: usize = 256 << 20;
    /// Entries kept for lagging members: the default of `--snapshot-catchup-entries`. While a member is catching
    /// up, the leader keeps them regardless of their size. Otherwise they may take half as much memory as the
    /// data, because beyond that a snapshot is hardly larger.
    pub const CATCH_UP_ENTRIES: u64 = 5_000;
    /// Maximum non-voting members: the default of `--max-learners`. A further one is rejected with `etcdserver:
    /// too many learner members in cluster`.
    pub const LEARNERS_MAX_DEFAULT: usize = 1;
    /// Maximum reads that wait for a read index. When local reads exceed this, the oldest is dropped. When
    /// forwarded reads exceed it, they are rejected.
    pub const READS_WAITING_MAX: usize = 4_096;
    /// Election timeouts without a leader after which streams that require a leader end, as in etcd. New requests
    /// that require a leader are rejected after the first timeout.
    pub const LEADERLESS_ELECTIONS_MAX: u32 = 3;

    const _: () = assert!(MESSAGE_BYTES_MAX < LOG_BYTES_KEPT);
    // A follower has to be able to accept everything that precedes the first entry of a new leader.
    const _: () = assert!(LOG_BYTES_KEPT + UNCOMMITTED_BYTES_MAX < LOG_BYTES_MAX);
}

/// Limits on checkpoints and other file work that runs outside the event loop.
pub mod files {
    /// Threads for file work. A checkpoint, a peer's snapshot and the scrubber occupy one each. The fourth creates
    /// the next WAL segment, which must not wait for them.
    pub const THREADS: usize = 4;
    /// Maximum queued or running jobs. More would be a bug, because the event loop starts one job of each kind at
    /// a time.
    pub const JOBS_MAX: usize = 10;
    /// Bytes that a throttled job writes at a time. It then pauses for as long as the write took.
    pub const WRITE_BYTES: usize = 256 << 10;
    /// Bytes that an unthrottled job writes at a time. This saturates a disk with 10 ms latency and 100 MB/s.
    pub const WRITE_BYTES_MAX: usize = 1 << 20;
    /// Maximum files that are fsynced as one batch. Each stays open until then.
    pub const BATCH_FILES_MAX: usize = 16;
    /// Bytes after which no more files join an fsync batch. Puts that wait for a checkpoint resume after each
    /// batch. This is just below the largest segment, so that an import does not hold two of those for one batch.
    pub const BATCH_BYTES: usize = 7 << 20;
    /// Milliseconds of the longest pause of a throttled job.
    pub const PAUSE_MILLISECONDS_MAX: u64 = 20;
    /// Disk bytes reserved for the next WAL segment and one small checkpoint. With less free space, requests that
    /// add data are rejected with `etcdserver: mvcc: database space exceeded`, while reads, deletes and
    /// compactions still work.
    pub const RESERVE_BYTES: u64 = 24 << 20;
    /// Bytes that have to be free before a full disk accepts new data again: the reserve plus one WAL segment.
    pub const RESUME_SPACE_BYTES: u64 = RESERVE_BYTES + super::log::SEGMENT_BYTES;
    /// Bytes of a segment that are read at a time during startup. They have to stay in the CPU cache until they
    /// are verified.
    pub const READ_BYTES: usize = 256 << 10;
}

/// Limits on password and token processing.
pub mod credentials {
    /// Maximum passwords per shard that wait to be hashed or verified. Each takes a few hundred bytes. The queue
    /// is large enough for a whole fleet of clients that log in at once. Further logins are rejected with
    /// ResourceExhausted.
    pub const JOBS_WAITING_MAX: usize = 10_000;
    /// Jobs that a shard submits to the worker threads at a time. The threads run jobs in FIFO order, so a login
    /// waits for the earlier jobs of all shards. Further jobs wait in the shard's fair queue.
    pub const JOBS_AT_ONCE: usize = 4;
    /// Niceness of the worker threads, relative to the other threads. When those saturate all CPUs, a burst of
    /// logins gets half as much time on each CPU as one of those threads. One extra worker runs at normal
    /// priority, so that a single login is not delayed.
    pub const NICENESS: i32 = 3;
}

/// Limits of TLS, per shard unless stated otherwise.
pub mod tls {
    /// Seconds from accepting a connection to the end of its handshake, as in etcd. After that the connection
    /// is closed.
    pub const HANDSHAKE_SECONDS: u64 = 10;
    /// Maximum clients that have sent nothing yet. Each takes a few hundred bytes. Above this, the oldest are
    /// disconnected, except those that connected less than `GRACE_MILLISECONDS` ago.
    pub const SILENT_MAX: usize = 16_384;
    /// Maximum total bytes of incomplete first TLS records from those clients, divided among the shards. Above
    /// this, the oldest are disconnected.
    pub const SILENT_BYTES_MAX: usize = 8 << 20;
    /// Milliseconds for which a new client is safe from being disconnected because of `SILENT_MAX`.
    pub const GRACE_MILLISECONDS: u64 = 1_000;
    /// Handshakes submitted to the handshake threads at a time. Further ones wait, with their input buffered.
    pub const HANDSHAKES_AT_ONCE: usize = 256;
    /// Bytes buffered from a client while its handshake is pending: long certificate chains, and its first
    /// requests. Above this, reading pauses until a thread has advanced the handshake.
    pub const HANDSHAKE_BYTES_MAX: usize = 64 << 10;
    /// Maximum handshake threads per server. There is one per core up to this limit. The other cores are left to
    /// the shards.
    pub const THREADS_MAX: usize = 16;
    /// Threads for peer handshakes. A handshake that needs a DNS lookup gets its own thread.
    pub const MEMBER_THREADS: usize = 2;
    /// Maximum issuers tried when building a certificate path, as in Go. Each costs at most one signature check. A
    /// chain that needs more is rejected.
    pub const ISSUERS_TRIED_MAX: usize = 100;
    /// Maximum bits of an RSA key in a presented certificate, as in Go. A longer key is slow to verify, so its
    /// chain is rejected.
    pub const RSA_BITS_MAX: usize = 8_192;
    /// Seconds for which a complete CA file has to lack a CA that was added since startup, before that CA is
    /// dropped. A file that is written in several steps can look complete in between.
    pub const CA_REMOVAL_SECONDS: u64 = 30;
    /// Seconds between checks of a CA file to which a CA was added. A removal can take this much longer.
    pub const CA_POLL_SECONDS: u64 = 5;
    /// Bytes of capacity that a shard keeps in its buffer for decrypted input. Capacity beyond that is freed.
    pub const KEPT_BYTES: usize = 256 << 10;
}

/// Limits on the connections and buffers of one shard.
pub mod shard {
    /// Receive buffers that are lent to the kernel.
    pub const RECEIVE_BUFFERS: u16 = 256;
    /// Their minimum number, however many shards there are and however low the memory limit is.
    pub const RECEIVE_BUFFERS_MIN: usize = 16;
    /// Bytes of each receive buffer.
    pub const RECEIVE_BUFFER_BYTES: usize = 16 * 1024;
    /// Bytes of freed blocks that a core's thread caches for its next requests. A turn with all its credits in use
    /// frees about half this much. Above this, blocks are returned to the system allocator.
    pub const FREE_BYTES_MAX: usize = 2 << 20;
    /// Bytes of the largest block in that cache.
    pub const FREE_BLOCK_BYTES_MAX: usize = 4 * 1024;
    /// The system allocator's mmap threshold, in bytes. The allocator keeps twice this many free bytes at the top
    /// of each heap. The largest request fits into a smaller block.
    pub const MAPPED_BLOCK_BYTES_MIN: i32 = 2 << 20;
    /// Size of the submission queue. When it fills up, it is submitted early.
    pub const SUBMISSION_ENTRIES: u32 = 512;
    /// Size of the completion queue. The kernel buffers any overflow, which is slower.
    pub const COMPLETION_ENTRIES: u32 = 4 * SUBMISSION_ENTRIES;
    /// Completions handled in one turn. The rest are handled in the next turn, which does not sleep.
    pub const COMPLETIONS_PER_TURN: usize = 1_024;
    /// Connections that wait to be accepted. The kernel reduces the number to `net.core.somaxconn`.
    pub const LISTEN_BACKLOG: i32 = 4_096;
    /// Milliseconds for which the server retries binding an address that is in use. A killed process keeps it for
    /// about 10 ms.
    pub const BIND_RETRY_MILLISECONDS: u64 = 3_000;
    /// Milliseconds for which a listener pauses after an accept failed for lack of some resource, so that the
    /// loop does not spin.
    pub const ACCEPT_PAUSE_MILLISECONDS: u64 = 10;
    /// Seconds of idle time before TCP keepalive probes, as for etcd's listeners.
    pub const TCP_KEEPALIVE_SECONDS: i32 = 30;
    /// Seconds between TCP keepalive probes, as in Go.
    pub const TCP_PROBE_SECONDS: i32 = 15;
    /// Unacknowledged keepalive probes after which the kernel drops the connection, as in Go.
    pub const TCP_PROBES_MAX: i32 = 9;
    /// Approximate maximum bytes of one send. The rest follows when it completes.
    pub const SEND_BYTES_MAX: usize = 128 * 1024;
    /// A connection with at most this many unsent bytes is served before bulk senders, which have more.
    pub const SEND_SMALL_BYTES_MAX: usize = 16 * 1024;
    /// Bytes of one bulk send while other bulk senders wait.
    pub const SEND_QUANTUM_BYTES: usize = 32 * 1024;
    /// Bytes of all bulk sends in one turn. The rest is sent in the next turn.
    pub const SEND_BYTES_PER_TURN: usize = 32 * 1024;
    /// Pieces (iovecs) of one send.
    pub const SEND_PIECES_MAX: usize = 64;
    /// Maximum connections with an unfinished handshake. Above this, the oldest are closed, except those that
    /// began less than `HANDSHAKE_GRACE_MILLISECONDS` ago, because all clients connect at once after a restart.
    pub const HANDSHAKES_MAX: usize = 1_000;
    /// Milliseconds for which a new connection is safe from being closed because of `HANDSHAKES_MAX` or
    /// `SPARE_DESCRIPTORS_DIVISOR`.
    pub const HANDSHAKE_GRACE_MILLISECONDS: u64 = 1_000;
    /// A shard's client descriptors divided by this are kept free of silent connections: those that have sent
    /// nothing yet, and HTTP/1 connections between requests. When fewer are free, the connections that have been
    /// silent longest are closed. No grace period applies to the very last descriptor.
    pub const SPARE_DESCRIPTORS_DIVISOR: usize = 16;
    /// Maximum bytes that the sessions of all shards buffer for their clients: unfinished requests, messages and unsent
    /// responses, excluding values that the key space holds anyway.
    ///
    /// Above this, each client gets an equal share of half the limit. On a connection over its share, new
    /// streams are rejected with REFUSED_STREAM, streams are reset when they add to an incomplete message, and
    /// HTTP/1 bodies are rejected with 503. Stalled clients are disconnected sooner, including those that do not
    /// finish their requests. The other connections are served normally, and together hold at most another half of
    /// the limit.
    ///
    /// The limit is lower for a process with little memory, and higher if a single request needs more
    /// (`FrontConfig::held_bytes_max`).
    pub const HELD_BYTES_MAX: usize = 512 << 20;
    /// The sessions may hold at most the process's memory limit divided by this.
    pub const HELD_MEMORY_DIVISOR: u64 = 2;
    /// Seconds for which a client may read nothing while the sessions hold more than
    /// `HELD_BYTES_MAX`. It is then disconnected, and a watch can resume at its revision. Without memory
    /// pressure, a client may pause indefinitely, as with etcd.
    pub const STALLED_SECONDS_UNDER_MEMORY_PRESSURE: u64 = 30;
    /// Seconds between two checks for stalled clients.
    pub const STALL_CHECK_SECONDS: u64 = 10;
    /// Maximum connections to a server that is not ready to serve. Above this, the oldest are closed.
    pub const UNREADY_CLIENTS_MAX: usize = 1_000;
    /// Maximum connections per shard, regardless of the descriptor limit. Further ones are closed as soon as they
    /// are accepted.
    pub const CONNECTIONS_MAX: u64 = 1 << 20;
    /// Maximum shards of a server, each with its own thread. With more, the server does not start.
    pub const SHARDS_MAX: usize = 1_024;
    /// Maximum accepted connections queued from the first core to another one. Above this, new clients are
    /// rejected.
    pub const CONNECTIONS_ON_THEIR_WAY_MAX: usize = 4_096;
    /// File descriptors reserved for files and the WAL, as in etcd. The server does not start unless its
    /// descriptor limit is higher.
    pub const RESERVED_DESCRIPTORS: u64 = 150;
    /// Of those, the descriptors that connections to metrics listeners may take when clients have all the others.
    pub const MONITORING_DESCRIPTORS: u64 = 16;

    const _: () = assert!(RECEIVE_BUFFERS.is_power_of_two() && RECEIVE_BUFFERS <= 1 << 15);
    const _: () = assert!(RECEIVE_BUFFER_BYTES.is_multiple_of(super::log::BLOCK_BYTES));
    const _: () =
        assert!(COMPLETION_ENTRIES as usize > SUBMISSION_ENTRIES as usize + RECEIVE_BUFFERS as usize);
}

/// Limits on peer traffic.
pub mod peers {
    /// Maximum bytes of a peer message, or of the header of a snapshot transfer, as in etcd. A leader puts 1 MiB
    /// of entries into a message, or one entry of any size, and `--max-request-bytes` may allow far more. A longer
    /// message closes the connection.
    pub const FRAME_BYTES_MAX: usize = 512 << 20;
    /// Maximum entries in a message. An entry can take two bytes on the wire and sixty in memory. More close the
    /// connection.
    pub const ENTRIES_MAX: usize = 1 << 18;
    /// Maximum bytes queued on a stream to a peer, plus one message. Appends and proposals get backpressure much
    /// earlier. Above this, messages to the peer are dropped, and Raft probes its log again.
    pub const STREAM_BYTES_MAX: usize = 32 << 20;
    /// A follower forwards proposals only while its stream to the leader has less than `STREAM_BYTES_MAX` divided
    /// by this queued. Further proposals wait, so that heartbeat responses never queue behind much data.
    pub const FORWARDING_PARTS: usize = 32;
    /// Maximum bytes of one write, which has to complete within `SILENCE_SECONDS`.
    pub const WRITE_BYTES_MAX: usize = 256 << 10;
    /// Seconds of silence after which a stream, a write or an unfinished request is considered dead and its
    /// connection is closed, as in etcd.
    pub const SILENCE_SECONDS: u64 = 5;
    /// Milliseconds after the last write until a stream sends a heartbeat: a third of `SILENCE_SECONDS`.
    pub const LINK_HEARTBEAT_MILLISECONDS: u64 = 1_666;
    /// Milliseconds between two attempts to open a stream, as in etcd.
    pub const REDIAL_MILLISECONDS: u64 = 100;
    /// Seconds between two probes of a member, as in etcd.
    pub const PROBE_SECONDS: u64 = 4;
    /// Maximum concurrent POST requests to a peer, as in etcd: one may be blocked there waiting for a leader.
    /// Further ones are queued.
    pub const POSTS_AT_ONCE: usize = 4;
    /// Maximum queued POST requests, as in etcd. Further ones are dropped and reported.
    pub const POSTS_WAITING_MAX: usize = 64;
    /// Seconds for which an idle connection for POST requests or queries is kept. etcd closes it after
    /// `SILENCE_SECONDS`.
    pub const CALL_IDLE_SECONDS: u64 = 4;
    /// Maximum connections to a peer for each kind of query. They are opened one at a time, and only while the
    /// existing ones are busy. Further queries wait.
    pub const QUERY_CONNECTIONS_MAX: usize = 16;
    /// Maximum pipelined queries with short responses on one connection. At this limit, a member neither sends nor
    /// reads more.
    pub const PIPELINED_MAX: usize = 256;
    /// Seconds for which input is read and discarded after a connection's last response. The connection is then
    /// closed.
    pub const LINGER_SECONDS: u64 = 5;
    /// Maximum inbound connections. An etchd peer needs a few dozen, and an etcd peer one more for each keepalive
    /// stream that it serves. Above this, the connection that has gone longest without a request is closed.
    pub const ACCEPTED_MAX: usize = 4_096;
    /// Maximum body bytes of a peer query. A longer one is rejected with 413, and the connection is closed.
    pub const QUERY_BYTES_MAX: usize = 64 << 10;
    /// Maximum URLs of a member. Further ones are ignored.
    pub const URLS_MAX: usize = 16;
    /// Bytes of an outgoing snapshot in one write. Each write costs the sender a system call and the receiver a
    /// wakeup.
    pub const SNAPSHOT_PART_BYTES: usize = 128 << 10;
    /// Maximum bytes of an incoming snapshot that are not yet written to disk. Above this, reading pauses.
    pub const SNAPSHOT_BYTES_AHEAD: usize = 1 << 20;
    /// Seconds for which a snapshot transfer may make no progress, including its final fsync. It is then aborted
    /// and restarted.
    pub const SNAPSHOT_STALLED_SECONDS: u64 = 300;

    // The entry for the largest client request fits into one peer message.
    const _: () = assert!(super::request::REQUEST_BYTES_MAX + (1 << 20) < FRAME_BYTES_MAX);
    const _: () = assert!(3 * LINK_HEARTBEAT_MILLISECONDS <= 1_000 * SILENCE_SECONDS);
    const _: () = assert!(CALL_IDLE_SECONDS < SILENCE_SECONDS);
    // After a loss, the leader may send a second window behind the first one.
    const _: () = assert!(3 * super::raft::INFLIGHT_BYTES_MAX < STREAM_BYTES_MAX);
}

/// Limits of the key space.
pub mod mvcc {
    /// Maximum bytes of all records: the default of `--quota-backend-bytes`. Above this, requests that add data
    /// are rejected and the NOSPACE alarm is raised. Requests already in flight may still add
    /// `PROPOSAL_BYTES_OUTSTANDING_MAX` per shard.
    pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
    /// The threshold in bytes for a warning about a large quota, as in etcd.
    pub const QUOTA_BYTES_ADVISED_MAX: u64 = 8 << 30;
    /// Bytes of a segment of records in memory. A larger record gets a segment of its own size.
    pub const SEGMENT_BYTES: usize = 1 << 20;
    /// Store size in bytes at which it starts to grow in huge pages. In a smaller store, partly used huge pages
    /// would be a large share of the memory.
    pub const HUGE_PAGES_FROM_BYTES: usize = 16 << 20;
}

/// Limits on imports of etcd's data.
pub mod import {
    /// Bytes of records after which an import saves its progress. A killed import rereads at most this much, plus
    /// a few segments.
    pub const STEP_BYTES: usize = 32 << 20;
    /// Bytes that are fsynced at a time. More would delay other programs that write to the same disk.
    pub const SYNC_BYTES: usize = 4 << 20;
    /// Bytes of free disk space that an in-place import needs on top of the database size, for the first WAL
    /// segments.
    pub const FREE_SPACE_BYTES: u64 = 64 << 20;
    /// Bytes of free disk space that a snapshot from a peer needs in addition to its size. The new WAL takes
    /// half of them before the old state is deleted.
    pub const SNAPSHOT_SPACE_BYTES: u64 = 4 * super::log::SEGMENT_BYTES_FIRST;
    /// Bytes of memory in the segments that an import has converted but not written yet.
    pub const WORKING_BYTES: u64 = 40 << 20;
}

/// The margin below the process's memory limit. With less memory free, requests that add data are rejected, as on
/// a full disk.
pub mod memory {
    /// The margin is the limit divided by this, because a larger server has larger requests and tables.
    pub const MARGIN_PART: u64 = 16;
    /// Minimum margin in bytes: two segments, which startup needs to read the WAL. It is capped at a quarter of a
    /// small limit.
    pub const MARGIN_BYTES_MIN: u64 = 2 * super::log::SEGMENT_BYTES;
    /// A `--memory-bytes` below this only moves values to files, and does not limit the keys. No server can run in
    /// less.
    pub const LIMIT_BYTES_MIN: u64 = 32 << 20;
    /// Approximate bytes that a member uses without data or clients.
    pub const EMPTY_MEMBER_BYTES: u64 = 8 << 20;
    /// Maximum margin in bytes. More would reject writes that a large machine has memory for.
    pub const MARGIN_BYTES_MAX: u64 = 256 << 20;
    /// Bytes that a shard's growing lists or events have to hold before one of them can be aborted for lack of
    /// memory.
    pub const LARGE_RESPONSE_BYTES_MIN: usize = 1 << 20;
    /// The assumed maximum growth rate of large responses, in bytes per nanosecond across all cores.
    pub const GROWTH_BYTES_PER_NANOSECOND_MAX: u64 = 8;
    /// A plain request (one that copies no stored value and builds no long list) needs at most this many times its
    /// size in memory, plus one more version of each key in the store. The worst case is a transaction that puts
    /// new keys of a few bytes.
    pub const PLAIN_GROWTH_MAX: u64 = 16;
}

/// Limits on paging in records from mapped files.
pub mod fetch {
    /// Threads that block on the disk on behalf of all event loops.
    pub const THREADS: usize = 16;
    /// Maximum fetches in flight for one shard's calls. Further ones wait, and clients are served round-robin.
    pub const IN_FLIGHT_MAX: usize = 2 * THREADS;
    /// Maximum fetches in flight for one client, so that another client always finds a free thread.
    pub const IN_FLIGHT_PER_CLIENT_MAX: usize = THREADS - 2;
    /// Maximum records that an operation fetches at a time. The disk reads them in parallel.
    pub const RECORDS_MAX: usize = 64;
    /// Maximum bytes that an operation fetches at a time, unless one record is longer. A WAL write may have to
    /// wait for these reads.
    pub const BYTES_MAX: usize = 512 * 1024;
    /// Bytes fetched or checksummed per work unit.
    pub const BYTES_PER_UNIT: usize = 2_048;
}

/// Limits on etcd's files.
pub mod etcd {
    /// Maximum levels of branch pages above a leaf in a bbolt file. bbolt gives each branch at least two children,
    /// so a valid file is never this deep. A deeper file is rejected as corrupt.
    pub const TREE_DEPTH_MAX: usize = 64;
}

/// Limits on the server's logging.
pub mod logging {
    /// Maximum bytes of log lines queued for one output. Further lines are dropped, and their count is logged
    /// later.
    pub const QUEUE_BYTES_MAX: usize = 1 << 20;
}

/// Limits of `etchd get`, `put`, `del` and `watch`.
pub mod keys {
    /// Maximum bytes of a response, as in etcdctl. A longer response is an error.
    pub const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
    /// Maximum bytes of a value from standard input, far more than a server accepts by default. A longer value is
    /// an error.
    pub const VALUE_BYTES_MAX: usize = 256 << 20;
    /// Milliseconds between retries after "connection refused" or an Unavailable status.
    pub const CONNECT_PAUSE_MILLISECONDS: u64 = 50;
    /// Seconds without a message after which a watch pings its server. Proxies often close connections after
    /// a minute of silence, and servers by default allow a ping every five seconds.
    pub const QUIET_SECONDS_MAX: u64 = 25;
}

/// Limits on cluster discovery, which a new member runs before it serves.
pub mod discovery {
    /// Maximum bytes of a DNS datagram, small enough to avoid fragmentation on any network (as in Go, and as
    /// recommended by DNS Flag Day 2020). A longer response is requested over TCP.
    pub const DATAGRAM_BYTES_MAX: u16 = 1_232;
    /// Maximum bytes of a discovery service's response, enough for thousands of members. A longer one is an error.
    pub const RESPONSE_BYTES_MAX: usize = 1 << 20;
}

/// Limits on traces, which are sent to a collector (`--enable-distributed-tracing`).
pub mod traces {
    /// Maximum bytes of finished spans queued for the exporter thread, enough for 40,000 without a `tracestate`.
    /// Further spans are dropped and counted.
    pub const WAITING_BYTES_MAX: usize = 6 << 20;
    /// Maximum total bytes of `tracestate` in the spans of a shard's open requests. Further spans lose theirs, but
    /// the trace continues.
    pub const OPEN_STATE_BYTES_MAX: usize = 4 << 20;
    /// Bytes of spans in one request to the collector. Collectors accept 4 MiB messages, and have a 64 KiB
    /// connection window.
    pub const BATCH_BYTES: usize = 24 << 10;
    /// Maximum bytes of a `tracestate`. A longer one is dropped, but the trace continues.
    pub const STATE_BYTES_MAX: usize = 4 << 10;
    /// Maximum list members of a `tracestate`, as in the standard.
    pub const STATE_MEMBERS_MAX: usize = 32;
}
