//! The table of the programs beside the server, such as `etchd import`, by which their arguments are read,
//! and from which their help pages, the manual page and the completions of shells are made.

use std::fmt::Write as _;

use super::flags;
use etchd_stdx::text::wrapped;
use etchd_tool::command::Row::{Text, Word};
use etchd_tool::command::{
    CACERT, CERT, Command, DIAL_TIMEOUT, INSECURE_TRANSPORT, KEY, PASSWORD, REMOTE, Row, SEE_ETCDCTL,
    SKIP_VERIFY, TIMEOUT, USER, filled,
};

const WRITE_OUT: Row =
    Word("--write-out", "table|json", "The form of the output, also as -w. JSON is printed once.");

// The rows that the programs share which etcdctl has, too.
const PREFIX: Row = Word("--prefix", "", "Take all keys that begin with KEY. With \"\" these are all keys.");
const ANY_ENDPOINT: Row = Word(
    "--endpoints",
    "HOST:PORT,...",
    "The servers; the first that answers is enough. The default is 127.0.0.1:2379. It may be given several times.",
);
const EACH_ENDPOINT: Row = Word(
    "--endpoints",
    "HOST:PORT,...",
    "The servers; each is asked by itself. The default is 127.0.0.1:2379. It may be given several times.",
);
const ANY_USER: Row = Word("--user", "NAME[:PASSWORD]", "The user, if authentication is on.");
const SIMPLE: Row = Word("--write-out", "simple", "The only form of the output, also as -w.");

