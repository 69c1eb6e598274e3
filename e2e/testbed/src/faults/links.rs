//! The delays and cuts of the links between members, which the proxies of a cluster share.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

const SMALL_BYTES_MAX: usize = 1_400;
const NEVER: Duration = Duration::from_hours(24);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkCut {
    /// Connections stay open, and forward nothing until the cut ends.
    Silent,
    /// Connections are closed.
    Reset,
    /// A connection stops permanently at its first large piece of data, as behind a link with too small an MTU.
    LargeData,
}

#[derive(Debug, Default)]
pub(super) struct LinkTable {
    /// The address of each member's proxy.
    pub addresses: BTreeMap<usize, SocketAddr>,
    pub delays: BTreeMap<usize, Duration>,
    /// The keys are the calling and the called member.
    pub cuts: BTreeMap<(usize, usize), Option<LinkCut>>,
    /// The connections to a member that were opened before this time carry nothing more.
    pub stalls: BTreeMap<usize, Instant>,
}

impl LinkTable {
    /// Identifies the caller of member `to` by searching the first bytes that it sent for its address. An unknown
    /// caller, such as one that uses TLS, counts as `to` itself.
    pub fn caller(&self, first: &[u8], to: usize) -> usize {
        let first = String::from_utf8_lossy(first);
        let found = self.addresses.iter().find(|(at, address)| **at != to && first.contains(&address.to_string()));
        found.map_or(to, |(at, _)| *at)
    }

    /// Returns the one-way delay of a link, which is the larger of the delays of the two members that it connects.
    pub fn delay(&self, from: usize, to: usize) -> Duration {
        self.delays.get(&from).max(self.delays.get(&to)).copied().unwrap_or_default()
    }

    /// Returns how long a piece of data is held on a connection that was opened at `opened`.
    pub fn hold(&self, (from, to): (usize, usize), opened: Instant, bytes: usize) -> Duration {
        let is_too_large = bytes > SMALL_BYTES_MAX && self.cuts.get(&(from, to)) == Some(&Some(LinkCut::LargeData));
        if is_too_large || self.stalls.get(&to).is_some_and(|since| opened < *since) {
            NEVER
        } else {
            self.delay(from, to)
        }
    }
}

/// The address from which the relay connects to member `to` on behalf of member `from`. A firewall rule can select a
/// link by it.
pub(super) fn link_address(from: usize, to: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 1, from as u8, 1 + to as u8)
}
