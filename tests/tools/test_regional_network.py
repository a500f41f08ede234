"""The network between regions on one machine: parsing latencies, and delaying frames by source and target."""

import asyncio
import socket
from contextlib import closing

import pytest

from quorate_testing.trials.regional_network import parse_delays, region_names
from quorate_testing.trials.switch import Switch

DELAY_MS = 200
TIMEOUT_S = 60
PORTS = (0, 1, 2)
BROADCAST = b"\xff" * 6


def test_parsed_region_pairs_follow_the_order_of_first_mention() -> None:
    delays = parse_delays("eu-us=40, eu-ap=150,ap-us=149.5")
    assert delays == {("eu", "us"): 40, ("eu", "ap"): 150, ("us", "ap"): 149.5}
    assert region_names(delays) == ["eu", "us", "ap"]


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("", "not a latency between two regions"),
        ("eu-us", "not a latency between two regions"),
        ("eu-eu=40", "not a latency between two regions"),
        ("eu-us=10001", "not a latency between two regions"),
        ("eu-us=40,us-eu=50", "`us-eu` has two latencies"),
        ("eu-us=40,eu-ap=150", "the latency of us-ap is missing"),
    ],
)
def test_an_incomplete_or_wrong_list_of_latencies_is_refused(text: str, complaint: str) -> None:
    with pytest.raises(ValueError, match=complaint):
        parse_delays(text)


def test_the_virtual_switch_delays_only_frames_of_the_configured_source_and_target() -> None:
    async def check() -> None:
        loop = asyncio.get_running_loop()
        hosts = []
        with closing(Switch()) as switch:
            for port in PORTS:
                host, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
                for end in (host, theirs):
                    end.setblocking(False)
                hosts.append(host)
                switch.attach(port, theirs.detach())
            switch.delay(0, DELAY_MS, 1)

            async def took_ms(source: int, target: int, to: bytes) -> float:
                began = loop.time()
                hosts[source].send(to + address(source))
                async with asyncio.timeout(TIMEOUT_S):
                    assert await loop.sock_recv(hosts[target], 100) == to + address(source)
                return (loop.time() - began) * 1000

            async def is_prompt(source: int, target: int) -> bool:
                """True if any frame arrives promptly. A busy machine may delay one frame, but a configured delay
                affects all."""
                return min([await took_ms(source, target, address(target)) for _ in range(5)]) < DELAY_MS

            assert await took_ms(0, 1, BROADCAST) >= DELAY_MS, "a frame for all ports"
            assert hosts[2].recv(100), "it has reached the other port before"
            for source in (1, 2):
                assert await is_prompt(source, 0), "the way back"
            assert await took_ms(0, 1, address(1)) >= DELAY_MS, "a frame for a known address"
            assert await is_prompt(0, 2), "another target"
            switch.delay(0, 0)
            assert await is_prompt(0, 1), "the delay has ended"
        for host in hosts:
            host.close()

    asyncio.run(check())


def address(port: int) -> bytes:
    return bytes((2, 0, 0, 0, 0, port))
