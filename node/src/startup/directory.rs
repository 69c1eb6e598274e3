//! Opens the data directory of a starting member, or reports why the member must not serve from it.

use anyhow::{Context, Result};
use quorate_datadir::halted::HaltRecord;
use quorate_datadir::layout;
use quorate_datadir::start::{self, DirectoryState, OpenedDirectory, PermanentLoss, REPAIRS_MAX};
use quorate_log::OpenFile;
use quorate_raft::types::{MemberId, Membership};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::repair::StartRepair;
use super::shutdown::Interrupts;
use super::{AllListeners, bootstrap, permissions, placement, remedies, restore};
use crate::api;
use crate::config::args::Args;
use crate::tls::Tls;
use crate::transport::DamagedMember;

/// Creates and locks the data directory. It stays locked until the result is dropped.
pub(super) fn take(args: &Args) -> Result<OpenFile> {
    permissions::keep_private(&args.data_dir)
        .with_context(|| format!("--data-dir {}: cannot use it", args.data_dir.display()))?;
    if args.is_named_etcd {
        layout::exclude_etcd(&args.dir());
    }
    restore::lock_and_resume(args)
}

pub(super) struct DirectoryOpener<'a> {
    pub args: &'a Args,
    pub tls: &'a Tls,
    pub options: &'a api::Options,
    pub boot_nonce: u64,
}

impl DirectoryOpener<'_> {
    /// Opens the directory, or bootstraps or joins a cluster. Also returns the membership that a new member uses until
    /// its log has one. Returns `None` after a stop signal. If the member was permanently halted, the process keeps
    /// running and reports the reason.
    pub(super) async fn run(
        &self,
        listeners: &mut AllListeners,
        interrupts: &mut Interrupts,
    ) -> Result<Option<(OpenedDirectory, Membership)>> {
        let (args, (fault, fault_text)) = (self.args, watch::channel(String::new()));
        let reason = listeners.waiting.reason.clone();
        let repair = StartRepair { args, peer_tls: &self.tls.peer, fault: &fault, reason: &reason };
        let damaged = DamagedMember::new(args.dir(), &self.tls.peer, fault_text);
        // Let a stop signal interrupt this, because the checkpoint may be gigabytes or the disk may hang.
        let halt = match interrupts.unless_stopped(self.open(listeners, &damaged, &repair)).await {
            Err(error) if error.is::<PermanentLoss>() => HaltRecord::new(format!("{error:#}")),
            Err(error) => {
                // The data of such a member is outdated, so it has nothing to give to its peers.
                listeners.peer.clear();
                error.downcast::<HaltRecord>()?
            }
            opened => return opened,
        };
        let remedy = remedies::replace(args);
        tracing::error!("{halt}. {remedy}");
        reason.lose(&format!("{}. {remedy}", halt.why));
        fault.send_replace(halt.why);
        damaged.serve_during(&listeners.peer, interrupts.next()).await;
        Ok(None)
    }

    async fn open(
        &self,
        listeners: &AllListeners,
        damaged: &DamagedMember<'_>,
        repair: &StartRepair<'_>,
    ) -> Result<(OpenedDirectory, Membership)> {
        let (args, options) = (self.args, self.args.log_options(self.boot_nonce));
        let (fault, mut repairs) = (repair.fault, 0);
        loop {
            let dir = args.dir();
            match spawn_blocking(move || start::examine(&dir, options)).await?? {
                DirectoryState::New => {
                    return bootstrap::create(args, &self.tls.peer, options, repair.reason).await;
                }
                DirectoryState::Intact(intact) => {
                    let (own, recovered) = (MemberId(intact.files.owner.member_id), intact.log.recovered());
                    placement::check_owner(args, own, recovered.newest_config())?;
                    let checkpoint = intact.state.as_ref().map_or(0, |(_, machine)| machine.applied_index());
                    self.options.authenticator.scan_log(&recovered.entries, checkpoint);
                    return Ok((spawn_blocking(|| intact.open()).await??, Membership::default()));
                }
                DirectoryState::DamagedLog { error, .. } if repairs == REPAIRS_MAX => {
                    return Err(start::mark_if_permanent(error).context(start::cannot_open(&args.dir())));
                }
                DirectoryState::LostCheckpoint(lost) if repairs == REPAIRS_MAX => return Err(lost.error),
                DirectoryState::DamagedLog { error, checkpoint } => {
                    let repairing = repair.log(options, checkpoint.map(|meta| *meta), error);
                    damaged.serve_during(&listeners.peer, repairing).await.context(start::cannot_open(&args.dir()))?;
                }
                DirectoryState::LostCheckpoint(lost) => {
                    damaged.serve_during(&listeners.peer, repair.checkpoint(*lost)).await?
                }
            }
            fault.send_replace(String::new());
            repair.reason.clear();
            repairs += 1;
        }
    }
}
