//! The table of all flags: every flag of etcd 3.4 to 3.8, and etchd's own.
//!
//! A name that is not in the table is an error. [`super::options`] decides what the class of a flag means.

use etchd_sequencer::node::AccessLogSettings;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagKind {
    /// An arbitrary string.
    Text,
    /// The path of a file or directory.
    Path,
    /// A boolean, as in `--x` or `--x=false`.
    Bool,
    /// A signed number.
    Int,
    /// An unsigned number.
    Uint,
    /// An unsigned number of 32 bits.
    Uint32,
    /// A number of bytes, which may have a unit.
    Size,
    /// A number of bytes, which may have a unit, or a negative number.
    SignedSize,
    /// A duration in Go's notation.
    Duration,
    /// URLs, separated by commas.
    Urls,
    /// `*`, or URLs separated by commas.
    Origins,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// Any of these words, separated by commas.
    SomeOf(&'static [&'static str]),
    /// Feature gates from [`GATES`], in the form `Gate=bool,…`.
    Gates,
}

impl FlagKind {
    /// Describes the valid values, for the error message about an invalid one.
    pub fn expected(self) -> String {
        let size = "a size such as 1048576, 512MiB or 8G";
        match self {
            FlagKind::Text => "a string".to_owned(),
            FlagKind::Path => "a path".to_owned(),
            FlagKind::Bool => "true or false".to_owned(),
            FlagKind::Int => "an integer of up to 63 bits, without a unit".to_owned(),
            FlagKind::Uint => "a non-negative integer of up to 64 bits, without a unit".to_owned(),
            FlagKind::Uint32 => format!("an integer from 0 to {}", u32::MAX),
            FlagKind::Size => size.to_owned(),
            FlagKind::SignedSize => format!("{size}, or -1 for no limit"),
            FlagKind::Duration => {
                "a duration with a unit (ns, us, ms, s, m or h), such as 500ms or 1h30m".to_owned()
            }
            FlagKind::Urls => {
                "comma-separated URLs with a port and no path, such as http://10.0.0.1:2379".to_owned()
            }
            FlagKind::Origins => {
                "*, or comma-separated origins with a port, such as https://example.com:443".to_owned()
            }
            FlagKind::OneOf(words) => format!("one of {}", words.join(", ")),
            FlagKind::SomeOf(words) => format!("one or more of {}", words.join(", ")),
            FlagKind::Gates => {
                let names: Vec<&str> = GATES.iter().map(|gate| gate.name).chain(STAGES).collect();
                format!(
                    "comma-separated NAME=true or NAME=false pairs, where NAME is one of {}",
                    names.join(", ")
                )
            }
        }
    }
}

/// How etchd handles a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagSupport {
    /// The flag is implemented.
    Works,
    /// Any valid value is accepted, but has no effect. There is a warning if the value is not the default.
    Ignored,
    /// An obsolete flag. Any value is accepted, with a warning.
    Legacy,
    /// etcd 3.7 removed this flag. The old default and the listed values are accepted, because they need no
    /// missing feature. Any other value prevents startup. As in etcd, its environment variable is ignored.
    Gone(&'static [&'static str]),
    /// Another spelling of the flag with this name.
    Alias(&'static str),
}

/// The headings of the help page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the headings are their own words")]
pub enum HelpGroup {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Features,
    Unsafe,
    Etchd,
    Deprecated,
}

impl HelpGroup {
    /// All headings in the order of the help page.
    pub const ALL: [HelpGroup; 10] = [
        HelpGroup::Member,
        HelpGroup::Clustering,
        HelpGroup::Security,
        HelpGroup::Auth,
        HelpGroup::Monitoring,
        HelpGroup::Logging,
        HelpGroup::Features,
        HelpGroup::Unsafe,
        HelpGroup::Etchd,
        HelpGroup::Deprecated,
    ];

    /// The text of the heading.
    pub fn title(self) -> &'static str {
        match self {
            HelpGroup::Member => "Member",
            HelpGroup::Clustering => "Clustering",
            HelpGroup::Security => "Security",
            HelpGroup::Auth => "Auth",
            HelpGroup::Monitoring => "Profiling and Monitoring",
            HelpGroup::Logging => "Logging",
            HelpGroup::Features => "Features",
            HelpGroup::Unsafe => "Unsafe feature",
            HelpGroup::Etchd => "Only in etchd",
            HelpGroup::Deprecated => "Deprecated",
        }
    }
}

/// A flag in the table.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without dashes.
    pub name: &'static str,
    /// The type of the value.
    pub kind: FlagKind,
    /// etcd's default, in command-line syntax.
    pub default: &'static str,
    /// How etchd handles the flag.
    pub class: FlagSupport,
    /// The heading of the flag on the help page.
    pub group: HelpGroup,
    /// A description in one line, for the help page.
    pub help: &'static str,
}

