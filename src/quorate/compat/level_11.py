"""Translates messages to and from feature level 11, at which nodes of Quorate 0.12 may be in the cluster.

All other code builds and handles only the current forms. While the cluster is at level 11, the transport passes each
outgoing message through `WRITERS`, and `net.dispatch` passes each arriving one through `READERS`. At level 12 neither
table is consulted, unless an old message arrives from a peer that has not yet learnt of the new level.

To change a message, give it a new tag, define its old form here under the old tag, and add it to both tables. A message
that only gains a field can keep its tag. Its reader must then accept its own output, because a message that has waited
is delivered again.
"""

from __future__ import annotations

import struct
from typing import Annotated, Final

import msgspec
from msgspec import Meta
from msgspec.structs import astuple, replace

from quorate.base.errors import PeerError
from quorate.base.failure import Code, Failure
from quorate.base.limits import CONTEXT_TOKEN_BYTES_MAX
from quorate.base.ports import Translations
from quorate.base.ranges import COUNT_MAX, Body, Hash, WaitMs
from quorate.dynamo.quorum.messages import ForwardPlainPut, ForwardReply
from quorate.metadata.messages import StandingReply
from quorate.net.codec import weigh_elements
from quorate.net.messages import LIGHT_BYTES, PeerRequest
from quorate.replica.registers.messages import Accept
from quorate.values import step_types as steps
from quorate.values.elements import changes
from quorate.values.elements.changes import IF_ABSENT, IF_UNCHANGED, REMOVE, Change
from quorate.values.elements.elements import COUNTER, LIST
from quorate.values.intent_types import Intent, KeyName
from quorate.values.requests import ForwardPut, PutRequest

# --- Forwarded puts ---
# Puts are also encoded in a stored `Intent.write`, and in the programs of a batch. Those have no step, guard, pop or
# patch, so they have the same bytes at both levels.


