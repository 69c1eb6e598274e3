//! Defines the accounts and two kinds of transaction on them: a transfer, and a consistent read of all balances.

use std::time::Duration;

use anyhow::{Context, Result};
use quorate_client::{Client, ClientConfig, KeyValue, Reason, Transaction, Txn};
use quorate_proto::quorate::v1 as pb;
use tokio::time::sleep;

use crate::clusters::NAMES;

/// Accounts per cluster.
const ACCOUNTS: usize = 10;
const FIRST_BALANCE: i64 = 100;
const AMOUNT_MAX: i64 = 20;
/// How long a transaction waits for another transaction's locks before it is aborted.
const LOCK_WAIT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The outcome of a transfer.
pub enum Moved {
    Yes,
    /// The transfer changed nothing. The field gives the reason.
    No(String),
}

/// Clients for both clusters.
#[derive(Clone)]
pub struct Bank {
    clusters: [Client; 2],
}

fn account(number: usize) -> String {
    format!("account/{number}")
}

/// Builds a transaction that adds `by` to a balance, but only if the balance still equals `before`.
fn change(key: &str, before: i64, by: i64) -> Txn {
    Txn::new().if_value(key, before.to_string()).put(key, (before + by).to_string())
}

fn balance(kv: &KeyValue) -> Result<i64> {
    Ok(std::str::from_utf8(&kv.value)?.parse()?)
}

impl Bank {
    pub async fn connect(urls: [Vec<String>; 2]) -> Result<Bank> {
        let [a, b] = urls.map(ClientConfig::new).map(Client::connect);
        Ok(Bank { clusters: [a.await?, b.await?] })
    }

    /// Creates all accounts and returns their total.
    pub async fn open(&self) -> Result<i64> {
        for cluster in &self.clusters {
            for number in 0..ACCOUNTS {
                cluster.put(account(number), FIRST_BALANCE.to_string()).await?;
            }
        }
        Ok(FIRST_BALANCE * i64::try_from(2 * ACCOUNTS)?)
    }

    /// Reads a balance outside a transaction. This is safe, because the transfer compares the balance again and so
    /// detects any later change.
    async fn read(&self, cluster: usize, key: &str) -> Result<i64> {
        balance(&self.clusters[cluster].get(key).await?.with_context(|| format!("there is no {key}"))?)
    }

    /// Moves a random amount between random accounts, from one cluster to the other.
    pub async fn transfer(&self) -> Result<Moved> {
        let from = fastrand::usize(..2);
        let to = 1 - from;
        let (payer, payee) = (account(fastrand::usize(..ACCOUNTS)), account(fastrand::usize(..ACCOUNTS)));
        let (has, had) = (self.read(from, &payer).await?, self.read(to, &payee).await?);
        let amount = fastrand::i64(1..=AMOUNT_MAX).min(has);
        if amount == 0 {
            return Ok(Moved::No(format!("{payer} of {} is empty", NAMES[from])));
        }
        let (debit, credit) = (change(&payer, has, -amount), change(&payee, had, amount));
        match self.execute(Transaction::new().on(NAMES[from], debit).on(NAMES[to], credit)).await {
            Ok(_) => Ok(Moved::Yes),
            Err(error) if error.reason() == Reason::Aborted => Ok(Moved::No(error.to_string())),
            Err(error) => Err(error.into()),
        }
    }

    /// Sums all balances in one read-only transaction.
    pub async fn total(&self) -> Result<i64> {
        let all = || (0..ACCOUNTS).map(account).fold(Txn::new(), Txn::get);
        loop {
            match self.execute(Transaction::new().on(NAMES[0], all()).on(NAMES[1], all())).await {
                Err(error) if error.reason() == Reason::Aborted => sleep(RETRY_PAUSE).await,
                result => return result?.participants.iter().flat_map(|one| &one.kvs).map(balance).sum(),
            }
        }
    }

    /// Executes the transaction. Either cluster can be its coordinator.
    async fn execute(&self, transaction: Transaction) -> quorate_client::Result<pb::Transaction> {
        self.clusters[fastrand::usize(..2)].execute(transaction.lock_wait(LOCK_WAIT)).await
    }
}
