//! The table of subcommands, which drives argument parsing and the help pages.

use etchd_stdx::text::wrapped;
use etchd_tool::command::HelpRow::{Repeatable, Text, Word};
use etchd_tool::command::{
    CACERT, CERT, Command, DIAL_TIMEOUT, HelpRow, INSECURE_TRANSPORT, KEY, PASSWORD, REMOTE, SKIP_VERIFY,
    TIMEOUT, USER,
};

pub(crate) const PROGRAM: &str = "etchd-backup";

/// Why a command failed. Both texts are safe to print in a terminal.
pub(crate) enum CommandFailure {
    /// The arguments are wrong.
    Usage(String),
    Work(String),
}

impl From<String> for CommandFailure {
    /// Wraps an argument parsing error.
    fn from(problem: String) -> CommandFailure {
        CommandFailure::Usage(problem)
    }
}

const FROM: HelpRow = Word("--from", "STORAGE", "Backup storage: a directory or s3://BUCKET/PATH.");
const S3_ENDPOINT: HelpRow = Word(
    "--s3-endpoint",
    "URL",
    "Endpoint of an S3-compatible service other than Amazon S3. Credentials and the region come from \
     AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION.",
);
const INSTANCE_ROLE: HelpRow = Word(
    "--instance-role",
    "",
    "If no access keys are set in the environment, use the role of the instance, container or pod. This may \
     query the metadata service.",
);
const IDENTITY: HelpRow =
    Repeatable("--identity", "FILE", "Private key for an encrypted backup, as written by age-keygen.");
const CHAIN: HelpRow =
    Word("--chain", "NAME", "Use only this chain. etchd-backup list shows the chain names.");
