//! The clients that run throughout a rolling upgrade, and the check that their acknowledged writes survived.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::cluster::MixedCluster;
use super::patterns::{PatternRound, ROUND_LIMIT, check_register, is_transient};
use super::{CALL_LIMIT, EarlierRelease, POLL, WAIT_LIMIT, eventually};
use crate::chaos::judge::{check_acks, current_revision, same_hashes};
use crate::chaos::load::Load;
use crate::chaos::members::channel;
use crate::transfers::{Bank, NOTES};
use crate::writer::{ClientTlsArgs, read_all};

const PATTERN_PREFIX: &str = "pattern/";
/// The participant names of the three clusters in cross-cluster transactions.
const NAMES: [&str; 3] = ["upgraded", "previous", "current"];
const ACCOUNTS: usize = 10;

#[derive(Default)]
struct PatternProgress {
    /// For each member, the start time of the last completed round of requests that wrote through that member.
    began: [Option<Instant>; 3],
    acknowledged: Vec<String>,
    last_error: String,
}

pub struct UpgradeWorkload {
    keys: Load,
    bank: Arc<Bank>,
    transfers: JoinSet<Result<()>>,
    patterns: JoinSet<Result<()>>,
    progress: watch::Receiver<PatternProgress>,
}

impl UpgradeWorkload {
    /// Starts the clients. The first of `clusters` is the cluster under test. Each cluster coordinates both two-phase and three-phase
    /// transactions.
    pub async fn start(clusters: [&MixedCluster; 3], from: EarlierRelease) -> Result<UpgradeWorkload> {
        let names = NAMES.map(String::from);
        let endpoints = clusters.map(|cluster| cluster.members.endpoints());
        for cluster in clusters {
            for (name, urls) in names.iter().zip(&endpoints) {
                cluster.configure(&format!("participant/{name}"), &urls.join(",")).await?;
            }
        }
        let bank = Arc::new(Bank::new(endpoints.to_vec(), names.into(), ACCOUNTS, ClientTlsArgs::default()));
        tokio::time::timeout(WAIT_LIMIT, bank.open()).await.context("the first transaction did not commit")??;
        let (sender, progress) = watch::channel(PatternProgress::default());
        let patterns = (0..3).map(|at| run_patterns(endpoints[0].clone(), at, from, sender.clone())).collect();
        let keys = Load::start(endpoints[0].clone(), 1, 1);
        Ok(UpgradeWorkload { keys, transfers: bank.start(clusters.len()), bank, patterns, progress })
    }

    /// Waits until transactions commit and a round of requests succeeds through every member.
    pub async fn advance(&mut self) -> Result<()> {
        let (called, transfers) = (Some(Instant::now()), self.bank.committed());
        let advanced = eventually("every client to make progress", async || {
            let now = self.progress.borrow();
            if let Some(at) = now.began.iter().position(|began| *began < called) {
                bail!("no new round of requests has completed through member m{at}: {}", now.last_error);
            }
            ensure!(self.bank.committed() >= transfers + 10, "transactions: {}", self.bank.describe());
            Ok(())
        });
        tokio::select! {
            advanced = advanced => advanced?,
            Some(ended) = self.patterns.join_next() => bail!("the pattern client stopped: {ended:?}"),
            Some(ended) = self.transfers.join_next() => bail!("a transaction client stopped: {ended:?}"),
        }
        self.keys.answers_everywhere(WAIT_LIMIT).await
    }

    /// Stops the clients, and checks that the clusters contain every acknowledged write.
    pub async fn verify(mut self, clusters: [&MixedCluster; 3]) -> Result<String> {
        self.advance().await?;
        self.patterns.shutdown().await;
        let recorder = self.keys.stop().await?;
        tokio::time::timeout(WAIT_LIMIT, self.bank.end(self.transfers)).await.context("transactions did not end")??;
        let mut notes = BTreeSet::new();
        for cluster in clusters {
            notes.extend(read_all(&cluster.url(0), NOTES, None).await?.1.into_iter().map(|kv| kv.key));
        }
        for (id, committed) in self.bank.heard() {
            let stored = notes.contains(&format!("{NOTES}{id}"));
            ensure!(stored == committed, "transaction {id}: reported as committed: {committed}, stored: {stored}");
        }
        let (url, channel) = (clusters[0].url(0), clusters[0].connect(0).await?);
        let puts = check_acks(&recorder, &url).await?;
        let (_, stored) = read_all(&url, PATTERN_PREFIX, None).await?;
        let keys = self.progress.borrow().acknowledged.clone();
        for key in &keys {
            let found = stored.iter().find(|kv| kv.key == *key);
            ensure!(found.is_some_and(|kv| kv.value == *key && kv.version == 1), "{key} is {found:?}");
            check_register(&channel, key).await?;
        }
        let revision = current_revision(&url).await?;
        eventually("equal hashes", async || same_hashes(&clusters[0].members, revision).await).await?;
        Ok(format!("{puts} puts, {} fenced writes and registers, {} transactions", keys.len(), notes.len()))
    }
}

/// Runs rounds of requests that write through the member `at` and read through the next member.
async fn run_patterns(
    endpoints: Vec<String>,
    at: usize,
    from: EarlierRelease,
    progress: watch::Sender<PatternProgress>,
) -> Result<()> {
    for number in (at..).step_by(endpoints.len()) {
        tokio::time::sleep(POLL).await;
        let began = Some(Instant::now());
        let Ok(writer) = channel(&endpoints[at], CALL_LIMIT).await else { continue };
        let Ok(reader) = channel(&endpoints[(at + 1) % endpoints.len()], CALL_LIMIT).await else { continue };
        let round = PatternRound { writer, reader, key: format!("{PATTERN_PREFIX}{number}") };
        let acknowledged = || progress.send_modify(|progress| progress.acknowledged.push(round.key.clone()));
        let requests = async {
            round.run(acknowledged).await?;
            if from >= EarlierRelease::V0_3 { round.run_additions(NAMES[0]).await } else { Ok(()) }
        };
        match tokio::time::timeout(ROUND_LIMIT, requests).await {
            Ok(Ok(())) => progress.send_modify(|progress| progress.began[at] = began),
            Ok(Err(error)) if !is_transient(&error) => return Err(error.context(format!("{} on m{at}", round.key))),
            failed => progress.send_modify(|progress| progress.last_error = format!("{failed:?}")),
        }
    }
    Ok(())
}
