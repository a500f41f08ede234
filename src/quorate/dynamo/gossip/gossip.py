"""The gossip protocol, by which every member learns the state of all others and of newer rings (§4.8.1).

Each member writes one *state* about itself, and relays those of the others. Once a second, it starts an exchange with a
random member:

    Syn     my ring's rank, and a hash for each of 16 groups of states       →
            ← Digest   the version of every state in the groups that differ
    States  the states that are newer here, and a list of those wanted       →
            ← States   the wanted states

If both tables are equal, the exchange ends after the Syn. States contain no heartbeats, so an idle cluster of any size
sends one small message per node and second. A change reaches all members in O(log n) rounds.

Invariants:
- A table holds only the states of members in this node's ring.
- Of two states of one member, the greater by (generation, sequence, bytes) wins. This order is total, so tables
  converge.
- Only a member itself writes its state. If it sees a greater state of its own, left from before it lost its disk, it
  moves to a higher generation.
- States are relayed as the bytes that arrived, so an older release passes on fields that it does not know.
- A message carries the rank (`RingRank`) of its sender's ring, so the receiver can fetch a newer ring from the sender.
- A message carries at most `MESSAGE_STATES_BYTES_MAX` of states. The rest follows in later rounds.

A state may be out of date. So a decision that affects correctness may rely only on facts that stay true once they are
true.
"""

import struct
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Annotated, Final

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.base.errors import CallerError, PeerError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from quorate.base.limits import KIB, MEMBER_TEXT_CHARACTERS_MAX, MEMBERS_MAX
from quorate.base.ports import Rng
from quorate.base.ranges import Count, Number, Text
from quorate.net.messages import PeerMessage

ROUND_INTERVAL_MS: Final = 1_000.0
STATE_GROUPS: Final = 16
"""Members' states are divided into this many groups by member number. Each group is compared by one hash."""
STATE_BYTES_MAX: Final = 1 * KIB
MESSAGE_STATES_BYTES_MAX: Final = 64 * KIB
"""The most bytes of states in one message."""
DIGEST_ENTRY: Final = struct.Struct(">IQII")
"""One state in a digest: member number, generation, sequence, and the low 32 bits of the state's hash."""
GENERATION_MAX: Final = 2**48 - 1
_WALL_CLOCK_MS_MAX: Final = 2**47
"""A time beyond this (the year 6429) means that the wall clock is broken, so `next_generation` ignores it."""
SEQUENCE_MAX: Final = 2**32 - 1
SOFTWARE_CHARACTERS_MAX: Final = 32
_GROUP_HASHES_STRUCT: Final = struct.Struct(f">{STATE_GROUPS}Q")

assert STATE_BYTES_MAX <= MESSAGE_STATES_BYTES_MAX
assert _WALL_CLOCK_MS_MAX < GENERATION_MAX

RingRank = tuple[Count, Count]
"""A ring's *rank*, by which rings are ordered: (the number of uses of `quorate force`, the ring's version)."""


class MemberFacts(msgspec.Struct, array_like=True, frozen=True):
    """What a node publishes about itself. New fields go at the end, with defaults."""

    confirmed: RingRank
    """The rank of the newest ring that the node has stored durably. The node never returns to an older ring."""
    bootstrapped: RingRank
    """The latest membership change for which this node has finished copying data, or (0, 0) if there is none. A change
    is identified by the rank of the ring that began it."""
    leaving: bool
    """Unused and always false. The field keeps its place in the wire format."""
    peer_address: Text
    client_address: Text
    http_address: Text
    software: Annotated[str, msgspec.Meta(max_length=SOFTWARE_CHARACTERS_MAX)]
    """The node's version of Quorate."""
    wire_version: Count = FEATURE_LEVEL_MAX
    """The highest feature level (`base.feature_level`) that the node's release supports."""
    wire_version_min: Count = FEATURE_LEVEL_MIN
    lacks_writes: bool = False
    """True if the node may lack writes: its bootstrap is running or has failed, or other members hold hints for it."""


class MemberState(msgspec.Struct, array_like=True, frozen=True):
    """What a member publishes about itself (`facts`), with a version that shows which of two states is newer."""

    number: Number
    id: Annotated[str, msgspec.Meta(min_length=32, max_length=32)]
    """The member's UUID. The member number alone is not enough, because a node of another ring may have the same
    number."""
    generation: Annotated[int, msgspec.Meta(ge=0, le=GENERATION_MAX)]
    """Increases each time the member starts (`next_generation`)."""
    sequence: Annotated[int, msgspec.Meta(ge=0, le=SEQUENCE_MAX)]
    """Increases with each change within one generation."""
    facts: MemberFacts


