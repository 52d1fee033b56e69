//! Responses: headers, messages, and the final status.

use std::mem;

use super::{CallPhase, ResetCode, RpcSession, StreamCall};
use crate::session::events::EventKind;
use crate::wire::grpc::gzip;
use crate::wire::grpc::head::MessageEncoding;
use crate::wire::grpc::message::prefix;
use crate::wire::grpc::status::{self, Code, Status, TRAILERS_OK};
use crate::wire::h2::streams::StreamId;
use crate::wire::h2::transmit::ResponsePiece;
use etchd_stdx::limits::http2::{COPIED_PIECE_BYTES_MAX, COPIED_SHARED_PIECE_BYTES_MAX};
use etchd_stdx::slab::SlabKey;

impl RpcSession {
    /// Sends the headers, the only message and an OK status, in one step if possible.
    pub(crate) fn send_unary(&mut self, stream: StreamId, message: &[u8]) {
        let Some(key) = self.connection.find(stream) else { return };
        let call = self.connection.app(key).expect("found alive");
        let plain = call.encoding == MessageEncoding::Identity && !call.head_sent && call.can_use_fast_path();
        // A unary request that the application knows has no incomplete message, so nothing is lost with it.
        if plain && call.phase == CallPhase::Reported {
            let head = prefix(false, message.len());
            if self.connection.send_whole(key, status::HEAD, &head, message, TRAILERS_OK) {
                return;
            }
        }
        self.send_message(stream, message);
        self.send_status(stream, Code::Ok, "");
    }

    pub(crate) fn send_message(&mut self, stream: StreamId, message: &[u8]) {
        let Some(key) = self.find_outstanding(stream) else { return };
        if self.update_json_response(key, |json| json.append(vec![ResponsePiece::from(message.to_vec())])) {
            return;
        }
        let gzip = self.begin_response(key);
        if gzip || !self.connection.send_frame(key, &prefix(false, message.len()), message) {
            self.connection.begin_message(key, |copied| write_framed(copied, gzip, message));
        }
    }

    /// Sends the concatenation of `pieces` as one message.
    pub(crate) fn send_pieces(&mut self, stream: StreamId, pieces: Vec<ResponsePiece>) {
        let Some(key) = self.find_outstanding(stream) else { return };
        if self.has_json(key) {
            self.update_json_response(key, |json| json.append(pieces));
            return;
        }
        let gzip = self.begin_response(key);
        let length = pieces.iter().map(ResponsePiece::len).sum();
        if gzip {
            let mut message = Vec::with_capacity(length);
            pieces.iter().for_each(|piece| message.extend_from_slice(piece.as_slice()));
            self.connection.begin_message(key, |copied| write_framed(copied, true, &message));
            return;
        }
        self.connection.begin_message(key, |copied| copied.extend_from_slice(&prefix(false, length)));
        self.queue_pieces(key, pieces);
    }

    /// Begins a message of `length` bytes, which must follow through `append_pieces`. Returns false, and does
    /// nothing, if the response must be compressed.
    pub(crate) fn begin_message(&mut self, stream: StreamId, length: usize) -> bool {
        let Some(key) = self.find_outstanding(stream) else { return true };
        if self.update_json_response(key, |json| json.begin_message(length)) {
            return true;
        }
        if self.connection.app(key).expect("found alive").encoding == MessageEncoding::Gzip {
            return false;
        }
        self.begin_response(key);
        self.connection.app_mut(key).expect("found alive").in_parts = true;
        self.connection.begin_message(key, |copied| copied.extend_from_slice(&prefix(false, length)));
        true
    }

    /// Queues the next bytes of the message that `begin_message` started.
    pub(crate) fn append_pieces(&mut self, stream: StreamId, pieces: Vec<ResponsePiece>) {
        let Some(key) = self.find_outstanding(stream) else { return };
        if self.has_json(key) {
            self.update_json_response(key, |json| json.append_pieces(pieces));
        } else {
            self.queue_pieces(key, pieces);
        }
    }

    /// Queues pieces of a message. Short ones are copied into one buffer.
    fn queue_pieces(&mut self, key: SlabKey, pieces: Vec<ResponsePiece>) {
        for piece in pieces {
            let copied_max = match piece {
                ResponsePiece::Bytes(_) => COPIED_PIECE_BYTES_MAX,
                ResponsePiece::Shared(..) => COPIED_SHARED_PIECE_BYTES_MAX,
            };
            if piece.len() <= copied_max {
                self.connection.send_copied(key, |copied| copied.extend_from_slice(piece.as_slice()));
            } else {
                self.connection.send_piece(key, piece);
            }
        }
    }

    pub(crate) fn send_status(&mut self, stream: StreamId, code: Code, text: &str) {
        if let Some(key) = self.find_outstanding(stream) {
            self.end_response(key, code, text);
        }
    }

