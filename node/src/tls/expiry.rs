//! Decides which certificates of a chain or a bundle matter when they expire.
//!
//! Files often hold more than is needed: the previous copy of a renewed CA, a cross-certificate for old clients, or a
//! CA that was retired years ago. Counting those would report a working cluster as broken.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

/// How long a CA that expires in a bundle with other CAs is still reported. The member cannot know whether it was in
/// use.
const REPORTED_AFTER_SECONDS: i64 = 86_400;
/// The longest path that webpki accepts.
const PATH_LENGTH_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CertificateUse {
    /// The member presents it.
    Presented,
    /// A trusted CA without which the port is useless.
    Required,
    /// A trusted CA that some callers may need.
    Optional,
}

/// The validity period of one certificate, in Unix seconds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateDates {
    /// The flag and file, or the setting, that holds the certificate.
    pub source: String,
    pub subject: String,
    pub usage: CertificateUse,
    pub not_before: i64,
    pub not_after: i64,
    /// The certificate is ignored after this time.
    pub matters_until: i64,
}

fn parsed<'a>(all: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    all.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)).collect()
}

fn end(certificate: &X509Certificate<'_>) -> i64 {
    certificate.validity().not_after.timestamp()
}

fn dates(certificate: &X509Certificate<'_>, source: &str, usage: CertificateUse) -> CertificateDates {
    CertificateDates {
        source: source.to_owned(),
        subject: certificate.subject().to_string().chars().take(200).collect(),
        usage,
        not_before: certificate.validity().not_before.timestamp(),
        not_after: end(certificate),
        matters_until: i64::MAX,
    }
}

fn has_signed(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let (key, signature) = (&issuer.public_key().subject_public_key.data, &certificate.signature_value.data);
    issuer.subject().as_raw() == certificate.issuer().as_raw()
        && (quorate_trust::provider().signature_verification_algorithms.all.iter())
            .any(|algorithm| algorithm.verify_signature(key, certificate.tbs_certificate.as_ref(), signature).is_ok())
}

/// Returns the path from the first certificate of `chain` that stays valid longest, preferably to one of `trusted`.
pub(super) fn of_chain(
    (chain, chain_source): (&[CertificateDer<'_>], &str),
    (trusted, trusted_source): (&[CertificateDer<'_>], &str),
) -> Vec<CertificateDates> {
    let mut all = parsed(chain);
    let presented = all.len();
    all.extend(parsed(trusted));
    let describe = |at: usize| match at < presented {
        true => dates(&all[at], chain_source, CertificateUse::Presented),
        false => dates(&all[at], trusted_source, CertificateUse::Required),
    };
    if presented == 0 { Vec::new() } else { extend(vec![0], &all, presented).into_iter().map(describe).collect() }
}

/// Completes a path of indexes into `all`, in which the trusted certificates follow the `presented` ones.
fn extend(path: Vec<usize>, all: &[X509Certificate<'_>], presented: usize) -> Vec<usize> {
    let last = path[path.len() - 1];
    if last >= presented || path.len() == PATH_LENGTH_MAX || has_signed(&all[last], &all[last]) {
        return path;
    }
    let issuers = (0..all.len()).filter(|at| !path.contains(at) && has_signed(&all[*at], &all[last]));
    let best = issuers.map(|at| extend([&path[..], &[at]].concat(), all, presented)).max_by_key(|longer| {
        (longer[longer.len() - 1] >= presented, longer[path.len()..].iter().map(|at| end(&all[*at])).min())
    });
    best.unwrap_or(path)
}

/// Returns the certificates that matter in a bundle that is loaded at `now`. The one that expires last always does, and
/// has the use `last_use`.
pub(super) fn of_bundle(
    bundle: &[CertificateDer<'_>],
    source: &str,
    last_use: CertificateUse,
    now: i64,
) -> Vec<CertificateDates> {
    let all = parsed(bundle);
    let last_end = all.iter().map(end).max();
    let judge = |old: &X509Certificate<'_>| {
        if Some(end(old)) == last_end {
            return Some(dates(old, source, last_use));
        }
        // A successor with another key does not cover the certificates that the old CA has signed.
        let is_superseded = all.iter().any(|new| {
            new.subject().as_raw() == old.subject().as_raw()
                && new.public_key().raw == old.public_key().raw
                && (new.validity().not_before.timestamp()..end(new)).contains(&end(old))
        });
        let matters_until = end(old) + REPORTED_AFTER_SECONDS;
        (!is_superseded && end(old) >= now)
            .then(|| CertificateDates { matters_until, ..dates(old, source, CertificateUse::Optional) })
    };
    all.iter().filter_map(judge).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    use super::*;

    type NamedKey = (&'static str, KeyPair);

    fn issue(subject: &NamedKey, issuer: &NamedKey, last_year: i32) -> CertificateDer<'static> {
        let params = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_after = date_time_ymd(last_year, 1, 1);
            params
        };
        params(subject.0).signed_by(&subject.1, &Issuer::new(params(issuer.0), &issuer.1)).unwrap().der().clone()
    }

    fn year(number: i32) -> i64 {
        date_time_ymd(number, 1, 1).unix_timestamp()
    }

    #[test]
    fn a_chain_expires_with_the_first_certificate_that_has_no_substitute() {
        let [leaf, middle, root, rekeyed] =
            ["leaf", "middle", "root", "root"].map(|name| (name, KeyPair::generate().unwrap()));
        let chain = [issue(&leaf, &middle, 2050), issue(&middle, &root, 2040)];
        let (old_root, new_root) = (issue(&root, &root, 2030), issue(&root, &root, 2060));
        for (case, trusted, source, last_year) in [
            ("no trusted file", vec![], "chain", 2040),
            ("the root", vec![old_root.clone()], "trusted", 2030),
            ("a renewed root", vec![new_root.clone(), old_root.clone()], "chain", 2040),
            (
                "a root with the same name and another key",
                vec![old_root, issue(&rekeyed, &rekeyed, 2060)],
                "trusted",
                2030,
            ),
            ("a cross-certificate", vec![issue(&middle, &middle, 2060), new_root], "chain", 2050),
        ] {
            let path = of_chain((&chain, "chain"), (&trusted, "trusted"));
            let first = path.iter().min_by_key(|one| one.not_after).unwrap();
            assert_eq!((first.source.as_str(), first.not_after), (source, year(last_year)), "{case}");
        }
    }

    #[test]
    fn superseded_and_retired_cas_do_not_matter() {
        let [a, b, c] = ["a", "b", "a"].map(|name| (name, KeyPair::generate().unwrap()));
        let bundle = [issue(&a, &a, 2031), issue(&a, &a, 2060), issue(&b, &b, 2020), issue(&c, &c, 2040)];
        let ends = |now| {
            let all = of_bundle(&bundle, "", CertificateUse::Required, year(now));
            Vec::from_iter(all.iter().map(|one| (one.not_after, one.matters_until)))
        };
        assert_eq!(ends(2030), [(year(2060), i64::MAX), (year(2040), year(2040) + REPORTED_AFTER_SECONDS)]);
        assert_eq!(ends(2070), [(year(2060), i64::MAX)]);
    }
}
