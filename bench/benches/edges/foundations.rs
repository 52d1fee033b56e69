//! Compares our two I/O backends with three async runtimes. On each, one thread echoes every message, either
//! immediately or once it is durable.
//!
//! All of them write the log the same way: pending messages go into one block, written with `O_DIRECT` and a sync,
//! and only one write is in flight. CPU time covers all threads except the clients', so it includes a runtime's
//! helper threads and the kernel's io_uring workers.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fs::File;
use std::future::poll_fn;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::task::{Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use etchd_bench::suite::directory::TempDirectory;
use etchd_bench::system::{process_cpu_seconds, thread_cpu_seconds};
use etchd_platform::disk::{DataDirectory, SyncPolicy};
use etchd_platform::io::{Completion, SendPieces};
use etchd_platform::net::{ListenAddress, Listener};
use etchd_platform::reactor::host::{HostIo, HostOptions};

use super::{CONNECTIONS, SEGMENT_BYTES, VariantCost, compare, epoll, full_ring_reactor};

/// Small enough that one message from every connection fits in a block.
const MESSAGE_BYTES: usize = 64;
const BLOCK: usize = super::BLOCK as usize;
/// Messages per connection in a round.
const TIMES: usize = 600;
const ANY: &str = "127.0.0.1:0";

/// The parameters of a server under test.
struct EchoParameters<'a> {
    /// Receives the server's listen address.
    report: mpsc::Sender<SocketAddr>,
    /// The log directory, if messages must be durable.
    directory: Option<&'a Path>,
}

impl EchoParameters<'_> {
    /// Opens the async runtimes' log file, prewritten with zeros like our WAL segments; `None` without a log
    /// directory.
    fn open_log_file(&self) -> Option<File> {
        let path = self.directory?.join("log");
        if !path.exists() {
            std::fs::write(&path, vec![0; SEGMENT_BYTES as usize]).expect("writes");
        }
        let file = File::options().write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC).open(path);
        Some(file.inspect(|file| file.sync_all().expect("syncs")).expect("opens with O_DIRECT"))
    }
}

/// The file offset of a block. The log wraps around at the end of its only segment.
fn block_offset(block: u64) -> u64 {
    block * BLOCK as u64 % SEGMENT_BYTES
}

/// A buffer, and the offset in it of a block aligned for `O_DIRECT`.
fn aligned_block() -> (Vec<u8>, usize) {
    let space = vec![0; 2 * BLOCK];
    let first = space.as_ptr().align_offset(BLOCK);
    (space, first)
}

