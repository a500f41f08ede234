"""DUMP and RESTORE, which copy one key of any type between Quorate clusters.

A payload is `_MAGIC`, the value's content type, a line feed, the value, and a checksum of all that. A collection is
dumped as its typed value. As in Redis, the TTL is not included.
"""

from typing import Final

from msgspec.structs import replace
from xxhash import xxh3_64_digest

from quorate.base.errors import CallerError
from quorate.data import slices
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.ttls import TTL_MS_MAX, string_put
from quorate.data.typed import typed_reads
from quorate.data.typed.typed_values import as_typed_put, is_typed, siblings_of
from quorate.data.types import generic, strings
from quorate.values.elements.changes import ALWAYS, IF_ABSENT
from quorate.values.requests import DataWrite, PutRequest

_MAGIC: Final = b"QUORATE1"
_CHECKSUM_BYTES: Final = 8
_INVALID_PAYLOAD_ERROR: Final = "DUMP payload version or checksum are wrong. For data from Redis, use `quorate import`"


async def dump(session: Session, key: Key) -> bytes | None:
    """Return the key's payload, or None if the key is absent. It treats siblings as GET does."""
    value = strings.latest(session.store, siblings_of(await typed_reads.get_whole(session, key)))
    if value is None:
        return None
    body = encode_payload(value.content_type.encode(), value.value)
    if len(body) > session.database.value_bytes_max:
        raise CallerError(
            f"the payload exceeds RESTORE's limit of {session.database.value_bytes_max} bytes; use COPY or `quorate "
            "export`"
        )
    return body


def encode_payload(content_type: bytes, value: bytes) -> bytes:
    body = b"%b%b\n%b" % (_MAGIC, content_type, value)
    return body + xxh3_64_digest(body)


def has_type(payload: bytes, content_type: bytes) -> bool:
    """True if a payload begins like a dump of this content type. Its checksum is not checked."""
    return payload.startswith(b"%b%b\n" % (_MAGIC, content_type))


def parse(payload: bytes) -> tuple[bytes, bytes]:
    """Return the content type and the value in a payload. Raises `CallerError`."""
    body, checksum = payload[:-_CHECKSUM_BYTES], payload[-_CHECKSUM_BYTES:]
    if not body.startswith(_MAGIC) or xxh3_64_digest(body) != checksum:
        raise CallerError(_INVALID_PAYLOAD_ERROR)
    content_type, _, value = body[len(_MAGIC) :].partition(b"\n")
    return content_type, value


async def restore(session: Session, key: Key, content_type: str, value: bytes, expiry_ms: int, overwrite: bool) -> bool:
    """Write a dumped value. Returns False if the key exists and must not be overwritten."""
    now_ms, is_consensus_key = session.now_ms(), session.is_consensus_key(key)
    if 0 < expiry_ms <= now_ms:
        if overwrite:
            await generic.delete(session, [key])
        return overwrite or not (await generic.read_target(session, key)).found
    put = string_put(key, value, content_type, min(expiry_ms, now_ms + TTL_MS_MAX), now_ms)
    request: DataWrite = put
    if is_typed(content_type):
        request = await slices.run_in_steps(
            session, as_typed_put(put, now_ms, is_consensus_key or not session.store.serves)
        )
        if len(request.changes) == 1:
            raise CallerError(_INVALID_PAYLOAD_ERROR)  # An empty collection cannot come from DUMP.
    else:
        session.database.check_value(value)
    if overwrite or is_consensus_key:
        return (await session.put(replace(request, condition=ALWAYS if overwrite else IF_ABSENT))).done
    if type(request) is not PutRequest:
        request = replace(request, changes=request.changes[1:])
    there = await generic.read_target(session, key)
    return not there.found and await generic.create(session, request)
