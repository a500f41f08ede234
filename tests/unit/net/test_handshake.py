"""The handshake admits members, refuses other peers with a reason, and gives a man in the middle nothing."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.feature_level import FEATURE_LEVEL_MIN as MIN
from quorate.base.feature_level import UPGRADE_ADVICE
from quorate.base.limits import HANDSHAKE_FRAME_BYTES_MAX
from quorate.base.members import Departed
from quorate.net.handshake import (
    CANDIDATE,
    NONCE_BYTES,
    Credentials,
    Handshake,
    HandshakeRefused,
    Hello,
    Identity,
    Proof,
    Refusal,
    RefusalCode,
    Role,
    Welcome,
)
from tests.support.project.sampling import examples
from tests.support.protocols.peer_cluster import CLUSTER_ID, SECRET, credentials, make_identity, make_member, member_id
from tests.unit.net.handshakes import (
    DEPARTED,
    MEMBERS,
    acceptor,
    dialer,
    encode,
    make_nonce,
    run_handshake,
    run_until_refused,
)


def test_two_members_identify_each_other_in_the_handshake() -> None:
    ours, theirs = dialer(), acceptor()
    wire = run_handshake(ours, theirs)
    assert [msgspec.msgpack.decode(body, type=Hello | Proof | Welcome | Refusal).__class__ for body in wire] == [
        Hello,
        Hello,
        Proof,
        Welcome,
    ]
    assert ours.done and ours.peer == MEMBERS[1]
    assert theirs.done and theirs.peer == MEMBERS[2]
    assert max(map(len, wire)) < HANDSHAKE_FRAME_BYTES_MAX
    assert not any(SECRET in body for body in wire)


def test_the_accepting_side_identifies_its_peer_before_the_dialling_side_does() -> None:
    """The dialer must not send before the Welcome: the acceptor may still refuse its proof."""
    ours, theirs = dialer(), acceptor()
    hello = theirs.receive(ours.start() or b"")
    proof = ours.receive(hello or b"")
    assert not ours.done and not theirs.done
    welcome = theirs.receive(proof or b"")
    assert theirs.done and not ours.done
    assert ours.receive(welcome or b"") is None
    assert ours.done


# Refused peers.


def test_a_peer_with_another_cluster_id_is_refused() -> None:
    """Separate clusters never merge, even if they share a secret."""
    stranger = msgspec.structs.replace(make_identity(2), cluster_id="d2" * 16)
    who, error, told = run_until_refused(dialer(identity=stranger), acceptor())
    assert who == "acceptor"
    assert error.code == told.code == RefusalCode.WRONG_CLUSTER
    assert "d2" * 16 in told.reason and CLUSTER_ID in told.reason
    assert error.answer is not None and told.answer is None


REMAINING_MEMBERS = {1: MEMBERS[1], 3: MEMBERS[3]}


def test_a_member_that_the_ring_does_not_know_is_refused() -> None:
    """One example is a node whose join was aborted: its number is not in the ring, and will never be reused."""
    who, error, told = run_until_refused(dialer(), acceptor(members=REMAINING_MEMBERS))
    assert who == "acceptor" and error.code == told.code == RefusalCode.UNKNOWN_MEMBER
    assert error.number == 2 and member_id(2) in told.reason and "cannot rejoin" in told.reason
    assert not told.proven


@pytest.mark.parametrize(
    "claim",
    [
        make_identity(2),
        msgspec.structs.replace(make_identity(2), id="ab" * 16),
        msgspec.structs.replace(make_identity(7), id=member_id(2)),
        Identity("", CANDIDATE, member_id(2), "n2"),
    ],
)
def test_a_removed_node_is_refused_as_removed_and_can_verify_that(claim: Identity) -> None:
    """The node returns from a snapshot with the right secret. It is refused whether its number, its id or both
    match."""
    expected = None if claim.number == CANDIDATE else 1
    who, error, told = run_until_refused(
        dialer(expected, identity=claim), acceptor(members=REMAINING_MEMBERS, departed=DEPARTED)
    )
    assert who == "acceptor" and error.code == told.code == RefusalCode.REMOVED
    assert told.proven and claim.name in told.reason and claim.id in told.reason
    assert told.reason.endswith("start it with an empty data directory, and join it as a new node")


def test_a_node_without_the_secret_is_not_told_about_removals() -> None:
    _, error, told = run_until_refused(dialer(secret=b"wrong"), acceptor(members=REMAINING_MEMBERS, departed=DEPARTED))
    assert error.code == told.code == RefusalCode.WRONG_SECRET and not told.proven


def test_a_removal_notice_without_proof_is_ignored() -> None:
    """Anyone at a member's address can announce a removal. The node believes it only with a valid HMAC."""

    for mac in (b"", b"\0" * 32):
        forged = encode(Refusal(RefusalCode.REMOVED, "go away", mac))
        for steps in (0, 1):
            ours = dialer()
            if steps:
                ours.receive(acceptor(secret=b"guess").receive(ours.start() or b"") or b"")
            with pytest.raises(HandshakeRefused) as told:
                ours.receive(forged)
            assert told.value.code == RefusalCode.REMOVED and not told.value.proven


