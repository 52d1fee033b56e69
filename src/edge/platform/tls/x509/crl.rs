//! Certificate revocation lists (CRLs). As in etcd, only their serial numbers count: the file is trusted, so its
//! issuer, signature and dates are not checked.

use std::collections::BTreeSet;

use etchd_state::credentials::pem;

use super::der::{self, DerReader, GENERALIZED_TIME, INTEGER, SEQUENCE, UTC_TIME, constructed};

const LABEL: &str = "X509 CRL";

/// The serial numbers of all CRLs in a DER or PEM file, as absolute values without leading zeros.
/// Returns `None` if there is no CRL, or if a PEM block is incomplete.
pub fn revoked_serials(file: &[u8]) -> Option<BTreeSet<Vec<u8>>> {
    let mut input = DerReader(file);
    let mut lists: Vec<_> = std::iter::from_fn(|| serials(&mut input)).collect();
    if lists.is_empty() {
        let blocks = pem::blocks(file).into_iter().filter(|block| block.label == LABEL);
        lists = blocks.map(|block| serials(&mut DerReader(&block.der))).collect::<Option<_>>()?;
        // Skipping a truncated list would admit the certificates that it revokes.
        if lists.len() < pem::labels(file).iter().filter(|label| *label == LABEL).count() {
            return None;
        }
    }
    (!lists.is_empty()).then(|| lists.into_iter().flatten().collect())
}

/// Reads one CRL of version 1 or 2, and returns its revoked serial numbers, or `None` if it is malformed.
fn serials(input: &mut DerReader<'_>) -> Option<Vec<Vec<u8>>> {
    let mut outer = input.enter(SEQUENCE)?;
    let mut fields = outer.enter(SEQUENCE)?;
    let (_algorithm, _signature) = (outer.algorithm()?, outer.bits()?);
    let _version = fields.optional(INTEGER, DerReader::int64)?;
    let (_algorithm, _issuer, _this_update) = (fields.algorithm()?, fields.read(SEQUENCE)?, fields.time()?);
    if fields.next_is(UTC_TIME) || fields.next_is(GENERALIZED_TIME) {
        let _next_update = fields.time()?;
    }
    let entries = fields.optional(SEQUENCE, DerReader::enter)?.unwrap_or_default();
    // A corrupt tag must not turn the entries into an unknown field.
    fields.optional(constructed(0), DerReader::read).filter(|_| fields.is_empty())?;
    entries.list(|entries| entries.enter(SEQUENCE)?.integer(INTEGER).map(der::magnitude))
}
