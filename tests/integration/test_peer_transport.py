"""The TCP transport: starting, splitting messages into frames, injected faults and helper classes."""

import asyncio
import socket
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
import uvloop

from quorate.adapters.transport.dialer import reconnect_delay_ms
from quorate.adapters.transport.listener import OnceLog
from quorate.adapters.transport.tcp import TcpTransport
from quorate.base.errors import StartupError
from quorate.base.limits import FRAME_BYTES_MAX, MIB, RECONNECT_DELAY_MAX_MS, RECONNECT_DELAY_MIN_MS
from quorate.dynamo.quorum.messages import Write, WriteReply
from quorate.net.messages import PeerMessage
from tests.support.processes.faulty_transport import FaultyTransport
from tests.support.protocols.peer_cluster import ManualTime, make_member
from tests.support.protocols.transport_peers import Peer, members_on_free_ports, peer_states, running_peers

pytestmark = pytest.mark.integration


def test_the_transport_refuses_to_start_on_a_port_in_use(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        both = members_on_free_ports(1) * 2
        first, second = Peer(1, both), Peer(1, both)
        async with running_peers(first):
            with pytest.raises(StartupError, match=f"peer port {both[0].peer_address} is in use.*another port"):
                await second.transport.start()

    run(main())


@pytest.mark.parametrize(
    ("address", "words"), [("203.0.113.7:7601", "address of this machine"), ("nonsense", "not an address")]
)
def test_the_transport_refuses_to_start_on_an_address_that_cannot_be_bound(
    run: Callable[[Any], None], address: str, words: str
) -> None:
    async def main() -> None:
        with pytest.raises(StartupError, match=words):
            await Peer(1, [make_member(1, address)]).transport.start()

    run(main())


def test_a_failure_at_a_former_members_address_is_not_blamed_on_a_member(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        *members, former = members_on_free_ports(3)
        async with running_peers(Peer(2, members, meeting=[former.peer_address])) as log:
            await log.until(former.peer_address)
            assert not [line for line in log.lines if former.peer_address in line and "n1" in line]

    run(main())


@pytest.mark.sources
def test_an_absent_peer_causes_a_warning_once_it_has_had_time_to_start(
    run: Callable[[Any], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with running_peers(Peer(2, members_on_free_ports())) as log:
            await log.until("waiting for n1")
            assert not [line for line in log.lines if "unreachable" in line]
            monkeypatch.setattr("quorate.adapters.transport.tcp.PEERS_START_WITHIN_MS", 0)
            await log.until("is unreachable")

    run(main())


def test_a_stopping_node_does_not_warn_of_peers_that_stop_first(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(high) as log:
            async with running_peers(low):
                await high.until_connected(1)
                high.is_stopping = True
                log.lines.clear()
            await log.until("waiting for n1")
            assert not [line for line in log.lines if "lost the connection" in line]

    run(main())


# Frames.


def test_the_handshake_reply_to_another_region_is_not_compressed(run: Callable[[Any], None]) -> None:
    """The dialer decompresses only frames of peers that it has admitted."""

    async def main() -> None:
        both = [msgspec.structs.replace(member, region=f"r{member.number}") for member in members_on_free_ports()]
        low, high = Peer(1, both), Peer(2, both)
        long = bytes(2_000)
        low.handler.greet = high.handler.greet = lambda _: long  # type: ignore[method-assign]
        async with running_peers(low, high) as log:
            await low.until_connected(2)
            await high.until_connected(1)
            assert {greeting for *_, greeting in low.handler.greetings + high.handler.greetings} == {long}
            assert not [line for line in log.lines if "no handshake" in line]

    run(main())


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_messages_sent_in_one_event_loop_iteration_share_one_frame(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(low, high):
            await high.until_connected(1)
            before = peer_states(high.transport)[1]
            for number in range(100):
                assert high.transport.send(1, WriteReply(number, 0))
            assert peer_states(high.transport)[1]["frames_out"] == before["frames_out"]
            await asyncio.sleep(0)
            after = peer_states(high.transport)[1]
            assert after["frames_out"] == before["frames_out"] + 1
            await low.until(lambda: len(low.handler.messages) == 100)
            state = peer_states(low.transport)[2]
            assert state["connected"] and low.handler.connections_of(2) == ["connected"]
            assert set(low.handler.ages_ms) == {low.handler.ages_ms[0]}, "one frame has one age"

    run(main())


def test_the_transport_spreads_queued_messages_over_several_frames_if_they_do_not_fit_in_one(
    run: Callable[[Any], None],
) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(low, high):
            await high.until_connected(1)
            body = bytes(9 * MIB)
            sent = [Write(number, 1000, 1, b"key", body, 0) for number in range(FRAME_BYTES_MAX // len(body) + 2)]
            assert len(sent) * len(body) > FRAME_BYTES_MAX
            before = peer_states(high.transport)[1]["frames_out"]
            assert all(high.transport.send(1, message) for message in sent)
            await low.until(lambda: len(low.handler.messages) == len(sent))
            assert [message.id for _, message in low.handler.messages] == [message.id for message in sent]  # type: ignore[union-attr]
            assert peer_states(high.transport)[1]["frames_out"] > before + 1
            assert high.transport.connected(1)

    run(main())


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_nagles_algorithm_is_off_at_both_ends(run: Callable[[Any], None], monkeypatch: pytest.MonkeyPatch) -> None:
    handles: list[Any] = []
    original = TcpTransport.connection_opened

    def keep(self: TcpTransport, connection: Any) -> bool:
        handles.append(connection._transport.get_extra_info("socket"))
        return original(self, connection)

    async def main() -> None:
        monkeypatch.setattr(TcpTransport, "connection_opened", keep)
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(low, high):
            await high.until_connected(1)
            assert len(handles) == 2
            assert all(handle.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY) for handle in handles)

    run(main())


# Faults.


class ScriptedFaults:
    """Faults that drop the messages with odd ids, and delay the message with id 100."""

    def delay_ms(self, member: int, message: PeerMessage) -> float | None:
        assert isinstance(message, WriteReply)
        if message.id == 100:
            return 40.0
        return None if message.id % 2 else 0.0


def test_injected_faults_drop_and_delay_messages(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        both, by_hand = members_on_free_ports(), ManualTime()
        low, high = Peer(1, both), Peer(2, both)
        faulty = FaultyTransport(high.transport, by_hand, ScriptedFaults())
        async with running_peers(low, high):
            assert not faulty.send(1, WriteReply(0, 0)), "no connection yet"
            await high.until_connected(1)
            for number in (100, 1, 2, 3, 4):
                assert faulty.send(1, WriteReply(number, 0))
            await low.until(lambda: len(low.handler.messages) == 2)
            by_hand.advance(40.0)
            await low.until(lambda: len(low.handler.messages) == 3)
            assert [message.id for _, message in low.handler.messages] == [2, 4, 100]  # type: ignore[union-attr]

    run(main())


# Helper classes.


def test_the_reconnect_delay_grows_within_its_bounds() -> None:
    for failures in range(200):
        delays = [reconnect_delay_ms(failures, random) for random in (0.0, 0.5, 0.999)]
        assert RECONNECT_DELAY_MIN_MS <= delays[0] <= delays[1] <= delays[2] <= RECONNECT_DELAY_MAX_MS
    assert reconnect_delay_ms(0, 0.999) <= RECONNECT_DELAY_MIN_MS
    assert reconnect_delay_ms(100, 0.0) == RECONNECT_DELAY_MAX_MS / 2
    assert reconnect_delay_ms(3, 0.9) > reconnect_delay_ms(3, 0.1), "jitter"


def test_the_filter_for_repeated_log_messages_is_bounded_and_can_be_reset() -> None:
    once = OnceLog(capacity=2)
    assert once.is_first("a", "x") and once.is_first("a", "y")
    assert not once.is_first("a", "x")
    assert once.is_first("b", "x"), "this pushes out the oldest, (a, y)"
    assert not once.is_first("a", "x") and once.is_first("a", "y")
    once.forget("a")
    assert once.is_first("a", "x")
