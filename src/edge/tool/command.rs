//! The description of a command, by which its arguments are read and its help page is made.

use etchd_stdx::text::wrapped;

/// A program that is started by a word after `etchd` or `etchd-backup`.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The word that starts the program.
    pub name: &'static str,
    /// The arguments of a usual call. If the first one stands for a file or a folder, it is called `SOURCE`
    /// or `DIR`.
    pub arguments: &'static str,
    /// What the program does, in one sentence.
    pub summary: &'static str,
    /// The arguments of each example, without the names of the program and the command. A newline marks where
    /// a long example continues on the next line.
    pub examples: &'static [&'static str],
    /// The rest of the help page.
    pub rows: &'static [Row],
}

/// A part of a help page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Row {
    /// A paragraph.
    Text(&'static str),
    /// A word that the program takes, what stands for its value, and its meaning. A flag begins with two
    /// dashes. `DIR` and `FILE` stand for paths, words with `|` between them for themselves, and an empty
    /// text for no value. An empty meaning is that of the server's flag.
    Word(&'static str, &'static str, &'static str),
    /// Like [`Row::Word`], for a flag whose values accumulate when it is repeated.
    Repeatable(&'static str, &'static str, &'static str),
}

use Row::{Repeatable, Text, Word};

impl Row {
    /// The name without dashes and the value placeholder, if this row describes a flag.
    pub fn flag(&self) -> Option<(&'static str, &'static str)> {
        match *self {
            Word(word, value, _) | Repeatable(word, value, _) => Some((word.strip_prefix("--")?, value)),
            Text(_) => None,
        }
    }

    /// The text to append to this row's description.
    pub fn help_suffix(&self) -> &'static str {
        if matches!(self, Repeatable(..)) { " This flag can be repeated." } else { "" }
    }
}

/// The text before the flags of programs that ask running servers.
pub const REMOTE: Row = Text("These flags also work as environment variables, such as ETCDCTL_ENDPOINTS.");
/// The flag for a user with the role root.
pub const USER: Row =
    Word("--user", "NAME[:PASSWORD]", "User with the root role, if authentication is enabled.");
/// The flag for the password of a user.
pub const PASSWORD: Row = Word(
    "--password",
    "PASSWORD",
    "Password for --user. If neither flag includes it, you are prompted for it.",
);
/// The flag for the authorities of a server.
pub const CACERT: Row = Word("--cacert", "FILE", "CA bundle for verifying the server's certificate.");
/// The flag for the certificate of a client.
pub const CERT: Row = Word("--cert", "FILE", "Client certificate to present to the server (mTLS).");
/// The flag for the key of that certificate.
pub const KEY: Row = Word("--key", "FILE", "Private key for --cert.");
/// The flag that accepts every certificate.
pub const SKIP_VERIFY: Row =
    Word("--insecure-skip-tls-verify", "", "Do not verify the server's certificate.");
/// The flag that asks for TLS without naming a file.
pub const INSECURE_TRANSPORT: Row =
    Word("--insecure-transport", "", "Set to false to use TLS for endpoints without http:// or https://.");
/// The flag for the time that a connection may take.
pub const DIAL_TIMEOUT: Row =
    Word("--dial-timeout", "TIME", "How long to wait for a connection. The default is at most 5s.");
/// The flag for the time that a server has.
pub const TIMEOUT: Row =
    Word("--command-timeout", "TIME", "How long to wait for each server. The default is 5s.");
/// The last row of a command that etcdctl has, too.
pub const SEE_ETCDCTL: Row = Text(
    "etcd's own etcdctl has more flags and commands, covering ranges, leases, transactions, members and \
     users.",
);

/// What is between a word and its value.
pub fn sign(word: &str, value: &str) -> &'static str {
    match () {
        () if value.is_empty() => "",
        () if word.starts_with('-') => " ",
        () => "=",
    }
}

impl Command {
    /// True if etcdctl has a command of this name, which can do more.
    pub fn is_of_etcdctl(&self) -> bool {
        self.rows.contains(&SEE_ETCDCTL)
    }

    /// The help page of this command of `program`.
    pub fn help(&self, program: &str) -> String {
        self.help_with(program, |_, help| help.to_owned())
    }

    /// Works like [`Command::help`]. `meaning` gets each word with its text in the table, and says what is
    /// shown.
    pub fn help_with(&self, program: &str, meaning: fn(&str, &str) -> String) -> String {
        let call = format!("{program} {} {}", self.name, self.arguments);
        let mut page = format!("Usage:\n\n  {}\n{}", call.trim_end(), filled(self.summary, 4));
        let mut is_list = false;
        for row in self.rows {
            match row {
                Text(text) => page.push_str(&format!("\n{}", filled(text, 2))),
                Word(word, value, help) | Repeatable(word, value, help) => {
                    let space = if is_list { "" } else { "\n" };
                    let sign = sign(word, value);
                    let help = filled(&(meaning(word, help) + row.help_suffix()), 4);
                    page.push_str(&format!("{space}  {word}{sign}{value}\n{help}"));
                }
            }
            is_list = !matches!(row, Text(_));
        }
        page.push_str(&examples_section(&format!("{program} {}", self.name), self.examples));
        page
    }
}

/// Formats examples as indented shell commands that start with `prefix`. They are never word-wrapped, so they
/// can be pasted into a shell.
pub fn example_lines(prefix: &str, examples: &[&str]) -> String {
    let mut lines = String::new();
    for arguments in examples {
        lines.push_str(format!("  {prefix} {}", arguments.replace('\n', " \\\n    ")).trim_end());
        lines.push('\n');
    }
    lines
}

/// The last section of a help page: a heading, followed by [`example_lines`].
pub fn examples_section(prefix: &str, examples: &[&str]) -> String {
    format!("\nExamples:\n\n{}", example_lines(prefix, examples))
}

/// The text in lines that fit a terminal, each of which begins with this many spaces.
pub fn filled(text: &str, indent: usize) -> String {
    wrapped(&format!("{:indent$}{text}\n", ""), indent)
}
