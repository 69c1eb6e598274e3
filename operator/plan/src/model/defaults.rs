//! Versioned defaults. A cluster keeps the defaults that were in force when it was created.

use quorate_api::{Options, ResourceAmounts, TlsMode};

/// What fields mean that the spec leaves open, by the version of the defaults that the cluster was created under. The version is recorded with
/// the cluster, so that a newer operator changes no running cluster: see `quorate_api::names::ANNOTATION_DEFAULTS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Defaults {
    /// No TLS, no NetworkPolicy.
    #[default]
    V1,
    /// TLS is required, and a NetworkPolicy is made.
    V2,
    /// As `V2`, and members request CPU. A pod without a request gets only what other pods on its node leave, and a leader whose
    /// heartbeats come late loses its leadership.
    V3,
    /// As `V3`, and members request memory and compact old versions by themselves: all members hold the same state, and would run out
    /// of memory together.
    V4,
}

/// As much as Kubernetes' own control plane asks for its etcd. It is a share when the node is busy, not a limit.
pub(crate) const CPU_REQUEST: &str = "100m";

/// What a small cluster takes. Who asks for none is the first to be evicted.
const MEMORY_REQUEST: &str = "256Mi";
/// History for clients that come back; who was away for longer reads anew.
const RETENTION: &str = "30m";

impl Defaults {
    /// What clusters are founded under today.
    pub const NEWEST: Defaults = Defaults::V4;

    /// As the annotation has it; nothing for the oldest, which had none.
    pub fn number(self) -> Option<&'static str> {
        match self {
            Defaults::V1 => None,
            Defaults::V2 => Some("2"),
            Defaults::V3 => Some("3"),
            Defaults::V4 => Some("4"),
        }
    }

    /// A number that is not known is of a newer operator: the newest that is known is nearest.
    pub fn parse(text: Option<&str>) -> Defaults {
        match text {
            None | Some("1") => Defaults::V1,
            Some("2") => Defaults::V2,
            Some("3") => Defaults::V3,
            Some(_) => Defaults::V4,
        }
    }

    pub(crate) fn mode(self) -> TlsMode {
        match self {
            Defaults::V1 => TlsMode::Disabled,
            Defaults::V2 | Defaults::V3 | Defaults::V4 => TlsMode::Required,
        }
    }

    /// What is kept of history when the spec says nothing.
    pub(crate) fn keep_history(self, options: &mut Options) {
        if self >= Defaults::V4 && options.auto_compaction_retention.is_none() {
            options.auto_compaction_retention = Some(RETENTION.to_owned());
        }
    }

    /// What members ask for when the spec says nothing. A limit alone is a request of the same amount.
    pub(crate) fn reserve(self, requests: &mut ResourceAmounts, limits: &ResourceAmounts) {
        if self >= Defaults::V3 && requests.cpu.is_none() && limits.cpu.is_none() {
            requests.cpu = Some(CPU_REQUEST.to_owned());
        }
        if self >= Defaults::V4 && requests.memory.is_none() && limits.memory.is_none() {
            requests.memory = Some(MEMORY_REQUEST.to_owned());
        }
    }
}
