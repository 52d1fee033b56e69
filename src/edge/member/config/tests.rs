//! Tests from whole command lines to the resulting configuration.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use super::discovery::DiscoveryConfig;
use super::options::{ConfigFiles, RequestedCommand, parse};
use super::*;
use etchd_clients::front::ListenerRole;
use etchd_platform::tls;
use etchd_sequencer::node::{AutoCompaction, CorruptionChecks};

const HOST: HostFacts<'static> = HostFacts {
    default_address: Some(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2))),
    cores: 3,
    memory_bytes: u64::MAX,
    resolve: &|name| ["localhost", "m.example"].contains(&name).then_some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
};

fn convert(line: &str) -> Result<(ServerConfig, Vec<ConfigNotice>), Vec<ConfigError>> {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    match parse(&words, &[], &ConfigFiles::none()) {
        Ok(RequestedCommand::Serve(options, _)) => ServerConfig::new(&options, &HOST),
        other => panic!("{line:?} gave {other:?}"),
    }
}

fn config(line: &str) -> ServerConfig {
    convert(line).unwrap_or_else(|errors| panic!("{line:?} gave {errors:?}")).0
}

fn error(line: &str) -> String {
    let errors = convert(line).expect_err(line);
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

fn bootstrap_error(line: &str) -> String {
    config(line).cluster.bootstrap.expect_err(line).0
}

#[test]
fn no_flags_at_all() {
    let config = config("");
    assert_eq!(config.cluster.name, "default");
    assert_eq!(config.storage.layout.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(config.storage.layout.wal_dir, None);
    let target = ListenTarget::Tcp("127.0.0.1:2379".parse().unwrap());
    assert_eq!(
        config.addresses.listen_client,
        [ListenerConfig {
            url: "http://localhost:2379".to_owned(),
            target,
            serves: ListenerRole::Clients,
            spoken: tls::ListenerSecurity::Plain
        }]
    );
    assert_eq!(config.addresses.advertise_client_urls, ["http://localhost:2379"]);
    assert_eq!(config.addresses.listen_peer_urls, ["http://localhost:2380"]);
    let bootstrap = config.cluster.bootstrap.unwrap();
    assert_eq!(bootstrap.cluster_id, 14841639068965178418);
    assert_eq!(bootstrap.member_id, 10276657743932975437);
    assert_eq!(bootstrap.own().peer_urls, ["http://localhost:2380"]);
    assert_eq!(config.sequencer.lease_ttl_seconds_min, 2);
    assert_eq!(config.requests.progress_notify_interval, Duration::from_secs(600));
    assert_eq!(config.requests.keepalive.client_ping_interval_min, Duration::from_secs(5));
    assert_eq!(
        config.requests.limits.request_bytes_max,
        etchd_stdx::limits::request::REQUEST_BYTES_MAX_DEFAULT
    );
    assert_eq!(config.requests.limits.txn_ops_max, etchd_stdx::limits::request::TXN_OPS_MAX_DEFAULT);
    assert_eq!(config.requests.limits.concurrent_streams_max, u32::MAX);
    assert_eq!(
        (config.threads.shards, config.threads.pin, config.storage.no_fsync, config.sequencer.snapshot_count),
        (3, false, false, 10_000)
    );
    assert_eq!(self::config("--shards 0").threads.shards, 3, "as --help shows the default");
}

/// These are etcd's messages: from 3.5.1 where that was run, and from 3.7 where they differ. etcd exits with code
/// 1 after each.
#[test]
fn rejected_combinations() {
    let table = [
        (
            "--shadow",
            "--shadow requires --initial-cluster-state=existing; etchd migrate prints the commands to set up a shadow",
        ),
        (
            "--shadow --initial-cluster-state existing --auto-promote",
            "--shadow and --auto-promote are mutually exclusive, because a shadow cannot be a voter",
        ),
        (
            "--listen-client-urls http://127.0.0.1:1",
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            "--listen-client-urls http://foo.example:1 --advertise-client-urls http://foo.example:1",
            "expected IP in URL for binding (http://foo.example:1)",
        ),
        (
            "--listen-client-urls http://:1 --advertise-client-urls http://a:1",
            "expected IP in URL for binding (http://:1)",
        ),
        (
            "--listen-client-urls http://127.0.0.1:99999 --advertise-client-urls http://a:1",
            "listen tcp: address 99999: invalid port (http://127.0.0.1:99999)",
        ),
        (
            "--advertise-client-urls http://:1",
            "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \
                 \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host (http://:1))",
        ),
        (
            "--initial-advertise-peer-urls http://:1",
            "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))",
        ),
        (
            "--discovery-srv x.test --initial-cluster default=http://localhost:2380",
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" \
                 or \"discovery-srv\"",
        ),
        ("--discovery-token x", "both --discovery-token and --discovery-endpoints must be set"),
        ("--discovery-endpoints=", "both --discovery-token and --discovery-endpoints must be set"),
        (
            "--discovery-token x --discovery-endpoints a,,b",
            "--discovery-endpoints must not contain empty endpoints",
        ),
        ("--heartbeat-interval 0", "--heartbeat-interval must be >0 (set to 0ms)"),
        ("--election-timeout 0", "--election-timeout must be >0 (set to 0ms)"),
        ("--compact-hash-check-time 0", "--compact-hash-check-time must be >0 (set to 0s)"),
        (
            "--heartbeat-interval 500",
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[500ms]",
        ),
        (
            "--election-timeout 60000",
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (
            "--heartbeat-interval 1 --election-timeout 18446744073709551615",
            "--election-timeout[18446744073709551615ms] is too long, and should be set less than 50000ms",
        ),
        (
            "--log-level foo",
            "unrecognized level: \"foo\" (expected debug, info, warn, error, panic or fatal)",
        ),
        ("--log-format foo", "unknown log format: foo, supported values json, console"),
        ("--shards 1025", "--shards must be <=1024 (set to 1025)"),
        (
            "--enable-log-rotation --log-outputs stderr",
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ),
        ("--logger foo", "unknown logger option \"foo\" (expected zap)"),
        ("--logger capnslog", "--logger=capnslog is removed in v3.5 (expected zap)"),
        (
            "--listen-peer-urls https://foo.example:1",
            "expected IP in URL for binding (https://foo.example:1)",
        ),
        (
            "--listen-client-urls https://127.0.0.1:1 --advertise-client-urls https://127.0.0.1:1",
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS \
                 scheme",
        ),
        (
            "--listen-metrics-urls https://127.0.0.1:1",
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (
            "--listen-client-http-urls http://localhost:2379",
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url \
                 http://localhost:2379",
        ),
        (
            "--auto-compaction-mode foo",
            "unknown auto-compaction-mode \"foo\" (expected periodic or revision)",
        ),
        ("--auto-compaction-mode=", "undefined auto-compaction-mode (expected periodic or revision)"),
        (
            "--auto-compaction-retention x",
            "error parsing CompactionRetention: time: invalid duration \"x\" (expected a duration such as 30m or 8h, or \
             a number of hours or of revisions)",
        ),
        (
            "--auto-compaction-retention -1",
            "error parsing CompactionRetention: time: missing unit in duration \"-1\" (expected a duration such as 30m or 8h, or \
             a number of hours or of revisions)",
        ),
        ("--auto-compaction-retention -1h", "--auto-compaction-retention must be >=0 (set to -1h)"),
        (
            "--listen-client-urls unixs:///x --advertise-client-urls unixs:///x",
            "TLS key/cert (--cert-file, --key-file) must be provided for client url unixs:///x with HTTPS scheme",
        ),
        (
            "--listen-client-urls unix:// --advertise-client-urls http://a:1",
            "expected a socket file in URL for binding (unix://)",
        ),
        // All errors are reported at once.
        (
            "--heartbeat-interval 0 --log-format x",
            "unknown log format: x, supported values json, console; --heartbeat-interval must be >0 (set to 0ms)",
        ),
    ];
    for (line, expected) in table {
        assert_eq!(error(line), expected, "{line:?}");
    }
}

#[test]
fn rejected_clusters() {
    let table = [
        (
            "--name x --initial-cluster y=http://localhost:2380",
            "couldn't find local name \"x\" in the initial cluster configuration",
        ),
        (
            "--name Zoe\u{308} --initial-cluster y=http://localhost:2380",
            "couldn't find local name \"Zoe\u{308}\" in the initial cluster configuration",
        ),
        (
            "--initial-advertise-peer-urls http://127.0.0.1:35380",
            "--initial-cluster has default=http://localhost:2380 but missing from \
                 --initial-advertise-peer-urls=http://127.0.0.1:35380 (resolved urls: \
                 \"http://127.0.0.1:35380\" != \"http://localhost:2380\")",
        ),
        (
            "--name x --initial-cluster x=http://10.0.0.1:1,x=http://10.0.0.1:2 \
                 --initial-advertise-peer-urls http://10.0.0.1:1",
            "--initial-cluster has x=http://10.0.0.1:2 but missing from \
                 --initial-advertise-peer-urls=http://10.0.0.1:1 (len([\"http://10.0.0.1:1\"]) != \
                 len([\"http://10.0.0.1:1\" \"http://10.0.0.1:2\"]))",
        ),
        (
            "--name x --initial-cluster x=http://10.0.0.1:1 \
                 --initial-advertise-peer-urls http://10.0.0.1:1,http://10.0.0.1:2",
            "--initial-advertise-peer-urls has http://10.0.0.1:2 but missing from \
                 --initial-cluster=x=http://10.0.0.1:1,x=http://10.0.0.1:2",
        ),
        (
            "--name x --initial-cluster x=http://10.0.0.1:1,y=http://10.0.0.1:1 \
                 --initial-advertise-peer-urls http://10.0.0.1:1",
            "initial cluster x=http://10.0.0.1:1,y=http://10.0.0.1:1 has duplicate url",
        ),
        (
            "--initial-cluster x",
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ",
        ),
        (
            "--initial-cluster x=http://a",
            "error setting up initial cluster: URL address does not have the form \"host:port\": http://a",
        ),
        ("--initial-cluster=", "couldn't find local name \"default\" in the initial cluster configuration"),
    ];
    for (line, expected) in table {
        assert_eq!(bootstrap_error(line), expected, "{line:?}");
    }
}

#[test]
fn counts_of_zero_stand_for_the_defaults_as_in_etcd() {
    let counts = |line| {
        let sequencer = config(line).sequencer;
        (sequencer.checkpoint_entries, sequencer.snapshot_catchup_entries)
    };
    assert_eq!(counts("--snapshot-count=0 --snapshot-catchup-entries=0"), counts(""));
    assert_eq!(counts("--snapshot-count=1 --snapshot-catchup-entries=2"), (Some(1), 2));
}

/// With `--name` alone, the initial cluster uses that name too. The member ID does not depend on the name.
#[test]
fn only_a_name() {
    let config = config("--name x --initial-advertise-peer-urls http://localhost:2380");
    assert_eq!(config.storage.layout.data_dir, PathBuf::from("x.etcd"));
    assert_eq!(config.cluster.bootstrap.unwrap().member_id, 10276657743932975437);
}

#[test]
fn members_that_are_to_be_found() {
    let found =
        config("--name a --discovery-srv x.test --discovery-srv-name y --initial-cluster-state existing");
    let DiscoveryConfig { source, own } = found.cluster.discovery.expect("it was asked for");
    assert_eq!(source, DiscoverySource::Records { domain: "x.test".to_owned(), suffix: "y".to_owned() });
    assert!(found.cluster.bootstrap.is_err() && own.joins);
    let text = "0=http://m:2380,a=http://localhost:2380";
    let cluster = own.with_members(text, HOST.resolve).expect("it is among them");
    assert_eq!((cluster.members.len(), cluster.own().name.as_str(), cluster.joins), (2, "a", true));
    let others = own.with_members("0=http://m:2380", HOST.resolve).expect_err("it is not among them");
    assert_eq!(others.0, "couldn't find local name \"a\" in the initial cluster configuration");
    assert!(bootstrap_error("--discovery-srv-name x").contains("requires --discovery-srv"));
    assert!(config("--discovery-srv x.test --initial-cluster=").cluster.discovery.is_some());
}

#[test]
fn members_by_a_service() {
    let line = "--discovery-token t --discovery-endpoints a:1,https://b:2";
    let of = |more: &str| match config(&format!("{line} {more}")).cluster.discovery {
        Some(DiscoveryConfig { source: DiscoverySource::Service(service), own }) => (service, own),
        other => panic!("{more} gave {other:?}"),
    };
    let (service, own) = of("--initial-cluster-token x");
    assert_eq!(
        (own.token.as_str(), &service.endpoints[..]),
        ("t", &["a:1".to_owned(), "https://b:2".to_owned()][..])
    );
    assert!(!service.access.is_secure && service.access.login.is_none());
    assert!(
        of("--discovery-insecure-transport=false").0.access.is_secure
            && of("--discovery-cacert x").0.access.is_secure
    );
    let logins = ["--discovery-user u:v:w", "--discovery-user u --discovery-password v:w"];
    for login in logins.map(|line| of(line).0.access.login.expect("both are given")) {
        assert_eq!((login.user.as_str(), login.password.as_str()), ("u", "v:w"));
        assert!(!format!("{login:?}").contains("v:w"));
    }
    assert_eq!(
        bootstrap_error(&format!("{line} --initial-cluster-state existing")),
        "discovery URL should not be set when joining existing initial cluster"
    );
}

/// These are the ids of a real cluster; see `cluster`.
#[test]
fn a_cluster_of_three() {
    let line = "--name m2 --initial-cluster m1=http://127.0.0.1:42381,m2=http://127.0.0.1:42382,\
                    m3=http://127.0.0.1:42383 --initial-cluster-token tok-demo \
                    --initial-advertise-peer-urls http://127.0.0.1:42382";
    let bootstrap = config(line).cluster.bootstrap.unwrap();
    assert_eq!((bootstrap.cluster_id, bootstrap.member_id), (5984286779237051143, 7874398002763722684));
    assert_eq!(bootstrap.own().name, "m2");
    assert_eq!(bootstrap.members.len(), 3);
}

#[test]
fn ids_of_a_token_and_a_url() {
    let line = "--name m1 --initial-cluster m1=http://127.0.0.1:42381 --initial-cluster-token tok-demo \
                    --initial-advertise-peer-urls http://127.0.0.1:42381";
    assert_eq!(config(line).cluster.bootstrap.unwrap().member_id, 8128108202461973020);
}

#[test]
fn host_names_are_resolved_before_they_differ() {
    let line =
        "--initial-cluster default=http://127.0.0.1:2380 --initial-advertise-peer-urls http://m.example:2380";
    assert_eq!(config(line).cluster.bootstrap.unwrap().own().peer_urls, ["http://127.0.0.1:2380"]);
    for (listed, advertised) in [("localhost", "127.0.0.1"), ("127.0.0.1", "localhost")] {
        let line = format!(
            "--initial-cluster default=http://{listed}:2380 --initial-advertise-peer-urls http://{advertised}:2380"
        );
        let expected = format!(
            "--initial-cluster has default=http://{listed}:2380 but missing from \
                 --initial-advertise-peer-urls=http://{advertised}:2380 (resolved urls: \
                 \"http://{advertised}:2380\" != \"http://{listed}:2380\")"
        );
        assert_eq!(bootstrap_error(&line), expected);
    }
}

#[test]
fn listeners() {
    let line = "--listen-client-urls http://[::1]:1,unix:///run/x,http://0.0.0.0:2,http://10.0.0.1:3 \
                    --advertise-client-urls https://front.example:443,unix:///run/x";
    let targets: Vec<ListenTarget> =
        config(line).addresses.listen_client.into_iter().map(|l| l.target).collect();
    assert_eq!(
        targets,
        [
            ListenTarget::TcpAny(2),
            ListenTarget::Tcp("10.0.0.1:3".parse().unwrap()),
            ListenTarget::Tcp("[::1]:1".parse().unwrap()),
            ListenTarget::Unix(PathBuf::from("/run/x")),
        ]
    );
    assert_eq!(config(line).addresses.advertise_client_urls, ["https://front.example:443", "unix:///run/x"]);
}

#[test]
fn listeners_for_some() {
    let line = "--listen-client-http-urls http://127.0.0.1:1 --listen-metrics-urls http://127.0.0.1:2";
    let serves =
        |line| config(line).addresses.listen_client.iter().map(|listen| listen.serves).collect::<Vec<_>>();
    assert_eq!(serves(line), [ListenerRole::Metrics, ListenerRole::Grpc, ListenerRole::Http]);
    assert_eq!(
        serves("--listen-metrics-urls http://127.0.0.1:2"),
        [ListenerRole::Metrics, ListenerRole::Clients]
    );
}

/// A single member has no peers, so the scheme of the peer URLs has no effect, except that the member's
/// id depends on the URLs.
#[test]
fn secure_peer_urls() {
    let url = "https://127.0.0.1:42381";
    let line = format!(
        "--name a --listen-peer-urls {url} --initial-advertise-peer-urls {url} --initial-cluster a={url} \
             --peer-auto-tls"
    );
    assert_eq!(config(&line).cluster.bootstrap.expect("is complete").own().peer_urls, [url]);
}

#[test]
fn quotas() {
    let quota = |text| {
        let (config, notices) = convert(&format!("--quota-backend-bytes {text}")).expect(text);
        (config.sequencer.quota_bytes, notices.len())
    };
    assert_eq!(quota("0"), (Some(2_147_483_648), 0));
    assert_eq!(quota("53248"), (Some(53_248), 0));
    assert_eq!(quota("-1"), (None, 0));
    assert_eq!(quota("9000000000"), (Some(9_000_000_000), 1));
}

#[test]
fn auto_compactions() {
    const SECOND: Duration = Duration::from_secs(1);
    let table = [
        ("0", AutoCompaction::Off, AutoCompaction::Off),
        ("0s", AutoCompaction::Off, AutoCompaction::Off),
        ("8", AutoCompaction::Periodic(8 * 3_600 * SECOND), AutoCompaction::Revisions(8)),
        ("5m", AutoCompaction::Periodic(300 * SECOND), AutoCompaction::Revisions(300_000_000_000)),
    ];
    for (text, periodic, revisions) in table {
        let kept = |mode| {
            config(&format!("--auto-compaction-mode {mode} --auto-compaction-retention {text}"))
                .sequencer
                .auto_compaction
        };
        assert_eq!((kept("periodic"), kept("revision")), (periodic, revisions), "{text}");
    }
    let line = "--auto-compaction-retention 9223372036854775807";
    assert!(matches!(config(line).sequencer.auto_compaction, AutoCompaction::Periodic(_)));
}

#[test]
fn comparisons_of_the_members() {
    let checks = |line| config(line).sequencer.corruption_checks;
    assert_eq!(checks("--corrupt-check-time 0 --compact-hash-check-time 5s"), CorruptionChecks::default());
    let all = CorruptionChecks {
        at_start: true,
        present: Some(Duration::from_secs(7)),
        compactions: Some(Duration::from_secs(5)),
    };
    for line in [
        "--feature-gates InitialCorruptCheck=true,CompactHashCheck=true --corrupt-check-time 7s \
             --compact-hash-check-time 5s",
        "--experimental-initial-corrupt-check --experimental-compact-hash-check-enabled \
             --experimental-corrupt-check-time 7s --experimental-compact-hash-check-time 5s",
    ] {
        assert_eq!(checks(line), all, "{line}");
    }
}

#[test]
fn advertised_host_follows_the_default_route() {
    let line = "--name x --listen-peer-urls http://0.0.0.0:35480 --listen-client-urls http://0.0.0.0:35479 \
                    --advertise-client-urls http://localhost:2379";
    let (config, notices) = convert(line).unwrap();
    assert_eq!(config.addresses.advertise_client_urls, ["http://192.0.2.2:35479"]);
    assert_eq!(config.cluster.bootstrap.unwrap().own().peer_urls, ["http://192.0.2.2:35480"]);
    assert_eq!(
        notices,
        [ConfigNotice::Adjusted("detected default host for advertise: 192.0.2.2".to_owned())]
    );
}

#[test]
fn durations_and_limits() {
    let config = config(
        "--heartbeat-interval 300 --election-timeout 2000 --grpc-keepalive-interval 0 \
             --grpc-keepalive-min-time -1s --watch-progress-notify-interval 5s --max-txn-ops 1024",
    );
    // The election timeout is 6 ticks, so the minimum TTL is 9 ticks, or 2.7 s.
    assert_eq!(config.sequencer.lease_ttl_seconds_min, 3);
    assert_eq!(config.requests.keepalive.ping_after, Duration::from_secs(7200));
    assert_eq!(config.requests.keepalive.client_ping_interval_min, Duration::from_secs(300));
    assert_eq!(config.requests.progress_notify_interval, Duration::from_secs(5));
    assert_eq!(config.requests.limits.txn_ops_max, 1024);
    let (config, notices) =
        convert("--watch-progress-notify-interval 1ms --max-request-bytes 20971520").unwrap();
    assert_eq!(config.requests.progress_notify_interval, Duration::from_millis(100));
    assert_eq!(notices.len(), 2);
}

/// etcd also raises shorter timeouts to the minimum.
#[test]
fn times_until_another_member_counts_as_dead() {
    let (config, notices) =
        convert("--raft-read-timeout 7s --raft-write-timeout 1s").expect("both are valid");
    let seconds = Duration::from_secs;
    assert_eq!((config.cluster.timeouts.read, config.cluster.timeouts.write), (seconds(7), seconds(5)));
    let raised = ConfigNotice::Adjusted("raft-write-timeout increased to minimum value: 5s".to_owned());
    assert!(notices.contains(&raised), "{notices:?}");
}

#[test]
fn a_memory_limit_that_lacks_its_unit_is_warned_of() {
    let is_warned = |line| format!("{:?}", convert(line).expect("it starts").1).contains("Add a unit");
    assert!(is_warned("--memory-bytes 4096") && !is_warned("--memory-bytes 4096MiB"));
}

/// Parses a file with TLS listeners and these extra lines, alongside the flags or variables in `line`.
fn with_file(lines: &str, line: &str) -> Result<FlagOptions, String> {
    let file =
        format!("listen-client-urls: https://127.0.0.1:1\nlisten-peer-urls: https://127.0.0.1:2\n{lines}");
    let files = ConfigFiles { read: &|_| Ok(file.clone().into_bytes()), exists: &|_| true };
    let (flags, variables): (Vec<&str>, _) = line.split_whitespace().partition(|word| word.starts_with('-'));
    let flags: Vec<String> = flags.into_iter().chain(["--config-file=f"]).map(str::to_owned).collect();
    let variables = variables.iter().filter_map(|word| word.split_once('='));
    let variables: Vec<_> = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    match parse(&flags, &variables, &files) {
        Ok(RequestedCommand::Serve(options, _)) => Ok(*options),
        other => Err(format!("{other:?}")),
    }
}

#[test]
fn a_crl_counts_wherever_it_is_named() {
    for (lines, line, expected) in [
        ("ClientTLSInfo: {CRLFile: c}\nPeerTLSInfo: {CRLFile: p}", "", ["c", "p"]),
        ("client-crl-file: c\npeer-crl-file: p", "", ["c", "p"]),
        (
            "client-transport-security: {client-crl-file: c}\npeer-transport-security: {crl-file: p}",
            "",
            ["c", "p"],
        ),
        ("peer-transport-security: {client-crl-file: p}", "", ["", "p"]),
        ("", "--client-crl-file=c ETCD_PEER_CRL_FILE=p", ["c", "p"]),
        ("ClientTLSInfo: {CRLFile: c}\nclient-crl-file: c", "--client-crl-file=c", ["c", ""]),
    ] {
        let options = with_file(lines, line).expect(lines);
        assert_eq!(["client-crl-file", "peer-crl-file"].map(|flag| options.text(flag)), expected, "{lines}");
    }
    for (lines, line) in [
        ("ClientTLSInfo: {CRLFile: a}\nclient-crl-file: b", ""),
        ("ClientTLSInfo: {CRLFile: a}\nclient-crl-file: ''", ""),
        ("peer-crl-file: a", "--peer-crl-file=b"),
    ] {
        assert!(with_file(lines, line).is_err_and(|error| error.contains("crl-file")), "{lines}");
    }
}

#[test]
fn an_ignored_setting_that_is_stricter_prevents_the_start() {
    for (lines, line, advice) in [
        ("client-cert-auth: true", "", "client-cert-auth under client-transport-security"),
        ("peer-trusted-ca-file: ca", "", "trusted-ca-file under peer-transport-security"),
        ("peer-transport-security: {peer-client-cert-auth: true}", "", "client-cert-auth under peer-"),
        ("peer-transport-security: {client_cert_auht: true}", "", "client-cert-auth under peer-"),
        ("client-transport-security: {tls-min-version: TLS1.3}", "", "tls-min-version at the top level"),
        ("allowed-cn: [a]", "", "allowed-cn under"),
        ("client_transport_security: {client-cert-auth: true}", "", "client-cert-auth under client-"),
        ("", "--client-cert-auth", "client-cert-auth under client-"),
        (
            "client-transport-security: {client-cert-auth: true}",
            "ETCD_TRUSTED_CA_FILE=ca",
            "trusted-ca-file under",
        ),
        (
            "peer-transport-security: {allowed-cn: [a, b]}",
            "--peer-cert-allowed-cn=a",
            "allowed-cn under peer-",
        ),
        ("peer-transport-security: {auto-tls: true}", "--peer-cert-file=c", "cert-file under peer-"),
        (
            "peer-transport-security: {skip-client-san-verification: true}",
            "--peer-skip-client-san-verification=false",
            "skip-client-san-verification under",
        ),
        (
            "listen-client-urls: http://127.0.0.1:1",
            "--listen-client-urls=https://127.0.0.1:1",
            "listen-client-urls at",
        ),
        ("", "--cipher-suites=TLS_AES_128_GCM_SHA256", "cipher-suites at"),
        ("", "--cors=https://a:1", "cors at"),
        ("", "--host-whitelist=a", "host-whitelist at"),
        ("", "--bcrypt-cost=12", "bcrypt-cost at"),
        ("", "--auth-token-ttl=10", "auth-token-ttl at"),
        ("cancel-denied-watches: false", "--cancel-denied-watches", "cancel-denied-watches at"),
        (
            "discovery-config: {client: {endpoints: [a]}}",
            "--discovery-cacert=ca",
            "cacert under discovery-config",
        ),
    ] {
        let error = with_file(lines, line).map(drop).expect_err(advice);
        assert!(error.contains(&format!("set {advice}")), "{error}");
    }
}

#[test]
fn an_ignored_setting_that_is_not_stricter_is_harmless() {
    let mutual = "client-transport-security: {trusted-ca-file: ca, allowed-cn: [a]}";
    for (lines, line) in [
        (mutual, "--client-cert-auth --trusted-ca-file=./ca --client-cert-allowed-cn=b,a"),
        (&format!("{mutual}\nclient-cert-auth: true\ntrusted-ca-file: ca"), ""),
        ("client-cert-auth: false\nca-file: ca", "ETCD_PEER_CLIENT_CERT_AUTH=false --trusted-ca-file="),
        ("listen-peer-urls: http://127.0.0.1:2", "--peer-client-cert-auth --peer-cert-allowed-cn=a"),
        ("tls-min-version: TLS1.3", "--tls-min-version=TLS1.2 --cipher-suites=TLS_AES_128_GCM_SHA256"),
        (
            "cors: https://a:1",
            "--cors=* --host-whitelist=* --bcrypt-cost=4 --discovery-cacert=ca ETCD_BCRYPT_COST=x",
        ),
    ] {
        with_file(lines, line).expect(line);
    }
}

#[test]
fn a_restriction_on_certificates_needs_a_listener_that_requests_them() {
    let tls = "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1 \
               --listen-peer-urls=https://127.0.0.1:2";
    let own = "--cert-file=c --key-file=k --peer-cert-file=c --peer-key-file=k";
    for (flags, expected) in [
        (
            "--auto-tls --peer-auto-tls --client-cert-auth".to_owned(),
            "--client-cert-auth has no effect with --auto-tls",
        ),
        (
            "--auto-tls --peer-auto-tls --peer-trusted-ca-file=ca".to_owned(),
            "has no effect with --peer-auto-tls",
        ),
        (format!("{own} --client-crl-file=crl"), "--client-crl-file has no effect without --trusted-ca-file"),
        (format!("{own} --peer-cert-allowed-cn=a"), "has no effect without --peer-trusted-ca-file"),
    ] {
        let error = error(&format!("{tls} {flags}"));
        assert!(error.contains(expected), "{error}");
    }
    config(&format!("{tls} {own} --auto-tls --client-cert-auth --client-crl-file=crl"));
    config("--auto-tls --client-cert-auth");
}
