"""Fuzzes the peer port after the handshake, with messages that have valid types and invalid contents.

The fuzzer impersonates one member, whose real node keeps running. Half of the messages are generated from their types
(`typed_values`), using the receiver's real numbers, keys and records. The others are real messages with one or two
fields changed. A few frames have corrupt bytes.

A node may refuse a message and close the connection, or carry it out. It must not raise an exception, and must pass
`FuzzCluster.check` afterwards. Writes, deletes and ring decisions are not findings, because any member may make them.
"""

from collections import deque
from typing import Any, Final

import msgspec
from msgspec import inspect

from quorate.base.errors import PeerError
from quorate.dynamo.requests import GetRequest
from quorate.net.messages import PeerMessage
from quorate.node.messages import CODEC
from quorate.values.requests import PutRequest
from quorate_testing.fuzz.cluster import FuzzCluster
from quorate_testing.fuzz.findings import Findings
from quorate_testing.fuzz.peer_values import TRUSTED_FIELDS, PeerValues
from quorate_testing.fuzz.typed_values import TypedValues
from quorate_testing.sim.base.random_streams import Streams

REAL_MESSAGES_MAX: Final = 400
"""Number of real messages that are kept, to be modified and sent again."""
CHECK_INTERVAL: Final = 25_000
"""Number of messages between two calls of `FuzzCluster.check`."""
CHECKS_PER_CLUSTER: Final = 4
"""The cluster is replaced after this many checks."""
RESET_SHARE: Final = 0.02
"""Share of refused messages that close the connection. Production always closes it, but reconnecting is slow."""
RECENT_MESSAGES_SHOWN: Final = 6

EXPECTED_ERRORS: Final = frozenset({"a record's digest does not match its bytes"})
"""Errors that are not findings. They occur when a fuzzed read reuses the id of a real node's request, so that node
receives a reply that it did not ask for.
"""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_untyped: Final = msgspec.msgpack.Decoder().decode


def message_kinds() -> dict[int, inspect.StructType]:
    """Return the types of all peer messages, by tag."""
    union = inspect.type_info(CODEC.union)
    assert isinstance(union, inspect.UnionType)
    return {kind.tag: kind for kind in union.types if isinstance(kind, inspect.StructType) and type(kind.tag) is int}


class HostilePeer:
    """Generates and sends the peer messages of one seed, replacing the cluster periodically."""

    def __init__(self, seed: int, faults: Findings) -> None:
        self._seed = seed
        self._findings = faults
        faults.expected = EXPECTED_ERRORS
        self._rng = Streams(seed).stream("hostile")
        self._message_types = message_kinds()
        self._clusters_created = 0
        self.sent = self.refused = 0
        self._recent_messages: deque[str] = deque(maxlen=RECENT_MESSAGES_SHOWN)
        self._new_cluster()

    def _new_cluster(self) -> None:
        """Replace the fuzzed cluster with a new one, and check that it serves requests."""
        self._clusters_created += 1
        self._checks = 0
        self._real_messages: deque[list[Any]] = deque(maxlen=REAL_MESSAGES_MAX)
        self._findings.context = "a new cluster"
        self.world = FuzzCluster(self._seed * 1_000 + self._clusters_created, self._findings)
        self.world.network.on_deliver = self._record_real_message
        self._peer_values = PeerValues(self.world, self._rng)
        """Generates plausible field values, and holds the current message's sender and receiver."""
        self._values = TypedValues(self._rng, self._peer_values.named, TRUSTED_FIELDS)
        self.world.check([])

    def run(self, messages: int) -> None:
        """Send `messages` messages. Check the cluster periodically and at the end."""
        for number in range(1, messages + 1):
            if number % 10 == 0:
                self._send_client_request()
            if number % 3 == 0:
                self.world.advance(self._rng.exponential(0.5))
            self._send_fuzzed_message()
            if number % CHECK_INTERVAL == 0 or number == messages:
                self._check_cluster()

    def _check_cluster(self) -> None:
        self.world.advance(5_000)
        self.world.check([1 + self._checks % len(self.world.machines)])
        self._checks += 1
        if self._checks >= CHECKS_PER_CLUSTER:
            self._new_cluster()

    def _record_real_message(self, source: int, target: int, message: PeerMessage) -> None:
        plain = _decode_untyped(_encode(message))
        self._real_messages.append(plain)
        if message.replies:
            self._peer_values.request_ids_by_member.setdefault(source, deque(maxlen=16)).append(plain[1])

    def _send_client_request(self) -> None:
        """Send a client request, so that the fuzzer's messages meet requests in progress."""
        node = self.world.machines[1 + self._rng.below(len(self.world.machines))].node
        if node is None:
            return
        key = b"key-%d" % self._rng.below(40)
        try:
            if self._rng.chance(0.5):
                node.put(PutRequest(b"b", key, b"value"), _ignore_result)
            else:
                node.get(GetRequest(b"b", key), _ignore_result)
        except Exception as error:
            self._findings.record_exception(error)

    # --- sending ---

    def _send_fuzzed_message(self) -> None:
        machines, meant = self.world.machines, self._peer_values
        meant.victim = 1 + self._rng.below(len(machines))
        meant.source = 1 + (meant.victim + self._rng.below(len(machines) - 1)) % len(machines)
        victim = machines[meant.victim].node
        if victim is None or not victim.ports.transport.connected(meant.source):
            self.world.advance(1_000)
            return
        self.sent += 1
        message = self._mutated_message() if self._real_messages and self._rng.chance(0.5) else self._random_message()
        self._recent_messages.append(f"n{meant.source} → n{meant.victim} {message!r}"[:600])
        self._findings.context = "\n".join(self._recent_messages)
        try:
            frame = _encode([message])
        except OverflowError:
            return
        if self._rng.chance(0.02):
            at = self._rng.below(len(frame))
            frame = frame[:at] + self._rng.token_bytes(1) + frame[at + 1 :]
        self._deliver(victim, frame)

    def _deliver(self, victim: Any, frame: bytes) -> None:
        """Decode a frame and pass its messages to `victim`, as `adapters.transport.connection` does."""
        try:
            for decoded in CODEC.decode(frame):
                victim.on_message(self._peer_values.source, decoded, 0.1)
        except PeerError:
            self.refused += 1
            if self._rng.chance(RESET_SHARE):
                self.world.network.reset(self._peer_values.source, self._peer_values.victim)
        except Exception as error:
            self._findings.record_exception(error)

    def _random_message(self) -> list[Any]:
        return self._values.message(self._rng.choice(list(self._message_types.values())))

    def _mutated_message(self) -> list[Any]:
        """Return a real message with one or two fields changed."""
        message = list(self._rng.choice(self._real_messages))
        kind = self._message_types[message[0]]
        for _ in range(1 + self._rng.below(2)):
            place = self._rng.below(len(message) - 1) if len(message) > 1 else -1
            if place >= 0:
                message[place + 1] = self._values.field(kind, place)
        return message


def _ignore_result(result: object) -> None:
    pass
