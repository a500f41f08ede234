"""The events of this store in a register's history."""

from __future__ import annotations

from quorate.dynamo.versions.record import Actor, Record
from quorate.node.consensus.register_store import Held, marker_after
from quorate.node.versions.contexts import context_of
from quorate.node.versions.new_versions import NodeVersions


class OwnEvents:
    """Chooses the actor and time of each version that a proposer creates. Store `marker` beside the resulting
    record."""

    __slots__ = ("_new_versions", "marker", "minted")

    def __init__(self, new_versions: NodeVersions, base: Record | None, held: Held) -> None:
        """`base` is the register's latest value among a majority, and `held` is the local copy."""
        self._new_versions = new_versions
        self.minted: Actor = 0
        """An actor that an incremental write has already created for the next version; 0 if there is none."""
        self.marker = held.marker
        if base is not held.register:
            self.marker = marker_after(held, {} if base is None else base.clock)

    def next(self, record: Record | None) -> tuple[Actor, int]:
        """Return the actor and time of the version after `record`. Raises `Overloaded` if no new actor is available."""
        actor, self.marker = self._new_versions.actor_of(record, self.marker, self.minted)
        self.minted = 0
        return actor, self._new_versions.time_after(context_of(record).time)