impl Flag {
    /// The flag's environment variable: `ETCD_` and the name in upper case, with underscores.
    pub fn variable(&self) -> String {
        format!("ETCD_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }
}

/// The flag with this name.
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// A feature gate of etcd 3.7.
#[derive(Clone, Copy, Debug)]
pub struct FeatureGate {
    /// The name of the gate.
    pub name: &'static str,
    /// True if the gate is on by default.
    pub default: bool,
    /// The gate that switches all gates of the same stage.
    pub stage: &'static str,
    /// Either [`FlagSupport::Works`] or [`FlagSupport::Ignored`].
    pub class: FlagSupport,
}

/// The gates that switch all gates of a stage.
pub const STAGES: [&str; 2] = [ALPHA, BETA];
const ALPHA: &str = "AllAlpha";
const BETA: &str = "AllBeta";

/// Builds an entry of the feature gate table.
const fn gate(name: &'static str, default: bool, stage: &'static str, class: FlagSupport) -> FeatureGate {
    FeatureGate { name, default, stage, class }
}

impl FeatureGate {
    /// The gate's maturity stage, `ALPHA` or `BETA`, as metrics show it.
    pub fn stage_name(&self) -> &'static str {
        if self.stage == ALPHA { "ALPHA" } else { "BETA" }
    }
}

/// All feature gates of etcd 3.7.
pub const GATES: &[FeatureGate] = &[
    gate("CompactHashCheck", false, ALPHA, FlagSupport::Works),
    gate("FastLeaseKeepAlive", true, BETA, FlagSupport::Ignored),
    gate("InitialCorruptCheck", false, ALPHA, FlagSupport::Works),
    gate("LeaseCheckpoint", false, ALPHA, FlagSupport::Works),
    gate("LeaseCheckpointPersist", false, ALPHA, FlagSupport::Works),
    gate("PriorityRequest", false, ALPHA, FlagSupport::Works),
    gate("SetMemberLocalAddr", false, ALPHA, FlagSupport::Works),
    gate("StopGRPCServiceOnDefrag", false, ALPHA, FlagSupport::Ignored),
    gate("TxnModeWriteWithSharedBuffer", true, BETA, FlagSupport::Ignored),
];

const NONE: &[&str] = &[];

/// Builds an entry of the flag table.
const fn row(
    group: HelpGroup,
    class: FlagSupport,
    name: &'static str,
    kind: FlagKind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, kind, default, class, group, help }
}

/// The table row of a flag that etchd implements.
const fn works(
    group: HelpGroup,
    name: &'static str,
    kind: FlagKind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    row(group, FlagSupport::Works, name, kind, default, help)
}

/// The table row of a flag that etchd accepts, but that has no effect.
const fn ignored(
    group: HelpGroup,
    name: &'static str,
    kind: FlagKind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    row(group, FlagSupport::Ignored, name, kind, default, help)
}

/// A macro, because a `const fn` cannot build the help text from the replacement's name.
macro_rules! alias {
    ($name:literal, $of:literal, $kind:expr, $default:literal $(,)?) => {
        row(
            HelpGroup::Deprecated,
            FlagSupport::Alias($of),
            $name,
            $kind,
            $default,
            concat!("Replaced by --", $of, "."),
        )
    };
}

/// The table row of an obsolete flag, which accepts any value and has no effect.
const fn legacy(name: &'static str) -> Flag {
    row(HelpGroup::Deprecated, FlagSupport::Legacy, name, FlagKind::Bool, "false", "Obsolete and ignored.")
}

/// The table row of a flag that etcd has removed, and of which only the default is accepted.
const fn gone(name: &'static str, kind: FlagKind, default: &'static str, help: &'static str) -> Flag {
    row(HelpGroup::Deprecated, FlagSupport::Gone(NONE), name, kind, default, help)
}

use FlagKind::{Bool, Duration, Gates, Int, OneOf, Path, SignedSize, Size, SomeOf, Text, Uint, Uint32, Urls};
use HelpGroup::{
    Auth, Clustering, Deprecated, Etchd, Features, Logging, Member, Monitoring, Security, Unsafe,
};

