//! The values in the columns of the RPC table.

/// The class of a request in the audit log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequestClass {
    Admin,
    Login,
    Write,
    Read,
    /// Calls that report on the cluster, or that tools repeat continuously.
    Status,
    /// Health checks and reflection, which have no record.
    Unlogged,
}

/// The memory and time that a call takes. It selects the memory budget, and whether latency is measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallCost {
    /// A unary call that changes nothing, so it can be refused if its response does not fit.
    Query,
    /// A unary call that may change something.
    Change,
    /// A `Change` that takes long by design.
    Lengthy,
    /// A unary call that can wait indefinitely.
    Queue,
    /// A stream with the result of one read.
    Pages,
    /// A stream that can last indefinitely.
    Stream,
    /// A `Stream` of new data, which ends when the member is quarantined.
    Feed,
    /// A read that occupies a thread and holds a view of the whole store.
    Store,
}

/// How a call that requires a leader ends when the member has none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WithoutLeader {
    /// It fails soon, because it is cheap to repeat.
    Fail,
    /// It fails after several elections, with an unknown outcome.
    Doubt,
    /// It fails after several elections, and leaves the queue of its lock or election.
    Leave,
    /// Its response stream ends after several elections.
    End,
    /// The handler ends the stream, because a watch message can span several frames.
    Watch,
}

/// The states in which a member serves a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ServedWhen {
    /// Once it has caught up after its start, unless it is quarantined.
    Current,
    /// Once it has caught up, even if it is quarantined.
    Diverged,
    /// Before it has caught up, unless it is quarantined.
    Early,
    /// Like `Early`, but only after peers have had time to object to its data directory. The only voter is a quorum
    /// for its registers even without a leader.
    Unopposed,
    /// In any state, because the call is needed to diagnose or repair a cluster.
    Always,
    /// Like `Always`, and a member whose users are outdated authorizes the call by the users in its log.
    Diagnosis,
}

/// The `quorate-*` headers that a call supports.
pub(crate) mod header_flags {
    pub(crate) type HeaderFlags = u8;

    pub(crate) const NONE: HeaderFlags = 0;
    /// The consistency level.
    pub(crate) const LEVEL: HeaderFlags = 1;
    /// A session token in the request.
    pub(crate) const SESSION: HeaderFlags = 1 << 1;
    pub(crate) const FENCE: HeaderFlags = 1 << 2;
    /// The request ID.
    pub(crate) const ID: HeaderFlags = 1 << 3;
    /// The replication policy.
    pub(crate) const ACK: HeaderFlags = 1 << 4;
    /// The call changes no keys and ignores the replication policy, so that a client can send one with every call. A
    /// later write with a policy also replicates the lease that it uses.
    pub(crate) const NO_ACK: HeaderFlags = 1 << 5;
    /// The holder limit and the waiting time of a lock.
    pub(crate) const LOCK: HeaderFlags = 1 << 6;
    /// A session token in the response. A new lock holder needs one to see the previous holder's writes.
    pub(crate) const TOKEN: HeaderFlags = 1 << 7;
}
