//! Ends calls early on a member that has lost its leader, so that their clients move to another member.
//!
//! A call is ended early if it requires a leader, or if it is a write with a request ID, which is safe to send again.
//! Any other call waits for the request timeout, because its client may prefer a late result to an unknown outcome.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;

use crate::api::request::{headers, status};
use crate::api::rpcs::{Rpc, WithoutLeader};
use crate::engine::handle::{CallError, Shared};
use crate::features::member_refusals::REQUIRE_LEADER_HEADER;

/// How long a call waits for a new leader if the call is cheap for the client to repeat.
fn short_grace(election_timeout: Duration) -> Duration {
    (election_timeout * 3 / 4).max(Duration::from_millis(400))
}

/// How long streams and other calls that are costly to repeat wait for a new leader. This period is longer than several
/// failed elections.
fn long_grace(election_timeout: Duration) -> Duration {
    (election_timeout * 3).max(Duration::from_secs(1))
}

/// How long a watch waits for a new leader, or `None` if it does not require one. etcd's Go client, which sends
/// `client-api-version`, never resumes a watch after the error "no leader". Its watches therefore last as long as they
/// would on etcd.
pub(crate) fn watch_grace(metadata: &HeaderMap, election_timeout: Duration) -> Option<Duration> {
    let is_final = metadata.contains_key("client-api-version");
    let grace = if is_final { 4 * election_timeout.max(Duration::from_secs(1)) } else { long_grace(election_timeout) };
    requires_leader(metadata).then_some(grace)
}

fn requires_leader(metadata: &HeaderMap) -> bool {
    metadata.get(REQUIRE_LEADER_HEADER).is_some_and(|value| value == "true")
}

/// How one call is ended if the leader is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LeaderLoss {
    grace: Duration,
    may_have_effect: bool,
    is_idle_stream: bool,
}

impl LeaderLoss {
    /// Returns how the call is ended if the leader is lost, or `None` if the call keeps waiting for a leader.
    pub(super) fn of(rpc: &Rpc, metadata: &HeaderMap, election_timeout: Duration) -> Option<LeaderLoss> {
        let has_request_id = metadata.contains_key(headers::REQUEST_ID);
        if !has_request_id && !requires_leader(metadata) {
            return None;
        }
        let grace = match rpc.without_leader {
            WithoutLeader::Watch => watch_grace(metadata, election_timeout)?,
            behavior if has_request_id || behavior == WithoutLeader::Fail => short_grace(election_timeout),
            _ => long_grace(election_timeout),
        };
        Some(LeaderLoss {
            grace,
            may_have_effect: rpc.without_leader == WithoutLeader::Doubt,
            is_idle_stream: rpc.without_leader == WithoutLeader::End,
        })
    }

    /// Runs the call, and cancels it if the member has no leader for the whole grace period.
    pub(super) async fn guard(
        self,
        shared: &Arc<Shared>,
        call: impl Future<Output = Result<Response<Body>, Infallible>>,
    ) -> Result<Response<Body>, Infallible> {
        if shared.leader.is_lost_for(self.grace) && shared.status.load().can_have_leader() {
            return Ok(status::no_leader().into_http());
        }
        let response = tokio::select! {
            biased;
            response = call => response?,
            () = shared.leader.lost_for(self.grace) => return Ok(self.error().into_http()),
        };
        let is_open = self.is_idle_stream && !response.headers().contains_key(Status::GRPC_STATUS);
        Ok(if is_open { response.map(|body| self.guard_stream(shared.clone(), body)) } else { response })
    }

    /// Completes when a call that has not begun must be refused. Never completes for a call that keeps waiting for a
    /// leader.
    pub(super) async fn expires(loss: Option<LeaderLoss>, shared: &Shared) {
        match loss.filter(|_| shared.status.load().can_have_leader()) {
            Some(loss) => shared.leader.lost_for(loss.grace).await,
            None => std::future::pending().await,
        }
    }

    fn error(self) -> Status {
        if self.may_have_effect { status::of_call(CallError::Unknown) } else { status::no_leader() }
    }

    fn guard_stream(self, shared: Arc<Shared>, body: Body) -> Body {
        let lost = Box::pin(async move { shared.leader.lost_for(self.grace).await });
        let frames = stream::unfold(Some((BodyStream::new(body), lost)), move |open| async move {
            let (mut frames, mut lost) = open?;
            tokio::select! {
                biased;
                frame = frames.next() => Some((frame?, Some((frames, lost)))),
                () = &mut lost => {
                    let mut trailers = HeaderMap::new();
                    Some((self.error().add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
                }
            }
        });
        Body::new(StreamBody::new(frames.fuse()))
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_watch_of_the_go_client_survives_as_long_as_on_etcd() {
        let mut metadata = HeaderMap::new();
        let grace =
            |metadata: &HeaderMap| watch_grace(metadata, Duration::from_millis(150)).map(|grace| grace.as_secs());
        assert_eq!(grace(&metadata), None);
        metadata.insert("hasleader", HeaderValue::from_static("true"));
        assert_eq!(grace(&metadata), Some(1));
        metadata.insert("client-api-version", HeaderValue::from_static("3.7"));
        assert_eq!(grace(&metadata), Some(4));
    }

    #[test]
    fn leader_loss_ends_a_call_early_only_if_it_requires_a_leader_or_has_a_request_id() {
        let (put, range, lock) = ("/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/v3lockpb.Lock/Lock");
        for (path, header, value, expected) in [
            (put, "user-agent", "true", None),
            (put, "hasleader", "false", None),
            (put, headers::REQUEST_ID, "7.1", Some((400, true))),
            (put, "hasleader", "true", Some((1_000, true))),
            (range, "hasleader", "true", Some((400, false))),
            (lock, "hasleader", "true", Some((1_000, false))),
        ] {
            let mut metadata = HeaderMap::new();
            metadata.insert(header, HeaderValue::from_static(value));
            let loss = LeaderLoss::of(Rpc::at(path).unwrap(), &metadata, Duration::from_millis(150));
            assert_eq!(loss.map(|loss| (loss.grace.as_millis(), loss.may_have_effect)), expected, "{path} {header}");
        }
    }
}
