//! `etchd-backup list` shows what can be restored.

use serde_json::{Value, json};

use crate::commands::CommandFailure;
use crate::reading::{OpenBackup, chain_name, describe_missing_objects};
use crate::times::{format_utc, rfc_3339};
use etchd_backup_core::catalogue::{BackupCatalogue, BackupPosition, CoverageGap, RestorableSpan};
use etchd_backup_core::lineage::{ComparisonDepth, DivergenceEvidence, Lineage};
use etchd_backup_core::names::BackupTime;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::print;

/// Runs the command. The exit code is 1 if nothing can be restored.
pub(crate) fn run(line: &CommandLine) -> Result<i32, CommandFailure> {
    let is_json = line.choice("write-out", &[(false, "table"), (true, "json")])?;
    let catalogue = OpenBackup::of(line)?.catalogue;
    let spans = spans_with_gaps(&catalogue);
    let text = if is_json { format!("{}\n", json(&catalogue, &spans)) } else { table(&catalogue, &spans) };
    Ok(print(&text).max(spans.is_empty().into()))
}

/// The restorable spans, grouped by cluster, each with the gap before it, if any. After a gap, the span's first
/// revision is lowered to include the gap's revisions that its base snapshot can restore.
fn spans_with_gaps(catalogue: &BackupCatalogue) -> Vec<(Option<CoverageGap>, RestorableSpan)> {
    let mut gaps = catalogue.gaps().into_iter().peekable();
    let with_gap = |span: RestorableSpan| {
        let gap = gaps.next_if(|gap| gap.after == span);
        let revision = gap.map_or(span.first.revision, |gap| gap.resume_revision());
        (gap, RestorableSpan { first: BackupPosition { revision, ..span.first }, ..span })
    };
    catalogue.spans().into_iter().map(with_gap).collect()
}

/// True if revisions of the gap are missing, or the cluster rolled back during it.
pub(crate) fn is_hole(catalogue: &BackupCatalogue, gap: &CoverageGap) -> bool {
    !gap.is_filled() || is_rollback(catalogue, gap)
}

fn is_rollback(catalogue: &BackupCatalogue, gap: &CoverageGap) -> bool {
    Lineage::of(catalogue, [gap.before, gap.after], ComparisonDepth::Names)
        == Lineage::Different(DivergenceEvidence::Rollback)
}

/// Warnings about missing objects, chains that `--keep` retains, and clock changes.
fn warnings(catalogue: &BackupCatalogue) -> Vec<String> {
    let mut warnings = Vec::new();
    for chain in catalogue.chains() {
        warnings.extend(describe_missing_objects(chain));
        if chain.is_kept() {
            warnings.push(format!(
                "{} may be the end of another history, so --keep retains its last state",
                chain.id
            ));
        }
        if chain.clock_steps().count() > 0 {
            warnings.push(format!(
                "the clock was changed during chain {}; its timestamps follow the latest clock setting",
                chain.id
            ));
        }
    }
    warnings
}

/// Formats a table for each cluster, with a row for each span and each hole, followed by the warnings.
fn table(catalogue: &BackupCatalogue, spans: &[(Option<CoverageGap>, RestorableSpan)]) -> String {
    let row = |first: &str, revisions: &str, from: &str, until: &str| {
        format!("{first:<9} {revisions:<24} {from:<20} {until}\n")
    };
    let shown = |time: BackupTime| format!("{}Z", format_utc(time).trim_end_matches(".000"));
    // Round both ends inwards to whole seconds where possible, so that the times shown lie within the span.
    let ends = |from: BackupTime, until: BackupTime| {
        let rounded = [from.next_multiple_of(1_000), until - until % 1_000];
        (if rounded[0] <= rounded[1] { rounded } else { [from, until] }).map(shown)
    };
    let mut text = String::new();
    for spans in spans.chunk_by(|one, next| one.1.chain.cluster == next.1.chain.cluster) {
        text += &format!(
            "cluster {:x}\n{}",
            spans[0].1.chain.cluster,
            row("CHAIN", "REVISIONS", "FROM (UTC)", "UNTIL (UTC)")
        );
        for (gap, span) in spans {
            if let Some(gap) = gap.filter(|gap| is_hole(catalogue, gap)) {
                let BackupPosition { revision: last, time: from } = gap.before.last;
                let revisions = match span.first.revision - last {
                    _ if is_rollback(catalogue, &gap) => "the cluster rolled back".to_owned(),
                    0 | 1 => "none".to_owned(),
                    _ => format!("{} to {}", last + 1, span.first.revision - 1),
                };
                let [from, until] = ends(from, span.first.time);
                text += &row("HOLE", &revisions, &from, &until);
            }
            let [from, until] = ends(span.first.time, span.last.time);
            text += &row(
                &chain_name(span.chain),
                &format!("{} to {}", span.first.revision, span.last.revision),
                &from,
                &until,
            );
        }
    }
    text.extend(warnings(catalogue).into_iter().map(|warning| format!("warning: {warning}\n")));
    text
}

/// A revision and its time, in the form that all JSON output uses.
pub(crate) fn position_json(BackupPosition { revision, time }: BackupPosition) -> Value {
    json!({"revision": revision, "time": rfc_3339(time)})
}

/// The JSON output of `list`: the restorable spans, the holes between them, and the warnings.
fn json(catalogue: &BackupCatalogue, spans: &[(Option<CoverageGap>, RestorableSpan)]) -> Value {
    let span = |(_, RestorableSpan { chain, first, last, .. }): &(_, RestorableSpan)| {
        let cluster = format!("{:x}", chain.cluster);
        json!({"cluster": cluster, "chain": chain_name(*chain), "first": position_json(*first), "last": position_json(*last)})
    };
    let hole = |(gap, span): &(Option<CoverageGap>, RestorableSpan)| {
        let hole = gap.filter(|gap| is_hole(catalogue, gap))?;
        Some(json!({"after": position_json(hole.before.last), "before": position_json(span.first)}))
    };
    let (holes, spans): (Value, Value) =
        (spans.iter().filter_map(hole).collect(), spans.iter().map(span).collect());
    json!({"spans": spans, "holes": holes, "warnings": warnings(catalogue)})
}
