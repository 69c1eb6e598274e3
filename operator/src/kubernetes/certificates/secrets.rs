//! Reads and writes the certificate Secrets of one cluster. Private keys must never appear in errors, Events, the
//! status or logs.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::PostParams;
use kube::{Api, Client, ResourceExt};
use quorate_api::{ReclaimPolicy, TlsMode, names};
use quorate_plan::certificates::{CertificateChange, CertificateHolder, CertificateInventory, InUse};
use quorate_plan::recovery::ObjectOwner;
use quorate_plan::{CertificateSource, ClusterIdentity, Observation, ValidatedCluster};

use super::CertificateFault;
use super::clients::set_endpoints;
use super::contents::{
    ANNOTATION_ISSUER, CA, ISSUER, LEAF, NEXT, PREVIOUS, SecretData, bundle, cas, crt, held_in, identifies_ca,
    is_owned_by, key, merge_metadata, promote_next,
};
use super::issuer::CertificateIssuer;
use crate::kubernetes::act::orphans;
use crate::kubernetes::client::request::{MANAGER, timed};
use crate::kubernetes::observe::inventory;
use crate::kubernetes::render::objects;
use crate::members::AdminCredentials;

/// Provides access to the certificate Secrets of one cluster.
pub(super) struct Secrets<'a> {
    pub client: &'a Client,
    pub cluster: &'a ValidatedCluster,
    pub observed: &'a Observation,
    /// If set, certificates are renewed, but no CA is created or rotated.
    pub renew_only: bool,
    pub issuer: CertificateIssuer<'a>,
}

