"""Messages for snapshots, and for asking members which buckets have had transactions."""

from typing import Annotated

from msgspec import Meta

from quorate.base.ranges import Body, BucketOrAll, Count, Numbers, Partitions, Small
from quorate.interface.snapshots import SNAPSHOT_ROWS_MAX
from quorate.net.messages import PeerMessage, PeerReply
from quorate.values.transactions.traces import Traces


class TracesReply(PeerMessage, frozen=True, tag=211):
    """Lists the buckets in which the sender has stored writes of multi-key transactions."""

    id: Count
    traces: Traces
    unfilled: bool
    """True if the sender may have lost writes, and has not finished bootstrapping since."""


class TracesAsk(PeerMessage, frozen=True, tag=210):
    """Ask a member which buckets have had multi-key transactions."""

    id: Count

    replies = (TracesReply,)


class SnapshotReply(PeerReply, frozen=True, tag=241):
    """The result of one stage of a snapshot on one member."""

    done: bool = False
    """True if the stage succeeded. After `DRAIN`, no commit is running. After `PIN`, the member has a point-in-time
    view of its store. After `RESUME`, it is known that no transaction ran during the pause."""
    ring_version: Count = 0
    abstains: Partitions = []
    """The partitions in which the member may have lost writes of the snapshot's bucket. Readers ignore its copies
    there."""
    abstains_elsewhere: Partitions = []
    """Like `abstains`, but for all other buckets, which may hold the commit record of one of this bucket's
    transactions."""


class SnapshotStep(PeerMessage, frozen=True, tag=240):
    """Ask a member to run one stage of a snapshot (`interface.snapshots`)."""

    id: Count
    snapshot: Count
    stage: Small
    bucket: BucketOrAll = b""
    """For `DRAIN` and `PIN`: the bucket's name as it is stored (`metadata.bucket_epochs`)."""
    members: Numbers = []
    """For `RESUME`: the members that have paused their transactions."""

    replies = (SnapshotReply,)


class SnapshotRows(PeerReply, frozen=True, tag=243):
    """The rows that a `SnapshotRead` has requested."""

    rows: Annotated[list[tuple[Body, Body]], Meta(max_length=SNAPSHOT_ROWS_MAX)] = []
    more: bool = False
    """True if the reply was cut short, so that more rows may follow."""


class SnapshotRead(PeerMessage, frozen=True, tag=242):
    """Ask a member for records or pages from the point-in-time view of its store that it keeps for a snapshot."""

    id: Count
    snapshot: Count
    spans: Annotated[list[tuple[Body, Body]], Meta(max_length=SNAPSHOT_ROWS_MAX)]
    """The ranges of storage keys to read, as (start, end), in ascending order."""

    replies = (SnapshotRows,)
