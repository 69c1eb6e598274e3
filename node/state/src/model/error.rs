//! Errors from commands and reads. They are deterministic: every member returns the same error.

use quorate_commit::TransactionId;

use super::quota_refusal::QuotaRefusal;
use super::replica_refusal::ReplicaRefusal;

/// A rejected request. Clients identify errors by their text, as with etcd, so the messages are part of the API.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum StateError {
    /// The requested revision is below the compact revision.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The requested revision does not exist yet.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// A revision bump was requested after the store's first write, or its target is out of range.
    #[error("etcdserver: the revision can be raised before the first write only: restore into a new cluster")]
    AlreadyWritten,
    /// A backup was not installed.
    #[error("{}", .0.message())]
    Restore(RestoreRefusal),
    /// The caller lacks a permission, or a change of users or roles is invalid.
    #[error("{}", .0.message())]
    Auth(AuthError),
    /// The cluster's role does not permit the request.
    #[error("{}", .0.message())]
    Replica(ReplicaRefusal),
    /// A key is empty.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// `ignore_value` or `ignore_lease` was set for a missing key. Also returned for an empty transaction operation.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A put has both `ignore_value` and a value.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A put has both `ignore_lease` and a lease.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// A transaction has more compares or operations than the limit allows.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// One branch puts a key twice, or puts a key that it also deletes.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// The lease of a put does not exist.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease with this ID already exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The TTL exceeds [`crate::lease::TTL_MAX`].
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The cluster already has [`crate::lease::LEASES_MAX`] leases.
    #[error("etcdserver: too many leases: revoke some first")]
    TooManyLeases,
    /// The lease expiry was decided in one term but appended to the log in a later term. It is rejected because the
    /// lease may have been renewed in between.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// A NOSPACE alarm is raised and the command would add data.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// An administrator has raised the CORRUPT alarm.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// `ALARMS_MAX` alarms are already raised.
    #[error("etcdserver: too many alarms are raised: lower some first")]
    TooManyAlarms,
    /// A setting has no name, or [`crate::setting::SETTINGS_MAX`] or [`crate::setting::SETTING_BYTES_MAX`] is exceeded.
    #[error("etcdserver: too many settings, or too long ones")]
    SettingTooLong,
    /// A cross-cluster transaction holds a lock on the key.
    #[error("etcdserver: key is locked by transaction {0}")]
    KeyLocked(TransactionId),
    /// Open transactions exceed [`crate::transaction::TRANSACTIONS_MAX`] or the limit on their total size.
    #[error("etcdserver: too many transactions across clusters are under way")]
    TooManyTransactions,
    /// The client's transaction ID was already used for a different request.
    #[error("etcdserver: client_id was given for another transaction: make a new one")]
    ClientIdUsed,
    /// The transaction may have been executed, but its outcome is no longer stored.
    #[error(
        "etcdserver: client_id is too old, so the outcome of its transaction is no longer known: read the keys to check whether it committed, and use a new client_id to retry"
    )]
    ClientIdForgotten,
    /// A `DecideWrite` command refers to a write that is not pending, or the request cannot be stored as a pending
    /// write.
    #[error("etcdserver: no such write is pending")]
    NoPendingWrite,
    /// Pending writes exceed [`crate::pending_write::PENDING_WRITES_MAX`] or the limit on their total size.
    #[error("etcdserver: too many writes wait for their replicas: try again, or ask for fewer")]
    TooManyPendingWrites,
    /// A write that was waiting for replication was discarded. It was never executed, and never will be.
    #[error("etcdserver: the write was rolled back")]
    RolledBack,
    /// A write that was waiting for replication was discarded, but another attempt with the same request ID is still
    /// waiting and may be executed.
    #[error(
        "request id: another attempt of this request is still waiting for its replicas: send it again to learn the outcome"
    )]
    AttemptPending,
    /// The command was proposed before a restore and applied after it.
    #[error("etcdserver: the cluster was restored while the request was in progress, so nothing was done: try again")]
    RestoredMeanwhile,
    /// The cluster version is too low for the feature.
    #[error("etcdserver: not every member can do that yet: upgrade all of them first")]
    NotAllMembersCan,
    /// The fence's key does not have the form of a lock key.
    #[error("fence: the lock key has no \"/\": use the fence that the lock's answer carries")]
    NotALockKey,
    /// The fence's lock key was deleted or recreated.
    #[error("fence: the lock is lost, as its lease has ended or it was unlocked: take it again")]
    LockLost,
    /// The write requires a lock, but an earlier key in the lock's wait queue holds that lock.
    #[error("fence: another one holds the lock: wait until it is your turn")]
    LockNotHeld,
    /// The lease in the request ID does not exist.
    #[error(
        "request id: its lease has ended or never existed, so this attempt was not executed, but an earlier attempt may have been: read the keys to check, and use a new lease to retry"
    )]
    SessionNotFound,
    /// The request is older than the oldest request whose outcome the session still stores.
    #[error(
        "request id: the request number is too old for its session, so this attempt was not executed, but an earlier attempt may have been: read the keys to check, and use a higher number to retry"
    )]
    RequestForgotten,
    /// The request ID was already used for a different request.
    #[error("request id: another request had this number, so nothing was done: use each number for one request")]
    RequestDiffers,
    /// The cluster already has [`crate::sessions::SESSIONS_MAX`] sessions.
    #[error("request id: too many sessions are open: revoke leases that are not needed")]
    TooManySessions,
    /// The request exceeds a quota, or the part of a shared table that one user may fill.
    #[error("{0}")]
    Quota(QuotaRefusal),
    /// A command other than a key write has a guard. This indicates a server bug, not a client error.
    #[error("etcdserver: this command cannot have a guard (a fence or a request ID)")]
    NotGuardable,
    /// A transaction with writes was evaluated on a view. Indicates a server bug, not a client error.
    #[error("etcdserver: txn with writes cannot be evaluated on a view")]
    NotReadOnly,
}

