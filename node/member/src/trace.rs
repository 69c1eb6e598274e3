//! Records the steps of the consensus core, so that the simulator can compare them with the specification.

use quorate_raft::io::{Effect, Input};
use quorate_raft::types::Time;
use quorate_raft::{Node, Status};

/// One call of [`Node::step`].
#[derive(Debug)]
pub struct CoreStep {
    pub now: Time,
    pub input: Input,
    pub effects: Vec<Effect>,
    pub after: Status,
}

/// Records nothing until it is started.
#[derive(Debug, Default)]
pub struct CoreTrace(Option<Vec<CoreStep>>);

impl CoreTrace {
    pub fn start(&mut self) {
        self.0 = Some(Vec::new());
    }

    /// Returns the steps since the last call.
    pub fn take(&mut self) -> Vec<CoreStep> {
        self.0.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Calls [`Node::step`]. `effects` must be empty.
    pub fn step(&mut self, node: &mut Node, now: Time, input: Input, effects: &mut Vec<Effect>) {
        let Some(steps) = &mut self.0 else { return node.step(now, input, effects) };
        node.step(now, input.clone(), effects);
        steps.push(CoreStep { now, input, effects: effects.clone(), after: node.status() });
    }
}
