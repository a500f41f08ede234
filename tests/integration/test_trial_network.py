"""The network of a trial injects the requested faults in the requested direction, and removes them again."""

import asyncio
import json
import os
import re
import sys
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest

from quorate_testing.trials.ground import Skipped, command
from quorate_testing.trials.namespaces import Namespaces, namespaces
from quorate_testing.trials.regional_network import RegionalNetwork, parse_delays

pytestmark = [pytest.mark.integration, pytest.mark.needs("ip", "nft", "tc"), pytest.mark.slow]

PORT = 7000
DATAGRAM_COUNT = 20
DELAY_MS = 80
MIN_FRAME_BYTES = 42

ECHO_SERVER_SCRIPT = f"""
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", {PORT}))
print("ready", flush=True)
while True:
    server.sendto(*server.recvfrom(100))
"""
ECHO_CLIENT_SCRIPT = f"""
import json, socket, sys, time
asker = socket.socket(type=socket.SOCK_DGRAM)
asker.settimeout(float(sys.argv[2]))
answered, fastest_ms = 0, float("inf")
for _ in range({DATAGRAM_COUNT}):
    began = time.monotonic()
    asker.sendto(b"x", (sys.argv[1], {PORT}))
    try:
        asker.recvfrom(100)
    except TimeoutError:
        continue
    answered, fastest_ms = answered + 1, min(fastest_ms, (time.monotonic() - began) * 1000)
print(json.dumps([answered, fastest_ms]))
"""
Answered = tuple[int, float]
"""The number of datagrams that were answered, and the fastest round trip in milliseconds."""


@asynccontextmanager
async def running_echo_servers(net: Namespaces, *numbers: int) -> AsyncIterator[None]:
    """Nodes that echo each datagram."""
    servers = []
    try:
        for number in numbers:
            program = [*net.launcher(number), sys.executable, "-c", ECHO_SERVER_SCRIPT]
            server = await asyncio.create_subprocess_exec(*program, stdout=asyncio.subprocess.PIPE)
            servers.append(server)
            assert server.stdout is not None
            assert await server.stdout.readline() == b"ready\n"
        yield
    finally:
        for server in servers:
            server.kill()
            await server.wait()


async def measure_echoes(net: Namespaces, source: int, target: int, patience_s: float = 5.0) -> Answered:
    program = [*net.launcher(source), sys.executable, "-c", ECHO_CLIENT_SCRIPT, net.address(target)[0], str(patience_s)]
    asker = await asyncio.create_subprocess_exec(*program, stdout=asyncio.subprocess.PIPE)
    out, _ = await asker.communicate()
    answered, fastest_ms = json.loads(out)
    return answered, fastest_ms


def with_network(check: Callable[[Namespaces], Coroutine[Any, Any, None]]) -> None:
    """Run `check` on a network of three nodes."""

    async def run() -> None:
        with namespaces(3) as net:
            async with running_echo_servers(net, 1, 2, 3):
                await check(net)

    try:
        asyncio.run(run())
    except Skipped as reason:
        pytest.skip(str(reason))


def test_a_network_cut_blocks_one_direction_and_can_be_healed() -> None:
    async def check(net: Namespaces) -> None:
        assert (await measure_echoes(net, 1, 2))[0] == DATAGRAM_COUNT
        await net.cut(1, 2)
        assert (await measure_echoes(net, 1, 2, 0.05))[0] == 0, "requests are cut off"
        assert await net.heal() >= DATAGRAM_COUNT
        await net.cut(2, 1)
        assert (await measure_echoes(net, 1, 2, 0.05))[0] == 0, "answers are cut off"
        assert (await measure_echoes(net, 1, 3))[0] == DATAGRAM_COUNT, "others are not"
        await net.heal()
        assert (await measure_echoes(net, 1, 2))[0] == DATAGRAM_COUNT
        assert await net.heal() == 0

    with_network(check)


def test_packet_loss_drops_some_packets_but_not_all() -> None:
    async def check(net: Namespaces) -> None:
        await net.lose(2, 50)
        answered, _ = await measure_echoes(net, 1, 2, 0.3)
        assert 0 < answered < DATAGRAM_COUNT, "a fair coin fails this once in half a million times"
        assert await net.heal() >= DATAGRAM_COUNT - answered

    with_network(check)


def test_the_test_network_delays_the_packets_that_a_node_sends() -> None:
    async def check(net: Namespaces) -> None:
        if not net.delays:
            pytest.skip(net.no_delay_reason)
        await net.delay(1, DELAY_MS)
        for source, target in ((1, 2), (2, 1)):
            answered, fastest_ms = await measure_echoes(net, source, target)
            assert answered == DATAGRAM_COUNT
            assert fastest_ms >= DELAY_MS, "a frame never comes early"
        await net.heal()
        assert (await measure_echoes(net, 1, 2))[0] == DATAGRAM_COUNT

    with_network(check)


def test_regions_have_latency_between_them_and_one_can_be_cut_off() -> None:
    async def check(net: RegionalNetwork) -> None:
        one, other = net.hosts("eu")
        far = net.clients("us")
        async with running_echo_servers(net, other, far):
            answered, fastest_ms = await measure_echoes(net, one, far)
            assert (answered, fastest_ms >= 2 * DELAY_MS) == (DATAGRAM_COUNT, True)
            before = net.traffic("us")
            assert (await measure_echoes(net, one, other))[1] < 2 * DELAY_MS, "within a region there is no delay"
            net.cut_off("us")
            assert (await measure_echoes(net, one, far, 0.05))[0] == 0
            assert (await measure_echoes(net, one, other))[0] == DATAGRAM_COUNT
            assert net.traffic("us").since(before).received < DATAGRAM_COUNT * MIN_FRAME_BYTES
            net.reconnect("us")
            assert (await measure_echoes(net, one, far))[0] == DATAGRAM_COUNT
            assert net.traffic("us").since(before).received >= DATAGRAM_COUNT * MIN_FRAME_BYTES

    net = RegionalNetwork(parse_delays(f"eu-us={DELAY_MS}"), 2)
    try:
        net.open()
    except Skipped as reason:
        pytest.skip(str(reason))
    with closing(net):
        asyncio.run(check(net))


def test_the_test_network_is_removed_after_a_fault_trial() -> None:
    def ours() -> set[str]:
        """List this process's namespaces and links. Match whole names, because its id may occur inside other
        numbers."""
        listed = command("ip", "netns", "list") + command("ip", "link", "show")
        return set(re.findall(rf"\b(?:quorate-|q[a-z]){os.getpid()}\b[-\w]*", listed))

    async def check(net: Namespaces) -> None:
        assert {net.namespace(number) for number in (1, 2, 3)} < ours()

    with_network(check)
    assert ours() == set()


def test_missing_machine_features_are_reported_as_a_reason_to_skip(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("os.geteuid", lambda: 0)
    with pytest.raises(Skipped, match="`ip` is not installed"), namespaces(2):
        pass
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    with pytest.raises(Skipped, match="needs root"), namespaces(2):
        pass
