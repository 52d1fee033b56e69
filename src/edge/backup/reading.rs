//! Lists a backup, and reports the state found at a revision or time, or why there is none and what the nearest
//! one is.

use crate::commands::CommandFailure;
use crate::envelope::AgeIdentities;
use crate::source::ObjectReader;
use crate::storage::BackupStorage;
use crate::times::{format_utc, time_of};
use etchd_backup_core::catalogue::{
    BackupCatalogue, BackupChain, BackupPosition, RestorableSpan, RestorePoint,
};
use etchd_backup_core::choice::{LineageProblem, RestorePointError, RestorePointSearch, RestoreWarning};
use etchd_backup_core::names::{BackupObject, BackupTime, ChainId};
use etchd_backup_core::replay::ReplayedState;
use etchd_platform::os::clock::Clock;
use etchd_stdx::types::Revision;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::complain;

/// A backup opened for reading.
pub(crate) struct OpenBackup {
    pub reader: ObjectReader,
    /// The objects of the chain that `--chain` names, or all.
    pub catalogue: BackupCatalogue,
    /// The highest revision of any chain in the storage, and the time at which that chain ends.
    pub highest: BackupPosition,
}

/// A chain's short name, as shown to users.
pub(crate) fn chain_name(chain: ChainId) -> String {
    format!("{:08x}", chain.random)
}

/// One message for each run of change objects that a chain lacks, and one if it has no base snapshot.
pub(crate) fn describe_missing_objects(chain: BackupChain<'_>) -> Vec<String> {
    let id = chain.id;
    let missing = |[before, _]: [BackupObject; 2]| format!("{id}/changes-{:019}-* is missing", before.last);
    let baseless = chain
        .bases
        .is_empty()
        .then(|| format!("{id}/base-* is missing, or the backup process has not stored a base snapshot"));
    chain.missing_changes().into_iter().map(missing).chain(baseless).collect()
}

/// The restore point that `--revision` or `--time` names, or else the newest state.
pub(crate) fn point(line: &CommandLine) -> Result<RestorePoint, String> {
    Ok(point_of(line, "revision", "time")?.unwrap_or(RestorePoint::Newest))
}

/// Parses a restore point from a pair of flags: `revision` and `time` are the flags' names. `None` if neither is given,
/// and an error if both are.
pub(crate) fn point_of(
    line: &CommandLine,
    revision: &str,
    time: &str,
) -> Result<Option<RestorePoint>, String> {
    match (revision_of(line, revision)?, time_of(line, time)?) {
        (Some(_), Some(_)) => Err(format!("use either --{revision} or --{time}, not both")),
        (revision, time) => Ok(revision.map(RestorePoint::Revision).or(time.map(RestorePoint::Time))),
    }
}

/// Parses a flag as a positive revision. `None` if it is not given.
pub(crate) fn revision_of(line: &CommandLine, flag: &str) -> Result<Option<Revision>, String> {
    let number = |text: &str| {
        text.parse()
            .ok()
            .filter(|revision| *revision > 0)
            .ok_or_else(|| format!("--{flag}: {text:?} is not a valid revision"))
    };
    line.text(flag)?.map(number).transpose()
}

impl OpenBackup {
    /// Opens and lists the storage that `--from` names, keeping only the chain of `--chain`, if given. Fails if
    /// there is no backup or no such chain.
    pub(crate) fn of(line: &CommandLine) -> Result<OpenBackup, CommandFailure> {
        let (identities, storage) = (AgeIdentities::of(line)?, BackupStorage::from_flag(line, "from")?);
        let mut objects = Vec::new();
        let listed = storage.for_each_object(None, |object, _| objects.push(object));
        listed.map_err(|why| CommandFailure::Work(format!("the backup storage can't be listed: {why}")))?;
        let mut catalogue = BackupCatalogue::new(objects);
        let Some(highest) = catalogue.chains().filter_map(|chain| Some(chain.extent()?.last)).max() else {
            return Err(CommandFailure::Work(
                "there is no backup; --from must match the --to of etchd-backup run".to_owned(),
            ));
        };
        if let Some(wanted) = line.text("chain")? {
            catalogue.retain(|object| chain_name(object.chain) == wanted);
            if catalogue.objects().is_empty() {
                return Err(CommandFailure::Work(format!(
                    "there is no chain {wanted:?}; etchd-backup list shows all chains"
                )));
            }
        }
        Ok(OpenBackup {
            reader: ObjectReader { storage, identities, bytes_max: usize::MAX },
            catalogue,
            highest,
        })
    }

