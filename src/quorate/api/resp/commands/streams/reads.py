"""XREAD and XREADGROUP. With BLOCK, `api.resp.blocked` does the waiting."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, Unpack

from quorate.api.resp import replies
from quorate.api.resp.blocked import Request, Taken, blocking_command, yield_between_keys
from quorate.api.resp.call import Call
from quorate.api.resp.command import USUAL_ARGUMENTS_MAX, WRITE, Command
from quorate.api.resp.commands.streams.syntax import (
    GROUP,
    SYNTAX_ERROR,
    entries_reply,
    long_entries_reply,
    no_key_or_group_error,
)
from quorate.api.resp.options import INTEGER_MAX, parse_int64
from quorate.api.resp.traits import Pops, Traits
from quorate.base.errors import CallerError
from quorate.base.steps import Divided
from quorate.data import slices
from quorate.data.keys import Key, require_streams
from quorate.data.types import queues
from quorate.data.types.streams import access, groups
from quorate.data.types.streams.stored import Id, Stream, parse_id
from quorate.data.types.streams.undelivered import Deliveries
from quorate.values.elements.elements import STREAM

_OPTION_ARGUMENT_COUNTS: Final = {b"COUNT": 1, b"BLOCK": 1, b"GROUP": 2, b"NOACK": 0}
"""How many arguments follow each option."""
_XREADGROUP_ONLY_MESSAGE: Final = "The {} option is only supported by XREADGROUP. You called XREAD instead."
_NEW_ID_IN_XREAD_MESSAGE: Final = (
    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
)
_LAST_ID_IN_XREADGROUP_MESSAGE: Final = (
    "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
    "specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
)


class _ReadArguments(NamedTuple):
    options: dict[bytes, list[bytes]]
    names: list[bytes]
    ids: list[bytes]

    @property
    def limit(self) -> int:
        return max(0, parse_int64(self.options.get(b"COUNT", [b"0"])[0])) or INTEGER_MAX

    @property
    def timeout_ms(self) -> int | None:
        if b"BLOCK" not in self.options:
            return None
        timeout_ms = parse_int64(self.options[b"BLOCK"][0], "timeout is not an integer or out of range")
        if timeout_ms < 0:
            raise CallerError("timeout is negative")
        return timeout_ms


def _split_read_arguments(arguments: list[bytes]) -> _ReadArguments:
    """Split XREAD or XREADGROUP into its options, its keys, and an id for each key."""
    options = {}
    at = 1
    while at < len(arguments) - 1 and (name := arguments[at].upper()) in _OPTION_ARGUMENT_COUNTS:
        options[name] = arguments[at + 1 : at + 1 + _OPTION_ARGUMENT_COUNTS[name]]
        at += 1 + _OPTION_ARGUMENT_COUNTS[name]
    if at >= len(arguments) - 1 or arguments[at].upper() != b"STREAMS":
        raise CallerError(SYNTAX_ERROR)
    rest = arguments[at + 1 :]
    if len(rest) % 2:
        command = arguments[0].lower().decode()
        symbol = "$" if command == "xread" else ">"
        raise CallerError(
            f"Unbalanced '{command}' list of streams: for each stream key an ID or '{symbol}' must be specified."
        )
    return _ReadArguments(options, rest[: len(rest) // 2], rest[len(rest) // 2 :])


def _find_stream_keys(arguments: list[bytes]) -> list[bytes]:
    try:
        return _split_read_arguments(arguments).names
    except CallerError:
        return []  # The command fails before it reads a key.


def _encode_read_reply(found: list[tuple[bytes, bytes]], resp3: bool) -> bytes:
    """Encode the reply from the name and the encoded entries of each stream."""
    if resp3:
        return replies.pairs([part for name, entries in found for part in (replies.bulk(name), entries)], resp3)
    return replies.array([replies.array([replies.bulk(name), entries]) for name, entries in found])


def _parse_xread(call: Call, arguments: list[bytes]) -> Request:
    given = _split_read_arguments(arguments)
    for name in (b"GROUP", b"NOACK"):
        if name in given.options:
            raise CallerError(_XREADGROUP_ONLY_MESSAGE.format(name.decode()))
    count = given.limit
    timeout_ms = given.timeout_ms
    if b">" in given.ids:
        raise CallerError(_NEW_ID_IN_XREAD_MESSAGE)
    keys = [call.key(name) for name in given.names]
    after: list[Id | None] = [None if text in (b"$", b"+") else parse_id(text) for text in given.ids]
    require_streams(call.database.store, keys)

    async def take(inside: Call, chosen: Sequence[Key], waited: bool) -> Taken | None:
        found = []
        wanted = set(chosen)
        for at, key in enumerate(keys):
            if key in wanted:
                await yield_between_keys(inside, at)
            if key not in wanted or (waited and not await queues.holds_collection(inside, key, STREAM)):
                continue
            start = after[at]
            if start is None:
                now: Id = await access.read(inside, key, partial(_id_to_read_after, given.ids[at] == b"+"))
                start = after[at] = now
            if entries := await access.entries(inside, key, start + 1, limit=count):
                found.append((given.names[at], await long_entries_reply(inside, entries)))
        return Taken(_encode_read_reply(found, inside.resp3)) if found else None

    return Request(list(dict.fromkeys(keys)), take, timeout_ms, None)


def _id_to_read_after(with_last: bool, stream: Stream) -> Id:
    """Return the id after which to read. For `$`, that is the stream's last id. For `+` (`with_last`), it is just below
    the last entry's id, so that this entry is included."""
    last = stream.entries(limit=1, reverse=True) if with_last else []
    return last[0][0] - 1 if last else stream.head().last


