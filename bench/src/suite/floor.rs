//! The floor: a minimal server that only receives, writes durably and responds. No store can be faster on the same
//! machine.
//!
//! Owns: its threads, their sockets and their files. It stores no keys, and sends the same response to every call.
//! Always true: a put is acknowledged once its bytes are on the leader's disk and, with followers, on one
//! follower's disk. Any other call writes nothing, and waits only for one follower's acknowledgement.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etchd_protocol::session::{RpcKind, Session, SessionConfig, SessionEvent, StreamId, Transmit};
use etchd_protocol::wire::grpc::head::ResolvedPath;
use etchd_stdx::time::Monotonic;

use crate::control::ClientCredentials;
use crate::disk::DirectFile;
use crate::load::kinds::path;
use crate::run::RunTarget;
use crate::system;

/// How often the leader checks for shutdown.
const LOOK: Duration = Duration::from_millis(50);
/// A header with the revision 1.
const RESPONSE: &[u8] = b"\x0a\x02\x18\x01";
const READ: u16 = 0;
const WRITE: u16 = 1;

/// Starts the floor, a minimal server that only writes durably and responds, and runs `measure` against it. It has
/// `members` members, with their files in `directory`.
///
/// # Errors
/// A file or a socket fails, or `measure` does.
pub fn with_floor<T>(
    members: usize,
    directory: &Path,
    threads: u32,
    measure: impl FnOnce(&RunTarget) -> Result<T, String>,
) -> Result<T, String> {
    let failed = |error: io::Error| format!("floor server: {error}");
    let listener = TcpListener::bind("127.0.0.1:0").map_err(failed)?;
    let (address, is_over) = (listener.local_addr().map_err(failed)?, AtomicBool::new(false));
    let target = RunTarget {
        endpoints: vec![address.to_string().parse()?],
        access: ClientCredentials::default(),
        threads,
    };
    std::thread::scope(|scope| {
        let mut followers = Vec::new();
        for _ in 1..members {
            let (own, file) = (TcpStream::connect(address), DirectFile::new(directory));
            let (own, file) = (own.map_err(failed)?, file.map_err(failed)?);
            followers.push(accept(&listener).map_err(failed)?);
            // The thread ends when its connection closes. The leader reports any failure.
            scope.spawn(move || run_follower(own, file));
        }
        let (file, clients, calls) =
            (DirectFile::new(directory).map_err(failed)?, Vec::new(), VecDeque::new());
        let leader = FloorLeader { file, followers, clients, calls, batches: 0, confirmed: 0 };
        let served = scope.spawn(|| leader.serve(&listener, &is_over));
        let measured = measure(&target);
        is_over.store(true, Ordering::Relaxed);
        served.join().expect("the floor panicked").map_err(failed).and(measured)
    })
}

fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
    let (socket, _) = listener.accept()?;
    socket.set_nodelay(true).map(|()| socket)
}

/// Runs a follower: writes each batch from the leader durably, and then acknowledges it by number.
fn run_follower(socket: TcpStream, mut file: DirectFile) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let mut reader = io::BufReader::with_capacity(1 << 20, &socket);
    let mut bytes = 0;
    loop {
        let mut head = [[0; 8]; 2];
        reader.read_exact(head.as_flattened_mut())?;
        bytes += io::copy(&mut reader.by_ref().take(u64::from_le_bytes(head[1])), &mut io::sink())?;
        // Batches that have piled up share one write.
        if reader.buffer().is_empty() {
            file.write_bytes(std::mem::take(&mut bytes) as usize)?;
            (&socket).write_all(&head[0])?;
        }
    }
}

struct FloorLeader {
    file: DirectFile,
    followers: Vec<TcpStream>,
    /// A disconnected client's slot becomes `None`.
    clients: Vec<Option<(TcpStream, Session)>>,
    /// The pending calls, each with its batch number and its client's slot.
    calls: VecDeque<(u64, usize, StreamId)>,
    /// The number of the last batch, and of the last one that a follower has acknowledged.
    batches: u64,
    confirmed: u64,
}

