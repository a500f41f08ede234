"""Commands on keys of any type: EXISTS, TYPE, DEL, COPY, RENAME, SORT, DUMP, RESTORE and OBJECT."""

from functools import partial
from typing import Final

from quorate.api.arguments import Convert, content_type, integer_option, parse_integer
from quorate.api.resp import long_replies, replies
from quorate.api.resp.bucket_refusals import ERROR_PREFIXES_BY_MEDIA_TYPE
from quorate.api.resp.call import Call, on_key, on_keys, with_optional_target
from quorate.api.resp.command import BULK_ARGUMENTS_MAX, READ, USUAL_ARGUMENTS_MAX, WRITE
from quorate.api.resp.options import INTEGER_MAX, flag, parse_database_number, parse_int64, parse_options, sort_clauses
from quorate.api.resp.traits import for_target, if_keys_differ
from quorate.base.errors import CallerError
from quorate.base.keyspace import split_name
from quorate.data.events import RENAMES, stores, writes
from quorate.data.keys import Key
from quorate.data.moves import RENAME_NEEDS
from quorate.data.session import Operation
from quorate.data.transactions.overwrites import Step, delete_step
from quorate.data.ttls import BUCKET
from quorate.data.typed import dumps
from quorate.data.types import generic, sorting
from quorate.data.types.lists import LISTS_ERROR_PREFIX
from quorate.data.workspaces.operations import chain, then
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS

_GROUP: Final = "generic"
_COPY_OPTIONS: Final[dict[bytes, Convert]] = {b"DB": parse_database_number, b"REPLACE": flag}
_RESTORE_OPTIONS: Final[dict[bytes, Convert]] = {
    b"REPLACE": flag,
    b"ABSTTL": flag,
    b"IDLETIME": integer_option("IDLETIME", 0, INTEGER_MAX, beyond="Invalid IDLETIME value, must be >= 0"),
    b"FREQ": integer_option("FREQ", 0, 255, beyond="Invalid FREQ value, must be >= 0 and <= 255"),
}
_ENCODINGS_BY_TYPE: Final = {
    "hash": b"hashtable",
    "set": b"hashtable",
    "zset": b"skiplist",
    "list": b"quicklist",
    "stream": b"stream",
}
"""The encoding that OBJECT reports for each type: the one that Redis uses for large values of that type."""


