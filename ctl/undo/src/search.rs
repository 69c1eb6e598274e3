//! Chooses the changes to undo if the user knows only the last good revision or time. This module does no I/O.
//!
//! The mistake may be the first write after that point. Alternatively, that write may be ordinary traffic, and the
//! mistake is a later deletion. Each possibility is tracked in its own ledger (a record of the affected keys), and the
//! ledger that covers more keys is chosen. On a tie the deletions are chosen, because undoing them replaces no existing
//! value.

use bytes::Bytes;
use quorate_proto::quorate::v1::RevisionChanges;

use crate::ledger::{Mistake, UndoLedger};

#[derive(Debug)]
pub struct MistakeSearch {
    ledger: UndoLedger,
    deletions: Option<UndoLedger>,
}

impl MistakeSearch {
    /// Creates the search. Only [`Mistake::NextWrite`] needs a second ledger, which tracks deletions. `overwrites` is
    /// true if the user asked to overwrite conflicts. Unless `users` is empty, only their writes can be the mistake.
    pub fn new(mistake: &Mistake, users: &[Bytes], overwrites: bool) -> MistakeSearch {
        let deletions = match *mistake {
            Mistake::NextWrite { after } => Some(Mistake::Deletions { after, keeps_newer_values: !overwrites }),
            _ => None,
        };
        let ledger = |mistake| UndoLedger::new(mistake, users.to_vec());
        MistakeSearch { ledger: ledger(mistake.clone()), deletions: deletions.map(ledger) }
    }

    pub fn apply(&mut self, changes: &RevisionChanges) {
        self.ledger.apply(changes);
        if let Some(deletions) = &mut self.deletions {
            deletions.apply(changes);
        }
    }

    /// Returns the final ledger for the changes that were chosen to be undone.
    pub fn finish(self) -> UndoLedger {
        let next_write = &self.ledger;
        // Find the start of any earlier undo attempt, because a repeated command must not select deletions made after
        // that attempt. A mistake that changed only one key gives no evidence of an attempt, because ordinary traffic
        // can also return a key to its earlier value.
        let attempted_at = next_write.undo_began_at.filter(|_| next_write.mistaken_keys() > 1);
        let deletions = self.deletions.filter(|deletions| {
            let first = deletions.mistaken_revisions.as_ref().map(|revisions| *revisions.start());
            let follows_attempt = attempted_at.zip(first).is_some_and(|(attempt, first)| attempt < first);
            !follows_attempt && deletions.mistaken_keys() >= next_write.mistaken_keys()
        });
        let mut ledger = deletions.unwrap_or(self.ledger);
        ledger.seal();
        ledger
    }
}
