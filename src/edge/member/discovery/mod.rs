//! Discovers the initial members of a cluster if no flag lists them. Startup waits for the result before it serves
//! anything.
//!
//! Owns: the connections used for discovery.
//! Always true: every request has a timeout, and a server that is waiting for other members logs that.
//! Not here: interpreting the responses (`pure/consensus/cluster`), their formats (`pure/protocol/wire`), and the
//! members themselves.

mod service;

use std::net::{SocketAddr, ToSocketAddrs};

use crate::config;
use crate::config::BootstrapConfig;
use crate::config::discovery::{DiscoveryConfig, DiscoverySource};
use crate::start::StartError;
use etchd_consensus::cluster::records::{self, SERVICES, record_name};
use etchd_consensus::cluster::urls::{self, Url};

/// Discovers the initial members through a discovery service or SRV records, and returns the cluster to bootstrap.
///
/// # Errors
/// No members are known, or this one is not among them.
pub fn find(discovery: &DiscoveryConfig) -> Result<BootstrapConfig, StartError> {
    let DiscoveryConfig { source, own } = discovery;
    let members = match source {
        DiscoverySource::Service(service) => service::join(service, own)?,
        DiscoverySource::Records { domain, suffix } => members_from_srv_records(own, domain, suffix).map_err(|reason| {
            let [secure, plain] = SERVICES.map(|(_, service)| record_name(service, suffix, domain));
            StartError::Other {
                what: format!("error setting up initial cluster: {reason}"),
                advice: format!(
                    "add an SRV record for each member to {secure} or {plain}, with the host and port from the \
                     member's --initial-advertise-peer-urls"
                ),
            }
        })?,
    };
    own.with_members(&members, &config::first_address).map_err(StartError::Bootstrap)
}

/// Finds the members by SRV records. The result has the form of `--initial-cluster`.
fn members_from_srv_records(own: &BootstrapConfig, domain: &str, suffix: &str) -> Result<String, String> {
    let member = own.own();
    let own_urls = member.peer_urls.iter().map(|url| urls::parse(url)).collect::<Result<Vec<Url>, _>>();
    let own_urls = own_urls.map_err(|error| error.to_string())?;
    let (mut members, mut reasons) = (Vec::new(), Vec::new());
    for (scheme, service) in SERVICES {
        let name = record_name(service, suffix, domain);
        let found = etchd_platform::net::dns::services(&name)
            .and_then(|services| records::members(&member.name, &own_urls, scheme, &services, &address_of));
        match found {
            Ok(found) => {
                for reason in found.passed_over {
                    tracing::warn!(records = %name, %reason, "skipped an SRV record that does not resolve to a member");
                    reasons.push(reason);
                }
                members.extend(found.members);
            }
            // Most clusters have records for only one of the services.
            Err(reason) => {
                tracing::info!(records = %name, %reason, "found no members in these SRV records");
                reasons.push(format!("error querying DNS SRV records for {name}: {reason}"));
            }
        }
    }
    if members.is_empty() {
        return Err(reasons.join("; "));
    }
    members.iter().for_each(|node| tracing::info!(%node, "got bootstrap from DNS for etcd-server"));
    let is_own = |node: &String| node.split_once('=').is_some_and(|(name, _)| name == member.name);
    if !members.iter().any(is_own) {
        return Err(format!("cannot find local etcd member {:?} in SRV records", member.name));
    }
    Ok(members.join(","))
}

/// Resolves `host` and returns `IP:port`. If it has several addresses, the first IPv4 address is used, as in Go.
fn address_of(host: &str, port: &str) -> Result<String, String> {
    let no_host = || format!("lookup {host}: no such host");
    let port = port.parse::<u16>().map_err(|_| format!("address {host}:{port}: invalid port"))?;
    let addresses: Vec<SocketAddr> = (host, port).to_socket_addrs().map_err(|_| no_host())?.collect();
    let first = addresses.iter().find(|address| address.is_ipv4()).or(addresses.first());
    first.map(ToString::to_string).ok_or_else(no_host)
}
