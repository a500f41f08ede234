"""Gives a write of a collection's or a counter's elements its actor and time, on the coordinator."""

from collections.abc import Sequence
from typing import Final

from quorate.base.ports import Clock
from quorate.dynamo.store.new_versions import NewVersions
from quorate.dynamo.store.records import PreviousRecord
from quorate.dynamo.versions.record import Record
from quorate.replica.new_versions import NodeVersions
from quorate.values.collections.partial_records import RecordWrite
from quorate.values.elements.changes import PATCH, SAVE_STRING, Change
from quorate.values.expiry.late_extensions import expired_strings_to_keep
from quorate.values.pages.page_set import PageSet
from quorate.values.plain.conditional_writes import can_take_earlier_time
from quorate.values.versions.contexts import time_of
from quorate.values.versions.write_rules import WriteRules


def _keeps_expired_strings(change: Change) -> bool:
    """True if `change` leaves the key's expired strings in the record."""
    return change.action in (PATCH, SAVE_STRING)


class ElementVersions:
    """Begins the writes of the merging path."""

    def __init__(self, versions: NewVersions, node_versions: NodeVersions, clock: Clock) -> None:
        self._versions: Final = versions
        self._node_versions: Final = node_versions
        self._clock: Final = clock

    def change_elements(
        self,
        found: PreviousRecord,
        requests: Sequence[tuple[Change, ...]],
        rules: WriteRules,
        paging: tuple[PageSet, int],
        size_bytes: int = -1,
        early_time: int = 0,
    ) -> tuple[RecordWrite, int]:
        """Begin one write that applies `requests` to the collection or counter that was `found`. Also returns the
        record's marker.

        `paging` is the key's `PageSet` and the fanout of its trees. `size_bytes` is the size of the stored record (-1:
        unknown). For `early_time`, see `time_of_event`. Raises `Overloaded` if no new actor is available, and
        `StorageError`.
        """
        record = found.record
        changes = [change for changes in requests for change in changes]
        incremental = paging[0].incremental
        minted = incremental.minted if incremental is not None and incremental.builds_on(record) else 0
        actor, marker = self._node_versions.actor_of(record, found.marker, minted)
        now_ms = self._clock.wall_ms()
        if record is not None and record.siblings and any(map(_keeps_expired_strings, changes)):
            # An expired string stays in the record here, so do not reuse its actor: a sibling must be its actor's
            # latest write.
            spared = [one.actor for one in expired_strings_to_keep(record, now_ms, rules)]
            if actor in spared:
                seen = {other: counter for other, counter in record.clock.items() if other not in spared}
                actor, marker = self._versions.choose_actor(record, marker, seen)
        time = self.time_of_event(record, now_ms, early_time)
        return RecordWrite(paging[0], record, changes, (actor, time, now_ms), rules, paging[1], size_bytes), marker

    def time_of_event(self, record: Record | None, now_ms: int, early_time: int) -> int:
        """The HLC time for a write of elements: normally now. A conditional write proposes an `early_time`
        (`values.plain.conditional_writes`), which is used if it is after the record's last write and any past
        expiry."""
        if early_time and can_take_earlier_time(record, early_time, now_ms):
            return early_time
        return self._node_versions.time_after(time_of(record))