/// Measures the cost per message of the echo server `serve`, whose clients each keep one message in flight. With
/// `directory`, the server makes each message durable there before echoing it.
fn echo_cost(serve: fn(EchoParameters<'_>), directory: Option<&Path>) -> VariantCost {
    std::thread::scope(|scope| {
        let (report, address) = mpsc::channel();
        scope.spawn(move || serve(EchoParameters { report, directory }));
        let address = address.recv().expect("it listens");
        let connect = |_| TcpStream::connect(address).expect("connects");
        let mut clients: Vec<TcpStream> = (0..CONNECTIONS).map(connect).collect();
        let mut exchange = |number: usize| {
            let (message, mut response) = ([number as u8; MESSAGE_BYTES], [0; MESSAGE_BYTES]);
            clients.iter_mut().for_each(|client| client.write_all(&message).expect("sends"));
            for client in &mut clients {
                client.read_exact(&mut response).expect("receives");
                assert_eq!(response, message);
            }
        };
        // Warm up, so that connection setup and helper thread startup are not measured.
        (0..10).for_each(&mut exchange);
        let others =
            || process_cpu_seconds(std::process::id()).expect("this process is there") - thread_cpu_seconds();
        let (cpu, start) = (others(), Instant::now());
        (0..TIMES).for_each(&mut exchange);
        let unit = 1e9 / (TIMES * CONNECTIONS) as f64;
        ((others() - cpu) * unit, start.elapsed().as_secs_f64() * unit)
    })
}

/// Runs the echo server on one of etchd's I/O backends, until all clients have disconnected.
fn serve_on_etchd_backend<I: HostIo>(make: fn(HostOptions) -> I, job: &EchoParameters<'_>) {
    let data = job.directory.map(|directory| {
        let data = DataDirectory::create(&directory.join("data"), None, SyncPolicy::On).expect("opens");
        if data.log().segments().expect("lists").is_empty() {
            data.log().create_segment(1, SEGMENT_BYTES).expect("creates");
        }
        data
    });
    let listener = Listener::bind(&ListenAddress::Tcp(ANY.parse().expect("an address"))).expect("binds");
    let ListenAddress::Tcp(address) = *listener.address() else { panic!("not TCP") };
    let mut io = make(HostOptions::new(vec![listener], data));
    job.report.send(address).expect("somebody waits");
    let (mut received, mut writing, mut ready) = (Vec::new(), Vec::new(), VecDeque::new());
    let (mut out, mut sending, mut pieces, mut gone, mut blocks) =
        (Vec::new(), Vec::new(), SendPieces::default(), 0, 0);
    while gone < CONNECTIONS {
        io.wait(None, &mut out);
        for completion in out.drain(..) {
            match completion {
                Completion::Incoming { socket, .. } => drop(io.adopt(socket)),
                Completion::Received { conn, bytes } => received.push((conn, Bytes::copy_from_slice(&bytes))),
                Completion::LogWritten { .. } => ready.extend(writing.drain(..)),
                Completion::Sent { conn } => sending.retain(|other| *other != conn),
                Completion::Closed { conn, .. } => {
                    io.close(conn);
                    gone += 1;
                }
                other => panic!("unexpected {other:?}"),
            }
        }
        if job.directory.is_none() {
            ready.extend(received.drain(..));
        }
        while ready.front().is_some_and(|(conn, _)| !sending.contains(conn))
            && let Some((conn, bytes)) = ready.pop_front()
        {
            pieces.push(bytes);
            io.send(conn, &mut pieces);
            sending.push(conn);
        }
        if writing.is_empty() && !received.is_empty() {
            let mut block = io.log_buffer(BLOCK);
            received.iter().for_each(|(_, bytes)| block.extend_from_slice(bytes));
            block.resize_zeroed(BLOCK);
            io.log_write(blocks, 1, block_offset(blocks), block);
            blocks += 1;
            std::mem::swap(&mut writing, &mut received);
        }
    }
}

/// A runtime-independent queue between the connection tasks and the writer task.
#[derive(Default)]
struct WriteQueue {
    is_used: bool,
    bytes: RefCell<Vec<u8>>,
    /// The number of block writes started, and the number that are durable.
    begun: Cell<u64>,
    durable: Cell<u64>,
    /// The tasks whose messages are in `bytes`.
    clients: RefCell<Vec<Waker>>,
    writer: RefCell<Option<Waker>>,
}

impl WriteQueue {
    fn new(job: &EchoParameters<'_>) -> Rc<WriteQueue> {
        Rc::new(WriteQueue { is_used: job.directory.is_some(), ..WriteQueue::default() })
    }

    /// Queues a message for the log and waits until it is durable. Returns immediately if there is no log.
    async fn append(&self, message: &[u8]) {
        if !self.is_used {
            return;
        }
        self.bytes.borrow_mut().extend_from_slice(message);
        self.writer.take().into_iter().for_each(Waker::wake);
        let block = self.begun.get() + 1;
        poll_fn(|context| {
            if self.durable.get() >= block {
                return Poll::Ready(());
            }
            // Once the block's write has started, the writer already holds this task's waker.
            if self.begun.get() < block {
                self.clients.borrow_mut().push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Writes the queued messages one block at a time, forever, and wakes their tasks. `write` receives a block's
    /// messages and its file offset.
    async fn run_writer(&self, mut write: impl AsyncFnMut(&[u8], u64)) {
        loop {
            poll_fn(|context| {
                self.writer.replace(Some(context.waker().clone()));
                if self.bytes.borrow().is_empty() { Poll::Pending } else { Poll::Ready(()) }
            })
            .await;
            let (bytes, clients) = (self.bytes.take(), self.clients.take());
            self.begun.set(self.begun.get() + 1);
            write(&bytes, block_offset(self.durable.get())).await;
            self.durable.set(self.begun.get());
            clients.into_iter().for_each(Waker::wake);
        }
    }
}

/// Runs the echo server on monoio, until all clients have disconnected.
fn serve_on_monoio(job: EchoParameters<'_>) {
    use monoio::buf::IoBuf;
    use monoio::io::{AsyncReadRent, AsyncWriteRentExt};

    let mut ring = io_uring::IoUring::builder();
    ring.setup_single_issuer().setup_defer_taskrun().setup_coop_taskrun();
    let builder = monoio::RuntimeBuilder::<monoio::IoUringDriver>::new().uring_builder(ring);
    builder.build().expect("io_uring works here").block_on(async {
        let (listener, log) = (monoio::net::TcpListener::bind(ANY).expect("binds"), WriteQueue::new(&job));
        if let Some(file) = job.open_log_file() {
            let (file, log) = (monoio::fs::File::from_std(file).expect("takes it"), log.clone());
            let (mut space, first) = aligned_block();
            let write = async move |bytes: &[u8], at| {
                space[first..first + bytes.len()].copy_from_slice(bytes);
                let (result, block) =
                    file.write_at(std::mem::take(&mut space).slice(first..first + BLOCK), at).await;
                assert_eq!(result.expect("writes"), BLOCK);
                space = block.into_inner();
            };
            monoio::spawn(async move { log.run_writer(write).await });
        }
        job.report.send(listener.local_addr().expect("has one")).expect("somebody waits");
        let mut tasks = Vec::new();
        for _ in 0..CONNECTIONS {
            let (mut socket, log) = (listener.accept().await.expect("accepts").0, log.clone());
            socket.set_nodelay(true).expect("sets it");
            tasks.push(monoio::spawn(async move {
                let mut buffer = Vec::with_capacity(BLOCK);
                while let (Ok(1..), message) = socket.read(buffer).await {
                    log.append(&message).await;
                    let (result, sent) = socket.write_all(message).await;
                    result.expect("sends");
                    buffer = sent;
                }
            }));
        }
        for task in tasks {
            task.await;
        }
    });
}

/// Runs the echo server on glommio, until all clients have disconnected.
fn serve_on_glommio(job: EchoParameters<'_>) {
    use futures_lite::{AsyncReadExt, AsyncWriteExt};

    glommio::LocalExecutor::default().run(async {
        let (listener, log) = (glommio::net::TcpListener::bind(ANY).expect("binds"), WriteQueue::new(&job));
        if let Some(directory) = job.open_log_file().and(job.directory) {
            let mut options = glommio::io::OpenOptions::new();
            let file = options.write(true).custom_flags(libc::O_DSYNC).dma_open(directory.join("log")).await;
            let (file, log) = (file.expect("opens"), log.clone());
            let write = async move |bytes: &[u8], at| {
                let mut block = file.alloc_dma_buffer(BLOCK);
                block.as_bytes_mut()[..bytes.len()].copy_from_slice(bytes);
                assert_eq!(file.write_at(block, at).await.expect("writes"), BLOCK);
            };
            glommio::spawn_local(async move { log.run_writer(write).await }).detach();
        }
        job.report.send(listener.local_addr().expect("has one")).expect("somebody waits");
        let mut tasks = Vec::new();
        for _ in 0..CONNECTIONS {
            let (mut socket, log) = (listener.accept().await.expect("accepts"), log.clone());
            socket.set_nodelay(true).expect("sets it");
            tasks.push(glommio::spawn_local(async move {
                let mut buffer = vec![0; BLOCK];
                while let Ok(count @ 1..) = socket.read(&mut buffer).await {
                    log.append(&buffer[..count]).await;
                    socket.write_all(&buffer[..count]).await.expect("sends");
                }
            }));
        }
        for task in tasks {
            task.await;
        }
    });
}

/// Runs the echo server on tokio, until all clients have disconnected.
fn serve_on_tokio(job: EchoParameters<'_>) {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_io().build().expect("epoll works here");
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let (listener, log) =
            (tokio::net::TcpListener::bind(ANY).await.expect("binds"), WriteQueue::new(&job));
        if let Some(file) = job.open_log_file() {
            let (file, log, (mut space, first)) = (Arc::new(file), log.clone(), aligned_block());
            // tokio writes files on a thread of its pool.
            let write = async move |bytes: &[u8], at| {
                space[first..first + bytes.len()].copy_from_slice(bytes);
                let (file, lent) = (file.clone(), std::mem::take(&mut space));
                let write = move || file.write_all_at(&lent[first..first + BLOCK], at).map(|()| lent);
                space = tokio::task::spawn_blocking(write).await.expect("does not panic").expect("writes");
            };
            tokio::task::spawn_local(async move { log.run_writer(write).await });
        }
        job.report.send(listener.local_addr().expect("has one")).expect("somebody waits");
        let mut tasks = Vec::new();
        for _ in 0..CONNECTIONS {
            let (mut socket, log) = (listener.accept().await.expect("accepts").0, log.clone());
            socket.set_nodelay(true).expect("sets it");
            tasks.push(tokio::task::spawn_local(async move {
                let mut buffer = vec![0; BLOCK];
                while let Ok(count @ 1..) = socket.read(&mut buffer).await {
                    log.append(&buffer[..count]).await;
                    socket.write_all(&buffer[..count]).await.expect("sends");
                }
            }));
        }
        for task in tasks {
            task.await.expect("does not panic");
        }
    });
}

/// Compares etchd's I/O backends with the async runtimes as echo servers, without and with durable writes.
pub fn foundations() {
    let parent = std::env::var_os("BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let directory = TempDirectory::new(&parent).expect("makes a directory");
    for (what, directory) in [("echo", None), ("echo and sync", Some(directory.path()))] {
        compare(
            &format!("foundations: {what}, {CONNECTIONS} connections, {MESSAGE_BYTES} B"),
            &[
                ("our reactor", &|| {
                    echo_cost(|job| serve_on_etchd_backend(full_ring_reactor, &job), directory)
                }),
                ("our epoll edge", &|| echo_cost(|job| serve_on_etchd_backend(epoll, &job), directory)),
                ("monoio", &|| echo_cost(serve_on_monoio, directory)),
                ("glommio", &|| echo_cost(serve_on_glommio, directory)),
                ("tokio", &|| echo_cost(serve_on_tokio, directory)),
            ],
        );
    }
}
