//! Monitors the expiry of the server's certificates, for log warnings and a metric.
//!
//! A thread polls the files, because reading them may be slow. It exits once [`CertificateEnds`] is dropped.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::certificate::{self, ValidityPeriod};
use super::files::ReloadedFiles;
use super::settings::TlsSettings;
use crate::log;
use crate::os::clock::Clock;

/// How often the files are polled. Only those that have changed are read again.
const INTERVAL: Duration = Duration::from_secs(10);
/// Warnings start this long before expiry, as the usual certificate alerts do. That is enough time for a manual
/// renewal.
const WARNING_SECONDS: u64 = 30 * DAY_SECONDS;
/// Warnings start only when less than this fraction of the lifetime is left. Tools renew a certificate when a
/// third is left, so short-lived ones do not cause constant warnings.
const LIFETIME_DIVISOR: u64 = 4;
/// A warning is repeated after this time.
const REPEAT_SECONDS: u64 = DAY_SECONDS;
const DAY_SECONDS: u64 = 24 * 60 * 60;

/// The kind of certificate file, which determines how to renew it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CertificateFileKind {
    /// The server's own certificate, which it reloads after a change.
    Own,
    /// The server's own auto-generated certificate.
    Generated,
    /// A CA file, which may have several certificates.
    CaBundle,
}

impl CertificateFileKind {
    fn advice(self) -> &'static str {
        match self {
            CertificateFileKind::Own => {
                "replace the certificate and key files; the server reloads them automatically"
            }
            CertificateFileKind::Generated => {
                "remove the certificate and key files, and restart the server to generate new ones"
            }
            CertificateFileKind::CaBundle => {
                "add the new CA certificate to the file on every member, then renew the certificates that the old CA signed"
            }
        }
    }
}

/// Certificates in use: the prefix of their flags (empty or `peer-`), the files, and whether the certificate is
/// auto-generated.
pub type CertificatesInUse<'a> = (&'static str, &'a TlsSettings, bool);

/// The warnings that startup would log: one for each certificate that has expired or expires soon.
pub fn warnings<'a>(used: impl Iterator<Item = CertificatesInUse<'a>>) -> Vec<String> {
    let now = Clock.unix_time().as_secs();
    let warning = |mut file: WatchedFile| {
        let (events, ValidityPeriod { end, .. }) = (file.poll_event(now)?, file.validity?);
        let WatchedFile { flag, path, kind, .. } = &file;
        let ends = log::timestamp(end, 0);
        let (path, text, advice) = (path.display(), events.text(), kind.advice());
        Some(format!("--{flag} {path}, valid until {ends}: {text}; {advice}"))
    };
    used.flat_map(files_to_watch).filter_map(warning).collect()
}

/// The expiry times of the certificates in use.
#[derive(Debug, Default)]
pub struct CertificateEnds(Vec<(String, AtomicU64)>);

impl CertificateEnds {
    /// The flag that names each file, and its expiry as Unix time in seconds. Unreadable files are skipped.
    pub fn get(&self) -> impl Iterator<Item = (&str, u64)> {
        let ends = self.0.iter().map(|(flag, end)| (flag.as_str(), end.load(Ordering::Relaxed)));
        ends.filter(|(_, end)| *end > 0)
    }

