//! The reasons why no server may start in a data directory, each with its message and advice.

use std::fmt;
use std::path::PathBuf;

use super::survey::{DataDirPaths, Unreadable, WalLocation};
use etchd_stdx::text::quoted_bytes;

/// What to do about corrupt data.
pub const CORRUPTION_ADVICE: &str = "keep a copy of the data directory, and check the disk. If the other members have a \
    quorum, run `etchd member replace`. If only a minority is intact, run `etchd recover` on its data. Otherwise, restore \
    a backup, or export the readable data with `etchd inspect DIR --export FILE`";

/// Why a data directory needs its operator. It is found before anything is changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// A rollback of this data directory was interrupted after it had retired etchd's data.
    UnfinishedRollback(PathBuf),
    /// Something that decides the state cannot be read.
    Unreadable(Unreadable),
    /// RKE2 or k3s manages this data directory. RKE2 opens `member/snap/db` itself whenever it starts.
    Rke2(PathBuf),
    /// This `member` directory has the copy that `--mirror-wal` writes, but no WAL of its own.
    OnlyMirror(PathBuf),
    /// The placeholder shows that etchd has run, but its data is gone.
    OwnMissing {
        /// `member`.
        member: PathBuf,
        /// etchd's directory.
        own: PathBuf,
    },
    /// etcd's database is a symlink or a mount point, which no placeholder could replace for good.
    LinkedDatabase(PathBuf),
    /// Both `--wal-dir` and `member/wal` have a WAL of etcd.
    TwoEtcdWals([PathBuf; 2]),
    /// An import into this directory is not complete.
    UnfinishedImport(PathBuf),
    /// There is a WAL, but none of the data that it belongs to.
    WalWithoutData {
        /// The WAL directory.
        wal: PathBuf,
        /// `member`.
        member: PathBuf,
    },
    /// There is both etchd's data and etcd's.
    EtcdBesideOwn {
        /// The directory.
        paths: Box<DataDirPaths>,
        /// etcd's files.
        files: Vec<PathBuf>,
        /// False after an archive was unpacked over the placeholder, which leaves no database.
        has_database: bool,
    },
    /// The separate WAL directory comes from an older copy than the rest.
    OlderWal {
        /// `member`.
        member: PathBuf,
        /// The file with the older generation.
        proof: PathBuf,
    },
    /// An older copy was unpacked over newer data.
    OlderCopy {
        /// `member`.
        member: PathBuf,
        /// A file that remains of the newer data.
        proof: PathBuf,
    },
    /// A copy was unpacked over another one that had run, and whose files partly remain.
    TwoHistories {
        /// `member`.
        member: PathBuf,
        /// A file that remains of the other copy.
        proof: PathBuf,
    },
    /// A copy has left these WAL files of a release up to 0.7.0 beside a WAL with the current names, and may be the newer one.
    TwoWals(Vec<PathBuf>),
    /// `member/snap/db` was deleted, but etchd's data was not.
    PlaceholderDeleted(Box<DataDirPaths>),
    /// `etchd` and `member/etchd` in this data directory differ, and it is unknown which is current.
    TwoStates(PathBuf),
    /// This `--wal-dir` has a WAL that predates the imported data.
    ForeignWal(PathBuf),
    /// The last start had a separate WAL directory, and the default one has an earlier WAL.
    LeftoverWal {
        /// The default WAL directory.
        wal: PathBuf,
        /// Where the WAL was at the last start.
        recorded: PathBuf,
    },
    /// The WAL is not where the flags say.
    WalMissing {
        /// The directory.
        paths: Box<DataDirPaths>,
        /// Where the WAL was at the last start.
        recorded: WalLocation,
    },
    /// A configuration file without `data-dir` overrides the flag or variable that leads to the data.
    HiddenData {
        /// The directory with the data.
        ignored: PathBuf,
        /// The default directory, which has none.
        effective: PathBuf,
    },
}

/// What an export can save from a directory with a [`Conflict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Salvage {
    /// Nothing: there is no data of etchd, it is unknown which files are its own, or a flag is missing.
    Impossible,
    /// The files that are there, which may lack acknowledged writes.
    MayLackWrites,
    /// Everything.
    Whole,
}

