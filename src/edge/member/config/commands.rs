//! The table of subcommands, such as `etchd import`. It drives their argument parsing, their help pages, the man
//! page and the shell completions.

use std::fmt::Write as _;

use super::flags;
use etchd_stdx::text::wrapped;
use etchd_tool::command::HelpRow::{Repeatable, Text, Word};
use etchd_tool::command::{
    CACERT, CERT, Command, DIAL_TIMEOUT, HelpRow, INSECURE_TRANSPORT, KEY, PASSWORD, REMOTE, SEE_ETCDCTL,
    SKIP_VERIFY, TIMEOUT, USER, wrap_indented,
};

const WRITE_OUT: HelpRow =
    Word("--write-out", "table|json", "Output format (also -w). JSON is printed once.");

// Rows shared by the subcommands that mirror etcdctl.
const PREFIX: HelpRow =
    Word("--prefix", "", "Match all keys that start with KEY. An empty KEY (\"\") matches every key.");
const ANY_ENDPOINT: HelpRow = Repeatable(
    "--endpoints",
    "HOST:PORT,...",
    "Servers to try until one responds. The default is 127.0.0.1:2379.",
);
const EACH_ENDPOINT: HelpRow = Repeatable(
    "--endpoints",
    "HOST:PORT,...",
    "Servers to contact, each individually. The default is 127.0.0.1:2379.",
);
const ANY_USER: HelpRow =
    Word("--user", "NAME[:PASSWORD]", "User to log in as, if authentication is enabled.");
const MONITORING_USER: HelpRow = Word(
    "--user",
    "NAME[:PASSWORD]",
    "User who may read all keys or has the server's --monitoring-role, if authentication is enabled.",
);
const SIMPLE: HelpRow = Word("--write-out", "simple", "Output format (also -w). Only simple is supported.");

// The rows that `inspect --export` and `recover` share.
const BUMP_REVISION: HelpRow = Word(
    "--bump-revision",
    "NUMBER",
    "Increase the revision by this amount and compact the history, so that clients with a cached revision \
     list again. The default is 1000000000 if writes may be missing, and otherwise 0, which keeps the \
     revision and the history.",
);
const ROOT_PASSWORD_FILE: HelpRow = Word(
    "--root-password-file",
    "FILE",
    "Delete all users and roles, and enable authentication with a new root user whose password is in FILE. \
     If changes to users or roles may be missing, this flag or --allow-stale-auth is required.",
);
const ALLOW_STALE_AUTH: HelpRow = Word(
    "--allow-stale-auth",
    "",
    "Keep users and roles as they were found. Deleted users, revoked permissions and old passwords may work \
     again, and authentication may be off.",
);

