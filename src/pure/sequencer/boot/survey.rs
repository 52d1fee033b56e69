//! What is in a data directory. `schema/disk/directory.md` describes the files.

use std::path::PathBuf;

use etchd_consensus::cluster::Member;

/// Where the parts of a data directory are, whether or not they exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataDirPaths {
    /// The value of `--data-dir`.
    pub data_dir: PathBuf,
    /// `member`.
    pub member: PathBuf,
    /// `member/snap/db`, which is etcd's database or etchd's placeholder.
    pub database: PathBuf,
    /// The parent of etchd's directory, of the staging directories, and of most notes. It is normally `member`.
    pub home: PathBuf,
    /// etchd's directory, which has the lock, the checkpoints, and normally the WAL.
    pub own: PathBuf,
    /// The directory to which a server writes its WAL.
    pub wal: PathBuf,
    /// True if that directory is not the default one inside `own`.
    pub has_separate_wal: bool,
}

/// Everything that decides the state of a data directory.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The paths that were surveyed.
    pub paths: DataDirPaths,
    /// The first file or directory that could not be read. The other fields then treat it as absent.
    pub unreadable: Option<Unreadable>,
    /// True if RKE2 or k3s manages the directory.
    pub is_managed_by_rke2: bool,
    /// True if a rollback has begun to move etchd's data away, and etcd's database is still staged.
    pub is_rolling_back: bool,
    /// What `member/etchd-mirror` says.
    pub mirror_note: MirrorNote,
    /// etcd's files.
    pub etcd: EtcdSurvey,
    /// The placeholder at `member/snap/db`, which stops etcd from starting.
    pub placeholder: Placeholder,
    /// True if a takeover has staged its complete data.
    pub has_staged_takeover: bool,
    /// The directory that holds the staging directory of `etchd import`, if there is one.
    pub unfinished_import: Option<PathBuf>,
    /// True if etchd's directory exists.
    pub has_own: bool,
    /// Set if etchd's directory is outside `member`, as in releases up to 0.3.
    pub former_layout: Option<FormerLayout>,
    /// The numbers that reveal older copies.
    pub generations: Generations,
    /// etchd's WAL.
    pub wal: WalSurvey,
    /// True if there is any file of a checkpoint.
    pub has_checkpoint_files: bool,
    /// True if one of them is a manifest, which identifies the member.
    pub has_manifest: bool,
    /// The snapshot that a peer has sent.
    pub received: ReceivedSnapshot,
    /// True if there is any copy of the marker of an unfinished repair.
    pub has_repair_marker: bool,
    /// True if the member list is known to have the correct voters.
    pub has_checked_members: bool,
    /// True if the data comes from a restore, a recovery or a forced start, and has had a single voter since.
    pub is_restored: bool,
    /// The members before `etchd recover`, until the recovered member has started once.
    pub recovered_from: Vec<Member>,
    /// True if the last start had `--force-new-cluster`.
    pub was_forced: bool,
    /// The data directory that would apply without the configuration file, if that file names none.
    pub ignored: Option<Box<Survey>>,
}

/// A file or directory that may exist, but could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// Its path.
    pub path: PathBuf,
    /// The kernel's reason.
    pub error: String,
    /// What the operator can do about that reason, if anything is known.
    pub advice: Option<&'static str>,
}

/// The text of `member/etchd-mirror`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MirrorNote {
    /// There is no such file.
    #[default]
    Absent,
    /// `member/wal` holds the copy that `--mirror-wal` writes, not etcd's WAL.
    Mirror,
    /// A release up to 0.6.0 has written it, even if it failed to write the placeholder.
    Legacy,
    /// It was written after the placeholder.
    AfterPlaceholder,
}

/// The placeholder at `member/snap/db`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Placeholder {
    /// Nothing is there, or etcd's database.
    #[default]
    Absent,
    /// It has only its temporary name.
    Unfinished,
    /// It has the text of a release up to 0.3. Every start rewrites the text, so such a release was the last to run.
    OfFormerLayout,
    /// It is there.
    Present,
}

impl Placeholder {
    /// True if it stops etcd from starting.
    pub fn is_present(self) -> bool {
        matches!(self, Placeholder::OfFormerLayout | Placeholder::Present)
    }
}

