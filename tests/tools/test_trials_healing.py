"""The repair at the end of a trial waits for a peer that has yet to reconnect, and for nothing else."""

import asyncio
from typing import Any

import pytest

from quorate_testing.trials import healing
from quorate_testing.trials.cluster import TrialError


class Node:
    name = "n1"


def repair(monkeypatch: pytest.MonkeyPatch, *peers: dict[str, str]) -> int:
    """Run a repair against a fake node. Each pass moves one record, and reports the next state from `peers`."""
    left = list(peers)

    async def one_pass(*_: object) -> dict[str, Any]:
        peer = left.pop(0)
        return {"damaged": 0, "received": 1, "sent": 0, "complete": peer["state"] == "done", "peers": {"n2": peer}}

    monkeypatch.setattr(healing, "_repair_pass", one_pass)
    monkeypatch.setattr(healing, "STATUS_INTERVAL_S", 0)
    return asyncio.run(healing.repair(Node(), ""))


def test_the_final_repair_is_retried_until_a_disconnected_peer_is_back(monkeypatch: pytest.MonkeyPatch) -> None:
    lost = {"state": "given up", "reason": "the connection was lost"}
    assert repair(monkeypatch, lost, {"state": "unreachable"}, {"state": "done"}) == 3


def test_the_final_repair_fails_if_a_peer_stays_unreachable_or_the_node_is_fenced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with pytest.raises(TrialError, match="not complete"):
        repair(monkeypatch, {"state": "given up", "reason": "this node is fenced"})
    monkeypatch.setattr(healing, "RECONNECT_LIMIT_S", -1)
    with pytest.raises(TrialError, match="not complete"):
        repair(monkeypatch, {"state": "unreachable"})
