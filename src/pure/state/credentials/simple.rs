//! Simple tokens: random strings that a member keeps in memory, together with the users that they belong to.
//!
//! Every member learns of each token through the log, so a client can use any member. A token becomes invalid some
//! time after its last use (`--auth-token-ttl`), when its user is deleted or gets a new password, and when the
//! process is killed. After a clean restart, the member knows it only by its fingerprint.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;

use super::saved::fingerprint;
use etchd_stdx::cow::CowMap;
use etchd_stdx::time::Monotonic;

/// Uses of a token are reported with at most this delay. Tokens last longer by the same time.
pub const USE_REPORTED_AFTER: Duration = Duration::from_secs(1);

/// Begins the key of a token that is known only by its fingerprint. No token has this character.
const RESTORED: char = '#';

/// A snapshot of the tokens, for a view. Cloning takes O(1).
#[derive(Clone, Default)]
pub struct TokenTable {
    users: CowMap<Arc<str>, Arc<str>>,
    ended: u64,
}

impl TokenTable {
    /// Looks up a token of the form `secret.index`, and returns (stored token, user name). Also accepts an index that
    /// is one higher than the stored index, because etcd before 3.5.3 issues tokens that way.
    pub fn find(&self, token: &str) -> Option<(&Arc<str>, &Arc<str>)> {
        // A fingerprint from the file of saved tokens must not work as a token.
        if token.starts_with(RESTORED) {
            return None;
        }

        let of_key = |wanted: &str| self.users.find(|key| (**key).cmp(wanted));
        let stored = |token: &str| {
            of_key(token).or_else(|| of_key(&format!("{RESTORED}{}", fingerprint(token.as_bytes()))))
        };
        stored(token).or_else(|| {
            let (secret, index) = token.rsplit_once('.')?;
            stored(&format!("{secret}.{}", index.parse::<u64>().ok()?.checked_sub(1)?))
        })
    }

    /// The user of each token.
    #[cfg(any(test, feature = "testing"))]
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.iter().map(|(_, user)| &**user)
    }

    /// The number of tokens invalidated so far. While it does not change, every token that was found is still
    /// valid.
    pub fn invalidated_count(&self) -> u64 {
        self.ended
    }
}

/// The tokens with their expiry times, for the thread that maintains them.
pub struct SimpleTokens {
    ttl: Duration,
    table: TokenTable,
    ends: HashMap<Arc<str>, Monotonic, foldhash::fast::FixedState>,
    by_end: BTreeSet<(Monotonic, Arc<str>)>,
    /// The tokens ordered by user, as pairs of user and token.
    by_user: BTreeSet<(Arc<str>, Arc<str>)>,
}

impl SimpleTokens {
    /// An empty set of tokens. Each token lasts for `ttl` after its last use.
    pub fn new(ttl: Duration) -> SimpleTokens {
        SimpleTokens {
            ttl: ttl + USE_REPORTED_AFTER,
            table: TokenTable::default(),
            ends: HashMap::default(),
            by_end: BTreeSet::new(),
            by_user: BTreeSet::new(),
        }
    }

    /// The token-to-user table, which is cheap to clone for readers on other threads.
    pub fn table(&self) -> &TokenTable {
        &self.table
    }

    /// Adds the token of a user who has logged in.
    ///
    /// # Panics
    /// Panics if the token already exists, because it would then belong to two users.
    pub fn assign(&mut self, token: Arc<str>, user: Arc<str>, now: Monotonic) {
        self.by_user.insert((Arc::clone(&user), Arc::clone(&token)));
        let earlier = self.table.users.insert(Arc::clone(&token), user);
        assert!(earlier.is_none(), "a token was given twice");
        self.set_expiry(token, now + self.ttl);
    }

    /// Adds a token from before a restart by its fingerprint. It lasts for `left`, but never longer than a new one,
    /// however the clock was set meanwhile.
    pub fn restore(&mut self, fingerprint: &str, user: Arc<str>, left: Duration, now: Monotonic) {
        let key: Arc<str> = format!("{RESTORED}{fingerprint}").into();
        if self.table.users.get(&key).is_none() {
            self.by_user.insert((Arc::clone(&user), Arc::clone(&key)));
            self.table.users.insert(Arc::clone(&key), user);
            self.set_expiry(key, now + left.min(self.ttl));
        }
    }

    /// The fingerprint, the user and the remaining time of each token.
    pub fn fingerprints(&self, now: Monotonic) -> impl Iterator<Item = (String, &Arc<str>, Duration)> {
        self.table.users.iter().map(move |(key, user)| {
            let known = key.strip_prefix(RESTORED).map(str::to_owned);
            (known.unwrap_or_else(|| fingerprint(key.as_bytes())), user, self.ends[key].since(now))
        })
    }

