//! Converts a received snapshot whose database is not kept on disk (decision 0033).
//!
//! This runs before Raft sees the snapshot, in place of the database's fsync. The member still votes and
//! answers heartbeats with its old state, and a crash only costs another transfer.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::writer::{Writer, copy};
use super::{Failure, disk_failed, failed, steps};
use crate::recovery::{DataStore, Loaded};
use etchd_platform::disk::{Convert, DataDirectory, DiskOptions, Syncs, Throttle, Transient, while_loading};
use etchd_platform::os::clock::Clock;
use etchd_platform::os::{memory, system};
use etchd_sequencer::etcd::received::InstallMark;
use etchd_sequencer::etcd::source::Source;
use etchd_store::files::Content;

/// Keeps the converted state in memory until the in-process restart.
#[derive(Default)]
pub struct Converter(Mutex<Option<Loaded>>);

impl Converter {
    /// Takes the state of the last conversion, unless it was discarded or did not fit in memory.
    pub fn take(&self) -> Option<Loaded> {
        self.loaded().take()
    }

    fn loaded(&self) -> MutexGuard<'_, Option<Loaded>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Convert for Converter {
    fn convert(&self, database: Transient, mark: &str, folder: &Path, throttle: &Throttle) -> io::Result<()> {
        let mark = InstallMark::parse(mark).ok_or_else(|| io::Error::other("its member list is invalid"))?;
        let loaded = convert(database, mark, folder, throttle);
        *self.loaded() = loaded.map_err(|failure| io::Error::other(failure.what))?;
        Ok(())
    }

    fn discard(&self) {
        self.take();
    }
}

fn convert(
    database: Transient,
    mark: InstallMark,
    folder: &Path,
    throttle: &Throttle,
) -> Result<Option<Loaded>, Failure> {
    let (bytes, mut before) = (database.bytes().len() as u64, memory::measure());
    before.used = before.used.saturating_sub(bytes);
    let keeps_images = matches!(database, Transient::Memory(_)) && !before.is_tight_for_start(bytes, 0);
    let pages = if keeps_images { DataDirectory::PAGES } else { system::PAGES };
    let source = Source::of_database(database.bytes()).map_err(|error| Failure::new(error, ""))?;
    let mut import = mark.import(source, pages).map_err(|error| Failure::new(error, ""))?;
    // A separate WAL directory is still in use.
    let options = DiskOptions { data_dir: folder.to_owned(), wal_dir: None, syncs: Syncs::On };
    let data = DataDirectory::open_unfinished(&options).map_err(disk_failed)?;
    let (writer, mut images) = (Writer { data: &data, throttle: throttle.clone() }, Vec::new());
    let content = |image| {
        if !keeps_images {
            // The restart reads these files.
            return Content::Image(image);
        }
        images.push(Arc::clone(&image));
        Content::Uncached(image)
    };
    let release = |ranges: &_| database.release(ranges).map_err(failed("free disk space in", folder));
    // Nothing can be resumed without the database, so no progress is recorded.
    while_loading(bytes, || copy(&mut import, folder, &writer, usize::MAX, content, release))?;
    let imported = import.finish();
    drop(database);
    steps::write_checkpoint(&writer, &imported).map_err(disk_failed)?;
    let records = images.iter().map(|image| image.len() as u64).sum();
    if !keeps_images || before.is_tight_for_start(records, imported.manifest.marks.keys) {
        return Ok(None);
    }
    let loaded = steps::load_images::<DataDirectory>(&imported, images, Clock.entropy_u64());
    loaded.map(Some).map_err(|damage| Failure::new(format!("{}: {}", damage.file, damage.kind), ""))
}
