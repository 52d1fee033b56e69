//! Reads what a data directory holds. No other code tests for its marker files.
//!
//! Always true: nothing is changed, and no lock is needed. A server or a takeover may be running meanwhile, so each
//! file is read before those that such a process writes earlier. What was seen then implies what is read later.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf, absolute};

use super::compare::are_equal;
use super::foreign::{fingerprint_of_database, is_etcd_data};
use super::generation::{self, number_in_name};
use super::imported_log::{are_distinct_wals, needs_move};
use super::layout::{DataDirLayout, default_wal_dir, has_own_outside_member, home_candidates, snap_dir};
use super::placeholder;
use crate::disk::names::{
    DATABASE, FORMER_WAL, IMPORT_SOURCE, MIRROR_NOTE, OWN, RECEIVED, RECEIVED_MARK, ROLLED_BACK,
    UNFINISHED_IMPORT, UNFINISHED_ROLLBACK, UNFINISHED_TAKEOVER, WAL,
};
use crate::disk::paths::{is_absence, is_mount_point, partial_path};
use crate::disk::segments::{is_former_segment, segment_number, wal_dir_in};
use crate::disk::{DataDirectory, LogFiles, MIRROR_TEXT_START, NoteKind, SyncPolicy, advice_on};
use etchd_consensus::cluster::context::decode_list;
use etchd_consensus::wal::REPAIR_SEGMENT;
use etchd_sequencer::boot::{
    DataDirPaths, EtcdSurvey, FormerLayout, Generations, MirrorNote, Placeholder, ReceivedSnapshot,
    SecondCopy, Survey, Unreadable, WalLocation, WalSurvey,
};
use etchd_sequencer::etcd::received::InstallMark;
use etchd_store::files::FileName;

/// Surveys a data directory. It reads only names and small files, unless there are two copies to compare.
pub fn survey(layout: &DataDirLayout) -> Survey {
    let paths = layout.paths();
    let data = DataDirectory::at(&paths.home, layout.wal_dir.as_deref(), SyncPolicy::On);
    let mut reader = SurveyReader { paths: &paths, unreadable: None };

    let is_rolling_back = reader.is_rolling_back();
    let mirror_note = reader.mirror_note();
    let wal = reader.wal(&data);

    // A takeover passes through these in this order.
    let placeholder = reader.placeholder();
    let etcd = reader.etcd(layout, placeholder);
    let has_staged_takeover = reader.exists(&paths.home.join(UNFINISHED_TAKEOVER).join(OWN));
    let mut places = [&paths.data_dir, &paths.home].into_iter();
    let unfinished_import = places.find(|place| reader.exists(&place.join(UNFINISHED_IMPORT))).cloned();
    let has_own = reader.exists(&paths.own);

    let checkpoints = reader.list(data.files().path());
    let checkpoints: Vec<FileName> = checkpoints.iter().filter_map(|name| FileName::parse(name)).collect();
    let restored = reader.text(data.note(NoteKind::Restored).path());
    let mut has_note = |kind| reader.exists(data.note(kind).path());

    Survey {
        has_checked_members: has_note(NoteKind::CheckedMembers),
        was_forced: has_note(NoteKind::ForcedStart),
        is_restored: restored.is_some(),
        recovered_from: restored.and_then(|text| decode_list(text.as_bytes())).unwrap_or_default(),
        is_managed_by_rke2: is_managed_by_rke2(&paths.data_dir),
        is_rolling_back,
        mirror_note,
        etcd,
        placeholder,
        has_staged_takeover,
        unfinished_import,
        has_own,
        former_layout: (paths.home == paths.data_dir).then(|| reader.former_layout()),
        generations: reader.generations(),
        wal,
        has_checkpoint_files: !checkpoints.is_empty(),
        has_manifest: checkpoints.iter().any(|name| matches!(name, FileName::Manifest(_))),
        received: reader.received(),
        has_repair_marker: data.evidence().marker_paths().iter().any(|path| reader.exists(path)),
        ignored: layout
            .ignored_data_dir
            .as_ref()
            .map(|ignored| Box::new(survey(&DataDirLayout::resolve(ignored, None)))),
        unreadable: reader.unreadable,
        paths: paths.clone(),
    }
}

/// The root directory of RKE2 and k3s is configurable, but the path below it and the file `name` are not. Keys cannot
/// identify the directory, because an external datastore has the same ones.
fn is_managed_by_rke2(data_dir: &Path) -> bool {
    absolute(data_dir).is_ok_and(|path| path.ends_with("server/db/etcd")) && data_dir.join("name").is_file()
}

