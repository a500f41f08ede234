"""What a node remembers of its latest requests with an operation id (`handlers.retries`)."""

from __future__ import annotations

from collections import OrderedDict
from enum import Enum, auto
from typing import Final, NamedTuple

RECENT_WRITES_MAX: Final = 10_000


class Outcome(Enum):
    NOT_DONE = auto()
    UNKNOWN = auto()


class Done(NamedTuple):
    """The response to repeat."""

    status: int
    headers: tuple[tuple[str, str], ...]
    body: bytes | None


class RecentWrites:
    def __init__(self) -> None:
        self._outcomes: OrderedDict[bytes, Outcome | Done] = OrderedDict()

    def find(self, digest: bytes) -> Outcome | Done | None:
        return self._outcomes.get(digest)

    def record(self, digest: bytes, outcome: Outcome | Done) -> None:
        self._outcomes[digest] = outcome
        if len(self._outcomes) > RECENT_WRITES_MAX:
            self._outcomes.popitem(last=False)