const REVISION: HelpRow = Word("--revision", "NUMBER", "Restore the state as of this revision.");
const TIME: HelpRow = Word(
    "--time",
    "TIME",
    "Restore the state at this point in time, such as 14:03, \"2026-05-04 14:03:20 UTC\" or \"10m ago\". The \
     default time zone is local.",
);
const NAMESPACE: HelpRow = Repeatable(
    "--namespace",
    "NAME",
    "Select this Kubernetes namespace and its objects, instead of a prefix.",
);
const ETCD_PREFIX: HelpRow = Word(
    "--etcd-prefix",
    "PREFIX",
    "The kube-apiserver --etcd-prefix value, used by --namespace. The default is /registry.",
);
const EXCLUDE: HelpRow = Repeatable("--exclude", "PREFIX", "Exclude keys with this prefix.");
const ENDPOINTS: HelpRow =
    Word("--endpoints", "HOST:PORT,...", "Cluster members to connect to. The default is 127.0.0.1:2379.");

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "run",
        arguments: "--to STORAGE",
        summary: "Back up a cluster continuously until stopped.",
        examples: &[
            "--to /backups",
            "--to s3://bucket/etcd --keep 7d\n--endpoints node1:2379,node2:2379,node3:2379",
        ],
        rows: &[
            Word("--to", "STORAGE", "Backup storage: a directory or s3://BUCKET/PATH."),
            S3_ENDPOINT,
            INSTANCE_ROLE,
            Word(
                "--keep",
                "TIME",
                "Retention period, such as 7d. Objects needed only to restore older states are deleted. By \
                 default nothing is deleted.",
            ),
            Repeatable("--recipient", "KEY", "Encrypt the backup to this age public key."),
            Word("--interval", "TIME", "Interval between writes to backup storage. The default is 1s."),
            Word(
                "--base-interval",
                "TIME",
                "Maximum interval between base snapshots. The default is 24h, or --keep if that is shorter.",
            ),
            Word(
                "--listen-metrics-urls",
                "URL,...",
                "URLs that serve /metrics, such as http://127.0.0.1:2382.",
            ),
            REMOTE,
            ENDPOINTS,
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
        name: "list",
        arguments: "--from STORAGE",
        summary: "List the restorable revisions and times, and any gaps.",
        examples: &["--from /backups"],
        rows: &[
            Text("This command reads only object names, so it needs no decryption key."),
            FROM,
            S3_ENDPOINT,
            INSTANCE_ROLE,
            Word("--write-out", "table|json", "Output format (also -w)."),
        ],
    },
    Command {
        name: "log",
        arguments: "--from STORAGE",
        summary: "Show which keys have changed, and when.",
        examples: &["--from /backups --prefix /app/ --since 14:00"],
        rows: &[
            FROM,
            S3_ENDPOINT,
            INSTANCE_ROLE,
            IDENTITY,
            CHAIN,
            Repeatable("--prefix", "PREFIX", "Show only keys with this prefix."),
            NAMESPACE,
            ETCD_PREFIX,
            EXCLUDE,
            Word(
                "--since",
                "TIME",
                "Show changes since this time, such as 14:00 or \"1h ago\". The default time zone is local.",
            ),
            Word("--until", "TIME", "Show changes up to this time."),
            Word(
                "--write-out",
                "table|json",
                "Output format (also -w). JSON output has one object per line.",
            ),
        ],
    },
    Command {
        name: "restore",
        arguments: "--from STORAGE FILE",
        summary: "Write a snapshot of the latest state, a revision or a point in time.",
        examples: &["--from /backups latest.db", "--from /backups --time 14:03 restored.db"],
        rows: &[
            Text(
                "FILE must not exist yet. To complete a point-in-time recovery, pass it to etchd import or \
                 etcdutl snapshot restore.",
            ),
            FROM,
            S3_ENDPOINT,
            INSTANCE_ROLE,
            IDENTITY,
            CHAIN,
            REVISION,
            TIME,
            Word(
                "--bump-revision",
                "NUMBER",
                "Increase the snapshot's revision by this amount. By default it moves past every revision that \
                 clients may have seen, so that they list again. 0 keeps the revision.",
            ),
            Word(
                "--allow-stale-auth",
                "",
                "Restore a state even if users or roles changed after its base snapshot. Deleted users, revoked \
                 permissions and old passwords may work again, and authentication may be off.",
            ),
        ],
    },
    Command {
        name: "undo",
        arguments: "--from STORAGE --prefix PREFIX --time TIME",
        summary: "Restore deleted keys to a running cluster.",
        examples: &[
            "--from /backups --prefix /app/ --time 14:03",
            "--from /backups --namespace shop --revision 9569",
        ],
        rows: &[
            Text(
                "Shows a plan and asks for confirmation before writing. Keys that change in the meantime are \
                 skipped. Nothing is deleted, and restored keys get new revisions.",
            ),
            FROM,
            S3_ENDPOINT,
            INSTANCE_ROLE,
            IDENTITY,
            CHAIN,
            REVISION,
            TIME,
            Word(
                "--until",
                "TIME",
                "Undo only changes made up to this time. Keys that changed later are skipped.",
            ),
            Word(
                "--until-revision",
                "NUMBER",
                "Undo only changes up to and including this revision. Keys that changed later are skipped.",
            ),
            Repeatable(
                "--prefix",
                "PREFIX",
                "Restore keys with this prefix. An empty prefix (\"\") matches every key.",
            ),
            NAMESPACE,
            ETCD_PREFIX,
            EXCLUDE,
            Word("--overwrite", "", "Also revert modified keys to their earlier values."),
            Word(
                "--include-leased",
                "",
                "Also restore keys whose lease still exists. They are skipped by default, because one may be a \
                 lock that its client has released.",
            ),
            Word(
                "--yes",
                "",
                "Skip the confirmation prompt (also -y). Outside a terminal, only the plan is shown without \
                 this flag.",
            ),
            Word(
                "--previewed-at",
                "NUMBER",
                "Skip keys that changed after this cluster revision. A preview prints a command that \
                 includes this flag.",
            ),
            Word(
                "--other-cluster",
                "",
                "Allow --yes to write to a cluster whose ID or history differs from the backup's.",
            ),
            REMOTE,
            ENDPOINTS,
            USER,
            PASSWORD,
            CACERT,
            CERT,
            KEY,
            SKIP_VERIFY,
            INSECURE_TRANSPORT,
            DIAL_TIMEOUT,
            Word("--command-timeout", "TIME", "How long to wait for each server. The default is 30s."),
        ],
    },
    Command {
        name: "verify",
        arguments: "--from STORAGE",
        summary: "Verify that the backup can be restored. No cluster is needed.",
        examples: &["--from s3://bucket/etcd --identity backup-key.txt"],
        rows: &[
            Text(
                "Reads every object, and compares each chain's latest base snapshot with the result of \
                 replaying the changes before it.",
            ),
            FROM,
            S3_ENDPOINT,
            INSTANCE_ROLE,
            IDENTITY,
            CHAIN,
        ],
    },
];

/// The top-level help page, which lists all subcommands.
pub(crate) fn overview() -> String {
    let rows: String =
        COMMANDS.iter().map(|Command { name, summary, .. }| format!("  {name:<9} {summary}\n")).collect();
    let page = format!(
        "Usage: {PROGRAM} COMMAND [flags] backs up etchd or etcd continuously.\n\n{rows}\nRun {PROGRAM} \
         COMMAND --help for flags and examples.\n"
    );
    wrapped(&page, 12)
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_tool::command_line::CommandLine;
    use std::ffi::OsString;

    #[test]
    fn every_command_has_examples_that_parse_and_fit_a_terminal() {
        for command in COMMANDS {
            assert!(!command.examples.is_empty(), "{}", command.name);
            for example in command.examples {
                let arguments: Vec<OsString> = example.split_whitespace().map(OsString::from).collect();
                let line = CommandLine::parse(command, &arguments).expect(example).expect(example);
                assert_eq!(line.words().len(), usize::from(command.name == "restore"), "{example}");
            }
            let page = command.help(PROGRAM);
            assert!(page.lines().all(|line| line.len() <= 80), "{page}");
        }
    }
}
