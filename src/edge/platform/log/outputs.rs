//! The outputs of the log (`--log-outputs`): standard error, standard output, files, and the journal of
//! systemd.
//!
//! A line that can't be written is lost, because a full log disk is no reason to stop serving. Each output of a
//! server's log has a queue and a thread, so that a stuck output delays neither the server nor the other outputs.

use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::FATAL;
use super::queue::{CRITICAL, LineQueue, LogLine};
use super::rotation::{LogRotation, RotatedFile};
use super::sink;
use crate::net::reason;
use crate::os::clock::Clock;

/// An output of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// The journal of systemd.
    Journal,
    /// A file. Lines are appended to it.
    File(PathBuf),
}

/// The socket on which systemd's journal listens.
const JOURNAL: &str = "/run/systemd/journal/socket";

enum OpenOutput {
    Journal(UnixDatagram),
    File(File),
    /// All threads write to this file. A line is short, so they hardly wait for each other.
    Rotated(Mutex<RotatedFile>),
}

/// All outputs of a log, opened.
pub(crate) struct LogOutputs(Vec<OpenOutput>);

impl LogOutput {
    /// Parses `--log-outputs`.
    ///
    /// # Errors
    /// Returns an error in etcd's words if the default or the journal is given together with other outputs,
    /// or if a URL names no file.
    pub fn parse_list(text: &str) -> Result<Vec<LogOutput>, String> {
        let mut names: Vec<&str> = text.split(',').map(str::trim).collect();
        names.sort_unstable();
        names.dedup();
        if names.len() > 1 && names.contains(&"default") {
            return Err("multi logoutput for \"default\" is not supported yet".to_owned());
        }
        if names.len() > 1 && names.contains(&"systemd/journal") {
            return Err(format!(
                "running with systemd/journal but other '--log-outputs' values ({names:?}) are configured with \
                 'default'; override 'default' value with something else"
            ));
        }
        let place = |name: &&str| match *name {
            "default" | "stderr" => Ok(LogOutput::Stderr),
            "stdout" => Ok(LogOutput::Stdout),
            "systemd/journal" => Ok(LogOutput::Journal),
            name => sink::path_of(name).map(LogOutput::File),
        };
        names.iter().map(place).collect()
    }

    /// Opens this output. `rotation` applies only to a file, and `None` lets the file grow.
    fn open(&self, rotation: Option<LogRotation>) -> Result<OpenOutput, String> {
        match self {
            LogOutput::Stderr => duplicate(&io::stderr()),
            LogOutput::Stdout => duplicate(&io::stdout()),
            LogOutput::Journal => connect(Path::new(JOURNAL)).map(OpenOutput::Journal).map_err(|error| {
                let reason = reason(&error);
                format!("can't find journal (dial unixgram {JOURNAL}: connect: {reason})")
            }),
            LogOutput::File(path) => {
                let opened = match rotation {
                    None => File::options().append(true).create(true).open(path).map(OpenOutput::File),
                    Some(rotation) => {
                        RotatedFile::open(path, rotation).map(|file| OpenOutput::Rotated(Mutex::new(file)))
                    }
                };
                opened.map_err(|error| {
                    let (path, reason) = (path.display().to_string(), reason(&error));
                    format!("open sink {path:?}: open {path}: {reason}")
                })
            }
        }
    }
}

/// Duplicates the descriptor of stdout or stderr. This bypasses the standard library's lock, which a thread would hold
/// while it blocks on the output.
fn duplicate(stream: &impl AsFd) -> Result<OpenOutput, String> {
    let duplicate = stream.as_fd().try_clone_to_owned();
    duplicate
        .map(|stream| OpenOutput::File(stream.into()))
        .map_err(|error| format!("open sink: {}", reason(&error)))
}

fn connect(journal: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(journal)?;
    Ok(socket)
}

impl LogOutputs {
    /// Opens all outputs. An empty list means standard error.
    ///
    /// # Errors
    /// Returns the first error, with etcd's text.
    pub(crate) fn open(outputs: &[LogOutput], rotation: Option<LogRotation>) -> Result<LogOutputs, String> {
        let outputs = if outputs.is_empty() { &[LogOutput::Stderr][..] } else { outputs };
        outputs
            .iter()
            .map(|output| output.open(rotation))
            .collect::<Result<Vec<OpenOutput>, _>>()
            .map(LogOutputs)
    }

    /// Gives each output a queue and a thread that writes its lines.
    ///
    /// # Errors
    /// Returns an error if a thread can't be started.
    pub(super) fn start_writer_threads(self) -> Result<FanOutWriter, String> {
        let mut queues = Vec::new();
        for output in self.0 {
            let queue = Arc::new(LineQueue::default());
            let lines = Arc::clone(&queue);
            let write = move || {
                loop {
                    lines
                        .write_next(|line| output.write(line.priority, &line.text), warn_about_dropped_lines);
                }
            };
            let thread = thread::Builder::new().name("log".to_owned()).spawn(write);
            thread.map_err(|error| format!("cannot start the logging thread: {}", reason(&error)))?;
            queues.push(queue);
        }
        Ok(FanOutWriter(QUEUES.get_or_init(|| queues)))
    }
}

fn warn_about_dropped_lines(lines: u64) {
    tracing::warn!(lines, "dropped log lines because they arrived faster than they could be written");
}

/// The queues of the server's log, one for each output.
static QUEUES: OnceLock<Vec<Arc<LineQueue>>> = OnceLock::new();

/// An output counts as stuck if no line was written to it for this long.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until all lines are written. Returns false if an output is stuck.
pub(super) fn flush_queues() -> bool {
    let queues = QUEUES.get().into_iter().flatten();
    // Flush every queue, even if an earlier one is stuck.
    queues.filter(|queue| !queue.flush(FLUSH_TIMEOUT)).count() == 0
}

