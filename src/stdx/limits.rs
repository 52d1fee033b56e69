//! The bounds that users can meet, and the numbers that several files share, each with its unit, its reason
//! and what happens when it is reached. A number that only tunes one file stands in that file.
//!
//! Assertions under each group prove at compile time how its bounds relate to each other.

/// Bounds on requests and their contents.
pub mod request {
    /// Client versions whose requests each shard counts separately. Requests of further versions are counted
    /// with those of clients that send no version.
    pub const CLIENT_VERSIONS_MAX: usize = 64;
    /// Bytes of answers that may wait on a stream while its client keeps sending requests. When more wait,
    /// the stream's next requests wait, too.
    pub const UNREAD_RESPONSES_BYTES_MAX: usize = 256 * 1024;
    /// Bytes of a marshalled log entry, the default of `--max-request-bytes`. A larger request is refused
    /// with `etcdserver: request is too large`.
    pub const REQUEST_BYTES_MAX_DEFAULT: usize = 1_572_864;
    /// The greatest value of that flag that has an effect, because members of etcd and of etchd take no
    /// message of more than 512 MiB from each other.
    pub const REQUEST_BYTES_MAX: usize = 500 << 20;
    /// Bytes that etcd adds to `--max-request-bytes` to get the limit of a gRPC message. A longer message is
    /// refused with ResourceExhausted.
    pub const ENVELOPE_BYTES: usize = 512 * 1024;
    /// Operations of a transaction, those of nested transactions included: the default of `--max-txn-ops`.
    pub const TXN_OPS_MAX_DEFAULT: usize = 128;
    /// Levels of nested transactions, whatever `--max-txn-ops` says, because a thread's stack has room for no
    /// more. A transaction with more levels is refused with `etcdserver: too many operations in txn request`.
    pub const TXN_LEVELS_MAX: usize = 149;
    /// Levels of nested protobuf messages, the outermost included, as in Go. A message with more levels
    /// cannot be decoded.
    pub const PROTOBUF_LEVELS_MAX: usize = 10_000;
    /// Seconds of a lease's TTL. A longer one is refused with `etcdserver: too large lease TTL`.
    pub const LEASE_TTL_SECONDS_MAX: i64 = 9_000_000_000;
    /// Committed entries that are not applied yet. While there are more, proposals are refused with
    /// `etcdserver: too many requests`.
    pub const APPLY_BACKLOG_ENTRIES_MAX: u64 = 5_000;
    /// Proposals of one shard that the sequencer has not answered yet (the shard's credits). While there are
    /// as many, the shard takes no further requests from its clients.
    pub const PROPOSALS_OUTSTANDING_MAX: usize = 4_096;
    /// Bytes of those proposals, including what transactions reserve for their responses. While they take as
    /// much, the shard takes no further requests either. With little memory left, all shards share a quarter
    /// of that.
    pub const PROPOSAL_BYTES_OUTSTANDING_MAX: usize = 64 << 20;
    /// Bytes that one transaction reserves for its response. Without a cap, one with nested transactions could
    /// reserve everything and block the shard's other clients.
    pub const RESERVED_BYTES_MAX: usize = 1 << 20;
}

/// Bounds on the memory that one connection may make the server hold, by purpose (`wire::h2::account`). Some
/// purposes are bounded elsewhere: streams by their number, requests that wait to be handled by the
/// connection's window, and watches by bounds of their own.
///
/// Incomplete messages and the metadata of gRPC are bounded only by `SHARD_HELD_BYTES_MAX` and
/// `--client-max-bytes`. A client that interleaves thousands of large puts sends the head and a stream's
/// window of each before the first one is complete. Flow control cannot make it finish one put after the
/// other: the connection's window is shared by all streams, and closing it would also stop the puts that
/// could finish.
pub mod account {
    /// Bytes of the heads of waiting requests over HTTP/2 that are no gRPC, where a short header block can
    /// stand for a megabyte, and of complete messages that wait for the end of their requests. A stream that
    /// exceeds the bound together with others is reset with REFUSED_STREAM.
    pub const REQUESTS_BYTES_MAX: usize = 3 << 20;
    /// Bytes of unfinished requests that a connection may hold although its client is over
    /// `--client-max-bytes`, so that keepalives, logins and an operator's commands may arrive in parts.
    /// Beyond them, a request that grows is refused.
    pub const UNFINISHED_BYTES_FREE: usize = 64 * 1024;
    /// Bytes of an incomplete message that a stream of requests may hold even then. A keepalive is shorter.
    pub const STREAM_BYTES_FREE: usize = 16;
    /// Bytes that a watch counts for `--client-max-bytes`, with a key and a range end of up to half as many.
    /// Longer ones count in addition.
    pub const WATCH_BYTES: usize = 256;
    /// Bytes of answers that wait to be sent. Most of a long answer lies in the key space and is not counted.
    /// While more wait, the connection's next requests wait, and so do earlier reads that have waited for
    /// ReadIndex or the disk. Answers on streams that the client has paused count for
    /// `STALLED_SEND_BYTES_MAX` instead, unless the shard or the client is short of memory.
    ///
    /// Long answers that are being made may keep half as much for references to records and for their
    /// requests; a single answer may keep more if the key space makes it that long. When they keep more, the
    /// next long answer waits, while short ones are still made. The requests that wait for this reason may
    /// take half as much, too. When they take more, all requests of the connection wait.
    pub const RESPONSES_BYTES_MAX: usize = 1 << 20;
    /// Long answers of a connection that are made at the same time. Further ones wait in the same way. The
    /// long answer of a transaction and the lists about leases are made in one piece, with no other long
    /// answer beside them.
    pub const LONG_RESPONSES_MAX: u32 = 4;
    /// Milliseconds for which the other long answers of a connection wait for such an answer. After that
    /// they are made beside it, because a proposal that was lost with its leader stays unanswered for a
    /// long time.
    pub const HEAD_START_MILLISECONDS: u64 = 1_000;
}

/// Bounds on responses.
pub mod response {
    /// Bytes of a stored message up to which it is copied into a response. Larger ones are sent from where
    /// they are stored. Sending a separate piece costs about as much as copying this many bytes.
    pub const RECORD_COPIED_BYTES_MAX: usize = 4_096;
    /// Bytes that are enough for the header of a response and for a few numbers.
    pub const SMALL_BYTES: usize = 72;
    /// Records of a range that are answered in one piece. A longer answer is made part by part, as the client
    /// takes it.
    pub const WHOLE_RECORDS_MAX: usize = 64;
    /// Approximate bytes of such a part.
    pub const PART_BYTES: usize = 64 * 1024;
    /// Bytes of an answer that can be made for one unit of work.
    pub const BYTES_PER_UNIT: usize = 512;
    /// Bytes of a snapshot in one message, as in etcd.
    pub const SNAPSHOT_BLOB_BYTES: usize = 32 * 1024;
}

