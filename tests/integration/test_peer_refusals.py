"""When the peer port refuses a connection, both sides log the reason once, and strangers use bounded resources."""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from quorate.adapters.transport.tcp import TcpTransport
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.limits import HANDSHAKE_TIMEOUT_MS, PEER_CONNECTIONS_MAX, RECONNECT_DELAY_MAX_MS
from quorate.net.handshake import Identity
from tests.support.protocols.peer_cluster import ManualTime, credentials, make_identity
from tests.support.protocols.transport_peers import WAIT_SECONDS, Peer, RawPeer, members_on_free_ports, running_peers

pytestmark = pytest.mark.integration

NEXT_LEVEL = FEATURE_LEVEL_MAX + 1


def with_other_cluster_id(identity: Identity) -> Identity:
    return msgspec.structs.replace(identity, cluster_id="d2" * 16)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"identity": with_other_cluster_id(make_identity(2))}, "wrong cluster"),
        ({"identity": msgspec.structs.replace(make_identity(2), id="ab" * 16)}, "wrong identity"),
        ({"credentials": credentials(b"another secret")}, "wrong secret"),
        (
            {
                "identity": msgspec.structs.replace(
                    make_identity(2), wire_version=NEXT_LEVEL + 1, wire_version_min=NEXT_LEVEL
                )
            },
            "wire version",
        ),
    ],
)
def test_a_refused_peer_receives_the_reason_and_both_sides_log_it_once(
    run: Callable[[Any], None], changes: dict[str, Any], reason: str
) -> None:
    """The test advances the clock manually, so that many attempts pass quickly."""

    async def main() -> None:
        both, time_of_dialer = members_on_free_ports(), ManualTime()
        low, high = Peer(1, both), Peer(2, both, scheduler=time_of_dialer, **changes)
        async with running_peers(low, high) as log:
            refused_by = await log.until("refused by n1")
            refused = await log.until("no handshake with")
            assert reason in refused and reason in refused_by
            is_the_member = reason in ("wrong secret", "wire version")
            assert high.transport.dialers[1].was_rejected_lately() == is_the_member
            attempts = 4
            for _ in range(attempts):
                before = len(released)
                time_of_dialer.advance(RECONNECT_DELAY_MAX_MS)
                async with asyncio.timeout(WAIT_SECONDS):
                    while len(released) < before + 2:
                        changed.clear()
                        await changed.wait()
            assert low.handler.events == high.handler.events == []
            assert sum(reason in line for line in log.lines) == 2, log.lines

    released: list[Any] = []
    changed = asyncio.Event()
    original = TcpTransport.connection_released

    def keep(self: TcpTransport, connection: Any) -> None:
        released.append(connection)
        changed.set()
        original(self, connection)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TcpTransport, "connection_released", keep)
        run(main())


def test_a_peer_address_that_leads_to_the_node_itself_is_refused(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        misled = [msgspec.structs.replace(both[0], peer_address=both[1].peer_address), both[1]]
        async with running_peers(Peer(2, misled)) as log:
            assert "connected to itself" in await log.until("refused by n1")

    run(main())


def test_a_redis_client_on_the_peer_port_is_cut_off(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        async with running_peers(peer) as log:
            reader, writer = await asyncio.open_connection(*peer.member.peer_address.split(":"))
            writer.write(b"*1\r\n$4\r\nPING\r\n")
            async with asyncio.timeout(WAIT_SECONDS):
                assert await reader.read(100) == b""
            writer.close()
            assert "not a Quorate node" in await log.until("no TLS handshake with")

    run(main())


def test_a_silent_unauthenticated_connection_is_closed_in_time(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        by_hand = ManualTime()
        peer = Peer(1, members_on_free_ports(), scheduler=by_hand)
        async with running_peers(peer):
            raw = await RawPeer.dial(peer.member.peer_address, 2)
            raw.write(raw.handshake.start() or b"")
            assert len(await raw.bodies()) == 1, "the hello is answered"
            by_hand.advance(HANDSHAKE_TIMEOUT_MS)
            await raw.until_closed()
            raw.writer.close()

    run(main())


@pytest.mark.sources
def test_the_peer_port_limits_the_number_of_unauthenticated_connections(
    run: Callable[[Any], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The number of silent connections is bounded. The oldest are closed to admit newer ones."""

    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        async with running_peers(peer) as log:
            raws = [await RawPeer.dial(peer.member.peer_address, 2) for _ in range(5)]
            await log.until("waiting for their handshake")
            for raw in raws[:2]:
                await raw.until_closed()
            await raws[-1].shake_hands()
            assert raws[-1].handshake.done, "strangers keep no member out"
            for raw in raws:
                raw.writer.close()

    assert PEER_CONNECTIONS_MAX > 3
    monkeypatch.setattr("quorate.adapters.transport.tcp.PEER_CONNECTIONS_MAX", 3)
    run(main())
