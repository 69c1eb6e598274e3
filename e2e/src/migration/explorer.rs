//! Runs random commands and faults against real servers, and follows the advice that the commands print.
//!
//! At most one side may accept writes. When none does, a command must say so and name a command that works. No
//! acknowledged write may be lost, except by a confirmed failover. A seed fixes the choices, but not the timing of the
//! processes.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quorate_client::{Client, Keys, Txn};
use quorate_proto::quorate::v1::ReplicaStatus;
use quorate_proto::quorate::v1::replica_status::Role;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::MigrationArgs;
use super::rig::{LoggedProcess, POLL, transact};
use super::sites::ExploredSites;
use crate::{explore, poll};

const EVENTS: usize = 14;
/// How long a command may run before the next event, if the explorer lets it finish.
const COMMAND_TIME: Duration = Duration::from_secs(4);
/// How long the guards may take to recover after their commands have ended.
const RECOVERY_TIME: Duration = Duration::from_secs(40);
/// A message that ends one of these commands, and the command that it advises.
const ADVICE: [(&str, &str); 4] = [
    ("run `migrate`", "migrate"),
    ("run `migrate abort`", "migrate abort"),
    ("run `migrate back`", "migrate back"),
    ("run `migrate sync`", "migrate sync"),
];

#[derive(Clone, Debug)]
struct CommandLine {
    at: usize,
    /// The source cluster, or `None` for etcd.
    source: Option<usize>,
    words: String,
}

struct ProcessExplorer {
    sites: ExploredSites,
    rng: fastrand::Rng,
    running: Vec<(CommandLine, LoggedProcess)>,
    ended: Vec<(CommandLine, LoggedProcess)>,
    history: Vec<String>,
    acknowledged: Vec<u32>,
    next_write: u32,
    password: u32,
    /// The cluster that a failover has replaced, with its incarnation. Clients stay away from it.
    superseded: Option<(usize, u64)>,
    /// Whether a fault can have prevented a process from fencing etcd.
    is_excused: bool,
}

pub async fn run(args: &MigrationArgs) -> Result<String> {
    let etcds: Vec<_> = std::iter::once(&args.etcd).chain(&args.older_etcd).collect();
    let explore = async |seed: u64| {
        let (etcd, is_secure) = (etcds[usize::try_from(seed)? / 2 % etcds.len()], seed % 2 == 1);
        let mut explorer = ProcessExplorer::new(ExploredSites::start(etcd, &args.etcdctl, is_secure).await?, seed);
        let result = Box::pin(explorer.explore()).await;
        result.with_context(|| explorer.transcript())
    };
    explore::run_seeds(args.seed..args.seed + args.runs, explore::WAITING_RUNS, explore).await
}

impl ProcessExplorer {
    fn new(sites: ExploredSites, seed: u64) -> ProcessExplorer {
        ProcessExplorer {
            sites,
            rng: fastrand::Rng::with_seed(seed),
            running: Vec::new(),
            ended: Vec::new(),
            history: Vec::new(),
            acknowledged: Vec::new(),
            next_write: 0,
            password: 0,
            superseded: None,
            is_excused: false,
        }
    }

    fn transcript(&self) -> String {
        let processes = self.ended.iter().chain(&self.running);
        let outputs = processes.map(|(line, process)| format!("--- {line:?}\n{}", process.output()));
        self.history.iter().cloned().chain(outputs).collect::<Vec<_>>().join("\n")
    }

    async fn explore(&mut self) -> Result<()> {
        for _ in 0..EVENTS {
            let primary = self.check().await?;
            self.write(primary).await;
            if self.rng.u8(..10) < 7 {
                let line = self.choose_command(primary).await?;
                self.start(line).await?;
            } else {
                self.inject(primary).await?;
            }
            while let Some(line) = self.collect_ended() {
                self.start(line).await?;
            }
        }
        self.settle().await?;
        let primary = self.make_writable().await?;
        if primary.is_none() {
            // Whatever etcd has accepted, it can still be migrated.
            let statuses = self.sites.statuses().await?;
            let is_target = |status: &ReplicaStatus| status.source.map_or(status.is_empty, |source| source.kind != 0);
            if let Some(at) = statuses.iter().position(is_target) {
                self.finish(CommandLine { at, source: None, words: "migrate --reseed".to_owned() }).await?;
                ensure!(self.check().await? == Some(at), "etcd can no longer be migrated");
            }
        }
        let side = self.check().await?.map_or(&self.sites.etcd, |at| &self.sites.clusters[at]);
        let found = ExploredSites::writes(side).await?;
        let lost: Vec<_> = self.acknowledged.iter().filter(|write| !found.contains(write)).collect();
        ensure!(lost.is_empty(), "the acknowledged writes {lost:?} are lost");
        Ok(())
    }

