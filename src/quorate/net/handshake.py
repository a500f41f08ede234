"""The handshake: two nodes prove to each other who they are, and that they belong to one cluster, before any message.

    dialer                                  acceptor
      Hello  (who I am, nonce)         →      judges it
      judges it                        ←      Hello  (who I am, nonce)
      Proof  (HMAC of the transcript)  →      checks it, counts the dialer as known
      checks it, counts it as known    ←      Welcome (HMAC of the transcript)

Either side may answer `Refusal` (a code and a reason for people) instead, and closes. Proof and Welcome also carry a
greeting: what each side remembers of the others' stores. The handshake passes it on; who has it judges it, and may
refuse the peer for it (`refuse`).

Who may come in, beside the members that both sides know alike:

- a *candidate*: a dialer with the number `CANDIDATE`, which is no member yet and may not even know the cluster's id. It
  takes any member that proves the secret, and learns the id from its hello (`peer_cluster_id`). Nodes that are about to
  found a cluster are candidates that answer as well, but only other candidates.
- a *newcomer*: a number above all that this side knows. Numbers are given in ascending order and never twice, so it can
  only be a member of a newer ring than ours. It brings that ring, or it never could.

Members prove to each other that they have the membership key, which nodes get with the ring when they have become
members. Where one of the two is a candidate, both prove the cluster secret (`node.membership.secrets`). So whoever
knows the secret alone can ask to join, and nothing else. While a cluster changes its secrets, a node accepts two of
each: a dialer proves both, and the acceptor answers by the one that it knows as well.

Each HMAC-SHA256 covers the prover's role, the encrypted channel, and the exact bytes of both hellos: both nonces, both
identities, the cluster id and the version ranges. Hence a recorded proof is worthless (fresh nonces), a proof reflected
to its maker is worthless (roles differ), a proof relayed between two other members is worthless (identities), and
nobody in between can talk the two down to an older version. The dialer proves first, so a stranger who merely connects
is given nothing to guess the secret from.

The channel is named by the certificate that the acceptor has shown in the TLS handshake (as in RFC 5929). A relay can
only show another one, since it lacks the private key, and then the two sides compute different HMACs. So TLS needs no
authority to encrypt and to protect all that follows (`adapters.transport.tls`).

The secret must be long and random: an acceptor that is an impostor receives one proof that it could test guesses
against. Only a candidate gives such a proof; the membership key cannot be guessed.

Refused by name: another cluster, a node that was removed and comes back, a member that the ring does not know or knows
under another id, a second process with the identity of one that is connected, a wrong secret, no common wire version,
and ourselves.

A node that learns of its removal stops for good, and so does a copy that runs beside its original. So that must come
from a member: it is told after the dialer's proof, with an HMAC over the refusal (`HandshakeRefused.proven`). Other
refusals are not proven; they are for people to read.

The layout of `Hello` never changes except by new fields at its end, in any wire version, so that two versions can
always at least tell each other why they part.

Rejected: a port of their own for candidates (another address to configure and to guard, for the same proof of the same
secret).
"""

from __future__ import annotations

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
NONCE_BYTES: Final = 32
REASON_CHARACTERS_MAX: Final = 400
MACS_MAX: Final = 2
CANDIDATE: Final = 0
"""The number of a node that is no member yet."""
_CODE_CHARACTERS_MAX: Final = 64
_NAME_CHARACTERS_MAX: Final = 128
_REFUSAL: Final = "quorate refusal"


class Role(Enum):
    DIALER = b"quorate dialer proof"
    ACCEPTOR = b"quorate acceptor proof"


class RefusalCode(StrEnum):
    """Why a connection is refused; the value travels on the wire."""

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
    """The peer is a copy: an earlier process with its identity is connected, and answers."""
    DISPLACED = "displaced by a later start"
    """A later process with the peer's identity is connected, and answers."""
    STORE = "store refused"
    """What the peer remembers of the others' stores does not fit."""


