//! The description of a subcommand, which drives its argument parsing and its help page.

use etchd_stdx::text::wrapped;

/// A subcommand of `etchd` or `etchd-backup`.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The subcommand's name on the command line.
    pub name: &'static str,
    /// The arguments on the usage line. If the first one is a file or a directory, it is called `SOURCE` or `DIR`.
    pub arguments: &'static str,
    /// What the subcommand does, in one sentence.
    pub summary: &'static str,
    /// The arguments of each example, without the names of the program and the command. A newline marks where
    /// a long example continues on the next line.
    pub examples: &'static [&'static str],
    /// The rest of the help page.
    pub rows: &'static [HelpRow],
}

/// A part of a help page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HelpRow {
    /// A paragraph.
    Text(&'static str),
    /// A flag or keyword, its value placeholder, and its description. A flag begins with two dashes. The
    /// placeholders `DIR` and `FILE` mean paths, `a|b` lists literal choices, and an empty one means no value. An
    /// empty description means that of the server flag with the same name.
    Word(&'static str, &'static str, &'static str),
    /// Like [`HelpRow::Word`], for a flag whose values accumulate when it is repeated.
    Repeatable(&'static str, &'static str, &'static str),
}

use HelpRow::{Repeatable, Text, Word};

impl HelpRow {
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

/// The paragraph before the flags of subcommands that connect to running servers.
pub const REMOTE: HelpRow =
    Text("These flags also work as environment variables, such as ETCDCTL_ENDPOINTS.");
/// The flag for a user with the role root.
pub const USER: HelpRow =
    Word("--user", "NAME[:PASSWORD]", "User with the root role, if authentication is enabled.");
/// The flag for the user's password.
pub const PASSWORD: HelpRow = Word(
    "--password",
    "PASSWORD",
    "Password for --user. If neither flag includes it, you are prompted for it.",
);
/// The flag for the CAs that verify the server.
pub const CACERT: HelpRow = Word("--cacert", "FILE", "CA bundle for verifying the server's certificate.");
/// The flag for the client certificate.
pub const CERT: HelpRow = Word("--cert", "FILE", "Client certificate to present to the server (mTLS).");
/// The flag for the client certificate's private key.
pub const KEY: HelpRow = Word("--key", "FILE", "Private key for --cert.");
/// The flag that disables verification of the server certificate.
pub const SKIP_VERIFY: HelpRow =
    Word("--insecure-skip-tls-verify", "", "Do not verify the server's certificate.");
/// The flag that enables TLS without naming a file.
pub const INSECURE_TRANSPORT: HelpRow =
    Word("--insecure-transport", "", "Set to false to use TLS for endpoints without http:// or https://.");
/// The flag for the connect timeout.
pub const DIAL_TIMEOUT: HelpRow =
    Word("--dial-timeout", "TIME", "How long to wait for a connection. The default is at most 5s.");
/// The flag for the per-server request timeout.
pub const TIMEOUT: HelpRow =
    Word("--command-timeout", "TIME", "How long to wait for each server. The default is 5s.");
/// The last row of a command that etcdctl also has.
pub const SEE_ETCDCTL: HelpRow = Text(
    "etcd's own etcdctl has more flags and commands, covering ranges, leases, transactions, members and \
     users.",
);

/// The separator between `word` and its value placeholder in help text: a space after a flag, `=` after a setting,
/// and nothing if there is no value.
pub fn value_separator(word: &str, value: &str) -> &'static str {
    match () {
        () if value.is_empty() => "",
        () if word.starts_with('-') => " ",
        () => "=",
    }
}

impl Command {
    /// True if etcdctl also has this command.
    pub fn exists_in_etcdctl(&self) -> bool {
        self.rows.contains(&SEE_ETCDCTL)
    }

    /// The help page of this command of `program`.
    pub fn help(&self, program: &str) -> String {
        self.help_with(program, |_, help| help.to_owned())
    }

    /// Like [`Command::help`], but calls `meaning(name, description)` to supply each flag's description.
    pub fn help_with(&self, program: &str, meaning: fn(&str, &str) -> String) -> String {
        let call = format!("{program} {} {}", self.name, self.arguments);
        let mut page = format!("Usage:\n\n  {}\n{}", call.trim_end(), wrap_indented(self.summary, 4));
        let mut is_list = false;
        for row in self.rows {
            match row {
                Text(text) => page.push_str(&format!("\n{}", wrap_indented(text, 2))),
                Word(word, value, help) | Repeatable(word, value, help) => {
                    let space = if is_list { "" } else { "\n" };
                    let sign = value_separator(word, value);
                    let help = wrap_indented(&(meaning(word, help) + row.help_suffix()), 4);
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

/// Wraps the text to terminal width, indenting each line by `indent` spaces.
pub fn wrap_indented(text: &str, indent: usize) -> String {
    wrapped(&format!("{:indent$}{text}\n", ""), indent)
}
