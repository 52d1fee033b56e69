//! Computes shell completions for a partial word.

use std::fmt;

use super::words::{self, CommandWord, ValueHint};
use etchd_member::config::commands::{self, COMMANDS};

/// What the shell offers besides the candidates. The values are the directives of cobra, etcdctl's CLI library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CompletionDirective {
    Files = 0,
    Nothing = 4,
    /// Nothing, and no space is added after a candidate, because its value follows.
    NothingYet = 6,
    Directories = 16,
}

/// The candidates with their descriptions, and the directive for the shell.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Completions(Vec<(String, String)>, CompletionDirective);

/// cobra's format: one candidate per line, with its description after a tab, and the directive on the last line.
impl fmt::Display for Completions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (word, help) in &self.0 {
            writeln!(f, "{word}\t{help}")?;
        }
        writeln!(f, ":{}", self.1 as u8)
    }
}

impl ValueHint {
    /// The completions for a value of which the user has typed `begun`.
    fn complete(&self, begun: &str) -> Completions {
        let beginning = |words: &[String], before: &str| {
            let words = words.iter().map(|word| (format!("{before}{word}"), String::new()));
            Completions(
                words.filter(|(word, _)| word.starts_with(begun)).collect(),
                CompletionDirective::Nothing,
            )
        };
        match self {
            ValueHint::Switch => beginning(&["true".to_owned(), "false".to_owned()], ""),
            ValueHint::OneOf(words) => beginning(words, ""),
            ValueHint::SomeOf(words) => {
                beginning(words, &begun[..begun.rfind(',').map_or(0, |comma| comma + 1)])
            }
            ValueHint::File => Completions(Vec::new(), CompletionDirective::Files),
            ValueHint::Directory => Completions(Vec::new(), CompletionDirective::Directories),
            ValueHint::Other(_) => Completions(Vec::new(), CompletionDirective::Nothing),
        }
    }
}