    fn primaries(&self, statuses: &[ReplicaStatus]) -> Vec<(usize, u64)> {
        let incarnation = |status: &ReplicaStatus| status.history.unwrap_or_default().incarnation;
        let is_primary = |(at, status): &(usize, &ReplicaStatus)| {
            status.role() == Role::Primary && !status.is_empty && self.superseded != Some((*at, incarnation(status)))
        };
        statuses.iter().enumerate().filter(is_primary).map(|(at, status)| (at, status.primary_since)).collect()
    }

    /// Checks that at most one side accepts writes, and returns the Quorate cluster that does.
    async fn check(&self) -> Result<Option<usize>> {
        let mut primaries = self.primaries(&self.sites.statuses().await?);
        let etcd = self.sites.etcd_condition().await?;
        // A cluster counts only if it was the primary throughout, because the sides cannot be read at one instant.
        let later = self.primaries(&self.sites.statuses().await?);
        primaries.retain(|primary| later.contains(primary));
        let is_etcd_open = !etcd.is_fenced && !etcd.is_replayed;
        ensure!(primaries.len() + usize::from(is_etcd_open) <= 1, "two sides accept writes: {primaries:?}, {etcd:?}");
        Ok(primaries.pop().map(|(at, _)| at))
    }

    fn serving(&self, primary: Option<usize>) -> Option<Client> {
        let side = if self.sites.routes_to_quorate() { &self.sites.clusters[primary?] } else { &self.sites.etcd };
        // A client that stays on etcd after the move is outside the guarantee.
        (primary.is_none() || self.sites.routes_to_quorate()).then(|| side.with_timeout(Duration::from_secs(2)))
    }

    async fn write(&mut self, primary: Option<usize>) {
        let (route, Some(side)) = (self.sites.routes_to_quorate(), self.serving(primary)) else { return };
        self.next_write += 1;
        let put = transact(&side, Txn::new().put(format!("/w/{}", self.next_write), ""));
        if matches!(timeout(COMMAND_TIME, put).await, Ok(Ok(()))) && self.sites.routes_to_quorate() == route {
            self.acknowledged.push(self.next_write);
            self.history.push(format!("write {}", self.next_write));
        }
    }

    /// Mostly chooses a command that fits the state, so that a short run gets far.
    async fn choose_command(&mut self, primary: Option<usize>) -> Result<CommandLine> {
        const FOLLOW_ETCD: &str = "replica follow --source-kind=etcd --reseed";
        const ANY: [&str; 7] = [
            "migrate",
            "migrate --sync",
            "migrate check",
            "migrate sync",
            "migrate back",
            "migrate abort",
            FOLLOW_ETCD,
        ];
        let statuses = self.sites.statuses().await?;
        let line = |at, source, words: &str| CommandLine { at, source, words: words.to_owned() };
        let mut choices = vec![line(self.rng.usize(..3), None, ANY[self.rng.usize(..ANY.len())])];
        match primary {
            None => choices
                .extend(["migrate", "migrate --sync", "migrate --sync", FOLLOW_ETCD].map(|words| line(0, None, words))),
            Some(at) => {
                let other = usize::from(at == 0);
                let is_replica = statuses[other].role() == Role::Replica && statuses[other].position.is_some();
                let between = line(other, Some(at), if is_replica { "replica switchover" } else { "replica follow" });
                choices.extend([
                    line(at, None, "migrate sync"),
                    line(at, None, "migrate back"),
                    line(2, None, "migrate"),
                ]);
                choices.extend([between.clone(), between]);
            }
        }
        // Nothing can protect a cluster that a failover has replaced from a command that makes it the source of writes.
        choices.retain(|line| line.source.is_some() || self.superseded.is_none_or(|(at, _)| at != line.at));
        Ok(self.rng.choice(choices).unwrap_or_else(|| line(0, None, "migrate check")))
    }

