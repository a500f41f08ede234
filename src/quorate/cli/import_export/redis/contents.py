"""Reads keys page by page, and yields the commands that would rebuild them. The import compares Redis and Quorate in
this form too.

DUMP and replication are not used: they need a parser for every version of RDB, and hosted services disable them.

A HyperLogLog is a string in Redis. Quorate hashes elements as Redis does, so the registers can be copied.
"""

import json
import time
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Any, NamedTuple

from xxhash import xxh3_128_intdigest

from quorate.base.limits import VALUE_BYTES_CEILING
from quorate.cli.import_export.redis import streams
from quorate.cli.import_export.redis.hyperloglogs import decode_hyperloglog, encode_hyperloglog
from quorate.cli.import_export.redis.servers import (
    FIRST_PAGE_ELEMENTS,
    PAGE_BYTES,
    PAGE_ELEMENTS_MAX,
    Command,
    KeyRefused,
    PageSizer,
    Server,
    encode,
    pages,
)
from quorate.cli.import_export.redis.source import ReplyLimits, Shard

_SCAN_AND_ADD_BY_TYPE = {b"hash": (b"HSCAN", b"HSET"), b"set": (b"SSCAN", b"SADD"), b"zset": (b"ZSCAN", b"ZADD")}
_ARGUMENTS_PER_MEMBER = {b"HSET": 2, b"SADD": 1, b"ZADD": 2, b"RPUSH": 1}
_COLLECTION_KINDS = (*_SCAN_AND_ADD_BY_TYPE, b"list", b"stream")
_COLLECTION_TYPE_PREFIX = b"application/vnd.quorate."
_LENGTH_COMMANDS_BY_TYPE = {b"hash": b"HLEN", b"set": b"SCARD", b"zset": b"ZCARD", b"list": b"LLEN", b"stream": b"XLEN"}
_MEMORY_USAGE_SAMPLES = b"10000"
"""MEMORY USAGE measures this many elements and estimates the rest. Measuring all could block Redis for long."""
_HASHES_PER_PIPELINE = 64
_HYPERLOGLOG_TYPE = b"application/vnd.quorate.hyperloglog+json"


class KeyContent(NamedTuple):
    key: bytes
    kind: Any
    """The key's type, as the reply to TYPE names it."""
    expires_ms: int
    """When the key expires, in Unix milliseconds. 0 means never."""
    commands: Iterator[Command]
    """The commands that rebuild the key, or none if it does not exist. Iterating may raise `KeyRefused`."""


def read_keys(shard: Shard, keys: list[bytes]) -> Iterator[KeyContent]:
    """Read `keys` from Redis. Consume each `KeyContent` before taking the next, so that only one page is in memory."""
    server, room = shard.server, shard.health.check(shard.server)
    lifetime, now_ms = (b"PEXPIRETIME", 0) if shard.has_expiry_times else (b"PTTL", int(time.time() * 1000))
    heads = list(server.pipeline_commands((verb, key) for key in keys for verb in (b"TYPE", lifetime)))
    kinds = dict(zip(keys, heads[::2], strict=True))
    planned = plans(server, kinds, room)
    requests = ((_first_page_command(kinds[key], key, plan), plan.reply_bytes) for key, plan in planned.items())
    for key, left, page in zip(keys, heads[1::2], server.pipeline_within(requests, room.page_bytes), strict=True):
        commands = _rebuild_key(server, key, (kinds[key], left, page), planned[key], shard.has_field_ttls)
        yield KeyContent(key, kinds[key], _expiry_ms(left, now_ms), commands)


def read_copies(server: Server, kinds: dict[bytes, Any], keys: list[bytes]) -> Iterator[KeyContent]:
    """Read the copies of `keys` from Quorate. It trusts the types in `kinds`, to save a quorum read per key."""
    hashes = [key for key in keys if kinds[key] == b"hash"]
    for first in range(0, len(hashes), _HASHES_PER_PIPELINE):
        yield from _read_copied_hashes(server, hashes[first : first + _HASHES_PER_PIPELINE])
    others = [key for key in keys if kinds[key] != b"hash"]
    replies = server.pipeline_commands(command for key in others for command in _commands_to_read_copy(kinds[key], key))
    for key in others:
        kind, reply = kinds[key], next(replies)
        if kind in _COLLECTION_KINDS:
            commands = _rebuild_key(server, key, (kind, reply, next(replies)), _read_plan_for_copy(kind), False)
            yield KeyContent(key, kind, _expiry_ms(reply, 0), commands)
        else:
            expires_ms = reply[1][-1][3] if isinstance(reply, list) and reply[1] else 0
            yield KeyContent(key, kind, expires_ms, _rebuild_siblings(server, key, reply))