impl Secrets<'_> {
    fn api(&self) -> Api<Secret> {
        Api::namespaced(self.client.clone(), &self.cluster.identity.namespace)
    }

    fn name_of(&self, holder: &CertificateHolder) -> String {
        match holder {
            CertificateHolder::Member(record) => names::member_secret(record),
            CertificateHolder::Admin => names::admin_secret(&self.cluster.identity.name),
            CertificateHolder::Client => names::client_secret(&self.cluster.identity.name),
        }
    }

    pub fn record_uid(&self, record: &str) -> Option<&str> {
        self.observed.records.iter().find(|known| known.name == record).map(|known| known.uid.as_str())
    }

    /// Returns the owner reference for a member's Secret, which is owned by the member's StatefulSet. Returns `None`
    /// for Secrets that the cluster owns.
    fn owner_of(&self, holder: &CertificateHolder) -> Option<OwnerReference> {
        let CertificateHolder::Member(record) = holder else { return None };
        self.record_uid(record).map(|uid| objects::record_owner(record, uid))
    }

    /// Reads a Secret. Fails if it exists but does not belong to this cluster.
    async fn read(&self, name: &str) -> Result<Option<Secret>, CertificateFault> {
        let found = timed(self.api().get_opt(name)).await.map_err(|error| refusal(&error, name))?;
        let Some(secret) = found else { return Ok(None) };
        // The Secret may have lost its owner reference, so its labels decide which cluster it belongs to.
        let identity = &self.cluster.identity;
        let is_adoptable = !self.renew_only
            && secret.labels().get(names::LABEL_CLUSTER) == Some(&identity.name)
            && inventory::owner(&secret.metadata, identity) != ObjectOwner::Previous;
        if is_adoptable
            || orphans::is_own_without_labels(&secret.metadata, identity)
            || secret.labels().get(names::LABEL_CLUSTER_UID) == Some(&identity.lineage)
        {
            Ok(Some(secret))
        } else {
            let remedy = orphans::remedy(&secret.metadata);
            Err(format!("Secret {name} exists but does not belong to this cluster; {remedy}"))
        }
    }

    /// Returns a fault if the spec names a Secret that does not exist, because that prevents pods from starting. Only
    /// the Secret's metadata is read. No fault is returned if the read is forbidden.
    pub async fn missing(&self) -> Option<CertificateFault> {
        let tls = &self.cluster.tls;
        let is_mounted = tls.admin() != TlsMode::Disabled;
        for (which, listener) in [("client", &tls.client), ("peer", &tls.peer)].into_iter().filter(|_| is_mounted) {
            let source = if let CertificateSource::Secret(name) = &listener.source { Some(name) } else { None };
            for (field, name) in [
                ("secretRef", source),
                ("revocationListSecretRef", listener.revocation_list.as_ref()),
                ("additionalCASecretRef", listener.additional_ca.as_ref()),
            ] {
                if let Some(name) = name
                    && let Ok(None) = timed(self.api().get_metadata_opt(name)).await
                {
                    return Some(format!(
                        "spec.tls.{which}.{field} names Secret {name}, which does not exist; create it, or correct the name"
                    ));
                }
            }
        }
        None
    }

    async fn write(
        &self,
        holder: Option<&CertificateHolder>,
        name: &str,
        before: Option<&Secret>,
        mut data: SecretData,
        issuer: Option<&str>,
    ) -> Result<(), CertificateFault> {
        if holder == Some(&CertificateHolder::Client) {
            self.set_endpoints(&mut data);
        }
        let mut metadata = objects::owned_meta(&self.cluster.identity, name.to_owned());
        if let Some(owner) = holder.and_then(|holder| self.owner_of(holder)) {
            metadata.owner_references = Some(vec![owner]);
        }
        if let Some(issuer) = issuer {
            metadata.annotations = Some(BTreeMap::from([(ANNOTATION_ISSUER.to_owned(), issuer.to_owned())]));
        }
        let params = PostParams { field_manager: Some(MANAGER.to_owned()), ..PostParams::default() };
        let mut metadata = merge_metadata(metadata, before);
        if holder.is_none() {
            self.set_ca_owner(&mut metadata, before);
        }
        let secret = Secret { metadata, data: Some(data), type_: Some("Opaque".to_owned()), ..Secret::default() };
        let written = match before {
            None => timed(self.api().create(&params, &secret)).await,
            Some(_) => timed(self.api().replace(name, &params, &secret)).await,
        };
        written.map(drop).map_err(|error| refusal(&error, name))
    }

    /// Sets the owner of the CA Secret. If the volumes are to be retained when the ConsistentCluster is deleted, the
    /// Secret gets no owner and is retained too. Clients can then still connect to a later cluster that adopts those
    /// volumes.
    fn set_ca_owner(&self, metadata: &mut ObjectMeta, before: Option<&Secret>) {
        let is_retained = match before {
            // Keep the current ownership, because the reclaim policy is unknown while the spec is invalid.
            Some(secret) if self.renew_only => secret.owner_references().is_empty(),
            _ => self.cluster.storage.on_cluster_delete == ReclaimPolicy::Retain,
        };
        if is_retained {
            metadata.owner_references = None;
            metadata.labels.get_or_insert_default().remove(names::LABEL_INSTANCE);
        }
    }

    /// Reads the CA Secret, after updating its labels and owner if the cluster's identity or reclaim policy has
    /// changed.
    async fn read_ca(&self, name: &str) -> Result<Option<Secret>, CertificateFault> {
        let Some(secret) = self.read(name).await? else { return Ok(None) };
        let mut wanted = merge_metadata(objects::owned_meta(&self.cluster.identity, name.to_owned()), Some(&secret));
        self.set_ca_owner(&mut wanted, Some(&secret));
        let is_current =
            wanted.labels == secret.metadata.labels && wanted.owner_references == secret.metadata.owner_references;
        if is_current || self.renew_only {
            return Ok(Some(secret));
        }
        // Renewal does not depend on the owner, so it continues if an admission rule refuses the change.
        if let Err(fault) = self.write(None, name, Some(&secret), secret.data.clone().unwrap_or_default(), None).await {
            tracing::warn!("cannot apply spec.storage.onClusterDelete to the CA: {fault}");
        }
        self.read(name).await
    }

    /// Reads all certificates. Also returns the CA Secret, so that later changes can be made conditional on its
    /// resource version, and the operator's own Secret. If the Secret of a member, a client or the operator cannot be
    /// read, the error is added to `faults`.
    pub async fn inventory(
        &self,
        holders: &[CertificateHolder],
        running: BTreeMap<String, Option<InUse>>,
        faults: &mut BTreeMap<CertificateHolder, CertificateFault>,
    ) -> Result<([Option<Secret>; 2], CertificateInventory), CertificateFault> {
        let name = names::ca_secret(&self.cluster.identity.name);
        let secret = self.read_ca(&name).await?;
        let none = SecretData::new();
        let data = secret.as_ref().map(|secret| secret.data.as_ref().unwrap_or(&none));
        let cas = match data {
            None => None,
            Some(data) => Some(cas(data).ok_or_else(|| {
                format!(
                    "Secret {name} does not contain a valid certificate authority; restore the Secret, or delete it to generate a new CA"
                )
            })?),
        };
        let (mut held, mut admin) = (BTreeMap::new(), None);
        for holder in holders {
            if faults.contains_key(holder) {
                continue;
            }
            let secret = match self.read(&self.name_of(holder)).await {
                Ok(secret) => secret,
                Err(fault) => {
                    faults.insert(holder.clone(), fault);
                    continue;
                }
            };
            let identity = &self.cluster.identity;
            let owner = self.owner_of(holder).unwrap_or_else(|| objects::owner(identity));
            let fits = |secret: &Secret| {
                is_owned_by(secret, Some(&owner))
                    && secret.labels().get(names::LABEL_CLUSTER_UID) == Some(&identity.lineage)
                    && self.issuer.is_named(holder, secret)
                    && identifies_ca(secret)
            };
            if *holder == CertificateHolder::Admin {
                admin.clone_from(&secret);
            }
            let Some(secret) = secret.filter(fits) else { continue };
            held.extend(held_in(&secret, data).map(|what| (holder.clone(), what)));
            if *holder == CertificateHolder::Client
                && let Err(fault) = self.update_endpoints(&secret).await
            {
                faults.insert(holder.clone(), fault);
            }
        }
        Ok(([secret, admin], CertificateInventory { cas, held, running, ..CertificateInventory::default() }))
    }

    fn set_endpoints(&self, data: &mut SecretData) {
        set_endpoints(data, self.cluster, self.cluster.tls.serves_clients(self.observed));
    }

    /// Updates the URLs in the client Secret without reissuing its certificate.
    async fn update_endpoints(&self, secret: &Secret) -> Result<(), CertificateFault> {
        let mut data = secret.data.clone().unwrap_or_default();
        self.set_endpoints(&mut data);
        if self.renew_only || !self.observed.unread.is_empty() || secret.data.as_ref() == Some(&data) {
            return Ok(());
        }
        self.write(Some(&CertificateHolder::Client), &secret.name_any(), Some(secret), data, None).await
    }

    pub async fn access(&self, known: Option<Secret>) -> Result<AdminCredentials, CertificateFault> {
        let name = self.name_of(&CertificateHolder::Admin);
        let secret = if known.is_some() { known } else { self.read(&name).await? };
        access_in(&name, secret.ok_or_else(|| format!("Secret {name} is gone"))?)
    }

    pub async fn apply_change(
        &self,
        change: &CertificateChange,
        before: Option<&Secret>,
    ) -> Result<(), CertificateFault> {
        let ca = names::ca_secret(&self.cluster.identity.name);
        let mut data = before.and_then(|secret| secret.data.clone()).unwrap_or_default();
        match change {
            CertificateChange::CreateCa => self.issuer.put_ca(&mut data, ISSUER)?,
            CertificateChange::TrustNext => self.issuer.put_ca(&mut data, NEXT)?,
            CertificateChange::IssueByNext => promote_next(&mut data).ok_or("cannot rotate the CA: a CA is missing")?,
            CertificateChange::DropPrevious => drop(data.remove(&crt(PREVIOUS))),
            CertificateChange::Issue(holder) => return self.issue(holder, &data).await,
            CertificateChange::Trust(holder) => {
                let name = self.name_of(holder);
                let old = self.read(&name).await?.ok_or_else(|| format!("Secret {name} is gone"))?;
                let issuer = old.annotations().get(ANNOTATION_ISSUER).cloned();
                let mut given = old.data.clone().unwrap_or_default();
                given.insert(CA.to_owned(), ByteString(bundle(&data)));
                return self.write(Some(holder), &name, Some(&old), given, issuer.as_deref()).await;
            }
        }
        self.write(None, &ca, before, data, None).await
    }

    async fn issue(&self, holder: &CertificateHolder, ca: &SecretData) -> Result<(), CertificateFault> {
        let (data, by) = self.issuer.made(holder, ca)?;
        let name = self.name_of(holder);
        let before = self.read(&name).await?;
        self.write(Some(holder), &name, before.as_ref(), data, Some(&by)).await
    }
}

