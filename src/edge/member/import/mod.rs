//! `etchd import` creates an etchd data directory from an etcd data directory or a snapshot.
//!
//! Owns: the command's control flow and output.
//! Takes: arguments.
//! Gives: a data directory and an exit code.
//! Always true: the source is only read. The new directory is renamed into place only when all of it is durable.
//! Not here: etcd's formats (`sequencer::etcd`), and what a checkpoint is (`state::checkpoint`).
//!
//! The database and the WAL are combined as etcd would. A manifest commits the progress every 32 MiB, so a killed import
//! can resume. Entries in etcd's WAL that are newer than its database become the new member's WAL, and are applied at
//! its first startup. `steps` defines the order of all file operations, which the simulator also uses.

mod installer;
mod options;
mod prepare;
mod received;
mod source;
pub mod steps;
mod take_over;
mod target;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

use std::fmt;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub use self::installer::SnapshotInstaller;
use self::options::ImportRequest;
pub use self::prepare::prepare_data_dir;
pub(crate) use self::received::rehearse_install;
use self::source::OpenedSource;
pub(crate) use self::take_over::etcd_member_count;
pub use self::take_over::{StartFlags, etcd_cluster_version, rejection_by_peers};
pub(crate) use self::take_over::{has_v2_keys, rehearse_takeover};
use self::target::ImportOrigin;
use crate::start::StartError;
use etchd_platform::datadir::{DataDirLayout, PlaceholderKind, write_placeholder};
use etchd_platform::disk::{DiskError, advice_on, is_inside};
use etchd_platform::log;
use etchd_platform::os::system;
use etchd_sequencer::boot::Conflict;
use etchd_sequencer::etcd::import::{self, EtcdImport};
use etchd_sequencer::etcd::source::{EtcdSource, SourceError, check_snapshot};
use etchd_stdx::text::quoted;
use etchd_tool::command_line::CommandLine;

/// Runs the command, and returns 0 if the data directory was created, and 1 if not.
///
/// # Errors
/// The arguments are invalid.
pub fn run(line: &CommandLine) -> Result<i32, String> {
    log::set_up_early();
    let result = run_import(&options::parse(line)?);
    match &result {
        Ok(report) => _ = etchd_tool::output::print(&format!("{report}\n")),
        Err(ImportFailure { what, advice, .. }) if advice.is_empty() => eprintln!("etchd import: {what}"),
        Err(ImportFailure { what, advice, .. }) => eprintln!("etchd import: {what}\n{advice}"),
    }
    Ok(i32::from(result.is_err()))
}

/// Why nothing was imported.
pub(crate) struct ImportFailure {
    pub(crate) what: String,
    /// What the operator can do, as a sentence. It may be empty.
    advice: String,
    /// True if a snapshot from a peer is corrupt, which a repair can overcome.
    pub(crate) is_corrupt_snapshot: bool,
}

impl ImportFailure {
    fn new(what: impl fmt::Display, advice: &str) -> ImportFailure {
        ImportFailure { what: what.to_string(), advice: advice.to_owned(), is_corrupt_snapshot: false }
    }

    /// The failure for a corrupt snapshot from a peer, which self-repair can overcome.
    fn corrupt_snapshot(what: impl fmt::Display) -> ImportFailure {
        let advice = "Remove this member from the cluster, delete its data directory, and add it again.";
        ImportFailure { is_corrupt_snapshot: true, ..ImportFailure::new(what, advice) }
    }
}

impl From<Conflict> for ImportFailure {
    fn from(conflict: Conflict) -> ImportFailure {
        ImportFailure::new(&conflict, &format!("{}.", conflict.advice()))
    }
}

impl From<ImportFailure> for StartError {
    fn from(ImportFailure { what, advice, .. }: ImportFailure) -> StartError {
        StartError::Other { what, advice }
    }
}

/// Returns a `map_err` closure that turns an I/O error into "cannot `doing` `path`", with advice.
fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ImportFailure {
    let path = path.to_owned();
    move |error| ImportFailure::new(format!("cannot {doing} {}: {error}", path.display()), advice_on(&error))
}

/// Wraps a data directory error, without advice.
fn disk_failed(error: DiskError) -> ImportFailure {
    ImportFailure::new(error, "")
}

const CORRUPTION_ADVICE: &str = "Nothing was changed. Try another member's data directory, or a snapshot.";

/// Imports the source into an unused data directory, and returns the report. Fails if a target directory is inside
/// the source.
fn run_import(request: &ImportRequest) -> Result<String, ImportFailure> {
    // The request has the resolved WAL directory, not the flag.
    let layout =
        DataDirLayout { wal_dir: request.wal_dir.clone(), ..DataDirLayout::resolve(&request.data_dir, None) };
    let target = target::ImportTarget::prepare(&layout)?;
    let opened = source::open(&request.source, request.log.as_deref())?;
    for (flag, place) in [("--data-dir", Some(&request.data_dir)), ("--wal-dir", request.wal_dir.as_ref())] {
        if let Some(place) = place
            && is_inside(place, &request.source)
        {
            let what = format!("{} is inside {}", place.display(), request.source.display());
            return Err(ImportFailure::new(
                what,
                &format!("Choose another {flag}: the import never writes to the source."),
            ));
        }
    }
    let chown = chown_command(request);
    let report = import_to(&target, request, &opened)?;
    target.clear()?;
    write_placeholder(&request.data_dir, PlaceholderKind::Directory)
        .map_err(failed("write the placeholder member/snap/db in", &request.data_dir))?;
    if let Some(command) = chown {
        eprintln!(
            "the directory and the new files have different owners. If the server runs as the directory's owner, run: {command}"
        );
    }
    Ok(report)
}

