//! The main function of the guard process.

use std::time::Duration;

use anyhow::Result;
use quorate_cutover::{MoveAttempt, unrecovered};
use quorate_process::note;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use crate::ending::describe_recovery;
use crate::guard::READY;
use crate::migration::{Migration, MigrationRun};
use crate::renewals::{RenewalMonitor, SILENCE};
use crate::switch::SwitchFailed;

/// How much longer than `--max-pause` a command may be frozen before the guard recovers its attempt.
const OVERRUN: Duration = Duration::from_secs(5);
const RECOVERY_TRIES: usize = 20;

pub(crate) async fn serve(migration: &Migration) -> Result<()> {
    // Ignore signals, because a service manager signals both processes at once. The guard exits only when its standard
    // input closes.
    let _ignored = [signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?, signal(SignalKind::hangup())?];
    quorate_process::print(&format!("{READY}\n"))?;
    let (mut lines, mut attempt) = (BufReader::new(tokio::io::stdin()).lines(), MoveAttempt::default());
    // The silence is counted in timeouts, so that a pause of the whole machine does not count.
    let (mut silence, mut is_recovered, mut monitor) = (Duration::ZERO, false, None);
    loop {
        match timeout(SILENCE, lines.next_line()).await {
            Ok(Ok(Some(line))) => {
                (silence, is_recovered, monitor) = (Duration::ZERO, false, None);
                if !line.is_empty() {
                    attempt = serde_json::from_str(&line)?;
                }
            }
            Ok(_) => break,
            Err(_) if attempt.needs_recovery() => {
                silence += SILENCE;
                // A lease that expired on etcd would end the way back, so renew the leases until another process takes
                // over.
                let etcd = migration.clusters.etcd.with_timeout(SILENCE);
                if attempt.claim.is_none() || etcd.observe().await.is_ok_and(|etcd| !attempt.holds_claim(&etcd)) {
                    monitor = None;
                } else if monitor.is_none() {
                    monitor = Some(RenewalMonitor::start(&migration.clusters, true));
                }
                if silence >= migration.options.max_pause + OVERRUN && !is_recovered {
                    let recovered = Box::pin(MigrationRun::new(migration, attempt).recover(true)).await;
                    is_recovered = recovered.is_ok();
                    if let Ok(end) = recovered {
                        note(&format!("guard: the command is frozen. {}", describe_recovery(&attempt, end)));
                    }
                }
            }
            Err(_) => {}
        }
    }
    if attempt.needs_recovery() { recover(migration, attempt).await } else { Ok(()) }
}

async fn recover(migration: &Migration, attempt: MoveAttempt) -> Result<()> {
    let mut run = MigrationRun::new(migration, attempt);
    for _ in 0..RECOVERY_TRIES {
        match Box::pin(run.recover(false)).await {
            Ok(end) => {
                note(&format!("guard: the migration has stopped. {}", describe_recovery(&attempt, end)));
                return Ok(());
            }
            Err(error) if error.is::<SwitchFailed>() => return Err(error),
            Err(error) => note(&format!("guard: the migration has stopped, and recovery will be retried: {error:#}")),
        }
        sleep(Duration::from_secs(1)).await;
    }
    Err(unrecovered(&run.attempt).into())
}
