//! Generates the tables of `docs/flags.md`.

use super::words::Value;
use etchd_member::config::flags::{Class, FLAGS, Flag, GATES, Group};
use etchd_stdx::generated_docs::{assert_current, cell};

fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{}`", text.replace('|', r"\|")) }
}

fn row(flag: &Flag) -> String {
    let status = match flag.class {
        Class::Works | Class::Legacy | Class::Alias(_) => "",
        Class::Ignored => "**No effect.** ",
        Class::Gone(_) => "**Removed.** ",
    };
    let (value, default) = (code(&Value::of(flag).shown()), code(flag.default));
    format!("| `--{}` | {value} | {default} | {status}{} |\n", flag.name, cell(flag.help))
}

#[test]
fn the_flag_reference_is_current() {
    let mut text = String::new();
    for group in Group::ALL {
        text +=
            &format!("## {}\n\n| flag | value | default | description |\n|---|---|---|---|\n", group.title());
        text.extend(FLAGS.iter().filter(|flag| flag.group == group).map(row));
        text += "\n";
    }
    text += "## Feature gates\n\n| gate | stage | default | has an effect |\n|---|---|---|---|\n";
    for gate in GATES {
        let works = if gate.class == Class::Works { "yes" } else { "no" };
        text += &format!("| `{}` | {} | `{}` | {works} |\n", gate.name, gate.stage_name(), gate.default);
    }
    assert_current("flags.md", "server", &text);
}
