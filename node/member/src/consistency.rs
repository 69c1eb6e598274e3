//! Defines the consistency levels that a client can request for a read, and the state that a member must have to serve
//! each level.

use std::sync::Arc;

use quorate_raft::io::ReadMode;
use quorate_raft::types::Index;
use quorate_state::replica::{ClusterSite, ReplicaRefusal};
use quorate_state::request::query::ReadQuery;
use quorate_state::request::validation::{ReadStart, ReadValidation};
use quorate_state::{Caller, View};

/// The consistency level of a read. Each variant states which writes the read must reflect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    /// The read reflects every write that was acknowledged before it began.
    Linearizable,
    /// Like `Linearizable`, provided that the clocks of a majority run at nearly the same rate.
    Lease,
    /// The read reflects everything that this client has seen.
    Sequential,
    /// The read reflects everything that was seen by the client that supplied the session token.
    Causal,
    /// The read reflects every write that was acknowledged at least `age_us` before it began.
    Bounded { age_us: u64 },
    /// The read reflects whatever the member has applied, which may be stale.
    Eventual,
}

/// The consistency that a client requests for one read.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RequestedConsistency {
    pub consistency: Option<Consistency>,
    /// etcd's flag for a read from the member's local state.
    pub is_serializable: bool,
    /// The log index in the client's session token, if it sent a token.
    pub seen: Option<Index>,
}

/// The cluster's settings for reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadDefaults {
    /// The level of a `serializable` read that does not specify one.
    pub serializable: Consistency,
    /// Whether a member may answer without contacting its leader.
    pub follower_reads: bool,
}

impl Default for ReadDefaults {
    fn default() -> ReadDefaults {
        ReadDefaults { serializable: Consistency::Eventual, follower_reads: true }
    }
}

/// The writes that a member must have applied before it serves a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadLevel {
    /// The member must have applied every write that was acknowledged before the read began.
    Latest(ReadMode),
    /// The member must have applied the entry at index `from`. It must also have applied every write that was
    /// acknowledged at least `age_us` before the read began.
    Within { age_us: u64, from: Index },
    /// The member must have applied the entry at index `from`. If `from` is 0, any state suffices.
    From { from: Index },
}

impl ReadLevel {
    pub const LINEARIZABLE: ReadLevel = ReadLevel::Latest(ReadMode::Index);

    /// Returns the read that a member must complete before it answers a client from its state or its settings.
    /// `has_read_latest` is whether a [`ReadLevel::Latest`] read has completed since the process started.
    ///
    /// A member starts from its checkpoint, and its disk does not show how much more it had served: the commit index is
    /// not stored, a follower applies entries before it flushes them, and the data directory may have been emptied.
    /// Only a read index is certain to cover all of that.
    pub fn needed_after_start(has_read_latest: bool) -> Option<ReadLevel> {
        (!has_read_latest).then_some(ReadLevel::LINEARIZABLE)
    }

    /// # Errors
    /// Fails if this level guarantees freshness and the cluster is not the primary, because only the primary knows
    /// which writes have been acknowledged.
    pub fn check_role(self, site: &ClusterSite) -> Result<(), ReplicaRefusal> {
        match self {
            ReadLevel::Latest(_) | ReadLevel::Within { .. } => site.require_primary(),
            ReadLevel::From { .. } => site.require_data(),
        }
    }

    /// Decides how to serve a read, given a view of the state that is fresh enough for this level. `now_ms` is called
    /// only if the read has to wait.
    pub fn start(
        self,
        query: ReadQuery<'_>,
        caller: &Caller,
        view: Arc<View>,
        now_ms: impl FnOnce() -> u64,
    ) -> ReadStart {
        match (query.authorize(&view, caller), self) {
            (Err(denied), ReadLevel::Latest(_)) => ReadStart::Deny(denied),
            // Retry with the latest state instead of denying the read, because this member may not have applied a
            // recent permission grant yet.
            (Err(_), _) => ReadStart::Escalate,
            (Ok(()), ReadLevel::From { from: 0 }) => ReadStart::Answer(view),
            (Ok(()), _) => match query.writers(view.catalog()) {
                writers if writers.is_empty() => ReadStart::Answer(view),
                writers => ReadStart::Validate(Box::new(ReadValidation::new(view, writers, now_ms()))),
            },
        }
    }
}

