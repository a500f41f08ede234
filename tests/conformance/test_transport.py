"""Every adapter of the `Transport` port keeps its contract. Each adapter has a factory for this suite.

A `Network` gives each member a transport and a handler that records, and can run the event loops until a condition
holds. The suite assumes a network without faults: each transport's own tests cover faults.
"""

import asyncio
from collections.abc import Callable, Iterator
from math import inf
from typing import Protocol

import pytest
import uvloop

from quorate.adapters.runtime.system import LoopScheduler, SystemClock
from quorate.adapters.transport.tcp import TcpTransport
from quorate.base.limits import FRAME_BYTES_MAX, MIB
from quorate.base.members import Member
from quorate.base.ports import Transport
from quorate.dynamo.quorum.messages import Read, ReadReply, Write, WriteReply
from quorate.net.messages import PeerMessage
from quorate.node.messages import CODEC
from tests.support.processes.faulty_transport import FaultyTransport
from tests.support.processes.free_ports import free_ports
from tests.support.protocols.peer_cluster import RecordingHandler, SeededRng, credentials, make_identity, make_member
from tests.support.protocols.transport_peers import TLS

WAIT_SECONDS = 60.0


class Network(Protocol):
    """Three members, 1 to 3, none of them running at first."""

    members: dict[int, Member]
    handlers: dict[int, RecordingHandler]

    def start(self, number: int, knows: list[int] | None = None) -> Transport:
        """Start or restart a member that knows the given members, by default all."""
        ...

    def stop(self, number: int) -> None: ...

    def run_until(self, condition: Callable[[], bool]) -> None:
        """Run the event loops until `condition` holds. Fails if it never does."""
        ...

    def run_turns(self, turns: int) -> None:
        """Run a few iterations of the event loops."""
        ...

    def close(self) -> None: ...


class TcpNetwork:
    """Real sockets on loopback, all on one loop."""

    def __init__(self, new_loop: Callable[[], asyncio.AbstractEventLoop]) -> None:
        self._loop = new_loop()
        self._running_transports: dict[int, TcpTransport] = {}
        self._handler_event = asyncio.Event()
        self.handlers = {number: RecordingHandler() for number in (1, 2, 3)}
        for handler in self.handlers.values():
            handler.wake = self._handler_event.set
        self.members = {
            number: make_member(number, f"127.0.0.1:{port}") for number, port in enumerate(free_ports(3), 1)
        }

    def start(self, number: int, knows: list[int] | None = None) -> Transport:
        scheduler = LoopScheduler(self._loop)
        transport = TcpTransport(
            identity=make_identity(number),
            credentials=credentials(),
            tls=TLS,
            codec=CODEC,
            is_stopping=lambda: False,
            members=[self.members[known] for known in knows or self.members],
            handler=self.handlers[number],
            clock=SystemClock(),
            rng=SeededRng(number),
            scheduler=scheduler,
            bind_address=self.members[number].peer_address,
        )
        self._loop.run_until_complete(transport.start())
        self._running_transports[number] = transport
        return self.wrap(transport, scheduler)

    def wrap(self, transport: TcpTransport, scheduler: LoopScheduler) -> Transport:
        return transport

    def stop(self, number: int) -> None:
        self._loop.run_until_complete(self._running_transports.pop(number).stop())

    def run_until(self, condition: Callable[[], bool]) -> None:
        async def wait() -> None:
            async with asyncio.timeout(WAIT_SECONDS):
                while not condition():
                    self._handler_event.clear()
                    await self._handler_event.wait()

        self._loop.run_until_complete(wait())

    def run_turns(self, turns: int) -> None:
        async def pass_by() -> None:
            for _ in range(turns):
                await asyncio.sleep(0)

        self._loop.run_until_complete(pass_by())

    def close(self) -> None:
        for number in list(self._running_transports):
            self.stop(number)
        self._loop.close()


class _NoFaults:
    def delay_ms(self, member: int, message: PeerMessage) -> float:
        return 0.0


class FaultyTcpNetwork(TcpNetwork):
    """The fault-injecting wrapper, with no fault configured."""

    def wrap(self, transport: TcpTransport, scheduler: LoopScheduler) -> Transport:
        return FaultyTransport(transport, scheduler, _NoFaults())


NETWORK_FACTORIES: dict[str, Callable[[], Network]] = {
    "tcp on asyncio": lambda: TcpNetwork(asyncio.new_event_loop),
    "tcp on uvloop": lambda: TcpNetwork(uvloop.new_event_loop),
    "tcp with faults": lambda: FaultyTcpNetwork(uvloop.new_event_loop),
}


@pytest.fixture(params=NETWORK_FACTORIES)
def network(request: pytest.FixtureRequest) -> Iterator[Network]:
    made = NETWORK_FACTORIES[request.param]()
    yield made
    made.close()


