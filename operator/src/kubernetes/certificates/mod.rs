//! Certificates of the members, of clients and of the operator itself: the controller that keeps them for every cluster, and what it
//! remembers. `quorate_plan::certificates` decides what is issued or exchanged; `issuer` makes it, `secrets` reads and writes it.

pub mod cert_manager;
mod clients;
mod contents;
mod issuer;
mod secrets;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kube::Client;
use quorate_api::{TlsMode, units};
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

/// Certificates are valid a little before they are made: clocks differ. In seconds.
const SKEW_SECONDS: i64 = 60;
/// Most that clients get to take a new authority, in seconds; a tenth of a certificate's life where that is less.
const GRACE_SECONDS_MAX: i64 = 3_600;
/// What is done in one pass follows from what was done before it; more rounds than phases make no sense.
const ROUNDS_MAX: usize = 3;
/// Every cluster that answers is heard of more often.
const HEARD_LATELY: Duration = Duration::from_secs(60);

/// How long certificates live, in seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lifetimes {
    pub leaf: i64,
    pub authority: i64,
}

/// By which authorities members of one cluster know those of others.
#[derive(Debug)]
struct TrustHeard {
    at: Instant,
    lineage: String,
    /// The lineage of the other cluster, and a digest of its authorities.
    digests: Vec<(String, String)>,
}

/// Reconciles the certificates of all clusters, and remembers how they stand.
#[derive(Debug)]
pub(super) struct CertificateController {
    lifetimes: Lifetimes,
    /// The certificates that members reported to use, by cluster UID and record.
    reported: Mutex<HashMap<String, BTreeMap<String, Vec<TlsPlane>>>>,
    /// The outcome of the last reconciliation, by cluster UID.
    states: Mutex<HashMap<String, CertificateState>>,
    /// By the UID of the cluster whose members said so.
    trusted: Mutex<HashMap<String, TrustHeard>>,
    /// The operator's credentials where no reconciliation has succeeded since the operator started, by cluster UID.
    loaded: Mutex<HashMap<String, Arc<AdminCredentials>>>,
}

#[derive(Debug, Clone)]
pub(super) struct CertificateState {
    pub report: TlsReport,
    pub access: Option<Arc<AdminCredentials>>,
    /// Those that sign for members, in PEM.
    authorities: Option<String>,
}

