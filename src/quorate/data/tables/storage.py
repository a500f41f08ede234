"""Reads and writes the JSON documents in a table's bucket."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeVar

import msgspec

from quorate.core.store import Failure, GetResult, PutRequest
from quorate.core.tables.errors import TableError
from quorate.core.tables.table import JSON_TYPE
from quorate.core.tables.values import Item
from quorate.data.keys import Key
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions.runner import atomically

T = TypeVar("T")

ITEMS: Final = msgspec.json.Decoder(Item)
encode: Final = msgspec.json.Encoder().encode
_FOREIGN: Final = Failure("unavailable", "a key in the table's bucket was not written through DynamoDB's API")


def decoded(found: GetResult, decoder: msgspec.json.Decoder[T]) -> T | None:
    if not found.found:
        return None
    try:
        return decoder.decode(found.siblings[-1].value)
    except (IndexError, ValueError, RecursionError):
        raise Failed(_FOREIGN) from None


async def load(session: Session, key: Key, decoder: msgspec.json.Decoder[T]) -> T | None:
    return decoded(await session.get(key), decoder)


async def store(session: Session, key: Key, document: object, ttl_ms: int = 0) -> None:
    """None deletes the key. A `ttl` of the bucket does not apply."""
    if document is None:
        await session.put(PutRequest(*key, delete=True))
    else:
        await session.put(PutRequest(*key, encode(document), JSON_TYPE, ttl_ms=ttl_ms))


async def transact(session: Session, keys: Sequence[Key], body: Callable[[Session], Operation[T]]) -> T:
    """`atomically`, for a body that may raise `TableError` before its first write. The error keeps its type."""

    async def guarded(inside: Session) -> T | TableError:
        try:
            return await body(inside)
        except TableError as error:
            return error

    result = await atomically(session, keys, guarded)
    if isinstance(result, TableError):
        raise result
    return result
