//! Threads for file I/O that is too slow for a turn of the event loop.
//!
//! Owns: the threads, a bounded queue to them, and a bounded queue back.
//! Takes: jobs.
//! Gives: their results; the threads wake the loop for each one.
//! Always true: each job has one result. The threads end with their [`FileThreads`].
//! Not here: appends to the WAL, and the purpose of the jobs (`store::files`).

use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use super::directory::DataDirectory;
use super::error::{advice_on, classify_file_error, is_unreadable};
use super::held::HeldDirectory;
use super::incoming::ReceiveRunner;
use super::notes::NoteKind;
use super::stamps::FileStamps;
use super::throttle::{JobThrottle, WalPacer};
use super::verify::verify;
use crate::io::{FileError, Waker};
use crate::os::clock::Clock;
use etchd_stdx::limits::files::{JOBS_MAX, RESERVE_BYTES, THREADS};
use etchd_store::files::{FileJob, JobToken, ReceiveJob, StoredFile};

/// A job's token, its result, and the durations of its durable writes to a checkpoint.
type JobDone = (JobToken, Result<(), FileError>, Vec<Duration>);

/// How often an idle thread checks that the data directory is still in place.
const IDLE_CHECK: Duration = Duration::from_secs(1);

/// The handle of the threads.
pub(crate) struct FileThreads {
    /// `None` during shutdown, which makes the threads exit.
    jobs: Option<SyncSender<(JobToken, FileJob, JobThrottle)>>,
    /// `None` during shutdown, so that no thread blocks on this queue.
    results: Option<Receiver<JobDone>>,
    threads: Vec<JoinHandle<()>>,
    pub(super) pacer: WalPacer,
    pub(super) stamps: Arc<FileStamps>,
}

impl FileThreads {
    /// Starts the threads. They wake the loop after each result.
    pub(crate) fn start(data: &DataDirectory, waker: &Waker) -> io::Result<FileThreads> {
        let (jobs, job_receiver) = sync_channel(JOBS_MAX);
        // This queue has space for the results of all jobs that can be queued or in progress, so no thread
        // waits for the loop.
        let (response, results) = sync_channel(JOBS_MAX + THREADS);
        let job_receiver = Arc::new(Mutex::new(job_receiver));
        let incoming = Arc::new(Mutex::new(data.receive_runner()));
        let stamps = Arc::new(FileStamps::new(data));

        let mut threads = Vec::with_capacity(THREADS);
        for _ in 0..THREADS {
            let (job_receiver, response, waker) =
                (Arc::clone(&job_receiver), response.clone(), waker.clone());
            let (data, incoming, stamps) = (data.share(), Arc::clone(&incoming), Arc::clone(&stamps));
            let work = move || {
                // The thread that holds the lock waits for the next job, and the others wait for the lock.
                let next = || {
                    let jobs = job_receiver.lock().unwrap_or_else(PoisonError::into_inner);
                    loop {
                        match jobs.recv_timeout(IDLE_CHECK) {
                            // A member without writes has no jobs, so this one fails in their place.
                            Err(RecvTimeoutError::Timeout) if check_in_place(&data).is_err() => {
                                let job = FileJob::Find { files: BTreeMap::new() };
                                return Some((JobToken::Unrequested, job, JobThrottle::default()));
                            }
                            Err(RecvTimeoutError::Timeout) => {}
                            received => return received.ok(),
                        }
                    }
                };

                while let Some((token, job, throttle)) = next() {
                    let (mut writes, changed) = (Vec::new(), files_changed_by(&job));
                    let result = run_job(job, &throttle, &data, &stamps, &incoming, &mut writes);
                    match changed {
                        Some(files) => files.into_iter().for_each(|file| stamps.record(file)),
                        None => stamps.record_all(),
                    }

                    if response.send((token, result, writes)).is_err() {
                        return;
                    }
                    waker.wake();
                }
            };
            threads.push(Builder::new().name("etchd-files".into()).spawn(work)?);
        }
        Ok(FileThreads {
            jobs: Some(jobs),
            results: Some(results),
            threads,
            pacer: WalPacer::default(),
            stamps,
        })
    }

    /// Queues a job.
    pub(super) fn submit(&self, token: JobToken, job: FileJob) {
        let throttle = self.pacer.throttle(job.urgent_after());
        let jobs = self.jobs.as_ref().expect("told to end in drop only");
        jobs.try_send((token, job, throttle)).expect("the loop has few jobs at a time, and the threads live");
    }

    /// The token, the result and the checkpoint write durations of a finished job, or `None` if none is ready.
    pub(crate) fn try_next_result(&self) -> Option<JobDone> {
        self.results.as_ref()?.try_recv().ok()
    }
}

impl Drop for FileThreads {
    fn drop(&mut self) {
        self.jobs = None;
        self.results = None;
        self.pacer.cancel();
        for thread in self.threads.drain(..) {
            let ended = thread.join();
            if !std::thread::panicking() {
                ended.expect("a thread for file work does not panic");
            }
        }
    }
}

/// Fails if the data directory was deleted or replaced.
fn check_in_place(data: &DataDirectory) -> Result<(), FileError> {
    let Some(file) = data.replaced_file() else { return Ok(()) };
    Err(FileError::Failed(io::Error::other(format!("{} was deleted or replaced", file.display()))))
}

