"""Two processes with one identity at the peer port: the one that is connected stays, and the newcomer is told why."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from quorate.base.members import Member
from tests.support.processes.free_ports import free_ports
from tests.support.protocols.transport_peers import Peer, members_on_free_ports, running_peers

pytestmark = pytest.mark.integration


def duplicate_of_n2(known: list[Member], incarnation: int) -> Peer:
    """A process that runs as n2, at an address of its own."""
    (port,) = free_ports(1)
    elsewhere = msgspec.structs.replace(known[1], peer_address=f"127.0.0.1:{port}")
    peer = Peer(2, [known[0], elsewhere, *known[2:]])
    peer.handler.incarnation = incarnation
    return peer


def test_a_clone_of_a_running_node_is_refused_with_advice(run: Callable[[Any], None]) -> None:

    async def main() -> None:
        known = members_on_free_ports()
        host, original, copy = (
            Peer(1, known),
            duplicate_of_n2(known, incarnation=5),
            duplicate_of_n2(known, incarnation=9),
        )
        async with running_peers(host, original):
            await host.until_connected(2)
            async with running_peers(copy):
                await copy.until(lambda: bool(copy.handler.displaced))
            (reason,) = copy.handler.displaced
            assert "n2 is already running" in reason and "copy of its data directory" in reason
            assert "--join HOST:PORT" in reason and "quorate detach" in reason
            assert host.handler.connections_of(2) == ["connected"], "the original goes on undisturbed"
            assert original.handler.connections_of(1) == ["connected"] and original.handler.displaced == []

    run(main())


def test_a_restarted_node_replaces_its_stale_connection(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        known = members_on_free_ports()
        host, before, after = (
            Peer(1, known),
            duplicate_of_n2(known, incarnation=5),
            duplicate_of_n2(known, incarnation=9),
        )
        host.handler.answers = False
        async with running_peers(host, before):
            await host.until_connected(2)
            async with running_peers(after):
                await after.until_connected(1)
                await host.until(
                    lambda: host.handler.connections_of(2)[:3] == ["connected", "disconnected", "connected"]
                )
                assert after.handler.displaced == []

    run(main())


def test_an_older_process_of_a_node_is_notified_that_a_newer_one_exists(run: Callable[[Any], None]) -> None:
    """The earlier process's machine was cut off, and the node was started elsewhere in the meantime."""

    async def main() -> None:
        known = members_on_free_ports()
        host, earlier, later = (
            Peer(1, known),
            duplicate_of_n2(known, incarnation=5),
            duplicate_of_n2(known, incarnation=9),
        )
        async with running_peers(host, later):
            await host.until_connected(2)
            async with running_peers(earlier):
                await earlier.until(lambda: bool(earlier.handler.displaced))
            assert "it was started later" in earlier.handler.displaced[0]

    run(main())


def test_a_node_keeps_running_if_only_one_peer_accepts_its_clone(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        known = members_on_free_ports(3)
        host, original, other, copy = (
            Peer(1, known),
            Peer(2, known),
            Peer(3, known),
            duplicate_of_n2(known, incarnation=9),
        )
        original.handler.incarnation = 5
        async with running_peers(host, copy):
            await host.until_connected(2)
            async with running_peers(other, original) as log:
                await other.until_connected(2)
                await log.until("displaced by a later start")
                assert original.handler.displaced == []

    run(main())


def test_a_peer_whose_store_does_not_match_is_refused_with_the_reason(run: Callable[[Any], None]) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        low, high = Peer(1, both), Peer(2, both)
        low.handler.refuse = "it belongs to a copy"
        async with running_peers(low, high) as log:
            assert "it belongs to a copy" in await log.until("refused by n1")
            assert low.handler.greetings[0] == (2, 1, b"to 1")
            assert low.handler.events == high.handler.events == []
            low.handler.refuse = ""
            await high.until_connected(1)
            assert (1, 1, b"to 2") in high.handler.greetings

    run(main())
