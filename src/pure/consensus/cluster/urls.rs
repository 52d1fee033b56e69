//! The URLs of listeners and members. Go's `net/url` defines their syntax, and etcd adds its own rules. The
//! error texts are etcd's.

use core::net::{IpAddr, Ipv6Addr};
use std::fmt;

/// Why a string is not a valid URL, with etcd's error text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UrlError(pub String);

impl fmt::Display for UrlError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The kind of connection that a URL stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UrlScheme {
    /// `http`: TCP without encryption.
    Http,
    /// `https`: TCP with TLS.
    Https,
    /// `unix`: a socket file without encryption.
    Unix,
    /// `unixs`: a socket file with TLS.
    Unixs,
}

impl UrlScheme {
    /// True for schemes that name a socket file.
    pub fn is_unix(self) -> bool {
        matches!(self, UrlScheme::Unix | UrlScheme::Unixs)
    }

    /// True for schemes that need TLS.
    pub fn is_secure(self) -> bool {
        matches!(self, UrlScheme::Https | UrlScheme::Unixs)
    }

    /// The scheme as it is written in a URL.
    pub fn name(self) -> &'static str {
        match self {
            UrlScheme::Http => "http",
            UrlScheme::Https => "https",
            UrlScheme::Unix => "unix",
            UrlScheme::Unixs => "unixs",
        }
    }
}

/// One URL of a list. An `http` or `https` URL has a host and a port, and no path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// The kind of connection.
    pub scheme: UrlScheme,
    /// Host and port as they are written in the URL. For a socket file, it is the first part of the
    /// file's path.
    pub authority: String,
    /// The rest of the path of a socket file; empty for other URLs.
    pub path: String,
    text: String,
}

impl Url {
    /// The URL as etcd prints it: unchanged, but with the scheme in lower case.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The host, without the brackets of an IPv6 address, and the port. `None` for a socket file whose URL
    /// has neither.
    pub fn host_port(&self) -> Option<(&str, &str)> {
        split_host_port(&self.authority)
    }

    /// The path of a socket file. `unix://name:0` is the file `name:0`, and `unix:///run/x` is `/run/x`.
    pub fn socket_path(&self) -> String {
        format!("{}{}", self.authority, self.path)
    }

    /// The canonical form for comparisons: an IP address in its shortest form, a host name in lower case, and the
    /// port without leading zeros. Member and cluster ids are derived from [`Url::as_str`] instead, as in etcd.
    pub fn normalized(&self) -> Url {
        if self.scheme.is_unix() {
            return self.clone();
        }
        let Some((host, port)) = self.host_port() else {
            return self.clone();
        };
        // The zone names an interface, whose case matters.
        let (host, zone) = host.split_at(host.find('%').unwrap_or(host.len()));
        let address = host.parse::<IpAddr>().map(|address| address.to_canonical().to_string());
        let port = port.parse::<u16>().map_or(port.to_owned(), |port| port.to_string());
        self.with_host_port(&(address.unwrap_or_else(|_| host.to_ascii_lowercase()) + zone), &port)
    }

    /// A URL with the same scheme and another host and port.
    pub fn with_host_port(&self, host: &str, port: &str) -> Url {
        let authority =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let text = format!("{}://{authority}", self.scheme.name());
        Url { scheme: self.scheme, authority, path: String::new(), text }
    }
}

/// Parses a comma-separated list. The result is sorted and has no duplicates.
pub fn parse_list(text: &str) -> Result<Vec<Url>, UrlError> {
    let mut urls = text.split(',').map(|piece| parse(piece.trim())).collect::<Result<Vec<Url>, _>>()?;
    urls.sort_by(|left, right| left.text.cmp(&right.text));
    urls.dedup();
    Ok(urls)
}

/// Parses `http(s)://host:port` without a path, or a `unix(s)` URL.
pub fn parse(text: &str) -> Result<Url, UrlError> {
    let parts = split(text).map_err(|reason| UrlError(format!("parse {text:?}: {reason}")))?;
    let scheme = match parts.scheme.to_ascii_lowercase().as_str() {
        "http" => UrlScheme::Http,
        "https" => UrlScheme::Https,
        "unix" => UrlScheme::Unix,
        "unixs" => UrlScheme::Unixs,
        _ => return Err(UrlError(format!("URL scheme must be http, https, unix, or unixs: {text}"))),
    };
    if !scheme.is_unix() {
        if split_host_port(parts.authority).is_none() {
            return Err(UrlError(format!("URL address does not have the form \"host:port\": {text}")));
        }
        if !parts.path.is_empty() {
            return Err(UrlError(format!("URL must not contain a path: {text}")));
        }
    }
    Ok(Url {
        scheme,
        authority: parts.authority.to_owned(),
        path: parts.path.to_owned(),
        text: format!("{}{}", scheme.name(), &text[parts.scheme.len()..]),
    })
}

