//! C11: a client with restricted permissions can do what they allow, and nothing else. Its watches show nothing
//! that is written after it has lost them, until it gets them back. Logs and metrics never contain stored data,
//! because reading them needs no permission.

use super::replay::may_be_stale;
use crate::history::{
    AccessPeriod, CallOutcome, DefiniteError, GroundTruth, History, RecordedRequest, RecordedWatch,
    ResponseKind, RestrictedClient, Violation,
};
use etchd_state::api::requests::{Permission, RequestOp, TxnRequest};
use etchd_stdx::types::Revision;

/// Checks that the restricted client's calls were allowed or denied according to its role while that was in effect, and
/// that its watches leaked no event.
pub fn check(history: &History, truth: &GroundTruth) -> Vec<Violation> {
    let Some(guest @ RestrictedClient { since: Some(since), .. }) = &truth.guest else { return Vec::new() };
    let calls = history.calls.iter().filter(|call| call.client == guest.client && call.invoked > *since);
    let calls = calls.filter(|call| guest.until.is_none_or(|until| call.returned < until));
    let wrong = calls.filter(|call| match call.outcome {
        // A member that lags behind may not know of the role yet.
        _ if may_be_stale(&call.request) => false,
        CallOutcome::Responded { .. } => !allows(&guest.grants, &call.request),
        CallOutcome::Rejected(DefiniteError::Denied) => allows(&guest.grants, &call.request),
        CallOutcome::Rejected(_) | CallOutcome::Unknown => false,
    });
    let text =
        |what: &dyn std::fmt::Debug, call| format!("{what:?} came to {call:?} with {:?}", guest.grants);
    let wrong = wrong.map(|call| text(&call.request, &call.outcome));
    wrong.chain(leaked_event(history, guest)).map(|text| Violation::new("C11", text)).collect()
}

/// Reports a watch event that the restricted client received although it had no read permission at any time between the
/// write and the delivery.
fn leaked_event(history: &History, guest: &RestrictedClient) -> Option<String> {
    guest.watches.iter().map(|watch| &history.watches[*watch]).find_map(|watch| {
        watch.responses.iter().find_map(|response| {
            let ResponseKind::Events { events, .. } = &response.what else { return None };
            let revision = events.last()?.kv.mod_revision;
            let is_permitted = guest
                .periods_since(revision)
                .any(|period| period.from <= response.at && period.allows(watch).unwrap_or(true));
            let key = &watch.request.key;
            (!is_permitted)
                .then(|| format!("revision {revision} came to a watch of {key:?} without permission"))
        })
    })
}

impl AccessPeriod {
    /// Whether this period's permissions cover a watch. `None` if they are unknown.
    pub fn allows(&self, watch: &RecordedWatch) -> Option<bool> {
        let (key, range_end) = (&watch.request.key, &watch.request.range_end);
        self.grants.as_ref().map(|grants| covers(grants, Permission::READ, key, range_end))
    }
}

impl RestrictedClient {
    /// The client's permission periods, from the first one in which `revision` may have been written.
    pub fn periods_since(&self, revision: Revision) -> impl Iterator<Item = &AccessPeriod> {
        let later = self.periods.partition_point(|period| period.revision < revision);
        self.periods[later.saturating_sub(1)..].iter()
    }

    /// True if the client may have lacked the permission for a watch at some time.
    pub fn was_denied(&self, watch: &RecordedWatch) -> bool {
        self.periods_since(watch.created.unwrap_or(0)).any(|period| period.allows(watch) != Some(true))
    }
}

/// Reports stored data that leaks into `text`, which is the log or metrics output that `what` names. Simulated
/// clients store keys such as `k012`, and values with a run of `x`.
pub fn check_text(what: &str, text: &str) -> Option<Violation> {
    let bytes = text.as_bytes();
    let is_key = |four: &[u8]| four[0] == b'k' && four[1..].iter().all(u8::is_ascii_digit);
    let at = bytes.windows(4).position(|four| is_key(four) || four == b"xxxx");
    // Rust's debug format prints the same bytes as numbers.
    let at = at.or_else(|| ["[107, 48, ", "120, 120, 120, 120"].iter().find_map(|row| text.find(row)))?;
    let about = String::from_utf8_lossy(&bytes[at.saturating_sub(80)..bytes.len().min(at + 40)]);
    Some(Violation::new("C11", format!("{what} tells what was stored: {about}")))
}

/// True if these permissions suffice for the request, by etcd's rules.
fn allows(grants: &[Permission], request: &RecordedRequest) -> bool {
    let may = |needed, key, range_end| covers(grants, needed, key, range_end);
    match request {
        RecordedRequest::Range(range) => may(Permission::READ, &range.key, &range.range_end),
        RecordedRequest::Put(put) => {
            may(Permission::WRITE, &put.key, b"") && (!put.prev_kv || may(Permission::READ, &put.key, b""))
        }
        RecordedRequest::Delete(delete) => {
            let (key, range_end) = (&delete.key, &delete.range_end);
            may(Permission::WRITE, key, range_end)
                && (!delete.prev_kv || may(Permission::READ, key, range_end))
        }
        RecordedRequest::Txn(txn) => allows_txn(grants, txn),
        RecordedRequest::Compact(_) | RecordedRequest::Grant(_) | RecordedRequest::Revoke(_) => true,
    }
}

fn allows_txn(grants: &[Permission], txn: &TxnRequest) -> bool {
    let may_compare =
        txn.compare.iter().all(|compare| covers(grants, Permission::READ, &compare.key, &compare.range_end));
    may_compare
        && txn.success.iter().chain(&txn.failure).all(|operation| match operation.clone() {
            RequestOp::None => true,
            RequestOp::Range(range) => allows(grants, &RecordedRequest::Range(range)),
            RequestOp::Put(put) => allows(grants, &RecordedRequest::Put(put)),
            RequestOp::DeleteRange(delete) => allows(grants, &RecordedRequest::Delete(delete)),
            RequestOp::Txn(nested) => allows_txn(grants, &nested),
        })
}

/// True if `grants` give the permission type `needed` for every key in the range. Several grants may each cover a part
/// of it.
fn covers(grants: &[Permission], needed: i32, key: &[u8], range_end: &[u8]) -> bool {
    let (mut covered_to, end) = interval(key, range_end);
    let fitting = grants.iter().filter(|grant| [needed, Permission::READWRITE].contains(&grant.perm_type));
    let fitting: Vec<_> = fitting.map(|grant| interval(&grant.key, &grant.range_end)).collect();
    while end.as_ref().is_none_or(|end| covered_to < *end) {
        let further = fitting
            .iter()
            .filter(|(from, to)| *from <= covered_to && to.as_ref().is_none_or(|to| *to > covered_to));
        match further.map(|(_, to)| to).next() {
            None => return false,
            Some(None) => return true,
            Some(Some(to)) => covered_to.clone_from(to),
        }
    }
    true
}

/// Converts etcd's `key` and `range_end` to an inclusive start and an exclusive end. The end is `None` if the range is
/// unbounded.
fn interval(key: &[u8], range_end: &[u8]) -> (Vec<u8>, Option<Vec<u8>>) {
    let end = match range_end {
        b"" => Some([key, b"\0"].concat()),
        b"\0" => None,
        end => Some(end.to_vec()),
    };
    (key.to_vec(), end)
}
