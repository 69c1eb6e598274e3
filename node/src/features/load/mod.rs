//! Counts the requests that this member serves by prefix, key, user and client address, and collects the counts and
//! states of all members.
//!
//! Every request is counted, because sampling would miss the single list that visits a million
//! keys. The member merges the counts, because a client behind a load balancer or a port-forward
//! cannot reach each member.

mod participant_calls;
mod report;
mod states;
mod table;
mod tables;
#[cfg(test)]
mod tests;
mod window;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use quorate_proto::quorate::v1::TopResponse;
use quorate_raft::types::MemberId;
use tokio::sync::Semaphore;

use crate::engine::handle::Handle;
use crate::features::transactions::call_times::CallTimes;
use crate::system::clock;
use crate::transport::{LoadLinks, Local, PeerLoadRequest};

use report::MemberLoad;
pub(crate) use report::TopQuery;
pub(crate) use states::STATE_WITHIN;
pub(crate) use tables::LoadSample;
use window::LoadWindow;
pub(crate) use window::WINDOW_SECONDS_MAX;

const NO_RESPONSE: &str = "it did not respond";

#[derive(Debug)]
pub struct LoadService {
    handle: Handle,
    local: Arc<Local>,
    peers: LoadLinks,
    own: OwnLoad,
    pub(crate) call_times: Arc<CallTimes>,
}

#[derive(Clone, Debug)]
struct OwnLoad {
    /// The load of the last few minutes, or `None` if load accounting is disabled.
    window: Option<Arc<LoadWindow>>,
    /// Limits the computation of summaries to one thread, regardless of the number of callers.
    summarizing: Arc<Semaphore>,
}

impl OwnLoad {
    /// Summarizes this member's load over the last `window_seconds`. If load accounting is disabled, the summary is
    /// empty and has a window of 0.
    async fn summary(self, window_seconds: u32) -> TopResponse {
        let Some(window) = self.window else { return TopResponse::default() };
        let permit = self.summarizing.acquire_owned().await;
        let summarizing = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            window.summary(window_seconds, clock::now().0)
        });
        summarizing.await.unwrap_or_default()
    }
}

impl LoadService {
    pub(crate) fn start(handle: Handle, local: Arc<Local>, is_enabled: bool) -> Arc<LoadService> {
        let window = is_enabled.then(|| Arc::new(LoadWindow::new(clock::now().0)));
        let own = OwnLoad { window, summarizing: Arc::new(Semaphore::new(1)) };
        local.handlers.load.set(own.clone(), |own, window_seconds| async move {
            Bytes::from(own.summary(window_seconds).await.encode_to_vec())
        });
        let call_times = Arc::<CallTimes>::default();
        local.handlers.participant_calls.set(call_times.clone(), |call_times, transaction| async move {
            Bytes::from(call_times.calls_of(transaction, clock::now()).encode_to_vec())
        });
        Arc::new(LoadService { handle, peers: LoadLinks::new(local.clone()), local, own, call_times })
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.own.window.is_some()
    }

    pub(crate) fn record(&self, sample: &LoadSample<'_>) {
        if let Some(window) = &self.own.window {
            window.record(sample, clock::now().0);
        }
    }

    /// The IDs and names of all members, sorted by name.
    fn members(&self) -> Vec<(MemberId, String)> {
        let (status, identity) = (self.handle.status(), self.handle.identity());
        let members = status.raft.committed_config.config.members.iter().map(|(id, info)| (*id, info.name.clone()));
        let mut members: Vec<(MemberId, String)> = members.filter(|(id, _)| *id != identity.member_id).collect();
        members.push((identity.member_id, identity.name.clone()));
        members.sort_by(|a, b| a.1.cmp(&b.1));
        members
    }

    async fn ask<T: Message + Default>(&self, member: MemberId, question: PeerLoadRequest) -> Result<T, &'static str> {
        let encoded = self.peers.ask(member, question).await.ok_or(NO_RESPONSE)?;
        T::decode(encoded).map_err(|_| "its response is invalid")
    }

    /// Asks every member for its load. This needs no leader.
    pub(crate) async fn collect(&self, window_seconds: u32) -> Vec<MemberLoad> {
        self.collect_within(window_seconds, Duration::MAX).await
    }

    pub(crate) async fn collect_within(&self, window_seconds: u32, limit: Duration) -> Vec<MemberLoad> {
        let mut loads = Vec::new();
        for (id, name) in self.members() {
            let summary = tokio::time::timeout(limit, self.ask_summary(id, window_seconds));
            loads
                .push(async move { MemberLoad { id: id.0, name, summary: summary.await.unwrap_or(Err(NO_RESPONSE)) } });
        }
        join_all(loads).await
    }

    async fn ask_summary(&self, member: MemberId, window_seconds: u32) -> Result<TopResponse, &'static str> {
        let summary = if member == self.handle.identity().member_id {
            self.own.clone().summary(window_seconds).await
        } else {
            self.local.versions.of(member).ok_or("it is not connected")?;
            self.ask(member, PeerLoadRequest::Summary { window_seconds }).await?
        };
        if summary.window_ms == 0 { Err("it runs with --disable-load-accounting") } else { Ok(summary) }
    }
}
