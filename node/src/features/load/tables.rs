//! The load of one time period, counted by prefix, key, user and client address.
//!
//! - Refused calls count as requests, and so does each new watcher and lease renewal. Each watch
//!   event counts as one key.
//! - Prefixes end with `/`, and members count the first four levels.
//! - A range counts under the longest prefix that contains it, and is marked with `*`. So is a key
//!   longer than 128 bytes.
//! - A transaction counts under the first key that it writes, or else under its first key. Locks,
//!   elections and registers count under their names.
//!
//! Totals are exact. If a member sees more than 112 names of one kind in five seconds, it keeps the
//! busiest, and the figures become lower bounds. The counts take at most 16 MiB.

use std::borrow::Cow;
use std::net::IpAddr;

use bytes::Bytes;
use quorate_proto::quorate::v1::{Load, Ranking, TopResponse, TopRow};
use quorate_state::command::FROM_KEY;

use super::table::{Counts, LoadTable, add_counts};

/// A key that is longer than this is counted under its prefix of this many bytes.
pub(super) const NAME_BYTES_MAX: usize = 128;
/// The number of slash-separated prefix levels that are counted. Four levels are enough to include the namespace in the
/// key of a Kubernetes custom resource.
const PREFIX_LEVELS: usize = 4;

/// A finished request, or a part of a stream.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct LoadSample<'a> {
    /// The name of the calling user. Empty if the caller has not logged in.
    pub user: &'a [u8],
    /// The client's IP address, or `None` if the client uses a Unix socket.
    pub address: Option<IpAddr>,
    /// Empty if the request has no key.
    pub key: &'a [u8],
    pub range_end: &'a [u8],
    pub requests: u64,
    pub bytes: u64,
    pub keys_visited: u64,
}

impl LoadSample<'_> {
    /// Returns the name under which the request is counted. That is its key or, for a range request, the longest prefix
    /// that contains the whole range. The Boolean is true if the name is a prefix.
    fn subject(&self) -> (&[u8], bool) {
        let key = &self.key[..self.key.len().min(NAME_BYTES_MAX)];
        if self.range_end.is_empty() {
            return (key, key.len() < self.key.len());
        }
        if self.range_end == FROM_KEY {
            return (&[], true);
        }
        let shared = key.iter().zip(self.range_end).take_while(|(a, b)| a == b).count();
        // The range end of a prefix is that prefix with its last byte incremented.
        let next = key.get(shared).and_then(|byte| byte.checked_add(1));
        let ends_prefix = next.is_some_and(|next| self.range_end[shared..] == [next]);
        (&key[..shared + usize::from(ends_prefix)], true)
    }
}

/// Returns the length of each prefix of `key` that ends with a slash. A slash at the start of the key, or directly
/// after another slash, is skipped.
pub(super) fn level_ends(key: &[u8]) -> impl Iterator<Item = usize> {
    (1..key.len()).filter(move |at| key[*at] == b'/' && key[at - 1] != b'/').map(|at| at + 1)
}

/// Returns the name under which a user is counted. A long user name is truncated and gets a checksum, which
/// distinguishes long names that have the same beginning.
pub(super) fn counted_user(user: &[u8]) -> Cow<'_, [u8]> {
    if user.len() <= NAME_BYTES_MAX {
        return Cow::Borrowed(user);
    }
    Cow::Owned([&user[..NAME_BYTES_MAX], format!("~{:08x}", crc32c::crc32c(user)).as_bytes()].concat())
}

#[derive(Clone, Default, Debug)]
pub(super) struct LoadTables {
    total: Counts,
    /// The load by key prefix. There are separate tables for the first prefix level, the second level and all deeper
    /// levels, so that the many prefixes of a deep level cannot evict the short prefixes.
    prefixes: [LoadTable; 3],
    /// The load by key or range. Each name in this table ends with a byte that is 1 for a prefix and 0 for a single
    /// key.
    keys: LoadTable,
    users: LoadTable,
    /// The load by client. Each name in this table is an address of [`ADDRESS_BYTES`] bytes, followed by a user name.
    clients: LoadTable,
    /// A buffer that is reused to build table names without allocating.
    name: Vec<u8>,
}

/// The size of a client address, which is stored in IPv6 form. An IPv4 address is mapped to IPv6, and a Unix socket is
/// stored as all zeros.
const ADDRESS_BYTES: usize = 16;

