"""Snapshots of a `conflicts=none` bucket, in which every transaction is whole or absent. `quorate export` reads them.

Transactions pause while each member takes a *pin*, a point-in-time view of its store
(`node.consistent.transactions.snapshot_service`). A reader uses each key's latest copy among the pins of a majority of
its replicas, and resolves unfinished transactions from the same pins.
"""

from typing import Final, NamedTuple, Protocol

from quorate.base.failure import Failure
from quorate.base.limits import MIB
from quorate.dynamo.requests import GetResult
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_set import PageSet

SNAPSHOTS_MAX: Final = 32
"""Maximum open snapshots on one member. Each keeps the storage engine from freeing memory tables and files."""
SNAPSHOTS_PER_BUCKET_MAX: Final = 16
"""Maximum open snapshots of one bucket, so that one bucket's exports cannot use up `SNAPSHOTS_MAX`."""
SNAPSHOT_LEASE_MS: Final = 60_000
"""A snapshot ends if it is not read for this long."""
SNAPSHOT_PAUSE_MS_MAX: Final = 4_000
SNAPSHOT_REST_FACTOR: Final = 4
"""After a snapshot has paused transactions, a member refuses another pause for this multiple of that pause's
duration."""
SNAPSHOT_ROWS_MAX: Final = 512
SNAPSHOT_BYTES_MAX: Final = MIB
"""A reply to `SnapshotRead` ends once it has this many bytes, or `SNAPSHOT_ROWS_MAX` rows."""

# The stages of taking and keeping a snapshot (`node.consistent.transactions.messages.SnapshotStep`).
DRAIN: Final = 1
"""In this stage, members start no new commits, and wait for the running ones to finish."""
FREEZE: Final = 2
"""In this stage, members refuse all steps of transactions. It is needed only if a commit was still running when `DRAIN`
timed out."""
PIN: Final = 3
"""In this stage, each member takes a point-in-time view of its store."""
RESUME: Final = 4
"""In this stage, members end the pause, and report whether any transaction may have run during it."""
RENEW: Final = 5
"""In this stage, members extend the snapshot's lease."""
CLOSE: Final = 6
"""In this stage, members release the snapshot."""

Place = tuple[int, bytes]
"""A position in a snapshot: the partition, and the key at which to continue."""


class Entry(NamedTuple):
    """One key of a snapshot, with its value. `pages` holds the parts of a large collection that were fetched so far."""

    partition: int
    key: bytes
    found: GetResult
    pages: PageSet


class Snapshot(Protocol):
    """Reads one open snapshot. It is unusable after any failure."""

    async def entries(self, start: Place) -> tuple[list[Entry], Place | None] | Failure:
        """Return the next live keys, perhaps none, and the position to continue at. The position is None at the end."""

    async def entry(self, key: bytes) -> Entry | Failure:
        """Read one key from the snapshot."""

    async def fetch_pages(self, missing: PagesMissing) -> Failure | None:
        """Fetch at least one of the missing pages (parts of a large collection) into `missing.pages`."""


class Snapshots(Protocol):
    """Opens and finds snapshots. An id is valid only on the node that opened the snapshot."""

    async def open(self, bucket: bytes) -> int | Failure:
        """Open a snapshot and return its id, or 0 if the bucket is always writable and so has no snapshots."""

    def find(self, bucket: bytes, number: int) -> Snapshot | None:
        """Return an open snapshot and renew its lease, or None if it has ended."""

    def close(self, bucket: bytes, number: int) -> None: ...

    async def may_have_traces(self, bucket: bytes) -> bool:
        """False if no transaction has ever written a key of this bucket together with another key."""
