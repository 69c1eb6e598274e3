//! `tx watch`, which prints transaction states and resumes on another member after an interruption.
//!
//! If its member stops, `tx watch` prints a warning on standard error and resumes on the next
//! member, beginning with the current states. Changes in between are not replayed, so a watch of
//! all transactions omits those that finished meanwhile. `tx list --all` shows them.

use std::time::Duration;

use anyhow::Result;
use quorate_client::{Client, Error, Isolation, Reason};
use quorate_proto::quorate::v1 as pb;
use tonic::{Code, Status, Streaming};

use super::{print, stub};
use crate::OutputFormat;

type StateStream = (Streaming<pb::Transaction>, Isolation);

const RESUME_DELAY: Duration = Duration::from_millis(200);

/// Prints each state of the transaction `id` until it finishes. If `id` is empty, prints the states of all transactions
/// indefinitely.
pub(super) async fn run(client: &Client, id: String, format: OutputFormat) -> Result<()> {
    let request = pb::WatchTransactionsRequest { id };
    let (mut states, mut isolation) = open(client, &request).await?;
    loop {
        let message = tokio::select! {
            biased;
            message = states.message() => Some(message),
            _ = isolation.detected() => None,
        };
        let has_moved = message.is_none();
        match message.unwrap_or(Ok(None)) {
            Ok(Some(transaction)) => {
                print::transaction(&transaction, format)?;
                if !request.id.is_empty() && is_finished(&transaction) {
                    return Ok(());
                }
            }
            Err(status) if !is_interruption(&status) => return Err(Error::from(status).into()),
            // A member that stops may also end the stream without an error.
            Ok(None) | Err(_) => {
                quorate_process::note(
                    "quoratectl: the watch was interrupted; changes made before it resumes will not be shown",
                );
                if !has_moved {
                    client.connection().fail_over();
                }
                (states, isolation) = reopen(client, &request).await?;
            }
        }
    }
}

fn is_finished(transaction: &pb::Transaction) -> bool {
    matches!(transaction.state(), pb::TransactionState::Committed | pb::TransactionState::Aborted)
}

fn is_interruption(status: &Status) -> bool {
    match status.code() {
        // tonic reports a stream that ends inside a message as an internal error.
        Code::Internal => true,
        // `Aborted` means that the member installed a snapshot or that this client fell behind, so the watch can
        // resume. The exception is a restore, after which the same transaction IDs refer to different transactions.
        Code::Aborted => Error::from(status.clone()).reason() != Reason::Restored,
        _ => Error::from(status.clone()).is_transient(),
    }
}

/// Opens the watch stream, which begins with the current state of each watched transaction.
async fn open(client: &Client, request: &pb::WatchTransactionsRequest) -> Result<StateStream, Error> {
    let states = client.call_read(|via| async { stub(via).watch(request.clone()).await }).await?;
    Ok((states, client.connection().isolation().await?))
}

/// Reopens the stream. Like a key watch, it retries for as long as the cluster is unavailable.
async fn reopen(client: &Client, request: &pb::WatchTransactionsRequest) -> Result<StateStream, Error> {
    loop {
        tokio::time::sleep(RESUME_DELAY).await;
        match open(client, request).await {
            Err(error) if error.is_transient() => {}
            result => return result,
        }
    }
}
