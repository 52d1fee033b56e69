//! Changes the state of a stopped member outside of Raft.

use std::error::Error;

use super::{RecoveredData, RecoveryDirectory, make_segment};
use etchd_consensus::raft::PersistTicket;
use etchd_consensus::wal::WalWriter;
use etchd_platform::disk::{DataDirectory, DiskError, JobThrottle};
use etchd_state::apply::Applier;
use etchd_state::apply::replay::replay;
use etchd_state::checkpoint::{Checkpointer, RestoredState, StateSnapshot};
use etchd_store::files::FileJob;

/// Applies the whole WAL, lets `edit` change the result, and makes that the member's checkpoint. After a
/// crash the member has either its old state or the new one.
///
/// No Raft entry describes the change, so all earlier entries are dropped: a member that joins later has to
/// get a snapshot.
///
/// # Errors
/// A file operation failed, or an entry cannot be applied.
pub fn replace_state(
    data: &DataDirectory,
    log: RecoveredData,
    lease_ttl_min: i64,
    edit: impl FnOnce(&mut Applier),
) -> Result<(), Box<dyn Error>> {
    let RecoveredData { identity, mut writer, restored, start, .. } = log;
    let RestoredState { store, replicated, applied, mut checkpointer, .. } = restored;
    let mut state = Applier::new(store, replicated, lease_ttl_min);
    for entry in start.iter().flat_map(|start| &start.entries).filter(|entry| entry.index > applied.1) {
        replay(&mut state, entry, None).map_err(|error| error.to_string())?;
    }
    edit(&mut state);

    let last = writer.persisted();
    let segment = begin_segment(data, &mut writer)?;
    let (applied, log) = ((last.term, last.index), writer.start_after(last.index));
    assert_eq!(log.before, applied, "the new segment has no entries");
    // An interrupted checkpoint may have left files to remove.
    run_jobs(data, &mut checkpointer)?;
    let (kv, replicated) = (state.store_mut().seal_for_checkpoint(), state.replicated());
    checkpointer.begin(StateSnapshot { identity, applied, kv, replicated, log });
    run_jobs(data, &mut checkpointer)?;

    // Remove the old segments, or a salvage would rebuild the old state from them if the manifest is ever lost.
    for (number, _) in data.segments()?.into_iter().filter(|(number, _)| *number < segment) {
        let failed = |error| format!("cannot remove {}: {error}", data.log().segment_path(number).display());
        data.log().remove_segment(number).map_err(|error| failed(std::io::Error::from(error)))?;
    }
    Ok(())
}

/// Continues the WAL in a new segment, and returns its number.
fn begin_segment(data: &DataDirectory, writer: &mut WalWriter) -> Result<u64, DiskError> {
    writer.end_segment();
    // An empty batch makes the writer begin the segment.
    writer.append(PersistTicket(1), None, Vec::new());
    let (mut batch, mut segment) = (Vec::new(), 0);
    loop {
        if let Some(write) = writer.poll_write(&mut batch) {
            data.write_synced(write.segment, write.offset, &batch)?;
            writer.handle_written(write.token, write.bytes).expect("the whole batch was written");
            segment = write.segment;
        } else if writer.has_pending() {
            let need = writer.poll_segment().expect("a pending batch waits only for its segment");
            make_segment(data, need.number, need.bytes, need.recycled)?;
            writer.handle_segment_ready(need.number);
        } else {
            return Ok(segment);
        }
    }
}

/// Runs the checkpointer's file jobs synchronously, until none is left.
fn run_jobs(data: &DataDirectory, checkpointer: &mut Checkpointer) -> Result<(), DiskError> {
    let files = data.files();
    while let Some(job) = checkpointer.poll_job(true) {
        let result = match job {
            FileJob::Write { files: batch, .. } => files.write(batch, &JobThrottle::default()).map(drop),
            FileJob::Rename { source, target } => files.rename(source, target),
            FileJob::SyncNames => files.sync_names(),
            FileJob::Remove { name, .. } => files.remove(name),
            _ => unreachable!("a checkpoint has no other jobs"),
        };
        let (action, path) = ("write a checkpoint in", files.path().to_owned());
        result.map_err(|error| DiskError::Failed { action, path, error: error.into() })?;
        let _ = checkpointer.handle_done(Ok(()));
    }
    Ok(())
}
