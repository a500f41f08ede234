"""Hostile messages between nodes, after the handshake: well-typed, and wrong in every way that a type allows.

The sender has the identity of a member, which goes on to behave beside it. Half of the messages are made from the types
(`typed_values`), with numbers, keys and records that mean something to the receiver; the others are messages that the
nodes have sent each other, with a field or two changed. Some are bytes of a frame with an error in them.

A message may be refused, which costs its sender the connection, or do what such a message does. It must not make
anything raise, and `World.check` says what has to work afterwards. What a member may do in good order is no fault: it
may write, delete and decide on rings like any other.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

import msgspec
from msgspec import inspect

from quorate.base.errors import PeerError
from quorate.dynamo.requests import GetRequest
from quorate.net.messages import PeerMessage
from quorate.node.messages import CODEC
from quorate.values.requests import PutRequest
from quorate_testing.fuzz.cluster import World
from quorate_testing.fuzz.findings import Faults
from quorate_testing.fuzz.peer_values import BELIEVED, PeerValues
from quorate_testing.fuzz.typed_values import TypedValues
from quorate_testing.sim.base.random_streams import Streams

SEEN_MAX: Final = 400
"""Honest messages that are remembered, to be changed and sent again."""
CHECK_INTERVAL: Final = 25_000
"""Messages between two checks."""
LIFE_CHECKS: Final = 4
"""Checks after which a new cluster is made."""
RESET: Final = 0.02
"""How often a refused message costs the connection, as each does in production: here that takes most of the time."""
CONTEXT_MESSAGES: Final = 6

IMPERSONATED: Final = frozenset({"a record's digest does not match its bytes"})
"""What an honest node finds in the answer to a read that was sent in its name, with the number of one of its own."""

_encode: Final = msgspec.msgpack.Encoder().encode
_plain: Final = msgspec.msgpack.Decoder().decode


def message_kinds() -> dict[int, inspect.StructType]:
    """Tag → type, of all messages between nodes."""
    union = inspect.type_info(CODEC.union)
    assert isinstance(union, inspect.UnionType)
    return {kind.tag: kind for kind in union.types if isinstance(kind, inspect.StructType) and type(kind.tag) is int}


class HostilePeer:
    """One seed's stream of messages, over as many clusters as it takes."""

    def __init__(self, seed: int, faults: Faults) -> None:
        self._seed = seed
        self._faults = faults
        faults.expected = IMPERSONATED
        self._rng = Streams(seed).stream("hostile")
        self._kinds = message_kinds()
        self._lives = 0
        self.sent = self.refused = 0
        self._recent: deque[str] = deque(maxlen=CONTEXT_MESSAGES)
        self._begin_life()

    def _begin_life(self) -> None:
        """A new cluster."""
        self._lives += 1
        self._checks = 0
        self._seen: deque[list[Any]] = deque(maxlen=SEEN_MAX)
        self._faults.context = "a new cluster"
        self.world = World(self._seed * 1_000 + self._lives, self._faults)
        self.world.network.on_deliver = self._watch
        self._meant = PeerValues(self.world, self._rng)
        self._values = TypedValues(self._rng, self._meant.named, BELIEVED)
        self.world.check([])

    def run(self, messages: int) -> None:
        """Send so many, and check in between and at the end."""
        for number in range(1, messages + 1):
            if number % 10 == 0:
                self._work()
            if number % 3 == 0:
                self.world.advance(self._rng.exponential(0.5))
            self._send()
            if number % CHECK_INTERVAL == 0 or number == messages:
                self._check()

    def _check(self) -> None:
        self.world.advance(5_000)
        self.world.check([1 + self._checks % len(self.world.machines)])
        self._checks += 1
        if self._checks >= LIFE_CHECKS:
            self._begin_life()

    def _watch(self, source: int, target: int, message: PeerMessage) -> None:
        plain = _plain(_encode(message))
        self._seen.append(plain)
        if message.replies:
            self._meant.asked.setdefault(source, deque(maxlen=16)).append(plain[1])

    def _work(self) -> None:
        """What a client does meanwhile: so there is something to answer, and to disturb."""
        node = self.world.machines[1 + self._rng.below(len(self.world.machines))].node
        if node is None:
            return
        key = b"key-%d" % self._rng.below(40)
        try:
            if self._rng.chance(0.5):
                node.put(PutRequest(b"b", key, b"value"), _ignore)
            else:
                node.get(GetRequest(b"b", key), _ignore)
        except Exception as error:
            self._faults.raised(error)

    # --- sending ---

    def _send(self) -> None:
        machines, meant = self.world.machines, self._meant
        meant.victim = 1 + self._rng.below(len(machines))
        meant.source = 1 + (meant.victim + self._rng.below(len(machines) - 1)) % len(machines)
        victim = machines[meant.victim].node
        if victim is None or not victim.ports.transport.connected(meant.source):
            self.world.advance(1_000)
            return
        self.sent += 1
        message = self._changed() if self._seen and self._rng.chance(0.5) else self._made()
        self._recent.append(f"n{meant.source} → n{meant.victim} {message!r}"[:600])
        self._faults.context = "\n".join(self._recent)
        try:
            frame = _encode([message])
        except OverflowError:
            return
        if self._rng.chance(0.02):
            at = self._rng.below(len(frame))
            frame = frame[:at] + self._rng.token_bytes(1) + frame[at + 1 :]
        self._deliver(victim, frame)

    def _deliver(self, victim: Any, frame: bytes) -> None:
        """As `adapters.transport.connection` does."""
        try:
            for decoded in CODEC.decode(frame):
                victim.on_message(self._meant.source, decoded, 0.1)
        except PeerError:
            self.refused += 1
            if self._rng.chance(RESET):
                self.world.network.reset(self._meant.source, self._meant.victim)
        except Exception as error:
            self._faults.raised(error)

    def _made(self) -> list[Any]:
        return self._values.message(self._rng.choice(list(self._kinds.values())))

    def _changed(self) -> list[Any]:
        """An honest message with one or two other values."""
        message = list(self._rng.choice(self._seen))
        kind = self._kinds[message[0]]
        for _ in range(1 + self._rng.below(2)):
            place = self._rng.below(len(message) - 1) if len(message) > 1 else -1
            if place >= 0:
                message[place + 1] = self._values.field(kind, place)
        return message


def _ignore(result: object) -> None:
    pass
