"""The peer port also admits candidates, members of newer rings, and removed members that are still handing over
data."""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from quorate.adapters.transport import connection as connection_module
from quorate.adapters.transport.candidate import ask
from quorate.adapters.transport.candidate_proof import public_key
from quorate.adapters.transport.tls import channel_of, make_tls
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.limits import PEER_DIAL_BACK_INTERVAL_MS, PEER_PING_INTERVAL_MS, PEER_SILENCE_TIMEOUT_MS
from quorate.base.members import Departed, Member
from quorate.dynamo.quorum.messages import WriteReply
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.transition import staged
from quorate.metadata.contents import ClusterMetadata, decode_ring_value, encode_metadata
from quorate.metadata.messages import Candidacy, CandidacyReply
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.placement.create import create_ring
from quorate.metadata.secrets import ClusterSecret, node_id_of_key
from quorate.net.codec import encode_messages
from quorate.net.framing import frame_header
from quorate.net.handshake import CANDIDATE, Handshake, HandshakeRefused, Identity, Refusal, RefusalCode, Role
from tests.support.protocols.peer_cluster import (
    CLUSTER_ID,
    SECRET,
    ManualTime,
    credentials,
    make_identity,
    make_member,
    member_id,
)
from tests.support.protocols.transport_peers import (
    TLS,
    WAIT_SECONDS,
    Peer,
    RawPeer,
    members_on_free_ports,
    peer_states,
    running_peers,
)

pytestmark = pytest.mark.integration

CANDIDACY = Candidacy("ca" * 16, "n9", "host", "", 1, "127.0.0.1:7", "127.0.0.1:8", "127.0.0.1:9", "0.1", "memory")
CANDIDACY_REPLY = CandidacyReply(RingValue(CLUSTER_ID, 0, 1, (1,), b"ring"), "", 60)
DEPARTED_MEMBERS = [Departed(2, member_id(2))]


async def connect_raw_candidate(peer: Peer) -> RawPeer:
    raw = await RawPeer.dial(peer.member.peer_address, 2)
    identity = Identity("", CANDIDATE, CANDIDACY.id, CANDIDACY.name)
    raw.handshake = Handshake(Role.DIALER, identity, credentials(), {}, os.urandom(32))
    await raw.shake_hands()
    return raw


# Candidates.


