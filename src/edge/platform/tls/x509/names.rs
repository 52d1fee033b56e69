//! Subject alternative names (SANs): their syntax, and the hosts that they cover.

use std::net::{IpAddr, Ipv6Addr};

use super::der::{DerReader, SEQUENCE, primitive};

// The tags of the forms of GeneralName that Go understands.
pub(super) const EMAIL: u8 = primitive(1);
pub(super) const DNS: u8 = primitive(2);
pub(super) const URI: u8 = primitive(6);
pub(super) const IP: u8 = primitive(7);

#[derive(Default)]
pub(super) struct AltNames<'a> {
    pub(super) dns: Vec<&'a str>,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) emails: Vec<&'a str>,
    /// The host and port of each URI, which is empty if the URI has no authority.
    pub(super) uri_hosts: Vec<&'a str>,
}

impl<'a> AltNames<'a> {
    /// Parses the value of a subjectAltName extension, skipping unknown forms of names. `None` if it is malformed.
    pub(super) fn parse(mut value: DerReader<'a>) -> Option<AltNames<'a>> {
        let mut names = AltNames::default();
        for (tag, name) in value.enter(SEQUENCE)?.list(DerReader::read_any)? {
            match tag {
                EMAIL => names.emails.push(ascii(name)?),
                DNS => names.dns.push(ascii(name)?),
                URI => names.uri_hosts.push(uri_host(ascii(name)?).filter(|host| is_domain(host))?),
                IP => names.addresses.push(address(name)?),
                _ => {}
            }
        }
        Some(names)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.dns.is_empty()
            && self.addresses.is_empty()
            && self.emails.is_empty()
            && self.uri_hosts.is_empty()
    }
}

pub(super) fn ascii(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.is_ascii())
}

/// Decodes an IP address of 4 or 16 bytes.
pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// True if `name` is empty, or consists of non-empty labels of visible ASCII characters. Only such domains can be
/// compared with name constraints.
pub(super) fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// True if a subject alternative name matches `host`, a DNS name or an IP address. The common name is never used.
pub(super) fn covers_host(names: &AltNames<'_>, host: &str) -> bool {
    let unbracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if let Ok(address) = unbracketed.parse::<IpAddr>() {
        return names.addresses.iter().any(|named| named.to_canonical() == address.to_canonical());
    }
    // Wildcards and a trailing dot apply only to a well-formed host name. Any other has to match literally.
    let relative =
        Some(host.strip_suffix('.').unwrap_or(host)).filter(|host| host.split('.').all(is_host_label));
    let parent = relative.and_then(|host| host.split_once('.')).map(|(_, parent)| parent);
    let equals = |name: Option<&str>, host: Option<&str>| {
        name.zip(host).is_some_and(|(a, b)| a.eq_ignore_ascii_case(b))
    };
    names.dns.iter().any(|name| {
        !matches!(host, "" | ".") && name.eq_ignore_ascii_case(host)
            || equals(Some(name), relative)
            || equals(name.strip_prefix("*."), parent)
    })
}

fn is_host_label(label: &str) -> bool {
    !label.is_empty() && !label.starts_with('-') && consists_of(label, b"-_")
}

/// True if the text has only letters, digits and these characters.
fn consists_of(text: &str, others: &[u8]) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
}

/// Splits an email address (RFC 2821, section 4.1.2) into its unquoted local part and its domain.
pub(super) fn mailbox(text: &str) -> Option<(String, &str)> {
    let is_quoted = text.starts_with('"');
    let (mut rest, mut local) = (text[usize::from(is_quoted)..].chars(), String::new());
    loop {
        match (rest.next()?, is_quoted) {
            ('"', true) => break (rest.next()? == '@').then_some(())?,
            ('@', false) if local.split('.').all(|atom| !atom.is_empty()) => break,
            ('\\', _) => local.push(rest.next().filter(|next| !is_quoted || !"\0\n\r".contains(*next))?),
            (next, true) if !"\0\t\n\r".contains(next) => local.push(next),
            (next, false) if next.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(next) => {
                local.push(next)
            }
            _ => return None,
        }
    }
    is_domain(rest.as_str()).then_some((local, rest.as_str()))
}

/// The host and port of a URI, or `None` if Go's `net/url` rejects the URI.
fn uri_host(uri: &str) -> Option<&str> {
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.bytes().any(|byte| byte.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }
    let uri = uri.split_once('?').map_or(uri, |(before, _)| before);
    let is_scheme =
        |text: &str| text.starts_with(|first: char| first.is_ascii_alphabetic()) && consists_of(text, b"+-.");
    let (scheme, rest) = match uri.split_once(':') {
        // An opaque URI, such as a URN.
        Some((scheme, rest)) if is_scheme(scheme) && !rest.starts_with('/') => return Some(""),
        Some((scheme, rest)) if is_scheme(scheme) => (scheme, rest),
        Some((first_segment, _)) if !first_segment.contains('/') => return None,
        _ => ("", uri),
    };
    let (authority, path) = match rest.strip_prefix("//") {
        Some(rest) => rest.split_once('/').unwrap_or((rest, "")),
        None => ("", rest),
    };
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_http = scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    let port = match host.strip_prefix('[') {
        Some(literal) => {
            let (address, port) = literal.rsplit_once(']')?;
            let (address, zone) = address.split_once("%25").unwrap_or((address, "none"));
            address.parse::<Ipv6Addr>().ok().filter(|_| !zone.is_empty())?;
            if port.is_empty() { port } else { port.strip_prefix(':')? }
        }
        None if is_http => host.split_once(':').map_or("", |(_, port)| port),
        None => host.rsplit_once(':').map_or("", |(_, port)| port),
    };
    let is_valid = consists_of(user, b"-._:~!$&'()*+,;=%@")
        && has_valid_escapes(user)
        && has_valid_escapes(path)
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && host
            .strip_prefix('[')
            .unwrap_or(host)
            .split("%25")
            .all(|part| consists_of(part, b"-._~!$&'()*+,;=:]<>\""));
    is_valid.then_some(host)
}

/// True if every `%` is followed by two hexadecimal digits.
fn has_valid_escapes(text: &str) -> bool {
    text.split('%')
        .skip(1)
        .all(|rest| rest.get(..2).is_some_and(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit())))
}
