//! Stores a snapshot while a peer sends it.
//!
//! A snapshot that fits stays in memory, and only its converted form is written: while it arrives if it comes from
//! etchd, and otherwise afterwards. A larger one goes to a file. Either way, it needs free disk space for one copy
//! (decision 0033).

use std::fs::{self, File};
use std::io;
use std::mem;
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use bytes::Bytes;

use super::bulk::{BulkFile, PageCache, sync_together};
use super::conversion::{ConversionThread, SnapshotArrival};
use super::durable::{SyncPolicy, sync_directory, sync_parent};
use super::error::{classify_file_error, ignore_failed_cleanup};
use super::evidence::CorruptionEvidence;
use super::held::HeldDirectory;
use super::received::{DATABASE, ReceivedFiles};
use super::throttle::JobThrottle;
use crate::io::FileError;
use crate::os::huge_pages::STORE_PAGES;
use crate::os::shrinking::ShrinkingBuffer;
use crate::os::system::{self, MappedFile};
use crate::os::{memory, restart};
use etchd_sequencer::etcd::arriving::ArrivingDatabase;
use etchd_sequencer::etcd::bolt::declared_database_bytes;
use etchd_sequencer::etcd::source::EtcdSource;
use etchd_sequencer::node::MemoryUse;
use etchd_stdx::limits::import::{SNAPSHOT_SPACE_BYTES, WORKING_BYTES};
use etchd_stdx::limits::memory::EMPTY_MEMBER_BYTES;
use etchd_stdx::limits::peers::SNAPSHOT_BYTES_AHEAD;
use etchd_store::files::ReceiveJob;

/// A database that exists only until it is converted.
pub enum TransientDatabase {
    /// It fits in memory.
    Memory(ShrinkingBuffer),
    /// It is in an unlinked file, whose disk space the converted state needs.
    File(MappedFile, File),
}

impl TransientDatabase {
    /// The whole database.
    pub fn bytes(&self) -> &[u8] {
        match self {
            TransientDatabase::Memory(buffer) => buffer.bytes(),
            TransientDatabase::File(bytes, _) => bytes,
        }
    }

    /// Frees the memory or the disk space of byte ranges that are never read again.
    ///
    /// # Errors
    /// The file system cannot punch holes, or the disk failed.
    pub fn release(&self, ranges: &[Range<u64>]) -> io::Result<()> {
        for range in ranges {
            match self {
                TransientDatabase::Memory(buffer) => buffer.release(range.start as usize..range.end as usize),
                TransientDatabase::File(_, file) => system::punch_hole(file.as_fd(), range)?,
            }
        }
        Ok(())
    }
}

/// The steps that turn a received database into the member's state. `mark` is the text that the job carries.
pub trait SnapshotInstall: Send + Sync {
    /// Validates a database without converting it. It is used when conversion must wait until Raft has accepted the
    /// snapshot: by then the old WAL is gone, so corruption has to be found now.
    ///
    /// # Errors
    /// The database is corrupt.
    fn check(&self, database: &[u8], mark: &str) -> io::Result<()>;

    /// Converts the database to a durable checkpoint, which is stored beside the member's current one.
    ///
    /// # Errors
    /// The database is corrupt, or a write or sync failed.
    fn convert(&self, database: TransientDatabase, mark: &str, throttle: &JobThrottle) -> io::Result<()>;

    /// Like [`SnapshotInstall::convert`], for a database that has only begun to arrive.
    ///
    /// # Errors
    /// As there, or the snapshot was abandoned.
    fn convert_arriving(
        &self,
        database: ArrivingDatabase,
        arrivals: Receiver<SnapshotArrival>,
        throttle: &JobThrottle,
    ) -> io::Result<()>;

    /// Frees the memory that the last conversion has kept.
    fn discard(&self);

    /// Performs [`ReceiveJob::Accept`]: writes the marker file with the text `mark`, so that the next start uses
    /// the snapshot, and replaces the WAL with an empty one.
    ///
    /// # Errors
    /// The disk is full or has failed.
    fn accept(&self, mark: &str) -> io::Result<()>;

    /// Performs [`ReceiveJob::Install`]: makes the accepted snapshot the member's checkpoint, and loads it. With
    /// `has_old_state`, the old state is still in memory, so this stops before any step that does not fit beside
    /// it.
    ///
    /// # Errors
    /// The database is corrupt, or the disk is full or has failed.
    fn install(&self, has_old_state: bool, throttle: &JobThrottle) -> io::Result<()>;
}

