//! `etchd-backup list` shows what can be restored.

use serde_json::{Value, json};

use crate::commands::Failure;
use crate::reading::{Backup, defects, name};
use crate::times::exact;
use etchd_backup_core::catalogue::{Catalogue, Span};
use etchd_backup_core::names::Time;
use etchd_cli::print;
use etchd_member::config::command_line::CommandLine;
use etchd_stdx::types::Revision;

/// A time that no span of its cluster has, between the end of one and the beginning of the next.
type Hole = [(Revision, Time); 2];

/// Runs the command. The exit code is 1 if nothing can be restored.
pub(crate) fn run(line: &CommandLine) -> Result<i32, Failure> {
    let is_json = line.choice("write-out", &[(false, "table"), (true, "json")])?;
    let catalogue = Backup::of(line)?.catalogue;
    let spans = with_holes(&catalogue);
    let text = if is_json { format!("{}\n", json(&catalogue, &spans)) } else { table(&catalogue, &spans) };
    Ok(print(&text).max(spans.is_empty().into()))
}

/// The spans cluster by cluster, each with the hole before it.
fn with_holes(catalogue: &Catalogue) -> Vec<(Option<Hole>, Span)> {
    let mut spans = catalogue.spans();
    spans.sort_by_key(|span| span.chain.cluster);
    let mut reached: Option<Span> = None;
    let with_hole = |span: Span| {
        let before = reached.filter(|before| before.chain.cluster == span.chain.cluster);
        reached = before.filter(|before| before.last.1 > span.last.1).or(Some(span));
        (before.filter(|before| before.last.1 < span.first.1).map(|before| [before.last, span.first]), span)
    };
    spans.into_iter().map(with_hole).collect()
}

fn table(catalogue: &Catalogue, spans: &[(Option<Hole>, Span)]) -> String {
    let row = |first: &str, revisions: &str, from: &str, until: &str| {
        format!("{first:<9} {revisions:<24} {from:<20} {until}\n")
    };
    // Both ends are rounded inwards, so that each time that is shown can be restored.
    let seconds = |time: Time| exact(time).split('.').next().unwrap_or_default().to_owned();
    let ends =
        |span: &Span| [seconds(span.first.1.next_multiple_of(1_000).min(span.last.1)), seconds(span.last.1)];
    let mut text = String::new();
    for spans in spans.chunk_by(|one, next| one.1.chain.cluster == next.1.chain.cluster) {
        text += &format!(
            "cluster {:x}\n{}",
            spans[0].1.chain.cluster,
            row("CHAIN", "REVISIONS", "FROM (UTC)", "UNTIL (UTC)")
        );
        for (hole, span) in spans {
            if let Some([(last, from), (first, until)]) = hole {
                let revisions = match first - last {
                    ..0 => "the cluster went back".to_owned(),
                    0 | 1 => "none".to_owned(),
                    _ => format!("{} to {}", last + 1, first - 1),
                };
                text += &row("HOLE", &revisions, &seconds(*from), &seconds(*until));
            }
            let [from, until] = ends(span);
            text += &row(&name(span.chain), &format!("{} to {}", span.first.0, span.last.0), &from, &until);
        }
    }
    text.extend(defects(catalogue).into_iter().map(|(_, defect)| format!("warning: {defect}\n")));
    text
}

fn json(catalogue: &Catalogue, spans: &[(Option<Hole>, Span)]) -> Value {
    let end = |(revision, time): (Revision, Time)| json!({"revision": revision, "time": format!("{}Z", exact(time).replace(' ', "T"))});
    let span = |(_, span): &(_, Span)| json!({"cluster": format!("{:x}", span.chain.cluster), "chain": name(span.chain), "first": end(span.first), "last": end(span.last)});
    let holes = spans
        .iter()
        .filter_map(|(hole, _)| *hole)
        .map(|[after, before]| json!({"after": end(after), "before": end(before)}));
    json!({"spans": spans.iter().map(span).collect::<Value>(), "holes": holes.collect::<Value>(), "warnings": defects(catalogue).into_iter().map(|(_, text)| text).collect::<Value>()})
}
