//! The manual page `etchd(8)`.

use roff::{Inline, Roff, bold, italic, roman};

use super::words::{self, Value, Word};
use etchd_member::config::commands::{COMMANDS, calls};
use etchd_member::config::flags::{Class, FLAGS, Flag, Group};
use etchd_member::server::EXIT_LOG_FAILED;
use etchd_tool::command::{Row, sign};

/// The page in the form of `man`, with this date.
pub(super) fn page(date: &str) -> String {
    let mut page = Page(Roff::new());
    page.0.control("TH", ["ETCHD", "8", date, concat!("etchd ", env!("CARGO_PKG_VERSION"))]);
    page.section("NAME");
    page.text("etchd - drop-in replacement for etcd v3");
    page.section("SYNOPSIS");
    for (arguments, summary) in calls() {
        page.item([bold("etchd"), roman(" "), roman(arguments)], [roman(summary)]);
    }
    page.section("DESCRIPTION");
    page.text(
        "etchd is a key-value store for the data that a cluster depends on. It speaks the APIs of etcd, and takes its \
         flags, variables and configuration files, so that etcdctl and all other clients of etcd work with it.",
    );
    page.section("FLAGS OF THE SERVER");
    page.text(
        "Each flag is also an environment variable: --data-dir is ETCD_DATA_DIR. With --config-file, all other flags and \
         all variables are ignored.",
    );
    for group in Group::ALL {
        page.0.control("SS", [group.title()]);
        for flag in FLAGS.iter().filter(|flag| flag.group == group && flag.class != Class::Legacy) {
            page.word(&format!("--{}", flag.name), &Value::of(flag), meaning(flag));
        }
    }
    for command in COMMANDS.iter().filter(|command| !command.rows.is_empty()) {
        page.section(&format!("ETCHD {}", command.name.to_uppercase()));
        page.text(command.summary);
        let mut words = words::of(command).into_iter();
        for row in command.rows {
            match row {
                Row::Text(text) => {
                    page.0.control("PP", []);
                    page.text(text);
                }
                Row::Word(..) => {
                    let Word { name, value, help } = words.next().expect("there is one for each");
                    page.word(&name, &value, vec![roman(help)]);
                }
            }
        }
    }
    page.section("EXIT STATUS");
    for (code, meaning) in [
        (0, "The program has done what it was asked for."),
        (1, "The server can't start or can't go on, or another program has failed. The last lines say why."),
        (2, "The arguments are wrong."),
        (EXIT_LOG_FAILED, "The disk has failed while the log was written."),
    ] {
        page.item([roman(code.to_string())], [roman(meaning)]);
    }
    page.0.control("PP", []);
    page.text("A server that is stopped by a signal ends by that signal.");
    page.section("FILES");
    page.item([roman("/etc/default/etchd")], [roman("Variables for the service of systemd, one a line.")]);
    page.item([roman("/var/lib/etchd/data")], [roman("The data of that service.")]);
    page.section("SEE ALSO");
    page.text("etcdctl(1), systemctl(1)");
    page.0.render()
}

struct Page(Roff);

impl Page {
    fn section(&mut self, title: &str) {
        self.0.control("SH", [title]);
    }

    fn text(&mut self, text: &str) {
        self.0.text([roman(text)]);
    }

    /// A paragraph with a heading.
    fn item(&mut self, heading: impl Into<Vec<Inline>>, text: impl Into<Vec<Inline>>) {
        self.0.control("TP", []);
        self.0.text(heading);
        self.0.text(text);
    }

    fn word(&mut self, name: &str, value: &Value, help: Vec<Inline>) {
        let value = value.shown();
        let sign = sign(name, &value);
        self.item([bold(name), roman(sign), italic(value)], help);
    }
}

/// The help text of a flag, with its default and what has become of it.
fn meaning(flag: &Flag) -> Vec<Inline> {
    let mut text = vec![roman(flag.help)];
    if !flag.default.is_empty() {
        text.extend([roman(" The default is "), bold(flag.default), roman(".")]);
    }
    text.push(roman(match flag.class {
        Class::Works | Class::Legacy | Class::Alias(_) => "",
        Class::Ignored => " It has no effect in etchd.",
        Class::Gone(_) => " It is gone from etcd.",
    }));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_all_flags_and_programs() {
        let page = page("2026-12-23");
        assert!(page.contains("\n.TH ETCHD 8 2026-12-23 \"etchd "), "{page}");
        for flag in FLAGS.iter().filter(|flag| flag.class != Class::Legacy) {
            let name = flag.name.replace('-', r"\-");
            assert!(page.contains(&format!("\n.TP\n\\fB\\-\\-{name}\\fR")), "{}", flag.name);
        }
        assert!(page.contains(r"\fBlog\-level\fR=\fIdebug|info|warn|error|fatal\fR"), "{page}");
        assert!(page.contains(r"Directory of the data; \*(Aq${name}.etcd\*(Aq when not set."), "{page}");
    }
}
