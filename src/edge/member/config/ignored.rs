//! Decides whether a setting that is ignored because of a configuration file is stricter than the effective one.
//!
//! etcd ignores such a setting, and so admits clients that the operator meant to keep out. A setting is harmless
//! if it only repeats the file, or would have no effect in the right place either.

use super::options::FlagOptions;
use super::security::list;

/// True if the value of the flag `name` in `ignored` is more secure than the `effective` settings.
pub(super) fn is_stricter(name: &str, ignored: &FlagOptions, effective: &FlagOptions) -> bool {
    let has_tls =
        |options: &FlagOptions, flag: &str| options.urls(flag).iter().any(|url| url.scheme.is_secure());
    let client_flags = ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"];
    let (client_tls, peer_tls) =
        (client_flags.iter().any(|flag| has_tls(effective, flag)), has_tls(effective, "listen-peer-urls"));
    let (prefix, side_has_tls) =
        if name.starts_with("peer-") { ("peer-", peer_tls) } else { ("", client_tls) };
    let of_side = |flag: &str| format!("{prefix}{flag}");
    let requires_certificates = effective.bool(&of_side("client-cert-auth"))
        || !effective.text(&of_side("trusted-ca-file")).is_empty();
    let is_missing = || !ignored.text(name).is_empty() && effective.text(name).is_empty();
    let is_switched_off = || !ignored.bool(name) && effective.bool(name);
    let is_narrower = || {
        let allows_all = |items: &[String]| items.is_empty() || items.iter().any(|item| item == "*");
        let (wanted, allowed) = (list(ignored, name), list(effective, name));
        !allows_all(&wanted) && (allows_all(&allowed) || allowed.iter().any(|item| !wanted.contains(item)))
    };
    let allows_tls12 = (client_tls || peer_tls) && effective.text("tls-min-version") != "TLS1.3";
    let uses_discovery = !effective.text("discovery-endpoints").is_empty();
    match name.strip_prefix(prefix).unwrap_or(name) {
        "client-cert-auth" => side_has_tls && ignored.bool(name) && !requires_certificates,
        // Of two different CA files, neither is known to be stricter.
        "trusted-ca-file" => side_has_tls && is_missing(),
        "cert-file" => side_has_tls && is_missing() && effective.bool(&of_side("auto-tls")),
        // Any other CRL may revoke more.
        "client-crl-file" | "crl-file" => {
            let file = |options: &FlagOptions| {
                std::fs::canonicalize(options.text(name)).unwrap_or_else(|_| options.text(name).into())
            };
            side_has_tls && !ignored.text(name).is_empty() && file(ignored) != file(effective)
        }
        "client-cert-allowed-cn"
        | "client-cert-allowed-hostname"
        | "cert-allowed-cn"
        | "cert-allowed-hostname" => side_has_tls && is_narrower(),
        "skip-client-san-verification" => side_has_tls && is_switched_off(),
        "listen-client-urls" | "listen-peer-urls" => has_tls(ignored, name) && !has_tls(effective, name),
        "tls-min-version" => allows_tls12 && ignored.text(name) == "TLS1.3",
        "cipher-suites" => allows_tls12 && is_narrower(),
        "cors" | "host-whitelist" => is_narrower(),
        "bcrypt-cost" => ignored.uint(name) > effective.uint(name),
        "auth-token-ttl" => (1..effective.uint(name)).contains(&ignored.uint(name)),
        "cancel-denied-watches" => ignored.bool(name) && !effective.bool(name),
        "discovery-cacert" => uses_discovery && is_missing(),
        "discovery-insecure-transport" | "discovery-insecure-skip-tls-verify" => {
            uses_discovery && is_switched_off()
        }
        _ => false,
    }
}
