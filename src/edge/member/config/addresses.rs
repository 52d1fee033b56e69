//! The URLs and addresses that the server listens on and advertises.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use super::error::ConfigFindings;
use super::options::{ConfigNotice, FlagOptions};
use super::security::{SecurityConfig, security_of_scheme};
use super::{ConfigError, HostFacts};
use etchd_clients::front::ListenerRole;
use etchd_consensus::cluster::urls::{self, Url, UrlScheme};
use etchd_platform::tls;

/// The default advertised peer URL.
pub const PEER_URL_DEFAULT: &str = "http://localhost:2380";
const CLIENT_URL_DEFAULT: &str = "http://localhost:2379";

/// Where the server listens, and where others reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressConfig {
    /// The client listeners. Metrics-only listeners come first, because they are served first. At least one other
    /// listener follows them.
    pub listen_client: Vec<ListenerConfig>,
    /// The URLs advertised to clients (`--advertise-client-urls`), sorted.
    pub advertise_client_urls: Vec<String>,
    /// The URLs that accept peer connections (`--listen-peer-urls`), sorted.
    pub listen_peer_urls: Vec<String>,
    /// The URLs advertised to peers (`--initial-advertise-peer-urls`), sorted.
    pub advertise_peer_urls: Vec<String>,
    /// False if those are only the default. They matter only to a new member, so settings often omit them later.
    pub names_peer_urls: bool,
    /// The source address of outgoing peer connections (the feature gate `SetMemberLocalAddr`).
    pub peer_source: Option<IpAddr>,
    /// Whether another process may listen on the same ports (`--socket-reuse-port`).
    pub shares_ports: bool,
}

/// An address on which the server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerConfig {
    /// The URL as it was given.
    pub url: String,
    /// The address or file to bind.
    pub target: ListenTarget,
    /// The kind of clients that are served there.
    pub serves: ListenerRole,
    /// Whether TLS is used there.
    pub spoken: tls::ListenerSecurity,
}

/// The address or file that a listener binds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenTarget {
    /// A single address.
    Tcp(SocketAddr),
    /// The wildcard address at this port: a dual-stack socket on `[::]` or, without IPv6, `0.0.0.0`. Like Go, and
    /// therefore etcd, this treats `0.0.0.0` and `::` alike.
    TcpAny(u16),
    /// A Unix socket. A stale file from an earlier run has to be removed first.
    Unix(PathBuf),
}

impl AddressConfig {
    /// Reads the flags. `security` is `None` if the TLS settings are invalid, which was already reported.
    pub(super) fn new(
        options: &FlagOptions,
        security: Option<&SecurityConfig>,
        host: &HostFacts<'_>,
        found: &mut ConfigFindings,
    ) -> AddressConfig {
        let listen_peer = options.urls("listen-peer-urls");
        let listen_client = options.urls("listen-client-urls");
        let listeners = listeners(options, &listen_peer, &listen_client, security, found);
        let mut advertise_peer = options.urls("initial-advertise-peer-urls");
        let mut advertise_client = options.urls("advertise-client-urls");
        check_hosts(&advertise_peer, &advertise_client, found);
        // A configuration file may omit the advertised URLs, which then keep their defaults.
        let needs_advertised = options.is_set("listen-client-urls") && !options.is_from_file();
        if needs_advertised && !options.is_set("advertise-client-urls") {
            found.reject("--advertise-client-urls is required when --listen-client-urls is set explicitly");
        }
        let peer_replaced =
            replace_default_advertised_host(&mut advertise_peer, PEER_URL_DEFAULT, &listen_peer, host);
        let client_replaced =
            replace_default_advertised_host(&mut advertise_client, CLIENT_URL_DEFAULT, &listen_client, host);
        if let (true, Some(address)) = (peer_replaced || client_replaced, host.default_address) {
            found
                .notices
                .push(ConfigNotice::Adjusted(format!("detected default host for advertise: {address}")));
        }
        AddressConfig {
            listen_client: listeners,
            advertise_client_urls: url_strings(&advertise_client),
            listen_peer_urls: url_strings(&listen_peer),
            advertise_peer_urls: url_strings(&advertise_peer),
            names_peer_urls: options.is_set("initial-advertise-peer-urls"),
            peer_source: first_routable_ip(&advertise_peer).filter(|_| options.gate("SetMemberLocalAddr")),
            shares_ports: options.bool("socket-reuse-port"),
        }
    }

