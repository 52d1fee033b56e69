//! The table of a loop's listeners, with the state of each: accepting, paused or stopped.
//!
//! Positions in the table are never reused. A failed accept pauses its listener, so that the loop does not
//! spin when descriptors or memory run out.

use std::io;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use super::Listener;
use crate::os::system;
use etchd_stdx::limits::shard::ACCEPT_PAUSE_MILLISECONDS;
use etchd_stdx::time::Monotonic;

/// All listeners of a loop.
#[derive(Debug, Default)]
pub(crate) struct Acceptors(Vec<Acceptor>);

#[derive(Debug)]
struct Acceptor {
    /// `None` once the listener is closed.
    listener: Option<Listener>,
    /// True if an io_uring accept is in flight, or if clients may be waiting.
    busy: bool,
    stopped: bool,
    /// The listener stays open when it is stopped, and is used again after the member has restarted in the
    /// same process.
    is_kept: bool,
    /// The time at which the listener's pause ends.
    paused_until: Option<Monotonic>,
}

impl Acceptors {
    /// Adds a listener and returns its position.
    pub(crate) fn add(&mut self, listener: Listener) -> usize {
        let listener = Some(listener);
        self.0.push(Acceptor { listener, busy: false, stopped: false, is_kept: false, paused_until: None });
        self.0.len() - 1
    }

    /// The number of listeners ever added, including closed ones.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns a listener that is not closed.
    #[cfg(test)]
    fn listener(&self, index: usize) -> &Listener {
        self.0[index].listener.as_ref().expect("is not closed")
    }

