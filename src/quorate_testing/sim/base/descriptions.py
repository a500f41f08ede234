"""Formats requests, replies and messages for a transcript.

A dot looks like `n3/417:2`: the second event of an actor of n3 whose epoch ends in 417. A clock lists the last dot of
each actor in braces. A record lists its siblings in brackets, and `†` marks a tombstone. Elements of a typed value
follow as `<name@dot>`. Times and ring versions are omitted. Ids are shortened to their last digits, which is enough to
match a reply to its request.
"""

from typing import Any

import msgspec

from quorate.base.errors import QuorateError
from quorate.base.failure import Failure
from quorate.base.keyspace import split_storage_key
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.actor import epoch_of, member_of
from quorate.dynamo.versions.record import TOMBSTONE, Context, Sibling, VersionVector
from quorate.interface.store import ExpiryRequest, ExpiryResult, KeysPage, KeysRequest
from quorate.net.messages import PeerMessage, Status
from quorate.values.consensus.record_types import NO_BALLOT, Ballot
from quorate.values.consensus.records import decode_consensus_record
from quorate.values.elements.changes import (
    ADD,
    ASSIGN,
    ASSIGN_EXPIRING,
    CLEAR,
    DROP_EXPIRED,
    EXCHANGE,
    GET_AND_EXPIRE,
    IF_ABSENT,
    IF_PRESENT,
    IF_UNCHANGED,
    KEEP_EXPIRY,
    LOCK_SOURCE,
    LOCK_TARGET,
    PATCH,
    POP,
    RAISE,
    RELEASE,
    REMOVE,
    REMOVE_SEEN,
    REQUIRE_ABSENT,
    REQUIRE_CONTINUED,
    REQUIRE_TYPE,
    REQUIRE_UNCHANGED,
    RESCORE,
    SAVE_STRING,
    SWAP_EXPIRY,
    WITHDRAW,
    Change,
)
from quorate.values.flat_writes import FlatWrite
from quorate.values.requests import WriteRequest
from quorate.values.write_encoding import flatten

FIELD_LENGTH_MAX = 60
SHOWN_ID_MODULUS = 1_000_000
_ACTION_NAMES = {ASSIGN: "assign", REMOVE: "remove", ADD: "add", RAISE: "raise", CLEAR: "clear"}
_ACTION_NAMES.update({EXCHANGE: "exchange", WITHDRAW: "withdraw", REMOVE_SEEN: "remove seen"})
_ACTION_NAMES.update({LOCK_SOURCE: "claim source", LOCK_TARGET: "claim target", RELEASE: "release"})
_ACTION_NAMES.update({PATCH: "patch", SAVE_STRING: "save string", KEEP_EXPIRY: "keep lifetime"})
_ACTION_NAMES.update({SWAP_EXPIRY: "swap lifetime", GET_AND_EXPIRE: "get and expire", RESCORE: "rescore"})
_ACTION_NAMES.update({ASSIGN_EXPIRING: "assign with TTL", DROP_EXPIRED: "drop expired", POP: "pop"})
_ACTION_NAMES.update({REQUIRE_ABSENT: "require absent", REQUIRE_TYPE: "require type"})
_ACTION_NAMES.update({REQUIRE_UNCHANGED: "require unchanged", REQUIRE_CONTINUED: "require continued"})
_CONDITION_NAMES = {IF_ABSENT: "if absent", IF_PRESENT: "if present", IF_UNCHANGED: "if unchanged"}
_OMITTED_FIELDS = frozenset(
    {
        "id",
        "remaining_ms",
        "ring_version",
        "flags",
        "base",
        "previous_digest",
        "status",
        "key",
        "body",
        "digest",
        "request",
        "result",
    }
)
"""Message fields that are formatted separately, or omitted."""


def describe_request(request: GetRequest | WriteRequest | FlatWrite | KeysRequest | ExpiryRequest) -> str:
    """Describe a client's request."""
    within = f"within {request.timeout_ms} ms"
    if isinstance(request, KeysRequest):
        return f"LIST {_describe_bytes(request.bucket)}:{_describe_bytes(request.prefix)}*  {within}"
    name = f"{_describe_bytes(request.bucket)}:{_describe_bytes(request.key)}"
    if isinstance(request, GetRequest):
        return f"GET {name}{f' r={request.r}' if request.r else ''}  {within}"
    if isinstance(request, ExpiryRequest):
        return f"EXPIRE {name} {f'at {request.expiry_ms}' if request.expiry_ms else 'never'}  {within}"
    if not isinstance(request, FlatWrite):
        request = flatten(request)
    parts = ["DELETE" if request.delete else "CHANGE" if request.changes else "PUT", name]
    parts += [_describe_change(change) for change in request.changes]
    if not (request.delete or request.changes):
        parts.append(f'"{_describe_bytes(request.value)}"')
    if request.context is not None:
        seen = describe_clock(request.context.clock)
        parts.append(f"replacing {seen}" if request.context.clock else "replacing nothing")
    parts += [_CONDITION_NAMES[request.condition]] if request.condition else []
    parts += [f"w={request.w}"] if request.w else []
    parts += ["strict"] if request.strict else []
    parts += [f"ttl={request.ttl_ms} ms"] if request.ttl_ms >= 0 else []
    parts += [f"operation {request.operation >> 32}.{request.operation & 0xFFFFFFFF}"] if request.operation else []
    return f"{' '.join(parts)}  {within}"


