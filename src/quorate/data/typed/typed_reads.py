"""Converts the paged collections in the results of gets, puts and listings to typed values."""

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.limits import COLLECTION_READ_BYTES_MAX
from quorate.data import slices
from quorate.data.keys import Key
from quorate.data.paged_reads import as_one_value, size_in_pages
from quorate.data.session import Session
from quorate.data.typed.typed_values import as_sibling
from quorate.dynamo.requests import GetResult, PutResult
from quorate.interface.store import KeysPage
from quorate.values.requests import PutRequest


async def as_typed_value(session: Session, key: Key, found: GetResult) -> GetResult:
    """Return `found` with a paged collection converted to a single JSON sibling."""
    if not size_in_pages(found):
        return found
    await session.pause()  # Yield, because one command may convert many keys.
    found = await as_one_value(session, key, found)
    if found.collection is None:
        return found
    return replace(found, siblings=[await slices.run_in_steps(session, as_sibling(found.collection))], collection=None)


async def get_whole(session: Session, key: Key) -> GetResult:
    found = await session.get(key)
    return found if found.collection is None else await as_typed_value(session, key, found)


async def put(session: Session, request: PutRequest) -> PutResult:
    """Send a put. If its condition fails, the result includes the key's whole current value."""
    result = await session.put(request)
    return result if result.done else await with_whole_before(session, (request.bucket, request.key), result)


async def with_whole_before(session: Session, key: Key, result: PutResult) -> PutResult:
    """If a put was refused, convert the key's current value in its result (`before`) to a typed value."""
    if result.done or result.before is None:
        return result
    return replace(result, before=await as_typed_value(session, key, result.before))


async def with_whole_values(session: Session, bucket: bytes, page: KeysPage) -> KeysPage:
    if sum(map(size_in_pages, page.results)) > COLLECTION_READ_BYTES_MAX:
        raise CallerError(
            f"these keys hold more than {COLLECTION_READ_BYTES_MAX} bytes; request fewer keys, or leave out the values"
        )
    pairs = zip(page.keys, page.results, strict=False)
    return replace(page, results=[await as_typed_value(session, (bucket, key), found) for key, found in pairs])
