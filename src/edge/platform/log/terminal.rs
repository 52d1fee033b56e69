//! The human-readable log format, for a server that was started in a terminal.
//!
//! During startup, an info line is just its message, and [`ROUTINE`] lines are omitted. After the [`SUMMARY`],
//! every line has its time and fields. Warnings and errors always have their fields. Messages keep their wording,
//! because programs wait for them on terminals, too.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use super::{EventFields, ROUTINE, SUMMARY};
use etchd_stdx::text::{visible, wrapped};

/// These fields are the same in every line of a server.
const CONSTANT: [&str; 3] = ["local-member-id", "cluster-id", "local-member-cluster-id"];

/// The state of the log in a terminal.
#[derive(Default)]
pub(super) struct TerminalState {
    has_started: AtomicBool,
}

impl TerminalState {
    /// Formats an event as zero or more lines. `time` is a [`timestamp`](super::timestamp). A [`SUMMARY`] event
    /// also ends the startup phase.
    pub(super) fn format_event_lines(
        &self,
        time: &str,
        level: &str,
        target: &str,
        fields: &EventFields,
    ) -> String {
        if target == SUMMARY {
            self.has_started.store(true, Ordering::Relaxed);
            // Do not wrap these lines: they contain commands to copy.
            return fields.message.split('\n').map(|line| visible(line) + "\n").collect();
        }
        let has_started = self.has_started.load(Ordering::Relaxed);
        let mut message = visible(&fields.message);
        let mut others: Vec<(&str, String)> =
            fields.others.iter().map(|(name, value)| (name.as_str(), display_value(value))).collect();
        others.retain(|(name, _)| !CONSTANT.contains(name));
        let mut take = |wanted: &str| {
            let position = others.iter().position(|(name, _)| *name == wanted)?;
            Some(others.remove(position).1)
        };
        let advice = take("what-to-do");
        // etcd's message blames discovery for every failed start, so show the error instead.
        if level == "fatal" || target == super::REJECTION {
            message = take("error").unwrap_or(message);
        }
        let label = match level {
            "fatal" | "error" => "error: ",
            "warn" => "warning: ",
            _ if has_started => "",
            _ if target == ROUTINE => return String::new(),
            _ => return wrapped(&format!("{message}\n"), 2),
        };
        let clock = match time.get(11..19) {
            Some(time) if has_started => format!("{time}Z "),
            _ => String::new(),
        };
        let mut text = format!("{clock}{label}{message}");
        if label.is_empty() {
            text.extend(others.iter().map(|(name, value)| format!(" {name}={value}")));
        } else {
            text.extend(others.iter().map(|(name, value)| format!("\n  {name}: {value}")));
        }
        text.extend(advice.map(|advice| format!("\n  what to do: {advice}")));
        wrapped(&text, 2) + "\n"
    }
}

fn display_value(value: &Value) -> String {
    match value {
        Value::String(text) => visible(text),
        Value::Array(list) => list.iter().map(display_value).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(message: &str, others: &[(&str, &str)]) -> EventFields {
        let others = others.iter().map(|(name, value)| ((*name).to_owned(), Value::from(*value))).collect();
        EventFields { message: message.to_owned(), others }
    }

    #[test]
    fn a_start_is_brief_and_later_lines_are_whole() {
        let terminal = TerminalState::default();
        let lines = |level, target, fields: &EventFields| {
            terminal.format_event_lines("2026-11-21T12:10:13.699000Z", level, target, fields)
        };
        let added = fields("added member", &[("cluster-id", "c"), ("name", "a\x1b[2J\nerror: b")]);
        assert_eq!(lines("info", "", &added), "added member\n");
        assert_eq!(lines("info", ROUTINE, &added), "");
        assert_eq!(lines("warn", "", &added), "warning: added member\n  name: a\\x1b[2J\\nerror: b\n");
        let failed = fields("discovery failed", &[("what-to-do", "wait"), ("error", "it is in use")]);
        assert_eq!(lines("fatal", "", &failed), "error: it is in use\n  what to do: wait\n");
        assert_eq!(lines("info", SUMMARY, &fields("a\nb\x07", &[])), "a\nb\\x07\n");
        assert_eq!(lines("info", ROUTINE, &added), "12:10:13Z added member name=a\\x1b[2J\\nerror: b\n");
    }
}
