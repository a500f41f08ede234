"""Turns the arguments of a call into a command, for both clients.

Wrong arguments raise before anything is sent. Keys are text or bytes. Listings return keys as text and escape bytes
that are not UTF-8, so a listed key can be passed back unchanged.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from datetime import timedelta
from functools import partial
from random import Random
from time import time_ns
from types import NoneType
from typing import Any, Final

import msgspec

from quorate.base.byte_scans import is_object_or_array
from quorate.base.errors import CallerError, PeerError
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.keyspace import canonical_name, check_bucket_name, check_key, check_tag, slot_of_name, split_name
from quorate.base.limits import (
    CONTEXT_TOKEN_BYTES_MAX,
    LIST_PAGE_KEYS_MAX,
    REPLICAS_MAX,
    REQUEST_TIMEOUT_MAX_MS,
    SEEDS_MAX,
    SLOTS,
)
from quorate.client.values import Codec, Got, encode_value, got_of_reply
from quorate.client.wire.protocol import LARGE_BYTES, NO_SLOT, Command, LargeWrite, Safety, encode, option
from quorate.client.wire.ring_reply import Placement, RingReply
from quorate.dynamo.ring.buckets import TTL_S_MAX, USE_DEFAULT
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.transition import read_ring
from quorate.metadata.placement.regions import owners_by_region
from quorate.net.address import split_address

Key = str | bytes
Context = str | bytes
Seconds = int | timedelta

UPDATE_ATTEMPTS_DEFAULT: Final = 3
UPDATE_ATTEMPTS_MAX: Final = 100
NOT_PICKLED: Final = "a client or bucket cannot be pickled: connect in the process that uses it"
"""The error for pickling a client. A pickle would expose the password, and open connections when it is loaded."""

_PUT_TEMPLATE: Final = b"*%d\r\n$6\r\nKV.PUT\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$2\r\nOP\r\n$19\r\n%d\r\n%b"
_PUT_WITH_CONTEXT_TEMPLATE: Final = (
    b"*9\r\n$6\r\nKV.PUT\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$2\r\nOP\r\n$19\r\n%d\r\n$3\r\nCTX\r\n$%d\r\n%b\r\n"
)
"""A precomputed format for the most common put, so that encoding it takes one operation."""
_DELETE_TEMPLATE: Final = b"*%d\r\n$6\r\nKV.DEL\r\n$%d\r\n%b\r\n$2\r\nOP\r\n$19\r\n%d\r\n%b"
_EMPTY_TIMEOUT_OPTION: Final = option(b"TIMEOUT", b"")
_LOCAL_OPTION: Final = b"$5\r\nLOCAL\r\n"
_LIFETIMES_OPTION: Final = b"$9\r\nLIFETIMES\r\n"
_UNORDERED: Final = b"UNORDERED"
"""The option that lets a node run a connection's requests in any order. That is safe, because they come from
independent calls."""
_IMPLIED_OPTION: Final = b"$7\r\nIMPLIED\r\n"
_STRICT_OPTION: Final = b"$6\r\nSTRICT\r\n"
_GET_TEMPLATE: Final = b"*%d\r\n$6\r\nKV.GET\r\n$%d\r\n%b\r\n%b"

OPERATION_ID_MIN: Final = 10**18
_OPERATION_ID_COUNT: Final = 8 * 10**18
"""Operation ids have 19 digits and fit in 63 bits."""
_random: Final = Random()
"""A private generator, seeded by the operating system, so that an application's `random.seed` cannot repeat ids."""


def bucket_of(name: object) -> bytes:
    """Return a bucket's name as bytes. Raises `CallerError` if the name is invalid."""
    if not isinstance(name, str | bytes | bytearray | memoryview):
        raise CallerError(f"a bucket's name must be str or bytes, not {type(name).__name__}")
    bucket = name.encode() if isinstance(name, str) else bytes(name)
    check_bucket_name(bucket)
    return bucket


def name_of(bucket: bytes, key: object) -> bytes:
    """The canonical RESP name of a key. Raises `CallerError` if the key is invalid.

    `key` is annotated as `object`, because compiled code would otherwise raise its own `TypeError` first.
    """
    if isinstance(key, str):
        data = key.encode("utf-8", "surrogateescape")
    elif isinstance(key, bytes):
        data = key
    else:
        raise CallerError(f"a key must be str or bytes, not {type(key).__name__}")
    check_key(data)
    return canonical_name(bucket, data)


def key_text(key: bytes) -> str:
    """Convert a key to text for a listing, in a form that `name_of` converts back to the same bytes."""
    return key.decode("utf-8", "surrogateescape")


