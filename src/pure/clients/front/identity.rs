//! The sender of a request: the user whom its token or its connection's certificate names.
//!
//! Owns: the wall-clock time for signed tokens, and the token uses to report to the sequencer.
//! Always true: only the [`Authenticator`] creates a [`CallerIdentity`] that names a user.
//! Not here: what a user may do (`admission`), and how a user logs in (`services/auth`).

use std::sync::Arc;

use super::peer::RemotePeer;
use etchd_protocol::session::RequestMetadata;
use etchd_sequencer::node::View;
use etchd_state::api::rpcs::Rpc;
use etchd_state::auth::{AuthState, Caller, PasswordHash};
use etchd_state::credentials::USE_REPORTED_AFTER;
use etchd_state::credentials::jwt::Jwt;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;

/// The sender of one request. While authentication is off, it names no user.
#[derive(Clone, Debug, Default)]
pub(super) struct CallerIdentity {
    name: Option<Arc<str>>,
    revision: u64,
    token: TokenState,
    /// True if the request comes from the same machine, and is not marked as forwarded by a proxy.
    is_local: bool,
    /// True if the sender itself, not a proxy or gateway, has presented a verified certificate.
    is_certified: bool,
}

/// The validity of a request's token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TokenState {
    /// The token is valid, or the request has none.
    #[default]
    Fine,
    /// The token is not valid.
    Bad,
    /// The token is not known here, and it comes from a login whose entry this member has not applied yet.
    Ahead,
}

impl CallerIdentity {
    /// True if the request has a token that is not valid.
    pub(super) fn has_bad_token(&self) -> bool {
        self.token != TokenState::Fine
    }

    /// True if the token is unknown here, but its login may be in a log entry that this member has not applied yet.
    pub(super) fn is_ahead(&self) -> bool {
        self.token == TokenState::Ahead
    }

    /// True if the request comes from the same machine. This is only known while authentication is off.
    pub(super) fn is_local(&self) -> bool {
        self.is_local
    }

    /// True if the sender has a verified certificate. This is only known while authentication is off.
    pub(super) fn is_certified(&self) -> bool {
        self.is_certified
    }

    /// The name of the user, if there is one.
    pub(super) fn user(&self) -> Option<&Arc<str>> {
        self.name.as_ref()
    }

    /// The user, for the auth rules and the header of a log entry. The name is empty if there is no user.
    pub(super) fn caller(&self) -> Caller<'_> {
        Caller { name: self.name.as_deref().unwrap_or_default(), revision: self.revision }
    }
}

/// The user of a stream, which outlasts the token that it was opened with.
#[derive(Clone, Debug)]
pub(crate) struct StreamUser {
    pub(super) name: Arc<str>,
    /// The user's password hash when the token was accepted. `None` for a certificate.
    password: Option<PasswordHash>,
}

impl StreamUser {
    /// The user whom the certificate names, if the request has no token.
    pub(super) fn of_certificate(peer: &RemotePeer, meta: &RequestMetadata) -> Option<StreamUser> {
        let name = certified_name(peer, meta).filter(|_| meta.token().is_none())?;
        Some(StreamUser { name, password: None })
    }

    /// The user of a request's token, with the user's current password hash. `None` without a valid token, or if
    /// the user no longer exists.
    pub(super) fn of_token(
        identity: &CallerIdentity,
        meta: &RequestMetadata,
        auth: &AuthState,
    ) -> Option<StreamUser> {
        let user = auth.user(identity.user().filter(|_| meta.token().is_some())?)?;
        Some(StreamUser { name: Arc::clone(&user.name), password: Some(user.password.clone()) })
    }

    /// True while the user exists and its password has not changed since the login.
    pub(super) fn is_current(&self, auth: &AuthState) -> bool {
        let user = auth.user(&self.name);
        user.is_some_and(|user| self.password.as_ref().is_none_or(|password| *password == user.password))
    }
}

/// The common name in the peer's certificate. `None` for a gateway request, because a gateway's certificate does
/// not identify the gateway's client.
fn certified_name(peer: &RemotePeer, meta: &RequestMetadata) -> Option<Arc<str>> {
    if meta.via_gateway { None } else { peer.common_name.clone() }
}

/// The token of a connection's last request, and the user whom it names.
#[derive(Debug)]
pub(super) struct KnownToken {
    /// The raw metadata value. A session interns equal values from one client, so pointers can be compared.
    text: Arc<[u8]>,
    user: Arc<str>,
    kind: TokenKind,
}

#[derive(Debug)]
enum TokenKind {
    /// The members store the token.
    Simple {
        token: Arc<str>,
        /// The number of tokens that had ended when this one was looked up.
        ended: u64,
        /// When the token's use was last reported to the sequencer.
        reported_at: Monotonic,
    },
    /// The token is self-contained, and its signature has been verified.
    Signed {
        /// The auth revision at the time of the login.
        revision: u64,
        /// The time at which the token expires, in seconds since 1970.
        expires: u64,
    },
}

/// Finds the sender of a request.
pub(super) struct Authenticator {
    jwt: Option<Arc<Jwt>>,
    /// The wall clock's seconds since 1970, for signed tokens; zero without them.
    unix_seconds: u64,
    /// Recently used tokens. They must be reported to the sequencer, which extends them.
    pub(super) tokens_used: Vec<Arc<str>>,
}

impl Authenticator {
    pub(super) fn new(jwt: Option<Arc<Jwt>>) -> Authenticator {
        Authenticator { jwt, unix_seconds: 0, tokens_used: Vec::new() }
    }

