"""EXEC in `conflicts=none` buckets: the commands of a transaction on one key run as one (`data.transactions`).

A batch falls into parts: commands that name a key in common, directly or through others, are in one. Each part with
several commands runs isolated, beside the other parts. If the client watches keys, all commands on such buckets are one
part, and nothing of the batch is done if a watched key has changed.

All other commands follow, as `transactions` describes. The replies to those that have run come out of
`RespConnection.prepared` then, with an EXEC in the place of each.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, encoded, execute, handler_of
from quorate.api.resp.command import WRITE, Command
from quorate.api.resp.key_order import NO_KEYS
from quorate.api.resp.parser import held_bytes_of
from quorate.api.resp.waiting_commands import run_in_order
from quorate.core.errors import CallerError
from quorate.core.record import Context
from quorate.core.store import Failure
from quorate.data.fan_out import for_each
from quorate.data.keys import Key
from quorate.data.transactions.runner import WatchedKeyChanged, atomically

if TYPE_CHECKING:
    from quorate.api.resp.connection import RespConnection

_EXEC: Final = b"EXEC"
_MIXED: Final = (
    "nothing was done: after WATCH, a transaction cannot have commands on all keys, such as SCAN, and it cannot use "
    "one of its keys in a KV command, or together with a key of an always-writable bucket. Send them "
    "after EXEC"
)


class Part:
    """Commands of a batch that run as one, by their places in it, and the keys that they name."""

    __slots__ = ("keys", "places")

    def __init__(self) -> None:
        self.keys: dict[Key, None] = {}
        self.places: list[int] = []


def run_batch(connection: RespConnection, commands: list[list[bytes]], watched: Mapping[Key, Context]) -> bool:
    """Run this batch and reply, if any of it has to be isolated; else do nothing. Raises `CallerError`."""
    parts = _parts(connection, commands, bool(watched))
    if parts:
        command = Command("exec", handler_of(_Batch(commands, parts, watched).run), 1, 1, "", WRITE)
        run_in_order(connection, command, [_EXEC])
    return bool(parts)


def _parts(connection: RespConnection, commands: list[list[bytes]], watching: bool) -> list[Part]:
    table, store = connection.server.commands_for(connection), connection.store
    serialised: dict[bytes, bool] = {}
    part_of: dict[Key, Part] = {}
    together = Part()
    """Of a client that watches keys."""
    elsewhere: dict[Key, None] = {}
    """Keys that are also used by commands which cannot be isolated."""
    everything = False
    for place, arguments in enumerate(commands):
        command = table.get(arguments[0]) or table.get(arguments[0].upper())
        if command is not None and command.lists and command.kind != NO_KEYS and "pubsub" not in command.flags:
            everything = True  # SCAN or FLUSHDB: what comes before it, has to run before it.
        if command is None or not command.first_key:
            continue
        try:
            keys = [connection.key(name) for name in command.keys(arguments)]
        except CallerError:
            continue  # It fails by itself.
        for bucket, _ in keys:
            if bucket not in serialised:
                serialised[bucket] = store.bucket_properties(bucket).serialised
        if not any(serialised[bucket] for bucket, _ in keys):
            continue
        if not (command.run is not None and all(serialised[bucket] for bucket, _ in keys)):
            elsewhere.update(dict.fromkeys(keys))
            continue
        part = together if watching else _joined(part_of, keys)
        part.places.append(place)
        part.keys.update(dict.fromkeys(keys))
    if watching:
        if everything or not elsewhere.keys().isdisjoint(together.keys):
            raise CallerError(_MIXED)
        return [together]
    if everything:
        return []
    parts = [part for part in dict.fromkeys(part_of.values()) if len(part.places) > 1]
    return [part for part in parts if elsewhere.keys().isdisjoint(part.keys)]


def _joined(part_of: dict[Key, Part], keys: list[Key]) -> Part:
    """The part that these keys belong to. If they were in several, it is all of them."""
    found = dict.fromkeys([part_of[key] for key in keys if key in part_of])
    part = max(found, key=lambda one: len(one.keys)) if found else Part()
    for other in found:
        if other is not part:
            part.keys.update(other.keys)
            part.places += other.places
            part_of.update(dict.fromkeys(other.keys, part))
    part_of.update(dict.fromkeys(keys, part))
    return part


class _Batch:
    """A transaction of which some parts run isolated."""

    def __init__(self, commands: list[list[bytes]], parts: list[Part], watched: Mapping[Key, Context]) -> None:
        self._commands = commands
        self._parts = parts
        self._watched = watched
        self._bodies: dict[int, bytes] = {}
        """The replies that are known, by the places of their commands."""

    async def run(self, call: Call, arguments: list[bytes]) -> bytes:
        call.hold(sum([held_bytes_of(command) for command in self._commands]))
        try:
            failures = await for_each(call, self._parts, lambda part: self._run_part(call.fork(), part))
        except WatchedKeyChanged:
            return replies.null_array(call.resp3)
        if self._watched and failures[0] is not None:
            return encoded(failures[0])
        header = b"*%d\r\n" % len(self._commands)
        bodies = [self._bodies[place] for place in sorted(self._bodies)]
        if len(bodies) == len(self._commands):
            return header + b"".join(bodies)
        call.connection.prepared = deque(bodies)
        call.connection.run_again(
            [[_EXEC] if place in self._bodies else arguments for place, arguments in enumerate(self._commands)]
        )
        return header

    async def _run_part(self, call: Call, part: Part) -> Failure | None:
        """If the part fails, each of its commands replies with that failure."""
        places, table = sorted(part.places), call.connection.server.commands

        async def body(call: Call) -> None:
            for place in places:
                arguments = self._commands[place]
                self._bodies[place] = await execute(call, table.all[arguments[0].upper()], arguments)

        failure = await call.outcome(atomically(call, part.keys, body, self._watched))
        if failure is not None:
            self._bodies.update(dict.fromkeys(places, encoded(failure)))
        call.hold(sum([len(self._bodies[place]) for place in places]))
        return failure
