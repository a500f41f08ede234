"""Builds the commands that several collection types share, such as HLEN, SCARD and ZCARD. `kind` selects the type."""

from collections.abc import Callable
from typing import Any, Final

from quorate.api.arguments import MUST_BE_POSITIVE, NOT_AN_INTEGER, Convert, integer_option, parse_integer
from quorate.api.resp import long_replies, replies
from quorate.api.resp.call import Call, DataCommand
from quorate.api.resp.options import INTEGER_MAX, SCAN_OPTIONS, counted_keys, flag, parse_options
from quorate.api.resp.scan_cursors import CURSOR_MAX
from quorate.base.errors import CallerError
from quorate.base.keyspace import canonical_name
from quorate.base.limits import ELEMENTS_MAX
from quorate.data.glob import Glob, compile_glob, matches
from quorate.data.session import Operation
from quorate.data.slices import ITEMS_PER_STEP
from quorate.data.types import algebra, elements
from quorate.data.workspaces.operations import then
from quorate.values.elements.elements import HASH, values

_SCAN_PAGE_MIN: Final = 128
"""As in Redis, a scan returns a small collection whole, whatever COUNT says."""
_PATTERN_BYTES_MAX: Final = 1024


def count_command(kind: bytes) -> DataCommand:
    def run(call: Call, arguments: list[bytes]) -> Operation[bytes]:
        return then(elements.count_members(call, call.key(arguments[1]), kind), replies.integer)

    return run


def contains_command(kind: bytes) -> DataCommand:
    def run(call: Call, arguments: list[bytes]) -> Operation[bytes]:
        members = elements.look_up_members(call, call.key(arguments[1]), kind, arguments[2:])
        return then(members, lambda found: replies.integer(1 if found[0] else 0))

    return run


def remove_command(kind: bytes) -> DataCommand:
    def run(call: Call, arguments: list[bytes]) -> Operation[bytes]:
        return then(elements.remove(call, call.key(arguments[1]), kind, arguments[2:]), replies.integer)

    return run


def intercard_command(kinds: bytes) -> DataCommand:
    """SINTERCARD or ZINTERCARD numkeys key [key …] [LIMIT n]"""

    async def run(call: Call, arguments: list[bytes]) -> bytes:
        keys = counted_keys(arguments, 1)
        limit = parse_options(arguments, 2 + len(keys), _LIMIT_OPTION).get(b"LIMIT", 0)
        return replies.integer(await algebra.count_common(call, [call.key(name) for name in keys], kinds, limit))

    return run


def random_member_command(
    kind: bytes, option: bytes = b"", encode: Callable[[Any, bool], bytes] | None = None
) -> DataCommand:
    """SRANDMEMBER, HRANDFIELD or ZRANDMEMBER key [count [option]]. If `option` (such as WITHVALUES) is given, the reply
    includes each member's value, encoded by `encode`."""

    async def run(call: Call, arguments: list[bytes]) -> bytes:
        with_values = encode is not None and len(arguments) == 4 and arguments[3].upper() == option
        count = parse_optional_count(arguments[:3] if with_values else arguments, -ELEMENTS_MAX)
        found = await elements.random_members(call, call.key(arguments[1]), kind, 1 if count is None else count)
        if count is None:
            return replies.optional(found[0][0] if found else None, call.resp3)
        # Only a negative count, which allows repeats, can make the reply larger than the collection itself.
        if count < 0:
            await _check_reply_size(call, found, with_values)
        if encode is None or not with_values:
            return await long_replies.array(call, found, lambda one: replies.bulk(one[0]))
        return await long_replies.pairs(call, found, lambda one: replies.bulk(one[0]) + encode(one[1], call.resp3))

    return run


async def _check_reply_size(call: Call, found: list[elements.Member], with_values: bool) -> None:
    members_bytes = values_bytes = 0
    for begin in range(0, len(found), ITEMS_PER_STEP):
        if begin:
            await call.pause()
        part = found[begin : begin + ITEMS_PER_STEP]
        members_bytes += sum([len(member) for member, _ in part])
        if with_values:
            values_bytes += sum([len(value) for _, value in part if isinstance(value, bytes)])
    replies.check_total_size(members_bytes)
    replies.check_total_size(values_bytes)


def parse_optional_count(arguments: list[bytes], least: int) -> int | None:
    """Parse the optional count in `command key [count]`."""
    if len(arguments) > 3:
        raise CallerError("syntax error; only a count may follow the key")
    wording = NOT_AN_INTEGER if least else MUST_BE_POSITIVE
    beyond = "value is out of range" if least else MUST_BE_POSITIVE
    return (
        parse_integer(arguments[2], "the count", least, INTEGER_MAX, wording, beyond) if len(arguments) == 3 else None
    )


def scan_command(kind: bytes, encode: Callable[[Any, bool], bytes] | None = None) -> DataCommand:
    """SSCAN, HSCAN or ZSCAN key cursor [MATCH pattern] [COUNT n] [NOVALUES]. `encode` encodes a member's value."""

    async def run(call: Call, arguments: list[bytes]) -> bytes:
        cursors, subject = call.server.scan_cursors, kind + canonical_name(*call.key(arguments[1]))
        begin = parse_integer(arguments[2], "the cursor", 0, CURSOR_MAX, "invalid cursor")
        after = (await cursors.position_of(call, subject, begin)).encode("latin-1")
        options = parse_options(arguments, 3, _ELEMENT_SCAN_OPTIONS)
        if b"NOVALUES" in options and kind != HASH:
            raise CallerError("NOVALUES option can only be used in HSCAN")
        pattern, count = options.get(b"MATCH"), min(max(_SCAN_PAGE_MIN, options.get(b"COUNT", 0)), ELEMENTS_MAX)
        page, last = await elements.page(call, call.key(arguments[1]), kind, after, count)
        parts = []
        for member, value in values(page):
            if pattern is None or matches(pattern, member):
                parts.append(replies.bulk(member))
                if encode is not None and b"NOVALUES" not in options:
                    parts.append(encode(value, False))
        cursor = b"%d" % cursors.store_cursor(call, subject, last.decode("latin-1"), begin)
        return replies.array([replies.bulk(cursor), replies.array(parts)])

    return run


def _parse_match_pattern(text: bytes) -> Glob:
    if len(text) > _PATTERN_BYTES_MAX:
        raise CallerError(f"a pattern has at most {_PATTERN_BYTES_MAX} bytes; this one has {len(text)}")
    return compile_glob(text)


_LIMIT_OPTION: Final[dict[bytes, Convert]] = {
    b"LIMIT": integer_option("LIMIT", 0, INTEGER_MAX, "LIMIT can't be negative")
}
_ELEMENT_SCAN_OPTIONS: Final[dict[bytes, Convert]] = {
    b"MATCH": _parse_match_pattern,
    b"COUNT": SCAN_OPTIONS[b"COUNT"],
    b"NOVALUES": flag,
}
