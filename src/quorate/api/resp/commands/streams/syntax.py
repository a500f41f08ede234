"""Parsers and encoders that the commands on streams share. Errors begin with Redis's wording."""

from collections.abc import Mapping, Sequence
from typing import Final

from quorate.api.resp import long_replies, replies
from quorate.api.resp.call import Call
from quorate.base.errors import CallerError
from quorate.base.steps import Divided
from quorate.data.types.streams.access import ENTRIES_PER_STEP, StreamFunction
from quorate.data.types.streams.stored import ID_MAX, ID_PART_MAX, Entry, Id, each, id_text, parse_id

GROUP: Final = "stream"
SYNTAX_ERROR: Final = "syntax error"


def parse_bound(text: bytes, high: bool) -> Id:
    """Parse the low or `high` bound of a range into an inclusive id. A leading `(` makes the bound exclusive."""
    if text in (b"-", b"+"):
        return ID_MAX if text == b"+" else 0
    found = parse_id(text.removeprefix(b"("), ID_PART_MAX if high else 0)
    if text.startswith(b"("):
        found += -1 if high else 1
    if not 0 <= found <= ID_MAX:
        raise CallerError(f"invalid {'end' if high else 'start'} ID for the interval")
    return found


def parse_stream_options(
    arguments: Sequence[bytes], flags: Sequence[bytes], valued: Sequence[bytes], problem: str = SYNTAX_ERROR
) -> dict[bytes, bytes]:
    """Parse options into a dict, with an empty value for each flag. `problem` is the error message, in which `{}`
    stands for the unknown option."""
    found, at = {}, 0
    while at < len(arguments):
        name = arguments[at].upper()
        if name in flags:
            found[name] = b""
        elif name in valued and at + 1 < len(arguments):
            at += 1
            found[name] = arguments[at]
        else:
            raise CallerError(problem.format(replies.quotable_text(arguments[at])))
        at += 1
    return found


def parse_subcommand(arguments: list[bytes], known: Mapping[bytes, tuple[int, int]]) -> bytes:
    """Check a subcommand, and return its name in upper case. `known` has the range of argument counts for each."""
    command, name = arguments[0].decode(), arguments[1].upper()
    if name not in known:
        raise CallerError(f"unknown subcommand '{replies.quotable_text(arguments[1])}'. Try {command.upper()} HELP.")
    if not known[name][0] <= len(arguments) <= known[name][1]:
        raise CallerError(f"wrong number of arguments for '{command.lower()}|{name.decode().lower()}' command")
    return name


def id_reply(entry_id: Id) -> bytes:
    return replies.bulk(id_text(entry_id))


def entry_reply(entry_id: Id, fields: list[bytes] | None, resp3: bool) -> bytes:
    return replies.array([id_reply(entry_id), replies.null_array(resp3) if fields is None else replies.bulks(fields)])


def entries_reply(entries: Sequence[tuple[Id, list[bytes] | None]], resp3: bool) -> Divided[bytes]:
    return replies.array((yield from each(entries, lambda entry: entry_reply(*entry, resp3))))


async def long_entries_reply(call: Call, entries: list[Entry]) -> bytes:
    """Encode entries in steps, so that other requests can run. If `entries` is long, the list is emptied as it is
    encoded."""
    return await long_replies.array(call, entries, lambda one: entry_reply(*one, call.resp3), step=ENTRIES_PER_STEP)


def no_key_or_group_error(name: bytes, group: bytes, more: str = "") -> bytes:
    return replies.error(
        "NOGROUP",
        f"No such key '{replies.quotable_text(name)}' or consumer group '{replies.quotable_text(group)}'{more}",
    )


def no_group_error(name: bytes, group: bytes) -> bytes:
    return replies.error(
        "NOGROUP",
        f"No such consumer group '{replies.quotable_text(group)}' for key name '{replies.quotable_text(name)}'",
    )


def requiring_group(arguments: list[bytes], reply: StreamFunction[bytes]) -> StreamFunction[bytes]:
    """Wrap `reply` so that it returns NOGROUP if the group does not exist. The key and group are arguments 1 and 2."""
    name, group = arguments[1:3]
    return lambda stream: no_key_or_group_error(name, group) if stream.group(group) is None else reply(stream)
