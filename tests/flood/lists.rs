//! Floods of short requests with long responses, which the client does not read.

use bytes::Bytes;
use etchd_protocol::wire::grpc::gzip;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{RangeRequest, RequestOp, TxnRequest};
use etchd_state::api::rpcs::Rpc;

use super::hostile::{Attack, flood};
use crate::crash::client::{everything, path};

/// `RangeRequest.SortOrder.DESCEND` and `RangeRequest.SortTarget.VALUE`.
const DESCEND: i32 = 2;
const VALUE: i32 = 4;

fn lists(name: &str, attack: &Attack, request: &RangeRequest) {
    let message = encode(request);
    flood(name, attack, |wire| {
        let stream = wire.call(path::RANGE, &[]);
        wire.message(stream, &message, true);
    });
}

/// 20,000 lists of a thousand keys, for which no window is open.
#[test]
fn lists_that_nobody_reads() {
    lists("untaken-lists", &Attack::untaken(1_000, 20_000), &everything());
}

/// 20,000 lists of a thousand keys. Windows are open, but the socket is not read.
#[test]
fn lists_that_stay_in_the_socket() {
    lists("unread-lists", &Attack::unread(1_000, 20_000), &everything());
}

/// Lists with requests of a kilobyte each. Some of the requests wait within the connection's window.
#[test]
fn long_requests_for_lists_that_nobody_reads() {
    let request = RangeRequest { range_end: Bytes::from(vec![b'z'; 1_000]), ..everything() };
    lists("untaken-lists-long", &Attack::untaken(1_000, 20_000), &request);
}

/// A list of all 20,000 keys, with the largest value first.
fn sorted() -> RangeRequest {
    RangeRequest { sort_order: DESCEND, sort_target: VALUE, ..everything() }
}

/// 2,000 lists of 20,000 keys. The server has to read and sort all of them before it can send the first.
#[test]
fn sorted_lists_that_nobody_reads() {
    lists("untaken-sorted-lists", &Attack::untaken(20_000, 2_000), &sorted());
}

/// Sorted lists. Windows are open, but the socket is not read.
#[test]
fn sorted_lists_that_stay_in_the_socket() {
    lists("unread-sorted-lists", &Attack::unread(20_000, 2_000), &sorted());
}

/// 500 streamed lists whose requests are long too. Each request has 1.4 MB, compressed to 1.6 KB. While it streams
/// the response, the server needs only the range that it has not sent yet.
#[test]
fn streamed_lists_with_long_ranges() {
    let range_end = Bytes::from(vec![b'z'; 1_400_000]);
    let request = RangeRequest { key: Bytes::from_static(b"a"), range_end, ..RangeRequest::default() };
    let message = gzip::deflate(&encode(&request));
    assert!(message.len() < 2_000, "{} bytes are no bomb", message.len());
    flood("untaken-streams", &Attack::untaken(1_000, 500), |wire| {
        let stream = wire.call(Rpc::RangeStream.row().path, &[("grpc-encoding", "gzip")]);
        wire.compressed_message(stream, &message, true);
    });
}

/// 50 transactions of a hundred lists, with responses of 13 MB each. Such a response is built in parts, so that it
/// takes no more memory than other floods.
#[test]
fn transactions_of_many_ranges_that_nobody_reads() {
    const RANGES: usize = 100;
    const KEYS: usize = 1_000;
    let ranges = vec![RequestOp::Range(everything()); RANGES];
    let message = encode(&TxnRequest { success: ranges, ..TxnRequest::default() });
    flood("untaken-transactions", &Attack::untaken(KEYS, 50), |wire| {
        let stream = wire.call(path::TXN, &[]);
        wire.message(stream, &message, true);
    });
}
