//! Decides whether an HTTP request is served, before it is routed. etcd has the same rules: its access controller
//! checks hosts and origins, and Go's `ServeMux` redirects to clean paths.

use std::collections::BTreeSet;

use crate::gateway::socket::OriginTrust;
use etchd_protocol::session::HttpRequest;

/// What a listener serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerRole {
    /// gRPC and all other requests.
    #[default]
    Clients,
    /// Only gRPC (`--listen-client-urls` when `--listen-client-http-urls` is set).
    Grpc,
    /// Everything but gRPC (`--listen-client-http-urls`).
    Http,
    /// Only metrics and health (`--listen-metrics-urls`).
    Metrics,
}

/// The rules that the operator has set for HTTP requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpAccessPolicy {
    /// The origins from which browsers may send requests (`--cors`).
    pub origins: Allowlist,
    /// The hosts that plaintext requests may name (`--host-whitelist`). A page that uses DNS rebinding to reach
    /// this server names a different host.
    pub hosts: Allowlist,
}

/// An allowlist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowlist {
    /// Every value is allowed.
    #[default]
    All,
    /// Only these are.
    These(BTreeSet<String>),
}

impl Allowlist {
    fn has(&self, text: &str) -> bool {
        match self {
            Allowlist::All => true,
            Allowlist::These(texts) => texts.contains(text),
        }
    }
}

/// Why a request gets a response without being routed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotServed {
    /// It names this host, which is not allowed.
    Host(String),
    /// It is a CORS preflight request.
    Preflight,
    /// Its path is not canonical, and the client is redirected to this location.
    Moved(String),
}

/// The value of `Access-Control-Allow-Origin`. With `None`, browsers hide the response from the page.
pub type AllowedOrigin = Option<String>;

impl HttpAccessPolicy {
    /// Applies the host, CORS and path rules to a request. Returns the value of `Access-Control-Allow-Origin`, and
    /// whether the request may be routed. With `has_gateway`, `/v3` redirects to `/v3/`.
    pub fn check(
        &self,
        request: &HttpRequest,
        serves: ListenerRole,
        is_encrypted: bool,
        has_gateway: bool,
    ) -> (AllowedOrigin, Result<(), NotServed>) {
        let moved = check_canonical_path(request, has_gateway && serves != ListenerRole::Metrics)
            .map_err(NotServed::Moved);
        if serves == ListenerRole::Metrics {
            return (None, moved);
        }
        let text = |name| String::from_utf8_lossy(request.field(name).unwrap_or_default()).into_owned();
        let host = text("host");
        let host = host_name(&host);
        if !is_encrypted && !self.hosts.has(host) {
            return (None, Err(NotServed::Host(host.to_owned())));
        }
        let origin = match &self.origins {
            Allowlist::All => Some("*".to_owned()),
            Allowlist::These(_) => Some(text("origin")).filter(|origin| self.is_listed_origin(origin)),
        };
        (origin, if request.method == "OPTIONS" { Err(NotServed::Preflight) } else { moved })
    }

    /// How far to trust the web page in a request's `Origin` header. A request without the header is trusted.
    pub fn origin_trust(&self, request: &HttpRequest) -> OriginTrust {
        let Some(origin) = request.field("origin").map(String::from_utf8_lossy) else {
            return OriginTrust::Trusted;
        };
        // A proxy may serve a page and this server at one address.
        let host = request.field("host").unwrap_or_default();
        let is_own =
            origin.split_once("://").is_some_and(|(_, rest)| rest.as_bytes().eq_ignore_ascii_case(host));
        match self.origins {
            _ if is_own || self.is_listed_origin(&origin) => OriginTrust::Trusted,
            Allowlist::All => OriginTrust::Anonymous,
            Allowlist::These(_) => OriginTrust::Foreign,
        }
    }

    /// True if `--cors` lists this origin. Each list entry needs a port, but browsers omit the default port, and
    /// lowercase the host.
    fn is_listed_origin(&self, origin: &str) -> bool {
        let Allowlist::These(listed) = &self.origins else { return false };
        listed
            .iter()
            .any(|listed| without_default_port(listed).eq_ignore_ascii_case(without_default_port(origin)))
    }
}

fn without_default_port(origin: &str) -> &str {
    let port = if origin.starts_with("https://") { ":443" } else { ":80" };
    origin.strip_suffix(port).unwrap_or(origin)
}

/// The host without its port.
fn host_name(host: &str) -> &str {
    let Some((name, _)) = host.rsplit_once(':') else { return host };
    match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) if !address.contains(['[', ']']) => address,
        None if !name.contains([':', '[', ']']) => name,
        // Go can't split such a value, and leaves it unchanged.
        Some(_) | None => host,
    }
}

/// Returns the redirect location as the error, if the path is not canonical.
fn check_canonical_path(request: &HttpRequest, has_gateway: bool) -> Result<(), String> {
    let path = request.origin_path();
    if request.method == "CONNECT" || !path.starts_with('/') {
        return Ok(());
    }
    let mut clean = clean_path(path);
    if has_gateway && clean == "/v3" {
        clean.push('/');
    }
    if clean == path {
        return Ok(());
    }
    let mut location = String::with_capacity(clean.len());
    for byte in clean.bytes() {
        if byte.is_ascii_graphic() {
            location.push(char::from(byte));
        } else {
            location.push_str(&format!("%{byte:02X}"));
        }
    }
    if !request.query.is_empty() {
        location.push('?');
        location.extend(request.query.chars().filter(char::is_ascii_graphic));
    }
    Err(location)
}

