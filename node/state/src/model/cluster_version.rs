//! What all members of a cluster understand, and what waits for it.
//!
//! A command that an earlier release cannot carry out may not enter the log before every member runs a release that can.
//! So the log itself says from which entry on that is so: [`crate::Command::ClusterVersion`] raises the version that the
//! cluster has agreed on, and the machine refuses what is newer. It never falls: what the log holds stays there, and a
//! program that knows less than the version agreed on must not apply what follows.

use std::fmt;

/// Major and minor number of a release: what decides which commands it knows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ClusterVersion {
    pub major: u16,
    pub minor: u16,
}

impl ClusterVersion {
    pub const fn new(major: u16, minor: u16) -> ClusterVersion {
        ClusterVersion { major, minor }
    }

    /// The first version after release 0.3. A new [`Feature`] returns this from [`Feature::since`].
    pub const V0_4: ClusterVersion = ClusterVersion::new(0, 4);

    /// The highest version that this program supports. A test checks that it equals the package version.
    pub const SPOKEN: ClusterVersion = ClusterVersion::V0_4;
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// What a cluster does only once all of its members can.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    /// Alarms that a person raises: replicated, and obeyed by every member when it applies a command.
    RaisedAlarms,
    /// Leases, and the keys that end with them.
    Leases,
    /// Settings of the cluster.
    Settings,
    /// Transactions across clusters.
    Transactions,
    /// Registers, and who holds them.
    Registers,
    /// Writes with a fence or a request id.
    GuardedWrites,
    /// Writes that wait for more than a majority.
    SynchronousReplication,
    /// The auditor's mark.
    Audit,
    /// What is left of leases survives a change of leaders.
    LeaseRemainders,
    /// A restored cluster goes on from a higher revision.
    RevisionBumps,
    /// Transactions take fences, can be resolved without destroyed participants, and block compares of prepared writes.
    /// A retried request reports its first outcome under every replication policy.
    CombinedGuarantees,
    /// A transaction may put keys directly after an open-ended delete that covers them.
    ReplacedKeys,
    /// A backup is installed as one state, which begins a new incarnation.
    Restore,
    /// Users, roles, and commands that carry their caller.
    Authentication,
    /// The CORRUPT alarm.
    CorruptAlarm,
    /// A small write frees only a little of what was compacted, and leaves the rest to the leader's own entries.
    PacedCompaction,
}

impl Feature {
    /// The first version whose members can.
    pub const fn since(self) -> ClusterVersion {
        match self {
            Feature::RaisedAlarms
            | Feature::Leases
            | Feature::Settings
            | Feature::Transactions
            | Feature::Registers
            | Feature::GuardedWrites
            | Feature::SynchronousReplication
            | Feature::Audit
            | Feature::LeaseRemainders
            | Feature::RevisionBumps => ClusterVersion::new(0, 1),
            Feature::CombinedGuarantees | Feature::ReplacedKeys | Feature::Restore => ClusterVersion::new(0, 2),
            Feature::Authentication | Feature::CorruptAlarm | Feature::PacedCompaction => ClusterVersion::new(0, 3),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_spoken_is_that_of_the_package() {
        let package = [env!("CARGO_PKG_VERSION_MAJOR"), env!("CARGO_PKG_VERSION_MINOR")].join(".");
        assert_eq!(ClusterVersion::SPOKEN.to_string(), package, "set SPOKEN when the package's version moves");
    }

    #[test]
    fn versions_are_ordered_by_major_then_minor() {
        assert!(ClusterVersion::new(1, 0) > ClusterVersion::new(0, 9));
        assert!(ClusterVersion::new(0, 10) > ClusterVersion::new(0, 9));
    }
}