class _GroupRead:
    """The parsed arguments of one XREADGROUP, and the operations that deliver and requeue its entries."""

    def __init__(self, call: Call, given: _ReadArguments) -> None:
        if b"GROUP" not in given.options:
            raise CallerError("Missing GROUP option for XREADGROUP")
        if b"$" in given.ids:
            raise CallerError(_LAST_ID_IN_XREADGROUP_MESSAGE)
        self.group, self._consumer = given.options[b"GROUP"]
        self._entries_max = given.limit
        self._has_noack = b"NOACK" in given.options
        self.keys = [call.key(name) for name in given.names]
        after = [None if text == b">" else parse_id(text) for text in given.ids]
        self._streams = list(zip(given.names, self.keys, after, strict=True))

    async def take(self, call: Call, chosen: Sequence[Key], waited: bool) -> Taken | None:
        wanted = set(chosen)
        streams = [stream for stream in self._streams if stream[1] in wanted]
        for at, (name, key, _) in enumerate(streams):
            await yield_between_keys(call, at)
            if await access.read(call, key, lambda stream: stream.group(self.group)) is None:
                return Taken(no_key_or_group_error(name, self.group, " in XREADGROUP with GROUP option"))
        found = []
        deliveries = Deliveries(self.group, [])
        for at, (name, key, after) in enumerate(streams):
            await yield_between_keys(call, at)
            if after is not None:
                own = await access.update(call, key, partial(self._redeliver, after))
                found.append((name, await slices.run_in_steps(call, entries_reply(own, call.resp3))))
            elif delivery := await access.update(call, key, partial(self._deliver, waited)):
                found.append((name, await slices.run_in_steps(call, entries_reply(delivery.entries, call.resp3))))
                ids = [(entry_id, list[bytes]()) for entry_id, _ in delivery.entries]
                deliveries.by_key.append((key, delivery._replace(entries=ids)))
        if call.taken is not None:
            call.taken.append(deliveries)
        return Taken(_encode_read_reply(found, call.resp3), deliveries.requeue) if found else None

    def _redeliver(self, after: Id, stream: Stream) -> Divided[list[tuple[Id, list[bytes] | None]]]:
        return groups.redeliver(stream, self.group, self._consumer, after, self._entries_max)

    def _deliver(self, waited: bool, stream: Stream) -> Divided[groups.Delivery | None]:
        delivery = yield from groups.deliver(stream, self.group, self._consumer, self._entries_max, self._has_noack)
        if delivery is None and not waited:  # The periodic checks of a blocked client must not write.
            groups.note_seen(stream, self.group, self._consumer)
        return delivery


def _parse_xreadgroup(call: Call, arguments: list[bytes]) -> Request:
    given = _split_read_arguments(arguments)
    timeout_ms = given.timeout_ms
    read = _GroupRead(call, given)
    require_streams(call.database.store, read.keys)
    return Request(list(dict.fromkeys(read.keys)), read.take, timeout_ms, (STREAM, read.group))


def _stream_read_command(
    name: str,
    parse: Callable[[Call, list[bytes]], Request],
    arguments_min: int,
    summary: str,
    flags: tuple[str, ...],
    **traits: Unpack[Traits],
) -> Command:
    first = arguments_min - 2  # The position of the first key if there are no options.
    traits["find_keys"] = _find_stream_keys
    return blocking_command(
        name,
        parse,
        (arguments_min, USUAL_ARGUMENTS_MAX),
        summary,
        (*flags, "movablekeys"),
        GROUP,
        (first, first, 1),
        **traits,
    )


COMMANDS = [
    _stream_read_command(
        "xread",
        _parse_xread,
        4,
        "The entries after an id; with BLOCK, wait for one",
        ("readonly",),
        example="STREAMS $x 0",
    ),
    _stream_read_command(
        "xreadgroup",
        _parse_xreadgroup,
        7,
        "Take entries for a consumer; with BLOCK, wait for one",
        WRITE,
        pops=Pops.REQUEUED,
        example="GROUP g c STREAMS $x >",
    ),
]
