//! Decides what the operator does next: observation + intent + now -> at most one step, and a report of what waits and why.
//!
//! Pure: no kube, no runtime, no clock, no I/O, no randomness. The same planner drives Kubernetes, local mode and the tests'
//! model. A shell observes, calls [`plan`], carries out the one step, and observes again.
//!
//! ```text
//! Intent::of(&cluster) ─┐
//! Observation ──────────┼─> plan(..) ─> Plan { next, upcoming, report } ─> status(..)
//! now, seed ────────────┘
//! ```
//!
//! # Layers
//!
//! Each module imports only those listed before it.
//!
//! | Module | Contents |
//! |---|---|
//! | `model` | plain types: intent, observation, steps and reports |
//! | [`certificates`] | which certificates to issue or exchange |
//! | `parse` | parses a resource into an intent, and applies defaults |
//! | [`view`], [`topology`], [`participants`] | facts that follow from an observation |
//! | `pass` | the context that concerns share |
//! | `concerns` | the rules that choose a step |
//! | `planner` | runs the concerns in order; approval and preview |
//! | `status` | the status of a cluster |
//! | [`backup`], [`users`] | decisions about the other resources |
//!
//! # What it knows
//!
//! An [`Observation`] is one reading of everything: the members' records, pods and volumes, and a fresh [`MemberReport`] of each member that
//! answered. Pods say where processes run. Only the members know who leads, who votes and who is caught up, so only their reports
//! allow a step that a quorum depends on. What could not be read is listed in `unread`, and then nothing is decided.
//!
//! An [`Intent`] is the spec after validation, with defaults. A spec with a mistake is refused as a whole and changes nothing.
//!
//! # How it decides
//!
//! `planner` has a table of *concerns* in order of precedence: shared objects, bootstrap, ids, removal, growth, rollout and so on. Each
//! concern looks at the observation and answers with nothing, a [`Step`], or the reason why it has to wait. The first answer is the plan.
//! There is no memory between two calls: if the operator dies after a step, the next call sees what the step did and goes on from there.
//!
//! ```text
//! Act(step)      take this step, then observe again
//! Wait(reason)   resolves by itself; shown to the user with its numbers
//! Blocked(why)   needs a person; the text names the remedy
//! Steady         there is nothing to do
//! ```
//!
//! A [`MemberStep`] is sent to a member: it changes the membership or the leader. An [`ObjectStep`] creates, changes or deletes an
//! object. Both carry what they were decided on (UIDs, resource versions, the committed configuration). If that has changed
//! meanwhile, the step fails without effect.
//!
//! # How a cluster changes
//!
//! - **Create.** One seed starts and elects itself. `RecordBootstrap` makes it durable that the cluster exists. From then on an empty disk is
//!   a loss, never a new cluster. Only then `Activate` lets clients in.
//! - **Add a member.** Record and volume, `AddLearner`, start; when the learner has caught up, `Promote`.
//! - **Remove a member.** `MarkRetiring` writes the decision down. If the member leads, leadership moves first. `RemoveMember` takes it out of the
//!   configuration, and only after that is committed its process, volume and record go.
//! - **Replace a member.** A new learner catches up beside the old member; `SwapVoter` exchanges them in one change.
//! - **Change a template.** One member at a time, the leader last. If the first one does not come up, the others are not touched.
//!
//! # What it never does
//!
//! - Remove a member because there are too many: a removal needs the retirement mark, which names the member's id.
//! - Take down a voter unless a caught-up quorum remains without it. One or two voters have no such margin; there an edit of the spec asks for
//!   the pause.
//! - Trust silence: a member that does not answer may still run. It is replaced only after a long time, and only by one that has caught up.
//! - Ask for two things at once.

pub mod backup;
pub mod certificates;
mod concerns;
mod model;
mod parse;
pub mod participants;
mod pass;
mod planner;
mod status;
#[cfg(test)]
mod testing;
pub mod topology;
pub mod users;
pub mod view;

pub use concerns::authentication::supports_authentication;
pub use concerns::delete::STOP_WAIT_MS;
pub use concerns::health::LEARNER_DEADLINE_MS;
pub use concerns::shared_objects::budget_floor;
pub use model::defaults::Defaults;
pub use model::intent::{
    CertificateSource, ClusterIdentity, ClusterKey, DeletionPolicy, Intent, ListenerIntent, NetworkIntent,
    ParticipantSettings, RefusedSpec, StorageIntent, TimingIntent, TlsIntent, TransactionsIntent, ValidatedCluster,
};
pub use model::member::{
    ClusterId, ConfigId, Deletion, MemberId, MemberRecord, NOT_EXPANDABLE, Pod, PodPhase, PodReadiness, RecordRef,
    RetireReason, Retirement, Running, StartAs, Termination, TlsModes, VOLUME_ELSEWHERE, Volume, VolumeRef,
};
pub use model::member_report::{
    AuthenticationReport, ConfigMember, MemberProgress, MemberReport, Probe, ReplicationHealth, Role,
    TransactionsReport,
};
pub use model::observation::{
    ClusterAccess, Neighbours, Observation, OtherCluster, Presence, PutOff, SharedObjects, TlsReport,
};
pub use model::report::{Blocked, Decision, Operation, Plan, PlannedStep, Report, Waiting};
pub use model::step::{Eviction, MemberStep, ObjectStep, RecordFor, Step, StepName};
pub use participants::{FoundParticipant, Standing, authorities_by_cluster};
pub use planner::plan;
pub use status::{StatusInput, shown, status};

pub use model::{intent, observation, report, step};

/// Adoption and recovery: the objects that were found, and the steps that only these take.
pub mod recovery {
    pub use crate::concerns::recovery::adoption::is_identity_settled;
    pub use crate::model::inventory::{
        ClaimProvenance, CopyContents, FoundClaim, FoundPod, FoundRecord, FoundShared, FoundTask, NamespaceInventory,
        ObjectGroup, ObjectOwner, VolumeTaskState,
    };
    pub use crate::model::step::recovery::{RecoveryStep, VolumeTask};
}