/// Runs a job, and puts the durations of its durable checkpoint writes into `writes`. If the disk is nearly full, a job
/// that needs space first deletes the corrupt files preserved by earlier repairs.
fn run_job(
    job: FileJob,
    throttle: &JobThrottle,
    data: &DataDirectory,
    stamps: &FileStamps,
    incoming: &Mutex<Option<ReceiveRunner>>,
    writes: &mut Vec<Duration>,
) -> Result<(), FileError> {
    check_in_place(data)?;

    let (log, files) = (data.log(), data.files());
    if let FileJob::MakeLogSegment { .. } | FileJob::MakeReserve { .. } | FileJob::Write { .. } = job {
        [&log.directory, &files.directory]
            .into_iter()
            .try_for_each(HeldDirectory::recreate)
            .map_err(classify_file_error)?;
    }

    match &job {
        FileJob::MakeLogSegment { bytes, recycled: None, leaves, .. } => {
            data.evidence().make_space(log.path(), bytes + leaves);
        }
        FileJob::MakeReserve { .. } | FileJob::Write { .. } => {
            data.evidence().make_space(files.path(), RESERVE_BYTES);
        }
        _ => {}
    }
    match job {
        FileJob::MakeLogSegment { number, recycled: Some(old), .. } if stamps.is_usable(old) => {
            log.recycle_segment(old, number)
        }
        FileJob::MakeLogSegment { number, bytes, recycled, leaves, .. } => {
            recycled.into_iter().try_for_each(|lost| log.remove_segment(lost))?;
            files.check_space_if_same_device(log.path(), bytes + leaves)?;
            log.create_segment_throttled(number, bytes, throttle)
        }
        FileJob::RemoveLogSegment { number } => log.remove_segment(number),
        FileJob::WriteEndMark { mark, is_last } => {
            // A full disk is reported elsewhere.
            if let Err(FileError::Failed(error)) =
                data.write_end_mark(&mark, is_last).map_err(classify_file_error)
            {
                tracing::warn!(directory = %log.path().display(), %error, "failed to record where the WAL ends");
            }
            Ok(())
        }
        FileJob::MakeReserve { bytes } => files.make_reserve(bytes),
        FileJob::FreeReserve => files.free_reserve(),
        FileJob::Check { file, bytes } => check_file(data, file, bytes, throttle),
        FileJob::Find { files } => {
            let lost = stamps.find_lost(files, throttle);
            if lost.is_empty() { Ok(()) } else { Err(FileError::Missing(lost)) }
        }
        FileJob::KeepEvidence { file, reason } => {
            if let Err(error) = data.evidence().preserve_corrupt_file(file, &reason) {
                tracing::warn!(%file, %error, "failed to keep a corrupt file");
            }
            Ok(())
        }
        FileJob::WriteRepairMarker(content) => {
            data.evidence().write_marker(content.as_deref()).map_err(classify_file_error)
        }
        FileJob::Write { files: batch, .. } => files.write(batch, throttle).map(|times| *writes = times),
        FileJob::Map { name, image } => files.map(name, &image),
        FileJob::Rename { source, target } => files.rename(source, target),
        FileJob::SyncNames => {
            let begun = Clock.now();
            let synced = files.sync_names();
            writes.push(Clock.now().since(begun));
            synced
        }
        FileJob::Remove { name, .. } => files.remove_throttled(name, throttle),
        FileJob::Receive(job) => {
            let mut incoming = incoming.lock().unwrap_or_else(PoisonError::into_inner);
            incoming
                .as_mut()
                .ok_or(FileError::Failed(io::ErrorKind::Unsupported.into()))?
                .run_job(job, throttle)
        }
        FileJob::WriteVerdict(text) => data.note(NoteKind::Verdict).write(&text).map_err(classify_file_error),
    }
}

/// Verifies a file, and fails if it is missing or corrupt. `bytes` is a checkpoint file's size if it is known, or a WAL
/// segment's durable length.
fn check_file(
    data: &DataDirectory,
    file: StoredFile,
    bytes: Option<u64>,
    throttle: &JobThrottle,
) -> Result<(), FileError> {
    let Err(error) = verify(data, file, bytes, throttle) else { return Ok(()) };
    match error.kind() {
        io::ErrorKind::NotFound => Err(FileError::Missing([file].into())),
        io::ErrorKind::UnexpectedEof => Err(FileError::Corrupt("it is truncated".to_owned())),
        kind if kind == io::ErrorKind::InvalidData || is_unreadable(&error) => {
            Err(FileError::Corrupt(error.to_string()))
        }
        // A lack of descriptors, memory or permission says nothing about the file.
        _ => {
            tracing::warn!(%file, %error, what_to_do = advice_on(&error), "cannot verify a file; the next pass tries again");
            Ok(())
        }
    }
}

/// The files that a job creates, renames or removes. `None` if it replaces them all.
fn files_changed_by(job: &FileJob) -> Option<Vec<StoredFile>> {
    Some(match job {
        FileJob::MakeLogSegment { number, recycled, .. } => {
            recycled.iter().chain([number]).copied().map(StoredFile::Wal).collect()
        }
        FileJob::RemoveLogSegment { number } => vec![StoredFile::Wal(*number)],
        FileJob::Write { files, .. } => files.iter().map(|(name, _)| StoredFile::Checkpoint(*name)).collect(),
        FileJob::Rename { source, target } => [*source, *target].map(StoredFile::Checkpoint).into(),
        FileJob::Remove { name, .. } => vec![StoredFile::Checkpoint(*name)],
        FileJob::Receive(ReceiveJob::Accept(_) | ReceiveJob::Install { .. }) => return None,
        _ => Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::ScratchDir;

    #[test]
    fn a_file_that_cannot_be_opened_for_now_is_not_a_failure() {
        let scratch = ScratchDir::new("scrub");
        let data = scratch.open();
        let check = || check_file(&data, StoredFile::Wal(1), Some(4_096), &JobThrottle::default());
        assert!(matches!(check(), Err(FileError::Missing(_))));

        // Unlike EACCES, this error also hits root.
        let path = data.log().segment_path(1);
        std::os::unix::fs::symlink(&path, &path).expect("links to itself");
        assert!(check().is_ok());
    }
}
