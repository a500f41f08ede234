"""The encoded form of a write: one flat array with the fields of all kinds (`values.requests`).

Peers send it to each other, and intents store it. Fields are identified by their position, so add new ones only at the
end. The array does not name its kind: `values.write_encoding` alone infers that, from the fields that are set.
"""

from typing import Annotated, final

import msgspec
from msgspec import Meta

from quorate.base.errors import PeerError
from quorate.base.limits import CONTEXT_TOKEN_BYTES_MAX
from quorate.base.ranges import Body, Count, Hash
from quorate.dynamo.quorum.messages import ForwardReply
from quorate.dynamo.requests import PlainPutRequest
from quorate.dynamo.versions.record import VersionVector
from quorate.net.checks import Checks
from quorate.net.codec import weigh_elements
from quorate.net.messages import LIGHT_BYTES, PeerRequest
from quorate.values.elements.changes import ALWAYS, IF_UNCHANGED, Changes, are_well_formed
from quorate.values.key_transactions import KEY_HOLD_MS_MAX, CommitNeed, KeyState
from quorate.values.put_runs import RunPlace
from quorate.values.requests import AGE_MAX_MS, AGE_UNKNOWN, FIRST_ATTEMPT, Delivery, OriginNode
from quorate.values.step_types import CommitAll, CommitLarge, Step


@final
class RunBatch(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=15):
    """The body of a `RunPrograms`. It shares its position and its tags with the steps in `values.step_types`."""

    programs: Body


class FlatHold(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The fields of a `CommitHeld`, or without `read`, of a `FetchAndHold`."""

    token: Count
    hold_ms: Annotated[int, Meta(ge=0, le=KEY_HOLD_MS_MAX)]
    read: KeyState | None = None
    need: CommitNeed = CommitNeed.QUORUM
    needs_replica: bool = True
    """Quorate 0.17 ignores this field and does not send it, so the default is the safe value."""


@final
class FlatWrite(PlainPutRequest, frozen=True):
    repeated: bool = False
    changes: Changes = ()
    condition: Annotated[int, Meta(ge=ALWAYS, le=IF_UNCHANGED)] = ALWAYS
    expiry_ms: Count = 0
    age_ms: Annotated[int, Meta(ge=FIRST_ATTEMPT, le=2 * AGE_MAX_MS)] = AGE_UNKNOWN
    delivery: Delivery | None = None
    step: Step | RunBatch | None = None
    keeps_expiry: bool = False
    origin_node: OriginNode | None = None
    is_requeue: bool = False
    lock_token: Count = 0
    forward_id: Count = 0
    publication: Body = b""
    hold: FlatHold | None = None
    shared_time: Count = 0
    read_clock: VersionVector | None = None
    inherits_expiry: bool = False
    spares_collection: bool = False
    place: RunPlace | None = None
    sender_digest: Hash | None = None


class ForwardPut(PeerRequest, frozen=True, tag=255):
    """A write of any kind that is forwarded to its coordinator."""

    request: FlatWrite

    replies = (ForwardReply,)

    def weigh(self) -> int:
        request = self.request
        step = request.step
        size_bytes = len(request.value) + len(request.publication)
        if type(step) is RunBatch:
            size_bytes += len(step.programs)
        elif type(step) is CommitAll or type(step) is CommitLarge:
            size_bytes += len(step.puts)
        return LIGHT_BYTES + CONTEXT_TOKEN_BYTES_MAX + size_bytes + weigh_elements(request.changes)

    def check(self, checks: Checks) -> None:
        if self.request.changes and not are_well_formed(self.request.changes):
            raise PeerError("a peer forwarded an invalid update of a collection")
