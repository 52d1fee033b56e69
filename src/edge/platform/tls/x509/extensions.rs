//! Parses the extensions of a certificate. Go rejects a certificate with a malformed extension that it knows, so
//! those that verification ignores are validated too.

use std::collections::BTreeSet;

use super::constraints::NameConstraints;
use super::der::{DerReader, INTEGER, OCTET_STRING, OID, SEQUENCE, constructed, primitive};
use super::names::{AltNames, URI};
use super::policies::CertificatePolicies;

/// id-pe-authorityInfoAccess, 1.3.6.1.5.5.7.1.1.
const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];

// The last arcs of the extensions below 2.5.29.
const SUBJECT_KEY_ID: u8 = 14;
const KEY_USAGE: u8 = 15;
const SUBJECT_ALT_NAME: u8 = 17;
const BASIC_CONSTRAINTS: u8 = 19;
const NAME_CONSTRAINTS: u8 = 30;
const CRL_DISTRIBUTION_POINTS: u8 = 31;
const CERTIFICATE_POLICIES: u8 = 32;
const POLICY_MAPPINGS: u8 = 33;
const AUTHORITY_KEY_ID: u8 = 35;
const POLICY_CONSTRAINTS: u8 = 36;
const EXTENDED_KEY_USAGE: u8 = 37;
const INHIBIT_ANY_POLICY: u8 = 54;

#[derive(Default)]
pub(super) struct CertificateExtensions<'a> {
    /// `None` without basic constraints.
    pub(super) is_ca: Option<bool>,
    /// The most intermediates that may follow this CA.
    pub(super) path_length: Option<u64>,
    /// True if key usages are listed, and keyCertSign is not one of them.
    pub(super) forbids_signing: bool,
    /// The OIDs of the extended key usages. An empty list allows all.
    pub(super) purposes: Vec<&'a [u8]>,
    pub(super) names: AltNames<'a>,
    /// The encoded subject alternative names.
    pub(super) raw_names: Option<&'a [u8]>,
    pub(super) constraints: Option<NameConstraints>,
    pub(super) policies: CertificatePolicies<'a>,
    /// Key identifiers only order the search for an issuer. They are empty if absent.
    pub(super) subject_key_id: &'a [u8],
    pub(super) authority_key_id: &'a [u8],
    pub(super) has_unhandled_critical: bool,
}

impl<'a> CertificateExtensions<'a> {
    /// Parses the list of extensions. Fails with the broken rule if one is malformed or duplicated. An unknown
    /// critical one only sets `has_unhandled_critical`.
    pub(super) fn parse(list: DerReader<'a>) -> Result<CertificateExtensions<'a>, &'static str> {
        let list = list.list(|list| {
            let mut extension = list.enter(SEQUENCE)?;
            Some((extension.oid()?, extension.flag()?, extension.enter(OCTET_STRING)?))
        });
        let (mut extensions, mut seen) = (CertificateExtensions::default(), BTreeSet::new());
        for (oid, is_critical, value) in list.ok_or("x509: malformed extension")? {
            if !seen.insert(oid) {
                return Err("x509: certificate contains a duplicate extension");
            }
            if is_critical
                && matches!(oid, [0x55, 0x1d, SUBJECT_KEY_ID | AUTHORITY_KEY_ID] | AUTHORITY_INFO_ACCESS)
            {
                return Err("x509: key identifier or authority info access incorrectly marked critical");
            }
            let is_handled = match oid {
                [0x55, 0x1d, arc] => {
                    extensions.add(*arc, value).ok_or_else(|| malformed_extension_text(*arc))?
                }
                AUTHORITY_INFO_ACCESS => {
                    validate_info_access(value).map(|()| true).ok_or("x509: invalid authority info access")?
                }
                _ => false,
            };
            extensions.has_unhandled_critical |= is_critical && !is_handled;
        }
        Ok(extensions)
    }

