"""Computes a replica's conflict reply when a put must replace a large collection that its coordinator had not seen.

The coordinator then sends a follow-up write that removes the collection (`values.plain.second_round`). For that it
needs each actor's increments (*counter shards*, `values.crdt.sums`), or each actor's first write. Finding either
requires a scan of the collection's pages. The scan delays only the reply. If there are too many shards to list, the
replica sends the roots of those trees instead. The coordinator stores those trees, because they show which increments
the put has reset (`reset_trees`).
"""

from dataclasses import dataclass
from typing import Final

import msgspec

from quorate.base.steps import Divided
from quorate.dynamo.versions.record import encode_record
from quorate.dynamo.versions.record_types import Context, Record
from quorate.dynamo.versions.version_vectors import end_of_block
from quorate.dynamo.write_flags import FLAG_CHANGES_ELEMENTS, FLAG_KEEPS_ELEMENTS
from quorate.storage.element_types import CONTEXT_MARKS_MAX
from quorate.values.collections import reset_trees
from quorate.values.collections.puts import count_counter_shards, trees_of
from quorate.values.crdt.sums import observed_resets_for
from quorate.values.elements.merge import clock_excluding
from quorate.values.pages import tree
from quorate.values.pages.layout import can_be_paged, elements_in, paged_in, with_order_tree
from quorate.values.pages.page_set import PageSet, Rows
from quorate.values.plain.second_round import ConflictReport

_BYTES_PER_STEP: Final = 1 << 18
_decode_assigned: Final = msgspec.msgpack.Decoder(list[list[tuple[int, int, int, bytes | None]]]).decode


@dataclass(frozen=True)
class PagedConflict:
    """A replica's unfinished reply to a conflicting put. Finishing it requires a scan of the pages of `merged`."""

    key: bytes
    merged: Record
    """The replica's record after it has merged the put."""
    keeps_elements: bool
    """True if the put must not replace the elements that its client has not read."""
    others: Context
    """The versions that conflict with the put, as far as they can be found without reading the record's pages."""


def conflict_if_paged(key: bytes, merged: Record, flags: int, found: ConflictReport) -> ConflictReport | PagedConflict:
    """Return the reply `found`, or a `PagedConflict` if the pages of `merged` must be scanned to complete it."""
    trees, keeps_elements = [] if flags & FLAG_CHANGES_ELEMENTS else trees_of(merged), bool(flags & FLAG_KEEPS_ELEMENTS)
    return (
        PagedConflict(key, merged, keeps_elements, found[0])
        if trees and (keeps_elements or count_counter_shards(trees))
        else found
    )


def conflict_report_with_trees(conflict: PagedConflict) -> ConflictReport | None:
    """If the collection has too many counter shards to list, return a reply with the roots of its trees instead.
    Otherwise return None, and the caller must compute the reply with `report_conflict_in_steps`."""
    trees = [with_order_tree(top, tree.EMPTY) for top in trees_of(conflict.merged) if count_counter_shards([top])]
    if conflict.keeps_elements or count_counter_shards(trees) <= reset_trees.inline_resets_max(
        paged_in(trees[0]).fanout
    ):
        return None
    return conflict.others, encode_record(Record(conflict.merged.clock, [], tuple(trees)))


def make_follow_up_record(sent: Record, told: Context, copies: list[Record]) -> Record:
    """Build the follow-up write for the put `sent`. `told` is the context that the replicas have reported, and the
    write removes the members that it covers. The write also keeps the page trees of the replicas' `copies`, because
    they show which increments it resets (`reset_trees`)."""
    own = sent.siblings[0]
    clock = {actor: end_of_block(counter) for actor, counter in told.clock.items()}
    return Record(clock, [], reset_trees.reset_trees_for_copies(copies, own.dot, max(own.time, told.time)))


def _may_have_sums(rows: Rows) -> bool:
    """False if this leaf page has no counter shards. The check decodes all rows in one call, which is much faster than
    building their elements."""
    try:
        _decode_assigned(b"".join([b"\xdd", len(rows).to_bytes(4, "big"), *[row[1] for row in rows]]))
    except msgspec.DecodeError:
        return True
    return False


def report_conflict_in_steps(pages: PageSet, conflict: PagedConflict) -> Divided[ConflictReport]:
    """Compute the conflict reply by scanning the collection's pages, and yield between steps. Raises `PagesMissing`."""
    merged, others, trees = conflict.merged, conflict.others, trees_of(conflict.merged)
    clock, resets = merged.clock, list(others.marks)
    if conflict.keeps_elements:
        clock = clock_excluding([element for element in merged.elements if not can_be_paged(element.name)], clock)
    wanted = min(len(resets) + count_counter_shards(trees), CONTEXT_MARKS_MAX)
    leaves = size_bytes = 0
    for top in trees:
        for rows in tree.leaves(pages, paged_in(top).root, tree.EMPTY, lambda _: True):
            if conflict.keeps_elements:
                clock = clock_excluding([element for row in rows for element in elements_in(row)], clock)
            elif len(resets) >= wanted:
                break
            elif _may_have_sums(rows):
                resets += observed_resets_for([element for row in rows for element in elements_in(row)])
            leaves, size_bytes = leaves + 1, size_bytes + sum([len(row[0]) + len(row[1]) for row in rows])
            if leaves >= paged_in(top).fanout or size_bytes > _BYTES_PER_STEP:
                leaves = size_bytes = 0
                yield
    return Context(clock, others.time, 0, others.ended, tuple(resets[:CONTEXT_MARKS_MAX])), b""
