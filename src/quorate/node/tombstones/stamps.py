"""Tombstone collection stamps: how a store finds out that tombstones were collected without it (see
`node.tombstones.rules`).

Nothing is collected unless every member has confirmed that it holds no older copy. But a store can be set back to an
older state afterwards, from a snapshot or a copied disk. It then holds old copies again and has forgotten that it
confirmed anything. So each collection carries a stamp, a number that only grows within a partition, and each store
keeps two per partition:

- `confirmed`: the latest proof that it confirmed. It is written with the confirmation, so it is set back with the data.
- `collected`: the latest collection that it knows of. Every member writes it before anything is removed.

Members compare them when they connect. A store whose `confirmed` is below the `collected` of any peer has missed a
collection: what it holds of that partition may be older than what was collected.

A stamp has two parts. The lower one, its *time*, is at least the horizon of its collection (Unix milliseconds), so that
everything that was collected is older. It is also above that of every earlier stamp of the partition, like a Lamport
clock, whatever wall clocks do. The upper one says by which ring "every member" was meant: it is the highest number that
a member had been given by then. Members with a higher number joined later. Or they had joined, and those who collected
did not know: a founder that is set back to when it was alone is every member by its own ring. In both
cases the collection says nothing about what they hold, so they have not missed it, and take no notice. And since the
ring counts first, a collection by an outdated ring never covers up an earlier one by a newer ring.

Invariants: a store confirms only ascending stamps, so `confirmed` covers every collection up to it; `missed` is empty
in a store that was never set back; stamps decrease only in a store that was.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

Stamps = tuple[int, int]
"""(confirmed, collected) of one partition; 0: none."""

NONE: Stamps = (0, 0)

FOUNDER: Final = 1
"""The number of a member that founded its cluster alone."""
TIME_BITS: Final = 48
_TIME_MASK: Final = (1 << TIME_BITS) - 1


def make_stamp(last_number: int, time_ms: int) -> int:
    """The stamp of a collection by a ring whose highest member number ever given is `last_number`."""
    return last_number << TIME_BITS | time_ms


def time_of(stamp: int) -> int:
    """What was collected with this stamp is older (Unix milliseconds)."""
    return stamp & _TIME_MASK


def number_of(stamp: int) -> int:
    """The highest number that a member had been given by then."""
    return stamp >> TIME_BITS


class CollectionStamps:
    """The stamps of one store, by partition."""

    def __init__(self, stored: Mapping[int, Stamps]) -> None:
        self.stamps = dict(stored)
        """Partitions without any stamp are left out."""
        self._latest_ms = {partition: max(map(time_of, pair)) for partition, pair in stored.items()}
        """Partition → the latest time of any stamp that this store has ever heard of."""
        self.missed = {partition: pair[1] for partition, pair in stored.items() if pair[0] < pair[1]}
        """Partition → the stamp of the latest collection, where this store did not take part in it."""

    def next_stamp(self, partitions: Iterable[int], last_number: int, horizon_ms: int) -> int:
        """The stamp for a new proof about these partitions, by a ring with this `last_number`."""
        return make_stamp(last_number, max(horizon_ms, self.latest_ms(partitions) + 1))

    def latest_ms(self, partitions: Iterable[int]) -> int:
        """The latest time of any stamp that this store has heard of in any of these partitions."""
        return max((self._latest_ms.get(partition, 0) for partition in partitions), default=0)

    def heard(self, partitions: Iterable[int], time_ms: int) -> None:
        """A peer knows a stamp with this time: this store's next one will be above it."""
        for partition in partitions:
            self._latest_ms[partition] = max(self._latest_ms.get(partition, 0), time_ms)

    def may_confirm(self, partitions: Iterable[int], stamp: int) -> bool:
        """Is `stamp` above all that this store confirmed in these partitions, and did it miss no collection there?"""
        return all(partition not in self.missed and self._is_above(partition, stamp) for partition in partitions)

    def _is_above(self, partition: int, stamp: int) -> bool:
        confirmed = self.stamps.get(partition, NONE)[0]
        return stamp > confirmed and time_of(stamp) > time_of(confirmed)

    def has(self, partitions: Iterable[int], stamp: int) -> bool:
        """Has this store confirmed this stamp in these partitions, or a later one, and is its word still good?"""
        return all(
            partition not in self.missed and self.stamps.get(partition, NONE)[0] >= stamp for partition in partitions
        )

    def confirm(self, partitions: Iterable[int], stamp: int) -> None:
        """This store confirms the proof with this stamp."""
        for partition in partitions:
            confirmed, collected = self.stamps.get(partition, NONE)
            assert confirmed < stamp, "stamps are confirmed in ascending order"
            self.stamps[partition] = stamp, collected
        self.heard(partitions, time_of(stamp))

    def conclude(self, partitions: Iterable[int], stamp: int) -> None:
        """All members have confirmed the proof with this stamp: from now on its records may be removed anywhere."""
        for partition in partitions:
            confirmed, collected = self.stamps.get(partition, NONE)
            assert confirmed >= stamp, "a collection follows its proof"
            self.stamps[partition] = confirmed, max(collected, stamp)

    def meet(self, theirs: Mapping[int, Stamps], number: int) -> list[int]:
        """Compare with what a peer knows: the partitions in which its word is news to this store.

        `number` is that of this member, or 0 if its store holds nothing: then it has missed all that there was, since
        it cannot tell others what is an old copy before it is filled.
        """
        news = []
        for partition, pair in theirs.items():
            self.heard((partition,), max(map(time_of, pair)))
            confirmed, collected = self.stamps.get(partition, NONE)
            latest = pair[1]
            if latest <= collected or latest >> TIME_BITS < number:
                continue
            self.stamps[partition] = confirmed, latest
            news.append(partition)
            if latest > confirmed:
                self.missed[partition] = latest
        return news

    def compare_alone(self, theirs: Mapping[int, Stamps]) -> list[int]:
        """For the founder: compare with a later member that holds data. Returns the partitions that differ.

        What the founder collected while it was alone, every member took over when it joined. If one knows otherwise,
        this store was set back to that time, and nothing that it has confirmed since counts.
        """
        differing = []
        for partition, (_, own) in self.stamps.items():
            known = theirs.get(partition, NONE)[1]
            if own != known and max(own, known) >> TIME_BITS <= FOUNDER and partition not in self.missed:
                differing.append(partition)
        self.stamps.update(dict.fromkeys(differing, NONE))
        return differing

    def catch_up(self, partition: int) -> None:
        """This store holds nothing any more that is older than what was collected in `partition`."""
        collected = self.missed.pop(partition)
        self.stamps[partition] = collected, collected
