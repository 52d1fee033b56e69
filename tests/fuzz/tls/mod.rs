//! Fuzzes established TLS sessions through etchd's record handling.
//!
//! Mutated ciphertext would only fail authentication, so the input is a script for a remote party that holds
//! the session keys. The first byte selects the role, the TLS version, and a fragmented handshake. Each step
//! has three bytes: an operation and two arguments.
//!
//! Whatever the script does, each side decrypts a prefix of what the other wrote. If it keeps to the
//! protocol, each side decrypts all of it and the connection does not fail.

mod local;
mod remote;

use local::{Local, Role};
use remote::{ALERT, DATA, HANDSHAKE, KEY_UPDATE, Remote};

const STEPS_MAX: usize = 64;
/// Bytes of plaintext in one direction after which further writes are short.
const BULK_BYTES_MAX: usize = 64 << 10;
const RECORD_BYTES: usize = 16_384;
/// Go tolerates this many consecutive records without data. A script with more may be disconnected.
const IDLE_MESSAGES_MAX: usize = 16;

#[derive(Clone, Copy)]
enum Op {
    Data,
    KeyUpdate,
    Ticket,
    CloseNotify,
    Deliver,
    DeliverAllBut,
    Write,
    Close,
    Alert,
    Message,
    Record,
    Garbage,
    Flood,
}

/// Operations by their byte. The legal ones appear more often, so that mutated sessions survive longer.
#[rustfmt::skip]
const OPS: [Op; 23] = {
    use Op::*;
    [
        Data, KeyUpdate, Ticket, CloseNotify, Deliver, DeliverAllBut, Write, Close, Alert, Message, Record,
        Garbage, Flood, Data, Data, KeyUpdate, KeyUpdate, Ticket, Deliver, DeliverAllBut, DeliverAllBut,
        Write, Write,
    ]
};

/// Scripts for each role and version.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    use Op::*;
    let (data, write, flush) = ((Data, 9, 0), (Write, 9, 0), (DeliverAllBut, 0, 0));
    let scripts: [&[(Op, u8, u8)]; 11] = [
        &[data, (Deliver, 7, 1), write, (Data, 255, 0), (Data, 0, 5), (Write, 250, 90), (Data, 254, 1)],
        &[data, (KeyUpdate, 4, 1), (DeliverAllBut, 1, 0), write, data, flush, write, (KeyUpdate, 1, 8), data],
        &[(KeyUpdate, 2, 0), (DeliverAllBut, 1, 3), (Close, 0, 0), data],
        &[(Ticket, 7, 40), (DeliverAllBut, 1, 0), write, (Ticket, 0, 1), data, flush, write],
        &[data, (CloseNotify, 0, 0), flush, write, data, (Flood, 0, 0)],
        &[data, flush, (Garbage, 40, 23), flush, write, data],
        &[data, (Alert, 1, 90), data, flush, (Alert, 2, 40), flush, write, data],
        &[flush, (Message, 0, 0), flush, write, (Message, 1, 40), data, (Message, 13, 3)],
        &[(Record, 2, 0), data, flush, write, (CloseNotify, 0, 0), flush, data],
        &[flush, (Record, 2, 3), flush, write, data, flush, write, (Record, 0, 1)],
        &[data, (Flood, 1, 0), write],
    ];
    let encode = |mode: u8, script: &[(Op, u8, u8)]| {
        std::iter::once(mode).chain(script.iter().flat_map(|&(op, a, b)| [op as u8, a, b])).collect()
    };
    scripts.iter().flat_map(|script| (0..16).map(move |mode| encode(mode, script))).collect()
}

/// Runs one script.
pub(crate) fn run(input: &[u8]) {
    let Some((mode, script)) = input.split_first() else { return };
    let role = [Role::ClientListener, Role::PeerListener, Role::PeerDialler, Role::RejectingListener]
        [usize::from(mode & 3)];
    let (mut local, is_tls13) = (Local::new(role), mode & 4 == 0);
    let remote = Remote::handshake(&mut local, is_tls13, mode & 8 != 0);
    let is_legal = role != Role::RejectingListener;
    let mut session = Session { local, remote, is_tls13, is_legal, idle_messages: 0 };
    for &[op, a, b] in script.as_chunks().0.iter().take(STEPS_MAX) {
        session.step(OPS[usize::from(op) % OPS.len()], a, b);
    }
    session.finish();
}

struct Session {
    local: Local,
    remote: Remote,
    is_tls13: bool,
    /// False once etchd is allowed to drop the connection.
    is_legal: bool,
    idle_messages: usize,
}