class OldStep(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """0.12 has this one struct for all steps of a transaction."""

    action: Annotated[int, Meta(ge=1, le=15)]
    transaction: Hash = 0
    ticket: Hash = 0
    intent: Intent | None = None
    keys: tuple[KeyName, ...] = ()
    finished: steps.Finished = ()
    lease_ms: WaitMs = 0
    puts: Body = b""
    log_position: Hash = 0
    may_wait: bool = False


class OldPut(PutRequest, frozen=True):
    step: OldStep | None = None  # type: ignore[assignment]


class OldForwardPut(PeerRequest, frozen=True, tag=6):
    request: OldPut

    replaces = ForwardPlainPut

    def weigh(self) -> int:
        request = self.request
        size_bytes = len(request.value) + (0 if request.step is None else len(request.step.puts))
        return LIGHT_BYTES + CONTEXT_TOKEN_BYTES_MAX + size_bytes + weigh_elements(request.changes)


_STEP_BY_ACTION: Final[dict[int, type[steps.Step]]] = {
    1: steps.Prepare,
    2: steps.Guard,
    3: steps.Commit,
    4: steps.Check,
    5: steps.Abort,
    6: steps.Conclude,
    7: steps.Apply,
    8: steps.Discard,
    9: steps.Forget,
    10: steps.Reserve,
    11: steps.Release,
    12: steps.LockedWrite,
    13: steps.CommitAll,
    15: steps.RunBatch,
}
_ACTION_BY_STEP: Final = {kind: action for action, kind in _STEP_BY_ACTION.items()}
_OVERLOADED_ACTIONS: Final = (REMOVE, changes.PATCH, changes.EXCHANGE)
_OFFSET_AND_LIMIT: Final = struct.Struct(">qq")
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_puts: Final = msgspec.msgpack.Decoder(list[PutRequest]).decode
_decode_old_puts: Final = msgspec.msgpack.Decoder(list[OldPut]).decode


def _write_forward(message: ForwardPut) -> OldForwardPut:
    return OldForwardPut(message.id, message.remaining_ms, message.ring_version, _write_put(message.request))


def _read_forward(message: OldForwardPut) -> ForwardPut:
    try:
        return ForwardPut(message.id, message.remaining_ms, message.ring_version, _read_put(message.request))
    except (ValueError, RecursionError, struct.error) as error:
        raise PeerError(f"a peer forwarded an invalid put: {error}") from error


def _write_put(put: PutRequest) -> OldPut:
    step = put.step
    return replace(
        OldPut(*astuple(put)),
        changes=tuple([_write_change(one) if one.action >= changes.PATCH else one for one in put.changes]),
        w=int(step.may_speculate) if type(step) is steps.Reserve else put.w,
        step=None if step is None else _write_step(step),
    )


def _read_put(old: OldPut) -> PutRequest:
    step = None if old.step is None else _read_step(old.step, old.w)
    return replace(
        PutRequest(*astuple(old)),
        changes=tuple([_read_change(one) if one.action in _OVERLOADED_ACTIONS else one for one in old.changes]),
        w=0 if type(step) is steps.Reserve else old.w,
        step=step,
    )


def _write_change(change: Change) -> Change:
    """0.12 writes pops and guards as removals, and packs a patch's arguments or a content type into the name."""
    match change.action:
        case changes.POP:
            return Change(REMOVE, change.name, b"")
        case changes.REQUIRE_ABSENT:
            return Change(REMOVE, LIST, None, IF_ABSENT)  # Always-writable buckets have no lists, so any value fails.
        case changes.REQUIRE_TYPE:
            return Change(REMOVE, change.name, None, IF_ABSENT)
        case changes.REQUIRE_UNCHANGED:
            return Change(REMOVE, change.name, change.value, IF_UNCHANGED)
        case changes.REQUIRE_CONTINUED:
            assert isinstance(change.value, int)
            return Change(REMOVE, change.name, change.value.to_bytes(8, "big", signed=True), IF_ABSENT)
        case changes.PATCH:
            patch = changes.patch_in(change)
            return Change(changes.PATCH, COUNTER + _OFFSET_AND_LIMIT.pack(patch.offset, patch.bytes_max), patch.part)
        case changes.SAVE_STRING:
            string = changes.string_in(change)
            return Change(changes.EXCHANGE, COUNTER + string.content_type.encode(), string.value)
    return change


def _read_change(old: Change) -> Change:
    match (old.action, old.conditions, old.value):
        case (changes.REMOVE, changes.ALWAYS, b""):
            return Change(changes.POP, old.name)
        case (changes.REMOVE, changes.IF_ABSENT, None):
            return changes.ONLY_IF_ABSENT if old.name == LIST else Change(changes.REQUIRE_TYPE, old.name)
        case (changes.REMOVE, changes.IF_UNCHANGED, _):
            return Change(changes.REQUIRE_UNCHANGED, old.name, old.value)
        case (changes.REMOVE, changes.IF_ABSENT, bytes(time)) if len(time) == 8:
            return changes.only_if_continued(old.name, int.from_bytes(time, "big", signed=True))
        case (changes.PATCH, changes.ALWAYS, bytes(part)):
            offset, bytes_max = _OFFSET_AND_LIMIT.unpack(old.name[1:])
            return changes.patch(offset, part, bytes_max)[0]
        case (changes.EXCHANGE, changes.ALWAYS, bytes(value)) if old.name:
            return changes.string_with_type(value, old.name[1:].decode(errors="replace"))
    return old


def _write_step(step: steps.Step) -> OldStep:
    if isinstance(step, steps.Validate):
        return OldStep(_ACTION_BY_STEP[steps.Guard])
    action = _ACTION_BY_STEP[type(step)]
    match step:
        case steps.RunBatch():
            return OldStep(action, puts=step.batch, may_wait=step.may_wait)
        case steps.CommitAll():
            puts = _encode([_write_put(put) for put in _decode_puts(step.puts)])
            return OldStep(action, ticket=step.ticket, puts=puts, log_position=step.log_position)
        case steps.Prepare() | steps.Guard():
            return OldStep(action, step.intent.transaction, step.ticket, step.intent)
        case steps.Apply():
            return OldStep(action, step.transaction, lease_ms=int(step.syncs_later))
        case steps.Reserve():
            return OldStep(action, transaction=step.member, ticket=step.ticket, lease_ms=step.lease_ms)
    return OldStep(action, **msgspec.structs.asdict(step))  # The other steps' fields have the same names in both forms.


def _read_step(old: OldStep, w: int) -> steps.Step:
    kind = _STEP_BY_ACTION.get(old.action)
    if kind is None or (kind is steps.Prepare and old.intent is None):
        raise PeerError("a peer forwarded an invalid step of a transaction")
    match kind:
        case steps.RunBatch:
            return steps.RunBatch(old.puts, old.may_wait)
        case steps.CommitAll:
            puts = _encode([_read_put(put) for put in _decode_old_puts(old.puts)])
            return steps.CommitAll(puts, old.ticket, old.log_position)
        case steps.Guard if old.intent is None:
            return steps.Validate()
        case steps.Apply:
            return steps.Apply(old.transaction, syncs_later=old.lease_ms > 0)
        case steps.Reserve:
            return steps.Reserve(old.transaction, old.ticket, old.lease_ms, may_speculate=w == 1)
    return kind(*[getattr(old, name) for name in kind.__struct_fields__])


# --- Failures: 0.12 ignores the field `code`, and recognises these sentences instead. ---

_CODE_BY_SENTENCE: Final = {
    "the bucket has just been deleted or replaced": Code.BUCKET_REPLACED,
    "the key has changed while the command ran; repeat the command": Code.KEY_CHANGED,
    "not done: a long script or transaction holds the key; repeat the command": Code.KEY_HELD,
    "other clients keep changing the data; nothing was taken": Code.KEEPS_CHANGING,
    "another command has taken the key's turn, and nothing was written; repeat the command": Code.LOCK_EXPIRED,
    "the bucket or the feature level has changed since the key was read": Code.NO_OBSERVED_RESETS,
    "the key to begin after is in another segment": Code.OTHER_SEGMENT,
    "nothing was done yet: this write needs a pass over the whole collection; repeat it": Code.PREPARING,
    "another client has taken the data first; nothing was taken": Code.TAKEN_BY_ANOTHER,
}
_UNTRACEABLE_PHRASES: Final = (
    "the node that forwarded this write has retried or abandoned it",
    "the write was done, but its reply was lost and was too large to store",
    "an earlier attempt may have been done, and the key has changed too much since to tell; read the key",
    "the bucket has just been deleted or replaced",
)
_CATCHING_UP_PAUSE_MS: Final = 50


def implied_code(failure: Failure) -> Code | None:
    """Return the cause that 0.12 reads from the other fields of `failure`."""
    if failure.message in _CODE_BY_SENTENCE:
        return _CODE_BY_SENTENCE[failure.message]
    if failure.kind == "unavailable" and failure.retry_after_ms == _CATCHING_UP_PAUSE_MS:
        return Code.CATCHING_UP
    if failure.message.startswith("conditions need a conflicts=none bucket"):
        return Code.NEEDS_CONSENSUS
    return Code.UNTRACEABLE if any(phrase in failure.message for phrase in _UNTRACEABLE_PHRASES) else None


def _read_forward_reply(reply: ForwardReply) -> ForwardReply:
    result = reply.result
    if isinstance(result, Failure) and result.code is None:
        return ForwardReply(reply.id, replace(result, code=implied_code(result)))
    return reply


def _read_early_replies(accept: Accept) -> Accept:
    if not accept.early_replies:
        return accept
    return replace(accept, early_replies=tuple(map(_read_forward_reply, accept.early_replies)))


# --- Plans: 0.12 ignores the field `vetoes`. Its veto is a report about a plan that cannot exist. ---

_VETO: Final = (COUNT_MAX, 0)


def _write_standing(standing: StandingReply) -> StandingReply:
    # `vetoes` stays set, for a peer that has already moved to level 12.
    return replace(standing, bootstrapped=_VETO) if standing.vetoes else standing


def _read_standing(standing: StandingReply) -> StandingReply:
    return replace(standing, bootstrapped=(0, 0), vetoes=True) if standing.bootstrapped == _VETO else standing


WRITERS: Final[Translations] = {
    StandingReply: _write_standing,
    ForwardPut: _write_forward,
}
"""For each current type of message, the function that returns what 0.12 understands."""
READERS: Final[Translations] = {
    Accept: _read_early_replies,
    ForwardReply: _read_forward_reply,
    StandingReply: _read_standing,
    OldForwardPut: _read_forward,
}
"""For each type of message that 0.12 sends, the function that returns the current form. It may raise `PeerError`."""