def test_a_removal_proof_is_valid_only_in_its_own_handshake() -> None:
    proofs = []
    for seed in (9, 10):
        theirs, ours = acceptor(members=REMAINING_MEMBERS, departed=DEPARTED, seed=seed), dialer()
        proof = ours.receive(theirs.receive(ours.start() or b"") or b"")
        with pytest.raises(HandshakeRefused) as error:
            theirs.receive(proof or b"")
        proofs.append((ours, error.value.answer or b""))
    with pytest.raises(HandshakeRefused) as told:
        proofs[0][0].receive(proofs[1][1])
    assert told.value.code == RefusalCode.REMOVED and not told.value.proven
    for change in ({"code": "removed"}, {"reason": "because"}):
        ours, answer = proofs[1][0], msgspec.msgpack.decode(proofs[1][1], type=Refusal)
        ours._state = ours._state.AWAIT_WELCOME
        with pytest.raises(HandshakeRefused) as told:
            ours.receive(encode(msgspec.structs.replace(answer, **change)))
        assert not told.value.proven, change


def test_the_dialer_refuses_a_removed_member_at_its_successors_address() -> None:
    """The removed node has been restarted at the address that its successor now has in the ring."""
    others = {3: MEMBERS[3], 4: make_member(4)}
    ours = Handshake(Role.DIALER, make_identity(3), credentials(), others, make_nonce(7), 4, DEPARTED)
    who, error, told = run_until_refused(ours, acceptor(identity=make_identity(2)))
    assert who == "dialer" and error.code == told.code == RefusalCode.REMOVED and not told.proven


# Members of newer rings.


def test_a_peer_with_a_higher_member_number_than_any_known_one_is_accepted() -> None:
    theirs = acceptor(departed=[Departed(4, member_id(4))])
    run_handshake(dialer(identity=make_identity(5)), theirs)
    assert theirs.peer is not None and (theirs.peer.number, theirs.peer.id) == (5, member_id(5))


@pytest.mark.parametrize("number", [-1, 4])
def test_an_unused_member_number_below_existing_ones_is_refused_as_unknown(number: int) -> None:
    departed = [Departed(5, member_id(5))]
    who, error, _ = run_until_refused(
        dialer(identity=msgspec.structs.replace(make_identity(7), number=number)), acceptor(departed=departed)
    )
    assert who == "acceptor" and error.code == RefusalCode.UNKNOWN_MEMBER


def test_an_unknown_peer_with_a_lower_member_number_than_the_acceptor_is_refused() -> None:
    others = {2: MEMBERS[2], 3: MEMBERS[3]}
    ours = dialer(expected=9, identity=make_identity(8))
    who, error, _ = run_until_refused(ours, acceptor(identity=make_identity(9), members=others))
    assert who == "acceptor" and error.code == RefusalCode.UNKNOWN_MEMBER


def test_a_joining_node_has_to_prove_the_cluster_secret() -> None:
    who, error, _ = run_until_refused(dialer(identity=make_identity(5), secret=b"wrong"), acceptor())
    assert who == "acceptor" and error.code == RefusalCode.WRONG_SECRET


def test_a_peer_with_a_known_member_number_but_the_wrong_id_is_refused() -> None:
    """Member 2 was replaced, and the old machine still considers itself member 2."""
    impostor = msgspec.structs.replace(make_identity(2), id="ab" * 16)
    who, error, _ = run_until_refused(dialer(identity=impostor), acceptor())
    assert who == "acceptor" and error.code == RefusalCode.WRONG_IDENTITY
    assert "ab" * 16 in error.reason and member_id(2) in error.reason


