"""What a node offers to a front end whose clients number their attempts: a memory of those that it has refused."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Protocol


class Refusals(Protocol):
    """`request` is a digest that all attempts at one request share. Attempts are numbered from 1."""

    def note(self, request: bytes, attempt: int) -> None:
        """Record that this attempt has ended, and has written nothing."""

    def forget(self, request: bytes) -> None: ...

    def has_refused_before(self, request: bytes, attempt: int) -> bool:
        """True if this node has refused all earlier attempts."""

    def were_refused_before(self, request: bytes, attempt: int) -> Awaitable[bool]:
        """True if some member has refused each earlier attempt. This asks all members."""
