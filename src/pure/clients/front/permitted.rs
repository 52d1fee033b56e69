//! Decides what happens to the watches whose users may no longer read their keys.
//!
//! A denied watch is held, and resumes where it stopped if the permission is restored. It is cancelled when its
//! user is deleted or gets a new password, when its next revision is compacted, and on gRPC after
//! [`DENIED_HOLD_SECONDS`], because a proxy may share it with users who are still permitted. The gateway has no
//! such limit: some of its clients notice neither a cancellation nor the end of their stream.
//!
//! `auth enable` ends a stream on which no watch is permitted, so that its client logs in and resumes. Token
//! expiry or a new password alone affects no watch.
//! Not here: how a watch is held (`watch/denied`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::identity::StreamUser;
use crate::watch::{StreamKey, WatchHub};
use etchd_sequencer::node::View;
use etchd_state::auth::{AuthState, PasswordHash, Permissions};
use etchd_stdx::limits::watch::DENIED_HOLD_SECONDS;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;
use etchd_stdx::work::WorkBudget;

/// The work units for checking the permissions of one user.
const CHECK_UNITS: u32 = 2;
/// The number of auth revisions that it takes to delete a user, add it again and give it a role.
const RECREATION_REVISIONS: u64 = 3;

/// The client of a watch stream, or an observer of an election.
#[derive(Clone, Debug)]
pub(crate) struct WatchSubscriber {
    /// While authentication is off, this is the user whom a certificate will name once it is on.
    user: Option<StreamUser>,
    /// False if authentication was off. The client may have credentials that it has not presented.
    pub(super) is_authenticated: bool,
    /// The auth revision at the last check, and the user's password hash then.
    seen: (u64, Option<PasswordHash>),
    /// True if the name may now belong to another account.
    is_deleted: bool,
}

impl WatchSubscriber {
    /// A subscriber that acts as `user`, or anonymously for `None`. Records the user's current state in `auth`.
    pub(super) fn new(user: Option<StreamUser>, auth: &AuthState) -> WatchSubscriber {
        let is_authenticated = auth.is_enabled();
        let mut subscriber = WatchSubscriber { user, is_authenticated, seen: (0, None), is_deleted: false };
        subscriber.detect_deletion(auth);
        subscriber
    }

    /// Sets `is_deleted` if the user may have been deleted since the last call. If enough auth revisions have
    /// passed to recreate the user, for example after a snapshot, a new password also counts as a deletion, because
    /// the state cannot distinguish the two.
    pub(super) fn detect_deletion(&mut self, auth: &AuthState) {
        let user = self.user.as_ref().and_then(|user| auth.user(&user.name));
        let now = (auth.revision(), user.map(|user| user.password.clone()));
        let (revision, password) = std::mem::replace(&mut self.seen, now);
        let may_be_gone = user.is_none() || auth.revision() >= revision + RECREATION_REVISIONS;
        self.is_deleted |=
            self.is_authenticated && may_be_gone && password.is_some() && password != self.seen.1;
    }

    /// The user's name, or an empty one if there is no user or it was deleted.
    fn name(&self) -> &str {
        self.user.as_ref().filter(|_| !self.is_deleted).map_or("", |user| &user.name)
    }

    pub(super) fn may_read(&self, auth: &AuthState, key: &[u8], range_end: &[u8]) -> bool {
        auth.may_read(self.name(), key, range_end)
    }

    /// What the subscriber may read under `auth`.
    fn access(&self, auth: &AuthState) -> ReadAccess {
        if !auth.is_enabled() {
            return ReadAccess::Unrestricted;
        }
        ReadAccess::Restricted(auth.permissions(self.name()))
    }
}

/// What a subscriber may read. Its watches need a check only when this changes.
#[derive(PartialEq)]
enum ReadAccess {
    Unrestricted,
    Restricted(Option<Permissions>),
}

