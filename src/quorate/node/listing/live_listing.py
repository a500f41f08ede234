"""Keeps the pages of a listing from mixing a bucket's keys from before and after it was deleted or replaced.

A cursor ends with the bucket's epoch, an id that changes on a delete or replacement (`node.buckets.bucket_epochs`). The
cursor is refused once the epoch changes. A listing of all buckets uses the ring version of the last replacement
instead. It continues after a delete, which only removes keys.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.node.context import NodeContext
from quorate.node.listing.listing import KeysReply, Listing
from quorate.node.listing.scanner import Scanner
from quorate.node.store import KeysPage, KeysRequest

REPLACED: Final = "the bucket was deleted or replaced during this listing. Start again without a cursor"
RESTARTS_MAX: Final = 3


def list_page(
    node: NodeContext, scanner: Scanner, request: KeysRequest, reply: KeysReply, restarts: int = RESTARTS_MAX
) -> None:
    view = node.view
    table, tag = view.bucket_epochs, _tag(node, request.bucket)
    position, dot, number = request.cursor.partition(".")
    if dot and not (position and number.isdecimal()):
        position = "?"  # An invalid position, so that `Listing` reports a malformed cursor.
    elif request.cursor and dot + number != tag:
        reply(Failure("caller", REPLACED))
        return
    version = view.version
    clock = node.ports.clock
    ends_ms = clock.monotonic_ms() + (request.timeout_ms or node.ports.options.request_timeout_ms)

    def on_page(page: KeysPage | Failure) -> None:
        # Start again if bucket epochs have changed, or if the page failed during a ring change: replicas with a newer
        # ring refuse a scan.
        outdated = view.bucket_epochs is not table or (isinstance(page, Failure) and view.version != version)
        left_ms = int(ends_ms - clock.monotonic_ms())
        if outdated and restarts and left_ms > 0:
            list_page(node, scanner, replace(request, timeout_ms=left_ms), reply, restarts - 1)
        elif tag != _tag(node, request.bucket):
            reply(Failure("caller", REPLACED))
        else:
            reply(replace(page, cursor=page.cursor + tag) if isinstance(page, KeysPage) and page.cursor else page)

    stored = request.bucket if request.bucket == ALL_BUCKETS else table.live(request.bucket)
    Listing(node, scanner, replace(request, bucket=stored, cursor=position), on_page).start()


def _tag(node: NodeContext, bucket: bytes) -> str:
    table = node.view.bucket_epochs
    number = table.swapped if bucket == ALL_BUCKETS else table.entry(bucket).live
    return f".{number}" if number else ""
