"""A node keeps one connection to each peer, also when both dial, or a member reconnects, leaves or moves."""

import asyncio
import os
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from quorate.adapters.transport import tcp
from quorate.adapters.transport.tls import channel_of, connect
from quorate.base.members import Departed, Member
from quorate.dynamo.quorum.messages import WriteReply
from quorate.net.handshake import Handshake, Role
from tests.support.protocols.peer_cluster import ManualTime, credentials, make_identity, make_member, member_id
from tests.support.protocols.transport_peers import (
    WAIT_SECONDS,
    Peer,
    RawPeer,
    members_on_free_ports,
    peer_states,
    running_peers,
)

pytestmark = pytest.mark.integration


def test_a_newer_connection_from_a_peer_replaces_the_older_one(run: Callable[[Any], None]) -> None:
    """A peer whose machine lost power dials again before its old connection has timed out."""

    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        async with running_peers(peer):
            old = await RawPeer.dial(peer.member.peer_address, 2)
            await old.shake_hands()
            await peer.until_connected(2)
            new = await RawPeer.dial(peer.member.peer_address, 2)
            await new.shake_hands()
            await old.until_closed()
            assert peer.handler.connections_of(2) == ["connected", "disconnected", "connected"]
            assert peer.transport.send(2, WriteReply(1, 0))
            assert len(await new.bodies()) == 1
            for raw in (old, new):
                raw.writer.close()

    run(main())


def test_a_member_is_refused_if_it_is_removed_while_reconnecting(run: Callable[[Any], None]) -> None:
    """When the handler learns that the older connection is lost, it removes the member whose newer one is being
    admitted."""

    async def main() -> None:
        both = members_on_free_ports()
        peer = Peer(1, both)
        peer.handler.on_disconnect = lambda member: peer.transport.set_members([both[0]], [Departed(2, member_id(2))])
        async with running_peers(peer):
            old, new = [await RawPeer.dial(peer.member.peer_address, 2) for _ in range(2)]
            await old.shake_hands()
            await peer.until_connected(2)
            await new.shake_hands()
            await new.until_closed()
            assert peer.handler.connections_of(2) == ["connected", "disconnected"]
            assert not peer.transport.connected(2) and peer_states(peer.transport) == {}
            for raw in (old, new):
                raw.writer.close()

    run(main())