    /// Returns the socket to accept from, or `None` if it is closed.
    pub(crate) fn socket(&self, index: usize) -> Option<BorrowedFd<'_>> {
        self.0[index].listener.as_ref().map(Listener::socket)
    }

    /// Returns true if no connections are accepted any more.
    pub(crate) fn is_stopped(&self, index: usize) -> bool {
        self.0[index].stopped
    }

    /// True if an io_uring accept is in flight or, with epoll, if connections may be waiting in the backlog.
    pub(crate) fn is_busy(&self, index: usize) -> bool {
        self.0[index].busy
    }

    /// Returns true between [`Acceptors::handle_accept_error`] and the end of the pause.
    pub(crate) fn is_paused(&self, index: usize) -> bool {
        self.0[index].paused_until.is_some()
    }

    /// Sets whether an accept is in progress or clients may be waiting.
    pub(crate) fn set_busy(&mut self, index: usize, busy: bool) {
        self.0[index].busy = busy;
    }

    /// Handles a failed accept. Returns true if the next attempt may follow at once; otherwise the listener
    /// pauses.
    pub(crate) fn handle_accept_error(&mut self, index: usize, error: &io::Error, now: Monotonic) -> bool {
        match error.raw_os_error() {
            _ if system::is_transient(error) => true,
            // These errors concern only the one connection.
            Some(libc::ECONNABORTED | libc::EPROTO) => true,
            // Descriptors or memory have run out. Unknown errors are treated in the same way, so that the
            // loop never spins.
            _ => {
                let pause = Duration::from_millis(ACCEPT_PAUSE_MILLISECONDS);
                self.0[index].paused_until = Some(now + pause);
                false
            }
        }
    }

    /// Ends the pauses that are over, and calls `resumed` with the index of each such listener. Returns the time
    /// until the next pause ends, or `None` if no listener is paused.
    pub(crate) fn resume_due_listeners(
        &mut self,
        now: Monotonic,
        mut resumed: impl FnMut(usize),
    ) -> Option<Duration> {
        let mut next: Option<Duration> = None;
        for (index, acceptor) in self.0.iter_mut().enumerate() {
            let Some(until) = acceptor.paused_until else { continue };
            let left = until.since(now);
            if left.is_zero() {
                acceptor.paused_until = None;
                resumed(index);
            } else {
                next = Some(next.map_or(left, |next| next.min(left)));
            }
        }
        next
    }

    /// Stops accepting. New connections fail from here on, even if an io_uring accept still keeps the socket open.
    /// Returns false if the listener was already stopped.
    pub(crate) fn stop(&mut self, index: usize) -> bool {
        let acceptor = &mut self.0[index];
        acceptor.paused_until = None;
        if let Some(listener) = &acceptor.listener {
            // This fails if the socket does not listen any more.
            drop(system::shut_down(listener.socket()));
        }
        !std::mem::replace(&mut acceptor.stopped, true)
    }

    /// Stops accepting like [`Acceptors::stop`], but keeps the socket listening, for [`Acceptors::take_kept`]. New
    /// connections wait in its backlog. Returns false if the listener was already stopped.
    pub(crate) fn stop_but_keep_listening(&mut self, index: usize) -> bool {
        let acceptor = &mut self.0[index];
        acceptor.paused_until = None;
        acceptor.is_kept |= !acceptor.stopped;
        !std::mem::replace(&mut acceptor.stopped, true)
    }

    /// Removes and returns the listeners that were stopped but kept open.
    pub(crate) fn take_kept(&mut self) -> Vec<Listener> {
        let kept = self.0.iter_mut().filter(|acceptor| acceptor.is_kept);
        kept.filter_map(|acceptor| acceptor.listener.take()).collect()
    }

    /// Closes the listener, which frees its address. Does nothing if it is kept open for a restart in this process.
    pub(crate) fn close(&mut self, index: usize) {
        let acceptor = &mut self.0[index];
        acceptor.listener.take_if(|_| !acceptor.is_kept);
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;
    use crate::net::ListenAddress;

    #[test]
    fn a_want_of_something_pauses_and_a_lost_client_does_not() {
        let address = ListenAddress::Tcp("127.0.0.1:0".parse().expect("an address"));
        let mut acceptors = Acceptors::default();
        let index = acceptors.add(Listener::bind(&address).expect("binds"));
        let (error, now) = (io::Error::from_raw_os_error, Monotonic(5));
        assert!(
            acceptors.handle_accept_error(index, &error(libc::ECONNABORTED), now)
                && !acceptors.is_paused(index)
        );
        assert!(
            !acceptors.handle_accept_error(index, &error(libc::EMFILE), now) && acceptors.is_paused(index)
        );
        let mut resumed = Vec::new();
        let left = acceptors.resume_due_listeners(now, |index| resumed.push(index)).expect("is paused");
        assert_eq!((left, resumed.len()), (Duration::from_millis(ACCEPT_PAUSE_MILLISECONDS), 0));
        assert_eq!(acceptors.resume_due_listeners(now + left, |index| resumed.push(index)), None);
        assert_eq!((resumed, acceptors.is_paused(index)), (vec![index], false));
        assert!(acceptors.stop(index) && !acceptors.stop(index) && acceptors.socket(index).is_some());
        acceptors.close(index);
        assert!(acceptors.socket(index).is_none());
        assert!(acceptors.take_kept().is_empty());
    }

    #[test]
    fn who_connects_between_two_lives_waits() {
        let address = ListenAddress::Tcp("127.0.0.1:0".parse().expect("an address"));
        let mut acceptors = Acceptors::default();
        let index = acceptors.add(Listener::bind(&address).expect("binds"));
        let ListenAddress::Tcp(place) = *acceptors.listener(index).address() else { panic!("not TCP") };
        assert!(acceptors.stop_but_keep_listening(index) && !acceptors.stop_but_keep_listening(index));
        acceptors.close(index);
        let client = TcpStream::connect(place).expect("is not refused");
        let kept = acceptors.take_kept();
        drop(acceptors);
        let accepted = kept[0].duplicate().expect("a descriptor").accept();
        assert_eq!(accepted.expect("has waited").1, client.local_addr().expect("is connected"));
        drop(kept);
        TcpStream::connect(place).expect_err("nobody listens any more");
    }
}
