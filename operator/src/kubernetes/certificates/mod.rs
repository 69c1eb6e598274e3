//! The controller for the certificates of members, clients and the operator. `quorate_plan::certificates` decides what
//! to issue or rotate, `issuer` generates the certificates, and `secrets` stores them.

pub mod cert_manager;
mod clients;
mod contents;
mod issuer;
mod secrets;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kube::Client;
use quorate_api::{EventReason, TlsMode, units};
use quorate_plan::certificates::{CertificateChange, CertificateHolder, CertificateInfo, CertificateInventory, InUse};
use quorate_plan::{
    CertificateSource, ClusterIdentity, Deletion, Observation, Pod, PodPhase, TlsReport, ValidatedCluster, certificates,
};
use quorate_proto::admin::v1::TlsPlane;

use super::observe;
use crate::clock;
use crate::members::AdminCredentials;
use crate::platform::ObservedCluster;
use contents::{bundle, trust_sha256};
use issuer::CertificateIssuer;
use secrets::Secrets;

pub(super) use clients::ConnectionEntries;
pub use secrets::admin_access;

/// Certificates are backdated by this much to tolerate clock skew.
const SKEW_SECONDS: i64 = 60;
/// Maximum time that clients get to trust a new CA. The grace period is a tenth of the certificate lifetime, up to this
/// limit.
const GRACE_SECONDS_MAX: i64 = 3_600;
/// The maximum number of times that one reconciliation reads and updates the Secrets, in case they never converge.
const ROUNDS_MAX: usize = 3;
/// A cluster's report of the CA bundles that it trusts is ignored after this time. A reachable cluster is observed more
/// often than this.
const TRUST_REPORT_AGE_MAX: Duration = Duration::from_secs(60);

/// Certificate lifetimes, in seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lifetimes {
    pub leaf: i64,
    pub ca: i64,
}

impl Lifetimes {
    /// Returns the time that clients get to load a change, in seconds. It counts from a certificate's `not_before`, so
    /// it includes the time by which certificates are backdated.
    fn grace_seconds(self) -> i64 {
        (self.leaf / 10).min(GRACE_SECONDS_MAX) + SKEW_SECONDS.min(self.leaf / 10)
    }
}

/// The CA bundles that one cluster uses to verify the other clusters that participate in its transactions.
#[derive(Debug)]
struct ReportedTrust {
    at: Instant,
    lineage: String,
    /// One pair for each participant: the UID with which that cluster was first created, and the digest of the CA
    /// bundle that is trusted for it.
    digests: Vec<(String, String)>,
}

/// Reconciles the certificates of all clusters and keeps the latest results.
#[derive(Debug)]
pub(super) struct CertificateController {
    lifetimes: Lifetimes,
    /// The certificates that members reported as in use, by cluster UID and member name.
    reported: Mutex<HashMap<String, BTreeMap<String, Vec<TlsPlane>>>>,
    /// The outcome of the last reconciliation, by cluster UID.
    states: Mutex<HashMap<String, CertificateState>>,
    /// The CA bundles that each cluster trusts, by the UID of that cluster.
    trusted: Mutex<HashMap<String, ReportedTrust>>,
    /// The operator's client credentials, by cluster UID, for clusters whose certificates have not been reconciled
    /// successfully since the operator started.
    loaded: Mutex<HashMap<String, Arc<AdminCredentials>>>,
}

#[derive(Debug, Clone)]
pub(super) struct CertificateState {
    pub report: TlsReport,
    pub access: Option<Arc<AdminCredentials>>,
    /// The CAs that sign member certificates, in PEM.
    cas: Option<String>,
}

/// Explains why certificate reconciliation failed. Never contains secret data.
type CertificateFault = String;

impl CertificateController {
    pub fn new(lifetimes: Lifetimes) -> CertificateController {
        CertificateController {
            lifetimes,
            reported: Mutex::default(),
            states: Mutex::default(),
            loaded: Mutex::default(),
            trusted: Mutex::default(),
        }
    }

