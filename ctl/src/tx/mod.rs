//! `tx`: transactions across clusters.

mod follow;
mod print;

use std::time::Duration;

use anyhow::Result;
use clap::{Subcommand, ValueEnum};
use quorate_client::{Connection, Outcome, all_applied, transaction_outcome};
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::resolve_request::Decision;
use quorate_proto::quorate::v1::transactions_client::TransactionsClient;

use crate::invocation::Invocation;
use crate::operations;
use crate::options::FenceArg;
pub(crate) use print::abort_cause_json;

const EXECUTE_HELP: &str = "
  call STATEMENT=JSON      run a named statement in a PostgreSQL participant

Example:
  quoratectl tx execute stock: if apples=5 put apples=4 billing: call 'charge=[\"alice\",5]'";

#[derive(Subcommand, Debug)]
pub enum TxCommand {
    /// Commit operations in several clusters atomically. The cluster at --endpoints coordinates
    #[command(after_help = format!("{}{EXECUTE_HELP}", operations::HELP))]
    Execute {
        /// Each participant's name with a colon, followed by its conditions and operations
        #[arg(required = true, value_name = "CLAUSE")]
        words: Vec<String>,
        /// Use three-phase commit, in which a majority of the participants can decide without the coordinator
        #[arg(long)]
        three_phase: bool,
        /// How long to wait for keys that other transactions have locked. Must be less than 10s
        #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = quorate_units::duration::parse)]
        lock_wait: Duration,
        /// A version 7 UUID that identifies the transaction, so that this command can be repeated safely
        #[arg(long, value_name = "UUID")]
        client_id: Option<String>,
        /// Succeed only once every participant has applied the commit
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        fence: FenceArg,
    },
    /// List open and in-doubt transactions
    List {
        /// Include recently finished transactions
        #[arg(long)]
        all: bool,
        /// List at most this many transactions
        #[arg(long, default_value_t = 100)]
        limit: u32,
    },
    /// Show a transaction. Its operations are included while it is open
    #[command(visible_alias = "get")]
    Show { id: String },
    /// Wait until every participant has applied a transaction, for at most --command-timeout
    Wait { id: String },
    /// Print the state changes of one transaction, or of all transactions
    Watch { id: Option<String> },
    /// Abort an undecided transaction, or apply the coordinator's decision to an in-doubt transaction
    Resolve {
        id: String,
        /// Force this outcome if the coordinator cannot determine it. Compare the clusters' data first
        #[arg(long)]
        decision: Option<ForcedDecision>,
        /// Declare that the coordinating cluster has been destroyed. Rejected if that cluster responds
        #[arg(long)]
        coordinator_is_gone: bool,
        /// Declare that this participant has been destroyed. May be repeated
        #[arg(long, value_name = "NAME")]
        gone: Vec<String>,
    },
}

#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum ForcedDecision {
    Commit,
    Abort,
}

fn stub(connection: Connection) -> TransactionsClient<Connection> {
    TransactionsClient::new(connection).max_decoding_message_size(usize::MAX)
}

fn warn_if_unapplied(transaction: &pb::Transaction) {
    if transaction_outcome(transaction) == Outcome::Applied && !all_applied(transaction) {
        quorate_process::note(
            "quoratectl: warning: a participant has not applied the commit, so a later write there may come first; \
             use --wait to wait for it",
        );
    }
}

impl TxCommand {
    pub(crate) async fn run(self, invocation: &Invocation) -> Result<()> {
        let (client, format) = (invocation.client(), invocation.format);
        let transaction = match self {
            TxCommand::Execute { words, three_phase, lock_wait, client_id, wait, fence } => {
                let request =
                    operations::transaction(&words)?.lock_wait(lock_wait).client_id(client_id.unwrap_or_default());
                let client = fence.apply(client.await?);
                let committed = client.execute(if three_phase { request.three_phase() } else { request }).await?;
                if wait {
                    return print::executed(&client.wait_applied(&committed).await?, format);
                }
                warn_if_unapplied(&committed);
                return print::executed(&committed, format);
            }
            TxCommand::List { all, limit } => {
                let request = pb::ListTransactionsRequest { over: all, limit };
                return print::list(
                    &client.await?.call_read(|via| async { stub(via).list(request).await }).await?,
                    format,
                );
            }
            TxCommand::Show { id } => {
                let request = pb::GetTransactionRequest { id };
                client.await?.call_read(|via| async { stub(via).get(request.clone()).await }).await?
            }
            TxCommand::Wait { id } => {
                client.await?.wait_applied(&pb::Transaction { id, ..pb::Transaction::default() }).await?
            }
            TxCommand::Watch { id } => {
                return follow::run(client.await?, id.unwrap_or_default(), format).await;
            }
            TxCommand::Resolve { id, decision, coordinator_is_gone, gone } => {
                let decision = match decision {
                    None => Decision::AsDecided,
                    Some(ForcedDecision::Commit) => Decision::Commit,
                    Some(ForcedDecision::Abort) => Decision::Abort,
                };
                let request = pb::ResolveRequest { id, decision: decision.into(), coordinator_is_gone, gone };
                client.await?.call_write(|via| async { stub(via).resolve(request.clone()).await }).await?
            }
        };
        print::transaction(&transaction, format)
    }
}
