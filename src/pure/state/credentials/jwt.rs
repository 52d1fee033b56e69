//! Signed tokens that name their user: JSON Web Tokens, issued and verified as in etcd.
//!
//! The cryptography is that of aws-lc. The format around it (three parts in base64, two of which are small
//! JSON objects) is implemented here, because a token may deviate from the standard exactly as far as etcd's
//! library allows.

use std::fmt;

use aws_lc_rs::error::KeyRejected;
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, ECDSA_P521_SHA512_FIXED_SIGNING,
    EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, ParsedPublicKey,
    RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PKCS1_SHA256,
    RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RSA_PSS_2048_8192_SHA256, RSA_PSS_2048_8192_SHA384,
    RSA_PSS_2048_8192_SHA512, RSA_PSS_SHA256, RSA_PSS_SHA384, RSA_PSS_SHA512, RsaKeyPair, RsaParameters,
    RsaPssSaltLength, RsaSignatureEncoding, VerificationAlgorithm,
};
use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use rustls::pki_types::CertificateDer;
use serde_json::{Map, Value};
use webpki::EndEntityCert;

use super::pem::{self, ExpectedPem, PemMismatch};
use crate::api::status::{Code, Status};

/// Base64 without padding. As in Go, the unused bits of the last character may have any value.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(DecodePaddingMode::RequireNone)
        .with_decode_allow_trailing_bits(true),
);

/// The error of a member that has only the public key. Other members must issue the tokens.
pub const VERIFY_ONLY: Status =
    Status::new(Code::Unknown, "auth: token signing attempted with verify-only key");

/// The settings of `--auth-token=jwt,...`, with the contents of the files that it names.
#[derive(Clone, Debug)]
pub struct JwtOptions<'a> {
    /// The value of `sign-method`.
    pub method: &'a str,
    /// The contents of the file `pub-key`, empty if there is none.
    pub public_key: &'a [u8],
    /// The contents of the file `priv-key`, empty if there is none.
    pub private_key: &'a [u8],
    /// The value of `ttl` in whole seconds, rounded down. With zero or less, tokens are already expired when
    /// issued.
    pub ttl_seconds: i64,
}

/// Why tokens cannot be issued or verified with these options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JwtSetupError {
    /// The signing method is unknown.
    Method,
    /// The method needs a key, but none was given.
    MissingKey,
    /// The two keys are not a pair.
    Mismatch,
    /// A file for a key contains no readable key.
    Unreadable(PemMismatch),
    /// The private key does not match the method.
    Private(KeyKind),
    /// The public key does not match the method.
    Public(KeyKind),
}

impl fmt::Display for JwtSetupError {
    /// Writes the same texts as etcd.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut wrong = |side, kind: &KeyKind| {
            write!(f, "key is not a valid {} {side} key (wanted: {})", kind.name, kind.detail)
        };
        match self {
            JwtSetupError::Private(kind) => wrong("private", kind),
            JwtSetupError::Public(kind) => wrong("public", kind),
            JwtSetupError::Method => f.write_str("auth: invalid auth signature method"),
            JwtSetupError::MissingKey => f.write_str("auth: missing key data"),
            JwtSetupError::Mismatch => f.write_str("auth: public and private keys don't match"),
            JwtSetupError::Unreadable(mistake) => {
                write!(f, "invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key: {mistake}")
            }
        }
    }
}

/// What a valid token says about its user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The name of the user.
    pub name: String,
    /// The revision of users and roles when the user logged in.
    pub revision: u64,
    /// The Unix time in seconds from which the token is invalid, or `u64::MAX` if it never expires.
    pub expires: u64,
}

/// Issues and verifies signed tokens.
pub struct Jwt {
    method: &'static str,
    ttl_seconds: i64,
    /// `None` if only the public key is known.
    signer: Option<JwtSigner>,
    verifier: JwtVerifier,
}