    /// Reconciles the certificates of one cluster. `renew_only` is set if the cluster is paused or its spec is invalid:
    /// certificates are then renewed, but no CA is created or rotated. A recheck skips cert-manager's Certificates
    /// unless there is a fault.
    pub async fn reconcile(
        &self,
        client: &Client,
        cluster: &ValidatedCluster,
        observed: &Observation,
        renew_only: bool,
        is_recheck: bool,
    ) {
        let uid = cluster.identity.uid.clone();
        // If the members could not be observed, keep the previous state.
        if !observe::knows_members(observed) {
            return;
        }
        // Continue while any pod still uses TLS, even if the spec has disabled it, because that pod needs its
        // certificates.
        if cluster.tls.admin() == TlsMode::Disabled && !any_pod_uses_tls(observed) {
            self.states.lock().expect("the lock is not poisoned").remove(&uid);
            return;
        }
        // Keep the rotations that no pass has reported yet.
        let mut rotated = self.state(&uid).map(|kept| kept.report.rotated).unwrap_or_default();
        let issuer = CertificateIssuer { cluster, lifetimes: self.lifetimes };
        let secrets = Secrets { client, cluster, observed, renew_only, issuer };
        let outcome = self.work(&secrets, &mut rotated).await;
        let before = self.state(&uid);
        let is_sound = is_recheck && before.as_ref().is_some_and(|kept| kept.report.fault.is_none());
        let asked = if is_sound { None } else { self.ask_cert_manager(&secrets).await };
        let missing = secrets.missing().await;
        let mut report = TlsReport { fault: None, waits: None, rotated, not_after: None };
        let (mut access, mut cas) = before.map_or((None, None), |kept| (kept.access, kept.cas));
        // The expiry times that members report are available even if reconciliation failed.
        report.not_after = self.ends_in_use(&uid).into_iter().min();
        match outcome {
            Ok(InventoryPass { inventory, access: shown, cas: signing, fault }) => {
                cas = Some(signing);
                report.fault = fault.or_else(|| overdue(&inventory));
                let issued = inventory.held.values().map(|held| held.leaf.not_after);
                report.not_after = issued.chain(report.not_after).min();
                let switching = "members are restarted one at a time until all have the new TLS mode";
                report.waits = certificates::rotation_progress(&inventory, self.lifetimes.grace_seconds())
                    .or_else(|| cluster.tls.is_moving().then(|| switching.to_owned()));
                access = Some(newest(access, shown));
            }
            Err(fault) => report.fault = Some(fault),
        }
        report.fault = report.fault.or(asked).or(missing).or_else(|| self.expiry_problem(&uid));
        let mut kept = self.states.lock().expect("the lock is not poisoned");
        kept.insert(uid, CertificateState { report, access, cas });
    }

    /// Loads the operator's credentials if the certificates could not be reconciled. Without them, the operator could
    /// not query the members and would report all of them as down.
    pub async fn load_credentials(&self, client: &Client, identity: &ClusterIdentity, observed: &Observation) {
        let loaded = || self.loaded.lock().expect("the lock is not poisoned");
        let has_access = self.state(&identity.uid).is_some_and(|kept| kept.access.is_some());
        if has_access || !any_pod_uses_tls(observed) {
            loaded().remove(&identity.uid);
        } else if let Ok(access) = admin_access(client, identity).await {
            let mut loaded = loaded();
            let access = newest(loaded.remove(&identity.uid), access);
            loaded.insert(identity.uid.clone(), access);
        }
    }

    /// Returns the PEM of the CAs that sign this cluster's member certificates, if the operator issues them.
    pub fn cas(&self, uid: &str) -> Option<String> {
        self.state(uid)?.cas
    }

    /// Returns the client credentials that the operator presents to this cluster's members.
    pub fn credentials(&self, uid: &str) -> Option<Arc<AdminCredentials>> {
        let loaded = || self.loaded.lock().expect("the lock is not poisoned").get(uid).cloned();
        self.state(uid).and_then(|kept| kept.access).or_else(loaded)
    }

