//! Serves a stub over sockets.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::StubServer;
use crate::system;
use crate::threads::RunClock;

/// How often the stub checks for shutdown and retries sends to slow clients.
const LOOK: Duration = Duration::from_millis(5);

/// A stub that listens on a port of this machine until it is dropped.
pub struct StubListener {
    /// Host and port.
    pub endpoint: String,
    ends: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

trait ReadWrite: Read + Write + Send {}

impl<S: Read + Write + Send> ReadWrite for S {}

struct StubClient {
    /// Its number in the stub.
    link: usize,
    fd: RawFd,
    stream: Box<dyn ReadWrite>,
    unsent: Vec<u8>,
    is_gone: bool,
}

/// Serves a stub over sockets.
pub fn listen(stub: StubServer) -> StubListener {
    listen_with(stub, |socket| Box::new(socket))
}

/// Serves a stub over encrypted sockets.
pub fn listen_secure(stub: StubServer, config: Arc<ServerConfig>) -> StubListener {
    listen_with(stub, move |socket| {
        let session = ServerConnection::new(Arc::clone(&config)).expect("the configuration is whole");
        Box::new(StreamOwned::new(session, socket))
    })
}

/// Starts a thread that serves a stub on a free loopback port. `open` wraps each accepted socket.
fn listen_with(
    mut stub: StubServer,
    open: impl Fn(TcpStream) -> Box<dyn ReadWrite> + Send + 'static,
) -> StubListener {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.set_nonblocking(true).expect("sets it");
    let endpoint = listener.local_addr().expect("it has one").to_string();
    let ends = Arc::new(AtomicBool::new(false));
    let is_over = ends.clone();
    let thread = std::thread::spawn(move || {
        let (clock, mut clients, mut buffer) = (RunClock::new(), Vec::<StubClient>::new(), vec![0; 64 << 10]);
        while !is_over.load(Ordering::Relaxed) {
            let due = stub.due().map_or(LOOK, |due| Duration::from_nanos(due.saturating_sub(clock.now())));
            let fds = [listener.as_raw_fd()].into_iter().chain(clients.iter().map(|client| client.fd));
            let ready = system::readable(fds, due.min(LOOK));
            for (client, is_ready) in clients.iter_mut().zip(&ready[1..]) {
                if *is_ready {
                    client.receive(&mut stub, &mut buffer, clock);
                    // Respond now, without waiting to read the other clients' requests.
                    stub.turn(clock.now());
                    client.send(&mut stub);
                }
            }
            stub.turn(clock.now());
            clients.retain(|client| !client.is_gone);
            clients.iter_mut().for_each(|client| client.send(&mut stub));
            while ready[0]
                && let Ok((socket, _)) = listener.accept()
            {
                if socket.set_nonblocking(true).and_then(|()| socket.set_nodelay(true)).is_ok() {
                    let (link, fd) = (stub.sessions.len(), socket.as_raw_fd());
                    clients.push(StubClient {
                        link,
                        fd,
                        stream: open(socket),
                        unsent: Vec::new(),
                        is_gone: false,
                    });
                    stub.accept();
                }
            }
        }
    });
    StubListener { endpoint, ends, thread: Some(thread) }
}

impl StubClient {
    /// Passes all available bytes to the stub. Marks the client as gone on EOF or an error.
    fn receive(&mut self, stub: &mut StubServer, buffer: &mut [u8], clock: RunClock) {
        loop {
            match self.stream.read(buffer) {
                Ok(count @ 1..) => stub.receive(self.link, &buffer[..count], clock.now()),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                    return;
                }
                _ => return self.is_gone = true,
            }
        }
    }

    /// Writes as much of the stub's output for this client as the socket accepts without blocking.
    fn send(&mut self, stub: &mut StubServer) {
        self.unsent.extend(stub.take_output(self.link));
        // Never block on a slow client, and ignore errors from a disconnected one.
        while !self.unsent.is_empty()
            && let Ok(count @ 1..) = self.stream.write(&self.unsent)
        {
            self.unsent.drain(..count);
        }
        drop(self.stream.flush());
    }
}

impl Drop for StubListener {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the stub panicked");
        }
    }
}