impl StateError {
    /// The error message without its variable parts.
    pub fn message(self) -> &'static str {
        match self {
            StateError::Compacted => "etcdserver: mvcc: required revision has been compacted",
            StateError::FutureRevision => "etcdserver: mvcc: required revision is a future revision",
            StateError::AlreadyWritten => {
                "etcdserver: the revision can be raised before the first write only: restore into a new cluster"
            }
            StateError::Restore(refusal) => refusal.message(),
            StateError::Auth(error) => error.message(),
            StateError::Replica(refusal) => refusal.message(),
            StateError::EmptyKey => "etcdserver: key is not provided",
            StateError::KeyNotFound => "etcdserver: key not found",
            StateError::ValueProvided => "etcdserver: value is provided",
            StateError::LeaseProvided => "etcdserver: lease is provided",
            StateError::TooManyOps => "etcdserver: too many operations in txn request",
            StateError::DuplicateKey => "etcdserver: duplicate key given in txn request",
            StateError::LeaseNotFound => "etcdserver: requested lease not found",
            StateError::LeaseExists => "etcdserver: lease already exists",
            StateError::LeaseTtlTooLarge => "etcdserver: too large lease TTL",
            StateError::TooManyLeases => "etcdserver: too many leases: revoke some first",
            StateError::LeaderChanged => "etcdserver: leader changed",
            StateError::NoSpace => "etcdserver: mvcc: database space exceeded",
            StateError::Corrupt => "etcdserver: corrupt cluster",
            StateError::TooManyAlarms => "etcdserver: too many alarms are raised: lower some first",
            StateError::SettingTooLong => "etcdserver: too many settings, or too long ones",
            StateError::KeyLocked(_) => "etcdserver: key is locked by a transaction",
            StateError::TooManyTransactions => "etcdserver: too many transactions across clusters are under way",
            StateError::ClientIdUsed => "etcdserver: client_id was given for another transaction: make a new one",
            StateError::ClientIdForgotten => {
                "etcdserver: client_id is too old, so the outcome of its transaction is no longer known: read the keys to check whether it committed, and use a new client_id to retry"
            }
            StateError::NoPendingWrite => "etcdserver: no such write is pending",
            StateError::TooManyPendingWrites => {
                "etcdserver: too many writes wait for their replicas: try again, or ask for fewer"
            }
            StateError::RolledBack => "etcdserver: the write was rolled back",
            StateError::AttemptPending => {
                "request id: another attempt of this request is still waiting for its replicas: send it again to learn the outcome"
            }
            StateError::RestoredMeanwhile => {
                "etcdserver: the cluster was restored while the request was in progress, so nothing was done: try again"
            }
            StateError::NotAllMembersCan => "etcdserver: not every member can do that yet: upgrade all of them first",
            StateError::NotALockKey => "fence: the lock key has no \"/\": use the fence that the lock's answer carries",
            StateError::LockLost => "fence: the lock is lost, as its lease has ended or it was unlocked: take it again",
            StateError::LockNotHeld => "fence: another one holds the lock: wait until it is your turn",
            StateError::SessionNotFound => {
                "request id: its lease has ended or never existed, so this attempt was not executed, but an earlier attempt may have been: read the keys to check, and use a new lease to retry"
            }
            StateError::RequestForgotten => {
                "request id: the request number is too old for its session, so this attempt was not executed, but an earlier attempt may have been: read the keys to check, and use a higher number to retry"
            }
            StateError::RequestDiffers => {
                "request id: another request had this number, so nothing was done: use each number for one request"
            }
            StateError::TooManySessions => "request id: too many sessions are open: revoke leases that are not needed",
            StateError::Quota(_) => "etcdserver: quota exceeded",
            StateError::NotGuardable => "etcdserver: this command cannot have a guard (a fence or a request ID)",
            StateError::NotReadOnly => "etcdserver: txn with writes cannot be evaluated on a view",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AuthError {
    /// The user name is empty. As in etcd, this error is also returned for a request without credentials.
    UserEmpty,
    UserExists,
    UserNotFound,
    RoleEmpty,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    PermissionNotGiven,
    PermissionNotGranted,
    PermissionDenied,
    RootUserMissing,
    RootRoleMissing,
    InvalidManagement,
    InvalidToken,
    LoginFailed,
    NoPasswordUser,
    NameTooLong,
    StoreFull,
}

impl AuthError {
    pub fn message(self) -> &'static str {
        match self {
            AuthError::UserEmpty => "etcdserver: user name is empty",
            AuthError::UserExists => "etcdserver: user name already exists",
            AuthError::UserNotFound => "etcdserver: user name not found",
            AuthError::RoleEmpty => "etcdserver: role name is empty",
            AuthError::RoleExists => "etcdserver: role name already exists",
            AuthError::RoleNotFound => "etcdserver: role name not found",
            AuthError::RoleNotGranted => "etcdserver: role is not granted to the user",
            AuthError::PermissionNotGiven => "etcdserver: permission not given",
            AuthError::PermissionNotGranted => "etcdserver: permission is not granted to the role",
            AuthError::PermissionDenied => "etcdserver: permission denied",
            AuthError::RootUserMissing => "etcdserver: root user does not exist",
            AuthError::RootRoleMissing => "etcdserver: root user does not have root role",
            AuthError::InvalidManagement => "etcdserver: invalid auth management",
            AuthError::InvalidToken => "etcdserver: invalid auth token",
            AuthError::LoginFailed => "etcdserver: authentication failed, invalid user ID or password",
            AuthError::NoPasswordUser => "auth: authentication failed, password was given for no password user",
            AuthError::NameTooLong => "etcdserver: name is too long: use at most 1024 bytes",
            AuthError::StoreFull => "etcdserver: users and roles have reached their limit of 16 MiB: delete some first",
        }
    }
}

impl From<AuthError> for StateError {
    fn from(error: AuthError) -> StateError {
        StateError::Auth(error)
    }
}

/// Why a backup was not installed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RestoreRefusal {
    NotEmpty,
    TransactionsOpen,
    Incomplete,
    Invalid,
}

impl RestoreRefusal {
    pub fn message(self) -> &'static str {
        match self {
            RestoreRefusal::NotEmpty => {
                "restore: the cluster has keys: restore into a new cluster, or use --overwrite to replace the keys that are in the backup"
            }
            RestoreRefusal::TransactionsOpen => {
                "restore: the cluster has open cross-cluster transactions: wait for them to finish, or resolve them with `quoratectl tx resolve`"
            }
            RestoreRefusal::Incomplete => {
                "restore: the upload is incomplete because it expired or another restore began: run the restore again"
            }
            RestoreRefusal::Invalid => {
                "restore: the backup has inconsistent keys, leases, settings or transactions, or the revision would exceed 2^62: use another backup or a lower --bump-revision"
            }
        }
    }
}

impl From<RestoreRefusal> for StateError {
    fn from(refusal: RestoreRefusal) -> StateError {
        StateError::Restore(refusal)
    }
}
