"""Remembers what a key's vector clock was just before a put reached this replica indirectly.

A put can arrive through repair, or inside a later increment, before its own message does. When that message arrives,
the replica must decide which elements were written before the put. Timestamps may be skewed, so the replica uses the
remembered vector clock (`values.plain.second_round`).

If it has not remembered the clock, the replica reports the elements to the put's coordinator. That node removes them,
or, if they may be newer than the put, reports the put's outcome as unknown.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from quorate.base.limits import ARRIVALS_MAX
from quorate.dynamo.versions.record import Record, VersionVector
from quorate.dynamo.versions.version_vectors import covers, descends
from quorate.values.crdt.missed_writes import put_writers
from quorate.values.elements.elements import has_data_elements

EMPTY_CLOCK: Final[VersionVector] = {}


def _shows_race(known: VersionVector, theirs: Record) -> bool:
    """True if `theirs` covers a put that the clock `known` lacks, and other writes may have raced with that put."""
    is_alone = len(theirs.siblings) == 1 and not has_data_elements(theirs.elements) and descends(theirs.clock, known)
    if is_alone and not covers(known, *theirs.siblings[0].dot):
        return False
    return bool(put_writers(theirs, known))


class Arrivals:
    """Keeps the vector clocks that keys had before recent puts, in a bounded table in memory. When the newer half is
    full, the older half is dropped."""

    def __init__(self, may_lack_writes: Callable[[bytes], bool]) -> None:
        self._clocks: dict[tuple[bytes, int, int], VersionVector] = {}
        """For a storage key and a put's dot, the key's clock before that put arrived."""
        self._older_clocks: dict[tuple[bytes, int, int], VersionVector] = {}
        self.raced: OrderedDict[bytes, None] = OrderedDict()
        """The keys on which a put ran concurrently with other writes, and may still overwrite them
        (`node.available.merging.open_puts`)."""
        self._may_lack_writes = may_lack_writes
        """Returns True while this node is still copying the key from other replicas. No clock is remembered then,
        because elements that are older than a put may arrive after it."""

    def record_arrival(self, key: bytes, known: VersionVector, theirs: Record) -> None:
        """Remember `known`, the key's clock before `theirs` is merged, for each put that is new in `theirs`."""
        for sibling in theirs.siblings:
            actor, counter = sibling.actor, sibling.counter
            if not covers(known, actor, counter) and not self._may_lack_writes(key):
                if len(self._clocks) >= ARRIVALS_MAX:
                    self._older_clocks, self._clocks = self._clocks, {}
                self._clocks[key, actor, counter] = known
        if theirs.siblings and _shows_race(known, theirs):
            self.raced[key] = None
            if len(self.raced) > ARRIVALS_MAX:
                self.raced.popitem(last=False)

    def known_before(self, key: bytes, put: Record) -> VersionVector | None:
        """The key's clock before the only sibling of `put` arrived, or None if this node does not know it."""
        if len(put.siblings) != 1:
            return None
        name = (key, put.siblings[0].actor, put.siblings[0].counter)
        return self._clocks.get(name, self._older_clocks.get(name))
