//! `etchd-backup log` shows which keys have changed, and when. It shows no values.
//!
//! Always true: a period whose changes are unknown gets a line that says so, because silence would imply that
//! there were none.

use std::io::{ErrorKind, IsTerminal, Write, stdout};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::commands::CommandFailure;
use crate::list::position_json;
use crate::reading::{OpenBackup, chain_name};
use crate::selection::KeySelection;
use crate::times::{format_utc, rfc_3339, time_of};
use etchd_backup_core::catalogue::{BackupChain, BackupPosition, RestorableSpan};
use etchd_backup_core::changes::ChangeBatch;
use etchd_backup_core::clock::ClockSteps;
use etchd_backup_core::lineage::{ComparisonDepth, Lineage};
use etchd_backup_core::names::{BackupObject, BackupTime};
use etchd_backup_core::replay::{ObjectSource, ReadError};
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit};
use etchd_stdx::text::visible;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::complain;

struct HistoryPrinter<'a> {
    backup: &'a OpenBackup,
    selection: KeySelection,
    since: BackupTime,
    until: BackupTime,
    /// The clock steps of the chain being shown.
    steps: Option<ClockSteps>,
    is_json: bool,
    progress: ProgressDisplay,
    /// True if an object was missing or could not be read.
    has_failed: bool,
}

/// Runs `etchd-backup log`. The exit code is 1 if changes within a chain are missing or unreadable. Revisions missing
/// between two chains do not count.
pub(crate) fn run(line: &CommandLine) -> Result<i32, CommandFailure> {
    let (selection, is_json) =
        (KeySelection::of(line)?, line.choice("write-out", &[(false, "table"), (true, "json")])?);
    let bounds = [time_of(line, "since")?, time_of(line, "until")?];
    let (backup, since, until) =
        (&OpenBackup::of(line)?, bounds[0].unwrap_or(0), bounds[1].unwrap_or(BackupTime::MAX));
    let progress = ProgressDisplay::on_terminal(ProgressUnit::Objects);
    let mut log =
        HistoryPrinter { backup, selection, since, until, steps: None, is_json, progress, has_failed: false };
    for (word, time) in ["since", "until"].into_iter().zip(bounds) {
        time.map_or(Ok(()), |time| log.remark(&format!("{word} {} UTC", format_utc(time)), None))?;
    }
    let mut extents: Vec<RestorableSpan> =
        backup.catalogue.chains().filter_map(|chain| chain.extent()).collect();
    extents.sort_by_key(|extent| extent.first.time);
    for (at, extent) in extents.iter().enumerate() {
        let earlier = extents[..at].iter().filter(|it| it.chain.cluster == extent.chain.cluster);
        let chain = backup.catalogue.chain(extent.chain);
        log.steps = Some(chain.clock_steps()).filter(|steps| steps.count() > 0);
        if log.steps.is_some() {
            let text = format!(
                "the clock was changed during chain {}; its timestamps follow the latest clock setting",
                chain_name(chain.id)
            );
            log.remark(&text, Some(json!({"type": "CLOCK", "chain": chain_name(chain.id)})))?;
        }
        // Retention may have removed the start of the chain.
        let stored = [chain.bases, chain.changes].map(|it| it.first().map_or(BackupTime::MAX, |it| it.time));
        let first = BackupPosition {
            time: chain.clock_steps().to_wall_time(stored[0].min(stored[1])),
            ..extent.first
        };
        // A chain that overlaps this one has the changes that this run missed, unless it is from another cluster
        // with the same ID.
        let ended = earlier.clone().filter(|it| it.last.time < first.time).max_by_key(|it| it.last.time);
        match ended.filter(|_| {
            !earlier.clone().any(|it| it.last.time >= first.time && it.last.revision >= first.revision)
        }) {
            Some(before) => log.show_gap(chain, *before, RestorableSpan { first, ..*extent })?,
            None if earlier.count() == 0 && (1..first.time).contains(&since) => {
                log.show_backup_boundary("BEGIN", "before", first)?
            }
            None => {}
        }
        log.show_chain(chain, extent)?;
    }
    if let Some(last) = extents.iter().map(|it| it.last).max_by_key(|it| it.time).filter(|it| it.time < until)
    {
        log.show_backup_boundary("END", "after", last)?;
    }
    log.progress.end();
    if stdout().is_terminal() {
        complain(
            "Times are in UTC. To roll back a change, pass the preceding revision to undo or restore: \
             --revision 56 for 57.",
        );
    }
    Ok(log.has_failed.into())
}

