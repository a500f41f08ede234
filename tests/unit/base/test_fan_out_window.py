"""The window of a command on many keys widens only if its requests mostly wait."""

import pytest

from quorate.base.admission.fan_out_window import next_size
from quorate.base.limits import FAN_OUT_BYTES_MAX, FAN_OUT_REQUESTS_MAX, FAN_OUT_WIDE_REQUESTS_MAX

NARROW, WIDE = FAN_OUT_REQUESTS_MAX, FAN_OUT_WIDE_REQUESTS_MAX
FAR_AND_IDLE = {"count": NARROW, "size_bytes": 1_000, "elapsed_ms": 105.0, "waiting_ms": 250.0, "room": 2_000}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, WIDE),
        ({"size_bytes": FAN_OUT_BYTES_MAX // 2}, 2 * NARROW),
        ({"size_bytes": 2 * FAN_OUT_BYTES_MAX}, NARROW),
        ({"room": 100}, 100),
        ({"room": -1}, NARROW),
        ({"elapsed_ms": 375.0}, 2 * NARROW),
        ({"count": WIDE, "elapsed_ms": 750.0}, WIDE // 2),
        ({"waiting_ms": 0.0}, NARROW),
        ({"waiting_ms": 5_000.0, "elapsed_ms": 900.0}, NARROW),
    ],
)
def test_the_window_is_bounded_by_bytes_by_the_nodes_room_and_by_work(changes: dict[str, float], expected: int) -> None:
    assert next_size(**FAR_AND_IDLE | changes) == expected