enum JwtSigner {
    Hmac(hmac::Key),
    Rsa(RsaKeyPair, &'static RsaSignatureEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

enum JwtVerifier {
    Hmac(hmac::Key),
    /// The public key, once for each signature variant that is accepted.
    Public(Vec<ParsedPublicKey>),
}

#[derive(Clone, Copy)]
enum SigningMethod {
    Hmac(hmac::Algorithm),
    Rsa(&'static RsaSignatureEncoding, &'static [&'static dyn VerificationAlgorithm]),
    Ecdsa(&'static EcdsaSigningAlgorithm, KeyKind),
    Ed25519,
}

/// The kind of key that a method needs, for error texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyKind {
    name: &'static str,
    detail: &'static str,
}

const RSA: KeyKind = KeyKind { name: "RSA", detail: "2048 to 8192 bits" };
const P256: KeyKind = KeyKind { name: "ECDSA", detail: "curve P-256" };
const P384: KeyKind = KeyKind { name: "ECDSA", detail: "curve P-384" };
const P521: KeyKind = KeyKind { name: "ECDSA", detail: "curve P-521" };
const ED25519: KeyKind = KeyKind { name: "Ed25519", detail: "PKCS#8" };

/// Changes RSA-PSS parameters to the longest possible salt, which older JWT libraries used. The standard salt is as
/// long as the hash.
const fn with_longest_salt(usual: RsaParameters) -> RsaParameters {
    usual.with_pss_salt_length(RsaPssSaltLength::Max)
}

const METHODS: [(&str, SigningMethod); 13] = [
    ("HS256", SigningMethod::Hmac(hmac::HMAC_SHA256)),
    ("HS384", SigningMethod::Hmac(hmac::HMAC_SHA384)),
    ("HS512", SigningMethod::Hmac(hmac::HMAC_SHA512)),
    ("RS256", SigningMethod::Rsa(&RSA_PKCS1_SHA256, &[&RSA_PKCS1_2048_8192_SHA256])),
    ("RS384", SigningMethod::Rsa(&RSA_PKCS1_SHA384, &[&RSA_PKCS1_2048_8192_SHA384])),
    ("RS512", SigningMethod::Rsa(&RSA_PKCS1_SHA512, &[&RSA_PKCS1_2048_8192_SHA512])),
    (
        "PS256",
        SigningMethod::Rsa(
            &RSA_PSS_SHA256,
            &[&RSA_PSS_2048_8192_SHA256, &with_longest_salt(RSA_PSS_2048_8192_SHA256)],
        ),
    ),
    (
        "PS384",
        SigningMethod::Rsa(
            &RSA_PSS_SHA384,
            &[&RSA_PSS_2048_8192_SHA384, &with_longest_salt(RSA_PSS_2048_8192_SHA384)],
        ),
    ),
    (
        "PS512",
        SigningMethod::Rsa(
            &RSA_PSS_SHA512,
            &[&RSA_PSS_2048_8192_SHA512, &with_longest_salt(RSA_PSS_2048_8192_SHA512)],
        ),
    ),
    ("ES256", SigningMethod::Ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING, P256)),
    ("ES384", SigningMethod::Ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, P384)),
    ("ES512", SigningMethod::Ecdsa(&ECDSA_P521_SHA512_FIXED_SIGNING, P521)),
    ("EdDSA", SigningMethod::Ed25519),
];

impl Jwt {
    /// Reads the keys for the signing method, and checks that they are a pair.
    ///
    /// # Errors
    /// Returns the reason why the server cannot start with these options.
    pub fn new(options: &JwtOptions<'_>) -> Result<Jwt, JwtSetupError> {
        let (method, kind) =
            METHODS.iter().find(|(name, _)| *name == options.method).ok_or(JwtSetupError::Method)?;
        let (signer, verifier) = match *kind {
            SigningMethod::Hmac(algorithm) => {
                if options.private_key.is_empty() {
                    return Err(JwtSetupError::MissingKey);
                }
                let key = hmac::Key::new(algorithm, options.private_key);
                (Some(JwtSigner::Hmac(key.clone())), JwtVerifier::Hmac(key))
            }
            SigningMethod::Rsa(encoding, ways) => read_keys(options, RSA, ways, |der| {
                let key = RsaKeyPair::from_der(der).or_else(|_| RsaKeyPair::from_pkcs8(der))?;
                Ok((key.public_key().as_ref().to_vec(), JwtSigner::Rsa(key, encoding)))
            })?,
            SigningMethod::Ecdsa(algorithm, curve) => {
                read_keys(options, curve, &[algorithm.verification_algorithm()], |der| {
                    let key = EcdsaKeyPair::from_private_key_der(algorithm, der)?;
                    Ok((key.public_key().as_ref().to_vec(), JwtSigner::Ecdsa(key)))
                })?
            }
            SigningMethod::Ed25519 => read_keys(options, ED25519, &[&signature::ED25519], |der| {
                let key = Ed25519KeyPair::from_pkcs8(der)?;
                Ok((key.public_key().as_ref().to_vec(), JwtSigner::Ed25519(key)))
            })?,
        };
        // The keys are a pair if the public one verifies a signature of the private one.
        let is_pair = signer.as_ref().is_none_or(|signer| verifier.verify(b"", &signer.sign(b"")));
        if !is_pair {
            return Err(JwtSetupError::Mismatch);
        }
        Ok(Jwt { method, ttl_seconds: options.ttl_seconds, signer, verifier })
    }

    /// Issues a token for a user who has logged in. This can take a few milliseconds.
    ///
    /// # Errors
    /// Returns [`VERIFY_ONLY`] if the private key is missing.
    pub fn sign(&self, name: &str, revision: u64, unix_seconds: u64) -> Result<String, Status> {
        let signer = self.signer.as_ref().ok_or(VERIFY_ONLY)?;
        let expires = unix_seconds.cast_signed().saturating_add(self.ttl_seconds);
        let header = format!(r#"{{"alg":"{}","typ":"JWT"}}"#, self.method);
        let claims =
            format!(r#"{{"exp":{expires},"revision":{revision},"username":{}}}"#, go_json_string(name));
        let mut token = BASE64.encode(header);
        token.push('.');
        BASE64.encode_string(claims, &mut token);
        let signature = signer.sign(token.as_bytes());
        token.push('.');
        BASE64.encode_string(signature, &mut token);
        Ok(token)
    }

    /// Returns the claims of the token if it is valid at `unix_seconds`.
    pub fn verify(&self, token: &str, unix_seconds: u64) -> Option<Claims> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.').filter(|(_, claims)| !claims.contains('.'))?;
        if decode_json_object(header)?.get("alg")?.as_str()? != self.method {
            return None;
        }
        if !self.verifier.verify(signed.as_bytes(), &BASE64.decode(signature).ok()?) {
            return None;
        }
        let claims = decode_json_object(claims)?;
        let now = YEAR_1.saturating_add_unsigned(unix_seconds);
        let (from, expires) = (date_claim(&claims, "nbf")?, date_claim(&claims, "exp")?);
        if from.is_some_and(|from| now < from) || expires.is_some_and(|expires| now >= expires) {
            return None;
        }
        Some(Claims {
            name: claims.get("username")?.as_str()?.to_owned(),
            // etcd also converts this from a floating-point number. A negative one becomes a revision that
            // does not exist.
            revision: (claims.get("revision")?.as_f64()? as i64).cast_unsigned(),
            expires: expires.map_or(u64::MAX, |expires| (expires - YEAR_1).cast_unsigned()),
        })
    }
}

impl fmt::Debug for Jwt {
    /// Leaves out the keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Jwt({}, {} s)", self.method, self.ttl_seconds)
    }
}

impl JwtSigner {
    fn sign(&self, text: &[u8]) -> Vec<u8> {
        // Aws-lc gets its random numbers directly from the kernel, and ignores this argument.
        let random = SystemRandom::new();
        let signature = match self {
            JwtSigner::Hmac(key) => Ok(hmac::sign(key, text).as_ref().to_vec()),
            JwtSigner::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*encoding, &random, text, &mut signature).map(|()| signature)
            }
            JwtSigner::Ecdsa(key) => key.sign(&random, text).map(|signature| signature.as_ref().to_vec()),
            JwtSigner::Ed25519(key) => key.try_sign(text).map(|signature| signature.as_ref().to_vec()),
        };
        signature.expect("a key that was accepted signs")
    }
}

