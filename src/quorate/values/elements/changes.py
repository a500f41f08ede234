"""The operations that a write can request on a key's elements (`values.elements.elements`).

An *outcome* is an operation's result. See also `values.crdt.writes`. A *move* is a RENAME or SMOVE of
always-writable keys, which only nodes of 0.17.0 still send.
"""

from collections.abc import Callable
from math import isnan
from types import NoneType
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.hyperloglog import is_valid_if_sparse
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
"""Remove the element. The outcome is 1 if it existed, else 0."""
ADD: Final = 2
"""Add a number to the element. The outcome is the sum, as text unless both numbers are integers. Scores may be
infinite, so a sorted set encodes both the increment and the outcome with `values.elements.elements.encode_score`."""
RAISE: Final = 3
"""Raise each register of a HyperLogLog to the matching byte in `value`, if that is higher. The outcome is 1 if any
register rose, else 0. Since level 16, `value` may have the sparse encoding (`base.hyperloglog`)."""
CLEAR: Final = 4
"""Remove the key's whole value, of any type. `Change.name` is ignored. The outcome is 1 if the key existed."""
EXCHANGE: Final = 5
"""Replace the key's whole value with the string `value`, or delete the key if `value` is None. `Change.name` is empty.
The outcome is the previous string, or None."""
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
"""Overwrite a part of the string or append to it. `value` is an encoded `Patch`. The outcome is the new length."""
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
POP: Final = 19
"""Remove a member and hand it to exactly one client. The outcome is its score, or 1 in a set, or 0 if it was absent."""

# A *guard* is the first change of its request. It writes nothing, and fails the whole request unless it holds. It also
# makes the request take the key's lease, and so wait for any running move. Its outcome is falsy.
REQUIRE_ABSENT: Final = 20
"""Fail with `WrongType` if the key exists."""
REQUIRE_TYPE: Final = 21
"""Fail with `WrongType` if the key holds another type than `Change.name`."""
REQUIRE_UNCHANGED: Final = 22
"""Fail with `WrongType` if the string or member has changed since it was read (`only_if_unchanged`). An empty
`Change.name` stands for the whole key (`clear_if_unchanged`)."""
REQUIRE_CONTINUED: Final = 23
"""Fail unless the collection that was created at the HLC time `value` still exists (`only_if_continued`)."""

SAVE_STRING: Final = 24
"""Write a string whose guard has just checked what it replaces. `value` is an encoded `TypedString`. Unlike `EXCHANGE`,
it does not affect concurrent strings, nor expired ones whose TTL another node may have extended. The outcome is the
previous string, or None."""

GUARDS: Final = (REQUIRE_ABSENT, REQUIRE_TYPE, REQUIRE_UNCHANGED, REQUIRE_CONTINUED)
LOCK_ACTIONS: Final = (LOCK_SOURCE, LOCK_TARGET, RELEASE)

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
"""Apply a put only if the value has not changed since it was read."""
IF_SCORE_WITHIN: Final = 64
"""Apply a `REMOVE` only if the member's score lies between the two scores in `value`, inclusive."""


