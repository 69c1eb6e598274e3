//! The inputs and outputs of the planner, as plain types.

pub(crate) mod backup;
pub(crate) mod changes;
pub(crate) mod defaults;
pub mod drift;
pub(crate) mod finding;
pub mod host;
pub mod intent;
pub(crate) mod inventory;
pub(crate) mod member;
pub(crate) mod member_report;
pub mod observation;
pub(crate) mod pod_fault;
pub mod replica;
pub mod report;
pub mod step;
