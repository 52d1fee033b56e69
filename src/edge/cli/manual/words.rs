//! A uniform description of the arguments of the server and the subcommands.

use etchd_member::config::commands::meaning;
use etchd_member::config::flags::{Class, FLAGS, Flag, GATES, Group, Kind, STAGES};
use etchd_tool::command::{Command, Row};

/// A flag, a `NAME=VALUE` setting, or a literal word.
pub(super) struct Word {
    /// The name. Only a flag's name starts with two dashes.
    pub name: String,
    pub value: Value,
    pub help: String,
}

/// What a value may be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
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

impl Value {
    /// The value type for a placeholder in the table of commands.
    pub(super) fn named(text: &str) -> Value {
        match text {
            "" => Value::Switch,
            "DIR" => Value::Directory,
            "FILE" | "SOURCE" => Value::File,
            _ if text.contains('|') => Value::OneOf(text.split('|').map(str::to_owned).collect()),
            _ => Value::Other(text.to_owned()),
        }
    }

    /// The value of a flag of the server.
    pub(super) fn of(flag: &Flag) -> Value {
        let owned = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        // These flags validate their own values, so their `Kind` does not list them.
        match flag.name {
            "auto-compaction-mode" => return Value::named("periodic|revision"),
            "log-format" => return Value::named("json|console"),
            "log-level" => return Value::named("debug|info|warn|error|panic|fatal"),
            "metrics" => return Value::named("basic|extensive"),
            "tls-min-version" | "tls-max-version" => return Value::named("TLS1.2|TLS1.3"),
            "data-dir" | "wal-dir" => return Value::Directory,
            _ => {}
        }
        match flag.kind {
            Kind::Bool => Value::Switch,
            Kind::Path => Value::File,
            Kind::OneOf(words) => Value::OneOf(owned(words)),
            Kind::SomeOf(words) => Value::SomeOf(owned(words)),
            Kind::Gates => {
                let gates = GATES.iter().filter(|gate| gate.class == Class::Works).map(|gate| gate.name);
                let all = STAGES.into_iter().chain(gates);
                Value::SomeOf(
                    all.flat_map(|gate| [format!("{gate}=true"), format!("{gate}=false")]).collect(),
                )
            }
            Kind::Text => Value::Other("TEXT".to_owned()),
            Kind::Int | Kind::Uint | Kind::Uint32 => Value::Other("NUMBER".to_owned()),
            Kind::Size | Kind::SignedSize => Value::Other("SIZE".to_owned()),
            Kind::Duration => Value::Other("TIME".to_owned()),
            Kind::Urls | Kind::Origins => Value::Other("URL,...".to_owned()),
        }
    }

    /// The value's placeholder in help text.
    pub(super) fn shown(&self) -> String {
        match self {
            Value::Switch => String::new(),
            Value::OneOf(words) => words.join("|"),
            Value::SomeOf(_) => "WORD,...".to_owned(),
            Value::File => "FILE".to_owned(),
            Value::Directory => "DIR".to_owned(),
            Value::Other(text) => text.clone(),
        }
    }
}

/// The server flags that have an effect, under their current names.
pub(super) fn of_server() -> Vec<Word> {
    let flags = FLAGS.iter().filter(|flag| flag.class == Class::Works && flag.group != Group::Deprecated);
    let word = |flag: &Flag| Word {
        name: format!("--{}", flag.name),
        value: Value::of(flag),
        help: flag.help.to_owned(),
    };
    flags.map(word).collect()
}

/// The flags and settings of a subcommand.
pub(super) fn of(command: &Command) -> Vec<Word> {
    let word = |row: &Row| match *row {
        Row::Text(_) => None,
        Row::Word(name, value, help) | Row::Repeatable(name, value, help) => Some(Word {
            name: name.to_owned(),
            value: Value::named(value),
            help: meaning(name, help) + row.help_suffix(),
        }),
    };
    command.rows.iter().filter_map(word).collect()
}