    /// Returns the state at a point, and prints any warnings about it.
    ///
    /// # Errors
    /// Fails if the point can't be restored. The error says why, and what can be restored instead.
    pub(crate) fn state_at(&mut self, point: RestorePoint) -> Result<ReplayedState, String> {
        let (catalogue, now) = (&mut self.catalogue, Clock.unix_millis());
        let mut choice = RestorePointSearch { catalogue, source: &self.reader, now, warnings: Vec::new() };
        let found = choice.state_at(point);
        choice.warnings.iter().for_each(|it| complain(&format!("warning: {}", warning_text(it))));
        found.map_err(|rejection| match rejection {
            RestorePointError::Absent(point, cause) => {
                self.explain_absence(point, cause.map(|cause| cause.text()))
            }
            RestorePointError::Ambiguous(doubt, spans) => explain_ambiguity(&doubt, &spans),
            RestorePointError::ClockSet(chain, revisions) => {
                let line = |revision| format!("\n  --chain {} --revision {revision}", chain_name(chain));
                format!(
                    "this time is ambiguous because the backup process's clock was changed. Find the \
                     revision with etchd-backup log. It may be near:{}",
                    revisions.into_iter().map(line).collect::<String>()
                )
            }
            RestorePointError::Failed(why) => why,
        })
    }

    /// Formats one of a chain's timestamps in UTC, corrected for the system clock steps recorded in the chain.
    pub(crate) fn format_time(&self, chain: ChainId, time: BackupTime) -> String {
        format!("{} UTC", format_utc(self.catalogue.chain(chain).clock_steps().to_wall_time(time)))
    }

    /// The output lines that give a restored state's revision, time and chain, and warn if the next revision may also
    /// precede `point`.
    pub(crate) fn describe(&self, state: &ReplayedState, point: RestorePoint) -> String {
        let BackupPosition { revision, time } = state.table.reached();
        let mut text = match point {
            RestorePoint::Time(requested) => format!("time       {} UTC\n", format_utc(requested)),
            _ => String::new(),
        };
        text += &format!(
            "revision   {revision}, made by {}, from the chain {}\n",
            self.format_time(state.chain, time),
            chain_name(state.chain)
        );
        text + &self.uncertainty_line(state)
    }

    /// The output line that warns that the next revision may have been written before the requested time. Empty if
    /// the state is certain.
    pub(crate) fn uncertainty_line(&self, state: &ReplayedState) -> String {
        let Some((earliest, latest)) = state.next else { return String::new() };
        let [earliest, latest] =
            [earliest.max(state.chain.began), latest].map(|it| self.format_time(state.chain, it));
        let next = state.table.reached().revision + 1;
        format!(
            "unsure     revision {next} is left out; it may have been written between {earliest} and \
             {latest}\n"
        )
    }

    /// Describes the objects missing from the chains that should contain `point`.
    fn missing_objects_around(&self, point: RestorePoint) -> Vec<String> {
        let covers = |extent: RestorableSpan| match point {
            RestorePoint::Newest => true,
            RestorePoint::Revision(revision) => revision <= extent.last.revision,
            RestorePoint::Time(time) => (extent.first.time..=extent.last.time).contains(&time),
        };
        self.catalogue
            .chains()
            .filter(|chain| chain.extent().is_some_and(covers))
            .flat_map(describe_missing_objects)
            .collect()
    }