/// Bounds of HTTP/2 and gRPC, per connection unless stated otherwise.
pub mod http2 {
    /// Bytes of a frame's payload that we accept and send (the default of RFC 9113). A longer frame is
    /// a FRAME_SIZE_ERROR.
    pub const FRAME_BYTES_MAX: usize = 16_384;
    /// Bytes of a compressed header block, all CONTINUATION frames included. A longer one closes
    /// the connection.
    pub const HEADER_BLOCK_BYTES_MAX: usize = 2 * HEADER_LIST_BYTES_MAX;
    /// CONTINUATION frames of a header block, enough for the longest one. More of them close the connection.
    pub const CONTINUATION_FRAMES_MAX: usize = HEADER_BLOCK_BYTES_MAX / FRAME_BYTES_MAX;
    /// Bytes of a decoded header list: name, value and 32 for each field. The number is advertised. A request
    /// with a longer list is refused.
    pub const HEADER_LIST_BYTES_MAX: usize = HTTP1_HEAD_BYTES_MAX;
    /// Bytes of the decoder's dynamic HPACK table.
    pub const HPACK_TABLE_BYTES_MAX: usize = 4_096;
    /// Changes of the dynamic table's size in one header block. More of them are a COMPRESSION_ERROR.
    pub const HPACK_SIZE_UPDATES_MAX: usize = 2;
    /// Live streams of a new connection. Their tables take about 2 MiB. The number is advertised, so
    /// that clients let further calls wait instead of starting them. A stream beyond it is refused
    /// with REFUSED_STREAM.
    pub const STREAMS_LIVE_MAX: usize = 16_384;
    /// Streams that watches and keepalives leave to other calls. Such streams do not end, so calls would wait
    /// for them for ever. When fewer are left, the connection advertises as many more.
    pub const STREAMS_FOR_CALLS_MIN: u32 = 8_192;
    /// Live streams that a connection advertises at most, whatever the settings say.
    pub const STREAMS_ADVERTISED_MAX: u32 = 1 << 20;
    /// Bytes of our receive window for a stream. The rest of a longer message is admitted when it is its
    /// turn, see `LONG_MESSAGE_BYTES_AT_ONCE`.
    pub const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
    /// Bytes of our receive window for a connection. Complete messages that wait to be handled use it up.
    /// When it is closed, further messages wait at the client.
    pub const CONNECTION_WINDOW_BYTES: u32 = 2 << 20;
    /// Bytes by which that window grows while the calls of a connection that renews leases wait. It covers the
    /// long messages that were admitted before.
    pub const EXTRA_WINDOW_BYTES_MAX: usize = 2 * LONG_MESSAGE_BYTES_AT_ONCE;
    /// Bytes of messages longer than a stream's window that a new connection admits at a time; one message is
    /// always admitted. The others wait for their turn, and each of them holds at most a stream's window
    /// here. So a client may start any number of them.
    pub const LONG_MESSAGE_BYTES_AT_ONCE: usize = 4 << 20;
    /// Control replies (acknowledgements of PING and SETTINGS, RST_STREAM) that wait to be sent. More of them
    /// close the connection.
    pub const CONTROL_REPLIES_MAX: usize = 256;
    /// Bytes of answers that are queued on a stream before their producer has to wait.
    pub const STREAM_SEND_BYTES_MAX: usize = 256 * 1024;
    /// Bytes of answers that are queued on a connection before their producers have to wait.
    pub const CONNECTION_SEND_BYTES_MAX: usize = 2 << 20;
    /// Bytes of those that each stream may always queue, whatever the other streams do. Otherwise one stream
    /// that its client does not read could silence all the others.
    pub const STREAM_SEND_BYTES_MIN: usize = 4 * 1024;
    /// Bytes of answers that may be queued on a connection when all but `CONNECTION_SEND_BYTES_MAX` of them
    /// wait for the windows of their own streams. They are enough for 20 paused RangeStreams with their
    /// longest messages. When there are more, the connection's next requests wait.
    pub const STALLED_SEND_BYTES_MAX: usize = 64 << 20;
    /// Bytes of frames that are ready to be sent and wait for no window (heads, trailers, control frames).
    /// More of them close the connection. From a quarter of this on the session takes no input.
    pub const OUTPUT_BYTES_MAX: usize = 1 << 20;
    /// Bytes of those frames up to which short answers and messages are appended to them directly. When there
    /// are more, answers are queued on their streams.
    pub const DIRECT_OUTPUT_BYTES_MAX: usize = 64 * 1024;
    /// Bytes of a piece of an answer up to which it is copied together with others. Longer pieces are sent
    /// from where they are.
    pub const COPIED_PIECE_BYTES_MAX: usize = 4 * 1024;
    /// Bytes of a piece of shared memory up to which it is copied, too. Such a copy takes less memory than
    /// the references.
    pub const COPIED_SHARED_PIECE_BYTES_MAX: usize = 256;
    /// Size of the bucket for frames without effect (PING, empty DATA, a WINDOW_UPDATE that frees nothing,
    /// and others). Useful frames earn some of them back. A client that empties the bucket
    /// gets ENHANCE_YOUR_CALM.
    pub const FRAMES_WITHOUT_EFFECT_BURST: u32 = 10_000;
    /// Frames without effect that come back to that bucket each second.
    pub const FRAMES_WITHOUT_EFFECT_PER_SECOND: u32 = 1_000;
    /// Bytes of sent answers that pay for one WINDOW_UPDATE, so that it does not count as a frame without
    /// effect. A message has at least five bytes, and a client may return each message separately, once to
    /// its stream and once to the connection.
    pub const RETURNED_BYTES_PER_UPDATE: u64 = 2;
    /// Late frames that are excused for each stream that we refused, reset or answered while its client was
    /// still sending: the client could not know. The number covers the DATA frames that fill a stream's
    /// window, a WINDOW_UPDATE and an RST_STREAM. Further late frames count as frames without effect.
    pub const LATE_FRAMES_PER_STREAM: u32 = 6;
    /// Late frames that are excused on a connection in all. A client may start 100,000 puts at once, which
    /// are refused before their DATA comes; the bound keeps a hostile client from saving up more. Further
    /// late frames count as frames without effect.
    pub const LATE_FRAMES_MAX: u32 = 100_000;
    /// Size of the bucket for SETTINGS frames. A client that empties it gets ENHANCE_YOUR_CALM.
    pub const SETTINGS_FRAMES_BURST: u32 = 20;
    /// SETTINGS frames that come back to that bucket each second.
    pub const SETTINGS_FRAMES_PER_SECOND: u32 = 2;
    /// Resets that may be missing from the bucket of `RESETS_BURST` before new requests are delayed. When
    /// more are missing, new requests wait until enough have come back.
    pub const RESETS_UNDELAYED_MAX: u32 = 1_000;
    /// Size of the bucket for streams that the client reset, or made us reset, before their end. Answered
    /// requests earn them back, because many clients may legitimately run into timeouts during an outage. A
    /// stream costs nothing if at least as much of its answer was sent as still waits, or at least
    /// `FRAME_BYTES_MAX`, because closing a watch is legitimate. A client that empties the bucket
    /// gets ENHANCE_YOUR_CALM.
    pub const RESETS_BURST: u32 = 10_000;
    /// Milliseconds after which the reset of a stream costs nothing. Its client has waited in vain, as all do
    /// during an outage, and the number of streams bounds how often that can happen. On a busy connection it
    /// may take twice as long.
    pub const RESET_FREE_MILLISECONDS: u64 = 100;
    /// Resets that come back to the bucket of `RESETS_BURST` each second.
    pub const RESETS_PER_SECOND: u32 = 1_000;
    /// Events of a connection that its driver has not taken yet. While there are more, no input is read.
    pub const EVENTS_WAITING_MAX: usize = 4_096;
    /// Bytes of a status's text before percent-encoding. A longer text is cut.
    pub const STATUS_TEXT_BYTES_MAX: usize = 4_096;
    /// Bytes after `application/grpc+` in `content-type`, which the answer repeats. A longer subtype is
    /// refused with 415.
    pub const CONTENT_SUBTYPE_BYTES_MAX: usize = 128;
    /// Seconds from a connection's first byte to the end of the preface, from there to the client's SETTINGS
    /// and its acknowledgement of ours, and for an HTTP/1 head that has begun. A slower client is
    /// disconnected.
    pub const HANDSHAKE_SECONDS: u64 = 10;
    /// Seconds within which a header block, or a frame other than DATA, has to be complete once it has begun.
    /// A slower client gets ENHANCE_YOUR_CALM.
    pub const UNFINISHED_FRAME_SECONDS: u64 = 10;
    /// Milliseconds for which a server that stops waits for the next request on an idle connection. Over
    /// HTTP/2 this holds only for a lone member.
    pub const DRAIN_IDLE_MILLISECONDS: u64 = 100;
    /// Seconds that the clients of a server that stops have to end their connections.
    pub const DRAIN_SECONDS: u64 = 5;
    /// Seconds after which a lone member that stops gives up a client that neither sends nor takes anything.
    pub const FROZEN_SECONDS: u64 = 1;
    /// Seconds that a client has to take the last bytes of a connection that is over. After that the
    /// connection is cut.
    pub const LINGER_SECONDS: u64 = 10;
    /// Fields of a client's HTTP/1 head, as many as a header list of HTTP/2 can have. More of them are
    /// refused with 431, and the connection is closed.
    pub const HTTP1_FIELDS_MAX: usize = HEADER_LIST_BYTES_MAX / 32;
    /// Bytes of an HTTP/1 request body, enough for a request of `REQUEST_BYTES_MAX_DEFAULT` in base64. With a
    /// greater `--max-request-bytes` the limit is twice the longest message. A longer body is refused with
    /// 413, and the connection is closed.
    pub const HTTP_BODY_BYTES_MAX: usize = 4 << 20;
    /// Bytes of a refused body that are read and discarded, within `LINGER_SECONDS`, so that the client gets
    /// to read the refusal. When more come, the connection is closed.
    pub const HTTP1_SKIPPED_BYTES_MAX: usize = 256 << 20;
    /// Approximate bytes of an answer's JSON that are written at a time. A shorter answer has a
    /// Content-Length; a longer one is sent in chunks.
    pub const JSON_PART_BYTES: usize = 16 * 1024;
    /// Requests for a stream that one body of the JSON gateway may contain. A body with more is refused
    /// with 400.
    pub const JSON_REQUESTS_MAX: usize = 4_096;
    /// Levels of lists and objects in the JSON of a request, as in Go. A body with more is refused with 400.
    pub const JSON_LEVELS_MAX: usize = 10_000;
    /// Bytes of a client's HTTP/1 head, as in Go. A longer one is refused with 431, and the connection is
    /// closed.
    pub const HTTP1_HEAD_BYTES_MAX: usize = (1 << 20) + 4_096;
    /// Bytes of an HTTP/1 head of another member, which is refused in the same way. So much of a client's
    /// input is also read ahead while its request is answered.
    pub const HTTP1_SHORT_HEAD_BYTES_MAX: usize = 16 * 1024;

