//! Compares keys of the backup with those of the running cluster.
//!
//! Clusters started with the same flags have the same ID, so each key read is also checked against the backup's
//! history.

use super::past::BackedUpState;
use crate::commands::CommandFailure;
use crate::selection::KeySelection;
use etchd_backup_core::changes::KeyValue;
use etchd_platform::grpc_client::AuthenticatedConnection;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::RangeRequest;
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Code;
use etchd_stdx::limits::keys::RESPONSE_BYTES_MAX;
use etchd_stdx::text::visible;
use etchd_stdx::types::{LeaseId, Revision};
use etchd_tool::messages::RangeResponse;
use etchd_tool::remote::{CallError, call, granted_ttl, range_of_prefix};

/// The maximum number of keys per response.
const PAGE_KEYS: u16 = 500;
/// The revision that means "latest" in a request.
pub(super) const NOW: Revision = 0;

/// How a backed-up key compares with a later state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyComparison {
    Same,
    Missing,
    /// It has another value or lease, and was last written in this revision.
    Changed(Revision),
}

impl KeyComparison {
    /// Compares a backed-up key with its `later` version, which is `None` if the key no longer exists.
    pub(crate) fn of(former: &KeyValue, later: Option<&KeyValue>) -> KeyComparison {
        match later {
            None => KeyComparison::Missing,
            Some(later) if (&later.value, later.lease) == (&former.value, former.lease) => {
                KeyComparison::Same
            }
            Some(later) => KeyComparison::Changed(later.mod_revision),
        }
    }
}

/// The running cluster.
pub(super) struct LiveCluster<'a> {
    pub cluster: u64,
    /// Its revision before any key was compared.
    pub revision: Revision,
    connection: AuthenticatedConnection,
    past: &'a BackedUpState,
    /// They cover all compared keys, and are sorted so that a prefix precedes those that extend it.
    prefixes: Vec<&'a [u8]>,
    /// The first evidence that the cluster has a different history.
    contradiction: Option<String>,
}

impl<'a> LiveCluster<'a> {
    /// Reads the cluster's ID and revision, and checks a first page of keys against the backup's history. Fails if
    /// the cluster can't be read.
    pub(crate) fn open(
        mut connection: AuthenticatedConnection,
        past: &'a BackedUpState,
        selection: &'a KeySelection,
    ) -> Result<LiveCluster<'a>, CommandFailure> {
        let mut prefixes: Vec<&[u8]> = selection.prefixes.iter().map(Vec::as_slice).collect();
        prefixes.extend(selection.prefixes.is_empty().then_some(selection.root.as_bytes()));
        prefixes.sort_unstable();
        connection.set_response_bytes_max(RESPONSE_BYTES_MAX);
        let mut live =
            LiveCluster { cluster: 0, revision: 0, connection, past, prefixes, contradiction: None };
        // The selected keys may all be deleted or new. Other keys and the cluster's own history give more
        // evidence, if the user may read them.
        for prefix in live.prefixes.clone().into_iter().chain([&b""[..]]) {
            for revision in [past.start.revision, NOW] {
                match live.read_page(range_of_prefix(prefix.to_vec()), revision) {
                    Ok(RangeResponse { header, .. }) => {
                        live.cluster = header.cluster_id;
                        live.revision = header.revision;
                    }
                    Err(error) if has_code(&error, Code::OutOfRange) => {}
                    Err(error)
                        if has_code(&error, Code::PermissionDenied) && !live.prefixes.contains(&prefix) => {}
                    Err(error) => return Err(cluster_read_error(error)),
                }
            }
        }
        if past.states().any(|state| state.revision > live.revision) {
            live.contradiction = Some(format!("it has only reached revision {}", live.revision));
        }
        Ok(live)
    }

    /// A message that says why the backup seems to come from another cluster. `None` if the cluster ID and all keys
    /// read so far fit the backup.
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

    /// Compares each backed-up key in `former`, which must be sorted, with the cluster at `revision`. With [`NOW`],
    /// pages may be read at different revisions.
    pub(crate) fn compare_keys(
        &mut self,
        former: &[&KeyValue],
        revision: Revision,
    ) -> Result<Vec<KeyComparison>, CallError> {
        let mut outcomes = Vec::with_capacity(former.len());
        while let rest @ [first, ..] = &former[outcomes.len()..] {
            // A request stays within one prefix, because the user may have no permission between prefixes. It also
            // ends at its page's last key, because etcd counts all keys of a range regardless of the limit.
            let prefix = self
                .prefixes
                .iter()
                .find(|it| first.key.starts_with(it))
                .expect("the prefixes cover all keys");
            let requested =
                &rest[..rest.partition_point(|pair| pair.key.starts_with(prefix)).min(PAGE_KEYS.into())];
            let end = [&requested[requested.len() - 1].key[..], &[0]].concat();
            let page = self.read_page((first.key.to_vec(), end), revision)?;
            let cut = if page.more { page.kvs.last() } else { None };
            outcomes.extend(
                requested.iter().take_while(|pair| cut.is_none_or(|cut| pair.key <= cut.key)).map(|pair| {
                    let found = page.kvs.binary_search_by(|it| it.key.cmp(&pair.key));
                    KeyComparison::of(pair, found.ok().map(|at| &page.kvs[at]))
                }),
            );
        }
        Ok(outcomes)
    }

    /// True if the lease still exists in the cluster, or is 0, which means no lease.
    pub(crate) fn is_lease_usable(&mut self, lease: LeaseId) -> Result<bool, CommandFailure> {
        Ok(lease == 0 || granted_ttl(&mut self.connection, lease).map_err(cluster_read_error)?.is_some())
    }

    /// Reads up to `PAGE_KEYS` keys of a range, and records the first that contradicts the backup's history.
    fn read_page(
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

/// True for a rejection with this code. [`Code::OutOfRange`] means a compacted or future revision.
pub(super) fn has_code(error: &CallError, code: Code) -> bool {
    matches!(error, CallError::Rejected(rejection) if rejection.code == code as u32)
}

/// The command's error for a failed read from the cluster.
pub(super) fn cluster_read_error(error: impl std::fmt::Display) -> CommandFailure {
    CommandFailure::Work(format!("the cluster can't be read: {error}"))
}
