//! Infrequent changes to a running member's data directory, made outside its event loops.
//!
//! Owns: the note files for the quota, a restore and old copies of the data; the expiry of quarantined corrupt
//! data; and the thread that handles them.
//! Always true: the event loop never waits for it. A failure is logged, and the member keeps serving.
//! Not here: which directories are old copies (`platform::datadir`).

mod expiry;
pub mod quota;

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use self::expiry::CopyExpiry;
use self::quota::QuotaNote;
use crate::config::ServerConfig;
use etchd_platform::disk::{DataDirectory, NoteKind};
use etchd_platform::os::clock::Clock;
use etchd_stdx::types::Revision;

/// How often to check whether old copies have expired.
const INTERVAL: Duration = Duration::from_secs(3_600);

/// An event that may need housekeeping.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemberEvent {
    /// The store was compacted to this revision.
    Compacted(Revision),
    /// A client has requested a defragmentation.
    Defragmenting,
    /// An operator has set this quota.
    QuotaChanged(Option<u64>),
    /// A restored cluster has gained a second voter.
    RestoredClusterGrew,
    /// Corrupt data has been replaced, so that less of it has to be kept.
    Repaired,
}

/// Passes events to the thread, which is started on demand and ends when this is dropped. Most members never need
/// it.
pub(crate) struct Housekeeping {
    events: Sender<MemberEvent>,
    /// The thread's state, until it is started.
    idle: Option<HousekeepingWorker>,
}

struct HousekeepingWorker {
    events: Receiver<MemberEvent>,
    quota: QuotaNote,
    expiry: Option<CopyExpiry>,
    data: DataDirectory,
}

impl Housekeeping {
    /// Searches for old copies of the data. `revision` is that of the checkpoint from which the member starts. If
    /// corrupt data was set aside earlier, the thread starts at once to prune it.
    pub(crate) fn new(config: &ServerConfig, data: &DataDirectory, revision: Revision) -> Housekeeping {
        let (sender, events) = channel();
        let worker = HousekeepingWorker {
            events,
            quota: QuotaNote::new(config, data),
            data: data.share(),
            expiry: CopyExpiry::find(config, data.note(NoteKind::Expiry), revision),
        };
        let mut housekeeping = Housekeeping { events: sender, idle: Some(worker) };
        if !data.evidence().directories().is_empty() {
            housekeeping.handle(MemberEvent::Repaired);
        }
        housekeeping
    }

    /// Passes an event to the housekeeping thread, starting the thread if necessary. Compactions and defragmentations
    /// start it only if there are old copies of the data.
    pub(crate) fn handle(&mut self, event: MemberEvent) {
        let is_needed = |worker: &mut HousekeepingWorker| {
            worker.expiry.is_some()
                || !matches!(event, MemberEvent::Compacted(_) | MemberEvent::Defragmenting)
        };
        if let Some(worker) = self.idle.take_if(is_needed)
            && let Err(error) = thread::Builder::new().name("etchd-upkeep".to_owned()).spawn(|| worker.run())
        {
            tracing::warn!(%error, "cannot start the thread that records the quota and deletes imported data");
        }
        if self.idle.is_none() {
            // This fails only if the thread did not start, which was logged, or if the data directory is gone.
            _ = self.events.send(event);
        }
    }
}

impl HousekeepingWorker {
    /// Handles events until the sender is dropped. After each, and at least every `INTERVAL`, deletes the copies
    /// and the corrupt data that have expired.
    fn run(mut self) {
        loop {
            match (self.events.recv_timeout(INTERVAL), &mut self.expiry) {
                (Err(RecvTimeoutError::Disconnected), _) => return,
                _ if self.data.replaced_file().is_some() => return,
                (Ok(MemberEvent::QuotaChanged(quota)), _) => self.quota.record(quota),
                (Ok(MemberEvent::RestoredClusterGrew), _) => {
                    if let Err(error) = self.data.note(NoteKind::Restored).remove() {
                        tracing::warn!(%error, "failed to remove the record of a restore; the next start retries");
                    }
                }
                (Ok(MemberEvent::Compacted(revision)), Some(expiry)) => expiry.compacted = revision,
                (Ok(MemberEvent::Defragmenting), Some(expiry)) => expiry.defragment(),
                _ => {}
            }
            self.expiry.take_if(|expiry| expiry.is_due()).into_iter().for_each(CopyExpiry::delete);
            if let Err(error) = self.data.evidence().prune(Clock.unix_time()) {
                tracing::warn!(%error, "failed to delete corrupt data that is no longer needed");
            }
        }
    }
}

/// Parses two numbers separated by a space.
fn parse_two_numbers<T: std::str::FromStr>(text: &str) -> Option<(T, T)> {
    let (first, second) = text.trim_end().split_once(' ')?;
    Some((first.parse().ok()?, second.parse().ok()?))
}
