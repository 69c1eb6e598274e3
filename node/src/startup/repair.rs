//! Repairs a data directory at a start with data from other members: log entries, which `quorate_log::Repair` accepts
//! only if they match the local checksums, or a checkpoint.
//!
//! The other members may be stopped or damaged too, so a member keeps asking for as long as it runs.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_datadir::start::{self, LostCheckpoint, mark_if_permanent};
use quorate_log::{DirectoryOwner, LogError, Options, Repair, RepairStatus};
use quorate_raft::types::{ConfigId, MemberId, Membership, SnapshotMeta};
use quorate_state::history::FIRST_INCARNATION;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::{bootstrap, remedies};
use crate::api::WaitReason;
use crate::config::args::Args;
use crate::config::urls::parse_cluster;
use crate::features::disk_check::log_repairs;
use crate::tls::ListenerGroup;
use crate::transport::{self, ConnectionPurpose, Hello};

/// How long a member asks before it reports a fault. Other members may be restarting at the same time.
const REPORT_AFTER: Duration = Duration::from_secs(10);
const ROUND_PAUSE: Duration = Duration::from_millis(500);
const LATER_ROUND_PAUSE: Duration = Duration::from_secs(3);
const NO_ENTRIES: &str = "no other member could give this member a copy of its damaged entries; if this is the only copy, see docs/operate/recovery.md#salvage-a-damaged-disk";

pub(super) struct StartRepair<'a> {
    pub args: &'a Args,
    pub peer_tls: &'a ListenerGroup,
    /// Receives the reason why the member cannot start, for its peers.
    pub fault: &'a watch::Sender<String>,
    /// Receives that reason and its remedy for probes, clients and the operator.
    pub reason: &'a WaitReason,
}

