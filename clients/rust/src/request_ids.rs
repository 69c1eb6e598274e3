//! Issues request IDs from a pool of leases.
//!
//! For each lease, a member remembers only the 32 highest request numbers. The client therefore issues a number only if
//! all unfinished writes stay within that window. When the window is full, further writes use another lease.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::metadata::AsciiMetadataValue;

use crate::retry::timed_out;
use crate::{Connection, Lease, Result, locked};

pub(crate) const HEADER: &str = "quorate-request-id";
const TTL: Duration = Duration::from_secs(60);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks which request numbers of one lease belong to unfinished writes. Bit `n` of `unfinished` stands for the number
/// `last - n`.
#[derive(Debug, Default)]
struct NumberWindow {
    last: u64,
    unfinished: u32,
}

impl NumberWindow {
    fn issue(&mut self) -> Option<u64> {
        self.unfinished = self.unfinished.checked_mul(2)? | 1;
        self.last += 1;
        Some(self.last)
    }

    fn finish(&mut self, number: u64) {
        self.unfinished &= !(1 << (self.last - number));
    }
}

#[derive(Debug)]
struct IdLease {
    lease: Lease,
    window: Mutex<NumberWindow>,
}

/// A request ID whose number stays reserved until this value is dropped.
pub(crate) struct IssuedId {
    source: Arc<IdLease>,
    number: u64,
}

impl IssuedId {
    /// Returns the value of the request ID header. Returns `None` if the server is etcd, which would ignore the header
    /// and apply every attempt.
    pub fn header(&self) -> Option<AsciiMetadataValue> {
        let mut value: AsciiMetadataValue = format!("{:x}.{}", self.source.lease.id(), self.number).try_into().ok()?;
        // Marking the value as sensitive keeps it out of the HPACK table, where a value that never repeats is useless.
        value.set_sensitive(true);
        self.source.lease.is_from_quorate.then_some(value)
    }
}

impl Drop for IssuedId {
    fn drop(&mut self) {
        locked(&self.source.window).finish(self.number);
    }
}

#[derive(Debug, Default)]
pub(crate) struct RequestIds {
    /// Each lease with the time of its last use.
    leases: Mutex<Vec<(Arc<IdLease>, Instant)>>,
    granting: tokio::sync::Mutex<()>,
}

impl RequestIds {
    pub async fn issue(&self, connection: &Connection, deadline: Instant) -> Result<IssuedId> {
        match self.try_issue() {
            Some(id) => Ok(id),
            None => self.grow(connection, deadline).boxed().await,
        }
    }

    fn try_issue(&self) -> Option<IssuedId> {
        let (now, mut leases) = (Instant::now(), locked(&self.leases));
        // Release the extra leases from an earlier burst of writes, because a cluster tracks request IDs for only a
        // limited number of leases.
        if leases.len() > 1 {
            leases.pop_if(|(_, used)| now > *used + TTL);
        }
        leases.retain(|(source, _)| source.lease.is_valid_at(now));
        leases.iter_mut().find_map(|(source, used)| {
            let number = locked(&source.window).issue()?;
            *used = now;
            Some(IssuedId { source: source.clone(), number })
        })
    }

    async fn grow(&self, connection: &Connection, deadline: Instant) -> Result<IssuedId> {
        let _granting = timeout_at(deadline, self.granting.lock()).await.map_err(|_| timed_out("a request ID"))?;
        loop {
            if let Some(id) = self.try_issue() {
                return Ok(id);
            }
            let lease = Lease::grant(connection, TTL, deadline).await?;
            locked(&self.leases).push((Arc::new(IdLease { lease, window: Mutex::default() }), Instant::now()));
        }
    }

    /// Stops using the lease of an ID that the cluster rejected.
    pub fn discard(&self, id: &IssuedId) {
        locked(&self.leases).retain(|(source, _)| !Arc::ptr_eq(source, &id.source));
    }

    pub async fn close(&self) {
        let leases = std::mem::take(&mut *locked(&self.leases));
        let idle = leases.into_iter().filter_map(|(source, _)| Arc::into_inner(source));
        let revocations = futures::future::join_all(idle.map(|source| source.lease.revoke()));
        // If a revocation fails, the lease expires after its TTL.
        let _ = timeout(CLOSE_TIMEOUT, revocations).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_write_keeps_its_request_id_inside_the_deduplication_window() {
        let mut window = NumberWindow::default();
        assert_eq!(window.issue(), Some(1));
        for number in 2..=32 {
            assert_eq!(window.issue(), Some(number));
            window.finish(number);
        }
        assert_eq!(window.issue(), None);
        window.finish(1);
        assert_eq!(std::iter::from_fn(|| window.issue()).last(), Some(64));
    }
}
