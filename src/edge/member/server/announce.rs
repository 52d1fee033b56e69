//! The startup and shutdown log messages. Scripts wait for some of them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::thread::Builder;

use crate::config::{ListenTarget, ListenerConfig, PEER_URL_DEFAULT, ServerConfig};
use etchd_clients::front::ListenerRole;
use etchd_consensus::cluster::{Member, urls};
use etchd_consensus::wal::WalIdentity;
use etchd_platform::log::{self, ROUTINE, SUMMARY};
use etchd_platform::os::signals::StopSignal;
use etchd_platform::reactor::pick::ReactorKind;
use etchd_platform::tls;
use etchd_stdx::text::quoted;
use etchd_stdx::types::LogIndex;

/// Logs the version and the main settings, before the disk or the network is used.
pub(crate) fn start(config: &ServerConfig) {
    tracing::info!(
        etcd_version = etchd_consensus::cluster::ETCD_VERSION,
        git_sha = super::program::build_id(),
        etchd_version = env!("CARGO_PKG_VERSION"),
        name = %config.cluster.name,
        data_dir = %config.storage.layout.data_dir.display(),
        shards = config.threads.shards,
        shards_reason = config.threads.shards_reason,
        snapshot_count = config.sequencer.snapshot_count,
        snapshot_catchup_entries = config.sequencer.snapshot_catchup_entries,
        listen_client_urls = ?listen_urls(config, &[ListenerRole::Clients, ListenerRole::Grpc]),
        listen_client_http_urls = ?listen_urls(config, &[ListenerRole::Http]),
        listen_metrics_urls = ?listen_urls(config, &[ListenerRole::Metrics]),
        advertise_client_urls = ?config.addresses.advertise_client_urls,
        v2_deprecation = "write-only",
        "starting etchd"
    );
}

/// The URLs of the client addresses that serve one of these kinds of clients.
fn listen_urls<'a>(config: &'a ServerConfig, serves: &[ListenerRole]) -> Vec<&'a str> {
    let listens = config.addresses.listen_client.iter().filter(|listen| serves.contains(&listen.serves));
    listens.map(|listen| listen.url.as_str()).collect()
}

