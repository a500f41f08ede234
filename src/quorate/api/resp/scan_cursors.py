"""Positions of SCAN, HSCAN, SSCAN and ZSCAN. Redis's cursors are integers and ours are text, so nodes remember which
integer stands for which position.

A load balancer may send each page to another node. So a node sends each new position to the others, best effort, on a
channel that clients cannot use. A node that lacks a position asks the others for it, and waits a moment.

A node keeps a bounded number of its own positions, and as many of other nodes. The least recently used one is dropped
first. A scan takes two places however many pages it has: a client that comes with a cursor has no use for the one
before.

A position contains a name, so it is valid only for the user who got it, and for what that user scans. Its number is
random, so that it does not reveal how many scans there are.

Rejected: packing the position into the integer. Clients in typed languages read cursors as 64 bits, and a position is a
partition and a key.
"""

from __future__ import annotations

import secrets
from typing import Final

import msgspec

from quorate.base.errors import CallerError
from quorate.data.session import Session
from quorate.node.store import Store

_NUMBER_BITS: Final = 53
"""JavaScript clients read no larger integers."""
_WAITS_MS: Final = (1, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512)
"""Between looks for a position that another node may be sending."""

CURSOR_MAX: Final = (1 << 63) - 1
CURSOR_CHANNEL: Final = b"\0cursor"


class _Position(msgspec.Struct, frozen=True, array_like=True):
    number: int
    text: str = ""
    """Empty in a message that asks for the position."""
    before: int = 0
    """The number of the page before."""
    user: str = ""
    subject: bytes = b""
    """What is scanned."""


class ScanCursors:
    """A map from integers to cursors. 0 is Redis's beginning and end, and stands for the empty text."""

    def __init__(self, store: Store, cursors_max: int) -> None:
        self._store = store
        self._cursors_max = cursors_max
        self._own: dict[int, _Position] = {}
        """The least recently used first."""
        self._foreign: dict[int, _Position] = {}

    def number_of(self, session: Session, subject: bytes, text: str, before: int) -> int:
        """Remember the position to which the page `before` has led; 0 if it is the end."""
        number = 0
        if not text:
            return number
        while not number or self._find(number):
            number = secrets.randbits(_NUMBER_BITS)
        position = _Position(number, text, before, session.account.name, subject)
        self._keep(self._own, position)
        self._send(position)
        return number

    async def text_of(self, session: Session, subject: bytes, number: int) -> str:
        """The position, which stays remembered because a client may ask again. Raises `CallerError`."""
        if number == 0:
            return ""
        found = self._find(number)
        if found is None and self._send(_Position(number)):
            for wait_ms in _WAITS_MS:
                await session.pause(wait_ms)
                if found := self._find(number):
                    break
        if found is None or (found.user, found.subject) != (session.account.name, subject):
            raise CallerError(
                f"invalid cursor: this scan has no cursor {number}, or it has expired. Start again with 0"
            )
        self._drop(number)
        self._drop(found.before)
        self._keep(self._own, found)
        return found.text

    def on_message(self, message: bytes) -> None:
        """Handle a position, or a request for one, from another node."""
        try:
            position = msgspec.msgpack.decode(message, type=_Position)
        except (msgspec.DecodeError, UnicodeDecodeError):
            return
        known = self._find(position.number)
        if known is not None and not position.text:
            self._send(known)
        elif known is None and position.text:
            if before := self._find(position.before):
                self._drop(before.before)
            self._keep(self._foreign, position)

    def _find(self, number: int) -> _Position | None:
        return self._own.get(number) or self._foreign.get(number)

    def _drop(self, number: int) -> None:
        self._own.pop(number, None)
        self._foreign.pop(number, None)

    def _keep(self, positions: dict[int, _Position], position: _Position) -> None:
        positions[position.number] = position
        if len(positions) > self._cursors_max:
            del positions[next(iter(positions))]

    def _send(self, position: _Position) -> bool:
        """False if no other node could use it."""
        store = self._store
        shares = len(store.ring().members) > 1
        if shares:
            store.publish(CURSOR_CHANNEL, msgspec.msgpack.encode(position), True)
        return shares