fn access_in(name: &str, secret: Secret) -> Result<AdminCredentials, CertificateFault> {
    let data = secret.data.unwrap_or_default();
    let entry =
        |key: &str| data.get(key).map(|bytes| bytes.0.clone()).ok_or_else(|| format!("Secret {name} has no {key}"));
    Ok(AdminCredentials::new(entry(CA)?, entry(&crt(LEAF))?, entry(&key(LEAF))?))
}

/// Reads the operator's client credentials, for tools whose user has permission to read the Secret.
///
/// # Errors
/// Fails if the Secret is missing, unreadable or incomplete. The message contains no secret data.
pub async fn admin_access(client: &Client, identity: &ClusterIdentity) -> Result<AdminCredentials, String> {
    let name = names::admin_secret(&identity.name);
    let api = Api::<Secret>::namespaced(client.clone(), &identity.namespace);
    match timed(api.get(&name)).await {
        Ok(secret) => access_in(&name, secret),
        Err(kube::Error::Api(status)) => Err(format!("Secret {name}: {}", status.message)),
        Err(error) => Err(format!("Secret {name}: {error}")),
    }
}

fn refusal(error: &kube::Error, name: &str) -> CertificateFault {
    match error {
        kube::Error::Api(status) if status.code == 403 => format!(
            "Secret {name}: {}; give the operator this permission (tlsSecrets in the chart's values), or set the modes in spec.tls to Disabled",
            status.message
        ),
        other => format!("Secret {name}: {other}"),
    }
}
