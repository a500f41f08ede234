"""The window follows a link's rate, and does not mistake a busy peer or a longer route for a full link."""

from collections.abc import Callable
from random import Random

import pytest

from quorate.base.limits import MIB
from quorate.node.common.links.window import QUEUE_TARGET_MS, Window


def final_bytes(round_trip_ms: Callable[[int, float], float], seconds: int) -> int:
    """Keep a window full. `round_trip_ms` takes the bytes in flight and the time."""
    window = Window(0.0, 3)
    now_ms = 0.0
    while now_ms < seconds * 1000:
        size_bytes = window.limit_bytes(now_ms, int(now_ms))
        took_ms = round_trip_ms(size_bytes, now_ms)
        now_ms += took_ms
        window.on_filled(now_ms)
        window.on_acknowledged(size_bytes, took_ms, 0.0, now_ms)
    return window.limit_bytes(now_ms, int(now_ms))


@pytest.mark.parametrize("bytes_per_ms", [500, 5_000, 100_000])
def test_the_queue_stays_short_however_long_a_link_is_full(bytes_per_ms: int) -> None:
    size_bytes = final_bytes(lambda size, _: max(80, size / bytes_per_ms), 610)
    assert 80 < size_bytes / bytes_per_ms < 80 + 2 * QUEUE_TARGET_MS


def test_a_busy_peer_does_not_throttle_a_wide_link() -> None:
    random = Random(1)
    assert final_bytes(lambda size, _: 80 + random.expovariate(1 / 40), 15) > 8 * MIB


def test_the_window_recovers_after_the_route_gets_longer() -> None:
    assert final_bytes(lambda size, now_ms: 80 if now_ms < 5_000 else 200, 55) > 8 * MIB


def test_a_window_shrinks_to_its_first_size_while_nothing_is_acknowledged() -> None:
    window = Window(0.0, 3)
    first_bytes = window.limit_bytes(0, 0)
    for now_ms in range(80, 801, 80):
        window.on_filled(now_ms)
        window.on_acknowledged(window.limit_bytes(now_ms, now_ms), 80, 0.0, now_ms)
    assert window.limit_bytes(800, 800) > 2 * first_bytes
    for _ in range(20):
        window.on_unacknowledged()
    assert window.limit_bytes(800, 800) == first_bytes