    /// Bytes of buffer capacity that a connection keeps for its next request. Capacity beyond that is freed.
    pub const KEPT_CAPACITY_BYTES: usize = 4 * 1024;
    /// Events that an empty queue may have capacity for. A queue with more capacity frees its memory.
    pub const KEPT_EVENTS: usize = 64;

    const _: () = assert!(RESETS_UNDELAYED_MAX < RESETS_BURST);
    const _: () =
        assert!(LATE_FRAMES_PER_STREAM as usize >= STREAM_WINDOW_BYTES as usize / FRAME_BYTES_MAX + 2);
    const _: () = assert!(STREAM_WINDOW_BYTES <= CONNECTION_WINDOW_BYTES);
    const _: () = assert!(STREAM_SEND_BYTES_MAX <= CONNECTION_SEND_BYTES_MAX);
    const _: () = assert!(STREAM_SEND_BYTES_MIN <= STREAM_SEND_BYTES_MAX / 2);
    const _: () = assert!(CONNECTION_SEND_BYTES_MAX <= STALLED_SEND_BYTES_MAX);
    const _: () = assert!(DIRECT_OUTPUT_BYTES_MAX + FRAME_BYTES_MAX < OUTPUT_BYTES_MAX / 4);
    // A status grows to three times its length by percent-encoding, and has to fit into one HEADERS frame.
    const _: () = assert!(3 * STATUS_TEXT_BYTES_MAX + 1_024 <= FRAME_BYTES_MAX);
    const _: () = assert!(COPIED_PIECE_BYTES_MAX < FRAME_BYTES_MAX);
}

/// Slices of long work, in the units of `stdx::work`.
pub mod slice {
    /// Units for applying entries in one turn.
    pub const APPLY_UNITS: u32 = 1_000;
    /// Bytes of new records after which a turn begins no further entry. A turn can receive as many. With
    /// fewer, a follower would take long entries faster than it applies them.
    pub const APPLY_BYTES: usize =
        super::shard::RECEIVE_BUFFERS as usize * super::shard::RECEIVE_BUFFER_BYTES;
    /// Units that the requests of one connection may use before the other connections have their turn: for
    /// handling and inflating them, and for the beginning of their reads.
    pub const EVENTS_UNITS: u32 = 2_048;
    /// Units for the requests of all connections of a shard in one turn.
    pub const EVENTS_UNITS_PER_TURN: u32 = 16_384;
    /// Units for one event of a client, in addition to those for its bytes and for what is read because
    /// of it.
    pub const EVENT_UNITS: u32 = 8;
    /// Units that a proposal counts for at least, beyond its request. They stand for the work of the
    /// sequencer and of the kernel.
    pub const PROPOSAL_UNITS: u32 = 8;
    /// Units for the beginning of a read. They are enough to answer a page of 500 keys, as Kubernetes asks
    /// for, at once.
    pub const READ_BEGIN_UNITS: u32 = 600;
    /// Units for all long reads of a shard in one turn.
    pub const RANGE_UNITS: u32 = 128;
    /// Units after which a turn of the sequencer begins no further list of leases, or of the keys of a lease.
    /// Each list is made in one piece.
    pub const LEASE_LIST_UNITS: u32 = 1_000;
    /// Units for one slice of cleaning behind a compaction, which takes about 100 us.
    pub const CLEAN_UNITS: u32 = 500;
    /// Nanoseconds from one such slice to the next. The pauses keep the scheduler willing to run the loop at
    /// once. Cleaning a million revisions takes about 7 s.
    pub const CLEAN_INTERVAL_NANOSECONDS: u64 = 300_000;
    /// Bytes of entries in one message of a leader. A larger entry is sent alone. A member that has got so
    /// many gets the next ones in a later turn.
    pub const APPEND_BYTES: usize = 256 << 10;
    /// Units for delivering watch events in a shard, per turn.
    pub const WATCH_UNITS: u32 = 1_000;
}