impl HistoryPrinter<'_> {
    /// True if the interval between `from` and `to` overlaps the period of `--since` and `--until`. If the system clock
    /// was stepped, both its latest setting and the one in effect at the time are tried.
    fn overlaps_requested_period(&self, from: BackupTime, to: BackupTime) -> bool {
        let overlaps =
            |[one, other]: [BackupTime; 2]| one.min(other) <= self.until && self.since <= one.max(other);
        let then = |steps: &ClockSteps| {
            [from, to].map(|time| steps.to_original_wall_time(steps.to_steady_time(time)))
        };
        overlaps([from, to]) || self.steps.as_ref().map(then).is_some_and(overlaps)
    }

    /// Prints the changes between two restorable spans. `chain` contains `after`, and the changes are read from its
    /// first base snapshot. Prints a HOLE line for missing revisions, or if the spans belong to different histories.
    fn show_gap(
        &mut self,
        chain: BackupChain<'_>,
        before: RestorableSpan,
        after: RestorableSpan,
    ) -> Result<(), CommandFailure> {
        let (last, first) = (before.last, after.first);
        if !self.overlaps_requested_period(last.time, first.time) {
            return Ok(());
        }
        if Lineage::of(&self.backup.catalogue, [before, after], ComparisonDepth::Keys(&self.backup.reader))
            .is_different()
        {
            let what = format!(
                "chain {} continues from revision {} of another history",
                chain_name(chain.id),
                first.revision
            );
            return self.show_hole(&what, last, first);
        }
        // A compaction may have removed the deletes of its own revision.
        let known_after = chain
            .bases
            .first()
            .map_or(first.revision, |base| chain.oldest_restorable(base))
            .max(last.revision)
            .min(first.revision);
        if known_after != last.revision {
            self.show_missing_revisions(last, BackupPosition { revision: known_after, ..first })?;
        }
        if known_after >= first.revision {
            return Ok(());
        }
        let Some(base) = chain.bases.first() else { return Ok(()) };
        let times =
            (chain.clock_steps().to_steady_time(last.time), chain.clock_steps().to_steady_time(first.time));
        let text = format!(
            "unsure: no backup process saw revisions {} to {}, which were written between {} UTC and the \
             time shown",
            known_after + 1,
            first.revision,
            format_utc(last.time)
        );
        self.remark(&text, None)?;
        let changes = self.backup.reader.load(base, &[]).and_then(|(database, _)| {
            ChangeBatch::from_base_history(&database, known_after + 1..=first.revision, times)
                .map_err(ReadError::corrupt(base))
        });
        self.show_events(chain, base, changes).map(drop)
    }

    /// Shows a chain's changes in the requested period, and any missing revisions. `extent` has the chain's first and
    /// last positions. Stops if an object shows that the whole chain is unreadable.
    fn show_chain(&mut self, chain: BackupChain<'_>, extent: &RestorableSpan) -> Result<(), CommandFailure> {
        let (backup, steps, mut reached, mut is_named) =
            (self.backup, chain.clock_steps(), extent.first, false);
        for unbroken in chain.changes.chunk_by(|one, next| one.last == next.after) {
            let first =
                BackupPosition { revision: unbroken[0].after, time: steps.to_wall_time(unbroken[0].time) };
            self.show_lost_changes(reached, first)?;
            let is_requested = |object: &&BackupObject| {
                let from = reached.time;
                reached = BackupPosition { revision: object.last, time: steps.to_wall_time(object.time) };
                object.after < object.last && self.overlaps_requested_period(from, reached.time)
            };
            let objects: Vec<BackupObject> = unbroken.iter().filter(is_requested).copied().collect();
            for ((object, changes), done) in objects.iter().zip(backup.reader.changes(&objects)).zip(0..) {
                if !std::mem::replace(&mut is_named, true) {
                    self.remark(
                        &format!("chain {}, from revision {} on", chain_name(chain.id), object.after + 1),
                        None,
                    )?;
                }
                self.progress.update("reading changes", done, objects.len() as u64);
                if !self.show_events(chain, object, changes)? {
                    return Ok(());
                }
            }
        }
        // A base snapshot can be stored before the changes that lead up to it.
        match reached.revision < extent.last.revision
            && self.overlaps_requested_period(reached.time, extent.last.time)
        {
            true => self.show_missing_revisions(reached, extent.last),
            false => Ok(()),
        }
    }

    /// Shows the events of an object, or reports that it is unreadable, which sets `has_failed`. Returns false if
    /// no object of its chain can be read.
    fn show_events(
        &mut self,
        chain: BackupChain<'_>,
        object: &BackupObject,
        changes: Result<ChangeBatch, ReadError>,
    ) -> Result<bool, CommandFailure> {
        let is_unsure = chain.bases.first() == Some(object);
        match changes
            .and_then(|it| self.format_events(chain, &it, is_unsure).map_err(ReadError::corrupt(object)))
        {
            Ok(lines) => self.show(&lines).map(|()| true),
            Err(ReadError::Other(why)) => Err(CommandFailure::Work(why)),
            Err(problem @ ReadError::Object(_, _, is_of_chain)) => {
                complain(&format!("etchd-backup log: {}", problem.text()));
                self.has_failed = true;
                Ok(!is_of_chain)
            }
        }
    }

    /// Formats the selected events in the requested period. `is_unsure` means that they come from a base's history
    /// and their times are only upper bounds, so the period is ignored.
    fn format_events(
        &self,
        chain: BackupChain<'_>,
        changes: &ChangeBatch,
        is_unsure: bool,
    ) -> Result<String, String> {
        let (mut text, steps) = (String::new(), chain.clock_steps());
        for commit in &changes.commits {
            let (revision, time) = (commit.revision, steps.to_wall_time(commit.latest));
            for event in
                commit.events.iter().filter(|_| is_unsure || self.overlaps_requested_period(time, time))
            {
                let (key, kind) = (event.key_value()?.key, if event.is_delete { "DELETE" } else { "PUT" });
                if !self.selection.has(&key) {
                    continue;
                }
                text += &if self.is_json {
                    let event = json!({
                        "type": kind, "chain": chain_name(chain.id), "revision": revision, "time": rfc_3339(time),
                        "unsure": is_unsure, "key": visible(&key), "key_base64": BASE64_STANDARD.encode(&key),
                    });
                    format!("{event}\n")
                } else {
                    format!("{}Z {revision:>10} {kind:<6} {}\n", format_utc(time), visible(&key))
                };
            }
        }
        Ok(text)
    }

    /// If revisions are missing between `last` and `next` in one chain, and in the requested period, shows the hole
    /// and sets `has_failed`.
    fn show_lost_changes(
        &mut self,
        last: BackupPosition,
        next: BackupPosition,
    ) -> Result<(), CommandFailure> {
        if last.revision >= next.revision || !self.overlaps_requested_period(last.time, next.time) {
            return Ok(());
        }
        self.has_failed = true;
        self.show_missing_revisions(last, next)
    }

    /// Reports that the changes after `last`, up to `next`, are missing.
    fn show_missing_revisions(
        &mut self,
        last: BackupPosition,
        next: BackupPosition,
    ) -> Result<(), CommandFailure> {
        self.show_hole(
            &format!("the revisions {} to {} are missing", last.revision + 1, next.revision),
            last,
            next,
        )
    }

    /// Prints a HOLE line for a period whose changes are unknown, between `last` and the other position. `what`
    /// explains the hole.
    fn show_hole(
        &mut self,
        what: &str,
        last: BackupPosition,
        BackupPosition { revision, time }: BackupPosition,
    ) -> Result<(), CommandFailure> {
        let text =
            format!("HOLE: {what}, between {} UTC and {} UTC", format_utc(last.time), format_utc(time));
        let before = position_json(BackupPosition { revision: revision + 1, time });
        self.remark(&text, Some(json!({"type": "HOLE", "after": position_json(last), "before": before})))
    }

    /// Reports where the backup begins or ends. `kind` is the JSON type, and `side` is `before` or `after`.
    fn show_backup_boundary(
        &mut self,
        kind: &str,
        side: &str,
        BackupPosition { revision, time }: BackupPosition,
    ) -> Result<(), CommandFailure> {
        let text = format!("the backup has no changes {side} {} UTC", format_utc(time));
        self.remark(&text, Some(json!({"type": kind, "revision": revision, "time": rfc_3339(time)})))
    }

    /// Prints a line that is not an event: `text` as a comment, or in JSON mode `value`, if there is one.
    fn remark(&mut self, text: &str, value: Option<Value>) -> Result<(), CommandFailure> {
        let line = if self.is_json { value.map(|it| format!("{it}\n")) } else { Some(format!("# {text}\n")) };
        self.show(&line.unwrap_or_default())
    }

    /// Ends the progress display and prints `lines`. Exits with code 0 if the reader has closed the pipe.
    fn show(&mut self, lines: &str) -> Result<(), CommandFailure> {
        if !lines.is_empty() {
            self.progress.end();
        }
        match stdout().write_all(lines.as_bytes()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
            done => {
                done.map_err(|error| CommandFailure::Work(format!("failed to write the output: {error}")))
            }
        }
    }
}