def get_command(bucket: bytes, key: object, r: object, local: object = False) -> Command:
    name = name_of(bucket, key)
    options = b""
    count = 4
    if r is not None:
        options = _encode_quorum_option(b"R", r)
        count = 6
    if local:
        # Without a slot, the command goes to the client's own region instead of the key's voters.
        head = _GET_TEMPLATE % (count + 1, len(name), name, options + _LOCAL_OPTION)
        return Command("KV.GET", head, list, Safety.READ, NO_SLOT, True)
    head = _GET_TEMPLATE % (count, len(name), name, options)
    return Command("KV.GET", head, list, Safety.READ, slot_of_name(name), True)


class Expiry:
    """An exact expiry in place of a TTL. A TTL is rounded to seconds, so each update would move the expiry."""

    def __init__(self, unix_ms: int) -> None:
        self.unix_ms = unix_ms


def get_for_update_command(bucket: bytes, key: object) -> Command:
    """Build a KV.GET whose reply also shows whether each value follows the bucket's TTL."""
    name = name_of(bucket, key)
    head = _GET_TEMPLATE % (5, len(name), name, _LIFETIMES_OPTION)
    return Command("KV.GET", head, list, Safety.READ, slot_of_name(name), True)


def ttl_of_update(got: Got, ttl: Any, keep_ttl: object) -> Any:
    """Return the `ttl` of the put that replaces `got`, which `get_for_update_command` has read.

    A key lives as long as its last sibling. If that follows the bucket's TTL, the put restarts it, unless `keep_ttl`.
    Nodes apply the same rule to a put without a TTL, but those of Quorate 0.17 do not.
    """
    if not got or (ttl is not None and not keep_ttl):
        return ttl
    expiries = [row[3] for row in got._rows]
    last_ms = 0 if 0 in expiries else max(expiries)
    if not keep_ttl and all(row[4:5] == [1] for row in got._rows if row[3] == last_ms):
        return None
    return Expiry(last_ms) if last_ms else 0


def put_command(
    bucket: bytes,
    key: object,
    value: Any,
    operation: int,
    context: object,
    w: object,
    ttl: object,
    content_type: str | None,
    codec: Codec | None,
    strict: bool,
    condition: bytes | None = None,
    level: int = 0,
    implied_type: str = "",
) -> Command:
    """Build a KV.PUT command. `condition` comes from `condition_of`, and `level` is the cluster's feature level.

    `content_type` is the one that the user has chosen. `implied_type` is that of a `value` that is already encoded.
    """
    name = name_of(bucket, key)
    if value.__class__ is bytes and codec is None and content_type is None:
        data, stored_type = value, implied_type
    else:
        data, stored_type = encode_value(value, content_type, codec)
    is_implied = content_type is None and bool(stored_type) and must_mark_implied(data, level)
    # An empty content type that the caller has chosen matters only where the put might replace a collection.
    sent_type = stored_type if stored_type or (content_type is not None and is_object_or_array(data)) else None
    if len(data) <= LARGE_BYTES:
        return _encode_put(name, data, operation, context, w, ttl, sent_type, is_implied, strict, condition)
    empty = _encode_put(name, b"", operation, context, w, ttl, sent_type, is_implied, strict, condition)
    is_immutable = codec is None and isinstance(value, bytes | str)
    return LargeWrite(
        empty, name, partial(_encode_put_value, value, codec), len(data), None if is_immutable else [data]
    )


def must_mark_implied(data: bytes, level: int) -> bool:
    """True if nodes must learn that the caller has not chosen the content type of `data`. They then refuse to replace a
    collection with it. Below `LEVEL_0_18`, some nodes may not know the mark."""
    return level >= LEVEL_0_18 and is_object_or_array(data)


def _encode_put(
    name: bytes,
    data: bytes,
    operation: int,
    context: object,
    w: object,
    ttl: object,
    content_type: str | None,
    is_implied: bool,
    strict: bool,
    condition: bytes | None,
) -> Command:
    if context is not None and content_type is None and w is None and ttl is None and not strict and condition is None:
        token = _encode_context(context)
        head = _PUT_WITH_CONTEXT_TEMPLATE % (len(name), name, len(data), data, operation, len(token), token)
        return Command("KV.PUT", head, bytes, Safety.REPLAYABLE, slot_of_name(name), True, list, True)
    count = 7
    options = b""
    if content_type is not None:
        options = option(b"TYPE", content_type.encode())
        count += 2
    if is_implied:
        options += _IMPLIED_OPTION
        count += 1
    if context is not None or w is not None:
        options += _encode_write_options(context, w)
        count += 2 * ((context is not None) + (w is not None))
    if ttl is not None:
        options += option(b"PXAT", b"%d" % ttl.unix_ms) if isinstance(ttl, Expiry) else option(b"TTL", seconds_of(ttl))
        count += 2
    if strict:
        options += _STRICT_OPTION
        count += 1
    if condition is not None:
        options += option(b"IF", condition)
        count += 2
    head = _PUT_TEMPLATE % (count, len(name), name, len(data), data, operation, options)
    also = None if context is None and condition is None else list
    return Command("KV.PUT", head, bytes, Safety.REPLAYABLE, slot_of_name(name), True, also, True)


