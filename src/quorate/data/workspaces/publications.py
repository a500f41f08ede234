"""Describes what a write to `conflicts=none` keys publishes: its messages and keyspace events.

Such a *publication* travels with its write, and the group's leader publishes it after the commit
(`node.consistent.groups.publications`). Only the leader knows the order of the commits.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from quorate.base.keyspace import bucket_name
from quorate.base.limits import ONE_ROUND_WRITES_BYTES_MAX
from quorate.data import events
from quorate.data.keys import Key
from quorate.data.session_settings import Settings
from quorate.dynamo.requests import PutResult
from quorate.interface.notifications.protocol import SUBSCRIBES, Event
from quorate.interface.store import ExpiryRequest, ExpiryResult, KeyStore
from quorate.values.requests import DataWrite
from quorate.values.transactions.protocol import Publication

_EFFECTS_MAX: Final = 4_096
"""The client's node publishes for a transaction with more writes and messages, or the leader would stall."""


class Message(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    channel: bytes
    body: bytes
    sharded: bool


class KeyEvents(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    key: Key
    named: list[Event]
    client: int


class _PutEvents(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """Stands for the events of a single put, which depend on its result."""

    declared: events.Events
    client: int
    expiry: ExpiryRequest | None
    """Set if the put changes only a TTL."""


class Author(Protocol):
    """The session of a command in a transaction."""

    settings: Settings

    def events_of(self, command: Sequence[bytes]) -> events.Events: ...

    def on_committed(self, what: events.Write | Message) -> None: ...


Effect = tuple[Author, events.Write | Message]
"""Something to publish if a transaction commits."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[Message | KeyEvents | _PutEvents]).decode


def needs_order(store: KeyStore, effects: Sequence[Effect]) -> bool:
    """True if the leader must publish these effects. Invalidations of client caches need no order."""
    has_audience = store.notifications.interest & SUBSCRIBES or any(type(what) is Message for _, what in effects)
    return bool(effects and has_audience)


def encode_effects(effects: Sequence[Effect]) -> bytes:
    items: list[Message | KeyEvents] = []
    for (client, _), group in groupby(effects, lambda effect: (effect[0].settings.client, type(effect[1]))):
        run = list(group)
        writes = [what for _, what in run if not isinstance(what, Message)]
        items += [KeyEvents(key, named, client) for key, named in events.named(writes, run[0][0].events_of)]
        items += [what for _, what in run if isinstance(what, Message)]
    return _encode(items)


def for_commit(store: KeyStore, effects: Sequence[Effect]) -> bytes:
    """Return the publication to send with a commit, or b"" if this node publishes the effects itself."""
    encoded = encode_effects(effects) if len(effects) <= _EFFECTS_MAX and needs_order(store, effects) else b""
    return encoded if len(encoded) <= ONE_ROUND_WRITES_BYTES_MAX else b""


def for_write(store: KeyStore, request: DataWrite | ExpiryRequest, client: int, declared: events.Events) -> bytes:
    """Return the publication to send with a single write, or b"" if this node announces the write itself."""
    if not store.notifications.interest & SUBSCRIBES:
        return b""
    is_visible = bucket_name(request.bucket) == request.bucket  # A bulk load writes to a future epoch.
    if not is_visible or not store.transactions().in_one_group([(request.bucket, request.key)]):
        return b""
    return _encode([_PutEvents(declared, client, request if isinstance(request, ExpiryRequest) else None)])


def items_of(publication: Publication, now_ms: int) -> list[Message | KeyEvents]:
    """Return what the leader must publish. Raises `msgspec.DecodeError`."""
    items: list[Message | KeyEvents] = []
    for item in _decode(publication.encoded):
        if not isinstance(item, _PutEvents):
            items.append(item)
        elif publication.put is not None:
            items += _events_of_put(item, *publication.put, publication.is_key_gone, now_ms)
    return items


def _events_of_put(
    wanted: _PutEvents, request: DataWrite, result: PutResult, is_key_gone: bool, now_ms: int
) -> list[KeyEvents]:
    key = (bucket_name(request.bucket), request.key)
    before = result.before
    if wanted.expiry is None:
        effects = events.effects_of(replace(request, bucket=key[0]), result)
        effects += [events.DELETED] if is_key_gone and events.only_removes(effects) else []
    elif before is None or (wanted.expiry.strings_only and before.collection is not None):
        effects = []
    else:
        effects = events.effects_of_expiry(wanted.expiry, ExpiryResult(before.siblings, before.collection), now_ms)
    found = events.named([(key, effects, ())], lambda _: wanted.declared) if effects else []
    return [KeyEvents(key, named, wanted.client) for _, named in found]
