//! Verifies chains of certificates with AWS-LC. rustls uses that library for its ciphers, and it is the only
//! one in the program that knows old kinds of certificates. This module has all the `unsafe` code that this
//! needs.

use std::ffi::c_ulong;
use std::ptr::{self, NonNull};

use aws_lc_sys as lc;

/// The reason why a chain is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VerifyError {
    /// A certificate can't be read, or there is not enough memory.
    Unreadable,
    /// The chain does not lead to a trusted certificate, or it breaks a rule.
    Untrusted,
    /// A certificate has expired.
    Expired,
    /// A certificate is not valid yet.
    NotYetValid,
    /// A certificate is not for this side of a connection.
    OtherPurpose,
    /// A signature uses a method that can be forged.
    Forgeable,
}

/// What a certificate is shown for. The values are the extended key usages that allow it; a certificate
/// without the extension has all usages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(super) enum Purpose {
    /// A client shows it.
    Client = (lc::XKU_SSL_CLIENT | lc::XKU_ANYEKU) as u32,
    /// A server shows it.
    Server = (lc::XKU_SSL_SERVER | lc::XKU_ANYEKU) as u32,
}

/// A set of trusted certificates.
pub(super) struct Trusted(NonNull<lc::X509_STORE>);

// SAFETY: the library counts references to a store atomically, and several threads may verify with one store
// at the same time as long as nothing changes it. After `new` nothing can.
unsafe impl Send for Trusted {}
// SAFETY: several threads may use an unchanged store at the same time.
unsafe impl Sync for Trusted {}

impl Trusted {
    /// Trusts these certificates (DER), whether they belong to authorities or not, as Go does.
    pub(super) fn new<'a>(certificates: impl Iterator<Item = &'a [u8]>) -> Result<Trusted, VerifyError> {
        // SAFETY: the call returns a new store, or null if there is no memory.
        let store = NonNull::new(unsafe { lc::X509_STORE_new() }).ok_or(VerifyError::Unreadable)?;
        let trusted = Trusted(store);
        // SAFETY: the store is valid, and nothing else uses it yet.
        unsafe { lc::X509_STORE_set_flags(store.as_ptr(), FLAGS as c_ulong) };
        for certificate in certificates {
            let certificate = Certificate::new(certificate)?;
            // SAFETY: both are valid, and the store takes a reference of its own.
            let is_added = unsafe { lc::X509_STORE_add_cert(store.as_ptr(), certificate.0.as_ptr()) };
            if is_added != 1 {
                return Err(VerifyError::Unreadable);
            }
        }
        Ok(trusted)
    }

    /// Verifies a certificate (DER), with other certificates that may lead to a trusted one, at a time in
    /// seconds since 1970. As in Go, the first certificate may be of any kind, and each certificate in the
    /// chain that lists its purposes has to list this one.
    pub(super) fn verify<'a>(
        &self,
        leaf: &[u8],
        others: impl Iterator<Item = &'a [u8]>,
        unix_seconds: i64,
        purpose: Purpose,
    ) -> Result<(), VerifyError> {
        let leaf = Certificate::new(leaf)?;
        let others = others.map(Certificate::new).collect::<Result<Vec<_>, _>>()?;
        let stack = Stack::new(&others)?;
        // SAFETY: the call returns a new context, or null if there is no memory.
        let context = NonNull::new(unsafe { lc::X509_STORE_CTX_new() }).ok_or(VerifyError::Unreadable)?;
        let context = Context(context);
        let raw = context.0.as_ptr();
        // SAFETY: all four are valid and outlive the context, which was made last and is dropped first.
        if unsafe { lc::X509_STORE_CTX_init(raw, self.0.as_ptr(), leaf.0.as_ptr(), stack.0.as_ptr().cast()) }
            != 1
        {
            return Err(VerifyError::Unreadable);
        }
        // SAFETY: the context is initialised.
        unsafe { lc::X509_STORE_CTX_set_time_posix(raw, 0, unix_seconds) };
        // SAFETY: the context is initialised, and used for one verification.
        if unsafe { lc::X509_verify_cert(raw) } != 1 {
            // SAFETY: the context is initialised.
            return Err(match unsafe { lc::X509_STORE_CTX_get_error(raw) } {
                lc::X509_V_ERR_CERT_HAS_EXPIRED => VerifyError::Expired,
                lc::X509_V_ERR_CERT_NOT_YET_VALID => VerifyError::NotYetValid,
                _ => VerifyError::Untrusted,
            });
        }
        context.check_uses(purpose)
    }
}

