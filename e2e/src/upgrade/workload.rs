//! The clients that run throughout a rolling upgrade, and the check that their acknowledged writes survived.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use tokio::task::JoinSet;

use super::cluster::MixedCluster;
use super::patterns::{PatternRound, ROUND_LIMIT, check_register, is_transient};
use super::{CALL_LIMIT, POLL, WAIT_LIMIT, eventually};
use crate::chaos::judge::{check_acks, current_revision, same_hashes};
use crate::chaos::load::Load;
use crate::members::channel;
use crate::transfers::{Bank, NOTES};
use crate::write_loop::{WriteAttempt, WriteFailure, WriteLoop, WritingClient};
use crate::writer::{ClientTlsArgs, read_all};

const PATTERN_PREFIX: &str = "pattern/";
/// The participant names of the three clusters in cross-cluster transactions.
const NAMES: [&str; 3] = ["upgraded", "previous", "current"];
const ACCOUNTS: usize = 10;

pub struct UpgradeWorkload {
    keys: Load,
    bank: Arc<Bank>,
    transfers: JoinSet<Result<()>>,
    /// One client for each member.
    patterns: WriteLoop,
    pattern_keys: Arc<Mutex<Vec<String>>>,
}

impl UpgradeWorkload {
    /// Starts the clients. The first of `clusters` is the cluster under test. Each cluster coordinates both two-phase
    /// and three-phase transactions.
    pub async fn start(clusters: [&MixedCluster; 3]) -> Result<UpgradeWorkload> {
        let names = NAMES.map(String::from);
        let endpoints = clusters.map(|cluster| cluster.members.endpoints());
        for cluster in clusters {
            for (name, urls) in names.iter().zip(&endpoints) {
                cluster.configure(&format!("participant/{name}"), &urls.join(",")).await?;
            }
        }
        let bank = Arc::new(Bank::new(endpoints.to_vec(), names.into(), ACCOUNTS, ClientTlsArgs::default()));
        tokio::time::timeout(WAIT_LIMIT, bank.open()).await.context("the first transaction did not commit")??;
        let pattern_keys = Arc::new(Mutex::default());
        let client = |at| PatternClient { endpoints: endpoints[0].clone(), at, acknowledged: pattern_keys.clone() };
        let patterns = WriteLoop::start((0..3).map(client), POLL, POLL);
        let keys = Load::start(endpoints[0].clone(), 1, 1);
        Ok(UpgradeWorkload { keys, transfers: bank.start(clusters.len()), bank, patterns, pattern_keys })
    }

    /// Waits until transactions commit and a round of requests succeeds through every member.
    pub async fn advance(&mut self) -> Result<()> {
        let (called, transfers) = (Some(Instant::now()), self.bank.committed());
        let advanced = eventually("every client to make progress", async || {
            if let Err(error) = self.patterns.check() {
                return Ok(Err(error.context("the pattern client stopped")));
            }
            if let Some((at, client)) = self.patterns.clients().iter().enumerate().find(|(_, c)| c.began < called) {
                bail!("no new round of requests has completed through member m{at}: {}", client.last_error);
            }
            ensure!(self.bank.committed() >= transfers + 10, "transactions: {}", self.bank.describe());
            Ok(Ok(()))
        });
        tokio::select! {
            advanced = advanced => advanced??,
            Some(ended) = self.transfers.join_next() => bail!("a transaction client stopped: {ended:?}"),
        }
        self.keys.answers_everywhere(WAIT_LIMIT).await
    }

    /// Stops the clients, and checks that the clusters contain every acknowledged write.
    pub async fn verify(mut self, clusters: [&MixedCluster; 3]) -> Result<String> {
        self.advance().await?;
        self.patterns.stop().await?;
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
        let keys = self.pattern_keys.lock().expect("the lock is not poisoned").clone();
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
struct PatternClient {
    endpoints: Vec<String>,
    at: usize,
    /// The keys whose writes were acknowledged, even if the rest of their round failed.
    acknowledged: Arc<Mutex<Vec<String>>>,
}

impl WritingClient for PatternClient {
    async fn write(&mut self, attempt: WriteAttempt) -> Result<(), WriteFailure> {
        let (at, members) = (self.at, self.endpoints.len());
        let round = PatternRound {
            writer: channel(&self.endpoints[at], CALL_LIMIT).await?,
            reader: channel(&self.endpoints[(at + 1) % members], CALL_LIMIT).await?,
            key: format!("{PATTERN_PREFIX}{}", attempt.number * members as u64 + at as u64),
        };
        let requests = async {
            round.run(|| self.acknowledged.lock().expect("the lock is not poisoned").push(round.key.clone())).await?;
            round.run_additions(NAMES[0]).await
        };
        match tokio::time::timeout(ROUND_LIMIT, requests).await? {
            Err(error) if !is_transient(&error) => {
                Err(WriteFailure::Fatal(error.context(format!("{} on m{at}", round.key))))
            }
            result => Ok(result?),
        }
    }
}
