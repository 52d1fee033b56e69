//! Tests of large messages from clients that, like proxies, can only send frames in a fixed order.

use super::*;

/// A client that interleaves the frames of its uploads round-robin, and cannot skip a blocked frame.
struct Proxy {
    client: Client,
    /// The remaining frames in reverse order, as (upload number, offset, length).
    frames: Vec<(usize, usize, usize)>,
    message: Vec<u8>,
    windows: Vec<usize>,
    window: usize,
}

impl Proxy {
    fn new(uploads: usize, bytes_each: usize) -> Proxy {
        let (mut client, message) = (Client::greeted(&[]), framed(&vec![b'u'; bytes_each]));
        (0..uploads).for_each(|upload| client.send(&head(2 * upload as u32 + 1, "Unary", &[])));
        let length = message.len();
        let round =
            |at: usize| (0..uploads).map(move |upload| (upload, at, FRAME_BYTES_MAX.min(length - at)));
        let mut frames: Vec<_> = (0..length).step_by(FRAME_BYTES_MAX).flat_map(round).collect();
        frames.reverse();
        let (windows, window) =
            (vec![STREAM_WINDOW_BYTES as usize; uploads], CONNECTION_WINDOW_BYTES as usize);
        Proxy { client, frames, message, windows, window }
    }

    /// Sends frames until flow control blocks the next one. Returns the number of calls completed.
    fn send(&mut self) -> usize {
        let mut calls = 0;
        loop {
            calls += self.client.events().len();
            for frame in self.client.received() {
                assert_eq!(frame.kind, kind::WINDOW_UPDATE, "nothing is refused");
                let increment = u32::from_be_bytes(frame.payload[..].try_into().unwrap()) as usize;
                match frame.stream {
                    0 => self.window += increment,
                    stream => self.windows[stream as usize / 2] += increment,
                }
            }
            let window = self.window;
            let next = self.frames.pop_if(|(upload, _, bytes)| *bytes <= window.min(self.windows[*upload]));
            let Some((upload, at, bytes)) = next else { return calls };
            self.windows[upload] -= bytes;
            self.window -= bytes;
            let is_last = at + bytes == self.message.len();
            self.client.send(&data(2 * upload as u32 + 1, is_last, &self.message[at..at + bytes]));
        }
    }

    fn wait(&mut self) {
        self.client.now = self.client.session.next_timeout().expect("it is open");
        self.client.session.handle_timeout(self.client.now);
    }
}

#[test]
fn every_message_finishes_in_the_order_of_its_client() {
    // A doubling takes up to three check intervals: if one check admits messages, the next sees no stall.
    for (uploads, bytes_each, milliseconds) in
        [(6, 1_000_000, 50), (40, 200_000, 75), (140, 1_000_000, 4_725)]
    {
        let mut proxy = Proxy::new(uploads, bytes_each);
        let mut calls = proxy.send();
        while calls < uploads {
            proxy.wait();
            assert!(proxy.client.now.0 <= milliseconds * 1_000_000, "stuck with {calls} calls of {uploads}");
            calls += proxy.send();
        }
    }
}

/// A slow disk must not make a connection admit more than it needs.
#[test]
fn no_more_is_admitted_while_the_server_holds_its_client_up() {
    let mut proxy = Proxy::new(6, 1_000_000);
    assert_eq!(proxy.send(), 0);
    proxy.client.send(&[head(99, "Unary", &[]), body(99, true, b"waits")].concat());
    (0..20).for_each(|_| proxy.wait());
    assert!(proxy.client.received().is_empty());
    assert_eq!(proxy.send(), 1);
    (0..2).for_each(|_| proxy.wait());
    assert_eq!(proxy.send(), 6);
}
