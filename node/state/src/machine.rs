//! The replicated state machine. It applies committed entries and returns responses and watch events.

#[cfg(test)]
mod tests;

use quorate_patterns::TransactionState;

use crate::model::auth::Caller;
use crate::model::cluster_version::{ClusterVersion, Feature};
use crate::model::command::Command;
use crate::model::error::StateError;
use crate::model::hash;
use crate::model::response::{Event, Response};
use crate::model::restore::{RestoreImage, RestorePlan};
use crate::model::transaction::{TransactionAnswer, TransactionCommand};
use crate::rules::execute::execute;
use crate::storage::catalog::Catalog;
use crate::storage::state::State;
use crate::storage::store::{Store, TreeStore};
use crate::view::{Overview, View};

/// Maximum number of compacted changes removed per applied entry. This limits the delay to a few hundred microseconds. It is
/// twice what the largest ordinary transaction adds, so a backlog always shrinks.
pub const COMPACTION_STEP: usize = 256;
/// With [`Feature::PacedCompaction`], an entry other than a compaction removes twice as many changes as it made, and at least
/// this many.
const COMPACTION_STEP_MIN: usize = 8;

impl<S: Store> State<S> {
    /// Performs one step of incremental compaction after `command`, which made `changes` changes.
    fn forget_some(&mut self, command: Option<&Command>, changes: usize) {
        let is_compaction = matches!(command.map(Command::without_caller), Some(Command::Compact { .. }));
        let is_paced = !is_compaction && self.require(Feature::PacedCompaction).is_ok();
        let step = if is_paced { (2 * changes).clamp(COMPACTION_STEP_MIN, COMPACTION_STEP) } else { COMPACTION_STEP };
        for _ in 0..step {
            let Some(forgotten) = self.store.forget_change(self.compact_revision) else { return };
            for version in forgotten.iter() {
                self.hash = self.hash.wrapping_sub(hash::of_version(version));
                self.size_bytes -= version.size_bytes();
            }
        }
    }
}

/// The result of applying one entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The entry's log index.
    pub index: u64,
    /// The response for the proposer. An error means that the command had no effect.
    pub outcome: Result<Response, StateError>,
    /// The entry's changes in order. They all have the same main revision.
    pub events: Vec<Event>,
    /// The store revision after the entry.
    pub revision: i64,
}

/// The replicated state machine, generic over the data structure that stores the keys.
#[derive(Clone, Debug)]
pub struct Machine<S = TreeStore> {
    state: State<S>,
}

impl Machine {
    /// An empty store at revision 1, before the first log entry.
    pub fn new() -> Machine {
        Machine::with_store()
    }
}

impl Default for Machine {
    fn default() -> Machine {
        Machine::new()
    }
}

impl<S: Store> Machine<S> {
    pub fn with_store() -> Machine<S> {
        Machine { state: State::new() }
    }

    pub(crate) fn of(state: State<S>) -> Machine<S> {
        Machine { state }
    }

    /// Applies the entry at `index` and `term`. `command` is `None` for a leader's no-op entry or a configuration change.
    ///
    /// Also removes up to [`COMPACTION_STEP`] changes below the compact revision.
    ///
    /// # Panics
    /// If `index` is not the next index or `term` decreases, which means that entries were lost, duplicated or reordered.
    pub fn apply(&mut self, index: u64, term: u64, command: Option<&Command>) -> Applied {
        let state = &mut self.state;
        assert_eq!(index, state.applied_index + 1, "entries are applied in order, without a gap");
        assert!(term >= state.applied_term, "the term decreased: {term} after {}", state.applied_term);
        state.applied_index = index;
        state.applied_term = term;
        let revision_before = state.revision;
        let (outcome, events) = match command {
            None => (Ok(Response::Nothing { revision: state.revision }), Vec::new()),
            Some(command) => match state.authorize(&Caller::Anonymous, command) {
                Ok(()) => {
                    let (outcome, events) = execute(state, command);
                    (outcome.and_then(|response| state.disclose(command, response)), events)
                }
                Err(denied) => (Err(denied.into()), Vec::new()),
            },
        };
        state.forget_some(command, events.len());
        let is_bump =
            matches!(command.map(Command::without_caller), Some(Command::BumpRevision { .. } | Command::Restore(_)));
        let revision = revision_before + i64::from(!events.is_empty());
        assert!(is_bump || state.revision == revision, "an entry with changes creates exactly one revision");
        Applied { index, outcome, events, revision: state.revision }
    }

