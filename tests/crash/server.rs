//! Starts the server as a separate process and controls it.

use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Instant;

use super::client::{Client, Endpoint, WAIT_MAX};
use super::system::{contain, signal};

/// The lines that a server has written to its standard error.
#[derive(Default)]
struct Log {
    lines: Mutex<(Vec<String>, Ended)>,
    more: Condvar,
}

/// True when the process has closed its standard error, which means that it has ended.
type Ended = bool;

/// The log line that says that the server is ready. Scripts of users wait for it too.
const READY: &str = "ready to serve client requests";

/// A running server. It is killed when this value is dropped.
pub(crate) struct Server {
    child: Child,
    log: Arc<Log>,
    /// The address at which it listens when it is ready.
    pub endpoint: Endpoint,
}

/// The environment variable that selects the I/O backend for the servers of all tests.
const IO: &str = "ETCHD_TEST_IO";

/// True if the servers run under a seccomp filter.
pub(crate) fn is_contained() -> bool {
    std::env::var(IO).is_ok_and(|kind| kind == "contained")
}

/// The server under test: the one that `ETCHD_TEST_SERVER` names, or else the one that cargo has built.
pub(crate) fn program_path() -> PathBuf {
    std::env::var_os("ETCHD_TEST_SERVER").map_or(env!("CARGO_BIN_EXE_etchd").into(), PathBuf::from)
}

/// The program without arguments and without the caller's `ETCD_` variables, with the I/O backend that [`IO`]
/// selects.
pub(crate) fn program() -> Command {
    let mut command = bare_program();
    match std::env::var(IO).as_deref() {
        Err(_) => {}
        Ok("contained") => contain(&mut command),
        Ok(kind) => drop(command.args(["--io", kind])),
    }
    command
}

/// The program without arguments and without the caller's `ETCD_` variables. [`IO`] has no effect.
pub(crate) fn bare_program() -> Command {
    let mut command = Command::new(program_path());
    command.env_clear().stdin(Stdio::null());
    command
}

/// The command for a server with this data directory and port.
pub(crate) fn on(data: &Path, port: u16) -> Command {
    directed(program(), data, port)
}

/// Adds this data directory and port to a given command.
pub(crate) fn directed(mut command: Command, data: &Path, port: u16) -> Command {
    let url = format!("http://127.0.0.1:{port}");
    command.arg("--data-dir").arg(data);
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    command.args(["--listen-peer-urls", "http://127.0.0.1:0"]);
    command
}

impl Server {
    /// Starts a server without waiting until it is ready.
    pub(crate) fn spawn(command: &mut Command, endpoint: Endpoint) -> Server {
        let child = command.stderr(Stdio::piped()).spawn().expect("the program starts");
        Server::control(child, endpoint)
    }

    /// Controls a process that was started with its standard error piped.
    pub(crate) fn control(mut child: Child, endpoint: Endpoint) -> Server {
        let log = Arc::new(Log::default());
        let (errors, target) = (child.stderr.take().expect("it is piped"), Arc::clone(&log));
        std::thread::spawn(move || {
            for line in BufReader::new(errors).lines().map_while(Result::ok) {
                target.lines.lock().unwrap_or_else(PoisonError::into_inner).0.push(line);
                target.more.notify_all();
            }
            target.lines.lock().unwrap_or_else(PoisonError::into_inner).1 = true;
            target.more.notify_all();
        });
        Server { child, log, endpoint }
    }

    /// Starts a server with this data directory and port, and waits until it is ready.
    pub(crate) fn start(data: &Path, port: u16) -> Server {
        Server::start_with(&mut on(data, port), port)
    }

    /// Starts a server with the caller's command, and waits until it is ready.
    pub(crate) fn start_with(command: &mut Command, port: u16) -> Server {
        let server = Server::spawn(command, Endpoint::Tcp(port));
        server.wait_ready();
        server
    }

    /// Waits until the server is ready.
    pub(crate) fn wait_ready(&self) {
        self.wait_line(READY);
    }

    /// Waits until the server is ready. If it ends before that, the error says why.
    pub(crate) fn try_ready(&self) -> Result<(), String> {
        self.find_line(READY).map(drop)
    }

    /// Waits for a line of the log that contains this text.
    pub(crate) fn wait_line(&self, text: &str) -> String {
        self.find_line(text).unwrap_or_else(|reason| panic!("{reason}"))
    }

