from quorate._proto import mvcc_pb2 as _mvcc_pb2
from quorate._proto import kv_pb2 as _kv_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Protocol(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    TWO_PHASE: _ClassVar[Protocol]
    THREE_PHASE: _ClassVar[Protocol]

class TransactionState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    UNKNOWN: _ClassVar[TransactionState]
    INITIATED: _ClassVar[TransactionState]
    PREPARING: _ClassVar[TransactionState]
    PREPARED: _ClassVar[TransactionState]
    COMMITTING: _ClassVar[TransactionState]
    COMMITTED: _ClassVar[TransactionState]
    ABORTING: _ClassVar[TransactionState]
    ABORTED: _ClassVar[TransactionState]
    PRE_COMMITTING: _ClassVar[TransactionState]
    PRE_COMMITTED: _ClassVar[TransactionState]
TWO_PHASE: Protocol
THREE_PHASE: Protocol
UNKNOWN: TransactionState
INITIATED: TransactionState
PREPARING: TransactionState
PREPARED: TransactionState
COMMITTING: TransactionState
COMMITTED: TransactionState
ABORTING: TransactionState
ABORTED: TransactionState
PRE_COMMITTING: TransactionState
PRE_COMMITTED: TransactionState

class Share(_message.Message):
    __slots__ = ("participant", "compare", "operations")
    PARTICIPANT_FIELD_NUMBER: _ClassVar[int]
    COMPARE_FIELD_NUMBER: _ClassVar[int]
    OPERATIONS_FIELD_NUMBER: _ClassVar[int]
    participant: str
    compare: _containers.RepeatedCompositeFieldContainer[_kv_pb2.Compare]
    operations: _containers.RepeatedCompositeFieldContainer[_kv_pb2.RequestOp]
    def __init__(self, participant: _Optional[str] = ..., compare: _Optional[_Iterable[_Union[_kv_pb2.Compare, _Mapping]]] = ..., operations: _Optional[_Iterable[_Union[_kv_pb2.RequestOp, _Mapping]]] = ...) -> None: ...

class ExecuteRequest(_message.Message):
    __slots__ = ("client_id", "shares", "protocol", "lock_wait_ms")
    CLIENT_ID_FIELD_NUMBER: _ClassVar[int]
    SHARES_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    LOCK_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    client_id: str
    shares: _containers.RepeatedCompositeFieldContainer[Share]
    protocol: Protocol
    lock_wait_ms: int
    def __init__(self, client_id: _Optional[str] = ..., shares: _Optional[_Iterable[_Union[Share, _Mapping]]] = ..., protocol: _Optional[_Union[Protocol, str]] = ..., lock_wait_ms: _Optional[int] = ...) -> None: ...

class Transaction(_message.Message):
    __slots__ = ("id", "state", "message", "age_ms", "participants", "abort_cause", "commit_decided")
    ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    PARTICIPANTS_FIELD_NUMBER: _ClassVar[int]
    ABORT_CAUSE_FIELD_NUMBER: _ClassVar[int]
    COMMIT_DECIDED_FIELD_NUMBER: _ClassVar[int]
    id: str
    state: TransactionState
    message: str
    age_ms: int
    participants: _containers.RepeatedCompositeFieldContainer[ParticipantResult]
    abort_cause: AbortCause
    commit_decided: bool
    def __init__(self, id: _Optional[str] = ..., state: _Optional[_Union[TransactionState, str]] = ..., message: _Optional[str] = ..., age_ms: _Optional[int] = ..., participants: _Optional[_Iterable[_Union[ParticipantResult, _Mapping]]] = ..., abort_cause: _Optional[_Union[AbortCause, _Mapping]] = ..., commit_decided: _Optional[bool] = ...) -> None: ...

class AbortCause(_message.Message):
    __slots__ = ("kind", "participant", "retryable", "statement", "sqlstate", "key")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNSPECIFIED: _ClassVar[AbortCause.Kind]
        CONFLICT: _ClassVar[AbortCause.Kind]
        COMPARE_FAILED: _ClassVar[AbortCause.Kind]
        ROW_COUNT_MISMATCH: _ClassVar[AbortCause.Kind]
        STATEMENT_FAILED: _ClassVar[AbortCause.Kind]
        INVALID_SHARE: _ClassVar[AbortCause.Kind]
        PERMISSION_DENIED: _ClassVar[AbortCause.Kind]
        UNAVAILABLE: _ClassVar[AbortCause.Kind]
        LOCK_LOST: _ClassVar[AbortCause.Kind]
        NO_SPACE: _ClassVar[AbortCause.Kind]
        ADMINISTRATIVE: _ClassVar[AbortCause.Kind]
    UNSPECIFIED: AbortCause.Kind
    CONFLICT: AbortCause.Kind
    COMPARE_FAILED: AbortCause.Kind
    ROW_COUNT_MISMATCH: AbortCause.Kind
    STATEMENT_FAILED: AbortCause.Kind
    INVALID_SHARE: AbortCause.Kind
    PERMISSION_DENIED: AbortCause.Kind
    UNAVAILABLE: AbortCause.Kind
    LOCK_LOST: AbortCause.Kind
    NO_SPACE: AbortCause.Kind
    ADMINISTRATIVE: AbortCause.Kind
    KIND_FIELD_NUMBER: _ClassVar[int]
    PARTICIPANT_FIELD_NUMBER: _ClassVar[int]
    RETRYABLE_FIELD_NUMBER: _ClassVar[int]
    STATEMENT_FIELD_NUMBER: _ClassVar[int]
    SQLSTATE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    kind: AbortCause.Kind
    participant: str
    retryable: bool
    statement: str
    sqlstate: str
    key: bytes
    def __init__(self, kind: _Optional[_Union[AbortCause.Kind, str]] = ..., participant: _Optional[str] = ..., retryable: _Optional[bool] = ..., statement: _Optional[str] = ..., sqlstate: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class ParticipantResult(_message.Message):
    __slots__ = ("participant", "revision", "kvs", "session", "share", "abandoned")
    PARTICIPANT_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    KVS_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    ABANDONED_FIELD_NUMBER: _ClassVar[int]
    participant: str
    revision: int
    kvs: _containers.RepeatedCompositeFieldContainer[_mvcc_pb2.KeyValue]
    session: str
    share: Share
    abandoned: bool
    def __init__(self, participant: _Optional[str] = ..., revision: _Optional[int] = ..., kvs: _Optional[_Iterable[_Union[_mvcc_pb2.KeyValue, _Mapping]]] = ..., session: _Optional[str] = ..., share: _Optional[_Union[Share, _Mapping]] = ..., abandoned: _Optional[bool] = ...) -> None: ...

class GetTransactionRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class ListTransactionsRequest(_message.Message):
    __slots__ = ("over", "limit")
    OVER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    over: bool
    limit: int
    def __init__(self, over: _Optional[bool] = ..., limit: _Optional[int] = ...) -> None: ...

class ListTransactionsResponse(_message.Message):
    __slots__ = ("coordinated", "in_doubt")
    COORDINATED_FIELD_NUMBER: _ClassVar[int]
    IN_DOUBT_FIELD_NUMBER: _ClassVar[int]
    coordinated: _containers.RepeatedCompositeFieldContainer[Transaction]
    in_doubt: _containers.RepeatedCompositeFieldContainer[InDoubt]
    def __init__(self, coordinated: _Optional[_Iterable[_Union[Transaction, _Mapping]]] = ..., in_doubt: _Optional[_Iterable[_Union[InDoubt, _Mapping]]] = ...) -> None: ...

class InDoubt(_message.Message):
    __slots__ = ("id", "age_ms", "keys")
    ID_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    id: str
    age_ms: int
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, id: _Optional[str] = ..., age_ms: _Optional[int] = ..., keys: _Optional[_Iterable[bytes]] = ...) -> None: ...

class WatchTransactionsRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class ResolveRequest(_message.Message):
    __slots__ = ("id", "decision", "coordinator_is_gone", "gone")
    class Decision(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        AS_DECIDED: _ClassVar[ResolveRequest.Decision]
        COMMIT: _ClassVar[ResolveRequest.Decision]
        ABORT: _ClassVar[ResolveRequest.Decision]
    AS_DECIDED: ResolveRequest.Decision
    COMMIT: ResolveRequest.Decision
    ABORT: ResolveRequest.Decision
    ID_FIELD_NUMBER: _ClassVar[int]
    DECISION_FIELD_NUMBER: _ClassVar[int]
    COORDINATOR_IS_GONE_FIELD_NUMBER: _ClassVar[int]
    GONE_FIELD_NUMBER: _ClassVar[int]
    id: str
    decision: ResolveRequest.Decision
    coordinator_is_gone: bool
    gone: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, id: _Optional[str] = ..., decision: _Optional[_Union[ResolveRequest.Decision, str]] = ..., coordinator_is_gone: _Optional[bool] = ..., gone: _Optional[_Iterable[str]] = ...) -> None: ...

class IdentifyRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ClusterHistory(_message.Message):
    __slots__ = ("cluster_id", "incarnation")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    cluster_id: int
    incarnation: int
    def __init__(self, cluster_id: _Optional[int] = ..., incarnation: _Optional[int] = ...) -> None: ...

class PrepareRequest(_message.Message):
    __slots__ = ("id", "to", "share", "acceptors", "began_ms", "waits", "caller_roles", "may_defer", "participants")
    ID_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    ACCEPTORS_FIELD_NUMBER: _ClassVar[int]
    BEGAN_MS_FIELD_NUMBER: _ClassVar[int]
    WAITS_FIELD_NUMBER: _ClassVar[int]
    CALLER_ROLES_FIELD_NUMBER: _ClassVar[int]
    MAY_DEFER_FIELD_NUMBER: _ClassVar[int]
    PARTICIPANTS_FIELD_NUMBER: _ClassVar[int]
    id: str
    to: ClusterHistory
    share: Share
    acceptors: _containers.RepeatedCompositeFieldContainer[ClusterHistory]
    began_ms: int
    waits: bool
    caller_roles: _containers.RepeatedScalarFieldContainer[bytes]
    may_defer: bool
    participants: _containers.RepeatedCompositeFieldContainer[NamedParticipant]
    def __init__(self, id: _Optional[str] = ..., to: _Optional[_Union[ClusterHistory, _Mapping]] = ..., share: _Optional[_Union[Share, _Mapping]] = ..., acceptors: _Optional[_Iterable[_Union[ClusterHistory, _Mapping]]] = ..., began_ms: _Optional[int] = ..., waits: _Optional[bool] = ..., caller_roles: _Optional[_Iterable[bytes]] = ..., may_defer: _Optional[bool] = ..., participants: _Optional[_Iterable[_Union[NamedParticipant, _Mapping]]] = ...) -> None: ...

class NamedParticipant(_message.Message):
    __slots__ = ("name", "history")
    NAME_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    name: str
    history: ClusterHistory
    def __init__(self, name: _Optional[str] = ..., history: _Optional[_Union[ClusterHistory, _Mapping]] = ...) -> None: ...

class PrepareResponse(_message.Message):
    __slots__ = ("yes", "reason", "reads", "waiting_for", "abort_cause", "deferred")
    YES_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    WAITING_FOR_FIELD_NUMBER: _ClassVar[int]
    ABORT_CAUSE_FIELD_NUMBER: _ClassVar[int]
    DEFERRED_FIELD_NUMBER: _ClassVar[int]
    yes: bool
    reason: str
    reads: Reads
    waiting_for: Waiting
    abort_cause: AbortCause
    deferred: bool
    def __init__(self, yes: _Optional[bool] = ..., reason: _Optional[str] = ..., reads: _Optional[_Union[Reads, _Mapping]] = ..., waiting_for: _Optional[_Union[Waiting, _Mapping]] = ..., abort_cause: _Optional[_Union[AbortCause, _Mapping]] = ..., deferred: _Optional[bool] = ...) -> None: ...

class Waiting(_message.Message):
    __slots__ = ("id", "began_ms")
    ID_FIELD_NUMBER: _ClassVar[int]
    BEGAN_MS_FIELD_NUMBER: _ClassVar[int]
    id: str
    began_ms: int
    def __init__(self, id: _Optional[str] = ..., began_ms: _Optional[int] = ...) -> None: ...

class Reads(_message.Message):
    __slots__ = ("kvs", "session")
    KVS_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    kvs: _containers.RepeatedCompositeFieldContainer[_mvcc_pb2.KeyValue]
    session: str
    def __init__(self, kvs: _Optional[_Iterable[_Union[_mvcc_pb2.KeyValue, _Mapping]]] = ..., session: _Optional[str] = ...) -> None: ...

class DecideRequest(_message.Message):
    __slots__ = ("id", "to", "commit")
    ID_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    id: str
    to: ClusterHistory
    commit: bool
    def __init__(self, id: _Optional[str] = ..., to: _Optional[_Union[ClusterHistory, _Mapping]] = ..., commit: _Optional[bool] = ...) -> None: ...

class DecideResponse(_message.Message):
    __slots__ = ("revision",)
    REVISION_FIELD_NUMBER: _ClassVar[int]
    revision: int
    def __init__(self, revision: _Optional[int] = ...) -> None: ...

class Ballot(_message.Message):
    __slots__ = ("round", "proposer")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    PROPOSER_FIELD_NUMBER: _ClassVar[int]
    round: int
    proposer: int
    def __init__(self, round: _Optional[int] = ..., proposer: _Optional[int] = ...) -> None: ...

class AgreeRequest(_message.Message):
    __slots__ = ("id", "to", "ballot", "commit")
    ID_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    id: str
    to: ClusterHistory
    ballot: Ballot
    commit: bool
    def __init__(self, id: _Optional[str] = ..., to: _Optional[_Union[ClusterHistory, _Mapping]] = ..., ballot: _Optional[_Union[Ballot, _Mapping]] = ..., commit: _Optional[bool] = ...) -> None: ...

class AgreeResponse(_message.Message):
    __slots__ = ("answer", "ballot", "commit")
    class Answer(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNKNOWN: _ClassVar[AgreeResponse.Answer]
        PROMISED: _ClassVar[AgreeResponse.Answer]
        ACCEPTED: _ClassVar[AgreeResponse.Answer]
        OUTBID: _ClassVar[AgreeResponse.Answer]
        DECIDED: _ClassVar[AgreeResponse.Answer]
    UNKNOWN: AgreeResponse.Answer
    PROMISED: AgreeResponse.Answer
    ACCEPTED: AgreeResponse.Answer
    OUTBID: AgreeResponse.Answer
    DECIDED: AgreeResponse.Answer
    ANSWER_FIELD_NUMBER: _ClassVar[int]
    BALLOT_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    answer: AgreeResponse.Answer
    ballot: Ballot
    commit: bool
    def __init__(self, answer: _Optional[_Union[AgreeResponse.Answer, str]] = ..., ballot: _Optional[_Union[Ballot, _Mapping]] = ..., commit: _Optional[bool] = ...) -> None: ...

class GiveWayRequest(_message.Message):
    __slots__ = ("id", "reason")
    ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    id: str
    reason: str
    def __init__(self, id: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class GiveWayResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class FateRequest(_message.Message):
    __slots__ = ("id", "participant")
    ID_FIELD_NUMBER: _ClassVar[int]
    PARTICIPANT_FIELD_NUMBER: _ClassVar[int]
    id: str
    participant: ClusterHistory
    def __init__(self, id: _Optional[str] = ..., participant: _Optional[_Union[ClusterHistory, _Mapping]] = ...) -> None: ...

class FateResponse(_message.Message):
    __slots__ = ("fate",)
    class Fate(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNDECIDED: _ClassVar[FateResponse.Fate]
        COMMIT: _ClassVar[FateResponse.Fate]
        ABORT: _ClassVar[FateResponse.Fate]
        UNKNOWABLE: _ClassVar[FateResponse.Fate]
    UNDECIDED: FateResponse.Fate
    COMMIT: FateResponse.Fate
    ABORT: FateResponse.Fate
    UNKNOWABLE: FateResponse.Fate
    FATE_FIELD_NUMBER: _ClassVar[int]
    fate: FateResponse.Fate
    def __init__(self, fate: _Optional[_Union[FateResponse.Fate, str]] = ...) -> None: ...

class InspectRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class InspectResponse(_message.Message):
    __slots__ = ("history", "predecessors", "commit", "share", "accepted", "accepted_commit")
    class ShareState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNREPORTED: _ClassVar[InspectResponse.ShareState]
        ABSENT: _ClassVar[InspectResponse.ShareState]
        PREPARED: _ClassVar[InspectResponse.ShareState]
        ENDED: _ClassVar[InspectResponse.ShareState]
    UNREPORTED: InspectResponse.ShareState
    ABSENT: InspectResponse.ShareState
    PREPARED: InspectResponse.ShareState
    ENDED: InspectResponse.ShareState
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    PREDECESSORS_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_COMMIT_FIELD_NUMBER: _ClassVar[int]
    history: ClusterHistory
    predecessors: _containers.RepeatedCompositeFieldContainer[ClusterHistory]
    commit: bool
    share: InspectResponse.ShareState
    accepted: Ballot
    accepted_commit: bool
    def __init__(self, history: _Optional[_Union[ClusterHistory, _Mapping]] = ..., predecessors: _Optional[_Iterable[_Union[ClusterHistory, _Mapping]]] = ..., commit: _Optional[bool] = ..., share: _Optional[_Union[InspectResponse.ShareState, str]] = ..., accepted: _Optional[_Union[Ballot, _Mapping]] = ..., accepted_commit: _Optional[bool] = ...) -> None: ...
