"""The result of a long write that was worked out in steps (`long_writes`), before the write itself runs."""

from __future__ import annotations

from collections.abc import Sequence

from quorate.core.changes import Change, Outcome
from quorate.core.errors import CallerError
from quorate.core.record_types import Actor, Record


class Rehearsal:
    """It is only a cache: a write that meets another record or has another actor does all the work itself."""

    def __init__(
        self, base: Record | None, changes: tuple[Change, ...], event: tuple[Actor, int, int], linear: bool
    ) -> None:
        """`event`: its actor, its HLC time, and the time in milliseconds. `linear`: as in `Rules`."""
        self._base = base
        self.changes = changes
        self.event = event
        self._linear = linear
        self.minted: Actor = 0
        """The actor, if it is new. The write takes it in place of another new one."""
        self.outcomes: list[Outcome] | CallerError | None = None
        """None: the rehearsal is not finished."""
        self.result: Record | None = None
        """None: nothing has changed."""

    def builds_on(self, record: Record | None) -> bool:
        base = self._base
        if base is None or record is None:
            return base is record
        return (base.clock, base.siblings, base.cells) == (record.clock, record.siblings, record.cells)

    def fits(self, record: Record | None, changes: Sequence[Change], actor: Actor, linear: bool) -> bool:
        is_same_write = (self.event[0], self._linear, self.changes) == (actor, linear, tuple(changes))
        return self.outcomes is not None and is_same_write and self.builds_on(record)