def _read_copied_hashes(server: Server, keys: list[bytes]) -> Iterator[KeyContent]:
    """Most hashes fit one page, and have no TTLs on fields. One pipeline finds these, and saves each a round trip."""
    replies = list(server.pipeline_commands(one for key in keys for one in _commands_to_read_copy(b"hash", key)))
    first_pages = dict(zip(keys, replies[1::2], strict=True))
    whole = {key: page[1] for key, page in first_pages.items() if isinstance(page, list) and page[0] == b"0"}
    expiries = list(server.pipeline_commands(_field_ttls_command(key, words[::2]) for key, words in whole.items()))
    lasting = {key for key, reply in zip(whole, expiries, strict=True) if reply == [-1] * (len(whole[key]) // 2)}
    for key, left in zip(keys, replies[::2], strict=True):
        plan = _read_plan_for_copy(b"hash")
        commands = _rebuild_key(server, key, (b"hash", left, first_pages[key]), plan, key not in lasting)
        yield KeyContent(key, b"hash", _expiry_ms(left, 0), commands)


def read_for_redis(server: Server, takes_latest: bool, keys: list[bytes]) -> Iterator[KeyContent]:
    """Read `keys` from Quorate, as commands for Redis. Keys with siblings are refused, unless `takes_latest` is set."""
    kinds = [server.raise_if_error(kind) for kind in server.pipeline_commands((b"TYPE", key) for key in keys)]
    replies = server.pipeline_commands(chain.from_iterable(map(_commands_to_read_copy, kinds, keys, strict=False)))
    for key, kind in zip(keys, kinds, strict=True):
        reply = next(replies)
        if kind in _COLLECTION_KINDS:
            commands = _rebuild_key(server, key, (kind, reply, next(replies)), _read_plan_for_copy(kind), True)
            yield KeyContent(key, kind, _expiry_ms(reply, 0), commands)
        else:
            expires_ms = reply[1][-1][3] if isinstance(reply, list) and reply[1] else 0
            yield KeyContent(key, kind, expires_ms, _rebuild_from_get(server, key, reply, takes_latest))


def _rebuild_from_get(server: Server, key: bytes, reply: Any, takes_latest: bool) -> Iterator[Command]:
    yield from rebuild_latest_sibling(key, server.raise_if_error(reply)[1], takes_latest)


def rebuild_latest_sibling(key: bytes, siblings: list[Any], takes_latest: bool) -> Iterator[Command]:
    if len({sibling[0] for sibling in siblings}) > 1 and not takes_latest:
        raise KeyRefused(f"Redis cannot hold {len(siblings)} siblings. Merge them, or add --latest-sibling")
    for value, content_type, *_ in siblings[-1:]:
        if content_type == _HYPERLOGLOG_TYPE:
            yield b"SET", key, encode_hyperloglog(_registers_of(value))
        elif content_type.startswith(_COLLECTION_TYPE_PREFIX):
            raise KeyRefused("the key changed its type while it was read")
        else:
            yield b"SET", key, value


def _read_plan_for_copy(kind: Any) -> ReadPlan:
    """Plan how to read a key from Quorate. The key's size is not needed, because nodes limit their reply sizes."""
    return ReadPlan(PageSizer(first_page_size(kind)))


def _commands_to_read_copy(kind: Any, key: bytes) -> list[Command]:
    if kind in _COLLECTION_KINDS:
        return [(b"PEXPIRETIME", key), _first_page_command(kind, key, _read_plan_for_copy(kind))]
    return [(b"KV.GET", key)]


def _rebuild_siblings(server: Server, key: bytes, reply: Any) -> Iterator[Command]:
    for value, content_type, *_ in server.raise_if_error(reply)[1]:
        if content_type == _HYPERLOGLOG_TYPE:
            yield _hyperloglog_put_command(key, _registers_of(value))
        elif content_type.startswith(_COLLECTION_TYPE_PREFIX):
            raise KeyRefused("the key has a different type in Quorate than in Redis")
        else:
            yield b"SET", key, value


def _expiry_ms(reply: Any, now_ms: int) -> int:
    return now_ms + reply if isinstance(reply, int) and reply >= 0 else 0


def _first_page_command(kind: Any, key: bytes, plan: ReadPlan) -> Command:
    if plan.refusal:
        return b"EXISTS", key
    if kind in _SCAN_AND_ADD_BY_TYPE:
        return _SCAN_AND_ADD_BY_TYPE[kind][0], key, b"0", b"COUNT", b"%d" % plan.pace.count
    if kind == b"list":
        return _next_lrange_command(key, 0, None, plan.pace.count)
    if kind == b"stream":
        return streams.first_page_command(key, plan.pace.count)
    return (b"GET" if kind == b"string" else b"EXISTS"), key


def _rebuild_key(
    server: Server, key: bytes, replies: tuple[Any, Any, Any], plan: ReadPlan, field_ttls: bool
) -> Iterator[Command]:
    kind, left, page = server.raise_if_error(replies[0]), server.raise_if_error(replies[1]), replies[2]
    if kind == b"none" or left == -2:
        return
    if plan.refusal:
        raise KeyRefused(plan.refusal)
    if kind == b"string":
        if server.raise_if_error(page) is not None:
            yield _string_command(key, page)
    elif kind in _SCAN_AND_ADD_BY_TYPE:
        yield from _rebuild_members(
            server, key, kind, server.raise_if_error(page), plan.pace, field_ttls and kind == b"hash"
        )
    elif kind == b"list":
        for elements in pages(server, page, partial(_next_lrange_command, key), plan.pace):
            yield from _split_into_writes(b"RPUSH", key, elements)
    elif kind == b"stream":
        yield from streams.rebuild_stream(server, key, page, plan.pace)
    else:
        raise KeyRefused(f"Quorate does not support the Redis type {kind.decode(errors='replace')}")


def _string_command(key: bytes, value: bytes) -> Command:
    """Return the command that stores a string of Redis in Quorate."""
    registers = decode_hyperloglog(value)
    return (b"SET", key, value) if registers is None else _hyperloglog_put_command(key, registers)


def _registers_of(document: bytes) -> bytes:
    return zlib.decompress(b64decode(json.loads(document)["registers"]))


def _hyperloglog_put_command(key: bytes, registers: bytes) -> Command:
    document = b'{"registers":"%b"}' % b64encode(zlib.compress(registers))
    return b"KV.PUT", key, document, b"TYPE", _HYPERLOGLOG_TYPE


def _rebuild_members(
    server: Server, key: bytes, kind: bytes, page: Any, pace: PageSizer, field_ttls: bool
) -> Iterator[Command]:
    scan, add = _SCAN_AND_ADD_BY_TYPE[kind]
    while True:
        cursor, words = page
        if kind == b"zset":
            words[::2], words[1::2] = [repr(float(score) + 0.0).encode() for score in words[1::2]], words[::2]
        for write in _split_into_writes(add, key, words):
            yield write
            if field_ttls:
                yield from _rebuild_field_ttls(server, key, write[2::2])
        if cursor == b"0":
            return
        pace.received(len(words) // _ARGUMENTS_PER_MEMBER[add], words)
        page = server.call(scan, key, cursor, b"COUNT", b"%d" % pace.count)


def _field_ttls_command(key: bytes, fields: Sequence[bytes]) -> Command:
    return b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(fields), *fields


def _rebuild_field_ttls(server: Server, key: bytes, fields: Sequence[bytes]) -> Iterator[Command]:
    expiries = server.call(*_field_ttls_command(key, fields))
    for field, expiry_ms in zip(fields, expiries, strict=True):
        # -1 means no TTL. -2 means that the field is gone, so it gets the expiry 0, which deletes it.
        if expiry_ms != -1:
            yield b"HPEXPIREAT", key, b"%d" % max(0, expiry_ms), b"FIELDS", b"1", field


def _next_lrange_command(key: bytes, done: int, _last: Any, count: int) -> Command:
    return b"LRANGE", key, b"%d" % done, b"%d" % (done + count - 1)


def _split_into_writes(verb: bytes, key: bytes, words: list[bytes]) -> Iterator[Command]:
    width = _ARGUMENTS_PER_MEMBER[verb]
    count = len(words) // width
    if count > PAGE_ELEMENTS_MAX or (count > 1 and sum(map(len, words)) > PAGE_BYTES):
        middle = count // 2 * width
        yield from _split_into_writes(verb, key, words[:middle])
        yield from _split_into_writes(verb, key, words[middle:])
    elif count:
        yield verb, key, *words


def digest(content: KeyContent) -> int:
    """Hash a key's content, independently of its division into pages and the order of its members."""
    total = position = 0
    for command in content.commands:
        verb = command[0]
        width = _ARGUMENTS_PER_MEMBER.get(verb)
        if width is None:
            comparable = _string_command(*command[1:]) if verb == b"SET" else streams.comparable_form(command)
            total += xxh3_128_intdigest(encode(comparable))
            continue
        for at in range(2, len(command), width):
            position += verb == b"RPUSH"
            total += xxh3_128_intdigest(encode((verb, *command[at : at + width])), position)
    return total


class ReadPlan(NamedTuple):
    """How to read one key from Redis within its memory limits."""

    pace: PageSizer
    reply_bytes: int = 0
    """The largest possible size of the first reply."""
    refusal: str = ""
    """Why the key cannot be read safely, or empty if it can."""


def first_page_size(kind: Any) -> int:
    """Return the size of the first page for a key of type `kind`.

    Lists and streams start with a small page, because Quorate refuses a range read that is too large. Other types are
    read with scans, whose oversized pages Quorate only shortens.
    """
    return FIRST_PAGE_ELEMENTS if kind in (b"list", b"stream") else PAGE_ELEMENTS_MAX


def plans(server: Server, kinds: dict[bytes, Any], room: ReplyLimits) -> dict[bytes, ReadPlan]:
    """Measure the keys in `kinds`, which maps them to their types, and return a plan for reading each.

    The plans keep every reply small enough to fit into Redis's free memory.
    """
    questions = {key: _size_queries(kind, key) for key, kind in kinds.items()}
    replies = iter(list(server.pipeline_commands(command for commands in questions.values() for command in commands)))
    return {key: _plan_read(kinds[key], [next(replies) for _ in commands], room) for key, commands in questions.items()}


def _size_queries(kind: Any, key: bytes) -> list[Command]:
    if kind in _LENGTH_COMMANDS_BY_TYPE:
        return [(b"MEMORY", b"USAGE", key, b"SAMPLES", _MEMORY_USAGE_SAMPLES), (_LENGTH_COMMANDS_BY_TYPE[kind], key)]
    return [(b"STRLEN", key)] if kind == b"string" else []


def _plan_read(kind: Any, replies: list[Any], room: ReplyLimits) -> ReadPlan:
    """Plan how to read a key of type `kind`. `replies` are the replies to its `_size_queries`."""
    if not replies:
        return ReadPlan(PageSizer())
    if not all(isinstance(reply, int) for reply in replies):  # Some hosted services disable MEMORY.
        return ReadPlan(PageSizer(1, room.page_bytes), room.page_bytes)
    size_bytes, length = replies[0], 1 if kind == b"string" else max(1, replies[1])
    if kind == b"string" and size_bytes > VALUE_BYTES_CEILING:
        return ReadPlan(PageSizer(), refusal=f"Quorate cannot store a string of {size_bytes} bytes")
    if size_bytes // length > room.element_bytes_max:
        refusal = f"Redis would evict other keys to send {size_bytes // length} bytes at once. Raise its maxmemory"
        return ReadPlan(PageSizer(), refusal=refusal)
    # Any page may hold the large elements. So keep all pages short if the key is larger than Redis's free memory.
    count_max = FIRST_PAGE_ELEMENTS if size_bytes > room.element_bytes_max else PAGE_ELEMENTS_MAX
    return ReadPlan(PageSizer(first_page_size(kind), room.page_bytes, length, size_bytes, count_max), size_bytes)
