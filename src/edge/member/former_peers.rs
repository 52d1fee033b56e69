//! Finds out whether the cluster that a member is about to leave still counts on it.

use crate::config::ServerConfig;
use crate::peer_client::{SHORT_TIMEOUT, decode_cluster, request};
use etchd_consensus::cluster::Member;
use etchd_consensus::wal::WalIdentity;
use etchd_platform::tls::PeerTls;
use etchd_sequencer::boot::PeerReply;

/// How a member reaches its former peers. The default is for a command that does not know the server's settings.
#[derive(Clone, Copy, Default)]
pub struct FormerPeers<'a> {
    /// The peer URLs that this member advertises, if its settings name them.
    advertised: Option<&'a [String]>,
    secure: Option<&'a PeerTls>,
}

impl<'a> FormerPeers<'a> {
    /// For a server with this configuration.
    pub(crate) fn of(config: &'a ServerConfig, secure: Option<&'a PeerTls>) -> FormerPeers<'a> {
        let addresses = &config.addresses;
        FormerPeers {
            advertised: addresses.names_peer_urls.then_some(&addresses.advertise_peer_urls),
            secure,
        }
    }

    /// Queries a former peer of the member `own`.
    pub fn query(&self, own: WalIdentity, peer: &Member) -> PeerReply {
        let Some(listed) = self.list_at(peer, own.cluster_id) else { return PeerReply::Silent };

        let lists_us = match self.advertised {
            Some(urls) => listed.iter().flat_map(|member| &member.peer_urls).any(|url| urls.contains(url)),
            // The address is unknown, so this counts as the member itself unless its original is running.
            None => listed
                .iter()
                .any(|member| member.id == own.member_id && self.list_at(member, own.cluster_id).is_none()),
        };
        if lists_us { PeerReply::ListsUs } else { PeerReply::Unrelated }
    }

    /// The member list of a peer. It is empty unless the response comes from this cluster, and `None` without a response.
    fn list_at(&self, peer: &Member, cluster_id: u64) -> Option<Vec<Member>> {
        let (head, body) = peer
            .peer_urls
            .iter()
            .find_map(|url| request("GET", url, "/members", self.secure, SHORT_TIMEOUT).ok())?;
        let listed = decode_cluster(&head, &body).filter(|(id, _)| *id == cluster_id);
        Some(listed.map(|(_, members)| members).unwrap_or_default())
    }
}
