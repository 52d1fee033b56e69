//! Checks that etchd can share a cluster with its etcd members, before it takes one over or joins them.
//!
//! These are the checks of `etchd migrate` that protect data. Always true: an unresponsive peer never blocks
//! startup. Neither does a cluster that already has an etchd voter, because finishing the migration then ends the
//! risk soonest.

use serde_json::Value as Json;

use crate::config::ServerConfig;
use crate::former_peers::FormerPeers;
use crate::peer_client::{SHORT_TIMEOUT, get};
use crate::start::StartError;
use etchd_consensus::cluster::Member;
use etchd_consensus::cluster::releases::divergence_warning;
use etchd_consensus::wal::WalIdentity;
use etchd_platform::grpc_client::{AuthenticatedConnection, ClientOptions};
use etchd_platform::tls::{self, PeerTls};
use etchd_sequencer::boot::{BootError, running_quorum_without};
use etchd_sequencer::etcd::schema::EtcdTables;
use etchd_state::api::codec;
use etchd_state::api::requests::RangeRequest;
use etchd_state::api::status::{PERMISSION_DENIED, USER_EMPTY};
use etchd_state::apply::alarms::kind;
use etchd_tool::messages::{AuthStatusResponse, Message as _, StatusResponse};

/// The conditions under which older etcd releases diverge from etchd.
#[derive(Clone, Copy)]
struct DivergenceConditions {
    has_users: bool,
    has_no_space: bool,
}

/// The other members that respond, all of which run etcd, with their versions.
struct EtcdPeers<'a>(Vec<(&'a Member, String)>);