/// The shares that clients get where requests wait (`clients::front::schedule::shares`).
pub mod shares {
    /// Units for the requests of one client in a turn, while several clients are active. They take about 100
    /// us.
    pub const TURN_UNITS: u32 = 256;
    /// Proposals that a client may always have under way on a member while others write, too.
    pub const WINDOW_PROPOSALS_MIN: usize = 64;
    /// Bytes of those proposals. The last one may exceed them.
    pub const WINDOW_BYTES_MIN: usize = 256 << 10;
    /// A client may have one proposal under way for each time of this length that the quickest recent write
    /// took. That is about twice the CPU time of a put.
    pub const PROPOSAL_NANOSECONDS: u64 = 8_000;
    /// The time for each byte of those proposals, which is that of a disk with 200 MB/s.
    pub const BYTE_NANOSECONDS: u64 = 5;
    /// Units for applying the proposals that a client has under way on a shard, going by its recent ones.
    /// They take some 50 ms. One proposal is always allowed.
    pub const APPLY_UNITS_MAX: usize = 1 << 19;
    /// Units for applying those proposals while other clients write, too. They take some milliseconds.
    pub const SHARED_APPLY_UNITS_MAX: usize = 1 << 15;
    /// Keepalives, health checks and other urgent events that a connection may pass at a time when its client
    /// has no share left.
    pub const URGENT_EVENTS_MAX: u32 = 64;
    /// Bytes of the message of such an event.
    pub const URGENT_BYTES_MAX: usize = 1_024;
    /// Turns in a row in which long reads may give way to requests and to long sends.
    pub const TURNS_WITHOUT_READS_MAX: u32 = 3;
    /// Milliseconds from which on a late turn counts as a time in which keepalives were not heard, and so
    /// does a slow log write behind which they wait.
    pub const DEAF_MILLISECONDS_MIN: u64 = 200;
}

/// When greedy clients pause, and for how long (`clients::front::schedule::pace`, `state::usage::crowding`).
pub mod pace {
    /// Units that a client may use on a shard beyond its rate before it is greedy. They are enough for a list
    /// of 8 MB or for 1,000 puts.
    pub const BURST_UNITS: u64 = 16_384;
    /// Nanoseconds of CPU time that a unit counts for at least.
    pub const UNIT_NANOSECONDS_MIN: u64 = 50;
    /// Nanoseconds that it counts for at most. The thread also works for watchers and for other members, and
    /// this bound keeps that work from starving a greedy client.
    pub const UNIT_NANOSECONDS_MAX: u64 = 1_500;
    /// Units from which that time is measured at least.
    pub const MEASURED_UNITS_MIN: u64 = 1_024;
    /// Nanoseconds of each such wait that don't count, because an idle processor may need them to wake.
    pub const WAKE_NANOSECONDS: u64 = 10_000;
    /// Milliseconds for which they do so. The pauses end the waits, so modest clients feel some waits once in
    /// this time.
    pub const CROWDED_MILLISECONDS: u64 = 5_000;
    /// Milliseconds for which one request of a modest client makes greedy ones pause. A probe once a second
    /// costs them little.
    pub const MODEST_MILLISECONDS: u64 = 50;
}

/// Bounds on the figures about clients and prefixes (`state::usage`).
pub mod usage {
    /// Clients that are kept for each measure and period, and as many prefixes.
    pub const NAMES_KEPT: usize = 32;
    /// Levels of a key that are counted.
    pub const LEVELS_MAX: usize = 4;
    /// Bytes of a prefix or of the name of a user. Longer prefixes are not counted, and longer names are cut.
    pub const NAME_BYTES_MAX: usize = 256;
    /// Bytes of a key in the access log and the slow-request log.
    pub const LOGGED_KEY_BYTES_MAX: usize = 512;
    /// Prefixes that a walk for sizes keeps for each of its four numbers.
    pub const SIZE_ROWS_MAX: usize = 256;
    /// Seconds for which a client counts as active after its last request.
    pub const COMPETITION_SECONDS: u64 = 10;
    /// Nanoseconds of a core's time that one unit of a client's work is charged with at most.
    pub const UNIT_NANOSECONDS_MAX: u64 = 4_000;
}

/// Bounds on the expiry of leases (`state::lease`, `sequencer::node::leases`).
pub mod leases {
    /// Entries that wait in the leader's log, from which on a client of another member may have used up its
    /// credits. Its keepalives then wait behind its writes, which the leader can't see.
    pub const BACKLOG_ENTRIES_MIN: u64 = super::request::PROPOSALS_OUTSTANDING_MAX as u64 / 4;
    /// Bytes of uncommitted entries from which on that may be so.
    pub const BACKLOG_BYTES_MIN: usize = super::request::PROPOSAL_BYTES_OUTSTANDING_MAX / 8;
}

/// Bounds on the memory and disk space that slow clients keep alive (`clients::front::pinned`).
pub mod pinned {
    /// Seconds for which a response may be unread, or keep compacted data alive, before it can be aborted.
    pub const GRACE_SECONDS: u64 = 1;
    /// Milliseconds for which it may be unread while the last spare memory is being used up.
    pub const URGENT_GRACE_MILLISECONDS: u64 = 200;
    /// Seconds without a read after which a snapshot download counts as stalled, and is aborted sooner.
    pub const SNAPSHOT_STALL_SECONDS: u64 = 5;
    /// Seconds without a read after which a watch stream no longer keeps compacted revisions.
    pub const WATCH_STALL_SECONDS: u64 = 5;
}

/// Bounds on what the services Lock and Election keep.
pub mod locks {
    /// Seconds for which the deletion of an abandoned key is repeated if it is lost. They are that many
    /// election timeouts if those are longer. After that the key stays until Unlock or the end of its lease.
    pub const WITHDRAWAL_SECONDS: u32 = 30;
}