    /// Explains why a point can't be restored, and what can be instead. `cause` is the read error, if there was
    /// one. Otherwise missing objects or the point's position in the backup explain it.
    fn explain_absence(&self, point: RestorePoint, cause: Option<String>) -> String {
        let what = match point {
            RestorePoint::Newest => "no chain has both a base snapshot and the matching changes".to_owned(),
            RestorePoint::Revision(revision) => format!("revision {revision} can't be restored"),
            RestorePoint::Time(time) => format!("{} UTC can't be restored", format_utc(time)),
        };
        let nearest = self.catalogue.nearest_restorable(point);
        let causes = cause.map_or_else(|| self.missing_objects_around(point), |cause| vec![cause]);
        let spans = self.catalogue.spans();
        let is_after = |span: &RestorableSpan| match point {
            RestorePoint::Newest => true,
            RestorePoint::Revision(revision) => revision > span.last.revision,
            RestorePoint::Time(time) => time > span.last.time,
        };
        let why = match (spans.iter().filter(|span| is_after(span)).count(), &causes[..]) {
            (_, [_, ..]) => causes.iter().map(|cause| format!(":\n  {cause}")).collect(),
            _ if spans.is_empty() => String::new(),
            (0, _) => ", because the backup begins later".to_owned(),
            (count, _) if count < spans.len() => ", because it falls in a gap in the backup".to_owned(),
            _ => ", because the backup ends earlier. While no keys change, the backup process records the \
                time only once per minute"
                .to_owned(),
        };
        format!("{what}{why}\n{}", nearest_text(nearest))
    }
}

/// The message that suggests the nearest restorable state, with the flags that select it, or says that there is none.
pub(crate) fn nearest_text(nearest: Option<(ChainId, BackupPosition)>) -> String {
    nearest.map_or(
        "Nothing else can be restored.".to_owned(),
        |(chain, BackupPosition { revision, time })| {
            format!(
                "The nearest restorable state is from {} UTC:\n  --chain {} --revision {revision}",
                format_utc(time),
                chain_name(chain)
            )
        },
    )
}

/// Explains why no chain was chosen, and lists the `--chain` option for each candidate.
fn explain_ambiguity(doubt: &LineageProblem, spans: &[RestorableSpan]) -> String {
    let why = match doubt {
        LineageProblem::Clusters => "the backup storage contains chains from several clusters",
        LineageProblem::Keys => {
            "several chains have the same revision with different keys. Either their cluster was \
             restored, or two clusters share an ID"
        }
        LineageProblem::Times => {
            "the revisions of these chains are inconsistent with their timestamps. Either a clock was \
             wrong, or two clusters share an ID"
        }
        LineageProblem::Rewound => {
            "the latest chain ends at a lower revision than an earlier one. Either the cluster lost its \
             data or was restored, or the chains belong to different clusters"
        }
        LineageProblem::Unreadable(problem) => {
            &format!("several chains must be compared, but {}", problem.text())
        }
    };
    let line = |RestorableSpan { chain, first, last, .. }: &RestorableSpan| {
        format!(
            "\n  --chain {} belongs to cluster {:x}, starts at {} UTC, and has revisions {} to {}",
            chain_name(*chain),
            chain.cluster,
            format_utc(first.time),
            first.revision,
            last.revision
        )
    };
    format!("{why}. Choose one:{}", spans.iter().map(line).collect::<String>())
}

fn warning_text(warning: &RestoreWarning) -> String {
    let (span, what) = match warning {
        RestoreWarning::Bypassed(problem) => {
            return format!("{}; other objects provide the same state", problem.text());
        }
        RestoreWarning::Broken(span) => (span, "but lacks its base snapshot or some changes"),
        RestoreWarning::Overtaken(span) => {
            (span, "but another chain continues its revisions, so a clock was wrong")
        }
        RestoreWarning::Other(span) => (
            span,
            "and may belong to another cluster or predate a data loss. To use that chain, select it with \
             --chain",
        ),
    };
    format!(
        "chain {} extends to revision {} at {} UTC, {what}",
        chain_name(span.chain),
        span.last.revision,
        format_utc(span.last.time)
    )
}
