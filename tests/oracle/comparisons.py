"""Rules under which two different replies count as equal."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.oracle.replies import Error, TypedReply

Comparison = Callable[[Any, Any], bool]
"""(Redis's reply, Quorate's reply)"""
TTL_TOLERANCE = 1000
"""TTLs in tests are multiples of ten times this many seconds, so the time that passes does not matter."""
LIFETIME_MIN = 1_000
"""Greater numbers in the reply of a transaction or script are TTLs."""


def is_equal_reply(redis: Any, quorate: Any) -> bool:
    """Compare two replies. If a command is wrong in two ways, each server may report either."""
    if isinstance(redis, Error) and isinstance(quorate, Error) and {redis.word, quorate.word} == {"ERR", "WRONGTYPE"}:
        return True
    return bool(redis == quorate)


def same_error(redis: Error, quorate: Error) -> bool:
    """Compare two errors. If a command is wrong in two ways, each server may report either."""
    return redis == quorate or {redis.word, quorate.word} == {"ERR", "WRONGTYPE"}


def in_any_order(redis: Any, quorate: Any) -> bool:
    """Arrays, sets and maps with the same elements."""
    if isinstance(redis, TypedReply) and isinstance(quorate, TypedReply) and redis.type == quorate.type == "%":
        return _sorted_pairs(redis.content) == _sorted_pairs(quorate.content)
    if isinstance(redis, TypedReply) and isinstance(quorate, TypedReply) and redis.type == quorate.type:
        return in_any_order(redis.content, quorate.content)
    if isinstance(redis, list) and isinstance(quorate, list):
        return sorted(redis, key=repr) == sorted(quorate, key=repr)
    return is_equal_reply(redis, quorate)


def pairs_in_any_order(redis: Any, quorate: Any) -> bool:
    """Flat arrays of names and values, as RESP2 has them, or maps."""
    if isinstance(redis, list) and isinstance(quorate, list):
        return _sorted_pairs(redis) == _sorted_pairs(quorate)
    return in_any_order(redis, quorate)


def _sorted_pairs(flat: list[Any]) -> list[Any]:
    return sorted(zip(flat[::2], flat[1::2], strict=True), key=repr)


def same_type(redis: Any, quorate: Any) -> bool:
    """Compare only the types of replies that are random, or specific to one server."""
    if isinstance(redis, Error | TypedReply):
        return is_equal_reply(redis, quorate)
    return type(redis) is type(quorate)


def same_count_and_types(redis: Any, quorate: Any) -> bool:
    """Compare random elements of the same collection: their number and their types must match."""
    if isinstance(redis, list) and isinstance(quorate, list):
        return [type(one) for one in redis] == [type(one) for one in quorate]
    return same_type(redis, quorate)


def similar_ttl(redis: Any, quorate: Any) -> bool:
    """Compare two TTLs or expiry times approximately."""
    return _is_within(redis, quorate, TTL_TOLERANCE)


def similar_ttl_ms(redis: Any, quorate: Any) -> bool:
    return _is_within(redis, quorate, 1000 * TTL_TOLERANCE)


def elementwise(comparison: Comparison) -> Comparison:
    """Compare two arrays element by element."""

    def compare(redis: Any, quorate: Any) -> bool:
        if isinstance(redis, list) and isinstance(quorate, list):
            return len(redis) == len(quorate) and all(map(comparison, redis, quorate))
        return is_equal_reply(redis, quorate)

    return compare


def _is_within(redis: Any, quorate: Any, most: int) -> bool:
    if isinstance(redis, int) and isinstance(quorate, int) and redis >= 0 and quorate >= 0:
        return abs(redis - quorate) < most
    return is_equal_reply(redis, quorate)


def same_scan_result(redis: Any, quorate: Any) -> bool:
    """Compare two [cursor, elements] replies of a scan that finishes in one call."""
    if isinstance(redis, list) and isinstance(quorate, list):
        return redis[0] == quorate[0] and in_any_order(redis[1], quorate[1])
    return is_equal_reply(redis, quorate)