impl Conflict {
    /// What an export can save.
    pub fn salvage(&self) -> Salvage {
        match self {
            Conflict::PlaceholderDeleted(_) => Salvage::Whole,
            Conflict::WalMissing { paths, recorded } if lacks_wal_flag(paths, recorded) => {
                Salvage::Impossible
            }
            Conflict::Unreadable(_)
            | Conflict::OnlyMirror(_)
            | Conflict::EtcdBesideOwn { .. }
            | Conflict::OlderWal { .. }
            | Conflict::OlderCopy { .. }
            | Conflict::WalMissing { .. } => Salvage::MayLackWrites,
            Conflict::UnfinishedRollback(_)
            | Conflict::Rke2(_)
            | Conflict::OwnMissing { .. }
            | Conflict::LinkedDatabase(_)
            | Conflict::TwoEtcdWals(_)
            | Conflict::UnfinishedImport(_)
            | Conflict::WalWithoutData { .. }
            | Conflict::TwoStates(_)
            | Conflict::TwoHistories { .. }
            | Conflict::TwoWals(_)
            | Conflict::LeftoverWal { .. }
            | Conflict::HiddenData { .. }
            | Conflict::ForeignWal(_) => Salvage::Impossible,
        }
    }

    /// What the operator can do, as sentences without the last full stop.
    pub fn advice(&self) -> String {
        let advice = match self {
            Conflict::UnfinishedRollback(_) => {
                "Finish the rollback. After that, either etcd or etchd can start here"
            }
            Conflict::Unreadable(unreadable) => unreadable.advice.unwrap_or("Check the disk"),
            Conflict::Rke2(_) => {
                "Switch back to etcd. To use etchd, run it as an external datastore with --datastore-endpoint"
            }
            Conflict::OnlyMirror(_) => {
                "Specify the previous --wal-dir. To start without data, remove the member directory"
            }
            Conflict::OwnMissing { .. } => {
                "A copy of the member directory made under an earlier release contains no data, because those releases \
                 keep it in the etchd directory next to member. If the cluster has other members, replace this member. \
                 Otherwise, restore a backup. To start without data, remove the member directory"
            }
            Conflict::LinkedDatabase(_) => {
                "etcd can start here again. Link or mount the whole directory member/snap instead"
            }
            Conflict::TwoEtcdWals(_) => {
                "etcd can start here again. Move the outdated .wal files elsewhere: those in member/wal if etcd has been \
                 running with this --wal-dir, and the others after a restore"
            }
            Conflict::UnfinishedImport(_) => {
                "Run `etchd import` again to resume it, or remove unfinished-import from that directory to start an empty \
                 cluster"
            }
            Conflict::WalWithoutData { .. } => {
                "Check --data-dir, and that its volume is mounted. To start without data, move the WAL files elsewhere"
            }
            Conflict::EtcdBesideOwn { paths, files, has_database } => {
                &choice_of_server(paths, files, *has_database)
            }
            Conflict::OlderWal { .. } => {
                "Restore both directories from the same copy. If the cluster has other members, replace this member \
                 instead. If you have moved the current WAL files there, delete that file"
            }
            Conflict::OlderCopy { .. } | Conflict::TwoHistories { .. } | Conflict::TwoWals(_) => {
                "Move the member directory and the files in a separate --wal-dir elsewhere, and unpack the copy again. If \
                 the cluster has other members, replace this member instead"
            }
            Conflict::PlaceholderDeleted(paths) => &format!(
                "To start without data, delete all of {}, and the files in a separate --wal-dir. To keep the data, run \
                 `mkdir -p {}` as the server's user",
                paths.member.display(),
                quoted_bytes(paths.database.as_os_str().as_encoded_bytes())
            ),
            Conflict::TwoStates(_) => "Move the copy that you do not want elsewhere",
            Conflict::HiddenData { .. } => {
                "Set data-dir in the configuration file: to that directory to keep the data, or to another one to start without it"
            }
            Conflict::ForeignWal(_) => "Move the old files out of the --wal-dir",
            Conflict::LeftoverWal { .. } => {
                "Specify the previous --wal-dir. To do without it, replace all files in the default directory with all of its files"
            }
            // The recorded path is not used instead: in a copy, it leads to the WAL of the original or of another member.
            Conflict::WalMissing { paths, recorded } if lacks_wal_flag(paths, recorded) => {
                "To use this data, add --wal-dir: specify the previous --wal-dir or, if this directory is a copy, a copy of \
                 that one. To start without data, choose another --data-dir"
            }
            Conflict::WalMissing { .. } => &format!(
                "First mount the missing volume, or specify the previous --wal-dir. If the WAL is lost, {CORRUPTION_ADVICE}. To \
                 start without data, choose another --data-dir"
            ),
        };
        format!("Nothing was changed. {advice}")
    }
}

