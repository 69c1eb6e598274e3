"""Session tokens. Tokens of two clusters, such as a primary and its replica, cannot be ordered."""

import re
from typing import NamedTuple

_TOKEN = re.compile(r"([0-9a-f]{1,16})\.([0-9]{1,19})\.([0-9]{1,19})")


class Token(NamedTuple):
    cluster: int
    incarnation: int
    position: int
    text: str


# The newest token of each cluster. Each is kept until a response is known to include it.
Tokens = tuple[Token, ...]


def parse_token(text: str) -> Token:
    match = _TOKEN.fullmatch(text)
    if not match:
        raise ValueError(f"invalid session token {text!r}: pass another client's session_token")
    return Token(int(match[1], 16), int(match[2]), int(match[3]), text)


def merged(tokens: Tokens, new: Token, *, is_first: bool = False) -> Tokens:
    """Add a token. `is_first` selects its place if it is of another cluster."""
    if all(kept.cluster != new.cluster for kept in tokens):
        return (new, *tokens) if is_first else (*tokens, new)
    return tuple(max(kept, new) if kept.cluster == new.cluster else kept for kept in tokens)


def recorded(tokens: Tokens, text: str, included: Tokens) -> Tokens:
    """Add the token of a response that includes everything in `included`. Ignore a response without a token."""
    if not text:
        return tokens
    new = parse_token(text)
    if len(tokens) == 1 and tokens[0].cluster == new.cluster:  # The usual case, which every call reaches.
        return (max(tokens[0], new),)
    return merged(tuple(kept for kept in tokens if kept.cluster == new.cluster or kept not in included), new)
