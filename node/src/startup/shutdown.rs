//! Handles signals, and ends the process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_datadir::files::MemberFiles;
use quorate_member::MemberInput;
use tokio::signal::unix::{SignalKind, signal};

use super::threads::RunningThreads;
use crate::config::args::Args;
use crate::features::disk_check::DiskCheck;
use crate::system::tasks;
use crate::transport;

/// The longest time that an exiting process waits for its connections to send their last responses.
const LAST_RESPONSES_WITHIN: Duration = Duration::from_secs(1);
/// The time that an exiting process gives its last peer messages and log lines.
const LAST_MESSAGES: Duration = Duration::from_millis(50);
/// A shutdown that takes longer than an election timeout plus this is considered hung.
const STOPS_WITHIN: Duration = Duration::from_secs(3);
/// How long the check and repair of the files may delay a shutdown. Kubernetes kills a pod after 30 s by default.
const REPAIR_WITHIN: Duration = Duration::from_secs(20);
/// How long that check may make no progress, so that a hung disk does not prevent a leadership transfer. The only voter
/// has no successor, and waits for [`STOPS_WITHIN`].
const CHECK_WITHIN: Duration = Duration::from_millis(500);
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// How long an exiting process waits for its disk to record the ends of the log and the registers.
const RECORDS_WITHIN: Duration = Duration::from_secs(2);
/// How long a silent peer may delay the exit after a disk error.
const ANNOUNCES_WITHIN: Duration = Duration::from_millis(500);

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
    RunningThreads { driver, log }: RunningThreads,
    served: impl Future<Output = Result<()>>,
    check: &Arc<DiskCheck>,
    mut interrupts: Interrupts,
) -> Result<()> {
    let exiting = &check.shared.exiting;
    let second_signal = async {
        interrupts.next().await;
        tracing::info!("received a stop signal");
        // A second signal skips the graceful shutdown.
        tokio::select! { () = await_restartable(check) => {}, () = interrupts.next() => return }
        check.inbox.post(MemberInput::Stop);
        interrupts.next().await;
    };
    tokio::select! {
        ended = tokio::task::spawn_blocking(move || driver.join()) => {
            let result = ended?.map_err(|_| anyhow::anyhow!("the driver panicked: a broken invariant"))?;
            exiting.send_replace(true);
            // After a fatal error, exit soon: the peers notice the exit, and elect a leader at once.
            let (limit, records_limit) =
                if result.is_ok() { (LAST_RESPONSES_WITHIN, RECORDS_WITHIN) } else { (LAST_MESSAGES, LAST_MESSAGES) };
            let _ = tokio::join!(
                tokio::time::timeout(limit, exiting.closed()),
                tokio::time::sleep(LAST_MESSAGES),
                announce_disk_error(check),
                record_ends(check.shared.files.clone(), log, records_limit)
            );
            result
        }
        served = served => served,
        () = second_signal => Ok(()),
    }
}

/// Tells the peers why this member exits, if a disk error is the cause.
async fn announce_disk_error(DiskCheck { shared, local, .. }: &DiskCheck) {
    if let Some(why) = shared.disk.fatal_error.get() {
        let _ = tokio::time::timeout(ANNOUNCES_WITHIN, transport::announce_exit(local, why)).await;
    }
}

/// Records how much the member has, and waits until the log thread has done so in the meta file too.
async fn record_ends(files: Arc<MemberFiles>, log: std::thread::JoinHandle<()>, limit: Duration) {
    let recording = tokio::task::spawn_blocking(move || (files.ends.close(), log.join()).0);
    IS_POSTPONED.store(true, Ordering::Relaxed);
    let recorded = async { anyhow::Ok(tokio::time::timeout(limit, recording).await???) };
    if let Err(error) = recorded.await {
        tracing::warn!(
            "cannot record the final ends of the log and the registers, so this stop counts as a crash: {error}"
        );
    }
}

/// Waits for the repair of damaged files, without which the member could not restart.
async fn await_restartable(check: &Arc<DiskCheck>) {
    let (preparing, began) = (check.clone(), Instant::now());
    let mut prepared = tokio::task::spawn_blocking(move || preparing.prepare_stop());
    let timeout = if check.shared.is_only_voter() { STOPS_WITHIN } else { CHECK_WITHIN };
    let read_bytes = || check.shared.disk.scrub_bytes.load(Ordering::Relaxed);
    let (mut progress, mut had_damage, mut is_refused) = ((read_bytes(), began), false, false);
    while tokio::time::timeout(CHECK_EVERY, &mut prepared).await.is_err() {
        let (has_damage, is_late) = (check.has_damage(), began.elapsed() >= REPAIR_WITHIN);
        if has_damage || progress.0 != read_bytes() {
            progress = (read_bytes(), Instant::now());
        }
        if !has_damage && (is_late || progress.1.elapsed() >= timeout) {
            return tracing::warn!("stopping before the check of the data directory has finished");
        }
        if has_damage && !std::mem::replace(&mut had_damage, true) {
            tracing::warn!("the shutdown waits until the damaged files are rewritten");
        }
        if is_late && !check.shared.is_only_voter() {
            return tracing::error!("stopping with damaged files: this member may have to be replaced");
        }
        if is_late && !std::mem::replace(&mut is_refused, true) {
            tracing::error!(
                "this member keeps running, because its only intact state is in memory: take a backup now; a second stop \
                 signal ends it"
            );
        }
        if had_damage || check.shared.is_only_voter() {
            IS_POSTPONED.store(true, Ordering::Relaxed);
        }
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
