//! Read consistency and session tokens.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_proto::etcdserverpb::RangeResponse;
use tonic::Response;

use crate::client::{SESSION, trailer};
use crate::{Error, Reason, Result};

/// The consistency level, which determines the writes that a read must include. At every level, a read also includes the writes that
/// the client's [`SessionToken`] covers.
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
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionToken {
    cluster: u64,
    incarnation: u64,
    index: u64,
}

impl SessionToken {
    pub(crate) fn supersedes(self, old: SessionToken) -> bool {
        self.cluster != old.cluster || (self.incarnation, self.index) > (old.incarnation, old.index)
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
        let header = response.get_ref().header.unwrap_or_default();
        let token = trailer(response, SESSION).and_then(|token| token.parse::<SessionToken>().ok());
        ReadPosition {
            cluster: header.cluster_id,
            incarnation: token.map(|token| token.incarnation),
            revision: header.revision,
        }
    }

    /// Whether this position belongs to the same cluster incarnation as `other` and is not earlier than `other`.
    pub fn includes(self, other: ReadPosition) -> bool {
        (self.cluster, self.incarnation) == (other.cluster, other.incarnation) && self.revision >= other.revision
    }

    /// Fails unless this position [includes](ReadPosition::includes) that of an earlier read.
    pub fn check_includes(self, earlier: ReadPosition) -> Result<()> {
        let restored = || Error::new(Reason::Restored, "the cluster was restored or replaced; read the keys again");
        if self.includes(earlier) { Ok(()) } else { Err(restored()) }
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{}.{}", self.cluster, self.incarnation, self.index)
    }
}

impl FromStr for SessionToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<SessionToken, Error> {
        let invalid = || {
            Error::new(Reason::InvalidArgument, format!("session token {text:?}: expected CLUSTER.INCARNATION.INDEX"))
        };
        let mut parts = text.trim().splitn(3, '.');
        let mut number =
            |radix| parts.next().and_then(|part| u64::from_str_radix(part, radix).ok()).ok_or_else(invalid);
        Ok(SessionToken { cluster: number(16)?, incarnation: number(10)?, index: number(10)? })
    }
}
