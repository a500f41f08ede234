"""A connection tried 20,000 passwords a second, and neither the log nor the metrics showed it.

Now a connection may fail a few times, and then its passwords are not even checked. New connections from the same
address wait for their turn. Each refusal is counted, and the audit log has the address.
"""

from __future__ import annotations

import pytest

from quorate.api.logins import FAILURE_MS, FREE_FAILURES
from quorate.api.resp.server import RespServer
from tests.unit.fake_store import FakeStore
from tests.unit.resp_session import Session, command
from tests.unit.small_machine import Ports, World

GUESSES = 500
SECONDS = 9
"""Whoever has not logged in after ten is cut off."""


def test_guesses_are_slow_counted_and_logged(caplog: pytest.LogCaptureFixture) -> None:
    world = World()
    ports = Ports(world)
    store = FakeStore(ports)
    attacker = Session(server=RespServer(store, ports, ports, "clients-password"))
    attacker.connection.data_received(b"".join(command("AUTH", f"guess{number}") for number in range(GUESSES)))
    world.run(SECONDS * 1_000)
    replies = b"".join(attacker.transport.written)
    assert replies.count(b"WRONGPASS") == GUESSES == store.counted.count("logins_refused")
    assert replies.count(b"WRONGPASS invalid") == FREE_FAILURES, "the others were not checked"
    assert [record.getMessage() for record in caplog.records if record.name == "quorate.audit"] == [
        'login user=default address=127.0.0.1 result="wrong password"',
        'login user=default address=127.0.0.1 result="too many wrong passwords on this connection"',
    ]


def test_a_new_connection_for_each_guess_is_not_faster() -> None:
    world = World()
    ports = Ports(world)
    store = FakeStore(ports)
    server = RespServer(store, ports, ports, "clients-password")
    attackers = [Session(server=server) for _ in range(GUESSES)]
    for number, attacker in enumerate(attackers):
        attacker.connection.data_received(command("AUTH", f"guess{number}"))
    world.run(SECONDS * 1_000)
    judged = b"".join(b"".join(attacker.transport.written) for attacker in attackers).count(b"WRONGPASS")
    assert FREE_FAILURES < judged <= FREE_FAILURES + SECONDS * 1_000 / FAILURE_MS + 1
