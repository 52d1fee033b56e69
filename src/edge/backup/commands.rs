//! The table of the commands, by which their arguments are read and their help pages are made.

use etchd_stdx::text::wrapped;
use etchd_tool::command::Row::{Text, Word};
use etchd_tool::command::{
    CACERT, CERT, Command, DIAL_TIMEOUT, INSECURE_TRANSPORT, KEY, PASSWORD, REMOTE, Row, SKIP_VERIFY,
    TIMEOUT, USER,
};

pub(crate) const PROGRAM: &str = "etchd-backup";

/// Why a command has failed. Both texts are safe in a terminal.
pub(crate) enum Failure {
    /// The arguments are wrong.
    Usage(String),
    Work(String),
}

impl From<String> for Failure {
    /// Takes the error of a function that reads arguments.
    fn from(problem: String) -> Failure {
        Failure::Usage(problem)
    }
}

const FROM: Row = Word("--from", "PLACE", "The folder, or s3://BUCKET/PATH.");
const S3_ENDPOINT: Row = Word(
    "--s3-endpoint",
    "URL",
    "The storage, if it is not Amazon's. The variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION have the rest.",
);
const INSTANCE_ROLE: Row = Word(
    "--instance-role",
    "",
    "Without these keys, get some as the instance, the container or the pod. This may ask the metadata address.",
);
const IDENTITY: Row = Word(
    "--identity",
    "FILE",
    "The secret key of an encrypted backup, as age-keygen writes it. It may be given several times.",
);
const CHAIN: Row = Word("--chain", "NAME", "Look only at this chain, as list names it.");
const REVISION: Row = Word("--revision", "NUMBER", "The state after this revision.");
const TIME: Row = Word(
    "--time",
    "TIME",
    "The state at this time, such as 14:03, \"2026-05-04 14:03:20 UTC\" or \"10m ago\". Without a zone it is local.",
);
const NAMESPACE: Row = Word(
    "--namespace",
    "NAME",
    "Instead of a prefix: this namespace of Kubernetes and the objects in it. It may be given several times.",
);
const ETCD_PREFIX: Row = Word(
    "--etcd-prefix",
    "PREFIX",
    "That flag of kube-apiserver, for --namespace. The default is /registry.",
);
const EXCLUDE: Row =
    Word("--exclude", "PREFIX", "Leave out the keys that begin with this. It may be given several times.");
const ENDPOINTS: Row =
    Word("--endpoints", "HOST:PORT,...", "Members of the cluster. The default is 127.0.0.1:2379.");

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "run",
        arguments: "--to PLACE",
        summary: "Keep a backup current, until it is stopped.",
        rows: &[
            Word("--to", "PLACE", "A folder, or s3://BUCKET/PATH."),
            S3_ENDPOINT,
            INSTANCE_ROLE,
            Word(
                "--keep",
                "TIME",
                "Remove what is not needed for this last span, such as 7d. The default keeps all.",
            ),
            Word("--recipient", "KEY", "Encrypt to this public key of age. It may be given several times."),
            Word("--interval", "TIME", "How often changes are stored. The default is 1s."),
            Word(
                "--base-interval",
                "TIME",
                "The longest time between two snapshots. The default is 24h, or --keep if that is less.",
            ),
            Word("--listen-metrics-urls", "URL,...", "Serve /metrics here, such as http://127.0.0.1:2382."),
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
        arguments: "--from PLACE",
        summary: "Show the revisions and times that can be restored, and all holes.",
        rows: &[
            Text("It reads only the names of the objects, and needs no key."),
            FROM,
            S3_ENDPOINT,
            INSTANCE_ROLE,
            Word("--write-out", "table|json", "The form of the output, also as -w."),
        ],
    },
    Command {
        name: "log",
        arguments: "--from PLACE",
        summary: "Show which keys have changed, and when.",
        rows: &[
            FROM,
            S3_ENDPOINT,
            INSTANCE_ROLE,
            IDENTITY,
            CHAIN,
            Word(
                "--prefix",
                "PREFIX",
                "Show only the keys that begin with this. It may be given several times.",
            ),
            NAMESPACE,
            ETCD_PREFIX,
            EXCLUDE,
            Word(
                "--since",
                "TIME",
                "Begin at this time, such as 14:00 or \"1h ago\". Without a zone it is local.",
            ),
            Word("--until", "TIME", "End at this time."),
            Word(
                "--write-out",
                "table|json",
                "The form of the output, also as -w. JSON has one object a line.",
            ),
        ],
    },
    Command {
        name: "restore",
        arguments: "--from PLACE FILE",
        summary: "Make a snapshot of the newest state, or of a revision or a time.",
        rows: &[
            Text("etchd import and etcdutl snapshot restore take FILE. It must not exist yet."),
            FROM,
            S3_ENDPOINT,
            INSTANCE_ROLE,
            IDENTITY,
            CHAIN,
            REVISION,
            TIME,
        ],
    },
    Command {
        name: "undo",
        arguments: "--from PLACE --prefix PREFIX --time TIME",
        summary: "Put deleted keys back into a running cluster.",
        rows: &[
            Text(
                "It shows its plan, and asks before it writes. A key that changes meanwhile is left alone. It deletes nothing, and the \
                 keys get new revisions.",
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
                "Undo only what has happened up to this time. A key that has changed later is left alone.",
            ),
            Word("--until-revision", "NUMBER", "The same, up to and including this revision."),
            Word(
                "--prefix",
                "PREFIX",
                "The keys that begin with this. With \"\" these are all keys. It may be given several times.",
            ),
            NAMESPACE,
            ETCD_PREFIX,
            EXCLUDE,
            Word("--overwrite", "", "Also give changed keys their former values."),
            Word(
                "--yes",
                "",
                "Do not ask, also as -y. Without a terminal and without this, only the plan is shown.",
            ),
            Word(
                "--previewed-at",
                "NUMBER",
                "Leave alone what has changed since this revision of the cluster. A preview prints a command with it.",
            ),
            Word(
                "--other-cluster",
                "",
                "Let --yes write into a cluster that has another id or another history than the backup.",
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
        name: "verify",
        arguments: "--from PLACE",
        summary: "Prove that the backup can be restored, without a cluster.",
        rows: &[
            Text(
                "It reads every object, and compares the newest snapshot of each chain with what the changes before it give.",
            ),
            FROM,
            S3_ENDPOINT,
            INSTANCE_ROLE,
            IDENTITY,
            CHAIN,
        ],
    },
];

/// The list of all commands.
pub(crate) fn overview() -> String {
    let rows: String =
        COMMANDS.iter().map(|Command { name, summary, .. }| format!("  {name:<9} {summary}\n")).collect();
    let page = format!(
        "Usage: {PROGRAM} COMMAND [flags] backs up etchd or etcd continuously.\n\n{rows}\n{PROGRAM} COMMAND --help tells more.\n"
    );
    wrapped(&page, 12)
}
