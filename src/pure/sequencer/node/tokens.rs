//! The simple tokens of users who have logged in, and their expiry.

use std::sync::Arc;

use super::core::SharedNodeState;
use etchd_state::api::responses::AuthOutcome;
use etchd_state::auth::{AuthState, Caller, User, rules};
use etchd_state::credentials::{SavedToken, SavedTokens, SimpleTokens, TokenTable, fingerprint};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;

/// The tokens that are valid on this member.
pub(super) struct MemberTokens {
    valid: SimpleTokens,
    /// The tokens from before a clean restart, and when they were loaded. They wait until the member has caught up.
    saved: Option<(SavedTokens, Monotonic)>,
}

impl MemberTokens {
    pub(super) fn new(tokens: SimpleTokens) -> MemberTokens {
        MemberTokens { valid: tokens, saved: None }
    }

    /// The tokens to keep across a restart.
    pub(super) fn save(&self, core: &SharedNodeState) -> SavedTokens {
        let tokens = self.valid.fingerprints(core.now).filter_map(|(token, user, left)| {
            Some(SavedToken { token, user: Arc::clone(user), password: password_of(core, user)?, left })
        });
        SavedTokens { applied: core.applied, tokens: tokens.collect() }
    }

    /// Takes the tokens that an earlier process has saved, unless the checkpoint is newer than they are: another
    /// release has then run in between, and the entries that may have ended them are gone.
    pub(super) fn load(&mut self, core: &SharedNodeState, saved: SavedTokens, now: Monotonic) {
        self.saved = (core.applied <= saved.applied).then_some((saved, now));
    }

    /// Makes the loaded tokens valid whose users still have the same password, which a snapshot may have changed.
    pub(super) fn restore(&mut self, core: &SharedNodeState) {
        let Some((saved, loaded)) = self.saved.take().filter(|_| core.applier.auth().is_enabled()) else {
            return;
        };
        for SavedToken { token, user, password, left } in saved.tokens {
            let left = left.saturating_sub(core.now.since(loaded));
            if !left.is_zero() && password_of(core, &user) == Some(password) {
                self.valid.restore(&token, user, left, core.now);
            }
        }
    }

    /// After a snapshot install, invalidates the tokens of users who were deleted or changed their password since
    /// the old state `before`, or all tokens if authentication is now off.
    pub(super) fn state_replaced(&mut self, core: &SharedNodeState, before: &AuthState) {
        let auth = core.applier.auth();
        if !auth.is_enabled() {
            return self.valid.invalidate_all();
        }
        // Authentication may have been off in between. etcd keeps its tokens then, but none from before a restart.
        if auth.revision() != before.revision() {
            self.saved = None;
        }
        // Password hashes are salted, so a user who was deleted and added again has another one.
        let is_void = |user: &&User| auth.user(&user.name).is_none_or(|now| now.password != user.password);
        if !core.bugs().keeps_void_tokens {
            before.users().filter(is_void).for_each(|user| self.valid.invalidate_user(&user.name));
        }
    }

    /// When the tokens must next be checked for expiry.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.valid.next_timeout()
    }

    /// Expires idle tokens.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState) {
        core.is_view_outdated |= self.valid.expire_idle(core.now);
    }

    /// The valid tokens with their users, for the view.
    pub(super) fn table(&self) -> &TokenTable {
        self.valid.table()
    }

    /// Restarts the idle timeout of these tokens.
    pub(super) fn record_use(&mut self, tokens: &[Arc<str>], now: Monotonic) {
        tokens.iter().for_each(|token| self.valid.record_use(token, now));
    }

    /// Updates the tokens after the auth operation in entry `index`. Replaying a login does not revive
    /// its token, but those from logins at other members are valid, even if this member was down or starting then.
    /// For a login, this also completes the token in `response`.
    pub(super) fn auth_applied(
        &mut self,
        core: &SharedNodeState,
        index: LogIndex,
        response: &mut AuthOutcome,
    ) {
        if let Some((saved, _)) = self.saved.as_mut().filter(|(saved, _)| index > saved.applied) {
            match response {
                AuthOutcome::TokensVoid(user) => saved.tokens.retain(|token| *token.user != **user),
                AuthOutcome::Disabled => saved.tokens.clear(),
                _ => {}
            }
        }

        let is_new = core.is_ready() || index > core.reported_to;
        match response {
            AuthOutcome::TokensVoid(user) => self.valid.invalidate_user(user),
            AuthOutcome::Disabled => self.valid.invalidate_all(),
            // The token is empty here if the server signs tokens instead. As in etcd since 3.5.3, its second
            // part is the index that was applied before the entry.
            AuthOutcome::Authenticated { user, token } if !token.0.is_empty() && is_new => {
                token.0 = format!("{}.{}", token.0, index.0 - 1);
                self.valid.assign(token.0.as_str().into(), Arc::clone(user), core.now);
            }
            _ => {}
        }
    }

    /// True if authentication is off, or the caller has the role root. `signed_for` is the user of an already
    /// verified signed token. If it is `None`, `token` is looked up as a simple token.
    pub(super) fn is_admin(&self, core: &SharedNodeState, signed_for: Option<&str>, token: &str) -> bool {
        let auth = core.applier.auth();
        let user = signed_for.or_else(|| self.table().find(token).map(|(_, user)| &**user));
        let may_change = |name| rules::check_admin(auth, Caller { name, revision: auth.revision() }).is_ok();
        !auth.is_enabled() || user.is_some_and(may_change)
    }
}

/// The fingerprint of a user's password hash, or `None` if there is no such user.
fn password_of(core: &SharedNodeState, user: &str) -> Option<String> {
    core.applier.auth().user(user).map(|user| fingerprint(&user.password.0))
}