impl StartRepair<'_> {
    /// Repairs a log that could not be opened. On an error nothing was changed.
    pub(super) async fn log(
        &self,
        options: Options,
        mut checkpoint: Option<SnapshotMeta>,
        found: LogError,
    ) -> Result<()> {
        tracing::error!("{found}; trying to repair the log from its intact data and from other members");
        let hints = self.hints(checkpoint.clone());
        let urls = self.urls(hints.iter().map(|meta| &meta.config))?;
        let mut work = (Repair::new(options, hints), start::lock_log(&self.args.dir())?);
        let began = Instant::now();
        loop {
            let status;
            (status, work) = spawn_blocking(move || (work.0.examine(&mut work.1, None), work)).await?;
            let (repair, disk) = &mut work;
            let failure = match status {
                // The log is intact, so the earlier read error was transient.
                Ok(RepairStatus::Intact) if found.is_of_reading() => return Ok(()),
                // The log cannot be opened, but the repair finds no damage that it could fix.
                Ok(RepairStatus::Intact) => return Err(mark_if_permanent(found)),
                Ok(RepairStatus::Repairable(rewritten)) => {
                    return Ok(repair.write(disk).map(|()| log_repairs(&rewritten))?);
                }
                Ok(RepairStatus::NeedsEntries(wanted)) => {
                    let hello = self.hello(repair.identity().expect("the log has been examined"));
                    let is_over = || urls.is_empty() || (checkpoint.is_some() && began.elapsed() >= REPORT_AFTER);
                    let mut has_more = transport::offer_entries(repair, &wanted, &urls, self.peer_tls, &hello).await;
                    while !has_more && !is_over() {
                        self.pause(began, &urls, &format!("{NO_ENTRIES}: {found}")).await;
                        has_more = transport::offer_entries(repair, &wanted, &urls, self.peer_tls, &hello).await;
                    }
                    if has_more {
                        continue;
                    }
                    anyhow::anyhow!("{NO_ENTRIES}: {found}")
                }
                Err(error) => mark_if_permanent(error).context("the log cannot be repaired"),
            };
            // This comes last, because other damaged members may need the entries that it gives up.
            repair.rely_on(checkpoint.take().ok_or(failure)?);
        }
    }

    /// Replaces a lost checkpoint with that of another member. Any member's will do, because a checkpoint holds only
    /// committed entries, and this member's votes and later entries are in its intact log.
    pub(super) async fn checkpoint(&self, lost: LostCheckpoint) -> Result<()> {
        if !lost.may_ask_peers() {
            return Err(lost.error);
        }
        let what = format!("the log starts after index {}, but no checkpoint up to there can be read", lost.index_min);
        tracing::error!("{what}; trying to copy the checkpoint of another member");
        let (urls, hello, began) = (self.urls([&lost.config])?, self.hello(lost.owner), Instant::now());
        loop {
            for url in &urls {
                match transport::ask_checkpoint(url, self.peer_tls, &hello, &lost.snapshots, lost.index_min).await {
                    Ok(staged) => {
                        spawn_blocking(move || staged.adopt().map(drop))
                            .await?
                            .context("cannot install a checkpoint")?;
                        tracing::warn!("replaced the damaged or missing checkpoint with that of the member at {url}");
                        return Ok(());
                    }
                    Err(error) => tracing::info!("no checkpoint from {url}: {error:#}"),
                }
            }
            self.pause(began, &urls, &format!("no other member could give this member a checkpoint: {what}")).await;
        }
    }

    /// Waits for the next round, and reports the fault once the first rounds have failed.
    async fn pause(&self, began: Instant, urls: &[String], why: &str) {
        let is_late = began.elapsed() >= REPORT_AFTER;
        let text =
            || format!("{why}. It keeps asking, so first start any stopped members. {}", remedies::replace(self.args));
        if is_late && self.fault.send_replace(why.to_owned()).is_empty() {
            tracing::error!("{}", text());
        }
        self.reason.wait(&if is_late { text() } else { "it is repairing its data directory".to_owned() });
        // Without a quorum, a member that has not started yet may still bring the missing data.
        let hello = Hello::anonymous(ConnectionPurpose::Members, bootstrap::token_hash(self.args));
        if is_late && self.reason.loss().is_none() && transport::ask_members(urls, self.peer_tls, &hello).await.is_ok()
        {
            self.reason.lose(&text());
        }
        tokio::time::sleep(if is_late { LATER_ROUND_PAUSE } else { ROUND_PAUSE }).await;
    }

    /// The snapshot positions at which a damaged log may start: the checkpoint's, and those of an initial and of a
    /// joining member.
    fn hints(&self, checkpoint: Option<SnapshotMeta>) -> Vec<SnapshotMeta> {
        let config_at = ConfigId { incarnation: FIRST_INCARNATION, term: 0, index: 0 };
        let initial = bootstrap::initial_identity(self.args).map(|(_, _, config)| config);
        let configs = initial.into_iter().chain([Membership::default()]);
        checkpoint
            .into_iter()
            .chain(configs.map(|config| SnapshotMeta { index: 0, term: 0, config, config_at }))
            .collect()
    }

    /// The peer URLs of the other members in `configs` and in the flags.
    fn urls<'a>(&self, configs: impl IntoIterator<Item = &'a Membership>) -> Result<Vec<String>> {
        let named = parse_cluster(&self.args.initial_cluster)?.into_values();
        let held = configs.into_iter().flat_map(|config| config.members.values().map(|info| info.peer_urls.clone()));
        // Also try the join URLs, because all initial members may have been replaced.
        let urls: BTreeSet<String> = named.chain(held).chain([self.args.join_urls.clone()]).flatten().collect();
        Ok(urls.into_iter().filter(|url| !self.args.initial_advertise_peer_urls.contains(url)).collect())
    }

    fn hello(&self, owner: DirectoryOwner) -> Hello {
        Hello {
            cluster_id: owner.cluster_id,
            incarnation: owner.incarnation,
            member: MemberId(owner.member_id),
            ..Hello::anonymous(ConnectionPurpose::Repair, bootstrap::token_hash(self.args))
        }
    }
}