/// Reads files, and remembers the first one that is unreadable rather than absent.
struct SurveyReader<'a> {
    paths: &'a DataDirPaths,
    unreadable: Option<Unreadable>,
}

impl SurveyReader<'_> {
    /// Returns what was read from `path`, or `None` if that failed for any reason.
    fn found<T>(&mut self, path: &Path, read: io::Result<T>) -> Option<T> {
        if let Err(error) = &read
            && !is_absence(error)
        {
            // Usually the whole data directory belongs to another user, so name the directory that is closed.
            let reachable = path.ancestors().find(|path| path.symlink_metadata().is_ok());
            let path = reachable.unwrap_or(path);
            let advice = Some(advice_on(error)).filter(|advice| !advice.is_empty());
            self.unreadable.get_or_insert(Unreadable {
                path: path.to_owned(),
                error: error.to_string(),
                advice,
            });
        }
        read.ok()
    }

    /// True if the path leads to a file or directory.
    fn exists(&mut self, path: &Path) -> bool {
        self.found(path, path.metadata()).is_some()
    }

    fn text(&mut self, path: &Path) -> Option<String> {
        self.found(path, fs::read_to_string(path))
    }

    /// The start of a file that may be large or binary.
    fn head(&mut self, path: &Path) -> Option<Vec<u8>> {
        let mut head = Vec::new();
        self.found(path, File::open(path).and_then(|file| file.take(256).read_to_end(&mut head)))
            .map(|_| head)
    }

    /// The sorted names in a directory. Names that are not UTF-8 belong to neither server.
    fn list(&mut self, directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = self.found(directory, entries).unwrap_or_default();
        let mut names: Vec<String> =
            entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort_unstable();
        names
    }

    /// The paths of the entries of a directory whose names match.
    fn files(&mut self, directory: &Path, matches: impl Fn(&str) -> bool) -> Vec<PathBuf> {
        self.list(directory).iter().filter(|name| matches(name)).map(|name| directory.join(name)).collect()
    }

    fn is_rolling_back(&mut self) -> bool {
        let data_dir = &self.paths.data_dir;
        let retired = home_candidates(data_dir).map(|home| home.join(ROLLED_BACK));
        // Once the two are swapped, the placeholder directory has the name of the staged database.
        snap_dir(data_dir).join(UNFINISHED_ROLLBACK).join(DATABASE).is_file()
            && retired.iter().any(|retired| self.exists(&partial_path(retired)) || self.exists(retired))
    }

    fn mirror_note(&mut self) -> MirrorNote {
        match self.head(&self.paths.member.join(MIRROR_NOTE)) {
            None => MirrorNote::Absent,
            Some(text) if text.starts_with(MIRROR_TEXT_START.as_bytes()) => MirrorNote::Mirror,
            Some(text) if text.starts_with(placeholder::LEGACY_MARK.as_bytes()) => MirrorNote::Legacy,
            Some(_) => MirrorNote::AfterPlaceholder,
        }
    }

    fn placeholder(&mut self) -> Placeholder {
        let DataDirPaths { member, database, .. } = self.paths;
        // Releases up to 0.1 wrote their note in place of `member`. Any directory counts, because `mkdir` restores it.
        if member.is_file() || database.is_dir() {
            return Placeholder::Present;
        }

        match self.head(database) {
            Some(text) if text.starts_with(placeholder::OF_FORMER_LAYOUT.as_bytes()) => {
                Placeholder::OfFormerLayout
            }
            Some(text) if text.starts_with(placeholder::BELONGS.as_bytes()) => Placeholder::Present,
            None if self.exists(&database.with_file_name(placeholder::UNFINISHED)) => Placeholder::Unfinished,
            _ => Placeholder::Absent,
        }
    }

    fn etcd(&mut self, layout: &DataDirLayout, placeholder: Placeholder) -> EtcdSurvey {
        let (database, snap) = (&self.paths.database, snap_dir(&layout.data_dir));
        let has_database = !placeholder.is_present() && database.symlink_metadata().is_ok();

        // `cp backup.db member/snap/db` puts the file into the placeholder.
        let mut files = if has_database {
            vec![database.clone()]
        } else {
            self.files(database, |name| !name.starts_with(placeholder::README))
        };
        files.extend(self.files(&snap, is_etcd_data));
        files.extend(self.files(&default_wal_dir(&layout.data_dir), is_etcd_data));

        let mut wals = layout.etcd_wal_dirs();
        wals.retain(|wal| self.list(wal).iter().any(|name| name.ends_with(".wal")));

        EtcdSurvey {
            files,
            has_database,
            has_linked_database: has_database && (database.is_symlink() || is_mount_point(database, &snap)),
            has_snap_dir: self.exists(&snap),
            wals,
        }
    }

    fn former_layout(&mut self) -> FormerLayout {
        let DataDirPaths { data_dir, member, database, own, .. } = self.paths;
        let destination = member.join(OWN);
        let second_copy = if has_own_outside_member(data_dir) && self.exists(&destination) {
            let is_equal = self.found(&destination, are_equal(own, &destination)) == Some(true);
            if is_equal { SecondCopy::Equal } else { SecondCopy::Different }
        } else {
            SecondCopy::Absent
        };

        let source = self.text(&data_dir.join(UNFINISHED_IMPORT).join(IMPORT_SOURCE));
        FormerLayout {
            has_member_dir: member.symlink_metadata().is_ok(),
            second_copy,
            has_import_source: source.is_some(),
            has_same_source: source.is_some() && source == fingerprint_of_database(database),
        }
    }

    /// An unreadable generation proves nothing, and is written anew at the next start.
    fn generations(&mut self) -> Generations {
        let DataDirPaths { own, wal, has_separate_wal, .. } = self.paths;
        let read = |path: &Path| fs::read_to_string(path).ok()?.trim_end().parse().ok();

        let names = self.list(own);
        let mut named: Vec<_> =
            names.iter().filter_map(|name| Some((number_in_name(name)?, own.join(name)))).collect();
        named.sort_unstable();
        let stored = read(&own.join(generation::FILE));
        let in_wal_dir =
            has_separate_wal.then(|| wal.join(generation::FILE)).and_then(|path| Some((read(&path)?, path)));
        let current = named.iter().find(|(number, _)| Some(*number) == stored);
        let listed = current.and_then(|(_, path)| fs::read_to_string(path).ok()).unwrap_or_default();

        let in_default_wal_dir = read(&wal.join(generation::FILE)).filter(|_| !has_separate_wal);

        Generations {
            in_wal_dir,
            in_default_wal_dir,
            stored,
            named,
            ancestors: generation::parse_ancestors(&listed),
        }
    }

    fn wal(&mut self, data: &DataDirectory) -> WalSurvey {
        let mut path_in = |kind| self.text(data.note(kind).path()).map(|text| PathBuf::from(text.trim_end()));
        let is_default =
            |path: &Path| [WAL, FORMER_WAL].iter().any(|name| path.ends_with(Path::new(OWN).join(name)));
        let recorded =
            path_in(NoteKind::WalPath).map(|path| WalLocation { is_default: is_default(&path), path });
        let written_to = match &recorded {
            Some(recorded) => (!recorded.is_default).then(|| recorded.path.clone()),
            None => path_in(NoteKind::ImportedWalPath),
        };

        // Before the first start, the WAL directory may have copies of the imported segments.
        let at = |path| LogFiles::new(path, SyncPolicy::On);
        let is_movable = |source: &LogFiles| recorded.is_none() && needs_move(source, data.log());
        let default = at(wal_dir_in(&self.paths.own));
        let awaits_move = is_movable(&default);
        let other = Some(written_to.map_or(default, at))
            .filter(|other| are_distinct_wals(other, data.log()) && !is_movable(other));

        let names = self.list(&self.paths.wal);
        let numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();

        let [current, former] = [WAL, FORMER_WAL].map(|name| at(self.paths.own.join(name)));
        let mut former_files = self.files(&self.paths.wal, is_former_segment);
        let has_current = numbers.len() > former_files.len();
        let mut is_doubled = numbers.array_windows().any(|[one, next]| one == next);
        if are_distinct_wals(&former, &current) {
            former_files.push(former.path().to_owned());
            is_doubled = true;
        }

        WalSurvey {
            former_files,
            has_current,
            is_doubled,
            recorded,
            awaits_move,
            has_segments: awaits_move || numbers.iter().any(|number| *number != REPAIR_SEGMENT),
            has_repair_marker: numbers.contains(&REPAIR_SEGMENT),
            other: other.map(|other| other.path().to_owned()),
        }
    }

    fn received(&mut self) -> ReceivedSnapshot {
        match self.text(&self.paths.home.join(RECEIVED).join(RECEIVED_MARK)) {
            None => ReceivedSnapshot::None,
            Some(text) if InstallMark::parse(&text).is_some() => ReceivedSnapshot::Accepted,
            Some(_) => ReceivedSnapshot::CorruptMarker,
        }
    }
}

#[cfg(test)]
mod tests;
