//! The read and write halves of a connection, with or without TLS.

use std::cell::RefCell;
use std::io::{self, Read, Write};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use monoio::io::{AsyncReadRent, AsyncWriteRentExt};
use monoio::net::TcpStream;
use rustls::ClientConnection;

use super::system::{self, AsyncTimer};
use crate::control::ServerEndpoint;
use crate::load::Nanos;

/// The receive buffer size.
const READ_BYTES: usize = 64 << 10;
/// Reads per second of a slow reader.
const SLOW_READS: u32 = 20;
/// The kernel receive buffer (`SO_RCVBUF`) of a slow reader.
const SLOW_BUFFER_BYTES: usize = 16 << 10;
/// One in this many receives measures how long the bytes waited in the socket buffer, which costs a system call.
const SAMPLED: u32 = 16;

/// A connection. The runtime sees its halves as separate sockets, but they are duplicates of one descriptor.
pub struct SplitSocket {
    /// The read half.
    pub reader: SocketReader,
    /// The write half.
    pub writer: SocketWriter,
    /// A handle that shuts down both halves, even while they are blocked.
    pub end: std::net::TcpStream,
}

/// The options for a new connection.
pub struct ConnectOptions<'a> {
    /// The server.
    pub endpoint: &'a ServerEndpoint,
    /// The TLS session before its handshake; `None` for plaintext.
    pub session: Option<ClientConnection>,
    /// The read rate limit, if any.
    pub bytes_per_second: Option<u32>,
    /// True if the runtime uses io_uring.
    pub is_uring: bool,
}

/// Connects to a server, and completes any TLS handshake.
pub async fn connect(options: ConnectOptions<'_>) -> io::Result<SplitSocket> {
    let ConnectOptions { endpoint, session, bytes_per_second, is_uring } = options;
    let new = endpoint.socket()?;
    // The kernel must not receive much more than the slow reader has read.
    let read_bytes = match bytes_per_second {
        Some(bytes) => {
            new.set_recv_buffer_size(SLOW_BUFFER_BYTES)?;
            ((bytes / SLOW_READS) as usize).clamp(1, READ_BYTES)
        }
        None => READ_BYTES,
    };
    new.set_nonblocking(true)?;
    match new.connect(&endpoint.address.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
        _ => {}
    }
    let socket = std::net::TcpStream::from(new);
    let writer = TcpStream::from_std(socket.try_clone()?)?;
    let polled = writer.writable(false).await;
    if let Some(error) = socket.take_error()? {
        return Err(error);
    }
    polled?;
    socket.set_nodelay(true)?;
    system::enable_receive_timestamps(&socket)?;
    // io_uring waits for readiness itself, but only on blocking sockets.
    socket.set_nonblocking(!is_uring)?;
    let (buffer, sample) = (Vec::with_capacity(read_bytes), vec![0; read_bytes]);
    let end = socket.try_clone()?;
    let received = RawReader { socket: TcpStream::from_std(socket)?, buffer, sample, reads: 0, pause: None };
    let session = session.map(|session| Rc::new(RefCell::new(session)));
    let reader = SocketReader { received, session: session.clone(), plain: Vec::new(), is_early: false };
    let mut connected =
        SplitSocket { reader, writer: SocketWriter { socket: writer, session, encrypted: Vec::new() }, end };
    connected.tls_handshake().await?;
    if bytes_per_second.is_some() {
        connected.reader.received.pause = Some(AsyncTimer::new()?);
    }
    Ok(connected)
}

impl SplitSocket {
    /// Performs the TLS handshake, if the connection uses TLS.
    async fn tls_handshake(&mut self) -> io::Result<()> {
        let Some(session) = self.reader.session.clone() else { return Ok(()) };
        loop {
            // Flush the session's pending handshake records.
            self.writer.send(Vec::new()).await.0?;
            if !session.borrow().is_handshaking() {
                self.reader.is_early = !self.reader.plain.is_empty();
                return Ok(());
            }
            let (bytes, _) = self.reader.received.read().await?;
            if bytes.is_empty() {
                return Err(io::Error::other("the server closed the connection during the TLS handshake"));
            }
            decrypt(&mut session.borrow_mut(), bytes, &mut self.reader.plain)?;
        }
    }
}