    /// The address of each peer listener, and whether it uses TLS.
    ///
    /// # Errors
    /// Returns an error if a URL has no bindable address, or needs TLS but there is no certificate.
    pub fn listen_peers(
        &self,
        security: &SecurityConfig,
    ) -> Result<Vec<(ListenTarget, tls::ListenerSecurity)>, ConfigError> {
        let targets = self.listen_peer_urls.iter().map(|url| {
            let url = urls::parse(url).map_err(|error| ConfigError(error.to_string()))?;
            let how = security_of_scheme(url.scheme);
            if how == tls::ListenerSecurity::Tls && security.peers.is_none() {
                return Err(ConfigError(format!(
                    "{} requires TLS: --peer-cert-file and --peer-key-file must both be present",
                    url.as_str()
                )));
            }
            Ok((listen_target_of(&url)?, how))
        });
        targets.collect()
    }

    /// True if only processes on this machine can be the member's peers.
    pub fn has_only_local_peers(&self) -> bool {
        let is_loopback = |(host, _): (&str, &str)| {
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        };
        let is_local = |url: Url| url.scheme.is_unix() || url.host_port().is_some_and(is_loopback);
        self.listen_peer_urls
            .iter()
            .chain(&self.advertise_peer_urls)
            .all(|url| urls::parse(url).is_ok_and(is_local))
    }
}

/// Validates all listeners, and returns the client listeners. [`AddressConfig::listen_peers`] returns the peer
/// listeners.
fn listeners(
    options: &FlagOptions,
    peer: &[Url],
    client: &[Url],
    security: Option<&SecurityConfig>,
    found: &mut ConfigFindings,
) -> Vec<ListenerConfig> {
    let peers_lack_certificate = security.is_some_and(|security| security.peers.is_none());
    for url in peer {
        if let Err(ConfigError(text)) = listen_target_of(url) {
            found.reject(text);
        } else if peers_lack_certificate && url.scheme == UrlScheme::Https {
            found.reject(format!(
                "cannot listen on TLS for {}: KeyFile and CertFile are not presented (--peer-cert-file, --peer-key-file)",
                url.socket_path()
            ));
        }
    }
    let http = options.urls("listen-client-http-urls");
    let is_taken = |url: &&Url| client.iter().any(|other| other.socket_path() == url.socket_path());
    if let Some(url) = http.iter().find(is_taken) {
        found.reject(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {}",
            url.as_str()
        ));
    }
    let metrics = options.urls("listen-metrics-urls");
    let has_certificate = security.is_none_or(|security| security.clients.is_some());
    if !has_certificate {
        for url in client.iter().chain(&http).filter(|url| url.scheme.is_secure()) {
            found.reject(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {} with HTTPS scheme",
                url.as_str()
            ));
        }
    }
    if !has_certificate && metrics.iter().any(|url| url.scheme.is_secure()) {
        found.reject("client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url");
    }
    let clients = if http.is_empty() { ListenerRole::Clients } else { ListenerRole::Grpc };
    let urls = client.iter().map(|url| (url, clients));
    let urls = urls.chain(http.iter().map(|url| (url, ListenerRole::Http)));
    let mut listens: Vec<ListenerConfig> = Vec::new();
    for (url, serves) in urls.chain(metrics.iter().map(|url| (url, ListenerRole::Metrics))) {
        let (target, spoken) = match listen_target_of(url) {
            Ok(target) => (target, security_of_scheme(url.scheme)),
            Err(ConfigError(text)) => {
                found.reject(text);
                continue;
            }
        };
        // One address can serve both TLS and plaintext clients, distinguished by their first byte.
        let same = listens.iter_mut().find(|listen| listen.target == target && listen.serves == serves);
        match same {
            Some(same) if serves != ListenerRole::Metrics => {
                if same.spoken == spoken {
                    continue;
                }
                // `http://[::]` beside `https://0.0.0.0` would open the IPv4 address to plaintext, too.
                if !same.url.ends_with(&format!("//{}", url.socket_path())) && !url.scheme.is_unix() {
                    found.reject(format!(
                        "{} and {} are the same address, which would serve both TLS and plaintext: use different \
                         ports or hosts, or write the address in the same way if you want that",
                        same.url,
                        url.as_str()
                    ));
                }
                same.spoken = tls::ListenerSecurity::Both;
            }
            _ => listens.push(ListenerConfig { url: url.as_str().to_owned(), target, serves, spoken }),
        }
    }
    listens.sort_by_key(|listen| listen.serves != ListenerRole::Metrics);
    listens
}

