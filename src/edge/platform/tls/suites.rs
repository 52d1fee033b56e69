//! Cipher suites with the names that Go, and therefore etcd, uses.

use std::sync::Arc;

use rustls::SupportedCipherSuite;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::cipher_suite as known;
use rustls::crypto::aws_lc_rs::default_provider;

/// The names that `--cipher-suites` accepts, each with its suite if it is still considered secure. Suites of
/// TLS 1.3 are always on, as in Go.
const NAMES: [(&str, Option<SupportedCipherSuite>); 27] = [
    ("TLS_AES_128_GCM_SHA256", Some(known::TLS13_AES_128_GCM_SHA256)),
    ("TLS_AES_256_GCM_SHA384", Some(known::TLS13_AES_256_GCM_SHA384)),
    ("TLS_CHACHA20_POLY1305_SHA256", Some(known::TLS13_CHACHA20_POLY1305_SHA256)),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", Some(known::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256)),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", Some(known::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384)),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", Some(known::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256)),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", Some(known::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384)),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", Some(known::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256)),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", Some(known::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256)),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        Some(known::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", Some(known::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256)),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA", None),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA", None),
    ("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA", None),
    ("TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA", None),
    ("TLS_RSA_WITH_RC4_128_SHA", None),
    ("TLS_RSA_WITH_3DES_EDE_CBC_SHA", None),
    ("TLS_RSA_WITH_AES_128_CBC_SHA", None),
    ("TLS_RSA_WITH_AES_256_CBC_SHA", None),
    ("TLS_RSA_WITH_AES_128_CBC_SHA256", None),
    ("TLS_RSA_WITH_AES_128_GCM_SHA256", None),
    ("TLS_RSA_WITH_AES_256_GCM_SHA384", None),
    ("TLS_ECDHE_ECDSA_WITH_RC4_128_SHA", None),
    ("TLS_ECDHE_RSA_WITH_RC4_128_SHA", None),
    ("TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA", None),
    ("TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256", None),
    ("TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256", None),
];

/// All supported suites, the preferred ones first. As in Go, AES with the shorter key is preferred, because
/// it costs a quarter less and is secure enough.
const PREFERENCE: [SupportedCipherSuite; 9] = [
    known::TLS13_AES_128_GCM_SHA256,
    known::TLS13_AES_256_GCM_SHA384,
    known::TLS13_CHACHA20_POLY1305_SHA256,
    known::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    known::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    known::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    known::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    known::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    known::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// One of these suites has to be on, so that every client can use HTTP/2 (RFC 9113, section 9.2.2).
const REQUIRED: [&str; 2] =
    ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"];

/// The named cipher suites plus those of TLS 1.3, or all suites if `names` is empty, in the order of [`PREFERENCE`].
///
/// # Errors
/// A name is unknown. The text is that of etcd.
fn of(names: &[String]) -> Result<Vec<SupportedCipherSuite>, String> {
    if names.is_empty() {
        return Ok(PREFERENCE.to_vec());
    }
    let named = names.iter().map(|name| find(name)).collect::<Result<Vec<_>, _>>()?;
    let is_on = |suite: &SupportedCipherSuite| suite.tls13().is_some() || named.contains(&Some(*suite));
    Ok(PREFERENCE.into_iter().filter(is_on).collect())
}

/// A crypto provider with the cipher suites in `names` plus those of TLS 1.3, or with all suites if `names` is empty.
///
/// # Errors
/// As for [`of`].
pub(super) fn provider(names: &[String]) -> Result<Arc<CryptoProvider>, String> {
    let cipher_suites = of(names)?;
    #[cfg(test)]
    let cipher_suites = SUITE_OVERRIDE.get().map_or(cipher_suites, |suite| vec![suite]);
    Ok(Arc::new(CryptoProvider { cipher_suites, ..default_provider() }))
}

/// Checks that these names can be used for HTTP/2.
///
/// # Errors
/// A required suite is missing. The text is etcd's.
pub fn check(names: &[String]) -> Result<(), String> {
    if names.is_empty() || names.iter().any(|name| REQUIRED.contains(&name.as_str())) {
        return Ok(());
    }
    Err(format!(
        "http2: TLSConfig.CipherSuites is missing an HTTP/2-required AES_128_GCM_SHA256 cipher (need at least one of {})",
        REQUIRED.join(" or ")
    ))
}

/// True if the CPU has AES instructions.
pub(super) fn aes_is_fast() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    false
}

/// The cipher suites in `names` that etcd accepts, but etchd does not support.
///
/// # Errors
/// The error text for the first name that etcd does not know.
pub fn missing(names: &[String]) -> Result<Vec<&str>, String> {
    let mut missing = Vec::new();
    for name in names {
        if find(name)?.is_none() {
            missing.push(name.as_str());
        }
    }
    Ok(missing)
}

/// Looks up a suite by name. `Ok(None)` means that etcd knows it, but it is not supported here.
fn find(name: &str) -> Result<Option<SupportedCipherSuite>, String> {
    let known = NAMES.iter().find(|(known, _)| *known == name);
    known.map(|(_, suite)| *suite).ok_or_else(|| format!("unexpected TLS cipher suite {name:?}"))
}

#[cfg(test)]
thread_local! {
    /// The only suite of the providers that this thread creates, with which a test lowers the record limit.
    pub(super) static SUITE_OVERRIDE: std::cell::Cell<Option<SupportedCipherSuite>> =
        const { std::cell::Cell::new(None) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_go_are_known_and_those_of_tls_13_are_always_on() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        assert_eq!(of(&[]).map(|all| all.len()), Ok(9));
        let some = names(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_RSA_WITH_AES_128_CBC_SHA"]);
        assert_eq!(of(&some).map(|all| all.len()), Ok(4));
        assert_eq!(missing(&some), Ok(vec!["TLS_RSA_WITH_AES_128_CBC_SHA"]));
        assert_eq!(of(&names(&["FOO"])), Err("unexpected TLS cipher suite \"FOO\"".to_owned()));
        let others = check(&names(&["TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"]));
        assert!(others.is_err_and(|text| text.contains("missing an HTTP/2-required")));
    }
}
