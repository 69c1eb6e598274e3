//! Certificates that the operator issues: what is to be made, exchanged or dropped next. Knows times and digests, never a key.
//!
//! An authority is exchanged in three phases, so that at no time anybody meets a certificate it does not trust: the new one is
//! trusted beside the old one; certificates by the new one are issued; the old one is dropped. A phase ends when every member
//! that runs has said that it uses what the phase gave it, and when clients have had time to.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::TlsMode;

/// What is known of one certificate. Times in seconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateInfo {
    pub sha256: String,
    pub not_before: i64,
    pub not_after: i64,
}

impl CertificateInfo {
    /// Past two thirds of its life.
    fn is_due(&self, now: i64) -> bool {
        now.saturating_sub(self.not_before) >= (self.not_after - self.not_before) / 3 * 2
    }

    /// A certificate cannot outlive its issuer, so one that already ends with it is not renewed.
    pub fn needs_renewal(&self, issuer: &CertificateInfo, now: i64) -> bool {
        self.is_due(now) && self.not_after < issuer.not_after
    }

    /// It was to be renewed at two thirds of its life, and has a tenth left: whoever is to do it does not.
    pub fn is_overdue(&self, now: i64) -> bool {
        now.saturating_sub(self.not_before) >= (self.not_after - self.not_before) / 10 * 9
    }
}

/// The authorities of one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authorities {
    /// Issues.
    pub issuer: CertificateInfo,
    /// Trusted already, issues next.
    pub next: Option<CertificateInfo>,
    /// Trusted still, issues no more.
    pub previous: Option<CertificateInfo>,
    /// Of the file that holds all of them.
    pub trust_sha256: String,
}

/// Who holds a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum CertificateHolder {
    Member(String),
    /// The operator itself.
    Admin,
    Client,
}

/// What a holder was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedCertificate {
    /// Of the one that ends first, where it has several.
    pub leaf: CertificateInfo,
    pub leaf_sha256s: BTreeSet<String>,
    pub issuer_sha256: String,
    pub trust_sha256: String,
}

/// What a member says it uses, on the ports that use our certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InUse {
    pub leaf_sha256s: BTreeSet<String>,
    pub trust_sha256s: BTreeSet<String>,
}

/// Everything there is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CertificateInventory {
    pub authorities: Option<Authorities>,
    pub held: BTreeMap<CertificateHolder, IssuedCertificate>,
    /// Of each member that runs: what it uses, if it could be asked.
    pub running: BTreeMap<String, Option<InUse>>,
    /// By what members of other clusters know those of this one: see `trust_sha256` of `Authorities`.
    pub trusted_elsewhere: BTreeSet<String>,
}

/// One thing to do. Each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificateChange {
    CreateAuthority,
    /// First phase: another authority is trusted.
    TrustNext,
    /// Second phase: it issues from now on.
    IssueByNext,
    /// Third phase: the old one is trusted no more.
    DropPrevious,
    /// A new certificate, and what is trusted now.
    Issue(CertificateHolder),
    /// What is trusted now; the certificate stays.
    Trust(CertificateHolder),
}

impl CertificateChange {
    /// Whom it is for; nobody when it is about the authority.
    pub fn holder(&self) -> Option<&CertificateHolder> {
        match self {
            CertificateChange::Issue(holder) | CertificateChange::Trust(holder) => Some(holder),
            CertificateChange::CreateAuthority
            | CertificateChange::TrustNext
            | CertificateChange::IssueByNext
            | CertificateChange::DropPrevious => None,
        }
    }

    /// Part of an exchange of authorities, which waits for everybody.
    pub fn is_phase(&self) -> bool {
        matches!(self, CertificateChange::TrustNext | CertificateChange::IssueByNext | CertificateChange::DropPrevious)
    }
}

/// What is to be done now, all of it, in order. `wanted` is everybody who needs a certificate; `grace_seconds` is what
/// clients get to take what changed; `rotate` is the authority that a person wants exchanged before its time.
pub fn changes(
    inventory: &CertificateInventory,
    wanted: &[CertificateHolder],
    now: i64,
    grace_seconds: i64,
    rotate: Option<&str>,
) -> Vec<CertificateChange> {
    let Some(authorities) = &inventory.authorities else { return vec![CertificateChange::CreateAuthority] };
    let mut changes: Vec<CertificateChange> =
        wanted.iter().filter_map(|holder| due(inventory, authorities, holder, now)).collect();
    if changes.is_empty() {
        changes.extend(next_phase(inventory, authorities, wanted, now, grace_seconds, rotate));
    }
    changes
}

