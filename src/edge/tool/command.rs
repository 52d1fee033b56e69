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
    /// text for no value. An empty meaning is that of the server's flag. Each value of a flag counts if its
    /// meaning ends with "It may be given several times."
    Word(&'static str, &'static str, &'static str),
}

use Row::{Text, Word};

/// The text before the flags of programs that ask running servers.
pub const REMOTE: Row = Text("Each of the following flags is also a variable, such as ETCDCTL_ENDPOINTS.");
/// The flag for a user with the role root.
pub const USER: Row =
    Word("--user", "NAME[:PASSWORD]", "A user with the role root, if authentication is on.");
/// The flag for the password of a user.
pub const PASSWORD: Row = Word(
    "--password",
    "PASSWORD",
    "The password. Without it and without one after the name, it is asked for.",
);
/// The flag for the authorities of a server.
pub const CACERT: Row = Word("--cacert", "FILE", "The authorities of the server's certificate.");
/// The flag for the certificate of a client.
pub const CERT: Row = Word("--cert", "FILE", "The certificate that is shown to the server.");
/// The flag for the key of that certificate.
pub const KEY: Row = Word("--key", "FILE", "The key of that certificate.");
/// The flag that accepts every certificate.
pub const SKIP_VERIFY: Row = Word("--insecure-skip-tls-verify", "", "Accept every certificate.");
/// The flag that asks for TLS without naming a file.
pub const INSECURE_TRANSPORT: Row =
    Word("--insecure-transport", "", "With =false, use TLS for addresses without http:// or https://.");
/// The flag for the time that a connection may take.
pub const DIAL_TIMEOUT: Row =
    Word("--dial-timeout", "TIME", "How long to wait for a connection. The default is at most 5s.");
/// The flag for the time that a server has.
pub const TIMEOUT: Row =
    Word("--command-timeout", "TIME", "How long to wait for each server. The default is 5s.");
/// The last row of a command that etcdctl has, too.
pub const SEE_ETCDCTL: Row = Text(
    "etcdctl, which comes with etcd, has more flags and commands: for ranges, leases, transactions, members and users.",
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
                Word(word, value, help) => {
                    let space = if is_list { "" } else { "\n" };
                    let sign = sign(word, value);
                    let help = filled(&meaning(word, help), 4);
                    page.push_str(&format!("{space}  {word}{sign}{value}\n{help}"));
                }
            }
            is_list = matches!(row, Word(..));
        }
        page
    }
}

/// The text in lines that fit a terminal, each of which begins with this many spaces.
pub fn filled(text: &str, indent: usize) -> String {
    wrapped(&format!("{:indent$}{text}\n", ""), indent)
}
