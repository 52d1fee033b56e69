//! `etchd-backup verify` reads all objects, and replays each span without saving the result.

use std::io::sink;

use crate::commands::CommandFailure;
use crate::reading::{OpenBackup, chain_name, describe_missing_objects, nearest_text};
use crate::times::format_utc;
use etchd_backup_core::catalogue::{BackupChain, RestorableSpan, RestorePoint};
use etchd_backup_core::changes::ChangeBatch;
use etchd_backup_core::lineage::{ComparisonDepth, Lineage};
use etchd_backup_core::replay::{ObjectSource, ReadError, replay};
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit};
use etchd_stdx::text::{visible, wrapped};
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::print;

/// The number of attempts, in case a run removes objects during verification.
const ATTEMPTS: usize = 3;

/// Runs the command. The exit code is 0 only if something can be restored, and no object is corrupt or missing.
pub(crate) fn run(line: &CommandLine) -> Result<i32, CommandFailure> {
    let mut backup = OpenBackup::of(line)?;
    for _ in 1..ATTEMPTS {
        let before = backup.catalogue.clone();
        match verify(&mut backup) {
            Err(failure) => {
                backup = OpenBackup::of(line)?;
                if before
                    .objects()
                    .iter()
                    .all(|object| backup.catalogue.objects().binary_search(object).is_ok())
                {
                    return Err(failure);
                }
                print_row(
                    "note",
                    "objects were removed during verification, for example by --keep; starting over",
                );
            }
            done => return done,
        }
    }
    verify(&mut backup)
}

/// Checks the chains, reads every object, and replays every span. Prints the findings, drops bad objects from the
/// catalogue, and returns the exit code.
fn verify(backup: &mut OpenBackup) -> Result<i32, CommandFailure> {
    let (mut is_good, catalogue) = (true, &backup.catalogue);
    let start = |chain: BackupChain<'_>| chain.extent().map(|it| it.first.time);
    let began = catalogue.chains().filter(|it| !it.spans().is_empty()).filter_map(start).max();
    for chain in catalogue.chains() {
        // A run that stopped before its first base snapshot is harmless if a later one took over.
        let is_harmless = chain.bases.is_empty() && start(chain) < began;
        for defect in describe_missing_objects(chain) {
            print_row(if is_harmless { "note" } else { "BAD" }, &defect);
            is_good &= is_harmless;
        }
    }
    for problem in read_all(backup).map_err(CommandFailure::Work)? {
        print_row("BAD", &problem.text());
        problem.remove_from(&mut backup.catalogue);
        is_good = false;
    }
    let spans = backup.catalogue.spans();
    for span in &spans {
        let what = format!(
            "chain {}, revisions {} to {}, until {} UTC",
            chain_name(span.chain),
            span.first.revision,
            span.last.revision,
            format_utc(span.last.time)
        );
        match verify_span(backup, span) {
            Ok(Ok(how)) => print_row("good", &format!("{what}: {how}")),
            Ok(Err(difference)) => {
                print_row("BAD", &format!("{what}: {difference}"));
                is_good = false;
            }
            Err(ReadError::Other(why)) => return Err(CommandFailure::Work(why)),
            Err(problem) => {
                print_row("BAD", &format!("{what}: {}", problem.text()));
                problem.remove_from(&mut backup.catalogue);
                is_good = false;
            }
        }
    }
    for gap in backup.catalogue.gaps().iter().filter(|gap| gap.before.chain != gap.after.chain) {
        let both = [gap.before, gap.after];
        if Lineage::of(&backup.catalogue, both, ComparisonDepth::Keys(&backup.reader)).is_different() {
            let [before, after] = both.map(|it| chain_name(it.chain));
            print_row(
                "note",
                &format!(
                    "chain {after} has a different history from chain {before} and does not continue it"
                ),
            );
        }
    }
    if is_good && !spans.is_empty() {
        print_row("verdict", "all that list shows can be restored");
        return Ok(0);
    }
    print_row("verdict", "the backup is not whole");
    print(&format!("{}\n", nearest_text(backup.catalogue.nearest_restorable(RestorePoint::Newest))));
    Ok(1)
}

fn print_row(label: &str, text: &str) {
    print(&wrapped(&format!("{label:<9}{text}\n"), 9));
}

/// Reads every object once, and returns the bad ones. Fails on a storage error. The rest of a chain is skipped
/// after a problem that affects all of it.
fn read_all(backup: &OpenBackup) -> Result<Vec<ReadError>, String> {
    let (mut problems, mut progress, mut done) =
        (Vec::new(), ProgressDisplay::on_terminal(ProgressUnit::Objects), 0);
    let check = |changes: ChangeBatch| {
        changes
            .commits
            .iter()
            .flat_map(|commit| &commit.events)
            .try_for_each(|event| event.key_value().map(drop))
    };
    for BackupChain { bases, changes, .. } in backup.catalogue.chains() {
        let bases = bases.iter().map(|base| backup.reader.read_base(base, &mut sink()).map(drop));
        let read = changes.iter().zip(backup.reader.changes(changes));
        let changes = read.map(|(object, changes)| check(changes?).map_err(ReadError::corrupt(object)));
        for result in bases.chain(changes) {
            done += 1;
            progress.update("checking objects", done, backup.catalogue.objects().len() as u64);
            match result {
                Ok(()) => {}
                Err(ReadError::Other(why)) => return Err(why),
                Err(problem @ ReadError::Object(_, _, false)) => problems.push(problem),
                Err(problem) => {
                    problems.push(problem);
                    break;
                }
            }
        }
    }
    progress.end();
    Ok(problems)
}

/// Restores a span's last state from its newest base snapshot. If there is an earlier base, replaying from it must
/// yield the same keys, which also proves that the watch missed nothing. The inner result is the text to print for a
/// good or a bad span. The outer error is an unreadable object.
fn verify_span(backup: &OpenBackup, span: &RestorableSpan) -> Result<Result<String, String>, ReadError> {
    let point = RestorePoint::Revision(span.last.revision);
    let chain = backup.catalogue.chain(span.chain);
    let Some(plan) = chain.plan(point) else { return Ok(Err("it depends on a bad object".to_owned())) };
    let table = replay(&backup.reader, plan, point)?.table;
    let earlier =
        BackupChain { bases: &chain.bases[..chain.bases.partition_point(|it| *it < plan.base)], ..chain };
    let Some(earlier) = earlier.plan(point) else { return Ok(Ok(format!("{} keys", table.key_count()))) };
    // A restore of an older revision checks its events against an older base, so it could still fail.
    for pair in chain.bases.windows(2) {
        if pair[0].last < span.first.revision || pair[1] > earlier.base {
            continue;
        }
        let (older, end) = (BackupChain { bases: &pair[..1], ..chain }, RestorePoint::Revision(pair[1].last));
        if let Some(plan) = older.plan(end) {
            replay(&backup.reader, plan, end)?;
        }
    }
    let other = replay(&backup.reader, earlier, point)?.table;
    Ok(match table.difference(&other) {
        None => Ok(format!("{} keys, identical from two base snapshots", table.key_count())),
        Some(key) => Err(format!(
            "the key \"{}\" in {} does not match the result of replaying the earlier changes. Do not \
             trust any revision of this chain below {}",
            visible(key),
            plan.base,
            plan.base.last
        )),
    })
}
