"""The result of a put or delete."""

from __future__ import annotations

from quorate.values.versions.context_tokens import ALONE_SUFFIX


class WriteContext(str):
    """The context that covers a write. Pass it to the put that replaces the value."""

    __slots__ = ()

    @property
    def is_alone(self) -> bool:
        """True if only one host has the write so far, because it reaches no other (`when_alone=accept`)."""
        return self.endswith(ALONE_SUFFIX)