    /// Starts a thread that monitors the expiry of the certificate files in `used`, until the result is dropped.
    pub fn watch<'a>(used: impl Iterator<Item = CertificatesInUse<'a>>) -> Arc<CertificateEnds> {
        let mut files: Vec<WatchedFile> = used.flat_map(files_to_watch).collect();
        let ends = files.iter().map(|file| (file.flag.clone(), AtomicU64::new(0))).collect();
        let ends = Arc::new(CertificateEnds(ends));
        if files.is_empty() {
            return ends;
        }
        ends.poll_files(&mut files);
        let known = Arc::downgrade(&ends);
        let look = move || {
            while let Some(ends) = known.upgrade() {
                ends.poll_files(&mut files);
                drop(ends);
                thread::sleep(INTERVAL);
            }
        };
        if let Err(error) = thread::Builder::new().name("etchd-certs".into()).spawn(look) {
            tracing::warn!(%error, "cannot start the thread that monitors certificate expiry");
        }
        ends
    }

    /// Reloads changed files, logs their expiry events, and publishes their expiry times, with 0 for unknown.
    fn poll_files(&self, files: &mut [WatchedFile]) {
        let now = Clock.unix_time().as_secs();
        for (file, (_, end)) in files.iter_mut().zip(&self.0) {
            if let Some(events) = file.poll_event(now) {
                file.log(events, now);
            }
            end.store(file.validity.map_or(0, |validity| validity.end), Ordering::Relaxed);
        }
    }
}

/// A monitored file and its warning state.
struct WatchedFile {
    flag: String,
    path: PathBuf,
    kind: CertificateFileKind,
    files: ReloadedFiles<ValidityPeriod>,
    /// The validity of the certificate that is in use.
    validity: Option<ValidityPeriod>,
    /// The time of the last warning about it.
    warned: Option<u64>,
}

/// A certificate event to log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpiryEvent {
    EndsSoon,
    HasEnded,
    Renewed,
}

impl ExpiryEvent {
    fn text(self) -> &'static str {
        match self {
            ExpiryEvent::Renewed => "a renewed certificate is in use",
            ExpiryEvent::EndsSoon => "a certificate expires soon",
            ExpiryEvent::HasEnded => "a certificate has expired: connections that depend on it will fail",
        }
    }
}

/// The configured certificate, client certificate and CA files of either the client or the peer listeners.
fn files_to_watch((prefix, settings, is_generated): CertificatesInUse<'_>) -> Vec<WatchedFile> {
    let own = if is_generated { CertificateFileKind::Generated } else { CertificateFileKind::Own };
    let [outgoing, _] = &settings.outgoing;
    let files = [
        ("cert-file", Some(&settings.certificate), own),
        ("client-cert-file", Some(outgoing), own),
        ("trusted-ca-file", settings.ca_file.as_ref(), CertificateFileKind::CaBundle),
    ];
    let given = files
        .into_iter()
        .filter_map(|(flag, path, kind)| Some((flag, path?, kind)))
        .filter(|file| !file.1.as_os_str().is_empty());
    given.map(|(flag, path, kind)| WatchedFile::new(format!("{prefix}{flag}"), path.clone(), kind)).collect()
}

impl WatchedFile {
    fn new(flag: String, path: PathBuf, kind: CertificateFileKind) -> WatchedFile {
        let files = ReloadedFiles::new(vec![path.clone()], move |contents| validity(&contents[0], kind));
        let validity = files.get().0.ok().map(|validity| *validity);
        WatchedFile { flag, path, kind, files, validity, warned: None }
    }

    /// Reloads the file if it has changed. Returns the renewal or expiry warning that is due at `now` (Unix seconds),
    /// if any.
    fn poll_event(&mut self, now: u64) -> Option<ExpiryEvent> {
        // The server does not use a file that is currently unreadable, so keep the last validity.
        if let Ok(found) = self.files.get().0
            && self.validity.replace(*found) != Some(*found)
        {
            self.warned = None;
            if !is_in_warning_period(&found, now) {
                return Some(ExpiryEvent::Renewed);
            }
        }
        let validity = self.validity?;
        let is_repeated = self.warned.is_some_and(|warned| {
            let has_ended_since = warned < validity.end && validity.end <= now;
            now.saturating_sub(warned) < REPEAT_SECONDS && !has_ended_since
        });
        if !is_in_warning_period(&validity, now) || is_repeated {
            return None;
        }
        self.warned = Some(now);
        Some(if validity.end <= now { ExpiryEvent::HasEnded } else { ExpiryEvent::EndsSoon })
    }

