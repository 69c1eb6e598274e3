//! Handles signals, and ends the process.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_datadir::checkpoints::Snapshots;
use quorate_member::MemberInput;
use tokio::signal::unix::{SignalKind, signal};

use crate::config::args::Args;
use crate::engine::checkpoint_thread::needs_rewrite;
use crate::mailbox::inbox::Inbox;
use crate::system::tasks;

/// The longest time that an exiting process waits for its connections to send their last responses.
const LAST_RESPONSES_WITHIN: Duration = Duration::from_secs(1);
/// The time that an exiting process gives its last peer messages and log lines.
const LAST_MESSAGES: Duration = Duration::from_millis(50);
/// A shutdown that takes longer than an election timeout plus this is considered hung.
const STOPS_WITHIN: Duration = Duration::from_secs(3);
/// How long the rewrite of a damaged checkpoint may delay a shutdown. Kubernetes kills a pod after 30 s by default.
const REWRITE_WITHIN: Duration = Duration::from_secs(20);
/// How long a check of the checkpoint's files may take, so that a hung disk does not prevent a leadership transfer.
const CHECK_WITHIN: Duration = Duration::from_millis(500);
const CHECK_EVERY: Duration = Duration::from_millis(100);

static WAS_SIGNALED: AtomicBool = AtomicBool::new(false);
/// Setting this extends the shutdown's deadline once.
static IS_POSTPONED: AtomicBool = AtomicBool::new(false);

/// Whether a stop signal has arrived.
pub(super) fn was_signaled() -> bool {
    WAS_SIGNALED.load(Ordering::Relaxed)
}

pub(super) fn handle_signals(args: &Args) -> Result<Interrupts> {
    // Handle SIGXFSZ, so that exceeding a file size limit fails the write instead of killing the process.
    let _ = signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?;
    // Ignore SIGHUP, SIGUSR1 and SIGUSR2. Log rotation tools send these signals, and their default action would end the
    // process.
    let _ = (signal(SignalKind::hangup())?, signal(SignalKind::user_defined1())?, signal(SignalKind::user_defined2())?);
    let stops_within = STOPS_WITHIN + Duration::from_millis(args.election_timeout);
    tasks::spawn(exit_after_deadline(Interrupts::new()?, stops_within));
    Interrupts::new()
}

/// Runs until the driver exits, either by itself or after a stop signal.
pub(super) async fn until_the_end(
    driver: std::thread::JoinHandle<Result<()>>,
    served: impl Future<Output = Result<()>>,
    before_stop: impl Future<Output = ()>,
    mut interrupts: Interrupts,
    inbox: &Inbox,
    exiting: &tokio::sync::watch::Sender<bool>,
) -> Result<()> {
    let second_signal = async {
        interrupts.next().await;
        tracing::info!("received a stop signal");
        // A second signal skips the graceful shutdown.
        tokio::select! { () = before_stop => {}, () = interrupts.next() => return }
        inbox.post(MemberInput::Stop);
        interrupts.next().await;
    };
    tokio::select! {
        ended = tokio::task::spawn_blocking(move || driver.join()) => {
            let result = ended?.map_err(|_| anyhow::anyhow!("the driver panicked: a broken invariant"))?;
            exiting.send_replace(true);
            // After a fatal error, exit soon: the peers notice the exit, and elect a leader at once.
            let limit = if result.is_ok() { LAST_RESPONSES_WITHIN } else { LAST_MESSAGES };
            let _ = tokio::join!(tokio::time::timeout(limit, exiting.closed()), tokio::time::sleep(LAST_MESSAGES));
            result
        }
        served = served => served,
        () = second_signal => Ok(()),
    }
}

/// Waits for the rewrite of a damaged checkpoint, without which the member could not restart.
pub(super) async fn await_intact_checkpoint(snapshots: Arc<Snapshots>, data_dir: PathBuf) {
    let is_damaged = async || {
        let (checked, data_dir) = (snapshots.clone(), data_dir.clone());
        let check = tokio::task::spawn_blocking(move || needs_rewrite(&checked, &data_dir));
        let answer = tokio::time::timeout(CHECK_WITHIN, check).await;
        answer.ok().and_then(Result::ok).unwrap_or_else(|| snapshots.is_damaged())
    };
    if !is_damaged().await {
        return;
    }
    tracing::warn!("the shutdown waits until the damaged checkpoint is rewritten");
    let deadline = Instant::now() + REWRITE_WITHIN;
    while is_damaged().await {
        if Instant::now() >= deadline {
            return tracing::error!(
                "stopping with a damaged checkpoint: this member may have to be replaced or restored"
            );
        }
        IS_POSTPONED.store(true, Ordering::Relaxed);
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

/// Ends the process some time after a stop signal, even if a disk, a name server or a bug blocks the shutdown.
async fn exit_after_deadline(mut interrupts: Interrupts, within: Duration) {
    interrupts.next().await;
    WAS_SIGNALED.store(true, Ordering::Relaxed);
    tokio::time::sleep(within).await;
    while IS_POSTPONED.swap(false, Ordering::Relaxed) {
        tokio::time::sleep(within).await;
    }
    let ms = within.as_millis();
    tracing::error!(
        "shutdown did not finish within {ms} ms of the stop signal: exiting now; no acknowledged write is lost"
    );
    tokio::time::sleep(LAST_MESSAGES).await;
    std::process::exit(1);
}

pub(super) struct Interrupts {
    term: tokio::signal::unix::Signal,
    int: tokio::signal::unix::Signal,
}

impl Interrupts {
    fn new() -> Result<Interrupts> {
        Ok(Interrupts { term: signal(SignalKind::terminate())?, int: signal(SignalKind::interrupt())? })
    }

    pub(super) async fn next(&mut self) {
        tokio::select! { _ = self.term.recv() => {}, _ = self.int.recv() => {} }
    }

    /// Runs `work`. Returns `None` if a stop signal arrives before it completes.
    pub(super) async fn unless_stopped<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<Option<T>> {
        tokio::select! {
            done = work => done.map(Some),
            () = self.next() => Ok(None),
        }
    }
}
