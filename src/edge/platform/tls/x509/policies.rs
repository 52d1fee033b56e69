//! Certificate policies (RFC 5280, section 6.1, as updated by RFC 9618).
//!
//! etcd accepts any policy, so it only matters whether some policy is valid for the whole path. The deepest level
//! of the policy graph decides that, and the levels above it are not kept.

use std::collections::{BTreeMap, BTreeSet};

type Oid<'a> = &'a [u8];

/// anyPolicy, 2.5.29.32.0.
const ANY: Oid<'static> = &[0x55, 0x1d, 0x20, 0x00];

/// The policy extensions of a certificate. The numbers count certificates, and negative ones are ignored.
#[derive(Default)]
pub(super) struct CertificatePolicies<'a> {
    pub(super) asserted: BTreeSet<Oid<'a>>,
    /// Pairs of the issuer's policy and the subject's equivalent.
    pub(super) mappings: Vec<(Oid<'a>, Oid<'a>)>,
    pub(super) require_explicit: Option<i64>,
    pub(super) inhibit_mapping: Option<i64>,
    pub(super) inhibit_any: Option<i64>,
}

/// The valid policies at one depth, each with the policies that continue it in the next certificate.
type PolicyLevel<'a> = BTreeMap<Oid<'a>, Vec<Oid<'a>>>;

/// True if a path satisfies its policy constraints. `path` runs from below the trust anchor down to the leaf, and
/// has each certificate's policies and whether it is self-issued.
pub(super) fn are_valid<'a>(
    path: impl ExactSizeIterator<Item = (&'a CertificatePolicies<'a>, bool)>,
) -> bool {
    let length = path.len();
    // Each counts the certificates that may follow before its restriction begins.
    let [mut explicit, mut mapping, mut any] = [length + 1; 3];
    // `None` once a certificate has asserted no policy.
    let mut level = Some(PolicyLevel::from([(ANY, vec![ANY])]));
    for (index, (policies, is_self_issued)) in path.enumerate() {
        let is_leaf = index + 1 == length;
        let allows_any = any > 0 || is_self_issued && !is_leaf;
        level = level
            .filter(|_| !policies.asserted.is_empty())
            .map(|above| descend(&above, policies, allows_any));
        if is_leaf {
            let is_required = explicit <= 1 || policies.require_explicit == Some(0);
            return !is_required || level.is_some_and(|level| !level.is_empty());
        }
        if let Some(level) = &mut level {
            if mapping == 0 {
                policies.mappings.iter().for_each(|(from, _)| drop(level.remove(from)));
            } else if policies.mappings.iter().any(|(from, to)| *from == ANY || *to == ANY) {
                return false;
            } else {
                apply_mappings(level, &policies.mappings);
            }
        }
        let limits = [policies.require_explicit, policies.inhibit_mapping, policies.inhibit_any];
        for (counter, limit) in [&mut explicit, &mut mapping, &mut any].into_iter().zip(limits) {
            let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
            *counter = counter.saturating_sub(usize::from(!is_self_issued)).min(limit);
        }
    }
    true
}

/// Computes the next level of the policy graph: the policies that a certificate asserts and that the level `above`
/// expects. With `allows_any`, asserting anyPolicy continues all expected ones.
fn descend<'a>(
    above: &PolicyLevel<'a>,
    policies: &CertificatePolicies<'a>,
    allows_any: bool,
) -> PolicyLevel<'a> {
    let expected: BTreeSet<Oid<'a>> = above.values().flatten().copied().collect();
    let named = policies
        .asserted
        .iter()
        .filter(|policy| **policy != ANY && (expected.contains(*policy) || above.contains_key(ANY)));
    let inherited = expected.iter().filter(|_| allows_any && policies.asserted.contains(ANY));
    named.chain(inherited).map(|policy| (*policy, vec![*policy])).collect()
}

/// Makes each mapped policy that is valid at this level expect its equivalents, instead of itself.
fn apply_mappings<'a>(level: &mut PolicyLevel<'a>, mappings: &[(Oid<'a>, Oid<'a>)]) {
    let mut mapped = PolicyLevel::new();
    for (from, to) in mappings.iter().filter(|(from, _)| level.contains_key(from) || level.contains_key(ANY))
    {
        mapped.entry(from).or_default().push(to);
    }
    level.extend(mapped);
}
