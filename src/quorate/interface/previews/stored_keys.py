"""Reads what buckets hold and keep, through operators' calls. So it runs in a node and in the command line alike."""

from collections.abc import Awaitable
from typing import NamedTuple, Protocol

from quorate.base.errors import CallerError, Unavailable
from quorate.base.plain_text import keys_text, size_text
from quorate.interface.calls.buckets import ListSizes, PreviewRollback
from quorate.interface.calls.call import AdminCall
from quorate.interface.undo import RollbackPreview


class Ask(Protocol):
    def __call__[R](self, call: AdminCall[R], /) -> Awaitable[R]:
        """Make a call. Raises `CallerError` or `Unavailable`."""


class BucketSize(NamedTuple):
    keys: int
    size_bytes: int

    def __str__(self) -> str:
        return f"{keys_text(self.keys)} ({size_text(self.size_bytes)})"


async def read_sizes(ask: Ask, bucket: bytes) -> tuple[dict[str, BucketSize], bool]:
    """Return the size of `bucket`, or of each that has keys if it is empty, and whether all partitions were counted."""
    sizes: dict[str, BucketSize] = {}
    call = ListSizes(bucket)
    is_complete = True
    while True:
        try:
            page = await ask(call)
        except CallerError, Unavailable:
            return sizes, False
        sizes |= {one.bucket: BucketSize(one.keys, one.bytes) for one in page.buckets if one.keys}
        is_complete &= page.complete
        if bucket or page.cursor is None:
            return sizes, is_complete
        call = ListSizes(cursor=page.cursor.encode())


async def read_kept(ask: Ask, bucket: bytes) -> RollbackPreview | None:
    """Return None if the bucket keeps no earlier version."""
    try:
        return await ask(PreviewRollback(bucket))
    except CallerError:
        return None
