//! Listens for peers while the data loads, which shortens a sole voter's wait afterwards.
//!
//! Always true: only time without any connection counts. The first connection closes the listeners, because peers
//! detect a stopped leader by "connection refused".

use std::io::PipeWriter;
use std::os::fd::AsFd;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::config::ServerConfig;
use crate::listeners;
use crate::start::{PEER_ADDRESS, StartError};
use etchd_platform::net::Listener;
use etchd_platform::os::clock::Clock;
use etchd_platform::os::system;
use etchd_stdx::time::Monotonic;

/// Binds the peer addresses.
pub(super) fn bind_peers(config: &ServerConfig) -> Result<Vec<Listener>, StartError> {
    let targets = config.addresses.listen_peers(&config.security).map_err(StartError::Bootstrap)?;
    listeners::listen(targets.iter().map(|(target, _)| target), PEER_ADDRESS, config.addresses.shares_ports)
}

/// Listeners that detect connections without accepting them. Dropping this closes them.
pub(super) struct EarlyListener {
    since: Monotonic,
    /// Closing it ends the thread.
    running: PipeWriter,
    /// Returns the listeners, unless a connection arrived.
    thread: JoinHandle<Option<Vec<Listener>>>,
}

impl EarlyListener {
    /// Starts a thread that watches the listeners for a first connection. Returns `None` if it cannot be started,
    /// which only makes startup slower.
    pub(super) fn start(listeners: Vec<Listener>) -> Option<EarlyListener> {
        let (stopped, running) = std::io::pipe().ok()?;
        let wait = move || {
            let files: Vec<_> = listeners.iter().map(Listener::socket).chain([stopped.as_fd()]).collect();
            let is_unused = system::wait_readable(&files).is_ok_and(|first| first == listeners.len());
            is_unused.then_some(listeners)
        };
        let thread = thread::Builder::new().name("etchd-listen".to_owned()).spawn(wait).ok()?;
        Some(EarlyListener { since: Clock.now(), running, thread })
    }

    /// Returns the listeners, and for how long they have been open without a connection. Returns `None` if a
    /// connection arrived, which closed them.
    pub(super) fn finish(self) -> Option<(Vec<Listener>, Duration)> {
        let silent_for = Clock.now().since(self.since);
        drop(self.running);
        Some((self.thread.join().expect("it does not panic")?, silent_for))
    }
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpStream};

    use super::*;
    use etchd_platform::net::{ListenAddress, local_address};

    fn start() -> (EarlyListener, SocketAddr) {
        let listener =
            Listener::bind(&ListenAddress::Tcp(([127, 0, 0, 1], 0).into())).expect("a port is free");
        let address = local_address(listener.socket()).expect("it is bound");
        (EarlyListener::start(vec![listener]).expect("a thread starts"), address)
    }

    #[test]
    fn only_silence_counts_and_keeps_the_listeners() {
        let (early, address) = start();
        thread::sleep(Duration::from_millis(5));
        let (listeners, silent_for) = early.finish().expect("nobody has connected");
        assert!(
            silent_for >= Duration::from_millis(5) && TcpStream::connect(address).is_ok(),
            "{listeners:?}"
        );

        let (early, address) = start();
        drop(TcpStream::connect(address));
        assert!(early.finish().is_none());
    }
}
