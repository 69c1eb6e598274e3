//! A state machine that records its log. Entry `n` is committed at second `n`.

use quorate_archive::LogSegment;
use quorate_member::encode_proposal;
use quorate_proto::quorate::v1::{CommittedEntry, LogMark};
use quorate_raft::types::{MemberId, Token};
use quorate_state::{ClusterVersion, Command, Machine, Put};

pub const SECOND: u64 = 1_000_000;

pub struct LogRecorder {
    /// The state after each entry, by log index.
    pub states: Vec<Machine>,
    entries: Vec<CommittedEntry>,
}

pub fn put(key: &str) -> Put {
    Put { key: key.to_owned().into(), value: "v".into(), ..Put::default() }
}

impl LogRecorder {
    pub fn new() -> LogRecorder {
        let mut recorder = LogRecorder { states: vec![Machine::new()], entries: Vec::new() };
        recorder.apply(&Command::ClusterVersion(ClusterVersion::SUPPORTED));
        recorder
    }

    pub fn index(&self) -> usize {
        self.entries.len()
    }

    pub fn apply(&mut self, command: &Command) {
        let (mut machine, index) = (self.states[self.index()].clone(), self.states.len() as u64);
        machine.apply(index, 1, Some(command)).outcome.unwrap();
        self.states.push(machine);
        self.entries.push(CommittedEntry {
            index,
            term: 1,
            proposal: encode_proposal(MemberId(1), Token(index), command),
        });
    }

    pub fn mark(&self, index: usize) -> LogMark {
        let (state, index) = (&self.states[index], index as u64);
        let (revision, state_hash) = (state.revision(), state.state_hash());
        LogMark {
            index,
            term: 1,
            revision,
            state_hash,
            committed_us: index * SECOND,
            complete_us: index * SECOND,
            data_hash: 0,
        }
    }

    pub fn segment(&self, after: usize, last: usize) -> LogSegment {
        let marks = (after + 1..=last).map(|index| self.mark(index)).collect();
        LogSegment { entries: self.entries[after..last].to_vec(), marks, ..LogSegment::after(self.mark(after)) }
    }
}
