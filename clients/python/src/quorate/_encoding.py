"""Converts keys, values and ranges to the form of the protocol."""

Data = str | bytes


def to_bytes(data: Data, name: str = "key") -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"{name} must be str or bytes, not {type(data).__name__}")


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