def test_a_peer_with_this_nodes_number_and_another_id_is_refused() -> None:
    impostor = msgspec.structs.replace(make_identity(1), id="ab" * 16)
    others = {2: MEMBERS[2], 3: MEMBERS[3]}
    for members in (MEMBERS, others):
        who, error, _ = run_until_refused(dialer(3, identity=impostor), acceptor(members=members))
        assert who == "acceptor" and error.code == RefusalCode.WRONG_IDENTITY


def test_a_node_refuses_a_connection_to_itself() -> None:
    who, error, told = run_until_refused(dialer(1, identity=make_identity(1)), acceptor())
    assert who == "acceptor" and error.code == told.code == RefusalCode.SELF


def test_the_dialer_refuses_a_member_other_than_the_one_that_it_dialled() -> None:
    who, error, _ = run_until_refused(dialer(expected=3), acceptor())
    assert who == "dialer" and error.code == RefusalCode.WRONG_IDENTITY
    assert "the address of member 3" in error.reason and "member 1" in error.reason


def test_a_dialer_with_the_wrong_secret_is_refused_by_the_acceptor() -> None:
    who, error, told = run_until_refused(dialer(secret=b"wrong"), acceptor())
    assert who == "acceptor" and error.code == told.code == RefusalCode.WRONG_SECRET
    assert error.number == 2


def test_an_acceptor_that_skips_the_proof_is_refused_by_the_dialer() -> None:
    """The fake acceptor does not know the secret, accepts any proof, and invents its own."""
    ours, theirs = dialer(), acceptor(secret=b"guess")
    proof = ours.receive(theirs.receive(ours.start() or b"") or b"")
    assert proof is not None
    with pytest.raises(HandshakeRefused) as error:
        ours.receive(encode(Welcome(b"\0" * 32)))
    assert error.value.code == RefusalCode.WRONG_SECRET and not ours.done


@pytest.mark.parametrize("mac", [b"", b"\0" * 31, b"\0" * 33])
def test_a_handshake_proof_of_any_length_is_checked_safely(mac: bytes) -> None:
    theirs = acceptor()
    theirs.receive(dialer().start() or b"")
    with pytest.raises(HandshakeRefused):
        theirs.receive(encode(Proof(mac)))


def test_a_refusal_from_the_peer_gets_no_answer_and_its_text_is_sanitised() -> None:
    with pytest.raises(HandshakeRefused) as error:
        dialer().receive(encode(Refusal("any\ncode" * 100, "line\x1b[31m\nbreak" * 1000)))
    assert error.value.answer is None
    assert error.value.reason.isprintable() and len(str(error.value)) < 500


# Versions.


def with_versions(identity: Identity, lowest: int, highest: int) -> Identity:
    return msgspec.structs.replace(identity, wire_version=highest, wire_version_min=lowest)


@pytest.mark.parametrize(
    ("ours", "theirs", "agreed"),
    [
        ((MIN, MIN), (MIN, MIN + 1), MIN),
        ((MIN, MIN + 1), (MIN + 1, MIN + 2), MIN + 1),
        ((MIN, MIN + 3), (MIN + 1, MIN + 2), MIN + 2),
    ],
)
def test_both_sides_agree_on_the_highest_common_version(
    ours: tuple[int, int], theirs: tuple[int, int], agreed: int
) -> None:
    first = dialer(identity=with_versions(make_identity(2), *ours))
    second = acceptor(identity=with_versions(make_identity(1), *theirs))
    run_handshake(first, second)
    assert first.version == second.version == agreed


def test_a_handshake_is_refused_if_the_protocol_versions_are_too_far_apart() -> None:
    first = dialer(identity=with_versions(make_identity(2), MIN + 1, MIN + 2))
    who, error, told = run_until_refused(first, acceptor(identity=with_versions(make_identity(1), MIN - 1, MIN)))
    assert who == "acceptor" and error.code == told.code == RefusalCode.WIRE_VERSION
    assert f"level {MIN + 1}" in told.reason and "Upgrade n1" in told.reason


