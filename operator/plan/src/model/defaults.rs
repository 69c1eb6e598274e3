//! Versioned defaults. A cluster keeps the defaults that were in force when it was created.

use quorate_api::{Options, ResourceAmounts, TlsMode};

/// The version of the defaults for unset fields. It is recorded when the cluster is created, so that upgrading the
/// operator changes no running cluster. See `quorate_api::names::ANNOTATION_DEFAULTS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Defaults {
    /// No TLS, no NetworkPolicy.
    #[default]
    V1,
    /// TLS is required, and a NetworkPolicy is created.
    V2,
    /// Like `V2`, but members also request CPU. A pod without a CPU request gets only the CPU time that other pods
    /// leave unused, so a leader could send its heartbeats late and lose its leadership.
    V3,
    /// Like `V3`, but members also request memory and compact old revisions automatically. Without compaction, all
    /// members would run out of memory at the same time, because they hold the same state.
    V4,
    /// Like `V4`, but with endpoint Services.
    V5,
    /// Like `V5`, but the NetworkPolicy admits no pod of an unlisted namespace, and a quota that limits `bytes` also
    /// limits the history.
    V6,
}

/// The default CPU request, which is the same as Kubernetes requests for its own etcd. It guarantees this much CPU time
/// on a busy node, and is not a limit.
pub(crate) const CPU_REQUEST: &str = "100m";

/// The default memory request, which is enough for a small cluster. Pods without a request are evicted first.
const MEMORY_REQUEST: &str = "256Mi";
/// The default retention of old key revisions. It determines for how long a disconnected watcher can resume; after
/// that, the watcher must read the keys again.
const RETENTION: &str = "30m";

impl Defaults {
    /// The defaults of new clusters.
    pub const NEWEST: Defaults = Defaults::V6;

    /// Returns this version's number as it is written in the annotation. Returns `None` for the first version, which
    /// had no annotation.
    pub fn number(self) -> Option<&'static str> {
        match self {
            Defaults::V1 => None,
            Defaults::V2 => Some("2"),
            Defaults::V3 => Some("3"),
            Defaults::V4 => Some("4"),
            Defaults::V5 => Some("5"),
            Defaults::V6 => Some("6"),
        }
    }

    /// Returns the number for claims, on which a missing annotation means that the version is unknown.
    pub fn explicit_number(self) -> &'static str {
        self.number().unwrap_or("1")
    }

    /// Parses the annotation. An unknown number was written by a newer operator, so it maps to the newest known
    /// version.
    pub fn parse(text: Option<&str>) -> Defaults {
        match text {
            None | Some("1") => Defaults::V1,
            Some("2") => Defaults::V2,
            Some("3") => Defaults::V3,
            Some("4") => Defaults::V4,
            Some("5") => Defaults::V5,
            Some(_) => Defaults::V6,
        }
    }

    pub(crate) fn mode(self) -> TlsMode {
        match self {
            Defaults::V1 => TlsMode::Disabled,
            Defaults::V2 | Defaults::V3 | Defaults::V4 | Defaults::V5 | Defaults::V6 => TlsMode::Required,
        }
    }

    /// Fills in the default compaction options.
    pub(crate) fn keep_history(self, options: &mut Options) {
        if self >= Defaults::V4 && options.auto_compaction_retention.is_none() {
            options.auto_compaction_retention = Some(RETENTION.to_owned());
        }
    }

    /// Fills in the default resource requests. As in Kubernetes, a limit without a request implies an equal request.
    pub(crate) fn reserve(self, requests: &mut ResourceAmounts, limits: &ResourceAmounts) {
        if self >= Defaults::V3 && requests.cpu.is_none() && limits.cpu.is_none() {
            requests.cpu = Some(CPU_REQUEST.to_owned());
        }
        if self >= Defaults::V4 && requests.memory.is_none() && limits.memory.is_none() {
            requests.memory = Some(MEMORY_REQUEST.to_owned());
        }
    }
}