    /// Requests certificates from cert-manager. Returns a message if that fails or a certificate is not ready.
    async fn ask_cert_manager(&self, secrets: &Secrets<'_>) -> Option<CertificateFault> {
        let Secrets { client, cluster, observed, .. } = secrets;
        let staying = observed.records.iter().filter(|record| record.deletion == Deletion::No);
        let records: Vec<String> = staying.map(|record| record.name.clone()).collect();
        let wanted = cert_manager::wanted(&cluster.identity, &cluster.tls, &records);
        if secrets.renew_only || wanted.is_empty() {
            return None;
        }
        let owner_of = |record: &str| secrets.record_uid(record).map(str::to_owned);
        match cert_manager::ask(client, &cluster.identity, &wanted, owner_of).await {
            Ok(waits) => waits,
            Err(fault) => Some(fault),
        }
    }

    fn state(&self, uid: &str) -> Option<CertificateState> {
        self.states.lock().expect("the lock is not poisoned").get(uid).cloned()
    }

    /// Returns the cluster's certificate status. Each certificate rotation is included in only one result.
    pub fn status(&self, uid: &str) -> Option<TlsReport> {
        let mut kept = self.states.lock().expect("the lock is not poisoned");
        let kept = kept.get_mut(uid)?;
        let mut shown = kept.report.clone();
        kept.report.rotated.clear();
        shown.fault = shown.fault.or_else(|| self.expiry_problem(uid));
        Some(shown)
    }

    /// Whether certificates were rotated since the last call of [`CertificateController::status`].
    pub fn has_rotated(&self, uid: &str) -> bool {
        self.state(uid).is_some_and(|kept| !kept.report.rotated.is_empty())
    }

    /// Drops the state of a deleted cluster.
    pub fn forget(&self, uid: &str) {
        self.states.lock().expect("the lock is not poisoned").remove(uid);
        self.reported.lock().expect("the lock is not poisoned").remove(uid);
        self.loaded.lock().expect("the lock is not poisoned").remove(uid);
        self.trusted.lock().expect("the lock is not poisoned").remove(uid);
    }

    /// Records the certificates and CA bundles that members reported in this pass.
    pub fn note_in_use(&self, identity: &ClusterIdentity, seen: &ObservedCluster) {
        let uid = identity.uid.as_str();
        let mut heard = self.reported.lock().expect("the lock is not poisoned");
        heard.insert(uid.to_owned(), seen.tls.clone());
        let newest = seen.observation.reports.iter().max_by_key(|report| report.applied_index);
        let trusted = newest.and_then(|report| report.settings.as_ref()).map(quorate_plan::cas_by_cluster);
        let digests = trusted.into_iter().flatten().map(|(cluster, pem)| (cluster, trust_sha256(pem.as_bytes())));
        let mut all = self.trusted.lock().expect("the lock is not poisoned");
        all.insert(
            uid.to_owned(),
            ReportedTrust { at: Instant::now(), lineage: identity.lineage.clone(), digests: digests.collect() },
        );
    }

    /// Returns the digests of the CA bundles that transaction participants use to verify this cluster's members. This
    /// cluster itself counts as a participant. A participant that was not observed recently is skipped: it is inactive,
    /// and its bundle will be updated before it participates again.
    fn trusted_elsewhere(&self, uid: &str) -> BTreeSet<String> {
        let all = self.trusted.lock().expect("the lock is not poisoned");
        let Some(ReportedTrust { digests: participants, lineage, .. }) = all.get(uid) else { return BTreeSet::new() };
        // Any cluster can list this cluster as a participant, so count only the clusters that this cluster also lists.
        let takes_part = |other: &str| participants.iter().any(|(cluster, _)| cluster == other);
        let heard =
            all.iter().filter(|(_, heard)| heard.at.elapsed() < TRUST_REPORT_AGE_MAX && takes_part(&heard.lineage));
        let trusted = heard.flat_map(|(_, heard)| &heard.digests).filter(|(cluster, _)| cluster == lineage);
        trusted.map(|(_, digest)| digest.clone()).collect()
    }

