//! `Transactions.Execute`: begins a transaction and waits for its outcome.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quorate_patterns::drive::PREPARE_TIMEOUT_MS;
use quorate_patterns::{Enlisted, TransactionId, TransactionRecord};
use quorate_proto::quorate::v1 as pb;
use quorate_state::transaction::PARTICIPANTS_MAX;
use quorate_state::{BeginTransaction, Feature, Overview, TransactionAnswer, TransactionCommand};
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::messages::{client_id, protocol, share, summary};
use super::why_refused;
use crate::api::Api;
use crate::api::etcd::kv;
use crate::api::request::{details, headers, status};
use crate::features::transactions::wire::ShareCaller;
use crate::features::transactions::{PREPARE_TIMEOUT, unix_ms};
use crate::replica::handle::{CallError, TransactionNews};

fn hash_of(shares: &[pb::Share]) -> u64 {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for one in shares.iter().map(Message::encode_to_vec) {
        context.update(&(one.len() as u64).to_le_bytes());
        context.update(&one);
    }
    context.finish().as_ref()[..8].iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

impl Api {
    pub(super) async fn execute_transaction(
        &self,
        metadata: &MetadataMap,
        request: pb::ExecuteRequest,
    ) -> Result<pb::Transaction, Status> {
        let protocol = protocol(&request)?;
        let pb::ExecuteRequest { client_id: given, shares, protocol: _, lock_wait_ms } = request;
        if lock_wait_ms >= PREPARE_TIMEOUT_MS {
            return Err(Status::invalid_argument(format!(
                "lock_wait_ms: {lock_wait_ms} is too long, as a transaction without all votes is aborted after {PREPARE_TIMEOUT_MS} \
                 ms: give less"
            )));
        }
        let now_ms = unix_ms();
        let client_id = client_id(&given, now_ms)?;
        let request_hash = hash_of(&shares);
        let overview =
            if client_id.is_some() { self.latest_overview().await? } else { self.current_overview().await? };
        let caller = self.authorize_shares(&shares).await?;
        let incarnation = overview.catalog().incarnation();
        let fence = self.guard(metadata)?.and_then(|guard| guard.fence);
        // What became of it is told even if its participants are gone by now, or if nothing new is taken.
        if let Some(client_id) = client_id
            && let Some(number) = overview.catalog().begun(client_id, request_hash).map_err(status::of_state)?
        {
            return self.report_outcome(&overview, number).await;
        }
        if let Some(why) = why_refused(&overview) {
            return Err(details::rejected(Status::unavailable(why)));
        }
        if fence.is_some() && overview.require(Feature::CombinedGuarantees).is_err() {
            let what = format!("{} on Execute", headers::FENCE);
            return Err(status::not_all_members_can(&what, Feature::CombinedGuarantees, overview.cluster_version()));
        }
        let participants = self.enlist(shares, &caller).await?;
        let begin = BeginTransaction { client_id, request_hash, now_ms, lock_wait_ms, protocol, participants };
        let command = match fence {
            Some(fence) => TransactionCommand::BeginFenced { begin, fence, incarnation },
            None => TransactionCommand::Begin(begin),
        };
        let TransactionAnswer::Begun { number } = self.transact(command).await? else { return Err(kv::mismatch()) };
        if self.handle().incarnation() != incarnation {
            return Err(Status::unavailable(
                "etcdserver: the cluster was restored while the transaction began, so its outcome is unknown: look for it with List",
            ));
        }
        self.report_outcome(&overview, number).await
    }

    /// Each participant by its name, and which cluster that is now.
    async fn enlist(&self, shares: Vec<pb::Share>, caller: &ShareCaller) -> Result<Vec<Enlisted>, Status> {
        if shares.is_empty() || shares.len() > PARTICIPANTS_MAX {
            let count = shares.len();
            return Err(Status::invalid_argument(format!(
                "shares: {count} are given: name 1 to {PARTICIPANTS_MAX} participants"
            )));
        }
        let (mut enlisted, mut clusters) = (Vec::with_capacity(shares.len()), BTreeSet::new());
        for one in shares {
            share(one.clone())?.validate(self.options().limits).map_err(|error| {
                let refused = status::of_state(error);
                Status::new(refused.code(), format!("shares of {:?}: {}", one.participant, refused.message()))
            })?;
            let operations = Bytes::from([one.encode_to_vec(), caller.encode_to_vec()].concat());
            let name = one.participant;
            let history = self.transactions().links.history(&name).await.map_err(details::rejected)?;
            if !clusters.insert(history.cluster) {
                return Err(Status::invalid_argument(format!(
                    "shares: {name:?} is a cluster that another share names too: put all that one cluster does into one share"
                )));
            }
            enlisted.push(Enlisted { name, history, operations, ..Enlisted::default() });
        }
        Ok(enlisted)
    }

    /// `overview` is of the incarnation that `number` was read in.
    async fn report_outcome(&self, overview: &Overview, number: u64) -> Result<pb::Transaction, Status> {
        let id = overview.catalog().transaction_id(self.transactions().cluster(), number);
        let record = self.outcome(id).await?;
        if record.decision() == Some(false) {
            // A participant may be another cluster by now, or was restored. The leader has heard that, and this member may have not.
            record.participants.iter().for_each(|one| self.transactions().links.forget_history(&one.name));
        }
        Ok(summary(overview.catalog(), id, &record))
    }

    /// The record once it is over, or decided when the time is up. An abort is told as soon as it is decided.
    async fn outcome(&self, id: TransactionId) -> Result<TransactionRecord, Status> {
        let mut news = self.handle().transaction_news();
        let deadline = Instant::now() + PREPARE_TIMEOUT + self.handle().request_timeout();
        loop {
            let record = self.record(&self.handle().overview(), id).map_err(|_| status::of_call(CallError::Unknown))?;
            match (record.decision(), Instant::now() >= deadline) {
                (Some(commits), is_late) if !commits || is_late || record.state.is_over() => return Ok(record),
                (None, true) => {
                    return Err(Status::unavailable(format!(
                        "etcdserver: transaction {id} is not decided yet, and goes on: ask for it by Get"
                    )));
                }
                _ => {}
            }
            while let Ok(Ok(TransactionNews::Changed { number, .. })) = timeout_at(deadline, news.recv()).await {
                if number == id.number {
                    break;
                }
            }
        }
    }
}
