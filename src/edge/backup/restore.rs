//! `etchd-backup restore` writes the state at a point as a snapshot.

use std::io::{self, Write};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};

use crate::commands::CommandFailure;
use crate::reading::{OpenBackup, chain_name, point};
use etchd_backup_core::names::ChainId;
use etchd_backup_core::table::{ReplayTable, UNKNOWN_TTL};
use etchd_backup_core::users::StaleUsers;
use etchd_platform::disk::sync_parent;
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit};
use etchd_platform::os::clock::Clock;
use etchd_stdx::text::{quoted, wrapped};
use etchd_stdx::types::Revision;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::print;
use etchd_tool::units;

/// The default bump assumes that clients may have seen `UNSEEN_MIN` revisions beyond the backup's highest, plus
/// `UNSEEN_PER_MILLISECOND` for each millisecond since. The second term puts a later restore above an earlier one
/// that was never backed up.
const UNSEEN_MIN: u64 = 1_000_000_000;
const UNSEEN_PER_MILLISECOND: u64 = 1_000;

/// Runs `etchd-backup restore`: replays the chosen state, writes it as a snapshot with a bumped revision, and prints
/// the next steps. Fails if the file exists, or if users or roles changed after the base snapshot and
/// `--allow-stale-auth` is not set.
pub(crate) fn run(line: &CommandLine) -> Result<i32, CommandFailure> {
    let path = Path::new(
        *line.words().first().ok_or_else(|| "specify an output file, such as restored.db".to_owned())?,
    );
    let (point, allows_stale_auth) = (point(line)?, line.is_set("allow-stale-auth")?);
    let bump = line.text("bump-revision")?.map(|text| {
        text.parse::<u64>().map_err(|_| format!("--bump-revision {text:?} is not a non-negative integer"))
    });
    let bump = bump.transpose()?;
    let failed = |error: io::Error| CommandFailure::Work(format!("{path:?} can't be written: {error}"));
    if path.symlink_metadata().is_ok() {
        return Err(CommandFailure::Work(format!("{path:?} already exists and will not be overwritten")));
    }
    let mut backup = OpenBackup::of(line)?;
    let mut state = backup.state_at(point).map_err(CommandFailure::Work)?;
    let stale = state.stale_users(&backup.reader, &backup.catalogue, point);
    if let Some(stale) = stale.filter(|_| !allows_stale_auth) {
        return Err(CommandFailure::Work(stale_users_error(state.chain, stale)));
    }
    state.find_ttls(&backup.reader, &backup.catalogue);
    let revision = state.table.reached().revision;
    let bumped = revision.saturating_add_unsigned(bump.unwrap_or_else(|| default_bump(&backup, revision)));
    // Leave headroom for later writes.
    if bumped > Revision::MAX / 2 {
        return Err(CommandFailure::Work(
            "the revision bump is too large: set a smaller --bump-revision".to_owned(),
        ));
    }
    let bytes = write(&state.table, bumped, path).map_err(failed)?;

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
    if bumped > revision {
        text += &format!("bumped     to revision {bumped}, so that clients list again\n");
    }
    text += &format!(
        "users      as of {}, with authentication {}{}\n",
        backup.format_time(state.chain, state.base.time),
        if state.table.users().enabled { "on" } else { "off" },
        if stale.is_some() { "; later changes to them are missing" } else { "" }
    );
    text += "next       Stop all members and move their data aside. Then run one of these commands on each member, with \
        that member's settings. etcdutl snapshot restore takes the arguments of the second.\n";
    // With its old ID, the cluster would appear to have gone back to an earlier term, which Patroni rejects.
    let token = format!("restored-{:08x}", Clock.entropy_u64() as u32);
    Ok(print(&format!(
        "{}\n  etchd import {file} --config-file FILE \\\n    --initial-cluster-token {token}\n\n  \
         etchd import {file} --data-dir DIR --name NAME \\\n    --initial-cluster MEMBERS --initial-advertise-peer-urls URLS \\\n    \
         --initial-cluster-token {token}\n\n\
         last       Start the members. All must report the same hash:\n\n  etcdctl endpoint hashkv --cluster\n",
        wrapped(&text, 11)
    )))
}

/// The default of `--bump-revision`: enough to raise `revision` above every revision that a client may have seen.
fn default_bump(backup: &OpenBackup, revision: Revision) -> u64 {
    let since = Clock.unix_millis().saturating_sub(backup.highest.time);
    let unseen = since.saturating_mul(UNSEEN_PER_MILLISECOND).saturating_add(UNSEEN_MIN);
    backup.highest.revision.abs_diff(revision).saturating_add(unseen)
}

/// The error message for a state whose users or roles changed after its base snapshot. It suggests revisions that are
/// safe to restore.
fn stale_users_error(chain: ChainId, StaleUsers { before, next_base }: StaleUsers) -> String {
    let choice = |revision, what| format!("\n  --chain {} --revision {revision}   {what}", chain_name(chain));
    format!(
        "users or roles changed after the base snapshot of this state, so a deleted user, revoked permission or \
         old password could work again. Nothing was written. Add --allow-stale-auth to restore it anyway, or \
         choose a state whose users the backup has:{}{}",
        choice(before, "(the last one before the change)"),
        next_base.map(|base| choice(base.last, "(the next base snapshot)")).unwrap_or_default()
    )
}

/// Writes the snapshot at `revision` and its SHA-256, and returns the length without the checksum. The file is
/// renamed into place only once it is complete, and never replaces another.
fn write(table: &ReplayTable, revision: Revision, path: &Path) -> io::Result<u64> {
    let directory =
        path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(".".as_ref());
    let mut file = tempfile::Builder::new().prefix("restore-").suffix(".part").tempfile_in(directory)?;
    let (mut sum, mut done, mut progress) =
        (Context::new(&SHA256), 0, ProgressDisplay::on_terminal(ProgressUnit::Bytes));
    let written = table.write(revision, |part, total| {
        progress.update("saving the snapshot", done, total);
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
