"""What a command's declaration can say besides its name, arity, flags and key positions.

Other modules ask a `Command` for these traits, and keep no lists of names. For example, this command takes elements
that the node must put back if the client has gone, and announces the keyspace event `spop` of the class `s`:

    on_key("spop", spop, 2, 3, "Remove members", WRITE, "set", pops=Pops.REQUEUED, events=removes("s", b"spop"))
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import Any, NamedTuple, TypedDict

from quorate.api.resp.scripting.scripts import Script
from quorate.data.events import Events, EventsOf
from quorate.data.keys import Key
from quorate.data.rights import Need
from quorate.data.transactions.overwrites import Step
from quorate.values.requests import PutRequest

Handler = Callable[[Any, list[bytes]], None]
"""Runs a command. It gets the `RespConnection` and all arguments, starting with the name, after their count is checked.
It must create exactly one pending reply, or raise `CallerError`."""
Buckets = tuple[Need, list[bytes]]
"""A right, READ or WRITE, and the buckets for which it is needed."""
NeedOf = Callable[[list[bytes]], Need | bytes | Buckets | list[Buckets]]
"""Computes the rights that a command needs from its arguments. A result of type bytes is a bucket to be read."""
ConsensusOf = Callable[[list[bytes], list[Key]], tuple[list[Key], str]]
"""Given a command's arguments and keys, returns the keys that need `conflicts=none`, and how the error begins."""
ArgumentTest = Callable[[list[bytes]], bool]
FastHandler = Callable[[Any, list[bytes]], bool]
"""Like a `Handler`, but it returns False, and does nothing, if an argument is too large for it."""


class FastPath(NamedTuple):
    """Runs the shortest form of a command as one get or put, without a session (`commands.plain`)."""

    alone: FastHandler
    in_sequence: FastHandler | None = None
    in_read_run: Handler | None = None
    options: tuple[bytes, ...] = ()
    """It also serves the shortest form with one of these options and its value."""


class Pops(Enum):
    """How a command removes data that then exists only in its reply (`pops`). A stopping node starts none of them."""

    REQUEUED = auto()
    """The node puts the elements back if the client has gone."""
    WAITING = auto()
    """Like `REQUEUED`, but the command always blocks, so a stopping node lets it wait instead of disconnecting."""
    FINAL = auto()
    """It is never undone."""