/// Parses a peer URL for the member list. Stricter than `parse`: it also checks the userinfo, the IPv6 address and the
/// escapes as Go does, because etcd panics on a member URL that it cannot parse.
pub fn parse_member_url(text: &str) -> Option<Url> {
    let url = parse(text).ok()?;
    let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
    let authority =
        rest.split_once(':')?.1.strip_prefix("//").unwrap_or_default().split(['/', '?']).next()?;
    let user = authority.rsplit_once('@').map_or("", |(user, _)| user);
    let is_user_valid = user.chars().all(|c| c.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(c));
    let is_host_valid = match url.authority.strip_prefix('[').and_then(|rest| rest.rsplit_once(']')) {
        Some((host, _)) => {
            // `%25` is the escaped `%` before a zone. The placeholder lets an address without a zone pass.
            let (address, zone) = host.split_once("%25").unwrap_or((host, "none"));
            address.parse::<Ipv6Addr>().is_ok() && !zone.is_empty() && !zone.contains('%')
        }
        None => !url.authority.contains(['%', '[']),
    };
    let are_escapes_valid = check_escapes(user).and(check_escapes(fragment)).is_ok();
    (is_user_valid && is_host_valid && are_escapes_valid).then_some(url)
}

/// True if two strings are spellings of the same URL.
pub fn are_same(left: &str, right: &str) -> bool {
    left == right
        || parse(left)
            .is_ok_and(|left| parse(right).is_ok_and(|right| left.normalized() == right.normalized()))
}

/// True for a URL that needs TLS.
pub fn is_secure(url: &str) -> bool {
    parse(url).is_ok_and(|url| url.scheme.is_secure())
}

/// The host and port of an already validated URL.
pub fn authority(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, authority)| authority)
}

struct UrlParts<'a> {
    scheme: &'a str,
    authority: &'a str,
    path: &'a str,
}

/// Splits a URL into its parts. Errors have Go's text.
fn split(text: &str) -> Result<UrlParts<'_>, String> {
    if text.bytes().any(|byte| byte < b' ' || byte == 0x7f) {
        return Err("net/url: invalid control character in URL".to_owned());
    }
    let scheme = scheme_of(text)?;
    let rest = if scheme.is_empty() { text } else { &text[scheme.len() + 1..] };
    let rest = rest.split('#').next().unwrap_or_default();
    let rest = rest.split('?').next().unwrap_or_default();
    if !rest.starts_with('/') {
        if scheme.is_empty() && rest.split('/').next().unwrap_or_default().contains(':') {
            return Err("first path segment in URL cannot contain colon".to_owned());
        }
        if scheme.is_empty() {
            check_escapes(rest)?;
        }
        return Ok(UrlParts { scheme, authority: "", path: "" });
    }
    let Some(after) = rest.strip_prefix("//") else {
        check_escapes(rest)?;
        return Ok(UrlParts { scheme, authority: "", path: rest });
    };
    let (authority, path) = after.split_at(after.find('/').unwrap_or(after.len()));
    let authority = authority.rsplit('@').next().unwrap_or_default();
    check_authority(authority)?;
    check_escapes(path)?;
    Ok(UrlParts { scheme, authority, path })
}

/// Finds the scheme, which is empty if there is none.
fn scheme_of(text: &str) -> Result<&str, String> {
    for (position, byte) in text.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if position > 0 => {}
            b':' if position == 0 => return Err("missing protocol scheme".to_owned()),
            b':' => return Ok(&text[..position]),
            _ => return Ok(""),
        }
    }
    Ok("")
}

/// Checks the port, characters and escapes of `host:port`, with Go's error texts. The port may be missing.
fn check_authority(authority: &str) -> Result<(), String> {
    let port_from = if authority.starts_with('[') {
        authority.rfind(']').ok_or("missing ']' in host")? + 1
    } else {
        authority.rfind(':').unwrap_or(authority.len())
    };
    let port = &authority[port_from..];
    let valid =
        port.is_empty() || port.strip_prefix(':').is_some_and(|p| p.bytes().all(|b| b.is_ascii_digit()));
    if !valid {
        return Err(format!("invalid port {port:?} after host"));
    }
    match authority.chars().find(|c| matches!(c, ' ' | '"' | '<' | '>' | '\\' | '^' | '`' | '{' | '}' | '|'))
    {
        Some(character) => Err(format!("invalid character {:?} in host name", character.to_string())),
        None => check_escapes(authority),
    }
}

