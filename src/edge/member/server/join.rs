//! Queries a cluster's members about the cluster and this member, before it joins.
//!
//! Nothing else is served yet, so these requests simply block.

use std::thread::sleep;
use std::time::Duration;

use serde_json::Value as Json;

use crate::config::discovery::DiscoverySource;
use crate::config::security::TlsConfig;
use crate::config::{BootstrapConfig, ServerConfig, first_address, have_same_urls};
use crate::discovery;
use crate::listeners::ClientListeners;
use crate::mixing;
use crate::peer_client::{SHORT_TIMEOUT, get, request, request_members};
use crate::start::StartError;
use etchd_consensus::cluster::joining::{JoinError, MemberVersions, check_versions};
use etchd_consensus::cluster::{ETCD_CLUSTER_VERSION, Member, urls};
use etchd_platform::datadir::survey;
use etchd_platform::log::progress::StartupNotifier;
use etchd_platform::os::clock::Clock;
use etchd_platform::tls::PeerTls;
use etchd_sequencer::boot::{DataDirState, classify};

/// The timeout for a request to a member, as in etcd.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long a member that has lost its data waits for the others to elect a leader, in election timeouts.
const ELECTIONS_AWAITED: u32 = 6;

/// Checks the etcd members of the cluster that a member without data is about to join. This comes before the
/// data directory is created, so that etcd can still start there.
///
/// # Errors
/// See [`mixing::check_join`].
pub(super) fn check_etcd_members(config: &ServerConfig, secure: Option<&PeerTls>) -> Result<(), StartError> {
    let Ok(bootstrap) = &config.cluster.bootstrap else { return Ok(()) };
    if !bootstrap.joins || classify(&survey(&config.storage.layout)) != Ok(DataDirState::Empty) {
        return Ok(());
    }
    let find = |url: &String| {
        let (_, members) = request_members(url, secure, SHORT_TIMEOUT).ok()?;
        Some((find_own_id(bootstrap, &members).ok()?, members))
    };
    // The join itself reports a cluster that cannot be found.
    let found = urls_of_others(bootstrap).into_iter().find_map(find);
    found.map_or(Ok(()), |(own, members)| mixing::check_join(config, own, &members, secure))
}

/// Finds the members of the cluster, for a member without data. The result replaces `config.cluster.bootstrap`. It
/// also checks that a member which has lost its data may rejoin.
///
/// # Errors
/// Returns an error if they cannot be found, or do not accept this member.
pub(super) fn discover_members(
    config: &mut ServerConfig,
    listeners: &mut ClientListeners,
) -> Result<(), StartError> {
    let _waiting = StartupNotifier::begin("discovering the other members");
    if let Some(discovery) = &config.cluster.discovery {
        let found = discovery::find(discovery)?;
        let is_trusted = |peers: &TlsConfig| peers.settings.ca_file.is_some();
        if let DiscoverySource::Records { domain, .. } = &discovery.source
            && let Some(members) = &mut listeners.members
            && !config.security.peers.as_ref().is_some_and(is_trusted)
            && found.members.iter().flat_map(|member| &member.peer_urls).any(|url| urls::is_secure(url))
        {
            // As in etcd, this applies only until the next restart.
            members.expect_name(domain);
        }
        config.cluster.bootstrap = Ok(found);
    }
    match &config.cluster.bootstrap {
        Ok(bootstrap) if bootstrap.joins => {
            let secure = listeners.members.as_ref();
            let found = find_cluster(bootstrap.clone(), secure)?;
            if has_started(found.member_id, &found.members) {
                check_rejoin(&found, secure, config.sequencer.election)?;
            }
            config.cluster.bootstrap = Ok(found);
        }
        Ok(bootstrap) => check_not_bootstrapped(bootstrap, listeners.members.as_ref())?,
        // The error is reported later, if a new member needs the bootstrap settings.
        Err(_) => {}
    }
    Ok(())
}

/// Checks that this member, which is about to start a new cluster with others, did not already belong to it.
/// If it did, its data is gone, and acknowledged writes could be lost if it voted again.
///
/// # Errors
/// Returns an error if another member knows this one.
fn check_not_bootstrapped(bootstrap: &BootstrapConfig, secure: Option<&PeerTls>) -> Result<(), StartError> {
    let found =
        urls_of_others(bootstrap).iter().find_map(|url| request_members(url, secure, SHORT_TIMEOUT).ok());
    if found.is_some_and(|(_, members)| has_started(bootstrap.member_id, &members)) {
        return Err(already_bootstrapped_error(
            bootstrap.member_id,
            "this member has lost its data: run `etchd member replace`, and start it with the settings that \
             this prints",
        ));
    }
    Ok(())
}

