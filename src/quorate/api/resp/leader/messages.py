"""The messages that a client's node and the leader exchange to run commands at the leader: a `Program` and its result
(see `programs`)."""

from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.data.keys import Key
from quorate.data.types.queues import Moved, Popped, PopRequest
from quorate.data.types.streams.undelivered import Deliveries
from quorate.dynamo.versions.record import Context
from quorate.interface.notifications.protocol import Event
from quorate.metadata.users import User

_decode_deliveries: Final = msgspec.json.Decoder(Deliveries).decode


class Program(msgspec.Struct, array_like=True, gc=False):
    """Work for the leader: a pop, the commands of a `MULTI`, or a single command. For a single command, the client's
    node checks the rights and keeps the statistics."""

    take: PopRequest | None = None
    """The pop to run, if the program is one."""
    commands: Sequence[list[bytes]] = ()
    command: list[bytes] | None = None
    """A single command to run. If `take` is set, this only determines the names of the keyspace events."""
    watched: Sequence[tuple[Key, Context]] = ()
    database: int = 0
    resp3: bool = False
    user: tuple[str, User, str] | None = None
    """The user's name, rights and address. None for an admin."""
    may_publish: bool = False
    """True if every node counts the same subscribers, or if no script needs that count for its PUBLISH."""
    announces: bool = False
    """True if the leader must collect keyspace events."""
    has_former_names: bool = False
    """Unused. It keeps the next field where nodes of 0.17 expect it."""
    libraries: bytes = b""
    """For FCALL, the ids of the functions' libraries as looked up by the client's node, one after the other."""
    client: int = 0
    """The id of the client, for the events that the leader publishes."""

    def all_commands(self) -> Sequence[list[bytes]]:
        return [self.command] if self.command else self.commands


class Ran(msgspec.Struct, array_like=True, gc=False):
    """What the leader returns after running a `Program`."""

    replies: list[bytes] = []
    popped: Popped | None = None
    moved: Moved | None = None
    seen: list[Context] = []
    """After a pop that has found nothing, the version of each of its keys."""
    pushed: list[Key] = []
    """The keys that the program has pushed to, and that blocked clients are watching."""
    is_aborted: bool = False
    """True if a watched key has changed."""
    events: list[tuple[Key, list[Event]]] = []
    published: list[tuple[bytes, bytes, bool]] = []
    """Always empty. It keeps the next field where nodes of 0.17 expect it."""
    deliveries: bytes = b""
    """The entries that an XREADGROUP has delivered, as JSON, because stream ids exceed MessagePack's 64-bit
    integers."""
    script_writes: list[tuple[int, str, Key]] = []
    """The writes of scripts to audited buckets: the script's position in the program, the command and the key. Nodes of
    0.17 skip this field."""

    def taken(self) -> Popped | Moved | Deliveries | None:
        """The elements that the program has popped, moved or delivered, if any."""
        return _decode_deliveries(self.deliveries) if self.deliveries else self.popped or self.moved