fn check_escapes(text: &str) -> Result<(), String> {
    let message = |escape| format!("invalid URL escape {:?}", String::from_utf8_lossy(escape));
    etchd_stdx::percent::decode(text).map(drop).map_err(message)
}

/// Splits host and port like Go's `net.SplitHostPort`: the port is required, and an IPv6 address
/// needs brackets.
fn split_host_port(authority: &str) -> Option<(&str, &str)> {
    if let Some(rest) = authority.strip_prefix('[') {
        let (host, port) = rest.split_once(']')?;
        let port = port.strip_prefix(':')?;
        return (!port.contains(':') && !host.contains('[')).then_some((host, port));
    }
    let (host, port) = authority.rsplit_once(':')?;
    (!host.contains([':', '[', ']'])).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A real etcd 3.5.1 gives these texts for the same arguments. Only the rules for socket files are those
    /// of 3.6, which allow more.
    #[test]
    fn rejected_forms() {
        let table = [
            ("foo", "URL scheme must be http, https, unix, or unixs: foo"),
            ("", "URL scheme must be http, https, unix, or unixs: "),
            ("localhost:2379", "URL scheme must be http, https, unix, or unixs: localhost:2379"),
            ("ftp://127.0.0.1:1", "URL scheme must be http, https, unix, or unixs: ftp://127.0.0.1:1"),
            ("http://127.0.0.1", "URL address does not have the form \"host:port\": http://127.0.0.1"),
            ("http://", "URL address does not have the form \"host:port\": http://"),
            ("http:///x", "URL address does not have the form \"host:port\": http:///x"),
            ("http://::1:2379", "URL address does not have the form \"host:port\": http://::1:2379"),
            ("http://127.0.0.1:1/foo", "URL must not contain a path: http://127.0.0.1:1/foo"),
            ("http://127.0.0.1:1/", "URL must not contain a path: http://127.0.0.1:1/"),
            ("127.0.0.1:1", "parse \"127.0.0.1:1\": first path segment in URL cannot contain colon"),
            ("http://127.0.0.1:x", "parse \"http://127.0.0.1:x\": invalid port \":x\" after host"),
            ("http://a b:1", "parse \"http://a b:1\": invalid character \" \" in host name"),
            ("%zz", "parse \"%zz\": invalid URL escape \"%zz\""),
            (":1", "parse \":1\": missing protocol scheme"),
            ("http://[::1:2379", "parse \"http://[::1:2379\": missing ']' in host"),
        ];
        for (text, expected) in table {
            assert_eq!(parse(text).unwrap_err().0, expected, "{text:?}");
        }
    }

    #[test]
    fn accepted_forms() {
        let url = parse("HTTP://[::1]:2379").unwrap();
        assert_eq!((url.as_str(), url.host_port()), ("http://[::1]:2379", Some(("::1", "2379"))));
        assert_eq!(parse("unix:///run/x.sock").unwrap().socket_path(), "/run/x.sock");
        assert!(is_secure("unixs:///run/x.sock") && !is_secure("unix:///run/x.sock"));
        assert_eq!(parse("unix:/run/x.sock").unwrap().socket_path(), "/run/x.sock");
        assert!(parse("unix://localhost:m1").unwrap_err().0.contains("invalid port"));
        assert_eq!(parse("unix://localhost:2379").unwrap().socket_path(), "localhost:2379");
    }

    #[test]
    fn spellings_of_one_address_are_the_same() {
        for (left, right, expected) in [
            ("http://[::1]:2380", "http://[0:0:0:0:0:0:0:1]:2380", true),
            ("http://[fd00::e5f]:2380", "HTTP://[FD00::0E5F]:02380", true),
            ("http://[::ffff:10.0.0.1]:1", "http://10.0.0.1:1", true),
            ("http://Host:1", "http://host:1", true),
            ("http://[fe80::01%25eth0]:1", "http://[fe80::1%25eth0]:1", true),
            ("http://[fe80::1%25eth0]:1", "http://[fe80::1%25eth1]:1", false),
            ("http://[::1]:2380", "http://[::2]:2380", false),
            ("http://[::1]:2380", "https://[::1]:2380", false),
            ("unix://A:1", "unix://a:1", false),
        ] {
            assert_eq!(are_same(left, right), expected, "{left} {right}");
        }
    }

    #[test]
    fn lists_are_sorted_and_without_doubles() {
        let urls = parse_list("http://b:1, http://a:1,http://b:1").unwrap();
        let texts: Vec<&str> = urls.iter().map(Url::as_str).collect();
        assert_eq!(texts, ["http://a:1", "http://b:1"]);
        assert!(parse_list("http://a:1,").is_err());
    }
}
