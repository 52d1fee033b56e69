//! The flags for TLS, with etcd's rules.

use std::path::{Path, PathBuf};

use super::ConfigError;
use super::options::{ConfigNotice, FlagOptions};
use etchd_consensus::cluster::urls::{Url, UrlScheme};
use etchd_platform::tls::{self, TlsSettings, TlsVersion};

/// The settings for TLS on one kind of listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfig {
    /// The certificate files, and the allowed versions and cipher suites.
    pub settings: TlsSettings,
    /// If set, a self-signed certificate is generated unless it already exists.
    pub generated: Option<GeneratedCertificate>,
}

/// The parameters of a generated certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GeneratedCertificate {
    /// The hosts that the certificate is valid for.
    pub hosts: Vec<String>,
    /// The certificate's lifetime in years (`--self-signed-cert-validity`).
    pub years: u64,
}

/// The settings for TLS with clients and with other members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecurityConfig {
    /// The settings for clients, or `None` without a certificate.
    pub clients: Option<TlsConfig>,
    /// The settings for other members, or `None` without a certificate.
    pub peers: Option<TlsConfig>,
}

/// The names of the flags for one kind of listener.
struct TlsFlagNames {
    /// The prefix of the remaining flag names.
    prefix: &'static str,
    revoked: &'static str,
    allowed_hosts: &'static str,
    allowed_names: &'static str,
    /// The directory for generated certificates, relative to the data directory.
    fixtures: &'static str,
}

const CLIENTS: TlsFlagNames = TlsFlagNames {
    prefix: "",
    revoked: "client-crl-file",
    allowed_hosts: "client-cert-allowed-hostname",
    allowed_names: "client-cert-allowed-cn",
    fixtures: "fixtures/client",
};

const PEERS: TlsFlagNames = TlsFlagNames {
    prefix: "peer-",
    revoked: "peer-crl-file",
    allowed_hosts: "peer-cert-allowed-hostname",
    allowed_names: "peer-cert-allowed-cn",
    fixtures: "fixtures/peer",
};

impl SecurityConfig {
    /// Reads the flags.
    ///
    /// # Errors
    /// Returns the first error, with etcd's text.
    pub fn new(
        options: &FlagOptions,
        data_dir: &Path,
        notices: &mut Vec<ConfigNotice>,
    ) -> Result<SecurityConfig, ConfigError> {
        let version_min = read_tls_version(options, "tls-min-version")?.unwrap_or(TlsVersion::Tls12);
        let version_max = read_tls_version(options, "tls-max-version")?;
        if version_max.is_some_and(|max| version_min > max) {
            return Err(ConfigError(format!(
                "min version ({}) is greater than max version ({})",
                options.text("tls-min-version"),
                options.text("tls-max-version")
            )));
        }
        let suites = list(options, "cipher-suites");
        if version_min == TlsVersion::Tls13 && !suites.is_empty() {
            return Err(ConfigError(
                "cipher suites cannot be configured when only TLS1.3 is enabled".to_owned(),
            ));
        }
        let missing = tls::missing_suites(&suites).map_err(|text| {
            ConfigError(format!("{text} (expected names such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256)"))
        })?;
        if !missing.is_empty() {
            notices.push(ConfigNotice::Adjusted(format!(
                "--cipher-suites: these suites are insecure and will not be offered: {}",
                missing.join(", ")
            )));
        }
        let common = |settings| TlsSettings {
            suites: suites.clone(),
            version_min,
            version_max: version_max.unwrap_or(TlsVersion::Tls13),
            ..settings
        };
        let clients = [options.urls("listen-client-urls"), options.urls("listen-client-http-urls")].concat();
        let peers = options.urls("listen-peer-urls");
        Ok(SecurityConfig {
            clients: CLIENTS.read(options, data_dir, &clients, notices, common)?,
            peers: PEERS.read(options, data_dir, &peers, notices, common)?,
        })
    }
}

