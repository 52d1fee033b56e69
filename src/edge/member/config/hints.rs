//! "Did you mean" hints for unknown arguments and environment variables.

use super::commands::{self, COMMANDS};
use super::flags::{self, FLAGS, Flag, FlagKind, FlagSupport, HelpGroup};
use etchd_tool::command::HelpRow;
use etchd_tool::command_line::nearest;

/// The commands of etcdctl and of etcdutl that `etchd` does not have.
const OF_ETCDCTL: [&str; 16] = [
    "alarm",
    "auth",
    "check",
    "compaction",
    "defrag",
    "downgrade",
    "elect",
    "hashkv",
    "lease",
    "lock",
    "make-mirror",
    "move-leader",
    "role",
    "snapshot",
    "txn",
    "user",
];

/// The server flags that are worth suggesting.
fn current_flags() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(|flag| flag.class == FlagSupport::Works && flag.group != HelpGroup::Deprecated)
}

/// A hint for an unknown server flag. `name` has no leading dashes.
pub fn for_flag(name: &str) -> Option<String> {
    let has_it = |row: &HelpRow| row.flag().is_some_and(|(flag, _)| flag == name);
    if let Some(command) = COMMANDS.iter().find(|command| command.rows.iter().any(has_it)) {
        let command = command.name;
        return Some(format!(
            "--{name} belongs to a subcommand, as in: etchd {command} --{name} ...; etcdctl has more \
             commands and flags"
        ));
    }
    nearest(name, current_flags().map(|flag| flag.name)).map(|name| format!("did you mean --{name}?"))
}

/// A hint for an environment variable that matches no flag.
pub fn for_variable(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-");
    // Empty variables of known flags are reported too, and need no hint.
    flags::find(&name).is_none().then_some(())?;
    let flag = flags::find(nearest(&name, current_flags().map(|flag| flag.name))?)?;
    Some(format!("did you mean {}?", flag.variable()))
}

/// A hint for an argument that is not a flag. `before` is the preceding argument.
pub fn for_word(word: &str, before: Option<&str>) -> String {
    let switch = before.and_then(|flag| flags::find(flag.trim_start_matches('-')));
    if let Some(Flag { name, .. }) =
        switch.filter(|flag| flag.kind == FlagKind::Bool && flag.class != FlagSupport::Legacy)
    {
        return format!("--{name} takes a value only after an equals sign: --{name}=true or --{name}=false");
    }
    if commands::find(word).is_some() {
        return format!("put the subcommand before its flags: etchd {word} ...");
    }
    if OF_ETCDCTL.contains(&word) {
        return format!(
            "run etcdctl {word}, which ships with etcd and works with etchd; etchd's built-in client has \
             only get, put, del, watch and endpoint health"
        );
    }
    if flags::find(word).is_some() {
        return format!("did you mean --{word}?");
    }
    match nearest(word, COMMANDS.iter().map(|command| command.name)) {
        Some(name) => format!("did you mean etchd {name}?"),
        None => "etchd without a subcommand starts a server; etchd --help lists the subcommands and flags"
            .to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_fits_the_mistake() {
        for (word, before, expected) in [
            ("tpo", None, "did you mean etchd top?"),
            ("delete", None, "did you mean etchd del?"),
            ("lease", None, "run etcdctl lease,"),
            ("data-dir", None, "did you mean --data-dir?"),
            ("top", Some("x"), "put the subcommand before its flags"),
            ("false", Some("--pre-vote"), "--pre-vote takes a value only after an equals sign"),
            ("start", None, "etchd without a subcommand starts a server"),
            ("", None, "etchd without a subcommand starts a server"),
        ] {
            assert!(for_word(word, before).starts_with(expected), "{word}: {}", for_word(word, before));
        }
        assert_eq!(for_flag("data-dri").unwrap(), "did you mean --data-dir?");
        assert_eq!(for_flag("listen-client-url").unwrap(), "did you mean --listen-client-urls?");
        assert!(for_flag("endpoints").unwrap().starts_with("--endpoints belongs to a subcommand"));
        assert_eq!(for_flag("bogus"), None);
        assert_eq!(for_variable("ETCD_DATADIR").unwrap(), "did you mean ETCD_DATA_DIR?");
        assert_eq!((for_variable("ETCD_PORT"), for_variable("ETCD_WAL_DIR")), (None, None));
    }
}
