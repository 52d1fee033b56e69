//! The exporter's settings, from the flags and from the `OTEL_*` environment variables that etcd's exporter reads.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::traces::TraceConfig;
use etchd_platform::grpc_client::ClientOptions;
use etchd_platform::tls::ClientSettings;
use etchd_protocol::wire::client::{binary_value, decode_status_text};
use etchd_protocol::wire::otlp::TraceResource;
use etchd_stdx::percent;

/// The export timeout, unless `OTEL_EXPORTER_OTLP_TIMEOUT` is set.
const RESPONSE_SECONDS: u64 = 10;
/// A collector's message is truncated to this length in the log.
const REASON_CHARACTERS_MAX: usize = 512;

/// The exporter's settings. They contain secrets, so they do not implement `Debug`.
pub(super) struct ExporterSettings {
    /// The collector's address as given in the flag.
    pub(super) address: String,
    /// That address as a URL.
    pub(super) url: String,
    pub(super) access: ClientOptions,
    /// The metadata of each call. Its values are secret.
    pub(super) headers: BTreeMap<String, String>,
    pub(super) resource: TraceResource,
}

impl ExporterSettings {
    /// Builds the settings, reading the environment through `variable`. Also returns the names of invalid variables
    /// and entries. As in etcd, these are ignored and do not prevent startup.
    pub(super) fn new(
        config: &TraceConfig,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> (ExporterSettings, Vec<String>) {
        let mut ignored = Vec::new();
        let set = |name: String| {
            let value = variable(&name)?.trim().to_owned();
            (!value.is_empty()).then_some((name, value))
        };
        // The trace-specific variable overrides the one for all signals.
        let of_exporter = |end: &str| {
            set(format!("OTEL_EXPORTER_OTLP_TRACES_{end}"))
                .or_else(|| set(format!("OTEL_EXPORTER_OTLP_{end}")))
        };

        let headers = parse_pairs(of_exporter("HEADERS"), encode_header, &mut ignored);
        let attribute = |key: &str, value: &str| Some((key.to_owned(), decode_status_text(value.as_bytes())));
        let mut attributes = parse_pairs(set("OTEL_RESOURCE_ATTRIBUTES".to_owned()), attribute, &mut ignored);
        attributes.insert("service.name".to_owned(), config.service_name.clone());
        if !config.instance_id.is_empty() {
            attributes.insert("service.instance.id".to_owned(), config.instance_id.clone());
        }

        let mut timeout = Duration::from_secs(RESPONSE_SECONDS);
        if let Some((name, value)) = of_exporter("TIMEOUT") {
            match value.parse::<u32>() {
                // 0 means no timeout. Keep the default, so that a silent collector cannot block the thread
                // forever.
                Ok(0) => {}
                Ok(milliseconds) => timeout = Duration::from_millis(milliseconds.into()),
                Err(_) => ignored.push(name),
            }
        }
        let path = |end: &str| of_exporter(end).map(|(_, path)| PathBuf::from(path));
        let (ca_file, identity) = (path("CERTIFICATE"), path("CLIENT_CERTIFICATE").zip(path("CLIENT_KEY")));
        let is_secure = ca_file.is_some() || identity.is_some() || config.address.starts_with("https://");
        // Without TLS, do not load the system's CAs.
        let security =
            ClientSettings { identity: identity.unwrap_or_default().into(), ca_file, trusts_all: !is_secure };
        let settings = ExporterSettings {
            address: config.address.clone(),
            url: url_of_grpc_target(&config.address, is_secure),
            access: ClientOptions {
                dial_timeout: timeout,
                request_timeout: timeout,
                login: None,
                security,
                is_secure,
            },
            headers,
            resource: TraceResource {
                attributes: attributes.into_iter().collect(),
                version: env!("CARGO_PKG_VERSION"),
            },
        };
        (settings, ignored)
    }

    /// Redacts header values from a collector's message before it is logged. The message may quote a rejected key,
    /// with or without its `Bearer` prefix.
    pub(super) fn without_secrets(&self, message: &str) -> String {
        let mut is_secret = vec![false; message.len()];
        for secret in self.headers.values().flat_map(|value| value.split_whitespace()) {
            message.match_indices(secret).for_each(|(at, _)| is_secret[at..at + secret.len()].fill(true));
        }
        let mut shown = String::new();
        for (at, letter) in message.char_indices().take(REASON_CHARACTERS_MAX) {
            if !is_secret[at] {
                shown.push(letter);
            } else if at == 0 || !is_secret[at - 1] {
                shown += "[hidden]";
            }
        }
        shown
    }
}

/// Parses a list such as `a=1,b=2` from `variable`, a name and value. `read` converts each entry, and the last
/// duplicate key wins. A rejected entry is added to `ignored` only by position, because any part of it may be secret.
fn parse_pairs(
    variable: Option<(String, String)>,
    read: impl Fn(&str, &str) -> Option<(String, String)>,
    ignored: &mut Vec<String>,
) -> BTreeMap<String, String> {
    let (name, list) = variable.unwrap_or_default();
    let mut pairs = BTreeMap::new();
    for (entry, number) in list.split(',').zip(1..).filter(|(entry, _)| !entry.trim().is_empty()) {
        let pair = entry.split_once('=').filter(|(key, _)| !key.trim().is_empty());
        match pair.and_then(|(key, value)| read(key.trim(), value.trim())) {
            Some((key, value)) => drop(pairs.insert(key, value)),
            None => ignored.push(format!("entry {number} of {name}")),
        }
    }
    pairs
}

/// Encodes a header as gRPC metadata, or returns `None` if gRPC or HTTP/2 does not allow it.
fn encode_header(name: &str, value: &str) -> Option<(String, String)> {
    const RESERVED: [&str; 9] = [
        "connection",
        "content-length",
        "content-type",
        "host",
        "keep-alive",
        "proxy-connection",
        "te",
        "transfer-encoding",
        "upgrade",
    ];
    let (name, value) = (name.to_ascii_lowercase(), percent::decode_lenient(value.as_bytes()));
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !is_name || name.starts_with("grpc-") || RESERVED.contains(&&name[..]) {
        return None;
    }
    if name.ends_with("-bin") {
        return Some((name, binary_value(&value)));
    }
    let text = std::str::from_utf8(&value).ok()?.trim();
    text.bytes().all(|byte| (b' '..=b'~').contains(&byte)).then(|| (name, text.to_owned()))
}

/// Converts a gRPC target, such as `host:4317`, `dns:///host:4317` or `unix:///run/collector`, to a URL.
fn url_of_grpc_target(target: &str, is_secure: bool) -> String {
    let secure = if is_secure { "s" } else { "" };
    let address = match target.split_once(':') {
        Some(("unix", path)) => return format!("unix{secure}://{}", path.strip_prefix("//").unwrap_or(path)),
        // A name server between the slashes is ignored in favour of the system's resolver.
        Some(("dns" | "passthrough", rest)) if rest.parse::<u16>().is_err() => {
            rest.rsplit('/').next().unwrap_or(rest)
        }
        Some(("http" | "https", rest)) => rest.strip_prefix("//").unwrap_or(target).trim_end_matches('/'),
        _ => target,
    };
    let host = if address.starts_with(':') { "localhost" } else { "" };
    let port = if address.contains(':') && !address.ends_with(']') { "" } else { ":443" };
    format!("http{secure}://{host}{address}{port}")
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Builds the settings from these environment variables, named without `OTEL_` and `EXPORTER_OTLP_`.
    pub(crate) fn read(variables: &[(&str, &str)]) -> (ExporterSettings, Vec<String>) {
        let config = TraceConfig {
            address: "c:1".into(),
            service_name: "etcd".into(),
            instance_id: String::new(),
            per_million: 0,
        };
        let find = |name: &str| {
            let name = name.trim_start_matches("OTEL_").trim_start_matches("EXPORTER_OTLP_");
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        ExporterSettings::new(&config, &find)
    }

    /// Formats the pairs as `key=value,key=value`.
    fn joined<'a>(pairs: impl Iterator<Item = (&'a String, &'a String)>) -> String {
        pairs.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
    }

    #[test]
    fn headers_are_decoded_and_bad_ones_are_named_without_their_text() {
        let list = " Api-Key = a%2Cb== ,secret,te=x,a b=1,c=x%0D%0Ad:e,,x-bin=%FF";
        let (settings, ignored) = read(&[("HEADERS", "other=1"), ("TRACES_HEADERS", list)]);
        assert_eq!(joined(settings.headers.iter()), "api-key=a,b==,x-bin=/w");
        assert_eq!(
            ignored,
            [2, 3, 4, 5].map(|nth| format!("entry {nth} of OTEL_EXPORTER_OTLP_TRACES_HEADERS"))
        );
    }

    #[test]
    fn a_collector_cannot_bring_a_secret_into_the_log() {
        let (settings, _) = read(&[("HEADERS", "authorization=Bearer%20s3cr3t-key,a=s3cr3t,empty=")]);
        assert_eq!(settings.without_secrets("ä key 's3cr3t-key' is wrong"), "ä key '[hidden]' is wrong");
        let long = "x".repeat(REASON_CHARACTERS_MAX - 2);
        assert_eq!(settings.without_secrets(&format!("{long}s3cr3t and more")), long + "[hidden]");
    }

    #[test]
    fn flags_come_before_attributes() {
        let (settings, _) =
            read(&[("RESOURCE_ATTRIBUTES", "service.name=x,service.instance.id=7,a=1,a=%C3%A4")]);
        let attributes = settings.resource.attributes.iter().map(|(key, value)| (key, value));
        assert_eq!(joined(attributes), "a=ä,service.instance.id=7,service.name=etcd");
    }

    #[test]
    fn certificates_turn_tls_on() {
        let (settings, ignored) = read(&[("CERTIFICATE", "ca"), ("TIMEOUT", "250")]);
        assert_eq!((&settings.url[..], settings.access.security.trusts_all), ("https://c:1", false));
        assert_eq!((settings.access.request_timeout.as_millis(), ignored.len()), (250, 0));
        assert_eq!(read(&[("CLIENT_CERTIFICATE", "a"), ("CLIENT_KEY", "b")]).0.url, "https://c:1");
        assert_eq!(read(&[("TIMEOUT", "1s")]).1, ["OTEL_EXPORTER_OTLP_TIMEOUT"]);
    }

    #[test]
    fn targets_of_grpc_become_urls() {
        for (target, expected) in [
            ("c:1", "http://c:1"),
            ("dns:///c:1", "http://c:1"),
            ("dns://resolver:53/c:1", "http://c:1"),
            ("dns:c:1", "http://c:1"),
            ("dns:1", "http://dns:1"),
            ("passthrough:///[::1]", "http://[::1]:443"),
            ("http://c:1/", "http://c:1"),
            (":1", "http://localhost:1"),
            ("unix:///run/c", "unix:///run/c"),
            ("unix:c", "unix://c"),
        ] {
            assert_eq!(url_of_grpc_target(target, false), expected);
        }
    }
}
