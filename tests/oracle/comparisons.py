"""Rules under which two different replies count as equal."""

from collections.abc import Callable
from typing import Any

from tests.oracle.replies import Error, TypedReply

Comparison = Callable[[Any, Any], bool]
"""A function that takes Redis's reply and Quorate's reply, and returns True if they count as equal."""
TTL_TOLERANCE = 1000
"""Two TTLs count as equal if they differ by less than this many seconds. The tests' TTLs are multiples of 10,000
seconds, so the time that a test takes does not matter."""
LIFETIME_MIN = 1_000
"""In the reply of a transaction or script, an integer above this is compared as a TTL."""


def is_equal_reply(redis: Any, quorate: Any) -> bool:
    """True if the replies are equal. ERR also matches WRONGTYPE, since a command with both faults may get either."""
    if isinstance(redis, Error) and isinstance(quorate, Error) and {redis.word, quorate.word} == {"ERR", "WRONGTYPE"}:
        return True
    return bool(redis == quorate)


def same_error(redis: Error, quorate: Error) -> bool:
    """True if the errors match. ERR also matches WRONGTYPE, since a command with both faults may get either."""
    return redis == quorate or {redis.word, quorate.word} == {"ERR", "WRONGTYPE"}


def in_any_order(redis: Any, quorate: Any) -> bool:
    """True if two arrays, sets or maps have the same elements, in any order."""
    if isinstance(redis, TypedReply) and isinstance(quorate, TypedReply) and redis.type == quorate.type == "%":
        return _sorted_pairs(redis.content) == _sorted_pairs(quorate.content)
    if isinstance(redis, TypedReply) and isinstance(quorate, TypedReply) and redis.type == quorate.type:
        return in_any_order(redis.content, quorate.content)
    if isinstance(redis, list) and isinstance(quorate, list):
        return sorted(redis, key=repr) == sorted(quorate, key=repr)
    return is_equal_reply(redis, quorate)


def pairs_in_any_order(redis: Any, quorate: Any) -> bool:
    """True if two maps, or two flat RESP2 arrays of names and values, have the same pairs in any order."""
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
    """Return a comparison that applies `comparison` to two arrays, element by element."""

    def compare(redis: Any, quorate: Any) -> bool:
        if isinstance(redis, list) and isinstance(quorate, list):
            return len(redis) == len(quorate) and all(map(comparison, redis, quorate, strict=False))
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
