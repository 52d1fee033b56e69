//! The TLS layer between sockets and sessions, for the connections that use it.

use super::EventLoop;
use etchd_platform::io::{ConnId, Io, ReceivedBytes};
use etchd_platform::tls::TlsEvent;
use etchd_stdx::time::Monotonic;

impl<I: Io> EventLoop<I> {
    /// Handles bytes that were received on a connection with TLS.
    pub(super) fn receive_tls(&mut self, conn: ConnId, mut bytes: ReceivedBytes, now: Monotonic) {
        self.secure.receive(conn.0, &mut bytes);
        drop(bytes);
        self.handle_tls_events(now);
    }

    /// Handles the closing of a TLS connection's socket. `at_once` is true if it broke, and false if the client
    /// only closed its half.
    pub(super) fn handle_tls_socket_closed(&mut self, conn: ConnId, at_once: bool, now: Monotonic) {
        if self.secure.ended(conn.0, at_once) && self.serving_shard().handle_closed(conn, at_once, now) {
            self.secure.end(conn.0);
        }
        self.handle_tls_events(now);
    }

    /// Continues handshakes, and ends those that take too long.
    pub(super) fn advance_tls_handshakes(&mut self, now: Monotonic) {
        self.secure.turn(now);
        self.handle_tls_events(now);
    }

    /// Handles the events of connections with TLS.
    pub(super) fn handle_tls_events(&mut self, now: Monotonic) {
        while let Some(event) = self.secure.poll() {
            match event {
                TlsEvent::Accepted { key, listener, common_name } => {
                    // On a listener that accepts both, the TLS layer no longer tracks a plaintext client.
                    let is_encrypted = self.secure.has(key);
                    let peer = self.remote_peer(ConnId(key), common_name, is_encrypted);
                    self.serving_shard().front.handle_accepted(key, listener, peer, now);
                }
                TlsEvent::Received(key, plain) => {
                    self.serving_shard().with_front(|front, view| front.handle_bytes(key, &plain, view, now));
                    self.secure.recycle(plain);
                }
                TlsEvent::Ended(key, at_once) => {
                    if self.serving_shard().handle_closed(ConnId(key), at_once, now) {
                        self.secure.end(key);
                    }
                }
                TlsEvent::Sent(key) => {
                    self.serving_shard().with_front(|front, view| front.handle_sent(key, view, now));
                }
                TlsEvent::Send(key, records) => {
                    self.pieces.push(records.into());
                    self.io.send(ConnId(key), &mut self.pieces);
                }
                TlsEvent::Pause(key) => self.io.pause_receive(ConnId(key)),
                TlsEvent::Resume(key) => self.io.resume_receive(ConnId(key)),
                TlsEvent::Close(key) => self.io.close(ConnId(key)),
            }
        }
    }
}
