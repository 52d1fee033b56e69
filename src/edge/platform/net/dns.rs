//! Blocking DNS lookups that libc does not offer: SRV records, and all names of an address.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use super::{Deadline, DeadlineStream, is_timeout, reason};
use crate::os::clock::Clock;
use etchd_protocol::wire::dns::{self, DnsOutcome, ResolverSettings, SrvRecord};
use etchd_stdx::limits::discovery::DATAGRAM_BYTES_MAX;

const PORT: u16 = 53;

/// Encodes the query with this ID for one record type of a name.
type QueryEncoder = fn(u16, &str) -> Option<Vec<u8>>;

/// Looks up the SRV records of a name. The result is never empty.
///
/// # Errors
/// There is no record, or no server gave a usable response. The error texts are Go's.
pub fn services(name: &str) -> Result<Vec<SrvRecord>, String> {
    let settings = read_resolv_conf();
    let mut failed = format!("lookup {name}: no such host");
    for whole in settings.names(name) {
        match query_servers_in_turn(&settings, &whole, dns::query) {
            Ok(DnsOutcome::Services(services)) => return Ok(services),
            Ok(_) => {}
            Err((server, why)) => failed = format!("lookup {name} on {server}: {why}"),
        }
    }
    Err(failed)
}

/// Does a reverse lookup, and returns true if any name of the address satisfies `is_wanted`. Names have no trailing
/// dot, and a failed lookup yields none.
///
/// libc picks the source according to `nsswitch.conf`, but returns only its first name. The other names come
/// from the same source, so that DNS cannot override `/etc/hosts`.
pub(crate) fn has_name(address: IpAddr, is_wanted: impl Fn(&str) -> bool) -> bool {
    let Ok(first) = dns_lookup::lookup_addr(&address) else { return false };
    let first = first.trim_end_matches('.');
    if is_wanted(first) {
        return true;
    }
    let hosts = fs::read("/etc/hosts").unwrap_or_default();
    let hosts = String::from_utf8_lossy(&hosts);
    if names_in_hosts(&hosts, address).any(|name| name == first) {
        return names_in_hosts(&hosts, address).any(is_wanted);
    }
    let answer = query_servers_in_turn(&read_resolv_conf(), &reverse_name(address), dns::query_reverse);
    matches!(answer, Ok(DnsOutcome::Hosts(names)) if names.iter().any(|name| is_wanted(name)))
}

/// The names and aliases of an address on all lines of a hosts(5) file.
fn names_in_hosts(hosts: &str, address: IpAddr) -> impl Iterator<Item = &str> {
    let lines = hosts.lines().filter_map(move |line| {
        let mut fields = line.split('#').next()?.split_whitespace();
        (fields.next()?.parse::<IpAddr>().ok()?.to_canonical() == address).then_some(fields)
    });
    lines.flatten().map(|name| name.trim_end_matches('.'))
}

/// The name that holds the PTR records of an address.
fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{}.in-addr.arpa", Ipv4Addr::from(address.to_bits().swap_bytes())),
        IpAddr::V6(address) => {
            let digits = format!("{:032x}", address.to_bits());
            digits.chars().rev().flat_map(|digit| [digit, '.']).collect::<String>() + "ip6.arpa"
        }
    }
}

fn read_resolv_conf() -> ResolverSettings {
    // Without this file, the name server on localhost is used.
    ResolverSettings::read(&fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
}

/// Queries the servers in turn for a fully qualified name, until one gives a definite result. The error has the
/// last server and the reason.
fn query_servers_in_turn(
    settings: &ResolverSettings,
    name: &str,
    query: QueryEncoder,
) -> Result<DnsOutcome, (String, String)> {
    let mut failed = None;
    for server in settings.servers.iter().cycle().take(settings.servers.len() * settings.attempts as usize) {
        let why = match query_server(settings, server, name, query) {
            Ok(found @ (DnsOutcome::Services(_) | DnsOutcome::Hosts(_))) => return Ok(found),
            Ok(DnsOutcome::None) => return Err((server.clone(), "no such host".to_owned())),
            Ok(DnsOutcome::Failed(why)) => why.to_owned(),
            Ok(DnsOutcome::Truncated | DnsOutcome::Foreign) => "no answer from DNS server".to_owned(),
            Err(error) if is_timeout(&error) => "i/o timeout".to_owned(),
            Err(error) => reason(&error),
        };
        failed = Some((server.clone(), why));
    }
    Err(failed.expect("there is a server and an attempt"))
}

/// Queries one server over UDP, and over TCP if the response is truncated or the settings require that. A name that
/// cannot be encoded has no records.
fn query_server(
    settings: &ResolverSettings,
    server: &str,
    name: &str,
    query: QueryEncoder,
) -> io::Result<DnsOutcome> {
    // `to_socket_addrs` also handles the interface suffix that link-local addresses have.
    let server = (server, PORT).to_socket_addrs()?.next().ok_or(io::ErrorKind::InvalidInput)?;
    // The ID is random, so that only an attacker who sees the query can forge a response.
    let number = Clock.entropy_u64() as u16;
    let Some(question) = query(number, name) else { return Ok(DnsOutcome::None) };
    if !settings.uses_tcp {
        let answer = query_by_datagram(server, &question, settings.timeout, |message| {
            dns::read_answer(number, name, message, true)
        })?;
        if answer != DnsOutcome::Truncated {
            return Ok(answer);
        }
    }
    let message = query_by_stream(server, &question, settings.timeout)?;
    Ok(dns::read_answer(number, name, &message, false))
}

/// Queries over UDP, and returns the first response that matches the query.
fn query_by_datagram(
    server: SocketAddr,
    question: &[u8],
    timeout: Duration,
    read: impl Fn(&[u8]) -> DnsOutcome,
) -> io::Result<DnsOutcome> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.send(question)?;
    let end = Deadline::after(timeout);
    let mut message = [0; DATAGRAM_BYTES_MAX as usize];
    loop {
        let length =
            end.wait(|rest| socket.set_read_timeout(Some(rest)).and_then(|()| socket.recv(&mut message)))?;
        match read(&message[..length]) {
            // A response to an earlier query, or a forgery.
            DnsOutcome::Foreign => {}
            answer => return Ok(answer),
        }
    }
}

/// Queries over TCP, where each message has a length prefix (RFC 1035, section 4.2.2).
fn query_by_stream(server: SocketAddr, question: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let end = Deadline::after(timeout);
    let mut server = DeadlineStream { stream: TcpStream::connect_timeout(&server, timeout)?, end };
    let length = u16::try_from(question.len()).expect("a question is short");
    server.write_all(&[&length.to_be_bytes(), question].concat())?;
    let mut length = [0; 2];
    server.read_exact(&mut length)?;
    let mut message = vec![0; usize::from(u16::from_be_bytes(length))];
    server.read_exact(&mut message)?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hosts_file_yields_every_line_and_alias() {
        let hosts = "10.0.0.1 a b. # c\n#10.0.0.1 d\n10.0.0.11 e\n\nbad f\n ::ffff:10.0.0.1\tg\n10.0.0.1";
        assert_eq!(Vec::from_iter(names_in_hosts(hosts, [10, 0, 0, 1].into())), ["a", "b", "g"]);
    }

    #[test]
    fn reverse_names_are_valid_queries() {
        let v6 = format!("b.a.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(22));
        for (address, name) in [("10.9.0.1", "1.0.9.10.in-addr.arpa"), ("2001:db8::ab", &v6)] {
            assert_eq!(reverse_name(address.parse().expect("an address")), name);
            assert!(dns::query_reverse(1, name).is_some());
        }
    }
}
