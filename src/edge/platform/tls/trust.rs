//! The trusted CAs, reloaded when their file changes.
//!
//! A CA that was loaded at startup stays until a restart, as in etcd. One that is added later counts from the next
//! handshake, and is dropped once a complete file has lacked it for [`CA_REMOVAL_SECONDS`].

use std::convert::identity;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use super::files::{ReloadedFiles, open_error};
use super::identity::ReloadingIdentity;
use super::settings::TlsSettings;
use super::system_cas::system_cas;
use super::x509::{CertificateFields, CertificatePurpose, MALFORMED, TrustRoots};
use super::{certificate, verifier};
use crate::os::clock::Clock;
use etchd_state::credentials::pem::{self, ExpectedPem, PemMismatch};
use etchd_stdx::limits::tls::{CA_POLL_SECONDS, CA_REMOVAL_SECONDS};
use etchd_stdx::time::Monotonic;

const POLL_INTERVAL: Duration = Duration::from_secs(CA_POLL_SECONDS);

/// The certificates in a CA file.
#[derive(Default)]
pub(super) struct CaBundle {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// True if a block is truncated or corrupt, as while the file is being written.
    pub(super) is_partial: bool,
    /// True if an intact block that is labelled as a certificate is none.
    is_malformed: bool,
    /// True if a BEGIN marker is ignored, as in a comment or after a missing newline.
    has_stray_marker: bool,
}

impl CaBundle {
    pub(super) fn of(certificates: Vec<CertificateDer<'static>>) -> CaBundle {
        CaBundle { certificates, ..CaBundle::default() }
    }

    /// As in etcd, a certificate counts whatever the label of its block.
    pub(super) fn parse(contents: &[u8]) -> CaBundle {
        let mut bundle = CaBundle::default();
        let blocks = pem::blocks(contents);
        let begun =
            contents.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"-----BEGIN ")).count();
        bundle.is_partial = begun > blocks.len();
        bundle.has_stray_marker = pem::labels(contents).len() > begun;

        for block in blocks {
            if CertificateFields::parse(&block.der).is_some() {
                bundle.certificates.push(block.der.into());
            } else if block.label == "CERTIFICATE" {
                (bundle.is_partial, bundle.is_malformed) = (true, true);
            }
        }
        bundle
    }
}

/// The certificates in the contents of a CA file.
pub fn cas_in(contents: &[u8]) -> Vec<CertificateDer<'static>> {
    CaBundle::parse(contents).certificates
}

/// The CAs that this process loaded first. Clones share them, because the checks before a start read them too,
/// and the file may be a pipe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartupCas(Arc<OnceLock<Vec<CertificateDer<'static>>>>);

/// The CAs in the settings' CA file, or else the system's. The first successful call reads them, and later ones
/// return the same.
///
/// # Errors
/// The file can't be read, or is corrupt. The text is that of Go.
pub(super) fn startup_cas(settings: &TlsSettings) -> Result<&[CertificateDer<'static>], String> {
    let StartupCas(loaded) = &settings.startup_cas;
    if let Some(certificates) = loaded.get() {
        return Ok(certificates);
    }
    let Some(path) = &settings.ca_file else { return Ok(loaded.get_or_init(|| system_cas(identity))) };

    let contents = fs::read(path).map_err(|error| open_error(path, &error))?;
    let bundle = CaBundle::parse(&contents);
    if bundle.is_malformed {
        return Err(format!("{MALFORMED} in {}", path.display()));
    }

    // etcd starts with such a file, too.
    let cause = match PemMismatch::find(&contents, ExpectedPem::Certificate) {
        cause @ Some(PemMismatch::ByteOrderMark) => cause,
        _ if bundle.is_partial => Some(PemMismatch::Corrupt),
        cause => cause.filter(|_| bundle.certificates.is_empty()),
    };
    if let Some(cause) = cause {
        let message =
            "cannot read a CA certificate from this file, so certificates that depend on it are rejected";
        tracing::warn!(file = %path.display(), %cause, "{message}");
    }
    Ok(loaded.get_or_init(|| bundle.certificates))
}

/// Returns the certificates that the files have now. It may block.
type BundleReader = dyn Fn() -> Arc<CaBundle> + Send + Sync;

/// A configuration that depends on the trusted CAs.
pub(super) struct TrustStore<T>(Arc<SharedTrust<T>>);

struct SharedTrust<T> {
    /// `None` if the CAs never change.
    reloader: Option<TrustReloader<T>>,
    /// This lock is never held during file I/O.
    current: Mutex<Arc<T>>,
}

