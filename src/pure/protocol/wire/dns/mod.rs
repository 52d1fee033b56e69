//! Encodes DNS queries for SRV (RFC 2782) and PTR records, and decodes the responses.
//!
//! Owns: nothing.
//! Always true: a response is accepted only if its id and name match the query. The `simple-dns` crate reads and
//! writes the messages.
//! Not here: sockets and time, and what a service is used for (`cluster`).

mod settings;

pub use settings::ResolverSettings;

use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, TYPE, header_buffer};

use etchd_stdx::limits::discovery::DATAGRAM_BYTES_MAX;

/// The location of one instance of a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SrvRecord {
    /// The priority. Instances with smaller numbers come first.
    pub priority: u16,
    /// The host name, without a trailing dot.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// The interpretation of a message received after a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsOutcome {
    /// The requested SRV records. There is at least one.
    Services(Vec<SrvRecord>),
    /// The host names of the requested PTR records, without trailing dots. There is at least one.
    Hosts(Vec<String>),
    /// There are no such records. Other servers will not have any, either.
    None,
    /// The response did not fit into a datagram, so the query must be repeated over TCP.
    Truncated,
    /// This server failed to resolve the name, but another may succeed.
    Failed(&'static str),
    /// The message belongs to another query, or is not a response.
    Foreign,
}

/// Encodes a query with id `number` for the SRV records of a name; `None` if the name is invalid.
pub fn query(number: u16, name: &str) -> Option<Vec<u8>> {
    encode_question(number, name, TYPE::SRV)
}

/// Encodes a query with id `number` for the PTR records of a name; `None` if the name is invalid.
pub fn query_reverse(number: u16, name: &str) -> Option<Vec<u8>> {
    encode_question(number, name, TYPE::PTR)
}

/// Encodes a recursive query with id `number` for records of type `kind`; `None` if the name is invalid.
fn encode_question(number: u16, name: &str, kind: TYPE) -> Option<Vec<u8>> {
    let mut question = Packet::new_query(number);
    question.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(name).ok()?;
    question.questions.push(Question::new(name, QTYPE::TYPE(kind), QCLASS::CLASS(CLASS::IN), false));
    *question.opt_mut() =
        Some(OPT { opt_codes: Vec::new(), udp_packet_size: DATAGRAM_BYTES_MAX, version: 0, flags: 0 });
    question.build_bytes_vec().ok()
}

/// Decodes a message received after the query with id `number` for `name`. `is_udp` is true if it came over UDP,
/// where a truncated response gives `Truncated`.
pub fn read_answer(number: u16, name: &str, message: &[u8], is_udp: bool) -> DnsOutcome {
    let is_answer = header_buffer::id(message) == Ok(number)
        && header_buffer::has_flags(message, PacketFlag::RESPONSE) == Ok(true);
    if !is_answer {
        return DnsOutcome::Foreign;
    }
    // Check this before parsing the rest, which may end in the middle of a record.
    if is_udp && header_buffer::has_flags(message, PacketFlag::TRUNCATION) == Ok(true) {
        return DnsOutcome::Truncated;
    }
    let Ok(answer) = Packet::parse(message) else {
        return DnsOutcome::Failed("cannot unmarshal DNS message");
    };
    let requested = Name::new(name).ok();
    if answer.questions.first().is_none_or(|question| Some(&question.qname) != requested.as_ref()) {
        return DnsOutcome::Foreign;
    }
    match answer.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return DnsOutcome::None,
        _ => return DnsOutcome::Failed("server misbehaving"),
    }
    if answer.questions[0].qtype == QTYPE::TYPE(TYPE::PTR) {
        // As in Go, an invalid name does not hide the valid ones.
        let hosts = answer.answers.iter().filter_map(|record| match &record.rdata {
            RData::PTR(host) if is_host(&host.0) => Some(host.0.to_string()),
            _ => None,
        });
        let hosts: Vec<String> = hosts.collect();
        if !hosts.is_empty() {
            return DnsOutcome::Hosts(hosts);
        }
    }
    let mut services = Vec::new();
    // The answer section also contains the CNAMEs that lead to the records.
    for record in &answer.answers {
        let RData::SRV(service) = &record.rdata else { continue };
        if !is_host(&service.target) {
            return DnsOutcome::Failed("DNS response contained records which contain invalid names");
        }
        let (priority, port) = (service.priority, service.port);
        services.push(SrvRecord { priority, port, host: service.target.to_string() });
    }
    // An empty answer proves nothing unless the server is authoritative or has recursed.
    let knows = PacketFlag::AUTHORITATIVE_ANSWER;
    let recursion_available = PacketFlag::RECURSION_AVAILABLE;
    if services.is_empty() {
        let is_final = answer.has_flags(knows) || answer.has_flags(recursion_available);
        return if is_final { DnsOutcome::None } else { DnsOutcome::Failed("lame referral") };
    }
    // etcd numbers the members in this order. RFC 2782 leaves the order of equal priorities open; here they
    // are sorted, so that all members get the same result.
    services.sort();
    DnsOutcome::Services(services)
}

