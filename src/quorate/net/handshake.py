"""The handshake in which two nodes prove their identities and their membership of one cluster.

    dialer                                  acceptor
      Hello  (identity, nonce)         →      checks it
      checks it                        ←      Hello  (identity, nonce)
      Proof  (HMAC of the transcript)  →      verifies it
      verifies it                      ←      Welcome (HMAC of the transcript)

Either side may send a `Refusal` instead, and close. Proof and Welcome also carry an opaque *greeting*, which the node
may reject (`node.admin.peers.incarnations`).

Besides known members, two kinds of peer are admitted:

- A *candidate* has the number `CANDIDATE`, and wants to join or to found a cluster. It may not know the cluster's id.
- A *newcomer* has a higher number than any that this node knows. Numbers only grow, so it belongs to a newer ring.

Two members each prove that they have the membership key. If either side is a candidate, both prove that they have the
cluster secret instead. So that secret only lets a node ask to join (`metadata.secrets`). During a rotation, the dialer
sends proofs for both the old and the new key, and the acceptor answers with a key that it knows.

Each HMAC-SHA256 covers the prover's role, the exact bytes of both hellos, and the acceptor's TLS certificate (as in RFC
5929). So a proof cannot be replayed, reflected, relayed or downgraded, and TLS needs no certificate authority. The
dialer proves first, so an attacker who merely connects gets no HMAC against which to test guessed keys. A fake acceptor
does receive one proof from a candidate, which is why the cluster secret must be long and random.

Some refusals make a node stop for good, such as the news of its removal. They are sent only after the dialer's proof,
and carry an HMAC (`HandshakeRefused.proven`).

`Hello` only ever gains fields at its end, so any two releases can at least tell each other why they are incompatible.
"""

import hmac
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, StrEnum
from typing import Final, NamedTuple

import msgspec

from quorate.base.errors import PeerError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN, UPGRADE_ADVICE
from quorate.base.members import Departed, Member
from quorate.net.framing import Body

MAGIC: Final = "quorate"
"""The text with which every `Hello` identifies the protocol."""
NONCE_BYTES: Final = 32
REASON_CHARACTERS_MAX: Final = 400
MACS_MAX: Final = 2
CANDIDATE: Final = 0
"""The member number that a node uses until it has joined."""
_CODE_CHARACTERS_MAX: Final = 64
_NAME_CHARACTERS_MAX: Final = 128
_REFUSAL_MAC_LABEL: Final = "quorate refusal"


class Role(Enum):
    """The side of a connection. Each value is the label in that side's HMAC."""

    DIALER = b"quorate dialer proof"
    ACCEPTOR = b"quorate acceptor proof"


class RefusalCode(StrEnum):
    """The reason for refusing a connection. The values are sent on the wire."""

    WRONG_CLUSTER = "wrong cluster"
    UNKNOWN_MEMBER = "unknown member"
    NO_MEMBER = "no member yet"
    REMOVED = "removed from the cluster"
    WRONG_IDENTITY = "wrong identity"
    WRONG_SECRET = "wrong secret"
    WIRE_VERSION = "wire version"
    SELF = "connected to itself"
    PROTOCOL = "not the protocol"
    RUNNING = "copy of a running node"
    """The refused peer is a duplicate: an older process with the same identity is still connected."""
    DISPLACED = "displaced by a later start"
    """The refused peer has been superseded: a newer process with the same identity is connected."""
    STORE = "store refused"
    """The peer's greeting shows that a data directory was restored or copied (`node.admin.peers.incarnations`)."""


_AUTHENTICATED_REFUSALS: Final = (RefusalCode.REMOVED, RefusalCode.RUNNING, RefusalCode.DISPLACED)
"""The refusals that make the refused node shut down. They carry an HMAC, so that they cannot be forged."""


class Credentials(NamedTuple):
    """The keys with which a node authenticates. During a rotation, a tuple holds the old key, then the new."""

    secrets: tuple[bytes, ...]
    """The cluster secrets, used when either side is a candidate."""
    membership_keys: tuple[bytes, ...] = ()
    """The keys used between members. A candidate has none."""


