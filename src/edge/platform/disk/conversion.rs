//! The thread that converts a snapshot while it arrives.

use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle};

use bytes::Bytes;

/// What a conversion receives. If the channel closes before the end, the snapshot was abandoned.
pub enum SnapshotArrival {
    /// The next bytes of the database.
    Parts(Vec<Bytes>),
    /// The database is complete. This is the text of its install marker.
    End(String),
}

/// A running conversion. Dropping it abandons the snapshot, and waits until nothing writes its files any more.
pub(super) struct ConversionThread(Option<(SyncSender<SnapshotArrival>, JoinHandle<io::Result<()>>)>);

impl ConversionThread {
    pub(super) fn start(
        convert: impl FnOnce(Receiver<SnapshotArrival>) -> io::Result<()> + Send + 'static,
    ) -> io::Result<ConversionThread> {
        let (sender, arrivals) = sync_channel(1);
        let thread = Builder::new().name("etchd-convert".into()).spawn(|| convert(arrivals))?;
        Ok(ConversionThread(Some((sender, thread))))
    }

    /// Passes on the next parts. Fails if the conversion has failed.
    pub(super) fn add(&mut self, parts: Vec<Bytes>) -> io::Result<()> {
        self.send(SnapshotArrival::Parts(parts))
    }

    /// Waits until the conversion has ended.
    pub(super) fn finish(mut self, mark: &str) -> io::Result<()> {
        self.send(SnapshotArrival::End(mark.to_owned()))?;
        self.join()
    }

    fn send(&mut self, arrival: SnapshotArrival) -> io::Result<()> {
        let (sender, _) = self.0.as_ref().expect("a failed conversion is discarded");
        sender.send(arrival).or_else(|_| self.join())
    }

    fn join(&mut self) -> io::Result<()> {
        let Some((sender, thread)) = self.0.take() else { return Ok(()) };
        drop(sender);
        thread.join().expect("a conversion does not panic")
    }
}

impl Drop for ConversionThread {
    fn drop(&mut self) {
        // Nobody needs the result of an abandoned snapshot.
        drop(self.join());
    }
}
