"""A command that states its send time is not started if it has waited longer than its TIMEOUT."""

from typing import Any

import pytest

from quorate.values.requests import WriteEnvelope
from tests.support.protocols.resp_session import Session, command

LIMIT_MS = 100
LATE_ERROR_PREFIX = "LATE not done"


class Client(Session):
    """A client whose clock has a different origin from the node's."""

    def __init__(self) -> None:
        super().__init__()
        self.behind_ms = 700
        self.call("KV.CLUSTER", "UNORDERED", "TIMEOUT", self.limit())

    def limit(self, sent_ms_ago: int = 0) -> str:
        return f"{LIMIT_MS}@{int(self.clock.monotonic) - self.behind_ms - sent_ms_ago:012}"

    def outcomes(self, data: bytes) -> list[str]:
        self.transport.written.clear()
        self.receive(data)
        return [
            str(reply)[: len(LATE_ERROR_PREFIX)] if isinstance(reply, Exception) else "done" for reply in self.replies()
        ]


def test_each_write_is_checked_against_its_own_send_time_when_many_arrive_together() -> None:
    client = Client()
    ages = [300, 101, 100, 99, 0]
    puts = [command("KV.PUT", f"k{age}", "v", "TIMEOUT", client.limit(age)) for age in ages]
    deletes = [command("KV.DEL", f"k{age}", "TIMEOUT", client.limit(age)) for age in ages]
    for commands in (puts, deletes):
        client.store.requests.clear()
        assert client.outcomes(b"".join(commands)) == [
            LATE_ERROR_PREFIX,
            LATE_ERROR_PREFIX,
            LATE_ERROR_PREFIX,
            "done",
            "done",
        ]
        assert [request.key for request in client.store.requests] == [b"k99", b"k0"]
        assert [request.timeout_ms for request in client.store.requests] == [1, LIMIT_MS], "others get what is left"


def test_time_spent_queued_counts_towards_a_writes_age() -> None:
    client = Client()
    client.connection.pipeline.unordered = False
    client.store.mode = "held"
    client.receive(command("KV.DEL", "k") + command("KV.PUT", "k", "v", "TIMEOUT", client.limit()))
    client.clock.monotonic += 2 * LIMIT_MS
    client.transport.written.clear()
    client.store.release()
    client.scheduler.run()
    assert str(client.replies()[1]).startswith(LATE_ERROR_PREFIX)
    assert len(client.store.requests) == 1


@pytest.mark.parametrize("drift", [-0.000_5, 0.000_5])
def test_clock_drift_does_not_cause_writes_to_be_refused_as_late(drift: float) -> None:
    client = Client()
    for _ in range(24):  # Each iteration is an hour.
        client.clock.monotonic += 3_600_000
        client.behind_ms += int(3_600_000 * drift)
        assert client.outcomes(command("KV.PUT", "k", "v", "TIMEOUT", client.limit())) == ["done"]
        assert client.outcomes(command("KV.PUT", "k", "v", "TIMEOUT", client.limit(2 * LIMIT_MS))) == [
            LATE_ERROR_PREFIX
        ]


@pytest.mark.parametrize("timeout", [(), ("TIMEOUT", LIMIT_MS)])
def test_a_write_without_a_send_time_is_never_refused_as_late(timeout: tuple[Any, ...]) -> None:
    client = Client()
    client.clock.monotonic += 3_600_000
    assert client.call("KV.PUT", "k", "v", *timeout)
    request = client.store.requests[-1]
    assert isinstance(request, WriteEnvelope) and request.timeout_ms == (LIMIT_MS if timeout else 0)


@pytest.mark.parametrize("limit", ["100@", "100@-1", "100@x", "@5", "100@5@5", "100@" + "9" * 19])
def test_a_malformed_send_time_is_refused(limit: str) -> None:
    assert Session().error("KV.PUT", "k", "v", "TIMEOUT", limit).startswith("ERR ")
