"""Prepares a slow write in short steps, while other writes to its key wait.

A write is slow if it changes many members of a collection (`values.collections.long_writes`), or must filter the whole
collection (`values.pages.selections`).
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.failure import Code, Failure
from quorate.net.waits import Wait, pause, run, within
from quorate.node.common.context import NodeContext
from quorate.node.common.writes.key_queues import WaitingRequest
from quorate.values.collections.long_writes import precompute_in_steps
from quorate.values.pages.incremental_write import IncrementalWrite
from quorate.values.pages.layout import roots_of
from quorate.values.pages.page_set import PageSet
from quorate.values.pages.selections import BEING_FILTERED_ERROR, LongSelection
from quorate.values.versions.write_rules import WriteRules

PRECOMPUTATIONS_MAX: Final = 8
"""The most attempts to precompute a write whose record keeps changing. After that, the write runs in one long step."""
_UNSAVED_PAGES_MAX: Final = 1_024
"""Up to this many new pages stay in memory until the write stores its record. If there are more, they are saved
early."""
_WRITE_HOLDER: Final = 0
"""The holder id under which the page store protects the pages that a write saves early."""
_TIMED_OUT_FAILURE: Final = Failure(
    "unavailable", "the write could not be prepared in time; change fewer members in one command"
)
_BEING_SELECTED_FAILURE: Final = Failure("overloaded", BEING_FILTERED_ERROR, [], 100, code=Code.PREPARING)
_INTERNAL_ERROR: Final = Failure("unavailable", "internal error during the write; see the node's log for details")

_OnDone = Callable[[Failure | None], None]


def precompute_write(
    node: NodeContext,
    pages: PageSet,
    incremental: IncrementalWrite,
    rules: WriteRules,
    one: WaitingRequest | None,
    then: _OnDone,
) -> None:
    """Compute the write `incremental` in short steps, attach the result to `pages`, and call `then`. After a failure,
    nothing has been written.

    `one` is the request whose timeout applies, or None for no timeout.
    """

    async def guarded() -> Failure | LongSelection | None:
        await pause(node.ports, 0)
        try:
            return await _precompute(node, pages, incremental, rules, one)
        except LongSelection as wanted:
            return wanted
        except StorageError:
            pages.incremental = incremental
            return None  # The write itself will fail with the same error.
        except Exception:  # A bug must not leave the key locked.
            then(_INTERNAL_ERROR)
            raise

    def end(result: Failure | LongSelection | None) -> None:
        if isinstance(result, LongSelection):
            assert one is not None, "only writes of always-writable buckets wait for selections"
            select_in_background(node, result, one.limit.ends_ms, then)
        else:
            then(result)

    # Let the steps read pages straight from disk. Waiting for a page would restart the step, and a step cannot be run
    # twice.
    pages.incremental = pages.is_cold = None
    run(guarded(), end)


async def _precompute(
    node: NodeContext, pages: PageSet, incremental: IncrementalWrite, rules: WriteRules, one: WaitingRequest | None
) -> Failure | None:
    ports, base = node.ports, incremental.base
    base_roots = [] if base is None else roots_of(base.elements)
    pages.upcoming = {} if node.storage.cold_reads.is_on else None
    for roots in precompute_in_steps(pages, base, incremental, rules, ports.options.page_fanout):
        if one is not None and (one.answered or ports.clock.monotonic_ms() > one.limit.ends_ms):
            return _TIMED_OUT_FAILURE
        if len(pages.made) > _UNSAVED_PAGES_MAX:
            node.storage.pages.save(pages, _WRITE_HOLDER, [*roots, *base_roots])
        await pause(ports, 0)
        while pages.upcoming:
            await node.storage.cold_reads.warmed(
                partial(node.storage.cold_pages.cold_rows_in_tree, pages, *pages.upcoming.popitem())
            )
    pages.incremental = incremental
    return None


def select_in_background(node: NodeContext, wanted: LongSelection, ends_ms: float, then: _OnDone) -> None:
    """Filter a large collection in the background, as `wanted` describes, and call `then`. Give up after half the time
    until `ends_ms`, to leave the rest for the write itself."""
    select = partial(node.storage.pages.source().select, wanted)
    patience_ms = (ends_ms - node.ports.clock.monotonic_ms()) / 2
    if patience_ms < 1:
        then(_BEING_SELECTED_FAILURE)
        select(lambda failure: None)  # A retry will find the selection ready.
    else:
        within(node.ports, Wait[Failure | None](select), patience_ms, _BEING_SELECTED_FAILURE).start(then)