struct TrustReloader<T> {
    read: Box<BundleReader>,
    make: Box<dyn Fn(TrustRoots) -> T + Send + Sync>,
    initial: Vec<CertificateDer<'static>>,
    /// The member's own certificates. A CA stays trusted while one of them depends on it.
    own: Vec<Arc<ReloadingIdentity>>,
    state: Mutex<ReloaderState>,
}

#[derive(Default)]
struct ReloaderState {
    last_read: Arc<CaBundle>,
    added: Vec<AddedCa>,
    is_polled: bool,
}

struct AddedCa {
    der: CertificateDer<'static>,
    /// When to drop it. `None` unless a complete file lacks it.
    deadline: Option<Monotonic>,
    /// True once a warning was logged that it is kept beyond its deadline.
    is_kept: bool,
}

impl<T: Send + Sync + 'static> TrustStore<T> {
    /// Builds the configuration with `make`, from the settings' CA file, which is reloaded when it changes, or from
    /// the system's CAs, which are read only once. `own` are the member's certificates, whose CAs stay trusted.
    ///
    /// # Errors
    /// As for [`startup_cas`].
    pub(super) fn of_settings(
        settings: &TlsSettings,
        own: Vec<Arc<ReloadingIdentity>>,
        make: impl Fn(TrustRoots) -> T + Send + Sync + 'static,
    ) -> Result<TrustStore<T>, String> {
        let initial = startup_cas(settings)?;
        // A pipe can be read only once.
        let Some(path) = settings.ca_file.clone().filter(|path| path.is_file() || !path.exists()) else {
            return Ok(TrustStore::fixed(make(TrustRoots::new(initial))));
        };
        let files = ReloadedFiles::new(vec![path.clone()], |contents| Ok(CaBundle::parse(&contents[0])));
        let read = move || {
            let (bundle, has_changed) = files.get();
            if has_changed {
                log_reload(&path, bundle.as_deref());
            }
            bundle.unwrap_or_default()
        };
        Ok(TrustStore::new(initial.to_vec(), read, own, make))
    }

    /// Trusts `initial` permanently, and also the CAs that `read` returns. `make` builds the configuration after
    /// each change. A removed CA stays trusted while a certificate in `own` depends on it.
    pub(super) fn new(
        initial: Vec<CertificateDer<'static>>,
        read: impl Fn() -> Arc<CaBundle> + Send + Sync + 'static,
        own: Vec<Arc<ReloadingIdentity>>,
        make: impl Fn(TrustRoots) -> T + Send + Sync + 'static,
    ) -> TrustStore<T> {
        let current = Mutex::new(Arc::new(make(TrustRoots::new(&initial))));
        let reloader = TrustReloader {
            read: Box::new(read),
            make: Box::new(make),
            initial,
            own,
            state: Mutex::default(),
        };
        TrustStore(Arc::new(SharedTrust { reloader: Some(reloader), current }))
    }

    /// A configuration that never changes.
    pub(super) fn fixed(made: T) -> TrustStore<T> {
        TrustStore(Arc::new(SharedTrust { reloader: None, current: Mutex::new(Arc::new(made)) }))
    }

    /// The configuration for a handshake that begins now. This may block on the files.
    pub(super) fn get(&self) -> Arc<T> {
        self.reload(Clock.now());
        self.cached()
    }

    /// The configuration after the last reload.
    pub(super) fn cached(&self) -> Arc<T> {
        Arc::clone(&lock(&self.0.current))
    }

    /// Reads the files, which may block, and rebuilds the configuration if a CA was added or dropped. The first
    /// added CA starts the polling thread.
    pub(super) fn reload(&self, now: Monotonic) {
        let Some(reloader) = &self.0.reloader else { return };
        let mut state = lock(&reloader.state);
        let has_grown = reloader.sync_with_files(&mut state, now);
        if reloader.drop_removed(&mut state.added, now) || has_grown {
            let made = Arc::new((reloader.make)(reloader.roots(state.added.iter())));
            *lock(&self.0.current) = made;
        }
        if !state.is_polled && !state.added.is_empty() {
            state.is_polled = self.poll_in_background();
        }
    }

    /// Starts a thread that polls the files. Without it, the removal delay would begin only with the next
    /// handshake, which could use a certificate from the removed CA. Returns false if spawning fails.
    fn poll_in_background(&self) -> bool {
        let shared = Arc::downgrade(&self.0);
        let poll = move || {
            loop {
                thread::sleep(POLL_INTERVAL);
                let Some(shared) = shared.upgrade() else { return };
                TrustStore(shared).reload(Clock.now());
            }
        };
        thread::Builder::new().name("etchd-ca".into()).spawn(poll).is_ok()
    }
}