class GossipSyn(PeerMessage, frozen=True, tag=39):
    """Starts a gossip exchange. Members' states are divided into `STATE_GROUPS` groups, and `sums` has the XOR of each
    group's hashes, as 8 big-endian bytes."""

    ring: RingRank
    sums: Annotated[bytes, msgspec.Meta(max_length=_GROUP_HASHES_STRUCT.size)]
    wall_ms: Count = 0
    """The sender's wall clock."""


class GossipDigest(PeerMessage, frozen=True, tag=40):
    """Answers a `GossipSyn`. `groups` has a bit for each group of states whose hash differs, and `entries` lists the
    versions of the states in those groups."""

    ring: RingRank
    groups: Annotated[int, msgspec.Meta(ge=0, lt=1 << STATE_GROUPS)]
    entries: Annotated[bytes, msgspec.Meta(max_length=MEMBERS_MAX * DIGEST_ENTRY.size)]


class GossipStates(PeerMessage, frozen=True, tag=41):
    """Carries encoded `MemberState`s, and the numbers of the members whose states the sender wants in return."""

    ring: RingRank
    states: Annotated[
        list[Annotated[bytes, msgspec.Meta(max_length=STATE_BYTES_MAX)]], msgspec.Meta(max_length=MEMBERS_MAX)
    ]
    wanted: Annotated[list[Number], msgspec.Meta(max_length=MEMBERS_MAX)]


GossipMessage = GossipSyn | GossipDigest | GossipStates


class GossipResult(msgspec.Struct, frozen=True):
    """The outcome of handling one gossip message."""

    answer: GossipMessage | None = None
    """The message to send back, if any."""
    ring_newer: bool = False
    """True if the sender holds a newer ring, which this node should fetch from it."""
    changed: tuple[int, ...] = ()
    """The members whose states were updated."""
    refuted: bool = False
    """True if this node raised its generation to supersede an old state of its own. The caller must store the new
    generation."""
    ignored: int = 0
    """The number of states that were malformed, impossible, or not from a member of this node's ring."""


def next_generation(previous: int, wall_ms: int) -> int:
    """Return the generation for a node that starts at `wall_ms` and last used the generation `previous` (0 if unknown).

    `previous` keeps generations rising when the clock goes back, and the clock keeps them rising when the disk is new.
    """
    assert 0 <= previous <= GENERATION_MAX
    return min(max(previous + 1, wall_ms if wall_ms < _WALL_CLOCK_MS_MAX else 0), GENERATION_MAX)


def encode_state(state: MemberState) -> bytes:
    """Encode `state`. Raises `CallerError` if it exceeds `STATE_BYTES_MAX`, or if a field is too long."""
    encoded = _encode(state)
    if len(encoded) > STATE_BYTES_MAX or decode_state(encoded) is None:
        raise CallerError(
            f"this node's addresses are too long for gossip: shorten each to {MEMBER_TEXT_CHARACTERS_MAX} characters"
        )
    return encoded


def decode_state(encoded: bytes) -> MemberState | None:
    """Decode a state. Returns None if it is malformed or too large."""
    if len(encoded) > STATE_BYTES_MAX:
        return None
    try:
        return _decode_state(encoded)
    except ValueError, RecursionError:
        return None


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_state: Final = msgspec.msgpack.Decoder(MemberState).decode


class _StateEntry:
    def __init__(self, encoded: bytes, state: MemberState) -> None:
        self.encoded = encoded
        self.state = state
        self.hash = xxh3_64_intdigest(encoded)
        self.version = (state.generation, state.sequence)


