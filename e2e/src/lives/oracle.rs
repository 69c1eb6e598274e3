//! Writes and reads through every member, and checks that all of them show one history.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::join_all;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest};

use super::MEMBERS;
use crate::explore::rig::ExplorerRig;
use crate::members::channel;
use crate::poll;

const CALL_LIMIT: Duration = Duration::from_millis(400);
const PROBE_PAUSE: Duration = Duration::from_millis(100);

type WrittenKeys = BTreeSet<Bytes>;

#[derive(Default)]
pub struct LifeOracle {
    acknowledged: WrittenKeys,
    /// The keys that have been served at each member's address.
    served: [WrittenKeys; MEMBERS],
    writes: u64,
    /// A member that started without data while no peer could reach it. It is not used.
    pub excused: Option<usize>,
}

fn all_keys(serializable: bool) -> RangeRequest {
    RangeRequest { key: "w".into(), range_end: "x".into(), keys_only: true, serializable, ..RangeRequest::default() }
}

fn keys_of(response: RangeResponse) -> WrittenKeys {
    response.kvs.into_iter().map(|kv| kv.key).collect()
}

async fn read(url: &str, serializable: bool) -> Result<WrittenKeys> {
    let response = KvClient::new(channel(url, CALL_LIMIT).await?).range(all_keys(serializable)).await?;
    Ok(keys_of(response.into_inner()))
}

/// Writes `key`, and returns all keys as of that write.
async fn write(url: &str, key: Bytes) -> Result<WrittenKeys> {
    let put = Request::RequestPut(PutRequest { key, ..PutRequest::default() });
    let success = [put, Request::RequestRange(all_keys(false))].map(|request| RequestOp { request: Some(request) });
    let txn = TxnRequest { success: success.into(), ..TxnRequest::default() };
    let mut responses = KvClient::new(channel(url, CALL_LIMIT).await?).txn(txn).await?.into_inner().responses;
    match responses.pop().and_then(|last| last.response) {
        Some(Response::ResponseRange(range)) => Ok(keys_of(range)),
        _ => None.context("the transaction returned no range"),
    }
}

impl LifeOracle {
    /// Uses every member once, and returns which of them acknowledged a write.
    pub async fn probe(&mut self, rig: &ExplorerRig) -> Result<[bool; MEMBERS]> {
        self.writes += 1;
        let key = |at: usize| Bytes::from(format!("w{}-m{at}", self.writes));
        let use_member = async |at: usize| {
            let url = &rig.members[at].client_url;
            let (local, written) = tokio::join!(read(url, true), write(url, key(at)));
            (at, key(at), local.ok(), written.ok())
        };
        let used = (0..MEMBERS).filter(|at| self.excused != Some(*at) && rig.members[*at].is_started());
        let (results, ()) = tokio::join!(join_all(used.map(use_member)), tokio::time::sleep(PROBE_PAUSE));
        let (before, mut has_written) = (self.acknowledged.clone(), [false; MEMBERS]);
        for (at, key, local, written) in results {
            if let Some(missing) = written.as_ref().and_then(|keys| before.difference(keys).next()) {
                anyhow::bail!("two histories: m{at} acknowledged {key:?} without the acknowledged write {missing:?}");
            }
            if let Some(missing) = local.as_ref().and_then(|keys| self.served[at].difference(keys).next()) {
                anyhow::bail!("an older state: m{at} no longer serves {missing:?}");
            }
            has_written[at] = written.is_some();
            self.acknowledged.extend(has_written[at].then_some(key));
            self.served[at].extend(local.into_iter().flatten());
        }
        Ok(has_written)
    }

    /// Waits until a member has every write that any member has acknowledged or served.
    pub async fn await_copy(&self, rig: &ExplorerRig, at: usize, limit: Duration) -> Result<()> {
        poll::until("a complete copy", limit, PROBE_PAUSE, async || {
            let keys = read(&rig.members[at].client_url, false).await?;
            ensure!(keys.is_superset(&self.acknowledged), "m{at} lacks acknowledged writes");
            Ok(())
        })
        .await
    }
}
