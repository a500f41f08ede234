"""The operations that a write can request on a key's *elements*: its fields, members or counter
(`values.elements.elements`).

An *outcome* is an operation's result. A *move* is a command such as RENAME or SMOVE. See also `values.crdt.writes`.
"""

from __future__ import annotations

from math import isnan
from struct import Struct
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.failure import Code
from quorate.base.limits import (
    CHANGES_MAX,
    CHANGES_PER_MS_MIN,
    CHANGES_PER_STEP_MAX,
    CONTENT_TYPE_BYTES_MAX,
    RECORD_BYTES_MAX,
)
from quorate.base.ranges import Amount, Count, Hash
from quorate.dynamo.versions.record_types import Context, VersionVector
from quorate.storage.element_types import ElementName, ElementValue
from quorate.values.elements import rescoring
from quorate.values.elements.elements import (
    COUNTER,
    EXPIRY,
    HASH,
    HYPERLOGLOG,
    LIST,
    SET,
    SORTED_SET,
    STREAM,
    decode_score,
)

ASSIGN: Final = 0
"""Replace the element's value. The outcome is `ADDED`, `CHANGED` or `UNCHANGED`."""
REMOVE: Final = 1
"""Remove the element. The outcome is 1 if it existed, else 0. An empty `value` denotes a pop, whose outcome in a sorted
set is the member's score instead of 1."""
ADD: Final = 2
"""Add a number to the element. The outcome is the sum, as text unless both numbers are integers. Scores may be
infinite, so a sorted set encodes both the increment and the outcome with `values.elements.elements.encode_score`."""
RAISE: Final = 3
"""Raise each register of a HyperLogLog to the matching byte in `value`, if that is higher. The outcome is 1 if any
register rose, else 0."""
CLEAR: Final = 4
"""Remove the key's whole value, of any type. `Change.name` is ignored. The outcome is 1 if the key existed."""
EXCHANGE: Final = 5
"""Replace the key's whole value with the string `value`, or delete the key if `value` is None. `Change.name` is empty,
or holds the string's content type (`string_with_type`). The outcome is the previous string, or None."""
WITHDRAW: Final = 6
"""Remove `value` from the source key of a move, such as RENAME, after it has been copied to the target key.
`Change.name` is the element, or `COUNTER` for a string. The outcome is 1 if anything was removed, else 0.

Later increments stay, and so does a value that differs from `value`. But this change also removes an equal value that
was written later, so callers prefer `REMOVE_SEEN`.
"""
REMOVE_SEEN: Final = 7
"""Remove only the versions that a client has read. `value` lists them (`values.crdt.seen`). The outcome is 1 if any was
removed, else 0."""
LOCK_SOURCE: Final = 8
"""Lock the key in order to move a value out of it (`node.available.leases.move_locks`). `value` is the move's token."""
LOCK_TARGET: Final = 9
"""Lock the key in order to move a value into it. `value` is the move's token."""
RELEASE: Final = 10
"""Release the move lock whose token is `value`. The outcome is 1 if the lock was still held, else 0."""
ADOPT: Final = 11
"""Set the key's value to a large collection that was already stored as a tree of pages (`values.pages.adoption`).
`Change.name` is the collection's type, or empty if it has no members. This change must come after a `CLEAR`, and only a
change of the TTL may follow it."""
PATCH: Final = 12
"""Overwrite a part of the string with `value`, or append it (see `patch`). The outcome is the new length."""
KEEP_EXPIRY: Final = 13
"""Keep the key's earlier TTL (`values.expiry.kept_expiry`). It is the last change of a request that writes a string."""
SWAP_EXPIRY: Final = 14
"""Set the key's expiry. The outcome is the previous expiry, or 0 if there was none."""
GET_AND_EXPIRE: Final = 15
"""Set the expiry of a string or counter. The outcome is its value."""
RESCORE: Final = 16
"""Assign a score computed from the current one (`values.elements.rescoring`). The outcome is `CHANGED` or
`UNCHANGED`."""
ASSIGN_EXPIRING: Final = 17
"""Like `ASSIGN`, for a hash field with a TTL (`values.expiry.fields`). `value` begins with 8 bytes for the expiry."""
DROP_EXPIRED: Final = 18
"""Remove the expired fields from a stored hash. The outcome is the number of dropped elements."""

UNCHANGED: Final = 0
CHANGED: Final = 1
ADDED: Final = 2

ALWAYS: Final = 0
"""No condition: always apply the change."""
IF_ABSENT: Final = 1
IF_PRESENT: Final = 2
IF_GREATER: Final = 4
"""Apply the change only if the new score is greater than the member's current one, or the member is absent."""
IF_LESS: Final = 8
"""Like `IF_GREATER`, for a new score that is less than the current one."""
IF_KEY_PRESENT: Final = 16
"""Apply the change only if the key exists."""
IF_UNCHANGED: Final = 32
"""Apply a put, or the changes after `only_if_unchanged`, only if the value has not changed since it was read."""
IF_SCORE_WITHIN: Final = 64
"""Apply a `REMOVE` only if the member's score lies between the two scores in `value`, inclusive."""