struct StreamAccess {
    subscriber: WatchSubscriber,
    is_json: bool,
    /// The access that all its watches were checked against. `None` forces a check.
    checked: Option<ReadAccess>,
    /// When its held watches are cancelled.
    hold_until: Option<Monotonic>,
}

/// The check of one stream.
struct StreamCheck {
    stream: StreamKey,
    /// The watches still to be checked.
    ids: Vec<i64>,
    is_hold_over: bool,
}

/// The clients' watch streams, and the progress of their permission check.
#[derive(Default)]
pub(super) struct WatchPermissions {
    streams: BTreeMap<StreamKey, StreamAccess>,
    /// Whether authentication was on when the last check began, and the auth revision then.
    auth: (bool, u64),
    compact_revision: Revision,
    /// The streams that the check has not reached yet. `current` is the one in progress.
    unchecked: Vec<StreamKey>,
    current: Option<StreamCheck>,
    /// The hold deadlines, in order. Some are obsolete.
    deadlines: VecDeque<(Monotonic, StreamKey)>,
    /// The users who have had a watch denied since the last report.
    denied: BTreeSet<Arc<str>>,
}

impl WatchPermissions {
    /// Registers the stream of a newly admitted watch for later permission checks. `is_json` is true for a gateway
    /// stream, whose denied watches stay suspended without a time limit.
    pub(super) fn add(
        &mut self,
        stream: StreamKey,
        subscriber: WatchSubscriber,
        is_json: bool,
        auth: &AuthState,
    ) {
        let known = self.streams.entry(stream).or_insert_with(|| StreamAccess {
            checked: Some(subscriber.access(auth)),
            subscriber: subscriber.clone(),
            is_json,
            hold_until: None,
        });
        if !known.subscriber.is_authenticated {
            known.subscriber = subscriber;
        }
        // The access may change back before the next check, which must not skip the new watch then.
        known.checked.take_if(|checked| *checked != known.subscriber.access(auth));
    }

    pub(super) fn remove(&mut self, stream: StreamKey) {
        self.streams.remove(&stream);
    }

    /// True while a check is in progress. The hub must not read further events meanwhile.
    pub(super) fn is_checking(&self) -> bool {
        !self.unchecked.is_empty() || self.current.is_some()
    }

