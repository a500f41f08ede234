"""The ring's setting for the *history*: the archive of changes from which any second can be restored."""

from typing import Annotated

import msgspec

from quorate.base.ranges import Count, Reason, Text


class HistorySetting(msgspec.Struct, frozen=True):
    id: Count
    """The ring version that began this history. A history that was stopped or moved is never continued."""
    destination: Reason
    """A folder's absolute path, or an S3 URL."""
    key_id: Text = ""
    """The name of the backup key from which `key` is derived. Empty if the history is not encrypted."""
    key: Annotated[bytes, msgspec.Meta(max_length=32)] = b""
    """One of the ring's secrets, so nodes that are not members lack it. It opens no backup."""

    def __repr__(self) -> str:
        return f"HistorySetting({self.id}, {self.destination!r})"
