"""The definition of a command: its handler, and the facts that COMMAND reports about it.

Redis Cluster clients fetch this table when they connect, and route each command by the position of its keys. That is
why the table includes the `KV.*` commands.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Final

from quorate.api.arguments import INTEGER_DIGITS_MAX
from quorate.api.resp import replies
from quorate.api.resp.pipeline import CHANGES, MEMBERS, NO_KEYS, READS, SETS
from quorate.base.limits import COMMAND_ARGUMENTS_MAX

USUAL_ARGUMENTS_MAX = 1 << 16
"""The usual limit on the number of a command's arguments. A handler may process that many without yielding."""
BULK_ARGUMENTS_MAX = COMMAND_ARGUMENTS_MAX
"""The argument limit for commands that take long lists of keys or members. Their handlers must yield regularly."""

Handler = Callable[[Any, list[bytes]], None]
"""Runs a command. It gets the `RespConnection` and all arguments, starting with the name, after their count is checked.
It must create exactly one pending reply, or raise `CallerError`."""


_MEMBER_CHANGES_BY_COMMAND: Final = {
    "sadd": (MEMBERS, slice(2, None)),
    "srem": (MEMBERS + 1, slice(2, None)),
    "hset": (MEMBERS + 2, slice(2, None, 2)),
    "hmset": (MEMBERS + 2, slice(2, None, 2)),
    "hsetnx": (MEMBERS + 2, slice(2, 3)),
    "hincrby": (MEMBERS + 2, slice(2, 3)),
    "hincrbyfloat": (MEMBERS + 2, slice(2, 3)),
    "hdel": (MEMBERS + 3, slice(2, None)),
    # ZADD's members are picked from the end, because its options come first. Mistaking an option for a member is
    # harmless.
    "zadd": (MEMBERS + 4, slice(None, 2, -2)),
    "zincrby": (MEMBERS + 4, slice(3, None)),
    "zrem": (MEMBERS + 5, slice(2, None)),
    # Increments name no members, so they never wait for each other. Their coordinator applies them in order of arrival.
    "incr": (MEMBERS + 6, slice(0)),
    "incrby": (MEMBERS + 6, slice(0)),
    "decr": (MEMBERS + 6, slice(0)),
    "decrby": (MEMBERS + 6, slice(0)),
}
"""Maps each command that changes single members of a collection to (kind, slice). The kind decides which earlier
commands it waits for (see `pipeline`). The slice selects the arguments that name members."""


def _ordering_kind_of(name: str, flags: tuple[str, ...]) -> tuple[int, slice]:
    if "readonly" in flags or "pubsub" in flags:
        return READS, slice(0)
    if "write" not in flags:
        return NO_KEYS, slice(0)
    return _MEMBER_CHANGES_BY_COMMAND.get(name, (SETS if name == "set" else CHANGES, slice(0)))