class StateTable:
    """The newest known state of each member."""

    def __init__(self) -> None:
        self._uuids_by_member: dict[int, str] = {}
        self._entries_by_member: dict[int, _StateEntry] = {}
        self._group_hashes = [0] * STATE_GROUPS

    def set_members(self, members: Mapping[int, str]) -> None:
        """Set the members (their UUIDs by number), and drop the states of all other nodes."""
        assert len(members) <= MEMBERS_MAX
        self._uuids_by_member = dict(sorted(members.items()))
        for number, entry in list(self._entries_by_member.items()):
            if self._uuids_by_member.get(number) != entry.state.id:
                del self._entries_by_member[number]
                self._group_hashes[number % STATE_GROUPS] ^= entry.hash

    def is_from_member(self, state: MemberState) -> bool:
        """True if `state` belongs to a current member."""
        return self._uuids_by_member.get(state.number) == state.id

    def take(self, encoded: bytes, state: MemberState) -> bool:
        """Store `state`, whose bytes are `encoded`, if it is newer than the known one. Returns True if it was
        stored."""
        assert self.is_from_member(state)
        entry = _StateEntry(encoded, state)
        known = self._entries_by_member.get(state.number)
        if known is not None and (entry.version, encoded) <= (known.version, known.encoded):
            return False
        self._entries_by_member[state.number] = entry
        self._group_hashes[state.number % STATE_GROUPS] ^= entry.hash ^ (known.hash if known is not None else 0)
        return True

    def state(self, number: int) -> MemberState | None:
        entry = self._entries_by_member.get(number)
        return entry.state if entry is not None else None

    def encoded(self, numbers: Iterable[int]) -> list[tuple[int, bytes]]:
        """Return (member number, encoded state) for each of `numbers` whose state is known."""
        return [
            (number, self._entries_by_member[number].encoded) for number in numbers if number in self._entries_by_member
        ]

    @property
    def sums(self) -> bytes:
        """The hashes of all groups, in the format of `GossipSyn.sums`."""
        return _GROUP_HASHES_STRUCT.pack(*self._group_hashes)

    def differing_groups(self, sums: bytes) -> int:
        """Return a bit for each group whose hash here differs from the one in `sums`."""
        pairs = zip(self._group_hashes, _GROUP_HASHES_STRUCT.unpack(sums), strict=True)
        return sum(1 << group for group, (ours, theirs) in enumerate(pairs) if ours != theirs)

    def digest(self, groups: int) -> bytes:
        """Return the versions of the states in `groups`, in the format of `GossipDigest.entries`."""
        return b"".join(
            DIGEST_ENTRY.pack(number, *entry.version, entry.hash & 0xFFFF_FFFF)
            for number, entry in self._entries_by_member.items()
            if groups >> number % STATE_GROUPS & 1
        )

    def compare(self, groups: int, digest: bytes) -> tuple[list[int], list[int]]:
        """Compare a peer's `digest` of `groups` with this table. Returns whose states to send, and whose to request.

        States with the same version and different bytes go both ways, and each side keeps the greater one.
        """
        missing = {number: True for number in self._entries_by_member if groups >> number % STATE_GROUPS & 1}
        newer = []
        wanted = []
        for number, generation, sequence, check in DIGEST_ENTRY.iter_unpack(digest):
            if number not in self._uuids_by_member:
                continue
            ours = self._entries_by_member.get(number)
            missing.pop(number, None)
            theirs = (generation, sequence)
            if ours is not None and ours.version == theirs and ours.hash & 0xFFFF_FFFF == check:
                continue
            if ours is not None and ours.version >= theirs:
                newer.append(number)
            if ours is None or ours.version <= theirs:
                wanted.append(number)
        return sorted([*missing, *newer]), sorted(wanted)


