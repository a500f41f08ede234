"""Generates plausible field values for peer messages: the receiver's own keys, request ids, rings and records, and
slightly wrong versions of them."""

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from quorate.base.errors import PeerError
from quorate.base.ports import Space
from quorate.dynamo.versions.actor import make_actor
from quorate.metadata.contents import decode_ring_value, encode_metadata
from quorate.metadata.paxos.protocol import RingValue
from quorate.storage.envelope import digest_of
from quorate_testing.fuzz.cluster import FuzzCluster
from quorate_testing.fuzz.typed_values import NO_VALUE
from quorate_testing.sim.base.random_streams import SeededRng

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_untyped: Final = msgspec.msgpack.Decoder().decode


TRUSTED_FIELDS: Final = ("stamp", "stamps", "state")
"""Fields that report which tombstones were collected in the receiver's absence. Any valid value makes the receiver scan
for old copies, which takes minutes. So the fuzzer sends only invalid or empty values in them."""


class PeerValues:
    """Generates field values for messages from `source` to `victim`. Each method `of_NAME` serves the fields called
    NAME."""

    def __init__(self, world: FuzzCluster, rng: SeededRng) -> None:
        self.world = world
        self.rng = rng
        self.victim = self.source = 1
        self.request_ids_by_member: dict[int, deque[int]] = {}
        """The ids of the latest requests that each member has sent."""

    def named(self, name: str) -> Any:
        """Return a plausible value for the field `name`, or `NO_VALUE`."""
        make = getattr(self, f"of_{name}", None)
        return NO_VALUE if make is None else make()

    def of_id(self) -> int:
        asked = self.request_ids_by_member.get(self.victim)
        return self.rng.choice(asked) if asked and self.rng.chance(0.8) else self.rng.below(1 << 50)

    def of_remaining_ms(self) -> int:
        return self.rng.choice([1_000, 1_000, 1_000, 1, 60_000])

    def of_ring_version(self) -> int:
        version = self.world.node(self.victim).view.version
        return self.rng.choice([version] * 8 + [max(0, version - 1), version + 1, 2**40])

    def of_key(self) -> bytes:
        stored = self.world.machines[self.victim].disk.keys[Space.DATA]
        if stored and self.rng.chance(0.9):
            return self.rng.choice(stored)
        return self.rng.choice(
            [b"\x00\x01\x01bk", b"\xff\xff\x01bk", b"\x00\x01\x40bk", b"", b"\x00\x01\x00k", b"\x00"]
        )

    def of_after(self) -> bytes:
        return self.rng.choice([b"", self.of_key(), self.of_key() + b"\xff"])

    of_upto = of_covered = of_after

    def of_partition(self) -> int:
        return self.rng.choice([0, 1, 7, 31, 32, 16_383])

    def of_partitions(self) -> list[int]:
        return sorted({self.rng.below(33) for _ in range(self.rng.below(6))})

    of_nodes = of_leaves = of_differing = of_unhashed = of_unfilled = of_partitions

    def of_n(self) -> int:
        return self.rng.choice([3, 3, 3, 1, 0, 770, 65_535])

    def of_width(self) -> int:
        return self.rng.choice([16, 256, 1_024, 1, 3])

    def of_sums(self) -> bytes:
        return self.rng.token_bytes(self.rng.choice([128, 8, 16, 24, 32, 7]))

    of_roots = of_sums

    def of_home(self) -> int:
        return self.rng.choice([1, 2, 3, 4, 5, 65_535])

    def of_homes(self) -> list[int]:
        return [self.of_home() for _ in range(self.rng.below(4))]

    of_keeps_hints_for = of_members = of_answering = of_homes

    def of_status(self) -> int:
        return self.rng.below(11)

    def of_flags(self) -> int:
        return self.rng.below(16)

    def of_digest(self) -> int:
        key = self.of_key()
        stored = self.world.machines[self.victim].disk.values[Space.DATA].get(key)
        return 0 if stored is None else digest_of(key, stored[17:])

    of_previous_digest = of_digest

    def of_entries(self) -> list[Any]:
        return sorted([self.of_key(), self.of_digest()] for _ in range(self.rng.below(5)))

    def of_wanted(self) -> list[Any]:
        return self.of_homes() if self.rng.chance(0.5) else [self.of_key() for _ in range(self.rng.below(4))]

    def of_records(self) -> list[Any]:
        return [[self.of_key(), self.of_body()] for _ in range(self.rng.below(4))]

    def of_places(self) -> list[int]:
        return [self.rng.choice([0, 1, 2, 300]) for _ in range(self.rng.below(4))]

    def of_stamp(self) -> int:
        """Return an empty or invalid collection stamp. A valid one would start a slow scan (`TRUSTED_FIELDS`)."""
        wall_ms = self.world.machines[self.victim].clock.wall_ms()
        return self.rng.choice([0, 1 << 48 | wall_ms + 10**13, 4 << 48 | 2**48 - 1, 65_535 << 48])

    def of_stamps(self) -> dict[int, list[int]]:
        """Return empty or invalid stamps by partition. Valid ones would start a slow scan (`TRUSTED_FIELDS`)."""
        return self.rng.choice([{}, {}, {5: [0, 0]}, {32: [0, 0]}, {5: [0, 2**48 - 1]}, {5: [1, 2**64 - 1]}])

    def of_state(self) -> list[Any]:
        return [self.rng.chance(0.5), self.of_stamps(), self.of_keeps_hints_for(), self.of_ring_version()]

    def of_horizon_ms(self) -> int:
        return self.world.machines[self.victim].clock.wall_ms() - self.rng.choice([0, 90_000_000, 10**10])

    def of_actor(self) -> int:
        node = self.world.node(self.rng.choice([self.victim, self.source]))
        epoch = self.rng.choice([node.storage.epochs.born, node.storage.epochs.reserved, 0, 2**48 - 1])
        return self.rng.choice([make_actor(node.ports.number, epoch), 1, 2**64 - 1])

    def of_body(self) -> bytes:
        """Return an encoded record, usually a valid one with unusual numbers."""
        if self.rng.chance(0.05):
            return self.rng.choice([b"", b"\x92\x80\x90", b"\xc0", b"{}", b"\x92\x81\x01\x01\x90", bytes(100)])
        counters = [1, 1, 65, 2**62, 2**63 - 64, 2**63 - 1]
        clock = {self.of_actor(): self.rng.choice(counters) for _ in range(1 + self.rng.below(3))}
        siblings = []
        for actor in sorted(clock)[: self.rng.below(4)]:
            counter = clock[actor] if self.rng.chance(0.97) else 7
            siblings.append([actor, counter, self.of_time(), b"hostile", "", self.of_kind(), self.of_expiry_ms()])
        return _encode([clock, siblings])

    def of_time(self) -> int:
        wall_ms = self.world.machines[self.victim].clock.wall_ms()
        return self.rng.choice([wall_ms << 16, wall_ms - 10**9 << 16, wall_ms + 10**12 << 16, 0, 2**63 - 1, 2**63 - 2])

    def of_kind(self) -> int:
        return self.rng.choice([0, 0, 0, 1, 256, 2, 2**62])

    def of_expiry_ms(self) -> int:
        return self.rng.choice([0, 0, 1, self.world.machines[self.victim].clock.wall_ms() + 50, 2**63 - 1])

    def of_report(self) -> bytes:
        return self.rng.choice([b"{}", b"[]", b"null", b"{", b'{"state": 1}', b""])

    # --- rings ---

    def of_ring(self) -> list[Any]:
        """Return a ring that either changes nothing or is invalid."""
        value = self.world.node(self.victim).rings.chain.ring
        plain = _decode_untyped(_encode(value))
        choice = self.rng.below(20)
        if choice == 0:
            return _decode_untyped(_encode(self._next_ring(value)))  # type: ignore[no-any-return]
        if choice < 6:
            plain[self.rng.below(5)] = self.rng.choice([0, 1, 2**63 - 1, [], [1], b"", "x"])
        elif choice < 12:
            plain[4] = self._corrupt_ring(value)
        return plain  # type: ignore[no-any-return]

    of_value = of_catch_up = of_ring

    @staticmethod
    def _next_ring(value: RingValue) -> RingValue:
        metadata = decode_ring_value(value)
        ring = msgspec.structs.replace(metadata.ring, version=metadata.ring.version + 1)
        return encode_metadata(msgspec.structs.replace(metadata, ring=ring), value.forced)

    def _corrupt_ring(self, value: RingValue) -> bytes:
        """Return the body of `value` with one error. If the result is a valid ring, return the original body."""
        try:
            document = _decode_untyped(value.body)
        except ValueError:
            return value.body  # The current ring is already corrupt, in a part that nodes ignore.
        ring = document["ring"]
        ring[self.rng.choice(["version", "owners", "members", "cluster_id", "last_number", "departed"])] = (
            self.rng.choice([0, -1, [], [9], "x", None, 2**63])
        )
        spoilt = _encode(document)
        try:
            decode_ring_value(msgspec.structs.replace(value, body=spoilt))
        except PeerError:
            return spoilt
        return value.body

    def of_base(self) -> list[Any]:
        base = self.world.node(self.victim).rings.chain.ring.id
        found = [base.forced, base.version, base.digest]
        if self.rng.chance(0.2):
            found[self.rng.below(3)] = self.rng.choice([0, 1, 2**63 - 1])
        return found

    def of_ballot(self) -> list[Any]:
        return [self.rng.choice([0, 1, 2, 9, 2**40, 2**40 + 1, 2**63 - 1]), self.rng.choice([self.source, 1, 0])]

    of_promised = of_ballot

    def of_accepted(self) -> list[Any] | None:
        return self.rng.choice([None, [self.of_ballot(), self.of_ring()]])

    def of_states(self) -> Sequence[bytes]:
        """Return modified gossip about members."""
        found = []
        for _ in range(self.rng.below(3)):
            state = self.world.node(self.victim).ring_service.gossip._gossip.own
            plain = _decode_untyped(_encode(state))
            plain[self.rng.below(5)] = self.rng.choice([1, 2, 3, 2**48 - 1, 2**32 - 1, 0, [], b""])
            found.append(_encode(plain))
        return found
