//! Determines which participants a cluster could not ask when it resolves a transaction. Any of them may have applied a
//! decision.

use std::fmt;

use crate::id::ClusterHistory;
use crate::resolution::{ShareStatus, TransactionEvidence};

/// A participant of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NamedParticipant {
    /// The name in the coordinating cluster's settings. Empty if it is not known.
    pub name: String,
    pub history: ClusterHistory,
}

/// A cluster in the settings of the resolving cluster.
#[derive(Clone, Copy, Debug)]
pub struct ListedCluster<'a> {
    pub name: &'a str,
    /// The identity with which it last responded, if this member remembers it.
    pub last_seen: Option<ClusterHistory>,
    /// Its report, or `None` if it is unreachable.
    pub evidence: Option<&'a TransactionEvidence>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum UnaskedCause {
    Unlisted,
    Unreachable,
    /// An unreachable cluster in the settings has an unknown identity, so it may be this participant.
    UnlistedOrUnreachable,
    Unreported,
}

/// The clusters whose knowledge a resolution lacks. It displays as a message for the administrator.
#[derive(Default, Debug)]
pub struct UnaskedClusters {
    clusters: Vec<(String, UnaskedCause)>,
    /// The resolving cluster has no list of the participants, so there may be others.
    is_incomplete: bool,
}

impl UnaskedClusters {
    /// `participants` is empty if the resolving cluster does not know them. `own` is the ID under which it takes part
    /// itself.
    pub fn find(participants: &[NamedParticipant], own: u64, listed: &[ListedCluster<'_>]) -> UnaskedClusters {
        if participants.is_empty() {
            let clusters = listed.iter().filter_map(|one| Some((format!("cluster {:?}", one.name), one.cause()?)));
            return UnaskedClusters { clusters: clusters.collect(), is_incomplete: true };
        }
        let others = participants.iter().filter(|one| one.history.cluster != own);
        let clusters = others.filter_map(|one| Some((one.label(), one.cause(listed)?)));
        UnaskedClusters { clusters: clusters.collect(), is_incomplete: false }
    }

    pub fn is_empty(&self) -> bool {
        self.clusters.is_empty() && !self.is_incomplete
    }
}

impl ListedCluster<'_> {
    fn cause(&self) -> Option<UnaskedCause> {
        match self.evidence {
            None => Some(UnaskedCause::Unreachable),
            Some(evidence) => (evidence.share == ShareStatus::Unreported).then_some(UnaskedCause::Unreported),
        }
    }
}

impl NamedParticipant {
    fn label(&self) -> String {
        match self.name.as_str() {
            "" => format!("the participant with cluster ID {:x}", self.history.cluster),
            name => format!("participant {name:?} (cluster ID {:x})", self.history.cluster),
        }
    }

    /// Clusters are matched by identity, because each cluster chooses its own names for the others.
    fn cause(&self, listed: &[ListedCluster<'_>]) -> Option<UnaskedCause> {
        let is_same = |history: &ClusterHistory| history.cluster == self.history.cluster;
        let has_responded = |one: &&ListedCluster<'_>| {
            one.evidence.is_some_and(|evidence| is_same(&evidence.history) || evidence.predecessors.iter().any(is_same))
        };
        if let Some(cause) = listed.iter().filter(has_responded).map(ListedCluster::cause).min_by_key(Option::is_some) {
            return cause;
        }
        let unreachable = || listed.iter().filter(|one| one.evidence.is_none());
        Some(if unreachable().any(|one| one.last_seen.as_ref().map_or(one.name == self.name, is_same)) {
            UnaskedCause::Unreachable
        } else if unreachable().any(|one| one.last_seen.is_none()) {
            UnaskedCause::UnlistedOrUnreachable
        } else {
            UnaskedCause::Unlisted
        })
    }
}

impl fmt::Display for UnaskedClusters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clusters = self.clusters.iter().map(|(label, cause)| {
            let cause = match cause {
                UnaskedCause::Unlisted => "this cluster does not list it",
                UnaskedCause::Unreachable => "it is unreachable",
                UnaskedCause::UnlistedOrUnreachable => "this cluster does not list it or cannot reach it",
                UnaskedCause::Unreported => "it responds but does not report its outcome",
            };
            format!("could not ask {label}, because {cause}")
        });
        let others = "this cluster has no record of the transaction's other participants, and asked only the clusters that it lists";
        f.write_str(&clusters.chain(self.is_incomplete.then(|| others.to_owned())).collect::<Vec<_>>().join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(cluster: u64) -> ClusterHistory {
        ClusterHistory { cluster, incarnation: 1 }
    }

    #[test]
    fn a_participant_counts_as_asked_only_if_it_or_its_successor_has_reported() {
        let participants =
            [("own", 1), ("a", 2)].map(|(name, id)| NamedParticipant { name: name.into(), history: history(id) });
        let report = |id, share| TransactionEvidence { history: history(id), share, ..TransactionEvidence::default() };
        let (same, other) = (report(2, ShareStatus::Prepared), report(3, ShareStatus::Absent));
        let successor = TransactionEvidence { predecessors: vec![history(2)], ..other.clone() };
        for (name, last_seen, evidence, expected) in [
            ("alias", None, Some(&same), None),
            ("alias", None, Some(&successor), None),
            ("a", None, Some(&other), Some(UnaskedCause::Unlisted)),
            ("a", None, Some(&report(2, ShareStatus::Unreported)), Some(UnaskedCause::Unreported)),
            ("a", None, None, Some(UnaskedCause::Unreachable)),
            ("alias", Some(history(2)), None, Some(UnaskedCause::Unreachable)),
            ("c", Some(history(3)), None, Some(UnaskedCause::Unlisted)),
            ("c", None, None, Some(UnaskedCause::UnlistedOrUnreachable)),
        ] {
            let listed = ListedCluster { name, last_seen, evidence };
            let expected = expected.map(|cause| ("participant \"a\" (cluster ID 2)".to_owned(), cause));
            assert_eq!(
                UnaskedClusters::find(&participants, 1, &[listed]).clusters,
                Vec::from_iter(expected),
                "{listed:?}"
            );
        }
    }

    #[test]
    fn without_a_list_of_participants_the_message_says_that_there_may_be_others() {
        let listed = ListedCluster { name: "c", last_seen: None, evidence: None };
        let message = UnaskedClusters::find(&[], 1, &[listed]).to_string();
        assert!(message.starts_with("could not ask cluster \"c\"") && message.contains("no record"), "{message}");
    }
}
