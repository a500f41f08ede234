"""The messages by which nodes compare their disks and distances, and announce their verdicts."""

from enum import IntEnum
from typing import Final

from quorate.base.ranges import Count
from quorate.net.messages import PeerMessage

NEVER_MS: Final = 3_600_000
"""The time that a node reports for a sync or a round trip that it cannot complete."""


class HostState(IntEnum):
    """What the cluster does about a node's health."""

    HEALTHY = 0
    """No worse than most other hosts, which may all be slow or far apart."""
    DEMOTED = 1
    """The node hands over its leads, and coordinates only if no other replica can."""
    WITHDRAWN = 2
    """The node exchanges no data with its peers."""


class StateNotice(PeerMessage, frozen=True, tag=65):
    """Announces the sender's state. Any state but `HEALTHY` expires unless it is repeated."""

    state: HostState


class SyncProbeReply(PeerMessage, frozen=True, tag=67):
    id: Count
    sync_ms: Count
    """How long the sender's syncs take."""


class SyncProbe(PeerMessage, frozen=True, tag=66):
    """Asks how long the receiver's syncs take."""

    id: Count
    syncs: bool
    """True if the receiver must first sync, because an idle node cannot know that its disk is slow."""

    replies = (SyncProbeReply,)


class DistanceReply(PeerMessage, frozen=True, tag=69):
    id: Count
    round_trip_ms: Count


class DistanceProbe(PeerMessage, frozen=True, tag=68):
    """Asks the receiver to time a round trip to a majority of its region's hosts. Sent from `LEVEL_0_18`."""

    id: Count

    replies = (DistanceReply,)
