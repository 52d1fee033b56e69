//! `etchd-backup verify` reads all objects, and restores the ends of each span without saving them.

use std::io::sink;

use crate::commands::Failure;
use crate::reading::{Backup, Problem, defects, name, nearest_text};
use crate::times::exact;
use etchd_backup_core::catalogue::{Catalogue, Point, Span};
use etchd_backup_core::changes::Changes;
use etchd_backup_core::names::{Kind, Object};
use etchd_cli::print;
use etchd_member::config::command_line::CommandLine;
use etchd_platform::log::progress::{Progress, Unit};
use etchd_stdx::text::{visible, wrapped};

/// How often all is read if a run removes objects meanwhile.
const ATTEMPTS: usize = 3;

/// Runs the command. The exit code is 0 only if something can be restored, and no object is damaged or missing.
pub(crate) fn run(line: &CommandLine) -> Result<i32, Failure> {
    let mut backup = Backup::of(line)?;
    for _ in 1..ATTEMPTS {
        let before = backup.catalogue.clone();
        match verify(&mut backup) {
            Err(failure) => {
                backup = Backup::of(line)?;
                if before
                    .objects()
                    .iter()
                    .all(|object| backup.catalogue.objects().binary_search(object).is_ok())
                {
                    return Err(failure);
                }
                say("note", "objects were removed meanwhile, as --keep does; beginning again");
            }
            done => return done,
        }
    }
    verify(&mut backup)
}

fn verify(backup: &mut Backup) -> Result<i32, Failure> {
    let (mut is_good, catalogue) = (true, &backup.catalogue);
    for (chain, defect) in defects(catalogue) {
        // A run that was stopped before its first base has left nothing that matters, if a later one has gone on.
        let has_base = catalogue.chains().any(|(of, bases, _)| of == chain && !bases.is_empty());
        let is_harmless = !has_base && catalogue.spans().iter().any(|span| span.chain > chain);
        say(if is_harmless { "note" } else { "BAD" }, &defect);
        is_good &= is_harmless;
    }
    for problem in read_all(backup).map_err(Failure::Work)? {
        say("BAD", &problem.text());
        backup.forget(&problem);
        is_good = false;
    }
    let spans = backup.catalogue.spans();
    for span in &spans {
        let what = format!(
            "chain {}, revisions {} to {}, until {} UTC",
            name(span.chain),
            span.first.0,
            span.last.0,
            exact(span.last.1)
        );
        match restore(backup, span) {
            Ok(Ok(how)) => say("good", &format!("{what}: {how}")),
            Ok(Err(difference)) => {
                say("BAD", &format!("{what}: {difference}"));
                is_good = false;
            }
            Err(Problem::Other(why)) => return Err(Failure::Work(why)),
            Err(problem) => {
                say("BAD", &format!("{what}: {}", problem.text()));
                backup.forget(&problem);
                is_good = false;
            }
        }
    }
    if is_good && !spans.is_empty() {
        say("verdict", "all that list shows can be restored");
        return Ok(0);
    }
    say("verdict", "the backup is not whole");
    print(&format!("{}\n", nearest_text(backup.catalogue.nearest(Point::Newest))));
    Ok(1)
}

fn say(label: &str, text: &str) {
    print(&wrapped(&format!("{label:<9}{text}\n"), 9));
}

/// Reads every object once, and returns those that are bad. The error is that of the place.
fn read_all(backup: &Backup) -> Result<Vec<Problem>, String> {
    let (mut problems, mut progress, mut done) = (Vec::new(), Progress::on_terminal(Unit::Objects), 0);
    let check = |changes: Changes| {
        changes
            .commits
            .iter()
            .flat_map(|commit| &commit.events)
            .try_for_each(|event| event.key_value().map(drop))
    };
    for (_, bases, changes) in backup.catalogue.chains() {
        let bases = bases.iter().map(|base| backup.read_base(base, &mut sink()).map(drop));
        let changes = backup
            .changes(changes)
            .map(|(object, changes)| check(changes?).map_err(Problem::damaged(object)));
        for result in bases.chain(changes) {
            done += 1;
            progress.note("checking objects", done, backup.catalogue.objects().len() as u64);
            match result {
                Ok(()) => {}
                Err(Problem::Other(why)) => return Err(why),
                Err(problem @ Problem::Object(_, _, false)) => problems.push(problem),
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

/// Builds the last state of a span from its newest base. If it has an earlier base, that has to give the same keys, which also
/// proves that the watch has missed nothing in between. The inner error names a difference.
fn restore(backup: &Backup, span: &Span) -> Result<Result<String, String>, Problem> {
    let point = Point::Revision(span.last.0);
    let plan = backup.catalogue.plan(span, point);
    let table = backup.replay(plan, point)?.table;
    let is_earlier = |object: &&Object| {
        object.chain == span.chain && (object.kind == Kind::Changes || **object < plan.base)
    };
    let earlier = Catalogue::new(backup.catalogue.objects().iter().filter(is_earlier).copied().collect());
    let Some(span) = earlier.having(point).pop() else {
        return Ok(Ok(format!("{} keys", table.key_count())));
    };
    let other = backup.replay(earlier.plan(&span, point), point)?.table;
    Ok(match table.difference(&other) {
        None => Ok(format!("{} keys, the same from two bases", table.key_count())),
        Some(key) => Err(format!(
            "the key \"{}\" is another one in {} than the changes before it give. Trust no revision of this chain below {}",
            visible(key),
            plan.base,
            plan.base.last
        )),
    })
}
