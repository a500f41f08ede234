"""Keeps a put from turning a collection into plain JSON while a cluster is below `LEVEL_0_18`.

From that level on, nodes refuse such a put (`values.plain.flattening`). Below it, the node that receives or coordinates
the put may not know that rule, so the client reads the key first.

Rejected: marking the put only for the nodes that know the mark, because they may forward it to one that does not.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from quorate.base.byte_scans import is_object_or_array
from quorate.base.errors import QuorateError, WrongType
from quorate.base.feature_level import LEVEL_0_18
from quorate.client.calls import Calls
from quorate.client.calls.batches import read_all
from quorate.client.values import JSON_TYPE, Codec, Got, collection_type_of, encode_value, got_of_reply
from quorate.client.wire.commands import Key, get_command


def needs_check(level: int, value: Any, content_type: str | None, codec: Codec | None) -> bool:
    """True if the client must check that a put of `value` replaces no collection."""
    return level < LEVEL_0_18 and content_type is None and is_object_or_array(encode_value(value, None, codec)[0])


def refuse_flattening(key: Key, present: Got) -> None:
    if content_type := collection_type_of(present):
        raise WrongType(
            f"nothing was written: the key {key!r} holds a collection, which this put would turn into plain JSON. "
            f"To keep its type, use put(…, content_type={content_type!r}). If you mean JSON, pass "
            f"content_type={JSON_TYPE!r}"
        )


async def check_keys(calls: Calls, bucket: bytes, keys: Sequence[Key], timeout_ms: float | None) -> None:
    """Raise `WrongType` if one of `keys` holds a collection."""
    replies = []
    with suppress(QuorateError):  # A put can succeed where a read fails.
        replies = await read_all(calls, [get_command(bucket, key, None, False) for key in keys], bucket, timeout_ms)
    for key, reply in zip(keys, replies, strict=False):
        refuse_flattening(key, got_of_reply(reply, None, key))