    /// Parses and stores the extension 2.5.29.`arc`. Returns whether the extension is understood, or `None` if it
    /// is malformed.
    fn add(&mut self, arc: u8, mut value: DerReader<'a>) -> Option<bool> {
        match arc {
            SUBJECT_KEY_ID => self.subject_key_id = value.read(OCTET_STRING)?,
            AUTHORITY_KEY_ID => {
                self.authority_key_id =
                    value.enter(SEQUENCE)?.optional(primitive(0), DerReader::read)?.unwrap_or(&[]);
            }
            KEY_USAGE => {
                const KEY_CERT_SIGN: u8 = 0x04;
                let (bytes, _) = value.bits()?;
                let byte = |index: usize| bytes.get(index).copied().unwrap_or(0);
                // Nine usages are defined, and a list without any of them restricts nothing.
                self.forbids_signing = byte(0) | byte(1) & 0x80 != 0 && byte(0) & KEY_CERT_SIGN == 0;
            }
            BASIC_CONSTRAINTS => {
                let mut fields = value.enter(SEQUENCE)?;
                self.is_ca = Some(fields.flag()?);
                self.path_length =
                    fields.optional(INTEGER, |fields, tag| fields.int64(tag)?.try_into().ok())?;
            }
            EXTENDED_KEY_USAGE => self.purposes = value.enter(SEQUENCE)?.list(DerReader::oid)?,
            SUBJECT_ALT_NAME => {
                self.raw_names = Some(value.0);
                self.names = AltNames::parse(value)?;
                return Some(!self.names.is_empty());
            }
            NAME_CONSTRAINTS => {
                return Some(!self.constraints.insert(NameConstraints::parse(value)?).has_unknown_form());
            }
            CRL_DISTRIBUTION_POINTS => drop(value.enter(SEQUENCE)?.list(validate_distribution_point)?),
            CERTIFICATE_POLICIES => {
                let listed = value.enter(SEQUENCE)?.list(|list| list.enter(SEQUENCE)?.long_oid())?;
                self.policies.asserted = listed.iter().copied().collect();
                // A policy must not be listed twice.
                (self.policies.asserted.len() == listed.len()).then_some(())?;
            }
            POLICY_MAPPINGS => {
                self.policies.mappings = value.enter(SEQUENCE)?.list(|list| {
                    let mut pair = list.enter(SEQUENCE)?;
                    Some((pair.read(OID)?, pair.read(OID)?))
                })?;
            }
            POLICY_CONSTRAINTS => {
                let mut fields = value.enter(SEQUENCE)?;
                self.policies.require_explicit = fields.optional(primitive(0), DerReader::int64)?;
                self.policies.inhibit_mapping = fields.optional(primitive(1), DerReader::int64)?;
            }
            INHIBIT_ANY_POLICY => self.policies.inhibit_any = Some(value.int64(INTEGER)?),
            _ => return Some(false),
        }
        Some(true)
    }
}

/// The error text for a malformed extension with the OID 2.5.29.`arc`.
fn malformed_extension_text(arc: u8) -> &'static str {
    match arc {
        SUBJECT_KEY_ID | AUTHORITY_KEY_ID => "x509: invalid key identifier",
        KEY_USAGE => "x509: invalid key usage",
        BASIC_CONSTRAINTS => "x509: invalid basic constraints",
        EXTENDED_KEY_USAGE => "x509: invalid extended key usages",
        SUBJECT_ALT_NAME => "x509: invalid subject alternative name",
        NAME_CONSTRAINTS => "x509: invalid name constraints",
        CRL_DISTRIBUTION_POINTS => "x509: invalid CRL distribution point",
        _ => "x509: invalid certificate policies",
    }
}

/// Consumes one CRL distribution point, and returns `None` if it is malformed.
fn validate_distribution_point(list: &mut DerReader<'_>) -> Option<()> {
    if let Some(mut name) = list.enter(SEQUENCE)?.optional(constructed(0), DerReader::enter)? {
        let mut full_name = name.enter(constructed(0))?;
        while full_name.optional(URI, DerReader::read)?.is_some() {}
    }
    Some(())
}

/// Returns `None` if this value of an authority information access extension is malformed.
fn validate_info_access(mut value: DerReader<'_>) -> Option<()> {
    let descriptions = value.enter(SEQUENCE)?.list(|list| {
        let mut description = list.enter(SEQUENCE)?;
        description.oid()?;
        description.optional(URI, DerReader::read)
    });
    descriptions.map(drop)
}