/// All programs, in the order of the help page.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "get",
        arguments: "KEY",
        summary: "Print a key and its value.",
        rows: &[
            Text(
                "The exit code is 0 if a server has answered, also if there is no such key, and 1 if none has. An answer needs a \
                 majority of the cluster, so etchd get health is a health check.",
            ),
            PREFIX,
            Word("--rev", "REVISION", "Read what was there at this revision."),
            Word("--limit", "NUMBER", "Print at most so many keys."),
            Word("--keys-only", "", "Print empty lines instead of the values."),
            Word("--print-value-only", "", "Leave out the keys."),
            Word(
                "--consistency",
                "l|s",
                "With s (serializable) a member answers by itself, and may be behind. The default is l (linearizable).",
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
        summary: "Give a key a value.",
        rows: &[
            Text(
                "Without VALUE, the value is all of the standard input. Write -- before a key or a value that begins with a dash.",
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
        summary: "Print each change of a key, until Ctrl-C is pressed.",
        rows: &[
            Text(
                "A change has three lines: PUT or DELETE, the key, and the value. If the server stops, falls silent or loses its \
                 leader, the watch ends with exit code 1, and names the revision at which another one can go on.",
            ),
            PREFIX,
            Word(
                "--rev",
                "REVISION",
                "Begin with the changes from this revision on. The first revision is 1.",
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
        name: "endpoint",
        arguments: "health",
        summary: "Say whether servers are healthy: endpoint health.",
        rows: &[
            Word(
                "health",
                "",
                "The exit code is 0 if each server reaches a majority and there is no alarm, and otherwise 1.",
            ),
            REMOTE,
            Word("--cluster", "", "Ask all members of the cluster that --endpoints belongs to."),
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
        name: "migrate",
        arguments: "",
        summary: "Say how to go on from a cluster of etcd to one of etchd.",
        rows: &[
            Text(
                "It says where the migration stands, what is in the way, and which commands come next. It changes nothing. The \
                 exit code is 0 if the next step is safe or none is left, 3 if it is too early, and 1 if something is in the way.",
            ),
            Word("--back", "", "Lead from etchd back to etcd."),
            Word(
                "--after",
                "TIME",
                "For how long the data of the shadow has to be equal. The default is 24h.",
            ),
            Word(
                "--allow-older-etcd",
                "",
                "Go on although a release of etcd applies some requests differently, so that members can get different data.",
            ),
            Word(
                "--voters",
                "NUMBER",
                "With --back, how many voters the cluster should have. The default is an odd number.",
            ),
            Word("--write-out", "table|json", "The form of the output, also as -w."),
            REMOTE,
            Word(
                "--endpoints",
                "HOST:PORT,...",
                "Some members; the others are found. The default is 127.0.0.1:2379.",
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
        summary: "Make a data directory out of one of etcd, or out of a snapshot.",
        rows: &[
            Text(
                "SOURCE is the data directory of an etcd (3.4 to 3.7) that does not run, or a snapshot that etcdctl has \
                 saved; it is only read.",
            ),
            Word(
                "--data-dir",
                "DIR",
                "The new data directory. It must not exist, or be empty, or have what an import of SOURCE has left that \
                 was killed: then this one goes on with it.",
            ),
            Word("--force-new-cluster", "", "Go on with this member alone, though its cluster has others."),
            Word(
                "--wal-dir",
                "DIR",
                "Where the new log goes, for a server with --wal-dir. It must have no log yet.",
            ),
            Word("--source-wal-dir", "DIR", "Where SOURCE has its log, if etcd was started with --wal-dir."),
            Word("--skip-hash-check", "", "Take a database without a checksum, copied from member/snap/db."),
            Text(
                "These found a new cluster, as with `etcdutl snapshot restore`. From a snapshot there is always a new one. \
                 If it has several members, import the same snapshot for each of them, then start them all.",
            ),
            Word("--name", "NAME", ""),
            Word("--initial-cluster", "NAME=URL,...", ""),
            Word("--initial-cluster-token", "WORD", ""),
            Word("--initial-advertise-peer-urls", "URLS", ""),
            Word(
                "--bump-revision",
                "NUMBER",
                "How much to raise the revision by, so that clients see none again that they have seen before. It needs \
                 --mark-compacted.",
            ),
            Word(
                "--mark-compacted",
                "",
                "Cancel watches that began before the restore, as after a compaction. It needs --bump-revision.",
            ),
        ],
    },
    Command {
        name: "inspect",
        arguments: "DIR",
        summary: "Show what is in a data directory, and whether a start would take it.",
        rows: &[
            Text(
                "It only reads, and also while a server runs with the directory, whose newest writes may then be missing. \
                 It exits with 3 if the server leaves too little memory for that. \
                 If DIR is a file, it says whether that is a good snapshot.",
            ),
            Word("--wal-dir", "DIR", "Where the log is, if it is not in the data directory."),
            Word(
                "--export",
                "FILE",
                "Save what can be read as a snapshot, and list what is lost. The directory may be damaged, and is only read. \
                 No server may run with it. FILE must not exist. etchd import and etcdutl snapshot restore take it.",
            ),
        ],
    },
    Command {
        name: "recover",
        arguments: "DIR [DIR ...]",
        summary: "Make a new cluster of what is left after most members of one are lost for good.",
        rows: &[
            Text(
                "It looks at the data directories of the members that are left, finds the one with the newest data, and says \
                 what may be lost. The directories may be copies from other machines. Their servers have to be stopped.",
            ),
            Word(
                "--wal-dir",
                "DIR",
                "Where the directory before it has its log, if its server was started with --wal-dir. It may be given several times.",
            ),
            Word("--yes", "", "Do not ask. Without it, and without a terminal, nothing is changed."),
        ],
    },
    Command {
        name: "set",
        arguments: "[SETTING=VALUE ...]",
        summary: "Change settings of running servers, and show all that can be changed.",
        rows: &[
            Text(
                "Values are those of the server's flags. They last until the server restarts, which begins with its flags \
                 again. While authentication is off, a server accepts changes only from its own machine.",
            ),
            Word("log-level", "debug|info|warn|error|fatal", "The least important lines that are logged."),
            Word(
                "quota-backend-bytes",
                "NUMBER",
                "The most bytes that the data may take; a negative number means no limit.",
            ),
            Word(
                "warning-apply-duration",
                "TIME",
                "Entries of the log that take longer to be applied are logged.",
            ),
            Word("warning-unary-request-duration", "TIME", "Requests that take longer are logged."),
            Word(
                "auto-compaction-mode",
                "periodic|revision",
                "How the history is counted; give auto-compaction-retention, too.",
            ),
            Word(
                "auto-compaction-retention",
                "HISTORY",
                "The history that is kept: 8h, or a number of revisions; 0 keeps all of it.",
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
                "The servers; each is asked by itself. The default is 127.0.0.1:2379.",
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
        summary: "Show the load of running servers, and the clients and prefixes that cause it.",
        rows: &[
            Text(
                "In a terminal the view is live, and its last line names the keys. READ MS and WRITE MS are the median and the \
                 99th percentile. While authentication is off, a server answers only its own machine, and clients \
                 with a certificate.",
            ),
            Word("--sort", "cpu|requests|bytes|watches|events", "What comes first. The default is cpu."),
            Word(
                "--window",
                "now|minute|hour",
                "The time that is shown. The default is now, which is the last three seconds.",
            ),
            Word("--cluster", "", "Show all members of the cluster that --endpoints belongs to."),
            Word("--once", "", "Print the figures once, as without a terminal."),
            WRITE_OUT,
            REMOTE,
            Word(
                "--endpoints",
                "HOST:PORT,...",
                "The servers whose figures are added up. The default is 127.0.0.1:2379.",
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
        name: "size",
        arguments: "[PREFIX]",
        summary: "Show how many keys and bytes lie under each prefix of a running server.",
        rows: &[
            Text(
                "BYTES and VERSIONS include the history, and a compaction frees what is not CURRENT. While authentication is \
                 off, a server answers only its own machine, and clients \
                 with a certificate.",
            ),
            Word(
                "--depth",
                "1|2|3|4",
                "The levels below PREFIX that are shown. Each ends with a slash. The default is 2.",
            ),
            WRITE_OUT,
            REMOTE,
            Word(
                "--endpoints",
                "HOST:PORT,...",
                "The servers; the first that answers is enough. The default is 127.0.0.1:2379.",
            ),
            USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            Word("--command-timeout", "TIME", "How long to wait for the answer. The default is 5m."),
        ],
    },
    Command {
        name: "completion",
        arguments: "bash|zsh|fish",
        summary: "Print a script that completes the arguments of etchd in a shell.",
        rows: &[
            Text(
                "The packages have these scripts where shells look for them. Otherwise, load one when the shell starts:",
            ),
            Word("bash", "", "In ~/.bashrc: source <(etchd completion bash)"),
            Word("zsh", "", "In ~/.zshrc, after compinit: source <(etchd completion zsh)"),
            Word("fish", "", "In ~/.config/fish/config.fish: etchd completion fish | source"),
        ],
    },
    Command { name: "man", arguments: "", summary: "Print the manual page: etchd man | man -l -", rows: &[] },
    Command { name: "version", arguments: "", summary: "Show the version.", rows: &[] },
    Command {
        name: "help",
        arguments: "[COMMAND]",
        summary: "List the commands, or explain one.",
        rows: &[],
    },
];

/// What the flags of the server do that start none.
const INSTEAD_OF_A_START: [(&str, &str); 3] = [
    (
        "--check [flags]",
        "Say what a start with these flags would do: settings, files, addresses, disk. Starts and changes nothing.",
    ),
    ("--version", "Show the version."),
    ("-h | --help", "Show this help with all flags."),
];

/// The program with this name.
pub fn find(name: &str) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.name == name)
}

/// The meaning of a word in the table.
pub fn meaning(word: &str, help: &str) -> String {
    match flags::find(word.trim_start_matches("--")) {
        Some(flag) if help.is_empty() => format!("{} The default is '{}'.", flag.help, flag.default),
        _ => help.to_owned(),
    }
}

/// All ways to call `etchd`: the arguments, and what they do.
pub fn calls() -> impl Iterator<Item = (String, &'static str)> {
    let commands = COMMANDS.iter().map(|command| {
        (format!("{} {}", command.name, command.arguments).trim_end().to_owned(), command.summary)
    });
    let others = INSTEAD_OF_A_START.map(|(arguments, summary)| (arguments.to_owned(), summary));
    std::iter::once(("[flags]".to_owned(), "Start a server.")).chain(commands).chain(others)
}

/// The list of all programs that `etchd help` prints. It fits on one screen.
pub fn overview() -> String {
    let mut page = "Usage: etchd [flags] starts a server; etchd --help lists its flags.\n\n".to_owned();
    for Command { name, summary, .. } in COMMANDS {
        writeln!(page, "  {name:<11} {summary}").expect("a String takes everything");
    }
    wrapped(&page, 14)
}

/// The text that begins the help page of the server.
pub fn usage() -> String {
    let mut page = "Usage:\n".to_owned();
    for (arguments, summary) in calls() {
        write!(page, "\n  etchd {arguments}\n{}", filled(summary, 4)).expect("a String takes everything");
    }
    page.push('\n');
    page.push_str(&filled(
        "The other programs have help pages of their own, such as etchd import --help. Every flag of the server is also an \
         environment variable: --data-dir is ETCD_DATA_DIR.",
        2,
    ));
    page
}

/// The help page of a command of the table. `program` is the name by which it was called.
pub fn help(command: &Command, program: &str) -> String {
    command.help_with(program, meaning)
}

/// Reads a line of a test, such as `inspect data --export file`.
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
        let refused = line_of("top --once=often").unwrap().is_set("once");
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

    #[test]
    fn help_pages() {
        let page = help(find("import").unwrap(), "etchd");
        assert!(
            page.starts_with("Usage:\n\n  etchd import SOURCE --data-dir DIR\n    Make a data directory"),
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
        assert!(usage().contains("\n  etchd inspect DIR\n    Show what is in a data directory"));
    }
}
