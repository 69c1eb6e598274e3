//! Local mode uses the same manifest, planner and status as Kubernetes, but runs members as child processes and stores
//! member records and volumes in directories.
//!
//! This loop acts as the controller, and `supervisor` as the kubelet. All decisions about members are left to the
//! planner.

mod console;
mod manifest;
mod platform;
mod ports;
mod screen;
mod store;
mod supervisor;
mod words;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;
use quorate_api::{ConsistentClusterStatus, status_differs};
use quorate_plan::events;
use quorate_plan::{Decision, Intent};
use tokio::signal::unix::{SignalKind, signal};

use crate::members::MemberClients;
use crate::metrics::Metrics;
use crate::reconcile::{self, Acted, PassResult};
use crate::serve;
use console::LocalConsole;
use manifest::Manifest;
use platform::LocalPlatform;
use screen::Screen;

/// Reconcile interval while the cluster matches its spec.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay after a failed step, which prevents a busy loop if every step fails.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);
/// The interval at which `status.json` is rewritten if only frequently changing values have changed.
const STATUS_EVERY: Duration = Duration::from_secs(1);
/// File with the voters' client URLs, comma-separated as etcdctl expects.
const ENDPOINTS: &str = "endpoints";

#[derive(Args, Debug, Clone)]
pub struct LocalArgs {
    /// Manifest of one ConsistentCluster. Edits take effect while this runs
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    pub file: PathBuf,
    /// Directory for the members' data and logs. A later run with the same directory resumes the cluster
    #[arg(long, default_value = "quorate-data", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// The program that runs as each member
    #[arg(long, default_value = "quorate-node", value_name = "PATH")]
    pub node_bin: PathBuf,
    /// Address that serves /metrics, /livez and /readyz, such as 127.0.0.1:8080 [default: none]
    #[arg(long, value_name = "ADDRESS")]
    pub listen_metrics: Option<std::net::SocketAddr>,
    /// Port of 127.0.0.1 that serves the read-only web console, or 0 for a free port [default: no console]
    #[arg(long, value_name = "PORT")]
    pub console_port: Option<u16>,
    /// Path of etcdctl, for the example command that is printed [default: print a curl command]
    #[arg(long, value_name = "PATH")]
    pub etcdctl: Option<PathBuf>,
    /// Delete the data of earlier runs in --data-dir first
    #[arg(long)]
    pub fresh: bool,
}

/// Runs the manifest's cluster until it is interrupted.
///
/// # Errors
/// Fails if the manifest is invalid, the directory is in use or not writable, or the member program is missing.
pub fn run(args: LocalArgs) -> Result<()> {
    crate::runtime()?.block_on(run_cluster(args))
}

async fn run_cluster(args: LocalArgs) -> Result<()> {
    let mut interrupts = StopSignals::new()?;
    let node_bin = find_program(&args.node_bin)?;
    std::fs::create_dir_all(&args.data_dir)
        .with_context(|| format!("--data-dir {}: cannot create the directory", args.data_dir.display()))?;
    let data_dir = args.data_dir.canonicalize()?;
    // Validate the manifest before stopping any process or deleting any data.
    let mut manifest = Manifest::new(&args.file);
    manifest.check()?;
    let metrics = Arc::new(Metrics::new());
    if let Some(address) = args.listen_metrics {
        serve_metrics(address, metrics.clone()).await?;
    }
    let console = match args.console_port {
        Some(port) => Some(LocalConsole::start(port).await?),
        None => None,
    };
    let taken = store::take(&data_dir)?;
    supervisor::stop_orphaned_members(&data_dir).await?;
    let platform = LocalPlatform::new(taken.open(args.fresh)?, node_bin)?;
    if let Intent::Refused(refused) = manifest.intent(&platform)? {
        bail!("{} is refused: {}", args.file.display(), refused.problems.join("; "));
    }
    let mut session = LocalRun {
        platform,
        members: MemberClients::default(),
        metrics,
        status: read_status(&data_dir),
        emitted: events::Published::default(),
        screen: Screen::new(std::io::stdout().is_terminal(), &args.file, data_dir.join(ENDPOINTS), args.etcdctl),
        console,
        data_dir,
        wrote: None,
    };
    let outcome = session.until_interrupted(&mut manifest, &mut interrupts).await;
    session.stop(&mut interrupts).await;
    outcome
}

struct LocalRun {
    platform: LocalPlatform,
    members: MemberClients,
    metrics: Arc<Metrics>,
    status: Option<ConsistentClusterStatus>,
    emitted: events::Published,
    screen: Screen,
    console: Option<LocalConsole>,
    data_dir: PathBuf,
    /// When `status.json` was last written.
    wrote: Option<Instant>,
}

impl LocalRun {
    async fn until_interrupted(&mut self, manifest: &mut Manifest, interrupts: &mut StopSignals) -> Result<()> {
        loop {
            let intent = manifest.intent(&self.platform)?;
            let pause = tokio::select! {
                pause = self.pass(&intent) => pause?,
                () = interrupts.next() => return Ok(()),
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = interrupts.next() => return Ok(()),
            }
        }
    }