class Gossip:
    """One node's side of the gossip protocol: it holds the members' states, and answers gossip messages."""

    def __init__(self, number: int, id: str, generation: int, facts: MemberFacts) -> None:
        """Create the gossip state of this node, member `number`. Raises `CallerError` if `facts` are too long.

        The caller gets `generation` from `next_generation`, and must call `set_ring` before the first round.
        """
        self.own = MemberState(number, id, generation, 0, facts)
        """This node's own state, which it publishes to the others."""
        self._own_encoded = encode_state(self.own)
        self.ring: RingRank = (0, 0)
        """The rank of the ring that this node uses."""
        self._peers: list[int] = []
        self._is_member = False
        self.table = StateTable()
        self._last_sent_member = 0
        """The member whose state was sent last. The next message starts with the following member."""

    def set_ring(self, rank: RingRank, members: Mapping[int, str]) -> None:
        """Switch to the ring of this `rank`, unless it is older. `members` maps its member numbers to UUIDs."""
        if rank < self.ring:
            return
        self.ring = rank
        self.table.set_members(members)
        self._is_member = self.table.is_from_member(self.own)
        self._peers = [number for number in sorted(members) if number != self.own.number]
        if self._is_member:
            self.table.take(self._own_encoded, self.own)

    def announce(self, facts: MemberFacts) -> bool:
        """Publish `facts` about this node. Returns False if they are unchanged. Raises `CallerError` if too long."""
        if facts == self.own.facts:
            return False
        generation = self.own.generation
        sequence = self.own.sequence + 1
        if sequence > SEQUENCE_MAX:
            generation = generation + 1
            sequence = 0
        self._set_own_state(MemberState(self.own.number, self.own.id, generation, sequence, facts))
        return True

    def _set_own_state(self, own: MemberState) -> None:
        self._own_encoded = encode_state(own)
        self.own = own
        if self._is_member:
            taken = self.table.take(self._own_encoded, own)
            assert taken, "a member's own state only ever rises"

    def round(self, rng: Rng, down: Container[int] = ()) -> tuple[int, GossipSyn] | None:
        """Start an exchange: return a random member and the message to send to it. Call this every `ROUND_INTERVAL_MS`.

        Returns None if all other members are `down`, or if this node is not a member.
        """
        peers = [number for number in self._peers if number not in down]
        if not peers or not self._is_member:
            return None
        return peers[rng.below(len(peers))], GossipSyn(self.ring, self.table.sums)

    def receive(self, message: GossipMessage, generation_max: int = GENERATION_MAX) -> GossipResult:
        """Handle a message. Raises `PeerError` if it is larger than any node would send.

        States with a generation above `generation_max` are ignored, because no working clock could have produced them.
        """
        newer = message.ring > self.ring
        if isinstance(message, GossipSyn):
            return GossipResult(self._answer_syn(message), newer)
        if isinstance(message, GossipDigest):
            return GossipResult(self._answer_digest(message), newer)
        return self._merge_states(message, newer, generation_max)

    def _answer_syn(self, syn: GossipSyn) -> GossipDigest | None:
        if len(syn.sums) != _GROUP_HASHES_STRUCT.size:
            raise PeerError(
                f"a peer's gossip has {len(syn.sums)} bytes of checksums instead of {_GROUP_HASHES_STRUCT.size}"
            )
        groups = self.table.differing_groups(syn.sums)
        if groups == 0 and syn.ring >= self.ring:
            return None
        return GossipDigest(self.ring, groups, self.table.digest(groups))

    def _answer_digest(self, digest: GossipDigest) -> GossipStates | None:
        size = len(digest.entries)
        if size % DIGEST_ENTRY.size or size > MEMBERS_MAX * DIGEST_ENTRY.size:
            raise PeerError(f"a gossip digest of {size} bytes is not a list of at most {MEMBERS_MAX} entries")
        newer, wanted = self.table.compare(digest.groups, digest.entries)
        return GossipStates(self.ring, self._next_page_of_states(newer), wanted) if newer or wanted else None

    def _next_page_of_states(self, numbers: Sequence[int]) -> list[bytes]:
        """Return as many states of the members `numbers` as fit in one message. `numbers` must be ascending.

        The list starts after the member whose state was sent last, so that every state gets its turn.
        """
        states: list[bytes] = []
        room = MESSAGE_STATES_BYTES_MAX
        after = [number for number in numbers if number > self._last_sent_member]
        for number, encoded in self.table.encoded([*after, *numbers[: len(numbers) - len(after)]]):
            room -= len(encoded)
            if room < 0:
                break
            states.append(encoded)
            self._last_sent_member = number
        return states

    def _merge_states(self, message: GossipStates, ring_newer: bool, generation_max: int) -> GossipResult:
        if sum(map(len, message.states)) > MESSAGE_STATES_BYTES_MAX or len(message.states) > MEMBERS_MAX:
            raise PeerError(
                f"a peer's gossip exceeds the limit of {MESSAGE_STATES_BYTES_MAX} bytes or {MEMBERS_MAX} member states"
            )
        if len(message.wanted) > MEMBERS_MAX:
            raise PeerError(
                f"a peer's gossip asks for {len(message.wanted)} member states, but a cluster has at most "
                f"{MEMBERS_MAX} members"
            )
        changed: list[int] = []
        refuted = False
        ignored = 0
        for encoded in message.states:
            state = decode_state(encoded)
            if state is None or state.generation > generation_max or not self.table.is_from_member(state):
                ignored += 1
            elif state.number == self.own.number:
                refuted = self._refute_own_state(encoded, state) or refuted
            elif self.table.take(encoded, state):
                changed.append(state.number)
        wanted = self._next_page_of_states(sorted({*message.wanted, *([self.own.number] if refuted else [])}))
        answer = GossipStates(self.ring, wanted, []) if wanted else None
        return GossipResult(answer, ring_newer, tuple(changed), refuted, ignored)

    def _refute_own_state(self, encoded: bytes, state: MemberState) -> bool:
        """Handle a peer's copy of this node's own state. If the copy is newer, supersede it by moving to a higher
        generation, and return True."""
        own = self.own
        if (state.generation, state.sequence, encoded) <= (own.generation, own.sequence, self._own_encoded):
            return False
        if state.generation == GENERATION_MAX:
            # Ignore the state: no generation could supersede it, and this node cannot have written it.
            return False
        self._set_own_state(MemberState(own.number, own.id, state.generation + 1, 0, own.facts))
        return True