/// The address or socket file to bind for a URL. A host must be an IP address or `localhost`.
fn listen_target_of(url: &Url) -> Result<ListenTarget, ConfigError> {
    if url.scheme.is_unix() {
        let path = url.socket_path();
        if path.is_empty() {
            return Err(ConfigError(format!("expected a socket file in URL for binding ({})", url.as_str())));
        }
        return Ok(ListenTarget::Unix(PathBuf::from(path)));
    }
    let no_address = || ConfigError(format!("expected IP in URL for binding ({})", url.as_str()));
    let (host, port) = url.host_port().ok_or_else(no_address)?;
    // `localhost` is not resolved: for etcd it means the loopback address, preferably IPv4.
    let address = if host == "localhost" {
        IpAddr::V4(Ipv4Addr::LOCALHOST)
    } else {
        host.parse::<IpAddr>().map_err(|_| no_address())?
    };
    let port = match port {
        "" => 0,
        digits => digits.parse::<u16>().map_err(|_| {
            ConfigError(format!("listen tcp: address {digits}: invalid port ({})", url.as_str()))
        })?,
    };
    let any = address == IpAddr::V4(Ipv4Addr::UNSPECIFIED) || address == IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    Ok(if any { ListenTarget::TcpAny(port) } else { ListenTarget::Tcp(SocketAddr::new(address, port)) })
}

/// Rejects advertised TCP URLs that have no host.
fn check_hosts(peer: &[Url], client: &[Url], found: &mut ConfigFindings) {
    let empty_host = |urls: &[Url]| {
        urls.iter()
            .find(|url| !url.scheme.is_unix() && url.host_port().is_none_or(|(host, _)| host.is_empty()))
            .map(|url| format!("unexpected empty host ({})", url.as_str()))
    };
    if let Some(reason) = empty_host(peer) {
        let all = url_strings(peer).join(",");
        found.reject(format!("--initial-advertise-peer-urls {all:?} must be \"host:port\" ({reason})"));
    }
    if let Some(reason) = empty_host(client) {
        let all = url_strings(client).join(",");
        found.reject(format!(
            "--advertise-client-urls {all:?} must be in the format \"host:port\", \"unix:/path/to/socket\" or \
             \"unixs:/path/to/socket\" ({reason})"
        ));
    }
}

/// If `advertised` is just the `default` URL and the first listen URL is on `0.0.0.0`, advertises that port at the
/// address on the default route, because other machines cannot use `localhost`. Returns true if it did.
fn replace_default_advertised_host(
    advertised: &mut [Url],
    default: &str,
    listened: &[Url],
    host: &HostFacts<'_>,
) -> bool {
    let Some(address) = host.default_address else { return false };
    let [only] = advertised else { return false };
    let first = listened.first().and_then(Url::host_port);
    let Some(("0.0.0.0", port)) = first.filter(|_| only.as_str() == default) else { return false };
    *only = only.with_host_port(&address.to_string(), port);
    true
}