def describe_result(result: GetResult | PutResult | KeysPage | ExpiryResult | Failure) -> str:
    """Describe the reply to a client, or to a node that forwarded its request."""
    if isinstance(result, GetResult):
        return f"FOUND {describe_siblings(result.siblings)} {describe_clock(result.context.clock)}"
    if isinstance(result, PutResult):
        several = f", {result.siblings} siblings" if result.siblings != 1 else ""
        outcomes = f" {result.outcomes}" if result.outcomes else ""
        if result.before is not None and not result.done:
            return f"CONDITION NOT MET {describe_result(result.before)}"
        return f"DONE{outcomes} {describe_clock(result.context.clock)}{several}"
    if isinstance(result, KeysPage):
        return f"LISTED {len(result.keys)} keys{', and there are more' if result.cursor else ''}"
    if isinstance(result, ExpiryResult):
        return f"CHANGED {describe_siblings(result.siblings)}"
    missing = f" (no answer: {', '.join(result.missing)})" if result.missing else ""
    return f"{'UNKNOWN' if result.kind == 'unknown' else f'NOT DONE, {result.kind}'}: {result.message}{missing}"


def describe_message(message: PeerMessage) -> str:
    """Describe one message: its type, id and key, then its status and contents."""
    parts: list[str] = [type(message).__name__]
    parts += [f"#{message.id % SHOWN_ID_MODULUS}"] if hasattr(message, "id") else []
    key = getattr(message, "key", None)
    parts += [describe_key(key)] if isinstance(key, bytes) and len(key) > 2 else []
    status = getattr(message, "status", None)
    if isinstance(status, int):
        parts.append(Status(status).name if status in Status._value2member_map_ else f"status {status}")
    body = getattr(message, "body", None)
    parts += [describe_body(body)] if isinstance(body, bytes) and body else []
    request = getattr(message, "request", None)
    parts += [describe_request(request)] if isinstance(request, GetRequest | FlatWrite) else []
    result = getattr(message, "result", None)
    parts += [describe_result(result)] if isinstance(result, GetResult | PutResult | Failure) else []
    digest = getattr(message, "digest", None)
    parts += [f"digest …{digest & 0xFFFF:04x}"] if isinstance(digest, int) else []
    for name in message.__struct_fields__:
        value = getattr(message, name)
        if name not in _OMITTED_FIELDS and value not in (0, "", b"", [], None):
            parts.append(f"{name}={_describe_field(value)}")
    return " ".join(parts)


def describe_key(stored_key: bytes) -> str:
    """Format a storage key as bucket:key."""
    _, bucket, key = split_storage_key(stored_key)
    return f"{_describe_bytes(bucket)}:{_describe_bytes(key)}"


def describe_body(body: bytes) -> str:
    """Describe an encoded record."""
    try:
        record = decode_consensus_record(body)
    except QuorateError, ValueError:
        return f"{len(body)} bytes"
    elements = [
        f"{_describe_bytes(element.name)}@{_describe_dot(element.actor, element.counter)}"
        for element in record.elements
    ]
    elements = [f"<{' '.join(elements)}>"] if elements else []
    ballot = [_describe_ballot(record.ballot)] if record.ballot != NO_BALLOT else []
    return " ".join([describe_siblings(record.siblings), *elements, describe_clock(record.clock), *ballot])


def _describe_change(change: Change) -> str:
    value = "" if change.value is None else f" {change.value!r}"
    return f"{_ACTION_NAMES[change.action]} {_describe_bytes(change.name)}{value}"


def describe_siblings(siblings: list[Sibling]) -> str:
    told = []
    for one in siblings:
        what = f'"{_describe_bytes(one.value)}"' if one.kind != TOMBSTONE else "†"
        expiry = f" until {one.expiry_ms}" if one.expiry_ms else ""
        told.append(f"{_describe_dot(one.actor, one.counter)}={what}{expiry}")
    return f"[{', '.join(told)}]"


def describe_clock(clock: VersionVector) -> str:
    return f"{{{' '.join(_describe_dot(actor, counter) for actor, counter in sorted(clock.items()))}}}"


def _describe_dot(actor: int, counter: int) -> str:
    return f"n{member_of(actor)}/{epoch_of(actor) % 1000:03}:{counter}"


def _describe_ballot(ballot: Ballot) -> str:
    """Format a ballot as its ring version, round, proposer and step."""
    return f"⟨{ballot.ring_version}.{ballot.round} n{member_of(ballot.proposer)} {ballot.step}⟩"


def _describe_bytes(name: bytes) -> str:
    text = name[: FIELD_LENGTH_MAX + 1].decode("utf-8", "backslashreplace")
    return text if len(name) <= FIELD_LENGTH_MAX else f"{text[:12]}… ({len(name)} bytes)"


def _describe_field(value: Any) -> str:
    if isinstance(value, Ballot):
        return _describe_ballot(value)
    if isinstance(value, Context):
        return describe_clock(value.clock)
    if isinstance(value, bytes):
        return f"{len(value)} bytes"
    text = repr(value) if not isinstance(value, msgspec.Struct) else type(value).__name__
    return text if len(text) <= FIELD_LENGTH_MAX else f"{text[: FIELD_LENGTH_MAX - 1]}…"
