//! Tests of the connection window while the application accepts no calls.

use super::*;
use etchd_stdx::limits::http2::EXTRA_WINDOW_BYTES_MAX;

/// A client that respects flow control, and whose stream 1 renews leases.
struct Uploader {
    client: Client,
    window: usize,
    /// The window and the unsent bytes of each call.
    calls: BTreeMap<u32, (usize, Vec<u8>)>,
    keeps_window_open: bool,
}

impl Uploader {
    fn new(keeps_window_open: bool) -> Uploader {
        let mut client = Client::greeted(&[]);
        client.send(&head(1, "Both", &[]));
        client.events();
        let window = CONNECTION_WINDOW_BYTES as usize;
        Uploader { client, window, calls: BTreeMap::new(), keeps_window_open }
    }

    fn call(&mut self, bytes: usize, fields: &[(&str, &str)]) {
        let stream = 3 + 2 * self.calls.len() as u32;
        self.client.send(&head(stream, "Unary", fields));
        self.calls.insert(stream, (STREAM_WINDOW_BYTES as usize, framed(&vec![b'u'; bytes])));
        self.upload();
    }

    /// Sends as much as the windows allow.
    fn upload(&mut self) {
        loop {
            if self.keeps_window_open {
                self.client.session.extend_window();
            }
            for frame in self.client.received().iter().filter(|frame| frame.kind == kind::WINDOW_UPDATE) {
                let increment = u32::from_be_bytes(frame.payload[..].try_into().unwrap()) as usize;
                *self.calls.get_mut(&frame.stream).map_or(&mut self.window, |call| &mut call.0) += increment;
            }
            let before = self.window;
            for (stream, (window, unsent)) in &mut self.calls {
                let bytes = unsent.len().min(*window).min(self.window).min(FRAME_BYTES_MAX);
                if bytes > 0 {
                    (*window, self.window) = (*window - bytes, self.window - bytes);
                    self.client.send(&data(*stream, bytes == unsent.len(), &unsent[..bytes]));
                    unsent.drain(..bytes);
                }
            }
            if self.window == before {
                return;
            }
        }
    }

    fn complete_calls(&self) -> usize {
        self.calls.values().filter(|(_, unsent)| unsent.is_empty()).count()
    }
}

#[test]
fn long_calls_that_wait_leave_the_window_open_and_all_arrive_later() {
    for bytes in [70_000, 500_000, 1_500_000] {
        let mut uploader = Uploader::new(true);
        for _ in 0..40 {
            uploader.call(bytes, &[]);
            uploader.client.now = uploader.client.now + Duration::from_secs(1);
            uploader.client.session.handle_timeout(uploader.client.now);
            uploader.upload();
            assert!(uploader.window > FRAME_BYTES_MAX, "{bytes}");
        }
        assert!(uploader.complete_calls() * bytes <= CONNECTION_WINDOW_BYTES as usize, "{bytes}");
        let mut taken = 0;
        for _ in 0..40 {
            taken += uploader.client.events().len();
            uploader.upload();
        }
        assert_eq!(taken, 40);
        assert!(uploader.window <= CONNECTION_WINDOW_BYTES as usize, "the extension has ended");
    }
}

#[test]
fn short_calls_that_wait_close_the_window_at_a_limit() {
    const BYTES: usize = 60_000;
    let full = MemoryPressure { is_member_full: true, client_excess: 0 };
    let mut uploader = Uploader::new(true);
    (0..300).for_each(|_| uploader.call(BYTES, &[]));
    let extra = (uploader.complete_calls() * BYTES).saturating_sub(EXTRA_WINDOW_BYTES_MAX);
    assert!(uploader.window == 0 && (1..=CONNECTION_WINDOW_BYTES as usize).contains(&extra), "{extra}");

    let mut uploader = Uploader::new(false);
    (0..40).for_each(|_| uploader.call(BYTES, &[]));
    uploader.client.session.set_pressure(full);
    uploader.client.session.extend_window();
    assert!(uploader.window == 0 && uploader.client.received().is_empty(), "there is no memory for more");
}

#[test]
fn calls_that_expire_or_are_cancelled_release_the_window_at_once() {
    for expires in [true, false] {
        let mut uploader = Uploader::new(false);
        uploader.call(1, &[]);
        (0..4).for_each(|_| uploader.call(1 << 20, &[("grpc-timeout", "1S")]));
        assert_eq!(uploader.window, 0);
        if expires {
            uploader.client.session.handle_timeout(uploader.client.now + Duration::from_secs(1));
        } else {
            let cancel = |stream| raw_frame(kind::RST_STREAM, 0, stream, &8_u32.to_be_bytes());
            uploader.client.send(&[5, 7, 9, 11].map(cancel).concat());
        }
        uploader.calls.values_mut().for_each(|(_, unsent)| unsent.clear());
        uploader.upload();
        assert!(uploader.window > CONNECTION_WINDOW_BYTES as usize / 3, "{}", uploader.window);
    }
}