impl JwtVerifier {
    fn verify(&self, text: &[u8], signature: &[u8]) -> bool {
        match self {
            JwtVerifier::Hmac(key) => hmac::verify(key, text, signature).is_ok(),
            JwtVerifier::Public(ways) => ways.iter().any(|key| key.verify_sig(text, signature).is_ok()),
        }
    }
}

/// Reads the keys of an asymmetric method. The signer is `None` if there is only a public key. `algorithms` are the
/// accepted signature variants. `read_private` parses a DER private key into its public key and a signer.
fn read_keys(
    options: &JwtOptions<'_>,
    kind: KeyKind,
    algorithms: &[&'static dyn VerificationAlgorithm],
    read_private: impl FnOnce(&[u8]) -> Result<(Vec<u8>, JwtSigner), KeyRejected>,
) -> Result<(Option<JwtSigner>, JwtVerifier), JwtSetupError> {
    let (mut public, mut signer) = (Vec::new(), None);
    if !options.private_key.is_empty() {
        let key = parse_pem(options.private_key, ExpectedPem::PrivateKey)?;
        let (own, read) = read_private(&key).map_err(|_| JwtSetupError::Private(kind))?;
        public = own;
        signer = Some(read);
    }
    if !options.public_key.is_empty() {
        public = parse_pem(options.public_key, ExpectedPem::PublicKey)?;
        if let Ok(certificate) = EndEntityCert::try_from(&CertificateDer::from_slice(&public)) {
            public = certificate.subject_public_key_info().to_vec();
        }
    }
    if public.is_empty() {
        return Err(JwtSetupError::MissingKey);
    }
    let keys =
        algorithms.iter().map(|way| ParsedPublicKey::new(*way, &public)).collect::<Result<Vec<_>, _>>();
    let keys = keys.map_err(|_| JwtSetupError::Public(kind))?;
    Ok((signer, JwtVerifier::Public(keys)))
}

/// The data of a file's first block.
fn parse_pem(contents: &[u8], wanted: ExpectedPem) -> Result<Vec<u8>, JwtSetupError> {
    let first = pem::blocks(contents).into_iter().next().map(|block| block.der);
    PemMismatch::find(contents, wanted)
        .map_or(first.ok_or(PemMismatch::Corrupt), Err)
        .map_err(JwtSetupError::Unreadable)
}

/// Decodes a part of a token that is a JSON object.
fn decode_json_object(part: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

/// The seconds from the year 1, where Go's time begins, to 1970.
const YEAR_1: i64 = 62_135_596_800;

/// Reads a claim that is a date, in whole seconds since the year 1. Returns `Some(None)` if the claim is
/// missing or zero, and `None` if it is not a number. As in etcd, a date outside the range of Go's time
/// counts as long ago.
fn date_claim(claims: &Map<String, Value>, name: &str) -> Option<Option<i64>> {
    let Some(claim) = claims.get(name) else { return Some(None) };
    let seconds = claim.as_f64()?;
    const END: f64 = 9_223_372_036_854_775_808.0;
    let whole = if (-END..END).contains(&seconds) { seconds as i64 } else { i64::MIN };
    Some((seconds != 0.0).then(|| whole.wrapping_add(YEAR_1)))
}

/// A JSON string as Go writes it, which is safe inside HTML.
fn go_json_string(text: &str) -> String {
    let plain = Value::from(text).to_string();
    let escaped = |letter| match letter {
        '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => format!("\\u{:04x}", u32::from(letter)),
        letter => letter.to_string(),
    };
    plain.chars().map(escaped).collect()
}