/// Logs the I/O backend and its optional kernel features. Each of `fast_paths` is a name and whether it is in use.
pub(crate) fn io(kind: ReactorKind, fast_paths: &[(&'static str, bool)]) {
    let named =
        |used| -> Vec<&str> { fast_paths.iter().filter(|path| path.1 == used).map(|path| path.0).collect() };
    tracing::info!(target: ROUTINE, io = kind.name(), in_use = ?named(true), not_in_use = ?named(false), "kernel fast paths");
}

/// Logs that all addresses are bound. Monitoring is already served at the addresses in `monitoring`, while clients
/// wait. Scripts wait for the last of these lines.
pub(crate) fn listening(config: &ServerConfig, member_id: u64, monitoring: &[String]) {
    monitoring.iter().for_each(|address| tracing::info!(%address, "serving metrics"));
    tracing::info!(
        local_member_id = %format_args!("{member_id:x}"),
        initial_advertise_peer_urls = ?config.addresses.advertise_peer_urls,
        advertise_client_urls = ?config.addresses.advertise_client_urls,
        listen_metrics_urls = ?listen_urls(config, &[ListenerRole::Metrics]),
        "now serving peer/client/metrics"
    );
}

/// Warns if the name or peer URLs in the flags differ from `own`, the member that the data belongs to. As with etcd,
/// the server still runs as `own`.
pub(crate) fn warn_if_other_member(config: &ServerConfig, own: &Member) {
    let (own, name, advertised) =
        (own.clone(), config.cluster.name.clone(), config.addresses.advertise_peer_urls.clone());
    // The default means that the operator has not specified a peer URL.
    let has_said = advertised != [PEER_URL_DEFAULT] && !config.cluster.uses_srv_discovery();
    let has_other_name = !own.name.is_empty() && own.name != name;
    let has_other_texts = has_said && own.peer_urls != advertised;
    let needs_name_server = own.peer_urls.iter().chain(&advertised).any(|url| needs_dns(url));
    let warn = move || {
        if !has_other_name && resolve_to_same_addresses(&own.peer_urls, &advertised) {
            return;
        }
        tracing::warn!(
            local_member_id = %format_args!("{:x}", own.id),
            name = %name,
            name_in_data = %own.name,
            initial_advertise_peer_urls = ?advertised,
            peer_urls_in_data = ?own.peer_urls,
            what_to_do = "if this is another member's data directory, stop this server immediately and correct \
                          --data-dir; if the member has moved, update its peer URLs with `etcdctl member update`",
            "the data belongs to a member with a different name or different peer URLs; continuing as that member"
        );
    };
    if has_other_name || has_other_texts && !needs_name_server {
        warn();
    } else if has_other_texts {
        // The event loop must not block on DNS. If the thread fails to start, only this warning is lost.
        drop(Builder::new().name("etchd-lookup".into()).spawn(warn));
    }
}

/// True if resolving the URL's host may need DNS.
fn needs_dns(url: &str) -> bool {
    let is_remote = |(host, _): (&str, &str)| host != "localhost" && host.parse::<IpAddr>().is_err();
    urls::parse(url).is_ok_and(|url| url.host_port().is_some_and(is_remote))
}

/// True if each URL of either list matches one in the other list, textually or by resolving to a common address.
/// This may block on DNS.
fn resolve_to_same_addresses(left: &[String], right: &[String]) -> bool {
    let places = |url: &str| -> Vec<_> {
        let Ok(url) = urls::parse(url) else { return Vec::new() };
        let addresses = url.authority.to_socket_addrs().into_iter().flatten();
        addresses.map(|address| (url.scheme, address)).collect()
    };
    let is_in = |url: &String, list: &[String]| {
        list.iter().any(|other| urls::are_same(url, other))
            || places(url).iter().any(|place| list.iter().any(|other| places(other).contains(place)))
    };
    left.iter().all(|url| is_in(url, right)) && right.iter().all(|url| is_in(url, left))
}

/// Logs that this member's client URLs have been published to the cluster.
pub(crate) fn published(config: &ServerConfig, identity: &WalIdentity) {
    tracing::info!(
        local_member_id = %format_args!("{:x}", identity.member_id),
        local_member_attributes =
            format!("{{Name:{} ClientURLs:[{}]}}", config.cluster.name, config.addresses.advertise_client_urls.join(" ")),
        cluster_id = %format_args!("{:x}", identity.cluster_id),
        "published local member to cluster through raft"
    );
}

/// Logs that the member resumes from its WAL. With `is_forced` it drops the other members (`--force-new-cluster`).
pub(crate) fn restart(identity: &WalIdentity, committed: LogIndex, is_forced: bool) {
    tracing::info!(
        cluster_id = %format_args!("{:x}", identity.cluster_id),
        local_member_id = %format_args!("{:x}", identity.member_id),
        commit_index = committed.0,
        "{}",
        if is_forced { "forcing restart member" } else { "restarting local member" }
    );
}

/// Logs the line that scripts wait for, once for each address, and then where the data is.
///
/// `addresses` are the client addresses that are bound, such as `127.0.0.1:2379` or the path of a socket
/// file. A port of 0 is replaced by the port that the kernel has chosen.
pub(crate) fn ready(config: &ServerConfig, addresses: &[String]) {
    let listens =
        config.addresses.listen_client.iter().filter(|listen| listen.serves != ListenerRole::Metrics);
    for (listen, address) in listens.clone().zip(addresses) {
        let traffic = match listen.serves {
            ListenerRole::Clients => "grpc+http",
            ListenerRole::Grpc => "grpc",
            ListenerRole::Http => "http",
            ListenerRole::Metrics => continue,
        };
        tracing::info!(address = %address, "ready to serve client requests");
        if listen.spoken != tls::ListenerSecurity::Tls {
            tracing::info!(
                traffic,
                address = %address,
                "serving client traffic insecurely; this is strongly discouraged!"
            );
        }
        if listen.spoken != tls::ListenerSecurity::Plain {
            tracing::info!(traffic, address = %address, "serving client traffic securely");
        }
    }
    tracing::info!(target: ROUTINE, "data is in {}", absolute_data_dir(config));
}

fn absolute_data_dir(config: &ServerConfig) -> String {
    let given = &config.storage.layout.data_dir;
    std::path::absolute(given).as_ref().unwrap_or(given).display().to_string()
}

/// Logs an example `etcdctl put` for trying a new cluster. `addresses` are the bound client addresses, as for
/// [`ready`].
pub(crate) fn first_command(config: &ServerConfig, addresses: &[String]) {
    if let Some(options) = any_client_options(config, addresses) {
        tracing::info!(target: ROUTINE, "try it: etcdctl {options} put hello world");
    }
}

/// The addresses that are bound, in the form that [`ready`] describes.
pub(crate) struct BoundAddresses<'a> {
    pub clients: &'a [String],
    pub peers: &'a [String],
    pub monitoring: &'a [String],
}

/// On a terminal, shows where the server listens, where its data is, and what to try next. A write is suggested
/// only for a new cluster.
pub(crate) fn summary(config: &ServerConfig, bound: &BoundAddresses<'_>, is_new: bool) {
    if !log::is_human_readable() {
        return;
    }
    let program = quoted(super::program::name());
    let commands: &[&str] =
        if is_new { &["put greeting hello", "watch greeting --rev=1"] } else { &["size", "top"] };
    let mut tries = match any_client_options(config, bound.clients).as_deref() {
        Some("--endpoints=127.0.0.1:2379") => {
            commands.iter().map(|words| format!("{program} {words}")).collect()
        }
        Some(options) => commands.iter().map(|words| format!("{program} {words} {options}")).collect(),
        None => Vec::new(),
    };
    tries.push(format!("{program} help"));
    let mut text = String::new();
    for (subject, lines) in [
        ("clients", bound.clients),
        ("members", bound.peers),
        ("metrics", bound.monitoring),
        ("data", &[absolute_data_dir(config)]),
        ("try", &tries),
        ("stop", &[format!("Ctrl-C, or kill {}", std::process::id())]),
    ] {
        for (position, line) in lines.iter().enumerate() {
            text.push_str(&format!("\n  {:<9}{line}", if position == 0 { subject } else { "" }));
        }
    }
    tracing::info!(target: SUMMARY, "{text}\n");
}

/// The etcdctl flags that reach the first usable gRPC listener, if any. `addresses` are the bound client addresses, as
/// for [`ready`].
fn any_client_options(config: &ServerConfig, addresses: &[String]) -> Option<String> {
    let listens =
        config.addresses.listen_client.iter().filter(|listen| listen.serves != ListenerRole::Metrics);
    let mut served = listens.zip(addresses).filter(|(listen, _)| listen.serves != ListenerRole::Http);
    served.find_map(|(listen, address)| client_options(config, listen, address))
}

/// The etcdctl flags that reach the listener bound at `address`. `None` if a client would need TLS files that this
/// server does not know.
fn client_options(config: &ServerConfig, listen: &ListenerConfig, address: &str) -> Option<String> {
    if let ListenTarget::Unix(path) = &listen.target {
        let is_plain = listen.spoken != tls::ListenerSecurity::Tls;
        return is_plain.then(|| format!("--endpoints={}", quoted(&format!("unix://{}", path.display()))));
    }
    let address = address_to_dial(address.parse().ok()?);
    if listen.spoken != tls::ListenerSecurity::Tls {
        return Some(format!("--endpoints={address}"));
    }
    let settings = &config.security.clients.as_ref()?.settings;
    let is_own_ca =
        tls::is_own_ca_for(&settings.certificate, address.ip()) && !settings.requires_client_cert();
    let certificate = std::path::absolute(&settings.certificate).ok()?;
    is_own_ca.then(|| {
        format!("--endpoints=https://{address} --cacert={}", quoted(&certificate.display().to_string()))
    })
}

/// The address at which a local client reaches a listener, which is the loopback address for a wildcard.
fn address_to_dial(bound: SocketAddr) -> SocketAddr {
    if bound.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, bound.port()).into() } else { bound }
}

/// Logs that a signal has started a graceful shutdown.
pub(crate) fn stop(signal: StopSignal) {
    tracing::info!(signal = signal.name(), "received signal; shutting down");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wildcard_is_dialled_on_loopback() {
        let dialled = |bound: &str| address_to_dial(bound.parse().expect("is an address")).to_string();
        assert_eq!(["0.0.0.0:1", "[::]:1"].map(dialled), ["127.0.0.1:1"; 2]);
        assert_eq!(["10.0.0.0:1", "[::1]:1"].map(dialled), ["10.0.0.0:1", "[::1]:1"]);
    }

    #[test]
    fn a_name_beside_its_address_is_no_other_member() {
        let are_same =
            |left: &str, right: &str| resolve_to_same_addresses(&[left.to_owned()], &[right.to_owned()]);
        assert!(are_same("http://localhost:2380", "http://127.0.0.1:2380"));
        assert!(are_same("http://[fd00::0e5f]:2380", "http://[FD00::e5f]:2380"));
        assert!(!are_same("http://localhost:2380", "http://127.0.0.1:2381"));
        assert!(!are_same("https://localhost:2380", "http://127.0.0.1:2380"));
    }
}