_PROVEN: Final = (RefusalCode.REMOVED, RefusalCode.RUNNING, RefusalCode.DISPLACED)
"""What ends a node."""


class Credentials(NamedTuple):
    """What a node proves, and accepts; of each the newest last, and during a rotation the one before it."""

    secrets: tuple[bytes, ...]
    """The cluster's."""
    membership_keys: tuple[bytes, ...] = ()
    """A candidate has none."""


class Identity(msgspec.Struct, frozen=True):
    """Who a node says it is."""

    cluster_id: str
    """Empty: a candidate that does not know it yet."""
    number: int
    """Member number, or `CANDIDATE`."""
    id: str
    """UUID, 32 hexadecimal digits."""
    name: str
    wire_version: int = FEATURE_LEVEL_MAX
    """The highest feature level that its program supports."""
    wire_version_min: int = FEATURE_LEVEL_MIN
    """The feature level of its cluster: it refuses programs that do not support it."""
    incarnation: int = 0
    """Of its store; 0: it has none."""
    wall_ms: int = 0
    """Its clock as the handshake begins; 0: it does not say. For people who look for wrong clocks."""
    admits_lower_levels: bool = False
    """Admit a member whose program supports this level, and whose ring is below `FEATURE_LEVEL_MIN`. If the members
    decided on the level, it has only missed that ring. If they were migrated, it has rings that they cannot use."""


class Hello(msgspec.Struct, array_like=True, frozen=True, tag=1):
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
    macs: list[bytes]
    """One for each key that the dialer accepts."""
    greeting: bytes = b""


class Welcome(msgspec.Struct, array_like=True, frozen=True, tag=3):
    mac: bytes
    greeting: bytes = b""


class Refusal(msgspec.Struct, array_like=True, frozen=True, tag=4):
    code: str
    reason: str
    mac: bytes = b""
    """Proves that a member refuses; empty before the dialer has proved itself."""


_HandshakeFrame = Hello | Proof | Welcome | Refusal
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(_HandshakeFrame).decode


