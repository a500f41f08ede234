"""The definition of a command: its handler, and the facts that COMMAND reports about it.

Redis Cluster clients fetch this table when they connect, and route each command by the position of its keys. That is
why the table includes the `KV.*` commands.
"""

import re
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final, Unpack

from quorate.api.arguments import INTEGER_DIGITS_MAX
from quorate.api.resp import replies
from quorate.api.resp.traffic.pipeline import CHANGES, NO_KEYS, READS
from quorate.api.resp.traits import ArgumentTest, FastPath, Handler, Traits
from quorate.base.limits import COMMAND_ARGUMENTS_MAX, ISOLATED_KEYS_MAX
from quorate.data.events import BY_TYPE, Events
from quorate.data.rights import Need

USUAL_ARGUMENTS_MAX = 1 << 16
"""The usual limit on the number of a command's arguments. A handler may process that many without yielding."""
BULK_ARGUMENTS_MAX = COMMAND_ARGUMENTS_MAX
"""The argument limit for commands that take long lists of keys or members. Their handlers must yield regularly."""
PROGRAM_ARGUMENTS_MAX: Final = 1_024
"""A longer program runs on the client's node, where it can pause."""

_NO_ARGUMENTS: Final = slice(0)
_OVERWRITES: Final = frozenset(["set", "setex", "psetex", "mset"])
_POP_SUFFIX: Final = rb"pop(min|max)?\b"
"""Scripts often compute a pop's name, as in `side .. "pop"`."""


def _ordering_kind_of(flags: tuple[str, ...]) -> int:
    if "readonly" in flags or "pubsub" in flags:
        return READS
    return CHANGES if "write" in flags else NO_KEYS


