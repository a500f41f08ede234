"""TLS's closing alert dates a client's close, whichever packets follow it."""

import asyncio
from types import SimpleNamespace

import pytest

from quorate._platform import TrafficAges
from quorate.api.client_presence import ClientPresence, LoopLag


class Transport(asyncio.Transport):
    def get_write_buffer_size(self):
        return 0


def gave_up(idle_ms, ages):
    """The verdict on a client whose closing alert the node reads `idle_ms` after its last reply."""
    clock = SimpleNamespace(monotonic_ms=lambda: 1_000 + idle_ms)
    presence = ClientPresence(LoopLag(clock, None, lambda: False))
    presence.on_connected(Transport({"sslcontext": object(), "has_closing_alert": True, "traffic_ages": ages}))
    presence.on_reply(1_000, is_last=True)
    presence.on_end_of_input(is_unanswered=True)
    return presence.has_given_up


@pytest.mark.parametrize("packet_ms", [0, 48])
def test_a_client_that_acknowledges_replies_after_its_alert_has_not_waited(packet_ms):
    assert not gave_up(7, TrafficAges(sent_ms=28, data_ms=168, packet_ms=packet_ms, round_trip_ms=5))


@pytest.mark.parametrize("alert_ms", [0, 500])
def test_a_client_that_has_waited_before_its_alert_has_given_up(alert_ms):
    idle_ms = alert_ms + 100
    assert gave_up(idle_ms, TrafficAges(sent_ms=idle_ms, data_ms=alert_ms, packet_ms=alert_ms, round_trip_ms=5))