def exists(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return then(chain(call.many_keys(arguments[1:]), partial(generic.count_existing, call)), replies.integer)


def type_(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return then(generic.type_of(call, call.key(arguments[1])), lambda name: b"+%b\r\n" % name.encode())


def del_(call: Call, arguments: list[bytes]) -> Operation[bytes]:
    return then(chain(call.many_keys(arguments[1:]), partial(generic.delete, call)), replies.integer)


def _is_short_delete(arguments: list[bytes]) -> bool:
    return len(arguments) <= USUAL_ARGUMENTS_MAX


def _steps_of_del(call: Call, arguments: list[bytes]) -> list[Step]:
    return [delete_step(call.key(name)) for name in arguments[1:]]


async def copy(call: Call, arguments: list[bytes]) -> bytes:
    """COPY source destination [DB number] [REPLACE]"""
    options = parse_options(arguments, 3, _COPY_OPTIONS)
    source, target = map(split_name, call.state.key_names(_COPY, arguments, call.selected))
    return replies.integer(await generic.copy(call, source, target, b"REPLACE" in options))


def _database_of_copy(arguments: list[bytes]) -> int | None:
    try:
        return parse_options(arguments, 3, _COPY_OPTIONS).get(b"DB")
    except CallerError:
        return None  # The handler refuses invalid options before it touches a key.


async def rename(call: Call, arguments: list[bytes]) -> bytes:
    await generic.rename(call, call.key(arguments[1]), call.key(arguments[2]))
    return replies.OK


async def renamenx(call: Call, arguments: list[bytes]) -> bytes:
    source = call.key(arguments[1])
    target = call.key(arguments[2])
    return replies.integer(await generic.rename(call, source, target, overwrite=False))


def _target_of_sort(arguments: list[bytes]) -> bytes | None:
    store = dict(sort_clauses(arguments)).get(b"STORE")
    return None if store is None else store[0]


async def sort(call: Call, arguments: list[bytes]) -> bytes:
    """SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA] [STORE destination]"""
    given = sort_clauses(arguments)
    options = dict(given)
    orders = [name for name, _ in given if name in (b"ASC", b"DESC")]
    offset, count = map(parse_int64, options.get(b"LIMIT", [b"0", b"-1"]))
    by = options[b"BY"][0] if b"BY" in options else None
    get = [values[0] for name, values in given if name == b"GET"]
    descending = orders[-1:] == [b"DESC"]
    in_script = call.selected is not None
    how = sorting.SortOptions(call.key, by, get, offset, count, descending, b"ALPHA" in options, in_script)
    source = call.key(arguments[1])
    if b"STORE" in options:
        return replies.integer(await sorting.store(call, call.key(options[b"STORE"][0]), source, how))
    found = await sorting.read(call, source, how)
    return await long_replies.array(call, found, lambda value: replies.optional(value, call.resp3))


async def dump(call: Call, arguments: list[bytes]) -> bytes:
    return replies.optional(await dumps.dump(call, call.key(arguments[1])), call.resp3)


async def restore(call: Call, arguments: list[bytes]) -> bytes:
    """RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME s] [FREQ n]. The last two only matter for eviction."""
    options = parse_options(arguments, 4, _RESTORE_OPTIONS)
    ttl_ms = parse_integer(arguments[2], "the TTL", 0, INTEGER_MAX, beyond="Invalid TTL value, must be >= 0")
    expiry_ms = ttl_ms + (0 if b"ABSTTL" in options else call.now_ms()) if ttl_ms else BUCKET
    kind, value = dumps.parse(arguments[3])
    key = call.key(arguments[1])
    checked = content_type(kind, "the content type")
    is_done = await dumps.restore(call, key, checked, value, expiry_ms, b"REPLACE" in options)
    return replies.OK if is_done else replies.error("BUSYKEY", "Target key name already exists.")


async def object_(call: Call, arguments: list[bytes]) -> bytes:
    """OBJECT ENCODING | REFCOUNT | IDLETIME key. Reads are not tracked, so IDLETIME counts from the last write."""
    action = arguments[1].upper()
    if action not in (b"ENCODING", b"REFCOUNT", b"IDLETIME", b"FREQ") or len(arguments) != 3:
        raise CallerError(
            "unknown subcommand or wrong number of arguments; use OBJECT ENCODING, REFCOUNT or IDLETIME key"
        )
    found = await call.get(call.key(arguments[2]))
    if not found.found:
        return replies.null(call.resp3)
    if action == b"FREQ":
        raise CallerError("An LFU maxmemory policy is not selected, access frequency not tracked.")
    if action == b"ENCODING":
        return replies.bulk(_ENCODINGS_BY_TYPE.get(generic.type_in(found), b"raw"))
    idle_ms = call.now_ms() - ((found.collection or found.siblings[-1]).time >> LOGICAL_BITS)
    return replies.integer(1 if action == b"REFCOUNT" else max(0, idle_ms // 1000))


def _patterns_of_sort(arguments: list[bytes]) -> list[bytes]:
    return [values[0] for option, values in sort_clauses(arguments) if option in (b"BY", b"GET") and b"*" in values[0]]


def _consensus_for_restore(arguments: list[bytes], keys: list[Key]) -> tuple[list[Key], str]:
    for media_type, feature in ERROR_PREFIXES_BY_MEDIA_TYPE.items():
        if dumps.has_type(arguments[3], media_type):
            return keys, feature
    return [], ""


_SORT: Final = with_optional_target(
    "sort",
    sort,
    2,
    "Sort a list, set or sorted set",
    _GROUP,
    _target_of_sort,
    find_patterns=_patterns_of_sort,
    consensus=for_target(LISTS_ERROR_PREFIX),
    events=stores("l", b"sortstore"),
    example="$l STORE $to",
)
_SORT_RO: Final = on_key(
    "sort_ro", sort, 2, USUAL_ARGUMENTS_MAX, "SORT without STORE", READ, _GROUP, find_patterns=_patterns_of_sort
)
_COPY: Final = on_keys(
    "copy",
    copy,
    3,
    USUAL_ARGUMENTS_MAX,
    "Copy a value to another key",
    WRITE,
    _GROUP,
    (1, 2, 1),
    target_database=_database_of_copy,
    sources=slice(0, 1),
    events=writes("g", b"copy_to"),
    grows=True,
    example="$l $to",
)


COMMANDS = [
    on_keys(
        "exists",
        exists,
        2,
        BULK_ARGUMENTS_MAX,
        "How many of these keys exist",
        READ,
        _GROUP,
        is_short=True,
        example="$s $n",
    ),
    on_keys("touch", exists, 2, BULK_ARGUMENTS_MAX, "How many of these keys exist", READ, _GROUP, example="$s $n"),
    on_key("type", type_, 2, 2, "The type of a value", READ, _GROUP, is_short=True),
    on_keys(
        "del",
        del_,
        2,
        BULK_ARGUMENTS_MAX,
        "Delete keys",
        WRITE,
        _GROUP,
        is_short=True,
        events=writes("g", b"del"),
        is_one_put=True,
        overwrites=_is_short_delete,
        overwrite_steps=_steps_of_del,
        example="$s",
    ),
    on_keys(
        "unlink",
        del_,
        2,
        BULK_ARGUMENTS_MAX,
        "Delete keys",
        WRITE,
        _GROUP,
        is_short=True,
        is_one_put=True,
        overwrites=_is_short_delete,
        overwrite_steps=_steps_of_del,
        example="$s",
    ),
    _COPY,
    _SORT,
    _SORT_RO,
    on_key("dump", dump, 2, 2, "A key's value in the form that RESTORE takes", READ, _GROUP),
    on_key(
        "restore",
        restore,
        4,
        USUAL_ARGUMENTS_MAX,
        "Create a key from the result of DUMP",
        WRITE,
        _GROUP,
        consensus=_consensus_for_restore,
        events=stores("g", b"restore"),
        grows=True,
        is_one_put=True,
    ),
    on_keys(
        "object",
        object_,
        2,
        USUAL_ARGUMENTS_MAX,
        "The encoding or idle time of a key",
        READ,
        _GROUP,
        (2, 2, 1),
        example="ENCODING $s",
    ),
    on_keys(
        "rename",
        rename,
        3,
        3,
        "Give a value another key",
        WRITE,
        _GROUP,
        (1, 2, 1),
        consensus=if_keys_differ(RENAME_NEEDS),
        events=RENAMES,
        example="$h $to",
    ),
    on_keys(
        "renamenx",
        renamenx,
        3,
        3,
        "Give a value another key if that does not exist",
        WRITE,
        _GROUP,
        (1, 2, 1),
        consensus=if_keys_differ(RENAME_NEEDS),
        events=RENAMES,
        example="$h $to",
    ),
]