/// Lets a member that has lost its data rejoin under its previous ID, as etcd does, but only once the others have
/// a leader without it. It no longer knows what it acknowledged, so its vote could elect a member that lacks
/// acknowledged writes.
///
/// # Errors
/// Returns an error if no other member leads within `ELECTIONS_AWAITED` election timeouts.
fn check_rejoin(
    found: &BootstrapConfig,
    secure: Option<&PeerTls>,
    election: Duration,
) -> Result<(), StartError> {
    // Only the leader responds with "lease not found". An empty request refers to lease 0, which never exists.
    let leads = |url: &&String| {
        let response = request("POST", url, "/leases", secure, SHORT_TIMEOUT);
        response.is_ok_and(|(head, body)| head.status == 404 && body.starts_with(b"lease not found"))
    };
    let until = Clock.now() + election * ELECTIONS_AWAITED;
    while !urls_of_others(found).iter().any(leads) {
        if Clock.now() > until {
            return Err(already_bootstrapped_error(
                found.member_id,
                "this member has lost its data, and the other members have no leader without it: start the members \
                 that are down. If they are also lost, run `etchd recover` for the steps to recover from a surviving \
                 member",
            ));
        }
        sleep(election / 10);
    }
    tracing::warn!(
        what_to_do = "if the member exits with `tocommit is out of range`, run `etcdctl move-leader` and restart the \
                      member, or replace it",
        "this member has lost its data and is rejoining with its previous ID"
    );
    Ok(())
}

/// True if the member `member_id` has run before, as shown by its published client URLs in `members`.
fn has_started(member_id: u64, members: &[Member]) -> bool {
    members.iter().any(|member| member.id == member_id && !member.client_urls.is_empty())
}

fn already_bootstrapped_error(member_id: u64, advice: &str) -> StartError {
    join_error(&format!("member {member_id:x} has already been bootstrapped"), advice)
}

/// The peer URLs of all other initial members, sorted.
fn urls_of_others(bootstrap: &BootstrapConfig) -> Vec<&String> {
    let others = bootstrap.members.iter().filter(|member| member.id != bootstrap.member_id);
    let mut urls: Vec<&String> = others.flat_map(|member| &member.peer_urls).collect();
    urls.sort_unstable();
    urls
}

/// Fetches the cluster's ID and members from the peers. The list includes this member, which was added before it
/// was started.
///
/// # Errors
/// Returns an error if no peer responds, or if their members differ from those in `--initial-cluster`.
fn find_cluster(bootstrap: BootstrapConfig, secure: Option<&PeerTls>) -> Result<BootstrapConfig, StartError> {
    let (mut mismatch, mut advice) = (None, None);
    // Try them all, because a peer may not know of this member yet.
    for url in urls_of_others(&bootstrap) {
        let (cluster_id, members) = match request_members(url, secure, TIMEOUT) {
            Ok(response) => response,
            Err(failure) => {
                tracing::warn!(
                    address = format!("{url}/members"),
                    error = failure.error,
                    "failed to get cluster response"
                );
                advice = advice.or(failure.advice);
                continue;
            }
        };
        match find_own_id(&bootstrap, &members) {
            Ok(member_id) => {
                check_compatible(member_id, &members, secure)?;
                return Ok(BootstrapConfig { cluster_id, member_id, members, ..bootstrap });
            }
            Err(what) => mismatch = Some(join_error(what, ADVICE)),
        }
    }
    Err(mismatch.unwrap_or_else(|| {
        join_error(
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs",
            advice.as_deref().unwrap_or("check that the members in --initial-cluster are reachable from this host"),
        )
    }))
}

/// Checks the versions of all reachable members, and that the cluster is not being downgraded.
///
/// # Errors
/// Returns an error if this server is not compatible with the cluster.
fn check_compatible(member_id: u64, members: &[Member], secure: Option<&PeerTls>) -> Result<(), StartError> {
    let others = members.iter().filter(|member| member.id != member_id);
    let request = |member: &Member, path| {
        let mut responses = member.peer_urls.iter().filter_map(|url| get(url, path, secure, TIMEOUT).ok());
        responses.find_map(|(_, body)| serde_json::from_slice::<Json>(&body).ok())
    };
    let responses: Vec<Json> = others.clone().filter_map(|member| request(member, "/version")).collect();
    let versions = responses.iter().map(|response| {
        let text = |name| response.get(name).and_then(Json::as_str).unwrap_or_default();
        MemberVersions { server: text("etcdserver"), cluster: text("etcdcluster") }
    });
    let is_downgraded = || others.clone().find_map(|member| request(member, "/downgrade/enabled")?.as_bool());
    let checked = match check_versions(ETCD_CLUSTER_VERSION, versions) {
        Ok(()) if is_downgraded() == Some(true) => Err(JoinError::Downgrading),
        checked => checked,
    };
    checked
        .map_err(|why| join_error(&format!("incompatible with current running cluster: {why}"), why.advice()))
}

/// Finds this member's ID in `members`, the running cluster's list. Fails unless that list has the same peer URLs as
/// `named`, which comes from `--initial-cluster`.
fn find_own_id(named: &BootstrapConfig, members: &[Member]) -> Result<u64, &'static str> {
    let is_same = |named: &Member, known: &Member| have_same_urls(named, known, &first_address);
    if members.len() != named.members.len() {
        return Err("error validating peerURLs: member count is unequal");
    }
    let own = members.iter().find(|known| is_same(named.own(), known));
    own.filter(|_| members.iter().all(|known| named.members.iter().any(|named| is_same(named, known))))
        .map(|own| own.id)
        .ok_or("error validating peerURLs: unmatched member while checking PeerURLs")
}

const ADVICE: &str = "add this member with `etcdctl member add` first, and start it with the --initial-cluster value \
                      that the command prints";

fn join_error(what: &str, advice: &str) -> StartError {
    StartError::Other { what: what.to_owned(), advice: advice.to_owned() }
}
