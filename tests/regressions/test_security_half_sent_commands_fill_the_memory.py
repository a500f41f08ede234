"""Half-sent commands filled the memory.

Each client could send 64 MiB of a command that had no end, and 4,096 clients may be connected. Values above the limit
were refused only when all of them had arrived.
"""

from __future__ import annotations

import tracemalloc

import pytest

from quorate.core import limits
from quorate.core.admission.client_memory import ClientMemory
from quorate.core.limits import KIB, MIB
from tests.unit.fake_store import FakeClock
from tests.unit.resp_session import Session, command

LIMIT = 100 * KIB


@pytest.mark.parametrize("piece", [64 * KIB, 10 * KIB + 1])
def test_a_value_above_the_limit_is_dropped_as_it_arrives(piece: int) -> None:
    session = Session(value_bytes_max=LIMIT)
    refused = command("SET", "k", b"x" * (4 * MIB))
    data = refused + command("MSET", "a", 1, "b", b"x" * (LIMIT + 1), "c", 3) + command("SET", "k", b"x" * LIMIT)
    tracemalloc.start()
    try:
        for at in range(0, len(data), piece):
            session.receive(data[at : at + piece])
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    first, second, third = session.replies()
    assert str(first) == f"ERR a value has at most {LIMIT} bytes; this one has {4 * MIB}"
    assert str(second) == f"ERR a value has at most {LIMIT} bytes; this one has {LIMIT + 1}"
    assert third == b"OK"
    assert peak_bytes < 1 * MIB
    assert session.call("GET", "a") is None, "nothing of a refused command is done"


def test_a_changed_limit_holds_for_clients_that_are_connected() -> None:
    session = Session(value_bytes_max=LIMIT)
    session.server.set_value_bytes_max(2 * LIMIT)
    assert session.call("SET", "k", b"x" * 2 * LIMIT) == b"OK"
    session.server.set_value_bytes_max(LIMIT)
    assert session.error("SET", "k", b"x" * (LIMIT + 1)).startswith(f"ERR a value has at most {LIMIT}")


def test_half_sent_commands_of_all_clients_are_bounded_together() -> None:
    clock = FakeClock()
    memory = ClientMemory(clock, 10 * LIMIT, 5 * LIMIT)
    first = Session(memory=memory)
    clients = [first, *(Session(server=first.server) for _ in range(30))]
    whole = command("SET", "k", b"x" * LIMIT)
    half, rest = whole[: -LIMIT // 10], whole[-LIMIT // 10 :]
    for client in clients:
        client.receive(half)
    assert 8 * LIMIT < memory.held_bytes <= 10 * LIMIT
    for client in clients[-20:]:
        client.receive(rest + command("PING"))
        refused, pong = client.replies()
        assert str(refused).startswith("OVERLOADED") and pong == b"PONG"
    honest = Session(server=first.server)
    assert honest.call("SET", "small", b"x" * (limits.CLIENT_UNCOUNTED_BYTES // 2)) == b"OK", "small requests go on"
    clock.monotonic += limits.CLIENT_STALLED_MS
    honest.transport.written.clear()
    honest.receive(half)
    honest.receive(rest)
    assert honest.replies() == [b"OK"], "the oldest half-sent command makes room"
    for client, reply in (clients[0], "OVERLOADED"), (clients[5], "OK"):
        client.receive(rest)
        assert reply in str(client.replies()[0])


def test_many_small_arguments_count_as_well() -> None:
    memory = ClientMemory(FakeClock())
    session = Session(memory=memory)
    session.receive(b"*60000\r\n" + b"$1\r\nx\r\n" * 50_000)
    assert memory.held_bytes > 50_000 * 40
    session.connection.connection_lost(None)
    assert memory.held_bytes == 0
