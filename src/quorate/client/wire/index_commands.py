"""The commands and replies of secondary indexes."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

from quorate.base.errors import CallerError, PeerError
from quorate.client.values import Codec, Got, got_of_reply
from quorate.client.wire.commands import key_text, listing_head
from quorate.client.wire.protocol import Command, Safety, encode

Value = str | bytes | int | float | Decimal
"""The types of value with which a query can compare an indexed field."""


def index_command(action: str, bucket: bytes, *arguments: str) -> Command:
    """Build a KV.INDEX command. Every `action` is safe to repeat."""
    if not all(isinstance(argument, str) for argument in arguments):
        raise CallerError("an index's name, field and type are strings")
    texts = [argument.encode("utf-8", "surrogateescape") for argument in arguments]
    return Command("KV.INDEX", encode(b"KV.INDEX", action.encode(), bucket, *texts), bytes, Safety.READ)


def query_command(
    bucket: bytes, index: str, conditions: dict[bytes, Value | None], limit: int, reverse: bool, cursor: str
) -> Command:
    arguments = [b"KV.QUERY", bucket, _text(index), b"VALUES", *([b"REV"] if reverse else [])]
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
    """Return the keys with their values, and the next cursor, from a reply to KV.QUERY."""
    try:
        cursor, entries, *_ = reply
        return [(key_text(key), got_of_reply(got, codec)) for key, got, *_ in entries], cursor.decode("ascii")
    except (TypeError, ValueError, AttributeError):
        raise PeerError("the node's reply to KV.QUERY has not the shape [cursor, [[key, value] …]]") from None
