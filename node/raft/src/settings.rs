//! A member's settings, which are set at startup and checked by [`Settings::validate`].

use crate::types::MemberId;

/// The assumptions that lease reads make about clocks. These settings must be the same on all members.
///
/// Lease reads are safe only if clocks keep running while a machine is paused or suspended. Lease reads are therefore
/// unsafe under a hypervisor that pauses a guest without advancing the guest's clock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LeaseSettings {
    /// The maximum difference between the clock rates of any two members, in parts per million.
    pub drift_ppm: u32,
    /// A safety margin that is subtracted from every lease to cover timer resolution and scheduling, in microseconds.
    pub guard_us: u64,
}

impl LeaseSettings {
    /// The default allows a drift of 5% and a margin of 10 ms, which is far more than a healthy clock needs.
    pub const DEFAULT: LeaseSettings = LeaseSettings { drift_ppm: 50_000, guard_us: 10_000 };

    /// How long the leader's lease can rely on a voter that has promised to refuse votes for `promise_us`. The clock
    /// drift and the safety margin are subtracted.
    pub(crate) fn trusted_us(self, promise_us: u64) -> u64 {
        let kept_ppm = u128::from(PPM.saturating_sub(self.drift_ppm));
        let shrunk = u128::from(promise_us) * kept_ppm / u128::from(PPM);
        u64::try_from(shrunk).unwrap_or(u64::MAX).saturating_sub(self.guard_us)
    }
}

const PPM: u32 = 1_000_000;

/// The timeouts and size limits of one member. Times are in microseconds and sizes in bytes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Settings {
    pub id: MemberId,
    /// The range from which each election timeout is drawn. Elsewhere in this crate, "the election timeout" or "ET"
    /// means the minimum of this range.
    pub election_us: (u64, u64),
    /// How long this member refuses votes after it starts. The refusal is needed because the time of the last leader
    /// contact is lost in a restart. The value is the election timeout before the restart or the current election
    /// timeout, whichever is larger.
    pub start_refusal_us: u64,
    /// How long this member neither votes nor campaigns after it starts, even as the only voter. The caller sets it if
    /// the log may belong to an abandoned history, so that the members of the current history have time to object.
    pub objection_wait_us: u64,
    pub heartbeat_us: u64,
    /// The caller passes `Input::DiskStalled` if no log write completes for this long.
    pub stall_us: u64,
    /// The maximum size of an append. A single entry may exceed it.
    pub max_append_bytes: usize,
    /// The flow control window: the maximum total size of the entries that were sent to one peer and are not durable on
    /// that peer yet.
    pub inflight_bytes_max: usize,
    /// Proposals are refused if the leader's uncommitted entries would exceed this.
    pub uncommitted_bytes_max: usize,
    /// Proposals are refused if committed but unapplied entries would exceed this.
    pub unapplied_bytes_max: usize,
    /// The maximum size of a command.
    pub entry_bytes_max: usize,
    /// The maximum total size of the proposals that are queued during a leadership transfer.
    pub held_bytes_max: usize,
    /// The maximum number of reads that wait for a read index.
    pub reads_waiting_max: usize,
    /// The log keeps this many entries that a checkpoint already covers, so that a slow follower needs no snapshot.
    /// `keep_bytes` limits their total size.
    pub keep_entries: u64,
    pub keep_bytes: usize,
    /// While a snapshot is being sent, the log also keeps the entries after it, up to this size.
    pub hold_bytes_max: usize,
    /// A leader keeps the entries that a lagging peer needs as long as the log does not exceed this size. The caller
    /// adjusts the value to the size of the state; see [`crate::Node::set_retain_bytes_max`].
    pub retain_bytes_max: usize,
    /// The log is compacted in steps of about this size, because freeing gigabytes at once would delay heartbeats.
    pub cut_bytes_max: usize,
    /// A voter that lags by more entries than this does not count as live for a membership change.
    pub live_lag_max: u64,
    /// Lets a follower campaign early when its replication connection to the leader breaks. Ignored if `leases` is set.
    pub hint_on_disconnect: bool,
    /// Enables lease reads. If this is `None`, a lease read is confirmed with a heartbeat round like any other read.
    pub leases: Option<LeaseSettings>,
}

/// The fields of [`Settings`] that limit memory and disk use. They may change while a member runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BufferLimits {
    pub inflight_bytes_max: usize,
    pub uncommitted_bytes_max: usize,
    pub unapplied_bytes_max: usize,
    pub held_bytes_max: usize,
    pub keep_entries: u64,
    pub keep_bytes: usize,
    pub hold_bytes_max: usize,
}

impl Settings {
    pub fn buffer_limits(&self) -> BufferLimits {
        BufferLimits {
            inflight_bytes_max: self.inflight_bytes_max,
            uncommitted_bytes_max: self.uncommitted_bytes_max,
            unapplied_bytes_max: self.unapplied_bytes_max,
            held_bytes_max: self.held_bytes_max,
            keep_entries: self.keep_entries,
            keep_bytes: self.keep_bytes,
            hold_bytes_max: self.hold_bytes_max,
        }
    }