/// Decrypts received bytes, and appends the plaintext.
fn decrypt(session: &mut ClientConnection, mut bytes: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
    while !bytes.is_empty() {
        session.read_tls(&mut bytes)?;
        let state =
            session.process_new_packets().map_err(|error| io::Error::other(format!("tls: {error}")))?;
        let (at, count) = (plain.len(), state.plaintext_bytes_to_read());
        plain.resize(at + count, 0);
        session.reader().read_exact(&mut plain[at..])?;
    }
    Ok(())
}

/// The read half of a connection.
pub struct SocketReader {
    received: RawReader,
    session: Option<Rc<RefCell<ClientConnection>>>,
    /// The most recently decrypted plaintext.
    plain: Vec<u8>,
    /// True if `plain` arrived with the handshake, and has not been returned yet.
    is_early: bool,
}

impl SocketReader {
    /// Receives plaintext, or an empty slice at EOF. About one receive in `SAMPLED` also returns how long the newest
    /// bytes waited in the socket buffer.
    pub async fn read(&mut self) -> io::Result<(&[u8], Option<Nanos>)> {
        let Some(session) = &self.session else { return self.received.read().await };
        if !std::mem::take(&mut self.is_early) {
            self.plain.clear();
        }
        let mut unread = None;
        while self.plain.is_empty() {
            let (bytes, lay) = self.received.read().await?;
            if bytes.is_empty() {
                break;
            }
            unread = lay;
            decrypt(&mut session.borrow_mut(), bytes, &mut self.plain)?;
        }
        Ok((&self.plain, unread))
    }
}

/// The raw read half, below TLS.
struct RawReader {
    socket: TcpStream,
    buffer: Vec<u8>,
    /// The buffer for sampled receives.
    sample: Vec<u8>,
    reads: u32,
    /// Sleeps before each receive of a slow reader.
    pause: Option<AsyncTimer>,
}

impl RawReader {
    /// Receives some bytes, after a pause if reads are throttled. One receive in `SAMPLED` also returns how long the
    /// newest bytes waited in the socket buffer.
    async fn read(&mut self) -> io::Result<(&[u8], Option<Nanos>)> {
        if let Some(alarm) = &self.pause {
            alarm.sleep(Duration::from_secs(1) / SLOW_READS).await;
        }
        self.reads = self.reads.wrapping_add(1);
        if self.reads.is_multiple_of(SAMPLED) {
            return self.read_with_timestamp().await;
        }
        let (result, buffer) = self.socket.read(std::mem::take(&mut self.buffer)).await;
        self.buffer = buffer;
        let count = result?;
        Ok((&self.buffer[..count], None))
    }

    /// Receives with a kernel timestamp, and returns how long the newest bytes waited in the socket buffer.
    async fn read_with_timestamp(&mut self) -> io::Result<(&[u8], Option<Nanos>)> {
        let (count, arrived) = loop {
            self.socket.readable(false).await?;
            match system::receive(&self.socket, &mut self.sample) {
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                result => break result?,
            }
        };
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let unread = arrived.map(|arrived| now.saturating_sub(arrived).as_nanos() as Nanos);
        Ok((&self.sample[..count], unread))
    }
}

/// The write half of a connection.
pub struct SocketWriter {
    socket: TcpStream,
    session: Option<Rc<RefCell<ClientConnection>>>,
    encrypted: Vec<u8>,
}

impl SocketWriter {
    /// Sends all bytes, and returns the buffer.
    pub async fn send(&mut self, bytes: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        let Some(session) = &self.session else { return self.socket.write_all(bytes).await };
        let mut encrypted = std::mem::take(&mut self.encrypted);
        encrypted.clear();
        let result = encrypt(&mut session.borrow_mut(), &bytes, &mut encrypted);
        if result.is_err() || encrypted.is_empty() {
            return (result, bytes);
        }
        let (result, encrypted) = self.socket.write_all(encrypted).await;
        self.encrypted = encrypted;
        (result, bytes)
    }
}

/// Encrypts `bytes`, and appends them after any TLS records that the session has pending.
fn encrypt(session: &mut ClientConnection, bytes: &[u8], encrypted: &mut Vec<u8>) -> io::Result<usize> {
    session.set_buffer_limit(None);
    session.writer().write_all(bytes)?;
    while session.wants_write() {
        session.write_tls(encrypted)?;
    }
    Ok(bytes.len())
}