fn due(
    inventory: &CertificateInventory,
    authorities: &Authorities,
    holder: &CertificateHolder,
    now: i64,
) -> Option<CertificateChange> {
    match inventory.held.get(holder) {
        None => Some(CertificateChange::Issue(holder.clone())),
        Some(held) if held.issuer_sha256 != authorities.issuer.sha256 => Some(CertificateChange::Issue(holder.clone())),
        Some(held) if held.leaf.needs_renewal(&authorities.issuer, now) => {
            Some(CertificateChange::Issue(holder.clone()))
        }
        Some(held) if held.trust_sha256 != authorities.trust_sha256 => Some(CertificateChange::Trust(holder.clone())),
        Some(_) => None,
    }
}

/// Other clusters may be paused, or broken: the exchange goes on without them after this. Transactions with them pause until they are told.
const ELSEWHERE_SECONDS_MAX: i64 = 3_600;

/// Everybody holds what they should; whether they use it decides about the next phase.
fn next_phase(
    inventory: &CertificateInventory,
    authorities: &Authorities,
    wanted: &[CertificateHolder],
    now: i64,
    grace_seconds: i64,
    rotate: Option<&str>,
) -> Option<CertificateChange> {
    let Authorities { issuer, next, previous, trust_sha256 } = authorities;
    let trusts = |used: &InUse| used.trust_sha256s.iter().all(|trust| trust == trust_sha256);
    if previous.is_some() {
        let shown = |name: &String, used: &InUse| {
            let held = inventory.held.get(&CertificateHolder::Member(name.clone()));
            held.is_some_and(|held| used.leaf_sha256s.is_subset(&held.leaf_sha256s))
        };
        let all = inventory.running.iter().all(|(name, used)| used.as_ref().is_some_and(|used| shown(name, used)));
        let newest =
            wanted.iter().filter_map(|holder| inventory.held.get(holder)).map(|held| held.leaf.not_before).max();
        let is_time = newest.is_some_and(|newest| now >= newest.saturating_add(grace_seconds));
        return (all && is_time).then_some(CertificateChange::DropPrevious);
    }
    if let Some(next) = next {
        let all = inventory.running.values().all(|used| used.as_ref().is_some_and(trusts))
            && (inventory.trusted_elsewhere.iter().all(|trust| trust == trust_sha256)
                || now >= next.not_before.saturating_add(ELSEWHERE_SECONDS_MAX));
        let is_time = now >= next.not_before.saturating_add(grace_seconds);
        // Nobody believes an authority that has ended, nor can members be asked with its certificates: there is nothing to wait for.
        let is_over = issuer.not_after <= now;
        return ((all && is_time) || is_over).then_some(CertificateChange::IssueByNext);
    }
    // Moot once another one issues: who asks need not take it back.
    let is_asked = rotate == Some(issuer.sha256.as_str());
    (is_asked || issuer.is_due(now)).then_some(CertificateChange::TrustNext)
}

