"""Lists the sizes of the buckets that a user may read, one page at a time."""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name, stored_bucket
from quorate.base.steps import Wait
from quorate.interface.reports.bucket_sizes import SizesPage, SizesRequest
from quorate.interface.store import Store
from quorate.metadata.users import Account


async def permitted_bucket_sizes(
    store: Store, account: Account, request: SizesRequest, has_left: Callable[[], bool]
) -> SizesPage | Failure:
    """Fetch one page. Its cursor reveals a bucket's name, so the page must end at a bucket that the user may read."""
    while True:
        page: SizesPage | Failure = await Wait(partial(store.admin.bucket_sizes, request))
        if isinstance(page, Failure):
            return page
        page = replace(page, buckets=[one for one in page.buckets if account.reads(one.name)])
        if not page.cursor or account.reads(bucket_name(bytes.fromhex(page.cursor))):
            return page
        if page.buckets:
            last = page.buckets[-1].name
            return replace(page, cursor=stored_bucket(last, store.admin.bucket_epoch(last)).hex())
        if has_left():
            return Failure("unavailable", "the client closed the connection")
        request = replace(request, cursor=page.cursor)