    pub(crate) fn set_buffer_limits(&mut self, limits: BufferLimits) {
        BufferLimits {
            inflight_bytes_max: self.inflight_bytes_max,
            uncommitted_bytes_max: self.uncommitted_bytes_max,
            unapplied_bytes_max: self.unapplied_bytes_max,
            held_bytes_max: self.held_bytes_max,
            keep_entries: self.keep_entries,
            keep_bytes: self.keep_bytes,
            hold_bytes_max: self.hold_bytes_max,
        } = limits;
    }

    /// Defaults for members in one region: election timeout 150 to 300 ms, heartbeat 50 ms.
    pub fn lan(id: MemberId) -> Settings {
        Settings {
            id,
            election_us: (150_000, 300_000),
            start_refusal_us: 150_000,
            objection_wait_us: 0,
            heartbeat_us: 50_000,
            stall_us: 500_000,
            max_append_bytes: 1 << 20,
            inflight_bytes_max: 16 << 20,
            uncommitted_bytes_max: 64 << 20,
            unapplied_bytes_max: 64 << 20,
            entry_bytes_max: 2 << 20,
            held_bytes_max: 16 << 20,
            reads_waiting_max: 65_536,
            keep_entries: 10_000,
            keep_bytes: 64 << 20,
            hold_bytes_max: 512 << 20,
            retain_bytes_max: 0,
            cut_bytes_max: 64 << 20,
            live_lag_max: 10_000,
            hint_on_disconnect: true,
            leases: None,
        }
    }

    /// # Errors
    /// Fails if a setting is out of range. The message names the setting and the remedy.
    pub fn validate(&self) -> Result<(), String> {
        let (min, max) = self.election_us;
        if self.id.0 == 0 {
            return Err("the member ID is 0, which is reserved; use another ID".into());
        }
        if self.heartbeat_us == 0 || min < self.heartbeat_us.saturating_mul(3) {
            return Err(format!(
                "election timeout of {min} us is below 3 heartbeats of {} us; raise the timeout or lower the heartbeat interval",
                self.heartbeat_us
            ));
        }
        if max <= min {
            return Err(format!("election timeouts from {min} to {max} us cannot be randomized; raise the maximum"));
        }
        if self.start_refusal_us < min {
            return Err(format!(
                "the period for which a member refuses votes after it starts ({} us) is below the election timeout of {min} us",
                self.start_refusal_us
            ));
        }
        if self.entry_bytes_max > crate::codec::ENTRY_DATA_BYTES_MAX {
            return Err(format!(
                "entry limit of {} bytes is above the {} that can be sent; lower it",
                self.entry_bytes_max,
                crate::codec::ENTRY_DATA_BYTES_MAX
            ));
        }
        if self.max_append_bytes == 0 || self.inflight_bytes_max == 0 {
            return Err("a replication window of 0 bytes sends nothing; raise it".into());
        }
        if let Some(lease) = self.leases.filter(|lease| lease.trusted_us(min) == 0) {
            return Err(format!(
                "a leader lease of {min} us with a clock drift of {} ppm and a guard interval of {} us has no usable time left; lower the drift or the guard interval",
                lease.drift_ppm, lease.guard_us
            ));
        }
        Ok(())
    }

    /// Whether this voter stops refusing votes when its connection to the leader breaks. If so, a read lease cannot
    /// rely on this voter.
    pub(crate) fn honours_hints(&self) -> bool {
        self.hint_on_disconnect && self.leases.is_none()
    }

    /// The maximum total size of the replicated entries that wait for this member's disk. The limit allows for two
    /// successive leaders that each send a full flow control window. Further entries are dropped, so a hung disk costs
    /// a bounded amount of memory.
    pub fn unflushed_bytes_max(&self) -> usize {
        2 * (self.inflight_bytes_max + self.max_append_bytes)
    }

    /// The minimum election timeout.
    pub(crate) fn et_us(&self) -> u64 {
        self.election_us.0
    }

    /// The check-quorum timeout: a leader steps down if it has not heard from a majority for this long.
    ///
    /// The timeout equals the longest time that a follower waits before it campaigns. Stepping down earlier would not
    /// speed up failover, and late responses would cause needless elections. etcd's leader also steps down after one to
    /// two election timeouts.
    pub(crate) fn quorum_us(&self) -> u64 {
        self.election_us.1
    }

    /// How long a follower keeps a read that has no read index yet. The only purpose of this timeout is to bound memory
    /// use. It is as long as a client's request timeout, because a round trip to the leader may take much longer than
    /// the election timeout.
    pub(crate) fn read_timeout_us(&self) -> u64 {
        5_000_000 + self.election_us.1
    }

    /// How long the voters of a proposed configuration have to acknowledge the no-op entry that precedes the
    /// configuration. This is shorter than a client's request timeout, so that the caller receives a refusal instead of
    /// an unknown outcome.
    pub(crate) fn barrier_timeout_us(&self) -> u64 {
        3_000_000 + self.et_us()
    }
}
