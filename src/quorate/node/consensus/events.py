"""The events of this store in a register's history."""

from __future__ import annotations

from quorate.dynamo.versions.dotted_version_vectors import context_of
from quorate.dynamo.versions.new_versions import NewVersions
from quorate.dynamo.versions.record import Actor, Record
from quorate.node.consensus.register_store import Held, marker_after


class OwnEvents:
    """Gives each event its actor and time. `marker` is the one to store beside the record."""

    __slots__ = ("_new_versions", "marker", "minted")

    def __init__(self, new_versions: NewVersions, base: Record | None, held: Held) -> None:
        """`base`: the value that was decided last. `held`: what this node holds."""
        self._new_versions = new_versions
        self.minted: Actor = 0
        """As in `NewVersions.actor_of`."""
        self.marker = held.marker
        if base is not held.register:
            self.marker = marker_after(held, {} if base is None else base.clock)

    def next(self, record: Record | None) -> tuple[Actor, int]:
        """Of the event that follows `record`. Raises `Overloaded` if no epoch is at hand."""
        actor, self.marker = self._new_versions.actor_of(record, self.marker, self.minted)
        self.minted = 0
        return actor, self._new_versions.time_after(context_of(record).time)
