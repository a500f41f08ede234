"""Numbers the register writes that this node forwards, so that it can repeat them safely (`completions`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from quorate.node.requests import Delivery, PutRequest


class Deliveries:
    """Tracks this node's forwarded writes that have no reply yet."""

    __slots__ = ("_last", "_member", "_open")

    def __init__(self, member: int) -> None:
        self._member = member
        self._last = 0
        self._open: dict[tuple[bytes, bytes], list[int]] = {}
        """(bucket, key) → the numbers of its unanswered writes, in ascending order."""

    def open(
        self, request: PutRequest, reply: Callable[[Any], None], incarnation: int, ring_version: int
    ) -> tuple[PutRequest, Callable[[Any], None]]:
        """Label `request` with a new `Delivery`, and wrap `reply` so that calling it closes the delivery."""
        self._last = number = self._last + 1
        key = (request.bucket, request.key)
        numbers = self._open.setdefault(key, [])
        numbers.append(number)

        def close(result: Any) -> None:
            numbers.remove(number)
            if not numbers:
                del self._open[key]
            reply(result)

        return replace(request, delivery=Delivery(self._member, incarnation, number, numbers[0], ring_version)), close
