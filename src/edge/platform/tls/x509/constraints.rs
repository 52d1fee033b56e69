//! Name constraints. They apply to the SANs of every certificate below the CA, and never to its subject.
//!
//! The subtrees are kept in sets, so that the cost is not the product of the names and the constraints.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::der::{DerReader, SEQUENCE, constructed};
use super::names::{self, AltNames, DNS, EMAIL, IP, URI, is_domain};

pub(super) struct NameConstraints {
    permitted: NameSubtrees,
    excluded: NameSubtrees,
}

impl NameConstraints {
    /// Parses the extension's value. Returns `None` if it is malformed or has no subtrees.
    pub(super) fn parse(mut value: DerReader<'_>) -> Option<NameConstraints> {
        let mut fields = value.enter(SEQUENCE)?;
        let permitted = fields.optional(constructed(0), DerReader::enter)?.unwrap_or_default();
        let excluded = fields.optional(constructed(1), DerReader::enter)?.unwrap_or_default();
        if !value.is_empty() || !fields.is_empty() || permitted.is_empty() && excluded.is_empty() {
            return None;
        }
        Some(NameConstraints {
            permitted: NameSubtrees::parse(permitted)?,
            excluded: NameSubtrees::parse(excluded)?,
        })
    }

    /// True if a constraint has a form that is not enforced, such as a directory name.
    pub(super) fn has_unknown_form(&self) -> bool {
        self.permitted.has_unknown_form || self.excluded.has_unknown_form
    }

    /// True if all of a certificate's SANs satisfy the constraints. A type of name (DNS, IP, URI or email) without
    /// permitted subtrees only has to avoid the excluded ones. A name that cannot be compared is always rejected.
    pub(super) fn allow(&self, names: &AltNames<'_>) -> bool {
        let NameConstraints { permitted, excluded } = self;
        let allows_address = |address: &IpAddr| {
            (permitted.networks.is_empty() || permitted.has_address(*address))
                && !excluded.has_address(*address)
        };
        let allows_domain = |permitted: &DomainConstraints, excluded: &DomainConstraints, name: &str| {
            is_domain(name) && (permitted.is_empty() || permitted.covers(name)) && !excluded.may_cover(name)
        };
        let allows_uri = |authority: &&str| {
            let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
            let has_domain = !authority.is_empty()
                && !authority.starts_with('[')
                && !port.contains(':')
                && host.parse::<IpAddr>().is_err();
            has_domain && allows_domain(&permitted.uri_domains, &excluded.uri_domains, host)
        };
        let allows_email = |email: &&str| {
            let Some((local, domain)) = names::mailbox(email) else { return false };
            let mailbox = (local, domain.to_ascii_lowercase());
            let is_permitted = permitted.mailboxes.is_empty() && permitted.email_domains.is_empty()
                || permitted.mailboxes.contains(&mailbox)
                || permitted.email_domains.covers(domain);
            is_permitted
                && !excluded.mailboxes.contains(&mailbox)
                && !excluded.email_domains.may_cover(domain)
        };
        names.addresses.iter().all(allows_address)
            && names.dns.iter().all(|name| allows_domain(&permitted.dns, &excluded.dns, name))
            && names.uri_hosts.iter().all(allows_uri)
            && names.emails.iter().all(allows_email)
    }
}

#[derive(Default)]
struct NameSubtrees {
    dns: DomainConstraints,
    uri_domains: DomainConstraints,
    email_domains: DomainConstraints,
    mailboxes: BTreeSet<(String, String)>,
    networks: BTreeSet<IpPrefix>,
    has_unknown_form: bool,
}

impl NameSubtrees {
    /// Parses a list of GeneralSubtrees (RFC 5280), or returns `None` if one is malformed.
    fn parse(list: DerReader<'_>) -> Option<NameSubtrees> {
        let mut subtrees = NameSubtrees::default();
        for (tag, base) in list.list(|list| list.enter(SEQUENCE)?.read_any())? {
            match tag {
                DNS => subtrees.dns.insert(names::ascii(base)?)?,
                URI => subtrees
                    .uri_domains
                    .insert(names::ascii(base).filter(|base| base.parse::<IpAddr>().is_err())?)?,
                EMAIL if base.contains(&b'@') => {
                    let (local, domain) = names::mailbox(names::ascii(base)?)?;
                    subtrees.mailboxes.insert((local, domain.to_ascii_lowercase()));
                }
                EMAIL => subtrees.email_domains.insert(names::ascii(base)?)?,
                IP => {
                    let (address, mask) = base.split_at(base.len() / 2);
                    let mask = left_aligned(names::address(mask)?);
                    // The mask must be a contiguous prefix.
                    (mask.leading_ones() == mask.count_ones()).then_some(())?;
                    subtrees.networks.insert(IpPrefix::new(names::address(address)?, mask.leading_ones()));
                }
                _ => subtrees.has_unknown_form = true,
            }
        }
        Some(subtrees)
    }

    /// True if one of the IP subtrees contains `address`.
    fn has_address(&self, address: IpAddr) -> bool {
        let bits = if address.is_ipv4() { 32 } else { 128 };
        !self.networks.is_empty()
            && (0..=bits).any(|length| self.networks.contains(&IpPrefix::new(address, length)))
    }
}

/// An IP prefix. IPv4, IPv4-mapped IPv6 and other IPv6 addresses never match each other's prefixes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct IpPrefix {
    is_v4: bool,
    is_mapped: bool,
    length: u32,
    prefix: u128,
}

impl IpPrefix {
    /// The prefix made of the first `length` bits of `address`.
    fn new(address: IpAddr, length: u32) -> IpPrefix {
        let prefix = left_aligned(address).checked_shr(128 - length).unwrap_or(0);
        IpPrefix { is_v4: address.is_ipv4(), is_mapped: address != address.to_canonical(), length, prefix }
    }
}

/// The bits of an address, starting at the most significant bit.
fn left_aligned(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Domain constraints in lower case. `example.com` covers itself and its subdomains, `.example.com` only the
/// subdomains, and the empty constraint everything.
#[derive(Default)]
struct DomainConstraints {
    all: BTreeSet<String>,
    /// Each constraint from its first dot on.
    parents: BTreeSet<String>,
}

impl DomainConstraints {
    /// Adds a constraint, or returns `None` if it is not a valid domain.
    fn insert(&mut self, constraint: &str) -> Option<()> {
        (constraint != "." && is_domain(constraint.strip_prefix('.').unwrap_or(constraint))).then_some(())?;
        let constraint = constraint.to_ascii_lowercase();
        self.parents.extend(parent(&constraint).map(str::to_owned));
        self.all.insert(constraint);
        Some(())
    }

    fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// True if a constraint matches the name or one of its parent domains, ignoring case.
    fn covers(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        let suffixes = name.match_indices('.').flat_map(|(dot, _)| [&name[dot..], &name[dot + 1..]]);
        ["", &name].into_iter().chain(suffixes).any(|suffix| self.all.contains(suffix))
    }

    /// True if a constraint covers the name, or if the name is a wildcard that could stand for a covered name.
    fn may_cover(&self, name: &str) -> bool {
        self.covers(name)
            || name.starts_with('*')
                && parent(&name.to_ascii_lowercase()).is_some_and(|it| self.parents.contains(it))
    }
}

/// The name from its first dot on, such as `.example.com` for `a.example.com`.
fn parent(name: &str) -> Option<&str> {
    name.find('.').map(|dot| &name[dot..])
}
