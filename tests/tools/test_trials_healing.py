"""The repair at the end of a trial waits for a peer that has yet to reconnect, and for nothing else."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from quorate_testing.trials import healing
from quorate_testing.trials.cluster import TrialError


class Node:
    name = "n1"


def repair(monkeypatch: pytest.MonkeyPatch, *peers: dict[str, str]) -> int:
    """Each pass moves one record, and ends with the next of these states of its peer."""
    left = list(peers)

    async def one_pass(*_: object) -> dict[str, Any]:
        peer = left.pop(0)
        return {"damaged": 0, "received": 1, "sent": 0, "complete": peer["state"] == "done", "peers": {"n2": peer}}

    monkeypatch.setattr(healing, "_repair_pass", one_pass)
    monkeypatch.setattr(healing, "STATUS_INTERVAL_S", 0)
    return asyncio.run(healing.repair(Node(), ""))


def test_the_healing_step_compares_a_peer_that_reconnects(monkeypatch: pytest.MonkeyPatch) -> None:
    lost = {"state": "given up", "reason": "the connection was lost"}
    assert repair(monkeypatch, lost, {"state": "unreachable"}, {"state": "done"}) == 3


def test_a_peer_that_stays_away_or_another_failure_ends_the_trial(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(TrialError, match="not complete"):
        repair(monkeypatch, {"state": "given up", "reason": "this node is fenced"})
    monkeypatch.setattr(healing, "RECONNECT_LIMIT_S", -1)
    with pytest.raises(TrialError, match="not complete"):
        repair(monkeypatch, {"state": "unreachable"})