@pytest.mark.parametrize(
    ("number", "levels", "admits_lower_levels", "admitted"),
    [
        (2, (1, 1), False, False),
        (2, (1, 1), True, False),
        (2, (MIN - 1, MIN), False, False),
        (2, (MIN - 1, MIN), True, True),
        (2, (MIN - 1, MIN - 1), True, False),
        (2, (MIN, MIN), False, True),
        (CANDIDATE, (1, 1), False, False),
        (CANDIDATE, (1, MIN), False, True),
    ],
)
def test_a_peer_may_lag_by_at_most_one_feature_level_upgrade(
    number: int, levels: tuple[int, int], admits_lower_levels: bool, admitted: bool
) -> None:
    """The lowest level that a member accepts is its ring's feature level. A candidate has no ring to set that."""
    old = with_versions(msgspec.structs.replace(make_identity(2), number=number, admits_lower_levels=True), *levels)
    first = dialer(None if number == CANDIDATE else 1, old)
    second = acceptor(msgspec.structs.replace(make_identity(1), admits_lower_levels=admits_lower_levels))
    if admitted:
        run_handshake(first, second)
        assert first.done and second.done
    else:
        who, _, told = run_until_refused(first, second)
        assert (who, told.code) == ("acceptor", RefusalCode.WIRE_VERSION)
        assert admits_lower_levels or told.reason.endswith(UPGRADE_ADVICE)


def test_a_hello_from_a_later_version_may_have_more_fields() -> None:
    hello = msgspec.msgpack.decode(dialer().start() or b"")
    assert acceptor().receive(encode([*hello, "new", {"field": 1}])) is not None


# A man in the middle.


@examples(40)
@given(st.integers(0, 3), st.data())
def test_a_handshake_does_not_complete_if_any_frame_is_altered(step: int, data: st.DataObject) -> None:
    """If any frame is altered, its receiver does not complete the handshake."""
    ours, theirs = dialer(), acceptor()
    sides, body = (theirs, ours), ours.start()
    for turn in range(4):
        assert body is not None
        if turn == step:
            position = data.draw(st.integers(0, len(body) - 1))
            flip = data.draw(st.integers(1, 255))
            body = body[:position] + bytes([body[position] ^ flip]) + body[position + 1 :]
        try:
            body = sides[turn % 2].receive(body)
        except HandshakeRefused:
            break
    assert not ours.done
    assert not theirs.done or step == 3, "only the last frame comes after the acceptor has finished"


def test_a_recorded_handshake_cannot_be_replayed() -> None:
    wire = run_handshake(dialer(), acceptor())
    later = acceptor(seed=10)
    later.receive(wire[0])
    with pytest.raises(HandshakeRefused, match="wrong secret"):
        later.receive(wire[2])


def test_a_handshake_proof_cannot_be_reflected_back_to_its_sender() -> None:
    """An attacker without the secret echoes to the dialer what the dialer itself has sent."""
    ours = dialer()
    hello = msgspec.msgpack.decode(acceptor().receive(ours.start() or b"") or b"", type=Hello)
    proof = ours.receive(encode(hello))
    mac = msgspec.msgpack.decode(proof or b"", type=Proof).macs[0]
    with pytest.raises(HandshakeRefused, match="wrong secret"):
        ours.receive(encode(Welcome(mac)))


def test_a_node_refuses_an_echo_of_its_own_hello() -> None:
    ours = dialer()
    with pytest.raises(HandshakeRefused, match="itself"):
        ours.receive(ours.start() or b"")


def test_a_proof_cannot_be_relayed_to_a_third_member() -> None:
    """Member 2 dials the attacker, who relays everything to member 3 in order to be accepted there as member 2."""
    ours, third = dialer(expected=1), acceptor(identity=make_identity(3))
    answer = third.receive(ours.start() or b"")
    with pytest.raises(HandshakeRefused, match="the address of member 1"):
        ours.receive(answer or b"")


def test_the_handshake_proof_covers_both_identities_and_nonces() -> None:
    """With the same secret, a different nonce or identity on either side gives a different proof."""

    def proof(first: Handshake, second: Handshake) -> bytes:
        return run_handshake(first, second)[2]

    base = proof(dialer(), acceptor())
    assert proof(dialer(), acceptor()) == base
    renamed = msgspec.structs.replace(make_identity(2), name="other")
    others = [
        proof(dialer(seed=8), acceptor()),
        proof(dialer(), acceptor(seed=8)),
        proof(dialer(identity=renamed), acceptor()),
        proof(dialer(expected=3), acceptor(identity=make_identity(3))),
    ]
    assert len({base, *others}) == 5


# Frames in the wrong order.


@pytest.mark.parametrize(
    "body", [encode(Proof(b"x")), encode(Welcome(b"x")), b"", b"\xc1", encode([9, 1]), encode(None), b"\x91" * 3000]
)
def test_the_first_handshake_message_must_be_a_hello(body: bytes) -> None:
    for side in (dialer(), acceptor()):
        with pytest.raises(HandshakeRefused) as error:
            side.receive(body)
        assert error.value.code == RefusalCode.PROTOCOL and error.value.number is None