def _encode_put_value(value: Any, codec: Codec | None) -> list[bytes]:
    return [encode_value(value, "", codec)[0]]


def delete_command(
    bucket: bytes,
    key: object,
    operation: int,
    context: object,
    w: object,
    strict: bool,
    condition: bytes | None = None,
) -> Command:
    name = name_of(bucket, key)
    count = 6 + 2 * ((context is not None) + (w is not None) + (condition is not None)) + strict
    options = _encode_write_options(context, w) + (_STRICT_OPTION if strict else b"")
    if condition is not None:
        options += option(b"IF", condition)
    head = _DELETE_TEMPLATE % (count, len(name), name, operation, options)
    also = None if context is None and condition is None else list
    return Command("KV.DEL", head, bytes, Safety.REPLAYABLE, slot_of_name(name), True, also, True)


def condition_of(context: object, if_absent: bool, if_present: bool, if_context: object) -> bytes | None:
    """The `IF` condition of a write, if it has one. Raises `CallerError`."""
    given = (context is not None) + bool(if_absent) + bool(if_present) + (if_context is not None)
    if given > 1:
        raise CallerError("give only one of context, if_absent, if_present and if_context")
    if if_context is not None:
        return _encode_context(if_context)
    if if_absent:
        return b"ABSENT"
    return b"PRESENT" if if_present else None


def keys_command(bucket: bytes, prefix: object, limit: int, cursor: object, local: object = False) -> Command:
    return listing_command("KV.KEYS", [bucket, *_encode_range_bound(b"PREFIX", prefix)], limit, cursor, local=local)


def range_command(
    bucket: bytes,
    prefix: object,
    start: object,
    stop: object,
    limit: int,
    reverse: bool,
    cursor: object,
    local: object = False,
) -> Command:
    """Read keys that share a tag. Raises `CallerError` if `prefix` has none."""
    begin = _encode_key_part(prefix)
    slot = check_tag(bucket, begin)
    options = [
        b"VALUES",
        *([b"REV"] if reverse else []),
        *_encode_range_bound(b"FROM", start),
        *_encode_range_bound(b"TO", stop),
    ]
    return listing_command("KV.RANGE", [canonical_name(bucket, begin), *options], limit, cursor, slot, local)


def _encode_key_part(text: object) -> bytes:
    """Convert a prefix, a bound of a key range or a cursor to bytes."""
    if isinstance(text, str):
        return text.encode("utf-8", "surrogateescape")
    if isinstance(text, bytes | bytearray | memoryview):
        return bytes(text)
    raise TypeError(f"a prefix, start, stop or cursor must be str or bytes, not {type(text).__name__}")


def _encode_range_bound(name: bytes, text: object) -> list[bytes]:
    return [name, _encode_key_part(text)] if text else []


def listing_command(
    verb: str, arguments: list[bytes], limit: int, cursor: object, slot: int = NO_SLOT, local: object = False
) -> Command:
    """Build a command that reads one page. Each attempt appends its TIMEOUT."""
    if local:
        arguments = [*arguments, b"LOCAL"]
        slot = NO_SLOT
    options = [b"LIMIT", b"%d" % limit, *_encode_range_bound(b"CURSOR", cursor), b"TIMEOUT", b""]
    head = encode(verb.encode(), *arguments, *options)[: -len(_EMPTY_TIMEOUT_OPTION)]
    return Command(verb, head, list, Safety.READ, slot, timed=True)


def page_size(limit: int | None) -> int:
    """Return the size of the next page if `limit` more keys are wanted, or all keys if it is None."""
    if limit is None:
        return LIST_PAGE_KEYS_MAX
    if not isinstance(limit, int) or limit < 1:
        raise CallerError(f"limit must be a whole number of at least 1; got {limit!r}")
    return min(limit, LIST_PAGE_KEYS_MAX)


