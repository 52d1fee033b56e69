//! Exports a data directory as a snapshot in etcd's format.

use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};

use super::database::MeasuredDatabase;
use super::{OfflineDataDir, OfflineState, RecoverySafeguards, read, with_progress};
use etchd_consensus::cluster::survivors::has_all_writes;
use etchd_member::recovery::OnProgress;
use etchd_platform::datadir::DataDirLayout;
use etchd_platform::disk::sync_parent;
use etchd_sequencer::boot::Salvage;
use etchd_sequencer::node::View;

/// The maximum number of losses listed individually.
const LISTED_MAX: usize = 100;

/// The result of an export.
pub struct ExportResult {
    /// A description, with a line for each loss.
    pub report: String,
    /// True if no data was lost.
    pub is_whole: bool,
}

/// Saves the data in `directory` as the snapshot `file`, which must not exist. `log` is the WAL directory, if it
/// is separate.
///
/// # Errors
/// Why nothing was saved.
pub fn export(
    directory: &Path,
    log: Option<&Path>,
    file: &Path,
    safeguards: &RecoverySafeguards,
) -> Result<ExportResult, String> {
    // Fail before reading the data, which can be slow.
    if fs::symlink_metadata(file).is_ok() {
        return Err(already_exists_error(file));
    }
    let offline = OfflineDataDir::lock(DataDirLayout::resolve(directory, log))?;
    let conflicts = offline.check_for_salvage()?;

    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let place =
        parent.canonicalize().map_err(|error| format!("{} can't be used: {error}", parent.display()))?;
    let own = [directory.to_owned(), offline.data.log().path().to_owned()];
    if own.iter().filter_map(|own| own.canonicalize().ok()).any(|own| place.starts_with(own)) {
        return Err(format!(
            "{} is inside the data or WAL directory, which this command never modifies: save it elsewhere",
            file.display()
        ));
    }

    let mut contents = read(&offline.data)?;
    let (harmless, harmful): (Vec<_>, Vec<_>) =
        conflicts.iter().partition(|conflict| conflict.salvage() == Salvage::Whole);
    contents
        .lost
        .extend(harmful.iter().map(|conflict| format!("possibly the newest writes, because {conflict}")));

    let (state, own) = (&mut contents.state, contents.identity.map(|identity| identity.member_id));
    let has_others = !has_all_writes(state.members(), |member| Some(member.id) == own);
    let may_lag = has_others || contents.is_outdated_copy;
    let may_lack_writes = may_lag || !contents.lost.is_empty();
    let is_auth_uncertain =
        contents.is_auth_uncertain || (may_lag || !harmful.is_empty()) && state.auth().has_users();
    let plan = safeguards.plan(state.store().revision(), state.auth(), may_lack_writes, is_auth_uncertain);
    let newer = if has_others { "the other members may have" } else { "the original of this copy has" };
    let mut notes = Vec::from_iter(may_lag.then(|| format!("{newer} newer writes")));
    notes.extend(harmless.iter().map(ToString::to_string));
    let plan = plan.map_err(|error| format!("{error}\n{}", format_report(&contents, &notes).trim_end()))?;
    plan.apply(&mut contents.state);
    notes.extend(plan.notes);

    let view = View::of_stopped_member(&mut contents.state, contents.last);
    let bytes = write(&view, file).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => already_exists_error(file),
        _ => format!("{} can't be written: {error}", file.display()),
    })?;
    let saved = format!(
        "{}: keys {}, revision {}, leases {}, users {}, bytes {bytes}",
        file.display(),
        // The empty key only marks a revision bump.
        view.kv.live_keys() - u64::from(contents.state.store().live(b"").is_some()),
        view.kv.revision(),
        view.leases.len(),
        view.auth.users().count()
    );
    let report = format!("{}{:<12} {saved}\n", format_report(&contents, &notes), "saved");
    Ok(ExportResult { report, is_whole: contents.lost.is_empty() })
}

fn already_exists_error(file: &Path) -> String {
    format!("{} already exists and will not be overwritten", file.display())
}

/// Formats the export report: one line for each repair, loss and note, up to `LISTED_MAX` of each kind.
fn format_report(contents: &OfflineState, notes: &[String]) -> String {
    let mut report = String::new();
    let mut list = |what: &str, texts: &[String]| {
        for text in texts.iter().take(LISTED_MAX) {
            writeln!(report, "{what:<12} {text}").expect("a string takes everything");
        }
        if let Some(more) = texts.len().checked_sub(LISTED_MAX).filter(|more| *more > 0) {
            writeln!(report, "{what:<12} {more} more of this kind").expect("a string takes everything");
        }
    };
    list("put right", &contents.repaired);
    list("lost", &contents.lost);
    let voters = contents.state.members().iter().filter(|member| !member.is_learner).count();
    // With a single voter, every entry in the WAL is committed.
    if voters > 1 && contents.committed < contents.last.1 {
        let text = format!(
            "WAL entries {} to {} are in the snapshot, but this member does not know whether the cluster \
             committed them",
            contents.committed.next().0,
            contents.last.1.0
        );
        list("note", &[text]);
    }
    list("note", notes);
    report
}

/// Writes the snapshot to a temporary file, renames it when complete, and returns its length in bytes.
fn write(view: &View, path: &Path) -> io::Result<u64> {
    let mut part = path.as_os_str().to_owned();
    part.push(format!(".{}.part", std::process::id()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part)?;
    let written =
        with_progress(|on_progress| write_with_checksum(view, &mut file, on_progress)).and_then(|bytes| {
            file.sync_all()?;
            if fs::symlink_metadata(path).is_ok() {
                return Err(ErrorKind::AlreadyExists.into());
            }
            fs::rename(&part, path)?;
            sync_parent(path)?;
            Ok(bytes)
        });
    if written.is_err() {
        // Only the first error is reported.
        drop(fs::remove_file(part));
    }
    written
}

/// Writes the database and its SHA-256 checksum, and returns their total length.
fn write_with_checksum(view: &View, file: &mut File, on_progress: OnProgress<'_>) -> io::Result<u64> {
    let (mut database, mut sum) = (MeasuredDatabase::measure(view), Context::new(&SHA256));
    database.write(file, |part| sum.update(part), on_progress)?;
    let sum = sum.finish();
    file.write_all(sum.as_ref())?;
    Ok(database.bytes + sum.as_ref().len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rescue::salvage::empty_applier;
    use etchd_platform::disk::ScratchDir;

    #[test]
    fn the_progress_ends_with_the_last_byte_before_the_checksum() {
        let scratch = ScratchDir::new("export-progress");
        let mut file = File::create(scratch.0.join("saved.db")).expect("the folder is there");
        let (view, mut notes) =
            (View::of_stopped_member(&mut empty_applier(), Default::default()), Vec::new());
        let bytes = write_with_checksum(&view, &mut file, &mut |_, done, total| notes.push((done, total)))
            .expect("it has room");
        let total = bytes - SHA256.output_len() as u64;
        assert_eq!(notes.last(), Some(&(total, total)));
        assert!(notes.iter().all(|note| note.1 == total), "{notes:?}");
    }
}
