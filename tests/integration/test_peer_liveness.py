"""Peers that stop reading, pause or leave: buffers stay bounded, the failure is noticed, and queued messages are
sent."""

import asyncio
import math
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from quorate.adapters.runtime.system import SystemClock
from quorate.base.limits import MIB, PEER_OUTPUT_BYTES_MAX, PEER_SILENCE_TIMEOUT_MS
from quorate.dynamo.quorum.messages import Write, WriteReply
from quorate.net.codec import PING
from tests.support.protocols.transport_peers import (
    WAIT_SECONDS,
    Peer,
    RawPeer,
    members_on_free_ports,
    peer_states,
    running_peers,
)

pytestmark = pytest.mark.integration


def test_a_node_buffers_a_bounded_number_of_bytes_for_a_peer_that_does_not_read(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        peer = Peer(1, members_on_free_ports())
        async with running_peers(peer):
            raw = await RawPeer.dial(peer.member.peer_address, 2)
            await raw.shake_hands()
            await peer.until_connected(2)
            raw.writer.transport.pause_reading()
            message, accepted = Write(1, 1000, 1, b"key", bytes(8 * MIB), 0), 0
            for turn in range(40):
                accepted += peer.transport.send(2, message)
                if turn % 3 == 0:
                    raw.write(PING)  # Encrypting all this may take longer than a peer may be silent.
                    await asyncio.sleep(0)
            state = peer_states(peer.transport)[2]
            assert 0 < state["output_bytes"] <= PEER_OUTPUT_BYTES_MAX
            assert accepted < 40
            assert not peer.transport.send(2, message)
            assert peer.transport.connected(2)
            raw.writer.transport.resume_reading()
            read = 0
            while read < accepted * 8 * MIB:
                async with asyncio.timeout(WAIT_SECONDS):
                    piece = await raw.reader.read(4 * MIB)
                assert piece, "the connection was closed"
                read += len(piece)
                raw.write(PING)  # A peer that sends nothing for a while counts as dead.
            assert peer.transport.send(2, message), "there is room again"
            raw.writer.close()

    run(main())


def test_a_paused_peer_is_detected_and_reconnects_when_it_resumes(run: Callable[[Any], None]) -> None:
    """The peer's kernel keeps accepting and acknowledging data, which does not show that the process runs."""

    async def main() -> None:
        both = members_on_free_ports()
        low = Peer(1, both)
        async with running_peers(low) as log:
            child = await asyncio.create_subprocess_exec(
                *(sys.executable, "-c", _CHILD_SCRIPT, both[0].peer_address, both[1].peer_address),
                cwd=Path(__file__).parents[2],
            )
            try:
                await low.until_connected(2)
                child.send_signal(signal.SIGSTOP)
                await low.until(lambda: not low.transport.connected(2))
                assert "not even a ping" in await log.until("lost the connection with n2")
                child.send_signal(signal.SIGCONT)
                await low.until_connected(2)
            finally:
                child.kill()
                await child.wait()

    run(main())


_CHILD_SCRIPT = """
import asyncio, sys
from quorate.adapters.runtime.system import LoopScheduler, SystemClock
from quorate.adapters.transport.tcp import TcpTransport
from quorate.node.messages import CODEC
from tests.support.protocols.peer_cluster import RecordingHandler, SeededRng, credentials, make_identity, make_member
from tests.support.protocols.transport_peers import TLS
async def main():
    transport = TcpTransport(
        identity=make_identity(2), credentials=credentials(), tls=TLS, handler=RecordingHandler(), clock=SystemClock(),
        rng=SeededRng(2), is_stopping=lambda: False,
        codec=CODEC,
        members=[make_member(1, sys.argv[1]), make_member(2, sys.argv[2])],
        scheduler=LoopScheduler(asyncio.get_running_loop()), bind_address=sys.argv[2])
    await transport.start()
    await asyncio.Event().wait()
asyncio.run(main())
"""


def test_a_node_does_not_mistake_its_own_stall_for_a_silent_peer(run: Callable[[Any], None]) -> None:
    """The loop of both sides stalls beyond the time limit. Data that arrived meanwhile is read before the timeout
    check."""

    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(low, high):
            await low.until_connected(2)
            await high.until_connected(1)
            time.sleep(PEER_SILENCE_TIMEOUT_MS / 1000 + 0.3)  # noqa: ASYNC251 - the stall itself
            for number in range(3):
                high.transport.send(1, WriteReply(number, 0))
                await low.until(lambda expected=number + 1: len(low.handler.messages) == expected)  # type: ignore[misc]
            assert low.handler.connections_of(2) == high.handler.connections_of(1) == ["connected"]
            assert low.handler.ages_ms[-1] < PEER_SILENCE_TIMEOUT_MS

    run(main())


def test_the_messages_of_a_machine_that_was_suspended_do_not_stay_old(run: Callable[[Any], None]) -> None:
    real = SystemClock()
    clock = SimpleNamespace(missed_ms=0, wall_ms=real.wall_ms)
    clock.monotonic_ms = lambda: real.monotonic_ms() - clock.missed_ms

    async def main() -> None:
        both = members_on_free_ports()
        suspended, other = Peer(1, both, clock=clock), Peer(2, both)
        async with running_peers(suspended, other):
            await suspended.until_connected(2)
            await other.until_connected(1)
            age = suspended.transport.connections[2]._frame_age
            async with asyncio.timeout(WAIT_SECONDS):
                while math.isinf(age._confirmed_offset_ms):  # noqa: ASYNC110 - pings raise no event
                    await asyncio.sleep(0.05)
            clock.missed_ms = 60_000
            await other.until(lambda: other.handler.connections_of(1).count("connected") == 2)
            await suspended.until_connected(2)
            suspended.transport.send(2, WriteReply(1, 0))
            await other.until(lambda: bool(other.handler.messages))
            assert other.handler.ages_ms[-1] < PEER_SILENCE_TIMEOUT_MS

    run(main())


def test_queued_messages_are_sent_before_a_peer_connection_closes(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        async with running_peers(low, high):
            await high.until_connected(1)
            for number in range(10):
                high.transport.send(1, WriteReply(number, 0))
            await high.transport.stop()
            await low.until(lambda: low.handler.events[-1] == ("disconnected", 2))
            assert len(low.handler.messages) == 10

    run(main())
