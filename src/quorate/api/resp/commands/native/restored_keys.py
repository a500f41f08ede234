"""The subcommands of KV.RESTORE for `quorate restore --key` and `--written-between` (`data.types.restored_keys`).

    LIST bucket cursor               -> [cursor, [[key, time, own expiry] ...]] for the keys that exist
    TIMES bucket key ...             -> [[1 if it exists, time] ...]; the time is 0 without a value or tombstone
    COPY bucket id key time ...      -> [outcome ...]; copies the keys from the staged epoch `id`
    DELETE bucket key time ...       -> [outcome ...]

A time is the HLC time of a key's last write. COPY and DELETE skip a key that has another one, unless it is `ANY`.
"""

from __future__ import annotations

from typing import Final

from quorate.api.arguments import parse_cursor, parse_integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call
from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name, check_key, stored_bucket
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.base.ranges import COUNT_MAX
from quorate.data.fan_out import for_each
from quorate.data.types.restored_keys import delete_key, restore_key
from quorate.interface.store import KeysRequest

KEY_SUBCOMMANDS: Final = (b"LIST", b"TIMES", b"COPY", b"DELETE")


async def run_key_subcommand(call: Call, arguments: list[bytes]) -> bytes:
    bucket = arguments[2]
    check_bucket_name(bucket)

    async def read_time(key: bytes) -> list[int]:
        check_key(key)
        found = await call.get_before_write((bucket, key))
        return [int(found.found), found.context.time]

    answer: object
    match [arguments[1].upper(), *arguments[3:]]:
        case [b"LIST", cursor]:
            page = await call.keys(KeysRequest(bucket, b"", LIST_PAGE_KEYS_MAX, parse_cursor(cursor), values=True))
            found = zip(page.keys, page.results, strict=True)
            answer = [page.cursor, [[key, one.context.time, one.own_expiry_ms] for key, one in found]]
        case [b"TIMES", *keys]:
            answer = await for_each(call, keys, read_time)
        case [b"COPY", number, *pairs]:
            staged = stored_bucket(bucket, parse_integer(number, "the id", 1, COUNT_MAX))
            answer = await for_each(
                call, _parse_pairs(pairs), lambda one: restore_key(call, (staged, one[0]), (bucket, one[0]), one[1])
            )
        case [b"DELETE", *pairs]:
            answer = await for_each(call, _parse_pairs(pairs), lambda one: delete_key(call, (bucket, one[0]), one[1]))
        case _:
            raise CallerError("KV.RESTORE LIST takes a bucket and a cursor, and COPY a bucket, an id, keys and times")
    return replies.encode(answer, call.resp3)


def _parse_pairs(words: list[bytes]) -> list[tuple[bytes, int | None]]:
    if len(words) % 2:
        raise CallerError("each key needs the time of its last write, or ANY")
    for key in words[::2]:
        check_key(key)
    times = [None if word.upper() == b"ANY" else parse_integer(word, "the time", 0, COUNT_MAX) for word in words[1::2]]
    return list(zip(words[::2], times, strict=True))