/// Bounds on watches.
pub mod watch {
    /// Watches on one stream. A further one is created and cancelled at once.
    pub const WATCHES_PER_STREAM_MAX: usize = 1_000_000;
    /// Distinct revisions in one response to a watcher that catches up, as in etcd.
    pub const CATCH_UP_REVISIONS_MAX: usize = 1_000;
    /// Watches of a member, over all shards. A further one is created and cancelled at once. Watches that are
    /// requested in the same turn on several shards may exceed the bound.
    pub const WATCHES_MAX: usize = 4_000_000;
    /// Bytes of events that one turn may queue on a watch stream whose client has taken everything before.
    /// They are enough for some revisions to a thousand watchers of one key. When there are more, the
    /// stream's watchers fall behind and have to catch up.
    pub const STREAM_QUEUE_BYTES_MAX: usize = 4 << 20;
    /// Bytes that may be queued on a watch stream whose client has not taken the earlier events, before
    /// `STALLED_QUEUE_BYTES_PER_WATCH` is added. When there are more, the stream's watchers fall behind, and
    /// cost nothing until the client reads.
    ///
    /// The actual memory is mostly far less, because watchers share encoded events. The session holds copies
    /// of at most half as many bytes, and a send under way takes as much again. So 1,000 stalled streams with
    /// one watch each hold 35 MiB here, 18 MiB in sessions and 18 MiB in sends, and one more message each.
    /// The bound has room for some hundred events, so falling behind and catching up adds little cost
    /// to each.
    pub const STALLED_QUEUE_BYTES: usize = 32 * 1024;
    /// Bytes that each watch of the stream adds to that, up to `STREAM_QUEUE_BYTES_MAX`, because each watch
    /// has to catch up separately.
    pub const STALLED_QUEUE_BYTES_PER_WATCH: usize = 4 * 1024;
    /// Responses that such a stream may queue although they take more bytes, as in etcd, so that a compaction
    /// does not cancel a watch whose client has paused for a moment. Only the first half of
    /// `QUEUES_BYTES_MAX` is for these, and a stream may have half of what is left of it, which is 10 MiB for
    /// a single one.
    pub const STALLED_QUEUE_MESSAGES: usize = 128;
    /// Bytes queued on all watch streams of a shard. Each stream whose client does not read may queue at most
    /// a part of what is left, so it may queue less the fuller the queues are. When nothing is left,
    /// only an empty queue takes another message. With little memory left, the shards share a quarter of it.
    pub const QUEUES_BYTES_MAX: usize = 64 << 20;
    /// The part that such a stream may use is one in this many.
    pub const QUEUES_PARTS: usize = 4;
    /// Bytes that a queued message counts for in addition to its events, for its slot and its envelope.
    pub const MESSAGE_OVERHEAD_BYTES: usize = 64;
    /// Bytes of copied events in a slice beyond which events also refer to shorter records. One revision may
    /// have more previous values than fit into the memory.
    pub const COPIED_BYTES_MAX: usize = 2 << 20;
    /// Seconds for which a gRPC watch without permission waits for a new grant, before it is cancelled.
    pub const DENIED_HOLD_SECONDS: u64 = 5;
    /// Seconds that a client has to react to the cancellation of its stream's last watch, before the stream ends.
    pub const CANCEL_GRACE_SECONDS: u64 = 1;
    /// Units that one flow of events may use before the next one has its turn.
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

/// Bounds of the write-ahead log.
pub mod log {
    /// Bytes to which a batch and its parts are aligned on disk.
    pub const BLOCK_BYTES: usize = 4_096;
    /// Bytes of the very first segment. It is small so that a server with an empty directory starts quickly.
    pub const SEGMENT_BYTES_FIRST: u64 = 4 << 20;
    /// Bytes of every later segment.
    pub const SEGMENT_BYTES: u64 = 16 << 20;
    /// Bytes of payload in one batch. The remaining entries wait for the next batch.
    pub const BATCH_BYTES_MAX: usize = 4 << 20;
    /// Bytes of the blocks in which a start holds the entries that it has read. The allocator maps such a
    /// block by itself, and unmaps it when its entries are applied. Smaller ones would stay in its heap
    /// beside the records that are made of them.
    pub const REPLAY_BLOCK_BYTES: usize = super::shard::MAPPED_BLOCK_BYTES_MIN as usize;
    /// Bytes of entries that may wait behind a write while they are already applied. Each counts with whole
    /// blocks, so these are 2,048 small entries. Beyond that, entries are applied when this member's disk has
    /// them.
    pub const APPLY_LEAD_BYTES_MAX: u64 = 8 << 20;
    /// Bytes of an entry's payload. This is an assertion and no limit for clients, whose requests are refused
    /// far below it: the length fields of the format have 32 bits, and a batch with only this entry has
    /// to fit.
    pub const ENTRY_BYTES_MAX: usize = 1 << 30;
    /// Bytes that are reserved in a segment whose successor could not be created, for hard states and for the
    /// leader's own entries. When only the reserve is left, proposals are refused with `etcdserver: no
    /// space`, and writing waits for the next segment.
    pub const SPACE_RESERVE_BYTES: u64 = 128 << 10;

    const _: () = assert!(SPACE_RESERVE_BYTES < SEGMENT_BYTES_FIRST / 2);
    const _: () = assert!((BATCH_BYTES_MAX as u64) < SEGMENT_BYTES);
    const _: () = assert!(ENTRY_BYTES_MAX < u32::MAX as usize - BATCH_BYTES_MAX);
    /// WAL write buffers that are reused: one is written while the other is filled. When both are in use, a
    /// temporary buffer is allocated.
    pub const POOLED_BUFFERS: u16 = 2;
    /// Bytes of each pooled buffer.
    pub const POOLED_BUFFER_BYTES: usize = 1 << 20;
    /// Bytes of the buffer that is kept for larger batches. Only the part that was ever used takes memory.
    pub const LARGE_BUFFER_BYTES: usize = 2 * BATCH_BYTES_MAX;
    /// Milliseconds for which the server retries to lock the data directory. A killed process holds the lock
    /// for about 40 ms more.
    pub const LOCK_RETRY_MILLISECONDS: u64 = 3_000;
    /// Writes in a row during which no other work came, after which the loop makes the next write itself and
    /// waits for it. One client's puts reach this number in about 50 ms.
    pub const INLINE_WRITE_THRESHOLD: u32 = 256;

    const _: () = assert!(POOLED_BUFFER_BYTES.is_multiple_of(BLOCK_BYTES));
    const _: () = assert!(SEGMENT_BYTES_FIRST.is_multiple_of(BLOCK_BYTES as u64));
    const _: () = assert!(SEGMENT_BYTES.is_multiple_of(BLOCK_BYTES as u64));
}

/// Bounds of Raft.
pub mod raft {
    /// Bytes of payload in one message with forwarded proposals. A larger proposal is sent alone.
    pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
    /// Messages with entries that a member may leave unanswered, as in etcd. It gets no more until
    /// it answers.
    pub const INFLIGHT_MESSAGES_MAX: usize = 512;
    /// Bytes of payload in those messages. The last one may exceed them. They are more than TCP has under way
    /// with Linux's default buffers, so that a distant member is no slower for them.
    pub const INFLIGHT_BYTES_MAX: usize = 8 << 20;
    /// Bytes of payload that a leader has accepted and that are not committed yet. While there are more, its
    /// own proposals wait, and those that other members forward are dropped.
    pub const UNCOMMITTED_BYTES_MAX: usize = 128 << 20;
    /// Bytes of applied entries that stay in memory for members that are a little behind: about as much as is
    /// written between two checkpoints. Beside large data, up to `CATCH_UP_ENTRIES` stay, and fewer bytes
    /// when the data needs the memory. A member that lacks more gets a snapshot. A member without others
    /// keeps none.
    pub const LOG_BYTES_KEPT: usize = 32 << 20;
    /// Bytes of the whole log in memory, not counting the room that it gets beside large data. When it holds
    /// more, and also more than `CATCH_UP_ENTRIES`, a member that is catching up needs a snapshot. A follower
    /// with more bytes takes no more entries until it has applied some.
    pub const LOG_BYTES_MAX: usize = 256 << 20;
    /// Entries that are kept for members that are behind, the default of `--snapshot-catchup-entries`. For a
    /// member that is catching up, the leader keeps them however large they are. Otherwise they may take half
    /// as much memory as the data, because a snapshot is hardly longer than more of them.
    pub const CATCH_UP_ENTRIES: u64 = 5_000;
    /// Members without a vote, the default of `--max-learners`. A further one is refused with `etcdserver:
    /// too many learner members in cluster`.
    pub const LEARNERS_MAX_DEFAULT: usize = 1;
    /// Reads that wait for their read index. When this member's own reads exceed the number, the oldest is
    /// dropped; when those that other members forward exceed it, they are refused.
    pub const READS_WAITING_MAX: usize = 4_096;
    /// Election timeouts that may pass without a leader, as in etcd. After that, streams that require a
    /// leader end. New requests that require one are refused after the first.
    pub const LEADERLESS_ELECTIONS_MAX: u32 = 3;

