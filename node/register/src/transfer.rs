//! Copies every register that the old members store to the new members.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::types::MemberId;

use crate::operation::{Done, Task};

/// Schedules the tasks that copy the registers to the new members. All tasks run in the same epoch. If a task fails,
/// the transfer must start over.
#[derive(Clone, Debug)]
pub struct RegisterTransfer {
    /// The key after which the listing of register keys continues, or `None` once all keys are listed.
    after: Option<Bytes>,
    is_surveying: bool,
    keys: VecDeque<Bytes>,
    under_way: usize,
    lost: Arc<BTreeSet<MemberId>>,
}

impl RegisterTransfer {
    /// Starts copying the registers to the new members. The copy does not wait for the members in `lost`, which an
    /// administrator has declared permanently lost with their disks. Values that only those members stored are lost.
    pub fn begin(lost: BTreeSet<MemberId>) -> RegisterTransfer {
        let (after, lost) = (Some(Bytes::new()), Arc::new(lost));
        RegisterTransfer { after, is_surveying: false, keys: VecDeque::new(), under_way: 0, lost }
    }

    /// Returns the next task to start, or `None` if the transfer is complete or must wait for a running task.
    pub fn next_task(&mut self) -> Option<Task> {
        if let Some(key) = self.keys.pop_front() {
            self.under_way += 1;
            return Some(Task::Carry { key, lost: self.lost.clone() });
        }
        let after = self.after.clone().filter(|_| !self.is_surveying)?;
        self.is_surveying = true;
        Some(Task::Survey { after, lost: self.lost.clone() })
    }

    pub fn ended(&mut self, done: Done) {
        match done {
            Done::Surveyed { keys, next } => {
                self.is_surveying = false;
                self.keys.extend(keys);
                self.after = next;
            }
            Done::Carried => self.under_way -= 1,
            Done::Read { .. } | Done::Written { .. } => {}
        }
    }

    /// Whether a majority of the new members stores every register.
    pub fn is_over(&self) -> bool {
        self.after.is_none() && self.keys.is_empty() && self.under_way == 0
    }
}
