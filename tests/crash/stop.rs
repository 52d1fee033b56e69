//! Tests with SIGTERM and SIGINT under load, and with the signal setup and limits that a server inherits.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::time::{Duration, Instant};

use etchd_stdx::skip::in_time;

use super::client::{Event, path, watch_everything};
use super::load::{Expected, Load};
use super::server::{Server, on};
use super::system::{Scratch, free_port};

/// The server drains its connections for at most 5 s. The rest is for a busy machine.
const DRAIN_AT_MOST: Duration = Duration::from_secs(20);

/// Calls in flight complete, clients get a GOAWAY, and endless streams are closed. The process then dies from the
/// signal itself, so that a shell shows 143 or 130.
#[test]
fn a_signal_stops_it_gracefully() {
    let (scratch, port) = (Scratch::new("stop"), free_port());
    let data = scratch.0.join("data");
    let mut expected = Expected::default();
    for (round, signal) in [libc::SIGTERM, libc::SIGINT, libc::SIGTERM].into_iter().enumerate() {
        let mut server = Server::start(&data, port);
        expected.check(&mut server.connect());
        let mut watcher = server.connect();
        let stream = watcher.open(path::WATCH, &watch_everything()).expect("the watch opens");
        watcher.next_message(stream).expect("the watch is created");
        let watcher = std::thread::spawn(move || {
            let (mut reported, mut ended) = (false, false);
            while let Ok(event) = watcher.next() {
                reported |= matches!(event, Event::GoAway(_));
                ended |= matches!(event, Event::End(at, _) if at == stream);
            }
            (reported, ended)
        });
        // A client that reads nothing, not even the GOAWAY, is disconnected at the end of the drain.
        let silent = (round == 2).then(|| {
            let mut silent = server.connect();
            silent.open(path::WATCH, &watch_everything()).expect("the watch opens");
            silent
        });
        let load = Load::start(&server.endpoint, &format!("{round}"), 2_000);
        load.wait_for(500);
        let begun = Instant::now();
        server.signal(signal);
        let status = server.wait_exit();
        let took = begun.elapsed();
        assert_eq!(status.signal(), Some(signal), "{status}:\n{}", server.log());
        assert!(in_time(took < DRAIN_AT_MOST), "the stop took {took:?}");
        let (reports, newest) = load.join();
        for report in &reports {
            assert!(report.is_sent_away, "every client gets a GOAWAY");
            assert_eq!(report.dropped, 0, "every call that was taken is answered");
        }
        assert_eq!(
            watcher.join().expect("the watcher"),
            (true, true),
            "GOAWAY and the end of the watch are seen"
        );
        expected.add(reports, newest);
        println!("stopped by signal {signal} in {took:?}");
        drop(silent);
    }
    let server = Server::start(&data, port);
    expected.check(&mut server.connect());
    server.stop();
}

/// The parent has blocked every signal, ignores SIGTERM and SIGQUIT, and allows almost no stack.
#[test]
fn inherited_signal_settings_and_a_small_stack_change_nothing() {
    let (scratch, port) = (Scratch::new("inherited"), free_port());
    let start = || {
        let mut command = on(&scratch.0.join("data"), port);
        // SAFETY: these calls are async-signal-safe, and their arguments live through them.
        unsafe {
            command.pre_exec(|| {
                let mut all = std::mem::zeroed();
                libc::sigfillset(&raw mut all);
                libc::sigprocmask(libc::SIG_SETMASK, &raw const all, std::ptr::null_mut());
                libc::signal(libc::SIGTERM, libc::SIG_IGN);
                libc::signal(libc::SIGQUIT, libc::SIG_IGN);
                // This one is pending when the server unblocks it.
                libc::raise(libc::SIGALRM);
                libc::setrlimit(libc::RLIMIT_STACK, &libc::rlimit { rlim_cur: 64 << 10, rlim_max: 64 << 10 });
                Ok(())
            })
        };
        Server::start_with(&mut command, port)
    };
    let server = start();
    for signal in [libc::SIGVTALRM, libc::SIGPROF, libc::SIGXCPU, libc::SIGIO, libc::SIGPWR, libc::SIGRTMAX()]
    {
        server.signal(signal);
    }
    Expected::default().check(&mut server.connect());
    server.stop();

    let mut server = start();
    server.signal(libc::SIGQUIT);
    assert_eq!(server.wait_exit().code(), Some(2));
    server.wait_line("SIGQUIT");
}
