//! The table of all flags: every name that an etcd from 3.4 to 3.8 knows, and those of etchd.
//!
//! A name that is not in the table is an error. [`super::options`] decides what the class of a flag means.

use etchd_sequencer::node::AccessLogSettings;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A text without further rules.
    Text,
    /// The name of a file or a folder.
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

impl Kind {
    /// What a value of this type looks like, for the refusal of one that does not.
    pub fn expected(self) -> String {
        let size = "a size such as 1048576, 512MiB or 8G";
        match self {
            Kind::Text => "a text".to_owned(),
            Kind::Path => "a path".to_owned(),
            Kind::Bool => "true or false".to_owned(),
            Kind::Int => "a whole number of up to 63 bits, without a unit".to_owned(),
            Kind::Uint => "a whole number from 0 on, of up to 64 bits, without a unit".to_owned(),
            Kind::Uint32 => format!("a whole number from 0 to {}", u32::MAX),
            Kind::Size => size.to_owned(),
            Kind::SignedSize => format!("{size}, or -1 for no limit"),
            Kind::Duration => {
                "a duration with a unit (ns, us, ms, s, m or h), such as 500ms or 1h30m".to_owned()
            }
            Kind::Urls => {
                "URLs with a port and without a path, such as http://10.0.0.1:2379, with commas between them"
                    .to_owned()
            }
            Kind::Origins => {
                "*, or origins with a port, such as https://example.com:443, with commas between them"
                    .to_owned()
            }
            Kind::OneOf(words) => format!("one of {}", words.join(", ")),
            Kind::SomeOf(words) => format!("some of {}", words.join(", ")),
            Kind::Gates => {
                let names: Vec<&str> = GATES.iter().map(|gate| gate.name).chain(STAGES).collect();
                format!("NAME=true or NAME=false, with commas between them, for some of {}", names.join(", "))
            }
        }
    }
}

/// What this version does with a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The flag has its effect.
    Works,
    /// Any valid value is accepted, but has no effect. There is a warning if the value is not the default.
    Ignored,
    /// A flag from long ago. Any value is accepted, with a warning.
    Legacy,
    /// etcd 3.7 has removed this flag. The old default and the values in the list are accepted, because they
    /// ask for nothing that is missing. With any other value the server does not start. Like etcd, it ignores
    /// the variable.
    Gone(&'static [&'static str]),
    /// Another spelling of the flag with this name.
    Alias(&'static str),
}

/// The headings of the help page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the headings are their own words")]
pub enum Group {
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

impl Group {
    /// All headings in the order of the help page.
    pub const ALL: [Group; 10] = [
        Group::Member,
        Group::Clustering,
        Group::Security,
        Group::Auth,
        Group::Monitoring,
        Group::Logging,
        Group::Features,
        Group::Unsafe,
        Group::Etchd,
        Group::Deprecated,
    ];

    /// The text of the heading.
    pub fn title(self) -> &'static str {
        match self {
            Group::Member => "Member",
            Group::Clustering => "Clustering",
            Group::Security => "Security",
            Group::Auth => "Auth",
            Group::Monitoring => "Profiling and Monitoring",
            Group::Logging => "Logging",
            Group::Features => "Features",
            Group::Unsafe => "Unsafe feature",
            Group::Etchd => "Only in etchd",
            Group::Deprecated => "Accepted for old manifests",
        }
    }
}

/// A flag in the table.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without dashes.
    pub name: &'static str,
    /// The type of the value.
    pub kind: Kind,
    /// etcd's default, in the form of a value.
    pub default: &'static str,
    /// What this version does with the flag.
    pub class: Class,
    /// The heading of the flag on the help page.
    pub group: Group,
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
pub struct Gate {
    /// The name of the gate.
    pub name: &'static str,
    /// True if the gate is on by default.
    pub default: bool,
    /// The gate that switches all gates of the same stage.
    pub stage: &'static str,
    /// Either [`Class::Works`] or [`Class::Ignored`].
    pub class: Class,
}

/// The gates that switch all gates of a stage.
pub const STAGES: [&str; 2] = [ALPHA, BETA];
const ALPHA: &str = "AllAlpha";
const BETA: &str = "AllBeta";

const fn gate(name: &'static str, default: bool, stage: &'static str, class: Class) -> Gate {
    Gate { name, default, stage, class }
}

