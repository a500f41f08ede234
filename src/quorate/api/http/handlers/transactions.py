"""The handler for transactions, which check conditions and write keys of `conflicts=none` buckets atomically."""

from functools import partial
from typing import Annotated

import msgspec
from aiohttp import web
from msgspec import UNSET, UnsetType

from quorate.api.arguments import content_type
from quorate.api.http.bodies import read_document
from quorate.api.http.call import Call
from quorate.api.http.documents import Name, Seconds, bytes_of
from quorate.api.http.handlers.retries import run_once
from quorate.api.http.problems import Problem
from quorate.base.byte_scans import is_object_or_array
from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name, check_key
from quorate.base.limits import HTTP_DOCUMENT_BYTES_MAX, ISOLATED_KEYS_MAX
from quorate.data.keys import Key
from quorate.data.rights import Need
from quorate.data.tables.internal_keys import check_plain_write
from quorate.data.ttls import BUCKET
from quorate.data.typed.conditional_writes import Condition, write_if
from quorate.data.typed.json_check import check_json
from quorate.values.elements.changes import IF_ABSENT, IF_PRESENT
from quorate.values.requests import PutRequest
from quorate.values.versions.context_tokens import decode_context


class ConditionDocument(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A condition on one key. Give either `context` or `exists`."""

    key: Name
    bucket: Name | UnsetType = UNSET
    """The default is the bucket in the path."""
    context: str | UnsetType = UNSET
    """Requires that the key has not changed since the response with this `Quorate-Context`. An empty one requires that
    the key is absent."""
    exists: bool | UnsetType = UNSET


class WriteDocument(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A write of one key. Give one of `value`, `value_base64` and `delete`."""

    key: Name
    bucket: Name | UnsetType = UNSET
    """The default is the bucket in the path."""
    value: str | UnsetType = UNSET
    value_base64: bytes | UnsetType = UNSET
    delete: bool = False
    content_type: str = ""
    ttl: Seconds | UnsetType = UNSET
    """Seconds until the value expires; 0: never. By default, a key whose condition has a `context` keeps its TTL, and
    any other gets the bucket's."""


class TransactionRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """If all conditions hold, all writes are done, in order. Otherwise none is."""

    conditions: Annotated[list[ConditionDocument], msgspec.Meta(max_length=ISOLATED_KEYS_MAX)] = []
    writes: Annotated[list[WriteDocument], msgspec.Meta(max_length=ISOLATED_KEYS_MAX)] = []


async def transact(call: Call) -> web.StreamResponse:
    document = await read_document(call, TransactionRequest, call.server.value_bytes_max + HTTP_DOCUMENT_BYTES_MAX)
    conditions = [_parse_condition(parse_key(call, one), one) for one in document.conditions]
    writes = [_parse_write(parse_key(call, one), one) for one in document.writes]
    _check_rights(call, Need.READ, {condition.key[0] for condition in conditions})
    _check_rights(call, Need.WRITE, {write.bucket for write in writes})
    for write in writes:
        check_plain_write(call.server.store, (write.bucket, write.key), write.delete)

    async def commit() -> web.StreamResponse:
        unmet = await call.perform(lambda session: write_if(session, conditions, writes))
        if unmet:
            detail = "nothing was written: `unmet` lists the indexes of the failed conditions"
            raise Problem("condition-not-met", detail, outcome="not done", unmet=unmet)
        return web.Response(status=204)

    return await run_once(call, document, commit, partial(_fails_if_repeated, conditions, writes))


async def _fails_if_repeated(conditions: list[Condition], writes: list[PutRequest]) -> bool:
    """True if the transaction writes nothing, or its own writes make one of its conditions fail.

    A delete does not invalidate a context, which may be that of an absent key.
    """
    deletes_by_key = {(write.bucket, write.key): write.delete for write in writes}
    return not writes or any(
        deletes_by_key[one.key] == (one.kind == IF_PRESENT) for one in conditions if one.key in deletes_by_key
    )


def _check_rights(call: Call, need: Need, buckets: set[bytes]) -> None:
    for bucket in sorted(buckets):
        call.check_right(need, bucket, f"transaction {bucket.decode(errors='backslashreplace')}")


def parse_key(call: Call, document: ConditionDocument | WriteDocument) -> Key:
    bucket = call.path["bucket"] if document.bucket is UNSET else bytes_of(document.bucket)
    key = bytes_of(document.key)
    check_bucket_name(bucket)
    check_key(key)
    return bucket, key


def _parse_condition(key: Key, document: ConditionDocument) -> Condition:
    if (document.context is UNSET) == (document.exists is UNSET):
        raise CallerError("each condition needs either `context` or `exists`, not both")
    if isinstance(document.context, str):
        return Condition.of_context(key, decode_context(document.context))
    return Condition(key, IF_PRESENT if document.exists else IF_ABSENT)


def _parse_write(key: Key, document: WriteDocument) -> PutRequest:
    given = (document.value, document.value_base64)
    values = [value.encode() if isinstance(value, str) else value for value in given if value is not UNSET]
    if len(values) + document.delete != 1:
        raise CallerError("each write needs exactly one of `value`, `value_base64` and `delete`")
    if document.delete:
        if document.content_type or document.ttl is not UNSET:
            raise CallerError("a delete cannot have `content_type` or `ttl`. Remove them")
        return PutRequest(*key, delete=True)
    kind = content_type(document.content_type.encode(), "content_type")
    check_json(values[0], kind)
    ttl_ms = BUCKET if document.ttl is UNSET else 1000 * document.ttl
    spares_collection = not kind and is_object_or_array(values[0])
    return PutRequest(*key, values[0], kind, ttl_ms=ttl_ms, spares_collection=spares_collection)