    const _: () = assert!(MESSAGE_BYTES_MAX < LOG_BYTES_KEPT);
    // A follower has to take everything that precedes the first entry of a new leader.
    const _: () = assert!(LOG_BYTES_KEPT + UNCOMMITTED_BYTES_MAX < LOG_BYTES_MAX);
}

/// Bounds on checkpoints and other file work that is done outside of the loop.
pub mod files {
    /// Threads for file work. A checkpoint, a snapshot of another member and the scrubber occupy one each.
    /// The fourth is for the log's next segment, which must not wait for them.
    pub const THREADS: usize = 4;
    /// Jobs that wait or are being done. More of them would be a bug, because the loop starts one job of each
    /// kind at a time.
    pub const JOBS_MAX: usize = 9;
    /// Bytes that a throttled job writes at a time. It then pauses for as long as the write took.
    pub const WRITE_BYTES: usize = 256 << 10;
    /// Bytes that an unthrottled job writes at a time. This saturates a disk with 10 ms and 100 MB/s.
    pub const WRITE_BYTES_MAX: usize = 1 << 20;
    /// Files that are synced together. Each stays open until then.
    pub const BATCH_FILES_MAX: usize = 16;
    /// Bytes after which no more files join such a batch. Puts that wait for a checkpoint resume after each.
    /// It is just below the largest segment, so that an import does not hold two of those for one batch.
    pub const BATCH_BYTES: usize = 7 << 20;
    /// Milliseconds of the longest pause of a throttled job.
    pub const PAUSE_MILLISECONDS_MAX: u64 = 20;
    /// Bytes that are reserved on the disk for the log's next segment and for one checkpoint of a few
    /// changes. When the disk has less room, requests that add data are refused with `etcdserver: mvcc:
    /// database space exceeded`, while reads, deletes and compactions still work.
    pub const RESERVE_BYTES: u64 = 24 << 20;
    /// Bytes that have to be free on a full disk before data may be added again: the reserve and a segment of
    /// the log.
    pub const RESUME_SPACE_BYTES: u64 = RESERVE_BYTES + super::log::SEGMENT_BYTES;
    /// Bytes of a segment that a start reads at a time. They have to stay in the processor's cache until they
    /// are checked.
    pub const READ_BYTES: usize = 256 << 10;
}

/// Bounds on the work for passwords and tokens.
pub mod credentials {
    /// Passwords of one shard's clients that wait to be hashed or compared, each of which takes some hundred
    /// bytes. The queue has room for whole fleets of clients that log in at the same time. Further logins are
    /// refused with ResourceExhausted.
    pub const JOBS_WAITING_MAX: usize = 10_000;
    /// Jobs that a shard hands to the threads at a time. The threads take jobs in the order in which they
    /// were handed over, so a login waits for the jobs of all shards before its own. Further jobs wait in the
    /// shard, in a fair order.
    pub const JOBS_AT_ONCE: usize = 4;
    /// Niceness of the threads for it, relative to the other threads. When those keep all processors busy,
    /// many logins at once get half as much time as one of them on each processor. One more thread is not
    /// nicer, so that a single login does not wait longer.
    pub const NICENESS: i32 = 3;
}

/// Bounds of TLS, per shard unless stated otherwise.
pub mod tls {
    /// Seconds from accepting a connection to the end of its handshake, as in etcd. After that the connection
    /// is closed.
    pub const HANDSHAKE_SECONDS: u64 = 10;
    /// Clients that have sent nothing yet, each of which takes some hundred bytes. When there are more, the
    /// oldest are disconnected, but none that connected less than `GRACE_MILLISECONDS` ago.
    pub const SILENT_MAX: usize = 16_384;
    /// Bytes of incomplete first records that all those clients hold. When they hold more, the oldest
    /// are disconnected.
    pub const SILENT_BYTES_MAX: usize = 8 << 20;
    /// Milliseconds for which a new client is safe from being disconnected because of `SILENT_MAX`.
    pub const GRACE_MILLISECONDS: u64 = 1_000;
    /// Handshakes that are given to the handshake threads at a time. Further ones wait, together with what
    /// their clients have sent.
    pub const HANDSHAKES_AT_ONCE: usize = 256;
    /// Bytes that a client may send ahead of its handshake: long chains of certificates, and its first
    /// requests. Nothing more is read until a thread has gone on with the handshake.
    pub const HANDSHAKE_BYTES_MAX: usize = 64 << 10;
    /// Threads of a server for handshakes. There are as many as cores, but no more than this; the other cores
    /// are left to the shards.
    pub const THREADS_MAX: usize = 16;
    /// Threads for handshakes with other members. A handshake that has to ask a name server gets a thread of
    /// its own.
    pub const MEMBER_THREADS: usize = 2;
    /// Issuers that the search for a certificate's path may try, as in Go. Each costs at most one signature
    /// check. A chain that needs more is rejected.
    pub const ISSUERS_TRIED_MAX: usize = 100;
    /// Bits of an RSA key in a presented certificate, as in Go. A longer key is slow to verify, so its chain is
    /// rejected.
    pub const RSA_BITS_MAX: usize = 8_192;
    /// Seconds for which a complete CA file has to lack a CA that was added since startup, before that CA is
    /// dropped. A file that is written in several steps can look complete in between.
    pub const CA_REMOVAL_SECONDS: u64 = 30;
    /// Seconds between checks of a CA file to which a CA was added. A removal can take this much longer.
    pub const CA_POLL_SECONDS: u64 = 5;
    /// Bytes of capacity that a shard keeps in its buffer for decrypted input. Capacity beyond that is freed.
    pub const KEPT_BYTES: usize = 256 << 10;
}

/// Bounds on the connections and buffers of one shard.
pub mod shard {
    /// Receive buffers that are lent to the kernel.
    pub const RECEIVE_BUFFERS: u16 = 256;
    /// Bytes of each receive buffer.
    pub const RECEIVE_BUFFER_BYTES: usize = 16 * 1024;
    /// Bytes of freed blocks that the thread of a core keeps for its next requests. A turn with all its
    /// credits in use frees about half as much. Beyond it, blocks go back to the system's allocator.
    pub const FREE_BYTES_MAX: usize = 2 << 20;
    /// Bytes of the largest block that is kept in this way.
    pub const FREE_BLOCK_BYTES_MAX: usize = 4 * 1024;
    /// Bytes from which on the system's allocator maps a block by itself. It keeps twice as many free bytes
    /// at the end of each heap. The largest request fits into a smaller block.
    pub const MAPPED_BLOCK_BYTES_MIN: i32 = 2 << 20;
    /// Operations that are queued for one submission. When there are more, the queue is submitted earlier.
    pub const SUBMISSION_ENTRIES: u32 = 512;
    /// Completions that the ring has room for. The kernel keeps further ones itself, which is slower.
    pub const COMPLETION_ENTRIES: u32 = 4 * SUBMISSION_ENTRIES;
    /// Completions that are taken in one turn of the loop. The others are taken in the next turn, which does
    /// not sleep.
    pub const COMPLETIONS_PER_TURN: usize = 1_024;
    /// Connections that wait to be accepted. The kernel reduces the number to `net.core.somaxconn`.
    pub const LISTEN_BACKLOG: i32 = 4_096;
    /// Milliseconds for which the server retries to bind an address that is in use. A killed process holds it
    /// for about 10 ms more.
    pub const BIND_RETRY_MILLISECONDS: u64 = 3_000;
    /// Milliseconds for which a listener pauses after an accept failed for lack of some resource, so that the
    /// loop does not spin.
    pub const ACCEPT_PAUSE_MILLISECONDS: u64 = 10;
    /// Seconds of idle time before TCP keepalive probes, as for etcd's listeners.
    pub const TCP_KEEPALIVE_SECONDS: i32 = 30;
    /// Seconds between two of those probes, as in Go.
    pub const TCP_PROBE_SECONDS: i32 = 15;
    /// Probes that may stay unanswered, as in Go. After that the kernel ends the connection.
    pub const TCP_PROBES_MAX: i32 = 9;
    /// Approximate bytes of one send. The rest follows when it is done.
    pub const SEND_BYTES_MAX: usize = 128 * 1024;
    /// Unsent bytes up to which a connection is served before those that have more to send.
    pub const SEND_SMALL_BYTES_MAX: usize = 16 * 1024;
    /// Bytes of one send of a connection that has more to send, while others like it wait.
    pub const SEND_QUANTUM_BYTES: usize = 32 * 1024;
    /// Bytes of all such sends in one turn. The rest is sent in the next turn.
    pub const SEND_BYTES_PER_TURN: usize = 32 * 1024;
    /// Pieces (iovecs) of one send.
    pub const SEND_PIECES_MAX: usize = 64;
    /// Connections that have begun their handshake and not finished it. When there are more, the oldest are
    /// closed, but none that began less than `HANDSHAKE_GRACE_MILLISECONDS` ago, because after a restart all
    /// clients connect at the same time.
    pub const HANDSHAKES_MAX: usize = 1_000;
    /// Milliseconds for which a new connection is safe from being closed because of `HANDSHAKES_MAX` or
    /// `SPARE_DESCRIPTORS_DIVISOR`.
    pub const HANDSHAKE_GRACE_MILLISECONDS: u64 = 1_000;
    /// One in this many of the descriptors for a shard's clients is kept from silent connections: those that
    /// have sent nothing yet, and those of HTTP/1 between two requests. When fewer are free, the ones that
    /// have been silent for longest are closed. For the very last descriptor there is no grace.
    pub const SPARE_DESCRIPTORS_DIVISOR: usize = 16;
    /// Bytes that the sessions of a shard hold for their clients: unfinished requests, messages and unsent
    /// answers, without the values that the key space holds anyway.
    ///
    /// When they hold more, each connection has an equal share of half of this bound. For connections that
    /// hold more than their share, new streams are refused with REFUSED_STREAM, streams with incomplete
    /// messages are reset when they add to them, and HTTP/1 bodies are refused with 503. Stalled clients are
    /// disconnected sooner, also those that do not finish their requests. The other connections are served as
    /// always; together they hold at most half as much again.
    ///
    /// The bound is lower for a process with little memory, and higher if one request needs that
    /// (`front::Config::held_bytes_max`).
    pub const SHARD_HELD_BYTES_MAX: usize = 512 << 20;
    /// The sessions of a shard may hold at most one in this many bytes of the memory that the process may
    /// have.
    pub const SHARD_HELD_MEMORY_DIVISOR: u64 = 2;
    /// Seconds for which a client may take nothing while the shard's sessions hold more
    /// than `SHARD_HELD_BYTES_MAX`. After that it is disconnected; a watch can then resume at its revision.
    /// While there is memory, a client may pause for any time, as with etcd.
    pub const STALLED_SECONDS_UNDER_MEMORY_PRESSURE: u64 = 30;
    /// Seconds between two checks for stalled clients.
    pub const STALLED_LOOK_SECONDS: u64 = 10;
    /// Connections of a server that is not ready to serve. When there are more, the oldest are closed.
    pub const UNREADY_CLIENTS_MAX: usize = 1_000;
    /// Connections of a shard, however many descriptors there are. Further ones are closed as soon as they
    /// are accepted.
    pub const CONNECTIONS_MAX: u64 = 1 << 20;
    /// Cores of a server, each with a thread of its own. With more the server does not start.
    pub const SHARDS_MAX: usize = 1_024;
    /// Connections that are being handed from the first core to another one. When there are more, the client
    /// is turned away.
    pub const CONNECTIONS_ON_THEIR_WAY_MAX: usize = 4_096;
    /// File descriptors that are reserved for files and the log, as in etcd. The server does not start if it
    /// may open no more than these.
    pub const RESERVED_DESCRIPTORS: u64 = 150;

