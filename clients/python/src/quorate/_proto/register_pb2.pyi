from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RegisterTag(_message.Message):
    __slots__ = ("counter", "nonce")
    COUNTER_FIELD_NUMBER: _ClassVar[int]
    NONCE_FIELD_NUMBER: _ClassVar[int]
    counter: int
    nonce: int
    def __init__(self, counter: _Optional[int] = ..., nonce: _Optional[int] = ...) -> None: ...

class ReadRegisterRequest(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    def __init__(self, key: _Optional[bytes] = ...) -> None: ...

class ReadRegisterResponse(_message.Message):
    __slots__ = ("tag", "value", "held_by", "epoch")
    TAG_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    HELD_BY_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    tag: RegisterTag
    value: bytes
    held_by: _containers.RepeatedScalarFieldContainer[int]
    epoch: int
    def __init__(self, tag: _Optional[_Union[RegisterTag, _Mapping]] = ..., value: _Optional[bytes] = ..., held_by: _Optional[_Iterable[int]] = ..., epoch: _Optional[int] = ...) -> None: ...

class WriteRegisterRequest(_message.Message):
    __slots__ = ("key", "value")
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    value: bytes
    def __init__(self, key: _Optional[bytes] = ..., value: _Optional[bytes] = ...) -> None: ...

class WriteRegisterResponse(_message.Message):
    __slots__ = ("tag", "held_by", "epoch")
    TAG_FIELD_NUMBER: _ClassVar[int]
    HELD_BY_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    tag: RegisterTag
    held_by: _containers.RepeatedScalarFieldContainer[int]
    epoch: int
    def __init__(self, tag: _Optional[_Union[RegisterTag, _Mapping]] = ..., held_by: _Optional[_Iterable[int]] = ..., epoch: _Optional[int] = ...) -> None: ...
