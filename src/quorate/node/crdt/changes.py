"""Changes of elements: what a typed write asks for (`node.crdt.writes` does it)."""

from __future__ import annotations

from math import isnan
from struct import Struct
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.limits import (
    CHANGES_MAX,
    CHANGES_PER_MS_MIN,
    CHANGES_PER_TURN_MAX,
    CONTENT_TYPE_BYTES_MAX,
    RECORD_BYTES_MAX,
)
from quorate.base.ranges import Amount, Body
from quorate.dynamo.versions.record_types import Context, ElementName, ElementValue, VersionVector
from quorate.node.crdt import rescoring
from quorate.node.crdt.elements import COUNTER, EXPIRY, HASH, HYPERLOGLOG, LIST, SET, SORTED_SET, STREAM, score_in

ASSIGN: Final = 0
"""Replace what the element holds. Answered by `ADDED`, `CHANGED` or `UNCHANGED`."""
REMOVE: Final = 1
"""Answered by 1 if there was anything, else 0. An empty `value` marks a pop, which a sorted set
answers by the member's score instead of 1."""
ADD: Final = 2
"""Add a number to what the element holds. Answered by the sum: text, if a fraction is added to text. What is added to a
score, and the new score, may be infinite, so both are as `node.crdt.elements.score_of` has them."""
RAISE: Final = 3
"""Raise each byte to this one if it is lower. Answered by 1 if any was, else 0."""
CLEAR: Final = 4
"""Remove everything that is there, of whatever type. The name is not used. Answered by 1 if there was anything."""
EXCHANGE: Final = 5
"""Replace everything by the string `value`, or by nothing if that is None. The name is empty, except in
`string_with_type`. Answered by the string that was there, or None."""
WITHDRAW: Final = 6
"""Remove `value`, which a client has read in the element, or in a string if the name is `node.crdt.elements.COUNTER`,
and has put elsewhere. What was added to a number since then stays. A value that was replaced since then stays as it is.
Answered by 1 if anything was removed, else 0. It cannot tell an equal value that was written later, so `REMOVE_SEEN` is
used where it can be."""
REMOVE_SEEN: Final = 7
"""Remove the versions and increments that `value` names (`node.crdt.seen`). Otherwise as `WITHDRAW`."""
CLAIM_SOURCE: Final = 8
"""Wait for the turn to move a value out of the key (`node.leases.move_locks`). `value`: a number that names the
move."""
CLAIM_TARGET: Final = 9
"""The same, to move a value into the key."""
RELEASE: Final = 10
"""End the claim. Answered by 1 if it had lasted, else 0."""
ADOPT: Final = 11
"""After a `CLEAR`: give the key a tree that was built beforehand (`node.pages.adoption`). The name is its type, or
empty if there is none. Only a lifetime may follow."""
PATCH: Final = 12
"""Write `value` into the string, or after it (`patch`). Answered by the new length."""
KEEP_EXPIRY: Final = 13
"""The last change of a request that writes a string: the key keeps the lifetime that it had before the request
(`node.expiry.kept_expiry`)."""
SWAP_EXPIRY: Final = 14
"""As an `ASSIGN` of `node.crdt.elements.EXPIRY`, but answered by the expiry that the key had (0: none)."""
GET_AND_EXPIRE: Final = 15
"""The same for a string or counter only, and answered by its value."""
RESCORE: Final = 16
"""Assign a score that is worked out from the present one (`node.crdt.rescoring`). Answered by `CHANGED` or
`UNCHANGED`."""

UNCHANGED: Final = 0
CHANGED: Final = 1
ADDED: Final = 2

ALWAYS: Final = 0
IF_ABSENT: Final = 1
IF_PRESENT: Final = 2
IF_GREATER: Final = 4
"""In a sorted set, than the score that is there; if there is none, the change is made."""
IF_LESS: Final = 8
IF_KEY_PRESENT: Final = 16
"""If the key holds anything."""
IF_UNCHANGED: Final = 32
"""Of a whole put (`dynamo.quorum.requests.PutRequest`), or of `only_if_unchanged`."""
IF_SCORE_WITHIN: Final = 64
"""Of a `REMOVE` in a sorted set: if the score is between the two in `value`, or equal to one."""


