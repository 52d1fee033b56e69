//! This member's name, and the cluster that it bootstraps or joins.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::addresses::{AddressConfig, url_strings};
use super::discovery::{DiscoveryConfig, DiscoverySource};
use super::options::{ConfigNotice, FlagOptions};
use super::{ConfigError, HostFacts, HostResolver};
use etchd_consensus::cluster::urls::{self, Url};
use etchd_consensus::cluster::{Member, cluster_id, member_id};
use etchd_consensus::peers::PeerTimeouts;
use etchd_platform::tls;
use etchd_protocol::wire::grpc::status::quote;

const NAME_DEFAULT: &str = "default";
pub(crate) const INITIAL_CLUSTER_DEFAULT: &str = "default=http://localhost:2380";

/// This member and its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The name of this member (`--name`).
    pub name: String,
    /// The initial cluster of a member without data. As in etcd, a member with data takes its IDs from the data
    /// and must ignore this, even if it is an error.
    pub bootstrap: Result<BootstrapConfig, ConfigError>,
    /// How to discover the initial members if no flag lists them. Until then, `bootstrap` is an error.
    pub discovery: Option<DiscoveryConfig>,
    /// True if `--initial-cluster` names several members, whether or not the other flags agree with it.
    pub names_others: bool,
    /// Whether the member restarts as a single-member cluster (`--force-new-cluster`).
    pub force_new_cluster: bool,
    /// Whether etchd may enter a cluster whose etcd members could diverge from it (`--allow-older-etcd`).
    pub allows_older_etcd: bool,
    /// When a connection to another member is considered dead.
    pub timeouts: PeerTimeouts,
}

/// The identity of a new cluster, and of this member in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapConfig {
    /// The id of this member.
    pub member_id: u64,
    /// The id of the cluster.
    pub cluster_id: u64,
    /// All members of the initial cluster.
    pub members: Vec<Member>,
    /// True if the cluster already exists and knows this member. It then determines all ids.
    pub joins: bool,
    /// The token that makes the IDs of different clusters distinct (`--initial-cluster-token`).
    pub token: String,
}

impl ClusterConfig {
    /// Reads the flags. `source` is the result of [`DiscoverySource::new`].
    pub(super) fn new(
        options: &FlagOptions,
        addresses: &AddressConfig,
        source: Option<DiscoverySource>,
        host: &HostFacts<'_>,
        notices: &mut Vec<ConfigNotice>,
    ) -> ClusterConfig {
        let name = options.text("name");
        let (bootstrap, discovery) =
            initial_members(options, &name, &addresses.advertise_peer_urls, source, host);
        let listed = options.text("initial-cluster");
        let mut names = listed.split(',').filter_map(|entry| Some(entry.split_once('=')?.0));
        ClusterConfig {
            names_others: names.next().is_some_and(|first| names.any(|name| name != first)),
            name,
            bootstrap,
            discovery,
            force_new_cluster: options.bool("force-new-cluster"),
            allows_older_etcd: options.bool("allow-older-etcd"),
            timeouts: read_peer_timeouts(options, notices),
        }
    }

    /// True if the members come from SRV records. Their peer URLs then come from the records too, not from the
    /// flags.
    pub fn uses_srv_discovery(&self) -> bool {
        matches!(self.discovery, Some(DiscoveryConfig { source: DiscoverySource::Records { .. }, .. }))
    }
}

/// Reads the peer timeouts. As in etcd, values below the default are raised to it.
fn read_peer_timeouts(options: &FlagOptions, notices: &mut Vec<ConfigNotice>) -> PeerTimeouts {
    let mut read = |flag: &str, least: Duration| match options.positive_duration(flag) {
        Some(timeout) if timeout >= least => timeout,
        _ => {
            notices.push(ConfigNotice::Adjusted(format!(
                "{flag} increased to minimum value: {}s",
                least.as_secs()
            )));
            least
        }
    };
    let least = PeerTimeouts::default();
    PeerTimeouts {
        read: read("raft-read-timeout", least.read),
        write: read("raft-write-timeout", least.write),
    }
}

