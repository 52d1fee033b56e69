//! The manual page `etchd(8)`.

use roff::{Inline, Roff, bold, italic, roman};

use super::words::{self, CommandWord, ValueHint};
use etchd_member::config::commands::{COMMANDS, calls};
use etchd_member::config::flags::{FLAGS, Flag, FlagSupport, HelpGroup};
use etchd_member::config::options::EXAMPLES;
use etchd_member::server::EXIT_LOG_FAILED;
use etchd_tool::command::{HelpRow, example_lines, value_separator};

/// Renders the page as roff, with this date.
pub(super) fn page(date: &str) -> String {
    let mut page = ManPage(Roff::new());
    page.0.control("TH", ["ETCHD", "8", date, concat!("etchd ", env!("CARGO_PKG_VERSION"))]);
    page.add_section("NAME");
    page.add_text("etchd - drop-in replacement for etcd v3");
    page.add_section("SYNOPSIS");
    for (arguments, summary) in calls() {
        page.add_item([bold("etchd"), roman(" "), roman(arguments)], [roman(summary)]);
    }
    page.add_section("DESCRIPTION");
    page.add_text(
        "etchd is a key-value store for the data that a cluster depends on. It implements etcd's APIs and \
         accepts etcd's flags, environment variables and configuration files, so etcdctl and all other etcd \
         clients work with it.",
    );
    page.add_section("SERVER FLAGS");
    page.add_text(
        "Flags can also be set as environment variables, such as ETCD_DATA_DIR for --data-dir. With \
         --config-file, settings from other flags and from the environment are ignored, except those listed \
         for that flag.",
    );
    for group in HelpGroup::ALL {
        page.0.control("SS", [group.title()]);
        for flag in FLAGS.iter().filter(|flag| flag.group == group && flag.class != FlagSupport::Legacy) {
            page.add_flag_entry(&format!("--{}", flag.name), &ValueHint::of(flag), flag_description(flag));
        }
    }
    page.add_examples("etchd", EXAMPLES);
    for command in COMMANDS {
        page.add_section(&format!("ETCHD {}", command.name.to_uppercase()));
        page.add_text(command.summary);
        let mut words = words::of(command).into_iter();
        for row in command.rows {
            match row {
                HelpRow::Text(text) => {
                    page.0.control("PP", []);
                    page.add_text(text);
                }
                HelpRow::Word(..) | HelpRow::Repeatable(..) => {
                    let CommandWord { name, value, help } = words.next().expect("there is one for each");
                    page.add_flag_entry(&name, &value, vec![roman(help)]);
                }
            }
        }
        page.add_examples(&format!("etchd {}", command.name), command.examples);
    }
    page.add_section("EXIT STATUS");
    for (code, meaning) in [
        (0, "Success."),
        (
            1,
            "The server could not start or continue, or a subcommand failed. The last lines of output give \
             the reason.",
        ),
        (2, "Invalid arguments."),
        (EXIT_LOG_FAILED, "A disk error occurred while writing the WAL."),
    ] {
        page.add_item([roman(code.to_string())], [roman(meaning)]);
    }
    page.0.control("PP", []);
    page.add_text(
        "When SIGTERM or SIGINT stops the server, the exit status reports that signal. SIGQUIT exits with 2.",
    );
    page.add_section("FILES");
    page.add_item(
        [roman("/etc/default/etchd")],
        [roman("Environment variables for the systemd service, one per line.")],
    );
    page.add_item([roman("/var/lib/etchd/data")], [roman("Data directory of the systemd service.")]);
    page.add_section("SEE ALSO");
    page.add_text("etcdctl(1), systemctl(1)");
    page.0.render()
}

struct ManPage(Roff);

impl ManPage {
    fn add_section(&mut self, title: &str) {
        self.0.control("SH", [title]);
    }

    fn add_text(&mut self, text: &str) {
        self.0.text([roman(text)]);
    }

    /// Adds the "Examples" subsection, in no-fill mode so that `man` does not wrap or hyphenate the commands.
    fn add_examples(&mut self, prefix: &str, examples: &[&str]) {
        self.0.control("SS", ["Examples"]);
        self.0.control("nf", []);
        for line in example_lines(prefix, examples).lines() {
            self.add_text(line);
        }
        self.0.control("fi", []);
    }

    /// Adds an indented paragraph with a heading.
    fn add_item(&mut self, heading: impl Into<Vec<Inline>>, text: impl Into<Vec<Inline>>) {
        self.0.control("TP", []);
        self.0.text(heading);
        self.0.text(text);
    }

    /// Adds the entry for a flag or setting, headed by its name and its value's placeholder.
    fn add_flag_entry(&mut self, name: &str, value: &ValueHint, help: Vec<Inline>) {
        let value = value.placeholder();
        let sign = value_separator(name, &value);
        self.add_item([bold(name), roman(sign), italic(value)], help);
    }
}

/// A flag's help text, with its default and whether it is ignored or removed.
fn flag_description(flag: &Flag) -> Vec<Inline> {
    let mut text = vec![roman(flag.help)];
    if !flag.default.is_empty() {
        text.extend([roman(" The default is "), bold(flag.default), roman(".")]);
    }
    text.push(roman(match flag.class {
        FlagSupport::Works | FlagSupport::Legacy | FlagSupport::Alias(_) => "",
        FlagSupport::Ignored => " It has no effect in etchd.",
        FlagSupport::Gone(_) => " It has been removed from etcd.",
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
        for flag in FLAGS.iter().filter(|flag| flag.class != FlagSupport::Legacy) {
            let name = flag.name.replace('-', r"\-");
            assert!(page.contains(&format!("\n.TP\n\\fB\\-\\-{name}\\fR")), "{}", flag.name);
        }
        assert!(page.contains(r"\fBlog\-level\fR=\fIdebug|info|warn|error|fatal\fR"), "{page}");
        assert!(page.contains(r"Data directory. Defaults to \*(Aq${name}.etcd\*(Aq."), "{page}");
        for command in COMMANDS {
            let name = command.name.replace('-', r"\-");
            assert!(page.contains(&format!("\n.nf\n  etchd {name}")), "{}", command.name);
        }
    }
}