impl std::fmt::Debug for dyn SnapshotInstall {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Install")
    }
}

/// Where the received bytes are.
#[derive(Default)]
enum ReceiveBuffer {
    #[default]
    Empty,
    /// Its capacity is the announced size.
    Memory(Vec<u8>),
    File(BulkFile),
    Converting(ConversionThread),
}

/// Runs the [`ReceiveJob`]s of one snapshot at a time.
pub struct ReceiveRunner {
    files: ReceivedFiles,
    evidence: CorruptionEvidence,
    installer: Arc<dyn SnapshotInstall>,
    buffer: ReceiveBuffer,
    /// The memory limit that was too low for the last database, or 0.
    outgrown: u64,
    /// The estimated memory of the last database's state, or 0 if it is too small to matter.
    state_bytes: u64,
    /// See [`ReceiveJob::Begin`].
    may_free_evidence: bool,
}

impl ReceiveRunner {
    pub(super) fn new(
        files: ReceivedFiles,
        evidence: CorruptionEvidence,
        installer: Arc<dyn SnapshotInstall>,
    ) -> ReceiveRunner {
        ReceiveRunner {
            files,
            evidence,
            installer,
            buffer: ReceiveBuffer::Empty,
            outgrown: 0,
            state_bytes: 0,
            may_free_evidence: false,
        }
    }

    /// Runs a job to completion.
    ///
    /// # Errors
    /// The snapshot is corrupt or does not fit, or the disk failed. It is discarded, unless Raft has accepted it.
    pub fn run_job(&mut self, job: ReceiveJob, throttle: &JobThrottle) -> Result<(), FileError> {
        let done = match job {
            ReceiveJob::Begin { follows_failure, may_free_evidence } => {
                self.may_free_evidence = may_free_evidence;
                self.begin(follows_failure)
            }
            ReceiveJob::Add(parts) => self.add(parts, throttle),
            ReceiveJob::Finish(mark) => self.finish(&mark, throttle),
            ReceiveJob::Discard => self.discard(),
            ReceiveJob::Accept(mark) => return self.installer.accept(&mark).map_err(FileError::Failed),
            ReceiveJob::Install { has_old_state } => {
                return self.install(has_old_state, throttle).map_err(FileError::Failed);
            }
        };
        done.inspect_err(|_| ignore_failed_cleanup(self.discard())).map_err(classify_file_error)
    }

    /// Installs the accepted snapshot. It is only known to fit into an empty member, so the process restarts if too
    /// much memory is still in use without the old state.
    fn install(&self, has_old_state: bool, throttle: &JobThrottle) -> io::Result<()> {
        if !has_old_state {
            system::return_freed_memory();
            // There is no database if it is converted already.
            let database_bytes = fs::metadata(self.files.database()).map_or(0, |file| file.len());
            if !memory::measure().can_install_snapshot(database_bytes, self.state_bytes) {
                restart::for_install();
            }
        }
        self.installer.install(has_old_state, throttle)
    }

    /// Drops the snapshot received so far: its buffer, its converted state and its files.
    fn discard(&mut self) -> io::Result<()> {
        self.buffer = ReceiveBuffer::Empty;
        self.installer.discard();
        self.files.remove()
    }

    /// Discards any earlier snapshot, and creates the directory for a new one. Fails if there is no memory for the
    /// transfer. If this is a retry (`follows_failure`), it also fails if the last database did not fit in memory
    /// and the limit has not been raised since.
    fn begin(&mut self, follows_failure: bool) -> io::Result<()> {
        self.discard()?;
        let memory = memory::measure();
        if !memory.can_receive_snapshot() {
            return Err(out_of_memory("no memory is left for the transfer"));
        }
        if follows_failure && memory.limit <= self.outgrown {
            return Err(out_of_memory("the previous snapshot did not fit in memory"));
        }
        self.files.create()
    }

