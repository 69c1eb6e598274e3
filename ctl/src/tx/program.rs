//! The command line of `quorate-tx`, a program that sends each request once, to a single endpoint.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use quorate_client::{Client, Error, Outcome, transaction_outcome};
use quorate_proto::quorate::v1 as pb;
use quorate_proto::quorate::v1::resolve_request::Decision;
use tonic::metadata::AsciiMetadataValue;

use super::{print, stub, warn_if_unapplied, watch};
use crate::OutputFormat::Simple;
use crate::{ConnectionArgs, operations};

const HELP: &str = "\
COMMAND is one of
  PARTICIPANT: [if KEY=VALUE] [unless KEY] [get KEY] [put KEY=VALUE] [del KEY] … [PARTICIPANT: …]
      execute these operations atomically
  list           list coordinated and in-doubt transactions
  show ID        one transaction, with the operations of each participant while it is open
  watch [ID]     follow the state of one transaction, or of all
  resolve ID     abort an undecided transaction, or apply the coordinator's decision to one in doubt
  resolve ID commit|abort
      force an outcome if the coordinator cannot know it; compare the clusters first
  --gone NAME resolve ID [commit|abort]
      at the coordinator: stops waiting for a participant that was destroyed or restored without the transaction
Exits with 0 if the transaction is committed, 1 if it was aborted, 2 if it is undecided or the request failed.
The state COMMITTED means that every participant has applied the commit, unless one is marked as abandoned.

quorate-tx --endpoint http://10.0.1.1:2379 stock: if apples=5 put apples=4  billing: unless bill/7 put bill/7=apple";

/// Changes keys in several clusters atomically.
#[derive(Parser, Debug)]
#[command(name = "quorate-tx", version, after_help = HELP)]
pub struct QuorateTx {
    /// Client URL of a member of the cluster that coordinates.
    #[arg(long, env = "QUORATE_TX_ENDPOINT", default_value = "http://127.0.0.1:2379")]
    endpoint: String,
    /// CA certificates in PEM format, for https:// endpoints
    #[arg(long, env = "QUORATE_TX_CACERT", value_name = "FILE")]
    cacert: Option<String>,
    /// Client certificate in PEM format.
    #[arg(long, env = "QUORATE_TX_CERT", value_name = "FILE", requires = "key")]
    cert: Option<String>,
    /// Private key of --cert.
    #[arg(long, env = "QUORATE_TX_KEY", value_name = "FILE", requires = "cert")]
    key: Option<String>,
    /// Use three-phase commit, in which a majority of the participants can decide without the coordinator.
    #[arg(long)]
    three_phase: bool,
    /// Milliseconds to wait for the locks of other transactions. Must be less than 10000.
    #[arg(long, default_value_t = 0)]
    lock_wait: u64,
    /// A version 7 UUID that makes retries of this transaction idempotent.
    #[arg(long, default_value = "")]
    client_id: String,
    /// Commit only while this lock is held in the coordinating cluster. Pass the value of the lock's quorate-fence
    /// trailer.
    #[arg(long, value_name = "FENCE")]
    fence: Option<AsciiMetadataValue>,
    /// Wait, without a time limit, until every participant has applied the commit.
    #[arg(long)]
    wait: bool,
    /// With resolve: declare that the coordinating cluster has been destroyed. Rejected if that cluster responds.
    #[arg(long)]
    coordinator_is_gone: bool,
    /// With resolve: declare that this participant has been destroyed. May be repeated.
    #[arg(long, value_name = "NAME")]
    gone: Vec<String>,
    #[arg(required = true, value_name = "COMMAND")]
    words: Vec<String>,
}

impl QuorateTx {
    pub async fn run(self) -> ExitCode {
        match self.call().await {
            Ok(None | Some(Outcome::Applied)) => ExitCode::SUCCESS,
            Ok(Some(Outcome::NotApplied)) => ExitCode::from(1),
            Ok(Some(Outcome::Unknown)) => ExitCode::from(2),
            Err(error) => {
                let message =
                    error.downcast_ref::<Error>().map(|error| quorate_process::printable_line(error.message()));
                quorate_process::note(&format!("quorate-tx: {}", message.unwrap_or_else(|| format!("{error:#}"))));
                ExitCode::from(2)
            }
        }
    }

    async fn call(self) -> Result<Option<Outcome>> {
        let QuorateTx { endpoint, cacert, cert, key, coordinator_is_gone, gone, .. } = self;
        anyhow::ensure!(!endpoint.is_empty(), "--endpoint is empty; use a member's client URL");
        let connection =
            ConnectionArgs { endpoints: vec![endpoint], cacert, cert, key, ..Default::default() }.connect().await?;
        let mut stub = stub(connection.clone());
        let resolve = |id: &str, decision: Decision| pb::ResolveRequest {
            id: id.to_owned(),
            decision: decision.into(),
            coordinator_is_gone,
            gone,
        };
        let response = match self.words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["list"] => {
                let listed = stub.list(pb::ListTransactionsRequest::default()).await.map_err(Error::from)?;
                return print::list(listed.get_ref(), Simple).map(|()| None);
            }
            ["watch"] => return watch(connection, String::new(), Simple).await,
            ["watch", id] => return watch(connection, id.to_owned(), Simple).await,
            ["show", id] => stub.get(pb::GetTransactionRequest { id: id.to_owned() }).await,
            ["resolve", id] => stub.resolve(resolve(id, Decision::AsDecided)).await,
            ["resolve", id, "commit"] => stub.resolve(resolve(id, Decision::Commit)).await,
            ["resolve", id, "abort"] => stub.resolve(resolve(id, Decision::Abort)).await,
            _ => {
                let lock_wait = Duration::from_millis(self.lock_wait);
                let transaction = operations::transaction(&self.words)?.client_id(self.client_id).lock_wait(lock_wait);
                let transaction = if self.three_phase { transaction.three_phase() } else { transaction };
                let mut request = tonic::Request::new(pb::ExecuteRequest::from(transaction));
                if let Some(fence) = self.fence {
                    request.metadata_mut().insert("quorate-fence", fence);
                }
                request.metadata_mut().insert("allow-committing", AsciiMetadataValue::from_static("true"));
                stub.execute(request).await.inspect(|response| {
                    if !self.wait {
                        warn_if_unapplied("quorate-tx", response.get_ref());
                    }
                })
            }
        };
        let mut transaction = response.map_err(Error::from)?.into_inner();
        if self.wait && transaction_outcome(&transaction) == Outcome::Applied {
            transaction = Client::from(connection).with_timeout(Duration::MAX).wait_applied(&transaction).await?;
        }
        print::transaction(&transaction, Simple)?;
        Ok(Some(transaction_outcome(&transaction)))
    }
}
