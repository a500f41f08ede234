"""The commands and replies of change feeds."""

from __future__ import annotations

from typing import Any, NamedTuple

from quorate.base.errors import CallerError, PeerError
from quorate.client.values import Codec, Got, got_of_reply
from quorate.client.wire.commands import key_text, listing_head
from quorate.client.wire.protocol import Command, Safety, encode
from quorate.node.indexes.feed_protocol import Repeats

PAGE_CHANGES = 500


class Change(NamedTuple):
    """A key that has changed."""

    key: str
    event: str
    """The kind of change: `set` if the key now holds a value of any type, otherwise `del` or `expired`."""
    got: Got
    """The key's current values."""


def feed_command(bucket: bytes, on: bool) -> Command:
    """Build the command that turns a bucket's change feed on or off. It is safe to repeat."""
    return Command("KV.FEED", encode(b"KV.FEED", b"ON" if on else b"OFF", bucket), bytes, Safety.READ)


def changes_command(bucket: bytes, cursor: object) -> Command:
    if not isinstance(cursor, str):
        raise CallerError(f"a cursor is a string; got a {type(cursor).__name__}")
    head = listing_head((b"KV.CHANGES", bucket), PAGE_CHANGES, [(b"CURSOR", cursor.encode())])
    return Command("KV.CHANGES", head, list, Safety.READ, timed=True)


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