    /// Returns an immutable view of the current state in O(1).
    pub fn view(&self) -> View<S> {
        View::of(self.state.clone())
    }

    /// Returns a view without the keys.
    pub fn overview(&self) -> Overview {
        let State { applied_index, applied_term, revision, compact_revision, hash, size_bytes, .. } = self.state;
        View::of(State {
            store: (),
            applied_index,
            applied_term,
            revision,
            compact_revision,
            hash,
            size_bytes,
            cluster_version: self.state.cluster_version,
            alarms: self.state.alarms.clone(),
            leases: self.state.leases.clone(),
            catalog: self.state.catalog.clone(),
        })
    }

    /// The length of a key's current value, or 0 if the key does not exist.
    pub fn value_bytes(&self, key: &[u8]) -> u64 {
        self.state.living(key).map_or(0, |kv| kv.value.len() as u64)
    }

    pub fn catalog(&self) -> &Catalog {
        &self.state.catalog
    }

    pub fn applied_index(&self) -> u64 {
        self.state.applied_index
    }

    pub fn revision(&self) -> i64 {
        self.state.revision
    }

    pub fn compact_revision(&self) -> i64 {
        self.state.compact_revision
    }

    /// See [`View::state_hash`].
    pub fn state_hash(&self) -> u64 {
        self.state.whole_hash()
    }

    /// See [`View::cluster_version`].
    pub fn cluster_version(&self) -> ClusterVersion {
        self.state.cluster_version
    }

    /// See [`View::compaction_pending`].
    pub fn compaction_pending(&self) -> bool {
        self.state.compaction_pending()
    }

    /// See [`View::size_bytes`].
    pub fn size_bytes(&self) -> u64 {
        self.state.size_bytes
    }
}

impl Machine {
    /// The state of a new cluster whose first log entry, of `term`, installed the image.
    ///
    /// # Errors
    /// Returns [`RestoreRefusal::Invalid`] if the image is invalid.
    pub fn restored(image: RestoreImage, plan: &RestorePlan, term: u64) -> Result<Machine, StateError> {
        Machine::restored_at(ClusterVersion::SPOKEN, image, plan, term)
    }

    /// Like [`Machine::restored`], at a cluster version that must support everything in the image.
    ///
    /// # Errors
    /// The image is invalid.
    pub fn restored_at(
        version: ClusterVersion,
        image: RestoreImage,
        plan: &RestorePlan,
        term: u64,
    ) -> Result<Machine, StateError> {
        let mut state = State::new();
        (state.applied_index, state.applied_term, state.cluster_version) = (1, term, version);
        state.install(image, plan)?;
        Ok(Machine::of(state))
    }
}

impl<S: Store> Machine<S> {
    /// The number and new state of the transaction that the applied entry started or advanced, if any.
    pub fn changed_transaction(&self, command: &Command, applied: &Applied) -> Option<(u64, TransactionState)> {
        let (Command::Transaction(command), Ok(Response::Transaction { answer, .. })) =
            (command.without_caller(), &applied.outcome)
        else {
            return None;
        };
        match (command, answer) {
            (_, TransactionAnswer::Begun { number })
                if *number == self.catalog().transaction_number_at(applied.index) =>
            {
                Some((*number, TransactionState::Initiated))
            }
            (
                TransactionCommand::Step { number, .. } | TransactionCommand::StepAfterRestore { number, .. },
                TransactionAnswer::Stepped(Some(state)),
            ) => Some((*number, *state)),
            _ => None,
        }
    }
}

impl<S: Store> View<S> {
    /// Returns a machine that continues from this view, in O(1).
    pub fn to_machine(&self) -> Machine<S> {
        Machine::of(self.state().clone())
    }
}
