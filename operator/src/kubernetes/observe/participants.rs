//! What the operator knows of the clusters that it looks after, so that they can have transactions with each other. Must not decide who
//! takes part: `quorate_plan::participants` does.

use std::collections::HashMap;
use std::sync::Mutex;

use kube::ResourceExt;
use quorate_plan::{ClusterAccess, ClusterIdentity, Neighbours, OtherCluster, ValidatedCluster};

use super::cache::Cache;

#[derive(Debug, Default)]
pub(crate) struct NeighbourDirectory {
    /// By cluster UID.
    accesses: Mutex<HashMap<String, ClusterAccess>>,
}

impl NeighbourDirectory {
    /// Remembers how members of a cluster are reached now. `authorities` are those that sign for them.
    pub fn note(&self, cluster: &ValidatedCluster, authorities: Option<String>) {
        if let Some(access) = ClusterAccess::of(cluster, authorities) {
            let mut accesses = self.accesses.lock().expect("no panic happens while this is noted");
            accesses.insert(cluster.identity.uid.clone(), access);
        }
    }

    /// The cluster is gone.
    pub fn forget(&self, uid: &str) {
        self.accesses.lock().expect("no panic happens while this is noted").remove(uid);
    }

    /// Everybody who has anything to do with transactions, as a cluster sees them; nothing until the watch has told all there is.
    pub fn neighbours(&self, cache: &Cache, identity: &ClusterIdentity) -> Option<Neighbours> {
        let clusters = cache.clusters()?;
        let accesses = self.accesses.lock().expect("no panic happens while this is read");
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
