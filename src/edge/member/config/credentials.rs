//! The flags for passwords and tokens, with etcd's rules.

use std::path::PathBuf;
use std::time::Duration;

use super::ConfigError;
use super::options::{ConfigNotice, FlagOptions};
use super::values::parse_duration;
use etchd_state::credentials::password::{COST_DEFAULT, COST_MAX, COST_MIN};

/// The settings for passwords and auth tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialConfig {
    /// The settings of `--auth-token=jwt,...`. `None` means simple tokens, which members keep in memory.
    pub signed: Option<SignedTokens>,
    /// How long a simple token stays valid after its last use (`--auth-token-ttl`).
    pub token_ttl: Duration,
    /// The cost of password hashes (`--bcrypt-cost`), within bcrypt's valid range.
    pub bcrypt_cost: u32,
}

/// The JWT settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedTokens {
    /// The signing method (`sign-method`).
    pub method: String,
    /// The file of the public key (`pub-key`).
    pub public_key: Option<PathBuf>,
    /// The file of the private key (`priv-key`).
    pub private_key: Option<PathBuf>,
    /// How long a token is valid (`ttl`), rounded down to seconds.
    pub ttl_seconds: i64,
}

/// The default of `ttl`, in seconds.
const SIGNED_TTL_DEFAULT: i64 = 300;

const INVALID: &str = "auth: invalid auth options";

impl CredentialConfig {
    /// Reads the flags.
    ///
    /// # Errors
    /// Returns the first error, with etcd's text.
    pub fn new(
        options: &FlagOptions,
        notices: &mut Vec<ConfigNotice>,
    ) -> Result<CredentialConfig, ConfigError> {
        let given = options.uint("bcrypt-cost");
        let in_bounds = u32::try_from(given).ok().filter(|cost| (COST_MIN..=COST_MAX).contains(cost));
        if in_bounds.is_none() {
            notices.push(ConfigNotice::Adjusted(format!(
                "use default bcrypt cost instead of the invalid given cost: --bcrypt-cost={given} is not within \
                 {COST_MIN} to {COST_MAX}, {COST_DEFAULT} is used"
            )));
        }
        Ok(CredentialConfig {
            signed: parse_auth_token_flag(&options.text("auth-token"), notices)?,
            token_ttl: Duration::from_secs(options.uint("auth-token-ttl")),
            bcrypt_cost: in_bounds.unwrap_or(COST_DEFAULT),
        })
    }
}

/// Reads `jwt,name=value,...`. Returns `None` for `simple`, whose options have no effect.
fn parse_auth_token_flag(
    text: &str,
    notices: &mut Vec<ConfigNotice>,
) -> Result<Option<SignedTokens>, ConfigError> {
    let invalid = |why: String| ConfigError(format!("{INVALID}: --auth-token={text}: {why}"));
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut pairs: Vec<(&str, &str)> = Vec::new();
    for part in parts {
        let pair = part.split_once('=').filter(|(_, value)| !value.contains('='));
        let (name, value) = pair.ok_or_else(|| invalid(format!("{part:?} is not name=value")))?;
        if pairs.iter().any(|(other, _)| *other == name) {
            return Err(invalid(format!("{name} is specified twice")));
        }
        pairs.push((name, value));
    }
    match kind {
        "simple" => return Ok(None),
        "jwt" => {}
        other => return Err(invalid(format!("{other:?} is neither simple nor jwt"))),
    }
    let mut tokens = SignedTokens {
        method: String::new(),
        public_key: None,
        private_key: None,
        ttl_seconds: SIGNED_TTL_DEFAULT,
    };
    let mut unknown = Vec::new();
    for (name, value) in pairs {
        match name {
            "sign-method" => value.clone_into(&mut tokens.method),
            "ttl" if !value.is_empty() => {
                let nanoseconds = parse_duration(value).map_err(|_| {
                    invalid(format!(
                        "ttl: invalid duration {value:?} (expected one with a unit, such as 10m)"
                    ))
                })?;
                tokens.ttl_seconds = nanoseconds.div_euclid(1_000_000_000);
            }
            "pub-key" if !value.is_empty() => tokens.public_key = Some(value.into()),
            "priv-key" if !value.is_empty() => tokens.private_key = Some(value.into()),
            "ttl" | "pub-key" | "priv-key" => {}
            other => unknown.push(other),
        }
    }
    if !unknown.is_empty() {
        notices.push(ConfigNotice::Adjusted(format!("unknown JWT options: {}", unknown.join(", "))));
    }
    Ok(Some(tokens))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Option<SignedTokens>, String> {
        parse_auth_token_flag(text, &mut Vec::new()).map_err(|ConfigError(text)| text)
    }

    #[test]
    fn tokens_are_remembered_or_signed() {
        assert_eq!(read("simple"), Ok(None));
        let signed = SignedTokens {
            method: "RS256".to_owned(),
            public_key: Some("a.pub".into()),
            private_key: Some("b".into()),
            ttl_seconds: 600,
        };
        assert_eq!(read("jwt,pub-key=a.pub,priv-key=b,sign-method=RS256,ttl=10m"), Ok(Some(signed)));
        let least = read("jwt,priv-key=b,sign-method=HS256").expect("is valid").expect("is signed");
        assert_eq!((least.ttl_seconds, least.public_key), (300, None));
    }

    #[test]
    fn what_etcd_rejects_is_rejected() {
        for text in ["", "jot", "jwt,ttl", "jwt,ttl=1=2", "jwt,ttl=1s,ttl=1s", "jwt,ttl=5", "simple,x"] {
            assert!(read(text).is_err_and(|error| error.starts_with(INVALID)), "{text}");
        }
    }

    #[test]
    fn other_options_are_reported() {
        let mut notices = Vec::new();
        parse_auth_token_flag("jwt,sign-method=HS256,a=b,c=", &mut notices).expect("is valid");
        assert_eq!(notices, [ConfigNotice::Adjusted("unknown JWT options: a, c".to_owned())]);
    }
}