    /// Returns the expiry times of the certificates that members use, from any issuer.
    fn ends_in_use(&self, uid: &str) -> Vec<i64> {
        let heard = self.reported.lock().expect("the lock is not poisoned");
        let listeners = heard.get(uid).into_iter().flat_map(BTreeMap::values).flatten();
        listeners.filter(|listener| !listener.leaf_sha256.is_empty()).map(|listener| listener.not_after).collect()
    }

    /// Returns a fault if a certificate in use has expired or is about to expire, regardless of its issuer.
    fn expiry_problem(&self, uid: &str) -> Option<CertificateFault> {
        let heard = self.reported.lock().expect("the lock is not poisoned");
        expiry_fault(heard.get(uid)?, now_seconds())
    }

    /// Applies certificate changes until no change is left. If one certificate's Secret has a fault, the other
    /// certificates are still updated, but CA rotation is paused.
    async fn work(
        &self,
        secrets: &Secrets<'_>,
        rotated: &mut Vec<(EventReason, String)>,
    ) -> Result<InventoryPass, CertificateFault> {
        // Skip member StatefulSets that are being deleted, because their Secrets would be garbage collected
        // immediately.
        let staying = secrets.observed.records.iter().filter(|record| record.deletion == Deletion::No);
        let members = staying.map(|record| CertificateHolder::Member(record.name.clone()));
        // The client certificate has the same issuer as the members' server certificates, so the operator issues it
        // only if it also issues those server certificates.
        let client =
            (secrets.cluster.tls.client.source == CertificateSource::Operator).then_some(CertificateHolder::Client);
        let holders: Vec<CertificateHolder> = members.chain([CertificateHolder::Admin]).chain(client).collect();
        let rotate = secrets.cluster.rotate_ca.as_deref().filter(|_| !secrets.renew_only);
        let grace = self.lifetimes.grace_seconds();
        let mut faults = BTreeMap::<CertificateHolder, CertificateFault>::new();
        for _ in 0..ROUNDS_MAX {
            let ([ca, admin], mut inventory) = secrets.inventory(&holders, self.in_use(secrets), &mut faults).await?;
            inventory.trusted_elsewhere = self.trusted_elsewhere(&secrets.cluster.identity.uid);
            let able: Vec<CertificateHolder> =
                holders.iter().filter(|holder| !faults.contains_key(holder)).cloned().collect();
            let mut changes = certificates::changes(&inventory, &able, now_seconds(), grace, rotate);
            changes.retain(|change| faults.is_empty() || !change.is_phase());
            if secrets.renew_only && inventory.cas.is_none() {
                return Err("the cluster has no certificate authority, and none is created while spec.paused is true or the spec is invalid".to_owned());
            }
            if changes.is_empty() {
                let access = secrets.access(admin).await?;
                let pem = bundle(&ca.and_then(|secret| secret.data).unwrap_or_default());
                let cas = String::from_utf8(pem).map_err(|_| "the CA bundle is not PEM")?;
                return Ok(InventoryPass { inventory, access, cas, fault: faults.into_values().next() });
            }
            for change in &changes {
                match (secrets.apply_change(change, ca.as_ref()).await, change.holder()) {
                    (Ok(()), _) => rotated.extend(change_event(change, &inventory)),
                    (Err(fault), Some(holder)) => drop(faults.insert(holder.clone(), fault)),
                    (Err(fault), None) => return Err(fault),
                }
            }
        }
        Err("the certificates keep changing; check whether another controller writes to this cluster's Secrets"
            .to_owned())
    }