    /// Sets the wall-clock time against which signed tokens expire.
    pub(super) fn set_unix_seconds(&mut self, seconds: u64) {
        self.unix_seconds = seconds;
    }

    pub(super) fn unix_seconds(&self) -> u64 {
        self.unix_seconds
    }

    /// Finds the sender of a request with this metadata: the user of its token, or without a token the user
    /// of the connection's certificate. `known_token` belongs to the connection and is updated.
    #[inline]
    pub(super) fn identify(
        &mut self,
        known_token: &mut Option<KnownToken>,
        peer: &RemotePeer,
        meta: &RequestMetadata,
        view: &View,
        now: Monotonic,
    ) -> CallerIdentity {
        if !view.auth.is_enabled() {
            return CallerIdentity {
                is_local: peer.is_local && !meta.is_forwarded,
                is_certified: peer.common_name.is_some() && !meta.is_forwarded && !meta.via_gateway,
                ..CallerIdentity::default()
            };
        }
        match meta.token() {
            Some(text) => self.identify_by_token(known_token, text, view, now),
            None => {
                let name = certified_name(peer, meta);
                let revision = if name.is_some() { view.auth.revision() } else { 0 };
                CallerIdentity { name, revision, ..CallerIdentity::default() }
            }
        }
    }

    /// Identifies a later message on a stream that has authenticated as `user`, even if its token has expired. The
    /// token counts as bad once the user is deleted or has a new password. A JWT's own expiry also ends its right to new
    /// watches, because whoever issued it has chosen that time. Authentication must be on.
    pub(super) fn identify_again(
        &mut self,
        user: &StreamUser,
        rpc: Rpc,
        known_token: &mut Option<KnownToken>,
        meta: &RequestMetadata,
        view: &View,
        now: Monotonic,
    ) -> CallerIdentity {
        // Each use extends a simple token, which the client may need for other requests.
        let checked = meta.token().filter(|_| self.jwt.is_none() || rpc == Rpc::Watch);
        let is_bad =
            checked.is_some_and(|text| self.identify_by_token(known_token, text, view, now).has_bad_token());

        if user.is_current(&view.auth) && !(is_bad && self.jwt.is_some()) {
            CallerIdentity {
                name: Some(Arc::clone(&user.name)),
                revision: view.auth.revision(),
                ..CallerIdentity::default()
            }
        } else {
            CallerIdentity { token: TokenState::Bad, ..CallerIdentity::default() }
        }
    }

    /// Finds the user of a token, through the connection's cached `known_token` while that is valid. The use of a
    /// simple token is queued for the sequencer, at most once per `USE_REPORTED_AFTER` while it stays cached.
    fn identify_by_token(
        &mut self,
        known_token: &mut Option<KnownToken>,
        text: &Arc<[u8]>,
        view: &View,
        now: Monotonic,
    ) -> CallerIdentity {
        let known = known_token.as_ref().filter(|known| Arc::ptr_eq(&known.text, text));
        let is_known = known.is_some_and(|known| self.is_valid(known, view));
        if !is_known {
            *known_token = self.look_up(text, view, now);
        }
        let Some(known) = known_token else {
            let is_ahead = self.jwt.is_none() && is_ahead(text, view.applied);
            let token = if is_ahead { TokenState::Ahead } else { TokenState::Bad };
            return CallerIdentity { token, ..CallerIdentity::default() };
        };
        let revision = match &mut known.kind {
            TokenKind::Signed { revision, .. } => *revision,
            TokenKind::Simple { token, reported_at, .. } => {
                if !is_known || now.since(*reported_at) >= USE_REPORTED_AFTER {
                    *reported_at = now;
                    self.tokens_used.push(Arc::clone(token));
                }
                view.auth.revision()
            }
        };
        CallerIdentity { name: Some(Arc::clone(&known.user)), revision, ..CallerIdentity::default() }
    }

    /// True if a cached token needs no new lookup: no simple token has ended since, or the signed one has not
    /// expired.
    fn is_valid(&self, known: &KnownToken, view: &View) -> bool {
        match &known.kind {
            TokenKind::Simple { ended, .. } => *ended == view.tokens.invalidated_count(),
            TokenKind::Signed { expires, .. } => self.unix_seconds < *expires,
        }
    }

    /// Verifies a signed token, or finds a simple one in the view. A `Bearer ` prefix is ignored.
    fn look_up(&self, text: &Arc<[u8]>, view: &View, now: Monotonic) -> Option<KnownToken> {
        let token = std::str::from_utf8(text).ok()?;
        let token = token.strip_prefix("Bearer ").unwrap_or(token);
        let (user, kind) = if let Some(jwt) = &self.jwt {
            let claims = jwt.verify(token, self.unix_seconds)?;
            (claims.name.into(), TokenKind::Signed { revision: claims.revision, expires: claims.expires })
        } else {
            let (token, user) = view.tokens.find(token)?;
            let ended = view.tokens.invalidated_count();
            (Arc::clone(user), TokenKind::Simple { token: Arc::clone(token), ended, reported_at: now })
        };
        Some(KnownToken { text: Arc::clone(text), user, kind })
    }
}

/// True if a simple token comes from a login whose entry is not applied yet. The last part of the token is
/// the index that was applied before that entry.
fn is_ahead(text: &[u8], applied: LogIndex) -> bool {
    let index = std::str::from_utf8(text).ok().and_then(|token| token.rsplit_once('.')?.1.parse().ok());
    index.is_some_and(|before: u64| before >= applied.0)
}