    /// When the next stream's suspended watches are due to be cancelled. The deadline may be obsolete.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.deadlines.front().map(|(at, _)| *at)
    }

    /// Takes the next user whose watches were denied, for a warning. `None` while a check is in progress. An
    /// anonymous user has an empty name.
    pub(super) fn poll_denied(&mut self) -> Option<Arc<str>> {
        if self.denied.is_empty() || self.is_checking() { None } else { self.denied.pop_first() }
    }

    /// True if users or roles have changed since the last call of [`WatchPermissions::check`].
    pub(super) fn is_behind(&self, auth: &AuthState) -> bool {
        self.auth.1 != auth.revision()
    }

    /// Rechecks the watches' permissions until `work` is spent. A stream is queued for this after an auth change, and,
    /// if it has suspended watches, after a compaction or when their suspension times out.
    #[inline]
    pub(super) fn check(&mut self, hub: &mut WatchHub, view: &View, now: Monotonic, work: &mut WorkBudget) {
        let auth = (view.auth.is_enabled(), view.auth.revision());
        let before = std::mem::replace(&mut self.auth, auth);
        if before != auth && (before.0 || auth.0) {
            self.unchecked = self.streams.keys().copied().collect();
        }
        let compact_revision = view.kv.compact_revision();
        if std::mem::replace(&mut self.compact_revision, compact_revision) != compact_revision && auth.0 {
            let holding = self.streams.keys().copied().filter(|stream| hub.held_watches(*stream) > 0);
            holding.collect::<Vec<_>>().into_iter().for_each(|stream| self.queue_recheck(stream));
        }
        while let Some(&(_, stream)) = self.deadlines.front().filter(|(at, _)| *at <= now) {
            self.deadlines.pop_front();
            if hub.held_watches(stream) > 0 {
                self.queue_recheck(stream);
            }
        }
        while self.is_checking() && !work.is_spent() {
            work.charge(CHECK_UNITS);
            self.step(hub, view, now);
        }
    }

    /// Queues a stream for a check, even if its access has not changed.
    fn queue_recheck(&mut self, stream: StreamKey) {
        if let Some(access) = self.streams.get_mut(&stream) {
            access.checked = None;
            self.unchecked.push(stream);
        }
    }

    /// Checks one watch of the current stream, or else begins or finishes a stream. A denied watch is suspended. If its
    /// client is authenticated, the watch is cancelled once it cannot resume or its suspension has timed out.
    fn step(&mut self, hub: &mut WatchHub, view: &View, now: Monotonic) {
        let Some(check) = &mut self.current else { return self.begin_stream(hub, view, now) };
        let (stream, is_hold_over) = (check.stream, check.is_hold_over);
        let (Some(id), Some(access)) = (check.ids.pop(), self.streams.get_mut(&stream)) else {
            return self.finish_stream(stream, hub, view);
        };
        let (auth, subscriber) = (&view.auth, &access.subscriber);
        let is_current = |user: &StreamUser| !subscriber.is_deleted && user.is_current(auth);
        let may_resume = || !auth.is_enabled() || subscriber.user.as_ref().is_some_and(is_current);
        let may_read = |key: &[u8], range_end: &[u8], is_held: bool| {
            subscriber.may_read(auth, key, range_end) && (!is_held || may_resume())
        };
        let Some(held) = hub.check_permission(stream, id, &view.kv, may_read) else { return };
        let is_final =
            !may_resume() || held.next_revision < view.kv.compact_revision() || is_hold_over && !held.is_new;
        if held.is_new {
            self.denied
                .insert(subscriber.user.as_ref().map_or_else(Arc::default, |user| Arc::clone(&user.name)));
        }
        if is_final && subscriber.is_authenticated {
            hub.cancel_denied(stream, id, &view.kv);
        } else if held.is_new && !access.is_json {
            let until = now + Duration::from_secs(DENIED_HOLD_SECONDS);
            if access.hold_until.replace(until) != Some(until) {
                self.deadlines.push_back((until, stream));
            }
        }
    }

    /// Takes the next unchecked stream, and makes it the current one unless its access is unchanged.
    fn begin_stream(&mut self, hub: &WatchHub, view: &View, now: Monotonic) {
        let Some(stream) = self.unchecked.pop() else { return };
        let Some(known) = self.streams.get_mut(&stream) else { return };
        known.subscriber.detect_deletion(&view.auth);
        let access = Some(known.subscriber.access(&view.auth));
        if known.checked != access || known.subscriber.is_deleted {
            known.checked = access;
            let is_hold_over = known.hold_until.is_some_and(|until| until <= now);
            self.current = Some(StreamCheck { stream, ids: hub.watch_ids(stream).collect(), is_hold_over });
        }
    }

    /// Finishes the check of a stream. One opened before `auth enable` is ended, so that its client logs in, if all its
    /// watches are suspended and the client does not look like grpc-proxy. Otherwise, if the stream has watches, it
    /// counts as authenticated from now on.
    fn finish_stream(&mut self, stream: StreamKey, hub: &mut WatchHub, view: &View) {
        self.current = None;
        let Some(access) = self.streams.get_mut(&stream) else { return };
        // The deleted user's watches are cancelled. A certificate may open new ones for its successor.
        access.subscriber.is_deleted = false;
        if access.subscriber.is_authenticated || !view.auth.is_enabled() {
            return;
        }
        // grpc-proxy cannot log in, and its clients would not learn that it has failed to resume their
        // watches. It does forward the cancellation at the end of the hold.
        let may_resume = access.is_json || !hub.may_be_proxy(stream);
        if may_resume && hub.end_if_all_held(stream, &view.kv) {
            self.streams.remove(&stream);
        } else {
            access.subscriber.is_authenticated = hub.watch_ids(stream).next().is_some();
        }
    }
}