impl LoadTables {
    fn each(&self) -> [&LoadTable; 6] {
        let [first, second, deeper] = &self.prefixes;
        [first, second, deeper, &self.keys, &self.users, &self.clients]
    }

    fn each_mut(&mut self) -> [&mut LoadTable; 6] {
        let [first, second, deeper] = &mut self.prefixes;
        [first, second, deeper, &mut self.keys, &mut self.users, &mut self.clients]
    }

    pub fn add(&mut self, sample: &LoadSample<'_>) {
        let counts = [sample.requests, sample.bytes, sample.keys_visited];
        add_counts(&mut self.total, counts);
        let user = counted_user(sample.user);
        self.users.add(&user, counts);
        self.name.clear();
        self.name.extend(match sample.address {
            Some(IpAddr::V4(address)) => address.to_ipv6_mapped().octets(),
            Some(IpAddr::V6(address)) => address.octets(),
            None => [0; ADDRESS_BYTES],
        });
        self.name.extend_from_slice(&user);
        self.clients.add(&self.name, counts);
        if sample.key.is_empty() && sample.range_end.is_empty() {
            return;
        }
        let (subject, is_prefix) = sample.subject();
        self.name.clear();
        self.name.extend_from_slice(subject);
        self.name.push(u8::from(is_prefix));
        self.keys.add(&self.name, counts);
        for (level, end) in level_ends(subject).take(PREFIX_LEVELS).enumerate() {
            self.prefixes[level.min(2)].add(&subject[..end], counts);
        }
    }

    pub fn merge(&mut self, other: &LoadTables) {
        add_counts(&mut self.total, other.total);
        self.each_mut().into_iter().zip(other.each()).for_each(|(table, other)| table.merge(other));
    }

    /// Reduces each table that has more than `size_max` names to its `kept` busiest names.
    pub fn limit(&mut self, size_max: usize, kept: usize) {
        self.each_mut().into_iter().filter(|table| table.size() > size_max).for_each(|table| table.keep_busiest(kept));
    }

    /// Frees the memory that the tables still hold for evicted names.
    pub fn shrink(&mut self) {
        self.each_mut().into_iter().for_each(LoadTable::shrink);
    }

    pub fn is_empty(&self) -> bool {
        self.users.size() == 0
    }

    #[cfg(test)]
    pub fn name_bytes(&self) -> usize {
        self.each().into_iter().flat_map(LoadTable::iter).map(|(name, _)| name.len()).sum()
    }

    /// Returns the rows of all tables, unsorted and unfiltered. Each row of `clients` has exactly one user.
    pub fn summary(&self, window_ms: u64) -> TopResponse {
        let ranking = |tables: &[LoadTable], row_of: fn(&[u8]) -> TopRow| {
            let rows = tables.iter().flat_map(LoadTable::iter);
            Some(Ranking {
                rows: rows.map(|(name, counts)| TopRow { load: Some(load_of(counts)), ..row_of(name) }).collect(),
                is_approximate: tables.iter().any(|table| table.is_approximate),
            })
        };
        TopResponse {
            prefixes: ranking(&self.prefixes, |name| row(name, true)),
            keys: ranking(std::slice::from_ref(&self.keys), |name| row(&name[..name.len() - 1], name.ends_with(&[1]))),
            users: ranking(std::slice::from_ref(&self.users), |name| row(name, false)),
            clients: ranking(std::slice::from_ref(&self.clients), client_row),
            total: Some(load_of(self.total)),
            window_ms,
            ..TopResponse::default()
        }
    }
}

pub(super) fn load_of([requests, bytes, keys_visited]: Counts) -> Load {
    Load { requests, bytes, keys_visited }
}

fn row(name: &[u8], is_prefix: bool) -> TopRow {
    TopRow { name: Bytes::copy_from_slice(name), is_prefix, ..TopRow::default() }
}

fn client_row(name: &[u8]) -> TopRow {
    let (address, user) = name
        .split_first_chunk::<ADDRESS_BYTES>()
        .expect("a client's name in the load table begins with its IP address");
    let address = IpAddr::from(*address).to_canonical();
    let address = if address.is_unspecified() { "unix".to_owned() } else { address.to_string() };
    TopRow { users: vec![Bytes::copy_from_slice(user)], ..row(address.as_bytes(), false) }
}