impl<'a> EtcdPeers<'a> {
    /// Queries the members' versions, and keeps those that respond and run etcd. The result is empty if a voter
    /// runs etchd.
    fn find(others: impl Iterator<Item = &'a Member>, secure: Option<&PeerTls>) -> EtcdPeers<'a> {
        let mut found = Vec::new();
        for member in others {
            let response =
                member.peer_urls.iter().find_map(|url| get(url, "/version", secure, SHORT_TIMEOUT).ok());
            let Some((head, body)) = response else { continue };
            // etcd and etchd send the same body, but only Go's HTTP server adds a `Date` header.
            if head.field("date").is_some() {
                let versions = serde_json::from_slice::<Json>(&body).unwrap_or_default();
                found.extend(versions["etcdserver"].as_str().map(|version| (member, version.to_owned())));
            } else if !member.is_learner {
                return EtcdPeers(Vec::new());
            }
        }
        EtcdPeers(found)
    }

    /// Older etcd releases apply some requests that etchd rejects, so their data would diverge. Describes those
    /// requests for these peers, or returns `None` if there are none. `has_users` is true if authentication is enabled.
    fn describe_divergence(&self, has_users: bool) -> Option<String> {
        divergence_warning(&self.0.iter().map(|(_, version)| version.as_str()).collect::<Vec<_>>(), has_users)
    }

    /// Fails if authentication or a NOSPACE alarm is on, and a peer runs an etcd release that would then apply requests
    /// that etchd rejects.
    fn check_divergence(
        &self,
        DivergenceConditions { has_users, has_no_space }: DivergenceConditions,
    ) -> Result<(), StartError> {
        let Some(rules) = self.describe_divergence(has_users).filter(|_| has_users || has_no_space) else {
            return Ok(());
        };
        let condition = if has_users { "authentication is enabled" } else { "the NOSPACE alarm is active" };
        Err(StartError::Preflight {
            what: format!("{condition}, and {rules}"),
            advice: "nothing was changed, so start etcd here and upgrade all members first. If your clients send no \
                     such requests, start etchd with --allow-older-etcd"
                .to_owned(),
        })
    }
}

/// Checks that etchd may replace the etcd member `own`, whose database has `tables`. Fails during a
/// downgrade, if a peer's release could diverge, or if `--force-new-cluster` would split the cluster.
///
/// # Errors
/// The reason why the member must stay with etcd.
pub(crate) fn check_takeover(
    config: &ServerConfig,
    own: WalIdentity,
    tables: &EtcdTables,
    secure: Option<&PeerTls>,
) -> Result<(), StartError> {
    let has_no_space = tables.alarms.iter().any(|alarm| alarm.alarm == kind::NO_SPACE);
    let conditions = DivergenceConditions { has_users: tables.auth.is_enabled, has_no_space };
    let checks_rules = !config.cluster.allows_older_etcd && (conditions.has_users || has_no_space);
    let may_downgrade = tables.downgrade.as_ref().is_some_and(|downgrade| downgrade.is_enabled);
    let others = || tables.membership.members.iter().filter(|member| member.id != own.member_id);
    if config.cluster.force_new_cluster {
        let query = |peer: &Member| FormerPeers::of(config, secure).query(own, peer);
        let running = running_quorum_without(own.member_id, &tables.membership.members, &query);
        return running.map_or(Ok(()), |running| Err(BootError::QuorumRunning(running).into()));
    }
    if !checks_rules && !may_downgrade || others().all(|it| it.is_learner) {
        return Ok(());
    }
    let peers = EtcdPeers::find(others(), secure);
    let is_downgrading = |url: &String| {
        get(url, "/downgrade/enabled", secure, SHORT_TIMEOUT).is_ok_and(|(_, body)| body.starts_with(b"true"))
    };
    if may_downgrade && peers.0.iter().flat_map(|(member, _)| &member.peer_urls).any(is_downgrading) {
        return Err(StartError::Preflight {
            what: "the cluster is being downgraded, which cannot finish while a member runs etchd".to_owned(),
            advice: "nothing was changed, so start etcd here. Then finish the downgrade, or run `etcdctl downgrade cancel`"
                .to_owned(),
        });
    }
    if checks_rules { peers.check_divergence(conditions) } else { Ok(()) }
}

/// Checks the cluster that the new member `own` is about to join. Having no data, it queries the cluster as a
/// client. It fails if v2 keys would be dropped, or if a peer's release could diverge.
///
/// # Errors
/// The reason why it must not join.
pub(crate) fn check_join(
    config: &ServerConfig,
    own: u64,
    members: &[Member],
    secure: Option<&PeerTls>,
) -> Result<(), StartError> {
    // A shadow changes nothing, and exists to find differences.
    if config.sequencer.shadow.is_some() {
        return Ok(());
    }
    let peers = EtcdPeers::find(members.iter().filter(|member| member.id != own), secure);
    let urls = || peers.0.iter().flat_map(|(member, _)| &member.client_urls);
    if !config.storage.drops_v2_keys && urls().any(|url| has_v2_keys(url, secure)) {
        return Err(StartError::Preflight {
            what: "the cluster has v2 keys, which this member would drop; --v2-deprecation=write-only-drop-data allows that"
                .to_owned(),
            advice: "move these keys and their clients to the v3 API before you set that flag".to_owned(),
        });
    }
    if config.cluster.allows_older_etcd || peers.describe_divergence(true).is_none() {
        return Ok(());
    }
    // The server's own certificates are the only credentials that it has. Either may be valid for clients.
    let certificates = [&config.security.clients, &config.security.peers].into_iter().flatten();
    let identities = certificates.map(|tls| tls.settings.outgoing.clone()).chain([Default::default()]);
    let mut attempts = identities
        .flat_map(|identity| urls().map(move |url| query_divergence_conditions(url, identity.clone())));
    attempts.find_map(|found| found).map_or(Ok(()), |conditions| peers.check_divergence(conditions))
}

/// True if a member serves the v2 API, and has keys in it.
fn has_v2_keys(client_url: &str, secure: Option<&PeerTls>) -> bool {
    get(client_url, "/v2/keys", secure, SHORT_TIMEOUT).is_ok_and(|(_, body)| {
        serde_json::from_slice::<Json>(&body).is_ok_and(|root| root["node"]["nodes"].is_array())
    })
}

/// Finds out, as a client with the certificate and key in `identity`, whether authentication or a NOSPACE alarm is
/// on. Returns `None` if the member does not respond to this client.
fn query_divergence_conditions(
    client_url: &str,
    identity: [std::path::PathBuf; 2],
) -> Option<DivergenceConditions> {
    // Nothing secret is sent, and a forged response can only stop this start or leave it unchecked.
    let security = tls::ClientSettings { identity, ca_file: None, trusts_all: true };
    let tls = tls::TlsClient::new(&security).ok()?;
    let access = ClientOptions {
        dial_timeout: SHORT_TIMEOUT,
        request_timeout: SHORT_TIMEOUT,
        login: None,
        security,
        is_secure: false,
    };
    let mut connection = AuthenticatedConnection::open(&access, &tls, client_url).ok()?;
    // This needs no quorum, which a cluster lacks until its second voter has started.
    let read =
        RangeRequest { key: b"\0"[..].into(), serializable: true, count_only: true, ..Default::default() };
    let read = connection.call("/etcdserverpb.KV/Range", &codec::encode(&read)).ok()?;
    if read.is_err_and(|error| {
        [USER_EMPTY, PERMISSION_DENIED].iter().any(|status| error.text == *status.message)
    }) {
        return Some(DivergenceConditions { has_users: true, has_no_space: false });
    }
    let mut call = |path| connection.call(path, &[]).ok()?.ok();
    let status = StatusResponse::decode(&call("/etcdserverpb.Maintenance/Status")?[..]).ok()?;
    // The certificate may name a user who can read everything.
    let auth = call("/etcdserverpb.Auth/AuthStatus").and_then(|it| AuthStatusResponse::decode(&it[..]).ok());
    Some(DivergenceConditions {
        has_users: auth.is_some_and(|auth| auth.enabled),
        has_no_space: status.errors.iter().any(|error| error.contains("alarm:NOSPACE")),
    })
}