/// All subcommands, in the order of the help page.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "get",
        arguments: "KEY",
        summary: "Print a key and its value.",
        examples: &["/app/config", "/app/ --prefix --keys-only --endpoints node1:2379"],
        rows: &[
            Text(
                "Exits with 0 if a server responds, even if the key does not exist, and with 1 otherwise. \
                 The read requires a quorum, so etchd get health works as a health check.",
            ),
            PREFIX,
            Word("--rev", "REVISION", "Read the data as of this revision."),
            Word("--limit", "NUMBER", "Maximum number of keys to print."),
            Word("--keys-only", "", "Print empty lines instead of the values."),
            Word("--print-value-only", "", "Print only the values."),
            Word(
                "--consistency",
                "l|s",
                "Read consistency: l (linearizable, the default) or s (serializable). A member serves \
                 serializable reads locally, so they may be stale.",
            ),
            REMOTE,
            ANY_ENDPOINT,
            ANY_USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            TIMEOUT,
            SIMPLE,
            SEE_ETCDCTL,
        ],
    },
    Command {
        name: "put",
        arguments: "KEY [VALUE]",
        summary: "Set the value of a key.",
        examples: &["/app/log-level debug --endpoints node1:2379"],
        rows: &[
            Text(
                "If VALUE is omitted, all of standard input is used. Put -- before a key or value that \
                 starts with a dash.",
            ),
            REMOTE,
            ANY_ENDPOINT,
            ANY_USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            TIMEOUT,
            SIMPLE,
            SEE_ETCDCTL,
        ],
    },
    Command {
        name: "del",
        arguments: "KEY",
        summary: "Delete a key, and print how many keys were deleted.",
        examples: &["/app/cache/ --prefix --endpoints node1:2379"],
        rows: &[
            PREFIX,
            REMOTE,
            ANY_ENDPOINT,
            ANY_USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            TIMEOUT,
            SIMPLE,
            SEE_ETCDCTL,
        ],
    },
    Command {
        name: "watch",
        arguments: "KEY",
        summary: "Print changes to a key until interrupted with Ctrl-C.",
        examples: &["/app/ --prefix --rev 9569"],
        rows: &[
            Text(
                "Each event is printed as three lines: PUT or DELETE, the key, and the value. If the server \
                 stops, becomes unresponsive or loses its leader, the command exits with 1 and prints the \
                 revision to resume from.",
            ),
            PREFIX,
            Word("--rev", "REVISION", "Start watching at this revision. The first revision is 1."),
            REMOTE,
            ANY_ENDPOINT,
            ANY_USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            TIMEOUT,
            SIMPLE,
            SEE_ETCDCTL,
        ],
    },
    Command {
        name: "endpoint",
        arguments: "health",
        summary: "Check server health with 'endpoint health'.",
        examples: &["health --cluster --endpoints node1:2379"],
        rows: &[
            Word(
                "health",
                "",
                "Exits with 0 if every server can reach a quorum and no alarm is active, and with 1 \
                 otherwise.",
            ),
            REMOTE,
            Word("--cluster", "", "Check all members of the cluster that --endpoints belongs to."),
            EACH_ENDPOINT,
            ANY_USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            TIMEOUT,
            SIMPLE,
            SEE_ETCDCTL,
        ],
    },
    Command {
        name: "enable-auth",
        arguments: "",
        summary: "Create the root user, and enable authentication.",
        examples: &["--user root --endpoints node1:2379"],
        rows: &[
            Text(
                "While authentication is disabled, an existing root user is replaced. Once it is enabled, this only checks the password.",
            ),
            REMOTE,
            ANY_ENDPOINT,
            Word("--user", "NAME[:PASSWORD]", "The name must be root."),
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            TIMEOUT,
        ],
    },
    Command {
        name: "member",
        arguments: "replace NAME",
        summary: "Replace a cluster member with 'member replace NAME'.",
        examples: &[
            "replace node3 --endpoints node1:2379",
            "replace node3 --endpoints node1:2379\n--peer-urls http://node4:2380",
        ],
        rows: &[
            Word(
                "replace",
                "",
                "Checks that the other voters are healthy, removes the voter NAME, adds a learner, and prints \
                 how to start it. Run the same command again to promote the learner, or to resume after an \
                 interruption. No data is deleted.",
            ),
            Text(
                "Exits with 0 if the member is replaced, 3 if the new member has yet to start or catch up, \
                 and 1 on failure. Progress is saved in $XDG_STATE_HOME/etchd, by default \
                 ~/.local/state/etchd, so run it again as the same user on the same machine.",
            ),
            Word("--peer-urls", "URLS", "Peer URLs of the new member. The default is the old member's."),
            Word(
                "--id",
                "ID",
                "Confirm the removal with the old member's ID. Required if it is running or is itself the \
                 latest replacement, or if the cluster has learners.",
            ),
            REMOTE,
            Word(
                "--endpoints",
                "HOST:PORT,...",
                "One or more of the other voters; the rest are discovered. The default is 127.0.0.1:2379.",
            ),
            USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            TIMEOUT,
        ],
    },
    Command {
        name: "migrate",
        arguments: "",
        summary: "Show the next step in migrating an etcd cluster to etchd.",
        examples: &["--endpoints node1:2379", "--back --endpoints node1:2379"],
        rows: &[
            Text(
                "Reports the migration status, any blockers, and the commands to run next, without changing \
                 anything. Exits with 0 if the next step is safe or the migration is complete, 3 if you need \
                 to wait, and 1 if the migration is blocked.",
            ),
            Word("--back", "", "Show the steps for a rollback from etchd to etcd."),
            Word(
                "--in-place",
                "",
                "With --back, convert each member's data instead of replacing the member.",
            ),
            Word("--after", "TIME", "How long the shadow's data must match the voters'. The default is 24h."),
            Word(
                "--allow-older-etcd",
                "",
                "Proceed even if a member runs an etcd release that applies some requests differently, which \
                 can make the members' data diverge.",
            ),
            Word(
                "--voters",
                "NUMBER",
                "Expected number of voters, for --back. By default an odd number is expected.",
            ),
            Word("--write-out", "table|json", "Output format (also -w)."),
            REMOTE,
            Word(
                "--endpoints",
                "HOST:PORT,...",
                "One or more members; the rest are discovered. The default is 127.0.0.1:2379.",
            ),
            USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            TIMEOUT,
        ],
    },
    Command {
        name: "import",
        arguments: "SOURCE --data-dir DIR",
        summary: "Create a data directory from etcd's data directory or a snapshot.",
        examples: &[
            "/var/lib/etcd --data-dir /var/lib/etchd/data",
            "backup.db --data-dir /var/lib/etchd/data\n--bump-revision 1000000000 --mark-compacted",
        ],
        rows: &[
            Text(
                "SOURCE is the data directory of a stopped etcd member (3.4 to 3.7), or a snapshot saved by \
                 etcdctl. It is never modified.",
            ),
            Word(
                "--data-dir",
                "DIR",
                "Data directory to create. If it exists, it must be empty or hold an interrupted import of \
                 the same SOURCE, which is then resumed.",
            ),
            Word(
                "--config-file",
                "FILE",
                "The server's configuration file. Its directories, and for a snapshot its name and cluster, apply \
                 unless flags override them.",
            ),
            Word(
                "--force-new-cluster",
                "",
                "Import as a single-member cluster, even if the source cluster has other members.",
            ),
            Word(
                "--wal-dir",
                "DIR",
                "Directory for the new WAL, if the server will run with --wal-dir. It must not already \
                 contain a WAL.",
            ),
            Word(
                "--v2-deprecation",
                "STAGE",
                "With write-only-drop-data, import etcd data that has v2 keys without them.",
            ),
            Word("--source-wal-dir", "DIR", "WAL directory of SOURCE, if etcd ran with --wal-dir."),
            Word(
                "--skip-hash-check",
                "",
                "Accept a database that has no checksum because it was copied from member/snap/db.",
            ),
            Text(
                "The following flags bootstrap a new cluster, as with `etcdutl snapshot restore`. Importing \
                 a snapshot always creates a new cluster. For a multi-member cluster, import the same \
                 snapshot for each member, then start them all.",
            ),
            Word("--name", "NAME", ""),
            Word("--initial-cluster", "NAME=URL,...", ""),
            Word("--initial-cluster-token", "WORD", ""),
            Word("--initial-advertise-peer-urls", "URLS", ""),
            Word(
                "--bump-revision",
                "NUMBER",
                "Increase the revision by this amount, so that clients never see a revision number reused. \
                 Requires --mark-compacted.",
            ),
            Word(
                "--mark-compacted",
                "",
                "Cancel watches that started before the restore, as a compaction would. Requires \
                 --bump-revision.",
            ),
        ],
    },
    Command {
        name: "rollback",
        arguments: "--to VERSION --data-dir DIR",
        summary: "Convert a stopped member's data directory to etcd's format.",
        examples: &["--to 3.6 --data-dir /var/lib/etcd", "--to 0.7 --data-dir /var/lib/etchd/data"],
        rows: &[
            Text(
                "etcd then starts with its usual flags and rejoins the cluster as the same member. Roll back \
                 one member at a time. If that etcd version could not start or take writes, or disk space is short, the \
                 command exits with 1 and changes nothing. If it is interrupted, run it again with the same \
                 flags.",
            ),
            Word(
                "--to",
                "VERSION",
                "The etcd version that you will start, such as 3.6 or 3.6.4. With 0.7, the command only renames the WAL files \
                 for that release of etchd.",
            ),
            Word(
                "--data-dir",
                "DIR",
                "Data directory to convert. etchd's files are kept in member/rolled-back.",
            ),
            Word("--wal-dir", "DIR", "WAL directory, if the server runs with --wal-dir."),
            Word(
                "--quota-backend-bytes",
                "BYTES",
                "The quota that etcd will run with, which the data has to fit. Defaults to the server's.",
            ),
            Word(
                "--allow-older-etcd",
                "",
                "Convert although authentication or a NOSPACE alarm is on and that etcd version then applies \
                 requests that the other members reject.",
            ),
        ],
    },
    Command {
        name: "inspect",
        arguments: "DIR",
        summary: "Summarize a data directory and check that a server can use it.",
        examples: &["/var/lib/etchd/data", "/var/lib/etchd/data --export saved.db"],
        rows: &[
            Text(
                "This command is read-only. It also works while a server is using the directory, but may \
                 then miss the latest writes, and exits with 3 if the server leaves it too little memory. If \
                 DIR is a file, the command checks whether it is a valid snapshot.",
            ),
            Word("--wal-dir", "DIR", "WAL directory, if the WAL is outside the data directory."),
            Word(
                "--export",
                "FILE",
                "Save all readable data as a snapshot, and list what is lost. The directory may be corrupt \
                 and is not modified, but its server must be stopped. FILE must not exist. Restore it with \
                 etchd import or etcdutl snapshot restore.",
            ),
            Text("The following flags apply to --export."),
            BUMP_REVISION,
            ROOT_PASSWORD_FILE,
            ALLOW_STALE_AUTH,
        ],
    },
    Command {
        name: "recover",
        arguments: "DIR [DIR ...]",
        summary: "Create a new cluster from the survivors of permanent quorum loss.",
        examples: &["/var/lib/etchd/data /var/lib/etchd/from-node2"],
        rows: &[
            Text(
                "Examines the surviving members' data directories, selects the one with the latest data, and \
                 reports what may be lost. The directories can be copies from other machines. Stop their \
                 servers first.",
            ),
            Repeatable(
                "--wal-dir",
                "DIR",
                "WAL directory for the preceding data directory, if its server ran with --wal-dir.",
            ),
            Word(
                "--yes",
                "",
                "Skip the confirmation prompt. Outside a terminal, nothing is changed without this flag.",
            ),
            BUMP_REVISION,
            ROOT_PASSWORD_FILE,
            ALLOW_STALE_AUTH,
        ],
    },
    Command {
        name: "set",
        arguments: "[SETTING=VALUE ...]",
        summary: "Show or change the runtime settings of running servers.",
        examples: &["log-level=debug quota-backend-bytes=8GiB"],
        rows: &[
            Text(
                "Settings take the same values as the corresponding server flags. Changes last until the \
                 server restarts and reverts to its flags, but a raised quota stays while the data needs it. \
                 While authentication is disabled, a server accepts changes \
                 only from its own machine.",
            ),
            Word("log-level", "debug|info|warn|error|fatal", "Minimum log level."),
            Word(
                "quota-backend-bytes",
                "NUMBER",
                "Storage quota, in bytes or with a unit. A negative value disables the quota.",
            ),
            Word(
                "warning-apply-duration",
                "TIME",
                "Log a warning when applying a Raft entry takes longer than this.",
            ),
            Word(
                "warning-unary-request-duration",
                "TIME",
                "Log a warning when a unary request takes longer than this.",
            ),
            Word(
                "auto-compaction-mode",
                "periodic|revision",
                "Whether retention is measured in time or in revisions. Set auto-compaction-retention along \
                 with it.",
            ),
            Word(
                "auto-compaction-retention",
                "HISTORY",
                "History to keep: a duration such as 8h, or a number of revisions. 0 keeps all history.",
            ),
            Word("client-max-requests-per-second", "NUMBER", ""),
            Word("client-max-watches", "NUMBER", ""),
            Word("client-max-bytes", "NUMBER", ""),
            Word("greedy-client-percent", "NUMBER", ""),
            Word("access-log-sample", "NUMBER", ""),
            Word("access-log-keys", "prefix|whole", ""),
            REMOTE,
            Word(
                "--endpoints",
                "HOST:PORT,...",
                "Servers to contact, each individually. The default is 127.0.0.1:2379.",
            ),
            USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            TIMEOUT,
        ],
    },
    Command {
        name: "top",
        arguments: "",
        summary: "Show server load and the clients and key prefixes that cause it.",
        examples: &["--sort requests", "--once --window minute --sort bytes -w json"],
        rows: &[
            Text(
                "In a terminal, the display updates live and its last line lists the keyboard shortcuts. \
                 READ MS and WRITE MS show median and 99th percentile latency. While authentication is \
                 disabled, a server responds only to local clients and clients with a certificate.",
            ),
            Word("--sort", "cpu|requests|bytes|watches|events", "Column to sort by. The default is cpu."),
            Word(
                "--window",
                "now|minute|hour",
                "Time window to show. The default is now, the last three seconds.",
            ),
            Word("--cluster", "", "Show all members of the cluster that --endpoints belongs to."),
            Word("--once", "", "Print the statistics once and exit, as when there is no terminal."),
            WRITE_OUT,
            REMOTE,
            Word(
                "--endpoints",
                "HOST:PORT,...",
                "Servers whose statistics are summed. The default is 127.0.0.1:2379.",
            ),
            MONITORING_USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            TIMEOUT,
        ],
    },
    Command {
        name: "size",
        arguments: "[PREFIX]",
        summary: "Show key counts and sizes by prefix on a running server.",
        examples: &["/registry/ --depth 1"],
        rows: &[
            Text(
                "BYTES and VERSIONS include history; compaction frees everything not counted in CURRENT. \
                 While authentication is disabled, a server responds only to local clients and clients with \
                 a certificate.",
            ),
            Word(
                "--depth",
                "1|2|3|4",
                "Number of slash-delimited levels to show below PREFIX. The default is 2.",
            ),
            WRITE_OUT,
            REMOTE,
            Word(
                "--endpoints",
                "HOST:PORT,...",
                "Servers to try until one responds. The default is 127.0.0.1:2379.",
            ),
            MONITORING_USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            Word("--command-timeout", "TIME", "How long to wait for the response. The default is 5m."),
        ],
    },
    Command {
        name: "completion",
        arguments: "bash|zsh|fish",
        summary: "Print a shell completion script.",
        examples: &["fish > ~/.config/fish/completions/etchd.fish"],
        rows: &[
            Text(
                "The etchd packages install these scripts where shells find them. If you did not install a \
                 package, load the script at shell startup:",
            ),
            Word("bash", "", "In ~/.bashrc: source <(etchd completion bash)"),
            Word("zsh", "", "In ~/.zshrc, after compinit: source <(etchd completion zsh)"),
            Word("fish", "", "In ~/.config/fish/config.fish: etchd completion fish | source"),
        ],
    },
    Command {
        name: "man",
        arguments: "",
        summary: "Print the man page. To read it, run etchd man | man -l -",
        examples: &["| man -l -"],
        rows: &[],
    },
    Command { name: "version", arguments: "", summary: "Show the version.", examples: &[""], rows: &[] },
    Command {
        name: "help",
        arguments: "[COMMAND]",
        summary: "List the subcommands, or show the help for one.",
        examples: &["import"],
        rows: &[],
    },
];