    const _: () = assert!(RECEIVE_BUFFERS.is_power_of_two() && RECEIVE_BUFFERS <= 1 << 15);
    const _: () = assert!(RECEIVE_BUFFER_BYTES.is_multiple_of(super::log::BLOCK_BYTES));
    const _: () =
        assert!(COMPLETION_ENTRIES as usize > SUBMISSION_ENTRIES as usize + RECEIVE_BUFFERS as usize);
}

/// Bounds on the traffic between members.
pub mod peers {
    /// Bytes of a message from another member, or of the head of a snapshot's transfer, as in etcd. A leader
    /// puts 1 MiB of entries into a message, or one entry of any size, and `--max-request-bytes` may allow
    /// far more. A longer message closes the connection.
    pub const FRAME_BYTES_MAX: usize = 512 << 20;
    /// Entries of a message. An entry takes two bytes in the message and sixty in memory. More of them close
    /// the connection.
    pub const ENTRIES_MAX: usize = 1 << 18;
    /// Bytes that wait on a stream to another member, in addition to one message. Appends and proposals wait
    /// for room long before. Beyond the bound, messages to that member are dropped, and Raft finds out again
    /// which entries it has.
    pub const STREAM_BYTES_MAX: usize = 32 << 20;
    /// A follower forwards proposals while less than one part in this many of that bound waits on its stream
    /// to the leader. Further ones wait, so that answers to heartbeats never have much in front of them.
    pub const FORWARDING_PARTS: usize = 32;
    /// Bytes of one write, which has to be sent within `SILENCE_SECONDS`.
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
    /// POST requests to a member that are under way at the same time, as in etcd: one may be waiting there
    /// for a leader. Further ones wait.
    pub const POSTS_AT_ONCE: usize = 4;
    /// POST requests that wait, as in etcd. Further ones are dropped and reported.
    pub const POSTS_WAITING_MAX: usize = 64;
    /// Seconds for which an idle connection for POST requests or questions is kept. etcd closes it
    /// after `SILENCE_SECONDS`.
    pub const CALL_IDLE_SECONDS: u64 = 4;
    /// Connections to a member for each kind of question. They are opened one after the other, and only while
    /// the existing ones are busy. Further questions wait.
    pub const QUERY_CONNECTIONS_MAX: usize = 16;
    /// Questions with short answers that are unanswered on one connection. A member sends no more, and reads
    /// no more.
    pub const PIPELINED_MAX: usize = 256;
    /// Seconds for which input after the last answer of a connection is still read and discarded. After that
    /// the connection is closed.
    pub const LINGER_SECONDS: u64 = 5;
    /// Connections that others have opened. A member of etchd needs some tens, and one of etcd one more for
    /// each stream of keepalives that it serves. When there are more, the one that has been without a request
    /// for longest is closed.
    pub const ACCEPTED_MAX: usize = 4_096;
    /// Bytes of the body of a question from another member. A longer one is refused with 413, and the
    /// connection is closed.
    pub const QUERY_BYTES_MAX: usize = 64 << 10;
    /// URLs of a member. Further ones are not used.
    pub const URLS_MAX: usize = 16;
    /// Bytes of an outgoing snapshot in one write. Each write costs a system call here and a wakeup there.
    pub const SNAPSHOT_PART_BYTES: usize = 128 << 10;
    /// Bytes of an incoming snapshot that are not written to disk yet. While there are more, reading pauses.
    pub const SNAPSHOT_BYTES_AHEAD: usize = 1 << 20;
    /// Seconds for which a snapshot may make no progress, its last sync included. After that it is given up
    /// and started again.
    pub const SNAPSHOT_STALLED_SECONDS: u64 = 300;

