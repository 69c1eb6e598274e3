"""Converts keys, values and ranges to the form of the protocol."""

from ._proto.kv_pb2 import PutRequest

Data = str | bytes

# Building this union in every call would take longer than the conversion.
_BINARY_TYPES = bytes | bytearray | memoryview


def to_bytes(data: Data, name: str = "key") -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, _BINARY_TYPES):
        return bytes(data)
    raise TypeError(f"{name} must be str or bytes, not {type(data).__name__}")


def put_request(key: Data, value: Data, lease_id: int) -> PutRequest:
    return PutRequest(key=to_bytes(key), value=to_bytes(value, "value"), lease=lease_id)


def key_range(key: Data, *, prefix: bool, end: Data | None = None) -> tuple[bytes, bytes]:
    start = to_bytes(key)
    if end is not None:
        if prefix or not end:
            raise ValueError(f"end is {end!r}: pass either prefix=True or a non-empty end")
        return start or b"\0", to_bytes(end, "end")
    if not prefix:
        return start, b""
    stem = start.rstrip(b"\xff")
    return start or b"\0", stem[:-1] + bytes([stem[-1] + 1]) if stem else b"\0"