impl<T> TrustReloader<T> {
    /// Reads the CA files, and trusts the new CAs. For each CA added since startup, starts its removal delay if the
    /// files now lack it, or else cancels the delay. Returns true if a CA was added.
    fn sync_with_files(&self, state: &mut ReloaderState, now: Monotonic) -> bool {
        let bundle = (self.read)();
        if Arc::ptr_eq(&bundle, &state.last_read) {
            return false;
        }
        let before = state.added.len();
        for der in &bundle.certificates {
            if !self.initial.contains(der) && state.added.iter().all(|added| added.der != *der) {
                let common_name = certificate::common_name(der);
                match TrustRoots::defect(der) {
                    None => tracing::info!(common_name, "trusting a new CA certificate"),
                    Some(error) => tracing::warn!(common_name, error, "a new CA certificate is not usable"),
                }
                state.added.push(AddedCa { der: der.clone(), deadline: None, is_kept: false });
            }
        }
        let is_complete = !bundle.is_partial && !bundle.certificates.is_empty();
        for added in &mut state.added {
            if is_complete && !bundle.certificates.contains(&added.der) {
                added.deadline.get_or_insert(now + Duration::from_secs(CA_REMOVAL_SECONDS));
            } else {
                (added.deadline, added.is_kept) = (None, false);
            }
        }
        state.last_read = bundle;
        state.added.len() > before
    }

    /// Stops trusting the CAs that were removed from their file and whose grace period has passed. Returns true if it
    /// dropped any. A CA on which the member's own certificate depends gets a new deadline instead.
    fn drop_removed(&self, added: &mut Vec<AddedCa>, now: Monotonic) -> bool {
        let before = added.len();
        while let Some(index) =
            added.iter().position(|ca| ca.deadline.is_some_and(|deadline| deadline <= now))
        {
            let ca = added.remove(index);
            let common_name = certificate::common_name(&ca.der);
            if !self.is_needed(&ca, added) {
                tracing::info!(
                    common_name,
                    "stopped trusting a CA certificate that was removed from its file"
                );
                continue;
            }
            if !ca.is_kept {
                tracing::warn!(
                    common_name,
                    what_to_do = "replace this member's certificate with one from a CA that is in the file",
                    "a removed CA certificate stays trusted while this member's own certificate depends on it"
                );
            }
            added.insert(index, AddedCa { deadline: Some(now + POLL_INTERVAL), is_kept: true, ..ca });
        }
        added.len() < before
    }

    /// True if one of the member's certificates is valid with `ca`, but not with only the startup CAs and `others`.
    /// Peers may then depend on `ca` too, because a rotation's files reach the members at different times.
    fn is_needed(&self, ca: &AddedCa, others: &[AddedCa]) -> bool {
        let (with, without) = (self.roots(others.iter().chain([ca])), self.roots(others.iter()));
        self.own.iter().map(|identity| identity.reload_and_get()).any(|own| {
            let is_valid = |roots| {
                verifier::verify_chain(roots, &own.cert, UnixTime::now(), CertificatePurpose::Any).is_ok()
            };
            is_valid(&with) && !is_valid(&without)
        })
    }

    /// The trust roots made of the startup CAs and `added`.
    fn roots<'a>(&'a self, added: impl Iterator<Item = &'a AddedCa>) -> TrustRoots {
        TrustRoots::new(self.initial.iter().chain(added.map(|added| &added.der)))
    }
}

/// Logs the result of reloading the CA file, with a warning if it is unreadable, incomplete or empty.
fn log_reload(path: &Path, bundle: Result<&CaBundle, &String>) {
    let file = path.display();
    let error = match bundle {
        Err(error) => error,
        Ok(bundle) if bundle.is_partial => "a certificate is incomplete",
        Ok(bundle) if bundle.certificates.is_empty() => "the file contains no certificate",
        Ok(bundle) if bundle.has_stray_marker => {
            return tracing::warn!(%file, "ignoring a CA certificate whose BEGIN marker is not at the start of a line");
        }
        Ok(_) => {
            return tracing::info!(%file, "reloaded the CA certificates; those loaded at startup stay trusted until a restart");
        }
    };
    tracing::warn!(%file, %error, "failed to reload the CA certificates; continuing with the previous ones");
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