impl RequestedConsistency {
    /// Whether [`RequestedConsistency::level`] depends on the cluster's settings.
    pub fn uses_defaults(&self) -> bool {
        self.is_serializable || self.consistency.is_some()
    }

    /// Whether a learner may serve this read. As in etcd, a learner serves only reads that can be answered from its
    /// local state.
    pub fn allows_learner(&self, level: ReadLevel) -> bool {
        self.is_serializable || !matches!(level, ReadLevel::Latest(_))
    }

    /// Determines the consistency level of the read. A read that specifies no level and is not marked `serializable` is
    /// linearizable, whatever the cluster's settings are. The lock recipes of etcd's clients rely on this. With stale
    /// reads from a lagging member, two clients could both conclude that they hold the lock.
    pub fn level(&self, defaults: ReadDefaults) -> ReadLevel {
        let unsaid = if self.is_serializable { defaults.serializable } else { Consistency::Linearizable };
        let latest = ReadLevel::Latest(ReadMode::Index);
        match (self.consistency.unwrap_or(unsaid), self.seen) {
            (Consistency::Linearizable, _) => latest,
            (Consistency::Lease, _) => ReadLevel::Latest(ReadMode::Lease),
            _ if !defaults.follower_reads => latest,
            (Consistency::Sequential | Consistency::Causal, None) => latest,
            (Consistency::Sequential | Consistency::Causal, Some(from)) => ReadLevel::From { from },
            (Consistency::Bounded { age_us }, seen) => ReadLevel::Within { age_us, from: seen.unwrap_or(0) },
            (Consistency::Eventual, seen) => ReadLevel::From { from: seen.unwrap_or(0) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATEST: ReadLevel = ReadLevel::Latest(ReadMode::Index);

    #[test]
    fn a_weak_default_consistency_level_applies_only_to_serializable_reads() {
        let defaults = ReadDefaults { serializable: Consistency::Eventual, follower_reads: true };
        let of = |wish: RequestedConsistency| wish.level(defaults);
        assert_eq!(of(RequestedConsistency::default()), LATEST);
        assert_eq!(of(RequestedConsistency { seen: Some(7), ..RequestedConsistency::default() }), LATEST);
        assert_eq!(
            of(RequestedConsistency { is_serializable: true, ..RequestedConsistency::default() }),
            ReadLevel::From { from: 0 }
        );
        let strong = ReadDefaults { serializable: Consistency::Linearizable, follower_reads: true };
        assert_eq!(
            RequestedConsistency { is_serializable: true, ..RequestedConsistency::default() }.level(strong),
            LATEST
        );
    }

    #[test]
    fn an_explicit_read_level_overrides_the_default() {
        let level = |consistency, seen, follower_reads| {
            let wish = RequestedConsistency { consistency: Some(consistency), is_serializable: true, seen };
            wish.level(ReadDefaults { follower_reads, ..ReadDefaults::default() })
        };
        assert_eq!(level(Consistency::Linearizable, None, true), LATEST);
        assert_eq!(level(Consistency::Lease, None, false), ReadLevel::Latest(ReadMode::Lease));
        for consistency in [Consistency::Sequential, Consistency::Causal] {
            assert_eq!(
                level(consistency, None, true),
                LATEST,
                "without a token, the client's last seen state is unknown"
            );
            assert_eq!(level(consistency, Some(7), true), ReadLevel::From { from: 7 });
            assert_eq!(level(consistency, Some(7), false), LATEST);
        }
        assert_eq!(level(Consistency::Bounded { age_us: 5 }, Some(7), true), ReadLevel::Within { age_us: 5, from: 7 });
        assert_eq!(level(Consistency::Bounded { age_us: 5 }, None, false), LATEST);
        assert_eq!(level(Consistency::Eventual, Some(7), true), ReadLevel::From { from: 7 });
        assert_eq!(level(Consistency::Eventual, None, false), LATEST);
    }
}