/// Completes the last of the words that follow the program's name. For a flag with `=`, the candidates are the
/// bare values.
pub(super) fn complete(typed: &[&str]) -> Completions {
    let (begun, before) = typed.split_last().map_or(("", typed), |(last, before)| (*last, before));
    let command = before.first().and_then(|name| commands::find(name));
    let words = command.map_or_else(words::server_flags, words::of);
    // Like Go's programs, the server takes flags with one dash, too.
    let flag = |word: &str| {
        let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
        words.iter().find(|word| word.name.strip_prefix("--") == Some(name))
    };
    // The flag whose value is being typed, if any.
    let mut waits: Option<&CommandWord> = None;
    for word in before {
        waits =
            if waits.is_some() { None } else { flag(word).filter(|flag| flag.value != ValueHint::Switch) };
    }
    if let Some(flag) = waits {
        return flag.value.complete(begun);
    }
    if let Some((name, value)) = begun.split_once('=') {
        if name.starts_with('-') {
            return flag(name).map_or(Completions(Vec::new(), CompletionDirective::Nothing), |flag| {
                flag.value.complete(value)
            });
        }
        let setting = words.iter().find(|word| word.name == name && word.value != ValueHint::Switch);
        let Completions(values, _) = setting
            .map_or(Completions(Vec::new(), CompletionDirective::Nothing), |word| word.value.complete(value));
        let whole = values.into_iter().map(|(value, help)| (format!("{name}={value}"), help));
        return Completions(whole.collect(), CompletionDirective::Nothing);
    }
    if begun.starts_with('-') {
        let dashes = if begun == "-" || begun.starts_with("--") { "--" } else { "-" };
        let flags = words
            .into_iter()
            .filter_map(|word| Some((format!("{dashes}{}", word.name.strip_prefix("--")?), word.help)));
        return Completions(
            flags.filter(|(flag, _)| flag.starts_with(begun)).collect(),
            CompletionDirective::Nothing,
        );
    }
    let Some(command) = command else {
        let commands = COMMANDS.iter().filter(|command| before.is_empty() && command.name.starts_with(begun));
        let described = commands.map(|command| (command.name.to_owned(), command.summary.to_owned()));
        return Completions(described.collect(), CompletionDirective::Nothing);
    };
    let plain = words.into_iter().filter(|word| word.name.starts_with(begun) && !word.name.starts_with('-'));
    let (plain, settings): (Vec<CommandWord>, Vec<CommandWord>) =
        plain.partition(|word| word.value == ValueHint::Switch);
    let candidates = plain.into_iter().map(|word| (word.name, word.help)).collect::<Vec<_>>();
    if !settings.is_empty() {
        let settings = settings.into_iter().map(|word| (format!("{}=", word.name), word.help));
        return Completions(settings.collect(), CompletionDirective::NothingYet);
    }
    let operand = ValueHint::from_placeholder(command.arguments.split(' ').next().unwrap_or_default());
    let more = if matches!(operand, ValueHint::File | ValueHint::Directory) {
        operand.complete(begun).1
    } else {
        CompletionDirective::Nothing
    };
    Completions(candidates, more)
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_member::config::arguments::from_arguments;
    use etchd_member::config::flags::{FLAGS, HelpGroup};

    /// The candidates and the directive, separated by spaces.
    fn completed(line: &str) -> String {
        let Completions(candidates, more) = complete(&line.split(' ').collect::<Vec<_>>());
        let words: Vec<String> = candidates.into_iter().map(|(word, _)| word).collect();
        format!("{} {}", words.join(" "), more as u8)
    }

    #[test]
    fn the_server() {
        for (line, expected) in [
            (
                "",
                "get put del watch endpoint enable-auth member migrate import rollback inspect recover set top size completion man version help 4",
            ),
            ("ins", "inspect 4"),
            ("--heartbeat", "--heartbeat-interval 4"),
            ("-heartbeat", "-heartbeat-interval 4"),
            ("--io=", "auto uring epoll 4"),
            ("--name x -io u", "uring 4"),
            ("--pre-vote ins", " 4"),
            ("--pre-vote=f", "false 4"),
            ("--name --io", " 4"),
            ("--name --io --io", "--io 4"),
            ("--data-dir ", " 16"),
            ("--cert-file=/x", " 0"),
            ("--none=", " 4"),
            (
                "--feature-gates=AllBeta=true,Initial",
                "AllBeta=true,InitialCorruptCheck=true AllBeta=true,InitialCorruptCheck=false 4",
            ),
        ] {
            assert_eq!(completed(line), expected, "{line}");
        }
        // Flags without an effect are accepted, but not offered.
        let all = completed("--");
        assert!(!all.contains("--max-snapshots") && !all.contains("--experimental"), "{all}");
    }

    #[test]
    fn other_programs() {
        for (line, expected) in [
            ("inspect ", " 16"),
            ("import /s", " 0"),
            ("import --data-dir ", " 16"),
            ("import --m", "--mark-compacted 4"),
            ("set --end", "--endpoints 4"),
            ("set --endpoints a:1 log", "log-level= 6"),
            ("set log-level=e", "log-level=error 4"),
            ("completion ", "bash zsh fish 4"),
            ("man ", " 4"),
        ] {
            assert_eq!(completed(line), expected, "{line}");
        }
    }

    #[test]
    fn each_description_is_a_part_of_its_line() {
        let lines = complete(&["--"]).to_string();
        assert_eq!(lines.lines().count(), lines.matches('\t').count() + 1);
        assert!(lines.contains("\n--data-dir\tData directory. Defaults to '${name}.etcd'.\n"), "{lines}");
        assert!(lines.ends_with("\n:4\n"), "{lines}");
    }

    /// The values of some flags are hard-coded in `ValueHint::of`, so they could drift from what the server accepts.
    #[test]
    fn the_server_takes_every_value_that_is_offered() {
        for flag in FLAGS.iter().filter(|flag| flag.group != HelpGroup::Deprecated) {
            let (ValueHint::OneOf(words) | ValueHint::SomeOf(words)) = ValueHint::of(flag) else { continue };
            for word in words {
                let argument = format!("--{}={word}", flag.name);
                // A gate may need another one.
                let error = from_arguments(std::slice::from_ref(&argument)).err();
                assert!(
                    error.as_ref().is_none_or(|text| text.contains("requires enabling")),
                    "{argument}: {error:?}"
                );
            }
        }
    }
}