/// The server flags that do something other than start a server.
const INSTEAD_OF_A_START: [(&str, &str); 3] = [
    (
        "--check [flags]",
        "Check the settings, files, addresses and disk, and report what the server would do at startup, \
         without starting it or changing anything.",
    ),
    ("--version", "Show the version."),
    ("-h | --help", "Show this help with all flags."),
];

/// The subcommand with this name.
pub fn find(name: &str) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.name == name)
}

/// The help text for a subcommand's flag, spelled `word`. Returns `help` unless that is empty, in which case the server
/// flag of the same name supplies the text and the default.
pub fn meaning(word: &str, help: &str) -> String {
    match flags::find(word.trim_start_matches("--")) {
        Some(flag) if help.is_empty() => format!("{} The default is '{}'.", flag.help, flag.default),
        _ => help.to_owned(),
    }
}

/// All ways to invoke `etchd`, each as its arguments and a summary.
pub fn calls() -> impl Iterator<Item = (String, &'static str)> {
    let commands = COMMANDS.iter().map(|command| {
        (format!("{} {}", command.name, command.arguments).trim_end().to_owned(), command.summary)
    });
    let others = INSTEAD_OF_A_START.map(|(arguments, summary)| (arguments.to_owned(), summary));
    std::iter::once(("[flags]".to_owned(), "Start a server.")).chain(commands).chain(others)
}