def test_a_joining_node_gets_an_answer_but_does_not_become_a_peer(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        peer.handler.answer = CANDIDACY_REPLY
        async with running_peers(peer) as log:
            for _ in range(2):
                answer = await ask(peer.member.peer_address, CANDIDACY, SECRET, "", TLS)
                assert answer == ("n1", CLUSTER_ID, CANDIDACY_REPLY)
            assert peer.handler.candidacies == [CANDIDACY] * 2
            assert peer.handler.events == [] and not peer.transport.connected(CANDIDATE)
            assert not peer.transport.send(CANDIDATE, WriteReply(1, 0))
            assert log.lines == [], "who asks every second is not worth a line each time"

    run(main())


@pytest.mark.sources
def test_a_man_in_the_middle_cannot_pose_as_a_joining_node(run: Callable[[Any], None]) -> None:
    """The attacker knows the cluster secret, so the candidate treats it as a member. It must not get the members'
    key."""

    async def main() -> None:
        private = "5a" * 32
        candidacy = replace(CANDIDACY, id=node_id_of_key(public_key(private)), key=private)
        relay, member = Peer(1, members_on_free_ports(), tls=make_tls()), Peer(1, members_on_free_ports())
        relay.handler.answer = member.handler.answer = CANDIDACY_REPLY
        seen = []
        proven = connection_module.proven_key
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(connection_module, "proven_key", lambda proof, at: seen.append(proof) or proven(proof, at))
            async with running_peers(relay, member):
                await ask(relay.member.peer_address, candidacy, SECRET, "", TLS)
                raw = await connect_raw_candidate(member)
                raw.write(encode_messages([replace(candidacy, key=seen[0])]))
                await member.until(lambda: member.handler.candidacies != [])
                raw.writer.close()
        assert private not in seen[0]
        assert [node_id_of_key(found.key) for found in relay.handler.candidacies] == [candidacy.id]
        assert [found.key for found in member.handler.candidacies] == [""]

    run(main())


def test_a_joining_node_may_send_only_one_request_per_connection(run: Callable[[Any], None]) -> None:
    """Otherwise a few connections could keep a member so busy that its clients wait."""

    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        peer.handler.answer = CANDIDACY_REPLY
        async with running_peers(peer) as log:
            raw = await connect_raw_candidate(peer)
            raw.write(encode_messages([CANDIDACY] * 3))
            await raw.until_closed()
            assert "sent a second request" in await log.until("a node that has not joined")
            assert peer.handler.candidacies == [CANDIDACY]
            raw.writer.close()

    run(main())


def test_a_joining_node_that_sends_other_messages_is_disconnected(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        async with running_peers(peer) as log:
            raw = await connect_raw_candidate(peer)
            raw.write(encode_messages([WriteReply(1, 0)]))
            await raw.until_closed()
            assert "a node that has not joined sent WriteReply, which only members may" in await log.until(
                "a node that has not joined"
            )
            assert peer.handler.events == [] and peer.handler.candidacies == []
            raw.writer.close()

    run(main())


def test_a_joining_node_without_the_secret_or_from_another_cluster_is_refused(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        async with running_peers(peer):
            for secret, cluster_id, code in (
                (b"another secret", "", RefusalCode.WRONG_SECRET),
                (SECRET, "d2" * 16, RefusalCode.WRONG_CLUSTER),
            ):
                with pytest.raises(HandshakeRefused) as refused:
                    await ask(peer.member.peer_address, CANDIDACY, secret, cluster_id, TLS)
                assert refused.value.code == code
            assert peer.handler.candidacies == []

    run(main())


@pytest.mark.sources
def test_joining_nodes_are_limited_in_number_and_silent_ones_are_dropped(
    run: Callable[[Any], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        by_hand = ManualTime()
        peer = Peer(1, members_on_free_ports(), scheduler=by_hand)
        async with running_peers(peer):
            first = await connect_raw_candidate(peer)
            second = await connect_raw_candidate(peer)
            with suppress(ConnectionResetError):
                await first.until_closed()
            assert not second.reader.at_eof(), "the oldest makes room"
            for _ in range(PEER_SILENCE_TIMEOUT_MS // PEER_PING_INTERVAL_MS + 1):
                by_hand.advance(PEER_PING_INTERVAL_MS)
            with suppress(ConnectionResetError):
                await second.until_closed()
            third = await connect_raw_candidate(peer)
            third.write(encode_messages([CANDIDACY]))
            await peer.until(lambda: peer.handler.candidacies != [])
            for raw in (first, second, third):
                raw.writer.close()

    monkeypatch.setattr("quorate.adapters.transport.tcp.CANDIDATE_CONNECTIONS_MAX", 1)
    run(main())


# Members of newer rings.


def test_a_new_member_stays_connected_when_its_peer_learns_of_the_join(
    run: Callable[[Any], None],
) -> None:
    async def main() -> None:
        three = members_on_free_ports(3)
        low, new = Peer(1, three, knows=three[:2]), Peer(3, three)
        async with running_peers(low, new):
            await new.until_connected(1)
            await low.until_connected(3)
            assert 3 not in peer_states(low.transport)
            assert low.transport.send(3, WriteReply(1, 0)) and new.transport.send(1, WriteReply(2, 0))
            await new.until(lambda: new.handler.messages == [(1, WriteReply(1, 0))])
            await low.until(lambda: low.handler.messages == [(3, WriteReply(2, 0))])
            low.transport.set_members(three[:2])
            low.transport.set_members(three)
            assert peer_states(low.transport)[3]["connected"]
            assert low.handler.connections_of(3) == ["connected"]

    run(main())


def test_a_new_member_whose_number_is_not_in_the_ring_is_disconnected(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        three = members_on_free_ports(3)
        low, new = Peer(1, three, knows=three[:2]), Peer(3, three)
        async with running_peers(low, new) as log:
            await low.until_connected(3)
            low.transport.set_members([*three[:2], make_member(4)])
            assert low.handler.connections_of(3) == ["connected", "disconnected"]
            await log.until("unknown member")

    run(main())


# Members that were removed.


def test_a_member_that_has_left_stays_connected_until_it_has_handed_over_its_data(run: Callable[[Any], None]) -> None:
    """A member that has left may have hints to hand over."""

    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(low, high):
            await low.until_connected(2)
            await high.until_connected(1)
            for _ in range(2):
                low.transport.set_members([both[0]], DEPARTED_MEMBERS, [2])
            assert low.transport.connected(2) and peer_states(low.transport) == {}
            assert high.transport.send(1, WriteReply(1, 0)) and low.transport.send(2, WriteReply(2, 0))
            await low.until(lambda: low.handler.messages != [])
            await high.until(lambda: high.handler.messages != [])
            low.transport.set_members([both[0]], DEPARTED_MEMBERS, [])
            assert low.handler.connections_of(2) == ["connected", "disconnected"]
            await high.until(lambda: high.handler.removals != [])
            assert low.handler.connections_of(2) == ["connected", "disconnected"]

    run(main())


def test_a_removed_node_learns_of_its_removal_only_once_although_it_keeps_dialing(run: Callable[[Any], None]) -> None:
    """The node comes back with the ring of its former incarnation."""

    async def main() -> None:
        three = members_on_free_ports(3)
        others = [Peer(number, three, knows=[three[0], three[1]]) for number in (1, 2)]
        for peer in others:
            peer.transport.set_members([three[0], three[1]], [Departed(3, member_id(3))])
        back = Peer(3, three)
        async with running_peers(*others, back) as log:
            await back.until(lambda: back.handler.removals != [])
            for number in (1, 2):
                await log.until(f"refused by n{number}")
            assert len(back.handler.removals) == 1
            reason = back.handler.removals[0]
            assert member_id(3) in reason and "empty data directory" in reason
            assert all(peer.handler.connections_of(3) == [] for peer in others)

    run(main())


def test_a_removed_node_learns_of_its_removal_even_if_no_member_dials_it(run: Callable[[Any], None]) -> None:
    """The node has the lowest number, so all others should have dialled it. The test advances its clock manually."""

    async def main() -> None:
        both, by_hand = members_on_free_ports(), ManualTime()
        back, other = Peer(1, both, scheduler=by_hand), Peer(2, both, knows=[both[1]])
        other.transport.set_members([both[1]], [Departed(1, member_id(1))])
        async with running_peers(back, other):
            assert back.handler.removals == []
            by_hand.advance(PEER_DIAL_BACK_INTERVAL_MS)
            await back.until(lambda: back.handler.removals != [])

    run(main())


def test_a_removal_notice_on_an_incoming_connection_is_ignored(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        peer = Peer(1, both)
        stranger = Handshake(
            Role.DIALER, make_identity(2), credentials(), {1: both[0]}, os.urandom(32), 1, [Departed(1, member_id(1))]
        )
        async with running_peers(peer) as log:
            raw = await RawPeer.dial(peer.member.peer_address, 2)
            raw.write(stranger.start() or b"")
            with pytest.raises(HandshakeRefused) as refused:
                stranger.receive((await raw.bodies())[0])
            raw.write(refused.value.answer or b"")
            await raw.until_closed()
            assert "removed from the cluster" in await log.until("refused by")
            assert peer.handler.removals == []
            raw.writer.close()

    run(main())


def test_a_dialing_node_ignores_an_unproven_removal_notice(
    run: Callable[[Any], None],
) -> None:
    """A refusal without proof of the secret is only logged."""

    async def main() -> None:
        both = members_on_free_ports()

        async def refuse(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            body = msgspec.msgpack.encode(Refusal(RefusalCode.REMOVED, "go away", bytes(32)))
            writer.write(frame_header(len(body), 1.0) + body)
            await writer.drain()

        host, port = both[0].peer_address.split(":")
        server = await asyncio.start_server(refuse, host, int(port), ssl=TLS.server)
        peer = Peer(2, both)
        async with server, running_peers(peer) as log:
            assert "removed from the cluster: go away" in await log.until("refused by n1")
            assert peer.handler.removals == []

    run(main())


# Which side dials.


def with_address_of(member: Member, elsewhere: Member) -> Member:
    return msgspec.structs.replace(member, peer_address=elsewhere.peer_address)


def test_a_node_whose_address_differs_from_the_ring_dials_all_members(run: Callable[[Any], None]) -> None:
    """The test controls the node's clock, so the delayed dial of a higher-numbered member never happens."""

    async def main() -> None:
        both, elsewhere = members_on_free_ports(), members_on_free_ports(1)[0]
        here = with_address_of(both[0], elsewhere)
        high = Peer(2, both)
        low = Peer(1, [here, both[1]], knows=both, advertised=here.peer_address, scheduler=ManualTime())
        async with running_peers(high, low):
            await high.until_connected(1)
            await low.until_connected(2)

    run(main())


def test_one_known_address_lets_moved_nodes_reconnect(
    run: Callable[[Any], None],
) -> None:
    async def main() -> None:
        before, here = members_on_free_ports(3), members_on_free_ports(3)
        peers = [
            Peer(number, here, knows=before, advertised=here[number - 1].peer_address, meeting=[here[0].peer_address])
            for number in (1, 2, 3)
        ]
        async with running_peers(*peers):
            for peer in peers[1:]:
                await peer.until_connected(1)

    run(main())


def test_nodes_find_each_other_from_a_list_of_new_addresses_without_node_names(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        before, here = members_on_free_ports(6), members_on_free_ports(6)[::-1]
        here = [with_address_of(one, elsewhere) for one, elsewhere in zip(before, here, strict=True)]
        places = sorted(member.peer_address for member in here)
        peers = [Peer(one.number, here, knows=before, advertised=one.peer_address, meeting=places) for one in here]
        async with running_peers(*peers) as log:
            for peer in peers:
                for other in here:
                    if other.number != peer.member.number:
                        await peer.until_connected(other.number)
        assert not any("correct the address" in line.lower() for line in log.lines), "others are expected there"

    run(main())


def test_a_node_dials_all_members_only_while_its_ring_address_is_wrong(
    run: Callable[[Any], None],
) -> None:
    async def main() -> None:
        both, elsewhere, by_hand = members_on_free_ports(), members_on_free_ports(1)[0], ManualTime()
        peer = Peer(1, both, advertised=both[0].peer_address, scheduler=by_hand)
        dialled = asyncio.Event()

        async def accept(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            dialled.set()
            writer.close()

        host, port = both[1].peer_address.split(":")
        server = await asyncio.start_server(accept, host, int(port))
        async with server, running_peers(peer):
            peer.transport.set_members([with_address_of(both[0], elsewhere), both[1]])
            by_hand.advance(0)
            async with asyncio.timeout(WAIT_SECONDS):
                await dialled.wait()
            assert peer.transport.dialers[2].eager
            peer.transport.set_members(both)
            assert not peer.transport.dialers[2].eager

    run(main())


def test_the_accepting_node_dials_back_after_losing_a_connection(
    run: Callable[[Any], None],
) -> None:
    async def main() -> None:
        both, by_hand = members_on_free_ports(), ManualTime()
        low, high = Peer(1, both, scheduler=by_hand), Peer(2, both)
        async with running_peers(low, high):
            await low.until_connected(2)
            by_hand.advance(PEER_DIAL_BACK_INTERVAL_MS)  # The node finds the existing connection, and does not dial.
            await asyncio.sleep(0)
            await high.transport.stop()
            await low.until(lambda: not low.transport.connected(2))
            again = Peer(2, [with_address_of(both[0], both[1]), both[1]])
            async with running_peers(again):
                by_hand.advance(PEER_DIAL_BACK_INTERVAL_MS)
                await low.until_connected(2)
                assert low.handler.connections_of(2) == ["connected", "disconnected", "connected"]

    run(main())


@pytest.mark.parametrize(
    ("at", "given"), [("127.0.0.1:7602", True), ("localhost:7602", True), ("192.0.2.7:7602", False)]
)
def test_a_member_can_reclaim_its_identity_only_from_its_own_address(
    run: Callable[[Any], None], at: str, given: bool
) -> None:
    """Otherwise anyone with the cluster secret could take the place of a member that is down."""

    async def main() -> None:
        both = members_on_free_ports()
        ring = staged(create_ring(CLUSTER_ID, [both[0], msgspec.structs.replace(both[1], peer_address=at)], 8, 1))
        pair = ClusterSecret("a secret of the cluster", "5e" * 32)
        whole = encode_metadata(ClusterMetadata(ring, BucketTable(), secrets=[pair]).at_level(FEATURE_LEVEL_MAX), 0)
        peer = Peer(1, both)
        peer.handler.answer = CandidacyReply(whole, "", 60, returns_as=member_id(2))
        async with running_peers(peer):
            reply = (await ask(peer.member.peer_address, CANDIDACY, SECRET, "", TLS)).reply
            assert isinstance(reply, CandidacyReply)
            assert (reply.returns_as, decode_ring_value(reply.ring).secrets) == (
                (member_id(2), [pair]) if given else ("", [])
            )
            assert given or "connects from 127.0.0.1" in reply.waits_for

    run(main())


# After a key rotation.


def test_a_non_member_must_authenticate_with_the_new_key_after_a_secret_rotation(run: Callable[[Any], None]) -> None:
    """Otherwise the key on a removed node's disk would reveal the next key, because peers are sent the newest ring."""

    async def main() -> None:
        known = members_on_free_ports(3)
        host, member, newcomer = Peer(1, known, knows=known[:2]), Peer(2, known), Peer(3, known)
        async with running_peers(host, member, newcomer):
            await host.until_connected(2)
            await host.until_connected(3)
            halfway = await RawPeer.dial(known[0].peer_address, 3)
            halfway.write(halfway.handshake.start(channel_of(halfway.writer.transport)) or b"")
            answer = (await halfway.bodies())[0]
            host.transport.use_credentials(credentials(SECRET, b"new"))
            assert host.transport.connected(3), "both keys count"
            host.transport.use_credentials(credentials(b"new"))
            assert not host.transport.connected(3) and host.transport.connected(2)
            with suppress(ConnectionResetError):
                halfway.write(halfway.handshake.receive(answer) or b"")
                await halfway.until_closed()
            assert not host.transport.connected(3)

    run(main())
