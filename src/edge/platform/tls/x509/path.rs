//! Builds a path from a certificate to a trusted one, by a depth-first search that backtracks.
//!
//! Issuers are tried in Go's order and charged to the same budget, so that even a search that is cut short ends
//! with Go's verdict.

use std::fmt;

use super::certificate::Certificate;
use super::policies;
use super::signature::{KeyType, PublicKey, SignatureAlgorithm};
use etchd_stdx::limits::tls::{ISSUERS_TRIED_MAX, RSA_BITS_MAX};

/// anyExtendedKeyUsage, 2.5.29.37.0.
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 0x25, 0x00];

/// What a certificate is presented for. Every certificate in the path that lists its purposes must allow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificatePurpose {
    Client,
    Server,
    Any,
}

impl CertificatePurpose {
    /// True if the certificate's extended key usages allow this purpose. A certificate without any allows all purposes.
    pub(crate) fn is_allowed_by(self, certificate: &Certificate<'_>) -> bool {
        let oid: &[u8] = match self {
            CertificatePurpose::Server => &[0x2b, 6, 1, 5, 5, 7, 3, 1],
            CertificatePurpose::Client => &[0x2b, 6, 1, 5, 5, 7, 3, 2],
            CertificatePurpose::Any => return true,
        };
        let listed = &certificate.extensions.purposes;
        listed.is_empty() || listed.contains(&oid) || listed.contains(&ANY_PURPOSE)
    }
}

/// Why a chain is rejected. If several paths fail, the error that is declared last is reported, because its path
/// came closest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ChainError {
    /// A presented certificate breaks this rule of the format.
    Malformed(&'static str),
    /// A presented certificate has a key that TLS cannot use.
    UnsupportedKey,
    UnknownIssuer,
    UnsupportedSignature,
    NotAuthorizedToSign,
    UnhandledCriticalExtension,
    NotYetValid,
    Expired,
    PathTooLong,
    SearchLimit,
    InvalidPolicies,
    IncompatibleUsage,
    NameNotPermitted,
}

impl fmt::Display for ChainError {
    /// Each text begins with Go's, where Go has one.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            ChainError::Malformed(rule) => rule,
            ChainError::UnsupportedKey => {
                "x509: unsupported public key: use RSA with 2048 to 8192 bits, ECDSA with P-256, P-384 or P-521, \
                 Ed25519 or ML-DSA"
            }
            ChainError::UnknownIssuer => "x509: certificate signed by unknown authority",
            ChainError::UnsupportedSignature => {
                "x509: signature is invalid or too weak: use RSA keys of at least 2048 bits, ECDSA keys or Ed25519 \
                 keys, and sign certificates with SHA-256 or stronger"
            }
            ChainError::NotAuthorizedToSign => {
                "x509: certificate signed by unknown authority: its issuer is not authorized to sign other certificates"
            }
            ChainError::UnhandledCriticalExtension => "x509: unhandled critical extension",
            ChainError::NotYetValid => "x509: certificate has expired or is not yet valid: it is not yet valid",
            ChainError::Expired => "x509: certificate has expired or is not yet valid: it has expired",
            ChainError::PathTooLong => "x509: too many intermediates for path length constraint",
            ChainError::SearchLimit => "x509: signature check attempts limit reached while verifying certificate chain",
            ChainError::InvalidPolicies => "x509: no valid chains built: invalid policies",
            ChainError::IncompatibleUsage => "x509: certificate specifies an incompatible key usage",
            ChainError::NameNotPermitted => {
                "x509: a root or intermediate certificate is not authorized to sign for this name"
            }
        })
    }
}

impl std::error::Error for ChainError {}

/// Trusted certificates. They need not be self-signed, and a leaf that is one of them needs no issuer.
pub(crate) struct TrustRoots(Vec<TrustRoot>);

struct TrustRoot {
    der: Vec<u8>,
    subject: Vec<u8>,
    key: Option<PublicKey>,
}

impl TrustRoots {
    /// Trusts these DER certificates, except for duplicates and those that Go cannot parse.
    pub(crate) fn new(certificates: impl IntoIterator<Item = impl AsRef<[u8]>>) -> TrustRoots {
        let mut roots: Vec<TrustRoot> = Vec::new();
        for der in certificates {
            let der = der.as_ref();
            if roots.iter().all(|root| root.der != der)
                && let Ok((certificate, key)) = load(der)
            {
                roots.push(TrustRoot {
                    der: der.to_vec(),
                    subject: certificate.fields.subject.to_vec(),
                    key,
                });
            }
        }
        TrustRoots(roots)
    }