/// A writer that puts each line into all queues.
#[derive(Clone, Copy)]
pub(super) struct FanOutWriter(&'static [Arc<LineQueue>]);

/// Puts lines into the queues with this priority.
pub(super) struct QueueWriter(FanOutWriter, u8);

impl<'a> MakeWriter<'a> for FanOutWriter {
    type Writer = QueueWriter;

    fn make_writer(&'a self) -> QueueWriter {
        QueueWriter(*self, INFORMATIONAL)
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> QueueWriter {
        QueueWriter(*self, priority(metadata))
    }
}

impl Write for QueueWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let QueueWriter(FanOutWriter(queues), priority) = self;
        let text: Arc<[u8]> = line.into();
        queues.iter().for_each(|queue| queue.push(LogLine { priority: *priority, text: Arc::clone(&text) }));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for LogOutputs {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Outputs").field(&self.0.len()).finish()
    }
}

/// The priority of informational messages in syslog.
const INFORMATIONAL: u8 = 6;

/// The priority of an event in syslog.
fn priority(metadata: &Metadata<'_>) -> u8 {
    match *metadata.level() {
        _ if metadata.target() == FATAL => CRITICAL,
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => INFORMATIONAL,
        Level::DEBUG | Level::TRACE => 7,
    }
}

impl OpenOutput {
    /// Writes a line. If that fails, the line is lost.
    fn write(&self, priority: u8, line: &[u8]) {
        drop(match self {
            OpenOutput::Rotated(file) => {
                file.lock().unwrap_or_else(PoisonError::into_inner).write(line, Clock.unix_millis())
            }
            OpenOutput::File(file) => { file }.write_all(line),
            OpenOutput::Journal(socket) => socket.send(&journal_entry(priority, line)).map(|_| ()),
        });
    }
}

/// Encodes a line in the journal's native protocol.
fn journal_entry(priority: u8, line: &[u8]) -> Vec<u8> {
    let mut entry = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=etchd\nMESSAGE=").into_bytes();
    entry.extend_from_slice(line.strip_suffix(b"\n").unwrap_or(line));
    entry.push(b'\n');
    entry
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::ScratchDir;

    fn error(text: &str) -> String {
        LogOutput::parse_list(text).and_then(|outputs| LogOutputs::open(&outputs, None)).expect_err(text)
    }

    #[test]
    fn lists() {
        use LogOutput::{File, Journal, Stderr, Stdout};
        let table = [
            ("default", vec![Stderr]),
            ("stderr", vec![Stderr]),
            ("systemd/journal", vec![Journal]),
            ("stdout, stderr,stdout", vec![Stderr, Stdout]),
            ("/var/log/x,stderr", vec![File("/var/log/x".into()), Stderr]),
            ("file:///var/log/x%20y", vec![File("/var/log/x y".into())]),
            ("FILE://localhost/x?#", vec![File("/x".into())]),
            ("file:/x", vec![File("/x".into())]),
            ("/x%20y?z", vec![File("/x%20y?z".into())]),
            ("logs/x%20y", vec![File("logs/x y".into())]),
            ("100%,a:b,c?d", vec![File("100%".into()), File("a:b".into()), File("c?d".into())]),
        ];
        for (text, expected) in table {
            assert_eq!(LogOutput::parse_list(text), Ok(expected), "{text}");
        }
    }

    /// These are the texts of a real etcd 3.7.3.
    #[test]
    fn rejected() {
        assert_eq!(error("default,stderr"), "multi logoutput for \"default\" is not supported yet");
        assert_eq!(
            error("/nonexistent/dir/x"),
            "open sink \"/nonexistent/dir/x\": open /nonexistent/dir/x: no such file or directory"
        );
        assert_eq!(error(""), "open sink \"\": open : no such file or directory");
        for (url, why) in [
            ("file://var/log/x", "file URLs must leave host empty or use localhost: got file://var/log/x"),
            ("file://localhost:1/x", "ports not allowed with file URLs"),
            ("file://a@localhost/x", "user and password not allowed with file URLs"),
            ("file:///x?y", "query parameters not allowed with file URLs"),
            ("file:///x#y", "fragments not allowed with file URLs"),
            ("udp://localhost:514", "no sink found for scheme \"udp\""),
        ] {
            assert!(error(url).starts_with(&format!("open sink {url:?}: {why}")), "{}", error(url));
        }
    }

    #[test]
    fn a_line_goes_everywhere_and_where_it_can() {
        let scratch = ScratchDir::new("outputs");
        let path = scratch.0.join("log");
        std::fs::write(&path, "before\n").expect("writes");
        let list = format!("/dev/full,{}", path.display());
        let outputs = LogOutputs::open(&LogOutput::parse_list(&list).expect("a list"), None).expect("opens");
        outputs.0.iter().for_each(|output| output.write(INFORMATIONAL, b"line\n"));
        assert_eq!(std::fs::read(&path).expect("reads"), b"before\nline\n");
    }

    #[test]
    fn the_journal_gets_a_priority() {
        let scratch = ScratchDir::new("journal");
        let path = scratch.0.join("socket");
        let journal = UnixDatagram::bind(&path).expect("binds");
        let outputs = LogOutputs(vec![OpenOutput::Journal(connect(&path).expect("connects"))]);
        outputs.0.iter().for_each(|output| output.write(INFORMATIONAL, b"{}\n"));
        let mut buffer = [0; 64];
        let length = journal.recv(&mut buffer).expect("receives");
        assert_eq!(&buffer[..length], b"PRIORITY=6\nSYSLOG_IDENTIFIER=etchd\nMESSAGE={}\n");
    }
}
