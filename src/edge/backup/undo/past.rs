//! The backup's keys at both ends of the range to undo.

use super::note;
use super::options::UndoOptions;
use crate::commands::CommandFailure;
use crate::reading::OpenBackup;
use crate::selection::KeySelection;
use etchd_backup_core::catalogue::{BackupPosition, CoverageGap, RestorePoint};
use etchd_backup_core::changes::KeyValue;
use etchd_backup_core::names::ChainId;
use etchd_backup_core::replay::ReplayedState;
use etchd_stdx::text::{quoted_bytes, wrapped};
use etchd_stdx::types::Revision;
use etchd_tool::command_line::CommandLine;

pub(super) struct BackedUpState {
    pub start: RevisionKeys,
    pub end: Option<RevisionKeys>,
    /// The first lines of a plan.
    pub description: String,
}

/// All keys at a revision. The unselected ones help to identify the cluster.
pub(super) struct RevisionKeys {
    pub chain: ChainId,
    pub revision: Revision,
    /// Sorted by key.
    pub pairs: Vec<KeyValue>,
}

impl BackedUpState {
    /// Restores all keys at the start of the range to undo, and at its end if one is given.
    ///
    /// # Errors
    /// A state is missing, the end precedes the start, or the start has no key for a selected prefix or namespace.
    pub(crate) fn read(line: &CommandLine, options: &UndoOptions) -> Result<BackedUpState, CommandFailure> {
        let mut backup = OpenBackup::of(line)?;
        let state = backup.state_at(options.start).map_err(CommandFailure::Work)?;
        let mut description = wrapped(&backup.describe(&state, options.start), 11);
        let start = RevisionKeys::of(state);
        start.check_selection(&options.selection).map_err(CommandFailure::Work)?;
        let end =
            options.end.map(|point| backup.state_at(point)).transpose().map_err(CommandFailure::Work)?;
        if let Some(end) = &end {
            let BackupPosition { revision, time } = end.table.reached();
            // The plan would omit changes within the range, and report them as later ones.
            let is_in_gap = |gap: &CoverageGap| matches!(options.end, Some(RestorePoint::Time(it)) if gap.contains_time(it));
            if end.next.is_some() && backup.catalogue.gaps().iter().any(is_in_gap) {
                return Err(CommandFailure::Work(
                    "no backup process was recording at the --until time; find the revision with \
                     etchd-backup log and use --until-revision"
                        .to_owned(),
                ));
            }
            if revision < start.revision {
                return Err(CommandFailure::Usage(format!(
                    "the range to undo ends at revision {revision}, before its start at revision {}",
                    start.revision
                )));
            }
            description +=
                &format!("until      revision {revision}, made by {}\n", backup.format_time(end.chain, time));
            description += &wrapped(&backup.uncertainty_line(end), 11);
        }
        for prefix in options.selection.excluded.iter().filter(|prefix| !start.has_prefix(prefix)) {
            description += &note(&format!("--exclude {} matches no key", quoted_bytes(prefix)));
        }
        Ok(BackedUpState { start, end: end.map(RevisionKeys::of), description })
    }

    /// The keys at the start of the range to undo, and those at its end if it has one.
    pub(crate) fn states(&self) -> impl Iterator<Item = &RevisionKeys> {
        std::iter::once(&self.start).chain(&self.end)
    }
}

impl RevisionKeys {
    fn of(ReplayedState { chain, table, .. }: ReplayedState) -> RevisionKeys {
        RevisionKeys { chain, revision: table.reached().revision, pairs: table.with_prefix(b"") }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&KeyValue> {
        self.first_from(key).filter(|pair| pair.key == key)
    }

    fn has_prefix(&self, prefix: &[u8]) -> bool {
        self.first_from(prefix).is_some_and(|pair| pair.key.starts_with(prefix))
    }

    /// The first pair whose key is at or after `key`.
    fn first_from(&self, key: &[u8]) -> Option<&KeyValue> {
        self.pairs.get(self.pairs.partition_point(|pair| pair.key < key))
    }

    /// True if `later`, a key's version at this revision or after it, proves a different history: it claims to have
    /// existed at this revision, but does not match the backed-up key.
    pub(crate) fn contradicts(&self, later: &KeyValue) -> bool {
        let version = |pair: &KeyValue| (pair.mod_revision, pair.version, pair.value.clone());
        later.create_revision <= self.revision
            && self.get(&later.key).is_none_or(|own| {
                own.create_revision != later.create_revision
                    || later.mod_revision <= self.revision && version(own) != version(later)
            })
    }

    /// Fails if a selected prefix or namespace has no keys at this revision. A typo would otherwise look like nothing
    /// to undo.
    fn check_selection(&self, selection: &KeySelection) -> Result<(), String> {
        const ADVICE: &str =
            "check the spelling, and use etchd-backup log to find a revision before the delete";
        let lacks = |what: String| Err(format!("at revision {} the backup has no {what}", self.revision));
        if let Some(prefix) = selection.prefixes.iter().find(|prefix| !self.has_prefix(prefix)) {
            return lacks(format!("key that begins with {}; {ADVICE}", quoted_bytes(prefix)));
        }
        for name in &selection.namespaces {
            if !self
                .pairs
                .iter()
                .filter_map(|pair| selection.resource(&pair.key))
                .any(|it| it.belongs_to(name))
            {
                let end = format!("/namespaces/{name}");
                let root = self.pairs.iter().find_map(|pair| pair.key.strip_suffix(end.as_bytes()));
                let advice = root
                    .map_or(ADVICE.to_owned(), |root| format!("try --etcd-prefix {}", quoted_bytes(root)));
                return lacks(format!(
                    "namespace {name} under {}; {advice}",
                    quoted_bytes(selection.root.as_bytes())
                ));
            }
        }
        Ok(())
    }
}
