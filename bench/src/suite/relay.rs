//! A TCP proxy that adds latency, to simulate distant members on one machine.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

/// Listens on 127.0.0.1 until it is dropped. Existing connections last until their ends close them.
pub struct DelayRelay {
    /// The port at which it listens.
    pub port: u16,
    is_over: Arc<AtomicBool>,
}

impl DelayRelay {
    /// Starts a relay to a port of 127.0.0.1, which adds `round_trip`.
    ///
    /// # Errors
    /// No port is free.
    pub fn to(target: u16, round_trip: Duration) -> io::Result<DelayRelay> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let relay = DelayRelay { port: listener.local_addr()?.port(), is_over: Arc::default() };
        let is_over = Arc::clone(&relay.is_over);
        std::thread::spawn(move || {
            for near in listener.incoming().take_while(|_| !is_over.load(Ordering::Relaxed)) {
                // The member dials again if the other one does not listen yet.
                if let (Ok(near), Ok(far)) = (near, TcpStream::connect((Ipv4Addr::LOCALHOST, target))) {
                    let (near, far) = (Arc::new(near), Arc::new(far));
                    forward_with_delay(Arc::clone(&near), Arc::clone(&far), round_trip / 2);
                    forward_with_delay(far, near, round_trip / 2);
                }
            }
        });
        Ok(relay)
    }
}

impl Drop for DelayRelay {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        // This wakes the thread that waits for connections.
        drop(TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)));
    }
}

/// Copies bytes from `from` to `to`, late by `delay`. Separate threads read and write, so that the delays of
/// consecutive reads do not add up.
fn forward_with_delay(from: Arc<TcpStream>, to: Arc<TcpStream>, delay: Duration) {
    let (sender, receiver) = channel::<(Instant, Vec<u8>)>();
    std::thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = (&*from).read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_ok()
        {}
    });
    std::thread::spawn(move || {
        let sent = to.set_nodelay(true).and_then(|()| {
            receiver.iter().try_for_each(|(due, bytes)| {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                (&*to).write_all(&bytes)
            })
        });
        to.shutdown(if sent.is_ok() { Shutdown::Write } else { Shutdown::Both })
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_takes_a_round_trip_and_the_end_arrives() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
        let round_trip = Duration::from_millis(20);
        let relay = DelayRelay::to(listener.local_addr().expect("it has one").port(), round_trip)
            .expect("a port is free");
        let mut near = TcpStream::connect((Ipv4Addr::LOCALHOST, relay.port)).expect("it listens");
        let (mut far, began) = (listener.accept().expect("it was dialled").0, Instant::now());
        near.write_all(b"?").and_then(|()| far.read_exact(&mut [0])).expect("it arrives");
        far.write_all(b"!").expect("it is connected");
        drop(far);
        assert_eq!(io::read_to_string(near).expect("it ends"), "!");
        assert!(began.elapsed() >= round_trip);
    }
}
