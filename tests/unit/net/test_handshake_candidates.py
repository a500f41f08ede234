"""The handshake of candidates, with members and with each other."""

import msgspec
import pytest

from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.net.handshake import CANDIDATE, Handshake, HandshakeRefused, Hello, Identity, RefusalCode, Welcome
from tests.support.protocols.peer_cluster import CLUSTER_ID, SECRET, make_identity, make_member, member_id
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


def candidate_handshake(cluster_id: str = "", secret: bytes = SECRET) -> Handshake:
    identity = Identity(cluster_id, CANDIDATE, "ca" * 16, "n9")
    return dialer(None, identity=identity, secret=secret, members={})


@pytest.mark.parametrize("cluster_id", ["", CLUSTER_ID])
def test_a_candidate_and_a_member_identify_each_other(cluster_id: str) -> None:
    ours, theirs = candidate_handshake(cluster_id), acceptor(departed=DEPARTED)
    run_handshake(ours, theirs)
    assert ours.peer is not None and theirs.peer is not None
    assert (ours.peer.number, ours.peer.id, ours.peer.name) == (1, member_id(1), "n1")
    assert ours.peer_cluster_id == CLUSTER_ID
    assert (theirs.peer.number, theirs.peer.id, theirs.peer.name) == (CANDIDATE, "ca" * 16, "n9")


def test_a_candidate_that_has_just_become_a_member_is_admitted() -> None:
    """The candidate does not know yet that it has joined, and learns it over this connection."""
    joined = {**MEMBERS, 9: msgspec.structs.replace(make_member(9), id="ca" * 16)}
    theirs = acceptor(members=joined)
    run_handshake(candidate_handshake(), theirs)
    assert theirs.peer is not None and theirs.peer.number == CANDIDATE


def test_a_candidate_must_prove_that_it_knows_the_cluster_secret() -> None:
    who, error, told = run_until_refused(candidate_handshake(secret=b"wrong"), acceptor())
    assert who == "acceptor" and error.code == told.code == RefusalCode.WRONG_SECRET


def test_a_candidate_trusts_no_peer_without_the_secret() -> None:
    ours, theirs = candidate_handshake(), acceptor(secret=b"guess")
    ours.receive(theirs.receive(ours.start() or b"") or b"")
    with pytest.raises(HandshakeRefused, match="wrong secret"):
        ours.receive(encode(Welcome(b"\0" * 32)))


def test_a_candidate_that_knows_its_cluster_joins_no_other() -> None:
    who, error, told = run_until_refused(candidate_handshake("d2" * 16), acceptor())
    assert who == "acceptor" and error.code == told.code == RefusalCode.WRONG_CLUSTER
    elsewhere = acceptor(identity=msgspec.structs.replace(make_identity(1), cluster_id="d2" * 16))
    ours, first = candidate_handshake(CLUSTER_ID), candidate_handshake("")
    answer = elsewhere.receive(first.start() or b"")
    with pytest.raises(HandshakeRefused, match="wrong cluster"):
        ours.receive(answer or b"")


def test_only_a_candidate_may_have_no_cluster_id() -> None:
    nowhere = msgspec.structs.replace(make_identity(2), cluster_id="")
    assert run_until_refused(dialer(identity=nowhere), acceptor())[1].code == RefusalCode.WRONG_CLUSTER
    answer = encode(msgspec.msgpack.decode(acceptor().receive(dialer().start() or b"") or b"", type=Hello))
    hello = msgspec.structs.replace(msgspec.msgpack.decode(answer, type=Hello), cluster_id="")
    for ours in (dialer(), candidate_handshake(CLUSTER_ID), candidate_handshake()):
        with pytest.raises(HandshakeRefused, match="wrong cluster"):
            ours.receive(encode(hello))


def founder_handshake(secret: bytes = SECRET) -> Handshake:
    """Return the accepting side of a candidate that is about to found a cluster."""
    return acceptor(Identity("", CANDIDATE, "cb" * 16, "n8"), secret, {})


@pytest.mark.parametrize("cluster_id", ["", CLUSTER_ID])
def test_two_candidates_identify_each_other(cluster_id: str) -> None:
    ours, theirs = candidate_handshake(cluster_id), founder_handshake()
    run_handshake(ours, theirs)
    assert ours.peer is not None and theirs.peer is not None
    assert (ours.peer.number, ours.peer.id, ours.peer_cluster_id) == (CANDIDATE, "cb" * 16, "")
    assert (theirs.peer.number, theirs.peer.id) == (CANDIDATE, "ca" * 16)
    assert (
        run_until_refused(candidate_handshake(secret=b"wrong"), founder_handshake())[1].code == RefusalCode.WRONG_SECRET
    )


def test_a_member_that_dials_a_candidate_does_not_connect() -> None:
    who, error, told = run_until_refused(dialer(), founder_handshake())
    assert who == "acceptor" and error.code == told.code == RefusalCode.NO_MEMBER
    hello = Hello(
        "quorate", FEATURE_LEVEL_MAX, FEATURE_LEVEL_MAX, CLUSTER_ID, CANDIDATE, "cb" * 16, "n8", make_nonce(3)
    )
    with pytest.raises(HandshakeRefused, match="no member yet: n8 has not joined the cluster yet"):
        dialer().receive(encode(hello))