class HandshakeRefused(PeerError):
    """The connection ends here.

    `code` is a `RefusalCode` value (or, if the peer sent it, any text); `number` is the member that the peer claims
    to be, None if it did not say; `answer` is the frame body to send before closing, None if it was the peer who
    refused; `proven` says that this peer has proved to hold the cluster's secret.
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
    """One side of one handshake. Frame bodies in, frame bodies out; `peer` is set once the other side is known.

    `credentials` has what both sides have to prove. `nonce` is `NONCE_BYTES` of fresh randomness. `members` is the ring
    as this node knows it (it may hold this node), `departed` who was removed from it. `expected` is the number of the
    member that was dialled; an acceptor expects nobody in particular, and neither does a candidate.

    A `peer` that is no member of `members` has a number above all of them, or `CANDIDATE`; of such a one only number,
    id and name are known. `greet(number)` gives the greeting for a member.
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
        """Of the peer's hello; proven once `peer` is set."""
        self.version = 0
        """The highest feature level that both support, once the peer's hello has arrived."""
        self.peer_level = 0
        """The feature level of the peer's ring, once its hello has arrived. It means nothing for a candidate."""
        self.peer_incarnation = 0
        """Of its hello; proven once `peer` is set."""
        self.peer_wall_ms = 0
        """The same."""
        self.peer_greeting = b""
        self._role = role
        self._identity = identity
        self._credentials = credentials
        self._keys: tuple[bytes, ...] = ()
        """Those that the two may prove; once the peer has proved one, that one alone."""
        self._members = members
        self._expected = expected
        self._departed = departed
        self._greet = greet
        self._claimant: Member | None = None
        self._claims_removed = False
        self._claimed: int | None = None
        self._hello = _encode(_hello(identity, nonce))
        self._channel = b""
        self._transcript = b""
        self._state = _State.AWAIT_HELLO
        self._steps: dict[tuple[_State, type], Callable[[_HandshakeFrame, bytes], bytes | None]] = {
            (_State.AWAIT_HELLO, Hello): self._on_hello,
            (_State.AWAIT_PROOF, Proof): self._on_proof,
            (_State.AWAIT_WELCOME, Welcome): self._on_welcome,
        }

    @property
    def done(self) -> bool:
        return self._state is _State.DONE

    def start(self, channel: bytes = b"") -> bytes | None:
        """The body to send first, if this side speaks first. `channel` names what the frames go through: the same on
        both sides, unless there is somebody in between."""
        self._channel = channel
        return self._hello if self._role is Role.DIALER else None

    def receive(self, body: Body) -> bytes | None:
        """Take one frame body; returns the body to answer with, if any. Afterwards look at `done` and `peer`.

        Raises `HandshakeRefused`; the handshake is over then.
        """
        assert self._state not in {_State.DONE, _State.FAILED}, "the handshake is over"
        try:
            return self._step(bytes(body))
        except HandshakeRefused:
            self._state = _State.FAILED
            raise

    def refuse(self, code: RefusalCode, reason: str) -> HandshakeRefused:
        """What an acceptor refuses a peer with that has proved itself, instead of the welcome."""
        assert self.done and self._role is Role.ACCEPTOR
        return self._refused(code, reason)

    def _step(self, body: bytes) -> bytes | None:
        try:
            frame = _decode(body)
        except (ValueError, RecursionError) as error:
            raise self._refused(
                RefusalCode.PROTOCOL, f"a handshake frame is malformed: {_printable(str(error))}"
            ) from error
        if isinstance(frame, Refusal):
            raise self._refused_by_peer(frame)
        step = self._steps.get((self._state, type(frame)))
        if step is None:
            raise self._refused(RefusalCode.PROTOCOL, f"{type(frame).__name__} came while this side {self._waiting()}")
        return step(frame, body)

    def _waiting(self) -> str:
        return f"waits for a {self._state.name.removeprefix('AWAIT_').capitalize()}"

    def _on_hello(self, hello: _HandshakeFrame, body: bytes) -> bytes:
        assert isinstance(hello, Hello)
        self._claimed = hello.number
        self._check_protocol(hello)
        self._check_cluster(hello)
        self._claimant = self._check_identity(hello)
        among_members = CANDIDATE not in (self._identity.number, hello.number)
        self._keys = self._credentials.membership_keys if among_members else self._credentials.secrets
        self.peer_cluster_id, self.peer_incarnation = hello.cluster_id, hello.incarnation
        self.peer_wall_ms, self.peer_level = hello.wall_ms, hello.wire_version_min
        self.version = min(hello.wire_version, self._identity.wire_version)
        dialing = self._role is Role.DIALER
        first, second = (self._hello, body) if dialing else (body, self._hello)
        self._transcript = b"".join(len(part).to_bytes(4, "big") + part for part in (self._channel, first, second))
        self._state = _State.AWAIT_WELCOME if dialing else _State.AWAIT_PROOF
        if not dialing:
            return self._hello
        return _encode(Proof([self._mac(key, Role.DIALER) for key in self._keys], self._greeting()))

    def _on_proof(self, proof: _HandshakeFrame, _body: bytes) -> bytes:
        assert isinstance(proof, Proof)
        self._check_macs(proof.macs, Role.DIALER)
        if self._claims_removed:
            raise self._removed()
        self._finish(proof.greeting)
        return _encode(Welcome(self._mac(self._keys[0], Role.ACCEPTOR), self._greeting()))

    def _on_welcome(self, welcome: _HandshakeFrame, _body: bytes) -> None:
        assert isinstance(welcome, Welcome)
        self._check_macs([welcome.mac], Role.ACCEPTOR)
        self._finish(welcome.greeting)

    def _finish(self, greeting: bytes) -> None:
        assert self._claimant is not None
        self.peer, self.peer_greeting, self._state = self._claimant, greeting, _State.DONE

    def _greeting(self) -> bytes:
        """Candidates have no store to speak of, and are told nothing."""
        assert self._claimant is not None
        return (
            self._greet(self._claimant.number)
            if CANDIDATE not in (self._identity.number, self._claimant.number)
            else b""
        )

    def _check_protocol(self, hello: Hello) -> None:
        ours = self._identity
        if hello.magic != MAGIC or len(hello.nonce) != NONCE_BYTES:
            raise self._refused(RefusalCode.PROTOCOL, "this is not a Quorate hello")
        self._check_level(hello)
        if max(hello.wire_version_min, ours.wire_version_min) > min(hello.wire_version, ours.wire_version):
            older, newer = (hello, ours) if hello.wire_version < ours.wire_version_min else (ours, hello)
            raise self._refused(
                RefusalCode.WIRE_VERSION,
                f"{_printable(newer.name)} needs feature level {newer.wire_version_min}, and the version of Quorate on "
                f"{_printable(older.name)} supports only level {older.wire_version}. Upgrade {_printable(older.name)}",
            )

    def _check_level(self, hello: Hello) -> None:
        """Quorate 0.10 supports `FEATURE_LEVEL_MIN`, but also runs clusters below it. A candidate has no level yet."""
        level = hello.wire_version if hello.number == CANDIDATE else hello.wire_version_min
        if level < FEATURE_LEVEL_MIN and not self._identity.admits_lower_levels:
            raise self._refused(
                RefusalCode.WIRE_VERSION,
                f"{_printable(hello.name)} runs at feature level {level}, and {self._identity.name} needs level "
                f"{FEATURE_LEVEL_MIN} or above. {UPGRADE_ADVICE}",
            )

    def _check_cluster(self, hello: Hello) -> None:
        """Only a candidate may know no cluster; its peer is then held to its own."""
        ours = self._identity
        if ours.number == hello.number == CANDIDATE:
            return
        claim, known = (ours, hello) if ours.number == CANDIDATE else (hello, ours)
        ignorant = claim.number == CANDIDATE and not claim.cluster_id
        if not known.cluster_id or not (ignorant or claim.cluster_id == known.cluster_id):
            raise self._refused(
                RefusalCode.WRONG_CLUSTER,
                f"{_printable(hello.name)} belongs to cluster {_printable(hello.cluster_id)}, {ours.name} to "
                f"{ours.cluster_id}: clusters never merge, correct the address or the data directory",
            )

    def _check_identity(self, hello: Hello) -> Member:
        """Who `hello` claims to be, if that one is let in once it has proved it; a removed one is refused then."""
        ours = self._identity
        if hello.id == ours.id:
            raise self._refused(RefusalCode.SELF, f"the address leads back to {ours.name} itself: correct the address")
        stranger = Member(hello.number, hello.id, _printable(hello.name), "", "", 0, "", "", "")
        if any(gone.id == hello.id or gone.number == hello.number for gone in self._departed):
            self._claimant, self._claims_removed = stranger, True
            if self._role is Role.DIALER:
                raise self._removed()
            return stranger
        if self._expected is not None and hello.number == CANDIDATE:
            raise self._refused(RefusalCode.NO_MEMBER, f"{stranger.name} waits to become a member")
        if self._expected is not None and hello.number != self._expected:
            raise self._refused(
                RefusalCode.WRONG_IDENTITY,
                f"{ours.name} dialled member {self._expected} and {stranger.name}, member {hello.number}, answered: "
                "correct the address",
            )
        if CANDIDATE in (ours.number, hello.number):
            if ours.number == CANDIDATE and self._role is Role.ACCEPTOR and hello.number != CANDIDATE:
                raise self._refused(RefusalCode.NO_MEMBER, f"{ours.name} waits to become a member")
            return stranger
        member = self._members.get(hello.number)
        if member is None and hello.number > max(ours.number, *self._known_numbers()):
            return stranger
        self._check_member(hello, member)
        assert member is not None
        return member

    def _check_member(self, hello: Hello, member: Member | None) -> None:
        """`member` is who has the claimed number in our ring; it must be the one that claims it."""
        ours, name = self._identity, _printable(hello.name)
        if member is None and hello.number != ours.number:
            raise self._refused(
                RefusalCode.UNKNOWN_MEMBER,
                f"{name} (member {hello.number}, id {_printable(hello.id)}) is not in the ring that {ours.name} knows: "
                "a removed node never returns under its old id, join as a new one",
            )
        if member is None or member.id != hello.id:
            raise self._refused(
                RefusalCode.WRONG_IDENTITY,
                f"{name} claims to be member {hello.number} with id {_printable(hello.id)}, but the ring that "
                f"{ours.name} knows has id {member.id if member else ours.id} there",
            )

    def _known_numbers(self) -> list[int]:
        return [CANDIDATE, *self._members, *(gone.number for gone in self._departed)]

    def _removed(self) -> HandshakeRefused:
        claimant = self._claimant
        assert claimant is not None
        return self._refused(
            RefusalCode.REMOVED,
            f"{claimant.name} (member {claimant.number}, id {_printable(claimant.id)}) was removed from the cluster "
            "and never returns under its old id: give it an empty data directory, and join it as a new node",
        )

    def _mac(self, key: bytes, prover: Role) -> bytes:
        return hmac.digest(key, prover.value + self._transcript, "sha256")

    def _check_macs(self, macs: Sequence[bytes], prover: Role) -> None:
        """One of them must be made with a key that this side accepts; from now on the two go by that one."""
        for key in self._keys[::-1]:
            expected = self._mac(key, prover)
            if any(hmac.compare_digest(mac, expected) for mac in macs[:MACS_MAX]):
                self._keys = (key,)
                return
        claimant, ours = self._claimant, self._identity
        assert claimant is not None
        if CANDIDATE in (ours.number, claimant.number):
            raise self._refused(
                RefusalCode.WRONG_SECRET,
                f"{claimant.name} does not hold the cluster secret that {ours.name} holds: give both the same one. "
                "`quorate secret show` prints that of a member",
            )
        raise self._refused(
            RefusalCode.WRONG_SECRET,
            f"{claimant.name} and {ours.name} have no common secret. If one was started with a wrong secret, correct "
            "it. If the secret changed while one was away, restart that one with --cluster FILE, a copy of the "
            "cluster.json of a connected node",
        )

    def _refused(self, code: RefusalCode, reason: str) -> HandshakeRefused:
        reason = reason[:REASON_CHARACTERS_MAX]
        # Who has proved nothing is given nothing to guess the secret from.
        proves = code in _PROVEN and self._state in (_State.AWAIT_PROOF, _State.DONE)
        mac = self._refusal_mac(self._keys[0], code, reason) if proves else b""
        return HandshakeRefused(code, reason, self._claimed, _encode(Refusal(code, reason, mac)))

    def _refused_by_peer(self, refusal: Refusal) -> HandshakeRefused:
        proven = self._state is _State.AWAIT_WELCOME and any(
            hmac.compare_digest(refusal.mac, self._refusal_mac(key, refusal.code, refusal.reason)) for key in self._keys
        )
        code = _printable(refusal.code, _CODE_CHARACTERS_MAX)
        return HandshakeRefused(code, _printable(refusal.reason, REASON_CHARACTERS_MAX), self._claimed, None, proven)

    def _refusal_mac(self, key: bytes, code: str, reason: str) -> bytes:
        body = _encode([_REFUSAL, self._transcript, code, reason])
        return hmac.digest(key, body, "sha256")


def _hello(identity: Identity, nonce: bytes) -> Hello:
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
    """A stranger's text, safe for a log line: bounded, and without control characters."""
    return "".join(c if c.isprintable() else "?" for c in text[:characters_max])