    /// For each running pod that uses TLS, returns the operator-issued certificates and trust bundles that it reported.
    fn in_use(&self, secrets: &Secrets<'_>) -> BTreeMap<String, Option<InUse>> {
        let Secrets { cluster, observed, .. } = secrets;
        let heard = self.reported.lock().expect("the lock is not poisoned");
        let said = heard.get(&cluster.identity.uid);
        let ours = |listener: &&TlsPlane| match listener.role.as_str() {
            "client" => cluster.tls.client.source == CertificateSource::Operator,
            "peer" => cluster.tls.peer.source == CertificateSource::Operator,
            _ => true,
        };
        let of = |record: &String| {
            let listeners = said?.get(record)?.iter().filter(|p| !p.leaf_sha256.is_empty()).filter(ours);
            let (leaf_sha256s, trust_sha256s) =
                listeners.map(|p| (p.leaf_sha256.clone(), p.trust_sha256.clone())).unzip();
            Some(InUse { leaf_sha256s, trust_sha256s })
        };
        let running = observed.records.iter().filter(|record| record.pod.as_ref().is_some_and(uses_tls));
        running.map(|record| (record.name.clone(), of(&record.name))).collect()
    }
}

/// Returns `known` if it has the same credentials as `shown`, so that existing connections stay open. Otherwise returns
/// `shown`.
fn newest(known: Option<Arc<AdminCredentials>>, shown: AdminCredentials) -> Arc<AdminCredentials> {
    known.filter(|known| known.sha256 == shown.sha256).unwrap_or_else(|| Arc::new(shown))
}

/// The result of reconciling a cluster's Secrets.
struct InventoryPass {
    inventory: CertificateInventory,
    access: AdminCredentials,
    /// The trusted CAs, in PEM.
    cas: String,
    /// The first fault that affected only a single certificate Secret.
    fault: Option<CertificateFault>,
}

fn uses_tls(pod: &Pod) -> bool {
    matches!(pod.phase, PodPhase::Running | PodPhase::Unknown) && pod.tls_modes.admin() != TlsMode::Disabled
}

fn any_pod_uses_tls(observed: &Observation) -> bool {
    observed.records.iter().any(|record| record.pod.as_ref().is_some_and(uses_tls))
}

/// Returns the reason and the text of the Event for a change, or `None` if the change replaces nothing.
fn change_event(change: &CertificateChange, before: &CertificateInventory) -> Option<(EventReason, String)> {
    let text = match change {
        CertificateChange::CreateCa if !(before.held.is_empty() && before.running.is_empty()) => {
            let text = "the Secret of the certificate authority was missing, so the operator created a new one and reissues \
                        all certificates. New connections fail until members and clients have loaded the new files";
            return Some((EventReason::AuthorityReplaced, text.to_owned()));
        }
        CertificateChange::Issue(holder) if before.held.contains_key(holder) => {
            let whose = match holder {
                CertificateHolder::Member(name) => name,
                CertificateHolder::Admin => "the operator",
                CertificateHolder::Client => "clients",
            };
            format!("{whose} got a new certificate")
        }
        CertificateChange::TrustNext => {
            "members now trust a new certificate authority in addition to the old one".to_owned()
        }
        CertificateChange::IssueByNext => "the new certificate authority now issues the certificates".to_owned(),
        CertificateChange::DropPrevious => "members no longer trust the old certificate authority".to_owned(),
        CertificateChange::CreateCa | CertificateChange::Issue(_) | CertificateChange::Trust(_) => return None,
    };
    Some((EventReason::CertificateRotated, text))
}

fn now_seconds() -> i64 {
    i64::try_from(clock::now_ms() / 1_000).unwrap_or(i64::MAX)
}

/// Reports an operator-issued certificate that was not renewed in time.
fn overdue(inventory: &CertificateInventory) -> Option<CertificateFault> {
    let now = now_seconds();
    let (holder, held) = inventory.held.iter().find(|(_, held)| held.leaf.is_overdue(now))?;
    let until = ends(held.leaf.not_after);
    // A certificate also becomes overdue if its CA is about to expire, because it cannot outlive its issuer.
    Some(format!("the certificate of {holder:?} expires at {until} and was not renewed; the operator's log says why"))
}

