//! Finishes the transactions that are open at a consistent cut, so that restored clusters need not find each other.

use std::collections::BTreeSet;

use quorate_commit::resolution::{ShareStatus, TransactionEvidence, recorded_decision};
use quorate_commit::{Addressed, ClusterHistory, CoordinatorStep, Fate, TransactionId, TransactionRecord};
use quorate_state::{Command, TransactionCommand};

use super::{CutSource, SettledCluster};
use crate::error::ArchiveError;

pub(super) fn settle_all(mut sources: Vec<CutSource>) -> Result<Vec<SettledCluster>, ArchiveError> {
    let open: BTreeSet<_> = sources.iter().flat_map(CutSource::open_transactions).collect();
    // Before finishing any transaction, collect what each cluster records about all of them. Finishing one transaction
    // can evict the recorded outcome of another.
    let cases: Vec<_> = open.into_iter().map(|id| OpenAtCut::new(&sources, id)).collect();
    for case in cases {
        if let Some(commits) = case.decision()? {
            case.finish(&mut sources, commits)?;
        }
    }
    let group: Vec<_> = sources.iter().map(|source| source.evidence(TransactionId::default())).collect();
    let settled = |source: &CutSource| SettledCluster {
        view: source.machine.view(),
        warnings: source.missing_participants(&group),
    };
    Ok(sources.iter().map(settled).collect())
}

/// Returns the index of the cluster that has the identity `history`, or that was restored from a cluster with that
/// identity.
fn position(group: &[TransactionEvidence], history: ClusterHistory) -> Option<usize> {
    let current = group.iter().position(|one| one.history == history);
    current.or_else(|| group.iter().position(|one| one.predecessors.contains(&history)))
}

struct OpenAtCut {
    id: TransactionId,
    /// What each source cluster records about the transaction.
    evidence: Vec<TransactionEvidence>,
    coordinator: Option<usize>,
    record: Option<TransactionRecord>,
    fate: Option<Fate>,
}

impl OpenAtCut {
    fn new(sources: &[CutSource], id: TransactionId) -> OpenAtCut {
        let evidence: Vec<_> = sources.iter().map(|source| source.evidence(id)).collect();
        let coordinator = position(&evidence, id.coordinator);
        let source = coordinator.map(|at| &sources[at]);
        let record = source.and_then(|source| source.machine.catalog().transaction_by_id(source.cluster_id, id));
        let fate =
            source.map(|source| source.machine.overview().fate(source.cluster_id, id, ClusterHistory::default()));
        OpenAtCut { id, evidence, coordinator, record, fate }
    }

    /// Returns the index in the source clusters of each participant. Returns `None` if the coordinator's record is
    /// missing or a participant is not among the source clusters.
    fn participants(&self) -> Option<Vec<usize>> {
        self.record.as_ref()?.participants.iter().map(|one| position(&self.evidence, one.history)).collect()
    }

    /// Decides whether to commit the transaction. Returns `None` if it may have been decided by a cluster outside the
    /// consistent cut, or by a cluster incarnation whose data is lost.
    fn decision(&self) -> Result<Option<bool>, ArchiveError> {
        let refuse = |why| ArchiveError::NoCut(format!("transaction {} {why}: resolve it and try again", self.id));
        if self.evidence.iter().any(|one| one.decision.is_some()) {
            return recorded_decision(&self.evidence).map(Some).ok_or_else(|| refuse("has contradictory outcomes"));
        }
        match (self.fate, self.participants()) {
            (Some(Fate::Abort), _) => Ok(Some(false)),
            (Some(Fate::Undecided), Some(participants)) => {
                // With three-phase commit, a participant can commit without the coordinator and later discard its
                // record of that commit.
                let may_have_committed = self.record.as_ref().is_some_and(|record| !record.is_voting())
                    && participants.iter().any(|at| self.evidence[*at].share == ShareStatus::Ended);
                if may_have_committed { Err(refuse("has ended with an unknown outcome")) } else { Ok(Some(false)) }
            }
            _ => Ok(None),
        }
    }

    fn finish(&self, sources: &mut [CutSource], commits: bool) -> Result<(), ArchiveError> {
        let id = self.id;
        for (source, evidence) in sources.iter_mut().zip(&self.evidence) {
            if let Some(share) = source.machine.catalog().prepared(id) {
                let message = Addressed { id, to: share.history, own: evidence.history };
                source.execute(TransactionCommand::decide(message, commits))?;
            }
        }
        let Some(coordinator) = self.coordinator.filter(|_| self.record.is_some()) else { return Ok(()) };
        // The coordinator's transaction record ignores a step that it has already taken, so all of the following steps
        // can be applied.
        let why = "the transaction was in progress when the clusters were backed up".to_owned();
        let mut steps = vec![CoordinatorStep::Impose { commits, why }, CoordinatorStep::Commit];
        let has_applied = |at: &usize| !commits || self.evidence[*at].share != ShareStatus::Absent;
        if let Some(participants) = self.participants().filter(|participants| participants.iter().all(has_applied)) {
            let revision =
                |at: usize| sources[at].machine.catalog().participation(id).map_or(0, |share| share.revision);
            steps.push(CoordinatorStep::Finish { revisions: participants.into_iter().map(revision).collect() });
        }
        let incarnation = self.evidence[coordinator].history.incarnation;
        let mut commands = steps.into_iter().map(|step| TransactionCommand::step(incarnation, id.number, step));
        commands.try_for_each(|command| sources[coordinator].execute(command))
    }
}

impl CutSource {
    fn evidence(&self, id: TransactionId) -> TransactionEvidence {
        self.machine.catalog().evidence(self.cluster_id, id)
    }

    fn open_transactions(&self) -> impl Iterator<Item = TransactionId> {
        let catalog = self.machine.catalog();
        let coordinated = catalog.open_transactions(0).map(|number| catalog.transaction_id(self.cluster_id, number));
        coordinated.chain(catalog.in_doubt(TransactionId::default()).map(|(id, _)| id))
    }

    fn execute(&mut self, command: TransactionCommand) -> Result<(), ArchiveError> {
        let (index, term) = (self.machine.applied_index() + 1, self.machine.overview().applied_term());
        let outcome = self.machine.apply(index, term, Some(&Command::Transaction(command))).outcome;
        outcome.map(drop).map_err(|why| ArchiveError::NoCut(format!("an open transaction cannot be finished: {why}")))
    }

    /// Returns a warning for each participant in this cluster's recent transactions that is not among the clusters
    /// being backed up.
    fn missing_participants(&self, group: &[TransactionEvidence]) -> Vec<String> {
        let records = [true, false].into_iter().flat_map(|is_over| self.machine.catalog().transactions(is_over, 0));
        let participants = records.flat_map(|(_, record)| record.participants);
        let outside = participants.filter(|one| position(group, one.history).is_none());
        let names: BTreeSet<_> = outside.map(|one| one.name).collect();
        let warning = |name| {
            format!(
                "participant {name:?} is not in the consistent cut, so its transactions may be only partially restored"
            )
        };
        names.into_iter().map(warning).collect()
    }
}
