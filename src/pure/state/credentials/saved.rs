//! The simple tokens that a member keeps across a clean restart, and their file (`schema/disk/directory.md`).
//!
//! Always true: the file reveals neither a token nor a password hash (P22).

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use etchd_stdx::types::LogIndex;

/// The tokens of a member that has stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedTokens {
    /// The last entry that the member had applied.
    pub applied: LogIndex,
    /// The tokens that were valid then.
    pub tokens: Vec<SavedToken>,
}

/// A token without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedToken {
    /// The [`fingerprint`] of the token.
    pub token: String,
    /// The name of its user.
    pub user: Arc<str>,
    /// The fingerprint of that user's password hash.
    pub password: String,
    /// The time until it expires.
    pub left: Duration,
}

/// SHA-256 in base64.
pub fn fingerprint(secret: &[u8]) -> String {
    STANDARD.encode(digest(&SHA256, secret))
}

impl SavedTokens {
    /// The text of the file. Expiry times are wall-clock times, because the machine may restart too.
    pub fn to_file_text(&self, unix_time: Duration) -> String {
        let entry =
            |it: &SavedToken| json!([it.token, &*it.user, it.password, (unix_time + it.left).as_secs()]);
        json!({ "applied": self.applied.0, "tokens": self.tokens.iter().map(entry).collect::<Value>() })
            .to_string()
    }

    /// Parses the file, without the tokens that have expired by `unix_time`. `None` if it is corrupt.
    pub fn parse(text: &str, unix_time: Duration) -> Option<SavedTokens> {
        let mut file: Value = serde_json::from_str(text).ok()?;
        let applied = LogIndex(file.get("applied")?.as_u64()?);
        let entries: Vec<(String, String, String, u64)> =
            serde_json::from_value(file.get_mut("tokens")?.take()).ok()?;

        let tokens = entries.into_iter().filter_map(|(token, user, password, expires)| {
            let left = Duration::from_secs(expires).checked_sub(unix_time)?;
            Some(SavedToken { token, user: user.into(), password, left })
        });
        Some(SavedTokens { applied, tokens: tokens.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_a_member_is_down_counts() {
        let seconds = Duration::from_secs;
        let token = |left| SavedToken { token: "t".into(), user: "a\"\n".into(), password: "p".into(), left };
        let saved = SavedTokens { applied: LogIndex(7), tokens: vec![token(seconds(5)), token(seconds(60))] };
        let text = saved.to_file_text(seconds(1_000));

        assert_eq!(SavedTokens::parse(&text, seconds(1_000)), Some(saved));
        assert_eq!(
            SavedTokens::parse(&text, seconds(1_010)).map(|it| it.tokens),
            Some(vec![token(seconds(50))])
        );
        assert_eq!(SavedTokens::parse(&text[..text.len() - 1], seconds(1_000)), None);
    }
}
