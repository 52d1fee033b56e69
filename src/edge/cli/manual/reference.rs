//! Generates the tables of `docs/flags.md`.

use super::words::ValueHint;
use etchd_member::config::flags::{FLAGS, Flag, FlagSupport, GATES, HelpGroup};
use etchd_stdx::generated_docs::{assert_current, cell};

/// Formats text as inline code for a Markdown table cell. Empty text stays empty.
fn inline_code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{}`", text.replace('|', r"\|")) }
}

/// Formats a server flag as a row of the Markdown table.
fn row(flag: &Flag) -> String {
    let status = match flag.class {
        FlagSupport::Works | FlagSupport::Legacy | FlagSupport::Alias(_) => "",
        FlagSupport::Ignored => "**No effect.** ",
        FlagSupport::Gone(_) => "**Removed.** ",
    };
    let (value, default) = (inline_code(&ValueHint::of(flag).placeholder()), inline_code(flag.default));
    format!("| `--{}` | {value} | {default} | {status}{} |\n", flag.name, cell(flag.help))
}

#[test]
fn the_flag_reference_is_current() {
    let mut text = String::new();
    for group in HelpGroup::ALL {
        text +=
            &format!("## {}\n\n| flag | value | default | description |\n|---|---|---|---|\n", group.title());
        text.extend(FLAGS.iter().filter(|flag| flag.group == group).map(row));
        text += "\n";
    }
    text += "## Feature gates\n\n| gate | stage | default | has an effect |\n|---|---|---|---|\n";
    for gate in GATES {
        let works = if gate.class == FlagSupport::Works { "yes" } else { "no" };
        text += &format!("| `{}` | {} | `{}` | {works} |\n", gate.name, gate.stage_name(), gate.default);
    }
    assert_current("flags.md", "server", &text);
}
