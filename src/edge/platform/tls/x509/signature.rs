//! Public keys and certificate signatures.
//!
//! This calls AWS-LC directly, because its safe wrapper lacks combinations that Go accepts from a CA: P-224, and
//! RSA keys below 2,048 or above 8,192 bits.

use std::ptr::{self, NonNull};

use aws_lc_sys as lc;

use super::der::{self, DerReader, INTEGER, NULL, SEQUENCE, constructed};

/// id-Ed25519, 1.3.101.112, for both keys and signatures.
const ED25519: &[u8] = &[0x2b, 0x65, 0x70];
/// The prefix 1.2.840.113549.1.1.
const PKCS1: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1];
/// The prefix 1.2.840.10045.
const X9_62: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d];
/// The prefix 2.16.840.1.101.3.4.2.
const NIST_HASHES: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2];
/// The prefix 2.16.840.1.101.3.4.3. The next arc names an ML-DSA parameter set, for both keys and signatures.
const NIST_SIGNATURES: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 3];
/// The prefix 1.3.132.0.
const SEC_CURVES: &[u8] = &[0x2b, 0x81, 4, 0];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HashAlgorithm {
    Sha256 = 32,
    Sha384 = 48,
    Sha512 = 64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SignatureAlgorithm {
    RsaPkcs1(HashAlgorithm),
    RsaPss(HashAlgorithm),
    Ecdsa(HashAlgorithm),
    Ed25519,
    /// With the bytes of its public keys.
    MlDsa(usize),
    /// An insecure one, such as those with SHA-1, or one that Go does not know.
    Unsupported,
}

impl SignatureAlgorithm {
    /// Returns `None` if the AlgorithmIdentifier is malformed.
    pub(super) fn parse(identifier: &[u8]) -> Option<SignatureAlgorithm> {
        let (oid, parameters) = DerReader(identifier).algorithm()?;
        // The numbers are the last arcs of the OIDs in RFC 4055 (RSA) and RFC 5758 (ECDSA).
        Some(match (oid.strip_prefix(PKCS1), oid.strip_prefix(X9_62)) {
            (Some([10]), _) => {
                pss_hash(parameters).map_or(SignatureAlgorithm::Unsupported, SignatureAlgorithm::RsaPss)
            }
            (Some([11]), _) => SignatureAlgorithm::RsaPkcs1(HashAlgorithm::Sha256),
            (Some([12]), _) => SignatureAlgorithm::RsaPkcs1(HashAlgorithm::Sha384),
            (Some([13]), _) => SignatureAlgorithm::RsaPkcs1(HashAlgorithm::Sha512),
            (_, Some([4, 3, 2])) => SignatureAlgorithm::Ecdsa(HashAlgorithm::Sha256),
            (_, Some([4, 3, 3])) => SignatureAlgorithm::Ecdsa(HashAlgorithm::Sha384),
            (_, Some([4, 3, 4])) => SignatureAlgorithm::Ecdsa(HashAlgorithm::Sha512),
            _ if oid == ED25519 && parameters.is_empty() => SignatureAlgorithm::Ed25519,
            _ => ml_dsa_key_bytes(oid)
                .filter(|_| parameters.is_empty())
                .map_or(SignatureAlgorithm::Unsupported, SignatureAlgorithm::MlDsa),
        })
    }
}

/// The bytes of a public key, if this OID is that of ML-DSA-44, -65 or -87 (RFC 9881).
fn ml_dsa_key_bytes(oid: &[u8]) -> Option<usize> {
    match oid.strip_prefix(NIST_SIGNATURES)? {
        [17] => Some(1_312),
        [18] => Some(1_952),
        [19] => Some(2_592),
        _ => None,
    }
}

/// The hash in RSA-PSS parameters, or `None` if they are not accepted. Go accepts RSA-PSS only if MGF1 uses the
/// message's hash, and the salt is as long as that hash.
fn pss_hash(parameters: &[u8]) -> Option<HashAlgorithm> {
    let hash_of = |mut identifier: DerReader<'_>| {
        let (oid, [] | NULL) = identifier.algorithm()? else { return None };
        match oid.strip_prefix(NIST_HASHES)? {
            [1] => Some(HashAlgorithm::Sha256),
            [2] => Some(HashAlgorithm::Sha384),
            [3] => Some(HashAlgorithm::Sha512),
            _ => None,
        }
    };
    let mut fields = DerReader(parameters).enter(SEQUENCE)?;
    let hash = hash_of(fields.enter(constructed(0))?)?;
    let (mask, mask_hash) = fields.enter(constructed(1))?.algorithm()?;
    let salt = fields.enter(constructed(2))?.int64(INTEGER)?;
    let trailer = fields.optional(constructed(3), |fields, tag| fields.enter(tag)?.int64(INTEGER))?;
    let is_mgf1 = mask.strip_prefix(PKCS1) == Some(&[8]) && hash_of(DerReader(mask_hash)) == Some(hash);
    (is_mgf1 && salt == hash as i64 && trailer.unwrap_or(1) == 1).then_some(hash)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyType {
    Rsa {
        bits: usize,
        exponent: i64,
    },
    Ecdsa {
        bits: usize,
    },
    Ed25519,
    MlDsa {
        bytes: usize,
    },
    /// It may be in a certificate, but verifies nothing.
    Other,
}

impl KeyType {
    /// Parses the key type in a SubjectPublicKeyInfo, or returns `None` if Go rejects it. Only [`PublicKey::new`]
    /// checks an EC point.
    pub(super) fn parse(public_key: &[u8]) -> Option<KeyType> {
        let mut fields = DerReader(public_key).enter(SEQUENCE)?;
        let ((oid, parameters), (key, unused_bits)) = (fields.algorithm()?, fields.bits()?);
        // The OIDs are rsaEncryption, id-ecPublicKey and the NIST curves (RFC 5480).
        let (key_type, is_valid) = if oid.strip_prefix(PKCS1) == Some(&[1]) {
            let mut numbers = DerReader(key).enter(SEQUENCE)?;
            let (modulus, exponent) = (numbers.integer(INTEGER)?, numbers.int64(INTEGER)?);
            let bits = modulus.len() * 8 - modulus[0].leading_zeros() as usize;
            let is_positive = !der::is_negative(modulus) && bits > 0 && exponent > 0;
            (KeyType::Rsa { bits, exponent }, parameters == NULL && is_positive)
        } else if oid.strip_prefix(X9_62) == Some(&[2, 1]) {
            let curve = DerReader(parameters).oid()?;
            let bits: usize = match (curve.strip_prefix(X9_62), curve.strip_prefix(SEC_CURVES)) {
                (_, Some([33])) => 224,
                (Some([3, 1, 7]), _) => 256,
                (_, Some([34])) => 384,
                (_, Some([35])) => 521,
                _ => return None,
            };
            let is_uncompressed = key.first() == Some(&4) && key.len() == 1 + 2 * bits.div_ceil(8);
            (KeyType::Ecdsa { bits }, is_uncompressed)
        } else if oid == ED25519 {
            (KeyType::Ed25519, parameters.is_empty() && key.len() == 32)
        } else if let Some(bytes) = ml_dsa_key_bytes(oid) {
            (KeyType::MlDsa { bytes }, parameters.is_empty() && key.len() == bytes)
        } else {
            return Some(KeyType::Other);
        };
        (is_valid && unused_bits == 0).then_some(key_type)
    }

    /// True if Go verifies signatures of this algorithm with such a key.
    pub(super) fn verifies(self, algorithm: SignatureAlgorithm) -> bool {
        match (self, algorithm) {
            (
                KeyType::Rsa { bits, exponent },
                SignatureAlgorithm::RsaPkcs1(_) | SignatureAlgorithm::RsaPss(_),
            ) => bits >= 1024 && (3..1 << 31).contains(&exponent),
            (KeyType::Ecdsa { .. }, SignatureAlgorithm::Ecdsa(_))
            | (KeyType::Ed25519, SignatureAlgorithm::Ed25519) => true,
            (KeyType::MlDsa { bytes }, SignatureAlgorithm::MlDsa(wanted)) => bytes == wanted,
            _ => false,
        }
    }
}

/// A key that AWS-LC has loaded.
pub(super) struct PublicKey(NonNull<lc::EVP_PKEY>);

// SAFETY: the library counts references to a key atomically, and no thread owns it.
unsafe impl Send for PublicKey {}
// SAFETY: verification does not modify a key, except for caches that the library locks.
unsafe impl Sync for PublicKey {}

impl PublicKey {
    /// Loads a SubjectPublicKeyInfo. Returns `None` if it is invalid, or beyond the library's limits.
    pub(super) fn new(public_key: &[u8]) -> Option<PublicKey> {
        let (mut position, length) = (public_key.as_ptr(), public_key.len().try_into().ok()?);
        // SAFETY: `length` bytes can be read there. Null requests a new key, which does not refer to them.
        let key = unsafe { lc::d2i_PUBKEY(ptr::null_mut(), &raw mut position, length) };
        // SAFETY: the call only empties this thread's error queue.
        unsafe { lc::ERR_clear_error() };
        NonNull::new(key).map(PublicKey)
    }

    /// True if `signature` is valid for `message`. The caller has checked that the key's type
    /// [verifies](KeyType::verifies) this algorithm.
    pub(super) fn verify(&self, algorithm: SignatureAlgorithm, message: &[u8], signature: &[u8]) -> bool {
        let digest = match algorithm {
            SignatureAlgorithm::RsaPkcs1(hash)
            | SignatureAlgorithm::RsaPss(hash)
            | SignatureAlgorithm::Ecdsa(hash) => {
                // SAFETY: each call returns a constant.
                unsafe {
                    match hash {
                        HashAlgorithm::Sha256 => lc::EVP_sha256(),
                        HashAlgorithm::Sha384 => lc::EVP_sha384(),
                        HashAlgorithm::Sha512 => lc::EVP_sha512(),
                    }
                }
            }
            SignatureAlgorithm::Ed25519 | SignatureAlgorithm::MlDsa(_) => ptr::null(),
            SignatureAlgorithm::Unsupported => return false,
        };
        // SAFETY: the context is used only if it was allocated, and is freed once; freeing null does nothing. It
        // owns `options`, which a successful initialization sets. The key and the slices outlive the block.
        unsafe {
            let (context, mut options) = (lc::EVP_MD_CTX_new(), ptr::null_mut());
            let is_valid = !context.is_null()
                && lc::EVP_DigestVerifyInit(
                    context,
                    &raw mut options,
                    digest,
                    ptr::null_mut(),
                    self.0.as_ptr(),
                ) == 1
                && match algorithm {
                    SignatureAlgorithm::RsaPss(hash) => {
                        lc::EVP_PKEY_CTX_set_rsa_padding(options, lc::RSA_PKCS1_PSS_PADDING) == 1
                            && lc::EVP_PKEY_CTX_set_rsa_pss_saltlen(options, hash as i32) == 1
                    }
                    _ => true,
                }
                && lc::EVP_DigestVerify(
                    context,
                    signature.as_ptr(),
                    signature.len(),
                    message.as_ptr(),
                    message.len(),
                ) == 1;
            lc::EVP_MD_CTX_free(context);
            lc::ERR_clear_error();
            is_valid
        }
    }
}

impl Drop for PublicKey {
    fn drop(&mut self) {
        // SAFETY: this is the reference that `new` got.
        unsafe { lc::EVP_PKEY_free(self.0.as_ptr()) }
    }
}