/// The list of subcommands that `etchd help` prints. It fits on one screen.
pub fn overview() -> String {
    let mut page = "Usage: etchd [flags] starts a server; etchd --help lists its flags.\n\n".to_owned();
    for Command { name, summary, .. } in COMMANDS {
        writeln!(page, "  {name:<11} {summary}").expect("a String takes everything");
    }
    page.push_str("\nRun etchd help COMMAND for flags and examples, or etchd-backup help for backups.\n");
    wrapped(&page, 14)
}

/// The usage section of the server's help page.
pub fn usage() -> String {
    let mut page = "Usage:\n".to_owned();
    for (arguments, summary) in calls() {
        write!(page, "\n  etchd {arguments}\n{}", wrap_indented(summary, 4))
            .expect("a String takes everything");
    }
    page.push('\n');
    page.push_str(&wrap_indented(
        "Each subcommand has its own help, such as etchd import --help. Server flags can also be set as \
         environment variables, such as ETCD_DATA_DIR for --data-dir.",
        2,
    ));
    page
}

/// The help page of a subcommand. `program` is the name that the binary was invoked by.
pub fn help(command: &Command, program: &str) -> String {
    command.help_with(program, meaning)
}

/// Parses a command line for a test, such as `inspect data --export file`.
#[cfg(any(test, feature = "testing"))]
pub fn line_of(line: &str) -> Result<etchd_tool::command_line::CommandLine, String> {
    let words: Vec<std::ffi::OsString> = line.split_whitespace().map(Into::into).collect();
    let command = find(&words[0].to_string_lossy()).ok_or("no program")?;
    etchd_tool::command_line::CommandLine::parse(command, &words[1..])?.ok_or("help".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_stdx::prng::Prng;
    use etchd_tool::command_line::{CommandLine, find_command};
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt;

    #[test]
    fn flags_and_words_may_come_in_any_order() {
        let line = line_of("top one --user=root:x=y --once -w json two -sort bytes -- --three").unwrap();
        assert_eq!(line.texts(), Ok(vec!["one", "two", "--three"]));
        assert_eq!((line.text("user"), line.text("sort")), (Ok(Some("root:x=y")), Ok(Some("bytes"))));
        assert_eq!((line.is_set("once"), line.is_set("insecure-skip-tls-verify")), (Ok(true), Ok(false)));
        assert_eq!(line.choice("write-out", &[(1, "table"), (2, "json")]), Ok(2));
        assert_eq!(line.choice("window", &[(1, "now"), (2, "hour")]), Ok(1));
        assert!(line.choice("write-out", &[(1, "table")]).is_err());
    }

    #[test]
    fn the_value_of_a_flag_is_never_taken_for_the_command() {
        for (line, expected) in [
            ("--user del get put", Some("get --user del put")),
            (
                "--insecure-transport -w=simple endpoint health",
                Some("endpoint --insecure-transport -w=simple health"),
            ),
            ("--user get", None),
            ("--name get", None),
            ("--data-dir a import", None),
            ("-- get", None),
        ] {
            let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let found = find_command(COMMANDS, &arguments)
                .map(|(command, rest)| format!("{} {}", command.name, rest.join(" ".as_ref()).display()));
            assert_eq!(found.as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn a_repeated_flag_counts_or_is_named() {
        for (name, flags, expected) in [
            ("top", "--user a --user b --user c -w json --write-out table", &["--write-out", "--user"][..]),
            ("top", "--once --once --endpoints a --endpoints b", &["--endpoints"]),
            ("get", "--endpoints a --endpoints b", &[]),
            ("import", "--initial-cluster a --initial-cluster b", &["--initial-cluster"]),
            ("inspect", "a --wal-dir b --wal-dir c", &["--wal-dir"]),
            ("recover", "a --wal-dir b c --wal-dir d", &[]),
        ] {
            let line = line_of(&format!("{name} {flags}")).unwrap();
            assert_eq!(line.overridden(find(name).unwrap()).collect::<Vec<_>>(), expected, "{flags}");
        }
    }

    #[test]
    fn errors_name_the_argument_without_its_value() {
        for (line, text) in [
            ("top --pasword=secret", "unknown flag --pasword (did you mean --password?)"),
            ("put a b --lease=1", "unknown flag --lease (etcdctl put has more flags, and works with etchd)"),
            ("put a -1", "unknown flag -1 (write -- before a key or a value that begins with a dash)"),
            ("top -uroot:secret", "unknown flag -u..."),
            ("top --login:secret", "unknown flag --login..."),
            ("top --passwordsecret", "unknown flag --password... (did you mean --password?)"),
            ("top -x", "unknown flag -x"),
            ("top -y", "unknown flag -y"),
            ("set --log-level=debug", "unknown flag --log-level"),
            ("top --endpoints", "--endpoints needs a value"),
            ("top x -h", "help"),
        ] {
            assert_eq!(line_of(line).expect_err(line), text);
        }
        let rejected = line_of("top --once=often").unwrap().is_set("once");
        assert_eq!(rejected, Err("invalid value \"often\" for --once: expected true or false".into()));
    }

    #[test]
    fn any_bytes_are_read_or_rejected_and_no_word_is_made_up() {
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

    #[test]
    fn every_command_has_examples_that_parse() {
        for command in COMMANDS {
            assert!(!command.examples.is_empty(), "{}", command.name);
            for example in command.examples {
                // The shell handles pipes and redirections.
                let arguments = example.split(['|', '>']).next().unwrap();
                line_of(&format!("{} {arguments}", command.name)).expect(example);
            }
        }
    }

    #[test]
    fn the_server_accepts_its_examples() {
        for example in crate::config::options::EXAMPLES {
            let arguments: Vec<String> = example.split_whitespace().map(str::to_owned).collect();
            crate::config::arguments::from_arguments(&arguments).expect(example);
        }
    }

    #[test]
    fn help_ends_with_examples_that_can_be_pasted() {
        for (program, name, end) in [
            ("etchd", "version", "\nExamples:\n\n  etchd version\n"),
            ("etchd", "import", "/data \\\n    --bump-revision 1000000000 --mark-compacted\n"),
            ("etcdctl", "watch", "\nExamples:\n\n  etcdctl watch /app/ --prefix --rev 9569\n"),
        ] {
            let page = help(find(name).unwrap(), program);
            assert!(page.ends_with(end), "{page}");
        }
    }

    #[test]
    fn help_pages() {
        let page = help(find("import").unwrap(), "etchd");
        assert!(
            page.starts_with("Usage:\n\n  etchd import SOURCE --data-dir DIR\n    Create a data directory"),
            "{page}"
        );
        assert!(
            page.contains("\n  --name NAME\n    Name of this member. The default is 'default'.\n"),
            "{page}"
        );
        let pages = COMMANDS.iter().map(|command| help(command, "etchd")).chain([
            usage(),
            overview(),
            crate::config::options::help(),
        ]);
        for line in pages.collect::<String>().lines() {
            assert!(line.len() <= 80 && line.trim_end() == line, "{line:?}");
        }
        assert!(overview().lines().count() < 24, "{}", overview());
        assert!(usage().contains("\n  etchd inspect DIR\n    Summarize a data directory"));
    }
}
