//! Chooses the mistake if the user knows only the last good revision or time. This module does no I/O.
//!
//! The next write after that point may be the mistake, or ordinary traffic that preceded a deletion. A ledger follows each of the two
//! possibilities, and the one that explains more keys is chosen. A tie goes to the deletions, whose undo replaces no existing value.

use quorate_proto::quorate::v1::RevisionChanges;

use super::ledger::{Mistake, UndoLedger};

#[derive(Debug)]
pub(super) struct MistakeSearch {
    ledger: UndoLedger,
    deletions: Option<UndoLedger>,
}

impl MistakeSearch {
    /// Only [`Mistake::NextWrite`] has an alternative. `overwrites` says whether the user asked to replace conflicts.
    pub fn new(mistake: &Mistake, overwrites: bool) -> MistakeSearch {
        let deletions = match *mistake {
            Mistake::NextWrite { after } => Some(Mistake::Deletions { after, keeps_newer_values: !overwrites }),
            _ => None,
        };
        MistakeSearch { ledger: UndoLedger::new(mistake.clone()), deletions: deletions.map(UndoLedger::new) }
    }

    pub fn apply(&mut self, changes: &RevisionChanges) {
        self.ledger.apply(changes);
        if let Some(deletions) = &mut self.deletions {
            deletions.apply(changes);
        }
    }

    pub fn has_found_mistake(&self) -> bool {
        self.ledger.mistaken_writes > 0
    }

    /// Returns the sealed ledger of the chosen mistake.
    pub fn finish(self) -> UndoLedger {
        let deletions = self.deletions.filter(|deletions| deletions.mistaken_keys() >= self.ledger.mistaken_keys());
        let mut ledger = deletions.unwrap_or(self.ledger);
        ledger.seal();
        ledger
    }
}