/// The mode to give members now, so that those who run one mode and those who run another still understand each other: between
/// plain text only and TLS only there is both.
pub fn mode_now(wanted: TlsMode, running: impl IntoIterator<Item = TlsMode>) -> TlsMode {
    let opposite = match wanted {
        TlsMode::Disabled => TlsMode::Required,
        TlsMode::Required => TlsMode::Disabled,
        TlsMode::Preferred => return wanted,
    };
    if running.into_iter().any(|mode| mode == opposite) { TlsMode::Preferred } else { wanted }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: i64 = 10;

    fn certificate(name: &str, not_before: i64) -> CertificateInfo {
        CertificateInfo { sha256: name.to_owned(), not_before, not_after: not_before + 3_000 }
    }

    /// Carries changes out, as the shell does.
    fn carry_out(inventory: &mut CertificateInventory, change: &CertificateChange, now: i64) {
        let fresh = certificate(&format!("ca{now}"), now);
        let trust = |a: &Authorities| {
            let all = [Some(&a.issuer), a.next.as_ref(), a.previous.as_ref()];
            all.into_iter().flatten().map(|c| c.sha256.clone()).collect::<Vec<_>>().join("+")
        };
        match (change, &mut inventory.authorities) {
            (CertificateChange::CreateAuthority, slot @ None) => {
                *slot = Some(Authorities { issuer: fresh, next: None, previous: None, trust_sha256: String::new() });
            }
            (CertificateChange::TrustNext, Some(a)) => a.next = Some(fresh),
            (CertificateChange::IssueByNext, Some(a)) => {
                let next = a.next.take().expect("there is a next one");
                a.previous = Some(std::mem::replace(&mut a.issuer, next));
            }
            (CertificateChange::DropPrevious, Some(a)) => a.previous = None,
            (CertificateChange::Issue(holder), Some(a)) => {
                let not_after = (now + 2_000).min(a.issuer.not_after);
                let leaf = CertificateInfo { not_after, ..certificate(&format!("{holder:?}{now}"), now) };
                let held = IssuedCertificate {
                    leaf_sha256s: BTreeSet::from([leaf.sha256.clone()]),
                    leaf,
                    issuer_sha256: a.issuer.sha256.clone(),
                    trust_sha256: a.trust_sha256.clone(),
                };
                inventory.held.insert(holder.clone(), held);
            }
            (CertificateChange::Trust(holder), Some(a)) => {
                inventory.held.get_mut(holder).expect("it holds one").trust_sha256 = a.trust_sha256.clone();
            }
            (change, _) => panic!("{change:?} makes no sense now"),
        }
        if let Some(a) = &mut inventory.authorities {
            a.trust_sha256 = trust(a);
        }
    }

    /// A member takes what it holds.
    fn take(inventory: &mut CertificateInventory, name: &str) {
        let held = inventory.held[&CertificateHolder::Member(name.to_owned())].clone();
        let used = InUse { leaf_sha256s: held.leaf_sha256s, trust_sha256s: BTreeSet::from([held.trust_sha256]) };
        inventory.running.insert(name.to_owned(), Some(used));
    }

    /// Every certificate in use is trusted by everybody else, at every step, whoever is slow.
    fn assert_understood(inventory: &CertificateInventory) {
        let issuer_of = |leaf: &String| {
            inventory.held.values().find(|h| h.leaf_sha256s.contains(leaf)).map(|h| h.issuer_sha256.clone())
        };
        for (name, used) in &inventory.running {
            for (other, theirs) in &inventory.running {
                let (Some(used), Some(theirs)) = (used, theirs) else { continue };
                for issuer in theirs.leaf_sha256s.iter().filter_map(issuer_of) {
                    let trusted = used.trust_sha256s.iter().all(|trust| trust.contains(&issuer));
                    assert!(trusted, "{name} does not trust {other}: {issuer} of {used:?}");
                }
            }
        }
    }

    #[test]
    fn an_authority_is_exchanged_in_three_phases_and_nobody_meets_a_stranger() {
        let wanted = [
            CertificateHolder::Member("a".to_owned()),
            CertificateHolder::Member("b".to_owned()),
            CertificateHolder::Admin,
            CertificateHolder::Client,
        ];
        let mut inventory = CertificateInventory::default();
        let mut seen = Vec::new();
        for now in (0..2_600).step_by(5) {
            for change in changes(&inventory, &wanted, now, GRACE, None) {
                if !matches!(change, CertificateChange::Issue(_) | CertificateChange::Trust(_)) {
                    seen.push(change.clone());
                }
                carry_out(&mut inventory, &change, now);
            }
            // One takes at once what it is given, the other late.
            if inventory.held.len() == 4 {
                take(&mut inventory, "a");
                if now % 300 == 0 || !inventory.running.contains_key("b") {
                    take(&mut inventory, "b");
                }
            }
            assert_understood(&inventory);
        }
        let phases = [
            CertificateChange::CreateAuthority,
            CertificateChange::TrustNext,
            CertificateChange::IssueByNext,
            CertificateChange::DropPrevious,
        ];
        assert_eq!(seen, phases);
    }

    #[test]
    fn a_member_that_cannot_be_asked_holds_up_the_exchange_and_not_the_renewal() {
        let wanted = [CertificateHolder::Member("a".to_owned()), CertificateHolder::Admin];
        let mut inventory = CertificateInventory::default();
        for now in [0, 1, 2] {
            for change in changes(&inventory, &wanted, now, GRACE, None) {
                carry_out(&mut inventory, &change, now);
            }
        }
        inventory.running.insert("a".to_owned(), None);
        let mut issued = 0;
        for now in (2_000..2_900).step_by(50) {
            for change in changes(&inventory, &wanted, now, GRACE, None) {
                assert!(
                    !matches!(change, CertificateChange::IssueByNext | CertificateChange::DropPrevious),
                    "{change:?}"
                );
                issued += usize::from(matches!(change, CertificateChange::Issue(_)));
                carry_out(&mut inventory, &change, now);
            }
        }
        assert_eq!(issued, 2, "each is renewed once");
    }

    #[test]
    fn another_cluster_that_does_not_know_the_next_authority_yet_holds_up_the_exchange() {
        let wanted = [CertificateHolder::Admin];
        let mut inventory = CertificateInventory::default();
        for now in [0, 1] {
            changes(&inventory, &wanted, now, GRACE, None).iter().for_each(|c| carry_out(&mut inventory, c, now));
        }
        let before = inventory.authorities.clone().unwrap();
        inventory.trusted_elsewhere.insert(before.trust_sha256);
        let phases = |inventory: &mut CertificateInventory, times: std::ops::Range<i64>| {
            let mut seen = Vec::new();
            for now in times {
                for change in changes(inventory, &wanted, now, GRACE, Some(&before.issuer.sha256)) {
                    carry_out(inventory, &change, now);
                    seen.extend(change.is_phase().then_some(change));
                }
            }
            seen
        };
        assert_eq!(phases(&mut inventory, 2..100), [CertificateChange::TrustNext], "nobody else knows it yet");
        inventory.trusted_elsewhere = BTreeSet::from([inventory.authorities.clone().unwrap().trust_sha256]);
        let rest = [CertificateChange::IssueByNext, CertificateChange::DropPrevious];
        assert_eq!(phases(&mut inventory, 100..200), rest);
    }

    #[test]
    fn an_authority_that_has_ended_is_replaced_though_nobody_can_be_asked() {
        let wanted = [CertificateHolder::Member("a".to_owned()), CertificateHolder::Admin];
        let mut inventory = CertificateInventory::default();
        for now in [0, 1, 2] {
            changes(&inventory, &wanted, now, GRACE, None).iter().for_each(|c| carry_out(&mut inventory, c, now));
        }
        let ends = inventory.authorities.as_ref().map(|a| a.issuer.not_after).unwrap();
        // Leaves by it end with it, and nothing better can be made of it.
        inventory.held.values_mut().for_each(|held| held.leaf.not_after = ends);
        inventory.running.insert("a".to_owned(), None);
        let mut seen = Vec::new();
        for now in (ends + 1)..(ends + 10) {
            for change in changes(&inventory, &wanted, now, GRACE, None) {
                carry_out(&mut inventory, &change, now);
                seen.push(change);
            }
        }
        let issued = seen.iter().filter(|c| matches!(c, CertificateChange::Issue(_))).count();
        let phases: Vec<_> = seen.iter().filter(|c| c.is_phase()).collect();
        assert_eq!(
            phases,
            [&CertificateChange::TrustNext, &CertificateChange::IssueByNext],
            "the old one is dropped when members say so"
        );
        assert_eq!(issued, 2, "each once: {seen:?}");
    }

    #[test]
    fn an_authority_is_exchanged_before_its_time_when_a_person_names_it() {
        let wanted = [CertificateHolder::Admin];
        let mut inventory = CertificateInventory::default();
        for now in [0, 1] {
            changes(&inventory, &wanted, now, GRACE, None).iter().for_each(|c| carry_out(&mut inventory, c, now));
        }
        let asked = inventory.authorities.as_ref().map(|a| a.issuer.sha256.clone());
        assert_eq!(changes(&inventory, &wanted, 2, GRACE, Some("another")), []);
        let mut seen = Vec::new();
        for now in 2..100 {
            for change in changes(&inventory, &wanted, now, GRACE, asked.as_deref()) {
                carry_out(&mut inventory, &change, now);
                seen.push(change);
            }
        }
        let phases: Vec<_> =
            seen.iter().filter(|c| !matches!(c, CertificateChange::Issue(_) | CertificateChange::Trust(_))).collect();
        assert_eq!(
            phases,
            [&CertificateChange::TrustNext, &CertificateChange::IssueByNext, &CertificateChange::DropPrevious],
            "once, and no more"
        );
    }

    #[test]
    fn between_plain_text_and_tls_there_is_both() {
        use TlsMode::{Disabled, Preferred, Required};
        assert_eq!(mode_now(Required, []), Required);
        assert_eq!(mode_now(Required, [Preferred, Required]), Required);
        assert_eq!(mode_now(Required, [Preferred, Disabled]), Preferred);
        assert_eq!(mode_now(Disabled, [Required]), Preferred);
        assert_eq!(mode_now(Disabled, [Preferred]), Disabled);
        assert_eq!(mode_now(Preferred, [Disabled]), Preferred);
    }
}
