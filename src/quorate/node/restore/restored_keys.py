"""Classifies what a restore did to a key, by reading the key after its backed-up record has been merged in."""

from __future__ import annotations

from typing import Literal

from quorate.dynamo.quorum.requests import GetResult
from quorate.dynamo.versions.record import Elements, Record
from quorate.dynamo.versions.version_vectors import descends
from quorate.node.crdt.elements import COUNTER
from quorate.node.pages.layout import are_paged, paged_in
from quorate.node.versions.results import got

Outcome = Literal["restored", "tombstones", "deleted_since", "written_since"]
"""The result of restoring one key. `tombstones` means that the key was already deleted in the backup, or has expired
since."""


def outcome_of(record: Record, found: GetResult, now_ms: int) -> Outcome:
    """Classify a key by comparing its backed-up `record` with `found`, a read after the restore. It counts as restored
    if readers see at least one of the backup's values, elements or increments."""
    backed_up = got(record, 0, now_ms)
    if not backed_up.found:
        return "tombstones"
    if not found.found:
        return "deleted_since"
    if backed_up.collection is not None:
        elements = () if found.collection is None else found.collection.elements
        # For a large collection, compare only the actors that wrote it. Comparing its members would read every page
        # from disk.
        if are_paged(elements) or backed_up.collection.is_paged:
            shown = not _writers(elements).isdisjoint(_writers(backed_up.collection.elements))
        else:
            shown = not {element.dot for element in elements}.isdisjoint(
                element.dot for element in backed_up.collection.elements
            )
    else:
        shown = any(one.value == other.value for one in backed_up.siblings for other in found.siblings)
        # Later increments change a counter's value, so also accept a clock that descends from the backup's.
        if _is_counter(backed_up) and _is_counter(found):
            shown = shown or descends(found.context.clock, record.clock)
    return "restored" if shown else "written_since"


def _is_counter(found: GetResult) -> bool:
    return any(reset.name == COUNTER for reset in found.context.marks)


def _writers(elements: Elements) -> set[int]:
    if are_paged(elements):
        return {actor for actor, _, _ in paged_in(elements[0]).writers}
    return {element.actor for element in elements}
