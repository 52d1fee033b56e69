//! The configuration file (`--config-file`): YAML whose keys are flag names, some of them in nested maps. As in
//! etcd, flags and environment variables have no effect alongside it, except for those listed in `options`.

use std::collections::BTreeMap;

use super::flags::{self, Flag, FlagKind, FlagSupport, HelpGroup};
use super::yaml::{self, NO, YES, Yaml, YamlMap};

/// A flag, and its value in command-line syntax.
pub(crate) type FileSetting = (&'static Flag, String);

/// The contents of a configuration file.
#[derive(Debug, Default)]
pub(crate) struct ConfigFile {
    /// The settings. Each flag occurs once. Most empty strings are omitted, like empty environment variables.
    pub settings: Vec<FileSetting>,
    /// The items of the settings that are written as lists. An item may contain commas.
    pub lists: BTreeMap<&'static str, Vec<String>>,
    /// Warnings about parts of the file that have no effect.
    pub warnings: Vec<String>,
    /// Ignored keys that resemble a setting, each with its path and the setting that it probably meant.
    pub misplaced: Vec<(String, FileSetting)>,
}

/// The nested maps that etcd reads: each map's dotted path, and its keys with their flags. etcd reads a CRL only
/// by its Go field name, `CRLFile`, but revocation must not depend on the operator knowing that.
const NESTED: &[(&str, &[(&str, &str)])] = &[
    (
        "client-transport-security",
        &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("auto-tls", "auto-tls"),
            ("allowed-cn", "client-cert-allowed-cn"),
            ("allowed-hostname", "client-cert-allowed-hostname"),
            ("crl-file", "client-crl-file"),
            ("client-crl-file", "client-crl-file"),
        ],
    ),
    (
        "peer-transport-security",
        &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("auto-tls", "peer-auto-tls"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
            ("crl-file", "peer-crl-file"),
            ("client-crl-file", "peer-crl-file"),
            ("peer-crl-file", "peer-crl-file"),
        ],
    ),
    ("clienttlsinfo", &[("crlfile", "client-crl-file")]),
    ("peertlsinfo", &[("crlfile", "peer-crl-file")]),
    ("socket-options", &[("reuse-port", "socket-reuse-port"), ("reuse-address", "socket-reuse-address")]),
    ("discovery-config", &[("token", "discovery-token")]),
    (
        "discovery-config.client",
        &[
            ("endpoints", "discovery-endpoints"),
            ("request-timeout", "discovery-request-timeout"),
            ("dial-timeout", "discovery-dial-timeout"),
            ("keepalive-time", "discovery-keepalive-time"),
            ("keepalive-timeout", "discovery-keepalive-timeout"),
        ],
    ),
    (
        "discovery-config.client.secure",
        &[
            ("cert", "discovery-cert"),
            ("key", "discovery-key"),
            ("cacert", "discovery-cacert"),
            ("insecure-transport", "discovery-insecure-transport"),
            ("insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
        ],
    ),
    ("discovery-config.client.auth", &[("username", "discovery-user"), ("password", "discovery-password")]),
];

/// Security flags that are valid at the top level of the file. The others belong in nested maps.
const TOP_LEVEL_SECURITY: &[&str] = &[
    "cipher-suites",
    "client-crl-file",
    "cors",
    "host-whitelist",
    "peer-crl-file",
    "self-signed-cert-validity",
    "tls-max-version",
    "tls-min-version",
];

/// The flag for a top-level key. etcd ignores unknown top-level keys.
fn top_level_flag(name: &str) -> Option<&'static Flag> {
    let flag = flags::find(name)?;
    let is_known = match flag.group {
        HelpGroup::Security => TOP_LEVEL_SECURITY.contains(&name),
        HelpGroup::Deprecated => matches!(flag.class, FlagSupport::Alias(_)) || name == "v2-deprecation",
        _ if name.starts_with("discovery-") => name.starts_with("discovery-srv"),
        // Socket options belong in a nested map.
        _ if name.starts_with("socket-reuse-") => false,
        _ => !["check", "config-file", "version", "write-out", "raft-read-timeout", "raft-write-timeout"]
            .contains(&name),
    };
    is_known.then_some(flag)
}

