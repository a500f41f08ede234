"""Builds the commands for secondary indexes and change feeds, and converts their replies, for both clients."""

from __future__ import annotations

from decimal import Decimal
from typing import Any, NamedTuple

from quorate.base.errors import CallerError, PeerError
from quorate.client.values import Codec, Got, got_of_reply
from quorate.client.wire.commands import key_text, listing_head
from quorate.client.wire.protocol import Command, Safety, encode
from quorate.node.indexes.feed_protocol import Repeats

Value = str | bytes | int | float | Decimal
"""The types of value with which a query can compare an indexed field."""
PAGE_CHANGES = 500


def index_command(action: str, bucket: bytes, *arguments: str) -> Command:
    """Build a KV.INDEX command. Every `action` is safe to repeat."""
    if not all(isinstance(argument, str) for argument in arguments):
        raise CallerError("an index's name, field and type are strings")
    texts = [argument.encode("utf-8", "surrogateescape") for argument in arguments]
    return Command("KV.INDEX", encode(b"KV.INDEX", action.encode(), bucket, *texts), bytes, Safety.READ)


def query_command(
    bucket: bytes,
    index: str,
    conditions: dict[bytes, Value | None],
    limit: int,
    reverse: bool,
    cursor: str,
    partial: bool = False,
) -> Command:
    arguments = [b"KV.QUERY", bucket, _text(index), b"VALUES", *([b"REV"] if reverse else []), *[b"PARTIAL"] * partial]
    for name, value in conditions.items():
        arguments += [] if value is None else [name, _text(value)]
    head = listing_head(arguments, limit, [(b"CURSOR", cursor.encode())])
    return Command("KV.QUERY", head, list, Safety.READ, timed=True)


def _text(value: object) -> bytes:
    if isinstance(value, bool):
        return b"true" if value else b"false"
    if isinstance(value, str | int | float | Decimal):
        return str(value).encode("utf-8", "surrogateescape")
    if isinstance(value, bytes):
        return value
    raise CallerError(f"a query compares with a string, bytes, a number or a bool; got a {type(value).__name__}")


def hits_of_reply(reply: list[Any], codec: Codec | None) -> tuple[list[tuple[str, Got]], str]:
    try:
        cursor, entries, *_ = reply
        return [(key_text(key), got_of_reply(got, codec)) for key, got, *_ in entries], cursor.decode("ascii")
    except (TypeError, ValueError, AttributeError):
        raise PeerError("the node's reply to KV.QUERY has not the shape [cursor, [[key, value] …]]") from None


class Change(NamedTuple):
    key: str
    event: str
    """The kind of change: `set` if the key now holds a value of any type, otherwise `del` or `expired`."""
    got: Got


def feed_command(bucket: bytes, on: bool) -> Command:
    """Build the command that turns a bucket's change feed on or off. It is safe to repeat."""
    return Command("KV.FEED", encode(b"KV.FEED", b"ON" if on else b"OFF", bucket), bytes, Safety.READ)


def changes_command(bucket: bytes, cursor: object, partial: bool = False) -> Command:
    if not isinstance(cursor, str):
        raise CallerError(f"a cursor is a string; got a {type(cursor).__name__}")
    head = listing_head((b"KV.CHANGES", bucket, *[b"PARTIAL"] * partial), PAGE_CHANGES, [(b"CURSOR", cursor.encode())])
    return Command("KV.CHANGES", head, list, Safety.READ, timed=True)


def wait_command(bucket: bytes, cursor: str, partial: bool, wait_ms: int) -> Command:
    """Build a KV.CHANGES command that returns when a change follows `cursor`, or after `wait_ms`."""
    arguments = (b"KV.CHANGES", bucket, b"WAIT", b"%d" % wait_ms, *[b"PARTIAL"] * partial)
    return Command(
        "KV.CHANGES", listing_head(arguments, 1, [(b"CURSOR", cursor.encode())]), list, Safety.READ, timed=True
    )


def unrepeated(rows: list[Any], repeats: Repeats) -> list[Any]:
    """Return the changes in `rows`, without those whose state the reader has already received."""
    return [
        row for row in rows if repeats.is_new(row[0], (row[1] == b"set", row[2][0], *[one[3] for one in row[2][1]]))
    ]


def changes_of_reply(reply: list[Any], codec: Codec | None, repeats: Repeats) -> tuple[list[Change], str, bool]:
    """Decode a reply to KV.CHANGES into the changes, the next cursor, and whether more changes are waiting."""
    try:
        cursor, rows, more, *_ = reply
        rows = unrepeated(rows, repeats)
        changes = [Change(key_text(key), event.decode(), got_of_reply(got, codec)) for key, event, got, *_ in rows]
        return changes, cursor.decode("ascii"), bool(more)
    except (TypeError, ValueError, AttributeError, IndexError):
        raise PeerError("the node's reply to KV.CHANGES has not the shape [cursor, [change …], more]") from None
