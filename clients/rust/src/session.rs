//! Read consistency and session tokens.
//!
//! A primary and its replicas accept each other's tokens. Their tokens cannot be ordered, so after
//! it receives a token of another cluster, a client keeps both and sends its next weak read once
//! for each. Until that read or a write succeeds, `session_token` returns only the token that the
//! client received.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use tonic::Response;
use tonic::metadata::MetadataMap;

use crate::client::SESSION;
use crate::{Error, Reason, Result};

/// The consistency level, which determines the writes that a read must include. At every level, a read also includes
/// the writes that the client's [`SessionToken`] covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    /// The read includes every write acknowledged before it began. This is the default.
    Linearizable,
    /// Like `Linearizable`, provided that clock drift is bounded.
    Lease,
    /// The read includes everything that the client has seen. Without a session token, the read is linearizable.
    Sequential,
    /// Behaves like `Sequential`. Use this level with session tokens that were received from other processes.
    Causal,
    /// The read includes every write acknowledged at least this long before it began.
    Bounded(Duration),
    /// The read returns the member's current state, which may be stale.
    Eventual,
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Consistency::Linearizable => "linearizable",
            Consistency::Lease => "lease",
            Consistency::Sequential => "sequential",
            Consistency::Causal => "causal",
            Consistency::Bounded(age) => return write!(f, "bounded={}ms", age.as_millis()),
            Consistency::Eventual => "eventual",
        })
    }
}

/// A position in a cluster's sequence of writes. For causal consistency, send the token to another process as text.
///
/// Parsing ignores whitespace around the text. An empty text gives a token that covers nothing, because the other
/// libraries report that text before their first call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionToken {
    cluster: u64,
    incarnation: u64,
    index: u64,
}

impl SessionToken {
    const EMPTY: SessionToken = SessionToken { cluster: 0, incarnation: 0, index: 0 };

    pub(crate) fn of(trailers: &MetadataMap) -> Option<SessionToken> {
        trailers.get(SESSION)?.to_str().ok()?.parse().ok().filter(|token| *token != SessionToken::EMPTY)
    }
}

/// The newest token of each cluster. Tokens of two clusters, such as a primary and its replica, cannot be ordered, so
/// each is kept until a response is known to include it.
#[derive(Clone, Default, Debug)]
pub(crate) struct SeenTokens(Vec<SessionToken>);

impl SeenTokens {
    pub fn first(&self) -> Option<SessionToken> {
        self.0.first().copied()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the first token, and returns a set that contains only that token.
    pub fn split_first(&mut self) -> SeenTokens {
        SeenTokens(self.0.drain(..self.0.len().min(1)).collect())
    }

    /// Adds another client's token. If it is of another cluster, it becomes the first token.
    pub fn adopt(&mut self, token: SessionToken) {
        if token != SessionToken::EMPTY {
            self.merge(token, 0);
        }
    }

    /// Adds the token of a response that includes everything in `included`.
    pub fn record(&mut self, token: SessionToken, included: &SeenTokens) {
        self.0.retain(|kept| kept.cluster == token.cluster || !included.0.contains(kept));
        self.merge(token, self.0.len());
    }

    pub fn forget(&mut self, refused: &SeenTokens) {
        self.0.retain(|kept| !refused.0.contains(kept));
    }

    fn merge(&mut self, token: SessionToken, position_if_new: usize) {
        match self.0.iter_mut().find(|kept| kept.cluster == token.cluster) {
            Some(kept) if (token.incarnation, token.index) > (kept.incarnation, kept.index) => *kept = token,
            Some(_) => {}
            None => self.0.insert(position_if_new, token),
        }
    }
}

/// The cluster incarnation and the revision at which a read was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadPosition {
    cluster: u64,
    /// `None` if the server is etcd.
    incarnation: Option<u64>,
    pub revision: i64,
}

impl ReadPosition {
    pub fn of(response: &Response<RangeResponse>) -> ReadPosition {
        ReadPosition::from_parts(response.get_ref().header.unwrap_or_default(), response.metadata())
    }

    pub fn from_parts(header: ResponseHeader, trailers: &MetadataMap) -> ReadPosition {
        let token = SessionToken::of(trailers);
        ReadPosition {
            // The token also distinguishes a cluster from its predecessor with the same ID.
            cluster: token.map_or(header.cluster_id, |token| token.cluster),
            incarnation: token.map(|token| token.incarnation),
            revision: header.revision,
        }
    }

    pub fn has_cluster_of(self, other: ReadPosition) -> bool {
        self.cluster == other.cluster
    }

    pub fn has_incarnation_of(self, other: ReadPosition) -> bool {
        self.incarnation == other.incarnation
    }

    /// Whether this position belongs to the same cluster incarnation as `other` and is not earlier than `other`.
    pub fn includes(self, other: ReadPosition) -> bool {
        (self.cluster, self.incarnation) == (other.cluster, other.incarnation) && self.revision >= other.revision
    }

    /// Fails unless this position [includes](ReadPosition::includes) that of an earlier read.
    pub fn check_includes(self, earlier: ReadPosition) -> Result<()> {
        if self.includes(earlier) { Ok(()) } else { Err(restored()) }
    }
}

pub(crate) fn restored() -> Error {
    Error::new(Reason::Restored, "the cluster was restored or replaced; read the keys again")
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == SessionToken::EMPTY {
            return Ok(());
        }
        write!(f, "{:x}.{}.{}", self.cluster, self.incarnation, self.index)
    }
}

impl FromStr for SessionToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<SessionToken, Error> {
        if text.trim().is_empty() {
            return Ok(SessionToken::EMPTY);
        }
        let invalid = || {
            Error::new(Reason::InvalidArgument, format!("session token {text:?}: expected CLUSTER.INCARNATION.INDEX"))
        };
        let mut parts = text.trim().splitn(3, '.');
        let mut number =
            |radix| parts.next().and_then(|part| u64::from_str_radix(part, radix).ok()).ok_or_else(invalid);
        Ok(SessionToken { cluster: number(16)?, incarnation: number(10)?, index: number(10)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_of_another_cluster_is_kept_until_a_response_includes_it() {
        let token = |text: &str| text.parse::<SessionToken>().unwrap();
        let mut seen = SeenTokens::default();
        seen.record(token("b.1.5"), &SeenTokens::default());
        let before = seen.clone();
        seen.adopt(token("a.1.9"));
        seen.record(token("b.1.6"), &before);
        assert_eq!(seen.0, [token("a.1.9"), token("b.1.6")]);
        let before = seen.clone();
        seen.record(token("b.1.4"), &before);
        assert_eq!(seen.0, [token("b.1.6")]);
    }
}
