"""The messages of leases, and of commands that take data."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from quorate.base.limits import (
    CHANGES_MAX,
    CHANGES_WAITING_MAX,
    COMPLETION_RANGES_MAX,
)
from quorate.base.ranges import (
    Count,
    Hash,
    ReplicaNumbers,
    StorageKey,
)
from quorate.dynamo.quorum.requests import Outcomes
from quorate.net.messages import PeerMessage, PeerReply, PeerRequest
from quorate.node.leases.takes import CompletionRecord, Take
from quorate.node.requests import OriginNode
from quorate.storage.element_types import ElementName


class LeaseAsk(PeerRequest, frozen=True, tag=220):
    """Grant a turn on this key for `remaining_ms` (`node.leases.lease_table`)."""

    key: StorageKey
    kind: Annotated[int, Meta(ge=0, le=3)]
    since_ms: Count
    """When the command began to wait, in Unix time."""
    until: Annotated[int, Meta(ge=0, le=2**63 - 1)]
    """The latest HLC time that the sender's write will have."""
    is_target: bool = False
    """As `node.leases.lease_table.Grant.is_target`."""

    checks_key = True


class LeaseEnd(PeerMessage, frozen=True, tag=221):
    """End the turn that the `LeaseAsk` with this `number` asked for. With the id 0, it is not answered."""

    id: Count
    number: Count
    time: Annotated[int, Meta(ge=0, le=2**63 - 1)]
    """An HLC time after the sender's write."""
    is_in_doubt: bool = False
    """A taker may not know whether it has got its data (`node.leases.takes`)."""


class LeaseReply(PeerReply, frozen=True, tag=222):
    """OK: the turn is granted, or has lasted. `NOT_READY`: it is granted, but there is no `digest`."""

    time: Annotated[int, Meta(ge=0, le=2**63 - 1)] = 0
    """An HLC time after the writes of all earlier holders."""
    digest: Hash = 0
    needs_receipts: bool = False
    """An earlier turn may have left a take in doubt (`node.leases.takes`)."""


class TakePrepareReply(PeerMessage, frozen=True, tag=229):
    id: Count
    noted: Annotated[list[OriginNode], Meta(max_length=CHANGES_WAITING_MAX)]
    """The other requests have ended, and must take nothing."""


class TakePrepare(PeerMessage, frozen=True, tag=228):
    """What the receiver's requests are about to take."""

    id: Count
    takes: Annotated[list[tuple[OriginNode, Outcomes]], Meta(max_length=CHANGES_WAITING_MAX)]
    versions: Annotated[list[Take], Meta(max_length=CHANGES_WAITING_MAX)] = []
    """One for each of `takes`."""
    sides: Annotated[list[ReplicaNumbers], Meta(max_length=8)] = []
    """The replicas that grant the sender its turns."""

    replies = (TakePrepareReply,)


Completions = Annotated[list[CompletionRecord], Meta(max_length=COMPLETION_RANGES_MAX)]


class CompletionsReply(PeerReply, frozen=True, tag=232):
    """`NOT_READY`: some receipts may be missing."""

    completions: Completions = []


class CompletionsAsk(PeerMessage, frozen=True, tag=231):
    """Ask for the receipts about these names that have arrived in the last `age_ms`."""

    id: Count
    key: StorageKey
    names: Annotated[list[ElementName], Meta(max_length=CHANGES_MAX)]
    age_ms: Count

    replies = (CompletionsReply,)
    checks_key = True


class CompletionsWrite(PeerMessage, frozen=True, tag=230):
    """Keep these receipts (`node.leases.takes`)."""

    id: Count
    key: StorageKey
    completions: Completions

    replies = (CompletionsReply,)
    checks_key = True