    /// Why this certificate is unusable as a root: it is malformed, or its key type is unsupported. `None` if it is
    /// usable.
    pub(crate) fn defect(der: &[u8]) -> Option<&'static str> {
        match load(der) {
            Err(rule) => Some(rule),
            Ok((_, None)) => Some("its key is not RSA with up to 16384 bits, ECDSA, Ed25519 or ML-DSA"),
            Ok((_, Some(_))) => None,
        }
    }

    pub(crate) fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|root| &root.subject[..])
    }

    /// Verifies that `leaf` chains to a root at `now`, in seconds since 1970, and returns it parsed. `others` are
    /// the possible intermediates, which may be unordered or unrelated.
    ///
    /// # Errors
    /// The reason why no path is valid.
    pub(crate) fn verify<'a>(
        &self,
        leaf: &'a [u8],
        others: &[impl AsRef<[u8]>],
        now: i64,
        purpose: CertificatePurpose,
    ) -> Result<Certificate<'a>, ChainError> {
        let leaf = Certificate::parse(leaf).map_err(ChainError::Malformed)?;
        // These are the keys with which rustls verifies a handshake.
        if !matches!(
            leaf.key_type,
            KeyType::Rsa { bits: 2048..=RSA_BITS_MAX, .. }
                | KeyType::Ecdsa { bits: 256.. }
                | KeyType::Ed25519
                | KeyType::MlDsa { .. }
        ) {
            return Err(ChainError::UnsupportedKey);
        }
        let mut intermediates: Vec<(Certificate<'_>, _)> = Vec::new();
        for der in others.iter().map(AsRef::as_ref) {
            if intermediates.iter().all(|(known, _)| known.fields.der != der) {
                intermediates.push(load(der).map_err(ChainError::Malformed)?);
            }
        }
        let is_huge = |key_type| matches!(key_type, KeyType::Rsa { bits, .. } if bits > RSA_BITS_MAX);
        if intermediates.iter().any(|(certificate, _)| is_huge(certificate.key_type)) {
            return Err(ChainError::UnsupportedKey);
        }
        let mut search = PathSearch {
            roots: self,
            intermediates: &intermediates,
            now,
            purpose,
            budget: ISSUERS_TRIED_MAX,
        };
        search.check_certificate(&leaf)?;
        if self.0.iter().any(|root| root.der == leaf.fields.der) {
            search.check_path(&[&leaf])?;
        } else {
            search.extend(&[&leaf])?;
        }
        Ok(leaf)
    }
}

/// Parses a possible issuer's certificate and loads its public key. The key is `None` if its type or size is
/// unsupported.
fn load(der: &[u8]) -> Result<(Certificate<'_>, Option<PublicKey>), &'static str> {
    let certificate = Certificate::parse(der)?;
    let key = match certificate.key_type {
        KeyType::Other => None,
        KeyType::Rsa { .. } | KeyType::Ed25519 | KeyType::MlDsa { .. } => {
            PublicKey::new(certificate.fields.public_key)
        }
        KeyType::Ecdsa { .. } => {
            Some(PublicKey::new(certificate.fields.public_key).ok_or("x509: invalid elliptic curve point")?)
        }
    };
    Ok((certificate, key))
}

/// Every path is a slice that begins with the leaf.
struct PathSearch<'a> {
    roots: &'a TrustRoots,
    intermediates: &'a [(Certificate<'a>, Option<PublicKey>)],
    now: i64,
    purpose: CertificatePurpose,
    /// The number of issuers that may still be tried, which also bounds the recursion.
    budget: usize,
}