/// The initial cluster from the flags, and the discovery settings. If there is a discovery `source`, the first value is
/// an error, because the members are not known yet.
fn initial_members(
    options: &FlagOptions,
    name: &str,
    advertised: &[String],
    source: Option<DiscoverySource>,
    host: &HostFacts<'_>,
) -> (Result<BootstrapConfig, ConfigError>, Option<DiscoveryConfig>) {
    let joins = options.text("initial-cluster-state") == "existing";
    let token = match &source {
        None => return (bootstrap_from_flags(options, name, advertised, host), None),
        Some(DiscoverySource::Service(_)) if joins => {
            let text = "discovery URL should not be set when joining existing initial cluster";
            return (Err(ConfigError(text.to_owned())), None);
        }
        Some(DiscoverySource::Service(service)) => service.token.clone(),
        Some(DiscoverySource::Records { .. }) => options.text("initial-cluster-token"),
    };
    let own = BootstrapConfig::alone(name, advertised, token, joins);
    let discovery = source.map(|source| DiscoveryConfig { source, own });
    (Err(ConfigError("the members have not been discovered yet".to_owned())), discovery)
}

/// The identity of a new cluster, by etcd's rules for `--initial-cluster`.
fn bootstrap_from_flags(
    options: &FlagOptions,
    name: &str,
    advertised: &[String],
    host: &HostFacts<'_>,
) -> Result<BootstrapConfig, ConfigError> {
    let token = options.text("initial-cluster-token");
    let mut text = options.text("initial-cluster");
    let names_nobody = !options.is_set("initial-cluster") && !options.is_from_file();
    if names_nobody && !options.text("discovery-srv-name").is_empty() {
        return Err(ConfigError("--discovery-srv-name requires --discovery-srv".to_owned()));
    }
    if name != NAME_DEFAULT && text == INITIAL_CLUSTER_DEFAULT {
        // Only `--name` was given, so the initial cluster is derived from it.
        let shown = if name.is_empty() { NAME_DEFAULT } else { name };
        text = advertised.iter().map(|url| format!("{shown}={url}")).collect::<Vec<_>>().join(",");
    }
    let joins = options.text("initial-cluster-state") == "existing";
    BootstrapConfig::alone(name, advertised, token, joins).with_members(&text, host.resolve)
}

impl BootstrapConfig {
    /// A cluster that consists only of this member, with IDs derived from its peer URLs and `token`. `joins` is
    /// true with `--initial-cluster-state=existing`.
    fn alone(name: &str, advertised: &[String], token: String, joins: bool) -> BootstrapConfig {
        let peer_urls = advertised.to_vec();
        let id = member_id(&peer_urls, &token);
        let own = Member { id, name: name.to_owned(), peer_urls, ..Member::default() };
        BootstrapConfig { member_id: id, cluster_id: cluster_id(&[id]), members: vec![own], joins, token }
    }

    /// The cluster of the members in `text`, which has the form of `--initial-cluster` and must contain this
    /// member.
    ///
    /// # Errors
    /// Returns an error if this member is missing, or if the text is invalid.
    pub fn with_members(
        &self,
        text: &str,
        resolve: HostResolver<'_>,
    ) -> Result<BootstrapConfig, ConfigError> {
        let Member { name, peer_urls, .. } = self.own();
        let advertised = peer_urls.iter().map(|url| urls::parse(url)).collect::<Result<Vec<Url>, _>>();
        let advertised = advertised.map_err(|error| ConfigError(error.to_string()))?;
        let members = parse_initial_cluster(text)?;
        let local = members.get(name).ok_or_else(|| {
            let name = quote(name.as_bytes());
            ConfigError(format!("couldn't find local name {name} in the initial cluster configuration"))
        })?;
        check_advertised_urls(name, &advertised, local, resolve)?;
        let mut all: Vec<&str> = members.values().flatten().map(Url::as_str).collect();
        all.sort_unstable();
        if all.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(ConfigError(format!(
                "initial cluster {} has duplicate url",
                format_initial_cluster(&members)
            )));
        }
        let own = member_id(&url_strings(local), &self.token);
        let members: Vec<Member> = members
            .iter()
            .map(|(name, urls)| {
                let (name, peer_urls) = (name.clone(), url_strings(urls));
                Member { id: member_id(&peer_urls, &self.token), name, peer_urls, ..Member::default() }
            })
            .collect();
        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        let token = self.token.clone();
        Ok(BootstrapConfig {
            member_id: own,
            cluster_id: cluster_id(&ids),
            members,
            joins: self.joins,
            token,
        })
    }

    /// This member's entry in `members`.
    pub fn own(&self) -> &Member {
        let own = self.members.iter().find(|member| member.id == self.member_id);
        own.expect("the initial cluster was checked to name this member")
    }
}

