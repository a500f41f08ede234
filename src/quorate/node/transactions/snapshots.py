"""Snapshots of a `conflicts=none` bucket, in which every transaction is whole or absent. `quorate export` reads them.

Transactions pause while each member *pins* its store (`node.transactions.snapshot_service`). A reader takes each key's
latest copy in a majority of the pins, and resolves an intent by its primary there. See docs/internals/transactions.md.
"""

from __future__ import annotations

from typing import Final, NamedTuple, Protocol

from quorate.base.failure import Failure
from quorate.base.limits import MIB
from quorate.dynamo.quorum.requests import GetResult
from quorate.node.pages.missing import PagesMissing
from quorate.node.pages.page_set import PageSet

SNAPSHOTS_MAX: Final = 32
"""Of one member. Each keeps the memory tables and files of its moment."""
SNAPSHOTS_PER_BUCKET_MAX: Final = 16
"""The readers of one bucket leave room for those of others."""
SNAPSHOT_LEASE_MS: Final = 60_000
"""A snapshot ends if it is not read for this long."""
SNAPSHOT_PAUSE_MS_MAX: Final = 4_000
SNAPSHOT_REST_FACTOR: Final = 4
"""Any reader can cause a pause. So a member lets this many times its length pass before it begins the next."""
SNAPSHOT_ROWS_MAX: Final = 512
SNAPSHOT_BYTES_MAX: Final = MIB
"""A member's reply ends with the row that reaches either limit."""

# The stages of a `node.transactions.messages.SnapshotStep`.
DRAIN: Final = 1
"""Begin no commit, and wait for those in flight."""
FREEZE: Final = 2
"""Refuse the steps of transactions. Only needed if some commit has outlasted the drain."""
PIN: Final = 3
RESUME: Final = 4
"""End the pause, and report whether it has held."""
RENEW: Final = 5
CLOSE: Final = 6

Place = tuple[int, bytes]
"""(partition, the key at which to go on)"""


class Entry(NamedTuple):
    """What a key held."""

    partition: int
    key: bytes
    found: GetResult
    pages: PageSet


class Snapshot(Protocol):
    """After a failure it is of no further use."""

    async def entries(self, start: Place) -> tuple[list[Entry], Place | None] | Failure:
        """The next live keys, perhaps none, and where to go on. None: these were the last."""
        ...

    async def entry(self, key: bytes) -> Entry | Failure: ...

    async def fetch_pages(self, missing: PagesMissing) -> Failure | None:
        """Add at least one of the missing pages to their set."""
        ...


class Snapshots(Protocol):
    """Only the node that has opened a snapshot knows its id."""

    async def open(self, bucket: bytes) -> int | Failure:
        """The id of a new snapshot. 0: the bucket's kind has none."""
        ...

    def find(self, bucket: bytes, number: int) -> Snapshot | None:
        """Also renews its lease."""
        ...

    def close(self, bucket: bytes, number: int) -> None: ...

    async def may_have_traces(self, bucket: bytes) -> bool:
        """False if no transaction has ever written a key of this bucket together with another key."""
        ...
