//! Probe calls that test whether a member responds and whether it can reach a quorum.

use http::{HeaderValue, Request, Response};
use quorate_proto::etcdserverpb::MemberListRequest;
use tonic::body::Body;

use super::unary::{self, UnaryCall};
use crate::{Error, Result};

/// A linearizable read that needs no permission. A member can answer it only after an exchange with a quorum.
pub(super) struct QuorumProbe {
    /// The auth token, if any. A probe without a token is denied. The denial still shows that a quorum is reachable,
    /// because a member confirms with a quorum before it denies a request.
    pub token: Option<HeaderValue>,
}

impl QuorumProbe {
    pub async fn run<F>(&self, send: impl FnOnce(Request<Body>) -> F) -> Result<()>
    where
        F: Future<Output = Result<Response<Body>>>,
    {
        let call = UnaryCall::new("/etcdserverpb.Cluster/MemberList", &MemberListRequest { linearizable: true })?;
        let mut request = call.request(None);
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        match unary::read::<()>(send(request).await?).await.map_err(Error::from) {
            Err(error) if error.needs_failover() => Err(error),
            _ => Ok(()),
        }
    }
}

/// Builds a request that a member can answer without contacting its peers.
pub(super) fn ping() -> Result<Request<Body>> {
    Ok(UnaryCall::new("/grpc.health.v1.Health/Check", &())?.request(None))
}