impl Session {
    fn step(&mut self, op: Op, a: u8, b: u8) {
        let (first, second) = (usize::from(a), usize::from(b));
        match op {
            Op::Data => {
                // `written` stops growing at close_notify, so it no longer limits the bulk.
                let offset = if self.remote.is_closed { BULK_BYTES_MAX } else { self.remote.written.len() };
                let data = plaintext(offset, a, RECORD_BYTES);
                self.idle_messages += usize::from(data.is_empty());
                self.remote.record(DATA, &data, second.min(RECORD_BYTES - data.len()));
            }
            Op::KeyUpdate if self.is_tls13 => {
                self.message(KEY_UPDATE, &[b & 1], first % 5, second / 2);
                self.remote.update_key();
            }
            Op::Ticket if self.is_tls13 && self.local.role == Role::PeerDialler => {
                // The lifetime, the age offset, an empty nonce, the ticket, and no extensions.
                let head = [0, 0, 0, 60, 0, 0, 0, 0, 0, 0, b.max(1)];
                self.message(4, &[&head[..], &vec![7; second.max(1)], &[0, 0]].concat(), first, 0);
            }
            Op::KeyUpdate | Op::Ticket => {}
            Op::CloseNotify => self.remote.close(),
            Op::Deliver => self.deliver(first, second),
            Op::DeliverAllBut => self.deliver(self.remote.wire.len().saturating_sub(first), second),
            Op::Write => {
                self.deliver(0, 0);
                let data = plaintext(self.local.written.len(), a.max(1), RECORD_BYTES + 8);
                self.local.write(&data, second);
                // Otherwise the send stays in flight, and further records queue behind it.
                if b & 1 == 0 {
                    self.remote.receive(self.local.take_output());
                }
            }
            Op::Close => {
                self.deliver(0, 0);
                self.local.close();
                self.is_legal = false;
            }
            Op::Alert => self.misbehave().record(ALERT, &[a % 4, b], 0),
            Op::Message => {
                self.misbehave();
                self.message(a % 32, &vec![a / 32; second], first / 32, 0);
            }
            Op::Record => self.misbehave().record(20 + a % 5, &vec![a / 5; second], 0),
            Op::Garbage => {
                let wire = &mut self.misbehave().wire;
                wire.extend([b % 32, 3, 3, b & 0xc0, a]);
                wire.resize(wire.len() + first, b);
            }
            Op::Flood if a < 2 && b == 0 => self.flood(a == 1),
            Op::Flood => {}
        }
    }

    fn misbehave(&mut self) -> &mut Remote {
        // Anything after close_notify has to be ignored.
        self.is_legal &= self.remote.is_closed;
        &mut self.remote
    }

    /// Queues a handshake message in records of `fragment` bytes, or in one record if that is zero.
    fn message(&mut self, kind: u8, body: &[u8], fragment: usize, padding: usize) {
        self.idle_messages += 1;
        let message = [&[kind], &(body.len() as u32).to_be_bytes()[1..], body].concat();
        for part in message.chunks(if fragment == 0 { usize::MAX } else { fragment }) {
            self.remote.record(HANDSHAKE, part, padding);
        }
    }

    /// Sends 4 MiB of a handshake message that never ends, either as content or as padding.
    fn flood(&mut self, is_padding: bool) {
        self.misbehave().record(HANDSHAKE, &[KEY_UPDATE, 0, 0xff, 0xff], 0);
        let content = vec![1; if is_padding { 1 } else { RECORD_BYTES }];
        for _ in 0..256 {
            self.remote.record(HANDSHAKE, &content, RECORD_BYTES - content.len());
            self.deliver(usize::MAX, 0);
        }
    }

    /// Delivers up to `bytes` queued bytes in reads of `read` bytes, or in one read if that is zero. The
    /// first read also carries the last flight of the handshake.
    fn deliver(&mut self, bytes: usize, read: usize) {
        let rest = self.remote.wire.split_off(bytes.min(self.remote.wire.len()));
        let mut due = std::mem::replace(&mut self.remote.wire, rest);
        let mut reads = due.chunks_mut(if read == 0 { usize::MAX } else { read });
        let mut flight = std::mem::take(&mut self.remote.last_flight);
        if !flight.is_empty() {
            flight.extend_from_slice(reads.next().unwrap_or_default());
            self.local.receive(&mut flight);
        }
        reads.for_each(|read| self.local.receive(read));
        if !flight.is_empty() {
            self.local.await_handshake_step();
        }
    }

    fn finish(mut self) {
        self.deliver(usize::MAX, 0);
        let Session { mut local, mut remote, .. } = self;
        local.close();
        remote.receive(local.take_output());
        assert!(remote.written.starts_with(&local.received), "etchd delivered data that was not sent");
        assert!(local.written.starts_with(&remote.received), "etchd sent data that was not written");
        assert!(local.role != Role::RejectingListener || !local.was_opened);
        assert!(local.is_released(), "the connection leaked");
        if self.is_legal && self.idle_messages <= IDLE_MESSAGES_MAX {
            assert!(local.was_opened && !local.has_failed, "a legal session failed");
            assert_eq!(local.received.len(), remote.written.len());
            assert_eq!(remote.received.len(), local.written.len());
            assert_eq!(local.saw_close_notify, remote.is_closed);
        }
    }
}

/// The stream's bytes from `offset` on. The 16 largest values of `size` stand for the sizes up to `bulk`.
fn plaintext(offset: usize, size: u8, bulk: usize) -> Vec<u8> {
    let extra = if size >= 240 && offset < BULK_BYTES_MAX { bulk - 255 } else { 0 };
    (offset..offset + usize::from(size) + extra).map(|at| (at % 251) as u8).collect()
}
