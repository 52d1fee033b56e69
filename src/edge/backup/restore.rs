//! `etchd-backup restore` writes the state at a point as a snapshot.

use std::io::{self, Write};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};

use crate::commands::Failure;
use crate::reading::{Backup, point};
use etchd_backup_core::table::{Table, UNKNOWN_TTL};
use etchd_platform::disk::sync_parent;
use etchd_platform::log::progress::{Progress, Unit};
use etchd_platform::os::clock::Clock;
use etchd_stdx::text::wrapped;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::{print, quoted};
use etchd_tool::units;

/// Clients may have seen so many revisions beyond the highest one of the backup, and so many more for each
/// millisecond since. The second part puts a later restore above an earlier one that was never backed up.
const UNSEEN_MIN: u64 = 1_000_000_000;
const UNSEEN_PER_MILLISECOND: u64 = 1_000;

/// Runs the command.
pub(crate) fn run(line: &CommandLine) -> Result<i32, Failure> {
    let path = Path::new(
        *line.words().first().ok_or_else(|| "specify an output file, such as restored.db".to_owned())?,
    );
    let point = point(line)?;
    let failed = |error: io::Error| Failure::Work(format!("{path:?} can't be written: {error}"));
    if path.symlink_metadata().is_ok() {
        return Err(Failure::Work(format!("{path:?} already exists and will not be overwritten")));
    }
    let mut backup = Backup::of(line)?;
    let mut state = backup.state_at(point).map_err(Failure::Work)?;
    state.find_ttls(&backup.reader, &backup.catalogue);
    let bytes = write(&state.table, path).map_err(failed)?;

    let leases = state.table.leases();
    let mut text = backup.describe(&state, point);
    let file = quoted(&path.to_string_lossy());
    text += &format!(
        "saved      {file}: keys {}, leases {}, {}\n",
        state.table.key_count(),
        leases.len(),
        units::bytes(bytes as f64)
    );
    if let unknown @ 1.. = leases.iter().filter(|(_, ttl)| ttl.is_none()).count() {
        text += &format!(
            "note       the TTL of {unknown} of these leases is unknown and defaults to {UNKNOWN_TTL} \
             seconds\n"
        );
    }
    text += &format!(
        "users      as of {}, with authentication {}\n",
        backup.shown(state.chain, state.base.time),
        if state.table.has_authentication() { "on" } else { "off" }
    );
    text += "next       Stop all members and move their data aside. Then run this command on each member. \
        In a cluster, add the member's --name, --initial-cluster and --initial-advertise-peer-urls. \
        etcdutl snapshot restore takes the same arguments.\n";
    let (highest, now) = (backup.highest, Clock.unix_millis());
    let unseen =
        now.saturating_sub(highest.time).saturating_mul(UNSEEN_PER_MILLISECOND).saturating_add(UNSEEN_MIN);
    let bump = highest.revision.abs_diff(state.table.reached().revision).saturating_add(unseen);
    // With its old id, the cluster would seem to have gone back to an earlier term, which Patroni refuses.
    let token = format!("restored-{:08x}", Clock.entropy_u64() as u32);
    Ok(print(&format!(
        "{}\n  etchd import {file} --data-dir DIR \\\n    --bump-revision {bump} --mark-compacted \\\n    --initial-cluster-token {token}\n\n\
         last       Start the members. All must report the same hash:\n\n  etcdctl endpoint hashkv --cluster\n",
        wrapped(&text, 11)
    )))
}

/// Writes the snapshot, and returns its length. The file gets its name only when it is whole.
fn write(table: &Table, path: &Path) -> io::Result<u64> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(".".as_ref());
    let mut file = tempfile::Builder::new().prefix("restore-").suffix(".part").tempfile_in(folder)?;
    let (mut sum, mut done, mut progress) = (Context::new(&SHA256), 0, Progress::on_terminal(Unit::Bytes));
    let written = table.write(|part, total| {
        progress.note("saving the snapshot", done, total);
        done += part.len() as u64;
        sum.update(part);
        file.write_all(part)
    });
    progress.end();
    written?;
    file.write_all(sum.finish().as_ref())?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    sync_parent(path).map(|()| done)
}