/// Fields of etcd's configuration that a file can set by their Go names, each with the key to use instead. etcd
/// honours some of their contents, so ignoring them could admit unauthorized clients.
const GO_NAMES: [(&str, &str); 3] = [
    ("clienttlsinfo", "client-transport-security"),
    ("peertlsinfo", "peer-transport-security"),
    ("hostwhitelist", "host-whitelist"),
];

/// Describes where this flag belongs in a file.
pub(crate) fn key_of(flag: &Flag) -> String {
    let nested = NESTED.iter().find_map(|(place, names)| {
        names.iter().find(|(_, known)| *known == flag.name).map(|(name, _)| format!("{name} under {place}"))
    });
    nested.unwrap_or_else(|| format!("{} at the top level", flag.name))
}

/// Reads the bytes of a configuration file.
///
/// # Errors
/// Returns a message for the operator, with etcd's wording where possible.
pub(crate) fn read(bytes: &[u8]) -> Result<ConfigFile, String> {
    let document =
        yaml::parse(bytes).map_err(|error| format!("error converting YAML to JSON: yaml: {error}"))?;
    let mut contents = ConfigFile::default();
    let mut unknown = Vec::new();
    match document.root {
        Yaml::Null => {}
        Yaml::Map(map) => read_section("", &map, &mut contents, &mut unknown)?,
        other => {
            let found = describe_for_type_error(&other, "struct");
            return Err(format!(
                "{UNMARSHAL} {found} into Go value of type embed.configYAML (expected lines of the form NAME: VALUE)"
            ));
        }
    }
    if !unknown.is_empty() {
        let names = unknown.join(", ");
        contents.warnings.push(format!("ignoring unknown settings in the configuration file: {names}"));
    }
    if document.is_followed {
        contents.warnings.push("only the first document of the configuration file is read".to_owned());
    }
    contents.settings.retain(|(flag, text)| match flag.name {
        // A new cluster's IDs depend on it, so etchd must keep an empty value, as etcd does.
        "initial-cluster-token" => true,
        // As in etcd, zero years means the default, but only in a file.
        "self-signed-cert-validity" => !["", "0"].contains(&text.as_str()),
        _ => !text.is_empty(),
    });
    Ok(contents)
}

/// True if this dotted path names one of the nested maps that etcd reads.
fn is_nested(place: &str) -> bool {
    NESTED.iter().any(|(known, _)| *known == place)
}

/// Folds a name for comparison as Go does, which is case-insensitive by Unicode rules.
fn fold_case(name: &str) -> String {
    let folded = name.chars().map(|letter| match letter {
        'ſ' => 's',
        '\u{212a}' => 'k',
        other => other.to_ascii_lowercase(),
    });
    folded.collect()
}

/// The flag for the key `name` in the map at path `place`.
fn flag_at(place: &str, name: &str) -> Option<&'static Flag> {
    if place.is_empty() {
        return top_level_flag(name);
    }
    let mut known = NESTED.iter().filter(|(known, _)| *known == place).flat_map(|(_, inner)| *inner);
    let (_, flag) = known.find(|(known, _)| *known == name)?;
    Some(flags::find(flag).unwrap_or_else(|| unreachable!("--{flag} is in the table")))
}

/// The flags that the operator may have meant by the unknown key `name` in the map at path `place`, allowing for the
/// wrong map and for one typo.
fn meant_flags(place: &str, name: &str) -> Vec<&'static Flag> {
    let name = name.replace('_', "-");
    let is_near = |known: &str| strsim::osa_distance(known, &name) <= 1;
    let nested_in = |is_wanted: &dyn Fn(&str) -> bool| {
        let names = NESTED.iter().filter(|(known, _)| is_wanted(known)).flat_map(|(_, names)| *names);
        names.filter(|(known, _)| is_near(known)).filter_map(|(_, flag)| flags::find(flag)).collect()
    };
    let by_preference: [Vec<_>; 3] = [
        nested_in(&|known| known == place),
        flags::FLAGS.iter().filter(|flag| is_near(flag.name)).collect(),
        nested_in(&|_| true),
    ];
    by_preference.into_iter().find(|flags| !flags.is_empty()).unwrap_or_default()
}

