"""Lets a forwarded write carry the answer to its coordinator's read, which saves a round trip.

A replica that forwards a write adds the digest of its own record. Both nodes look at their records after the write has
begun. So if they agree, that is the result of a read with r=2: the coordinator has every write that was acknowledged
earlier. Otherwise the coordinator reads as usual.
"""

from msgspec.structs import replace

from quorate.base.feature_level import LEVEL_0_18
from quorate.dynamo.quorum.jobs import AnyPut
from quorate.dynamo.quorum.synced_reads import awaits_sync
from quorate.dynamo.ring.view import Placement
from quorate.net.messages import NO_PREVIOUS
from quorate.node.available.leases.quorum_lease import Grantor, are_majorities
from quorate.node.common.writes.key_queues import WaitingChanges
from quorate.values.requests import ChangeElements


def with_sender_digest(grantor: Grantor, put: AnyPut, request: ChangeElements) -> ChangeElements:
    """Return `request` in the form in which this node forwards it."""
    is_useful = put.placement.coordinates and grantor.node.view.metadata.level >= LEVEL_0_18
    digest = _readable_digest(grantor, put.key) if is_useful else None
    return request if digest == request.sender_digest else replace(request, sender_digest=digest)


def digest_agreed_with_senders(
    grantor: Grantor, placement: Placement, key: bytes, requests: list[WaitingChanges]
) -> int | None:
    """Return the digest of the local record, if this node and the sender of each request are a majority that has it."""
    digest = requests[0].request.sender_digest
    if digest is None or placement.sides or not placement.coordinates:
        return None
    own = grantor.node.ports.number
    for one in requests:
        is_majority = are_majorities([placement.read_replicas], (own, one.limit.sender))
        if one.request.sender_digest != digest or not is_majority:
            return None
    return digest if _readable_digest(grantor, key) == digest else None


def _readable_digest(grantor: Grantor, key: bytes) -> int | None:
    """The digest of the local record, or None if this node could not answer a read of it immediately."""
    node = grantor.node
    if awaits_sync(node.parts, key) or node.read_only_mode.reason:
        return None
    digest = grantor.digest_of(key)
    return None if digest == NO_PREVIOUS else digest