/// True if the last start had a separate WAL directory, and this command names none.
fn lacks_wal_flag(paths: &DataDirPaths, recorded: &WalLocation) -> bool {
    !recorded.is_default && !paths.has_separate_wal
}

/// The advice for [`Conflict::EtcdBesideOwn`].
fn choice_of_server(paths: &DataDirPaths, files: &[PathBuf], has_database: bool) -> String {
    let for_etcd = if has_database {
        format!("move {} elsewhere", paths.own.display())
    } else {
        format!("move {} elsewhere, and restore its files again", paths.member.display())
    };
    let files: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();

    format!(
        "Only one of them can be kept, so choose the server that accepted writes last. If that was etcd, {for_etcd}. If it \
         was etchd, move these files elsewhere: {}. A snapshot must be restored with `etchd import`, not copied to snap/db",
        files.join(", ")
    )
}

impl fmt::Display for Conflict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |path: &PathBuf| path.display().to_string();
        formatter.write_str(&match self {
            Conflict::UnfinishedRollback(data_dir) => {
                format!("a rollback of {data_dir:?} to etcd did not finish. Run `etchd rollback` again with the same flags")
            }
            Conflict::Unreadable(Unreadable { path, error, .. }) => format!("cannot read {}: {error}", shown(path)),
            Conflict::Rke2(data_dir) => format!(
                "{} belongs to RKE2 or k3s, which reads etcd's files itself and could not restart with etchd's",
                shown(data_dir)
            ),
            Conflict::OnlyMirror(member) => {
                format!("{} has the copy that --mirror-wal writes, but etchd's own WAL is missing", shown(member))
            }
            Conflict::OwnMissing { member, own } => {
                format!("{} marks this as an etchd data directory, but {} is missing", shown(member), shown(own))
            }
            Conflict::LinkedDatabase(database) => {
                format!("{} is a symlink or a mount point, so etchd cannot replace it", shown(database))
            }
            Conflict::TwoEtcdWals([named, default]) => {
                format!("both {} and {} contain a WAL of etcd", shown(named), shown(default))
            }
            Conflict::UnfinishedImport(place) => format!("an import into {place:?} did not finish, so the data is incomplete"),
            Conflict::WalWithoutData { wal, member } => {
                format!("{} contains a WAL, but {} has no data", shown(wal), shown(member))
            }
            Conflict::EtcdBesideOwn { paths, .. } => format!(
                "{} contains etchd data, but {} contains etcd data that was added or modified later",
                shown(&paths.data_dir),
                shown(&paths.member)
            ),
            Conflict::OlderWal { member, proof } => {
                format!("the WAL directory is older than {}, as {} shows", shown(member), shown(proof))
            }
            Conflict::OlderCopy { member, proof } => format!(
                "an older copy was unpacked over {}, which still has newer files, such as {}",
                shown(member),
                shown(proof)
            ),
            Conflict::TwoHistories { member, proof } => format!(
                "a copy was unpacked over {}, where another copy had been started and has left stray files, such as {}",
                shown(member),
                shown(proof)
            ),
            Conflict::TwoWals(former) => format!(
                "a copy was unpacked over the data of another release, so the WAL also exists as {}",
                former.iter().map(shown).collect::<Vec<_>>().join(", ")
            ),
            Conflict::PlaceholderDeleted(paths) => {
                format!("{} was deleted, but {} still has this member's data", shown(&paths.database), shown(&paths.own))
            }
            Conflict::HiddenData { ignored, effective } => format!(
                "the configuration file has no data-dir and overrides all flags and variables, so the member would start empty \
                 in {}, although {} has data",
                shown(effective),
                shown(ignored)
            ),
            Conflict::TwoStates(data_dir) => {
                format!("data directory {data_dir:?} has conflicting etchd data in member/etchd and in etchd")
            }
            Conflict::ForeignWal(wal) => format!(
                "--wal-dir {wal:?} contains a WAL from earlier data, whose writes must not be applied to the imported data"
            ),
            Conflict::LeftoverWal { wal, recorded } => {
                format!("the WAL was last in {}, and {} contains an earlier one", shown(recorded), shown(wal))
            }
            Conflict::WalMissing { paths, recorded } => format!(
                "the WAL for the data in {} is missing: it was last in {}, and {} contains no WAL",
                shown(&paths.data_dir),
                shown(&recorded.path),
                shown(&paths.wal)
            ),
        })
    }
}
