//! Floods that misuse flow control.

use etchd_protocol::wire::h2::frame::setting;
use etchd_state::api::codec::encode;

use super::hostile::{Attack, flood};
use crate::crash::client::{everything, path};

#[test]
fn window_updates_that_free_nothing() {
    flood("window-updates", &Attack::beyond("cheap_frames"), |wire| {
        wire.window(0, 1);
        if wire.is_new() {
            wire.call(path::PUT, &[]);
        }
        wire.window(1, 1);
    });
}

/// A window increment of 0 makes the server reset the stream.
#[test]
fn window_updates_of_zero() {
    flood("window-zeros", &Attack::beyond("control_replies"), |wire| {
        let stream = wire.call(path::RANGE, &[]);
        wire.window(stream, 0);
    });
}

/// CVE-2019-9511 and CVE-2019-9517: the client sends requests and opens no window for the responses.
#[test]
fn responses_that_are_not_taken() {
    let message = encode(&everything());
    let attack = Attack { settings: vec![(setting::INITIAL_WINDOW_SIZE, 0)], ..Attack::beyond("streams") };
    flood("untaken-answers", &attack, |wire| {
        let stream = wire.call(path::RANGE, &[]);
        wire.message(stream, &message, true);
    });
}

/// Windows that are opened byte by byte before there is anything to send, so that no frame has an effect.
#[test]
fn windows_that_open_by_a_byte() {
    let message = encode(&everything());
    let settings = vec![(setting::INITIAL_WINDOW_SIZE, 1)];
    let attack = Attack { settings, ..Attack::beyond("cheap_frames") };
    flood("one-byte-windows", &attack, |wire| {
        let stream = wire.call(path::RANGE, &[]);
        wire.message(stream, &message, true);
        for _ in 0..1_000 {
            wire.window(stream, 1);
        }
    });
}
