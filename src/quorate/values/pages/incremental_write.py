"""An *incremental write* changes very many members of a collection, so it is precomputed in steps
(`values.collections.long_writes`)."""

from collections.abc import Sequence

from quorate.base.errors import CallerError
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.record_types import TOMBSTONE, Actor, Record
from quorate.values.elements.changes import Change, VersionRange
from quorate.values.versions.write_rules import WriteRules


class IncrementalWrite:
    """A precomputed write. It is only a cache, which is ignored if the record or the actor has changed since."""

    def __init__(
        self, base: Record | None, changes: tuple[Change, ...], event: tuple[Actor, int, int], linear: bool
    ) -> None:
        """`event` is the write's actor, HLC time and Unix time in ms. `linear` means `conflicts=none`."""
        self.base = base
        self.changes = changes
        self.event = event
        self._is_conflicts_none = linear
        self.minted: Actor = 0
        """The new vector-clock actor that was created during the precomputation, or 0. The final write reuses it."""
        self.outcomes: list[Outcome] | CallerError | None = None
        """The outcome of each change. None if the steps have not finished, or the write cannot be divided."""
        self.result: Record | None = None
        """The new record, or None if the write changes nothing."""
        self.spans: list[VersionRange] = []
        """The versions of the members that the write removes, in an always-writable bucket."""

    def builds_on(self, record: Record | None) -> bool:
        """True if `record` still equals the record on which the write was precomputed."""
        base = self.base
        if base is None or record is None:
            return base is record
        if (base.clock, base.elements) != (record.clock, record.elements):
            return False
        # Ignore differing tombstones: under `conflicts=none`, each attempt to write an expired key makes a new one.
        is_deleted = self._is_conflicts_none and all(
            one.kind == TOMBSTONE for one in (*base.siblings, *record.siblings)
        )
        return is_deleted or base.siblings == record.siblings

    def is_same_write(self, record: Record | None, changes: Sequence[Change], actor: Actor, linear: bool) -> bool:
        return (self.event[0], self._is_conflicts_none, self.changes) == (
            actor,
            linear,
            tuple(changes),
        ) and self.builds_on(record)

    def fits(self, record: Record | None, changes: Sequence[Change], actor: Actor, linear: bool) -> bool:
        """True if the precomputation has finished, and was made for these `changes` by this `actor` on this
        `record`."""
        return self.outcomes is not None and self.is_same_write(record, changes, actor, linear)


class NeedsSteps(Exception):
    """Raised by a long write that must first be computed in steps. The write can be repeated after that."""

    def __init__(self, incremental: IncrementalWrite, rules: WriteRules) -> None:
        super().__init__()
        self.incremental = incremental
        self.rules = rules