/// Why certificates could not be kept; the text holds nothing secret.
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

    /// Reconciles the certificates of one cluster with its spec and with what was observed in this pass. One that is paused, or whose spec is
    /// refused, is only kept running (`renew_only`): certificates are renewed, but no authority is created or exchanged.
    pub async fn reconcile(
        &self,
        client: &Client,
        cluster: &ValidatedCluster,
        observed: &Observation,
        renew_only: bool,
    ) {
        let uid = cluster.identity.uid.clone();
        // Nothing is decided from absences; what was known stays.
        if !observe::knows_members(observed) {
            return;
        }
        // A pod may still use TLS although the spec no longer asks for it, and then needs its certificates.
        if cluster.tls.admin() == TlsMode::Disabled && !any_pod_uses_tls(observed) {
            self.states.lock().expect("no panic happens while this is written").remove(&uid);
            return;
        }
        let mut rotated = Vec::new();
        let issuer = CertificateIssuer { cluster, lifetimes: self.lifetimes };
        let secrets = Secrets { client, cluster, observed, renew_only, issuer };
        let outcome = self.work(&secrets, &mut rotated).await;
        let asked = self.ask_cert_manager(&secrets).await;
        let missing = secrets.missing().await;
        let mut report = TlsReport { fault: None, waits: None, rotated, not_after: None };
        let before = self.state(&uid);
        let (mut access, mut authorities) = before.map_or((None, None), |kept| (kept.access, kept.authorities));
        // Whatever went wrong, members say when theirs end.
        report.not_after = self.ends_in_use(&uid).into_iter().min();
        match outcome {
            Ok(InventoryPass { inventory, access: shown, authorities: signing, fault }) => {
                authorities = Some(signing);
                report.fault = fault.or_else(|| overdue(&inventory));
                let issued = inventory.held.values().map(|held| held.leaf.not_after);
                report.not_after = issued.chain(report.not_after).min();
                let moving = inventory.authorities.as_ref().is_some_and(|a| a.next.is_some() || a.previous.is_some());
                report.waits = if moving {
                    Some("the certificate authority is being replaced; members and clients get time to trust the new one".to_owned())
                } else if cluster.tls.is_moving() {
                    Some("members are being switched to the new TLS mode, one at a time".to_owned())
                } else {
                    None
                };
                access = Some(newest(access, shown));
            }
            Err(fault) => report.fault = Some(fault),
        }
        report.fault = report.fault.or(asked).or(missing).or_else(|| self.in_danger(&uid));
        let mut kept = self.states.lock().expect("no panic happens while this is written");
        kept.insert(uid, CertificateState { report, access, authorities });
    }

    /// Reads the operator's own credentials where the certificates could not be reconciled: without them, the operator could not ask the members
    /// for their state and would take all of them for down.
    pub async fn load_credentials(&self, client: &Client, identity: &ClusterIdentity, observed: &Observation) {
        let loaded = || self.loaded.lock().expect("no panic happens while this is written");
        let has_access = self.state(&identity.uid).is_some_and(|kept| kept.access.is_some());
        if has_access || !any_pod_uses_tls(observed) {
            loaded().remove(&identity.uid);
        } else if let Ok(access) = admin_access(client, identity).await {
            let mut loaded = loaded();
            let access = newest(loaded.remove(&identity.uid), access);
            loaded.insert(identity.uid.clone(), access);
        }
    }

    /// Those that sign for members of this cluster, in PEM, where the operator issues certificates.
    pub fn authorities(&self, uid: &str) -> Option<String> {
        self.state(uid)?.authorities
    }

    /// What the operator shows to members of this cluster.
    pub fn credentials(&self, uid: &str) -> Option<Arc<AdminCredentials>> {
        let loaded = || self.loaded.lock().expect("no panic happens while this is read").get(uid).cloned();
        self.state(uid).and_then(|kept| kept.access).or_else(loaded)
    }

    /// What is wrong with, or still missing of, the certificates that cert-manager issues.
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
        self.states.lock().expect("no panic happens while this is read").get(uid).cloned()
    }

    /// How certificates stand. What was rotated is told once.
    pub fn status(&self, uid: &str) -> Option<TlsReport> {
        let mut kept = self.states.lock().expect("no panic happens while this is read");
        let kept = kept.get_mut(uid)?;
        let mut shown = kept.report.clone();
        kept.report.rotated.clear();
        shown.fault = shown.fault.or_else(|| self.in_danger(uid));
        Some(shown)
    }

    /// The cluster is gone.
    pub fn forget(&self, uid: &str) {
        self.states.lock().expect("no panic happens while this is written").remove(uid);
        self.reported.lock().expect("no panic happens while this is written").remove(uid);
        self.loaded.lock().expect("no panic happens while this is written").remove(uid);
        self.trusted.lock().expect("no panic happens while this is written").remove(uid);
    }

    /// Remembers what members said in a pass.
    pub fn note_in_use(&self, identity: &ClusterIdentity, seen: &ObservedCluster) {
        let uid = identity.uid.as_str();
        let mut heard = self.reported.lock().expect("no panic happens while this is written");
        heard.insert(uid.to_owned(), seen.tls.clone());
        let newest = seen.observation.reports.iter().max_by_key(|report| report.applied_index);
        let trusted = newest.and_then(|report| report.settings.as_ref()).map(quorate_plan::authorities_by_cluster);
        let digests = trusted.into_iter().flatten().map(|(cluster, pem)| (cluster, trust_sha256(pem.as_bytes())));
        let mut all = self.trusted.lock().expect("no panic happens while this is written");
        all.insert(
            uid.to_owned(),
            TrustHeard { at: Instant::now(), lineage: identity.lineage.clone(), digests: digests.collect() },
        );
    }

    /// By which authorities members of this and of other clusters know the members of this one, as participants of transactions. Who was not
    /// heard lately takes no part now, and is told before it does again.
    fn trusted_elsewhere(&self, uid: &str) -> BTreeSet<String> {
        let all = self.trusted.lock().expect("no panic happens while this is read");
        let Some(TrustHeard { digests: participants, lineage, .. }) = all.get(uid) else { return BTreeSet::new() };
        // Anybody can say that this cluster takes part in theirs. Those count that take part in its own.
        let takes_part = |other: &str| participants.iter().any(|(cluster, _)| cluster == other);
        let heard = all.iter().filter(|(_, heard)| heard.at.elapsed() < HEARD_LATELY && takes_part(&heard.lineage));
        let trusted = heard.flat_map(|(_, heard)| &heard.digests).filter(|(cluster, _)| cluster == lineage);
        trusted.map(|(_, digest)| digest.clone()).collect()
    }

    /// When the certificates end that members use, whoever issued them.
    fn ends_in_use(&self, uid: &str) -> Vec<i64> {
        let heard = self.reported.lock().expect("no panic happens while this is read");
        let listeners = heard.get(uid).into_iter().flat_map(BTreeMap::values).flatten();
        listeners.filter(|listener| !listener.leaf_sha256.is_empty()).map(|listener| listener.not_after).collect()
    }

    /// A certificate in use that has ended or soon will, whoever issues it.
    fn in_danger(&self, uid: &str) -> Option<CertificateFault> {
        let heard = self.reported.lock().expect("no panic happens while this is read");
        danger(heard.get(uid)?, now_seconds())
    }

    /// What is wrong with one holder's Secret keeps nobody else from being served, but the authority is not exchanged meanwhile.
    async fn work(&self, secrets: &Secrets<'_>, rotated: &mut Vec<String>) -> Result<InventoryPass, CertificateFault> {
        // What goes with a record that is being deleted would be taken away at once.
        let staying = secrets.observed.records.iter().filter(|record| record.deletion == Deletion::No);
        let members = staying.map(|record| CertificateHolder::Member(record.name.clone()));
        // Clients are given a certificate by whoever issues those that members show them.
        let client =
            (secrets.cluster.tls.client.source == CertificateSource::Operator).then_some(CertificateHolder::Client);
        let holders: Vec<CertificateHolder> = members.chain([CertificateHolder::Admin]).chain(client).collect();
        let rotate = secrets.cluster.rotate_authority.as_deref().filter(|_| !secrets.renew_only);
        let Lifetimes { leaf, .. } = secrets.issuer.lifetimes;
        // Certificates say that they are older than they are.
        let grace = (leaf / 10).min(GRACE_SECONDS_MAX) + SKEW_SECONDS.min(leaf / 10);
        let mut faults = BTreeMap::<CertificateHolder, CertificateFault>::new();
        for _ in 0..ROUNDS_MAX {
            let (authority, mut inventory) = secrets.inventory(&holders, self.in_use(secrets), &mut faults).await?;
            inventory.trusted_elsewhere = self.trusted_elsewhere(&secrets.cluster.identity.uid);
            let able: Vec<CertificateHolder> =
                holders.iter().filter(|holder| !faults.contains_key(holder)).cloned().collect();
            let mut changes = certificates::changes(&inventory, &able, now_seconds(), grace, rotate);
            changes.retain(|change| faults.is_empty() || !change.is_phase());
            if secrets.renew_only && inventory.authorities.is_none() {
                return Err("the cluster has no certificate authority, and none is created while spec.paused is true or the spec is invalid".to_owned());
            }
            if changes.is_empty() {
                let access = secrets.access().await?;
                let pem = bundle(&authority.and_then(|secret| secret.data).unwrap_or_default());
                let authorities = String::from_utf8(pem).map_err(|_| "the authority is not PEM")?;
                return Ok(InventoryPass { inventory, access, authorities, fault: faults.into_values().next() });
            }
            for change in &changes {
                match (secrets.carry_out(change, authority.as_ref()).await, change.holder()) {
                    (Ok(()), _) => rotated.extend(told(change, &inventory)),
                    (Err(fault), Some(holder)) => drop(faults.insert(holder.clone(), fault)),
                    (Err(fault), None) => return Err(fault),
                }
            }
        }
        Err("the certificates keep changing; check whether something else writes the Secrets of this cluster"
            .to_owned())
    }

    /// Of each pod that uses_tls TLS, what it said it uses of ours.
    fn in_use(&self, secrets: &Secrets<'_>) -> BTreeMap<String, Option<InUse>> {
        let Secrets { cluster, observed, .. } = secrets;
        let heard = self.reported.lock().expect("no panic happens while this is read");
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

/// The same while it is the same: connections that show it stay.
fn newest(known: Option<Arc<AdminCredentials>>, shown: AdminCredentials) -> Arc<AdminCredentials> {
    known.filter(|known| known.sha256 == shown.sha256).unwrap_or_else(|| Arc::new(shown))
}

/// What became of a pass.
struct InventoryPass {
    inventory: CertificateInventory,
    access: AdminCredentials,
    /// In PEM.
    authorities: String,
    /// What could not be done for somebody.
    fault: Option<CertificateFault>,
}

fn uses_tls(pod: &Pod) -> bool {
    pod.phase == PodPhase::Running && pod.tls_modes.admin() != TlsMode::Disabled
}

fn any_pod_uses_tls(observed: &Observation) -> bool {
    observed.records.iter().any(|record| record.pod.as_ref().is_some_and(uses_tls))
}

fn told(change: &CertificateChange, before: &CertificateInventory) -> Option<String> {
    match change {
        CertificateChange::Issue(holder) if before.held.contains_key(holder) => {
            let whose = match holder {
                CertificateHolder::Member(name) => name.clone(),
                CertificateHolder::Admin => "the operator".to_owned(),
                CertificateHolder::Client => "clients".to_owned(),
            };
            Some(format!("{whose} got a new certificate"))
        }
        CertificateChange::TrustNext => {
            Some("members now trust a new certificate authority besides the old one".to_owned())
        }
        CertificateChange::IssueByNext => Some("the new certificate authority now issues the certificates".to_owned()),
        CertificateChange::DropPrevious => Some("members no longer trust the old certificate authority".to_owned()),
        CertificateChange::CreateAuthority | CertificateChange::Issue(_) | CertificateChange::Trust(_) => None,
    }
}

fn now_seconds() -> i64 {
    i64::try_from(clock::now_ms() / 1_000).unwrap_or(i64::MAX)
}

/// A certificate that nobody renewed in time, though it is ours to do.
fn overdue(inventory: &CertificateInventory) -> Option<CertificateFault> {
    let now = now_seconds();
    let (holder, held) = inventory.held.iter().find(|(_, held)| held.leaf.is_overdue(now))?;
    let until = ends(held.leaf.not_after);
    // By an authority that ends soon itself, nothing better can be made.
    Some(format!("the certificate of {holder:?} expires at {until} and was not renewed; the operator's log says why"))
}

/// What is wrong with certificates that members say they use.
fn danger(heard: &BTreeMap<String, Vec<TlsPlane>>, now: i64) -> Option<CertificateFault> {
    let of_all = heard.iter().flat_map(|(record, listeners)| listeners.iter().map(move |p| (record, p)));
    let shown: Vec<_> = of_all.filter(|(_, listener)| !listener.leaf_sha256.is_empty()).collect();
    if let Some((record, listener)) = shown.iter().find(|(_, listener)| listener.not_after <= now) {
        let role = &listener.role;
        return Some(format!("the {role} certificate that {record} uses has expired; renew its Secret"));
    }
    let is_overdue = |listener: &TlsPlane| {
        let TlsPlane { not_before, not_after, .. } = *listener;
        // Members of an older version do not say since when.
        not_before > 0 && CertificateInfo { sha256: String::new(), not_before, not_after }.is_overdue(now)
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
    fn what_was_rotated_is_told_once_and_the_rest_again() {
        let controller = CertificateController::new(Lifetimes { leaf: 3_000, authority: 9_000 });
        let rotated = vec!["orders-x: a new certificate".to_owned()];
        let report =
            TlsReport { fault: None, waits: Some("a mode".to_owned()), rotated: rotated.clone(), not_after: Some(7) };
        controller
            .states
            .lock()
            .unwrap()
            .insert("2f1c".to_owned(), CertificateState { report, access: None, authorities: None });
        let shown = || controller.status("2f1c").map(|report| (report.rotated, report.waits, report.not_after));
        assert_eq!(shown(), Some((rotated, Some("a mode".to_owned()), Some(7))));
        assert_eq!(shown(), Some((Vec::new(), Some("a mode".to_owned()), Some(7))));
        controller.forget("2f1c");
        assert_eq!(shown(), None);
    }

    #[test]
    fn a_certificate_that_nobody_renews_is_told_before_it_ends() {
        let told = |not_before: i64, now: i64| {
            let listener = TlsPlane {
                role: "client".to_owned(),
                mode: "required".to_owned(),
                leaf_sha256: "a".to_owned(),
                trust_sha256: String::new(),
                not_before,
                not_after: 1_000,
            };
            danger(&BTreeMap::from([("orders-x".to_owned(), vec![listener])]), now).unwrap_or_default()
        };
        assert_eq!(told(1, 850), "", "due is not overdue");
        assert!(told(1, 910).contains("client certificate that orders-x uses expires at 1970-01-01T00:16:40Z"));
        assert!(told(1, 1_000).contains("has expired"));
        assert_eq!(told(0, 910), "", "an older member does not say since when");
        assert!(told(0, 1_000).contains("has expired"));
    }

    #[test]
    fn a_key_is_not_shown() {
        let access = AdminCredentials::new(b"ca".to_vec(), b"cert".to_vec(), b"the-key".to_vec());
        assert!(!format!("{access:?}").contains("the-key"));
    }
}