impl Gate {
    /// The name of the stage, as metrics show it.
    pub fn stage_name(&self) -> &'static str {
        if self.stage == ALPHA { "ALPHA" } else { "BETA" }
    }
}

/// All feature gates of etcd 3.7.
pub const GATES: &[Gate] = &[
    gate("CompactHashCheck", false, ALPHA, Class::Works),
    gate("FastLeaseKeepAlive", true, BETA, Class::Ignored),
    gate("InitialCorruptCheck", false, ALPHA, Class::Works),
    gate("LeaseCheckpoint", false, ALPHA, Class::Works),
    gate("LeaseCheckpointPersist", false, ALPHA, Class::Works),
    gate("PriorityRequest", false, ALPHA, Class::Works),
    gate("SetMemberLocalAddr", false, ALPHA, Class::Ignored),
    gate("StopGRPCServiceOnDefrag", false, ALPHA, Class::Ignored),
    gate("TxnModeWriteWithSharedBuffer", true, BETA, Class::Ignored),
];

const NONE: &[&str] = &[];

const fn row(
    group: Group,
    class: Class,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, kind, default, class, group, help }
}

const fn works(
    group: Group,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    row(group, Class::Works, name, kind, default, help)
}

const fn ignored(
    group: Group,
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    row(group, Class::Ignored, name, kind, default, help)
}

const fn alias(name: &'static str, of: &'static str, kind: Kind, default: &'static str) -> Flag {
    row(
        Group::Deprecated,
        Class::Alias(of),
        name,
        kind,
        default,
        "Older spelling of the flag without the prefix.",
    )
}

const fn legacy(name: &'static str) -> Flag {
    row(Group::Deprecated, Class::Legacy, name, Kind::Bool, "false", "No longer has a meaning.")
}

const fn gone(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    row(Group::Deprecated, Class::Gone(NONE), name, kind, default, help)
}

use Group::{Auth, Clustering, Deprecated, Etchd, Features, Logging, Member, Monitoring, Security, Unsafe};
use Kind::{Bool, Duration, Gates, Int, OneOf, Path, SignedSize, Size, SomeOf, Text, Uint, Uint32, Urls};

