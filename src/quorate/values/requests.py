"""The put request: the Dynamo paper's fields, plus fields for TTLs, retries, collections and transactions.

Buckets with `conflicts=none` order their writes by consensus. A *pop* removes and returns an element, as LPOP does.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.errors import PeerError
from quorate.base.limits import CONTEXT_TOKEN_BYTES_MAX
from quorate.base.ranges import Body, Count, Number
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.requests import PlainPutRequest
from quorate.dynamo.versions.record import VersionVector
from quorate.net.checks import Checks
from quorate.net.codec import weigh_elements
from quorate.net.messages import LIGHT_BYTES, PeerRequest
from quorate.values.elements.changes import ALWAYS, IF_UNCHANGED, Changes, adds_data, are_well_formed
from quorate.values.key_transactions import KeyTransactionStep
from quorate.values.put_runs import RunPlace
from quorate.values.step_types import CommitAll, CommitLarge, RunBatch, Step

AGE_MAX_MS: Final = 1 << 40
AGE_UNKNOWN: Final = -1
FIRST_ATTEMPT: Final = -2
"""The `age_ms` of a first attempt that sets `repeated`. A client sets that flag from the start if it may resend the
write much later, as an import does when it resumes. So `repeated` alone does not show that a request is a retry."""


class Delivery(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Identifies a write that `member` forwards in a `conflicts=none` bucket, so that it runs once even if resent."""

    member: Number
    incarnation: Count
    number: Count
    floor: Count
    """The lowest `number` among the writes of this key for which `member` still awaits a reply."""
    ring_version: Count
    """The ring version at the first attempt."""
    attempt: Count = 0
    """How many earlier attempts may have taken effect."""


class OriginNode(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The id of a pop or GETDEL: the client's node, its incarnation (new at each restart), and a sequence number."""

    member: Number
    incarnation: Count
    number: Count


class PutRequest(PlainPutRequest, frozen=True):
    """A write of any kind. One struct has the fields of all kinds, because it is sent to peers as one flat array."""

    repeated: bool = False
    """True for a retry: an earlier attempt with the same `operation` id may already have been stored."""
    changes: Changes = ()
    """Changes to a counter or collection (`values.elements.changes`). A put with changes has no `value` and no
    `operation`."""
    condition: Annotated[int, Meta(ge=ALWAYS, le=IF_UNCHANGED)] = ALWAYS
    """`IF_ABSENT`, `IF_PRESENT`, or `IF_UNCHANGED` since `context` was read. It needs a `conflicts=none` bucket."""
    expiry_ms: Count = 0
    """When the value expires, in Unix milliseconds. If it is not 0, it overrides `ttl_ms`."""
    age_ms: Annotated[int, Meta(ge=FIRST_ATTEMPT, le=2 * AGE_MAX_MS)] = AGE_UNKNOWN
    """For a retry, the time between the first attempt and this one."""
    delivery: Delivery | None = None
    """Set by the node that forwards a write in a `conflicts=none` bucket."""
    step: Step | None = None
    """Set if the put is a step of a transaction (`values.transactions.protocol`)."""
    keeps_expiry: bool = False
    """True to keep the key's TTL, as SET KEEPTTL does. Concurrent changes of that TTL apply to the new value too."""
    origin_node: OriginNode | None = None
    """For a pop or GETDEL, the node that the client is connected to. The coordinator sends that node the data before
    storing the removal, so that a crash cannot lose the data."""
    is_requeue: bool = False
    """True if the put restores popped items that never reached their client. The client's node coordinates such a put
    itself, so that a failure of another node cannot lose the items."""
    lock_token: Count = 0
    """Set if the writer has locked the key for a move, such as RENAME. The put is refused if the lock has expired."""
    forward_id: Count = 0
    """The operation id that the client's node has chosen for a SET or DEL (`node.available.retries.forwarded`)."""
    publication: Body = b""
    """What the group's leader publishes if this put is done (`data.workspaces.publications`)."""
    batch: KeyTransactionStep | None = None
    """Set if the put is a request of a MULTI or script on one always-writable key."""
    shared_time: Count = 0
    """The timestamp of all puts of one MSET, DEL or MULTI (`values.versions.shared_times`)."""
    read_clock: VersionVector | None = None
    """What the node of a delete with a `shared_time` has read. A coordinator that lacks any of it catches up first."""
    inherits_expiry: bool = False
    """True if the value gets the TTL of the values that its `context` covers. If the coordinator does not hold them,
    the request's own TTL applies."""
    spares_collection: bool = False
    """True if the put is refused while the key holds a collection (`values.plain.flattening`)."""
    place: RunPlace | None = None
    """Set if the put must take effect after others that are still running. It is forwarded only at `LEVEL_0_18`."""


def may_grow(request: PutRequest) -> bool:
    """True if an ordinary put can add data. A requeue only returns what a pop has removed."""
    if request.delete or request.is_requeue:
        return False
    return not request.changes or any(map(adds_data, request.changes))


class ForwardPut(PeerRequest, frozen=True, tag=255):
    """A put that is forwarded to its coordinator, with the full `PutRequest`."""

    request: PutRequest

    replies = (ForwardReply,)

    def weigh(self) -> int:
        request = self.request
        step = request.step
        size_bytes = len(request.value) + len(request.publication)
        if type(step) is RunBatch:
            size_bytes += len(step.batch)
        elif type(step) is CommitAll or type(step) is CommitLarge:
            size_bytes += len(step.puts)
        return LIGHT_BYTES + CONTEXT_TOKEN_BYTES_MAX + size_bytes + weigh_elements(request.changes)

    def check(self, checks: Checks) -> None:
        if self.request.changes and not are_well_formed(self.request.changes):
            raise PeerError("a peer forwarded an invalid update of a collection")