class Traits(TypedDict, total=False):
    """The optional keyword arguments of a declaration."""

    example: str
    """Valid arguments, with `$` before each key, such as "$h f 2". Tests run it on the keys of
    `tests/support/protocols/command_examples.py`, to check the command's keys, rights, route, cost and events, and
    repeat it with extreme numbers. A write's example should change something. Name the bucket `b`, if any."""

    # Keys.
    find_keys: Callable[[list[bytes]], list[bytes]]
    """Extracts the keys if they have no fixed positions, as in XREAD."""
    target_database: Callable[[list[bytes]], int | None]
    """Extracts the database of the last key if the arguments name one, as in COPY."""
    find_patterns: Callable[[list[bytes]], list[bytes]]
    """Extracts the patterns by which the command reads keys that it does not name, as in SORT."""
    sources: slice
    """The keys that a write command only reads."""
    find_written_keys: Callable[[list[bytes]], list[bytes]]
    """Extracts the keys that it writes, for the audit log, if it declares none. Raises `CallerError`."""

    # Rights. Those of a command on keys follow from its flags and `sources`.
    need: Need | NeedOf
    """The right that a command without keys needs. If it is left out, the command is for admins, and a test fails."""
    need_in_database: Need
    """In databases 1 to 15, the right to the database's bucket that it needs instead."""
    audited_count: Callable[[Any, list[bytes]], int]
    """Given the connection and the arguments, returns how many hold no secret, so that the audit log may show them."""

    # What aborts a MULTI (`bucket_refusals`).
    consensus: str | ConsensusOf
    """Set if keys need a `conflicts=none` bucket. If all of them always do, it is how the error begins."""
    writes_if: ArgumentTest
    """Set if a read-only bucket accepts some forms of a write command. True for the other forms."""
    grows: bool
    """True if a full bucket refuses the command as soon as it is queued, as Redis does."""
    check_in_multi: Callable[[list[bytes], int], None]
    """Given the arguments and the selected database, raises `CallerError` for a form that cannot be queued."""

    # A MULTI on several always-writable keys (`shapes`).
    overwrites: bool | ArgumentTest
    """True if the command replaces or deletes whole keys, whatever they hold."""
    overwrite_steps: Callable[[Any, list[bytes]], list[Step]]
    """Given the `Call` and the arguments, returns the writes of such a command, or of one that changes a TTL."""
    put_of: Callable[[Any, list[bytes]], PutRequest]
    """Like `overwrite_steps`, for a command whose only step is a put. It can join a run (`ordering.set_runs`)."""
    amount_of: Callable[[list[bytes]], int]
    """Given the arguments, returns the integer that the command adds to its key. Raises `CallerError`."""

    # Order and route.
    queued_as: Callable[[list[bytes]], list[bytes]]
    """Returns the arguments with which the command runs if it is queued after MULTI."""
    order: tuple[int, slice]
    """The kind of a write that need not wait for all earlier ones on its key (`pipeline`), and the arguments that name
    its members."""
    keeps_place: bool
    """True if the command names no key, but affects later commands, so that an ordered pipeline must wait for it."""
    is_one_put: bool | ArgumentTest
    """True if on one key the command is a single put, which is cheaper than a program batch of one (`routes.choice`).
    `order` implies it. Any other write runs whole at its leader, where it cannot lose a race."""
    joins_program_batches: bool
    """True if on a busy node such a put is cheaper in a shared program batch. That is the default for changes of
    members and counters. Writes of whole values cost more there."""
    stays_with_client: bool
    """True if outside MULTI it runs on the client's node, which checks until the commit that the client is there."""
    fast_path: FastPath

    # Effects.
    pops: Pops
    events: Events | EventsOf
    """Its keyspace events. By default, the type of the key names them."""
    publishes_to: int
    """The kind of channel (`subscriptions`) to which it sends a message."""

    # Scripts.
    script: Script
    is_short: bool
    """True if its work depends only on the number of its arguments, so that a script need not pause for it."""
    in_script: Callable[[Any, list[bytes]], bytes]
    """Answers a script for a command that is no data command. It gets the `Call` and the arguments."""


def by_subcommand(needs: dict[bytes, Need], otherwise: Need) -> NeedOf:
    """Choose the required right by the subcommand."""
    return lambda arguments: needs.get(arguments[1].upper(), otherwise)


def reads_named_bucket(arguments: list[bytes]) -> bytes:
    """Require the right to read the bucket in the first argument."""
    return arguments[1]


def has_option(first: int, *options: bytes) -> ArgumentTest:
    """Test for one of these options, from the position `first` on."""
    return lambda arguments: any(argument.upper() in options for argument in arguments[first:])


def lacks_option(first: int, *options: bytes) -> ArgumentTest:
    return lambda arguments: not any(argument.upper() in options for argument in arguments[first:])


def only_if(test: ArgumentTest, feature: str) -> ConsensusOf:
    """Require `conflicts=none` for the forms of a command that pass `test`."""
    return lambda arguments, keys: (keys if test(arguments) else [], feature)


def for_target(feature: str) -> ConsensusOf:
    """Require `conflicts=none` for the second key, if there is one."""
    return lambda arguments, keys: (keys[1:], feature)


def if_keys_differ(feature: str) -> ConsensusOf:
    """Require `conflicts=none` for all keys, unless they are the same."""
    return lambda arguments, keys: (keys if keys.count(keys[0]) < len(keys) else [], feature)


def if_in_place(feature: str) -> ConsensusOf:
    """Require `conflicts=none` for a destination that is also a source."""
    return lambda arguments, keys: (keys[:1] if keys[0] in keys[1:] else [], feature)
