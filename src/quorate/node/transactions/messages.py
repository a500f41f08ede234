"""Messages for snapshots, and for asking members which buckets have had transactions."""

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
    """True if the sender may have lost writes, and has not finished bootstrapping since."""


class TracesAsk(PeerMessage, frozen=True, tag=210):
    """Ask a member which buckets have had multi-key transactions."""

    id: Count

    replies = (TracesReply,)


class SnapshotReply(PeerReply, frozen=True, tag=241):
    done: bool = False
    """True if the stage succeeded: no commit is in flight, the store is pinned, or the pause was never broken."""
    ring_version: Count = 0
    abstains: Partitions = []
    """The partitions of the snapshot's bucket on which the member abstains, so that its copies do not count."""
    abstains_elsewhere: Partitions = []
    """The partitions on which the member may abstain in other buckets, where an intent's primary can be."""


class SnapshotStep(PeerMessage, frozen=True, tag=240):
    """Ask a member to run one stage of a snapshot (`snapshots`)."""

    id: Count
    snapshot: Count
    stage: Small
    bucket: BucketOrAll = b""
    """For `DRAIN` and `PIN`: the bucket's name with its epoch."""
    members: Numbers = []
    """For `RESUME`: the members that have paused."""

    replies = (SnapshotReply,)


class SnapshotRows(PeerReply, frozen=True, tag=243):
    rows: Annotated[list[tuple[Body, Body]], Meta(max_length=SNAPSHOT_ROWS_MAX)] = []
    more: bool = False


class SnapshotRead(PeerMessage, frozen=True, tag=242):
    """Ask a member for stored records or pages from its pinned store."""

    id: Count
    snapshot: Count
    spans: Annotated[list[tuple[Body, Body]], Meta(max_length=SNAPSHOT_ROWS_MAX)]
    """The ranges of storage keys to read, as (start, end), in ascending order."""

    replies = (SnapshotRows,)