    fn find_line(&self, text: &str) -> Result<String, String> {
        let deadline = Instant::now() + WAIT_MAX;
        let mut lines = self.log.lines.lock().unwrap_or_else(PoisonError::into_inner);
        let mut seen = 0;
        loop {
            if let Some(line) = lines.0[seen..].iter().find(|line| line.contains(text)) {
                return Ok(line.clone());
            }
            seen = lines.0.len();
            let left = deadline.saturating_duration_since(Instant::now());
            if lines.1 || left.is_zero() {
                let threads = if lines.1 { "it has ended".to_owned() } else { self.threads() };
                return Err(format!("no {text:?} in the log; {threads}:\n{}", lines.0.join("\n")));
            }
            lines = self.log.more.wait_timeout(lines, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// The whole log so far.
    pub(crate) fn log(&self) -> String {
        self.log.lines.lock().unwrap_or_else(PoisonError::into_inner).0.join("\n")
    }

    /// Opens a new connection to the server.
    pub(crate) fn connect(&self) -> Client {
        Client::connect(&self.endpoint).expect("a ready server takes connections")
    }

    /// Sends a signal to the server.
    pub(crate) fn signal(&self, number: i32) {
        signal(&self.child, number);
    }

    /// Sends `kill -9`. The kernel may still hold the files and the port of the process when this returns.
    pub(crate) fn kill(&mut self) {
        self.signal(libc::SIGKILL);
        self.child.wait().expect("waits for the child");
    }

    /// Waits for the end of the process.
    pub(crate) fn wait_exit(&mut self) -> ExitStatus {
        self.wait_exit_unless("\0")
    }

    /// Waits for the end of the process. Fails if a line with this text appears first.
    fn wait_exit_unless(&mut self, text: &str) -> ExitStatus {
        let deadline = Instant::now() + WAIT_MAX;
        let mut lines = self.log.lines.lock().unwrap_or_else(PoisonError::into_inner);
        while !lines.1 {
            let left = deadline.saturating_duration_since(Instant::now());
            let stays = left.is_zero() || lines.0.iter().any(|line| line.contains(text));
            assert!(!stays, "it does not end:\n{}", lines.0.join("\n"));
            lines = self.log.more.wait_timeout(lines, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        drop(lines);
        self.child.wait().expect("waits for the child")
    }

    /// Sends SIGTERM and waits for the server to exit. All data is then on disk.
    pub(crate) fn stop(mut self) {
        self.signal(libc::SIGTERM);
        let status = self.wait_exit();
        assert_eq!(status.signal(), Some(libc::SIGTERM), "{status}:\n{}", self.log());
    }

    /// Each thread's wait channel, CPU time and run-queue wait. This shows whether a busy machine made the server
    /// slow.
    fn threads(&self) -> String {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).into_iter().flatten();
        let waits = tasks.flatten().map(|task| {
            let read = |name| std::fs::read_to_string(task.path().join(name)).unwrap_or_default();
            let times = read("schedstat");
            let mut times = times.split(' ').map(|time| time.parse::<u64>().unwrap_or(0) / 1_000_000);
            let (ran, waited) = (times.next().unwrap_or(0), times.next().unwrap_or(0));
            let (name, call) = (read("comm"), read("wchan"));
            format!("{} in {call:?}, ran {ran} ms, was kept waiting {waited} ms", name.trim_end())
        });
        waits.collect::<Vec<_>>().join(", ")
    }

    /// How often each thread with this name has gone to sleep voluntarily.
    pub(crate) fn sleeps(&self, thread: &str) -> Vec<u64> {
        let tasks =
            std::fs::read_dir(format!("/proc/{}/task", self.child.id())).expect("the process is there");
        let paths = tasks.map(|task| task.expect("a thread").path());
        let named = paths.filter(|path| {
            std::fs::read_to_string(path.join("comm")).is_ok_and(|name| name.trim_end() == thread)
        });
        let status = named.filter_map(|path| std::fs::read_to_string(path.join("status")).ok());
        status
            .map(|text| {
                let line = text.lines().find(|line| line.starts_with("voluntary_ctxt_switches:"));
                let number = line.and_then(|line| line.split_whitespace().nth(1)).expect("a count");
                number.parse().expect("a number")
            })
            .collect()
    }

    /// The resident memory in bytes.
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.memory_bytes("VmRSS:")
    }

    /// The largest resident memory so far, in bytes.
    pub(crate) fn resident_bytes_peak(&self) -> u64 {
        self.memory_bytes("VmHWM:")
    }

    fn memory_bytes(&self, name: &str) -> u64 {
        let path = format!("/proc/{}/status", self.child.id());
        let status = std::fs::read_to_string(path).expect("the process is there");
        let line = status.lines().find(|line| line.starts_with(name)).expect("a process has memory");
        let number = line.split_whitespace().nth(1).expect("VmRSS: 123 kB");
        number.parse::<u64>().expect("a number") * 1024
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both calls fail only if the process has already ended.
        let ended = self.child.kill().and_then(|()| self.child.wait());
        drop(ended);
    }
}

/// Starts a server that is expected to fail at startup. Returns its exit code and its log.
pub(crate) fn rejected(command: &mut Command) -> (Option<i32>, String) {
    let mut server = Server::spawn(command, Endpoint::Tcp(0));
    let status = server.wait_exit_unless(READY);
    (status.code(), server.log())
}

/// Receives what a server sends to systemd by `NOTIFY_SOCKET`.
pub(crate) struct Init(UnixDatagram);

impl Init {
    /// Listens on a socket at this path.
    pub(crate) fn at(socket: &Path) -> Init {
        let init = UnixDatagram::bind(socket).expect("binds");
        init.set_read_timeout(Some(WAIT_MAX)).expect("is set");
        Init(init)
    }

    /// Waits for a message that has this line, and returns the whole message.
    pub(crate) fn wait_for(&self, line: &str) -> String {
        let mut message = [0; 256];
        loop {
            let length = self.0.recv(&mut message).unwrap_or_else(|error| panic!("no {line:?}: {error}"));
            let message = String::from_utf8_lossy(&message[..length]);
            if message.lines().any(|other| other == line) {
                return message.into_owned();
            }
        }
    }
}