class Identity(msgspec.Struct, frozen=True):
    """What a node states about itself in its `Hello`."""

    cluster_id: str
    """Empty for a candidate that does not know the cluster's id yet."""
    number: int
    """The member number, or `CANDIDATE`."""
    id: str
    """The node's UUID, as 32 hexadecimal digits."""
    name: str
    wire_version: int = FEATURE_LEVEL_MAX
    """The highest feature level that the node's release supports."""
    wire_version_min: int = FEATURE_LEVEL_MIN
    """The feature level (`base.feature_level`) of the node's cluster. Peers that do not support it are refused."""
    incarnation: int = 0
    """Changes whenever the node restarts or its store is replaced. It is 0 if the node has no store yet."""
    wall_ms: int = 0
    """The node's wall clock at the start of the handshake, or 0. It is used only to diagnose wrong clocks."""
    admits_lower_levels: bool = False
    """If True, admit a peer whose ring is still below `FEATURE_LEVEL_MIN`, if its release supports this node's level.

    Such a peer may just have missed the raising of the level. This must be False while this node is migrating:
    the peer would keep its ring, and write `conflicts=none` keys by a protocol that this version lacks.
    """


class Hello(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """The first frame from each side: its identity, and a fresh nonce."""

    magic: str
    wire_version: int
    wire_version_min: int
    cluster_id: str
    number: int
    id: str
    name: str
    nonce: bytes
    incarnation: int = 0
    wall_ms: int = 0


class Proof(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """The dialer's proof that it has a valid key."""

    macs: list[bytes]
    """One HMAC of the transcript for each of the dialer's keys. There are two during a key rotation."""
    greeting: bytes = b""


class Welcome(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """The acceptor's proof that it has the same key. It completes the handshake."""

    mac: bytes
    greeting: bytes = b""


class Refusal(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """The frame with which one side rejects the connection."""

    code: str
    reason: str
    mac: bytes = b""
    """An HMAC that authenticates the refusal. It is sent only for the codes in `_AUTHENTICATED_REFUSALS`, after the
    dialer's proof."""


_encode_frame: Final = msgspec.msgpack.Encoder().encode
_decode_frame: Final = msgspec.msgpack.Decoder(Hello | Proof | Welcome | Refusal).decode


class HandshakeRefused(PeerError):
    """Raised when the handshake has failed, and the connection must close.

    `code` is a `RefusalCode`, or any text if the peer sent it. `number` is the member that the peer claims to be, if it
    has sent one. `answer` is the frame body to send before closing, or None if the peer refused. `proven` is true if
    the peer's refusal has a valid HMAC.
    """

    def __init__(self, code: str, reason: str, number: int | None, answer: bytes | None, proven: bool = False) -> None:
        super().__init__(f"{code}: {reason}")
        self.code = code
        self.reason = reason
        self.number = number
        self.answer = answer
        self.proven = proven


class _State(Enum):
    AWAIT_HELLO = 1
    AWAIT_PROOF = 2
    AWAIT_WELCOME = 3
    DONE = 4
    FAILED = 5


class Handshake:
    """One side of a handshake. It takes and returns frame bodies, and sets `peer` once the other side is authenticated.

    `members` and `departed` come from this node's ring. `nonce` is `NONCE_BYTES` of fresh randomness. `expected` is the
    number of the member that was dialled; it is None for an acceptor or a candidate. `greet(number)` returns the
    greeting for a member.

    If the peer is a candidate or a newcomer, `peer` has only a number, an id and a name.
    """

    def __init__(
        self,
        role: Role,
        identity: Identity,
        credentials: Credentials,
        members: Mapping[int, Member],
        nonce: bytes,
        expected: int | None = None,
        departed: Sequence[Departed] = (),
        greet: Callable[[int], bytes] = lambda number: b"",
    ) -> None:
        assert all(map(all, credentials)) and credentials.secrets, "an empty secret proves nothing"
        assert len(nonce) == NONCE_BYTES
        assert (expected is not None) == (role is Role.DIALER and identity.number != CANDIDATE)
        self.peer: Member | None = None
        self.peer_cluster_id = ""
        """The cluster id in the peer's hello. It is authenticated once `peer` is set."""
        self.version = 0
        """The highest feature level that both sides support, once the peer's hello has arrived."""
        self.peer_level = 0
        """The feature level of the peer's ring, once its hello has arrived. It means nothing for a candidate."""
        self.peer_incarnation = 0
        """The peer's `Identity.incarnation`. It is authenticated once `peer` is set."""
        self.peer_wall_ms = 0
        self.peer_greeting = b""
        self._role = role
        self._identity = identity
        self._credentials = credentials
        self._keys: tuple[bytes, ...] = ()
        """The keys valid in this handshake. After the peer's proof, only the key that the peer used remains."""
        self._members = members
        self._expected_number = expected
        self._departed = departed
        self._make_greeting = greet
        self._claimed_member: Member | None = None
        self._claims_removed_member = False
        self._claimed_number: int | None = None
        self._encoded_hello = _encode_frame(_make_hello(identity, nonce))
        self._channel_binding = b""
        self._transcript = b""
        self._state = _State.AWAIT_HELLO

    @property
    def done(self) -> bool:
        """True once the handshake has succeeded."""
        return self._state is _State.DONE

    def start(self, channel: bytes = b"") -> bytes | None:
        """Return the first body to send, or None if the peer speaks first.

        `channel` identifies the TLS connection. The two ends see different values if a third party relays it.
        """
        self._channel_binding = channel
        return self._encoded_hello if self._role is Role.DIALER else None

    def receive(self, body: Body) -> bytes | None:
        """Handle one frame body, and return the body to answer with, if any. Check `done` and `peer` afterwards.

        Raises `HandshakeRefused`, which ends the handshake.
        """
        assert self._state not in {_State.DONE, _State.FAILED}, "the handshake is over"
        try:
            return self._handle_frame(bytes(body))
        except HandshakeRefused:
            self._state = _State.FAILED
            raise

    def refuse(self, code: RefusalCode, reason: str) -> HandshakeRefused:
        """Return the refusal that an acceptor sends to an authenticated peer in place of the welcome."""
        assert self.done and self._role is Role.ACCEPTOR
        return self._make_refusal(code, reason)

    def _handle_frame(self, body: bytes) -> bytes | None:
        try:
            frame = _decode_frame(body)
        except (ValueError, RecursionError) as error:
            raise self._make_refusal(
                RefusalCode.PROTOCOL, f"a handshake frame is malformed: {_printable(str(error))}"
            ) from error
        match frame, self._state:
            case Refusal() as refusal, _:
                raise self._refused_by_peer(refusal)
            case Hello() as hello, _State.AWAIT_HELLO:
                return self._on_hello(hello, body)
            case Proof() as proof, _State.AWAIT_PROOF:
                return self._on_proof(proof)
            case Welcome() as welcome, _State.AWAIT_WELCOME:
                self._check_macs([welcome.mac], Role.ACCEPTOR)
                self._accept_peer(welcome.greeting)
                return None
        awaited = self._state.name.removeprefix("AWAIT_").capitalize()
        raise self._make_refusal(RefusalCode.PROTOCOL, f"received {type(frame).__name__} while waiting for a {awaited}")

    def _on_hello(self, hello: Hello, body: bytes) -> bytes:
        self._claimed_number = hello.number
        self._check_protocol(hello)
        self._check_cluster(hello)
        self._claimed_member = self._check_identity(hello)
        among_members = CANDIDATE not in (self._identity.number, hello.number)
        self._keys = self._credentials.membership_keys if among_members else self._credentials.secrets
        self.peer_cluster_id, self.peer_incarnation = hello.cluster_id, hello.incarnation
        self.peer_wall_ms, self.peer_level = hello.wall_ms, hello.wire_version_min
        self.version = min(hello.wire_version, self._identity.wire_version)
        dialing = self._role is Role.DIALER
        first, second = (self._encoded_hello, body) if dialing else (body, self._encoded_hello)
        self._transcript = b"".join(
            len(part).to_bytes(4, "big") + part for part in (self._channel_binding, first, second)
        )
        self._state = _State.AWAIT_WELCOME if dialing else _State.AWAIT_PROOF
        if not dialing:
            return self._encoded_hello
        return _encode_frame(Proof([self._transcript_mac(key, Role.DIALER) for key in self._keys], self._greeting()))

    def _on_proof(self, proof: Proof) -> bytes:
        self._check_macs(proof.macs, Role.DIALER)
        if self._claims_removed_member:
            raise self._refuse_removed_member()
        self._accept_peer(proof.greeting)
        return _encode_frame(Welcome(self._transcript_mac(self._keys[0], Role.ACCEPTOR), self._greeting()))

    def _accept_peer(self, greeting: bytes) -> None:
        assert self._claimed_member is not None
        self.peer, self.peer_greeting, self._state = self._claimed_member, greeting, _State.DONE

    def _greeting(self) -> bytes:
        """Return the greeting for the peer. It is empty if either side is a candidate."""
        assert self._claimed_member is not None
        number = self._claimed_member.number
        return b"" if CANDIDATE in (self._identity.number, number) else self._make_greeting(number)

    def _check_protocol(self, hello: Hello) -> None:
        ours = self._identity
        if hello.magic != MAGIC or len(hello.nonce) != NONCE_BYTES:
            raise self._make_refusal(
                RefusalCode.PROTOCOL, "the other side is not a Quorate node. Check the address and port"
            )
        self._check_level(hello)
        if max(hello.wire_version_min, ours.wire_version_min) > min(hello.wire_version, ours.wire_version):
            older, newer = (hello, ours) if hello.wire_version < ours.wire_version_min else (ours, hello)
            raise self._make_refusal(
                RefusalCode.WIRE_VERSION,
                f"{_printable(newer.name)} needs feature level {newer.wire_version_min}, and the version of Quorate on "
                f"{_printable(older.name)} supports only level {older.wire_version}. Upgrade {_printable(older.name)}",
            )

    def _check_level(self, hello: Hello) -> None:
        """Refuse a peer whose feature level is too low. A joining node is judged by the highest level it supports."""
        level = hello.wire_version if hello.number == CANDIDATE else hello.wire_version_min
        if level < FEATURE_LEVEL_MIN and not self._identity.admits_lower_levels:
            raise self._make_refusal(
                RefusalCode.WIRE_VERSION,
                f"{_printable(hello.name)} runs at feature level {level}, and {self._identity.name} needs level "
                f"{FEATURE_LEVEL_MIN} or above. {UPGRADE_ADVICE}",
            )

    def _check_cluster(self, hello: Hello) -> None:
        """Refuse a peer of another cluster. Only a candidate may leave the cluster id empty."""
        ours = self._identity
        if ours.number == hello.number == CANDIDATE:
            return
        claim, known = (ours, hello) if ours.number == CANDIDATE else (hello, ours)
        ignorant = claim.number == CANDIDATE and not claim.cluster_id
        if not known.cluster_id or not (ignorant or claim.cluster_id == known.cluster_id):
            raise self._make_refusal(
                RefusalCode.WRONG_CLUSTER,
                f"{_printable(hello.name)} belongs to cluster {_printable(hello.cluster_id)}, but {ours.name} to "
                f"{ours.cluster_id}. Clusters cannot merge: correct the address or the data directory",
            )

    def _check_identity(self, hello: Hello) -> Member:
        """Return the member that `hello` claims to be, or refuse the peer. A dialer that was removed from the cluster
        passes for now: `_on_proof` refuses it, when the refusal can carry an HMAC."""
        ours = self._identity
        if hello.id == ours.id:
            raise self._make_refusal(
                RefusalCode.SELF, f"the address leads back to {ours.name} itself: correct the address"
            )
        stranger = Member(hello.number, hello.id, _printable(hello.name), "", "", 0, "", "", "")
        if any(gone.id == hello.id or gone.number == hello.number for gone in self._departed):
            self._claimed_member, self._claims_removed_member = stranger, True
            if self._role is Role.DIALER:
                raise self._refuse_removed_member()
            return stranger
        if self._expected_number is not None and hello.number == CANDIDATE:
            raise self._make_refusal(RefusalCode.NO_MEMBER, f"{stranger.name} has not joined the cluster yet")
        if self._expected_number is not None and hello.number != self._expected_number:
            raise self._make_refusal(
                RefusalCode.WRONG_IDENTITY,
                f"{ours.name} connected to the address of member {self._expected_number}, but {stranger.name} (member "
                f"{hello.number}) answered. Correct the address",
            )
        if CANDIDATE in (ours.number, hello.number):
            if ours.number == CANDIDATE and self._role is Role.ACCEPTOR and hello.number != CANDIDATE:
                raise self._make_refusal(RefusalCode.NO_MEMBER, f"{ours.name} has not joined the cluster yet")
            return stranger
        member = self._members.get(hello.number)
        known = [CANDIDATE, ours.number, *self._members, *(gone.number for gone in self._departed)]
        if member is None and hello.number > max(known):
            return stranger
        return self._check_member(hello, member)

    def _check_member(self, hello: Hello, member: Member | None) -> Member:
        """Refuse the peer unless it is `member`, the node that has the claimed number in this node's ring."""
        ours, name = self._identity, _printable(hello.name)
        if member is None and hello.number != ours.number:
            raise self._make_refusal(
                RefusalCode.UNKNOWN_MEMBER,
                f"{name} (member {hello.number}, id {_printable(hello.id)}) is not in the ring that {ours.name} has. "
                "A removed node cannot rejoin: start it with an empty data directory, and join it as a new node",
            )
        if member is None or member.id != hello.id:
            raise self._make_refusal(
                RefusalCode.WRONG_IDENTITY,
                f"{name} claims to be member {hello.number} with id {_printable(hello.id)}, but in the ring that "
                f"{ours.name} has, that member's id is {(member.id if member else ours.id)}",
            )
        return member

    def _refuse_removed_member(self) -> HandshakeRefused:
        claimant = self._claimed_member
        assert claimant is not None
        return self._make_refusal(
            RefusalCode.REMOVED,
            f"{claimant.name} (member {claimant.number}, id {_printable(claimant.id)}) was removed from the cluster "
            "and cannot rejoin: start it with an empty data directory, and join it as a new node",
        )

    def _transcript_mac(self, key: bytes, prover: Role) -> bytes:
        return hmac.digest(key, prover.value + self._transcript, "sha256")

    def _check_macs(self, macs: Sequence[bytes], prover: Role) -> None:
        """Refuse the peer unless one of `macs` was made with an accepted key. From now on, use only that key."""
        for key in self._keys[::-1]:
            expected = self._transcript_mac(key, prover)
            if any(hmac.compare_digest(mac, expected) for mac in macs[:MACS_MAX]):
                self._keys = (key,)
                return
        claimant, ours = self._claimed_member, self._identity
        assert claimant is not None
        if CANDIDATE in (ours.number, claimant.number):
            raise self._make_refusal(
                RefusalCode.WRONG_SECRET,
                f"{claimant.name} has a different cluster secret from {ours.name}. Give both the same one: `quorate "
                "secret show` prints a member's secret",
            )
        raise self._make_refusal(
            RefusalCode.WRONG_SECRET,
            f"{claimant.name} and {ours.name} have no common secret. If one was started with a wrong secret, correct "
            "it. If the secret changed while one was away, restart that one with --cluster FILE, a copy of the "
            "cluster.json of a connected node",
        )

    def _make_refusal(self, code: RefusalCode, reason: str) -> HandshakeRefused:
        reason = reason[:REASON_CHARACTERS_MAX]
        # Sign the refusal only if the peer is authenticated. A stranger could use the HMAC to test guesses of the key.
        proves = code in _AUTHENTICATED_REFUSALS and self._state in (_State.AWAIT_PROOF, _State.DONE)
        mac = self._refusal_mac(self._keys[0], code, reason) if proves else b""
        return HandshakeRefused(code, reason, self._claimed_number, _encode_frame(Refusal(code, reason, mac)))

    def _refused_by_peer(self, refusal: Refusal) -> HandshakeRefused:
        proven = self._state is _State.AWAIT_WELCOME and any(
            hmac.compare_digest(refusal.mac, self._refusal_mac(key, refusal.code, refusal.reason)) for key in self._keys
        )
        code = _printable(refusal.code, _CODE_CHARACTERS_MAX)
        return HandshakeRefused(
            code, _printable(refusal.reason, REASON_CHARACTERS_MAX), self._claimed_number, None, proven
        )

    def _refusal_mac(self, key: bytes, code: str, reason: str) -> bytes:
        body = _encode_frame([_REFUSAL_MAC_LABEL, self._transcript, code, reason])
        return hmac.digest(key, body, "sha256")


def _make_hello(identity: Identity, nonce: bytes) -> Hello:
    return Hello(
        MAGIC,
        identity.wire_version,
        identity.wire_version_min,
        identity.cluster_id,
        identity.number,
        identity.id,
        identity.name,
        nonce,
        identity.incarnation,
        identity.wall_ms,
    )


def _printable(text: str, characters_max: int = _NAME_CHARACTERS_MAX) -> str:
    """Make a peer's text safe for logs, by truncating it and replacing control characters."""
    return "".join(c if c.isprintable() else "?" for c in text[:characters_max])