def page_of_reply(reply: list[Any]) -> tuple[list[str], str]:
    """Return the keys and the next cursor from a reply to KV.KEYS. An empty cursor marks the last page."""
    try:
        cursor, keys, *_ = reply
        return [key_text(key) for key in keys], "" if cursor is None else cursor.decode("ascii")
    except TypeError, ValueError, AttributeError:
        raise PeerError("the node's reply to KV.KEYS does not have the form [cursor, [key …]]") from None


def entry_of(key: bytes, reply: list[Any], codec: Codec | None) -> tuple[str, Got]:
    """Return a listed key as text, together with its decoded values."""
    text = key_text(key)
    return text, got_of_reply(reply, codec, text)


def range_of_reply(reply: list[Any], codec: Codec | None) -> tuple[list[tuple[str, Got]], str]:
    """Return the keys with their values, and the next cursor, from a reply to KV.RANGE."""
    try:
        cursor, entries, *_ = reply
        found = [entry_of(split_name(name)[1], got, codec) for name, got, *_ in entries]
        return found, cursor.decode("ascii")
    except TypeError, ValueError, AttributeError:
        raise PeerError("the node's reply to KV.RANGE does not have the form [cursor, [[name, value] …]]") from None


def where_command(bucket: bytes, key: object) -> Command:
    """Build the command that asks for a key's replicas, and what each of them stores."""
    name = name_of(bucket, key)
    return Command("KV.WHERE", encode(b"KV.WHERE", name), bytes, Safety.READ, slot_of_name(name))


def read_command(verb: str, *arguments: bytes) -> Command:
    """Build a command that any node answers with a string, and that is safe to repeat."""
    return Command(verb, encode(verb.encode(), *arguments), bytes, Safety.READ)


def bucket_command(bucket: bytes, changes: Mapping[str, Any]) -> Command:
    """Build the command that reads a bucket's properties, or applies `changes`. A value of None resets a property."""
    _refuse_empty_duration(changes.get("ttl"))
    arguments = [
        f"{name}={USE_DEFAULT if value is None else whole_seconds(value)}".encode() for name, value in changes.items()
    ]
    safety = Safety.ONCE if changes else Safety.READ
    return Command("KV.BUCKET", encode(b"KV.BUCKET", bucket, *arguments), bytes, safety)


def ring_command(known_version: int | None, avoided: Sequence[int] | None = None) -> Command:
    """Build the request for the ring. With `known_version`, the node replies null unless it has a newer ring, or other
    members than `avoided` are to be avoided. That argument needs `LEVEL_0_18`."""
    arguments = [] if known_version is None else [b"%d" % known_version]
    if arguments and avoided is not None:
        arguments += [b"AVOIDED", b",".join([b"%d" % number for number in avoided])]
    return Command("KV.RING", encode(b"KV.RING", *arguments), bytes, Safety.READ, also=NoneType)


def ping_command() -> Command:
    return read_command("PING")


def cluster_command() -> Command:
    """Build the command that asks a node for its cluster's id, and sends it this client's clock reading."""
    head = encode(b"KV.CLUSTER", _UNORDERED, b"TIMEOUT", b"")[: -len(_EMPTY_TIMEOUT_OPTION)]
    return Command("KV.CLUSTER", head, bytes, Safety.READ, timed=True, dated=True)


def ring_of_reply(reply: bytes) -> tuple[Ring, int, Placement]:
    """Decode a reply to KV.RING into the ring for reads, the default n or 0, and the default placement.

    Raises `PeerError` if the ring is invalid. A membership change in progress is ignored, because reads move to the new
    replicas only in a later ring version.
    """
    try:
        told = msgspec.json.decode(reply, type=RingReply)
    except (msgspec.DecodeError, RecursionError) as error:
        raise PeerError(f"the node's reply to KV.RING is not a ring: {error}") from None
    side = read_ring(told)
    ring = Ring(told.cluster_id, told.version, side.members, side.owners, side.further)
    partitions = ring.partitions
    if not 1 <= partitions <= SLOTS or partitions & (partitions - 1):
        raise PeerError(f"the node sent an invalid ring: it has {partitions} partitions, which is not a power of two")
    if not {member.number for member in ring.members}.issuperset(ring.owners):
        raise PeerError("the node sent an invalid ring: a partition's owner is not a member")
    for region, owners in owners_by_region(ring).items() if ring.further else ():
        there = {member.number for member in ring.members if member.region == region}
        if len(owners) != partitions or not there.issuperset(owners):
            raise PeerError(
                f"the node sent an invalid ring: in region '{region}', the partitions' owners differ from the members"
            )
    return ring, told.default_n if 1 <= told.default_n <= REPLICAS_MAX else 0, told.defaults


