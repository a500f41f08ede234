"""Computes a replica's reply to a put that conflicts with a large collection. The scan runs in short steps
(`values.collections.conflicts`)."""

from collections.abc import Callable
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.limits import CONFLICT_SCANS_MAX
from quorate.base.node_ports import Ports
from quorate.net.messages import Status
from quorate.net.waits import pause, run
from quorate.replica.pages.held_trees import CONFLICT_SCAN_HOLDER
from quorate.replica.pages.store import PageStore
from quorate.values.collections.conflicts import PagedConflict, conflict_report_with_trees, report_conflict_in_steps
from quorate.values.pages.layout import roots_of
from quorate.values.plain.second_round import ConflictReport

_SCAN_HOLDERS: Final = range(CONFLICT_SCAN_HOLDER, CONFLICT_SCAN_HOLDER - CONFLICT_SCANS_MAX, -1)


class ConflictReplies:
    """Computes conflict replies. Each may scan a whole collection, so at most `CONFLICT_SCANS_MAX` run at once."""

    def __init__(self, ports: Ports, store: PageStore) -> None:
        self._ports = ports
        self._page_store = store
        self._free_holders = list(_SCAN_HOLDERS)

    def report_conflict(self, conflict: PagedConflict, reply: Callable[[ConflictReport | Status], None]) -> None:
        """Reply with the local versions that conflict with the put. On failure, reply with an error, which does not
        count towards the write quorum."""
        if (found := conflict_report_with_trees(conflict)) is not None:
            reply(found)
        elif self._free_holders:
            run(self._conflict_report(conflict, self._free_holders.pop()), reply)
        else:
            reply(Status.OVERLOADED)

    async def _conflict_report(self, conflict: PagedConflict, holder: int) -> ConflictReport | Status:
        store, key = self._page_store, conflict.key
        steps = report_conflict_in_steps(store.of(key), conflict)
        store.holds.hold(key, holder, roots_of(conflict.merged.elements))
        found: ConflictReport | Status
        try:
            while True:
                next(steps)
                await pause(self._ports, 0)
        except StopIteration as end:
            found = end.value
        except StorageError as error:
            store.restore(error)
            found = Status.FENCED
        store.holds.hold(key, holder, [])
        self._free_holders.append(holder)
        return found