/// etcd's files in a data directory.
#[derive(Clone, Debug, Default)]
pub struct EtcdSurvey {
    /// The database, Raft snapshots and WAL files below `member`, and anything that was copied into the placeholder.
    pub files: Vec<PathBuf>,
    /// True if `member/snap/db` is one of them.
    pub has_database: bool,
    /// True if `member/snap/db` is a symlink or a mount point.
    pub has_linked_database: bool,
    /// True if `member/snap` exists.
    pub has_snap_dir: bool,
    /// The directories that have WAL files of etcd: `--wal-dir`, `member/wal`, or both.
    pub wals: Vec<PathBuf>,
}

/// A directory with the layout of releases up to 0.3.
#[derive(Clone, Copy, Debug, Default)]
pub struct FormerLayout {
    /// False if `member` was deleted, which does not delete the data in this layout.
    pub has_member_dir: bool,
    /// What is at `member/etchd`, where the data has to go.
    pub second_copy: SecondCopy,
    /// True if such a release has imported etcd's data here, and has not cleaned up yet.
    pub has_import_source: bool,
    /// True if etcd's database is still the one that it imported.
    pub has_same_source: bool,
}

/// How `member/etchd` compares with the data of a [`FormerLayout`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SecondCopy {
    /// It does not exist.
    #[default]
    Absent,
    /// Its files are identical.
    Equal,
    /// Its files differ.
    Different,
}

/// The generation of the data, which rises at every start and clean stop. It becomes durable in the order of these
/// fields, so one lags behind the next only if it comes from an older copy.
#[derive(Clone, Debug, Default)]
pub struct Generations {
    /// The file in a separate WAL directory, and its number.
    pub in_wal_dir: Option<(u64, PathBuf)>,
    /// The number in such a file that was moved into the default WAL directory, if that is in use.
    pub in_default_wal_dir: Option<u64>,
    /// The number in the file in etchd's directory.
    pub stored: Option<u64>,
    /// The files that have the number in their names, in ascending order. An unpacked archive leaves them alone.
    pub named: Vec<(u64, PathBuf)>,
    /// The latest generations before the stored one, in descending order. There are none after a run of 0.7.0, or a
    /// rollback to it.
    pub ancestors: Vec<u64>,
}

/// etchd's WAL, as far as its names and notes describe it.
#[derive(Clone, Debug, Default)]
pub struct WalSurvey {
    /// The WAL directory of the last start, or `None` if no server since 0.2 has run here.
    pub recorded: Option<WalLocation>,
    /// True if an import has left the WAL in the default directory, and startup has to move it to `--wal-dir`.
    pub awaits_move: bool,
    /// True if there is a segment, in the WAL directory or awaiting its move.
    pub has_segments: bool,
    /// True if the WAL directory has its copy of the repair marker, which shows that its volume is mounted.
    pub has_repair_marker: bool,
    /// The directory to which the last server or import wrote, if both it and the WAL directory have their own WAL.
    pub other: Option<PathBuf>,
    /// The segments with the names of releases up to 0.7.0, and their WAL directory if it exists beside the current one.
    pub former_files: Vec<PathBuf>,
    /// True if there is a segment with a current name.
    pub has_current: bool,
    /// True if a segment or the WAL directory exists under both names.
    pub is_doubled: bool,
}

impl Survey {
    /// The WAL files that remain of a copy from before the upgrade, over which a later copy was unpacked. A generation lists
    /// its ancestors only while the whole WAL has its current names.
    pub fn outdated_wal_files(&self) -> &[PathBuf] {
        if self.wal.has_current && !self.generations.ancestors.is_empty() {
            &self.wal.former_files
        } else {
            &[]
        }
    }
}

/// A recorded WAL directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalLocation {
    /// Its absolute path at that time.
    pub path: PathBuf,
    /// True if it was inside etchd's directory, and so has moved with every copy of the data.
    pub is_default: bool,
}

/// How far a snapshot from a peer has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReceivedSnapshot {
    /// There is none, or Raft has not accepted it.
    #[default]
    None,
    /// Its marker commits the member to it. The old checkpoint and WAL may be gone.
    Accepted,
    /// Its marker cannot be parsed.
    CorruptMarker,
}
