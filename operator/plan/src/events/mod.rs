//! Derives Events from the step that a pass executed and from changes in the status. On Kubernetes they are published
//! as Events, and local mode prints them.
//!
//! An operation that goes as planned emits no warning, even if it stops the cluster. A fault emits one warning, however
//! often its symptoms come and go.

mod changes;
mod draft;
mod outages;
mod published;
mod replica;
mod steps;
#[cfg(test)]
mod tests;

pub use draft::{EventDraft, EventInput, EventSeverity};
pub use published::Published;
