"""Messages for leases, and for *takes*: pops and GETDELs, which must return their data to exactly one client.

The *origin node* is the client's node. A *take record* lists the data that a command took (`values.crdt.takes`).
"""

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import (
    CHANGES_MAX,
    CHANGES_WAITING_MAX,
    TAKEN_RANGES_MAX,
)
from quorate.base.ranges import (
    Count,
    Hash,
    ReplicaNumbers,
    StorageKey,
)
from quorate.dynamo.requests import Outcomes
from quorate.net.messages import PeerMessage, PeerReply, PeerRequest
from quorate.storage.element_types import ElementName
from quorate.values.crdt.takes import Take, TakeRecord
from quorate.values.requests import OriginNode


class LeaseAsk(PeerRequest, frozen=True, tag=220):
    """Requests a lease on `key` for `remaining_ms` (`replica.lease_table`)."""

    key: StorageKey
    mode: Annotated[int, Meta(ge=0, le=3)]
    since_ms: Count
    """When the command began to wait (Unix ms). Among competing requests, the one that has waited longest goes
    first."""
    until: Annotated[int, Meta(ge=0, le=2**63 - 1)]
    """An upper bound on the HLC time of the write that the sender will make under this lease."""
    is_target: bool = False
    """True if the lease is for the target of a move (`replica.lease_table.Grant.is_target`)."""

    checks_key = True


class LeaseEnd(PeerMessage, frozen=True, tag=221):
    """Ends a lease. `number` is the id of the `LeaseAsk` that requested it. If `id` is 0, the receiver does not
    reply."""

    id: Count
    number: Count
    time: Annotated[int, Meta(ge=0, le=2**63 - 1)]
    """A hybrid logical clock (HLC) time that is later than the sender's write."""
    is_in_doubt: bool = False
    """True if a pop or GETDEL under this lease may have removed data that its client has not received."""


class LeaseReply(PeerReply, frozen=True, tag=222):
    """Answers a `LeaseAsk` or a `LeaseEnd`. In reply to a `LeaseAsk`, `OK` means that the lease is granted, and
    `NOT_READY` that it is granted but `digest` is unknown. In reply to a `LeaseEnd`, `OK` means that the lease was held
    throughout.
    """

    time: Annotated[int, Meta(ge=0, le=2**63 - 1)] = 0
    """An HLC time that is later than the writes of all earlier holders of the lease."""
    digest: Hash = 0
    needs_take_records: bool = False
    """True if an earlier pop or GETDEL may have an unknown outcome, so the lease holder must record what it removes."""


class TakePrepareReply(PeerMessage, frozen=True, tag=229):
    """An origin node's answer to a `TakePrepare`."""

    id: Count
    accepted: Annotated[list[OriginNode], Meta(max_length=CHANGES_WAITING_MAX)]
    """The requests that may go ahead. The others have already ended at their origin node, and must remove nothing."""


class TakePrepare(PeerMessage, frozen=True, tag=228):
    """Reports to an origin node what its requests are about to take, before the coordinator stores the removal."""

    id: Count
    takes: Annotated[list[tuple[OriginNode, Outcomes]], Meta(max_length=CHANGES_WAITING_MAX)]
    versions: Annotated[list[Take], Meta(max_length=CHANGES_WAITING_MAX)] = []
    """The versions that each entry of `takes` removes."""
    sides: Annotated[list[ReplicaNumbers], Meta(max_length=8)] = []
    """The replica sets that grant the sender its leases."""

    replies = (TakePrepareReply,)


TakeRecordList = Annotated[list[TakeRecord], Meta(max_length=TAKEN_RANGES_MAX)]


class TakeRecordsReply(PeerReply, frozen=True, tag=232):
    """A replica's take records. The status `NOT_READY` means that it may have lost some."""

    take_records: TakeRecordList = []


class TakeRecordsAsk(PeerMessage, frozen=True, tag=231):
    """Asks a replica for the take records about `names` that it received in the last `age_ms`."""

    id: Count
    key: StorageKey
    names: Annotated[list[ElementName], Meta(max_length=CHANGES_MAX)]
    age_ms: Count

    replies = (TakeRecordsReply,)
    checks_key = True


class TakeRecordsWrite(PeerMessage, frozen=True, tag=230):
    """Asks a replica to store these take records (`values.crdt.takes`)."""

    id: Count
    key: StorageKey
    take_records: TakeRecordList

    replies = (TakeRecordsReply,)
    checks_key = True
