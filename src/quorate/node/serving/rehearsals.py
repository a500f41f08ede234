"""Has a long write worked out in steps (`core.pages.long_writes`) while it holds its key's turn."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from quorate.core.causality.cell_events import Rules
from quorate.core.causality.dotted_version_vectors import context_of
from quorate.core.errors import Overloaded, StorageError
from quorate.core.pages.long_writes import rehearsing
from quorate.core.pages.page_set import PageSet
from quorate.core.pages.rehearsal import Rehearsal
from quorate.core.record_types import Record
from quorate.core.store import Failure
from quorate.node.peers.steps import pause, run
from quorate.node.serving.key_queues import WaitingRequest

if TYPE_CHECKING:
    from quorate.node.serving.coordinator import Coordinator

_UNSAVED_PAGES_MAX: Final = 1_024
"""Fewer are stored with the record, and sent ahead of it."""
_HOLDER: Final = 0
_TOO_LATE: Final = Failure(
    "unavailable", "the write could not be prepared in time; change fewer members in one command"
)
_BROKEN: Final = Failure("unavailable", "an internal error has ended the write; the log has more")


def rehearse(
    coordinator: Coordinator,
    pages: PageSet,
    one: WaitingRequest,
    found: tuple[Record | None, int],
    rules: Rules,
    then: Callable[[Failure | None], None],
) -> None:
    """Set `pages.rehearsal` for the record and marker that were `found`. After a failure, nothing has been written."""

    async def guarded() -> Failure | None:
        await pause(coordinator.ports, 0)
        try:
            return await _rehearse(coordinator, pages, one, found, rules)
        except (Overloaded, StorageError):
            return None  # The write itself meets the same error, and reports it.
        except Exception:  # A bug must not leave the key locked.
            then(_BROKEN)
            raise

    run(guarded(), then)


async def _rehearse(
    coordinator: Coordinator, pages: PageSet, one: WaitingRequest, found: tuple[Record | None, int], rules: Rules
) -> Failure | None:
    ports, new_versions = coordinator.ports, coordinator.storage.new_versions
    record, marker = found
    actor = new_versions.actor_of(record, marker)[0]
    event = (actor, new_versions.time_after(context_of(record).time), ports.clock.wall_ms())
    rehearsal = Rehearsal(record, one.request.changes, event, rules.linear)
    rehearsal.minted = 0 if actor == marker else actor
    for roots in rehearsing(pages, record, rehearsal, rules, ports.options.page_fanout):
        if one.answered or ports.clock.monotonic_ms() > one.ends_ms:
            return _TOO_LATE
        if len(pages.made) > _UNSAVED_PAGES_MAX:
            coordinator.storage.pages.save(pages, _HOLDER, roots)
        await pause(ports, 0)
    pages.rehearsal = rehearsal
    return None