impl TlsFlagNames {
    /// Reads the TLS flags of the listeners at `urls`. Returns `None` if there is neither a certificate nor auto
    /// TLS. `common` adds the settings that clients and peers share.
    fn read(
        &self,
        options: &FlagOptions,
        data_dir: &Path,
        urls: &[Url],
        notices: &mut Vec<ConfigNotice>,
        common: impl Fn(TlsSettings) -> TlsSettings,
    ) -> Result<Option<TlsConfig>, ConfigError> {
        let kind = if self.prefix.is_empty() { "client" } else { "peer" };
        let name = |flag: &str| format!("{}{flag}", self.prefix);
        let file = |flag: &str| options.text(&name(flag));
        let path = |flag: &str| Some(file(flag)).filter(|text| !text.is_empty()).map(PathBuf::from);
        let (certificate, key) = (file("cert-file"), file("key-file"));
        let is_empty = certificate.is_empty() && key.is_empty();
        if urls.iter().any(|url| url.scheme.is_secure()) {
            self.check_restrictions(options, is_empty)?;
        }
        if options.bool(&name("auto-tls")) {
            if is_empty {
                // As in etcd, no other setting is used in this case.
                return self.auto_tls_config(options, data_dir, urls, common).map(Some);
            }
            notices.push(ConfigNotice::Adjusted(format!("ignoring {kind} auto TLS since certs given")));
        }
        if is_empty {
            return Ok(None);
        }
        let allowed_names = list(options, self.allowed_names);
        let allowed_hosts = list(options, self.allowed_hosts);
        if !allowed_names.is_empty() && !allowed_hosts.is_empty() {
            return Err(ConfigError(format!(
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns={}, hostnames={})",
                tls::quoted(&allowed_names),
                tls::quoted(&allowed_hosts)
            )));
        }
        let settings = TlsSettings {
            ca_file: path("trusted-ca-file"),
            names_clients: options.bool(&name("client-cert-auth")),
            revoked: Some(options.text(self.revoked)).filter(|text| !text.is_empty()).map(PathBuf::from),
            allowed_names,
            allowed_hosts,
            checks_address: !self.prefix.is_empty() && !options.bool("peer-skip-client-san-verification"),
            outgoing: [file("client-cert-file"), file("client-key-file")].map(PathBuf::from),
            ..common(TlsSettings::new(certificate.into(), key.into()))
        };
        let ignored = |url: &Url, what: &str| {
            ConfigNotice::Adjusted(format!(
                "scheme is {} {what} ({kind}-url {})",
                url.scheme.name(),
                url.as_str()
            ))
        };
        for url in urls.iter().filter(|url| !url.scheme.is_secure()) {
            notices.push(ignored(url, "while key and cert files are present; ignoring key and cert files"));
            if settings.names_clients {
                notices.push(ignored(
                    url,
                    "while client cert auth is enabled; ignoring client cert auth for this URL",
                ));
            }
        }
        Ok(Some(TlsConfig { settings, generated: None }))
    }

    /// Fails if a flag restricts client certificates, but the listeners would not request any: with auto TLS, or
    /// without a CA file. etcd ignores such a flag and admits everyone. A list of empty names fails, too.
    /// `lacks_certificate` is true if the server
    /// has neither a certificate file nor a key file.
    fn check_restrictions(&self, options: &FlagOptions, lacks_certificate: bool) -> Result<(), ConfigError> {
        for flag in [self.allowed_names, self.allowed_hosts] {
            if list(options, flag).is_empty() && !options.items(flag).is_empty() {
                return Err(ConfigError(format!(
                    "--{flag} lists only empty names: list the names to admit, or remove it to admit every name"
                )));
            }
        }

        let [auth, cas, auto, certificate] = ["client-cert-auth", "trusted-ca-file", "auto-tls", "cert-file"]
            .map(|flag| format!("{}{flag}", self.prefix));
        let first_set = |flags: &[&str]| {
            flags.iter().find(|flag| !options.text(flag).is_empty()).map(|flag| flag.to_string())
        };
        let requirement = options.bool(&auth).then(|| auth.clone()).or_else(|| first_set(&[&cas]));
        let restriction = first_set(&[self.revoked, self.allowed_names, self.allowed_hosts]);
        let (flag, cause, remedy) = match (requirement, restriction) {
            (Some(flag), _) | (_, Some(flag)) if lacks_certificate && options.bool(&auto) => {
                (flag, format!("with --{auto}"), format!("provide a certificate with --{certificate}"))
            }
            (None, Some(flag)) if !lacks_certificate => {
                (flag, format!("without --{cas}"), format!("set --{cas}"))
            }
            _ => return Ok(()),
        };
        Err(ConfigError(format!(
            "--{flag} has no effect {cause}, so anyone could connect without a certificate: {remedy}, or remove --{flag}"
        )))
    }

    /// The settings for a self-signed certificate in the data directory, valid for the hosts of `urls`. Nothing is
    /// generated yet.
    fn auto_tls_config(
        &self,
        options: &FlagOptions,
        data_dir: &Path,
        urls: &[Url],
        common: impl Fn(TlsSettings) -> TlsSettings,
    ) -> Result<TlsConfig, ConfigError> {
        let years = options.uint("self-signed-cert-validity");
        if years == 0 {
            let text = "selfSignedCertValidity is invalid,it should be greater than 0";
            return Err(ConfigError(text.to_owned()));
        }
        let host = |url: &Url| url.host_port().map_or(String::new(), |(host, _)| host.to_owned());
        let hosts = urls.iter().map(host).collect();
        let directory = data_dir.join(self.fixtures);
        let settings = common(TlsSettings::new(directory.join("cert.pem"), directory.join("key.pem")));
        Ok(TlsConfig { settings, generated: Some(GeneratedCertificate { hosts, years }) })
    }
}

/// Whether a URL needs TLS.
pub fn security_of_scheme(scheme: UrlScheme) -> tls::ListenerSecurity {
    if scheme.is_secure() { tls::ListenerSecurity::Tls } else { tls::ListenerSecurity::Plain }
}

/// Parses a TLS version flag. `None` if it is empty.
fn read_tls_version(options: &FlagOptions, flag: &str) -> Result<Option<TlsVersion>, ConfigError> {
    match options.text(flag).as_str() {
        "" => Ok(None),
        "TLS1.2" => Ok(Some(TlsVersion::Tls12)),
        "TLS1.3" => Ok(Some(TlsVersion::Tls13)),
        other => {
            Err(ConfigError(format!("unexpected TLS version {other:?} (must be one of: TLS1.2, TLS1.3)")))
        }
    }
}

/// The non-empty items of a flag.
pub(super) fn list(options: &FlagOptions, flag: &str) -> Vec<String> {
    options.items(flag).into_iter().filter(|item| !item.is_empty()).collect()
}