class Command:
    """One Redis command: its handler, its number of arguments, and the positions of its keys."""

    __slots__ = (
        "arguments_max",
        "arguments_min",
        "count_at",
        "find_keys",
        "first_key",
        "flags",
        "group",
        "handler",
        "in_sequence",
        "key_step",
        "kind",
        "last_key",
        "lists",
        "members",
        "name",
        "on_one_key",
        "run",
        "summary",
        "target_database",
    )

    def __init__(
        self,
        name: str,
        handler: Handler,
        arguments_min: int,
        arguments_max: int,
        summary: str,
        flags: tuple[str, ...] = (),
        first_key: int = 0,
        last_key: int = 0,
        key_step: int = 0,
        group: str = "generic",
        lists: bool = False,
        count_at: int = 0,
    ) -> None:
        self.name = name
        """The name in lower case, as COMMAND shows it."""
        self.handler = handler
        self.run: Callable[[Any, list[bytes]], Coroutine[Any, Any, bytes]] | None = None
        """The command as a `call.DataCommand`. None if transactions and scripts cannot run it."""
        self.in_sequence: Command | None = None
        """A variant of the command that can be sent to the leader in an ordered batch with its neighbours in a pipeline
        (see `sequences`). None if the command must run alone.
        """
        self.arguments_min = arguments_min
        """The minimum number of arguments, including the name."""
        self.arguments_max = arguments_max
        self.summary = summary
        self.flags = flags
        self.first_key = first_key
        """The position of the first key, or 0 if there is none."""
        self.last_key = last_key
        """The position of the last key. A negative one counts from the end."""
        self.key_step = key_step
        self.group = group
        self.lists = lists or not first_key
        """True if the command may read keys that it does not name, so it must run alone on its connection."""
        self.on_one_key = last_key == 1 and not lists
        self.count_at = count_at
        """The position of a `numkeys` argument, as in SINTERCARD, or 0. That argument gives the number of keys that
        follow it. A destination key may precede it."""
        self.find_keys: Callable[[list[bytes]], list[bytes]] | None = None
        """Extracts the keys if they have no fixed positions, as in XREAD."""
        self.target_database: Callable[[list[bytes]], int | None] | None = None
        """Extracts the database of the last key if the arguments name one, as in COPY."""
        self.kind, self.members = _ordering_kind_of(name, flags)
        """The command's kind, which decides what it must wait for (see `pipeline`), and the slice of its arguments that
        names the members it changes."""

    @property
    def arity(self) -> int:
        """Redis's arity: the number of arguments, or the negated minimum if the number varies."""
        return self.arguments_min if self.arguments_min == self.arguments_max else -self.arguments_min

    def wrong_arity_error(self, count: int) -> bytes:
        limit = f": it takes at most {self.arguments_max}" if count > self.arguments_max >= USUAL_ARGUMENTS_MAX else ""
        return replies.error("ERR", f"wrong number of arguments for '{self.name}' command{limit}")

    def handled_by(self, handler: Handler) -> Command:
        """Return a copy of this command with another handler."""
        command = Command(
            self.name,
            handler,
            self.arguments_min,
            self.arguments_max,
            self.summary,
            self.flags,
            self.first_key,
            self.last_key,
            self.key_step,
            self.group,
            self.lists,
            self.count_at,
        )
        command.run = self.run
        command.on_one_key = self.on_one_key
        command.find_keys = self.find_keys
        command.target_database = self.target_database
        return command

    def keys(self, arguments: list[bytes]) -> list[bytes]:
        """Return the arguments that are names of keys."""
        if self.find_keys is not None:
            return self.find_keys(arguments)
        if not self.first_key:
            return []
        at = self.count_at
        if at:
            count = arguments[at]
            # Accept every count that the handler accepts. Otherwise some keys would bypass the permission check.
            end = at + 1 + (int(count) if count.isdigit() and len(count) <= INTEGER_DIGITS_MAX else 0)
            return arguments[self.first_key : at] + arguments[at + 1 : end]
        last = self.last_key if self.last_key > 0 else len(arguments) + self.last_key
        return arguments[self.first_key : last + 1 : self.key_step]


class CommandTable:
    """The commands of a server, by their names in upper case."""

    def __init__(
        self, commands: dict[bytes, Command], before_login: dict[bytes, Command], refusal: Callable[[bytes], bytes]
    ) -> None:
        self.all = commands
        """Every command, by its name in upper case."""
        self.before_login = before_login
        """The commands that an unauthenticated client may run."""
        self.refusal = refusal
        """Returns the error reply for an unknown command."""

    def find(self, name: bytes) -> Command | None:
        return self.all.get(name) or self.all.get(name.upper())


NOT_IN_TRANSACTIONS: Final = "no_multi"
"""The flag of commands that cannot be queued after MULTI."""
BLOCKING: Final = "blocking"
"""The flag of commands that may wait for a write. They run alone on their connection, but use only their own keys."""
READ = ("readonly", "fast")
"""The flags that COMMAND reports for a command that only reads."""
WRITE = ("write", "denyoom")
"""The flags that COMMAND reports for a command that writes."""
ADMIN = ("admin", "loading", "stale")
"""The flags that COMMAND reports for an administrative command."""
CONNECTION = ("noscript", "loading", "stale", "fast")
"""The flags that COMMAND reports for a command on the connection itself."""


def direct_command(
    name: str,
    handler: Handler,
    arguments_min: int,
    arguments_max: int,
    summary: str,
    flags: tuple[str, ...],
    group: str,
) -> Command:
    """Define a command whose first argument is its only key, and whose handler calls the store without a session."""
    return Command(name, handler, arguments_min, arguments_max, summary, flags, 1, 1, 1, group)
