//! Certificate policies (RFC 5280, section 6.1).
//!
//! etcd asks for no particular policy. It only matters whether a CA requires one, and whether any policy holds down to
//! the leaf. The last level of the RFC's policy tree answers this, so the tree is not built.

use std::collections::HashSet;

use x509_parser::asn1_rs::oid;

use super::Certificate;

const ANY: &[u8] = &oid!(raw 2.5.29.32.0);

/// The policy extensions of a certificate. Policies are object identifiers in DER.
#[derive(Debug, Default)]
pub(super) struct Policies {
    pub(super) asserted: HashSet<Vec<u8>>,
    /// Pairs of a policy of the issuer and its equivalent below this CA.
    pub(super) mappings: Vec<(Vec<u8>, Vec<u8>)>,
    /// Number of further certificates after which the path needs a policy.
    pub(super) require_explicit: Option<u32>,
    /// Number of further certificates after which mappings remove policies instead of translating them.
    pub(super) inhibit_mapping: Option<u32>,
    /// Number of further certificates after which `anyPolicy` is ignored.
    pub(super) inhibit_any: Option<u32>,
}

/// Checks the policies on a path from the leaf to a trusted certificate. Those of the trusted certificate do not count.
pub(super) fn are_valid(path: &[&Certificate]) -> bool {
    let [leaf, intermediates @ .., _trusted] = path else { return true };
    let mut valid = HashSet::from([ANY]);
    let mut until_explicit = u32::MAX;
    let mut until_no_mapping = u32::MAX;
    let mut until_no_any = u32::MAX;
    let mut all_have_policies = true;

    for ca in intermediates.iter().rev() {
        let policies = &ca.extensions.policies;
        let is_self_issued = ca.subject == ca.issuer;
        valid = policies.narrow(&valid, until_no_any > 0 || is_self_issued);
        all_have_policies &= !policies.asserted.is_empty();

        let maps_any = policies.mappings.iter().any(|(from, to)| from == ANY || to == ANY);
        if maps_any && all_have_policies && until_no_mapping > 0 {
            return false;
        }

        valid = policies.translate(&valid, until_no_mapping > 0);
        let count_down = |left: u32, limit: Option<u32>| {
            left.saturating_sub(u32::from(!is_self_issued)).min(limit.unwrap_or(u32::MAX))
        };
        until_explicit = count_down(until_explicit, policies.require_explicit);
        until_no_mapping = count_down(until_no_mapping, policies.inhibit_mapping);
        until_no_any = count_down(until_no_any, policies.inhibit_any);
    }

    let policies = &leaf.extensions.policies;
    let needs_policy = until_explicit <= 1 || policies.require_explicit == Some(0);
    !needs_policy || !policies.narrow(&valid, until_no_any > 0).is_empty()
}

impl Policies {
    /// Returns the policies that hold for this certificate if `above` hold for its issuer.
    fn narrow<'a>(&'a self, above: &HashSet<&'a [u8]>, allows_any: bool) -> HashSet<&'a [u8]> {
        let named = self.asserted.iter().map(Vec::as_slice).filter(|policy| *policy != ANY);
        let mut valid: HashSet<_> = named.filter(|policy| includes(above, policy)).collect();
        if allows_any && self.asserted.contains(ANY) {
            valid.extend(above);
        }
        valid
    }

    /// Returns the policies by the identifiers that they have below this CA.
    fn translate<'a>(&'a self, valid: &HashSet<&'a [u8]>, allows_mapping: bool) -> HashSet<&'a [u8]> {
        let mut below = valid.clone();
        for (from, _) in &self.mappings {
            below.remove(from.as_slice());
        }
        let mappings = self.mappings.iter().filter(|(from, _)| allows_mapping && includes(valid, from));
        below.extend(mappings.map(|(_, to)| to.as_slice()));
        below
    }
}

fn includes(policies: &HashSet<&[u8]>, policy: &[u8]) -> bool {
    policies.contains(policy) || policies.contains(ANY)
}