class Change(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Of one element. The answer is None if the conditions are not met, as far as the coordinator knows: two that
    change a element at the same time may both be told that they were."""

    action: Annotated[int, Meta(ge=ASSIGN, le=RESCORE)]
    name: ElementName
    value: ElementValue = None
    conditions: Annotated[int, Meta(ge=0, le=127)] = 0

    @property
    def removes(self) -> bool:
        """Does it nothing but remove, whatever is there?"""
        if self.action == EXCHANGE:
            return self.value is None
        return self.action == CLEAR or (self.action == REMOVE and not self.conditions)


DELETE: Final = (Change(CLEAR, b""),)
"""Everything that a key holds."""
ONLY_IF_ABSENT: Final = Change(REMOVE, LIST, None, IF_ABSENT)
"""As the first change of a request in an always-writable bucket: take the key's turn, and refuse the request with
`WrongType` if the key exists. It changes nothing, and no key there is a list. Coordinators of all releases do this."""
CONTINUED: Final = b""
"""The answer to `only_if_continued` from a coordinator that has checked it. It is false, because nothing is removed."""
NOT_CONTINUED: Final = (
    "this collection has expired, or clients have removed or replaced it, since its first part was written. The key "
    "may hold only some of its members; import the whole collection again to replace it"
)
NO_MARKS: Final = "the bucket or the feature level has changed since the key was read"
"""The refusal of a `REMOVE_SEEN` where marks cannot be stored. The sender knows it by this text, in all releases."""
KEEP: Final = Change(KEEP_EXPIRY, EXPIRY)
Changes = Annotated[tuple[Change, ...], Meta(max_length=CHANGES_MAX)]
Outcome = Amount | Body | None
"""Of one change."""
Outcomes = Annotated[tuple[Outcome, ...], Meta(max_length=CHANGES_MAX)]


_PLACE: Final = Struct(">qq")


def adds_data(change: Change) -> bool:
    """False for removals, claims and changes of the lifetime."""
    if change.action == EXCHANGE:
        return change.value is not None
    return change.action in (ASSIGN, ADD, RAISE, ADOPT, PATCH, RESCORE) and change.name != EXPIRY


def patch(offset: int, value: bytes, bytes_max: int) -> tuple[Change, ...]:
    """Write into a string, which is padded with zeros up to `offset` (-1: its end), and may grow to `bytes_max`."""
    return Change(PATCH, COUNTER + _PLACE.pack(offset, bytes_max), value), KEEP


def place_in(change: Change) -> tuple[int, int]:
    """The `offset` and `bytes_max` of a `patch`."""
    return _PLACE.unpack(change.name[1:])


def new_string(value: bytes, content_type: str) -> tuple[Change, ...]:
    """Create a string unless the key exists. Its lifetime does not apply to concurrent strings."""
    return ONLY_IF_ABSENT, string_with_type(value, content_type)


def string_with_type(value: bytes, content_type: str) -> Change:
    return Change(EXCHANGE, COUNTER + content_type.encode(), value)


def only_if_unchanged(name: bytes, read: VersionVector) -> Change:
    """As `ONLY_IF_ABSENT`, but it refuses if the string or member is gone, or has versions beyond `read`."""
    return Change(REMOVE, name, msgspec.msgpack.encode(Context(read)), IF_UNCHANGED)


def only_if_continued(kind: bytes, time: int) -> Change:
    """As the first change of a request: refuse it unless the collection that the key held at this HLC time still lives.

    It changes nothing, but takes the key's turn and waits for a move. Coordinators up to release 0.6 do only that.
    """
    return Change(REMOVE, kind, time.to_bytes(8, "big"), IF_ABSENT)


def continued_time(change: Change) -> int:
    """The `time` of an `only_if_continued`; -1: it is another change."""
    if change.action != REMOVE or change.conditions != IF_ABSENT:
        return -1
    value = change.value
    return int.from_bytes(value, "big") if isinstance(value, bytes) and len(value) == 8 else -1


def content_type_in(change: Change) -> str:
    """Of an `EXCHANGE`."""
    return change.name[1:].decode(errors="replace")[:CONTENT_TYPE_BYTES_MAX]


def keeps_expiry(changes: tuple[Change, ...]) -> bool:
    return len(changes) > 1 and changes[-1].action == KEEP_EXPIRY


def writes_stream(changes: tuple[Change, ...]) -> bool:
    """True if these changes are for a stream. Only a `CLEAR` can come before its elements."""
    if len(changes) > 1 and changes[1].name.startswith(STREAM):
        return True
    return len(changes) > 0 and changes[0].name.startswith(STREAM)


def is_long(changes: tuple[Change, ...]) -> bool:
    """True if a write of these is worked out in steps (`node.pages.long_writes`)."""
    return len(changes) > CHANGES_PER_TURN_MAX


def long_write_ms(usual_ms: int, changes: int) -> int:
    """The time limit of a write with this many changes, if other requests have `usual_ms`."""
    return usual_ms + (changes // CHANGES_PER_MS_MIN if changes > CHANGES_PER_TURN_MAX else 0)


def adopts(changes: tuple[Change, ...]) -> bool:
    return len(changes) > 1 and changes[1].action == ADOPT


def are_possible(changes: tuple[Change, ...]) -> bool:
    """Could a node ask for these? What a peer forwards may be anything that has the right types."""
    if adopts(changes):
        return changes[0] == DELETE[0] and all(one.name == EXPIRY and _is_possible(one) for one in changes[2:])
    if keeps_expiry(changes):
        return changes[-1] == KEEP and _writes_string(changes[:-1])
    return all(map(_is_possible, changes))


def _writes_string(changes: tuple[Change, ...]) -> bool:
    last = changes[-1]
    if not isinstance(last.value, bytes) or last.conditions:
        return False
    if last.action == PATCH:
        is_named = len(last.name) == 1 + _PLACE.size and last.name[:1] == COUNTER
        return len(changes) == 1 and is_named and place_in(last)[0] >= -1 and place_in(last)[1] <= RECORD_BYTES_MAX
    is_guarded = len(changes) == 2 and changes[0].action == REMOVE and changes[0].conditions == IF_UNCHANGED
    return last.action == EXCHANGE and (changes[:-1] in ((), DELETE) or is_guarded)


def _is_possible(change: Change) -> bool:
    kind, value = change.name[:1], change.value
    if change.conditions & IF_SCORE_WITHIN:
        return change.action == REMOVE and kind == SORTED_SET and isinstance(value, bytes) and len(value) == 16
    if change.action in (REMOVE, CLEAR, EXCHANGE, WITHDRAW):
        return value is None or isinstance(value, bytes)
    if change.action == RESCORE:
        return kind == SORTED_SET and change.conditions in (ALWAYS, IF_PRESENT) and rescoring.is_valid(value)
    if change.action >= ADOPT:
        return change.action in (SWAP_EXPIRY, GET_AND_EXPIRE) and change.name == EXPIRY and isinstance(value, int)
    if change.action == REMOVE_SEEN:
        return isinstance(value, bytes)
    if change.action in (CLAIM_SOURCE, CLAIM_TARGET, RELEASE):
        return isinstance(value, int)
    if change.action == RAISE:
        return kind == HYPERLOGLOG and isinstance(value, bytes)
    if kind == SORTED_SET:
        return isinstance(value, bytes) and len(value) == 8 and not isnan(score_in(value))
    if change.action == ADD:
        return kind in (COUNTER, HASH) and isinstance(value, (int, float))
    if kind == EXPIRY:
        return isinstance(value, int)
    return value is None if kind == SET else kind in (HASH, HYPERLOGLOG, LIST, STREAM) and isinstance(value, bytes)