/// The `chown` command that gives the new files to the owner of the enclosing directory, unless that is this user
/// or root.
fn chown_command(request: &ImportRequest) -> Option<String> {
    let owner =
        std::path::absolute(&request.data_dir).ok()?.ancestors().find_map(|path| path.metadata().ok())?;
    let own = Path::new("/proc/self").metadata().ok()?;
    let places = std::iter::once(&request.data_dir).chain(&request.wal_dir);
    let places: Vec<String> = places.map(|place| quoted(&place.to_string_lossy())).collect();
    (![0, own.uid()].contains(&owner.uid()))
        .then(|| format!("chown -R {}:{} {}", owner.uid(), owner.gid(), places.join(" ")))
}

/// Imports the opened source, and returns a description of what was done.
fn import_to(
    target: &target::ImportTarget,
    request: &ImportRequest,
    opened: &OpenedSource,
) -> Result<String, ImportFailure> {
    let import = begin_import(request, opened)?;
    let state = source::fingerprint(&request.source, import.transaction_id())?;
    let origin = ImportOrigin { path: &request.source, state: &state, bytes: opened.bytes() };
    target.fill(import, origin)
}

/// Reads everything in the source except its records, and writes nothing.
fn begin_import<'a>(
    request: &ImportRequest,
    opened: &'a OpenedSource,
) -> Result<EtcdImport<'a>, ImportFailure> {
    let failed =
        |error| ImportFailure::new(format!("{}: {error}", request.source.display()), CORRUPTION_ADVICE);
    let source = match opened {
        OpenedSource::Member(member) => EtcdSource::of_member(&member.files()).map_err(failed)?,
        OpenedSource::Database(file) if request.skips_hash_check => {
            EtcdSource::from_database(file).map_err(failed)?
        }
        OpenedSource::Database(file) => {
            let database = check_snapshot(file).map_err(|error| {
                let advice = match error {
                    SourceError::NoChecksum => {
                        "A database copied from member/snap/db has no checksum: use --skip-hash-check to import it."
                    }
                    _ => CORRUPTION_ADVICE,
                };
                ImportFailure::new(format!("{}: {error}", request.source.display()), advice)
            })?;
            EtcdSource::from_database(database).map_err(failed)?
        }
    };
    if let Some((segment, offset)) = source.torn {
        eprintln!(
            "{segment} ends in a partial record at byte {offset}: the rest was never acknowledged and is ignored"
        );
    }
    check_v2_keys(&source, request.drops_v2_keys)?;
    let import_as = request.import_as.clone();
    if let Some(end) = source.early_wal_end.filter(|_| import_as == import::ImportAs::ItselfAlone) {
        eprintln!(
            "etcd's WAL ends at entry {}, before its database: any writes after entry {} are lost",
            end.0, source.applied.1.0
        );
    }

    let options =
        import::ImportOptions { import_as, revision_bump: request.revision_bump, pages: system::PAGES };
    EtcdImport::new(source, options).map_err(rejected(&request.source))
}

/// Fails if the source has etcd v2 keys, unless `drops_v2_keys` allows losing them.
fn check_v2_keys(source: &EtcdSource<'_>, drops_v2_keys: bool) -> Result<(), ImportFailure> {
    if source.has_v2_keys && !drops_v2_keys {
        return Err(ImportFailure::new(
            "the etcd data has v2 keys or recent v2 writes, which etchd would drop; \
             --v2-deprecation=write-only-drop-data allows that",
            "Nothing was changed, so etcd can start here again. Move these keys and their clients to the v3 \
             API before you set that flag",
        ));
    }
    Ok(())
}

/// Returns a closure that adds the source's path and advice to an import error.
fn rejected(path: &Path) -> impl FnOnce(import::ImportError) -> ImportFailure {
    let path = path.to_owned();
    move |error| {
        let advice = match &error {
            import::ImportError::OtherMembers(_) => {
                "To replace a member of a running cluster, add a new member with `etcdctl member add`. To continue \
                 with only this member, stop the others and then use --force-new-cluster."
            }
            import::ImportError::OldCluster(_) => {
                "Nothing was changed. Upgrade all members of the cluster to etcd 3.5 or newer first: etcd 3.4 members \
                 would exit as soon as this member publishes its attributes."
            }
            import::ImportError::NewCluster(_) => {
                "Nothing was changed. Downgrade the cluster first, with `etcdctl downgrade enable`."
            }
            import::ImportError::Removed => {
                "Nothing was changed. Add a new member with `etcdctl member add`, and start it with an empty data directory."
            }
            import::ImportError::WalEndsEarly { .. } => {
                "Nothing was changed. If etcd has crashed, start it once beside its peers, and stop it when it has caught up. If the \
                 other members are lost, use --force-new-cluster."
            }
            import::ImportError::RevisionBump => "Choose a smaller --bump-revision.",
            import::ImportError::NoMember | import::ImportError::Record(_) => CORRUPTION_ADVICE,
        };
        ImportFailure::new(format!("{}: {error}", path.display()), advice)
    }
}
