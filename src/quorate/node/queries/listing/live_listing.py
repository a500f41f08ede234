"""Keeps the pages of a listing from mixing a bucket's keys from before and after it was deleted or replaced.

A cursor ends with the bucket's epoch, an id that changes on a delete or replacement (`metadata.bucket_epochs`). The
cursor is refused once the epoch changes. A listing of all buckets uses the ring version of the last replacement
instead. Such a listing continues after a bucket is deleted, because a deletion only removes keys.
"""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.interface.store import KeysPage, KeysRequest
from quorate.net.waits import run
from quorate.node.common.context import NodeContext
from quorate.node.queries.listing.empty_partitions import EmptyPartitions
from quorate.node.queries.listing.listing import Listing
from quorate.node.queries.listing.scanner import Scanner

BUCKET_REPLACED_TEXT: Final = "the bucket was deleted or replaced during this listing. Start again without a cursor"
RESTARTS_MAX: Final = 3


def list_page(
    node: NodeContext,
    scanner: Scanner,
    empty: EmptyPartitions,
    request: KeysRequest,
    reply: Callable[[KeysPage | Failure], None],
) -> None:
    run(_list_live_page(node, scanner, empty, request, RESTARTS_MAX), reply)


async def _list_live_page(
    node: NodeContext, scanner: Scanner, empty: EmptyPartitions, request: KeysRequest, restarts: int
) -> KeysPage | Failure:
    if (refusal := node.gate.listing_refusal(request)) is not None:
        return refusal
    view, clock = node.view, node.ports.clock
    table, version, tag = view.bucket_epochs, view.version, _epoch_tag(node, request.bucket)
    position, dot, number = request.cursor.partition(".")
    if dot and not (position and number.isdecimal()):
        position = "?"  # An invalid position, so that `Listing` reports a malformed cursor.
    elif request.cursor and dot + number != tag:
        return Failure("caller", BUCKET_REPLACED_TEXT)
    ends_ms = clock.monotonic_ms() + node.parts.time_limits.limit_ms(request.timeout_ms)
    stored = request.bucket if request.bucket == ALL_BUCKETS else table.live(request.bucket)
    is_local = request.local and node.local_copies.covers(request.bucket)
    page = await Listing(node, scanner, replace(request, bucket=stored, cursor=position, local=is_local)).page(empty)
    # Start again if bucket epochs have changed, or if the page failed during a ring change: replicas with a newer ring
    # refuse a scan.
    outdated = view.bucket_epochs is not table or (isinstance(page, Failure) and view.version != version)
    left_ms = int(ends_ms - clock.monotonic_ms())
    if outdated and restarts and left_ms > 0:
        return await _list_live_page(node, scanner, empty, replace(request, timeout_ms=left_ms), restarts - 1)
    if is_local and isinstance(page, Failure) and page.kind == "unavailable" and left_ms > 0:
        # No copy in this region answers, so ask the voters.
        return await _list_live_page(node, scanner, empty, replace(request, timeout_ms=left_ms, local=False), restarts)
    if tag != _epoch_tag(node, request.bucket):
        return Failure("caller", BUCKET_REPLACED_TEXT)
    return replace(page, cursor=page.cursor + tag) if isinstance(page, KeysPage) and page.cursor else page


def _epoch_tag(node: NodeContext, bucket: bytes) -> str:
    table = node.view.bucket_epochs
    number = table.swapped if bucket == ALL_BUCKETS else table.entry(bucket).live
    return f".{number}" if number else ""
