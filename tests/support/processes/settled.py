"""Waits for a cluster to settle: nodes are connected, hints are delivered, and all replicas are equal.

Settling has no event that a client could wait for, so these functions poll. The time limit matters only if a test
fails.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from quorate.cli.connections.link import Link
from quorate.interface.reports.documents import ClusterDocument, hints_document
from tests.support.protocols.partial_replies import typed

SETTLE_TIMEOUT_S = 60.0
_POLL_INTERVAL_S = 0.1


def eventually(what: str, holds: Callable[[], bool]) -> None:
    """Wait until `holds()` is true, and fail after a time limit."""
    until = time.monotonic() + SETTLE_TIMEOUT_S
    while not holds():
        assert time.monotonic() < until, f"it did not come about that {what}"
        time.sleep(_POLL_INTERVAL_S)


def wait_until_all_connected(link: Link, *, names: Iterable[str]) -> None:
    """Wait until every node is connected with every other one."""
    everyone = set(names)

    def together() -> bool:
        members = link.document("KV.STATUS")["members"]
        return all({member["name"], *member["report"].get("connected_to", [])} == everyone for member in members)

    eventually("all nodes are connected with each other", together)


def wait_until_hints_are_delivered(link: Link) -> None:
    """Wait until all hints are delivered, and no replica still reports that it is waiting for hints."""

    def home() -> bool:
        status = link.document("KV.STATUS")
        hints = hints_document(typed(ClusterDocument, status)).document
        if hints["hints"] or None in hints["nodes"].values():  # A node that did not answer may hold hints.
            return False
        return not any(member["report"].get("awaits_hints_from") for member in status["members"])

    eventually("all nodes answer, and all hints are home", home)


def replicas_of(link: Link, key: str) -> list[dict[str, Any]]:
    """Return each replica's state of `key`. KV.WHERE waits only half a second for a replica, and repairs nothing."""
    replicas: list[dict[str, Any]] = []

    def all_answer() -> bool:
        replicas[:] = link.document("KV.WHERE", key)["replicas"]
        return all(replica["state"] != "no answer" for replica in replicas)

    eventually(f"all replicas of {key} answer", all_answer)
    return replicas


def differing_keys(link: Link, keys: Sequence[str]) -> list[str]:
    """Return the `keys` ("bucket:key") whose replicas differ."""
    found = []
    for key in keys:
        replicas = replicas_of(link, key)
        if len({(replica["state"], replica.get("digest")) for replica in replicas}) != 1:
            found.append(
                f"{key}: {[(replica['node'], replica['state'], replica.get('digest')) for replica in replicas]}"
            )
    return found
