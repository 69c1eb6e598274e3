//! Planted bugs of the shell that the simulator carries itself: each is one rule switched off by name, so that an oracle
//! can be seen to catch it. The core and the log have their own.
//!
//! Only under the feature `mutants`; a release build does not contain them.

quorate_raft::mutants! {
    /// The engine persists what the local log does not hold durably.
    PersistPastDurable = "engine-persists-past-durable",
    /// An engine beyond its log is not taken as a snapshot mark at start.
    EngineAheadNotMarked = "engine-beyond-log-not-marked",
    /// The engine's position becomes durable apart from its data.
    AppliedApartFromData = "applied-apart-from-data",
    /// Peers listen to a data directory of a lower generation.
    OldCopyAdmitted = "old-copy-admitted",
    /// Peers listen to a second data directory of the same generation.
    TwinAdmitted = "twin-admitted",
    /// A data directory is opened without asking whose it is.
    ForeignDiskOpened = "foreign-disk-opened",
    /// A completion is dropped when much input waits.
    CompletionDropped = "completion-dropped-when-full",
    /// A driver that was stopped handles what came meanwhile at the time it had read before.
    OneClockForBatch = "one-clock-for-a-batch",
    /// A message leaves before the write it waits for.
    PromiseNotHeld = "promise-not-held",
    /// A failed write counts as done.
    WriteErrorIgnored = "write-error-ignored",
    /// The checksum of a frame is not compared.
    FrameUnchecked = "frame-unchecked",
    /// A read is answered from a state that is not there yet.
    ReadBeforeApplied = "read-before-applied",
    /// The weakest default applies to reads that ask for nothing, too.
    WeakDefaultForAll = "weak-default-for-all-reads",
    /// Whoever holds a lock looks at it before it writes, and the write itself has no fence.
    FenceAtClient = "fence-checked-by-the-client-only",
    /// A leader renews leases without asking whether it still leads.
    KeepAliveWithoutProof = "keep-alive-without-proof",
    /// A renewal is acknowledged while the log says how little is left of the lease.
    RenewalBesideLog = "renewal-beside-the-log",
    /// An expiry takes effect in another term than that of the leader that decided it.
    ExpiryOfAnyTerm = "expiry-of-any-term",
    /// Who comes back from a snapshot does not know which requests were made.
    RequestsLostBySnapshot = "requests-lost-by-snapshot",
    /// A member answers reads with writes that wait and may be dropped.
    PendingWriteSeen = "pending-write-seen",
    /// Who waits for locks is forgotten after a while, even if it has voted meanwhile.
    ForgetsVoter = "voter-forgotten-as-waiting",
    /// Watchers are not told to read history after a snapshot moved the state.
    WatchSkipsGap = "watch-skips-snapshot-gap",
}