    /// Appends parts to the database. The first parts decide where it goes.
    fn add(&mut self, parts: Vec<Bytes>, throttle: &JobThrottle) -> io::Result<()> {
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        match &mut self.buffer {
            ReceiveBuffer::Empty => {
                self.buffer = self.choose_buffer(&parts, throttle)?;
                self.add(parts, throttle)
            }
            ReceiveBuffer::Memory(database) if bytes <= database.capacity() - database.len() => {
                system::populate_slice(&mut database.spare_capacity_mut()[..bytes]);
                parts.iter().for_each(|part| database.extend_from_slice(part));
                Ok(())
            }
            // The database is longer than announced.
            ReceiveBuffer::Memory(database) => {
                let received = mem::take(database);
                self.buffer = self.create_file()?;
                self.add(vec![received.into()], throttle)?;
                self.add(parts, throttle)
            }
            ReceiveBuffer::File(file) => {
                // This ends a hopeless transfer before it has filled the disk that the WAL needs.
                self.files.require_space(bytes as u64 + SNAPSHOT_SPACE_BYTES)?;
                let steps = |length| length / SNAPSHOT_BYTES_AHEAD as u64;
                let begins_step = steps(file.len() + bytes as u64) > steps(file.len());
                if begins_step && memory::measure().must_trim_for_transfer() {
                    system::return_freed_memory();
                }
                file.append_parts(&parts, throttle)
            }
            ReceiveBuffer::Converting(conversion) => conversion.add(parts),
        }
    }

    /// Chooses the fastest way for which the size that the `first` parts declare is known and fits in memory. Fails if
    /// the disk has no space for that size.
    fn choose_buffer(&self, first: &[Bytes], throttle: &JobThrottle) -> io::Result<ReceiveBuffer> {
        let Some(bytes) = declared_database_bytes(first.iter().flatten()) else { return self.create_file() };
        self.make_space(bytes.saturating_add(SNAPSHOT_SPACE_BYTES))?;
        let memory = memory::measure();
        if !memory.can_spare(bytes.saturating_add(WORKING_BYTES)) {
            return self.create_file();
        }

        let arriving = ArrivingDatabase::announced_by(first.iter().flatten(), STORE_PAGES);
        if let Some(database) = arriving.filter(|database| database.fits(memory)) {
            let (installer, throttle) = (Arc::clone(&self.installer), throttle.clone());
            let convert = move |arrivals| installer.convert_arriving(database, arrivals, &throttle);
            return ConversionThread::start(convert).map(ReceiveBuffer::Converting);
        }

        let mut database = Vec::new();
        if !usize::try_from(bytes).is_ok_and(|bytes| database.try_reserve_exact(bytes).is_ok()) {
            return self.create_file();
        }
        system::prefer_huge_pages(database.spare_capacity_mut());
        Ok(ReceiveBuffer::Memory(database))
    }

    fn create_file(&self) -> io::Result<ReceiveBuffer> {
        let directory = HeldDirectory::at(self.files.directory().to_owned());
        BulkFile::create(&directory, DATABASE, PageCache::Fill, SyncPolicy::On).map(ReceiveBuffer::File)
    }

    /// Fails unless `bytes` bytes are free, or become free without the intact records that a repair has set aside.
    fn make_space(&self, bytes: u64) -> io::Result<()> {
        let Err(error) = self.files.require_space(bytes) else { return Ok(()) };
        let Some(evidence) = self.evidence.directories().pop() else { return Err(error) };

        let records = self.evidence.intact_records();
        let rest = bytes.saturating_sub(self.files.bytes_freed_by_deleting(&records));
        if !self.may_free_evidence || self.files.require_space(rest).is_err() {
            let text = format!("{error}, and {} holds the data from before a repair", evidence.display());
            return Err(io::Error::new(error.kind(), text));
        }

        tracing::warn!(directory = %evidence.display(), "deleting the intact revision files of the corrupt data, to make space");
        records.iter().try_for_each(fs::remove_file)?;
        self.files.require_space(bytes)
    }