impl FloorLeader {
    /// The leader's event loop, until `is_over` is set. Accepts clients, replicates the calls of each iteration as one
    /// batch, and responds once a batch is acknowledged.
    fn serve(mut self, listener: &TcpListener, is_over: &AtomicBool) -> io::Result<()> {
        let (mut buffer, mut transmit) = (vec![0; 1 << 20], Transmit::new(1 << 20, 1 << 10));
        while !is_over.load(Ordering::Relaxed) {
            let followers = self.followers.iter().map(AsRawFd::as_raw_fd);
            let clients =
                self.clients.iter().map(|one| one.as_ref().map_or(-1, |(socket, _)| socket.as_raw_fd()));
            let ready =
                system::readable([listener.as_raw_fd()].into_iter().chain(followers).chain(clients), LOOK);
            let (followers, clients) = ready[1..].split_at(self.followers.len());
            for (mut follower, _) in self.followers.iter().zip(followers).filter(|(_, is_ready)| **is_ready) {
                let mut number = [0; 8];
                follower.read_exact(&mut number)?;
                self.confirmed = self.confirmed.max(u64::from_le_bytes(number));
            }
            let (before, mut bytes) = (self.calls.len(), 0);
            for place in (0..clients.len()).filter(|place| clients[*place]) {
                bytes += self.receive(place, &mut buffer);
            }
            let has_batch = self.calls.len() > before;
            // Earlier batches do not wait for the write of this one.
            self.respond(&mut transmit);
            if has_batch {
                self.replicate(bytes)?;
                self.respond(&mut transmit);
            }
            if ready[0] {
                let resolve = |called: &[u8]| ResolvedPath::Rpc {
                    route: if called == path::PUT.as_bytes() { WRITE } else { READ },
                    kind: RpcKind::Unary,
                };
                self.clients
                    .push(Some((accept(listener)?, Session::new(SessionConfig::new(resolve), Monotonic(0)))));
            }
        }
        Ok(())
    }

    /// Reads from the client in `slot`, and adds its calls to the next batch. Returns the total size of its puts.
    fn receive(&mut self, slot: usize, buffer: &mut [u8]) -> usize {
        let Some((socket, session)) = &mut self.clients[slot] else { return 0 };
        let Ok(count @ 1..) = socket.read(buffer) else {
            self.clients[slot] = None;
            return 0;
        };
        session.handle_bytes(Monotonic(0), &buffer[..count]);
        let mut bytes = 0;
        while let Some(event) = session.poll_event() {
            if let SessionEvent::Call { stream, route, message, .. } = event {
                bytes += if route == WRITE { message.len() } else { 0 };
                self.calls.push_back((self.batches + 1, slot, stream));
            }
        }
        bytes
    }

    /// Sends the next batch to the followers, and writes it locally in parallel.
    fn replicate(&mut self, bytes: usize) -> io::Result<()> {
        self.batches += 1;
        if self.followers.is_empty() {
            self.confirmed = self.batches;
        } else {
            let mut batch = [self.batches, bytes as u64].map(u64::to_le_bytes).concat();
            batch.resize(batch.len() + bytes, 0);
            self.followers.iter().try_for_each(|mut follower| follower.write_all(&batch))?;
        }
        self.file.write_bytes(bytes)
    }

    /// Responds to the calls of confirmed batches, and flushes every client's output.
    fn respond(&mut self, transmit: &mut Transmit) {
        let done = self.calls.iter().take_while(|(batch, ..)| *batch <= self.confirmed).count();
        for (_, place, stream) in self.calls.drain(..done) {
            if let Some((_, session)) = &mut self.clients[place] {
                session.send_unary(stream, RESPONSE);
            }
        }
        for (socket, session) in self.clients.iter_mut().flatten() {
            session.poll_transmit(transmit);
            // The next read detects a disconnected client.
            let _ = socket.write_all(&transmit.slices().collect::<Vec<_>>().concat());
            transmit.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cost::UsageSample;
    use crate::suite::directory::TempDirectory;
    use crate::suite::drive;
    use crate::suite::requests::{KeyOrder, puts};

    #[test]
    fn each_member_writes_what_is_put() {
        // The temp directory may be a tmpfs, where writes are not counted.
        let program = std::env::current_exe().expect("it is known");
        let directory = TempDirectory::new(program.parent().expect("it has one")).expect("it can be made");
        let (count, bytes, own) = (20, 100_000, [std::process::id()]);
        for members in [1, 3] {
            let measure = |target: &RunTarget| {
                let before = UsageSample::of(&own);
                let times = drive::at_rate(target, &puts(KeyOrder::Hot, bytes), 100.0, count)?;
                Ok((times.count(), UsageSample::of(&own).since(&before).and_then(|used| used.written_bytes)))
            };
            let (responded, written) = with_floor(members, directory.path(), 1, measure).expect("it serves");
            let majority = members as u64 / 2 + 1;
            assert!(responded == count && written >= Some(majority * count * bytes as u64), "{written:?}");
        }
    }
}
