//! The cluster's write and read guarantees. Members apply changes to these fields without a restart.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How many members must have a write before its client is answered. A majority always has it; these fields ask for more. A client can
/// ask for something else for one request with the header quorate-ack.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct Replication {
    /// Which members must have a write on disk before its client is answered, in the words of PostgreSQL: MAJORITY, ALL, FIRST 2 (zone-a,
    /// zone-b, zone-c) or ANY 2 (zone-a, zone-b, zone-c). The names are zones, or nodes where zones are not known. Defaults to MAJORITY.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub synchronous: Option<String>,
    /// What those members must have done. RemoteFlush: they have the write on disk, which PostgreSQL calls `on`. RemoteApply: they also serve it
    /// to readers. Defaults to RemoteFlush.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synchronous_commit: Option<SynchronousCommit>,
    /// How long a write waits for those members, such as 5s. More than 10m counts as 10m. Defaults to 5s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), regex(pattern = crate::units::DURATION_PATTERN))]
    pub timeout: Option<String>,
    /// What happens when that time is over. Report: the write stands, and the client is told which members lack it. Rollback: the write never
    /// takes effect, and no reader ever sees it; each write then costs two commits. Defaults to Report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_timeout: Option<OnTimeout>,
    /// What happens while a member that is asked for cannot be reached. Block: writes wait for it. Degrade: writes go on without it, and the
    /// condition ReplicationSatisfied says so. Defaults to Block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_unavailable: Option<OnUnavailable>,
    /// Which policies a client may choose for a request. Any: all. Stricter: a request that weakens this policy is denied; requires cluster
    /// version 0.3. Defaults to Any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_overrides: Option<ClientOverrides>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientOverrides {
    Any,
    Stricter,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum SynchronousCommit {
    /// The members have the write on disk.
    RemoteFlush,
    /// The members also serve the write to readers.
    RemoteApply,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnTimeout {
    /// The write stands, and the client is told which members lack it.
    Report,
    /// The write never takes effect.
    Rollback,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnUnavailable {
    /// Writes wait.
    Block,
    /// Writes go on without the member.
    Degrade,
}

/// How members answer reads. Reads that ask for nothing are always linearizable; these fields are about reads that etcd calls serializable.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ReadGuarantees {
    /// Whether any member answers serializable reads from its own state. With false they are answered like linearizable ones. Defaults to
    /// true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follower_reads: Option<bool>,
    /// How old the state may be from which a serializable read is answered: eventual (any age), bounded=5s, or linearizable. Defaults to
    /// eventual.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub serializable_reads: Option<String>,
}
