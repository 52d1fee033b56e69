//! Cancels the watches whose users may no longer read their keys.
//!
//! Only watches are checked that were created for a user. The end of a token, a new password and
//! `auth enable` therefore end none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::watch::{Hub, StreamKey};
use etchd_sequencer::node::View;
use etchd_state::auth::{Auth, Permissions};
use etchd_stdx::work::Work;

/// The units of work for a look at the permissions of one user.
const CHECK_UNITS: u32 = 2;

/// The streams that have watches of a user, and what is left of their check.
#[derive(Default)]
pub(super) struct Permitted {
    /// The user of each stream, and the permissions against which its watches were last checked.
    users: BTreeMap<StreamKey, (Arc<str>, Option<Permissions>)>,
    /// The revision of users and roles at which the last check began.
    revision: u64,
    /// The streams that the check has not reached, and the watches that are left of the one that it has.
    streams: Vec<StreamKey>,
    watches: Vec<(StreamKey, i64)>,
    /// The users who have lost a watch since the last report.
    denied: BTreeSet<Arc<str>>,
}

impl Permitted {
    /// Notes that a watch of this stream was admitted for a user.
    pub(super) fn add(&mut self, stream: StreamKey, user: Arc<str>, auth: &Auth) {
        let permissions = auth.permissions(&user);
        self.users.entry(stream).or_insert((user, permissions));
    }

    pub(super) fn remove(&mut self, stream: StreamKey) {
        self.users.remove(&stream);
    }

    /// True while a check is under way. The hub must not read further events meanwhile.
    pub(super) fn is_checking(&self) -> bool {
        !self.streams.is_empty() || !self.watches.is_empty()
    }

    /// The next user whose watches a finished check has cancelled.
    pub(super) fn poll_denied(&mut self) -> Option<Arc<str>> {
        if self.denied.is_empty() || self.is_checking() { None } else { self.denied.pop_first() }
    }

    /// Begins a check if users or roles have changed, and continues it for a slice.
    #[inline]
    pub(super) fn check(&mut self, hub: &mut Hub, view: &View, work: &mut Work) {
        if view.auth.is_enabled()
            && std::mem::replace(&mut self.revision, view.auth.revision()) != self.revision
        {
            self.streams = self.users.keys().copied().collect();
        }
        while self.is_checking() && !work.is_spent() {
            work.charge(CHECK_UNITS);
            self.step(hub, view);
        }
    }

    fn step(&mut self, hub: &mut Hub, view: &View) {
        if let Some((stream, id)) = self.watches.pop() {
            let Some((user, _)) = self.users.get(&stream) else { return };
            if hub.cancel_unless(stream, id, &view.kv, |key, end| view.auth.may_read(user, key, end)) {
                self.denied.insert(Arc::clone(user));
            }
        } else if let Some(stream) = self.streams.pop()
            && let Some((user, checked)) = self.users.get_mut(&stream)
        {
            let permissions = view.auth.permissions(user);
            if permissions != *checked {
                *checked = permissions;
                self.watches.extend(hub.watches_of_user(stream).map(|id| (stream, id)));
            }
        }
    }
}
