//! Parses a subcommand's arguments according to the rows of its [`Command`].
//!
//! As with etcd's own flags, one dash is equivalent to two, and a value follows `=` or is the next argument. Flags
//! and positional arguments may be in any order, and `--` ends the flags.
//!
//! No value of a repeated flag is dropped silently: either all are used, or the last one wins with a warning.

use std::ffi::{OsStr, OsString};
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::command::{Command, HelpRow, REMOTE};

/// The flags that have a short name.
const SHORT: [(&str, &str); 3] = [("h", "help"), ("w", "write-out"), ("y", "yes")];

/// The arguments in order: each flag with its name, and positional arguments with `None`. Paths need not be UTF-8.
#[derive(Debug, Default)]
pub struct CommandLine(pub Vec<(Option<&'static str>, OsString)>);

impl CommandLine {
    /// Parses the arguments after the subcommand's name. Returns `None` if help is requested. Warnings go to
    /// stderr.
    ///
    /// # Errors
    /// A message that names the invalid argument.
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
            let (name, value) = name_and_value(flag);
            let name = name.as_str();
            let (name, value) = match find_flag(command, name) {
                None if name == "help" => return Ok(None),
                None => return Err(unknown_flag_error(command, argument, name)),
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

    /// The single-valued flags that were repeated with different values.
    pub fn overridden(&self, command: &Command) -> impl Iterator<Item = &'static str> {
        command.rows.iter().filter_map(|row| {
            let HelpRow::Word(word, ..) = row else { return None };
            let flag = word.strip_prefix("--")?;
            self.values(flag).any(|value| Some(value) != self.value(flag)).then_some(*word)
        })
    }

    /// The positional arguments.
    pub fn words(&self) -> Vec<&OsStr> {
        self.0.iter().filter(|(name, _)| name.is_none()).map(|(_, word)| &**word).collect()
    }

    /// The positional arguments as strings.
    ///
    /// # Errors
    /// One of them is not UTF-8.
    pub fn texts(&self) -> Result<Vec<&str>, String> {
        self.words().into_iter().map(text).collect()
    }

    /// Checks that there are at most `count` positional arguments.
    ///
    /// # Errors
    /// A message that names the first extra one, unless it may be a secret, as in `--user root PASSWORD`.
    pub fn limit_words(&self, count: usize) -> Result<(), String> {
        match self.words().get(count) {
            None => Ok(()),
            Some(word)
                if self.value("user").or(self.value("password")).is_some()
                    || looks_like_private_key(word) =>
            {
                Err("unexpected argument, which is not shown because it may be a secret".to_owned())
            }
            Some(word) => Err(format!("unexpected argument {word:?}")),
        }
    }

    /// All values of a flag that may be given several times.
    pub fn values(&self, flag: &str) -> impl Iterator<Item = &OsStr> {
        self.0.iter().filter(move |(name, _)| *name == Some(flag)).map(|(_, value)| &**value)
    }

    /// The last value of a flag.
    pub fn value(&self, flag: &str) -> Option<&OsStr> {
        self.0.iter().rfind(|(name, _)| *name == Some(flag)).map(|(_, value)| &**value)
    }

    /// The last value of a flag, as a string.
    ///
    /// # Errors
    /// It is not UTF-8.
    pub fn text(&self, flag: &str) -> Result<Option<&str>, String> {
        self.value(flag).map(text).transpose()
    }

    /// True if a boolean flag is given, and not as `=false`.
    ///
    /// # Errors
    /// Its value is not a boolean.
    pub fn is_set(&self, flag: &str) -> Result<bool, String> {
        parse_bool_flag(flag, self.text(flag)?.unwrap_or_default())
    }

    /// Maps a flag's value to one of `choices`. The first choice is the default.
    ///
    /// # Errors
    /// A message that lists the choices.
    pub fn choice<T: Copy>(&self, flag: &str, choices: &[(T, &str)]) -> Result<T, String> {
        let given = self.text(flag)?.unwrap_or(choices[0].1);
        choices.iter().find(|(_, word)| *word == given).map(|(choice, _)| *choice).ok_or_else(|| {
            let mut words: Vec<&str> = choices.iter().map(|(_, word)| *word).collect();
            words.sort_unstable();
            format!("invalid value {given:?} for --{flag}: expected one of {}", words.join(", "))
        })
    }
}

/// Finds the command that the arguments name, and returns it with the other arguments. As with etcdctl, the flags
/// of a command that connects to servers may precede its name.
pub fn find_command<'a>(
    commands: &'a [Command],
    arguments: &[OsString],
) -> Option<(&'a Command, Vec<OsString>)> {
    commands.iter().find_map(|command| {
        let mut at = 0;
        while let [b'-', b'-', flag @ ..] | [b'-', flag @ ..] = arguments.get(at)?.as_bytes() {
            let (name, value) = name_and_value(flag);
            let (_, placeholder) = find_flag(command, &name)?;
            at += if value.is_some() || placeholder.is_empty() { 1 } else { 2 };
        }
        let is_named = arguments[at] == command.name && (at == 0 || command.rows.contains(&REMOTE));
        is_named.then(|| (command, [&arguments[..at], &arguments[at + 1..]].concat()))
    })
}

/// Splits a flag without its dashes into its long name and the value after `=`.
fn name_and_value(flag: &[u8]) -> (String, Option<&OsStr>) {
    let mut parts = flag.splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
    let name = parts.next().unwrap_or_default().to_string_lossy();
    let name = SHORT.iter().find(|(short, _)| *short == name).map_or(&*name, |(_, long)| long);
    (name.to_owned(), parts.next())
}

/// Looks up a flag in the command's table, and returns its name and value placeholder.
fn find_flag(command: &Command, name: &str) -> Option<(&'static str, &'static str)> {
    command.rows.iter().filter_map(HelpRow::flag).find(|(flag, _)| *flag == name)
}

/// True if a value that should be a path looks like a private key instead. No message may echo it.
pub fn looks_like_private_key(value: &OsStr) -> bool {
    /// The base64 length of the shortest private key (Ed25519).
    const KEY_LETTERS_MIN: usize = 64;
    let text = value.to_string_lossy().to_uppercase();
    let has_mark =
        ["AGE-SECRET-KEY-", "AGE-PLUGIN-", "-----", "\n"].iter().any(|mark| text.trim().contains(mark));
    let is_base64 =
        text.len() >= KEY_LETTERS_MIN && !text.starts_with('/') && !text.contains(['.', '-', '_']);
    (has_mark || is_base64) && !Path::new(value).exists()
}

/// A flag as it may be shown in an error: any attached value, as in `-uroot:PASSWORD` or `"--user root:PASSWORD"`, is
/// replaced with `...`.
fn without_value(flag: &str) -> String {
    let letters = match flag {
        _ if flag.starts_with("--password") => "--password".len(),
        _ if flag.starts_with("--") => {
            flag.chars().take_while(|it| matches!(it, 'a'..='z' | '0'..='9' | '-' | '_')).count()
        }
        _ => "-u".len(),
    };
    let shown: String = flag.chars().take(letters).collect();
    if shown == flag { shown } else { shown + "..." }
}

/// Warns on stderr that only the last value of a flag or setting is used. The values are not shown, because they
/// may be passwords.
pub fn warn_of_repetition(name: &str) {
    drop(writeln!(std::io::stderr(), "warning: {name} is given more than once; only the last value is used"));
}

/// The error for an unknown flag. It omits the value, which may be a password.
fn unknown_flag_error(command: &Command, argument: &OsStr, name: &str) -> String {
    let argument = argument.to_string_lossy();
    let flag = argument.split('=').next().unwrap_or_default();
    let known = command.rows.iter().filter_map(HelpRow::flag).map(|(flag, _)| flag);
    let hint = match nearest(name, known) {
        Some(known) => format!(" (did you mean --{known}?)"),
        None if !command.exists_in_etcdctl() => String::new(),
        None if flag.starts_with("--") || name.len() == 1 && !name.starts_with(char::is_numeric) => {
            format!(" (etcdctl {} has more flags, and works with etchd)", command.name)
        }
        None => " (write -- before a key or a value that begins with a dash)".to_owned(),
    };
    format!("unknown flag {}{hint}", without_value(flag))
}

fn text(argument: &OsStr) -> Result<&str, String> {
    argument.to_str().ok_or_else(|| "an argument is not UTF-8".to_owned())
}

/// Parses the value of a boolean flag.
///
/// # Errors
/// It is neither empty, nor one of Go's spellings of true and false.
pub fn parse_bool_flag(flag: &str, value: &str) -> Result<bool, String> {
    match value {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(true),
        "" | "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(false),
        other => Err(format!("invalid value {other:?} for --{flag}: expected true or false")),
    }
}

/// The known word closest to `typed`, if their edit distance is small or one is a prefix of the other.
pub fn nearest<T: AsRef<str>>(typed: &str, known: impl IntoIterator<Item = T>) -> Option<T> {
    // Shorter prefixes are too ambiguous.
    const BEGINNING_MIN: usize = 3;
    let rank = |word: T| {
        let text = word.as_ref();
        let distance = strsim::osa_distance(typed, text);
        let is_typo = distance <= (typed.len() / 3).min(3);
        let begins = typed.len().min(text.len()) >= BEGINNING_MIN
            && (text.starts_with(typed) || typed.starts_with(text));
        (is_typo || begins).then_some((distance, word))
    };
    known.into_iter().filter_map(rank).min_by_key(|(distance, _)| *distance).map(|(_, word)| word)
}