impl PathSearch<'_> {
    /// Searches depth-first for issuers that extend `path` to a valid path with a trusted root. On failure, returns
    /// the error of the path that came closest.
    fn extend(&mut self, path: &[&Certificate<'_>]) -> Result<(), ChainError> {
        let child = path[path.len() - 1];
        let roots = self.roots.0.iter().filter(|root| root.subject == child.fields.issuer);
        let roots: Vec<_> =
            roots.filter_map(|root| Some((Certificate::parse(&root.der).ok()?, &root.key))).collect();
        let intermediates =
            self.intermediates.iter().filter(|(it, _)| it.fields.subject == child.fields.issuer);
        let mut candidates: Vec<_> = roots.iter().map(|(root, key)| (true, root, *key)).collect();
        candidates.extend(intermediates.map(|(intermediate, key)| (false, intermediate, key)));
        // Key identifiers are only a hint, because a renewed CA may have another one for the same key.
        candidates.sort_by_key(|(is_root, issuer, _)| {
            let (wanted, found) = (child.extensions.authority_key_id, issuer.extensions.subject_key_id);
            (!is_root, wanted != found, !wanted.is_empty() && !found.is_empty() && wanted != found)
        });
        let mut closest = ChainError::UnknownIssuer;
        for (is_root, issuer, key) in candidates {
            self.budget = self.budget.checked_sub(1).ok_or(closest.max(ChainError::SearchLimit))?;
            let result = self.check_issuer(path, issuer, key.as_ref(), is_root).and_then(|()| {
                let longer = [path, &[issuer]].concat();
                if is_root { self.check_path(&longer) } else { self.extend(&longer) }
            });
            match result {
                Ok(()) => return Ok(()),
                Err(error) => closest = closest.max(error),
            }
        }
        Err(closest)
    }

    /// Checks that `issuer`, whose key is `key`, is a valid CA that has signed the last certificate of `path`,
    /// without forming a loop or exceeding its path length limit.
    fn check_issuer(
        &self,
        path: &[&Certificate<'_>],
        issuer: &Certificate<'_>,
        key: Option<&PublicKey>,
        is_root: bool,
    ) -> Result<(), ChainError> {
        let child = path[path.len() - 1];
        // CAs that have cross-signed each other would otherwise form a loop. Go stops looking for one at the first
        // certificate that differs from the issuer only in whether it has alternative names.
        let names = issuer.extensions.raw_names;
        let is_same_ca = |other: &&&Certificate<'_>| {
            other.fields.subject == issuer.fields.subject
                && other.fields.public_key == issuer.fields.public_key
        };
        let earlier_names = path.iter().filter(is_same_ca).map(|other| other.extensions.raw_names);
        if earlier_names.take_while(|other| other.is_some() == names.is_some()).any(|other| other == names) {
            return Err(ChainError::UnknownIssuer);
        }
        if child.algorithm == SignatureAlgorithm::Unsupported {
            return Err(ChainError::UnsupportedSignature);
        }
        let key = key.filter(|_| issuer.key_type.verifies(child.algorithm));
        if !key.is_some_and(|key| key.verify(child.algorithm, child.fields.signed, child.fields.signature)) {
            return Err(ChainError::UnknownIssuer);
        }
        // Certificates before version 3 cannot say that they are CAs, so only the operator can vouch for them.
        let is_ca = issuer.extensions.is_ca.unwrap_or(is_root && issuer.fields.version < 2);
        if !is_ca || issuer.extensions.forbids_signing {
            return Err(ChainError::NotAuthorizedToSign);
        }
        self.check_certificate(issuer)?;
        // Unlike RFC 5280, Go counts self-issued intermediates too.
        if issuer.extensions.path_length.is_some_and(|most| path.len() as u64 - 1 > most) {
            return Err(ChainError::PathTooLong);
        }
        Ok(())
    }

    /// Checks that a certificate is within its validity period, and has no unhandled critical extension. This
    /// applies to roots, too.
    fn check_certificate(&self, certificate: &Certificate<'_>) -> Result<(), ChainError> {
        if certificate.extensions.has_unhandled_critical {
            Err(ChainError::UnhandledCriticalExtension)
        } else if self.now < certificate.fields.not_before {
            Err(ChainError::NotYetValid)
        } else if self.now > certificate.fields.not_after {
            Err(ChainError::Expired)
        } else {
            Ok(())
        }
    }

    /// Checks the policies, extended key usages and name constraints of a complete path from the leaf to a root.
    fn check_path(&self, path: &[&Certificate<'_>]) -> Result<(), ChainError> {
        let below_root = path.iter().rev().skip(1);
        if !policies::are_valid(below_root.map(|it| (&it.extensions.policies, it.is_self_issued()))) {
            return Err(ChainError::InvalidPolicies);
        }
        if !path.iter().all(|certificate| self.purpose.is_allowed_by(certificate)) {
            return Err(ChainError::IncompatibleUsage);
        }
        for (depth, ca) in path.iter().enumerate() {
            if let Some(constraints) = &ca.extensions.constraints
                && !path[..depth].iter().all(|below| constraints.allow(&below.extensions.names))
            {
                return Err(ChainError::NameNotPermitted);
            }
        }
        Ok(())
    }
}
