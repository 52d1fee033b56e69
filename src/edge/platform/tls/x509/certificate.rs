//! Parses a certificate in two steps: its outline, and then the contents that verification depends on.

use std::borrow::Cow;

use super::der::{self, DerReader, INTEGER, SEQUENCE, SET, constructed, primitive};
use super::extensions::CertificateExtensions;
use super::names;
use super::signature::{KeyType, SignatureAlgorithm};

/// Go's error for data that is not a certificate.
pub(crate) const MALFORMED: &str = "x509: malformed certificate";

/// id-at-commonName, 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

/// The outer structure of a certificate. It suffices for presenting a member's own, even if Go would reject the
/// contents.
pub(crate) struct CertificateFields<'a> {
    pub(super) der: &'a [u8],
    /// The TBSCertificate, which the signature covers.
    pub(super) signed: &'a [u8],
    /// Empty unless it consists of whole bytes, as every valid signature does.
    pub(super) signature: &'a [u8],
    /// As encoded: 2 stands for X.509 version 3.
    pub(super) version: i64,
    serial: &'a [u8],
    /// The signature algorithm inside and outside the TBSCertificate.
    algorithms: [&'a [u8]; 2],
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    /// Seconds since 1970.
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    /// The SubjectPublicKeyInfo.
    pub(crate) public_key: &'a [u8],
    /// The optional fields at the end of the TBSCertificate.
    rest: DerReader<'a>,
}

impl<'a> CertificateFields<'a> {
    /// Splits a DER certificate into its top-level fields, without validating their contents. `None` if it is
    /// malformed.
    pub(crate) fn parse(der: &'a [u8]) -> Option<CertificateFields<'a>> {
        let mut input = DerReader(der);
        let mut outer = input.enter(SEQUENCE).filter(|_| input.is_empty())?;
        let (signed, outer_algorithm, (signature, unused_bits)) =
            (outer.read_with_header()?, outer.read_with_header()?, outer.bits()?);
        let mut fields = DerReader(signed).enter(SEQUENCE)?;
        let version = fields.optional(constructed(0), |fields, tag| {
            let mut inner = fields.enter(tag)?;
            inner.int64(INTEGER).filter(|_| inner.is_empty())
        })?;
        let (serial, algorithm, issuer) =
            (fields.integer(INTEGER)?, fields.read_with_header()?, fields.read_with_header()?);
        let mut validity = fields.enter(SEQUENCE)?;
        Some(CertificateFields {
            der,
            signed,
            signature: if unused_bits == 0 { signature } else { &[] },
            version: version.unwrap_or(0),
            serial,
            algorithms: [algorithm, outer_algorithm],
            issuer,
            not_before: validity.time()?,
            not_after: validity.time()?,
            subject: fields.read_with_header()?,
            public_key: fields.read_with_header()?,
            rest: fields,
        })
    }

    /// The serial number in the form used for CRL lookups.
    pub(crate) fn serial(&self) -> Vec<u8> {
        der::magnitude(self.serial)
    }

    /// A reader of the extensions, or `None` if they are malformed. For X.509 versions before 3 it is empty, even if
    /// data follows the public key.
    fn extensions(&self) -> Option<DerReader<'a>> {
        let mut rest = self.rest;
        if self.version >= 1 {
            rest.optional(primitive(1), DerReader::read)?;
            rest.optional(primitive(2), DerReader::read)?;
        }
        if self.version == 2 && rest.next_is(constructed(3)) {
            return rest.enter(constructed(3))?.enter(SEQUENCE);
        }
        Some(DerReader::default())
    }
}

/// A certificate that Go would also parse.
pub(crate) struct Certificate<'a> {
    pub(super) fields: CertificateFields<'a>,
    /// Empty if the subject has none. Of several, the last one counts.
    pub(crate) common_name: Cow<'a, str>,
    pub(super) algorithm: SignatureAlgorithm,
    pub(super) key_type: KeyType,
    pub(super) extensions: CertificateExtensions<'a>,
}