impl Drop for Trusted {
    fn drop(&mut self) {
        // SAFETY: this is the reference that `new` got.
        unsafe { lc::X509_STORE_free(self.0.as_ptr()) }
    }
}

struct Certificate(NonNull<lc::X509>);

impl Certificate {
    fn new(der: &[u8]) -> Result<Certificate, VerifyError> {
        let mut position = der.as_ptr();
        let length = der.len().try_into().map_err(|_| VerifyError::Unreadable)?;
        // SAFETY: `length` bytes can be read there. Null requests a new certificate, which keeps no reference
        // to them.
        let parsed = unsafe { lc::d2i_X509(ptr::null_mut(), &raw mut position, length) };
        NonNull::new(parsed).map(Certificate).ok_or(VerifyError::Unreadable)
    }
}

impl Drop for Certificate {
    fn drop(&mut self) {
        // SAFETY: this is the reference that `new` got.
        unsafe { lc::X509_free(self.0.as_ptr()) }
    }
}

/// A list that does not own its elements.
struct Stack(NonNull<lc::OPENSSL_STACK>);

impl Stack {
    fn new(certificates: &[Certificate]) -> Result<Stack, VerifyError> {
        // SAFETY: the call returns a new list, or null if there is no memory.
        let stack = Stack(NonNull::new(unsafe { lc::OPENSSL_sk_new_null() }).ok_or(VerifyError::Unreadable)?);
        for certificate in certificates {
            // SAFETY: the list is valid, and only stores the address.
            if unsafe { lc::OPENSSL_sk_push(stack.0.as_ptr(), certificate.0.as_ptr().cast()) } == 0 {
                return Err(VerifyError::Unreadable);
            }
        }
        Ok(stack)
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        // SAFETY: the call frees only the list, which belongs to us.
        unsafe { lc::OPENSSL_sk_free(self.0.as_ptr()) }
    }
}

struct Context(NonNull<lc::X509_STORE_CTX>);

impl Context {
    /// Checks the properties of the chain that the library leaves to its caller.
    fn check_uses(&self, purpose: Purpose) -> Result<(), VerifyError> {
        // SAFETY: the context has verified a chain, which lives as long as the context.
        let chain = unsafe { lc::X509_STORE_CTX_get0_chain(self.0.as_ptr()) }.cast::<lc::OPENSSL_STACK>();
        // SAFETY: the chain is a list.
        let length = unsafe { lc::OPENSSL_sk_num(chain) };
        for position in 0..length {
            // SAFETY: the position is within the list.
            let certificate = unsafe { lc::OPENSSL_sk_value(chain, position) }.cast::<lc::X509>();
            // SAFETY: the certificates in the list live as long as the list. The library locks a certificate
            // when it stores something in it.
            let uses = unsafe { lc::X509_get_extended_key_usage(certificate) };
            if uses & purpose as u32 == 0 {
                return Err(VerifyError::OtherPurpose);
            }
            // SAFETY: the certificates in the list live as long as the list. A negative result means that
            // there is no limit.
            let authorities_below = unsafe { lc::X509_get_pathlen(certificate) };
            // The library ignores this limit for self-signed certificates, which roots are.
            if authorities_below >= 0
                && i64::try_from(position).is_ok_and(|position| position - 1 > authorities_below)
            {
                return Err(VerifyError::Untrusted);
            }
            // SAFETY: the certificates in the list live as long as the list, and the call only reads.
            let signed_by = unsafe { lc::X509_get_signature_nid(certificate) };
            // The last certificate is trusted whatever its signature is.
            if position + 1 < length && FORGEABLE.contains(&signed_by) {
                return Err(VerifyError::Forgeable);
            }
        }
        Ok(())
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: this is the context that was made for us.
        unsafe { lc::X509_STORE_CTX_free(self.0.as_ptr()) }
    }
}

/// A chain may end at any trusted certificate. Policies that a certificate requires are checked.
const FLAGS: i32 = lc::X509_V_FLAG_PARTIAL_CHAIN | lc::X509_V_FLAG_POLICY_CHECK;

/// Signatures over digests for which collisions can be made. Go refuses them too.
const FORGEABLE: [i32; 6] = [
    lc::NID_md5WithRSAEncryption,
    lc::NID_md5WithRSA,
    lc::NID_sha1WithRSAEncryption,
    lc::NID_sha1WithRSA,
    lc::NID_ecdsa_with_SHA1,
    lc::NID_dsaWithSHA1,
];