/// All flags, in the order of the help page.
pub const FLAGS: &[Flag] = &[
    works(Member, "name", Text, "default", "Name of this member."),
    works(Member, "data-dir", Path, "", "Data directory. Defaults to '${name}.etcd'."),
    works(
        Member,
        "wal-dir",
        Path,
        "",
        "Separate directory for the write-ahead log (WAL). By default the WAL is in the data directory.",
    ),
    works(
        Member,
        "snapshot-count",
        Uint,
        "10000",
        "Maximum number of committed entries between checkpoints. Applies only when set explicitly; \
         otherwise WAL size alone triggers checkpoints.",
    ),
    works(Member, "heartbeat-interval", Uint, "100", "Interval between leader heartbeats, in milliseconds."),
    works(
        Member,
        "election-timeout",
        Uint,
        "1000",
        "Time without a leader before a member starts an election, in milliseconds. Also determines the \
         minimum lease TTL.",
    ),
    ignored(
        Member,
        "initial-election-tick-advance",
        Bool,
        "true",
        "Allow the first election after startup to begin early.",
    ),
    works(
        Member,
        "listen-peer-urls",
        Urls,
        "http://localhost:2380",
        "Comma-separated URLs that accept peer connections.",
    ),
    works(
        Member,
        "listen-client-urls",
        Urls,
        "http://localhost:2379",
        "Comma-separated URLs that accept client connections, on TCP addresses or Unix sockets.",
    ),
    works(
        Member,
        "listen-client-http-urls",
        Urls,
        "",
        "Comma-separated URLs that accept HTTP clients. When set, --listen-client-urls serves only gRPC.",
    ),
    ignored(Member, "max-snapshots", Uint, "5", "Number of snapshot files to keep."),
    works(
        Member,
        "max-wals",
        Uint,
        "5",
        "How much old WAL a separate WAL directory keeps for backups, in units of 64 MB. With 0, only free space limits it.",
    ),
    works(
        Member,
        "memory-mlock",
        Bool,
        "false",
        "Keep all data in memory and lock it so that it is never swapped out.",
    ),
    works(
        Member,
        "quota-backend-bytes",
        SignedSize,
        "0",
        "Data size that raises the NOSPACE alarm, in bytes or with a unit, such as 8GiB. 0 means 2 GiB, and \
         a negative value disables the quota.",
    ),
    ignored(
        Member,
        "backend-bbolt-freelist-type",
        Text,
        "",
        "Freelist type of bbolt, etcd's storage engine.",
    ),
    ignored(
        Member,
        "backend-batch-interval",
        Duration,
        "0",
        "Commit interval of bbolt, etcd's storage engine.",
    ),
    ignored(
        Member,
        "backend-batch-limit",
        Int,
        "0",
        "Operations per commit in bbolt, etcd's storage engine.",
    ),
    works(
        Member,
        "max-txn-ops",
        Uint,
        "128",
        "Reject transactions that contain more than this many operations.",
    ),
    works(
        Member,
        "max-request-bytes",
        Size,
        "1572864",
        "Maximum request size, in bytes or with a unit, such as 4MiB.",
    ),
    works(
        Member,
        "max-concurrent-streams",
        Uint32,
        "4294967295",
        "Maximum number of open streams per client connection.",
    ),
    works(
        Member,
        "grpc-keepalive-min-time",
        Duration,
        "5s",
        "Minimum interval allowed between a client's keepalive pings.",
    ),
    works(
        Member,
        "grpc-keepalive-interval",
        Duration,
        "2h",
        "Idle time after which the server sends a keepalive ping to a client.",
    ),
    works(
        Member,
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        "Time to wait for a client to acknowledge a keepalive ping.",
    ),
    works(
        Member,
        "socket-reuse-port",
        Bool,
        "false",
        "Share listening ports with another process of the same user that also sets this option \
         (SO_REUSEPORT), and wait for that process to release the data directory.",
    ),
    works(
        Member,
        "socket-reuse-address",
        Bool,
        "false",
        "Bind a port immediately even if connections from a previous process linger on it (SO_REUSEADDR). \
         Always enabled, as in Go.",
    ),
    works(Member, "enable-grpc-gateway", Bool, "true", "Serve the JSON gateway over HTTP under /v3/."),
    works(
        Member,
        "raft-read-timeout",
        Duration,
        "5s",
        "Close a peer connection after receiving nothing for this long. The minimum is 5s.",
    ),
    works(
        Member,
        "raft-write-timeout",
        Duration,
        "5s",
        "Time to wait for a peer to accept data sent to it. The minimum is 5s.",
    ),
    works(
        Member,
        "feature-gates",
        Gates,
        "",
        "Feature gates to enable or disable, in the form 'A=true,B=false'.",
    ),
    works(
        Clustering,
        "initial-advertise-peer-urls",
        Urls,
        "http://localhost:2380",
        "Comma-separated URLs at which peers reach this member. The member ID is derived from them.",
    ),
    works(
        Clustering,
        "initial-cluster",
        Text,
        "default=http://localhost:2380",
        "Initial cluster members and their peer URLs, in the form 'name=url,name=url'.",
    ),
    works(
        Clustering,
        "initial-cluster-state",
        OneOf(&["new", "existing"]),
        "new",
        "Whether this member bootstraps a cluster ('new') or joins one ('existing').",
    ),
    works(
        Clustering,
        "initial-cluster-token",
        Text,
        "etcd-cluster",
        "Token that makes a new cluster's IDs differ from those of other clusters.",
    ),
    works(
        Clustering,
        "advertise-client-urls",
        Urls,
        "http://localhost:2379",
        "Comma-separated URLs at which clients reach this member, as shown by etcdctl member list.",
    ),
    works(
        Clustering,
        "strict-reconfig-check",
        Bool,
        "true",
        "Allow a membership change only if the cluster keeps its quorum afterwards.",
    ),
    works(
        Clustering,
        "pre-vote",
        Bool,
        "true",
        "Check that a majority would vote for this member before starting an election (Raft pre-vote).",
    ),
    works(
        Clustering,
        "auto-compaction-mode",
        Text,
        "periodic",
        "Whether --auto-compaction-retention is measured in time ('periodic') or in revisions ('revision').",
    ),
    works(
        Clustering,
        "auto-compaction-retention",
        Text,
        "0",
        "History that automatic compaction keeps: a number of hours or a duration such as '5m' in periodic \
         mode, or a number of revisions in revision mode. 0 keeps all history.",
    ),
    works(
        Clustering,
        "discovery-srv",
        Text,
        "",
        "DNS domain whose SRV records (_etcd-server-ssl._tcp and _etcd-server._tcp) list the initial \
         members.",
    ),
    works(
        Clustering,
        "discovery-srv-name",
        Text,
        "",
        "Suffix for the SRV record names used by --discovery-srv, as in _etcd-server-NAME.",
    ),
    works(
        Clustering,
        "discovery-token",
        Text,
        "",
        "Token that identifies the new cluster in the discovery service.",
    ),
    works(
        Clustering,
        "discovery-endpoints",
        Text,
        "",
        "Endpoints of the discovery service: an etcd or etchd cluster that stores the new cluster's size \
         under --discovery-token.",
    ),
    works(
        Clustering,
        "discovery-dial-timeout",
        Duration,
        "2s",
        "Timeout for connecting to the discovery service.",
    ),
    works(
        Clustering,
        "discovery-request-timeout",
        Duration,
        "5s",
        "Timeout for requests to the discovery service.",
    ),
    ignored(
        Clustering,
        "discovery-keepalive-time",
        Duration,
        "2s",
        "Keepalive interval for discovery service connections.",
    ),
    ignored(
        Clustering,
        "discovery-keepalive-timeout",
        Duration,
        "6s",
        "Keepalive timeout for discovery service connections.",
    ),
    works(
        Clustering,
        "discovery-insecure-transport",
        Bool,
        "true",
        "Connect without TLS to discovery endpoints that specify neither http nor https.",
    ),
    works(
        Clustering,
        "discovery-insecure-skip-tls-verify",
        Bool,
        "false",
        "Do not verify the discovery service's certificate.",
    ),
    works(
        Clustering,
        "discovery-cert",
        Path,
        "",
        "Client certificate (PEM) presented to the discovery service.",
    ),
    works(Clustering, "discovery-key", Path, "", "Private key (PEM) for --discovery-cert."),
    works(
        Clustering,
        "discovery-cacert",
        Path,
        "",
        "CA bundle (PEM) for verifying the discovery service's certificate.",
    ),
    works(
        Clustering,
        "discovery-user",
        Text,
        "",
        "User for the discovery service, as 'name' or 'name:password'.",
    ),
    works(Clustering, "discovery-password", Text, "", "Password for --discovery-user."),
    works(
        Security,
        "cert-file",
        Path,
        "",
        "TLS certificate (PEM) presented to clients. Reloaded when the file changes.",
    ),
    works(Security, "key-file", Path, "", "Private key (PEM) for --cert-file."),
    works(
        Security,
        "client-cert-auth",
        Bool,
        "false",
        "Require client certificates (mTLS). A certificate's common name (CN) identifies the user.",
    ),
    works(
        Security,
        "client-cert-file",
        Path,
        "",
        "Certificate (PEM) that etcd presents on its own outgoing client connections. etchd checks it but \
         never presents it.",
    ),
    works(Security, "client-key-file", Path, "", "Private key (PEM) for --client-cert-file."),
    works(
        Security,
        "client-crl-file",
        Path,
        "",
        "Certificate revocation list (CRL, in DER or PEM) for client certificates. Reloaded when the file \
         changes.",
    ),
    works(
        Security,
        "client-cert-allowed-cn",
        Text,
        "",
        "Comma-separated common names (CNs) allowed in client certificates. etcd accepts this setting only \
         in a configuration file.",
    ),
    works(
        Security,
        "client-cert-allowed-hostname",
        Text,
        "",
        "Comma-separated host names allowed in client certificates.",
    ),
    works(
        Security,
        "trusted-ca-file",
        Path,
        "",
        "CA bundle (PEM) for verifying client certificates. When set, clients must present a certificate \
         (mTLS).",
    ),
    works(Security, "auto-tls", Bool, "false", "Generate a self-signed certificate for client connections."),
    works(Security, "peer-cert-file", Path, "", "TLS certificate (PEM) presented to peers."),
    works(Security, "peer-key-file", Path, "", "Private key (PEM) for --peer-cert-file."),
    works(
        Security,
        "peer-client-cert-auth",
        Bool,
        "false",
        "Require certificates from connecting peers (mTLS).",
    ),
    works(
        Security,
        "peer-client-cert-file",
        Path,
        "",
        "Certificate (PEM) for outgoing peer connections. Defaults to --peer-cert-file.",
    ),
    works(Security, "peer-client-key-file", Path, "", "Private key (PEM) for --peer-client-cert-file."),
    works(Security, "peer-trusted-ca-file", Path, "", "CA bundle (PEM) for verifying peer certificates."),
    works(
        Security,
        "peer-cert-allowed-cn",
        Text,
        "",
        "Comma-separated common names (CNs) allowed in peer certificates.",
    ),
    works(
        Security,
        "peer-cert-allowed-hostname",
        Text,
        "",
        "Comma-separated host names allowed in peer certificates.",
    ),
    works(
        Security,
        "peer-auto-tls",
        Bool,
        "false",
        "Generate a self-signed certificate for peer connections.",
    ),
    works(
        Security,
        "peer-crl-file",
        Path,
        "",
        "Certificate revocation list (CRL, in DER or PEM) for peer certificates.",
    ),
    works(
        Security,
        "peer-skip-client-san-verification",
        Bool,
        "false",
        "Accept a peer that connects from a host not listed in its certificate's subject alternative names \
         (SANs).",
    ),
    works(
        Security,
        "self-signed-cert-validity",
        Uint,
        "1",
        "Lifetime of certificates generated by --auto-tls and --peer-auto-tls, in years.",
    ),
    works(
        Security,
        "cipher-suites",
        Text,
        "",
        "Comma-separated TLS 1.2 cipher suites to offer, using Go's names. By default all secure suites are \
         offered.",
    ),
    works(Security, "tls-min-version", Text, "TLS1.2", "Minimum TLS version: 'TLS1.2' or 'TLS1.3'."),
    works(
        Security,
        "tls-max-version",
        Text,
        "",
        "Maximum TLS version: 'TLS1.2' or 'TLS1.3'. Defaults to TLS 1.3.",
    ),
    works(
        Security,
        "cors",
        FlagKind::Origins,
        "*",
        "Comma-separated origins allowed to send cross-origin (CORS) requests, such as \
         https://a.example:443.",
    ),
    works(
        Security,
        "host-whitelist",
        Text,
        "*",
        "Comma-separated host names allowed in HTTP requests that do not use TLS.",
    ),
    works(
        Auth,
        "auth-token",
        Text,
        "simple",
        "Token type: 'simple', or 'jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=10m' to authenticate \
         with JWTs.",
    ),
    works(
        Auth,
        "bcrypt-cost",
        Uint,
        "10",
        "Cost factor for bcrypt password hashes, from 4 to 31. Each increment doubles the hashing time.",
    ),
    works(
        Auth,
        "auth-token-ttl",
        Uint,
        "300",
        "Time until a simple authentication token expires after its last use, in seconds.",
    ),
    works(
        Monitoring,
        "enable-pprof",
        Bool,
        "false",
        "Serve CPU profiles at /debug/pprof/ on the client URLs.",
    ),
    works(
        Monitoring,
        "metrics",
        Text,
        "basic",
        "Level of detail in /metrics: 'basic', or 'extensive' to add grpc_server_handling_seconds.",
    ),
    works(
        Monitoring,
        "listen-metrics-urls",
        Urls,
        "",
        "Comma-separated additional URLs that serve /metrics, /health, /livez and /readyz.",
    ),
    works(
        Monitoring,
        "enable-distributed-tracing",
        Bool,
        "false",
        "Export an OpenTelemetry span for each traced request.",
    ),
    works(
        Monitoring,
        "distributed-tracing-address",
        Text,
        "localhost:4317",
        "Host and port of the trace collector (OTLP over gRPC).",
    ),
    works(Monitoring, "distributed-tracing-service-name", Text, "etcd", "Service name reported in traces."),
    works(
        Monitoring,
        "distributed-tracing-instance-id",
        Text,
        "",
        "Instance ID that identifies this member in traces.",
    ),
    works(
        Monitoring,
        "distributed-tracing-sampling-rate",
        Int,
        "0",
        "Number of requests to trace per million, among requests that the client does not trace itself.",
    ),
    works(Logging, "logger", Text, "zap", "Logger type. Only 'zap' is supported."),
    works(
        Logging,
        "log-outputs",
        Text,
        "default",
        "Comma-separated log destinations: 'stderr' (the default), 'stdout', 'systemd/journal' or file paths.",
    ),
    works(Logging, "log-level", Text, "info", "Minimum log level: debug, info, warn, error, panic or fatal."),
    works(Logging, "log-format", Text, "json", "Log format: 'json' or 'console'."),
    works(Logging, "enable-log-rotation", Bool, "false", "Rotate the log file named in --log-outputs."),
    works(
        Logging,
        "log-rotation-config-json",
        Text,
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        "Log rotation settings as JSON: the file size that triggers rotation (maxsize, in MiB), and the age \
         (maxage, in days) and number (maxbackups) of old files to keep.",
    ),
    works(
        Features,
        "corrupt-check-time",
        Duration,
        "0",
        "Interval at which the leader compares the members' data to detect corruption. 0 disables the check.",
    ),
    works(
        Features,
        "compact-hash-check-time",
        Duration,
        "1m",
        "Interval at which the leader compares the members' compaction hashes, if the CompactHashCheck \
         feature gate is enabled.",
    ),
    ignored(
        Features,
        "compaction-batch-limit",
        Int,
        "1000",
        "Number of revisions removed per compaction batch.",
    ),
    ignored(Features, "compaction-sleep-interval", Duration, "10ms", "Pause between compaction batches."),
    works(
        Features,
        "watch-progress-notify-interval",
        Duration,
        "10m",
        "Interval between progress notifications for watches that request them.",
    ),
    ignored(
        Features,
        "downgrade-check-time",
        Duration,
        "5s",
        "How often to check whether a cluster downgrade has finished.",
    ),
    works(
        Features,
        "warning-apply-duration",
        Duration,
        "100ms",
        "Log a warning when applying a Raft entry takes longer than this.",
    ),
    works(
        Features,
        "warning-unary-request-duration",
        Duration,
        "300ms",
        "Log a warning when a unary request takes longer than this.",
    ),
    ignored(
        Features,
        "bootstrap-defrag-threshold-megabytes",
        Uint,
        "0",
        "Reclaimable space that triggers defragmentation at startup, in megabytes.",
    ),
    works(
        Features,
        "max-learners",
        Int,
        "1",
        "Maximum number of learners (non-voting members). Use the same value on all members.",
    ),
    works(
        Features,
        "snapshot-catchup-entries",
        Uint,
        "5000",
        "Number of Raft entries kept so that slow followers can catch up, even beyond the most recent 32 \
         MiB.",
    ),
    works(Unsafe, "unsafe-no-fsync", Bool, "false", "Disable fsync. A power failure will lose data."),
    works(
        Unsafe,
        "force-new-cluster",
        Bool,
        "false",
        "Restart as a single-member cluster, keeping all data. Stop the other members first.",
    ),
    works(
        Etchd,
        "shards",
        Uint,
        "0",
        "Number of shards, the threads that serve clients. 0 means one per core, up to 8, or fewer under a \
         low memory limit.",
    ),
    works(
        Etchd,
        "client-max-requests-per-second",
        Uint,
        "0",
        "Rate limit for each client, in requests per second, excluding keepalives. 0 means no limit.",
    ),
    works(
        Etchd,
        "client-max-watches",
        Uint,
        "0",
        "Maximum number of open watches per client. 0 means no limit.",
    ),
    works(
        Etchd,
        "client-max-bytes",
        Size,
        "0",
        "Memory limit for each client's requests, unread responses and watches, in bytes or with a unit, \
         such as 256MiB. 0 means no limit.",
    ),
    works(
        Etchd,
        "greedy-client-percent",
        Uint,
        "0",
        "Throttle a heavy client to this percentage of each core when lighter clients would otherwise wait \
         for CPU time. 0 disables throttling.",
    ),
    works(
        Etchd,
        "access-log-sample",
        Uint,
        "0",
        "Write one in this many requests to the access log. 1 logs every request, and 0 disables the access \
         log.",
    ),
    works(
        Etchd,
        "access-log-keys",
        OneOf(&AccessLogSettings::KEYS),
        AccessLogSettings::KEYS[0],
        "Whether the access log and slow-request warnings show a key's prefix ('prefix') or all of it ('whole').",
    ),
    works(
        Etchd,
        "metrics-expose-names",
        Bool,
        "false",
        "Show the names of the busiest clients and key prefixes to every scraper on --listen-metrics-urls. By \
         default, only authenticated users who may run etchd top see them there.",
    ),
    works(
        Etchd,
        "monitoring-role",
        Text,
        "",
        "Role whose users may run etchd top and etchd size, and see client names and key prefixes in the \
         metrics. The role needs no permissions. Root and users who may read all keys always have this access.",
    ),
    works(
        Etchd,
        "busy-poll",
        Bool,
        "false",
        "Make shard threads poll instead of sleeping. Each polling thread uses a full core.",
    ),
    works(
        Etchd,
        "memory-bytes",
        Size,
        "0",
        "Memory limit, in bytes or with a unit, such as 4GiB. 0 uses the cgroup limit or the machine's \
         memory. Older values that do not fit in memory are read from disk. A value below 32MiB only \
         moves values to disk, and is not enforced.",
    ),
    works(Etchd, "pin", Bool, "false", "Pin each shard thread to a CPU core."),
    works(
        Etchd,
        "io",
        OneOf(&["auto", "uring", "epoll"]),
        "auto",
        "Kernel I/O interface: 'uring', 'epoll' or 'auto', which uses io_uring where it is permitted and \
         falls back to epoll.",
    ),
    works(
        Etchd,
        "auto-promote",
        Bool,
        "false",
        "If this member joins as a learner, request promotion to voter as soon as it has caught up. Applies \
         only with --initial-cluster-state=existing.",
    ),
    works(
        Etchd,
        "shadow",
        Bool,
        "false",
        "Run a member that was added as a learner as a shadow: it compares its data with the voters' and \
         reports differences, but never changes data or raises an alarm. etchd migrate prints the setup \
         commands.",
    ),
    works(
        Etchd,
        "learner-serves",
        Bool,
        "false",
        "Serve all client requests like a follower while this member is a learner.",
    ),
    works(
        Etchd,
        "learner-max-age",
        Duration,
        "5s",
        "Staleness limit for --learner-serves. While its data is older than this, the learner rejects new \
         watches and closes existing ones within three election timeouts. 0 means no limit.",
    ),
    works(
        Etchd,
        "avoid-leading",
        Bool,
        "false",
        "Make this member the last to start an election, and transfer leadership away if it is elected. \
         Intended for underpowered or distant members.",
    ),
    works(
        Etchd,
        "auto-disarm",
        Bool,
        "false",
        "Clear this member's NOSPACE alarm once the data size has stayed below 90% of the quota for ten \
         seconds. Set this flag on every member.",
    ),
    works(
        Etchd,
        "self-repair",
        Bool,
        "true",
        "Replace corrupt data with that of the other members, under the same member ID. If false, a member with \
         corrupt data exits.",
    ),
    works(
        Etchd,
        "cancel-denied-watches",
        Bool,
        "true",
        "Stop a watch when its user loses read permission for the watched keys, or when authentication is \
         enabled and it has no user. If false, the watch continues, as in etcd.",
    ),
    works(
        Etchd,
        "watch-progress-eager",
        Bool,
        "true",
        "After a watch progress request, keep sending progress notifications for new revisions for 100 ms. \
         This speeds up Kubernetes consistent reads.",
    ),
    works(
        Etchd,
        "keep-cluster-version",
        Bool,
        "true",
        "Keep the cluster version, so that rollback to an older etcd remains possible. Unless this is set, the \
         version still follows the remaining etcd members. If false, it rises to etchd's own. The leader's value counts.",
    ),
    works(
        Etchd,
        "allow-older-etcd",
        Bool,
        "false",
        "Take over or join a member although authentication or a NOSPACE alarm is on and the cluster's etcd \
         version then applies requests that etchd rejects.",
    ),
    works(
        Etchd,
        "placeholder-file",
        Bool,
        "false",
        "Make the placeholder member/snap/db a file instead of a directory, for installers that test for a file, \
         such as k0s. Copying it then succeeds, although it is no backup.",
    ),
    works(
        Etchd,
        "mirror-wal",
        Bool,
        "false",
        "For testing: write a second copy of the WAL, in etcd's format, to member/wal in the data directory.",
    ),
    works(
        Etchd,
        "check",
        Bool,
        "false",
        "Report what the server would do at startup with these flags and whether it would succeed, without \
         starting it or changing anything.",
    ),
    works(
        Etchd,
        "write-out",
        OneOf(&["text", "json"]),
        "text",
        "Output format for --check: 'text' or 'json'. JSON output also lists the value of every flag.",
    ),
    works(Etchd, "version", Bool, "false", "Print the version and exit."),
    works(
        Etchd,
        "config-file",
        Path,
        "",
        "YAML configuration file. When set, other flags and environment variables do not configure the \
         server, except these if the file omits them: --shadow, --keep-cluster-version, --allow-older-etcd, \
         --placeholder-file, --client-crl-file and --peer-crl-file.",
    ),
    // Deprecated, renamed and removed flags follow.
    gone("discovery", Text, "", "URL for the v2 discovery protocol."),
    gone("discovery-proxy", Text, "", "HTTP proxy for the v2 discovery protocol."),
    ignored(
        Deprecated,
        "discovery-fallback",
        OneOf(&["exit", "proxy"]),
        "exit",
        "Action to take when v2 discovery fails. As in etcd, 'proxy' is rejected.",
    ),
    gone("proxy", OneOf(&["off", "readonly", "on"]), "off", "Mode of the v2 proxy."),
    ignored(
        Deprecated,
        "proxy-failure-wait",
        Uint,
        "5000",
        "Time before the v2 proxy retries a failed endpoint, in milliseconds.",
    ),
    ignored(
        Deprecated,
        "proxy-refresh-interval",
        Uint,
        "30000",
        "Endpoint refresh interval of the v2 proxy, in milliseconds.",
    ),
    ignored(
        Deprecated,
        "proxy-dial-timeout",
        Uint,
        "1000",
        "Connection timeout of the v2 proxy, in milliseconds.",
    ),
    ignored(
        Deprecated,
        "proxy-write-timeout",
        Uint,
        "5000",
        "Write timeout of the v2 proxy, in milliseconds.",
    ),
    ignored(Deprecated, "proxy-read-timeout", Uint, "0", "Read timeout of the v2 proxy, in milliseconds."),
    row(
        Deprecated,
        FlagSupport::Gone(&["true"]),
        "debug",
        Bool,
        "false",
        "Still logs at debug level unless --log-level is set (etcd 3.4). Use --log-level=debug instead.",
    ),
    alias!("log-output", "log-outputs", Text, "default"),
    ignored(Deprecated, "log-package-levels", Text, "", "Per-package log levels (etcd 3.4)."),
    gone("enable-v2", Bool, "false", "Serve the v2 API."),
    gone("experimental-enable-v2v3", Text, "", "Serve the v2 API from v3 data."),
    works(
        Deprecated,
        "v2-deprecation",
        SomeOf(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]),
        "write-only",
        "With write-only-drop-data or write-only-skip-check, take over etcd data or join a cluster even if it has v2 keys, \
         which are dropped.",
    ),
    ignored(
        Deprecated,
        "next-cluster-version-compatible",
        Bool,
        "false",
        "Allow etcd 3.4 to run in a newer cluster during a downgrade.",
    ),
    alias!("experimental-compact-hash-check-time", "compact-hash-check-time", Duration, "1m"),
    alias!("experimental-corrupt-check-time", "corrupt-check-time", Duration, "0"),
    alias!("experimental-compaction-batch-limit", "compaction-batch-limit", Int, "1000"),
    alias!("experimental-compaction-sleep-interval", "compaction-sleep-interval", Duration, "10ms"),
    alias!("experimental-watch-progress-notify-interval", "watch-progress-notify-interval", Duration, "10m"),
    alias!("experimental-warning-apply-duration", "warning-apply-duration", Duration, "100ms"),
    alias!(
        "experimental-warning-unary-request-duration",
        "warning-unary-request-duration",
        Duration,
        "300ms"
    ),
    alias!(
        "experimental-bootstrap-defrag-threshold-megabytes",
        "bootstrap-defrag-threshold-megabytes",
        Uint,
        "0",
    ),
    alias!("experimental-memory-mlock", "memory-mlock", Bool, "false"),
    alias!("experimental-snapshot-catchup-entries", "snapshot-catchup-entries", Uint, "5000"),
    alias!("experimental-downgrade-check-time", "downgrade-check-time", Duration, "5s"),
    alias!(
        "experimental-peer-skip-client-san-verification",
        "peer-skip-client-san-verification",
        Bool,
        "false",
    ),
    alias!("experimental-enable-distributed-tracing", "enable-distributed-tracing", Bool, "false"),
    alias!("experimental-distributed-tracing-address", "distributed-tracing-address", Text, "localhost:4317"),
    alias!("experimental-distributed-tracing-service-name", "distributed-tracing-service-name", Text, "etcd"),
    alias!("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id", Text, ""),
    alias!("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate", Int, "0"),
    alias!("experimental-backend-bbolt-freelist-type", "backend-bbolt-freelist-type", Text, ""),
    works(
        Deprecated,
        "experimental-initial-corrupt-check",
        Bool,
        "false",
        "Replaced by the InitialCorruptCheck feature gate.",
    ),
    works(
        Deprecated,
        "experimental-compact-hash-check-enabled",
        Bool,
        "false",
        "Replaced by the CompactHashCheck feature gate.",
    ),
    works(
        Deprecated,
        "experimental-enable-lease-checkpoint",
        Bool,
        "false",
        "Replaced by the LeaseCheckpoint feature gate.",
    ),
    works(
        Deprecated,
        "experimental-enable-lease-checkpoint-persist",
        Bool,
        "false",
        "Replaced by the LeaseCheckpointPersist feature gate.",
    ),
    ignored(
        Deprecated,
        "experimental-txn-mode-write-with-shared-buffer",
        Bool,
        "true",
        "Replaced by the TxnModeWriteWithSharedBuffer feature gate.",
    ),
    ignored(
        Deprecated,
        "experimental-stop-grpc-service-on-defrag",
        Bool,
        "false",
        "Replaced by the StopGRPCServiceOnDefrag feature gate.",
    ),
    legacy("cluster-active-size"),
    legacy("cluster-remove-delay"),
    legacy("cluster-sync-interval"),
    legacy("config"),
    legacy("force"),
    legacy("max-result-buffer"),
    legacy("max-retry-attempts"),
    legacy("peer-heartbeat-interval"),
    legacy("peer-election-timeout"),
    legacy("retry-interval"),
    legacy("snapshot"),
    legacy("v"),
    legacy("vv"),
    legacy("test.coverprofile"),
    legacy("test.outputdir"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_aliases_lead_somewhere() {
        for (position, flag) in FLAGS.iter().enumerate() {
            assert!(!FLAGS[..position].iter().any(|other| other.name == flag.name), "{} twice", flag.name);
            if let FlagSupport::Alias(of) = flag.class {
                let target =
                    find(of).unwrap_or_else(|| panic!("{} leads to {of}, which is no flag", flag.name));
                assert_eq!((target.kind, target.default), (flag.kind, flag.default), "{}", flag.name);
            }
        }
    }

    /// Lists the flags that etcd documents, so that none is forgotten.
    #[test]
    fn every_flag_of_etcd_is_known() {
        let names = "name data-dir wal-dir snapshot-count snapshot-catchup-entries heartbeat-interval \
            election-timeout initial-election-tick-advance listen-peer-urls listen-client-urls \
            listen-client-http-urls max-snapshots max-wals memory-mlock quota-backend-bytes \
            backend-bbolt-freelist-type backend-batch-interval backend-batch-limit max-txn-ops \
            max-request-bytes max-concurrent-streams grpc-keepalive-min-time grpc-keepalive-interval \
            grpc-keepalive-timeout socket-reuse-port socket-reuse-address enable-grpc-gateway \
            raft-read-timeout raft-write-timeout feature-gates initial-advertise-peer-urls initial-cluster \
            initial-cluster-state initial-cluster-token advertise-client-urls strict-reconfig-check pre-vote \
            auto-compaction-mode auto-compaction-retention discovery-srv discovery-srv-name discovery-token \
            discovery-endpoints discovery-dial-timeout discovery-request-timeout discovery-keepalive-time \
            discovery-keepalive-timeout discovery-insecure-transport discovery-insecure-skip-tls-verify \
            discovery-cert discovery-key discovery-cacert discovery-user discovery-password discovery \
            discovery-proxy discovery-fallback proxy proxy-failure-wait proxy-refresh-interval \
            proxy-dial-timeout proxy-write-timeout proxy-read-timeout cert-file key-file trusted-ca-file \
            client-cert-auth peer-cert-file peer-key-file peer-trusted-ca-file peer-client-cert-auth \
            client-cert-file client-key-file peer-client-cert-file peer-client-key-file client-crl-file \
            peer-crl-file client-cert-allowed-hostname peer-cert-allowed-cn peer-cert-allowed-hostname \
            auto-tls peer-auto-tls self-signed-cert-validity peer-skip-client-san-verification cipher-suites \
            tls-min-version tls-max-version cors host-whitelist auth-token bcrypt-cost auth-token-ttl logger \
            log-outputs log-level log-format enable-log-rotation log-rotation-config-json debug log-output \
            log-package-levels enable-pprof metrics listen-metrics-urls enable-distributed-tracing \
            distributed-tracing-address distributed-tracing-service-name distributed-tracing-instance-id \
            distributed-tracing-sampling-rate corrupt-check-time compact-hash-check-time \
            compaction-batch-limit compaction-sleep-interval watch-progress-notify-interval \
            downgrade-check-time warning-apply-duration warning-unary-request-duration \
            bootstrap-defrag-threshold-megabytes max-learners unsafe-no-fsync force-new-cluster enable-v2 \
            experimental-enable-v2v3 v2-deprecation next-cluster-version-compatible config-file version";
        for name in names.split_whitespace() {
            assert!(find(name).is_some(), "{name} is missing");
        }
    }

    /// The compiler cannot check this, because the sections look flags up by name.
    #[test]
    fn every_flag_that_works_is_read_by_a_section() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/config");
        let files =
            std::fs::read_dir(directory).expect("the sources are there").map(|file| file.unwrap().path());
        // These files mention flags without reading them.
        let others = ["file.rs", "flags.rs", "settings.rs", "tests.rs"];
        let mut source = String::new();
        for path in files.filter(|path| !others.iter().any(|other| path.ends_with(other))) {
            let text = std::fs::read_to_string(path).expect("it is a text");
            source.push_str(text.split("#[cfg(test)]").next().expect("there is always a first part"));
        }
        // The behaviour that these flags request is always on.
        let requests_nothing = ["experimental-enable-lease-checkpoint-persist", "socket-reuse-address"];
        for flag in FLAGS.iter().filter(|flag| flag.class == FlagSupport::Works) {
            // Peer flags are read by the same code as client flags, with a prefix.
            let is_read = |name: &str| source.contains(&format!("\"{name}\""));
            assert!(
                is_read(flag.name)
                    || is_read(flag.name.trim_start_matches("peer-"))
                    || requests_nothing.contains(&flag.name),
                "no section reads --{}",
                flag.name
            );
        }
    }

    #[test]
    fn variables() {
        assert_eq!(find("listen-peer-urls").unwrap().variable(), "ETCD_LISTEN_PEER_URLS");
    }
}