/// Returns a fault if a member uses a certificate that has expired or is overdue for renewal.
fn expiry_fault(heard: &BTreeMap<String, Vec<TlsPlane>>, now: i64) -> Option<CertificateFault> {
    let of_all = heard.iter().flat_map(|(record, listeners)| listeners.iter().map(move |p| (record, p)));
    let shown: Vec<_> = of_all.filter(|(_, listener)| !listener.leaf_sha256.is_empty()).collect();
    if let Some((record, listener)) = shown.iter().find(|(_, listener)| listener.not_after <= now) {
        let role = &listener.role;
        return Some(format!("the {role} certificate that {record} uses has expired; renew its Secret"));
    }
    let is_overdue = |listener: &TlsPlane| {
        let TlsPlane { not_before, not_after, .. } = *listener;
        CertificateInfo { sha256: String::new(), not_before, not_after }.is_overdue(now)
    };
    let (record, listener) = shown.iter().find(|(_, listener)| is_overdue(listener))?;
    let (role, until) = (&listener.role, ends(listener.not_after));
    Some(format!("the {role} certificate that {record} uses expires at {until} and was not renewed; renew its Secret"))
}

fn ends(not_after: i64) -> String {
    units::rfc3339(u64::try_from(not_after).unwrap_or_default().saturating_mul(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_reports_each_rotation_once() {
        let controller = CertificateController::new(Lifetimes { leaf: 3_000, ca: 9_000 });
        let rotated = vec![(EventReason::CertificateRotated, "orders-x: a new certificate".to_owned())];
        let report =
            TlsReport { fault: None, waits: Some("a mode".to_owned()), rotated: rotated.clone(), not_after: Some(7) };
        controller
            .states
            .lock()
            .unwrap()
            .insert("2f1c".to_owned(), CertificateState { report, access: None, cas: None });
        let shown = || controller.status("2f1c").map(|report| (report.rotated, report.waits, report.not_after));
        assert_eq!(shown(), Some((rotated, Some("a mode".to_owned()), Some(7))));
        assert_eq!(shown(), Some((Vec::new(), Some("a mode".to_owned()), Some(7))));
        controller.forget("2f1c");
        assert_eq!(shown(), None);
    }

    #[test]
    fn a_certificate_overdue_for_renewal_is_reported_before_it_expires() {
        let fault_at = |now: i64| {
            let listener = TlsPlane {
                role: "client".to_owned(),
                mode: "required".to_owned(),
                leaf_sha256: "a".to_owned(),
                trust_sha256: String::new(),
                not_before: 1,
                not_after: 1_000,
            };
            expiry_fault(&BTreeMap::from([("orders-x".to_owned(), vec![listener])]), now).unwrap_or_default()
        };
        assert_eq!(fault_at(850), "", "the certificate is due for renewal but not overdue");
        assert!(fault_at(910).contains("client certificate that orders-x uses expires at 1970-01-01T00:16:40Z"));
        assert!(fault_at(1_000).contains("has expired"));
    }

    #[test]
    fn creating_a_ca_is_a_warning_only_if_certificates_exist() {
        let mut inventory = CertificateInventory::default();
        assert_eq!(change_event(&CertificateChange::CreateCa, &inventory), None);
        inventory.running.insert("orders-x".to_owned(), None);
        let (reason, _) = change_event(&CertificateChange::CreateCa, &inventory).expect("an Event");
        assert_eq!((reason, reason.tags()), (EventReason::AuthorityReplaced, &["Warning"][..]));
    }

    #[test]
    fn debug_output_omits_the_private_key() {
        let access = AdminCredentials::new(b"ca".to_vec(), b"cert".to_vec(), b"the-key".to_vec());
        assert!(!format!("{access:?}").contains("the-key"));
    }
}