def test_a_second_hello_message_in_a_handshake_is_refused() -> None:
    theirs, hello = acceptor(), dialer().start() or b""
    theirs.receive(hello)
    with pytest.raises(HandshakeRefused, match="received Hello while waiting for a Proof"):
        theirs.receive(hello)


def test_a_welcome_message_does_not_replace_the_handshake_proof() -> None:
    theirs = acceptor()
    theirs.receive(dialer().start() or b"")
    with pytest.raises(HandshakeRefused, match="waiting for a Proof"):
        theirs.receive(encode(Welcome(b"\0" * 32)))


@pytest.mark.parametrize("size", [0, 1, NONCE_BYTES - 1, NONCE_BYTES + 1])
def test_a_nonce_of_the_wrong_length_is_refused(size: int) -> None:
    hello = msgspec.msgpack.decode(dialer().start() or b"", type=Hello)
    with pytest.raises(HandshakeRefused, match="not a Quorate node"):
        acceptor().receive(encode(msgspec.structs.replace(hello, nonce=b"n" * size)))


def test_an_unauthenticated_peers_name_is_sanitised_in_the_log() -> None:
    hostile = msgspec.structs.replace(make_identity(2), name="\x1b[2J\n" * 300, id="x\r\n" * 300)
    _, error, told = run_until_refused(dialer(identity=hostile), acceptor())
    for text in (error.reason, told.reason):
        assert text.isprintable() and len(text) <= 400


# Secrets, keys and relays.


def test_the_secret_alone_does_not_make_a_node_a_member() -> None:
    """The cluster secret admits a node neither under a known member number nor as a newcomer."""
    for identity in (make_identity(2), make_identity(99)):
        ours = Handshake(
            Role.DIALER, identity, Credentials((SECRET,), (b"no key of theirs",)), MEMBERS, make_nonce(7), expected=1
        )
        who, error, told = run_until_refused(ours, acceptor())
        assert who == "acceptor" and error.code == RefusalCode.WRONG_SECRET and not told.proven
        assert "--cluster FILE" in told.reason


def test_members_connect_at_any_stage_of_a_secret_rotation() -> None:
    old, both, new = (b"old",), (b"old", b"new"), (b"new",)
    for one, other in ((old, both), (both, old), (both, both), (both, new), (new, both)):
        ours = Handshake(Role.DIALER, make_identity(2), credentials(*one), MEMBERS, make_nonce(7), 1)
        theirs = Handshake(Role.ACCEPTOR, make_identity(1), credentials(*other), MEMBERS, make_nonce(9))
        run_handshake(ours, theirs)
        assert ours.done and theirs.done, (one, other)


def test_a_member_that_has_missed_a_secret_rotation_is_refused_with_advice() -> None:
    for one, other in ((b"old", b"new"), (b"new", b"old")):
        _, error, told = run_until_refused(dialer(secret=one), acceptor(secret=other))
        assert error.code == told.code == RefusalCode.WRONG_SECRET
        assert "no common secret" in told.reason and "--cluster FILE" in told.reason


def test_a_removal_can_be_proven_with_any_key_that_both_sides_have() -> None:
    ours = Handshake(Role.DIALER, make_identity(2), credentials(b"old"), MEMBERS, make_nonce(7), 1)
    theirs = Handshake(
        Role.ACCEPTOR, make_identity(1), credentials(b"old", b"new"), REMAINING_MEMBERS, make_nonce(9), None, DEPARTED
    )
    assert run_until_refused(ours, theirs)[2].proven


def test_a_man_in_the_middle_between_two_members_is_detected() -> None:
    """The relay knows no secret, and forwards every frame. Each side has seen the relay's certificate, or its own."""
    ours, theirs = dialer(), acceptor()
    assert theirs.start(b"the certificate of the acceptor") is None
    hello = theirs.receive(ours.start(b"the certificate of the relay") or b"")
    with pytest.raises(HandshakeRefused, match="wrong secret"):
        theirs.receive(ours.receive(hello or b"") or b"")


def test_a_welcome_message_forged_for_another_channel_is_refused() -> None:
    ours, theirs = dialer(), acceptor()
    hello = theirs.receive(ours.start(b"relay") or b"")
    proof = ours.receive(hello or b"")
    assert proof is not None
    forged = Welcome(theirs._transcript_mac(theirs._keys[0], Role.ACCEPTOR))
    with pytest.raises(HandshakeRefused, match="wrong secret"):
        ours.receive(encode(forged))