    /// Checks the complete database and makes it durable. A database in memory is converted now, and so is a file
    /// that would not fit beside its conversion. Any other file is converted during the install.
    fn finish(&mut self, mark: &str, throttle: &JobThrottle) -> io::Result<()> {
        let convert = |runner: &ReceiveRunner, database| runner.installer.convert(database, mark, throttle);
        let converted = match mem::take(&mut self.buffer) {
            ReceiveBuffer::Empty => {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot is empty"));
            }
            ReceiveBuffer::Memory(database) => {
                self.check_fits_in_memory(&database, memory::measure())?;
                Some(convert(self, TransientDatabase::Memory(ShrinkingBuffer::new(database))))
            }
            ReceiveBuffer::File(file) => {
                self.finish_file(file, mark)?.map(|database| convert(self, database))
            }
            ReceiveBuffer::Converting(conversion) => {
                (self.state_bytes, self.outgrown) = (0, 0);
                Some(conversion.finish(mark))
            }
        };

        if converted.transpose()?.is_some() {
            // Without space for its WAL, the member could not start.
            self.files.require_space(SNAPSHOT_SPACE_BYTES / 2)?;
        }
        sync_directory(self.files.directory())?;
        sync_parent(self.files.directory())
    }

    /// Fsyncs the received database, and checks that it fits in memory. If the disk can hold both it and its
    /// converted form, this validates it and returns `None`. Otherwise it unlinks the file and returns it, to be
    /// converted now while its space is freed.
    fn finish_file(&mut self, file: BulkFile, mark: &str) -> io::Result<Option<TransientDatabase>> {
        sync_together(&[file])?;
        let file = File::options().read(true).write(true).open(self.files.database())?;
        let database = MappedFile::new(file.as_fd())?;
        self.check_fits_in_memory(&database, memory::measure())?;
        if self.files.missing_bytes()? <= self.files.reclaimable_bytes(&self.evidence) {
            return self.installer.check(&database, mark).map(|()| None);
        }
        // No startup may ever find a database with holes.
        fs::remove_file(self.files.database())?;
        Ok(Some(TransientDatabase::File(database, file)))
    }

    /// Rejects a database that is unreadable, or so large that every startup would be OOM-killed. A database that would
    /// only leave the member low on memory is accepted.
    fn check_fits_in_memory(&mut self, database: &[u8], memory: MemoryUse) -> io::Result<()> {
        let source = EtcdSource::from_database(database);
        let source = source.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
        // Measure against an empty member, because a startup would not load the old state.
        let before = MemoryUse { used: memory.used.min(EMPTY_MEMBER_BYTES), ..memory };
        self.state_bytes = source.memory_if_tight(database.len() as u64, before).unwrap_or(0);
        let excess = before.excess_with(self.state_bytes);
        self.outgrown = if excess.is_some() { memory.limit } else { 0 };
        excess.map_or(Ok(()), |after| Err(out_of_memory(&after.shortage_message("the state"))))
    }
}