def check_timeout(timeout_ms: float) -> float:
    if isinstance(timeout_ms, int | float) and 1 <= timeout_ms <= REQUEST_TIMEOUT_MAX_MS:
        return timeout_ms
    raise CallerError(f"timeout_ms must be from 1 to {REQUEST_TIMEOUT_MAX_MS}; got {timeout_ms!r}")


def operation_id() -> int:
    """The id of a new write. Two writes with the same id count as one retried write, so one would be lost.

    It includes the time, because processes started from one snapshot of a virtual machine have equal random numbers.
    """
    return OPERATION_ID_MIN + (_random.getrandbits(63) ^ time_ns()) % _OPERATION_ID_COUNT


def renew_operation_ids() -> None:
    """Reseed the generator of operation ids in a forked child, so that its ids differ from the parent's."""
    _random.seed()


if hasattr(os, "register_at_fork"):  # Windows cannot fork.
    os.register_at_fork(after_in_child=renew_operation_ids)


def update_restarts(attempts: object) -> int:
    """Return how many times an update that certainly failed may restart with a new time limit. Raises `CallerError`.

    The retries within the first time limit count as `UPDATE_ATTEMPTS_DEFAULT` attempts. Each further one is a restart.
    """
    if isinstance(attempts, int) and 1 <= attempts <= UPDATE_ATTEMPTS_MAX:
        return max(0, attempts - UPDATE_ATTEMPTS_DEFAULT)
    raise CallerError(f"attempts must be from 1 to {UPDATE_ATTEMPTS_MAX}; got {attempts!r}")


def seed_addresses(seeds: str | Sequence[str]) -> list[str]:
    """The addresses in "host:port,host:port", or in a sequence of such; raises `CallerError` if one is malformed."""
    texts = seeds.split(",") if isinstance(seeds, str) else list(seeds)
    addresses = list(dict.fromkeys(text.strip() for text in texts if text.strip()))
    if not 1 <= len(addresses) <= SEEDS_MAX:
        raise CallerError(f"give 1 to {SEEDS_MAX} node addresses as host:port; got {len(addresses)}")
    for address in addresses:
        split_address(address)
    return addresses


def _encode_write_options(context: object, w: object) -> bytes:
    options = b"" if context is None else option(b"CTX", _encode_context(context))
    return options if w is None else options + _encode_quorum_option(b"W", w)


def _encode_context(context: object) -> bytes:
    token = context.encode("ascii", "replace") if isinstance(context, str) else context
    if not isinstance(token, bytes):
        raise CallerError(
            f"a context must come from a put, or from the .context of a get; got a {type(context).__name__}"
        )
    if len(token) > CONTEXT_TOKEN_BYTES_MAX:
        raise CallerError(f"a context has at most {CONTEXT_TOKEN_BYTES_MAX} bytes; this one has {len(token)}")
    return token


def _encode_quorum_option(name: bytes, count: object) -> bytes:
    if not isinstance(count, int) or not 1 <= count <= REPLICAS_MAX:
        raise CallerError(f"{name.decode().lower()} must be from 1 to {REPLICAS_MAX}; got {count!r}")
    return option(name, b"%d" % count)


def whole_seconds(duration: object) -> object:
    """Convert a `timedelta` to whole seconds. It rounds away from zero, because a TTL of 0 means "never". Leave other
    types unchanged."""
    if not isinstance(duration, timedelta):
        return duration
    return duration.days * 86_400 + duration.seconds + (duration.days >= 0 and duration.microseconds > 0)


def _refuse_empty_duration(ttl: object) -> None:
    """A computed lifetime that has run out must not become the TTL 0, which means "never"."""
    if isinstance(ttl, timedelta) and not ttl:
        raise CallerError("a ttl of timedelta(0) leaves no time. Give a longer one, or ttl=0 to never expire")


def seconds_of(ttl: object) -> bytes:
    """Encode a TTL as a command's argument. Raises `CallerError` if it is invalid."""
    if not isinstance(ttl, int):
        _refuse_empty_duration(ttl)
        ttl = whole_seconds(ttl)
    if not isinstance(ttl, int) or not 0 <= ttl <= TTL_S_MAX:
        raise CallerError(
            f"ttl must be a whole number of seconds from 0 (never expire) to {TTL_S_MAX}, as an int or a timedelta; "
            f"got {ttl!r}"
        )
    return b"%d" % ttl
