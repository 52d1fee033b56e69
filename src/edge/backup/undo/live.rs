//! Compares keys of the backup with those of the running cluster.
//!
//! Clusters that were started with the same flags have the same id. So each key that is read is also checked
//! against the history of the backup.

use super::past::Past;
use crate::commands::Failure;
use crate::selection::Selection;
use etchd_backup_core::changes::KeyValue;
use etchd_platform::grpc_client::Connection;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::RangeRequest;
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Code;
use etchd_stdx::limits::keys::RESPONSE_BYTES_MAX;
use etchd_stdx::text::visible;
use etchd_stdx::types::{LeaseId, Revision};
use etchd_tool::messages::RangeResponse;
use etchd_tool::remote::{CallError, call, granted_ttl, range_of_prefix};

/// The most keys of an answer.
const PAGE_KEYS: u16 = 500;
/// The revision that stands for the present in a request.
pub(super) const NOW: Revision = 0;

/// What has become of a key of the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposition {
    Same,
    Missing,
    /// It has another value or lease, and was last written in this revision.
    Changed(Revision),
}

impl Disposition {
    pub(crate) fn of(former: &KeyValue, later: Option<&KeyValue>) -> Disposition {
        match later {
            None => Disposition::Missing,
            Some(later) if (&later.value, later.lease) == (&former.value, former.lease) => Disposition::Same,
            Some(later) => Disposition::Changed(later.mod_revision),
        }
    }
}

/// The running cluster.
pub(super) struct Live<'a> {
    pub cluster: u64,
    /// Its revision before any key was compared.
    pub revision: Revision,
    connection: Connection,
    past: &'a Past,
    /// They cover all keys that are compared. They are sorted, so a prefix comes before those that it
    /// includes.
    prefixes: Vec<&'a [u8]>,
    /// The first sign of another history.
    contradiction: Option<String>,
}

impl<'a> Live<'a> {
    /// Learns which cluster this is, or fails if that can't be read.
    pub(crate) fn open(
        mut connection: Connection,
        past: &'a Past,
        selection: &'a Selection,
    ) -> Result<Live<'a>, Failure> {
        let mut prefixes: Vec<&[u8]> = selection.prefixes.iter().map(Vec::as_slice).collect();
        prefixes.extend(selection.prefixes.is_empty().then_some(selection.root.as_bytes()));
        prefixes.sort_unstable();
        connection.set_response_bytes_max(RESPONSE_BYTES_MAX);
        let mut live = Live { cluster: 0, revision: 0, connection, past, prefixes, contradiction: None };
        // The selected keys may all be gone or new. Other keys and the cluster's own history tell more, if
        // they may be read.
        for prefix in live.prefixes.clone().into_iter().chain([&b""[..]]) {
            for revision in [past.start.revision, NOW] {
                match live.page(range_of_prefix(prefix.to_vec()), revision) {
                    Ok(RangeResponse { header, .. }) => {
                        live.cluster = header.cluster_id;
                        live.revision = header.revision;
                    }
                    Err(error) if has_code(&error, Code::OutOfRange) => {}
                    Err(error)
                        if has_code(&error, Code::PermissionDenied) && !live.prefixes.contains(&prefix) => {}
                    Err(error) => return Err(unreadable(error)),
                }
            }
        }
        if past.states().any(|state| state.revision > live.revision) {
            live.contradiction = Some(format!("it has only reached revision {}", live.revision));
        }
        Ok(live)
    }

    /// Why the backup is not of this cluster, as far as the keys show that were read by now.
    pub(crate) fn why_foreign(&self) -> Option<String> {
        match self.past.states().map(|state| state.chain.cluster).find(|id| *id != self.cluster) {
            Some(id) => {
                Some(format!("the backup is from cluster {id:x}, but this is cluster {:x}", self.cluster))
            }
            None => self
                .contradiction
                .as_ref()
                .map(|why| format!("this cluster has the same ID as the backup, but another history: {why}")),
        }
    }

    /// The fate of each of these sorted keys at a revision. With [`NOW`] they need not all be read at the
    /// same one.
    pub(crate) fn outcomes(
        &mut self,
        former: &[&KeyValue],
        revision: Revision,
    ) -> Result<Vec<Disposition>, CallError> {
        let mut outcomes = Vec::with_capacity(former.len());
        while let rest @ [first, ..] = &former[outcomes.len()..] {
            // A request stays within a prefix, because the user may have no right to what lies between two.
            // It also ends with the last key of its page, because etcd counts all keys of a range, whatever
            // the limit.
            let prefix = self
                .prefixes
                .iter()
                .find(|it| first.key.starts_with(it))
                .expect("the prefixes cover all keys");
            let requested =
                &rest[..rest.partition_point(|pair| pair.key.starts_with(prefix)).min(PAGE_KEYS.into())];
            let end = [&requested[requested.len() - 1].key[..], &[0]].concat();
            let page = self.page((first.key.to_vec(), end), revision)?;
            let cut = if page.more { page.kvs.last() } else { None };
            outcomes.extend(
                requested.iter().take_while(|pair| cut.is_none_or(|cut| pair.key <= cut.key)).map(|pair| {
                    let found = page.kvs.binary_search_by(|it| it.key.cmp(&pair.key));
                    Disposition::of(pair, found.ok().map(|at| &page.kvs[at]))
                }),
            );
        }
        Ok(outcomes)
    }

    /// True if a key can be written with this lease, which is 0 for none.
    pub(crate) fn takes_lease(&mut self, lease: LeaseId) -> Result<bool, Failure> {
        Ok(lease == 0 || granted_ttl(&mut self.connection, lease).map_err(unreadable)?.is_some())
    }

    fn page(
        &mut self,
        (key, end): (Vec<u8>, Vec<u8>),
        revision: Revision,
    ) -> Result<RangeResponse, CallError> {
        let request = RangeRequest {
            key: key.into(),
            range_end: end.into(),
            limit: PAGE_KEYS.into(),
            revision,
            ..RangeRequest::default()
        };
        let page: RangeResponse = call(&mut self.connection, Rpc::Range, &encode(&request))?;
        for state in self.past.states().filter(|state| revision == NOW || state.revision <= revision) {
            if let Some(pair) = page.kvs.iter().find(|pair| state.contradicts(pair)) {
                self.contradiction.get_or_insert_with(|| {
                    format!("{} differs at revision {}", visible(&pair.key), state.revision)
                });
            }
        }
        Ok(page)
    }
}

/// True for a refusal with this code. [`Code::OutOfRange`] means a revision that is compacted, or in the
/// future.
pub(super) fn has_code(error: &CallError, code: Code) -> bool {
    matches!(error, CallError::Rejected(rejection) if rejection.code == code as u32)
}

pub(super) fn unreadable(error: impl std::fmt::Display) -> Failure {
    Failure::Work(format!("the cluster can't be read: {error}"))
}