    async fn spawn(&mut self, line: &CommandLine) -> Result<LoggedProcess> {
        self.history.push(format!("start {line:?}"));
        let words: Vec<String> = line.words.split(' ').map(str::to_owned).collect();
        let password = self.sites.etcd_password(self.password).await;
        self.sites.quoratectl(line.at, line.source, password, &words)
    }

    /// Starts a command. The next event comes when the command has got far, or at a random moment.
    async fn start(&mut self, line: CommandLine) -> Result<()> {
        let mut process = self.spawn(&line).await?;
        let limit = if self.rng.u8(..3) == 0 { Duration::from_millis(self.rng.u64(..900)) } else { COMMAND_TIME };
        let has_got_far = async {
            while process.is_running()
                && !["behind Quorate", "Following"].iter().any(|text| process.output().contains(text))
            {
                sleep(POLL).await;
            }
        };
        let _ = timeout(limit, has_got_far).await;
        self.running.push((line, process));
        Ok(())
    }

    /// Runs a command alone, and returns its output.
    async fn finish(&mut self, line: CommandLine) -> Result<String> {
        let mut process = self.spawn(&line).await?;
        let ended = process.wait().await;
        let output = process.output();
        self.ended.push((line, process));
        ended.map(|_| output)
    }

    /// Returns the commands that the last line of an output advises.
    fn advice(&self, line: &CommandLine, output: &str) -> Vec<CommandLine> {
        let last = output
            .lines()
            .rfind(|line| line.starts_with("quoratectl:") || line.contains("can be migrated"))
            .unwrap_or_default();
        let with = |words: String| CommandLine { words, ..line.clone() };
        let mut advised: Vec<_> =
            ADVICE.iter().filter(|(text, _)| last.contains(text)).map(|(_, words)| with((*words).to_owned())).collect();
        let revision = last
            .split("--discard-revision ")
            .nth(1)
            .and_then(|rest| rest.split([',', ' ']).next()?.parse::<i64>().ok());
        // Users who have just failed over copy this flag without weighing its condition.
        if let (Some(revision), Some(source), Some(_)) = (revision, line.source, self.superseded) {
            let discard = with(format!("replica follow --discard-revision {revision}"));
            advised.push(if last.contains("clusters exchanged") {
                CommandLine { at: source, source: Some(line.at), ..discard }
            } else {
                discard
            });
        }
        advised
    }

    /// Removes the commands that have ended. Returns a command that one of them advises.
    fn collect_ended(&mut self) -> Option<CommandLine> {
        while let Some(index) = self.running.iter_mut().position(|(_, process)| !process.is_running()) {
            let (line, process) = self.running.remove(index);
            let mut advised = self.advice(&line, &process.output());
            // Advice to repeat a command applies once its cause is removed.
            advised.retain(|next| next.words != line.words);
            self.ended.push((line, process));
            if !advised.is_empty() && self.ended.len() < 2 * EVENTS {
                return self.rng.choice(advised);
            }
        }
        None
    }

    async fn inject(&mut self, primary: Option<usize>) -> Result<()> {
        let victim = self.running.len().saturating_sub(self.rng.usize(1..3));
        let (choice, process) = (self.rng.u8(..12), self.running.get(victim).map(|(_, process)| process));
        // A signal fails if the process has just exited.
        let event = match (choice, process, primary) {
            (0, Some(process), _) => process.signal(Signal::KILL).map_or("nothing", |()| "kill"),
            (1, Some(process), _) => process.signal(Signal::INT).map_or("nothing", |()| "interrupt"),
            (2, Some(process), _) => process.signal(Signal::STOP).map_or("nothing", |()| "freeze"),
            (3, Some(process), _) => {
                self.is_excused = true;
                process
                    .kill_children()
                    .and_then(|()| process.signal(Signal::KILL))
                    .map_or("nothing", |()| "lose the machine")
            }
            (4, ..) => {
                self.is_excused = true;
                self.sites.cut(Some(self.rng.usize(..=ExploredSites::ETCD_LINK)))?;
                sleep(Duration::from_millis(self.rng.u64(..3_000))).await;
                self.sites.cut(None).map(|()| "cut a link")?
            }
            (5..8, _, Some(at)) if self.sites.has_users => {
                self.password += 1;
                self.sites.set_password(at, self.password).await.map_or("nothing", |()| "change root's password")
            }
            (8..11, _, Some(at)) => self.fail_over(at).await?,
            (_, _, None) => {
                self.write_large(primary, 200, 10_000, 1).await.map_or("nothing", |()| "delete 2 MB of keys")
            }
            _ => self.write_large(primary, 18, 8, 1 << 20).await.map_or("nothing", |()| "exceed etcd's quota"),
        };
        self.history.push(format!("{event} ({victim})"));
        Ok(())
    }

