"""Both sides of a handshake between nodes."""

from collections.abc import Mapping, Sequence

import msgspec
import pytest

from quorate.base.limits import HANDSHAKE_FRAME_BYTES_MAX
from quorate.base.members import Departed, Member
from quorate.net.handshake import NONCE_BYTES, Handshake, HandshakeRefused, Identity, Role
from tests.support.protocols.peer_cluster import SECRET, credentials, make_identity, make_member, member_id

MEMBERS = {number: make_member(number) for number in (1, 2, 3)}
DEPARTED = [Departed(2, member_id(2))]


encode = msgspec.msgpack.encode


def make_nonce(seed: int) -> bytes:
    return bytes([seed]) * NONCE_BYTES


def dialer(
    expected: int | None = 1,
    identity: Identity | None = None,
    secret: bytes = SECRET,
    members: Mapping[int, Member] = MEMBERS,
    seed: int = 7,
) -> Handshake:
    return Handshake(
        Role.DIALER, identity or make_identity(2), credentials(secret), members, make_nonce(seed), expected
    )


def acceptor(
    identity: Identity | None = None,
    secret: bytes = SECRET,
    members: Mapping[int, Member] = MEMBERS,
    seed: int = 9,
    departed: Sequence[Departed] = (),
) -> Handshake:
    return Handshake(
        Role.ACCEPTOR, identity or make_identity(1), credentials(secret), members, make_nonce(seed), None, departed
    )


def run_handshake(first: Handshake, second: Handshake) -> list[bytes]:
    """Run both sides to the end; returns what went over the wire."""
    wire, sides, turn = [], (second, first), 0
    body = first.start()
    while body is not None:
        wire.append(body)
        body = sides[turn % 2].receive(body)
        turn += 1
    return wire


def run_until_refused(first: Handshake, second: Handshake) -> tuple[str, HandshakeRefused, HandshakeRefused]:
    """Run both sides until one refuses: ("dialer" or "acceptor", its error, the error that the other side gets)."""
    sides, turn, body = (second, first), 0, first.start()
    while body is not None:
        side = sides[turn % 2]
        try:
            body = side.receive(body)
        except HandshakeRefused as error:
            assert error.answer is not None and len(error.answer) < HANDSHAKE_FRAME_BYTES_MAX
            with pytest.raises(HandshakeRefused) as told:
                sides[(turn + 1) % 2].receive(error.answer)
            return ("acceptor" if side is second else "dialer"), error, told.value
        turn += 1
    raise AssertionError("nobody refused")