/// Reads one map of the file. `place` is its path, and is empty for the top level. Adds its settings and misplaced
/// keys to `contents`, and the paths of unknown keys to `unknown`. Keys that start with `x-` are skipped. Fails on
/// a wrong type, an unsupported Go field name, or two different CRL files for one flag.
fn read_section(
    place: &str,
    map: &YamlMap,
    contents: &mut ConfigFile,
    unknown: &mut Vec<String>,
) -> Result<(), String> {
    // The keys are sorted. As in Go, the last one wins if several map to the same field.
    for (written, value) in map {
        let name = fold_case(written);
        let deeper = if place.is_empty() { name.clone() } else { format!("{place}.{name}") };
        let path = || if place.is_empty() { written.to_owned() } else { format!("{place}.{written}") };
        if is_nested(&deeper) {
            match value {
                Yaml::Null => {}
                Yaml::Map(map) => read_section(&deeper, map, contents, unknown)?,
                other => {
                    return Err(type_mismatch_error(
                        other,
                        &deeper,
                        "embed.securityConfig",
                        "a map of names and values",
                    ));
                }
            }
        } else if let Some(flag) = flag_at(place, &name) {
            if let Some(text) = to_flag_text(&name, flag, value)? {
                let earlier = contents.settings.iter().position(|(other, _)| other.name == flag.name);
                if let Some((_, earlier)) = earlier.map(|index| contents.settings.remove(index))
                    && flag.name.ends_with("crl-file")
                    && !earlier.is_empty()
                    && earlier != text
                {
                    return Err(format!(
                        "the configuration file sets {} to both {earlier:?} and {text:?}: keep one key, and put \
                         all CRLs into its file",
                        flag.name
                    ));
                }
                contents.settings.push((flag, text));
                match value {
                    Yaml::Array(items) => contents.lists.insert(flag.name, words_of(&name, flag, items)?),
                    _ => contents.lists.remove(flag.name),
                };
            }
        } else if let Some((_, key)) = GO_NAMES.iter().find(|(known, _)| [place, &deeper].contains(known)) {
            return Err(format!(
                "etchd does not support {} in a configuration file: use {key} instead",
                path()
            ));
        } else if !written.starts_with("x-") {
            for flag in meant_flags(place, &name) {
                let text = to_flag_text(&name, flag, value).ok().flatten();
                contents.misplaced.extend(text.map(|text| (path(), (flag, text))));
            }
            let is_near = |known: &str| strsim::osa_distance(known, &deeper.replace('_', "-")) <= 1;
            if let (Yaml::Map(map), Some((meant, _))) =
                (value, NESTED.iter().find(|(known, _)| is_near(known)))
            {
                let mut inner = ConfigFile::default();
                // etcd ignores the map, so a wrong type in it is no error.
                drop(read_section(meant, map, &mut inner, &mut Vec::new()));
                contents.misplaced.extend(inner.settings.into_iter().map(|setting| (path(), setting)));
            }
            unknown.push(path());
        }
    }
    Ok(())
}

