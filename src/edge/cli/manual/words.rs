//! A uniform description of the arguments of the server and the subcommands.

use etchd_member::config::commands::meaning;
use etchd_member::config::flags::{FLAGS, Flag, FlagKind, FlagSupport, GATES, HelpGroup, STAGES};
use etchd_tool::command::{Command, HelpRow};

/// A flag, a `NAME=VALUE` setting, or a literal word.
pub(super) struct CommandWord {
    /// The name. Only a flag's name starts with two dashes.
    pub name: String,
    pub value: ValueHint,
    pub help: String,
}

/// What a value may be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ValueHint {
    /// No value is needed, but a flag accepts `true` or `false`.
    Switch,
    /// One of these.
    OneOf(Vec<String>),
    /// A comma-separated list of these.
    SomeOf(Vec<String>),
    File,
    Directory,
    /// Any text. The string is its placeholder.
    Other(String),
}

impl ValueHint {
    /// The value type for a placeholder in the table of commands.
    pub(super) fn from_placeholder(text: &str) -> ValueHint {
        match text {
            "" => ValueHint::Switch,
            "DIR" => ValueHint::Directory,
            "FILE" | "SOURCE" => ValueHint::File,
            _ if text.contains('|') => ValueHint::OneOf(text.split('|').map(str::to_owned).collect()),
            _ => ValueHint::Other(text.to_owned()),
        }
    }

    /// The values that a server flag accepts.
    pub(super) fn of(flag: &Flag) -> ValueHint {
        let owned = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        // These flags validate their own values, so their `FlagKind` does not list them.
        match flag.name {
            "auto-compaction-mode" => return ValueHint::from_placeholder("periodic|revision"),
            "log-format" => return ValueHint::from_placeholder("json|console"),
            "log-level" => return ValueHint::from_placeholder("debug|info|warn|error|panic|fatal"),
            "metrics" => return ValueHint::from_placeholder("basic|extensive"),
            "tls-min-version" | "tls-max-version" => return ValueHint::from_placeholder("TLS1.2|TLS1.3"),
            "data-dir" | "wal-dir" => return ValueHint::Directory,
            _ => {}
        }
        match flag.kind {
            FlagKind::Bool => ValueHint::Switch,
            FlagKind::Path => ValueHint::File,
            FlagKind::OneOf(words) => ValueHint::OneOf(owned(words)),
            FlagKind::SomeOf(words) => ValueHint::SomeOf(owned(words)),
            FlagKind::Gates => {
                let gates =
                    GATES.iter().filter(|gate| gate.class == FlagSupport::Works).map(|gate| gate.name);
                let all = STAGES.into_iter().chain(gates);
                ValueHint::SomeOf(
                    all.flat_map(|gate| [format!("{gate}=true"), format!("{gate}=false")]).collect(),
                )
            }
            FlagKind::Text => ValueHint::Other("TEXT".to_owned()),
            FlagKind::Int | FlagKind::Uint | FlagKind::Uint32 => ValueHint::Other("NUMBER".to_owned()),
            FlagKind::Size | FlagKind::SignedSize => ValueHint::Other("SIZE".to_owned()),
            FlagKind::Duration => ValueHint::Other("TIME".to_owned()),
            FlagKind::Urls | FlagKind::Origins => ValueHint::Other("URL,...".to_owned()),
        }
    }

    /// The value's placeholder in help text.
    pub(super) fn placeholder(&self) -> String {
        match self {
            ValueHint::Switch => String::new(),
            ValueHint::OneOf(words) => words.join("|"),
            ValueHint::SomeOf(_) => "WORD,...".to_owned(),
            ValueHint::File => "FILE".to_owned(),
            ValueHint::Directory => "DIR".to_owned(),
            ValueHint::Other(text) => text.clone(),
        }
    }
}

/// The server flags that have an effect, under their current names.
pub(super) fn server_flags() -> Vec<CommandWord> {
    let flags =
        FLAGS.iter().filter(|flag| flag.class == FlagSupport::Works && flag.group != HelpGroup::Deprecated);
    let word = |flag: &Flag| CommandWord {
        name: format!("--{}", flag.name),
        value: ValueHint::of(flag),
        help: flag.help.to_owned(),
    };
    flags.map(word).collect()
}

/// The flags and settings of a subcommand.
pub(super) fn of(command: &Command) -> Vec<CommandWord> {
    let word = |row: &HelpRow| match *row {
        HelpRow::Text(_) => None,
        HelpRow::Word(name, value, help) | HelpRow::Repeatable(name, value, help) => Some(CommandWord {
            name: name.to_owned(),
            value: ValueHint::from_placeholder(value),
            help: meaning(name, help) + row.help_suffix(),
        }),
    };
    command.rows.iter().filter_map(word).collect()
}
