"""Adding, deleting and trimming the entries of a stream."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.base.errors import CallerError
from quorate.base.steps import Divided
from quorate.data import events
from quorate.data.types.streams.stored import ID_MAX, ID_PART_MAX, STEP_ENTRIES_MAX, Head, Id, Stream, each

_TRIM_BLOCK_ENTRIES: Final = 100
"""An approximate trim removes entries in multiples of this number, as Redis does by default. So most appends remove
nothing."""
_ID_TOO_SMALL_ERROR: Final = "The ID specified in XADD is equal or smaller than the target stream top item"


class NewId(NamedTuple):
    """The id that a client asks for. The stream chooses the parts that are None."""

    ms: int | None = None
    sequence: int | None = None


class TrimOptions(NamedTuple):
    """The options of a trim: keep the last `length` entries, or else those from the id `first` on."""

    length: int | None
    first: Id
    approximate: bool
    limit: int
    """How many entries an approximate trim may remove, or 0 for any number."""


def add(stream: Stream, wanted: NewId, fields: list[bytes]) -> Id:
    head = stream.head()
    if head.last == ID_MAX:
        raise CallerError("The stream has exhausted the last possible ID, unable to add more items")
    if wanted.ms is None:
        entry_id = max(stream.now_ms << 64, head.last + 1)
    elif wanted.sequence is not None:
        entry_id = wanted.ms << 64 | wanted.sequence
    else:
        entry_id = min(max(wanted.ms << 64, head.last + 1), wanted.ms << 64 | ID_PART_MAX)
    if entry_id <= head.last:
        raise CallerError(_ID_TOO_SMALL_ERROR)
    stream.set_entry(entry_id, fields)
    stream.set_head(Head(entry_id, head.deleted_max, head.added + 1))
    return entry_id


def delete(stream: Stream, ids: Sequence[Id]) -> Divided[int]:
    found: list[Id] = []

    def remove(entry_id: Id) -> None:
        if stream.fields(entry_id) is not None:
            stream.set_entry(entry_id, None)
            found.append(entry_id)

    yield from each(ids, remove)
    if found:
        head = stream.head()
        stream.set_head(head._replace(deleted_max=max(head.deleted_max, *found)))
    return len(found)


def trim(stream: Stream, how: TrimOptions, added: Id | None = None) -> tuple[int, bool]:
    """Do one step of a trim. Returns how many entries it has removed, and whether more must go.

    `added` is the entry that the same command has added, which the stream's counts do not include yet.
    """
    if how.length is not None and stream.length_bound() < how.length:
        return 0, False
    new = [] if added is None else [added]
    length = stream.length() + len(new)
    if how.length is not None:
        excess = max(0, length - how.length)
    else:
        excess = stream.length(how.first - 1) + sum([entry_id < how.first for entry_id in new])
    if how.approximate:
        excess = min(excess, how.limit or excess, STEP_ENTRIES_MAX)
        excess -= 0 if excess == length else excess % _TRIM_BLOCK_ENTRIES
    count = min(excess, STEP_ENTRIES_MAX)
    for entry_id in [*stream.first_ids(count), *new][:count]:
        stream.set_entry(entry_id, None)
    if count:
        stream.effects.append(events.TRIMMED)
    return count, count < excess


def set_last_id(stream: Stream, last: Id, added: int | None, deleted_max: Id) -> None:
    """Run XSETID. A `deleted_max` of 0 keeps the current one."""
    if not stream.exists:
        raise CallerError("no such key")
    head, length = stream.head(), stream.length()
    if last < head.deleted_max:
        raise CallerError("The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if stream.length(last) < length:
        raise CallerError("The ID specified in XSETID is smaller than the target stream top item")
    if added is not None and added < length:
        raise CallerError("The entries_added specified in XSETID is smaller than the target stream length")
    stream.set_head(Head(last, deleted_max or head.deleted_max, head.added if added is None else added))