/// Removes empty elements, `.` and `..` from a path that begins with a slash. A slash at its end remains.
fn clean_path(path: &str) -> String {
    let mut elements: Vec<&str> = Vec::new();
    for element in path.split('/') {
        match element {
            "" | "." => {}
            ".." => drop(elements.pop()),
            element => elements.push(element),
        }
    }
    let mut clean = format!("/{}", elements.join("/"));
    if path.ends_with('/') && clean != "/" {
        clean.push('/');
    }
    clean
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_protocol::session::HttpVersion;

    fn request(method: &str, target: &str, fields: &[(&str, &str)]) -> HttpRequest {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let fields = fields.iter().map(|(name, value)| ((*name).to_owned(), value.to_string().into()));
        HttpRequest {
            method: method.to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
            fields: fields.collect(),
            body: Default::default(),
            version: HttpVersion::Http11,
        }
    }

    fn send_request(
        access: &HttpAccessPolicy,
        method: &str,
        target: &str,
        fields: &[(&str, &str)],
    ) -> (AllowedOrigin, String) {
        query_by(access, false, method, target, fields)
    }

    fn query_by(
        access: &HttpAccessPolicy,
        is_encrypted: bool,
        method: &str,
        target: &str,
        fields: &[(&str, &str)],
    ) -> (AllowedOrigin, String) {
        let (origin, result) =
            access.check(&request(method, target, fields), ListenerRole::Clients, is_encrypted, true);
        (origin, result.map_or_else(|not| format!("{not:?}"), |()| "served".to_owned()))
    }

    /// etcd 3.7.4 redirects to the same locations.
    #[test]
    fn unclean_paths_lead_to_clean_ones() {
        for (target, location) in [
            ("//v3/kv/range?x=1", "/v3/kv/range?x=1"),
            ("/a/../b", "/b"),
            ("/../..//", "/"),
            ("/v3/./kv//", "/v3/kv/"),
            ("/v3", "/v3/"),
            ("//evil.example/..", "/"),
            ("http://127.0.0.1:2379//health", "/health"),
            ("/\u{e9}//x", "/%C3%A9/x"),
        ] {
            let said = send_request(&HttpAccessPolicy::default(), "GET", target, &[]).1;
            assert_eq!(said, format!("Moved({location:?})"), "{target}");
        }
        for target in ["/", "/v3/kv/range", "/v3/", "/health?a=//", "/a..b/...", "*", "/%2e%2e/x"] {
            assert_eq!(
                send_request(&HttpAccessPolicy::default(), "GET", target, &[]).1,
                "served",
                "{target}"
            );
        }
    }

    #[test]
    fn origins_match_as_browsers_send_them() {
        let listed = ["https://A.example:443", "http://b.example:80", "https://c.example:80"];
        let access = HttpAccessPolicy {
            origins: Allowlist::These(listed.map(str::to_owned).into()),
            ..HttpAccessPolicy::default()
        };
        let page = |access: &HttpAccessPolicy, origin| {
            access.origin_trust(&request("GET", "/", &[("host", "h:1"), ("origin", origin)]))
        };
        for origin in
            ["https://a.example", "https://a.example:443", "http://b.example", "https://c.example:80"]
        {
            assert_eq!(send_request(&access, "GET", "/", &[("origin", origin)]).0.as_deref(), Some(origin));
            assert_eq!(
                (page(&access, origin), page(&HttpAccessPolicy::default(), origin)),
                (OriginTrust::Trusted, OriginTrust::Anonymous)
            );
        }
        for origin in
            ["http://a.example", "https://a.example:8443", "https://c.example", "http://h:2", "null", ""]
        {
            assert_eq!(send_request(&access, "GET", "/", &[("origin", origin)]).0, None);
            assert_eq!(page(&access, origin), OriginTrust::Foreign, "{origin}");
        }
        assert_eq!(
            (page(&access, "https://h:1"), access.origin_trust(&request("GET", "/", &[]))),
            (OriginTrust::Trusted, OriginTrust::Trusted)
        );
    }

    #[test]
    fn hosts_and_origins_as_etcd_checks_them() {
        let these = |texts: &[&str]| Allowlist::These(texts.iter().map(|text| (*text).to_owned()).collect());
        let access = HttpAccessPolicy {
            origins: these(&["http://a.example:80"]),
            hosts: these(&["ok.example", "::1", "127.0.0.1"]),
        };
        for host in ["ok.example", "ok.example:99", "[::1]:2379", "127.0.0.1:1"] {
            assert_eq!(
                send_request(&access, "GET", "/", &[("host", host)]),
                (None, "served".to_owned()),
                "{host}"
            );
        }
        for (host, name) in [
            ("evil:1", "evil"),
            ("", ""),
            ("[::1]", "[::1]"),
            ("a:b:c", "a:b:c"),
            ("OK.example", "OK.example"),
        ] {
            let fields = [("host", host), ("origin", "http://a.example:80")];
            assert_eq!(
                send_request(&access, "OPTIONS", "//", &fields),
                (None, format!("Host({name:?})")),
                "{host}"
            );
            assert_eq!(query_by(&access, true, "GET", "/", &fields).1, "served", "by TLS");
        }
        let origin =
            |origin| send_request(&access, "OPTIONS", "//", &[("host", "ok.example"), ("origin", origin)]);
        assert_eq!(
            origin("http://a.example:80"),
            (Some("http://a.example:80".to_owned()), "Preflight".to_owned())
        );
        assert_eq!(origin("https://a.example"), (None, "Preflight".to_owned()));
        assert_eq!(send_request(&HttpAccessPolicy::default(), "GET", "/", &[]).0.as_deref(), Some("*"));
        // An empty --host-whitelist rejects every host.
        let nobody = HttpAccessPolicy { hosts: these(&[""]), ..HttpAccessPolicy::default() };
        assert_eq!(send_request(&nobody, "GET", "/", &[("host", "a")]).1, "Host(\"a\")");
    }
}