class Change(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One operation on one element. Its outcome is None if its `conditions` are not met. Each coordinator checks them
    against its own record, so two concurrent changes may both pass."""

    action: Annotated[int, Meta(ge=ASSIGN, le=SAVE_STRING)]
    name: ElementName
    value: ElementValue = None
    conditions: Annotated[int, Meta(ge=0, le=127)] = 0

    @property
    def removes(self) -> bool:
        """True if the change is an unconditional removal."""
        if self.action == EXCHANGE:
            return self.value is None
        return self.action in (CLEAR, POP) or (self.action == REMOVE and not self.conditions)


class Patch(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The arguments of a `PATCH`."""

    offset: Annotated[int, Meta(ge=-1)]
    """Where to write `part`, or -1 to append it. The string is padded with zeros up to here."""
    part: bytes
    bytes_max: Annotated[int, Meta(le=RECORD_BYTES_MAX)]
    """The length to which the string may grow."""


class TypedString(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The arguments of a `SAVE_STRING`."""

    value: bytes
    content_type: Annotated[str, Meta(max_length=CONTENT_TYPE_BYTES_MAX)]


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
ONLY_IF_ABSENT: Final = Change(REQUIRE_ABSENT, b"")
CONTINUED: Final = b""
"""The outcome of an `only_if_continued` guard that has passed."""
UNKNOWN_CREATION_TIME: Final = 1
"""The creation time in a transaction's copy of a key. It is not 0, because such a record has no open form."""
NOT_CONTINUED_ERROR: Final = (
    "this collection has expired, or clients have removed or replaced it, since its first part was written. The key "
    "may hold only some of its members; import the whole collection again to replace it"
)
NO_RESETS_ERROR: Final = "the bucket or the feature level has changed since the key was read"
"""The error for a `REMOVE_SEEN` of increments in a `conflicts=none` bucket, which cannot reset part of a counter."""
KEEP_EXPIRY_CHANGE: Final = Change(KEEP_EXPIRY, EXPIRY)
Changes = Annotated[tuple[Change, ...], Meta(max_length=CHANGES_MAX)]


_VALUE_TYPE_BY_ACTION: Final = {REQUIRE_UNCHANGED: bytes, REQUIRE_CONTINUED: int}
_decode_patch: Final = msgspec.msgpack.Decoder(Patch).decode
_decode_string: Final = msgspec.msgpack.Decoder(TypedString).decode


def adds_data(change: Change) -> bool:
    """True if the change can make the key larger. Removals, locks and changes of the TTL cannot."""
    if change.action in (EXCHANGE, SAVE_STRING):
        return change.value is not None
    return change.action in (ASSIGN, ADD, RAISE, ADOPT, PATCH, RESCORE, ASSIGN_EXPIRING) and change.name != EXPIRY


def patch(offset: int, part: bytes, bytes_max: int) -> tuple[Change, ...]:
    """The changes of SETRANGE or APPEND. `Patch` describes the arguments."""
    return Change(PATCH, COUNTER, msgspec.msgpack.encode(Patch(offset, part, bytes_max))), KEEP_EXPIRY_CHANGE


def patch_in(change: Change) -> Patch:
    assert isinstance(change.value, bytes)
    return _decode_patch(change.value)


def new_string(value: bytes, content_type: str) -> tuple[Change, ...]:
    """Build the changes that create a string, unless the key exists. The new string's TTL does not affect concurrently
    created strings."""
    return ONLY_IF_ABSENT, string_with_type(value, content_type)


def string_with_type(value: bytes, content_type: str) -> Change:
    string = TypedString(value, content_type[:CONTENT_TYPE_BYTES_MAX])
    return Change(SAVE_STRING, COUNTER, msgspec.msgpack.encode(string))


def string_in(change: Change) -> TypedString:
    assert isinstance(change.value, bytes)
    return _decode_string(change.value)


def only_if_unchanged(name: bytes, read: VersionVector) -> Change:
    """Build a guard to put first in a request. It fails the request if the string or member `name` has changed or been
    removed since a read. `read` is the clock that the read returned."""
    return Change(REQUIRE_UNCHANGED, name, msgspec.msgpack.encode(Context(read)))


def clear_if_unchanged(read: VersionVector) -> tuple[Change, ...]:
    """Build the changes that clear a key of any type, unless it has a write or delete that the clock `read` does not
    cover. The caller may append the new value."""
    return only_if_unchanged(b"", read), DELETE[0]


def guards_whole_key(change: Change) -> bool:
    return change.action == REQUIRE_UNCHANGED and not change.name


def only_if_continued(kind: bytes, time: int) -> Change:
    """Build a guard that fails its request if the collection created at the HLC `time` no longer exists. A large
    collection is imported in several requests, and each request after the first begins with this guard."""
    return Change(REQUIRE_CONTINUED, kind, time)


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
        return len(changes) == 1 and _has_valid_arguments(last, _decode_patch)
    if last.action == SAVE_STRING:
        return len(changes) == 2 and changes[0].action == REQUIRE_UNCHANGED and all(map(_is_well_formed, changes))
    return last.action == EXCHANGE and changes[:-1] in ((), DELETE)


def _has_valid_arguments(change: Change, decode: Callable[[bytes], object]) -> bool:
    """True if `change` addresses the key's string, and `decode` accepts its value."""
    if change.name != COUNTER or change.conditions or not isinstance(change.value, bytes):
        return False
    try:
        decode(change.value)
    except msgspec.DecodeError, UnicodeDecodeError:
        return False
    return True


def _is_well_formed(change: Change) -> bool:
    kind = change.name[:1]
    value = change.value
    if change.conditions & IF_SCORE_WITHIN:
        return change.action == REMOVE and kind == SORTED_SET and isinstance(value, bytes) and len(value) == 16
    if change.action in (REMOVE, CLEAR, EXCHANGE, WITHDRAW):
        return value is None or isinstance(value, bytes)
    if change.action == SAVE_STRING:
        return _has_valid_arguments(change, _decode_string)
    if change.action >= POP:
        return not change.conditions and type(value) is _VALUE_TYPE_BY_ACTION.get(change.action, NoneType)
    if change.action == RESCORE:
        return kind == SORTED_SET and change.conditions in (ALWAYS, IF_PRESENT) and rescoring.is_valid(value)
    if change.action >= ASSIGN_EXPIRING:
        return kind == HASH and (change.action == DROP_EXPIRED or (isinstance(value, bytes) and len(value) >= 8))
    if change.action >= ADOPT:
        return change.action in (SWAP_EXPIRY, GET_AND_EXPIRE) and change.name == EXPIRY and isinstance(value, int)
    if change.action == REMOVE_SEEN:
        return isinstance(value, bytes)
    if change.action in LOCK_ACTIONS:
        return isinstance(value, int)
    return _value_fits_type(change, kind)


def _value_fits_type(change: Change, kind: bytes) -> bool:
    """True if an `ASSIGN`, `ADD` or `RAISE` has a value that elements of this `kind` can hold."""
    value = change.value
    if change.action == RAISE:
        return kind == HYPERLOGLOG and isinstance(value, bytes) and is_valid_if_sparse(value)
    if kind == SORTED_SET:
        return isinstance(value, bytes) and len(value) == 8 and not isnan(decode_score(value))
    if change.action == ADD:
        return kind in (COUNTER, HASH) and isinstance(value, (int, float))
    if kind == EXPIRY:
        return isinstance(value, int)
    return value is None if kind == SET else kind in (HASH, HYPERLOGLOG, LIST, STREAM) and isinstance(value, bytes)
