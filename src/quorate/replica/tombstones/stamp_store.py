"""Stores *stamps*, which record the latest removal of tombstones in each partition (`replica.tombstones.stamps`).

Each partition has one document in the META space, written in the same write batch as the data. A damaged one counts as
absent, which at worst causes an unnecessary comparison of that partition.
"""

import logging
from typing import Final

import msgspec

from quorate.base.ports import Engine, Space
from quorate.replica.tombstones.stamps import CollectionStamps, Stamps
from quorate.storage.commit_queue import CommitQueue
from quorate.storage.documents import add_checksum, strip_checksum

log = logging.getLogger(__name__)

PREFIX: Final = b"stamps "
"""The key of a partition's stamps is this prefix and the partition's number in 2 bytes."""


def load_stamps(engine: Engine, commits: CommitQueue) -> CollectionStamps:
    """Return the stored stamps. Each change of them is added to the current batch of `commits`."""

    def save(partition: int, stamps: Stamps) -> None:
        commits.put_meta(PREFIX + partition.to_bytes(2, "big"), add_checksum(msgspec.msgpack.encode(stamps)))

    stored: dict[int, Stamps] = {}
    for key, document in engine.scan(Space.META, PREFIX, PREFIX + b"\xff\xff\xff"):
        raw = strip_checksum(document)
        if raw is None:
            log.error("ignoring the damaged note %r of when tombstones were last removed", key)
        else:
            stored[int.from_bytes(key[len(PREFIX) :], "big")] = msgspec.msgpack.decode(raw, type=Stamps)
    return CollectionStamps(stored, save)
