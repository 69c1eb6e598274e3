//! Clients that must keep working during a migration: a writer, and etcdctl processes that run a watch and hold a lock.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_client::{Client, KeyValue, Keys, Txn};
use tokio::time::timeout;

use super::rig::{HANG_LIMIT, LoggedProcess, MigrationRig, connect, transact};
use crate::write_loop::{WriteAttempt, WriteLoop};

const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const ATTEMPT_LIMIT: Duration = Duration::from_secs(10);

/// Writes consecutive numbers starting at 0, and retries each write until it is acknowledged. `write` must be
/// idempotent: if an earlier attempt took effect, a retry must succeed without taking effect again.
pub fn write_sequence<F>(write: impl Fn(u64) -> F + Send + 'static) -> WriteLoop
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let client = move |attempt: WriteAttempt| {
        let written = timeout(ATTEMPT_LIMIT, write(attempt.write));
        async move { Ok(written.await??) }
    };
    WriteLoop::start([client], WRITE_INTERVAL, WRITE_INTERVAL)
}

pub async fn makes_progress(writer: &WriteLoop) -> Result<()> {
    writer.progress(10, HANG_LIMIT).await
}

/// Checks that `found` contains consecutive numbers starting at 0, without duplicates, and has at least `acknowledged`
/// entries.
pub fn ensure_sequence(what: &str, found: &[usize], acknowledged: usize) -> Result<()> {
    let wrong = found.iter().enumerate().find(|(at, number)| at != *number);
    ensure!(wrong.is_none(), "{what} has write number {wrong:?} (position, number) out of sequence");
    ensure!(found.len() >= acknowledged, "{what} has only {} of {acknowledged} acknowledged writes", found.len());
    Ok(())
}

/// Parses each line that consists of `prefix` followed by a number, and returns those numbers.
fn numbers<'a>(lines: impl Iterator<Item = &'a str>, prefix: &str) -> Vec<usize> {
    lines.filter_map(|line| line.strip_prefix(prefix)?.parse().ok()).collect()
}

#[derive(Debug)]
pub struct AddressClients {
    pub writer: WriteLoop,
    client: Client,
    watch: LoggedProcess,
    /// The sequence numbers that the watch delivered before it was last restarted.
    watched: Vec<usize>,
    holder: LoggedProcess,
    lock: KeyValue,
}

impl AddressClients {
    pub async fn start(rig: &MigrationRig, lock_ttl: &str) -> Result<AddressClients> {
        let url = &rig.address.url();
        let client = connect(url).await?;
        let mut holder = rig.start_etcdctl(url, &["lock", "/lock", "--ttl", lock_ttl])?;
        holder.prints("/lock/").await?;
        let lock =
            client.range(Keys::prefix("/lock/")).await?.kvs.pop().context("the key of the lock does not exist")?;
        let watch = rig.start_etcdctl(url, &["watch", "--prefix", "/w/", "--rev", &lock.mod_revision.to_string()])?;
        let writing = client.clone();
        let writer = write_sequence(move |number| {
            let (client, key) = (writing.clone(), format!("/w/{number:07}"));
            async move { transact(&client, Txn::new().if_absent(&key).put(&key, "v")).await }
        });
        makes_progress(&writer).await?;
        Ok(AddressClients { writer, client, watch, watched: Vec::new(), holder, lock })
    }

    /// If the watch has ended, restarts it after the last event that it delivered. Call this after killing a server,
    /// because etcdctl ends its watch if a member has no leader.
    pub async fn resume_watch(&mut self, rig: &MigrationRig) -> Result<()> {
        if self.watch.is_running() {
            return Ok(());
        }
        self.watched.extend(numbers(self.watch.output().lines(), "/w/"));
        let last = format!("/w/{:07}", self.watched.last().context("the watch has delivered no event")?);
        let next = self.client.get(&last).await?.context("a watched key is missing")?.mod_revision + 1;
        self.watch =
            rig.start_etcdctl(&rig.address.url(), &["watch", "--prefix", "/w/", "--rev", &next.to_string()])?;
        Ok(())
    }

    /// Stops the writer, and checks its writes, the watch and the lock.
    pub async fn verify(mut self) -> Result<usize> {
        makes_progress(&self.writer).await?;
        let acknowledged = usize::try_from(self.writer.stop().await?)?;
        let keys = self.client.range(Keys::prefix("/w/")).await?.kvs;
        let stored = numbers(keys.iter().filter_map(|kv| std::str::from_utf8(&kv.key).ok()), "/w/");
        ensure_sequence("the store", &stored, acknowledged)?;
        self.watch.prints(&format!("/w/{:07}", acknowledged - 1)).await?;
        self.watched.extend(numbers(self.watch.output().lines(), "/w/"));
        ensure_sequence("the watch", &self.watched, acknowledged)?;
        ensure!(self.holder.is_running(), "the lock holder has exited: {}", self.holder.output());
        let lock = self.client.get(&self.lock.key).await?;
        ensure!(lock.as_ref() == Some(&self.lock), "the lock's key was {:?}, and is now {lock:?}", self.lock);
        Ok(acknowledged)
    }
}