/// True if the name can be the host in a URL. Underscores are allowed, because they are in use.
fn is_host(name: &Name<'_>) -> bool {
    let is_good = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    !name.get_labels().is_empty() && name.as_bytes().all(|label| label.iter().all(is_good))
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::{CNAME, PTR, SRV};

    use super::*;

    const NAME: &str = "_etcd-server._tcp.example.com.";

    fn service(priority: u16, host: &str) -> RData<'_> {
        RData::SRV(SRV { priority, weight: 0, port: 2380, target: Name::new_unchecked(host) })
    }

    /// A server's response to the query with id 7.
    fn answer(records: Vec<RData<'_>>, change: impl FnOnce(&mut Packet<'_>)) -> Vec<u8> {
        let question = query(7, NAME).expect("it is a name");
        let mut answer = Packet::parse(&question).expect("it is a question").into_reply();
        answer.set_flags(PacketFlag::RECURSION_AVAILABLE);
        let record = |data| ResourceRecord::new(Name::new_unchecked("x.example.com"), CLASS::IN, 60, data);
        answer.answers.extend(records.into_iter().map(record));
        change(&mut answer);
        answer.build_bytes_vec_compressed().expect("it is short")
    }

    fn read(message: &[u8]) -> DnsOutcome {
        read_answer(7, NAME, message, true)
    }

    #[test]
    fn a_question_has_all_that_servers_want() {
        let question = query(7, NAME).expect("it is a name");
        let expected =
            b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01\x0c_etcd-server\x04_tcp\x07example\x03com\0\0\x21\0\x01";
        assert_eq!(question[..expected.len()], expected[..]);
        // The maximum response size (RFC 6891).
        assert_eq!(question[expected.len()..], *b"\0\0\x29\x04\xd0\0\0\0\0\0\0");
        assert_eq!(query(7, &"x".repeat(64)), None);
    }

    #[test]
    fn services_come_in_their_order() {
        let alias = RData::CNAME(CNAME(Name::new_unchecked("y.example.com")));
        let message = answer(vec![alias, service(2, "a.x"), service(1, "c.x"), service(1, "b_1.x")], |_| {});
        let DnsOutcome::Services(found) = read(&message) else { panic!("{:?}", read(&message)) };
        let hosts: Vec<&str> = found.iter().map(|service| service.host.as_str()).collect();
        assert_eq!(hosts, ["b_1.x", "c.x", "a.x"]);
        assert_eq!(found[0].port, 2380);
    }

    #[test]
    fn every_valid_ptr_record_is_returned() {
        let records = ["b.x", "a b", "10-9-0-1.y"].map(|host| RData::PTR(PTR(Name::new_unchecked(host))));
        let message = answer(records.into(), |answer| answer.questions[0].qtype = QTYPE::TYPE(TYPE::PTR));
        assert_eq!(read(&message), DnsOutcome::Hosts(vec!["b.x".to_owned(), "10-9-0-1.y".to_owned()]));
    }

    #[test]
    fn answers_without_services() {
        assert_eq!(read(&answer(vec![], |_| {})), DnsOutcome::None);
        assert_eq!(read(&answer(vec![], |answer| *answer.rcode_mut() = RCODE::NameError)), DnsOutcome::None);
        let refused = read(&answer(vec![], |answer| *answer.rcode_mut() = RCODE::Refused));
        assert_eq!(refused, DnsOutcome::Failed("server misbehaving"));
        let elsewhere = read(&answer(vec![], |answer| answer.remove_flags(PacketFlag::RECURSION_AVAILABLE)));
        assert_eq!(elsewhere, DnsOutcome::Failed("lame referral"));
        assert!(matches!(read(&answer(vec![service(1, "a b")], |_| {})), DnsOutcome::Failed(_)));
        assert!(matches!(read(&answer(vec![service(1, ".")], |_| {})), DnsOutcome::Failed(_)));
    }

    #[test]
    fn what_does_not_fit_is_requested_by_tcp() {
        let mut message = answer(vec![service(1, "a.x")], |answer| answer.set_flags(PacketFlag::TRUNCATION));
        assert!(matches!(read_answer(7, NAME, &message, false), DnsOutcome::Services(_)));
        message.truncate(message.len() - 20);
        assert_eq!(read(&message), DnsOutcome::Truncated);
        assert!(matches!(read_answer(7, NAME, &message, false), DnsOutcome::Failed(_)));
    }

    #[test]
    fn answers_to_others() {
        let message = answer(vec![service(1, "a.x")], |_| {});
        assert_eq!(read_answer(8, NAME, &message, true), DnsOutcome::Foreign);
        assert_eq!(read_answer(7, "_other._tcp.example.com", &message, true), DnsOutcome::Foreign);
        assert!(matches!(read_answer(7, &NAME.to_uppercase(), &message, true), DnsOutcome::Services(_)));
        assert_eq!(read(&query(7, NAME).expect("it is a name")), DnsOutcome::Foreign);
        for length in 0..message.len() {
            assert!(!matches!(read(&message[..length]), DnsOutcome::Services(_)), "{length} bytes");
        }
    }
}