/// The first host that is an IP address, and neither loopback nor unspecified. As in etcd, names are skipped.
fn first_routable_ip(urls: &[Url]) -> Option<IpAddr> {
    let hosts = urls.iter().filter(|url| !url.scheme.is_unix()).filter_map(Url::host_port);
    let mut addresses = hosts.filter_map(|(host, _)| Some(host.parse::<IpAddr>().ok()?.to_canonical()));
    addresses.find(|address| !address.is_loopback() && !address.is_unspecified())
}

pub(super) fn url_strings(urls: &[Url]) -> Vec<String> {
    urls.iter().map(|url| url.as_str().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use crate::config::arguments::from_arguments;
    use etchd_platform::tls::ListenerSecurity;

    #[test]
    fn a_shared_address_accepts_only_the_schemes_that_name_it() {
        for (urls, expected) in [
            ("https://127.0.0.1:1,https://localhost:1", ListenerSecurity::Tls),
            ("https://0.0.0.0:1,https://[::]:1", ListenerSecurity::Tls),
            ("http://127.0.0.1:1,http://localhost:1", ListenerSecurity::Plain),
            ("http://127.0.0.1:1,https://127.0.0.1:1", ListenerSecurity::Both),
        ] {
            let flags = format!(
                "--listen-client-urls={urls} --advertise-client-urls=https://a:1 --cert-file=c --key-file=k"
            );
            let config = from_arguments(&flags.split(' ').map(String::from).collect::<Vec<_>>()).expect(urls);
            let accepted: Vec<_> =
                config.addresses.listen_client.iter().map(|listen| listen.spoken).collect();
            assert_eq!(accepted, [expected], "{urls}");
        }
    }

    #[test]
    fn tls_and_plaintext_do_not_share_an_address_by_two_spellings() {
        for urls in ["https://0.0.0.0:1,http://[::]:1", "http://127.0.0.1:1,https://localhost:1"] {
            let flags = format!(
                "--listen-client-urls={urls} --advertise-client-urls=https://a:1 --cert-file=c --key-file=k"
            );
            let error = from_arguments(&flags.split(' ').map(String::from).collect::<Vec<_>>()).err();
            assert!(format!("{error:?}").contains("are the same address"), "{urls}");
        }
    }

    #[test]
    fn peers_are_local_only_if_every_peer_url_is() {
        for (flag, expected) in [
            ("--listen-peer-urls=http://127.0.0.2:1,http://[::1]:1,unix://peer:1", true),
            ("--listen-peer-urls=http://127.0.0.1:1,http://0.0.0.0:2", false),
            ("--initial-advertise-peer-urls=http://localhost.example:1", false),
        ] {
            let config = from_arguments(&[flag.to_owned()]).expect(flag);
            assert_eq!(config.addresses.has_only_local_peers(), expected, "{flag}");
        }
    }

    #[test]
    fn the_peer_source_is_the_first_routable_advertised_address() {
        for (is_on, urls, expected) in [
            (false, "http://192.0.2.1:1", None),
            (
                true,
                "http://0.0.0.0:1,http://127.0.0.1:1,http://192.0.2.1:1,http://192.0.2.2:1",
                Some("192.0.2.1"),
            ),
            (true, "http://[::1]:1,https://[2001:db8::1]:1", Some("2001:db8::1")),
            (true, "http://localhost:1,unix://192.0.2.1:1", None),
        ] {
            let config = from_arguments(&[
                format!("--feature-gates=SetMemberLocalAddr={is_on}"),
                format!("--initial-advertise-peer-urls={urls}"),
            ]);
            let source = config.expect(urls).addresses.peer_source.map(|address| address.to_string());
            assert_eq!(source.as_deref(), expected, "{urls}");
        }
    }
}
