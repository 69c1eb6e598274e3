//! The error for a request that exceeds a quota or the per-user limit of a shared table. This module also defines the
//! resource names and quota names that appear in the error.

use std::fmt;

const NAME_BYTES_MAX: usize = 63;

/// A resource that is limited by a quota or by the per-user limit of a shared table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Resource {
    Bytes,
    HistoryBytes,
    RegisterBytes,
    WritesPerSecond,
    WriteBytesPerSecond,
    Leases,
    Sessions,
    PendingWrites,
    Transactions,
    Watchers,
    LockWaiters,
}

impl Resource {
    pub const ALL: [Resource; 11] = [
        Resource::Bytes,
        Resource::HistoryBytes,
        Resource::RegisterBytes,
        Resource::WritesPerSecond,
        Resource::WriteBytesPerSecond,
        Resource::Leases,
        Resource::Sessions,
        Resource::PendingWrites,
        Resource::Transactions,
        Resource::Watchers,
        Resource::LockWaiters,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Resource::Bytes => "bytes",
            Resource::HistoryBytes => "history-bytes",
            Resource::RegisterBytes => "register-bytes",
            Resource::WritesPerSecond => "writes-per-second",
            Resource::WriteBytesPerSecond => "write-bytes-per-second",
            Resource::Leases => "leases",
            Resource::Sessions => "sessions",
            Resource::PendingWrites => "pending-writes",
            Resource::Transactions => "transactions",
            Resource::Watchers => "watchers",
            Resource::LockWaiters => "lock-waiters",
        }
    }

    /// # Errors
    /// Fails if no resource has this name.
    pub fn named(name: &str) -> Result<Resource, String> {
        Resource::ALL.into_iter().find(|resource| resource.name() == name).ok_or_else(|| {
            format!("{name:?} is not a resource: use one of {}", Resource::ALL.map(Resource::name).join(", "))
        })
    }

    /// Whether the resource is a size that is measured over the keys under a quota's prefixes, regardless of which user
    /// wrote the keys.
    pub fn is_size(self) -> bool {
        matches!(self, Resource::Bytes | Resource::HistoryBytes | Resource::RegisterBytes)
    }

    pub fn is_rate(self) -> bool {
        matches!(self, Resource::WritesPerSecond | Resource::WriteBytesPerSecond)
    }

    fn remedy(self) -> &'static str {
        match self {
            Resource::Bytes => "delete keys",
            Resource::HistoryBytes => "ask an administrator to compact the history",
            Resource::RegisterBytes => "write shorter or empty values to existing registers",
            Resource::WritesPerSecond | Resource::WriteBytesPerSecond => "write more slowly",
            Resource::Leases | Resource::Sessions => "revoke unused leases",
            Resource::PendingWrites => "send fewer writes at a time",
            Resource::Transactions => "wait for open transactions to finish",
            Resource::Watchers => "cancel unused watches",
            Resource::LockWaiters => "wait for fewer locks at a time",
        }
    }
}

/// The name of a quota. It is stored inline, so that errors that contain it can be copied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaName([u8; NAME_BYTES_MAX]);

impl QuotaName {
    /// # Errors
    /// Fails if the name is empty, too long, or has a character that is not allowed.
    pub fn new(name: &str) -> Result<QuotaName, String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(format!("the name is {name:?}: use 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' and '.'"));
        }
        let mut padded = [0; NAME_BYTES_MAX];
        padded[..name.len()].copy_from_slice(name.as_bytes());
        Ok(QuotaName(padded))
    }

    pub fn as_str(&self) -> &str {
        let length = self.0.iter().position(|byte| *byte == 0).unwrap_or(NAME_BYTES_MAX);
        std::str::from_utf8(&self.0[..length]).expect("a quota name is ASCII")
    }
}

impl fmt::Debug for QuotaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// The error for a request that exceeds a quota or the per-user limit of a shared table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct QuotaRefusal {
    /// The exceeded quota, or `None` if the request exceeded the per-user limit of a shared table.
    pub quota: Option<QuotaName>,
    pub resource: Resource,
    /// The quota's limit. If the request exceeded the per-user limit of a shared table instead, this is the capacity of
    /// that table.
    pub limit: u64,
    /// The usage before the request, or 0 for a rate limit.
    pub used: u64,
}

impl fmt::Display for QuotaRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let QuotaRefusal { quota, resource, limit, used } = self;
        let (name, remedy) = (resource.name(), resource.remedy());
        const RAISE: &str = "or ask an administrator to raise the limit";
        match quota {
            Some(quota) if resource.is_rate() => write!(
                f,
                "etcdserver: rate limit exceeded: quota {quota:?} limits {name} to {limit} on each member: {remedy}, {RAISE}"
            ),
            Some(quota) => write!(
                f,
                "etcdserver: quota exceeded: quota {quota:?} limits {name} to {limit}, and the usage is {used}: {remedy}, {RAISE}"
            ),
            None if *resource == Resource::Bytes => write!(
                f,
                "etcdserver: quota exceeded: the caller's keys, history and leases take {used} of the store's {limit} bytes, and the \
                 rest is reserved for other users: delete keys or revoke leases, and ask an administrator to compact the history"
            ),
            None => write!(
                f,
                "etcdserver: quota exceeded: the caller uses {used} of the cluster's {limit} {name}, and the rest is reserved \
                 for other users: {remedy}"
            ),
        }
    }
}
