"""Stores *stamps*, which record the latest removal of tombstones in each partition (`node.tombstones.stamps`).

Each partition has one document in the META space, written in the same batch as the data. A damaged one counts as
absent, which at worst causes an unnecessary comparison of that partition.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from quorate.base.ports import Engine, Space
from quorate.node.tombstones.stamps import CollectionStamps, Stamps
from quorate.storage.commit_queue import CommitQueue
from quorate.storage.documents import opened, sealed

log = logging.getLogger(__name__)

PREFIX: Final = b"stamps "
"""The key of a partition's stamps is this prefix and the partition's number in 2 bytes."""


class StampStore(CollectionStamps):
    """Extends `CollectionStamps` to write every change to the disk, through the commit queue."""

    def __init__(self, engine: Engine, commits: CommitQueue) -> None:
        self._commits = commits
        stored: dict[int, Stamps] = {}
        for key, document in engine.scan(Space.META, PREFIX, PREFIX + b"\xff\xff\xff"):
            raw = opened(document)
            if raw is None:
                log.error("the collection stamps under %r are damaged, and count as none", key)
            else:
                stored[int.from_bytes(key[len(PREFIX) :], "big")] = msgspec.msgpack.decode(raw, type=Stamps)
        super().__init__(stored)

    def confirm(self, partitions: Iterable[int], stamp: int) -> None:
        super().confirm(partitions, stamp)
        self._write(partitions)

    def conclude(self, partitions: Iterable[int], stamp: int) -> None:
        super().conclude(partitions, stamp)
        self._write(partitions)

    def meet(self, theirs: Mapping[int, Stamps], number: int) -> list[int]:
        news = super().meet(theirs, number)
        self._write(news)
        return news

    def compare_alone(self, theirs: Mapping[int, Stamps]) -> list[int]:
        differing = super().compare_alone(theirs)
        self._write(differing)
        return differing

    def catch_up(self, partition: int) -> None:
        super().catch_up(partition)
        self._write((partition,))

    def _write(self, partitions: Iterable[int]) -> None:
        """Queue the stamps of `partitions` in the current batch."""
        for partition in partitions:
            document = sealed(msgspec.msgpack.encode(self.stamps[partition]))
            self._commits.put_meta(PREFIX + partition.to_bytes(2, "big"), document)
