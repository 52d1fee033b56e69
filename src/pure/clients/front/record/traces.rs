//! The spans of requests that are traced (`--enable-distributed-tracing`).
//!
//! A request with a trace context joins the client's trace, and is recorded if that trace is sampled. A fraction
//! of the other requests is recorded, each as its own trace. These are etcd's sampling rules.

use std::collections::BTreeMap;

use crate::front::calls::CallOrigin;
use crate::front::peer::RemotePeer;
use etchd_protocol::session::StreamId;
use etchd_protocol::wire::grpc::trace_context::{SAMPLED, TraceContext};
use etchd_protocol::wire::otlp::{TraceSpan, is_fault};
use etchd_state::api::status::Status;
use etchd_stdx::limits::traces::OPEN_STATE_BYTES_MAX;
use etchd_stdx::prng::Prng;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// The spans of a shard's requests.
pub(crate) struct RequestTracer {
    /// A trace that starts here is recorded if the number in its id is below this.
    recorded_below: u64,
    ids: Prng,
    /// The spans of requests in progress.
    open: BTreeMap<(SlabKey, StreamId), TraceSpan>,
    /// The bytes of `tracestate` in them.
    open_state_bytes: usize,
    /// The spans that [`super::RequestRecorder::take_records`] has not returned yet.
    pub ended: Vec<TraceSpan>,
}

/// The number in a trace's id has 63 bits.
const NUMBERS: u64 = 1 << 63;

impl RequestTracer {
    /// Samples `per_million` of every million requests that have no trace context.
    pub(crate) fn new(per_million: u32, seed: u64) -> RequestTracer {
        let recorded_below = u128::from(NUMBERS) * u128::from(per_million) / 1_000_000;
        RequestTracer {
            recorded_below: u64::try_from(recorded_below).unwrap_or(NUMBERS).min(NUMBERS),
            ids: Prng::new(!seed),
            open: BTreeMap::new(),
            open_state_bytes: 0,
            ended: Vec::new(),
        }
    }

    /// Begins the span of a request, if it is sampled. `client` is the trace context that came with the request.
    pub(crate) fn begin(
        &mut self,
        origin: &CallOrigin,
        peer: &RemotePeer,
        client: Option<Box<TraceContext>>,
    ) {
        let (trace_id, parent, flags, state) = match client {
            Some(client) if client.flags & SAMPLED == 0 => return,
            Some(client) => (client.trace_id, Some(client.span_id), client.flags, client.state),
            None => {
                let number = self.ids.next_u64();
                if number >> 1 >= self.recorded_below {
                    return;
                }
                let halves = [self.ids.next_u64() | 1, number];
                let mut trace_id = [0; 16];
                trace_id[..8].copy_from_slice(&halves[0].to_be_bytes());
                trace_id[8..].copy_from_slice(&halves[1].to_be_bytes());
                (trace_id, None, SAMPLED, Box::default())
            }
        };
        let state = if self.open_state_bytes < OPEN_STATE_BYTES_MAX { state } else { Box::default() };
        self.open_state_bytes += state.len();
        // An id must not be zero.
        let span_id = (self.ids.next_u64() | 1).to_be_bytes();
        let span = TraceSpan {
            trace_id,
            span_id,
            parent,
            flags,
            state,
            path: origin.rpc.row().path,
            server: peer.server.clone(),
            begun: origin.begun,
            ended: origin.begun,
            code: Status::OK.code,
            fault: Box::default(),
        };
        let replaced = self.open.insert((origin.connection, origin.stream), span);
        self.open_state_bytes -= replaced.map_or(0, |span| span.state.len());
    }

    /// Ends the span of a request, if it has one.
    pub(crate) fn end(&mut self, origin: &CallOrigin, status: &Status, now: Monotonic) {
        if let Some(span) = self.open.remove(&(origin.connection, origin.stream)) {
            self.finish(span, status, now);
        }
    }

    /// Ends the spans of a closed connection. The sequencer may still be working on its requests.
    pub(crate) fn end_all(&mut self, connection: SlabKey, status: &Status, now: Monotonic) {
        let all = (connection, StreamId(0))..=(connection, StreamId(u32::MAX));
        while let Some((&key, _)) = self.open.range(all.clone()).next() {
            let span = self.open.remove(&key).expect("it was just found");
            self.finish(span, status, now);
        }
    }

    /// Completes a span that was taken out of `open`, and queues it for export. The status message is included only for
    /// a server error.
    fn finish(&mut self, mut span: TraceSpan, status: &Status, now: Monotonic) {
        self.open_state_bytes -= span.state.len();
        span.ended = now;
        span.code = status.code;
        if is_fault(status.code) {
            span.fault = Box::from(&*status.message);
        }
        self.ended.push(span);
    }
}