/// All flags, in the order of the help page.
pub const FLAGS: &[Flag] = &[
    works(Member, "name", Text, "default", "Name of this member."),
    works(Member, "data-dir", Path, "", "Directory of the data; '${name}.etcd' when not set."),
    works(Member, "wal-dir", Path, "", "Directory of the write-ahead log, if it has its own."),
    works(
        Member,
        "snapshot-count",
        Uint,
        "10000",
        "Committed entries after which a checkpoint is made at the latest; unless given, the log's size alone counts.",
    ),
    works(Member, "heartbeat-interval", Uint, "100", "Milliseconds between a leader's heartbeats."),
    works(
        Member,
        "election-timeout",
        Uint,
        "1000",
        "Milliseconds without a leader before an election; also sets the shortest lease.",
    ),
    ignored(
        Member,
        "initial-election-tick-advance",
        Bool,
        "true",
        "Whether the first election may come early.",
    ),
    works(Member, "listen-peer-urls", Urls, "http://localhost:2380", "Where members will be listened to."),
    works(
        Member,
        "listen-client-urls",
        Urls,
        "http://localhost:2379",
        "Where clients are listened to: addresses or socket files, several with commas.",
    ),
    works(
        Member,
        "listen-client-http-urls",
        Urls,
        "",
        "Where HTTP clients are listened to; the addresses above are then for gRPC only.",
    ),
    ignored(Member, "max-snapshots", Uint, "5", "Snapshot files to keep."),
    ignored(Member, "max-wals", Uint, "5", "Log files to keep."),
    works(
        Member,
        "memory-mlock",
        Bool,
        "false",
        "Keep all data in memory, and never let the system swap it out.",
    ),
    works(
        Member,
        "quota-backend-bytes",
        SignedSize,
        "0",
        "Size of the data that raises the NOSPACE alarm, such as 8GiB; 0 is 2 GiB, less than 0 no bound.",
    ),
    ignored(Member, "backend-bbolt-freelist-type", Text, "", "Free list of etcd's storage engine."),
    ignored(Member, "backend-batch-interval", Duration, "0", "Commit interval of etcd's storage engine."),
    ignored(Member, "backend-batch-limit", Int, "0", "Commit size of etcd's storage engine."),
    works(Member, "max-txn-ops", Uint, "128", "Operations that one transaction may hold."),
    works(Member, "max-request-bytes", Size, "1572864", "Bytes that one request may have."),
    works(
        Member,
        "max-concurrent-streams",
        Uint32,
        "4294967295",
        "Streams that a client may have open on one connection.",
    ),
    works(Member, "grpc-keepalive-min-time", Duration, "5s", "Shortest time between two pings of a client."),
    works(Member, "grpc-keepalive-interval", Duration, "2h", "Quiet time after which a client is pinged."),
    works(Member, "grpc-keepalive-timeout", Duration, "20s", "Time a client has to answer that ping."),
    works(
        Member,
        "socket-reuse-port",
        Bool,
        "false",
        "Listen also where another process of the same user listens with this option, and wait for its data directory.",
    ),
    works(
        Member,
        "socket-reuse-address",
        Bool,
        "false",
        "Listen at once where an earlier process has left connections; always on, as with Go.",
    ),
    works(Member, "enable-grpc-gateway", Bool, "true", "Serve JSON over HTTP under /v3/."),
    works(
        Member,
        "raft-read-timeout",
        Duration,
        "5s",
        "Silence after which a connection to another member is closed; at least 5s.",
    ),
    works(
        Member,
        "raft-write-timeout",
        Duration,
        "5s",
        "Time that another member has to take what it is sent; at least 5s.",
    ),
    works(Member, "feature-gates", Gates, "", "Feature gates, 'A=true,B=false'."),
    works(
        Clustering,
        "initial-advertise-peer-urls",
        Urls,
        "http://localhost:2380",
        "This member's URLs for other members; they make its id.",
    ),
    works(
        Clustering,
        "initial-cluster",
        Text,
        "default=http://localhost:2380",
        "The cluster's first members, 'name=url,name=url'.",
    ),
    works(
        Clustering,
        "initial-cluster-state",
        OneOf(&["new", "existing"]),
        "new",
        "Whether the member founds a cluster or joins one.",
    ),
    works(Clustering, "initial-cluster-token", Text, "etcd-cluster", "Word that sets clusters' ids apart."),
    works(
        Clustering,
        "advertise-client-urls",
        Urls,
        "http://localhost:2379",
        "This member's URLs for clients, shown by member list.",
    ),
    works(
        Clustering,
        "strict-reconfig-check",
        Bool,
        "true",
        "Refuse member changes that would lose the quorum.",
    ),
    works(Clustering, "pre-vote", Bool, "true", "Ask before an election."),
    works(
        Clustering,
        "auto-compaction-mode",
        Text,
        "periodic",
        "How the retention counts: 'periodic' or 'revision'.",
    ),
    works(
        Clustering,
        "auto-compaction-retention",
        Text,
        "0",
        "History to keep: hours, a duration such as '5m', or a number of revisions; 0 keeps all.",
    ),
    works(
        Clustering,
        "discovery-srv",
        Text,
        "",
        "Domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp name the first members.",
    ),
    works(
        Clustering,
        "discovery-srv-name",
        Text,
        "",
        "What those names end with, behind a dash: _etcd-server-NAME.",
    ),
    works(Clustering, "discovery-token", Text, "", "Name of the new cluster at a discovery service."),
    works(
        Clustering,
        "discovery-endpoints",
        Text,
        "",
        "That service: a cluster of etcd or etchd that has the cluster's size under the token.",
    ),
    works(Clustering, "discovery-dial-timeout", Duration, "2s", "Time for a connection to the service."),
    works(Clustering, "discovery-request-timeout", Duration, "5s", "Time for its answers."),
    ignored(Clustering, "discovery-keepalive-time", Duration, "2s", "Discovery: keepalive time."),
    ignored(Clustering, "discovery-keepalive-timeout", Duration, "6s", "Discovery: keepalive timeout."),
    works(
        Clustering,
        "discovery-insecure-transport",
        Bool,
        "true",
        "Speak without TLS to endpoints that name neither http nor https.",
    ),
    works(Clustering, "discovery-insecure-skip-tls-verify", Bool, "false", "Trust any service."),
    works(Clustering, "discovery-cert", Path, "", "Certificate that the service is shown, PEM."),
    works(Clustering, "discovery-key", Path, "", "Key of that certificate, PEM."),
    works(Clustering, "discovery-cacert", Path, "", "Authorities of the service's certificate, PEM."),
    works(Clustering, "discovery-user", Text, "", "User there, 'name' or 'name:password'."),
    works(Clustering, "discovery-password", Text, "", "Password of that user."),
    works(
        Security,
        "cert-file",
        Path,
        "",
        "Certificate that clients are shown, PEM; read again when it changes.",
    ),
    works(Security, "key-file", Path, "", "Key of that certificate, PEM."),
    works(
        Security,
        "client-cert-auth",
        Bool,
        "false",
        "Ask clients for certificates; their common name says who they are.",
    ),
    works(Security, "client-cert-file", Path, "", "Certificate for dialling out."),
    works(Security, "client-key-file", Path, "", "Key for dialling out."),
    works(
        Security,
        "client-crl-file",
        Path,
        "",
        "List of revoked client certificates, DER; read again when it changes.",
    ),
    works(
        Security,
        "client-cert-allowed-cn",
        Text,
        "",
        "Common names that clients' certificates may carry; etcd reads it in a file alone.",
    ),
    works(Security, "client-cert-allowed-hostname", Text, "", "Names that clients' certificates may carry."),
    works(
        Security,
        "trusted-ca-file",
        Path,
        "",
        "Authorities of client certificates, PEM; clients then have to show one.",
    ),
    works(Security, "auto-tls", Bool, "false", "Make a certificate for clients."),
    works(Security, "peer-cert-file", Path, "", "Certificate for members."),
    works(Security, "peer-key-file", Path, "", "Key for members."),
    works(Security, "peer-client-cert-auth", Bool, "false", "Ask members for certificates."),
    works(Security, "peer-client-cert-file", Path, "", "Certificate for dialling members."),
    works(Security, "peer-client-key-file", Path, "", "Key for dialling members."),
    works(Security, "peer-trusted-ca-file", Path, "", "Authorities for members."),
    works(Security, "peer-cert-allowed-cn", Text, "", "Common names that members may carry."),
    works(Security, "peer-cert-allowed-hostname", Text, "", "Host names that members may carry."),
    works(Security, "peer-auto-tls", Bool, "false", "Certificates for members, generated."),
    works(Security, "peer-crl-file", Path, "", "Revoked certificates of members."),
    works(
        Security,
        "peer-skip-client-san-verification",
        Bool,
        "false",
        "Members may come from hosts that their certificates do not name.",
    ),
    works(Security, "self-signed-cert-validity", Uint, "1", "Years that a generated certificate lasts."),
    works(Security, "cipher-suites", Text, "", "Cipher suites of TLS 1.2 to offer, by Go's names."),
    works(Security, "tls-min-version", Text, "TLS1.2", "Lowest TLS version."),
    works(Security, "tls-max-version", Text, "", "Highest TLS version."),
    works(
        Security,
        "cors",
        Kind::Origins,
        "*",
        "Web pages that may send requests, such as https://a.example:443.",
    ),
    works(Security, "host-whitelist", Text, "*", "Host names that HTTP requests without TLS may use."),
    works(
        Auth,
        "auth-token",
        Text,
        "simple",
        "Kind of tokens: 'simple', or 'jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=10m'.",
    ),
    works(
        Auth,
        "bcrypt-cost",
        Uint,
        "10",
        "Cost of a password's hash, 4 to 31; one more takes twice the time.",
    ),
    works(Auth, "auth-token-ttl", Uint, "300", "Seconds that a simple token lasts after its last use."),
    works(
        Monitoring,
        "enable-pprof",
        Bool,
        "false",
        "Serve CPU profiles at /debug/pprof/ of the client URLs.",
    ),
    works(Monitoring, "metrics", Text, "basic", "'extensive' adds request times to /metrics."),
    works(Monitoring, "listen-metrics-urls", Urls, "", "Where /metrics and /health are served, too."),
    works(Monitoring, "enable-distributed-tracing", Bool, "false", "Send a span of each traced request."),
    works(
        Monitoring,
        "distributed-tracing-address",
        Text,
        "localhost:4317",
        "Host and port of the collector, by OTLP over gRPC.",
    ),
    works(Monitoring, "distributed-tracing-service-name", Text, "etcd", "The service's name in traces."),
    works(Monitoring, "distributed-tracing-instance-id", Text, "", "This member's name in traces."),
    works(
        Monitoring,
        "distributed-tracing-sampling-rate",
        Int,
        "0",
        "How many of a million requests are traced whose clients are not.",
    ),
    works(Logging, "logger", Text, "zap", "Form of the log; there is one."),
    works(
        Logging,
        "log-outputs",
        Text,
        "default",
        "Where the log goes: stderr (the default), stdout, files; several with commas.",
    ),
    works(Logging, "log-level", Text, "info", "debug, info, warn, error, panic or fatal."),
    works(Logging, "log-format", Text, "json", "json or console."),
    works(Logging, "enable-log-rotation", Bool, "false", "Rotate the log's file."),
    works(
        Logging,
        "log-rotation-config-json",
        Text,
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        "When to rotate it (MiB) and what to keep (days, files).",
    ),
    works(
        Features,
        "corrupt-check-time",
        Duration,
        "0",
        "Interval at which the leader compares the members' data; 0: never.",
    ),
    works(
        Features,
        "compact-hash-check-time",
        Duration,
        "1m",
        "Interval at which it compares what was compacted, with the gate CompactHashCheck.",
    ),
    ignored(Features, "compaction-batch-limit", Int, "1000", "Revisions that one compaction step removes."),
    ignored(Features, "compaction-sleep-interval", Duration, "10ms", "Pause between compaction steps."),
    works(
        Features,
        "watch-progress-notify-interval",
        Duration,
        "10m",
        "Interval of progress notices to watchers that asked for them.",
    ),
    ignored(Features, "downgrade-check-time", Duration, "5s", "Interval of the look for a downgrade."),
    works(Features, "warning-apply-duration", Duration, "100ms", "Slow applies are logged from here on."),
    works(
        Features,
        "warning-unary-request-duration",
        Duration,
        "300ms",
        "Slow requests are logged from here on.",
    ),
    ignored(Features, "bootstrap-defrag-threshold-megabytes", Uint, "0", "Defragment at start from here on."),
    works(Features, "max-learners", Int, "1", "Members without a vote at one time; the same on all members."),
    works(
        Features,
        "snapshot-catchup-entries",
        Uint,
        "5000",
        "Entries kept for slow members, beyond the last 32 MiB.",
    ),
    works(Unsafe, "unsafe-no-fsync", Bool, "false", "Do not sync the disk: a power cut loses data."),
    works(
        Unsafe,
        "force-new-cluster",
        Bool,
        "false",
        "Go on as the only member of the cluster, with all its data; stop the others first.",
    ),
    works(
        Etchd,
        "shards",
        Uint,
        "0",
        "Threads, each serving clients; by default one for each core, at most 8, and fewer with little memory.",
    ),
    works(
        Etchd,
        "client-max-requests-per-second",
        Uint,
        "0",
        "Requests a second of each client, without keepalives; 0 sets no limit.",
    ),
    works(Etchd, "client-max-watches", Uint, "0", "Open watches of each client; 0 sets no limit."),
    works(
        Etchd,
        "client-max-bytes",
        Size,
        "0",
        "Bytes of memory for the requests and unread answers of each client; 0 sets no limit.",
    ),
    works(
        Etchd,
        "greedy-client-percent",
        Uint,
        "0",
        "Slows a greedy client down to this percent of each core while modest ones would wait for a processor; 0 paces nobody.",
    ),
    works(
        Etchd,
        "access-log-sample",
        Uint,
        "0",
        "Log one request in this many: 1 logs all of them, and 0 none.",
    ),
    works(
        Etchd,
        "access-log-keys",
        OneOf(&AccessLogSettings::KEYS),
        AccessLogSettings::KEYS[0],
        "What the access log shows of a key.",
    ),
    works(
        Etchd,
        "busy-poll",
        Bool,
        "false",
        "Let each thread that serves poll instead of sleeping, which takes a whole core.",
    ),
    works(
        Etchd,
        "memory-bytes",
        Size,
        "0",
        "Memory to stay within, such as 4GiB; 0 is the limit of the control group or the machine. Older values that do not fit are read from the disk.",
    ),
    works(Etchd, "pin", Bool, "false", "Tie each thread to a core."),
    works(
        Etchd,
        "io",
        OneOf(&["auto", "uring", "epoll"]),
        "auto",
        "How the kernel is asked: auto takes io_uring where it is allowed, else epoll.",
    ),
    works(
        Etchd,
        "auto-promote",
        Bool,
        "false",
        "With --initial-cluster-state=existing: a member that was added as a learner asks for its vote as soon as it has caught \
         up.",
    ),
    works(
        Etchd,
        "shadow",
        Bool,
        "false",
        "For a member that was added as a learner: compare the data with the others' and report differences, but never change \
         data or raise an alarm. etchd migrate prints the commands.",
    ),
    works(
        Etchd,
        "learner-serves",
        Bool,
        "false",
        "While this member is a learner, it answers all requests as a follower does.",
    ),
    works(
        Etchd,
        "learner-max-age",
        Duration,
        "5s",
        "A learner that serves refuses new watchers while its data is older than this, and sends the others away within three election timeouts. 0 sets no limit.",
    ),
    works(
        Etchd,
        "avoid-leading",
        Bool,
        "false",
        "For a member that is weak or far away: it stands for election last, and hands the leadership on when it gets it.",
    ),
    works(
        Etchd,
        "auto-disarm",
        Bool,
        "false",
        "End this member's alarm NOSPACE when the data has stayed below 90 % of the quota for ten seconds. Every member needs it.",
    ),
    works(
        Etchd,
        "cancel-denied-watches",
        Bool,
        "true",
        "Cancel a watch when its user may no longer read its keys. With false it goes on, as in etcd.",
    ),
    works(
        Etchd,
        "watch-progress-eager",
        Bool,
        "true",
        "Report new revisions for 100 ms after a progress request, which speeds up consistent reads of Kubernetes.",
    ),
    works(
        Etchd,
        "keep-cluster-version",
        Bool,
        "false",
        "Leave the cluster's version as it is when the last older member was replaced, so that an older etcd can come back. \
         Every member needs it.",
    ),
    works(
        Etchd,
        "mirror-wal",
        Bool,
        "false",
        "For tests: write the log a second time, in the data directory's member/wal, as etcd has it.",
    ),
    works(
        Etchd,
        "check",
        Bool,
        "false",
        "Say what a start with these flags would do, and whether it would succeed; starts and changes nothing.",
    ),
    works(Etchd, "write-out", OneOf(&["text", "json"]), "text", "How the answer to --check is written."),
    works(Etchd, "version", Bool, "false", "Print the version and exit."),
    works(Etchd, "config-file", Path, "", "File of options (YAML), in place of flags and variables."),
    // The flags from here on have older or newer names.
    gone("discovery", Text, "", "Discovery by the old protocol."),
    gone("discovery-proxy", Text, "", "Proxy for that."),
    ignored(Deprecated, "discovery-fallback", OneOf(&["exit", "proxy"]), "exit", "When discovery fails."),
    gone("proxy", OneOf(&["off", "readonly", "on"]), "off", "Old proxy mode."),
    ignored(Deprecated, "proxy-failure-wait", Uint, "5000", "Of the old proxy mode."),
    ignored(Deprecated, "proxy-refresh-interval", Uint, "30000", "Of the old proxy mode."),
    ignored(Deprecated, "proxy-dial-timeout", Uint, "1000", "Of the old proxy mode."),
    ignored(Deprecated, "proxy-write-timeout", Uint, "5000", "Of the old proxy mode."),
    ignored(Deprecated, "proxy-read-timeout", Uint, "0", "Of the old proxy mode."),
    row(
        Deprecated,
        Class::Gone(&["true"]),
        "debug",
        Bool,
        "false",
        "Log at debug level (3.4), if --log-level says nothing.",
    ),
    alias("log-output", "log-outputs", Text, "default"),
    ignored(Deprecated, "log-package-levels", Text, "", "Log levels of packages (3.4)."),
    gone("enable-v2", Bool, "false", "The v2 API."),
    gone("experimental-enable-v2v3", Text, "", "The v2 API over v3 data."),
    ignored(
        Deprecated,
        "v2-deprecation",
        SomeOf(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]),
        "write-only",
        "What happens to v2 data.",
    ),
    ignored(Deprecated, "next-cluster-version-compatible", Bool, "false", "Downgrade aid of 3.4."),
    alias("experimental-compact-hash-check-time", "compact-hash-check-time", Duration, "1m"),
    alias("experimental-corrupt-check-time", "corrupt-check-time", Duration, "0"),
    alias("experimental-compaction-batch-limit", "compaction-batch-limit", Int, "1000"),
    alias("experimental-compaction-sleep-interval", "compaction-sleep-interval", Duration, "10ms"),
    alias("experimental-watch-progress-notify-interval", "watch-progress-notify-interval", Duration, "10m"),
    alias("experimental-warning-apply-duration", "warning-apply-duration", Duration, "100ms"),
    alias("experimental-warning-unary-request-duration", "warning-unary-request-duration", Duration, "300ms"),
    alias(
        "experimental-bootstrap-defrag-threshold-megabytes",
        "bootstrap-defrag-threshold-megabytes",
        Uint,
        "0",
    ),
    alias("experimental-memory-mlock", "memory-mlock", Bool, "false"),
    alias("experimental-snapshot-catchup-entries", "snapshot-catchup-entries", Uint, "5000"),
    alias("experimental-downgrade-check-time", "downgrade-check-time", Duration, "5s"),
    alias(
        "experimental-peer-skip-client-san-verification",
        "peer-skip-client-san-verification",
        Bool,
        "false",
    ),
    alias("experimental-enable-distributed-tracing", "enable-distributed-tracing", Bool, "false"),
    alias("experimental-distributed-tracing-address", "distributed-tracing-address", Text, "localhost:4317"),
    alias("experimental-distributed-tracing-service-name", "distributed-tracing-service-name", Text, "etcd"),
    alias("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id", Text, ""),
    alias("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate", Int, "0"),
    alias("experimental-backend-bbolt-freelist-type", "backend-bbolt-freelist-type", Text, ""),
    works(Deprecated, "experimental-initial-corrupt-check", Bool, "false", "Gate InitialCorruptCheck."),
    works(Deprecated, "experimental-compact-hash-check-enabled", Bool, "false", "Gate CompactHashCheck."),
    works(Deprecated, "experimental-enable-lease-checkpoint", Bool, "false", "Gate LeaseCheckpoint."),
    works(
        Deprecated,
        "experimental-enable-lease-checkpoint-persist",
        Bool,
        "false",
        "Gate LeaseCheckpointPersist.",
    ),
    ignored(
        Deprecated,
        "experimental-txn-mode-write-with-shared-buffer",
        Bool,
        "true",
        "Gate TxnModeWriteWithSharedBuffer.",
    ),
    ignored(
        Deprecated,
        "experimental-stop-grpc-service-on-defrag",
        Bool,
        "false",
        "Gate StopGRPCServiceOnDefrag.",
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
            if let Class::Alias(of) = flag.class {
                let target =
                    find(of).unwrap_or_else(|| panic!("{} leads to {of}, which is no flag", flag.name));
                assert_eq!((target.kind, target.default), (flag.kind, flag.default), "{}", flag.name);
            }
        }
    }

    /// These are the names that etcd documents, so that none is forgotten.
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

    /// The compiler cannot tell, because the sections ask for flags by name.
    #[test]
    fn every_flag_that_works_is_read_by_a_section() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/config");
        let files =
            std::fs::read_dir(folder).expect("the sources are there").map(|file| file.unwrap().path());
        // These name flags without reading them.
        let others = ["file.rs", "flags.rs", "settings.rs", "tests.rs"];
        let mut source = String::new();
        for path in files.filter(|path| !others.iter().any(|other| path.ends_with(other))) {
            let text = std::fs::read_to_string(path).expect("it is a text");
            source.push_str(text.split("#[cfg(test)]").next().expect("there is always a first part"));
        }
        // What these ask for is always done.
        let asks_for_nothing = ["experimental-enable-lease-checkpoint-persist", "socket-reuse-address"];
        for flag in FLAGS.iter().filter(|flag| flag.class == Class::Works) {
            // The flags for members are read like those for clients.
            let is_read = |name: &str| source.contains(&format!("\"{name}\""));
            assert!(
                is_read(flag.name)
                    || is_read(flag.name.trim_start_matches("peer-"))
                    || asks_for_nothing.contains(&flag.name),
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
