"""Measure keys in Redis before they are read, so that no request has a reply that Redis lacks the memory for."""

from __future__ import annotations

from typing import Any, NamedTuple

from quorate.base.limits import VALUE_BYTES_CEILING
from quorate.cli.import_export.redis.health import Room
from quorate.cli.import_export.redis.pages import COUNT_MAX, FIRST_COUNT, Pace
from quorate.cli.import_export.redis.servers import Command, Server

_LENGTHS = {b"hash": b"HLEN", b"set": b"SCARD", b"zset": b"ZCARD", b"list": b"LLEN", b"stream": b"XLEN"}
_SAMPLES = b"10000"
"""MEMORY USAGE measures this many elements and estimates the rest. Measuring all could block Redis for long."""


class Plan(NamedTuple):
    """How to read one key from Redis within its memory limits."""

    pace: Pace
    reply_bytes: int = 0
    """The largest possible size of the first reply."""
    refusal: str = ""
    """Why the key cannot be read safely, or empty if it can."""


def first_count(kind: Any) -> int:
    """Return the first page size for a type. Quorate refuses a list or stream range that is too large, but shortens
    scans."""
    return FIRST_COUNT if kind in (b"list", b"stream") else COUNT_MAX


def plans(server: Server, kinds: dict[bytes, Any], room: Room) -> dict[bytes, Plan]:
    """Measure the keys in `kinds`, which maps them to their types, and return a plan for reading each."""
    questions = {key: _questions(kind, key) for key, kind in kinds.items()}
    replies = iter(list(server.each(command for commands in questions.values() for command in commands)))
    return {key: _plan(kinds[key], [next(replies) for _ in commands], room) for key, commands in questions.items()}


def _questions(kind: Any, key: bytes) -> list[Command]:
    if kind in _LENGTHS:
        return [(b"MEMORY", b"USAGE", key, b"SAMPLES", _SAMPLES), (_LENGTHS[kind], key)]
    return [(b"STRLEN", key)] if kind == b"string" else []


def _plan(kind: Any, replies: list[Any], room: Room) -> Plan:
    if not replies:
        return Plan(Pace())
    if not all(isinstance(reply, int) for reply in replies):  # Some hosted services disable MEMORY.
        return Plan(Pace(1, room.page_bytes), room.page_bytes)
    size_bytes, length = replies[0], 1 if kind == b"string" else max(1, replies[1])
    if kind == b"string" and size_bytes > VALUE_BYTES_CEILING:
        return Plan(Pace(), refusal=f"Quorate cannot store a string of {size_bytes} bytes")
    if size_bytes // length > room.element_bytes_max:
        refusal = f"Redis would evict other keys to send {size_bytes // length} bytes at once. Raise its maxmemory"
        return Plan(Pace(), refusal=refusal)
    # Redis does not report where the large elements are. If the key exceeds its free memory, all pages are short.
    count_max = FIRST_COUNT if size_bytes > room.element_bytes_max else COUNT_MAX
    return Plan(Pace(first_count(kind), room.page_bytes, length, size_bytes, count_max), size_bytes)