    // Whatever a client can send fits into a message with the one entry that is made of it.
    const _: () = assert!(super::request::REQUEST_BYTES_MAX + (1 << 20) < FRAME_BYTES_MAX);
    const _: () = assert!(3 * LINK_HEARTBEAT_MILLISECONDS <= 1_000 * SILENCE_SECONDS);
    const _: () = assert!(CALL_IDLE_SECONDS < SILENCE_SECONDS);
    // After a loss, the leader may send a second window behind the first one.
    const _: () = assert!(3 * super::raft::INFLIGHT_BYTES_MAX < STREAM_BYTES_MAX);
}

/// Bounds of the key space.
pub mod mvcc {
    /// Bytes of all records, the default of `--quota-backend-bytes`. When they take more, requests that add
    /// data are refused and the alarm NOSPACE is raised. Requests that are under way at that moment may still
    /// add `PROPOSAL_BYTES_OUTSTANDING_MAX` per shard.
    pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
    /// Bytes from which on a quota causes a warning, as in etcd.
    pub const QUOTA_BYTES_ADVISED_MAX: u64 = 8 << 30;
    /// Bytes of a segment of records in memory. A larger record gets a segment of its own size.
    pub const SEGMENT_BYTES: usize = 1 << 20;
    /// Bytes of the store from which on it grows in huge pages. For fewer, the unused rests of these pages
    /// would be a large part of the memory.
    pub const HUGE_PAGES_FROM_BYTES: usize = 16 << 20;
}

/// Bounds on imports of etcd's data.
pub mod import {
    /// Bytes of records after which they count as written. An import that was killed reads at most as many
    /// again, and some segments.
    pub const STEP_BYTES: usize = 32 << 20;
    /// Bytes that are made durable at a time. More would delay other programs that write to the same disk.
    pub const SYNC_BYTES: usize = 4 << 20;
    /// Bytes of free disk space that an import in place needs in addition to the size of the database, for
    /// the log's first segments.
    pub const FREE_SPACE_BYTES: u64 = 64 << 20;
    /// Bytes of free disk space that a snapshot from a peer needs in addition to its size. The new WAL takes
    /// half of them before the old state is deleted.
    pub const SNAPSHOT_SPACE_BYTES: u64 = 4 * super::log::SEGMENT_BYTES_FIRST;
    /// Bytes of memory in the segments that an import has converted but not written yet.
    pub const WORKING_BYTES: u64 = 40 << 20;
}

/// The margin below the limit of the process's memory. When less is left, requests that add data are refused
/// as with a full disk.
pub mod memory {
    /// The margin is this part of the limit, because a larger server has larger requests and tables.
    pub const MARGIN_PART: u64 = 16;
    /// Bytes of the least margin, in which a start reads the log: two segments. It is at most a quarter of a
    /// small limit.
    pub const MARGIN_BYTES_MIN: u64 = 2 * super::log::SEGMENT_BYTES;
    /// Bytes below which `--memory-bytes` only moves values to files, and is no limit for the keys. No server
    /// can run in fewer.
    pub const LIMIT_BYTES_MIN: u64 = 32 << 20;
    /// About the bytes that a member takes without any data or clients.
    pub const EMPTY_MEMBER_BYTES: u64 = 8 << 20;
    /// Bytes of the greatest margin. More would refuse writes that a large machine has room for.
    pub const MARGIN_BYTES_MAX: u64 = 256 << 20;
    /// Bytes of memory that a shard's growing lists or events have to hold before one of them is given up for
    /// lack of memory.
    pub const LARGE_RESPONSE_BYTES_MIN: usize = 1 << 20;
    /// Bytes for each nanosecond by which such answers are taken to grow at most, on all cores together.
    pub const GROWTH_BYTES_PER_NANOSECOND_MAX: u64 = 8;
    /// A plain request takes at most this many times its size in memory, beside one more version for each key
    /// of the store. The worst case is a transaction that puts new keys of a few bytes.
    pub const PLAIN_GROWTH_MAX: u64 = 16;
}

/// Bounds on reading records that lie in mapped files.
pub mod fetch {
    /// Threads that wait for the disk on behalf of all loops.
    pub const THREADS: usize = 16;
    /// Fetches for the calls of one shard that are under way. Further ones wait, and clients take turns.
    pub const IN_FLIGHT_MAX: usize = 2 * THREADS;
    /// Those of them that one client may have, so that another one always finds a thread.
    pub const IN_FLIGHT_PER_CLIENT_MAX: usize = THREADS - 2;
    /// Records that an operation requires at a time. The disk reads them side by side.
    pub const RECORDS_MAX: usize = 64;
    /// Bytes that an operation requires at a time, unless one record is longer. A write of the log may have
    /// to wait for their reads.
    pub const BYTES_MAX: usize = 512 * 1024;
    /// Bytes that are fetched, or whose checksum is computed, for one unit of work.
    pub const BYTES_PER_UNIT: usize = 2_048;
}

/// Bounds on etcd's files.
pub mod etcd {
    /// Levels of branch pages above a leaf of a bbolt file. bbolt gives each branch at least two children, so
    /// a correct file never has as many. A deeper file is refused as damaged.
    pub const TREE_DEPTH_MAX: usize = 64;
}

/// Bounds for the server's own log.
pub mod logging {
    /// The most bytes of lines that wait for one output of the log. Further lines are dropped, and the log
    /// reports their number later.
    pub const QUEUE_BYTES_MAX: usize = 1 << 20;
}

/// Bounds of `etchd get`, `put`, `del` and `watch`.
pub mod keys {
    /// Bytes of an answer, as many as etcdctl takes. A longer answer is an error.
    pub const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
    /// Bytes of a value from the standard input, far more than a server takes by default. A longer value is
    /// an error.
    pub const VALUE_BYTES_MAX: usize = 256 << 20;
    /// Milliseconds between two of these attempts.
    pub const CONNECT_PAUSE_MILLISECONDS: u64 = 50;
    /// Seconds without a message after which a watch pings its server. Proxies often close connections after
    /// a minute of silence, and servers by default allow a ping every five seconds.
    pub const QUIET_SECONDS_MAX: u64 = 25;
}

/// Bounds on how a new member finds its cluster before it serves.
pub mod discovery {
    /// Bytes of a name server's datagram, few enough to pass every network in one piece (as in Go, and as
    /// recommended by DNS Flag Day 2020). A longer answer is requested by TCP.
    pub const DATAGRAM_BYTES_MAX: u16 = 1_232;
    /// Bytes of a discovery service's answer, enough for thousands of members. A longer answer is an error.
    pub const RESPONSE_BYTES_MAX: usize = 1 << 20;
}

/// Bounds on traces, which are sent to a collector (`--enable-distributed-tracing`).
pub mod traces {
    /// Bytes of finished spans that wait for the thread that sends them, enough for 40,000 without a
    /// `tracestate`. Further ones are dropped and counted.
    pub const WAITING_BYTES_MAX: usize = 6 << 20;
    /// Bytes of `tracestate` in the spans of a shard's open requests. Further spans lose theirs, although the
    /// trace goes on.
    pub const OPEN_STATE_BYTES_MAX: usize = 4 << 20;
    /// Bytes of spans in one request to the collector. Collectors accept messages of 4 MiB, and a
    /// connection's window of 64 KiB.
    pub const BATCH_BYTES: usize = 24 << 10;
    /// Bytes of `tracestate`. A longer one is dropped, although the trace goes on.
    pub const STATE_BYTES_MAX: usize = 4 << 10;
    /// Members of `tracestate`, as the standard says.
    pub const STATE_MEMBERS_MAX: usize = 32;
}
