//! The memory of a port's anonymous connections, which are those that have not made an authenticated call.
//!
//! Probes and new connections of users are anonymous too, and cannot be told from a flood. A full pool therefore closes
//! other connections instead of refusing a small request.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tokio_util::sync::CancellationToken;

/// A connection can take this much at the expense of others. It is enough for a handshake, a login or a scrape.
const LIGHT_BYTES: usize = 512 << 10;
const CONNECTION_BYTES_MAX: usize = 8 << 20;
/// Only this many of the oldest connections are compared, which bounds the cost of an eviction.
const CANDIDATES_MAX: usize = 128;

#[derive(Debug)]
struct AnonymousConnection {
    address: Option<IpAddr>,
    bytes: usize,
    eviction: CancellationToken,
}

#[derive(Default, Debug)]
pub(super) struct AnonymousPool {
    last_id: u64,
    connections: BTreeMap<u64, AnonymousConnection>,
    pub bytes: usize,
    pub evictions: u64,
}

impl AnonymousPool {
    /// Adds a connection, and returns its ID, which is never 0.
    pub fn add(&mut self, address: Option<IpAddr>, eviction: CancellationToken) -> u64 {
        self.last_id += 1;
        self.connections.insert(self.last_id, AnonymousConnection { address, bytes: 0, eviction });
        self.last_id
    }

    /// Returns `None` if the connection was already removed.
    pub fn remove(&mut self, id: u64) -> Option<CancellationToken> {
        let connection = self.connections.remove(&id)?;
        self.bytes -= connection.bytes;
        Some(connection.eviction)
    }

    pub fn permits(&self, id: u64, bytes: usize, capacity: usize) -> bool {
        let held = self.connections.get(&id).map_or(usize::MAX, |connection| connection.bytes.saturating_add(bytes));
        held <= LIGHT_BYTES || (held <= CONNECTION_BYTES_MAX && self.bytes + bytes <= capacity / 4 * 3)
    }

    /// Changes what a connection holds, and evicts others until the pool is within its capacity.
    pub fn adjust(&mut self, id: u64, change: isize, capacity: usize) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.bytes = connection.bytes.saturating_add_signed(change);
        self.bytes = self.bytes.saturating_add_signed(change);
        while self.bytes > capacity && self.evict_other_than(id) {}
    }

    /// Evicts a connection of the address that holds the most: one that is not light, or else its oldest.
    pub fn evict_other_than(&mut self, spared: u64) -> bool {
        let candidates = || self.connections.iter().filter(|(id, _)| **id != spared).take(CANDIDATES_MAX);
        let mut by_address = BTreeMap::<_, usize>::new();
        candidates().for_each(|(_, one)| *by_address.entry(one.address).or_default() += one.bytes);
        let victim =
            candidates().max_by_key(|(id, one)| (by_address[&one.address], one.bytes > LIGHT_BYTES, u64::MAX - **id));
        let Some(eviction) = victim.map(|(id, _)| *id).and_then(|id| self.remove(id)) else { return false };
        eviction.cancel();
        self.evictions += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: usize = 8 * LIGHT_BYTES;

    fn connect(pool: &mut AnonymousPool, host: u8, bytes: usize) -> (u64, CancellationToken) {
        let eviction = CancellationToken::new();
        let id = pool.add(Some([192, 0, 2, host].into()), eviction.clone());
        assert!(pool.permits(id, bytes, CAPACITY));
        pool.adjust(id, bytes.cast_signed(), CAPACITY);
        assert!(pool.bytes <= CAPACITY);
        (id, eviction)
    }

    #[test]
    fn a_flood_from_one_address_evicts_its_own_oldest_connections() {
        let mut pool = AnonymousPool::default();
        let (_, probe) = connect(&mut pool, 1, LIGHT_BYTES);
        let flood = Vec::from_iter((0..100).map(|_| connect(&mut pool, 2, LIGHT_BYTES)));
        assert!(!probe.is_cancelled());
        assert_eq!(flood.iter().position(|(_, eviction)| !eviction.is_cancelled()), Some(93));
        assert!(!pool.permits(flood[0].0, 1, CAPACITY), "an evicted connection gets no more memory");
    }

    #[test]
    fn a_large_connection_displaces_no_other_and_is_evicted_first() {
        let mut pool = AnonymousPool::default();
        let ((_, oldest), (id, large)) = (connect(&mut pool, 1, LIGHT_BYTES), connect(&mut pool, 1, 5 * LIGHT_BYTES));
        assert!(!pool.permits(id, 1, CAPACITY));
        (0..3).for_each(|_| drop(connect(&mut pool, 1, LIGHT_BYTES)));
        assert_eq!([oldest, large].map(|eviction| eviction.is_cancelled()), [false, true]);
    }
}