class Command:
    """One Redis command: its handler, its number of arguments, the positions of its keys, and its `Traits`."""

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
        run: Callable[[Any, list[bytes]], Coroutine[Any, Any, bytes]] | None = None,
        **traits: Unpack[Traits],
    ) -> None:
        self.name = name
        """The name in lower case, as COMMAND shows it."""
        self.handler = handler
        self.run = run
        """The command as a `call.DataCommand`. None if transactions and scripts cannot run it."""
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
        self.lists = lists or not first_key or "find_patterns" in traits
        """True if the command may read keys that it does not name, so it must run alone on its connection."""
        self.on_one_key = last_key == 1 and not (self.lists or count_at) and "find_keys" not in traits
        self.count_at = count_at
        """The position of a `numkeys` argument, as in SINTERCARD, or 0. That argument gives the number of keys that
        follow it, `key_step` apart. A destination key may precede it."""
        self.traits = traits
        """The rest of the declaration. The traits that most requests need are also attributes, which are faster."""
        self.find_keys = traits.get("find_keys")
        self.target_database = traits.get("target_database")
        self.sources = traits.get("sources", _NO_ARGUMENTS)
        self.script = traits.get("script")
        self.is_pop = "pops" in traits
        self.is_message = "publishes_to" in traits
        self.writes_keys = first_key > 0 and "write" in flags and self.script is None
        self.names_written_keys = "write" in flags and (first_key > 0 or "find_written_keys" in traits)
        self.reads_keys = first_key > 0 and "readonly" in flags and self.script is None
        order: tuple[int, slice] = traits.get("order", (_ordering_kind_of(flags), _NO_ARGUMENTS))
        self.kind = order[0]
        self.members = order[1]
        """The command's kind, which decides what it must wait for (see `pipeline`), and the slice of its arguments that
        names the members it changes."""
        self.keeps_place = self.kind != NO_KEYS or "keeps_place" in traits
        """True if an ordered pipeline must wait for the command."""
        need = traits.get("need", Need.ADMIN)
        self.may_be_action = not (first_key or need in (Need.NOTHING, Need.ADMIN) or "pubsub" in flags)
        """True if some form of the command may be an operator's action (`audited_actions`)."""
        self._derive_routes(traits)

    def _derive_routes(self, traits: Traits) -> None:
        """Record which routes the declaration allows (`routes.choice`)."""
        self.never_writes = "write" not in self.flags
        is_native = self.name.startswith("kv.")
        self.fast_path: FastPath | None = traits.get("fast_path")
        self.may_travel = self.run is not None and self.first_key > 0 and BLOCKING not in self.flags
        """True for a data command on keys that does not block. A leader can run it as a program."""
        # A KV command may state a deadline, which a program does not have.
        self.may_travel_alone = self.may_travel and not (is_native or (self.never_writes and self.on_one_key))
        program_max = ISOLATED_KEYS_MAX + 1 if self.never_writes and self.last_key < 0 else PROGRAM_ARGUMENTS_MAX
        self.program_arguments_max = 0 if "stays_with_client" in traits else program_max
        # SORT and GEORADIUS have a second key if they write.
        self.is_one_get = self.script is None and (self.never_writes or "sources" in traits)
        """True if on one key the command is a single get."""
        self.is_one_put: bool | ArgumentTest = traits.get("is_one_put", "order" in traits)
        self.is_always_one_put = self.is_one_put is True and self.on_one_key
        self.joins_program_batches = traits.get("joins_program_batches", self.kind > CHANGES)
        self.runs_on_copies = self.run is not None and self.first_key > 0 and not is_native
        """True if a key transaction can include it (`one_key`). KV commands need all versions."""
        # A pop runs alone, because only then can this node put its elements back (`pops`).
        may_share = self.runs_on_copies and not (self.lists or self.is_pop or "stays_with_client" in traits)
        self.may_join = may_share and self.target_database is None
        self.is_overwrite = self.name in _OVERWRITES
        self.may_join_run = may_share and self.on_one_key and ("put_of" in traits or self.reads_keys)
        self.may_merge = self.name == "mset"
        self.is_increment = "amount_of" in traits
        self.changes_ttl = "overwrite_steps" in traits and "overwrites" not in traits

    @property
    def arity(self) -> int:
        """Redis's arity: the number of arguments, or the negated minimum if the number varies."""
        return self.arguments_min if self.arguments_min == self.arguments_max else -self.arguments_min

    def wrong_arity_error(self, count: int) -> bytes:
        limit = f": it takes at most {self.arguments_max}" if count > self.arguments_max >= USUAL_ARGUMENTS_MAX else ""
        return replies.error("ERR", f"wrong number of arguments for '{self.name}' command{limit}")

    def fits_fast_path(self, arguments: list[bytes]) -> bool:
        fast_path = self.fast_path
        if fast_path is None:
            return False
        more_count = len(arguments) - self.arguments_min
        return not more_count or (more_count == 2 and arguments[self.arguments_min] in fast_path.options)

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
            key_count = int(count) if count.isdigit() and len(count) <= INTEGER_DIGITS_MAX else 0
            end = at + 1 + key_count * self.key_step
            return arguments[self.first_key : at] + arguments[at + 1 : end : self.key_step]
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
        pops = [name.lower() for name, command in commands.items() if "pops" in command.traits]
        others = [name for name in pops if not re.search(_POP_SUFFIX, name)]
        self.pop_pattern = re.compile(b"|".join([_POP_SUFFIX, *others]), re.IGNORECASE)
        """Finds the name of a pop in Lua code."""
        keyless = [re.escape(name) for name, command in commands.items() if not command.first_key]
        self.key_call_pattern = re.compile(rb"""\.p?call\b(?!\s*\(\s*['"](?i:%b)['"])""" % b"|".join(keyless))
        """Finds a `redis.call` in Lua code, unless it names a command without keys, such as TIME."""

    def find(self, name: bytes) -> Command | None:
        return self.all.get(name) or self.all.get(name.upper())

    def events_of(self, arguments: Sequence[bytes]) -> Events:
        """Return the keyspace events that a command has declared."""
        command = self.find(arguments[0]) if arguments else None
        declared = BY_TYPE if command is None else command.traits.get("events", BY_TYPE)
        return declared if isinstance(declared, Events) else declared(arguments)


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


def argument_bytes_of(arguments: list[bytes]) -> int:
    size = 0
    for argument in arguments:
        size += len(argument)
    return size


def direct_command(
    name: str,
    handler: Handler,
    arguments_min: int,
    arguments_max: int,
    summary: str,
    flags: tuple[str, ...],
    group: str,
    **traits: Unpack[Traits],
) -> Command:
    """Define a command whose first argument is its only key, and whose handler calls the store without a session."""
    return Command(name, handler, arguments_min, arguments_max, summary, flags, 1, 1, 1, group, **traits)