/// Parses `name=url,name=url`. A name with several URLs occurs several times.
fn parse_initial_cluster(text: &str) -> Result<BTreeMap<String, Vec<Url>>, ConfigError> {
    let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
        let url = urls::parse(url.trim())
            .map_err(|error| ConfigError(format!("error setting up initial cluster: {error}")))?;
        members.entry(name.to_owned()).or_default().push(url);
    }
    for urls in members.values_mut() {
        urls.sort_by(|left, right| left.as_str().cmp(right.as_str()));
    }
    Ok(members)
}

fn format_initial_cluster(members: &BTreeMap<String, Vec<Url>>) -> String {
    let mut pairs: Vec<String> = members
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={}", url.as_str())))
        .collect();
    pairs.sort_unstable();
    pairs.join(",")
}

/// Checks that the `advertised` URLs match those `listed` for this member in the initial cluster, literally or after
/// resolving host names.
fn check_advertised_urls(
    name: &str,
    advertised: &[Url],
    listed: &[Url],
    host_address: HostResolver<'_>,
) -> Result<(), ConfigError> {
    let reason = match describe_url_mismatch(advertised, listed, host_address) {
        None => return Ok(()),
        Some(reason) => reason,
    };
    let missing = |from: &[Url], other: &[Url], prefix: &str| {
        let texts: Vec<String> = from
            .iter()
            .filter(|url| !other.iter().any(|known| known.as_str() == url.as_str()))
            .map(|url| format!("{prefix}{}", url.as_str()))
            .collect();
        texts.join(",")
    };
    let from_cluster = missing(listed, advertised, &format!("{name}="));
    let shown = url_strings(advertised).join(",");
    if !from_cluster.is_empty() {
        return Err(ConfigError(format!(
            "--initial-cluster has {from_cluster} but missing from --initial-advertise-peer-urls={shown} ({reason})"
        )));
    }
    let from_advertised = missing(advertised, listed, "");
    let map: Vec<String> = advertised.iter().map(|url| format!("{name}={}", url.as_str())).collect();
    Err(ConfigError(format!(
        "--initial-advertise-peer-urls has {from_advertised} but missing from --initial-cluster={}",
        map.join(",")
    )))
}

/// True if two members have the same peer URLs, literally or after resolving host names.
pub fn have_same_urls(left: &Member, right: &Member, host_address: HostResolver<'_>) -> bool {
    let [left, right] = [left, right].map(|member| urls::parse_list(&member.peer_urls.join(",")));
    left.is_ok_and(|left| {
        right.is_ok_and(|right| describe_url_mismatch(&left, &right, host_address).is_none())
    })
}

/// Describes how two lists of URLs differ. `None` if they match, literally or after resolving host names.
fn describe_url_mismatch(
    advertised: &[Url],
    listed: &[Url],
    host_address: HostResolver<'_>,
) -> Option<String> {
    let quoted = |urls: &[Url]| tls::quoted(&url_strings(urls));
    if advertised.len() != listed.len() {
        return Some(format!("len({}) != len({})", quoted(advertised), quoted(listed)));
    }
    if url_strings(advertised) == url_strings(listed) {
        return None;
    }
    let resolved = |urls: &[Url]| {
        let mut texts: Vec<String> =
            urls.iter().map(|url| resolve(&url.normalized(), host_address)).collect();
        texts.sort_unstable();
        texts
    };
    let (left, right) = (resolved(advertised), resolved(listed));
    let (left, right) = left.iter().zip(&right).find(|(left, right)| left != right)?;
    Some(format!("resolved urls: {left:?} != {right:?}"))
}

/// True if the host is an address, not a name.
fn host_is_ip_address(url: &Url) -> bool {
    url.host_port().is_some_and(|(host, _)| host.parse::<IpAddr>().is_ok())
}

/// The URL with its host name replaced by an address, or unchanged if the name cannot be resolved. As in etcd
/// (`netutil`), `localhost` is not replaced: otherwise a member at `localhost` could match one at 127.0.0.1, which
/// has a different ID.
fn resolve(url: &Url, host_address: HostResolver<'_>) -> String {
    let is_name =
        |(name, _): &(&str, &str)| !url.scheme.is_unix() && !host_is_ip_address(url) && *name != "localhost";
    let Some((name, port)) = url.host_port().filter(is_name) else {
        return url.as_str().to_owned();
    };
    match host_address(name) {
        Some(address) => url.with_host_port(&address.to_canonical().to_string(), port).as_str().to_owned(),
        None => url.as_str().to_owned(),
    }
}
