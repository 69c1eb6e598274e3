//! The input and the output of the rules for Events.

use quorate_api::{ConsistentClusterStatus, EventReason, printable};

use crate::model::observation::Observation;
use crate::model::report::Plan;
use crate::model::step::Step;

/// What one pass found and did.
#[derive(Debug, Clone)]
pub struct EventInput<'a> {
    pub observed: &'a Observation,
    pub plan: &'a Plan,
    pub status: &'a ConsistentClusterStatus,
    /// The step that the pass executed successfully.
    pub done: Option<&'a Step>,
    /// The error of the step, if it failed.
    pub failure: Option<String>,
    pub now_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventDraft {
    pub severity: EventSeverity,
    pub reason: EventReason,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventSeverity {
    Normal,
    Warning,
}

impl EventDraft {
    pub fn new(reason: EventReason, text: impl Into<String>) -> EventDraft {
        let severity = if reason.tags() == ["Warning"] { EventSeverity::Warning } else { EventSeverity::Normal };
        EventDraft { severity, reason, text: printable(&text.into()) }
    }
}
