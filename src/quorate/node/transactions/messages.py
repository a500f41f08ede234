"""The messages of snapshots, and of surveys of transactions."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from quorate.base.ranges import (
    Body,
    BucketOrAll,
    Count,
    Numbers,
    Partitions,
    Small,
)
from quorate.net.messages import PeerMessage, PeerReply
from quorate.node.transactions.snapshots import SNAPSHOT_ROWS_MAX
from quorate.node.transactions.traces import Traces


class TracesReply(PeerMessage, frozen=True, tag=211):
    id: Count
    traces: Traces
    unfilled: bool
    """The sender may have lost writes, and has not been filled again."""


class TracesAsk(PeerMessage, frozen=True, tag=210):
    """Which buckets have had transactions?"""

    id: Count

    replies = (TracesReply,)


class SnapshotReply(PeerReply, frozen=True, tag=241):
    done: bool = False
    """By stage: no commit is in flight; the store is pinned; the pause has held."""
    ring_version: Count = 0
    abstains: Partitions = []
    """The pin has no votes on these partitions of the bucket."""
    abstains_elsewhere: Partitions = []
    """The same of other buckets."""


class SnapshotStep(PeerMessage, frozen=True, tag=240):
    """A stage of a snapshot (`node.transactions.snapshots`)."""

    id: Count
    snapshot: Count
    stage: Small
    bucket: BucketOrAll = b""
    """To drain and to pin: the stored bucket."""
    members: Numbers = []
    """To resume: those that have paused."""

    replies = (SnapshotReply,)


class SnapshotRows(PeerReply, frozen=True, tag=243):
    rows: Annotated[list[tuple[Body, Body]], Meta(max_length=SNAPSHOT_ROWS_MAX)] = []
    more: bool = False


class SnapshotRead(PeerMessage, frozen=True, tag=242):
    """Read stored records or pages from a pin."""

    id: Count
    snapshot: Count
    spans: Annotated[list[tuple[Body, Body]], Meta(max_length=SNAPSHOT_ROWS_MAX)]
    """(start, end), in ascending order."""

    replies = (SnapshotRows,)
