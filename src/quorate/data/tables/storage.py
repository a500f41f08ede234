"""Reads and writes the JSON documents in a table's bucket, and bounds the time and memory of decoding them."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec

from quorate.base.failure import Failure
from quorate.base.limits import KIB
from quorate.base.steps import Divided
from quorate.data.keys import Key
from quorate.data.session import Failed, Operation, Session
from quorate.data.tables.errors import TableError
from quorate.data.tables.limits import LONG_JSON_BYTES
from quorate.data.tables.table import JSON_TYPE, Table
from quorate.data.tables.values import Item
from quorate.data.transactions.runner import atomically
from quorate.dynamo.requests import GetResult
from quorate.metadata.users import ADMIN_ACCOUNT
from quorate.values.requests import PutRequest

ITEM_DECODER: Final = msgspec.json.Decoder(Item)
TABLE_DECODER: Final = msgspec.json.Decoder(Table)
encode: Final = msgspec.json.Encoder().encode
_DECODED_BYTES_PER_STEP: Final = 4 * LONG_JSON_BYTES
_NON_TABLE_KEY_IN_BUCKET: Final = Failure(
    "unavailable", "a key in the table's bucket was not written through DynamoDB's API. Import or restore that item"
)
_SLICE_BYTES: Final = 64 * KIB
"""How much JSON `estimate_json_size` scans in one step."""
_DECODED_OBJECT_BYTES: Final = 184
_DECODED_ARRAY_BYTES: Final = 64
_DECODED_VALUE_BYTES: Final = 60
"""The three constants above are the bytes that CPython needs for a small dict, an empty list, and a short string in a
container."""


class JsonSize(NamedTuple):
    values: int
    """The number of values, estimated as the commas outside strings, plus one. So {"N": "1"} counts as one value."""
    decoded_bytes: int
    """An estimate of the memory that the decoded JSON takes."""


def estimate_json_size(text: bytes) -> Divided[JsonSize]:
    """Estimate in steps the cost of decoding `text`, which depends far more on the number of its values than on its
    length. It need not be valid JSON."""
    commas = objects = arrays = in_string = 0
    escape = b""
    for begin in range(0, len(text), _SLICE_BYTES):
        if begin:
            yield
        piece = escape + text[begin : begin + _SLICE_BYTES]
        if b"\\" in piece:
            piece = piece.replace(b"\\\\", b"").replace(b'\\"', b"")
        escape = b"\\" if piece.endswith(b"\\") else b""
        parts = piece.split(b'"')
        outside = b"".join(parts[in_string::2])
        in_string = (in_string + len(parts) - 1) % 2
        commas += outside.count(b",")
        objects += outside.count(b"{")
        arrays += outside.count(b"[")
    return JsonSize(
        commas + 1,
        len(text) + _DECODED_VALUE_BYTES * commas + _DECODED_OBJECT_BYTES * objects + _DECODED_ARRAY_BYTES * arrays,
    )


def decoded[T](found: GetResult, decoder: msgspec.json.Decoder[T]) -> T | None:
    """Decode the JSON document in `found`, or return None if the key is absent. Raises `Failed` if it is invalid."""
    if not found.found:
        return None
    try:
        return decoder.decode(found.siblings[-1].value)
    except IndexError, ValueError, RecursionError:
        raise Failed(_NON_TABLE_KEY_IN_BUCKET) from None


async def load[T](session: Session, key: Key, decoder: msgspec.json.Decoder[T]) -> T | None:
    """Read and decode the JSON document at `key`, or return None if the key is absent."""
    found = await session.get(key)
    if json_bytes(found) > LONG_JSON_BYTES:
        await wait_to_decode(session, found)
    return decoded(found, decoder)


def json_bytes(found: GetResult) -> int:
    return len(found.siblings[-1].value) if found.siblings else 0


async def wait_to_decode(session: Session, found: GetResult) -> None:
    """Let other requests run before a long document is decoded. Raises `Failed` if there is no room to keep it."""
    session.reserve(json_bytes(found))
    await session.database.long_steps.wait()
    session.reserve(-json_bytes(found))


async def reserve_decoded(session: Session, item: Item) -> int:
    """Charge a large decoded item to the clients' memory budget, and return its size. Raises `Failed` if it is full."""
    size = (await session.database.long_steps.run(estimate_json_size(encode(item)))).decoded_bytes
    session.reserve(size)
    return size


class UndecodedItems:
    """Items that were read together, and are decoded a few at a time."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.results: deque[GetResult] = deque()

    async def decode_next(self) -> list[Item]:
        """Decode the next few items. If that is a long step, other requests run first."""
        taken, size = [], 0
        while self.results and size <= _DECODED_BYTES_PER_STEP:
            taken.append(self.results.popleft())
            size += json_bytes(taken[-1])
        if size > _DECODED_BYTES_PER_STEP:
            await self._session.database.long_steps.wait()
        return [item for found in taken if (item := decoded(found, ITEM_DECODER))]


async def store(session: Session, key: Key, document: object, ttl_ms: int = 0) -> None:
    """Store a document as JSON, or delete the key if it is None. The bucket's default TTL does not apply."""
    await session.put(put_request(key, document, ttl_ms))


def put_request(key: Key, document: object, ttl_ms: int = 0) -> PutRequest:
    if document is None:
        return PutRequest(*key, delete=True)
    return PutRequest(*key, encode(document), JSON_TYPE, ttl_ms=ttl_ms)


def privileged_session(session: Session) -> Session:
    """Return a session with all rights, for internal keys that the user's rights need not cover."""
    forked = session.fork()
    forked.account = ADMIN_ACCOUNT
    return forked


async def transact[T](session: Session, keys: Sequence[Key], body: Callable[[Session], Operation[T]]) -> T:
    """Run `body` as a transaction. Unlike `atomically`, this passes a `TableError` on to the caller unchanged. The body
    may raise one only before its first write."""

    async def guarded(inside: Session) -> T | TableError:
        try:
            return await body(inside)
        except TableError as error:
            return error

    result = await atomically(session, keys, guarded)
    if isinstance(result, TableError):
        raise result
    return result
