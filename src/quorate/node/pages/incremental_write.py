"""The result of a long write that was worked out in steps (`long_writes`), before the write itself runs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from quorate.base.errors import CallerError
from quorate.dynamo.quorum.requests import Outcome
from quorate.dynamo.versions.record_types import TOMBSTONE, Actor, Record
from quorate.node.crdt.changes import Change

if TYPE_CHECKING:
    from quorate.node.leases.takes import VersionRange
    from quorate.node.versions.write_rules import Rules


class IncrementalWrite:
    """It is only a cache: a write that meets another record or has another actor does all the work itself."""

    def __init__(
        self, base: Record | None, changes: tuple[Change, ...], event: tuple[Actor, int, int], linear: bool
    ) -> None:
        """`event`: its actor, its HLC time, and the time in milliseconds. `linear`: as in `Rules`."""
        self.base = base
        self.changes = changes
        self.event = event
        self._linear = linear
        self.minted: Actor = 0
        """The actor, if it is new. The write takes it in place of another new one."""
        self.outcomes: list[Outcome] | CallerError | None = None
        """None: the rehearsal is not finished, or the write cannot be divided."""
        self.result: Record | None = None
        """None: nothing has changed."""
        self.spans: list[VersionRange] = []
        """Of the members that it removes from an always-writable bucket."""

    def builds_on(self, record: Record | None) -> bool:
        base = self.base
        if base is None or record is None:
            return base is record
        if (base.clock, base.elements) != (record.clock, record.elements):
            return False
        # Each attempt at writing an expired register first makes a tombstone, with a time of its own.
        is_deleted = self._linear and all(one.kind == TOMBSTONE for one in (*base.siblings, *record.siblings))
        return is_deleted or base.siblings == record.siblings

    def is_of(self, record: Record | None, changes: Sequence[Change], actor: Actor, linear: bool) -> bool:
        return (self.event[0], self._linear, self.changes) == (actor, linear, tuple(changes)) and self.builds_on(record)

    def fits(self, record: Record | None, changes: Sequence[Change], actor: Actor, linear: bool) -> bool:
        return self.outcomes is not None and self.is_of(record, changes, actor, linear)


class Unrehearsed(Exception):
    """A long write can be repeated when this rehearsal has been finished."""

    def __init__(self, rehearsal: IncrementalWrite, rules: Rules) -> None:
        super().__init__()
        self.rehearsal = rehearsal
        self.rules = rules
