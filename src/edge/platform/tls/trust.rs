//! The trusted authorities, whose file is read again when it has changed.
//!
//! A new authority counts from the next handshake on. One that is removed stays until a restart, because a
//! file that is half written looks the same.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::files::Files;
use super::verifier::authorities;

/// Makes a configuration that trusts these authorities (PEM).
type Make<T> = dyn Fn(&[u8]) -> Result<T, String> + Send + Sync;

/// A configuration for all authorities that a file has had so far.
pub(super) struct Trusting<T> {
    /// `None` for the authorities of the system, which are read once.
    file: Option<(PathBuf, Files<Vec<u8>>)>,
    make: Box<Make<T>>,
    known: Mutex<Known<T>>,
}

struct Known<T> {
    pem: Vec<u8>,
    made: Arc<T>,
}

impl<T> Trusting<T> {
    /// Reads the file, or the authorities of the system if none is named.
    ///
    /// # Errors
    /// The file can't be read, or `make` refuses it.
    pub(super) fn new(
        path: Option<&Path>,
        make: impl Fn(&[u8]) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Trusting<T>, String> {
        // A pipe can be read only once.
        let watched = path.filter(|path| path.is_file()).map(Path::to_owned);
        let file =
            watched.map(|path| (path.clone(), Files::new(vec![path], |contents| Ok(contents[0].clone()))));
        let pem = authorities(path)?;
        let made = Arc::new(make(&pem)?);
        Ok(Trusting { file, make: Box::new(make), known: Mutex::new(Known { pem, made }) })
    }

    /// A configuration that needs no authorities.
    pub(super) fn nobody(made: T) -> Trusting<T> {
        let known = Mutex::new(Known { pem: Vec::new(), made: Arc::new(made) });
        Trusting { file: None, make: Box::new(|_| unreachable!("there is no file")), known }
    }

    /// The configuration for a handshake that begins now.
    pub(super) fn get(&self) -> Arc<T> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((path, files)) = &self.file
            && let (contents, true) = files.get()
        {
            let file = path.display();
            match contents.and_then(|contents| self.add(&mut known, &contents)) {
                Ok(added) => {
                    tracing::info!(%file, added, "reloaded the CA certificates; removed CAs stay trusted until a restart")
                }
                Err(error) => {
                    tracing::warn!(%file, %error, "failed to reload the CA certificates; continuing with the previous ones")
                }
            }
        }
        Arc::clone(&known.made)
    }

    /// Adds the complete certificates of a file that are new, and returns their number.
    fn add(&self, known: &mut Known<T>, contents: &[u8]) -> Result<usize, String> {
        fn certificates(pem: &[u8]) -> impl Iterator<Item = CertificateDer<'static>> {
            CertificateDer::pem_slice_iter(pem).filter_map(Result::ok)
        }
        let mut all: Vec<_> = certificates(&known.pem).collect();
        let before = all.len();
        for certificate in certificates(contents) {
            if !all.contains(&certificate) {
                all.push(certificate);
            }
        }
        if all.len() > before {
            let blocks: Vec<_> = all.iter().map(|der| pem::Pem::new("CERTIFICATE", der.to_vec())).collect();
            let pem = pem::encode_many(&blocks).into_bytes();
            *known = Known { made: Arc::new((self.make)(&pem)?), pem };
        }
        let begun = String::from_utf8_lossy(contents).matches("-----BEGIN CERTIFICATE-----").count();
        if all.len() == before && certificates(contents).count() < begun {
            return Err(
                "a certificate is incomplete, or its BEGIN marker is not at the start of a line".to_owned()
            );
        }
        Ok(all.len() - before)
    }
}