    /// The streams that may have unsent response data.
    pub(crate) fn unsent_streams(&self) -> Vec<StreamId> {
        self.connection.unsent_streams().collect()
    }

    /// A number that changes when bytes of the stream are sent; `None` if nothing is queued on it.
    pub(crate) fn stream_progress(&mut self, stream: StreamId) -> Option<u64> {
        self.connection.find(stream).and_then(|key| self.connection.stream_progress(key))
    }

    /// Passes a stream's unsent pieces to `visit`, including those not yet converted to JSON.
    pub(crate) fn visit_unsent(&mut self, stream: StreamId, mut visit: impl FnMut(&mut [ResponsePiece])) {
        let Some(key) = self.connection.find(stream) else { return };
        visit(self.connection.queued_pieces(key));
        if let Some(json) = self.connection.app_mut(key).and_then(StreamCall::json_mut) {
            json.unconverted_pieces_mut().for_each(visit);
        }
    }

    /// Finds a live stream that has no final response yet.
    pub(in super::super) fn find_outstanding(&mut self, stream: StreamId) -> Option<SlabKey> {
        let key = self.connection.find(stream)?;
        self.connection.app(key).filter(|call| call.phase != CallPhase::Responded).map(|_| key)
    }

    /// Sends the response headers if they were not sent yet. Returns true if the messages must be compressed.
    fn begin_response(&mut self, key: SlabKey) -> bool {
        let call = self.connection.app_mut(key).expect("found alive");
        let gzip = call.encoding == MessageEncoding::Gzip;
        if !mem::replace(&mut call.head_sent, true) {
            let block = status::head_block(call.subtype(), gzip);
            self.connection.send_head(key, &block, false);
        }
        gzip
    }

    /// Ends a response with this status after its queued messages, and releases the request's memory.
    pub(super) fn end_response(&mut self, key: SlabKey, code: Code, text: &str) {
        if self.has_json(key) {
            return self.end_json(key, code, text);
        }
        let call = self.connection.app_mut(key).expect("called for a live stream");
        // The request's memory is no longer needed.
        let ended = StreamCall {
            phase: CallPhase::Responded,
            route: call.route,
            kind: call.kind,
            encoding: call.encoding,
            delivered: call.delivered,
            head_sent: call.head_sent,
            in_parts: call.in_parts,
            deadline: call.deadline,
            ..StreamCall::default()
        };
        let call = mem::replace(call, ended);
        self.release_memory(&call);
        if call.head_sent {
            self.connection.send_end(key, Some(status::trailers_block(code, text)));
        } else {
            let block = status::trailers_only_block(200, call.subtype(), code, text);
            self.connection.send_head(key, &block, true);
        }
    }

    /// Aborts a response and drops its queued data. If a message may be half sent, the stream is reset with `reset`,
    /// as in grpc-go, because trailers there would look like a server error. Otherwise it ends with `code` and `text`.
    pub(super) fn abort_response(&mut self, key: SlabKey, reset: ResetCode, code: Code, text: &str) {
        let call = self.connection.app(key).expect("called for a live stream");
        if call.http().is_some() {
            return self.abort_http(key, reset, code, text);
        }
        let is_unfinished = call.in_parts && call.phase != CallPhase::Responded;
        let is_in_message = is_unfinished || self.connection.stream_unsent(key) > 0;
        self.ended_streams += 1;
        if is_in_message && self.connection.has_sent_data(key) {
            let call = self.connection.reset(key, reset).expect("alive");
            self.release_memory(&call);
            return;
        }
        self.connection.drop_queue(key);
        self.end_response(key, code, text);
    }

    /// Aborts a request with `status` because of a client error. If the application is already handling the request,
    /// it gets `Cancelled`.
    pub(super) fn fail(&mut self, key: SlabKey, status: &Status) {
        let Some(stream) = self.connection.stream_of(key) else { return };
        let call = self.connection.app(key).expect("alive");
        let (reported, delivered) = (call.phase == CallPhase::Reported, call.delivered);
        self.abort_response(key, ResetCode::Internal, status.code, &status.text);
        if reported {
            // This counts as a reset by the client, because work was wasted.
            self.connection.charge_reset();
        }
        if delivered && reported {
            self.push(stream, EventKind::Cancelled);
        }
    }
}

/// Appends the prefix and the payload of a message. Empty messages are not compressed, as in grpc-go.
fn write_framed(target: &mut Vec<u8>, gzip: bool, message: &[u8]) {
    if gzip && !message.is_empty() {
        let compressed = gzip::deflate(message);
        target.extend_from_slice(&prefix(true, compressed.len()));
        target.extend_from_slice(&compressed);
        return;
    }
    target.extend_from_slice(&prefix(false, message.len()));
    target.extend_from_slice(message);
}