    /// Extends the life of a token that was used.
    pub fn record_use(&mut self, token: &Arc<str>, now: Monotonic) {
        if let Some(end) = self.ends.get(token) {
            self.by_end.remove(&(*end, Arc::clone(token)));
            self.set_expiry(Arc::clone(token), now + self.ttl);
        }
    }

    /// Invalidates all tokens of a user who was changed or deleted.
    pub fn invalidate_user(&mut self, user: &str) {
        let first: (Arc<str>, Arc<str>) = (user.into(), "".into());
        while let Some((_, token)) =
            self.by_user.range(&first..).next().filter(|(name, _)| **name == *user).cloned()
        {
            self.invalidate(&token);
        }
    }

    /// Invalidates all tokens, because authentication was disabled.
    pub fn invalidate_all(&mut self) {
        let ended = self.table.ended + self.ends.len() as u64;
        self.table = TokenTable { users: CowMap::default(), ended };
        self.ends.clear();
        self.by_end.clear();
        self.by_user.clear();
    }

    /// Expires tokens that have been idle for too long. Returns true if there were any.
    pub fn expire_idle(&mut self, now: Monotonic) -> bool {
        let before = self.table.ended;
        while let Some((_, token)) = self.by_end.first().filter(|(end, _)| *end <= now).cloned() {
            self.invalidate(&token);
        }
        self.table.ended != before
    }

    /// When [`SimpleTokens::expire_idle`] will expire the next token.
    pub fn next_timeout(&self) -> Option<Monotonic> {
        self.by_end.first().map(|(end, _)| *end)
    }

    fn set_expiry(&mut self, token: Arc<str>, end: Monotonic) {
        self.by_end.insert((end, Arc::clone(&token)));
        self.ends.insert(token, end);
    }

    fn invalidate(&mut self, token: &Arc<str>) {
        let end = self.ends.remove(token).expect("every token has its end");
        self.by_end.remove(&(end, Arc::clone(token)));
        let user = self.table.users.remove(token).expect("every token has its user");
        self.by_user.remove(&(user, Arc::clone(token)));
        self.table.ended += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Monotonic {
        Monotonic(0) + Duration::from_secs(seconds)
    }

    fn names(tokens: &SimpleTokens, token: &str) -> Option<String> {
        tokens.table().find(token).map(|(_, user)| user.to_string())
    }

    #[test]
    fn a_token_lasts_from_its_last_use() {
        let mut tokens = SimpleTokens::new(TTL);
        tokens.assign("a.7".into(), "ann".into(), at(0));
        tokens.assign("b.8".into(), "bob".into(), at(1));
        assert_eq!(names(&tokens, "a.7").as_deref(), Some("ann"));
        assert_eq!(names(&tokens, "a"), None);
        tokens.record_use(&"a.7".into(), at(9));
        assert_eq!(tokens.next_timeout(), Some(at(12)), "one second more than it has: uses are told late");
        assert!(!tokens.expire_idle(at(11)));
        assert!(tokens.expire_idle(at(12)));
        assert_eq!((names(&tokens, "b.8"), tokens.table().invalidated_count()), (None, 1));
        assert_eq!(names(&tokens, "a.7").as_deref(), Some("ann"));
        tokens.record_use(&"b.8".into(), at(12));
        assert_eq!(names(&tokens, "b.8"), None, "what has ended does not come back");
    }

    #[test]
    fn a_restored_token_works_but_its_fingerprint_does_not() {
        let mut tokens = SimpleTokens::new(TTL);
        tokens.assign("a.7".into(), "ann".into(), at(0));
        for _restart in 0..2 {
            let (fingerprint, user, _) = tokens.fingerprints(at(0)).next().expect("there is one");
            let user = Arc::clone(user);
            tokens = SimpleTokens::new(TTL);
            tokens.restore(&fingerprint, user, Duration::MAX, at(0));

            assert_eq!(names(&tokens, "a.7").as_deref(), Some("ann"));
            assert_eq!(
                [names(&tokens, &fingerprint), names(&tokens, &format!("#{fingerprint}"))],
                [None, None]
            );
            assert_eq!(tokens.next_timeout(), Some(at(11)));
        }
    }

    #[test]
    fn a_changed_user_loses_his_tokens_and_others_keep_theirs() {
        let mut tokens = SimpleTokens::new(TTL);
        for (token, user) in [("a.1", "ann"), ("b.2", "bob"), ("c.3", "ann")] {
            tokens.assign(token.into(), user.into(), at(0));
        }
        let seen = tokens.table().clone();
        tokens.invalidate_user("ann");
        assert_eq!((names(&tokens, "a.1"), names(&tokens, "c.3")), (None, None));
        assert_eq!((names(&tokens, "b.2").as_deref(), tokens.table().invalidated_count()), (Some("bob"), 2));
        assert!(seen.find("a.1").is_some(), "a view does not change");
        tokens.invalidate_all();
        assert_eq!((names(&tokens, "b.2"), tokens.table().invalidated_count()), (None, 3));
        assert_eq!(tokens.next_timeout(), None);
    }
}