    /// Writes `count` keys, and deletes them in one revision.
    async fn write_large(
        &self,
        primary: Option<usize>,
        count: usize,
        key_bytes: usize,
        value_bytes: usize,
    ) -> Result<()> {
        let side = self.serving(primary).context("no side serves")?;
        for n in 0..count {
            transact(&side, Txn::new().put(format!("/large/{n:0key_bytes$}"), vec![b'v'; value_bytes])).await?;
        }
        transact(&side, Txn::new().delete(Keys::prefix("/large/"))).await
    }

    /// Promotes a replica of the primary, and accepts the loss of the writes that it lacks. The old primary and the
    /// follower keep running.
    async fn fail_over(&mut self, primary: usize) -> Result<&'static str> {
        let statuses = self.sites.statuses().await?;
        let follows = |status: &ReplicaStatus| {
            status.position.is_some()
                && status.source.is_some_and(|source| source.cluster_id == statuses[primary].cluster_id)
        };
        let is_moving =
            self.running.iter().any(|(line, _)| line.words.ends_with("back") || line.words.ends_with("switchover"));
        let Some(at) = statuses.iter().position(follows).filter(|_| !is_moving && self.superseded.is_none()) else {
            return Ok("nothing");
        };
        self.finish(CommandLine { at, source: None, words: "replica failover --yes".to_owned() }).await?;
        if self.sites.statuses().await?[at].role() != Role::Primary {
            return Ok("a failover that the follower overtook");
        }
        self.superseded = Some((primary, statuses[primary].history.unwrap_or_default().incarnation));
        let kept = ExploredSites::writes(&self.sites.clusters[at]).await?;
        self.acknowledged.retain(|write| kept.contains(write));
        self.write(Some(at)).await;
        sleep(Duration::from_secs(1)).await;
        Ok("fail over")
    }

    /// Resumes and interrupts every command. etcd must then be fenced if Quorate is the primary.
    async fn settle(&mut self) -> Result<()> {
        self.history.push("settle".to_owned());
        self.running.iter().for_each(|(_, process)| drop(process.signal(Signal::CONT)));
        sleep(Duration::from_secs(1)).await;
        while let Some((line, mut process)) = self.running.pop() {
            let _ = process.signal(Signal::TERM);
            let ended = process.wait().await;
            self.ended.push((line, process));
            ended?;
        }
        let is_closed = async || {
            let is_open = self.check().await?.is_some() && !self.sites.etcd_condition().await?.is_fenced;
            ensure!(!is_open || self.is_excused, "etcd is open beside the primary, and no process watches it");
            Ok(())
        };
        poll::until("the fence", RECOVERY_TIME, POLL * 10, is_closed).await
    }

    /// Follows the advice of `migrate check` until a side accepts writes. Returns the Quorate cluster that does.
    async fn make_writable(&mut self) -> Result<Option<usize>> {
        for at in [0, 1, 2, 0, 1, 2] {
            let (primary, statuses) = (self.check().await?, self.sites.statuses().await?);
            let etcd = self.sites.etcd_condition().await?;
            let is_demoted = statuses.iter().any(|status| status.role() == Role::Fenced);
            if primary.is_some() || (!etcd.is_fenced && !is_demoted) {
                return Ok(primary);
            }
            let check = CommandLine { at, source: None, words: "migrate check".to_owned() };
            let output = self.finish(check.clone()).await?;
            let mut advised = self.advice(&check, &output);
            if output.contains("Run `replica switchover` on the successor") {
                let successor = statuses.iter().position(|status| status.replica_id == statuses[at].successor);
                advised.extend(successor.map(|new| CommandLine {
                    at: new,
                    source: Some(at),
                    words: "replica switchover".to_owned(),
                }));
            }
            if let Some(line) = self.rng.choice(advised).filter(|_| output.contains("Neither cluster accepts writes")) {
                self.finish(line).await?;
            }
        }
        bail!("no advice makes a side accept writes")
    }
}
