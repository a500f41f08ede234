"""Lets a store detect that it has missed a garbage collection of tombstones, called a *collection* below.

A store restored from a backup may hold deleted values whose tombstones are gone elsewhere. To detect this, each
collection has a *stamp*, a number that grows within a partition, and each store keeps two stamps for each partition:

- `confirmed`: the latest collection that it has agreed to. This is written with the data, and so is restored with it.
- `collected`: the latest collection that it knows of. Every member writes this before anything is removed.

Members compare stamps when they connect. A store has missed a collection if its `confirmed` is below a peer's
`collected`.

The low bits of a stamp are its *time*. Like a Lamport clock, it is later than all removed records and all earlier
stamps of the partition. The high bits are the highest member number issued so far. A member with a higher number joined
later, so it ignores that collection. The high bits also make a collection under a newer ring sort after any under an
outdated one.

Invariant: a store confirms stamps only in ascending order, so `confirmed` covers every collection up to it.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

Stamps = tuple[int, int]
"""Identifies two garbage collections of one partition: the latest that this store has agreed to (`confirmed`), and the
latest that it knows of (`collected`). 0 means none."""

NO_STAMPS: Stamps = (0, 0)

FOUNDER_NUMBER: Final = 1
"""The member number of the node that created the cluster."""
TIME_BITS: Final = 48
_TIME_MASK: Final = (1 << TIME_BITS) - 1


def make_stamp(last_number: int, time_ms: int) -> int:
    """Make the stamp of a garbage collection at `time_ms`. `last_number` is the highest member number issued so far."""
    return last_number << TIME_BITS | time_ms


def time_of(stamp: int) -> int:
    """The time of a stamp, in Unix milliseconds. Everything that its garbage collection removed is older."""
    return stamp & _TIME_MASK


def last_member_number_of(stamp: int) -> int:
    """The highest member number that had been issued when the stamp was made."""
    return stamp >> TIME_BITS


class CollectionStamps:
    """Tracks, for each partition, the latest garbage collections that this store has agreed to or missed."""

    def __init__(self, stored: Mapping[int, Stamps], save: Callable[[int, Stamps], None] = lambda *_: None) -> None:
        self._save_stamps = save
        self.stamps = dict(stored)
        """Maps a partition to its (confirmed, collected) stamps. Partitions without stamps are absent."""
        self._latest_ms = {partition: max(map(time_of, pair)) for partition, pair in stored.items()}
        """Partition → the latest time of any stamp that this store has seen."""
        self.missed = {partition: pair[1] for partition, pair in stored.items() if pair[0] < pair[1]}
        """Maps each partition in which this store has missed a garbage collection to the stamp of the latest such
        collection. Usually empty."""

    def next_stamp(self, partitions: Iterable[int], last_number: int, horizon_ms: int) -> int:
        """Make the stamp for a new garbage collection in `partitions`. `last_number` is the highest member number."""
        return make_stamp(last_number, max(horizon_ms, self.latest_ms(partitions) + 1))

    def latest_ms(self, partitions: Iterable[int]) -> int:
        """The latest time of any stamp that this store has seen in `partitions`."""
        return max((self._latest_ms.get(partition, 0) for partition in partitions), default=0)

    def observe_time(self, partitions: Iterable[int], time_ms: int) -> None:
        """Record that a peer knows a stamp with this time, so that this store's next stamp is later."""
        for partition in partitions:
            self._latest_ms[partition] = max(self._latest_ms.get(partition, 0), time_ms)

    def may_confirm(self, partitions: Iterable[int], stamp: int) -> bool:
        """True if this store may agree to the garbage collection `stamp`. In each of `partitions`, the stamp must be
        later than the last confirmed one, and the store must have missed no collection."""
        return all(
            partition not in self.missed and self._is_after_confirmed(partition, stamp) for partition in partitions
        )

    def _is_after_confirmed(self, partition: int, stamp: int) -> bool:
        confirmed = self.stamps.get(partition, NO_STAMPS)[0]
        return stamp > confirmed and time_of(stamp) > time_of(confirmed)

    def has(self, partitions: Iterable[int], stamp: int) -> bool:
        """True if, in each of `partitions`, this store has confirmed `stamp` or a later one, and has missed no
        collection."""
        return all(
            partition not in self.missed and self.stamps.get(partition, NO_STAMPS)[0] >= stamp
            for partition in partitions
        )

    def confirm(self, partitions: Iterable[int], stamp: int) -> None:
        """Record that this store agrees to the garbage collection with `stamp`."""
        for partition in partitions:
            confirmed, collected = self.stamps.get(partition, NO_STAMPS)
            assert confirmed < stamp, "stamps are confirmed in ascending order"
            self._set_stamps(partition, (stamp, collected))
        self.observe_time(partitions, time_of(stamp))

    def record_all_confirmed(self, partitions: Iterable[int], stamp: int) -> None:
        """Record that all members have confirmed the garbage collection `stamp`. From now on, any replica may remove
        the records that it covers."""
        for partition in partitions:
            confirmed, collected = self.stamps.get(partition, NO_STAMPS)
            assert confirmed >= stamp, "a collection follows its proof"
            self._set_stamps(partition, (confirmed, max(collected, stamp)))

    def merge_peer_stamps(self, theirs: Mapping[int, Stamps], number: int) -> list[int]:
        """Merge a peer's stamps, and return the partitions in which the peer knew of a later garbage collection.

        `number` is this node's member number, used to ignore collections from before the node joined. Pass 0 if the
        store is empty. It then counts as having missed every collection, so peers do not assume that the records it
        lacks were deleted.
        """
        news = []
        for partition, pair in theirs.items():
            self.observe_time((partition,), max(map(time_of, pair)))
            confirmed, collected = self.stamps.get(partition, NO_STAMPS)
            latest = pair[1]
            if latest <= collected or latest >> TIME_BITS < number:
                continue
            self._set_stamps(partition, (confirmed, latest))
            news.append(partition)
            if latest > confirmed:
                self.missed[partition] = latest
        return news

    def reset_single_node_stamps(self, theirs: Mapping[int, Stamps]) -> list[int]:
        """Reset the stamps that differ from a peer's and date from when the cluster had a single node. Returns their
        partitions.

        Only the founding node calls this. Every later member adopted those stamps when it joined. So a difference means
        that the founder was restored from a backup of that time, and its collections since the restore are void.
        """
        differing = []
        for partition, (_, own) in self.stamps.items():
            known = theirs.get(partition, NO_STAMPS)[1]
            if own != known and max(own, known) >> TIME_BITS <= FOUNDER_NUMBER and partition not in self.missed:
                differing.append(partition)
        for partition in differing:
            self._set_stamps(partition, NO_STAMPS)
        return differing

    def catch_up(self, partition: int) -> None:
        """Record that this store has caught up in `partition`: it holds nothing that the missed garbage collection
        removed."""
        collected = self.missed.pop(partition)
        self._set_stamps(partition, (collected, collected))

    def _set_stamps(self, partition: int, stamps: Stamps) -> None:
        self.stamps[partition] = stamps
        self._save_stamps(partition, stamps)