def start_and_connect(network: Network, *numbers: int) -> dict[int, Transport]:
    """Start these members, and wait until every pair of them is connected."""
    transports = {number: network.start(number) for number in numbers}
    network.run_until(
        lambda: all(transports[a].connected(b) for a in numbers for b in numbers if a != b),
    )
    return transports


def make_write_reply(number: int) -> WriteReply:
    return WriteReply(number, 0)


def messages_received_by(network: Network, number: int) -> list[tuple[int, PeerMessage]]:
    return network.handlers[number].messages


def test_members_connect_with_each_other_and_not_with_themselves(network: Network) -> None:
    transports = start_and_connect(network, 1, 2, 3)
    for number in (1, 2, 3):
        others = [other for other in (1, 2, 3) if other != number]
        assert sorted(network.handlers[number].events) == [("connected", other) for other in others]
        assert not transports[number].connected(number)
        assert not transports[number].connected(99)


def test_nothing_is_sent_without_a_connection(network: Network) -> None:
    alone = network.start(1)
    assert not alone.connected(2)
    for number in (1, 2, 99):
        assert alone.send(number, make_write_reply(7)) is False
    other = network.start(2)
    network.run_until(lambda: alone.connected(2) and other.connected(1))
    assert other.send(1, make_write_reply(8))
    network.run_until(lambda: messages_received_by(network, 1) != [])
    assert messages_received_by(network, 1) == [(2, make_write_reply(8))] and messages_received_by(network, 2) == []


def test_messages_arrive_complete_in_order_and_with_their_sender(network: Network) -> None:
    transports = start_and_connect(network, 1, 2, 3)
    sent: list[PeerMessage] = [
        Write(1, 900, 3, b"bucket:key", bytes(range(256)) * 40, 1),
        Read(2, 900, 3, b"key", False),
        ReadReply(3, 0, 2**64 - 1, b"x" * 100_000),
        *(make_write_reply(number) for number in range(500)),
    ]
    for message in sent:
        assert transports[2].send(1, message)
    assert transports[3].send(1, make_write_reply(-1 & 0xFFFF))
    network.run_until(lambda: len(messages_received_by(network, 1)) == len(sent) + 1)
    assert [message for number, message in messages_received_by(network, 1) if number == 2] == sent
    assert [message for number, message in messages_received_by(network, 1) if number == 3] == [
        make_write_reply(0xFFFF)
    ]


def test_messages_flow_in_both_directions_and_a_handler_may_reply_immediately(network: Network) -> None:
    transports = start_and_connect(network, 1, 2)
    rounds = 50

    def answer(own: int, other: int) -> Callable[[int, PeerMessage], None]:
        def react(member: int, message: PeerMessage) -> None:
            assert member == other and isinstance(message, WriteReply)
            if message.id < rounds:
                transports[own].send(other, make_write_reply(message.id + 1))

        return react

    for own, other in ((1, 2), (2, 1)):
        network.handlers[own].react = answer(own, other)
    transports[1].send(2, make_write_reply(0))
    network.run_until(
        lambda: len(messages_received_by(network, 1)) + len(messages_received_by(network, 2)) == rounds + 1
    )


def test_the_latest_preface_precedes_the_next_messages_once_on_each_connection(network: Network) -> None:
    sender = start_and_connect(network, 1, 2)[1]
    for number in (1, 2):
        sender.set_preface(make_write_reply(number))
    network.start(3)
    network.run_until(lambda: sender.connected(3))
    assert messages_received_by(network, 2) == []
    for member in (2, 3):
        for count in (2, 3):
            assert sender.send(member, make_write_reply(9))
            network.run_until(lambda: len(messages_received_by(network, member)) == count)  # noqa: B023
        assert [message.id for _, message in messages_received_by(network, member)] == [2, 9, 9]


def test_a_handler_may_send_from_its_connection_callback(network: Network) -> None:
    first = network.start(1)
    network.handlers[1].on_connect = lambda member: first.send(member, make_write_reply(5)) and None
    network.start(2)
    network.run_until(lambda: messages_received_by(network, 2) != [])
    assert messages_received_by(network, 2) == [(1, make_write_reply(5))]


def test_a_received_message_reports_how_long_it_was_in_transit(network: Network) -> None:
    transports = start_and_connect(network, 1, 2)
    for number in range(10):
        transports[2].send(1, make_write_reply(number))
        network.run_until(lambda expected=number + 1: len(messages_received_by(network, 1)) == expected)  # type: ignore[misc]
    assert all(0.0 <= age_ms < WAIT_SECONDS * 1000 for age_ms in network.handlers[1].ages_ms)


def test_a_value_of_several_megabytes_is_delivered(network: Network) -> None:
    transports = start_and_connect(network, 1, 2)
    large = Write(1, 1000, 1, b"key", b"v" * 9 * MIB, 0)
    assert transports[1].send(2, large) and transports[1].send(2, make_write_reply(1))
    network.run_until(lambda: len(messages_received_by(network, 2)) == 2)
    assert [message for _, message in messages_received_by(network, 2)] == [large, make_write_reply(1)]


