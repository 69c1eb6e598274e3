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

mod approval;
mod authentication;
pub mod backup;
mod bootstrap;
pub mod certificates;
mod defaults;
mod delete;
mod hashes;
pub mod intent;
mod manual_requests;
mod membership;
mod network;
pub mod observation;
pub mod participants;
mod placement;
mod planner;
mod pods;
mod preview;
pub mod recovery;
mod repair;
pub mod report;
mod rollout;
mod scale_to_zero;
mod settings;
mod status;
pub mod step;
#[cfg(test)]
mod testing;
mod tls;
pub mod topology;
pub mod users;
pub mod view;
mod volumes;

pub use authentication::{AuthenticationReport, supports_authentication};
pub use defaults::Defaults;
pub use delete::STOP_WAIT_MS;
pub use intent::{ClusterIdentity, DeletionPolicy, Intent, RefusedSpec, StorageIntent, TimingIntent, ValidatedCluster};
pub use membership::LEARNER_DEADLINE_MS;
pub use network::NetworkIntent;
pub use observation::{
    ClusterId, ConfigId, ConfigMember, Deletion, MemberId, MemberProgress, MemberRecord, MemberReport, Observation,
    Pod, PodPhase, PodReadiness, Presence, Probe, PutOff, ReplicationHealth, RetireReason, Retirement, Role, Running,
    SharedObjects, StartAs, Termination, TlsModes, TlsReport, TransactionsReport, VOLUME_ELSEWHERE, Volume,
};
pub use participants::{
    ClusterAccess, ClusterKey, FoundParticipant, Neighbours, OtherCluster, ParticipantSettings, Standing,
    TransactionsIntent, authorities_by_cluster,
};
pub use planner::{budget_floor, plan};
pub use report::{Blocked, Decision, Operation, Plan, PlannedStep, Report, Waiting};
pub use status::{StatusInput, shown, status};
pub use step::{Eviction, MemberStep, ObjectStep, RecordFor, RecordRef, Step, StepName, VolumeRef};
pub use tls::{CertificateSource, ListenerIntent, TlsIntent};
