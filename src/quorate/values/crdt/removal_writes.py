"""Writes that remove an element, or only those of its versions that a client has read."""

from quorate.base.failure import Code, CodedError
from quorate.base.numbers import amount_of, number_of, total
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.record_types import Context
from quorate.dynamo.versions.version_vectors import covers
from quorate.storage.element_types import Element, ElementValue, ObservedReset
from quorate.values.crdt import seen
from quorate.values.crdt.counter_writes import add_to_counter
from quorate.values.crdt.edit_buffer import EditBuffer
from quorate.values.crdt.sums import is_shard, observed_resets_for, shard_of
from quorate.values.elements import elements as read
from quorate.values.elements.changes import (
    NO_RESETS_ERROR,
    POP,
    Change,
)
from quorate.values.elements.merge import element_sort_key
from quorate.values.expiry.key_epochs import holds_values
from quorate.values.versions.attempts import name_of_put
from quorate.values.versions.conflicts import without_hidden


def remove(buffer: EditBuffer, change: Change, elements: list[Element]) -> Outcome:
    score = buffer.visible_value(elements) if change.action == POP else None
    if change.action == POP and buffer.has_expired_versions(change.name):
        buffer.remove_live_value(change.name)
    else:
        buffer.replace_versions(change.name, [])
    return read.encode_score(score) if isinstance(score, float) else 1


def drop_expired(buffer: EditBuffer) -> int:
    dropped = len(read.value_elements(buffer.record.elements)) - len(buffer.elements)
    if dropped and not buffer.changed:
        buffer.changed = True
        buffer.event.restarts_ttl = False
    return dropped


def remove_seen(buffer: EditBuffer, name: bytes, elements: list[Element], context: Context) -> int:
    event = buffer.event
    clock = context.clock
    strings = [one for one in buffer.siblings if name == read.COUNTER and seen.includes(context, one)]
    gone = [element for element in elements if covers(clock, *element.dot) and element.time >= context.since]
    copies = event.mark_copies_for_removal(gone)
    kept = [element for element in elements if element not in gone and element_sort_key(element) not in copies]
    resets = observed_resets_for(gone) + _resets_of_grown_shards(buffer, name, kept, context)
    if not strings and not gone and not resets:
        _note_taken(buffer, context.ended)
        return 0
    if not event.merges and (gone or resets):
        raise CodedError(NO_RESETS_ERROR, Code.NO_OBSERVED_RESETS)
    event.new_resets += resets
    event.taken += map(name_of_put, without_hidden(strings))
    for observed in resets:
        shard = (name, observed.actor, observed.run)
        if shard not in event.resets or event.resets[shard].counter < observed.counter:
            event.resets[shard] = observed
    event.remove_strings([one.dot for one in strings])
    buffer.siblings = [one for one in buffer.siblings if one not in strings]
    buffer.written[name] = kept if buffer.without_reset_sums(kept) else []
    buffer.visible_type = None
    buffer.changed = True
    is_empty = name == read.COUNTER and not buffer.siblings and not read.has_data_elements(buffer.current_elements())
    if is_empty and not (event.merges and (event.found.expired or event.expired_strings())):
        buffer.clear_key()  # No expired value has to stay, so the key is deleted.
    return 1


def _note_taken(buffer: EditBuffer, puts: tuple[int, ...]) -> None:
    """Record that the puts with these ids were removed, so that a late retry of one cannot restore its value."""
    event = buffer.event
    # Record nothing if the key holds only expired values, because another node may yet extend their TTL.
    if event.found.lives or not holds_values(buffer.record):
        event.taken += puts
        buffer.changed |= bool(puts) and event.must_list_taken_puts()


def _resets_of_grown_shards(
    buffer: EditBuffer, name: bytes, elements: list[Element], context: Context
) -> list[ObservedReset]:
    """Build resets for the counter shards among `elements` that have grown since `context` was read. They remove
    only the increments that were read."""
    shards = [shard_of(element) for element in elements if is_shard(element)]
    resets = []
    for observed in context.marks:
        shard = (name, observed.actor, observed.run)
        earlier = buffer.event.resets.get(shard)
        if shard not in shards or (earlier is not None and earlier.counter >= observed.counter):
            continue
        amount = observed.amount
        # For a member of a collection, the earlier reset was already subtracted from the amount that the client
        # read. Add it back, because the new reset must cover both amounts.
        if earlier is not None and name != read.COUNTER:
            amount = amount_of(total([amount, earlier.amount]))
        resets.append(ObservedReset(name, observed.actor, observed.run, observed.counter, observed.time, amount, True))
    return resets


def remove_moved_value(buffer: EditBuffer, name: bytes, elements: list[Element], value: ElementValue) -> int:
    """Apply a `WITHDRAW`: remove the element if it still equals `value`, or else subtract `value` from its
    counter."""
    if name == read.COUNTER:
        strings = buffer.visible_strings()
        if strings and strings[-1].value == value:
            return buffer.clear_key()
    elif elements:
        now = buffer.visible_value(elements)
        if value == (read.encode_score(now) if isinstance(now, float) else now):
            buffer.replace_versions(name, [])
            return 1
    if not isinstance(value, bytes) or not read.amounts_in(elements):
        return 0
    if name[:1] == read.SORTED_SET:
        add_to_counter(buffer, name, elements, read.encode_score(-read.decode_score(value)))
        return 1
    number = number_of(value)
    if number is not None:
        add_to_counter(buffer, name, elements, amount_of(-number))
    return int(number is not None)