def test_an_oversized_message_is_refused_and_the_connection_survives(network: Network) -> None:
    transports = start_and_connect(network, 1, 2)
    assert transports[1].send(2, Write(1, 1000, 1, b"key", bytes(FRAME_BYTES_MAX), 0)) is False
    assert transports[1].send(2, make_write_reply(1))
    network.run_until(lambda: messages_received_by(network, 2) != [])
    assert messages_received_by(network, 2) == [(1, make_write_reply(1))]


def test_a_failing_handler_does_not_lose_other_messages(network: Network) -> None:
    transports = start_and_connect(network, 1, 2)

    def fail(member: int, message: PeerMessage) -> None:
        raise RuntimeError("a bug of the handler")

    network.handlers[2].react = fail
    for number in range(3):
        transports[1].send(2, make_write_reply(number))
    network.run_until(lambda: len(messages_received_by(network, 2)) == 3)
    assert transports[1].connected(2) and transports[2].connected(1)


def test_the_time_of_a_peers_last_message_is_recorded(network: Network) -> None:
    transports = {number: network.start(number) for number in (1, 2)}
    assert transports[1].heard_ms(3) == -inf
    network.run_until(lambda: transports[1].connected(2) and transports[2].connected(1))
    before_ms = SystemClock().monotonic_ms()
    assert transports[2].heard_ms(1) <= before_ms
    assert transports[1].send(2, make_write_reply(1))
    network.run_until(lambda: messages_received_by(network, 2) != [])
    assert before_ms <= transports[2].heard_ms(1) <= SystemClock().monotonic_ms()
    assert transports[2].heard_ms(3) == -inf
    network.stop(1)
    network.run_until(lambda: not transports[2].connected(1))
    assert transports[2].heard_ms(1) == -inf


def test_a_stopped_peer_is_disconnected_and_reconnects_when_it_restarts(network: Network) -> None:
    transports = start_and_connect(network, 1, 2, 3)
    for stopped in (1, 2, 3):
        others = [number for number in (1, 2, 3) if number != stopped]
        network.stop(stopped)
        network.run_until(lambda: not any(transports[other].connected(stopped) for other in others))  # noqa: B023
        for other in others:
            assert network.handlers[other].connections_of(stopped)[-1] == "disconnected"
            assert transports[other].send(stopped, make_write_reply(1)) is False
        transports[stopped] = network.start(stopped)
        network.run_until(
            lambda: all(transports[o].connected(stopped) and transports[stopped].connected(o) for o in others)  # noqa: B023
        )
    for number in (1, 2, 3):
        for other in (1, 2, 3):
            told = network.handlers[number].connections_of(other)
            assert told == ["connected", "disconnected"] * (len(told) // 2) + ["connected"] * (len(told) % 2)


def test_a_removed_member_is_disconnected_at_once_and_may_be_added_again(network: Network) -> None:
    transports = start_and_connect(network, 1, 2)
    everybody = list(network.members.values())
    transports[1].set_members([network.members[1], network.members[3]])
    assert not transports[1].connected(2)
    assert network.handlers[1].connections_of(2) == ["connected", "disconnected"]
    assert transports[1].send(2, make_write_reply(1)) is False
    network.run_until(lambda: not transports[2].connected(1))
    transports[1].set_members(everybody)
    network.run_until(lambda: transports[1].connected(2) and transports[2].connected(1))
    assert transports[2].send(1, make_write_reply(2))
    network.run_until(lambda: messages_received_by(network, 1) != [])


def test_setting_an_unchanged_member_list_leaves_connections_unchanged(network: Network) -> None:
    transports = start_and_connect(network, 1, 2)
    for transport in transports.values():
        transport.set_members(list(network.members.values()))
    network.run_turns(50)
    for number, other in ((1, 2), (2, 1)):
        assert network.handlers[number].connections_of(other) == ["connected"]
        assert transports[number].connected(other)


def test_nothing_is_delivered_after_the_sender_was_removed(network: Network) -> None:
    """A handler removes the sender while a frame of many messages is being delivered."""
    transports = start_and_connect(network, 1, 2)

    def remove(member: int, message: PeerMessage) -> None:
        transports[1].set_members([network.members[1]])

    network.handlers[1].react = remove
    for number in range(20):
        transports[2].send(1, make_write_reply(number))
    network.run_until(lambda: not transports[2].connected(1))
    assert network.handlers[1].events == [("connected", 2), ("message", 2), ("disconnected", 2)]


def test_a_member_that_the_other_side_does_not_know_cannot_connect(network: Network) -> None:
    """Membership is decided by the ring of each side, not by who dials."""
    first, third = network.start(1, knows=[1, 3]), network.start(3)
    second = network.start(2)
    network.run_until(lambda: first.connected(3) and second.connected(3) and third.connected(2))
    assert not first.connected(2) and not second.connected(1)
    assert network.handlers[1].connections_of(2) == []
