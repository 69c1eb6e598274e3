//! The cluster's write and read guarantees. Members apply changes to these fields without a restart.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::rules;

/// Which members must have a write before it is acknowledged, in addition to the majority that always has it. A client
/// can choose another policy for one request with the header quorate-ack.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct Replication {
    /// Which members must have a write on disk before it is acknowledged, in PostgreSQL's syntax: MAJORITY, ALL, FIRST
    /// 2 (zone-a, zone-b, zone-c) or ANY 2 (zone-a, zone-b, zone-c). The names are zones, or nodes if zones are
    /// unknown. Defaults to MAJORITY.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024), transform = rules::synchronous)]
    pub synchronous: Option<String>,
    /// How far the required members must have processed a write. RemoteFlush: they have it on disk, which PostgreSQL
    /// calls `on`. RemoteApply: they also serve it to readers. Defaults to RemoteFlush.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synchronous_commit: Option<SynchronousCommit>,
    /// How long a write waits for the required members, such as 5s. More than 10m counts as 10m. Defaults to 5s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), transform = rules::positive_duration)]
    pub timeout: Option<String>,
    /// What happens when the timeout expires. Report: the write remains in effect, and the response names the members
    /// that lack it. Rollback: the write never takes effect and is never visible; each write then costs two commits.
    /// Defaults to Report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_timeout: Option<OnTimeout>,
    /// What happens while a required member is unreachable. Block: writes wait for it. Degrade: writes proceed without
    /// it, and the condition ReplicationSatisfied reports this. Defaults to Block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_unavailable: Option<OnUnavailable>,
    /// Which replication policies a client may choose for a request. Any: the client may choose any policy. Stricter: a
    /// request with a weaker policy than this one is denied. Defaults to Any.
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
    /// The write remains in effect, and the response names the members that lack it.
    Report,
    /// The write never takes effect.
    Rollback,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnUnavailable {
    /// Writes wait for the unreachable member.
    Block,
    /// Writes proceed without the unreachable member.
    Degrade,
}

/// How members answer the reads that etcd calls serializable. Other reads are always linearizable, unless they request
/// a consistency level.
#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct ReadGuarantees {
    /// Whether any member may answer serializable reads from its own state. If false, they are answered like
    /// linearizable reads. Defaults to true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follower_reads: Option<bool>,
    /// How stale the result of a serializable read may be: eventual (any age), bounded=5s, or linearizable. Defaults to
    /// eventual.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), transform = rules::read_level)]
    pub serializable_reads: Option<String>,
}
