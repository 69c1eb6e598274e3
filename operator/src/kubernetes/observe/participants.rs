//! A registry of the managed clusters, used to connect them for cross-cluster transactions and replicas.
//! `quorate_plan::participants` decides which clusters participate in transactions.

use std::collections::HashMap;
use std::sync::Mutex;

use kube::ResourceExt;
use quorate_api::{TlsMode, names};
use quorate_plan::replica::{AdminEndpoints, SourceIntent};
use quorate_plan::{ClusterAccess, ClusterIdentity, Neighbours, OtherCluster, ValidatedCluster};

use super::cache::Cache;

#[derive(Debug, Default)]
pub(crate) struct NeighbourDirectory {
    /// How to connect to each cluster, by cluster UID.
    accesses: Mutex<HashMap<String, ClusterAccess>>,
}

impl NeighbourDirectory {
    /// Records how to reach a cluster's members. `cas` holds the CAs that sign their certificates.
    pub fn note(&self, cluster: &ValidatedCluster, cas: Option<String>) {
        if let Some(access) = ClusterAccess::of(cluster, cas) {
            let mut accesses = self.accesses.lock().expect("the lock is not poisoned");
            accesses.insert(cluster.identity.uid.clone(), access);
        }
    }

    /// Removes a deleted cluster.
    pub fn forget(&self, uid: &str) {
        self.accesses.lock().expect("the lock is not poisoned").remove(uid);
    }

    /// Returns the ConsistentCluster that `spec.replica.source.clusterName` names. Returns `None` until that cluster
    /// has members and the operator has reconciled it.
    pub fn local_source(&self, cache: &Cache, cluster: &ValidatedCluster) -> Option<(ClusterIdentity, AdminEndpoints)> {
        let SourceIntent::Local(name) = cluster.replica.as_ref()?.source.as_ref()? else { return None };
        let mut clusters = cache.clusters()?.into_iter();
        let source = clusters.find(|other| {
            other.name_any() == *name && other.namespace().as_ref() == Some(&cluster.identity.namespace)
        })?;
        let identity = ClusterIdentity::of(&source);
        let modes = self.accesses.lock().expect("the lock is not poisoned").get(&identity.uid)?.modes;
        let joined =
            source.status.as_ref()?.members.iter().filter(|m| m.id.is_some() && names::is_member_of(name, &m.name));
        let members: Vec<String> = joined.map(|member| member.name.clone()).collect();
        (!members.is_empty())
            .then_some((identity, AdminEndpoints { members, uses_tls: modes.admin() != TlsMode::Disabled }))
    }

    /// Returns the potential transaction partners of a cluster, or `None` until the watch has completed its initial
    /// list.
    pub fn neighbours(&self, cache: &Cache, identity: &ClusterIdentity) -> Option<Neighbours> {
        let clusters = cache.clusters()?;
        let accesses = self.accesses.lock().expect("the lock is not poisoned");
        let own = clusters.iter().find(|cluster| cluster.uid().as_deref() == Some(&identity.uid));
        let has_transactions = own.is_some_and(|own| !own.spec.transactions.is_default());
        let others = clusters.iter().filter(|other| has_transactions && other.uid().as_deref() != Some(&identity.uid));
        let others = others.map(|other| {
            let uid = other.uid().unwrap_or_default();
            OtherCluster::of(other, accesses.get(&uid).cloned())
        });
        Some(Neighbours { own: accesses.get(&identity.uid).cloned(), others: others.collect() })
    }
}
