//! Certificate policies (RFC 5280, 6.1).
//!
//! No program asks for a particular policy, so it matters only whether any policy is valid for the whole path. The set
//! of policies that the next certificate may continue therefore replaces the tree of the RFC.

use std::collections::BTreeSet;

use x509_parser::prelude::{ParsedExtension, X509Certificate};

const ANY_POLICY: &[u8] = &[0x55, 29, 32, 0];

/// Whether the path meets its policy constraints. It starts with the leaf, and excludes the trusted certificate.
pub(crate) fn are_met(path: &[X509Certificate<'_>]) -> bool {
    let mut expected = BTreeSet::from([ANY_POLICY]);
    // The numbers of further certificates that may lack a policy, map policies, and use `anyPolicy`.
    let [mut optional, mut mapping, mut wildcard] = [u32::MAX; 3];
    for (depth, certificate) in path.iter().enumerate().rev() {
        let is_rollover = depth > 0 && certificate.subject().as_raw() == certificate.issuer().as_raw();
        let (may_map, may_use_any) = (mapping > 0, wildcard > 0 || is_rollover);
        if !is_rollover {
            [optional, mapping, wildcard] = [optional, mapping, wildcard].map(|left| left.saturating_sub(1));
        }
        let (mut own, mut pairs) = (BTreeSet::new(), Vec::new());
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::CertificatePolicies(all) => own.extend(all.iter().map(|one| one.policy_id.as_bytes())),
                ParsedExtension::PolicyMappings(all) if depth > 0 => pairs.extend(
                    all.mappings
                        .iter()
                        .map(|one| [one.issuer_domain_policy.as_bytes(), one.subject_domain_policy.as_bytes()]),
                ),
                ParsedExtension::PolicyConstraints(limits) => {
                    optional = optional.min(limits.require_explicit_policy.unwrap_or(u32::MAX));
                    mapping = mapping.min(limits.inhibit_policy_mapping.unwrap_or(u32::MAX));
                }
                ParsedExtension::InhibitAnyPolicy(limit) => wildcard = wildcard.min(limit.skip_certs),
                _ => {}
            }
        }
        if pairs.iter().any(|pair| pair.contains(&ANY_POLICY)) {
            return false;
        }
        let inherits = own.remove(ANY_POLICY) && may_use_any;
        own.retain(|policy| expected.contains(policy) || expected.contains(ANY_POLICY));
        if inherits {
            own.append(&mut expected);
        }
        expected = &own - &pairs.iter().map(|[from, _]| *from).collect();
        expected.extend(pairs.iter().filter(|[from, _]| may_map && own.contains(from)).map(|[_, to]| *to));
    }
    optional > 0 || !expected.is_empty()
}