class Change(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One operation on one element. Its outcome is None if its `conditions` are not met. Each coordinator checks them
    against its own record, so two concurrent changes may both pass."""

    action: Annotated[int, Meta(ge=ASSIGN, le=DROP_EXPIRED)]
    name: ElementName
    value: ElementValue = None
    conditions: Annotated[int, Meta(ge=0, le=127)] = 0

    @property
    def removes(self) -> bool:
        """True if the change is an unconditional removal."""
        if self.action == EXCHANGE:
            return self.value is None
        return self.action == CLEAR or (self.action == REMOVE and not self.conditions)


class VersionRange(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Identifies removed data: one version of a member or string, or a range of one actor's increments of a counter."""

    name: ElementName
    source: Hash
    """The actor that wrote the version or, if a put wrote it, that put's id
    (`values.versions.attempts.name_of_put`)."""
    begin: Count
    end: Count
    """The range covers the dots of `source` whose counters are above `begin`, up to and including `end`."""
    before: Amount = 0
    after: Amount = 0
    """`before` and `after` are the shard's totals at `begin` and `end`. For a numeric string, they are 0 and its
    number."""
    shard: tuple[Count, Count] | None = None
    """For increments: the actor's counter when the shard began, and the HLC time of the last increment."""
    is_handed_out: bool = True
    """False if the version is removed but not returned to the client, because readers could not see it, or an earlier
    request has returned it."""


DELETE: Final = (Change(CLEAR, b""),)
"""The changes that delete a key."""
ONLY_IF_ABSENT: Final = Change(REMOVE, LIST, None, IF_ABSENT)
"""As a request's first change, makes the request fail with `WrongType` if the key exists.

It is encoded as a removal from a list. That changes nothing, because always-writable buckets have no lists.
"""
CONTINUED: Final = b""
"""The outcome of an `only_if_continued` guard that has passed. It is falsy, so that the guard does not count as a
removal."""
NOT_CONTINUED_ERROR: Final = (
    "this collection has expired, or clients have removed or replaced it, since its first part was written. The key "
    "may hold only some of its members; import the whole collection again to replace it"
)
NO_RESETS_ERROR: Final = Code.NO_OBSERVED_RESETS.value
"""The error for a `REMOVE_SEEN` of increments in a `conflicts=none` bucket, which cannot reset part of a counter."""
KEEP_EXPIRY_CHANGE: Final = Change(KEEP_EXPIRY, EXPIRY)
Changes = Annotated[tuple[Change, ...], Meta(max_length=CHANGES_MAX)]


_PATCH_ARGUMENTS_STRUCT: Final = Struct(">qq")


def adds_data(change: Change) -> bool:
    """True if the change can make the key larger. Removals, locks and changes of the TTL cannot."""
    if change.action == EXCHANGE:
        return change.value is not None
    return change.action in (ASSIGN, ADD, RAISE, ADOPT, PATCH, RESCORE, ASSIGN_EXPIRING) and change.name != EXPIRY


def patch(offset: int, value: bytes, bytes_max: int) -> tuple[Change, ...]:
    """The changes that write `value` into a string at `offset`, or append it if that is -1. The string is padded with
    zeros up to `offset`, and may grow to `bytes_max`."""
    return Change(PATCH, COUNTER + _PATCH_ARGUMENTS_STRUCT.pack(offset, bytes_max), value), KEEP_EXPIRY_CHANGE


def patch_arguments_in(change: Change) -> tuple[int, int]:
    """The `offset` and `bytes_max` that were passed to `patch`."""
    return _PATCH_ARGUMENTS_STRUCT.unpack(change.name[1:])


def new_string(value: bytes, content_type: str) -> tuple[Change, ...]:
    """Build the changes that create a string, unless the key exists. The new string's TTL does not affect concurrently
    created strings."""
    return ONLY_IF_ABSENT, string_with_type(value, content_type)


def string_with_type(value: bytes, content_type: str) -> Change:
    return Change(EXCHANGE, COUNTER + content_type.encode(), value)


def only_if_unchanged(name: bytes, read: VersionVector) -> Change:
    """Build a guard to put first in a request. It fails the request if the string or member `name` has changed or been
    removed since a read. `read` is the clock that the read returned."""
    return Change(REMOVE, name, msgspec.msgpack.encode(Context(read)), IF_UNCHANGED)


def only_if_continued(kind: bytes, time: int) -> Change:
    """Build a guard that fails its request if the collection created at the HLC `time` no longer exists. A large
    collection is imported in several requests, and each request after the first begins with this guard.

    The guard writes nothing, but makes the request acquire the key's lease, and so wait for any running move.
    """
    return Change(REMOVE, kind, time.to_bytes(8, "big"), IF_ABSENT)


def continued_time(change: Change) -> int:
    """The `time` that was passed to `only_if_continued`, or -1 for any other change."""
    if change.action != REMOVE or change.conditions != IF_ABSENT:
        return -1
    value = change.value
    return int.from_bytes(value, "big") if isinstance(value, bytes) and len(value) == 8 else -1


def content_type_in(change: Change) -> str:
    return change.name[1:].decode(errors="replace")[:CONTENT_TYPE_BYTES_MAX]


def keeps_expiry(changes: tuple[Change, ...]) -> bool:
    return len(changes) > 1 and changes[-1].action == KEEP_EXPIRY


def writes_stream(changes: tuple[Change, ...]) -> bool:
    """True if these changes write to a stream. Checking two is enough, because only a `CLEAR` can precede the stream's
    elements."""
    if len(changes) > 1 and changes[1].name.startswith(STREAM):
        return True
    return len(changes) > 0 and changes[0].name.startswith(STREAM)


def sets_field_ttls(changes: tuple[Change, ...]) -> bool:
    return changes[0].name.startswith(HASH) and ASSIGN_EXPIRING in [change.action for change in changes]


def is_long(changes: tuple[Change, ...]) -> bool:
    """True if there are so many changes that they are applied in steps (`values.collections.long_writes`)."""
    return len(changes) > CHANGES_PER_STEP_MAX


def long_write_ms(usual_ms: int, changes: int) -> int:
    """Return the timeout for a write with this many `changes`. `usual_ms` is the timeout of an ordinary request."""
    return usual_ms + (changes // CHANGES_PER_MS_MIN if changes > CHANGES_PER_STEP_MAX else 0)


def adopts_tree(changes: tuple[Change, ...]) -> bool:
    return len(changes) > 1 and changes[1].action == ADOPT


def are_well_formed(changes: tuple[Change, ...]) -> bool:
    """True if a correct node could have sent these changes. This check is needed because decoding a peer's message
    checks only their types."""
    if adopts_tree(changes):
        return changes[0] == DELETE[0] and all(one.name == EXPIRY and _is_well_formed(one) for one in changes[2:])
    if keeps_expiry(changes):
        return changes[-1] == KEEP_EXPIRY_CHANGE and _writes_string(changes[:-1])
    return all(map(_is_well_formed, changes))


def _writes_string(changes: tuple[Change, ...]) -> bool:
    last = changes[-1]
    if not isinstance(last.value, bytes) or last.conditions:
        return False
    if last.action == PATCH:
        is_named = len(last.name) == 1 + _PATCH_ARGUMENTS_STRUCT.size and last.name[:1] == COUNTER
        return (
            len(changes) == 1
            and is_named
            and patch_arguments_in(last)[0] >= -1
            and patch_arguments_in(last)[1] <= RECORD_BYTES_MAX
        )
    is_guarded = len(changes) == 2 and changes[0].action == REMOVE and changes[0].conditions == IF_UNCHANGED
    return last.action == EXCHANGE and (changes[:-1] in ((), DELETE) or is_guarded)


def _is_well_formed(change: Change) -> bool:
    kind, value = change.name[:1], change.value
    if change.conditions & IF_SCORE_WITHIN:
        return change.action == REMOVE and kind == SORTED_SET and isinstance(value, bytes) and len(value) == 16
    if change.action in (REMOVE, CLEAR, EXCHANGE, WITHDRAW):
        return value is None or isinstance(value, bytes)
    if change.action == RESCORE:
        return kind == SORTED_SET and change.conditions in (ALWAYS, IF_PRESENT) and rescoring.is_valid(value)
    if change.action >= ASSIGN_EXPIRING:
        return kind == HASH and (change.action == DROP_EXPIRED or (isinstance(value, bytes) and len(value) >= 8))
    if change.action >= ADOPT:
        return change.action in (SWAP_EXPIRY, GET_AND_EXPIRE) and change.name == EXPIRY and isinstance(value, int)
    if change.action == REMOVE_SEEN:
        return isinstance(value, bytes)
    if change.action in (LOCK_SOURCE, LOCK_TARGET, RELEASE):
        return isinstance(value, int)
    if change.action == RAISE:
        return kind == HYPERLOGLOG and isinstance(value, bytes)
    if kind == SORTED_SET:
        return isinstance(value, bytes) and len(value) == 8 and not isnan(decode_score(value))
    if change.action == ADD:
        return kind in (COUNTER, HASH) and isinstance(value, (int, float))
    if kind == EXPIRY:
        return isinstance(value, int)
    return value is None if kind == SET else kind in (HASH, HYPERLOGLOG, LIST, STREAM) and isinstance(value, bytes)
