//! `etchd-backup log` shows which keys have changed, and when. It shows no values.

use std::io::{BufWriter, ErrorKind, IsTerminal, Write, stdout};
use std::os::unix::ffi::OsStrExt;

use crate::commands::Failure;
use crate::reading::{Backup, Problem, name};
use crate::times::{exact, time_of};
use etchd_backup_core::changes::Changes;
use etchd_backup_core::names::{Object, Time};
use etchd_cli::complain;
use etchd_member::config::command_line::CommandLine;
use etchd_platform::log::progress::{Progress, Unit};
use etchd_stdx::text::visible;

/// Runs the command. The exit code is 1 if an object could not be read.
pub(crate) fn run(line: &CommandLine) -> Result<i32, Failure> {
    let prefix = line.value("prefix").unwrap_or_default().as_bytes();
    let (since, until) = (time_of(line, "since")?, time_of(line, "until")?);
    let backup = Backup::of(line)?;
    let bounds = [("since", since), ("until", until)]
        .map(|(word, time)| time.map(|time| format!("# {word} {} UTC\n", exact(time))));
    let (since, until) = (since.unwrap_or(0), until.unwrap_or(Time::MAX));
    let (mut output, mut code) = (BufWriter::new(stdout().lock()), 0);
    let mut show = |text: String| match output.write_all(text.as_bytes()).and_then(|()| output.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        done => done.map_err(|error| Failure::Work(format!("failed to write the output: {error}"))),
    };
    show(bounds.into_iter().flatten().collect())?;
    let mut progress = Progress::on_terminal(Unit::Objects);
    for (chain, _, objects) in backup.catalogue.chains().filter(|(chain, ..)| chain.began <= until) {
        let end = objects.len().min(objects.partition_point(|object| object.time <= until) + 1);
        let objects: Vec<Object> =
            objects[..end].iter().copied().filter(|it| it.time >= since && it.last > it.after).collect();
        let Some(first) = objects.first() else { continue };
        show(format!("# chain {}, from revision {} on\n", name(chain), first.after + 1))?;
        let mut last = first.after;
        for ((object, changes), done) in backup.changes(&objects).zip(0..) {
            progress.note("reading changes", done, objects.len() as u64);
            if std::mem::replace(&mut last, object.last) < object.after {
                show(format!("# HOLE: the changes before revision {} are missing\n", object.after + 1))?;
                code = 1;
            }
            match changes
                .and_then(|changes| lines(&changes, prefix, since..=until).map_err(Problem::damaged(object)))
            {
                Ok(lines) if lines.is_empty() => {}
                Ok(lines) => {
                    progress.end();
                    show(lines)?;
                }
                Err(problem @ Problem::Other(_)) => return Err(Failure::Work(problem.text())),
                Err(problem) => {
                    complain(&format!("etchd-backup log: {}", problem.text()));
                    code = 1;
                    if matches!(problem, Problem::Object(_, _, true)) {
                        break;
                    }
                }
            }
        }
    }
    progress.end();
    if stdout().is_terminal() {
        complain(
            "Times are in UTC. To go back before a change, give undo or restore the revision below it: --revision 56 for 57.",
        );
    }
    Ok(code)
}

fn lines(changes: &Changes, prefix: &[u8], times: std::ops::RangeInclusive<Time>) -> Result<String, String> {
    let mut text = String::new();
    for commit in changes.commits.iter().filter(|commit| times.contains(&commit.latest)) {
        for event in &commit.events {
            let (pair, kind) = (event.key_value()?, if event.is_delete { "DELETE" } else { "PUT" });
            if pair.key.starts_with(prefix) {
                text += &format!(
                    "{} {:>10} {kind:<6} {}\n",
                    exact(commit.latest),
                    commit.revision,
                    visible(&pair.key)
                );
            }
        }
    }
    Ok(text)
}
