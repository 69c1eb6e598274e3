//! Findings about the certificates that a member uses or trusts.

use quorate_findings::FindingReason as Reason;
use quorate_proto::quorate::v1::ClusterFinding;
use quorate_proto::quorate::v1::cluster_finding::Severity::{Critical, Warning};

use super::finding;
use crate::tls::{CertificateDates, CertificateFacts, CertificateUse};

/// A certificate is about to expire in the last fifth of its lifetime, but not earlier than this.
const EXPIRY_SECONDS_MAX: i64 = 30 * 86_400;

pub(super) fn findings(name: &str, facts: &CertificateFacts, now_ms: u64) -> Vec<ClusterFinding> {
    let now = (now_ms / 1_000).cast_signed();
    expiring(name, facts, now).into_iter().chain(invalid(name, facts, now)).collect()
}

fn describe(name: &str, certificate: &CertificateDates) -> String {
    format!("the certificate {:?} in {} of {name}", certificate.subject, certificate.source)
}

fn expiring(name: &str, facts: &CertificateFacts, now: i64) -> Option<ClusterFinding> {
    let is_critical = |one: &CertificateDates| one.not_after <= now && one.usage != CertificateUse::Optional;
    let due = facts
        .dates
        .iter()
        .filter(|one| one.not_after - now < ((one.not_after - one.not_before) / 5).min(EXPIRY_SECONDS_MAX));
    let first = due.min_by_key(|one| (!is_critical(one), one.not_after))?;
    let message = match first.not_after - now {
        ..=0 => format!("{} has expired", describe(name, first)),
        left => format!("{} expires in {} h", describe(name, first), left / 3_600),
    };
    let action = match first.usage {
        CertificateUse::Presented => "renew the certificate",
        CertificateUse::Required => "renew the CA, and add it to the trusted files before you use certificates from it",
        CertificateUse::Optional => "add the renewed CA, or stop trusting this one if no caller needs it",
    };
    let remedy = format!("{action}; the member reloads its files without a restart");
    Some(finding(
        if is_critical(first) { Critical } else { Warning },
        Reason::CertificateExpiring,
        name,
        message,
        &remedy,
    ))
}

fn invalid(name: &str, facts: &CertificateFacts, now: i64) -> Option<ClusterFinding> {
    let early = facts.dates.iter().find(|one| one.usage == CertificateUse::Presented && one.not_before > now);
    let (message, action) = if let Some(why) = &facts.unusable_files {
        (format!("{name} cannot load its certificate files, so its next start would fail: {why}"), "correct the files")
    } else if let Some(early) = early {
        let message = format!("{} is not valid for another {} s", describe(name, early), early.not_before - now);
        (message, "check the clocks of the member and the issuer, or install a certificate that is valid now")
    } else {
        let why = facts.peer_rejection.as_ref()?;
        let message = format!("new peer connections would reject the certificate of {name} in {why}");
        (message, "install a certificate that a trusted CA has issued for this member's peer URL, with its key")
    };
    let remedy = format!("{action}. The member reloads its files; restart no member until then");
    Some(finding(Warning, Reason::CertificateInvalid, name, message, &remedy))
}

#[cfg(test)]
mod tests {
    use super::CertificateUse::{Optional, Presented, Required};
    use super::*;

    fn summary(facts: &CertificateFacts) -> String {
        let all = findings("m", facts, 0);
        Vec::from_iter(all.iter().map(|one| format!("{:?} {}", one.severity(), one.reason))).join(", ")
    }

    #[test]
    fn the_severity_depends_on_the_time_left_and_the_use() {
        let lasting_a_day = |(usage, not_after): (CertificateUse, i64)| CertificateDates {
            source: String::new(),
            subject: String::new(),
            usage,
            not_before: not_after - 86_400,
            not_after,
            matters_until: i64::MAX,
        };
        for (all, expected) in [
            (vec![(Presented, 28_800), (Required, 90_000)], ""),
            (vec![(Presented, 28_800), (Required, 3_600)], "Warning CertificateExpiring"),
            (vec![(Optional, -9)], "Warning CertificateExpiring"),
            (vec![(Optional, -9), (Presented, -1)], "Critical CertificateExpiring"),
            (vec![(Presented, 90_000)], "Warning CertificateInvalid"),
        ] {
            let dates = all.into_iter().map(lasting_a_day).collect();
            assert_eq!(summary(&CertificateFacts { dates, ..CertificateFacts::default() }), expected);
        }
    }

    #[test]
    fn unusable_files_and_a_rejected_certificate_are_one_warning() {
        let why = || Some(String::new());
        for (unusable_files, peer_rejection) in [(why(), None), (None, why()), (why(), why())] {
            let facts = CertificateFacts { dates: Vec::new(), unusable_files, peer_rejection };
            assert_eq!(summary(&facts), "Warning CertificateInvalid");
        }
    }
}
