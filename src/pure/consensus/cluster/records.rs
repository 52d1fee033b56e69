//! Discovers the initial members from DNS SRV records (`--discovery-srv`), with etcd's rules.

use super::urls::{Url, UrlScheme};
use etchd_protocol::wire::dns::SrvRecord;

/// The services whose records list members, in the order in which etcd queries them. The results are combined.
pub const SERVICES: [(UrlScheme, &str); 2] =
    [(UrlScheme::Https, "etcd-server-ssl"), (UrlScheme::Http, "etcd-server")];

/// The members listed in one service's records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiscoveredMembers {
    /// The members in the form of `--initial-cluster`. This member has its own name. The others are numbered,
    /// because their names are not known yet.
    pub members: Vec<String>,
    /// Why some records were ignored.
    pub passed_over: Vec<String>,
}

/// The name of a service's records. `suffix` is `--discovery-srv-name`.
pub fn record_name(service: &str, suffix: &str, domain: &str) -> String {
    let dash = if suffix.is_empty() { "" } else { "-" };
    format!("_{service}{dash}{suffix}._tcp.{domain}")
}

/// Derives the initial members from the SRV records in `services`. A record is this member's, and gets its `name`, if
/// it resolves to the same address as one of `own_urls`. `address_of` resolves a host and port.
///
/// # Errors
/// One of this member's own URLs does not resolve.
pub fn members(
    name: &str,
    own_urls: &[Url],
    scheme: UrlScheme,
    services: &[SrvRecord],
    address_of: &dyn Fn(&str, &str) -> Result<String, String>,
) -> Result<DiscoveredMembers, String> {
    let own = own_urls.iter().map(|url| {
        let (host, port) = url.host_port().ok_or_else(|| format!("address {}: no host", url.as_str()))?;
        Ok((address_of(host, port)?, url))
    });
    let own = own.collect::<Result<Vec<(String, &Url)>, String>>()?;
    let (mut found, mut others) = (DiscoveredMembers::default(), 0);
    for SrvRecord { host, port, .. } in services {
        let port = port.to_string();
        let address = match address_of(host, &port) {
            Ok(address) => address,
            Err(reason) => {
                found.passed_over.push(reason);
                continue;
            }
        };
        let own = own.iter().find(|(known, _)| *known == address).map(|(_, url)| *url);
        let member = if own.is_some() && !name.is_empty() {
            name.to_owned()
        } else {
            others += 1;
            (others - 1).to_string()
        };
        let url = format!("{}://{host}:{port}", scheme.name());
        match own {
            Some(own) if own.scheme != scheme => found.passed_over.push(format!(
                "bootstrap at {url} from DNS has scheme mismatch with expected peer {}",
                own.as_str()
            )),
            _ => found.members.push(format!("{member}={url}")),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::super::urls::parse_list;
    use super::*;

    fn find(name: &str, own: &str, scheme: UrlScheme, hosts: &[&str]) -> Result<DiscoveredMembers, String> {
        let services: Vec<SrvRecord> = hosts
            .iter()
            .map(|host| SrvRecord { priority: 0, host: (*host).to_owned(), port: 2380 })
            .collect();
        let address_of = |host: &str, port: &str| match host {
            "gone" => Err(format!("lookup {host}: no such host")),
            "a" | "also-a" => Ok(format!("10.0.0.1:{port}")),
            other => Ok(format!("{other}:{port}")),
        };
        members(name, &parse_list(own).expect("they are URLs"), scheme, &services, &address_of)
    }

    /// A real etcd 3.7.4 gives the same result for these records.
    #[test]
    fn this_member_has_its_name_and_others_have_numbers() {
        let found =
            find("m1", "http://10.0.0.1:2380", UrlScheme::Http, &["b", "a", "c"]).expect("it has an address");
        assert_eq!(found.members, ["0=http://b:2380", "m1=http://a:2380", "1=http://c:2380"]);
        assert_eq!(found.passed_over, [""; 0]);
        let found = find("m1", "http://10.0.0.1:2381", UrlScheme::Http, &["a"]).expect("it has an address");
        assert_eq!(found.members, ["0=http://a:2380"], "another port is another member");
        let found =
            find("m1", "http://a:2380", UrlScheme::Http, &["a", "also-a"]).expect("it has an address");
        assert_eq!(found.members, ["m1=http://a:2380", "m1=http://also-a:2380"]);
    }

    #[test]
    fn records_that_are_passed_over() {
        let found =
            find("m1", "http://a:2380", UrlScheme::Https, &["gone", "a", "b"]).expect("it has an address");
        assert_eq!(found.members, ["0=https://b:2380"]);
        assert_eq!(
            found.passed_over,
            [
                "lookup gone: no such host",
                "bootstrap at https://a:2380 from DNS has scheme mismatch with expected peer http://a:2380"
            ]
        );
        assert!(find("m1", "http://gone:2380", UrlScheme::Http, &["a"]).is_err());
    }

    #[test]
    fn names_of_records() {
        assert_eq!(record_name("etcd-server", "", "example.com"), "_etcd-server._tcp.example.com");
        assert_eq!(record_name("etcd-server-ssl", "x", "example.com"), "_etcd-server-ssl-x._tcp.example.com");
    }
}