/// Converts a value to command-line syntax. Returns `None` for a null value.
fn to_flag_text(name: &str, flag: &'static Flag, value: &Yaml) -> Result<Option<String>, String> {
    let text = match (flag.kind, value) {
        (_, Yaml::Null) => return Ok(None),
        (FlagKind::Bool, Yaml::String(word)) if YES.contains(&word.as_str()) => "true".to_owned(),
        (FlagKind::Bool, Yaml::String(word)) if NO.contains(&word.as_str()) => "false".to_owned(),
        (FlagKind::Bool, Yaml::Boolean(value)) => value.to_string(),
        // In a file, durations are numbers of nanoseconds.
        (FlagKind::Duration, Yaml::Number { json: number, .. }) if number.parse::<i64>().is_ok() => {
            format!("{number}ns")
        }
        (FlagKind::Int | FlagKind::SignedSize, Yaml::Number { json: number, .. })
            if number.parse::<i64>().is_ok() =>
        {
            number.clone()
        }
        (FlagKind::Uint | FlagKind::Size, Yaml::Number { json: number, .. })
            if number.parse::<u64>().is_ok() =>
        {
            number.clone()
        }
        (FlagKind::Uint32, Yaml::Number { json: number, .. }) if number.parse::<u32>().is_ok() => {
            number.clone()
        }
        (FlagKind::Size | FlagKind::SignedSize, Yaml::String(size)) if !size.is_empty() => size.clone(),
        (
            FlagKind::Bool
            | FlagKind::Duration
            | FlagKind::Int
            | FlagKind::Uint
            | FlagKind::Uint32
            | FlagKind::Size
            | FlagKind::SignedSize,
            _,
        ) => {
            return Err(type_mismatch_error(value, name, go_type_of(flag), &expected_syntax(flag.kind)));
        }
        (_, Yaml::String(text)) => text.clone(),
        (_, Yaml::Array(items)) => words_of(name, flag, items)?.join(","),
        (_, Yaml::Number { json: number, .. }) if name == "auto-compaction-retention" => number.clone(),
        // A name or token may be all digits. Keep its spelling, since `007` and `7` are different tokens.
        (_, Yaml::Number { written, .. }) => written.clone(),
        (_, _) => return Err(type_mismatch_error(value, name, "string", &expected_syntax(flag.kind))),
    };
    Ok(Some(text))
}

/// The items of a list, as they are written.
fn words_of(name: &str, flag: &Flag, items: &[Yaml]) -> Result<Vec<String>, String> {
    let word = |item: &Yaml| match item {
        Yaml::String(word) | Yaml::Number { written: word, .. } => Ok(word.clone()),
        other => Err(type_mismatch_error(other, name, "string", &expected_syntax(flag.kind))),
    };
    items.iter().map(word).collect()
}

/// The Go type of etcd's field for a flag.
fn go_type_of(flag: &Flag) -> &'static str {
    match flag.kind {
        FlagKind::Bool => "bool",
        FlagKind::Duration => "time.Duration",
        FlagKind::SignedSize => "int64",
        FlagKind::Int => "int",
        FlagKind::Uint if ["snapshot-count", "snapshot-catchup-entries"].contains(&flag.name) => "uint64",
        FlagKind::Uint | FlagKind::Size => "uint",
        FlagKind::Uint32 => "uint32",
        _ => "string",
    }
}

const UNMARSHAL: &str = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal";

/// Describes the syntax that a file must use for this kind of value.
fn expected_syntax(kind: FlagKind) -> String {
    match kind {
        FlagKind::Duration => "a number of nanoseconds, such as 5000000000 for 5s".to_owned(),
        FlagKind::Bool | FlagKind::Int | FlagKind::Uint | FlagKind::Uint32 => {
            format!("{}, not in quotes", kind.expected())
        }
        FlagKind::Text | FlagKind::Path => format!("{} in quotes", kind.expected()),
        _ => kind.expected(),
    }
}

/// Go's error message for a `value` that is not of the Go type `wanted`, followed by the `expected` syntax.
fn type_mismatch_error(value: &Yaml, name: &str, wanted: &str, expected: &str) -> String {
    let found = describe_for_type_error(value, wanted);
    format!(
        "{UNMARSHAL} {found} into Go struct field configYAML.Config.{name} of type {wanted} (expected {expected})"
    )
}

