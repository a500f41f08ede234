"""Whoever knew the cluster secret could read and write all data, as a member that no ring had (found by an audit).

The secret is in configuration files, environments and deployment tools. A process that called itself member 999 was
taken for a member of a newer ring. Now members prove a key that a node gets when it has become one, and the secret lets
a node ask to join.
"""

from __future__ import annotations

import os
from collections.abc import Coroutine
from typing import Any

import pytest
import uvloop

from quorate.adapters.transport.candidate import ask
from quorate.core.errors import PeerError
from quorate.core.messages import Candidacy, ForwardGet
from quorate.core.ring.metadata import of_value
from quorate.core.store import GetRequest
from quorate.core.wire.codec import encode_messages
from quorate.core.wire.handshake import CANDIDATE, Credentials, Handshake, HandshakeRefused, Identity, RefusalCode, Role
from tests.conftest import Cluster
from tests.peer_cluster import SeededRng
from tests.transport_peers import TLS, RawPeer

pytestmark = pytest.mark.integration


def run(main: Coroutine[Any, Any, None]) -> None:
    uvloop.run(main)


def candidacy(cluster: Cluster, id: str, name: str = "n9", key: str = "") -> Candidacy:
    address = cluster.members[2].peer_address
    return Candidacy(id, name, "host", "", 1, address, address, address, "1", "rocksdb", [], key)


async def dial(cluster: Cluster, identity: Identity) -> RawPeer:
    """Whoever has only read the configuration of a node connects with n1."""
    first = cluster.members[0]
    secret = bytes.fromhex(cluster.plan.cluster.secret)
    raw = await RawPeer.dial(first.peer_address, 2)
    expected = None if identity.number == CANDIDATE else 1
    guessed = Credentials((secret,), (secret,))
    raw.handshake = Handshake(Role.DIALER, identity, guessed, {1: first}, os.urandom(32), expected)
    return raw


def test_it_makes_no_member_of_a_newer_ring_and_none_that_exists(shared_cluster: Cluster) -> None:
    async def main() -> None:
        third = shared_cluster.members[2]
        cluster_id = shared_cluster.plan.cluster.cluster_id
        for identity in (
            Identity(cluster_id, 999, "9" * 32, "nobody"),
            Identity(cluster_id, third.number, third.id, third.name),
        ):
            raw = await dial(shared_cluster, identity)
            with pytest.raises(HandshakeRefused) as refused:
                await raw.shake_hands()
            assert refused.value.code == RefusalCode.WRONG_SECRET and not refused.value.proven
            raw.writer.close()

    run(main())


def test_it_lets_a_node_ask_to_join_and_nothing_else(shared_cluster: Cluster) -> None:
    async def main() -> None:
        raw = await dial(shared_cluster, Identity("", CANDIDATE, "9" * 32, "nobody"))
        await raw.shake_hands()
        assert raw.handshake.done
        raw.write(encode_messages([ForwardGet(1, 2_000, 1, GetRequest(b"cards", b"alice"))]))
        await raw.until_closed()
        raw.writer.close()

    run(main())


def test_it_does_not_learn_what_members_prove_to_each_other(shared_cluster: Cluster) -> None:
    """Not under the id of a member either, which is in logs and documents."""

    async def main() -> None:
        address = shared_cluster.members[0].peer_address
        secret = bytes.fromhex(shared_cluster.plan.cluster.secret)
        for id, key in (("9" * 32, ""), (shared_cluster.members[1].id, ""), (shared_cluster.members[1].id, "5" * 64)):
            answer = await ask(address, candidacy(shared_cluster, id, key=key), secret, "", SeededRng(), TLS)
            assert not isinstance(answer.reply, Candidacy)
            metadata = of_value(answer.reply.ring)
            assert len(metadata.ring.members) == 3 and metadata.secrets == []

    run(main())


def test_who_does_not_know_it_cannot_even_ask(shared_cluster: Cluster) -> None:
    async def main() -> None:
        address = shared_cluster.members[0].peer_address
        with pytest.raises(PeerError, match="wrong secret"):
            await ask(address, candidacy(shared_cluster, "9" * 32), b"a guess of the secret", "", SeededRng(), TLS)

    run(main())
