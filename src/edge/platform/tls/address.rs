//! Checks that a member connects from an address that its certificate names. etcd requires this, so that a
//! stolen certificate is useless on another host.

use std::net::{IpAddr, ToSocketAddrs};

use super::certificate;
use super::error_text::quoted;
use crate::net::dns;

/// True if [`check`] needs DNS lookups: the certificate (DER) lists DNS names, but not `address` itself.
pub(super) fn needs_lookup(certificate: &[u8], address: IpAddr) -> bool {
    let (addresses, names) = certificate::hosts(certificate);
    !names.is_empty() && !addresses.contains(&address.to_canonical())
}

/// Checks that a certificate (DER) covers the connection's source address, unless it lists no names or addresses
/// at all. It does both forward and reverse lookups, because a wildcard can only be matched against the address's
/// names. This may take seconds.
///
/// # Errors
/// The certificate names only other hosts. The text is Go's.
pub(super) fn check(certificate: &[u8], address: IpAddr) -> Result<(), String> {
    let address = address.to_canonical();
    let (addresses, names) = certificate::hosts(certificate);
    if addresses.contains(&address) || addresses.is_empty() && names.is_empty() {
        return Ok(());
    }
    if names.is_empty() {
        let others = addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
        return Err(format!("x509: certificate is valid for {others}, not {address}"));
    }
    if dns::has_name(address, |host| names.iter().any(|name| name_covers_host(name, host))) {
        return Ok(());
    }
    let mut failure = String::new();
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        match (name.as_str(), 0).to_socket_addrs() {
            Ok(mut found) => {
                if found.any(|found| found.ip().to_canonical() == address) {
                    return Ok(());
                }
            }
            Err(error) => failure = format!(" ({error})"),
        }
    }
    Err(format!("tls: \"{address}\" does not match any of DNSNames {}{failure}", quoted(&names)))
}

/// True if a name in a certificate covers a host. As in etcd, a wildcard matches any number of labels.
fn name_covers_host(name: &str, host: &str) -> bool {
    name.strip_prefix('*').map_or(name == host, |below| below.starts_with('.') && host.ends_with(below))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(hosts: &[&str]) -> Vec<u8> {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>();
        let params = rcgen::CertificateParams::new(hosts).expect("names");
        let key = rcgen::KeyPair::generate().expect("a key");
        params.self_signed(&key).expect("is made").der().to_vec()
    }

    #[test]
    fn who_names_others_comes_from_elsewhere() {
        let here = IpAddr::from([127, 0, 0, 1]);
        for good in [&[][..], &["127.0.0.1"], &["10.0.0.1", "127.0.0.1"], &["10.0.0.1", "localhost"]] {
            assert_eq!(check(&of(good), here), Ok(()), "{good:?}");
        }
        assert_eq!(check(&of(&["localhost"]), "::ffff:127.0.0.1".parse().expect("an address")), Ok(()));
        let text = "x509: certificate is valid for 10.0.0.1, ::1, not 127.0.0.1";
        assert_eq!(check(&of(&["10.0.0.1", "::1"]), here), Err(text.to_owned()));
        let rejected = check(&of(&["10.0.0.1", "*.one.invalid", "one.invalid"]), here)
            .expect_err("nobody has that name");
        let text = r#"tls: "127.0.0.1" does not match any of DNSNames ["*.one.invalid" "one.invalid"] ("#;
        assert!(rejected.starts_with(text), "{rejected}");
    }

    #[test]
    fn patterns_stand_for_hosts_below() {
        assert!(
            name_covers_host("*.a.example", "b.a.example")
                && name_covers_host("*.a.example", "c.b.a.example")
        );
        assert!(name_covers_host("a.example", "a.example") && !name_covers_host("a.example", "b.a.example"));
        assert!(
            !name_covers_host("*.a.example", "ba.example") && !name_covers_host("*.a.example", "a.example")
        );
    }
}