def test_an_unauthenticated_connection_does_not_replace_an_existing_one(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        async with running_peers(peer) as log:
            real = await RawPeer.dial(peer.member.peer_address, 2)
            await real.shake_hands()
            await peer.until_connected(2)
            fake = await RawPeer.dial(peer.member.peer_address, 2)
            fake.handshake = Handshake(
                Role.DIALER, make_identity(2), credentials(b"a guess"), {1: make_member(1)}, os.urandom(32), expected=1
            )
            fake.write(fake.handshake.start() or b"")
            fake.write(fake.handshake.receive((await fake.bodies())[0]) or b"")
            await log.until("wrong secret")
            assert peer.transport.connected(2) and peer.handler.connections_of(2) == ["connected"]
            for raw in (real, fake):
                raw.writer.close()

    run(main())


def test_a_member_removed_during_its_handshake_is_refused(run: Callable[[Any], None]) -> None:
    """The member is in the ring when its hello is checked, and removed before its proof arrives."""

    async def main() -> None:
        both = members_on_free_ports()
        peer = Peer(1, both)
        async with running_peers(peer) as log:
            raw = await RawPeer.dial(peer.member.peer_address, 2)
            raw.write(raw.handshake.start(channel_of(raw.writer.transport)) or b"")
            proof = raw.handshake.receive((await raw.bodies())[0])
            peer.transport.set_members([both[0]], [Departed(2, member_id(2))])
            raw.write(proof or b"")
            await raw.until_closed()
            assert "no longer a member" in await log.until("no handshake with")
            assert peer.handler.events == [] and peer_states(peer.transport) == {}
            raw.writer.close()

    run(main())


def test_a_late_connection_attempt_does_not_replace_a_working_connection(run: Callable[[Any], None]) -> None:
    """Otherwise each replacement would look like a loss to the dialer, which would keep dialling forever."""

    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(low, high):
            await high.until_connected(1)
            await low.until_connected(2)
            await high.transport._connect(both[0], *_host_and_port(both[0]))
            high.transport.send(1, WriteReply(1, 0))
            await low.until(lambda: low.handler.messages != [])
            assert low.handler.connections_of(2) == high.handler.connections_of(1) == ["connected"]
            assert len(high.transport._open) == 1

    run(main())


@pytest.mark.sources
def test_two_nodes_that_dial_each_other_agree_on_which_connection_to_keep(
    run: Callable[[Any], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """If each side kept the connection that it saw last, they could each close a different one, and lose both."""

    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(low, high):
            await high.until_connected(1)
            await low.until_connected(2)
            dial = partial(low.transport._connection, Role.DIALER, both[1])
            over = asyncio.Event()
            monkeypatch.setattr(low.transport, "connection_released", lambda connection: over.set())
            await asyncio.get_running_loop().create_connection(dial, *_host_and_port(both[1]))
            async with asyncio.timeout(WAIT_SECONDS):
                await over.wait()
            monkeypatch.undo()
            low.transport._open.popitem()
            assert low.handler.connections_of(2) == high.handler.connections_of(1) == ["connected"]

    run(main())


@pytest.mark.sources
@pytest.mark.parametrize("lead_iterations", [0, 2, 5, 10, 1_000])
def test_a_delayed_connection_attempt_closes_no_connection_that_is_in_use(
    run: Callable[[Any], None], monkeypatch: pytest.MonkeyPatch, lead_iterations: int
) -> None:
    """While a link is cut, both sides dial. When it heals, their attempts succeed one after the other."""

    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        healed, genuine = asyncio.Event(), tcp.connect

        async def connect(tls: Any, make: Any, host: str, port: int) -> None:
            if (host, port) == _host_and_port(both[0]):
                await healed.wait()
            await genuine(tls, make, host, port)

        monkeypatch.setattr(tcp, "connect", connect)
        async with running_peers(low, high):
            attempt = high.transport.dialers[1]._task
            low.transport.dialers[2].set_eager(True)
            for _ in range(lead_iterations):
                await asyncio.sleep(0)
            healed.set()
            await asyncio.wait([attempt])
            await high.until_connected(1)
            await low.until_connected(2)
            async with asyncio.timeout(WAIT_SECONDS):
                while low.transport._unauthenticated or high.transport._unauthenticated:  # noqa: ASYNC110 - no event reports this
                    await asyncio.sleep(0)
            high.transport.send(1, WriteReply(1, 0))
            await low.until(lambda: low.handler.messages != [])
            assert low.handler.connections_of(2) == high.handler.connections_of(1) == ["connected"]

    run(main())


def _host_and_port(member: Member) -> tuple[str, int]:
    host, _, port = member.peer_address.rpartition(":")
    return host, int(port)


def test_a_member_can_reconnect_from_another_address(run: Callable[[Any], None]) -> None:
    """Identity is not tied to an address."""

    async def main() -> None:
        both, elsewhere = members_on_free_ports(), members_on_free_ports(1)[0]
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(high):
            await low.transport.start()
            await high.until_connected(1)
            await low.transport.stop()
            await high.until(lambda: not high.transport.connected(1))
            moved = [elsewhere, both[1]]
            low = Peer(1, moved)
            async with running_peers(low):
                high.transport.set_members(moved)
                await high.until_connected(1)
                assert peer_states(high.transport)[1]["address"] == elsewhere.peer_address

    run(main())


@pytest.mark.sources
def test_a_dial_that_is_cancelled_just_after_its_tls_handshake_does_not_block_the_stop(
    run: Callable[[Any], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    opened = asyncio.Event()

    async def connect_and_close_silently(*arguments: Any) -> None:
        transport = await connect(*arguments)
        transport.set_protocol(asyncio.Protocol())
        transport.abort()
        opened.set()
        await asyncio.Event().wait()

    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both, scheduler=ManualTime()), Peer(2, both)
        async with running_peers(low, high), asyncio.timeout(WAIT_SECONDS):
            await opened.wait()
            await high.transport.stop()

    monkeypatch.setattr(tcp, "connect", connect_and_close_silently)
    run(main())
