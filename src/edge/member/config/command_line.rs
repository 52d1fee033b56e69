//! Reads the arguments of the programs beside the server, by their rows in the table of [`commands`](super::commands).
//!
//! As with etcd's own flags, one dash is as good as two, and a value follows `=` or is the next argument. Flags and other words
//! may come in any order, and `--` ends the flags.
//!
//! No value of a repeated flag is dropped in silence: all of them count, or the last one does and there is a warning.

use std::ffi::{OsStr, OsString};
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt;

use super::commands::{Command, Row};
use super::hints::nearest;

/// The flags that have a short name.
const SHORT: [(&str, &str); 3] = [("h", "help"), ("w", "write-out"), ("y", "yes")];

/// The arguments of a program in their order: each flag with its name, and the other words with `None`. Paths need not be UTF-8.
#[derive(Debug, Default)]
pub struct CommandLine(pub Vec<(Option<&'static str>, OsString)>);

impl CommandLine {
    /// Reads the arguments that follow the program's word. Returns `None` if only help is wanted. Warnings go to the
    /// standard error.
    ///
    /// # Errors
    /// A text that names the wrong argument.
    pub fn parse(command: &Command, arguments: &[OsString]) -> Result<Option<CommandLine>, String> {
        let (mut given, mut rest) = (Vec::new(), arguments.iter());
        while let Some(argument) = rest.next() {
            let flag = match argument.as_bytes() {
                b"--" => break,
                [b'-', b'-', flag @ ..] | [b'-', flag @ ..] if !flag.is_empty() => flag,
                _ => {
                    given.push((None, argument.clone()));
                    continue;
                }
            };
            let mut parts = flag.splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
            let (name, value) = (parts.next().unwrap_or_default().to_string_lossy(), parts.next());
            let name = SHORT.iter().find(|(short, _)| *short == name).map_or(&*name, |(_, long)| long);
            let row = command.rows.iter().find_map(|row| match row {
                Row::Word(word, value, _) => {
                    Some((word.strip_prefix("--").filter(|word| *word == name)?, *value))
                }
                Row::Text(_) => None,
            });
            let (name, value) = match row {
                None if name == "help" => return Ok(None),
                None => return Err(unknown(command, argument, name)),
                Some((name, "")) => (name, value.unwrap_or("true".as_ref())),
                Some((name, _)) => (
                    name,
                    value
                        .or_else(|| rest.next().map(|next| &**next))
                        .ok_or_else(|| format!("--{name} needs a value"))?,
                ),
            };
            given.push((Some(name), value.to_owned()));
        }
        given.extend(rest.map(|word| (None, word.clone())));
        let line = CommandLine(given);
        line.overridden(command).for_each(warn_of_repetition);
        Ok(Some(line))
    }

    /// The flags that take one value, and were given different ones.
    fn overridden(&self, command: &Command) -> impl Iterator<Item = &'static str> {
        command.rows.iter().filter_map(|row| {
            let Row::Word(word, _, meaning) = row else { return None };
            let flag = word.strip_prefix("--")?;
            let adds_up = meaning.ends_with("It may be given several times.");
            (!adds_up && self.values(flag).any(|value| Some(value) != self.value(flag))).then_some(*word)
        })
    }

    /// The arguments that are no flags.
    pub fn words(&self) -> Vec<&OsStr> {
        self.0.iter().filter(|(name, _)| name.is_none()).map(|(_, word)| &**word).collect()
    }

    /// Those arguments as texts.
    ///
    /// # Errors
    /// One of them is not UTF-8.
    pub fn texts(&self) -> Result<Vec<&str>, String> {
        self.words().into_iter().map(text).collect()
    }

    /// All values of a flag that may be given several times.
    pub fn values(&self, flag: &str) -> impl Iterator<Item = &OsStr> {
        self.0.iter().filter(move |(name, _)| *name == Some(flag)).map(|(_, value)| &**value)
    }

    /// The last value of a flag.
    pub fn value(&self, flag: &str) -> Option<&OsStr> {
        self.0.iter().rfind(|(name, _)| *name == Some(flag)).map(|(_, value)| &**value)
    }

    /// That value as a text.
    ///
    /// # Errors
    /// It is not UTF-8.
    pub fn text(&self, flag: &str) -> Result<Option<&str>, String> {
        self.value(flag).map(text).transpose()
    }

    /// True if a flag without a value is given, and not as `=false`.
    ///
    /// # Errors
    /// It has another value.
    pub fn is_set(&self, flag: &str) -> Result<bool, String> {
        is_true(flag, self.text(flag)?.unwrap_or_default())
    }

    /// What the value of a flag stands for. Without the flag it is the first choice.
    ///
    /// # Errors
    /// A text with the choices.
    pub fn choice<T: Copy>(&self, flag: &str, choices: &[(T, &str)]) -> Result<T, String> {
        let given = self.text(flag)?.unwrap_or(choices[0].1);
        choices.iter().find(|(_, word)| *word == given).map(|(choice, _)| *choice).ok_or_else(|| {
            let mut words: Vec<&str> = choices.iter().map(|(_, word)| *word).collect();
            words.sort_unstable();
            format!("invalid value {given:?} for --{flag}: one of {}", words.join(", "))
        })
    }

    /// Reads a line of a test, such as `inspect data --export file`.
    #[cfg(any(test, feature = "testing"))]
    pub fn of(line: &str) -> Result<CommandLine, String> {
        let words: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
        CommandLine::parse(
            super::commands::find(&words[0].to_string_lossy()).ok_or("no program")?,
            &words[1..],
        )?
        .ok_or("help".into())
    }
}

/// Says on the standard error that only the last value of a flag or a setting counts. It shows none, as they may be passwords.
pub fn warn_of_repetition(name: &str) {
    drop(writeln!(std::io::stderr(), "warning: {name} is given more than once; only the last one counts"));
}

/// The error for a flag that the program does not have. It leaves out the value, which may be a password.
fn unknown(command: &Command, argument: &OsStr, name: &str) -> String {
    let argument = argument.to_string_lossy();
    let flag = argument.split('=').next().unwrap_or_default();
    let known = command.rows.iter().filter_map(|row| match row {
        Row::Word(word, ..) => word.strip_prefix("--"),
        Row::Text(_) => None,
    });
    let hint = match nearest(name, known) {
        Some(known) => format!(" (did you mean --{known}?)"),
        None if !command.is_of_etcdctl() => String::new(),
        None if flag.starts_with("--") || name.len() == 1 && !name.starts_with(char::is_numeric) => {
            format!(" (etcdctl {} has more flags, and works with etchd)", command.name)
        }
        None => " (write -- before a key or a value that begins with a dash)".to_owned(),
    };
    format!("unknown flag {flag}{hint}")
}

fn text(argument: &OsStr) -> Result<&str, String> {
    argument.to_str().ok_or_else(|| "an argument is not UTF-8".to_owned())
}

/// Reads the value of a flag that needs none.
///
/// # Errors
/// It is neither empty, nor `true` or `false`.
pub fn is_true(flag: &str, value: &str) -> Result<bool, String> {
    match value {
        "true" => Ok(true),
        "" | "false" => Ok(false),
        other => Err(format!("invalid value {other:?} for --{flag}: true or false")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::commands::{COMMANDS, find};
    use etchd_stdx::prng::Prng;
    use std::os::unix::ffi::OsStringExt;

    #[test]
    fn flags_and_words_may_come_in_any_order() {
        let line =
            CommandLine::of("top one --user=root:x=y --once -w json two -sort bytes -- --three").unwrap();
        assert_eq!(line.texts(), Ok(vec!["one", "two", "--three"]));
        assert_eq!((line.text("user"), line.text("sort")), (Ok(Some("root:x=y")), Ok(Some("bytes"))));
        assert_eq!((line.is_set("once"), line.is_set("insecure-skip-tls-verify")), (Ok(true), Ok(false)));
        assert_eq!(line.choice("write-out", &[(1, "table"), (2, "json")]), Ok(2));
        assert_eq!(line.choice("window", &[(1, "now"), (2, "hour")]), Ok(1));
        assert!(line.choice("write-out", &[(1, "table")]).is_err());
    }

    #[test]
    fn a_repeated_flag_counts_or_is_named() {
        for (name, flags, expected) in [
            ("top", "--user a --user b --user c -w json --write-out table", &["--write-out", "--user"][..]),
            ("top", "--once --once --endpoints a --endpoints b", &["--endpoints"]),
            ("import", "--initial-cluster a --initial-cluster b", &["--initial-cluster"]),
            ("inspect", "a --wal-dir b --wal-dir c", &["--wal-dir"]),
            ("recover", "a --wal-dir b c --wal-dir d", &[]),
        ] {
            let line = CommandLine::of(&format!("{name} {flags}")).unwrap();
            assert_eq!(line.overridden(find(name).unwrap()).collect::<Vec<_>>(), expected, "{flags}");
        }
    }

    #[test]
    fn errors_name_the_argument_without_its_value() {
        for (line, text) in [
            ("top --pasword=secret", "unknown flag --pasword (did you mean --password?)"),
            ("put a b --lease=1", "unknown flag --lease (etcdctl put has more flags, and works with etchd)"),
            ("put a -1", "unknown flag -1 (write -- before a key or a value that begins with a dash)"),
            ("top -x", "unknown flag -x"),
            ("top -y", "unknown flag -y"),
            ("set --log-level=debug", "unknown flag --log-level"),
            ("top --endpoints", "--endpoints needs a value"),
            ("top x -h", "help"),
        ] {
            assert_eq!(CommandLine::of(line).expect_err(line), text);
        }
        let refused = CommandLine::of("top --once=often").unwrap().is_set("once");
        assert_eq!(refused, Err("invalid value \"often\" for --once: true or false".into()));
    }

    #[test]
    fn any_bytes_are_read_or_refused_and_no_word_is_made_up() {
        let pieces: [&[u8]; 10] = [b"-", b"--", b"=", b"\xff", b"wal-dir", b"yes", b"w", b"user", b"x", b""];
        let (mut prng, mut read) = (Prng::new(1), 0);
        for round in 0..20_000 {
            let mut argument = |_| {
                OsString::from_vec((0..3).flat_map(|_| pieces[prng.below(10) as usize]).copied().collect())
            };
            let arguments: Vec<OsString> = (0..round % 4).map(&mut argument).collect();
            let Ok(Some(line)) = CommandLine::parse(&COMMANDS[round % COMMANDS.len()], &arguments) else {
                continue;
            };
            assert!(
                line.words().iter().all(|word| arguments.iter().any(|argument| argument == word)),
                "{arguments:?}"
            );
            read += line.0.iter().filter(|(name, _)| name.is_some()).count();
        }
        assert!(read > 10, "{read}");
    }
}