fn out_of_memory(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::OutOfMemory, text)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::disk::{DataDirectory, MEMBER, ScratchDir};
    use etchd_sequencer::etcd::samples::{announced_database, long_database};

    /// Stores the database instead of converting it.
    impl SnapshotInstall for Mutex<Vec<u8>> {
        fn check(&self, _: &[u8], _: &str) -> io::Result<()> {
            Ok(())
        }

        fn convert(&self, database: TransientDatabase, _: &str, _: &JobThrottle) -> io::Result<()> {
            *self.lock().unwrap() = database.bytes().to_vec();
            Ok(())
        }

        /// Stores the parts and then the mark. Rejects a part of one byte.
        fn convert_arriving(
            &self,
            _: ArrivingDatabase,
            arrivals: Receiver<SnapshotArrival>,
            _: &JobThrottle,
        ) -> io::Result<()> {
            arrivals.iter().try_for_each(|arrival| {
                match arrival {
                    SnapshotArrival::Parts(parts) if parts[0].len() == 1 => {
                        return Err(io::ErrorKind::InvalidData.into());
                    }
                    SnapshotArrival::Parts(parts) => self.lock().unwrap().extend(parts.concat()),
                    SnapshotArrival::End(_) => self.lock().unwrap().extend(b"end"),
                }
                Ok(())
            })
        }

        fn discard(&self) {
            self.lock().unwrap().clear();
        }

        fn accept(&self, _: &str) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn install(&self, _: bool, _: &JobThrottle) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    fn incoming(converted: Arc<Mutex<Vec<u8>>>) -> (ScratchDir, ReceiveRunner) {
        let scratch = ScratchDir::new("received");
        fs::create_dir(scratch.0.join(MEMBER)).expect("makes a folder");
        let data = DataDirectory::at(&scratch.0.join(MEMBER), None, SyncPolicy::On);
        (scratch, ReceiveRunner::new(data.received().clone(), data.evidence(), converted))
    }

    fn receive(incoming: &mut ReceiveRunner, database: &[u8]) -> Result<(), FileError> {
        let add = |bytes: &[u8]| ReceiveJob::Add(bytes.chunks(70).map(Bytes::copy_from_slice).collect());
        let (head, rest) = database.split_at(700);
        let (begin, rest) = (
            ReceiveJob::Begin { follows_failure: false, may_free_evidence: false },
            ReceiveJob::Add(vec![rest.to_vec().into()]),
        );
        let jobs = [begin, add(head), rest, ReceiveJob::Finish(String::new())];
        jobs.into_iter().try_for_each(|job| incoming.run_job(job, &JobThrottle::default()))
    }

    #[test]
    fn a_state_beyond_the_memory_is_rejected() {
        let ((_scratch, mut incoming), database) = (incoming(Arc::default()), long_database(1));
        let mut check = |limit: usize, budget| {
            incoming
                .check_fits_in_memory(&database, MemoryUse::within(limit as u64, 0, budget))
                .map_err(|error| error.kind())
        };
        let rejected = Err(io::ErrorKind::OutOfMemory);
        assert_eq!((check(database.len() / 2, None), check(database.len() * 2, None)), (rejected, Ok(())));
        assert_eq!(
            (check(100, Some(0)), check(database.len() / 2, Some(0))),
            (rejected, Ok(())),
            "only the keys have to fit"
        );
    }

    #[test]
    fn after_a_state_beyond_the_memory_the_next_is_rejected_unseen_until_the_limit_rises() {
        let ((_scratch, mut incoming), limit) = (incoming(Arc::default()), memory::measure().limit);
        let mut begins = |outgrown, follows_failure| {
            incoming.outgrown = outgrown;
            incoming.begin(follows_failure).is_ok()
        };
        assert_eq!([begins(limit, true), begins(limit, false), begins(limit - 1, true)], [false, true, true]);
    }

    #[test]
    fn a_database_stays_in_memory_unless_it_is_longer_than_announced() {
        let (converted, mut database) = (Arc::new(Mutex::new(Vec::new())), long_database(1));
        let (_scratch, mut incoming) = incoming(converted.clone());
        receive(&mut incoming, &database).expect("it fits");
        assert!(*converted.lock().unwrap() == database && !incoming.files.database().exists());
        database.push(1);
        receive(&mut incoming, &database).expect("it fits");
        assert!(converted.lock().unwrap().is_empty(), "the earlier one was discarded");
        assert!(fs::read(incoming.files.database()).expect("it is there") == database);
    }

    #[test]
    fn an_announced_database_is_converted_while_it_arrives_and_discarded_if_that_fails() {
        let (converted, database) = (Arc::new(Mutex::new(Vec::new())), announced_database(100, -1));
        let (_scratch, mut incoming) = incoming(converted.clone());
        receive(&mut incoming, &database).expect("it fits");
        assert!(*converted.lock().unwrap() == [&database[..], b"end"].concat());

        assert!(receive(&mut incoming, &database[..701]).is_err());
        assert!(converted.lock().unwrap().is_empty() && !incoming.files.directory().exists());
    }

    #[test]
    fn an_unreadable_database_is_rejected_and_removed() {
        let (_scratch, mut incoming) = incoming(Arc::default());
        for database in [&long_database(1)[..20_000], &[7; 20_000]] {
            assert!(receive(&mut incoming, database).is_err() && !incoming.files.directory().exists());
        }
    }

    #[test]
    fn what_comes_is_kept_and_marked() {
        let ((scratch, mut incoming), mut database) = (incoming(Arc::default()), long_database(1));
        database.push(0);
        let received = incoming.files.clone();
        for _ in 0..2 {
            receive(&mut incoming, &database).expect("it fits");
            assert!(fs::read(received.database()).expect("it is there") == database);
            assert_eq!(received.mark().expect("can be looked for"), None);
        }
        received.set_mark("mine").expect("marks");
        assert_eq!(received.mark().expect("is there"), Some("mine".to_owned()));
        assert!(received.directory().starts_with(scratch.0.join(MEMBER)));
        received.unmark().expect("it is there");
        assert_eq!(received.mark().expect("can be looked for"), None);
        received.remove().expect("it is there");
        assert!(!received.directory().exists());
    }
}