    async fn pass(&mut self, intent: &Intent) -> Result<Duration> {
        self.platform.reconcile_processes(intent);
        let started = Instant::now();
        let mut pass =
            reconcile::pass(&self.platform, &self.platform, &self.members, intent, self.status.as_ref()).await;
        pass.status.conditions.iter_mut().for_each(|c| c.message = words::of_processes(&c.message));
        self.metrics.observe(intent, &pass, started.elapsed());
        self.platform.reconcile_processes(intent);
        self.publish(intent, &pass);
        Ok(match (&pass.acted, &pass.plan.next) {
            (Acted::Refused(..), _) => PAUSE_AFTER_FAILURE,
            (Acted::Done(_), _) => Duration::ZERO,
            (Acted::Nothing, Decision::Steady | Decision::Act(_) | Decision::Wait(_) | Decision::Blocked(_)) => {
                POLL_INTERVAL
            }
        })
    }

    /// Updates the status and endpoint files, the console and the screen. A write failure is logged and does not stop
    /// the cluster.
    fn publish(&mut self, intent: &Intent, pass: &PassResult) {
        let drafts = self.emitted.events_of(self.status.as_ref(), &pass.for_events());
        self.emitted.is_in_status();
        let endpoints = self.platform.endpoints(pass);
        let differs = self.status.as_ref().is_none_or(|old| status_differs(old, &pass.status));
        self.status = Some(pass.status.clone());
        if differs || self.wrote.is_none_or(|at| at.elapsed() >= STATUS_EVERY) {
            let json = serde_json::to_vec_pretty(&pass.status).expect("a status is JSON");
            if let Err(error) = store::write_whole(&self.data_dir.join("status.json"), &json) {
                tracing::warn!("status.json is old: {error:#}");
            }
            self.wrote = Some(Instant::now());
        }
        let of_voters: Vec<_> = endpoints.iter().filter(|e| e.is_voter).map(|e| e.client.as_str()).collect();
        // Keep the previous list of voters while no member responds.
        if (endpoints.is_empty() || !of_voters.is_empty())
            && let Err(error) = store::write_if_changed(&self.data_dir.join(ENDPOINTS), &(of_voters.join(",") + "\n"))
        {
            tracing::warn!("cannot update the endpoints file: {error:#}");
        }
        if let Some(console) = &self.console {
            console.update(intent, pass, &drafts);
            self.screen.set_console_link(&console.link());
        }
        self.screen.show(pass, &endpoints, &drafts);
    }

    /// Stops the followers before the leader, to avoid a pointless election.
    async fn stop(&mut self, interrupts: &mut StopSignals) {
        self.screen.say("stopping the members; their data is kept");
        let leader = self.status.as_ref().and_then(|s| s.leader.as_ref()).map(|l| l.name.clone());
        let ended = self.platform.stop_all(leader.as_deref());
        tokio::select! {
            () = ended => self.screen.say("stopped"),
            () = interrupts.next() => {
                self.platform.kill_all();
                self.screen.say("interrupted again: the members were killed; their data is kept");
            }
        }
        self.screen.finish();
    }
}

async fn serve_metrics(address: std::net::SocketAddr, metrics: Arc<Metrics>) -> Result<()> {
    let listener =
        serve::listen(address).await.with_context(|| format!("--listen-metrics {address}: cannot listen"))?;
    let health = Arc::new(serve::Health::default());
    health.set_ready();
    tokio::spawn(serve::serve(listener, metrics, health));
    Ok(())
}

fn read_status(data_dir: &Path) -> Option<ConsistentClusterStatus> {
    let text = std::fs::read(data_dir.join("status.json")).ok()?;
    serde_json::from_slice(&text).ok()
}

/// Resolves a path, or looks up a bare name in this program's directory and then in PATH.
fn find_program(program: &Path) -> Result<PathBuf> {
    if program.components().count() > 1 {
        return program
            .canonicalize()
            .with_context(|| format!("--node-bin {}: there is no such program", program.display()));
    }
    let beside = std::env::current_exe().ok().and_then(|own| Some(own.parent()?.to_path_buf()));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = beside.into_iter().chain(std::env::split_paths(&path)).map(|dir| dir.join(program));
    found.filter(|candidate| candidate.is_file()).find_map(|candidate| candidate.canonicalize().ok()).with_context(
        || format!("--node-bin: cannot find {} in this program's directory or in PATH", program.display()),
    )
}

/// Listens for SIGINT, SIGTERM and SIGHUP.
struct StopSignals {
    int: tokio::signal::unix::Signal,
    term: tokio::signal::unix::Signal,
    hup: tokio::signal::unix::Signal,
}

impl StopSignals {
    fn new() -> Result<StopSignals> {
        Ok(StopSignals {
            int: signal(SignalKind::interrupt())?,
            term: signal(SignalKind::terminate())?,
            hup: signal(SignalKind::hangup())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.int.recv() => {}
            _ = self.term.recv() => {}
            _ = self.hup.recv() => {}
        }
    }
}
