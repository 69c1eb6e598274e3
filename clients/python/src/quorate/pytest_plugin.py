"""Fixtures that pytest finds when this package is installed."""

from collections.abc import Iterator

import pytest

from ._blocking import Client
from .testing import Member


@pytest.fixture
def quorate_member() -> Iterator[Member]:
    """An empty one-member cluster. The program is $QUORATE_NODE, or `quorate-node` on the PATH."""
    with Member() as member:
        yield member


@pytest.fixture
def quorate_client(quorate_member: Member) -> Iterator[Client]:
    """A blocking client of `quorate_member`."""
    with quorate_member.client() as client:
        yield client