    fn log(&self, events: ExpiryEvent, now: u64) {
        let Some(ValidityPeriod { end, .. }) = self.validity else { return };
        let (flag, file, what_to_do) = (&self.flag, self.path.display(), self.kind.advice());
        let ends = log::timestamp(end, 0);
        match events {
            ExpiryEvent::Renewed => tracing::info!(flag, %file, ends, "{}", events.text()),
            ExpiryEvent::EndsSoon => {
                let days_left = (end - now) / DAY_SECONDS;
                tracing::warn!(flag, %file, ends, days_left, what_to_do, "{}", events.text());
            }
            ExpiryEvent::HasEnded => tracing::error!(flag, %file, ends, what_to_do, "{}", events.text()),
        }
    }
}

/// True if the certificate has expired, or is close enough to its expiry for warnings.
fn is_in_warning_period(validity: &ValidityPeriod, now: u64) -> bool {
    let lifetime = validity.end.saturating_sub(validity.begin);
    validity.end.saturating_sub(now) < WARNING_SECONDS.min(lifetime / LIFETIME_DIVISOR).max(1)
}

/// The validity period of the first certificate to expire in a PEM file. Expired CAs are ignored unless all have
/// expired, because they may be left over from the last rotation.
fn validity(contents: &[u8], kind: CertificateFileKind) -> Result<ValidityPeriod, String> {
    let certificates = super::cas_in(contents).into_iter();
    let all: Vec<ValidityPeriod> =
        certificates.filter_map(|certificate| certificate::validity(&certificate).ok()).collect();
    let now = Clock.unix_time().as_secs();
    let lasting = all.iter().filter(|validity| kind != CertificateFileKind::CaBundle || validity.end > now);
    let first = lasting.min_by_key(|validity| validity.end);
    first
        .or_else(|| all.iter().max_by_key(|validity| validity.end))
        .copied()
        .ok_or_else(|| certificate::MALFORMED.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn watched(days: u64, left: u64) -> WatchedFile {
        let path = std::env::temp_dir().join("etchd-test-no-certificate");
        let end = NOW + left;
        let begin = end - days * DAY_SECONDS;
        WatchedFile {
            validity: Some(ValidityPeriod { begin, end }),
            ..WatchedFile::new("cert-file".into(), path, CertificateFileKind::Own)
        }
    }

    #[test]
    fn the_log_warns_once_a_day_and_at_the_end() {
        let mut file = watched(365, 31 * DAY_SECONDS);
        assert_eq!(file.poll_event(NOW), None);
        assert_eq!(file.poll_event(NOW + 2 * DAY_SECONDS), Some(ExpiryEvent::EndsSoon));
        assert_eq!(file.poll_event(NOW + 3 * DAY_SECONDS - 1), None);
        assert_eq!(file.poll_event(NOW + 3 * DAY_SECONDS), Some(ExpiryEvent::EndsSoon));
        assert_eq!(file.poll_event(NOW + 31 * DAY_SECONDS - 1), Some(ExpiryEvent::EndsSoon));
        assert_eq!(
            file.poll_event(NOW + 31 * DAY_SECONDS),
            Some(ExpiryEvent::HasEnded),
            "this is not a repetition"
        );
        assert_eq!(file.poll_event(NOW + 31 * DAY_SECONDS + 1), None);
    }

    #[test]
    fn certificates_that_are_renewed_by_tools_cause_no_warning() {
        // They are renewed when a third of their time is left.
        for (days, left) in [(90, 30 * DAY_SECONDS), (1, 8 * 60 * 60)] {
            assert_eq!(watched(days, left).poll_event(NOW), None, "{days} days");
            assert_eq!(
                watched(days, left * 2 / 3).poll_event(NOW),
                Some(ExpiryEvent::EndsSoon),
                "{days} days"
            );
        }
    }
}