/// Describes `value` as Go's type errors do. A number is shown only if the Go type `wanted` is numeric too.
fn describe_for_type_error(value: &Yaml, wanted: &str) -> String {
    match value {
        Yaml::Boolean(_) => "bool".to_owned(),
        Yaml::Number { json: number, .. } if !["string", "bool", "struct"].contains(&wanted) => {
            format!("number {number}")
        }
        Yaml::Number { .. } => "number".to_owned(),
        Yaml::Array(_) => "array".to_owned(),
        Yaml::Map(_) => "object".to_owned(),
        Yaml::Null | Yaml::String(_) => "string".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<ConfigFile, String> {
        super::read(text.as_bytes())
    }

    fn settings(text: &str) -> Vec<(&'static str, String)> {
        let contents = read(text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
        contents.settings.into_iter().map(|(flag, text)| (flag.name, text)).collect()
    }

    #[test]
    fn values_of_all_kinds() {
        let text = "
            name: 'm1'
            heartbeat-interval: 200
            quota-backend-bytes: -1
            grpc-keepalive-interval: 5000000000
            pre-vote: yes
            strict-reconfig-check: false
            listen-client-urls: http://a:1,http://b:2
            log-outputs: [stderr, /var/log/x]
            auto-compaction-retention: 8
            data-dir:
            wal-dir: ''
            peer-transport-security: { cert-file: c, allowed-cn: [a, b], key-file: }
            client-transport-security: { client-cert-auth: true, allowed-cn: [c], unknown: 5 }
        ";
        let expected = [
            ("auto-compaction-retention", "8"),
            ("client-cert-allowed-cn", "c"),
            ("client-cert-auth", "true"),
            ("grpc-keepalive-interval", "5000000000ns"),
            ("heartbeat-interval", "200"),
            ("listen-client-urls", "http://a:1,http://b:2"),
            ("log-outputs", "stderr,/var/log/x"),
            ("name", "m1"),
            ("peer-cert-allowed-cn", "a,b"),
            ("peer-cert-file", "c"),
            ("pre-vote", "true"),
            ("quota-backend-bytes", "-1"),
            ("strict-reconfig-check", "false"),
        ];
        assert_eq!(settings(text), expected.map(|(name, text)| (name, text.to_owned())));
    }

    /// A real etcd 3.7.4 reads the endpoints only from the map `client`.
    #[test]
    fn a_discovery_service() {
        let text = "discovery-config:\n  token: t\n  endpoints: [no]\n  client:\n    endpoints: ['a:1', 'b:2']\n    \
                    dial-timeout: 7\n    secure: { cert: c, insecure-transport: false }\n    auth: { username: u }";
        let expected = [
            ("discovery-user", "u"),
            ("discovery-dial-timeout", "7ns"),
            ("discovery-endpoints", "a:1,b:2"),
            ("discovery-cert", "c"),
            ("discovery-insecure-transport", "false"),
            ("discovery-token", "t"),
        ];
        assert_eq!(settings(text), expected.map(|(name, text)| (name, text.to_owned())));
    }

    #[test]
    fn what_etcd_passes_over() {
        assert_eq!(settings(""), []);
        assert_eq!(settings("# nothing"), []);
        assert_eq!(settings("socket-reuse-port: true\nsocket-options:"), []);
        let text = "cert-file: x\ndiscovery-fallback: proxy\nproxy: 'on'\nfoo: 1\nversion: true\n5: 6\ndiscovery-token: x";
        assert_eq!(settings(text), []);
        let names = ": 5, cert-file, discovery-fallback, discovery-token, foo, proxy, version";
        let warnings = read(&format!("{text}\nx-common: 1\nproxy: off\n---\nname: a")).unwrap().warnings;
        assert!(warnings[0].ends_with(names), "{warnings:?}");
        assert_eq!(warnings[1], "only the first document of the configuration file is read");
        let misspelled = read("client-transport-security: {client-cert-auht: true}").unwrap().warnings;
        assert!(misspelled[0].ends_with(": client-transport-security.client-cert-auht"));
    }

    #[test]
    fn digits_are_a_text_as_they_are_written_and_sizes_may_have_units() {
        for written in ["5", "007", "0x10", "12e3", "1.50", "123456789012345678901234567890"] {
            let text = format!(
                "initial-cluster-token: {written}\npeer-transport-security: {{allowed-cn: [{written}]}}"
            );
            let expected =
                ["initial-cluster-token", "peer-cert-allowed-cn"].map(|name| (name, written.to_owned()));
            assert_eq!(settings(&text), expected);
        }
        assert_eq!(settings("quota-backend-bytes: 8GiB"), [("quota-backend-bytes", "8GiB".to_owned())]);
    }

    #[test]
    fn an_empty_token_is_one() {
        let token = |text: &str| vec![("initial-cluster-token", text.to_owned())];
        assert_eq!(settings("initial-cluster-token: ''\nmetrics: ''"), token(""));
        assert_eq!(settings("initial-cluster-token: a"), token("a"));
        assert_eq!(settings("initial-cluster-token:"), []);
    }

    /// Whether clients need a certificate must not depend on how the file spells the setting.
    #[test]
    fn no_way_of_writing_lets_clients_in() {
        let merged = "x-tls: &tls {client-cert-auth: true, trusted-ca-file: ca}\n";
        for text in [
            "client-transport-security: *tls",
            "client-transport-security: {<<: *tls}",
            "client-transport-security: {client-cert-auth: false, <<: [{}, *tls]}",
            "x-all: &all {client-transport-security: *tls}\n<<: *all",
            "Client-Transport-Security: {Client-Cert-Auth: true, Trusted-CA-File: ca}",
            "client-tranſport-security: {CLIENT-CERT-AUTH: y, trusted-ca-file: ca}",
            "client-transport-security: {client-cert-auth: false, client-cert-auth: on, trusted-ca-file: ca}",
        ] {
            let mut found = settings(&format!("{merged}{text}"));
            found.sort();
            let expected = [("client-cert-auth", "true"), ("trusted-ca-file", "ca")];
            assert_eq!(found, expected.map(|(name, text)| (name, text.to_owned())), "{text}");
        }
        for rejected in ["ClientTLSInfo: {CRLFile: x, AllowedCN: y}", "HostWhitelist: {a: {}}"] {
            assert!(
                read(rejected).is_err_and(|error| error.contains("etchd does not support")),
                "{rejected}"
            );
        }
    }

    /// A real etcd 3.7.4 uses the same value.
    #[test]
    fn a_name_in_several_spellings() {
        for (text, expected) in
            [("NAME: upper", "upper"), ("name: lower\nNAME: upper", "lower"), ("NAME: a\nname:", "a")]
        {
            assert_eq!(settings(text), [("name", expected.to_owned())], "{text}");
        }
        assert_eq!(settings("NAME: a\nname: ''"), []);
    }

    /// These messages come from a real etcd 3.7.3.
    #[test]
    fn wrong_types() {
        let json = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal";
        let field = "into Go struct field configYAML.Config.";
        let table = [
            ("name: true", format!("{json} bool {field}name of type string")),
            ("pre-vote: 'maybe'", format!("{json} string {field}pre-vote of type bool")),
            ("max-txn-ops: '5'", format!("{json} string {field}max-txn-ops of type uint")),
            ("snapshot-count: '5'", format!("{json} string {field}snapshot-count of type uint64")),
            ("max-learners: x", format!("{json} string {field}max-learners of type int")),
            ("max-txn-ops: -5", format!("{json} number -5 {field}max-txn-ops of type uint")),
            (
                "grpc-keepalive-interval: 5s",
                format!("{json} string {field}grpc-keepalive-interval of type time.Duration"),
            ),
        ];
        for (text, expected) in table {
            let error = read(text).expect_err(text);
            assert!(error.starts_with(&format!("{expected} (expected ")), "{text}: {error}");
        }
        assert!(
            read("foo: [1, 2").is_err_and(|error| error.starts_with("error converting YAML to JSON: yaml: "))
        );
    }
}
