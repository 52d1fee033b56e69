//! One event for thousands of connections, and what another client feels of it.
//!
//! Always true: the tool reads no event while a time is taken, so its own work on them is in no figure.

use std::os::fd::AsRawFd;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use super::clients::warm;
use super::{Subject, Values};
use crate::compare::median;
use crate::control::Control;
use crate::load::kinds::{bytes_field, int_field};
use crate::suite::drive;
use crate::suite::requests::{self, VALUE_BYTES, Which, gets, puts};
use crate::system;

/// Connections with one watcher each.
const WATCHERS: usize = 5_000;
/// The number of their key. The gets read another one.
const KEY: u64 = 1;
/// Puts beside gets, and puts whose CPU time is taken.
const PUTS: usize = 9;
/// The pause between two gets, and between two looks at the sockets. It leaves the processors to the server.
const PAUSE: Duration = Duration::from_micros(500);
/// Sockets that one system call looks at.
const POLLED_TOGETHER: usize = 100;
/// The longest wait for the events of a put.
const WAIT_MAX: Duration = Duration::from_secs(30);

struct Audience {
    writer: Control,
    watchers: Vec<Control>,
}

impl Audience {
    /// Puts the key, and gives the microseconds until the socket of each watcher can be read.
    fn put(&mut self) -> Result<f64, String> {
        let (requests, began) = (puts(Which::From(KEY), VALUE_BYTES), Instant::now());
        drive::call(&mut self.writer, &requests, 0)?;
        for some in self.watchers.chunks(POLLED_TOGETHER) {
            while system::readable(some.iter().map(Control::as_raw_fd), Duration::ZERO).contains(&false) {
                if began.elapsed() > WAIT_MAX {
                    return Err("a watcher received no event".to_owned());
                }
                std::thread::sleep(PAUSE);
            }
        }
        Ok(began.elapsed().as_secs_f64() * 1e6)
    }

    /// Reads the events of the last put.
    fn check(&mut self) -> Result<(), String> {
        let revision = self.writer.revision()?;
        for watcher in &mut self.watchers {
            let message = watcher.watched()?;
            let pair = bytes_field(bytes_field(&message, 11), 2);
            if int_field(pair, 3) != revision {
                return Err("a watcher received an incorrect event".to_owned());
            }
        }
        Ok(())
    }

    /// Does what [`Audience::put`] does, and also gives the microseconds of the slowest get meanwhile.
    fn put_beside(&mut self, reader: &mut Control) -> Result<(f64, f64), String> {
        let (running, ended) = channel::<()>();
        std::thread::scope(|scope| {
            let client = scope.spawn(move || -> Result<f64, String> {
                // Where the system refuses that, the figure contains more of the client's own wait for a
                // processor.
                let _ = system::wake_promptly();
                let (requests, mut slowest) = (gets(Which::Hot), 0_f64);
                while ended.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                    slowest = slowest.max(drive::call(reader, &requests, 0)?);
                }
                Ok(slowest)
            });
            // The client has to run before the server takes all processors.
            std::thread::sleep(4 * PAUSE);
            let last = self.put();
            drop(running);
            Ok((last?, client.join().expect("a client's thread panicked")?))
        })
    }
}

/// The slowest get beside a put, the time until the last watcher has its event, and the CPU of an event.
pub fn event(subject: &mut Subject<'_>) -> Values {
    let (cluster, pids) = (&subject.cluster, subject.cluster.pids());
    let mut reader = warm(subject, &gets(Which::Hot))?;
    let mut audience = Audience { writer: cluster.control(0)?, watchers: Vec::new() };
    for _ in 0..WATCHERS {
        let mut watcher = cluster.control(0)?;
        watcher.watch(&[requests::watch(KEY)], true)?;
        audience.watchers.push(watcher);
    }
    // The first event does not count, because the rest of a server's greeting may lie in the sockets before
    // it.
    audience.put()?;
    audience.check()?;
    let (mut slowest, mut last, mut cpu_seconds) = (Vec::new(), Vec::new(), 0.0);
    for _ in 0..PUTS {
        // The gets would add their own CPU time, so this put has none beside it.
        let before = drive::at_rest(&pids);
        audience.put()?;
        audience.check()?;
        cpu_seconds +=
            drive::at_rest(&pids).since(&before).ok_or("the server is no longer running")?.cpu_seconds;
        let (event, get) = audience.put_beside(&mut reader)?;
        audience.check()?;
        last.push(event);
        slowest.push(get);
    }
    drop(audience);
    drive::at_rest(&pids);
    Ok(vec![median(&slowest), median(&last), cpu_seconds * 1e6 / (PUTS * WATCHERS) as f64])
}
