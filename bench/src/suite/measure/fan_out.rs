//! The fan-out of one event to thousands of connections, and its impact on another client.
//!
//! Always true: the tool reads no event during a timed section, so no figure includes its own work on them.

use std::os::fd::AsRawFd;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use super::clients::warm_client;
use super::{RowValues, ServerUnderTest};
use crate::compare::median;
use crate::control::ControlConnection;
use crate::load::kinds::{bytes_field, int_field};
use crate::suite::drive;
use crate::suite::requests::{self, KeyOrder, VALUE_BYTES, gets, puts};
use crate::system;

/// Connections with one watcher each.
const WATCHERS: usize = 5_000;
/// The number of their key. The gets read another one.
const KEY: u64 = 1;
/// The number of puts with concurrent gets, and also of puts whose CPU time is measured.
const PUTS: usize = 9;
/// The pause between gets, and between polls of the sockets. It leaves the CPUs to the server.
const PAUSE: Duration = Duration::from_micros(500);
/// Sockets per poll call.
const POLLED_TOGETHER: usize = 100;
/// The longest wait for the events of a put.
const WAIT_MAX: Duration = Duration::from_secs(30);

struct FanOutClients {
    writer: ControlConnection,
    watchers: Vec<ControlConnection>,
}

impl FanOutClients {
    /// Puts the key, and returns the microseconds until every watcher's socket is readable.
    fn put_and_await_events(&mut self) -> Result<f64, String> {
        let (requests, began) = (puts(KeyOrder::From(KEY), VALUE_BYTES), Instant::now());
        drive::call(&mut self.writer, &requests, 0)?;
        for some in self.watchers.chunks(POLLED_TOGETHER) {
            while system::readable(some.iter().map(ControlConnection::as_raw_fd), Duration::ZERO)
                .contains(&false)
            {
                if began.elapsed() > WAIT_MAX {
                    return Err("a watcher received no event".to_owned());
                }
                std::thread::sleep(PAUSE);
            }
        }
        Ok(began.elapsed().as_secs_f64() * 1e6)
    }

    /// Reads each watcher's event, and checks that it has the revision of the last put.
    fn verify_events(&mut self) -> Result<(), String> {
        let revision = self.writer.revision()?;
        for watcher in &mut self.watchers {
            let message = watcher.receive_message()?;
            let pair = bytes_field(bytes_field(&message, 11), 2);
            if int_field(pair, 3) != revision {
                return Err("a watcher received an incorrect event".to_owned());
            }
        }
        Ok(())
    }

    /// Puts the watched key while `reader` sends gets. Returns the time until every watcher's socket is readable, and
    /// the latency of the slowest get, both in microseconds.
    fn put_during_gets(&mut self, reader: &mut ControlConnection) -> Result<(f64, f64), String> {
        let (running, ended) = channel::<()>();
        std::thread::scope(|scope| {
            let client = scope.spawn(move || -> Result<f64, String> {
                // If the kernel rejects this, the figure includes more of the client's scheduling delay.
                let _ = system::request_short_time_slice();
                let (requests, mut slowest) = (gets(KeyOrder::Hot), 0_f64);
                while ended.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                    slowest = slowest.max(drive::call(reader, &requests, 0)?);
                }
                Ok(slowest)
            });
            // Let the client start before the server occupies all CPUs.
            std::thread::sleep(4 * PAUSE);
            let last = self.put_and_await_events();
            drop(running);
            Ok((last?, client.join().expect("a client's thread panicked")?))
        })
    }
}

/// Fans puts out to `WATCHERS` connections. Returns the latency of the slowest concurrent get, the time until the last
/// watcher has its event, and the CPU time per delivered event.
pub fn measure_fan_out(subject: &mut ServerUnderTest<'_>) -> RowValues {
    let (cluster, pids) = (&subject.cluster, subject.cluster.pids());
    let mut reader = warm_client(subject, &gets(KeyOrder::Hot))?;
    let mut audience = FanOutClients { writer: cluster.control(0)?, watchers: Vec::new() };
    for _ in 0..WATCHERS {
        let mut watcher = cluster.control(0)?;
        watcher.watch(&[requests::watch(KEY)], true)?;
        audience.watchers.push(watcher);
    }
    // The first event is not measured, because the rest of the server's preface may already make sockets readable.
    audience.put_and_await_events()?;
    audience.verify_events()?;
    let (mut slowest, mut last, mut cpu_seconds) = (Vec::new(), Vec::new(), 0.0);
    for _ in 0..PUTS {
        // Gets would add their own CPU time, so none run during this put.
        let before = drive::sample_when_idle(&pids);
        audience.put_and_await_events()?;
        audience.verify_events()?;
        cpu_seconds += drive::sample_when_idle(&pids)
            .since(&before)
            .ok_or("the server is no longer running")?
            .cpu_seconds;
        let (event, get) = audience.put_during_gets(&mut reader)?;
        audience.verify_events()?;
        last.push(event);
        slowest.push(get);
    }
    drop(audience);
    drive::sample_when_idle(&pids);
    Ok(vec![median(&slowest), median(&last), cpu_seconds * 1e6 / (PUTS * WATCHERS) as f64])
}