impl<'a> Certificate<'a> {
    /// Parses and validates a DER certificate by Go's rules. It does not verify the signature.
    ///
    /// # Errors
    /// The rule that the certificate breaks.
    pub(crate) fn parse(der: &'a [u8]) -> Result<Certificate<'a>, &'static str> {
        let fields = CertificateFields::parse(der).ok_or(MALFORMED)?;
        if !(0..=2).contains(&fields.version) {
            return Err("x509: invalid version");
        }
        if der::is_negative(fields.serial) {
            return Err("x509: negative serial number");
        }
        if fields.algorithms[0] != fields.algorithms[1] {
            return Err("x509: inner and outer signature algorithm identifiers don't match");
        }
        common_name(fields.issuer).ok_or("x509: invalid issuer name")?;
        Ok(Certificate {
            common_name: common_name(fields.subject).ok_or("x509: invalid subject name")?,
            algorithm: SignatureAlgorithm::parse(fields.algorithms[0])
                .ok_or("x509: malformed algorithm identifier")?,
            key_type: KeyType::parse(fields.public_key)
                .ok_or("x509: invalid public key or unsupported curve")?,
            extensions: CertificateExtensions::parse(
                fields.extensions().ok_or("x509: malformed extensions")?,
            )?,
            fields,
        })
    }

    pub(crate) fn dns_names(&self) -> &[&'a str] {
        &self.extensions.names.dns
    }

    pub(crate) fn ip_addresses(&self) -> &[std::net::IpAddr] {
        &self.extensions.names.addresses
    }

    /// True if a subject alternative name covers the host, which is a name or an IP address.
    pub(crate) fn is_valid_for_host(&self, host: &str) -> bool {
        names::covers_host(&self.extensions.names, host)
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.fields.issuer == self.fields.subject
    }
}

/// Validates all attributes of a distinguished name, and returns its last common name, which is empty if there is
/// none. `None` means that the name is malformed.
fn common_name(name: &[u8]) -> Option<Cow<'_, str>> {
    let (mut sets, mut found) = (DerReader(name).enter(SEQUENCE)?, Cow::Borrowed(""));
    while !sets.is_empty() {
        let mut set = sets.enter(SET)?;
        while !set.is_empty() {
            let mut attribute = set.enter(SEQUENCE)?;
            let (oid, (tag, value)) = (attribute.oid()?, attribute.read_any()?);
            let value = decode_string(tag, value)?;
            if oid == COMMON_NAME {
                found = value;
            }
        }
    }
    Some(found)
}

/// Decodes an ASN.1 string of the type `tag`. `None` for any other tag, or for characters that the type forbids.
fn decode_string(tag: u8, bytes: &[u8]) -> Option<Cow<'_, str>> {
    const UTF8: u8 = 12;
    const NUMERIC: u8 = 18;
    const PRINTABLE: u8 = 19;
    const T61: u8 = 20;
    const IA5: u8 = 22;
    const BMP: u8 = 30;
    let is_allowed: fn(&u8) -> bool = match tag {
        UTF8 => |_| true,
        NUMERIC => |byte| byte.is_ascii_digit() || *byte == b' ',
        // The standard has no `*` and `&`, but CAs use them.
        PRINTABLE => |byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte),
        IA5 => u8::is_ascii,
        // In practice this type holds Latin-1.
        T61 => return Some(bytes.iter().copied().map(char::from).collect()),
        BMP => {
            let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else { return None };
            let decode = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
                0xfdd0..=0xfdef | 0xfffe.. => None,
                unit => char::from_u32(unit.into()),
            };
            return units.iter().map(decode).collect();
        }
        _ => return None,
    };
    str::from_utf8(bytes).ok().filter(|_| bytes.iter().all(is_allowed)).map(Cow::Borrowed)
}
