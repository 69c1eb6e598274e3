//! The actions and flags of a migration.

use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_cutover::FollowPolicy;

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum MigrateAction {
    /// Check the versions, the credentials and the target, and change nothing
    Check,
    /// Keep the old etcd in sync with Quorate until interrupted
    Sync,
    /// Move back to etcd
    Back,
    /// Cancel an unfinished migration, and lift its write fence
    Abort,
}

#[derive(Args, Clone, Debug)]
pub struct MigrationOptions {
    /// What to do [default: move from etcd to Quorate]
    pub(crate) action: Option<MigrateAction>,
    /// Shell command that points the clients at the new primary. It may run more than once, with QUORATE_MIGRATE_TO set
    /// to quorate or etcd
    #[arg(long, value_name = "COMMAND", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) switch_command: Option<String>,
    /// After the move, continue with `migrate sync`
    #[arg(long)]
    pub(crate) sync: bool,
    /// Cancel the move if writes have been paused for this long
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = quorate_units::duration::parse)]
    pub(crate) max_pause: Duration,
    /// How long to watch for clients that still use etcd. The command waits longer for one that renews a lease. After a
    /// move to Quorate without --sync, it fails if one still reads or watches
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = quorate_units::duration::parse)]
    pub(crate) drain_timeout: Duration,
    /// If the replica can no longer follow etcd, replace its data with a new copy
    #[arg(long)]
    pub(crate) reseed: bool,
    /// Replace the data of a replica of another source, provided that it is at this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) discard_revision: Option<i64>,
    /// For `migrate back`: proceed even if Quorate has registers, which etcd cannot store
    #[arg(long)]
    pub(crate) leave_registers: bool,
    /// For `migrate abort`: lift etcd's write fence without contacting Quorate. Writes that only Quorate has are lost
    #[arg(long)]
    pub(crate) force: bool,
}

impl MigrationOptions {
    pub(crate) fn policy(&self) -> FollowPolicy {
        FollowPolicy { standby: false, reseed: self.reseed, discard_revision: self.discard_revision }
    }

    /// Returns a message about the first flag that is invalid or does not apply to the action.
    pub fn problem(&self) -> Option<&'static str> {
        use MigrateAction::{Abort, Back, Check};
        let is_forward = matches!(self.action, None | Some(Check));
        let misplaced = [
            (self.sync && self.action.is_some(), "--sync applies only to the move to Quorate"),
            (self.reseed && !is_forward, "--reseed applies only to the move to Quorate"),
            (self.discard_revision.is_some() && !is_forward, "--discard-revision applies only to the move to Quorate"),
            (self.leave_registers && self.action != Some(Back), "--leave-registers applies only to `migrate back`"),
            (self.force && self.action != Some(Abort), "--force applies only to `migrate abort`"),
            (self.max_pause.is_zero(), "--max-pause 0: use a positive duration, such as 5s"),
        ];
        misplaced.into_iter().find_map(|(is_wrong, message)| is_wrong.then_some(message))
    }
}
