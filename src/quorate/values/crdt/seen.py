"""Encodes the versions of a string, field or member that a client has read, so `REMOVE_SEEN` removes only those."""

from collections.abc import Iterable

import msgspec

from quorate.base.errors import CallerError
from quorate.dynamo.versions.record_types import Actor, Context, Sibling
from quorate.dynamo.versions.version_vectors import end_of_block
from quorate.storage.element_types import Element
from quorate.values.crdt.sums import observed_resets_for
from quorate.values.elements.elements import COUNTER
from quorate.values.versions.attempts import latest_of, name_of_put
from quorate.values.versions.conflicts import without_hidden
from quorate.values.versions.contexts import without_unread_strings

_CONTEXT_DECODER = msgspec.msgpack.Decoder(Context)


def of_string(context: Context, siblings: list[Sibling]) -> bytes:
    """Encode the versions of a string, given the `context` and the `siblings` that the read returned."""
    resets = tuple([observed for observed in context.marks if observed.name == COUNTER])
    context = without_unread_strings(context)
    names = latest_of(tuple(map(name_of_put, without_hidden(siblings))))
    return msgspec.msgpack.encode(
        Context(context.clock, ended=names, marks=resets, shown=context.shown, since=context.since)
    )


def encode_element_versions(elements: Iterable[Element]) -> bytes:
    """Encode the versions of one field or member. The caller must already have subtracted any counter resets from
    `elements`."""
    elements = list(elements)
    clock: dict[Actor, int] = {}
    for element in elements:
        clock[element.actor] = max(element.counter, clock.get(element.actor, 0))
    # `since` excludes older elements that the clock covers, but that had expired before the read.
    since = min([element.time for element in elements], default=0)
    return msgspec.msgpack.encode(Context(clock, marks=tuple(observed_resets_for(elements)), since=since))


def includes(context: Context, string: Sibling) -> bool:
    """True if the read that returned `context` has seen `string`, or an earlier attempt at the same put
    (`name_of_put`)."""
    if string.time < context.since:
        return False
    known = context.clock.get(string.actor, 0)
    if context.marks and (context.shown is None or string.actor in context.shown):
        # A client that reads a counter gets no put ids, so compare dots instead. Each put reserves a block of dots, so
        # a client that has seen any dot of the block has read the put.
        known = end_of_block(known)
    return known >= string.counter or string.operation in context.ended


def decode(value: bytes) -> Context:
    """Decode the value of a `REMOVE_SEEN`. Raises `CallerError` if it is malformed."""
    try:
        return _CONTEXT_DECODER.decode(value)
    except msgspec.DecodeError as error:
        raise CallerError(f"the versions to remove are malformed: {error}") from error
