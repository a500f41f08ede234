"""The rows of the META space that a node writes while the cluster keeps a history (`node.admin.history.marks`).

Rows that begin with the byte 255 are part of backups and of the history. So a store that is rolled forward to some
second describes itself, as a part of a backup must.
"""

from typing import Final

import msgspec

from quorate.interface.backups.history import Position
from quorate.metadata.users import User
from quorate.replica.consensus.tail_store import PREFIX as TAIL_PREFIX
from quorate.storage.documents import strip_checksum

MARK_KEY: Final = b"\xffhistory mark"
"""The latest `Mark`. It is the last row of its write batch."""
RING_KEY: Final = b"\xffhistory ring"
"""The `RingRow`, which is written with the first mark after it has changed. So are the next two."""
TRACES_KEY: Final = b"\xffhistory traces"
STANDING_KEY: Final = b"history standing"
"""The node's `Standing`, which the shipper moves into the descriptions of its segments."""

ARCHIVED_PREFIXES: Final = (b"\xff", TAIL_PREFIX)
"""The other rows of the META space never leave the node, because they include the cluster's secrets."""


class Mark(msgspec.Struct, frozen=True, array_like=True):
    history: int
    position: Position
    epochs: int
    """An upper bound of the epochs in this node's actor ids."""


class RingRow(msgspec.Struct, frozen=True):
    metadata: bytes
    """`ClusterMetadata` without its secrets, as msgpack."""
    users: dict[str, User]


def decode_mark(row: bytes) -> Mark:
    """Raises `ValueError` if the row is damaged."""
    return msgspec.msgpack.decode(strip_checksum(row) or b"", type=Mark)
