"""A model of the values that reads may return while a bucket is deleted and replaced. It imports nothing from
`quorate`.

A bucket is a series of *periods*, each with one set of keys, its *edition*. A delete or a load begins a new edition,
and a rollback returns to an earlier one. Periods overlap: the next begins when the operator requests the change, and
the current one ends when that request succeeds, or else when no quorum can use its edition any more.

A read is correct if it matches an edition that was live during the read: all its values were written to that edition,
and it is not empty if the key had certainly been written there. Clients never delete single keys.
"""

import math
from dataclasses import dataclass, field


@dataclass
class LivePeriod:
    """The time during which one edition of the bucket's contents may have been live."""

    edition: int
    began_us: float
    ended_us: float = math.inf


@dataclass
class Write:
    key: bytes
    value: bytes
    began_us: float
    acknowledged_us: float = math.inf
    edition: int | None = None
    """For a write of a bulk load, the edition that it belongs to. None for a client's write."""


@dataclass
class Read:
    key: bytes
    values: list[bytes]
    began_us: float
    ended_us: float


@dataclass
class Model:
    """The history of one run: the bucket's editions, and all writes and reads."""

    periods: list[LivePeriod] = field(default_factory=lambda: [LivePeriod(0, 0)])
    writes: list[Write] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)

    def unexplained_reads(self) -> list[str]:
        return [
            f"{read.key!r} has {read.values} at {read.ended_us / 1000:.1f} ms, which no live edition explains"
            for read in self.reads
            if not any(
                self._edition_explains_read(one, read)
                for one in self._editions_live_between(read.began_us, read.ended_us)
            )
        ]

    def _editions_live_between(self, began_us: float, ended_us: float) -> list[int]:
        return sorted({one.edition for one in self.periods if one.began_us <= ended_us and began_us <= one.ended_us})

    def _possible_editions(self, write: Write) -> list[int]:
        """Return the editions that a write may have reached. A failed write may have reached an earlier edition on a
        partitioned node, and a rollback may then expose it.
        """
        if write.edition is not None:
            return [write.edition]
        return self._editions_live_between(
            write.began_us if write.acknowledged_us < math.inf else 0, write.acknowledged_us
        )

    def _edition_explains_read(self, edition: int, read: Read) -> bool:
        writes = [write for write in self.writes if write.key == read.key]
        if not read.values:
            return not any(
                one.acknowledged_us < read.began_us and self._possible_editions(one) == [edition] for one in writes
            )
        by_value = {write.value: write for write in writes}
        return all(value in by_value and edition in self._possible_editions(by_value[value]) for value in read.values)
