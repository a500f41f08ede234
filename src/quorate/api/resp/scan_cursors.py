"""Maps the integer cursors of SCAN, HSCAN, SSCAN and ZSCAN to positions. A position contains a key, and so does not fit
into the 64 bits that clients allow for a cursor.

A load balancer may send each page to another node. So a node publishes each new position to the others, best effort, on
a reserved channel. A node that lacks a position requests it, and waits briefly.

A node keeps two positions for each scan. Their total number is bounded, and the least recently used are evicted. A
cursor is random, and valid only for the user and the scan that it was made for.
"""

import secrets
from typing import Final

import msgspec

from quorate.base.errors import CallerError
from quorate.base.limits import MIB, SHORT_NAME_BYTES_MAX
from quorate.data.session import Session
from quorate.interface.store import Store

_CURSOR_BITS: Final = 53
"""JavaScript clients cannot represent larger integers exactly."""
_WAITS_MS: Final = (1, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512)
"""The pauses between checks for a position that was requested from other nodes."""
_POSITIONS_LENGTH_MAX: Final = 64 * MIB
"""The limit on the total length of stored positions, which can be very long members. Beyond it, the oldest are
evicted.
"""

CURSOR_MAX: Final = (1 << 63) - 1
CURSOR_CHANNEL: Final = b"\0cursor"


class _Position(msgspec.Struct, frozen=True, array_like=True):
    number: int
    text: str = ""
    """The position. Empty in a message that requests it."""
    before: int = 0
    """The cursor of the previous page."""
    user: str = ""
    subject: bytes = b""
    """Identifies the scanned database or collection."""


class ScanCursors:
    """Maps cursors to positions. As in Redis, the cursor 0 begins and ends a scan."""

    def __init__(self, store: Store, cursors_max: int) -> None:
        self._store = store
        self._cursors_max = cursors_max
        self._local_positions: dict[int, _Position] = {}
        """The positions of this node's clients, least recently used first."""
        self._peer_positions: dict[int, _Position] = {}

    def store_cursor(self, session: Session, subject: bytes, text: str, before: int) -> int:
        """Store the position `text`, and return a new cursor for it. `before` is the previous page's cursor. An empty
        `text` ends the scan, and gives the cursor 0."""
        number = 0
        if not text:
            return number
        while not number or self._find_position(number):
            number = secrets.randbits(_CURSOR_BITS)
        position = _Position(number, text, before, session.account.name, subject)
        self._store_position(self._local_positions, position)
        self._publish_position(position)
        return number

    async def position_of(self, session: Session, subject: bytes, number: int) -> str:
        """Return the position of a cursor. It stays stored, since a client may repeat a page. Raises `CallerError`."""
        if number == 0:
            return ""
        found = self._find_position(number)
        if found is None and self._publish_position(_Position(number)):
            for wait_ms in _WAITS_MS:
                await session.pause(wait_ms)
                if found := self._find_position(number):
                    break
        if found is None or (found.user, found.subject) != (session.account.name, subject):
            raise CallerError(
                f"invalid cursor: this scan has no cursor {number}, or it has expired. Start again with 0"
            )
        self._drop_position(number)
        self._drop_position(found.before)
        self._store_position(self._local_positions, found)
        return found.text

    def on_message(self, message: bytes) -> None:
        """Handle a position, or a request for one, from another node."""
        try:
            position = msgspec.msgpack.decode(message, type=_Position)
        except msgspec.DecodeError, UnicodeDecodeError:
            return
        known = self._find_position(position.number)
        if known is not None and not position.text:
            self._publish_position(known)
        elif known is None and position.text:
            if before := self._find_position(position.before):
                self._drop_position(before.before)
            self._store_position(self._peer_positions, position)

    def _find_position(self, number: int) -> _Position | None:
        return self._local_positions.get(number) or self._peer_positions.get(number)

    def _drop_position(self, number: int) -> None:
        self._local_positions.pop(number, None)
        self._peer_positions.pop(number, None)

    def _store_position(self, positions: dict[int, _Position], position: _Position) -> None:
        positions[position.number] = position
        if len(positions) > self._cursors_max:
            del positions[next(iter(positions))]
        is_long = len(position.text) > SHORT_NAME_BYTES_MAX
        while is_long and sum([len(one.text) for one in positions.values()]) > _POSITIONS_LENGTH_MAX:
            del positions[next(iter(positions))]

    def _publish_position(self, position: _Position) -> bool:
        """Publish a position or a request to the other nodes. Returns False if there are none."""
        store = self._store
        shares = len(store.ring().members) > 1
        if shares:
            store.publish(CURSOR_CHANNEL, msgspec.msgpack.encode(position), True)
        return shares
