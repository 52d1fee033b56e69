//! `etchd size`: the number of keys and bytes under each prefix.

use std::cmp::Reverse;
use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};

use super::client::UsageClient;
use super::{FORMATS, text};
use etchd_state::usage::messages::{SizeRequest, SizeResponse, SizeRow};
use etchd_state::usage::printable;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::print;
use etchd_tool::remote::RemoteServers;
use etchd_tool::units;

const DEPTHS: [(u32, &str); 4] = [(2, "2"), (1, "1"), (3, "3"), (4, "4")];

/// Runs the command on the first server that responds, because all members have the same keys. The exit code is 1
/// if none does.
///
/// # Errors
/// The arguments are invalid.
pub fn run(line: &CommandLine) -> Result<i32, String> {
    let prefix = match line.texts()?[..] {
        [] => Vec::new(),
        [prefix] => prefix.into(),
        _ => return Err("unexpected argument: only one prefix is allowed".to_owned()),
    };
    let request = SizeRequest { prefix, levels: line.choice("depth", &DEPTHS)?, counts_keys: true };
    let (is_json, servers) =
        (line.choice("write-out", &FORMATS)?, RemoteServers::of(line, Duration::from_secs(300))?);
    for endpoint in &servers.endpoints {
        match UsageClient::new(&servers, endpoint).size(&request) {
            Ok(sizes) if is_json => return Ok(print(&format!("{}\n", json(&request.prefix, &sizes)))),
            Ok(sizes) => return Ok(print(&table(&request.prefix, &sizes))),
            Err(failure) => eprintln!("{endpoint}: {failure}"),
        }
    }
    Ok(1)
}

/// Orders the rows depth-first, largest sibling first, and returns (full prefix, depth, row) for each.
fn rows_in_tree_order<'a>(prefix: &[u8], sizes: &'a SizeResponse) -> Vec<(Vec<u8>, usize, &'a SizeRow)> {
    // An empty prefix, or `/` at the top level, stands for keys without a further level, so it has no children.
    let includes = |outer: &SizeRow, inner: &SizeRow| {
        let has_further_levels = !outer.prefix.is_empty() && (outer.prefix != b"/" || !prefix.is_empty());
        outer.prefix == inner.prefix || has_further_levels && inner.prefix.starts_with(&outer.prefix)
    };
    let path = |row| {
        sizes
            .prefixes
            .iter()
            .filter(|outer| includes(outer, row))
            .map(|outer| (Reverse(outer.bytes), &outer.prefix))
            .collect()
    };
    let mut rows: Vec<(Vec<_>, &SizeRow)> = sizes.prefixes.iter().map(|row| (path(row), row)).collect();
    rows.sort_by(|a, b| a.0.cmp(&b.0));
    rows.into_iter().map(|(path, row)| ([prefix, &row.prefix].concat(), path.len() - 1, row)).collect()
}

/// Formats the sizes under `prefix` as an indented table with a total.
fn table(prefix: &[u8], sizes: &SizeResponse) -> String {
    let mut table = format!("{:>9} {:>9} {:>10} {:>10}  PREFIX\n", "BYTES", "CURRENT", "KEYS", "VERSIONS");
    let mut line = |name: String, SizeRow { bytes, live_bytes, keys, versions, .. }: &SizeRow| {
        let (bytes, live_bytes) = (units::bytes(*bytes as f64), units::bytes(*live_bytes as f64));
        writeln!(table, "{bytes:>9} {live_bytes:>9} {keys:>10} {versions:>10}  {name}")
            .expect("a String takes everything");
    };
    for (whole, depth, row) in rows_in_tree_order(prefix, sizes) {
        let is_rest = !whole.is_empty() && (row.prefix.is_empty() || whole == b"/");
        line(
            format!(
                "{}{}{}",
                "  ".repeat(depth),
                text::prefix(&whole),
                if is_rest { " (no further level)" } else { "" }
            ),
            row,
        );
    }
    line(format!("(total at revision {})", sizes.revision), &sizes.total.clone().unwrap_or_default());
    if !sizes.is_complete {
        table += "There are more prefixes. Only the largest are shown, and their numbers may be too low.\n";
    }
    table
}

fn json(prefix: &[u8], sizes: &SizeResponse) -> Value {
    let object = |whole: &[u8], row: &SizeRow| json!({ "prefix": printable(whole), "bytes": row.bytes, "current_bytes": row.live_bytes, "keys": row.keys, "versions": row.versions });
    json!({
        "revision": sizes.revision,
        "is_complete": sizes.is_complete,
        "total": sizes.total.as_ref().map(|total| object(prefix, total)),
        "prefixes": rows_in_tree_order(prefix, sizes).iter().map(|(whole, _, row)| object(whole, row)).collect::<Value>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_prefix_is_followed_by_its_parts_and_the_largest_come_first() {
        let rows = [("/", 5), ("/a/", 10), ("/a/x/", 10), ("/b\n/", 90), ("/b\n/x/", 20), ("/b\n/y/", 70)];
        let row =
            |(prefix, bytes): (&str, u64)| SizeRow { prefix: prefix.into(), bytes, ..SizeRow::default() };
        let sizes =
            SizeResponse { revision: 7, prefixes: rows.map(row).into(), is_complete: true, total: None };
        let table = table(b"", &sizes);
        let names: Vec<&str> = table.lines().skip(1).map(|line| &line[43..]).collect();
        let expected = [
            "/b\\n/",
            "  /b\\n/y/",
            "  /b\\n/x/",
            "/a/",
            "  /a/x/",
            "/ (no further level)",
            "(total at revision 7)",
        ];
        assert_eq!(names, expected);
    }
}
